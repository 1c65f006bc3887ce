//! Which dead letters of a consumer are sent next, and how long it pauses after failures.
//!
//! Letters that have failed are tried again in turn, with a pause after each round that fails. New ones do not wait for that,
//! unless the target cannot be reached at all. Once a letter is stored that had failed, the rest of that pass has no pauses.

use roaring::RoaringTreemap;

use crate::base::clock::Tick;

const PAUSE_NS_MIN: i64 = 50_000_000;
const PAUSE_NS_MAX: i64 = 2_000_000_000;

/// Both sets may have numbers that are of no letter any more.
#[derive(Debug, Default)]
pub(super) struct Attempts {
    untried: RoaringTreemap,
    /// Sent, and not stored.
    tried: RoaringTreemap,
    /// The next retry begins here.
    from: u64,
    pause_ns: i64,
    paused_until: Option<Tick>,
    is_unreachable: bool,
    is_recovering: bool,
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
        if !(count..=2 * count).contains(&(self.untried.len() + self.tried.len())) {
            let all = all();
            self.tried &= &all;
            self.untried = all - &self.tried;
        }
    }

    /// Begins a round of at most `count` letters.
    pub(super) fn choose(&mut self, now: Tick, count: usize) -> Vec<u64> {
        self.paused_until.take_if(|until| *until <= now);
        self.is_retry = self.paused_until.is_none() && !self.tried.is_empty();
        if !self.is_retry {
            let is_paused = self.is_unreachable && self.paused_until.is_some();
            return self.untried.iter().take(if is_paused { 0 } else { count }).collect();
        }
        if self.tried.max() < Some(self.from) {
            (self.from, self.is_recovering) = (0, false);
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
        self.is_recovering |= self.is_retry;
        self.forget(seq);
    }

    pub(super) fn forget(&mut self, seq: u64) {
        self.untried.remove(seq);
        self.tried.remove(seq);
    }

    /// A pause that follows is no shorter than `least_ns`.
    pub(super) fn end_round(&mut self, now: Tick, outcome: Outcome, least_ns: i64) {
        self.is_unreachable = outcome == Outcome::Unreachable;
        if outcome == Outcome::Done && self.tried.is_empty() {
            *self = Self { untried: std::mem::take(&mut self.untried), ..Self::default() };
        } else if self.is_unreachable || outcome == Outcome::Refused && !(self.is_retry && self.is_recovering) {
            self.pause_ns = (2 * self.pause_ns).clamp(PAUSE_NS_MIN, PAUSE_NS_MAX);
            self.paused_until.get_or_insert(now + self.pause_ns.max(least_ns));
        }
    }

    pub(super) fn paused_until(&self) -> Option<Tick> {
        self.paused_until
    }

    /// Whether the last failure is not over.
    pub(super) fn is_failing(&self) -> bool {
        self.is_unreachable || !self.tried.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Makes rounds of two letters until a pause. Returns how many letters were sent.
    fn run(attempts: &mut Attempts, now: Tick, is_taken: impl Fn(u64) -> bool) -> usize {
        let rounds = std::iter::from_fn(|| {
            let round = Some(attempts.choose(now, 2)).filter(|round| !round.is_empty())?;
            round.iter().for_each(|seq| attempts.sent(*seq));
            round.iter().filter(|seq| is_taken(**seq)).for_each(|seq| attempts.stored(*seq));
            let outcome = if round.iter().all(|seq| is_taken(*seq)) { Outcome::Done } else { Outcome::Refused };
            attempts.end_round(now, outcome, 0);
            Some(round.len())
        });
        rounds.take(1000).sum()
    }

    #[test]
    fn failed_letters_cost_one_round_for_each_pause_and_hold_up_no_others() {
        let (mut attempts, at) = (Attempts::default(), |pauses| Tick::new(pauses * PAUSE_NS_MAX));
        attempts.reconcile(100, || (1..=100).collect());
        assert_eq!([0, 0, 1].map(|pauses| run(&mut attempts, at(pauses), |_| false)), [100, 0, 2]);
        attempts.add(101);
        assert_eq!(run(&mut attempts, at(1), |seq| seq == 101), 1);
        let is_small = |seq| seq % 3 != 0;
        assert!(run(&mut attempts, at(2), is_small) < 200 && attempts.is_failing());
        assert!(attempts.tried.iter().eq((1..=100).filter(|seq| !is_small(*seq))));

        attempts.end_round(at(2), Outcome::Unreachable, 0);
        attempts.add(102);
        assert_eq!([2, 3].map(|pauses| run(&mut attempts, at(pauses), |_| true)), [0, 34]);
        assert!(!attempts.is_failing() && attempts.paused_until().is_none());
    }
}
