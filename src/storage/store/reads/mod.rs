//! Finding messages: in memory, or by a read that wakes whoever wants it.

pub(super) mod archive;
pub(super) mod cache;
pub(super) mod indexed;
pub(super) mod search;
pub(super) mod views;

use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};
use std::sync::Arc;

use bytes::{Bytes, BytesMut};

use self::cache::{Cache, DecodedRun, MessageSearch, Miss, READ_BYTES};
use self::indexed::{Indexed, Indexes};
use super::agenda::Agenda;
use super::replica::repair::Repairs;
use super::streams::Streams;
use super::{FileOf, Notice, ReadError, Store, Wake};
use crate::base::clock::{Clock, Tick};
use crate::storage::log::{BLOCK_BYTES, Defect, DiskFault, Flaw, Log, Position, RequestId, SegmentNo, StreamId};

/// After a read that failed it is tried again so much later.
const READ_RETRY_NS: i64 = 1_000_000_000;
/// Reads that are under way or done ahead of a reader.
const READ_AHEAD: usize = 4;
/// Searches that wait for a read and are kept; whoever else waits begins again.
const SEARCHES_MAX: usize = 64;

/// Whoever wants one of so many messages, or more, reads those between as well.
const DENSE_STEP: u64 = 16;
/// So many messages are read side by side for a reader that wants them here and there.
pub(super) const UPCOMING: usize = 64;

/// Streams and segments in which messages were missed, that are remembered.
const MISSED_MAX: usize = 4096;

/// The reads of a store. Whoever waits for one is woken when it has ended, or may be tried again.
#[derive(Debug)]
pub(crate) struct Reads {
    in_flight: HashMap<RequestId, Reading>,
    /// Who waits for the read that begins at a position; the end of what it reads.
    waiters: BTreeMap<Position, (Position, Vec<Wake>)>,
    /// Looks for messages that wait for a read, the latest at the back.
    searches: VecDeque<MessageSearch>,
    /// What is read block by block, by where it begins.
    salvages: HashMap<Position, Salvage>,
    /// Reads that have failed, oldest first, until they may be tried again.
    failed_reads: VecDeque<FailedRead>,
    /// In these segments messages of these streams are missing, and that has been told.
    missed: HashSet<(StreamId, SegmentNo)>,
    pub(crate) indexes: Indexes,
    /// The segments that readers hold.
    pub(super) leases: views::Leases,
    lent: super::memory::LentBytes,
    pub(super) get_reads: views::GetReads,
    pub(super) archive: archive::ArchiveReads,
}

/// Finds committed messages, and notes the damage that it meets. It appends nothing.
pub(crate) struct Reader<'a> {
    pub(super) reads: &'a mut Reads,
    pub(super) cache: &'a mut Cache,
    pub(super) repairs: &'a mut Repairs,
    pub(super) log: &'a mut Log,
    pub(super) streams: &'a mut Streams,
    pub(super) agenda: &'a mut Agenda,
}

/// A read that is under way.
#[derive(Debug)]
enum Reading {
    /// As it was wanted.
    Whole(Wanted),
    /// The head of the segment in which something could not be read.
    Head(Wanted, DiskFault),
    /// The head of another file, as that one cannot be read either.
    Other(Wanted, DiskFault),
    /// One block of what could not be read in one go.
    Block(Position, Position),
}

/// What a read is to bring.
#[derive(Clone, Copy, Debug)]
struct Wanted {
    position: Position,
    bytes: u32,
    leads_on: bool,
}

/// A read that has failed as a whole. It counts as under way until `retry_at`, so that nobody repeats it before.
#[derive(Clone, Copy, Debug)]
struct FailedRead {
    position: Position,
    end: Position,
    fault: DiskFault,
    retry_at: Tick,
}

/// Reading block by block, as one bad sector must not spoil what lies around it.
#[derive(Debug)]
struct Salvage {
    /// Blocks of which nothing is known yet.
    left: usize,
    /// What was read; zeros where it could not be.
    read: BytesMut,
    /// Blocks that could not be read.
    bad: usize,
    /// How the read failed.
    fault: DiskFault,
}

/// How a reader goes on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Pattern {
    /// Somewhere else: it wants as little as possible to be read.
    Point,
    /// With the next messages of the stream.
    InOrder,
}

impl Pattern {
    /// For a reader that wants about one of so many messages.
    pub(super) fn of_step(numbers: u64) -> Self {
        if numbers <= DENSE_STEP { Self::InOrder } else { Self::Point }
    }
}

