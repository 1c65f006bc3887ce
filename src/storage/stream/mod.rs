//! One stream: sequences, limits, retention, duplicates, and the indexes over its messages.
//!
//! State machines without files. Every change takes one way:
//!
//! 1. **Decide.** A [`Draft`] looks at the state as it will be, checks all limits, and either refuses with no effect or
//!    makes an [`Entry`]: messages with everything they cause. Only this step has a clock.
//! 2. **Record.** A [`Recorder`] appends the entry to the log, where it counts whole or not at all.
//! 3. **Commit.** The log has flushed it. A stream in memory commits at once.
//! 4. **Apply.** [`Draft::commit`] gives its changes to the [`Stream`], as replay does after a restart (`apply.rs`).
//!
//! The [`Stream`] is the committed state. Readers, consumers, cleaning and checkpoints see only that, so none of them
//! meets half a change, and nothing is ever undone.
//!
//! **Order of calls.** Publishing: [`Decider::admit`] for a message or [`Decider::admit_run`] for several, and once per turn
//! [`Draft::settle`]. When a batch is flushed: [`Draft::commit`], then [`Stream::placed`] for each of its runs of
//! messages in order (runs of a transaction when all of it is flushed). Opening: [`Stream::new`], or
//! [`Stream::restore`] from a snapshot; then batch by batch [`Stream::replay_changes`] for each such record, and
//! [`Stream::replay`] for each run of messages; [`Stream::replayed`]; a new draft, and settle.
//!
//! **Accounting may follow a removal.** Sizes and subjects of single messages are not in memory, except for the oldest
//! few and those of small subjects. A message that goes without its details is *owed*: its bytes and its subject are
//! taken off by a later entry, when [`Draft::supply`] has brought what a read finds. So replay never reads what has
//! gone. The number of messages and the first and last number are always exact, the rest when nothing is owed. The log
//! keeps a message as long as it [is needed](Stream::is_needed), unless an archive does (`tier.rs`).
//!
//! Cost: a message that is one of many on few subjects costs nothing but its share of an index entry (`index.rs`: 24
//! bytes per 64 KiB of log); a subject 65 to 80 bytes and its text (`subjects.rs`); a removed message between others 2
//! bytes at most (`seqs.rs`); a remembered id 24 to 31 bytes (`dedup.rs`); the oldest messages of a limited stream 32
//! bytes each, for 1,024 of them and those that its greatest age has passed over (`head.rs`).

mod apply;
mod change;
mod config;
mod dedup;
mod draft;
pub(crate) mod index;
mod learning;
mod live;
mod lookup;
mod placing;
mod replay;
mod snapshot;
mod tier;
mod transfer;
mod types;
mod whole;

#[cfg(test)]
pub(crate) mod tests;

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::ops::RangeInclusive;
use std::sync::Arc;

pub use config::{Accounting, AllIds, Config, Counted, Discard, Durability, Marker, Parts, Retention};
pub(crate) use draft::MemorySupply;
pub(crate) use draft::SubjectSearch;
pub use draft::{Changes, Decider, Draft};
pub(crate) use index::places::{ENTRY_LOG_BYTES, entry_covers};
pub(crate) use index::subjects::{Scanned, SubjectScan};
pub(crate) use live::Live;
pub(crate) use lookup::Extent;
pub(crate) use replay::Sizes;
pub(crate) use snapshot::Remainder;
pub(crate) use tier::{Archived, Object, Tier, TierFolder};
pub(crate) use transfer::{Ending, EndingIds, Gone, IdWindow, IdsToSend};
pub use types::{
    Admitted, BatchRefused, Block, Checks, Entry, Inbound, Lookup, Marked, NEVER, Numbering, Observer, Purge, Purged,
    Recorder, RefusalReason, Refused, Rollup, SUBJECT_BYTES_MAX, Settled, Stamp, State, SubjectSeq,
};
pub(crate) use whole::Whole;

use self::index::expiry::Expiry;
use self::index::head::{Head, Known};
use self::index::places::Index;
use self::index::seqs::Seqs;
use self::index::space::Space;
use self::index::subjects::{Kept, SubjectId, Subjects};
use dedup::Dedup;
pub(crate) use dedup::PREFETCHED_IDS;
use placing::{LogPlaces, Piece};

