//! Retained messages, each on a topic of its own.

use super::packet::{Packet, Session};
use super::publisher::Publisher;
use super::site::Site;
use crate::failure::{Failure, Outcome};

/// Sets the first so many.
pub(super) async fn set(site: &Site, count: u64) -> Outcome<u64> {
    publish(site, count, site.payload()).await
}

/// Removes the first so many.
pub(super) async fn remove(site: &Site, count: u64) -> Outcome<u64> {
    publish(site, count, Vec::new()).await
}

/// Reads all by one subscription at QoS 0. There have to be so many, each once, in any order.
pub(super) async fn read(site: &Site, count: u64) -> Outcome<u64> {
    let mut device = site.connect("r", Session::Clean).await?;
    // Messages may come before the SUBACK (MQTT 3.1.1, 3.8.4).
    device.output.subscribe(&[site.topic("state/#")], 0);
    let (mut has_come, mut received) = (vec![false; count as usize], 0);
    while received < count {
        match device.receive().await.map_err(|it| Failure::new(format!("{it}, after {received} messages")))? {
            Packet::Suback([0]) => {}
            packet @ Packet::Publish(message) if message.retain => {
                let slot = has_come.get_mut(site.stamp_of(message.payload)?.index as usize);
                *slot.filter(|has_come| !**has_come).ok_or_else(|| packet.unexpected())? = true;
                received += 1;
            }
            other => return Err(other.unexpected()),
        }
    }
    Ok(received)
}

async fn publish(site: &Site, count: u64, payload: Vec<u8>) -> Outcome<u64> {
    let mut publisher = Publisher::connect(site).await?;
    (publisher.retain, publisher.payload) = (true, payload);
    publisher.publish_all(count, |index| site.topic(format_args!("state/{index}"))).await
}
