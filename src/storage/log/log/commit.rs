//! Commits: closed batches are encoded behind the end of the log, written and flushed together.

use std::sync::{Arc, Weak};

use bytes::Bytes;

use super::{BATCH_BYTES, Event, Log, RETRY_NS};
use crate::base::clock::{Clock, Tick};
use crate::storage::log::aligned::{AlignedBuf, Pool};
use crate::storage::log::checkpoint::chunks;
use crate::storage::log::durable::{Durable, Pending};
use crate::storage::log::format::batch::{Head, Next, place_again};
use crate::storage::log::format::builder::{BatchBuilder, Sealed};
use crate::storage::log::format::run::{ENTRY_BYTES, Kind, PlacedRun, TransactionPart, Urgency};
use crate::storage::log::format::segment::{Seal, SegmentHead};
use crate::storage::log::ids::{BLOCK_BYTES, BatchNo, Position, SegmentNo};
use crate::storage::log::request::{DiskFault, Request, RequestId};
use crate::storage::log::segments::Segment;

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
/// Builders kept for the next commits.
const KEPT_BUILDERS: usize = 16;

/// A written batch for readers in memory. Its buffer goes back to the log, unless that has rested since.
struct Image(Arc<AlignedBuf>, Weak<Pool>);

impl Drop for Image {
    fn drop(&mut self) {
        if let Some((buffer, pool)) = Arc::get_mut(&mut self.0).zip(self.1.upgrade()) {
            pool.put(std::mem::take(buffer));
        }
    }
}

impl AsRef<[u8]> for Image {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

/// A batch that is closed but not flushed.
#[derive(Debug)]
pub(super) struct ClosedBatch {
    pub(super) body: Body,
    /// What was appended to it; `None` for batches of the log's own.
    pub(super) pending: Option<Pending>,
}

#[derive(Debug)]
pub(super) enum Body {
    /// Not encoded yet.
    Filled(BatchBuilder),
    /// Encoded for a place where writing it has failed, or for none yet.
    Encoded(EncodedBatch),
}

/// A batch as it is written.
#[derive(Debug)]
pub(super) struct EncodedBatch {
    pub(super) image: Arc<AlignedBuf>,
    pub(super) position: Position,
    /// Number, checksum chain and epoch of this batch.
    pub(super) this: Next,
    pub(super) runs: Vec<PlacedRun>,
    pub(super) parts: Vec<(usize, TransactionPart)>,
}

impl ClosedBatch {
    pub(super) fn bytes(&self) -> usize {
        match &self.body {
            Body::Filled(builder) => builder.bytes(),
            Body::Encoded(batch) => batch.image.len(),
        }
    }
}

/// A commit in flight.
#[derive(Debug)]
pub(super) struct Commit {
    pub(super) id: RequestId,
    began: Tick,
    pub(super) batches: Vec<(EncodedBatch, Option<Pending>)>,
    /// It begins a segment.
    pub(super) fresh: bool,
    /// It ends a segment.
    pub(super) seals: bool,
    /// End of the log once this is flushed.
    pub(super) after: Tail,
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
pub(super) struct Tail {
    pub(super) segment: SegmentNo,
    pub(super) end: u32,
    /// Number, checksum chain and epoch of the batch that follows.
    pub(super) next: Next,
}

impl Log {
    /// The segment that is being written, unless its first commit is still on its way.
    pub(super) fn open_segment(&self) -> Option<&Segment> {
        self.segments.in_use.get(&self.tail.segment).filter(|segment| !segment.sealed)
    }

    /// When the commit that is on its way has begun.
    pub(crate) fn writing_since(&self) -> Option<Tick> {
        self.commit.as_ref().map(|commit| commit.began)
    }

    /// Has a commit end the open segment, however much room it has left.
    pub(in crate::storage::log) fn seal(&mut self, now: &Clock) {
        self.to_seal = Some(self.tail.segment);
        self.control(now, None, Kind::Mark, &[], Urgency::Now);
    }

    pub(super) fn is_sealing(&self) -> bool {
        self.to_seal == Some(self.tail.segment) && self.open_segment().is_some()
    }

