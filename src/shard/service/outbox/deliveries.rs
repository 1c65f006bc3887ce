//! Runs of deliveries: messages for one destination, each with a subject and a reply subject of its own.
//!
//! A run is one action of the outbox: its destination, its group, and a record for each message.
//!
//! | part of a record | content |
//! |---|---|
//! | 5 × `u32` | bytes of the subject, the reply subject, the headers, the arguments and the tail |
//! | subject, tail | as in a [`Message`] |

use super::{INLINE_BODY_MAX, Letter, Outbox, Purpose, RecordedAction, RecordedMessage};
use crate::auth::AccountNo;
use crate::base::parts::append_parts;
use crate::wire::message::{Message, Tail, push_size};

const LENGTHS_BYTES: usize = 5 * size_of::<u32>();
/// A run ends when it has so many bytes: sockets are written to, and their queues looked at, only between runs.
const RUN_BYTES: u32 = if cfg!(test) { 1 << 10 } else { 16 << 10 };

/// What the messages of a run have in common.
#[derive(Clone, Copy, Debug)]
pub(super) struct RecordedRun {
    account: AccountNo,
    flow: u64,
    purpose: Purpose,
    to_bytes: u32,
    group_bytes: u32,
    record_bytes: u32,
}

/// A run that is to be published.
#[derive(Debug)]
pub(crate) struct Deliveries<'a> {
    /// Says where they go, and nothing of how they look.
    pub(crate) letter: Letter<'a>,
    pub(crate) run: DeliveryRun<'a>,
}

/// The messages of a run, in order.
#[derive(Clone, Debug)]
pub(crate) struct DeliveryRun<'a> {
    pub(crate) to: &'a [u8],
    pub(crate) records: &'a [u8],
}

/// Appends deliveries for one destination to an outbox.
pub(crate) struct DeliveryWriter<'a> {
    out: &'a mut Outbox,
    letter: Letter<'a>,
    /// The last action is a run of this writer, and has room.
    is_open: bool,
}

impl Outbox {
    /// Publishes messages that go where `letter` says.
    #[inline]
    pub(crate) fn deliveries<'a>(&'a mut self, letter: Letter<'a>) -> DeliveryWriter<'a> {
        DeliveryWriter { out: self, letter, is_open: false }
    }
}

impl DeliveryWriter<'_> {
    #[inline]
    pub(crate) fn outbox_bytes(&self) -> usize {
        self.out.bytes()
    }

    /// As [`Outbox::post`].
    #[inline(always)]
    pub(crate) fn push(&mut self, subject: &[u8], reply: &[u8], headers: &[u8], payload: &[u8]) {
        let size = headers.len() + payload.len();
        if size + 2 > INLINE_BODY_MAX || subject.is_empty() || reply.is_empty() {
            return self.post_alone(subject, reply, headers, payload);
        }
        if !self.is_open {
            self.begin_run();
        }
        let bytes = &mut self.out.bytes;
        let start = bytes.len();
        bytes.extend_from_slice(&[0; LENGTHS_BYTES]);
        bytes.extend_from_slice(subject);
        let tail = bytes.len();
        bytes.push(b' ');
        bytes.extend_from_slice(reply);
        if !headers.is_empty() {
            push_size(bytes, headers.len());
        }
        push_size(bytes, size);
        bytes.extend_from_slice(b"\r\n");
        let body = bytes.len();
        append_parts(bytes, [headers, payload]);
        bytes.extend_from_slice(b"\r\n");
        let lengths = [subject.len(), reply.len(), headers.len(), body - tail, bytes.len() - tail];
        bytes[start..][..LENGTHS_BYTES].copy_from_slice(lengths.map(|it| (it as u32).to_le_bytes()).as_flattened());
        let Some(RecordedAction::Deliver(run)) = self.out.entries.last_mut() else { unreachable!("a run is open") };
        run.record_bytes += (bytes.len() - start) as u32;
        self.is_open = run.record_bytes < RUN_BYTES;
    }

    fn begin_run(&mut self) {
        let Letter { account, to, group, flow, purpose, .. } = self.letter;
        let (to_bytes, group_bytes) = (self.out.text(to), self.out.text(group));
        let run = RecordedRun { account, flow, purpose, to_bytes, group_bytes, record_bytes: 0 };
        self.out.entries.push(RecordedAction::Deliver(run));
    }

    fn post_alone(&mut self, subject: &[u8], reply: &[u8], headers: &[u8], payload: &[u8]) {
        let letter =
            Letter { subject, reply, header_bytes: headers.len(), payload_bytes: payload.len(), ..self.letter };
        self.out.post(&letter, |bytes| append_parts(bytes, [headers, payload]));
        self.is_open = false;
    }
}

impl RecordedRun {
    /// `part` gives so many of the next bytes of the outbox.
    pub(super) fn read<'a>(self, mut part: impl FnMut(u32) -> &'a [u8]) -> Deliveries<'a> {
        let Self { account, flow, purpose, to_bytes, group_bytes, record_bytes } = self;
        let (to, group, records) = (part(to_bytes), part(group_bytes), part(record_bytes));
        Deliveries {
            letter: Letter { group, flow, purpose, ..Letter::to(account, to) },
            run: DeliveryRun { to, records },
        }
    }
}

impl<'a> Deliveries<'a> {
    /// Its messages one by one.
    pub(crate) fn letters(self) -> impl Iterator<Item = RecordedMessage<'a>> {
        let Letter { account, group, flow, purpose, .. } = self.letter;
        self.run.map(move |message| RecordedMessage { account, group, message, number: None, flow, purpose })
    }
}

impl<'a> Iterator for DeliveryRun<'a> {
    type Item = Message<'a>;

    #[inline(always)]
    fn next(&mut self) -> Option<Message<'a>> {
        let (lengths, rest) = self.records.split_first_chunk::<LENGTHS_BYTES>()?;
        let [subject_bytes, reply_bytes, header_bytes, argument_bytes, tail_bytes] =
            std::array::from_fn(|index| u32::from_le_bytes(lengths.as_chunks().0[index]) as usize);
        let (subject, rest) = rest.split_at(subject_bytes);
        let (tail, rest) = rest.split_at(tail_bytes);
        self.records = rest;
        Some(Message { subject, to: self.to, reply_bytes, header_bytes, argument_bytes, tail: Tail::Joined(tail) })
    }
}
