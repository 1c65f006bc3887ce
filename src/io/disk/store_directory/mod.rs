//! The directory of a store: what it is, who uses it, and what in it is missing or does not belong there.
//!
//! Names are those of `layout`.
//!
//! A new store is made in an order that a crash can cut anywhere: directories first, then the copies, then
//! `store.json`. Afterwards any of the copies is enough to open it; one that is damaged or gone is written anew and
//! told of. A missing log is no reason to begin an empty one: the store is not opened. `unlocking` finds the key of an
//! encrypted store, `growth` adds logs, `data_dirs` chooses their disks, `linked` guards those that lie elsewhere, and
//! `usage` remembers which have been written to.

mod data_dirs;
mod growth;
pub(crate) mod linked;
mod unlocking;
pub(crate) mod usage;

use std::fmt;
use std::fs::{self, DirBuilder, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use self::data_dirs::DataDirs;
pub(crate) use self::growth::is_vacant;
use self::unlocking::Unlocked;
use crate::host::predecessor::{UNTIL_DRAINED, tried_while};
use crate::io::disk::encryption::Keys;
use crate::io::disk::identity::{self, Identity, IdentityError, IdentityFile, Lock, Named, Use};
use crate::io::disk::layout::{
    self, IDENTITY, IMPORTED, KEY, LOCK, LOSSES, NOTE, OWNER, directory_of, log_named, slot_named,
};
use crate::io::disk::log_directory::LogDirectory;
use crate::io::disk::regular_file;
use crate::io::disk::regular_file::flush_directory;
use crate::storage::log::{Format, LogId, StoreId};

/// Only the owner has access to the directories of a store.
pub(crate) const DIRECTORY_MODE: u32 = 0o700;

/// A store that this process has for itself.
#[derive(Debug)]
pub struct StoreDirectory {
    path: PathBuf,
    named: Named,
    unlocked: Option<Unlocked>,
    data_dirs: DataDirs,
    logs: Vec<LogDirectory>,
    oddities: Vec<Oddity>,
    /// Of the store and of its linked logs. Held as long as this value lives.
    locks: Vec<Lock>,
}

/// Something in a store's directory that is not as it should be. The store works all the same.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Oddity {
    /// This does not belong here. It is left alone.
    Foreign(PathBuf),
    /// This copy of the store's identity was damaged or gone; it has been written anew from another one.
    Rewritten(PathBuf),
    /// The directory of this log has no segment, although it has or may have been written to. It begins anew.
    Emptied(PathBuf),
    /// The store goes on with so many logs, which are fewer than it should have, for this reason.
    TooFewLogs(u16, String),
    /// So many logs lie in none of the data directories.
    Outside(usize),
}

impl fmt::Display for Oddity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Foreign(path) => write!(f, "{} is not part of the store", path.display()),
            Self::Rewritten(path) => {
                write!(f, "{} was damaged or missing and has been written anew from a copy", path.display())
            }
            Self::Emptied(path) => write!(
                f,
                "{} is empty: this server begins that log anew, without whatever it may have had; if its disk is only \
                 not mounted, stop the server and mount it",
                path.display()
            ),
            Self::TooFewLogs(logs, why) => write!(f, "the number of logs stays at {logs} until the next start: {why}"),
            Self::Outside(logs) => write!(f, "data_dirs moves no log: the store keeps {logs} in other directories"),
        }
    }
}

/// Why a store cannot be used.
#[derive(Debug)]
pub enum Unusable {
    /// Something could not be read, written or made.
    Io(PathBuf, io::Error),
    /// Its path names something else, such as a file.
    NotDirectory(PathBuf),
    /// Another process uses it; its number, if it could be read.
    InUse(PathBuf, Option<u32>),
    /// It was written by a later version.
    Later(String),
    /// A log is missing.
    MissingLog(PathBuf),
    /// A log is a link to this place, where it is not.
    Unreachable(PathBuf, PathBuf),
    /// A log is a link to one of the store in this other directory.
    OtherOwner(PathBuf, PathBuf),
    /// A log in a data directory is of the store in this directory, which has no link to it.
    Unlinked(PathBuf, PathBuf),
    /// A log in a data directory names this directory as its store's, and there is no store.
    Orphan(PathBuf, PathBuf),
    /// A log is a link that leads to none, and lies in this place of a data directory.
    Moved(PathBuf, PathBuf),
    /// A data directory.
    DataDir(PathBuf, io::Error),
    /// There are logs, but nothing says which store they belong to.
    Nameless(PathBuf),
    /// A log of another store is among its logs.
    OtherStore(PathBuf),
    /// Something else has the name that a new log needs.
    InTheWay(PathBuf),
    /// It is encrypted, and there is no key.
    Locked(PathBuf),
    /// It is encrypted with another key.
    WrongKey(PathBuf),
    /// It is encrypted, and all files with its own key are gone.
    KeyLost(PathBuf),
}

