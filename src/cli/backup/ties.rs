//! Streams that feed each other, and whose points are of different moments.

use std::collections::{BTreeSet, HashMap, HashSet};

use serde_json::Value;

use crate::backup::catalog::Found;
use crate::jetstream::api::time::WireTime;

/// Those among the streams of one account that are restored together.
pub(super) struct Ties<'a> {
    /// By origin: the last number that was copied from it.
    copied: HashMap<&'a str, u64>,
    /// By stream: the times and names of those that may lack messages which have left it for them.
    behind: HashMap<&'a str, BTreeSet<(i64, &'a str)>>,
    /// Of dead letters.
    targets: HashSet<&'a str>,
}

impl<'a> Ties<'a> {
    pub(super) fn among(all: &[&'a Found]) -> Self {
        let by_name = HashMap::<_, _>::from_iter(all.iter().map(|found| (&*found.point.name, *found)));
        let mut ties = Self { copied: HashMap::new(), behind: HashMap::new(), targets: HashSet::new() };
        for (found, tie) in all.iter().flat_map(|found| found.point.ties.iter().map(move |tie| (*found, tie))) {
            // A stream that is younger than the tie is not the one that was meant.
            let other = by_name.get(&*tie.stream).filter(|it| it.point.created < tie.time.unwrap_or(found.time));
            let Some(&other) = other else { continue };
            let (giver, taker, may_lack) = if tie.is_origin {
                ties.copied.entry(&tie.stream).and_modify(|seq| *seq = tie.seq.max(*seq)).or_insert(tie.seq);
                let has_gaps = other.live.count(tie.seq + 1..=u64::MAX) < other.live.last().saturating_sub(tie.seq);
                (other, found, has_gaps && is_drained(other))
            } else {
                ties.targets.insert(&tie.stream);
                (found, other, tie.seq > other.live.last())
            };
            if may_lack && taker.time < giver.time {
                ties.behind.entry(&giver.point.name).or_default().insert((taker.time, &taker.point.name));
            }
        }
        ties
    }

    pub(super) fn has_dead_letters(&self, found: &Found) -> bool {
        self.targets.contains(&*found.point.name)
    }

    /// An origin must not give numbers again that its copies have passed: they would skip those messages.
    pub(super) fn last_seq(&self, found: &Found) -> u64 {
        found.live.last().max(self.copied.get(&*found.point.name).copied().unwrap_or(0))
    }

    /// Each begins with a semicolon.
    pub(super) fn warnings(&self, found: &Found) -> String {
        let warning = |(time, taker): &(i64, &str)| {
            let (taker, time) = (taker.escape_debug(), WireTime(Some(*time)).text());
            format!("; what it has given to {taker} after {time} may be in neither; try an earlier point with --at")
        };
        self.behind.get(&*found.point.name).into_iter().flatten().map(warning).collect()
    }
}

/// Whether messages leave a stream when they are copied.
fn is_drained(found: &Found) -> bool {
    serde_json::from_slice::<Value>(&found.point.config).is_ok_and(|config| config["retention"] != "limits")
}
