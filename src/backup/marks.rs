//! The requests by which a folder is marked as that of a stream which is gone or back, and is deleted. The [sweeper](super::sweeper)
//! decides on them.

use std::time::Duration;

use futures_util::future::try_join_all;
use futures_util::{StreamExt as _, stream};

use super::archive::{Archive, History};
use super::catalog::REQUESTS_MAX;
use super::confirmation::SKEW_NS;
use super::context::Context;
use super::expiry::{Dated, dated};
use super::export::{Place, Task, ask};
use super::names::{Folder, PointKind, PointName, Source, prevailing};
use super::{Error, Result, losses};
use crate::base::clock::{Clock, Time, calendar};

/// Counts of folders.
#[derive(Default)]
pub(crate) struct Forgotten {
    pub(crate) lost: u64,
    pub(crate) with_losses: u64,
}

/// Lets the lost streams of a source count as deleted, in its backup and in its tiers, and gives up the [`losses`] of all its streams.
pub(crate) async fn forget_lost(archive: &Archive, source: &Source) -> Result<Forgotten> {
    let (of_backup, of_tiers) = (archive.folders(source).await?, archive.folders(&source.of_tiers()).await?);
    if of_backup.all.is_empty() && of_tiers.all.is_empty() {
        return Err(Error::Missing(format!("the source {source}")));
    }
    let each = async |folder: Folder| -> Result<_> {
        let history = archive.history(&folder).await?;
        let lost = prevailing(&history.points).pop().filter(|name| name.kind == PointKind::Lost);
        if let Some(lost) = lost {
            // With the same rank it is overruled if the stream has just come back, and has written a point.
            let mark =
                PointName { rank: lost.rank, ..PointName::after(Some(lost), calendar(), 0, 0, PointKind::Forgotten) };
            archive.put_sealed(&folder.point(mark), []).await?;
        }
        Ok((lost.is_some(), losses::forget(archive, &folder, &history).await?))
    };
    let outcomes = stream::iter([of_backup.all, of_tiers.all].concat()).map(each).buffer_unordered(REQUESTS_MAX);
    let mut forgotten = Forgotten::default();
    // One that fails holds up no other.
    for outcome in outcomes.collect::<Vec<_>>().await {
        let (is_lost, has_losses) = outcome?;
        forgotten.lost += u64::from(is_lost);
        forgotten.with_losses += u64::from(has_losses);
    }
    Ok(forgotten)
}

pub(super) async fn last_name(archive: &Archive, folder: &Folder) -> Result<Option<PointName>> {
    Ok(archive.prevailing_names(folder).await?.pop())
}

/// Whether it is a deletion that would be kept too long, and is to be marked again.
pub(super) fn is_dated_ahead(context: &Context, mark: PointName) -> bool {
    mark.kind == PointKind::Deleted && context.calendar.is_ahead(mark.date)
}

/// Makes sure that the prevailing `names` of a folder end with a mark of that kind, and returns that. If the archive refuses one behind
/// that of the operator, it may be full and needs the room. Then that counts from now on, for as long as it is `known`.
pub(super) async fn mark(
    context: &Context,
    folder: &Folder,
    mut names: Vec<PointName>,
    kind: PointKind,
    known: Option<Dated>,
    meta_lead: Option<(Place, u64)>,
) -> Result<Dated> {
    let (now, last) = (context.calendar.now(), names.last().copied());
    let rank = confirm(context, meta_lead).await?;
    let forgotten = last.filter(|name| name.kind == PointKind::Forgotten);
    if let Some(known) = known.filter(|it| Some(it.name) == forgotten) {
        return Ok(known);
    }
    if last.is_none_or(|name| name.kind != kind || is_dated_ahead(context, name)) {
        let mark = PointName::after(last, now, rank, 2 * SKEW_NS, kind);
        if let Err(error) = put(&context.archive, folder, mark).await {
            return forgotten.map(|name| Dated { name, since: now }).ok_or(error);
        }
        names.push(mark);
    }
    Ok(dated(&names, &context.calendar).pop().expect("it ends with the mark"))
}

async fn put(archive: &Archive, folder: &Folder, mark: PointName) -> Result<()> {
    archive.create_folder(folder).await?;
    archive.put_sealed(&folder.flag(), []).await?;
    archive.put(&folder.source, &folder.point(mark), Vec::new()).await
}

/// Takes the flag off a folder whose stream `exists`, or that is gone altogether, and ends its mark.
pub(super) async fn unmark(
    context: &Context,
    folder: &Folder,
    exists: bool,
    meta_lead: Option<(Place, u64)>,
) -> Result<()> {
    let (archive, last) = (&context.archive, last_name(&context.archive, folder).await?);
    if let Some(mark) = last.filter(|name| name.kind.is_deletion() || name.kind == PointKind::Lost) {
        if !exists {
            return Ok(());
        }
        confirm(context, meta_lead).await?;
        // Its rank overrules no point, but a mark that is just being forgotten.
        let back = PointName::after(last, context.calendar.now(), mark.rank, 0, PointKind::Back);
        archive.put_sealed(&folder.point(back), []).await?;
    }
    archive.delete(&[folder.flag()]).await
}

/// A meta leader that has been replaced does not know the latest streams. Returns a time that does not go back with the clock, since a
/// point may be under way that was confirmed before that was set. Without a cluster any shard may have done so.
async fn confirm(context: &Context, meta_lead: Option<(Place, u64)>) -> Result<Time> {
    let shards = &*context.shards;
    if let Some((place, term)) = meta_lead {
        return Ok(ask(shards, 0, |answer| Task::Confirm(place, Some(term), answer)).await?.time());
    }
    let clocks = try_join_all((0..shards.count()).map(|shard| ask(shards, shard, Task::Clock))).await?;
    Ok(clocks.iter().map(Clock::time).max().expect("a server has shards"))
}

/// No point is ever without its objects, and the mark goes last.
pub(super) async fn delete(archive: &Archive, folder: &Folder, mark: PointName) -> Result<()> {
    let History { points, losses } = archive.history(folder).await?;
    let points = points.into_iter().filter(|name| *name != mark).map(|name| folder.point(name));
    archive.delete(&Vec::from_iter(points.chain(losses.into_iter().map(|loss| folder.loss(loss))))).await?;
    archive.delete_unfinished(folder, Duration::ZERO).await;
    let objects = archive.data_names(folder).await?;
    archive.delete(&Vec::from_iter(objects.into_iter().map(|name| folder.data(name)).chain([folder.anchor()]))).await?;
    archive.delete(&[folder.flag(), folder.point(mark)]).await
}
