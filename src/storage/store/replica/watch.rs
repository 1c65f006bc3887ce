//! Following the committed values of a replica, as the directories of clusters do.

use crate::storage::log::StreamId;
use crate::storage::store::Store;

/// How far a reader has followed the committed values of a replica. A replica has at most one such reader.
#[derive(Debug, Default)]
pub(crate) struct ValueWatch {
    applied: Option<u64>,
}

impl ValueWatch {
    /// The index up to which the values have been read; `None` before the first time.
    pub(crate) fn applied(&self) -> Option<u64> {
        self.applied
    }

    /// Whether the replica has applied more since. Its values cannot be read while a transfer replaces them.
    pub(crate) fn is_behind(&self, store: &Store, of: StreamId) -> bool {
        store.replica(of).is_some_and(|it| !it.is_incomplete() && Some(it.applied().index) != self.applied)
    }

    /// The keys that were set or removed since the last time, and all keys the first time; `None` unless it is behind.
    pub(crate) fn take_changes(&mut self, store: &mut Store, of: StreamId) -> Option<Vec<Vec<u8>>> {
        if !self.is_behind(store, of) {
            return None;
        }
        let replica = store.streams.replica_mut(of);
        let changed = std::mem::take(replica.committed.changed.get_or_insert_default());
        Some(match self.applied.replace(replica.applied().index) {
            Some(_) => changed.into_iter().collect(),
            None => replica.committed.values.keys().map(|key| key.to_vec()).collect(),
        })
    }
}
