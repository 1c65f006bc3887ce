//! Marks the folders of streams that are gone, and deletes them after the retention. The server that knows all streams of a source does
//! that.

use std::collections::{BTreeMap, HashSet};
use std::iter::repeat;
use std::rc::Rc;
use std::time::{Duration, Instant};

use futures_util::{StreamExt as _, stream};

use super::archive::Archive;
use super::catalog::REQUESTS_MAX;
use super::confirmation::SKEW_NS;
use super::export::{Place, Task, ask};
use super::names::{Folder, PointKind, PointName, Source, prevailing};
use super::writer::Context;
use super::{Result, now};
use crate::base::clock::Time;

/// After a change. The second finds a stream that no round has seen, and whose first point was under way when it was deleted.
const LISTINGS: u8 = 2;
/// Folders that one run deletes. New marks wait for it.
const DELETIONS_MAX: usize = 256;

/// What a listing has found out about a source.
#[derive(Clone)]
pub(super) struct Inventory {
    pub(super) existing: Rc<HashSet<Folder>>,
    /// Otherwise a stream counts as deleted only if an earlier listing has had it.
    pub(super) is_complete: bool,
    /// When that listing began, and when the last round did.
    pub(super) listed_at: Instant,
    pub(super) round_at: Instant,
    /// As in [`SourceState`](super::export::SourceState).
    pub(super) meta_lead: Option<(Place, u64)>,
}

/// That of one source.
#[derive(Debug, Default)]
pub(super) struct Sweeper {
    /// The last round in which it has looked for suspects, and the streams that there were then.
    round_at: Option<Instant>,
    existed: Rc<HashSet<Folder>>,
    listings_due: u8,
    suspects: BTreeMap<Folder, Suspect>,
    /// With their marks.
    gone: BTreeMap<Folder, PointName>,
    /// Folders without a mark whose streams may be lost, and not deleted.
    spared: HashSet<Folder>,
}

/// A folder without a stream.
#[derive(Debug)]
struct Suspect {
    /// A listing from then on decides. The folder may be newer than an earlier one.
    due: Instant,
    /// That of [`Sweeper::covered`] when it was found.
    covered: Option<Instant>,
    /// An earlier listing has had its stream.
    was_seen: bool,
}

impl Sweeper {
    /// All streams that were deleted before have their marks.
    pub(super) fn covered(&self) -> Option<Instant> {
        self.suspects.values().map(|suspect| suspect.covered).min().unwrap_or(self.round_at)
    }

    /// The folders that stay because the store may have lost their streams.
    pub(super) fn count_spared(&self) -> usize {
        self.spared.len()
    }

    /// Whether a folder is to be deleted.
    pub(super) fn has_expired(&self, retention_ns: i64) -> bool {
        self.expired(now() - retention_ns).next().is_some()
    }

    fn expired(&self, cutoff: Time) -> impl Iterator<Item = &Folder> {
        self.gone.iter().filter(move |(_, mark)| mark.time <= cutoff).map(|(folder, _)| folder)
    }

    /// Makes no request unless the existing streams have lately been replaced, or a folder expires.
    pub(super) async fn run(&mut self, context: &Context, source: &Source, inventory: &Inventory) -> Result<()> {
        let (archive, &Inventory { ref existing, is_complete, listed_at, meta_lead, .. }) =
            (&context.archive, inventory);
        if self.round_at < Some(inventory.round_at) {
            self.find_suspects(context, source, inventory).await?;
        }
        self.suspects.retain(|folder, _| !existing.contains(folder));
        self.spared.retain(|folder| !existing.contains(folder));
        let due = self.suspects.iter().filter(|(_, suspect)| suspect.due <= listed_at);
        let due = Vec::from_iter(due.map(|(folder, suspect)| (folder.clone(), suspect.was_seen)));
        let each = async |(folder, was_seen): (Folder, bool)| -> Result<_> {
            if !was_seen {
                let mark = last_name(archive, &folder).await?.filter(|name| name.kind == PointKind::Deleted);
                if mark.is_some() || !is_complete {
                    return Ok((folder, mark));
                }
                tracing::info!("The stream of {folder} is gone; it counts as deleted, and expires after the retention");
            }
            mark(context, &folder, meta_lead).await.map(|mark| (folder, Some(mark)))
        };
        let mut marks = stream::iter(due).map(each).buffer_unordered(REQUESTS_MAX);
        while let Some((folder, mark)) = marks.next().await.transpose()? {
            self.suspects.remove(&folder);
            match mark {
                Some(mark) => _ = self.gone.insert(folder, mark),
                None => _ = self.spared.insert(folder),
            }
        }
        // A volume that was restored brings streams back.
        while let Some((folder, mark)) = self.gone.iter().find(|(folder, _)| existing.contains(folder)) {
            archive.delete(&[folder.point(*mark)]).await?;
            self.gone.remove(&folder.clone());
        }
        self.delete_expired(context, meta_lead).await
    }

