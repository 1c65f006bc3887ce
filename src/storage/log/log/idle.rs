//! What a log does when little is written to it: it cleans to the end, and gives files back.
//!
//! A busy log keeps large files ready, leaves segments alone until half of them is garbage, and writes a checkpoint only
//! for much of it. An idle log *tidies up*, if enough has been written or removed since it last did:
//!
//! 1. Cleaning goes on until it finds nothing, and takes segments with less garbage too (`garbage.rs`).
//! 2. The spare files are exchanged for small ones.
//! 3. The open segment is sealed, if that is worth cleaning. What it holds of value is moved into the small files.
//! 4. Checkpoints are written, until the retired segments are recycled. Their files are surplus, and are removed.
//!
//! Each step is taken once or a bounded number of times, so the log comes to rest although these steps leave garbage
//! themselves. A log that becomes busy gives up, and begins anew when it is idle again.

use super::Log;
use crate::base::clock::{Clock, Tick};
use crate::storage::log::ids::SegmentNo;
use crate::storage::log::retired::RetiredSegments;
use crate::storage::log::segments::Segments;

/// A log is busy while its users write [`BUSY_BYTES`] within this time, and for as long afterwards. So a heartbeat does
/// not keep it from tidying up.
const IDLE_NS: i64 = 2_000_000_000;
const BUSY_BYTES: u64 = 1 << 20;
/// Least bytes that are written or removed before the log tidies up again.
const CHURN_BYTES: u64 = 4 << 20;
/// Cleaning that writes more than this gets large files, as a busy log does.
const SMALL_FILES_BYTES: u64 = 16 << 20;
/// Sealing or a checkpoint has to gain so many bytes.
pub(super) const GAIN_BYTES: u64 = 2 << 20;
/// Recycling takes two checkpoints. The first may begin in a retired segment, or end a segment that is retired then.
const CHECKPOINTS_MAX: u8 = 4;

/// Whether a log is busy, and how far it is with tidying up.
#[derive(Debug, Default)]
pub(in crate::storage::log) struct Idleness {
    /// The end of a period of [`IDLE_NS`], and the bytes that users have written in it.
    period: Option<(Tick, u64)>,
    busy_until: Option<Tick>,
    /// Bytes written since the log has last tidied up.
    written: u64,
    /// Bytes of messages that have been removed or moved since then.
    removed: u64,
    tidying: Option<Tidying>,
}

#[derive(Clone, Copy, Debug)]
struct Tidying {
    /// The newest segment when it began.
    newest: SegmentNo,
    step: Step,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Shrink,
    Seal,
    /// So many more may be written.
    Checkpoint(u8),
    /// One is asked for, and so many more may follow.
    AwaitCheckpoint(u8),
    /// Recycled files are being overwritten and removed. Cleaning looks again after that: while large ones are spare, it
    /// leaves a large file alone that is half empty.
    AwaitFiles(u8),
}

impl Idleness {
    /// So many bytes of messages are needed no longer.
    pub(in crate::storage::log) fn removed(&mut self, bytes: u64) {
        self.removed = self.removed.saturating_add(bytes);
    }

    pub(super) fn is_busy(&self) -> bool {
        self.busy_until.is_some()
    }

    pub(super) fn busy_until(&self) -> Option<Tick> {
        self.busy_until
    }

    /// While the log tidies up: the newest segment when it began to.
    pub(super) fn tidies_upto(&self) -> Option<SegmentNo> {
        self.tidying.map(|tidying| tidying.newest)
    }

    /// Takes note of a commit of so many bytes of users, and so many in all.
    pub(super) fn wrote(&mut self, now: &Clock, of_users: u64, written: u64, segments: &mut Segments) {
        self.written += written;
        let (end, bytes) = self.period.filter(|(end, _)| now.tick() < *end).unwrap_or((now.tick() + IDLE_NS, 0));
        self.period = Some((end, bytes + of_users));
        if bytes + of_users >= BUSY_BYTES {
            (self.period, self.busy_until, self.tidying) = (None, Some(now.tick() + IDLE_NS), None);
        }
        let is_shrinking = self.tidying.is_some_and(|tidying| tidying.step != Step::Shrink);
        if self.is_busy() || self.written >= SMALL_FILES_BYTES && !is_shrinking {
            segments.small_bytes = None;
        }
    }