/// The outcome of a fetch.
pub(super) enum Fetched {
    /// The run that holds the message.
    Run(Arc<DecodedRun>),
    /// It is being read or [repaired](super::replica::repair), or its read has failed and is going to be tried again.
    Wait(Option<ReadError>),
    /// It is damaged, and so is everything up to this number if that is known.
    Lost(Option<u64>),
}

impl Wanted {
    fn end(&self) -> Position {
        Position::new(self.position.segment(), self.position.offset() + self.bytes)
    }
}

impl Reads {
    pub(super) fn new(indexes: Indexes) -> Self {
        let (in_flight, waiters, searches, salvages, failed_reads, missed, leases, lent, get_reads, archive) =
            Default::default();
        Self { in_flight, waiters, searches, salvages, failed_reads, missed, indexes, leases, lent, get_reads, archive }
    }

    /// The read that is going to bring the byte at `position`.
    fn under_way(&mut self, position: Position) -> Option<&mut (Position, Vec<Wake>)> {
        self.waiters.range_mut(..=position).next_back().map(|(_, read)| read).filter(|(end, _)| *end > position)
    }

    /// How the read at this place has failed, if it is not yet time to try again.
    fn failed_read(&self, position: Position) -> Option<ReadError> {
        let failed = self.failed_reads.iter().find(|failed| (failed.position..failed.end).contains(&position))?;
        Some(ReadError::Device(failed.fault))
    }

    /// When a failed read may be tried again.
    pub(super) fn next_retry(&self) -> Option<Tick> {
        self.failed_reads.front().map(|failed| failed.retry_at).into_iter().chain(self.archive.deadline()).min()
    }
}

impl Store {
    #[inline]
    pub(crate) fn reader(&mut self) -> Reader<'_> {
        let Self { reads, cache, repairs, log, streams, agenda, .. } = self;
        Reader { reads, cache, repairs, log, streams, agenda }
    }
}

