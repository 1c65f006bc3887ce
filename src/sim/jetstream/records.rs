//! Publishes and reads that race with each other, recorded in the history of their stream for [`crate::verify`].

use serde_json::{Value, json};

use super::model::{Kind, SUBJECTS, There, subject_of};
use super::run::Run;
use super::world::{API, error_of};
use crate::sim::persistence::Got;
use crate::verify::{Answer, Filter, Level, OpId, Publish, Query, Request, Rollup, Seen, Time, check, header};

const WRONG_LAST_SEQUENCE: u64 = 10071;
/// There is no space.
pub(super) const INSUFFICIENT_RESOURCES: u64 = 10023;
const NO_MESSAGE_FOUND: u64 = 10037;

/// A recorded request that has not been answered, or not completely.
#[derive(Debug)]
pub(super) struct Awaited {
    stream: usize,
    life: u32,
    op: OpId,
    form: Form,
}

/// How the answer comes.
#[derive(Debug)]
enum Form {
    /// As the acknowledgement of this message.
    Ack(OpId, Publish),
    Get,
    Direct,
    /// As these messages so far, and a status that ends them.
    Several(Vec<Seen>),
    Info,
}

impl Run {
    /// The next reading of the histories' clock, which counts events. An answer gets its time when it is collected.
    pub(super) fn tick(&mut self) -> Time {
        self.now += 1000;
        self.now
    }

    pub(super) fn begin(&mut self, stream: usize, shard: u16, request: Request) -> OpId {
        let now = self.tick();
        self.streams[stream].history.begin(shard.into(), now, request)
    }

    pub(super) fn finish(&mut self, stream: usize, op: OpId, answer: Answer) {
        let now = self.tick();
        self.streams[stream].history.finish(op, now, answer);
    }

    /// Records what has been found out while nothing else happened.
    pub(super) fn record(&mut self, stream: usize, request: Request, answer: Answer) {
        let op = self.begin(stream, 0, request);
        self.finish(stream, op, answer);
    }

    /// Fails if the history of a stream breaks a promise.
    pub(super) fn verify(&self, stream: usize) {
        let one = &self.streams[stream];
        let violations: Vec<String> = check(&one.history, Level::Strict).iter().map(ToString::to_string).collect();
        assert!(violations.is_empty(), "{}, {}:\n{}", self.context, one.name, violations.join("\n"));
    }

    pub(super) fn publish(&mut self, stream: usize) {
        let one = &self.streams[stream];
        if one.there == There::No && self.rng.u8(..8) > 0 {
            return self.create_stream(stream);
        }
        let padding_bytes = match self.rng.u8(..40) {
            0 => self.rng.usize(..200_000),
            1..=3 => self.rng.usize(..10_000),
            // Cleaning keeps small messages from filling a disk.
            4..=10 if self.is_narrow => self.rng.usize(..200_000),
            _ => self.rng.usize(..100),
        };
        let plain = Publish { subject: self.rng.u32(..SUBJECTS), padding_bytes, ..Publish::default() };
        let publish = match (one.kind, self.rng.u8(..8)) {
            (Kind::Once, _) => Publish { has_id: true, ..plain },
            (Kind::Bucket { .. }, 0) => Publish { marker: Some("DEL"), ..plain },
            (Kind::Bucket { .. }, 1) => Publish { marker: Some("PURGE"), rollup: Some(Rollup::Subject), ..plain },
            (Kind::Bucket { .. }, 2..=4) => Publish { expected: Some(one.revision_of(plain.subject)), ..plain },
            _ => plain,
        };
        let shard = self.shard();
        let op = self.begin(stream, shard, Request::Publish(publish));
        if publish.has_id {
            self.streams[stream].unanswered.insert(op, publish);
        }
        self.send(stream, shard, op, op, publish);
    }

    /// Publishes messages with ids again, which may have arrived or not.
    pub(super) fn publish_again(&mut self) {
        let stream = self.streams.iter().position(|stream| stream.kind == Kind::Once).expect("there is one");
        for (message, publish) in self.streams[stream].unanswered.clone() {
            if self.rng.bool() {
                let shard = self.shard();
                let op = self.begin(stream, shard, Request::Resend(message));
                self.send(stream, shard, op, message, publish);
            }
        }
    }

    /// Overwrites keys of a bucket and reads them, at all stages of the way to the disk.
    pub(super) fn race_on_keys(&mut self) {
        let buckets =
            (0..self.streams.len()).filter(|stream| matches!(self.streams[*stream].kind, Kind::Bucket { .. }));
        let stream = self.rng.choice(buckets.collect::<Vec<_>>()).expect("there is one");
        for _ in 0..self.rng.u8(2..12) {
            match self.rng.u8(..6) {
                0 | 1 => self.publish(stream),
                2 => drop(self.world.turn()),
                _ => self.read_any(stream),
            }
        }
    }

