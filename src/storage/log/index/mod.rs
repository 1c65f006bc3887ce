//! The index of a segment: which messages have which subject, and at which byte each of them lies.
//!
//! It is a file `NNNNNNNN.index` beside the segment's, and holds nothing that the segment does not. So it is not flushed,
//! and whatever is wrong with it only means that it is built again (`build.rs`). It knows nothing of removals: it lists
//! what was written, and streams say what of that is needed and where it is valid.
//!
//! ```text
//! file        | header | part | part | … | directory | zeros up to a block | Bloom filter |
//! header      "LEATIDX2", store tag, log, segment, last batch (offset, checksum), end, covered, sealed, directory,
//!             blocks of the Bloom filter; it takes a block, whose checksum is in its last four bytes
//! directory   sections, each with its parts of subjects; then the parts of slices
//! ```
//! Numbers are [varints](super::format::varint). A *part* has about 4 KiB, and is named by its offset, its length and its
//! checksum. Those of the directory are in the header, so one chain of checksums leads to each byte.
//!
//! **Subjects.** A *section* has consecutive messages of one stream, and no more than a turn may go through. Its parts
//! hold its subjects in order, each as the bytes that it shares with the one before, the rest, and its *postings*: for
//! each message the distances from the number and the time before, and the bytes of record, reply, headers and payload. A message in
//! pieces has a record of no bytes there, and nothing more. The directory has the beginnings of the first and the last
//! subject of each part. A question about a subject without wildcards asks the Bloom filter first (`bloom.rs`).
//! An index with "LEATIDX1" has no times, in postings or sections. It stays in use, so that an upgrade does not read the whole store.
//!
//! **Slices.** A *slice* is about 2 KiB of a run, with its own checksum and what it takes to decode its records without
//! those before it. A compressed run is one slice, and a message in pieces has none. The slices of a stream are in the order
//! of their last numbers.
//!
//! The checksum of the last batch that the index covers ties it to the segment: through the chain of heads, it stands for
//! all before.

mod bloom;
mod build;
#[cfg(test)]
mod tests;

use std::ops::Range;

use bytes::Bytes;

pub(crate) use self::bloom::{Bloom, SubjectHash};
pub use self::build::{Source, build};
use super::format::varint::{ReadError, Reader, put, put_bytes, put_signed};
use super::ids::{BLOCK_BYTES, LogId, Position, SegmentNo, StreamId, Time};
use crate::base::subject::{has_wildcard, literal_prefix, selects};

const MAGIC: [u8; 8] = *b"LEATIDX2";
const MAGIC_WITHOUT_TIMES: [u8; 8] = *b"LEATIDX1";
/// The directory has so many bytes of a subject.
const FENCE_BYTES: usize = 128;

/// Some bytes of the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Part {
    pub(crate) offset: u32,
    pub(crate) bytes: u32,
    pub(crate) crc: u32,
}

/// What the first block says.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Header {
    /// Where the last batch begins that was indexed, and the checksum of its head.
    pub(crate) last_batch: Option<(u32, u32)>,
    /// Where the segment ended at that time.
    pub(crate) end: u32,
    /// The batches that begin below this are indexed: `u32::MAX` if the last of them has the seal.
    pub(crate) covered: u32,
    /// The log had left the segment.
    pub(crate) is_sealed: bool,
    pub(crate) directory: Part,
    /// With none, any subject may be there.
    pub(crate) bloom_blocks: u32,
    pub(crate) has_times: bool,
}

/// Where the parts are.
#[derive(Debug, Default)]
pub(crate) struct Directory {
    /// By stream and number.
    sections: Vec<Section>,
    subject_parts: Vec<SubjectPart>,
    /// Stream, last number and part, ascending.
    slice_parts: Vec<(StreamId, u64, Part)>,
}

/// All messages that a stream has in the segment between two numbers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Section {
    stream: StreamId,
    pub(crate) first_seq: u64,
    pub(crate) last_seq: u64,
    /// `None` in an index without times.
    first_time: Option<Time>,
    parts: Range<usize>,
}

#[derive(Debug)]
struct SubjectPart {
    part: Part,
    first: Bytes,
    last: Bytes,
}

/// A message of a subject.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Posting {
    pub(crate) seq: u64,
    /// Zero in an index without times.
    pub(crate) time: Time,
    /// `None` for a message in pieces.
    pub(crate) sizes: Option<Sizes>,
}

