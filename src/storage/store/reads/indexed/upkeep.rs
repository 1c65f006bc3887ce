//! Which segments have an index, and when one is built.
//!
//! Building takes only a processor that is idle. Reading the segment once more takes the disk, so that yields to commits:
//!
//! | Written in a second | Gets an index |
//! |---|---|
//! | less than 1 MiB | the segment that is being written too, whenever an eighth of it has none |
//! | less than 32 MiB | each sealed segment that has messages |
//! | more | a sealed segment that is still in memory, or whose index a reader has missed |
//!
//! A segment leaves memory soon, while a request to a busy volume may take long. So a build from memory waits for no disk: it runs
//! beside one that reads, and an index is used from memory until its file is written.
//!
//! No index is written on a disk that is nearly full, and those that are there make room.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::{Awaited, Index, IndexReader, Indexed, Indexes, Job};
use crate::base::clock::{Clock, Tick};
use crate::storage::log::index::{Header, Source};
use crate::storage::log::{BLOCK_BYTES, IndexTask, Log, OpenSegment, Position, SegmentNo, Slot, head_crc_of};
use crate::storage::store::{Access, Wake};

const QUIET_BYTES_PER_SECOND: u64 = 1 << 20;
const BUSY_BYTES_PER_SECOND: u64 = 32 << 20;
/// Indexes are built while messages have this much room, and removed while they have less than a quarter of it.
const ROOM_BYTES: usize = 128 << 20;
/// No build begins while indexes of so many bytes wait for their files.
const UNWRITTEN_BYTES_MAX: usize = 4 << 20;
/// After so many failures a segment stays without an index until the next start.
const FAILURES_MAX: u8 = 3;

/// When indexes are built.
#[derive(Clone, Copy, Debug)]
pub struct Indexing {
    /// The time over which it is measured how much is written.
    pub interval_ns: i64,
    /// So many bytes of the segment that is being written are worth an index.
    pub bytes_min: u32,
}

impl Default for Indexing {
    fn default() -> Self {
        Self { interval_ns: 1_000_000_000, bytes_min: 1 << 20 }
    }
}

#[derive(Debug, Default)]
pub(super) struct Upkeep {
    indexing: Indexing,
    /// Segments that were there at the start, and whose index has not been looked at.
    unchecked: BTreeSet<SegmentNo>,
    segments: BTreeMap<SegmentNo, State>,
    file_bytes: u64,
    /// The content of the indexes that are in no file yet.
    unwritten: BTreeMap<SegmentNo, Bytes>,
    /// The segments whose indexes are being built, by [`Origin`].
    building: [Option<SegmentNo>; 2],
    /// Checks, writes and removals that are under way.
    chores: usize,
    /// Bytes that the log has written since the beginning of the interval, and per second in the one before.
    written: u64,
    interval_began: Tick,
    rate: u64,
    /// Something has happened since the last look for work.
    has_news: bool,
    /// There may be work once the interval is over.
    looks_again: bool,
}

#[derive(Debug, Default)]
struct State {
    /// Of the index, if that can be used.
    header: Option<Header>,
    /// The slot, if there may be a file, and the bytes of that.
    file: Option<(Slot, u32)>,
    is_missed: bool,
    failures: u8,
}

/// Where a build finds most of its segment.
#[derive(Clone, Copy, Debug)]
pub(super) enum Origin {
    Memory,
    Disk,
}

#[derive(Debug)]
pub(super) enum Chore {
    ReadHeader(SegmentNo),
    ReadLastBatch(SegmentNo, Header),
    Write(Index, Slot),
    Remove,
}

impl State {
    fn take_file(&mut self) -> Option<(Slot, u32)> {
        self.file.take().inspect(|_| self.header = None)
    }
}

impl Upkeep {
    pub(super) fn new(indexing: Indexing, found: impl Iterator<Item = OpenSegment>) -> Self {
        let state = |slot| State { file: Some((slot, 0)), ..State::default() };
        let segments: BTreeMap<_, _> = found.map(|found| (found.segment, state(found.slot))).collect();
        let unchecked = segments.keys().copied().collect();
        Self { indexing, unchecked, segments, interval_began: Tick::MIN, looks_again: true, ..Self::default() }
    }

    fn index_of(&self, segment: SegmentNo) -> Option<Index> {
        let header @ Header { directory, covered, has_times, .. } = self.segments.get(&segment)?.header?;
        Some(Index { segment, directory, covered, bloom: header.bloom(), has_times })
    }

