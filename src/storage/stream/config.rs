//! What a stream is told to be.

use std::cell::RefCell;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::Grain;
use super::change::Stored;
use crate::base::clock::{Clock, Tick, Time};
use crate::base::compact::Interner;
use crate::storage::log::Message;
use crate::storage::log::format::varint::encoded_bytes;

/// A stream's configuration as its record in the log holds it. `None` is "no limit" everywhere.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// When its messages count as kept.
    pub durability: Durability,
    /// Most messages.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_messages: Option<u64>,
    /// Most bytes, as [`Config::accounting`] counts them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_bytes: Option<u64>,
    /// Greatest age in nanoseconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_age: Option<i64>,
    /// Most bytes of headers and payload of one message.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_message_bytes: Option<u32>,
    /// Most messages of one subject. Up to 64, every message is known; beyond, the oldest ones are looked for by
    /// reading, and a stream that discards new messages for want of bytes counts the room of the one that would give
    /// way only if it is among the oldest of the stream.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_per_subject: Option<u64>,
    /// What gives way when the stream is full.
    pub discard: Discard,
    /// Whether a message for a full subject is refused; otherwise the subject's oldest gives way, whatever `discard`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub discard_new_per_subject: bool,
    /// Whether the newest message stays although it alone exceeds `max_bytes`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub keep_newest: bool,
    /// When messages go that no limit touches.
    pub retention: Retention,
    /// Number of the first message; zero means one.
    pub first_seq: u64,
    /// How long ids are remembered, in nanoseconds; zero for not at all.
    pub duplicate_window: i64,
    /// For earlier versions.
    pub duplicate_ids_max: AllIds,
    /// Whether messages may have a time of their own.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub allow_expiry: bool,
    /// Whether nothing goes by itself any more.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub sealed: bool,
    /// What takes the place of a subject's last message when that has become too old; `None` for nothing.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub marker: Option<Box<Marker>>,
    /// How the size of a message is counted.
    pub accounting: Accounting,
    /// Whether this stands in for a configuration whose record is damaged or lost: see [`Config::fallback`].
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_fallback: bool,
}

/// Earlier versions forget the oldest ids of a stream beyond a count in its configuration. This one ignores the count that it
/// reads, and writes one with which those forget none either.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(from = "u32", into = "u32")]
pub struct AllIds;

impl From<u32> for AllIds {
    fn from(_: u32) -> Self {
        Self
    }
}

impl From<AllIds> for u32 {
    fn from(_: AllIds) -> Self {
        Self::MAX
    }
}

/// What is left of a subject whose last message has become too old: a message without payload.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Marker {
    /// Its block of headers.
    pub(crate) headers: String,
    /// How long it stays, in nanoseconds.
    pub(crate) lifetime: i64,
    /// Messages with one of these lines in their headers leave none.
    pub(crate) not_after: Vec<String>,
}

impl Marker {
    /// Whether a message with these headers leaves none.
    pub(super) fn is_left_out(&self, headers: &[u8]) -> bool {
        let mut lines = headers.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii_end);
        !headers.is_empty() && lines.any(|line| self.not_after.iter().any(|known| known.as_bytes() == line))
    }
}

/// When messages count as kept.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Durability {
    /// When they are flushed: nothing is acknowledged or seen before.
    #[default]
    Flushed,
    /// When they are decided: they are acknowledged at once, and readers wait for their flush.
    Interval,
    /// At once, in memory only.
    Memory,
}

/// What gives way when a stream is full.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Discard {
    /// The oldest messages.
    #[default]
    Old,
    /// The message that comes: it is refused.
    New,
}

/// When messages go that no limit touches.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Retention {
    /// Never.
    #[default]
    Limits,
    /// When all that are interested have acknowledged them.
    Interest,
    /// When they are acknowledged.
    WorkQueue,
}

