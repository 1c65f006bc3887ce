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
//! | Writer | Leaves free |
//! |---|---|
//! | messages, the checkpoint of a stop | the reserved segments, and room for the next checkpoints |
//! | configurations of streams and consumers, the end of a transfer | two checkpoints, what they exceed the last by, and a segment |
//! | the same on a follower | 64 KiB less |
//! | the end of a transfer that makes checkpoints smaller | two of those, and half a segment |
//! | removals by limits and by large purges | one checkpoint, and three quarters of a segment |
//! | cleaning | one checkpoint, what two more take beyond the space that they free, and half a segment |
//! | cleaning of a full log, for a segment before both checkpoints | half a segment |
//! | consumers | half a segment |
//! | checkpoints that free less than they take | two more, and a quarter of a segment |
//! | other checkpoints | a quarter of a segment, or half of what is left |
//! | deletes and other requests | nothing |

use super::Log;
use crate::storage::log::ids::BLOCK_BYTES;
use crate::storage::log::segments::RESERVED_SEGMENTS;

/// A checkpoint's size is measured again only when the log has grown by this share of it.
const GROWTH_SHARE: u64 = 8;

/// Removals of so many bytes always find room, and no more wait for a flush while the reserve is in use.
const SMALL_REMOVAL_BYTES: usize = 64 << 10;

/// A follower lets checkpoints grow by so many bytes beyond the room for that.
const OVERDRAFT_BYTES: usize = 64 << 10;

/// Unapplied entries count in steps of this size.
const UNAPPLIED_STEP_BYTES: u64 = 16 << 10;

/// Bytes of files that snapshots take at most: where their next batch does not fit, a small segment ends early.
fn footprint(snapshot_bytes: u64) -> u64 {
    snapshot_bytes + snapshot_bytes / 2
}

/// The same where they lose no end of a segment.
fn padded(snapshot_bytes: u64) -> u64 {
    snapshot_bytes + snapshot_bytes / 8
}

impl Log {
    /// Finds out how much may be unflushed, and claims space for no more than what is.
    pub(super) fn measure_room(&mut self) {
        // An empty batch has a size too. Claims of idle logs would keep each other from making files.
        self.claim_room(if self.is_at_rest() { 0 } else { self.unflushed() });
    }

    /// Claims the space that so many unflushed bytes need beyond the log's files, and finds out whether it is there.
    pub(super) fn claim_room(&mut self, unflushed: usize) {
        self.segments.for_checkpoints = footprint(self.checkpoints.bytes_to_come()) - self.replaced_by_checkpoint();
        let in_files = self.room_in(self.segments.ready());
        // Only half of a file counts as room.
        let claim = 2 * unflushed.saturating_sub(in_files) as u64;
        self.segments.set_free(self.free_space.claim(std::mem::replace(&mut self.claimed, claim), claim));
        self.room = self.room_in(self.segments.space());
        self.assured = self.room.min(in_files.max(unflushed));
        self.surplus.set((self.rest_of_segment() + self.segments.ready()) as i64 - self.space_kept(0, 0) as i64);
    }

    /// Bytes of an old checkpoint that the next one is sure to free, also after a kill. They are room for the one after it.
    fn replaced_by_checkpoint(&self) -> u64 {
        let Some(floor) = self.checkpoints.next_floor() else { return 0 };
        let freed = self.bytes_of_retired(|it| it.segment < floor.segment() && !self.had_messages(it.segment));
        freed.min(padded(self.checkpoints.size()))
    }

    /// What is not flushed, on its way or not, has the rest of the segment that is being written, and half of `space`
    /// bytes of other files: where the next batch does not fit, a segment ends. A segment that was taken from the reserve
    /// is not for messages.
    fn room_in(&self, space: u64) -> usize {
        let kept = self.segments.reserve() + self.segments.for_checkpoints;
        let rest = self.rest_of_segment().saturating_sub(kept.saturating_sub(space));
        usize::try_from(rest.saturating_add(space.saturating_sub(kept) / 2)).unwrap_or(usize::MAX)
    }

