//! The log of a shard as a state machine: what is appended, when it is written, and what a failure means.
//!
//! # Group commit
//!
//! What a turn appends goes to the *open* batch. [`Log::end_turn`] closes it and asks for one write and one flush of
//! everything that is closed, unless a commit is in flight; then the next one starts as soon as that returns, with all
//! that has come meanwhile. No timer delays a commit (but see [`Options::commit_delay_ns`]): under load the flush
//! itself is what batches are collected for.
//!
//! # Failures
//!
//! A failed write or flush proves nothing about what is on disk, and a second flush would prove nothing either: the
//! kernel may have dropped the pages. So the segment ends where the last successful flush has proven it, and everything
//! after that is written again, from memory, into a fresh segment, whose header says where the previous one ends;
//! recovery ignores what follows there. As batches are padded to blocks, no block holds both proven and unproven
//! records. Nothing is acknowledged until the fresh segment has been flushed, and [`Log::fault`] tells of it meanwhile.
//! If the fresh segment fails too the log tries again with another one, at most once per second; what may wait in
//! memory is bounded ([`Log::has_room`]).
//!
//! # Space
//!
//! Files are made ready ahead of need, one at a time. Messages are taken only while all that is not flushed finds room
//! in the segment that is being written, in files that are ready, and in the space known to be free; else they are
//! refused ([`Refused::Full`]). The [reserved segments](super::segments::RESERVED_SEGMENTS) are for everything else.
//! When a file can be made ready again, because space has come back or a segment was recycled, messages are taken
//! again. Checkpoints may be larger than the reserve: [`super::ledger`] tells how they find room. `garbage.rs` tells which
//! segments are worth cleaning, and `idle.rs` how a log gives files back when little is written.

mod append;
mod commit;
mod erase;
mod files;
mod garbage;
mod idle;
mod indexes;
mod space;
#[cfg(test)]
mod tests;
mod written;

use std::collections::{BTreeMap, VecDeque};
use std::mem;
use std::sync::Arc;

use bytes::Bytes;

pub use self::append::RecordBytes;
pub(crate) use self::append::{Control, Entry, Moved};
pub(crate) use self::commit::FILLING_BYTES_MIN;
use self::commit::{Body, ClosedBatch, Commit, Tail};
use self::erase::Erasures;
use self::garbage::Usage;
use self::idle::Idleness;
pub use self::written::{COMMIT_BOUNDS_US, Written};
use super::aligned::Pool;
use super::checkpoint::Checkpoints;
use super::durable::{Durable, Pending};
use super::format::batch::{Expect, Next};
use super::format::builder::BatchBuilder;
use super::format::run::{PlacedRun, RIDE_ALONG_NS, Transaction, TransactionPart, Urgency};
use super::format::segment::{Footer, StoreId};
use super::free_space::{Claim, FreeSpace};
use super::ids::{BLOCK_BYTES, BatchNo, LogId, Position, SegmentNo, Slot, StreamId};
use super::request::{DiskFault, Outcome, Request, RequestId};
use super::retired::RetiredSegments;
use super::segments::{Segments, Sizes};
use crate::base::clock::{Clock, Tick};

/// How a log is to work.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// Sizes of segments.
    pub sizes: Sizes,
    /// Most bytes that the files of the log may take.
    pub bytes_max: u64,
    /// Bytes that the files of all logs of its file system should stay near. Nothing is refused for it: beyond it the log
    /// cleans more eagerly, and then has publishers wait for that.
    pub quota: u64,
    /// Appended but not flushed: above this [`Log::has_room`] says no.
    pub unflushed_max: usize,
    /// How long the first record of a batch waits for company. Zero is right unless flushes are very dear.
    pub commit_delay_ns: i64,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            sizes: Sizes::default(),
            bytes_max: u64::MAX,
            quota: u64::MAX,
            unflushed_max: 64 << 20,
            commit_delay_ns: 0,
        }
    }
}

