//! What is in memory of the sessions: their queues, the index of their filters, and their timers.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use foldhash::fast::RandomState;
use prost::Message;

use super::queue::Queue;
use super::records::{Receivers, SessionRecord};
use crate::base::clock::{Clock, Tick};
use crate::base::subject::{Index, has_wildcard, tokens};
use crate::wire::mqtt::link::{self, FOREVER_S, Filter};
use crate::wire::mqtt::topic::{Patterns, hides_dollar};

const SECOND_NS: i64 = 1_000_000_000;
/// What a session, a filter and a message take in memory with their records, beside their texts; a place in a queue; a packet id.
const SESSION_BYTES: usize = 500;
const FILTER_BYTES: usize = 300;
const MESSAGE_BYTES: usize = 200;
const QUEUED_BYTES: usize = 32;
const UNRELEASED_BYTES: usize = 150;
/// Each further level of a filter with a wildcard is a node of the index, unless another filter begins alike.
const LEVEL_BYTES: usize = 128;

#[derive(Debug)]
pub(super) struct Session {
    client_id: Box<str>,
    /// Its last connection: link and cid.
    pub(super) owner: (u64, u64),
    pub(super) is_connected: bool,
    /// Its link has named it in the present round.
    pub(super) is_attached: bool,
    /// It is among those of its link that may have something to send.
    pub(super) is_ready: bool,
    pub(super) window: u32,
    queued_max: u32,
    pub(super) queue: Queue,
    /// When its will is due, or it expires.
    due: Option<Tick>,
    /// About what it takes without its filters and its queue.
    bytes: u32,
}

/// A filter with a QoS above 0, in the index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Target {
    session: u32,
    qos: u8,
    no_local: bool,
    hides_dollar: bool,
    /// Tells the filters of a session apart that share a pattern; for a shared one it is the hash of its queue group.
    filter: u64,
    is_shared: bool,
}

/// Who is to get a message.
#[derive(Debug, Default)]
pub(super) struct Audience {
    pub(super) receivers: Receivers,
    pub(super) groups: Vec<u64>,
    /// Sessions whose queues are full.
    pub(super) overflowing: Vec<u32>,
}

#[derive(Debug, Default)]
pub(super) struct Sessions {
    by_number: BTreeMap<u32, Session>,
    by_client_id: HashMap<Box<str>, u32, RandomState>,
    filters: Index<Target>,
    /// For each message, in how many queues it is, and its stamp.
    references: HashMap<u64, (u32, u32), RandomState>,
    /// Messages that are in none any more.
    pub(super) unwanted: Vec<u64>,
    /// Sessions whose progress is not recorded.
    pub(super) advanced: BTreeSet<u32>,
    timers: BTreeSet<(Tick, u32)>,
    /// Of sessions and filters with their records; of the levels of those filters; how many places the queues have together.
    bytes: usize,
    level_bytes: usize,
    queued: usize,
    /// The packet ids that they have not released.
    pub(super) unreleased: usize,
    /// Counts the choices among the members of shared subscriptions.
    rotation: usize,
}

impl Session {
    pub(super) fn new(record: &SessionRecord, queue: Queue) -> Self {
        Self {
            client_id: record.client_id.as_str().into(),
            owner: (record.link, record.cid),
            is_connected: record.disconnected_at.is_none(),
            is_attached: false,
            is_ready: false,
            window: record.window,
            queued_max: record.queued_max,
            queue,
            due: None,
            bytes: (SESSION_BYTES + 2 * record.client_id.len() + record.encoded_len()) as u32,
        }
    }

    pub(super) fn client_id(&self) -> &str {
        &self.client_id
    }

    fn is_full(&self) -> bool {
        self.queue.len() >= self.queued_max as usize
    }
}

impl Sessions {
    pub(super) fn get(&self, number: u32) -> Option<&Session> {
        self.by_number.get(&number)
    }

