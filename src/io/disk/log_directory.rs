//! The directory of one log: names of files, how they are opened, made ready and removed, and reading them while a log
//! is opened. Everything here may take long: it is not called on a shard, but for the opening of a file that is there.
#![expect(unsafe_code, reason = "system calls without a safe wrapper")]

use std::collections::BTreeMap;
use std::ffi::CString;
use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use super::encryption::cipher::LogCipher;
use super::in_place::{Overwrites, stay_in_place};
use super::layout::{NOTE, PROBE, file_of, index_named, index_of, log_named, slot_named};
use super::regular_file;
use super::regular_file::{NoFile, flush_directory};
use super::store_directory::usage;
use super::zeros::{FILL_BYTES, write_zeros};
use crate::host::predecessor;
use crate::storage::log::aligned::AlignedBuf;
use crate::storage::log::recovery::Files;
use crate::storage::log::request::DiskFault;
use crate::storage::log::{BLOCK_BYTES, NOTE_BYTES_MAX, Slot};

/// For the cipher, the blocks of an index lie this far into the file of its slot: behind those of any segment.
pub(super) const INDEX_PLACES: u64 = 1 << 32;

/// Whether the page cache is passed by.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Access {
    /// Direct I/O.
    Direct,
    /// The file system refuses direct I/O: written through the page cache, flushed by `fdatasync` all the same.
    Buffered,
}

/// The directory of one log.
#[derive(Clone, Debug)]
pub struct LogDirectory {
    path: PathBuf,
    access: Access,
    overwrites: Overwrites,
    /// What the segments are encrypted with.
    cipher: Option<LogCipher>,
}

impl LogDirectory {
    /// Takes a directory that is there. Finds out whether direct I/O works in it.
    ///
    /// # Errors
    /// When it cannot be written to.
    pub(crate) fn open(path: &Path) -> io::Result<Self> {
        let probe = path.join(PROBE);
        let empty = regular_file::open(OpenOptions::new().write(true).create(true).truncate(true), 0, &probe);
        let overwrites = empty.as_ref().map_or(Overwrites::InPlace, Overwrites::of);
        let access = match probe_direct(&probe) {
            Ok(()) => Access::Direct,
            Err(error) if matches!(error.raw_os_error(), Some(libc::EINVAL | libc::EOPNOTSUPP)) => Access::Buffered,
            // A full disk is no reason not to read what is there.
            Err(error) if DiskFault::of(&error) == DiskFault::Full => Access::Direct,
            Err(error) => return Err(io::Error::new(error.kind(), format!("{PROBE}: {error}"))),
        };
        // One that stays is overwritten by the next probe.
        let _ = std::fs::remove_file(&probe);
        let directory = Self { path: path.to_owned(), access, overwrites, cipher: None };
        // An earlier version removes segments and leaves their indexes.
        directory.remove_indexes(|slot| !directory.file_of(slot).exists())?;
        Ok(directory)
    }

    /// The same, with segments that are encrypted.
    pub(crate) fn with_cipher(self, cipher: Option<LogCipher>) -> Self {
        Self { cipher, ..self }
    }

    /// What the segments are encrypted with, if they are.
    pub(crate) fn cipher(&self) -> Option<&LogCipher> {
        self.cipher.as_ref()
    }

    /// What becomes of data that is written over.
    #[must_use]
    pub(crate) fn overwrites(&self) -> Overwrites {
        self.overwrites
    }

    /// The same with another way to write files.
    #[cfg(test)]
    pub(crate) fn with_access(self, access: Access) -> Self {
        Self { access, ..self }
    }

    /// How files are written.
    #[must_use]
    pub(crate) fn access(&self) -> Access {
        self.access
    }

    /// The directory.
    #[must_use]
    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// The file of a slot.
    #[must_use]
    pub(crate) fn file_of(&self, slot: Slot) -> PathBuf {
        self.path.join(file_of(slot))
    }

