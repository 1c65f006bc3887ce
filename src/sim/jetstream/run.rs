//! A client that does all kinds of things at random, and does not wait for answers.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use super::model::{Consumer, Kind, Removal, SUBJECTS, Sent, Stream, There};
use super::world::{API, HOUR, SECOND, Served, World, consumer_request, error_of};
use crate::sim::persistence::Got;
use crate::sim::storage::disk::Faults;

const KINDS: [(&str, Kind); 5] = [
    ("LOG", Kind::Log),
    ("ONCE", Kind::Once),
    ("BUCKET", Kind::Bucket),
    ("QUEUE", Kind::Queue),
    ("INTEREST", Kind::Interest),
];
/// Consumers of a stream at most.
const CONSUMERS: usize = 3;
/// What an answer to a publish comes to, before its number.
const ANSWER: &str = "_INBOX.stored.";

/// The stream is being removed, or not yet made.
const STREAM_NOT_FOUND: u64 = 10059;
const CONSUMER_NOT_FOUND: u64 = 10014;
const WRONG_LAST_SEQUENCE: u64 = 10071;
/// There is no space.
const INSUFFICIENT_RESOURCES: u64 = 10023;
const MESSAGE_DELETE_FAILED: u64 = 10057;
const SEQUENCE_NOT_FOUND: u64 = 10043;

/// A request that is not answered yet. `stream` is a place in the list.
#[derive(Clone, Debug)]
pub(super) enum Call {
    Create { stream: usize },
    Delete { stream: usize },
    Remove { stream: usize, removal: usize },
    CreateConsumer { stream: usize, name: String },
    DeleteConsumer { stream: usize, name: String },
    Confirm { stream: usize, name: String, seq: u64 },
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
}

impl std::ops::AddAssign for Counts {
    fn add_assign(&mut self, other: Self) {
        self.answered += other.answered;
        self.duplicates += other.duplicates;
        self.outrun += other.outrun;
        self.refused += other.refused;
        self.confirmed += other.confirmed;
        self.again += other.again;
    }
}

pub(super) struct Run {
    pub(super) world: World,
    pub(super) rng: fastrand::Rng,
    pub(super) shards: u16,
    pub(super) streams: Vec<Stream>,
    /// Every message that was published, by its number.
    pub(super) sent: Vec<Sent>,
    /// By where their answers go, with the stream's life.
    pub(super) calls: BTreeMap<String, (u32, Call)>,
    pub(super) counts: Counts,
    /// Space is short.
    pub(super) is_narrow: bool,
    pub(super) context: String,
}

