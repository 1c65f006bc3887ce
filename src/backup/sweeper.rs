//! Marks the folders of streams that are gone, and deletes them after the retention. The server that knows all streams of a source does
//! that.
//!
//! A stream is *deleted* if its store or its cluster has [recorded](crate::storage::shared::Deletion) that. For the backup of a single
//! server it also is if it was in memory, or has gone between two listings. Any other is *lost*: its folder stays until it is back, or the
//! operator has it [forgotten](super::forget_lost).

use std::collections::{BTreeMap, HashSet};
use std::iter::repeat;
use std::rc::Rc;
use std::time::Instant;

use futures_util::{StreamExt as _, stream};

use super::archive::{Archive, Folders};
use super::catalog::REQUESTS_MAX;
use super::context::Context;
use super::expiry::Dated;
use super::export::{self, Place};
use super::marks::{delete, is_dated_ahead, last_name, mark, unmark};
use super::names::{Folder, PointKind, PointName, Source};
use super::{Error, Result};

/// After a change. The second finds a stream that no round has seen, and whose first point was under way when it was deleted.
const LISTINGS: u8 = 2;
/// Folders that one run deletes. New marks wait for it.
const DELETIONS_MAX: usize = 256;

/// What a listing has found out about a source.
#[derive(Clone)]
pub(super) struct Inventory {
    pub(super) existing: Rc<HashSet<Folder>>,
    /// The folders are to be listed, although the streams may be the same.
    pub(super) is_audit: bool,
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
    /// The next listing makes suspects of the lost streams again.
    reviews_lost: bool,
    suspects: BTreeMap<Folder, Suspect>,
    /// With their marks.
    gone: BTreeMap<Folder, Dated>,
    /// They have a flag, and their streams exist or they are gone altogether.
    to_unmark: Vec<Folder>,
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

    /// The folders of lost streams.
    pub(super) fn lost(&self) -> impl Iterator<Item = &Folder> {
        self.gone.iter().filter(|(_, mark)| mark.name.kind == PointKind::Lost).map(|(folder, _)| folder)
    }

    /// Whether a folder is to be deleted, or marked again.
    pub(super) fn has_expired(&self, context: &Context) -> bool {
        self.expired(context).next().is_some()
    }

    fn expired(&self, context: &Context) -> impl Iterator<Item = (&Folder, &Dated)> {
        let cutoff = context.calendar.cutoff();
        let deleted = self.gone.iter().filter(|(_, mark)| mark.name.kind.is_deletion());
        deleted.filter(move |(_, mark)| mark.since <= cutoff || is_dated_ahead(context, mark.name))
    }

    /// Makes no request unless the existing streams have lately been replaced, a folder expires, or a stream is lost.
    pub(super) async fn run(&mut self, context: &Context, source: &Source, inventory: &Inventory) -> Result<()> {
        let existing = &inventory.existing;
        self.gone.retain(|folder, _| !existing.contains(folder));
        if inventory.is_audit {
            (self.listings_due, self.reviews_lost) = (LISTINGS, true);
        }
        let mut looked = Ok(());
        if self.round_at < Some(inventory.round_at) {
            looked = self.look_at_one_lost(&context.archive).await;
            self.find_suspects(context, source, inventory).await?;
        }
        self.suspects.retain(|folder, _| !existing.contains(folder));
        let unmarked = self.unmark_returned(context, inventory).await;
        let marked = self.mark_suspects(context, inventory).await;
        self.delete_expired(context, inventory.meta_lead).await.and(marked).and(unmarked).and(looked)
    }

    /// The operator forgets all at once, so one tells of the others.
    async fn look_at_one_lost(&mut self, archive: &Archive) -> Result<()> {
        if let Some(folder) = fastrand::choice(Vec::from_iter(self.lost()))
            && last_name(archive, folder).await? != Some(self.gone[folder].name)
        {
            (self.listings_due, self.reviews_lost) = (self.listings_due.max(1), true);
        }
        Ok(())
    }

    /// A volume that was restored brings streams back, and their servers may not serve them yet.
    async fn unmark_returned(&mut self, context: &Context, inventory: &Inventory) -> Result<()> {
        let each = |folder| unmark(context, folder, inventory.existing.contains(folder), inventory.meta_lead);
        let outcomes = stream::iter(&self.to_unmark).map(each).buffered(REQUESTS_MAX).collect::<Vec<_>>().await;
        let mut each_outcome = outcomes.iter();
        self.to_unmark.retain(|_| each_outcome.next().is_some_and(Result::is_err));
        outcomes.into_iter().collect()
    }

