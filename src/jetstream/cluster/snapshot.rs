//! What monitoring gets to know of the cluster.

use std::cell::Cell;

use super::directory::StreamName;
use super::{Cluster, Membership, MetaContext};
use crate::base::clock::Clock;
use crate::base::cluster_version::ClusterVersion;
use crate::jetstream::Server;
use crate::jetstream::report::{LeaderlessStream, PLACES_AT_ONCE};
use crate::storage::replication::Status;
use crate::storage::shared::SharedLog;

/// A server that is in a cluster, or waits for one.
#[derive(Clone, Debug)]
pub(crate) struct ClusterSnapshot {
    pub(crate) membership: Membership,
    /// This server's replica of the meta group, with the leader and the members; `None` before the cluster is founded.
    pub(crate) meta: Option<Status>,
    /// It is a member, has a leader, and has applied all that it knows to be committed. After its start it has also loaded
    /// the accounts that are in use elsewhere: a rolling restart may make it the leader next.
    pub(crate) is_current: bool,
    /// Streams that are assigned to this server, and whose replicas are not there yet: account and name.
    pub(crate) missing: Vec<StreamName>,
    /// Replicas that are assigned to this server, of streams with several.
    pub(crate) replicated: i64,
}

#[derive(Debug, Default)]
pub(super) struct Health {
    /// Why this server cannot be current until its configuration changes.
    pub(super) fault: Option<String>,
    /// Monitoring has been told so. Accounts that are loaded after that are no reason to fail a probe.
    was_current: Cell<bool>,
}

const UNCONNECTED: &str = "JetStream serves no replicated streams: its store is of a cluster, and the \
    configuration has no cluster block; add that again, or name the other servers as lost to $JS.API.META.RECOVER";

impl Cluster {
    /// Why this server can never be current, if it cannot; or what its succession waits for.
    pub(in crate::jetstream) fn fault(&self) -> Option<&str> {
        self.health.fault.as_deref().or(self.succession.obstacle())
    }

    pub(super) fn find_fault(&self, context: &MetaContext<'_>) -> Option<String> {
        if let Some(owner) = self.other_owner(context) {
            let name =
                self.directory.servers.get(&owner).map_or_else(|| owner.to_string(), |record| record.name.clone());
            return Some(format!(
                "JetStream takes no part in the cluster: its store is that of server {name:?}; give this server that server_name, or an empty store if that one runs"
            ));
        }
        if self.directory.version > ClusterVersion::own() {
            return Some(format!(
                "JetStream takes no part in the cluster: this Leat is too old for its version {}; upgrade it",
                self.directory.version
            ));
        }
        let has_others = self.directory.members().any(|(id, _)| *id != self.peers.me);
        (has_others && !context.server.options.is_clustered).then(|| UNCONNECTED.to_owned())
    }

    /// What the operator should mend, although this server serves.
    pub(in crate::jetstream) fn warnings(&self) -> impl Iterator<Item = String> {
        let foreign = self.peers.hellos().filter(|(id, _)| self.peers.is_foreign(*id));
        foreign.map(|(_, hello)| super::peers::describe_foreign(&hello.record.name)).chain(self.meta.calendar.warning())
    }

    pub(super) fn is_current(&self, now: &Clock, log: &SharedLog) -> bool {
        let is_member = self.directory.members().any(|(id, _)| *id == self.peers.me);
        let is_known = is_member && self.peers.meta_leaders().next().is_some();
        let is_applied = self.meta.status(now, log).is_some_and(|status| self.meta.applied() >= Some(status.commit));
        let is_current =
            |of| if self.profile.is_observer { log.groups.is_caught_up(of) } else { log.groups.is_current(of) };
        is_known && is_applied && self.meta.id().is_some_and(is_current)
    }

    pub(in crate::jetstream) fn snapshot(&self, now: &Clock, server: &Server, log: &SharedLog) -> ClusterSnapshot {
        let is_current = self.is_current(now, log) && (self.health.was_current.get() || !server.accounts.is_loading());
        self.health.was_current.set(is_current || self.health.was_current.get());
        let missing = self.replicas.missing.iter().filter_map(|number| Some(self.directory.record(*number)?.name()));
        ClusterSnapshot {
            membership: self.membership.clone(),
            meta: self.meta.status(now, log),
            is_current,
            missing: missing.collect(),
            replicated: self.directory.load(self.peers.me).replicated,
        }
    }

    /// The first of the streams that no server says it leads.
    pub(in crate::jetstream) fn leaderless(&self) -> Vec<LeaderlessStream> {
        let led: usize = self.peers.hellos().filter_map(|(id, _)| self.peers.member(id)).map(|it| it.leads.len()).sum();
        // Mostly there is none to look for.
        let count = self.directory.stream_count().saturating_sub(led).min(PLACES_AT_ONCE);
        let streams = self.directory.assignments();
        let server = |id: &_| (self.membership.name_of(*id).unwrap_or_default().to_owned(), self.peers.is_online(*id));
        Vec::from_iter(streams.filter(|it| self.peers.leaders(it).next().is_none()).take(count).map(|it| {
            LeaderlessStream {
                account: it.account.clone(),
                name: it.config.name.clone(),
                servers: it.servers.iter().map(server).collect(),
            }
        }))
    }

    /// Bytes that the replicas on this server have reserved in memory and on disk.
    pub(in crate::jetstream) fn reserved(&self) -> (i64, i64) {
        let [storage, memory] = self.directory.load(self.peers.me).reserved.map(|it| it.try_into().unwrap_or(i64::MAX));
        (memory, storage)
    }
}
