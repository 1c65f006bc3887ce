//! Looking at a log without opening it: all its files, from the first byte to the last, for tools.
//!
//! Opening a log reads what came after the latest checkpoint. A survey finds the same files and the same end, and then
//! reads whatever is asked for, so that what has lain there for a long time is looked at too.

use super::find_end::LastSegment;
use super::scan::{Depth, Plan, Proven, ScanEnd, Step};
use super::{Files, Opening, Refusal, Repair, SegmentFile, scan};
use crate::storage::log::checkpoint::CheckpointEnd;
use crate::storage::log::format::batch::{BATCH_BYTES_MAX, Expect, Next, parse_index};
use crate::storage::log::format::field::{u32_at, u64_at};
use crate::storage::log::format::flaw::Flaw;
use crate::storage::log::format::segment::{SegmentHead, StoreId};
use crate::storage::log::ids::{BLOCK_BYTES, BatchNo, LogId, Position, SegmentNo, Slot};

/// A segment that a survey has found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FoundSegment {
    /// Its file.
    pub slot: Slot,
    /// Bytes of the file, as far as they are whole blocks.
    pub(crate) file_bytes: u32,
    /// Its head; if that is damaged, what the first batch tells.
    pub head: SegmentHead,
    /// What is wrong with the head.
    pub(crate) flaw: Option<Flaw>,
    /// Where its batches end, as a later segment or the end of the log tells. The end of the file if nothing does.
    pub(crate) end: u32,
    /// Whether `end` is known: it is the last one, or the one behind it is there.
    pub(crate) end_is_known: bool,
}

/// A checkpoint as the log names it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct FoundCheckpoint {
    /// The batch of its end.
    pub(crate) position: Position,
    /// What that says, or why it cannot be used.
    pub(crate) content: Result<CheckpointEnd, &'static str>,
}

/// A file whose beginning cannot be understood, and which nevertheless goes on behind the end that the log seems to
/// have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HiddenEnd {
    /// The file.
    pub(crate) slot: Slot,
    /// The segment that it was.
    pub(crate) segment: SegmentNo,
    /// The first whole batch in it.
    pub(crate) batch: BatchNo,
    /// Where that lies.
    pub(crate) offset: u32,
}

/// The files of a log. See the module.
pub struct Survey<'a, F> {
    opening: Opening<'a, F>,
    end: Option<LastSegment>,
}

/// Finds the files of the log `log` of a store, and where it ends.
///
/// # Errors
/// A [`Refusal`] when nothing sensible can be said about its content.
pub fn survey<F: Files>(files: &mut F, log: LogId, store: StoreId) -> Result<Survey<'_, F>, Refusal> {
    let mut opening = Opening::new(files, log, store);
    opening.list()?;
    let end = opening.find_end()?;
    Ok(Survey { opening, end })
}

impl<F: Files> Survey<'_, F> {
    /// The byte behind the last batch; `None` if there is nothing in the log.
    #[must_use]
    pub(crate) fn end(&self) -> Option<Position> {
        self.end.as_ref().map(|end| Position::new(end.segment, end.offset))
    }

    /// Its segments in the order of their use.
    #[must_use]
    pub fn segments(&self) -> Vec<FoundSegment> {
        let describe = |(no, found): (&SegmentNo, &SegmentFile)| {
            let plan = self.plan(*no, found, Depth::Indexes);
            let end_is_known = self.end_in(*no).is_some() || matches!(plan.proven, Proven::All(_));
            let &SegmentFile { slot, file_bytes, head, flaw } = found;
            FoundSegment { slot, file_bytes, head, flaw, end: plan.end, end_is_known }
        };
        self.opening.segments.iter().map(describe).collect()
    }

    /// Files without batches, and their bytes.
    #[must_use]
    pub(crate) fn spare(&self) -> Vec<(Slot, u32)> {
        self.opening.spare.iter().map(|spare| (spare.slot, spare.bytes)).collect()
    }

    /// Files that are no segments of this log, or cannot be read, or are copies of segments.
    #[must_use]
    pub(crate) fn aside(&self) -> &[Slot] {
        &self.opening.aside
    }

    /// What was found to be wrong so far, with files and with the end of the log.
    #[must_use]
    pub(crate) fn repairs(&self) -> &[Repair] {
        &self.opening.repairs
    }

    /// Tells the batches of a segment and the damage among them, in order. `None` if there is no such segment.
    pub fn scan(&mut self, segment: SegmentNo, depth: Depth, each: impl FnMut(Step<'_>)) -> Option<ScanEnd> {
        let found = *self.opening.segments.get(&segment)?;
        let plan = self.plan(segment, &found, depth);
        Some(scan(self.opening.files, found.slot, &plan, each).0)
    }

    /// The latest complete checkpoint and the one before it, as far as the log still names them.
    pub(crate) fn checkpoints(&mut self) -> Vec<FoundCheckpoint> {
        let mut checkpoints = Vec::new();
        let mut position = self.end.as_ref().and_then(|end| end.checkpoint);
        while let Some(at) = position.filter(|_| checkpoints.len() < 2) {
            let content = self.opening.checkpoint_at(at);
            position = match &content {
                Ok(content) => content.previous,
                Err(_) => self.opening.checkpoint_before(at),
            };
            checkpoints.push(FoundCheckpoint { position: at, content });
        }
        checkpoints
    }

    /// Looks through a file that was put aside for batches that prove that the log went on after the end it seems to
    /// have.
    pub(crate) fn hidden_end(&mut self, slot: Slot) -> Option<HiddenEnd> {
        // A log that seems to be empty has no batch before its first one.
        let nothing = Next { batch: BatchNo(1), chain: 0, epoch: 0 };
        let next = self.end.as_ref().map_or(nothing, |end| end.next);
        let (log, store_tag) = (self.opening.log, self.opening.store.tag());
        let mut first = None;
        let mut offset = 0;
        loop {
            let bytes = self.opening.files.read(slot, offset, BATCH_BYTES_MAX).ok()?;
            if bytes.is_empty() {
                return None;
            }
            for (index, block) in bytes.chunks_exact(BLOCK_BYTES).enumerate() {
                let at = offset + (index * BLOCK_BYTES) as u32;
                let segment = SegmentNo(u32_at(block, 16));
                if u64_at(block, 72) != store_tag || segment.0 == 0 {
                    continue;
                }
                let expect = Expect { log, store_tag, position: Position::new(segment, at), next: None };
                let Ok(batch) = parse_index(&bytes[index * BLOCK_BYTES..], &expect) else { continue };
                let head = batch.head();
                if head.batch >= next.batch && head.epoch >= next.epoch {
                    let (batch, offset) = *first.get_or_insert((head.batch, at));
                    if head.flushed_upto >= next.batch {
                        return Some(HiddenEnd { slot, segment, batch, offset });
                    }
                }
            }
            offset = offset.checked_add(u32::try_from(bytes.len()).ok()?)?;
        }
    }

    /// The end of the log, if this segment has it.
    fn end_in(&self, segment: SegmentNo) -> Option<&LastSegment> {
        self.end.as_ref().filter(|end| end.segment == segment)
    }

    fn plan(&self, segment: SegmentNo, found: &SegmentFile, depth: Depth) -> Plan {
        let mut plan = self.opening.plan(found, depth);
        if let Some(end) = self.end_in(segment) {
            end.bound(&mut plan);
        }
        plan
    }
}
