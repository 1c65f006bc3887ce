//! A stream of nats-server becomes an archive.

use std::fmt;
use std::ops::Range;
use std::path::{Path, PathBuf};

use data_encoding::HEXLOWER;
use roaring::RoaringTreemap;
use serde_json::{Map, Value, json};

use super::batch;
use super::blocks::Blocks;
use super::cipher::{FileKey, Keyring, opened};
use super::consumers::{self, Consumer, Interest};
use super::found::{Found, META};
use super::packed::Content;
use super::report::Event;
use super::schedules;
use super::tail::{Message, Tail};
use crate::base::clock::Time;
use crate::config::jetstream::is_valid_name;
use crate::io::disk::regular_file;
use crate::jetstream::api::archive::{ArchiveEntry, ArchiveWriter, CONSUMERS, SCHEDULE, STATE};
use crate::jetstream::api::config::stream::{RetentionPolicy, StreamConfig};
use crate::jetstream::api::filestore::index::{self, Index};
use crate::jetstream::api::filestore::records::{Record, checksum, is_stored_subject, key_of};
use crate::jetstream::api::filestore::sources::Sources;
use crate::jetstream::api::headers::{PublishHeaders, RollupHeader};
use crate::jetstream::api::time::WireTime;
use crate::storage::log::format::varint::ReadError;
use crate::wire::headers::header_value;

const META_SUM: &str = "meta.sum";
pub(super) const META_KEY: &str = "meta.key";
const META_BYTES_MAX: usize = 16 << 20;
const INDEX: &str = "index.db";
const SOURCES: &str = "sources.db";
const SCHEDULES: &str = "sched.db";
const INDEX_BYTES_MAX: usize = 1 << 30;

/// Bytes that are sent together: a frame of the archive as it is, unless it has a large message.
const CHUNK_BYTES_MIN: usize = 256 << 10;
pub(super) const CHUNK_BYTES_MAX: usize = 1 << 20;
/// Damages of one stream that are told one by one.
const DAMAGES_MAX: usize = 100;

/// What is damaged in a stream, or left out of it.
#[derive(Debug, Default)]
pub(super) struct Damages {
    lines: Vec<(Event, String)>,
    more: usize,
}

impl Damages {
    /// Notes what is lost whatever the operator does.
    pub(super) fn add(&mut self, path: &Path, what: impl fmt::Display) {
        self.note(Event::Damage, path, &what);
    }

    /// Notes an [`Event::Omission`].
    pub(super) fn omit(&mut self, path: &Path, what: impl fmt::Display) {
        self.note(Event::Omission, path, &what);
    }

    fn note(&mut self, event: Event, path: &Path, what: &dyn fmt::Display) {
        let is_first = || self.lines.iter().all(|(known, _)| *known != event);
        if self.lines.len() < DAMAGES_MAX || is_first() {
            self.lines.push((event, format!("{}: {what}", path.display())));
        } else {
            self.more += 1;
        }
    }

    pub(super) fn count(&self) -> usize {
        self.lines.len() + self.more
    }

    #[cfg(test)]
    pub(super) fn is_empty(&self) -> bool {
        self.lines.is_empty()
    }

    pub(super) fn lines(&self) -> impl Iterator<Item = (Event, String)> {
        let more = (self.more > 0).then(|| (Event::Damage, format!("{} more places of this stream", self.more)));
        self.lines.iter().cloned().chain(more)
    }
}

/// `None` if the stream is not encrypted.
///
/// # Errors
/// It cannot be decrypted.
pub(super) fn key_of_stream(found: &Found) -> Result<Option<FileKey>, String> {
    Keyring::of(found).unlock(&found.path.join(META_KEY), &found.name)
}

/// The configuration in a folder of a stream or consumer, without what nats-server keeps beside it.
///
/// # Errors
/// There is none that can be read.
pub(super) fn meta(
    folder: &Path,
    name: &str,
    key: Option<&FileKey>,
    damages: &mut Damages,
) -> Result<Map<String, Value>, String> {
    let path = folder.join(META);
    let failed = |what: &dyn fmt::Display| format!("{}: {what}", path.display());
    let text = match regular_file::read(&path, META_BYTES_MAX) {
        Ok(text) => text.ok_or_else(|| failed(&"it is missing"))?,
        Err(error) => return Err(failed(&error)),
    };
    let json = opened(key, text.clone()).ok_or_else(|| failed(&"it cannot be decrypted"))?;
    let mut config: Map<String, Value> = serde_json::from_slice(&json).map_err(|error| failed(&error))?;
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
    /// All but those with a record of their deletion, those that an earlier index lacks, and what is beyond the limits.
    AllBut(RoaringTreemap, Option<Index>),
}

