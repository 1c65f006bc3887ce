//! Appending: messages and control records go into the open batch.

use bytes::Bytes;
use smallvec::SmallVec;

use super::{Full, Log};
use crate::base::clock::Clock;
use crate::storage::log::checkpoint::CHUNK_BYTES;
use crate::storage::log::durable::Pending;
use crate::storage::log::format::builder::{RECORD_BYTES_MAX, RUN_BYTES};
use crate::storage::log::format::codec::Compressor;
use crate::storage::log::format::fragment::{fragments, needs_fragments};
use crate::storage::log::format::record::Records;
use crate::storage::log::format::run::{Kind, RunEntry, Transaction, TransactionPart, Urgency};
use crate::storage::log::ids::{Position, StreamId};
use crate::storage::log::message::Message;

/// The bytes that each message of an entry takes in the log.
pub type RecordBytes = SmallVec<[u32; 2]>;

/// Records that count together.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Entry<'a> {
    /// The stream of the messages.
    pub(crate) stream: StreamId,
    /// Its first sequence number.
    pub(crate) first_live: u64,
    pub(crate) messages: &'a [Message<'a>],
    /// At most one of each stream and kind.
    pub(crate) controls: &'a [Control<'a>],
    pub(crate) urgency: Urgency,
}

/// A record of another kind than messages. It may be of any size.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Control<'a> {
    pub(crate) of: StreamId,
    pub(crate) kind: Kind,
    pub(crate) content: &'a [u8],
}

/// Whose messages cleaning moves, and from where.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Moved<'a> {
    pub(crate) stream: StreamId,
    /// The batch they come from, or for a message in parts that of each.
    pub(crate) births: &'a [Position],
    /// The stream's first sequence number.
    pub(crate) first_live: u64,
}

