//! Which files a log has: segments in use, spare ones made ready ahead of need, and how large the next is to be.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::ids::{BLOCK_BYTES, SegmentNo, Slot};
use super::log::BATCH_BYTES;
use super::request::RequestId;

/// Segments kept ready for what must go on when the disk is full: one for cleaning, one for deletes, acknowledgements
/// and metadata.
pub(crate) const RESERVED_SEGMENTS: usize = 2;

/// More spare files than these go back to the file system, unless checkpoints want them or the log [keeps more](Segments::take_surplus).
const SPARES_MAX: usize = RESERVED_SEGMENTS + 2;
/// A disk has plenty of space for checkpoints while this many times what they need is free.
const PLENTY: u64 = 4;

/// Slots behind the last file that stay unused where a file is missing, as it may have had one of them.
const SLOTS_FOR_MISSING: u32 = 1000;

/// Each segment is twice as large as the one before it, up to this size.
const QUICK_BYTES: u32 = 16 << 20;
/// Larger segments are used only where the log is at least this many times as large.
const SHARE: u64 = 32;

/// The small files of an idle log are a 16th of its messages up to this size, and from there on a 256th: a log that
/// grows slowly consists of such files.
const SMALL_BYTES: u64 = 4 << 20;

/// Sizes of segments.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sizes {
    /// The first one. Each later one is twice as large, up to 16 MiB and then up to a 32nd of the log, so that what is
    /// kept ready stays in proportion. A small volume or quota gets smaller ones, and so does an idle log.
    pub min: u32,
    /// The largest, whatever the size of the log.
    pub max: u32,
}

impl Default for Sizes {
    fn default() -> Self {
        Self { min: 1 << 20, max: 64 << 20 }
    }
}

/// A segment that holds batches.
#[derive(Clone, Debug, Default)]
pub(super) struct Segment {
    pub(super) slot: Slot,
    /// Size of its file.
    pub(super) bytes: u32,
    /// Where its batches end.
    pub(super) end: u32,
    /// Nothing more will be written to it.
    pub(super) sealed: bool,
    /// Bytes of records of messages written to it.
    pub(super) records: u64,
    /// Of those, bytes of messages that have been removed or moved since. A hint for cleaning: recycling looks exactly.
    pub(super) dead: u64,
    /// Bytes of the index entries of moved runs. Not known after a restart.
    pub(super) moved_entries: u64,
    /// What `dead` has grown by lately: halved whenever a segment is begun.
    pub(super) dying: u64,
    /// [`Segments::written`] when `dead` last grew.
    pub(super) died_at: u64,
    /// Something that was removed from it is to be overwritten, and waits for no further erasures.
    pub(super) erase: bool,
    /// `dead` when cleaning found that there was too little to gain; see [`super::clean`].
    pub(super) spared_at: Option<u64>,
    /// The size of a message with a part in it that cleaning has found no room for; zero once anything in it has died.
    pub(super) unmoved_bytes: u32,
}

impl Segment {
    pub(super) fn empty(slot: Slot, bytes: u32) -> Self {
        Self { slot, bytes, end: BLOCK_BYTES as u32, ..Self::default() }
    }

    /// Bytes of records of messages that are probably live.
    pub(super) fn live(&self) -> u64 {
        self.records.saturating_sub(self.dead)
    }

    /// Written bytes that are no records of live messages. What was never written because the next batch did not fit is
    /// no reason to clean: the same would come of it again. Nor are the entries of live runs that cleaning has written,
    /// which are most of a segment where many streams have one small message each.
    pub(super) fn reclaimable(&self) -> u64 {
        let written = u64::from(self.end).saturating_sub(BLOCK_BYTES as u64);
        let live = self.live();
        written.saturating_sub(live + self.moved_entries * live / self.records.max(1))
    }
}

/// The number of no segment.
const UNUSED: SegmentNo = SegmentNo(0);

/// A file without batches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Spare {
    pub(super) slot: Slot,
    pub(super) bytes: u32,
}

/// Files without batches that have to be overwritten or made before they can be used. One at a time is.
#[derive(Debug, Default)]
pub(super) struct UnreadyFiles {
    /// Being made ready, and whether it held what is to be overwritten.
    preparing: Option<(RequestId, Spare, bool)>,
    /// Files whose old content is to be overwritten before they are used again.
    tainted: VecDeque<Spare>,
    /// The same, as soon as possible.
    erasing: VecDeque<Spare>,
    /// Files that could not be made ready, and whether they are to be overwritten as soon as possible. They may lack
    /// their blocks, so the others come first.
    failed: VecDeque<(Spare, bool)>,
}

