//! Which store a directory holds, by the files that say so, and who uses it.

use std::fmt;
use std::fs::{File, TryLockError};
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use serde::{Deserialize, Serialize};

use super::layout::{IDENTITY, ON_ITS_WAY};
use super::regular_file::{self, is_disk_full};
use crate::storage::log::{Format, StoreId};

/// No identity is longer.
const IDENTITY_BYTES_MAX: usize = 4096;
/// The numbers of formats: what the logs may hold, and whether the store is encrypted. The last that fits is written.
const FORMATS: [(u32, Format, bool); 12] = [
    // The earlier formats. Their records are a subset of today's: no NAK delays, candidates for removal, long ranges in sets
    // of sequence numbers, marks of damage or transactions of several kinds, coarser TTLs, and the first version of removals.
    (1, Format::Plain, false),
    (2, Format::Plain, true),
    // Today's.
    (3, Format::Plain, false),
    (4, Format::Plain, true),
    (5, Format::Compressed, false),
    (6, Format::Compressed, true),
    (7, Format::Replicated, false),
    (8, Format::Replicated, true),
    (9, Format::Lineages, false),
    (10, Format::Lineages, true),
    (11, Format::Tiered, false),
    (12, Format::Tiered, true),
];

/// Which store this is, as its files say.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Identity {
    format: u32,
    /// The [`StoreId`], in hexadecimal digits.
    store: String,
    logs: u16,
    /// CRC-32 of the fields above as text, with a space between each two. The same in all formats.
    checksum: u32,
}

/// Which store a directory holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Named {
    pub(crate) store: StoreId,
    /// How many logs it has.
    pub(crate) logs: u16,
    /// Its segments are encrypted, see [`super::encryption`].
    pub(crate) is_encrypted: bool,
    /// What its logs may hold.
    pub(crate) format: Format,
}

/// What a file says of the identity.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum IdentityFile {
    /// The store.
    Sound(Named),
    /// Nothing that makes sense.
    Damaged,
    /// It is not there.
    Missing,
}

impl IdentityFile {
    pub(crate) fn sound(self) -> Option<Named> {
        if let Self::Sound(named) = self { Some(named) } else { None }
    }
}

/// Why an identity cannot be told.
#[derive(Debug)]
pub(crate) enum IdentityError {
    /// The file cannot be read.
    Io(PathBuf, io::Error),
    /// It was written by a later version, in this format.
    Later(PathBuf, u32),
}

impl fmt::Display for IdentityError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Io(path, error) => write!(f, "{}: {error}", path.display()),
            Self::Later(path, format) => {
                let [.., (latest, ..)] = FORMATS;
                let path = path.display();
                write!(f, "{path}: format {format} is later than {latest}, which this version knows; upgrade Leat")
            }
        }
    }
}

impl Identity {
    pub(crate) fn new(Named { store, logs, is_encrypted, format }: Named) -> Self {
        let row = FORMATS.into_iter().rfind(|&(_, holds, encrypts)| (holds, encrypts) == (format, is_encrypted));
        let (format, ..) = row.expect("each format has its numbers");
        let mut identity = Self { format, store: data_encoding::HEXLOWER.encode(&store.0), logs, checksum: 0 };
        identity.checksum = identity.sum();
        identity
    }

    fn sum(&self) -> u32 {
        crc32fast::hash(format!("{} {} {}", self.format, self.store, self.logs).as_bytes())
    }

    fn text(&self) -> Vec<u8> {
        [serde_json::to_vec(self).expect("plain strings and numbers always serialise"), b"\n".to_vec()].concat()
    }

    /// Writes it to a directory.
    pub(crate) fn write(&self, directory: &Path) -> Result<(), IdentityError> {
        regular_file::replace(directory, IDENTITY, &self.text())
            .map_err(|error| IdentityError::Io(directory.join(format!("{IDENTITY}{ON_ITS_WAY}")), error))
    }
}

/// Reads the identity in a directory.
///
/// # Errors
/// When it cannot be told what it says.
pub(crate) fn read(directory: &Path) -> Result<IdentityFile, IdentityError> {
    let path = directory.join(IDENTITY);
    let text = match regular_file::read(&path, IDENTITY_BYTES_MAX) {
        Ok(Some(text)) => text,
        Ok(None) => return Ok(IdentityFile::Missing),
        Err(error) => return Err(IdentityError::Io(path, error)),
    };
    let Ok(identity) = serde_json::from_slice::<Identity>(&text) else { return Ok(IdentityFile::Damaged) };
    if identity.checksum != identity.sum() {
        return Ok(IdentityFile::Damaged);
    }
    let row = FORMATS.into_iter().find(|(number, ..)| *number == identity.format);
    let (_, format, is_encrypted) = row.ok_or(IdentityError::Later(path, identity.format))?;
    let id = data_encoding::HEXLOWER.decode(identity.store.as_bytes()).ok().and_then(|id| id.try_into().ok());
    let named = |id| IdentityFile::Sound(Named { store: StoreId(id), logs: identity.logs, is_encrypted, format });
    Ok(id.map_or(IdentityFile::Damaged, named))
}

