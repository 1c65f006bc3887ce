//! The durable consumers of a cluster's streams in memory. Their definitions outlast the messages, in the meta group.
//!
//! Each leader first reads what the meta group has. If the stream has begun anew, or goes on from a replica that has missed a
//! write, it takes those consumers before it serves; otherwise it corrects what differs. After that it writes each change, once
//! its own group has committed that, and the client is answered when the meta group has it too.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use serde::{Deserialize, Serialize};

use super::assigned::save_record;
use super::consumers::ConsumerHandler;
use super::table::Streams;
use super::{Agenda, Context, Home, Requester, StreamEntry, Task, Timer};
use crate::base::clock::{Tick, Time};
use crate::base::cluster_version::ClusterVersion;
use crate::jetstream::accounts::Usage;
use crate::jetstream::api::answers::{Done, PauseAnswer};
use crate::jetstream::api::config::stream::{RetentionPolicy, StorageType};
use crate::jetstream::api::{errors, subjects};
use crate::jetstream::cluster::HomeReport;
use crate::jetstream::cluster::definitions::{Action, PAGE_BYTES, Reply, Request};
use crate::jetstream::records::KnownConsumer;
use crate::storage::branches::{Branch, reach};
use crate::storage::consumer::Origin;
use crate::storage::log::{Pending, StreamId};
use crate::storage::store::{Barrier, ConsumerKey};

/// Writes are counted, in decimal digits. This is the key of the count among the values of a replica, which has none until its
/// consumers are restored. It is also its name among the definitions: no consumer may have it, and it is on the first page.
const SERIAL: &str = "\0 writes";
/// The name of a mirror's [`MirrorOrigin`] among the definitions.
const NUMBERING: &str = "\0 numbering";

/// How long an answer waits for the meta group. Clients give up after five seconds.
const TIMEOUT_NS: i64 = 4_000_000_000;

/// What the leader of a stream knows of its definitions.
#[derive(Debug)]
pub(super) struct Definitions {
    /// The numbers of the consumers that have one, by name.
    own: BTreeMap<String, u32>,
    /// Those of them that have not been compared yet.
    unread: BTreeSet<String>,
    /// The names under which the meta group has something else.
    unwritten: BTreeSet<String>,
    /// Those of the request that is under way.
    writing: BTreeSet<String>,
    backlog: Backlog,
    phase: Phase,
    /// See [`SERIAL`].
    serial: u64,
    /// The meta group has a later one, so its definitions replace those here.
    is_behind: bool,
    /// See [`Request`].
    ticket: u64,
    writer: u64,
    numbering: Option<MirrorOrigin>,
}

/// Whose numbers a mirror has. When it is refilled from the same origin, it is the same stream to those who copy it.
#[derive(Debug, Serialize, Deserialize)]
struct MirrorOrigin {
    /// The identity of the origin.
    origin: String,
    /// As in the mirror's record.
    began: Option<Time>,
}

/// What a stream has added to [`Usage::unwritten_definitions`].
#[derive(Debug)]
struct Backlog {
    usage: Arc<Usage>,
    bytes: usize,
    /// Those of the request that is under way.
    writing_bytes: usize,
}

impl Backlog {
    fn set(&mut self, bytes: usize) {
        self.usage.unwritten_definitions.fetch_add(bytes.wrapping_sub(self.bytes), Relaxed);
        self.bytes = bytes;
    }
}

impl Drop for Backlog {
    fn drop(&mut self) {
        self.set(0);
    }
}

#[derive(Debug)]
enum Phase {
    /// What is read is created, and the stream is not served.
    Restoring,
    /// What is read is compared.
    Comparing,
    Idle,
    /// This is written when the stream has committed it.
    Committing(Pending, Action),
    Writing,
}

/// The answer to a request that names a consumer.
#[derive(Debug)]
pub(super) enum Answer {
    Info(ConsumerKey),
    Deleted,
    Paused(PauseAnswer),
    NotFound,
}

/// One that may have to wait for the meta group.
#[derive(Debug)]
pub(super) struct HeldAnswer {
    pub(super) of: StreamId,
    name: Box<str>,
    requester: Requester,
    pending: Pending,
    answer: Answer,
    until: Tick,
    /// It confirms a change, so it also waits for a new leader to learn what the meta group has.
    is_change: bool,
}