    async fn delete_expired(&mut self, context: &Context, meta_lead: Option<(Place, u64)>) -> Result<()> {
        let cutoff = now() - context.retention_ns;
        let expired = Vec::from_iter(self.expired(cutoff).take(DELETIONS_MAX).cloned());
        let each = async |folder| -> Result<_> {
            // A restored volume may have brought it back for a while, under another meta leader.
            let mark = mark(context, &folder, meta_lead).await?;
            if mark.time <= cutoff {
                delete(&context.archive, &folder, mark).await?;
            }
            Ok((folder, mark))
        };
        let (mut outcomes, mut failure) = (stream::iter(expired).map(each).buffer_unordered(REQUESTS_MAX), None);
        while let Some(outcome) = outcomes.next().await {
            match outcome {
                Ok((folder, mark)) if mark.time <= cutoff => _ = self.gone.remove(&folder),
                Ok((folder, mark)) => _ = self.gone.insert(folder, mark),
                Err(error) => failure = Some(error),
            }
        }
        failure.map_or(Ok(()), Err)
    }

    async fn find_suspects(&mut self, context: &Context, source: &Source, inventory: &Inventory) -> Result<()> {
        let (archive, &Inventory { ref existing, listed_at, round_at, .. }) = (&context.archive, inventory);
        if !Rc::ptr_eq(&self.existed, existing) {
            self.listings_due = LISTINGS;
        }
        if self.listings_due > 0 {
            // An archive that was set back lacks the latest mark, and the next one would hide that.
            if let Some((folder, mark)) = self.gone.iter().max_by_key(|(_, mark)| mark.time)
                && !archive.has(&folder.point(*mark)).await?
            {
                context.is_doubted.set(true);
                self.gone.clear();
            }
            let folders = HashSet::<Folder>::from_iter(archive.folders(source).await?);
            // The first point of a backup may still be under way. Most streams have no tier.
            let deleted = self.existed.iter().filter(|folder| !source.is_of_tiers || folders.contains(folder));
            let all = deleted.map(|folder| (folder, listed_at)).chain(folders.iter().zip(repeat(Instant::now())));
            let is_settled = |it| existing.contains(it) || self.gone.contains_key(it) || self.spared.contains(it);
            for (folder, due) in all.filter(|(folder, _)| !is_settled(*folder)) {
                let suspect = Suspect { due, covered: self.round_at, was_seen: self.existed.contains(folder) };
                self.suspects.entry(folder.clone()).or_insert(suspect);
            }
            self.listings_due -= 1;
        }
        (self.round_at, self.existed) = (Some(round_at), existing.clone());
        Ok(())
    }
}

async fn last_name(archive: &Archive, folder: &Folder) -> Result<Option<PointName>> {
    Ok(prevailing(&archive.points(folder).await?).pop())
}

/// Makes sure that the last point of a folder is a mark, and returns that.
async fn mark(context: &Context, folder: &Folder, meta_lead: Option<(Place, u64)>) -> Result<PointName> {
    let archive = &context.archive;
    let last = last_name(archive, folder).await?;
    let time = now();
    // A meta leader that has been replaced does not know the latest streams.
    let rank = match meta_lead {
        Some((place, term)) => ask(&*context.shards, 0, |answer| Task::Confirm(place, Some(term), answer)).await?,
        None => time,
    };
    if let Some(mark) = last.filter(|name| name.kind == PointKind::Deleted) {
        return Ok(mark);
    }
    let mark = PointName::after(last, time, rank + 2 * SKEW_NS, PointKind::Deleted);
    archive.create_folder(folder).await?;
    archive.put(&folder.source, &folder.point(mark), Vec::new()).await?;
    Ok(mark)
}

/// No point is ever without its objects, and the mark goes last.
async fn delete(archive: &Archive, folder: &Folder, mark: PointName) -> Result<()> {
    let points = archive.points(folder).await?.into_iter().filter(|name| *name != mark);
    archive.delete(&Vec::from_iter(points.map(|name| folder.point(name)))).await?;
    archive.delete_unfinished(folder, Duration::ZERO).await;
    let objects = archive.data_names(folder).await?;
    archive.delete(&Vec::from_iter(objects.into_iter().map(|name| folder.data(name)).chain([folder.anchor()]))).await?;
    archive.delete(&[folder.point(mark)]).await
}
