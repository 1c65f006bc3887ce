//! `leat-bench everyday`: what ordinary applications cost three servers. `perf/everyday.md` describes the method.
//!
//! Each run has new servers, and only one cluster runs at a time: many idle consumers cost CPU time too.

mod application;
pub(crate) mod args;
mod assets;

use std::time::Duration;

use self::application::Application;
use self::args::{Everyday, Workload};
use crate::args::{Mode, Options};
use crate::cluster::Cluster;
use crate::connection::unless_interrupted;
use crate::failure::{Failure, Outcome};
use crate::load::plan::Verdict;
use crate::modes::Job;
use crate::results::figures::{FigureList, Run};
use crate::results::stats::{Better, Spread, latency_figures};
use crate::results::table::{Row, Table};

/// Length of the measured window unless told otherwise.
const WINDOW: Duration = Duration::from_secs(8);

/// Time after the last result in which servers handle the acknowledgements, and duplicates would show.
const TAIL: Duration = Duration::from_millis(300);

/// The keys of the costs of an operation.
pub(crate) const CPU: &str = "server_cpu_us_per_operation";
pub(crate) const WRITTEN: &str = "written_kib_per_operation";
const KERNEL: &str = "server_kernel_us_per_operation";

/// The figures of the table: key, name and unit.
const FIGURES: [(&str, &str, &str); 5] = [
    (CPU, "CPU per operation", "µs"),
    (KERNEL, "of it in the kernel", "µs"),
    (WRITTEN, "written per operation", "KiB"),
    ("latency_p50_us", "p50", "µs"),
    ("latency_p99_us", "p99", "µs"),
];

/// Runs the command and prints its table.
pub(crate) fn run(options: &Options, everyday: &Everyday) -> Outcome<()> {
    if options.embedded || options.compare.is_some() {
        return Err(Failure::new("everyday takes --binary and --peer, not --embedded or --compare"));
    }
    if options.rate.is_some() || options.count.is_some() {
        return Err(Failure::new("everyday has rates of its own: it takes --duration, not --rate or --count"));
    }
    options.check()?;
    everyday.tls.load()?;
    let names = everyday.names()?;
    let mut table = Table::new(names.clone());
    let outcome = everyday.workloads().try_for_each(|workload| {
        let job = job(options, everyday, workload, options.duration.unwrap_or(WINDOW));
        let mut runs = Vec::from_iter(names.iter().map(|_| Vec::new()));
        for _ in 0..options.rounds.unwrap_or(1).max(1) {
            for (side, name) in names.iter().enumerate() {
                let label = format!("{} on {name}", workload.name());
                if !options.quiet {
                    eprintln!("{label}");
                }
                let run = measure(&job, everyday, workload, side);
                runs[side].push(run.map_err(|failure| Failure::new(format!("{label}: {failure}")))?);
            }
        }
        let work = pace(everyday, workload);
        table.add(&workload.name(), runs.iter().map(|runs| medians(&work, runs)).collect());
        Ok(())
    });
    // The figures of the workloads before a failure hold.
    table.print(options.json);
    outcome
}

/// One workload with a measured window of this length.
pub(crate) fn job(options: &Options, everyday: &Everyday, workload: Workload, window: Duration) -> Job {
    Job {
        label: format!("everyday {}, {}", workload.name(), pace(everyday, workload)),
        mode: Mode::Everyday(Everyday { workloads: vec![workload], ..everyday.clone() }),
        options: Options { duration: Some(window), rate: None, count: None, pin: None, ..options.clone() },
    }
}

/// Runs a workload once, on new servers of the binary (side 0) or its peer.
pub(crate) fn measure(job: &Job, everyday: &Everyday, workload: Workload, side: usize) -> Outcome<Run> {
    let tls = everyday.tls.load()?;
    Cluster::run(everyday.installation(side)?, tls, |runtime, cluster| {
        runtime.block_on(unless_interrupted(async {
            let run = tokio::time::timeout(job.options.run_time_max(), measure_on(cluster, job, workload)).await;
            run.map_err(|_| Failure::new("--max-time is over"))?
        }))
    })
}

async fn measure_on(cluster: &Cluster, job: &Job, workload: Workload) -> Outcome<Run> {
    let window = job.options.window_time();
    let mut application = Application::start(cluster, workload).await?;
    // What follows the making of streams and consumers is no cost of operations.
    application.idle(window / 4).await?;
    application.operate(job.options.warmup).await?;
    // The kernel counts a page as written when it becomes dirty, and not again while it is.
    cluster.sync_stores()?;

    let probe = cluster.probe()?;
    let ticks = || probe.ticks().ok_or_else(|| Failure::new("cannot read the servers' CPU time in /proc"));
    let before = ticks()?;
    let (cpu_ns, written_bytes) = (probe.cpu_ns()?, cluster.written_bytes()?);
    let (operations, latency) = application.operate(window).await?;
    application.idle(TAIL).await?;
    let (cpu_ns, written_bytes) = (probe.cpu_ns()?.saturating_sub(cpu_ns), cluster.written_bytes()? - written_bytes);
    let kernel_ns = cpu_ns as f64 * ticks()?.since(before).kernel_part();
    assets::await_cleanup(cluster, workload).await?;

    let (mut list, count) = (FigureList::default(), operations as f64);
    list.push("rate_per_s", "operations", "/s", Better::Neither, workload.rate() as f64);
    list.push(CPU, "servers' CPU per operation", "µs", Better::Less, cpu_ns as f64 / 1e3 / count);
    list.push(KERNEL, "of it in the kernel", "µs", Better::Less, kernel_ns / 1e3 / count);
    list.push(WRITTEN, "written per operation", "KiB", Better::Less, written_bytes as f64 / 1024.0 / count);
    latency_figures(&latency, "latency", "due time to result", &mut list.0);
    let expected = operations * application.results_per_operation();
    Ok(Run {
        label: job.label.clone(),
        server: cluster.url(0).to_string(),
        unit: "operations",
        figures: list.0,
        // A result that is missing or comes twice has ended the run.
        verdict: Some(Verdict { expected, received: latency.len(), lost: 0, duplicate: 0 }),
        latency: Some(latency),
        notes: Vec::new(),
        faulty: false,
        parameters: job.parameters(),
    })
}

fn pace(everyday: &Everyday, workload: Workload) -> String {
    format!("{}/s{}", workload.rate(), if everyday.tls.are_given() { ", TLS" } else { "" })
}

fn medians(work: &str, runs: &[Run]) -> Vec<Row> {
    let row = |(key, name, unit)| {
        let values = Vec::from_iter(runs.iter().filter_map(|run| run.value(key)));
        Row::new(work, name, unit, Spread::of(&values).expect("every run has every figure").median)
    };
    FIGURES.map(row).into()
}
