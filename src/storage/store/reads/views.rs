//! What readers see: committed state, at a moment that is late enough for them and lasts long enough.
//!
//! A [`Barrier`] holds a reader back until what its client may know of is committed. A [`Hold`] keeps messages readable
//! that are removed while a reader needs several turns for them.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use super::cache::DecodedRun;
use super::{Fetched, Pattern, Reader, Reads};
use crate::base::clock::{Clock, Tick};
use crate::storage::log::{Message, Pending, Request, RequestId, SegmentNo, StreamId};
use crate::storage::store::memory::Loan;
use crate::storage::store::{Got, NotFound, ReadError, Store, Wake};
use crate::storage::stream::{Durability, Extent, Lookup, State};

/// Gets may have reads of half as many bytes under way as the cache holds, and at least of so many.
const GET_READS_BYTES_MIN: usize = 4 << 20;

/// A report waits so long for the exact numbers of a stream that its publishers have outrun.
const EXACT_STATE_TIMEOUT_NS: i64 = 1_000_000_000;

/// The reads that gets have begun and that are under way.
#[derive(Debug, Default)]
pub(in crate::storage::store) struct GetReads {
    sizes: BTreeMap<RequestId, u32>,
    bytes: usize,
}

impl GetReads {
    fn begun(&mut self, requests: &[Request]) {
        for request in requests {
            if let Request::Read { id, bytes, .. } = *request {
                self.sizes.insert(id, bytes);
                self.bytes += bytes as usize;
            }
        }
    }

    /// Returns whether the request was one of them.
    pub(in crate::storage::store) fn ended(&mut self, id: RequestId) -> bool {
        self.sizes.remove(&id).inspect(|bytes| self.bytes -= *bytes as usize).is_some()
    }
}

/// What one reader waits for. It is fixed when the reader first asks, so that steady traffic cannot put it off.
#[derive(Clone, Copy, Debug, Default)]
pub struct Barrier(Option<Pending>);

/// What [`Store::reported_state`] keeps from one call to the next.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct StateQuery {
    barrier: Barrier,
    deadline: Option<Tick>,
}

impl StateQuery {
    /// Whether one that has got no state needs more than a read for it.
    pub(crate) fn awaits_write(&self, store: &Store, of: StreamId) -> bool {
        self.barrier.0.is_none_or(|pending| !store.is_committed(of, pending))
    }
}

/// Messages as they were at one moment, read in order. While it exists, cleaning gives no segment away that may hold
/// them, unless the disk is full.
#[derive(Debug)]
pub(crate) struct Hold {
    of: StreamId,
    extent: Extent,
    /// Of a stream in memory: the runs with the messages that are left.
    memory: VecDeque<Arc<Loan>>,
    /// What those took in the beginning.
    memory_bytes: usize,
    /// The run that the last message came from.
    near: Option<Arc<DecodedRun>>,
    lease: Arc<Lease>,
}

impl Hold {
    /// The most memory that it can keep from being freed.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.memory_bytes
    }

    /// The number of the message that [`Reader::next_held`] gives next.
    pub(crate) fn next_seq(&mut self) -> Option<u64> {
        self.extent.front().map(|(seq, _)| seq)
    }

    pub(crate) fn skip_below(&mut self, seq: u64) {
        self.extent.skip_upto(seq.saturating_sub(1));
        let next = self.next_seq().unwrap_or(u64::MAX);
        self.memory.drain(..self.memory.partition_point(|loan| loan.run.last_seq < next));
    }
}

/// The segments that one hold reads from.
#[derive(Debug)]
struct Lease {
    segments: BTreeSet<SegmentNo>,
    is_revoked: AtomicBool,
}

/// The leases of a store. Each ends with its hold.
#[derive(Debug, Default)]
pub(in crate::storage::store) struct Leases(Vec<Weak<Lease>>);

impl Leases {
    fn take(&mut self, segments: BTreeSet<SegmentNo>) -> Arc<Lease> {
        let lease = Arc::new(Lease { segments, is_revoked: AtomicBool::new(false) });
        if !lease.segments.is_empty() {
            self.0.push(Arc::downgrade(&lease));
        }
        lease
    }

    fn on(&self, segment: SegmentNo) -> impl Iterator<Item = Arc<Lease>> {
        self.0.iter().filter_map(Weak::upgrade).filter(move |lease| lease.segments.contains(&segment))
    }

