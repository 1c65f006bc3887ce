//! A fleet of persistent sessions, known by their indexes. Each has two filters of its own at QoS 1.

use std::cell::{Cell, RefCell};

use futures_util::future::try_join_all;

use super::device::Device;
use super::packet::{Ack, Packet, Session};
use super::publisher::Publisher;
use super::site::Site;
use crate::failure::{Failure, Outcome};

/// Clients that connect at the same time. The listen queue of mosquitto has room for 100.
const CONNECTING: usize = 64;

/// Of each session: one for each filter.
const MESSAGES: u64 = 2;

/// Makes the first so many sessions, and leaves them absent.
pub(super) async fn make(site: &Site, count: u64) -> Outcome<u64> {
    for_each(count, async |index| {
        let mut device = site.connect(&name(index), Session::Persistent).await?;
        device.subscribe(&["command", "config/+"].map(|rest| site.topic(format_args!("{index}/{rest}"))), 1).await?;
        device.leave().await
    })
    .await
}

/// Sends each of the first so many sessions its messages. Returns their number.
pub(super) async fn feed(site: &Site, count: u64) -> Outcome<u64> {
    Publisher::connect(site).await?.publish_all(count * MESSAGES, |index| topic(site, index)).await
}

/// Has each of the first so many sessions come back for its messages, and leave again.
pub(super) async fn drain(site: &Site, count: u64) -> Outcome<u64> {
    for_each(count, async |index| {
        let mut device = resume(site, index).await?;
        // Order is promised within a topic only.
        let mut missing = Vec::from_iter(index * MESSAGES..(index + 1) * MESSAGES);
        while !missing.is_empty() {
            let packet = device.receive().await?;
            let Packet::Publish(message) = packet else { return Err(packet.unexpected()) };
            let (stamp, id) = (site.stamp_of(message.payload)?, message.id);
            missing.remove(missing.iter().position(|it| *it == stamp.index).ok_or_else(|| packet.unexpected())?);
            device.output.ack(Ack::Puback, id);
        }
        device.leave().await
    })
    .await
}

/// Connects the first so many sessions.
pub(super) async fn resume_all(site: &Site, count: u64) -> Outcome<Vec<Device>> {
    let devices = RefCell::new(Vec::new());
    for_each(count, async |index| resume(site, index).await.map(|device| devices.borrow_mut().push(device))).await?;
    Ok(devices.into_inner())
}

pub(super) async fn resume(site: &Site, index: u64) -> Outcome<Device> {
    let device = site.connect(&name(index), Session::Persistent).await?;
    if device.is_resumed { Ok(device) } else { Err(Failure::new("the server has lost the session")) }
}

/// Ends the first so many sessions.
pub(super) async fn remove(site: &Site, count: u64) -> Outcome<u64> {
    for_each(count, async |index| site.connect(&name(index), Session::Clean).await?.leave().await).await
}

/// The topic of the message with this index, counted over all sessions.
pub(super) fn topic(site: &Site, index: u64) -> String {
    let rest = if index.is_multiple_of(MESSAGES) { "command" } else { "config/interval" };
    site.topic(format_args!("{}/{rest}", index / MESSAGES))
}

fn name(index: u64) -> String {
    format!("d{index}")
}

/// Does work for the first so many sessions, and returns for how many it was done.
async fn for_each(count: u64, work: impl AsyncFn(u64) -> Outcome<()>) -> Outcome<u64> {
    let (begun, done) = (Cell::new(0), Cell::new(0));
    let worker = async || {
        while begun.get() < count {
            let index = begun.replace(begun.get() + 1);
            work(index).await.map_err(|failure| Failure::new(format!("session {index}: {failure}")))?;
            done.set(done.get() + 1);
        }
        Outcome::Ok(())
    };
    try_join_all((0..CONNECTING).map(|_| worker())).await?;
    Ok(done.get())
}
