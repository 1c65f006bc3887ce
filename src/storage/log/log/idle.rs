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
use crate::storage::log::format::run::{Kind, PlacedRun};
use crate::storage::log::ids::{BLOCK_BYTES, SegmentNo};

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
pub(super) struct Idleness {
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
    pub(super) fn removed(&mut self, bytes: u64) {
        self.removed = self.removed.saturating_add(bytes);
    }

    pub(super) fn is_busy(&self) -> bool {
        self.busy_until.is_some()
    }

    /// While the log tidies up: the newest segment when it began to.
    pub(super) fn tidies_upto(&self) -> Option<SegmentNo> {
        self.tidying.map(|tidying| tidying.newest)
    }
}

/// Bytes of a commit that users have caused: neither cleaning nor a checkpoint.
fn bytes_of_users(runs: &[PlacedRun]) -> u64 {
    let of_users = runs.iter().filter(|run| run.kind != Kind::Snapshot && run.moved_from.is_none());
    of_users.map(|run| u64::from(run.content_bytes)).sum::<u64>().next_multiple_of(BLOCK_BYTES as u64)
}

impl Log {
    /// A log that was just opened may have any amount of garbage.
    pub(crate) fn tidy_up_soon(&mut self) {
        self.idleness.removed = u64::MAX;
    }

    /// Whether users write much, or have done so lately.
    pub(crate) fn is_busy(&self) -> bool {
        self.idleness.is_busy()
    }

    /// Whether it is idle and tidies up.
    pub(crate) fn is_tidying_up(&self) -> bool {
        self.idleness.tidying.is_some()
    }

    /// Takes note of a commit of so many bytes, with these runs.
    pub(super) fn note_activity(&mut self, now: &Clock, written: u64, runs: &[PlacedRun]) {
        let idleness = &mut self.idleness;
        idleness.written += written;
        let of_users = bytes_of_users(runs);
        self.usage.wrote(of_users, written);
        let (end, bytes) = idleness.period.filter(|(end, _)| now.tick() < *end).unwrap_or((now.tick() + IDLE_NS, 0));
        idleness.period = Some((end, bytes + of_users));
        if bytes + of_users >= BUSY_BYTES {
            (idleness.period, idleness.busy_until, idleness.tidying) = (None, Some(now.tick() + IDLE_NS), None);
        }
        let is_shrinking = idleness.tidying.is_some_and(|tidying| tidying.step != Step::Shrink);
        if idleness.is_busy() || idleness.written >= SMALL_FILES_BYTES && !is_shrinking {
            self.segments.small_bytes = None;
        }
    }

    fn has_to_tidy_up(&self) -> bool {
        self.idleness.written.saturating_add(self.idleness.removed) >= CHURN_BYTES.max(self.checkpoints.size())
    }

    /// When the log will be idle, if it has anything to do then.
    pub(crate) fn idle_at(&self) -> Option<Tick> {
        self.idleness.busy_until.filter(|_| self.has_to_tidy_up())
    }

    /// Takes the next step of tidying up, if the log is idle and the last one has had its effect. Returns whether
    /// cleaning and checkpoints have to look again for that.
    pub(crate) fn tidy_up(&mut self, now: &Clock, is_cleaning: bool) -> bool {
        let was_busy = self.idleness.busy_until.take_if(|until| now.tick() >= *until).is_some();
        let Some(Tidying { newest, step }) = self.idleness.tidying else {
            let begins = !self.idleness.is_busy() && self.has_to_tidy_up();
            self.idleness.tidying = begins.then_some(Tidying { newest: self.tail.segment, step: Step::Shrink });
            return begins || was_busy;
        };
        let is_unflushed = self.is_sealing() || self.retired.awaits_flush();
        if is_cleaning || is_unflushed || self.is_checkpointing() || self.fault.is_some() {
            return false;
        }
        let next = match step {
            Step::Shrink => {
                self.segments.shrink();
                Some(Step::Seal)
            }
            Step::Seal | Step::AwaitFiles(_) if self.segments.is_shrinking() => return false,
            Step::AwaitFiles(left) => Some(Step::Checkpoint(left)),
            Step::Checkpoint(left) if self.segments.is_shrinking() => Some(Step::AwaitFiles(left)),
            Step::Seal => {
                if self.is_worth_sealing() {
                    self.seal(now);
                }
                Some(Step::Checkpoint(CHECKPOINTS_MAX))
            }
            // Two of the checkpoints among the garbage are only replaced, and the gain is to be worth another.
            Step::Checkpoint(left @ 1..)
                if self.retired.bytes(&self.segments) >= 3 * self.checkpoints.size() + GAIN_BYTES =>
            {
                Some(Step::AwaitCheckpoint(left - 1))
            }
            // It would have begun by now if there were space for it.
            Step::Checkpoint(_) | Step::AwaitCheckpoint(_) => {
                self.segments.shrink();
                (self.idleness.written, self.idleness.removed) = (0, 0);
                None
            }
        };
        self.idleness.tidying = next.map(|step| Tidying { newest, step });
        true
    }

    /// Whether tidying up asks for a checkpoint.
    pub(in crate::storage::log) fn awaits_checkpoint(&self) -> bool {
        matches!(self.idleness.tidying, Some(Tidying { step: Step::AwaitCheckpoint(_), .. }))
    }

    /// A checkpoint has begun.
    pub(in crate::storage::log) fn note_checkpoint(&mut self) {
        if let Some(Tidying { step, .. }) = &mut self.idleness.tidying
            && let Step::AwaitCheckpoint(left) = *step
        {
            *step = Step::Checkpoint(left);
        }
    }
}
