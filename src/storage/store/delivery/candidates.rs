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

use crate::base::clock::Tick;
use crate::storage::log::format::varint;
use crate::storage::store::{DELTA, head};

/// The consumer number under which candidates are recorded.
pub(in crate::storage::store) const CANDIDATES: u32 = 0;

/// How long the numbers of a stream wait for a review, which may take any time and be asked for again and again.
const WAIT_NS_MAX: i64 = 1_000_000_000;

/// The candidates for removal of one stream: about two bytes for each at most, and nothing for a sweep.
#[derive(Debug, Default)]
pub(in crate::storage::store) struct Candidates {
    /// Messages that a consumer has acknowledged and that are still in the stream.
    pub(super) acknowledged: RoaringTreemap,
    /// Those of them that are to be reviewed.
    pub(super) due: RoaringTreemap,
    /// Messages that are to be reviewed because of a request, such as the deletion of a consumer.
    pub(super) sweep: Range<u64>,
    /// The sweep that follows. If requests set the running one back, it might never reach its end.
    next_sweep: Range<u64>,
    /// Since when there has been something to review without a break.
    busy_since: Option<Tick>,
    /// That has lasted too long to wait for it.
    is_overdue: bool,
}

/// The least range that covers both.
fn hull(a: &Range<u64>, b: &Range<u64>) -> Range<u64> {
    match (a.is_empty(), b.is_empty()) {
        (_, true) => a.clone(),
        (true, _) => b.clone(),
        _ => a.start.min(b.start)..a.end.max(b.end),
    }
}

impl Candidates {
    /// Whether nothing waits for a review.
    pub(in crate::storage::store) fn is_empty(&self) -> bool {
        self.due.is_empty() && self.sweep.is_empty()
    }

    /// Whether the numbers of the stream are about to change, and worth waiting for.
    pub(in crate::storage::store) fn delays_state(&self) -> bool {
        !self.is_empty() && !self.is_overdue
    }

    /// Notes how long the review has lasted, after each slice of it.
    pub(super) fn note_time(&mut self, now: Tick) {
        self.busy_since = (!self.is_empty()).then(|| self.busy_since.unwrap_or(now));
        self.is_overdue = self.busy_since.is_some_and(|since| now >= since + WAIT_NS_MAX);
    }

    /// All acknowledged messages are to be reviewed: whoever still needed them may have gone.
    pub(in crate::storage::store) fn review_acknowledged(&mut self) {
        self.due.clone_from(&self.acknowledged);
    }

    /// Has `range` swept. Returns whether that changed the [record](Candidates::sweep_record).
    pub(super) fn extend_sweep(&mut self, range: Range<u64>) -> bool {
        let before = hull(&self.sweep, &self.next_sweep);
        let is_passed = !self.sweep.is_empty() && range.start < self.sweep.start;
        let sweep = if is_passed { &mut self.next_sweep } else { &mut self.sweep };
        *sweep = hull(sweep, &range);
        hull(&self.sweep, &self.next_sweep) != before
    }

    /// The next message to review.
    pub(super) fn first(&self) -> Option<u64> {
        self.due.min().into_iter().chain(self.sweep.clone().next()).min()
    }

    /// The review has covered everything up to and including `seq`.
    pub(super) fn reviewed(&mut self, seq: u64) {
        self.due.remove_range(..=seq);
        self.sweep.start = self.sweep.start.max(seq.saturating_add(1));
        if self.sweep.is_empty() {
            self.sweep = std::mem::take(&mut self.next_sweep);
        }
    }

    /// Messages have left the stream.
    pub(super) fn removed(&mut self, seqs: RangeInclusive<u64>) {
        if !self.acknowledged.is_empty() {
            self.acknowledged.remove_range(seqs);
        }
    }

    /// The same, for one that has not been told of each.
    pub(in crate::storage::store) fn forget_gone(&mut self, is_gone: impl Fn(u64) -> bool) {
        self.acknowledged = self.acknowledged.iter().filter(|seq| !is_gone(*seq)).collect();
    }

    /// The record of the sweep alone.
    pub(super) fn sweep_record(&self) -> Vec<u8> {
        let mut record = head(CANDIDATES, DELTA);
        self.encode_sweep(&mut record);
        record
    }

    /// The record of all candidates, if there are any.
    pub(super) fn full_record(&self) -> Option<Vec<u8>> {
        (!self.acknowledged.is_empty() || !self.sweep.is_empty()).then(|| {
            let mut record = head(CANDIDATES, DELTA);
            self.encode(&mut record);
            record
        })
    }

    /// Appends that record without its head.
    pub(in crate::storage::store) fn encode(&self, out: &mut Vec<u8>) {
        self.encode_sweep(out);
        self.acknowledged.serialize_into(out).expect("a vector takes all bytes");
    }

    fn encode_sweep(&self, out: &mut Vec<u8>) {
        let Range { start, end } = hull(&self.sweep, &self.next_sweep);
        varint::put(out, start);
        varint::put(out, end);
    }

    /// Applies a record without its head; `None` if it is malformed.
    pub(in crate::storage::store) fn replay(&mut self, mut record: &[u8]) -> Option<()> {
        self.sweep = varint::take(&mut record)?..varint::take(&mut record)?;
        self.next_sweep = Range::default();
        if !record.is_empty() {
            self.acknowledged |= RoaringTreemap::deserialize_from(record).ok()?;
        }
        Some(())
    }
}
