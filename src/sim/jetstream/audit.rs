//! Looks at everything that the server holds, and compares it with what its clients know.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use super::model::{Stream, There, subject_of};
use super::records::info_of;
use super::run::{Answering, Call, Run};
use super::world::{API, SECOND};
use crate::sim::storage::disk::Faults;
use crate::verify::{Answer, Filter, Query, Request, Subject, header};

/// Where messages come that the audit asks for, before their number.
const READ: &str = "_INBOX.read.";

fn number(of: &Value) -> u64 {
    of.as_u64().unwrap_or_else(|| panic!("{of} is no number"))
}

/// The names in a list.
fn names(of: &Value) -> BTreeSet<String> {
    let text = |name: &Value| name.as_str().expect("a name").to_owned();
    of.as_array().into_iter().flatten().map(text).collect()
}

impl Run {
    /// Compares. Nothing fails meanwhile, and nobody acknowledges anything.
    pub(super) fn audit(&mut self) {
        let faults = self.world.disks.values().next().map_or(Faults::default(), |disk| disk.faults);
        self.set_faults(Faults::default());
        // Somebody makes room, as nothing is answered without.
        let capacity = self.world.disks.values().next().map_or(u64::MAX, |disk| disk.capacity);
        if self.is_narrow {
            self.set_capacity(1 << 40);
        }
        // Whatever has failed is tried again.
        for _ in 0..3 {
            self.world.pass(SECOND);
            self.collect(Answering::Nothing);
        }
        // Nobody answers for what deserves no answer.
        self.calls.retain(|_, (_, call)| !matches!(call, Call::Confirm { .. }));
        assert!(self.calls.is_empty() || self.is_narrow, "{}: no answers to {:?}", self.context, self.calls);
        // A stream that turns out to be gone takes its history along.
        (0..self.streams.len()).for_each(|stream| self.verify(stream));
        self.audit_streams();
        let (mut consumers, mut bytes) = (0, 0);
        for stream in 0..self.streams.len() {
            if self.streams[stream].there == There::Yes {
                bytes += self.audit_stream(stream);
                consumers += self.streams[stream].consumers.len();
            }
        }
        let info = self.world.done(0, "INFO", &Value::Null);
        let there = self.streams.iter().filter(|stream| stream.there == There::Yes).count();
        assert_eq!((number(&info["streams"]), number(&info["consumers"])), (there as u64, consumers as u64), "{info}");
        assert_eq!(number(&info["storage"]), bytes, "{}: {info}", self.context);
        self.set_faults(faults);
        self.set_capacity(capacity);
    }

    /// Which streams there are.
    fn audit_streams(&mut self) {
        let listed = self.world.done(0, "STREAM.NAMES", &Value::Null);
        let mut listed = names(&listed["streams"]);
        for stream in &mut self.streams {
            let is_there = listed.remove(&stream.name);
            match stream.there {
                There::Yes => assert!(is_there, "{}: {} is lost", self.context, stream.name),
                There::No => assert!(!is_there, "{}: {} is there again", self.context, stream.name),
                There::Coming | There::Leaving if is_there => stream.there = There::Yes,
                There::Coming | There::Leaving => *stream = stream.successor(),
            }
        }
        assert!(listed.is_empty(), "{}: {listed:?} are there too", self.context);
    }

    /// Reads and records all messages of a stream. Returns their subjects, by number.
    fn read(&mut self, stream: usize, numbers: std::ops::RangeInclusive<u64>) -> BTreeMap<u64, Subject> {
        let name = self.streams[stream].name.clone();
        for seq in numbers {
            let body = json!({"seq": seq}).to_string();
            self.world.publish(0, &format!("{API}DIRECT.GET.{name}"), &format!("{READ}{seq}"), body.as_bytes());
        }
        self.world.settle();
        let (read, others) =
            std::mem::take(&mut self.world.got).into_iter().partition(|got| got.inbox.starts_with(READ));
        self.world.got = others;
        let read: Vec<crate::sim::persistence::Got> = read;
        let (mut found, mut seen) = (BTreeMap::new(), Vec::new());
        for got in read.iter().filter(|got| !got.headers.starts_with(b"NATS/1.0 404")) {
            let message = self.direct(stream, got);
            assert_eq!(got.inbox, format!("{READ}{}", message.seq), "{}", self.context);
            found.insert(message.seq, subject_of(header(&got.headers, "Nats-Subject").expect("it has a subject")));
            seen.push(message);
        }
        seen.sort_by_key(|message| message.seq);
        let end = seen.last().map_or(1, |message| message.seq + 1);
        self.record(stream, Request::Read(Query::Next(Filter::All, 1)), Answer::Messages(seen));
        self.record(stream, Request::Read(Query::Next(Filter::All, end)), Answer::Messages(Vec::new()));
        found
    }

