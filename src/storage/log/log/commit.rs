//! Commits: closed batches are encoded behind the end of the log, written and flushed together.

use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::sync::Arc;

use bytes::Bytes;

use super::batches::{Batches, ClosedBatch};
use super::encode::{Body, EncodedBatch, Encoder};
use super::{BATCH_BYTES, Event, RETRY_NS};
use crate::base::clock::{Clock, Tick};
use crate::storage::log::checkpoint::Checkpoints;
use crate::storage::log::durable::{Durable, Pending};
use crate::storage::log::format::batch::Next;
use crate::storage::log::format::run::{ENTRY_BYTES, Kind, PlacedRun, Transaction, TransactionPart};
use crate::storage::log::format::segment::Footer;
use crate::storage::log::ids::{BLOCK_BYTES, BatchNo, Position, SegmentNo};
use crate::storage::log::request::{DiskFault, Request, RequestId, RequestIds};
use crate::storage::log::segments::{Segment, Segments};

/// One commit takes so many bytes at most: while it is on its way nothing else is acknowledged.
const COMMIT_BYTES: usize = 8 << 20;
/// And so many batches: the kernel takes at most 1024 buffers in one write.
const COMMIT_BATCHES: usize = 512;
/// Room for the batch that ends a segment, without its footer.
const SEAL_ROOM: usize = BLOCK_BYTES;
/// A batch that is to fill its segment is closed so far before the end: its last record goes beyond that.
const LAST_RECORD_ROOM: usize = 80 << 10;
/// And is at least so large: an entry of a stream's index must not reach across a batch that ends within a transaction.
pub(crate) const FILLING_BYTES_MIN: usize = 64 << 10;

/// An idle log tells on disk how far it is flushed after this time, so that later damage to the last batch cannot pass
/// for a torn tail.
const MARK_NS: i64 = 100_000_000;

/// A commit in flight.
#[derive(Debug)]
struct Commit {
    id: RequestId,
    began: Tick,
    batches: Vec<(EncodedBatch, Option<Pending>)>,
    /// It begins a segment.
    fresh: bool,
    /// It ends a segment.
    seals: bool,
    /// End of the log once this is flushed.
    after: Tail,
}

impl Commit {
    /// Panics unless the batches follow `tail` and each other without a gap: recovery would end the log at one, and
    /// lose what was acknowledged behind it. Checked before the commit is written, and again before anything of it
    /// counts as flushed.
    fn assert_follows(&self, tail: &Tail) {
        let after = &self.after;
        if self.fresh {
            assert!(after.segment > tail.segment, "segment {:?} is begun behind {:?}", after.segment, tail.segment);
        } else {
            assert!(after.segment == tail.segment, "a commit to {:?} while {:?} is open", after.segment, tail.segment);
        }
        let mut end = if self.fresh { BLOCK_BYTES as u32 } else { tail.end };
        let mut number = tail.next.batch;
        for (batch, _) in &self.batches {
            let position = Position::new(after.segment, end);
            assert!(batch.position == position, "a batch lies at {:?}, expected at {position:?}", batch.position);
            assert!(batch.this.batch == number, "{:?} was encoded, expected {number:?}", batch.this.batch);
            end += batch.image.len() as u32;
            number = number.next();
        }
        assert!(after.end == end, "the commit ends at {}, its batches at {end}", after.end);
        assert!(after.next.batch == number, "{:?} is next, expected {number:?}", after.next.batch);
        assert!((end as usize).is_multiple_of(BLOCK_BYTES), "the commit ends within a block, at {end}");
    }
}

/// Where the log ends.
#[derive(Clone, Copy, Debug)]
pub(in crate::storage::log) struct Tail {
    pub(in crate::storage::log) segment: SegmentNo,
    pub(in crate::storage::log) end: u32,
    /// Number, checksum chain and epoch of the batch that follows.
    pub(in crate::storage::log) next: Next,
}

