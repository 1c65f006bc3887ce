//! How far sources were copied. The copies say it too, but they may be gone: taken, expired, or pushed out.
//!
//! A stream in files has a [`Position`] for each source among its [`Notes`]. It is part of the entry of each copy.

use prost::Message as _;

use super::Context;
use super::notes::Notes;
use crate::storage::log::Incarnation;
use crate::storage::store::{Store, Values};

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

/// The positions of all sources of one log. A source is named by the subject of its answers.
#[derive(Debug)]
pub(super) struct Positions(Notes);

impl Positions {
    pub(super) fn open(store: &Store) -> Self {
        Self(Notes::open(store, b"sources"))
    }

    pub(super) fn get(&self, store: &Store, of: Incarnation, source: &[u8]) -> Option<Position> {
        Position::decode(self.0.get(store, of, source)?).ok()
    }

    /// A position as part of the entry of a copy.
    pub(super) fn for_entry(
        &mut self,
        context: &mut Context<'_>,
        of: Incarnation,
        source: &[u8],
        position: &Position,
    ) -> Option<Values> {
        self.0.for_entry(context, of, [(source, Some(position.encode_to_vec()))])
    }

    /// Moves a source past a message that is not stored.
    pub(super) fn advance(&mut self, context: &mut Context<'_>, of: Incarnation, source: &[u8], position: &Position) {
        self.0.write(context, of, source, Some(&position.encode_to_vec()));
    }

    /// Forgets the sources that a stream does not have any more.
    pub(super) fn retain(&self, context: &mut Context<'_>, of: Incarnation, has: impl Fn(&[u8]) -> bool) {
        self.0.retain(context, of, has);
    }
}