    fn rest_of_segment(&self) -> u64 {
        let fresh = self.commit.as_ref().filter(|commit| commit.fresh).map(|commit| commit.after.segment);
        let (no, end) = fresh.map_or((self.tail.segment, self.tail.end), |no| (no, BLOCK_BYTES as u32));
        let segment = (!self.between_segments).then(|| self.segments.in_use.get(&no)).flatten();
        segment.map_or(0, |segment| segment.bytes.saturating_sub(end).into())
    }

    /// Bytes of snapshots that the checkpoint under way, or else the next one, is expected to write from now on.
    #[must_use]
    pub(crate) fn snapshot_bytes_left(&self) -> u64 {
        self.checkpoints.bytes_left()
    }

    /// Whether so many bytes of snapshots leave room for deletes.
    #[must_use]
    pub(crate) fn has_space_for_snapshots(&self, bytes: u64) -> bool {
        let space = self.space();
        let kept = self.quarters_of_segment(1).min(space / 2);
        // Within one file they lose no end of a segment, only padding. The margin is spent only to get space back.
        let file = self.rest_of_segment().max(self.segments.spare_sizes().next().map_or(0, u64::from));
        let padded = padded(bytes) + self.unflushed() as u64;
        let fits_file = padded <= file && padded + kept <= space;
        footprint(bytes) + kept <= space || fits_file && self.freed_by_checkpoint() > 0
    }

    /// Whether a checkpoint that frees nothing, such as that of a stop, leaves the room for those that do.
    #[must_use]
    pub(crate) fn can_spare_checkpoint(&self) -> bool {
        footprint(self.checkpoints.size()) <= self.room as u64
    }

    /// Whether the next checkpoint leaves room for two more, which a purge needs, or retired segments make up for it: at
    /// once, or with the one after it. Erased messages must leave the disk in any case.
    #[must_use]
    pub(crate) fn can_afford_checkpoint(&self) -> bool {
        // The last of them begins only if its whole footprint fits.
        let size = self.checkpoints.size();
        let pays = |cost| self.freed_by_checkpoint() > cost || self.retired_bytes() > 2 * cost;
        // An old checkpoint whose segments hold messages too makes no room for a new one.
        let is_followed = self.space().saturating_add(self.retired_bytes()) >= 2 * padded(size) + footprint(size);
        self.space_beside_checkpoint(1) >= size + footprint(size) + self.unflushed() as u64
            || pays(padded(size))
            || pays(self.net_checkpoint_bytes()) && is_followed
            || self.has_retired_to_erase()
    }

    /// Most bytes that a checkpoint takes beyond the space that it frees of an old one. That may be smaller, and gives
    /// back only whole segments.
    fn net_checkpoint_bytes(&self) -> u64 {
        self.checkpoints.size().min(self.checkpoints.excess() + self.quarters_of_segment(4))
    }

    /// Whether what is not flushed finds room in files that are ready, beside the reserve.
    #[must_use]
    pub(crate) fn has_files_for_unflushed(&self) -> bool {
        footprint(self.unflushed() as u64) + self.segments.reserve() < self.rest_of_segment() + self.segments.ready()
    }

    /// Whether garbage has come since the last checkpoint that takes the room of the next ones.
    pub(in crate::storage::log) fn is_losing_room(&self) -> bool {
        // What comes now stays in the log for two more checkpoints.
        let allowed = self.quarters_of_segment(4).min(self.space_beside_checkpoint(1) / 3);
        self.segments.deficit() > 0 && self.checkpoints.is_followed_by(allowed)
    }

    /// Bytes that are left beside the next checkpoint and so many quarters of a segment.
    fn space_beside_checkpoint(&self, quarters: u64) -> u64 {
        self.space().saturating_sub(footprint(self.checkpoints.size()) + self.quarters_of_segment(quarters))
    }

    /// Bytes that cleaning may take. It gains nothing before two more checkpoints are begun and written, so it has to leave
    /// the log [able to afford](Log::can_afford_checkpoint) them.
    pub(in crate::storage::log) fn space_for_moves(&self) -> u64 {
        let under_way = if self.is_checkpointing() { footprint(self.checkpoints.bytes_left()) } else { 0 };
        let first = padded(self.checkpoints.next_size()).saturating_sub(self.freed_by_checkpoint());
        self.space_beside_checkpoint(2).saturating_sub(under_way + first.max(2 * self.net_checkpoint_bytes()))
    }

