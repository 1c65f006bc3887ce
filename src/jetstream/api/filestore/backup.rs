//! A backup of nats-server 2.10 to 2.14 becomes the entries of an archive, as its bytes come in.
//!
//! Such a backup is a tar archive of the stream's files, neither encrypted nor compressed: `meta.inf`, the blocks,
//! `index.db` before or behind them, and then the consumers. The blocks also hold messages that are gone, and only what
//! follows tells which. No block is kept until then: each message is passed on, and a later entry takes it back.

use std::collections::VecDeque;
use std::ops::RangeInclusive;

use serde::Deserialize;
use serde_json::json;
use serde_json::value::RawValue;

use super::consumer;
use super::index::{self, Index};
use super::records::{self, CHECKSUM_BYTES, Record};
use super::sources::Sources;
use super::tar::{self, BLOCK_BYTES, Head};
use crate::base::clock::Time;
use crate::jetstream::api::archive::{
    ArchiveEntry, ArchivedConsumer, BODY_BYTES_MAX, CONSUMERS, DAMAGED, Damage, HISTORY, REMOVAL, STATE,
};
use crate::jetstream::api::time::WireTime;

/// What a backup begins with: the name of its first file, or that of the attributes before it.
pub(crate) const BEGINNINGS: [&[u8]; 2] = [b"meta.inf", b"PaxHeade"];

/// The largest configuration or state of a consumer.
const FILE_BYTES_MAX: u64 = 8 << 20;
/// A larger index is passed over. The limits of the stream then remove what only it would have told.
const INDEX_BYTES_MAX: u64 = 64 << 20;
/// Messages that are looked up in the index at a time.
const SLICE: usize = 256;
/// An entry that does nothing. It stands for work that has made no other entry, so that the reader's turn ends.
const FILLER: &[u8] = b"filler";

const DAMAGED_BLOCK: Damage = "a block of messages is damaged";
const FAILED: Damage = "the server that made the backup has failed to read the stream";

/// A backup as far as it has come.
#[derive(Debug, Default)]
pub(crate) struct Backup {
    stage: Stage,
    /// Bytes to pass over before that goes on.
    skipped_bytes: u64,
    /// The name of the next file, if its attributes had it.
    long_name: Option<String>,
    stream: Option<Meta>,
    /// The name and the configuration of the consumer whose state comes next.
    consumer: Option<(String, Box<RawValue>)>,
    index: Option<Index>,
    sources: Sources,
    /// The messages that were passed on, with their blocks.
    passed: VecDeque<(u32, RangeInclusive<u64>)>,
    /// The highest number in any record, and its time.
    last: (u64, Time),
    /// The last block, and how it ends.
    end: (u32, [u8; CHECKSUM_BYTES]),
}

/// What the next bytes are.
#[derive(Debug, Default)]
enum Stage {
    #[default]
    Head,
    /// A file that is read when all of it is there.
    File {
        kind: Kind,
        bytes: usize,
    },
    Block {
        number: u32,
        key: highway::Key,
        bytes_left: u64,
        padding: u64,
    },
    /// All files have come.
    Removing,
    Done,
}

#[derive(Debug)]
enum Kind {
    Attributes,
    Stream,
    Index,
    Consumer(String),
    ConsumerState(String),
}

/// What is needed of `meta.inf`, of a stream or a consumer.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Meta {
    name: String,
    #[serde(rename = "Created")]
    created: WireTime,
}

impl Backup {
    /// The memory that it takes.
    pub(crate) fn held_bytes(&self) -> usize {
        let passed = self.passed.capacity() * size_of::<(u32, RangeInclusive<u64>)>();
        let consumer = self.consumer.as_ref().map_or(0, |(_, config)| config.get().len());
        passed + consumer + self.index.as_ref().map_or(0, |index| index.held_bytes) + self.sources.held_bytes()
    }

    /// Takes what it can from the beginning of `input`, and appends entries to `entries`. Returns whether there are any.
    ///
    /// # Errors
    /// What is wrong with the backup.
    pub(crate) fn translate(&mut self, input: &mut Vec<u8>, entries: &mut Vec<u8>) -> Result<bool, Damage> {
        let (before, mut used) = (entries.len(), 0);
        while let Some(bytes) = self.step(&input[used..], entries)? {
            used += bytes;
        }
        if let Some(bytes @ 1..) = used.checked_sub(entries.len() - before) {
            ArchiveEntry { name: FILLER, payload: &input[..bytes], ..ArchiveEntry::default() }.write(entries);
        }
        input.drain(..used);
        if matches!(self.stage, Stage::Removing) {
            self.remove_some(entries);
        }
        Ok(entries.len() > before)
    }

