//! Building the index of a segment from its file. That takes long, so it is not done on a shard.

use std::borrow::Cow;
use std::collections::BTreeMap;

use bytes::Bytes;
use foldhash::fast::RandomState;
use indexmap::IndexMap;
use smallvec::SmallVec;

use super::{Bloom, Directory, Header, Part, Section, Sizes, Slice, SubjectHash, SubjectPart, fence};
use crate::storage::log::aligned::AlignedBuf;
use crate::storage::log::format::batch::{Batch, Expect, Run, parse};
use crate::storage::log::format::codec;
use crate::storage::log::format::flaw::{Defect, Flaw};
use crate::storage::log::format::record::{Record, records};
use crate::storage::log::format::run::{Detail, Kind};
use crate::storage::log::format::varint::{Reader, put, put_bytes, put_signed};
use crate::storage::log::ids::{BLOCK_BYTES, LogId, Position, SegmentNo, Slot, StreamId, Time};
use crate::storage::log::recovery::Files;
use crate::storage::log::request::DiskFault;

/// Read at once: short, so that commits get their turn between.
const READ_BYTES: u32 = 256 << 10;
/// A part, and a slice, ends before it would grow beyond this.
const PART_BYTES: usize = 4000;
const SLICE_BYTES: usize = 2 << 10;
/// A slice may repeat a subject, and is so many times as long as that at least.
const SLICE_SUBJECTS: usize = 16;
/// Most messages of a section, and most bytes of their subjects.
const SECTION_MESSAGES: usize = 1 << 15;
const SECTION_SUBJECT_BYTES: usize = 1 << 20;
/// When so much is gathered, the rest of the segment stays without an index. That takes some millions of messages.
const MEMORY_MAX: usize = 128 << 20;

/// The segment that an index is made of.
#[derive(Clone, Debug)]
pub struct Source {
    pub(crate) log: LogId,
    pub(crate) store_tag: u64,
    pub(crate) segment: SegmentNo,
    /// What is flushed ends here, or at a seal before.
    pub(crate) end: u32,
    pub(crate) is_sealed: bool,
    /// Batches that are in memory and need not be read, with their offsets, ascending.
    pub(crate) batches: Vec<(u32, Bytes)>,
}

/// A message, with the places of its subject and its sizes in [`Gathered::texts`]. Neighbours share equal ones.
#[derive(Clone, Copy, Debug)]
struct Listed {
    seq: u64,
    time: Time,
    subject: u32,
    sizes: u32,
}

#[derive(Debug, Default)]
struct Gathered {
    streams: BTreeMap<StreamId, (Vec<Listed>, Vec<Slice>)>,
    texts: Vec<u8>,
    /// Bytes of what is in `streams`.
    listed_bytes: usize,
}

/// The file that is being made.
#[derive(Debug)]
struct Writer {
    file: Vec<u8>,
    directory: Directory,
    /// The subjects of each section, with its first number.
    subjects: Vec<(SubjectHash, u64)>,
}

/// The content of the index file. It covers the batches up to the first that is damaged.
///
/// # Errors
/// The segment cannot be read.
pub fn build(files: &mut impl Files, slot: Slot, source: &Source) -> Result<AlignedBuf, DiskFault> {
    let Source { log, store_tag, segment, end, is_sealed, ref batches } = *source;
    let (mut gathered, mut last_batch, mut has_met_seal) = (Gathered::default(), None, false);
    // `window` holds the file from `at` on, beginning at `used`.
    let (mut window, mut used, mut at) = (Cow::<[u8]>::default(), 0, BLOCK_BYTES as u32);
    while at < end && !has_met_seal && gathered.listed_bytes + gathered.texts.len() < MEMORY_MAX {
        let expect = Expect { log, store_tag, position: Position::new(segment, at), next: None };
        match parse(&window[used..], &expect) {
            Ok(batch) => {
                // What this has added of a damaged batch lies beyond what is covered.
                if gathered.add_batch(&batch, at).is_err() {
                    break;
                }
                has_met_seal = batch.runs().any(|run| run.entry.kind == Kind::Seal);
                last_batch = Some((at, batch.head_crc()));
                (used, at) = (used + batch.bytes() as usize, at + batch.bytes());
            }
            Err(Flaw { defect: Defect::Short { .. }, .. }) => {
                let from = at + (window.len() - used) as u32;
                let next = batches.get(batches.partition_point(|(offset, _)| *offset < from));
                let in_memory = next.filter(|(offset, _)| *offset == from).map(|(_, batch)| &batch[..]);
                if let Some(batch) = in_memory.filter(|_| from == at) {
                    (window, used) = (Cow::Borrowed(batch), 0);
                    continue;
                }
                let window = window.to_mut();
                window.drain(..std::mem::take(&mut used));
                if let Some(batch) = in_memory {
                    window.extend_from_slice(batch);
                    continue;
                }
                let wanted = READ_BYTES.min(next.map_or(end, |(offset, _)| *offset).saturating_sub(from)) as usize;
                let read = if wanted == 0 { AlignedBuf::new() } else { files.read(slot, from, wanted)? };
                if read.len() < BLOCK_BYTES {
                    break;
                }
                window.extend_from_slice(&read[..read.len() / BLOCK_BYTES * BLOCK_BYTES]);
            }
            Err(_) => break,
        }
    }
    let mut writer = Writer { file: vec![0; BLOCK_BYTES], directory: Directory::default(), subjects: Vec::new() };
    for (stream, (listed, slices)) in gathered.streams {
        writer.add_subjects(stream, listed, &gathered.texts);
        writer.add_slices(stream, slices);
    }
    let mut directory = Vec::new();
    writer.directory.encode(&mut directory);
    // A segment that was left after a failed write has no seal. After a crash the log may go on in it.
    let covered = if has_met_seal { u32::MAX } else { at };
    let directory = writer.add_part(&mut directory);
    let (bloom, bloom_bytes) = Bloom::build(directory, &writer.subjects);
    let header = Header { last_batch, end, covered, is_sealed, directory, bloom_blocks: bloom.blocks, has_times: true };
    let mut file = AlignedBuf::with_capacity(header.file_bytes() as usize);
    file.extend_from_slice(&header.encode(store_tag, log, segment));
    file.extend_from_slice(&writer.file[BLOCK_BYTES..]);
    file.pad_to(directory.blocks().end as usize);
    file.extend_from_slice(&bloom_bytes);
    Ok(file)
}