impl Run {
    pub(super) fn new(seed: u64) -> Self {
        let mut rng = fastrand::Rng::with_seed(seed);
        let shards = rng.u16(1..4);
        let served = if rng.bool() { Served::JetStream } else { Served::Both };
        Self {
            world: World::of_jetstream(served, shards),
            shards,
            streams: KINDS.iter().map(|(name, kind)| Stream::new(name, *kind)).collect(),
            rng,
            sent: Vec::new(),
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

    fn shard(&mut self) -> u16 {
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
        match self.rng.u8(..40) {
            0..=15 => self.publish(),
            16..=17 => self.publish_again(),
            18..=24 => drop(self.world.turn()),
            25..=28 => self.collect(Answering::Anything),
            29..=31 => self.fetch(),
            32 => self.create_or_delete(),
            33..=34 => self.create_or_delete_consumer(),
            35 => self.remove(),
            36 => self.purge(),
            37 if self.rng.u8(..10) == 0 => self.world.set_calendar(self.rng.i64(-HOUR..HOUR)),
            38 => self.come_or_go(),
            _ => self.world.skip(self.rng.i64(0..SECOND / 5)),
        }
    }

    fn publish(&mut self) {
        let stream = self.rng.usize(..self.streams.len());
        let one = &self.streams[stream];
        if one.there == There::No && self.rng.u8(..8) > 0 {
            return self.create_stream(stream);
        }
        let number = self.sent.len();
        let subject = one.subject(self.rng.u8(..SUBJECTS));
        let replaces = (one.kind == Kind::Bucket).then(|| one.revision_of(&subject, &self.sent));
        let headers = match (one.kind, replaces) {
            (Kind::Once, _) => format!("NATS/1.0\r\nNats-Msg-Id: {number}\r\n\r\n"),
            (_, Some(seq)) => format!("NATS/1.0\r\nNats-Expected-Last-Subject-Sequence: {seq}\r\n\r\n"),
            _ if self.rng.u8(..4) == 0 => format!("NATS/1.0\r\nMy-Header: {number}\r\n\r\n"),
            _ => String::new(),
        };
        let filler = match self.rng.u8(..40) {
            0 => self.rng.usize(..200_000),
            1..=3 => self.rng.usize(..10_000),
            _ => self.rng.usize(..100),
        };
        let life = one.life;
        self.sent.push(Sent { stream, life, subject, headers, filler, replaces, seq: None, is_refused: false });
        self.send(number);
    }

    fn send(&mut self, number: usize) {
        let shard = self.shard();
        let sent = &self.sent[number];
        let (reply, payload) = (format!("{ANSWER}{number}"), sent.payload(number));
        self.world.publish_with(shard, &sent.subject, &reply, sent.headers.as_bytes(), &payload);
    }

    /// Publishes messages with ids again, which may have arrived or not.
    fn publish_again(&mut self) {
        let stream = self.streams.iter().position(|stream| stream.kind == Kind::Once).expect("there is one");
        let life = self.streams[stream].life;
        let is_open = |sent: &Sent| (sent.stream, sent.life) == (stream, life) && sent.seq.is_none();
        let open = (0..self.sent.len()).filter(|number| is_open(&self.sent[*number])).collect::<Vec<_>>();
        for number in open {
            if self.rng.bool() {
                self.send(number);
            }
        }
    }

    fn create_stream(&mut self, stream: usize) {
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
            Call::CreateConsumer { stream: of, name: other } => (*of, other) == (stream, &name),
            _ => false,
        };
        let is_creating = self.calls.values().any(|(_, call)| creates(call));
        let subject = |verb: &str| format!("{API}CONSUMER.{verb}.{}.{name}", one.name);
        match one.consumers.iter().position(|consumer| consumer.name == name) {
            None => {
                let filter = match self.rng.u8(..4) {
                    // No two of a work queue want the same.
                    _ if one.kind == Kind::Queue => Some(one.subject(nth as u8)),
                    0 => Some(one.subject(self.rng.u8(..SUBJECTS))),
                    1 => Some(format!("{}.*", one.name)),
                    _ => None,
                };
                let consumer = Consumer {
                    name: name.clone(),
                    filter,
                    is_pushed: self.rng.u8(..4) == 0,
                    max_ack_pending: self.rng.u32(10..200),
                    there: There::Coming,
                    since: usize::MAX,
                    acked: BTreeSet::new(),
                    finals: BTreeSet::new(),
                    delivered: BTreeSet::new(),
                };
                let (subject, body) = (subject("CREATE"), consumer_request(&one.name, consumer.config(&one.name)));
                one.consumers.push(consumer);
                self.call(&subject, &body, Call::CreateConsumer { stream, name });
            }
            Some(place) if one.consumers[place].there == There::Yes && !is_creating && self.rng.u8(..5) == 0 => {
                let subject = subject("DELETE");
                one.consumers[place].there = There::Leaving;
                one.has_released = true;
                self.call(&subject, &Value::Null, Call::DeleteConsumer { stream, name });
            }
            Some(place) if one.consumers[place].there != There::Leaving => {
                let body = consumer_request(&one.name, one.consumers[place].config(&one.name));
                let subject = subject("CREATE");
                self.call(&subject, &body, Call::CreateConsumer { stream, name });
            }
            Some(_) => {}
        }
    }

    /// Removes a single message.
    fn remove(&mut self) {
        let stream = self.rng.usize(..self.streams.len());
        let one = &mut self.streams[stream];
        // Of a bucket, what an older message gives way to would depend on it.
        if one.kind == Kind::Bucket || one.known.is_empty() {
            return;
        }
        let seq = *one.known.keys().nth(self.rng.usize(..one.known.len())).expect("is one of them");
        one.removals.push(Removal { filter: None, seqs: seq..seq + 1, is_answered: false });
        let (removal, subject) = (one.removals.len() - 1, format!("{API}STREAM.MSG.DELETE.{}", one.name));
        let body = json!({"seq": seq, "no_erase": self.rng.bool()});
        self.call(&subject, &body, Call::Remove { stream, removal });
    }

    fn purge(&mut self) {
        let stream = self.rng.usize(..self.streams.len());
        let one = &mut self.streams[stream];
        let Some((last, _)) = one.known.last_key_value() else { return };
        let below = self.rng.u64(1..=last + 1);
        let filter = self.rng.bool().then(|| one.subject(self.rng.u8(..SUBJECTS)));
        let body = json!({"seq": below, "filter": filter.clone().unwrap_or_default()});
        one.removals.push(Removal { filter, seqs: 0..below, is_answered: false });
        let (removal, subject) = (one.removals.len() - 1, format!("{API}STREAM.PURGE.{}", one.name));
        self.call(&subject, &body, Call::Remove { stream, removal });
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
            if let Some(number) = got.inbox.strip_prefix(ANSWER) {
                self.publish_answered(number.parse().expect("a number"), &got.payload);
            } else if got.inbox.starts_with("_INBOX.messages.") {
                if !got.reply.is_empty() {
                    self.delivered(&got, answering);
                }
            } else if let Some((life, call)) = self.calls.remove(&got.inbox) {
                self.call_answered(life, call, &got.payload);
            }
        }
    }