    pub(in crate::storage::store) fn keep(&self, segment: SegmentNo) -> bool {
        self.on(segment).any(|lease| !lease.is_revoked.load(Ordering::Relaxed))
    }

    pub(in crate::storage::store) fn revoke(&self, segment: SegmentNo) {
        self.on(segment).for_each(|lease| lease.is_revoked.store(true, Ordering::Relaxed));
    }

    /// Whether any has ended since the last call.
    pub(in crate::storage::store) fn take_ended(&mut self) -> bool {
        let before = self.0.len();
        self.0.retain(|lease| lease.strong_count() > 0);
        self.0.len() < before
    }
}

impl Store {
    /// Whether everything is committed that a client may have known of when it asked: publishes that were acknowledged
    /// early, and removals that no answer waits for. If not, ask again after the next turn.
    pub(crate) fn is_current(&mut self, of: StreamId, barrier: &mut Barrier) -> bool {
        let slot = self.streams.slot(of);
        if slot.is_some_and(|slot| slot.awaits_expiry()) {
            return false;
        }
        let expected = slot.map_or(Pending::NONE, |slot| slot.draft.expected());
        // What is committed stays readable while the disk takes no writes.
        self.has_passed(of, barrier, expected) || self.log.fault().is_some()
    }

    /// The same for a consumer's requests, which depend on publishes alone.
    pub(crate) fn has_acknowledged(&mut self, of: StreamId, barrier: &mut Barrier) -> bool {
        let is_early = self.streams.slot(of).is_some_and(|slot| slot.draft.config().durability == Durability::Interval);
        !is_early || self.is_current(of, barrier)
    }

    pub(in crate::storage::store) fn has_passed(
        &mut self,
        of: StreamId,
        barrier: &mut Barrier,
        pending: Pending,
    ) -> bool {
        let pending = *barrier.0.get_or_insert(pending);
        self.writer().expedite_commit(of, pending);
        self.is_committed(of, pending)
    }

    /// Exact numbers of a stream, with all that was decided before the first call with this barrier, and all that the
    /// limits demanded then. `Ok(None)` until that is committed and read for: ask again after the next turn. While it
    /// cannot be read it stays so: it is tried again each second, and told as
    /// [`Notice::ReadFailed`](crate::storage::store::Notice::ReadFailed). While a full disk has no room for
    /// removals, the bytes and subjects of removed messages may still count.
    ///
    /// # Errors
    /// There is no such stream.
    pub fn state_after(&mut self, of: StreamId, barrier: &mut Barrier) -> Result<Option<State>, NotFound> {
        let slot = self.streams.slot(of).ok_or(NotFound)?;
        let is_settled = slot.draft.is_settled() && !slot.doubtful.delays_state();
        let is_decided = barrier.0.is_some() || is_settled || self.commits.is_stalled(&self.log, of);
        let pending = slot.draft.pending();
        if is_decided && !self.has_passed(of, barrier, pending) {
            return Ok(None);
        }
        let state = is_decided.then(|| self.committed_state(of)).flatten();
        if state.is_none() {
            self.wake_stream(of);
        }
        Ok(state)
    }

    /// As [`Store::state_after`], and with exact subjects if that is asked for, unless publishes outrun the reads for what
    /// they push out, or those are in an archive that takes its time: that need never end. Then the bytes and subjects of removed messages still count, and the first time
    /// may be early.
    pub(crate) fn reported_state(
        &mut self,
        now: &Clock,
        of: StreamId,
        with_subjects: bool,
        query: &mut StateQuery,
    ) -> Result<Option<State>, NotFound> {
        let state = self.state_after(of, &mut query.barrier)?;
        let slot = self.streams.existing(of);
        if state.is_some() && (!with_subjects || slot.stream.has_exact_subjects()) {
            return Ok(state);
        }
        let is_late = now.tick() >= *query.deadline.get_or_insert(now.tick() + EXACT_STATE_TIMEOUT_NS);
        let is_outrun = slot.draft.is_outrun() && !slot.doubtful.delays_state();
        let gives_up = is_late && (is_outrun || slot.stream.archived_upto() > 0) || self.awaits_archive(of);
        let pending = slot.draft.pending();
        if !gives_up || !self.has_passed(of, &mut query.barrier, pending) {
            return Ok(None);
        }
        let stream = &self.streams.existing(of).stream;
        let first_time = stream.earliest_time().filter(|_| stream.messages() > 0);
        Ok(Some(State { first_time, ..stream.rough_state() }))
    }

