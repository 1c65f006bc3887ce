//! The servers under test as all clients share them: their addresses, the clock, and the faults that are dealt to
//! servers of our own.
//!
//! A kill at a random time seldom meets the few milliseconds in which a large change is half written. So some kills are
//! offered to the workloads as an [`Ambush`], and a client fires them at the worst moment that it knows.

use std::cell::{Cell, RefCell};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use leat::verify::{Level, Restart, Time};
use tokio::sync::RwLock;
use tokio::time::sleep;

use super::args::{Verify, Workload};
use super::setup::{Segments, Setup};
use crate::failure::Outcome;
use crate::process::Process;
use crate::units::ServerUrl;

/// How long an ambush is on offer before the server is killed anyway.
const AMBUSH_TIMEOUT: Duration = Duration::from_secs(3);

/// How long clients of a cluster wait for the end of a step while leaders change.
const ANSWER_TIME: Duration = Duration::from_millis(800);

/// Time for most clients to finish their steps.
const PAUSE: Duration = Duration::from_millis(200);

/// The moments at which a client may kill the server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Ambush {
    /// While a large atomic batch is being committed.
    Batch,
    /// When a large rollup has just been acknowledged, or is about to be.
    Rollup,
}

/// What is done to servers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    Kill,
    Stop,
    /// A kill or a stop, after which the store is removed.
    Wipe,
    /// SIGSTOP, and later SIGCONT.
    Freeze,
    /// The leaders of all streams are asked to step down.
    StepDown,
    /// Whatever the command of `--fault` does.
    External,
}

/// A fault that is over, for the report and the histories.
#[derive(Clone, Copy)]
pub(super) struct Outage {
    pub(super) fault: Fault,
    pub(super) kind: Restart,
    pub(super) begin: Time,
    pub(super) end: Time,
}

/// A server of our own.
struct Server {
    setup: Setup,
    process: RefCell<Option<Process>>,
    /// None while it is down or frozen.
    url: RefCell<Option<ServerUrl>>,
}

pub(super) struct Target {
    pub(super) level: Level,
    /// Of each stream.
    pub(super) replicas: u8,
    /// Longest wait for a cluster in which all servers run.
    pub(super) patience: Duration,
    /// The shell command that deals faults to servers that others have started.
    pub(super) fault_command: Option<String>,
    /// The longest time from the end of that command until all streams had stored a new message.
    pub(super) longest_recovery: Cell<Option<Duration>>,
    /// Shared by the clients that are changing a configuration. At the standard level a fault waits for them, because
    /// nats-server loses a whole stream if it is killed between writing its configuration and the checksum of that.
    pub(super) settings: RwLock<()>,
    /// A leafnode of our own server, which copies its streams.
    pub(super) copier: Option<Box<Target>>,
    /// Servers that others have started.
    given: Vec<ServerUrl>,
    given_for_mqtt: Vec<ServerUrl>,
    servers: Vec<Server>,
    folder: Option<PathBuf>,
    /// The servers that the current fault is for.
    victims: RefCell<Range<usize>>,
    /// Until then leaders may change, so that requests get lost.
    upset_until: Cell<Time>,
    /// The ambush that is on offer.
    ambush: Cell<Option<Ambush>>,
    /// A client may kill the server now.
    is_kill_due: Cell<bool>,
    /// No client is to begin a step until the next kill.
    is_paused: Cell<bool>,
    /// The current fault, and when it began.
    down: Cell<Option<(Fault, Time)>>,
    outages: RefCell<Vec<Outage>>,
    epoch: Instant,
    last_time: Cell<Time>,
    last_client: Cell<u32>,
}

impl Target {
    /// The servers at these addresses, or those that [`Target::start`] will start.
    pub(super) fn new(given: Vec<ServerUrl>, setup: Option<Setup>, level: Level, options: &Verify) -> Outcome<Target> {
        let replicas = options.replicas;
        let folder = setup.as_ref().map(|setup| setup.installation.folder.clone());
        let mut setups = match setup {
            Some(setup) if replicas > 1 => setup.cluster(replicas.max(3).into())?,
            setup => setup.into_iter().collect(),
        };
        if options.workloads().contains(&Workload::Mqtt) {
            setups.iter_mut().try_for_each(|setup| setup.add_mqtt(replicas))?;
        }
        let server = |setup| Server { setup, process: RefCell::default(), url: RefCell::default() };
        Ok(Target {
            level,
            replicas,
            patience: options.patience,
            fault_command: options.fault.clone(),
            longest_recovery: Cell::default(),
            settings: RwLock::new(()),
            copier: None,
            given,
            given_for_mqtt: options.mqtt_urls.clone(),
            servers: setups.into_iter().map(server).collect(),
            folder,
            victims: RefCell::new(0..1),
            upset_until: Cell::default(),
            ambush: Cell::default(),
            is_kill_due: Cell::default(),
            is_paused: Cell::default(),
            down: Cell::default(),
            outages: RefCell::default(),
            epoch: Instant::now(),
            last_time: Cell::default(),
            last_client: Cell::default(),
        })
    }

