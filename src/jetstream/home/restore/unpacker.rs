//! Takes the archive of a restore apart: messages are passed on as they come, all else is kept for the end.
//!
//! An archive is a client's input: its messages keep to the bounds of published ones and count against the account's
//! storage as they come.

use std::collections::{HashMap, HashSet};

use indexmap::IndexMap;
use serde::Deserialize;

use crate::auth::AccountNo;
use crate::base::clock::Time;
use crate::base::subject::is_blank;
use crate::config::jetstream::is_valid_name;
use crate::jetstream::api::archive::{
    ArchiveEntry, ArchiveReader, CONSUMERS, Damage, HISTORY, REMOVAL, SCHEDULE, SOURCE, STATE,
};
use crate::jetstream::api::config::origins::{StreamSource, is_identity};
use crate::jetstream::api::config::stream::StreamConfig;
use crate::jetstream::api::config::stream_rules::NAME_BYTES_MAX;
use crate::jetstream::api::errors::{self, ApiError};
use crate::jetstream::api::headers::PublishHeaders;
use crate::jetstream::api::limits::SEQ_MAX;
use crate::jetstream::api::time::WireTime;
use crate::jetstream::home::Context;
use crate::jetstream::home::mqtt::archive::{Arrival, RECORD, REPLY};
use crate::jetstream::home::positions::{ArchivedPositions, Position};
use crate::jetstream::home::publish::append::Rejection;
use crate::jetstream::home::publish::hash;
use crate::jetstream::home::sourcing::keys_of;
use crate::storage::log::StreamId;
use crate::storage::stream::{Inbound, Numbering, RefusalReason, SUBJECT_BYTES_MAX, Stamp};

/// By how much a stored message may exceed `max_payload`: servers add headers.
const ADDED_HEADER_BYTES: usize = 64 << 10;
/// Bytes of consumers that one stream brings along, and what each counts at least.
const CONSUMER_BYTES_MAX: usize = 256 << 20;
const CONSUMER_BYTES_MIN: usize = 1 << 10;
/// Of a record of MQTT, beside a will: enough for the receivers of a message to two million sessions.
const RECORD_BYTES_MAX: usize = 8 << 20;

/// What an entry does to the stream that is being restored.
#[derive(Clone, Copy)]
pub(super) enum Change<'a> {
    Append(&'a Inbound<'a>),
    /// The limits do not apply until the restore ends.
    LiftLimits,
    /// Removes the message of this number, if it is there.
    Remove(u64),
    /// Origins of the stream are copied so far.
    Positions(&'a ArchivedPositions),
    Schedule {
        subject: &'a [u8],
        due: Time,
    },
    /// Sets a record of a store of MQTT.
    Record {
        key: &'a [u8],
        value: &'a [u8],
        /// With this record.
        so_far: &'a Arrival,
    },
}

/// Carries out a change. Only messages are ever rejected.
pub(super) type Apply<'a> = dyn FnMut(&mut Context<'_>, Change<'_>) -> Result<(), Rejection> + 'a;

/// An archive as far as it has come.
#[derive(Debug)]
pub(super) struct Unpacker {
    archive: ArchiveReader,
    allows_ttl: bool,
    has_limits: bool,
    origin_keys: HashSet<u64>,
    /// The keys of the sources by their index names.
    source_keys: HashMap<String, u64>,
    /// When the restore began, for an archive that lacks a time.
    begun: Time,
    contents: Contents,
    consumer_bytes: usize,
    /// Only for a store of MQTT.
    sessions: Option<Arrival>,
}

/// What an archive holds beside messages.
#[derive(Debug)]
pub(super) struct Contents {
    /// The account that it is restored to.
    pub(super) account: AccountNo,
    /// Of the stream, which decide the account's tier.
    replicas: usize,
    /// When the stream was created.
    pub(super) created: Time,
    /// The last number that the stream had given, and when.
    pub(super) last: Stamp,
    /// What the entries of its consumers hold, by their names.
    pub(super) consumers: IndexMap<String, Vec<u8>>,
}

#[derive(Deserialize)]
struct KnownState {
    last_seq: u64,
    #[serde(default)]
    last_ts: WireTime,
    #[serde(default)]
    created: WireTime,
    #[serde(default)]
    positions: ArchivedPositions,
}

/// Why a restore has stopped.
pub(super) enum Halt {
    /// Something has to be read or written first.
    Later,
    /// The disk has no room at present.
    Full,
    Failed(String),
}

impl From<&str> for Halt {
    fn from(what: &str) -> Self {
        Self::Failed(what.to_owned())
    }
}

