//! QoS 1 from one publisher to a persistent session that is connected, and acknowledges each message at once.

use std::collections::VecDeque;

use hdrhistogram::Histogram;

use super::device::Device;
use super::packet::{Ack, Packet};
use super::publisher::Publisher;
use super::sessions;
use super::site::Site;
use crate::failure::{Failure, Outcome};
use crate::load::roles::latency_histogram;
use crate::schedule::Schedule;
use crate::sys::now_ns;

pub(super) struct Queue {
    site: Site,
    publisher: Publisher,
    subscriber: Device,
    delivered: u64,
    /// When each message without a PUBACK was due.
    due_ns: VecDeque<u64>,
    /// From the due time of a message, in nanoseconds.
    pub(super) puback_latency: Histogram<u64>,
    pub(super) delivery_latency: Histogram<u64>,
}

impl Queue {
    /// Connects to the first of the [`sessions`], which has been made.
    pub(super) async fn connect(site: &Site) -> Outcome<Queue> {
        Ok(Queue {
            site: site.clone(),
            publisher: Publisher::connect(site).await?,
            subscriber: sessions::resume(site, 0).await?,
            delivered: 0,
            due_ns: VecDeque::new(),
            puback_latency: latency_histogram(),
            delivery_latency: latency_histogram(),
        })
    }

    /// Passes so many messages, at this rate or as fast as it can. Returns the number of deliveries.
    pub(super) async fn run(&mut self, count: u64, rate: Option<u64>) -> Outcome<u64> {
        let outcome = self.pass(count, rate.map(Schedule::new).transpose()?).await;
        outcome.map_err(|failure| Failure::new(format!("{failure}, after {} deliveries", self.delivered)))?;
        Ok(self.delivered)
    }

    async fn pass(&mut self, count: u64, mut schedule: Option<Schedule>) -> Outcome<()> {
        let topic = sessions::topic(&self.site, 0);
        while self.finished() < count {
            let (end, now_ns) = (count.min(self.finished() + self.site.in_flight), now_ns());
            while schedule.is_none() && self.publisher.published < end {
                self.publish(&topic, now_ns);
            }
            self.publisher.device.send()?;
            self.subscriber.send()?;
            let next = schedule.as_mut().filter(|_| self.publisher.published < end).map(Schedule::next);
            tokio::select! {
                read = self.publisher.device.exchange() => read.and_then(|()| self.take_acks())?,
                read = self.subscriber.exchange() => read.and_then(|()| self.take_deliveries())?,
                Some(due_ns) = async { Some(next?.await) } => self.publish(&topic, due_ns?),
            }
        }
        self.subscriber.write().await
    }

    /// Messages that are both acknowledged and delivered. A window of PUBACKs alone would let the queue grow.
    fn finished(&self) -> u64 {
        self.publisher.acknowledged.min(self.delivered)
    }

    fn publish(&mut self, topic: &str, due_ns: u64) {
        self.publisher.queue(topic, due_ns);
        self.due_ns.push_back(due_ns);
    }

    fn take_acks(&mut self) -> Outcome<()> {
        let now_ns = now_ns();
        for due_ns in self.due_ns.drain(..self.publisher.take_acks()?) {
            self.puback_latency.saturating_record(now_ns - due_ns);
        }
        Ok(())
    }

    fn take_deliveries(&mut self) -> Outcome<()> {
        let now_ns = now_ns();
        while let Some(packet) = self.subscriber.input.take()? {
            let message = match packet {
                Packet::Publish(message) if message.qos == 1 => message,
                other => return Err(other.unexpected()),
            };
            let stamp = self.site.stamp_of(message.payload)?;
            stamp.expect(self.delivered)?;
            self.subscriber.output.ack(Ack::Puback, message.id);
            self.delivery_latency.saturating_record(now_ns.saturating_sub(stamp.due_ns));
            self.delivered += 1;
        }
        Ok(())
    }
}
