//! Which streams there are in the directory of nats-server.
//!
//! ```text
//! jetstream/$G/streams/ORDERS/meta.inf             configuration, as JSON
//!                             meta.sum             its checksum
//!                             meta.key             only if all of it is encrypted
//!                             msgs/1.blk …         blocks of messages
//!                             msgs/index.db        what the server knew of them when it stopped
//!                             obs/shipping/…       a consumer: meta.inf, meta.sum, o.dat
//! ```

use std::fmt;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use crate::config::Secret;

/// The folder below `store_dir` in which nats-server has its streams.
const FOLDER: &str = "jetstream";
const STREAMS: &str = "streams";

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
/// A directory cannot be read.
pub(super) fn streams(directory: &Path) -> io::Result<Vec<Found>> {
    let below = directory.join(FOLDER);
    let directory = if below.is_dir() { &*below } else { directory };
    let mut found = Vec::new();
    for (account, path) in folders(directory)? {
        let streams = path.join(STREAMS);
        if streams.is_dir() {
            let streams = folders(&streams)?.into_iter();
            found.extend(streams.map(|(name, path)| Found { account: account.clone(), name, path, keys: Vec::new() }));
        }
    }
    Ok(found)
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
