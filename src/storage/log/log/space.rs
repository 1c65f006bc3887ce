//! Keeps the [ledger of disk space](crate::storage::log::ledger) up to date, and admits writers by it.

use super::{Full, Log};
use crate::storage::log::ids::BLOCK_BYTES;
use crate::storage::log::ledger::{GROWTH_SHARE, SMALL_REMOVAL_BYTES, SpaceClass, SpaceLedger, footprint};

/// Unapplied entries count in steps of this size.
const UNAPPLIED_STEP_BYTES: u64 = 16 << 10;

/// A log claims so much more space than it needs, so that not each message has to.
const CLAIM_AHEAD_BYTES: usize = 256 << 10;

impl Log {
    /// Whether the disk has space for a writer of this class. Messages have to [reserve](Log::reserve) theirs.
    #[inline]
    #[must_use]
    pub(crate) fn has_space_for(&self, class: SpaceClass) -> bool {
        self.ledger().admits(class)
    }

    #[inline]
    pub(in crate::storage::log) fn ledger(&self) -> SpaceLedger<'_> {
        SpaceLedger {
            segments: &self.segments,
            checkpoints: &self.checkpoints,
            retired: &self.retired,
            open: self.commits.unflushed_from(),
            unflushed: self.unflushed(),
            room: self.claim.room(),
            is_checkpointing: self.is_checkpointing(),
        }
    }

    /// Bytes of messages that are sure to find space.
    pub(crate) fn room_for_messages(&self) -> usize {
        self.claim.room()
    }

    /// As [`Log::reserve`], for messages of so many bytes.
    #[inline]
    pub(crate) fn reserve_bytes(&mut self, bytes: usize) -> Result<(), Full> {
        // What is appended may be padded, and its index and the end of the segment take something too.
        let wanted = self.batches.unflushed_with(bytes) + 4 * BLOCK_BYTES;
        if self.claim.covers(wanted) {
            return Ok(());
        }
        self.claim_room(wanted + CLAIM_AHEAD_BYTES);
        if self.claim.covers(wanted) {
            return Ok(());
        }
        self.measure_room();
        self.segments.wanted = true;
        Err(Full)
    }

    /// Finds out how much may be unflushed, and claims space for no more than what is.
    pub(super) fn measure_room(&mut self) {
        // An empty batch has a size too. Claims of idle logs would keep each other from making files.
        self.claim_room(if self.is_at_rest() { 0 } else { self.unflushed() });
    }

    /// Claims the space that so many unflushed bytes need beyond the log's files, and finds out whether it is there.
    fn claim_room(&mut self, unflushed: usize) {
        self.segments.for_checkpoints = self.ledger().for_checkpoints();
        let in_files = self.ledger().room_in(self.segments.ready());
        // Only half of a file counts as room.
        self.segments.set_free(self.claim.replace(2 * unflushed.saturating_sub(in_files) as u64));
        let (room, surplus) = (self.ledger().room_in(self.segments.space()), self.ledger().surplus());
        self.claim.settle(room, in_files.max(unflushed), surplus);
    }

    /// Bytes of snapshots that the checkpoint under way, or else the next one, is expected to write from now on.
    #[must_use]
    pub(crate) fn snapshot_bytes_left(&self) -> u64 {
        self.checkpoints.bytes_left()
    }

    /// A record makes the next checkpoints larger by up to so many bytes. That counts at once: many such records may come
    /// before a checkpoint is measured, and none is measured while one is written.
    pub(crate) fn expect_growth(&mut self, bytes: usize) {
        self.checkpoints.grow(bytes as u64);
    }

    /// A record makes the next checkpoints smaller. If there is no room to grow, they are hurried as after a message that
    /// was refused: there may be no such message.
    pub(crate) fn expect_shrinking(&mut self) {
        self.segments.wanted |= !self.has_space_for(SpaceClass::GrowthWithMargin);
    }

    /// Whether a follower may append entries of so many bytes, of which the last makes later checkpoints larger by
    /// `growth`. Its room varies with each checkpoint, so a leader may have just missed the end of it: a little is taken
    /// beyond, or the stream would be held up.
    pub(crate) fn admit_growth(&mut self, entries: usize, growth: usize) -> bool {
        let has_room = self.has_space_for(SpaceClass::Growth { record: entries, growth: entries });
        self.has_space_for(SpaceClass::SmallRecords) && self.claim.overdraw(growth, has_room)
    }

    /// Whether streams may go on removing what limits demand. If not, the log sees to it that they may again.
    pub(crate) fn admit_removals(&mut self) -> bool {
        if self.unflushed() < self.claim.room() {
            return true;
        }
        let has_room = self.has_space_for(SpaceClass::RemovalStep);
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
