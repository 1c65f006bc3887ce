//! Finds the last message that a stream has copied from a source, by the headers of its messages.

use crate::jetstream::api::config::origins::StreamSource;
use crate::jetstream::home::Context;
use crate::jetstream::home::positions::Position;
use crate::storage::log::{Incarnation, Message};
use crate::storage::store::{Got, ReadError};
use crate::storage::stream::Lookup;
use crate::wire::headers::header_value;

/// How a part of the search has ended.
pub(super) enum Searched {
    /// The origin's number of the last copy, or 0, and the life of the origin that it belongs to.
    Found { last: u64, life: String },
    /// The search goes on at this number in a later turn.
    Interrupted(u64),
    /// The device has failed to read the message of this number.
    Unreadable(u64),
}

/// Looks at `count` messages at most, backwards from `upto`. What is `noted` stands for the messages up to its number.
pub(super) fn search(
    context: &mut Context<'_>,
    of: Incarnation,
    origin: &StreamSource,
    noted: &Position,
    upto: u64,
    count: usize,
) -> Searched {
    let first = context.store.stream(of).map_or(1, |stream| stream.first_seq());
    let mut seq = upto;
    for _ in 0..count {
        if seq < first || seq <= noted.stored {
            return Searched::Found { last: noted.last, life: noted.life.clone() };
        }
        let mut found = None;
        match context.store.get(of, seq, |message| found = place_in_origin(message, origin)) {
            Ok(Got::Later) => break,
            Ok(Got::Unreadable(ReadError::Device(_))) => return Searched::Unreadable(seq),
            _ => {}
        }
        if let Some((last, life)) = found {
            return Searched::Found { last, life };
        }
        seq = match context.store.stream(of).map(|stream| stream.prev(seq - 1)) {
            Some(Lookup::Found { seq: before, .. }) => before,
            _ => 0,
        };
    }
    Searched::Interrupted(seq)
}

/// The number that a message had in `origin`, and the life of that; `None` if it has come from elsewhere.
fn place_in_origin(message: &Message<'_>, origin: &StreamSource) -> Option<(u64, String)> {
    let value = header_value(message.headers, "Nats-Stream-Source");
    let mut words = value.and_then(|value| std::str::from_utf8(value).ok()).unwrap_or_default().split(' ');
    let (name, number, filter) = (words.next(), words.next(), words.next().unwrap_or(">"));
    let is_its = name == Some(&origin.full_name()) && origin.way().0 == filter;
    // nats-server has other words for lives, and so nothing is known of those that it has written.
    let is_own = |life: &&str| life.bytes().all(|digit| matches!(digit, b'0'..=b'9' | b'a'..=b'f'));
    let life = words.nth(2).filter(is_own).unwrap_or_default();
    Some((number.filter(|_| is_its)?.parse().ok()?, life.to_owned()))
}
