//! `leat-bench mqtt`: what MQTT costs Leat, nats-server and mosquitto. `perf/mqtt.md` describes the method.
//!
//! Each scenario runs on a new server, with one program after the other, so only one runs at a time. A message that
//! is missing, doubled or out of order fails the scenario for that server, and the run goes on.

pub(crate) mod args;
mod broker;
pub(crate) mod device;
mod flood;
pub(crate) mod packet;
mod publisher;
mod queue;
mod retained;
mod scenarios;
mod sessions;
mod site;
mod trial;

use std::path::Path;

use tokio::task::LocalSet;
use tokio::time::timeout;

use self::args::{Mqtt, Scenario};
use self::broker::Broker;
use self::site::{STAMP_BYTES, Site};
use self::trial::Trial;
use crate::args::Options;
use crate::connection::{runtime, unless_interrupted};
use crate::failure::{Failure, Outcome};
use crate::process::{Installation, name_of, pin_load};
use crate::procfs::ProcessProbe;
use crate::program::{Verdict, probe};
use crate::results::table::{Column, Row, Table};
use crate::sys;
use crate::units::ServerUrl;

/// The schedule has whole nanoseconds between two messages, which is exact enough up to this rate.
const RATE_MAX: u64 = 10_000_000;

enum Server<'a> {
    /// With further arguments.
    Binary(&'a Path, Option<&'a str>),
    Running(&'a ServerUrl, Option<ProcessProbe>),
}

struct Run<'a> {
    options: &'a Options,
    mqtt: &'a Mqtt,
    /// For the servers of our own.
    cpu: usize,
}

/// Runs the command and prints its table. The verdict is about the first server.
pub(crate) fn run(options: &Options, mqtt: &Mqtt) -> Outcome<Verdict> {
    check(options)?;
    let probe = probe(&options.pid, options.pid_file.as_deref())?;
    let mut servers = Vec::from_iter(mqtt.address.as_ref().map(|url| Server::Running(url, probe)));
    servers.extend(mqtt.binary.as_deref().map(|binary| Server::Binary(binary, mqtt.binary_args.as_deref())));
    servers.extend(mqtt.peer.iter().map(|peer| Server::Binary(peer, None)));
    let names = servers.iter().map(Server::name).collect::<Outcome<Vec<_>>>()?;
    let (run, runtime) = (Run { options, mqtt, cpu: pin_load(options.pin.as_ref())? }, runtime()?);
    let (mut table, mut verdict) = (Table::new(names.clone()), Verdict::Sound);
    let outcome = mqtt.scenarios().try_for_each(|scenario| {
        let mut columns = Vec::from_iter(servers.iter().map(|_| Column::default()));
        for _ in 0..options.rounds.unwrap_or(1).max(1) {
            let all = servers.iter().zip(&names).zip(&mut columns);
            for ((server, name), column) in all.filter(|(_, column)| column.failure.is_none()) {
                if !options.quiet {
                    eprintln!("{} on {name}", scenario.name());
                }
                let measured = run.measure(scenario, server, name, &mut column.rows);
                column.failure = LocalSet::new().block_on(&runtime, measured).err();
                if sys::stop_asked() {
                    return Err(Failure::new("interrupted"));
                }
            }
        }
        if columns[0].failure.is_some() {
            verdict = Verdict::Faulty;
        }
        table.add_columns(&scenario.name(), columns);
        Ok(())
    });
    // The figures of the scenarios before Ctrl-C hold.
    table.print(options.json);
    outcome.map(|()| verdict)
}

impl Server<'_> {
    fn name(&self) -> Outcome<String> {
        match self {
            Server::Binary(binary, _) => name_of(binary),
            Server::Running(url, _) => Ok(url.place()),
        }
    }
}

impl Run<'_> {
    /// Runs a scenario once, and leaves nothing of it behind. The rows before a failure stay.
    async fn measure(&self, scenario: Scenario, server: &Server<'_>, name: &str, rows: &mut Vec<Row>) -> Outcome<()> {
        match server {
            Server::Running(url, probe) => {
                let site = self.site((*url).clone());
                let outcome = self.play(scenario, Trial::new(&site, None, probe.clone(), self.mqtt.settle, rows)).await;
                outcome.and(scenarios::clean_up(scenario, &site, self.mqtt).await)
            }
            Server::Binary(binary, args) => {
                let mut installation = Installation::new(binary, *args, "mqtt")?;
                installation.cpu = Some(self.cpu);
                let outcome = async {
                    let mut broker = Broker::new(installation.clone(), name)?;
                    let (site, probe) = (self.site(broker.url()), unless_interrupted(broker.start()).await?);
                    let trial = Trial::new(&site, Some(&mut broker), Some(probe), self.mqtt.settle, rows);
                    let outcome = self.play(scenario, trial).await;
                    // The end of the server explains whatever else has failed.
                    broker.ensure_running().and(outcome)
                };
                outcome.await.and(installation.remove())
            }
        }
    }

    async fn play(&self, scenario: Scenario, mut trial: Trial<'_>) -> Outcome<()> {
        let work = unless_interrupted(scenarios::run(scenario, &mut trial, self.options, self.mqtt));
        timeout(self.options.run_time_max(), work).await.map_err(|_| Failure::new("--max-time is over"))?
    }

    fn site(&self, url: ServerUrl) -> Site {
        let prefix = format!("bench{:06x}", fastrand::u32(..1 << 24));
        Site { url, prefix, payload_bytes: self.options.size, in_flight: self.mqtt.in_flight }
    }
}

fn check(options: &Options) -> Outcome<()> {
    if options.embedded || options.compare.is_some() {
        return Err(Failure::new("mqtt takes --binary or --address, and --peer, not --embedded or --compare"));
    }
    if options.count.is_some() {
        return Err(Failure::new("mqtt has counts of its own: it takes --scale, not --count"));
    }
    if options.size < STAMP_BYTES {
        return Err(Failure::new(format!("mqtt needs a --size of at least {STAMP_BYTES}, to tell messages apart")));
    }
    if options.rate > Some(RATE_MAX) {
        return Err(Failure::new("mqtt takes a --rate of at most 10M"));
    }
    options.check()
}
