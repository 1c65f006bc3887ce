//! One stream under test: its configuration, and the history that its clients record.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;

use leat::verify::{Answer, Config, ConsumerId, Filter, History, Jobs, Level, OpId, Query, Request, Retention, Time};
use serde_json::{Value, json};

use super::args::Workload;
use super::target::{Outage, Target};

/// Where a stream keeps its messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Storage {
    File,
    /// In files, with acknowledgements that do not wait for the write.
    Async,
    Memory,
}

pub(super) struct Stream {
    pub(super) name: String,
    pub(super) workload: Workload,
    pub(super) storage: Storage,
    /// The seed of its round.
    pub(super) seed: u32,
    /// What sets it apart from other streams, as fields of its configuration.
    pub(super) settings: Value,
    pub(super) target: Rc<Target>,
    pub(super) history: RefCell<History>,
    /// The durable consumers that exist.
    pub(super) consumers: RefCell<Vec<ConsumerId>>,
    /// Its clients are to go on.
    pub(super) is_busy: Cell<bool>,
    /// Nobody writes any more, and all replicas have been current since.
    pub(super) is_at_rest: Cell<bool>,
    /// When the latest of the messages that were acknowledged was sent.
    pub(super) last_stored_sent: Cell<Time>,
    /// The publishes that were acknowledged, with their numbers, if it [counts losses](Stream::counts_losses).
    pub(super) acknowledged: RefCell<Vec<(OpId, u64)>>,
    /// Those of them that a replica has lacked.
    pub(super) lost: RefCell<BTreeSet<OpId>>,
}

impl Stream {
    /// A stream that is yet to be created, with these settings.
    pub(super) fn new(
        target: &Rc<Target>,
        name: String,
        workload: Workload,
        storage: Storage,
        seed: u32,
        mut settings: Value,
        jobs: Option<Jobs>,
    ) -> Stream {
        match storage {
            Storage::File => settings["storage"] = "file".into(),
            Storage::Async => settings["persist_mode"] = "async".into(),
            Storage::Memory => settings["storage"] = "memory".into(),
        }
        if target.replicas > 1 {
            settings["num_replicas"] = target.replicas.into();
        }
        let retention = match settings["retention"].as_str() {
            Some("workqueue") => Retention::WorkQueue,
            Some("interest") => Retention::Interest,
            _ => Retention::Limits,
        };
        let max_msgs_per_subject = settings["max_msgs_per_subject"].as_u64().map(|count| count as usize);
        let history = RefCell::new(History::new(&name, Config { retention, max_msgs_per_subject, jobs }));
        let (target, consumers, is_busy) = (Rc::clone(target), RefCell::default(), Cell::new(true));
        Stream {
            name,
            workload,
            storage,
            seed,
            settings,
            target,
            history,
            consumers,
            is_busy,
            is_at_rest: Cell::new(false),
            last_stored_sent: Cell::default(),
            acknowledged: RefCell::default(),
            lost: RefCell::default(),
        }
    }

    /// Whether each acknowledged message is looked for on each replica. Only `log` removes none.
    pub(super) fn counts_losses(&self) -> bool {
        self.workload == Workload::Log && self.target.fault_command.is_some()
    }

    /// The name of the stream for its dead letters, if it has any.
    pub(super) fn dead_letters(&self) -> Option<String> {
        (self.workload == Workload::Jobs).then(|| self.history.borrow().target())
    }

    /// Notes the acknowledgement of a message that was sent at this time.
    pub(super) fn note_stored(&self, publish: OpId, seq: u64, sent: Time) {
        self.last_stored_sent.set(self.last_stored_sent.get().max(sent));
        if self.counts_losses() {
            self.acknowledged.borrow_mut().push((publish, seq));
        }
    }

    /// The whole configuration.
    pub(super) fn config(&self) -> Value {
        let mut config = self.settings.clone();
        config["name"] = self.name.as_str().into();
        config["subjects"] = json!([format!("{}.*", self.name)]);
        config["allow_direct"] = true.into();
        config
    }

    /// A filter as the API takes it.
    pub(super) fn patterns(&self, filter: &Filter) -> Vec<String> {
        match filter {
            Filter::All => vec![format!("{}.*", self.name)],
            Filter::Only(subjects) => subjects.iter().map(|subject| self.history.borrow().subject(*subject)).collect(),
        }
    }

    /// A filter for a request that takes only one pattern.
    pub(super) fn pattern(&self, filter: &Filter) -> String {
        let [pattern] = self.patterns(filter).try_into().expect("workloads pass one subject or all");
        pattern
    }

    pub(super) fn begin(&self, client: u32, request: Request) -> OpId {
        self.history.borrow_mut().begin(client, self.target.now(), request)
    }

    /// Begins a direct get. A follower or a deposed leader may answer that, with any earlier state of the stream.
    pub(super) fn begin_direct(&self, client: u32, query: Query) -> OpId {
        let begin = if self.target.replicas > 1 && !self.is_at_rest.get() { 0 } else { self.target.now() };
        self.history.borrow_mut().begin(client, begin, Request::Read(query))
    }

    pub(super) fn finish(&self, op: OpId, answer: Answer) {
        // nats-server answers from stores that it has closed while it shuts down: with "not found", or with an error.
        // It ends the consumers first, so an interest stream acknowledges messages that it then keeps for nobody.
        let is_reliable = matches!(answer, Answer::Stored(_)) && self.settings["retention"] != "interest"
            || matches!(answer, Answer::Done)
            || !self.target.is_stopping()
            || self.target.level == Level::Strict;
        if is_reliable {
            self.history.borrow_mut().finish(op, self.target.now(), answer);
        }
    }

    pub(super) fn record_outage(&self, Outage { kind, begin, end, .. }: Outage) {
        let mut history = self.history.borrow_mut();
        let op = history.begin(0, begin, Request::Restart(kind));
        history.finish(op, end, Answer::Done);
    }
}
