//! What the store remembers of copiers: how far each is, and which consumers it has at its origin.
//!
//! The copies say how far a source is too, but they may be gone: taken, expired, or pushed out. So a stream in files has a
//! [`Position`] for each origin among its [`Notes`], which is part of the entry of each copy from a source.
//!
//! | Name of the note | Value |
//! |---|---|
//! | `P` and the key of the origin, eight bytes | [`Position`] |
//! | `C` and the key | names of consumers, each followed by a line feed |
//! | `O` and the key | `name` and `external` of the source as JSON: where its consumers are, once the configuration lacks it |
//! | `T` | of a mirror that acknowledges, also after its promotion: a time by which it has made all its copies, eight bytes |
//! | `$JS.S.` and eight hexadecimal digits | the [`Position`] that an earlier Leat has written; replaced at the first start |

use std::collections::BTreeMap;

use prost::Message as _;
use serde::{Deserialize, Serialize};

use super::Context;
use super::notes::Notes;
use crate::base::clock::Time;
use crate::jetstream::api::config::origins::StreamSource;
use crate::storage::log::StreamId;
use crate::storage::store::{Store, Values};

const POSITION: u8 = b'P';
const CONSUMERS: u8 = b'C';
const ORIGIN: u8 = b'O';
const COPIED_BY: &[u8] = b"T";
/// That time is noted so far ahead, and so no more often than this.
const COPIED_BY_NS: i64 = 100_000_000;

/// Where the copy of an origin goes on.
#[derive(Clone, PartialEq, prost::Message, Serialize, Deserialize)]
pub(crate) struct Position {
    /// The last message of the origin that was taken.
    #[prost(uint64, tag = "1")]
    pub(crate) last: u64,
    /// Tells the origin from other streams that have had its name; empty if that is not known.
    #[prost(string, tag = "2")]
    pub(crate) identity: String,
    /// If later copies may be missing from this position: the last number of the stream that it accounts for.
    #[prost(uint64, optional, tag = "3")]
    pub(crate) searched: Option<u64>,
    /// The latest time of the messages that were taken; 0 if that is not known.
    #[prost(sfixed64, tag = "4")]
    pub(crate) time: i64,
    /// A durable consumer has begun behind this number. From there to `last` all is copied, but perhaps not acknowledged.
    #[prost(uint64, optional, tag = "5")]
    pub(crate) floor: Option<u64>,
    /// A hash of the start that the source had when it made its first copy; 0 for none. It is in the names of consumers.
    #[prost(fixed32, tag = "6")]
    #[serde(default)]
    pub(crate) start: u32,
    /// The search is also for the copies of a source that this one has replaced before it had found them.
    #[prost(message, optional, tag = "7")]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) inherited: Option<InheritedSearch>,
    /// nats-server has left no trace of its last copy, and `time` is that of the stream's last message. It counts only for
    /// an origin with limits: any other still has just what is to be copied.
    #[prost(bool, tag = "8")]
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_estimate: bool,
    /// When the origin created the durable consumer that a mirror has last copied from.
    #[prost(sfixed64, optional, tag = "9")]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) consumer_created: Option<i64>,
}

/// Tells the copies of a replaced source.
#[derive(Clone, PartialEq, prost::Message, Serialize, Deserialize)]
pub(crate) struct InheritedSearch {
    /// As their headers have them.
    #[prost(string, tag = "1")]
    pub(crate) destinations: String,
    /// The last number of the stream when the source was replaced. Later copies with those destinations are another's.
    #[prost(uint64, tag = "2")]
    pub(crate) upto: u64,
}

/// The positions of one stream in a backup, by the keys of its origins.
pub(super) type ArchivedPositions = BTreeMap<u64, Position>;

/// The notes of all copiers of one log.
#[derive(Debug)]
pub(super) struct Positions(Notes);

impl Positions {
    pub(super) fn open(store: &Store) -> Self {
        Self(Notes::open(store, b"sources"))
    }

    pub(super) fn notes(&self) -> &Notes {
        &self.0
    }

    pub(super) fn get(&self, store: &Store, of: StreamId, key: u64) -> Option<Position> {
        Position::decode(self.0.get(store, of, &name(POSITION, key))?).ok()
    }

    /// The position that an earlier Leat has written under this name. It wrote them some time after the copies.
    pub(super) fn get_earlier(&self, store: &Store, of: StreamId, name: &str) -> Option<Position> {
        let position = Position::decode(self.0.get(store, of, name.as_bytes())?).ok()?;
        Some(Position { searched: position.searched.or(Some(0)), ..position })
    }

