//! The subscription index of an account, with the patterns that all accounts have stored once for the shard.
//!
//! Each server of a JetStream cluster listens to a dozen patterns in every account. As nodes of the account's own trie they would
//! take 4 KiB on each shard, whether or not that has any of its clients. Here they take a bit for each target.

use std::cell::RefCell;
use std::rc::Rc;

use foldhash::fast::RandomState;
use indexmap::IndexSet;

use super::Target;
use crate::base::subject::{Index, Matches, has_wildcard};

/// So many targets of an account have bits. The list is searched, so further ones stand in its own index.
const TARGETS_MAX: usize = 32;

/// Those of one shard. They stay for good, and the place of each is its bit.
#[derive(Default)]
struct SharedPatterns {
    patterns: IndexSet<Box<[u8]>, RandomState>,
    index: Index<u64>,
}

/// Answers as an [`Index`] does.
#[derive(Default)]
pub(super) struct InterestIndex {
    own: Index<Target>,
    shared: Rc<RefCell<SharedPatterns>>,
    /// Each with the shared patterns that it has.
    targets: Vec<(Target, u64)>,
}

impl InterestIndex {
    /// An empty one for another account of the shard.
    pub(super) fn for_next_account(&self) -> Self {
        Self { own: Index::new(), shared: Rc::clone(&self.shared), targets: Vec::new() }
    }

    /// Stores a pattern once for all accounts from now on, if a bit is left.
    pub(super) fn share(&self, pattern: &[u8]) {
        let SharedPatterns { patterns, index } = &mut *self.shared.borrow_mut();
        if let Some(bit) = 1u64.checked_shl(patterns.len() as u32).filter(|_| is_reserved(pattern))
            && patterns.insert(pattern.into())
        {
            index.insert(pattern, None, bit);
        }
    }

    #[inline]
    fn bit_of(&self, pattern: &[u8], queue: Option<&[u8]>) -> Option<u64> {
        let place =
            (queue.is_none() && is_reserved(pattern)).then(|| self.shared.borrow().patterns.get_index_of(pattern));
        Some(1 << place??)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.own.is_empty() && self.targets.is_empty()
    }

    fn place_of(&self, target: Target) -> Option<usize> {
        self.targets.iter().position(|(known, _)| *known == target)
    }

    /// Adds a subscription that is not there yet.
    pub(super) fn insert(&mut self, pattern: &[u8], queue: Option<&[u8]>, target: Target) {
        match self.bit_of(pattern, queue).map(|bit| (bit, self.place_of(target))) {
            Some((bit, Some(place))) => self.targets[place].1 |= bit,
            Some((bit, None)) if self.targets.len() < TARGETS_MAX => self.targets.push((target, bit)),
            _ => self.own.insert(pattern, queue, target),
        }
    }

    /// Returns whether it was there.
    pub(super) fn remove(&mut self, pattern: &[u8], queue: Option<&[u8]>, target: Target) -> bool {
        match self.bit_of(pattern, queue).and_then(|bit| Some((bit, self.place_of(target)?))) {
            Some((bit, place)) if self.targets[place].1 & bit != 0 => {
                self.targets[place].1 &= !bit;
                self.targets.retain(|(_, bits)| *bits != 0);
                true
            }
            _ => self.own.remove(pattern, queue, target),
        }
    }

    fn targets_of(&self, bit: u64) -> impl Iterator<Item = Target> {
        self.targets.iter().filter(move |(_, bits)| bits & bit != 0).map(|(target, _)| *target)
    }

    pub(super) fn matches(&self, subject: &[u8], out: &mut Matches<Target>) {
        if is_reserved(subject) {
            let deciding = self.shared.borrow().index.visit(subject, |bit| out.plain.extend(self.targets_of(bit)));
            out.deciding_tokens = out.deciding_tokens.max(deciding);
        }
        self.own.matches(subject, out);
    }

    /// Whether there may be [literal matches](Self::literal_matches).
    #[inline(always)]
    pub(super) fn has_literal(&self, subject: &[u8]) -> bool {
        self.own.has_literal(subject) || is_reserved(subject) && self.shared.borrow().index.has_literal(subject)
    }

    pub(super) fn literal_matches(&self, subject: &[u8], out: &mut Matches<Target>) {
        if let Some(bit) = self.bit_of(subject, None).filter(|_| !has_wildcard(subject)) {
            out.plain.extend(self.targets_of(bit));
        }
        self.own.literal_matches(subject, out);
    }

    pub(super) fn for_each(&self, mut visit: impl FnMut(&[u8], Option<&[u8]>, Target)) {
        for (place, pattern) in self.shared.borrow().patterns.iter().enumerate() {
            self.targets_of(1 << place).for_each(|target| visit(pattern, None, target));
        }
        self.own.for_each(visit);
    }
}

/// Only such patterns are shared, so that the subjects of applications cost no second look-up.
#[inline]
fn is_reserved(subject: &[u8]) -> bool {
    subject.starts_with(b"$")
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    #[test]
    fn sharing_changes_no_answer() {
        const PATTERNS: [&[u8]; 5] = [b"$a.b", b"$a.*", b"$a.>", b"*.b", b"$c"];
        let (mut rng, first) = (fastrand::Rng::with_seed(0), InterestIndex::default());
        let mut accounts = [(); 2].map(|()| (first.for_next_account(), Index::new()));
        let counted = |found: Matches<Target>| (found.plain.len(), HashSet::<_>::from_iter(found.plain));
        for step in 0..5000 {
            let ((index, model), pattern) = (&mut accounts[rng.usize(..2)], PATTERNS[rng.usize(..5)]);
            let target = Target::Neighbour { holder: rng.u32(..2 * TARGETS_MAX as u32), weight: 1 };
            first.share(PATTERNS[step / 1000]);
            let was_there = model.remove(pattern, None, target);
            assert_eq!(index.remove(pattern, None, target), was_there);
            if !was_there {
                index.insert(pattern, None, target);
                model.insert(pattern, None, target);
            }
            let (mut found, mut expected, mut count) = (Matches::default(), Matches::default(), 0);
            index.matches(pattern, &mut found);
            model.matches(pattern, &mut expected);
            index.literal_matches(pattern, &mut found);
            model.literal_matches(pattern, &mut expected);
            index.for_each(|_, _, _| count += 1);
            assert_eq!((counted(found), count), (counted(expected), model.len()));
        }
    }
}