/// A stream as its files have it.
#[derive(Debug)]
pub(super) struct Stored {
    pub(super) config: StreamConfig,
    /// How many it had.
    pub(super) replicas: i64,
    created: Value,
    pub(super) path: PathBuf,
    pub(super) keyring: Keyring,
    pub(super) consumers: Vec<Consumer>,
    /// None of them is damaged.
    has_all_consumers: bool,
    blocks: Blocks,
    live: Live,
    /// The last number that was given, and when.
    pub(super) last: (u64, Time),
    /// The same without what only an earlier index knows of.
    pub(super) last_in_blocks: (u64, Time),
    tail: Tail,
}

impl Stored {
    /// Looks at everything but the messages.
    ///
    /// # Errors
    /// Why the stream cannot be taken.
    pub(super) fn open(found: &Found, damages: &mut Damages) -> Result<Self, String> {
        let mut stored = Self::without_consumers(found, damages)?;
        let before = damages.count();
        stored.consumers = consumers::read(&stored, stored.last.0, damages);
        stored.has_all_consumers = damages.count() == before;
        Ok(stored)
    }

    /// # Errors
    /// As [`Stored::open`].
    pub(super) fn without_consumers(found: &Found, damages: &mut Damages) -> Result<Self, String> {
        let (keyring, key) = (Keyring::of(found), key_of_stream(found)?);
        let mut config = meta(&found.path, &found.name, key.as_ref(), damages)?;
        let created = config.remove("Created").unwrap_or_default();
        let mut config: StreamConfig =
            serde_json::from_value(Value::Object(config)).map_err(|error| error.to_string())?;
        // The name becomes part of protocol lines.
        if !is_valid_name(&config.name) {
            return Err(format!("{:?} is not a valid name of a stream", config.name));
        }
        // Before the consumers are checked against it: those of a work queue need as many as their stream.
        let replicas = std::mem::replace(&mut config.num_replicas, 1);
        let blocks = Blocks::find(&found.path, &config.name, &keyring)?;
        let mut stored = Self {
            config,
            replicas,
            created,
            path: found.path.clone(),
            keyring,
            consumers: Vec::new(),
            has_all_consumers: false,
            blocks,
            live: Live::AllBut(RoaringTreemap::new(), None),
            last: (0, 0),
            last_in_blocks: (0, 0),
            tail: Tail::default(),
        };
        let mut index = stored.index(key.as_ref(), damages);
        let is_current = index.as_ref().is_some_and(|index| stored.is_current(index));
        // An earlier index may have blocks that were emptied since, but none behind the last one.
        let is_missing = |block: &u32| {
            stored.blocks.numbers.binary_search(block).is_err_and(|at| is_current || at == stored.blocks.numbers.len())
        };
        for (block, extent) in index.iter().flat_map(|index| &index.blocks) {
            if let Some((first, last)) = extent.ends().filter(|_| is_missing(block)) {
                damages.add(&stored.blocks.path_of(*block), format_args!("missing, with messages {first} to {last}"));
            }
        }
        // However old it is: a number that was given once is not given again.
        stored.last = index.as_ref().map_or((0, 0), |index| index.last);
        match index.take_if(|_| is_current) {
            Some(index) => (stored.live, stored.last_in_blocks) = (Live::Indexed(index), stored.last),
            None => stored.find_deletions(index, damages),
        }
        Ok(stored)
    }

    /// 0 if that is not known.
    pub(super) fn created(&self) -> Time {
        serde_json::from_value::<WireTime>(self.created.clone()).ok().and_then(|time| time.0).unwrap_or(0)
    }

