//! Deletes the objects that a stream needs no longer, a retention after it has found them.
//!
//! The wait is for readers, and for volumes that are restored. It also protects a copy of the store that runs beside the original: what
//! is to be deleted is announced by a *mark*, and each leader looks at the marks of its folder several times within a retention. It
//! deletes those that threaten one of its objects.

use std::collections::HashSet;

use super::TierTask;
use super::objects::Vault;
use crate::backup::archive::{ATTEMPT_TIMEOUT, Archive};
use crate::backup::context::Context;
use crate::backup::export::{Place, Task, ask};
use crate::backup::names::{Folder, PointKind, PointName};
use crate::backup::{Error, Result, object};
use crate::storage::log::format::varint::{Reader, put};

/// How often within a retention.
const ROUNDS: i64 = 4;

pub(super) fn round_ns(context: &Context) -> i64 {
    context.calendar.retention_ns / ROUNDS
}

/// Returns whether somebody else was about to delete what is needed. Outside of the `own` folder of the stream it does no more
/// than to cancel that.
pub(super) async fn collect(context: &Context, (shard, place): (usize, Place), own: Option<&Folder>) -> Result<bool> {
    let Context { archive, shards, calendar, .. } = context;
    let objects = ask(&**shards, shard, |answer| Task::Tier(TierTask::Objects(place, answer))).await?;
    let (vault, mut has_objected, mut marked) = (Vault::of(&objects.folder)?, false, HashSet::new());
    // An object of a later revision may be on its way.
    let is_garbage = |name: &(u64, u64)| name.0 <= objects.revision && !objects.names.contains(name);
    let marks = archive.points(&vault.folder).await?;
    // A former leader still needs what its successor has replaced.
    if objects.term.is_some() && !marks.is_empty() {
        ask(&**shards, shard, |answer| Task::Confirm(place, objects.term, answer)).await?;
    }
    let stored = archive.data_names(&vault.folder).await?.into_iter();
    let stored = HashSet::<_>::from_iter(stored.map(|(revision, random)| (revision as u64, random)));
    let is_own = own == Some(&vault.folder);
    // If damage has taken both records of a successor, the list has the objects before it, and the only copy passes for garbage.
    let may_delete = objects.names.is_subset(&stored) && is_own;
    for mark in &marks {
        match names_in(archive, &vault, *mark).await?.filter(|names| names.iter().all(is_garbage)) {
            Some(names) if mark.time > calendar.cutoff() || !may_delete => {
                marked.extend(names);
                continue;
            }
            Some(names) => {
                archive.delete(&Vec::from_iter(names.iter().map(|name| vault.path(*name)))).await?;
                marked.extend(names);
            }
            None => has_objected = true,
        }
        archive.delete(&[vault.folder.point(*mark)]).await?;
    }
    let mut content = Vec::new();
    for name in stored {
        if is_garbage(&name) && !marked.contains(&name) {
            [name.0, name.1].into_iter().for_each(|number| put(&mut content, number));
        }
    }
    if !content.is_empty() && is_own {
        let time = calendar.now();
        let path = vault.folder.point(PointName::new(time, time, PointKind::Complete));
        archive.put_sealed(&path, object::seal(&path, &content, Some(&vault.key))?).await?;
    }
    archive.delete_unfinished(&vault.folder, ATTEMPT_TIMEOUT).await;
    remind_of_first_folder(archive, &vault).await;
    Ok(has_objected)
}

/// It is of another source, so only the operator may delete it.
async fn remind_of_first_folder(archive: &Archive, Vault { folder, first_folder, .. }: &Vault) {
    if first_folder != folder && archive.has(&first_folder.anchor()).await == Ok(true) {
        tracing::warn!(
            "Tiering: no erasure reaches {first_folder}, which was copied to {folder}; delete it unless a store or volume from before that needs it"
        );
    }
}

/// `None` for a mark that may be meant for any object.
async fn names_in(archive: &Archive, vault: &Vault, mark: PointName) -> Result<Option<Vec<(u64, u64)>>> {
    let path = vault.folder.point(mark);
    let content = match archive.get_sealed(&path).await {
        Ok(mut sealed) => object::open(&path, &mut sealed, std::slice::from_ref(&vault.key)),
        Err(Error::Missing(_)) => return Ok(Some(Vec::new())),
        Err(error) => return Err(error),
    };
    Ok(content.ok().filter(|_| mark.kind == PointKind::Complete).map(|content| {
        let mut reader = Reader::new(&content);
        std::iter::from_fn(|| reader.number().ok().zip(reader.number().ok())).collect()
    }))
}
