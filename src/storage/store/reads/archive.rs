//! Reading messages that are in the archive. Whoever has the connection to it takes the requests, and brings runs back.
//!
//! No message counts as damaged because of the archive: it may be the wrong one, or be put right. Readers wait, and gets fail.
//!
//! A reader in order has a *scan*, which asks for as much ahead as that has read without a miss. So a fast reader hides the latency,
//! and a slow one does not download what the cache lets go of before it comes there.

use std::collections::{BTreeMap, VecDeque};
use std::ops::RangeInclusive;

use super::cache::{DecodedRun, Queue};
use super::{Fetched, Pattern, READ_RETRY_NS, Reader};
use crate::base::clock::Tick;
use crate::storage::log::{DiskFault, Message, StreamId};
use crate::storage::store::{ReadError, Wake};
use crate::storage::stream::{Object, TierFolder};

/// Of one request for a reader in order.
const READ_BYTES_MIN: u64 = if cfg!(test) { 1 << 10 } else { 256 << 10 };
const READ_BYTES_MAX: u64 = 4 << 20;
/// What a scan asks for ahead, if the cache has four times as much; and in how many requests.
const LEAD_BYTES_MAX: u64 = 32 << 20;
const LEAD_READS: u64 = 8;
/// Nothing is read ahead while so many bytes are under way. Beyond so many requests, readers wait.
const AHEAD_BYTES_MAX: u64 = 64 << 20;
const READS_MAX: usize = 128;
/// The same of one stream. Only here do those count that have failed, so that its losses hold up no other.
const STREAM_READS_MAX: usize = 64;
/// Beyond both limits, so many more are for single messages.
const SINGLE_READS_MAX: usize = 16;
/// Up to so many, a stream may have one for a single message and one other. Busy ones would otherwise take each place that comes free.
const FIRST_READS_MAX: usize = 512;
const SCANS_MAX: usize = 64;
/// Reports do not wait for a read that takes longer.
const SLOW_NS: i64 = 1_000_000_000;

/// A request for the runs with these numbers. It has to be answered.
#[derive(Debug)]
pub(crate) struct ArchiveRead {
    pub(crate) id: u64,
    pub(crate) of: StreamId,
    pub(crate) folder: TierFolder,
    pub(crate) object: Object,
    pub(crate) seqs: RangeInclusive<u64>,
    pub(crate) demand: Demand,
}

/// Who wants an [`ArchiveRead`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Demand {
    /// Somebody waits for one message.
    Single,
    /// A reader in order waits.
    Scan,
    /// One is going to come there.
    Ahead,
}

/// Messages that follow each other in an object.
#[derive(Debug)]
pub(crate) struct ArchivedRun(DecodedRun);

/// Why the first run of a request cannot be had.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ArchiveFault {
    Unavailable,
    /// The archive answers, and the messages up to this one are missing or damaged.
    Gone(u64),
}

/// Those of a store.
#[derive(Debug, Default)]
pub(in crate::storage::store) struct ArchiveReads {
    last_id: u64,
    /// Not taken yet.
    asked: Vec<ArchiveRead>,
    under_way: BTreeMap<u64, UnderWay>,
    /// The latest at the back.
    scans: VecDeque<Scan>,
}

/// One that has failed counts as under way until it may be tried again.
#[derive(Debug)]
struct UnderWay {
    of: StreamId,
    seqs: RangeInclusive<u64>,
    demand: Demand,
    bytes: u64,
    waiters: Vec<Wake>,
    state: State,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Asked,
    /// It is slow from then on.
    Taken(Tick),
    Slow,
    /// It is tried again then.
    Failed(ArchiveFault, Tick),
}

#[derive(Debug)]
struct Scan {
    of: StreamId,
    /// The reader has had the runs up to the first, and all up to the second is asked for.
    read_upto: u64,
    asked_upto: u64,
    lead_bytes: u64,
}

impl ArchivedRun {
    /// Of at least one message.
    pub(crate) fn new(messages: &[Message<'_>]) -> Self {
        Self(DecodedRun::in_memory(messages))
    }
}

impl Scan {
    fn is_at(&self, of: StreamId, seq: u64) -> bool {
        self.of == of && (self.read_upto + 1..=self.asked_upto + 1).contains(&seq)
    }
}

impl ArchiveReads {
    fn ask(
        &mut self,
        of: StreamId,
        folder: &TierFolder,
        object: &Object,
        seq: u64,
        (demand, bytes): (Demand, u64),
    ) -> u64 {
        let seqs = seq..=object.end_of(seq, bytes).max(seq);
        self.last_id += 1;
        self.asked.push(ArchiveRead {
            id: self.last_id,
            of,
            folder: folder.clone(),
            object: *object,
            seqs: seqs.clone(),
            demand,
        });
        let read = UnderWay { of, seqs: seqs.clone(), demand, bytes, waiters: Vec::new(), state: State::Asked };
        self.under_way.insert(self.last_id, read);
        *seqs.end()
    }

