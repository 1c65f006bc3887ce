//! The consumers of a leader, which run ahead of the committed ones: they are opened, stopped and dropped a slice in each turn.

use std::collections::BTreeMap;

use super::entry::EntryId;
use super::{Replicas, Replicator};
use crate::base::clock::Clock;
use crate::base::work::WorkMeter;
use crate::storage::log::{Kind, StreamId, Urgency};
use crate::storage::store::delivery::Count;
use crate::storage::store::delivery::audience::Audience;
use crate::storage::store::streams::Streams;
use crate::storage::store::{CONSUMERS_PER_TURN, ConsumerSlot, DELTA, StreamSlot, head};

/// Those that are open before the replica decides, or afterwards.
#[derive(Debug, Default)]
pub(super) struct OpenConsumers {
    /// The entry whose state they began with.
    applied: EntryId,
    pub(super) consumers: BTreeMap<u32, Box<ConsumerSlot>>,
    pub(super) audience: Audience,
}

impl Streams {
    /// Opens more consumers of a replica that is elected. Returns them when they are complete, each marked as woken.
    pub(super) fn open_consumers(&mut self, scratch: &mut Vec<u8>, now: &Clock, of: StreamId) -> Option<OpenConsumers> {
        let StreamSlot { stream, replica, .. } = self.slot_mut(of).expect("a group has its replica");
        let replica = replica.as_mut().expect("only replicas are elected");
        let mut open = replica.opening.take().filter(|open| open.applied == replica.applied).unwrap_or_default();
        open.applied = replica.applied;
        let from = open.consumers.keys().next_back().map_or(0, |last| last + 1);
        for (number, committed) in replica.committed.consumers.range_mut(from..).take(CONSUMERS_PER_TURN) {
            committed.consumer.forget_gone(|seq| seq <= stream.last_seq() && !stream.is_live(seq));
            let mut entry = ConsumerSlot::new(committed.consumer.copy(scratch), &committed.meta);
            entry.open(now, stream);
            entry.consumer.fit_to_stream(stream.last_seq(), false);
            let config = entry.consumer.config();
            open.audience.join(*number, &config.filters, config.copies);
            (entry.count, entry.dirty) = ((!config.filters.is_empty()).then(Count::default), true);
            entry.note_held(*number, stream.config().retention, &mut open.audience);
            open.consumers.insert(*number, entry);
        }
        if open.consumers.len() == replica.committed.consumers.len() {
            return Some(*open);
        }
        replica.opening = Some(open);
        None
    }
}

impl Replicator<'_> {
    /// Before a planned change of the leader: its consumers give back the numbers of deliveries that they have reserved,
    /// and deliver nothing more. Returns whether all have; then the next proposals hold all that was recorded.
    pub(crate) fn prepare_handover(&mut self, now: &Clock, of: StreamId) -> bool {
        let Some(slot) = self.streams.slot_mut(of) else { return true };
        let Some(leader) = slot.replica.as_mut().and_then(|replica| replica.leader_mut()) else { return true };
        let mut running = slot.consumers.range_mut(leader.stopped_below..);
        let meter = WorkMeter::start();
        for (number, entry) in running.by_ref().take(CONSUMERS_PER_TURN) {
            if entry.consumer.config().memory && leader.can_record(self.log, entry) {
                leader.record_provisional(now, *number, entry, &slot.draft, self.replicas);
            }
            let (mut content, is_needed) = (head(*number, DELTA), entry.consumer.has_last_record());
            entry.consumer.date_waits_by(self.replicas.may_record_waits.then_some(now));
            entry.consumer.stop(&mut content);
            if is_needed {
                leader.control(Kind::Consumer, &content);
                leader.recorded(now.tick(), Urgency::Now, self.replicas);
            }
            leader.stopped_below = number + 1;
            if meter.is_step_done() {
                break;
            }
        }
        leader.seal(&slot.draft);
        self.replicas.urgent.insert(of);
        running.next().is_none()
    }

    /// Takes its open consumers from a replica that is not to lead.
    pub(super) fn retire_consumers(&mut self, of: StreamId) {
        let Some(StreamSlot { replica: Some(replica), consumers, audience, .. }) = self.streams.slot_mut(of) else {
            return;
        };
        let (consumers, audience) = (std::mem::take(consumers), std::mem::take(audience));
        let opening = replica.opening.take();
        let open = opening.map_or(OpenConsumers { applied: replica.applied, consumers, audience }, |open| *open);
        self.replicas.retired.extend(Some(open).filter(|open| open.consumers.len() > CONSUMERS_PER_TURN));
    }
}

impl Replicas {
    /// Frees some of those. Returns whether there are more.
    pub(in crate::storage::store) fn drop_retired_consumers(&mut self) -> bool {
        let Some(OpenConsumers { consumers, audience, .. }) = self.retired.last_mut() else { return false };
        // Each would be looked for among them.
        audience.take_waiting();
        for (number, entry) in std::iter::from_fn(|| consumers.pop_last()).take(CONSUMERS_PER_TURN) {
            audience.leave(number, &entry.consumer.config().filters, entry.holds);
        }
        self.retired.retain(|open| !open.consumers.is_empty());
        !self.retired.is_empty()
    }
}