/// The bytes of a message's record and of its parts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Sizes {
    pub(crate) record: u32,
    pub(crate) reply: u32,
    pub(crate) headers: u32,
    pub(crate) payload: u32,
}

/// Neighbouring records of one run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Slice {
    pub(crate) first_seq: u64,
    pub(crate) last_seq: u64,
    pub(crate) count: u32,
    /// Number and time of the record before; at the beginning of a run those of its first.
    pub(crate) before: (u64, i64),
    /// The subject of the record before, if the first one refers to that.
    pub(crate) subject: Bytes,
    /// Where its batch begins in the segment.
    pub(crate) batch: u32,
    /// Its bytes in the segment.
    pub(crate) content: Part,
    /// The bytes of its records, if it is a compressed run.
    pub(crate) plain_bytes: Option<u32>,
}

impl Part {
    /// Its bytes among those that were read from `offset` on, if they are there and sound.
    pub(crate) fn within<'a>(&self, read: &'a [u8], offset: u32) -> Option<&'a [u8]> {
        let bytes = read.get(self.offset.checked_sub(offset)? as usize..)?.get(..self.bytes as usize)?;
        (crc32fast::hash(bytes) == self.crc).then_some(bytes)
    }

    /// The whole blocks that hold it.
    pub(crate) fn blocks(&self) -> Range<u32> {
        let block = BLOCK_BYTES as u32;
        self.offset / block * block..(self.offset + self.bytes).next_multiple_of(block)
    }

    fn encode(&self, out: &mut Vec<u8>) {
        put(out, self.offset.into());
        put(out, self.bytes.into());
        out.extend_from_slice(&self.crc.to_le_bytes());
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Self, ReadError> {
        let (offset, bytes) = (reader.small()?, reader.small()?);
        offset.checked_add(bytes).and_then(|end| end.checked_add(BLOCK_BYTES as u32)).ok_or(ReadError::TooLarge)?;
        Ok(Self { offset, bytes, crc: u32::from_le_bytes(reader.array()?) })
    }
}

impl Header {
    /// Bytes of the file.
    pub(crate) fn file_bytes(&self) -> u32 {
        self.bloom().end().expect("a header is parsed or built")
    }

    /// Whether another build would cover no more of a segment that the log has left, and that ends there.
    pub(crate) fn is_final(&self, end: u32) -> bool {
        self.is_sealed && (self.covered == u32::MAX || end <= self.end)
    }

    pub(crate) fn bloom(&self) -> Bloom {
        Bloom { directory: self.directory, blocks: self.bloom_blocks }
    }

    fn encode(&self, store_tag: u64, log: LogId, segment: SegmentNo) -> Vec<u8> {
        let mut out = identity(self.has_times, store_tag, log, segment);
        let (offset, crc) = self.last_batch.unwrap_or((0, 0));
        for number in [offset, crc, self.end, self.covered, self.is_sealed.into()] {
            put(&mut out, number.into());
        }
        self.directory.encode(&mut out);
        put(&mut out, self.bloom_blocks.into());
        out.resize(BLOCK_BYTES - 4, 0);
        out.extend_from_slice(&crc32fast::hash(&out).to_le_bytes());
        out
    }

    /// `None` unless the file begins with the header of an index of this segment.
    pub(crate) fn parse(file: &[u8], store_tag: u64, log: LogId, segment: SegmentNo) -> Option<Self> {
        let (block, crc) = file.get(..BLOCK_BYTES)?.split_last_chunk()?;
        let has_times = block.starts_with(&MAGIC);
        let rest = block.strip_prefix(&identity(has_times, store_tag, log, segment)[..])?;
        let reader = &mut Reader::new((crc32fast::hash(block) == u32::from_le_bytes(*crc)).then_some(rest)?);
        let mut next = || reader.small().ok();
        let (offset, crc, end, covered, is_sealed) = (next()?, next()?, next()?, next()?, next()? != 0);
        let last_batch = (offset > 0).then_some((offset, crc));
        let (directory, bloom_blocks) = (Part::decode(reader).ok()?, reader.small().ok()?);
        let header = Self { last_batch, end, covered, is_sealed, directory, bloom_blocks, has_times };
        ((offset as usize).is_multiple_of(BLOCK_BYTES) && header.bloom().end().is_some()).then_some(header)
    }
}