    pub(super) fn is_current(&self, index: Index) -> bool {
        self.index_of(index.segment) == Some(index)
    }

    /// The content of an index that has no file yet.
    pub(super) fn unwritten(&self, segment: SegmentNo) -> Option<Bytes> {
        self.unwritten.get(&segment).cloned()
    }

    /// A segment has no index that can be used any more.
    fn discard(&mut self, segment: SegmentNo) {
        self.unwritten.remove(&segment);
        self.segments.entry(segment).and_modify(|state| state.header = None);
    }

    fn is_missed(&self, segment: SegmentNo) -> bool {
        self.segments.get(&segment).is_some_and(|state| state.is_missed)
    }

    /// Whether a segment has enough that no index covers.
    fn needs_index(&self, segment: &OpenSegment, is_sealed: bool) -> bool {
        let none = State::default();
        let State { header, failures, .. } = self.segments.get(&segment.segment).unwrap_or(&none);
        let indexed = header.map_or(0, |header| header.end);
        let is_due = match is_sealed {
            true => header.is_none_or(|header| !header.is_final(segment.end)),
            false if self.rate >= QUIET_BYTES_PER_SECOND => false,
            false => segment.end.saturating_sub(indexed) >= self.indexing.bytes_min.max(indexed / 8),
        };
        is_due && segment.live > 0 && *failures < FAILURES_MAX && !self.building.contains(&Some(segment.segment))
    }
}

