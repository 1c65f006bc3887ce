//! What clients ask of a leader, and what its answers have to be.

use std::collections::VecDeque;
use std::num::NonZeroU32;

use super::MS;
use super::history::{ConsumerHistory, History, Kind, SUBJECTS, Taken, any_limits, payload, serial_of, tag};
use super::server::{Delivered, Protocol};
use super::world::Shared;
use crate::base::clock::{Clock, Time};
use crate::storage::consumer::{self, Origin, Reply};
use crate::storage::log::{Pending, StreamId, Urgency};
use crate::storage::store::{ConsumerKey, Messages, Store, Values};
use crate::storage::stream::{Checks, Inbound, NEVER, Purge, RefusalReason, Retention, Rollup, SubjectSeq};

const CONSUMERS_MAX: usize = 3;

/// What a client wants.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Ask {
    Anything,
    /// A change that no limit refuses.
    Write,
    Publish,
    /// As another server does, which cannot be slowed down.
    PublishRegardless,
    Read,
    PurgeAll,
    /// A consumer with a configuration of so many bytes.
    Consumer(usize),
    /// One consumer less, if there are more than so many.
    ConsumersAtMost(usize),
}

/// What a server keeps of a group while it leads.
pub(super) struct Tenure {
    pub(super) of: StreamId,
    pub(super) term: u64,
    pub(super) is_yielding: bool,
    pub(super) misses_member: bool,
    /// With the time of its request.
    answers: VecDeque<(Pending, Time, Answer)>,
    unacknowledged: Vec<(ConsumerKey, u64)>,
    /// One that has to be asked for again.
    purge: Option<Purge<'static>>,
}

/// What a leader is going to tell. A `floor` is what other answers had shown when the request came.
#[derive(Debug)]
enum Answer {
    Stored { serials: Vec<u64>, id: Option<u128> },
    Duplicate { id: u128, seq: u64 },
    Updated { key: usize, expected: u64, seq: u64 },
    Version { key: usize, floor: u64, seq: u64 },
    LastSeq { floor: u64, seq: u64 },
    Put { key: usize, serial: u64 },
    Value { key: usize, floor: u64, serial: u64 },
    Removed { seq: u64, is_erased: bool },
    Created { consumer: u64 },
    Deleted { consumer: u64 },
    Acked { consumer: u64, seq: u64 },
}

/// A leader during a turn.
pub(super) struct Leader<'a> {
    pub(super) clock: &'a Clock,
    pub(super) store: &'a mut Store,
    pub(super) protocol: &'a mut Protocol,
    pub(super) tenure: &'a mut Tenure,
    pub(super) history: &'a mut History,
    pub(super) shared: &'a mut Shared,
}

impl Tenure {
    pub(super) fn new(of: StreamId, term: u64) -> Self {
        Self {
            of,
            term,
            is_yielding: false,
            misses_member: false,
            answers: VecDeque::new(),
            unacknowledged: Vec::new(),
            purge: None,
        }
    }
}