/// The size of a message: what counts of its parts, and what is added.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Accounting {
    /// Bytes added to each.
    pub(crate) fixed: u32,
    /// Bytes added to those with headers.
    pub(crate) headers_extra: u32,
    /// What counts of the parts.
    #[serde(default = "Counted::before_it_was_noted")]
    pub(crate) counted: Counted,
}

impl Default for Accounting {
    fn default() -> Self {
        Self { fixed: 30, headers_extra: 4, counted: Counted::Parts }
    }
}

/// What counts of the parts of a message.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Counted {
    /// Subject, headers and payload.
    #[default]
    Parts,
    /// Number, reply and payload as fields of a protobuf message, which has none for what is empty.
    Fields,
    /// As `Parts`, with the subject as it was stored once: see [`Accounting::subject_of`].
    FormerParts,
}

impl Counted {
    /// When this was not noted yet, there were channels of NATS Streaming and no other streams.
    fn before_it_was_noted() -> Self {
        Self::FormerParts
    }
}

/// The parts of a message, as far as its size depends on them.
#[derive(Clone, Copy, Debug)]
pub struct Parts {
    /// The number that it has, or will get.
    pub(crate) seq: u64,
    /// Bytes of the subject.
    pub(crate) subject: usize,
    /// Bytes of the reply subject.
    pub(crate) reply: usize,
    /// Bytes of the headers.
    pub(crate) headers: usize,
    /// Bytes of the payload.
    pub(crate) payload: usize,
}

impl Parts {
    /// Those of a stored message.
    #[must_use]
    pub(crate) fn of(message: &Message<'_>) -> Self {
        let Message { seq, subject, reply, headers, payload, .. } = message;
        let [subject, reply, headers, payload] = [subject, reply, headers, payload].map(|part| part.len());
        Self { seq: *seq, subject, reply, headers, payload }
    }
}

/// What the subjects of channels of NATS Streaming were stored behind once.
const FORMER_PREFIX: &[u8] = b"$STAN.";

impl Accounting {
    /// A subject as it would be stored now.
    #[must_use]
    pub(crate) fn subject_of<'a>(&self, stored: &'a [u8]) -> &'a [u8] {
        let former = stored.strip_prefix(FORMER_PREFIX).filter(|_| self.counted != Counted::Parts);
        former.unwrap_or(stored)
    }

    /// The size of a message, in bytes.
    #[must_use]
    #[inline]
    pub(crate) fn size(self, parts: &Parts) -> u32 {
        let extra = if parts.headers == 0 { 0 } else { self.headers_extra as usize };
        let field = |bytes: usize| if bytes == 0 { 0 } else { 1 + encoded_bytes(bytes as u64) + bytes };
        let counted = match self.counted {
            Counted::Parts => parts.subject + parts.headers + parts.payload,
            Counted::FormerParts => FORMER_PREFIX.len() + parts.subject + parts.headers + parts.payload,
            Counted::Fields => 1 + encoded_bytes(parts.seq) + field(parts.reply) + field(parts.payload),
        };
        u32::try_from(self.fixed as usize + extra + counted).unwrap_or(u32::MAX)
    }
}

/// Largest sequence number. Twice as many would still fit: the index uses one bit.
pub(super) const SEQ_MAX: u64 = u64::MAX >> 1;

thread_local! {
    static SHARED: RefCell<Interner<Config>> = RefCell::default();
}

impl Config {
    /// The one of all that are equal.
    pub(super) fn shared(self) -> Arc<Self> {
        SHARED.with_borrow_mut(|shared| shared.share(self))
    }

    /// What applies when the successor of this configuration cannot be read. That one may have raised any limit, so
    /// none removes messages. A work queue cannot have become anything else.
    pub(crate) fn fallback(&self) -> Self {
        Self {
            max_messages: None,
            max_bytes: None,
            max_age: None,
            max_per_subject: None,
            discard_new_per_subject: false,
            retention: if self.retention == Retention::Interest { Retention::Limits } else { self.retention },
            is_fallback: true,
            ..self.clone()
        }
    }

