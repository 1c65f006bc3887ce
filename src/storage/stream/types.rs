//! What callers give a [`Stream`](super::Stream) and get from it.

use std::ops::RangeInclusive;

use super::Changes;
use crate::storage::log::{Full, Message, Pending, Position, RecordBytes, SegmentNo, Time, Urgency};

/// An [`Inbound::expires`] beyond all time: the message is also exempt from the stream's greatest age.
pub const NEVER: Time = Time::MAX;

/// Longest subject that a stream stores, in bytes.
pub const SUBJECT_BYTES_MAX: usize = 32 * 1024;

/// A message that asks to be stored.
#[derive(Clone, Copy, Debug, Default)]
pub struct Inbound<'a> {
    /// The subject, already transformed where the protocol does such things.
    pub subject: &'a [u8],
    /// The reply subject; empty if there is none.
    pub reply: &'a [u8],
    /// The block of headers, verbatim; empty if there are none.
    pub headers: &'a [u8],
    /// The payload.
    pub payload: &'a [u8],
    /// When it is to be removed, if it has a time of its own; [`NEVER`] exempts it from the greatest age too.
    pub expires: Option<Time>,
    /// Hash of the id by which duplicates are recognised.
    pub id: Option<u128>,
    /// What must hold for it to be stored.
    pub checks: Checks<'a>,
    /// What it replaces.
    pub rollup: Rollup,
    /// Nobody wants it (interest retention): it takes its sequence number and is not stored.
    pub unwanted: bool,
    /// A subject whose messages go when it is stored, beside what `rollup` says; empty for none.
    pub ends: &'a [u8],
    /// Where its number and time come from.
    pub numbering: Numbering,
}

impl<'a> Inbound<'a> {
    /// A message that expects and replaces nothing, and gets the next number.
    #[inline(always)]
    pub(crate) fn plain(message: &Message<'a>) -> Self {
        let Message { subject, reply, headers, payload, expires, id, .. } = *message;
        Self { subject, reply, headers, payload, expires, id, ..Self::default() }
    }

    /// The message as the log takes it.
    #[inline]
    pub(crate) fn record(&self, seq: u64, time: Time) -> Message<'a> {
        let Self { subject, reply, headers, payload, expires, id, .. } = *self;
        Message { seq, time, subject, reply, headers, payload, expires, id }
    }

    /// The subjects whose older messages it replaces.
    #[inline]
    pub(super) fn replaced_subjects(&self) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        let own = (self.rollup == Rollup::Subject).then_some(self.subject);
        own.into_iter().chain(Some(self.ends).filter(|subject| !subject.is_empty()))
    }
}

/// Where the number and the time of a message come from. Given numbers must be above all that the stream has given;
/// those between belong to no message.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Numbering {
    /// The stream gives the next number, and the time of the clock.
    #[default]
    Next,
    /// Another stream has given them. All checks and limits apply.
    Copied(Stamp),
    /// This stream has given them in an earlier life. The limits that refuse do not apply, since they may have been
    /// lowered after the message came.
    Restored(Stamp),
}

/// The number of a message, and when it was stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stamp {
    /// The number.
    pub seq: u64,
    /// The time.
    pub time: Time,
}

/// Conditions of a publish. They run against the draft, in the order of the fields, then come the look for a
/// duplicate, and `last_id`.
#[derive(Clone, Copy, Debug, Default)]
pub struct Checks<'a> {
    /// The last message on a subject must have this sequence number.
    pub(crate) last_subject_seq: Option<SubjectSeq<'a>>,
    /// The stream's last sequence number must be this.
    pub(crate) last_seq: Option<u64>,
    /// The last message of the stream must have been published with the id of this hash.
    pub(crate) last_id: Option<u128>,
    /// The order of nats-server's replicated streams: a duplicate first, and then the last number of the stream before that of a subject.
    pub(crate) is_replicated: bool,
}