    fn committed_state(&mut self, of: StreamId) -> Option<State> {
        let slot = self.streams.slot(of)?;
        let mut state = slot
            .draft
            .committed_state(&slot.stream)
            .or_else(|| self.commits.is_stalled(&self.log, of).then(|| slot.stream.rough_state()))?;
        if state.messages > 0 && state.first_time.is_none() {
            // A settle does not read for a message that is about to go, and under steady traffic the first one always is.
            self.reader().get(of, state.first_seq, |message| state.first_time = Some(message.time)).ok()?;
            state.first_time?;
        }
        Some(state)
    }

    /// As [`Store::state_after`], for those who change nothing meanwhile.
    ///
    /// # Errors
    /// There is no such stream.
    pub fn state(&mut self, of: StreamId) -> Result<Option<State>, NotFound> {
        self.state_after(of, &mut Barrier::default())
    }
}

impl Reader<'_> {
    /// Hands a message to `take`. [`Got::Later`] if it has to be read first: ask again after the next turn.
    ///
    /// A read that fails is [`Got::Unreadable`] for a second, and begun anew for whoever asks then. One that the device
    /// never answers is [`Got::Later`] for ever, as it cannot be taken back: its memory is the kernel's. How long to
    /// wait for it is up to whoever asks.
    ///
    /// # Errors
    /// There is no such stream.
    pub(crate) fn get(&mut self, of: StreamId, seq: u64, take: impl FnOnce(&Message<'_>)) -> Result<Got, NotFound> {
        let stream = self.streams.stream(of).ok_or(NotFound)?;
        let Lookup::Found { block, .. } = stream.locate(seq) else {
            return Ok(if stream.was_damaged(seq) { Got::Unreadable(ReadError::Damaged(seq)) } else { Got::Nothing });
        };
        // Behind a slow link, reading ahead in the archive would cost a get more time than its client waits.
        let slot = self.streams.slot(of).filter(|_| seq > stream.archived_upto());
        let pattern = Pattern::of_step(slot.map_or(u64::MAX, |slot| slot.got.abs_diff(seq)));
        // Each read has a buffer, and more than the cache can keep would have to be read again.
        if self.reads.get_reads.bytes >= GET_READS_BYTES_MIN.max(self.cache.figures().limit / 2)
            && block.position.is_some_and(|position| !self.cache.holds(position))
            && self.cache.run(of, seq).is_none()
        {
            return Ok(Got::Later);
        }
        let asked = self.agenda.requests.len();
        let fetched = self.fetch_as(pattern, of, seq, block.position, None, Wake::Stream(of));
        self.reads.get_reads.begun(&self.agenda.requests[asked..]);
        if let (Fetched::Run(_), Some(slot)) = (&fetched, self.streams.slot_mut(of)) {
            slot.got = seq;
        }
        Ok(hand_over(&fetched, seq, take))
    }

    /// The number from which on all messages up to `seq`, which is damaged, are known to be so.
    pub(crate) fn first_damaged(&mut self, of: StreamId, seq: u64) -> u64 {
        let first = self.streams.stream(of).map(|stream| stream.next(stream.first_of_entry(seq)));
        let Some(Lookup::Found { seq: first, block }) = first else { return seq };
        let fetched = self.fetch_as(Pattern::Point, of, first, block.position, None, Wake::Stream(of));
        if matches!(fetched, Fetched::Lost(Some(last)) if last >= seq) { first.min(seq) } else { seq }
    }

    /// Holds these messages of a stream, which are ascending, as far as they are there. The reader stops once it has had
    /// `bytes_max` of subjects, headers and payloads.
    pub(crate) fn hold(&mut self, of: StreamId, seqs: &[u64], bytes_max: u64) -> Option<Hold> {
        let stream = self.streams.stream(of)?;
        let segments = seqs.iter().flat_map(|seq| stream.segments_of(*seq)).collect();
        self.hold_extent(of, stream.extent_of(seqs.iter().copied()), segments, bytes_max)
    }

    /// Holds the messages of a stream that come after `seq`.
    pub(crate) fn hold_after(&mut self, of: StreamId, seq: u64) -> Option<Hold> {
        let stream = self.streams.stream(of)?;
        self.hold_extent(
            of,
            stream.extent(seq + 1..=u64::MAX),
            stream.occupied().map(|(segment, _)| segment).collect(),
            u64::MAX,
        )
    }

    /// Holds those of a short range, and no other segments.
    pub(in crate::storage::store) fn hold_within(&mut self, of: StreamId, seqs: RangeInclusive<u64>) -> Option<Hold> {
        let stream = self.streams.stream(of)?;
        let logged = (*seqs.start()).max(stream.archived_upto() + 1)..=*seqs.end();
        let segments = if logged.is_empty() { BTreeSet::new() } else { stream.segments_in(logged).collect() };
        self.hold_extent(of, stream.extent(seqs), segments, u64::MAX)
    }

    /// Holds those in the log that have gone, and are still to be accounted for.
    pub(in crate::storage::store) fn hold_owed(&mut self, of: StreamId) -> Option<Hold> {
        let stream = self.streams.stream(of)?;
        self.hold_extent(of, stream.extent_of_owed(), stream.occupied().map(|(segment, _)| segment).collect(), 0)
    }

    fn hold_extent(
        &mut self,
        of: StreamId,
        extent: Extent,
        segments: BTreeSet<SegmentNo>,
        bytes_max: u64,
    ) -> Option<Hold> {
        let slot = self.streams.slot_mut(of)?;
        let in_memory = slot.stream.config().is_memory().then(|| extent.seqs()).into_iter().flatten();
        let memory = slot.memory.hold(in_memory, bytes_max, &self.reads.lent);
        let memory_bytes = memory.iter().map(|loan| loan.bytes()).sum();
        Some(Hold { of, extent, memory, memory_bytes, near: None, lease: self.reads.leases.take(segments) })
    }

    /// Hands the next message of a hold to `take`, as [`Store::get`] does. [`Got::Nothing`] at the end.
    ///
    /// # Errors
    /// The stream has been deleted.
    pub(crate) fn next_held(&mut self, hold: &mut Hold, take: impl FnOnce(&Message<'_>)) -> Result<Got, NotFound> {
        self.streams.slot(hold.of).ok_or(NotFound)?;
        let Some((seq, position)) = hold.extent.front() else { return Ok(Got::Nothing) };
        let near = hold.near.clone().filter(|run| run.find(seq).is_some());
        let fetched = match near.or_else(|| hold.memory.pop_front().map(|loan| Arc::clone(&loan.run))) {
            Some(run) => Fetched::Run(run),
            None if hold.lease.is_revoked.load(Ordering::Relaxed) => return Ok(Got::Unreadable(ReadError::Evicted)),
            None => match hold.extent.object_of(seq) {
                Some(object) => self.fetch_archived(Pattern::InOrder, hold.of, seq, &object, Wake::Stream(hold.of)),
                None => {
                    // It may have been repaired since it was held.
                    let position = self.streams.stream(hold.of).and_then(|stream| stream.place_of(seq)).or(position);
                    self.fetch(hold.of, seq, position, hold.near.as_ref(), Wake::Stream(hold.of))
                }
            },
        };
        let got = hand_over(&fetched, seq, take);
        if let (Got::Message, Fetched::Run(run)) = (got, fetched) {
            hold.extent.advance();
            hold.near = Some(run);
        }
        Ok(got)
    }
}

impl Reads {
    /// The memory of messages that streams in memory no longer have, and [holds](Hold) still do.
    pub(crate) fn held_bytes(&self) -> usize {
        self.lent.get()
    }
}

fn hand_over(fetched: &Fetched, seq: u64, take: impl FnOnce(&Message<'_>)) -> Got {
    match fetched {
        Fetched::Run(run) => run.find(seq).map_or(Got::Unreadable(ReadError::Damaged(seq)), |(message, _)| {
            take(&message);
            Got::Message
        }),
        Fetched::Wait(failure) => failure.map_or(Got::Later, Got::Unreadable),
        Fetched::Lost(_) => Got::Unreadable(ReadError::Damaged(seq)),
    }
}