    /// The size at which the batch behind the closed ones fits the rest of the segment that it will lie in. Batches
    /// of the full size would leave up to half of a small segment unused.
    pub(super) fn next_batch_bytes(&self) -> usize {
        let (after, has_ended) =
            self.commit.as_ref().map_or((self.tail, self.between_segments), |commit| (commit.after, commit.seals));
        let segment = self.segments.in_use.get(&after.segment).filter(|_| !has_ended);
        let mut rest = segment.map_or(0, |segment| segment.bytes.saturating_sub(after.end) as usize);
        let mut files = self.segments.spare_sizes();
        for need in self.closed.iter().map(ClosedBatch::bytes) {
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
    pub(super) fn start_commit(&mut self, now: &Clock, requests: &mut Vec<Request>) {
        let fresh = self.between_segments;
        let mut after = self.tail;
        let mut data = Vec::new();
        if fresh {
            // Without a file that is ready the batches stay closed. The next turn after one has become ready tries
            // again.
            let Some((no, spare)) = self.segments.begin() else { return };
            self.between_segments = false;
            self.footer.clear();
            // Head and first batches are one write. If a power cut keeps the head alone, recovery finds a segment
            // without batches, takes its file for spare, and ends the log in the segment before.
            data.push(Arc::new(self.segment_head(now, no, spare.bytes)));
            (after.segment, after.end) = (no, BLOCK_BYTES as u32);
        }
        let offset = if fresh { 0 } else { after.end };
        let segment = self.segments.in_use.get(&after.segment).expect("the segment that is written is in use");
        let (slot, size, erase) = (segment.slot, segment.bytes, segment.erase);
        let id = self.request_id();
        // Segments with erased messages end early, so that cleaning can move the rest and overwrite the file.
        let seals = !fresh && (erase || self.to_seal == Some(after.segment));
        let mut commit = Commit { id, began: now.tick(), batches: Vec::new(), fresh, seals, after };
        let mut bytes = 0;
        while let Some(closed) = self.closed.pop_front() {
            let need = closed.bytes();
            // The last block stays free for the seal. Batches that do not fit open the next segment, with the next
            // commit.
            if after.end as usize + need + SEAL_ROOM > size as usize {
                self.closed.push_front(closed);
                commit.seals = true;
                break;
            }
            bytes += need;
            let batch = self.encode(now, closed.body, &mut after);
            assert!(batch.image.len() == need, "a batch has {} bytes, expected {need}", batch.image.len());
            data.push(Arc::clone(&batch.image));
            commit.batches.push((batch, closed.pending));
            if bytes >= COMMIT_BYTES || commit.batches.len() >= COMMIT_BATCHES {
                break;
            }
        }
        if commit.seals {
            let seal = Body::Filled(self.seal_batch((size - after.end) as usize));
            let batch = self.encode(now, seal, &mut after);
            data.push(Arc::clone(&batch.image));
            commit.batches.push((batch, None));
        }
        commit.after = after;
        commit.assert_follows(&self.tail);
        requests.push(Request::Commit { id, slot, offset, data });
        self.commit = Some(commit);
    }

    fn segment_head(&self, now: &Clock, no: SegmentNo, bytes: u32) -> AlignedBuf {
        let mut block = AlignedBuf::new();
        let head = SegmentHead {
            log: self.id,
            store: self.store,
            segment: no,
            bytes: bytes.into(),
            first: self.tail.next,
            previous: (self.tail.segment.0 != 0).then_some((self.tail.segment, self.tail.end)),
            created: now.time(),
        };
        head.encode(&mut block);
        block
    }

    /// The batch that ends a segment, with the footer if there is room for it.
    fn seal_batch(&mut self, room: usize) -> BatchBuilder {
        let mut builder = self.builders.pop().unwrap_or_default();
        for record in self.footer.records() {
            builder.control(None, Kind::Seal, &record);
        }
        if builder.bytes() > room {
            builder = BatchBuilder::default();
            builder.control(None, Kind::Seal, &Seal::Footer(Vec::new()).encode());
        }
        builder
    }

    /// While another commit is on its way there is time for what needs no place yet: gathering and summing up.
    pub(super) fn encode_early(&mut self, builder: BatchBuilder) -> EncodedBatch {
        let this = Next { batch: BatchNo(1), chain: 0, epoch: self.tail.next.epoch };
        let position = Position::new(SegmentNo(1), BLOCK_BYTES as u32);
        let head = Head {
            log: self.id,
            store_tag: self.store.tag(),
            position,
            batch: this.batch,
            flushed_upto: BatchNo(0),
            time: 0,
            checkpoint: None,
            chain: this.chain,
            epoch: this.epoch,
        };
        let (image, sealed) = self.lay_out(builder, &head);
        EncodedBatch { image, position, this, runs: sealed.runs, parts: sealed.parts }
    }

    fn encode(&mut self, now: &Clock, body: Body, after: &mut Tail) -> EncodedBatch {
        let position = Position::new(after.segment, after.end);
        let head = Head {
            log: self.id,
            store_tag: self.store.tag(),
            position,
            batch: after.next.batch,
            // Batches of this commit do not prove each other. A power cut may keep the second and lose the first: that
            // is a torn tail, and would be reported as damage if the second said that the first had been flushed.
            flushed_upto: BatchNo(self.tail.next.batch.0 - 1),
            time: now.time(),
            checkpoint: self.checkpoints.latest(),
            chain: after.next.chain,
            epoch: after.next.epoch,
        };
        let (batch, head_crc) = match body {
            Body::Filled(builder) => {
                let (image, sealed) = self.lay_out(builder, &head);
                let this = after.next;
                (EncodedBatch { image, position, this, runs: sealed.runs, parts: sealed.parts }, sealed.head_crc)
            }
            Body::Encoded(mut batch) => {
                let head_crc = place_again(&head, &mut Arc::make_mut(&mut batch.image)[..]);
                (batch.position, batch.this) = (position, after.next);
                batch.runs.iter_mut().for_each(|run| run.position = position);
                (batch, head_crc)
            }
        };
        batch.runs.iter().for_each(|run| self.footer.add(run));
        after.end += batch.image.len() as u32;
        after.next = Next { batch: after.next.batch.next(), chain: head_crc, epoch: after.next.epoch };
        batch
    }

    fn lay_out(&mut self, mut builder: BatchBuilder, head: &Head) -> (Arc<AlignedBuf>, Sealed) {
        let mut image = self.buffers.take_for(builder.bytes());
        let sealed = builder.seal(head, &mut image);
        if self.builders.len() < KEPT_BUILDERS {
            self.builders.push(builder);
        }
        (Arc::new(image), sealed)
    }

    pub(super) fn commit_flushed(&mut self, now: &Clock, commit: Commit, events: &mut Vec<Event>) {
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
                self.closed_bytes -= batch.image.len();
                self.checkpoints.ended_at(pending, batch.position);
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
            batches.push((batch.position, Bytes::from_owner(Image(batch.image, Arc::downgrade(&self.buffers)))));
        }
        let segment = self.segments.in_use.get_mut(&self.tail.segment).expect("the segment that is written is in use");
        let records = runs.iter().filter(|run| run.kind == Kind::Messages).map(|run| u64::from(run.content_bytes));
        segment.records += records.sum::<u64>();
        segment.moved_entries += (runs.iter().filter(|run| run.moved_from.is_some()).count() * ENTRY_BYTES) as u64;
        segment.end = self.tail.end;
        segment.sealed = commit.seals;
        self.commit_bytes = (7 * self.commit_bytes + written) / 8;
        let saved = self.count_written(written, &runs, now.tick() - commit.began);
        // What a start has to replay takes its time by the plain size.
        self.checkpoints.flushed(written + saved, &runs);
        self.note_activity(now, written, &runs);
        let tail = self.tail_position();
        self.retired.recycle(&mut self.segments, self.proven, tail, self.checkpoints.floor(), events);
        let segments = || {
            let in_use = self.segments.in_use.iter().filter(|(no, _)| !self.retired.contains(**no));
            let missing = self.segments.missing.iter().map(|no| (*no, 0));
            (in_use.map(|(no, segment)| (*no, segment.records)).chain(missing).collect(), self.segments.unerased())
        };
        if let Some(end) = self.checkpoints.end(&self.proven, self.next_stream_id, segments) {
            let append = |chunk: Vec<u8>| self.control(now, None, Kind::CheckpointEnd, &chunk, Urgency::Now);
            let pending = chunks(end).map(append).collect::<Vec<_>>();
            self.checkpoints.end_appended(&pending);
        }
        events.push(Event::Flushed { proof: self.proven, runs, parts, batches });
        if self.fault.take().is_some() {
            events.push(Event::Healed);
        }
    }

    pub(super) fn commit_failed(&mut self, now: &Clock, commit: Commit, fault: DiskFault, events: &mut Vec<Event>) {
        let no = commit.after.segment;
        if commit.fresh {
            // Nothing in it was ever proven.
            self.segments.recycle(no, true);
            self.retry_at = Some(now.tick() + RETRY_NS);
        } else {
            let segment = self.segments.in_use.get_mut(&no).expect("the segment that is written is in use");
            segment.sealed = true;
        }
        self.between_segments = true;
        for (batch, pending) in commit.batches.into_iter().rev() {
            if pending.is_some() {
                self.closed.push_front(ClosedBatch { body: Body::Encoded(batch), pending });
            }
        }
        self.faulted(fault, events);
    }
}
