//! The numbers of single messages that a consumer has yet to deliver: one for each key of a bucket, on every replica.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use roaring::RoaringTreemap;

/// So many are unpacked at a time. Taking one from the front of a bitmap costs about as much.
const FRONT_MAX: usize = if cfg!(test) { 2 } else { 128 };

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Singles {
    /// The lowest. Empty only if the rest is.
    front: BTreeSet<u64>,
    rest: RoaringTreemap,
}

impl FromIterator<u64> for Singles {
    fn from_iter<I: IntoIterator<Item = u64>>(seqs: I) -> Self {
        RoaringTreemap::from_iter(seqs).into()
    }
}

impl From<RoaringTreemap> for Singles {
    fn from(rest: RoaringTreemap) -> Self {
        let mut singles = Self { front: BTreeSet::new(), rest };
        singles.refill();
        singles
    }
}

impl Singles {
    #[inline]
    pub(super) fn first(&self) -> Option<&u64> {
        self.front.first()
    }

    #[inline]
    pub(super) fn pop_first(&mut self) -> Option<u64> {
        self.front.pop_first().inspect(|_| self.refill())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.front.is_empty()
    }

    pub(super) fn len(&self) -> usize {
        self.front.len() + self.rest.len() as usize
    }

    pub(super) fn contains(&self, seq: u64) -> bool {
        self.front.contains(&seq) || self.rest.contains(seq)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = u64> {
        self.front.iter().copied().chain(&self.rest)
    }

    /// Returns how many there were.
    pub(super) fn remove_range(&mut self, range: RangeInclusive<u64>) -> u64 {
        if range.is_empty() || self.is_empty() {
            return 0;
        }
        let mut count = match range.start() == range.end() {
            true => self.rest.remove(*range.start()).into(),
            false => self.rest.remove_range(range.clone()),
        };
        while let Some(gone) = self.front.range(range.clone()).next().copied() {
            count += u64::from(self.front.remove(&gone));
        }
        self.refill();
        count
    }

    pub(super) fn heap_bytes(&self) -> usize {
        self.front.len() * 3 / 2 * size_of::<u64>() + self.rest.serialized_size()
    }

    fn refill(&mut self) {
        if self.front.is_empty() {
            self.front = self.rest.iter().take(FRONT_MAX).collect();
            self.front.last().into_iter().for_each(|last| _ = self.rest.remove_range(..=*last));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn they_are_a_set_that_takes_little_memory() {
        let mut expected = BTreeSet::from_iter((1..100_000).chain([1 << 33, 1 << 62]));
        let mut singles = Singles::from_iter(expected.iter().copied());
        assert!(singles.heap_bytes() < 20_000);
        for range in [2..=2, 50..=50, 0..=60, 63..=1 << 33, 0..=u64::MAX] {
            let before = expected.len();
            expected.retain(|seq| !range.contains(seq));
            assert_eq!(singles.remove_range(range), (before - expected.len()) as u64);
            assert_eq!((singles.pop_first(), singles.len()), (expected.pop_first(), expected.len()));
            assert!(singles.iter().eq(expected.iter().copied()) && singles.first() == expected.first());
        }
    }
}
