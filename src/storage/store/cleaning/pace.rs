//! How fast cleaning goes, by what publishers ask of the log.
//!
//! | Load | Cleaning that has to be | Optional cleaning |
//! |---|---|---|
//! | heavy | at the rate of the options | waits |
//! | light | the same | at a quarter of it |
//! | idle | at four times that rate | the same |
//!
//! While readers wait for the disk, optional cleaning goes no faster than under a light load: it would take their core and their disk.
//!
//! Optional cleaning, and that of an idle log while it can wait, also [yields](Log::charge_background) to the busy logs of its volume.

use crate::base::clock::{Clock, Tick};
use crate::storage::log::Log;

/// The load is measured over so long.
pub(super) const PERIOD_NS: i64 = 100_000_000;
/// It is heavy when commits of new messages take more than one part in so many of the time.
const HEAVY_PARTS: i64 = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Load {
    Idle,
    Light,
    Heavy,
}

impl Load {
    /// The pause after a step that has gathered or appended so many bytes. Each byte is counted in both.
    pub(super) fn pause_ns(self, bytes: usize, bytes_per_second: u64, is_optional: bool) -> i64 {
        let rate = match self {
            Self::Idle => bytes_per_second.saturating_mul(4),
            Self::Light | Self::Heavy if is_optional => bytes_per_second / 4,
            Self::Light | Self::Heavy => bytes_per_second,
        };
        (bytes as u64 * 500_000_000 / rate.max(1)) as i64
    }
}

/// Measures the load.
#[derive(Debug, Default)]
pub(super) struct Meter {
    /// When the period began, and [`Log::publishing_ns`] then.
    period: Option<(Tick, i64)>,
    was_heavy: bool,
    /// The misses of the cache, and until when the last one counts.
    misses: u64,
    readers_wait_until: Option<Tick>,
}

impl Meter {
    pub(super) fn load(&mut self, now: &Clock, log: &Log) -> Load {
        let (since, before) = *self.period.get_or_insert((now.tick(), log.publishing_ns()));
        let (passed, taken) = (now.tick() - since, log.publishing_ns() - before);
        let is_heavy = taken * HEAVY_PARTS > passed.max(PERIOD_NS);
        if passed >= PERIOD_NS {
            (self.period, self.was_heavy) = (Some((now.tick(), log.publishing_ns())), is_heavy);
        }
        match (is_heavy || self.was_heavy, log.is_busy()) {
            (true, _) => Load::Heavy,
            (false, true) => Load::Light,
            (false, false) => Load::Idle,
        }
    }

    /// The load by which optional cleaning goes, given how often readers have waited for the disk so far.
    pub(super) fn with_readers(&mut self, now: &Clock, load: Load, misses: u64) -> Load {
        if std::mem::replace(&mut self.misses, misses) != misses {
            self.readers_wait_until = Some(now.tick() + PERIOD_NS);
        }
        if load == Load::Idle && Some(now.tick()) < self.readers_wait_until { Load::Light } else { load }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_log_is_not_idle_for_a_period_after_a_reader_has_waited() {
        let mut meter = Meter::default();
        let mut load =
            |periods: i64, load, misses| meter.with_readers(&Clock::at(1 + periods * PERIOD_NS), load, misses);
        assert_eq!(load(0, Load::Idle, 0), Load::Idle);
        assert_eq!([load(1, Load::Idle, 1), load(1, Load::Idle, 1)], [Load::Light; 2]);
        assert_eq!(load(1, Load::Heavy, 2), Load::Heavy);
        assert_eq!(load(2, Load::Idle, 2), Load::Idle);
    }
}
