//! Building the subjects of a snapshot.
//!
//! As long as they come in the order of their texts, none can be there already, the tree grows along its right edge, and
//! the hash table can be made in one go: nothing is searched, which in a large set would miss the processor's caches
//! dozens of times for each subject. Those that follow are inserted one by one.

use std::collections::VecDeque;

use super::capture::fixed_bytes;
use super::{Kept, Key, Slot, Subject, SubjectId, Subjects, VAGUE};
use crate::base::subject::table::Loader;
use crate::storage::stream::index::order::Edge;

pub(crate) struct Restoring<'a> {
    subjects: Subjects,
    /// The text that was appended last.
    before: Option<&'a [u8]>,
    /// `None` once a subject has come out of order.
    ascending: Option<(Loader<Key>, Edge)>,
}

impl<'a> Restoring<'a> {
    /// For so many subjects.
    pub(crate) fn new(count: usize) -> Self {
        Self { subjects: Subjects::new(), before: None, ascending: Some((Loader::new(count), Edge::default())) }
    }

    /// Enters a subject. Returns `false` if it is there already, or there is no room.
    #[inline]
    pub(crate) fn add(&mut self, text: &'a [u8], subject: Subject, older: VecDeque<Kept>) -> bool {
        if !self.subjects.has_room() {
            return false;
        }
        let Subject { count, first, last, is_exact, size } = subject;
        let slot = Slot { first, last: if is_exact { last } else { last | VAGUE }, count, text: 0, size };
        let Some(id) = self.append(text, slot).or_else(|| self.insert(text, slot)) else { return false };
        if !is_exact {
            self.subjects.vague.insert(id);
        }
        self.subjects.older.insert(id, older);
        true
    }

    pub(crate) fn finish(mut self) -> Subjects {
        self.end_ascending();
        self.subjects
    }

    #[inline]
    fn append(&mut self, text: &'a [u8], slot: Slot) -> Option<SubjectId> {
        let (keys, edge) = self.ascending.as_mut()?;
        let subjects = &mut self.subjects;
        let id = subjects.len as SubjectId;
        if !subjects.order.append(edge, id, text, self.before.replace(text)) {
            return None;
        }
        let address = subjects.texts.insert(id, text);
        subjects.slots.push(Slot { text: address, ..slot });
        keys.push(Key { hash: subjects.hash(text), id, text: address });
        subjects.len += 1;
        subjects.encoded_bytes += fixed_bytes(text) + slot.encoded_bytes();
        Some(id)
    }

    fn insert(&mut self, text: &[u8], slot: Slot) -> Option<SubjectId> {
        self.end_ascending();
        let subjects = &mut self.subjects;
        subjects.find(text).is_none().then(|| subjects.insert(subjects.hash(text), text, slot))
    }

    fn end_ascending(&mut self) {
        if let Some((keys, _)) = self.ascending.take() {
            self.subjects.table = keys.finish();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subjects_are_found_and_in_order_however_many_have_come_in_order() {
        let mut texts: Vec<_> = (0..6000).map(|nth| format!("k.{}.{nth}", nth % 7).into_bytes()).collect();
        texts.sort_unstable();
        for late in [0, 1, 100, 6000] {
            let (mut random, mut given) = (fastrand::Rng::with_seed(1), texts.clone());
            random.shuffle(&mut given);
            given[..texts.len() - late].sort_unstable();
            let mut restoring = Restoring::new(given.len());
            let subject = |last| Subject { count: 1, first: last, last, is_exact: true, size: 9 };
            assert!(given.iter().zip(1..).all(|(text, seq)| restoring.add(text, subject(seq), VecDeque::new())));
            assert!(!restoring.add(&given[given.len() - 1], subject(1), VecDeque::new()), "a second time");
            let (subjects, mut seen) = (restoring.finish(), Vec::new());
            for (text, seq) in given.iter().zip(1..) {
                assert_eq!(subjects.find(text).map(|id| subjects.get(id)), Some(subject(seq)));
            }
            subjects.visit(b"k.>", u64::MAX, |id, _| {
                seen.push(subjects.text(id).to_vec());
                true
            });
            assert_eq!(seen, texts);
        }
    }
}
