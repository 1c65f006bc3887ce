//! Requests and publishes to the real JetStream service on simulated disks.
//!
//! | Line | Meaning |
//! |---|---|
//! | `> SUBJECT (REPLY) MESSAGE` | a request; the end of its reply subject may be left out |
//! | `& SUBJECT (REPLY) MESSAGE` | the same, in one turn with the next |
//! | `reply MESSAGE` | to the oldest unanswered delivery |
//! | `wait MILLISECONDS`, `kill`, `restart` | |
//!
//! Whatever is sent, the service comes to rest, and publishes only to subjects that fit into a protocol line. In the end
//! each stream has the messages that its state counts, and streams, messages and durable consumers survive a kill.

use std::collections::{BTreeMap, VecDeque};

use serde_json::{Value, json};

use super::notation::{message, number, text, words};
use super::{fuzz, scripts};
use crate::config::streaming::{Options, StoreType};
use crate::sim::persistence::{Got, HOUR, SECOND, Served, World};

/// The default of `max_control_line`.
const LINE_BYTES_MAX: usize = 4096;
const BLANKS: [char; 4] = [' ', '\t', '\r', '\n'];

#[test]
fn jetstream_requests() {
    let files =
        "streams stream_rules messages consumers consumer_rules pulling groups flow_control_acks administration";
    fuzz("jetstream_requests", cases(files), play);
}

#[test]
fn jetstream_headers() {
    fuzz("jetstream_headers", cases("publishing features batches combinations"), play);
}

fn cases(files: &str) -> Vec<String> {
    files.split(' ').flat_map(|name| scripts(&format!("tests/jetstream/cases/{name}.txt"))).collect()
}

fn play(script: &str) {
    Session::start().play(script);
}

/// A server and its only client.
pub(super) struct Session {
    world: World,
    /// Reply subjects of deliveries.
    unanswered: VecDeque<String>,
}

impl Session {
    pub(super) fn start() -> Self {
        let options = Options { store: StoreType::File, ..Options::default() };
        Self { world: World::serving(Served::JetStream, 2, options), unanswered: VecDeque::new() }
    }

    /// Plays the lines of a script, and then checks the store.
    pub(super) fn play(mut self, script: &str) {
        for [verb, rest] in script.lines().map(words) {
            match verb {
                ">" | "&" => self.publish(rest),
                "reply" => {
                    let subject = self.unanswered.pop_front().unwrap_or_default();
                    self.publish(&format!("{subject} {rest}"));
                }
                "wait" => self.world.skip(number(rest).min(100_000_000) as i64 * 1_000_000),
                "kill" => self.world.kill(2),
                "restart" => self.world.restart(2),
                _ => continue,
            }
            if verb != "&" {
                self.settle();
            }
        }
        self.flush();
        let before = self.stored();
        self.world.kill_and_clean(1);
        let after = self.stored();
        for key in before.keys().chain(after.keys()) {
            assert_eq!(before.get(key), after.get(key), "a kill changes {key}");
        }
        self.world.skip(HOUR);
        self.settle();
        self.world.restart(2);
        self.stored();
    }

    /// Waits for what is flushed lazily, such as removals.
    fn flush(&mut self) {
        for _ in 0..3 {
            self.world.skip(SECOND / 8);
            self.settle();
        }
    }

    fn publish(&mut self, line: &str) {
        let [subject, rest] = words(line);
        let (reply, rest) = rest.strip_prefix('(').and_then(|rest| rest.split_once(") ")).unwrap_or(("x", rest));
        let (subject, reply) = (text(subject), format!("_INBOX.fuzz.{}", text(reply)));
        let (headers, payload) = message(rest);
        if fits_line(&subject) && fits_line(&reply) {
            self.world.publish_with(0, &subject, &reply, &headers, &payload);
        }
    }

    /// Also passes the service's messages to itself, as mirrors need. A cycle of them is cut off.
    fn settle(&mut self) {
        for _ in 0..12 {
            self.world.settle();
            if self.world.got.is_empty() {
                return;
            }
            for Got { inbox, subject, reply, headers, payload } in std::mem::take(&mut self.world.got) {
                for name in [&inbox, &subject, &reply] {
                    assert!(!name.contains(BLANKS), "a subject breaks its protocol line: {name:?}");
                    assert!(name.len() <= usize::from(u16::MAX), "a subject is too long for a ring: {name:.100}");
                }
                assert!(!inbox.is_empty() && !subject.is_empty(), "a message has no subject");
                if inbox.starts_with("$JS") {
                    self.world.publish_with(0, &inbox, &reply, &headers, &payload);
                } else if !reply.is_empty() {
                    self.unanswered.push_back(reply);
                }
            }
        }
        self.world.settle();
    }

