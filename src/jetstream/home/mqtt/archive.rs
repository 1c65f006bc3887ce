//! What the archive of a store has beside the entries of any stream, and what a restore makes of that.
//!
//! | Entry | Headers | Payload | Comes |
//! |---|---|---|---|
//! | [`RECORD`] | its [`Key`] | its value | that of a session before its others; that of receivers before their message |
//! | [`REPLY`] | | the response topic of a message, as a subject | right before that message |
//!
//! The records of a backup are those of the moment of its request, and its messages those of a little later. A message that has
//! come in between has no record, and is left out. One that has left is completed by its queues, like one that has expired.
//!
//! No connection comes along: links are left out, and so are wills, by which an archive could publish anything in its account.

use std::collections::{HashMap, HashSet};

use bytes::Bytes;
use foldhash::fast::RandomState;
use prost::Message;
use roaring::RoaringTreemap;

use super::records::{Key, Progress, Receivers, SessionRecord, Unreleased};
use super::sessions::level_bytes;
use crate::base::clock::Time;
use crate::base::subject::is_valid_literal;
use crate::jetstream::api::archive::{ArchiveEntry, ArchiveWriter, Damage};
use crate::jetstream::api::limits::SEQ_MAX;
use crate::storage::shared::Item;
use crate::storage::stream::{Inbound, SUBJECT_BYTES_MAX};
use crate::wire::mqtt::is_text;
use crate::wire::mqtt::link::{self, Filter, Publication, QUEUE_IDS, QUEUED_PREFIX};
use crate::wire::mqtt::properties::{Marks, Properties};
use crate::wire::mqtt::topic::Patterns;

pub(in crate::jetstream::home) const RECORD: &[u8] = b"mqtt/record";
pub(in crate::jetstream::home) const REPLY: &[u8] = b"mqtt/reply";

/// What a record takes in memory beside its bytes, and a place in a queue; both at least.
const RECORD_BYTES: usize = 150;
const QUEUED_BYTES: usize = 24;
/// The largest that a packet can have.
const SUBSCRIPTION_ID_MAX: u32 = (1 << 28) - 1;
const DAMAGED: Damage = "a record of MQTT is damaged, or of a later version";

/// A store as far as it has come in.
#[derive(Debug, Default)]
pub(in crate::jetstream::home) struct Arrival {
    /// For each session, how many of its messages count as sent whatever its progress says.
    seen: HashMap<u32, u32, RandomState>,
    /// Their hashes.
    client_ids: HashSet<u64, RandomState>,
    /// The messages that have receivers.
    queued: RoaringTreemap,
    /// Of the next message.
    reply: Vec<u8>,
    last_named: u64,
    bytes: usize,
    level_bytes: usize,
}

/// A key and a value.
type Record = (Vec<u8>, Vec<u8>);

fn is_archived(key: &[u8]) -> bool {
    !matches!(Key::decode(key), Some(Key::Link(_)) | None)
}

pub(in crate::jetstream::home) fn add_note(archive: &mut ArchiveWriter, key: &[u8], value: &[u8]) {
    if is_archived(key) {
        archive.add(&ArchiveEntry { name: RECORD, headers: key, payload: value, ..ArchiveEntry::default() });
    }
}

/// The same for the continuous backup.
pub(in crate::jetstream::home) fn note_item(key: &[u8], value: &[u8]) -> Option<Item> {
    is_archived(key).then(|| Item { name: RECORD.to_vec(), key: key.to_vec(), value: value.to_vec() })
}

pub(crate) fn add_reply(archive: &mut ArchiveWriter, reply: &[u8]) {
    if !reply.is_empty() {
        archive.add(&ArchiveEntry { name: REPLY, payload: reply, ..ArchiveEntry::default() });
    }
}

/// The value for a message that waits for its PUBREL.
pub(super) fn held(subject: Bytes, payload: Bytes, retain: bool) -> Unreleased {
    let mut headers = Vec::new();
    Properties::default().put_headers(&mut headers, 2, retain);
    let message = Publication { subject, headers: headers.into(), payload, ..Publication::default() };
    Unreleased { fingerprint: 0, held: Some(Box::new(message)) }
}

impl Arrival {
    pub(in crate::jetstream::home) fn sessions(&self) -> usize {
        self.seen.len()
    }

    /// The highest number of a message in any record.
    pub(in crate::jetstream::home) fn last_named(&self) -> u64 {
        self.last_named
    }

    /// What its records count against the storage of its account.
    pub(in crate::jetstream::home) fn bytes(&self) -> usize {
        self.bytes
    }

    /// The memory that the store is going to need.
    pub(in crate::jetstream::home) fn memory_bytes(&self) -> usize {
        self.bytes + self.level_bytes
    }

