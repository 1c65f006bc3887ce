//! The log of a shard as a state machine: what is appended, when it is written, and what a failure means.
//!
//! # Group commit
//!
//! What a turn appends goes to the *open* batch. [`Log::end_turn`] closes it and asks for one write and one flush of
//! everything that is closed, unless a commit is in flight; then the next one starts as soon as that returns, with all
//! that has come meanwhile. No timer delays a commit (but see [`Options::commit_delay_ns`] and [`super::traffic`]):
//! under load the flush itself is what batches are collected for.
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
//! refused ([`Full`]). The [reserved segments](super::segments::RESERVED_SEGMENTS) are for everything else.
//! When a file can be made ready again, because space has come back or a segment was recycled, messages are taken
//! again. Checkpoints may be larger than the reserve: [`super::ledger`] tells how they find room. `garbage.rs` tells which
//! segments are worth cleaning, and `idle.rs` how a log gives files back when little is written.

mod append;
mod batches;
mod commit;
mod encode;
mod erase;
mod files;
mod garbage;
mod idle;
mod indexes;
mod space;
#[cfg(test)]
mod tests;
mod written;

use std::mem;
use std::sync::Arc;

use bytes::Bytes;

pub use self::append::RecordBytes;
pub(crate) use self::append::{Control, Entry, Moved};
use self::batches::{Batches, ClosedBatch};
pub(crate) use self::commit::FILLING_BYTES_MIN;
use self::commit::Flushed;
pub(super) use self::commit::{Commits, Tail};
use self::encode::{Body, Encoder};
use self::erase::Erasures;
use self::files::{FilePreparer, NoteWriter};
use self::garbage::Usage;
use self::idle::Idleness;
pub use self::written::{COMMIT_BOUNDS_US, Written};
use self::written::{WriteStatistics, bytes_of_users};
use super::checkpoint::{Checkpoints, chunks};
use super::durable::{Durable, Pending};
use super::format::batch::{Expect, Next};
use super::format::run::{Kind, PlacedRun, TransactionPart, Urgency};
use super::format::segment::{Footer, StoreId};
use super::free_space::{Claim, FreeSpace};
use super::ids::{BatchNo, LogId, Position, SegmentNo, Slot, StreamId};
use super::request::{DiskFault, Outcome, Request, RequestId, RequestIds};
use super::retired::RetiredSegments;
use super::segments::{Segments, Sizes};
use super::traffic::{Background, LogTraffic};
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
/// What has failed in a fresh segment, or beside the segments, is tried again after this time.
const RETRY_NS: i64 = 1_000_000_000;

/// The log (or the store in memory) takes no more at present.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Full;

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

/// One log. It passes each event through its parts, which own the state.
#[derive(Debug)]
pub struct Log {
    id: LogId,
    store: StoreId,
    options: Options,
    batches: Batches,
    encoder: Encoder,
    pub(super) commits: Commits,
    statistics: WriteStatistics,
    traffic: LogTraffic,
    pub(super) segments: Segments,
    pub(super) retired: RetiredSegments,
    pub(super) checkpoints: Checkpoints,
    usage: Usage,
    pub(super) idleness: Idleness,
    erasures: Erasures,
    note: NoteWriter,
    preparer: FilePreparer,
    claim: Claim,
    /// What [`Log::space_changed`] has last seen.
    refusing: bool,
    pub(super) request_ids: RequestIds,
    pub(super) next_stream_id: u64,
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

impl Log {
    /// An empty log.
    #[must_use]
    pub(crate) fn create(id: LogId, store: StoreId, options: Options) -> Self {
        Self::begin(id, store, options, Segments::new(options.sizes, options.bytes_max), SegmentNo(0))
    }

