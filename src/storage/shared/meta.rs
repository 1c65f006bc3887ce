//! A server's replica of the *meta group*, in log 0, whose values are the directory of a cluster.
//!
//! JetStream and NATS Streaming share all that is here: joining and replacing the replica, following what it commits, the
//! leader's writes, the layout of keys, the calendar and the version of the cluster. They also share the rules for twins
//! and for copies that are set aside. The rest is separate, since released servers read its records and frames:
//!
//! | | JetStream | NATS Streaming |
//! |---|---|---|
//! | frames, and readings of clocks | over links, when something changes | over subjects, with periodic hellos |
//! | founding | flushed promises of all servers that routes lead to | configured peers, or a bootstrap node |
//! | directory and leader | places streams on some servers; tombstones | every node has every channel; absence deletes |
//! | evidence for [`Birth::Delayed`] | the last number that a sound store has seen | the era of the store |

use serde::Serialize;

use super::{Deletion, Identity, SharedLog};
use crate::base::clock::{Clock, Time};
use crate::base::cluster_version::ClusterVersion;
use crate::base::server_id::ServerId;
use crate::storage::log::{Pending, StreamId, Urgency};
use crate::storage::replication::calendar::Calendar;
use crate::storage::replication::{Birth, GroupId, Status};
use crate::storage::stream;

/// The replica, once the server is in a cluster, and how far its committed values have been read.
#[derive(Debug)]
pub(crate) struct MetaReplica {
    of: Option<StreamId>,
    applied: Option<u64>,
    /// The one that the members agree on.
    pub(crate) calendar: Calendar,
    /// Of the first replica, if this process has created that.
    pub(crate) creation: Pending,
    /// When this process has last set a replica aside.
    pub(crate) replaced_at: Option<Time>,
}

impl MetaReplica {
    /// `label` begins its lines in the log.
    pub(crate) fn new(of: Option<StreamId>, label: &'static str) -> Self {
        let calendar = Calendar::new(label);
        Self { of, applied: None, calendar, creation: Pending::NONE, replaced_at: None }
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
        self.applied = None;
        match self.of.replace(of) {
            Some(_) => self.replaced_at = Some(now.time()),
            None => self.creation = log.store.log().pending(),
        }
    }

    pub(crate) fn id(&self) -> Option<StreamId> {
        self.of
    }

    pub(crate) fn status(&self, now: &Clock, log: &SharedLog) -> Option<Status> {
        log.groups.status(now, &log.store, self.of?)
    }

    pub(crate) fn is_current(&self, log: &SharedLog) -> bool {
        self.of.is_some_and(|of| log.groups.is_current(of))
    }

    pub(crate) fn has_leader(&self, log: &SharedLog) -> bool {
        self.of.is_some_and(|of| log.groups.leader(of).is_some())
    }

    /// Gives up the lead, if there is a successor. Returns whether it does.
    pub(crate) fn step_down(&self, now: &Clock, log: &mut SharedLog, preferred: Option<ServerId>) -> bool {
        self.of.is_some_and(|of| log.groups.step_down(now, of, preferred).is_ok())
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

/// The replica while it leads. Its values are ahead of what is committed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MetaWriter {
    pub(crate) of: StreamId,
}

impl MetaWriter {
    /// Records a value as JSON, or its removal.
    pub(crate) fn put(self, now: &Clock, log: &mut SharedLog, key: &[u8], value: Option<&impl Serialize>) -> Pending {
        let value = value.map(|value| serde_json::to_vec(value).expect("plain strings and numbers always serialise"));
        self.put_bytes(now, log, key, value.as_deref())
    }

    pub(crate) fn put_bytes(self, now: &Clock, log: &mut SharedLog, key: &[u8], value: Option<&[u8]>) -> Pending {
        let pending = match value {
            Some(value) => log.store.put(now, self.of, key, value, Urgency::Now),
            None => log.store.unset(now, self.of, key, Urgency::Now),
        };
        pending.expect("a replica that leads has its values")
    }

    /// Comes right before the change that deletes a stream.
    pub(crate) fn record_deletion(self, now: &Clock, log: &mut SharedLog, stream: &Identity) {
        Deletion::record_in_meta(now, &mut log.store, self.of, stream);
    }

    pub(crate) fn status(self, now: &Clock, log: &SharedLog) -> Option<Status> {
        log.groups.status(now, &log.store, self.of)
    }
}

/// The key of a value that has a number. Those of one kind sort as their numbers do.
pub(crate) fn key(kind: u8, number: u64) -> [u8; 9] {
    let mut key = [kind; 9];
    key[1..].copy_from_slice(&number.to_be_bytes());
    key
}

/// The inverse of [`key`].
pub(crate) fn split_key(key: &[u8]) -> Option<(u8, u64)> {
    let (kind, number) = key.split_first()?;
    Some((*kind, u64::from_be_bytes(number.try_into().ok()?)))
}

/// The version that a cluster may have, from those of all its members. One that is not heard may be of the first.
pub(crate) fn common_version(heard: impl Iterator<Item = Option<ClusterVersion>>) -> ClusterVersion {
    heard.map(Option::unwrap_or_default).min().unwrap_or_default()
}
