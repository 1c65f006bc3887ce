//! Whether this server may give a stream its next point.
//!
//! A server that was paused, cut off or started on an old volume may serve a stream that has another leader by now, has moved or was
//! deleted. Its point would have the latest time, so a restore would take the old state.

use std::time::{Duration, Instant};

use super::export::{Task, ask};
use super::names::{Folder, PointKind, PointName, Protocol};
use super::writer::{Context, Stream};
use super::{Error, Result};

/// Enough for the election of a meta leader, and for a server that was held up to hear of it.
const TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Comes after the time of the point has been taken. That builds on `base`, which is `None` also if another server has had the
/// only replica then. Returns whether the cluster has confirmed it; otherwise [`withdraw_if_contested`] has to follow the point.
pub(super) async fn confirm(context: &Context, stream: &Stream, base: Option<PointName>) -> Result<bool> {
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
        return Ok(true);
    }
    // Streams go on without a meta leader, and so does their backup unless somebody else has written a point or a mark.
    if let Some(base) = base {
        let names = context.archive.points(folder).await?;
        if names.last() == Some(&base) && names.iter().all(|name| name.kind != PointKind::Deleted) {
            return Ok(false);
        }
    }
    // All streams share it, or each would keep the others waiting in its turn.
    let since = context.out_of_touch_since.get().unwrap_or_else(Instant::now);
    context.out_of_touch_since.set(Some(since));
    while since.elapsed() < TIMEOUT {
        tokio::time::sleep(POLL_INTERVAL).await;
        if is_assigned().await? {
            return Ok(true);
        }
    }
    Err(Error::Failed("no meta leader confirms that it is still on this server".to_owned()))
}

/// Deletes a point that has just been written, and fails, if somebody else has written behind `newest` too.
///
/// The other side looks likewise: a server that has taken a single replica over, and whoever writes a mark. So of two that write at
/// once, at least one sees the other.
pub(super) async fn withdraw_if_contested(
    context: &Context,
    folder: &Folder,
    newest: Option<PointName>,
    own: PointName,
) -> Result<()> {
    if context.archive.points(folder).await?.into_iter().all(|name| Some(name) <= newest || name == own) {
        return Ok(());
    }
    context.archive.delete(&[folder.point(own)]).await?;
    Err(Error::Failed("another server has written to its backup meanwhile".to_owned()))
}
