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

/// The folder below `store_dir` in which nats-server has its streams.
pub(super) const FOLDER: &str = "jetstream";
pub(super) const STREAMS: &str = "streams";
pub(super) const RAFT_GROUPS: &str = "_js_";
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

impl Found {
    /// Whether its folder is that of a stream, unless that cannot be told.
    pub(super) fn has_configuration(&self) -> bool {
        self.path.join("meta.inf").try_exists().unwrap_or(true)
    }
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
        folders(folder).map_err(|error| match folder.strip_prefix(directory) {
            Ok(below) if folder != directory => io::Error::new(error.kind(), format!("{}: {error}", below.display())),
            _ => error,
        })
    };
    let (mut found, accounts) = (Vec::new(), accounts_folder(directory));
    for (account, path) in list(&accounts)?.into_iter().filter(|(name, _)| name != OF_FILE_SYSTEM) {
        let streams = path.join(STREAMS);
        // In nats-server's own folder, an account that this user may not enter is not one without streams.
        let is_closed = accounts != directory && streams.try_exists().is_err();
        if streams.is_dir() || is_closed {
            let streams = list(&streams)?.into_iter();
            found.extend(streams.map(|(name, path)| Found { account: account.clone(), name, path, keys: Vec::new() }));
        }
    }
    Ok(found)
}

/// Whether the nats-server of a directory was a node of a cluster.
pub(super) fn is_of_cluster(directory: &Path) -> bool {
    let accounts = folders(&accounts_folder(directory)).unwrap_or_default();
    accounts.iter().any(|(_, path)| path.join(RAFT_GROUPS).is_dir())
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

/// The folders in a directory by their names. What has been deleted but for its files begins with a dot.
pub(super) fn folders(directory: &Path) -> io::Result<Vec<(String, PathBuf)>> {
    let mut folders = Vec::new();
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        if let Some(name) = path.file_name().map(|name| name.to_string_lossy().into_owned())
            && !name.starts_with('.')
            && path.is_dir()
        {
            folders.push((name, path));
        }
    }
    folders.sort_unstable();
    Ok(folders)
}
