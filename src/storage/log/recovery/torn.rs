//! Whether what is cut off at the end of a log may have been flushed.
//!
//! Nothing proves the last commit, so a flaw in it ends the log, whether a power cut has torn the write or the disk has
//! damaged it since. A replica has to know which: it has confirmed nothing of a torn write, and may have confirmed all of a
//! damaged one.
//!
//! A power cut leaves each sector as it was, or as it was written. So a batch was never whole if a part of it that fails its
//! checksum has a sector that was never written: a blank one, or the head of a batch from an earlier use of the file.
//! Contents may have zeros of their own. Zeros therefore count only if they begin with a sector or a run, and if no single
//! changed byte explains the checksum. An encrypted store is looked at as it lies on the disk, where nothing written is blank.
//!
//! Other old bytes of a file that is used again cannot be told from damage. Then the streams of that batch and of those behind
//! it are [`Suspects`], or all streams if an index cannot be read.

use std::collections::BTreeSet;

use super::scan::{Plan, Proven, ScanEnd, Step};
use super::{Files, Opening, SegmentFile, scan};
use crate::storage::log::format::batch::{
    BATCH_BYTES_MAX, Expect, Next, bears_tag, claimed, claims_place, parse_index,
};
use crate::storage::log::format::flaw::{Defect, Flaw};
use crate::storage::log::format::run::{Kind, RunEntry};
use crate::storage::log::ids::{BLOCK_BYTES, BatchNo, Position, StreamId};

/// The least that a disk writes as a whole.
const SECTOR_BYTES: usize = 512;
/// Zeros begin with their sector unless so many bytes before it are zeros too.
const EDGE_BYTES: usize = 8;
/// That of CRC-32, lowest power first.
const POLYNOMIAL: u32 = 0xEDB8_8320;

/// The streams of which records may have been flushed that were cut off at the end of the log.
#[derive(Clone, Debug, Default)]
pub(crate) struct Suspects {
    is_anybody: bool,
    known: BTreeSet<StreamId>,
}

impl Suspects {
    pub(crate) fn contains(&self, of: StreamId) -> bool {
        self.is_anybody || self.known.contains(&of)
    }
}

impl<F: Files> Opening<'_, F> {
    /// Looks at the flawed batch at the `end` of a segment. `follows_opening` says that the batch before it is of the first
    /// commit after an opening, and that nothing proves that commit.
    pub(super) fn examine_torn_batch(&mut self, found: &SegmentFile, end: &ScanEnd, follows_opening: bool) {
        let expect = self.expect_at(found, end.offset, end.next);
        let head = self.files.read(found.slot, end.offset, BLOCK_BYTES).ok().and_then(|block| claimed(&block));
        // An opening writes over what it has cut off, and that commit is the one which records the doubt.
        let Some(head) = head.filter(|head| head.epoch <= end.next.epoch && !follows_opening) else {
            self.suspects.is_anybody = true;
            return;
        };
        let bytes = (head.bytes as usize).min(BATCH_BYTES_MAX).next_multiple_of(BLOCK_BYTES);
        let plain = self.files.read(found.slot, end.offset, bytes);
        let stored = self.files.read_stored(found.slot, end.offset, bytes);
        let is_unwritten = plain.ok().zip(stored.ok()).is_some_and(|(plain, stored)| {
            let sectors = Sectors { plain: &plain, stored: &stored, expect };
            match parse_index(&plain, &expect) {
                Ok(batch) => batch.runs().any(|run| run.stored().is_err_and(|flaw| sectors.tear(&run.entry, flaw))),
                // Each sector of an index begins with an entry.
                Err(_) => (0..head.index_end.unwrap_or(0)).step_by(SECTOR_BYTES).any(|at| sectors.is_blank(at)),
            }
        });
        if !is_unwritten {
            self.suspect_from(found, end.offset, end.next);
        }
    }

    /// Looks at a segment with a flawed head, whose first commit nothing proves.
    pub(super) fn examine_torn_head(&mut self, found: &SegmentFile) {
        // The fields of a head are in its first sector, and the checksum in its last.
        let lacks_sector = |block: &[u8]| is_blank(block, 0) || is_blank(block, BLOCK_BYTES - SECTOR_BYTES);
        if !self.files.read_stored(found.slot, 0, BLOCK_BYTES).is_ok_and(|block| lacks_sector(&block)) {
            self.suspect_from(found, BLOCK_BYTES as u32, found.head.first);
        }
    }

    /// Suspects the streams of all batches from that one on.
    fn suspect_from(&mut self, found: &SegmentFile, from: u32, next: Next) {
        let plan = Plan { from, next, proven: Proven::All(BatchNo(u64::MAX - 1)), ..self.plan_alone(found) };
        let (suspects, mut behind) = (&mut self.suspects, (from, next));
        scan(self.files, found.slot, &plan, |step| match step {
            Step::Batch(batch) => {
                // Snapshots and moved runs only repeat what lies before them.
                let entries = batch.runs().map(|run| run.entry);
                let news = entries.filter(|entry| entry.kind != Kind::Snapshot && entry.birth.is_none());
                suspects.known.extend(news.filter_map(|entry| entry.stream));
                behind = (batch.head().position.offset() + batch.bytes(), batch.next());
            }
            // The last one that is told is the rest of the file.
            Step::Damaged(damage) => suspects.is_anybody |= damage.end < plan.end,
            Step::Read { .. } | Step::End(_) => {}
        });
        let (expect, block) =
            (self.expect_at(found, behind.0, behind.1), self.files.read(found.slot, behind.0, BLOCK_BYTES));
        self.suspects.is_anybody |= block.ok().is_none_or(|block| claims_place(&block, &expect));
    }

    fn expect_at(&self, found: &SegmentFile, offset: u32, next: Next) -> Expect {
        let position = Position::new(found.head.segment, offset);
        Expect { log: self.log, store_tag: self.store.tag(), position, next: Some(next) }
    }
}