impl From<ApiError> for Halt {
    fn from(error: ApiError) -> Self {
        Self::Failed(error.description.into_owned())
    }
}

impl From<Rejection> for Halt {
    fn from(rejection: Rejection) -> Self {
        match rejection {
            Rejection::Later => Self::Later,
            Rejection::Quota(error) if error == errors::INSUFFICIENT_RESOURCES => Self::Full,
            Rejection::Quota(error) => error.into(),
            Rejection::Refused { why: RefusalReason::Full, .. } => Self::Full,
            Rejection::Refused { why: RefusalReason::LastSeq { .. }, .. } => "messages are not in order".into(),
            Rejection::Refused { .. } => "a message cannot be stored".into(),
        }
    }
}

impl Unpacker {
    pub(super) fn new(account: AccountNo, config: &StreamConfig, begun: Time) -> Self {
        let last = Stamp { seq: 0, time: begun };
        let contents =
            Contents { account, replicas: config.replicas(), created: begun, last, consumers: IndexMap::new() };
        let keys = keys_of(config);
        Self {
            source_keys: config.sources.iter().map(StreamSource::index_name).zip(keys.iter().copied()).rev().collect(),
            origin_keys: keys.into_iter().collect(),
            archive: ArchiveReader::default(),
            allows_ttl: config.allow_msg_ttl,
            has_limits: true,
            begun,
            contents,
            consumer_bytes: 0,
            sessions: config.is_session_store().then(Arrival::default),
        }
    }

    pub(super) fn push(&mut self, chunk: &[u8]) -> Result<(), Damage> {
        self.archive.push(chunk)
    }

    pub(super) fn held_bytes(&self) -> usize {
        self.archive.held_bytes() + self.consumer_bytes
    }

    /// Takes the next entry and gives its size; `None` if no further one has come. An entry that halts stays the next.
    pub(super) fn take_entry(
        &mut self,
        context: &mut Context<'_>,
        of: StreamId,
        apply: &mut Apply<'_>,
    ) -> Result<Option<usize>, Halt> {
        let Some(entry) = self.archive.peek()? else { return Ok(None) };
        let bytes = entry.name.len() + entry.headers.len() + entry.payload.len();
        if entry.seq > 0 {
            take_message(context, &entry, self.allows_ttl, self.sessions.as_mut(), apply)?;
        } else if let (RECORD, Some(sessions)) = (entry.name, &mut self.sessions) {
            take_record(context, of, &entry, sessions, apply)?;
        } else if let (REPLY, Some(sessions)) = (entry.name, &mut self.sessions) {
            sessions.take_reply(entry.payload)?;
        } else if entry.name == STATE {
            let mut positions = self.contents.take_state(entry.payload, self.begun)?;
            positions.retain(|key, _| self.origin_keys.contains(key));
            apply(context, Change::Positions(&positions))?;
        } else if entry.name == HISTORY && std::mem::take(&mut self.has_limits) {
            apply(context, Change::LiftLimits)?;
        } else if let (REMOVAL, Ok(seq)) = (entry.name, entry.payload.try_into()) {
            apply(context, Change::Remove(u64::from_le_bytes(seq)))?;
        } else if entry.name == SOURCE {
            // A header of a copy may say anything. The source then finds its place by itself.
            let position = source_position(&entry, &self.source_keys);
            apply(context, Change::Positions(&position.into_iter().collect()))?;
        } else if entry.name == SCHEDULE {
            apply(context, Change::Schedule { subject: entry.payload, due: entry.time })?;
        } else if let Some(name) = entry.name.strip_prefix(CONSUMERS) {
            self.consumer_bytes += entry.payload.len().max(CONSUMER_BYTES_MIN);
            if self.consumer_bytes > CONSUMER_BYTES_MAX {
                return Err("it has too many consumers".into());
            }
            self.contents.take_consumer(context, name, entry.payload)?;
        }
        self.archive.pass();
        Ok(Some(bytes))
    }

    /// Hands over what was kept for the end; `None` if the archive is not complete.
    pub(super) fn take_contents(&mut self) -> Option<Contents> {
        let contents = &mut self.contents;
        // A new message with a number that a record names would be taken for an old one.
        contents.last.seq = contents.last.seq.max(self.sessions.as_ref().map_or(0, Arrival::last_named));
        self.archive.is_complete().then(|| Contents { consumers: std::mem::take(&mut contents.consumers), ..*contents })
    }
}

