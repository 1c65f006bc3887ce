//! The same requests to Leat and to the reference: their answers agree, member by member.
//!
//! `tests/jetstream/cases` has the requests and what the reference has answered. Times, names of servers and the like
//! are compared by kind. With `LEAT_TEST_PEER=/path/to/nats-server` the recorded answers are held against that server;
//! with `LEAT_TEST_RECORD=1` beside it they are replaced by what it says now. `LEAT_TEST_RECORD=1` alone notes what Leat
//! answers otherwise: each such line of the files stands for a difference that is wanted, and the one before says why.

use std::time::Duration;

use serde_json::{Value, json};

use crate::jetstream::answers::{differences, shown};
use crate::jetstream::cases::{Case, Cases, Message, Part};
use crate::support::config::Config;
use crate::support::replicated::{cases_left_out, replicas};
use crate::support::{Client, Msg, Server, TIMEOUT, shard_suite};

/// Cases and refusals that there must be at least, lest unreadable files pass.
const CASES_MIN: usize = 500;
const REFUSALS_MIN: usize = 200;

pub(crate) const FILES: &[&str] = &[
    "streams",
    "stream_rules",
    "messages",
    "publishing",
    "consumers",
    "consumer_rules",
    "pulling",
    "features",
    "batches",
    "groups",
    "combinations",
    "flow_control_acks",
    "administration",
    "changes",
];

/// An account with limits, and one without JetStream.
const ACCOUNTS: &str = r#"
  FEW {
    jetstream {
      max_mem: 1000, max_file: 100000, max_streams: 2, max_consumers: 2, max_ack_pending: 100,
      memory_max_stream_bytes: 500, disk_max_stream_bytes: 50000, max_bytes_required: true
    }
    users: [{ user: FEW, password: x }]
  }
  NONE { users: [{ user: NONE, password: x }] }
"#;

const INBOXES: &str = "_INBOX.case.";
/// Where streams of the cases publish messages again.
const REPUBLISHED: &str = "seen.>";
/// How long the reference is listened to while its answers are recorded: for a first message, for one that a pull
/// request may still wait for, and for others.
const RECORD_FIRST: Duration = Duration::from_millis(500);
const RECORD_PULL: Duration = Duration::from_millis(400);
const RECORD_MORE: Duration = Duration::from_millis(20);

shard_suite!(one_shard = 1, two_shards = 2 => {
    streams, stream_rules, messages, publishing, consumers, consumer_rules, pulling, features, batches, groups,
    combinations, flow_control_acks, administration, changes
});

fn streams(shards: usize) {
    check("streams", shards);
}

fn stream_rules(shards: usize) {
    check("stream_rules", shards);
}

fn messages(shards: usize) {
    check("messages", shards);
}

fn publishing(shards: usize) {
    check("publishing", shards);
}

fn consumers(shards: usize) {
    check("consumers", shards);
}

fn consumer_rules(shards: usize) {
    check("consumer_rules", shards);
}

fn pulling(shards: usize) {
    check("pulling", shards);
}

fn features(shards: usize) {
    check("features", shards);
}

fn batches(shards: usize) {
    check("batches", shards);
}

fn groups(shards: usize) {
    check("groups", shards);
}

fn combinations(shards: usize) {
    check("combinations", shards);
}

fn flow_control_acks(shards: usize) {
    check("flow_control_acks", shards);
}

fn administration(shards: usize) {
    check("administration", shards);
}

fn changes(shards: usize) {
    check("changes", shards);
}

#[test]
fn there_are_many_cases() {
    let parts = FILES.iter().flat_map(|name| Cases::read(name).parts);
    let cases =
        parts.filter_map(|part| if let Part::Case(case) = part { Some(case) } else { None }).collect::<Vec<_>>();
    let refusals = cases.iter().filter(|case| case.reference.iter().any(|answer| answer.contains("\"err_code\":")));
    let refusals = refusals.count();
    assert!(cases.len() >= CASES_MIN && refusals >= REFUSALS_MIN, "{} cases, {refusals} refusals", cases.len());
}

fn check(name: &str, shards: usize) {
    let mut cases = Cases::read(name);
    let config = Config::new(&configuration(&cases));
    let server = config.server().shards(shards).start();
    let is_recording = std::env::var_os("LEAT_TEST_RECORD").is_some();
    let mut wrong = Vec::new();
    let (mut user, left_out, mut is_scenario_left_out) = (None, cases_left_out(name), false);
    let is_left_out = |line: &str| left_out.iter().any(|text| line.contains(text));
    for part in &mut cases.parts {
        match part {
            Part::Comment(_) => {}
            Part::Scenario { account, line } => {
                (user, is_scenario_left_out) = (Some(User::new(&server, account)), is_left_out(line));
            }
            Part::Case(case) => {
                let user = user.as_mut().expect("a scenario should come first");
                if is_recording && !server.is_leat() {
                    case.reference = user.record(case);
                    continue;
                }
                let expected = case.expected(server.is_leat());
                let mut actual = user.ask(case, expected.len());
                // No server of a cluster listens to requests that none of them knows: "no responders" is as good as silence.
                if replicas().is_some() && expected.is_empty() && case.subject().starts_with("$JS.API.") {
                    actual.retain(|answer| !answer.starts_with("[NATS/1.0 503]"));
                }
                let differences = differences(expected, &actual);
                if is_recording && !differences.is_empty() {
                    case.note(actual);
                    continue;
                }
                if !differences.is_empty() && !is_scenario_left_out && !is_left_out(&case.request) {
                    wrong.push(format!("{}: > {}\n    {}", case.place, case.request, differences.join("\n    ")));
                }
            }
        }
    }
    if is_recording {
        return cases.write();
    }
    assert!(wrong.is_empty(), "{} cases differ:\n{}", wrong.len(), wrong.join("\n"));
    assert!(!server.stderr().contains("panicked"), "{}", server.stderr());
}