    /// A log with these files, in which nothing was written yet. The note on disk names the segment `noted`.
    pub(super) fn begin(id: LogId, store: StoreId, options: Options, mut segments: Segments, noted: SegmentNo) -> Self {
        if segments.in_use.is_empty() {
            segments.shrink();
        }
        let tail = Tail { segment: SegmentNo(0), end: 0, next: Next { batch: BatchNo(1), chain: 0, epoch: 1 } };
        let room = usize::try_from(segments.room()).unwrap_or(usize::MAX);
        Self {
            id,
            store,
            options,
            batches: Batches::new(),
            encoder: Encoder::new(id, store),
            commits: Commits::new(tail, true, Footer::default()),
            statistics: WriteStatistics::default(),
            traffic: LogTraffic::default(),
            segments,
            retired: RetiredSegments::default(),
            checkpoints: Checkpoints::default(),
            usage: Usage::default(),
            idleness: Idleness::default(),
            erasures: Erasures::default(),
            note: NoteWriter::new(noted),
            preparer: FilePreparer::default(),
            claim: Claim::new(room),
            refusing: false,
            request_ids: RequestIds::default(),
            next_stream_id: 1,
        }
    }

    /// Which log of its store this is.
    #[must_use]
    pub(crate) fn id(&self) -> LogId {
        self.id
    }

    pub(crate) fn store_id(&self) -> StoreId {
        self.store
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
        self.commits.fault()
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
        self.batches.unflushed()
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
        (self.usage, self.traffic) = Default::default();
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
        self.batches.pending().or_else(|| self.commits.pending()).unwrap_or(Pending::NONE)
    }

    /// When [`Log::end_turn`] is to be called at the latest, whatever else happens.
    #[must_use]
    pub fn deadline(&self) -> Option<Tick> {
        let commit = self.commits.deadline(&self.segments, self.open_batch_due());
        commit.into_iter().chain(self.preparer.deadline()).min()
    }

    fn open_batch_due(&self) -> Option<Tick> {
        self.batches.due(self.options.commit_delay_ns).map(|due| due.max(self.traffic.pause_end()))
    }

    /// Counts bytes that were read or written although no publisher waits for that. Returns when more may follow.
    pub(crate) fn charge_background(&self, now: Tick, work: Background, bytes: usize) -> Tick {
        self.claim.traffic().charge_background(now, work, bytes)
    }

    /// Asks for what is to be done now: the last step of a turn.
    pub(crate) fn end_turn(&mut self, now: &Clock, requests: &mut Vec<Request>) {
        self.usage.measure(&mut self.segments, self.claim.free_space(), &self.options);
        let keeps_more = self.idleness.is_busy() && self.usage.is_space_ample(self.options.quota);
        self.hurry_retired(now);
        let Self { segments, request_ids: ids, .. } = self;
        requests.extend(self.note.ask(now, self.id, self.store, self.commits.tail().segment, segments, ids));
        requests.extend(self.preparer.ask(now, segments, &self.claim, &self.traffic, keeps_more, ids));
        requests.extend(self.start_commit(now).inspect(|_| self.traffic.commit_begun(self.claim.traffic())));
        self.measure_room();
    }

    fn start_commit(&mut self, now: &Clock) -> Option<Request> {
        if !self.commits.may_start(now) {
            return None;
        }
        let due = self.open_batch_due();
        let Self { batches, encoder, commits, segments, .. } = self;
        if due.is_some_and(|due| now.tick() >= due) {
            batches.close_open(encoder, commits, segments);
        }
        if !batches.has_closed() {
            let idle = due.is_none() && commits.mark_due().is_some_and(|due| now.tick() >= due);
            // After a fault there may be nothing to write again, and still something to prove.
            if !idle && commits.fault().is_none() {
                return None;
            }
            batches.push_front(ClosedBatch { body: Body::Filled(encoder.builder()), pending: None, since: None });
        }
        commits.start(now, batches, encoder, segments, self.checkpoints.latest(), &mut self.request_ids)
    }

    /// Since when records wait behind the commit in flight.
    pub(crate) fn queued_since(&self) -> Option<Tick> {
        self.batches.queued_since()
    }

    /// When the commit in flight has begun.
    pub(crate) fn writing_since(&self) -> Option<Tick> {
        self.commits.writing_since()
    }

    /// Has a commit end the open segment, however much room it has left.
    pub(super) fn seal(&mut self, now: &Clock) {
        self.commits.seal_with_next();
        self.control(now, None, Kind::Mark, &[], Urgency::Now);
    }

    /// What it has written since it was opened.
    #[must_use]
    pub fn written(&self) -> Written {
        self.statistics.written
    }

    /// The time that commits of new messages have taken since it was opened.
    pub(crate) fn publishing_ns(&self) -> i64 {
        self.statistics.publishing_ns
    }

