//! One log of a shard, with the store that all protocols share.

use std::collections::HashSet;

use crate::base::clock::Clock;
use crate::storage::log::{DiskFault, Durable, LogId, Request, StreamId};
use crate::storage::replication::{GroupId, Groups, Limits};
use crate::storage::store::{Notice, Store};

/// A log that has written nothing for so long, although it has to, is at fault. Its groups have given their leads away
/// much sooner.
const BLOCKED_SECONDS_MAX: i64 = 10;

/// One log.
#[derive(Debug)]
pub(crate) struct SharedLog {
    pub(crate) id: LogId,
    pub(crate) store: Store,
    /// The Raft groups of the replicas in the store.
    pub(crate) groups: Groups,
    /// The streams that are not served, because another log has their names.
    pub(crate) passed_over: HashSet<StreamId>,
    /// How far it is flushed.
    pub(crate) proof: Option<Durable>,
    /// What is wrong with it.
    pub(crate) faults: Vec<String>,
    /// What the store has asked of its files, and the shard has not yet taken.
    pub(crate) requests: Vec<Request>,
}

impl SharedLog {
    pub(crate) fn new(id: LogId, store: Store) -> Self {
        // Forked from the thread's, so that `fastrand::seed` decides it.
        let groups = Groups::open(id, &store, Limits::default(), fastrand::Rng::new());
        Self { id, store, groups, passed_over: HashSet::new(), proof: None, faults: Vec::new(), requests: Vec::new() }
    }

    /// The streams without a replica, but for those that are passed over.
    pub(crate) fn unreplicated(&self) -> impl Iterator<Item = StreamId> {
        self.store.streams().filter(|of| self.store.replica(*of).is_none() && !self.passed_over.contains(of))
    }

    /// The streams that have a group.
    pub(crate) fn replicas(&self) -> impl Iterator<Item = (StreamId, GroupId)> {
        self.store.streams().filter_map(|of| Some((of, self.groups.group_of(of)?)))
    }

    pub(crate) fn take_requests(&mut self, requests: &mut Vec<(LogId, Request)>) {
        requests.extend(self.requests.drain(..).map(|request| (self.id, request)));
    }

    pub(crate) fn is_stopped(&self) -> bool {
        self.store.is_stopped() || self.store.log().fault().is_some()
    }

    /// Whether a full disk explains all its [faults](SharedLog::faults).
    pub(crate) fn lacks_only_space(&self) -> bool {
        match self.store.log().fault() {
            // With copy on write, even a write within a file needs space.
            Some(DiskFault::Full) => true,
            Some(DiskFault::Short | DiskFault::Archive) | None => self.store.log().is_full(),
            Some(DiskFault::Io(_) | DiskFault::Missing | DiskFault::NoFile(_)) => false,
        }
    }

    /// What is wrong with it, for people.
    pub(crate) fn faults(&self, now: &Clock) -> impl Iterator<Item = String> {
        let full = self.store.log().is_full().then(|| Notice::Space { full: true }.to_string());
        let blocked =
            self.store.blocked_since().filter(|since| now.tick() - *since >= BLOCKED_SECONDS_MAX * 1_000_000_000);
        let blocked =
            blocked.map(|_| format!("a write has been waiting for the disk for {BLOCKED_SECONDS_MAX} seconds"));
        self.faults.iter().cloned().chain(full).chain(blocked).map(|fault| format!("log {}: {fault}", self.id.0))
    }
}