    fn ask(&mut self, subject: &str, payload: &[u8]) -> Value {
        let reply = self.world.reply();
        self.world.publish(0, subject, &reply, payload);
        self.world.settle();
        let answer = self.world.take(&reply).pop().unwrap_or_else(|| panic!("there is no answer to {subject}"));
        if answer.payload.is_empty() { Value::Null } else { serde_json::from_slice(&answer.payload).expect("JSON") }
    }

    fn api(&mut self, call: &str, body: &Value) -> Value {
        self.ask(&format!("$JS.API.{call}"), body.to_string().as_bytes())
    }

    /// Restores the only stream. Returns its messages, or `None` if it is refused; then it must leave nothing behind.
    pub(super) fn restore(&mut self, config: &Value, archive: &[u8]) -> Option<Vec<Value>> {
        let name = config["name"].as_str().filter(|name| fits_line(name) && !name.contains('.'))?;
        let begun = self.api(&format!("STREAM.RESTORE.{name}"), &json!({ "config": config }));
        let subject = begun["deliver_subject"].as_str().filter(|_| begun["error"].is_null())?;
        let chunks = archive.chunks(archive.len() / 3 + 1).chain([&[][..]]);
        let answer = chunks.map(|chunk| self.ask(subject, chunk)).find(|answer| !answer.is_null());
        let is_restored = answer.expect("a restore ends with a verdict")["error"].is_null();
        assert_eq!(self.api("STREAM.NAMES", &json!({}))["total"], u64::from(is_restored), "streams after a restore");
        is_restored.then(|| self.messages(name))
    }

    fn messages(&mut self, stream: &str) -> Vec<Value> {
        let (mut messages, mut next) = (Vec::new(), 1);
        loop {
            let mut answer = self.api(&format!("STREAM.MSG.GET.{stream}"), &json!({"seq": next, "next_by_subj": ">"}));
            let Some(seq) = answer["message"]["seq"].as_u64() else { return messages };
            assert!(seq >= next, "message {seq} is the next from {next} on");
            next = seq + 1;
            messages.push(answer["message"].take());
        }
    }

    /// Everything that has to survive a kill, by a description.
    fn stored(&mut self) -> BTreeMap<String, Value> {
        let mut stored = BTreeMap::new();
        self.world.settle();
        for stream in self.api("STREAM.LIST", &json!({}))["streams"].as_array().expect("a list of streams") {
            let (config, state) = (&stream["config"], &stream["state"]);
            let name = config["name"].as_str().expect("a name");
            let consumers = self.api(&format!("CONSUMER.LIST.{name}"), &json!({}));
            // Such a stream may store the very requests that look at it.
            if config["no_ack"] == true {
                continue;
            }
            let messages = self.messages(name);
            assert_eq!(state["messages"], messages.len(), "messages that can be read from {name}");
            if config["storage"] == "memory" {
                continue;
            }
            stored.insert(format!("stream {name}"), json!([config, state["last_seq"]]));
            let consumers = consumers["consumers"].as_array().expect("a list of consumers");
            let mut on_disk = consumers
                .iter()
                .map(|info| &info["config"])
                .filter(|config| config["mem_storage"] != true || config["durable_name"].is_string());
            for durable in on_disk.clone().filter(|config| config["durable_name"].is_string()) {
                stored.insert(format!("consumer {} of {name}", durable["durable_name"]), durable.clone());
            }
            // Otherwise a delivery removes its message, and a paced consumer delivers at once after a start.
            if config["retention"] == "limits" || on_disk.all(|config| config["ack_policy"] != "none") {
                stored.extend(messages.into_iter().map(|one| (format!("message {} of {name}", one["seq"]), one)));
            }
        }
        stored
    }
}

/// Whether a client can send this as a subject.
fn fits_line(subject: &str) -> bool {
    subject.len() <= LINE_BYTES_MAX && !subject.contains(BLANKS) && subject.split('.').all(|token| !token.is_empty())
}
