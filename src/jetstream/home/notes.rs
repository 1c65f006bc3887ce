//! What the store remembers of streams beside their messages: when schedules are due, how far sources are copied, why
//! workers have terminated dead letters, which streams have taken its messages, and the sessions of MQTT.
//!
//! Each kind has one set of the store for all streams in files. A key is the stream's number, eight bytes with the most
//! significant first, and a name. One more key tells which kind the set is of.
//!
//! A replica keeps all its notes in its own set, which is replicated with it, also if it is in memory. There a key begins
//! with eight bytes that tell the kind.

use std::collections::BTreeMap;

use smallvec::SmallVec;

use super::Context;
use crate::storage::log::{Pending, StreamId, Urgency};
use crate::storage::store::{FrozenValues, Store, Values};

type Prefix = [u8; 8];

/// The notes of one kind.
#[derive(Debug)]
pub(super) struct Notes {
    identity: &'static [u8],
    /// Created with the first note.
    set: Option<StreamId>,
}

/// Notes that a stream in memory has too, and that are left out while the disk is full.
#[derive(Debug)]
pub(super) struct LastingNotes {
    pub(super) stored: Notes,
    /// Of the streams in memory that are not replicated.
    unstored: BTreeMap<StreamId, BTreeMap<Vec<u8>, Vec<u8>>>,
}

impl Notes {
    /// Finds the set that has the key `identity`.
    pub(super) fn open(store: &Store, identity: &'static [u8]) -> Self {
        Self { identity, set: store.sets().find(|set| store.value(*set, identity).is_some()) }
    }

    /// Those of a store that has none.
    pub(super) fn unwritten(identity: &'static [u8]) -> Self {
        Self { identity, set: None }
    }

    /// The set that has the notes of a stream, and what their keys begin with.
    fn place(&self, store: &Store, of: StreamId) -> Option<(StreamId, Prefix)> {
        if store.replica(of).is_none() {
            return Some((self.set?, of.get().to_be_bytes()));
        }
        Some((of, self.kind()))
    }

    fn kind(&self) -> Prefix {
        let mut kind = Prefix::default();
        kind.iter_mut().zip(self.identity).for_each(|(byte, of_identity)| *byte = *of_identity);
        kind
    }

    /// A note as a value of a replica.
    pub(super) fn for_replica(&self, name: &[u8], value: &[u8]) -> (Vec<u8>, Vec<u8>) {
        (key_of(self.kind(), name).into_vec(), value.to_vec())
    }

    /// Removes the notes that a stream has or had without a group.
    pub(super) fn drop_unreplicated(&self, context: &mut Context<'_>, of: StreamId) {
        let prefix = of.get().to_be_bytes();
        if let Some(set) = self.set.filter(|set| context.store.values_under(*set, prefix).next().is_some()) {
            context.delete_notes(set, &prefix);
        }
    }

