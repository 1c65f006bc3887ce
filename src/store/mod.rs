//! The engines of one log together: streams, their consumers, what protocol faces remember, and the log they share.
//!
//! This is all that a protocol face sees of storage and delivery. A face creates streams and consumers, publishes, and
//! acknowledges; messages, events and failures come back through its [`Outlet`]. Nothing here names a protocol, and
//! nothing does I/O: requests for the log's files come out of [`Store::turn`] and their outcomes go into
//! [`Store::completed`].
//!
//! ```text
//!      face: publish, acknowledge, join ...            Outlet: deliver, event, notice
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
//! **What an answer waits for.** Whatever changes something returns a [`Pending`]. An answer that depends on it goes
//! into a [`Waiting`](crate::log::Waiting) of the face and leaves it with the proof that [`Outlet::flushed`] brings.
//! Messages are delivered only when they are flushed, so deliveries need no such care.
//!
//! **Turns.** [`Store::turn`] comes once per turn of the shard, after everything that the turn has brought: it lets
//! streams settle and consumers deliver, in slices, and asks for the commit.
//!
//! **Bounds.** [`Store::has_room`] says whether to go on publishing; the cache has a size ([`Options::cache_bytes`]);
//! reads for one consumer are one at a time.

mod checkpoint;
mod cleaning;
mod consumers;
mod delivery;
mod key_values;
mod memory;
mod notice;
mod opening;
mod reads;
mod sink;
mod turn;

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet, VecDeque};
use std::fmt;
use std::sync::Arc;

#[cfg(test)]
pub(crate) use delivery::consumers_served;
pub use notice::{FileOf, Notice};
pub use opening::{Opened, Report};
pub use reads::search::Search;
pub use turn::Next;

use crate::clock::{Clock, Tick, Time};
use crate::consumer::{self, Consumer, Delivery, MemberId, Occupied, Origin, PullRequest, Target, Terms};
use crate::log::format::varint;
use crate::log::{
    DiskFault, Durable, Incarnation, Kind, Log, LogId, Message, Pending, Position, Request, RequestId, SegmentNo,
    StoreId, Urgency,
};
use crate::stream::{self, Admitted, Entry, Inbound, Lookup, Purge, Purged, Refused, State, Stream};
use checkpoint::{Snapshots, Stopping};
use cleaning::Cleaner;
use delivery::audience::{Audience, Removed};
use delivery::candidates::Candidates;
use key_values::KeyValues;
use memory::MemoryMessages;
use reads::cache::{Cache, DecodedRun, MessageSearch};
use sink::LogSink;
use turn::Wake;

/// How a store is to work.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// The log.
    pub log: crate::log::Options,
    /// Most bytes of what was read or written lately that are kept in memory.
    pub cache_bytes: usize,
    /// Bytes per second that cleaning may read and write, while there is space.
    pub cleaning_bytes_per_second: u64,
}

impl Default for Options {
    fn default() -> Self {
        Self { log: crate::log::Options::default(), cache_bytes: 64 << 20, cleaning_bytes_per_second: 64 << 20 }
    }
}

/// A consumer of a stream. Never used twice for one stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ConsumerKey {
    /// The stream.
    pub(crate) stream: Incarnation,
    /// Counted from one.
    pub(crate) number: u32,
}

/// Whether somebody can take the next message of a consumer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Takes {
    /// Yes.
    Now,
    /// Not at the moment. Whoever says so wakes the consumer when that changes: [`Store::wake_consumer`].
    Later,
    /// Never again: a pull request whose client has gone. It ends, and no message is lost to it.
    Never,
}

/// Where a store's results go: a protocol face, or several.
pub trait Outlet {
    /// Whether it has had enough for one turn: further consumers are the first of the next one.
    fn is_full(&self) -> bool {
        false
    }

    /// Whether a member or a pull request can take a message. Asked before each delivery, and before the message is
    /// looked for.
    fn takes(&mut self, consumer: ConsumerKey, to: Target) -> Takes {
        let _ = (consumer, to);
        Takes::Now
    }

