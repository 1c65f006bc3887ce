//! Erasing: what was removed is overwritten on disk.
//!
//! That takes a whole segment: it is sealed, its live messages are moved, and its file is filled with zeros. So
//! erasures are gathered, and those of one segment share that work. They are recorded at once: after a restart the work
//! begins without a wait.

use super::Log;
use crate::base::clock::{Clock, Tick};
use crate::storage::log::durable::Pending;
use crate::storage::log::format::run::{Kind, Urgency};
use crate::storage::log::format::varint;
use crate::storage::log::ids::SegmentNo;

/// An erasure waits so long for others.
const GATHER_NS: i64 = 1_000_000_000;
/// Least time from one beginning of the work to the next, for erasures that keep coming.
const INTERVAL_NS: i64 = 10_000_000_000;

/// When the work for erasures begins.
#[derive(Debug, Default)]
pub(super) struct Erasures {
    /// For those that are being gathered.
    due: Option<Tick>,
    not_before: Option<Tick>,
}

impl Log {
    /// What has been removed from these segments is to be overwritten soon. When what this returns is flushed, it is
    /// done after a crash too.
    pub fn erase(&mut self, now: &Clock, segments: &[SegmentNo]) -> Pending {
        let mut content = Vec::new();
        for no in segments {
            if self.segments.in_use.get(no).is_some_and(|segment| !segment.erase) {
                self.segments.gathered.insert(*no);
                let due = now.tick() + GATHER_NS;
                self.erasures.due.get_or_insert(due.max(self.erasures.not_before.unwrap_or(due)));
            }
            varint::put(&mut content, no.0.into());
        }
        self.control(now, None, Kind::Mark, &content, Urgency::Now)
    }

    /// Has a segment overwritten whose messages have been moved: an erasure of one of them would find only its copy.
    pub(crate) fn erase_originals(&mut self, segment: SegmentNo) {
        self.segments.with_originals.insert(segment);
    }

    /// Whether the file of a segment is to be overwritten.
    pub(crate) fn is_to_be_erased(&self, segment: SegmentNo) -> bool {
        self.segments.is_to_be_erased(segment)
    }

    /// When [`Log::begin_erasing`] is to be called.
    pub(crate) fn erasing_due(&self) -> Option<Tick> {
        self.erasures.due
    }

    /// Ends the wait of what was gathered: the commit that follows seals the open segment if it is among them, and
    /// cleaning takes them before others.
    pub(crate) fn begin_erasing(&mut self, now: &Clock) {
        self.erasures = Erasures { due: None, not_before: Some(now.tick() + INTERVAL_NS) };
        for no in std::mem::take(&mut self.segments.gathered) {
            self.segments.in_use.get_mut(&no).expect("a segment that is recycled is gathered no longer").erase = true;
        }
        if self.commits.open_segment(&self.segments).is_some_and(|segment| segment.erase) {
            self.seal(now);
        }
    }
}
