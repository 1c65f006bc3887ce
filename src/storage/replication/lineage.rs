//! The terms that a log has gone through, by which histories are compared without their entries.
//!
//! No two elections choose the same term (see [`super::raft`]), so an [`EntryId`] stands for one entry and for all before it,
//! also where volumes were set back. A lineage is written as a count and the ids.

use super::state::{ORIGIN, take_entry_id};
use crate::storage::log::format::varint::{self, Reader};
use crate::storage::store::EntryId;

/// So many terms are kept while all members can be reached, and so many while one is away.
const TERMS_KEPT: usize = 32;
const TERMS_MAX: usize = 1024;

/// The first entry of each term of a log, in order. It may begin at any entry, and says nothing of those before.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Lineage(Vec<EntryId>);

/// What a group had committed at some time, for replicas that have left it: term and index of each entry of its lineage, and
/// of the last committed one.
#[derive(Clone, Debug, serde::Serialize, serde::Deserialize)]
pub(crate) struct History(Vec<(u64, u64)>);

impl History {
    pub(super) fn new(lineage: &Lineage, last: EntryId) -> Self {
        Self(lineage.ids().filter(|id| *id < last).chain([last]).map(|id| (id.term, id.index)).collect())
    }

    /// Whether it is known to have an entry, and so all before that.
    pub(super) fn has(&self, id: EntryId) -> bool {
        let term = self.0.iter().rfind(|(_, index)| *index <= id.index).map(|(term, _)| *term);
        id == ORIGIN || term == Some(id.term) && self.0.last().is_some_and(|(_, last)| id.index <= *last)
    }

    /// Whether `term` is an earlier one, and no leader between that and the last has committed more than its election.
    pub(crate) fn is_unchanged_since(&self, term: u64) -> bool {
        let Some(at) = self.0.iter().rposition(|(known, _)| *known == term) else { return false };
        let later = &self.0[at + 1..];
        !later.is_empty() && later.windows(2).all(|ids| ids[0].0 == ids[1].0 || ids[0].1 + 1 == ids[1].1)
    }

    /// Whether it reaches as far as an entry, and is not known to have that.
    pub(crate) fn has_passed_by(&self, id: EntryId) -> bool {
        self.0.last().is_some_and(|(_, last)| id.index <= *last) && !self.has(id)
    }
}

impl Lineage {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn ids(&self) -> impl Iterator<Item = EntryId> {
        self.0.iter().copied()
    }

    /// Whether an entry is of a later term than all of these.
    pub(super) fn is_before(&self, id: EntryId) -> bool {
        let last = self.0.last().unwrap_or(&ORIGIN);
        last.term < id.term && last.index < id.index
    }

    /// The log goes on with these entries.
    pub(super) fn extend(&mut self, ids: impl IntoIterator<Item = EntryId>) {
        for id in ids {
            if self.is_before(id) {
                self.0.push(id);
            }
        }
        self.keep(TERMS_MAX);
    }

    /// The log has come to an entry, by way of terms that are not known unless they are here.
    pub(super) fn leap_to(&mut self, id: EntryId) {
        if self.0.last().unwrap_or(&ORIGIN).term < id.term {
            self.0 = vec![id];
        }
    }

    /// Forgets the terms that only a member which has been away would be compared with.
    pub(super) fn shorten(&mut self) {
        self.keep(TERMS_KEPT);
    }

    fn keep(&mut self, count: usize) {
        self.0.drain(..self.0.len().saturating_sub(count));
    }

    /// Whether the log is known to have another entry at this index, given that it is long enough.
    pub(super) fn has_other_at(&self, id: EntryId) -> bool {
        match self.0.iter().rfind(|first| first.index <= id.index) {
            Some(first) => first.term != id.term,
            None => self.0.first().is_some_and(|first| first.term < id.term),
        }
    }

    /// Whether the log is known to lack an entry, given that it ends at `last`.
    pub(super) fn lacks(&self, id: EntryId, last: EntryId) -> bool {
        !self.is_empty() && (id.index > last.index || self.has_other_at(id))
    }

    /// Appends nothing if it is empty, as the first version has it.
    pub(super) fn put(&self, out: &mut Vec<u8>) {
        if !self.is_empty() {
            varint::put(out, self.0.len() as u64);
            self.ids().for_each(|id| id.encode(out));
        }
    }

    /// From the last field of a message or a record.
    pub(super) fn take(reader: &mut Reader<'_>) -> Option<Self> {
        let mut lineage = Self::default();
        if reader.rest().is_empty() {
            return Some(lineage);
        }
        for _ in 0..reader.count().ok().filter(|count| (1..=TERMS_MAX).contains(count))? {
            let id = take_entry_id(reader).filter(|id| lineage.is_before(*id))?;
            lineage.0.push(id);
        }
        Some(lineage)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(term: u64, index: u64) -> EntryId {
        EntryId { term, index }
    }

    #[test]
    fn it_tells_the_entries_of_other_histories() {
        let mut lineage = Lineage::default();
        lineage.extend([at(5, 10), at(5, 11), at(9, 12), at(9, 13)]);
        let lacks = |term, index| lineage.lacks(at(term, index), at(9, 20));
        assert_eq!(
            [(0, 0), (3, 4), (5, 9), (5, 11), (9, 12), (9, 20)].map(|(term, index)| lacks(term, index)),
            [false; 6]
        );
        assert_eq!(
            [(6, 9), (3, 10), (5, 12), (7, 12), (9, 11), (9, 21)].map(|(term, index)| lacks(term, index)),
            [true; 6]
        );
    }

    #[test]
    fn it_says_nothing_of_terms_that_it_has_missed_or_forgotten() {
        let mut lineage = Lineage::default();
        lineage.extend((1..=2000).map(|number| at(2 * number, number)));
        assert_eq!([976, 977].map(|index| lineage.has_other_at(at(1, index))), [false, true]);
        lineage.shorten();
        assert_eq!([1968, 1969].map(|index| lineage.has_other_at(at(1, index))), [false, true]);
        lineage.leap_to(at(5000, 3000));
        assert!(!lineage.has_other_at(at(4500, 2500)));
    }

    #[test]
    fn a_history_has_only_the_entries_that_it_knows() {
        let history = History::new(&Lineage(vec![at(5, 10), at(9, 12)]), at(9, 20));
        let has = |(term, index)| history.has(at(term, index));
        assert_eq!([(0, 0), (5, 10), (5, 11), (9, 12), (9, 20)].map(has), [true; 5]);
        assert_eq!([(3, 4), (5, 12), (7, 12), (9, 11), (9, 21)].map(has), [false; 5]);
    }

    #[test]
    fn a_history_is_unchanged_by_mere_elections() {
        let history = History::new(&Lineage(vec![at(2, 1), at(5, 10), at(7, 12), at(9, 13)]), at(9, 20));
        assert_eq!([2, 5, 6, 7, 9].map(|term| history.is_unchanged_since(term)), [false, true, false, true, false]);
    }

    #[test]
    fn its_encoding_is_fixed() {
        let (lineage, mut bytes) = (Lineage(vec![at(1, 1), at(300, 7)]), Vec::new());
        lineage.put(&mut bytes);
        assert_eq!(bytes, [2, 1, 1, 0xac, 2, 7]);
        assert_eq!(Lineage::take(&mut Reader::new(&bytes)), Some(lineage));
        assert_eq!(Lineage::take(&mut Reader::new(&[2, 5, 5, 4, 6])), None);
    }
}
