//! The engines of one log together: streams, their consumers, what protocols remember, and the log they share.
//!
//! This is all that a protocol sees of storage and delivery. A protocol creates streams and consumers, publishes, and
//! acknowledges; messages, events and failures come back through its [`Outlet`]. Nothing here names a protocol, and
//! nothing does I/O: requests for the log's files come out of [`Store::turn`] and their outcomes go into
//! [`Store::completed`].
//!
//! ```text
//!      protocol: publish, acknowledge, join ...            Outlet: deliver, event, notice
//!                     |                                            ^
//!   +-----------------v--------------------------------------------+------+
//!   | Store    streams: admission, limits, index    consumers: cursors,   |
//!   |                                               credit, redelivery    |
//!   |          cache: runs that were read or written lately               |
//!   |          log: group commit, segments, checkpoints, cleaning         |
//!   +-----------------+--------------------------------------------^------+
//!                     | Request                                    | Outcome
//!                     v                                            |
//!                          files (disk) or the simulator
//! ```
//!
//! **Parts.** Each owns its state. Work that needs several of them is done by a struct that borrows just those. [`Store`]
//! itself has what crosses all of them: the changes that protocols ask for, delivery, applying entries, and the turn.
//!
//! | Part | Owns | Works through |
//! |---|---|---|
//! | [`Streams`] | streams and consumers, their wake-ups and timers | |
//! | [`Commits`] | what is flushed, and who waits for a flush | [`Writer`](commits::Writer) |
//! | [`Reads`], [`Cache`] | reads in flight and their waiters; what they have brought | [`Reader`](reads::Reader) |
//! | [`Indexes`] | the indexes of segments | [`IndexReader`](reads::indexed::IndexReader) |
//! | [`Replicas`] | proposals that are due, segments that entries pin | [`Replicator`](replica::Replicator) |
//! | [`Repairs`] | known damage | [`Repairer`](replica::repair::Repairer) |
//! | [`Scrub`] | the search for damage | |
//! | [`Cleaner`] | the segment that is being cleaned | [`Cleaning`](cleaning::Cleaning) |
//! | [`Checkpoints`] | the checkpoint that is being written; a clean stop | [`Checkpointer`](checkpoint::Checkpointer) |
//! | [`KeyValues`] | the sets of protocols | |
//!
//! **Changes** of a stream are decided, recorded, committed and applied (`changing.rs`; [`stream`] describes the steps).
//! Whatever changes something returns a [`Pending`]. An answer that depends on it goes into a
//! [`Waiting`](crate::storage::log::Waiting) of the protocol and leaves it with the proof that [`Outlet::flushed`] brings.
//!
//! **Reads and deliveries** see committed state only, so they need no such care (`reads/views.rs`). Consumers themselves
//! run ahead of their records: what a crash takes back is delivered again.
//!
//! **Indexes** of segments say where single messages are and which have a subject (`reads/indexed`). They are derived, and
//! every question has an answer without them.
//!
//! **Tiering** moves the oldest messages of a stream to an archive (`tiering.rs`), from which they are read like others
//! (`reads/archive.rs`).
//!
//! **Watermarks** tell whether a stream still has all that its backup has (`watermarks.rs`).
//!
//! **Replicas** are streams whose records are committed by a Raft group, and not by the log alone (`replica/`). What
//! cannot be read of one is fetched from another (`replica/repair.rs`), and looked for in the background (`scrub.rs`).
//!
//! **Turns.** [`Store::turn`] comes once per turn of the shard, after everything that the turn has brought: it lets
//! streams settle and consumers deliver, in slices, and asks for the commit.
//!
//! **Bounds.** [`Store::has_room`] says whether to go on publishing; the cache has a size ([`Options::cache_bytes`]);
//! reads for one consumer are one at a time.

