//! A stream is made from a snapshot that a client sends.
//!
//! While its messages come in nobody is served it, and nobody else gets its name. What is not complete is gone after a
//! crash.
//!
//! An archive is a client's input: its messages keep to the bounds of published ones and count against the account's
//! storage as they come.

use std::collections::HashMap;

use foldhash::fast::RandomState;
use indexmap::IndexMap;
use serde::Deserialize;
use serde::Serialize;

use super::operations::Operation;
use super::publish::append::{Origin, Rejection};
use super::publish::hash;
use super::{Asker, COPIES, Context, Home, StreamEntry, Task, Timer};
use crate::auth::AccountNo;
use crate::base::clock::{Tick, Time};
use crate::base::subject::is_blank;
use crate::jetstream::advisories::{self, StreamEvent};
use crate::jetstream::api::answers;
use crate::jetstream::api::archive::{ArchiveEntry, ArchiveReader, CONSUMERS, STATE};
use crate::jetstream::api::config::stream::StreamConfig;
use crate::jetstream::api::config::stream_rules::{NAME_BYTES_MAX, is_valid_name};
use crate::jetstream::api::errors::{self, ApiError};
use crate::jetstream::api::headers::PublishHeaders;
use crate::jetstream::api::limits::SEQ_MAX;
use crate::jetstream::api::time::WireTime;
use crate::jetstream::records::StreamRecord;
use crate::jetstream::relay::{Passed, RelayMessage};
use crate::shard::service::{ServiceMessage, Source, Subscription};
use crate::storage::log::{Incarnation, Pending};
use crate::storage::store::Messages;
use crate::storage::stream::{Inbound, Numbering, RefusalReason, SUBJECT_BYTES_MAX, Stamp};

/// Entries that are looked at in one turn, and their bytes.
const SLICE: usize = 1024;
const SLICE_BYTES: usize = 4 << 20;
/// Restores of one log that may be under way: each has buffers of its own.
const RESTORES_MAX: usize = 64;
/// Memory that they may hold together. A few packed bytes can stand for an entry of any allowed size.
const HELD_BYTES_MAX: usize = 1 << 30;
/// Chunks that may wait for their answer.
const CHUNKS_MAX: usize = 64 << 10;
/// By how much a stored message may exceed `max_payload`: servers add headers.
const ADDED_HEADER_BYTES: usize = 64 << 10;
/// Bytes of consumers that one stream brings along, and what each counts at least.
const CONSUMER_BYTES_MAX: usize = 256 << 20;
const CONSUMER_BYTES_MIN: usize = 1 << 10;
/// How long the next chunk may take.
const PATIENCE_NS: i64 = 5_000_000_000;
/// How long the disk may refuse messages, while cleaning may make room, and how often they are tried meanwhile.
const FULL_TIMEOUT_NS: i64 = 2_000_000_000;
const FULL_RETRY_NS: i64 = 5_000_000;

/// The streams of one log that come in.
#[derive(Debug, Default)]
pub(super) struct Restores(HashMap<Incarnation, Box<Restore>, RandomState>);

impl Restores {
    pub(super) fn has(&self, of: Incarnation) -> bool {
        self.0.contains_key(&of)
    }
}

/// A stream that comes in.
#[derive(Debug)]
struct Restore {
    asker: Asker,
    /// Where the data comes.
    inbox: String,
    archive: ArchiveReader,
    /// Who waits to hear that a chunk was taken.
    waiting: Vec<Box<[u8]>>,
    /// Who has said that this is all.
    end: Option<Box<[u8]>>,
    /// What the entries of its consumers hold, by their names.
    consumers: IndexMap<String, Vec<u8>>,
    consumer_bytes: usize,
    /// Why nothing comes of it: told at the end, as clients expect it there.
    failure: Option<String>,
    /// The catalog has been asked to delete the stream. A second request could hit a new one of that name.
    is_abandoned: bool,
    /// The last number that the stream had given, and when.
    last: (u64, Time),
    bytes: u64,
    heard_at: Tick,
    /// Since when the disk refuses the next message.
    full_since: Option<Tick>,
    begun: Time,
}

impl Restore {
    fn held_bytes(&self) -> usize {
        self.archive.held_bytes() + self.consumer_bytes
    }

    /// Frees its data at once: the client may take long to come to the end, where it is told.
    fn fail(&mut self, why: String) {
        (self.archive, self.consumers, self.consumer_bytes) = Default::default();
        self.failure = Some(why);
    }
}