fn identity(has_times: bool, store_tag: u64, log: LogId, segment: SegmentNo) -> Vec<u8> {
    let mut out = if has_times { MAGIC } else { MAGIC_WITHOUT_TIMES }.to_vec();
    [store_tag, log.0.into(), segment.0.into()].into_iter().for_each(|number| put(&mut out, number));
    out
}

impl Directory {
    fn encode(&self, out: &mut Vec<u8>) {
        put(out, self.sections.len() as u64);
        for Section { stream, first_seq, last_seq, first_time, parts } in &self.sections {
            [stream.get(), *first_seq, *last_seq].into_iter().for_each(|number| put(out, number));
            first_time.iter().for_each(|time| put_signed(out, *time));
            put(out, parts.len() as u64);
            for SubjectPart { part, first, last } in &self.subject_parts[parts.clone()] {
                part.encode(out);
                put_bytes(out, first);
                put_bytes(out, last);
            }
        }
        for (stream, last_seq, part) in &self.slice_parts {
            put(out, stream.get());
            put(out, *last_seq);
            part.encode(out);
        }
    }

    pub(crate) fn decode(bytes: &Bytes, has_times: bool) -> Result<Self, ReadError> {
        let (reader, mut directory) = (&mut Reader::new(bytes), Self::default());
        let stream = |reader: &mut Reader<'_>| StreamId::new(reader.number()?).ok_or(ReadError::TooLarge);
        for _ in 0..reader.count()? {
            let (stream, first_seq, last_seq) = (stream(reader)?, reader.number()?, reader.number()?);
            let first_time = has_times.then(|| reader.signed()).transpose()?;
            let start = directory.subject_parts.len();
            for _ in 0..reader.count()? {
                let part = Part::decode(reader)?;
                let (first, last) = (bytes.slice_ref(reader.bytes()?), bytes.slice_ref(reader.bytes()?));
                directory.subject_parts.push(SubjectPart { part, first, last });
            }
            let parts = start..directory.subject_parts.len();
            directory.sections.push(Section { stream, first_seq, last_seq, first_time, parts });
        }
        while !reader.rest().is_empty() {
            directory.slice_parts.push((stream(reader)?, reader.number()?, Part::decode(reader)?));
        }
        Ok(directory)
    }

    /// What it takes beside the bytes that it was decoded from.
    pub(crate) fn memory(&self) -> usize {
        size_of_val(&*self.sections) + size_of_val(&*self.subject_parts) + size_of_val(&*self.slice_parts)
    }

    /// The section between whose numbers this one lies.
    pub(crate) fn section(&self, stream: StreamId, seq: u64) -> Option<&Section> {
        let place = self.sections.partition_point(|section| (section.stream, section.last_seq) < (stream, seq));
        self.sections.get(place).filter(|section| section.stream == stream && section.first_seq <= seq)
    }

    /// The parts of a section that may have subjects which any of the filters selects, in the order of the file.
    pub(crate) fn subject_parts(&self, section: &Section, filters: &[Box<[u8]>]) -> Vec<Part> {
        let (all, mut parts) = (&self.subject_parts[section.parts.clone()], Vec::new());
        for filter in filters {
            let is_pattern = has_wildcard(filter);
            let key = fence(if is_pattern { literal_prefix(filter) } else { filter });
            let behind = all[all.partition_point(|part| &*part.last < key)..].iter();
            let found = behind.take_while(|part| &*part.first <= key || is_pattern && part.first.starts_with(key));
            parts.extend(found.map(|found| found.part));
        }
        parts.sort_unstable_by_key(|part| part.offset);
        parts.dedup();
        parts
    }

    /// The bytes of all parts of a section.
    pub(crate) fn subject_bytes(&self, section: &Section) -> u64 {
        self.subject_parts[section.parts.clone()].iter().map(|it| u64::from(it.part.bytes)).sum()
    }

    /// The part with the first slice of a stream that does not end before this number.
    pub(crate) fn slice_part(&self, stream: StreamId, seq: u64) -> Option<Part> {
        let place = self.slice_parts.partition_point(|(of, last_seq, _)| (*of, *last_seq) < (stream, seq));
        self.slice_parts.get(place).filter(|(of, ..)| *of == stream).map(|(.., part)| *part)
    }
}

