//! The destinations that an account remembers.

use std::hash::BuildHasher;
use std::rc::Rc;

use foldhash::fast::RandomState;
use foldhash::quality::FixedState;
use hashbrown::HashTable;

use super::Destinations;
use crate::base::subject::table::hash_of;

/// Entries in each half.
const ENTRIES_MAX: usize = 32 * 1024;
/// Slots of the filter that lets a subject in only when it is seen again. It grows with its use, since most accounts look up
/// next to nothing on most shards.
const SEEN_SLOTS_MIN: usize = 16;
const SEEN_SLOTS_MAX: usize = 4096;

/// Destinations by their subjects: a recent and an older half, so that hot subjects survive and memory stays bounded.
/// Subjects seen once, such as the inbox of one request, never enter.
#[derive(Debug, Default)]
pub(super) struct DestinationMemo {
    /// Those that were looked up last, while nothing has changed since. They need not be an entry.
    pub(super) last: Option<Rc<Destinations>>,
    /// Entries of earlier generations are void.
    pub(super) generation: u64,
    /// Counts all changes of interest.
    pub(super) changes: u64,
    recent: HashTable<Rc<Destinations>>,
    older: HashTable<Rc<Destinations>>,
    hasher: RandomState,
    seen: Vec<u32>,
    /// Subjects that were seen for the first time.
    seen_count: usize,
}

impl DestinationMemo {
    #[inline(always)]
    pub(super) fn get(&mut self, subject: &[u8]) -> Option<Rc<Destinations>> {
        let hash = hash_of(subject, &self.hasher);
        match self.recent.find(hash, |it| it.is_of(subject)) {
            Some(destinations) => (destinations.generation == self.generation).then(|| destinations.clone()),
            None if self.older.is_empty() => None,
            None => self.promote(hash, subject),
        }
    }

    fn promote(&mut self, hash: u64, subject: &[u8]) -> Option<Rc<Destinations>> {
        let (destinations, _) = self.older.find_entry(hash, |it| it.is_of(subject)).ok()?.remove();
        (destinations.generation == self.generation).then_some(destinations).inspect(|it| self.put(it.clone()))
    }

    /// Notes a subject that was not found. Returns whether it has been seen before, and so deserves an entry.
    pub(super) fn admits(&mut self, subject: &[u8]) -> bool {
        if self.recent.find(hash_of(subject, &self.hasher), |it| it.is_of(subject)).is_some() {
            return true;
        }
        if self.seen.len() < SEEN_SLOTS_MAX && self.seen_count >= self.seen.len() / 4 {
            // Each mark stays where its hash leads.
            self.seen = if self.seen.is_empty() { vec![0; SEEN_SLOTS_MIN] } else { self.seen.repeat(4) };
        }
        // Collisions make no work here, and a simulated run has to repeat.
        let hash = FixedState::default().hash_one(subject);
        let (slot, mark) = (hash as usize & (self.seen.len() - 1), (hash >> 32) as u32 | 1);
        if self.seen[slot] == mark {
            return true;
        }
        self.seen_count += 1;
        // By chance, or subjects that share a slot and come in turns would keep each other out for ever.
        if self.seen[slot] == 0 || FixedState::default().hash_one(self.seen_count) & 1 == 0 {
            self.seen[slot] = mark;
        }
        false
    }

    pub(super) fn put(&mut self, destinations: Rc<Destinations>) {
        let hash_of = |it: &Rc<Destinations>| hash_of(&it.subject, &self.hasher);
        let hash = hash_of(&destinations);
        if let Some(void) = self.recent.find_mut(hash, |it| it.is_of(&destinations.subject)) {
            *void = destinations;
            return;
        }
        if self.recent.len() >= ENTRIES_MAX {
            self.older = std::mem::take(&mut self.recent);
        }
        self.recent.insert_unique(hash, destinations, hash_of);
    }

    /// Interest in any subject may have changed.
    pub(super) fn void_all(&mut self) {
        (self.last, self.changes, self.generation) = (None, self.changes + 1, self.generation + 1);
    }

    /// Interest in a literal subject has changed. `change` corrects its entry, or gives `false` to have it dropped.
    pub(super) fn patch(&mut self, subject: &[u8], change: impl FnOnce(&mut Destinations) -> bool) {
        (self.last, self.changes) = (None, self.changes + 1);
        let hash = hash_of(subject, &self.hasher);
        if let Ok(entry) = self.older.find_entry(hash, |it| it.is_of(subject)) {
            entry.remove();
        }
        // A delivery may hold the entry at this moment; it goes on with what it has.
        if let Ok(mut entry) = self.recent.find_entry(hash, |it| it.is_of(subject))
            && entry.get().generation == self.generation
            && !Rc::get_mut(entry.get_mut()).is_some_and(change)
        {
            entry.remove();
        }
    }

    pub(super) fn len(&self) -> usize {
        self.recent.len() + self.older.len()
    }

    pub(super) fn entries(&self) -> impl Iterator<Item = &Rc<Destinations>> {
        self.recent.iter().chain(&self.older)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(number: usize) -> Rc<Destinations> {
        Rc::new(Destinations { subject: number.to_string().as_bytes().into(), ..Destinations::default() })
    }

    #[test]
    fn it_is_bounded_and_keeps_what_is_used() {
        let mut memo = DestinationMemo::default();
        for number in 0..3 * ENTRIES_MAX {
            memo.put(entry(number));
            assert!(memo.get(b"0").is_some() && memo.len() <= 2 * ENTRIES_MAX);
        }
    }

    #[test]
    fn subjects_that_come_in_turns_all_enter() {
        let mut memo = DestinationMemo::default();
        for round in 0..100 {
            for entry in (0..1000).map(entry) {
                if memo.get(&entry.subject).is_none() && memo.admits(&entry.subject) {
                    assert!(round > 0, "it was not seen before");
                    memo.put(entry);
                }
            }
        }
        assert_eq!(memo.len(), 1000);
    }
}
