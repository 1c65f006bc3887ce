//! One account's link to its store: what waits for the store, and the rounds in which that is sent.
//!
//! [`crate::wire::mqtt::link`] describes the protocol.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::sync::Arc;

use foldhash::fast::RandomState;
use ring::hmac;
use smallvec::SmallVec;

use super::Inbox;
use super::lookup::Lookup;
use super::subscribe::Suback;
use crate::auth::AccountNo;
use crate::auth::access_table::AccountFacts;
use crate::auth::accounts::load::GaugeShare;
use crate::base::clock::Time;
use crate::shard::Local;
use crate::shard::connection::stops::Stop;
use crate::shard::slots::{ConnSlot, SubSlot};
use crate::wire::mqtt::link::{Action, Attachment, FRAME_BYTES, Login, Operation, Publication, Subjects, ToStore};
use crate::wire::mqtt::pieces::Pieces;
use crate::wire::mqtt::properties::Marks;
use crate::wire::mqtt::publish::Ack;

/// Most bytes of operations that are sent and not answered.
const WINDOW_BYTES: usize = 4 << 20;
/// A client is suspended while it has more waiting; or anything, while its link has more than the second.
const CLIENT_BYTES_MAX: usize = 1 << 20;
const LINK_BYTES_MAX: usize = 4 * WINDOW_BYTES;
/// The store is told when so many more bytes of it have come.
const REPORT_BYTES: u64 = 1 << 20;
/// Clean sessions do not wait longer for the store.
pub(super) const LATE_NS: u64 = 1_000_000_000;

/// What is known of the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Presence {
    Unknown,
    Present,
    /// That is believed until the given time.
    Absent {
        until: u64,
        /// The account has JetStream, and the stream could not be created.
        is_fault: bool,
    },
}

/// See the module.
#[derive(Debug)]
pub(super) struct Link {
    pub(super) id: u64,
    pub(super) lookup: Lookup,
    pub(super) subjects: Subjects,
    /// Its own subscriptions, each with the account that it is in.
    pub(super) subs: Vec<(Inbox, AccountNo, SubSlot)>,
    /// Signs its reply subjects.
    pub(super) reply_key: Option<hmac::Key>,
    /// For monitoring. They also hold the account.
    client_count: GaugeShare,
    unserved: GaugeShare,
    pub(super) presence: Presence,
    /// See [`FromStore::store`](crate::wire::mqtt::link::FromStore::store).
    pub(super) store: u64,
    /// The clients that have logged in.
    by_id: HashMap<Arc<str>, ConnSlot, RandomState>,
    pub(super) by_cid: BTreeMap<u64, ConnSlot>,
    /// How many of them have a persistent session.
    pub(super) sessions: usize,
    /// Those that wait for retained messages.
    pub(super) fetchers: BTreeSet<ConnSlot>,
    /// Those that other links have not been told of, and when they have logged in.
    pub(super) arrivals: Vec<(Arc<str>, u64)>,
    entries: VecDeque<Entry>,
    bytes: usize,
    /// Entries that wait for nothing.
    prompt: VecDeque<Entry>,
    last_number: u64,
    pub(super) round: Round,
    pub(super) clock: LinkClock,
}

#[derive(Debug, Default)]
pub(super) struct Round {
    pub(super) number: u64,
    pub(super) pieces: Pieces,
    pub(super) heard_bytes: u64,
    reported_bytes: u64,
    /// Those that are still to be sent.
    attachments: Vec<Attachment>,
    /// How many of the entries are sent, and their bytes.
    sent: usize,
    sent_bytes: usize,
}

/// Nanoseconds of the shared clock.
#[derive(Debug, Default)]
pub(super) struct LinkClock {
    /// Since when a frame is expected.
    pub(super) waits_since: Option<u64>,
    pub(super) sent_at: u64,
    /// The last time that it had a client or an entry.
    pub(super) used_at: u64,
    /// Its entry among the timers.
    pub(super) due: Option<u64>,
}

/// Something that a client has done, and what follows when the store has answered it.
#[derive(Debug)]
pub(super) struct Entry {
    pub(super) slot: ConnSlot,
    pub(super) operation: Operation,
    /// The store does not hear of it. It only keeps its place behind the earlier publishes of its client.
    pub(super) is_local: bool,
    pub(super) then: Then,
    /// When its client did it.
    made_at: u64,
    bytes: usize,
}

/// What follows beside that which the action implies.
#[derive(Debug)]
pub(super) enum Then {
    Nothing,
    Connack,
    /// A discard that its client has not waited for.
    Owed,
    /// Of a message that was held: its PUBREL has come already.
    Release,
    Suback(Box<Suback>),
    Ack(Ack),
    Write(Vec<u8>),
}

impl Entry {
    pub(super) fn new(action: Action, then: Then) -> Self {
        let bytes = size_of::<Self>() + action.encoded_len();
        let operation = Operation { action: Some(action), ..Operation::default() };
        Self { slot: ConnSlot::SYSTEM, operation, is_local: false, then, made_at: 0, bytes }
    }