    fn publish_answered(&mut self, number: usize, answer: &[u8]) {
        let answer: Value = serde_json::from_slice(answer).expect("an answer is JSON");
        let context = &self.context;
        let sent = &mut self.sent[number];
        let stream = &mut self.streams[sent.stream];
        assert!(sent.life <= stream.life, "{context}: {answer} of a stream that is not there");
        let error = error_of(&answer);
        if error > 0 {
            let last = answer["error"]["description"].as_str().and_then(|text| text.rsplit(' ').next()?.parse().ok());
            let is_outrun = error == WRONG_LAST_SEQUENCE && sent.replaces.is_some();
            let is_lost = sent.replaces.zip(last).is_some_and(|(expected, last): (u64, u64)| last < expected);
            let may_be_gone = || stream.removals.iter().any(|removal| removal.seqs.start == 0);
            assert!(
                is_outrun && (!is_lost || may_be_gone()) || self.is_narrow,
                "{context}: {answer} for {sent:?} in {stream:?}"
            );
            assert!(is_outrun || error == INSUFFICIENT_RESOURCES, "{context}: {answer} for {sent:?}");
            // What has an id may be taken when it comes again.
            sent.is_refused = stream.kind != Kind::Once;
            self.counts.outrun += u64::from(is_outrun);
            self.counts.refused += u64::from(!is_outrun);
            return;
        }
        let seq = answer["seq"].as_u64().expect("a number");
        let is_repeated = sent.seq.is_some_and(|before| before == seq);
        assert!(sent.seq.is_none() || is_repeated, "{context}: {sent:?} is stored as {seq} too");
        let is_duplicate = answer["duplicate"] == true;
        assert!(!is_duplicate || stream.kind == Kind::Once, "{context}: {answer} for {sent:?}");
        self.counts.answered += 1;
        self.counts.duplicates += u64::from(is_duplicate);
        sent.seq = Some(seq);
        if sent.life == stream.life {
            if stream.there == There::Coming {
                stream.there = There::Yes;
            }
            // An id outlives its message, whose removal an audit has accepted already.
            let is_removed = is_duplicate && seq <= stream.audited && !stream.known.contains_key(&seq);
            let stream = sent.stream;
            if !is_removed {
                self.learn(stream, seq, number);
            }
        }
    }

    /// A message is stored under that number, and that is flushed.
    pub(super) fn learn(&mut self, stream: usize, seq: u64, number: usize) {
        let one = &mut self.streams[stream];
        let known = *one.known.entry(seq).or_insert(number);
        let (sent, context) = (&self.sent, &self.context);
        assert_eq!(known, number, "{context}: {seq} of {} is {:?}, was {:?}", one.name, sent[number], sent[known]);
    }

    /// What was sent with this content, if it is as it was sent.
    pub(super) fn recognise(&self, stream: usize, subject: &str, headers: &[u8], payload: &[u8]) -> usize {
        let number = Sent::number_of(payload).unwrap_or_else(|| panic!("{}: {subject} has no sense", self.context));
        let sent = &self.sent[number];
        let is_whole = sent.subject == subject && sent.payload(number) == payload;
        let is_whole = is_whole && headers.starts_with(sent.headers.trim_end().as_bytes());
        assert!(is_whole, "{}: {number} is not as it was sent", self.context);
        let life = self.streams[stream].life;
        assert_eq!((sent.stream, sent.life), (stream, life), "{}: {number} was for another stream", self.context);
        assert!(!sent.is_refused, "{}: {sent:?} was refused, and is stored", self.context);
        number
    }

