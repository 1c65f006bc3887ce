//! A client that does all kinds of things at random, and does not wait for answers.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use super::model::{Consumer, Kind, SUBJECTS, Stream, There, subject_of};
use super::records::{Awaited, INSUFFICIENT_RESOURCES};
use super::world::{API, HOUR, SECOND, Served, World, consumer_request, error_of};
use crate::sim::persistence::Got;
use crate::sim::storage::disk::Faults;
use crate::verify::{Answer, Filter, OpId, Request, Restart, Time};

const KINDS: [(&str, Kind); 6] = [
    ("LOG", Kind::Log),
    ("ONCE", Kind::Once),
    ("BUCKET", Kind::Bucket { history: 2 }),
    ("KEYS", Kind::Bucket { history: 1 }),
    ("QUEUE", Kind::Queue),
    ("INTEREST", Kind::Interest),
];
/// Consumers of a stream at most.
const CONSUMERS: usize = 3;

/// The stream is being removed, or not yet made.
const STREAM_NOT_FOUND: u64 = 10059;
const CONSUMER_NOT_FOUND: u64 = 10014;
const MESSAGE_DELETE_FAILED: u64 = 10057;
const SEQUENCE_NOT_FOUND: u64 = 10043;

/// A request that is not answered yet. `stream` is a place in the list.
#[derive(Clone, Debug)]
pub(super) enum Call {
    Create { stream: usize },
    Delete { stream: usize },
    Remove { stream: usize, op: OpId },
    CreateConsumer { stream: usize, name: String, op: OpId },
    DeleteConsumer { stream: usize, name: String },
    Confirm { stream: usize, name: String, seq: u64, op: OpId },
}

/// What becomes of messages that have come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Answering {
    Nothing,
    /// What chance says, which may be nothing.
    Anything,
    Acks,
}

/// How often something happened that a test is for.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Counts {
    pub(super) answered: u64,
    pub(super) duplicates: u64,
    pub(super) outrun: u64,
    pub(super) refused: u64,
    pub(super) confirmed: u64,
    pub(super) again: u64,
    pub(super) read: u64,
}

impl std::ops::AddAssign for Counts {
    fn add_assign(&mut self, other: Self) {
        self.answered += other.answered;
        self.duplicates += other.duplicates;
        self.outrun += other.outrun;
        self.refused += other.refused;
        self.confirmed += other.confirmed;
        self.again += other.again;
        self.read += other.read;
    }
}

pub(super) struct Run {
    pub(super) world: World,
    pub(super) rng: fastrand::Rng,
    pub(super) shards: u16,
    pub(super) streams: Vec<Stream>,
    /// The clock of the histories, and its reading when the server was started.
    pub(super) now: Time,
    started: Time,
    /// Consumers that have been made.
    consumers: u32,
    /// Publishes and reads, by where their answers go.
    pub(super) awaited: BTreeMap<String, Awaited>,
    /// Other requests, by where their answers go, with the stream's life.
    pub(super) calls: BTreeMap<String, (u32, Call)>,
    pub(super) counts: Counts,
    /// Space is short.
    pub(super) is_narrow: bool,
    pub(super) context: String,
}

impl Run {
    pub(super) fn new(seed: u64) -> Self {
        // JetStream forks its generator from that of the thread.
        fastrand::seed(seed);
        let mut rng = fastrand::Rng::with_seed(seed);
        let shards = rng.u16(1..4);
        let served = if rng.bool() { Served::JetStream } else { Served::Both };
        Self {
            world: World::of_jetstream(served, shards),
            shards,
            streams: KINDS.iter().map(|(name, kind)| Stream::new(name, *kind)).collect(),
            rng,
            now: 0,
            started: 0,
            consumers: 0,
            awaited: BTreeMap::new(),
            calls: BTreeMap::new(),
            counts: Counts::default(),
            is_narrow: false,
            context: format!("seed {seed}"),
        }
    }

