//! Makes the [archive](super::archive) of a store out of the five streams in which nats-server keeps MQTT.
//!
//! | nats-server has | The store gets |
//! |---|---|
//! | a session that is not clean | a session that has just disconnected, with its filters |
//! | a message that consumers of sessions are not done with | that message once, with those sessions as its receivers |
//! | a PUBREL without an answer | a place with its packet id in the queue, see [`releases`] |
//! | a message that is held until its PUBREL | the same, if its publisher has a persistent session |
//! | a retained message | that message |
//!
//! Messages pass through. Sessions, and the subjects of retained messages, are in memory.

mod former;
mod releases;

use std::collections::{BTreeMap, BTreeSet, HashMap};

use prost::Message;
use serde_json::json;

pub(crate) use self::former::Part;
use self::former::Published;
use super::archive::{add_note, held};
use super::records::{Key, Progress, Receivers, SessionRecord};
use super::retained::RETAINED_PREFIX;
use crate::base::clock::Time;
use crate::base::subject::{PatternMap, is_valid_subscription};
use crate::config::listeners::mqtt::MqttSettings;
use crate::jetstream::api::archive::{ArchiveEntry, ArchiveWriter, ConsumerState, REMOVAL, STATE};
use crate::jetstream::api::time::WireTime;
use crate::wire::mqtt::link::{FOREVER_S, Filter, QUEUED_PREFIX};
use crate::wire::mqtt::properties::Properties;
use crate::wire::mqtt::topic::hides_dollar;

/// It [takes](Self::take) the messages of each of [`Part::ALL`] in their order, and is told of the [end](Self::end) of each.
#[derive(Debug)]
pub(crate) struct Conversion {
    /// What is ready may be taken at any time.
    pub(crate) archive: ArchiveWriter,
    pub(crate) summary: Summary,
    created: WireTime,
    queued_max: u32,
    positions: HashMap<String, Position>,
    /// The latest of each client, with its subject, until all have come.
    stored: BTreeMap<String, (Vec<u8>, former::Session)>,
    /// By their numbers.
    queues: BTreeMap<u32, Queue>,
    by_client_id: HashMap<String, u32>,
    by_release_subject: HashMap<Vec<u8>, u32>,
    subscriptions: PatternMap<Subscription>,
    /// For each subject, the number of its last message unless that has removed it.
    retained: HashMap<Vec<u8>, Option<u64>>,
    last_seq: u64,
}

/// How far a consumer of [`Part::Queued`] is. By default it has all messages before it.
#[derive(Debug, Default)]
pub(crate) struct Position {
    pub(crate) state: ConsumerState,
    /// It may have sent the messages up to this one.
    pub(crate) sent_seq: u64,
    /// Older messages are not for it.
    pub(crate) since: Time,
}

/// What an archive has got, and what not.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Summary {
    pub(crate) sessions: u64,
    pub(crate) filters: u64,
    pub(crate) queued: u64,
    pub(crate) retained: u64,
    /// Exchanges at QoS 2 that wait for a PUBREL, in either direction.
    pub(crate) exchanges: u64,
    /// Those of subscribers that cannot be sent theirs.
    pub(crate) broken_exchanges: u64,
    /// Sessions, filters and messages that make no sense.
    pub(crate) left_out: u64,
}

#[derive(Debug, Default)]
struct Queue {
    releases: BTreeSet<u16>,
    progress: Progress,
    len: u32,
}

/// A pattern of a filter with a QoS above 0.
#[derive(Debug)]
struct Subscription {
    session: u32,
    qos: u8,
    hides_dollar: bool,
    /// `None` if no stored message is for it.
    position: Option<Position>,
}

impl Conversion {
    /// For a store that counts as `created` then. `positions` are by the names of their consumers.
    pub(crate) fn new(created: WireTime, settings: &MqttSettings, positions: HashMap<String, Position>) -> Self {
        Self {
            archive: ArchiveWriter::new(),
            summary: Summary::default(),
            created,
            queued_max: settings.max_queued(),
            positions,
            stored: BTreeMap::new(),
            queues: BTreeMap::new(),
            by_client_id: HashMap::new(),
            by_release_subject: HashMap::new(),
            subscriptions: PatternMap::default(),
            retained: HashMap::new(),
            last_seq: 0,
        }
    }

