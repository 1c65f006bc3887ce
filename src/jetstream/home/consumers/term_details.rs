//! What workers have said when they terminated messages, until the dead letters are stored.

use std::collections::BTreeMap;

use crate::jetstream::home::Context;
use crate::jetstream::home::notes::LastingNotes;
use crate::storage::store::{ConsumerKey, Store};

const IDENTITY: &[u8] = b"term:details";

/// Those of one home. Details last as long as their messages do.
#[derive(Debug)]
pub(in crate::jetstream::home) struct TermDetails {
    /// Named by the numbers of consumer and message.
    pub(super) notes: LastingNotes,
    /// How many each consumer has got since its stale ones were removed.
    inserted: BTreeMap<ConsumerKey, u64>,
}

impl Default for TermDetails {
    fn default() -> Self {
        Self { notes: LastingNotes::unwritten(IDENTITY), inserted: BTreeMap::new() }
    }
}

impl TermDetails {
    pub(super) fn open(store: &Store) -> Self {
        Self { notes: LastingNotes::open(store, IDENTITY), ..Self::default() }
    }

    pub(super) fn get<'a>(&'a self, store: &'a Store, key: ConsumerKey, seq: u64) -> Option<&'a [u8]> {
        self.notes.get(store, key.stream, &name_of(key, seq))
    }

    /// Keeps one, if the disk has room for it.
    pub(super) fn insert(&mut self, context: &mut Context<'_>, key: ConsumerKey, seq: u64, detail: &[u8]) {
        let (of, inserted) = (key.stream, self.inserted.entry(key).or_default());
        *inserted += 1;
        if *inserted > 2 * context.store.consumer(key).map_or(0, |consumer| consumer.dead_letters().count()) {
            self.remove_stale(context, key);
        }
        self.notes.write(context, of, name_of(key, seq), detail);
    }

    pub(super) fn remove(&mut self, context: &mut Context<'_>, key: ConsumerKey, seq: u64) {
        self.notes.delete(context, key.stream, &name_of(key, seq));
    }

    /// A consumer is served here no longer.
    pub(super) fn close(&mut self, key: ConsumerKey) {
        self.inserted.remove(&key);
    }

    /// Removes those whose messages have gone for a limit, or were acknowledged after all. Of a deleted consumer, that is all.
    pub(super) fn remove_stale(&mut self, context: &mut Context<'_>, key: ConsumerKey) {
        self.inserted.remove(&key);
        let (start, consumer) = (key.number.to_be_bytes(), context.store.consumer(key));
        let names = self.notes.under(&context.store, key.stream, &start);
        let seqs = names.filter_map(|(rest, _)| rest.try_into().ok()).map(u64::from_be_bytes);
        let stale = Vec::from_iter(seqs.filter(|seq| consumer.is_none_or(|it| !it.dead_letters().contains(*seq))));
        stale.into_iter().for_each(|seq| self.remove(context, key, seq));
    }
}

fn name_of(key: ConsumerKey, seq: u64) -> Vec<u8> {
    [&key.number.to_be_bytes()[..], &seq.to_be_bytes()].concat()
}
