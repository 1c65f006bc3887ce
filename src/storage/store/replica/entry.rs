//! Raft entries, and the records of a stream as the data of one.
//!
//! | part | content |
//! |---|---|
//! | tag | [`RECORDS`] |
//! | messages | how many, the number of the first and that of the last |
//! | controls | their bytes; then for each: how many of the messages come before it, its [`Kind`], its content with length |
//! | rest | the messages, as the records of one run whose time begins at zero |
//!
//! Numbers are varints. A control of kind `Mark` holds the number of a message that the entry erases, one of kind
//! `RaftMark` the messages whose accounts a new leader owes, and one of kind `Seal` the stream's [`Summary`] after the
//! entry. Data with another tag, or none, means nothing to the store.

use std::ops::Range;

use bytes::Bytes;

use crate::base::subject::is_same;
use crate::storage::log::format::record::{self, Before, Record, Records};
use crate::storage::log::format::varint::{Reader, put, put_bytes};
use crate::storage::log::{AlignedBuf, Kind, Message};
use crate::storage::store::decode_meta;
use crate::storage::stream::{Draft, Stream};

/// The first byte of data that holds records of the stream.
pub const RECORDS: u8 = 1;

/// A place in the log of a Raft group. All replicas begin at zero.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct EntryId {
    /// The term of the leader that made the entry.
    pub term: u64,
    /// Counted from one.
    pub index: u64,
}

/// An entry of a Raft group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RaftEntry {
    /// Which.
    pub id: EntryId,
    /// See the module.
    pub data: Bytes,
}

/// What replicas compare to notice that they have diverged: first number, last number, and count of messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Summary {
    pub(super) first: u64,
    pub(super) last: u64,
    pub(super) messages: u64,
}

impl Summary {
    pub(super) fn of(stream: &Stream) -> Self {
        Self { first: stream.first_seq(), last: stream.last_seq(), messages: stream.messages() }
    }

    /// That of a stream when all of its draft is committed.
    pub(super) fn after(draft: &Draft) -> Self {
        Self { first: draft.first_seq(), last: draft.last_seq(), messages: draft.messages() }
    }

    pub(super) fn encode(self, out: &mut Vec<u8>) {
        [self.first, self.last, self.messages].into_iter().for_each(|number| put(out, number));
    }

    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        Self::read(&mut Reader::new(bytes))
    }

    pub(super) fn read(reader: &mut Reader<'_>) -> Option<Self> {
        Some(Self { first: reader.number().ok()?, last: reader.number().ok()?, messages: reader.number().ok()? })
    }
}

impl RaftEntry {
    /// Whether the store can take data that has come from another server.
    #[must_use]
    pub fn is_sound(data: &[u8]) -> bool {
        Body::parse(data).is_some_and(|body| body.is_sound())
    }
}

impl EntryId {
    pub(crate) fn encode(self, out: &mut Vec<u8>) {
        put(out, self.term);
        put(out, self.index);
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Option<Self> {
        Some(Self { term: reader.number().ok()?, index: reader.number().ok()? })
    }
}

/// The data of an entry, taken apart.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Body<'a> {
    /// All but the records of its messages.
    pub(super) head: &'a [u8],
    pub(super) count: u32,
    first_seq: u64,
    last_seq: u64,
    controls: &'a [u8],
    messages: &'a [u8],
}

/// A record of an entry that is no message.
#[derive(Clone, Copy, Debug)]
pub(super) struct Control<'a> {
    /// How many messages of the entry come before it.
    pub(super) after: u32,
    pub(super) kind: Kind,
    pub(super) content: &'a [u8],
}

impl<'a> Body<'a> {
    pub(super) fn parse(data: &'a [u8]) -> Option<Self> {
        let Some((&RECORDS, rest)) = data.split_first() else { return Some(Self { head: data, ..Self::default() }) };
        let mut reader = Reader::new(rest);
        let (count, first_seq, last_seq) = (reader.small().ok()?, reader.number().ok()?, reader.number().ok()?);
        let (controls, messages) = (reader.bytes().ok()?, reader.rest());
        Some(Self { head: &data[..data.len() - messages.len()], count, first_seq, last_seq, controls, messages })
    }

    /// That of an entry which was made here, or found [sound](RaftEntry::is_sound).
    pub(super) fn of(data: &'a [u8]) -> Self {
        Self::parse(data).expect("entries are checked before they are appended")
    }

    pub(super) fn has_records(&self) -> bool {
        self.head.first() == Some(&RECORDS)
    }

    /// The numbers of its first and last message.
    pub(super) fn span(&self) -> Option<(u64, u64)> {
        (self.count > 0).then_some((self.first_seq, self.last_seq))
    }

    /// Whether a number lies among those of its messages.
    pub(super) fn spans(&self, seq: u64) -> bool {
        self.span().is_some_and(|(first, last)| (first..=last).contains(&seq))
    }

    #[inline]
    pub(super) fn records(&self) -> Records<'a> {
        record::loose_records(self.messages, self.count, self.first_seq..=self.last_seq)
    }

    pub(super) fn messages(&self) -> impl Iterator<Item = Record<'a>> + use<'a> {
        self.records().map_while(Result::ok)
    }

    pub(super) fn controls(&self) -> impl Iterator<Item = Control<'a>> + use<'a> {
        let mut reader = Reader::new(self.controls);
        std::iter::from_fn(move || Control::take(&mut reader))
    }

    pub(super) fn is_sound(&self) -> bool {
        let (mut reader, mut after) = (Reader::new(self.controls), 0);
        while !reader.rest().is_empty() {
            match Control::take(&mut reader) {
                Some(control) if (after..=self.count).contains(&control.after) && control.is_sound() => {
                    after = control.after;
                }
                _ => return false,
            }
        }
        self.records().all(|record| record.is_ok_and(|record| Stream::could_store(&record.message)))
    }
}

