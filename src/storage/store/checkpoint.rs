//! Checkpoints, and a clean stop, which ends with one.

use std::collections::VecDeque;

use super::{Access, Store, StreamSlot, Wake, encode_meta};
use crate::base::clock::Clock;
use crate::storage::log::format::varint;
use crate::storage::log::{Incarnation, Kind, Pending, Urgency, snapshot_chunks};

/// Bytes of snapshots that one turn appends. More come when the disk has begun to take them: what is published meanwhile
/// waits behind them.
const SNAPSHOT_SLICE: usize = 256 << 10;

/// Least time between two measurements of a checkpoint that does not fit.
const MEASUREMENT_PAUSE_NS: i64 = 1_000_000_000;
/// The same for each of its bytes, so that measuring takes a small share of the core.
const MEASUREMENT_PAUSE_NS_PER_BYTE: i64 = 50;

/// What a snapshot is of.
pub(super) const OF_STREAM: u8 = 1;
pub(super) const OF_SET: u8 = 2;

/// A checkpoint that is being written.
#[derive(Debug)]
pub(super) struct Snapshots {
    /// What is left to take snapshots of.
    left: VecDeque<Incarnation>,
    /// Chunks of the last one that are still to be appended.
    chunks: VecDeque<Vec<u8>>,
    of: Option<Incarnation>,
    /// The beginning of the last slice: the next one comes when that is flushed.
    after: Pending,
    /// It is that of a clean stop: it holds what consumers had to say then.
    is_last: bool,
}

/// How far a clean stop has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stopping {
    No,
    /// Everything is recorded, and a last checkpoint under way.
    Checkpoint,
    /// All of that is appended. Recovery finds a checkpoint only if a later batch names it.
    Mark,
    /// That batch is appended too.
    Done,
}

impl Store {
    /// Goes on with a checkpoint, or begins one that is due.
    pub(super) fn go_on_with_checkpoint(&mut self, now: &Clock) {
        self.mark_stop(now);
        if self.checkpoint.is_none() {
            let wanted = match self.stopping {
                Stopping::No => self.log.checkpoint_due(),
                stopping => stopping == Stopping::Checkpoint,
            };
            // Where the beginning of a transaction lies is not told to its stream before its end.
            let between = !self.parts.is_empty();
            if !wanted || between || self.log.is_checkpointing() || self.log.fault().is_some() {
                return;
            }
            let is_last = self.stopping == Stopping::Checkpoint;
            // Whoever stops a damaged store may be about to put a file back. A new checkpoint would give up those of its
            // messages that no stream counts now.
            let is_skipped = is_last && (self.was_damaged || !self.log.can_spare_checkpoint());
            if is_skipped || !self.has_space_for_checkpoint(now) {
                // The next start reads more of the log.
                self.stopping = if is_last { Stopping::Mark } else { self.stopping };
                return self.mark_stop(now);
            }
            self.log.begin_checkpoint();
            let left = self.checkpointed().collect();
            self.checkpoint =
                Some(Snapshots { left, chunks: VecDeque::new(), of: None, after: Pending::NONE, is_last });
        }
        if !self.checkpoint_goes_on() {
            return self.expedite_for_stop();
        }
        if let Some(snapshots) = self.checkpoint.as_ref().filter(|snapshots| !snapshots.after.is_none()) {
            let chunks = snapshots.chunks.iter().map(|chunk| chunk.len() as u64).sum::<u64>();
            let left = self.log.snapshot_bytes_left().max(chunks);
            if !self.log.has_space_for_snapshots(left) {
                self.log.abandon_checkpoint(left);
                self.checkpoint = None;
                // A stop goes on with the next turn.
                self.timers.insert((now.tick(), Wake::Cleaner));
                return;
            }
        }
        let is_patient = !self.hurries_checkpoint();
        let mut bytes = 0;
        let mut snapshot = Vec::new();
        loop {
            let Some(snapshots) = &mut self.checkpoint else { return };
            while let Some((of, chunk)) = snapshots.of.zip(snapshots.chunks.pop_front()) {
                let pending = self.log.snapshot(now, of, &chunk);
                if bytes == 0 {
                    snapshots.after = pending;
                }
                bytes += chunk.len();
                if bytes >= SNAPSHOT_SLICE && is_patient {
                    return self.expedite_for_stop();
                }
            }
            if let Some(of) = snapshots.of.take() {
                self.checkpoint_candidates(now, of);
                continue;
            }
            let Some(of) = snapshots.left.pop_front() else { break };
            if self.snapshot(of, &mut snapshot).is_none() {
                // It has ended meanwhile.
                continue;
            }
            if let Some(snapshots) = &mut self.checkpoint {
                (snapshots.of, snapshots.chunks) = (Some(of), snapshot_chunks(&snapshot).collect());
            }
        }
        let is_last = self.checkpoint.take().is_some_and(|snapshots| snapshots.is_last);
        let urgency = if self.stopping == Stopping::No { Urgency::RideAlong } else { Urgency::Now };
        if is_last {
            self.stopping = Stopping::Mark;
        }
        self.log.end_checkpoint(now, urgency);
        self.cleaner.awake = true;
    }

