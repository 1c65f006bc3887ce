//! Streams that feed each other, and whose points are of different moments.

use std::collections::{BTreeSet, HashMap, HashSet};

use crate::backup::catalog::Found;
use crate::backup::point::Point;
use crate::base::clock::Time;
use crate::jetstream::api::config::stream::StreamConfig;
use crate::storage::shared::{Tie, TieKind};

/// A stream whose point is so much later than a tie, by whichever clock, is not behind: it has lost that end itself.
const CLOCK_SKEW_NS: i64 = 60_000_000_000;

/// Those among the streams of one account that are restored together.
pub(super) struct Ties<'a> {
    by_name: HashMap<&'a str, &'a Found>,
    /// By origin: the last number that was copied from it.
    copied: HashMap<&'a str, u64>,
    /// Of dead letters.
    targets: HashSet<&'a str>,
    /// The time and the last number of the point that a stream goes on from, if it may lack messages that came later.
    set_back: HashMap<&'a str, (Time, u64)>,
}

impl<'a> Ties<'a> {
    pub(super) fn among(all: &[&'a Found]) -> Self {
        let by_name = HashMap::from_iter(all.iter().map(|found| (&*found.point.name, *found)));
        let mut ties = Self { by_name, copied: HashMap::new(), targets: HashSet::new(), set_back: HashMap::new() };
        for tie in all.iter().flat_map(|found| &found.point.ties) {
            match ties.other(tie).map(|other| (tie.kind(), other)) {
                Some((TieKind::Origin, origin)) => {
                    let Some(origin) = ties.numbering(origin) else { continue };
                    ties.copied.entry(&origin.point.name).and_modify(|seq| *seq = tie.seq.max(*seq)).or_insert(tie.seq);
                }
                Some((TieKind::DeadLetter, _)) => _ = ties.targets.insert(&tie.stream),
                Some((TieKind::Copy | TieKind::Redrive, _)) | None => {}
            }
        }
        ties
    }

    /// A stream that is younger than the tie is not the one that was meant.
    fn other(&self, tie: &Tie) -> Option<&'a Found> {
        let is_meant = |created| tie.created.map_or(created < tie.time, |meant| created == meant);
        self.by_name.get(&*tie.stream).copied().filter(|other| is_meant(other.point.created))
    }

    /// The stream that gives the numbers of this one: a mirror has those of its origin.
    fn numbering(&self, found: &'a Found) -> Option<&'a Found> {
        let origin = |copy: &&Found| self.other(copy.point.ties.iter().find(|tie| tie.kind() == TieKind::Origin)?);
        let chain = std::iter::successors(Some(found), origin);
        chain.take(self.by_name.len()).find(|found| config_of(found).mirror.is_none())
    }

    /// The streams, each behind those to which it has given messages unless they form a circle.
    pub(super) fn takers_first(&self, all: &[&'a Found]) -> Vec<&'a Found> {
        let (mut order, mut seen) = (Vec::new(), HashSet::new());
        let mut stack = Vec::from_iter(all.iter().rev().map(|found| (*found, false)));
        while let Some((found, has_takers_before)) = stack.pop() {
            if has_takers_before {
                order.push(found);
            } else if seen.insert(&found.point.name) {
                stack.push((found, true));
                stack.extend(given(&found.point).filter_map(|tie| Some((self.other(tie)?, false))));
            }
        }
        order
    }

    pub(super) fn has_dead_letters(&self, found: &Found) -> bool {
        self.targets.contains(&*found.point.name)
    }

    /// An origin must not give numbers again that its copies have passed: they would skip those messages.
    pub(super) fn last_seq(&self, found: &Found) -> u64 {
        found.live.last().max(self.copied.get(&*found.point.name).copied().unwrap_or(0))
    }

    /// Messages that have come and gone between two points are in none, so a stream counts as lacking all behind `last_seq`.
    pub(super) fn set_back(&mut self, found: &'a Found, time: Time, last_seq: u64) {
        self.set_back.insert(&found.point.name, (time, last_seq));
    }

    /// The ties of a point with streams that lack what it has given them.
    pub(super) fn unmet<'b>(&self, point: &'b Point) -> impl Iterator<Item = &'b Tie> {
        let is_behind = |tie: &Tie, taker: &Found| {
            let (time, last_seq) =
                self.set_back.get(&*tie.stream).copied().unwrap_or((taker.date(), taker.live.last()));
            last_seq < tie.seq && time < tie.time + CLOCK_SKEW_NS
        };
        given(point).filter(move |tie| self.other(tie).is_some_and(|taker| is_behind(tie, taker)))
    }

    /// The streams that have lately taken messages of this one, and are not restored with it.
    pub(super) fn absent<'b>(&self, found: &'b Found) -> BTreeSet<&'b str> {
        let is_absent = |tie: &&Tie| {
            // A namesake that is younger than the tie has replaced the taker.
            let is_replaced = self.by_name.get(&*tie.stream).is_some_and(|it| it.point.created > tie.time);
            tie.time > found.first_time && self.other(tie).is_none() && !is_replaced
        };
        given(&found.point).filter(is_absent).map(|tie| &*tie.stream).collect()
    }
}

fn given(point: &Point) -> impl Iterator<Item = &Tie> {
    point.ties.iter().filter(|tie| tie.kind() != TieKind::Origin)
}

/// The default if it cannot be read; the server then refuses the stream.
pub(super) fn config_of(found: &Found) -> StreamConfig {
    serde_json::from_slice(&found.point.config).unwrap_or_default()
}
