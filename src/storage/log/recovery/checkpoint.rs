//! Third step: the latest checkpoint that can be used, and its snapshots.

use std::collections::{BTreeSet, HashMap};

use bytes::Bytes;

use super::find_end::LastSegment;
use super::scan::{Depth, Step};
use super::{Files, Opening, Repair, Visitor, scan};
use crate::storage::log::aligned::AlignedBuf;
use crate::storage::log::checkpoint::{Checkpoint, CheckpointEnd, parse_chunk};
use crate::storage::log::format::batch::{Expect, parse, parse_index};
use crate::storage::log::format::flaw::{Defect, Flaw};
use crate::storage::log::format::run::Kind;
use crate::storage::log::ids::{BLOCK_BYTES, Position, SegmentNo, StreamId};
use crate::storage::log::segments::Spare;

/// What is read at first of a batch whose end is not known.
const BATCH_READ_BYTES: usize = 1 << 20;
/// Batches with snapshots that lie within so many bytes are read together.
const SNAPSHOT_READ_BYTES: u32 = 2 << 20;

const SNAPSHOT_DAMAGED: &str = "a snapshot is damaged";
const PART_MISSING: &str = "a part of a snapshot is missing";

/// The latest checkpoint, the one before it, and the bytes of the latest's snapshots.
pub(super) type KnownCheckpoints = (Checkpoint, Option<Checkpoint>, u64);

/// What the latest usable checkpoint says, and where it is.
type Restored = (CheckpointEnd, KnownCheckpoints);

