//! A store is made beside the files of the other server, and is there only when it is complete.
//!
//! ```text
//! .import/                  the store while it is filled
//!         store.import      the survey of the files that it is made from
//!         progress          how many streams are complete
//! .imported/                the same when it is complete; its files then move up, `store.json` last
//! ```
//!
//! Renaming the folder is the commit. After a kill before it, the next import goes on if the survey is the same, and
//! begins anew if not. After a kill behind it, [`finish`] moves what is left.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use super::found;
use super::path_error;
use super::survey::{self, Survey};
use crate::host::predecessor::{UNTIL_DRAINED, tried_while};
use crate::io::disk::encryption::Keys;
use crate::io::disk::identity::Lock;
use crate::io::disk::layout::{self, IDENTITY, IMPORTED, KEY};
use crate::io::disk::regular_file::{self, flush_directory};
use crate::io::disk::store_directory::{self, DIRECTORY_MODE, StoreDirectory, Unusable};
use crate::server::persistence::shell_word;

/// The dots keep both from being taken for a channel or an account.
const UNFINISHED: &str = ".import";
const FINISHED: &str = ".imported";
const PROGRESS: &str = "progress";

/// The right to make a store in a directory.
#[derive(Debug)]
pub(super) struct Staging {
    directory: PathBuf,
    /// Where the store is meanwhile.
    pub(super) path: PathBuf,
    record: String,
    _lock: Lock,
}

/// How many streams of a [`Staging`] are complete, counted in the order of their import.
#[derive(Debug)]
pub(super) struct Progress(PathBuf);

impl Staging {
    /// Takes a directory without a store for this process, whose files are as in `survey`.
    ///
    /// # Errors
    /// It is in use, or has no room for the names of a store.
    pub(super) fn lock(directory: &Path, survey: &Survey) -> Result<Self, String> {
        let channels = found::channels(directory).map_err(path_error(directory))?;
        let is_reserved = |name: &str| layout::is_in_store(name) || layout::log_named(name).is_some();
        if let Some((_, path)) = channels.iter().find(|(name, path)| is_reserved(name) && bytes_in(path) > 0) {
            let instead = format!("leat store import {} --store_dir DIR", shell_word(directory));
            return Err(format!("a store needs the name {}; use another directory: {instead}", path.display()));
        }
        let lock = lock(directory)?;
        if StoreDirectory::exists(directory) || directory.join(FINISHED).exists() {
            return Err(format!("another process has made a store in {} meanwhile", directory.display()));
        }
        Ok(Self {
            directory: directory.to_owned(),
            path: directory.join(UNFINISHED),
            record: survey.record(),
            _lock: lock,
        })
    }

    /// Whether an interrupted import of the same files has left a store that these keys open.
    pub(super) fn can_resume(&self, keys: &Keys) -> bool {
        survey::record_in(&self.path).is_ok_and(|record| record.as_ref() == Some(&self.record))
            && StoreDirectory::exists(&self.path)
            && StoreDirectory::open_with(&self.path, 1, keys).is_ok()
    }

    /// Begins with nothing.
    ///
    /// # Errors
    /// The directory cannot be written.
    pub(super) fn begin(&self) -> Result<(), String> {
        self.discard()?;
        let begin = || {
            DirBuilder::new().mode(DIRECTORY_MODE).create(&self.path)?;
            regular_file::replace(&self.path, IMPORTED, self.record.as_bytes())?;
            flush_directory(&self.directory)
        };
        begin().map_err(path_error(&self.path))
    }

    /// Gives back the space of an import that has not come to its end.
    ///
    /// # Errors
    /// The directory cannot be written.
    pub(super) fn discard(&self) -> Result<(), String> {
        // First the record: half a store must not be resumed.
        let discard = || {
            unless_missing(fs::remove_file(self.path.join(IMPORTED)))?;
            unless_missing(flush_directory(&self.path))?;
            unless_missing(fs::remove_dir_all(&self.path))
        };
        discard().map_err(path_error(&self.path))
    }

    pub(super) fn progress(&self) -> Progress {
        Progress(self.path.clone())
    }

    /// Makes the store, which is closed, that of the directory.
    ///
    /// # Errors
    /// The other server has written meanwhile, or the directory cannot be written.
    pub(super) fn commit(&self) -> Result<(), String> {
        let directory = &self.directory;
        let streams = found::streams(directory).map_err(path_error(directory))?;
        if !Survey::of(directory, &streams)?.changed_since(&self.record).is_empty() {
            return Err(format!("{} has changed during the import; stop its server first", directory.display()));
        }
        let rename = fs::rename(&self.path, directory.join(FINISHED)).and_then(|()| flush_directory(directory));
        rename.map_err(path_error(&self.path))?;
        move_up(directory)
    }
}

impl Progress {
    /// Where that is not known, all streams are taken again.
    pub(super) fn read(&self) -> usize {
        let text = regular_file::read(&self.0.join(PROGRESS), 32).ok().flatten().unwrap_or_default();
        String::from_utf8_lossy(&text).parse().unwrap_or(0)
    }

    /// # Errors
    /// It cannot be written.
    pub(super) fn write(&self, streams: usize) -> Result<(), String> {
        regular_file::replace(&self.0, PROGRESS, streams.to_string().as_bytes()).map_err(path_error(&self.0))
    }
}

/// Completes a commit that was interrupted, if there is one.
///
/// # Errors
/// The directory is in use, or cannot be written.
pub(super) fn finish(directory: &Path) -> Result<(), String> {
    let is_due = || directory.join(FINISHED).is_dir();
    if !is_due() {
        return Ok(());
    }
    let _lock = lock(directory)?;
    if is_due() { move_up(directory) } else { Ok(()) }
}

/// Bytes of the files of a store. What cannot be read counts for nothing.
pub(super) fn bytes_in(folder: &Path) -> u64 {
    let bytes = |entry: fs::DirEntry| {
        let found = entry.metadata().ok()?;
        Some(if found.is_dir() { bytes_in(&entry.path()) } else { found.len() })
    };
    fs::read_dir(folder).into_iter().flatten().flatten().filter_map(bytes).sum()
}

fn lock(directory: &Path) -> Result<Lock, String> {
    let is_in_use = |error: &Unusable| matches!(error, Unusable::InUse(..));
    tried_while(UNTIL_DRAINED, is_in_use, || store_directory::lock(directory)).map_err(|error| error.to_string())
}

/// Logs come first: a log that is in the way refuses the move before a file of its store is replaced.
fn move_up(directory: &Path) -> Result<(), String> {
    let finished = directory.join(FINISHED);
    let folders = found::folders(&finished).map_err(path_error(&finished))?;
    let logs = folders.iter().map(|(name, _)| name.as_str());
    for name in logs.chain([IMPORTED, KEY, IDENTITY]) {
        let moved = unless_missing(fs::rename(finished.join(name), directory.join(name)));
        moved.map_err(path_error(&directory.join(name)))?;
    }
    flush_directory(directory).and_then(|()| fs::remove_dir_all(&finished)).map_err(path_error(&finished))
}

fn unless_missing(outcome: io::Result<()>) -> io::Result<()> {
    outcome.or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })
}
