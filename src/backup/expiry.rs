//! Deletes the points of a stream that were replaced longer ago than the retention, and the objects that only they need.
//!
//! Only the *roots* are read: the points that stay, and whose parents do not. Any other has its objects from its parent, or has uploaded
//! them itself, and then their names are no older than it is.

use std::collections::HashSet;

use super::archive::{ATTEMPT_TIMEOUT, Archive};
use super::names::{Folder, PointKind, PointName, prevailing};
use super::{Error, Result};
use crate::base::clock::Time;

/// Points stay longer by up to one of so many parts of the retention, so that several go at once.
const SLACK_PARTS: i64 = 8;

/// When what was replaced at that time is deleted.
pub(super) fn due(replaced_at: Time, retention_ns: i64) -> Time {
    replaced_at.saturating_add(retention_ns).saturating_add(retention_ns / SLACK_PARTS)
}

/// When the first of these points is, all of which prevail.
pub(super) fn next(names: &[PointName], retention_ns: i64) -> Option<Time> {
    names.iter().skip(1).find(|name| name.kind == PointKind::Complete).map(|name| due(name.time, retention_ns))
}

/// Returns when there is more to do.
pub(super) async fn run(archive: &Archive, folder: &Folder, now: Time, retention_ns: i64) -> Result<Option<Time>> {
    let names = archive.points(folder).await?;
    let is_old = |name: &PointName| name.kind == PointKind::Complete && name.time <= now - retention_ns;
    let first_kept = prevailing(&names).into_iter().rfind(is_old);
    let (expired, kept) = names.split_at(names.partition_point(|name| Some(*name) < first_kept));
    let next_due = next(&prevailing(kept), retention_ns);
    if expired.is_empty() {
        return Ok(next_due);
    }
    if let Some(needed) = objects_of_roots(archive, folder, kept).await? {
        let names = archive.data_names(folder).await?;
        let garbage = names.into_iter().filter(|name| name.0 < kept[0].time && !needed.contains(name));
        archive.delete(&Vec::from_iter(garbage.map(|name| folder.data(name)))).await?;
    }
    archive.delete_unfinished(folder, ATTEMPT_TIMEOUT).await;
    // They go last: it is they that make the next leader finish this.
    archive.delete(&Vec::from_iter(expired.iter().map(|name| folder.point(*name)))).await?;
    Ok(next_due)
}

/// `None` if one of them is damaged or has another key. Then all objects stay until that has expired too.
async fn objects_of_roots(
    archive: &Archive,
    folder: &Folder,
    kept: &[PointName],
) -> Result<Option<HashSet<(Time, u64)>>> {
    let points = || kept.iter().filter(|name| !name.kind.is_mark());
    let (times, mut needed) = (HashSet::<Time>::from_iter(points().map(|name| name.time)), HashSet::new());
    for root in points().filter(|name| !times.contains(&name.parent)) {
        match archive.point(folder, *root).await {
            Ok((point, _)) => needed.extend(point.objects().map(|object| object.name())),
            Err(Error::Damaged(_) | Error::Locked(_)) => return Ok(None),
            Err(error) => return Err(error),
        }
    }
    Ok(Some(needed))
}
