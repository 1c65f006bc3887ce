//! Provisional consumers: those that only the leader has, in memory.
//!
//! Clients make an ordered consumer for each listing of keys, history and object, and are done with it within milliseconds.
//! Recording it would cost every replica two commits and a list of all keys. So it is recorded only when it has kept a receiver
//! for a while, as a watcher does, at an update, at a handover, and before its stream gets interest retention. Until then it ends
//! with its leader's tenure.

use super::{Leadership, Replicas, Replicator};
use crate::base::clock::{Clock, Tick};
use crate::base::work::{self, WorkMeter};
use crate::storage::log::format::varint;
use crate::storage::log::{Kind, Log, StreamId, Urgency};
use crate::storage::store::{CREATE, ConsumerKey, ConsumerSlot, StreamSlot, head};
use crate::storage::stream::{Draft, Retention};

/// Consumers are looked at on multiples of this time, and no sooner than this after a receiver has come.
const PERIOD_NS: i64 = 250_000_000;
/// The work of encoding a configuration.
const RECORD_WORK: u64 = 16;

impl Replicas {
    /// Has a provisional consumer recorded soon, if it has a receiver then.
    pub(in crate::storage::store) fn plan_recording(&mut self, now: Tick, key: ConsumerKey) {
        self.provisional.push_back((now + (2 * PERIOD_NS - (now - Tick::new(0)).rem_euclid(PERIOD_NS)), key));
    }

    /// Has those recorded next that a stream still has when it gets interest retention. They decide which messages stay then, and
    /// need no receiver.
    pub(in crate::storage::store) fn plan_recording_all(&mut self, now: Tick, stream: StreamId, slot: &StreamSlot) {
        for (&number, _) in
            slot.consumers.iter().filter(|(_, it)| slot.replica.is_some() && it.consumer.config().memory)
        {
            self.provisional.push_front((now, ConsumerKey { stream, number }));
        }
    }
}

impl Replicator<'_> {
    /// Records a slice of those that have kept their receivers. Without room they wait.
    pub(in crate::storage::store) fn record_lasting_consumers(&mut self, now: &Clock) {
        let meter = WorkMeter::start();
        while let Some(&(due, key)) = self.replicas.provisional.front()
            && due <= now.tick()
            && !meter.is_step_done()
        {
            self.replicas.provisional.pop_front();
            work::count(1);
            let slot = self.streams.slot(key.stream);
            let keeps_messages = slot.is_some_and(|it| it.draft.config().retention != Retention::Limits);
            let is_due = |it: &ConsumerSlot| it.consumer.config().memory && (keeps_messages || !it.consumer.is_idle());
            if self.streams.entry(key).is_some_and(is_due) && !self.record_if_room(now, key) {
                self.replicas.plan_recording(now.tick(), key);
            }
        }
    }

    /// Records a slice of those of a stream. Returns whether all have found room; `None` if some are left for another turn.
    pub(crate) fn record_consumers_of(&mut self, now: &Clock, stream: StreamId) -> Option<bool> {
        let Some((slot, leader)) = self.streams.slot(stream).and_then(|slot| Some((slot, slot.leader()?))) else {
            return Some(true);
        };
        let in_memory = slot.consumers.iter().filter(|(_, it)| it.consumer.config().memory);
        let numbers = in_memory.map(|(number, _)| *number).filter(|number| leader.stopped_below <= *number);
        let (numbers, meter) = (Vec::from_iter(numbers), WorkMeter::start());
        for key in numbers.into_iter().map(|number| ConsumerKey { stream, number }) {
            if meter.is_step_done() {
                return None;
            }
            if !self.record_if_room(now, key) {
                return Some(false);
            }
        }
        Some(true)
    }

    /// Returns `false` if there is none.
    fn record_if_room(&mut self, now: &Clock, key: ConsumerKey) -> bool {
        let leader = self.streams.slot(key.stream).and_then(StreamSlot::leader);
        let has_room = self.streams.entry(key).zip(leader).is_none_or(|(it, leader)| leader.can_record(self.log, it));
        if has_room {
            self.record_if_provisional(now, key);
        }
        has_room
    }

    /// One that has stopped for a handover stays as it is.
    pub(in crate::storage::store) fn record_if_provisional(&mut self, now: &Clock, key: ConsumerKey) {
        if let Some(StreamSlot { replica: Some(replica), consumers, draft, .. }) = self.streams.slot_mut(key.stream)
            && let Some(leader) = replica.leader_mut().filter(|leader| leader.stopped_below <= key.number)
            && let Some(entry) = consumers.get_mut(&key.number).filter(|entry| entry.consumer.config().memory)
        {
            leader.record_provisional(now, key.number, entry, draft, self.replicas);
        }
    }
}

impl Leadership {
    /// Whether the disks have room for a provisional consumer.
    pub(super) fn can_record(&self, log: &Log, entry: &ConsumerSlot) -> bool {
        // The store records the configuration once more for itself.
        self.has_room_for_consumer(log, 2 * entry.meta.len() + size_of::<u64>() * entry.consumer.each_left(), 0)
    }

    pub(super) fn record_provisional(
        &mut self,
        now: &Clock,
        number: u32,
        entry: &mut ConsumerSlot,
        draft: &Draft,
        all: &mut Replicas,
    ) {
        let mut content = head(number, CREATE);
        varint::put_bytes(&mut content, &entry.meta);
        entry.consumer.begin_recording(&mut content);
        work::count(RECORD_WORK);
        work::count_undivided(entry.consumer.each_left());
        self.seal_if_large(draft, all);
        self.control(Kind::Consumer, &content);
        self.recorded(now.tick(), Urgency::Now, all);
    }
}
