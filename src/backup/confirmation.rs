//! Whether this server may give a stream its next point.
//!
//! A server that was paused, cut off or started on an old volume may serve a stream that has another leader by now, has moved or was
//! deleted. Its point would have the latest time, so a restore would take the old state.
//!
//! A server that its cluster cannot answer looks at the folder before and after each point, and stops once somebody else has written
//! there. A new holder and the sweeper look after they have written. So of two that write at once, at least one sees the other.

use std::time::{Duration, Instant};

use super::export::{Task, ask};
use super::names::{Folder, PointName, Protocol};
use super::writer::{Context, Stream};
use super::{Error, Result};
use crate::base::clock::Time;

/// Enough for the election of a meta leader, and for a server that was held up to hear of it.
const TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const CONTESTED: &str = "another server has written to its backup meanwhile";

/// Points of this server, each of which builds on the one before.
#[derive(Clone, Copy)]
pub(super) struct Line {
    /// The time of the first: the last one that the cluster has confirmed, or else the one that was found at the start.
    pub(super) since: Time,
    pub(super) last: PointName,
}

/// Comes after the time of the point has been taken, with the line that it continues, if any. Returns that unless the cluster has
/// confirmed the point.
pub(super) async fn confirm(context: &Context, stream: &Stream, line: Option<Line>) -> Result<Option<Line>> {
    let Stream { folder, identity, shard, place, term } = stream;
    if let Some(term) = *term {
        ask(&*context.shards, *shard, |answer| Task::Confirm(*place, term, answer)).await?;
    }
    let is_assigned = async || {
        let answer = ask(&*context.shards, 0, |answer| Task::IsAssigned(identity.clone(), answer)).await;
        context.out_of_touch_since.update(|since| since.filter(|_| answer == Ok(false)));
        answer
    };
    if folder.source.protocol == Protocol::Streaming || is_assigned().await? {
        return Ok(None);
    }
    // Streams go on without a meta leader, and so does their backup unless somebody else has written a point or a mark.
    if let Some(line) = line
        && line.is_alone_among(&context.archive.points(folder).await?)
    {
        return Ok(Some(line));
    }
    // All streams share it, or each would keep the others waiting in its turn.
    let since = context.out_of_touch_since.get().unwrap_or_else(Instant::now);
    context.out_of_touch_since.set(Some(since));
    while since.elapsed() < TIMEOUT {
        tokio::time::sleep(POLL_INTERVAL).await;
        if is_assigned().await? {
            return Ok(None);
        }
    }
    Err(Error::Failed("no meta leader confirms that it is still on this server".to_owned()))
}

impl Line {
    /// Whether all of these names from its beginning on belong to it.
    fn is_alone_among(self, names: &[PointName]) -> bool {
        let later = &names[names.partition_point(|name| name.time < self.since)..];
        later.last() == Some(&self.last) && later.windows(2).all(|pair| pair[1].parent == pair[0].time)
    }
}

/// Follows a point that the cluster has not confirmed, and that replaces `partial`. Deletes it if somebody else has written too.
pub(super) async fn withdraw_if_contested(
    context: &Context,
    folder: &Folder,
    line: Line,
    partial: Option<PointName>,
) -> Result<()> {
    let mut names = context.archive.points(folder).await?;
    names.retain(|name| Some(*name) != partial);
    if line.is_alone_among(&names) {
        return Ok(());
    }
    context.archive.delete(&[folder.point(line.last)]).await?;
    Err(Error::Failed(CONTESTED.to_owned()))
}

/// Follows the first point of a server that may have taken a single replica over. If the former one has overtaken it, the retry prevails.
pub(super) async fn check_takeover(context: &Context, folder: &Folder, own: PointName) -> Result<()> {
    let is_last = context.archive.points(folder).await?.pop() == Some(own);
    is_last.then_some(()).ok_or_else(|| Error::Failed(CONTESTED.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backup::names::PointKind::{Complete, Deleted, Partial};

    #[test]
    fn a_line_notices_what_it_has_overtaken_but_not_what_came_before_it() {
        let name = |(time, parent, kind)| PointName { time, parent, kind };
        let own = [(20, 10, Complete), (30, 20, Complete), (40, 30, Complete)].map(name);
        let is_alone_beside = |other| {
            let mut names = [&own[..], &[name(other)]].concat();
            names.sort();
            Line { since: 20, last: own[2] }.is_alone_among(&names)
        };
        assert!(is_alone_beside((15, 0, Deleted)));
        for other in [(25, 20, Complete), (25, 0, Partial), (35, 0, Deleted), (45, 40, Complete)] {
            assert!(!is_alone_beside(other), "{other:?}");
        }
    }
}