    pub(crate) fn take(&mut self, part: Part, stored: &ArchiveEntry<'_>) {
        let taken = match part {
            Part::Sessions => self.take_session(stored),
            Part::Releases => self.take_release(stored),
            Part::Queued => former::queued(stored).and_then(|it| self.enqueue(&it, stored.time, stored.seq)),
            Part::Retained => former::retained(stored).and_then(|it| self.retain(&it, stored.time)),
            Part::Held => self.take_held(stored),
        };
        self.summary.left_out += u64::from(taken.is_none());
    }

    /// The archive is complete with the end of the last part.
    pub(crate) fn end(&mut self, part: Part) {
        match part {
            Part::Sessions => {
                let persistent = std::mem::take(&mut self.stored).into_values().filter(|(_, session)| !session.clean);
                (1..).zip(persistent).for_each(|(number, (_, session))| self.add_session(number, session));
            }
            Part::Releases => self.add_releases(),
            Part::Queued | Part::Retained => {}
            Part::Held => self.finish(),
        }
    }

    /// After a kill, the files may still have earlier states of a session.
    fn take_session(&mut self, stored: &ArchiveEntry<'_>) -> Option<()> {
        let session = former::Session::read(stored)?;
        let earlier = self.stored.insert(session.id.clone(), (stored.name.to_vec(), session));
        // Another subject is that of another domain, whose client has the same id.
        earlier.is_none_or(|(subject, earlier)| subject == stored.name || earlier.clean).then_some(())
    }

    fn add_session(&mut self, number: u32, session: former::Session) {
        let expiry_s = session.inactive_threshold_ns().and_then(|ns| ns.div_ceil(1_000_000_000).try_into().ok());
        let record = SessionRecord {
            client_id: session.id.clone(),
            // A restore takes that for its own time.
            disconnected_at: Some(Time::MAX),
            expiry_s: expiry_s.unwrap_or(FOREVER_S),
            queued_max: self.queued_max,
            ..SessionRecord::default()
        };
        add_record(&mut self.archive, Key::Session(number), &record);
        for (subject, qos) in &session.subs {
            let Some(text) = former::filter(subject).filter(|_| *qos <= 2 && is_valid_subscription(subject.as_bytes()))
            else {
                self.summary.left_out += 1;
                continue;
            };
            let filter = Filter { qos: (*qos).into(), ..Filter::default() };
            add_record(&mut self.archive, Key::Filter(number, &text), &filter);
            self.summary.filters += 1;
            for (pattern, consumer) in session.patterns(subject).filter(|_| *qos > 0) {
                let position = consumer.and_then(|consumer| self.position_of(consumer));
                let (pattern, hides_dollar) = (pattern.as_bytes(), hides_dollar(pattern.as_bytes()));
                self.subscriptions.push(pattern, Subscription { session: number, qos: *qos, hides_dollar, position });
            }
        }
        self.by_release_subject.extend(session.pubrel.map(|consumer| (consumer.filter_subject.into_bytes(), number)));
        self.by_client_id.insert(session.id, number);
        self.queues.insert(number, Queue::default());
        self.summary.sessions += 1;
    }

    /// A consumer that is missing may have wanted any message, unless it has expired.
    fn position_of(&mut self, consumer: &former::Consumer) -> Option<Position> {
        let has_expired = consumer.inactive_threshold > 0 && !consumer.mem_storage;
        self.positions.remove(&consumer.durable_name).or_else(|| (!has_expired).then(Position::default))
    }

    fn take_release(&mut self, stored: &ArchiveEntry<'_>) -> Option<()> {
        let id = former::release(stored)?;
        if let Some(queue) = self.by_release_subject.get(stored.name).and_then(|number| self.queues.get_mut(number)) {
            queue.releases.insert(id);
        }
        Some(())
    }

    fn add_releases(&mut self) {
        let mut places = Vec::<Receivers>::new();
        for (number, queue) in &mut self.queues {
            let ids = std::mem::take(&mut queue.releases);
            let (progress, released) = releases::progress(&ids);
            self.summary.exchanges += released as u64;
            self.summary.broken_exchanges += (ids.len() - released) as u64;
            places.resize_with(places.len().max(progress.states.len()), Receivers::default);
            places[..progress.states.len()].iter_mut().for_each(|place| place.exactly_once.push(*number));
            (queue.len, queue.progress) = (progress.seen, progress);
        }
        for receivers in places {
            self.last_seq += 1;
            add_record(&mut self.archive, Key::Receivers(self.last_seq), &receivers);
        }
    }