/// Each scenario has an account, most of them one of their own: the reference may find messages of a stream that it has
/// just deleted in the next one of that name.
fn configuration(cases: &Cases) -> String {
    let names = cases.parts.iter().filter_map(|part| match part {
        Part::Scenario { account, .. } if !ACCOUNTS.contains(&**account) => Some(account),
        _ => None,
    });
    let own = names.map(|name| format!("{name} {{ jetstream: enabled, users: [{{ user: {name}, password: x }}] }}\n"));
    let own = own.collect::<String>();
    format!("jetstream {{ store_dir: jetstream, max_mem: 64MiB, max_file: 1GiB }}\naccounts {{\n{own}{ACCOUNTS}}}\n")
}

/// A client that sends the requests of a scenario.
struct User {
    client: Client,
    requests: usize,
    /// The name that the server has given last.
    last_name: String,
}

impl User {
    fn new(server: &Server, account: &str) -> Self {
        let options = json!({
            "verbose": false, "pedantic": false, "headers": true, "no_responders": true, "user": account, "pass": "x",
        });
        let mut client = server.connect().login(&options);
        client.subscribe(&format!("{INBOXES}>"), "1");
        client.subscribe(REPUBLISHED, "2");
        Self { client, requests: 0, last_name: String::new() }
    }

    fn send(&mut self, message: &Message) -> String {
        self.requests += 1;
        let Message { subject, reply_end, headers, payload } = message;
        let dot = if reply_end.is_empty() { "" } else { "." };
        let inbox = format!("{INBOXES}{}{dot}{reply_end}", self.requests);
        let mut frame = if headers.is_empty() {
            format!("PUB {subject} {inbox} {}\r\n", payload.len()).into_bytes()
        } else {
            let length = headers.len() + payload.len();
            format!("HPUB {subject} {inbox} {} {length}\r\n{headers}", headers.len()).into_bytes()
        };
        frame.extend_from_slice(payload);
        frame.extend_from_slice(b"\r\n");
        self.client.send(frame);
        inbox
    }

    /// Sends a request of the harness, and returns the messages up to its answer.
    fn request(&mut self, subject: &str) -> Vec<Msg> {
        let inbox = self.send(&Message { subject: subject.to_owned(), ..Message::default() });
        let mut messages = Vec::new();
        while messages.last().is_none_or(|message: &Msg| message.subject != inbox) {
            add(&mut messages, self.client.next_msg());
        }
        messages
    }

    /// The answers to a case: `count`, and those that come before the answer to another request, which nobody expects.
    fn ask(&mut self, case: &Case, count: usize) -> Vec<String> {
        self.send(&case.message(&self.last_name));
        let mut messages = self.request("$JS.API.INFO");
        messages.pop();
        while messages.len() < count
            && let Some(message) = self.client.next_msg_within(TIMEOUT)
        {
            add(&mut messages, message);
        }
        self.shown(case, &messages)
    }

    /// The same without knowing how many there are.
    fn record(&mut self, case: &Case) -> Vec<String> {
        let message = case.message(&self.last_name);
        self.send(&message);
        let more = if message.subject.contains(".MSG.NEXT.") { RECORD_PULL } else { RECORD_MORE };
        let first = self.client.next_msg_within(RECORD_FIRST);
        let received = first.into_iter().chain(std::iter::from_fn(|| self.client.next_msg_within(more)));
        let mut messages = Vec::new();
        received.for_each(|message| add(&mut messages, message));
        self.shown(case, &messages)
    }

    fn shown(&mut self, case: &Case, messages: &[Msg]) -> Vec<String> {
        let gives_name =
            case.subject().strip_prefix("$JS.API.CONSUMER.CREATE.").is_some_and(|rest| !rest.contains('.'));
        if gives_name && !case.request.contains("\"name\"") {
            let answer = messages.first().and_then(|message| serde_json::from_slice::<Value>(&message.payload).ok());
            if let Some(name) = answer.as_ref().and_then(|answer| answer["name"].as_str()) {
                self.last_name = name.to_owned();
            }
        }
        let shown = messages.iter().map(|message| shown(message, INBOXES));
        shown
            .map(|text| if self.last_name.is_empty() { text } else { text.replace(&self.last_name, "<name>") })
            .collect()
    }
}

/// Adds a message, but for further heartbeats: how many there are in a time depends on how busy the machine is.
fn add(messages: &mut Vec<Msg>, message: Msg) {
    let is_beat = message.headers.as_ref().is_some_and(|headers| headers.starts_with(b"NATS/1.0 100 Idle"));
    if !is_beat || messages.last().is_none_or(|last| last.headers != message.headers) {
        messages.push(message);
    }
}