fn fence(subject: &[u8]) -> &[u8] {
    &subject[..subject.len().min(FENCE_BYTES)]
}

impl Section {
    /// Visits the messages in one of its parts of subjects that any of the filters selects.
    pub(crate) fn visit(
        &self,
        part: &[u8],
        filters: &[Box<[u8]>],
        mut each: impl FnMut(&[u8], Posting),
    ) -> Result<(), ReadError> {
        let (reader, mut subject) = (&mut Reader::new(part), Vec::new());
        while !reader.rest().is_empty() {
            subject.truncate(reader.small()? as usize);
            subject.extend_from_slice(reader.bytes()?);
            let postings = &mut Reader::new(reader.bytes()?);
            if !filters.iter().any(|filter| selects(filter, &subject)) {
                continue;
            }
            let (mut seq, mut time) = (self.first_seq, self.first_time.unwrap_or(0));
            while !postings.rest().is_empty() {
                seq = seq.checked_add(postings.number()?).ok_or(ReadError::TooLarge)?;
                if self.first_time.is_some() {
                    time = time.wrapping_add(postings.signed()?);
                }
                each(&subject, Posting { seq, time, sizes: Sizes::decode(postings)? });
            }
        }
        Ok(())
    }
}

impl Sizes {
    fn encode(sizes: Option<Self>, out: &mut Vec<u8>) {
        let Some(Self { record, reply, headers, payload }) = sizes else { return put(out, 0) };
        [record, reply, headers, payload].into_iter().for_each(|bytes| put(out, bytes.into()));
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Option<Self>, ReadError> {
        let record @ 1.. = reader.small()? else { return Ok(None) };
        Ok(Some(Self { record, reply: reader.small()?, headers: reader.small()?, payload: reader.small()? }))
    }
}

impl Slice {
    /// Where its batch is.
    pub(crate) fn position(&self, segment: SegmentNo) -> Position {
        Position::new(segment, self.batch)
    }

    /// `earlier` is the one before it in its part. Numbers and times are told as differences to that.
    fn encode(&self, earlier: Option<&Self>, out: &mut Vec<u8>) {
        let (seq, time) = earlier.map_or((0, 0), |earlier| (earlier.last_seq, earlier.before.1));
        put(out, self.last_seq - seq);
        put(out, self.last_seq - self.first_seq);
        put(out, self.first_seq - self.before.0);
        put_signed(out, self.before.1.wrapping_sub(time));
        put(out, self.count.into());
        put(out, u64::from(self.content.offset - self.batch));
        self.content.encode(out);
        put(out, self.plain_bytes.unwrap_or(0).into());
        let repeats = earlier.is_some_and(|earlier| earlier.subject == self.subject);
        put(out, if repeats { 0 } else { self.subject.len() as u64 + 1 });
        out.extend_from_slice(if repeats { b"" } else { &self.subject });
    }

    /// The slices of a part.
    pub(crate) fn decode_all(part: &Bytes) -> Result<Vec<Self>, ReadError> {
        let (reader, mut slices) = (&mut Reader::new(part), Vec::<Self>::new());
        while !reader.rest().is_empty() {
            let (seq, time) = slices.last().map_or((0, 0), |earlier| (earlier.last_seq, earlier.before.1));
            let last_seq = seq.checked_add(reader.number()?).ok_or(ReadError::TooLarge)?;
            let first_seq = last_seq.checked_sub(reader.number()?).ok_or(ReadError::TooLarge)?;
            let seq_before = first_seq.checked_sub(reader.number()?).ok_or(ReadError::TooLarge)?;
            let before = (seq_before, time.wrapping_add(reader.signed()?));
            let (count, within_batch, content) = (reader.small()?, reader.small()?, Part::decode(reader)?);
            let batch = content.offset.checked_sub(within_batch).ok_or(ReadError::TooLarge)?;
            let plain_bytes = Some(reader.small()?).filter(|bytes| *bytes > 0);
            let subject = match reader.number()?.checked_sub(1) {
                Some(bytes) => part.slice_ref(reader.slice(bytes)?),
                None => slices.last().map(|earlier| earlier.subject.clone()).unwrap_or_default(),
            };
            slices.push(Self { first_seq, last_seq, count, before, subject, batch, content, plain_bytes });
        }
        slices.shrink_to_fit();
        Ok(slices)
    }
}