    /// Adds what the stream's Raft log has.
    pub(super) fn extend(&mut self, mut tail: Tail) {
        // Of the removals by a roll-up, only the last may have a record. Copies have the headers of their origins.
        let rolls_up = self.config.allow_rollup_hdrs && self.config.origins().next().is_none();
        if rolls_up && matches!(self.live, Live::AllBut(..)) {
            self.visit_messages(|_, seq, [subject, headers, _]| match PublishHeaders::parse(headers).rollup() {
                Ok(Some(RollupHeader::Subject)) => tail.roll_up(seq, vec![subject]),
                Ok(Some(RollupHeader::All)) => tail.purge("", seq, 0),
                Ok(None) | Err(_) => {}
            });
        }
        tail.complete(|note| self.visit_live(|seq, [subject, ..]| note(seq, subject)));
        (self.last, self.tail) = (self.last.max(tail.last), tail);
    }

    /// Tells number, subject, headers and payload of each message in the blocks.
    pub(super) fn visit_live(&self, mut visit: impl FnMut(u64, [&[u8]; 3])) {
        self.visit_messages(|block, seq, parts| {
            if self.is_live(block, seq) {
                visit(seq, parts);
            }
        });
    }

    /// Tells block, number, subject, headers and payload of each, also of removed ones. What is damaged is told with the archive.
    fn visit_messages(&self, mut visit: impl FnMut(u32, u64, [&[u8]; 3])) {
        for block in &self.blocks.numbers {
            let Ok(content) = self.blocks.read(*block) else { continue };
            for record in self.blocks.records(*block, &content) {
                if let Record::Message { seq, subject, headers, payload, .. } = record
                    && is_stored_subject(subject)
                {
                    visit(*block, seq, [subject, headers, payload]);
                }
            }
        }
    }

    /// Consumers that are not in the archive: they begin when the messages are there.
    pub(super) fn new_consumers(&self) -> impl Iterator<Item = &Consumer> {
        self.consumers.iter().filter(|consumer| consumer.state.is_none())
    }

    fn index(&self, key: Option<&FileKey>, damages: &mut Damages) -> Option<Index> {
        let file = optional_file(&self.blocks.folder.join(INDEX), damages)?;
        index::read(&opened(key, index::checked(&self.config.name, &file)?.to_vec())?)
    }

    /// Whether the index is as new as the blocks.
    fn is_current(&self, index: &Index) -> bool {
        let is_end = |last: &u32| self.blocks.read(*last).is_ok_and(|block| index.is_current(*last, &block.bytes));
        self.blocks.numbers.last().is_some_and(is_end)
    }

    /// Without an index the blocks have to tell which messages are gone, and how far the numbers went. What an `index` of
    /// before has behind the end of a block is lost, unless it may have been removed since.
    fn find_deletions(&mut self, index: Option<Index>, damages: &mut Damages) {
        let (mut deleted, mut last) = (RoaringTreemap::new(), (0, 0));
        let (mut end, mut ends) = (0, Vec::new());
        for block in &self.blocks.numbers {
            // What is damaged is told when the messages are read.
            let Ok(content) = self.blocks.read(*block) else { continue };
            // Compacting drops all that is removed and the deletions of the block's own messages, and leaves no empty file.
            let (mut first, mut is_uncompacted) = (None, content.bytes.is_empty());
            for record in self.blocks.records(*block, &content) {
                let (seq, time) = record.seq_and_time();
                last = last.max((seq, time));
                if let Record::Deletion { .. } = record {
                    deleted.insert(seq);
                    is_uncompacted |= first.is_some_and(|first| seq >= first);
                } else if seq > 0 {
                    first.get_or_insert(seq);
                    is_uncompacted |= index.as_ref().is_some_and(|index| index.has_removed(*block, seq));
                }
                end = end.max(seq);
            }
            ends.push((*block, end, first.is_some(), is_uncompacted));
        }
        if let Some(index) = &index {
            // Compacting a block drops removed messages from its end too. Limits remove without a record, and records of
            // deletions are safe only in the last block, which is never compacted.
            let knows_removals = self.config.max_msgs_per_subject <= 0
                && !self.config.allow_msg_ttl
                && (deleted.is_empty() || self.blocks.numbers.last() == Some(&index.last_block()));
            for (block, block_end, has_messages, is_uncompacted) in ends {
                // A block that loses its last message stays for its deletions, and that removal has no record either.
                if let Some(extent) = index.blocks.get(&block)
                    && (knows_removals && has_messages || is_uncompacted || end < index.last.0)
                {
                    self.report_cut(block, block_end, extent.count_after(block_end, &deleted), damages);
                }
            }
        }
        let earlier = index.filter(|index| end >= index.last.0);
        (self.live, self.last, self.last_in_blocks) = (Live::AllBut(deleted, earlier), self.last.max(last), last);
    }

