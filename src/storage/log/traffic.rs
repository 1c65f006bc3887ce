//! How the logs of one volume share its time.
//!
//! Each log would commit as often as it can, and do its background work at its own rate. That suits a local disk. A rented volume serves
//! a few thousand requests a second, and many logs would fill it with tiny commits and with work that nobody waits for. So the logs
//! measure their volume by their commits, and apply three rules:
//!
//! - While small commits queue at a slow volume, each log pauses between its own. Its records then wait in a batch that can still grow.
//! - While any log is busy, all [work of one kind](Background) shares one rate, which is the lower the longer a flush takes.
//! - New files are filled with zeros only where that saves more than it costs.
//!
//! All figures are hints, so their updates may race.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicI64, AtomicU64};

use crate::base::clock::Tick;

/// A volume is slow if none of its commits was quicker.
const SLOW_NS: i64 = 500_000;
/// Larger commits wait for bytes rather than for requests, and gain nothing by a pause.
const SMALL_BYTES: u64 = 128 << 10;
/// So many commits at once are taken not to wait for each other.
const PARALLEL_COMMITS: u64 = 3;
const PAUSE_NS_MAX: i64 = 20_000_000;

/// Background work gets so many bytes in the time of a flush, which counts with at most 2.5 ms: that is 50 and 20 MB/s.
const TRANSFER_BYTES: i64 = 125_000;
const UPKEEP_BYTES: i64 = 50_000;
const BACKGROUND_FLUSH_NS_MAX: i64 = 2_500_000;
/// However many logs share that, none waits longer for its next step.
const BACKGROUND_WAIT_NS_MAX: i64 = 500_000_000;

/// What a byte of zeros is taken to cost: twice its time on a volume of 125 MB/s, as zeros also hold up commits.
const ZERO_NS: u64 = 16;
/// A commit to a file that is only allocated takes about so many flushes.
const ALLOCATED_FLUSHES: u64 = 3;
/// On any disk, zeroing pays for commits below the first size, and does not from the second on.
const BULK_BYTES_MIN: u64 = 16 << 10;
const BULK_BYTES_MAX: u64 = 256 << 10;

/// Work for which no publisher waits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Background {
    /// A stream lacks a replica meanwhile, so this has a rate of its own, and upkeep waits for it.
    Transfer,
    /// Scrubs, and cleaning that can wait.
    Upkeep,
}

/// What the logs of a volume know together.
#[derive(Debug, Default)]
#[repr(align(64))]
pub(super) struct VolumeTraffic {
    /// The time of the fastest commit, which is what a flush costs when nothing is in its way; zero before the first.
    flush_ns: AtomicI64,
    /// A moving average of the small commits that began beside few others.
    unqueued_ns: AtomicI64,
    /// Commits in flight, on a slow volume.
    in_flight: AtomicU64,
    /// The sum of [`LogTraffic::flush_bytes`] of the logs that are not idle.
    flush_bytes: AtomicU64,
    /// Until when some log is busy, and up to when each kind of background work has used its rate, as [`Tick::nanos`].
    busy_until: AtomicU64,
    transfers_until: AtomicU64,
    upkeep_until: AtomicU64,
}

/// One log's part in that.
#[derive(Debug, Default)]
pub(super) struct LogTraffic {
    /// A moving average of its commits.
    commit_bytes: u64,
    /// What that would be if they took one flush, as in a file with zeros; and what it has added to [`VolumeTraffic::flush_bytes`].
    flush_bytes: u64,
    shared_bytes: u64,
    /// How many others were in flight when its commit began, if that is counted.
    commits_ahead: Option<u64>,
    pause_ns: i64,
    pause_end: Option<Tick>,
}

impl VolumeTraffic {
    pub(super) fn note_busy(&self, until: Tick) {
        if self.busy_until.load(Relaxed) < until.nanos() {
            self.busy_until.fetch_max(until.nanos(), Relaxed);
        }
    }

    /// Counts a step of background work that has read or written so many bytes. Returns when the next may follow.
    pub(super) fn charge_background(&self, now: Tick, work: Background, bytes: usize) -> Tick {
        if bytes == 0 || self.busy_until.load(Relaxed) <= now.nanos() {
            return now;
        }
        let per_flush = if work == Background::Transfer { TRANSFER_BYTES } else { UPKEEP_BYTES };
        let cost_ns = bytes as i64 * self.flush_ns.load(Relaxed).min(BACKGROUND_FLUSH_NS_MAX) / per_flush;
        let advance = |until: &AtomicU64| {
            let due = (Tick::from_nanos(until.load(Relaxed)).max(now) + cost_ns).min(now + BACKGROUND_WAIT_NS_MAX);
            until.store(due.nanos(), Relaxed);
            due
        };
        let upkeep_due = advance(&self.upkeep_until);
        if work == Background::Transfer { advance(&self.transfers_until) } else { upkeep_due }
    }
}