impl fmt::Display for Unusable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Io(path, error) => write!(f, "{}: {error}", path.display()),
            Self::NotDirectory(path) => write!(f, "storage directory is not a directory: {}", path.display()),
            Self::InUse(path, Some(pid)) => write!(f, "{} is in use by process {pid}", path.display()),
            Self::InUse(path, None) => write!(f, "{} is in use by another process", path.display()),
            Self::Later(what) => f.write_str(what),
            Self::MissingLog(path) => write!(f, "{} is missing", path.display()),
            Self::Unreachable(path, target) => {
                write!(f, "{} is missing: it lies in {}; is that disk mounted?", path.display(), target.display())
            }
            Self::OtherOwner(path, owner) => write!(
                f,
                "{} is a link to a log of the store in {}; copy a store with `cp -aL`, or if it has moved, remove the file \
                 `{OWNER}` of each such log",
                path.display(),
                owner.display()
            ),
            Self::Unlinked(path, store) => write!(
                f,
                "{} is a log of the store in {}, which has no link to it; restore the link, or move the log out of \
                 the data directory",
                path.display(),
                store.display()
            ),
            Self::Orphan(path, store) => write!(
                f,
                "{} is a log of the store in {}, which has no link to it; mount or restore that store, or remove the \
                 log if no store needs its messages",
                path.display(),
                store.display()
            ),
            Self::Moved(link, log) => {
                let (link, log) = (link.to_string_lossy(), log.to_string_lossy());
                // No path has a byte of zero, which alone cannot be quoted.
                let command = shlex::try_join(["ln", "-sfn", &*log, &*link]).unwrap_or_default();
                write!(f, "{link} is a link to where its log no longer is; repair it with: {command}")
            }
            Self::DataDir(path, error) => write!(f, "data directory {}: {error}", path.display()),
            Self::Nameless(path) => {
                write!(f, "{} has logs, but {IDENTITY} and all copies of it are damaged or missing", path.display())
            }
            Self::OtherStore(path) => write!(f, "{} belongs to another store", path.display()),
            Self::InTheWay(path) => write!(f, "{} is in the way of a new log", path.display()),
            Self::Locked(path) => write!(f, "{} is encrypted, and no key is given", path.display()),
            Self::WrongKey(path) => write!(f, "{} is encrypted with another key than the one given", path.display()),
            Self::KeyLost(path) => {
                write!(f, "{} is encrypted, and {KEY} and all copies of it are damaged or missing", path.display())
            }
        }
    }
}

impl std::error::Error for Unusable {}

impl From<IdentityError> for Unusable {
    fn from(untold: IdentityError) -> Self {
        match untold {
            IdentityError::Io(path, error) => Self::Io(path, error),
            IdentityError::Later(..) => Self::Later(untold.to_string()),
        }
    }
}

impl StoreDirectory {
    /// Opens the store in a directory, or makes one there with so many `logs` if there is none.
    ///
    /// # Errors
    /// Why not. What is there is as it was before.
    pub fn open(path: &Path, logs: u16) -> Result<Self, Unusable> {
        Self::open_with(path, logs, &Keys::default())
    }

    /// As [`StoreDirectory::open`], with the keys of an encrypted store. One that is not encrypted will be.
    ///
    /// # Errors
    /// As [`StoreDirectory::open`].
    pub(crate) fn open_with(path: &Path, logs: u16, keys: &Keys) -> Result<Self, Unusable> {
        Self::open_on(path, logs, &[], keys)
    }