/// How many logs a store has by these of its files. Each may be from before logs were added.
pub(crate) fn most_logs(named: Named, files: impl Iterator<Item = IdentityFile>) -> u16 {
    let of_store = files.filter_map(IdentityFile::sound).filter(|other| other.store == named.store);
    of_store.map(|other| other.logs).fold(named.logs, u16::max)
}

/// Gives a sound identity this number of logs. One of an earlier format gets the current one, so that earlier versions
/// refuse the store instead of taking newer records for damage. On a full disk both are left for a later start: the store
/// has to open to be emptied.
///
/// # Errors
/// When the file cannot be read or written.
pub(crate) fn update(directory: &Path, logs: u16) -> Result<(), IdentityError> {
    let IdentityFile::Sound(named) = read(directory)? else { return Ok(()) };
    let (path, current) = (directory.join(IDENTITY), Identity::new(Named { logs, ..named }));
    let text = regular_file::read(&path, IDENTITY_BYTES_MAX).map_err(|error| IdentityError::Io(path, error))?;
    if text.is_some_and(|text| serde_json::from_slice::<Identity>(&text).is_ok_and(|found| found == current)) {
        return Ok(());
    }
    match current.write(directory) {
        Err(IdentityError::Io(_, error)) if is_disk_full(&error) => Ok(()),
        written => written,
    }
}

/// Gives the store of the log in `directory` at least this format. Every version refuses a store of which any
/// identity has a later format, so the log's copy is enough. On a full disk the store's own is.
///
/// # Errors
/// When a file cannot be read or written, or neither is sound.
pub(crate) fn allow(directory: &Path, format: Format) -> Result<(), IdentityError> {
    /// The logs of a store share its identity, and the name under which a new one is on its way.
    static WRITING: Mutex<()> = Mutex::new(());
    let _alone = WRITING.lock().unwrap_or_else(PoisonError::into_inner);
    let directories = [directory.parent().unwrap_or(directory), directory];
    let found = [read(directories[0])?, read(directories[1])?];
    let sound = found.into_iter().filter_map(IdentityFile::sound);
    let format = sound.clone().map(|named| named.format).fold(format, Format::max);
    let named = sound.clone().next();
    let named = named.ok_or_else(|| IdentityError::Io(directory.join(IDENTITY), io::ErrorKind::InvalidData.into()))?;
    let raised = Named { format, ..named };
    let raise = |directory: &Path, found: IdentityFile| match found {
        // Whoever wrote it may not have got as far as this flush, which takes no space.
        IdentityFile::Sound(named) if named == raised => {
            regular_file::flush_directory(directory).map_err(|error| IdentityError::Io(directory.to_owned(), error))
        }
        _ => Identity::new(raised).write(directory),
    };
    // If a crash tears that, it is written anew from a copy.
    let in_place = |error| {
        let has_both = found.iter().all(|file| file.sound().is_some());
        let overwrite = || regular_file::overwrite(&directories[0].join(IDENTITY), &Identity::new(raised).text());
        if has_both && overwrite().is_ok() { Ok(()) } else { Err(error) }
    };
    let of_store = raise(directories[0], found[0]).or_else(in_place);
    match raise(directories[1], found[1]) {
        // A log that waited for room for its copy could not be emptied either.
        Err(IdentityError::Io(_, error)) if is_disk_full(&error) => of_store,
        outcome => outcome,
    }
}

/// How a store is used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Use {
    /// By one alone.
    Alone,
    /// To read it, beside others who do.
    Reading,
}

/// The use of a store, until this is dropped.
#[derive(Debug)]
pub(crate) struct Lock(File);

impl Lock {
    /// The file that is locked.
    pub(crate) fn file(&self) -> &File {
        &self.0
    }
}

impl Drop for Lock {
    /// Closing the file is not enough: a child process has a copy of the descriptor until it calls exec, and the lock
    /// would last as long.
    fn drop(&mut self) {
        let _ = self.0.unlock();
    }
}

/// Takes the store for this process by the lock's file. If somebody else has it: the number of that process, if it
/// could be read.
///
/// # Errors
/// When the file cannot be locked.
pub(crate) fn lock(file: File, how: Use) -> io::Result<Result<Lock, Option<u32>>> {
    match if how == Use::Alone { file.try_lock() } else { file.try_lock_shared() } {
        Ok(()) => return Ok(Ok(Lock(file))),
        Err(TryLockError::Error(error)) => return Err(error),
        Err(TryLockError::WouldBlock) => {}
    }
    let mut holder = String::new();
    // It may be gone by now, or have written nothing: then nobody is named.
    let _ = file.take(IDENTITY_BYTES_MAX as u64).read_to_string(&mut holder);
    Ok(Err(holder.trim().parse().ok()))
}

