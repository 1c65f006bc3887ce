//! Counters: a message says by how much the value of its subject changes, and is stored with what that becomes.

use std::collections::{BTreeMap, HashMap};

use foldhash::fast::RandomState;
use serde::Deserialize;

use super::Objection;
use super::decimal::Decimal;
use crate::jetstream::api::errors;
use crate::jetstream::api::headers;
use crate::jetstream::home::Context;
use crate::storage::log::{Message, StreamId};
use crate::storage::store::Got;
use crate::wire::headers::header_value;

/// Values that are remembered. Others are read when they are needed.
const KNOWN_MAX: usize = 16 << 10;
/// Increments, which are headers, have half as many digits at most; payloads of sources may have any number.
const DIGITS_MAX: usize = 128 << 10;
/// Says what other streams had counted when their values were last added.
pub(in crate::jetstream::home) const SOURCES: &str = "Nats-Counter-Sources";

/// Values of other streams by stream and subject.
type Sources = BTreeMap<String, BTreeMap<String, String>>;

/// The value of a subject.
#[derive(Clone, Debug, Default)]
pub(in crate::jetstream::home) struct Counter {
    /// The message that says so.
    seq: u64,
    pub(in crate::jetstream::home) value: Decimal,
    sources: Sources,
}

/// The payload of a counter's messages.
#[derive(Deserialize)]
struct Payload {
    val: String,
}

/// Values that were stored lately.
#[derive(Debug, Default)]
pub(in crate::jetstream::home) struct Counters {
    known: HashMap<Box<[u8]>, Counter, RandomState>,
    /// How many could not be forgotten the last time.
    kept: usize,
}

fn number(text: &[u8]) -> Option<Decimal> {
    if text.len() > DIGITS_MAX {
        return None;
    }
    Decimal::parse(text)
}

/// What the payload of a counter's message says.
fn value_of(payload: &[u8]) -> Option<Decimal> {
    number(serde_json::from_slice::<Payload>(payload).ok()?.val.as_bytes())
}

impl Counter {
    fn read(message: &Message<'_>) -> Option<Self> {
        let sources = header_value(message.headers, SOURCES).and_then(|text| serde_json::from_slice(text).ok());
        Some(Self { seq: message.seq, value: value_of(message.payload)?, sources: sources.unwrap_or_default() })
    }

    /// The headers and the payload of the message that brings the value about.
    pub(in crate::jetstream::home) fn written(&self, block: &[u8]) -> (Vec<u8>, Vec<u8>) {
        let payload = format!(r#"{{"val":"{}"}}"#, self.value).into_bytes();
        if self.sources.is_empty() {
            return (block.to_vec(), payload);
        }
        let sources = serde_json::to_string(&self.sources).expect("plain strings always serialise");
        (headers::with_field(block, SOURCES, &sources), payload)
    }

    /// Changes it by what a publisher says.
    pub(in crate::jetstream::home) fn add(&mut self, increment: &[u8]) {
        self.value += number(increment).unwrap_or_default();
    }

    /// Changes it by what another stream has counted since it was last heard of. Returns that, unless the payload is
    /// not that of a counter.
    pub(in crate::jetstream::home) fn add_from(
        &mut self,
        stream: &str,
        subject: &str,
        payload: &[u8],
    ) -> Option<Decimal> {
        let value = value_of(payload)?;
        let known = self.sources.entry(stream.to_owned()).or_default().entry(subject.to_owned()).or_default();
        let mut increment = -number(known.as_bytes()).unwrap_or_default();
        *known = value.to_string();
        increment += value;
        self.value += increment.clone();
        Some(increment)
    }
}

impl Counters {
    /// The value of a subject as the last message says it.
    pub(in crate::jetstream::home) fn current(
        &self,
        context: &mut Context<'_>,
        of: StreamId,
        subject: &[u8],
    ) -> Result<Counter, Objection> {
        let last = context.store.last_on(of, subject).ok_or(Objection::Later)?;
        if last == 0 {
            return Ok(Counter::default());
        }
        if let Some(known) = self.known.get(subject).filter(|known| known.seq == last) {
            return Ok(known.clone());
        }
        let mut read = None;
        match context.store.get(of, last, |message| read = Counter::read(message)) {
            Ok(Got::Message) => read.ok_or(errors::COUNTER_BROKEN.into()),
            Ok(Got::Nothing) if context.store.stream(of).is_some_and(|stream| stream.last_seq() >= last) => {
                Ok(Counter::default())
            }
            Ok(Got::Unreadable(error)) => Err(errors::ApiError::from(error).into()),
            _ => Err(Objection::Later),
        }
    }

    /// Remembers a value that message `seq` says. `committed` is the last message that can be read: values behind it
    /// must not be forgotten.
    pub(in crate::jetstream::home) fn remember(&mut self, subject: &[u8], seq: u64, counter: Counter, committed: u64) {
        if self.known.len() >= KNOWN_MAX.max(2 * self.kept) {
            self.known.retain(|_, known| known.seq > committed);
            self.kept = self.known.len();
        }
        self.known.insert(subject.into(), Counter { seq, ..counter });
    }

    /// Remembers a value for the later messages of its batch.
    pub(super) fn note_in_batch(&mut self, subject: &[u8], counter: Counter) {
        self.known.insert(subject.into(), counter);
    }

    /// The value that an earlier message of the same batch brings about.
    pub(super) fn of_batch(&self, subject: &[u8]) -> Option<Counter> {
        self.known.get(subject).cloned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_of_any_size_are_added() {
        let mut counter = Counter::default();
        for increment in ["5", "+3", "-10", "123456789012345678901234567890"] {
            counter.add(increment.as_bytes());
        }
        let (headers, payload) = counter.written(b"NATS/1.0\r\nNats-Incr: 1\r\n\r\n");
        assert_eq!(payload, br#"{"val":"123456789012345678901234567888"}"#);
        assert_eq!(headers, b"NATS/1.0\r\nNats-Incr: 1\r\n\r\n");
    }

    #[test]
    fn a_large_batch_forgets_no_value() {
        let mut counted = Counters::default();
        (0..=KNOWN_MAX).for_each(|subject| counted.note_in_batch(&subject.to_le_bytes(), Counter::default()));
        assert!(counted.of_batch(&0_usize.to_le_bytes()).is_some());
    }

    #[test]
    fn another_stream_counts_by_what_has_changed_there() {
        let mut counter = Counter::default();
        counter.add(b"1");
        let add = |counter: &mut Counter, payload: &str| counter.add_from("C", "c.a", payload.as_bytes());
        assert_eq!(add(&mut counter, r#"{"val":"4"}"#), number(b"4"));
        assert_eq!(add(&mut counter, r#"{"val":"3"}"#), number(b"-1"));
        assert_eq!(add(&mut counter, "hello"), None);
        let (headers, payload) = counter.written(b"NATS/1.0\r\n\r\n");
        assert_eq!(payload, br#"{"val":"4"}"#);
        assert_eq!(headers, b"NATS/1.0\r\nNats-Counter-Sources: {\"C\":{\"c.a\":\"3\"}}\r\n\r\n");
    }
}