    /// The slots that have a file, in order, and how long that is.
    pub(crate) fn slots(&self) -> io::Result<Vec<(Slot, u64)>> {
        let mut slots = Vec::new();
        for entry in std::fs::read_dir(&self.path)? {
            let entry = entry?;
            if let Some(slot) = entry.file_name().to_str().and_then(slot_named) {
                slots.push((slot, entry.metadata()?.len()));
            }
        }
        slots.sort_unstable();
        Ok(slots)
    }

    /// Bytes free for unprivileged users on the file system.
    #[must_use]
    pub(crate) fn free_bytes(&self) -> Option<u64> {
        free_bytes(&self.path)
    }

    /// Opens the file of a slot.
    pub(crate) fn open_file(&self, slot: Slot) -> io::Result<File> {
        self.open_with(OpenOptions::new().read(true).write(true), &self.file_of(slot))
    }

    fn open_with(&self, options: &mut OpenOptions, path: &Path) -> io::Result<File> {
        let flags = if self.access == Access::Direct { libc::O_DIRECT } else { 0 };
        regular_file::open(options, flags, path)
    }

    /// Creates or overwrites a file with zeros, or only allocates a new one, and flushes it and its name.
    pub(crate) fn prepare(&self, slot: Slot, bytes: u32, fill: bool) -> io::Result<File> {
        self.remove_index(slot);
        let mut options = OpenOptions::new();
        let file = self.open_with(options.read(true).write(true).create(true).truncate(false), &self.file_of(slot))?;
        let stays = self.overwrites != Overwrites::InPlaceIfAsked || stay_in_place(&file)?;
        if !fill || !stays {
            // Whatever it held must not show through.
            file.set_len(0)?;
        }
        if !stays {
            // Now that it is empty.
            stay_in_place(&file)?;
        }
        file.set_len(u64::from(bytes))?;
        allocate(&file, bytes)?;
        // What is merely allocated costs a change of the file system's own records with each first write.
        if fill {
            write_zeros(&file, bytes.into())?;
        }
        file.sync_all()?;
        flush_directory(&self.path)?;
        Ok(file)
    }

    /// Puts this in the place of the note of the newest segment.
    pub(crate) fn note(&self, content: &[u8]) -> io::Result<()> {
        regular_file::exchange(&self.path, NOTE, content)?;
        usage::mark(&self.path);
        Ok(())
    }

    /// Removes a file for good.
    pub(crate) fn remove(&self, slot: Slot) -> io::Result<()> {
        self.remove_index(slot);
        match std::fs::remove_file(self.file_of(slot)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => flush_directory(&self.path),
        }
    }

    pub(crate) fn open_index(&self, slot: Slot) -> io::Result<File> {
        self.open_with(OpenOptions::new().read(true), &self.path.join(index_of(slot)))
    }

    /// Replaces the index of a slot by these whole blocks.
    pub(crate) fn write_index(&self, slot: Slot, content: &[u8]) -> io::Result<()> {
        self.remove_index(slot);
        let file = self.open_with(OpenOptions::new().write(true).create_new(true), &self.path.join(index_of(slot)))?;
        if self.overwrites == Overwrites::InPlaceIfAsked {
            stay_in_place(&file)?;
        }
        let mut piece = AlignedBuf::new();
        for (plain, offset) in content.chunks(FILL_BYTES).zip((0..).step_by(FILL_BYTES)) {
            piece.clear();
            match &self.cipher {
                Some(cipher) => cipher.append(slot, INDEX_PLACES + offset, plain, &mut piece),
                None => piece.extend_from_slice(plain),
            }
            file.write_all_at(&piece, offset)?;
        }
        Ok(())
    }

