//! The calendar that a server's replicas go by. They judge the age of each other's messages and ids, so a clock that is wrong
//! on one machine must have no effect.
//!
//! | The clocks that are heard | It goes by |
//! |---|---|
//! | a majority of all servers agrees | that calendar: its own if it can be |
//! | no majority agrees, but one has since its start | the same as before |
//! | none has, but another server has seen one | the calendar of that server |
//! | nobody has seen one | the earliest so far, by which nothing expires too soon |
//!
//! In the last case a later calendar may prove right, and a message that is stored meanwhile would then be old at once. To
//! label it by the latest would leave its stream in the future if that proves wrong. So streams are told how uncertain the time
//! is, and refuse what that could cost much of its life.
//!
//! Its user carries [`Reading`]s between the servers. They are kept as offsets from the monotonic clock here, so they hold until
//! a clock is set.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::timing::RETRY_NS;
use crate::base::clock::{Clock, Steering, Tick, Time};
use crate::base::server_id::ServerId;
use crate::storage::rules::{Rule, broken};

/// Calendars agree that differ by no more.
pub(crate) const TOLERANCE_NS: u64 = 2_000_000_000;
/// A smaller difference is that of clocks which are only not synchronised, and keeps nothing from being stored.
const DRIFT_NS_MAX: i64 = 60_000_000_000;
/// The own calendar counts as set when it has moved by more. A thread may be held up between its two readings.
const STEP_NS: u64 = 100_000_000;

/// What a server tells of its calendar.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Reading {
    /// That of its machine.
    local: Time,
    /// The one that a majority has agreed on.
    agreed: Option<Time>,
}

/// A [`Reading`] against the monotonic clock here.
#[derive(Clone, Copy, Debug)]
struct Offsets {
    local: i64,
    agreed: Option<i64>,
}

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct Calendar {
    /// Begins its lines in the log.
    user: &'static str,
    /// The offset of the machine's calendar when it was last set.
    own: Option<i64>,
    others: BTreeMap<ServerId, Offsets>,
    steering: Option<Steering>,
    /// The latest offset of another server, or that was in use here, while the time is uncertain.
    latest: Option<i64>,
    /// A majority has stood behind the steering.
    is_agreed: bool,
    is_overruled: bool,
}

impl Calendar {
    pub(crate) fn new(user: &'static str) -> Self {
        Self { user, ..Self::default() }
    }

    pub(crate) fn read(&self, now: &Clock) -> Reading {
        let time = |offset: i64| offset.saturating_add(now.tick() - Tick::default());
        let agreed = self.steering.filter(|_| self.is_agreed).map(|steering| time(steering.offset));
        Reading { local: time(now.local_offset()), agreed }
    }

    /// Takes a reading that a server has made between `since` and now. Of the offsets that this allows, the one nearest to
    /// the calendar in use counts, so a slow link is never taken for a wrong clock.
    pub(crate) fn hear(&mut self, now: &Clock, from: ServerId, since: Tick, reading: Reading) {
        let present = self.steering.map_or(now.local_offset(), |steering| steering.offset);
        let offset = |time: Time| {
            let [least, most] = [now.tick(), since].map(|read_at| time.saturating_sub(read_at - Tick::default()));
            present.min(most).max(least)
        };
        self.others.insert(from, Offsets { local: offset(reading.local), agreed: reading.agreed.map(offset) });
    }

    /// Keeps only the readings of the servers that count.
    pub(crate) fn retain(&mut self, counts: impl Fn(ServerId) -> bool) {
        self.others.retain(|server, _| counts(*server));
    }

    /// Whether the machine's calendar was set, and that is not noticed yet.
    pub(crate) fn was_set(&self, now: &Clock) -> bool {
        self.own.is_some_and(|own| own.abs_diff(now.local_offset()) > STEP_NS)
    }