    fn bringing(&mut self, of: StreamId, seq: u64) -> Option<&mut UnderWay> {
        self.under_way.values_mut().find(|read| read.of == of && read.seqs.contains(&seq))
    }

    fn running(&self) -> impl Iterator<Item = (&u64, &UnderWay)> + Clone {
        self.under_way.iter().filter(|(_, read)| !matches!(read.state, State::Failed(..)))
    }

    /// The read that has to end before a stream may begin one.
    fn obstacle(&self, of: StreamId, demand: Demand) -> Option<u64> {
        let (mut own, mut all) = (self.under_way.iter().filter(|(_, read)| read.of == of), self.running());
        let count = own.clone().count();
        let is_first = own.clone().all(|(_, read)| (read.demand == Demand::Single) != (demand == Demand::Single));
        let (own_max, all_max) = match demand {
            Demand::Ahead => (STREAM_READS_MAX / 2, READS_MAX / 2),
            _ if is_first => (usize::MAX, FIRST_READS_MAX),
            Demand::Scan => (STREAM_READS_MAX, READS_MAX),
            Demand::Single => (STREAM_READS_MAX + SINGLE_READS_MAX, READS_MAX + SINGLE_READS_MAX),
        };
        // Its own read ends sooner than the oldest of another stream, which may hang.
        let is_full = count >= own_max || all.clone().count() >= all_max;
        is_full.then(|| own.next().or_else(|| all.next()))?.map(|(id, _)| *id)
    }

    fn has_room_ahead(&self, of: StreamId) -> bool {
        self.obstacle(of, Demand::Ahead).is_none()
            && self.running().map(|(_, read)| read.bytes).sum::<u64>() < AHEAD_BYTES_MAX
    }

    pub(in crate::storage::store) fn take(&mut self, now: Tick) -> Vec<ArchiveRead> {
        for read in &self.asked {
            self.under_way.get_mut(&read.id).expect("only an answer ends it").state = State::Taken(now + SLOW_NS);
        }
        std::mem::take(&mut self.asked)
    }

    /// When a read becomes slow, or is tried again.
    pub(in crate::storage::store) fn deadline(&self) -> Option<Tick> {
        let due = |read: &UnderWay| match read.state {
            State::Taken(due) | State::Failed(_, due) => Some(due),
            State::Asked | State::Slow => None,
        };
        self.under_way.values().filter_map(due).min()
    }

    /// Whether a read of a stream is slow, or has failed.
    pub(in crate::storage::store) fn holds_up(&self, of: StreamId) -> bool {
        self.under_way.values().any(|read| read.of == of && matches!(read.state, State::Slow | State::Failed(..)))
    }

    /// The numbers of a stream that were found missing or damaged lately.
    pub(in crate::storage::store) fn gone(&self, of: StreamId) -> impl Iterator<Item = RangeInclusive<u64>> {
        let is_gone =
            move |read: &&UnderWay| read.of == of && matches!(read.state, State::Failed(ArchiveFault::Gone(_), _));
        self.under_way.values().filter(is_gone).map(|read| read.seqs.clone())
    }
}

impl Reader<'_> {
    /// Whether the archive has lately answered that a message is missing or damaged.
    pub(crate) fn is_gone(&self, of: StreamId, seq: u64) -> bool {
        self.reads.archive.gone(of).any(|seqs| seqs.contains(&seq))
    }

    /// The run with a message of an object.
    pub(super) fn fetch_archived(
        &mut self,
        pattern: Pattern,
        of: StreamId,
        seq: u64,
        object: &Object,
        waiter: Wake,
    ) -> Fetched {
        let is_scan = pattern == Pattern::InOrder;
        if let Some(run) = self.cache.run(of, seq) {
            self.cache.hits += 1;
            if is_scan {
                self.scan_ahead(of, &run, object);
            }
            return Fetched::Run(run);
        }
        let (reads, tier) =
            (&mut self.reads.archive, self.streams.existing(of).stream.tier().expect("it has an object"));
        let wanted = if is_scan { (Demand::Scan, READ_BYTES_MIN) } else { (Demand::Single, 0) };
        let obstacle = reads.obstacle(of, wanted.0);
        if reads.bringing(of, seq).is_none() && obstacle.is_none() {
            self.cache.misses += 1;
            let asked_upto = reads.ask(of, &tier.folder, object, seq, wanted);
            if is_scan {
                reads.scans.retain(|scan| !scan.is_at(of, seq));
                reads.scans.drain(..(reads.scans.len() + 1).saturating_sub(SCANS_MAX));
                reads.scans.push_back(Scan { of, read_upto: seq - 1, asked_upto, lead_bytes: 0 });
            }
        }
        let (read, is_own) = match reads.bringing(of, seq) {
            Some(read) => (read, true),
            None => (obstacle.and_then(|id| reads.under_way.get_mut(&id)).expect("there are too many"), false),
        };
        if !read.waiters.contains(&waiter) {
            read.waiters.push(waiter);
        }
        let has_failed = is_own && matches!(read.state, State::Failed(..));
        Fetched::Wait(has_failed.then_some(ReadError::Device(DiskFault::Archive)))
    }

