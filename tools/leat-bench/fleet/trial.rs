//! A piece of work that a fleet of clients does: its measured time, and what was counted in it.

use std::time::Duration;

use super::{Fleet, Pace, Session};
use crate::failure::Outcome;
use crate::load::drive::Target;
use crate::load::plan::Verdict;
use crate::modes::Job;
use crate::procfs::ProcessProbe;
use crate::results::figures::{FigureList, Run};
use crate::results::progress::Progress;
use crate::results::stats::Better;
use crate::sys::{self, now_ns};

/// Longest wait for what is still under way when publishing has ended, and for the next message of a replay.
pub(crate) const DRAIN: Duration = Duration::from_secs(20);

/// Time between looks at the progress.
const STEP: Duration = Duration::from_millis(100);

/// One piece of work under way.
pub(crate) struct Trial<'a, S> {
    pub(crate) job: &'a Job,
    pub(crate) target: &'a Target,
    pub(crate) progress: &'a Progress,
    pub(crate) fleet: Fleet<S>,
}

/// Counts and CPU times at one moment.
#[derive(Clone, Copy)]
pub(crate) struct Moment {
    pub(crate) at_ns: u64,
    pub(crate) acknowledged: u64,
    pub(crate) delivered: u64,
    server_cpu_ns: Option<u64>,
    own_cpu_ns: u64,
}

impl<'a, S: Session> Trial<'a, S> {
    /// Without clients.
    pub(crate) fn new(job: &'a Job, target: &'a Target, progress: &'a Progress) -> Outcome<Self> {
        let fleet = Fleet::new(job.options.spin, job.options.run_time_max())?;
        Ok(Trial { job, target, progress, fleet })
    }

    /// Publishes for the measured window, or `--count` messages of each of so many clients, and waits for what is under
    /// way at its end. Each message is delivered `copies` times.
    pub(crate) fn measure(&mut self, publishers: usize, copies: u64) -> Outcome<(Moment, Moment)> {
        let options = &self.job.options;
        let pace = match options.pace() {
            Some(rate) => Pace::Open { rate, start_ns: now_ns() },
            None => Pace::Closed,
        };
        let due = move |fleet: &Fleet<S>| fleet.published() * copies;
        let moments = match options.count {
            Some(count) => {
                let total = count * publishers as u64;
                self.fleet.tally.record(0, u64::MAX);
                let first = self.moment()?;
                self.fleet.start(pace, total);
                self.await_progress(u64::MAX, |fleet| {
                    // Preparing a run may have taken publishes too.
                    let acknowledged = fleet.tally.acknowledged - first.acknowledged;
                    let both = acknowledged.min((fleet.tally.delivered - first.delivered) / copies.max(1));
                    (if copies == 0 { acknowledged } else { both }, total)
                })?;
                (first, self.moment()?)
            }
            None => {
                let most = options.count_max.unwrap_or(u64::MAX);
                self.fleet.start(pace, most);
                // The warm-up leaves most of the messages to the measured window.
                let is_warm = |fleet: &Fleet<S>| fleet.tally.acknowledged >= most / 4;
                self.fleet.run_until(now_ns() + options.warmup.as_nanos() as u64, is_warm)?;
                let begin = now_ns();
                let until = begin + options.window_time().as_nanos() as u64;
                self.fleet.tally.record(begin, until);
                let first = self.moment()?;
                self.await_progress(until, |fleet| (fleet.tally.acknowledged, most))?;
                (first, self.moment()?)
            }
        };
        self.fleet.stop();
        let until = now_ns() + DRAIN.as_nanos() as u64;
        self.fleet.run_until(until, |fleet| fleet.outstanding() == 0 && fleet.tally.delivered >= due(fleet))?;
        self.progress.clear();
        Ok(moments)
    }

    /// Publishes this many messages and waits for all acknowledgements.
    pub(crate) fn publish_all(&mut self, count: u64) -> Outcome<()> {
        let before = self.fleet.tally.acknowledged;
        self.fleet.start(Pace::Closed, count);
        self.await_progress(u64::MAX, |fleet| (fleet.tally.acknowledged - before, count))?;
        self.fleet.stop();
        Ok(())
    }