    fn has_to_tidy_up(&self, checkpoint_bytes: u64) -> bool {
        self.written.saturating_add(self.removed) >= CHURN_BYTES.max(checkpoint_bytes)
    }

    /// Begins to tidy up if it is time. Returns whether it has, or the log has just become idle.
    fn begin(&mut self, now: &Clock, newest: SegmentNo, checkpoint_bytes: u64) -> bool {
        let was_busy = self.busy_until.take_if(|until| now.tick() >= *until).is_some();
        let begins = !self.is_busy() && self.has_to_tidy_up(checkpoint_bytes);
        self.tidying = begins.then_some(Tidying { newest, step: Step::Shrink });
        begins || was_busy
    }

    /// Returns the step that is taken, unless that has to wait. Sealing is left to the caller.
    fn advance(&mut self, segments: &mut Segments, retired: &RetiredSegments, checkpoint_bytes: u64) -> Option<Step> {
        debug_assert!(!self.is_busy(), "a busy log gives up tidying");
        let Tidying { newest, step } = self.tidying?;
        let next = match step {
            Step::Shrink => {
                segments.shrink();
                Some(Step::Seal)
            }
            Step::Seal | Step::AwaitFiles(_) if segments.is_shrinking() => return None,
            Step::AwaitFiles(left) => Some(Step::Checkpoint(left)),
            Step::Checkpoint(left) if segments.is_shrinking() => Some(Step::AwaitFiles(left)),
            Step::Seal => Some(Step::Checkpoint(CHECKPOINTS_MAX)),
            // Two of the checkpoints among the garbage are only replaced, and the gain is to be worth another.
            Step::Checkpoint(left @ 1..) if retired.bytes(segments) >= 3 * checkpoint_bytes + GAIN_BYTES => {
                Some(Step::AwaitCheckpoint(left - 1))
            }
            // It would have begun by now if there were space for it.
            Step::Checkpoint(_) | Step::AwaitCheckpoint(_) => {
                segments.shrink();
                (self.written, self.removed) = (0, 0);
                None
            }
        };
        self.tidying = next.map(|step| Tidying { newest, step });
        Some(step)
    }

    /// Whether tidying up asks for a checkpoint.
    pub(in crate::storage::log) fn awaits_checkpoint(&self) -> bool {
        matches!(self.tidying, Some(Tidying { step: Step::AwaitCheckpoint(_), .. }))
    }

    /// A checkpoint has begun.
    pub(in crate::storage::log) fn note_checkpoint(&mut self) {
        if let Some(Tidying { step, .. }) = &mut self.tidying
            && let Step::AwaitCheckpoint(left) = *step
        {
            *step = Step::Checkpoint(left);
        }
    }
}

impl Log {
    /// A log that was just opened may have any amount of garbage.
    pub(crate) fn tidy_up_soon(&mut self) {
        self.idleness.removed(u64::MAX);
    }

    /// Whether users write much, or have done so lately.
    pub(crate) fn is_busy(&self) -> bool {
        self.idleness.is_busy()
    }

    /// Whether it is idle and tidies up.
    pub(crate) fn is_tidying_up(&self) -> bool {
        self.idleness.tidies_upto().is_some()
    }

    /// When the log will be idle, if it has anything to do then.
    pub(crate) fn idle_at(&self) -> Option<Tick> {
        self.idleness.busy_until.filter(|_| self.idleness.has_to_tidy_up(self.checkpoints.size()))
    }

    /// Takes the next step of tidying up, if the log is idle and the last one has had its effect. Returns whether
    /// cleaning and checkpoints have to look again for that.
    pub(crate) fn tidy_up(&mut self, now: &Clock, is_cleaning: bool) -> bool {
        let newest = self.commits.tail().segment;
        if !self.is_tidying_up() {
            return self.idleness.begin(now, newest, self.checkpoints.size());
        }
        let is_unflushed = self.commits.is_sealing(&self.segments) || self.retired.awaits_flush();
        if is_cleaning || is_unflushed || self.is_checkpointing() || self.fault().is_some() {
            return false;
        }
        let step = self.idleness.advance(&mut self.segments, &self.retired, self.checkpoints.size());
        let is_worth_sealing = |segment| self.garbage().is_worth_sealing(newest, segment);
        if step == Some(Step::Seal) && self.commits.open_segment(&self.segments).is_some_and(is_worth_sealing) {
            self.seal(now);
        }
        step.is_some()
    }
}
