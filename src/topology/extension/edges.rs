//! The edges that have announced themselves. Two of one name would take turns as one server, each with streams of its own.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::Instant;

/// As many as a meta group can have members.
pub(super) const EDGES_MAX: usize = 255;
/// Two processes that are heard side by side for so long are no restart of one.
const OVERLAP: Duration = Duration::from_secs(3);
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
        let first = self.0.remove(id).map_or(now, |known| known.first);
        let better = |it: &&Heard| it.name == name && (!it.is_member, it.first) < (!is_member, first);
        let mut rivals = self.0.values().filter(better).filter(|it| now < it.last + SILENCE);
        let claim = if rivals.clone().any(|it| it.last > it.first.max(first) + OVERLAP) {
            Claim::Duplicate
        } else if !is_member && rivals.next().is_some() {
            Claim::Early
        } else {
            Claim::Sole
        };
        let oldest = self.0.values().map(|it| it.last).min().filter(|_| self.0.len() >= EDGES_MAX);
        self.0.retain(|_, it| Some(it.last) != oldest);
        self.0.insert(id.to_owned(), Heard { name: name.to_owned(), is_member, first, last: now });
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
        for (second, id, is_member, claim) in [
            (0, "first", true, Sole),
            (1, "restarted", true, Sole),
            (2, "twin", false, Early),
            (6, "restarted", true, Sole),
            (6, "twin", false, Duplicate),
            (7, "wiped", false, Early),
            (12, "wiped", false, Sole),
        ] {
            assert_eq!(edges.hear(start + Duration::from_secs(second), (id, "edge"), is_member), claim, "{id}");
        }
    }
}
