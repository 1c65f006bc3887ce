//! The store of MQTT: an account's persistent sessions, their queues, and its retained messages.
//!
//! All of that is one ordinary stream, [`link::STREAM`], so it is replicated, moved and limited like any other. The server that serves the
//! stream also takes the [links](crate::wire::mqtt::link) of the shards with clients (`shard/mqtt`), and decides for them.
//!
//! | What | Is kept as |
//! |---|---|
//! | a retained message | a message on `$MQTT.rmsgs.<subject>`, which replaces the one before |
//! | a message for sessions | one message on `$MQTT.msgs.<subject>`, and in the same entry a [record](records) of its receivers |
//! | a session | records of its settings, its filters, its progress, and the packet ids that it has not released |
//! | a link | a record of the last operation that has had an effect |
//!
//! A queue is not recorded: it is the messages behind its session's progress that name the session. The n-th has a fixed packet id,
//! so a delivery writes nothing, and the next leader repeats it alike. Every frame waits until all that was decided before it is
//! committed.

pub(crate) mod archive;
pub(crate) mod conversion;
mod deliveries;
mod links;
mod loading;
mod operations;
mod publishing;
mod queue;
mod records;
mod retained;
mod sessions;

use std::collections::BTreeMap;

use prost::Message;

use self::links::Links;
use self::loading::Loading;
use self::records::Key;
use self::sessions::Sessions;
use super::notes::Notes;
use super::publish::Writer;
use super::quota::Charge;
use super::{Context, Home, StreamEntry};
use crate::auth::AccountNo;
use crate::auth::accounts::load::GaugeShare;
use crate::base::clock::Tick;
use crate::jetstream::cluster::Mode;
use crate::shard::service::{ServiceMessage, Subscription};
use crate::storage::log::{Pending, StreamId};
use crate::storage::store::Store;
use crate::wire::mqtt::link::{self, ABSENCE_NS, Publication, Subjects};
use crate::wire::mqtt::stream::{DELAY_MARK, DELAY_NS};

/// Of the notes.
const IDENTITY: &[u8] = b"mqtt sessions";

/// Those of one home.
#[derive(Debug)]
pub(super) struct SessionStores {
    pub(super) notes: Notes,
    served: BTreeMap<StreamId, Box<SessionStore>>,
}

/// What is in memory of one stream, while it is served.
#[derive(Debug)]
struct SessionStore {
    account: AccountNo,
    /// The system account, in which the frames travel.
    carrier: AccountNo,
    subjects: Subjects,
    /// See [`FromStore::store`](link::FromStore::store).
    id: u64,
    /// Until all records are read, links get no answer.
    loading: Option<Loading>,
    /// See [`end_of_denials`]. Links repeat what it does not hear before.
    hears_from: Tick,
    sessions: Sessions,
    links: Links,
    /// For its records. Its memory counts as that of indexes does, so the largest account is refused first.
    charge: Charge,
    /// Commits all that is decided.
    pending: Pending,
    /// Counts the changes of records, from the time at which it was opened.
    revision: u64,
    /// The messages that were stored in this turn, which cannot be read yet.
    fresh: BTreeMap<u64, Publication>,
    /// A turn has left work for want of time, or for a read.
    goes_on: bool,
    awaits_read: bool,
    next_warning: Tick,
    /// For the metrics of its account.
    session_count: GaugeShare,
    queued_count: GaugeShare,
}

/// A store at work.
struct Work<'a, 'b> {
    context: &'a mut Context<'b>,
    writer: Writer<'a>,
    notes: &'a mut Notes,
    of: StreamId,
    store: &'a mut SessionStore,
}

impl SessionStores {
    pub(super) fn open(store: &Store) -> Self {
        Self { notes: Notes::open(store, IDENTITY), served: BTreeMap::new() }
    }

    pub(super) fn has(&self, of: StreamId) -> bool {
        self.served.contains_key(&of)
    }

    /// Changes with the records of a store that is served; zero for other streams.
    pub(super) fn revision(&self, of: StreamId) -> u64 {
        self.served.get(&of).map_or(0, |store| store.revision)
    }

    /// Takes a piece of a link's frame.
    pub(super) fn hear(&mut self, context: &mut Context<'_>, of: StreamId, piece: &[u8]) {
        let now = context.now.tick();
        if let Some(store) = self.served.get_mut(&of).filter(|store| store.loading.is_none() && store.hears_from <= now)
        {
            store.hear(context, piece);
        }
    }

    /// A stream is served no longer. Its links find that out by themselves.
    pub(super) fn close(&mut self, context: &mut Context<'_>, tag: u64, of: StreamId) {
        if let Some(mut store) = self.served.remove(&of) {
            store.charge.set(context.server, 0);
            context.out.unsubscribe(store.carrier, tag, &store.subjects.store());
        }
    }

    /// Whether a turn is due, given that a read `has_found` something or not.
    pub(super) fn goes_on(&self, has_found: bool) -> bool {
        self.served.values().any(|store| store.goes_on || store.awaits_read && has_found)
    }
}

/// When no link can believe any more that the account has no store.
fn end_of_denials(context: &Context<'_>, entry: &StreamEntry, account: AccountNo) -> Tick {
    // The age is by the calendars of two servers.
    let (server, now, age_ns) = (context.server, context.now.tick(), context.now.time() - entry.created);
    let is_marked = entry.config.metadata.contains_key(DELAY_MARK) && age_ns < 10 * DELAY_NS;
    let regained = server.accounts.get(account).and_then(|it| it.denied_until).filter(|at| now - *at < age_ns);
    // A single server does not know what it has told its neighbours before its start.
    let has_told = server.options.is_clustered && server.membership.mode == Mode::Standalone;
    let forgotten = has_told.then(|| server.accounts.started_at + ABSENCE_NS as i64);
    is_marked.then_some(now).or(regained).map(|since| since + DELAY_NS).max(forgotten).unwrap_or(now)
}

