//! `leat-bench queues`: what order per key costs three servers, and what it gains.
//!
//! A scenario has a run with an ordered consumer and one with its baseline, which take turns. Each run has new servers and
//! a stream with three replicas, which is filled before anything is measured.

pub(crate) mod args;
mod backlog;
mod parked;
mod stream;

use std::time::Duration;

use tokio::task::LocalSet;
use tokio::time::timeout;

use self::args::{Queues, Scenario};
use self::backlog::Backlog;
use self::stream::{Consumer, KeyPlace};
use crate::args::Options;
use crate::cluster::Cluster;
use crate::connection::unless_interrupted;
use crate::failure::{Failure, Outcome};
use crate::process::{Installation, name_of};
use crate::results::table::{Row, Table};

const KEYS: u64 = 1000;
const JOB_TIME: Duration = Duration::from_millis(5);

/// The most that Leat parks for a consumer.
const PARKED_MAX: u64 = 100_000;

/// The columns of the table.
const SIDES: [&str; 2] = ["ordered", "baseline"];

/// What one run does.
enum Work {
    Backlog(Backlog),
    /// So many messages.
    Parked(u64),
}

/// Runs the command and prints its table.
pub(crate) fn run(options: &Options, queues: &Queues) -> Outcome<()> {
    if options.embedded || options.compare.is_some() {
        return Err(Failure::new("queues takes --binary and --peer, not --embedded or --compare"));
    }
    if options.rate.is_some() || options.count.is_some() || options.duration.is_some() {
        return Err(Failure::new("queues has counts of its own: it takes --scale, not --rate, --count or --duration"));
    }
    options.check()?;
    let peer = name_of(queues.peer.as_ref().unwrap_or(&queues.binary))?;
    let mut table = Table::new(SIDES.map(String::from).into());
    let outcome = queues.scenarios().try_for_each(|scenario| {
        let ((heading, works), mut columns) = (plan(scenario, queues, &peer), SIDES.map(|_| Vec::new()));
        for _ in 0..options.rounds.unwrap_or(1).max(1) {
            for (side, work) in works.iter().enumerate() {
                let label = format!("{}, {}", scenario.name(), SIDES[side]);
                if !options.quiet {
                    eprintln!("{label}");
                }
                let installation = match &queues.peer {
                    Some(peer) if scenario == Scenario::Jobs && side > 0 => Installation::new(peer, None, "cluster"),
                    _ => Installation::new(&queues.binary, queues.binary_args.as_deref(), "cluster"),
                };
                let rows = measure(installation?, work, &heading, options);
                columns[side].extend(rows.map_err(|failure| Failure::new(format!("{label}: {failure}")))?);
            }
        }
        table.add(&scenario.name(), columns.into());
        Ok(())
    });
    // The figures of the scenarios before a failure hold.
    table.print(options.json);
    outcome
}

/// What the table calls a scenario, and the work of each side that it has.
fn plan(scenario: Scenario, queues: &Queues, peer: &str) -> (String, Vec<Work>) {
    let ordered = |count| Backlog {
        count: queues.scaled(count),
        keys: KEYS,
        place: KeyPlace::Subject,
        consumer: Consumer::Ordered,
        prefetch: queues.prefetch,
        job_time: None,
    };
    let (heading, backlogs) = match scenario {
        Scenario::Rate => {
            let backlog = ordered(300_000);
            ("against a plain consumer".to_owned(), [backlog, Backlog { consumer: Consumer::Plain, ..backlog }])
        }
        Scenario::Jobs => {
            let jobs = |count| Backlog { prefetch: 1, job_time: Some(JOB_TIME), ..ordered(count) };
            let serial = Backlog { consumer: Consumer::Serial, ..jobs(1000) };
            (format!("against {peer} with `max_ack_pending: 1`"), [jobs(20_000), serial])
        }
        Scenario::Parked => {
            let count = queues.scaled(PARKED_MAX).min(PARKED_MAX);
            return (format!("{count} behind one"), vec![Work::Parked(count)]);
        }
        Scenario::Keys => {
            // As subjects they would also grow the index of the stream.
            let few = Backlog { place: KeyPlace::Header, ..ordered(1_000_000) };
            (format!("{} against {KEYS}", few.count), [Backlog { keys: few.count, ..few }, few])
        }
    };
    (heading, backlogs.map(Work::Backlog).into())
}

fn measure(installation: Installation, work: &Work, heading: &str, options: &Options) -> Outcome<Vec<Row>> {
    Cluster::run(installation, None, |runtime, cluster| {
        let rows = async {
            match work {
                Work::Backlog(backlog) => backlog.measure(cluster, heading, options.size).await,
                Work::Parked(count) => parked::measure(cluster, heading, *count, options.size).await,
            }
        };
        let limited =
            async { timeout(options.run_time_max(), rows).await.map_err(|_| Failure::new("--max-time is over"))? };
        LocalSet::new().block_on(runtime, unless_interrupted(limited))
    })
}
