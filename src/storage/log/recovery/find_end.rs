//! Second step: where the log ends.

use super::scan::{Depth, Plan, Proven, Step, Tail};
use super::{Files, Opening, Refusal, Repair, SegmentFile, scan};
use crate::storage::log::format::batch::Next;
use crate::storage::log::format::note::Note;
use crate::storage::log::format::run::Kind;
use crate::storage::log::format::segment::Footer;
use crate::storage::log::ids::{BLOCK_BYTES, BatchNo, Position, SegmentNo, StreamId, Time};
use crate::storage::log::segments::Spare;

/// The last segment of the log, and its end.
pub(super) struct LastSegment {
    pub(super) segment: SegmentNo,
    pub(super) offset: u32,
    pub(super) next: Next,
    pub(super) sealed: bool,
    pub(super) checkpoint: Option<Position>,
    pub(super) footer: Footer,
    /// Last batch that is known to have been flushed. Batches behind the end can prove it, too.
    pub(super) proven: BatchNo,
}

impl LastSegment {
    /// Panics if appending here would overwrite batches that were flushed, or give their numbers again. That follows
    /// from how segments are scanned, whatever is damaged.
    pub(super) fn assert_sound(&self) {
        let Self { segment, offset, next, proven, .. } = self;
        assert!((*offset as usize).is_multiple_of(BLOCK_BYTES), "{segment:?} ends within a block, at {offset}");
        assert!(*offset as usize >= BLOCK_BYTES, "{segment:?} ends in its head, at {offset}");
        assert!(next.batch > *proven, "{:?} is next, and {proven:?} was flushed before", next.batch);
    }

    /// What is known of the last segment: nothing behind the end is scanned again, but what that has proven holds.
    pub(super) fn bound(&self, plan: &mut Plan) {
        (plan.end, plan.proven) = (self.offset, Proven::AtLeast(self.proven));
    }
}