impl Contents {
    /// Returns the positions that the state has.
    fn take_state(&mut self, json: &[u8], begun: Time) -> Result<ArchivedPositions, Halt> {
        let mut state: KnownState = serde_json::from_slice(json).map_err(|_| "its state is damaged")?;
        if state.last_seq > SEQ_MAX {
            return Err("its last sequence number is too large".into());
        }
        // A position may come from the header of a copy, which may say anything.
        state.positions.retain(|_, position| position.last <= SEQ_MAX && is_identity(position.identity.as_bytes()));
        self.created = state.created.0.unwrap_or(self.created);
        self.last = Stamp { seq: state.last_seq, time: state.last_ts.0.filter(|time| *time >= 0).unwrap_or(begun) };
        Ok(state.positions)
    }

    fn take_consumer(&mut self, context: &Context<'_>, name: &[u8], json: &[u8]) -> Result<(), Halt> {
        let limits = context.server.accounts.limits_for(self.account, self.replicas);
        if limits.is_some_and(|limits| (1..=self.consumers.len() as i64).contains(&limits.max_consumers)) {
            return Err(errors::MAX_CONSUMERS.into());
        }
        let name = String::from_utf8_lossy(name);
        if !is_valid_name(&name) || name.len() > NAME_BYTES_MAX {
            return Err("a consumer has no valid name".into());
        }
        if self.consumers.insert(name.to_string(), json.to_vec()).is_some() {
            return Err(Halt::Failed(format!("consumer {name} comes twice")));
        }
        Ok(())
    }
}

/// Where nats-server was with a source, and the key of that.
fn source_position(entry: &ArchiveEntry<'_>, keys: &HashMap<String, u64>) -> Option<(u64, Position)> {
    let key = *keys.get(str::from_utf8(entry.headers).ok()?)?;
    let (seq, identity) = str::from_utf8(entry.payload).ok()?.split_once(' ')?;
    let seq = seq.parse().ok().filter(|seq| *seq <= SEQ_MAX && is_identity(identity.as_bytes()))?;
    if seq == 0 && entry.time > 0 {
        return Some((key, Position { time: entry.time, is_estimate: true, searched: Some(0), ..Position::default() }));
    }
    Some((key, Position { last: seq, identity: identity.to_owned(), ..Position::default() }))
}

fn take_message(
    context: &mut Context<'_>,
    message: &ArchiveEntry<'_>,
    allows_ttl: bool,
    sessions: Option<&mut Arrival>,
    apply: &mut Apply<'_>,
) -> Result<(), Halt> {
    let ArchiveEntry { name: subject, time, seq, headers, payload } = *message;
    let body_bytes = headers.len() + payload.len();
    let flaws = [
        // Wildcards are no flaw: clients may publish them.
        (subject.iter().copied().any(is_blank), "has no valid subject"),
        (subject.len() > SUBJECT_BYTES_MAX, "has a subject that is too long"),
        (seq > SEQ_MAX, "has a sequence number that is too large"),
        (time < 0, "has a time before 1970"),
        (body_bytes > context.server.max_payload + ADDED_HEADER_BYTES, "exceeds max_payload"),
    ];
    if let Some((_, flaw)) = flaws.iter().find(|(is_there, _)| *is_there) {
        return Err(Halt::Failed(format!("message {seq} {flaw}")));
    }
    let numbering = Numbering::Restored(Stamp { seq, time });
    let plain = Inbound { subject, headers, payload, numbering, ..Inbound::default() };
    if let Some(sessions) = sessions {
        return Ok(sessions.take_message(message, plain, |message| apply(context, Change::Append(message)))?);
    }
    let said = PublishHeaders::parse(headers);
    let (expires, id) = (said.expiry_of_copy(time, allows_ttl), said.id.map(hash));
    Ok(apply(context, Change::Append(&Inbound { expires, id, ..plain }))?)
}

fn take_record(
    context: &mut Context<'_>,
    of: StreamId,
    record: &ArchiveEntry<'_>,
    sessions: &mut Arrival,
    apply: &mut Apply<'_>,
) -> Result<(), Halt> {
    let (bytes, budget) = (record.headers.len() + record.payload.len(), &context.server.budget);
    if bytes > context.server.max_payload + RECORD_BYTES_MAX {
        return Err("a record of MQTT is too large".into());
    }
    // The budget hears of the sessions only when they are served.
    if sessions.memory_bytes() > budget.limit() / 4 * 3 {
        return Err("its sessions need more memory than the server has".into());
    }
    if !context.store.has_room_for_consumer(of, bytes, 0) {
        return Err(Halt::Full);
    }
    for (key, value) in sessions.take_record(context.now.time(), record.headers, record.payload)? {
        apply(context, Change::Record { key: &key, value: &value, so_far: sessions })?;
    }
    Ok(())
}
