//! Streams that feed each other, and whose points are of different moments.

use std::collections::{HashMap, HashSet};

use crate::backup::catalog::Found;
use crate::backup::point::Point;
use crate::storage::shared::{Tie, TieKind};

/// A stream whose point is so much later than a tie, by whichever clock, is not behind: it was set back itself.
const CLOCK_SKEW_NS: i64 = 60_000_000_000;

/// Those among the streams of one account that are restored together.
pub(super) struct Ties<'a> {
    by_name: HashMap<&'a str, &'a Found>,
    /// By origin: the last number that was copied from it.
    copied: HashMap<&'a str, u64>,
    /// Of dead letters.
    targets: HashSet<&'a str>,
}

impl<'a> Ties<'a> {
    pub(super) fn among(all: &[&'a Found]) -> Self {
        let by_name = HashMap::from_iter(all.iter().map(|found| (&*found.point.name, *found)));
        let mut ties = Self { by_name, copied: HashMap::new(), targets: HashSet::new() };
        for tie in all.iter().flat_map(|found| &found.point.ties) {
            match ties.other(tie).map(|_| tie.kind()) {
                Some(TieKind::Origin) => {
                    ties.copied.entry(&tie.stream).and_modify(|seq| *seq = tie.seq.max(*seq)).or_insert(tie.seq);
                }
                Some(TieKind::DeadLetter) => _ = ties.targets.insert(&tie.stream),
                Some(TieKind::Copy | TieKind::Redrive) | None => {}
            }
        }
        ties
    }

    /// A stream that is younger than the tie is not the one that was meant.
    fn other(&self, tie: &Tie) -> Option<&'a Found> {
        self.by_name.get(&*tie.stream).copied().filter(|other| other.point.created < tie.time)
    }

    pub(super) fn has_dead_letters(&self, found: &Found) -> bool {
        self.targets.contains(&*found.point.name)
    }

    /// An origin must not give numbers again that its copies have passed: they would skip those messages.
    pub(super) fn last_seq(&self, found: &Found) -> u64 {
        found.live.last().max(self.copied.get(&*found.point.name).copied().unwrap_or(0))
    }

    /// The ties of a point with streams that lack what it has given them.
    pub(super) fn unmet<'b>(&self, point: &'b Point) -> impl Iterator<Item = &'b Tie> {
        let is_behind = |tie: &Tie, taker: &Found| taker.live.last() < tie.seq && taker.time < tie.time + CLOCK_SKEW_NS;
        let given = point.ties.iter().filter(|tie| tie.kind() != TieKind::Origin);
        given.filter(move |tie| self.other(tie).is_some_and(|taker| is_behind(tie, taker)))
    }
}
