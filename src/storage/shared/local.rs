//! What a server records about itself, outside of any group.

use crate::base::clock::Clock;
use crate::storage::log::{Pending, StreamId, Urgency};
use crate::storage::store::Store;

/// A value in a set of its own, which is found by this key.
pub(crate) struct LocalValue(pub(crate) &'static [u8]);

impl LocalValue {
    pub(crate) fn get<'a>(&self, store: &'a Store) -> Option<&'a [u8]> {
        store.value(self.set_in(store)?, self.0)
    }

    pub(crate) fn put(&self, now: &Clock, store: &mut Store, value: &[u8]) -> Pending {
        let set = self.set_in(store).unwrap_or_else(|| store.create_set());
        store.put(now, set, self.0, value, Urgency::Now).expect("sets are never deleted")
    }

    pub(crate) fn remove(&self, now: &Clock, store: &mut Store) {
        if let Some(set) = self.set_in(store) {
            store.unset(now, set, self.0, Urgency::Now).expect("sets are never deleted");
        }
    }

    pub(super) fn set_in(&self, store: &Store) -> Option<StreamId> {
        store.sets().find(|set| store.value(*set, self.0).is_some())
    }
}
