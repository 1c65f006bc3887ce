//! How far the streams had got that have taken messages off another one: as dead letters, as copies, or from `leat redrive`.
//!
//! The backup does not write all streams at one moment. These notes tell a restore which of them lacks what it was given.

use prost::Message as _;

use crate::jetstream::home::Context;
use crate::jetstream::home::notes::LastingNotes;
use crate::storage::log::StreamId;
use crate::storage::shared::{Tie, TieKind};
use crate::storage::store::Store;
use crate::wire::moves::MovedTo;

const IDENTITY: &[u8] = b"ties";
/// Of one stream. The oldest gives way.
const TIES_MAX: usize = 64;

/// Those of one home, by the names of the streams that have taken.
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

    /// Has to come before the messages are let go of. With `may_be_late`, a higher number that is known stays.
    pub(in crate::jetstream::home) fn note(
        &mut self,
        context: &mut Context<'_>,
        of: StreamId,
        kind: TieKind,
        MovedTo { stream, seq, created }: MovedTo<'_>,
        may_be_late: bool,
    ) {
        let name = [stream.as_bytes(), &[kind as u8], &created.unwrap_or(0).to_be_bytes()].concat();
        match self.0.get(&context.store, of, &name).and_then(|tie| Tie::decode(tie).ok()) {
            Some(known) if may_be_late && known.seq >= seq => return,
            Some(_) => {}
            None => {
                let all = Vec::from_iter(self.0.under(&context.store, of, b""));
                let oldest = all.iter().min_by_key(|(_, tie)| Tie::decode(*tie).map_or(0, |tie| tie.time));
                if let Some(oldest) = oldest.filter(|_| all.len() >= TIES_MAX).map(|(name, _)| name.to_vec()) {
                    self.0.delete(context, of, &oldest);
                }
            }
        }
        let tie = Tie { stream: stream.to_owned(), seq, kind: kind.into(), time: context.now.time(), created };
        self.0.write(context, of, name, &tie.encode_to_vec());
    }
}