impl UnreadyFiles {
    /// Whether files wait for being overwritten.
    pub(super) fn has_to_erase(&self) -> bool {
        !self.erasing.is_empty() || self.failed.iter().any(|(_, erases)| *erases)
    }

    /// Whether the file to be made ready next has not been tried yet.
    pub(super) fn has_untried(&self) -> bool {
        !self.erasing.is_empty() || !self.tainted.is_empty()
    }

    pub(super) fn is_preparing(&self) -> bool {
        self.preparing.is_some()
    }

    fn bytes(&self) -> u64 {
        let tried = self.failed.iter().map(|(spare, _)| spare).chain(self.preparing.iter().map(|(_, spare, _)| spare));
        self.tainted.iter().chain(&self.erasing).chain(tried).map(|spare| u64::from(spare.bytes)).sum()
    }

    /// The most urgent file, and whether it is to be overwritten as soon as possible.
    fn take_next(&mut self) -> Option<(Spare, bool)> {
        debug_assert!(self.preparing.is_none(), "one file at a time");
        let erasing = self.erasing.pop_front().map(|spare| (spare, true));
        erasing.or_else(|| Some((self.tainted.pop_front()?, false))).or_else(|| self.failed.pop_front())
    }
}

#[derive(Debug, Default)]
pub(super) struct Segments {
    sizes: Sizes,
    pub(super) in_use: BTreeMap<SegmentNo, Segment>,
    /// Segments in which streams have messages, and whose files were not found. Checkpoints list them, so that a file
    /// that is put back is not taken for a spare one.
    pub(super) missing: BTreeSet<SegmentNo>,
    /// Segments in use that are to be overwritten, and wait for further erasures before that.
    pub(super) gathered: BTreeSet<SegmentNo>,
    /// Retired segments that are overwritten when they are recycled, without any hurry.
    pub(super) with_originals: BTreeSet<SegmentNo>,
    /// Ready for use.
    spare: VecDeque<Spare>,
    pub(super) unready: UnreadyFiles,
    next_slot: u32,
    next_no: u32,
    next_bytes: u32,
    /// The largest new file that is in proportion to volume and quota.
    largest: u32,
    /// Bytes of the files in use.
    used: u64,
    /// Free bytes of the file system that other logs have not claimed, as last told.
    free: u64,
    /// Most bytes that all files of the log may have.
    limit: u64,
    /// The last attempt at making a file ready failed for want of space.
    pub(super) out_of_space: bool,
    /// A message was refused, and no file has become ready since.
    pub(super) wanted: bool,
    /// Bytes beside the reserved segments that messages leave to checkpoints.
    pub(super) for_checkpoints: u64,
    /// The size of new files while the log is idle. Larger spare ones are exchanged.
    pub(super) small_bytes: Option<u32>,
    /// Bytes of the index files beside the segments.
    pub(super) index_bytes: u64,
    /// Bytes of all commits since the log was opened.
    pub(super) written: u64,
}

impl Segments {
    pub(super) fn new(sizes: Sizes, limit: u64) -> Self {
        Self { sizes, next_no: 1, next_bytes: sizes.min, largest: sizes.max, free: u64::MAX, limit, ..Self::default() }
    }

    /// Takes over a segment that recovery has found.
    pub(super) fn found(&mut self, no: SegmentNo, segment: Segment) {
        self.next_slot = self.next_slot.max(segment.slot.0 + 1);
        self.next_no = self.next_no.max(no.0 + 1);
        self.next_bytes = self.next_bytes.max(segment.bytes.saturating_mul(2)).min(self.sizes.max);
        self.used += u64::from(segment.bytes);
        self.in_use.insert(no, segment);
    }

    /// Takes over a file without batches. `clean` if it is zero-filled to its size and flushed.
    pub(super) fn found_spare(&mut self, spare: Spare, clean: bool) {
        self.next_slot = self.next_slot.max(spare.slot.0 + 1);
        // One that a crash has left short gets a sensible size.
        let bytes = spare.bytes.clamp(self.sizes.min, self.sizes.max);
        if clean { self.spare.push_back(spare) } else { self.unready.tainted.push_back(Spare { bytes, ..spare }) }
    }

    /// A file that is not to be touched: its slot is never used.
    pub(super) fn leave_alone(&mut self, slot: Slot) {
        self.next_slot = self.next_slot.max(slot.0 + 1);
    }

