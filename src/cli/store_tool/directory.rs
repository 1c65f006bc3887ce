//! The directory of a stopped store, for reading: its logs, whose store it is, and that nobody else uses it.

use std::fmt;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use crate::config::Secret;
use crate::io::disk::encryption::cipher::LogCipher;
use crate::io::disk::encryption::key_file::{KeyFile, StoreKey, open_any};
use crate::io::disk::identity;
use crate::io::disk::identity::{IdentityError, IdentityFile, Lock, Use};
use crate::io::disk::layout;
use crate::io::disk::layout::{IDENTITY, LOCK, NOTE, directory_of, file_of, log_named, slot_named};
use crate::io::disk::regular_file;
use crate::io::disk::store_directory::{is_vacant, linked, usage};
use crate::server::persistence::{KEY_OF_STREAMING, key_in_environment};
use crate::storage::log::aligned::AlignedBuf;
use crate::storage::log::recovery::Files;
use crate::storage::log::{BLOCK_BYTES, DiskFault, LogId, NOTE_BYTES_MAX, SegmentHead, Slot, StoreId};

/// Why a directory cannot be looked at.
#[derive(Debug)]
pub enum Unusable {
    /// Another process uses it; its number, if it could be read.
    InUse(PathBuf, Option<u32>),
    /// It is encrypted, and there is no key.
    Locked(PathBuf),
    /// It is encrypted with another key, or the files with its own key are gone.
    WrongKey(PathBuf),
    /// Any other reason, in words.
    Other(String),
}

impl Unusable {
    /// Something is wrong with this file or folder.
    pub(super) fn at(path: &Path, why: impl fmt::Display) -> Self {
        Self::Other(format!("{}: {why}", path.display()))
    }
}

impl fmt::Display for Unusable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::InUse(path, Some(pid)) => {
                write!(f, "{} is in use by process {pid}; stop it first", path.display())
            }
            Self::InUse(path, None) => write!(f, "{} is in use by another process; stop it first", path.display()),
            Self::Locked(path) => {
                write!(f, "{} is encrypted; set {KEY_OF_STORE} in the environment to its key", path.display())
            }
            Self::WrongKey(path) => {
                write!(f, "{} is encrypted with another key than that of the environment", path.display())
            }
            Self::Other(why) => f.write_str(why),
        }
    }
}

impl std::error::Error for Unusable {}

impl From<IdentityError> for Unusable {
    fn from(untold: IdentityError) -> Self {
        match untold {
            IdentityError::Io(path, error) => Self::at(&path, error),
            IdentityError::Later(..) => Self::Other(untold.to_string()),
        }
    }
}

/// Something in a store that is not as it should be.
#[derive(Clone, Debug)]
pub struct Problem {
    /// What it is and where, for people.
    pub text: String,
    /// Something that was flushed is lost or has changed. Else it is foreign, or what a crash may leave behind.
    pub(super) is_damage: bool,
}

impl Problem {
    pub(super) fn damage(text: String) -> Self {
        Self { text, is_damage: true }
    }

    pub(super) fn note(text: String) -> Self {
        Self { text, is_damage: false }
    }
}

/// The directory of a store that no server has open.
#[derive(Debug)]
pub struct StoreDirectory {
    pub(super) path: PathBuf,
    pub(super) store: StoreId,
    /// In ascending order.
    pub(super) logs: Vec<LogId>,
    /// What is not as it should be around the segments.
    pub(super) oddities: Vec<Problem>,
    key: Option<StoreKey>,
    /// Keeps servers away.
    _lock: Option<Lock>,
}

impl StoreDirectory {
    /// Opens the directory for reading. Several readers may have it open at a time, but no server.
    ///
    /// # Errors
    /// It cannot be read, is in use, or is no store.
    pub fn open(path: &Path) -> Result<Self, Unusable> {
        let entries = list(path)?;
        Self::read(path, entries, lock(path)?, key_of_environment().as_slice())
    }

    /// As [`StoreDirectory::open`] with one of these keys, but a server may start meanwhile and change what is read.
    pub(in crate::cli) fn open_without_lock(path: &Path, keys: &[Secret]) -> Result<Self, Unusable> {
        Self::read(path, list(path)?, None, keys)
    }

