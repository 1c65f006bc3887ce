//! The window: runs of a segment that are gathered in memory, and leave it stream by stream.

use std::collections::BTreeMap;

use crate::storage::log::format::codec::Compressor;
use crate::storage::log::{Position, RUN_BYTES, RunEntry, StreamId};

/// Memory of a full window. The larger it is, the more of each stream comes to lie side by side.
pub(super) const WINDOW_BYTES: usize = 8 << 20;
/// Memory of a run in it, beside its content.
pub(super) const RUN_MEMORY_BYTES: usize = 256;
/// A sample has to shrink by one part in so many.
const SAMPLE_PARTS: usize = 8;

/// A run's stream, its first number, and its place in the segment.
pub(super) type Key = (StreamId, u64, u32);

/// A run as it was on disk. Which of its messages are needed is asked when it leaves.
#[derive(Debug)]
pub(super) struct Gathered {
    pub(super) entry: RunEntry,
    /// The batch it lies in.
    pub(super) position: Position,
    /// Its verified bytes.
    pub(super) stored: Box<[u8]>,
    /// Messages below this number have left.
    pub(super) from: u64,
}

#[derive(Debug, Default)]
pub(super) struct Window {
    runs: BTreeMap<Key, Gathered>,
    bytes: usize,
}

impl Window {
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn insert(&mut self, of: StreamId, entry: RunEntry, position: Position, stored: &[u8]) {
        self.bytes += RUN_MEMORY_BYTES + stored.len();
        let run = Gathered { entry, position, stored: stored.into(), from: entry.first_seq };
        self.runs.insert((of, entry.first_seq, entry.offset), run);
    }

    /// The runs in the order in which they leave.
    pub(super) fn runs(&self) -> impl Iterator<Item = (Key, &Gathered)> {
        self.runs.iter().map(|(key, run)| (*key, run))
    }

    /// So many runs have left, and the messages of the next one below `from`.
    pub(super) fn advance(&mut self, runs: usize, from: u64) {
        for (_, run) in std::iter::from_fn(|| self.runs.pop_first()).take(runs) {
            self.bytes -= RUN_MEMORY_BYTES + run.stored.len();
        }
        if let Some(mut next) = self.runs.first_entry() {
            next.get_mut().from = next.get().from.max(from);
        }
    }

    /// Whether its runs, which are plain, shrink enough when they are compressed. Those that were moved before are tried
    /// as they are, since moving them again may not make them longer: so no copy leaves a sample that asks for another.
    pub(super) fn is_compressible(&self, compressor: &mut Compressor) -> bool {
        let (mut plain, mut saved, mut joined) = (0, 0, Vec::new());
        let mut runs = self.runs().peekable();
        while let Some(((of, ..), run)) = runs.next() {
            joined.extend_from_slice(&run.stored);
            let is_joined = |((next, ..), other): &(Key, &Gathered)| {
                *next == of && run.entry.birth.or(other.entry.birth).is_none() && joined.len() < RUN_BYTES
            };
            if !runs.peek().is_some_and(is_joined) {
                plain += joined.len();
                saved += compressor.compress(&joined).map_or(0, |compressed| joined.len() - compressed.len());
                joined.clear();
            }
        }
        saved > plain / SAMPLE_PARTS
    }
}
