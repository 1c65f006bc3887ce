//! The free space of a file system, as the logs on it share it.
//!
//! A log takes messages before it has files for them, and cannot refuse them afterwards. So it claims the space first:
//! else several logs would count on the same bytes, use up their reserves, and could not even record a delete.
//!
//! The logs also add up their files, which tells how large the volume is for them, and whether they exceed their quota.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;

/// What the logs of one store know of their file system. Each looks at it about once per turn.
#[derive(Debug)]
pub struct FreeSpace {
    /// As the latest work on a file has found it, whichever log has asked for that.
    bytes: AtomicU64,
    /// The sum of the logs' claims.
    claimed: AtomicU64,
    /// Bytes of the files of all logs.
    used: AtomicU64,
}

impl Default for FreeSpace {
    /// Unlimited, until a log tells better.
    fn default() -> Self {
        Self { bytes: AtomicU64::new(u64::MAX), claimed: AtomicU64::new(0), used: AtomicU64::new(0) }
    }
}

impl FreeSpace {
    pub(super) fn set(&self, bytes: u64) {
        self.bytes.store(bytes, SeqCst);
    }

    /// Replaces the bytes of a log's files, and returns those of all logs.
    pub(super) fn set_used(&self, before: u64, now: u64) -> u64 {
        match now.wrapping_sub(before) {
            0 => self.used.load(SeqCst),
            change => self.used.fetch_add(change, SeqCst).wrapping_add(change),
        }
    }

    /// Bytes that the files of all logs could have.
    pub(super) fn volume(&self) -> u64 {
        self.bytes.load(SeqCst).saturating_add(self.used.load(SeqCst))
    }

    /// Whether there are other claims than one of so many bytes.
    pub(super) fn is_claimed_beyond(&self, own: u64) -> bool {
        self.claimed.load(SeqCst) > own
    }

    /// Replaces a log's claim, and returns the bytes that the other logs leave it. Of two logs that claim at the same
    /// time, at least one sees the claim of the other.
    pub(super) fn claim(&self, before: u64, now: u64) -> u64 {
        let all = match now.wrapping_sub(before) {
            0 => self.claimed.load(SeqCst),
            change => self.claimed.fetch_add(change, SeqCst),
        };
        self.bytes.load(SeqCst).saturating_sub(all - before)
    }
}
