//! What the MQTT clients of one round have sent and received, and the promises that this breaks. It does no I/O.
//!
//! Each publisher has one topic and one QoS, which is as far as MQTT promises order. Every subscriber has subscribed to
//! all topics before the first message.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use leat::verify::Time;

/// The QoS of each publisher, and of each subscriber.
pub(super) const PUBLISHERS: [u8; 4] = [1, 1, 2, 2];
pub(super) const SUBSCRIBERS: [u8; 3] = [1, 2, 2];

/// Lines of the journal that a violation shows: the last ones that bear on it.
const LINES_MAX: usize = 12;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::verify) enum Promise {
    Content,
    Delivered,
    Order,
    Once,
    Present,
    Retained,
}

/// The first breach of a promise.
#[derive(Clone, Debug)]
pub(in crate::verify) struct Violation {
    pub(in crate::verify) summary: String,
    /// From the journal.
    pub(in crate::verify) operations: Vec<String>,
    pub(in crate::verify) count: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Message {
    pub(super) publisher: usize,
    pub(super) index: usize,
}

/// Who has seen something.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Party {
    Publisher(usize),
    Subscriber(usize),
    /// Of retained messages.
    Reader,
    Server,
}

#[derive(Default)]
pub(in crate::verify) struct Ledger {
    topics: [Topic; PUBLISHERS.len()],
    journal: Vec<Event>,
    pub(in crate::verify) violations: BTreeMap<Promise, Violation>,
    pub(in crate::verify) acknowledged: u64,
    /// Messages that were sent again, because their connection had ended without an answer.
    pub(in crate::verify) resent: u64,
    /// First arrivals.
    pub(in crate::verify) delivered: u64,
    /// Of retained messages.
    pub(in crate::verify) reads: u64,
    /// When a message was last published, acknowledged, or received for the first time.
    pub(super) last_progress: Time,
    /// When the latest of the messages that were acknowledged was first sent.
    pub(super) last_stored_sent: Time,
}

#[derive(Default)]
struct Topic {
    sent: Vec<Sent>,
    /// The latest acknowledged message that is to be retained.
    retained: Option<usize>,
    /// The messages that each subscriber has yet to receive.
    missing: [BTreeSet<usize>; SUBSCRIBERS.len()],
    /// The highest index that each subscriber has received.
    highest: [Option<usize>; SUBSCRIBERS.len()],
    unacknowledged: BTreeSet<usize>,
}

struct Sent {
    time: Time,
    retain: bool,
    payload: Vec<u8>,
}

struct Event {
    time: Time,
    party: Party,
    text: String,
    message: Option<Message>,
}

impl Promise {
    pub(in crate::verify) fn text(self) -> &'static str {
        match self {
            Self::Content => "a message arrives as it was published, at the QoS that is due",
            Self::Delivered => "an acknowledged message reaches every session that has subscribed to it",
            Self::Order => "messages first arrive in the order of their publishing",
            Self::Once => "a message of QoS 2 arrives once",
            Self::Present => "a persistent session stays",
            Self::Retained => "the retained message is the last acknowledged one, or a later one",
        }
    }
}

impl Ledger {
    /// Adds a line to the journal.
    pub(super) fn note(&mut self, time: Time, party: Party, text: impl Into<String>, message: Option<Message>) {
        self.journal.push(Event { time, party, text: text.into(), message });
    }

    /// Makes the next message of a publisher.
    pub(super) fn publish(&mut self, time: Time, publisher: usize, retain: bool, padding_bytes: usize) -> Message {
        let topic = &mut self.topics[publisher];
        let index = topic.sent.len();
        let mut payload = format!("{publisher} {index} ").into_bytes();
        payload.extend((index..index + padding_bytes).map(|place| place as u8));
        topic.sent.push(Sent { time, retain, payload });
        topic.missing.iter_mut().chain([&mut topic.unacknowledged]).for_each(|set| _ = set.insert(index));
        self.last_progress = time;
        Message { publisher, index }
    }

    /// The payload of a message, and whether it is to be retained.
    pub(super) fn content(&self, message: Message) -> (&[u8], bool) {
        let sent = &self.topics[message.publisher].sent[message.index];
        (&sent.payload, sent.retain)
    }