    /// Sends a message. What cannot be sent now has to be queued; a member that is to get nothing more is told so with
    /// [`Consumer::set_presence`] through [`Store::consumer`].
    fn deliver(&mut self, consumer: ConsumerKey, to: Target, message: &Message<'_>, delivery: &Delivery);

    /// Something has happened to a consumer.
    fn event(&mut self, consumer: ConsumerKey, event: consumer::Event);

    /// What waits for this proof may be answered.
    fn flushed(&mut self, proof: &Durable);

    /// A marker has taken the place of a subject's last message, which was too old.
    fn marked(&mut self, stream: Incarnation, marked: &stream::Marked) {
        let _ = (stream, marked);
    }

    /// Messages of a stream have gone although nobody has asked for that just now: they were too old, or are needed no
    /// longer.
    fn shrunk(&mut self, stream: Incarnation) {
        let _ = stream;
    }

    /// Something for the operator.
    fn notice(&mut self, notice: &Notice);
}

/// No such stream, or no such consumer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NotFound;

#[derive(Debug)]
struct StreamSlot {
    stream: Stream,
    meta: Box<[u8]>,
    consumers: BTreeMap<u32, Box<ConsumerSlot>>,
    next_consumer: u32,
    audience: Audience,
    /// Messages of a stream that lives in memory.
    memory: MemoryMessages,
    dirty: bool,
    armed: Option<Tick>,
    /// The last flush that it is going to hear of.
    expected: Pending,
    /// What was read of a block that it wants details of.
    gathering: Option<Box<reads::Gathering>>,
    /// Messages that may be needed no longer: see `interest.rs`.
    doubtful: Candidates,
}

#[derive(Debug)]
struct ConsumerSlot {
    consumer: Consumer,
    meta: Box<[u8]>,
    /// The run that the last message came from.
    current: Option<Arc<DecodedRun>>,
    /// What its newest configuration waits for.
    made: Pending,
    /// What is on its way to the disk.
    marks: VecDeque<(Pending, consumer::Mark)>,
    /// Matching messages are being counted.
    count: Option<delivery::Count>,
    /// Without filters: the lowest message that it has not done with, as the audience knows it.
    holds: Option<u64>,
    /// The audience knows that it waits for the next message.
    waits: bool,
    dirty: bool,
    armed: Option<Tick>,
}

/// The engines of one log.
#[derive(Debug)]
pub struct Store {
    log: Log,
    cache: Cache,
    /// In boxes, as nodes of the map are half empty.
    streams: BTreeMap<Incarnation, Box<StreamSlot>>,
    key_values: KeyValues,
    dirty: VecDeque<Wake>,
    timers: BTreeSet<(Tick, Wake)>,
    reads: HashMap<RequestId, reads::Reading>,
    /// In these segments messages of these streams are missing, and that has been told.
    missed: HashSet<(Incarnation, SegmentNo)>,
    /// What is read block by block, by where it begins.
    salvages: HashMap<Position, reads::Salvage>,
    /// Who waits for the read that begins at a position; the end of what it reads.
    waiters: BTreeMap<Position, (Position, Vec<Wake>)>,
    /// Looks for messages that wait for a read, the latest at the back.
    searches: VecDeque<MessageSearch>,
    /// Reads that have failed, oldest first, until they may be tried again.
    failed_reads: VecDeque<reads::FailedRead>,
    /// Who waits for a flush, in order.
    unproven: VecDeque<(Pending, Wake)>,
    /// Runs of transactions that are not complete.
    parts: HashMap<crate::log::Transaction, Vec<crate::log::PlacedRun>>,
    requests: Vec<Request>,
    notices: Vec<Notice>,
    marked: Vec<(Incarnation, stream::Marked)>,
    removed: Removed,
    /// Streams that have become smaller by themselves.
    shrunk: Vec<Incarnation>,
    /// The checkpoint that is being written.
    checkpoint: Option<Snapshots>,
    stopping: Stopping,
    cleaner: Cleaner,
    proof: Option<Durable>,
    delta: Vec<u8>,
    /// Consumers may not deliver at present.
    withholds: bool,
    /// Whoever was told to ask again may get further now.
    has_found: bool,
    /// There are no files: nothing is asked of them.
    is_fileless: bool,
    /// See [`Store::latest_time`].
    latest_time: Option<Time>,
}

impl Store {
    /// An empty store.
    #[must_use]
    pub fn create(id: LogId, store: StoreId, options: Options) -> Self {
        Self::with_log(Log::create(id, store, options.log), store, options)
    }

