//! How far the streams had got that have taken messages off another one: as dead letters, as copies, or from `leat redrive`.
//!
//! The backup does not write all streams at one moment. These notes tell a restore which of them lacks what it was given.

use prost::Message as _;

use crate::jetstream::home::Context;
use crate::jetstream::home::notes::LastingNotes;
use crate::storage::log::StreamId;
use crate::storage::shared::{Tie, TieKind};
use crate::storage::store::{ConsumerKey, Store};
use crate::wire::moves::MovedTo;

const IDENTITY: &[u8] = b"ties";
/// Of one stream and one kind. The oldest gives way, unless its consumer still exists.
const TIES_MAX: usize = 1024;

/// Who says that messages have moved.
#[derive(Clone, Copy, Debug)]
pub(in crate::jetstream::home) enum Witness {
    /// The answer to a dead letter.
    Target {
        is_duplicate: bool,
    },
    /// Whoever reads the consumer with this number. That may be another account, which must not push out the ties of others.
    Copier(u32),
    Redrive,
}

/// Those of one home. The name of a note is its kind, and what tells it from others of that.
#[derive(Debug)]
pub(in crate::jetstream::home) struct Ties(pub(super) LastingNotes);

impl Default for Ties {
    fn default() -> Self {
        Self(LastingNotes::unwritten(IDENTITY))
    }
}

impl Ties {
    pub(super) fn open(store: &Store) -> Self {
        Self(LastingNotes::open(store, IDENTITY))
    }

    pub(in crate::jetstream::home) fn of_stream(&self, store: &Store, of: StreamId) -> Vec<Tie> {
        self.0.under(store, of, b"").filter_map(|(_, tie)| Tie::decode(tie).ok()).collect()
    }

    /// Has to come before the messages are let go of.
    pub(in crate::jetstream::home) fn note(
        &mut self,
        context: &mut Context<'_>,
        of: StreamId,
        witness: Witness,
        moved: MovedTo<'_>,
    ) {
        let MovedTo { stream, mut seq, created } = moved;
        let taker = || [stream.as_bytes(), &created.unwrap_or(0).to_be_bytes()].concat();
        let (kind, key, may_be_late) = match witness {
            // Any other lower number is that of a stream that was restored.
            Witness::Target { is_duplicate } => (TieKind::DeadLetter, taker(), is_duplicate),
            Witness::Copier(consumer) => (TieKind::Copy, consumer.to_be_bytes().to_vec(), false),
            Witness::Redrive => (TieKind::Redrive, taker(), true),
        };
        let start = [kind as u8];
        let name = [&start, &key[..]].concat();
        match self.0.get(&context.store, of, &name).and_then(|tie| Tie::decode(tie).ok()) {
            // The time moves on all the same, since the taker may have been restored and give these numbers again.
            Some(known) if may_be_late => seq = seq.max(known.seq),
            Some(_) => {}
            None if self.0.under(&context.store, of, &start).count() < TIES_MAX => {}
            None => {
                let time = |(_, tie): &(&[u8], &[u8])| Tie::decode(*tie).map_or(0, |tie| tie.time);
                let is_in_use = |key: &[u8]| {
                    let number = key.try_into().ok().filter(|_| kind == TieKind::Copy).map(u32::from_be_bytes);
                    number.is_some_and(|number| context.store.consumer(ConsumerKey { stream: of, number }).is_some())
                };
                let unused = self.0.under(&context.store, of, &start).filter(|(key, _)| !is_in_use(key));
                if let Some(oldest) = unused.min_by_key(time).map(|(key, _)| [&start, key].concat()) {
                    self.0.delete(context, of, &oldest);
                }
            }
        }
        let tie = Tie { stream: stream.to_owned(), seq, kind: kind.into(), time: context.now.time(), created };
        self.0.write(context, of, name, &tie.encode_to_vec());
    }
}