    pub(super) fn local(then: Then) -> Self {
        Self {
            slot: ConnSlot::SYSTEM,
            operation: Operation::default(),
            is_local: true,
            then,
            made_at: 0,
            bytes: size_of::<Self>(),
        }
    }

    pub(super) fn publish(publication: Box<Publication>) -> Self {
        let Marks { qos, retain, .. } = Marks::of(&publication.headers);
        Self { is_local: qos == 0 && !retain, ..Self::new(Action::Publish(publication), Then::Nothing) }
    }

    pub(super) fn followed_by(self, then: Then) -> Self {
        Self { then, ..self }
    }

    fn is_completion(&self) -> bool {
        matches!(self.operation.action, Some(Action::Completed(_)))
    }

    fn is_publish(&self) -> bool {
        self.is_local || matches!(self.operation.action, Some(Action::Publish(_)))
    }
}

impl Link {
    pub(super) fn new([id, api_id]: [u64; 2], account: &AccountFacts) -> Self {
        Self {
            id,
            lookup: Lookup::new(api_id),
            subjects: Subjects::of(&account.name),
            subs: Vec::new(),
            reply_key: None,
            client_count: GaugeShare::new(&account.load, |it| &it.mqtt.clients),
            unserved: GaugeShare::new(&account.load, |it| &it.mqtt.unserved_shards),
            presence: Presence::Unknown,
            store: 0,
            by_id: HashMap::default(),
            by_cid: BTreeMap::new(),
            sessions: 0,
            fetchers: BTreeSet::new(),
            arrivals: Vec::new(),
            entries: VecDeque::new(),
            bytes: 0,
            prompt: VecDeque::new(),
            last_number: 0,
            round: Round::default(),
            clock: LinkClock::default(),
        }
    }

    /// Returns the connection that has had the client id.
    pub(super) fn enrol(&mut self, id: Arc<str>, (slot, cid): (ConnSlot, u64), now: u64) -> Option<ConnSlot> {
        self.by_cid.insert(cid, slot);
        self.arrivals.push((id.clone(), now));
        self.by_id.insert(id, slot)
    }

    pub(super) fn forget(&mut self, id: &str, (slot, cid): (ConnSlot, u64)) {
        self.by_cid.remove(&cid);
        self.fetchers.remove(&slot);
        if self.find(id) == Some(slot) {
            self.by_id.remove(id);
        }
    }

    pub(super) fn find(&self, id: &str) -> Option<ConnSlot> {
        self.by_id.get(id).copied()
    }

    pub(super) fn is_late(&self, now: u64) -> bool {
        self.clock.waits_since.is_some_and(|since| now >= since + LATE_NS)
    }

    /// Whether suspending clients has not been enough: each further one would add something.
    pub(super) fn is_choked(&self, now: u64) -> bool {
        self.bytes > 2 * LINK_BYTES_MAX && self.is_late(now)
    }

    pub(super) fn update_gauges(&mut self, now: u64) {
        self.client_count.set(self.by_cid.len());
        self.unserved.set((self.is_late(now) || self.lacks_store()).into());
    }

    pub(super) fn may_have_store(&self) -> bool {
        !matches!(self.presence, Presence::Absent { is_fault: false, .. })
    }

    pub(super) fn lacks_store(&self) -> bool {
        matches!(self.presence, Presence::Absent { is_fault: true, .. })
    }

    pub(super) fn has_entries(&self) -> bool {
        !self.entries.is_empty() || !self.prompt.is_empty()
    }

    /// That of the next operation.
    pub(super) fn next_number(&self) -> u64 {
        self.last_number + 1
    }

    pub(super) fn push(&mut self, mut entry: Entry) {
        self.last_number += 1;
        entry.operation.number = self.last_number;
        self.bytes += entry.bytes;
        self.entries.push_back(entry);
    }

    /// The oldest entry, if `is_wanted` accepts it and whether it has been sent.
    fn pop_if(&mut self, is_wanted: impl FnOnce(&Entry, bool) -> bool) -> Option<Entry> {
        let is_sent = self.round.sent > 0;
        self.entries.front().filter(|entry| is_wanted(entry, is_sent))?;
        let entry = self.entries.pop_front()?;
        self.bytes -= entry.bytes;
        if is_sent {
            (self.round.sent, self.round.sent_bytes) = (self.round.sent - 1, self.round.sent_bytes - entry.bytes);
        }
        Some(entry)
    }

    /// An entry whose turn has come without a word of the store.
    pub(super) fn pop_local(&mut self) -> Option<Entry> {
        self.prompt.pop_front().or_else(|| self.pop_if(|entry, _| entry.is_local))
    }

    /// The entry that the next answer is for. Comes after [`Link::pop_local`].
    pub(super) fn pop_sent(&mut self) -> Option<Entry> {
        self.pop_if(|_, is_sent| is_sent)
    }

