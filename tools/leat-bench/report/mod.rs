//! `leat-bench report`: two servers over the standard set, as a Markdown page, SVG charts and a JSON document.
//!
//! The files are written before the first row and again after each. So a folder that cannot be written is refused at
//! once, and however the program ends, the rows so far are there.

pub(crate) mod args;
mod charts;
mod measure;
mod page;
mod row;
mod server;
#[cfg(test)]
mod tests;
mod text;

use std::fs;
use std::io::ErrorKind;
use std::path::Path;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use self::args::ReportOptions;
use self::measure::Bench;
use self::row::{Kind, Row, State};
use self::server::Server;
use crate::args::Options;
use crate::everyday;
use crate::failure::{Failure, Outcome};
use crate::load::drive::Target;
use crate::modes::suite;
use crate::program::Verdict;
use crate::results::progress::Progress;
use crate::results::report::{document, unrest};

/// Length of a row's window unless told otherwise; with it the whole set takes about ten minutes.
const ROW_TIME: Duration = Duration::from_millis(1500);

/// How many times as long the window of an everyday row is: it has only tens or hundreds of operations a second.
const EVERYDAY_WINDOWS: u32 = 4;

/// The file of the page. It is not `README.md`, which the folder may have for another purpose.
const PAGE: &str = "report.md";

/// The file with every round.
const DOCUMENT: &str = "report.json";

/// What a reader must know to compare JetStream rows; a server's INFO does not tell its setting.
const DURABILITY: &str = "Durability is as configured. By default Leat flushes a publish to disk before it \
                          acknowledges, and nats-server does not.";

/// What a reader must know of the rows with servers of their own.
const CLUSTERS: &str = "Three servers of a kind and the load share all CPUs and one disk.";

/// All that the files of a report are made of.
struct Report {
    servers: [Server; 2],
    /// The programs and versions that clusters are started from; empty without `--binary`.
    executables: Vec<String>,
    rows: Vec<Row>,
    options: Options,
    rounds: usize,
    /// The arguments, fit to be published.
    command: Vec<String>,
    /// The JSON document without results: program, time and machine at the start.
    head: Value,
    /// Why the report has ended before its last row.
    cut_short: Option<Failure>,
}

/// Measures the rows and writes the report. `cpus` are those for its clusters.
pub(crate) fn run(
    options: &Options,
    args: &ReportOptions,
    targets: [&Target; 2],
    rounds: usize,
    cpus: &[usize],
) -> Outcome<Verdict> {
    if options.hgrm.is_some() {
        return Err(Failure::new("--hgrm does not work with report: try suite"));
    }
    let deadline = options.max_time.map(|time| Instant::now() + time);
    let servers = Server::both(targets, [args.label.as_deref(), args.compare_label.as_deref()])?;
    let mut report = Report::plan(options, args, servers, rounds.max(1))?;
    let clusters = args.clusters();
    if let Some(clusters) = &clusters {
        clusters.tls.load()?;
        report.executables = clusters.names()?.iter().map(|name| text::plain(name)).collect();
    }
    let folder = &args.folder;
    fs::create_dir_all(folder).map_err(Failure::during(format_args!("cannot make {}", folder.display())))?;
    report.write(folder)?;

    let bench =
        Bench { targets, clusters, cpus, rounds: report.rounds, deadline, progress: Progress::new(options.quiet) };
    for at in 0..report.rows.len() {
        let stage = format!("{}/{} ", at + 1, report.rows.len());
        let row = &mut report.rows[at];
        report.cut_short = bench.measure(row, &report.servers, &stage).err();
        if let State::Failed(reason) = &row.state {
            eprintln!("leat-bench: {}: {reason}", row.job.label);
        }
        report.write(folder)?;
        if report.cut_short.is_some() {
            break;
        }
    }
    if options.json {
        println!("{:#}", report.as_json());
    } else {
        println!("{}", folder.join(PAGE).display());
    }
    match report.cut_short {
        Some(failure) => Err(failure),
        None if report.rows.iter().any(|row| matches!(row.state, State::Failed(_))) => Ok(Verdict::Faulty),
        None => Ok(Verdict::Sound),
    }
}

