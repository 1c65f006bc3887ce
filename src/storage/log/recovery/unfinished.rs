//! Finds the files that were copied while they were being written. Those have their full size, and no replay meets them once a
//! checkpoint has followed.

use super::scan::{Damage, Depth, Plan, Proven, Step};
use super::{Files, Opening, Repair, SegmentFile, scan};
use crate::storage::log::checkpoint::CheckpointEnd;
use crate::storage::log::format::batch::{Expect, parse_index};
use crate::storage::log::ids::{BLOCK_BYTES, Position, SegmentNo};

/// The ends of a segment that are looked at, one after the other. A seal has one block unless the segment has many streams.
const TAIL_BYTES: [u32; 2] = [BLOCK_BYTES as u32, 256 << 10];

impl<F: Files> Opening<'_, F> {
    /// Only where the next segment tells the end: then one read shows that a file is whole.
    pub(super) fn unfinished(&mut self, content: &CheckpointEnd) -> Vec<(SegmentNo, Repair)> {
        let floor = content.floor.map_or(SegmentNo(0), Position::segment);
        let earlier =
            Vec::from_iter(self.segments.range(..floor).filter(|(no, _)| content.lists(**no)).map(|(_, it)| *it));
        earlier.iter().filter_map(|found| Some((found.head.segment, self.lost_end(found)?))).collect()
    }

    fn lost_end(&mut self, found: &SegmentFile) -> Option<Repair> {
        let plan = self.plan(found, Depth::Indexes);
        let is_known = matches!(plan.proven, Proven::All(_)) && plan.end <= found.file_bytes;
        if !is_known || TAIL_BYTES.into_iter().any(|bytes| self.has_last_batch(found, &plan, bytes)) {
            return None;
        }
        let mut lost = None;
        scan(self.files, found.slot, &plan, |step| match step {
            // One batch is only the seal.
            Step::Damaged(Damage { offset, end, batches, .. })
                if end >= plan.end && batches.start() < batches.end() =>
            {
                lost = Some(Repair::ShortFile { slot: found.slot, bytes: offset, end: plan.end });
            }
            _ => {}
        });
        lost
    }

    /// Whether a batch begins within the last `bytes` of a segment, and ends with it.
    fn has_last_batch(&mut self, found: &SegmentFile, plan: &Plan, bytes: u32) -> bool {
        let from = plan.end.saturating_sub(bytes);
        let Ok(tail) = self.files.read(found.slot, from, (plan.end - from) as usize) else { return false };
        (0..tail.len()).step_by(BLOCK_BYTES).any(|at| {
            let position = Position::new(plan.segment, from + at as u32);
            let expect = Expect { log: self.log, store_tag: self.store.tag(), position, next: None };
            parse_index(&tail[at..], &expect).is_ok_and(|batch| position.offset() + batch.bytes() == plan.end)
        })
    }
}
