//! Which streams there are in the directory of nats-server, and which channels in that of nats-streaming-server.
//!
//! ```text
//! jetstream/$G/streams/ORDERS/meta.inf             configuration, as JSON
//!                             meta.sum             its checksum
//!                             meta.key             only if all of it is encrypted
//!                             msgs/1.blk …         blocks of messages
//!                             msgs/index.db        what the server knew of them when it stopped
//!                             obs/shipping/…       a consumer: meta.inf, meta.sum, o.dat
//! jetstream/$SYS/_js_/…                            only in a cluster: the logs of its Raft groups
//! ```

use std::fmt;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use crate::config::Secret;

/// The `store_dir` of a nats-server that is given none, among the temporary files.
pub(super) const DEFAULT_DIRECTORY: &str = "nats";
/// The folder below `store_dir` in which nats-server has its streams.
pub(super) const FOLDER: &str = "jetstream";
pub(super) const STREAMS: &str = "streams";
pub(super) const RAFT_GROUPS: &str = "_js_";
pub(super) const META: &str = "meta.inf";
pub(super) const MESSAGES: &str = "msgs";
/// Levels of folders in the name of an account: each slash in it makes one.
const ACCOUNT_DEPTH_MAX: usize = 4;
/// What a file system keeps for itself where it is mounted.
const OF_FILE_SYSTEM: &str = "lost+found";

/// A stream of nats-server.
#[derive(Clone, Debug)]
pub(super) struct Found {
    pub(super) account: String,
    pub(super) name: String,
    pub(super) path: PathBuf,
    /// The keys that it may be encrypted with.
    pub(super) keys: Vec<Secret>,
}

impl fmt::Display for Found {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} > {}", self.account.escape_debug(), self.name.escape_debug())
    }
}

/// The streams in a `store_dir` of nats-server, or in the folder `jetstream` of one.
///
/// # Errors
/// A directory cannot be read; the error names it if it is not this one.
pub(super) fn streams(directory: &Path) -> io::Result<Vec<Found>> {
    let list = |folder: &Path| {
        all_folders(folder).map_err(|error| match folder.strip_prefix(directory) {
            Ok(below) if folder != directory => io::Error::new(error.kind(), format!("{}: {error}", below.display())),
            _ => error,
        })
    };
    let top = accounts_folder(directory);
    // Anything may be in another folder than nats-server's own.
    let is_own = top != directory;
    let (mut found, mut accounts) = (Vec::new(), list(&top)?);
    while let Some((account, path)) = accounts.pop() {
        if account == OF_FILE_SYSTEM {
            continue;
        }
        let streams = path.join(STREAMS);
        // An account that this user may not enter is not one without streams.
        if streams.is_dir() || is_own && streams.try_exists().is_err() {
            let streams = list(&streams)?.into_iter().filter(|(name, path)| !is_hidden(name) && is_stream(path));
            found.extend(streams.map(|(name, path)| Found { account: account.clone(), name, path, keys: Vec::new() }));
        }
        // File systems show their snapshots in hidden folders.
        if is_own && !is_hidden(&account) && account.split('/').count() < ACCOUNT_DEPTH_MAX {
            let below = list(&path)?.into_iter().filter(|(name, _)| name != STREAMS && name != RAFT_GROUPS);
            accounts.extend(
                below.filter(|(name, _)| !is_hidden(name)).map(|(name, path)| (format!("{account}/{name}"), path)),
            );
        }
    }
    found.sort_by(|one, other| one.account.cmp(&other.account));
    Ok(found)
}

/// A server that is killed as it creates a stream leaves a folder with neither a configuration nor messages.
fn is_stream(folder: &Path) -> bool {
    let is_block =
        |entry: fs::DirEntry| entry.file_name().as_encoded_bytes().ends_with(b".blk") && has_content(&entry.path());
    has_content(&folder.join(META)) || fs::read_dir(folder.join(MESSAGES)).into_iter().flatten().flatten().any(is_block)
}

/// Whether a file is there and not empty, or that cannot be told.
pub(super) fn has_content(file: &Path) -> bool {
    fs::metadata(file).map_or_else(|error| error.kind() != io::ErrorKind::NotFound, |found| found.len() > 0)
}

/// The folders with Raft logs: one, if the nats-server of a directory was a node of a cluster.
pub(super) fn raft_groups(directory: &Path) -> Vec<PathBuf> {
    let accounts = folders(&accounts_folder(directory)).unwrap_or_default();
    accounts.iter().map(|(_, path)| path.join(RAFT_GROUPS)).filter(|path| path.is_dir()).collect()
}

fn accounts_folder(directory: &Path) -> PathBuf {
    Some(directory.join(FOLDER)).filter(|below| below.is_dir()).unwrap_or_else(|| directory.to_owned())
}

/// The folders that nats-streaming-server takes for channels.
///
/// # Errors
/// The directory cannot be read.
pub(super) fn channels(directory: &Path) -> io::Result<Vec<(String, PathBuf)>> {
    Ok(folders(directory)?.into_iter().filter(|(name, _)| name != OF_FILE_SYSTEM).collect())
}

/// The folders in a directory by their names, without hidden ones.
pub(super) fn folders(directory: &Path) -> io::Result<Vec<(String, PathBuf)>> {
    Ok(all_folders(directory)?.into_iter().filter(|(name, _)| !is_hidden(name)).collect())
}

/// A stream that has been deleted but for its files is hidden.
fn is_hidden(name: &str) -> bool {
    name.starts_with('.')
}

fn all_folders(directory: &Path) -> io::Result<Vec<(String, PathBuf)>> {
    let mut folders = Vec::new();
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        if let Some(name) = path.file_name().map(|name| name.to_string_lossy().into_owned())
            && path.is_dir()
        {
            folders.push((name, path));
        }
    }
    folders.sort_unstable();
    Ok(folders)
}