/// What a commit has written; see [`Event::Flushed`].
pub(super) struct Flushed {
    pub(super) runs: Vec<PlacedRun>,
    pub(super) parts: Vec<(usize, TransactionPart)>,
    pub(super) batches: Vec<(Position, Bytes)>,
    pub(super) bytes: u64,
    pub(super) took_ns: i64,
}

/// The end of a log, and the commit that advances it. At most one is in flight, it follows `tail` without a gap, and only its
/// flush moves `tail` and `proven`, both forward.
#[derive(Debug)]
pub(in crate::storage::log) struct Commits {
    commit: Option<Commit>,
    /// End of everything that is flushed.
    tail: Tail,
    proven: Durable,
    /// Whether a later batch on disk says that the last commit was flushed.
    marked: bool,
    last_commit: Tick,
    /// No segment is open for writing: at the beginning, after a seal and after a fault. The next commit begins one.
    between_segments: bool,
    /// The next commit to this segment is its last.
    to_seal: Option<SegmentNo>,
    footer: Footer,
    fault: Option<DiskFault>,
    /// Earliest time of the next commit, after a fresh segment has failed.
    retry_at: Option<Tick>,
    /// Transactions begun since the log was opened.
    transactions: u64,
    /// Transactions of which only a part is flushed, and the batch in which each begins.
    unfinished: BTreeMap<Transaction, (Position, Next)>,
}

impl Commits {
    pub(in crate::storage::log) fn new(tail: Tail, between_segments: bool, footer: Footer) -> Self {
        Self {
            commit: None,
            tail,
            proven: Durable::proven(Pending::NONE),
            // Recovery has found the end by itself; from now on the disk says so.
            marked: tail.next.batch == BatchNo(1),
            last_commit: Tick::MIN,
            between_segments,
            to_seal: None,
            footer,
            fault: None,
            retry_at: None,
            transactions: 0,
            unfinished: BTreeMap::new(),
        }
    }

    pub(super) fn tail(&self) -> &Tail {
        &self.tail
    }

    /// Where everything is proven to.
    pub(in crate::storage::log) fn tail_position(&self) -> Position {
        Position::new(self.tail.segment, self.tail.end)
    }

    pub(in crate::storage::log) fn proof(&self) -> Durable {
        self.proven
    }

    /// Where the first batch will be that is not flushed, or anything after it; or where a transaction begins that is
    /// flushed in part only, as snapshots do not know its places either.
    pub(in crate::storage::log) fn walk_from(&self) -> (Position, Next) {
        let tail = Position::new(self.tail.segment.max(SegmentNo(1)), self.tail.end.max(BLOCK_BYTES as u32));
        let unfinished = self.unfinished.values().copied().filter(|(position, _)| *position <= tail);
        unfinished.min_by_key(|(position, _)| *position).unwrap_or((tail, self.tail.next))
    }

    /// The first segment that holds a part of a transaction that is not complete.
    pub(in crate::storage::log) fn unfinished_from(&self) -> Option<SegmentNo> {
        self.unfinished.values().map(|(position, _)| position.segment()).min()
    }

    pub(super) fn new_transaction(&mut self) -> Transaction {
        // Every opening of a log has an epoch of its own.
        self.transactions += 1;
        let number = u64::from(self.tail.next.epoch) << 40 | self.transactions;
        debug_assert!(self.transactions < 1 << 40, "transactions of one epoch must not have the numbers of the next");
        Transaction(NonZeroU64::new(number).expect("transactions are counted from one"))
    }

    pub(super) fn is_writing(&self) -> bool {
        self.commit.is_some()
    }

    pub(super) fn is_in_flight(&self, id: RequestId) -> bool {
        self.commit.as_ref().is_some_and(|commit| commit.id == id)
    }

    /// What covers the records in flight.
    pub(super) fn pending(&self) -> Option<Pending> {
        self.commit.as_ref()?.batches.iter().rev().find_map(|(_, pending)| *pending)
    }

