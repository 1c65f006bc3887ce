//! One row of a report: its runs, and what they say together about each server.

use serde_json::{Value, json};

use super::text;
use crate::args::Mode;
use crate::compare::Rounds;
use crate::modes::Job;
use crate::results::figures::{Run, SCHEDULE_MISSED};
use crate::results::stats::{Spread, paired_ratios};

/// The key of the figure that says how much of a server's CPU time was the kernel's.
pub(super) const KERNEL_PERCENT: &str = "server_kernel_percent";

/// CPU time of a load thread, in percent, above which it could not have done more.
pub(super) const LOAD_PERCENT_SATURATED: f64 = 95.0;

/// The kernel's part of a server's CPU time, in percent, above which the server's own code matters little.
pub(super) const KERNEL_PERCENT_DOMINANT: f64 = 75.0;

/// The percentiles of a report, with the keys of their figures.
pub(super) const LATENCIES: [(&str, &str); 3] =
    [("p50", "latency_p50_us"), ("p99", "latency_p99_us"), ("p99.9", "latency_p99_9_us")];

/// One job, against both servers.
pub(super) struct Row {
    pub(super) job: Job,
    pub(super) rounds: Rounds,
    pub(super) state: State,
}

/// What has become of a row. Only a measured one has figures.
#[derive(PartialEq, Eq)]
pub(super) enum State {
    /// The report has ended before the row's last round.
    Unfinished,
    /// All rounds are done.
    Measured,
    /// In some run no message arrived within the window, so there is no ratio.
    Empty,
    /// With the reason.
    Failed(String),
}

/// What a row is about, in the order of a report.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Core,
    /// A stream on the running servers.
    JetStream,
    /// A stream on three servers that are started for each run.
    Replicated,
    /// An application on such servers.
    Everyday,
}

/// One figure of both servers.
pub(super) struct Pair {
    /// Over the runs against each.
    pub(super) sides: [Option<Spread>; 2],
    /// Of the first server's figure to the second one's, round by round.
    pub(super) ratio: Option<Spread>,
}

impl Row {
    pub(super) fn new(job: Job) -> Row {
        Row { job, rounds: Rounds::default(), state: State::Unfinished }
    }

    pub(super) fn kind(&self) -> Kind {
        match &self.job.mode {
            Mode::Js { stream, .. } if stream.replicas > 1 => Kind::Replicated,
            Mode::Js { .. } => Kind::JetStream,
            Mode::Everyday(_) => Kind::Everyday,
            _ => Kind::Core,
        }
    }

    pub(super) fn is_jetstream(&self) -> bool {
        self.kind() != Kind::Core
    }

    /// Messages per second of an open loop.
    pub(super) fn offered(&self) -> Option<f64> {
        self.job.options.pace()
    }

    /// The runs against each server.
    pub(super) fn sides(&self) -> [&[Run]; 2] {
        [&self.rounds.a, &self.rounds.b]
    }

    /// Why the row has no figures.
    pub(super) fn gap(&self) -> Option<String> {
        match &self.state {
            State::Measured => None,
            State::Unfinished => Some("not measured".to_owned()),
            State::Empty => Some("no message within the window: use a longer --duration".to_owned()),
            State::Failed(reason) => Some(format!("failed: {reason}")),
        }
    }

    /// The figure with this key.
    pub(super) fn figure(&self, key: &str) -> Pair {
        let runs = if self.state == State::Measured { self.sides() } else { [&[][..]; 2] };
        let [a, b] = runs.map(|runs| runs.iter().filter_map(|run| run.value(key)).collect::<Vec<_>>());
        let ratio = if a.len() == b.len() { paired_ratios(&a, &b) } else { None };
        Pair { sides: [Spread::of(&a), Spread::of(&b)], ratio }
    }

    /// Messages per second.
    pub(super) fn rate(&self) -> Pair {
        self.figure("rate_per_s")
    }

    /// The servers' CPU time per message in microseconds, which are also seconds per million.
    pub(super) fn cpu(&self) -> Pair {
        self.figure(if self.is_jetstream() { "server_cpu_us_per_message" } else { "server_cpu_s_per_million" })
    }

    /// Against which servers the load generator was the limit. One that polls is always busy, which says nothing.
    pub(super) fn load_limited(&self) -> [bool; 2] {
        let options = &self.job.options;
        let polls = options.spin || options.rate.is_some();
        self.above("load_cpu_percent", LOAD_PERCENT_SATURATED * options.threads as f64).map(|is| is && !polls)
    }

    /// Which servers spent most of their CPU time in the kernel.
    pub(super) fn kernel_bound(&self) -> [bool; 2] {
        self.above(KERNEL_PERCENT, KERNEL_PERCENT_DOMINANT)
    }

    /// The median ratio of the rates, and whether it is only a bound because the load held one server back.
    pub(super) fn rate_ratio_text(&self) -> Option<String> {
        let sign = match self.load_limited() {
            [true, false] => "≥ ",
            [false, true] => "≤ ",
            _ => "",
        };
        self.rate().ratio.map(|ratio| format!("{sign}{}×", text::figure(ratio.median)))
    }

    /// In how many rounds the schedule was kept against a server.
    pub(super) fn rounds_on_schedule(&self, side: usize) -> usize {
        let is_kept = |run: &&Run| !run.notes.iter().any(|note| note.starts_with(SCHEDULE_MISSED));
        self.sides()[side].iter().filter(is_kept).count()
    }

    /// Whether it was kept in most rounds.
    pub(super) fn is_on_schedule(&self, side: usize) -> bool {
        2 * self.rounds_on_schedule(side) > self.sides()[side].len()
    }

    /// As part of the JSON document: what `suite` writes, and the state.
    pub(super) fn as_json(&self) -> Value {
        let mut row = self.rounds.as_json();
        row["label"] = json!(self.job.label);
        row["state"] = json!(match self.state {
            State::Unfinished => "unfinished",
            State::Measured => "measured",
            State::Empty => "empty",
            State::Failed(_) => "failed",
        });
        if let State::Failed(reason) = &self.state {
            row["failure"] = json!(reason);
        }
        row["load_limited"] = json!(self.load_limited());
        row
    }

    fn above(&self, key: &str, limit: f64) -> [bool; 2] {
        self.figure(key).sides.map(|side| side.is_some_and(|spread| spread.median > limit))
    }
}
