//! What a run has done and found, for people or as JSON.

use std::collections::BTreeMap;
use std::fmt;

use leat::verify::{Answer, Level, Promise, Request, Restart, Violation};
use serde::Serialize;
use serde_json::{Value, json};

use super::args::Workload;
use super::stream::Stream;
use super::target::Outage;

pub(super) struct Report {
    seed: u32,
    level: Level,
    pub(super) rounds: u32,
    kills: u64,
    stops: u64,
    counts: BTreeMap<Workload, Counts>,
    /// The first violation of each promise by each workload.
    findings: BTreeMap<(Workload, Promise), Finding>,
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
    pub(super) fn new(seed: u32, level: Level) -> Report {
        Report { seed, level, rounds: 0, kills: 0, stops: 0, counts: BTreeMap::new(), findings: BTreeMap::new() }
    }

    pub(super) fn count_outage(&mut self, outage: Outage) {
        match outage.kind {
            Restart::Kill => self.kills += 1,
            Restart::Stop => self.stops += 1,
        }
    }

    /// Adds the operations of a stream whose round is over.
    pub(super) fn count_operations(&mut self, stream: &Stream) {
        let counts = self.counts.entry(stream.workload).or_default();
        for exchange in stream.history.borrow().exchanges() {
            match exchange {
                // Some acknowledgements ask for no answer.
                (Request::Ack(..), _) => {}
                (_, None) => counts.unknown += 1,
                (Request::Publish(_), Some(Answer::Stored(_))) => counts.stored += 1,
                (Request::Publish(_), _) => counts.refused += 1,
                (Request::Read(_), _) => counts.reads += 1,
                (Request::Fetch(_), Some(Answer::Messages(seen))) => counts.delivered += seen.len() as u64,
                _ => {}
            }
        }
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
        !self.findings.is_empty()
    }

    /// A workload that has stored nothing, and so has proved nothing.
    pub(super) fn idle_workload(&self) -> Option<Workload> {
        self.counts.iter().find(|(_, counts)| counts.stored == 0).map(|(workload, _)| *workload)
    }

    /// One line about the run so far.
    pub(super) fn progress(&self) -> String {
        let total = |count: fn(&Counts) -> u64| self.counts.values().map(count).sum::<u64>();
        let (stored, reads) = (total(|counts| counts.stored), total(|counts| counts.reads));
        let Report { rounds, kills, stops, .. } = self;
        let violations = self.findings.len();
        format!(
            "rounds {rounds}, stored {stored}, reads {reads}, kills {kills}, stops {stops}, violations {violations}"
        )
    }

    pub(super) fn as_json(&self) -> Value {
        let violations = self.findings.iter().map(|((workload, promise), finding)| {
            json!({
                "workload": workload.name(), "promise": promise.text(), "summary": finding.violation.summary,
                "operations": finding.violation.operations, "count": finding.violation.count,
                "stream": finding.stream, "settings": finding.settings, "seed": finding.seed,
            })
        });
        let workloads: BTreeMap<_, _> =
            self.counts.iter().map(|(workload, counts)| (workload.name(), counts)).collect();
        json!({
            "seed": self.seed, "strict": self.level == Level::Strict, "rounds": self.rounds, "kills": self.kills,
            "stops": self.stops, "workloads": workloads, "violations": violations.collect::<Vec<_>>(),
        })
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "workload      stored   refused     reads delivered   unknown")?;
        for (workload, Counts { stored, refused, reads, delivered, unknown }) in &self.counts {
            writeln!(f, "{:<10}{stored:>10}{refused:>10}{reads:>10}{delivered:>10}{unknown:>10}", workload.name())?;
        }
        for ((workload, _), Finding { violation, stream, settings, seed }) in &self.findings {
            writeln!(f, "\n{violation}\n  stream {stream}: {settings}")?;
            writeln!(f, "  to try it again: --seed {seed} --only {}", workload.name())?;
        }
        writeln!(f, "\nseed {}, {}", self.seed, self.progress())
    }
}