impl<F: Files> Opening<'_, F> {
    /// Finds the end of the log: the end of the newest segment in which something was flushed. `None` if there is no
    /// such segment.
    ///
    /// Segments behind that end hold nothing that was acknowledged. Example: segment 8 is full, the first commit of
    /// segment 9 is being written, and the power fails. The head of segment 9 is on disk, its batches are not. The loop
    /// meets segment 9 first, makes its file spare, and finds the end in segment 8.
    pub(super) fn find_end(&mut self) -> Result<Option<LastSegment>, Refusal> {
        loop {
            let Some((&segment, &found)) = self.segments.last_key_value() else {
                self.miss_newest(SegmentNo(0), BatchNo(0));
                return Ok(None);
            };
            let plan = self.plan_alone(&found);
            // Only the last batch counts for `sealed`, and the last one that names a checkpoint for `checkpoint`.
            let (mut any, mut sealed, mut checkpoint) = (false, false, None);
            let mut footer = Footer::default();
            // The latest epoch, and its first batch if that follows another epoch in this segment.
            let (mut epoch, mut opened_at) = (found.head.first.epoch, None);
            let (end, proven) = scan(self.files, found.slot, &plan, |step| match step {
                Step::Batch(batch) => {
                    any = true;
                    if batch.head().epoch > epoch {
                        (epoch, opened_at) = (batch.head().epoch, Some(batch.head().batch));
                    }
                    checkpoint = batch.head().checkpoint.or(checkpoint);
                    sealed = batch.runs().any(|run| run.entry.kind == Kind::Seal);
                    for run in batch.runs() {
                        if let Some(placed) = run.entry.placed(batch.head().position) {
                            footer.add(&placed);
                        }
                    }
                }
                // Damage between flushed batches ends nothing. Replay reports it.
                Step::Damaged(_) => (any, sealed) = (true, false),
                Step::Read { .. } | Step::End(_) => {}
            });
            // A damaged head alone does not tell whether the first commit was torn, or was flushed and rotted since. It
            // was flushed if the note names this segment or a later one, or if a later batch says so; otherwise the
            // batches behind the head were never acknowledged, and are dropped with it.
            let is_noted = segment <= self.noted();
            any &= found.flaw.is_none() || is_noted || proven >= found.head.first.batch;
            if !any && found.flaw.is_some() {
                self.examine_torn_head(&found);
            } else if matches!(end.tail, Tail::Torn(_)) {
                self.examine_torn_batch(&found, &end, opened_at.is_some_and(|first| proven < first));
            }
            if any {
                let last = BatchNo(end.next.batch.0 - 1);
                // A file has its full size before its first commit, so no crash leaves it short.
                let is_cut = found.is_short() && !sealed && (end.offset >= found.file_bytes || end.tail != Tail::Blank);
                match end.tail {
                    // Neither may be written over: what lies there may be acknowledged batches that cannot be read now.
                    Tail::Unknown(flaw) => return Err(Refusal::LaterVersion { slot: found.slot, flaw }),
                    Tail::Unreadable => return Err(Refusal::UnreadableEnd { slot: found.slot, offset: end.offset }),
                    _ if is_cut => self.repairs.push(Repair::NewestShort {
                        slot: found.slot,
                        bytes: found.file_bytes,
                        expected: found.head.bytes,
                        last,
                    }),
                    Tail::Torn(_) => self.repairs.push(Repair::TornTail { slot: found.slot, offset: end.offset }),
                    _ => {}
                }
                // If a newer segment is lost, this one must not grow. Should that file come back, its head says that
                // this segment ends here, and recovery would ignore whatever had been appended behind.
                sealed |= self.miss_newest(segment, last);
                // A short file may have no room for a seal.
                sealed |= found.is_short();
                self.drop_abandoned();
                return Ok(Some(LastSegment {
                    segment,
                    offset: end.offset,
                    next: end.next,
                    sealed,
                    checkpoint,
                    footer,
                    proven,
                }));
            }
            self.segments.remove(&segment);
            if is_noted {
                // The note proves that something was flushed here, so the file is kept for whoever can still read it.
                self.aside.push(found.slot);
            } else {
                // Its first commit was never flushed, so nothing in it was acknowledged.
                self.spare.push(Spare { slot: found.slot, bytes: found.file_bytes });
            }
        }
    }

    /// Tells of it if the log, which ends in segment `end`, has gone on behind that.
    fn miss_newest(&mut self, end: SegmentNo, last: BatchNo) -> bool {
        let missing = self.note.filter(|note| note.segment > end);
        self.repairs.extend(missing.map(|Note { slot, segment, .. }| Repair::NewestMissing { slot, segment, last }));
        missing.is_some()
    }

    /// Segments that the next one does not follow, and whose batches it has again. The first commit of such a one has
    /// failed; or else it was lost while the log went on, and is there again.
    fn drop_abandoned(&mut self) {
        let sound = self.segments.iter().filter(|(_, found)| found.flaw.is_none());
        let follows = sound.map(|(no, found)| (*no, found.head.previous.map_or(0, |(previous, _)| previous.0)));
        for (no, previous) in follows.collect::<Vec<_>>() {
            let between = self.segments.range(SegmentNo(previous + 1)..no).map(|(no, _)| *no).collect::<Vec<_>>();
            for segment in between {
                let Some(found) = self.segments.remove(&segment) else { continue };
                let (runs, is_proven) = self.first_runs(&found);
                // A segment that one commit has filled does not prove its own flush. But a commit that fails is written
                // again at the beginning of the next segment: if that holds other runs, these are the only copy.
                let next = self.segments[&no];
                if is_proven || found.flaw.is_none() && !runs.is_empty() && runs != self.first_runs(&next).0 {
                    self.repairs.push(Repair::LateSegment { slot: found.slot, segment });
                    self.aside.push(found.slot);
                } else {
                    self.spare.push(Spare { slot: found.slot, bytes: found.file_bytes });
                }
            }
        }
    }

    /// The runs of the first batch of a segment that has any, and whether a later batch proves the first commit.
    fn first_runs(&mut self, found: &SegmentFile) -> (Vec<RunDigest>, bool) {
        let plan = self.plan_alone(found);
        let mut digests = Vec::new();
        let (_, proven) = scan(self.files, found.slot, &plan, |step| {
            if let Step::Batch(batch) = step
                && digests.is_empty()
            {
                let entries = batch.runs().map(|run| run.entry).filter(|entry| entry.kind != Kind::Seal);
                digests.extend(entries.map(|entry| (entry.stream, entry.first_time, entry.content_crc)));
            }
        });
        (digests, proven >= found.head.first.batch)
    }

    /// Whether the last batch in the file of a segment is its seal.
    pub(super) fn ends_with_seal(&mut self, found: &SegmentFile) -> bool {
        let (plan, mut sealed) = (self.plan_alone(found), false);
        scan(self.files, found.slot, &plan, |step| {
            sealed = matches!(step, Step::Batch(batch) if batch.runs().any(|run| run.entry.kind == Kind::Seal));
        });
        sealed
    }

    /// A scan of a whole file that takes nothing from other segments.
    pub(super) fn plan_alone(&self, found: &SegmentFile) -> Plan {
        Plan {
            log: self.log,
            store_tag: self.store.tag(),
            segment: found.head.segment,
            from: BLOCK_BYTES as u32,
            next: found.head.first,
            end: found.file_bytes,
            proven: Proven::AtLeast(BatchNo(found.head.first.batch.0 - 1)),
            depth: Depth::Indexes,
        }
    }
}

/// What identifies a run wherever it is written: its stream, its time, and the checksum of its content.
type RunDigest = (Option<StreamId>, Time, u32);

#[cfg(test)]
mod tests {
    use super::*;

    /// The end of a log whose batch 7 is known to have been flushed.
    fn end(offset: u32, next: u64) -> LastSegment {
        LastSegment {
            segment: SegmentNo(1),
            offset,
            next: Next { batch: BatchNo(next), chain: 0, epoch: 1 },
            sealed: false,
            checkpoint: None,
            footer: Footer::default(),
            proven: BatchNo(7),
        }
    }

    #[test]
    fn a_log_goes_on_behind_what_was_flushed() {
        end(8192, 8).assert_sound();
    }

    #[test]
    #[should_panic(expected = "BatchNo(7) is next, and BatchNo(7) was flushed before")]
    fn no_flushed_batch_is_written_again() {
        end(8192, 7).assert_sound();
    }

    #[test]
    #[should_panic(expected = "ends within a block")]
    fn a_log_ends_on_a_block() {
        end(8193, 8).assert_sound();
    }
}
