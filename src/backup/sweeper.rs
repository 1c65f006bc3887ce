//! Marks the folders of streams that are gone, and deletes them after the retention. The server that knows all streams of a source does
//! that.

use std::collections::{BTreeMap, HashSet};

use super::archive::Archive;
use super::names::{Folder, PointKind, PointName, Source};
use super::{Result, now};
use crate::base::clock::Time;

/// That of one source.
#[derive(Debug, Default)]
pub(super) struct Sweeper {
    /// The streams that there were at the last listing of the archive.
    compared: Option<HashSet<Folder>>,
    /// With their marks.
    gone: BTreeMap<Folder, PointName>,
}

impl Sweeper {
    /// Makes no request unless `existing` has changed, or a folder expires.
    pub(super) async fn run(
        &mut self,
        archive: &Archive,
        source: &Source,
        existing: &HashSet<Folder>,
        retention_ns: i64,
    ) -> Result<()> {
        if self.compared.as_ref() != Some(existing) {
            for folder in archive.folders(source).await? {
                match (existing.contains(&folder), self.gone.get(&folder)) {
                    (true, Some(mark)) => {
                        // It was created while the archive was listed.
                        archive.delete(&[folder.point(*mark)]).await?;
                        self.gone.remove(&folder);
                    }
                    (false, None) => _ = self.gone.insert(folder.clone(), mark(archive, &folder).await?),
                    _ => {}
                }
            }
            self.gone.retain(|folder, _| !existing.contains(folder));
            self.compared = Some(existing.clone());
        }
        let cutoff: Time = now() - retention_ns;
        for folder in Vec::from_iter(self.gone.iter().filter(|(_, mark)| mark.time <= cutoff).map(|(it, _)| it.clone()))
        {
            // A last point may have come behind the mark, and has its own time to stay.
            let mark = mark(archive, &folder).await?;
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
async fn mark(archive: &Archive, folder: &Folder) -> Result<PointName> {
    let last = archive.points(folder).await?.pop();
    if let Some(mark) = last.filter(|name| name.kind == PointKind::Deleted) {
        return Ok(mark);
    }
    let mark = PointName { time: now().max(last.map_or(0, |name| name.time + 1)), parent: 0, kind: PointKind::Deleted };
    archive.prepare(&folder.source).await?;
    archive.put(&folder.source, &folder.point(mark), Vec::new()).await?;
    Ok(mark)
}

/// No point is ever without its objects, and the mark goes last.
async fn delete(archive: &Archive, folder: &Folder, mark: PointName) -> Result<()> {
    let points = archive.points(folder).await?.into_iter().filter(|name| *name != mark);
    archive.delete(&Vec::from_iter(points.map(|name| folder.point(name)))).await?;
    let objects = archive.data_names(folder).await?;
    archive.delete(&Vec::from_iter(objects.into_iter().map(|name| folder.data(name)))).await?;
    archive.delete(&[folder.point(mark)]).await
}