    pub(super) fn get_mut(&mut self, number: u32) -> Option<&mut Session> {
        self.by_number.get_mut(&number)
    }

    pub(super) fn find(&self, client_id: &str) -> Option<u32> {
        self.by_client_id.get(client_id).copied()
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
            + self.level_bytes
            + self.references.len() * MESSAGE_BYTES
            + self.queued * QUEUED_BYTES
            + self.unreleased * UNRELEASED_BYTES
    }

    /// The part of that which stands for records of sessions and filters.
    pub(super) fn record_bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn len(&self) -> usize {
        self.by_number.len()
    }

    /// The length of all queues together.
    pub(super) fn queued(&self) -> usize {
        self.queued
    }

    /// A number for a new session; never zero.
    pub(super) fn free_number(&self) -> u32 {
        let next = self.by_number.last_key_value().map_or(Some(1), |(last, _)| last.checked_add(1));
        next.or_else(|| (1..).find(|number| !self.by_number.contains_key(number))).expect("they do not fill the memory")
    }

    pub(super) fn insert(&mut self, number: u32, session: Session) {
        self.bytes += session.bytes as usize;
        self.by_client_id.insert(session.client_id.clone(), number);
        self.by_number.insert(number, session);
    }

    /// A session has another connection.
    pub(super) fn reconnect(&mut self, number: u32, record: &SessionRecord) {
        self.set_timer(number, None);
        let session = self.by_number.get_mut(&number).expect("the caller has found it");
        self.bytes -= session.bytes as usize;
        *session = Session::new(record, std::mem::take(&mut session.queue));
        self.bytes += session.bytes as usize;
    }

    /// Its filters have been taken out of the index.
    pub(super) fn remove(&mut self, number: u32) {
        self.set_timer(number, None);
        let Some(session) = self.by_number.remove(&number) else { return };
        self.bytes -= session.bytes as usize;
        self.by_client_id.remove(&session.client_id);
        self.advanced.remove(&number);
        session.queue.seqs().for_each(|seq| self.release(seq));
    }

    /// Adds a filter to the index, or takes it out.
    pub(super) fn index(&mut self, session: u32, text: &str, filter: &Filter, is_added: bool) {
        let bytes = FILTER_BYTES + 2 * text.len();
        self.bytes = if is_added { self.bytes + bytes } else { self.bytes - bytes };
        let Some(patterns) = Patterns::of(text).filter(|_| filter.qos > 0) else { return };
        let bytes = level_bytes(&patterns);
        self.level_bytes = if is_added { self.level_bytes + bytes } else { self.level_bytes - bytes };
        let (qos, is_shared) = (filter.qos.min(2) as u8, patterns.queue.is_some());
        let (no_local, filter) = (filter.no_local, link::hash(patterns.queue.as_deref().unwrap_or(text.as_bytes())));
        for pattern in patterns.each() {
            let target = Target { session, qos, no_local, hides_dollar: hides_dollar(pattern), filter, is_shared };
            if is_added {
                self.filters.insert(pattern, None, target);
            } else {
                self.filters.remove(pattern, None, target);
            }
        }
    }

    /// Who is to get a message of the session `from`. Each gets one copy, at the highest QoS of its filters.
    pub(super) fn audience(&mut self, subject: &[u8], qos: u8, from: u32) -> Audience {
        let (mut audience, mut chosen, mut shared) = (Audience::default(), Vec::new(), Vec::new());
        if qos == 0 || self.filters.is_empty() {
            return audience;
        }
        self.filters.visit(subject, |target| {
            if !(target.no_local && target.session == from || target.hides_dollar && subject.starts_with(b"$")) {
                if target.is_shared { &mut shared } else { &mut chosen }.push(target);
            }
        });
        shared.sort_unstable_by_key(|target| (target.filter, target.session));
        self.rotation = self.rotation.wrapping_add(1);
        for members in shared.chunk_by(|one, next| one.filter == next.filter) {
            let (before, behind) = members.split_at(self.rotation % members.len());
            let load =
                |member: &&Target| self.get(member.session).map(|it| (it.is_full(), !it.is_connected, it.queue.len()));
            chosen.extend(behind.iter().chain(before).min_by_key(load));
            audience.groups.push(members[0].filter);
        }
        chosen.sort_unstable_by_key(|target| (target.session, std::cmp::Reverse(target.qos)));
        chosen.dedup_by_key(|target| target.session);
        for target in chosen {
            match target.qos.min(qos) {
                _ if self.get(target.session).is_none_or(Session::is_full) => &mut audience.overflowing,
                1 => &mut audience.receivers.at_least_once,
                _ => &mut audience.receivers.exactly_once,
            }
            .push(target.session);
        }
        audience
    }