    /// As [`StoreDirectory::open_with`]. New logs are dealt over `data_dirs`, if there are any.
    fn open_on(path: &Path, logs: u16, data_dirs: &[PathBuf], keys: &Keys) -> Result<Self, Unusable> {
        create_directory(path)?;
        let mut locks = vec![lock(path)?];
        let data_dirs = DataDirs::open(path, data_dirs)?;
        let present = present_logs(path)?;
        let main = identity::read(path)?;
        let mut copies = Vec::new();
        for log in &present {
            let directory = log_path(path, *log);
            copies.push((directory.clone(), identity::read(&directory)?));
        }
        let from_copies = copies.iter().find_map(|(_, told)| told.sound());
        data_dirs.check_links(main.sound().or(from_copies).map(|named| named.store))?;
        // Only the copies of logs that have compressed runs say so.
        let in_copy = copies.iter().filter_map(|(_, told)| Some(told.sound()?.format)).max().unwrap_or_default();
        let latest = |named: Named| Named {
            format: named.format.max(in_copy),
            logs: identity::most_logs(named, copies.iter().map(|(_, told)| *told)),
            ..named
        };
        let mut oddities = Vec::new();
        let named = match (main, from_copies) {
            (IdentityFile::Sound(named), _) => latest(named),
            (IdentityFile::Damaged | IdentityFile::Missing, Some(named)) => {
                let named = latest(named);
                whole(path, &copies, named)?;
                Identity::new(named).write(path)?;
                oddities.push(Oddity::Rewritten(path.join(IDENTITY)));
                named
            }
            (IdentityFile::Damaged | IdentityFile::Missing, None) => {
                if let Some((directory, _)) = copies.iter().find(|(directory, _)| !directory.is_dir()) {
                    return Err(unreachable(directory));
                }
                let mut used = copies.iter().map(|(directory, _)| was_used(directory));
                if main == IdentityFile::Damaged || used.try_fold(false, |any, has| Ok::<_, Unusable>(any | has?))? {
                    return Err(Unusable::Nameless(path.to_owned()));
                }
                let named = create(path, logs, &data_dirs)?;
                let told = (0..named.logs).map(|log| (log_path(path, log), IdentityFile::Sound(named)));
                copies = told.collect();
                named
            }
        };
        whole(path, &copies, named)?;
        copies.retain(|(directory, _)| number_of(directory).is_some_and(|log| log < named.logs));
        for (directory, _) in &copies {
            locks.extend(linked::claim(path, directory)?);
        }
        let unlocked = unlocking::unlock(path, named, &copies, keys)?;
        let named = Named { is_encrypted: unlocked.is_some(), ..named };
        for (directory, told) in &copies {
            let is_emptied = *told == IdentityFile::Missing && !was_used(directory)? || usage::is_emptied(directory)?;
            if is_emptied {
                // It comes first: with its identity and without its mark, the log looks like one that has never been written.
                regular_file::replace(directory, LOSSES, b"")
                    .map_err(|error| Unusable::Io(directory.clone(), error))?;
                oddities.push(Oddity::Emptied(directory.clone()));
            }
            if told.sound().is_none() {
                Identity::new(named).write(directory)?;
                oddities.extend((!is_emptied).then(|| Oddity::Rewritten(directory.join(IDENTITY))));
            }
        }
        usage::review(path, named.logs)?;
        let mut store = Self { path: path.to_owned(), named, unlocked, data_dirs, logs: Vec::new(), oddities, locks };
        store.logs = (0..named.logs).map(|log| store.open_log(log)).collect::<Result<_, _>>()?;
        if let Some(unlocked) = store.unlocked.as_mut().filter(|unlocked| unlocked.file.has_plain) {
            unlocked.encrypt_plain(path, &store.logs, named.store)?;
        }
        store.update_identities()?;
        growth::clear_vacant(path, named)?;
        foreign(path, named, &store.data_dirs, &mut store.oddities)?;
        Ok(store)
    }

    fn open_log(&self, log: u16) -> Result<LogDirectory, Unusable> {
        let path = log_path(&self.path, log);
        let directory = LogDirectory::open(&path).map_err(|error| Unusable::Io(path, error))?;
        Ok(directory.with_cipher(self.unlocked.as_ref().map(|unlocked| unlocked.key.cipher(LogId(log)))))
    }