impl<'a> Control<'a> {
    fn take(reader: &mut Reader<'a>) -> Option<Self> {
        let (after, [kind]) = (reader.small().ok()?, reader.array().ok()?);
        Some(Self { after, kind: Kind::from_number(kind)?, content: reader.bytes().ok()? })
    }

    fn is_sound(&self) -> bool {
        match self.kind {
            Kind::StreamMeta => decode_meta(self.content).is_some_and(|(config, _)| config.validate().is_ok()),
            Kind::Seal => Summary::decode(self.content).is_some(),
            Kind::Removal | Kind::Consumer | Kind::Protocol | Kind::Mark | Kind::RaftMark => true,
            _ => false,
        }
    }
}

/// The data of an entry while it is put together.
#[derive(Debug, Default)]
pub(super) struct BodyBuilder {
    controls: Vec<u8>,
    messages: AlignedBuf,
    count: u32,
    first_seq: u64,
    last_seq: u64,
    last_time: i64,
    /// Where the subject of the last message is.
    subject: Range<usize>,
}

impl BodyBuilder {
    /// Returns the bytes of its record.
    #[inline]
    pub(super) fn message(&mut self, message: &Message<'_>) -> u32 {
        if self.count == 0 {
            (self.first_seq, self.last_seq) = (message.seq, message.seq);
        }
        let same_subject = self.count > 0 && is_same(&self.messages[self.subject.clone()], message.subject);
        let before = Before { seq: self.last_seq, time: self.last_time, same_subject };
        let bytes = record::encode(&mut self.messages, before, message, None);
        if !same_subject {
            let end = self.messages.len() - message.reply.len() - message.headers.len() - message.payload.len();
            self.subject = end - message.subject.len()..end;
        }
        (self.count, self.last_seq, self.last_time) = (self.count + 1, message.seq, message.time);
        bytes as u32
    }

    pub(super) fn control(&mut self, kind: Kind, content: &[u8]) {
        put(&mut self.controls, self.count.into());
        self.controls.push(kind as u8);
        put_bytes(&mut self.controls, content);
    }

    /// The last control of an entry.
    pub(super) fn seal(&mut self, summary: Summary) {
        self.control(Kind::Seal, &[]);
        // Three varints are shorter than 128 bytes, so their length takes the one byte that is there.
        let start = self.controls.len();
        summary.encode(&mut self.controls);
        self.controls[start - 1] = (self.controls.len() - start) as u8;
    }

    /// Those so far.
    pub(super) fn messages(&self) -> impl Iterator<Item = Record<'_>> {
        let Self { count, first_seq, last_seq, .. } = *self;
        Body { count, first_seq, last_seq, messages: &self.messages, ..Body::default() }.messages()
    }

    pub(super) fn count(&self) -> u32 {
        self.count
    }

    pub(super) fn bytes(&self) -> usize {
        self.controls.len() + self.messages.len()
    }

    /// The data. The builder is empty afterwards, and keeps its memory.
    pub(super) fn finish(&mut self) -> Bytes {
        let mut head = vec![RECORDS];
        for number in [self.count.into(), self.first_seq, self.last_seq] {
            put(&mut head, number);
        }
        put_bytes(&mut head, &self.controls);
        self.finish_behind(&head)
    }

    /// The same of a builder that has got only the messages of the entry with this [head](Body::head).
    pub(super) fn finish_behind(&mut self, head: &[u8]) -> Bytes {
        let data = [head, &self.messages].concat().into();
        self.controls.clear();
        self.messages.clear();
        (self.count, self.first_seq, self.last_seq, self.last_time) = Default::default();
        data
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn sample() -> (Bytes, [Message<'static>; 3]) {
        let message =
            |seq, subject| Message { seq, time: 70 + seq as i64, subject, payload: b"x", ..Message::default() };
        let messages = [message(4, b"a"), message(5, b"a"), Message { id: Some(9), headers: b"h", ..message(8, b"b") }];
        let mut builder = BodyBuilder::default();
        builder.control(Kind::Protocol, b"first");
        messages.iter().for_each(|message| _ = builder.message(message));
        builder.control(Kind::Consumer, b"last");
        (builder.finish(), messages)
    }

    #[test]
    fn records_come_back_in_their_order() {
        let (data, messages) = sample();
        assert!(RaftEntry::is_sound(&data));
        let body = Body::of(&data);
        assert_eq!(Vec::from_iter(body.messages().map(|record| record.message)), messages);
        let controls = Vec::from_iter(body.controls().map(|control| (control.after, control.kind, control.content)));
        assert_eq!(controls, [(0, Kind::Protocol, &b"first"[..]), (3, Kind::Consumer, b"last")]);
    }

    proptest! {
        #[test]
        fn what_passes_as_sound_has_all_its_messages(at: prop::sample::Index, byte: u8, cut: prop::sample::Index) {
            let mut data = sample().0.to_vec();
            *at.get_mut(&mut data) = byte;
            for data in [&data[..], &data[..cut.index(data.len())]] {
                if RaftEntry::is_sound(data) {
                    let body = Body::of(data);
                    prop_assert_eq!(body.messages().count(), body.count as usize);
                }
            }
        }
    }
}
