//! How the space that is left is shared between messages and checkpoints.
//!
//! A segment that a start would read is used again only after two more checkpoints, and a log that cannot write those loses it.
//! Messages therefore leave room for them. Should that room be lost all the same, to another user of the disk, no
//! checkpoint is written that would use up the reserve: deletes are still recorded, and make the next one smaller.
//!
//! Removals take space too, long before they give any back: the record of a removed message may be half as large as the
//! message. They go through the reserve in steps, and pause while checkpoints free the segments that they have filled.
//!
//! A checkpoint also holds the entries that replicas have not applied. They count towards its size while they wait.
//!
//! [`SpaceClass`] lists the writers and what each leaves free; [`SpaceLedger::admits`] decides for all of them.

use super::checkpoint::Checkpoints;
use super::ids::SegmentNo;
use super::retired::{RetiredSegments, skips_checkpoints};
use super::segments::{RESERVED_SEGMENTS, Segments};

/// What disk space is wanted for, ordered from the class that leaves most free to the one that leaves least.
/// Deletes and other requests have no class: they may take all that is left.
#[derive(Clone, Copy, Debug)]
pub(crate) enum SpaceClass {
    /// More of an optional checkpoint without waiting for the disk: it must also stay within the files that are ready.
    HurriedCheckpoint,
    /// A checkpoint that frees nothing, such as that of a stop. It leaves as much as messages do.
    OptionalCheckpoint,
    /// So many bytes that leave the reserved segments, and room for the next checkpoints.
    Messages(usize),
    /// [`Self::GROWTH`] after a step of growth that has not been measured yet.
    GrowthWithMargin,
    /// The record of a stream or consumer, which makes each checkpoint larger by `growth`. It leaves two checkpoints, what
    /// they exceed the last by, and a segment, so that limits are still enforced.
    Growth { record: usize, growth: usize },
    /// The end of a transfer: `bytes` replace the `former` ones that a stream has beside its messages. That is growth, unless
    /// it is small, or makes checkpoints smaller and leaves two of those and half a segment.
    State { bytes: usize, former: usize },
    /// So many bytes of messages that are appended again. They leave one checkpoint, what two more take beyond the space
    /// that they free, and half a segment.
    Moves(u32),
    /// Another step of removals, as by limits. It leaves one checkpoint, and three quarters of a segment.
    RemovalStep,
    /// One entry with so many bytes of removals. It leaves the same, unless it is small.
    Removals(usize),
    /// Acknowledgements and other small records. They leave half a segment.
    SmallRecords,
    /// The next checkpoint. It leaves what snapshots do, and room for two more if it frees less than it takes.
    Checkpoint,
    /// So many bytes of the checkpoint in progress. They leave a quarter of a segment, or half of what is left.
    Snapshots(u64),
}

impl SpaceClass {
    /// Another stream or consumer, whatever its size.
    pub(crate) const GROWTH: Self = Self::Growth { record: 0, growth: 0 };
}

/// The space of a log at one moment, and all that has a claim on it.
#[derive(Clone, Copy)]
pub(super) struct SpaceLedger<'a> {
    pub(super) segments: &'a Segments,
    pub(super) checkpoints: &'a Checkpoints,
    pub(super) retired: &'a RetiredSegments,
    /// The segment that is being written, and the offset at which unflushed bytes begin.
    pub(super) open: Option<(SegmentNo, u32)>,
    pub(super) unflushed: usize,
    /// Most unflushed bytes before messages are refused.
    pub(super) room: usize,
    pub(super) is_checkpointing: bool,
}

