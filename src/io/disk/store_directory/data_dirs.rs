//! The directories over which new logs are dealt. They decide nothing about logs that exist: links say where those are.

use std::collections::HashMap;
use std::fs::DirBuilder;
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Component, Path, PathBuf};

use super::{DIRECTORY_MODE, Unusable, canonical, entries, linked, log_path, present_logs, unreachable, was_used};
use crate::io::disk::identity::{self, IdentityFile, Use};
use crate::io::disk::layout::LOCK;
use crate::io::disk::regular_file::{self, flush_directory};
use crate::storage::log::StoreId;

/// Those that the operator names, or else that of the store.
#[derive(Debug)]
pub(super) struct DataDirs {
    /// Canonical.
    store: PathBuf,
    dirs: Vec<DataDir>,
    are_named: bool,
}

#[derive(Debug)]
pub(super) struct DataDir {
    /// As it was named, so that links follow an operator's own.
    path: PathBuf,
    canonical: PathBuf,
    device: u64,
}

impl DataDirs {
    /// None is created: one that is missing may be on a disk that is not mounted.
    pub(super) fn open(store: &Path, named: &[PathBuf]) -> Result<Self, Unusable> {
        let mut dirs = Vec::<DataDir>::new();
        for path in named.iter().map(PathBuf::as_path).chain(named.is_empty().then_some(store)) {
            let unusable = |error| Unusable::DataDir(path.to_owned(), error);
            let canonical = path.canonicalize().map_err(unusable)?;
            let metadata = canonical.metadata().map_err(unusable)?;
            if !metadata.is_dir() {
                return Err(unusable(io::ErrorKind::NotADirectory.into()));
            }
            if dirs.iter().all(|other| other.canonical != canonical) {
                dirs.push(DataDir { path: link_target(path).map_err(unusable)?, canonical, device: metadata.dev() });
            }
        }
        Ok(Self { store: canonical(store)?, dirs, are_named: !named.is_empty() })
    }

    /// Refuses a store that has forgotten a log: its own directory may be an empty mount point or an old backup, or a
    /// disk may have another mount point. `id` is what its identity says, if it has one.
    pub(super) fn check_links(&self, id: Option<StoreId>) -> Result<(), Unusable> {
        let links = Vec::from_iter(present_logs(&self.store)?.into_iter().map(|log| log_path(&self.store, log)));
        let logs = Vec::from_iter(links.iter().filter_map(|log| log.canonicalize().ok()));
        for dir in self.dirs.iter().filter(|_| self.are_named) {
            for entry in entries(&dir.path)? {
                // What cannot be read is somebody else's.
                let is_ours = linked::owner_of(&entry).is_ok_and(|owner| owner.as_ref() == Some(&self.store));
                if !is_ours || logs.contains(&canonical(&entry)?) || !was_used(&entry)? || is_of_other(&entry, id) {
                    continue;
                }
                let mut stale = links.iter().filter(|link| linked::is_unreachable(link));
                return Err(match (stale.clone().find(|link| linked::is_named_after(&entry, link)), stale.next()) {
                    (Some(link), _) => Unusable::Moved(link.clone(), entry),
                    (None, Some(link)) => unreachable(link),
                    (None, None) if id.is_some() => Unusable::Unlinked(entry, self.store.clone()),
                    (None, None) => Unusable::Orphan(entry, self.store.clone()),
                });
            }
        }
        Ok(())
    }

    /// Where the logs go that follow the `existing` ones, so that there are `wanted` and each named directory has one; and
    /// whether that is reached, if the directories of a file system together take only as many as are `fitting`.
    pub(super) fn deal(&self, existing: u16, wanted: u16, fitting: impl Fn(&Path) -> u64) -> (Vec<&DataDir>, bool) {
        let mut hands = Vec::from_iter(self.dirs.iter().map(|dir| (self.logs_in(dir, existing), dir)));
        let mut rooms: HashMap<_, _> = self.dirs.iter().map(|dir| (dir.device, fitting(&dir.path))).collect();
        let mut dealt = Vec::new();
        loop {
            let lacks_logs = usize::from(existing) + dealt.len() < wanted.into();
            let is_due = |logs: usize| lacks_logs || self.are_named && logs == 0;
            let open = hands.iter_mut().filter(|(logs, dir)| rooms[&dir.device] > 0 && is_due(*logs));
            let Some((logs, dir)) = open.min_by_key(|(logs, ..)| *logs) else {
                return (dealt, !hands.iter().any(|(logs, ..)| is_due(*logs)));
            };
            *logs += 1;
            rooms.entry(dir.device).and_modify(|room| *room -= 1);
            dealt.push(*dir);
        }
    }

    /// How many of the first `logs` lie in no named directory, if any is named.
    pub(super) fn logs_outside(&self, logs: u16) -> usize {
        let inside = self.dirs.iter().map(|dir| self.logs_in(dir, logs)).sum::<usize>();
        if self.are_named { usize::from(logs) - inside } else { 0 }
    }

    fn logs_in(&self, dir: &DataDir, logs: u16) -> usize {
        let logs = (0..logs).filter_map(|log| log_path(&self.store, log).canonicalize().ok());
        logs.filter(|log| log.parent() == Some(&dir.canonical)).count()
    }

    /// Whether a path in the store's directory leads to one of them, as a mount point there does.
    pub(super) fn lie_in(&self, path: &Path) -> bool {
        path.canonicalize().is_ok_and(|path| self.dirs.iter().any(|dir| dir.canonical.starts_with(&path)))
    }

    /// Makes the directory of a log in `dir`, unless something has the name of that log. The link of an attempt that
    /// has failed does not count: it may follow another setting.
    pub(super) fn create_log(&self, log: &Path, dir: &DataDir, id: StoreId) -> Result<(), Unusable> {
        linked::discard(&self.store, log, id)?;
        if log.symlink_metadata().is_err() {
            if dir.canonical == self.store {
                let created = DirBuilder::new().mode(DIRECTORY_MODE).create(log);
                created.map_err(|error| Unusable::Io(log.to_owned(), error))?;
            } else {
                linked::create(&self.store, log, &dir.path)?;
            }
        }
        flush_directory(&self.store).map_err(|error| Unusable::Io(self.store.clone(), error))
    }
}

/// Whether a log belongs to another store than the one with `id`, although both have one path, as in two containers.
fn is_of_other(log: &Path, id: Option<StoreId>) -> bool {
    let is_named_otherwise = |id| matches!(identity::read(log), Ok(IdentityFile::Sound(it)) if it.store != id);
    let lock = || regular_file::open_to_read(&log.join(LOCK)).and_then(|file| identity::lock(file, Use::Reading));
    id.is_some_and(is_named_otherwise) || matches!(lock(), Ok(Err(_)))
}

/// An absolute path without `..`, which would lead through a directory that may go, such as the working one.
fn link_target(path: &Path) -> io::Result<PathBuf> {
    let path = std::path::absolute(path)?;
    let parts = Vec::from_iter(path.components());
    let Some(last) = parts.iter().rposition(|part| *part == Component::ParentDir) else { return Ok(path) };
    let mut target = PathBuf::from_iter(&parts[..=last]).canonicalize()?;
    target.extend(&parts[last + 1..]);
    Ok(target)
}
