//! Deletes the points of a stream that were replaced longer ago than the retention, and the objects that only they need. All up to a
//! [`Loss`] stays until that has been forgotten for as long.
//!
//! Only the *roots* are read: the points that stay while their parents are too old. Any other has its objects from its parent, or has
//! uploaded them itself, and then their names are younger than that.

use std::collections::{BTreeSet, HashSet};

use super::archive::{ATTEMPT_TIMEOUT, Archive, History};
use super::names::{Folder, Loss, PointKind, PointName, prevailing};
use super::{Error, Result};
use crate::base::clock::Time;

/// Points stay longer by up to one of so many parts of the retention, so that several go at once.
const SLACK_PARTS: i64 = 8;

/// The objects of some points.
struct Needed {
    names: HashSet<(Time, u64)>,
    /// All up to then count too: for a loss, or for a point that is damaged or has another key.
    all_until: Time,
}

/// When what was replaced at that time is deleted.
pub(super) fn due(replaced_at: Time, retention_ns: i64) -> Time {
    replaced_at.saturating_add(retention_ns).saturating_add(retention_ns / SLACK_PARTS)
}

/// When the first of these losses and points is. All of the points prevail, and each loss has a point.
pub(super) fn next(names: &[PointName], losses: &[Loss], retention_ns: i64) -> Option<Time> {
    let last_loss = losses.iter().max_by_key(|loss| (loss.point_time, loss.forgotten_at.unwrap_or(Time::MAX)));
    let mut successors = names.iter().filter(|name| last_loss.is_none_or(|loss| loss.point_time < name.time)).skip(1);
    let replaced_at = successors.find(|name| name.kind == PointKind::Complete).map(|name| name.time);
    let forgotten_at = last_loss.and_then(|loss| loss.forgotten_at);
    forgotten_at.into_iter().chain(replaced_at).min().map(|time| due(time, retention_ns))
}

/// Returns when there is more to do.
pub(super) async fn run(archive: &Archive, folder: &Folder, now: Time, retention_ns: i64) -> Result<Option<Time>> {
    // A listing can miss both names of a loss that is being forgotten, but two in a row cannot.
    let listed_before = archive.history(folder).await?.losses;
    let (History { points, losses }, cutoff) = (archive.history(folder).await?, now - retention_ns);
    let holds = |loss: &Loss| loss.forgotten_at.is_none_or(|time| time > cutoff) && loss.has_point(&points);
    let losses = BTreeSet::from_iter([listed_before, losses].concat());
    let held_until = losses.iter().rfind(|loss| holds(loss)).map_or(0, |loss| loss.point_time);
    // An earlier loss stays with its point, to tell that the next ones have expired.
    let (losses, expired_losses): (Vec<_>, Vec<_>) =
        losses.into_iter().partition(|loss| loss.point_time <= held_until && loss.has_point(&points));
    let is_old = |name: &PointName| name.kind == PointKind::Complete && name.time <= cutoff;
    let names = prevailing(&points);
    let first_recent = last_undamaged(archive, folder, names.iter().copied().filter(is_old)).await?;
    let (older, recent) = points.split_at(points.partition_point(|name| Some(*name) < first_recent));
    let expired = Vec::from_iter(older.iter().copied().filter(|name| name.time > held_until));
    if !expired.is_empty() {
        let needed = Needed::by(archive, folder, roots(recent), held_until).await?;
        let is_garbage = |name: &(Time, u64)| name.0 < recent[0].time && !needed.has(name);
        let garbage = archive.data_names(folder).await?.into_iter().filter(is_garbage);
        archive.delete(&Vec::from_iter(garbage.map(|name| folder.data(name)))).await?;
        archive.delete_unfinished(folder, ATTEMPT_TIMEOUT).await;
        // They go behind their objects: it is they that make the next leader finish this.
        archive.delete(&Vec::from_iter(expired.into_iter().map(|name| folder.point(name)))).await?;
    }
    let is_over = |loss: &Loss| loss.last_point(&points).is_none_or(|time| time < recent[0].time);
    archive.delete(&Vec::from_iter(expired_losses.into_iter().filter(is_over).map(|loss| folder.loss(loss)))).await?;
    Ok(next(&names[names.iter().rposition(is_old).unwrap_or(0)..], &losses, retention_ns))
}

/// A damaged point replaces no other.
async fn last_undamaged(
    archive: &Archive,
    folder: &Folder,
    names: impl DoubleEndedIterator<Item = PointName>,
) -> Result<Option<PointName>> {
    for name in names.rev() {
        match archive.point(folder, name).await {
            Ok(_) => return Ok(Some(name)),
            Err(error @ Error::Damaged(_)) => tracing::warn!("Backup: {error}, so an earlier point stays"),
            // It may be damaged too, and after a change of the key no earlier one can be read either.
            Err(Error::Locked(_)) => break,
            Err(error) => return Err(error),
        }
    }
    Ok(None)
}

fn roots(names: &[PointName]) -> impl Iterator<Item = PointName> {
    let points = || names.iter().copied().filter(|name| !name.kind.is_mark());
    let times = HashSet::<Time>::from_iter(points().map(|name| name.time));
    points().filter(move |name| !times.contains(&name.parent))
}

impl Needed {
    async fn by(
        archive: &Archive,
        folder: &Folder,
        points: impl Iterator<Item = PointName>,
        all_until: Time,
    ) -> Result<Self> {
        let mut needed = Self { names: HashSet::new(), all_until };
        for name in points {
            match archive.point(folder, name).await {
                Ok((point, _)) => needed.names.extend(point.objects().map(|object| object.name())),
                Err(Error::Damaged(_) | Error::Locked(_)) => needed.all_until = needed.all_until.max(name.time),
                Err(error) => return Err(error),
            }
        }
        Ok(needed)
    }

    fn has(&self, name: &(Time, u64)) -> bool {
        name.0 <= self.all_until || self.names.contains(name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_points_up_to_a_loss_are_due_only_when_that_is_forgotten() {
        let names = [10, 20, 30].map(|time| PointName {
            time,
            rank: time,
            parent: 0,
            kind: PointKind::Complete,
            watermark: None,
        });
        let loss = |point_time, forgotten_at| Loss { point_time, forgotten_at };
        assert_eq!(next(&names, &[], 0), Some(20));
        assert_eq!(next(&names, &[loss(20, None)], 0), None);
        assert_eq!(next(&names, &[loss(10, None)], 0), Some(30));
        assert_eq!(next(&names, &[loss(20, None), loss(20, Some(25))], 0), None);
        assert_eq!(next(&names, &[loss(10, Some(25)), loss(20, None)], 0), None);
        assert_eq!(next(&names, &[loss(10, Some(25)), loss(20, Some(27))], 0), Some(27));
    }
}
