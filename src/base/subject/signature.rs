//! Rules out most pairs of a filter and a subject with a few instructions, where many of each have to be compared at once.

use std::hash::BuildHasher as _;

use foldhash::quality::FixedState;

use super::{ONE, REST, has_wildcard, selects, tokens};

/// A Bloom filter of tokens with their places, and of their number.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Signature([u64; 4]);

impl Signature {
    pub(crate) fn of_subject(subject: &[u8]) -> Self {
        Self::of(subject, true)
    }

    pub(crate) fn of_filter(filter: &[u8]) -> Self {
        Self::of(filter, !filter.ends_with(REST))
    }

    fn of(text: &[u8], has_end: bool) -> Self {
        let placed = tokens(text).chain(has_end.then_some(&[][..])).enumerate();
        let hashes =
            placed.filter(|(_, token)| ![ONE, REST].contains(token)).map(|it| FixedState::default().hash_one(it));
        let mut words = [0; 4];
        hashes.flat_map(|hash| [hash & 255, hash >> 56]).for_each(|bit| words[bit as usize / 64] |= 1 << (bit % 64));
        Self(words)
    }

    /// If not, the filter does not [select](selects) that subject.
    #[inline]
    pub(crate) fn may_select(self, subject: Self) -> bool {
        (0..4).fold(0, |lacking, word| lacking | self.0[word] & !subject.0[word]) == 0
    }
}

/// The subjects of an atomic batch, in order.
#[derive(Debug, Default)]
pub(crate) struct SubjectList<'a> {
    subjects: Vec<(Signature, &'a [u8])>,
}

impl<'a> SubjectList<'a> {
    pub(crate) fn push(&mut self, subject: &'a [u8]) {
        self.subjects.push((Signature::of_subject(subject), subject));
    }

    /// Those of the first `count` that have to be compared with a filter, with their places.
    pub(crate) fn candidates(&self, filter: &[u8], count: usize) -> impl DoubleEndedIterator<Item = (usize, &[u8])> {
        let (wanted, is_wide) = (Signature::of_filter(filter), has_wildcard(filter));
        self.subjects.iter().take(count).enumerate().filter_map(move |(place, &(signature, subject))| {
            (wanted.may_select(signature) && (is_wide || subject == filter)).then_some((place, subject))
        })
    }

    /// The place of the last of them that it selects.
    pub(crate) fn last_selected(&self, filter: &[u8], count: usize) -> Option<usize> {
        Some(self.candidates(filter, count).rfind(|(_, subject)| selects(filter, subject))?.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn may_select(filter: &str, subject: &str) -> bool {
        Signature::of_filter(filter.as_bytes()).may_select(Signature::of_subject(subject.as_bytes()))
    }

    #[test]
    fn no_match_is_ruled_out() {
        let mut rng = fastrand::Rng::with_seed(0);
        let mut text =
            || Vec::from_iter((0..rng.usize(1..4)).map(|_| ["a", "b>", "*", ">", ""][rng.usize(..5)])).join(".");
        for (filter, subject) in (0..20_000).map(|_| (text(), text())) {
            assert!(
                may_select(&filter, &subject) || !selects(filter.as_bytes(), subject.as_bytes()),
                "{filter} {subject}"
            );
        }
    }

    #[test]
    fn most_others_are() {
        assert!((0..1000).filter(|nth| may_select(&format!("orders.*.{nth}"), "orders.paid.x")).count() < 50);
    }
}