impl LogTraffic {
    /// The earliest time at which a batch that is not full is committed.
    pub(super) fn pause_end(&self) -> Tick {
        self.pause_end.unwrap_or(Tick::MIN)
    }

    pub(super) fn commit_begun(&mut self, volume: &VolumeTraffic) {
        debug_assert!(self.commits_ahead.is_none(), "one commit at a time");
        self.commits_ahead = (volume.flush_ns.load(Relaxed) >= SLOW_NS).then(|| volume.in_flight.fetch_add(1, Relaxed));
    }

    pub(super) fn commit_failed(&mut self, volume: &VolumeTraffic) {
        self.leave(volume);
    }

    fn leave(&mut self, volume: &VolumeTraffic) -> Option<u64> {
        self.commits_ahead.take().inspect(|_| _ = volume.in_flight.fetch_sub(1, Relaxed))
    }

    /// A log `is_idle` after a commit that only says how far it is flushed.
    pub(super) fn commit_flushed(
        &mut self,
        volume: &VolumeTraffic,
        now: Tick,
        bytes: u64,
        took_ns: i64,
        is_idle: bool,
    ) {
        if !(1..=took_ns).contains(&volume.flush_ns.load(Relaxed)) {
            volume.flush_ns.store(took_ns.max(1), Relaxed);
        }
        self.commit_bytes = (7 * self.commit_bytes + bytes) / 8;
        // Commits are larger for taking longer. Beyond what files without zeros explain, the volume has no bytes to spare.
        let quick_bytes = bytes * volume.flush_ns.load(Relaxed).unsigned_abs() / took_ns.max(1).unsigned_abs();
        self.flush_bytes = (7 * self.flush_bytes + quick_bytes.max(bytes / ALLOCATED_FLUSHES)) / 8;
        let shared = if is_idle { 0 } else { self.flush_bytes };
        let change = shared.wrapping_sub(std::mem::replace(&mut self.shared_bytes, shared));
        if change != 0 {
            volume.flush_bytes.fetch_add(change, Relaxed);
        }
        let ahead = self.leave(volume).filter(|_| bytes <= SMALL_BYTES);
        let pause_ns = ahead.map_or(self.pause_ns / 2, |ahead| self.next_pause_ns(volume, ahead, took_ns));
        self.pause_ns = if is_idle { 0 } else { pause_ns };
        self.pause_end = (self.pause_ns > 0).then(|| now + self.pause_ns);
    }

    /// The pause grows while most commits queue, and shrinks otherwise. So it vanishes where few logs write, and on a volume that
    /// serves all of them at once.
    fn next_pause_ns(&self, volume: &VolumeTraffic, commits_ahead: u64, took_ns: i64) -> i64 {
        let unqueued_ns = volume.unqueued_ns.load(Relaxed).max(volume.flush_ns.load(Relaxed));
        if commits_ahead < PARALLEL_COMMITS {
            // One stall must not pass for the usual time.
            volume.unqueued_ns.store((15 * unqueued_ns + took_ns.min(2 * unqueued_ns)) / 16, Relaxed);
        }
        let has_queued = commits_ahead >= PARALLEL_COMMITS && 4 * took_ns > 5 * unqueued_ns;
        let change_ns = if has_queued { unqueued_ns / 8 } else { -self.pause_ns / 16 - 1000 };
        (self.pause_ns + change_ns).clamp(0, PAUSE_NS_MAX)
    }

