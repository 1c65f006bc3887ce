//! Notes the [`Gaps`] of mirrors, for the backup.

use prost::Message as _;

use crate::jetstream::home::Context;
use crate::jetstream::home::notes::LastingNotes;
use crate::storage::log::StreamId;
use crate::storage::shared::Gaps;
use crate::storage::store::Store;

const IDENTITY: &[u8] = b"gaps";
/// That of the one note of a mirror.
const NAME: &[u8] = b"G";

/// Those of one home.
#[derive(Debug)]
pub(in crate::jetstream::home) struct GapNotes(pub(in crate::jetstream::home) LastingNotes);

impl GapNotes {
    pub(in crate::jetstream::home) fn open(store: &Store) -> Self {
        Self(LastingNotes::open(store, IDENTITY))
    }

    pub(in crate::jetstream::home) fn of_stream(&self, store: &Store, of: StreamId) -> Gaps {
        self.0.get(store, of, NAME).and_then(|note| Gaps::decode(note).ok()).unwrap_or_default()
    }

    /// Has to come before the numbers are passed over.
    #[cold]
    pub(super) fn add(&mut self, context: &mut Context<'_>, of: StreamId) {
        let mut gaps = self.of_stream(&context.store, of);
        gaps.push(context.now.time(), context.draft(of).last_seq() + 1);
        self.0.write(context, of, NAME.to_vec(), &gaps.encode_to_vec());
    }
}