    /// Overwrites and removes the index of a slot, if there is one. One that stays does no harm to the slot's segments.
    pub(crate) fn remove_index(&self, slot: Slot) {
        let path = self.path.join(index_of(slot));
        // What a link leads to is not the store's.
        let overwritten =
            regular_file::open(OpenOptions::new().write(true), libc::O_NOFOLLOW, &path).and_then(|file| {
                write_zeros(&file, file.metadata()?.len().min(u32::MAX.into()))?;
                file.sync_data()
            });
        if overwritten.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::NotFound) {
            return;
        }
        match (std::fs::remove_file(&path), overwritten) {
            (Err(error), _) => tracing::warn!(
                "{} cannot be removed: {error}; it keeps its space; check its permissions and the disk",
                path.display()
            ),
            (Ok(()), Err(error)) => tracing::warn!(
                "{} is removed without being overwritten: {error}; \
                 erased messages may remain on the disk; check that",
                path.display()
            ),
            (Ok(()), Ok(())) => {}
        }
    }

    /// Removes the indexes of the slots that `is_stale` says of.
    pub(crate) fn remove_indexes(&self, is_stale: impl Fn(Slot) -> bool) -> io::Result<()> {
        for entry in std::fs::read_dir(&self.path)? {
            if let Some(slot) = entry?.file_name().to_str().and_then(index_named).filter(|slot| is_stale(*slot)) {
                self.remove_index(slot);
            }
        }
        Ok(())
    }
}

/// Bytes free for unprivileged users on the file system of a path.
pub(crate) fn free_bytes(path: &Path) -> Option<u64> {
    let path = CString::new(path.as_os_str().as_bytes()).ok()?;
    // SAFETY: `statvfs` is plain data, for which zeros are a value.
    let mut stats: libc::statvfs = unsafe { std::mem::zeroed() };
    // SAFETY: a terminated path and a place for the answer, both of which outlive the call.
    let outcome = unsafe { libc::statvfs(path.as_ptr(), &raw mut stats) };
    (outcome == 0).then(|| stats.f_bavail.saturating_mul(stats.f_frsize))
}

/// Asks for the right to read and write at a path, and opens nothing.
pub(crate) fn may_write(path: &Path) -> io::Result<()> {
    let path = CString::new(path.as_os_str().as_bytes())?;
    // SAFETY: a terminated path, which outlives the call.
    let outcome = unsafe { libc::access(path.as_ptr(), libc::R_OK | libc::W_OK) };
    if outcome == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// Bytes that a store at `path` can have: those of its files, and those that are free on the file systems of its logs and
/// of `data_dirs`. It need not exist yet.
pub(crate) fn space_for_store(path: &Path, data_dirs: &[PathBuf]) -> Option<u64> {
    use std::os::unix::fs::MetadataExt as _;
    let entries = |path: &Path| std::fs::read_dir(path).into_iter().flatten().filter_map(Result::ok);
    let files = entries(path).flat_map(|log| entries(&log.path())).filter_map(|file| file.metadata().ok());
    let logs = entries(path).filter(|entry| entry.file_name().to_str().and_then(log_named).is_some());
    // The store's own directory may be among them.
    let nearest = |path: &Path| Some(std::path::absolute(path).ok()?.ancestors().find(|it| it.exists())?.to_owned());
    let directories = logs.map(|log| log.path()).chain(data_dirs.iter().filter_map(|dir| nearest(dir)));
    let disks = BTreeMap::from_iter(directories.filter_map(|it| Some((it.metadata().ok()?.dev(), free_bytes(&it)?))));
    let free = disks.into_values().reduce(u64::saturating_add);
    let free = free.or_else(|| free_bytes(&nearest(path)?))?;
    Some(free.saturating_add(files.map(|file| file.blocks() * 512).sum()))
}

fn probe_direct(path: &Path) -> io::Result<()> {
    let mut options = OpenOptions::new();
    options.write(true).create(true).truncate(true);
    regular_file::open(&mut options, libc::O_DIRECT, path)?.write_all(&AlignedBuf::zeroed(BLOCK_BYTES))
}

/// Takes the space of a file at once: a disk that is full says so before anything is written.
fn allocate(file: &File, bytes: u32) -> io::Result<()> {
    // SAFETY: no pointers are passed, and the descriptor is that of an open file.
    if unsafe { libc::fallocate(file.as_raw_fd(), 0, 0, libc::off_t::from(bytes)) } == 0 {
        return Ok(());
    }
    match io::Error::last_os_error() {
        error if error.raw_os_error() == Some(libc::EOPNOTSUPP) => Ok(()),
        error => Err(error),
    }
}

impl DiskFault {
    /// The fault that an error of the standard library stands for.
    pub(crate) fn of(error: &io::Error) -> Self {
        if let Some(NoFile(what)) = error.get_ref().and_then(|inner| inner.downcast_ref()) {
            return Self::NoFile(what);
        }
        match error.kind() {
            io::ErrorKind::WriteZero | io::ErrorKind::UnexpectedEof => Self::Short,
            _ => Self::from_errno(error.raw_os_error().unwrap_or(libc::EIO)),
        }
    }
}

/// What recovery reads from. When the process is to end ([`predecessor::cancel`]), nothing can be read any more: recovery
/// comes to its end without having written anything, and what it has found is worth nothing.
#[derive(Debug)]
pub struct LogReader<'a> {
    directory: &'a LogDirectory,
    /// The file that was read last: a walk goes through one after the other.
    open: Option<(Slot, File)>,
}

