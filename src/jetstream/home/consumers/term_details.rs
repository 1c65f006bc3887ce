//! What workers have said when they terminated messages, until the dead letters are stored.

use std::collections::BTreeMap;

use crate::jetstream::home::Context;
use crate::jetstream::home::notes::Notes;
use crate::storage::log::StreamId;
use crate::storage::store::{ConsumerKey, Store};

const IDENTITY: &[u8] = b"term:details";

/// Those of one home. They last as long as their messages do.
#[derive(Debug)]
pub(in crate::jetstream::home) struct TermDetails {
    /// Named by the numbers of consumer and message.
    pub(in crate::jetstream::home) notes: Notes,
    /// The same for streams in memory, which have no notes unless they are replicated.
    unnoted: BTreeMap<StreamId, BTreeMap<Vec<u8>, Vec<u8>>>,
    /// How many each consumer has got since its stale ones were removed.
    inserted: BTreeMap<ConsumerKey, u64>,
}

impl Default for TermDetails {
    fn default() -> Self {
        Self { notes: Notes::unwritten(IDENTITY), unnoted: BTreeMap::new(), inserted: BTreeMap::new() }
    }
}

impl TermDetails {
    pub(super) fn open(store: &Store) -> Self {
        Self { notes: Notes::open(store, IDENTITY), ..Self::default() }
    }

    pub(super) fn get<'a>(&'a self, store: &'a Store, key: ConsumerKey, seq: u64) -> Option<&'a [u8]> {
        let name = name_of(key, seq);
        self.notes.get(store, key.stream, &name).or_else(|| Some(self.unnoted.get(&key.stream)?.get(&name)?))
    }

    /// Keeps one, if the disk has room for it.
    pub(super) fn insert(&mut self, context: &mut Context<'_>, key: ConsumerKey, seq: u64, detail: &[u8]) {
        let (of, inserted) = (key.stream, self.inserted.entry(key).or_default());
        *inserted += 1;
        if *inserted > 2 * context.store.consumer(key).map_or(0, |consumer| consumer.dead_letters().count()) {
            self.remove_stale(context, key);
        }
        if !context.is_replica(of) && context.draft(of).config().is_memory() {
            self.unnoted.entry(of).or_default().insert(name_of(key, seq), detail.to_vec());
        } else if context.store.has_room_for_consumer(of, detail.len(), 0) {
            self.notes.write(context, of, &name_of(key, seq), Some(detail));
        }
    }

    pub(super) fn remove(&mut self, context: &mut Context<'_>, key: ConsumerKey, seq: u64) {
        let name = name_of(key, seq);
        self.unnoted.get_mut(&key.stream).map(|unnoted| unnoted.remove(&name));
        if self.notes.get(&context.store, key.stream, &name).is_some() {
            self.notes.write(context, key.stream, &name, None);
        }
    }

    /// A consumer is served here no longer.
    pub(super) fn close(&mut self, key: ConsumerKey) {
        self.inserted.remove(&key);
    }

    /// Removes those whose messages have gone for a limit, or were acknowledged after all. Of a deleted consumer, that is all.
    pub(super) fn remove_stale(&mut self, context: &mut Context<'_>, key: ConsumerKey) {
        self.inserted.remove(&key);
        let (start, consumer) = (key.number.to_be_bytes(), context.store.consumer(key));
        let noted = self.notes.under(&context.store, key.stream, &start).map(|(rest, _)| rest);
        let unnoted = self.unnoted.get(&key.stream).into_iter().flat_map(|unnoted| unnoted.range(start.to_vec()..));
        let names = noted.chain(unnoted.map_while(|(name, _)| name.strip_prefix(&start)));
        let seqs = names.filter_map(|rest| rest.try_into().ok()).map(u64::from_be_bytes);
        let stale = Vec::from_iter(seqs.filter(|seq| consumer.is_none_or(|it| !it.dead_letters().contains(*seq))));
        stale.into_iter().for_each(|seq| self.remove(context, key, seq));
    }

    /// Those of a plain stream as values of the replica that it becomes.
    pub(in crate::jetstream::home) fn for_replica(&mut self, store: &Store, of: StreamId) -> Vec<(Vec<u8>, Vec<u8>)> {
        let unnoted = self.unnoted.remove(&of).unwrap_or_default();
        let all = self.notes.of_stream(store, of).chain(unnoted.iter().map(|(name, detail)| (&name[..], &detail[..])));
        all.map(|(name, detail)| self.notes.for_replica(name, detail)).collect()
    }

    /// A stream is deleted.
    pub(in crate::jetstream::home) fn forget_stream(&mut self, context: &mut Context<'_>, of: StreamId) {
        self.unnoted.remove(&of);
        self.notes.retain(context, of, |_| false);
    }
}

fn name_of(key: ConsumerKey, seq: u64) -> Vec<u8> {
    [&key.number.to_be_bytes()[..], &seq.to_be_bytes()].concat()
}