    /// Returns the records that are to be set for this one.
    pub(in crate::jetstream::home) fn take_record(
        &mut self,
        now: Time,
        key: &[u8],
        value: &[u8],
    ) -> Result<Vec<Record>, Damage> {
        let value = match Key::decode(key).ok_or(DAMAGED)? {
            Key::Session(number) => return self.take_session(now, number, decode(value)?),
            Key::Link(_) => return Ok(Vec::new()),
            // The next session of that number would inherit it.
            Key::Progress(number) | Key::Filter(number, _) | Key::Unreleased(number, _)
                if !self.seen.contains_key(&number) =>
            {
                return Ok(Vec::new());
            }
            Key::Progress(number) => {
                let mut progress: Progress = decode(value)?;
                check(progress.floor <= SEQ_MAX && progress.states.len() <= QUEUE_IDS.into())?;
                self.name(progress.floor_seq)?;
                progress.seen = progress.seen.max(self.seen[&number]);
                progress.encode_to_vec()
            }
            Key::Filter(_, text) => {
                let filter = Filter { text: String::new(), ..decode(value)? };
                let patterns = Patterns::of(text).ok_or(DAMAGED)?;
                check(is_text(text.as_bytes()) && filter.qos <= 2 && filter.id <= SUBSCRIPTION_ID_MAX)?;
                self.level_bytes += if filter.qos > 0 { level_bytes(&patterns) } else { 0 };
                filter.encode_to_vec()
            }
            Key::Unreleased(..) => match decode(value)? {
                Unreleased { held: Some(message), .. } => {
                    check(is_valid_literal(&message.subject))?;
                    held(message.subject, message.payload, Marks::of(&message.headers).retain).encode_to_vec()
                }
                published => published.encode_to_vec(),
            },
            Key::Receivers(seq) => {
                let receivers: Receivers = decode(value)?;
                check(seq > 0)?;
                self.name(seq)?;
                self.queued.insert(seq);
                self.bytes += receivers.each().count() * QUEUED_BYTES;
                receivers.encode_to_vec()
            }
        };
        self.bytes += RECORD_BYTES + key.len() + value.len();
        Ok(vec![(key.to_vec(), value)])
    }

    fn take_session(&mut self, now: Time, number: u32, record: SessionRecord) -> Result<Vec<Record>, Damage> {
        let client_id = record.client_id.as_bytes();
        check(number > 0 && is_text(client_id))?;
        self.name(record.created_after)?;
        // While a session is connected, its progress does not say what has been sent.
        let seen = if record.disconnected_at.is_none() { QUEUE_IDS.into() } else { 0 };
        if self.seen.insert(number, seen).is_some() || !self.client_ids.insert(link::hash(client_id)) {
            return Err("a session of MQTT comes twice");
        }
        self.bytes += 2 * RECORD_BYTES + 3 * client_id.len();
        let progress = (seen > 0).then(|| Progress { floor_seq: record.created_after, seen, ..Progress::default() });
        let record = SessionRecord {
            link: 0,
            cid: 0,
            connected_at: record.connected_at.min(now),
            logged_in_at: 0,
            disconnected_at: Some(record.disconnected_at.map_or(now, |at| at.min(now))),
            will: None,
            ..record
        };
        let progress = progress.map(|progress| (Key::Progress(number).encode(), progress.encode_to_vec()));
        Ok([(Key::Session(number).encode(), record.encode_to_vec())].into_iter().chain(progress).collect())
    }

    fn name(&mut self, seq: u64) -> Result<(), Damage> {
        check(seq <= SEQ_MAX).inspect(|()| self.last_named = self.last_named.max(seq))
    }

    pub(in crate::jetstream::home) fn take_reply(&mut self, reply: &[u8]) -> Result<(), Damage> {
        if reply.len() > SUBJECT_BYTES_MAX || !is_valid_literal(reply) {
            return Err("a message has no valid response topic");
        }
        reply.clone_into(&mut self.reply);
        Ok(())
    }

    /// Has `append` store the `message` of an entry as the store does, to which the headers of JetStream mean nothing.
    pub(in crate::jetstream::home) fn take_message<E>(
        &mut self,
        entry: &ArchiveEntry<'_>,
        message: Inbound<'_>,
        append: impl FnOnce(&Inbound<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        // Nobody would remove a queued one without receivers.
        if !entry.name.starts_with(QUEUED_PREFIX) || self.queued.contains(entry.seq) {
            let lifetime_ns = Marks::of(entry.headers).expiry_s.map(|seconds| i64::from(seconds) * 1_000_000_000);
            let expires = lifetime_ns.map(|lifetime_ns| entry.time.saturating_add(lifetime_ns));
            append(&Inbound { reply: &self.reply, expires, ..message })?;
        }
        self.reply.clear();
        Ok(())
    }
}

fn decode<T: Message + Default>(value: &[u8]) -> Result<T, Damage> {
    T::decode(value).map_err(|_| DAMAGED)
}

fn check(is_sound: bool) -> Result<(), Damage> {
    if is_sound { Ok(()) } else { Err(DAMAGED) }
}