/// A batch is closed when it has this size, or fills its segment, and the next one opened.
pub(crate) const BATCH_BYTES: usize = 512 << 10;
/// An idle log tells on disk how far it is flushed after this time, so that later damage to the last batch cannot pass
/// for a torn tail.
const MARK_NS: i64 = 100_000_000;
/// What has failed in a fresh segment, or beside the segments, is tried again after this time.
const RETRY_NS: i64 = 1_000_000_000;

/// Why something was not appended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refused {
    /// No space is left for messages.
    Full,
}

/// What has happened to the log.
#[derive(Debug)]
pub enum Event {
    /// A commit has been flushed.
    Flushed {
        /// What may be acknowledged now.
        proof: Durable,
        /// The runs of streams that were written, in order.
        runs: Vec<PlacedRun>,
        /// Which of `runs` belong to transactions, by their index. They count when the transaction is complete.
        parts: Vec<(usize, TransactionPart)>,
        /// The batches, to be read from memory for a while.
        batches: Vec<(Position, Bytes)>,
    },
    /// A read has ended.
    Read {
        /// As returned by [`Log::read`].
        id: RequestId,
        /// What was read, or why not.
        outcome: Result<Bytes, DiskFault>,
    },
    /// This segment is gone; its file may be used again.
    Recycled(SegmentNo),
    /// A write or a flush has failed: nothing is acknowledged until [`Event::Healed`].
    Faulted(DiskFault),
    /// Everything that was appended before the fault is flushed, in another segment.
    Healed,
}

/// One log.
#[derive(Debug)]
pub struct Log {
    id: LogId,
    store: StoreId,
    options: Options,
    pub(super) open: BatchBuilder,
    /// Covers the open batch.
    open_pending: Pending,
    /// When the open batch was begun, and how urgent it is.
    open_since: Option<(Tick, Urgency)>,
    /// The open batch is closed when it has this size.
    open_bytes_max: usize,
    closed: VecDeque<ClosedBatch>,
    /// Bytes in `closed` and the commit in flight.
    closed_bytes: usize,
    commit: Option<Commit>,
    /// End of everything that is flushed.
    tail: Tail,
    proven: Durable,
    /// Whether a later batch on disk says that the last commit was flushed.
    marked: bool,
    last_commit: Tick,
    /// A moving average of commits.
    commit_bytes: u64,
    written: Written,
    publishing_ns: i64,
    pub(super) segments: Segments,
    /// No segment is open for writing: at the beginning, after a seal and after a fault. The next commit begins one.
    between_segments: bool,
    /// The next commit to this segment is its last.
    to_seal: Option<SegmentNo>,
    usage: Usage,
    idleness: Idleness,
    erasures: Erasures,
    footer: Footer,
    fault: Option<DiskFault>,
    /// Earliest time of the next commit, after a fresh segment has failed.
    retry_at: Option<Tick>,
    /// Earliest time of the next attempt to make a file ready, after one has failed.
    prepare_at: Option<Tick>,
    /// The segment that the note on disk names.
    noted: SegmentNo,
    /// The note that is being written, and the segment that it names.
    noting: Option<(RequestId, SegmentNo)>,
    /// Earliest time of the next attempt to write the note, after one has failed.
    note_at: Option<Tick>,
    claim: Claim,
    refusing: bool,
    pub(super) checkpoints: Checkpoints,
    pub(super) retired: RetiredSegments,
    next_request: u64,
    removing: Vec<(RequestId, Slot)>,
    builders: Vec<BatchBuilder>,
    /// Of written batches that no reader has in memory any more.
    buffers: Arc<Pool>,
    next_stream_id: u64,
    /// Transactions begun since the log was opened.
    transactions: u64,
    /// Transactions of which only a part is flushed, and the batch in which each begins.
    unfinished: BTreeMap<Transaction, (Position, Next)>,
}

/// A segment of an open log, as [`Log::segments`] tells it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OpenSegment {
    /// The segment.
    pub segment: SegmentNo,
    /// Its file.
    pub(crate) slot: Slot,
    /// Size of the file.
    pub bytes: u32,
    /// Where its batches end.
    pub end: u32,
    /// Bytes of records of messages that are probably live.
    pub live: u64,
}