    /// Takes the next head, file or record. Gives its size, or `None` if more bytes have to come.
    fn step(&mut self, rest: &[u8], entries: &mut Vec<u8>) -> Result<Option<usize>, Damage> {
        if self.skipped_bytes > 0 {
            let bytes = self.skipped_bytes.min(rest.len() as u64);
            self.skipped_bytes -= bytes;
            return Ok((bytes > 0).then_some(bytes as usize));
        }
        match self.stage {
            Stage::Head => {
                let Some(head) = rest.first_chunk() else { return Ok(None) };
                self.take_head(Head::read(head).ok_or(DAMAGED)?)?;
                Ok(Some(BLOCK_BYTES))
            }
            Stage::File { bytes, .. } if rest.len() < bytes => Ok(None),
            Stage::File { bytes, .. } => {
                let Stage::File { kind, .. } = std::mem::take(&mut self.stage) else { unreachable!("it has matched") };
                self.skipped_bytes = padding(bytes as u64);
                self.take_file(kind, &rest[..bytes], entries)?;
                Ok(Some(bytes))
            }
            Stage::Block { bytes_left: 0, padding, .. } => {
                (self.stage, self.skipped_bytes) = (Stage::Head, padding);
                Ok(Some(0))
            }
            Stage::Block { number, key, ref mut bytes_left, .. } => {
                let Some(bytes) = records::record_bytes(rest) else { return Ok(None) };
                if bytes as u64 > (*bytes_left).min(BODY_BYTES_MAX) {
                    return Err(DAMAGED_BLOCK);
                }
                let Some(whole) = rest.get(..bytes) else { return Ok(None) };
                let (record, _) = records::record(key, whole).ok_or(DAMAGED_BLOCK)?;
                *bytes_left -= bytes as u64;
                self.end.1 = *whole.last_chunk().expect("a record ends with its checksum");
                self.take_record(number, record, entries)?;
                Ok(Some(bytes))
            }
            Stage::Removing | Stage::Done => Ok(None),
        }
    }

    fn take_head(&mut self, head: Head) -> Result<(), Damage> {
        let (name, bytes) = match head {
            Head::Attributes { bytes } => return self.expect(Kind::Attributes, bytes, FILE_BYTES_MAX),
            Head::File { name, bytes } => (self.long_name.take().unwrap_or(name), bytes),
            Head::End => {
                self.stage = Stage::Removing;
                return self.stream.as_ref().map(drop).ok_or(DAMAGED);
            }
        };
        // A server on Windows writes the names of consumers' files in its own way.
        let path: Vec<&str> = name.splitn(4, ['/', '\\']).collect();
        let block = name.strip_prefix("msgs/").and_then(|name| name.strip_suffix(".blk")?.parse().ok());
        match (&path[..], block) {
            (["meta.inf"], _) => return self.expect(Kind::Stream, bytes, FILE_BYTES_MAX),
            (["msgs", "index.db"], _) if bytes <= INDEX_BYTES_MAX => {
                return self.expect(Kind::Index, bytes, INDEX_BYTES_MAX);
            }
            (["obs", name, "meta.inf"], _) => {
                return self.expect(Kind::Consumer((*name).to_owned()), bytes, FILE_BYTES_MAX);
            }
            (["obs", name, "o.dat"], _) => {
                return self.expect(Kind::ConsumerState((*name).to_owned()), bytes, FILE_BYTES_MAX);
            }
            (["errors.txt"], _) => return Err(FAILED),
            (_, Some(number)) => {
                let key = records::key_of_block(&self.stream.as_ref().ok_or(DAMAGED)?.name, number);
                self.stage = Stage::Block { number, key, bytes_left: bytes, padding: padding(bytes) };
                self.end = (number, [0; CHECKSUM_BYTES]);
            }
            _ => self.skipped_bytes = bytes + padding(bytes),
        }
        Ok(())
    }

    fn expect(&mut self, kind: Kind, bytes: u64, bytes_max: u64) -> Result<(), Damage> {
        self.stage = Stage::File { kind, bytes: bytes as usize };
        if bytes <= bytes_max { Ok(()) } else { Err("a file in it is too large") }
    }