    /// Works until `count` more messages have been delivered than `before`. `false` if none comes for long.
    pub(crate) fn await_deliveries(&mut self, before: u64, count: u64) -> Outcome<bool> {
        let mut seen = (0, now_ns());
        loop {
            self.fleet.run_until(now_ns() + STEP.as_nanos() as u64, |fleet| fleet.tally.delivered - before >= count)?;
            let read = self.fleet.tally.delivered - before;
            self.progress.show(&self.job.label, 0, read.min(count), count);
            if read >= count {
                return Ok(true);
            }
            if read > seen.0 {
                seen = (read, now_ns());
            } else if now_ns() - seen.1 > DRAIN.as_nanos() as u64 {
                return Ok(false);
            }
        }
    }

    /// Works until `state` has reached its goal, or this time has come; shows how far it is.
    pub(crate) fn await_progress(&mut self, until_ns: u64, state: impl Fn(&Fleet<S>) -> (u64, u64)) -> Outcome<()> {
        let begin = now_ns();
        loop {
            let step = (now_ns() + STEP.as_nanos() as u64).min(until_ns);
            let reached = |fleet: &Fleet<S>| {
                let (is, goal) = state(fleet);
                is >= goal
            };
            self.fleet.run_until(step, reached)?;
            if reached(&self.fleet) || now_ns() >= until_ns {
                return Ok(());
            }
            match until_ns {
                u64::MAX => {
                    let (is, goal) = state(&self.fleet);
                    self.progress.show(&self.job.label, 0, is, goal);
                }
                _ => self.progress.show(&self.job.label, begin, now_ns(), until_ns),
            }
        }
    }

    pub(crate) fn moment(&self) -> Outcome<Moment> {
        Ok(Moment {
            at_ns: now_ns(),
            acknowledged: self.fleet.tally.acknowledged,
            delivered: self.fleet.tally.delivered,
            server_cpu_ns: self.target.probe.as_ref().map(ProcessProbe::cpu_ns).transpose()?,
            own_cpu_ns: sys::own_cpu_ns(),
        })
    }

    /// The results. Something lost or doubled makes them faulty, and so does `faulty`.
    pub(crate) fn report(
        &self,
        unit: &'static str,
        list: FigureList,
        latency: Option<hdrhistogram::Histogram<u64>>,
        verdict: Option<Verdict>,
        notes: Vec<String>,
        faulty: bool,
    ) -> Run {
        let wrong = verdict.is_some_and(|verdict| verdict.lost > 0 || verdict.duplicate > 0);
        Run {
            label: self.job.label.clone(),
            server: self.target.url.to_string(),
            unit,
            figures: list.0,
            latency,
            verdict,
            notes,
            faulty: wrong || faulty,
            parameters: self.job.parameters(),
        }
    }
}

/// Something counted, per second.
pub(crate) fn rate(first: Moment, last: Moment, count: impl Fn(Moment) -> u64) -> f64 {
    (count(last) - count(first)) as f64 * 1e9 / (last.at_ns - first.at_ns).max(1) as f64
}

/// CPU times of both sides.
pub(crate) fn costs(list: &mut FigureList, first: Moment, last: Moment, units: u64) {
    let elapsed_ns = (last.at_ns - first.at_ns).max(1) as f64;
    if let (Some(before), Some(after)) = (first.server_cpu_ns, last.server_cpu_ns) {
        let used_ns = (after - before) as f64;
        let each = used_ns / 1e3 / units.max(1) as f64;
        list.push("server_cpu_us_per_message", "server CPU per message", "µs", Better::Less, each);
        let share = used_ns * 100.0 / elapsed_ns;
        list.push("server_cpu_percent", "server CPU", "% of a core", Better::Neither, share);
    }
    let share = (last.own_cpu_ns - first.own_cpu_ns) as f64 * 100.0 / elapsed_ns;
    list.push("load_cpu_percent", "load CPU", "% of a core", Better::Neither, share);
}