    /// Whether the note names the newest segment, or cannot be written for now. A log that is closed before that works
    /// all the same; only the loss of its newest segment would not be noticed.
    #[must_use]
    pub(crate) fn is_noted(&self) -> bool {
        self.note.is_settled(self.commits.tail().segment)
    }

    /// Has a batch tell what is flushed, and which checkpoint is the latest, without waiting for the log to be idle.
    pub(crate) fn mark(&mut self, now: &Clock) {
        if self.commits.mark_due().is_some() {
            self.control(now, None, Kind::Mark, &[], Urgency::Now);
        }
    }

    /// Whether everything is flushed and nothing is under way but the making of files.
    #[must_use]
    pub fn is_at_rest(&self) -> bool {
        !self.commits.is_writing() && self.batches.is_empty()
    }

    /// Gives back the memory of buffers that nothing is in.
    pub(crate) fn rest(&mut self) {
        self.encoder = Encoder::new(self.id, self.store);
        self.batches.rest();
    }

    /// Takes note of how a request ended.
    pub(crate) fn completed(&mut self, now: &Clock, id: RequestId, outcome: Outcome, events: &mut Vec<Event>) {
        if self.commits.is_in_flight(id) {
            match outcome {
                Outcome::Done => self.commit_flushed(now, events),
                Outcome::Failed(fault) => {
                    self.traffic.commit_failed(self.claim.traffic());
                    self.commits.failed(now, &mut self.batches, &mut self.segments);
                    self.commits.set_fault(Some(fault), events);
                }
                Outcome::Read(_) => unreachable!("a commit was answered like a read, which proves no flush"),
            }
        } else if !self.preparer.removed(id) && !self.note.completed(now, id, &outcome) {
            match outcome {
                Outcome::Read(bytes) => events.push(Event::Read { id, outcome: Ok(bytes) }),
                Outcome::Done => drop(self.segments.prepared(id, true)),
                Outcome::Failed(fault) => {
                    if self.segments.prepared(id, false).is_none() {
                        events.push(Event::Read { id, outcome: Err(fault) });
                    } else {
                        self.preparer.failed(now, fault, &mut self.segments);
                        if fault != DiskFault::Full && !self.commits.has_file(&self.segments) {
                            self.commits.set_fault(Some(fault), events);
                        }
                    }
                }
            }
        }
        self.measure_room();
    }

    fn commit_flushed(&mut self, now: &Clock, events: &mut Vec<Event>) {
        let Flushed { runs, parts, batches, bytes, took_ns } =
            self.commits.flushed(now, &mut self.batches, &self.encoder, &mut self.segments, &mut self.checkpoints);
        let saved = self.statistics.count_commit(bytes, &runs, took_ns);
        let is_idle = self.commits.mark_due().is_none();
        self.traffic.commit_flushed(self.claim.traffic(), now.tick(), bytes, took_ns, is_idle);
        // What a start has to replay takes its time by the plain size.
        self.checkpoints.flushed(bytes + saved, &runs);
        let of_users = bytes_of_users(&runs);
        self.usage.wrote(of_users, bytes);
        self.idleness.wrote(now, of_users, bytes, &mut self.segments);
        self.idleness.busy_until().into_iter().for_each(|until| self.claim.traffic().note_busy(until));
        let (proof, tail) = (self.commits.proof(), self.commits.tail_position());
        self.retired.recycle(&mut self.segments, proof, tail, self.checkpoints.floor(), events);
        let segments = || {
            let in_use = self.segments.in_use.iter().filter(|(no, _)| !self.retired.contains(**no));
            let missing = self.segments.missing.iter().map(|no| (*no, 0));
            (in_use.map(|(no, segment)| (*no, segment.records)).chain(missing).collect(), self.segments.unerased())
        };
        if let Some(end) = self.checkpoints.end(&proof, self.next_stream_id, segments) {
            let append = |chunk: Vec<u8>| self.control(now, None, Kind::CheckpointEnd, &chunk, Urgency::Now);
            let pending = chunks(end).map(append).collect::<Vec<_>>();
            self.checkpoints.end_appended(&pending);
        }
        events.push(Event::Flushed { proof, runs, parts, batches });
        self.commits.set_fault(None, events);
    }
}
