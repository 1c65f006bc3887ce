//! The log of a Raft group of nats-server.
//!
//! ```text
//! _js_/GROUP/peers.idx           size of the group (4 bytes), count of known members (4), their ids (8 each)
//!            snapshots/snap.T.I  term (8), index (8), length of the members (4), those, the state, a checksum (8)
//!            msgs/1.blk …        as in a stream; the number of a record is its index, and its payload this:
//!
//! 0   8    id of the leader
//! 8   32   term, commit index, term and index of the record before
//! 40  2    count of entries
//! 42       each: length (4 bytes), kind (1), content
//!          since 2.11: the term of the sender
//! ```
//!
//! Numbers are little-endian. The content of an ordinary entry begins with the number of an operation.

use std::fs;
use std::path::{Path, PathBuf};

use crate::base::clock::Time;
use crate::base::server_id::ServerId;
use crate::cli::store_tool::import::blocks::Blocks;
use crate::cli::store_tool::import::cipher::Keyring;
use crate::cli::store_tool::import::found::MESSAGES;
use crate::cli::store_tool::import::path_error;
use crate::config::Secret;
use crate::io::disk::regular_file;
use crate::jetstream::api::filestore::records::{CHECKSUM_BYTES, Record, checksum, key_of};
use crate::jetstream::legacy::LogPosition;
use crate::storage::log::format::varint::{ReadError, Reader};

const MEMBERS: &str = "peers.idx";
const SNAPSHOTS: &str = "snapshots";
const FILE_BYTES_MAX: usize = 1 << 30;

const ORDINARY: u8 = 0;
const SNAPSHOT: u8 = 6;

/// A log, and how far it has been read.
#[derive(Debug)]
pub(super) struct RaftLog {
    pub(super) path: PathBuf,
    group: String,
    keyring: Keyring,
    pub(super) position: LogPosition,
    pub(super) leader: Option<ServerId>,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Entry<'a> {
    /// The whole state.
    Snapshot(&'a [u8]),
    Operation(u8, &'a [u8]),
    /// An election, or a change of members.
    Other,
}

/// What is known of an entry beside its content.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Receipt {
    /// When this node has stored it, by its own clock.
    pub(super) time: Time,
    pub(super) is_since_2_11: bool,
}

/// Takes an entry, or says why it makes no sense.
pub(super) type Visit<'a> = dyn FnMut(Entry<'_>, Receipt) -> Result<(), String> + 'a;

impl RaftLog {
    /// The log of `group` among the `groups` of a node.
    pub(super) fn new(groups: &Path, group: &str, keys: &[Secret]) -> Self {
        let keyring = Keyring::new(group, keys);
        Self {
            path: groups.join(group),
            group: group.to_owned(),
            keyring,
            position: LogPosition::default(),
            leader: None,
        }
    }

    /// # Errors
    /// Their file cannot be read.
    pub(super) fn members(&self) -> Result<Vec<ServerId>, String> {
        let path = self.path.join(MEMBERS);
        let file = regular_file::read(&path, FILE_BYTES_MAX).map_err(path_error(&path))?.unwrap_or_default();
        // Behind the ids are two bytes.
        let (ids, _) = file.get(8..).unwrap_or_default().as_chunks::<8>();
        Ok(ids.iter().filter_map(|id| server_id(id)).collect())
    }

    /// Tells the latest snapshot and all entries behind it, committed or not. A log that is not there has none, and a torn
    /// record is its end.
    ///
    /// # Errors
    /// Why it ends early. The position is that of the last record that was told.
    pub(super) fn replay(&mut self, visit: &mut Visit<'_>) -> Result<(), String> {
        self.replay_snapshot(visit)?;
        if !self.path.join(MESSAGES).try_exists().map_err(path_error(&self.path))? {
            return Ok(());
        }
        let blocks = Blocks::find(&self.path, &self.group, &self.keyring)?;
        for block in &blocks.numbers {
            let failed = |why: String| format!("{}: {why}", blocks.path_of(*block).display());
            let content = blocks.read(*block).map_err(failed)?;
            for record in blocks.records(*block, &content) {
                let Record::Message { seq: index, time, payload, .. } = record else { continue };
                if index <= self.position.index {
                    continue;
                }
                if index - 1 > self.position.index {
                    return Err(failed(format!("entries {} to {} are missing", self.position.index + 1, index - 1)));
                }
                let appended = Appended::read(payload).map_err(|_| failed(format!("entry {index} makes no sense")))?;
                let receipt = Receipt { time, is_since_2_11: appended.is_since_2_11 };
                let told = appended.entries.into_iter().try_for_each(|entry| visit(entry, receipt));
                told.map_err(|why| failed(format!("entry {index}: {why}")))?;
                (self.position, self.leader) = (LogPosition { term: appended.term, index }, appended.leader);
            }
        }
        Ok(())
    }

