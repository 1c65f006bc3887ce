//! What is known of a group from outside, and the checks of all that replicas and answers add to it.

use std::collections::{BTreeMap, BTreeSet};

use super::MS;
use super::roster::Roster;
use crate::storage::consumer::progress::Progress;
use crate::storage::log::{Message, StreamId, Time};
use crate::storage::replication::GroupId;
use crate::storage::store::{EntryId, Store};
use crate::storage::stream::{Config, Discard, Durability, Marker, Retention};

pub(super) const SUBJECTS: [&[u8]; 5] = [b"s.0", b"s.1", b"s.2", b"s.3", b"s.4"];
/// Comes before the serial number in each payload and value.
const TAG: &[u8] = b"@tag";
/// Longer than any simulation.
const FOR_EVER: i64 = 1_000_000 * MS;

/// What a group is used for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// Messages go only when that is asked for.
    Plain,
    /// Each subject is a key with a few versions, and is never deleted.
    Keys,
    /// Messages go when they are acknowledged.
    Queue,
    /// Any limits, which change.
    Limited,
}

/// A message that a leader has taken, whether or not it was committed.
#[derive(Clone, Copy, Debug)]
pub(super) struct Taken {
    pub(super) seq: u64,
    pub(super) subject: &'static [u8],
    pub(super) bytes: usize,
}

#[derive(Debug, Default)]
pub(super) struct ConsumerHistory {
    pub(super) start: u64,
    pub(super) filter: Option<&'static [u8]>,
    pub(super) is_created: bool,
    pub(super) may_be_deleted: bool,
    pub(super) is_deleted: bool,
    pub(super) deliveries: BTreeSet<u64>,
    pub(super) acks: BTreeSet<u64>,
    /// Each with the term in which it was confirmed.
    pub(super) confirmed: BTreeMap<u64, u64>,
}

/// What all replicas have in common when they have applied the same entry.
#[derive(Debug, PartialEq, Eq)]
struct State {
    numbers: (u64, u64, u64, Option<Time>),
    gaps: Vec<u64>,
    config: Config,
    meta: Vec<u8>,
    consumers: Vec<(Vec<u8>, Progress)>,
    values: Vec<(Vec<u8>, Vec<u8>)>,
}

/// Bytes, and messages by subject. They are known only while no account is owed.
type Accounts = (u64, [u64; SUBJECTS.len()]);

pub(super) struct History {
    pub(super) id: GroupId,
    pub(super) kind: Kind,
    pub(super) config: Config,
    pub(super) compresses: bool,
    pub(super) roster: Roster,
    pub(super) is_deleted: bool,
    /// The members that have lost entries, each until it has applied this index.
    pub(super) forgetful: BTreeMap<usize, u64>,
    /// So many members of a group in memory have restarted that nothing is promised.
    pub(super) is_void: bool,

