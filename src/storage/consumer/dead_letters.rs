//! Messages that have failed, and stay unacknowledged until somebody has stored a copy.
//!
//! A dead letter keeps its place in the ledger, without a deadline. So it holds its key, the ack floor and its place in a queue.
//! It is recorded as a [wait](super::records::waits).

use std::collections::BTreeMap;

use roaring::RoaringTreemap;

use super::ack::{Reply, touched};
use super::event::Event;
use super::ledger::{EntryIndex, Ledger, PendingAck};
use super::state::Consumer;
use crate::config::queues::{Cause, Causes};

/// Those of one consumer.
#[derive(Debug, Default)]
pub(super) struct DeadLetters {
    /// What makes one.
    on: Causes,
    /// Those in the ledger.
    pub(super) causes: BTreeMap<u64, Cause>,
    /// What was exhausted before `on` was set. Only those count that still are.
    earlier: RoaringTreemap,
}

/// A message that is to be copied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct DeadLetter {
    pub(crate) seq: u64,
    pub(crate) cause: Cause,
    pub(crate) deliveries: u32,
}

/// A look at the dead letters of a consumer.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DeadLetterView<'a> {
    own: &'a DeadLetters,
    exhausted: &'a RoaringTreemap,
    ledger: &'a Ledger,
    max_deliver: u32,
}

impl DeadLetters {
    pub(super) fn takes(&self, cause: Cause) -> bool {
        self.on.contains(cause)
    }

    /// Returns the dead letters that have another cause.
    pub(super) fn set_causes(&mut self, on: Causes, exhausted: &RoaringTreemap) -> Vec<u64> {
        if std::mem::replace(&mut self.on, on) != on {
            self.earlier = if on.contains(Cause::MaxDeliver) { exhausted.clone() } else { RoaringTreemap::new() };
        }
        self.causes.iter().filter(|(_, cause)| !on.contains(**cause)).map(|(seq, _)| *seq).collect()
    }

    /// Takes the deadlines from those that records or an archive have named.
    pub(super) fn open(&mut self, ledger: &mut Ledger) {
        self.causes.retain(|seq, _| ledger.find(*seq).map(|place| ledger.bury(place)).is_some());
    }

    pub(super) fn clear(&mut self) {
        *self = Self { on: self.on, ..Self::default() };
    }

    pub(super) fn heap_bytes(&self) -> usize {
        self.causes.len() * 2 * size_of::<(u64, Cause)>()
    }
}

impl DeadLetterView<'_> {
    /// Whether there are any, or may be.
    pub(crate) fn is_in_use(self) -> bool {
        self.own.on != Causes::default() || !self.own.causes.is_empty()
    }

    pub(crate) fn count(self) -> u64 {
        self.own.causes.len() as u64 + self.own.earlier.intersection_len(self.exhausted)
    }

    pub(crate) fn contains(self, seq: u64) -> bool {
        self.own.causes.contains_key(&seq) || self.own.earlier.contains(seq) && self.exhausted.contains(seq)
    }

    pub(crate) fn seqs(self) -> RoaringTreemap {
        let mut seqs = &self.own.earlier & self.exhausted;
        seqs.extend(self.own.causes.keys());
        seqs
    }

    pub(crate) fn get(self, seq: u64) -> Option<DeadLetter> {
        let cause = self.own.causes.get(&seq).copied().or_else(|| self.contains(seq).then_some(Cause::MaxDeliver))?;
        let deliveries = self.ledger.find(seq).map_or(self.max_deliver, |place| self.ledger.get(place).deliveries);
        Some(DeadLetter { seq, cause, deliveries })
    }
}

impl Consumer {
    pub(crate) fn dead_letters(&self) -> DeadLetterView<'_> {
        let max_deliver = self.config.max_deliver.map_or(1, u32::from);
        DeadLetterView {
            own: &self.redelivery.dead,
            exhausted: &self.redelivery.exhausted,
            ledger: &self.ledger,
            max_deliver,
        }
    }

    /// The copy of a dead letter is committed, which acknowledges it. Returns whether it still was one.
    pub(crate) fn dead_letter_stored(&mut self, seq: u64) -> bool {
        self.dead_letters().contains(seq) && self.ack_one(seq) != Reply::Ignored
    }

    /// No copy is made of a dead letter. It is given up, and so stays in a queue.
    pub(crate) fn abandon_dead_letter(&mut self, seq: u64) {
        self.redelivery.dead.earlier.remove(seq);
        if let Some(place) = self.ledger.find(seq).filter(|place| self.ledger.get(*place).is_dead()) {
            self.give_up(place);
            self.raise_floor();
        }
    }

    /// A message has been delivered as often as it may.
    pub(super) fn exhaust(&mut self, place: EntryIndex) {
        if !self.redelivery.dead.takes(Cause::MaxDeliver) {
            return self.give_up(place);
        }
        let PendingAck { seq, consumer_seq, deliveries, .. } = *self.ledger.get(place);
        self.bury(place, Cause::MaxDeliver);
        self.events.push(Event::MaxDeliveries { seq, consumer_seq, deliveries });
    }

    /// What a termination does in the place of an acknowledgement, if that would lose a dead letter.
    pub(super) fn terminate_to_dead_letter(&mut self, seq: u64) -> Option<Reply> {
        if self.dead_letters().contains(seq) {
            return Some(Reply::Known);
        }
        if !self.redelivery.dead.takes(Cause::Term) {
            return None;
        }
        let Some(place) = self.ledger.find(seq) else {
            return self.redelivery.exhausted.contains(seq).then_some(Reply::Known);
        };
        let entry = *self.ledger.get(place);
        (!entry.is_unsent()).then(|| {
            self.bury(place, Cause::Term);
            Reply::Done(touched(&entry))
        })
    }

    fn bury(&mut self, place: EntryIndex, cause: Cause) {
        let seq = self.ledger.get(place).seq;
        self.members.disown(self.ledger.get_mut(place));
        self.ledger.bury(place);
        self.keys.iter_mut().for_each(|keys| keys.unparked(seq));
        self.redelivery.delays.remove(&seq);
        self.redelivery.dead.causes.insert(seq, cause);
        self.changes.delay_changed(seq);
    }
}