    /// When to ask that again although nothing happens: messages are refused until the clock is set right.
    pub(crate) fn deadline(&self, now: &Clock) -> Option<Tick> {
        self.steering.filter(|steering| steering.uncertainty_ns > 0).map(|_| now.tick() + RETRY_NS)
    }

    /// To be called from the start on. Returns whether the machine's calendar was set. The readings of the others are
    /// forgotten then: it may be the monotonic clock that has stood still or drifted.
    pub(crate) fn notice_setting(&mut self, now: &Clock) -> bool {
        let was_set = self.was_set(now);
        if was_set {
            (self.own, self.others) = Default::default();
        }
        let offset = *self.own.get_or_insert(now.local_offset());
        self.steering.get_or_insert(Steering { offset, begins_anew: false, uncertainty_ns: 0 });
        was_set
    }

    /// What the shards are to go by, in a cluster of so many servers.
    pub(crate) fn review(&mut self, servers: usize) -> Option<Steering> {
        let (own, present, was_agreed) = (self.own?, self.steering?, self.is_agreed);
        let others = Vec::from_iter(self.others.values().map(|other| other.local));
        let agreed = (broken(Rule::OwnClockTrusted).then_some(own))
            .or_else(|| agreed(own, &others, servers))
            .or(was_agreed.then_some(present.offset))
            .or_else(|| self.others.values().filter_map(|other| other.agreed).min());
        let [mut earliest, mut latest] = [i64::min, i64::max].map(|pick| others.iter().copied().fold(own, pick));
        let remembered = self.latest.take();
        // A calendar that was heard or used once may be the right one, until those of a majority are close to each other.
        if 2 * (others.len() + 1) <= servers || latest.saturating_sub(earliest) > DRIFT_NS_MAX {
            let known = others.iter().copied().chain(remembered).fold(present.offset, i64::max);
            (earliest, latest, self.latest) = (earliest.min(present.offset), latest.max(known), Some(known));
        }
        let offset = agreed.unwrap_or(earliest);
        let is_overruled = offset.abs_diff(own) > TOLERANCE_NS;
        let offset = if is_overruled { offset } else { own };
        let step = offset.abs_diff(present.offset);
        let spread = latest.saturating_sub(offset);
        let uncertainty_ns = if agreed.is_none() && spread > DRIFT_NS_MAX { spread } else { 0 };
        // The readings of other servers vary with the link.
        if step > if is_overruled { TOLERANCE_NS / 2 } else { 0 } || uncertainty_ns != present.uncertainty_ns {
            self.steering = Some(Steering { offset, begins_anew: !was_agreed && step > TOLERANCE_NS, uncertainty_ns });
        }
        self.is_agreed = agreed.is_some();
        if std::mem::replace(&mut self.is_overruled, is_overruled) != is_overruled
            || (uncertainty_ns > 0) != (present.uncertainty_ns > 0)
        {
            match self.warning() {
                Some(warning) => tracing::warn!("{warning}"),
                None => tracing::info!("{} goes by the clock of this server again", self.user),
            }
        }
        self.steering
    }

    /// While it does not go by the machine's calendar, or the time is uncertain.
    pub(crate) fn warning(&self) -> Option<String> {
        if let Some(seconds) = self.steering.map(|it| it.uncertainty_ns / 1_000_000_000).filter(|it| *it > 0) {
            return Some(format!(
                "{} refuses messages that could expire early: the clocks of the servers differ by {seconds} s, and no \
                 majority agrees; set them right, or start the other servers",
                self.user
            ));
        }
        let (own, steering) = self.own.zip(self.steering).filter(|_| self.is_overruled)?;
        let (user, seconds) = (self.user, own.saturating_sub(steering.offset) as f64 / 1e9);
        let remedy = if self.is_agreed { "set it right" } else { "no majority agrees, so check all clocks" };
        Some(format!(
            "{user} goes by the clocks of the other servers: the one here differs by {seconds:+.1} s; {remedy}"
        ))
    }
}

