//! Only a few streams of a log read for their removals at a time, and the others wait in line.
//!
//! Each of them holds what is read for it and the accounts that it has decided, a few megabytes that no cache limits. Hundreds may
//! have such work at once: after a start, or when their limits are lowered together.
//!
//! The stream with the least [load](crate::storage::stream::Draft::read_load) goes first, so a quiet one does not wait behind all the
//! busy ones.

use std::collections::{BTreeMap, BTreeSet};

use crate::base::clock::Tick;
use crate::storage::log::StreamId;
use crate::storage::store::streams::Streams;

/// There is a lane for each so many bytes that the cache may hold, within bounds.
const LANE_BYTES: usize = 4 << 20;
const LANES_MIN: usize = if cfg!(test) { 2 } else { 8 };
const LANES_MAX: usize = 64;
/// A stream gives way to one whose load is so much less. That is about as much as is read ahead for it.
const LEAD_BLOCKS: u64 = 16;
/// A stream that gets no block for so long loses its lane: its read may fail, or wait for another server.
const BLOCK_TIMEOUT_NS: i64 = 2_000_000_000;

/// See the module.
#[derive(Debug, Default)]
pub(in crate::storage::store) struct Lanes {
    taken: Vec<Lane>,
    /// By their loads.
    line: BTreeSet<(u64, StreamId)>,
    /// Those of `line`, by stream.
    waiting: BTreeMap<StreamId, u64>,
}

#[derive(Debug)]
struct Lane {
    of: StreamId,
    timeout: Tick,
}

impl Lanes {
    /// Whether a stream may read now. If not, it is woken when it may.
    pub(super) fn enter(&mut self, now: Tick, of: StreamId, load: u64, cache_bytes: usize) -> bool {
        if self.taken.iter().any(|lane| lane.of == of) {
            return true;
        }
        let is_free = self.line.is_empty() && self.has_free(cache_bytes);
        if is_free {
            self.take(now, of);
        } else {
            self.waiting.insert(of, load).into_iter().for_each(|before| _ = self.line.remove(&(before, of)));
            self.line.insert((load, of));
        }
        is_free
    }

    /// A stream has got a block. Returns whether it should give way.
    pub(super) fn note_block(&mut self, now: Tick, of: StreamId, load: u64) -> bool {
        let Some(lane) = self.taken.iter_mut().find(|lane| lane.of == of) else { return false };
        lane.timeout = now + BLOCK_TIMEOUT_NS;
        self.line.first().is_some_and(|(least, _)| load.saturating_sub(*least) >= LEAD_BLOCKS)
    }

    pub(super) fn leave(&mut self, of: StreamId) {
        self.taken.retain(|lane| lane.of != of);
    }

    /// Gives the lanes that have become free to those who wait.
    pub(in crate::storage::store) fn hand_on(&mut self, now: Tick, streams: &mut Streams, cache_bytes: usize) {
        if self.line.is_empty() {
            return;
        }
        self.taken.retain(|lane| now < lane.timeout && streams.slot(lane.of).is_some());
        while self.has_free(cache_bytes)
            && let Some((_, of)) = self.line.pop_first()
        {
            self.waiting.remove(&of);
            if streams.slot(of).is_some() {
                self.take(now, of);
                streams.wake(of);
            }
        }
    }

    /// When a lane is taken from its stream for one that waits.
    pub(in crate::storage::store) fn deadline(&self) -> Option<Tick> {
        self.line.first().and(self.taken.iter().map(|lane| lane.timeout).min())
    }

    fn has_free(&self, cache_bytes: usize) -> bool {
        self.taken.len() < (cache_bytes / LANE_BYTES).clamp(LANES_MIN, LANES_MAX)
    }

    fn take(&mut self, now: Tick, of: StreamId) {
        self.taken.push(Lane { of, timeout: now + BLOCK_TIMEOUT_NS });
    }
}