impl IndexReader<'_> {
    /// The index of a segment.
    pub(super) fn index_of(&mut self, segment: SegmentNo, waiter: Option<Wake>) -> Indexed<Index> {
        if let Some(index) = self.indexes.upkeep.index_of(segment) {
            return Indexed::Known(index);
        }
        self.check_index(segment);
        if self.indexes.waiters.contains_key(&(segment, Awaited::Check)) {
            self.indexes.wait_for(segment, Awaited::Check, waiter);
            return Indexed::Wait;
        }
        Indexed::Unknown
    }

    /// The log has a segment no longer.
    pub(in crate::storage::store) fn remove_index(&mut self, segment: SegmentNo) {
        self.indexes.upkeep.unchecked.remove(&segment);
        self.indexes.upkeep.unwritten.remove(&segment);
        if let Some((slot, _)) = self.indexes.upkeep.segments.remove(&segment).and_then(|state| state.file) {
            self.begin_chore(slot, IndexTask::Remove, Chore::Remove);
            self.indexes.count_index_bytes(self.log);
        }
    }

    /// Begins the next chore and builds, if it is time. Returns when to call again at the latest.
    pub(in crate::storage::store) fn tend_indexes(&mut self, now: &Clock, may_write: bool) -> Option<Tick> {
        self.indexes.scanned_bytes = 0;
        let upkeep = &mut self.indexes.upkeep;
        if !may_write {
            return None;
        }
        if let Some(segment) = upkeep.unchecked.last().copied() {
            if upkeep.chores == 0 {
                self.check_index(segment);
            }
            return None;
        }
        let interval = upkeep.indexing.interval_ns;
        if upkeep.interval_began == Tick::MIN {
            upkeep.interval_began = now.tick();
        }
        let elapsed = now.tick() - upkeep.interval_began;
        if elapsed >= interval {
            let written = std::mem::take(&mut upkeep.written);
            upkeep.rate = (u128::from(written) * 1_000_000_000 / elapsed.max(1) as u128) as u64;
            // What has waited for the writing to end is due after the first interval without any.
            upkeep.has_news |= std::mem::replace(&mut upkeep.looks_again, written > 0) || written > 0;
            upkeep.interval_began = now.tick();
        }
        let next = (upkeep.looks_again || upkeep.written > 0).then_some(upkeep.interval_began + interval);
        let lacks_room = upkeep.file_bytes > 0 && self.log.room_for_messages() < ROOM_BYTES / 4;
        let has_news = std::mem::take(&mut upkeep.has_news);
        if (has_news || lacks_room) && upkeep.chores == 0 {
            self.begin_next_chore();
        }
        if has_news {
            self.begin_builds();
        }
        next
    }

    /// Writes an index, or removes one to make room. Such work shares a thread with the making of segments, so only one waits there.
    fn begin_next_chore(&mut self) {
        let upkeep = &mut self.indexes.upkeep;
        let room = self.log.room_for_messages();
        // What is to be erased must not be written once more.
        let is_unwanted = |segment: &SegmentNo| room < ROOM_BYTES || self.log.index_source(*segment).is_none();
        for segment in Vec::from_iter(upkeep.unwritten.keys().copied().filter(is_unwanted)) {
            upkeep.discard(segment);
        }
        if room < ROOM_BYTES / 4
            && let Some((slot, _)) = upkeep.segments.values_mut().find_map(State::take_file)
        {
            self.begin_chore(slot, IndexTask::Remove, Chore::Remove);
        } else if let Some((&segment, content)) = upkeep.unwritten.last_key_value() {
            // The newest lives longest.
            let (content, slot) = (content.clone(), self.log.slot_of(segment).expect("it has a source"));
            let index = upkeep.index_of(segment).expect("the content goes with the header");
            upkeep.segments.entry(segment).or_default().file = Some((slot, content.len() as u32));
            self.begin_chore(slot, IndexTask::Write(content), Chore::Write(index, slot));
        } else {
            return;
        }
        self.indexes.count_index_bytes(self.log);
    }

    fn begin_builds(&mut self) {
        let Indexes { upkeep, waiters, jobs, .. } = &mut *self.indexes;
        let unwritten_bytes = upkeep.unwritten.values().map(Bytes::len).sum::<usize>();
        let is_busy = upkeep.building.iter().all(Option::is_some);
        if is_busy || self.log.room_for_messages() < ROOM_BYTES || unwritten_bytes >= UNWRITTEN_BYTES_MAX {
            return;
        }
        let mut chosen: [Option<(bool, Slot, Source)>; 2] = [None, None];
        for open @ OpenSegment { segment, slot, end, live, .. } in self.log.segments() {
            let source = self.log.index_source(segment).filter(|source| upkeep.needs_index(&open, source.is_sealed));
            let Some(source) = source.filter(|_| !waiters.contains_key(&(segment, Awaited::Check))) else { continue };
            let cached = self.cache.batches(segment).map(|(_, batch)| batch.len() as u64).sum::<u64>();
            let origin = if cached >= u64::from(end) / 4 * 3 { Origin::Memory } else { Origin::Disk };
            // What dies as fast as it is written is not worth it.
            let is_cheap = matches!(origin, Origin::Memory) && live >= u64::from(end) / 2;
            let (is_missed, best) = (upkeep.is_missed(segment), &mut chosen[origin as usize]);
            // The last of equals is the newest, which lives longest.
            if (is_missed || is_cheap || upkeep.rate < BUSY_BYTES_PER_SECOND)
                && best.as_ref().is_none_or(|(was_missed, ..)| is_missed >= *was_missed)
            {
                *best = Some((is_missed, slot, source));
            }
        }
        for (origin, chosen) in [Origin::Memory, Origin::Disk].into_iter().zip(chosen) {
            let building = &mut upkeep.building[origin as usize];
            let Some((_, slot, source)) = chosen.filter(|_| building.is_none()) else { continue };
            let batches = self.cache.batches(*building.insert(source.segment));
            let source = Source { batches: batches.map(|(offset, batch)| (offset, batch.clone())).collect(), ..source };
            jobs.insert(
                self.log.ask_index(slot, IndexTask::Build(source), &mut self.agenda.requests),
                Job::Build(origin),
            );
        }
    }

    fn begin_chore(&mut self, slot: Slot, task: IndexTask, chore: Chore) {
        let id = self.log.ask_index(slot, task, &mut self.agenda.requests);
        self.indexes.jobs.insert(id, Job::Chore(chore));
        self.indexes.upkeep.chores += 1;
    }

    /// Begins to find out whether a segment that was there at the start has an index. Tools go by the segments alone.
    fn check_index(&mut self, segment: SegmentNo) {
        if self.indexes.upkeep.unchecked.remove(&segment)
            && self.indexes.access == Access::ReadWrite
            && let Some(slot) = self.log.slot_of(segment)
        {
            self.indexes.wait_for(segment, Awaited::Check, None);
            let task = IndexTask::Read { offset: 0, bytes: BLOCK_BYTES as u32 };
            self.begin_chore(slot, task, Chore::ReadHeader(segment));
        }
    }

    pub(super) fn index_chore_ended(&mut self, chore: Chore, has_failed: bool, read: Bytes) {
        self.indexes.upkeep.chores -= 1;
        self.indexes.upkeep.has_news = true;
        match chore {
            Chore::ReadHeader(segment) => self.header_read(segment, has_failed, &read),
            Chore::ReadLastBatch(segment, header) => {
                let is_its = header.last_batch.is_some_and(|(_, crc)| head_crc_of(&read) == Some(crc));
                self.index_checked(segment, is_its.then_some(header));
            }
            Chore::Write(index, slot) if !self.indexes.upkeep.segments.contains_key(&index.segment) => {
                self.begin_chore(slot, IndexTask::Remove, Chore::Remove);
            }
            Chore::Write(index, _) if has_failed => self.indexes.distrust(index),
            Chore::Write(index, _) if self.indexes.upkeep.is_current(index) => {
                self.indexes.upkeep.unwritten.remove(&index.segment);
            }
            Chore::Write(..) | Chore::Remove => {}
        }
    }

    fn header_read(&mut self, segment: SegmentNo, has_failed: bool, read: &[u8]) {
        let header = self.log.parse_index_header(segment, read);
        if let Some(state) = self.indexes.upkeep.segments.get_mut(&segment) {
            let bytes = header.map_or(0, |header| header.file_bytes());
            state.file = state.file.filter(|_| !has_failed).map(|(slot, _)| (slot, bytes));
        }
        // Recovery may have cut the segment, and written on from there.
        let last_batch = header.and_then(|header| header.last_batch).map(|(offset, _)| Position::new(segment, offset));
        let is_there = |at: &Position| self.log.segment_end(segment).is_some_and(|end| at.offset() < end);
        let id =
            last_batch.filter(is_there).and_then(|at| self.log.read(at, BLOCK_BYTES as u32, &mut self.agenda.requests));
        let Some((id, header)) = id.zip(header) else { return self.index_checked(segment, None) };
        self.indexes.jobs.insert(id, Job::Chore(Chore::ReadLastBatch(segment, header)));
        self.indexes.upkeep.chores += 1;
    }

    fn index_checked(&mut self, segment: SegmentNo, header: Option<Header>) {
        if let Some(state) = self.indexes.upkeep.segments.get_mut(&segment) {
            state.header = header;
        }
        if self.indexes.upkeep.unchecked.is_empty() {
            self.indexes.count_index_bytes(self.log);
        }
        self.wake_for(segment, Awaited::Check);
    }

    pub(super) fn index_built(&mut self, origin: Origin, content: Bytes) {
        let upkeep = &mut self.indexes.upkeep;
        let segment = upkeep.building[origin as usize].take().expect("a build has ended");
        upkeep.has_news = true;
        if self.log.index_source(segment).is_none() {
            return;
        }
        let state = upkeep.segments.entry(segment).or_default();
        match self.log.parse_index_header(segment, &content) {
            None => state.failures += 1,
            Some(header) => {
                (state.header, state.is_missed) = (Some(header), false);
                upkeep.unwritten.insert(segment, content);
            }
        }
    }
}

