//! How much the cache of a log may hold.
//!
//! It begins with a base size, which is all that writes fill. While it is full, each miss adds a little, and a replay that
//! is repeated adds what it reads. When all caches together have more than the budget leaves them, each shrinks by the same
//! proportion: so a cache that goes on missing takes over the memory of those that do not. What nobody has read for
//! [`KEEP_NS`] is given back.

use crate::base::clock::Tick;
use crate::shard::memory::{Budget, Use};
use crate::storage::store::CacheFigures;

/// A cache is kept for so long after its last read.
const KEEP_NS: i64 = 300_000_000_000;
/// What a miss adds.
const MISS_BYTES: usize = 64 << 10;
/// A cache shrinks no further: readers need room for what they have just read.
const BYTES_MIN: usize = 1 << 20;

/// The size of one cache over time.
#[derive(Debug)]
pub(super) struct CacheSize {
    base: usize,
    /// At the last review.
    seen: CacheFigures,
    /// `None` if it has not been read lately.
    kept_until: Option<Tick>,
}

impl CacheSize {
    pub(super) fn new(cache: CacheFigures) -> Self {
        Self { base: cache.limit, seen: cache, kept_until: None }
    }

    /// When it has to be reviewed although nothing happens; `None` if an idle shard may empty it.
    pub(super) fn kept_until(&self) -> Option<Tick> {
        self.kept_until
    }

    /// The limit from now on. It is above the base size only if the cache `may_grow`.
    pub(super) fn review(&mut self, now: Tick, cache: CacheFigures, budget: &Budget, may_grow: bool) -> usize {
        let seen = std::mem::replace(&mut self.seen, cache);
        if (cache.hits, cache.misses) != (seen.hits, seen.misses) {
            self.kept_until = Some(now + KEEP_NS);
        }
        self.kept_until.take_if(|until| *until <= now);
        let (all, room) = (budget.used(Use::Caches), budget.room_for_caches());
        let limit = if all > room {
            cache.limit.min((cache.bytes as u128 * room as u128 / all as u128) as usize)
        } else if may_grow && self.kept_until.is_some() {
            let is_full = cache.bytes >= cache.limit / 4 * 3;
            let missed = (cache.misses - seen.misses) as usize * MISS_BYTES;
            let read_again = (cache.bytes_read_again - seen.bytes_read_again) as usize;
            // Decoded runs and indexes take their share beside the bytes.
            let wanted = if is_full { missed + 2 * read_again } else { 0 };
            (cache.limit + wanted.min(cache.limit / 8)).max(self.base)
        } else {
            self.base
        };
        limit.min(room).max(BYTES_MIN.min(self.base))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;

    #[test]
    fn misses_let_a_full_cache_grow_within_the_budget_until_it_is_no_longer_read() {
        let budget = Budget::new(Some(64 * MIB));
        let mut cache = CacheFigures { limit: 8 * MIB, ..CacheFigures::default() };
        let mut size = CacheSize::new(cache);
        let mut step = |now: i64, is_full: bool, misses: u64, may_grow: bool| {
            cache.bytes = if is_full { cache.limit } else { 0 };
            cache.misses += misses;
            cache.limit = size.review(Tick::default() + now, cache, &budget, may_grow);
            cache.limit
        };
        assert_eq!(step(0, true, 0, true), 8 * MIB, "writes alone");
        assert_eq!(step(0, false, 100, true), 8 * MIB, "it has room");
        assert_eq!(step(0, true, 100, false), 8 * MIB, "its size was given");
        assert_eq!(step(0, true, 100, true), 9 * MIB);
        assert_eq!((0..100).map(|_| step(0, true, 1000, true)).max(), Some(56 * MIB));
        assert_eq!(step(KEEP_NS - 1, true, 0, true), 56 * MIB);
        assert_eq!(step(KEEP_NS, true, 0, true), 8 * MIB);
        assert_eq!(size.kept_until(), None);
    }
}