    /// Files are missing: no other gets a name under which one of them may be put back. That includes the `empty` ones.
    pub(super) fn leave_missing_slots(&mut self, empty: &[Slot]) {
        self.next_slot = self.next_slot.saturating_add(SLOTS_FOR_MISSING);
        for files in [&mut self.unready.tainted, &mut self.unready.erasing] {
            files.retain(|file| !empty.contains(&file.slot));
        }
    }

    /// No segment gets this number or a lower one.
    pub(super) fn leave_numbers(&mut self, upto: SegmentNo) {
        self.next_no = self.next_no.max(upto.0.saturating_add(1));
    }

    pub(super) fn set_free(&mut self, bytes: u64) {
        self.free = bytes;
    }

    pub(super) fn set_largest(&mut self, bytes: u64) {
        self.largest = self.size_within(bytes);
    }

    /// The largest size of a file that has at most so many bytes, or else the smallest.
    fn size_within(&self, bytes: u64) -> u32 {
        let bytes = 1 << u32::try_from(bytes).unwrap_or(u32::MAX).max(1).ilog2();
        self.sizes.max.min(bytes).max(self.sizes.min)
    }

    /// Whether messages are refused for want of space.
    pub(super) fn is_full(&self) -> bool {
        self.wanted || self.out_of_space && self.more_wanted()
    }

    pub(super) fn had_messages(&self, no: SegmentNo) -> bool {
        self.in_use.get(&no).is_some_and(|segment| segment.records > 0)
    }

    /// Whether the file of a segment is to be overwritten.
    pub(super) fn is_to_be_erased(&self, no: SegmentNo) -> bool {
        self.in_use.get(&no).is_some_and(|it| it.erase || self.gathered.contains(&no))
    }

    /// Whether the smallest file fits into the free space.
    pub(super) fn has_free_space(&self) -> bool {
        self.free >= u64::from(self.sizes.min)
    }

    pub(super) fn spares(&self) -> usize {
        self.spare.len()
    }

    /// Bytes of each spare file, in the order of their use.
    pub(super) fn spare_sizes(&self) -> impl Iterator<Item = u32> {
        self.spare.iter().map(|spare| spare.bytes)
    }

    /// Goes over to small files. Three of them still take the checkpoints that give space back, should another program
    /// fill the disk.
    pub(super) fn shrink(&mut self) {
        let live = self.in_use.values().map(Segment::live).sum::<u64>();
        let for_checkpoints = (self.for_checkpoints / 3).min(QUICK_BYTES.into());
        let bytes = (live / 16).min(SMALL_BYTES).max(live / 256).max(for_checkpoints);
        self.small_bytes = Some(self.size_within(bytes).min(self.largest));
    }

    /// The size that spare files are exchanged for. On a disk that is nearly full the reserve stays as it is.
    fn shrinks_to(&self) -> Option<u32> {
        self.small_bytes.filter(|small| self.unclaimed() >= PLENTY * (u64::from(*small) + self.for_checkpoints))
    }

    /// Whether a small file is to be made, so that a large one can go.
    pub(super) fn wants_small_file(&self) -> bool {
        self.shrinks_to().is_some_and(|small| self.spare_sizes().any(|bytes| bytes > small))
    }

    /// Whether spare files are still being exchanged.
    pub(super) fn is_shrinking(&self) -> bool {
        self.unready.is_preparing() || !self.unready.erasing.is_empty() || self.wants_small_file()
    }

    /// A file that holds another segment than this one, or none.
    pub(super) fn other(&self, than: SegmentNo) -> Option<Slot> {
        let in_use = self.in_use.iter().rev().find(|(no, _)| **no != than).map(|(_, segment)| segment.slot);
        in_use.or_else(|| self.spare.front().map(|spare| spare.slot))
    }

    /// The segments that hold what is to be overwritten, and [`UNUSED`] if files do that are in use no longer.
    pub(super) fn unerased(&self) -> Vec<SegmentNo> {
        let erases = self.unready.preparing.is_some_and(|(_, _, erases)| erases);
        let unused = (erases || self.unready.has_to_erase()).then_some(UNUSED);
        let in_use = self.in_use.iter().filter(|(_, segment)| segment.erase).map(|(no, _)| *no);
        in_use.chain(self.gathered.iter().copied()).chain(unused).collect()
    }

    /// Overwrites these segments, as [`Segments::unerased`] has told them before a restart. Which files the others
    /// among them had is not known any more: it is all that are not in use.
    pub(super) fn erase_again(&mut self, segments: impl Iterator<Item = SegmentNo>) {
        for no in segments {
            match self.in_use.get_mut(&no) {
                Some(segment) => segment.erase = true,
                None => self.unready.erasing.extend(self.spare.drain(..).chain(self.unready.tainted.drain(..))),
            }
        }
    }