impl Leader<'_> {
    pub(super) fn begin(&mut self) {
        for key in self.store.consumers(self.tenure.of).collect::<Vec<_>>() {
            self.join(key);
        }
    }

    pub(super) fn serve(&mut self, ask: Ask) {
        let of = self.tenure.of;
        let has_room = self.store.has_room() && self.store.has_room_in(of);
        if self.tenure.is_yielding || !has_room && !matches!(ask, Ask::PublishRegardless) {
            return;
        }
        let (key, removes) = (self.shared.rng.usize(..SUBJECTS.len()), self.history.kind != Kind::Keys);
        match (ask, self.shared.rng.u8(..100)) {
            (Ask::PurgeAll, _) => self.begin_purge(Purge::default()),
            (Ask::Publish | Ask::PublishRegardless, _) => self.publish(key),
            (Ask::Consumer(bytes), _) if self.store.has_room_for_consumer(of, bytes, 0) => self.create_consumer(bytes),
            (Ask::ConsumersAtMost(most), _) if self.store.consumers(of).count() > most => self.delete_consumer(),
            (Ask::Consumer(_) | Ask::ConsumersAtMost(_), _) => {}
            (Ask::Write, _) | (Ask::Anything, 0..4) => self.put(key),
            (Ask::Read, _) | (_, 4..14) => self.read(key),
            (_, 14..18) if self.has_few_consumers() => self.create_consumer(0),
            (_, 14..18) => {}
            (_, 18) => self.delete_consumer(),
            (_, 19..24) if removes => self.remove(),
            (_, 24) if removes => {
                let (rng, last) = (&mut self.shared.rng, self.store.draft(of).expect("it leads").last_seq());
                let (filter, below) = (rng.bool().then_some(SUBJECTS[key]), last.saturating_sub(rng.u64(..30)) + 1);
                let keep = if rng.bool() { rng.u64(..20) } else { 0 };
                self.begin_purge(Purge { filter, below: Some(below), keep });
            }
            (_, 25..27) if self.history.kind == Kind::Limited => {
                let config = any_limits(&mut self.shared.rng, &self.history.config);
                self.store.update_stream(self.clock, of, config, &tag(self.shared.serial())).expect("it leads");
            }
            (_, 27..32) => self.publish_batch(),
            (_, 32..70) if !removes => self.update_key(key),
            _ => self.publish(key),
        }
    }

    /// What a leader does in each turn. Returns whether it has to ask the store again.
    pub(super) fn go_on(&mut self) -> bool {
        while self.tenure.answers.front().is_some_and(|(after, ..)| self.store.is_committed(self.tenure.of, *after)) {
            let (_, asked_at, answer) = self.tenure.answers.pop_front().expect("it was looked at");
            self.check(asked_at, answer);
        }
        if self.tenure.is_yielding {
            return false;
        }
        for (key, seq) in std::mem::take(&mut self.tenure.unacknowledged) {
            match self.shared.rng.u8(..8) {
                _ if self.shared.is_calm => self.acknowledge(key, seq, true),
                0 => {}
                1..4 => self.tenure.unacknowledged.push((key, seq)),
                choice => self.acknowledge(key, seq, choice < 6),
            }
        }
        if let Some(purge) = self.tenure.purge
            && self.store.purge(self.clock, self.tenure.of, &purge) != Ok(None)
        {
            self.tenure.purge = None;
        }
        self.tenure.purge.is_some()
    }

    pub(super) fn delivered(&mut self, Delivered { key, seq, consumer_seq }: Delivered) {
        let Some(serial) = self.store.consumer_meta(key).and_then(serial_of) else { return };
        let known = self.history.consumers.get_mut(&serial).expect("it was created here");
        let is_new = known.deliveries.insert(consumer_seq);
        // A leader that was replaced does not know what its successors have confirmed.
        let is_final = known.confirmed.get(&seq).is_some_and(|term| *term <= self.tenure.term);
        self.history.require(is_new, format_args!("consumer {serial} has delivery {consumer_seq} twice"));
        self.history.require(!is_final, format_args!("consumer {serial} delivers {seq} after its confirmed ack"));
        self.tenure.unacknowledged.push((key, seq));
    }

    fn answer(&mut self, after: Pending, answer: Answer) {
        let after = self.store.confirmation(self.clock, self.tenure.of, after);
        self.tenure.answers.push_back((after, self.shared.now, answer));
    }

    /// The serial number and payload of a new message.
    fn compose(&mut self) -> (u64, Vec<u8>, usize) {
        let rng = &mut self.shared.rng;
        let bytes = match rng.u32(..self.shared.large_one_in) {
            0 => rng.usize(100_000..700_000),
            1..8 => rng.usize(..20_000),
            _ => rng.usize(..200),
        };
        let serial = self.shared.serial();
        (serial, payload(serial, bytes), bytes)
    }

    fn inbound<'a>(&mut self, key: usize, payload: &'a [u8]) -> Inbound<'a> {
        let (rng, subject) = (&mut self.shared.rng, SUBJECTS[key]);
        let config = self.store.draft(self.tenure.of).expect("it leads").config();
        let expires = if rng.u8(..8) == 0 { NEVER } else { self.clock.time() + rng.i64(1..1_500) * MS };
        Inbound {
            subject,
            payload,
            headers: if rng.u8(..4) == 0 { b"NATS/1.0\r\nA: b\r\n\r\n" } else { b"" },
            expires: (config.allow_expiry && rng.u8(..4) == 0).then_some(expires),
            unwanted: config.retention == Retention::Interest
                && !self.store.streams.has_interest(self.tenure.of, subject),
            ..Inbound::default()
        }
    }

    fn publish(&mut self, key: usize) {
        let (serial, payload, bytes) = self.compose();
        let mut message = self.inbound(key, &payload);
        let (rng, history) = (&mut self.shared.rng, &mut *self.history);
        message.id = match rng.u8(..8) {
            0 => history.ids.iter().rev().nth(rng.usize(..12)).copied(),
            1 => rng.choice(&history.ids).copied(),
            2..6 => Some(u128::from(serial) << 64),
            _ => None,
        };
        history.ids.extend(message.id);
        message.rollup = match rng.u8(..150) {
            0 if history.kind != Kind::Keys => Rollup::Stream,
            1..4 => Rollup::Subject,
            _ => Rollup::Nothing,
        };
        let mut values = Values::of(self.tenure.of);
        values.put(b"beside", Some(&serial.to_le_bytes()).map(|value| &value[..]).filter(|_| rng.bool()));
        let values = (rng.u8(..10) == 0).then_some(&values);
        let Ok(admitted) = self.store.append(self.clock, self.tenure.of, Messages::One(&message), values) else {
            return;
        };
        let seq = admitted.seq;
        if let Some(id) = message.id.filter(|_| admitted.duplicate) {
            return self.answer(admitted.after, Answer::Duplicate { id, seq });
        }
        if message.rollup != Rollup::Nothing {
            history.purges.push(((message.rollup == Rollup::Subject).then_some(SUBJECTS[key]), seq));
        }
        history.taken.insert(serial, Taken { seq, subject: SUBJECTS[key], bytes });
        let serials = if message.unwanted { Vec::new() } else { vec![serial] };
        self.answer(admitted.after, Answer::Stored { serials, id: message.id });
    }

    /// An atomic one, or a run.
    fn publish_batch(&mut self) {
        let count = self.shared.rng.usize(2..12);
        let parts = Vec::from_iter((0..count).map(|_| (self.shared.rng.usize(..SUBJECTS.len()), self.compose())));
        let messages = Vec::from_iter(parts.iter().map(|(key, (_, payload, _))| self.inbound(*key, payload)));
        let (of, first) = (self.tenure.of, self.store.draft(self.tenure.of).expect("it leads").last_seq() + 1);
        let stored = if count % 2 == 0 && messages.iter().all(|it| !it.unwanted && it.payload.len() < 1000) {
            self.store.append_run(self.clock, of, &mut Vec::from_iter(messages.iter().map(|it| it.record(0, 0))))
        } else {
            self.store.append(self.clock, of, Messages::Batch(&messages), None).ok().map(|it| (count, it.after))
        };
        let Some((count, after)) = stored else { return };
        let mut serials = Vec::new();
        for ((seq, (key, (serial, _, bytes))), message) in (first..).zip(&parts).zip(&messages[..count]) {
            self.history.taken.insert(*serial, Taken { seq, subject: SUBJECTS[*key], bytes: *bytes });
            serials.extend(Some(serial).filter(|_| !message.unwanted));
        }
        self.answer(after, Answer::Stored { serials, id: None });
    }

    /// Replaces the version of a key that clients know, or that the leader is about to have.
    fn update_key(&mut self, key: usize) {
        let (floor, (serial, payload, bytes)) = (self.history.versions[key], self.compose());
        let latest = self.store.last_on(self.tenure.of, SUBJECTS[key]).filter(|_| self.shared.rng.bool());
        let expected = latest.unwrap_or(floor);
        let last_subject_seq = Some(SubjectSeq { filter: SUBJECTS[key], seq: expected });
        let message =
            Inbound { checks: Checks { last_subject_seq, ..Checks::default() }, ..self.inbound(key, &payload) };
        match self.store.publish(self.clock, self.tenure.of, &message) {
            Ok(admitted) => {
                self.history.taken.insert(serial, Taken { seq: admitted.seq, subject: SUBJECTS[key], bytes });
                self.answer(admitted.after, Answer::Stored { serials: vec![serial], id: None });
                self.answer(admitted.after, Answer::Version { key, floor, seq: expected });
                self.answer(admitted.after, Answer::Updated { key, expected, seq: admitted.seq });
            }
            Err(refused) => {
                if let RefusalReason::LastSubjectSeq { last } = refused.why {
                    self.answer(refused.after, Answer::Version { key, floor, seq: last });
                }
            }
        }
    }

    fn put(&mut self, key: usize) {
        // A later term may follow an earlier request.
        let serial = self.tenure.term << 32 | self.shared.serial();
        let after = self.store.put(self.clock, self.tenure.of, SUBJECTS[key], &tag(serial), Urgency::RideAlong);
        self.answer(after.expect("it leads"), Answer::Put { key, serial });
    }

    fn read(&mut self, key: usize) {
        let of = self.tenure.of;
        let (floor, seq) = (self.history.last_seq, self.store.draft(of).expect("it leads").last_seq());
        self.answer(Pending::NONE, Answer::LastSeq { floor, seq });
        let serial = self.store.value(of, SUBJECTS[key]).and_then(serial_of).unwrap_or(0);
        self.answer(Pending::NONE, Answer::Value { key, floor: self.history.values[key], serial });
        if let Some(seq) = self.store.last_on(of, SUBJECTS[key]).filter(|_| self.history.kind == Kind::Keys) {
            self.answer(Pending::NONE, Answer::Version { key, floor: self.history.versions[key], seq });
        }
    }

    fn remove(&mut self) {
        let (of, draft) = (self.tenure.of, self.store.draft(self.tenure.of).expect("it leads"));
        let seq = self.shared.rng.u64(draft.first_seq()..=draft.last_seq() + 1);
        let is_chosen = self.shared.rng.u8(..3) == 0;
        let is_erased = if self.shared.erases_seldom { self.tenure.misses_member } else { is_chosen };
        let after = match is_erased {
            true => self.store.erase(self.clock, of, seq).ok().flatten(),
            false => self.store.remove(self.clock, of, seq).ok(),
        };
        if let Some(after) = after {
            self.history.removals.insert(seq);
            self.answer(after, Answer::Removed { seq, is_erased });
        }
    }

    fn begin_purge(&mut self, purge: Purge<'static>) {
        self.history.purges.push((purge.filter, purge.below.unwrap_or(u64::MAX)));
        self.tenure.purge = Some(purge);
    }

    fn has_few_consumers(&self) -> bool {
        let most = if self.history.config.retention == Retention::WorkQueue { 1 } else { CONSUMERS_MAX };
        self.store.consumers(self.tenure.of).count() < most
    }

    fn create_consumer(&mut self, padding: usize) {
        let (of, rng) = (self.tenure.of, &mut self.shared.rng);
        let draft = self.store.draft(of).expect("it leads");
        // The messages that only a later consumer of an interest stream wants may be on their way out.
        let is_for_new = rng.bool() || self.history.config.retention == Retention::Interest;
        let start = if is_for_new { draft.last_seq() + 1 } else { draft.first_seq() };
        let filter = rng.bool().then(|| SUBJECTS[rng.usize(..SUBJECTS.len())]);
        let config = consumer::Config {
            filters: filter.iter().map(|filter| String::from_utf8_lossy(filter).into_owned()).collect(),
            ack_wait_ns: rng.i64(50..1_000) * MS,
            max_ack_pending: NonZeroU32::new(rng.u32(0..50)),
            ..consumer::Config::default()
        };
        let consumer = self.shared.serial();
        let meta = [&tag(consumer)[..], &vec![0; padding]].concat();
        let created = self.store.create_consumer(self.clock, of, config, Origin::at(start), &meta);
        let (key, after) = created.expect("the configuration is valid").expect("it leads");
        self.history.consumers.insert(consumer, ConsumerHistory { start, filter, ..ConsumerHistory::default() });
        self.answer(after, Answer::Created { consumer });
        self.join(key);
    }

    fn join(&mut self, key: ConsumerKey) {
        self.store.join(self.clock, key, self.shared.rng.u32(1..40)).expect("it has no member");
    }

    fn delete_consumer(&mut self) {
        let Some(key) = self.shared.rng.choice(Vec::from_iter(self.store.consumers(self.tenure.of))) else { return };
        let (consumer, known) = self.consumer(key).expect("it is listed");
        known.may_be_deleted = true;
        let after = self.store.delete_consumer(self.clock, key, self.protocol).expect("it is listed");
        self.answer(after, Answer::Deleted { consumer });
    }

    fn consumer(&mut self, key: ConsumerKey) -> Option<(u64, &mut ConsumerHistory)> {
        let serial = serial_of(self.store.consumer_meta(key)?)?;
        Some((serial, self.history.consumers.get_mut(&serial)?))
    }

    fn acknowledge(&mut self, key: ConsumerKey, seq: u64, confirms: bool) {
        let reply = self.store.with_consumer(key, |consumer| consumer.ack(self.clock.tick(), seq));
        let Some((consumer, known)) = self.consumer(key).filter(|_| reply != Some(Reply::Ignored)) else { return };
        known.acks.insert(seq);
        if confirms && let Some(after) = self.store.sync_consumer(self.clock, key) {
            self.answer(after, Answer::Acked { consumer, seq });
        }
    }

    /// Requires that a payload or value has been flushed by a majority.
    fn require_flushed(&self, serial: u64) {
        let holders = self.shared.written.get(&serial).into_iter().flatten().filter(|count| **count > 0).count();
        let is_safe = self.history.config.is_memory() || holders * 2 > self.history.roster.fewest_ever;
        self.history.require(is_safe, format_args!("{serial} is acknowledged, and flushed by {holders}"));
    }

    fn note_id(&mut self, id: u128, seq: u64) {
        let known = *self.history.acknowledged_ids.entry(id).or_insert(seq);
        let is_once = known == seq || !self.history.remembers_ids();
        self.history.require(is_once, format_args!("messages {known} and {seq} have the same id"));
    }

    fn check(&mut self, asked_at: Time, answer: Answer) {
        self.shared.note(format_args!("group {}: {answer:?}", self.history.id.number));
        let history = &mut *self.history;
        if let Answer::Version { floor, seq: seen, .. }
        | Answer::LastSeq { floor, seq: seen }
        | Answer::Value { floor, serial: seen, .. } = answer
        {
            history.require(seen >= floor, format_args!("a stale read: {answer:?}"));
        }
        match answer {
            Answer::Stored { serials, id } => {
                for serial in serials {
                    self.require_flushed(serial);
                    let Taken { seq, subject, .. } = self.history.taken[&serial];
                    let key = SUBJECTS.iter().position(|it| *it == subject).expect("it is one of them");
                    self.history.note_number(seq, serial);
                    self.history.last_seq = self.history.last_seq.max(seq);
                    self.history.versions[key] = self.history.versions[key].max(seq);
                    id.into_iter().for_each(|id| self.note_id(id, seq));
                }
            }
            Answer::Duplicate { id, seq } => {
                history.last_seq = history.last_seq.max(seq);
                self.note_id(id, seq);
            }
            Answer::Updated { key, expected, seq } => {
                let is_first = history.replaced.insert((key, expected));
                history.require(is_first, format_args!("{seq} is the second to replace version {expected}"));
            }
            Answer::Version { key, seq, .. } => history.versions[key] = history.versions[key].max(seq),
            Answer::LastSeq { seq, .. } => history.last_seq = history.last_seq.max(seq),
            Answer::Value { key, serial, .. } => history.values[key] = history.values[key].max(serial),
            Answer::Put { key, serial } => {
                (history.values[key], history.written_at) =
                    (history.values[key].max(serial), history.written_at.max(asked_at));
                self.require_flushed(serial);
            }
            Answer::Removed { seq, is_erased } => {
                history.removed.insert(seq);
                history.erased.extend(history.messages.get(&seq).filter(|serial| is_erased && **serial > 0));
            }
            Answer::Created { consumer } => history.consumers.entry(consumer).or_default().is_created = true,
            Answer::Deleted { consumer } => history.consumers.entry(consumer).or_default().is_deleted = true,
            Answer::Acked { consumer, seq } => {
                history.consumers.entry(consumer).or_default().confirmed.entry(seq).or_insert(self.tenure.term);
            }
        }
    }
}
