//! The servers under test as all clients share them: their addresses, the clock, and the faults that are dealt to a
//! server of our own.
//!
//! A kill at a random time seldom meets the few milliseconds in which a large change is half written. So some kills are
//! offered to the workloads as an [`Ambush`], and a client fires them at the worst moment that it knows.

use std::cell::{Cell, RefCell};
use std::path::Path;
use std::time::{Duration, Instant};

use leat::verify::{Level, Restart, Time};
use tokio::sync::RwLock;
use tokio::time::sleep;

use super::setup::{Segments, Setup};
use crate::failure::Outcome;
use crate::process::Process;
use crate::units::ServerUrl;

/// How long an ambush is on offer before the server is killed anyway.
const AMBUSH_TIMEOUT: Duration = Duration::from_secs(3);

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

/// A restart, for the histories.
#[derive(Clone, Copy)]
pub(super) struct Outage {
    pub(super) kind: Restart,
    pub(super) begin: Time,
    pub(super) end: Time,
}

pub(super) struct Target {
    pub(super) level: Level,
    /// Shared by the clients that are changing a configuration. At the standard level a fault waits for them, because
    /// nats-server loses a whole stream if it is killed between writing its configuration and the checksum of that.
    pub(super) settings: RwLock<()>,
    /// A leafnode of our own server, which copies its streams.
    pub(super) copier: Option<Box<Target>>,
    /// Empty while the server is down.
    urls: RefCell<Vec<ServerUrl>>,
    setup: Option<Setup>,
    process: RefCell<Option<Process>>,
    /// The ambush that is on offer.
    ambush: Cell<Option<Ambush>>,
    /// A client may kill the server now.
    is_kill_due: Cell<bool>,
    /// No client is to begin a step until the next kill.
    is_paused: Cell<bool>,
    /// How and when the server was ended, until it runs again.
    down: Cell<Option<(Restart, Time)>>,
    outages: RefCell<Vec<Outage>>,
    epoch: Instant,
    last_time: Cell<Time>,
    last_client: Cell<u32>,
}

impl Target {
    /// The servers at these addresses, or the one that [`Target::start`] will start.
    pub(super) fn new(urls: Vec<ServerUrl>, setup: Option<Setup>, level: Level) -> Target {
        Target {
            level,
            settings: RwLock::new(()),
            copier: None,
            urls: RefCell::new(urls),
            setup,
            process: RefCell::default(),
            ambush: Cell::default(),
            is_kill_due: Cell::default(),
            is_paused: Cell::default(),
            down: Cell::default(),
            outages: RefCell::default(),
            epoch: Instant::now(),
            last_time: Cell::default(),
            last_client: Cell::default(),
        }
    }

    /// The folder of a server of our own.
    pub(super) fn folder(&self) -> Option<&Path> {
        self.setup.as_ref().map(|setup| setup.installation.folder.as_path())
    }

    /// Time since the start. No two readings are equal, so that they order all events.
    pub(super) fn now(&self) -> Time {
        self.last_time.set((self.epoch.elapsed().as_nanos() as Time).max(self.last_time.get() + 1));
        self.last_time.get()
    }

    pub(super) fn urls(&self) -> Vec<ServerUrl> {
        self.urls.borrow().clone()
    }

    /// The number of a new connection, and where it goes; `None` while the server is down.
    pub(super) fn next_client(&self) -> Option<(u32, ServerUrl)> {
        let (urls, client) = (self.urls.borrow(), self.last_client.get().wrapping_add(1));
        let place = (client as usize).checked_rem(urls.len())?;
        self.last_client.set(client);
        Some((client, urls[place].clone()))
    }

    /// Whether the server is shutting down in order.
    pub(super) fn is_stopping(&self) -> bool {
        matches!(self.down.get(), Some((Restart::Stop, _)))
    }

    /// The restarts since the last call.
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

    /// What a server of our own has written to disk since it was started.
    pub(super) fn written_bytes(&self) -> u64 {
        self.process.borrow().as_ref().and_then(Process::written_bytes).unwrap_or(0)
    }

    /// Fires an ambush, unless that has timed out: nobody would start the server again.
    pub(super) fn kill(&self) {
        if self.is_kill_due.get() {
            self.end(Restart::Kill);
        }
    }

    /// Starts a server of our own.
    pub(super) async fn start(&self, shards: u8, segments: Segments) -> Outcome<()> {
        if let Some(setup) = &self.setup {
            let (process, url) = setup.start(shards, segments).await?;
            self.process.replace(Some(process));
            self.urls.replace(vec![url]);
        }
        Ok(())
    }

    /// Ends the servers of our own for good.
    pub(super) fn shut_down(&self) {
        self.copier.iter().for_each(|copier| copier.shut_down());
        self.process.take();
    }

    /// Fails if a server of our own has ended by itself.
    pub(super) fn ensure_running(&self) -> Outcome<()> {
        self.copier.iter().try_for_each(|copier| copier.ensure_running())?;
        let status = self.process.borrow_mut().as_mut().and_then(Process::exit_status);
        match (&self.setup, status) {
            (Some(setup), Some(status)) if self.down.get().is_none() => {
                Err(setup.installation.failure(&format!("the server has ended by itself ({status})")))
            }
            _ => Ok(()),
        }
    }

    /// Ends the server in a way that `rng` chooses, and starts it again.
    pub(super) async fn deal_fault(
        &self,
        rng: &mut fastrand::Rng,
        ambushes: &[Ambush],
        segments: Segments,
    ) -> Outcome<()> {
        let (choice, ambush, shards) = (rng.u8(..5), rng.choice(ambushes), rng.u8(1..=2));
        let no_changes = if self.level == Level::Standard { Some(self.settings.write().await) } else { None };
        if choice > 1 && ambush.is_some() {
            self.ambush.set(ambush.copied());
            self.is_kill_due.set(true);
            let begin = Instant::now();
            while self.down.get().is_none() && begin.elapsed() < AMBUSH_TIMEOUT {
                sleep(Duration::from_millis(5)).await;
            }
            self.ambush.set(None);
            self.is_kill_due.set(false);
            self.is_paused.set(false);
        }
        self.ensure_running()?;
        self.end(if choice == 0 { Restart::Stop } else { Restart::Kill });
        drop(no_changes);
        self.restart(shards, segments).await
    }

    fn end(&self, kind: Restart) {
        let mut process = self.process.borrow_mut();
        let Some(process) = process.as_mut().filter(|_| self.down.get().is_none()) else { return };
        self.urls.take();
        self.down.set(Some((kind, self.now())));
        match kind {
            Restart::Stop => process.terminate(),
            Restart::Kill => process.kill(),
        }
    }

    async fn restart(&self, shards: u8, segments: Segments) -> Outcome<()> {
        let setup = self.setup.as_ref().expect("faults are dealt to a server of our own");
        let (kind, begin) = self.down.get().expect("the server was ended");
        let process = self.process.take().expect("the server was started");
        setup.installation.wait_for_end(process).await?;
        self.start(shards, segments).await?;
        self.down.set(None);
        self.outages.borrow_mut().push(Outage { kind, begin, end: self.now() });
        Ok(())
    }
}