    /// An empty store without files, for streams and consumers in memory alone.
    #[must_use]
    pub(crate) fn in_memory(id: LogId, store: StoreId, options: Options) -> Self {
        Self { is_fileless: true, ..Self::create(id, store, options) }
    }

    fn with_log(log: Log, store: StoreId, options: Options) -> Self {
        Self {
            cache: Cache::new(log.id(), store.tag(), options.cache_bytes),
            log,
            streams: BTreeMap::new(),
            key_values: KeyValues::default(),
            dirty: VecDeque::new(),
            timers: BTreeSet::new(),
            reads: HashMap::new(),
            missed: HashSet::new(),
            salvages: HashMap::new(),
            waiters: BTreeMap::new(),
            searches: VecDeque::new(),
            failed_reads: VecDeque::new(),
            unproven: VecDeque::new(),
            parts: HashMap::new(),
            requests: Vec::new(),
            notices: Vec::new(),
            marked: Vec::new(),
            removed: Removed::default(),
            shrunk: Vec::new(),
            checkpoint: None,
            stopping: Stopping::No,
            cleaner: Cleaner::new(options.cleaning_bytes_per_second),
            proof: None,
            delta: Vec::new(),
            withholds: false,
            has_found: false,
            is_fileless: false,
            latest_time: None,
        }
    }

    /// The log, for numbers about it.
    #[must_use]
    pub fn log(&self) -> &Log {
        &self.log
    }

    /// Whether more may be published. Whoever publishes waits while it says no.
    #[must_use]
    pub fn has_room(&self) -> bool {
        self.log.has_room()
    }

    /// Tells how many bytes are free on the file system.
    pub fn set_free_space(&mut self, bytes: u64) {
        self.log.set_free_space(bytes);
    }

    /// Nothing has happened for a while: gives back the memory of buffers, and what was read or written lately.
    pub(crate) fn rest(&mut self) {
        self.log.rest();
        self.cache.clear();
        self.dirty.shrink_to_fit();
        self.unproven.shrink_to_fit();
    }

    // ---- streams

    /// Creates a stream. `meta` is the face's own: names, options; it comes back when the store is opened.
    pub fn create_stream(&mut self, now: &Clock, config: stream::Config, meta: &[u8]) -> (Incarnation, Pending) {
        let of = self.log.new_incarnation();
        let pending = self.append_meta(now, of, &config, meta);
        let mut slot = StreamSlot::new(Stream::new(config, of), meta);
        // Whoever hears of it before must not hear of it in vain.
        slot.stream.note_pending(pending);
        self.streams.insert(of, slot);
        self.expect(of);
        (of, pending)
    }

    /// Changes a stream's configuration, which must be [valid](stream::Config::validate_update) as its successor.
    ///
    /// # Errors
    /// There is no such stream.
    pub(crate) fn update_stream(
        &mut self,
        now: &Clock,
        of: Incarnation,
        config: stream::Config,
        meta: &[u8],
    ) -> Result<Pending, NotFound> {
        self.prepare_retention(now, of, config.retention);
        let pending = self.append_meta(now, of, &config, meta);
        let (slot, mut sink) = self.parts_of(now, of).ok_or(NotFound)?;
        *slot.meta = meta.into();
        slot.stream.note_pending(pending);
        // Without space the limits are enforced by the next settle all the same.
        let _ = slot.stream.update(config, &mut sink);
        self.removed(of);
        self.consumers_changed(of);
        // Whoever asks next sees what the new limits have left.
        self.settle(now, of);
        Ok(pending)
    }