    /// Bytes of all files.
    pub(super) fn total_bytes(&self) -> u64 {
        self.used + self.index_bytes + self.ready() + self.unready.bytes()
    }

    /// Whether another file is to be made ready: one for what follows the segment that is being written, and the
    /// reserve.
    pub(super) fn more_wanted(&self) -> bool {
        self.wanted || self.spare.len() <= RESERVED_SEGMENTS
    }

    /// Whether files are wanted for checkpoints, if `without` bytes of spare ones were removed. While the disk has plenty
    /// of space it is enough to count what they need; on the rest, other logs would take it.
    pub(super) fn checkpoints_want_files(&self, without: u64) -> bool {
        self.unclaimed() < PLENTY * self.for_checkpoints
            && self.ready() - without < self.reserve() + self.for_checkpoints
    }

    /// Bytes that surely find room in the usual spare files: where the next batch does not fit, a segment ends.
    pub(super) fn usable(&self) -> u64 {
        let usual = self.spare.iter().take(SPARES_MAX);
        usual.map(|spare| u64::from(spare.bytes).saturating_sub(BATCH_BYTES as u64)).sum()
    }

    /// Bytes that messages may still take in files but the one that is being written.
    pub(super) fn room(&self) -> u64 {
        self.space().saturating_sub(self.reserve() + self.for_checkpoints)
    }

    /// Bytes that the reserve and the room for checkpoints lack.
    pub(super) fn deficit(&self) -> u64 {
        (self.reserve() + self.for_checkpoints).saturating_sub(self.space())
    }

    /// Bytes of spare files, and of those that can still be made.
    pub(super) fn space(&self) -> u64 {
        self.ready().saturating_add(self.unclaimed())
    }

    /// Bytes of the [reserved segments](RESERVED_SEGMENTS): the largest spare files.
    pub(super) fn reserve(&self) -> u64 {
        let mut largest = [0; RESERVED_SEGMENTS];
        for spare in &self.spare {
            largest[0] = largest[0].max(spare.bytes);
            largest.sort_unstable();
        }
        let missing = largest[RESERVED_SEGMENTS - 1].max(self.sizes.min);
        largest.into_iter().map(|bytes| u64::from(if bytes == 0 { missing } else { bytes })).sum()
    }

    /// Bytes of spare files.
    pub(super) fn ready(&self) -> u64 {
        self.spare.iter().map(|spare| u64::from(spare.bytes)).sum()
    }

    /// Bytes of the files that can still be made.
    fn unclaimed(&self) -> u64 {
        let preparing = self.unready.preparing.map_or(0, |(_, spare, _)| u64::from(spare.bytes));
        let more = match (self.out_of_space, self.limit) {
            (true, _) => 0,
            (false, u64::MAX) => self.free,
            (false, limit) => limit.saturating_sub(self.total_bytes()) + preparing,
        };
        let more = more.min(self.free);
        // Less than the smallest file is no room.
        more - more % u64::from(self.sizes.min.max(1))
    }

    /// The file to be made ready next, and whether it exists already. `None` if the log's own limit does not allow
    /// another one.
    pub(super) fn next_to_prepare(&mut self, id: RequestId) -> Option<(Spare, bool)> {
        let old = self.unready.take_next();
        let spare = match old {
            Some((spare, _)) => spare,
            None => {
                let bytes = self.adapted_bytes();
                if self.total_bytes() + u64::from(bytes) > self.limit {
                    self.out_of_space = true;
                    return None;
                }
                let slot = Slot(self.next_slot);
                self.next_slot += 1;
                Spare { slot, bytes }
            }
        };
        self.unready.preparing = Some((id, spare, old.is_some_and(|(_, erases)| erases)));
        Some((spare, old.is_some()))
    }

    /// The next size, made smaller where little space is left: another one should fit.
    fn adapted_bytes(&self) -> u32 {
        let room = self.free.min(self.limit.saturating_sub(self.total_bytes()));
        let share = u32::try_from(self.total_bytes() / SHARE).unwrap_or(u32::MAX).max(QUICK_BYTES);
        let mut bytes =
            self.small_bytes.unwrap_or(self.next_bytes.min(1 << share.ilog2())).min(self.largest).max(self.sizes.min);
        while bytes > self.sizes.min && u64::from(bytes) * 2 > room {
            bytes /= 2;
        }
        bytes
    }

