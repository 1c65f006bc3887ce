//! What a run has done and found, for people or as JSON.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use leat::verify::{Answer, Level, Promise, Request, Violation};
use serde::Serialize;
use serde_json::{Value, json};

use super::args::Workload;
use super::mqtt::{Fleet, ledger};
use super::stream::Stream;
use super::target::{Fault, Outage};

pub(super) struct Report {
    seed: u32,
    level: Level,
    replicas: u8,
    pub(super) rounds: u32,
    kills: u64,
    stops: u64,
    wipes: u64,
    freezes: u64,
    step_downs: u64,
    /// Runs of the command of `--fault`.
    external_faults: u64,
    /// Acknowledged messages of `log` that a replica has lacked after one.
    pub(super) lost: usize,
    pub(super) longest_recovery: Option<Duration>,
    counts: BTreeMap<Workload, Counts>,
    /// The workloads that were skipped, since the server lacks what they check.
    pub(super) unsupported: Vec<Workload>,
    /// The first violation of each promise by each workload.
    findings: BTreeMap<(Workload, Promise), Finding>,
    /// The same for `mqtt`, with the name and the seed of the fleet.
    mqtt_findings: BTreeMap<ledger::Promise, (ledger::Violation, String, u32)>,
}

/// What the clients of a workload have done.
#[derive(Clone, Copy, Default, Serialize)]
struct Counts {
    stored: u64,
    refused: u64,
    reads: u64,
    delivered: u64,
    /// Requests that should have had an answer.
    unknown: u64,
}

struct Finding {
    violation: Violation,
    stream: String,
    settings: Value,
    seed: u32,
}

impl Report {
    pub(super) fn new(seed: u32, level: Level, replicas: u8) -> Report {
        let (counts, findings) = (BTreeMap::new(), BTreeMap::new());
        Report {
            seed,
            level,
            replicas,
            rounds: 0,
            kills: 0,
            stops: 0,
            wipes: 0,
            freezes: 0,
            step_downs: 0,
            external_faults: 0,
            lost: 0,
            longest_recovery: None,
            counts,
            unsupported: Vec::new(),
            findings,
            mqtt_findings: BTreeMap::new(),
        }
    }

    pub(super) fn count_outage(&mut self, outage: Outage) {
        match outage.fault {
            Fault::Kill => self.kills += 1,
            Fault::Stop => self.stops += 1,
            Fault::Wipe => self.wipes += 1,
            Fault::Freeze => self.freezes += 1,
            Fault::StepDown => self.step_downs += 1,
            Fault::External => self.external_faults += 1,
        }
    }

    /// Adds the operations of a stream whose round is over.
    pub(super) fn count_operations(&mut self, stream: &Stream) {
        let counts = self.counts.entry(stream.workload).or_default();
        for exchange in stream.history.borrow().exchanges() {
            match exchange {
                // Some acknowledgements ask for no answer.
                (Request::Ack(..) | Request::Term(..) | Request::Nak(..), _) => {}
                (_, None) => counts.unknown += 1,
                (Request::Publish(_), Some(Answer::Stored(_))) => counts.stored += 1,
                (Request::Publish(_), _) => counts.refused += 1,
                (Request::Read(_), _) => counts.reads += 1,
                (Request::Fetch(_), Some(Answer::Messages(seen))) => counts.delivered += seen.len() as u64,
                _ => {}
            }
        }
    }

    /// Adds the messages of a fleet whose round is over.
    pub(super) fn count_messages(&mut self, fleet: &Fleet) {
        let (counts, ledger) = (self.counts.entry(Workload::Mqtt).or_default(), fleet.ledger.borrow());
        counts.stored += ledger.acknowledged;
        counts.reads += ledger.reads;
        counts.delivered += ledger.delivered;
        counts.unknown += ledger.resent;
    }

    /// Adds the violations of a fleet. Returns whether any is the first of its kind.
    pub(super) fn add_fleet(&mut self, fleet: &Fleet) -> bool {
        let known = self.mqtt_findings.len();
        for (promise, violation) in &fleet.ledger.borrow().violations {
            self.mqtt_findings.entry(*promise).or_insert_with(|| (violation.clone(), fleet.name.clone(), fleet.seed));
        }
        self.mqtt_findings.len() > known
    }

    /// Returns whether it is the first violation of its kind.
    pub(super) fn add(&mut self, stream: &Stream, violation: Violation) -> bool {
        let key = (stream.workload, violation.promise);
        let is_new = !self.findings.contains_key(&key);
        let (name, settings) = (stream.name.clone(), stream.settings.clone());
        self.findings.entry(key).or_insert(Finding { violation, stream: name, settings, seed: stream.seed });
        is_new
    }

