//! `leat-bench verify`: whether a JetStream server keeps its promises while clients race and the server is killed.
//!
//! A run is a series of rounds, each with new streams. After a round, [`leat::verify`] checks the history of each
//! stream. Streams in files stay for two more rounds and are read and checked again after each, because a fault of
//! recovery or cleaning may show only later. Then they are deleted and their histories dropped, which bounds memory
//! and disk space however long the run takes.
//!
//! All clients are tasks of one thread. So one clock orders their requests and answers exactly.

pub(crate) mod args;
mod client;
mod cluster;
mod external;
mod losses;
mod mqtt;
mod report;
mod round;
mod setup;
mod stream;
mod target;
mod workloads;

use std::cell::RefCell;
use std::io::IsTerminal;
use std::rc::Rc;
use std::time::{Duration, Instant};

use leat::verify::{Level, check};

use self::args::{Verify, Workload};
use self::mqtt::Fleet;
use self::report::Report;
use self::round::Round;
use self::setup::{Segments, Setup};
use self::stream::{Storage, Stream};
use self::target::Target;
use crate::args::Options;
use crate::connection::{Connection, runtime};
use crate::failure::{Failure, Outcome};
use crate::program::Verdict;
use crate::results::progress::Progress;
use crate::sys;
use crate::units::ServerUrl;

const DURATION_DEFAULT: Duration = Duration::from_secs(60);

const ROUND_TIME: Duration = Duration::from_secs(5);

/// No round is begun for less time than this, except the first.
const ROUND_TIME_MIN: Duration = Duration::from_secs(1);

/// Later rounds that a stream in files outlasts.
const ROUNDS_KEPT: u32 = 2;

/// The level of the JetStream API that has atomic batches: that of nats-server 2.12.
const API_LEVEL_MIN: u64 = 2;

/// Runs the command and prints its report.
pub(crate) fn run(options: &Options, verify: &Verify) -> Outcome<Verdict> {
    if options.embedded || options.compare.is_some() {
        return Err(Failure::new("verify takes URLs or --binary, not --embedded or --compare"));
    }
    let level = if verify.strict { Level::Strict } else { Level::Standard };
    let has_copies = verify.workloads().contains(&Workload::Copies);
    if has_copies && verify.binary.is_none() {
        return Err(Failure::new("the workload `copies` starts two servers, and needs --binary"));
    }
    if has_copies && verify.replicas > 1 {
        return Err(Failure::new("the workload `copies` has streams with one replica"));
    }
    let has_mqtt = verify.workloads().contains(&Workload::Mqtt);
    if has_mqtt && has_copies {
        return Err(Failure::new("the workloads `mqtt` and `copies` need runs of their own"));
    }
    if has_mqtt && verify.binary.is_none() && verify.mqtt_urls.is_empty() {
        return Err(Failure::new("the workload `mqtt` needs --binary or --mqtt-urls"));
    }
    if !has_mqtt && !verify.mqtt_urls.is_empty() {
        return Err(Failure::new("--mqtt-urls is for the workload `mqtt`, which runs only if --only names it"));
    }
    if verify.fault.is_some() && verify.replicas == 1 {
        return Err(Failure::new("--fault is for replicated streams, and needs --replicas of 2 or more"));
    }
    let mut setup = verify.binary.as_ref().map(|binary| Setup::new(binary, verify)).transpose()?;
    let urls = match (&setup, &verify.urls[..]) {
        (Some(_), _) => Vec::new(),
        (None, []) => vec![options.url.clone()],
        (None, urls) => urls.to_vec(),
    };
    let leafnode = setup.as_mut().filter(|_| has_copies).map(Setup::add_leafnode).transpose()?;
    let mut target = Target::new(urls, setup, level, verify)?;
    target.copier =
        leafnode.map(|leafnode| Target::new(Vec::new(), Some(leafnode), level, verify)).transpose()?.map(Box::new);
    let seed = verify.seed.unwrap_or_else(|| fastrand::u32(..1_000_000));
    let run = Run {
        options,
        verify,
        target: Rc::new(target),
        seed,
        duration: options.duration.unwrap_or(DURATION_DEFAULT),
        streams: RefCell::default(),
        fleets: RefCell::default(),
        report: RefCell::new(Report::new(seed, level, verify.replicas)),
    };
    let runtime = runtime()?;
    let outcome = tokio::task::LocalSet::new().block_on(&runtime, run.execute());
    run.conclude(outcome)
}

