//! Entries that opening has found whole behind a damaged one, so that they follow nothing in their replica's log.
//!
//! Another replica usually has them. But after a crash of all, each with damage in another entry, all logs end early, and
//! what is stranded here may be just what another one lacks. So they are kept, in memory, until their replica has
//! caught up. Their messages can also [repair](super::repair) a replica whose damage lies before its checkpoint.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::entry::{Body, EntryId, RaftEntry};
use crate::storage::log::StreamId;

/// Most bytes that a store keeps.
const BYTES_MAX: usize = 64 << 20;

/// The stranded entries of a store's replicas.
#[derive(Debug, Default)]
pub(crate) struct Stranded {
    /// By replica and index, each with the term of the entry before it.
    entries: BTreeMap<(StreamId, u64), (u64, RaftEntry)>,
    bytes: usize,
    /// By replica and term: the index up to which the entries of that term are known to be committed.
    commits: BTreeMap<(StreamId, u64), u64>,
}

impl Stranded {
    pub(in crate::storage::store) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// It replaces an earlier one with its index, as it has in the log.
    pub(super) fn insert(&mut self, of: StreamId, term_before: u64, entry: RaftEntry) {
        if self.bytes + weight(&entry) <= BYTES_MAX {
            self.bytes += weight(&entry);
            let replaced = self.entries.insert((of, entry.id.index), (term_before, entry));
            self.bytes -= replaced.map_or(0, |(_, entry)| weight(&entry));
        }
    }

    /// Opening has found a record of this commit, and not its entry.
    pub(super) fn note_commit(&mut self, of: StreamId, id: EntryId) {
        if self.entries.range((of, 0)..=(of, id.index)).next().is_some() {
            self.commits.insert((of, id.term), id.index);
        }
    }

    /// The data of the committed entry that has a message.
    pub(super) fn committed_with(&self, of: StreamId, seq: u64) -> Option<&Bytes> {
        let is_committed = |id: EntryId| self.commits.get(&(of, id.term)).is_some_and(|index| id.index <= *index);
        let mut entries = self.entries.range((of, 0)..=(of, u64::MAX)).map(|(_, (_, entry))| entry);
        entries.find(|entry| Body::of(&entry.data).spans(seq) && is_committed(entry.id)).map(|entry| &entry.data)
    }

    /// Forgets those of a replica up to an index.
    pub(in crate::storage::store) fn forget(&mut self, of: StreamId, upto: u64) {
        while let Some((&key, (_, entry))) = self.entries.range((of, 0)..=(of, upto)).next() {
            self.bytes -= weight(entry);
            self.entries.remove(&key);
        }
        if self.entries.is_empty() {
            self.commits.clear();
        }
    }

    /// No replica of its group needs them any more.
    pub(crate) fn forget_all(&mut self, of: StreamId) {
        self.forget(of, u64::MAX);
    }

    /// The stranded entries of a replica that follow `last` without a gap.
    pub(crate) fn after(&self, of: StreamId, mut last: EntryId) -> impl Iterator<Item = &RaftEntry> {
        std::iter::from_fn(move || {
            let (term_before, entry) = self.entries.get(&(of, last.index + 1))?;
            (*term_before == last.term).then(|| last = entry.id)?;
            Some(entry)
        })
    }
}

fn weight(entry: &RaftEntry) -> usize {
    entry.data.len() + 2 * size_of::<RaftEntry>()
}
