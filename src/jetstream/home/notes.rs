//! What the store remembers of streams beside their messages: when schedules are due, and how far sources are copied.
//!
//! Each kind has one set of the store for all streams in files. A key is the stream's number, eight bytes with the most
//! significant first, and a name. One more key tells which kind the set is of.

use super::Context;
use super::operations::Operation;
use crate::storage::log::Incarnation;
use crate::storage::store::{Store, Values};

/// The notes of one kind.
#[derive(Debug)]
pub(super) struct Notes {
    identity: &'static [u8],
    /// Created with the first note.
    set: Option<Incarnation>,
}

impl Notes {
    /// Finds the set that has the key `identity`.
    pub(super) fn open(store: &Store, identity: &'static [u8]) -> Self {
        Self { identity, set: store.sets().find(|set| store.value(*set, identity).is_some()) }
    }

    /// One note of a stream.
    pub(super) fn get<'a>(&self, store: &'a Store, of: Incarnation, name: &[u8]) -> Option<&'a [u8]> {
        store.value(self.set?, &key_of(of, name))
    }

    /// The notes of a stream: names and values.
    pub(super) fn of_stream<'a>(
        &self,
        store: &'a Store,
        of: Incarnation,
    ) -> impl Iterator<Item = (&'a [u8], &'a [u8])> + use<'a> {
        self.set.into_iter().flat_map(move |set| store.values_under(set, of.get().to_be_bytes()))
    }

    /// Changes of notes as part of a stream's next entry; `None` for a stream in memory, which has no notes.
    pub(super) fn for_entry<'a>(
        &mut self,
        context: &mut Context<'_>,
        of: Incarnation,
        changes: impl IntoIterator<Item = (&'a [u8], Option<impl AsRef<[u8]>>)>,
    ) -> Option<Values> {
        let mut values = Values::of(self.set_for(context, of)?);
        for (name, value) in changes {
            values.put(&key_of(of, name), value.as_ref().map(AsRef::as_ref));
        }
        Some(values)
    }

    /// Sets or removes a note where no message is stored with that.
    pub(super) fn write(&mut self, context: &mut Context<'_>, of: Incarnation, name: &[u8], value: Option<&[u8]>) {
        if let Some(set) = self.set_for(context, of) {
            put(context, set, &key_of(of, name), value);
        }
    }

    /// Removes the notes of a stream, but for those whose names `keeps` accepts.
    pub(super) fn retain(&self, context: &mut Context<'_>, of: Incarnation, keeps: impl Fn(&[u8]) -> bool) {
        let Some(set) = self.set else { return };
        let names = self.of_stream(&context.store, of).map(|(name, _)| name);
        let (kept, gone): (Vec<_>, Vec<_>) = names.partition(|name| keeps(name));
        if kept.is_empty() && !gone.is_empty() {
            context.store.force(context.now, Operation::DeleteNotes { set, prefix: &key_of(of, b"") });
            return;
        }
        for key in gone.into_iter().map(|name| key_of(of, name)).collect::<Vec<_>>() {
            put(context, set, &key, None);
        }
    }

    fn set_for(&mut self, context: &mut Context<'_>, of: Incarnation) -> Option<Incarnation> {
        if context.draft(of).config().is_memory() {
            return None;
        }
        Some(*self.set.get_or_insert_with(|| {
            let set = context.store.force(context.now, Operation::CreateSet).created();
            put(context, set, self.identity, Some(b""));
            set
        }))
    }
}

fn key_of(of: Incarnation, name: &[u8]) -> Vec<u8> {
    [&of.get().to_be_bytes(), name].concat()
}

fn put(context: &mut Context<'_>, set: Incarnation, key: &[u8], value: Option<&[u8]>) {
    context.store.force(context.now, Operation::Note { set, key, value });
}
