//! Marks the folders of streams that are gone, and deletes them after the retention. The server that knows all streams of a source does
//! that.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::rc::Rc;
use std::time::Duration;

use super::archive::Archive;
use super::export::{Place, Task, ask};
use super::names::{Folder, PointKind, PointName, Source, prevailing};
use super::writer::Context;
use super::{Result, now};
use crate::base::clock::Time;

/// After a change. The second finds a stream whose first point was under way when it was deleted.
const LISTINGS: u8 = 2;

/// That of one source.
#[derive(Debug, Default)]
pub(super) struct Sweeper {
    /// The streams that there were at the last run.
    existed: Option<Rc<HashSet<Folder>>>,
    listings_due: u8,
    /// Folders without a stream. They may be newer than what was known of the streams then, so the next run decides.
    suspects: BTreeSet<Folder>,
    /// With their marks.
    gone: BTreeMap<Folder, PointName>,
}

impl Sweeper {
    /// Makes no request unless `existing` has lately been replaced, or a folder expires. That is known by `meta_lead`.
    pub(super) async fn run(
        &mut self,
        context: &Context,
        source: &Source,
        existing: &Rc<HashSet<Folder>>,
        meta_lead: Option<(Place, u64)>,
    ) -> Result<()> {
        let archive = &context.archive;
        if !self.existed.as_ref().is_some_and(|existed| Rc::ptr_eq(existed, existing)) {
            self.listings_due = LISTINGS;
        }
        let mut certain = self.suspects.clone();
        if self.listings_due > 0 {
            let mut folders = archive.folders(source).await?;
            folders.retain(|folder| !self.gone.contains_key(folder));
            certain
                .extend(folders.iter().filter(|it| self.existed.as_ref().is_some_and(|all| all.contains(it))).cloned());
            self.suspects.extend(folders);
            self.listings_due -= 1;
        }
        self.suspects.retain(|folder| !existing.contains(folder));
        self.existed = Some(existing.clone());
        for folder in certain.into_iter().filter(|folder| !existing.contains(folder)) {
            let mark = mark(context, &folder, meta_lead).await?;
            self.suspects.remove(&folder);
            self.gone.insert(folder, mark);
        }
        // A volume that was restored brings streams back.
        while let Some((folder, mark)) = self.gone.iter().find(|(folder, _)| existing.contains(folder)) {
            archive.delete(&[folder.point(*mark)]).await?;
            self.gone.remove(&folder.clone());
        }
        let cutoff: Time = now() - context.retention_ns;
        for folder in Vec::from_iter(self.gone.iter().filter(|(_, mark)| mark.time <= cutoff).map(|(it, _)| it.clone()))
        {
            // A last point may have come behind the mark, and has its own time to stay.
            let mark = mark(context, &folder, meta_lead).await?;
            if mark.time <= cutoff {
                delete(archive, &folder, mark).await?;
                self.gone.remove(&folder);
            } else {
                self.gone.insert(folder, mark);
            }
        }
        Ok(())
    }
}

/// Makes sure that the last point of a folder is a mark, and returns that.
async fn mark(context: &Context, folder: &Folder, meta_lead: Option<(Place, u64)>) -> Result<PointName> {
    let archive = &context.archive;
    let last = prevailing(&archive.points(folder).await?).pop();
    let time = now();
    // A meta leader that has been replaced does not know the latest streams.
    let confirmed_at = match meta_lead {
        Some((place, term)) => ask(&*context.shards, 0, |answer| Task::Confirm(place, Some(term), answer)).await?,
        None => time,
    };
    if let Some(mark) = last.filter(|name| name.kind == PointKind::Deleted) {
        return Ok(mark);
    }
    let mark = PointName::after(last, time, confirmed_at, PointKind::Deleted);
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