/// Where the data is to be sent.
#[derive(Serialize)]
struct Begun<'a> {
    deliver_subject: &'a str,
}

#[derive(Deserialize)]
struct KnownState {
    last_seq: u64,
    #[serde(default)]
    last_ts: WireTime,
    #[serde(default)]
    created: WireTime,
}

/// Why a restore has stopped.
enum Halt {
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

impl Home {
    /// Makes room for a stream whose data will come.
    pub(super) fn begin_restore(&mut self, context: &mut Context<'_>, asker: Asker, config: StreamConfig) {
        let Some(account) = context.server.accounts.get(asker.account) else { return };
        let (name, created) = (account.name.clone(), context.now.time());
        let record = StreamRecord { account: &name, created, config: &config, is_restoring: true };
        let applied = context
            .store
            .force(context.now, Operation::CreateStream { config: config.engine(None), meta: &record.encode() });
        let (of, pending) = (applied.created(), applied.after);
        let inbox = format!("$JS.SNAPSHOT.RESTORE.{}.{:016x}", config.name, context.random.u64(..));
        let subscription = Subscription {
            account: asker.account,
            pattern: inbox.clone().into_bytes(),
            tag: self.tag | COPIES | of.get(),
            of_own_shard: false,
        };
        context.out.subscribe(&subscription);
        let pending = self.leader.answers.stream_changed(asker.account, &config.name, of, pending);
        self.leader.answers.announce(
            context,
            of,
            pending,
            &advisories::restore_begun(context, asker.account, &config.name),
        );
        self.leader.answers.answer(context, of, pending, &asker, &Begun { deliver_subject: &inbox });
        let mut entry = StreamEntry::new(None, name, config, created, context.server.options.domain.as_deref());
        entry.charge.assign_to(asker.account);
        self.streams.insert(of, entry);
        let heard_at = context.now.tick();
        let restore = Restore {
            asker,
            inbox,
            archive: ArchiveReader::default(),
            waiting: Vec::new(),
            end: None,
            consumers: IndexMap::new(),
            consumer_bytes: 0,
            failure: (self.leader.restores.0.len() >= RESTORES_MAX).then(|| "too many are under way".to_owned()),
            is_abandoned: false,
            last: (0, created),
            bytes: 0,
            heard_at,
            full_since: None,
            begun: created,
        };
        self.leader.restores.0.insert(of, Box::new(restore));
        self.leader.timers.insert((heard_at + PATIENCE_NS, Timer::Restore(of)));
    }

    /// The next chunk; an empty one says that this was all.
    pub(super) fn chunk_came(&mut self, context: &mut Context<'_>, of: Incarnation, mail: &ServiceMessage<'_>) {
        let Some(restore) = self.leader.restores.0.get_mut(&of) else { return };
        restore.heard_at = context.now.tick();
        restore.bytes += mail.payload.len() as u64;
        if mail.reply.is_empty() {
            return self.give_up_restore(context, of, None);
        }
        if mail.payload.is_empty() {
            restore.end = Some(mail.reply.into());
        } else {
            restore.waiting.push(mail.reply.into());
            if restore.waiting.len() > CHUNKS_MAX {
                restore.fail("too many chunks came without waiting for an answer".to_owned());
            }
            if restore.failure.is_none()
                && let Err(damage) = restore.archive.push(mail.payload)
            {
                restore.fail(damage.to_owned());
            }
        }
        self.go_on_restoring(context, of);
    }

    /// Stores what has come, as far as there is room.
    pub(super) fn go_on_restoring(&mut self, context: &mut Context<'_>, of: Incarnation) {
        let Some(mut restore) = self.leader.restores.0.remove(&of) else { return };
        if restore.failure.is_none() {
            let taken = self.take_entries(context, of, &mut restore);
            let held: usize =
                self.leader.restores.0.values().chain([&restore]).map(|restore| restore.held_bytes()).sum();
            match taken {
                Err(Halt::Failed(what)) => restore.fail(what),
                _ if held > HELD_BYTES_MAX => restore.fail("the restores under way need too much memory".to_owned()),
                Ok(()) => {}
                Err(Halt::Later) => {
                    self.leader.restores.0.insert(of, restore);
                    context.store.wake_stream(of);
                    return self.leader.tasks.push(Task::Restore(of));
                }
                Err(Halt::Full) => {
                    let now = context.now.tick();
                    if now - *restore.full_since.get_or_insert(now) < FULL_TIMEOUT_NS {
                        self.leader.restores.0.insert(of, restore);
                        self.leader.timers.insert((now + FULL_RETRY_NS, Timer::Room(of)));
                        return;
                    }
                    restore.fail(errors::INSUFFICIENT_RESOURCES.description.into_owned());
                }
            }
        }
        if restore.failure.is_some() && context.draft(of).messages() > 0 {
            // Others need the room before the client has come to the end.
            self.clear(context, of);
        }
        for reply in restore.waiting.drain(..) {
            self.leader.answers.push(context, of, Pending::NONE, restore.asker.account, &reply, b"");
        }
        let (is_all, failure) = (restore.end.is_some(), restore.failure.clone());
        self.leader.restores.0.insert(of, restore);
        match failure {
            _ if !is_all => {}
            Some(what) => self.give_up_restore(context, of, Some(&what)),
            None => self.finish_restore(context, of),
        }
    }

