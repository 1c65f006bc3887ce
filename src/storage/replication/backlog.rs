//! Tells a log that has much to write from one whose disk stalls.
//!
//! Senders that cannot be slowed down may queue seconds of work in a group, for a sound disk. Another leader would get the same flood, and
//! the election would cost what is queued. So behind such a backlog, a flush is late only if no commit ends.

use crate::base::clock::Tick;
use crate::storage::log::{Durable, Pending, StreamId};
use crate::storage::store::Store;

/// More than the suspended publishers of a group have uncommitted.
const BACKLOG_BYTES: usize = 32 << 20;

/// See the module.
#[derive(Debug, Default)]
pub(super) struct LogBacklog {
    /// What covers the last records that were queued in a backlog, until they are flushed.
    end: Option<Pending>,
    proof: Option<Durable>,
    /// When a commit of a backlog has last ended.
    advanced_at: Option<Tick>,
}

impl LogBacklog {
    /// For each turn, with the streams whose groups wait for a flush.
    pub(super) fn review(&mut self, now: Tick, store: &Store, mut waiting: impl Iterator<Item = StreamId>) {
        let proof = store.commits.proof();
        if std::mem::replace(&mut self.proof, proof) == proof {
            return;
        }
        if store.log().unflushed() > BACKLOG_BYTES && waiting.any(|of| store.uncommitted_bytes(of) > BACKLOG_BYTES) {
            self.end = Some(store.log().pending());
        }
        if self.end.is_some() {
            self.advanced_at = Some(now);
            self.end.take_if(|end| store.commits.is_flushed(*end));
        }
    }

    /// From when on the wait counts, for a flush that was asked for at this time.
    pub(super) fn excuse(&self, asked: Tick) -> Tick {
        self.advanced_at.map_or(asked, |advanced_at| advanced_at.max(asked))
    }
}