    leaders: BTreeMap<u64, usize>,
    /// The terms of the entries that were applied anywhere.
    terms: BTreeMap<u64, u64>,
    states: BTreeMap<EntryId, (usize, State, Option<Accounts>)>,
    /// By serial number.
    pub(super) taken: BTreeMap<u64, Taken>,
    /// The serial numbers of the messages that were acknowledged or read.
    pub(super) messages: BTreeMap<u64, u64>,
    pub(super) ids: Vec<u128>,
    pub(super) acknowledged_ids: BTreeMap<u128, u64>,
    /// Messages that somebody has tried to remove: singly, and by subject below a number.
    pub(super) removals: BTreeSet<u64>,
    pub(super) purges: Vec<(Option<&'static [u8]>, u64)>,
    /// Messages whose removal was confirmed, and the serial numbers of those that were erased.
    pub(super) removed: BTreeSet<u64>,
    pub(super) erased: BTreeSet<u64>,
    /// The highest that any answer has shown: last number, versions of keys, serial numbers of values.
    pub(super) last_seq: u64,
    pub(super) versions: [u64; SUBJECTS.len()],
    pub(super) values: [u64; SUBJECTS.len()],
    /// The versions that a conditional update has replaced.
    pub(super) replaced: BTreeSet<(usize, u64)>,
    /// By the serial number that each has as its protocol's record.
    pub(super) consumers: BTreeMap<u64, ConsumerHistory>,
    /// When the latest write that was acknowledged had come.
    pub(super) written_at: Time,
}

pub(super) fn tag(serial: u64) -> Vec<u8> {
    [TAG, &serial.to_le_bytes()].concat()
}

/// The serial numbers of all tags in some bytes.
pub(super) fn serials_in(bytes: &[u8]) -> impl Iterator<Item = u64> {
    let behind = memchr::memmem::find_iter(bytes, TAG).map(|at| &bytes[at + TAG.len()..]);
    behind.filter_map(|behind| behind.first_chunk().copied().map(u64::from_le_bytes))
}

pub(super) fn serial_of(bytes: &[u8]) -> Option<u64> {
    bytes.strip_prefix(TAG)?.first_chunk().copied().map(u64::from_le_bytes)
}

/// It has the tag at both ends, as a message in pieces may be cut in one. One in four cannot be compressed.
pub(super) fn payload(serial: u64, bytes: usize) -> Vec<u8> {
    let tag = tag(serial);
    let mut payload = vec![serial as u8; bytes + 2 * tag.len()];
    if serial.is_multiple_of(4) {
        fastrand::Rng::with_seed(serial).fill(&mut payload[tag.len()..][..bytes.min(20_000)]);
    }
    payload[..tag.len()].copy_from_slice(&tag);
    payload[tag.len() + bytes..].copy_from_slice(&tag);
    payload
}

/// Limits of all kinds, for a stream that is otherwise like `base`.
pub(super) fn any_limits(rng: &mut fastrand::Rng, base: &Config) -> Config {
    let mut some = |range: std::ops::Range<u64>| (rng.u8(..3) == 0).then(|| rng.u64(range));
    let (max_messages, max_bytes, max_age) = (some(1..100), some(1_000..800_000), some(20..3_000));
    let (max_per_subject, marker) = (some(1..90), some(20..1_000));
    let discard = if rng.u8(..3) == 0 { Discard::New } else { Discard::Old };
    let marker = marker.map(|ms| Marker {
        headers: "NATS/1.0\r\nMarker: 1\r\n\r\n".to_owned(),
        lifetime: ms as i64 * MS,
        not_after: vec!["Marker: 1".to_owned()],
    });
    Config {
        max_messages,
        max_bytes,
        max_age: max_age.map(|ms| ms as i64 * MS),
        max_per_subject,
        discard,
        discard_new_per_subject: discard == Discard::New && max_per_subject.is_some() && rng.bool(),
        keep_newest: rng.bool(),
        retention: if base.retention == Retention::WorkQueue {
            Retention::WorkQueue
        } else {
            [Retention::Limits, Retention::Limits, Retention::Interest][rng.usize(..3)]
        },
        allow_expiry: true,
        marker: marker.map(Box::new),
        ..base.clone()
    }
}

impl History {
    pub(super) fn new(rng: &mut fastrand::Rng, number: u64, servers: usize) -> Self {
        let kind = [Kind::Plain, Kind::Keys, Kind::Queue, Kind::Limited, Kind::Limited][rng.usize(..5)];
        let base = Config {
            durability: if rng.u8(..5) == 0 { Durability::Memory } else { Durability::Flushed },
            first_seq: if rng.u8(..8) == 0 { rng.u64(2..1_000_000) } else { 0 },
            duplicate_window: if rng.u8(..4) == 0 { rng.i64(0..2_000) * MS } else { FOR_EVER },
            ..Config::default()
        };
        let retention = if rng.bool() { Retention::WorkQueue } else { Retention::Interest };
        let config = match kind {
            Kind::Plain => base,
            Kind::Keys => Config { max_per_subject: Some(rng.u64(1..4)), ..base },
            Kind::Queue => Config { retention, ..base },
            Kind::Limited if rng.u8(..4) == 0 => any_limits(rng, &Config { retention, ..base }),
            Kind::Limited => any_limits(rng, &base),
        };
        let mut members = Vec::from_iter(0..servers);
        rng.shuffle(&mut members);
        members.truncate([2, 3, 3, 3, 4, 5, 5][rng.usize(..7)]);
        Self {
            id: GroupId { place: rng.u64(..), number },
            kind,
            config,
            compresses: rng.bool(),
            roster: Roster::new(members),
            is_deleted: false,
            forgetful: BTreeMap::new(),
            is_void: false,
            leaders: BTreeMap::new(),
            terms: BTreeMap::new(),
            states: BTreeMap::new(),
            taken: BTreeMap::new(),
            messages: BTreeMap::new(),
            ids: Vec::new(),
            acknowledged_ids: BTreeMap::new(),
            removals: BTreeSet::new(),
            purges: Vec::new(),
            removed: BTreeSet::new(),
            erased: BTreeSet::new(),
            last_seq: 0,
            versions: [0; _],
            values: [0; _],
            replaced: BTreeSet::new(),
            consumers: BTreeMap::new(),
            written_at: Time::MIN,
        }
    }