    fn take_file(&mut self, kind: Kind, file: &[u8], entries: &mut Vec<u8>) -> Result<(), Damage> {
        match kind {
            Kind::Attributes => self.long_name = tar::long_name(file),
            Kind::Stream => {
                self.stream = Some(serde_json::from_slice(file).map_err(|_| DAMAGED)?);
                ArchiveEntry { name: HISTORY, ..ArchiveEntry::default() }.write(entries);
            }
            Kind::Index => {
                let content = self.stream.as_ref().and_then(|stream| index::checked(&stream.name, file));
                self.index = content.and_then(index::read);
            }
            Kind::Consumer(name) => self.consumer = Some((name, serde_json::from_slice(file).map_err(|_| DAMAGED)?)),
            Kind::ConsumerState(name) => {
                let (_, config) = self.consumer.take().filter(|(known, _)| *known == name).ok_or(DAMAGED)?;
                let Meta { created, .. } = serde_json::from_str(config.get()).map_err(|_| DAMAGED)?;
                let state = consumer::read(file, self.last_given().0).map_err(|_| DAMAGED)?;
                let json = serde_json::to_vec(&ArchivedConsumer { config, state, created, keep_ns: 0 });
                let json = json.expect("plain strings and numbers always serialise");
                let name = [CONSUMERS, name.as_bytes()].concat();
                ArchiveEntry { name: &name, payload: &json, ..ArchiveEntry::default() }.write(entries);
            }
        }
        Ok(())
    }

    fn take_record(&mut self, block: u32, record: Record<'_>, entries: &mut Vec<u8>) -> Result<(), Damage> {
        self.last = self.last.max(record.seq_and_time());
        let newest = self.passed.back().map_or(0, |(_, seqs)| *seqs.end());
        match record {
            Record::Message { subject, .. } if !records::is_stored_subject(subject) => return Err(DAMAGED_BLOCK),
            Record::Message { seq, time, subject, headers, payload } if seq > newest => {
                self.sources.note(seq, headers);
                match self.passed.back_mut() {
                    Some((known, seqs)) if *known == block && seq == newest + 1 => *seqs = *seqs.start()..=seq,
                    _ => self.passed.push_back((block, seq..=seq)),
                }
                ArchiveEntry { name: subject, time, seq, headers, payload }.write(entries);
            }
            Record::Deletion { seq, .. } => write_removal(seq, entries),
            Record::Message { .. } | Record::Erased { .. } => {}
        }
        Ok(())
    }

    /// The last number that the stream has given, and when.
    fn last_given(&self) -> (u64, Time) {
        self.index.as_ref().map(|index| index.last).filter(|last| last.0 >= self.last.0).unwrap_or(self.last)
    }

    /// Takes back the next messages that the index lacks, or ends the archive.
    fn remove_some(&mut self, entries: &mut Vec<u8>) {
        // Clients may have published between the last block and the index.
        let index = self
            .index
            .as_ref()
            .filter(|index| index.last.0 <= self.last.0 || index.is_current(self.end.0, &self.end.1));
        if let Some(index) = index
            && let Some((block, seqs)) = self.passed.front_mut()
        {
            let slice = seqs.by_ref().take(SLICE);
            slice.filter(|seq| index.has_removed(*block, *seq)).for_each(|seq| write_removal(seq, entries));
            if RangeInclusive::is_empty(seqs) {
                self.passed.pop_front();
            }
            return ArchiveEntry { name: FILLER, ..ArchiveEntry::default() }.write(entries);
        }
        let ((last_seq, time), created) = (self.last_given(), self.stream.as_ref().map(|stream| stream.created));
        let state = json!({ "last_seq": last_seq, "last_ts": WireTime(Some(time)), "created": created }).to_string();
        ArchiveEntry { name: STATE, payload: state.as_bytes(), ..ArchiveEntry::default() }.write(entries);
        self.sources.entries().for_each(|entry| entry.write(entries));
        ArchiveEntry::default().write(entries);
        self.stage = Stage::Done;
    }
}

fn write_removal(seq: u64, entries: &mut Vec<u8>) {
    ArchiveEntry { name: REMOVAL, payload: &seq.to_le_bytes(), ..ArchiveEntry::default() }.write(entries);
}

/// Bytes between a file of this size and the next head.
fn padding(bytes: u64) -> u64 {
    bytes.next_multiple_of(BLOCK_BYTES as u64) - bytes
}
