//! What the clients of [`jetstream`](crate::storage::jetstream) do beside plain publishes while the server fails: counters, atomic
//! batches, copies of streams, and streams that are restored from an archive.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use serde_json::{Value, json};

use crate::storage::jetstream::{Connection, Workload};
use crate::support::TIMEOUT;

/// Streams that these workloads need.
pub(crate) fn create(connection: &mut Connection) {
    for (name, more) in [
        ("COUNTS", json!({"allow_msg_counter": true, "allow_direct": true})),
        ("BATCHES", json!({"allow_atomic": true})),
        ("ARCHIVED", json!({})),
    ] {
        let mut config = json!({"name": name, "subjects": [format!("{name}.>")]});
        config.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        connection.done(&format!("STREAM.CREATE.{name}"), &config).unwrap();
    }
    let mirror = json!({"name": "MIRROR", "mirror": {"name": "WINDOW"}});
    connection.done("STREAM.CREATE.MIRROR", &mirror).unwrap();
    let both = json!({"name": "BOTH", "sources": [{"name": "SINGLE"}, {"name": "ONCE"}]});
    connection.done("STREAM.CREATE.BOTH", &both).unwrap();
}

/// The value of a member of an answer that is no error.
fn told(payload: &[u8], member: &str) -> Value {
    let told: Value = serde_json::from_slice(payload).unwrap();
    assert!(told["error"].is_null(), "{told}");
    told[member].clone()
}

/// Adds numbers up.
#[derive(Default)]
pub(crate) struct Counters {
    sums: BTreeMap<u64, u64>,
    /// What was to be added where, and may have been.
    open: Option<(u64, u64)>,
    next: u64,
}

impl Counters {
    fn look(&mut self, connection: &mut Connection, place: u64) -> Option<u64> {
        let found = connection.ask(&format!("$JS.API.DIRECT.GET.COUNTS.COUNTS.{place}"), "", b"")?;
        if found.payload.is_empty() {
            return Some(0);
        }
        Some(told(&found.payload, "val").as_str().unwrap().parse().unwrap())
    }

    fn settle(&mut self, connection: &mut Connection) -> Option<()> {
        let Some((place, added)) = self.open else { return Some(()) };
        let (sum, before) = (self.look(connection, place)?, self.sums.get(&place).copied().unwrap_or(0));
        assert!(sum == before || sum == before + added, "counter {place}: {sum}, was {before} and {added} was added");
        self.sums.insert(place, sum);
        self.open = None;
        Some(())
    }
}

impl Workload for Counters {
    fn run(&mut self, connection: &mut Connection, progress: &AtomicU64) -> Option<()> {
        self.settle(connection)?;
        loop {
            self.next += 1;
            let (place, added) = (self.next % 5, self.next % 100 + 1);
            self.open = Some((place, added));
            let headers = format!("NATS/1.0\r\nNats-Incr: +{added}\r\n\r\n");
            let answer = connection.ask(&format!("COUNTS.{place}"), &headers, b"")?;
            let sum = self.sums.entry(place).or_default();
            *sum += added;
            assert_eq!(told(&answer.payload, "val"), json!(sum.to_string()));
            self.open = None;
            progress.fetch_add(1, Ordering::Relaxed);
        }
    }

    fn verify(&mut self, connection: &mut Connection) {
        self.settle(connection).unwrap();
        for (place, sum) in self.sums.clone() {
            assert_eq!(self.look(connection, place), Some(sum), "counter {place}");
        }
    }
}

/// Messages that count together or not at all.
#[derive(Default)]
pub(crate) struct Batches {
    next: u64,
    acknowledged: BTreeSet<u64>,
}

/// Messages of a batch.
fn length(batch: u64) -> u64 {
    batch % 40 + 2
}

impl Workload for Batches {
    fn run(&mut self, connection: &mut Connection, progress: &AtomicU64) -> Option<()> {
        loop {
            self.next += 1;
            let (batch, length) = (self.next, length(self.next));
            for number in 1..=length {
                let commit = if number == length { "Nats-Batch-Commit: 1\r\n" } else { "" };
                let headers =
                    format!("NATS/1.0\r\nNats-Batch-Id: {batch}\r\nNats-Batch-Sequence: {number}\r\n{commit}\r\n");
                let payload = format!("{batch} {number}");
                if number < length {
                    connection.publish("BATCHES.x", "started", &headers, payload.as_bytes())?;
                } else {
                    let answer = connection.ask("BATCHES.x", &headers, payload.as_bytes())?;
                    assert_eq!(told(&answer.payload, "count"), length);
                }
            }
            self.acknowledged.insert(batch);
            progress.fetch_add(length, Ordering::Relaxed);
        }
    }

    fn verify(&mut self, connection: &mut Connection) {
        let mut there: BTreeMap<u64, Vec<u64>> = BTreeMap::new();
        for (_, _, payload) in connection.everything("BATCHES") {
            let text = String::from_utf8(payload).unwrap();
            let (batch, number) = text.split_once(' ').unwrap();
            there.entry(batch.parse().unwrap()).or_default().push(number.parse().unwrap());
        }
        for (batch, numbers) in &there {
            assert!(numbers.iter().copied().eq(1..=length(*batch)), "batch {batch} is not whole: {numbers:?}");
        }
        let lost = self.acknowledged.iter().find(|batch| !there.contains_key(batch));
        assert_eq!(lost, None, "a batch is lost");
    }
}

