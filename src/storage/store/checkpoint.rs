//! Checkpoints, and a clean stop, which ends with one.
//!
//! A snapshot holds its stream as that was when its first chunk was appended. Ids and subjects are encoded over many turns
//! ([`Options::snapshot_step_bytes`](super::Options::snapshot_step_bytes)), no faster than the disk takes them; all else
//! in the first one.

use std::collections::VecDeque;

use super::agenda::Agenda;
use super::commits::{Commits, Writer};
use super::key_values::KeyValues;
use super::{Access, Store, StreamSlot, encode_meta};
use crate::base::clock::{Clock, Tick};
use crate::storage::log::checkpoint::CHUNK_BYTES;
use crate::storage::log::format::varint;
use crate::storage::log::{Cutter, Kind, Log, Pending, SpaceClass, StreamId, Urgency};
use crate::storage::stream::{Remainder, Stream};

/// Bytes of snapshots that are appended in a row. More come when the disk has begun to take them: what is published meanwhile
/// waits behind them.
const SNAPSHOT_SLICE: usize = 2 * CHUNK_BYTES;

/// Least time between two measurements of a checkpoint that does not fit.
const MEASUREMENT_PAUSE_NS: i64 = 1_000_000_000;
/// The same for each of its bytes, so that measuring takes a small share of the core.
const MEASUREMENT_PAUSE_NS_PER_BYTE: i64 = 50;

/// What a snapshot is of.
pub(super) const OF_STREAM: u8 = 1;
pub(super) const OF_SET: u8 = 2;
pub(super) const OF_REPLICA: u8 = 3;
pub(super) const OF_REPLICA_IN_MEMORY: u8 = 4;

/// The checkpoints of a store, of which one is written at a time.
#[derive(Debug)]
pub(crate) struct Checkpoints {
    current: Option<Snapshots>,
    /// See [`Options::snapshot_step_bytes`](super::Options::snapshot_step_bytes).
    step_bytes: usize,
    /// Earliest time at which a checkpoint that does not fit is measured again.
    next_measurement: Tick,
    stopping: Stopping,
}

/// Writes a turn's share of a checkpoint.
pub(super) struct Checkpointer<'a> {
    checkpoints: &'a mut Checkpoints,
    writer: Writer<'a>,
    key_values: &'a KeyValues,
    agenda: &'a mut Agenda,
    is_reclaiming: bool,
    is_memory_short: bool,
    was_damaged: bool,
}

/// A checkpoint that is being written.
#[derive(Debug)]
struct Snapshots {
    /// What is left to take snapshots of.
    left: VecDeque<StreamId>,
    current: Option<Snapshot>,
    /// The beginning of the last slice: the next one comes when that is flushed.
    after: Pending,
    /// Bytes of that slice so far.
    slice_bytes: usize,
    /// It is that of a clean stop: it holds what consumers had to say then.
    is_last: bool,
}

/// A snapshot that is being appended.
#[derive(Debug)]
struct Snapshot {
    of: StreamId,
    cutter: Cutter,
    /// What follows the subjects of a stream, until those are encoded.
    behind: Option<Vec<u8>>,
    /// The stream, if it was deleted meanwhile: a checkpoint with half a snapshot could not be read.
    deleted: Option<Stream>,
}

/// How far a clean stop has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stopping {
    No,
    /// Everything is recorded, and a last checkpoint under way.
    Checkpoint,
    /// All of that is appended. Recovery finds a checkpoint only if a later batch names it.
    Mark,
    /// That batch is appended too.
    Done,
}

impl Stopping {
    /// Whether more of a checkpoint is appended without waiting for the disk. That takes more space, as only one of its
    /// batches may fit into a small segment. It goes no further than the files that are ready: another program may have
    /// filled the disk since the log last heard of its free space, and what is appended cannot be taken back.
    fn hurries_checkpoint(self, log: &Log) -> bool {
        self != Self::No && log.has_space_for(SpaceClass::HurriedCheckpoint)
    }
}

impl Checkpoints {
    pub(super) fn new(step_bytes: usize) -> Self {
        Self { current: None, step_bytes: step_bytes.max(1), next_measurement: Tick::MIN, stopping: Stopping::No }
    }

    pub(super) fn is_stopping(&self) -> bool {
        self.stopping != Stopping::No
    }