    fn take_entries(&mut self, context: &mut Context<'_>, of: Incarnation, restore: &mut Restore) -> Result<(), Halt> {
        let (account, mut bytes) = (restore.asker.account, 0);
        for _ in 0..SLICE {
            if !context.store.has_room() || bytes > SLICE_BYTES {
                return Err(Halt::Later);
            }
            let Some(entry) = restore.archive.peek()? else { return Ok(()) };
            bytes += entry.name.len() + entry.headers.len() + entry.payload.len();
            if entry.seq > 0 {
                self.take_message(context, of, &entry)?;
                restore.full_since = None;
            } else if entry.name == STATE {
                let state: KnownState = serde_json::from_slice(entry.payload).map_err(|_| "its state is damaged")?;
                if state.last_seq > SEQ_MAX {
                    return Err("its last sequence number is too large".into());
                }
                if let (Some(created), Some(entry)) = (state.created.0, self.streams.get_mut(&of)) {
                    entry.created = created;
                }
                restore.last = (state.last_seq, state.last_ts.0.filter(|time| *time >= 0).unwrap_or(restore.begun));
            } else if let Some(name) = entry.name.strip_prefix(CONSUMERS) {
                restore.consumer_bytes += entry.payload.len().max(CONSUMER_BYTES_MIN);
                if restore.consumer_bytes > CONSUMER_BYTES_MAX {
                    return Err("it has too many consumers".into());
                }
                let limits = context.server.accounts.get(account).and_then(|account| account.limits);
                if limits.is_some_and(|limits| (1..=restore.consumers.len() as i64).contains(&limits.max_consumers)) {
                    return Err(errors::MAX_CONSUMERS.into());
                }
                let name = String::from_utf8_lossy(name);
                if !is_valid_name(&name) || name.len() > NAME_BYTES_MAX {
                    return Err("a consumer has no valid name".into());
                }
                if restore.consumers.insert(name.to_string(), entry.payload.to_vec()).is_some() {
                    return Err(Halt::Failed(format!("consumer {name} comes twice")));
                }
            }
            restore.archive.pass();
            // A client that waits for its data to be stored is not silent.
            restore.heard_at = context.now.tick();
        }
        Err(Halt::Later)
    }

    fn take_message(
        &mut self,
        context: &mut Context<'_>,
        of: Incarnation,
        message: &ArchiveEntry<'_>,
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
        let said = PublishHeaders::parse(headers);
        let ttl = said.ttl().ok().flatten().filter(|_| self.streams[&of].config.allow_msg_ttl);
        let (expires, id) = (ttl.map(|ttl| ttl.after(time)), said.id.map(hash));
        let numbering = Numbering::Restored(Stamp { seq, time });
        let message = Inbound { subject, headers, payload, expires, id, numbering, ..Inbound::default() };
        match self.append(context, of, Messages::One(&message), Origin::Archive) {
            Ok(_) => Ok(()),
            Err(Rejection::Later) => Err(Halt::Later),
            Err(Rejection::Quota(error)) => Err(error.into()),
            Err(Rejection::Refused { why: RefusalReason::Full, .. }) => Err(Halt::Full),
            Err(Rejection::Refused { why: RefusalReason::LastSeq { .. }, .. }) => {
                Err("messages are not in order".into())
            }
            Err(Rejection::Refused { .. }) => Err("a message cannot be stored".into()),
        }
    }