    /// The folder of the servers of our own.
    pub(super) fn folder(&self) -> Option<&Path> {
        self.folder.as_deref()
    }

    /// How many servers of our own there are.
    pub(super) fn server_count(&self) -> usize {
        self.servers.len()
    }

    /// Time since the start. No two readings are equal, so that they order all events.
    pub(super) fn now(&self) -> Time {
        self.last_time.set((self.epoch.elapsed().as_nanos() as Time).max(self.last_time.get() + 1));
        self.last_time.get()
    }

    /// The servers that are up.
    pub(super) fn urls(&self) -> Vec<ServerUrl> {
        self.given.iter().cloned().chain(self.servers.iter().filter_map(|server| server.url.borrow().clone())).collect()
    }

    /// The number of a new connection, and where it goes; `None` while the server is down.
    pub(super) fn next_client(&self) -> Option<(u32, ServerUrl)> {
        let (urls, client) = (self.urls(), self.last_client.get().wrapping_add(1));
        let place = (client as usize).checked_rem(urls.len())?;
        self.last_client.set(client);
        Some((client, urls[place].clone()))
    }

    /// Where any server that is up listens for MQTT.
    pub(super) fn any_mqtt_url(&self) -> Option<ServerUrl> {
        let up = self.servers.iter().filter(|server| server.url.borrow().is_some());
        let own = up.filter_map(|server| server.setup.mqtt_url());
        fastrand::choice(Vec::from_iter(own.chain(self.given_for_mqtt.iter().cloned())))
    }

    /// Whether the server is shutting down in order.
    pub(super) fn is_stopping(&self) -> bool {
        matches!(self.down.get(), Some((Fault::Stop, _)))
    }

    /// Whether a fault has begun and is not over.
    pub(super) fn is_faulted(&self) -> bool {
        self.down.get().is_some()
    }

    /// Says that leaders have just changed.
    pub(super) fn note_upset(&self) {
        self.upset_until.set(self.now() + ANSWER_TIME.as_nanos() as Time);
    }

    /// Returns when a request that is sent now may have been lost in a failover, which closes no connection of its
    /// client.
    pub(super) async fn presume_lost(&self) {
        let begin = self.now();
        loop {
            sleep(ANSWER_TIME).await;
            if self.replicas > 1 && (self.is_faulted() || self.upset_until.get() > begin) {
                return;
            }
        }
    }

    /// The outages since the last call.
    pub(super) fn take_outages(&self) -> Vec<Outage> {
        self.outages.take()
    }

    /// Whether this ambush is on offer. If so the caller has it, and is to call [`Target::kill`] soon.
    pub(super) fn take_ambush(&self, ambush: Ambush) -> bool {
        let is_offered = self.ambush.get() == Some(ambush);
        if is_offered {
            self.ambush.set(None);
        }
        is_offered
    }

    /// Lets the server fall idle before an ambush is fired.
    pub(super) async fn pause_others(&self) {
        self.is_paused.set(self.is_kill_due.get());
        sleep(PAUSE).await;
    }

    pub(super) fn is_paused(&self) -> bool {
        self.is_paused.get()
    }

    /// What the server that is about to be killed has written to disk since it was started.
    pub(super) fn written_bytes(&self) -> u64 {
        self.victims()[0].process.borrow().as_ref().and_then(Process::written_bytes).unwrap_or(0)
    }

    /// Fires an ambush, unless that has timed out: nobody would start the server again.
    pub(super) fn kill(&self) {
        if self.is_kill_due.get() {
            self.begin(Fault::Kill);
        }
    }

    /// Starts the servers of our own that do not run.
    pub(super) async fn start(&self, shards: u8, segments: Segments) -> Outcome<()> {
        for server in self.servers.iter().filter(|server| server.process.borrow().is_none()) {
            let (process, url) = server.setup.start(shards, segments).await?;
            server.process.replace(Some(process));
            server.url.replace(Some(url));
        }
        Ok(())
    }

