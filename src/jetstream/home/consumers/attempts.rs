//! Which dead letters of a consumer are sent next, and how long it pauses after failures.
//!
//! Letters that have failed are tried again in turn, with a pause after each round that fails. New ones do not wait for that,
//! unless the target cannot be reached at all. Those that are too large for it say nothing about the others, so each
//! pass has only one of them.

use std::collections::VecDeque;

use roaring::RoaringTreemap;

use crate::base::clock::Tick;

const PAUSE_NS_MIN: i64 = 50_000_000;
const PAUSE_NS_MAX: i64 = 2_000_000_000;

/// It may have numbers that are of no letter any more.
#[derive(Debug, Default)]
pub(super) struct Attempts {
    untried: RoaringTreemap,
    /// Sent, and not stored.
    tried: RoaringTreemap,
    oversized: VecDeque<u64>,
    /// The next retry begins here.
    from: u64,
    pause_ns: i64,
    paused_until: Option<Tick>,
    is_unreachable: bool,
    /// Of the current round.
    is_retry: bool,
}

/// How a round has ended, from good to bad.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Outcome {
    #[default]
    Done,
    /// Some letters have failed.
    Refused,
    Unreachable,
}

impl Attempts {
    pub(super) fn add(&mut self, seq: u64) {
        self.tried.remove(seq);
        self.untried.insert(seq);
    }

    /// Takes over `all` letters if their `count` shows that some were not added, or that most have gone.
    pub(super) fn reconcile(&mut self, count: u64, all: impl FnOnce() -> RoaringTreemap) {
        if !(count..=2 * count).contains(&(self.untried.len() + self.tried.len() + self.oversized.len() as u64)) {
            let mut all = all();
            self.oversized.retain(|seq| all.remove(*seq));
            self.tried &= &all;
            self.untried = all - &self.tried;
        }
    }

    /// Begins a round of at most `count` letters.
    pub(super) fn choose(&mut self, now: Tick, count: usize) -> Vec<u64> {
        self.paused_until.take_if(|until| *until <= now);
        self.is_retry = self.paused_until.is_none() && self.has_failed_letters();
        if !self.is_retry {
            let is_paused = self.is_unreachable && self.paused_until.is_some();
            return self.untried.iter().take(if is_paused { 0 } else { count }).collect();
        }
        if self.tried.max() < Some(self.from) {
            self.from = 0;
            self.tried.extend(self.oversized.pop_front());
        }
        let passed = self.from.checked_sub(1).map_or(0, |last| self.tried.rank(last));
        (passed..).map_while(|rank| self.tried.select(rank)).take(count).collect()
    }

    pub(super) fn sent(&mut self, seq: u64) {
        self.untried.remove(seq);
        self.tried.insert(seq);
        if self.is_retry {
            self.from = seq + 1;
        }
    }

    pub(super) fn stored(&mut self, seq: u64) {
        if self.is_retry {
            self.pause_ns = 0;
        }
        self.forget(seq);
    }

    pub(super) fn too_large(&mut self, seq: u64) {
        self.oversized.extend(self.tried.remove(seq).then_some(seq));
    }

    pub(super) fn forget(&mut self, seq: u64) {
        self.untried.remove(seq);
        self.tried.remove(seq);
    }

    /// A pause that follows is no shorter than `least_ns`.
    pub(super) fn end_round(&mut self, now: Tick, outcome: Outcome, least_ns: i64) {
        self.is_unreachable = outcome == Outcome::Unreachable;
        if outcome == Outcome::Done && !self.has_failed_letters() {
            *self = Self { untried: std::mem::take(&mut self.untried), ..Self::default() };
        } else if outcome != Outcome::Done {
            self.pause_ns = (2 * self.pause_ns).clamp(PAUSE_NS_MIN, PAUSE_NS_MAX);
            self.paused_until.get_or_insert(now + self.pause_ns.max(least_ns));
        }
    }

    pub(super) fn paused_until(&self) -> Option<Tick> {
        self.paused_until
    }

    /// Whether the last failure is not over.
    pub(super) fn is_failing(&self) -> bool {
        self.is_unreachable || self.has_failed_letters()
    }

    fn has_failed_letters(&self) -> bool {
        !self.tried.is_empty() || !self.oversized.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Makes rounds of two letters until a pause. The target has `room` for so many of those above `large_upto`. Returns how many
    /// were sent.
    fn run(attempts: &mut Attempts, pauses: i64, mut room: usize, large_upto: u64) -> usize {
        let now = Tick::new(pauses * PAUSE_NS_MAX);
        let rounds = std::iter::from_fn(|| {
            let round = Some(attempts.choose(now, 2)).filter(|round| !round.is_empty())?;
            let mut outcome = Outcome::Done;
            for &seq in &round {
                attempts.sent(seq);
                if seq > large_upto && room > 0 {
                    room -= 1;
                    attempts.stored(seq);
                    continue;
                }
                outcome = Outcome::Refused;
                if seq <= large_upto {
                    attempts.too_large(seq);
                }
            }
            attempts.end_round(now, outcome, 0);
            Some(round.len())
        });
        rounds.take(1000).sum()
    }

    #[test]
    fn failed_letters_cost_one_round_for_each_pause_and_hold_up_no_others() {
        let attempts = &mut Attempts::default();
        attempts.reconcile(100, || (1..=100).collect());
        assert_eq!([0, 0, 1].map(|pauses| run(attempts, pauses, 0, 40)), [100, 0, 2]);
        attempts.add(101);
        assert_eq!(run(attempts, 1, 1, 40), 1, "a new one does not wait");
        assert_eq!(run(attempts, 2, 1, 40), 2, "room for one does not bring all");
        (3..5).for_each(|pauses| _ = run(attempts, pauses, 100, 40));
        assert!(attempts.tried.is_empty() && attempts.oversized.len() == 40);

        attempts.end_round(Tick::new(4 * PAUSE_NS_MAX), Outcome::Unreachable, 0);
        attempts.add(102);
        assert_eq!([4, 5].map(|pauses| run(attempts, pauses, 100, 0)), [0, 41]);
        assert!(!attempts.is_failing() && attempts.paused_until().is_none());
    }
}