mod agenda;
mod answers;
mod changing;
mod checkpoint;
mod cleaning;
mod commits;
mod consumer_replay;
mod consumers;
mod delivery;
mod expiry;
mod format_state;
mod key_values;
mod memory;
mod notice;
mod opening;
mod reads;
mod recording;
mod replica;
mod scrub;
mod set;
mod settling;
mod streams;
mod tiering;
mod turn;
mod watermarks;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound;
use std::sync::Arc;

pub(crate) use answers::WaitingAnswers;
pub use changing::Messages;
pub(crate) use changing::{RUN_BODY_BYTES_MAX, RUN_MESSAGES_MAX};
#[cfg(test)]
pub(crate) use delivery::consumers_served;
pub use key_values::Values;
pub use notice::{FileOf, Notice};
pub use opening::{Opened, Report};
pub(crate) use reads::archive::{ArchiveFault, ArchiveRead, ArchivedRun, Demand};
pub use reads::cache::CacheFigures;
pub use reads::indexed::Indexing;
pub use reads::search::Search;
pub(crate) use reads::search::{Backwards, Bisection};
pub use reads::views::Barrier;
pub(crate) use reads::views::{Hold, StateQuery};
pub(crate) use replica::Progress as ReplicaProgress;
pub use replica::repair::{RepairFigures, Supply, Supplying};
pub use replica::{Chunk, EntryId, Fitting, Incoming, Lack, Outgoing, Proposal, RECORDS, RaftEntry, Received, Replica};
pub use scrub::Scrubbing;
pub(crate) use set::{FrozenValues, Set};
pub(crate) use tiering::{ObjectBounds, Plan};
pub use turn::Next;
pub(crate) use watermarks::{Watermark, Watermarks};

use crate::base::clock::{Tick, Time};
use crate::base::work::WorkQueue;
use crate::storage::consumer::{self, Consumer, Delivery, Target};
use crate::storage::log::format::varint;
use crate::storage::log::{DiskFault, Durable, FreeSpace, Log, LogId, Message, Pending, SpaceClass, StoreId, StreamId};
use crate::storage::stream::{self, Draft, MemorySupply, Refused, Stream};
use agenda::Agenda;
use checkpoint::Checkpoints;
use cleaning::Cleaner;
use commits::Commits;
use delivery::audience::Audience;
use delivery::candidates::Candidates;
use key_values::KeyValues;
use memory::MemoryMessages;
use reads::Reads;
use reads::cache::{Cache, DecodedRun};
use reads::indexed::{Indexes, Matches, Selected};
use replica::Replicas;
use replica::repair::Repairs;
use scrub::Scrub;
use streams::Streams;
use turn::Wake;

/// How a store is to work.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// The log.
    pub log: crate::storage::log::Options,
    /// Most bytes of what was read or written lately that are kept in memory.
    pub cache_bytes: usize,
    /// Bytes per second that cleaning may read and write, while there is space and the log is busy.
    pub cleaning_bytes_per_second: u64,
    /// When segments get their indexes.
    pub indexing: Indexing,
    /// How fast and how often the messages of replicas are verified.
    pub scrubbing: Scrubbing,
    /// About so many bytes of subjects are encoded for a checkpoint in one turn.
    pub snapshot_step_bytes: usize,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            log: crate::storage::log::Options::default(),
            cache_bytes: 64 << 20,
            cleaning_bytes_per_second: 64 << 20,
            indexing: Indexing::default(),
            scrubbing: Scrubbing::default(),
            snapshot_step_bytes: 256 << 10,
        }
    }
}

/// What a store may do with its files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Access {
    ReadWrite,
    /// For tools. What limits remove is applied at once and not recorded, and no message is taken.
    Read,
    /// There are no files.
    None,
}

/// A consumer of a stream. Never used twice for one stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ConsumerKey {
    /// The stream.
    pub(crate) stream: StreamId,
    /// Counted from one.
    pub(crate) number: u32,
}