    fn report_cut(&self, block: u32, end: u64, lost: u64, damages: &mut Damages) {
        if lost > 0 {
            damages.add(
                &self.blocks.path_of(block),
                format_args!("cut off behind message {end}: {lost} more are missing"),
            );
        }
    }

    fn is_live(&self, block: u32, seq: u64) -> bool {
        match &self.live {
            Live::Indexed(index) => !index.has_removed(block, seq),
            Live::AllBut(deleted, earlier) => {
                !deleted.contains(seq) && !earlier.as_ref().is_some_and(|index| index.has_removed(block, seq))
            }
        }
    }

    /// Hands the archive on in chunks, until `push` says that no more are wanted. Returns how many messages are in it.
    pub(super) fn archive(&self, damages: &mut Damages, push: &mut dyn FnMut(Vec<u8>) -> bool) -> u64 {
        let mut output = Output { writer: ArchiveWriter::uncompressed(), push, is_wanted: true, count: 0 };
        self.add_state(&mut output);
        let sources = side_file(&self.path.join(SOURCES), Sources::read, damages);
        let mut sources = sources.filter(|sources| !sources.is_ahead_of(self.last.0)).unwrap_or_default();
        let last_headers = self.add_messages(&mut output, &mut sources, damages);
        if self.tail.messages.is_empty() {
            self.add_rest_of_batch(&mut output, &last_headers, damages);
        }
        self.add_tail(&mut output, &mut sources);
        sources.entries().for_each(|entry| output.add(&entry));
        if output.count < self.last.0.saturating_sub(self.config.first_seq.saturating_sub(1)) {
            for name in self.config.sources.iter().map(|source| source.index_name()) {
                sources.estimate(name.as_bytes(), self.last.1).iter().for_each(|entry| output.add(entry));
            }
        }
        output.writer.finish();
        output.hand_on(1);
        output.count
    }

    fn add_state(&self, output: &mut Output<'_>) {
        let mut state = json!({ "last_seq": self.last.0, "last_ts": WireTime(Some(self.last.1)) });
        // What is missing is left out: the stream is new then.
        if self.created.is_string() {
            state["created"] = self.created.clone();
        }
        output.add(&ArchiveEntry { name: STATE, payload: state.to_string().as_bytes(), ..ArchiveEntry::default() });
        for Consumer { name, config, state, created } in &self.consumers {
            let Some(state) = state else { continue };
            let name = [CONSUMERS, name.as_bytes()].concat();
            let json = json!({ "config": config, "state": state, "created": created }).to_string();
            output.add(&ArchiveEntry { name: &name, payload: json.as_bytes(), ..ArchiveEntry::default() });
        }
    }

    /// Returns the headers of the last message, if that may be part of an atomic batch.
    fn add_messages(&self, output: &mut Output<'_>, sources: &mut Sources, damages: &mut Damages) -> Vec<u8> {
        let schedules = side_file(&self.blocks.folder.join(SCHEDULES), schedules::read, damages).unwrap_or_default();
        let is_of_interest = self.config.retention == RetentionPolicy::Interest && self.has_all_consumers;
        let interest = is_of_interest.then(|| Interest::of(&self.consumers));
        let (mut last, mut last_headers) = (0, Vec::new());
        for block in &self.blocks.numbers {
            let path = self.blocks.path_of(*block);
            let Ok(content) = self.blocks.read(*block).inspect_err(|error| damages.omit(&path, error)) else {
                continue;
            };
            let mut records = self.blocks.records(*block, &content);
            for record in &mut records {
                let Record::Message { seq, time, subject, headers, payload } = record else { continue };
                if !self.config.sources.is_empty() {
                    sources.note(seq, headers);
                }
                if seq <= last || !self.is_live(*block, seq) {
                    continue;
                }
                last = seq;
                if !is_stored_subject(subject) {
                    damages.add(&path, format_args!("message {seq} has no valid subject"));
                } else if !self.tail.removes(seq, subject)
                    && !interest.as_ref().is_some_and(|interest| interest.is_over(seq, subject))
                {
                    output.add(&ArchiveEntry { name: subject, time, seq, headers, payload });
                    if let Some(&time) = schedules.get(&seq) {
                        output.add(&ArchiveEntry { name: SCHEDULE, time, payload: subject, ..ArchiveEntry::default() });
                    }
                }
                if self.config.allow_atomic {
                    headers.clone_into(&mut last_headers);
                }
            }
            if !output.is_wanted {
                break;
            }
            self.tell_damage(*block, &content, &records.damaged, last, damages);
        }
        last_headers
    }

