//! Time: what is to come again, and what is over.

use std::mem;

use roaring::RoaringTreemap;

use super::config::{Config, RedeliveryOrder};
use super::state::Consumer;
use crate::base::clock::{Clock, Tick, Time};

/// A server that has just started may not know yet who listens to advisories elsewhere.
const GIVE_UP_DELAY_NS: i64 = 10_000_000_000;

/// The delay of a NAK as it is recorded. Only a restart uses it: the ledger has the deadline on the monotonic clock.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Delay {
    /// When the NAK came.
    pub(super) since: Time,
    pub(super) duration_ns: i64,
}

impl Delay {
    /// The deadline after a restart: at most the whole delay from now, even if the calendar was set back.
    pub(super) fn deadline(self, now: &Clock) -> Tick {
        now.tick_of(self.since).min(now.tick()) + self.duration_ns
    }
}

impl Consumer {
    /// A message begins another wait: its delay, if it has one, no longer applies.
    pub(super) fn clear_delay(&mut self, seq: u64) {
        if self.delays.remove(&seq).is_some() || self.records_waits() {
            self.changes.delay_changed(seq);
        }
    }

    /// Moves running deadlines to where the waits of `new` put them. Delays and members' own waits stay.
    pub(super) fn apply_waits(&mut self, new: &Config) {
        let Self { config: old, ledger, delays, members, .. } = self;
        if old.ack_wait_ns == new.ack_wait_ns && old.backoff_ns == new.backoff_ns {
            return;
        }
        ledger.rewrite(|entry| {
            let stays =
                entry.is_queued() || delays.contains_key(&entry.seq) || members.ack_wait_ns(entry.owner).is_some();
            (!stays)
                .then(|| entry.deadline + new.wait_ns(entry.deliveries).saturating_sub(old.wait_ns(entry.deliveries)))
        });
    }

    /// It has been opened.
    pub(super) fn delay_giving_up(&mut self, now: Tick) {
        self.gives_up_from = self.config.max_deliver.and(self.ledger.first()).map(|_| now + GIVE_UP_DELAY_NS);
    }

    /// A message that is due comes again, or is given up.
    fn requeue(&mut self, seq: u64) {
        let Some(place) = self.ledger.find(seq).filter(|place| self.ledger.get(*place).is_queued()) else { return };
        if self.gives_up_from.is_none() && self.config.used_up(self.ledger.get(place).deliveries) {
            self.give_up(place)
        } else {
            self.enqueue(seq)
        }
    }

    /// Carries out what is due. [`Consumer::next`] does so, too.
    pub(crate) fn expire(&mut self, now: Tick) {
        if self.gives_up_from.take_if(|from| *from <= now).is_some() {
            mem::take(&mut self.queue).into_iter().for_each(|seq| self.requeue(seq));
        }
        if now >= self.ledger.earliest() {
            let mut due = Vec::new();
            self.ledger.queue_due(now + self.config.timer_slack_ns, &mut due);
            self.allow_work_until(due.iter().map(|(deadline, _)| *deadline).max());
            match self.config.redelivery_order {
                RedeliveryOrder::Sequence => {} // As the ledger is.
                RedeliveryOrder::Deadline => due.sort_unstable(),
            }
            due.into_iter().for_each(|(_, seq)| self.requeue(seq));
        }
        self.paused_until = self.paused_until.filter(|until| now < *until);
        if !self.is_idle() {
            self.idle_since = Some(now);
            if let Some(requests) = &mut self.requests {
                requests.expire(now, &mut self.events);
            }
        } else {
            self.check_inactivity(now);
        }
    }

    /// The last delivery of a message has reached nobody. It does not count, and the message comes again at once.
    pub(crate) fn take_back(&mut self, seq: u64) {
        let Some(place) = self.ledger.find(seq) else { return };
        let entry = self.ledger.get_mut(place);
        self.repeated -= u64::from(entry.deliveries == 2);
        entry.deliveries = entry.deliveries.saturating_sub(1);
        self.changes.again(seq, entry.deliveries);
        self.clear_delay(seq);
        if self.ledger.queue(place) {
            self.enqueue(seq);
        }
    }

    /// All unacknowledged messages come again, in order of their sequence numbers, before anything else.
    pub(crate) fn redeliver_all(&mut self) {
        self.queue.clear();
        self.ledger.queue_all(|seq| self.queue.push_back(seq));
    }

    /// It has been opened, and acknowledgements are cumulative. A crash may have kept recorded deliveries from arriving, so
    /// they come again before any whose acknowledgement would cover them. Returns whether there has been a crash.
    pub(crate) fn redeliver_after_crash(&mut self) -> bool {
        // A clean stop gives back the numbers that are reserved.
        if self.next_consumer_seq == self.delivered.consumer_seq + 1 {
            return false;
        }
        for (seq, deliveries, _) in Vec::from_iter(self.ack_pending()) {
            let stays = self.delays.contains_key(&seq) || self.config.used_up(deliveries);
            if !stays && self.ledger.find(seq).is_some_and(|place| self.ledger.queue(place)) {
                self.enqueue(seq);
            }
        }
        true
    }

    /// Puts a message that was just marked as queued behind the others.
    pub(super) fn enqueue(&mut self, seq: u64) {
        self.queue.push_back(seq);
        if self.queue.len() > 2 * self.ledger.queued() + 64 {
            self.tidy_queue();
        }
    }

    /// Drops numbers that are not queued any longer, and second ones of those that are: half of all at least.
    fn tidy_queue(&mut self) {
        let mut seen = RoaringTreemap::new();
        let ledger = &self.ledger;
        let is_queued = |seq| ledger.find(seq).is_some_and(|place| ledger.get(place).is_queued());
        self.queue.retain(|seq| is_queued(*seq) && seen.insert(*seq));
    }
}
