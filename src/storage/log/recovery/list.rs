//! First step: which segment each file holds, and which files are spare or not to be touched.

use super::scan::Step;
use super::{Files, Opening, Refusal, Repair, SegmentFile, scan};
use crate::storage::log::DiskFault;
use crate::storage::log::format::batch::{Expect, Next, parse_index};
use crate::storage::log::format::field::u32_at;
use crate::storage::log::format::flaw::{Defect, Flaw};
use crate::storage::log::format::note::Note;
use crate::storage::log::format::segment::SegmentHead;
use crate::storage::log::ids::{BLOCK_BYTES, Position, SegmentNo, Slot, Time};
use crate::storage::log::segments::Spare;

impl<F: Files> Opening<'_, F> {
    /// Finds out what each file holds.
    pub(super) fn list(&mut self) -> Result<(), Refusal> {
        self.read_note();
        let slots = self.files.slots().map_err(Refusal::Unlistable)?;
        for (slot, bytes) in slots {
            let file_bytes = u32::try_from(bytes).unwrap_or(u32::MAX) / BLOCK_BYTES as u32 * BLOCK_BYTES as u32;
            let block = match self.files.read(slot, 0, 2 * BLOCK_BYTES) {
                Ok(block) => block,
                // The file is sound, and the log must not go on without it.
                Err(DiskFault::Io(libc::EACCES | libc::EPERM)) => return Err(Refusal::Forbidden(slot)),
                Err(fault) => {
                    self.repairs.push(Repair::UnreadableFile { slot, fault });
                    self.aside.push(slot);
                    continue;
                }
            };
            match SegmentHead::parse(&block) {
                Ok(head) if head.log == self.log && head.store == self.store => {
                    self.found(slot, file_bytes, head, None)
                }
                Ok(head) => {
                    let whose = if head.store == self.store { Defect::Log(head.log) } else { Defect::Store };
                    self.repairs.push(Repair::ForeignFile { slot, flaw: Flaw { offset: 0, defect: whose } });
                    self.aside.push(slot);
                }
                Err(flaw) => self.without_head(slot, file_bytes, &block, flaw)?,
            }
        }
        Ok(())
    }

    fn read_note(&mut self) {
        let note = match self.files.note() {
            // Valid: a log has no note before its first flush, nor in stores of versions without notes.
            Ok(None) => return,
            Ok(Some(content)) => Note::parse(&content),
            Err(fault) => return self.repairs.push(Repair::UnreadableNote { fault }),
        };
        let whose = |note: Note| match () {
            () if note.store != self.store => Err(Flaw::new(0, Defect::Store)),
            () if note.log != self.log => Err(Flaw::new(0, Defect::Log(note.log))),
            () => Ok(note),
        };
        match note.and_then(whose) {
            Ok(note) => self.note = Some(note),
            Err(flaw) => self.repairs.push(Repair::DamagedNote { flaw }),
        }
    }

    /// Something was flushed in this segment.
    pub(super) fn noted(&self) -> SegmentNo {
        self.note.map_or(SegmentNo(0), |note| note.segment)
    }

    fn found(&mut self, slot: Slot, file_bytes: u32, head: SegmentHead, flaw: Option<Flaw>) {
        let found = SegmentFile { slot, file_bytes, head, flaw };
        let Some(other) = self.segments.insert(head.segment, found) else { return };
        let order = self.rank(&other).cmp(&self.rank(&found));
        let (kept, other) = if order.is_gt() { (other, found) } else { (found, other) };
        self.segments.insert(head.segment, kept);
        if order.is_ne() {
            // An earlier opening has begun it, and a crash has cut it off.
            self.spare.push(Spare { slot: other.slot, bytes: other.file_bytes });
        } else {
            // One is a copy; neither is known to be the right one, and both say the same.
            self.aside.push(other.slot);
        }
    }

    /// Of two files with one segment, the log has gone on in the higher one. Two openings have the same epoch if the first has
    /// flushed nothing, and the clock may have been set back between them, so the content comes before the time.
    fn rank(&mut self, found: &SegmentFile) -> (u32, bool, bool, Time) {
        let (plan, mut has_batch) = (self.plan_alone(found), false);
        scan(self.files, found.slot, &plan, |step| has_batch |= matches!(step, Step::Batch(_)));
        (found.head.first.epoch, has_batch, found.flaw.is_none(), found.head.created)
    }

    /// A file whose first block is not the head of a segment: spare, damaged, or not ours.
    fn without_head(&mut self, slot: Slot, file_bytes: u32, block: &[u8], flaw: Flaw) -> Result<(), Refusal> {
        if let Defect::Version(_) | Defect::Flags(_) = flaw.defect {
            return Err(Refusal::LaterVersion { slot, flaw });
        }
        if let Some(head) = self.head_from_batch(slot, block, file_bytes) {
            self.found(slot, file_bytes, head, Some(flaw));
        } else if matches!(flaw.defect, Defect::Blank | Defect::Short { .. }) {
            self.spare.push(Spare { slot, bytes: file_bytes });
        } else {
            self.repairs.push(Repair::ForeignFile { slot, flaw });
            self.aside.push(slot);
        }
        Ok(())
    }

    /// What the head of a segment must have said, by its first batch.
    fn head_from_batch(&mut self, slot: Slot, block: &[u8], file_bytes: u32) -> Option<SegmentHead> {
        let batch = block.get(BLOCK_BYTES..).filter(|batch| batch.len() >= 24)?;
        let segment = SegmentNo(u32_at(batch, 16));
        let position = Position::new(segment, BLOCK_BYTES as u32);
        let expect = Expect { log: self.log, store_tag: self.store.tag(), position, next: None };
        // The index of a batch with many runs is longer than a block.
        let longer = match parse_index(batch, &expect) {
            Err(Flaw { defect: Defect::Short { needed, .. }, .. }) if needed < file_bytes => {
                self.files.read(slot, position.offset(), (needed as usize).next_multiple_of(BLOCK_BYTES)).ok()
            }
            _ => None,
        };
        let batch = parse_index(longer.as_deref().unwrap_or(batch), &expect).ok().filter(|_| segment.0 != 0)?;
        let head = batch.head();
        Some(SegmentHead {
            log: self.log,
            store: self.store,
            segment,
            bytes: file_bytes.into(),
            first: Next { batch: head.batch, chain: head.chain, epoch: head.epoch },
            previous: None,
            created: head.time,
        })
    }
}