impl<'a> LogReader<'a> {
    /// Reads the files in `directory`.
    #[must_use]
    pub fn new(directory: &'a LogDirectory) -> Self {
        Self { directory, open: None }
    }

    fn file(&mut self, slot: Slot) -> io::Result<&File> {
        if predecessor::is_cancelled() {
            return Err(io::ErrorKind::Interrupted.into());
        }
        let file = match self.open.take() {
            Some((open, file)) if open == slot => file,
            _ => self.directory.open_file(slot)?,
        };
        Ok(&self.open.insert((slot, file)).1)
    }

    fn read_at(&mut self, slot: Slot, offset: u64, buffer: &mut AlignedBuf) -> io::Result<()> {
        let file = self.file(slot)?;
        let mut filled = 0;
        while filled < buffer.len() {
            match file.read_at(&mut buffer[filled..], offset + filled as u64) {
                Ok(0) => break,
                Ok(count) => filled += count,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
            // Direct I/O reads on from whole blocks only; anything else is the end of the file.
            if !filled.is_multiple_of(BLOCK_BYTES) {
                break;
            }
        }
        buffer.truncate(filled);
        Ok(())
    }
}

impl Files for LogReader<'_> {
    fn slots(&mut self) -> Result<Vec<(Slot, u64)>, DiskFault> {
        self.directory.slots().map_err(|error| DiskFault::of(&error))
    }

    fn read(&mut self, slot: Slot, offset: u32, bytes: usize) -> Result<AlignedBuf, DiskFault> {
        let mut buffer = self.read_stored(slot, offset, bytes)?;
        if let Some(cipher) = self.directory.cipher() {
            cipher.decrypt(slot, offset.into(), &mut buffer);
        }
        Ok(buffer)
    }

    fn read_stored(&mut self, slot: Slot, offset: u32, bytes: usize) -> Result<AlignedBuf, DiskFault> {
        let mut buffer = AlignedBuf::zeroed(bytes);
        self.read_at(slot, u64::from(offset), &mut buffer).map_err(|error| DiskFault::of(&error))?;
        Ok(buffer)
    }

    fn note(&mut self) -> Result<Option<Vec<u8>>, DiskFault> {
        regular_file::read(&self.directory.path().join(NOTE), NOTE_BYTES_MAX).map_err(|error| DiskFault::of(&error))
    }