    pub(super) fn set_faults(&mut self, faults: Faults) {
        self.world.disks.values_mut().for_each(|disk| disk.faults = faults);
    }

    /// Bytes that the disk of each log has.
    pub(super) fn set_capacity(&mut self, bytes: u64) {
        self.world.disks.values_mut().for_each(|disk| disk.capacity = bytes);
    }

    pub(super) fn shard(&mut self) -> u16 {
        self.rng.u16(..self.shards)
    }

    fn call(&mut self, subject: &str, body: &Value, call: Call) {
        let (reply, shard) = (self.world.reply(), self.shard());
        let (Call::Create { stream }
        | Call::Delete { stream }
        | Call::Remove { stream, .. }
        | Call::CreateConsumer { stream, .. }
        | Call::DeleteConsumer { stream, .. }
        | Call::Confirm { stream, .. }) = &call;
        let life = self.streams[*stream].life;
        let body = if body.is_null() { String::new() } else { body.to_string() };
        self.world.publish(shard, subject, &reply, body.as_bytes());
        self.calls.insert(reply, (life, call));
    }

    pub(super) fn act(&mut self) {
        let stream = self.rng.usize(..self.streams.len());
        match self.rng.u8(..47) {
            0..=15 => self.publish(stream),
            16..=17 => self.publish_again(),
            18..=24 => drop(self.world.turn()),
            25..=28 => self.collect(Answering::Anything),
            29..=31 => self.fetch(),
            32 => self.create_or_delete(),
            33..=34 => self.create_or_delete_consumer(),
            35 => self.remove(stream),
            36 => self.purge(stream),
            37 if self.rng.u8(..10) == 0 => self.world.set_calendar(self.rng.i64(-HOUR..HOUR)),
            38 => self.come_or_go(),
            39..=41 => self.race_on_keys(),
            42..=44 => self.read_any(stream),
            45 => self.world.delay = self.rng.u32(..12),
            _ => self.world.skip(self.rng.i64(0..SECOND / 5)),
        }
    }

    pub(super) fn create_stream(&mut self, stream: usize) {
        let one = &mut self.streams[stream];
        if one.there == There::No {
            one.there = There::Coming;
        }
        let (subject, body) = (format!("{API}STREAM.CREATE.{}", one.name), one.config());
        self.call(&subject, &body, Call::Create { stream });
    }

    fn create_or_delete(&mut self) {
        let stream = self.rng.usize(..self.streams.len());
        // A request from another shard may come later than one that was sent after it.
        let is_creating =
            self.calls.values().any(|(_, call)| matches!(call, Call::Create { stream: of } if *of == stream));
        let one = &mut self.streams[stream];
        match one.there {
            There::Yes if !is_creating && self.rng.u8(..6) == 0 => {
                one.there = There::Leaving;
                let subject = format!("{API}STREAM.DELETE.{}", one.name);
                self.call(&subject, &Value::Null, Call::Delete { stream });
            }
            // Somebody asks for the same again, as the answer may have been lost.
            There::No | There::Coming | There::Yes => self.create_stream(stream),
            There::Leaving => {}
        }
    }