    /// The segment that is being written, and the offset at which unflushed bytes begin.
    #[inline]
    pub(super) fn unflushed_from(&self) -> Option<(SegmentNo, u32)> {
        let fresh = self.commit.as_ref().filter(|commit| commit.fresh).map(|commit| commit.after.segment);
        let open = fresh.map_or((self.tail.segment, self.tail.end), |no| (no, BLOCK_BYTES as u32));
        (!self.between_segments).then_some(open)
    }

    /// Whether the next commit has a file to go to.
    pub(super) fn has_file(&self, segments: &Segments) -> bool {
        !self.between_segments || segments.spares() > 0
    }

    /// When an idle log writes that the last commit was flushed; `None` if the disk says so already.
    pub(super) fn mark_due(&self) -> Option<Tick> {
        (!self.marked).then(|| self.last_commit + MARK_NS)
    }

    /// When the next commit is to start, if the open batch is due at `open`.
    pub(super) fn deadline(&self, segments: &Segments, open: Option<Tick>) -> Option<Tick> {
        let due = open.or_else(|| self.mark_due()).filter(|_| self.commit.is_none() && self.has_file(segments));
        due.max(self.retry_at)
    }

    /// Whether no commit is in flight, and the wait after a failure is over.
    pub(super) fn may_start(&mut self, now: &Clock) -> bool {
        self.retry_at.take_if(|at| now.tick() >= *at);
        self.retry_at.is_none() && self.commit.is_none()
    }

    pub(super) fn seal_with_next(&mut self) {
        self.to_seal = Some(self.tail.segment);
    }

