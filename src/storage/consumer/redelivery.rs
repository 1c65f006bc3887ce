//! Time: what is to come again, and what is over.

use std::collections::{BTreeMap, VecDeque};
use std::mem;

use roaring::RoaringTreemap;

use super::config::{Config, RedeliveryOrder};
use super::dead_letters::DeadLetters;
use super::ledger::Ledger;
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

/// What a consumer knows beside its ledger of messages that were not acknowledged in time.
#[derive(Debug, Default)]
pub(super) struct Redeliveries {
    /// What comes again, in order. Contains numbers that are not queued any longer; they are passed over.
    pub(super) queue: VecDeque<u64>,
    /// Messages in the ledger that a NAK has put off since their last delivery.
    pub(super) delays: BTreeMap<u64, Delay>,
    /// Messages that were given up.
    pub(super) exhausted: RoaringTreemap,
    pub(super) dead: DeadLetters,
    /// Messages in the ledger that were delivered more than once.
    pub(super) repeated: u64,
    /// Until then, a message is given up only for somebody who would take it.
    pub(super) gives_up_from: Option<Tick>,
}

impl Redeliveries {
    /// Puts a message that was just marked as queued behind the others.
    pub(super) fn enqueue(&mut self, seq: u64, ledger: &Ledger) {
        self.queue.push_back(seq);
        if self.queue.len() > 2 * ledger.queued() + 64 {
            self.tidy_queue(ledger);
        }
    }

    /// Drops numbers that are not queued any longer, and second ones of those that are: half of all at least.
    fn tidy_queue(&mut self, ledger: &Ledger) {
        let mut seen = RoaringTreemap::new();
        let is_queued = |seq| ledger.find(seq).is_some_and(|place| ledger.get(place).is_queued());
        self.queue.retain(|seq| is_queued(*seq) && seen.insert(*seq));
    }

    /// What the messages that are to come again, and dead letters, take on the heap.
    pub(super) fn waiting_bytes(&self) -> usize {
        self.queue.capacity() * size_of::<u64>()
            + self.delays.len() * 2 * size_of::<(u64, Delay)>()
            + self.dead.heap_bytes()
    }
}

impl Consumer {
    /// A message begins another wait: its delay, if it has one, no longer applies.
    pub(super) fn clear_delay(&mut self, seq: u64) {
        if self.redelivery.delays.remove(&seq).is_some() || self.records_waits() {
            self.changes.delay_changed(seq);
        }
    }

    /// Moves running deadlines to where the waits of `new` put them. Delays and members' own waits stay.
    pub(super) fn apply_waits(&mut self, new: &Config) {
        let Self { config: old, ledger, redelivery: Redeliveries { delays, .. }, members, .. } = self;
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
        self.redelivery.gives_up_from =
            self.config.max_deliver.and(self.ledger.first()).map(|_| now + GIVE_UP_DELAY_NS);
    }

    /// A message that is due comes again, or is given up.
    fn requeue(&mut self, seq: u64) {
        let Some(place) = self.ledger.find(seq).filter(|place| self.ledger.get(*place).is_queued()) else { return };
        if self.redelivery.gives_up_from.is_none() && self.config.used_up(self.ledger.get(place).deliveries) {
            self.exhaust(place)
        } else {
            self.redelivery.enqueue(seq, &self.ledger)
        }
    }

    /// Carries out what is due. [`Consumer::next`] does so, too.
    pub(crate) fn expire(&mut self, now: Tick) {
        self.keys.iter_mut().for_each(|keys| keys.release_freed(&mut self.ledger));
        if self.redelivery.gives_up_from.take_if(|from| *from <= now).is_some() {
            mem::take(&mut self.redelivery.queue).into_iter().for_each(|seq| self.requeue(seq));
        }
        if now >= self.ledger.earliest() {
            let mut due = Vec::new();
            self.ledger.queue_due(now + self.config.timer_slack_ns, &mut due);
            self.inactivity.allow_work_until(due.iter().map(|(deadline, _)| *deadline).max());
            match self.config.redelivery_order {
                RedeliveryOrder::Sequence => {} // As the ledger is.
                RedeliveryOrder::Deadline => due.sort_unstable(),
            }
            due.into_iter().for_each(|(_, seq)| self.requeue(seq));
        }
        self.pace.paused_until = self.pace.paused_until.filter(|until| now < *until);
        if !self.is_idle() {
            self.inactivity.idle_since = Some(now);
            if let Some(requests) = &mut self.requests {
                requests.expire(now, &mut self.events);
            }
        } else {
            self.check_inactivity(now);
        }
    }

    /// The last delivery of a message has reached nobody. It does not count, and the message comes again at once.
    pub(crate) fn take_back(&mut self, seq: u64) {
        let Some(place) = self.ledger.find_under_way(seq) else { return };
        let entry = self.ledger.get_mut(place);
        self.redelivery.repeated -= u64::from(entry.deliveries == 2);
        entry.deliveries = entry.deliveries.saturating_sub(1);
        self.changes.again(seq, entry.deliveries);
        self.clear_delay(seq);
        if self.ledger.queue(place) {
            self.redelivery.enqueue(seq, &self.ledger);
        }
    }

    /// All unacknowledged messages come again, in order of their sequence numbers, before anything else.
    pub(crate) fn redeliver_all(&mut self) {
        self.redelivery.queue.clear();
        self.ledger.queue_all(|seq| self.redelivery.queue.push_back(seq));
    }

    /// It has been opened, and acknowledgements are cumulative. A crash may have kept recorded deliveries from arriving, so
    /// they come again before any whose acknowledgement would cover them. Returns whether there has been a crash.
    pub(crate) fn redeliver_after_crash(&mut self) -> bool {
        // A clean stop gives back the numbers that are reserved.
        if self.numbers.next == self.delivered.consumer_seq + 1 {
            return false;
        }
        for (seq, deliveries, _) in Vec::from_iter(self.ack_pending()) {
            let stays = self.redelivery.delays.contains_key(&seq) || self.config.used_up(deliveries);
            if !stays && self.ledger.find(seq).is_some_and(|place| self.ledger.queue(place)) {
                self.redelivery.enqueue(seq, &self.ledger);
            }
        }
        true
    }
}
