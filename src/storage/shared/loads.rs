//! How loaded the logs are, for the choice of one for a new stream.
//!
//! Each shard writes the figures of its own logs at the end of a turn, and nobody reads them but for that choice. They are
//! hints: no answer depends on them.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use super::SharedLog;
use crate::base::clock::Tick;
use crate::storage::log::{FreeSpace, LogId};

/// Traffic counts half as much after each period of this length.
const PERIOD_NS: u64 = 10_000_000_000;
/// Traffic counts little while that of all logs is below this: about 1 MiB a second.
const QUIET_BYTES: f64 = (16 << 20) as f64;
/// All traffic weighs so much beside all streams. It is the less lasting of the two.
const TRAFFIC_WEIGHT: f64 = 0.5;
/// A log whose write has been waiting for so long counts as failing.
const BLOCKED_NS: i64 = 2_000_000_000;

/// Of all logs, in their order.
#[derive(Debug, Default)]
pub(super) struct Loads(Box<[Load]>);

#[derive(Debug, Default)]
#[repr(align(64))]
struct Load {
    disk: Arc<FreeSpace>,
    /// Those that the store has, and those that are on their way to it.
    streams: AtomicU64,
    expected: AtomicU64,
    /// Bytes of all messages since the start; and of the recent ones, as they counted in `period`.
    published: AtomicU64,
    traffic: AtomicU64,
    period: AtomicU64,
    /// From when on it counts as failing, in nanoseconds; 0 for never. Such a log stores nothing, and so looks idle.
    fails_at: AtomicU64,
}

impl Loads {
    pub(super) fn new(logs: &[SharedLog]) -> Self {
        let load = |SharedLog { store, .. }: &SharedLog| {
            let streams = AtomicU64::new(store.streams.count() as u64);
            Load { disk: store.log().free_space().clone(), streams, ..Load::default() }
        };
        Self(logs.iter().map(load).collect())
    }

    /// For the shard of the log.
    #[inline]
    pub(super) fn report(&self, now: Tick, log: LogId, streams: u64, published: u64) {
        let Some(load) = self.0.get(usize::from(log.0)) else { return };
        load.streams.store(streams, Relaxed);
        let fresh = published.saturating_sub(load.published.load(Relaxed));
        if fresh > 0 {
            load.traffic.store(load.traffic(now) + fresh, Relaxed);
            load.period.store(now.nanos() / PERIOD_NS, Relaxed);
            load.published.store(published, Relaxed);
        }
    }

    /// Likewise. A write that hangs brings no further turn, so its log fails by the time that passes.
    #[inline]
    pub(super) fn report_health(&self, now: Tick, SharedLog { id, store, faults, .. }: &SharedLog) {
        let Some(load) = self.0.get(usize::from(id.0)) else { return };
        let is_failing = !faults.is_empty() || store.log().is_full();
        let fails_at = if is_failing { Some(now) } else { store.blocked_since().map(|since| since + BLOCKED_NS) };
        load.fails_at.store(fails_at.map_or(0, |at| at.nanos().max(1)), Relaxed);
    }

    /// Among the logs that work and whose disks lack the least room, the one that has the least load, with that of its
    /// shard. The `default` wins a tie.
    pub(super) fn lightest(&self, now: Tick, default: LogId, shard_of: impl Fn(LogId) -> u16) -> LogId {
        let figures = self.0.iter().map(|load| (load.streams() as f64, load.traffic(now) as f64));
        let figures = Vec::from_iter(figures);
        let (streams, traffic) = figures.iter().fold((1.0, QUIET_BYTES), |sum, it| (sum.0 + it.0, sum.1 + it.1));
        let shares = Vec::from_iter(figures.iter().map(|it| it.0 / streams + TRAFFIC_WEIGHT * it.1 / traffic));
        let logs = || (0..).map(LogId).zip(&shares);
        let mut of_shards = vec![0.0; shares.len()];
        logs().for_each(|(log, share)| of_shards[usize::from(shard_of(log))] += share);
        let ranked = logs().zip(&self.0).map(|((log, share), load)| {
            // Floats that are not negative have the order of their bits.
            let weight = f64::to_bits(share + of_shards[usize::from(shard_of(log))]);
            (load.is_failing(now), load.disk.shortfall(), weight, log != default, log.0)
        });
        ranked.min().map_or(default, |(.., log)| LogId(log))
    }

    /// A stream is on its way to a log. The next choice may come before it arrives.
    pub(super) fn expect_stream(&self, log: LogId) {
        self.0[usize::from(log.0)].expected.fetch_add(1, Relaxed);
    }

    /// Once for each stream that was expected.
    pub(super) fn stream_arrived(&self, log: LogId) {
        let expected = self.0[usize::from(log.0)].expected.fetch_sub(1, Relaxed);
        debug_assert!(expected > 0, "log {} expects a stream", log.0);
    }
}

impl Load {
    fn is_failing(&self, now: Tick) -> bool {
        (1..=now.nanos()).contains(&self.fails_at.load(Relaxed))
    }

    fn streams(&self) -> u64 {
        self.streams.load(Relaxed) + self.expected.load(Relaxed)
    }

    fn traffic(&self, now: Tick) -> u64 {
        let periods = (now.nanos() / PERIOD_NS).saturating_sub(self.period.load(Relaxed));
        self.traffic.load(Relaxed) >> periods.min(63)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// How many of so many new streams each log gets.
    fn deal(loads: &Loads, seconds: i64, shards: u16, streams: usize) -> Vec<usize> {
        let mut counts = vec![0; loads.0.len()];
        for _ in 0..streams {
            let log = loads.lightest(Tick::new(seconds * 1_000_000_000), LogId(1), |log| log.0 % shards);
            loads.expect_stream(log);
            counts[usize::from(log.0)] += 1;
        }
        counts
    }

    fn loads(figures: [(u64, u64); 3]) -> Loads {
        let loads = Loads([(); 3].map(|()| Load::default()).into());
        for (log, (streams, published)) in (0..).zip(figures) {
            loads.report(Tick::new(0), LogId(log), streams, published);
        }
        loads
    }

    #[test]
    fn streams_are_evened_out_over_logs_and_shards() {
        assert_eq!(deal(&loads([(0, 0); 3]), 0, 3, 1), [0, 1, 0]);
        assert_eq!(deal(&loads([(10, 0), (4, 0), (0, 0)]), 0, 3, 16), [0, 6, 10]);
        assert_eq!(deal(&loads([(0, 0); 3]), 0, 2, 70), [20, 30, 20], "the first and the last share a shard");
    }

    #[test]
    fn a_failing_log_gets_streams_only_if_all_fail() {
        let loads = loads([(5, 0), (0, 0), (5, 0)]);
        loads.0[1].fails_at.store(BLOCKED_NS as u64, Relaxed);
        assert_eq!((deal(&loads, 1, 3, 1), deal(&loads, 2, 3, 2)), (vec![0, 1, 0], vec![1, 0, 1]));
        loads.0.iter().for_each(|load| load.fails_at.store(1, Relaxed));
        assert_eq!(deal(&loads, 2, 3, 2), [0, 2, 0]);
    }

    #[test]
    fn traffic_counts_while_it_is_recent() {
        let busy = || loads([(5, 0), (1, 1 << 30), (5, 0)]);
        assert_eq!(deal(&busy(), 0, 3, 4), [2, 0, 2]);
        assert_eq!(deal(&busy(), 200, 3, 4), [0, 4, 0]);
        assert_eq!(deal(&loads([(5, 0), (1, 1 << 16), (5, 0)]), 0, 3, 4), [0, 4, 0], "a trickle");
    }
}
