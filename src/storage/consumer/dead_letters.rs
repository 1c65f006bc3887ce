//! Messages that have failed, and stay unacknowledged until somebody has stored a copy.
//!
//! A dead letter keeps its place in the ledger, without a deadline. So it holds its key, the ack floor and its place in a queue.
//! It is recorded as a [wait](super::records::waits).

use std::collections::BTreeMap;

use roaring::RoaringTreemap;

use super::ack::{Reply, touched};
use super::event::Event;
use super::ledger::{EntryIndex, PendingAck};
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

impl DeadLetters {
    pub(super) fn clear(&mut self) {
        *self = Self { on: self.on, ..Self::default() };
    }

    pub(super) fn heap_bytes(&self) -> usize {
        self.causes.len() * 2 * size_of::<(u64, Cause)>()
    }
}

impl Consumer {
    /// Makes dead letters for these causes from now on. Those with another one are given up, and so stay in a queue.
    /// Not recorded: it is said again after each opening.
    pub(crate) fn make_dead_letters(&mut self, on: Causes) {
        let DeadLetters { causes, .. } = &self.dead_letters;
        let unwanted = Vec::from_iter(causes.iter().filter(|(_, cause)| !on.contains(**cause)).map(|(seq, _)| *seq));
        unwanted.into_iter().for_each(|seq| self.abandon_dead_letter(seq));
        if std::mem::replace(&mut self.dead_letters.on, on) != on {
            let exhausted = on.contains(Cause::MaxDeliver).then(|| self.redelivery.exhausted.clone());
            self.dead_letters.earlier = exhausted.unwrap_or_default();
        }
    }

    pub(crate) fn has_to_do_with_dead_letters(&self) -> bool {
        self.dead_letters.on != Causes::default() || !self.dead_letters.causes.is_empty()
    }

    pub(crate) fn dead_letter_count(&self) -> u64 {
        self.dead_letters.causes.len() as u64 + self.dead_letters.earlier.intersection_len(&self.redelivery.exhausted)
    }

    pub(crate) fn is_dead_letter(&self, seq: u64) -> bool {
        self.dead_letters.causes.contains_key(&seq)
            || self.dead_letters.earlier.contains(seq) && self.redelivery.exhausted.contains(seq)
    }

    /// The first `count` dead letters from a sequence number on.
    pub(crate) fn dead_letters_from(&mut self, from: u64, count: usize) -> Vec<DeadLetter> {
        let DeadLetters { causes, earlier, .. } = &mut self.dead_letters;
        *earlier &= &self.redelivery.exhausted;
        let deliveries = self.config.max_deliver.map_or(1, u32::from);
        let passed = from.checked_sub(1).map_or(0, |last| earlier.rank(last));
        let earlier = (passed..).map_while(|rank| earlier.select(rank)).take(count);
        let held = causes.range(from..).take(count).map(|(&seq, &cause)| {
            let place = self.ledger.find(seq).expect("the ledger has each dead letter");
            DeadLetter { seq, cause, deliveries: self.ledger.get(place).deliveries }
        });
        let mut letters =
            Vec::from_iter(earlier.map(|seq| DeadLetter { seq, cause: Cause::MaxDeliver, deliveries }).chain(held));
        letters.sort_unstable_by_key(|letter| letter.seq);
        letters.truncate(count);
        letters
    }

    /// The copy of a dead letter is committed, which acknowledges it. Returns whether it still was one.
    pub(crate) fn dead_letter_stored(&mut self, seq: u64) -> bool {
        self.is_dead_letter(seq) && self.ack_one(seq) != Reply::Ignored
    }

    /// No copy can be made of a dead letter. It is given up, and so not acknowledged.
    pub(crate) fn abandon_dead_letter(&mut self, seq: u64) {
        self.dead_letters.earlier.remove(seq);
        if let Some(place) = self.ledger.find(seq).filter(|place| self.ledger.get(*place).is_dead()) {
            self.give_up_silently(place);
            self.raise_floor();
        }
    }

    /// A message has been delivered as often as it may.
    pub(super) fn exhaust(&mut self, place: EntryIndex) {
        if !self.dead_letters.on.contains(Cause::MaxDeliver) {
            return self.give_up(place);
        }
        let PendingAck { seq, consumer_seq, deliveries, .. } = *self.ledger.get(place);
        self.bury(place, Cause::MaxDeliver);
        self.events.push(Event::MaxDeliveries { seq, consumer_seq, deliveries });
    }

    /// What a termination does in the place of an acknowledgement, if that would lose a dead letter.
    pub(super) fn terminate_to_dead_letter(&mut self, seq: u64) -> Option<Reply> {
        if self.is_dead_letter(seq) {
            return Some(Reply::Known);
        }
        if !self.dead_letters.on.contains(Cause::Term) {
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
        self.disown(place);
        self.ledger.bury(place);
        self.keys.iter_mut().for_each(|keys| keys.unparked(seq));
        self.redelivery.delays.remove(&seq);
        self.dead_letters.causes.insert(seq, cause);
        self.changes.delay_changed(seq);
    }

    /// Takes the deadlines from the dead letters that records or an archive have named.
    pub(super) fn open_dead_letters(&mut self) {
        let ledger = &mut self.ledger;
        self.dead_letters.causes.retain(|seq, _| ledger.find(*seq).map(|place| ledger.bury(place)).is_some());
    }
}