    fn create_or_delete_consumer(&mut self) {
        let stream = self.rng.usize(..self.streams.len());
        let one = &mut self.streams[stream];
        if one.there != There::Yes {
            return;
        }
        let nth = self.rng.usize(..CONSUMERS);
        let name = format!("c{nth}");
        let creates = |call: &Call| match call {
            Call::CreateConsumer { stream: of, name: other, .. } => (*of, other) == (stream, &name),
            _ => false,
        };
        let is_creating = self.calls.values().any(|(_, call)| creates(call));
        match one.consumers.iter().position(|consumer| consumer.name == name) {
            None => {
                let filter = match self.rng.u8(..4) {
                    // No two of a work queue want the same.
                    _ if one.kind == Kind::Queue => Some(one.history.subject(nth as u32)),
                    0 => Some(one.history.subject(self.rng.u32(..SUBJECTS))),
                    1 => Some(format!("{}.*", one.name)),
                    _ => None,
                };
                self.consumers += 1;
                let consumer = Consumer {
                    name: name.clone(),
                    id: self.consumers,
                    filter,
                    is_pushed: self.rng.u8(..4) == 0,
                    max_ack_pending: self.rng.u32(10..200),
                    there: There::Coming,
                    acked: BTreeSet::new(),
                    finals: BTreeSet::new(),
                    delivered: BTreeSet::new(),
                };
                one.consumers.push(consumer.clone());
                self.create_consumer(stream, &consumer);
            }
            Some(place) if one.consumers[place].there == There::Yes && !is_creating && self.rng.u8(..5) == 0 => {
                let (subject, id) = (format!("{API}CONSUMER.DELETE.{}.{name}", one.name), one.consumers[place].id);
                one.consumers[place].there = There::Leaving;
                one.has_released = true;
                self.begin(stream, 0, Request::DeleteConsumer(id));
                self.call(&subject, &Value::Null, Call::DeleteConsumer { stream, name });
            }
            Some(place) if one.consumers[place].there != There::Leaving => {
                let consumer = one.consumers[place].clone();
                self.create_consumer(stream, &consumer);
            }
            Some(_) => {}
        }
    }

    fn create_consumer(&mut self, stream: usize, consumer: &Consumer) {
        let op = self.begin(stream, 0, Request::Configure(consumer.id, consumer.subjects()));
        let (of, name) = (&self.streams[stream].name, consumer.name.clone());
        let (subject, body) = (format!("{API}CONSUMER.CREATE.{of}.{name}"), consumer_request(of, consumer.config(of)));
        self.call(&subject, &body, Call::CreateConsumer { stream, name, op });
    }

    /// Removes a single message.
    fn remove(&mut self, stream: usize) {
        let one = &mut self.streams[stream];
        let Some(&seq) = self.rng.choice(one.known.keys()) else { return };
        // Deletions would hide from the checks that a key with one value must never be empty.
        if one.kind == (Kind::Bucket { history: 1 }) {
            return;
        }
        one.known.remove(&seq);
        let subject = format!("{API}STREAM.MSG.DELETE.{}", one.name);
        let body = json!({"seq": seq, "no_erase": self.rng.bool()});
        let op = self.begin(stream, 0, Request::Remove { filter: Filter::All, seqs: seq..seq + 1 });
        self.call(&subject, &body, Call::Remove { stream, op });
    }

    fn purge(&mut self, stream: usize) {
        let one = &mut self.streams[stream];
        let Some((last, _)) = one.known.last_key_value() else { return };
        let below = self.rng.u64(1..=last + 1);
        let only = self.rng.bool().then(|| self.rng.u32(..SUBJECTS));
        let body =
            json!({"seq": below, "filter": only.map(|subject| one.history.subject(subject)).unwrap_or_default()});
        let (subject, filter) = (format!("{API}STREAM.PURGE.{}", one.name), only.map_or(Filter::All, Filter::one));
        one.known.retain(|seq, subject| *seq >= below || !filter.matches(*subject));
        let op = self.begin(stream, 0, Request::Remove { filter, seqs: 0..below });
        self.call(&subject, &body, Call::Remove { stream, op });
    }

    /// Somebody who gets messages goes away, or comes back.
    fn come_or_go(&mut self) {
        let stream = &self.streams[self.rng.usize(..self.streams.len())];
        if let Some(consumer) = stream.consumers.first() {
            let inbox = consumer.inbox_in(&stream.name);
            let listens = self.world.deaf.contains(&inbox);
            self.world.listen(&inbox, listens);
        }
    }