impl Report {
    /// A report whose rows are still to be measured.
    fn plan(options: &Options, args: &ReportOptions, servers: [Server; 2], rounds: usize) -> Outcome<Report> {
        let options = Options { duration: options.duration.or(Some(ROW_TIME)), ..options.clone() };
        let has_jetstream = servers.iter().all(|server| server.jetstream);
        let mut jobs = suite::core(&options);
        if has_jetstream {
            jobs.extend(suite::jetstream(&options));
        }
        let clusters = args.clusters();
        if let Some(clusters) = &clusters {
            jobs.extend(suite::replicated(&options));
            let window = options.window_time() * EVERYDAY_WINDOWS;
            jobs.extend(clusters.workloads().map(|workload| everyday::job(&options, clusters, workload, window)));
        }
        jobs.retain(|job| args.only.is_empty() || args.only.iter().any(|text| job.label.contains(text)));
        if jobs.is_empty() {
            let hint = if has_jetstream { "" } else { "; those of JetStream need it on both servers" };
            let more = if clusters.is_some() { "" } else { "; those with three servers need --binary and --peer" };
            return Err(Failure::new(format!("no row of the report has a name like that{hint}{more}")));
        }
        jobs.iter().try_for_each(|job| job.options.check())?;
        Ok(Report {
            rows: jobs.into_iter().map(Row::new).collect(),
            command: args.command(&options, rounds),
            head: document(Value::Null, servers[0].cpu_source),
            servers,
            executables: Vec::new(),
            options,
            rounds,
            cut_short: None,
        })
    }

    /// The rows that count messages, which are all but the everyday ones.
    fn loads(&self) -> Vec<&Row> {
        self.rows.iter().filter(|row| row.kind() != Kind::Everyday).collect()
    }

    fn rows_of(&self, kind: Kind) -> Vec<&Row> {
        self.rows.iter().filter(|row| row.kind() == kind).collect()
    }

    /// The rows that go as fast as they can.
    fn closed_loops(&self) -> Vec<&Row> {
        self.loads().into_iter().filter(|row| row.offered().is_none()).collect()
    }

    /// The rows on a schedule, by rising load.
    fn open_loops(&self) -> Vec<&Row> {
        self.rows.iter().filter(|row| row.offered().is_some()).collect()
    }

    fn has_cpu_times(&self) -> bool {
        let has_pids = self.servers.iter().any(|server| server.cpu_source.is_some());
        self.loads().iter().any(|row| has_pids || row.kind() == Kind::Replicated)
    }

    /// The machine of the load generator, in a few words.
    fn machine(&self) -> String {
        let machine = &self.head["machine"];
        let model = machine["cpu"].as_str().map(|model| format!(" ({model})")).unwrap_or_default();
        format!("{} CPUs{model}, Linux {}", machine["cpus"], machine["kernel"].as_str().unwrap_or_default())
    }

    /// Says so if other programs took CPU time during the runs.
    fn unrest(&self) -> Option<String> {
        let note = unrest(self.rows.iter().flat_map(|row| row.rounds.runs()))?;
        Some(format!("Figures may be off, because {note}."))
    }

    /// What a figure stands for, and how its spread is `shown`.
    fn statistic(&self, shown: &str) -> String {
        match self.rounds {
            1 => "One round, so the spread is not known.".to_owned(),
            rounds => format!("Medians of {rounds} alternating rounds; {shown} span all rounds."),
        }
    }

    fn as_json(&self) -> Value {
        let mut document = self.head.clone();
        document["command"] = json!(self.command);
        document["servers"] = json!(self.servers);
        document["executables"] = json!(self.executables);
        document["cut_short"] = json!(self.cut_short.as_ref().map(Failure::to_string));
        document["results"] = self.rows.iter().map(Row::as_json).collect();
        document
    }

    /// Writes the files, and removes the charts of an earlier report that this one has not.
    fn write(&self, folder: &Path) -> Outcome<()> {
        let texts = [(PAGE, Some(page::render(self))), (DOCUMENT, Some(format!("{:#}\n", self.as_json())))];
        for (name, text) in charts::render(self).into_iter().chain(texts) {
            let file = folder.join(name);
            let written = match text {
                Some(text) => fs::write(&file, text),
                None => fs::remove_file(&file)
                    .or_else(|error| if error.kind() == ErrorKind::NotFound { Ok(()) } else { Err(error) }),
            };
            written.map_err(Failure::during(format_args!("cannot write {}", file.display())))?;
        }
        Ok(())
    }
}
