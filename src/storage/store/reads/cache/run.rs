//! Decoded runs: the messages of one run, ready to be handed out.

use std::borrow::Cow;
use std::ops::{Deref, RangeInclusive};

use bytes::Bytes;
use smallvec::SmallVec;

use crate::base::parts::append_parts;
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

/// The bytes of a run.
#[derive(Debug)]
enum Content {
    /// A part of what was read or written.
    Shared(Bytes),
    Owned(Vec<u8>),
}

impl Deref for Content {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        match self {
            Self::Shared(bytes) => bytes,
            Self::Owned(bytes) => bytes,
        }
    }
}

impl Content {
    #[inline]
    fn owned(&mut self) -> &mut Vec<u8> {
        let Self::Owned(bytes) = self else { unreachable!("a run that was read does not change") };
        bytes
    }
}

/// The messages of a run.
#[derive(Debug)]
pub(in crate::storage::store) struct DecodedRun {
    /// The batch it lies in.
    pub(in crate::storage::store) position: Position,
    pub(in crate::storage::store) first_seq: u64,
    pub(in crate::storage::store) last_seq: u64,
    bytes: Content,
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
        // Most runs have no gaps.
        let distance = seq.saturating_sub(self.first_seq) as usize;
        if self.places.get(distance).is_some_and(|place| place.seq == seq) {
            return distance;
        }
        self.places.partition_point(|place| place.seq < seq)
    }

    /// The numbers between its messages from `seq` on.
    pub(in crate::storage::store) fn gaps_after(&self, seq: u64) -> impl Iterator<Item = RangeInclusive<u64>> {
        let neighbours = self.places[self.index_of(seq)..].windows(2);
        neighbours.map(|pair| pair[0].seq + 1..=pair[1].seq - 1).filter(|gap| !gap.is_empty())
    }

    /// The message at an index, and the bytes of its record.
    #[inline]
    pub(in crate::storage::store) fn get(&self, index: usize) -> Option<(Message<'_>, u32)> {
        let (place, bytes) = (self.places.get(index)?, &*self.bytes);
        let part = |(start, end): (u32, u32)| &bytes[start as usize..end as usize];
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
    pub(in crate::storage::store) fn memory(&self) -> usize {
        let owned = if let Content::Owned(bytes) = &self.bytes { bytes.capacity() } else { 0 };
        self.places.capacity() * size_of::<MessageSpans>() + owned
    }

    /// `accounting` is that of a stream whose subjects may not be stored as they would be now.
    pub(super) fn decode(
        run: &Run<'_>,
        position: Position,
        chunk: &Bytes,
        accounting: Option<&Accounting>,
    ) -> Result<Self, Flaw> {
        let bytes = match run.content()? {
            Cow::Borrowed(content) => Content::Shared(chunk.slice_ref(content)),
            Cow::Owned(content) => Content::Owned(content),
        };
        let places = Self::places_of(records(&bytes, &run.entry), run.entry.count, &bytes, accounting)?;
        Ok(Self::new(position, bytes, places))
    }

    /// Copies the content, so that the blocks around it can go.
    pub(super) fn of_slice(
        slice: &Slice,
        segment: SegmentNo,
        content: &[u8],
        accounting: Option<&Accounting>,
    ) -> Result<Self, Flaw> {
        let bytes = Content::Owned(match slice.plain_bytes {
            Some(plain_bytes) => codec::decompress_s2(content, plain_bytes, slice.content.offset)?,
            None => [&slice.subject, content].concat(),
        });
        let (subject, content) = bytes.split_at(slice.subject.len());
        let (records, count) = (records_of_slice(content, slice, subject), slice.count.min(content.len() as u32));
        let places = Self::places_of(records, count, &bytes, accounting)?;
        Ok(Self::new(slice.position(segment), bytes, places))
    }

    /// All parts of the records lie in `bytes`.
    fn places_of<'a>(
        records: impl Iterator<Item = Result<Record<'a>, Flaw>>,
        count: u32,
        bytes: &[u8],
        accounting: Option<&Accounting>,
    ) -> Result<Vec<MessageSpans>, Flaw> {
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
        Ok(places)
    }

    #[inline]
    fn new(position: Position, bytes: Content, places: Vec<MessageSpans>) -> Self {
        let [first_seq, last_seq] = [places.first(), places.last()].map(|place| place.map_or(0, |place| place.seq));
        Self { position, first_seq, last_seq, bytes, places: SmallVec::from_vec(places), births: None }
    }

    pub(super) fn whole(
        message: &Message<'_>,
        position: Position,
        record_bytes: u32,
        births: Option<Box<[Position]>>,
    ) -> Self {
        let mut run = Self { position, births, ..Self::in_memory(&[*message]) };
        run.places[0].record_bytes = record_bytes;
        run
    }
}

/// Runs of a stream in memory, which can change.
impl DecodedRun {
    /// What a message adds to the [memory](Self::memory) of one.
    #[inline]
    pub(in crate::storage::store) fn memory_of(message: &Message<'_>) -> usize {
        size_of::<MessageSpans>() + text_bytes(message)
    }

    /// A copy of some messages, at least one.
    pub(in crate::storage::store) fn in_memory(messages: &[Message<'_>]) -> Self {
        let mut run = Self::new(Position::new(SegmentNo(0), 0), Content::Owned(Vec::new()), Vec::new());
        run.places.reserve_exact(messages.len());
        run.first_seq = messages[0].seq;
        run.append(messages);
        run
    }

    /// The number of its messages.
    pub(in crate::storage::store) fn count(&self) -> usize {
        self.places.len()
    }

    pub(in crate::storage::store) fn append(&mut self, messages: &[Message<'_>]) {
        let bytes = self.bytes.owned();
        bytes.reserve(messages.iter().map(text_bytes).sum());
        self.places.reserve(messages.len());
        for message in messages {
            let Message { seq, time, subject, reply, headers, payload, expires, .. } = *message;
            let mut end = bytes.len() as u32;
            append_parts(bytes, [subject, reply, headers, payload]);
            let mut span = |part: &[u8]| {
                let start = end;
                end += part.len() as u32;
                (start, end)
            };
            let (subject, reply, headers, payload) = (span(subject), span(reply), span(headers), span(payload));
            self.places.push(MessageSpans { seq, time, subject, reply, headers, payload, expires, record_bytes: 0 });
            self.last_seq = seq;
        }
    }

    /// Overwrites the message at an index, which has no subject or content from now on. Returns the memory that it took.
    pub(in crate::storage::store) fn erase(&mut self, index: usize) -> usize {
        let place = &mut self.places[index];
        let text = &mut self.bytes.owned()[place.subject.0 as usize..place.payload.1 as usize];
        text.fill(0);
        (place.subject, place.reply, place.headers, place.payload) = Default::default();
        size_of::<MessageSpans>() + text.len()
    }

    pub(in crate::storage::store) fn shrink_to_fit(&mut self) {
        self.bytes.owned().shrink_to_fit();
        self.places.shrink_to_fit();
    }
}

#[inline]
fn text_bytes(message: &Message<'_>) -> usize {
    message.subject.len() + message.reply.len() + message.headers.len() + message.payload.len()
}
