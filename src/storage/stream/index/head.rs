//! What is known of the oldest messages, so that limits can take them away without a read.

use std::collections::VecDeque;
use std::ops::RangeInclusive;

use super::subjects::SubjectId;
use crate::base::compact::First as _;
use crate::storage::log::Time;

/// What removing a message needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Known {
    pub(crate) seq: u64,
    pub(crate) time: Time,
    pub(crate) subject: SubjectId,
    /// Bytes as the stream counts them.
    pub(crate) size: u32,
    /// Bytes of its record in the log.
    pub(crate) record: u32,
}

/// The oldest living messages, without a gap: all up to some number.
#[derive(Debug, Default)]
pub(crate) struct Head {
    known: VecDeque<Known>,
    /// Every living message up to here is known.
    upto: u64,
}

impl Head {
    /// Every living message up to this one is known.
    pub(crate) fn upto(&self) -> u64 {
        self.upto
    }

    pub(crate) fn front(&self) -> Option<&Known> {
        self.known.front()
    }

    pub(crate) fn len(&self) -> usize {
        self.known.len()
    }

    /// Adds the message after all known ones. The caller knows that none lives between.
    pub(crate) fn push(&mut self, known: Known) {
        debug_assert!(known.seq > self.upto, "{} is known already, up to {}", known.seq, self.upto);
        self.upto = known.seq;
        self.known.reserve_first();
        self.known.push_back(known);
    }

    /// No message between those known and `seq`, that one included, lives.
    pub(crate) fn extend(&mut self, seq: u64) {
        self.upto = self.upto.max(seq);
    }

    pub(crate) fn remove(&mut self, seq: u64) -> Option<Known> {
        if self.known.front().is_some_and(|front| front.seq == seq) {
            return self.known.pop_front();
        }
        let at = self.known.binary_search_by_key(&seq, |known| known.seq).ok()?;
        self.known.remove(at)
    }

    pub(crate) fn remove_range(&mut self, range: RangeInclusive<u64>) {
        self.known.drain(self.count_below(*range.start())..self.count_below(range.end() + 1));
    }

    #[inline]
    pub(crate) fn get(&self, seq: u64) -> Option<&Known> {
        let front = self.known.front().filter(|_| seq <= self.upto)?;
        // Mostly there are no gaps before it.
        let guess = self.known.get(usize::try_from(seq.checked_sub(front.seq)?).ok()?).filter(|known| known.seq == seq);
        guess.or_else(|| self.known.get(self.count_below(seq)).filter(|known| known.seq == seq))
    }

    /// Known messages before `seq`.
    pub(crate) fn count_below(&self, seq: u64) -> usize {
        self.known.partition_point(|known| known.seq < seq)
    }

    /// Gives back what a burst of removals has made it grow by.
    #[inline]
    pub(crate) fn shrink(&mut self) {
        const KEPT: usize = 2048;
        if self.known.capacity() > 8 * KEPT.max(self.known.len()) {
            self.known.shrink_to(KEPT);
        }
    }

    /// The same for a stream that may rest from now on, with many others.
    pub(crate) fn rest(&mut self) {
        if self.known.capacity() > 2 * self.known.len() {
            self.known.shrink_to_fit();
        }
    }

    /// Forgets all: nothing is known.
    pub(crate) fn clear(&mut self, upto: u64) {
        *self = Self { known: VecDeque::new(), upto };
    }

    pub(crate) fn iter(&self) -> impl ExactSizeIterator<Item = &Known> {
        self.known.iter()
    }
}
