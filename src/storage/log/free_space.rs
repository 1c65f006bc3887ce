//! The free space of a file system, as the logs on it share it.
//!
//! A log takes messages before it has files for them, and cannot refuse them afterwards. So it claims the space first:
//! else several logs would count on the same bytes, use up their reserves, and could not even record a delete.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;

/// What the logs of one store know of their file system. Each looks at it about once per turn.
#[derive(Debug)]
pub struct FreeSpace {
    /// As the latest work on a file has found it, whichever log has asked for that.
    bytes: AtomicU64,
    /// The sum of the logs' claims.
    claimed: AtomicU64,
}

impl Default for FreeSpace {
    /// Unlimited, until a log tells better.
    fn default() -> Self {
        Self { bytes: AtomicU64::new(u64::MAX), claimed: AtomicU64::new(0) }
    }
}

impl FreeSpace {
    pub(super) fn set(&self, bytes: u64) {
        self.bytes.store(bytes, SeqCst);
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
