//! The notes on dead letters: what workers have said when they terminated messages, until the letters are stored, and how far each
//! target has got by then.

use std::collections::BTreeMap;

use prost::Message as _;

use crate::jetstream::home::Context;
use crate::jetstream::home::notes::Notes;
use crate::storage::log::StreamId;
use crate::storage::shared::Tie;
use crate::storage::store::{ConsumerKey, Store};

const IDENTITY: &[u8] = b"term:details";
/// Before the name of a target. No consumer has that number.
const TIE: [u8; 4] = [0; 4];
/// Of one stream. The oldest gives way.
const TIES_MAX: usize = 64;

/// Those of one home. Details last as long as their messages do.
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
        self.read(store, key.stream, &name_of(key, seq))
    }

    fn read<'a>(&'a self, store: &'a Store, of: StreamId, name: &[u8]) -> Option<&'a [u8]> {
        self.notes.get(store, of, name).or_else(|| Some(self.unnoted.get(&of)?.get(name)?))
    }

    /// Those whose names begin with `start`, which is left out.
    fn under<'a>(
        &'a self,
        store: &'a Store,
        of: StreamId,
        start: &'a [u8],
    ) -> impl Iterator<Item = (&'a [u8], &'a [u8])> {
        let unnoted = self.unnoted.get(&of).into_iter().flat_map(|unnoted| unnoted.range(start.to_vec()..));
        let unnoted = unnoted.map_while(move |(name, value)| Some((name.strip_prefix(start)?, &value[..])));
        self.notes.under(store, of, start).chain(unnoted)
    }

    fn write(&mut self, context: &mut Context<'_>, of: StreamId, name: Vec<u8>, value: &[u8]) {
        if !context.is_replica(of) && context.draft(of).config().is_memory() {
            self.unnoted.entry(of).or_default().insert(name, value.to_vec());
        } else if context.store.has_room_for_consumer(of, value.len(), 0) {
            self.notes.write(context, of, &name, Some(value));
        }
    }

    fn delete(&mut self, context: &mut Context<'_>, of: StreamId, name: &[u8]) {
        self.unnoted.get_mut(&of).map(|unnoted| unnoted.remove(name));
        if self.notes.get(&context.store, of, name).is_some() {
            self.notes.write(context, of, name, None);
        }
    }

    /// The targets to which a stream has given letters.
    pub(in crate::jetstream::home) fn ties(&self, store: &Store, of: StreamId) -> Vec<Tie> {
        self.under(store, of, &TIE).filter_map(|(_, tie)| Tie::decode(tie).ok()).collect()
    }

    /// A target has a letter as message `seq`. Only a duplicate is not its newest: lower numbers are those of a successor otherwise.
    pub(super) fn note_copy(
        &mut self,
        context: &mut Context<'_>,
        of: StreamId,
        target: &str,
        seq: u64,
        is_duplicate: bool,
    ) {
        let name = |target: &str| [&TIE, target.as_bytes()].concat();
        match self.read(&context.store, of, &name(target)).and_then(|tie| Tie::decode(tie).ok()) {
            Some(known) if is_duplicate && known.seq >= seq => return,
            Some(_) => {}
            None => {
                let ties = self.ties(&context.store, of);
                let oldest = ties.iter().min_by_key(|tie| tie.time).filter(|_| ties.len() >= TIES_MAX);
                oldest.into_iter().for_each(|tie| self.delete(context, of, &name(&tie.stream)));
            }
        }
        let tie = Tie { stream: target.to_owned(), seq, is_origin: false, time: Some(context.now.time()) };
        self.write(context, of, name(target), &tie.encode_to_vec());
    }

    /// Keeps one, if the disk has room for it.
    pub(super) fn insert(&mut self, context: &mut Context<'_>, key: ConsumerKey, seq: u64, detail: &[u8]) {
        let (of, inserted) = (key.stream, self.inserted.entry(key).or_default());
        *inserted += 1;
        if *inserted > 2 * context.store.consumer(key).map_or(0, |consumer| consumer.dead_letters().count()) {
            self.remove_stale(context, key);
        }
        self.write(context, of, name_of(key, seq), detail);
    }

    pub(super) fn remove(&mut self, context: &mut Context<'_>, key: ConsumerKey, seq: u64) {
        self.delete(context, key.stream, &name_of(key, seq));
    }

    /// A consumer is served here no longer.
    pub(super) fn close(&mut self, key: ConsumerKey) {
        self.inserted.remove(&key);
    }

    /// Removes those whose messages have gone for a limit, or were acknowledged after all. Of a deleted consumer, that is all.
    pub(super) fn remove_stale(&mut self, context: &mut Context<'_>, key: ConsumerKey) {
        self.inserted.remove(&key);
        let (start, consumer) = (key.number.to_be_bytes(), context.store.consumer(key));
        let names = self.under(&context.store, key.stream, &start);
        let seqs = names.filter_map(|(rest, _)| rest.try_into().ok()).map(u64::from_be_bytes);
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