impl Gathered {
    fn add_batch(&mut self, batch: &Batch<'_>, at: u32) -> Result<(), Flaw> {
        let mut runs = batch.runs().filter(|run| run.entry.kind == Kind::Messages && run.entry.piece == 0);
        runs.try_for_each(|run| self.add_run(&run, at))
    }

    fn add_run(&mut self, run: &Run<'_>, batch: u32) -> Result<(), Flaw> {
        let (entry, content) = (&run.entry, run.content()?);
        let is_compressed = entry.codec != codec::PLAIN;
        let (listed, slices) = self.streams.entry(entry.stream.expect("messages are of a stream")).or_default();
        let counts = (listed.len(), slices.len());
        let (mut at, mut before, mut subject_before) = (0, (entry.first_seq, entry.first_time), &b""[..]);
        let (mut subject, mut sizes) = (listed.last().map(|earlier| earlier.subject), None);
        for record in records(&content, entry) {
            let Record { message, bytes, .. } = record?;
            // A record that leaves its subject out has the very bytes of the one before.
            let repeats = at > 0 && std::ptr::eq(message.subject, subject_before);
            let known = subject.filter(|known| repeats || at == 0 && text(&self.texts, *known) == message.subject);
            let subject = *subject.insert(known.unwrap_or_else(|| put_subject(&mut self.texts, message.subject)));
            if entry.fragment {
                listed.push(Listed {
                    seq: message.seq,
                    time: message.time,
                    subject,
                    sizes: put_sizes(&mut self.texts, None),
                });
                break;
            }
            let own = Detail::of(&message, bytes).sizes;
            let sizes = match sizes {
                Some((earlier, place)) if earlier == own => place,
                _ => sizes.insert((own, put_sizes(&mut self.texts, Some(own)))).1,
            };
            listed.push(Listed { seq: message.seq, time: message.time, subject, sizes });
            let most = if is_compressed { usize::MAX } else { SLICE_BYTES.max(SLICE_SUBJECTS * message.subject.len()) };
            match slices[counts.1..].last_mut().filter(|slice| (slice.content.bytes + bytes) as usize <= most) {
                Some(slice) => {
                    (slice.last_seq, slice.count) = (message.seq, slice.count + 1);
                    slice.content.bytes += bytes;
                }
                None => slices.push(Slice {
                    first_seq: message.seq,
                    last_seq: message.seq,
                    count: 1,
                    before,
                    subject: if repeats { Bytes::copy_from_slice(message.subject) } else { Bytes::new() },
                    batch,
                    content: Part { offset: entry.offset + at, bytes, crc: 0 },
                    plain_bytes: is_compressed.then_some(entry.plain_bytes),
                }),
            }
            (at, before, subject_before) = (at + bytes, (message.seq, message.time), message.subject);
        }
        for Slice { content: part, .. } in &mut slices[counts.1..] {
            if is_compressed {
                (part.bytes, part.crc) = (entry.bytes, entry.content_crc);
            } else {
                part.crc = crc32fast::hash(&content[(part.offset - entry.offset) as usize..][..part.bytes as usize]);
            }
        }
        self.listed_bytes += size_of_val(&listed[counts.0..]) + size_of_val(&slices[counts.1..]);
        Ok(())
    }
}

/// Returns its place.
fn put_subject(texts: &mut Vec<u8>, subject: &[u8]) -> u32 {
    let at = texts.len();
    put_bytes(texts, subject);
    at as u32
}