struct Run<'a> {
    options: &'a Options,
    verify: &'a Verify,
    target: Rc<Target>,
    seed: u32,
    duration: Duration,
    /// The streams that may exist on the server.
    streams: RefCell<Vec<Rc<Stream>>>,
    /// The fleets whose sessions may exist there.
    fleets: RefCell<Vec<Rc<Fleet>>>,
    report: RefCell<Report>,
}

impl Run<'_> {
    async fn execute(&self) -> Outcome<()> {
        self.target.start(2, Segments::of_round(self.seed)).await?;
        if let Some(copier) = &self.target.copier {
            copier.start(2, Segments::of_round(self.seed)).await?;
        }
        if self.target.server_count() > 1 {
            cluster::await_jetstream(&self.target).await?;
        }
        for url in self.target.urls() {
            ensure_jetstream(&url).await?;
        }
        let progress = Progress::new(self.options.quiet);
        let outcome = tokio::select! {
            outcome = self.rounds() => outcome,
            never = self.show(&progress) => match never {},
        };
        progress.clear();
        // The end of the server explains whatever else has failed.
        let outcome = self.target.ensure_running().and(outcome);
        let is_evidence = self.verify.fault.is_some() && (outcome.is_err() || self.report.borrow().has_violations());
        if self.target.folder().is_some() || is_evidence {
            return outcome;
        }
        let mut deleted = Ok(());
        for stream in self.streams.take() {
            stream.is_busy.set(false);
            if deleted.is_ok() {
                deleted = round::delete(&stream).await;
            }
        }
        for fleet in self.fleets.take() {
            if deleted.is_ok() {
                deleted = fleet.delete().await;
            }
        }
        outcome.and(deleted)
    }

    async fn rounds(&self) -> Outcome<()> {
        let (prefix, mut workloads) = (format!("VERIFY_{:06x}", fastrand::u32(..1 << 24)), self.verify.workloads());
        if workloads.contains(&Workload::Jobs) && !self.has_ordered_jobs(&prefix).await? {
            workloads.retain(|workload| *workload != Workload::Jobs);
            self.report.borrow_mut().unsupported.push(Workload::Jobs);
        }
        if workloads.is_empty() {
            return Ok(());
        }
        let (begin, mut seed) = (Instant::now(), self.seed);
        loop {
            let mut round = Round::plan(&self.target, &prefix, seed, &workloads);
            self.streams.borrow_mut().extend(round.streams.iter().cloned());
            self.fleets.borrow_mut().extend(round.fleet.clone());
            let (streams, time) = (self.streams.borrow().clone(), self.duration.saturating_sub(begin.elapsed()));
            let outcome = round.run(&streams, time.min(ROUND_TIME)).await;
            self.end_round(&round, outcome).await?;
            if !self.options.quiet && !std::io::stderr().is_terminal() {
                eprintln!("{:4} s: {}", begin.elapsed().as_secs(), self.report.borrow().progress());
            }
            let has_failed = self.report.borrow().has_violations() && !self.verify.keep_going;
            if has_failed || begin.elapsed() + ROUND_TIME_MIN > self.duration || sys::stop_asked() {
                return Ok(());
            }
            seed = seed.wrapping_add(1);
        }
    }

    /// nats-server takes the settings of the workload `jobs` and ignores them, which shows only in the info of a consumer.
    async fn has_ordered_jobs(&self, prefix: &str) -> Outcome<bool> {
        let stream =
            Round::plan(&self.target, &format!("{prefix}_probe"), self.seed, &[Workload::Jobs]).streams.remove(0);
        self.streams.borrow_mut().push(Rc::clone(&stream));
        round::create(&stream, &mut fastrand::Rng::new()).await?;
        let is_heeded = round::create_workers(&stream).await?;
        round::delete(&stream).await?;
        self.streams.borrow_mut().clear();
        Ok(is_heeded)
    }

    /// Audits and checks all streams, and deletes those that have served. Histories are checked even if the round has
    /// failed, since they may show why.
    async fn end_round(&self, round: &Round, mut outcome: Outcome<()>) -> Outcome<()> {
        let (streams, fleets) = (self.streams.borrow().clone(), self.fleets.borrow().clone());
        for outage in self.target.take_outages() {
            self.report.borrow_mut().count_outage(outage);
            streams.iter().for_each(|stream| stream.record_outage(outage));
            fleets.iter().for_each(|fleet| fleet.record_outage(outage));
        }
        // Those of the copier settle no request, so the histories lack them.
        for outage in self.target.copier.iter().flat_map(|copier| copier.take_outages()) {
            self.report.borrow_mut().count_outage(outage);
        }
        self.report.borrow_mut().rounds += 1;
        round.streams.iter().for_each(|stream| self.report.borrow_mut().count_operations(stream));
        self.report.borrow_mut().longest_recovery = self.target.longest_recovery.get();
        // A cluster that has not recovered may still show what it has lost.
        for stream in streams.iter().filter(|stream| stream.counts_losses()) {
            let known = stream.lost.borrow().len();
            outcome = outcome.and(losses::count(stream).await);
            self.report.borrow_mut().lost += stream.lost.borrow().len() - known;
        }
        for stream in &streams {
            if outcome.is_ok() {
                outcome = round::audit(stream).await;
            }
            // A restart that has failed is not in the history, and some checks depend on it.
            if !self.target.is_faulted() {
                self.check(stream)?;
            }
        }
        round.fleet.iter().for_each(|fleet| self.report.borrow_mut().count_messages(fleet));
        for fleet in &fleets {
            if outcome.is_ok() {
                outcome = round::audit_fleet(&self.target, fleet).await;
            }
            if self.report.borrow_mut().add_fleet(fleet) {
                self.keep_history(&fleet.name, &fleet.ledger.borrow())?;
            }
        }
        outcome?;
        if self.report.borrow().has_violations() && !self.verify.keep_going {
            return Ok(());
        }
        for stream in &streams {
            if stream.storage != Storage::File || round.seed.wrapping_sub(stream.seed) >= ROUNDS_KEPT {
                round::delete(stream).await?;
                self.streams.borrow_mut().retain(|other| !Rc::ptr_eq(other, stream));
            }
        }
        for fleet in fleets.iter().filter(|fleet| round.seed.wrapping_sub(fleet.seed) >= ROUNDS_KEPT) {
            fleet.delete().await?;
            self.fleets.borrow_mut().retain(|other| !Rc::ptr_eq(other, fleet));
        }
        Ok(())
    }

    fn check(&self, stream: &Stream) -> Outcome<()> {
        let history = stream.history.borrow();
        for violation in check(&history, self.target.level) {
            if self.report.borrow_mut().add(stream, violation) {
                self.keep_history(&stream.name, &history)?;
            }
        }
        Ok(())
    }

    /// Writes it beside the store, if the server is our own.
    fn keep_history(&self, name: &str, history: &impl ToString) -> Outcome<()> {
        let Some(folder) = self.target.folder() else { return Ok(()) };
        let file = folder.join(format!("{name}.history"));
        std::fs::write(&file, history.to_string()).map_err(Failure::during(format!("cannot write {}", file.display())))
    }

    async fn show(&self, progress: &Progress) -> std::convert::Infallible {
        let (begin, total) = (self.target.now(), self.duration.as_nanos() as u64);
        loop {
            progress.show(&self.report.borrow().progress(), begin, self.target.now(), begin + total);
            tokio::time::sleep(progress.step()).await;
        }
    }

    /// Prints the report, and removes the server's folder unless it is evidence.
    fn conclude(self, outcome: Outcome<()>) -> Outcome<Verdict> {
        self.target.shut_down();
        let report = self.report.into_inner();
        let has_content = report.rounds > 0 || !report.unsupported.is_empty();
        if has_content && self.options.json {
            println!("{:#}", report.as_json());
        } else if has_content {
            print!("{report}");
        }
        if let Some(folder) = self.target.folder() {
            if report.has_violations() || outcome.is_err() && report.rounds > 0 {
                eprintln!("The server's store and log, and the histories of violations, are in {}", folder.display());
            } else {
                std::fs::remove_dir_all(folder)
                    .map_err(Failure::during(format!("cannot remove {}", folder.display())))?;
            }
        }
        outcome?;
        match report.idle_workload() {
            _ if report.has_violations() => Ok(Verdict::Faulty),
            Some(idle) => Err(Failure::new(format!("nothing is verified: `{}` has stored no message", idle.name()))),
            None => Ok(Verdict::Sound),
        }
    }
}

/// Fails unless the server can be reached and has all that the workloads use.
async fn ensure_jetstream(url: &ServerUrl) -> Outcome<()> {
    let info = Connection::open(url).await?.request("$JS.API.INFO", b"").await.and_then(|answer| answer.json());
    let info = info.map_err(|failure| Failure::new(format!("{url} has no JetStream: {failure}")))?;
    if let Some(reason) = info["error"]["description"].as_str() {
        return Err(Failure::new(format!("{url} has no JetStream: {reason}")));
    }
    if info["api"]["level"].as_u64().unwrap_or(0) < API_LEVEL_MIN {
        return Err(Failure::new(format!("{url} is too old: verify needs the JetStream API of nats-server 2.12")));
    }
    Ok(())
}