use crate::base::clock::{Clock, Tick, Time};
use crate::storage::log::format::varint::ReadError;
pub use crate::storage::log::{Full, RecordBytes};
use crate::storage::log::{Pending, Position, SegmentNo, StreamId, Urgency};

/// The committed state of a stream. See the module.
pub struct Stream {
    config: Arc<Config>,
    stream_id: StreamId,

    /// The first living message; `last` + 1 if there is none.
    first: u64,
    last: u64,
    /// Living messages.
    messages: u64,
    /// Bytes of the living messages and of those that are owed.
    bytes: u64,
    /// Time of the first message, if it is known.
    first_time: Option<Time>,
    last_time: Option<Time>,
    /// Id of the last message.
    last_id: Option<u128>,

    /// Numbers between `first` and `last` that do not live.
    deleted: Seqs,
    /// Messages that do not live but are still counted in `bytes`, in their subjects and in `space`.
    owed: Seqs,
    losses: Losses,
    lifetimes: Lifetimes,
    /// Details of the oldest living messages.
    head: Head,
    subjects: Subjects,
    /// `None` as long as no message had an id.
    dedup: Option<Box<Dedup>>,
    /// While a snapshot encodes those.
    captured_ids: Option<Box<snapshot::CapturedIds>>,
    places: LogPlaces,

    grain: &'static Grain,
    /// In replay: changes that came before the messages which they follow.
    early: Option<Box<replay::Early>>,
}

/// What damage has taken from a stream.
#[derive(Default)]
struct Losses {
    /// Messages whose details nobody could supply.
    lost: u64,
    /// The stream's `bytes` include those of lost messages: they are not written off yet.
    counts_lost_bytes: bool,
    /// Numbers whose messages went by damage and not by a removal, until the whole stream is purged.
    damaged: Seqs,
}

/// The living messages whose time does not end as that of the others does.
#[derive(Default)]
struct Lifetimes {
    /// Living messages that the greatest age does not touch.
    exempt: Seqs,
    /// Living messages that leave no marker.
    unmarked: Seqs,
    expiry: Expiry,
}

/// How much is known in memory. Always [`GRAIN`], but for tests, which reach the limits of these with few messages.
#[derive(Clone, Copy, Debug)]
struct Grain {
    /// Details of oldest messages where limits take them away: 32 bytes each, filled by the read of a block or more.
    head: usize,
    /// The same elsewhere: enough to know the time of the first message.
    head_small: usize,
    /// Up to that limit of messages per subject, all of them are known one by one.
    kept_per_subject: u64,
    /// Bytes of log that an entry of the index covers.
    entry_log_bytes: u32,
}

const GRAIN: Grain =
    Grain { head: 1024, head_small: 16, kept_per_subject: 64, entry_log_bytes: index::places::ENTRY_LOG_BYTES };

/// Why the bytes of a snapshot or of removed ranges make no sense.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Flaw(pub(crate) &'static str);

impl From<ReadError> for Flaw {
    fn from(error: ReadError) -> Self {
        Self(match error {
            ReadError::Short => "ends early",
            ReadError::TooLarge => "number too large",
            ReadError::Long => "goes on after its end",
        })
    }
}

impl Stream {
    /// An empty stream. `config` is expected to be valid.
    #[must_use]
    pub fn new(config: Config, stream_id: StreamId) -> Self {
        let first = config.first_seq.max(1);
        let mut head = Head::default();
        head.clear(first - 1);
        Self {
            config: config.shared(),
            stream_id,
            first,
            last: first - 1,
            messages: 0,
            bytes: 0,
            first_time: None,
            last_time: None,
            last_id: None,
            deleted: Seqs::default(),
            owed: Seqs::default(),
            losses: Losses::default(),
            lifetimes: Lifetimes::default(),
            head,
            subjects: Subjects::new(),
            dedup: None,
            captured_ids: None,
            places: LogPlaces::behind(first - 1),
            grain: &GRAIN,
            early: None,
        }
    }

    /// The configuration.
    #[must_use]
    pub(crate) fn config(&self) -> &Config {
        &self.config
    }

    /// Which life of which stream this is.
    #[must_use]
    pub fn stream_id(&self) -> StreamId {
        self.stream_id
    }

    /// The number of the first message; the next number to be given if there is none.
    #[must_use]
    pub fn first_seq(&self) -> u64 {
        self.first
    }

    /// The greatest number given so far.
    #[must_use]
    pub fn last_seq(&self) -> u64 {
        self.last
    }

