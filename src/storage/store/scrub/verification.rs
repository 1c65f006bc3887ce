//! A scrub on request, for a replica whose group is about to give up the copies that could repair it.
//!
//! A *round* serves all requests that came before it, and reads without pauses. It takes the segments with messages of those
//! replicas, and all that a start would replay. If any is not sound, the round goes on until no start depends on that:
//!
//! 1. Cleaning moves the messages out of files that are being replaced, or that a start might not recognise.
//! 2. A new checkpoint passes what would be replayed, since a replica ends before damage there.
//! 3. All is read again: the copies and the checkpoint may have gone to another bad file.

use std::collections::BTreeSet;

use super::check::{SegmentCheck, Verdict};
use crate::base::clock::Clock;
use crate::storage::log::{Incarnation, SegmentNo};
use crate::storage::store::Store;

/// A request to [verify](Store::verify) a replica: the number of its round.
#[derive(Clone, Copy, Debug)]
pub struct Verification(u64);

#[derive(Debug, Default)]
pub(super) struct Verifier {
    /// For the next round.
    requested: BTreeSet<Incarnation>,
    round: Option<Round>,
    rounds_ended: u64,
}

#[derive(Debug, Default)]
struct Round {
    replicas: BTreeSet<Incarnation>,
    /// Those that are yet to be read.
    segments: BTreeSet<SegmentNo>,
    check: Option<SegmentCheck>,
    unsound: Vec<(SegmentNo, Verdict)>,
    needs_checkpoint: bool,
    awaits_checkpoint: bool,
}

impl Verifier {
    pub(super) fn check_mut(&mut self) -> Option<&mut SegmentCheck> {
        self.round.as_mut()?.check.as_mut()
    }
}

impl Store {
    /// Has all read from the disk that a replica needs of it.
    pub fn verify(&mut self, of: Incarnation) -> Verification {
        let verifier = &mut self.scrub.verifier;
        verifier.requested.insert(of);
        Verification(verifier.rounds_ended + 1 + u64::from(verifier.round.is_some()))
    }

    /// Whether that is done. What it has found may still [await its repair](Store::awaits_repair).
    #[must_use]
    pub fn is_verified(&self, Verification(round): Verification) -> bool {
        round <= self.scrub.verifier.rounds_ended
    }

    /// Takes one step, when all suspect segments are examined. Returns whether the next one can follow at once.
    pub(super) fn go_on_verifying(&mut self, now: &Clock) -> bool {
        let verifier = &mut self.scrub.verifier;
        let mut round = match verifier.round.take() {
            Some(round) => round,
            None if verifier.requested.is_empty() => return false,
            None => {
                let replicas = std::mem::take(&mut verifier.requested);
                self.begin_round(replicas)
            }
        };
        let goes_on = match round.check.take().or_else(|| round.segments.pop_first().map(SegmentCheck::new)) {
            Some(check) => self.check_in_round(now, &mut round, check),
            None if self.awaits_cleaning(&round) => false,
            None if round.needs_checkpoint && !round.awaits_checkpoint => {
                self.log.request_checkpoint();
                round.awaits_checkpoint = true;
                false
            }
            None if round.awaits_checkpoint && self.log.owes_checkpoint() => false,
            None if !round.needs_checkpoint && round.unsound.iter().all(|it| self.occupies(&round, it.0)) => {
                self.scrub.verifier.rounds_ended += 1;
                return true;
            }
            None => {
                round = self.begin_round(round.replicas);
                true
            }
        };
        self.scrub.verifier.round = Some(round);
        goes_on
    }

    fn begin_round(&self, replicas: BTreeSet<Incarnation>) -> Round {
        let streams = replicas.iter().filter_map(|of| self.stream(*of));
        let replayed = self.log.segments().map(|it| it.segment).filter(|segment| self.log.is_replayed(*segment));
        let mut segments = BTreeSet::from_iter(replayed);
        segments.extend(streams.flat_map(|stream| stream.occupied()).map(|(segment, _)| segment));
        Round { replicas, segments, ..Round::default() }
    }

    fn occupies(&self, round: &Round, segment: SegmentNo) -> bool {
        round.replicas.iter().filter_map(|of| self.stream(*of)).any(|stream| stream.occupies(segment))
    }

    fn awaits_cleaning(&self, round: &Round) -> bool {
        round.unsound.iter().any(|&(segment, verdict)| {
            let is_replaced = self.scrub.damaged.contains(&segment) || self.log.is_to_be_erased(segment);
            (is_replaced || verdict == Verdict::Unrecognisable) && self.occupies(round, segment)
        })
    }

    /// Returns `false` while it waits for a read.
    fn check_in_round(&mut self, now: &Clock, round: &mut Round, mut check: SegmentCheck) -> bool {
        let step = self.go_on_checking(&mut check);
        if check.has_ended() {
            let verdict = self.end_check(&check);
            // A busy log recycles segments before their turn has come.
            if verdict != Verdict::Sound && self.log.segment_end(check.segment).is_some() {
                self.log.seal_to_clean(now, check.segment);
                round.needs_checkpoint |= self.log.is_replayed(check.segment);
                round.unsound.push((check.segment, verdict));
            }
        } else {
            round.check = Some(check);
        }
        step.is_ready()
    }
}