    /// Takes a stream that was deleted, in case its snapshot still needs it.
    pub(super) fn keep_for_snapshot(&mut self, stream: Stream) {
        let current = self.current.as_mut().and_then(|snapshots| snapshots.current.as_mut());
        if let Some(current) = current.filter(|current| current.of == stream.stream_id() && current.behind.is_some()) {
            current.deleted = Some(stream);
        }
    }

    /// The stream whose subjects are being encoded.
    #[cfg(test)]
    pub(crate) fn snapshot_under_way(&self) -> Option<StreamId> {
        let current = self.current.as_ref()?.current.as_ref()?;
        current.behind.is_some().then_some(current.of)
    }

    /// Whether a checkpoint has something to append now.
    pub(super) fn goes_on(&self, log: &Log, commits: &Commits) -> bool {
        let Some(snapshots) = &self.current else { return false };
        let is_taken = commits.proof().is_some_and(|proof| proof.covers(snapshots.after));
        snapshots.slice_bytes < SNAPSHOT_SLICE || is_taken || self.stopping.hurries_checkpoint(log)
    }
}

impl Store {
    pub(super) fn checkpointer(&mut self) -> Checkpointer<'_> {
        let is_reclaiming = self.cleaner.is_reclaiming(&self.reads, &self.checkpoints);
        let (is_memory_short, was_damaged) = (self.awaiting_memory.is_some(), self.repairs.was_damaged);
        let Self { checkpoints, key_values, agenda, commits, log, streams, replicas, scratch, .. } = self;
        let writer = Writer { commits, log, streams, replicas, scratch };
        Checkpointer { checkpoints, writer, key_values, agenda, is_reclaiming, is_memory_short, was_damaged }
    }

    /// Begins a clean stop: appends what consumers have to say and a last checkpoint, so that opening takes no time.
    pub fn stop(&mut self, now: &Clock) {
        let mut content = Vec::new();
        for (of, slot) in self.streams.iter_mut() {
            if slot.stream.config().is_memory() || slot.replica.is_some() {
                continue;
            }
            for (number, entry) in &mut slot.consumers {
                if !entry.consumer.config().memory {
                    content.clear();
                    content.extend_from_slice(&super::head(*number, super::DELTA));
                    entry.consumer.date_waits_by(Some(now));
                    entry.consumer.stop(&mut content);
                    self.log.control(now, Some(*of), Kind::Consumer, &content, Urgency::Now);
                }
            }
        }
        self.checkpoints.stopping =
            if self.commits.access() == Access::ReadWrite { Stopping::Checkpoint } else { Stopping::Done };
    }

    /// Whether a stop that was begun is complete.
    #[must_use]
    pub fn is_stopped(&self) -> bool {
        let Self { checkpoints, log, .. } = self;
        checkpoints.stopping == Stopping::Done && !log.is_checkpointing() && log.is_at_rest() && log.is_noted()
    }
}