    /// When the last number was given.
    #[must_use]
    pub(crate) fn last_time(&self) -> Option<Time> {
        self.last_time
    }

    /// Messages.
    #[must_use]
    pub fn messages(&self) -> u64 {
        self.messages
    }

    /// Bytes of the messages, as its accounting counts. Those that were removed count until that is
    /// [settled](Draft::settle).
    #[must_use]
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Numbers between the first and the last message whose messages are gone.
    pub(crate) fn gaps(&self) -> impl Iterator<Item = u64> + '_ {
        let (first, last) = (self.first, self.last);
        self.deleted.ranges().flatten().filter(move |seq| (first..=last).contains(seq))
    }

    /// The numbers; `None` while some of them are not exact.
    #[must_use]
    pub(crate) fn state(&self) -> Option<State> {
        self.is_settled().then(|| self.rough_state())
    }

    /// The numbers, with owed messages still counted in bytes and subjects, and perhaps without the first time.
    pub(crate) fn rough_state(&self) -> State {
        State {
            messages: self.messages,
            bytes: self.bytes,
            first_seq: if self.last == 0 { self.config.first_seq } else { self.first },
            first_time: self.first_time,
            last_seq: self.last,
            last_time: self.last_time,
            subjects: self.subjects.len(),
            deleted: self.last + 1 - self.first - self.messages,
        }
    }

    /// Whether all numbers are exact.
    #[must_use]
    pub(crate) fn is_settled(&self) -> bool {
        self.owed.is_empty() && (self.messages == 0 || self.first_time.is_some())
    }

    /// Whether there is a message with that number.
    #[must_use]
    pub fn is_live(&self, seq: u64) -> bool {
        seq >= self.first && seq <= self.last && !self.deleted.contains(seq)
    }

    /// The first number from `from` on that has a message, or is not given yet.
    pub(crate) fn next_live(&self, from: u64) -> u64 {
        self.deleted.next_absent(from.max(self.first))
    }

    /// Whether the message must stay readable: it lives, or is still to be accounted for. Readers for [`Draft::supply`]
    /// take what this says of, and cleaning copies it unless it is archived.
    #[must_use]
    pub(crate) fn is_needed(&self, seq: u64) -> bool {
        self.is_live(seq) || self.owed.contains(seq)
    }

    /// Messages that a read could not find for [`Draft::supply`], since the stream was opened: they can no longer be
    /// looked up, and still count on their subjects.
    #[must_use]
    pub fn lost(&self) -> u64 {
        self.losses.lost
    }

    /// Whether its bytes include those of lost messages, until a leader has counted the others.
    #[cfg(test)]
    pub(crate) fn counts_lost_bytes(&self) -> bool {
        self.losses.counts_lost_bytes
    }

    /// What the stream occupies: bytes by segment.
    pub(crate) fn occupied(&self) -> impl Iterator<Item = (SegmentNo, u64)> + '_ {
        self.places.space.iter()
    }

    /// The same in one segment.
    pub(crate) fn bytes_in(&self, segment: SegmentNo) -> u64 {
        self.places.space.bytes_in(segment)
    }

    /// Living messages of a range.
    pub(crate) fn live_in(&self, range: RangeInclusive<u64>) -> u64 {
        let (from, upto) = ((*range.start()).max(self.first), (*range.end()).min(self.last));
        if from > upto { 0 } else { upto - from + 1 - self.deleted.count(from..=upto) }
    }

    /// Messages of a range that [are needed](Stream::is_needed).
    pub(crate) fn needed_in(&self, range: RangeInclusive<u64>) -> u64 {
        self.live_in(range.clone()) + self.owed.count(range)
    }

    /// What its subjects, message ids and TTLs take in memory, about.
    pub(crate) fn index_bytes(&self) -> usize {
        self.subjects.memory_bytes()
            + self.dedup.as_ref().map_or(0, |dedup| dedup.memory_bytes())
            + self.lifetimes.expiry.memory_bytes()
    }

    fn head_max(&self) -> usize {
        if self.config.evicts_oldest() { self.grain.head } else { self.grain.head_small }
    }

    /// No message below this is needed.
    fn needed_from(&self) -> u64 {
        self.owed.min().map_or(self.first, |owed| owed.min(self.first))
    }
}

impl fmt::Debug for Stream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Stream {} ({} to {})", self.stream_id.get(), self.first, self.last)
    }
}
