//! Deletes the points of a stream that were replaced longer ago than the retention, and the objects that only they need. All up to a
//! [`Loss`] stays until that has been forgotten for as long.
//!
//! It reads the point that replaces them, and the other *roots*: the points that stay while their parents are too old. Any other has its
//! objects from its parent, or has uploaded them itself, and then their names are younger than that.

use std::collections::{BTreeSet, HashSet};
use std::ops::RangeInclusive;

use super::archive::{ATTEMPT_TIMEOUT, Archive, History};
use super::calendar::Calendar;
use super::context::Context;
use super::losses::Losses;
use super::names::{Folder, Loss, PointKind, PointName, prevailing};
use super::{Error, Result};
use crate::base::clock::Time;

/// Points stay longer by up to one of so many parts of the retention, so that several go at once.
const SLACK_PARTS: i64 = 8;

/// The objects of some points.
#[derive(Default)]
struct Needed {
    names: HashSet<(Time, u64)>,
    /// All of these times count too, for a point that is damaged or has another key.
    spans: Vec<RangeInclusive<Time>>,
}

/// Of a [`run`].
pub(super) struct Outcome {
    /// When there is more to do.
    pub(super) next: Option<Time>,
    /// The points that would have replaced others.
    pub(super) damaged: Vec<PointName>,
}

/// A name, and from when on it counts as having replaced those before it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Dated {
    pub(super) name: PointName,
    pub(super) since: Time,
}

/// Takes the prevailing names of a folder.
pub(super) fn dated(names: &[PointName], calendar: &Calendar) -> Vec<Dated> {
    let mut all = in_order(names, calendar.now());
    let slack_ns = calendar.retention_ns / SLACK_PARTS;
    let goes_back = |pair: &[Dated]| pair[0].name.date - pair[1].name.date > slack_ns;
    if let Some(last_sound) = all.windows(2).position(goes_back) {
        limit_gaps(&mut all[last_sound + 1..], calendar.start_time(), slack_ns);
    }
    all
}

/// Of two names whose dates are in the wrong order, the first was dated ahead if that is still to come. Otherwise the second may have
/// been dated back, and counts as no older than the first.
fn in_order(names: &[PointName], now: Time) -> Vec<Dated> {
    let mut latest = 0;
    let each = |&name: &PointName| {
        let since = name.date.max(latest);
        latest = if name.date <= now { since } else { latest };
        Dated { name, since }
    };
    names.iter().map(each).collect()
}

/// Where a clock has been wrong, a long gap before the start may be another step of it, and no time that has passed. Gaps still count
/// in part, or the points of a busy stream would pile up on a server that restarts often.
fn limit_gaps(names: &mut [Dated], start: Time, gap_max_ns: i64) {
    let (mut next, mut since) = (start, start);
    for it in names.iter_mut().rev().filter(|it| it.since < start) {
        since -= (next - it.since).min(gap_max_ns);
        next = std::mem::replace(&mut it.since, since);
    }
}

/// When what was replaced at that time is deleted.
pub(super) fn due(replaced_at: Time, retention_ns: i64) -> Time {
    replaced_at.saturating_add(retention_ns).saturating_add(retention_ns / SLACK_PARTS)
}

/// When the first of these losses and points is. Each loss has a point.
pub(super) fn next(names: &[Dated], losses: &[Loss], retention_ns: i64) -> Option<Time> {
    // It is a run that notices them.
    if losses.iter().any(Loss::awaits_notice) {
        return Some(0);
    }
    let last_loss = losses.iter().max_by_key(|loss| (loss.point_time, loss.since().unwrap_or(Time::MAX)));
    let successors = names.iter().filter(|it| last_loss.is_none_or(|loss| loss.point_time < it.name.time)).skip(1);
    let replaced_at = successors.filter(|it| it.name.kind == PointKind::Complete).map(|it| it.since).min();
    let forgotten_at = last_loss.and_then(Loss::since);
    forgotten_at.into_iter().chain(replaced_at).min().map(|time| due(time, retention_ns))
}