/// Copies of what other workloads publish: nothing is missing in the end, and nothing is there twice.
pub(crate) struct Copies;

impl Copies {
    fn await_state(connection: &mut Connection, stream: &str, is_done: impl Fn(&Value) -> bool) {
        let since = Instant::now();
        loop {
            let state = connection.done(&format!("STREAM.INFO.{stream}"), &Value::Null).unwrap()["state"].take();
            if is_done(&state) {
                return;
            }
            assert!(since.elapsed() < 4 * TIMEOUT, "{stream} does not become whole: {state}");
        }
    }
}

impl Workload for Copies {
    fn run(&mut self, _: &mut Connection, _: &AtomicU64) -> Option<()> {
        None
    }

    fn verify(&mut self, connection: &mut Connection) {
        let origin = connection.everything("WINDOW");
        let last = origin.last().map_or(0, |(seq, _, _)| *seq);
        Self::await_state(connection, "MIRROR", |state| state["last_seq"] == last);
        assert!(connection.everything("MIRROR") == origin, "the mirror is not the same");
        let parts = ["SINGLE", "ONCE"].map(|name| connection.everything(name));
        let count = parts.iter().map(Vec::len).sum::<usize>();
        Self::await_state(connection, "BOTH", |state| state["messages"].as_u64() >= Some(count as u64));
        let both = connection.everything("BOTH");
        assert_eq!(both.len(), count, "a message was copied twice");
        for (name, part) in ["SINGLE.", "ONCE."].into_iter().zip(parts) {
            let copied = both.iter().filter(|(_, subject, _)| subject.starts_with(name)).map(|(_, _, payload)| payload);
            assert!(copied.eq(part.iter().map(|(_, _, payload)| payload)), "{name} was not copied in order");
        }
    }
}

/// Streams that come from an archive: each is there as a whole, or not at all.
#[derive(Default)]
pub(crate) struct Restores {
    /// The configuration and the archive, once there is one.
    archive: Option<(Value, Vec<Vec<u8>>)>,
    next: u64,
    restored: BTreeSet<u64>,
}

/// Messages in the archive.
const ARCHIVED: u64 = 3000;

impl Restores {
    fn archive(connection: &mut Connection) -> Option<(Value, Vec<Vec<u8>>)> {
        let there = connection.done("STREAM.INFO.ARCHIVED", &Value::Null)?["state"]["messages"].as_u64().unwrap();
        for number in there..ARCHIVED {
            connection.ask("ARCHIVED.x", "", format!("{number} {}", "y".repeat(300)).as_bytes())?;
        }
        let inbox = connection.inbox("archive");
        let begun = connection.done("STREAM.SNAPSHOT.ARCHIVED", &json!({"deliver_subject": inbox}))?;
        let mut chunks = Vec::new();
        loop {
            let chunk = connection.next()?;
            if chunk.inbox != "archive" {
                continue;
            }
            if chunk.payload.is_empty() {
                return Some((begun["config"].clone(), chunks));
            }
            if !chunk.reply.is_empty() {
                connection.publish_to(&chunk.reply, b"")?;
            }
            chunks.push(chunk.payload);
        }
    }
}

impl Workload for Restores {
    fn run(&mut self, connection: &mut Connection, progress: &AtomicU64) -> Option<()> {
        if self.archive.is_none() {
            self.archive = Some(Self::archive(connection)?);
        }
        let (config, chunks) = self.archive.clone()?;
        loop {
            self.next += 1;
            let name = format!("R{}", self.next);
            let mut config = config.clone();
            (config["name"], config["subjects"]) = (json!(name), json!([name]));
            let begun = connection.done(&format!("STREAM.RESTORE.{name}"), &json!({"config": config}))?;
            let to = begun["deliver_subject"].as_str().unwrap().to_owned();
            for chunk in &chunks {
                connection.ask(&to, "", chunk)?;
            }
            let restored = connection.ask(&to, "", b"")?;
            assert_eq!(told(&restored.payload, "state")["messages"], ARCHIVED);
            self.restored.insert(self.next);
            progress.fetch_add(1, Ordering::Relaxed);
            if self.next.is_multiple_of(2) {
                connection.done(&format!("STREAM.DELETE.{name}"), &Value::Null)?;
                self.restored.remove(&self.next);
            }
        }
    }

    fn verify(&mut self, connection: &mut Connection) {
        let Some((_, chunks)) = &self.archive else { return };
        assert!(!chunks.is_empty());
        let mut expected = None;
        for number in 1..=self.next {
            let info = connection.ask(&format!("$JS.API.STREAM.INFO.R{number}"), "", b"").unwrap();
            let info: Value = serde_json::from_slice(&info.payload).unwrap();
            if info["error"]["err_code"] == 10059 {
                assert!(!self.restored.contains(&number), "R{number} is lost");
                continue;
            }
            assert_eq!(info["state"]["messages"], ARCHIVED, "R{number} is not whole");
            let all = connection.everything(&format!("R{number}"));
            assert!(*expected.get_or_insert_with(|| all.clone()) == all, "R{number} is another one");
        }
    }
}