    /// The file of that request is ready, or is not to be had.
    pub(super) fn prepared(&mut self, id: RequestId, ready: bool) -> Option<Spare> {
        let (_, spare, erases) = self.unready.preparing.take_if(|(asked, ..)| *asked == id)?;
        if ready {
            (self.out_of_space, self.wanted) = (false, false);
            self.next_bytes = spare.bytes.saturating_mul(2).clamp(self.sizes.min, self.sizes.max);
            self.spare.push_back(spare);
        } else if erases {
            self.unready.failed.push_back((spare, true));
        } else {
            // It may exist in part, and is tried again before any new one, at the smallest size.
            self.unready.failed.push_back((Spare { bytes: self.sizes.min, ..spare }, false));
        }
        Some(spare)
    }

    /// Puts a spare file to use as the next segment.
    pub(super) fn begin(&mut self) -> Option<(SegmentNo, Spare)> {
        let spare = self.spare.pop_front()?;
        let no = SegmentNo(self.next_no);
        self.next_no += 1;
        assert!(
            self.in_use.values().all(|other| other.slot != spare.slot),
            "{:?} is spare, and a segment in use lies in it",
            spare.slot
        );
        self.used += u64::from(spare.bytes);
        self.in_use.values_mut().for_each(|segment| segment.dying /= 2);
        let before = self.in_use.insert(no, Segment::empty(spare.slot, spare.bytes));
        assert!(before.is_none(), "{no:?} is begun, and in use already");
        Some((no, spare))
    }

    /// Ends the use of a segment. Its file is used again: at once, or overwritten first if it held what had to be
    /// erased, or if it `failed` to take its first commit.
    pub(super) fn recycle(&mut self, no: SegmentNo, failed: bool) {
        let Some(segment) = self.in_use.remove(&no) else { return };
        self.used -= u64::from(segment.bytes);
        let spare = Spare { slot: segment.slot, bytes: segment.bytes.max(self.sizes.min) };
        let is_cut = segment.bytes < spare.bytes;
        match (self.gathered.remove(&no) | self.with_originals.remove(&no) | segment.erase, failed || is_cut) {
            (true, _) => self.unready.erasing.push_back(spare),
            (false, true) => self.unready.tainted.push_back(spare),
            (false, false) => self.spare.push_back(spare),
        }
        // One that the reserve was short of brings no space for anything else.
        self.out_of_space &= self.spare.len() <= RESERVED_SEGMENTS;
        self.wanted = false;
    }

    /// A spare file more than the log is going to need soon; its space goes back to the file system.
    ///
    /// A busy log with ample space `keeps_more`. Its files come back in bursts, after checkpoints, and a used one costs neither zeros
    /// nor an update of the file system's journal with each commit.
    pub(super) fn take_surplus(&mut self, keeps_more: bool) -> Option<Spare> {
        if self.shrinks_to().is_some() && !self.more_wanted() {
            let largest = (0..self.spare.len()).max_by_key(|index| self.spare[*index].bytes);
            let largest = largest.filter(|_| self.spare.len() > RESERVED_SEGMENTS + 1);
            return self.unready.tainted.pop_back().or_else(|| self.spare.remove(largest?));
        }
        let kept = if keeps_more { 2 * SPARES_MAX + self.in_use.len() / 4 } else { SPARES_MAX };
        let last = self.spare.back().filter(|_| self.spare.len() > kept)?;
        if self.checkpoints_want_files(last.bytes.into()) { None } else { self.spare.pop_back() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_busy_log_keeps_more_spare_files_and_not_all() {
        let mut segments = Segments::new(Sizes::default(), u64::MAX);
        (0..20).for_each(|slot| segments.found_spare(Spare { slot: Slot(slot), bytes: 1 << 20 }, true));
        let left = [true, false].map(|keeps_more| {
            while segments.take_surplus(keeps_more).is_some() {}
            segments.spares()
        });
        assert_eq!(left, [2 * SPARES_MAX, SPARES_MAX]);
    }

    /// A full disk has left the first file without blocks, and the others have theirs.
    #[test]
    fn a_file_that_fails_does_not_hold_up_the_others() {
        for erases in [false, true] {
            let mut segments = Segments::new(Sizes::default(), u64::MAX);
            for slot in 0..4 {
                segments.found_spare(Spare { slot: Slot(slot), bytes: 1 << 20 }, false);
            }
            segments.erase_again(erases.then_some(UNUSED).into_iter());
            let tried = [(); 5].map(|()| {
                let (spare, _) = segments.next_to_prepare(RequestId(1)).expect("there is no limit");
                segments.prepared(RequestId(1), spare.slot != Slot(0));
                spare.slot.0
            });
            assert_eq!((tried, segments.spares(), segments.unready.has_to_erase()), ([0, 1, 2, 3, 0], 3, erases));
        }
    }
}
