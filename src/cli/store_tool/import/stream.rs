//! A stream of nats-server becomes an archive.

use std::collections::BTreeMap;
use std::fmt;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use data_encoding::HEXLOWER;
use roaring::RoaringTreemap;
use serde_json::{Map, Value, json};

use super::consumers::{self, Consumer};
use super::found::Found;
use super::packed::{BLOCK_BYTES_MAX, Content};
use crate::base::clock::Time;
use crate::base::subject::is_blank;
use crate::io::disk::regular_file;
use crate::jetstream::api::archive::{ArchiveEntry, ArchiveWriter, CONSUMERS, STATE};
use crate::jetstream::api::config::stream::StreamConfig;
use crate::jetstream::api::filestore::index::{self, Index};
use crate::jetstream::api::filestore::records::{Record, Records, checksum, key_of};
use crate::jetstream::api::time::WireTime;
use crate::storage::stream::SUBJECT_BYTES_MAX;

const META: &str = "meta.inf";
const META_SUM: &str = "meta.sum";
const META_KEY: &str = "meta.key";
const META_BYTES_MAX: usize = 16 << 20;
const MESSAGES: &str = "msgs";
/// What takes the place of the messages when they are purged. If the server ended before that, it counts already.
const MESSAGES_AFTER_PURGE: &str = "__new_msgs__";
const INDEX: &str = "index.db";
const INDEX_BYTES_MAX: usize = 1 << 30;

/// Bytes that are sent together.
const CHUNK_BYTES: usize = 512 << 10;
/// Damages of one stream that are told one by one.
const DAMAGES_MAX: usize = 100;

/// What is damaged in a stream.
#[derive(Debug, Default)]
pub(super) struct Damages {
    lines: Vec<String>,
    more: usize,
}

impl Damages {
    pub(super) fn add(&mut self, path: &Path, what: impl fmt::Display) {
        if self.lines.len() < DAMAGES_MAX {
            self.lines.push(format!("{}: {what}", path.display()));
        } else {
            self.more += 1;
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.lines.is_empty()
    }

    pub(super) fn lines(&self) -> impl Iterator<Item = String> {
        let more = (self.more > 0).then(|| format!("{} more places of this stream", self.more));
        self.lines.iter().cloned().chain(more)
    }
}

/// Whether a stream can be decrypted, if it is encrypted.
///
/// # Errors
/// It cannot.
pub(super) fn check_key(found: &Found) -> Result<(), String> {
    if found.path.join(META_KEY).exists() { Err("it is encrypted".to_owned()) } else { Ok(()) }
}

/// The configuration in a folder of a stream or consumer, without what nats-server keeps beside it.
///
/// # Errors
/// There is none that can be read.
pub(super) fn meta(folder: &Path, name: &str, damages: &mut Damages) -> Result<Map<String, Value>, String> {
    if folder.join(META_KEY).exists() {
        return Err("it is encrypted, and the key is that server's: copy it with `nats stream backup`".to_owned());
    }
    let path = folder.join(META);
    let failed = |what: &dyn fmt::Display| format!("{}: {what}", path.display());
    let text = match regular_file::read(&path, META_BYTES_MAX) {
        Ok(text) => text.ok_or_else(|| failed(&"it is missing"))?,
        Err(error) => return Err(failed(&error)),
    };
    let mut config: Map<String, Value> = serde_json::from_slice(&text).map_err(|error| failed(&error))?;
    let sum = regular_file::read(&folder.join(META_SUM), META_BYTES_MAX).ok().flatten();
    if sum.as_deref() != Some(HEXLOWER.encode(&checksum(key_of(name), &[&text])).as_bytes()) {
        damages.add(&path, format_args!("{META_SUM} has another checksum; look whether the configuration is right"));
    }
    config.remove("Name");
    Ok(config)
}

/// Which messages of the blocks are still in the stream.
#[derive(Debug)]
enum Live {
    /// Those of the index.
    Indexed(Index),
    /// All but these, and what is beyond the limits.
    AllBut(RoaringTreemap),
}

/// A stream as its files have it.
#[derive(Debug)]
pub(super) struct Stored {
    pub(super) config: StreamConfig,
    created: Value,
    consumers: Vec<Consumer>,
    /// Where the blocks are, and their numbers.
    messages: PathBuf,
    blocks: Vec<u32>,
    live: Live,
    /// The last number that was given, and when.
    last: (u64, Time),
}

impl Stored {
    /// Looks at everything but the messages.
    ///
    /// # Errors
    /// Why the stream cannot be taken.
    pub(super) fn open(found: &Found, damages: &mut Damages) -> Result<Self, String> {
        let mut config = meta(&found.path, &found.name, damages)?;
        let created = config.remove("Created").unwrap_or_default();
        let config: StreamConfig = serde_json::from_value(Value::Object(config)).map_err(|error| error.to_string())?;
        // The name becomes part of protocol lines.
        if config.name.contains([' ', '\t', '\r', '\n']) {
            return Err(format!("{:?} is not a valid name of a stream", config.name));
        }
        let after_purge = found.path.join(MESSAGES_AFTER_PURGE);
        let mut messages = found.path.join(MESSAGES);
        let mut blocks = blocks(&after_purge).unwrap_or_default();
        if blocks.is_empty() {
            blocks = self::blocks(&messages).map_err(|error| format!("{}: {error}", messages.display()))?;
        } else {
            messages = after_purge;
        }
        let consumers = Vec::new();
        let live = Live::AllBut(RoaringTreemap::new());
        let mut stored = Self { config, created, consumers, messages, blocks, live, last: (0, 0) };
        let mut index = stored.index();
        let newest = stored.blocks.last().copied().unwrap_or(0);
        for (block, extent) in index.iter().flat_map(|index| &index.blocks) {
            if let Some((first, last)) = extent.ends().filter(|_| *block > newest) {
                damages.add(&stored.path_of(*block), format_args!("missing, with messages {first} to {last}"));
            }
        }
        // However old it is: a number that was given once is not given again.
        stored.last = index.as_ref().map_or((0, 0), |index| index.last);
        match index.take_if(|index| stored.is_current(index)) {
            Some(index) => stored.live = Live::Indexed(index),
            None => stored.find_deletions(index.as_ref(), damages),
        }
        stored.consumers = consumers::read(&stored.config, &found.path, stored.last.0, damages);
        Ok(stored)
    }

