//! One scenario on one server: how work is measured cold and warm, and when the server counts as quiet.

use std::time::{Duration, Instant};

use super::args::Aged;
use super::client::Client;
use super::files;
use crate::failure::{Failure, Outcome};
use crate::pinger::Pinger;
use crate::process::{Installation, Process};
use crate::procfs::ProcessProbe;
use crate::results::table::Row;
use crate::units::ServerUrl;

/// Repetitions of a work after its cold round.
const WARM_ROUNDS: usize = 5;

/// Longest wait for a server to fall quiet, up to scale 1.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(60);

const POLL_INTERVAL: Duration = Duration::from_millis(10);

pub(super) struct Trial<'a> {
    installation: &'a Installation,
    options: &'a Aged,
    /// `None` during a restart.
    process: Option<Process>,
    url: ServerUrl,
    pub(super) client: Client,
    pub(super) rows: Vec<Row>,
    start_time_max: Duration,
    /// Of the processes that have ended.
    resident_bytes_max: u64,
}

/// What one round of a work has cost.
struct Cost {
    time: Duration,
    /// Of the server.
    cpu_time: Duration,
    read_bytes: u64,
    ping_time_max: Duration,
}

impl<'a> Trial<'a> {
    /// Starts the server on an empty store.
    pub(super) async fn start(installation: &'a Installation, options: &'a Aged) -> Outcome<Trial<'a>> {
        let (process, url) = installation.start(&[]).await?;
        Ok(Trial {
            installation,
            options,
            process: Some(process),
            client: Client::open(&url).await?,
            url,
            rows: Vec::new(),
            start_time_max: Duration::ZERO,
            resident_bytes_max: 0,
        })
    }

    /// How many things the store has, given their number at scale 1.
    pub(super) fn stored(&self, count: usize) -> usize {
        ((count as f64 * self.options.scale).round() as usize).max(1)
    }

    /// How many look-ups a work makes. Larger stores get no more, which shows whether a look-up grows with the store.
    pub(super) fn lookups(&self, count: usize) -> usize {
        self.stored(count).min(count)
    }

    /// Measures work that fills or empties the store, and the background work that follows it.
    pub(super) async fn change(
        &mut self,
        name: &str,
        work: impl AsyncFnOnce(&mut Client) -> Outcome<()>,
    ) -> Outcome<()> {
        let written_bytes = self.counter(Process::written_bytes)?;
        let cost = self.cost(name, work).await?;
        let (busy_time, is_quiet) = self.settle(self.options.settle).await?;
        let mut until_quiet = Row::time(name, "then until quiet", busy_time);
        until_quiet.is_lower_bound = !is_quiet;
        self.rows.extend([
            Row::time(name, "time", cost.time),
            Row::time(name, "CPU", cost.cpu_time),
            Row::time(name, "longest PING", cost.ping_time_max),
            until_quiet,
            Row::bytes(name, "written", self.counter(Process::written_bytes)? - written_bytes),
            Row::bytes(name, "on disk", files::disk_bytes(&self.installation.store())?),
        ]);
        Ok(())
    }

    /// Measures work cold and then warm. It is told its round, from 0, so that a purge can take another subject.
    /// Returns the number of rounds.
    pub(super) async fn measure(
        &mut self,
        name: &str,
        work: impl AsyncFn(&mut Client, usize) -> Outcome<()>,
    ) -> Outcome<usize> {
        self.restart_cold().await?;
        let cold = self.cost(name, async |client| work(client, 0).await).await?;
        let mut warm = Vec::new();
        for round in 1..=WARM_ROUNDS {
            warm.push(self.cost(name, async |client| work(client, round).await).await?);
        }
        let ping_time_max = warm.iter().map(|cost| cost.ping_time_max).fold(cold.ping_time_max, Duration::max);
        let mut median = |of: fn(&Cost) -> Duration| of(warm.select_nth_unstable_by_key(WARM_ROUNDS / 2, of).1);
        self.rows.extend([
            Row::time(name, "warm", median(|cost| cost.time)),
            Row::time(name, "CPU warm", median(|cost| cost.cpu_time)),
            Row::time(name, "cold", cold.time),
            Row::bytes(name, "read cold", cold.read_bytes),
            Row::time(name, "longest PING", ping_time_max),
        ]);
        Ok(WARM_ROUNDS + 1)
    }

    /// Restarts the server, and leaves nothing of its store in the page cache.
    pub(super) async fn restart_cold(&mut self) -> Outcome<()> {
        self.resident_bytes_max = self.resident_bytes_max.max(self.counter(Process::resident_bytes_max)?);
        let mut process = self.process.take().expect("the server runs");
        process.terminate();
        self.installation.wait_for_end(process).await?;
        files::drop_from_page_cache(&self.installation.store())?;
        let begin = Instant::now();
        let (process, url) = self.installation.start(&[]).await?;
        self.process = Some(process);
        self.client = Client::open(&url).await?;
        self.url = url;
        self.start_time_max = self.start_time_max.max(begin.elapsed());
        // What the start reads must neither count for the work nor warm the page cache for it.
        self.settle(self.options.settle / 10).await?;
        files::drop_from_page_cache(&self.installation.store())
    }

    /// Ends the server, and returns all rows if the scenario has succeeded.
    pub(super) fn finish(mut self, outcome: Outcome<()>) -> Outcome<Vec<Row>> {
        // The end of the server explains whatever else has failed.
        if let Some(status) = self.process.as_mut().and_then(Process::exit_status) {
            return Err(self.installation.failure(&format!("the server has ended by itself ({status})")));
        }
        outcome?;
        let resident_bytes_max = self.resident_bytes_max.max(self.counter(Process::resident_bytes_max)?);
        self.rows.push(Row::time("the server", "longest start", self.start_time_max));
        self.rows.push(Row::bytes("the server", "peak resident memory", resident_bytes_max));
        Ok(self.rows)
    }

    async fn cost(&mut self, name: &str, work: impl AsyncFnOnce(&mut Client) -> Outcome<()>) -> Outcome<Cost> {
        let pinger = Pinger::start(self.url.clone());
        let probe = ProcessProbe::new(&[self.process().pid()])?;
        let (read_bytes, cpu_ns, begin) = (self.counter(Process::read_bytes)?, probe.cpu_ns()?, Instant::now());
        work(&mut self.client).await.map_err(|failure| Failure::new(format!("{name}: {failure}")))?;
        Ok(Cost {
            time: begin.elapsed(),
            cpu_time: Duration::from_nanos(probe.cpu_ns()?.saturating_sub(cpu_ns)),
            read_bytes: self.counter(Process::read_bytes)? - read_bytes,
            ping_time_max: pinger.finish()?,
        })
    }

    /// Waits until the server has done nothing for `quiet_time`. Returns how long it was busy, and whether that ended.
    async fn settle(&mut self, quiet_time: Duration) -> Outcome<(Duration, bool)> {
        // The timers of an idle server take a little CPU time.
        let idle_cpu_ns = (quiet_time / 100 + Duration::from_millis(1)).as_nanos() as u64;
        let timeout = SETTLE_TIMEOUT.mul_f64(self.options.scale.max(1.0));
        let probe = ProcessProbe::new(&[self.process().pid()])?;
        let begin = Instant::now();
        let (mut busy_time, mut cpu_ns, mut io_bytes) = (Duration::ZERO, probe.cpu_ns()?, self.io_bytes()?);
        while begin.elapsed() - busy_time < quiet_time {
            if busy_time > timeout {
                return Ok((busy_time, false));
            }
            self.client.idle(POLL_INTERVAL).await?;
            let (cpu_ns_now, io_bytes_now) = (probe.cpu_ns()?, self.io_bytes()?);
            if cpu_ns_now > cpu_ns + idle_cpu_ns || io_bytes_now != io_bytes {
                (busy_time, cpu_ns, io_bytes) = (begin.elapsed(), cpu_ns_now, io_bytes_now);
            }
        }
        Ok((busy_time, true))
    }

    fn io_bytes(&self) -> Outcome<u64> {
        Ok(self.counter(Process::read_bytes)? + self.counter(Process::written_bytes)?)
    }

    fn counter(&self, read: fn(&Process) -> Option<u64>) -> Outcome<u64> {
        read(self.process()).ok_or_else(|| Failure::new("cannot read the server's counters in /proc"))
    }

    fn process(&self) -> &Process {
        self.process.as_ref().expect("the server runs")
    }
}