    /// Everything in a stream. Returns its bytes.
    fn audit_stream(&mut self, stream: usize) -> u64 {
        let name = self.streams[stream].name.clone();
        let info = self.world.done(0, &format!("STREAM.INFO.{name}"), &json!({"subjects_filter": ">"}));
        self.record(stream, Request::Read(Query::Info), info_of(&info).expect("it is no error"));
        let state = &info["state"];
        let (first, last) = (number(&state["first_seq"]), number(&state["last_seq"]));
        let found = self.read(stream, first.max(1)..=last);
        let context = format!("{}, {name}: {state}", self.context);
        assert_eq!(number(&state["messages"]), found.len() as u64, "{context}: {found:?}");
        let expected_first = found.keys().next().copied().unwrap_or(if last == 0 { 0 } else { last + 1 });
        assert_eq!(first, expected_first, "{context}");
        self.verify(stream);
        let one = &self.streams[stream];
        let released = found.iter().find(|(seq, subject)| one.is_released(**seq, **subject));
        assert!(released.is_none(), "{context}: {released:?} is there again: {:?}", one.consumers);
        self.audit_consumers(stream, &found);
        let one = &mut self.streams[stream];
        (one.known, one.has_released) = (found, false);
        number(&state["bytes"])
    }

    /// Which consumers a stream has, and how far they are.
    fn audit_consumers(&mut self, stream: usize, found: &BTreeMap<u64, Subject>) {
        let name = self.streams[stream].name.clone();
        let listed = self.world.done(0, &format!("CONSUMER.NAMES.{name}"), &Value::Null);
        let mut listed = names(&listed["consumers"]);
        let (context, mut made) = (&self.context, Vec::new());
        self.streams[stream].consumers.retain_mut(|consumer| {
            let is_there = listed.remove(&consumer.name);
            assert!(is_there || consumer.there != There::Yes, "{context}: {consumer:?} of {name} is lost");
            if consumer.there == There::Coming && is_there {
                made.push(Request::Configure(consumer.id, consumer.subjects()));
            }
            consumer.there = There::Yes;
            is_there
        });
        assert!(listed.is_empty(), "{context}: {listed:?} of {name} are there too");
        made.into_iter().for_each(|request| self.record(stream, request, Answer::Done));
        for nth in 0..self.streams[stream].consumers.len() {
            let consumer = &self.streams[stream].consumers[nth];
            let call = format!("CONSUMER.INFO.{name}.{}", consumer.name);
            let info = self.world.done(0, &call, &Value::Null);
            let (one, context) = (&self.streams[stream], format!("{}, {info}", self.context));
            let consumer = &one.consumers[nth];
            let delivered = number(&info["delivered"]["stream_seq"]);
            let wanted = found.iter().filter(|(_, subject)| consumer.wants(**subject));
            let (before, behind): (Vec<_>, Vec<_>) = wanted.map(|(seq, _)| *seq).partition(|seq| *seq <= delivered);
            assert_eq!(number(&info["num_pending"]), behind.len() as u64, "{context}: {behind:?}");
            let open = number(&info["num_ack_pending"]);
            let most = before.iter().filter(|seq| !consumer.finals.contains(seq)).count() as u64;
            let least = before.iter().filter(|seq| !consumer.acked.contains(seq)).count() as u64;
            assert!((least..=most).contains(&open), "{context}: {least} to {most} of {before:?} are open");
        }
    }

    /// Acknowledges everything until nothing comes any more: whatever was not acknowledged before must have come then.
    pub(super) fn drain(&mut self) {
        self.set_faults(Faults::default());
        self.set_capacity(1 << 40);
        for inbox in self.world.deaf.clone() {
            self.world.listen(&inbox, true);
        }
        self.audit();
        let everything = self.streams.clone();
        for round in 0.. {
            let mut open = Vec::new();
            for stream in 0..self.streams.len() {
                for consumer in 0..self.streams[stream].consumers.len() {
                    let one = &self.streams[stream];
                    let call = format!("CONSUMER.INFO.{}.{}", one.name, one.consumers[consumer].name);
                    let info = self.world.done(0, &call, &Value::Null);
                    if number(&info["num_pending"]) + number(&info["num_ack_pending"]) > 0 {
                        open.push(info);
                    }
                    self.ask(stream, consumer, &json!({"batch": 200, "expires": SECOND}));
                }
            }
            if open.is_empty() {
                break;
            }
            assert!(round < 300, "{}: deliveries do not end: {open:?}", self.context);
            self.world.pass(2 * SECOND);
            self.collect(Answering::Acks);
        }
        // What was on its way when it was acknowledged.
        self.collect(Answering::Nothing);
        for (before, stream) in everything.iter().zip(&mut self.streams) {
            for consumer in &mut stream.consumers {
                let wanted = before.known.iter().filter(|(_, subject)| consumer.wants(**subject));
                let missing = wanted
                    .map(|(seq, _)| seq)
                    .find(|seq| !consumer.delivered.contains(seq) && !consumer.acked.contains(seq));
                assert!(missing.is_none(), "{}: {missing:?} of {} never came", self.context, before.name);
                // The server knows of all of them, and goes on.
                consumer.finals.extend(&consumer.acked);
            }
        }
        for stream in 0..self.streams.len() {
            for consumer in self.streams[stream].consumers.clone() {
                self.record(stream, Request::Drain(consumer.id), Answer::Done);
            }
        }
        self.audit();
        let is_kept = |stream: &&Stream| stream.there == There::Yes;
        for stream in self.streams.iter().filter(is_kept) {
            for consumer in &stream.consumers {
                let left = stream.known.iter().filter(|(seq, _)| consumer.finals.contains(seq)).count();
                let keeps = matches!(stream.kind, super::model::Kind::Queue);
                assert!(!keeps || left == 0, "{}: {left} messages of {} are left", self.context, stream.name);
            }
        }
    }
}
