//! Which messages a stream has had at one moment.

use std::ops::RangeInclusive;

use super::Stream;
use super::config::SEQ_MAX;
use super::index::seqs::Seqs;
use crate::storage::log::format::varint::{Reader, put};

/// Encoded, it is the first and the last number, and the [`Seqs`] that are gone between them.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Live {
    first: u64,
    /// The last number that was given, whether its message is there or not.
    last: u64,
    deleted: Seqs,
}

impl Stream {
    pub(crate) fn live(&self) -> Live {
        Live { first: self.first, last: self.last, deleted: self.deleted.clone() }
    }
}

impl Live {
    #[cfg(test)]
    pub(crate) fn of(seqs: RangeInclusive<u64>, gone: &[RangeInclusive<u64>]) -> Self {
        let mut deleted = Seqs::default();
        gone.iter().for_each(|range| deleted.insert_range(range.clone()));
        Self { first: *seqs.start(), last: *seqs.end(), deleted }
    }

    pub(crate) fn last(&self) -> u64 {
        self.last
    }

    pub(crate) fn contains(&self, seq: u64) -> bool {
        (self.first..=self.last).contains(&seq) && !self.deleted.contains(seq)
    }

    /// The messages among these numbers.
    pub(crate) fn count(&self, seqs: RangeInclusive<u64>) -> u64 {
        let (first, last) = (self.first.max(*seqs.start()).max(1), self.last.min(*seqs.end()));
        (last + 1).saturating_sub(first) - self.deleted.count(first..=last)
    }

    pub(crate) fn messages(&self) -> u64 {
        self.count(0..=self.last)
    }

    /// Whether the stream can have come here from `earlier`: no number was taken back, and no message has returned.
    pub(crate) fn may_follow(&self, earlier: &Self) -> bool {
        let removed = earlier.deleted.ranges_in(self.first..=earlier.last);
        let mut gone = [0..=earlier.first.saturating_sub(1)].into_iter().chain(removed);
        self.last >= earlier.last && gone.all(|seqs| self.count(seqs) == 0)
    }

    /// Only the messages behind `seq`.
    pub(crate) fn after(&self, seq: u64) -> Self {
        let (first, mut deleted) = (self.first.max(seq + 1), Seqs::default());
        self.deleted.ranges_in(first..=self.last).for_each(|seqs| deleted.insert_range(seqs));
        Self { first, last: self.last, deleted }
    }

    /// Adds the messages of `later`, which all have higher numbers.
    pub(crate) fn extend(&mut self, later: &Self) {
        if later.first > self.last + 1 {
            self.deleted.insert_range(self.last + 1..=later.first - 1);
        }
        later.deleted.ranges_in(later.first..=later.last).for_each(|seqs| self.deleted.insert_range(seqs));
        self.last = later.last;
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        [self.first, self.last].into_iter().for_each(|number| put(&mut out, number));
        self.deleted.encode(&mut out);
        out
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let mut reader = Reader::new(bytes);
        let (first, last) = (reader.number().ok()?, reader.number().ok().filter(|last| *last <= SEQ_MAX)?);
        Some(Self { first, last, deleted: Seqs::decode(&mut reader).ok()? })
    }
}