impl Reader<'_> {
    /// The run with a message that the index has at `position` or behind it, for a reader in order. `near` is the run that
    /// it has read before, from which it is usually a step.
    pub(super) fn fetch(
        &mut self,
        of: StreamId,
        seq: u64,
        position: Option<Position>,
        near: Option<&Arc<DecodedRun>>,
        waiter: Wake,
    ) -> Fetched {
        self.fetch_as(Pattern::InOrder, of, seq, position, near, waiter)
    }

    /// The run with the first of some living messages that a reader is going to want, which are ascending.
    pub(super) fn fetch_first(
        &mut self,
        of: StreamId,
        seqs: &[u64],
        near: Option<&Arc<DecodedRun>>,
        waiter: Wake,
    ) -> Fetched {
        let (seq, rest) = (seqs[0], &seqs[1..]);
        // Few messages are read one by one, however near each other they are.
        let is_many = seqs.len() as u64 >= DENSE_STEP;
        let step = rest.last().filter(|_| is_many).map_or(u64::MAX, |last| (last - seq) / rest.len() as u64);
        let position = self.streams.stream(of).and_then(|stream| stream.place_of(seq));
        let fetched = self.fetch_as(Pattern::of_step(step), of, seq, position, near, waiter);
        if matches!(fetched, Fetched::Wait(_)) && Pattern::of_step(step) == Pattern::Point {
            self.by_index().prefetch(of, rest);
        }
        fetched
    }

    /// As [`Reader::fetch`], for any reader.
    pub(super) fn fetch_as(
        &mut self,
        pattern: Pattern,
        of: StreamId,
        seq: u64,
        position: Option<Position>,
        near: Option<&Arc<DecodedRun>>,
        waiter: Wake,
    ) -> Fetched {
        let Some(position) = position else {
            if let Some(&object) = self.streams.stream(of).and_then(|stream| stream.tier()?.object_of(seq)) {
                return self.fetch_archived(pattern, of, seq, &object, waiter);
            }
            let memory = self.streams.slot(of).and_then(|slot| slot.memory.first_from(seq));
            return memory.map_or(Fetched::Lost(None), |run| Fetched::Run(Arc::clone(run)));
        };
        match self.fetch_here(pattern, of, seq, position, near, waiter) {
            Fetched::Lost(_) if self.streams.is_repairable(of, seq) && self.repairs.wait_for(of, seq, waiter) => {
                Fetched::Wait(self.reads.failed_read(position))
            }
            fetched => fetched,
        }
    }

    /// As [`Reader::fetch_as`], for those who do not wait for a repair.
    pub(super) fn fetch_here(
        &mut self,
        pattern: Pattern,
        of: StreamId,
        seq: u64,
        position: Position,
        near: Option<&Arc<DecodedRun>>,
        waiter: Wake,
    ) -> Fetched {
        if let Some(run) = self.cache.run(of, seq) {
            self.cache.hits += 1;
            return Fetched::Run(run);
        }
        if let Some(last) = self.repairs.wanted_from(of, seq) {
            return Fetched::Lost(Some(last));
        }
        if (pattern == Pattern::Point || self.is_sparse(of, position.segment())) && !self.cache.holds(position) {
            match self.by_index().fetch_slice(of, seq, position, pattern, waiter) {
                Indexed::Known(run) => {
                    self.cache.hits += 1;
                    return Fetched::Run(run);
                }
                Indexed::Wait => return Fetched::Wait(self.reads.failed_read(position)),
                Indexed::Unknown => self.reads.indexes.miss_index(self.log, position.segment()),
            }
        }
        self.look_for(of, seq, position, near, waiter)
    }

    /// Goes through the batches from `position` on, as cleaning does: no index leads around a damaged one.
    pub(super) fn look_for(
        &mut self,
        of: StreamId,
        seq: u64,
        position: Position,
        near: Option<&Arc<DecodedRun>>,
        waiter: Wake,
    ) -> Fetched {
        let searches = &mut self.reads.searches;
        let begun = searches.iter().position(|search| (search.stream, search.seq, search.from) == (of, seq, position));
        let mut search = begun
            .and_then(|index| searches.remove(index))
            .unwrap_or_else(|| MessageSearch::new(of, seq, position, near.map(|run| run.position)));
        let looked = self.cache.look(self.log, &mut search);
        for lead in self.cache.take_leads() {
            self.read_ahead(lead);
        }
        match looked {
            Ok(run) => {
                self.cache.hits += 1;
                Fetched::Run(run)
            }
            Err(Miss::Unread(position, bytes)) => {
                if self.reads.searches.len() >= SEARCHES_MAX {
                    self.reads.searches.pop_front();
                }
                self.reads.searches.push_back(search);
                self.read(position, bytes, waiter);
                Fetched::Wait(self.reads.failed_read(position))
            }
            Err(Miss::Damaged { position, upto, flaw }) => {
                // Messages of other index entries lie elsewhere.
                let last = self.streams.stream(of).map_or(seq, |stream| stream.last_of_entry(seq));
                let last = upto.map_or(last, |upto| upto.min(last));
                if self.repairs.wanted_from(of, seq).is_none() {
                    self.damaged(of, position, flaw);
                    if self.streams.is_repairable(of, seq) {
                        self.repairs.want(of, seq..=last.max(seq));
                        self.agenda.needs_turn = true;
                        self.repairs.suspect(position.segment(), true);
                    }
                }
                Fetched::Lost(Some(last))
            }
        }
    }

    /// Whether most of a segment is of no concern to a reader of this stream.
    fn is_sparse(&self, of: StreamId, segment: SegmentNo) -> bool {
        let (own, all) =
            (self.streams.stream(of).map(|stream| stream.bytes_in(segment)), self.log.segment_end(segment));
        own.zip(all).is_some_and(|(own, all)| own < u64::from(all / 2))
    }

    fn damaged(&mut self, stream: StreamId, position: Position, flaw: Flaw) {
        // What is not there at all is told once for a segment: it may be very much.
        if matches!(flaw.defect, Defect::Absent | Defect::Blank) {
            if self.reads.missed.len() >= MISSED_MAX {
                self.reads.missed.clear();
            }
            if !self.reads.missed.insert((stream, position.segment())) {
                return;
            }
        }
        let notice = Notice::Damaged { stream, file: FileOf::new(self.log, position.segment()), flaw };
        if self.agenda.notices.last() != Some(&notice) {
            self.agenda.notices.push(notice);
        }
    }

    /// Asks for a read, unless it is under way, and wakes `waiter` when it has ended.
    pub(super) fn read(&mut self, position: Position, bytes: u32, waiter: Wake) {
        if let Some((_, waiters)) = self.reads.under_way(position) {
            if !waiters.contains(&waiter) {
                waiters.push(waiter);
            }
            return;
        }
        // A reader that has come here from before goes on.
        let before = position.offset().checked_sub(BLOCK_BYTES as u32);
        let before = before.map(|offset| Position::new(position.segment(), offset));
        let leads_on = self.cache.is_roomy() && before.is_some_and(|before| self.cache.extent_end(before).is_some());
        match self.ask(position, bytes, leads_on) {
            Some(end) => {
                self.cache.misses += u64::from(waiter != Wake::Cleaner);
                self.reads.waiters.insert(position, (end, vec![waiter]));
                if leads_on {
                    self.read_ahead(end);
                }
            }
            // The segment has gone: whoever looks again finds the new place.
            None => self.agenda.wake(self.streams, waiter),
        }
    }

    /// Begins a read; returns where it ends.
    fn ask(&mut self, position: Position, bytes: u32, leads_on: bool) -> Option<Position> {
        let left = self.log.segment_end(position.segment())?.checked_sub(position.offset())?;
        let wanted = Wanted { position, bytes: bytes.min(left), leads_on };
        self.ask_for(position, wanted.bytes, Reading::Whole(wanted)).then(|| wanted.end())
    }

    /// Returns whether there is anything to read.
    fn ask_for(&mut self, position: Position, bytes: u32, reading: Reading) -> bool {
        let id = (bytes > 0).then(|| self.log.read(position, bytes, &mut self.agenda.requests)).flatten();
        if let Some(id) = id {
            self.reads.in_flight.insert(id, reading);
        }
        id.is_some()
    }

    /// Reads what a reader that comes to `from` is going to want, so that it need not wait.
    fn read_ahead(&mut self, from: Position) {
        let mut at = from;
        for _ in 0..READ_AHEAD {
            // A segment may be cleaned away while somebody reads it. What follows is read when it is asked for.
            let Some(end) = self.log.segment_end(at.segment()) else { return };
            if at.offset() >= end {
                match self.log.segment_after(at.segment()) {
                    Some(segment) => at = first_batch(segment),
                    None => return,
                }
                continue;
            }
            let there = self.cache.extent_end(at).or_else(|| self.reads.under_way(at).map(|(end, _)| *end));
            if let Some(there) = there {
                at = there;
                continue;
            }
            // The end of the log is in memory.
            if self.log.segment_after(at.segment()).is_none() && end - at.offset() < READ_BYTES {
                return;
            }
            let coming = self.reads.waiters.range(at..).next().map(|(start, _)| *start);
            let coming =
                coming.filter(|start| start.segment() == at.segment()).map(|start| start.offset() - at.offset());
            let most = READ_BYTES.min(end - at.offset()).min(coming.unwrap_or(u32::MAX));
            let bytes = self.cache.gap(at, most);
            let Some(end) = self.ask(at, bytes, true) else { return };
            self.reads.waiters.insert(at, (end, Vec::new()));
            at = end;
        }
    }

    fn wake_waiters(&mut self, position: Position) {
        for waiter in self.reads.waiters.remove(&position).into_iter().flat_map(|(_, waiters)| waiters) {
            self.agenda.wake(self.streams, waiter);
        }
    }

    pub(super) fn read_ended(&mut self, now: &Clock, id: RequestId, outcome: Result<Bytes, DiskFault>) {
        let Some(reading) = self.reads.in_flight.remove(&id) else { return };
        match (reading, outcome) {
            (Reading::Whole(wanted), Ok(read)) if read.is_empty() => self.file_ends(wanted),
            (Reading::Whole(wanted), Ok(read)) => self.read_done(wanted, read),
            // If another place of the file can be read, it is not the device that does not answer.
            (Reading::Whole(wanted), Err(fault)) => {
                let head = Position::new(wanted.position.segment(), 0);
                if !self.ask_for(head, BLOCK_BYTES as u32, Reading::Head(wanted, fault)) {
                    self.read_failed(now, wanted, fault);
                }
            }
            (Reading::Head(wanted, fault), Ok(_)) => self.salvage(wanted, fault),
            // Nor is it if another file can be read.
            (Reading::Head(wanted, _), Err(fault)) => {
                let other = fault
                    .is_of_the_file()
                    .then(|| self.log.read_other(wanted.position.segment(), &mut self.agenda.requests));
                match other.flatten() {
                    Some(id) => drop(self.reads.in_flight.insert(id, Reading::Other(wanted, fault))),
                    None => self.read_failed(now, wanted, fault),
                }
            }
            (Reading::Other(wanted, fault), Ok(_)) => match fault {
                DiskFault::Io(_) => self.salvage(wanted, fault),
                _ => self.file_lost(wanted, fault),
            },
            (Reading::Other(wanted, _), Err(fault)) => self.read_failed(now, wanted, fault),
            (Reading::Block(of, at), outcome) => self.block_ended(of, at, outcome.ok()),
        }
    }

    fn read_done(&mut self, wanted: Wanted, read: Bytes) {
        let (position, come) = (wanted.position, read.len() as u32);
        self.cache.insert_extent(position, read, wanted.leads_on);
        self.wake_waiters(position);
        if come < wanted.bytes {
            // Only the next read tells whether the file ends there. With a small cache, readers would repeat this one.
            self.read(Position::new(position.segment(), position.offset() + come), wanted.bytes - come, Wake::Cleaner);
        }
    }

    /// The file is shorter than the segment: what is missing is lost, and nobody asks for it again.
    fn file_ends(&mut self, Wanted { position, .. }: Wanted) {
        let (file, end) = (FileOf::new(self.log, position.segment()), position.offset());
        self.log.cut_short(position);
        self.agenda.notices.push(Notice::CutShort { file, end });
        self.wake_waiters(position);
    }

    /// There is no such file any more.
    fn file_lost(&mut self, Wanted { position, .. }: Wanted, fault: DiskFault) {
        self.agenda.notices.push(Notice::ReadFailed { file: FileOf::new(self.log, position.segment()), fault });
        self.log.cut_short(Position::new(position.segment(), 0));
        self.wake_waiters(position);
    }

    /// Reads all blocks by themselves, at once: a device may try each for long.
    fn salvage(&mut self, wanted: Wanted, fault: DiskFault) {
        let Wanted { position, bytes, .. } = wanted;
        let mut salvage = Salvage { left: 0, read: BytesMut::zeroed(bytes as usize), bad: 0, fault };
        for offset in (0..bytes).step_by(BLOCK_BYTES) {
            let at = Position::new(position.segment(), position.offset() + offset);
            salvage.left += usize::from(self.ask_for(at, BLOCK_BYTES as u32, Reading::Block(position, at)));
        }
        if salvage.left == 0 {
            // The segment has gone, or ends before.
            return self.wake_waiters(position);
        }
        self.reads.salvages.insert(position, salvage);
    }

    /// Blocks that cannot be read count as damaged, so that what is around them can be read.
    fn block_ended(&mut self, of: Position, at: Position, read: Option<Bytes>) {
        let Some(salvage) = self.reads.salvages.get_mut(&of) else { return };
        let from = (at.offset() - of.offset()) as usize;
        match read.filter(|read| read.len() == BLOCK_BYTES) {
            Some(read) => salvage.read[from..from + BLOCK_BYTES].copy_from_slice(&read),
            None => salvage.bad += 1,
        }
        salvage.left -= 1;
        if salvage.left > 0 {
            return;
        }
        let Some(Salvage { read, bad, fault, .. }) = self.reads.salvages.remove(&of) else { return };
        if bad > 0 {
            self.agenda.notices.push(Notice::ReadFailed { file: FileOf::new(self.log, of.segment()), fault });
        }
        self.read_done(Wanted { position: of, bytes: read.len() as u32, leads_on: false }, read.freeze());
    }

    fn read_failed(&mut self, now: &Clock, wanted: Wanted, fault: DiskFault) {
        let position = wanted.position;
        self.agenda.notices.push(Notice::ReadFailed { file: FileOf::new(self.log, position.segment()), fault });
        let retry_at = now.tick() + READ_RETRY_NS;
        self.reads.failed_reads.push_back(FailedRead { position, end: wanted.end(), fault, retry_at });
    }

    /// Wakes those who wait for a failed read that may be tried again.
    pub(super) fn retry_failed_reads(&mut self, now: &Clock) {
        self.review_archive_reads(now.tick());
        while self.reads.failed_reads.front().is_some_and(|failed| failed.retry_at <= now.tick())
            && let Some(failed) = self.reads.failed_reads.pop_front()
        {
            self.wake_waiters(failed.position);
            self.agenda.has_found = true;
        }
    }
}

impl Streams {
    /// Whether a copy from another replica could take the place of a message. One that is only held has no place.
    fn is_repairable(&self, of: StreamId, seq: u64) -> bool {
        self.slot(of).is_some_and(|slot| slot.has_group() && slot.stream.place_of(seq).is_some())
    }
}

/// Where the batches of a segment begin.
pub(super) fn first_batch(segment: SegmentNo) -> Position {
    Position::new(segment, BLOCK_BYTES as u32)
}