impl Checkpointer<'_> {
    /// Goes on with a checkpoint, or begins one that is due.
    pub(super) fn go_on(&mut self, now: &Clock) {
        self.watch_size();
        self.mark_stop(now);
        if self.checkpoints.current.is_none() {
            let (stopping, log) = (self.checkpoints.stopping, &*self.writer.log);
            let is_last = stopping == Stopping::Checkpoint;
            let is_due = || log.checkpoint_due() && !(self.is_reclaiming && log.wants_more_retired());
            let wanted = is_last || stopping == Stopping::No && is_due();
            // Where the beginning of a transaction lies is not told to its stream before its end.
            let between = self.writer.commits.is_within_transaction();
            if !wanted || between || log.is_checkpointing() || log.fault().is_some() {
                return;
            }
            // Whoever stops a damaged store may be about to put a file back. A new checkpoint would give up those of its
            // messages that no stream counts now.
            let is_skipped = is_last && (self.was_damaged || !log.has_space_for(SpaceClass::OptionalCheckpoint));
            if is_skipped || !self.has_space(now) {
                // The next start reads more of the log.
                self.checkpoints.stopping = if is_last { Stopping::Mark } else { stopping };
                return self.mark_stop(now);
            }
            self.writer.log.begin_checkpoint();
            let left = self.checkpointed().collect();
            self.checkpoints.current =
                Some(Snapshots { left, current: None, after: Pending::NONE, slice_bytes: 0, is_last });
        }
        if !self.checkpoints.goes_on(self.writer.log, self.writer.commits) {
            return self.expedite_slice();
        }
        if let Some(snapshots) = self.checkpoints.current.as_mut().filter(|it| it.slice_bytes >= SNAPSHOT_SLICE) {
            snapshots.slice_bytes = 0;
            let own = snapshots.current.as_ref().map_or(0, |current| current.cutter.bytes_left());
            let left = self.writer.log.snapshot_bytes_left().max(own as u64);
            if !self.writer.log.has_space_for(SpaceClass::Snapshots(left)) {
                if let Some(slot) = snapshots.current.as_ref().and_then(|it| self.writer.streams.slot_mut(it.of)) {
                    slot.stream.abandon_snapshot();
                }
                self.writer.log.abandon_checkpoint(left);
                self.checkpoints.current = None;
                // A stop goes on with the next turn.
                self.writer.streams.arm_cleaner(now.tick());
                return;
            }
        }
        if !self.append_snapshots(now) {
            return self.expedite_slice();
        }
        let is_last = self.checkpoints.current.take().is_some_and(|snapshots| snapshots.is_last);
        let urgency = if self.checkpoints.stopping == Stopping::No { Urgency::RideAlong } else { Urgency::Now };
        if is_last {
            self.checkpoints.stopping = Stopping::Mark;
        }
        self.writer.log.end_checkpoint(now, urgency);
        self.agenda.is_cleaner_awake = true;
    }

    /// Does a turn's share of the snapshots. Returns whether all are appended.
    fn append_snapshots(&mut self, now: &Clock) -> bool {
        let Checkpoints { step_bytes, stopping, .. } = *self.checkpoints;
        let mut budget = step_bytes;
        loop {
            if budget == 0 {
                if !stopping.hurries_checkpoint(self.writer.log) {
                    return false;
                }
                budget = step_bytes;
            }
            let snapshots = self.checkpoints.current.as_mut().expect("a checkpoint is under way");
            let Some(current) = &mut snapshots.current else {
                let Some(of) = snapshots.left.pop_front() else { return true };
                // It may have ended meanwhile.
                let (snapshot, remainder) = self.frame_snapshot(of).unzip();
                if let Some((slot, remainder)) = self.writer.streams.slot_mut(of).zip(remainder.flatten()) {
                    slot.stream.begin_snapshot(remainder);
                    self.writer.log.snapshot_holds_unapplied(slot.unapplied_bytes());
                }
                self.checkpoints.current.as_mut().expect("a checkpoint is under way").current = snapshot;
                continue;
            };
            let of = current.of;
            if let Some((behind, out)) = current.behind.as_mut().zip(current.cutter.input()) {
                let stream = self.writer.streams.slot_mut(of).map(|slot| &mut slot.stream).or(current.deleted.as_mut());
                if stream.expect("a deleted stream stays for its snapshot").continue_snapshot(out, &mut budget) {
                    out.append(behind);
                    (current.behind, current.deleted) = (None, None);
                    assert!(current.cutter.has_all(), "the snapshot of {of:?} has another size than it has announced");
                }
            }
            while let Some(chunk) = current.cutter.next_chunk() {
                let pending = self.writer.log.snapshot(now, of, &chunk);
                if snapshots.slice_bytes == 0 {
                    snapshots.after = pending;
                }
                snapshots.slice_bytes += chunk.len();
                if snapshots.slice_bytes >= SNAPSHOT_SLICE && !stopping.hurries_checkpoint(self.writer.log) {
                    return false;
                }
            }
            if current.behind.is_none() {
                snapshots.current = None;
                self.writer.checkpoint_candidates(now, of);
            }
        }
    }

    fn mark_stop(&mut self, now: &Clock) {
        if self.checkpoints.stopping == Stopping::Mark && !self.writer.log.is_checkpointing() {
            self.writer.log.mark(now);
            self.checkpoints.stopping = Stopping::Done;
        }
    }

    /// During a stop no later commit comes that a slice could ride along with. While space or memory is short none may come either,
    /// as publishes are refused, and the subjects of a stream that was purged or deleted stay until its snapshot ends.
    fn expedite_slice(&mut self) {
        let is_urgent = self.checkpoints.stopping != Stopping::No || self.is_memory_short || self.writer.log.is_full();
        if let Some(snapshots) = self.checkpoints.current.as_ref().filter(|_| is_urgent) {
            self.writer.log.expedite(snapshots.after);
        }
    }

    /// The streams and sets that a checkpoint holds.
    fn checkpointed(&self) -> impl Iterator<Item = StreamId> {
        let streams = self.writer.streams.iter().filter(|(_, slot)| !slot.is_unrecorded()).map(|(of, _)| *of);
        streams.chain(self.key_values.sets())
    }

    /// Tells the log how large a checkpoint would be, if space is short and it may have grown.
    fn watch_size(&mut self) {
        self.writer.log.set_unapplied_bytes(self.writer.replicas.unapplied_bytes);
        if self.checkpoints.current.is_none() && self.writer.log.checkpoint_may_have_outgrown() {
            self.measure();
        }
    }

    fn measure(&mut self) -> u64 {
        let unapplied = self.writer.replicas.unapplied_bytes;
        debug_assert_eq!(unapplied, self.writer.streams.slots().map(|slot| slot.unapplied_bytes()).sum::<u64>());
        let all = self.checkpointed().collect::<Vec<_>>();
        let snapshots = all.into_iter().filter_map(|of| self.frame_snapshot(of));
        let bytes = snapshots.map(|(snapshot, _)| snapshot.cutter.bytes_left() as u64).sum::<u64>();
        self.writer.log.set_checkpoint_size(bytes - unapplied);
        bytes
    }

    /// Whether the next checkpoint fits. If not, deletes may have made it smaller: that is looked at from time to time.
    fn has_space(&mut self, now: &Clock) -> bool {
        let fits = |log: &Log| log.has_space_for(SpaceClass::Checkpoint);
        if !fits(self.writer.log)
            && self.writer.log.checkpoint_may_have_shrunk()
            && now.tick() >= self.checkpoints.next_measurement
        {
            let bytes = self.measure();
            self.checkpoints.next_measurement =
                now.tick() + MEASUREMENT_PAUSE_NS.max(bytes as i64 * MEASUREMENT_PAUSE_NS_PER_BYTE);
            self.writer.streams.arm_cleaner(self.checkpoints.next_measurement);
        }
        fits(self.writer.log)
    }

    /// The snapshot of a set, or that of a stream without its ids and subjects: configuration, the stream's own, and each
    /// consumer's. `None` if there is no such thing.
    fn frame_snapshot(&mut self, of: StreamId) -> Option<(Snapshot, Option<Remainder>)> {
        if self.key_values.contains(of) {
            let mut whole = vec![OF_SET];
            self.key_values.snapshot(of, &mut whole);
            return Some((Snapshot { of, cutter: Cutter::new(whole, 0), behind: None, deleted: None }, None));
        }
        let StreamSlot { stream, meta, consumers, next_consumer, replica, .. } = self.writer.streams.slot_mut(of)?;
        let (mut before, mut part, mut behind) = (vec![OF_STREAM], Vec::new(), Vec::new());
        match replica {
            Some(replica) => before = replica.snapshot(stream),
            None => varint::put_bytes(&mut before, &encode_meta(stream.config(), meta)),
        }
        if stream.config().is_memory() {
            return Some((Snapshot { of, cutter: Cutter::new(before, 0), behind: None, deleted: None }, None));
        }
        let remainder = stream.frame_snapshot(&mut part, &mut behind);
        varint::put(&mut before, (part.len() + remainder.bytes + behind.len()) as u64);
        before.extend_from_slice(&part);
        if replica.is_none() {
            varint::put(&mut behind, (*next_consumer).into());
        }
        for (number, entry) in consumers.iter_mut().filter(|_| replica.is_none()) {
            if entry.consumer.config().memory {
                continue;
            }
            varint::put(&mut behind, (*number).into());
            varint::put_bytes(&mut behind, &entry.meta);
            part.clear();
            entry.consumer.snapshot(&mut part);
            varint::put_bytes(&mut behind, &part);
        }
        let cutter = Cutter::new(before, remainder.bytes + behind.len());
        Some((Snapshot { of, cutter, behind: Some(behind), deleted: None }, Some(remainder)))
    }
}
