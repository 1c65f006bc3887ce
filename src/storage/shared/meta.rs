//! A server's replica of the *meta group*, in log 0, whose values are the directory of a cluster.
//!
//! JetStream and NATS Streaming share this, the [calendar](crate::storage::replication::calendar), and the rules for twins
//! and for copies that are set aside. The rest is separate, since released servers read its records and frames:
//!
//! | | JetStream | NATS Streaming |
//! |---|---|---|
//! | frames, and readings of clocks | over links, when something changes | over subjects, with periodic hellos |
//! | founding | flushed promises of all servers that routes lead to | configured peers, or a bootstrap node |
//! | directory and leader | places streams on some servers; tombstones | every node has every channel; absence deletes |
//! | evidence for [`Birth::Delayed`] | the last number that a sound store has seen | the era of the store |

use super::SharedLog;
use crate::base::clock::Clock;
use crate::base::server_id::ServerId;
use crate::storage::log::StreamId;
use crate::storage::replication::{Birth, GroupId, Status};
use crate::storage::stream;

/// The replica, once the server is in a cluster, and how far its committed values have been read.
#[derive(Debug)]
pub(crate) struct MetaReplica {
    of: Option<StreamId>,
    applied: Option<u64>,
}

impl MetaReplica {
    pub(crate) fn new(of: Option<StreamId>) -> Self {
        Self { of, applied: None }
    }

    /// Founds or joins a group. A former replica is of another history: it is set aside, and all values are read anew.
    pub(crate) fn join(
        &mut self,
        now: &Clock,
        log: &mut SharedLog,
        (group, meta): (GroupId, &[u8]),
        servers: &[ServerId],
        birth: Birth,
    ) {
        if let Some(former) = self.of {
            assert_eq!(birth, Birth::Late, "the former replica may have voted");
            log.set_directory_replaced(now, true);
            log.groups.set_aside(now, &mut log.store, former);
        }
        let of = log.groups.create(now, &mut log.store, group, servers, birth, stream::Config::default(), meta);
        *self = Self::new(Some(of));
    }

    pub(crate) fn id(&self) -> Option<StreamId> {
        self.of
    }

    pub(crate) fn status(&self, now: &Clock, log: &SharedLog) -> Option<Status> {
        log.groups.status(now, &log.store, self.of?)
    }

    /// The index up to which the values have been read; `None` before the first time.
    pub(crate) fn applied(&self) -> Option<u64> {
        self.applied
    }

    /// Whether the replica has applied more since. Its values cannot be read while a transfer replaces them.
    pub(crate) fn has_changes(&self, log: &SharedLog) -> bool {
        let replica = self.of.and_then(|of| log.store.replica(of));
        replica.is_some_and(|it| !it.is_incomplete() && Some(it.applied().index) != self.applied)
    }

    /// The keys that were set or removed since the last time, and all keys the first time; `None` unless it has changes.
    pub(crate) fn take_changes(&mut self, log: &mut SharedLog) -> Option<Vec<Vec<u8>>> {
        let of = self.of.filter(|_| self.has_changes(log))?;
        let changed = log.store.streams.take_changed_keys(of);
        Some(match self.applied.replace(log.store.replica(of)?.applied().index) {
            Some(_) => changed.into_iter().collect(),
            None => log.store.committed_values(of).map(|(key, _)| key.to_vec()).collect(),
        })
    }
}