    /// Ends the servers of our own for good.
    pub(super) fn shut_down(&self) {
        self.copier.iter().for_each(|copier| copier.shut_down());
        self.servers.iter().for_each(|server| drop(server.process.take()));
    }

    /// Fails if a server of our own has ended by itself.
    pub(super) fn ensure_running(&self) -> Outcome<()> {
        self.copier.iter().try_for_each(|copier| copier.ensure_running())?;
        for server in self.servers.iter().filter(|server| server.url.borrow().is_some()) {
            if let Some(status) = server.process.borrow_mut().as_mut().and_then(Process::exit_status) {
                return Err(server.setup.installation.failure(&format!("the server has ended by itself ({status})")));
            }
        }
        Ok(())
    }

    /// Ends the only server in a way that `rng` chooses, and starts it again.
    pub(super) async fn deal_fault(
        &self,
        rng: &mut fastrand::Rng,
        ambushes: &[Ambush],
        segments: Segments,
    ) -> Outcome<()> {
        self.end_victims(rng, ambushes).await?;
        self.await_ends().await?;
        self.start(rng.u8(1..=2), segments).await?;
        self.finish();
        Ok(())
    }

    /// Chooses the servers for the next fault.
    pub(super) fn aim(&self, victims: Range<usize>) {
        self.victims.replace(victims);
    }

    /// Kills or stops the victims, at once or by an ambush.
    pub(super) async fn end_victims(&self, rng: &mut fastrand::Rng, ambushes: &[Ambush]) -> Outcome<()> {
        let (choice, ambush) = (rng.u8(..5), rng.choice(ambushes));
        let _no_changes = if self.level == Level::Standard { Some(self.settings.write().await) } else { None };
        if choice > 1 && ambush.is_some() {
            self.ambush.set(ambush.copied());
            self.is_kill_due.set(true);
            let begin = Instant::now();
            while !self.is_faulted() && begin.elapsed() < AMBUSH_TIMEOUT {
                sleep(Duration::from_millis(5)).await;
            }
            self.ambush.set(None);
            self.is_kill_due.set(false);
            self.is_paused.set(false);
        }
        self.ensure_running()?;
        self.begin(if choice == 0 { Fault::Stop } else { Fault::Kill });
        Ok(())
    }

    /// Waits until the victims that were killed or stopped have ended.
    pub(super) async fn await_ends(&self) -> Outcome<()> {
        for server in self.victims() {
            let process = server.process.take().expect("the server was started");
            server.setup.installation.wait_for_end(process).await?;
        }
        Ok(())
    }

    /// Removes the stores of victims that have ended.
    pub(super) fn wipe(&self) -> Outcome<()> {
        self.down.set(self.down.get().map(|(_, begin)| (Fault::Wipe, begin)));
        Ok(self.victims().iter().try_for_each(|server| std::fs::remove_dir_all(server.setup.installation.store()))?)
    }

    /// Freezes the victims for so long.
    pub(super) async fn freeze(&self, time: Duration) {
        let urls: Vec<_> = self.victims().iter().map(|server| server.url.borrow().clone()).collect();
        self.begin(Fault::Freeze);
        sleep(time).await;
        for (server, url) in self.victims().iter().zip(urls) {
            server.process.borrow_mut().iter_mut().for_each(|process| process.signal(libc::SIGCONT));
            server.url.replace(url);
        }
    }

    /// Sends the victims the signal of a fault, unless another one has begun.
    pub(super) fn begin(&self, fault: Fault) {
        if self.is_faulted() {
            return;
        }
        self.down.set(Some((fault, self.now())));
        let signal = match fault {
            Fault::Kill | Fault::Wipe => libc::SIGKILL,
            Fault::Stop => libc::SIGTERM,
            Fault::Freeze => libc::SIGSTOP,
            Fault::StepDown | Fault::External => return,
        };
        for server in self.victims() {
            server.url.take();
            server.process.borrow_mut().iter_mut().for_each(|process| process.signal(signal));
        }
    }

    /// Records the current fault as over.
    pub(super) fn finish(&self) {
        let (fault, begin) = self.down.take().expect("a fault has begun");
        let kind = match fault {
            // Nothing says that it has ended all servers, and with them the requests that have no answer.
            Fault::External => Restart::Failover,
            _ if self.victims().len() < self.servers.len() => Restart::Failover,
            Fault::Stop => Restart::Stop,
            _ => Restart::Kill,
        };
        self.note_upset();
        self.outages.borrow_mut().push(Outage { fault, kind, begin, end: self.now() });
    }

    fn victims(&self) -> &[Server] {
        &self.servers[self.victims.borrow().clone()]
    }
}