    fn read(
        path: &Path,
        entries: Vec<(String, PathBuf)>,
        lock: Option<Lock>,
        keys: &[Secret],
    ) -> Result<Self, Unusable> {
        let (mut logs, mut oddities) = (Vec::new(), Vec::new());
        let foreign = |entry: PathBuf| Problem::note(format!("{}: not part of the store", entry.display()));
        for (name, entry) in entries {
            match log_named(&name).filter(|_| entry.is_dir()) {
                _ if log_named(&name).is_some() && linked::is_unreachable(&entry) => {}
                Some(log) => {
                    linked::check_owner(path, &entry).map_err(|why| Unusable::Other(why.to_string()))?;
                    logs.push(log);
                }
                None if layout::is_in_store(&name) || layout::is_beside_store(&name) => {}
                None => oddities.push(foreign(entry)),
            }
        }
        let mut told = Vec::new();
        for directory in std::iter::once(path.to_owned()).chain(logs.iter().map(|log| path.join(directory_of(*log)))) {
            told.push((directory.join(IDENTITY), identity::read(&directory)?));
        }
        let named = told.iter().find_map(|(_, told)| match told {
            IdentityFile::Sound(named) => Some(*named),
            IdentityFile::Damaged | IdentityFile::Missing => None,
        });
        let (store, count) = match named {
            Some(named) => (named.store, identity::most_logs(named, told.iter().map(|(_, told)| *told))),
            None => {
                let no_store = || Unusable::at(path, "there is no store in this directory");
                let store = by_segments(path, &logs)?.ok_or_else(no_store)?;
                let text = "which store this is can only be told from the heads of its segments";
                oddities.push(Problem::damage(text.to_owned()));
                (store, 0)
            }
        };
        let is_log = |log: &LogId| log.0 < count || count == 0 || !is_vacant(&path.join(directory_of(*log)), store);
        let (logs, vacant): (Vec<_>, Vec<_>) = logs.into_iter().partition(is_log);
        told.retain(|(file, _)| vacant.iter().all(|log| !file.starts_with(path.join(directory_of(*log)))));
        for (file, told) in told {
            let file = file.display();
            oddities.push(match told {
                IdentityFile::Sound(other) if other.store == store => continue,
                IdentityFile::Sound(_) => Problem::damage(format!("{file}: belongs to another store")),
                // A server that opens the store writes these anew.
                IdentityFile::Damaged => Problem::damage(format!("{file}: damaged")),
                IdentityFile::Missing => Problem::note(format!("{file}: missing")),
            });
        }
        for log in (0..count).map(LogId).filter(|log| !logs.contains(log)) {
            oddities.push(Problem::damage(format!("{}: a log is missing", path.join(directory_of(log)).display())));
        }
        for directory in logs.iter().map(|log| path.join(directory_of(*log))) {
            if usage::is_emptied(&directory).map_err(|why| Unusable::Other(why.to_string()))? {
                oddities.push(Problem::damage(format!("{}: all segments are missing", directory.display())));
            }
            let strangers = list(&directory)?;
            let strangers =
                strangers.into_iter().filter(|(name, _)| slot_named(name).is_none() && !layout::is_in_log(name));
            oddities.extend(strangers.map(|(_, entry)| foreign(entry)));
        }
        let key = if named.is_some_and(|named| named.is_encrypted) { Some(unlock(path, &logs, keys)?) } else { None };
        Ok(Self { path: path.to_owned(), store, logs, oddities, key, _lock: lock })
    }

    /// The directory of a log.
    #[must_use]
    pub(crate) fn path_of(&self, log: LogId) -> PathBuf {
        self.path.join(directory_of(log))
    }

    /// The files of a log. `on_read` is told how many bytes each read has brought.
    #[must_use]
    pub fn files<'a>(&self, log: LogId, on_read: &'a dyn Fn(u64)) -> SegmentFiles<'a> {
        let cipher = self.key.as_ref().map(|key| key.cipher(log));
        SegmentFiles { path: self.path_of(log), open: None, cipher, on_read }
    }
}

/// The variable of the environment with the key of a store.
const KEY_OF_STORE: &str = "LEAT_STORE_KEY";

/// The operator's key of an encrypted store, as the environment has it: under a name of its own, or the one that
/// nats-streaming-server knows.
pub(in crate::cli) fn key_of_environment() -> Option<Secret> {
    [KEY_OF_STORE, KEY_OF_STREAMING].into_iter().find_map(key_in_environment)
}

/// The key for a store that is written to. One that is there stays as it is, encrypted or not.
pub(super) fn key_for(store: &Path) -> Option<Secret> {
    let is_plain = store.join(IDENTITY).is_file() && KeyFile::read(store).is_ok_and(|file| file.is_none());
    key_of_environment().filter(|_| !is_plain)
}

/// The key of an encrypted store.
fn unlock(path: &Path, logs: &[LogId], keys: &[Secret]) -> Result<StoreKey, Unusable> {
    if keys.is_empty() {
        return Err(Unusable::Locked(path.to_owned()));
    }
    let read = |directory: PathBuf| KeyFile::read(&directory).map_err(|error| Unusable::at(&directory, error));
    let directories = logs.iter().map(|log| path.join(directory_of(*log))).chain([path.to_owned()]);
    let files = directories.map(read).collect::<Result<Vec<_>, _>>()?;
    let opened = keys.iter().find_map(|key| open_any(files.iter().flatten(), key));
    opened.map(|(key, _)| key).ok_or_else(|| Unusable::WrongKey(path.to_owned()))
}