/// See [`Checks::last_subject_seq`].
#[derive(Clone, Copy, Debug)]
pub struct SubjectSeq<'a> {
    /// The subject, or a pattern: the last message over all that match then counts.
    pub(crate) filter: &'a [u8],
    /// The sequence number expected; zero for "no message".
    pub(crate) seq: u64,
}

/// What a message replaces when it has been stored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Rollup {
    /// Nothing.
    #[default]
    Nothing,
    /// All older messages of its subject.
    Subject,
    /// All older messages of the stream.
    Stream,
}

/// A publish that was accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Admitted {
    /// Its sequence number; that of the original for a duplicate.
    pub seq: u64,
    /// Its time; that of the asking for a duplicate.
    pub(crate) time: Time,
    /// Its id is known: it was not stored again.
    pub(crate) duplicate: bool,
    /// What the acknowledgement waits for; for a duplicate, what the original waits for.
    pub after: Pending,
}

/// A request that was not carried out. Nothing has changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Refused {
    /// The reason.
    pub why: RefusalReason,
    /// What the refusal waits for, because it depends on it.
    pub(crate) after: Pending,
}

/// Why a request was not carried out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RefusalReason {
    /// [`Checks::last_seq`] does not hold.
    LastSeq {
        /// The stream's last sequence number.
        last: u64,
    },
    /// [`Checks::last_subject_seq`] does not hold.
    LastSubjectSeq {
        /// The last sequence number on the subject; zero if it has no message.
        last: u64,
    },
    /// [`Checks::last_id`] does not hold.
    LastId,
    /// Headers and payload exceed the stream's greatest message size.
    MessageTooLarge,
    /// The subject or the reply subject is longer than [`SUBJECT_BYTES_MAX`], or the subject empty.
    BadSubject,
    /// A time of its own on a stream that does not allow it.
    ExpiryNotAllowed,
    /// The stream is full by messages and discards new ones.
    MaxMessages,
    /// The stream is full by bytes and discards new messages.
    MaxBytes,
    /// The subject is full and the stream discards new messages per subject.
    MaxPerSubject,
    /// A message of an atomic batch is a duplicate, of a stored one or within the batch.
    DuplicateInBatch {
        /// The stored original; `None` if it is in the batch itself.
        original: Option<u64>,
    },
    /// An id within the window is of a message more than 2³¹ numbers back, and would be forgotten for this one.
    IdsTooFarApart,
    /// The clocks of the servers disagree, and the message could expire early.
    TimeUncertain,
    /// The log takes no more at present.
    Full,
    /// No such message.
    NotFound,
    /// The answer depends on accounts that are not settled. [`settle`](super::Draft::settle), then ask again.
    Unsettled,
}

/// The first refused message of an atomic batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BatchRefused {
    /// Its place in the batch, counted from zero.
    pub(crate) index: usize,
    /// The refusal.
    pub(crate) refused: Refused,
}

/// The result of one decision. It counts whole or not at all, also after a crash.
#[derive(Clone, Copy, Debug)]
pub struct Entry<'a> {
    /// The stream's first number, as far as that is committed.
    pub first_live: u64,
    /// The messages that it stores.
    pub messages: &'a [Message<'a>],
    /// Everything else.
    pub changes: Changes<'a>,
    /// Whether it is worth a flush of its own.
    pub urgency: Urgency,
}