    /// Leaves one copy of the stream. Returns what has changed.
    pub(super) fn single_replica(&mut self) -> Vec<String> {
        let had = std::mem::replace(&mut self.config.num_replicas, 1);
        (had > 1).then(|| format!("it had {had} replicas, and has 1 now")).into_iter().collect()
    }

    /// Consumers that are not in the archive: they begin when the messages are there.
    pub(super) fn new_consumers(&self) -> impl Iterator<Item = &Consumer> {
        self.consumers.iter().filter(|consumer| consumer.state.is_none())
    }

    fn index(&self) -> Option<Index> {
        let file = regular_file::read(&self.messages.join(INDEX), INDEX_BYTES_MAX).ok()??;
        index::read(&self.config.name, &file)
    }

    /// Whether the index is as new as the blocks.
    fn is_current(&self, index: &Index) -> bool {
        let (last, end) = index.end;
        let block = regular_file::read(&self.path_of(last), BLOCK_BYTES_MAX).ok().flatten();
        self.blocks.last() == Some(&last) && block.is_some_and(|block| block.ends_with(&end))
    }

    /// Without an index the blocks have to tell which messages are gone, and how far the numbers went. What an `index` of
    /// before has behind the end of a block is lost, unless it was deleted since.
    fn find_deletions(&mut self, index: Option<&Index>, damages: &mut Damages) {
        let (mut deleted, mut last) = (RoaringTreemap::new(), self.last);
        let mut ends = BTreeMap::new();
        for block in &self.blocks {
            // What is damaged is told when the messages are read.
            let Ok(content) = self.read(*block) else { continue };
            for record in Records::new(&self.config.name, *block, &content.bytes) {
                last = last.max(record.seq_and_time());
                let end = ends.entry(*block).or_insert(0);
                *end = record.seq_and_time().0.max(*end);
                if let Record::Deletion { seq, .. } = record {
                    deleted.insert(seq);
                }
            }
        }
        for (block, extent) in index.iter().flat_map(|index| &index.blocks) {
            if let Some(end) = ends.get(block) {
                self.report_cut(*block, *end, extent.count_after(*end, &deleted), damages);
            }
        }
        (self.live, self.last) = (Live::AllBut(deleted), last);
    }

    fn report_cut(&self, block: u32, end: u64, lost: u64, damages: &mut Damages) {
        if lost > 0 {
            damages.add(&self.path_of(block), format_args!("cut off behind message {end}: {lost} more are missing"));
        }
    }

