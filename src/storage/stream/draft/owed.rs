//! Accounts of messages that a filter has removed without their details. The indexes of segments are asked for the same
//! filter once more, so that the blocks between those messages are not read.

use super::purge::Victim;
use super::removing::Details;
use super::settle::{SLICE, SubjectSearch};
use super::*;
use crate::storage::stream::change::Cause;
use crate::storage::stream::learning::Reading;

/// Messages of further filters are read.
const FILTERS_MAX: usize = 16;
/// A block with so many owed messages is read: an index would go through a long list again for each slice.
const DENSE: u64 = 64;

/// The filters by which owed messages were removed.
#[derive(Debug, Default)]
pub(super) struct OwedFilters {
    filters: Vec<Box<[u8]>>,
    /// The indexes have told all that they can of the numbers below.
    next: u64,
}

impl OwedFilters {
    /// These messages, ascending, are about to be removed by `filter`.
    pub(super) fn note(&mut self, filter: &[u8], victims: &[Victim]) {
        let Some((first, _)) = victims.iter().find(|(_, known)| known.is_none()) else { return };
        self.next = self.next.min(*first);
        if self.filters.len() < FILTERS_MAX && !self.filters.iter().any(|noted| **noted == *filter) {
            self.filters.push(filter.into());
        }
    }

    /// What to ask an index for about a slice of the owed messages, the first of which begins `block`.
    pub(super) fn search(&self, owed: &Seqs, &Block { from, upto, .. }: &Block) -> Option<SubjectSearch> {
        if self.filters.is_empty() || from < self.next || owed.count(from..=upto) >= DENSE {
            return None;
        }
        let (last, mut width) = (owed.max()?, SLICE as u64);
        while width < last - from && owed.count(from..=from + width) < SLICE as u64 / 2 {
            width *= 2;
        }
        Some(SubjectSearch {
            filters: self.filters.clone(),
            seqs: from..=last.min(from + width - 1),
            is_backward: false,
        })
    }
}

impl Decider<'_> {
    /// Accounts for a slice of the owed messages among those that the [`OwedFilters`] select.
    pub(super) fn account_matches(&mut self, reading: &Reading, recorder: &mut impl Recorder) {
        let (stream, mut budget, mut matches) = (self.stream, SLICE, reading.found.iter());
        while budget > 0
            && let Some(known) = matches.find(|known| self.draft.owed.contains(known.seq))
        {
            let details = Details::of(stream, known);
            self.spend(&mut budget, Some(details));
            self.account(known.seq, details, Cause::Other);
        }
        self.draft.owed_filters.next = matches.next().map_or(reading.block.upto + 1, |known| known.seq);
        self.record(&[], Urgency::RideAlong, recorder);
    }
}