/// `known` are the losses of the listing before. One listing can miss both names of a loss that is being forgotten, but two cannot.
pub(super) async fn run(context: &Context, folder: &Folder, known: &mut Losses) -> Result<Outcome> {
    let (archive, retention_ns, cutoff) = (&context.archive, context.calendar.retention_ns, context.calendar.cutoff());
    let History { points, mut losses } = archive.history(folder).await?;
    let noticed = known.notice(archive, folder, &mut losses, context.calendar.now()).await;
    let losses = BTreeSet::from_iter([known.recorded(), &losses].concat());
    let holds = |loss: &Loss| loss.since().is_none_or(|time| time > cutoff) && loss.has_point(&points);
    let holding = Vec::from_iter(losses.iter().copied().filter(holds));
    let held_until = holding.last().map_or(0, |loss| loss.point_time);

    let names = dated(&prevailing(&points), &context.calendar);
    let is_old = |it: &Dated| it.name.kind == PointKind::Complete && it.since <= cutoff;
    let mut needed = Needed::default();
    let (mut first_recent, mut damaged) = (None, Vec::new());
    for Dated { name, .. } in names.iter().copied().rev().filter(is_old) {
        if needed.add(archive, folder, name).await? {
            first_recent = Some(name);
            break;
        }
        damaged.push(name);
    }
    // Points of one time stay together, since a child does not tell which of them is its parent.
    let (older, recent) =
        points.split_at(points.partition_point(|name| first_recent.is_some_and(|it| name.time < it.time)));
    let has_expired = |time| held_until < time && time < recent[0].time;
    let expired = Vec::from_iter(older.iter().filter(|name| held_until < name.time).map(|name| folder.point(*name)));
    if !expired.is_empty() {
        for root in roots(recent).filter(|name| Some(*name) != first_recent) {
            needed.add(archive, folder, root).await?;
        }
        let is_garbage = |name: &(Time, u64)| has_expired(name.0) && !needed.has(name);
        let garbage = archive.data_names(folder).await?.into_iter().filter(is_garbage);
        archive.delete(&Vec::from_iter(garbage.map(|name| folder.data(name)))).await?;
        archive.delete_unfinished(folder, ATTEMPT_TIMEOUT).await;
        // They go behind their objects: it is they that make the next leader finish this.
        archive.delete(&expired).await?;
    }
    // A loss goes with its point. Until then it tells that the next ones may have expired.
    let ended = losses.into_iter().filter(|loss| loss.last_point(&points).is_none_or(|name| has_expired(name.time)));
    archive.delete(&Vec::from_iter(ended.map(|loss| folder.loss(loss)))).await?;
    noticed?;
    Ok(Outcome { next: next(&names[names.iter().rposition(is_old).unwrap_or(0)..], &holding, retention_ns), damaged })
}

fn roots(names: &[PointName]) -> impl Iterator<Item = PointName> {
    let points = || names.iter().copied().filter(|name| !name.kind.is_mark());
    let times = HashSet::<Time>::from_iter(points().map(|name| name.time));
    points().filter(move |name| !times.contains(&name.parent))
}

impl Needed {
    /// Returns whether the point is undamaged.
    async fn add(&mut self, archive: &Archive, folder: &Folder, name: PointName) -> Result<bool> {
        match archive.point(folder, name).await {
            Ok((point, _)) => {
                self.names.extend(point.objects().map(|object| object.name()));
                Ok(true)
            }
            Err(error @ (Error::Damaged(_) | Error::Locked(_))) => {
                self.spans.push(name.oldest..=name.time);
                Ok(matches!(error, Error::Locked(_)))
            }
            Err(error) => Err(error),
        }
    }

    fn has(&self, name: &(Time, u64)) -> bool {
        self.names.contains(name) || self.spans.iter().any(|span| span.contains(&name.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of_dates(dates: &[Time], now: Time) -> Vec<Dated> {
        in_order(&Vec::from_iter(dates.iter().map(|&date| PointName::new(date, date, PointKind::Complete))), now)
    }

    #[test]
    fn the_points_up_to_a_loss_are_due_only_when_that_is_forgotten() {
        let names = of_dates(&[10, 20, 30], 30);
        let loss = |point_time, forgotten_at| Loss { point_time, forgotten_at, noticed_at: forgotten_at };
        assert_eq!(next(&names, &[], 0), Some(20));
        assert_eq!(next(&names, &[loss(20, None)], 0), None);
        assert_eq!(next(&names, &[loss(10, None)], 0), Some(30));
        assert_eq!(next(&names, &[loss(20, None), loss(20, Some(25))], 0), None);
        assert_eq!(next(&names, &[loss(10, Some(25)), loss(20, None)], 0), None);
        assert_eq!(next(&names, &[loss(10, Some(25)), loss(20, Some(27))], 0), Some(27));
        for (noticed_at, due) in [(None, 0), (Some(24), 25), (Some(26), 26)] {
            assert_eq!(next(&names, &[Loss { noticed_at, ..loss(20, Some(25)) }], 0), Some(due));
        }
    }

    #[test]
    fn a_date_that_is_ahead_holds_no_successor_up_and_one_that_is_behind_ages_no_predecessor() {
        let names = of_dates(&[20, 900, 30, 5, 40], 50);
        assert_eq!(Vec::from_iter(names.iter().map(|it| it.since)), [20, 900, 30, 30, 40]);
        assert_eq!(next(&names, &[], 0), Some(30));
    }

    #[test]
    fn long_gaps_count_in_part_before_the_start_and_in_full_behind_it() {
        let mut names = of_dates(&[10, 15, 900, 200, 203, 350], 400);
        limit_gaps(&mut names, 300, 10);
        assert_eq!(Vec::from_iter(names.iter().map(|it| it.since)), [272, 277, 900, 287, 290, 350]);
    }
}
