//! How much garbage makes a segment worth cleaning.
//!
//! The less garbage a segment has, the more is copied for each byte that comes back. So it depends on the need:
//!
//! | The log | cleans a segment with |
//! |---|---|
//! | usually | a half of garbage |
//! | tidies up (`idle.rs`) | a tenth of removed messages, until little is left; a large file that is half empty |
//! | is full | a twentieth |

use super::Log;
use super::idle::GAIN_BYTES;
use crate::storage::log::clean::is_retired;
use crate::storage::log::ids::SegmentNo;
use crate::storage::log::segments::Segment;

/// One part in so many of what is written in a segment has to be garbage.
const PARTS: u64 = 2;
const PARTS_WHEN_IDLE: u64 = 10;
const PARTS_WHEN_FULL: u64 = 20;

/// Removed messages that an idle log leaves where they lie among many others. As much of one file may stay unused.
const TOLERATED_BYTES: u64 = 12 << 20;

impl Log {
    /// Tells whether a sealed segment is worth cleaning for its space, as things are now.
    pub(in crate::storage::log) fn worth_cleaning(&self) -> impl Fn(SegmentNo, &Segment) -> bool {
        let parts = if self.is_full() { PARTS_WHEN_FULL } else { PARTS };
        // Later segments hold what tidying up has written: it would not end if it took those too.
        let scattered_upto = self.idleness.tidies_upto().filter(|_| self.dead_bytes() > TOLERATED_BYTES);
        move |no, segment| {
            let end = u64::from(segment.end);
            segment.reclaimable() * parts >= end
                || scattered_upto.is_some_and(|upto| no <= upto) && segment.dead * PARTS_WHEN_IDLE >= end
                || self.is_oversized(segment)
        }
    }

    /// Whether an idle log seals its open segment, so that cleaning takes it.
    pub(super) fn is_worth_sealing(&self) -> bool {
        let Some(segment) = self.open_segment() else { return false };
        segment.reclaimable() >= GAIN_BYTES && self.worth_cleaning()(self.tail.segment, segment)
            || self.is_oversized(segment)
    }

    /// Whether the messages of a segment would take much less space in the small files of a log that tidies up.
    fn is_oversized(&self, segment: &Segment) -> bool {
        let small = self.segments.small_bytes.filter(|_| self.idleness.tidies_upto().is_some());
        let gain = segment.reclaimable() + u64::from(segment.bytes.saturating_sub(segment.end));
        small.is_some_and(|small| segment.bytes / 4 >= small && gain >= 2 * u64::from(small).max(GAIN_BYTES))
            && gain >= TOLERATED_BYTES.min(u64::from(segment.bytes) / 2)
            && self.segments.spare_sizes().all(|bytes| Some(bytes) <= small)
    }

    /// Bytes of removed messages in segments that are not retired.
    fn dead_bytes(&self) -> u64 {
        let segments = self.segments.in_use.iter().filter(|(no, _)| !is_retired(&self.retired, **no));
        segments.map(|(_, segment)| segment.dead.min(segment.records)).sum()
    }

    /// Bytes of the files that the next two checkpoints let go of. A checkpoint that begins before the last records
    /// about a segment are flushed does nothing for it.
    pub(in crate::storage::log) fn retired_bytes(&self) -> u64 {
        let retired = self.retired.iter().filter(|retired| retired.at.is_some());
        let retired = retired.filter_map(|retired| self.segments.in_use.get(&retired.segment));
        retired.map(|segment| u64::from(segment.bytes)).sum()
    }
}