    /// Queues a message for the subscriptions that wait for that number of [`Part::Queued`].
    fn enqueue(&mut self, message: &Published<'_>, time: Time, former_seq: u64) -> Option<()> {
        let mut chosen = BTreeMap::<u32, (u8, bool)>::new();
        for Subscription { session, qos, hides_dollar, position } in self.subscriptions.matching(message.subject) {
            let Some(at) = position else { continue };
            let (waits, is_sent) = (time >= at.since && !at.state.is_done_with(former_seq), former_seq <= at.sent_seq);
            if waits && message.qos > 0 && !(*hides_dollar && message.subject.starts_with(b"$")) {
                let so_far = chosen.entry(*session).or_default();
                *so_far = (so_far.0.max(message.qos.min(*qos)), so_far.1 || is_sent);
            }
        }
        if chosen.is_empty() {
            return Some(());
        }
        let (subject, mut receivers) = (former::subject_in_leat(message.subject)?, Receivers::default());
        for (session, (qos, is_sent)) in chosen {
            if qos == 1 { &mut receivers.at_least_once } else { &mut receivers.exactly_once }.push(session);
            let queue = self.queues.get_mut(&session).expect("a subscription is of a session");
            queue.len = queue.len.saturating_add(1);
            if is_sent {
                queue.progress.seen = queue.len;
            }
        }
        add_record(&mut self.archive, Key::Receivers(self.last_seq + 1), &receivers);
        self.add_message(&[QUEUED_PREFIX, &subject].concat(), message, time);
        self.summary.queued += 1;
        Some(())
    }

    fn retain(&mut self, message: &Published<'_>, time: Time) -> Option<()> {
        let subject = [RETAINED_PREFIX, &former::subject_in_leat(message.subject)?].concat();
        let seq = (!message.payload.is_empty()).then(|| self.add_message(&subject, message, time));
        self.summary.retained += u64::from(seq.is_some());
        if let Some(Some(replaced)) = self.retained.insert(message.subject.to_vec(), seq) {
            let payload = &replaced.to_le_bytes();
            self.archive.add(&ArchiveEntry { name: REMOVAL, payload, ..ArchiveEntry::default() });
            self.summary.retained -= 1;
        }
        Some(())
    }

    /// Its publisher may have got a PUBREC, and so have forgotten it. Whether it may publish it is decided when it releases it.
    fn take_held(&mut self, stored: &ArchiveEntry<'_>) -> Option<()> {
        let (message, client_id, packet_id) = former::held(stored)?;
        if let Some(number) = self.by_client_id.get(client_id) {
            let subject = former::subject_in_leat(message.subject)?;
            let record = held(subject.into(), message.payload.to_vec().into(), message.retain);
            add_record(&mut self.archive, Key::Unreleased(*number, packet_id), &record);
            self.summary.exchanges += 1;
        }
        Some(())
    }

    /// Returns its number.
    fn add_message(&mut self, subject: &[u8], message: &Published<'_>, time: Time) -> u64 {
        let mut headers = Vec::new();
        Properties::default().put_headers(&mut headers, message.qos, message.retain);
        self.last_seq += 1;
        let (seq, payload) = (self.last_seq, &message.payload);
        self.archive.add(&ArchiveEntry { name: subject, time: time.max(0), seq, headers: &headers, payload });
        seq
    }

    fn finish(&mut self) {
        for (number, queue) in self.queues.iter().filter(|(_, queue)| queue.progress.seen > 0) {
            add_record(&mut self.archive, Key::Progress(*number), &queue.progress);
        }
        let mut state = json!({ "last_seq": self.last_seq });
        if !self.created.is_none() {
            state["created"] = json!(self.created);
        }
        let state = state.to_string();
        self.archive.add(&ArchiveEntry { name: STATE, payload: state.as_bytes(), ..ArchiveEntry::default() });
        self.archive.finish();
    }
}

fn add_record(archive: &mut ArchiveWriter, key: Key<'_>, value: &impl Message) {
    add_note(archive, &key.encode(), &value.encode_to_vec());
}
