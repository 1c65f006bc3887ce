//! What a log has written since it was opened.

use crate::storage::log::format::run::{Kind, PlacedRun};
use crate::storage::log::ids::BLOCK_BYTES;

/// What the core spends on a commit of new messages beside the wait for it, roughly: for each, and for each byte.
const COMMIT_NS: i64 = 100_000;
const BYTE_NS: i64 = 2;

/// The upper bounds of the buckets of [`Written::commit_times`], in microseconds.
pub const COMMIT_BOUNDS_US: [u64; 17] = [
    50, 100, 200, 500, 1_000, 2_000, 5_000, 10_000, 20_000, 50_000, 100_000, 200_000, 500_000, 1_000_000, 2_000_000,
    5_000_000, 10_000_000,
];

/// The commits of a log, and their bytes. Write amplification is `all` divided by `fresh`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Written {
    /// Records of new messages.
    pub fresh: u64,
    /// Records that cleaning has moved, as they lie on disk.
    pub moved: u64,
    /// What compression has taken off those.
    pub saved: u64,
    /// All batches, with their heads, control records, checkpoints and padding. Zeros that prepare a file do not count.
    pub all: u64,
    /// How many there were.
    pub commits: u64,
    /// The time during which one was on its way.
    pub commit_ns: u64,
    /// Commits by the time that they took: one bucket for each of [`COMMIT_BOUNDS_US`], and one for longer ones.
    pub commit_times: [u64; COMMIT_BOUNDS_US.len() + 1],
    /// Segments that cleaning has emptied.
    pub cleaned_segments: u64,
    /// Their bytes, without those that had to be moved.
    pub reclaimed: u64,
}

#[derive(Debug, Default)]
pub(super) struct WriteStatistics {
    pub(super) written: Written,
    pub(super) publishing_ns: i64,
}

impl WriteStatistics {
    pub(super) fn count_cleaned(&mut self, reclaimed: u64) {
        self.written.cleaned_segments += 1;
        self.written.reclaimed += reclaimed;
    }

    /// Counts a commit of so many bytes that has taken so long. Returns the bytes that compression has saved in it.
    pub(super) fn count_commit(&mut self, bytes: u64, runs: &[PlacedRun], took_ns: i64) -> u64 {
        let before = self.written;
        self.written.all += bytes;
        self.written.commits += 1;
        self.written.commit_ns += took_ns.unsigned_abs();
        self.written.commit_times[COMMIT_BOUNDS_US.partition_point(|us| us * 1_000 < took_ns.unsigned_abs())] += 1;
        for run in runs.iter().filter(|run| run.kind == Kind::Messages) {
            let count = if run.moved_from.is_some() { &mut self.written.moved } else { &mut self.written.fresh };
            *count += u64::from(run.content_bytes);
            self.written.saved += u64::from(run.saved_bytes);
        }
        let fresh = (self.written.fresh - before.fresh) as i64;
        if fresh > 0 {
            self.publishing_ns += took_ns + COMMIT_NS + fresh * BYTE_NS;
        }
        self.written.saved - before.saved
    }
}

/// Bytes of a commit that users have caused: neither cleaning nor a checkpoint.
pub(super) fn bytes_of_users(runs: &[PlacedRun]) -> u64 {
    let of_users = runs.iter().filter(|run| run.kind != Kind::Snapshot && run.moved_from.is_none());
    of_users.map(|run| u64::from(run.content_bytes)).sum::<u64>().next_multiple_of(BLOCK_BYTES as u64)
}