    /// A reader has come to a run.
    fn scan_ahead(&mut self, of: StreamId, run: &DecodedRun, object: &Object) {
        let (reads, stream) = (&mut self.reads.archive, &self.streams.existing(of).stream);
        let is_next =
            |scan: &Scan| scan.of == of && run.first_seq <= scan.asked_upto + 1 && run.last_seq > scan.read_upto;
        let Some(mut scan) = reads.scans.iter().position(is_next).and_then(|place| reads.scans.remove(place)) else {
            return;
        };
        let lead_max = LEAD_BYTES_MAX.min(self.cache.figures().limit as u64 / 4);
        scan.lead_bytes = lead_max.min(scan.lead_bytes + run.memory() as u64);
        (scan.read_upto, scan.asked_upto) = (run.last_seq, scan.asked_upto.max(run.last_seq));
        let bytes = (scan.lead_bytes / LEAD_READS).clamp(READ_BYTES_MIN, READ_BYTES_MAX);
        for _ in 0..LEAD_READS {
            let is_due =
                scan.asked_upto - scan.read_upto < object.numbers_in(scan.lead_bytes) && reads.has_room_ahead(of);
            let Some((seq, tier)) = stream.next_needed(scan.asked_upto + 1).zip(stream.tier()).filter(|_| is_due)
            else {
                break;
            };
            let Some(next) = tier.object_of(seq) else { break };
            scan.asked_upto = match reads.bringing(of, seq) {
                Some(read) => *read.seqs.end(),
                None => self
                    .cache
                    .run(of, seq)
                    .map_or_else(|| reads.ask(of, &tier.folder, next, seq, (Demand::Ahead, bytes)), |run| run.last_seq),
            };
        }
        reads.scans.push_back(scan);
    }

    /// Takes the answer to an [`ArchiveRead`].
    pub(crate) fn archive_read_ended(&mut self, now: Tick, id: u64, outcome: Result<Vec<ArchivedRun>, ArchiveFault>) {
        let Some(mut read) = self.reads.archive.under_way.remove(&id) else { return };
        let (of, first) = (read.of, *read.seqs.start());
        let has_first = |runs: &Vec<ArchivedRun>| runs.first().is_some_and(|run| run.0.find(first).is_some());
        std::mem::take(&mut read.waiters).into_iter().for_each(|waiter| self.agenda.wake(self.streams, waiter));
        self.agenda.has_found = true;
        match outcome.and_then(|runs| Some(runs).filter(has_first).ok_or(ArchiveFault::Gone(first))) {
            Ok(runs) => {
                let queue = if read.demand == Demand::Single { Queue::Kept } else { Queue::Probation };
                runs.into_iter().for_each(|run| self.cache.insert_archived(of, run.0, queue));
            }
            Err(fault) => {
                if let ArchiveFault::Gone(last) = fault {
                    read.seqs = first..=last.clamp(first, *read.seqs.end());
                }
                read.state = State::Failed(fault, now + READ_RETRY_NS);
                self.reads.archive.under_way.insert(id, read);
            }
        }
    }

    /// Notes the reads that have become slow, and wakes those who wait for one that may be tried again.
    pub(super) fn review_archive_reads(&mut self, now: Tick) {
        self.reads.archive.under_way.retain(|_, read| match read.state {
            State::Taken(due) if due <= now => {
                (read.state, self.agenda.has_found) = (State::Slow, true);
                true
            }
            State::Failed(_, due) if due <= now => {
                read.waiters.iter().for_each(|waiter| self.agenda.wake(self.streams, *waiter));
                self.agenda.has_found = true;
                false
            }
            _ => true,
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn busy_streams_leave_room_for_gets_and_for_one_read_of_each_other_stream() {
        let (mut reads, [first, second, quiet]) =
            (ArchiveReads::default(), [1, 2, 3].map(|it| StreamId::new(it).unwrap()));
        let mut fill = |of, demand| {
            let before = reads.under_way.len();
            while reads.obstacle(of, demand).is_none() {
                reads.ask(of, &TierFolder::default(), &Object::default(), 1, (demand, 0));
            }
            reads.under_way.len() - before
        };
        assert_eq!([first, second, quiet].map(|of| fill(of, Demand::Scan)), [STREAM_READS_MAX, STREAM_READS_MAX, 1]);
        assert_eq!(fill(first, Demand::Single), SINGLE_READS_MAX - 1);
        assert_eq!(fill(quiet, Demand::Single), 1);
    }
}
