//! Messages at QoS 2 that a nats-server has held until their PUBREL, and that have come here with their session.
//!
//! That server judges them only then, and so does this one. A PUBREL for one claims it from the store, publishes it, and only
//! then releases its packet id. The client is not read meanwhile, so that its later messages stay behind.

use std::collections::BTreeSet;

use super::MqttHandler;
use super::link::{Entry, Then};
use super::publish::Parts;
use crate::shard::Local;
use crate::shard::connection::stops::Stop;
use crate::shard::slots::ConnSlot;
use crate::wire::mqtt::link::Publication;
use crate::wire::mqtt::properties::MARK_BYTES;

/// Those of one client.
#[derive(Debug, Default)]
pub(super) struct Held {
    packet_ids: BTreeSet<u32>,
    pub(super) is_claiming: bool,
}

impl Held {
    pub(super) fn new(packet_ids: &[u32]) -> Self {
        Self { packet_ids: packet_ids.iter().copied().collect(), is_claiming: false }
    }

    /// Returns `false` if no message is held under this id.
    pub(super) fn begin_claim(&mut self, packet_id: u16) -> bool {
        let is_held = self.packet_ids.remove(&packet_id.into());
        self.is_claiming |= is_held;
        is_held
    }
}

impl MqttHandler<'_> {
    /// Takes the answer to a claim. It has no message if a new one has taken the packet id.
    pub(super) fn publish_held(&mut self, slot: ConnSlot, packet_id: u16, held: Option<&Publication>) {
        let (config, max_payload) = (&self.shard.config, self.shard.local.max_payload(slot));
        let fits = |it: &Parts<'_>| it.size() + MARK_BYTES <= max_payload && config.fits_control_line(it.subject.len());
        if let Some(parts) = held.map(Parts::of).filter(fits)
            && let Ok(mapped) = self.admit_parts(slot, parts)
        {
            let parts = Parts { subject: mapped.as_deref().unwrap_or(parts.subject), ..parts };
            let entry = Entry::publish(parts.to_publication(packet_id)).followed_by(Then::Release);
            return self.shard.local.enqueue(slot, entry);
        }
        self.shard.local.end_claim(slot, packet_id);
    }
}

impl Local {
    pub(super) fn end_claim(&mut self, slot: ConnSlot, packet_id: u16) {
        self.mqtt.client(slot).held.is_claiming = false;
        self.take_release(slot, packet_id);
        self.resume(slot, Stop::Service);
    }
}
