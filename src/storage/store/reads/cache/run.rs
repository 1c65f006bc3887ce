//! Decoded runs: the messages of one run, ready to be handed out.

use std::borrow::Cow;
use std::ops::RangeInclusive;

use bytes::Bytes;
use smallvec::SmallVec;

use crate::storage::log::format::codec;
use crate::storage::log::format::record::records_of_slice;
use crate::storage::log::index::Slice;
use crate::storage::log::{Flaw, Message, Position, Record, Run, SegmentNo, Time, records};
use crate::storage::stream::Accounting;

/// Where the parts of a message lie in the bytes of its run.
#[derive(Clone, Copy, Debug)]
struct MessageSpans {
    seq: u64,
    time: Time,
    subject: (u32, u32),
    reply: (u32, u32),
    headers: (u32, u32),
    payload: (u32, u32),
    expires: Option<Time>,
    record_bytes: u32,
}

/// The messages of a run.
#[derive(Debug)]
pub(in crate::storage::store) struct DecodedRun {
    /// The batch it lies in.
    pub(in crate::storage::store) position: Position,
    pub(in crate::storage::store) first_seq: u64,
    pub(in crate::storage::store) last_seq: u64,
    bytes: Bytes,
    /// They are part of what was read or written.
    shares_bytes: bool,
    /// One alone needs no memory of its own.
    places: SmallVec<[MessageSpans; 1]>,
    /// Of a message in parts: where each part was first.
    births: Option<Box<[Position]>>,
}

impl DecodedRun {
    /// Where the parts of its one message were first, if it is in parts.
    pub(in crate::storage::store) fn births(&self) -> Option<&[Position]> {
        self.births.as_deref()
    }

    /// The index of the first message whose number is not below `seq`.
    pub(in crate::storage::store) fn index_of(&self, seq: u64) -> usize {
        self.places.partition_point(|place| place.seq < seq)
    }

    /// The numbers between its messages from `seq` on.
    pub(in crate::storage::store) fn gaps_after(&self, seq: u64) -> impl Iterator<Item = RangeInclusive<u64>> {
        let neighbours = self.places[self.index_of(seq)..].windows(2);
        neighbours.map(|pair| pair[0].seq + 1..=pair[1].seq - 1).filter(|gap| !gap.is_empty())
    }

    /// The message at an index, and the bytes of its record.
    pub(in crate::storage::store) fn get(&self, index: usize) -> Option<(Message<'_>, u32)> {
        let place = self.places.get(index)?;
        let part = |(start, end): (u32, u32)| &self.bytes[start as usize..end as usize];
        let message = Message {
            seq: place.seq,
            time: place.time,
            subject: part(place.subject),
            reply: part(place.reply),
            headers: part(place.headers),
            payload: part(place.payload),
            expires: place.expires,
            id: None,
        };
        Some((message, place.record_bytes))
    }

    /// The message with that number.
    pub(in crate::storage::store) fn find(&self, seq: u64) -> Option<(Message<'_>, u32)> {
        self.get(self.index_of(seq)).filter(|(message, _)| message.seq == seq)
    }

    /// What it takes beside bytes that it shares.
    pub(super) fn memory(&self) -> usize {
        size_of_val(&*self.places) + if self.shares_bytes { 0 } else { self.bytes.len() }
    }

    /// `accounting` is that of a stream whose subjects may not be stored as they would be now.
    pub(super) fn decode(
        run: &Run<'_>,
        position: Position,
        chunk: &Bytes,
        accounting: Option<&Accounting>,
    ) -> Result<Self, Flaw> {
        let bytes = match run.content()? {
            Cow::Borrowed(content) => chunk.slice_ref(content),
            Cow::Owned(content) => content.into(),
        };
        let mut decoded = Self::of_records(records(&bytes, &run.entry), run.entry.count, position, &bytes, accounting)?;
        decoded.shares_bytes = run.entry.codec == codec::PLAIN;
        Ok(decoded)
    }

    /// Copies the content, so that the blocks around it can go.
    pub(super) fn of_slice(
        slice: &Slice,
        segment: SegmentNo,
        content: &[u8],
        accounting: Option<&Accounting>,
    ) -> Result<Self, Flaw> {
        let bytes = Bytes::from(match slice.plain_bytes {
            Some(plain_bytes) => codec::decompress_s2(content, plain_bytes, slice.content.offset)?,
            None => [&slice.subject, content].concat(),
        });
        let (subject, content) = bytes.split_at(slice.subject.len());
        let (records, count) = (records_of_slice(content, slice, subject), slice.count.min(content.len() as u32));
        Self::of_records(records, count, slice.position(segment), &bytes, accounting)
    }

    /// All parts of the records lie in `bytes`.
    fn of_records<'a>(
        records: impl Iterator<Item = Result<Record<'a>, Flaw>>,
        count: u32,
        position: Position,
        bytes: &Bytes,
        accounting: Option<&Accounting>,
    ) -> Result<Self, Flaw> {
        let base = bytes.as_ptr().addr();
        let span = |part: &[u8]| {
            if part.is_empty() {
                return (0, 0);
            }
            let start = (part.as_ptr().addr() - base) as u32;
            (start, start + part.len() as u32)
        };
        let mut places = Vec::with_capacity(count as usize);
        for record in records {
            let record = record?;
            let message = record.message;
            places.push(MessageSpans {
                seq: message.seq,
                time: message.time,
                subject: span(accounting.map_or(message.subject, |of| of.subject_of(message.subject))),
                reply: span(message.reply),
                headers: span(message.headers),
                payload: span(message.payload),
                expires: message.expires,
                record_bytes: record.bytes,
            });
        }
        Ok(Self::new(position, bytes.clone(), SmallVec::from_vec(places)))
    }

    #[inline]
    fn new(position: Position, bytes: Bytes, places: SmallVec<[MessageSpans; 1]>) -> Self {
        let [first_seq, last_seq] = [places.first(), places.last()].map(|place| place.map_or(0, |place| place.seq));
        Self { position, first_seq, last_seq, bytes, shares_bytes: false, places, births: None }
    }

    /// A message that is kept in memory.
    pub(in crate::storage::store) fn in_memory(message: &Message<'_>) -> Self {
        Self::whole(message, Position::new(SegmentNo(0), 0), 0, None)
    }

    pub(super) fn whole(
        message: &Message<'_>,
        position: Position,
        record_bytes: u32,
        births: Option<Box<[Position]>>,
    ) -> Self {
        let parts = [message.subject, message.reply, message.headers, message.payload];
        let mut bytes = Vec::with_capacity(parts.iter().map(|part| part.len()).sum());
        let mut add = |part: &[u8]| {
            let start = bytes.len() as u32;
            bytes.extend_from_slice(part);
            (start, bytes.len() as u32)
        };
        let place = MessageSpans {
            seq: message.seq,
            time: message.time,
            subject: add(message.subject),
            reply: add(message.reply),
            headers: add(message.headers),
            payload: add(message.payload),
            expires: message.expires,
            record_bytes,
        };
        Self { births, ..Self::new(position, bytes.into(), SmallVec::from_buf([place])) }
    }
}