    /// Its PUBACK or PUBCOMP has come.
    pub(super) fn acknowledge(&mut self, time: Time, Message { publisher, index }: Message) {
        let topic = &mut self.topics[publisher];
        topic.unacknowledged.remove(&index);
        topic.retained = topic.retained.max(topic.sent[index].retain.then_some(index));
        self.last_stored_sent = self.last_stored_sent.max(topic.sent[index].time);
        self.acknowledged += 1;
        self.last_progress = time;
    }

    /// The message with this payload, if it has come on the topic of its publisher. Anything else is a violation.
    pub(super) fn identify(&mut self, party: Party, publisher: Option<usize>, payload: &[u8]) -> Option<Message> {
        let find = || {
            let index: usize = str::from_utf8(payload.split(|byte| *byte == b' ').nth(1)?).ok()?.parse().ok()?;
            let publisher = publisher?;
            (self.topics.get(publisher)?.sent.get(index)?.payload == payload).then_some(Message { publisher, index })
        };
        find().or_else(|| {
            let start = payload[..payload.len().min(16)].escape_ascii();
            let summary = format!("{party} gets {} bytes that nobody has published there: {start}", payload.len());
            self.report(Promise::Content, party, &[], summary);
            None
        })
    }

    /// A subscriber hands a message to its application.
    pub(super) fn deliver(&mut self, time: Time, subscriber: usize, message: Message, qos: u8) {
        let (party, topic) = (Party::Subscriber(subscriber), &mut self.topics[message.publisher]);
        let (is_first, highest) = (topic.missing[subscriber].remove(&message.index), topic.highest[subscriber]);
        topic.highest[subscriber] = highest.max(Some(message.index));
        if is_first {
            self.delivered += 1;
            self.last_progress = time;
        }
        if qos != PUBLISHERS[message.publisher].min(SUBSCRIBERS[subscriber]) {
            self.report(Promise::Content, party, &[message], format!("{party} gets {message} at QoS {qos}"));
        } else if !is_first && qos == 2 {
            self.report(Promise::Once, party, &[message], format!("{party} gets {message} again"));
        } else if let Some(index) = highest.filter(|highest| is_first && *highest > message.index) {
            let later = Message { index, ..message };
            self.report(Promise::Order, party, &[message, later], format!("{party} gets {message} after {later}"));
        }
    }

    /// The oldest message that may be the retained one of a publisher from now on.
    pub(super) fn retained(&self, publisher: usize) -> Option<Message> {
        self.topics[publisher].retained.map(|index| Message { publisher, index })
    }

    /// A subscription that was made when `oldest` had been acknowledged has found this as the retained message.
    pub(super) fn read(&mut self, oldest: Message, found: Option<Message>) {
        self.reads += 1;
        let summary = match found {
            None => format!("nothing is retained after {oldest}"),
            Some(found) if found.index < oldest.index => format!("{found} is retained after {oldest}"),
            Some(found) if !self.content(found).1 => format!("{found} is retained, and has not asked for it"),
            Some(_) => return,
        };
        self.report(Promise::Retained, Party::Reader, &[oldest, found.unwrap_or(oldest)], summary);
    }

    /// A CONNACK has denied a session that the server had confirmed.
    pub(super) fn lose_session(&mut self, party: Party) {
        self.report(Promise::Present, party, &[], format!("the session of {party} is not present"));
    }

    /// Whether all messages are acknowledged, and have arrived everywhere.
    pub(super) fn is_settled(&self) -> bool {
        self.topics.iter().all(|topic| topic.unacknowledged.is_empty() && topic.missing.iter().all(BTreeSet::is_empty))
    }

    /// Clients wait no longer, so what is acknowledged and missing is lost. Returns a message that is not acknowledged.
    pub(super) fn close(&mut self) -> Option<Message> {
        for publisher in 0..PUBLISHERS.len() {
            for subscriber in 0..SUBSCRIBERS.len() {
                let (topic, party) = (&self.topics[publisher], Party::Subscriber(subscriber));
                for index in &topic.missing[subscriber] - &topic.unacknowledged {
                    let message = Message { publisher, index };
                    self.topics[publisher].missing[subscriber].remove(&index);
                    self.report(Promise::Delivered, party, &[message], format!("{party} does not get {message}"));
                }
            }
        }
        let mut topics = self.topics.iter().enumerate();
        topics.find_map(|(publisher, topic)| Some(Message { publisher, index: *topic.unacknowledged.first()? }))
    }