    /// The stream is served from now on.
    fn finish_restore(&mut self, context: &mut Context<'_>, of: Incarnation) {
        let Some(restore) = self.leader.restores.0.get_mut(&of) else { return };
        if !restore.archive.is_complete() {
            return self.give_up_restore(context, of, Some("the data ends early"));
        }
        let (account, (last_seq, time)) = (restore.asker.account, restore.last);
        let consumers = std::mem::take(&mut restore.consumers);
        // Numbers of messages that are gone are not given again.
        self.skip_to(context, of, Stamp { seq: last_seq, time });
        let mut pending = Pending::NONE;
        for (name, json) in consumers {
            match self.restore_consumer(context, of, account, &name, &json) {
                Ok(made) => pending = pending.max(made),
                Err(what) => return self.give_up_restore(context, of, Some(&what)),
            }
        }
        let restore = self.take_restore(context, of).expect("it has not failed");
        let entry = &self.streams[&of];
        let config = entry.config.clone();
        let record = StreamRecord::new(&entry.account_name, entry.created, &config);
        let first_seq = Some(context.draft(of).config().first_seq);
        let operation = Operation::UpdateStream { of, config: config.engine(first_seq), meta: &record.encode() };
        let updated = context.store.force(context.now, operation).after;
        self.serve(context, of, account);
        let pending = pending.max(updated);
        let pending = self.announce(context, of, pending, account, &config.name, StreamEvent::Created);
        let advisory = advisories::restore_ended(context, account, &config.name, restore.begun, restore.bytes);
        self.leader.answers.announce(context, of, pending, &advisory);
        let reply = restore.end.unwrap_or_default();
        let asker = Asker { reply, answer_type: "stream_create_response".into(), ..restore.asker };
        self.stream_info_after(context, asker, of, pending);
    }

    /// Gives up if nothing has come for too long.
    pub(super) fn check_restore(&mut self, context: &mut Context<'_>, of: Incarnation) {
        let Some(restore) = self.leader.restores.0.get(&of) else { return };
        let due = restore.heard_at + PATIENCE_NS;
        if due > context.now.tick() || !restore.waiting.is_empty() {
            let next = due.max(context.now.tick() + PATIENCE_NS / 5);
            self.leader.timers.insert((next, Timer::Restore(of)));
        } else {
            self.give_up_restore(context, of, None);
        }
    }

    /// Nothing comes of it. Whoever waits is told why; the catalog has the stream deleted.
    fn give_up_restore(&mut self, context: &mut Context<'_>, of: Incarnation, why: Option<&str>) {
        let (Some(restore), Some(entry)) = (self.leader.restores.0.get_mut(&of), self.streams.get(&of)) else { return };
        let account = restore.asker.account;
        let why = restore.failure.get_or_insert_with(|| why.unwrap_or("it was cancelled").to_owned());
        let error = answers::failure("stream_create_response", &ApiError::restore(why));
        for reply in restore.waiting.drain(..).chain(restore.end.take()) {
            self.leader.answers.push(context, of, Pending::NONE, account, &reply, &error);
        }
        if std::mem::replace(&mut restore.is_abandoned, true) {
            return;
        }
        let subject = format!("$JS.API.STREAM.DELETE.{}", entry.config.name);
        let request =
            Passed { account, subject: subject.as_bytes(), reply: b"", path: b"", headers: b"", payload: b"" };
        let catalog = crate::jetstream::catalog::CATALOG;
        let source = Source::of_service(catalog);
        context.out.relay(Some(catalog), source, |bytes| RelayMessage::Request(request).encode(bytes));
    }

    /// Ends the restore of a stream that is deleted, if there is one.
    pub(super) fn end_restore(&mut self, context: &mut Context<'_>, of: Incarnation) {
        self.take_restore(context, of);
    }

    fn take_restore(&mut self, context: &mut Context<'_>, of: Incarnation) -> Option<Box<Restore>> {
        let restore = self.leader.restores.0.remove(&of)?;
        context.out.unsubscribe(restore.asker.account, self.tag | COPIES | of.get(), restore.inbox.as_bytes());
        Some(restore)
    }

    /// The stream of that name, if it is being restored.
    pub(super) fn find_unfinished(&self, account: AccountNo, name: &str) -> Option<Incarnation> {
        let is_it = |of: &Incarnation| self.streams.get(of).is_some_and(|entry| entry.config.name == name);
        self.leader
            .restores
            .0
            .iter()
            .filter(|(_, restore)| restore.asker.account == account)
            .map(|(of, _)| *of)
            .find(is_it)
    }
}