/// What a log is made from: nothing, or what recovery has found.
#[derive(Debug)]
pub(super) struct RecoveredLog {
    pub(super) segments: Segments,
    /// Where it ends.
    pub(super) segment: SegmentNo,
    pub(super) end: u32,
    /// There is no segment to go on in.
    pub(super) between_segments: bool,
    pub(super) next: Next,
    pub(super) footer: Footer,
    pub(super) checkpoints: Checkpoints,
    pub(super) next_stream_id: u64,
    /// The segment that the note names.
    pub(super) noted: SegmentNo,
}

impl RecoveredLog {
    /// Of a log in which nothing was ever written.
    pub(super) fn empty(segments: Segments) -> Self {
        Self {
            segments,
            segment: SegmentNo(0),
            end: 0,
            between_segments: true,
            next: Next { batch: BatchNo(1), chain: 0, epoch: 1 },
            footer: Footer::default(),
            checkpoints: Checkpoints::default(),
            next_stream_id: 1,
            noted: SegmentNo(0),
        }
    }
}

impl Log {
    /// An empty log.
    #[must_use]
    pub(crate) fn create(id: LogId, store: StoreId, options: Options) -> Self {
        Self::begin(id, store, options, RecoveredLog::empty(Segments::new(options.sizes, options.bytes_max)))
    }

    pub(super) fn begin(id: LogId, store: StoreId, options: Options, mut from: RecoveredLog) -> Self {
        if from.segments.in_use.is_empty() {
            from.segments.shrink();
        }
        let tail = Tail { segment: from.segment, end: from.end, next: from.next };
        let room = usize::try_from(from.segments.room()).unwrap_or(usize::MAX);
        Self {
            id,
            store,
            options,
            open: BatchBuilder::default(),
            open_pending: Pending::FIRST,
            open_since: None,
            open_bytes_max: BATCH_BYTES,
            closed: VecDeque::new(),
            closed_bytes: 0,
            commit: None,
            tail,
            proven: Durable::proven(Pending::NONE),
            // Recovery has found the end by itself; from now on the disk says so.
            marked: from.next.batch == BatchNo(1),
            last_commit: Tick::MIN,
            commit_bytes: 0,
            written: Written::default(),
            publishing_ns: 0,
            segments: from.segments,
            between_segments: from.between_segments,
            to_seal: None,
            usage: Usage::default(),
            idleness: Idleness::default(),
            erasures: Erasures::default(),
            footer: from.footer,
            fault: None,
            retry_at: None,
            prepare_at: None,
            noted: from.noted,
            noting: None,
            note_at: None,
            claim: Claim::new(room),
            refusing: false,
            checkpoints: from.checkpoints,
            retired: RetiredSegments::default(),
            next_request: 0,
            removing: Vec::new(),
            builders: Vec::new(),
            buffers: Arc::default(),
            next_stream_id: from.next_stream_id,
            transactions: 0,
            unfinished: BTreeMap::new(),
        }
    }

    /// Which log of its store this is.
    #[must_use]
    pub(crate) fn id(&self) -> LogId {
        self.id
    }

    /// What a batch that is read at that place has to be.
    pub(crate) fn expect(&self, position: Position) -> Expect {
        Expect { log: self.id, store_tag: self.store.tag(), position, next: None }
    }

    /// A number that no stream of this log has had.
    pub(crate) fn new_stream_id(&mut self) -> StreamId {
        let number = self.next_stream_id;
        self.next_stream_id += 1;
        StreamId::new(number).expect("counted from one")
    }

    /// What is wrong with the disk; nothing is acknowledged meanwhile.
    #[must_use]
    pub fn fault(&self) -> Option<DiskFault> {
        self.fault
    }