    fn report(&mut self, promise: Promise, party: Party, messages: &[Message], summary: String) {
        let bears_on_it = |event: &&Event| match event.message {
            Some(message) => {
                messages.contains(&message) && (event.party == party || matches!(event.party, Party::Publisher(_)))
            }
            None => messages.is_empty() && event.party == party,
        };
        let first = || {
            let events = Vec::from_iter(self.journal.iter().filter(bears_on_it));
            let operations = events[events.len().saturating_sub(LINES_MAX)..].iter().map(ToString::to_string).collect();
            Violation { summary, operations, count: 0 }
        };
        self.violations.entry(promise).or_insert_with(first).count += 1;
    }
}

/// The whole journal.
impl fmt::Display for Ledger {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Faults are noted when their round is over.
        let mut events = Vec::from_iter(&self.journal);
        events.sort_by_key(|event| event.time);
        events.iter().try_for_each(|event| writeln!(f, "{event}"))
    }
}

impl fmt::Display for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:11.6}  {:<12}  {}", self.time as f64 / 1e9, self.party.to_string(), self.text)?;
        self.message.iter().try_for_each(|message| write!(f, ": {message}"))
    }
}

impl fmt::Display for Message {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "message {}/{}", self.publisher, self.index)
    }
}

impl fmt::Display for Party {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Party::Publisher(index) => write!(f, "publisher{index}"),
            Party::Subscriber(index) => write!(f, "subscriber{index}"),
            Party::Reader => f.write_str("reader"),
            Party::Server => f.write_str("server"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Three acknowledged messages, of which the first two are to be retained.
    fn published(publisher: usize) -> (Ledger, [Message; 3]) {
        let mut ledger = Ledger::default();
        let messages = [true, true, false].map(|retain| ledger.publish(0, publisher, retain, 5));
        messages.iter().for_each(|message| ledger.acknowledge(0, *message));
        (ledger, messages)
    }

    fn broken(ledger: &Ledger) -> Vec<Promise> {
        ledger.violations.keys().copied().collect()
    }

    #[test]
    fn arrivals_are_judged_by_their_qos() {
        for (publisher, arrivals, expected) in [
            (0, &[0, 1, 0, 1, 2][..], &[][..]),
            (2, &[0, 1, 2], &[]),
            (2, &[0, 1, 1, 2], &[Promise::Once]),
            (0, &[0, 2, 1], &[Promise::Order]),
            (0, &[0, 2], &[Promise::Delivered]),
        ] {
            let (mut ledger, messages) = published(publisher);
            for (subscriber, qos) in SUBSCRIBERS.into_iter().enumerate() {
                let qos = qos.min(PUBLISHERS[publisher]);
                arrivals.iter().for_each(|index| ledger.deliver(0, subscriber, messages[*index], qos));
            }
            assert_eq!((ledger.close(), &broken(&ledger)[..]), (None, expected), "{arrivals:?}");
        }
    }

    #[test]
    fn a_message_without_an_acknowledgement_may_be_missing() {
        let mut ledger = Ledger::default();
        let message = ledger.publish(0, 0, false, 0);
        assert_eq!((ledger.close(), broken(&ledger)), (Some(message), Vec::new()));
    }

    #[test]
    fn only_the_last_acknowledged_message_or_a_later_one_may_be_retained() {
        for (found, is_right) in [(None, false), (Some(0), false), (Some(1), true), (Some(2), false), (Some(3), true)] {
            let (mut ledger, _) = published(0);
            ledger.publish(0, 0, true, 0);
            let oldest = ledger.retained(0).expect("two are acknowledged");
            ledger.read(oldest, found.map(|index| Message { publisher: 0, index }));
            assert_eq!(broken(&ledger).is_empty(), is_right, "{found:?}");
        }
    }

    #[test]
    fn a_message_is_known_by_its_topic_and_its_whole_payload() {
        let (mut ledger, [_, message, _]) = published(0);
        let payload = ledger.content(message).0.to_vec();
        assert_eq!(ledger.identify(Party::Reader, Some(0), &payload), Some(message));
        assert_eq!(ledger.identify(Party::Reader, Some(1), &payload), None);
        assert_eq!(ledger.identify(Party::Reader, Some(0), &payload[..payload.len() - 1]), None);
        assert_eq!(ledger.violations[&Promise::Content].count, 2);
    }
}
