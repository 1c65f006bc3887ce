//! A dead letter as its headers describe it, and the message that it was.
//!
//! Whoever may publish to a stream can write such headers, so each may be missing or hold anything.

use std::borrow::Cow;
use std::fmt;

use serde::Serialize;

use super::printable;
use crate::base::subject::is_valid_literal;
use crate::cli::remote::api::StoredMessage;
use crate::config::jetstream::is_valid_name;
use crate::jetstream::api::subjects::number;
use crate::jetstream::api::time::WireTime;
use crate::wire::client::OwnedMessage;
use crate::wire::dead_letters::{HEADER_PREFIX, INERT_PREFIX};
use crate::wire::headers::header_fields;

/// Beginnings of the subjects of APIs, buckets and answers, on which a message is an order rather than a job.
const RESERVED: [&str; 5] = ["$", "_GR_.", "_INBOX.", "_LEAT.", "_STAN."];

pub(super) struct Letter(StoredMessage);

/// What `list` prints of a dead letter.
#[derive(Serialize)]
pub(super) struct Entry<'a> {
    seq: u64,
    /// When it became a dead letter.
    time: WireTime,
    origin: Cow<'a, str>,
    consumer: Cow<'a, str>,
    origin_seq: Option<u64>,
    origin_time: Cow<'a, str>,
    subject: Cow<'a, str>,
    deliveries: Option<u64>,
    reason: Cow<'a, str>,
    detail: Cow<'a, str>,
}

impl Letter {
    /// `None` for a message that does not claim to be one.
    pub(super) fn new(message: StoredMessage) -> Option<Self> {
        Some(Self(message)).filter(|letter| !letter.origin().is_empty())
    }

    /// Its number among the dead letters.
    pub(super) fn seq(&self) -> u64 {
        self.0.seq
    }

    pub(super) fn origin(&self) -> &[u8] {
        self.field("Stream")
    }

    pub(super) fn consumer(&self) -> &[u8] {
        self.field("Consumer")
    }

    pub(super) fn subject(&self) -> &[u8] {
        self.field("Subject")
    }

    pub(super) fn reason(&self) -> &[u8] {
        self.field("Reason")
    }

    pub(super) fn entry(&self) -> Entry<'_> {
        let text = String::from_utf8_lossy;
        Entry {
            seq: self.0.seq,
            time: self.0.time,
            origin: text(self.origin()),
            consumer: text(self.consumer()),
            origin_seq: number(self.field("Sequence")),
            origin_time: text(self.field("Time")),
            subject: text(self.subject()),
            deliveries: number(self.field("Deliveries")),
            reason: text(self.reason()),
            detail: text(self.field("Detail")),
        }
    }

    /// The name of its origin, unless the letter alone shows that it must not be sent.
    pub(super) fn checked_origin(&self) -> Result<&str, String> {
        let Entry { origin, subject, .. } = self.entry();
        let name = str::from_utf8(self.origin()).ok().filter(|name| is_valid_name(name));
        let name = name.ok_or_else(|| format!("\"{origin}\" is no name of a stream"))?;
        if !is_valid_literal(self.subject()) {
            return Err(format!("\"{subject}\" is no subject to publish on"));
        }
        if RESERVED.iter().any(|reserved| subject.starts_with(reserved)) {
            return Err(format!("the subject {subject} is reserved"));
        }
        // No two streams listen to one subject, so only a server can store a letter under a subject of its origin.
        if subject != self.0.subject {
            return Err(format!("it may be forged: it names {subject}, but is stored under {}", self.0.subject));
        }
        Ok(name)
    }

    /// The message for its origin. `stream` is where the letter is, and `salt` a part of its id. One that would exceed `bytes_max` has only the headers of
    /// its application, with which it has fitted before.
    pub(super) fn original(&self, stream: &str, salt: i64, bytes_max: usize) -> OwnedMessage {
        let StoredMessage { seq, time, headers, payload, .. } = &self.0;
        // The time tells it from the letter with its number in an earlier stream of this name.
        let id = format!("redrive.{stream}.{seq}.{}.{salt}", time.0.unwrap_or(0));
        let added = [(&b"Nats-Expected-Stream"[..], self.origin()), (b"Nats-Msg-Id", id.as_bytes())];
        let is_own = |name: &[u8]| !name.starts_with(HEADER_PREFIX.as_bytes()) && !name.starts_with(b"Nats-");
        let own = || header_fields(headers).filter(move |(name, _)| is_own(name));
        let mut headers = block(added.into_iter().chain(own()), b": ");
        if headers.len() + payload.len() > bytes_max {
            headers = block(own().filter(|(name, _)| !name.starts_with(INERT_PREFIX.as_bytes())), b":");
        }
        OwnedMessage { subject: self.subject().to_vec(), reply: Vec::new(), headers, payload: payload.clone() }
    }

    /// Empty if it is missing.
    fn field(&self, name: &str) -> &[u8] {
        let mut fields = header_fields(&self.0.headers);
        fields
            .find(|(known, _)| known.strip_prefix(HEADER_PREFIX.as_bytes()) == Some(name.as_bytes()))
            .map_or(b"", |(_, value)| value)
    }
}

/// Empty without fields.
fn block<'a>(fields: impl Iterator<Item = (&'a [u8], &'a [u8])>, separator: &[u8]) -> Vec<u8> {
    let lines = Vec::from_iter(fields.flat_map(|(name, value)| [name, separator, value, b"\r\n"].concat()));
    if lines.is_empty() { lines } else { [b"NATS/1.0\r\n", &lines[..], b"\r\n"].concat() }
}

impl Entry<'_> {
    pub(super) fn json(&self) -> String {
        let json = serde_json::to_string(self).expect("it has only numbers and texts");
        // JSON leaves the control characters from DEL on as they are, and terminals obey some.
        json.chars().fold(String::with_capacity(json.len()), |mut line, character| {
            match character.is_control() {
                true => line += &format!("\\u{:04x}", u32::from(character)),
                false => line.push(character),
            }
            line
        })
    }
}

impl fmt::Display for Entry<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { seq, time, origin, consumer, subject, reason, detail, .. } = self;
        let time = jiff::Timestamp::from_nanosecond(time.0.unwrap_or(0).into()).unwrap_or_default();
        let [at, times] = [self.origin_seq, self.deliveries].map(|it| it.map_or("?".to_owned(), |it| it.to_string()));
        let colon = if detail.is_empty() { "" } else { ": " };
        let told = format!("{origin} > {consumer} #{at}  {subject}  delivered {times}x  {reason}{colon}{detail}");
        write!(f, "{seq}  {time:.0}  {}", printable(&told))
    }
}