    /// Fails unless a promise holds, or nothing is promised.
    #[track_caller]
    pub(super) fn require(&self, holds: bool, otherwise: std::fmt::Arguments<'_>) {
        assert!(holds || self.is_void, "group {}: {otherwise}", self.id.number);
    }

    pub(super) fn remembers_ids(&self) -> bool {
        self.config.duplicate_window == FOR_EVER
    }

    /// The highest index that was applied anywhere.
    pub(super) fn applied(&self) -> u64 {
        self.terms.last_key_value().map_or(0, |(index, _)| *index)
    }

    pub(super) fn terms_led(&self) -> usize {
        self.leaders.len()
    }

    /// Whether each committed entry is still somewhere if this server loses its own.
    pub(super) fn can_spare(&self, server: usize) -> bool {
        let others = self.forgetful.keys().filter(|other| **other != server).count();
        !self.roster.members.contains(&server) || (others + 1) * 2 <= self.roster.fewest
    }

    pub(super) fn note_loss(&mut self, server: usize) {
        if self.roster.members.contains(&server) {
            self.is_void |= !self.can_spare(server);
            self.forgetful.insert(server, self.applied() + 1);
        }
    }

    pub(super) fn note_leader(&mut self, term: u64, server: usize) {
        let known = *self.leaders.entry(term).or_insert(server);
        assert!(known == server, "group {}: two leaders in term {term}: {known} and {server}", self.id.number);
    }

    /// Compares a replica with those that have applied the same entry.
    pub(super) fn note_state(&mut self, server: usize, store: &Store, of: StreamId) {
        let (replica, stream) = store.replica(of).zip(store.stream(of)).expect("the replica is there");
        let (id, group) = (replica.applied(), self.id.number);
        let term = *self.terms.entry(id.index).or_insert(id.term);
        self.require(term == id.term, format_args!("server {server} has applied {id:?}, and another term {term}"));
        let consumers = store.committed_consumers(of).map(|(meta, consumer)| {
            // Replicas forget the messages that have gone at different times, which raises the floor.
            let mut progress = Progress { ack_floor: Default::default(), ..consumer.how_far() };
            progress.pending.retain(|pending| stream.is_live(pending.seq));
            progress.exhausted.retain(|seq| stream.is_live(*seq));
            (meta.to_vec(), progress)
        });
        let state = State {
            numbers: (stream.first_seq(), stream.last_seq(), stream.messages(), stream.last_time()),
            gaps: stream.gaps().collect(),
            config: stream.config().clone(),
            meta: if replica.is_leading() { Vec::new() } else { store.stream_meta(of).unwrap_or_default().to_vec() },
            consumers: consumers.collect(),
            values: store.committed_values(of).map(|(key, value)| (key.to_vec(), value.to_vec())).collect(),
        };
        let counts = SUBJECTS.map(|subject| stream.count_matching(subject, 0));
        // A replica that is filled by a transfer may have been the last one with a message that has gone.
        let is_settled = !counts.contains(&None) && stream.lost() == 0 && !stream.counts_lost_bytes();
        let accounts = is_settled.then(|| (stream.bytes(), counts.map(Option::unwrap_or_default)));
        let Some((other, known, known_accounts)) = self.states.get_mut(&id) else {
            self.states.insert(id, (server, state, accounts));
            return;
        };
        // A leader's record for the protocol runs ahead.
        if known.meta.is_empty() {
            known.meta.clone_from(&state.meta);
        }
        let state = State { meta: if state.meta.is_empty() { known.meta.clone() } else { state.meta }, ..state };
        assert!(state == *known, "group {group} differs at {id:?}:\n{server}: {state:?}\n{other}: {known:?}");
        if let Some(accounts) = accounts {
            let known = *known_accounts.get_or_insert(accounts);
            assert!(accounts == known, "group {group} at {id:?}: server {server} counts {accounts:?}, not {known:?}");
        }
    }

