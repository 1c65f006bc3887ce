//! Records: how a message and a control record lie in the content of a run.
//!
//! The layout is drawn in the [module above](super).

use std::ops::RangeInclusive;

use super::builder::RECORD_BYTES_MAX;
use super::flaw::{Defect, Flaw};
use super::fragment::needs_fragments;
use super::run::RunEntry;
use super::varint::{self, Reader, VARINT_BYTES_MAX};
use crate::storage::log::aligned::AlignedBuf;
use crate::storage::log::ids::Time;
use crate::storage::log::index::{Part, Slice};
use crate::storage::log::message::Message;

const REPLY: u8 = 1;
const HEADERS: u8 = 1 << 1;
const EXPIRES: u8 = 1 << 2;
const ID: u8 = 1 << 3;
const SAME_SUBJECT: u8 = 1 << 4;
const FRAGMENT: u8 = 1 << 5;
const EXTENSION: u8 = 1 << 6;
const UNKNOWN: u8 = 1 << 7;
const USUAL: u8 = SAME_SUBJECT;

/// Most bytes of a message's record beside its subject, reply, headers and payload.
pub(crate) const RECORD_HEAD_BYTES_MAX: usize = 1 + 8 * VARINT_BYTES_MAX + 8 + 16;

/// What a record is told as the difference to: the record before it in its run, or the run's entry.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Before {
    pub(crate) seq: u64,
    pub(crate) time: Time,
    pub(crate) same_subject: bool,
}

/// A message, or a part of one, as a run holds it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Record<'a> {
    /// The message; of a part, the piece of its headers and payload.
    pub(crate) message: Message<'a>,
    /// Which part of a message this is; `None` for a whole one.
    pub(crate) fragment: Option<FragmentNo>,
    /// Bytes of the record in the log.
    pub(crate) bytes: u32,
}

/// The number of a part of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FragmentNo {
    /// Counted from zero.
    pub(crate) index: u32,
    /// How many there are.
    pub(crate) count: u32,
}

/// Appends the record of `m` to `out`; returns its bytes. `before.seq` is not above that of `m`.
#[inline(always)]
pub(crate) fn encode(out: &mut AlignedBuf, before: Before, m: &Message<'_>, fragment: Option<FragmentNo>) -> usize {
    let subject = if before.same_subject { &[][..] } else { m.subject };
    let body = subject.len() + m.reply.len() + m.headers.len() + m.payload.len();
    let room = out.spare(RECORD_HEAD_BYTES_MAX + body);
    let mut flags = 0;
    let (step, delay) = (m.seq - before.seq, m.time.wrapping_sub(before.time));
    let mut at = if (step, delay) == (1, 0) {
        copy(room, 1, &[1, 0])
    } else {
        let at = varint::put_at(room, 1, step);
        varint::put_at(room, at, varint::fold(delay))
    };
    if before.same_subject {
        flags |= SAME_SUBJECT;
    } else {
        at = varint::put_at(room, at, subject.len() as u64);
    }
    if !m.reply.is_empty() {
        flags |= REPLY;
        at = varint::put_at(room, at, m.reply.len() as u64);
    }
    if !m.headers.is_empty() {
        flags |= HEADERS;
        at = varint::put_at(room, at, m.headers.len() as u64);
    }
    at = varint::put_at(room, at, m.payload.len() as u64);
    if let Some(expires) = m.expires {
        flags |= EXPIRES;
        at = copy(room, at, &expires.to_le_bytes());
    }
    if let Some(id) = m.id {
        flags |= ID;
        at = copy(room, at, &id.to_le_bytes());
    }
    if let Some(part) = fragment {
        flags |= FRAGMENT;
        at = varint::put_at(room, at, part.index.into());
        at = varint::put_at(room, at, part.count.into());
    }
    room[0] = flags;
    if !before.same_subject {
        at = copy(room, at, subject);
    }
    if flags & REPLY != 0 {
        at = copy(room, at, m.reply);
    }
    if flags & HEADERS != 0 {
        at = copy(room, at, m.headers);
    }
    at = copy(room, at, m.payload);
    out.advance(at);
    at
}

#[inline]
fn copy(out: &mut [u8], at: usize, bytes: &[u8]) -> usize {
    out[at..at + bytes.len()].copy_from_slice(bytes);
    at + bytes.len()
}