    pub(super) fn pop_any(&mut self) -> Option<Entry> {
        self.pop_if(|_, _| true)
    }

    pub(super) fn has_sent(&self) -> bool {
        self.round.sent > 0
    }

    /// Lets the clients with clean sessions go on that wait for their discards. Returns them.
    pub(super) fn owe_discards(&mut self) -> Vec<(ConnSlot, u64)> {
        let waits = |entry: &&mut Entry| {
            matches!((&entry.then, &entry.operation.action), (Then::Connack, Some(Action::Discard(_))))
        };
        let owe = |entry: &mut Entry| {
            entry.then = Then::Owed;
            (entry.slot, entry.operation.cid)
        };
        self.entries.iter_mut().filter(waits).map(owe).collect()
    }

    pub(super) fn begin_round(&mut self, attachments: Vec<Attachment>) {
        self.round = Round { number: self.round.number + 1, attachments, ..Round::default() };
    }

    /// The pieces of the next frame, if there is something to tell or `is_ping`.
    pub(super) fn next_frame(&mut self, (now, calendar): (u64, Time), is_ping: bool) -> Option<SmallVec<[Vec<u8>; 1]>> {
        let round = &mut self.round;
        let attachments = round.attachments.split_off(round.attachments.len().saturating_sub(FRAME_BYTES / 32));
        let (mut operations, begin) = (Vec::new(), round.sent_bytes);
        while round.attachments.is_empty()
            && round.sent_bytes < WINDOW_BYTES.min(begin + FRAME_BYTES)
            && let Some(entry) = self.entries.get_mut(round.sent)
        {
            (round.sent, round.sent_bytes) = (round.sent + 1, round.sent_bytes + entry.bytes);
            let age_ns = (now - entry.made_at) as i64;
            match &mut entry.operation.action {
                Some(Action::Connect(connect)) => connect.login = Login { time: calendar - age_ns, age_ns },
                Some(Action::Discard(discard)) => discard.login = Login { time: calendar - age_ns, age_ns },
                _ => {}
            }
            operations.extend((!entry.is_local).then(|| entry.operation.clone()));
        }
        let is_ping = is_ping || !attachments.is_empty();
        if is_ping || !operations.is_empty() {
            self.clock.waits_since.get_or_insert(now);
        } else if round.heard_bytes < round.reported_bytes + REPORT_BYTES {
            return None;
        }
        (round.reported_bytes, self.clock.sent_at) = (round.heard_bytes, now);
        let oldest = self.entries.front().map_or(self.last_number + 1, |entry| entry.operation.number);
        let frame = ToStore { heard_bytes: round.heard_bytes, oldest, attachments, operations, is_ping };
        Some(round.pieces.cut(self.id, round.number, &frame))
    }
}

impl Local {
    /// Hands an entry of a client to its link. The client is suspended if it has too much there.
    pub(super) fn enqueue(&mut self, slot: ConnSlot, mut entry: Entry) {
        let (conn, mqtt) = (&mut self.conns[slot], &mut self.mqtt);
        let client = mqtt.clients.get_mut(&slot).expect("the connection has sent CONNECT");
        let link = mqtt.links.get_mut(&conn.account).expect("the client has logged in");
        (entry.slot, entry.operation.cid, entry.made_at) = (slot, conn.cid, self.now);
        entry.operation.session = client.session.map_or(0, |session| session.number);
        let (backlog, is_publish) = (&mut client.backlog, entry.is_publish());
        let is_prompt = entry.is_local && backlog.publishes == 0;
        backlog.bytes += entry.bytes;
        backlog.completions += usize::from(entry.is_completion());
        backlog.publishes += usize::from(is_publish);
        // A client with a clean session is not held up by the fetches and discards that wait for a majority.
        let is_too_much = backlog.bytes > CLIENT_BYTES_MAX || link.bytes > LINK_BYTES_MAX && is_publish && !is_prompt;
        if is_too_much && !std::mem::replace(&mut backlog.is_suspended, true) {
            conn.stops.add(Stop::Service);
            self.counters.stalled_clients += 1;
        }
        if is_prompt {
            link.prompt.push_back(entry)
        } else {
            link.push(entry)
        }
        mqtt.active.insert(conn.account);
    }

    /// An entry has left its link. Returns whether its client is still there.
    pub(super) fn dequeued(&mut self, entry: &Entry) -> bool {
        let is_there = self.has(entry.slot, entry.operation.cid);
        let Some(client) = self.mqtt.clients.get_mut(&entry.slot).filter(|_| is_there) else { return false };
        let backlog = &mut client.backlog;
        backlog.bytes -= entry.bytes;
        backlog.completions -= usize::from(entry.is_completion());
        backlog.publishes -= usize::from(entry.is_publish());
        if backlog.bytes <= CLIENT_BYTES_MAX / 2 && std::mem::take(&mut backlog.is_suspended) {
            self.resume(entry.slot, Stop::Service);
        }
        true
    }
}
