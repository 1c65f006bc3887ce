//! Streams that feed each other, and whose points are of different moments.

use std::collections::{HashMap, HashSet};

use serde_json::Value;

use crate::backup::archive::Archive;
use crate::backup::catalog::Found;
use crate::cli::remote::error::Result;
use crate::jetstream::api::time::WireTime;

/// Those among the streams of one account that are restored together.
pub(super) struct Ties<'a> {
    /// By origin: the last number that was copied from it.
    copied: HashMap<&'a str, u64>,
    /// By stream: the time and name of the oldest one that may lack messages which have left it for that one.
    behind: HashMap<&'a str, (i64, &'a str)>,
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
                let behind = (taker.time, &*taker.point.name);
                ties.behind.entry(&giver.point.name).and_modify(|it| *it = behind.min(*it)).or_insert(behind);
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

    /// A stream that has given messages to one with an older point is set back, so that it gives them again. Returns it like that,
    /// if it is, and what is to be said of it, after a semicolon.
    pub(super) async fn settle(&self, archive: &Archive, found: &Found) -> Result<(Option<Found>, String)> {
        let Some(&(time, taker)) = self.behind.get(&*found.point.name) else { return Ok((None, String::new())) };
        let rewound = found.rewound(archive, time, is_drained(found)).await?;
        let rewound = rewound.filter(|it| it.live.messages() == found.live.messages() || is_within_limits(it));
        let (taker, time) = (taker.escape_debug(), WireTime(Some(time)).text());
        let words = match rewound {
            Some(_) => format!("; its consumers are set back to {time}, the time of {taker}"),
            None => {
                format!("; what it has given to {taker} after {time} is in neither, and --at {time} brings it back")
            }
        };
        Ok((rewound, words))
    }
}

/// Beyond them, messages that were done with would push out older ones that are not.
fn is_within_limits(found: &Found) -> bool {
    let config: Value = serde_json::from_slice(&found.point.config).unwrap_or_default();
    let messages = found.live.messages();
    let amounts = [("max_msgs", messages), ("max_msgs_per_subject", messages), ("max_bytes", found.point.bytes)];
    amounts.into_iter().all(|(key, amount)| config[key].as_u64().is_none_or(|max| max == 0 || amount <= max))
}

/// Whether messages leave a stream when they are copied.
fn is_drained(found: &Found) -> bool {
    serde_json::from_slice::<Value>(&found.point.config).is_ok_and(|config| config["retention"] != "limits")
}
