//! The end of a replica's log, in memory: all entries that are not applied, and applied ones that a member may lack.

use std::collections::VecDeque;

use crate::storage::store::{EntryId, RaftEntry};

#[derive(Debug)]
pub(super) struct Entries {
    /// The entry before the first. It is applied.
    base: EntryId,
    entries: VecDeque<RaftEntry>,
    applied: u64,
    /// What the applied entries take.
    cached_bytes: usize,
    /// The first entry that the store has not been given.
    unwritten: u64,
}

impl Entries {
    /// `unapplied` follow `applied`, and are in the store.
    pub(super) fn new(applied: EntryId, unapplied: impl IntoIterator<Item = RaftEntry>) -> Self {
        let entries = VecDeque::from_iter(unapplied);
        let unwritten = applied.index + entries.len() as u64 + 1;
        Self { base: applied, entries, applied: applied.index, cached_bytes: 0, unwritten }
    }

    pub(super) fn base(&self) -> EntryId {
        self.base
    }

    pub(super) fn last(&self) -> EntryId {
        self.entries.back().map_or(self.base, |entry| entry.id)
    }

    pub(super) fn applied(&self) -> u64 {
        self.applied
    }

    pub(super) fn cached_bytes(&self) -> usize {
        self.cached_bytes
    }

    /// `None` before the base and beyond the end.
    pub(super) fn id(&self, index: u64) -> Option<EntryId> {
        match index.checked_sub(self.base.index)? {
            0 => Some(self.base),
            after => self.entries.get(usize::try_from(after - 1).ok()?).map(|entry| entry.id),
        }
    }

    pub(super) fn has(&self, id: EntryId) -> bool {
        self.id(id.index) == Some(id)
    }

    /// The entries behind `index`, which is the base or one of them.
    pub(super) fn after(&self, index: u64) -> impl Iterator<Item = &RaftEntry> {
        self.entries.range((index - self.base.index) as usize..)
    }

    /// Replaces the entry of its index, and all that follow.
    pub(super) fn put(&mut self, entry: RaftEntry) {
        let index = entry.id.index;
        assert!(index > self.applied, "entry {index} is applied");
        assert!(index <= self.last().index + 1, "entry {index} leaves a gap");
        self.entries.truncate((index - self.base.index - 1) as usize);
        self.entries.push_back(entry);
        self.unwritten = self.unwritten.min(index);
    }

    /// The last entry that the store was given.
    pub(super) fn written(&self) -> u64 {
        self.unwritten - 1
    }

    pub(super) fn has_unwritten(&self) -> bool {
        self.unwritten <= self.last().index
    }

    /// What the store has to append, in order.
    pub(super) fn take_unwritten(&mut self) -> impl Iterator<Item = &[RaftEntry]> {
        let start = (self.unwritten - self.base.index - 1) as usize;
        self.unwritten = self.last().index + 1;
        let (front, back) = self.entries.as_slices();
        let parts = [front.get(start..).unwrap_or_default(), &back[start.saturating_sub(front.len())..]];
        parts.into_iter().filter(|part| !part.is_empty())
    }

    pub(super) fn set_applied(&mut self, index: u64) {
        let count = index.saturating_sub(self.applied) as usize;
        self.cached_bytes += self.after(self.applied).take(count).map(weight).sum::<usize>();
        self.applied = self.applied.max(index);
    }

    /// Drops the applied entries up to `index`.
    pub(super) fn drop_up_to(&mut self, index: u64) {
        while self.base.index < index.min(self.applied) {
            self.drop_first();
        }
    }

    /// Drops applied entries until at most so many bytes of them are left.
    pub(super) fn shrink_to(&mut self, bytes: usize) {
        while self.cached_bytes > bytes {
            self.drop_first();
        }
    }

    /// Gives back the memory of buffers.
    pub(super) fn rest(&mut self) {
        self.entries.shrink_to_fit();
    }

    fn drop_first(&mut self) {
        let entry = self.entries.pop_front().expect("applied entries are left");
        self.cached_bytes -= weight(&entry);
        self.base = entry.id;
    }
}

fn weight(entry: &RaftEntry) -> usize {
    size_of::<RaftEntry>() + entry.data.len()
}