    pub(super) fn has_violations(&self) -> bool {
        self.violation_count() > 0 || self.lost > 0
    }

    fn violation_count(&self) -> usize {
        self.findings.len() + self.mqtt_findings.len()
    }

    /// A workload that has stored nothing, and so has proved nothing.
    pub(super) fn idle_workload(&self) -> Option<Workload> {
        self.counts.iter().find(|(_, counts)| counts.stored == 0).map(|(workload, _)| *workload)
    }

    /// One line about the run so far.
    pub(super) fn progress(&self) -> String {
        let total = |count: fn(&Counts) -> u64| self.counts.values().map(count).sum::<u64>();
        let (stored, reads) = (total(|counts| counts.stored), total(|counts| counts.reads));
        let Report { rounds, kills, stops, wipes, freezes, step_downs, .. } = self;
        let mut faults = format!("kills {kills}, stops {stops}");
        if self.external_faults > 0 {
            let recovery = self.longest_recovery.map_or("none".to_owned(), |time| format!("{time:.1?}"));
            faults = format!("faults {}, longest recovery {recovery}, lost {}", self.external_faults, self.lost);
        } else if self.replicas > 1 {
            faults += &format!(", wipes {wipes}, freezes {freezes}, step-downs {step_downs}");
        }
        format!("rounds {rounds}, stored {stored}, reads {reads}, {faults}, violations {}", self.violation_count())
    }

    pub(super) fn as_json(&self) -> Value {
        let violations = self.findings.iter().map(|((workload, promise), finding)| {
            json!({
                "workload": workload.name(), "promise": promise.text(), "summary": finding.violation.summary,
                "operations": finding.violation.operations, "count": finding.violation.count,
                "stream": finding.stream, "settings": finding.settings, "seed": finding.seed,
            })
        });
        let violations = violations.chain(self.mqtt_findings.iter().map(|(promise, (violation, name, seed))| {
            json!({
                "workload": Workload::Mqtt.name(), "promise": promise.text(), "summary": violation.summary,
                "operations": violation.operations, "count": violation.count, "clients": name, "seed": seed,
            })
        }));
        let workloads: BTreeMap<_, _> =
            self.counts.iter().map(|(workload, counts)| (workload.name(), counts)).collect();
        json!({
            "seed": self.seed, "strict": self.level == Level::Strict, "rounds": self.rounds, "kills": self.kills,
            "stops": self.stops, "wipes": self.wipes, "freezes": self.freezes, "step_downs": self.step_downs,
            "external_faults": self.external_faults, "lost": self.lost,
            "longest_recovery_s": self.longest_recovery.map(|time| time.as_secs_f64()),
            "replicas": self.replicas, "workloads": workloads, "violations": violations.collect::<Vec<_>>(),
            "unsupported": Vec::from_iter(self.unsupported.iter().map(|workload| workload.name())),
        })
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "workload      stored   refused     reads delivered   unknown")?;
        for (workload, Counts { stored, refused, reads, delivered, unknown }) in &self.counts {
            writeln!(f, "{:<10}{stored:>10}{refused:>10}{reads:>10}{delivered:>10}{unknown:>10}", workload.name())?;
        }
        for workload in &self.unsupported {
            writeln!(f, "{:<10}skipped: the server does not support it", workload.name())?;
        }
        let replicas = if self.replicas > 1 { format!(" --replicas {}", self.replicas) } else { String::new() };
        let again =
            |seed, workload: Workload| format!("to try it again: --seed {seed} --only {}{replicas}", workload.name());
        for ((workload, _), Finding { violation, stream, settings, seed }) in &self.findings {
            writeln!(f, "\n{violation}\n  stream {stream}: {settings}\n  {}", again(seed, *workload))?;
        }
        for (promise, (ledger::Violation { summary, operations, count }, name, seed)) in &self.mqtt_findings {
            let times = if *count > 1 { format!(" ({count} times)") } else { String::new() };
            writeln!(f, "\nbroken promise: {}{times}\n  {summary}", promise.text())?;
            operations.iter().try_for_each(|line| writeln!(f, "  {line}"))?;
            writeln!(f, "  clients {name}\n  {}", again(seed, Workload::Mqtt))?;
        }
        writeln!(f, "\nseed {}, {}", self.seed, self.progress())
    }
}
