//! Messages of an interest stream or a work queue that have a reason to go, once no consumer needs them.
//!
//! Acknowledgements are recorded in the consumers' deltas. The rest is a delta of consumer 0, which does not exist and
//! which released versions therefore skip:
//!
//! | part | content |
//! |---|---|
//! | sweep | first sequence number and the one behind the last, as varints; replaces the sweep before |
//! | acknowledged | only behind a snapshot: a 64-bit Roaring bitmap in its portable form; adds to what is known |

use std::ops::{Range, RangeInclusive};

use roaring::RoaringTreemap;

use crate::log::format::varint;
use crate::store::{DELTA, head};

/// The consumer number under which candidates are recorded.
pub(in crate::store) const CANDIDATES: u32 = 0;

/// The candidates for removal of one stream: about two bytes for each at most, and nothing for a sweep.
#[derive(Debug, Default)]
pub(in crate::store) struct Candidates {
    /// Messages that a consumer has acknowledged and that are still in the stream.
    pub(super) acknowledged: RoaringTreemap,
    /// Those of them that are to be reviewed.
    pub(super) due: RoaringTreemap,
    /// Messages that are to be reviewed because of a request, such as the deletion of a consumer.
    pub(super) sweep: Range<u64>,
}

impl Candidates {
    /// Whether nothing waits for a review.
    pub(in crate::store) fn is_empty(&self) -> bool {
        self.due.is_empty() && self.sweep.is_empty()
    }

    /// All acknowledged messages are to be reviewed: whoever still needed them may have gone.
    pub(in crate::store) fn review_acknowledged(&mut self) {
        self.due.clone_from(&self.acknowledged);
    }

    /// Widens the sweep to cover `range`. Returns whether that changed it.
    pub(super) fn extend_sweep(&mut self, range: Range<u64>) -> bool {
        if range.is_empty() {
            return false;
        }
        let Range { start, end } = self.sweep;
        self.sweep = if start < end { start.min(range.start)..end.max(range.end) } else { range };
        self.sweep != (start..end)
    }

    /// The next message to review.
    pub(super) fn first(&self) -> Option<u64> {
        self.due.min().into_iter().chain(self.sweep.clone().next()).min()
    }

    /// The review has covered everything up to and including `seq`.
    pub(super) fn reviewed(&mut self, seq: u64) {
        self.due.remove_range(..=seq);
        self.sweep.start = self.sweep.start.max(seq.saturating_add(1));
    }

    /// Messages have left the stream.
    pub(super) fn removed(&mut self, seqs: RangeInclusive<u64>) {
        if !self.acknowledged.is_empty() {
            self.acknowledged.remove_range(seqs);
        }
    }

    /// The record of the sweep alone.
    pub(super) fn sweep_record(&self) -> Vec<u8> {
        let mut record = head(CANDIDATES, DELTA);
        varint::put(&mut record, self.sweep.start);
        varint::put(&mut record, self.sweep.end);
        record
    }

    /// The record of all candidates, if there are any.
    pub(super) fn full_record(&self) -> Option<Vec<u8>> {
        (!self.acknowledged.is_empty() || !self.sweep.is_empty()).then(|| {
            let mut record = self.sweep_record();
            self.acknowledged.serialize_into(&mut record).expect("a vector takes all bytes");
            record
        })
    }

    /// Applies a record without its head; `None` if it is malformed.
    pub(in crate::store) fn replay(&mut self, mut record: &[u8]) -> Option<()> {
        self.sweep = varint::take(&mut record)?..varint::take(&mut record)?;
        if !record.is_empty() {
            self.acknowledged |= RoaringTreemap::deserialize_from(record).ok()?;
        }
        Some(())
    }
}
