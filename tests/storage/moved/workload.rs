//! What clients do to a nats-server, decided by a seed.

use fastrand::Rng;
use serde_json::{Value, json};

use super::picture::{acknowledge, fetch};
use crate::support::js_api::JsApi;
use crate::support::{TIMEOUT, wait_until};

const HOUR: u64 = 3_600_000_000_000;
/// With this limit nats-server makes its smallest blocks, of 32,000 bytes.
const SMALL_BLOCKS: u64 = 120_000;

/// Streams that clients publish to, on the subjects below their names.
pub(super) const ORIGINS: [&str; 4] = ["LOG", "KV", "JOBS", "NEWS"];
/// Streams that copy `LOG` or `KV`.
pub(super) const COPIES: [&str; 2] = ["MIRROR", "RENAMED"];
/// A work queue that copies `KV`, and has only its first job left when the server ends. That keeps the block with
/// the records of the others.
pub(super) const FINISHED: &str = "FINISHED";
/// Message ids are numbers below this.
pub(super) const IDS: u32 = 40;

/// Consumers by their streams. A name begins with the kind:
///
/// - `quick` gets again within moments what it does not acknowledge,
/// - `putting` too, but puts off for an hour what it does not acknowledge,
/// - `failing` has an hour, and rejects messages until they reach `max_deliver`,
/// - `all` and `none` have these ack policies.
pub(super) const CONSUMERS: [(&str, &str); 11] = [
    ("LOG", "quick"),
    ("LOG", "putting"),
    ("LOG", "failing"),
    ("LOG", "all"),
    ("KV", "none"),
    ("KV", "quick"),
    ("JOBS", "failing"),
    ("JOBS", "quick"),
    ("NEWS", "failing"),
    ("NEWS", "quick"),
    ("NEWS", "putting"),
];

pub(super) struct Workload {
    random: Rng,
    steps: u64,
    /// Before 2.14 a start drops from interest streams what has reached `max_deliver`, which Leat keeps. In 2.10 an
    /// erasure destroys a compressed block.
    is_old: bool,
}

impl Workload {
    /// Creates the streams.
    pub(super) fn begin(api: &mut JsApi, version: &str, seed: u64) -> Self {
        let mut random = Rng::with_seed(seed);
        let renamed = json!({ "name": "KV", "subject_transforms": [{ "src": "KV.>", "dest": "renamed.>" }] });
        let log = match random.u8(..3) {
            0 => json!({ "max_bytes": SMALL_BLOCKS, "first_seq": 1_u64 << 40 }),
            1 => json!({ "max_bytes": SMALL_BLOCKS, "max_msgs": random.u32(5..60) }),
            _ => json!({}),
        };
        let streams = [
            ("LOG", log),
            ("KV", json!({ "max_msgs_per_subject": random.u32(1..4) })),
            ("JOBS", json!({ "retention": "workqueue", "max_bytes": SMALL_BLOCKS, "max_msgs": 40, "discard": "new" })),
            ("NEWS", json!({ "retention": "interest", "max_bytes": SMALL_BLOCKS })),
            ("MIRROR", json!({ "mirror": { "name": "KV" }, "max_msgs": 30 })),
            ("RENAMED", json!({ "sources": [renamed], "max_msgs_per_subject": 2 })),
            (FINISHED, json!({ "sources": [{ "name": "KV" }], "retention": "workqueue" })),
        ];
        for (name, mut config) in streams {
            config["name"] = name.into();
            config["compression"] = if random.bool() { "s2" } else { "none" }.into();
            config["allow_rollup_hdrs"] = true.into();
            if ORIGINS.contains(&name) {
                (config["subjects"], config["duplicate_window"]) = (json!([format!("{name}.>")]), HOUR.into());
            }
            api.expect(&format!("STREAM.CREATE.{name}"), &config);
        }
        let worker = json!({ "filter_subjects": ["KV.a.*", "KV.b.*", "KV.before"] });
        assert_eq!(api.create_consumer(FINISHED, "worker", &worker)["error"], Value::Null);
        catch_up(api, "first");
        Self { random, steps: 0, is_old: version < "2.14" }
    }

