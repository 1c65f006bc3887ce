//! QoS 0 as fast as the server delivers it. Each subscriber gets all messages of all publishers, in their order.
//!
//! A server may drop these messages when a subscriber is behind. So publishers stay within a window of the deliveries.

use std::cell::Cell;
use std::rc::Rc;

use tokio::sync::Notify;
use tokio::task::JoinSet;

use super::device::Device;
use super::packet::{Packet, Publish, Session};
use super::site::{Site, Stamp};
use crate::args::Options;
use crate::failure::{Failure, Outcome};
use crate::units::Batch;

/// About what a packet has beside its payload.
const OVERHEAD_BYTES: usize = 24;

/// The window has room for at least so many writes, so that the server never runs dry.
const WRITES_PER_WINDOW_MIN: u64 = 4;

/// Clients that are connected and subscribed.
pub(super) struct Flood {
    site: Site,
    publishers: Vec<Device>,
    subscribers: Vec<Device>,
    /// Messages that are published, and that an average subscriber has not received.
    window: u64,
    /// Messages of one write.
    burst: u64,
}

#[derive(Default)]
struct Deliveries {
    count: Cell<u64>,
    has_grown: Notify,
}

impl Flood {
    pub(super) async fn connect(site: &Site, options: &Options, publishers: u64, subscribers: u64) -> Outcome<Flood> {
        let packet_bytes = site.payload_bytes + OVERHEAD_BYTES;
        let window = options.window_messages(packet_bytes, subscribers as usize);
        let batch = match options.batch {
            Batch::Bytes(bytes) => bytes / packet_bytes,
            Batch::Messages(count) => count,
        };
        let burst = (batch as u64).min(window / publishers.max(WRITES_PER_WINDOW_MIN)).max(1);
        let mut flood = Flood { site: site.clone(), publishers: Vec::new(), subscribers: Vec::new(), window, burst };
        for index in 0..subscribers {
            let mut subscriber = site.connect(&format!("s{index}"), Session::Clean).await?;
            subscriber.subscribe(&[site.topic("+")], 0).await?;
            flood.subscribers.push(subscriber);
        }
        for index in 0..publishers {
            flood.publishers.push(site.connect(&format!("p{index}"), Session::Clean).await?);
        }
        Ok(flood)
    }

    /// Has each publisher send so many messages, on a topic of its own. Returns the number of deliveries.
    pub(super) async fn run(&mut self, each: u64) -> Outcome<u64> {
        let (deliveries, mut tasks) = (Rc::<Deliveries>::default(), JoinSet::new());
        let (publishers, subscribers) = (self.publishers.len(), self.subscribers.len() as u64);
        for subscriber in self.subscribers.drain(..) {
            tasks.spawn_local(receive(subscriber, self.site.clone(), publishers, each, Rc::clone(&deliveries)));
        }
        let received = async {
            let mut finished = Vec::new();
            while let Some(subscriber) = tasks.join_next().await {
                finished.push(subscriber.expect("a subscriber does not panic")?);
            }
            Ok(finished)
        };
        let outcome = tokio::try_join!(self.publish(each, subscribers, &deliveries), received);
        let count = deliveries.count.get();
        // Connections stay, because their end is no cost of messages.
        ((), self.subscribers) = outcome.map_err(|it| Failure::new(format!("{it}, after {count} deliveries")))?;
        Ok(count)
    }

    async fn publish(&mut self, each: u64, subscribers: u64, deliveries: &Deliveries) -> Outcome<()> {
        let topics = Vec::from_iter((0..self.publishers.len()).map(|index| self.site.topic(index)));
        let (mut payload, mut published) = (self.site.payload(), 0);
        for first in (0..each).step_by(self.burst as usize) {
            let end = each.min(first + self.burst);
            for ((publisher, device), topic) in (0..).zip(&mut self.publishers).zip(&topics) {
                published += end - first;
                while published > deliveries.count.get() / subscribers + self.window {
                    deliveries.has_grown.notified().await;
                }
                for index in first..end {
                    Stamp { publisher, index, due_ns: 0 }.write(&mut payload);
                    device.output.publish(Publish { topic: topic.as_bytes(), payload: &payload, ..Publish::default() });
                }
                device.write().await?;
            }
        }
        Ok(())
    }
}

/// Takes so many messages of each publisher.
async fn receive(mut device: Device, site: Site, publishers: usize, each: u64, all: Rc<Deliveries>) -> Outcome<Device> {
    let (mut next_indexes, mut received) = (vec![0; publishers], 0);
    while received < each * publishers as u64 {
        device.exchange().await?;
        while let Some(packet) = device.input.take()? {
            let Packet::Publish(message) = packet else { return Err(packet.unexpected()) };
            let stamp = site.stamp_of(message.payload)?;
            let next = next_indexes.get_mut(stamp.publisher as usize).ok_or_else(|| packet.unexpected())?;
            stamp.expect(*next)?;
            *next += 1;
            received += 1;
            all.count.set(all.count.get() + 1);
        }
        all.has_grown.notify_one();
    }
    Ok(device)
}