    /// Puts a message into the queues of its receivers.
    pub(super) fn enqueue(&mut self, seq: u64, receivers: &Receivers) {
        let takes =
            |(number, qos): &(u32, u8)| self.by_number.get_mut(number).is_some_and(|it| it.queue.push(seq, *qos));
        match receivers.each().filter(takes).count() {
            0 => self.unwanted.push(seq),
            count => {
                self.references.insert(seq, (count as u32, receivers.stamp));
                self.queued += count;
            }
        }
    }

    /// That of the `nth` message of a session, while it is in its queue.
    pub(super) fn stamp_of(&self, session: u32, nth: u64) -> Option<u32> {
        self.references.get(&self.get(session)?.queue.seq_of(nth)?).map(|(_, stamp)| *stamp)
    }

    /// Takes the completed messages from the front of a queue, and has its progress recorded.
    pub(super) fn advance(&mut self, number: u32) {
        while let Some(seq) = self.get_mut(number).and_then(|session| session.queue.pop_completed()) {
            self.release(seq);
        }
        self.advanced.insert(number);
    }

    /// A message has left a queue.
    fn release(&mut self, seq: u64) {
        let (count, _) = self.references.get_mut(&seq).expect("it was in a queue");
        (*count, self.queued) = (*count - 1, self.queued - 1);
        if *count == 0 {
            self.references.remove(&seq);
            self.unwanted.push(seq);
        }
    }

    /// Sets the timer of a session by its record.
    pub(super) fn schedule(&mut self, now: &Clock, number: u32, record: &SessionRecord) {
        let seconds = record.will.as_ref().map_or(FOREVER_S, |_| record.will_delay_s).min(record.expiry_s);
        let due = record
            .disconnected_at
            .filter(|_| seconds != FOREVER_S)
            .map(|at| at.saturating_add(i64::from(seconds) * SECOND_NS));
        self.set_timer(
            number,
            due.map(|due| now.tick() + due.saturating_sub(now.time()).clamp(0, i64::from(seconds) * SECOND_NS)),
        );
    }

    pub(super) fn set_timer(&mut self, number: u32, due: Option<Tick>) {
        let Some(session) = self.by_number.get_mut(&number) else { return };
        if let Some(former) = std::mem::replace(&mut session.due, due) {
            self.timers.remove(&(former, number));
        }
        self.timers.extend(due.map(|due| (due, number)));
    }

    pub(super) fn deadline(&self) -> Option<Tick> {
        self.timers.first().map(|(due, _)| *due)
    }

    /// A session whose timer is due. It has to be set anew.
    pub(super) fn first_due(&self, now: Tick) -> Option<u32> {
        self.timers.first().filter(|(due, _)| *due <= now).map(|(_, number)| *number)
    }
}

/// What the index takes for the depth of a filter. [`FILTER_BYTES`] has one level and a wildcard.
pub(super) fn level_bytes(patterns: &Patterns) -> usize {
    let pattern = patterns.each()[0];
    if has_wildcard(pattern) { tokens(pattern).skip(2).count() * LEVEL_BYTES } else { 0 }
}