    /// One note of a stream.
    pub(super) fn get<'a>(&self, store: &'a Store, of: StreamId, name: &[u8]) -> Option<&'a [u8]> {
        let (set, prefix) = self.place(store, of)?;
        store.value(set, &key_of(prefix, name))
    }

    /// The same, also at a follower, which goes through its unapplied entries for it.
    pub(super) fn latest(&self, store: &Store, of: StreamId, name: &[u8]) -> Option<Vec<u8>> {
        let at_follower = || store.replica(of)?.latest_value(&key_of(self.kind(), name));
        self.get(store, of, name).map(<[u8]>::to_vec).or_else(at_follower)
    }

    /// The notes of a stream: names and values.
    pub(super) fn of_stream<'a>(
        &self,
        store: &'a Store,
        of: StreamId,
    ) -> impl Iterator<Item = (&'a [u8], &'a [u8])> + use<'a> {
        self.place(store, of).into_iter().flat_map(move |(set, prefix)| store.values_under(set, prefix))
    }

    /// The same as they are now, whatever changes later.
    pub(super) fn freeze(&self, store: &Store, of: StreamId) -> FrozenValues {
        self.place(store, of).map(|(set, prefix)| store.freeze_values(set, &prefix)).unwrap_or_default()
    }

    /// Those of them whose names come after `name`.
    pub(super) fn after<'a>(
        &self,
        store: &'a Store,
        of: StreamId,
        name: &'a [u8],
    ) -> impl Iterator<Item = (&'a [u8], &'a [u8])> + use<'a> {
        self.place(store, of).into_iter().flat_map(move |(set, prefix)| store.values_after(set, prefix, name))
    }

    /// Those whose names begin with `start`, which is left out.
    pub(super) fn under<'a>(
        &self,
        store: &'a Store,
        of: StreamId,
        start: &'a [u8],
    ) -> impl Iterator<Item = (&'a [u8], &'a [u8])> + use<'a> {
        self.after(store, of, start).map_while(move |(name, value)| Some((name.strip_prefix(start)?, value)))
    }

    /// Changes of notes as part of a stream's next entry; `None` for a stream in memory, which has no notes.
    pub(super) fn for_entry<'a>(
        &mut self,
        context: &mut Context<'_>,
        of: StreamId,
        changes: impl IntoIterator<Item = (&'a [u8], Option<impl AsRef<[u8]>>)>,
    ) -> Option<Values> {
        let (set, prefix) = self.place_for(context, of)?;
        let mut values = Values::of(set);
        for (name, value) in changes {
            values.put(&key_of(prefix, name), value.as_ref().map(AsRef::as_ref));
        }
        Some(values)
    }

    /// Sets or removes a note where no message is stored with that.
    pub(super) fn write(&mut self, context: &mut Context<'_>, of: StreamId, name: &[u8], value: Option<&[u8]>) {
        if let Some((set, prefix)) = self.place_for(context, of) {
            context.write_note(set, &key_of(prefix, name), value);
        }
    }

    /// The same for somebody who waits. Returns what commits it.
    pub(super) fn commit(
        &mut self,
        context: &mut Context<'_>,
        of: StreamId,
        name: &[u8],
        value: Option<&[u8]>,
    ) -> Pending {
        let place = self.place_for(context, of);
        place
            .map_or(Pending::NONE, |(set, prefix)| context.change_note(set, &key_of(prefix, name), value, Urgency::Now))
    }

    /// Removes the notes of a stream whose names begin so.
    pub(super) fn delete_under(&self, context: &mut Context<'_>, of: StreamId, start: &[u8]) {
        if let Some((set, prefix)) = self.place(&context.store, of) {
            context.delete_notes(set, &key_of(prefix, start));
        }
    }

    /// Removes the notes of a stream, but for those whose names `keeps` accepts.
    pub(super) fn retain(&self, context: &mut Context<'_>, of: StreamId, keeps: impl Fn(&[u8]) -> bool) {
        let Some((set, prefix)) = self.place(&context.store, of) else { return };
        let names = self.of_stream(&context.store, of).map(|(name, _)| name);
        let (kept, gone): (Vec<_>, Vec<_>) = names.partition(|name| keeps(name));
        if kept.is_empty() && !gone.is_empty() {
            context.delete_notes(set, &prefix);
            return;
        }
        for key in gone.into_iter().map(|name| key_of(prefix, name)).collect::<Vec<_>>() {
            context.write_note(set, &key, None);
        }
    }

    /// As [`Notes::place`], for a change.
    fn place_for(&mut self, context: &mut Context<'_>, of: StreamId) -> Option<(StreamId, Prefix)> {
        if !context.is_replica(of) {
            if context.draft(of).config().is_memory() {
                return None;
            }
            self.set.get_or_insert_with(|| {
                let set = context.store.create_set();
                context.write_note(set, self.identity, Some(b""));
                set
            });
        }
        self.place(&context.store, of)
    }
}

impl LastingNotes {
    pub(super) fn open(store: &Store, identity: &'static [u8]) -> Self {
        Self { stored: Notes::open(store, identity), unstored: BTreeMap::new() }
    }

    pub(super) fn unwritten(identity: &'static [u8]) -> Self {
        Self { stored: Notes::unwritten(identity), unstored: BTreeMap::new() }
    }

    pub(super) fn get<'a>(&'a self, store: &'a Store, of: StreamId, name: &[u8]) -> Option<&'a [u8]> {
        self.stored.get(store, of, name).or_else(|| Some(self.unstored.get(&of)?.get(name)?))
    }

    /// Those whose names begin with `start`, which is left out.
    pub(super) fn under<'a>(
        &'a self,
        store: &'a Store,
        of: StreamId,
        start: &'a [u8],
    ) -> impl Iterator<Item = (&'a [u8], &'a [u8])> {
        let unstored = self.unstored.get(&of).into_iter().flat_map(|unstored| unstored.range(start.to_vec()..));
        let unstored = unstored.map_while(move |(name, value)| Some((name.strip_prefix(start)?, &value[..])));
        self.stored.under(store, of, start).chain(unstored)
    }

    pub(super) fn write(&mut self, context: &mut Context<'_>, of: StreamId, name: Vec<u8>, value: &[u8]) {
        if !context.is_replica(of) && context.draft(of).config().is_memory() {
            self.unstored.entry(of).or_default().insert(name, value.to_vec());
        } else if context.store.has_room_for_consumer(of, value.len(), 0) {
            self.stored.write(context, of, &name, Some(value));
        }
    }

    pub(super) fn delete(&mut self, context: &mut Context<'_>, of: StreamId, name: &[u8]) {
        self.unstored.get_mut(&of).map(|unstored| unstored.remove(name));
        if self.stored.get(&context.store, of, name).is_some() {
            self.stored.write(context, of, name, None);
        }
    }

    /// Those of a plain stream as values of the replica that it becomes.
    pub(super) fn take_for_replica(&mut self, store: &Store, of: StreamId) -> Vec<(Vec<u8>, Vec<u8>)> {
        let unstored = self.unstored.remove(&of).unwrap_or_default();
        let all = self.stored.of_stream(store, of).chain(unstored.iter().map(|(name, value)| (&name[..], &value[..])));
        all.map(|(name, value)| self.stored.for_replica(name, value)).collect()
    }

    /// A stream is deleted.
    pub(super) fn forget_stream(&mut self, context: &mut Context<'_>, of: StreamId) {
        self.unstored.remove(&of);
        self.stored.retain(context, of, |_| false);
    }
}

fn key_of(prefix: Prefix, name: &[u8]) -> SmallVec<[u8; 32]> {
    prefix.iter().chain(name).copied().collect()
}