    /// A message is known to be committed.
    pub(super) fn note_number(&mut self, seq: u64, serial: u64) {
        let known = *self.messages.entry(seq).or_insert(serial);
        self.require(known == serial, format_args!("message {seq} has two payloads: {known} and {serial}"));
    }

    /// A replica has handed out a message. Markers have no payload, and serial number zero.
    pub(super) fn note_message(&mut self, message: &Message<'_>) {
        let serial = serial_of(message.payload).unwrap_or(0);
        let is_sound = self.taken.get(&serial).map_or(message.payload.is_empty(), |taken| {
            (message.seq, message.subject) == (taken.seq, taken.subject)
                && message.payload == payload(serial, taken.bytes)
        });
        assert!(is_sound, "group {}: message {} was never published so", self.id.number, message.seq);
        self.note_number(message.seq, serial);
    }

    /// Whether anything that has happened is a reason for a message to be gone.
    fn may_be_gone(&self, seq: u64, subject: &[u8]) -> bool {
        let is_purged = |(filter, below): &(Option<&[u8]>, u64)| seq < *below && filter.is_none_or(|it| it == subject);
        let is_consumed = match self.config.retention {
            Retention::Limits => false,
            Retention::WorkQueue => self.consumers.values().any(|consumer| consumer.acks.contains(&seq)),
            Retention::Interest => self.consumers.values().all(|consumer| {
                let wants = consumer.start <= seq && consumer.filter.is_none_or(|filter| filter == subject);
                !wants || !consumer.is_created || consumer.may_be_deleted || consumer.acks.contains(&seq)
            }),
        };
        let is_replaced = |taken: &Taken| taken.subject == subject && taken.seq > seq;
        self.kind == Kind::Limited
            || self.kind == Kind::Keys && self.taken.values().any(is_replaced)
            || is_consumed
            || self.removals.contains(&seq)
            || self.purges.iter().any(is_purged)
    }

    /// Holds a replica that has applied everything against all that was answered.
    pub(super) fn check_promises(&self, server: usize, store: &Store, of: StreamId) {
        let stream = store.stream(of).expect("the replica is there");
        let require = |holds, otherwise: std::fmt::Arguments<'_>| {
            self.require(holds, format_args!("server {server}: {otherwise}"));
        };
        require(stream.last_seq() >= self.last_seq, format_args!("message {} is lost", self.last_seq));
        for (seq, taken) in self.messages.iter().filter_map(|(seq, serial)| Some((*seq, self.taken.get(serial)?))) {
            require(stream.is_live(seq) || self.may_be_gone(seq, taken.subject), format_args!("message {seq} is lost"));
        }
        let back = self.removed.iter().find(|seq| stream.is_live(**seq));
        require(back.is_none(), format_args!("{back:?} is back"));
        for (key, floor) in SUBJECTS.iter().zip(self.values) {
            let serial = store.committed_value(of, key).and_then(serial_of).unwrap_or(0);
            require(serial >= floor, format_args!("value {floor} is lost"));
        }
        for (serial, known) in &self.consumers {
            let Some((_, consumer)) = store.committed_consumers(of).find(|(meta, _)| serial_of(meta) == Some(*serial))
            else {
                require(!known.is_created || known.may_be_deleted, format_args!("consumer {serial} is lost"));
                continue;
            };
            require(!known.is_deleted, format_args!("consumer {serial} is back"));
            let open = known.confirmed.keys().find(|seq| stream.is_live(**seq) && !consumer.is_done_with(**seq));
            require(open.is_none(), format_args!("consumer {serial} has lost the ack of {open:?}"));
            let taken = self.messages.values().filter_map(|serial| self.taken.get(serial));
            let mut wanted = taken.filter(|it| it.seq >= known.start && known.filter.is_none_or(|s| s == it.subject));
            let is_skipped = |seq| stream.is_live(seq) && consumer.is_done_with(seq) && !known.acks.contains(&seq);
            let skipped = wanted.find(|taken| is_skipped(taken.seq));
            require(skipped.is_none(), format_args!("consumer {serial} has skipped {skipped:?}"));
        }
    }
}