impl StreamEntry {
    pub(super) fn is_restoring_consumers(&self) -> bool {
        self.definitions.as_ref().is_some_and(|definitions| matches!(definitions.phase, Phase::Restoring))
    }

    /// The value for a stream that becomes a replica.
    pub(super) fn restoration_note(&self) -> Option<(Vec<u8>, Vec<u8>)> {
        let serial = self.definitions.as_ref().filter(|_| self.recorded.revision.is_some())?.serial;
        Some((SERIAL.into(), serial.to_string().into()))
    }

    /// Whether the meta group has its consumers as they are, or need not.
    pub(super) fn has_written_definitions(&self) -> bool {
        self.definitions.as_ref().is_none_or(|it| matches!(it.phase, Phase::Idle) && it.unwritten.is_empty())
    }

    /// Whether the meta group is known to lack a change of the consumer of this name.
    pub(super) fn is_writing_definition(&self, name: &str) -> bool {
        self.definitions.as_ref().is_some_and(|definitions| definitions.is_writing(name))
    }

    /// Whether the records of its durable consumers may grow by so many bytes, as far as the meta group has to keep them.
    pub(super) fn has_room_for_definitions(&self, context: &Context<'_>, bytes: usize) -> bool {
        let membership = &context.server.membership;
        let room = || membership.shares.room_of(&self.account_name).min(membership.room_to_grow.unwrap_or(u64::MAX));
        let backlog_bytes = || self.usage(context).unwritten_definitions.load(Relaxed);
        let has_definitions = self.recorded.number.is_some() && self.config.storage == StorageType::Memory;
        !has_definitions || bytes == 0 || (backlog_bytes() + bytes) as u64 <= room()
    }

    pub(super) fn usage(&self, context: &Context<'_>) -> Arc<Usage> {
        context.server.accounts.usage_of(&self.account_name)
    }

    fn ask_meta_leader(&mut self, context: &mut Context<'_>, action: Action) {
        let (number, definitions) = self.recorded.number.zip(self.definitions.as_mut()).expect("it has definitions");
        definitions.ticket = context.random.u64(..);
        let stream = (self.account_name.to_string(), self.config.name.clone());
        let request = Request { number, ticket: definitions.ticket, writer: definitions.writer, action };
        context.report(HomeReport::Definitions(stream, request));
    }
}

impl Streams {
    /// Begins to read the definitions of a stream of the cluster, if it is in memory.
    pub(super) fn read_definitions(&mut self, context: &mut Context<'_>, of: StreamId) {
        let Some(entry) = self.get_mut(of).filter(|it| it.config.storage == StorageType::Memory) else {
            return;
        };
        let own = context.store.consumers(of).filter_map(|key| {
            let known = KnownConsumer::decode(context.store.consumer_meta(key)?)?;
            known.config.is_durable().then_some((known.name, key.number))
        });
        let own = BTreeMap::from_iter(own);
        let serial = entry.is_replica.then(|| context.store.value(of, SERIAL.as_bytes()).and_then(subjects::number));
        let has_begun_anew = serial.map_or(entry.recorded.revision.is_none(), |serial| serial.is_none());
        let serial = serial.flatten().unwrap_or(0);
        let phase = if has_begun_anew && entry.account.is_none() { Phase::Restoring } else { Phase::Comparing };
        let (unread, (unwritten, writing), writer) =
            (own.keys().cloned().collect(), Default::default(), context.random.u64(..));
        let backlog = Backlog { usage: entry.usage(context), bytes: 0, writing_bytes: 0 };
        let definitions = Definitions {
            own,
            unread,
            unwritten,
            writing,
            backlog,
            phase,
            serial,
            is_behind: false,
            ticket: 0,
            writer,
            numbering: None,
        };
        entry.definitions = Some(Box::new(definitions));
        entry.ask_meta_leader(context, Action::Read { after: String::new() });
    }

    /// The cluster keeps definitions from now on.
    pub(in crate::jetstream) fn read_all_definitions(&mut self, context: &mut Context<'_>) {
        let streams = self.iter().filter(|(_, entry)| entry.definitions.is_some()).map(|(of, _)| *of);
        let mut streams = Vec::from_iter(streams);
        streams.sort_unstable();
        streams.into_iter().for_each(|of| self.read_definitions(context, of));
    }

