//! The latest streams that were deleted: from a log outside of a cluster, or else from the directory of the [meta group](super::meta).
//!
//! The absence of a stream does not tell a deletion from damage or a restored volume. Only one that is recorded here lets the backup and
//! the tier of the stream expire. A record is needed until the archive has a mark, so old ones give way.

use xxhash_rust::xxh3::xxh3_64;

use super::{Identity, LocalValue};
use crate::base::clock::Clock;
use crate::storage::log::{StreamId, Urgency};
use crate::storage::store::Store;

/// The next slot of a ring, in two bytes. The slots are in the same set. Leat 0.1.0 passes over all these keys in a meta group.
const NEXT_SLOT: LocalValue = LocalValue(b"deleted streams");
/// What the key of a slot begins with.
const SLOT: u8 = b'#';
const LOG_SLOTS: u16 = 4096;
const META_SLOTS: u16 = 32_768;

/// Stands for a stream by its [label](super::label).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Deletion([u8; 8]);

impl Deletion {
    pub(crate) fn of(label: &str) -> Self {
        Self(xxh3_64(label.as_bytes()).to_be_bytes())
    }

    /// Comes right before a store without a cluster deletes the stream, and is committed with that.
    pub(crate) fn record(now: &Clock, store: &mut Store, of: StreamId, stream: &Identity) {
        if store.stream(of).is_some_and(|stream| !stream.config().is_memory()) {
            let set = NEXT_SLOT.set_in(store).unwrap_or_else(|| store.create_set());
            Self::record_in(now, store, set, LOG_SLOTS, stream);
        }
    }

    /// The same for the replica of a meta group that leads.
    pub(super) fn record_in_meta(now: &Clock, store: &mut Store, meta: StreamId, stream: &Identity) {
        Self::record_in(now, store, meta, META_SLOTS, stream);
    }

    fn record_in(now: &Clock, store: &mut Store, set: StreamId, slots: u16, Identity { account, name, id }: &Identity) {
        let slot =
            store.value(set, NEXT_SLOT.0).and_then(|it| it.try_into().ok()).map_or(0, u16::from_be_bytes) % slots;
        let ([high, low], Self(digest)) = (slot.to_be_bytes(), Self::of(&super::label(account, name, *id)));
        for (key, value) in [(NEXT_SLOT.0, &(slot + 1).to_be_bytes()[..]), (&[SLOT, high, low], &digest)] {
            store.put(now, set, key, value, Urgency::RideAlong).expect("the caller has the values");
        }
    }

    /// Those of a replica of the meta group, or else of the log itself.
    pub(crate) fn all_in(store: &Store, meta: Option<StreamId>) -> impl Iterator<Item = Self> {
        let set = meta.or_else(|| NEXT_SLOT.set_in(store));
        let slots = set.into_iter().flat_map(|set| store.values_under(set, [SLOT]));
        slots.filter_map(|(_, digest)| digest.try_into().ok().map(Self))
    }
}