    fn append_meta(&mut self, now: &Clock, of: Incarnation, config: &stream::Config, meta: &[u8]) -> Pending {
        if config.is_memory() {
            return Pending::NONE;
        }
        let content = encode_meta(config, meta);
        self.log.control(now, Some(of), Kind::StreamMeta, &content, Urgency::Now)
    }

    /// Ends a stream and its consumers.
    ///
    /// # Errors
    /// There is no such stream.
    pub fn delete_stream(
        &mut self,
        now: &Clock,
        of: Incarnation,
        outlet: &mut impl Outlet,
    ) -> Result<Pending, NotFound> {
        let mut slot = self.streams.remove(&of).ok_or(NotFound)?;
        for (number, consumer) in &mut slot.consumers {
            consumer.consumer.close();
            let key = ConsumerKey { stream: of, number: *number };
            consumer.consumer.drain_events().for_each(|event| outlet.event(key, event));
        }
        let pending = match slot.stream.config().is_memory() {
            true => Pending::NONE,
            false => self.log.control(now, Some(of), Kind::StreamEnd, &[], Urgency::Now),
        };
        let mut sink = LogSink::new(&mut self.log, now, of, slot.stream.config().durability, &mut slot.memory);
        slot.stream.end(&mut sink);
        Ok(pending)
    }

    /// The stream, for questions.
    #[must_use]
    pub fn stream(&self, of: Incarnation) -> Option<&Stream> {
        self.streams.get(&of).map(|slot| &slot.stream)
    }

    /// What the face has stored with the stream.
    #[must_use]
    pub fn stream_meta(&self, of: Incarnation) -> Option<&[u8]> {
        self.streams.get(&of).map(|slot| &slot.meta[..])
    }

    /// The latest time that this server had given to a message when the store was opened.
    #[must_use]
    pub(crate) fn latest_time(&self) -> Option<Time> {
        self.latest_time
    }

    /// The number of the last message of a subject, flushed or not; 0 if there is none. `None` if something has to be
    /// read first: ask again after the next turn.
    pub(crate) fn last_on(&self, of: Incarnation, subject: &[u8]) -> Option<u64> {
        self.stream(of).map_or(Some(0), |stream| stream.last_on(subject))
    }

    /// Whether a message may be stored, without storing it.
    ///
    /// # Errors
    /// As [`Store::publish`].
    pub(crate) fn check(&mut self, now: &Clock, of: Incarnation, message: &Inbound<'_>) -> Result<(), Refused> {
        let slot = self.streams.get_mut(&of).ok_or(NO_STREAM)?;
        slot.stream.decide(now, message).map(drop)
    }

    /// All streams, in the order of their numbers.
    pub fn streams(&self) -> impl Iterator<Item = Incarnation> {
        self.streams.keys().copied()
    }

    /// Stores a message, if its checks and the stream's limits allow it.
    ///
    /// # Errors
    /// The refusal and what it waits for. [`stream::RefusalReason::NotFound`] if there is no such stream.
    #[inline]
    pub fn publish(&mut self, now: &Clock, of: Incarnation, message: &Inbound<'_>) -> Result<Admitted, Refused> {
        let (slot, mut sink) = self.parts_of(now, of).ok_or(NO_STREAM)?;
        let outcome = slot.stream.admit(now, message, &mut sink);
        self.published(of, std::slice::from_ref(message), outcome.as_ref().ok());
        outcome
    }