    /// Bytes that cleaning may take if it gives more back without a checkpoint.
    pub(in crate::storage::log) fn space_to_lend(&self) -> u64 {
        // Only half of a file counts as room.
        (self.space().saturating_sub(self.quarters_of_segment(2)) / 2).saturating_sub(self.unflushed() as u64)
    }

    /// Whether the rest of the space is for deletes and checkpoints alone.
    #[must_use]
    pub(crate) fn is_exhausted(&self) -> bool {
        self.unflushed() >= self.room && self.space() < self.quarters_of_segment(2)
    }

    fn quarters_of_segment(&self, quarters: u64) -> u64 {
        self.segments.reserve() / RESERVED_SEGMENTS as u64 / 4 * quarters
    }

    fn space(&self) -> u64 {
        self.rest_of_segment().saturating_add(self.segments.space())
    }

    /// Bytes that removals may take. The rest is most of one segment, in which checkpoints free the one before.
    pub(crate) fn removal_room(&self) -> u64 {
        self.space_beside_checkpoint(3).saturating_sub(self.unflushed() as u64)
    }

    /// Whether checkpoints may grow by another stream or consumer. Limits must not come to rest because of those.
    #[must_use]
    pub(crate) fn has_room_to_grow(&self) -> bool {
        self.has_room_to_grow_by(0, 0)
    }

    /// Whether that would still be so after a step of growth that has not been measured yet.
    #[must_use]
    pub(crate) fn has_ample_room_to_grow(&self) -> bool {
        let step = self.checkpoints.size() / GROWTH_SHARE + SMALL_REMOVAL_BYTES as u64;
        self.has_room_to_grow_by(step, step)
    }

    /// Whether a record of so many bytes fits, and the next two checkpoints if each grows by so much.
    pub(crate) fn has_room_to_grow_by(&self, record: u64, growth: u64) -> bool {
        self.space() > self.space_kept(record, growth)
    }

    /// The space for that, and a segment. A third checkpoint needs what those two exceed the last one by.
    fn space_kept(&self, record: u64, growth: u64) -> u64 {
        let size = self.checkpoints.size();
        let checkpoints = footprint(size) + footprint(size + record + 2 * growth) + self.checkpoints.excess();
        // As much as messages leave is enough.
        let checkpoints = checkpoints - self.replaced_by_checkpoint() / 3;
        checkpoints + self.quarters_of_segment(4) + self.unflushed() as u64
    }

    /// Bytes of the largest record that all logs of the store have room to grow by.
    #[must_use]
    pub(crate) fn shared_room_to_grow(&self) -> u64 {
        let space = self.free_space.least_space_to_grow().min(self.free_space.least_space_to_grow_elsewhere());
        // The record itself, and its part of two checkpoints.
        2 * space / footprint(2 * 3)
    }

    /// Whether a log on another file system has no room to grow.
    #[must_use]
    pub(crate) fn is_another_disk_full(&self) -> bool {
        self.free_space.least_space_to_grow_elsewhere() == 0
    }

    /// A record makes the next checkpoints larger by up to so many bytes. That counts at once: many such records may come
    /// before a checkpoint is measured, and none is measured while one is written.
    pub(crate) fn expect_growth(&mut self, bytes: usize) {
        self.checkpoints.grow(bytes as u64);
    }

    /// A record makes the next checkpoints smaller. If there is no room to grow, they are hurried as after a message that
    /// was refused: there may be no such message.
    pub(crate) fn expect_shrinking(&mut self) {
        self.segments.wanted |= !self.has_ample_room_to_grow();
    }

    /// Whether a follower may append entries of so many bytes, of which the last makes later checkpoints larger by
    /// `growth`. Its room varies with each checkpoint, so a leader may have just missed the end of it: a little is taken
    /// beyond, or the stream would be held up.
    pub(crate) fn admit_growth(&mut self, entries: usize, growth: usize) -> bool {
        let has_room = self.has_room_to_grow_by(entries as u64, entries as u64);
        let overdraft = if has_room { 0 } else { self.overdraft + growth };
        let is_admitted = overdraft <= OVERDRAFT_BYTES && !self.is_exhausted();
        self.overdraft = if is_admitted { overdraft } else { self.overdraft };
        is_admitted
    }