    /// A position as part of the entry of a copy.
    pub(super) fn for_entry(
        &mut self,
        context: &mut Context<'_>,
        of: StreamId,
        key: u64,
        position: &Position,
    ) -> Option<Values> {
        self.0.for_entry(context, of, [(&name(POSITION, key)[..], Some(position.encode_to_vec()))])
    }

    /// A position as a value of a replica.
    pub(super) fn for_replica(&self, key: u64, position: &Position) -> (Vec<u8>, Vec<u8>) {
        self.0.for_replica(&name(POSITION, key), &position.encode_to_vec())
    }

    /// Sets a position where no message is stored with that.
    pub(super) fn set(&mut self, context: &mut Context<'_>, of: StreamId, key: u64, position: &Position) {
        self.0.write(context, of, &name(POSITION, key), Some(&position.encode_to_vec()));
    }

    /// By when a mirror has last taken a message off its origin. The messages have the origin's times.
    pub(super) fn copied_by(&self, store: &Store, of: StreamId) -> Option<Time> {
        decode_time(&self.0.latest(store, of, COPIED_BY)?)
    }

    /// That time as part of the entry of a copy, unless the last one still holds.
    pub(super) fn time_for_entry(&mut self, context: &mut Context<'_>, of: StreamId) -> Option<Values> {
        let now = context.now.time();
        if self.0.get(&context.store, of, COPIED_BY).and_then(decode_time) >= Some(now) {
            return None;
        }
        self.0.for_entry(context, of, [(COPIED_BY, Some((now + COPIED_BY_NS).to_le_bytes()))])
    }

    /// `None` if no copier of this version has worked on that origin.
    pub(super) fn consumers(&self, store: &Store, of: StreamId, key: u64) -> Option<Vec<String>> {
        let names = String::from_utf8_lossy(self.0.get(store, of, &name(CONSUMERS, key))?);
        Some(names.lines().filter(|name| !name.is_empty()).map(str::to_owned).collect())
    }

    pub(super) fn set_consumers(&mut self, context: &mut Context<'_>, of: StreamId, key: u64, names: &[String]) {
        self.0.write(context, of, &name(CONSUMERS, key), Some((names.join("\n") + "\n").as_bytes()));
    }

    /// The origins at which a stream has or had consumers of its own, with their keys.
    pub(super) fn origins(&self, store: &Store, of: StreamId) -> Vec<(u64, StreamSource)> {
        let origin = |(name, value)| match parse_name(name)? {
            (ORIGIN, key) => Some((key, serde_json::from_slice(value).ok()?)),
            _ => None,
        };
        self.0.of_stream(store, of).filter_map(origin).collect()
    }

    pub(super) fn set_origin(&mut self, context: &mut Context<'_>, of: StreamId, key: u64, origin: &StreamSource) {
        let address =
            StreamSource { name: origin.name.clone(), external: origin.external.clone(), ..Default::default() };
        let (name, value) = (name(ORIGIN, key), serde_json::to_vec(&address).expect("it is plain data"));
        if origin.consumer.is_none() && self.0.get(&context.store, of, &name) != Some(&value) {
            self.0.write(context, of, &name, Some(&value));
        }
    }

    /// Removes the notes of an origin that is retired.
    pub(super) fn forget(&mut self, context: &mut Context<'_>, of: StreamId, key: u64) {
        for kind in [ORIGIN, CONSUMERS, POSITION] {
            self.0.write(context, of, &name(kind, key), None);
        }
    }

    /// Removes the notes of all origins but those whose keys `keeps` accepts.
    pub(super) fn retain(&self, context: &mut Context<'_>, of: StreamId, keeps: impl Fn(u64) -> bool) {
        self.0.retain(context, of, |name| name == COPIED_BY || parse_name(name).is_some_and(|(_, key)| keeps(key)));
    }
}

fn decode_time(value: &[u8]) -> Option<Time> {
    value.try_into().ok().map(Time::from_le_bytes)
}

fn parse_name(name: &[u8]) -> Option<(u8, u64)> {
    let (kind, key) = name.split_first()?;
    Some((*kind, u64::from_be_bytes(key.try_into().ok()?)))
}

fn name(kind: u8, key: u64) -> [u8; 9] {
    let mut name = [kind; 9];
    name[1..].copy_from_slice(&key.to_be_bytes());
    name
}