impl Log {
    /// Whether the next entry may hold these messages: they do not get what is reserved for everything else.
    ///
    /// # Errors
    /// When there is no space for them.
    #[inline]
    pub(crate) fn reserve(&mut self, messages: &[Message<'_>]) -> Result<(), Full> {
        self.reserve_bytes(messages.iter().map(Message::body_bytes).sum())
    }

    /// Appends records that count together or not at all, also after a crash: they lie in one batch, or are one
    /// transaction. Messages have been [reserved](Log::reserve) for; `record_bytes` gets one number for each.
    #[inline]
    pub(crate) fn entry(&mut self, now: &Clock, entry: &Entry<'_>, record_bytes: &mut RecordBytes) -> Pending {
        if entry.messages.len() > 1 || entry.messages.iter().any(needs_fragments) {
            return self.transaction(now, entry, record_bytes);
        }
        self.short_entry(now, entry, record_bytes)
    }

    /// The same for messages that together are no larger than a record may be, and of which damage may take single ones.
    #[inline]
    pub(crate) fn short_entry(&mut self, now: &Clock, entry: &Entry<'_>, record_bytes: &mut RecordBytes) -> Pending {
        let Entry { stream, first_live, messages, controls, urgency } = *entry;
        if controls.iter().map(|control| control.content.len()).sum::<usize>() > RUN_BYTES {
            return self.transaction(now, entry, record_bytes);
        }
        self.batches.open().messages(stream, first_live, messages, |bytes| record_bytes.push(bytes));
        for Control { of, kind, content } in controls {
            self.batches.open().control(Some(*of), *kind, content);
        }
        self.appended(now, urgency)
    }

    /// Appends an entry of a replica as one transaction: its record, and its messages, which lie in `data`. Only the first
    /// message of each run is encoded again, as it cannot refer to the one before.
    ///
    /// # Panics
    /// If one of the messages has a flaw.
    pub(crate) fn raft_entry(
        &mut self,
        now: &Clock,
        of: StreamId,
        content: &[u8],
        data: &Bytes,
        mut messages: Records<'_>,
    ) -> (Transaction, Pending) {
        let (transaction, mut pending) = (self.commits.new_transaction(), self.pending());
        let mut shares = content.chunks(CHUNK_BYTES).peekable();
        while let Some(share) = shares.next() {
            let part = TransactionPart { transaction, commits: shares.peek().is_none() && messages.is_empty() };
            self.batches.open().control_part(of, Kind::RaftMark, part, share);
            pending = self.appended(now, Urgency::Now);
        }
        while let Some(record) = messages.next() {
            let message = record.expect("entries are checked before they are appended").message;
            let part = TransactionPart { transaction, commits: messages.is_empty() };
            if needs_fragments(&message) {
                pending = self.large_part(now, of, 0, part, &message).0;
            } else {
                let batch_bytes = self.batches.open_bytes_max();
                self.batches.open().part(of, 0, part, &message);
                self.batches.open().fill_run(of, data, &mut messages, batch_bytes);
                pending = self.appended(now, Urgency::Now);
            }
        }
        (transaction, pending)
    }

    /// What is appended next begins another batch.
    pub(crate) fn end_batch(&mut self) {
        if !self.batches.open().is_empty() {
            self.batches.close_open(&mut self.encoder, &self.commits, &self.segments);
        }
    }

    /// Whether a commit is on its way, so that nothing else is written now.
    pub(crate) fn is_writing(&self) -> bool {
        self.commits.is_writing()
    }

    /// Messages come last, so that the run which completes the transaction is one that streams are told the place of.
    fn transaction(&mut self, now: &Clock, entry: &Entry<'_>, record_bytes: &mut RecordBytes) -> Pending {
        let Entry { stream, first_live, messages, controls, urgency } = *entry;
        let transaction = self.commits.new_transaction();
        let shares = || {
            controls.iter().flat_map(|control| control.content.chunks(CHUNK_BYTES).map(move |share| (control, share)))
        };
        let mut left = shares().count() + messages.len();
        let mut next_part = || {
            left -= 1;
            TransactionPart { transaction, commits: left == 0 }
        };
        let mut pending = self.pending();
        for (control, share) in shares() {
            self.batches.open().control_part(control.of, control.kind, next_part(), share);
            pending = self.appended(now, urgency);
        }
        for message in messages {
            let bytes = if needs_fragments(message) {
                let (after, bytes) = self.large_part(now, stream, first_live, next_part(), message);
                pending = after;
                bytes
            } else {
                let bytes = self.batches.open().part(stream, first_live, next_part(), message);
                pending = self.appended(now, urgency);
                bytes
            };
            record_bytes.push(bytes);
        }
        pending
    }

    /// Appends a message of a transaction that needs fragments; also returns the bytes of their records.
    fn large_part(
        &mut self,
        now: &Clock,
        stream: StreamId,
        first_live: u64,
        part: TransactionPart,
        message: &Message<'_>,
    ) -> (Pending, u32) {
        // A run holds parts of one message only.
        self.batches.open().end_run(stream);
        let appended = self.fragments(now, Moved { stream, births: &[], first_live }, part, message, None);
        self.batches.open().end_run(stream);
        appended
    }

    /// Appends live messages of a segment that is being cleaned, as a run of their own: as many as that takes, which is
    /// returned. Between them there is no other that is needed. One that needs parts comes alone. Goes on when the disk is
    /// full.
    pub(crate) fn moved(
        &mut self,
        now: &Clock,
        moved: Moved<'_>,
        messages: &[Message<'_>],
        compressor: Option<&mut Compressor>,
    ) -> (Pending, usize) {
        let Moved { stream, births, first_live } = moved;
        if let [message] = messages
            && needs_fragments(message)
        {
            let part = TransactionPart { transaction: self.commits.new_transaction(), commits: true };
            return (self.fragments(now, moved, part, message, compressor).0, 1);
        }
        self.batches.open().end_run(stream);
        let mut taken = 0;
        while taken < messages.len() && !self.batches.open().is_run_full() {
            self.batches.open().moved(stream, births[0], first_live, &messages[taken]);
            taken += 1;
        }
        if let Some(compressor) = compressor {
            self.batches.open().compress_run(compressor);
        }
        (self.appended(now, Urgency::RideAlong), taken)
    }

    /// As [`Log::moved`], for a run of which all is needed: `stored` is its content on disk.
    pub(crate) fn moved_whole(&mut self, now: &Clock, moved: Moved<'_>, entry: &RunEntry, stored: &[u8]) -> Pending {
        self.batches.open().moved_whole(moved.births[0], moved.first_live, entry, stored);
        self.appended(now, Urgency::RideAlong)
    }

    /// Appends a message in parts. Those of one that is moved have births, and ride along.
    fn fragments(
        &mut self,
        now: &Clock,
        Moved { stream, births, first_live }: Moved<'_>,
        part: TransactionPart,
        message: &Message<'_>,
        mut compressor: Option<&mut Compressor>,
    ) -> (Pending, u32) {
        let urgency = if births.is_empty() { Urgency::Now } else { Urgency::RideAlong };
        let (mut pending, mut bytes) = (self.pending(), 0);
        for (index, fragment) in fragments(message).enumerate() {
            let birth = births.get(index).copied();
            bytes += self.batches.open().fragment(stream, first_live, birth, part, &fragment);
            if let Some(compressor) = &mut compressor {
                self.batches.open().compress_run(compressor);
            }
            pending = self.appended(now, urgency);
        }
        (pending, bytes)
    }

    /// Appends a control record of a stream, which may be of any size, or one of the log itself of at most
    /// [`RECORD_BYTES_MAX`] bytes. Goes on when the disk is full.
    pub(crate) fn control(
        &mut self,
        now: &Clock,
        stream: Option<StreamId>,
        kind: Kind,
        content: &[u8],
        urgency: Urgency,
    ) -> Pending {
        let Some(of) = stream.filter(|_| content.len() > RECORD_BYTES_MAX) else {
            self.batches.open().control(stream, kind, content);
            return self.appended(now, urgency);
        };
        let entry =
            Entry { stream: of, first_live: 0, messages: &[], controls: &[Control { of, kind, content }], urgency };
        self.transaction(now, &entry, &mut RecordBytes::new())
    }

    /// Somebody waits for `pending`: records that would ride along with a later commit get one of their own.
    pub(crate) fn expedite(&mut self, pending: Pending) {
        self.batches.expedite(pending);
    }

    fn appended(&mut self, now: &Clock, urgency: Urgency) -> Pending {
        let (pending, is_full) = self.batches.appended(now, urgency);
        if is_full {
            self.batches.close_open(&mut self.encoder, &self.commits, &self.segments);
        }
        pending
    }
}