    fn update_identities(&self) -> Result<(), IdentityError> {
        let mut directories = [&*self.path].into_iter().chain(self.logs.iter().map(LogDirectory::path));
        directories.try_for_each(|directory| identity::update(directory, self.named.logs))
    }

    /// As [`StoreDirectory::open_on`], but waits while a process that is ending still uses the store. `waiting` is told
    /// why, if it has to.
    ///
    /// # Errors
    /// As [`StoreDirectory::open`].
    pub(crate) fn open_with_retries(
        path: &Path,
        logs: u16,
        data_dirs: &[PathBuf],
        keys: &Keys,
        waiting: impl FnOnce(&Unusable),
    ) -> Result<Self, Unusable> {
        let is_in_use = |error: &Unusable| matches!(error, Unusable::InUse(..));
        match Self::open_on(path, logs, data_dirs, keys) {
            Err(error) if is_in_use(&error) => waiting(&error),
            outcome => return outcome,
        }
        tried_while(UNTIL_DRAINED, is_in_use, || Self::open_on(path, logs, data_dirs, keys))
    }

    /// Whether there is a store in a directory, or what damage has left of one.
    pub(crate) fn exists(path: &Path) -> bool {
        let is_named = |directory: &Path| directory.join(IDENTITY).is_file();
        let mut logs = present_logs(path).unwrap_or_default().into_iter().map(|log| log_path(path, log));
        is_named(path) || logs.any(|log| is_named(&log) || was_used(&log).unwrap_or(true))
    }

    /// The store's name.
    #[must_use]
    pub fn id(&self) -> StoreId {
        self.named.store
    }

    /// The directory of each log.
    #[must_use]
    pub(crate) fn logs(&self) -> &[LogDirectory] {
        &self.logs
    }

    /// The directory of a log, if the store has it.
    #[must_use]
    pub fn log(&self, id: LogId) -> Option<&LogDirectory> {
        self.logs.get(usize::from(id.0))
    }

    /// Whether every user of the machine may enter both the store's directory and that of a log. The former alone may
    /// be a mount point, and gives no access to messages.
    pub(crate) fn is_world_accessible(&self) -> bool {
        let is_open = |path: &Path| fs::metadata(path).is_ok_and(|found| found.mode() & libc::S_IXOTH != 0);
        self.logs.iter().any(|log| log.path().ancestors().take(2).all(is_open))
    }

    /// What is not as it should be.
    #[must_use]
    pub fn oddities(&self) -> &[Oddity] {
        &self.oddities
    }
}

/// Makes the directory of a store, if there is none.
pub(crate) fn create_directory(path: &Path) -> Result<(), Unusable> {
    if !path.is_dir() {
        DirBuilder::new().recursive(true).mode(DIRECTORY_MODE).create(path).map_err(|error| match error.kind() {
            io::ErrorKind::AlreadyExists | io::ErrorKind::NotADirectory => Unusable::NotDirectory(path.to_owned()),
            _ => Unusable::Io(path.to_owned(), error),
        })?;
        let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
        flush_directory(parent).map_err(|error| Unusable::Io(parent.to_owned(), error))?;
    }
    Ok(())
}

/// Makes a new store. Until the last step there is none.
fn create(path: &Path, logs: u16, data_dirs: &DataDirs) -> Result<Named, Unusable> {
    usage::review(path, 0)?;
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes).map_err(|error| Unusable::Io(path.to_owned(), io::Error::other(error)))?;
    let (dealt, _) = data_dirs.deal(0, logs, |_| u64::MAX);
    let named = Named { store: StoreId(bytes), logs: dealt.len() as u16, is_encrypted: false, format: Format::Plain };
    let mut locks = Vec::new();
    for (log, dir) in (0..).map(|log| log_path(path, log)).zip(dealt) {
        if let Err(error) = data_dirs.create_log(&log, dir, named.store) {
            // Without an identity, a link whose directory is cleared away could not be told from the loss of a disk.
            (0..named.logs).try_for_each(|log| linked::discard(path, &log_path(path, log), named.store))?;
            return Err(error);
        }
        locks.extend(linked::claim(path, &log)?);
    }
    let identity = Identity::new(named);
    for log in 0..named.logs {
        identity.write(&log_path(path, log))?;
    }
    identity.write(path)?;
    Ok(named)
}