    fn fetch(&mut self) {
        let stream = self.rng.usize(..self.streams.len());
        let count = self.streams[stream].consumers.len();
        if count > 0 {
            let body = json!({
                "batch": self.rng.u32(1..60), "expires": self.rng.i64(1..2 * SECOND), "no_wait": self.rng.u8(..4) == 0,
            });
            self.ask(stream, self.rng.clone().usize(..count), &body);
        }
    }

    /// Asks a consumer for messages.
    pub(super) fn ask(&mut self, stream: usize, consumer: usize, body: &Value) {
        let shard = self.shard();
        let one = &self.streams[stream];
        let consumer = &one.consumers[consumer];
        if !consumer.is_pushed {
            let subject = format!("{API}CONSUMER.MSG.NEXT.{}.{}", one.name, consumer.name);
            self.world.publish(shard, &subject, &consumer.inbox_in(&one.name), body.to_string().as_bytes());
        }
    }

    /// Takes what has come.
    pub(super) fn collect(&mut self, answering: Answering) {
        for got in std::mem::take(&mut self.world.got) {
            if let Some(awaited) = self.awaited.remove(&got.inbox) {
                self.answered(awaited, &got);
            } else if got.inbox.starts_with("_INBOX.messages.") {
                if !got.reply.is_empty() {
                    self.delivered(&got, answering);
                }
            } else if let Some((life, call)) = self.calls.remove(&got.inbox) {
                self.call_answered(life, call, &got.payload);
            }
        }
    }

    fn delivered(&mut self, got: &Got, answering: Answering) {
        let tokens = got.reply.split('.').collect::<Vec<_>>();
        let ["$JS", "ACK", of, name, deliveries, seq, ..] = tokens[..] else { panic!("{}: {got:?}", self.context) };
        let seq = seq.parse::<u64>().expect("a number");
        let stream = self.streams.iter().position(|stream| stream.name == of).expect("there is one");
        let now = self.tick();
        let context = &self.context;
        let Some(consumer) = self.streams[stream].consumer(name) else {
            panic!("{context}: {got:?} from a consumer that has gone");
        };
        assert!(!consumer.finals.contains(&seq), "{context}: {seq} of {of} comes again to {consumer:?}");
        consumer.delivered.insert(seq);
        let (id, one) = (consumer.id, &mut self.streams[stream]);
        // Which request a delivery answers is not known, only that this process has got it.
        let op = one.history.begin(0, self.started, Request::Fetch(id));
        let seen = one.history.recognise(seq, &got.subject, &got.headers, &got.payload);
        one.history.finish(op, now, Answer::Messages(vec![seen]));
        one.known.insert(seq, subject_of(&got.subject));
        self.counts.again += u64::from(deliveries != "1");
        if answering != Answering::Nothing {
            self.answer(stream, name, seq, &got.reply, answering);
        }
    }

    fn answer(&mut self, stream: usize, name: &str, seq: u64, reply: &str, answering: Answering) {
        let word = match self.rng.u8(..16) {
            _ if answering == Answering::Acks => "+ACK",
            0..=3 => return,
            4 => "-NAK",
            5 => "-NAK {\"delay\": 100000000}",
            6 => "+WPI",
            7 => "+TERM",
            _ => "+ACK",
        };
        let is_final = matches!(word, "+ACK" | "+TERM");
        let consumer = self.streams[stream].consumer(name).expect("it has delivered");
        let id = consumer.id;
        if is_final {
            consumer.acked.insert(seq);
        }
        let op = is_final.then(|| self.begin(stream, 0, Request::Ack(id, seq)));
        let (shard, confirms) = (self.shard(), self.rng.u8(..3));
        // Some ask for a confirmation, and some only when they say it a second time.
        if confirms != 1 || !is_final {
            self.world.publish(shard, reply, "", word.as_bytes());
        }
        if let Some(op) = op.filter(|_| confirms > 0) {
            let (name, inbox) = (name.to_owned(), self.world.reply());
            self.world.publish(shard, reply, &inbox, word.as_bytes());
            self.calls.insert(inbox, (self.streams[stream].life, Call::Confirm { stream, name, seq, op }));
        }
    }