    fn delivered(&mut self, got: &Got, answering: Answering) {
        let tokens = got.reply.split('.').collect::<Vec<_>>();
        let ["$JS", "ACK", of, name, deliveries, seq, ..] = tokens[..] else { panic!("{}: {got:?}", self.context) };
        let seq = seq.parse::<u64>().expect("a number");
        let stream = self.streams.iter().position(|stream| stream.name == of).expect("there is one");
        let subject = &got.subject;
        let number = self.recognise(stream, subject, &got.headers, &got.payload);
        self.learn(stream, seq, number);
        let context = &self.context;
        let Some(consumer) = self.streams[stream].consumer(name) else {
            panic!("{context}: {got:?} from a consumer that has gone");
        };
        assert!(consumer.wants(subject), "{context}: {subject} came to {consumer:?}");
        assert!(!consumer.finals.contains(&seq), "{context}: {seq} of {of} comes again to {consumer:?}");
        consumer.delivered.insert(seq);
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
        if is_final && let Some(consumer) = self.streams[stream].consumer(name) {
            consumer.acked.insert(seq);
        }
        let (shard, confirms) = (self.shard(), self.rng.u8(..3));
        // Some ask for a confirmation, and some only when they say it a second time.
        if confirms != 1 || !is_final {
            self.world.publish(shard, reply, "", word.as_bytes());
        }
        if confirms > 0 && is_final {
            let (name, inbox) = (name.to_owned(), self.world.reply());
            self.world.publish(shard, reply, &inbox, word.as_bytes());
            self.calls.insert(inbox, (self.streams[stream].life, Call::Confirm { stream, name, seq }));
        }
    }

    fn call_answered(&mut self, life: u32, call: Call, answer: &[u8]) {
        let context = &self.context;
        if let Call::Confirm { stream, name, seq } = &call {
            let one = &mut self.streams[*stream];
            if one.life == life
                && let Some(consumer) = one.consumer(name)
            {
                consumer.finals.insert(*seq);
                self.counts.confirmed += 1;
            }
            return;
        }
        let answer: Value = serde_json::from_slice(answer).expect("an answer is JSON");
        let error = error_of(&answer);
        match call {
            Call::Create { stream } => {
                let one = &mut self.streams[stream];
                let is_late = one.life != life || one.there == There::Leaving;
                assert!(error == 0 || is_late, "{context}: {answer}");
                if !is_late {
                    one.there = There::Yes;
                }
            }
            Call::Delete { stream } => {
                assert_eq!(error, 0, "{context}: {answer}");
                self.streams[stream] = self.streams[stream].successor();
            }
            Call::Remove { stream, removal } => {
                let one = &mut self.streams[stream];
                if one.life != life || one.there == There::Leaving {
                    return;
                }
                let is_known = matches!(error, 0 | MESSAGE_DELETE_FAILED | SEQUENCE_NOT_FOUND) || self.is_narrow;
                assert!(is_known, "{context}: {answer}");
                one.removals[removal].is_answered |= error == 0;
            }
            Call::CreateConsumer { stream, name } => {
                let one = &mut self.streams[stream];
                let is_late = one.life != life || one.there == There::Leaving;
                if error > 0 {
                    // It may end, with its stream or without, before it is known how many messages wait for it.
                    let is_gone = match error {
                        STREAM_NOT_FOUND => is_late,
                        CONSUMER_NOT_FOUND => is_late || one.has_released,
                        _ => false,
                    };
                    return assert!(is_gone, "{context}: {answer}");
                }
                let since = self.sent.len();
                if let Some(consumer) = one.consumer(&name).filter(|one| !is_late && one.there == There::Coming) {
                    (consumer.there, consumer.since) = (There::Yes, since);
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
        for consumer in self.streams.iter_mut().flat_map(|stream| &mut stream.consumers) {
            consumer.delivered.clear();
        }
        self.shards = self.rng.u16(1..4);
        how(&mut self.world, self.shards);
    }
}
