//! A file that is written as a segment is. It has no name, so the kernel frees it however the process ends; only on
//! btrfs, which may not flush such a file, it has one until it is dropped.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use crate::io::disk::in_place::{self, Overwrites};
use crate::io::disk::log_directory::Access;
use crate::storage::log::BLOCK_BYTES;
use crate::storage::log::aligned::AlignedBuf;

/// The size of the file, and of the smallest segment.
pub(super) const FILE_BYTES: usize = 1 << 20;

/// After this time no further flush is begun.
const MEASURING_TIME: Duration = Duration::from_secs(1);

const BTRFS: u64 = 0x9123_683E;

/// The file, and what its file system is like.
pub(super) struct Scratch {
    file: File,
    _name: Option<Name>,
    pub(super) access: Access,
    pub(super) overwrites: Overwrites,
    /// The number that `statfs` tells.
    pub(super) file_system: Option<u64>,
}

/// Removed when it is dropped.
struct Name(PathBuf);

impl Scratch {
    /// Makes one in a directory, with direct I/O if that works there.
    pub(super) fn create(directory: &Path) -> io::Result<Self> {
        match Self::create_with(directory, Access::Direct) {
            Err(error) if matches!(error.raw_os_error(), Some(libc::EINVAL | libc::EOPNOTSUPP)) => {
                Self::create_with(directory, Access::Buffered)
            }
            created => created,
        }
    }

    fn create_with(directory: &Path, access: Access) -> io::Result<Self> {
        let file_system = in_place::kind(&File::open(directory)?);
        let flags = if access == Access::Direct { libc::O_DIRECT } else { 0 };
        let (file, name) = if file_system == Some(BTRFS) {
            named(directory, flags).map(|(file, name)| (file, Some(name)))?
        } else {
            (nameless(directory, flags)?, None)
        };
        let overwrites = Overwrites::of(&file);
        file.write_all_at(&AlignedBuf::zeroed(FILE_BYTES), 0)?;
        file.sync_all()?;
        Ok(Self { file, _name: name, access, overwrites, file_system })
    }

    /// The times of commits of one block each, ascending. There is at least one.
    pub(super) fn time_commits(&self) -> io::Result<Vec<Duration>> {
        // Not zeros, which some disks and file systems do not write.
        let mut block = AlignedBuf::new();
        block.extend_from_slice(&std::array::from_fn::<_, BLOCK_BYTES, _>(|_| fastrand::u8(..)));
        let (end, mut times) = (Instant::now() + MEASURING_TIME, Vec::new());
        for offset in (0..FILE_BYTES as u64).step_by(BLOCK_BYTES) {
            let begin = Instant::now();
            self.file.write_all_at(&block, offset)?;
            self.file.sync_data()?;
            times.push(begin.elapsed());
            if Instant::now() >= end {
                break;
            }
        }
        times.sort_unstable();
        Ok(times)
    }
}

impl Drop for Name {
    fn drop(&mut self) {
        // The file may not have been made.
        let _ = fs::remove_file(&self.0);
    }
}

fn nameless(directory: &Path, flags: i32) -> io::Result<File> {
    match for_writing(flags | libc::O_TMPFILE).open(directory) {
        // Where the file system has no such files, one has a name for a moment.
        Err(error) if error.raw_os_error() == Some(libc::EOPNOTSUPP) => named(directory, flags).map(|(file, _)| file),
        opened => opened,
    }
}

fn named(directory: &Path, flags: i32) -> io::Result<(File, Name)> {
    // First, because a refusal of direct I/O comes after the file has been made.
    let name = Name(directory.join(format!(".leat-check-{:016x}", fastrand::u64(..))));
    Ok((for_writing(flags).create_new(true).open(&name.0)?, name))
}

fn for_writing(flags: i32) -> OpenOptions {
    let mut options = OpenOptions::new();
    options.write(true).mode(0o600).custom_flags(flags);
    options
}