    /// Goes on writing what has changed.
    pub(super) fn write_definitions(&mut self, context: &mut Context<'_>, agenda: &mut Agenda, of: StreamId) {
        let Some(entry) = self.get_mut(of) else { return };
        let Some(definitions) = &mut entry.definitions else { return };
        if matches!(definitions.phase, Phase::Idle) && !definitions.unwritten.is_empty() {
            definitions.serial += 1;
            definitions.note_serial(context, of);
            let pending = context.store.confirmation(context.now, of, Pending::NONE);
            definitions.phase = Phase::Committing(pending, definitions.next_write(context, of));
        }
        match std::mem::replace(&mut definitions.phase, Phase::Writing) {
            Phase::Committing(pending, action) if context.is_committed(of, pending) => {
                entry.ask_meta_leader(context, action);
            }
            phase => {
                agenda.redefined.extend(matches!(phase, Phase::Committing(..)).then_some(of));
                definitions.phase = phase;
            }
        }
    }
}

impl ConsumerHandler<'_> {
    /// Records the origin that a mirror has its first messages from. If that was another before, it numbers them anew.
    pub(super) fn review_numbering(&mut self, context: &mut Context<'_>, of: StreamId) {
        let Some(entry) = self.streams.get_mut(of).filter(|entry| entry.config.mirror.is_some()) else { return };
        let is_read = |it: &&mut Definitions| !matches!(it.phase, Phase::Restoring | Phase::Comparing);
        let Some(definitions) = entry.definitions.as_deref_mut().filter(is_read) else { return };
        let known = definitions.numbering.as_ref().map(|numbering| &numbering.origin);
        let origin = entry.intake.sourcers.all_positions().next().map(|(_, position)| &position.identity);
        let Some(origin) = origin.filter(|it| !it.is_empty() && Some(*it) != known).cloned() else { return };
        let is_renumbered = known.is_some();
        if is_renumbered && context.store.has_stored(of) {
            return;
        }
        entry.recorded.began = is_renumbered.then(|| context.now.time()).or(entry.recorded.began);
        definitions.numbering = Some(MirrorOrigin { origin, began: entry.recorded.began });
        definitions.unwritten.insert(NUMBERING.to_owned());
        self.agenda.redefined.insert(of);
        if is_renumbered {
            save_record(context, of, entry);
            self.make_copiers_ask_again(context, of);
        }
    }

    /// A consumer that is served was created or changed, or is about to be deleted.
    pub(super) fn note_definition(&mut self, context: &Context<'_>, key: ConsumerKey, exists: bool) {
        let definitions = self.streams.get_mut(key.stream).and_then(|entry| entry.definitions.as_mut());
        let Some((consumer, definitions)) = self.consumers.get(key).zip(definitions) else { return };
        if exists && consumer.config.is_durable() {
            definitions.own.insert(consumer.name.to_string(), key.number);
            let bytes = context.store.consumer_meta(key).map_or(0, <[u8]>::len);
            definitions.backlog.set(definitions.backlog.bytes + bytes);
        } else if definitions.own.remove(&*consumer.name).is_none() {
            return;
        }
        definitions.unwritten.insert(consumer.name.to_string());
        self.agenda.redefined.insert(key.stream);
    }

    /// Answers a request that has changed the consumer of this name, or found it as it was asked for.
    pub(super) fn answer_change(
        &mut self,
        context: &mut Context<'_>,
        (of, name): (StreamId, &str),
        requester: Requester,
        pending: Pending,
        answer: Answer,
    ) {
        let (name, until) = (name.into(), context.now.tick() + TIMEOUT_NS);
        let held = HeldAnswer { of, name, requester, pending, answer, until, is_change: true };
        self.release_answer(context, Box::new(held));
    }

    /// Answers a request for the consumer of this name. A client may take that for the confirmation which it has missed.
    pub(super) fn answer_read(
        &mut self,
        context: &mut Context<'_>,
        (of, name): (StreamId, &str),
        requester: Requester,
    ) {
        let answer = self.streams.find_consumer(of, name.as_bytes()).map_or(Answer::NotFound, Answer::Info);
        let (name, pending, until) = (name.into(), Pending::NONE, context.now.tick() + TIMEOUT_NS);
        let held = HeldAnswer { of, name, requester, pending, answer, until, is_change: false };
        self.release_answer(context, Box::new(held));
    }

    pub(super) fn release_answer(&mut self, context: &mut Context<'_>, held: Box<HeldAnswer>) {
        let definitions = self.streams.get(held.of).and_then(|entry| entry.definitions.as_ref());
        // Copies go on without a meta leader.
        let is_copier = |key: &ConsumerKey| self.consumers.get(*key).is_some_and(|consumer| consumer.config.copies());
        let waits = definitions.is_some_and(|definitions| definitions.holds(&held))
            && !matches!(&held.answer, Answer::Info(key) if is_copier(key));
        if waits && context.now.tick() < held.until {
            self.agenda.timers.insert((held.until, Timer::Definition));
            return self.agenda.tasks.push(Task::Answer(held));
        }
        let HeldAnswer { of, requester, pending, answer, .. } = *held;
        match answer {
            _ if waits => self.agenda.answers.refuse(context, &requester, &errors::UNAVAILABLE),
            Answer::Info(key) => self.consumer_info(context, requester, key, pending, Barrier::default()),
            Answer::NotFound => self.agenda.answers.refuse(context, &requester, &errors::CONSUMER_NOT_FOUND),
            Answer::Deleted => self.agenda.answers.answer(context, of, pending, &requester, &Done { success: true }),
            Answer::Paused(answer) => self.agenda.answers.answer(context, of, pending, &requester, &answer),
        }
    }
}