    fn path_of(&self, block: u32) -> PathBuf {
        self.messages.join(format!("{block}.blk"))
    }

    fn read(&self, block: u32) -> io::Result<Content> {
        let file = regular_file::read(&self.path_of(block), BLOCK_BYTES_MAX)?;
        file.map(Content::of).ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    fn is_live(&self, block: u32, seq: u64) -> bool {
        match &self.live {
            Live::Indexed(index) => index.blocks.get(&block).is_some_and(|extent| extent.has(seq)),
            Live::AllBut(deleted) => !deleted.contains(seq),
        }
    }

    /// Hands the archive on in chunks, until `push` says that no more are wanted. Returns how many messages are in it.
    pub(super) fn archive(&self, damages: &mut Damages, push: &mut dyn FnMut(Vec<u8>) -> bool) -> u64 {
        let mut writer = ArchiveWriter::new();
        let mut state = json!({ "last_seq": self.last.0, "last_ts": WireTime(Some(self.last.1)) });
        // What is missing is left out: the stream is new then.
        if self.created.is_string() {
            state["created"] = self.created.clone();
        }
        let state = state.to_string();
        writer.add(&ArchiveEntry { name: STATE, payload: state.as_bytes(), ..ArchiveEntry::default() });
        for Consumer { name, config, state, created } in &self.consumers {
            let Some(state) = state else { continue };
            let name = [CONSUMERS, name.as_bytes()].concat();
            let json = json!({ "config": config, "state": state, "created": created }).to_string();
            writer.add(&ArchiveEntry { name: &name, payload: json.as_bytes(), ..ArchiveEntry::default() });
        }
        let (mut count, mut last) = (0, 0);
        self.tell_missing(damages);
        for block in &self.blocks {
            let path = self.path_of(*block);
            let content = match self.read(*block) {
                Ok(content) => content,
                Err(error) => {
                    damages.add(&path, error);
                    continue;
                }
            };
            let mut records = Records::new(&self.config.name, *block, &content.bytes);
            for record in &mut records {
                let Record::Message { seq, time, subject, headers, payload } = record else { continue };
                if seq <= last || !self.is_live(*block, seq) {
                    continue;
                }
                last = seq;
                // Wildcards are no flaw: clients may publish them.
                if subject.is_empty() || subject.len() > SUBJECT_BYTES_MAX || subject.iter().copied().any(is_blank) {
                    damages.add(&path, format_args!("message {seq} has no valid subject"));
                    continue;
                }
                count += 1;
                writer.add(&ArchiveEntry { name: subject, time, seq, headers, payload });
                while writer.ready() >= CHUNK_BYTES {
                    if !push(writer.take(CHUNK_BYTES)) {
                        return count;
                    }
                }
            }
            // A block that is cut between two records shows no damage of its own.
            if content.damaged.is_empty()
                && records.damaged.is_empty()
                && let Live::Indexed(index) = &self.live
                && let Some(extent) = index.blocks.get(block)
            {
                self.report_cut(*block, last, extent.count_after(last, &RoaringTreemap::new()), damages);
            }
            let of_content = if content.is_packed { " of what is packed in it" } else { "" };
            let places = content.damaged.iter().map(|place| (place, ""));
            for (place, of) in places.chain(records.damaged.iter().map(|place| (place, of_content))) {
                damages.add(&path, format_args!("damaged from byte {} to {}{of}", place.start, place.end));
            }
        }
        writer.finish();
        while writer.ready() > 0 && push(writer.take(CHUNK_BYTES)) {}
        count
    }

    /// Blocks that should be there.
    fn tell_missing(&self, damages: &mut Damages) {
        let Live::Indexed(index) = &self.live else { return };
        for (block, extent) in &index.blocks {
            if let Some((first, last)) = extent.ends().filter(|_| self.blocks.binary_search(block).is_err()) {
                damages.add(&self.path_of(*block), format_args!("missing, with messages {first} to {last}"));
            }
        }
    }
}

/// The numbers of the blocks in a folder.
fn blocks(folder: &Path) -> io::Result<Vec<u32>> {
    let mut blocks = Vec::new();
    for entry in fs::read_dir(folder)? {
        let name = entry?.file_name();
        blocks.extend(name.to_str().and_then(|name| name.strip_suffix(".blk")?.parse::<u32>().ok()));
    }
    blocks.sort_unstable();
    Ok(blocks)
}