/// An offset that a majority of so many servers agrees with: the own one if it can be.
fn agreed(own: i64, others: &[i64], servers: usize) -> Option<i64> {
    let all = || [own].into_iter().chain(others.iter().copied());
    all().find(|offset| {
        2 * all().filter(|other| other.abs_diff(*offset) <= TOLERANCE_NS).count() > servers.max(all().count())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_majority_decides() {
        let agreed = |own: i64, others: &[i64], servers| {
            let in_nanos = Vec::from_iter(others.iter().map(|seconds| seconds * 1_000_000_000));
            agreed(own * 1_000_000_000, &in_nanos, servers).map(|nanos| nanos / 1_000_000_000)
        };
        assert_eq!(agreed(1, &[0, 3600], 3), Some(1));
        assert_eq!(agreed(3600, &[0, 1], 3), Some(0));
        assert_eq!(agreed(3600, &[0], 3), None);
        assert_eq!(agreed(3600, &[0, 1], 5), None);
        assert_eq!(agreed(3600, &[], 1), Some(3600));
    }

    const SECOND: i64 = 1_000_000_000;

    /// One of three starts with the first offset and has the second when it hears the others, after a round trip. In seconds.
    fn steering(own: [i64; 2], others: &[(i64, Option<i64>)], round_trip: i64) -> (i64, bool, i64) {
        let mut calendar = Calendar::new("it");
        calendar.notice_setting(&Clock::new(Tick::default(), own[0] * SECOND));
        let now = &Clock::new(Tick::new(round_trip * SECOND), (own[1] + round_trip) * SECOND);
        calendar.notice_setting(now);
        for (name, (local, agreed)) in ["a", "b"].into_iter().zip(others) {
            let reading = Reading { local: local * SECOND, agreed: agreed.map(|agreed| agreed * SECOND) };
            calendar.hear(now, ServerId::of(name), Tick::default(), reading);
        }
        let Steering { offset, begins_anew, uncertainty_ns } = calendar.review(3).expect("it has begun");
        calendar.retain(|_| false);
        assert_eq!(calendar.review(3), Some(Steering { offset, begins_anew, uncertainty_ns }), "it outlasts the links");
        (offset / SECOND, begins_anew, uncertainty_ns / SECOND)
    }

    #[test]
    fn a_clock_that_is_wrong_at_the_start_has_no_lasting_effect() {
        assert_eq!(steering([3600, 0], &[(0, None); 2], 0), (0, true, 0), "it is corrected before the links are up");
        assert_eq!(steering([-3600; 2], &[(0, Some(0))], 0), (0, true, 0), "the third server is down");
        assert_eq!(steering([3600; 2], &[(0, None)], 0), (0, true, 3600), "and the second has just started");
        assert_eq!(steering([0; 2], &[(3600, None)], 0), (0, false, 3600), "and is the one that is ahead");
        assert_eq!(steering([0; 2], &[(-3600, None)], 0), (-3600, true, 3600), "or behind");
        assert_eq!(steering([0; 2], &[(30, None)], 0), (0, false, 0), "or has only drifted");
        assert_eq!(steering([-3600, -5], &[(0, None)], 0), (-5, true, 0), "it is set nearly right");
        assert_eq!(steering([0, 3600], &[], 0), (0, false, 3600), "it is set ahead while it is alone");
        assert_eq!(steering([3600; 2], &[(0, None); 2], 10), (0, true, 0), "its links are slow");
        assert_eq!(steering([0; 2], &[(0, None); 2], 10), (0, false, 0), "they are only slow");
    }

    #[test]
    fn a_lone_server_is_certain_again_when_its_clock_is_back() {
        let mut calendar = Calendar::new("it");
        let uncertainties = [0, 3600, 0].map(|seconds| {
            calendar.notice_setting(&Clock::new(Tick::default(), seconds * SECOND));
            calendar.review(3).expect("it has begun").uncertainty_ns / SECOND
        });
        assert_eq!(uncertainties, [0, 3600, 0]);
    }
}