/// Appends sizes as a posting has them, and returns their place.
fn put_sizes(texts: &mut Vec<u8>, sizes: Option<Sizes>) -> u32 {
    let at = texts.len();
    // Four numbers are shorter than 128 bytes, so their length takes one.
    texts.push(0);
    Sizes::encode(sizes, texts);
    texts[at] = (texts.len() - at - 1) as u8;
    at as u32
}

#[inline(always)]
fn text(texts: &[u8], at: u32) -> &[u8] {
    let mut reader = Reader::new(&texts[at as usize..]);
    reader.number_inline().and_then(|bytes| reader.slice(bytes)).expect("a text was put there")
}

impl Writer {
    /// Appends these bytes, and empties them.
    fn add_part(&mut self, bytes: &mut Vec<u8>) -> Part {
        let part = Part { offset: self.file.len() as u32, bytes: bytes.len() as u32, crc: crc32fast::hash(bytes) };
        self.file.append(bytes);
        part
    }

    fn add_subjects(&mut self, stream: StreamId, mut listed: Vec<Listed>, texts: &[u8]) {
        // A crash may have torn a transaction, whose numbers were given again: of two with one number the later counts.
        listed.sort_by_key(|message| message.seq);
        listed.dedup_by(|later, earlier| {
            let is_same = later.seq == earlier.seq;
            if is_same {
                *earlier = *later;
            }
            is_same
        });
        let mut rest = &listed[..];
        while !rest.is_empty() {
            let (mut bytes, mut before) = (0, u32::MAX);
            let fits = |message: &&Listed| {
                let has_room = bytes < SECTION_SUBJECT_BYTES;
                if std::mem::replace(&mut before, message.subject) != message.subject {
                    bytes += text(texts, message.subject).len();
                }
                has_room
            };
            let count = rest.iter().take(SECTION_MESSAGES).take_while(fits).count();
            let (section, behind) = rest.split_at(count);
            self.add_section(stream, section, texts);
            rest = behind;
        }
    }

    fn add_section(&mut self, stream: StreamId, listed: &[Listed], texts: &[u8]) {
        let (first_seq, first_time, last_seq) = (listed[0].seq, listed[0].time, listed[listed.len() - 1].seq);
        // Grouping comes first, so that sorting compares subjects, and not each of their messages.
        let mut by_subject = IndexMap::<&[u8], SmallVec<[&[Listed]; 1]>, RandomState>::default();
        for neighbours in listed.chunk_by(|one, next| one.subject == next.subject) {
            by_subject.entry(text(texts, neighbours[0].subject)).or_default().push(neighbours);
        }
        let mut by_subject = Vec::from_iter(&by_subject);
        by_subject.sort_by_key(|(subject, _)| **subject);
        let start = self.directory.subject_parts.len();
        let (mut part, mut postings, mut first, mut last) = (Vec::new(), Vec::new(), &b""[..], &b""[..]);
        for (&subject, messages) in by_subject {
            let (mut seq, mut time) = (first_seq, first_time);
            self.subjects.push((SubjectHash::new(stream, subject), first_seq));
            postings.clear();
            for message in messages.iter().copied().flatten() {
                put(&mut postings, message.seq - std::mem::replace(&mut seq, message.seq));
                put_signed(&mut postings, message.time.wrapping_sub(std::mem::replace(&mut time, message.time)));
                postings.extend_from_slice(text(texts, message.sizes));
            }
            if !part.is_empty() && part.len() + subject.len() + postings.len() > PART_BYTES {
                self.add_subject_part(&mut part, first, last);
            }
            if part.is_empty() {
                (first, last) = (subject, b"");
            }
            let shared = last.iter().zip(subject).take_while(|(one, other)| one == other).count();
            put(&mut part, shared as u64);
            put_bytes(&mut part, &subject[shared..]);
            put_bytes(&mut part, &postings);
            last = subject;
        }
        self.add_subject_part(&mut part, first, last);
        let parts = start..self.directory.subject_parts.len();
        self.directory.sections.push(Section { stream, first_seq, last_seq, first_time: Some(first_time), parts });
    }

    fn add_subject_part(&mut self, bytes: &mut Vec<u8>, first: &[u8], last: &[u8]) {
        let (part, [first, last]) = (self.add_part(bytes), [first, last].map(|it| Bytes::copy_from_slice(fence(it))));
        self.directory.subject_parts.push(SubjectPart { part, first, last });
    }

    fn add_slices(&mut self, stream: StreamId, mut slices: Vec<Slice>) {
        slices.sort_by_key(|slice| slice.last_seq);
        let mut bytes = Vec::new();
        for (place, slice) in slices.iter().enumerate() {
            slice.encode((!bytes.is_empty()).then(|| &slices[place - 1]), &mut bytes);
            if bytes.len() >= PART_BYTES || place + 1 == slices.len() {
                let part = self.add_part(&mut bytes);
                self.directory.slice_parts.push((stream, slice.last_seq, part));
            }
        }
    }
}
