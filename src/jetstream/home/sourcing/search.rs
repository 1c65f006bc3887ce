//! Finds the last message that a stream has copied from a source, by the headers of its messages.

use super::copy::SourceHeader;
use crate::jetstream::home::Context;
use crate::jetstream::home::positions::Position;
use crate::storage::log::StreamId;
use crate::storage::store::{Got, ReadError};
use crate::storage::stream::Lookup;

/// How a part of the search has ended.
pub(super) enum Searched {
    Found(Position),
    /// The search goes on at this number in a later turn.
    Interrupted(u64),
    /// The device has failed to read the message of this number.
    Unreadable(u64),
}

/// Looks at `count` messages at most, backwards from `upto`. What is `noted` stands for those that it accounts for.
pub(super) fn search(
    context: &mut Context<'_>,
    of: StreamId,
    header: &SourceHeader,
    noted: &Position,
    upto: u64,
    count: usize,
) -> Searched {
    let first = context.store.stream(of).map_or(1, |stream| stream.first_seq());
    let mut seq = upto;
    for _ in 0..count {
        if seq < first || seq <= noted.searched.unwrap_or(0) {
            return Searched::Found(Position { searched: None, inherited: None, ..noted.clone() });
        }
        let inherited =
            noted.inherited.as_ref().filter(|search| seq <= search.upto).map(|search| &*search.destinations);
        let mut found = None;
        match context.store.get(of, seq, |message| found = header.read(message.headers, inherited)) {
            Ok(Got::Later) => break,
            Ok(Got::Unreadable(ReadError::Device(_))) => return Searched::Unreadable(seq),
            _ => {}
        }
        if let Some(position) = found {
            let floor = noted.floor.filter(|_| position.identity == noted.identity);
            return Searched::Found(Position { floor, start: noted.start, ..position });
        }
        seq = match context.store.stream(of).map(|stream| stream.prev(seq - 1)) {
            Some(Lookup::Found { seq: before, .. }) => before,
            _ => 0,
        };
    }
    Searched::Interrupted(seq)
}
