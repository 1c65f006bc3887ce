//! When the waits for acknowledgements have begun, so that they run on after a restart and under another leader.
//!
//! They are recorded among the delays of NAKs, with a duration of -*n* for the messages among *n* sequence numbers whose waits
//! have begun together. Earlier versions read that as "no delay", which is true, so it needs no other format.
//!
//! A dead letter has a delay that has begun at the earliest time there is, with a duration of 1 for `max_deliver` and 2 for a
//! termination. For earlier versions that is over, so they deliver it again or give it up.

use smallvec::SmallVec;

use crate::base::clock::{Clock, Tick, Time};
use crate::config::queues::Cause;
use crate::storage::consumer::config::{AckPolicy, RestartDeadline};
use crate::storage::consumer::ledger::{NEVER, PendingAck};
use crate::storage::consumer::redelivery::Delay;
use crate::storage::consumer::state::Consumer;

/// The beginning of a wait that is over.
const LONG_AGO: Time = Time::MIN;

fn duration_of(cause: Cause) -> i64 {
    match cause {
        Cause::MaxDeliver => 1,
        Cause::Term => 2,
    }
}

/// How a consumer comes from its ledger to the times in its records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::storage::consumer) enum Dating {
    /// The ledger has those times in place of deadlines.
    #[default]
    Unopened,
    /// With the calendar at tick zero.
    Offset(i64),
    Omitted,
}

/// When the wait of a message has begun, as the records of a consumer that is not opened have told.
pub(super) fn recorded_beginning(entry: &PendingAck) -> Option<Time> {
    (entry.deadline != NEVER).then(|| entry.deadline - Tick::default())
}

impl Consumer {
    /// Later records give their times by this calendar, or none.
    pub(crate) fn date_waits_by(&mut self, clock: Option<&Clock>) {
        let offset = clock.map(|now| now.time().saturating_sub(now.tick() - Tick::default()));
        self.dating = offset.map_or(Dating::Omitted, Dating::Offset);
    }

    pub(in crate::storage::consumer) fn records_waits(&self) -> bool {
        self.config.restart_deadline == RestartDeadline::FromDelivery
    }

    /// What is to be recorded of one message.
    pub(super) fn wait_of(&self, entry: &PendingAck) -> Option<Delay> {
        if let Some(cause) = self.redelivery.dead.causes.get(&entry.seq) {
            return Some(Delay { since: LONG_AGO, duration_ns: duration_of(*cause) });
        }
        let beginning = || match self.dating {
            _ if !self.records_waits() || entry.is_parked() => None,
            Dating::Omitted => None,
            Dating::Unopened => recorded_beginning(entry),
            Dating::Offset(_) if entry.is_queued() => Some(LONG_AGO),
            Dating::Offset(offset) => {
                let wait_ns = self.config.wait_ns(entry.deliveries);
                Some((entry.deadline - Tick::default()).saturating_sub(wait_ns).saturating_add(offset))
            }
        };
        let delay = self.redelivery.delays.get(&entry.seq).copied();
        delay.or_else(|| beginning().map(|since| Delay { since, duration_ns: -1 }))
    }

    /// The same of all from a sequence number on.
    pub(super) fn waits_from(&self, first: u64) -> SmallVec<[(u64, Delay); 2]> {
        let (mut waits, mut run_since) = (SmallVec::<[(u64, Delay); 2]>::new(), None);
        for entry in self.ledger.iter_from(first) {
            let wait = self.wait_of(entry);
            let since = wait.filter(|wait| wait.duration_ns < 0).map(|wait| wait.since);
            match waits.last_mut().filter(|_| since.is_some() && since == run_since) {
                Some((first, run)) => run.duration_ns = (-1i64).saturating_sub_unsigned(entry.seq - *first),
                None => waits.extend(wait.map(|wait| (entry.seq, wait))),
            }
            run_since = since;
        }
        waits
    }

    /// What a stop has to add, so that the next opening finishes what [`Consumer::redeliver_after_crash`] has begun.
    pub(super) fn ended_waits(&self) -> Vec<(u64, Delay)> {
        if self.config.ack != AckPolicy::All || self.ledger.queued() == 0 {
            return Vec::new();
        }
        self.waits_from(0).into_iter().filter(|(_, wait)| wait.since == LONG_AGO).collect()
    }

    pub(super) fn replay_wait(&mut self, seq: u64, wait: Delay) {
        self.redelivery.delays.remove(&seq);
        self.redelivery.dead.causes.remove(&seq);
        if wait.duration_ns > 0 && self.ledger.find(seq).is_some() {
            match Cause::ALL.into_iter().find(|it| (wait.since, wait.duration_ns) == (LONG_AGO, duration_of(*it))) {
                Some(cause) => _ = self.redelivery.dead.causes.insert(seq, cause),
                None => _ = self.redelivery.delays.insert(seq, wait),
            }
        } else if wait.duration_ns < 0 {
            self.ledger.wait_range(seq, seq.saturating_add(wait.duration_ns.unsigned_abs() - 1), Tick::new(wait.since));
        } else {
            self.ledger.wait_range(seq, seq, NEVER);
        }
    }
}
