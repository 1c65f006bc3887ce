//! Acknowledgements of all kinds, and the floor below which everything is acknowledged.

use std::ops::RangeInclusive;

use super::config::AckPolicy;
use super::event::{Event, TerminatedBy};
use super::ledger::PendingAck;
use super::redelivery::Delay;
use super::state::{Consumer, Pair};
use crate::base::clock::{Clock, Tick};
use crate::config::queues::Cause;

/// What an acknowledgement did.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reply {
    /// Nothing, and it deserves no answer: nothing is to be acknowledged, or the message was not delivered.
    Ignored,
    /// Nothing any more: the message does not wait for it. A sender who asks is told that it is done, when what has
    /// done it is on disk.
    Known,
    /// What it says. It has taken effect for good when the next [`Consumer::take_delta`] is on disk: a sender who
    /// asks is told then.
    Done(Touched),
}

/// The message that an acknowledgement was for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Touched {
    /// The number of its first delivery.
    pub(crate) consumer_seq: u64,
    /// How often it was delivered.
    pub(crate) deliveries: u32,
}

impl Consumer {
    /// A message was received; with [`AckPolicy::All`] all delivered before it, too. Who sends it does not matter.
    pub fn ack(&mut self, now: Tick, seq: u64) -> Reply {
        self.note_activity(now);
        if !self.was_delivered(seq) {
            return Reply::Ignored;
        }
        self.acknowledged_at = Some(now);
        match self.config.ack {
            AckPolicy::All => self.ack_all(seq),
            _ => self.ack_one(seq),
        }
    }

    /// A message is to come again, at once or after `delay_ns`.
    pub fn nak(&mut self, now: &Clock, seq: u64, delay_ns: i64) -> Reply {
        self.note_activity(now.tick());
        if !self.was_delivered(seq) {
            return Reply::Ignored;
        }
        let Some(place) = self.ledger.find_under_way(seq) else { return Reply::Known };
        let touched = touched(self.ledger.get(place));
        self.clear_delay(seq);
        if self.redelivery.dead.takes(Cause::MaxDeliver) && self.config.used_up(touched.deliveries) {
            self.exhaust(place);
        } else if delay_ns > 0 {
            self.ledger.wait(place, now.tick() + delay_ns);
            self.redelivery.delays.insert(seq, Delay { since: now.time(), duration_ns: delay_ns });
            self.changes.delay_changed(seq);
        } else if self.ledger.refuse(place) {
            self.redelivery.enqueue(seq, &self.ledger);
        }
        Reply::Done(touched)
    }

    /// Work on a message goes on: its wait begins anew.
    pub fn progress(&mut self, now: Tick, seq: u64) -> Reply {
        self.note_activity(now);
        if !self.was_delivered(seq) {
            return Reply::Ignored;
        }
        let Some(place) = self.ledger.find_under_way(seq) else { return Reply::Known };
        let touched = touched(self.ledger.get(place));
        let owner = self.ledger.get(place).owner;
        self.clear_delay(seq);
        self.ledger.wait(place, now + self.wait_ns(owner, touched.deliveries));
        Reply::Done(touched)
    }

    /// Whether a message is to come again at once because of a NAK.
    pub(crate) fn is_refused(&self, seq: u64) -> bool {
        self.ledger.find(seq).is_some_and(|place| self.ledger.get(place).is_refused())
    }

    /// A message is not to come again although it was not dealt with. [`Event::Terminated`] tells, unless it is a dead letter.
    pub fn terminate(&mut self, now: Tick, seq: u64) -> Reply {
        if let Some(reply) = self.terminate_to_dead_letter(seq) {
            self.note_activity(now);
            return reply;
        }
        let place = self.ledger.find(seq);
        let terminated = place.map(|place| *self.ledger.get(place));
        let reply = self.ack(now, seq);
        if let (Reply::Done(_), Some(entry)) = (reply, terminated) {
            self.tell_terminated(&entry, TerminatedBy::Client);
        }
        reply
    }

    /// Nanoseconds since the last delivery of a message that is to be acknowledged, or since the last word of it.
    pub(crate) fn open_for(&self, now: Tick, seq: u64) -> Option<i64> {
        let entry = self.ledger.get(self.ledger.find_under_way(seq)?);
        let delay = self.redelivery.delays.get(&seq).map(|delay| delay.duration_ns);
        let wait = delay.unwrap_or_else(|| self.wait_ns(entry.owner, entry.deliveries));
        (!entry.is_queued()).then(|| (now - entry.deadline).saturating_add(wait))
    }

    /// Takes every [`Event::Acknowledged`] out of the events, for a stream that removes such messages. Where delivery
    /// counts as acknowledgement, the next delta then names them too, so that recovery finds the reason for the removal.
    pub(crate) fn take_acknowledged(&mut self) -> Vec<RangeInclusive<u64>> {
        let mut ranges = Vec::new();
        self.events.retain(|event| {
            let Event::Acknowledged { first, last } = *event else { return true };
            if self.config.ack == AckPolicy::None {
                self.changes.acknowledged_range(first, last);
            }
            ranges.push(first..=last);
            false
        });
        ranges
    }