    /// Stores a message with a number and a time that it has got already: a copy, or what another server has decided.
    ///
    /// # Errors
    /// As [`Stream::apply`].
    pub fn apply(&mut self, now: &Clock, of: Incarnation, entry: &Entry<'_>) -> Result<Admitted, Refused> {
        let (slot, mut sink) = self.parts_of(now, of).ok_or(NO_STREAM)?;
        let outcome = slot.stream.apply(entry, &mut sink);
        self.published(of, std::slice::from_ref(entry.message), outcome.as_ref().ok());
        outcome
    }

    /// Tells consumers what has followed from a publish.
    #[inline]
    fn published(&mut self, of: Incarnation, messages: &[Inbound<'_>], admitted: Option<&Admitted>) {
        if admitted.is_some_and(|admitted| !admitted.duplicate) {
            self.appeared(of, messages);
        }
        self.removed(of);
    }

    /// Stores messages that count together or not at all.
    ///
    /// # Errors
    /// The first refusal, and the message it is for.
    pub fn publish_group(
        &mut self,
        now: &Clock,
        of: Incarnation,
        messages: &[Inbound<'_>],
    ) -> Result<Admitted, stream::BatchRefused> {
        let none = stream::BatchRefused { index: 0, refused: NO_STREAM };
        let (slot, mut sink) = self.parts_of(now, of).ok_or(none)?;
        let outcome = slot.stream.admit_batch(now, messages, &mut sink);
        self.published(of, messages, outcome.as_ref().ok());
        outcome
    }

    /// Removes one message.
    ///
    /// # Errors
    /// The refusal and what it waits for.
    pub fn remove(&mut self, now: &Clock, of: Incarnation, seq: u64) -> Result<Pending, Refused> {
        let (slot, mut sink) = self.parts_of(now, of).ok_or(NO_STREAM)?;
        let outcome = slot.stream.remove(seq, &mut sink);
        self.removed(of);
        outcome
    }

    /// Removes one message and sees to it that it is overwritten on disk: in the background, when what else is needed
    /// of its segments has been moved, after a crash too.
    ///
    /// # Errors
    /// As [`Store::remove`].
    pub fn erase(&mut self, now: &Clock, of: Incarnation, seq: u64) -> Result<Pending, Refused> {
        let stream = self.streams.get(&of).map(|slot| &slot.stream);
        let segments = stream.into_iter().flat_map(|stream| stream.segments_of(seq)).collect::<Vec<_>>();
        let after = self.remove(now, of, seq)?;
        self.cleaner.awake = true;
        Ok(after.max(self.log.erase(now, &segments)))
    }

    /// Removes messages. If the answer is not [`Purged::Done`], ask again after the next turn.
    ///
    /// # Errors
    /// The refusal and what it waits for.
    pub fn purge(&mut self, now: &Clock, of: Incarnation, purge: &Purge<'_>) -> Result<Purged, Refused> {
        let (slot, mut sink) = self.parts_of(now, of).ok_or(NO_STREAM)?;
        let outcome = slot.stream.purge(purge, now, &mut sink);
        self.has_found |= matches!(outcome, Ok(Purged::Again));
        self.removed(of);
        outcome
    }

    /// Exact numbers of a stream. `Ok(None)` if they have to be read for first: ask again after the next turn. While
    /// that cannot be read it stays so: it is tried again each second, and told as [`Notice::ReadFailed`].
    ///
    /// # Errors
    /// There is no such stream.
    pub fn state(&mut self, of: Incarnation) -> Result<Option<State>, NotFound> {
        let slot = self.streams.get(&of).ok_or(NotFound)?;
        let state = slot.stream.state().filter(|_| !slot.doubtful.delays_state());
        match &state {
            Some(state) => self.log.expedite(state.after),
            None => self.wake(Wake::Stream(of)),
        }
        Ok(state)
    }

    /// Hands a message to `take`. [`Got::Later`] if it has to be read first: ask again after the next turn.
    ///
    /// A read that fails is [`Got::Unreadable`] for a second, and begun anew for whoever asks then. One that the device
    /// never answers is [`Got::Later`] for ever, as it cannot be taken back: its memory is the kernel's. How long to
    /// wait for it is up to whoever asks.
    ///
    /// # Errors
    /// There is no such stream.
    pub fn get(&mut self, of: Incarnation, seq: u64, take: impl FnOnce(&Message<'_>)) -> Result<Got, NotFound> {
        let slot = self.streams.get(&of).ok_or(NotFound)?;
        let Lookup::Found { seq, block } = slot.stream.locate(seq) else {
            return Ok(if slot.stream.was_damaged(seq) {
                Got::Unreadable(ReadError::Damaged(seq))
            } else {
                Got::Nothing
            });
        };
        Ok(match self.fetch(of, seq, block.position, None, Wake::Stream(of)) {
            reads::Fetched::Run(run) => match run.find(seq) {
                Some((message, _)) => {
                    take(&message);
                    Got::Message
                }
                None => Got::Nothing,
            },
            reads::Fetched::Wait(position) => self.failed_read(position).map_or(Got::Later, Got::Unreadable),
            reads::Fetched::Lost(_) => Got::Unreadable(ReadError::Damaged(seq)),
        })
    }

    /// A stream and where its records go.
    fn parts_of<'a>(&'a mut self, now: &'a Clock, of: Incarnation) -> Option<(sink::Body<'a>, LogSink<'a>)> {
        let Self { streams, log, marked, removed, .. } = self;
        debug_assert!(removed.is_empty(), "consumers have heard of all that went before");
        let StreamSlot { stream, meta, consumers, audience, memory, doubtful, .. } = streams.get_mut(&of)?.as_mut();
        let removed = (!consumers.is_empty()).then_some(removed);
        let told = sink::Told { removed, with_subjects: audience.is_selective(), marked };
        let sink = LogSink::new(log, now, of, stream.config().durability, memory).telling(told);
        Some((sink::Body { stream, meta, consumers, audience, doubtful }, sink))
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
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadError {
    /// The device has failed: ask again after a while.
    Device(DiskFault),
    /// The message with this number is damaged or missing on disk: asking again does not help.
    Damaged(u64),
}

impl fmt::Display for ReadError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Device(fault) => write!(f, "the store cannot be read: {fault}"),
            Self::Damaged(seq) => write!(f, "message {seq} is damaged"),
        }
    }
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

/// A stream's configuration and the face's own, as on disk.
fn encode_meta(config: &stream::Config, meta: &[u8]) -> Vec<u8> {
    let config = serde_json::to_vec(config).unwrap_or_default();
    let mut content = Vec::new();
    varint::put(&mut content, config.len() as u64);
    content.extend_from_slice(&config);
    content.extend_from_slice(meta);
    content
}

/// The reverse of [`encode_meta`].
fn decode_meta(mut content: &[u8]) -> Option<(stream::Config, &[u8])> {
    let length = usize::try_from(varint::take(&mut content)?).ok()?;
    let (config, meta) = content.split_at_checked(length)?;
    Some((serde_json::from_slice(config).ok()?, meta))
}

impl StreamSlot {
    fn new(stream: Stream, meta: &[u8]) -> Box<Self> {
        Box::new(Self {
            stream,
            meta: meta.into(),
            consumers: BTreeMap::new(),
            next_consumer: 1,
            audience: Audience::default(),
            memory: MemoryMessages::default(),
            dirty: false,
            armed: None,
            expected: Pending::NONE,
            gathering: None,
            doubtful: Candidates::default(),
        })
    }
}

impl ConsumerSlot {
    fn new(consumer: Consumer, meta: &[u8]) -> Box<Self> {
        Box::new(Self {
            consumer,
            meta: meta.into(),
            current: None,
            made: Pending::NONE,
            marks: VecDeque::new(),
            count: None,
            holds: None,
            waits: false,
            dirty: false,
            armed: None,
        })
    }
}