impl Home {
    pub(super) fn take_definitions(&mut self, context: &mut Context<'_>, Reply { number, ticket, page }: Reply) {
        let Some(of) = self.streams.assignments.find(number) else { return };
        if let Some((_, serial)) = page.iter().flatten().find(|(name, _)| name == SERIAL) {
            self.take_serial(context, of, ticket, serial.parse().unwrap_or(0));
        }
        let Some(entry) = self.streams.get_mut(of) else { return };
        let was_restoring = entry.is_restoring_consumers();
        let Some(definitions) = entry.definitions.as_mut().filter(|it| it.ticket == ticket) else { return };
        let Some(page) = page else {
            definitions.unwritten.append(&mut definitions.writing);
            (definitions.phase, definitions.backlog.writing_bytes) = (Phase::Comparing, 0);
            return entry.ask_meta_leader(context, Action::Read { after: String::new() });
        };
        if let Some(after) = page.last().map(|(name, _)| name.clone()) {
            let stream = (of, entry.config.retention);
            for (name, record) in page.into_iter().filter(|(name, _)| name != SERIAL) {
                definitions.take(context, stream, name, record.as_bytes());
            }
            return entry.ask_meta_leader(context, Action::Read { after });
        }
        (definitions.phase, definitions.writing) = (Phase::Idle, BTreeSet::new());
        if std::mem::take(&mut definitions.is_behind) {
            (&definitions.unread - &definitions.unwritten)
                .iter()
                .for_each(|name| definitions.delete(context, of, name));
        }
        if was_restoring || entry.is_replica && context.store.value(of, SERIAL.as_bytes()).is_none() {
            definitions.note_serial(context, of);
        }
        definitions.unwritten.append(&mut definitions.unread);
        let rest = definitions.backlog.bytes.saturating_sub(std::mem::take(&mut definitions.backlog.writing_bytes));
        definitions.backlog.set(if definitions.unwritten.is_empty() { 0 } else { rest });
        // An earlier Leat leaves no note in a stream that it has led, and would go on with the former identity.
        let is_known_to_all = context.server.membership.version >= ClusterVersion::DEFINITIONS;
        if was_restoring && is_known_to_all && !context.store.has_stored(of) {
            let of_mirror = definitions.numbering.as_ref().and_then(|numbering| numbering.began);
            entry.recorded.began = if entry.config.mirror.is_some() { of_mirror } else { Some(context.now.time()) };
            save_record(context, of, entry);
        }
        self.consumer_handler().review_numbering(context, of);
        self.streams.write_definitions(context, &mut self.agenda, of);
        if was_restoring {
            self.take_up(context, of);
            self.streams.tell_lead(context, &self.consumers.tenures, &self.forwarding, of);
        }
    }

    /// Ceases to serve a replica that has missed writes: all that had them have restarted.
    fn take_serial(&mut self, context: &mut Context<'_>, of: StreamId, ticket: u64, serial: u64) {
        let Some(entry) = self.streams.get_mut(of) else { return };
        let Some(definitions) = entry.definitions.as_mut().filter(|it| it.ticket == ticket && it.serial < serial)
        else {
            return;
        };
        definitions.serial = serial;
        if entry.is_replica {
            if entry.account.is_some() {
                reach(Branch::DefinitionsMissed);
            }
            (definitions.phase, definitions.is_behind) = (Phase::Restoring, true);
            self.withhold(context, of);
        }
    }
}

