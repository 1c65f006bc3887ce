//! How far sources were copied. The copies say it too, but they may be gone: taken, expired, or pushed out.
//!
//! The store's set has a [`Position`] for each source of each stream in files. It is written in the turn of the copies,
//! behind them, and so before anybody can remove one.

use prost::Message as _;

use super::{Context, Home};
use crate::log::{Incarnation, Urgency};
use crate::store::Store;

/// Tells the set.
const IDENTITY: &[u8] = b"sources";

/// Where the copy of a source goes on.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Position {
    /// The last message of the origin that was taken.
    #[prost(uint64, tag = "1")]
    pub(super) last: u64,
    /// The life of the origin that it belongs to.
    #[prost(string, tag = "2")]
    pub(super) life: String,
    /// The last number of the stream then: what is behind it says more.
    #[prost(uint64, tag = "3")]
    pub(super) stored: u64,
}

/// The set of a store, if there is one.
pub(super) fn set_of(store: &Store) -> Option<Incarnation> {
    store.sets().find(|set| store.values(*set).any(|(key, _)| key == IDENTITY))
}

fn key_of(of: Incarnation, source: &[u8]) -> Vec<u8> {
    [&of.get().to_be_bytes(), source].concat()
}

impl Home {
    /// Where a source was, by the subject of its answers.
    pub(super) fn position(&self, store: &Store, of: Incarnation, source: &[u8]) -> Option<Position> {
        let key = key_of(of, source);
        let (_, value) = store.values(self.position_set?).find(|(known, _)| **known == *key)?;
        Position::decode(value).ok()
    }

    /// Notes where the sources are that have gone on.
    pub(super) fn note_positions(&mut self, context: &mut Context<'_>) {
        for (of, place) in std::mem::take(&mut self.moved) {
            let Some(follower) = self.streams.get_mut(&of).and_then(|entry| entry.followers.get_mut(place)) else {
                continue;
            };
            let Some(stream) = context.store.draft(of).filter(|stream| !stream.config().is_memory()) else { continue };
            let Some((source, position)) = follower.moved_to(stream.last_seq()) else { continue };
            let (now, store) = (context.now, &mut *context.store);
            let set = *self.position_set.get_or_insert_with(|| {
                let set = store.create_set();
                let _ = store.put(now, set, IDENTITY, b"", Urgency::RideAlong);
                set
            });
            let _ = store.put(now, set, &key_of(of, source), &position.encode_to_vec(), Urgency::RideAlong);
        }
    }

    /// Forgets the sources that a stream does not have any more.
    pub(super) fn forget_positions(&self, context: &mut Context<'_>, of: Incarnation) {
        let Some(set) = self.position_set else { return };
        let followers = self.streams.get(&of).map_or(&[][..], |entry| &entry.followers);
        let prefix = of.get().to_be_bytes();
        let is_over = |source: &[u8]| followers.iter().all(|follower| !follower.is_at(source));
        let values = context.store.values(set).filter(|(key, _)| key.strip_prefix(&prefix).is_some_and(is_over));
        for key in values.map(|(key, _)| key.to_vec()).collect::<Vec<_>>() {
            let _ = context.store.unset(context.now, set, &key, Urgency::RideAlong);
        }
    }
}