    pub(super) fn step(&mut self, api: &mut JsApi) {
        self.steps += 1;
        let stream = ORIGINS[self.random.usize(..ORIGINS.len())];
        let (of, consumer) = CONSUMERS[self.random.usize(..CONSUMERS.len())];
        // Any of these may be refused: the consumer is there already, the message is not, the queue is full.
        match self.random.u32(..200) {
            0..100 => self.publish(api, stream),
            100..170 => self.consume(api, of, consumer),
            170..187 => self.create_consumer(api, of, consumer),
            187..197 => {
                let seq = self.some_seq(api, stream);
                api.request(
                    &format!("STREAM.MSG.DELETE.{stream}"),
                    &json!({ "seq": seq, "no_erase": self.random.bool() || self.is_old }),
                );
            }
            197..199 => {
                let purges = [
                    json!({ "filter": self.subject(stream) }),
                    json!({ "keep": self.random.u32(1..20) }),
                    json!({ "seq": self.some_seq(api, stream) }),
                    json!({}),
                ];
                api.request(&format!("STREAM.PURGE.{stream}"), &purges[self.random.usize(..purges.len())]);
            }
            _ => drop(api.request(&format!("CONSUMER.DELETE.{of}.{consumer}"), &Value::Null)),
        }
    }

    fn subject(&mut self, stream: &str) -> String {
        format!("{stream}.{}.{}", if self.random.bool() { 'a' } else { 'b' }, self.random.u8(..4))
    }

    fn some_seq(&mut self, api: &mut JsApi, stream: &str) -> u64 {
        let state = api.stream_state(stream);
        let [first, last] = ["first_seq", "last_seq"].map(|end| state[end].as_u64().unwrap());
        self.random.u64(first..=last.max(first))
    }

    fn publish(&mut self, api: &mut JsApi, stream: &str) {
        let (subject, payload) = (self.subject(stream), format!("{} ", self.steps).repeat(self.random.usize(..600)));
        match (stream, self.random.u8(..8)) {
            ("LOG", 0) => api.ask_with(&subject, &[&format!("Nats-Msg-Id: {}", self.random.u32(..IDS))], &payload),
            ("KV", 0) => api.ask_with(&subject, &["Nats-Rollup: sub"], ""),
            _ => api.ask(&subject, &payload),
        };
    }

    fn create_consumer(&mut self, api: &mut JsApi, stream: &str, name: &str) {
        let mut config = match name {
            "quick" | "putting" => json!({ "ack_wait": 50_000_000 }),
            "failing" if self.is_old && stream == "NEWS" => json!({ "ack_wait": HOUR }),
            "failing" => json!({ "ack_wait": HOUR, "max_deliver": 2 }),
            policy => json!({ "ack_wait": HOUR, "ack_policy": policy }),
        };
        if stream == "JOBS" || self.random.bool() {
            config["filter_subject"] = format!("{stream}.{}.*", if name == "quick" { 'a' } else { 'b' }).into();
        }
        if stream == "LOG" {
            config["deliver_policy"] = ["all", "new", "last"][self.random.usize(..3)].into();
        }
        if api.request(&format!("CONSUMER.INFO.{stream}.{name}"), &Value::Null).get("error").is_some() {
            assert_eq!(api.create_consumer(stream, name, &config)["error"], Value::Null);
        }
    }

    fn consume(&mut self, api: &mut JsApi, stream: &str, name: &str) {
        if api.request(&format!("CONSUMER.INFO.{stream}.{name}"), &Value::Null).get("error").is_some() {
            return;
        }
        for _ in 0..self.random.u8(1..5) {
            let Some(message) = fetch(api, stream, name) else { return };
            match (name, self.random.u8(..6)) {
                ("none", _) | ("quick" | "failing" | "all", 0) => {}
                ("putting", 0 | 1) => acknowledge(api, &message, "-NAK 1h"),
                ("failing", 1..4) => acknowledge(api, &message, "-NAK"),
                ("quick", 1) => acknowledge(api, &message, "+TERM"),
                _ => acknowledge(api, &message, "+ACK"),
            }
        }
    }
}

/// Publishes a mark to `KV`, and waits until all copies have it.
pub(super) fn catch_up(api: &mut JsApi, mark: &str) {
    assert_eq!(api.ask(&format!("KV.{mark}"), "")["error"], Value::Null);
    for (stream, prefix) in [("MIRROR", "KV"), ("RENAMED", "renamed"), (FINISHED, "KV")] {
        let (subject, request) =
            (format!("STREAM.MSG.GET.{stream}"), json!({ "last_by_subj": format!("{prefix}.{mark}") }));
        wait_until(&format!("{stream} has caught up"), TIMEOUT, || {
            api.request(&subject, &request).get("message").is_some()
        });
    }
}

/// Works off [`FINISHED`], but for its first job.
pub(super) fn finish_jobs(api: &mut JsApi) {
    wait_until("all jobs are done", TIMEOUT, || {
        while let Some(job) = fetch(api, FINISHED, "worker") {
            acknowledge(api, &job, "+ACK");
        }
        api.messages(FINISHED) == 1
    });
}