impl Indexes {
    /// A reader has had to read more of a segment than it would with a whole index.
    pub(in crate::storage::store) fn miss_index(&mut self, log: &Log, segment: SegmentNo) {
        if log.slot_of(segment).is_some() {
            let upkeep = &mut self.upkeep;
            upkeep.has_news |= !std::mem::replace(&mut upkeep.segments.entry(segment).or_default().is_missed, true);
        }
    }

    /// An index does not say what its checksums or the segment do, or cannot be read or written.
    pub(super) fn distrust(&mut self, index: Index) {
        let upkeep = &mut self.upkeep;
        if upkeep.is_current(index)
            && let Some(state) = upkeep.segments.get_mut(&index.segment)
        {
            (state.failures, upkeep.has_news) = (state.failures.saturating_add(1), true);
            upkeep.discard(index.segment);
        }
    }

    /// The log has written so many bytes there.
    pub(in crate::storage::store) fn note_written(&mut self, position: Position, bytes: usize) {
        self.upkeep.written += bytes as u64;
        // The segment before is sealed then.
        self.upkeep.has_news |= position.offset() == BLOCK_BYTES as u32;
    }

    fn count_index_bytes(&mut self, log: &mut Log) {
        let files = self.upkeep.segments.values().filter_map(|state| state.file);
        self.upkeep.file_bytes = files.map(|(_, bytes)| u64::from(bytes)).sum();
        log.set_index_bytes(self.upkeep.file_bytes);
    }

    /// How many segments have an index that can be used.
    #[cfg(test)]
    pub(crate) fn indexed_segments(&self) -> usize {
        self.upkeep.segments.values().filter(|state| state.header.is_some()).count()
    }
}