    fn call_answered(&mut self, life: u32, call: Call, answer: &[u8]) {
        let context = &self.context.clone();
        if let Call::Confirm { stream, name, seq, op } = &call {
            let one = &mut self.streams[*stream];
            if one.life == life
                && let Some(consumer) = one.consumer(name)
            {
                consumer.finals.insert(*seq);
                self.counts.confirmed += 1;
                self.finish(*stream, *op, Answer::Done);
            }
            return;
        }
        let answer: Value = serde_json::from_slice(answer).expect("an answer is JSON");
        let error = error_of(&answer);
        match call {
            Call::Create { stream } => {
                let one = &mut self.streams[stream];
                let is_late = one.life != life || one.there == There::Leaving;
                // It stays in doubt, as another request for it may find room. The next audit tells.
                let lacks_room = self.is_narrow && error == INSUFFICIENT_RESOURCES && one.there != There::Yes;
                assert!(error == 0 || is_late || lacks_room, "{context}: {answer}");
                if error == 0 && !is_late {
                    one.there = There::Yes;
                }
            }
            Call::Delete { stream } => {
                assert_eq!(error, 0, "{context}: {answer}");
                self.verify(stream);
                self.streams[stream] = self.streams[stream].successor();
            }
            Call::Remove { stream, op } => {
                let one = &self.streams[stream];
                if one.life != life || one.there == There::Leaving {
                    return;
                }
                let is_known = matches!(error, 0 | MESSAGE_DELETE_FAILED | SEQUENCE_NOT_FOUND) || self.is_narrow;
                assert!(is_known, "{context}: {answer}");
                if let Some(answer) = Answer::of_json(&answer) {
                    self.finish(stream, op, answer);
                }
            }
            Call::CreateConsumer { stream, name, op } => {
                let one = &mut self.streams[stream];
                let is_late = one.life != life || one.there == There::Leaving;
                if error > 0 {
                    // It may end, with its stream or without, before it is known how many messages wait for it.
                    let is_expected = match error {
                        STREAM_NOT_FOUND => is_late,
                        CONSUMER_NOT_FOUND => is_late || one.has_released,
                        // Only a new one needs room.
                        INSUFFICIENT_RESOURCES if self.is_narrow => {
                            is_late || one.consumer(&name).is_none_or(|consumer| consumer.there != There::Yes)
                        }
                        _ => false,
                    };
                    return assert!(is_expected, "{context}: {answer}");
                }
                if let Some(consumer) = one.consumer(&name).filter(|one| !is_late && one.there == There::Coming) {
                    consumer.there = There::Yes;
                    self.finish(stream, op, Answer::Done);
                }
            }
            Call::DeleteConsumer { stream, name } => {
                let one = &mut self.streams[stream];
                if one.life != life || one.there == There::Leaving {
                    return assert!(matches!(error, 0 | STREAM_NOT_FOUND | CONSUMER_NOT_FOUND), "{context}: {answer}");
                }
                assert_eq!(error, 0, "{context}: {answer}");
                one.consumers.retain(|consumer| consumer.name != name);
            }
            Call::Confirm { .. } => {}
        }
    }

    /// The process is killed, and started with another number of shards perhaps.
    pub(super) fn kill(&mut self, how: fn(&mut World, u16)) {
        // What has left the server has arrived.
        self.collect(Answering::Nothing);
        self.calls.clear();
        self.awaited.clear();
        for stream in 0..self.streams.len() {
            self.record(stream, Request::Restart(Restart::Kill), Answer::Done);
        }
        self.started = self.tick();
        for consumer in self.streams.iter_mut().flat_map(|stream| &mut stream.consumers) {
            consumer.delivered.clear();
        }
        self.shards = self.rng.u16(1..4);
        how(&mut self.world, self.shards);
    }
}