    /// Reads in one of the ways that need no consumer.
    pub(super) fn read_any(&mut self, stream: usize) {
        let one = &self.streams[stream];
        if one.there != There::Yes {
            return;
        }
        let key = self.rng.u32(..SUBJECTS);
        let (name, all) = (one.history.subject(key), format!("{}.*", one.name));
        let seq = self.rng.u64(1..one.known.last_key_value().map_or(0, |(seq, _)| *seq) + 3);
        let (call, body, query, form) = match self.rng.u8(..8) {
            0 | 1 => ("DIRECT.GET", json!({"last_by_subj": name}), Query::Last(Filter::one(key)), Form::Direct),
            2 | 3 => ("STREAM.MSG.GET", json!({"last_by_subj": name}), Query::Last(Filter::one(key)), Form::Get),
            4 => ("DIRECT.GET", json!({"multi_last": [all]}), Query::Last(Filter::All), Form::Several(Vec::new())),
            5 => ("DIRECT.GET", json!({"seq": seq}), Query::At(seq), Form::Direct),
            6 => {
                let body = json!({"seq": seq, "next_by_subj": name, "batch": 5});
                ("DIRECT.GET", body, Query::Next(Filter::one(key), seq), Form::Several(Vec::new()))
            }
            _ => ("STREAM.INFO", json!({"subjects_filter": ">"}), Query::Info, Form::Info),
        };
        let (subject, shard) = (format!("{API}{call}.{}", one.name), self.shard());
        let op = self.begin(stream, shard, Request::Read(query));
        let reply = self.await_answer(stream, op, form);
        self.world.publish(shard, &subject, &reply, body.to_string().as_bytes());
    }

    fn send(&mut self, stream: usize, shard: u16, op: OpId, message: OpId, publish: Publish) {
        let (subject, headers, payload) = self.streams[stream].history.message(message);
        let reply = self.await_answer(stream, op, Form::Ack(message, publish));
        self.world.publish_with(shard, &subject, &reply, headers.as_bytes(), &payload);
    }

    fn await_answer(&mut self, stream: usize, op: OpId, form: Form) -> String {
        let reply = self.world.reply();
        self.awaited.insert(reply.clone(), Awaited { stream, life: self.streams[stream].life, op, form });
        reply
    }

    /// Records an answer, unless it says that a disk has failed or it may be about another stream of the same name.
    pub(super) fn answered(&mut self, Awaited { stream, life, op, form }: Awaited, got: &Got) {
        let one = &self.streams[stream];
        if one.life != life || one.there == There::Leaving && !matches!(form, Form::Ack(..)) {
            return;
        }
        let json = || serde_json::from_slice::<Value>(&got.payload).expect("an answer is JSON");
        let status = got.headers.strip_prefix(b"NATS/1.0 ").map(|rest| &rest[..3]);
        let answer = match (form, status) {
            (Form::Ack(message, publish), _) => Some(self.acknowledged(stream, message, publish, &json())),
            (Form::Get, _) => self.gotten(stream, &json()),
            (Form::Info, _) => info_of(&json()),
            (Form::Direct, None) => Some(Answer::Messages(vec![self.direct(stream, got)])),
            (Form::Direct, Some(b"404")) => Some(Answer::Messages(Vec::new())),
            (Form::Several(found), Some(b"204" | b"404")) => Some(Answer::Messages(found)),
            (Form::Several(mut found), None) => {
                found.push(self.direct(stream, got));
                self.awaited.insert(got.inbox.clone(), Awaited { stream, life, op, form: Form::Several(found) });
                None
            }
            (Form::Direct | Form::Several(_), Some(_)) => None,
        };
        if let Some(answer) = answer {
            self.counts.read += u64::from(matches!(answer, Answer::Messages(_)));
            self.finish(stream, op, answer);
        }
    }

    fn acknowledged(&mut self, stream: usize, message: OpId, publish: Publish, answer: &Value) -> Answer {
        let (one, context) = (&mut self.streams[stream], &self.context);
        match error_of(answer) {
            0 => {
                let is_duplicate = answer["duplicate"] == true;
                assert!(!is_duplicate || publish.has_id, "{context}: {answer} for {publish:?}");
                self.counts.answered += 1;
                self.counts.duplicates += u64::from(is_duplicate);
                one.known.insert(answer["seq"].as_u64().expect("a number"), publish.subject);
                one.unanswered.remove(&message);
                if one.there == There::Coming {
                    one.there = There::Yes;
                }
            }
            WRONG_LAST_SEQUENCE if publish.expected.is_some() => self.counts.outrun += 1,
            INSUFFICIENT_RESOURCES if self.is_narrow => self.counts.refused += 1,
            _ => panic!("{context}: {answer} for {publish:?} in {}", one.name),
        }
        Answer::of_json(answer).expect("these errors are refusals")
    }

    fn gotten(&self, stream: usize, answer: &Value) -> Option<Answer> {
        if error_of(answer) == NO_MESSAGE_FOUND {
            return Some(Answer::Messages(Vec::new()));
        }
        let message = &answer["message"];
        let bytes = |field: &str| {
            data_encoding::BASE64.decode(message[field].as_str().unwrap_or_default().as_bytes()).expect("is Base64")
        };
        let (seq, subject) = (message["seq"].as_u64()?, message["subject"].as_str()?);
        Some(Answer::Messages(vec![self.streams[stream].history.recognise(
            seq,
            subject,
            &bytes("hdrs"),
            &bytes("data"),
        )]))
    }

    /// The message in the answer to a direct get.
    pub(super) fn direct(&self, stream: usize, got: &Got) -> Seen {
        let field = |name| header(&got.headers, name).expect("it says where it is from");
        let seq = field("Nats-Sequence").parse().expect("a number");
        self.streams[stream].history.recognise(seq, field("Nats-Subject"), &got.headers, &got.payload)
    }
}

/// What the answer to a request for stream info with all subjects says, unless it is an error.
pub(super) fn info_of(answer: &Value) -> Option<Answer> {
    let names = answer["state"]["subjects"].as_object().into_iter().flat_map(|subjects| subjects.keys());
    let subjects = names.map(|name| subject_of(name)).collect();
    Some(Answer::Info { last_seq: answer["state"]["last_seq"].as_u64()?, subjects })
}