/// The records of a run of messages, from its verified content.
///
/// Ends after the first flaw. Makes sure that sequence numbers rise from the first to the last that the entry announces
/// and that as many records are there as it says.
#[derive(Clone, Debug)]
pub struct Records<'a> {
    rest: &'a [u8],
    content: &'a [u8],
    entry: Bounds,
    seq: u64,
    time: Time,
    subject: Option<&'a [u8]>,
    seen: u32,
}

/// Neighbouring records as they are encoded. They make sense only behind the record that they have followed.
#[derive(Clone, Copy, Debug)]
pub(super) struct EncodedRecords<'a> {
    pub(super) bytes: &'a [u8],
    pub(super) count: u32,
    pub(super) last_seq: u64,
    pub(super) last_time: Time,
}

/// What records are held against: as in [`RunEntry`].
#[derive(Clone, Copy, Debug)]
struct Bounds {
    offset: u32,
    count: u32,
    last_seq: u64,
    fragment: bool,
}

/// Reads the records of a run of messages. `content` is what [`crate::storage::log::Run::content`] returned.
#[inline]
#[must_use]
pub fn records<'a>(content: &'a [u8], entry: &RunEntry) -> Records<'a> {
    let RunEntry { offset, count, first_seq, last_seq, first_time, fragment, .. } = *entry;
    Records::new(content, Bounds { offset, count, last_seq, fragment }, first_seq, first_time)
}

/// Reads the records of a [slice](crate::storage::log::index::Slice) of a run. `subject` is that of the record before.
pub(crate) fn records_of_slice<'a>(content: &'a [u8], slice: &Slice, subject: &'a [u8]) -> Records<'a> {
    let (seq, time) = slice.before;
    // Only the first record of a run has the number that it is told as the difference to.
    let seen = u32::from(seq < slice.first_seq);
    let Slice { last_seq, count, content: Part { offset, .. }, .. } = *slice;
    let bounds = Bounds { offset, count: count.saturating_add(seen), last_seq, fragment: false };
    Records { subject: (!subject.is_empty()).then_some(subject), seen, ..Records::new(content, bounds, seq, time) }
}

/// Reads `count` whole messages that lie in no run, and whose time begins at zero.
#[inline]
pub(crate) fn loose_records(content: &[u8], count: u32, seqs: RangeInclusive<u64>) -> Records<'_> {
    Records::new(content, Bounds { offset: 0, count, last_seq: *seqs.end(), fragment: false }, *seqs.start(), 0)
}

impl<'a> Records<'a> {
    #[inline]
    fn new(content: &'a [u8], entry: Bounds, seq: u64, time: Time) -> Self {
        Self { rest: content, content, entry, seq, time, subject: None, seen: 0 }
    }

    /// Whether none is left.
    pub(crate) fn is_empty(&self) -> bool {
        self.rest.is_empty()
    }