    /// Whether a record of `bytes` may take the place of the `former` ones that a stream has beside its messages. A small
    /// one may be what makes checkpoints smaller.
    #[must_use]
    pub(crate) fn has_room_for_state(&self, bytes: usize, former: usize) -> bool {
        self.has_room_to_grow_by(bytes as u64, bytes.saturating_sub(former) as u64)
            || bytes <= SMALL_REMOVAL_BYTES && !self.is_exhausted()
            || bytes < former && self.has_room_to_shrink(bytes as u64, (former - bytes) as u64)
    }

    /// Whether a record of so many bytes fits, and the next two checkpoints if it makes each smaller by `saved`.
    fn has_room_to_shrink(&self, record: u64, saved: u64) -> bool {
        let needed = footprint(record + 2 * self.checkpoints.size().saturating_sub(saved)) + self.unflushed() as u64;
        !self.is_checkpointing() && self.space() > needed + self.quarters_of_segment(2)
    }

    /// Whether so many more bytes fit into the room that messages have.
    #[must_use]
    pub(crate) fn has_room_beside_reserve(&self, bytes: usize) -> bool {
        self.unflushed() + bytes <= self.room
    }

    /// Whether one entry may hold so many bytes of removals.
    #[must_use]
    pub(crate) fn has_room_for_removals(&self, bytes: usize) -> bool {
        bytes <= SMALL_REMOVAL_BYTES || footprint(bytes as u64) <= self.removal_room()
    }

    /// Whether streams may go on removing what limits demand. If not, the log sees to it that they may again.
    pub(crate) fn admit_removals(&mut self) -> bool {
        if self.unflushed() < self.room {
            return true;
        }
        let has_room = self.removal_room() > 0;
        // As after a message that was refused, checkpoints are hurried.
        self.segments.wanted |= !has_room;
        self.expedite(self.pending());
        has_room && self.unflushed() <= SMALL_REMOVAL_BYTES
    }

    /// Whether what was written since the size of a checkpoint was last known may have outgrown the room for messages. No
    /// record adds more than its own size to a snapshot.
    #[must_use]
    pub(crate) fn checkpoint_may_have_outgrown(&self) -> bool {
        let growth = self.checkpoints.growth();
        growth > self.checkpoints.size() / GROWTH_SHARE && footprint(3 * growth) > self.segments.room()
    }

    /// Whether anything was written since the size of a checkpoint was last known.
    #[must_use]
    pub(crate) fn checkpoint_may_have_shrunk(&self) -> bool {
        self.checkpoints.growth() > 0
    }

    /// The snapshots of a checkpoint would have so many bytes now, beside unapplied entries.
    pub(crate) fn set_checkpoint_size(&mut self, bytes: u64) {
        self.checkpoints.set_size(bytes);
        self.measure_room();
    }

    /// Replicas have so many bytes of entries that they have not applied.
    pub(crate) fn set_unapplied_bytes(&mut self, bytes: u64) {
        // Measuring takes a look at what all logs share, which a few small messages are not worth.
        if self.checkpoints.set_unapplied(bytes - bytes % UNAPPLIED_STEP_BYTES) {
            self.measure_room();
        }
    }

    /// So many bytes of the checkpoint that the log was opened with are unapplied entries.
    pub(crate) fn discount_recovered_checkpoint(&mut self, bytes: u64) {
        self.checkpoints.discount_recovered(bytes);
    }

    /// So many bytes of the snapshot that begins now are unapplied entries.
    pub(crate) fn snapshot_holds_unapplied(&mut self, bytes: u64) {
        self.checkpoints.hold_unapplied(bytes);
    }

    /// Gives up the checkpoint under way, which has `left` bytes of snapshots to write and no space for them. What it has
    /// written is passed over, as after a crash.
    pub(crate) fn abandon_checkpoint(&mut self, left: u64) {
        self.checkpoints.abandon(left, self.pending());
        self.measure_room();
    }
}