    fn replay_snapshot(&mut self, visit: &mut Visit<'_>) -> Result<(), String> {
        let folder = self.path.join(SNAPSHOTS);
        if !folder.try_exists().map_err(path_error(&folder))? {
            return Ok(());
        }
        let named = |entry: fs::DirEntry| {
            let name = entry.file_name();
            let (term, index) = name.to_str()?.strip_prefix("snap.")?.split_once('.')?;
            Some((LogPosition { term: term.parse().ok()?, index: index.parse().ok()? }, entry.path()))
        };
        let mut all = Vec::from_iter(fs::read_dir(&folder).map_err(path_error(&folder))?.flatten().filter_map(named));
        all.sort_unstable();
        // A kill may have torn the latest. The entries are still there then, or their absence shows.
        for (position, path) in all.into_iter().rev() {
            let file = regular_file::read(&path, FILE_BYTES_MAX).map_err(path_error(&path))?.unwrap_or_default();
            if let Some(state) = state_of_snapshot(&self.group, &file) {
                visit(Entry::Snapshot(state), Receipt::default())
                    .map_err(|why| format!("{}: {why}", path.display()))?;
                self.position = position;
                return Ok(());
            }
            if !self.has_entry(position.index) {
                return Err(format!("{}: it is damaged", path.display()));
            }
        }
        Ok(())
    }

    fn has_entry(&self, index: u64) -> bool {
        let is_it = |record: Record<'_>| matches!(record, Record::Message { seq, .. } if seq == index);
        Blocks::find(&self.path, &self.group, &self.keyring).is_ok_and(|blocks| {
            let has_it = |block: &u32| blocks.read(*block).is_ok_and(|it| blocks.records(*block, &it).any(is_it));
            blocks.numbers.iter().any(has_it)
        })
    }
}

/// The server that nats-server knows by this id.
pub(super) fn server_id(id: &[u8]) -> Option<ServerId> {
    ServerId::new(u64::from_be_bytes(id.try_into().ok()?))
}

fn state_of_snapshot<'a>(group: &str, file: &'a [u8]) -> Option<&'a [u8]> {
    let (content, sum) = file.split_last_chunk::<CHECKSUM_BYTES>()?;
    let (members_bytes, rest) = content.get(16..)?.split_first_chunk()?;
    rest.get(u32::from_le_bytes(*members_bytes) as usize..).filter(|_| checksum(key_of(group), &[content]) == *sum)
}

/// The payload of a record.
struct Appended<'a> {
    leader: Option<ServerId>,
    term: u64,
    entries: Vec<Entry<'a>>,
    is_since_2_11: bool,
}

impl<'a> Appended<'a> {
    fn read(payload: &'a [u8]) -> Result<Self, ReadError> {
        let mut reader = Reader::new(payload);
        let (leader, term) = (server_id(reader.slice(8)?), u64::from_le_bytes(reader.array()?));
        reader.slice(24)?;
        let entries = (0..u16::from_le_bytes(reader.array()?)).map(|_| {
            let bytes = u32::from_le_bytes(reader.array()?);
            Ok(match reader.slice(bytes.into())? {
                [ORDINARY, operation, content @ ..] => Entry::Operation(*operation, content),
                [SNAPSHOT, state @ ..] => Entry::Snapshot(state),
                _ => Entry::Other,
            })
        });
        let entries = entries.collect::<Result<_, _>>()?;
        Ok(Self { leader, term, entries, is_since_2_11: !reader.rest().is_empty() })
    }
}