    /// Takes records until they have at least so many bytes, or the next one has a flaw or is too large for a run.
    pub(super) fn take_encoded(&mut self, bytes: usize) -> EncodedRecords<'a> {
        let fits = |record: Record<'_>| {
            !needs_fragments(&record.message) && record.bytes as usize <= RECORD_HEAD_BYTES_MAX + RECORD_BYTES_MAX
        };
        let (start, seen, mut ahead) = (self.rest, self.seen, self.clone());
        let left = start.len().saturating_sub(bytes);
        while ahead.rest.len() > left && ahead.next_record().is_ok_and(fits) {
            *self = Self { content: self.content, entry: self.entry, ..ahead };
        }
        let bytes = &start[..start.len() - self.rest.len()];
        EncodedRecords { bytes, count: self.seen - seen, last_seq: self.seq, last_time: self.time }
    }

    /// Inlined, so that each loop keeps its state in registers and computes only the fields that it uses.
    #[inline(always)]
    fn next_record(&mut self) -> Result<Record<'a>, Defect> {
        let mut reader = Reader::new(self.rest);
        let [flags] = reader.array()?;
        // The mask changes no value. It gives the usual records a decoder without the tests for other fields.
        if flags & !USUAL == 0 { self.decode(flags & USUAL, reader) } else { self.decode(flags, reader) }
    }

    /// `reader` is behind the flags.
    #[inline(always)]
    fn decode(&mut self, flags: u8, mut reader: Reader<'a>) -> Result<Record<'a>, Defect> {
        if flags & UNKNOWN != 0 {
            return Err(Defect::Flags(flags.into()));
        }
        let step = reader.number_inline()?;
        let time = self.time.wrapping_add(varint::unfold(reader.number_inline()?));
        let subject_bytes = if flags & SAME_SUBJECT == 0 { reader.number_inline()? } else { 0 };
        let reply_bytes = if flags & REPLY != 0 { reader.number_inline()? } else { 0 };
        let headers_bytes = if flags & HEADERS != 0 { reader.number_inline()? } else { 0 };
        let payload_bytes = reader.number_inline()?;
        let expires = if flags & EXPIRES != 0 { Some(i64::from_le_bytes(reader.array()?)) } else { None };
        let id = if flags & ID != 0 { Some(u128::from_le_bytes(reader.array()?)) } else { None };
        let fragment = if flags & FRAGMENT != 0 {
            let index = u32::try_from(reader.number_inline()?).map_err(|_| Defect::Fragment)?;
            let count = u32::try_from(reader.number_inline()?).map_err(|_| Defect::Fragment)?;
            if index >= count {
                return Err(Defect::Fragment);
            }
            Some(FragmentNo { index, count })
        } else {
            None
        };
        if flags & EXTENSION != 0 {
            let bytes = reader.number_inline()?;
            reader.slice(bytes)?;
        }
        let subject = if flags & SAME_SUBJECT == 0 {
            reader.slice(subject_bytes)?
        } else {
            self.subject.ok_or(Defect::Field("first subject"))?
        };
        let reply = reader.slice(reply_bytes)?;
        let headers = reader.slice(headers_bytes)?;
        let payload = reader.slice(payload_bytes)?;
        let bytes = (self.rest.len() - reader.rest().len()) as u32;

        let rises = if self.seen == 0 || self.entry.fragment { step == 0 } else { step > 0 };
        let seq = self.seq.checked_add(step).filter(|&seq| rises && seq <= self.entry.last_seq).ok_or(Defect::Order)?;
        if fragment.is_some() != self.entry.fragment {
            return Err(Defect::Fragment);
        }
        self.seen = self.seen.checked_add(1).filter(|&seen| seen <= self.entry.count).ok_or(Defect::Order)?;
        (self.rest, self.seq, self.time, self.subject) = (reader.rest(), seq, time, Some(subject));
        Ok(Record { message: Message { seq, time, subject, reply, headers, payload, expires, id }, fragment, bytes })
    }
}

impl<'a> Iterator for Records<'a> {
    type Item = Result<Record<'a>, Flaw>;

    #[inline(always)]
    fn next(&mut self) -> Option<Self::Item> {
        if self.rest.is_empty() {
            let complete = self.seen == self.entry.count && self.seq == self.entry.last_seq;
            if complete || self.content.is_empty() && self.entry.count == 0 {
                return None;
            }
            self.seen = self.entry.count;
            self.seq = self.entry.last_seq;
            return Some(Err(Flaw::new(self.entry.offset, Defect::Order)));
        }
        let at = self.content.len() - self.rest.len();
        Some(self.next_record().map_err(|defect| {
            self.rest = &[];
            self.seen = self.entry.count;
            self.seq = self.entry.last_seq;
            Flaw::new(self.entry.offset.saturating_add(at as u32), defect)
        }))
    }
}

/// The control records of a run, from its verified content, oldest first: as many as its entry says. Ends after the
/// first flaw.
pub fn control_records<'a>(
    content: &'a [u8],
    entry: &RunEntry,
) -> impl Iterator<Item = Result<&'a [u8], Flaw>> + use<'a> {
    let (mut reader, total, base, mut missing) = (Reader::new(content), content.len(), entry.offset, entry.count);
    std::iter::from_fn(move || {
        if reader.rest().is_empty() && missing == 0 {
            return None;
        }
        let at = base.saturating_add((total - reader.rest().len()) as u32);
        let record = missing.checked_sub(1).ok_or(Defect::Record).and_then(|fewer| {
            missing = fewer;
            Ok(reader.bytes()?)
        });
        Some(record.map_err(|defect| {
            (reader, missing) = (Reader::new(&[]), 0);
            Flaw::new(at, defect)
        }))
    })
}