/// Locks a file for this process alone, as soon as nobody else has it locked.
///
/// # Errors
/// When the file cannot be locked.
pub(crate) fn lock_when_free(file: File) -> io::Result<Lock> {
    while let Err(error) = file.lock() {
        if error.kind() != io::ErrorKind::Interrupted {
            return Err(error);
        }
    }
    Ok(Lock(file))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    /// As a child process has one that has not called exec yet.
    #[test]
    fn a_copy_of_the_descriptor_does_not_keep_the_lock() {
        let dir = tempfile::tempdir().unwrap();
        let open = || File::options().read(true).write(true).create(true).truncate(false).open(dir.path().join("lock"));
        for how in [Use::Alone, Use::Reading] {
            let file = open().unwrap();
            let copy = file.try_clone().unwrap();
            let taken = lock(file, how).unwrap().unwrap();
            assert_eq!(lock(open().unwrap(), Use::Alone).unwrap().unwrap_err(), None, "{how:?}");
            drop(taken);
            assert!(lock(open().unwrap(), Use::Alone).unwrap().is_ok(), "{how:?}");
            drop(copy);
        }
    }

    /// Each bit of an identity counts.
    #[test]
    fn a_flipped_bit_is_noticed() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(read(dir.path()).unwrap(), IdentityFile::Missing);
        let named = |is_encrypted| Named { store: StoreId([0xA5; 16]), logs: 4, is_encrypted, format: Format::Plain };
        for is_encrypted in [true, false] {
            Identity::new(named(is_encrypted)).write(dir.path()).unwrap();
            assert_eq!(read(dir.path()).unwrap(), IdentityFile::Sound(named(is_encrypted)));
        }
        let sound = fs::read(dir.path().join(IDENTITY)).unwrap();
        // The newline at the end says nothing.
        for bit in 0..(sound.len() - 1) * 8 {
            let mut flipped = sound.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            fs::write(dir.path().join(IDENTITY), &flipped).unwrap();
            assert_eq!(read(dir.path()).unwrap(), IdentityFile::Damaged, "bit {bit}");
        }
        for length in 0..sound.len() - 1 {
            fs::write(dir.path().join(IDENTITY), &sound[..length]).unwrap();
            assert_eq!(read(dir.path()).unwrap(), IdentityFile::Damaged, "{length} bytes");
        }
    }

    #[test]
    fn earlier_formats_are_read_and_raised() {
        let dir = tempfile::tempdir().unwrap();
        for (format, is_encrypted, raised) in [(1, false, 3), (2, true, 4)] {
            let named = Named { store: StoreId([1; 16]), logs: 3, is_encrypted, format: Format::Plain };
            let mut earlier = Identity { format, ..Identity::new(named) };
            earlier.checksum = earlier.sum();
            earlier.write(dir.path()).unwrap();
            update(dir.path(), named.logs).unwrap();
            assert_eq!(read(dir.path()).unwrap(), IdentityFile::Sound(named));
            let text = fs::read_to_string(dir.path().join(IDENTITY)).unwrap();
            assert!(text.starts_with(&format!("{{\"format\":{raised},")), "{text}");
        }
    }

    /// A directory in the way of the new file stands for a disk without room for it.
    #[test]
    fn a_format_that_a_store_has_is_not_written_again() {
        let dir = tempfile::tempdir().unwrap();
        let log = dir.path().join("log-000");
        fs::create_dir(&log).unwrap();
        Identity::new(Named { store: StoreId([1; 16]), logs: 1, is_encrypted: false, format: Format::Plain })
            .write(dir.path())
            .unwrap();
        allow(&log, Format::Compressed).unwrap();
        [dir.path(), &log].iter().for_each(|directory| fs::create_dir(directory.join("store.json.new")).unwrap());
        allow(&log, Format::Compressed).unwrap();
        assert!(allow(&log, Format::Replicated).is_err());
        assert_eq!(read(dir.path()).unwrap().sound().unwrap().format, Format::Replicated, "in its place");
    }

    #[test]
    fn the_format_with_compression_stays() {
        let dir = tempfile::tempdir().unwrap();
        let log = dir.path().join("log-000");
        fs::create_dir(&log).unwrap();
        for (is_encrypted, format) in [(false, 5), (true, 6)] {
            let named = Named { store: StoreId([1; 16]), logs: 1, is_encrypted, format: Format::Plain };
            Identity::new(named).write(dir.path()).unwrap();
            allow(&log, Format::Compressed).unwrap();
            for directory in [dir.path(), &log] {
                update(directory, named.logs).unwrap();
                assert_eq!(
                    read(directory).unwrap(),
                    IdentityFile::Sound(Named { format: Format::Compressed, ..named })
                );
                let text = fs::read_to_string(directory.join(IDENTITY)).unwrap();
                assert!(text.starts_with(&format!("{{\"format\":{format},")), "{text}");
            }
        }
    }

    #[test]
    fn a_later_format_is_told_from_damage() {
        let dir = tempfile::tempdir().unwrap();
        let named = Named { store: StoreId([1; 16]), logs: 3, is_encrypted: false, format: Format::Plain };
        let mut later = Identity { format: 13, ..Identity::new(named) };
        later.checksum = later.sum();
        later.write(dir.path()).unwrap();
        let untold = read(dir.path()).unwrap_err().to_string();
        assert!(
            untold.ends_with("store.json: format 13 is later than 12, which this version knows; upgrade Leat"),
            "{untold}"
        );
    }
}