/// All logs are there, and none of them is another store's.
fn whole(path: &Path, copies: &[(PathBuf, IdentityFile)], named: Named) -> Result<(), Unusable> {
    for log in 0..named.logs {
        let directory = log_path(path, log);
        match copies.iter().find(|(copy, _)| *copy == directory) {
            None => return Err(Unusable::MissingLog(directory)),
            Some((_, IdentityFile::Sound(other))) if other.store != named.store => {
                return Err(Unusable::OtherStore(directory));
            }
            Some(_) if linked::is_unreachable(&directory) => return Err(unreachable(&directory)),
            Some(_) => linked::check_owner(path, &directory)?,
        }
    }
    Ok(())
}

fn unreachable(link: &Path) -> Unusable {
    Unusable::Unreachable(link.to_owned(), link.read_link().unwrap_or_default())
}

fn canonical(path: &Path) -> Result<PathBuf, Unusable> {
    path.canonicalize().map_err(|error| Unusable::Io(path.to_owned(), error))
}

fn log_path(path: &Path, log: u16) -> PathBuf {
    path.join(directory_of(LogId(log)))
}

/// The number of the log that has that directory, if it is one's.
fn number_of(directory: &Path) -> Option<u16> {
    log_named(directory.file_name()?.to_str()?).map(|log| log.0)
}

fn entries(path: &Path) -> Result<Vec<PathBuf>, Unusable> {
    let list = || fs::read_dir(path)?.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>();
    let mut entries = list().map_err(|error| Unusable::Io(path.to_owned(), error))?;
    entries.sort();
    Ok(entries)
}

/// Links that lead nowhere are among them.
fn present_logs(path: &Path) -> Result<Vec<u16>, Unusable> {
    Ok(entries(path)?
        .iter()
        .filter(|entry| entry.is_dir() || entry.is_symlink())
        .filter_map(|entry| number_of(entry))
        .collect())
}

/// Whether an entry has a name of that kind.
fn has_name(entry: &Path, is_of_kind: impl FnOnce(&str) -> bool) -> bool {
    entry.file_name().and_then(|name| name.to_str()).is_some_and(is_of_kind)
}

fn is_segment(entry: &Path) -> bool {
    has_name(entry, |name| slot_named(name).is_some()) && entry.is_file()
}

/// Whether something was ever written to a log.
fn was_used(directory: &Path) -> Result<bool, Unusable> {
    Ok(entries(directory)?.iter().any(|entry| is_segment(entry) || has_name(entry, |name| name == NOTE)))
}

/// What is in the directories and belongs to nobody.
fn foreign(path: &Path, named: Named, data_dirs: &DataDirs, oddities: &mut Vec<Oddity>) -> Result<(), Unusable> {
    // An imported store shares its directory with the files that it was made from.
    let is_shared = path.join(IMPORTED).exists();
    for entry in entries(path)? {
        match number_of(&entry).filter(|log| *log < named.logs && entry.is_dir()) {
            Some(_) => {
                let strangers = entries(&entry)?.into_iter();
                let strangers = strangers.filter(|entry| !is_segment(entry) && !has_name(entry, layout::is_in_log));
                oddities.extend(strangers.map(Oddity::Foreign));
            }
            None if is_shared || has_name(&entry, layout::is_in_store) || has_name(&entry, layout::is_beside_store) => {
            }
            None if is_vacant(&entry, named.store) || data_dirs.lie_in(&entry) => {}
            None => oddities.push(Oddity::Foreign(entry)),
        }
    }
    Ok(())
}

/// Takes the store for this process.
pub(crate) fn lock(path: &Path) -> Result<Lock, Unusable> {
    let place = path.join(LOCK);
    let take = || {
        let mut options = OpenOptions::new();
        let file = regular_file::open(options.read(true).write(true).create(true).truncate(false), 0, &place)?;
        let lock = match identity::lock(file, Use::Alone)? {
            Ok(lock) => lock,
            Err(holder) => return Ok(Err(holder)),
        };
        let mut file = lock.file();
        file.set_len(0)?;
        // On a full disk it stays empty.
        let _ = writeln!(file, "{}", std::process::id());
        Ok(Ok(lock))
    };
    take().map_err(|error| Unusable::Io(place.clone(), error))?.map_err(|pid| Unusable::InUse(path.to_owned(), pid))
}

#[cfg(test)]
mod tests;
