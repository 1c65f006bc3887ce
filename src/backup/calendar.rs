//! The time by which points and marks are dated, and by which they expire.
//!
//! It is that of the shards, so in a cluster [that of the majority](crate::storage::replication::calendar). It counts on the monotonic
//! clock between two readings. A clock that is set forward may be wrong, or may have been: either way the points from before are not
//! as old as they seem. So expiry goes on by the former clock for a retention.

use std::cell::RefCell;
use std::rc::Rc;

use super::Result;
use super::confirmation::SKEW_NS;
use super::export::{Shards, Task, ask};
use crate::base::clock::{Clock, Tick, Time};

#[derive(Default)]
pub(super) struct Calendar {
    pub(super) retention_ns: i64,
    offsets: Rc<RefCell<Offsets>>,
}

/// By how much calendars are ahead of the monotonic clock.
#[derive(Default)]
struct Offsets {
    /// `None` before the first reading.
    present: Option<i64>,
    /// Those that expiry may have to go by, and when they were replaced. Both ascend.
    former: Vec<(i64, Tick)>,
    first_read_at: Option<Tick>,
}

impl Calendar {
    /// Shares the former clocks with this one, so that they outlast a reload.
    pub(super) fn with_retention(&self, retention_ns: i64) -> Self {
        Self { retention_ns, offsets: self.offsets.clone() }
    }

    /// Returns by how much the clock was set since the last reading, if it was.
    pub(super) async fn read(&self, shards: &dyn Shards) -> Result<Option<i64>> {
        let (of_shard, local) = (ask(shards, 0, Task::Clock).await?.offset(), local_offset());
        // Where they agree, the machine's is the more exact.
        let offset = if of_shard.saturating_sub(local).abs() > SKEW_NS { of_shard } else { local };
        Ok(self.offsets.borrow_mut().set(Tick::now(), offset, self.retention_ns))
    }

    pub(super) fn now(&self) -> Time {
        time_by(self.offsets.borrow().present)
    }

    /// Whether only a wrong clock explains that time. A rank has a margin, and may be of a clock that differs a little.
    pub(super) fn is_ahead(&self, time: Time) -> bool {
        time.saturating_sub(self.now()) > 3 * SKEW_NS
    }

    /// Whether no writer can have let anything of that date expire.
    pub(super) fn is_recent(&self, date: Time) -> bool {
        date > self.now().saturating_sub(self.retention_ns) && !self.is_ahead(date)
    }

    /// What is due until then has expired.
    pub(super) fn expiry_time(&self) -> Time {
        time_by(self.offsets.borrow().least(Tick::now(), self.retention_ns))
    }

    /// The [expiry time](Self::expiry_time) of the first reading. Only what has passed since then has been measured.
    pub(super) fn start_time(&self) -> Time {
        self.expiry_time().saturating_sub(self.offsets.borrow().first_read_at.map_or(0, |at| Tick::now() - at))
    }

    /// What was replaced or deleted until then has been kept for the retention.
    pub(super) fn cutoff(&self) -> Time {
        self.expiry_time().saturating_sub(self.retention_ns)
    }
}

impl Offsets {
    fn set(&mut self, now: Tick, offset: i64, retention_ns: i64) -> Option<i64> {
        self.first_read_at.get_or_insert(now);
        let before = self.present.replace(offset).filter(|before| offset.saturating_sub(*before).abs() > SKEW_NS)?;
        self.former.retain(|(former, replaced_at)| *former < before && now - *replaced_at < retention_ns);
        self.former.push((before, now));
        Some(offset.saturating_sub(before))
    }

    fn least(&self, now: Tick, retention_ns: i64) -> Option<i64> {
        let former =
            self.former.get(self.former.partition_point(|(_, replaced_at)| now - *replaced_at >= retention_ns));
        former.map(|(offset, _)| *offset).into_iter().chain(self.present).min()
    }
}

fn local_offset() -> i64 {
    Clock::start().offset()
}

fn time_by(offset: Option<i64>) -> Time {
    offset.unwrap_or_else(local_offset).saturating_add(Tick::now() - Tick::default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_former_clock_holds_expiry_back_for_one_retention() {
        const SECOND: i64 = 1_000_000_000;
        let mut offsets = Offsets::default();
        let mut set = |at, offset| offsets.set(Tick::new(at), offset * SECOND, 100).map(|step| step / SECOND);
        let steps = [set(0, 49), set(5, 50), set(10, 30), set(20, 60), set(30, 90)];
        assert_eq!(steps, [None, None, Some(-20), Some(30), Some(30)]);
        let least = [30, 119, 120, 130].map(|at| offsets.least(Tick::new(at), 100).unwrap() / SECOND);
        assert_eq!(least, [30, 30, 60, 90]);
    }
}
