//! Measures a row of a report. A failure ends the row; only Ctrl-C and `--max-time` end the report.

use std::time::Instant;

use serde_json::json;

use super::row::{KERNEL_PERCENT, Kind, Row, State};
use super::server::{Server, delete_stream};
use super::text::{plain, shortened, without_paths};
use crate::args::Mode;
use crate::cluster::Cluster;
use crate::connection::unless_interrupted;
use crate::everyday::args::Everyday;
use crate::failure::{Failure, Outcome};
use crate::load::drive::Target;
use crate::modes::Job;
use crate::modes::js::STREAM;
use crate::procfs::{ProcessProbe, Ticks};
use crate::results::figures::Run;
use crate::results::progress::Progress;
use crate::results::stats::{Better, Figure};
use crate::{everyday, sys};

/// Most characters of the reason for a failure, which may quote a server.
const REASON_CHARS: usize = 300;

/// Fewer ticks of CPU time than these do not tell the kernel's part.
const TICKS_MIN: u64 = 10;

/// What all rows are measured with.
pub(super) struct Bench<'a> {
    pub(super) targets: [&'a Target; 2],
    /// What clusters are started from.
    pub(super) clusters: Option<Everyday>,
    /// The CPUs that this program could use before `--pin`.
    pub(super) cpus: &'a [usize],
    pub(super) rounds: usize,
    /// The end of `--max-time`.
    pub(super) deadline: Option<Instant>,
    pub(super) progress: Progress,
}

impl Bench<'_> {
    /// Does the rounds of a row and sets its state. Fails if the report is to end.
    pub(super) fn measure(&self, row: &mut Row, servers: &[Server; 2], stage: &str) -> Outcome<()> {
        let [a, b] = self.targets;
        let kind = row.kind();
        let run = |side, target: &Target| self.run(&row.job, kind, side, target);
        let outcome = row.rounds.alternate(a, Some(b), self.rounds, &self.progress, stage, run);
        self.progress.clear();
        row.state = match outcome {
            Ok(()) => judge(row, servers),
            Err(failure) => {
                let side = usize::from(row.rounds.a.len() > row.rounds.b.len());
                let going_on = self.check_time();
                if kind == Kind::JetStream {
                    delete_stream(&self.targets[side].url);
                }
                going_on?;
                failed(&servers[side], &failure.to_string())
            }
        };
        Ok(())
    }

    fn run(&self, job: &Job, kind: Kind, side: usize, target: &Target) -> Outcome<Run> {
        self.check_time()?;
        let mut job = job.clone();
        job.options.max_time = self.deadline.map(|deadline| deadline.saturating_duration_since(Instant::now()));
        let (Kind::Replicated | Kind::Everyday, Some(clusters)) = (kind, &self.clusters) else {
            return self.run_on(&job, target);
        };
        // Servers inherit the CPUs of this thread. These rows are the last ones, so no other needs `--pin` again.
        sys::pin(self.cpus).map_err(Failure::during("cannot undo --pin"))?;
        if let Mode::Everyday(one) = &job.mode {
            self.progress.show(&job.label, 0, 0, 1);
            return everyday::measure(&job, clusters, one.workloads[0], side);
        }
        Cluster::run(clusters.installation(side)?, None, |runtime, cluster| {
            // The job asks only once for its stream, which replaces this one.
            runtime.block_on(unless_interrupted(cluster.create_stream(json!({"name": STREAM}))))?;
            self.run_on(&job, &Target { url: cluster.url(0).clone(), sub_url: None, probe: Some(cluster.probe()?) })
        })
    }

    fn run_on(&self, job: &Job, target: &Target) -> Outcome<Run> {
        let ticks = || target.probe.as_ref().and_then(ProcessProbe::ticks);
        let before = ticks();
        let mut run = job.run(target, &self.progress)?;
        run.figures.extend(before.zip(ticks()).and_then(|(before, after)| kernel_part(before, after)));
        Ok(run)
    }

    fn check_time(&self) -> Outcome<()> {
        if sys::stop_asked() {
            return Err(Failure::new("interrupted"));
        }
        if self.deadline.is_some_and(|deadline| Instant::now() >= deadline) {
            return Err(Failure::new("--max-time is over"));
        }
        Ok(())
    }
}

/// The state of a row whose rounds are all done.
pub(super) fn judge(row: &Row, servers: &[Server; 2]) -> State {
    for (runs, server) in row.sides().into_iter().zip(servers) {
        if let Some(run) = runs.iter().find(|run| run.faulty) {
            let miscounted = run.verdict.filter(|verdict| verdict.lost > 0 || verdict.duplicate > 0);
            let reason = miscounted.map_or_else(
                || run.notes.join("; "),
                |count| format!("{} of {} messages lost, {} too many", count.lost, count.expected, count.duplicate),
            );
            return failed(server, &reason);
        }
    }
    let is_empty = row.rounds.runs().any(|run| run.value("rate_per_s").is_none_or(|rate| rate <= 0.0));
    if is_empty { State::Empty } else { State::Measured }
}

fn failed(server: &Server, reason: &str) -> State {
    State::Failed(format!("{}: {}", server.label, shortened(&without_paths(&plain(reason)), REASON_CHARS)))
}

fn kernel_part(before: Ticks, after: Ticks) -> Option<Figure> {
    let ticks = after.since(before);
    (ticks.user + ticks.system >= TICKS_MIN).then(|| Figure {
        key: KERNEL_PERCENT.to_owned(),
        name: "server CPU in the kernel".to_owned(),
        unit: "%",
        value: 100.0 * ticks.kernel_part(),
        better: Better::Neither,
    })
}