impl<F: Files> Opening<'_, F> {
    /// Reads the latest checkpoint that can be used and tells its snapshots.
    pub(super) fn restore(&mut self, end: &LastSegment, visitor: &mut impl Visitor) -> Option<Restored> {
        let mut position = end.checkpoint?;
        loop {
            match self.try_checkpoint(position, visitor) {
                Ok((content, bytes)) => {
                    let checkpoint = Checkpoint { end: position, floor: content.floor.unwrap_or(position) };
                    let previous = content.previous.and_then(|previous| {
                        let content = self.checkpoint_at(previous).ok()?;
                        Some(Checkpoint { end: previous, floor: content.floor? })
                    });
                    return Some((content, (checkpoint, previous, bytes)));
                }
                Err((at, reason)) => {
                    let slot = self.segments.get(&at.segment()).map(|found| found.slot);
                    self.repairs.push(Repair::DamagedCheckpoint { at, slot, reason });
                    visitor.reset();
                    let Some(previous) = self.checkpoint_before(position) else {
                        self.repairs.push(Repair::NoCheckpoint);
                        return None;
                    };
                    position = previous;
                }
            }
        }
    }

    /// The checkpoint that was the latest when the one at `position` was written.
    pub(super) fn checkpoint_before(&mut self, position: Position) -> Option<Position> {
        // The batch at `position` may be damaged, and the first of its segment.
        for (_, found) in self.segments.range(..=position.segment()).rev() {
            let plan = self.plan(found, Depth::Indexes);
            let mut last = None;
            scan(self.files, found.slot, &plan, |step| {
                if let Step::Batch(batch) = step
                    && batch.head().position <= position
                {
                    last = Some(batch.head().checkpoint);
                }
            });
            if let Some(named) = last {
                return named.filter(|checkpoint| *checkpoint < position);
            }
        }
        None
    }

    pub(super) fn checkpoint_at(&mut self, mut position: Position) -> Result<CheckpointEnd, &'static str> {
        const DAMAGED: &str = "its end is damaged";
        let mut parts = Chunks::default();
        let mut next = None;
        let mut bytes = self.batch_at(position, BATCH_READ_BYTES)?;
        loop {
            let expect = Expect { log: self.log, store_tag: self.store.tag(), position, next };
            let batch = parse(&bytes, &expect).map_err(|_| DAMAGED)?;
            for run in batch.runs().filter(|run| run.entry.kind == Kind::CheckpointEnd) {
                for record in run.control_records().map_err(|_| DAMAGED)? {
                    parts.add(record.map_err(|_| DAMAGED)?, DAMAGED)?;
                }
            }
            match parts.expected {
                0 => return Err("its end is not there"),
                expected if expected == parts.found => return CheckpointEnd::decode(&parts.data).ok_or(DAMAGED),
                _ => {}
            }
            // The others are in the batches behind it.
            next = Some(batch.next());
            let behind = Position::new(position.segment(), position.offset() + batch.bytes());
            (position, bytes) = match self.batch_at(behind, BATCH_READ_BYTES) {
                Ok(bytes) => (behind, bytes),
                Err(_) => {
                    let (after, _) =
                        self.segments.range(SegmentNo(position.segment().0 + 1)..).next().ok_or(DAMAGED)?;
                    let first = Position::new(*after, BLOCK_BYTES as u32);
                    (first, self.batch_at(first, BATCH_READ_BYTES)?)
                }
            };
        }
    }

    /// Reads a checkpoint and tells its snapshots. If that fails: in which batch, and why.
    fn try_checkpoint(
        &mut self,
        position: Position,
        visitor: &mut impl Visitor,
    ) -> Result<(CheckpointEnd, u64), (Position, &'static str)> {
        let content = self.checkpoint_at(position).map_err(|reason| (position, reason))?;
        let positions = content.snapshots.iter().flat_map(|(_, chunks)| chunks).copied().collect();
        let mut total = 0;
        // Snapshots lie one behind the other: many in each batch.
        let (mut at, mut batch, mut read) = (None, HashMap::new(), None);
        for (stream, chunks) in &content.snapshots {
            let mut parts = Chunks::default();
            for chunk in chunks {
                if at != Some(*chunk) {
                    batch = self.chunks_at(*chunk, &positions, &mut read).map_err(|reason| (*chunk, reason))?;
                    at = Some(*chunk);
                }
                for chunk_of in batch.remove(stream).unwrap_or_default() {
                    parts.add(&chunk_of, SNAPSHOT_DAMAGED).map_err(|reason| (*chunk, reason))?;
                }
            }
            if parts.found == 0 || parts.found != parts.expected {
                return Err((position, PART_MISSING));
            }
            total += parts.data.len() as u64;
            visitor.snapshot(*stream, parts.data).map_err(|reason| (position, reason))?;
        }
        Ok((content, total))
    }

    /// The chunks of snapshots that lie in one batch, in order. A damaged one is empty. `positions` are those of all
    /// such batches. `read` is the last read and where it began: it often holds the next batches too.
    fn chunks_at(
        &mut self,
        at: Position,
        positions: &BTreeSet<Position>,
        read: &mut Option<(Position, Bytes)>,
    ) -> Result<HashMap<StreamId, Vec<Bytes>>, &'static str> {
        let expect = Expect { log: self.log, store_tag: self.store.tag(), position: at, next: None };
        let held = read.as_ref().filter(|(from, _)| from.segment() == at.segment());
        let held = held.and_then(|(from, bytes)| {
            let rest = bytes.get(at.offset().checked_sub(from.offset())? as usize..)?;
            Some((bytes, parse(rest, &expect).ok()?))
        });
        let (bytes, batch) = match held {
            Some(held) => held,
            None => {
                let (_, bytes) = read.insert((at, Bytes::from_owner(self.batch_at(at, read_bytes(at, positions))?)));
                (&*bytes, parse(bytes, &expect).map_err(|_| SNAPSHOT_DAMAGED)?)
            }
        };
        let mut chunks = HashMap::<_, Vec<_>>::new();
        for run in batch.runs().filter(|run| run.entry.kind == Kind::Snapshot) {
            let Some(stream) = run.entry.stream else { continue };
            let of_stream = chunks.entry(stream).or_default();
            match run.control_records() {
                Ok(records) => of_stream.extend(records.map(|record| bytes.slice_ref(record.unwrap_or_default()))),
                Err(_) => of_stream.push(Bytes::new()),
            }
        }
        Ok(chunks)
    }

    /// The batch at `position`, whole, and what follows it within `ahead` bytes.
    fn batch_at(&mut self, position: Position, ahead: usize) -> Result<AlignedBuf, &'static str> {
        const MISSING: &str = "a segment is missing";
        const UNREADABLE: &str = "a file cannot be read";
        let found = *self.segments.get(&position.segment()).ok_or(MISSING)?;
        let first = self.files.read(found.slot, position.offset(), ahead).map_err(|_| UNREADABLE)?;
        let expect = Expect { log: self.log, store_tag: self.store.tag(), position, next: None };
        let bytes = match parse_index(&first, &expect) {
            Ok(batch) => batch.bytes() as usize,
            Err(Flaw { defect: Defect::Short { needed, .. }, .. }) => needed as usize,
            Err(_) => return Err("a batch is damaged"),
        };
        if bytes <= first.len() {
            return Ok(first);
        }
        self.files.read(found.slot, position.offset(), bytes).map_err(|_| UNREADABLE)
    }

    /// Segments that were not in use any more at the latest checkpoint, nor may be needed by the one before it: their
    /// files serve others, or were about to.
    pub(super) fn drop_recycled(&mut self, content: Option<&CheckpointEnd>, checkpoints: Option<&KnownCheckpoints>) {
        let (Some(content), Some((last, Some(previous), _))) = (content, checkpoints) else { return };
        let floor = last.floor.min(previous.floor).segment();
        let numbers = self.segments.range(..floor).map(|(no, _)| *no).collect::<Vec<_>>();
        for no in numbers.into_iter().filter(|no| !content.lists(*no)) {
            if let Some(found) = self.segments.remove(&no) {
                self.spare.push(Spare { slot: found.slot, bytes: found.file_bytes });
            }
        }
    }
}

/// How much to read for the batch at `at`. The read ends where one of `positions` begins: a batch that it cut would be
/// read twice.
fn read_bytes(at: Position, positions: &BTreeSet<Position>) -> usize {
    let reach = Position::new(at.segment(), at.offset().saturating_add(SNAPSHOT_READ_BYTES));
    let end = positions.range(at..=reach).next_back().filter(|end| **end > at);
    end.map_or(BATCH_READ_BYTES, |end| ((end.offset() - at.offset()) as usize).next_multiple_of(BLOCK_BYTES))
}

/// What was found of a snapshot, or of the end of a checkpoint: the chunks so far, and how many there are.
#[derive(Default)]
struct Chunks {
    data: Vec<u8>,
    found: u64,
    expected: u64,
}

impl Chunks {
    fn add(&mut self, chunk: &[u8], damaged: &'static str) -> Result<(), &'static str> {
        let (index, count, share) = parse_chunk(chunk).ok_or(damaged)?;
        // A batch may hold the end of an earlier one too.
        if index == 0 {
            *self = Self { data: Vec::new(), found: 0, expected: count };
        }
        if index != self.found || count != self.expected {
            return Err(PART_MISSING);
        }
        self.found += 1;
        self.data.extend_from_slice(share);
        Ok(())
    }
}