/// Keeps servers away; other readers are welcome. `None` if no server has been here.
fn lock(path: &Path) -> Result<Option<Lock>, Unusable> {
    let place = path.join(LOCK);
    let unreadable = |error| Unusable::at(&place, error);
    let file = match regular_file::open_to_read(&place) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(unreadable(error)),
    };
    let lock = identity::lock(file, Use::Reading).map_err(unreadable)?;
    lock.map(Some).map_err(|holder| Unusable::InUse(path.to_owned(), holder))
}

/// Names and paths of what is in a directory, in order.
fn list(path: &Path) -> Result<Vec<(String, PathBuf)>, Unusable> {
    let named = |entry: fs::DirEntry| (entry.file_name().to_string_lossy().into_owned(), entry.path());
    let list = || fs::read_dir(path)?.map(|entry| entry.map(named)).collect::<io::Result<Vec<_>>>();
    let mut entries = list().map_err(|error| Unusable::at(path, error))?;
    entries.sort_unstable();
    Ok(entries)
}

/// Whose segments these are, if they agree.
fn by_segments(path: &Path, logs: &[LogId]) -> Result<Option<StoreId>, Unusable> {
    let mut store = None;
    for log in logs {
        let directory = path.join(directory_of(*log));
        let mut files = SegmentFiles { path: directory.clone(), open: None, cipher: None, on_read: &|_| {} };
        for (slot, _) in files.slots().map_err(|fault| Unusable::at(&directory, fault))? {
            let head = files.read(slot, 0, BLOCK_BYTES).ok().and_then(|block| SegmentHead::parse(&block).ok());
            match head.filter(|head| head.log == *log) {
                Some(head) if store.is_some_and(|store| store != head.store) => return Ok(None),
                Some(head) => store = Some(head.store),
                None => {}
            }
        }
    }
    Ok(store)
}

/// The files of a log, to be read only.
pub struct SegmentFiles<'a> {
    path: PathBuf,
    /// The file that was read last.
    open: Option<(Slot, File)>,
    cipher: Option<LogCipher>,
    on_read: &'a dyn Fn(u64),
}

impl SegmentFiles<'_> {
    fn file(&mut self, slot: Slot) -> io::Result<&File> {
        let file = match self.open.take() {
            Some((of, file)) if of == slot => file,
            _ => regular_file::open_to_read(&self.path.join(file_of(slot)))?,
        };
        Ok(&self.open.insert((slot, file)).1)
    }

    fn read_at(&mut self, slot: Slot, offset: u32, bytes: usize) -> io::Result<AlignedBuf> {
        let file = self.file(slot)?;
        // A broken batch may claim to be larger than its file.
        let rest = file.metadata()?.len().saturating_sub(offset.into());
        let mut buffer = AlignedBuf::zeroed(bytes.min(usize::try_from(rest).unwrap_or(usize::MAX)));
        let mut filled = 0;
        while filled < buffer.len() {
            match file.read_at(&mut buffer[filled..], u64::from(offset) + filled as u64) {
                Ok(0) => break,
                Ok(count) => filled += count,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        buffer.truncate(filled);
        if let Some(cipher) = &self.cipher {
            cipher.decrypt(slot, offset.into(), &mut buffer);
        }
        Ok(buffer)
    }
}

impl Files for SegmentFiles<'_> {
    fn slots(&mut self) -> Result<Vec<(Slot, u64)>, DiskFault> {
        let list = || {
            let mut slots = Vec::new();
            for entry in fs::read_dir(&self.path)? {
                let entry = entry?;
                if let Some(slot) = entry.file_name().to_str().and_then(slot_named) {
                    slots.push((slot, entry.metadata()?.len()));
                }
            }
            slots.sort_unstable();
            Ok(slots)
        };
        list().map_err(|error| DiskFault::of(&error))
    }

    fn read(&mut self, slot: Slot, offset: u32, bytes: usize) -> Result<AlignedBuf, DiskFault> {
        let read = self.read_at(slot, offset, bytes).map_err(|error| DiskFault::of(&error))?;
        (self.on_read)(read.len() as u64);
        Ok(read)
    }

    fn note(&mut self) -> Result<Option<Vec<u8>>, DiskFault> {
        regular_file::read(&self.path.join(NOTE), NOTE_BYTES_MAX).map_err(|error| DiskFault::of(&error))
    }

    /// Nothing is acknowledged here that would have to be proven.
    fn flush(&mut self, _: Slot) -> Result<(), DiskFault> {
        Ok(())
    }
}