impl SpaceLedger<'_> {
    /// Whether a writer of this class leaves free what it must.
    #[inline]
    pub(super) fn admits(&self, class: SpaceClass) -> bool {
        let has_spare_checkpoint = || footprint(self.checkpoints.size()) <= self.room as u64;
        let may_grow = |record, growth| self.space() > self.space_kept(record, growth);
        let takes_small = || self.unflushed < self.room || self.space() >= self.quarters_of_segment(2);
        match class {
            SpaceClass::HurriedCheckpoint => has_spare_checkpoint() && self.has_files_for_unflushed(),
            SpaceClass::OptionalCheckpoint => has_spare_checkpoint(),
            SpaceClass::Messages(bytes) => self.unflushed + bytes <= self.room,
            SpaceClass::GrowthWithMargin => {
                let step = self.checkpoints.size() / GROWTH_SHARE + SMALL_REMOVAL_BYTES as u64;
                may_grow(step, step)
            }
            SpaceClass::Growth { record, growth } => may_grow(record as u64, growth as u64),
            // A small one may be what makes checkpoints smaller.
            SpaceClass::State { bytes, former } => {
                may_grow(bytes as u64, bytes.saturating_sub(former) as u64)
                    || bytes <= SMALL_REMOVAL_BYTES && takes_small()
                    || bytes < former && self.has_room_to_shrink(bytes as u64, (former - bytes) as u64)
            }
            SpaceClass::Moves(bytes) => {
                // Only half of a file counts as room.
                let beside_checkpoint = (self.space_for_moves() / 2).saturating_sub(self.unflushed as u64);
                u64::from(bytes) <= self.movable().max(beside_checkpoint)
            }
            SpaceClass::RemovalStep => self.removal_room() > 0,
            SpaceClass::Removals(bytes) => {
                bytes <= SMALL_REMOVAL_BYTES || footprint(bytes as u64) <= self.removal_room()
            }
            SpaceClass::SmallRecords => takes_small(),
            SpaceClass::Checkpoint => {
                self.has_space_for_snapshots(self.checkpoints.bytes_left()) && self.can_afford_checkpoint()
            }
            SpaceClass::Snapshots(bytes) => self.has_space_for_snapshots(bytes),
        }
    }

    /// Bytes beside the reserved segments that messages have to leave to checkpoints.
    pub(super) fn for_checkpoints(&self) -> u64 {
        footprint(self.checkpoints.bytes_to_come()) - self.replaced_by_checkpoint()
    }

    /// Bytes of the log's own files beyond what growth has to leave free.
    pub(super) fn surplus(&self) -> i64 {
        (self.rest_of_segment() + self.segments.ready()) as i64 - self.space_kept(0, 0) as i64
    }

    /// Whether garbage has come since the last checkpoint that takes the room of the next ones.
    pub(super) fn is_losing_room(&self) -> bool {
        // What comes now stays in the log for two more checkpoints.
        let allowed = self.quarters_of_segment(4).min(self.space_beside_checkpoint(1) / 3);
        self.segments.deficit() > 0 && self.checkpoints.is_followed_by(allowed)
    }

    /// What is not flushed, on its way or not, has the rest of the segment that is being written, and half of `space`
    /// bytes of other files: where the next batch does not fit, a segment ends. A segment that was taken from the reserve
    /// is not for messages.
    pub(super) fn room_in(&self, space: u64) -> usize {
        let kept = self.segments.reserve() + self.segments.for_checkpoints;
        let rest = self.rest_of_segment().saturating_sub(kept.saturating_sub(space));
        usize::try_from(rest.saturating_add(space.saturating_sub(kept) / 2)).unwrap_or(usize::MAX)
    }

    /// Bytes of messages that may be moved out of a segment. If that comes back at once, they may borrow the room of checkpoints.
    pub(super) fn movable_from(self) -> impl Fn(SegmentNo) -> u64 + Copy {
        let usual = self.movable();
        let (segments, checkpoints) = (self.segments, self.checkpoints);
        let skips = move |no| skips_checkpoints(segments, checkpoints, no);
        let is_lent = self.is_checkpointing || self.retired.any(|no| skips(no) && segments.had_messages(no));
        let borrowed = if is_lent { 0 } else { self.space_to_lend() };
        move |no| if skips(no) { usual.max(borrowed) } else { usual }
    }

    /// Bytes of messages that may be moved now, as that takes space before it gives any back: where messages may go,
    /// or, when those are refused, in half of the reserve, which is used for one segment after the other. Its other
    /// half, and the rest of the segment that is being written, is for removals and checkpoints: without two more of
    /// these nothing that was moved gives space back.
    fn movable(&self) -> u64 {
        // Large checkpoints fill segments of their own, so that some of those are always retired.
        let is_reserve_used = self.retired.any(|no| self.segments.had_messages(no));
        // Segments that are nearly empty go on: one alone would not pay for two checkpoints.
        let reserve = if is_reserve_used { self.segments.reserve() / 16 } else { self.segments.usable() / 2 };
        let reserve = reserve.min(self.space_for_moves());
        let room = if self.segments.is_full() { 0 } else { self.room as u64 };
        reserve.max(room).saturating_sub(self.unflushed as u64)
    }

    /// Bytes that cleaning may take. It gains nothing before two more checkpoints are begun and written, so it has to leave
    /// the log [able to afford](Self::can_afford_checkpoint) them.
    fn space_for_moves(&self) -> u64 {
        let under_way = if self.is_checkpointing { footprint(self.checkpoints.bytes_left()) } else { 0 };
        let first = padded(self.checkpoints.next_size()).saturating_sub(self.freed_by_checkpoint());
        self.space_beside_checkpoint(2).saturating_sub(under_way + first.max(2 * self.net_checkpoint_bytes()))
    }

    /// Bytes that cleaning may take if it gives more back without a checkpoint.
    fn space_to_lend(&self) -> u64 {
        // Only half of a file counts as room.
        (self.space().saturating_sub(self.quarters_of_segment(2)) / 2).saturating_sub(self.unflushed as u64)
    }

    /// Whether what is not flushed finds room in files that are ready, beside the reserve.
    fn has_files_for_unflushed(&self) -> bool {
        footprint(self.unflushed as u64) + self.segments.reserve() < self.rest_of_segment() + self.segments.ready()
    }

    /// The space for a record, for the next two checkpoints if each grows by so much, and a segment.
    /// A third checkpoint needs what those two exceed the last one by.
    fn space_kept(&self, record: u64, growth: u64) -> u64 {
        let size = self.checkpoints.size();
        let checkpoints = footprint(size) + footprint(size + record + 2 * growth) + self.checkpoints.excess();
        // As much as messages leave is enough.
        let checkpoints = checkpoints - self.replaced_by_checkpoint() / 3;
        checkpoints + self.quarters_of_segment(4) + self.unflushed as u64
    }

    /// Whether a record of so many bytes fits, and the next two checkpoints if it makes each smaller by `saved`.
    fn has_room_to_shrink(&self, record: u64, saved: u64) -> bool {
        let needed = footprint(record + 2 * self.checkpoints.size().saturating_sub(saved)) + self.unflushed as u64;
        !self.is_checkpointing && self.space() > needed + self.quarters_of_segment(2)
    }

    /// Bytes that removals may take. The rest is most of one segment, in which checkpoints free the one before.
    fn removal_room(&self) -> u64 {
        self.space_beside_checkpoint(3).saturating_sub(self.unflushed as u64)
    }

    /// Whether the next checkpoint leaves room for two more, which a purge needs, or retired segments make up for it: at
    /// once, or with the one after it. Erased messages must leave the disk in any case.
    fn can_afford_checkpoint(&self) -> bool {
        // The last of them begins only if its whole footprint fits.
        let size = self.checkpoints.size();
        let pays = |cost| self.freed_by_checkpoint() > cost || self.retired.bytes(self.segments) > 2 * cost;
        // An old checkpoint whose segments hold messages too makes no room for a new one.
        let is_followed =
            self.space().saturating_add(self.retired.bytes(self.segments)) >= 2 * padded(size) + footprint(size);
        self.space_beside_checkpoint(1) >= size + footprint(size) + self.unflushed as u64
            || pays(padded(size))
            || pays(self.net_checkpoint_bytes()) && is_followed
            || self.retired.has_to_erase(self.segments)
    }

    /// Whether so many bytes of snapshots leave room for deletes.
    fn has_space_for_snapshots(&self, bytes: u64) -> bool {
        let space = self.space();
        let kept = self.quarters_of_segment(1).min(space / 2);
        // Within one file they lose no end of a segment, only padding. The margin is spent only to get space back.
        let file = self.rest_of_segment().max(self.segments.spare_sizes().next().map_or(0, u64::from));
        let padded = padded(bytes) + self.unflushed as u64;
        let fits_file = padded <= file && padded + kept <= space;
        footprint(bytes) + kept <= space || fits_file && self.freed_by_checkpoint() > 0
    }

    /// Most bytes that a checkpoint takes beyond the space that it frees of an old one. That may be smaller, and gives
    /// back only whole segments.
    fn net_checkpoint_bytes(&self) -> u64 {
        self.checkpoints.size().min(self.checkpoints.excess() + self.quarters_of_segment(4))
    }

    /// Bytes of the segments that are recycled when another checkpoint is complete.
    fn freed_by_checkpoint(&self) -> u64 {
        self.checkpoints.next_floor().map_or(0, |floor| self.retired.bytes_before(self.segments, floor))
    }

    /// Bytes of an old checkpoint that the next one is sure to free, also after a kill. They are room for the one after it.
    fn replaced_by_checkpoint(&self) -> u64 {
        let Some(floor) = self.checkpoints.next_floor() else { return 0 };
        self.retired.bytes_without_messages(self.segments, floor).min(padded(self.checkpoints.size()))
    }

    /// Bytes that are left beside the next checkpoint and so many quarters of a segment.
    fn space_beside_checkpoint(&self, quarters: u64) -> u64 {
        self.space().saturating_sub(footprint(self.checkpoints.size()) + self.quarters_of_segment(quarters))
    }

    fn quarters_of_segment(&self, quarters: u64) -> u64 {
        self.segments.reserve() / RESERVED_SEGMENTS as u64 / 4 * quarters
    }

    fn space(&self) -> u64 {
        self.rest_of_segment().saturating_add(self.segments.space())
    }

    fn rest_of_segment(&self) -> u64 {
        self.open
            .and_then(|(no, end)| Some(self.segments.in_use.get(&no)?.bytes.saturating_sub(end)))
            .map_or(0, u64::from)
    }
}

/// A checkpoint's size is measured again only when the log has grown by this share of it.
pub(super) const GROWTH_SHARE: u64 = 8;

/// Removals of so many bytes always find room, and no more wait for a flush while the reserve is in use.
pub(super) const SMALL_REMOVAL_BYTES: usize = 64 << 10;

/// Bytes of files that snapshots take at most: where their next batch does not fit, a small segment ends early.
pub(super) fn footprint(snapshot_bytes: u64) -> u64 {
    snapshot_bytes + snapshot_bytes / 2
}

/// The same where they lose no end of a segment.
fn padded(snapshot_bytes: u64) -> u64 {
    snapshot_bytes + snapshot_bytes / 8
}
