//! Holds publishers back while what they publish cannot be taken.
//!
//! A publisher is *suspended*: its shard does not read its connection until it is resumed. What was read before is
//! still taken. Only work of this shard, such as a flush, may decide when that is, never a message: it might be in a
//! socket that is not read.
//!
//! Other servers are not suspended, since their connections carry the traffic of many clients, and neither are services.
//! They get an allowance, and are refused beyond it. It is larger while the disk takes little time over what is queued.

use std::collections::HashMap;

use foldhash::fast::RandomState;

use super::{Outbox, ShardControl, Source};
use crate::shard::memory::Budget;
use crate::storage::store::Store;

/// Least allowance of a publisher: far more than a suspended client can have on its way.
const ALLOWANCE_BYTES_MIN: usize = 128 << 20;
/// A queue of this age gets no more than that: every other stream of the log waits behind it.
const QUEUE_AGE_NS_MAX: i64 = 1_000_000_000;
/// How long a service is asked to send less, milliseconds.
const STALL_MS: u8 = 5;

/// The publishers that are suspended for one reason.
#[derive(Debug, Default)]
pub(crate) struct Backpressure {
    /// Each with the bytes that it has published since.
    suspended: HashMap<Source, usize, RandomState>,
    /// A refusal has been logged since the store last had room.
    has_warned: bool,
}

impl Backpressure {
    /// Suspends a publisher, unless it is suspended. Gives what it has published since, `bytes` included.
    pub(crate) fn suspend(&mut self, source: Source, bytes: usize, out: &mut Outbox) -> usize {
        let published = self.suspended.entry(source).or_insert_with(|| {
            out.control(ShardControl::SetSuspended { source, is_on: true });
            0
        });
        *published += bytes;
        *published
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

    /// Suspends whoever publishes `bytes` to a store without room, with [a queue of that age](Store::queue_age_ns).
    /// Returns whether they are taken all the same.
    #[cold]
    pub(crate) fn admits(
        &mut self,
        store: &Store,
        budget: &Budget,
        source: Source,
        bytes: usize,
        queue_age_ns: i64,
        out: &mut Outbox,
    ) -> bool {
        if source.purpose().is_some() {
            out.control(ShardControl::Stall { source, millis: STALL_MS });
        }
        let allowance = ALLOWANCE_BYTES_MIN.max(if queue_age_ns < QUEUE_AGE_NS_MAX { budget.limit() / 8 } else { 0 });
        // Nobody is left waiting for a disk that fails.
        let why = if store.log().fault().is_some() {
            "the disk fails"
        } else if self.suspend(source, bytes, out) > allowance {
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