/// Whether somebody can take the next message of a consumer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Takes {
    /// Yes.
    Now,
    /// Not at the moment. Whoever says so wakes the consumer when that changes: [`Streams::wake_consumer`].
    Later,
    /// Never again: a pull request whose client has gone. It ends, and no message is lost to it.
    Never,
}

/// So many consumers of a stream are opened, woken or closed in one turn.
pub(crate) const CONSUMERS_PER_TURN: usize = 256;

/// Where a store's results go: a protocol, or several.
pub trait Outlet {
    /// Whether it has had enough for one turn: further consumers are the first of the next one.
    fn is_full(&self) -> bool {
        false
    }

    /// Whether a consumer that [commits its deliveries](Consumer::commit_deliveries) may make any in this turn. If not,
    /// it gives no message up either, and has to be woken.
    fn can_hold(&mut self, _consumer: ConsumerKey) -> bool {
        true
    }

    /// Whether a consumer may have more unacknowledged messages although memory is short.
    fn may_grow(&self, _consumer: ConsumerKey) -> bool {
        false
    }

    /// Whether a member or a pull request can take a message. Asked before each run of deliveries, and before its
    /// first message is looked for.
    fn takes(&mut self, _consumer: ConsumerKey, _to: Target) -> Takes {
        Takes::Now
    }