    /// Whether messages are refused for want of space.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.segments.is_full()
    }

    /// Whether messages are refused, if that has changed since this was asked the last time.
    pub(crate) fn space_changed(&mut self) -> Option<bool> {
        let full = self.is_full();
        (full != mem::replace(&mut self.refusing, full)).then_some(full)
    }

    /// Whether more may be appended. Whoever feeds the log waits while it says no; what is appended all the same is
    /// taken. Where space is short it says no before messages are refused: the flush may bring space back.
    #[must_use]
    pub(crate) fn has_room(&self) -> bool {
        // A commit is coming whenever this says no: the open batch alone is smaller, and a wait for cleaning ends with one.
        let most = (self.claim.room() / 4).min(self.unflushed_within_quota()).max(2 * BATCH_BYTES);
        self.unflushed() < self.options.unflushed_max.min(most) && !self.awaits_cleaning()
    }

    pub(crate) fn unflushed(&self) -> usize {
        self.closed_bytes + self.open.bytes()
    }

    /// Tells how many bytes are free on the file system.
    pub(crate) fn set_free_space(&mut self, bytes: u64) {
        self.free_space().set(bytes);
        self.measure_room();
    }

    /// That of its file system.
    pub(crate) fn free_space(&self) -> &Arc<FreeSpace> {
        self.claim.free_space()
    }

    /// Joins the other logs of its file system, before anything is appended.
    pub(crate) fn share_free_space(&mut self, free_space: Arc<FreeSpace>) {
        self.usage = Usage::default();
        self.claim.join(free_space);
    }

    /// Bytes of all files of the log.
    #[must_use]
    pub fn total_bytes(&self) -> u64 {
        self.segments.total_bytes()
    }

    /// What has been appended so far is flushed when this is.
    #[must_use]
    pub(crate) fn pending(&self) -> Pending {
        if self.open.is_empty() { self.last_closed() } else { self.open_pending }
    }

    fn last_closed(&self) -> Pending {
        let closed = self.closed.iter().rev().find_map(|closed| closed.pending);
        let flying = || self.commit.as_ref()?.batches.iter().rev().find_map(|(_, pending)| *pending);
        closed.or_else(flying).unwrap_or(Pending::NONE)
    }

    /// When [`Log::end_turn`] is to be called at the latest, whatever else happens.
    #[must_use]
    pub fn deadline(&self) -> Option<Tick> {
        let ready = self.commit.is_none() && (!self.between_segments || self.segments.spares() > 0);
        let open = self.open_since.filter(|_| ready).map(|since| self.due(since));
        let mark = (ready && !self.marked && self.open_since.is_none()).then_some(self.last_commit + MARK_NS);
        let commit = [open, mark].into_iter().flatten().min();
        let commit = commit.map(|due| due.max(self.retry_at.unwrap_or(due))).or(self.retry_at);
        commit.into_iter().chain(self.prepare_at).min()
    }

    fn due(&self, (since, urgency): (Tick, Urgency)) -> Tick {
        match urgency {
            Urgency::Now => since + self.options.commit_delay_ns,
            Urgency::RideAlong => since + RIDE_ALONG_NS,
        }
    }

    /// Asks for what is to be done now: the last step of a turn.
    pub(crate) fn end_turn(&mut self, now: &Clock, requests: &mut Vec<Request>) {
        self.measure_usage();
        self.hurry_retired(now);
        self.ask(now, requests);
        self.measure_room();
    }

    fn ask(&mut self, now: &Clock, requests: &mut Vec<Request>) {
        self.note_newest(now, requests);
        self.prepare_ahead(now, requests);
        if self.retry_at.is_some_and(|at| now.tick() < at) {
            return;
        }
        self.retry_at = None;
        if self.commit.is_some() {
            return;
        }
        if self.open_since.is_some_and(|since| now.tick() >= self.due(since)) {
            self.close_open();
        }
        if self.closed.is_empty() {
            let idle = !self.marked && self.open_since.is_none() && now.tick() >= self.last_commit + MARK_NS;
            // After a fault there may be nothing to write again, and still something to prove.
            if !idle && self.fault.is_none() {
                return;
            }
            self.closed
                .push_back(ClosedBatch { body: Body::Filled(self.builders.pop().unwrap_or_default()), pending: None });
        }
        self.start_commit(now, requests);
    }

    /// Has a batch tell what is flushed, and which checkpoint is the latest, without waiting for the log to be idle.
    pub(crate) fn mark(&mut self, now: &Clock) {
        if !self.marked {
            self.control(now, None, super::Kind::Mark, &[], Urgency::Now);
        }
    }

    /// So many bytes of messages are needed no longer.
    pub(super) fn note_garbage(&mut self, bytes: u64) {
        self.idleness.removed(bytes);
    }

    /// Whether everything is flushed and nothing is under way but the making of files.
    #[must_use]
    pub fn is_at_rest(&self) -> bool {
        self.commit.is_none() && self.closed.is_empty() && self.open.is_empty()
    }

    /// Gives back the memory of buffers that nothing is in.
    pub(crate) fn rest(&mut self) {
        (self.builders, self.buffers) = (Vec::new(), Arc::default());
        if self.open.is_empty() {
            self.open = BatchBuilder::default();
        }
    }

    /// Where everything is proven to.
    pub(super) fn tail_position(&self) -> Position {
        Position::new(self.tail.segment, self.tail.end)
    }

    pub(super) fn proof(&self) -> Durable {
        self.proven
    }

    pub(super) fn request_id(&mut self) -> RequestId {
        self.next_request += 1;
        RequestId(self.next_request)
    }

    /// Where the first batch will be that is not flushed, or anything after it; or where a transaction begins that is
    /// flushed in part only, as snapshots do not know its places either.
    pub(super) fn walk_from(&self) -> (Position, Next) {
        let tail = Position::new(self.tail.segment.max(SegmentNo(1)), self.tail.end.max(BLOCK_BYTES as u32));
        let unfinished = self.unfinished.values().copied();
        unfinished
            .chain([(tail, self.tail.next)])
            .min_by_key(|(position, _)| *position)
            .unwrap_or((tail, self.tail.next))
    }

    /// The first segment that holds a part of a transaction that is not complete.
    pub(super) fn unfinished_from(&self) -> Option<SegmentNo> {
        self.unfinished.values().map(|(position, _)| position.segment()).min()
    }

    /// Takes note of how a request ended.
    pub(crate) fn completed(&mut self, now: &Clock, id: RequestId, outcome: Outcome, events: &mut Vec<Event>) {
        if let Some(commit) = self.commit.take_if(|commit| commit.id == id) {
            match outcome {
                Outcome::Done => self.commit_flushed(now, commit, events),
                Outcome::Failed(fault) => self.commit_failed(now, commit, fault, events),
                Outcome::Read(_) => unreachable!("a commit was answered like a read, which proves no flush"),
            }
        } else if let Some(index) = self.removing.iter().position(|(removing, _)| *removing == id) {
            // A file that could not be removed stays unused until the next start.
            self.removing.swap_remove(index);
        } else if let Some((_, segment)) = self.noting.take_if(|(noting, _)| *noting == id) {
            match outcome {
                Outcome::Failed(_) => self.note_at = Some(now.tick() + RETRY_NS),
                Outcome::Done | Outcome::Read(_) => self.noted = segment,
            }
        } else {
            match outcome {
                Outcome::Read(bytes) => events.push(Event::Read { id, outcome: Ok(bytes) }),
                Outcome::Done => drop(self.segments.prepared(id, true)),
                Outcome::Failed(fault) => {
                    if self.segments.prepared(id, false).is_none() {
                        events.push(Event::Read { id, outcome: Err(fault) });
                    } else {
                        self.preparing_failed(now, fault, events);
                    }
                }
            }
        }
        self.measure_room();
    }

    fn faulted(&mut self, fault: DiskFault, events: &mut Vec<Event>) {
        if self.fault.replace(fault).is_none() {
            events.push(Event::Faulted(fault));
        }
    }
}