    /// Whether to fill new files with zeros. That spares each commit an update of the file system's records, which takes
    /// about a flush, and costs writing its bytes twice. The logs of a volume commit side by side, so they save that time together,
    /// and pay for the bytes of one commit each.
    pub(super) fn is_zeroing_worthwhile(&self, volume: &VolumeTraffic) -> bool {
        let bulk_bytes = (volume.flush_ns.load(Relaxed).unsigned_abs() / ZERO_NS).min(BULK_BYTES_MAX);
        self.commit_bytes < BULK_BYTES_MIN
            || self.commit_bytes < BULK_BYTES_MAX && volume.flush_bytes.load(Relaxed) < bulk_bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: i64 = 1_000_000;

    /// Logs commit a block whenever they may, to a volume that serves so many requests at once. Returns the mean time and the mean
    /// pause of the later commits, in flushes.
    fn commit_without_end(logs: usize, at_once: usize, flush_ns: i64) -> [f64; 2] {
        let (volume, mut free_at) = (VolumeTraffic::default(), vec![Tick::new(0); at_once]);
        // Each with its next event, and the beginning of its commit.
        let mut logs =
            Vec::from_iter((0..logs as i64).map(|nth| (LogTraffic::default(), Tick::new(nth * flush_ns / 7), None)));
        let mut ended = Vec::new();
        while ended.len() < 10_000 {
            let (log, at, began) = logs.iter_mut().min_by_key(|(_, at, _)| *at).unwrap();
            if let Some(began) = began.take() {
                log.commit_flushed(&volume, *at, 4096, *at - began, false);
                ended.push([*at - began, log.pause_ns]);
                *at = log.pause_end().max(*at);
            } else {
                log.commit_begun(&volume);
                let free_at = free_at.iter_mut().min().unwrap();
                *free_at = (*free_at).max(*at) + flush_ns;
                (*began, *at) = (Some(*at), *free_at);
            }
        }
        [0, 1].map(|figure| ended[5_000..].iter().map(|it| it[figure] as f64 / flush_ns as f64).sum::<f64>() / 5_000.0)
    }

    #[test]
    fn logs_wait_before_a_slow_volume_and_not_in_its_queue() {
        let [took, paused] = commit_without_end(16, 6, 2 * MS);
        assert!(took < 1.5, "a commit takes {took} flushes");
        assert!(took + paused < 1.25 * 16.0 / 6.0, "pauses of {paused} flushes leave the volume idle");
    }

    #[test]
    fn nobody_pauses_among_few_logs_nor_on_a_volume_that_is_fast_or_serves_all() {
        for (logs, at_once, flush_ns) in [(3, 1, 2 * MS), (16, 6, MS / 5), (16, 16, 2 * MS)] {
            assert_eq!(commit_without_end(logs, at_once, flush_ns)[1], 0.0, "{logs} logs, {at_once} at once");
        }
    }

    #[test]
    fn background_work_shares_one_rate_while_a_log_is_busy() {
        let (volume, now) = (VolumeTraffic::default(), Tick::new(MS));
        LogTraffic::default().commit_flushed(&volume, now, 4096, 2 * MS, false);
        let wait_ms = |now, bytes| (volume.charge_background(now, Background::Upkeep, bytes) - now) / MS;
        assert_eq!(wait_ms(now, 250_000), 0);
        volume.note_busy(now + 100 * MS);
        assert_eq!([250_000, 250_000, 0, 1 << 30].map(|bytes| wait_ms(now, bytes)), [10, 20, 0, 500]);
        assert_eq!(
            volume.charge_background(now, Background::Transfer, 250_000),
            now + 4 * MS,
            "it waits for no upkeep"
        );
        assert_eq!(wait_ms(now + 100 * MS, 250_000), 0);
    }

    fn zeroes(logs: usize, kib: u64, flush_us: i64) -> bool {
        let (volume, mut logs) = (VolumeTraffic::default(), Vec::from_iter((0..logs).map(|_| LogTraffic::default())));
        for log in &mut logs {
            // Ever slower, as beside zeros.
            (1..100).for_each(|nth| log.commit_flushed(&volume, Tick::new(0), kib << 10, nth * flush_us * 1000, false));
        }
        logs[0].is_zeroing_worthwhile(&volume)
    }

    #[test]
    fn the_slower_a_flush_the_larger_the_commits_that_files_are_zeroed_for() {
        assert_eq!([8, 36, 300].map(|kib| zeroes(1, kib, 50)), [true, false, false]);
        assert_eq!([8, 36, 300].map(|kib| zeroes(1, kib, 10_000)), [true, true, false]);
    }

    #[test]
    fn zeroing_is_taken_up_again_after_a_burst() {
        let (volume, mut log) = (VolumeTraffic::default(), LogTraffic::default());
        let mut zeroes_at = |megabytes_per_second: i64, took_ms: i64| {
            let bytes = (megabytes_per_second * took_ms * 1000).unsigned_abs();
            (0..100).for_each(|_| log.commit_flushed(&volume, Tick::new(0), bytes, took_ms * MS, false));
            log.is_zeroing_worthwhile(&volume)
        };
        let steps = [(30, 2), (120, 60), (30, 7), (70, 2)];
        assert_eq!(steps.map(|(rate, took_ms)| zeroes_at(rate, took_ms)), [true, false, true, false]);
    }

    #[test]
    fn the_more_logs_write_the_smaller_the_commits_that_files_are_zeroed_for() {
        assert_eq!([8, 36].map(|kib| zeroes(2, kib, 2_000)), [true, true]);
        assert_eq!([8, 36].map(|kib| zeroes(16, kib, 2_000)), [true, false]);
    }
}
