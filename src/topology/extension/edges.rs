//! The edges that have announced themselves. Two of one name would take turns as one server, each with streams of its own.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::Instant;

/// As many as a meta group can have members.
pub(super) const EDGES_MAX: usize = 255;
/// A process that is heard so often beside another, with pauses, is alive: what a stalled server has kept of a dead one comes at once.
/// An empty store does more harm than a member, and has nothing to lose by a refusal.
const OVERLAPS: u8 = 4;
const OVERLAPS_OF_EMPTY: u8 = 2;
const OVERLAP_PAUSE: Duration = Duration::from_millis(800);
/// An empty store gets the name of a process that has been silent for so long.
const SILENCE: Duration = Duration::from_secs(5);

/// By their ids, which are new at each start.
#[derive(Default)]
pub(super) struct Edges(BTreeMap<String, Heard>);

struct Heard {
    name: String,
    is_member: bool,
    first: Instant,
    last: Instant,
    /// How often a better claim was heard since `first`, and when last.
    overlaps: (u8, Instant),
}

/// Of an edge's name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Claim {
    Sole,
    /// Another process may still have it.
    Early,
    Duplicate,
}

impl Edges {
    /// A member has the better claim, and then who was heard first.
    pub(super) fn hear(&mut self, now: Instant, (id, name): (&str, &str), is_member: bool) -> Claim {
        let (first, mut overlaps) = self.0.remove(id).map_or((now, (0, now)), |known| (known.first, known.overlaps));
        let better = |it: &&Heard| it.name == name && (!it.is_member, it.first) < (!is_member, first);
        let rival = self.0.values().filter(better).map(|it| it.last).max().filter(|last| now < *last + SILENCE);
        if let Some(last) = rival.filter(|last| *last >= overlaps.1 + OVERLAP_PAUSE) {
            overlaps = (overlaps.0.saturating_add(1), last);
        }
        let claim = if overlaps.0 >= if is_member { OVERLAPS } else { OVERLAPS_OF_EMPTY } {
            Claim::Duplicate
        } else if !is_member && rival.is_some() {
            Claim::Early
        } else {
            Claim::Sole
        };
        let oldest = self.0.values().map(|it| it.last).min().filter(|_| self.0.len() >= EDGES_MAX);
        self.0.retain(|_, it| Some(it.last) != oldest);
        self.0.insert(id.to_owned(), Heard { name: name.to_owned(), is_member, first, last: now, overlaps });
        claim
    }

    pub(super) fn members(&self) -> BTreeSet<String> {
        self.0.iter().filter(|(_, it)| it.is_member).map(|(id, _)| id.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::Claim::{Duplicate, Early, Sole};
    use super::*;

    #[test]
    fn a_twin_is_told_from_a_restart() {
        let (mut edges, start) = (Edges::default(), Instant::now());
        let mut hear = |second, id, is_member| edges.hear(start + Duration::from_secs(second), (id, "edge"), is_member);
        for (second, id) in
            [(0, "killed"), (1, "restarted")].into_iter().chain([(6, "killed"), (6, "restarted")].repeat(5))
        {
            assert_eq!(hear(second, id, true), Sole);
        }
        for second in 7..=11 {
            assert_eq!(hear(second, "restarted", true), Sole);
            assert_eq!(hear(second, "twin", false), if second < 9 { Early } else { Duplicate });
        }
        assert_eq!([12, 17].map(|second| hear(second, "wiped", false)), [Early, Sole]);
    }
}