    fn mark_stop(&mut self, now: &Clock) {
        if self.stopping == Stopping::Mark && !self.log.is_checkpointing() {
            self.log.mark(now);
            self.stopping = Stopping::Done;
        }
    }

    /// During a stop no later commit comes that a slice could ride along with.
    fn expedite_for_stop(&mut self) {
        if let Some(snapshots) = self.checkpoint.as_ref().filter(|_| self.stopping != Stopping::No) {
            self.log.expedite(snapshots.after);
        }
    }

    /// Whether a checkpoint has something to append now.
    pub(super) fn checkpoint_goes_on(&self) -> bool {
        let Some(snapshots) = &self.checkpoint else { return false };
        let is_taken = snapshots.after.is_none() || self.proof.is_some_and(|proof| proof.covers(snapshots.after));
        is_taken || self.hurries_checkpoint()
    }

    /// The streams and sets that a checkpoint holds.
    fn checkpointed(&self) -> impl Iterator<Item = Incarnation> {
        let streams = self.streams.iter().filter(|(_, slot)| !slot.stream.config().is_memory()).map(|(of, _)| *of);
        streams.chain(self.key_values.sets())
    }

    /// Tells the log how large a checkpoint would be, if space is short and it may have grown.
    pub(super) fn watch_checkpoint_size(&mut self) {
        if self.checkpoint.is_none() && self.log.checkpoint_may_have_outgrown() {
            self.measure_checkpoint();
        }
    }

    fn measure_checkpoint(&mut self) -> u64 {
        let (all, mut snapshot) = (self.checkpointed().collect::<Vec<_>>(), Vec::new());
        let bytes = all.into_iter().filter_map(|of| self.snapshot(of, &mut snapshot)).sum::<usize>() as u64;
        self.log.set_checkpoint_size(bytes);
        bytes
    }

    /// Whether the next checkpoint fits. If not, deletes may have made it smaller: that is looked at from time to time.
    fn has_space_for_checkpoint(&mut self, now: &Clock) -> bool {
        let fits = |store: &Self| store.log.has_space_for_snapshots(store.log.snapshot_bytes_left());
        if !fits(self) && self.log.checkpoint_may_have_shrunk() && now.tick() >= self.next_measurement {
            let bytes = self.measure_checkpoint();
            self.next_measurement = now.tick() + MEASUREMENT_PAUSE_NS.max(bytes as i64 * MEASUREMENT_PAUSE_NS_PER_BYTE);
            self.timers.insert((self.next_measurement, Wake::Cleaner));
        }
        fits(self)
    }

    /// Whether the rest of a checkpoint is appended at once. That takes more space, as only one of its batches may fit
    /// into a small segment.
    fn hurries_checkpoint(&self) -> bool {
        self.stopping != Stopping::No && self.log.can_spare_checkpoint()
    }

    /// Puts the snapshot of a stream or a set into `out`, and returns its size. `None` if there is no such thing.
    fn snapshot(&mut self, of: Incarnation, out: &mut Vec<u8>) -> Option<usize> {
        out.clear();
        if self.key_values.contains(of) {
            out.push(OF_SET);
            self.key_values.snapshot(of, out);
        } else {
            self.snapshot_stream(of, out)?;
        }
        Some(out.len())
    }

    /// A stream with its consumers: configuration, the stream's own, and each consumer's.
    fn snapshot_stream(&mut self, of: Incarnation, out: &mut Vec<u8>) -> Option<()> {
        out.push(OF_STREAM);
        let StreamSlot { stream, meta, consumers, next_consumer, .. } = self.streams.get_mut(&of)?.as_mut();
        put_part(out, &encode_meta(stream.config(), meta));
        let mut part = Vec::new();
        stream.snapshot(&mut part);
        put_part(out, &part);
        varint::put(out, (*next_consumer).into());
        for (number, entry) in consumers {
            if entry.consumer.config().memory {
                continue;
            }
            varint::put(out, (*number).into());
            put_part(out, &entry.meta);
            part.clear();
            entry.consumer.snapshot(&mut part);
            put_part(out, &part);
        }
        Some(())
    }

    /// Begins a clean stop: appends what consumers have to say and a last checkpoint, so that opening takes no time.
    pub fn stop(&mut self, now: &Clock) {
        let mut content = Vec::new();
        for (of, slot) in &mut self.streams {
            if slot.stream.config().is_memory() {
                continue;
            }
            for (number, entry) in &mut slot.consumers {
                if !entry.consumer.config().memory {
                    content.clear();
                    content.extend_from_slice(&super::head(*number, super::DELTA));
                    entry.consumer.stop(&mut content);
                    self.log.control(now, Some(*of), Kind::Consumer, &content, Urgency::Now);
                }
            }
        }
        self.stopping = if self.access == Access::ReadWrite { Stopping::Checkpoint } else { Stopping::Done };
    }

    /// Whether a stop that was begun is complete.
    #[must_use]
    pub fn is_stopped(&self) -> bool {
        self.stopping == Stopping::Done && !self.log.is_checkpointing() && self.log.is_at_rest() && self.log.is_noted()
    }
}

fn put_part(out: &mut Vec<u8>, part: &[u8]) {
    varint::put(out, part.len() as u64);
    out.extend_from_slice(part);
}