    fn add_tail(&self, output: &mut Output<'_>, sources: &mut Sources) {
        for &Message { seq, time, ref subject, ref headers, ref payload } in &self.tail.messages {
            if !self.config.sources.is_empty() {
                sources.note(seq, headers);
            }
            if is_stored_subject(subject) && !self.tail.removes(seq, subject) {
                output.add(&ArchiveEntry { name: subject, time, seq, headers, payload });
            }
        }
    }

    fn add_rest_of_batch(&self, output: &mut Output<'_>, last_headers: &[u8], damages: &mut Damages) {
        let Some(rest) = batch::rest(&self.path, &self.keyring, last_headers) else { return };
        // The messages are staged as the client sent them.
        let is_changed = |staged: &Message| {
            header_value(&staged.headers, "Nats-Rollup").is_some() || !is_stored_subject(&staged.subject)
        };
        if self.config.subject_transform.is_some() || self.config.allow_msg_counter || rest.iter().any(is_changed) {
            let what = "the last atomic batch is stored in part; start and stop nats-server once to complete it";
            return damages.omit(&self.path, what);
        }
        for (seq, Message { subject, headers, payload, .. }) in (self.last.0.saturating_add(1)..u64::MAX).zip(&rest) {
            output.add(&ArchiveEntry { name: subject, time: self.last.1, seq, headers, payload });
        }
    }

    /// What is wrong with a block whose last message is `last`, and whose records are `damaged` at these places.
    fn tell_damage(&self, block: u32, content: &Content, damaged: &[Range<usize>], last: u64, damages: &mut Damages) {
        // A block that is cut between two records shows no damage of its own.
        if content.damaged.is_empty()
            && damaged.is_empty()
            && let Live::Indexed(index) = &self.live
            && let Some(extent) = index.blocks.get(&block)
        {
            self.report_cut(block, last, extent.count_after(last, &RoaringTreemap::new()), damages);
        }
        let of_content = if content.is_packed { " of what is packed in it" } else { "" };
        let places = content.damaged.iter().map(|place| (place, ""));
        for (place, of) in places.chain(damaged.iter().map(|place| (place, of_content))) {
            damages.add(
                &self.blocks.path_of(block),
                format_args!("damaged from byte {} to {}{of}", place.start, place.end),
            );
        }
    }
}

/// An archive on its way.
struct Output<'a> {
    writer: ArchiveWriter,
    push: &'a mut dyn FnMut(Vec<u8>) -> bool,
    is_wanted: bool,
    /// Messages in it.
    count: u64,
}

impl Output<'_> {
    fn add(&mut self, entry: &ArchiveEntry<'_>) {
        if self.is_wanted {
            self.count += u64::from(entry.seq > 0);
            self.writer.add(entry);
            self.hand_on(CHUNK_BYTES_MIN);
        }
    }

    /// Hands chunks on as long as so many bytes are ready.
    fn hand_on(&mut self, bytes_min: usize) {
        while self.is_wanted && self.writer.ready() >= bytes_min {
            self.is_wanted = (self.push)(self.writer.take(CHUNK_BYTES_MAX));
        }
    }
}

/// Reads a file that nats-server may have written beside the messages.
fn side_file<T>(path: &Path, read: fn(&[u8]) -> Result<T, ReadError>, damages: &mut Damages) -> Option<T> {
    let file = optional_file(path, damages)?;
    read(&file).inspect_err(|_| damages.add(path, "it makes no sense; only the messages count")).ok()
}

fn optional_file(path: &Path, damages: &mut Damages) -> Option<Vec<u8>> {
    regular_file::read(path, INDEX_BYTES_MAX).inspect_err(|error| damages.omit(path, error)).ok()?
}
