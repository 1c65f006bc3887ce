//! Which dead letters of a consumer are sent next, and how long it pauses after failures.
//!
//! Refused letters are tried again in passes, the smallest first. A pass ends when the target has no room, since it would have none
//! for the larger ones either. New letters are sent during the pauses, unless the target cannot be reached at all.

use std::collections::BTreeSet;

use roaring::RoaringTreemap;

use crate::base::clock::Tick;

const PAUSE_NS_MIN: i64 = 50_000_000;
const PAUSE_NS_MAX: i64 = 2_000_000_000;
/// A round that fails is followed by a pause of at least so many times its length.
const PAUSE_FACTOR: i64 = 8;

/// It may have numbers that are of no letter any more, and lacks those that are under way.
#[derive(Debug, Default)]
pub(super) struct Attempts {
    untried: RoaringTreemap,
    refused: BTreeSet<Attempt>,
    /// The pass goes on here.
    from: Attempt,
    pause_ns: i64,
    paused_until: Option<Tick>,
    is_unreachable: bool,
    /// Of the current round.
    is_retry: bool,
}

/// A letter, in the order of a pass.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Attempt {
    /// Zero until it has been read.
    pub(super) bytes: usize,
    pub(super) seq: u64,
}

/// How a round has ended, from good to bad.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Outcome {
    #[default]
    Done,
    /// Some letters have failed for reasons that say nothing about the others.
    Skipped,
    NoRoom,
    Unreachable,
}

impl Attempts {
    /// Takes a new letter, or one that has got no answer.
    pub(super) fn add(&mut self, seq: u64) {
        self.untried.insert(seq);
    }

    /// Takes over `all` letters if their `count` shows that some were not added, or that most have gone.
    pub(super) fn reconcile(&mut self, count: u64, all: impl FnOnce() -> RoaringTreemap) {
        if !(count..=2 * count).contains(&(self.untried.len() + self.refused.len() as u64)) {
            self.untried = all();
            self.refused.retain(|it| self.untried.remove(it.seq));
        }
    }

    /// Begins a round of at most `count` letters.
    pub(super) fn choose(&mut self, now: Tick, count: usize) -> Vec<Attempt> {
        self.paused_until.take_if(|until| *until <= now);
        self.is_retry = self.paused_until.is_none() && !self.refused.is_empty();
        if !self.is_retry {
            let count = if self.is_unreachable && self.paused_until.is_some() { 0 } else { count };
            return self.untried.iter().take(count).map(|seq| Attempt { bytes: 0, seq }).collect();
        }
        if self.is_pass_over() {
            self.from = Attempt::default();
        }
        self.refused.range(self.from..).take(count).copied().collect()
    }

    /// A letter that was chosen is under way, or is none any more.
    pub(super) fn take(&mut self, chosen: Attempt) {
        self.untried.remove(chosen.seq);
        if self.refused.remove(&chosen) {
            self.from = Attempt { seq: chosen.seq + 1, ..chosen };
        }
    }

    pub(super) fn stored(&mut self) {
        if self.is_retry {
            self.pause_ns = 0;
        }
    }

    pub(super) fn refuse(&mut self, attempt: Attempt) {
        self.refused.insert(attempt);
    }

    pub(super) fn end_round(&mut self, now: Tick, outcome: Outcome, round_ns: i64) {
        self.is_unreachable = outcome == Outcome::Unreachable;
        if !self.is_failing() {
            *self = Self { untried: std::mem::take(&mut self.untried), ..Self::default() };
            return;
        }
        let ends_pass = self.is_retry && (outcome >= Outcome::NoRoom || self.is_pass_over());
        let least_ns = if outcome == Outcome::Done { 0 } else { PAUSE_FACTOR * round_ns };
        if ends_pass {
            self.from = Attempt::default();
        }
        if ends_pass || !self.is_retry && outcome != Outcome::Done {
            self.pause_ns = (2 * self.pause_ns).clamp(PAUSE_NS_MIN, PAUSE_NS_MAX);
            self.paused_until.get_or_insert(now + self.pause_ns.max(least_ns));
        } else if outcome == Outcome::Skipped {
            // Also the shortest pause gives new letters their turn.
            self.paused_until = Some(now + least_ns.max(PAUSE_NS_MIN));
        }
    }

    pub(super) fn paused_until(&self) -> Option<Tick> {
        self.paused_until
    }

    /// Whether the last failure is not over.
    pub(super) fn is_failing(&self) -> bool {
        self.is_unreachable || !self.refused.is_empty()
    }

    fn is_pass_over(&self) -> bool {
        self.refused.last().is_none_or(|last| *last < self.from)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Makes rounds of two letters until a pause, and returns how many were sent. Later letters are smaller.
    fn run(attempts: &mut Attempts, pauses: i64, target: impl Fn(Attempt) -> Outcome) -> usize {
        let now = Tick::new(pauses * PAUSE_NS_MAX);
        let rounds = std::iter::from_fn(|| {
            let round = Some(attempts.choose(now, 2)).filter(|round| !round.is_empty())?;
            let mut worst = Outcome::Done;
            for &chosen in &round {
                attempts.take(chosen);
                let sent = Attempt { bytes: 1000 - chosen.seq as usize, ..chosen };
                match target(sent) {
                    Outcome::Done => attempts.stored(),
                    Outcome::Unreachable => attempts.add(sent.seq),
                    Outcome::Skipped | Outcome::NoRoom => attempts.refuse(sent),
                }
                worst = worst.max(target(sent));
            }
            attempts.end_round(now, worst, 0);
            Some(round.len())
        });
        rounds.take(1000).sum()
    }

    fn taking(bytes_max: usize) -> impl Fn(Attempt) -> Outcome {
        move |it| if it.bytes <= bytes_max { Outcome::Done } else { Outcome::NoRoom }
    }

    #[test]
    fn letters_without_room_cost_one_round_for_each_pause_and_hold_up_none_that_fits() {
        let attempts = &mut Attempts::default();
        attempts.reconcile(100, || (1..=100).collect());
        assert_eq!([0, 0, 1].map(|pauses| run(attempts, pauses, taking(0))), [100, 0, 2]);
        attempts.add(101);
        assert_eq!(run(attempts, 1, taking(899)), 1, "a new one does not wait");
        assert_eq!((run(attempts, 2, taking(909)), attempts.refused.len()), (12, 90));

        attempts.add(102);
        assert_eq!([3, 3].map(|pauses| run(attempts, pauses, |_| Outcome::Unreachable)), [2, 0]);
        assert_eq!(run(attempts, 4, taking(1000)), 91);
        assert!(!attempts.is_failing() && attempts.paused_until().is_none());
    }

    #[test]
    fn a_pass_goes_on_behind_letters_that_fail_for_reasons_of_their_own() {
        let attempts = &mut Attempts::default();
        attempts.reconcile(6, || (1..=6).collect());
        assert_eq!(run(attempts, 0, |_| Outcome::Skipped), 6);
        let target = |it: Attempt| if it.seq == 1 { Outcome::Done } else { Outcome::Skipped };
        assert_eq!(([1, 2, 3].map(|pauses| run(attempts, pauses, target)), attempts.refused.len()), ([2; 3], 5));
    }
}