impl Home {
    /// Begins to serve the links, if a stream that is served from now on is a store.
    pub(super) fn open_session_store(&mut self, context: &mut Context<'_>, of: StreamId) {
        let entry = &self.streams[of];
        let is_store = entry.config.is_session_store() && !context.server.options.is_importing;
        let Some((account, carrier)) = entry.account.zip(context.server.system_account).filter(|_| is_store) else {
            return;
        };
        let subjects = Subjects::of(&entry.account_name);
        let (pattern, tag) = (subjects.store(), self.streams.copies_tag(of));
        self.mqtt.close(context, tag, of);
        context.out.subscribe(&Subscription { account: carrier, pattern, tag, of_own_shard: false });
        let load = context.server.accounts.load(account).cloned().unwrap_or_default();
        let store = SessionStore {
            hears_from: end_of_denials(context, entry, account),
            account,
            carrier,
            subjects,
            id: link::hash(format!("{} {}", entry.account_name, entry.created).as_bytes()),
            loading: Some(Loading::default()),
            sessions: Sessions::default(),
            links: Links::default(),
            charge: Charge::new(Some(account), &entry.config),
            pending: if entry.is_replica { Pending::NONE } else { context.store.log().pending() },
            revision: context.now.time() as u64,
            fresh: BTreeMap::new(),
            goes_on: true,
            awaits_read: false,
            next_warning: Tick::default(),
            session_count: GaugeShare::new(&load, |it| &it.mqtt.sessions),
            queued_count: GaugeShare::new(&load, |it| &it.mqtt.queued_messages),
        };
        self.mqtt.served.insert(of, Box::new(store));
    }

    fn session_work<'a, 'b>(&'a mut self, context: &'a mut Context<'b>, of: StreamId) -> Option<Work<'a, 'b>> {
        let Self { publishing, streams, agenda, positions, schedule_notes, mqtt, .. } = self;
        // A leader that is handing over decides nothing more.
        let store = mqtt.served.get_mut(&of).filter(|_| !streams[of].intake.has_yielded)?;
        let writer = Writer { publishing, streams, agenda, positions, schedule_notes };
        Some(Work { context, writer, notes: &mut mqtt.notes, of, store })
    }

    /// Takes what a client of NATS publishes to the subjects of a store.
    pub(super) fn publish_to_sessions(&mut self, context: &mut Context<'_>, of: StreamId, mail: &ServiceMessage<'_>) {
        self.session_work(context, of).into_iter().for_each(|mut work| work.take_from_nats(mail));
    }

    /// The stores' part of a turn. Returns when there is more.
    pub(super) fn serve_sessions(&mut self, context: &mut Context<'_>) -> Option<Tick> {
        let mut deadline = None;
        for of in Vec::from_iter(self.mqtt.served.keys().copied()) {
            self.mqtt.served.entry(of).and_modify(|store| (store.goes_on, store.awaits_read) = (false, false));
            deadline = deadline.into_iter().chain(self.session_work(context, of).and_then(Work::turn)).min();
        }
        deadline
    }
}

impl Work<'_, '_> {
    fn turn(mut self) -> Option<Tick> {
        if !self.load() {
            return None;
        }
        self.disconnect_refused();
        self.expire_links();
        self.run_session_timers();
        let active = std::mem::take(&mut self.store.links.active);
        active.iter().for_each(|link| self.carry_out_operations(*link));
        // Operations of one link give others something to deliver.
        for link in active.union(&self.store.links.active.clone()) {
            self.deliver(*link);
            self.fetch_retained(*link);
            self.send_frame(*link);
        }
        self.record_progress();
        self.store.fresh.clear();
        self.charge();
        self.store.session_count.set(self.store.sessions.len());
        self.store.queued_count.set(self.store.sessions.queued());
        self.store.links.deadline().into_iter().chain(self.store.sessions.deadline()).min()
    }

    /// Sets or removes a record.
    fn write(&mut self, key: Key<'_>, value: Option<&impl Message>) {
        let value = value.map(Message::encode_to_vec);
        let pending = self.notes.commit(self.context, self.of, &key.encode(), value.as_deref());
        self.store.pending = self.store.pending.max(pending);
        self.store.revision += u64::from(!matches!(key, Key::Link(_)));
    }

    fn erase(&mut self, key: Key<'_>) {
        self.write(key, None::<&()>);
    }

    fn read<T: Message + Default>(&self, key: Key<'_>) -> Option<T> {
        T::decode(self.notes.get(&self.context.store, self.of, &key.encode())?).ok()
    }

    fn charge(&mut self) {
        let (SessionStore { charge, sessions, .. }, server) = (&mut *self.store, self.context.server);
        charge.rescale(server, &self.writer.streams[self.of].config);
        charge.set(server, sessions.record_bytes() as u64);
        charge.set_memory(server, sessions.bytes());
    }

    /// Whether memory, the disk and the limits of server and account take more records, of so many bytes and `new_sessions`.
    fn has_room_to_grow(&mut self, bytes: usize, new_sessions: usize) -> bool {
        self.charge();
        // Those that are there may go on above a limit that was lowered.
        let sessions = if new_sessions == 0 { 0 } else { self.store.sessions.len() + new_sessions };
        self.writer.streams.check_room_for_sessions(self.context, self.of, sessions, 0).is_ok()
            && self.context.store.has_room_for_consumer(self.of, bytes, 0)
    }
}