/// Where a stream's entries go.
pub trait Recorder {
    /// Whether the next entry may hold these messages. Entries without messages are taken from the reserve that a log
    /// keeps for them.
    ///
    /// # Errors
    /// There is no room.
    fn reserve(&mut self, messages: &[Message<'_>]) -> Result<(), Full>;

    /// Whether so many bytes leave alone the space that is kept for a full disk.
    fn has_room_beside_reserve(&self, _bytes: usize) -> bool {
        true
    }

    /// Whether the next entry may hold about so many bytes of removals.
    fn has_room_for_removals(&self, _bytes: usize) -> bool {
        true
    }

    /// Appends an entry, and pushes to `record_bytes` once per message. Returns what commits it.
    fn record(&mut self, entry: &Entry<'_>, record_bytes: &mut RecordBytes) -> Pending;

    /// The last entry has stored a marker.
    fn marked(&mut self, marked: Marked);
}

/// What a stream tells while changes are applied.
pub trait Observer {
    /// `bytes` of a segment are needed no longer. What the stream has placed in a segment comes out as dead to the
    /// byte when its last message there goes.
    fn dead(&mut self, segment: SegmentNo, bytes: u64);

    /// Messages that can no longer be read (consumers forget them). Told once, at once; may hold numbers that were
    /// gone before. Those that have gone because no consumer needs them any more are not told.
    fn removed(&mut self, seqs: RangeInclusive<u64>);

    /// The same of one message whose subject is known.
    fn removed_one(&mut self, seq: u64, _subject: &[u8]) {
        self.removed(seq..=seq);
    }

    /// Messages that lay in a segment are in the archive now.
    fn archived(&mut self, _segment: SegmentNo) {}

    /// Streams in memory: the store may drop these messages.
    fn gone(&mut self, _seqs: RangeInclusive<u64>) {}
}

/// A marker that was stored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Marked {
    /// Its subject.
    pub(crate) subject: Vec<u8>,
    /// Its number.
    pub(crate) seq: u64,
    /// That of the message whose place it has taken.
    pub(crate) before: u64,
    /// When it was stored.
    pub(crate) time: Time,
}

/// Exact numbers of a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct State {
    /// Messages.
    pub messages: u64,
    /// Their bytes, as the stream's accounting counts.
    pub(crate) bytes: u64,
    /// The first message; the next number to be given if there is none, and zero if the stream never had one.
    pub first_seq: u64,
    /// Time of the first message; `None` if there is none.
    pub(crate) first_time: Option<Time>,
    /// The greatest number given so far.
    pub last_seq: u64,
    /// Time of the message with that number; `None` if the stream never had one.
    pub(crate) last_time: Option<Time>,
    /// Subjects with at least one message.
    pub(crate) subjects: u64,
    /// Numbers between first and last whose messages are gone.
    pub(crate) deleted: u64,
}

/// Where to look for messages: read forward from a batch, run by run of this stream, and take what lies in the range.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Block {
    /// First sequence number to be looked at.
    pub(crate) from: u64,
    /// Last sequence number that is here, and to be looked at.
    pub(crate) upto: u64,
    /// The batch to start with: no message of the range lies before it in its segment, and none in another segment.
    /// `None` for streams in memory.
    pub(crate) position: Option<Position>,
}

/// The answer to "which message".
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lookup {
    /// This one. It lives.
    Found {
        /// Its number.
        seq: u64,
        /// Where it is: `from` and `upto` are its number.
        block: Block,
    },
    /// None at all.
    None,
    /// Perhaps one of these: look at each that [`is_live`](super::Stream::is_live); if it is not among them, ask
    /// again beyond the block.
    Read(Block),
}

/// Whether the accounts are settled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Settled {
    /// All limits are kept and all numbers exact.
    Done,
    /// Details are wanted of each message of the block that
    /// [`is_needed`](super::Stream::is_needed): read, [`supply`](super::Draft::supply), settle again.
    Needs(Block),
    /// What is wanted is not committed yet: settle again when it is.
    AfterCommit,
    /// There is more to take away than one call does: settle again, after other work.
    Again,
}

/// What to remove from a stream.
#[derive(Clone, Copy, Debug, Default)]
pub struct Purge<'a> {
    /// Only messages whose subject this pattern matches.
    pub filter: Option<&'a [u8]>,
    /// Only messages below this number. With a filter, a purge that is not done at once has to be asked for again with
    /// the same bound: while messages come in, give one. What another bound was asked for is begun anew.
    pub below: Option<u64>,
    /// Keep the newest so many of those that would go.
    pub keep: u64,
}

/// A purge that was carried out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Purged {
    /// Messages removed.
    pub count: u64,
    /// What the answer waits for.
    pub after: Pending,
}
