//! One scenario on one server: what a work costs it, and what it holds afterwards.

use std::time::{Duration, Instant};

use tokio::time::sleep;

use super::broker::Broker;
use super::device::Device;
use super::sessions;
use super::site::Site;
use crate::failure::{Failure, Outcome};
use crate::pinger::Pinger;
use crate::procfs::ProcessProbe;
use crate::results::report::number;
use crate::results::table::Row;
use crate::sys;

pub(super) struct Trial<'a> {
    pub(super) site: &'a Site,
    /// `None` for a server that others have started.
    broker: Option<&'a mut Broker>,
    /// `None` if its process is not known.
    probe: Option<ProcessProbe>,
    settle: Duration,
    /// Another client sends PINGs during each work. They cost CPU time, so most scenarios have none.
    pub(super) has_bystander: bool,
    rows: &'a mut Vec<Row>,
    /// What the latest rows are about.
    work: String,
}

impl<'a> Trial<'a> {
    pub(super) fn new(
        site: &'a Site,
        broker: Option<&'a mut Broker>,
        probe: Option<ProcessProbe>,
        settle: Duration,
        rows: &'a mut Vec<Row>,
    ) -> Trial<'a> {
        Trial { site, broker, probe, settle, has_bystander: false, rows, work: String::new() }
    }

    /// Measures work, which returns how many of `what` it has counted.
    pub(super) async fn measure(&mut self, what: &str, work: impl Future<Output = Outcome<u64>>) -> Outcome<()> {
        let pinger = self.has_bystander.then(|| Pinger::start_as::<Device>(self.site.url.clone()));
        let (cpu_ns, own_cpu_ns, begin) = (self.cpu_ns()?, sys::own_cpu_ns(), Instant::now());
        let count = work.await.map_err(|failure| Failure::new(format!("{what}: {failure}")))? as f64;
        let (seconds, own_cpu_ns) = (begin.elapsed().as_secs_f64(), sys::own_cpu_ns() - own_cpu_ns);
        // What the server puts off, such as removals, is a cost of the work too.
        sleep(self.settle).await;
        self.work = format!("{} {what}", if count < 1000.0 { count.to_string() } else { number(count) });
        self.add("rate", "1/s", count / seconds);
        if let Some((before, after)) = cpu_ns.zip(self.cpu_ns()?) {
            self.add("CPU for each", "µs", after.saturating_sub(before) as f64 / 1e3 / count);
        }
        self.add("CPU of the load", "%", own_cpu_ns as f64 / 1e7 / seconds);
        if let Some(pinger) = pinger {
            self.rows.push(Row::time(&self.work, "longest PING", pinger.finish()?));
        }
        self.add_memory();
        Ok(())
    }

    /// Adds a figure to the latest work.
    pub(super) fn add(&mut self, figure: &'static str, unit: &'static str, value: f64) {
        self.rows.push(Row::new(&self.work, figure, unit, value));
    }

    /// Adds how far resident memory has grown since it was `before`, for each of so many things.
    pub(super) fn add_growth(&mut self, before: Option<u64>, count: u64) {
        if let Some((before, after)) = before.zip(self.resident_bytes()) {
            self.add("memory of each", "KiB", after.saturating_sub(before) as f64 / 1024.0 / count as f64);
        }
    }

    pub(super) fn resident_bytes(&self) -> Option<u64> {
        Some(self.probe.as_ref()?.memory()?.resident_bytes)
    }

    /// Restarts a server of our own. It has started when the first of the [`sessions`] is resumed.
    pub(super) async fn restart(&mut self) -> Outcome<()> {
        let Some(broker) = &mut self.broker else { return Ok(()) };
        let failed = |failure| Failure::new(format!("restart: {failure}"));
        self.work = "restart".to_owned();
        let begin = Instant::now();
        broker.stop().await.map_err(failed)?;
        self.rows.push(Row::time(&self.work, "stop", begin.elapsed()));
        let begin = Instant::now();
        self.probe = Some(broker.start().await.map_err(failed)?);
        let device = sessions::resume(self.site, 0).await.map_err(failed)?;
        self.rows.push(Row::time(&self.work, "start", begin.elapsed()));
        self.add_memory();
        device.leave().await
    }

    fn add_memory(&mut self) {
        self.rows.extend(self.resident_bytes().map(|bytes| Row::bytes(&self.work, "resident memory", bytes)));
    }

    fn cpu_ns(&self) -> Outcome<Option<u64>> {
        self.probe.as_ref().map(ProcessProbe::cpu_ns).transpose()
    }
}
