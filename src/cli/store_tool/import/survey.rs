//! Whether the files of the other server have changed.
//!
//! Each stream and channel has a digest. A store that was imported beside those files keeps the digests in
//! [`IMPORTED`], one a line in hexadecimal digits, and each start compares them. So a digest covers what is cheap to
//! read and what every write changes: the names and lengths of the files, and both ends of all but the older blocks of
//! messages. Times of files do not count, since a copy of the directory has others; nor do indexes, which a server
//! writes whenever it stops.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use xxhash_rust::xxh3::Xxh3;

use super::found::{self, Found};
use super::path_error;
use crate::io::disk::layout::{IMPORTED, log_named};
use crate::io::disk::regular_file;

/// Files with configurations and positions.
const STATE_FILES: [&str; 3] = ["meta.inf", "o.dat", "subs.dat"];
/// Levels of folders in that of a stream: `obs/NAME`.
const DEPTH_MAX: usize = 2;
/// Bytes at each end of a file that count for the digest.
const END_BYTES: u64 = 4096;
/// Room for the digests of some million streams.
const RECORD_BYTES_MAX: usize = 64 << 20;

/// The streams and channels in a directory at one moment.
#[derive(Debug)]
pub(super) struct Survey(Vec<Folder>);

/// A stream or channel.
#[derive(Debug)]
struct Folder {
    name: String,
    digest: u64,
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct File {
    path: PathBuf,
    bytes: u64,
    /// Its number, if it has messages.
    block: Option<u64>,
}

impl Survey {
    /// Looks at these streams, and at the channels in `directory`.
    ///
    /// # Errors
    /// What cannot be read.
    pub(super) fn of(directory: &Path, streams: &[Found]) -> Result<Self, String> {
        let mut folders = Vec::new();
        for stream in streams {
            folders.push(Folder::read(format!("stream {stream}"), &stream.path)?);
        }
        for (name, path) in found::channels(directory).map_err(path_error(directory))? {
            if log_named(&name).is_none() && path.join("subs.dat").is_file() {
                folders.push(Folder::read(format!("channel {}", name.escape_debug()), &path)?);
            }
        }
        Ok(Self(folders))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The content of [`IMPORTED`].
    pub(super) fn record(&self) -> String {
        self.0.iter().map(|folder| format!("{:016x}\n", folder.digest)).collect()
    }

    /// The streams and channels that are new or have changed since a record was made. Those that are gone do not count:
    /// the operator removes the old files some day.
    pub(super) fn changed_since(&self, record: &str) -> Vec<&str> {
        let known: BTreeSet<u64> = record.lines().filter_map(|line| u64::from_str_radix(line, 16).ok()).collect();
        self.0.iter().filter(|folder| !known.contains(&folder.digest)).map(|folder| &*folder.name).collect()
    }
}

/// The record in the directory of a store; `None` if there is none.
///
/// # Errors
/// It cannot be read.
pub(super) fn record_in(directory: &Path) -> Result<Option<String>, String> {
    let path = directory.join(IMPORTED);
    let record = regular_file::read(&path, RECORD_BYTES_MAX).map_err(path_error(&path))?;
    Ok(record.map(|record| String::from_utf8_lossy(&record).into_owned()))
}

impl Folder {
    fn read(name: String, path: &Path) -> Result<Self, String> {
        let mut files = Vec::new();
        list(path, DEPTH_MAX, &mut files)?;
        files.sort_unstable();
        let newest = files.iter().filter_map(|file| file.block).max();
        let mut digest = Xxh3::new();
        digest.update(name.as_bytes());
        for file in &files {
            digest.update(file.path.strip_prefix(path).unwrap_or(&file.path).as_os_str().as_bytes());
            digest.update(&file.bytes.to_le_bytes());
            if file.block.is_none() || file.block == newest {
                digest.update(&file.ends().map_err(path_error(&file.path))?);
            }
        }
        Ok(Self { name, digest: digest.digest() })
    }
}

fn list(folder: &Path, depth: usize, files: &mut Vec<File>) -> Result<(), String> {
    for entry in fs::read_dir(folder).map_err(path_error(folder))? {
        let path = entry.map_err(path_error(folder))?.path();
        let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
        let number = name.strip_suffix(".blk").or_else(|| name.strip_prefix("msgs.")?.strip_suffix(".dat"));
        let block = number.and_then(|number| number.parse().ok());
        if path.is_dir() && depth > 0 {
            list(&path, depth - 1, files)?;
        } else if block.is_some() || STATE_FILES.contains(&name) {
            let bytes = fs::metadata(&path).map_err(path_error(&path))?.len();
            files.push(File { path, bytes, block });
        }
    }
    Ok(())
}

impl File {
    fn ends(&self) -> io::Result<Vec<u8>> {
        let (file, length) = (regular_file::open_to_read(&self.path)?, self.bytes.min(END_BYTES));
        let mut ends = vec![0; 2 * length as usize];
        let (first, last) = ends.split_at_mut(length as usize);
        file.read_exact_at(first, 0)?;
        file.read_exact_at(last, self.bytes - length)?;
        Ok(ends)
    }
}