    /// The segment that is being written, unless its first commit is still on its way.
    pub(super) fn open_segment<'a>(&self, segments: &'a Segments) -> Option<&'a Segment> {
        segments.in_use.get(&self.tail.segment).filter(|segment| !segment.sealed)
    }

    /// When the commit that is on its way has begun.
    pub(super) fn writing_since(&self) -> Option<Tick> {
        self.commit.as_ref().map(|commit| commit.began)
    }

    pub(super) fn is_sealing(&self, segments: &Segments) -> bool {
        self.to_seal == Some(self.tail.segment) && self.open_segment(segments).is_some()
    }

    /// The size at which the batch behind the closed ones fits the rest of the segment that it will lie in. Batches
    /// of the full size would leave up to half of a small segment unused.
    pub(super) fn next_batch_bytes(&self, segments: &Segments, closed: impl Iterator<Item = usize>) -> usize {
        let (after, has_ended) =
            self.commit.as_ref().map_or((self.tail, self.between_segments), |commit| (commit.after, commit.seals));
        let segment = segments.in_use.get(&after.segment).filter(|_| !has_ended);
        let mut rest = segment.map_or(0, |segment| segment.bytes.saturating_sub(after.end) as usize);
        let mut files = segments.spare_sizes();
        for need in closed {
            if need + SEAL_ROOM > rest {
                let Some(bytes) = files.next() else { return BATCH_BYTES };
                rest = bytes as usize - BLOCK_BYTES;
            }
            rest = rest.saturating_sub(need);
        }
        match rest.saturating_sub(LAST_RECORD_ROOM) {
            fits @ FILLING_BYTES_MIN..BATCH_BYTES => fits,
            _ => BATCH_BYTES,
        }
    }

    /// Encodes closed batches behind the end of the log, and asks for them to be written and flushed.
    ///
    /// `self.tail` stays at the end that the last flush has proven; `after` runs ahead of it. If the commit fails, the
    /// next one starts from the same tail, in a fresh segment.
    pub(super) fn start(
        &mut self,
        now: &Clock,
        batches: &mut Batches,
        encoder: &mut Encoder,
        segments: &mut Segments,
        checkpoint: Option<Position>,
        ids: &mut RequestIds,
    ) -> Option<Request> {
        assert!(self.commit.is_none(), "one commit at a time");
        let fresh = self.between_segments;
        let mut after = self.tail;
        let mut data = Vec::new();
        if fresh {
            // Without a file that is ready the batches stay closed. The next turn after one has become ready tries
            // again.
            let (no, spare) = segments.begin()?;
            self.between_segments = false;
            self.footer = Footer::default();
            // Head and first batches are one write. If a power cut keeps the head alone, recovery finds a segment
            // without batches, takes its file for spare, and ends the log in the segment before.
            data.push(Arc::new(encoder.segment_head(now, no, spare.bytes, &self.tail)));
            (after.segment, after.end) = (no, BLOCK_BYTES as u32);
        }
        let offset = if fresh { 0 } else { after.end };
        let segment = segments.in_use.get(&after.segment).expect("the segment that is written is in use");
        let (slot, size, erase) = (segment.slot, segment.bytes, segment.erase);
        let id = ids.issue();
        // Segments with erased messages end early, so that cleaning can move the rest and overwrite the file.
        let seals = !fresh && (erase || self.to_seal == Some(after.segment));
        let mut commit = Commit { id, began: now.tick(), batches: Vec::new(), fresh, seals, after };
        let mut bytes = 0;
        while let Some(closed) = batches.pop_front() {
            let need = closed.bytes();
            // The last block stays free for the seal. Batches that do not fit open the next segment, with the next
            // commit.
            if after.end as usize + need + SEAL_ROOM > size as usize {
                batches.push_front(closed);
                commit.seals = true;
                break;
            }
            bytes += need;
            let batch = encoder.encode(now, closed.body, &self.tail, &mut after, checkpoint);
            batch.runs.iter().for_each(|run| self.footer.add(run));
            assert!(batch.image.len() == need, "a batch has {} bytes, expected {need}", batch.image.len());
            data.push(Arc::clone(&batch.image));
            commit.batches.push((batch, closed.pending));
            if bytes >= COMMIT_BYTES || commit.batches.len() >= COMMIT_BATCHES {
                break;
            }
        }
        if commit.seals {
            let seal = Body::Filled(encoder.seal_batch(&self.footer, (size - after.end) as usize));
            let batch = encoder.encode(now, seal, &self.tail, &mut after, checkpoint);
            data.push(Arc::clone(&batch.image));
            commit.batches.push((batch, None));
        }
        commit.after = after;
        commit.assert_follows(&self.tail);
        self.commit = Some(commit);
        Some(Request::Commit { id, slot, offset, data })
    }

    /// The commit in flight is on disk.
    pub(super) fn flushed(
        &mut self,
        now: &Clock,
        unflushed: &mut Batches,
        encoder: &Encoder,
        segments: &mut Segments,
        checkpoints: &mut Checkpoints,
    ) -> Flushed {
        let commit = self.commit.take().expect("a commit is in flight");
        commit.assert_follows(&self.tail);
        self.tail = commit.after;
        self.last_commit = now.tick();
        self.marked = commit.batches.iter().all(|(_, pending)| pending.is_none());
        self.between_segments = commit.seals;
        let (mut runs, mut parts, mut batches) = (Vec::new(), Vec::new(), Vec::with_capacity(commit.batches.len()));
        let mut written = 0;
        for (batch, pending) in commit.batches {
            if let Some(pending) = pending {
                assert!(!self.proven.covers(pending), "{pending:?} is flushed, and so was {:?} before", self.proven);
                self.proven = Durable::proven(pending);
                unflushed.flushed(batch.image.len());
                checkpoints.ended_at(pending, batch.position);
            }
            written += batch.image.len() as u64;
            for (_, part) in &batch.parts {
                if part.commits {
                    self.unfinished.remove(&part.transaction);
                } else {
                    self.unfinished.entry(part.transaction).or_insert((batch.position, batch.this));
                }
            }
            parts.extend(batch.parts.into_iter().map(|(index, part)| (runs.len() + index, part)));
            runs.extend(batch.runs);
            batches.push((batch.position, encoder.share(batch.image)));
        }
        segments.written += written;
        let segment = segments.in_use.get_mut(&self.tail.segment).expect("the segment that is written is in use");
        let records = runs.iter().filter(|run| run.kind == Kind::Messages).map(|run| u64::from(run.content_bytes));
        segment.records += records.sum::<u64>();
        segment.moved_entries += (runs.iter().filter(|run| run.moved_from.is_some()).count() * ENTRY_BYTES) as u64;
        segment.end = self.tail.end;
        segment.sealed = commit.seals;
        Flushed { runs, parts, batches, bytes: written, took_ns: now.tick() - commit.began }
    }

    /// The commit in flight has failed: its segment ends, and its batches are written again.
    pub(super) fn failed(&mut self, now: &Clock, batches: &mut Batches, segments: &mut Segments) {
        let commit = self.commit.take().expect("a commit is in flight");
        let no = commit.after.segment;
        if commit.fresh {
            // Nothing in it was ever proven.
            segments.recycle(no, true);
            self.retry_at = Some(now.tick() + RETRY_NS);
        } else {
            let segment = segments.in_use.get_mut(&no).expect("the segment that is written is in use");
            segment.sealed = true;
        }
        self.between_segments = true;
        for (batch, pending) in commit.batches.into_iter().rev() {
            if pending.is_some() {
                batches.push_front(ClosedBatch { body: Body::Encoded(batch), pending, since: None });
            }
        }
    }

    pub(super) fn fault(&self) -> Option<DiskFault> {
        self.fault
    }

    /// Reports the beginning and the end of a fault.
    pub(super) fn set_fault(&mut self, fault: Option<DiskFault>, events: &mut Vec<Event>) {
        if std::mem::replace(&mut self.fault, fault).is_some() != fault.is_some() {
            events.push(fault.map_or(Event::Healed, Event::Faulted));
        }
    }
}