    /// One that fails holds up no other.
    async fn mark_suspects(&mut self, context: &Context, inventory: &Inventory) -> Result<()> {
        let (archive, &Inventory { listed_at, meta_lead, .. }) = (&context.archive, inventory);
        let due = self.suspects.iter().filter(|(_, suspect)| suspect.due <= listed_at);
        let due = Vec::from_iter(due.map(|(folder, suspect)| (folder.clone(), suspect.was_seen)));
        let meta = meta_lead.map(|(place, _)| place);
        let recorded = if due.is_empty() { HashSet::new() } else { export::deletions(&*context.shards, meta).await? };
        let each = async |(folder, was_seen): (Folder, bool)| -> Result<_> {
            let names = archive.prevailing_names(&folder).await?;
            let last = names.last().copied();
            // A cluster drops what restored volumes have caught unfinished, and tiering lists no stream without a policy or objects.
            let is_deleted = was_seen && meta.is_none() && !folder.source.is_of_tiers
                || last.is_some_and(|name| name.kind.is_deletion())
                || recorded.contains(&folder.deletion())
                || has_nothing_to_keep(archive, &folder, last, meta.is_some()).await?;
            let kind = if is_deleted { PointKind::Deleted } else { PointKind::Lost };
            let mark = mark(context, &folder, names, kind, None, meta_lead).await?;
            if is_deleted && !was_seen && Some(mark.name) != last {
                tracing::info!("The stream of {folder} is gone; it counts as deleted, and expires after the retention");
            }
            Ok((folder, mark))
        };
        let (mut marks, mut failure) = (stream::iter(due).map(each).buffer_unordered(REQUESTS_MAX), None);
        while let Some(outcome) = marks.next().await {
            match outcome {
                Ok((folder, mark)) => {
                    self.suspects.remove(&folder);
                    self.gone.insert(folder, mark);
                }
                Err(error) => failure = Some(error),
            }
        }
        failure.map_or(Ok(()), Err)
    }

    async fn delete_expired(&mut self, context: &Context, meta_lead: Option<(Place, u64)>) -> Result<()> {
        let cutoff = context.calendar.cutoff();
        let expired = self.expired(context).take(DELETIONS_MAX).map(|(folder, mark)| (folder.clone(), *mark));
        let expired = Vec::from_iter(expired);
        let each = async |(folder, known): (Folder, Dated)| -> Result<_> {
            // A restored volume may have brought it back for a while, under another meta leader.
            let names = context.archive.prevailing_names(&folder).await?;
            let mark = mark(context, &folder, names, PointKind::Deleted, Some(known), meta_lead).await?;
            if mark.since <= cutoff {
                delete(&context.archive, &folder, mark.name).await?;
            }
            Ok((folder, mark))
        };
        let (mut outcomes, mut failure) = (stream::iter(expired).map(each).buffer_unordered(REQUESTS_MAX), None);
        while let Some(outcome) = outcomes.next().await {
            match outcome {
                Ok((folder, mark)) if mark.since <= cutoff => _ = self.gone.remove(&folder),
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
            let well_dated = self.gone.iter().filter(|(_, mark)| !context.calendar.is_ahead(mark.name.date));
            if let Some((folder, mark)) = well_dated.max_by_key(|(_, mark)| mark.name.date)
                && archive.has(&folder.point(mark.name)).await == Ok(false)
            {
                context.is_doubted.set(true);
                self.gone.clear();
            }
            let Folders { all, marked } = archive.folders(source).await?;
            let folders = HashSet::<Folder>::from_iter(all);
            self.to_unmark = marked.into_iter().filter(|it| existing.contains(it) || !folders.contains(it)).collect();
            // The operator may have removed one.
            self.gone.retain(|folder, mark| mark.name.kind.is_deletion() || folders.contains(folder));
            // The first point of a backup may still be under way. Most streams have no tier.
            let deleted = self.existed.iter().filter(|folder| !source.is_of_tiers || folders.contains(folder));
            let all = deleted.map(|folder| (folder, listed_at)).chain(folders.iter().zip(repeat(Instant::now())));
            let reviews_lost = std::mem::take(&mut self.reviews_lost);
            let is_final = |mark: &Dated| mark.name.kind.is_deletion() || !reviews_lost;
            let is_settled = |it| existing.contains(it) || self.gone.get(it).is_some_and(is_final);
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

/// Whether the backup of a stream ends with no point, or with one of a stream that a restart ends.
async fn has_nothing_to_keep(
    archive: &Archive,
    folder: &Folder,
    last: Option<PointName>,
    is_clustered: bool,
) -> Result<bool> {
    match last {
        _ if folder.source.is_of_tiers => Ok(false),
        None => Ok(true),
        Some(name) if name.kind.is_mark() || is_clustered => Ok(false),
        Some(name) => match archive.point(folder, name).await {
            Ok((point, _)) => Ok(point.is_memory),
            Err(error @ Error::Failed(_)) => Err(error),
            Err(_) => Ok(false),
        },
    }
}