    /// Sends a message. What cannot be sent now has to be queued; a member that is to get nothing more is told so with
    /// [`Consumer::set_presence`] through [`Store::consumer`].
    fn deliver(&mut self, consumer: ConsumerKey, to: Target, message: &Message<'_>, delivery: &Delivery);

    /// Sends a message, and as many `more` as the same recipient can take now. Each counts as delivered once it is drawn.
    fn deliver_run<'m>(
        &mut self,
        consumer: ConsumerKey,
        to: Target,
        first: (Message<'m>, Delivery),
        mut more: impl Iterator<Item = (Message<'m>, Delivery)>,
    ) {
        self.deliver(consumer, to, &first.0, &first.1);
        while self.takes(consumer, to) == Takes::Now
            && let Some((message, delivery)) = more.next()
        {
            self.deliver(consumer, to, &message, &delivery);
        }
    }

    /// Something has happened to a consumer.
    fn event(&mut self, consumer: ConsumerKey, event: consumer::Event);

    /// A consumer's part of this turn is over. What it has delivered may leave when `pending` is committed: see
    /// [`Consumer::commit_deliveries`]. Its unacknowledged messages take `ledger_bytes` of memory.
    fn served(&mut self, _consumer: ConsumerKey, _pending: Pending, _ledger_bytes: usize) {}

    /// What waits for this proof may be answered.
    fn flushed(&mut self, proof: &Durable);

    /// A marker has taken the place of a subject's last message, which was too old.
    fn marked(&mut self, _stream: StreamId, _marked: &stream::Marked) {}

    /// Messages of a stream have gone although nobody has asked for that just now: they were too old, or are needed no
    /// longer. Of a follower, each change is told so.
    fn shrunk(&mut self, _stream: StreamId) {}

    /// Something for the operator.
    fn notice(&mut self, notice: &Notice);
}

/// No such stream, or no such consumer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NotFound;

#[derive(Debug)]
struct StreamSlot {
    /// What is committed.
    stream: Stream,
    /// What is decided beyond that.
    draft: Draft,
    meta: Box<[u8]>,
    consumers: BTreeMap<u32, Box<ConsumerSlot>>,
    next_consumer: u32,
    audience: Audience,
    /// Messages of a stream that lives in memory.
    memory: MemoryMessages,
    dirty: bool,
    armed: Option<Tick>,
    /// The last flush that it is going to hear of.
    awaited: Pending,
    purge: PurgeFront,
    /// What was read of a block that it wants details of.
    gathering: Option<Box<settling::Gathering>>,
    /// What an index has found for it, and it has not taken yet.
    matches: Option<Box<Matches>>,
    expiry_wait: Option<Box<expiry::ExpiryWait>>,
    /// Messages that may be needed no longer: see `interest.rs`.
    doubtful: Candidates,
    /// See [`Store::set_compression`].
    compresses: bool,
    /// The last message that was got by its number: who asks for one near it reads in order.
    got: u64,
    /// See [`Streams::set_account`].
    account: u32,
    /// [`Stream::index_bytes`], as the protocol has heard of them.
    noted_index_bytes: usize,
    /// `None` for a stream without a group.
    replica: Option<Box<Replica>>,
}

/// How far the consumers of a stream have followed its purges.
#[derive(Debug, Default)]
struct PurgeFront {
    /// The stream's first message after the last purge that was decided.
    purged_below: u64,
    /// How far its consumers have been moved because of that.
    passed_below: u64,
}

impl PurgeFront {
    /// Where consumers are to be moved, if further than before. The committed stream begins at `first_seq`.
    fn advance(&mut self, first_seq: u64) -> Option<u64> {
        self.passed_below = Some(self.purged_below.min(first_seq)).filter(|first| *first > self.passed_below)?;
        Some(self.passed_below)
    }
}

#[derive(Debug, Default)]
struct ConsumerSlot {
    consumer: Consumer,
    meta: Box<[u8]>,
    /// The run that the last message came from.
    current: Option<Arc<DecodedRun>>,
    /// What an index says that its filters select next.
    selected: Option<Box<Selected>>,
    /// What its newest configuration waits for.
    made: Pending,
    /// It counts and delivers nothing before this is committed: see [`Draft::consumed`], and `delivery/ahead.rs`.
    begins_after: Pending,
    /// What is on its way to the disk.
    marks: VecDeque<(Pending, consumer::Mark)>,
    /// Matching messages are being counted.
    count: Option<delivery::Count>,
    /// The lowest message that it has not done with, as [`Audience::holds`] was told.
    holds: Option<u64>,
    /// The audience knows that it waits for the next message.
    waits: bool,
    /// Its part of what the committed consumers of a replica take in memory.
    counted_bytes: u32,
    dirty: bool,
    armed: Option<Tick>,
}

/// The engines of one log.
#[derive(Debug)]
pub struct Store {
    log: Log,
    pub(crate) streams: Streams,
    pub(crate) commits: Commits,
    pub(crate) cache: Cache,
    pub(crate) reads: Reads,
    key_values: KeyValues,
    pub(crate) replicas: Replicas,
    pub(crate) repairs: Repairs,
    pub(crate) scrub: Scrub,
    pub(crate) cleaner: Cleaner,
    pub(crate) checkpoints: Checkpoints,
    lanes: settling::Lanes,
    agenda: Agenda,
    /// For records that are put together.
    scratch: Vec<u8>,
    /// Consumers that were woken, and wait for their account's share of work.
    scanning: WorkQueue<u32, ConsumerKey>,
    /// Consumers may not deliver at present.
    withholds: bool,
    /// See [`Store::throttle_publishers_no_more`].
    is_closing: bool,
    /// While memory is short: the consumers that hold too many messages to get new ones.
    awaiting_memory: Option<BTreeSet<ConsumerKey>>,
    memory_supply: MemorySupply,
    /// See [`Store::latest_time`].
    latest_time: Option<Time>,
}

impl Store {
    /// An empty store.
    #[must_use]
    pub fn create(id: LogId, store: StoreId, options: Options) -> Self {
        Self::with_log(Log::create(id, store, options.log), Access::ReadWrite, options)
    }

    /// An empty store without files, for streams and consumers in memory alone.
    #[must_use]
    pub(crate) fn in_memory(id: LogId, store: StoreId, options: Options) -> Self {
        Self::with_log(Log::create(id, store, options.log), Access::None, options)
    }

    fn with_log(log: Log, access: Access, options: Options) -> Self {
        Self {
            cache: Cache::new(options.cache_bytes),
            reads: Reads::new(Indexes::new(options.indexing, access, log.segments())),
            log,
            streams: Streams::default(),
            commits: Commits::new(access),
            key_values: KeyValues::default(),
            replicas: Replicas::default(),
            repairs: Repairs::default(),
            scrub: Scrub::new(options.scrubbing),
            cleaner: Cleaner::new(options.cleaning_bytes_per_second),
            checkpoints: Checkpoints::new(options.snapshot_step_bytes),
            agenda: Agenda { is_cleaner_awake: true, ..Agenda::default() },
            scratch: Vec::new(),
            scanning: WorkQueue::default(),
            lanes: Default::default(),
            withholds: false,
            is_closing: false,
            awaiting_memory: None,
            memory_supply: MemorySupply::default(),
            latest_time: None,
        }
    }

    /// The log, for numbers about it.
    #[must_use]
    pub fn log(&self) -> &Log {
        &self.log
    }

    /// Changes what the files of all logs should take together.
    pub(crate) fn set_quota(&mut self, bytes: u64) {
        self.log.set_quota(bytes);
    }

    /// Whether more may be published. Whoever publishes waits while it says no.
    #[must_use]
    pub fn has_room(&self) -> bool {
        self.log.has_room()
    }

    /// Whether the disk takes another stream or consumer. Each makes all later checkpoints larger.
    #[must_use]
    pub(crate) fn has_room_to_grow(&self) -> bool {
        self.log.has_space_for(SpaceClass::GROWTH)
    }

    /// Tells how many bytes are free on the file system.
    pub fn set_free_space(&mut self, bytes: u64) {
        self.log.set_free_space(bytes);
    }

    /// Joins the other stores of its file system, before anything is changed.
    pub(crate) fn share_free_space(&mut self, free_space: Arc<FreeSpace>) {
        self.log.share_free_space(free_space);
    }

    /// Nothing has happened for a while: gives back the memory of buffers.
    pub(crate) fn rest(&mut self) {
        self.log.rest();
        self.streams.rest();
        self.commits.rest();
        self.scratch = Vec::new();
    }

    /// What a stream will be when all that is decided is committed: for decisions, never for readers.
    #[must_use]
    pub fn draft(&self, of: StreamId) -> Option<&Draft> {
        self.streams.slot(of).map(|slot| &slot.draft)
    }

    /// What an answer about one message waits for.
    #[must_use]
    pub(crate) fn pending_of(&self, of: StreamId, seq: u64) -> Pending {
        self.streams.slot(of).map_or(Pending::NONE, |slot| slot.draft.pending_of(&slot.stream, seq))
    }

    /// What the protocol has stored with the stream.
    #[must_use]
    pub fn stream_meta(&self, of: StreamId) -> Option<&[u8]> {
        self.streams.slot(of).map(|slot| &slot.meta[..])
    }

    /// The latest time that this server had given to a message when the store was opened.
    #[must_use]
    pub(crate) fn latest_time(&self) -> Option<Time> {
        self.latest_time
    }

    /// As [`Store::streams`], without those that are set aside.
    pub(crate) fn streams_not_set_aside(&self) -> impl Iterator<Item = StreamId> {
        self.streams.ids().filter(|of| !self.streams.is_set_aside(*of))
    }

    /// All streams, in the order of their numbers.
    pub fn streams(&self) -> impl Iterator<Item = StreamId> {
        self.streams.ids()
    }

    /// The numbers of a stream's consumers from a bound on, in order.
    pub(crate) fn consumers_from(&self, of: StreamId, from: Bound<u32>) -> impl Iterator<Item = u32> {
        let slots =
            self.streams.slot(of).into_iter().flat_map(move |slot| slot.consumers.range((from, Bound::Unbounded)));
        slots.map(|(number, _)| *number)
    }

    pub(crate) fn consumer_count(&self, of: StreamId) -> usize {
        self.streams.slot(of).map_or(0, |slot| slot.consumers.len())
    }

    /// The committed state of a stream.
    #[must_use]
    pub fn stream(&self, of: StreamId) -> Option<&Stream> {
        self.streams.stream(of)
    }

    /// See [`Streams::replica`].
    #[must_use]
    pub fn replica(&self, of: StreamId) -> Option<&Replica> {
        self.streams.replica(of)
    }

    /// See [`Streams::consumer`].
    pub(crate) fn consumer(&self, key: ConsumerKey) -> Option<&Consumer> {
        self.streams.consumer(key)
    }

    /// See [`Streams::consumers`].
    pub(crate) fn consumers(&self, of: StreamId) -> impl Iterator<Item = ConsumerKey> {
        self.streams.consumers(of)
    }

    /// See [`Reader::get`](reads::Reader::get).
    ///
    /// # Errors
    /// There is no such stream.
    pub fn get(&mut self, of: StreamId, seq: u64, take: impl FnOnce(&Message<'_>)) -> Result<Got, NotFound> {
        self.reader().get(of, seq, take)
    }
}

/// The outcome of [`Store::get`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Got {
    /// The message was handed over.
    Message,
    /// There is no such message.
    Nothing,
    /// It has to be read first.
    Later,
    /// It was stored and not removed, and cannot be read.
    Unreadable(ReadError),
}

/// Why a message cannot be read. Never a reason to say that there is none.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// The device has failed: ask again after a while.
    #[error("the store cannot be read: {0}")]
    Device(DiskFault),
    /// The message with this number is damaged or missing on disk: asking again does not help.
    #[error("message {0} is damaged")]
    Damaged(u64),
    /// It was held for a slow reader, and the disk has become too full for that.
    #[error("the store has run out of space during the read")]
    Evicted,
}

const NO_STREAM: Refused = Refused { why: stream::RefusalReason::NotFound, after: Pending::NONE };

/// The forms of a record of a consumer.
const CREATE: u8 = 1;
const DELTA: u8 = 2;
const END: u8 = 3;

fn head(number: u32, form: u8) -> Vec<u8> {
    let mut content = Vec::new();
    varint::put(&mut content, number.into());
    content.push(form);
    content
}

/// A stream's configuration and the protocol's own, as on disk.
fn encode_meta(config: &stream::Config, meta: &[u8]) -> Vec<u8> {
    let config = serde_json::to_vec(config).unwrap_or_default();
    let mut content = Vec::new();
    varint::put_bytes(&mut content, &config);
    content.extend_from_slice(meta);
    content
}

/// The reverse of [`encode_meta`].
fn decode_meta(content: &[u8]) -> Option<(stream::Config, &[u8])> {
    let mut reader = varint::Reader::new(content);
    Some((serde_json::from_slice(reader.bytes().ok()?).ok()?, reader.rest()))
}

impl StreamSlot {
    fn new(stream: Stream, meta: &[u8]) -> Box<Self> {
        Box::new(Self {
            draft: Draft::new(&stream),
            stream,
            meta: meta.into(),
            consumers: BTreeMap::new(),
            next_consumer: 1,
            audience: Audience::default(),
            memory: MemoryMessages::default(),
            dirty: false,
            armed: None,
            awaited: Pending::NONE,
            purge: PurgeFront::default(),
            gathering: None,
            matches: None,
            expiry_wait: None,
            doubtful: Candidates::default(),
            compresses: false,
            got: u64::MAX,
            account: 0,
            noted_index_bytes: 0,
            replica: None,
        })
    }
}

impl ConsumerSlot {
    fn new(consumer: Consumer, meta: &[u8]) -> Box<Self> {
        Box::new(Self { consumer, meta: meta.into(), ..Self::default() })
    }
}