    fn was_delivered(&self, seq: u64) -> bool {
        self.config.ack != AckPolicy::None && seq <= self.delivered.stream_seq
    }

    pub(super) fn ack_one(&mut self, seq: u64) -> Reply {
        let lowest = self.ledger.first().is_some_and(|first| first.seq == seq);
        let Some(place) = lowest.then_some(0).or_else(|| self.ledger.find(seq)) else {
            self.ack_given_up(seq);
            return Reply::Known;
        };
        if self.ledger.get(place).is_unsent() {
            return Reply::Ignored;
        }
        let entry = self.ledger.remove(place);
        self.account_acknowledged(&entry);
        if lowest {
            self.raise_floor();
        }
        Reply::Done(touched(&entry))
    }

    fn ack_all(&mut self, seq: u64) -> Reply {
        let of_seq = self.ledger.find(seq).map(|place| touched(self.ledger.get(place)));
        if self.ledger.first().is_none_or(|first| first.seq > seq) {
            self.ack_given_up(seq);
            return Reply::Known;
        }
        let mut last = Touched { consumer_seq: 0, deliveries: 0 };
        self.remove_pending(0, seq, |consumer, entry| {
            consumer.account_acknowledged(entry);
            last = touched(entry);
        });
        self.raise_floor();
        if let Some(found) = of_seq.filter(|_| !self.ledger.is_empty()) {
            self.lift_floor(Pair { consumer_seq: found.consumer_seq, stream_seq: seq });
        }
        Reply::Done(of_seq.unwrap_or(last))
    }

    /// A message that was given up is received after all.
    fn ack_given_up(&mut self, seq: u64) {
        if self.redelivery.exhausted.remove(seq) {
            self.changes.acknowledged(seq);
            self.tell_acknowledged(seq);
        }
    }

    /// Takes the messages `first..=last` out of the ledger, in order. `account` must not look at the ledger.
    pub(super) fn remove_pending(&mut self, first: u64, last: u64, mut account: impl FnMut(&mut Self, &PendingAck)) {
        let mut ledger = std::mem::take(&mut self.ledger);
        ledger.remove_range(first, last, |entry| account(self, &entry));
        self.ledger = ledger;
    }

    /// Accounts of an entry that has left the ledger for good.
    pub(super) fn account_acknowledged(&mut self, entry: &PendingAck) {
        self.account_removed(entry);
        self.changes.acknowledged(entry.seq);
        self.tell_acknowledged(entry.seq);
    }

    /// Accounts of an entry that has left the ledger.
    pub(super) fn account_removed(&mut self, entry: &PendingAck) {
        self.redelivery.repeated -= u64::from(entry.deliveries > 1);
        if !self.redelivery.delays.is_empty() {
            self.redelivery.delays.remove(&entry.seq);
        }
        if !self.redelivery.dead.causes.is_empty() {
            self.redelivery.dead.causes.remove(&entry.seq);
        }
        self.keys.iter_mut().for_each(|keys| keys.removed(entry.seq));
        self.give_back(entry.owner);
    }

    /// A member holds one message less.
    pub(super) fn give_back(&mut self, owner: u16) {
        let Some(member) = self.members.owner(owner) else { return };
        debug_assert!(member.pending > 0, "member {owner} gives back a message, and holds none");
        member.pending -= 1;
    }

    /// The floor goes up to just below the lowest unacknowledged message, or to the last delivery.
    pub(super) fn raise_floor(&mut self) {
        let floor = match self.ledger.first() {
            Some(first) => Pair { consumer_seq: first.consumer_seq - 1, stream_seq: first.seq - 1 },
            None => self.delivered,
        };
        self.lift_floor(floor);
    }

    /// The floor goes up, and never back: what was acknowledged stays so.
    pub(super) fn lift_floor(&mut self, floor: Pair) {
        self.floor = self.floor.highest(floor);
        self.changes.floor();
    }

    #[inline]
    pub(super) fn tell_acknowledged(&mut self, seq: u64) {
        if let Some(Event::Acknowledged { last, .. }) = self.events.last_mut()
            && *last + 1 == seq
        {
            *last = seq;
        } else {
            self.events.push(Event::Acknowledged { first: seq, last: seq });
        }
    }

    pub(super) fn tell_terminated(&mut self, entry: &PendingAck, by: TerminatedBy) {
        let PendingAck { seq, consumer_seq, deliveries, .. } = *entry;
        self.events.push(Event::Terminated { seq, consumer_seq, deliveries, by });
    }
}

pub(super) fn touched(entry: &PendingAck) -> Touched {
    Touched { consumer_seq: entry.consumer_seq, deliveries: entry.deliveries }
}
