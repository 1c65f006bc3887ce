//! A client that publishes at QoS 1, without waiting for one PUBACK before the next message.

use super::device::Device;
use super::packet::{Ack, Packet, Publish, Session, id_of};
use super::site::{Site, Stamp};
use crate::failure::Outcome;

pub(super) struct Publisher {
    pub(super) device: Device,
    /// Set on all its messages.
    pub(super) retain: bool,
    /// All its messages are stamped into this, unless it is empty.
    pub(super) payload: Vec<u8>,
    pub(super) published: u64,
    pub(super) acknowledged: u64,
    in_flight: u64,
}

impl Publisher {
    pub(super) async fn connect(site: &Site) -> Outcome<Publisher> {
        let (device, payload) = (site.connect("p", Session::Clean).await?, site.payload());
        Ok(Publisher { device, retain: false, payload, published: 0, acknowledged: 0, in_flight: site.in_flight })
    }

    /// Publishes until so many messages are acknowledged, each on the topic of its index.
    pub(super) async fn publish_all(&mut self, count: u64, topic: impl Fn(u64) -> String) -> Outcome<u64> {
        while self.acknowledged < count {
            while self.published < count.min(self.acknowledged + self.in_flight) {
                self.queue(&topic(self.published), 0);
            }
            self.device.exchange().await?;
            self.take_acks()?;
        }
        Ok(self.acknowledged)
    }

    pub(super) fn queue(&mut self, topic: &str, due_ns: u64) {
        if !self.payload.is_empty() {
            Stamp { publisher: 0, index: self.published, due_ns }.write(&mut self.payload);
        }
        let (topic, payload, id) = (topic.as_bytes(), &self.payload, id_of(self.published));
        self.device.output.publish(Publish { topic, payload, qos: 1, id, retain: self.retain, is_duplicate: false });
        self.published += 1;
    }

    /// Takes the PUBACKs that have been read, and returns their number. They have to be in order (MQTT 3.1.1, 4.6).
    pub(super) fn take_acks(&mut self) -> Outcome<usize> {
        let before = self.acknowledged;
        while let Some(packet) = self.device.input.take()? {
            if packet != Packet::Ack(Ack::Puback, id_of(self.acknowledged)) || self.acknowledged == self.published {
                return Err(packet.unexpected());
            }
            self.acknowledged += 1;
        }
        Ok((self.acknowledged - before) as usize)
    }
}
