//! Holds publishers back while what they publish cannot be taken.
//!
//! A publisher is *suspended*: its shard does not read its connection until it is resumed. What was read before is
//! still taken. Only work of this shard, such as a flush, may decide when that is, never a message: it might be in a
//! socket that is not read.
//!
//! Other servers are not suspended, since their connections carry the traffic of many clients, and neither are services.
//! They get an allowance, and are refused beyond it. A publisher that awaits its acknowledgements has a window, and
//! stops by itself. What nobody awaits has a smaller allowance, once it keeps others waiting.

use std::collections::HashMap;

use foldhash::fast::RandomState;

use super::{Outbox, ShardControl, Source};
use crate::shard::memory::Budget;
use crate::storage::store::Store;

/// Least allowance of a publisher: far more than a suspended client can have on its way.
const ALLOWANCE_BYTES_MIN: usize = 128 << 20;
/// How long a service is asked to send less, milliseconds.
const STALL_MS: u8 = 5;

/// A publish to a store without room.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Offer {
    pub(crate) source: Source,
    pub(crate) bytes: usize,
    /// Nobody awaits it, and it would keep others waiting for long.
    pub(crate) is_excess: bool,
}

impl Offer {
    pub(crate) fn new(source: Source, bytes: usize) -> Self {
        Self { source, bytes, is_excess: false }
    }
}

/// The bytes that a publisher has offered since it was suspended.
#[derive(Clone, Copy, Debug, Default)]
struct Offered {
    all: usize,
    excess: usize,
}

/// The publishers that are suspended for one reason.
#[derive(Debug, Default)]
pub(crate) struct Backpressure {
    suspended: HashMap<Source, Offered, RandomState>,
    /// A refusal has been logged since the store last had room.
    has_warned: bool,
}

impl Backpressure {
    /// Suspends a publisher, unless it is suspended. Gives what it has published since, `bytes` included.
    pub(crate) fn suspend(&mut self, source: Source, bytes: usize, out: &mut Outbox) -> usize {
        self.count(Offer::new(source, bytes), out).all
    }

    /// The same. Returns whether the publisher has used up its allowance.
    pub(crate) fn overruns(&mut self, budget: &Budget, offer: Offer, out: &mut Outbox) -> bool {
        let offered = self.count(offer, out);
        offered.all > ALLOWANCE_BYTES_MIN.max(budget.limit() / 8)
            || offer.is_excess && offered.excess > ALLOWANCE_BYTES_MIN
    }

    fn count(&mut self, Offer { source, bytes, is_excess }: Offer, out: &mut Outbox) -> Offered {
        let offered = self.suspended.entry(source).or_insert_with(|| {
            out.control(ShardControl::SetSuspended { source, is_on: true });
            Offered::default()
        });
        offered.excess += if is_excess { bytes } else { 0 };
        // Excess that is refused must not use up the allowance of the other clients behind a route.
        offered.all += if is_excess && offered.excess > ALLOWANCE_BYTES_MIN { 0 } else { bytes };
        *offered
    }

    pub(crate) fn has(&self, source: Source) -> bool {
        self.suspended.contains_key(&source)
    }

    /// Whether nobody is suspended.
    pub(crate) fn is_empty(&self) -> bool {
        self.suspended.is_empty()
    }

    /// Resumes all.
    pub(crate) fn resume(&mut self, out: &mut Outbox) {
        self.resume_if(out, |_| true);
    }

    /// Resumes those that have no reason to wait any longer.
    pub(crate) fn resume_if(&mut self, out: &mut Outbox, is_free: impl Fn(&Source) -> bool) {
        for (source, _) in self.suspended.extract_if(|source, _| is_free(source)) {
            out.control(ShardControl::SetSuspended { source, is_on: false });
        }
    }

    /// Suspends whoever publishes to a store without room. Returns whether the message is taken all the same.
    #[cold]
    pub(crate) fn admits(&mut self, store: &Store, budget: &Budget, offer: Offer, out: &mut Outbox) -> bool {
        if offer.source.purpose().is_some() {
            out.control(ShardControl::Stall { source: offer.source, millis: STALL_MS });
        }
        // Nobody is left waiting for a disk that fails.
        let why = if store.log().fault().is_some() {
            "the disk fails"
        } else if self.overruns(budget, offer, out) {
            "they come faster than the disk takes them, from a sender that cannot be slowed down"
        } else if budget.is_exhausted() {
            "memory_limit is reached"
        } else {
            return true;
        };
        if !std::mem::replace(&mut self.has_warned, true) {
            tracing::warn!(
                "Log {} refuses publishes: {why}; publishers should retry; see `leat manual troubleshooting`",
                store.log().id().0
            );
        }
        false
    }

    /// Resumes all if there is no reason to wait for the store any longer.
    pub(crate) fn follow(&mut self, store: &Store, out: &mut Outbox) {
        self.has_warned &= !store.has_room();
        if store.has_room() || store.log().fault().is_some() {
            self.resume(out);
        }
    }
}