impl Definitions {
    /// Whether a restart of all servers could prove an answer wrong.
    fn holds(&self, HeldAnswer { name, answer, is_change, .. }: &HeldAnswer) -> bool {
        let is_unread = match answer {
            Answer::NotFound => matches!(self.phase, Phase::Comparing),
            _ => self.unread.contains(&**name),
        };
        self.is_writing(name) || *is_change && is_unread
    }

    fn is_writing(&self, name: &str) -> bool {
        self.unwritten.contains(name) || self.writing.contains(name)
    }

    fn record<'a>(&self, context: &'a Context<'_>, of: StreamId, name: &str) -> Option<&'a [u8]> {
        context.store.consumer_meta(ConsumerKey { stream: of, number: *self.own.get(name)? })
    }

    /// Takes what the meta group has under a name.
    fn take(
        &mut self,
        context: &mut Context<'_>,
        (of, retention): (StreamId, RetentionPolicy),
        name: String,
        record: &[u8],
    ) {
        if name == NUMBERING {
            self.numbering = self.numbering.take().or_else(|| serde_json::from_slice(record).ok());
            return;
        }
        let is_taken = matches!(self.phase, Phase::Restoring) && !self.unwritten.contains(&name);
        if is_taken && self.is_behind && self.record(context, of, &name).is_some_and(|own| own != record) {
            let key = ConsumerKey { stream: of, number: self.own[&name] };
            if update(context, key, record).is_none() {
                self.delete(context, of, &name);
            }
        }
        if is_taken && !self.own.contains_key(&name) {
            self.own.extend(restore(context, of, retention, record).map(|key| (name.clone(), key.number)));
        }
        self.unread.remove(&name);
        if self.record(context, of, &name) == Some(record) {
            self.unwritten.remove(&name);
        } else {
            self.unwritten.insert(name);
        }
    }

    /// Of a stream that is not served.
    fn delete(&mut self, context: &mut Context<'_>, of: StreamId, name: &str) {
        if let Some(number) = self.own.remove(name) {
            context.delete_consumer(ConsumerKey { stream: of, number });
        }
    }

    fn note_serial(&self, context: &mut Context<'_>, of: StreamId) {
        if context.is_replica(of) {
            context.write_note(of, SERIAL.as_bytes(), Some(self.serial.to_string().as_bytes()));
        }
    }

    fn next_write(&mut self, context: &Context<'_>, of: StreamId) -> Action {
        let (mut changes, mut bytes) = (vec![(SERIAL.to_owned(), Some(self.serial.to_string()))], 0);
        while bytes < PAGE_BYTES
            && let Some(name) = self.unwritten.pop_first()
        {
            let record = match &*name {
                NUMBERING => serde_json::to_string(&self.numbering).ok(),
                name => self.record(context, of, name).map(|record| String::from_utf8_lossy(record).into_owned()),
            };
            bytes += name.len() + record.as_ref().map_or(0, String::len);
            self.writing.insert(name.clone());
            changes.push((name, record));
        }
        self.backlog.writing_bytes = bytes;
        Action::Write(changes)
    }
}

/// Gives a consumer a later record, unless that is of another one with its name.
fn update(context: &mut Context<'_>, key: ConsumerKey, meta: &[u8]) -> Option<Pending> {
    let created = KnownConsumer::decode(context.store.consumer_meta(key)?)?.created;
    let config = KnownConsumer::decode(meta).filter(|later| later.created == created)?.config.engine();
    context.update_consumer(key, config, meta).ok()
}

/// Creates a consumer from its record. It begins with the first message, unless its user has named a later one.
fn restore(context: &mut Context<'_>, of: StreamId, retention: RetentionPolicy, meta: &[u8]) -> Option<ConsumerKey> {
    reach(Branch::ConsumerRestored);
    let config = KnownConsumer::decode(meta)?.config;
    // A work queue keeps its messages without one, and a copier that checks no identity would acknowledge what it passes over.
    if config.sourcing && retention == RetentionPolicy::WorkQueue {
        return None;
    }
    let start = if config.copies() { 0 } else { config.opt_start_seq };
    let (config, origin) = (config.engine(), Origin::at(context.draft(of).first_seq().max(start)));
    context.create_consumer(of, config, origin, meta).ok().map(|(key, _)| key)
}
