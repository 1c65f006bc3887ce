//! Appending: messages and control records go into the open batch.

use std::mem;
use std::num::NonZeroU64;

use super::commit::{Body, ClosedBatch};
use super::{BATCH_BYTES, Log, Refused};
use crate::clock::Clock;
use crate::log::checkpoint::CHUNK_BYTES;
use crate::log::durable::Pending;
use crate::log::format::builder::RECORD_BYTES_MAX;
use crate::log::format::fragment::{fragments, needs_fragments};
use crate::log::format::run::{Kind, Transaction, TransactionPart, Urgency};
use crate::log::ids::{BLOCK_BYTES, Incarnation, Position};
use crate::log::message::Message;

impl Log {
    fn new_transaction(&mut self) -> Transaction {
        // Every opening of a log has an epoch of its own.
        self.transactions += 1;
        let number = u64::from(self.tail.next.epoch) << 40 | self.transactions;
        debug_assert!(self.transactions < 1 << 40, "transactions of one epoch must not have the numbers of the next");
        Transaction(NonZeroU64::new(number).expect("transactions are counted from one"))
    }

    /// Appends a message. `first_live` is the first sequence number of the stream at this moment.
    ///
    /// # Errors
    /// When there is no space for messages; nothing has changed then.
    pub(crate) fn message(
        &mut self,
        now: &Clock,
        stream: Incarnation,
        first_live: u64,
        message: &Message<'_>,
    ) -> Result<(Pending, u32), Refused> {
        self.admit(body_bytes(message))?;
        if needs_fragments(message) {
            let part = TransactionPart { transaction: self.new_transaction(), commits: true };
            return Ok(self.fragments(now, stream, first_live, &[], part, message));
        }
        let bytes = self.open.message(stream, first_live, message);
        Ok((self.appended(now, Urgency::Now), bytes))
    }

    /// Appends messages that count together or not at all, also after a crash. `record_bytes` gets one number for each.
    ///
    /// # Errors
    /// As [`Log::message`].
    pub(crate) fn group(
        &mut self,
        now: &Clock,
        stream: Incarnation,
        first_live: u64,
        messages: &[Message<'_>],
        record_bytes: &mut Vec<u32>,
    ) -> Result<Pending, Refused> {
        self.admit(messages.iter().map(body_bytes).sum())?;
        let transaction = self.new_transaction();
        let mut pending = self.pending();
        for (index, message) in messages.iter().enumerate() {
            let part = TransactionPart { transaction, commits: index + 1 == messages.len() };
            let bytes = if needs_fragments(message) {
                // A run holds parts of one message only.
                self.open.end_run(stream);
                let (after, bytes) = self.fragments(now, stream, first_live, &[], part, message);
                self.open.end_run(stream);
                pending = after;
                bytes
            } else {
                let bytes = self.open.part(stream, first_live, part, message);
                pending = self.appended(now, Urgency::Now);
                bytes
            };
            record_bytes.push(bytes);
        }
        Ok(pending)
    }

    /// Appends a live message of a segment that is being cleaned. `births` is where it was first: the batch, or for a
    /// message in parts the batch of each. Goes on when the disk is full.
    pub(crate) fn moved(
        &mut self,
        now: &Clock,
        stream: Incarnation,
        births: &[Position],
        first_live: u64,
        message: &Message<'_>,
    ) -> (Pending, u32) {
        let birth = *births.first().expect("a message that is moved lies somewhere");
        if needs_fragments(message) {
            let part = TransactionPart { transaction: self.new_transaction(), commits: true };
            return self.fragments(now, stream, first_live, births, part, message);
        }
        let bytes = self.open.moved(stream, birth, first_live, message);
        (self.appended(now, Urgency::RideAlong), bytes)
    }

    /// Appends a message in parts. Those of one that is moved have births, and ride along.
    fn fragments(
        &mut self,
        now: &Clock,
        stream: Incarnation,
        first_live: u64,
        births: &[Position],
        part: TransactionPart,
        message: &Message<'_>,
    ) -> (Pending, u32) {
        let urgency = if births.is_empty() { Urgency::Now } else { Urgency::RideAlong };
        let (mut pending, mut bytes) = (self.pending(), 0);
        for (index, fragment) in fragments(message).enumerate() {
            let birth = births.get(index).copied();
            bytes += self.open.fragment(stream, first_live, birth, part, &fragment);
            pending = self.appended(now, urgency);
        }
        (pending, bytes)
    }

    /// Appends a control record of a stream, which may be of any size, or one of the log itself of at most
    /// [`RECORD_BYTES_MAX`] bytes. Goes on when the disk is full.
    pub(crate) fn control(
        &mut self,
        now: &Clock,
        stream: Option<Incarnation>,
        kind: Kind,
        content: &[u8],
        urgency: Urgency,
    ) -> Pending {
        let Some(of) = stream.filter(|_| content.len() > RECORD_BYTES_MAX) else {
            self.open.control(stream, kind, content);
            return self.appended(now, urgency);
        };
        let transaction = self.new_transaction();
        let mut pending = self.pending();
        let shares = content.chunks(CHUNK_BYTES);
        let last = shares.len() - 1;
        for (index, share) in shares.enumerate() {
            self.open.control_part(of, kind, TransactionPart { transaction, commits: index == last }, share);
            pending = self.appended(now, urgency);
        }
        pending
    }

    /// Somebody waits for `pending`: records that would ride along with a later commit get one of their own.
    pub(crate) fn expedite(&mut self, pending: Pending) {
        if let Some((_, urgency)) = self.open_since.as_mut().filter(|_| pending == self.open_pending) {
            *urgency = Urgency::Now;
        }
    }

    fn appended(&mut self, now: &Clock, urgency: Urgency) -> Pending {
        let (since, so_far) = self.open_since.unwrap_or((now.tick(), urgency));
        self.open_since = Some((since, so_far.max(urgency)));
        let pending = self.open_pending;
        if self.open.bytes() >= BATCH_BYTES {
            self.close_open();
        }
        pending
    }

    /// Messages do not get what is reserved for everything else.
    fn admit(&mut self, size: usize) -> Result<(), Refused> {
        // What is appended may be padded, and its index and the end of the segment take something too.
        let wanted = self.closed_bytes + self.open.bytes_with(size) + 4 * BLOCK_BYTES;
        if wanted <= self.room {
            return Ok(());
        }
        self.segments.wanted = true;
        Err(Refused::Full)
    }

    pub(super) fn close_open(&mut self) {
        let builder = mem::replace(&mut self.open, self.builders.pop().unwrap_or_default());
        self.closed_bytes += builder.bytes();
        let body =
            if self.commit.is_some() { Body::Encoded(self.encode_early(builder)) } else { Body::Filled(builder) };
        self.closed.push_back(ClosedBatch { body, pending: Some(self.open_pending) });
        self.open_pending = self.open_pending.next();
        self.open_since = None;
    }
}

fn body_bytes(message: &Message<'_>) -> usize {
    message.subject.len() + message.reply.len() + message.headers.len() + message.payload.len()
}