    /// Checks what the fields do not say by their types.
    ///
    /// # Errors
    /// The first rule that is broken.
    pub(crate) fn validate(&self) -> Result<(), &'static str> {
        let limits = [
            ("max_messages must be greater than zero", self.max_messages),
            ("max_bytes must be greater than zero", self.max_bytes),
            ("max_message_bytes must be greater than zero", self.max_message_bytes.map(u64::from)),
            ("max_per_subject must be greater than zero", self.max_per_subject),
        ];
        if let Some((rule, _)) = limits.iter().find(|(_, limit)| *limit == Some(0)) {
            return Err(rule);
        }
        if self.max_age.is_some_and(|age| age <= 0) {
            return Err("max_age must not be negative");
        }
        if self.duplicate_window < 0 {
            return Err("duplicate_window must not be negative");
        }
        if self.discard_new_per_subject && self.discard != Discard::New {
            return Err("discard_new_per_subject needs discard new");
        }
        if self.discard_new_per_subject && self.max_per_subject.is_none() {
            return Err("discard_new_per_subject needs max_per_subject");
        }
        if self.first_seq > SEQ_MAX / 2 {
            return Err("first_seq is too large");
        }
        Ok(())
    }

    /// Checks `next` as a successor of this configuration.
    ///
    /// # Errors
    /// What [`Config::validate`] says of it, or what may not change.
    pub(crate) fn validate_update(&self, next: &Self) -> Result<(), &'static str> {
        next.validate()?;
        if (self.durability == Durability::Memory) != (next.durability == Durability::Memory) {
            return Err("durability to or from memory cannot be changed");
        }
        if self.accounting != next.accounting {
            return Err("accounting cannot be changed");
        }
        if self.first_seq != next.first_seq {
            return Err("first_seq cannot be changed");
        }
        Ok(())
    }

    /// Whether no publish would have to read an old message, and messages go mostly from the front.
    pub(crate) fn suits_tiering(&self) -> bool {
        !self.is_memory() && self.retention == Retention::Limits && self.max_per_subject.is_none() && !self.allow_expiry
    }

    /// Whether messages are kept in memory only.
    #[must_use]
    pub(crate) fn is_memory(&self) -> bool {
        self.durability == Durability::Memory
    }

    /// Whether the stream knows the messages of each subject one by one. One alone needs no list: it is the last.
    pub(super) fn lists_subjects(&self, grain: &Grain) -> bool {
        self.max_per_subject.is_some_and(|max| max > 1 && max <= grain.kept_per_subject)
    }

    /// Whether some limit refuses new messages.
    #[inline]
    pub(super) fn refuses_when_full(&self) -> bool {
        let is_limited = self.max_messages.is_some() || self.max_bytes.is_some() || self.discard_new_per_subject;
        self.discard == Discard::New && is_limited
    }

    /// What the stream keeps track of for a message. Its size in the log is a guess.
    #[inline]
    pub(super) fn stored<'a>(&self, message: &Message<'a>) -> Stored<&'a [u8]> {
        let Message { seq, time, subject, expires, id, .. } = *message;
        let size = self.accounting.size(&Parts::of(message));
        let is_unmarked = self.marker.as_ref().is_some_and(|marker| marker.is_left_out(message.headers));
        Stored { seq, time, subject, size, record: size, expires, id, is_unmarked }
    }

    /// Whether some limit takes the oldest messages away.
    pub(super) fn evicts_oldest(&self) -> bool {
        self.max_age.is_some()
            || self.retention != Retention::Limits
            || self.discard == Discard::Old && (self.max_messages.is_some() || self.max_bytes.is_some())
    }

    /// When a message of that time has reached the greatest age.
    pub(super) fn aged_at(&self, now: &Clock, time: Time) -> Option<Tick> {
        self.max_age.map(|age| now.tick_of(time) + age)
    }
}