/// The bytes of a batch: as the log reads them, and as they lie on the disk.
struct Sectors<'a> {
    plain: &'a [u8],
    stored: &'a [u8],
    expect: Expect,
}

impl Sectors<'_> {
    /// Whether a run has this flaw because a sector of it was never written.
    fn tear(&self, run: &RunEntry, flaw: Flaw) -> bool {
        let Defect::ContentChecksum { computed, stored } = flaw.defect else { return false };
        let start = (run.offset - self.expect.position.offset()) as usize;
        let end = start + run.bytes as usize;
        let has_edge = |at: usize| at <= start || self.stored[at - EDGE_BYTES..at].iter().any(|byte| *byte != 0);
        let mut sectors = (start - start % SECTOR_BYTES..end).step_by(SECTOR_BYTES);
        // A flipped bit can leave a sector blank that has had no other.
        let is_damage = |(at, bits): (usize, u8)| bits.is_power_of_two() || !self.is_blank(at - at % SECTOR_BYTES);
        sectors.any(|at| self.is_blank(at) && has_edge(at) || self.is_old_head(at))
            && !(start..end)
                .rev()
                .zip(changes(computed ^ stored))
                .filter_map(|(at, bits)| Some((at, bits?)))
                .any(is_damage)
    }

    fn is_blank(&self, at: usize) -> bool {
        is_blank(self.stored, at)
    }

    fn is_old_head(&self, at: usize) -> bool {
        let (sector, offset) = (&self.plain[at..], self.expect.position.offset() as usize + at);
        at > 0
            && bears_tag(sector, self.expect.store_tag)
            && claimed(sector).is_some_and(|head| head.offset as usize == offset)
    }
}

fn is_blank(bytes: &[u8], at: usize) -> bool {
    bytes.get(at..at + SECTOR_BYTES).is_some_and(|sector| sector.iter().all(|byte| *byte == 0))
}

/// For each byte of a content, from the last one backwards: the bits of it that alone would make two checksums differ so.
fn changes(mut difference: u32) -> impl Iterator<Item = Option<u8>> {
    std::iter::repeat_with(move || {
        for _ in 0..u8::BITS {
            difference = if difference >> 31 == 1 { (difference ^ POLYNOMIAL) << 1 | 1 } else { difference << 1 };
        }
        u8::try_from(difference).ok()
    })
}