/// Impossible states end the process: going on would acknowledge what is not on disk.
#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::log::{Log, LogId, Options, Outcome, StoreId, StreamId, Urgency};

    /// A log whose first commit is being written, and the request for that.
    fn committing() -> (Log, Clock, RequestId) {
        let clock = Clock::at(1);
        let mut log = Log::create(LogId(0), StoreId([7; 16]), Options::default());
        log.control(&clock, StreamId::new(1), Kind::Consumer, b"record", Urgency::Now);
        loop {
            let mut requests = Vec::new();
            log.end_turn(&clock, &mut requests);
            assert!(!requests.is_empty(), "the log asks for files until it can commit");
            for request in requests {
                if let Request::Commit { id, .. } = request {
                    return (log, clock, id);
                }
                log.completed(&clock, request.id(), Outcome::Done, &mut Vec::new());
            }
        }
    }

    #[test]
    fn a_flushed_commit_is_proven() {
        let (mut log, clock, id) = committing();
        let pending = log.pending();
        let mut events = Vec::new();
        log.completed(&clock, id, Outcome::Done, &mut events);
        assert!(matches!(&events[..], [Event::Flushed { proof, .. }] if proof.covers(pending)), "{events:?}");
    }

    #[test]
    #[should_panic(expected = "which proves no flush")]
    fn a_commit_that_is_answered_like_a_read_proves_nothing() {
        let (mut log, clock, id) = committing();
        log.completed(&clock, id, Outcome::Read(Bytes::new()), &mut Vec::new());
    }

    #[test]
    #[should_panic(expected = "expected BatchNo(1)")]
    fn batches_have_no_gaps() {
        let (mut log, clock, id) = committing();
        log.commits.commit.as_mut().unwrap().batches[0].0.this.batch = BatchNo(2);
        log.completed(&clock, id, Outcome::Done, &mut Vec::new());
    }

    #[test]
    #[should_panic(expected = "a batch lies at 1:8192, expected at 1:4096")]
    fn batches_lie_one_behind_the_other() {
        let (mut log, clock, id) = committing();
        log.commits.commit.as_mut().unwrap().batches[0].0.position = Position::new(SegmentNo(1), 8192);
        log.completed(&clock, id, Outcome::Done, &mut Vec::new());
    }

    #[test]
    #[should_panic(expected = "is flushed, and so was")]
    fn a_proof_never_goes_back() {
        let (mut log, clock, id) = committing();
        log.commits.proven = Durable::of_nth(2);
        log.completed(&clock, id, Outcome::Done, &mut Vec::new());
    }
}
