//! The streams that the operator has made, and what their clients have seen.

use std::collections::BTreeMap;

use data_encoding::BASE64;
use serde_json::{Value, json};

use super::SECOND;
use crate::verify::{self, Answer, History, Jobs, Level, OpId, Retention, Seen};

/// The durable consumer of each stream.
pub(super) const CONSUMER: &str = "worker";
/// Its subject and its queue group, if it pushes.
pub(super) const CREW: &str = "crew";
pub(super) const SUBJECTS: u32 = 3;
/// A queue with order per key has so many instead.
pub(super) const KEYS: u32 = 8;
/// Longer than any fault lasts, so that each message which is sent again is a duplicate.
pub(super) const DUPLICATE_WINDOW: u64 = 90 * SECOND;
const NO_MESSAGE: u64 = 10037;

/// What a stream is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// It keeps all messages for half an hour, which no run lasts.
    Log,
    /// It keeps the last message of each subject, which clients compare and set.
    Bucket,
    WorkQueue,
    /// A log in memory.
    Memory,
    /// A work queue with order per key and dead letters, which only the crew of `jobs` works off.
    Jobs {
        jobs: Jobs,
        is_pushed: bool,
        max_ack_pending: u32,
    },
}

pub(super) struct Stream {
    pub(super) name: String,
    pub(super) kind: Kind,
    pub(super) replicas: usize,
    /// The servers with a replica, when the cluster was last healthy.
    pub(super) servers: Vec<usize>,
    pub(super) is_deleted: bool,
    /// No fault since the creation of its consumer may have taken that.
    pub(super) has_consumer: bool,
    pub(super) history: History,
    /// It has had no fault that may lose messages, so its whole history has to be sound.
    is_intact: bool,
    /// The messages that were sent and acknowledged after the last such fault.
    pub(super) acknowledged: BTreeMap<u64, OpId>,
    /// When that fault was over.
    promises_from: u64,
    /// The last number that clients know of each subject.
    pub(super) last_seqs: [u64; KEYS as usize],
}

impl Kind {
    fn is_work_queue(self) -> bool {
        matches!(self, Self::WorkQueue | Self::Jobs { .. })
    }
}

impl Stream {
    pub(super) fn new(name: String, kind: Kind, replicas: usize) -> Self {
        let retention = if kind.is_work_queue() { Retention::WorkQueue } else { Retention::Limits };
        let jobs = if let Kind::Jobs { jobs, .. } = kind { Some(jobs) } else { None };
        let config = verify::Config { retention, max_msgs_per_subject: (kind == Kind::Bucket).then_some(1), jobs };
        Self {
            history: History::new(&name, config),
            name,
            kind,
            replicas,
            servers: Vec::new(),
            is_deleted: false,
            has_consumer: false,
            is_intact: true,
            acknowledged: BTreeMap::new(),
            promises_from: 0,
            last_seqs: Default::default(),
        }
    }

    pub(super) fn config(&self) -> Value {
        json!({
            "name": self.name,
            "subjects": [format!("{}.*", self.name)],
            "num_replicas": self.replicas,
            "retention": if self.kind.is_work_queue() { "workqueue" } else { "limits" },
            "storage": if self.kind == Kind::Memory { "memory" } else { "file" },
            "max_msgs_per_subject": if self.kind == Kind::Bucket { 1 } else { -1 },
            "max_age": 1800 * SECOND,
            "duplicate_window": DUPLICATE_WINDOW,
        })
    }

    pub(super) fn consumer_config(&self) -> Value {
        let mut config = json!({ "durable_name": CONSUMER, "ack_policy": "explicit", "ack_wait": 2 * SECOND });
        self.history.add_job_settings(&mut config);
        if let Kind::Jobs { is_pushed, max_ack_pending, .. } = self.kind {
            config["max_ack_pending"] = max_ack_pending.into();
            if is_pushed {
                (config["deliver_subject"], config["deliver_group"]) = (CREW.into(), CREW.into());
            }
        }
        config
    }

    /// Whether these servers have a majority of its replicas.
    pub(super) fn has_majority_on(&self, is_counted: impl Fn(usize) -> bool) -> bool {
        2 * self.servers.iter().filter(|server| is_counted(**server)).count() > self.servers.len()
    }

    pub(super) fn note_stored(&mut self, id: OpId, sent_at: u64, seq: u64) {
        if sent_at >= self.promises_from {
            let other = self.acknowledged.insert(seq, id).filter(|other| *other != id);
            assert!(other.is_none(), "{}: {seq} is acknowledged for {other:?} and {id:?}", self.name);
        }
    }

    /// A fault is about to happen that may cost what was sent so far.
    pub(super) fn allow_loss(&mut self, now: u64) {
        self.check();
        (self.is_intact, self.promises_from) = (false, now);
        self.acknowledged.clear();
    }

    pub(super) fn check(&self) {
        let violations = if self.is_intact { verify::check(&self.history, Level::Strict) } else { Vec::new() };
        assert!(violations.is_empty(), "{}", Vec::from_iter(violations.iter().map(ToString::to_string)).join("\n"));
    }

    /// What an answer to `STREAM.MSG.GET` says; `None` if it leaves that open.
    pub(super) fn found(&self, answer: &Value) -> Option<Answer> {
        if answer["error"]["err_code"] == NO_MESSAGE {
            return Some(Answer::Messages(Vec::new()));
        }
        self.seen(&answer["message"]).map(|seen| Answer::Messages(vec![seen]))
    }

    fn seen(&self, message: &Value) -> Option<Seen> {
        let bytes = |name| BASE64.decode(message[name].as_str().unwrap_or_default().as_bytes()).expect("base64");
        let (seq, subject) = (message["seq"].as_u64()?, message["subject"].as_str()?);
        Some(self.history.recognise(seq, subject, &bytes("hdrs"), &bytes("data")))
    }
}