    fn flush(&mut self, slot: Slot) -> Result<(), DiskFault> {
        self.file(slot).and_then(File::sync_all).map_err(|error| DiskFault::of(&error))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Files are zeros whatever was in them, and as long as asked for, whatever their length was.
    #[test]
    fn a_prepared_file_is_zeros() {
        let dir = tempfile::tempdir().unwrap();
        let mut direct = LogDirectory::open(dir.path()).unwrap();
        assert!(!dir.path().join(PROBE).exists());
        for (access, fill) in [(direct.access(), true), (Access::Buffered, true), (direct.access(), false)] {
            direct.access = access;
            for (before, bytes) in [(None, 1 << 20), (Some(3 << 20), 1 << 20), (Some(5000), 300 << 10)] {
                if let Some(before) = before {
                    std::fs::write(direct.file_of(Slot(3)), vec![7; before]).unwrap();
                }
                direct.prepare(Slot(3), bytes, fill).unwrap();
                let content = std::fs::read(direct.file_of(Slot(3))).unwrap();
                assert!(content.len() == bytes as usize && content.iter().all(|byte| *byte == 0));
            }
            let mut reader = LogReader::new(&direct);
            assert_eq!(reader.slots().unwrap(), [(Slot(3), 300 << 10)]);
            direct.remove(Slot(3)).unwrap();
            direct.remove(Slot(3)).unwrap();
            assert_eq!(reader.slots().unwrap(), []);
        }
    }

    #[test]
    fn an_index_goes_with_its_segment_and_takes_nothing_along() {
        let dir = tempfile::tempdir().unwrap();
        let [orphan, link, circle] = [0, 1, 2].map(|slot| dir.path().join(index_of(Slot(slot))));
        std::fs::write(&orphan, "subjects").unwrap();
        let (directory, other) = (LogDirectory::open(dir.path()).unwrap(), dir.path().join("other"));
        std::fs::write(&other, "kept").unwrap();
        std::os::unix::fs::symlink(&other, &link).unwrap();
        std::os::unix::fs::symlink(&circle, &circle).unwrap();
        directory.prepare(Slot(1), 1 << 20, false).unwrap();
        directory.remove(Slot(2)).unwrap();
        assert!([orphan, link, circle].iter().all(|path| path.symlink_metadata().is_err()));
        assert_eq!(std::fs::read(other).unwrap(), b"kept");
    }

    /// Something else in the place of a segment's file is a fault of that file, and nobody waits for it.
    #[test]
    fn what_is_no_file_is_a_fault() {
        let dir = tempfile::tempdir().unwrap();
        let directory = LogDirectory::open(dir.path()).unwrap();
        assert!(std::process::Command::new("mkfifo").arg(directory.file_of(Slot(2))).status().unwrap().success());
        std::fs::create_dir(dir.path().join(NOTE)).unwrap();
        let mut reader = LogReader::new(&directory);
        assert_eq!(reader.slots().unwrap(), [(Slot(2), 0)]);
        assert_eq!(reader.read(Slot(2), 0, 4096).unwrap_err(), DiskFault::NoFile("a FIFO"));
        assert_eq!(reader.note(), Err(DiskFault::NoFile("a directory")));
        let prepared = directory.prepare(Slot(2), 1 << 20, false).unwrap_err();
        assert_eq!(DiskFault::of(&prepared), DiskFault::NoFile("a FIFO"));
    }

    #[test]
    fn reading_ends_at_the_end_of_the_file() {
        let dir = tempfile::tempdir().unwrap();
        let directory = LogDirectory::open(dir.path()).unwrap();
        let content = (0..10_000_u32).flat_map(|n| [n as u8]).collect::<Vec<_>>();
        std::fs::write(directory.file_of(Slot(0)), &content).unwrap();
        let mut reader = LogReader::new(&directory);
        assert_eq!(reader.read(Slot(0), 4096, 4096).unwrap()[..], content[4096..8192]);
        assert_eq!(reader.read(Slot(0), 4096, 16384).unwrap()[..], content[4096..]);
        assert!(reader.read(Slot(0), 12288, 4096).unwrap().is_empty());
        assert_eq!(reader.read(Slot(1), 0, 4096).unwrap_err(), DiskFault::Missing);
        assert_eq!(reader.flush(Slot(1)), Err(DiskFault::Missing));
        reader.flush(Slot(0)).unwrap();
    }
}
