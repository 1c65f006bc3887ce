//! What a client knows of a stream.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use super::world::HOUR;
use crate::verify::{Config, ConsumerId, Filter, History, OpId, Publish, Retention, Subject};

/// Subjects of a stream that are published to.
pub(super) const SUBJECTS: Subject = 4;

/// What a stream is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// It keeps everything.
    Log,
    /// The same, in which each message has an id and is published until that is answered.
    Once,
    /// The last messages of each subject, as keys and their values.
    Bucket { history: usize },
    /// What a consumer has acknowledged goes.
    Queue,
    /// What all consumers have acknowledged goes.
    Interest,
}

/// Whether something is there, as far as its answers say.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum There {
    No,
    /// Its creation is not answered.
    Coming,
    Yes,
    /// Its end is not answered.
    Leaving,
}

#[derive(Clone, Debug)]
pub(super) struct Consumer {
    pub(super) name: String,
    pub(super) id: ConsumerId,
    pub(super) filter: Option<String>,
    /// Nobody asks for messages: they come.
    pub(super) is_pushed: bool,
    pub(super) max_ack_pending: u32,
    pub(super) there: There,
    /// Acknowledged, which a crash may undo.
    pub(super) acked: BTreeSet<u64>,
    /// Acknowledged, and that was confirmed.
    pub(super) finals: BTreeSet<u64>,
    /// Delivered since the server was started.
    pub(super) delivered: BTreeSet<u64>,
}

impl Consumer {
    /// The subjects that its filter stands for.
    pub(super) fn subjects(&self) -> Filter {
        match &self.filter {
            Some(filter) if !filter.ends_with('*') => Filter::one(subject_of(filter)),
            _ => Filter::All,
        }
    }

    pub(super) fn wants(&self, subject: Subject) -> bool {
        self.subjects().matches(subject)
    }

    pub(super) fn config(&self, stream: &str) -> Value {
        let mut config = json!({
            "durable_name": self.name, "ack_policy": "explicit", "ack_wait": 1_000_000_000_u64,
            "max_ack_pending": self.max_ack_pending,
        });
        if let Some(filter) = &self.filter {
            config["filter_subject"] = filter.as_str().into();
        }
        if self.is_pushed {
            config["deliver_subject"] = self.inbox_in(stream).into();
        }
        config
    }

    /// Where its messages go.
    pub(super) fn inbox_in(&self, stream: &str) -> String {
        format!("_INBOX.messages.{stream}.{}", self.name)
    }
}

#[derive(Clone, Debug)]
pub(super) struct Stream {
    pub(super) name: String,
    pub(super) kind: Kind,
    /// Which of its name.
    pub(super) life: u32,
    pub(super) there: There,
    pub(super) history: History,
    /// The subject of each message that is probably stored, by its sequence number. It is exact after an audit.
    pub(super) known: BTreeMap<u64, Subject>,
    /// Messages with ids that have not been acknowledged.
    pub(super) unanswered: BTreeMap<OpId, Publish>,
    pub(super) consumers: Vec<Consumer>,
    /// A consumer that may have needed messages was to end.
    pub(super) has_released: bool,
}

impl Stream {
    pub(super) fn new(name: &str, kind: Kind) -> Self {
        let config = match kind {
            Kind::Log | Kind::Once => Config::default(),
            Kind::Bucket { history } => Config { max_msgs_per_subject: Some(history), ..Config::default() },
            Kind::Queue => Config { retention: Retention::WorkQueue, ..Config::default() },
            Kind::Interest => Config { retention: Retention::Interest, ..Config::default() },
        };
        Self {
            name: name.to_owned(),
            kind,
            life: 0,
            there: There::No,
            history: History::new(name, config),
            known: BTreeMap::new(),
            unanswered: BTreeMap::new(),
            consumers: Vec::new(),
            has_released: false,
        }
    }

    /// The next one of its name.
    pub(super) fn successor(&self) -> Self {
        Self { life: self.life + 1, ..Self::new(&self.name, self.kind) }
    }

    pub(super) fn config(&self) -> Value {
        let mut config = json!({
            "name": self.name, "subjects": [format!("{}.>", self.name)], "allow_direct": true,
            // However somebody sets the calendar.
            "duplicate_window": 1000 * HOUR,
        });
        match self.kind {
            Kind::Log | Kind::Once => {}
            Kind::Bucket { history } => {
                config["max_msgs_per_subject"] = history.into();
                config["allow_rollup_hdrs"] = true.into();
                config["discard"] = "new".into();
            }
            Kind::Queue => config["retention"] = "workqueue".into(),
            Kind::Interest => config["retention"] = "interest".into(),
        }
        config
    }

    pub(super) fn consumer(&mut self, name: &str) -> Option<&mut Consumer> {
        self.consumers.iter_mut().find(|consumer| consumer.name == name)
    }

    /// The number of the last message of a subject; zero if there is none.
    pub(super) fn revision_of(&self, subject: Subject) -> u64 {
        self.known.iter().rfind(|(_, other)| **other == subject).map_or(0, |(seq, _)| *seq)
    }

    /// Whether confirmed acknowledgements have released a message.
    pub(super) fn is_released(&self, seq: u64, subject: Subject) -> bool {
        let mut wanting = self.consumers.iter().filter(|consumer| consumer.wants(subject));
        let is_done_with = |consumer: &Consumer| consumer.there == There::Yes && consumer.finals.contains(&seq);
        match self.kind {
            Kind::Log | Kind::Once | Kind::Bucket { .. } => false,
            Kind::Queue => wanting.any(is_done_with),
            Kind::Interest => wanting.clone().count() > 0 && wanting.all(is_done_with),
        }
    }
}

/// The number that a subject ends with.
pub(super) fn subject_of(name: &str) -> Subject {
    name.rsplit('.').next().and_then(|token| token.parse().ok()).expect("a subject ends with its number")
}
