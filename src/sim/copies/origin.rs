//! A model of a server with one stream `O`, which answers a copier as the generations of nats-server and Leat do.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use super::SECOND;
use super::link::{Message, Upward};
use crate::base::clock::{Tick, Time};
use crate::jetstream::api::config::origins::reference_hash;
use crate::jetstream::api::config::stream::RetentionPolicy;
use crate::jetstream::api::time::WireTime;
use crate::wire::headers::header_value;

pub(super) const API: &str = "$JS.hub.API";
/// Deliveries that may wait for an acknowledgement, or for an answer to flow control.
const WINDOW: usize = 6;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Generation {
    /// Ignores members that it does not know.
    Nats210,
    Nats212,
    EarlierLeat,
    Nats214,
    Nats215,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Acks {
    None,
    Flow,
    Explicit,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Stored {
    /// Counts the messages of all streams that have had the name.
    pub(super) id: u64,
    time: Time,
}

#[derive(Debug)]
struct Consumer {
    config: Value,
    /// Empty for a pull consumer.
    subject: String,
    acks: Acks,
    /// The message that is looked at next.
    next: u64,
    delivered: u64,
    /// With the times of their deliveries.
    pending: BTreeMap<u64, Tick>,
    /// Deliveries since the last answer to flow control.
    unconfirmed: usize,
    question: Option<String>,
    active_at: Tick,
}

#[derive(Debug)]
pub(super) struct Origin {
    pub(super) generation: Generation,
    pub(super) retention: RetentionPolicy,
    /// Its account exports consumers and flow control, and nothing else.
    pub(super) is_narrow: bool,
    /// How long the answer to the creation of a consumer takes. Other answers overtake it.
    pub(super) creation_time: i64,
    pub(super) messages: BTreeMap<u64, Stored>,
    /// A durable consumer has had a subscriber, and has not been taken away since.
    pub(super) is_followed: bool,
    /// Messages that have gone since nobody holds them.
    pub(super) released: Vec<u64>,
    pub(super) sent: Vec<Message>,
    created: Time,
    last: u64,
    consumers: BTreeMap<String, Consumer>,
    interest: BTreeSet<String>,
    late_answers: Vec<(Tick, Message)>,
    /// For names and subjects that differ from all before.
    serial: u64,
}

type Refusal = u16;

fn calendar(now: Tick) -> Time {
    1_700_000_000 * SECOND + now.nanos() as i64
}

impl Consumer {
    fn holds(&self, seq: u64) -> bool {
        seq >= self.next || self.pending.contains_key(&seq)
    }

    fn reset(&mut self) {
        self.next = self.pending.first_key_value().map_or(self.next, |(seq, _)| *seq);
        (self.delivered, self.unconfirmed, self.question) = (0, 0, None);
        self.pending.clear();
    }
}

impl Origin {
    pub(super) fn new(generation: Generation, retention: RetentionPolicy, is_narrow: bool, creation_time: i64) -> Self {
        Self {
            generation,
            retention,
            is_narrow,
            creation_time,
            messages: BTreeMap::new(),
            is_followed: false,
            released: Vec::new(),
            sent: Vec::new(),
            created: calendar(Tick::new(0)),
            last: 0,
            consumers: BTreeMap::new(),
            interest: BTreeSet::new(),
            late_answers: Vec::new(),
            serial: 0,
        }
    }

    /// When the stream was created, as its description says it.
    pub(super) fn created(&self) -> String {
        WireTime(Some(self.created)).text()
    }

    pub(super) fn consumer_count(&self) -> usize {
        self.consumers.len()
    }

    /// Returns the number of the message.
    pub(super) fn publish(&mut self, now: Tick, id: u64) -> u64 {
        self.last += 1;
        if self.retention != RetentionPolicy::Interest || !self.consumers.is_empty() {
            self.messages.insert(self.last, Stored { id, time: calendar(now) + id as i64 });
        }
        self.last
    }

    /// Adds a durable consumer as an operator or earlier software would have.
    pub(super) fn add_durable(&mut self, now: Tick, name: &str, subject: &str) {
        let config = json!({ "ack_policy": "flow_control", "deliver_subject": subject, "direct": true });
        self.add(now, name, config);
        self.is_followed = true;
    }

    pub(super) fn restart(&mut self) {
        self.consumers.retain(|_, consumer| consumer.acks != Acks::None);
        self.consumers.values_mut().for_each(|consumer| (consumer.question, consumer.unconfirmed) = (None, 0));
        self.interest.clear();
        self.late_answers.clear();
        self.release_unwanted();
    }

    pub(super) fn create_again(&mut self, now: Tick, retention: RetentionPolicy) {
        // No two streams are created in the same nanosecond.
        self.created = calendar(now).max(self.created + 1);
        (self.retention, self.last, self.is_followed) = (retention, 0, false);
        self.messages.clear();
        self.consumers.clear();
    }

    pub(super) fn delete_consumers(&mut self) {
        self.is_followed = false;
        self.consumers.clear();
        self.release_unwanted();
    }

    pub(super) fn receive(&mut self, now: Tick, item: Upward) {
        match item {
            Upward::Connect(subjects) => self.interest = subjects.into_iter().collect(),
            Upward::Subscribe(subject) => drop(self.interest.insert(subject)),
            Upward::Unsubscribe(subject) => drop(self.interest.remove(&subject)),
            Upward::Message(message) => match message.subject.split('.').collect::<Vec<_>>()[..] {
                ["$JS", "FC", "O", name, _] => self.flow_answered(name, &message),
                ["$JS", "ACK", "O", name, _, seq, ..] if !self.is_narrow => {
                    let seq: u64 = seq.parse().expect("a number");
                    self.acknowledge(name, |pending| pending == seq);
                }
                ["$JS", "hub", "API", ref call @ ..] => self.request(now, call, &message),
                _ => {}
            },
        }
    }

    /// Sends deliveries, heartbeats and late answers. Returns when there is more to do.
    pub(super) fn work(&mut self, now: Tick) -> Option<Tick> {
        self.sent.extend(self.late_answers.extract_if(.., |(due, _)| *due <= now).map(|(_, answer)| answer));
        let is_abandoned = |consumer: &Consumer| {
            consumer.acks == Acks::None
                && !self.interest.contains(&consumer.subject)
                && consumer.active_at + 10 * SECOND <= now
        };
        if self.consumers.values().any(is_abandoned) {
            self.consumers.retain(|_, consumer| !is_abandoned(consumer));
            self.release_unwanted();
        }
        let mut due = self.late_answers.iter().map(|(due, _)| *due).min();
        let heard = self.consumers.iter().filter(|(_, consumer)| self.interest.contains(&consumer.subject));
        for name in heard.map(|(name, _)| name.clone()).collect::<Vec<_>>() {
            let beat = self.deliver(now, &name);
            due = Some(due.map_or(beat, |due| due.min(beat)));
        }
        due
    }

    /// Returns when the next heartbeat is due.
    fn deliver(&mut self, now: Tick, name: &str) -> Tick {
        let consumer = self.consumers.get_mut(name).expect("the caller has found it");
        self.is_followed |= consumer.acks != Acks::None;
        let subject = consumer.subject.clone();
        let status =
            |headers: String, reply: String| Message { subject: subject.clone(), reply, headers, ..Message::default() };
        let is_overdue = |(_, at): &(&u64, &Tick)| consumer.acks == Acks::Explicit && **at + 20 * SECOND <= now;
        let mut again: Vec<u64> = consumer.pending.iter().filter(is_overdue).map(|(seq, _)| *seq).collect();
        loop {
            let has_room = consumer.unconfirmed < WINDOW && consumer.pending.len() < WINDOW;
            let fresh = self.messages.range(consumer.next..).next().map(|(seq, _)| *seq).filter(|_| has_room);
            let Some(seq) = again.pop().or(fresh) else { break };
            let Stored { id, time } = self.messages[&seq];
            consumer.next = consumer.next.max(seq + 1);
            (consumer.delivered, consumer.unconfirmed) = (consumer.delivered + 1, consumer.unconfirmed + 1);
            consumer.active_at = now;
            let pending = self.messages.range(consumer.next..).count();
            let reply = format!("$JS.ACK.O.{name}.1.{seq}.{}.{time}.{pending}", consumer.delivered);
            self.sent.push(Message { payload: id.to_string(), ..status(String::new(), reply) });
            if consumer.acks != Acks::None {
                consumer.pending.insert(seq, now);
            } else if self.retention != RetentionPolicy::Limits {
                self.released.extend(self.messages.remove(&seq).map(|stored| stored.id));
            }
        }
        let is_idle = consumer.active_at + SECOND <= now;
        if is_idle {
            consumer.active_at = now;
            let stalled = consumer.question.as_ref().map(|question| format!("Nats-Consumer-Stalled: {question}\r\n"));
            let (delivered, stalled) = (consumer.delivered, stalled.unwrap_or_default());
            let headers = format!("NATS/1.0 100 Idle Heartbeat\r\nNats-Last-Consumer: {delivered}\r\n{stalled}\r\n");
            self.sent.push(status(headers, String::new()));
        }
        let lacks_acks = is_idle && consumer.acks == Acks::Flow && !consumer.pending.is_empty();
        if consumer.question.is_none() && (lacks_acks || consumer.unconfirmed >= WINDOW / 2) {
            self.serial += 1;
            let question = consumer.question.insert(format!("$JS.FC.O.{name}.{}", self.serial));
            self.sent.push(status("NATS/1.0 100 FlowControl Request\r\n\r\n".to_owned(), question.clone()));
        }
        consumer.active_at + SECOND
    }

    fn flow_answered(&mut self, name: &str, message: &Message) {
        let Some(consumer) = self.consumers.get_mut(name) else { return };
        if consumer.question.take_if(|question| *question == message.subject).is_some() {
            consumer.unconfirmed = 0;
            let last: u64 = header(message, "Nats-Last-Stream").and_then(|seq| seq.parse().ok()).expect("a number");
            if consumer.acks == Acks::Flow {
                self.acknowledge(name, |pending| pending <= last);
            }
        }
    }

    fn acknowledge(&mut self, name: &str, is_meant: impl Fn(u64) -> bool) {
        let Some(consumer) = self.consumers.get_mut(name) else { return };
        let acknowledged: Vec<u64> = consumer.pending.keys().copied().filter(|seq| is_meant(*seq)).collect();
        consumer.pending.retain(|seq, _| !is_meant(*seq));
        if self.retention == RetentionPolicy::WorkQueue {
            self.released
                .extend(acknowledged.iter().filter_map(|seq| self.messages.remove(seq)).map(|stored| stored.id));
            self.consumers.values_mut().for_each(|other| other.pending.retain(|seq, _| !acknowledged.contains(seq)));
        }
        self.release_unwanted();
    }

    fn release_unwanted(&mut self) {
        if self.retention == RetentionPolicy::Interest {
            let is_held = |seq: &u64| self.consumers.values().any(|consumer| consumer.holds(*seq));
            self.released.extend(self.messages.iter().filter(|(seq, _)| !is_held(seq)).map(|(_, stored)| stored.id));
            self.messages.retain(|seq, _| is_held(seq));
        }
    }

    fn request(&mut self, now: Tick, call: &[&str], message: &Message) {
        // An earlier Leat has needed all subjects of consumers.
        let is_exported = !self.is_narrow || self.generation == Generation::EarlierLeat;
        let answer = match *call {
            ["STREAM", "INFO", "O"] if !self.is_narrow => {
                let state = json!({ "first_seq": self.first(), "last_seq": self.last });
                Ok(json!({ "config": { "retention": self.retention }, "created": self.created(), "state": state }))
            }
            ["CONSUMER", "CREATE", "O", ref rest @ ..] if rest.is_empty() || is_exported => self.create(now, message),
            ["CONSUMER", "DELETE", "O", name] if is_exported => {
                let deleted = self.consumers.remove(name).map(|_| json!({ "success": true })).ok_or(10014);
                self.release_unwanted();
                deleted
            }
            ["CONSUMER", "RESET", "O", name] if is_exported && self.generation >= Generation::EarlierLeat => {
                let Some(consumer) = self.consumers.get_mut(name) else { return };
                if message.payload.is_empty() {
                    consumer.reset();
                    Ok(self.info(name))
                } else {
                    Err(10025)
                }
            }
            _ => return,
        };
        let is_about_consumer = answer.as_ref().is_ok_and(|answer| answer["name"].is_string());
        let tells_identity = is_about_consumer && self.generation == Generation::Nats215;
        let identity = || format!("NATS/1.0\r\nNats-Stream-Identity: {}\r\n\r\n", reference_hash(&self.created()));
        let answer = answer.unwrap_or_else(|code| json!({ "error": { "code": 400, "err_code": code } }));
        let answer = Message {
            subject: message.reply.clone(),
            headers: tells_identity.then(identity).unwrap_or_default(),
            payload: answer.to_string(),
            ..Message::default()
        };
        self.late_answers.push((now + if is_about_consumer { self.creation_time } else { 0 }, answer));
    }

    fn create(&mut self, now: Tick, message: &Message) -> Result<Value, Refusal> {
        let mut request: Value = serde_json::from_str(&message.payload).expect("JSON");
        let mut config = request["config"].take();
        self.check_dialect(&mut config, message)?;
        let mut name = config["name"].as_str().ok_or(10056_u16)?.to_owned();
        let is_sourcing = config["sourcing"] == true;
        if is_sourcing && self.retention == RetentionPolicy::Limits {
            self.serial += 1;
            name = format!("{name}-{}", self.serial);
        } else if is_sourcing {
            (config["ack_policy"], config["direct"]) = (json!("flow_control"), json!(false));
        }
        let is_exempt = is_sourcing || config["direct"] == true && self.generation != Generation::EarlierLeat;
        if self.retention == RetentionPolicy::WorkQueue && !is_exempt {
            let is_rival = |(other, consumer): (&String, &Consumer)| *other != name && consumer.acks == Acks::Explicit;
            if config["ack_policy"] == "none" {
                return Err(10098);
            } else if config["deliver_policy"] != "all" {
                return Err(10101);
            } else if config["direct"] != true && self.consumers.iter().any(is_rival) {
                return Err(10099);
            }
        }
        let Some(known) = self.consumers.get_mut(&name) else {
            self.add(now, &name, config);
            return Ok(self.info(&name));
        };
        if !is_sourcing && ["deliver_policy", "opt_start_seq"].iter().any(|fixed| known.config[fixed] != config[fixed])
        {
            return Err(10012);
        }
        if self.interest.contains(&known.subject) {
            return Err(10013);
        }
        known.subject = config["deliver_subject"].as_str().unwrap_or_default().to_owned();
        if is_sourcing {
            known.reset();
        }
        Ok(self.info(&name))
    }

    /// Refuses or drops what this generation does not know.
    fn check_dialect(&self, config: &mut Value, message: &Message) -> Result<(), Refusal> {
        let is_sourcing = config["sourcing"] == true;
        let is_direct_durable = config["direct"] == true && config["durable_name"].is_string();
        let expected = header(message, "Nats-Stream-Identity").filter(|identity| !identity.is_empty());
        match self.generation {
            Generation::Nats210 | Generation::Nats212 if config["ack_policy"] == "flow_control" => Err(10025),
            Generation::Nats212 | Generation::EarlierLeat if is_sourcing => Err(10025),
            Generation::Nats210 => {
                config["sourcing"] = json!(false);
                Ok(())
            }
            Generation::Nats214 if header(message, "Nats-Required-Api-Level") == Some("5") => Err(10185),
            Generation::Nats214 if is_direct_durable => Err(10091),
            Generation::Nats215 if expected.is_some_and(|identity| identity != reference_hash(&self.created())) => {
                Err(10225)
            }
            _ => Ok(()),
        }
    }

    fn add(&mut self, now: Tick, name: &str, config: Value) {
        let acks = match config["ack_policy"].as_str() {
            Some("flow_control") => Acks::Flow,
            Some("explicit") => Acks::Explicit,
            _ => Acks::None,
        };
        let since = serde_json::from_value(config["opt_start_time"].clone()).ok().and_then(|time: WireTime| time.0);
        let by_time = |since| {
            self.messages.iter().find(|(_, stored)| stored.time >= since).map_or(self.last + 1, |(seq, _)| *seq)
        };
        let mut next = config["opt_start_seq"].as_u64().or(since.map(by_time)).unwrap_or(self.first());
        next = next.max(self.first());
        if self.generation == Generation::Nats210 {
            next = next.min(self.last + 1);
        }
        let subject = config["deliver_subject"].as_str().unwrap_or_default().to_owned();
        let (pending, question) = (BTreeMap::new(), None);
        let consumer =
            Consumer { config, subject, acks, next, delivered: 0, pending, unconfirmed: 0, question, active_at: now };
        self.consumers.insert(name.to_owned(), consumer);
    }

    fn first(&self) -> u64 {
        self.messages.first_key_value().map_or(self.last + 1, |(seq, _)| *seq)
    }

    fn info(&self, name: &str) -> Value {
        let Consumer { config, delivered, next, .. } = &self.consumers[name];
        json!({
            "name": name,
            "config": { "ack_policy": config["ack_policy"], "sourcing": config["sourcing"] == true },
            "delivered": { "consumer_seq": delivered, "stream_seq": next - 1 },
            "num_pending": self.messages.range(next..).count(),
        })
    }
}

fn header<'a>(message: &'a Message, name: &str) -> Option<&'a str> {
    std::str::from_utf8(header_value(message.headers.as_bytes(), name)?).ok()
}
