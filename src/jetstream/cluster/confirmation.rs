//! Whether this server may believe its store about the servers of its streams.
//!
//! A volume may have been set back or copied since it was written, and a stream may have moved meanwhile. So after a start a
//! single replica is not served, and one of several does not campaign, until the directory is current or no meta leader has been
//! heard for a while. That wait begins anew with each further member that is heard, and is longer if they are a majority, which is
//! about to elect one.
//!
//! A store of a server with another name takes no part in the cluster, since its votes are those of that server. It serves
//! single replicas after the same wait. Once that server is heard, this store is a copy: all of it is set aside, and this server
//! joins as a new one.

use super::directory::{Key, ServerRecord};
use super::{Cluster, META, MetaContext};
use crate::base::clock::Tick;
use crate::base::server_id::ServerId;
use crate::storage::replication::Groups;
use crate::storage::rules::{Rule, broken};
use crate::storage::store::{Report, Store};

/// How long a server waits for its cluster after a start.
pub(in crate::jetstream) const TIMEOUT_NS: i64 = 5_000_000_000;
/// A majority may be unable to elect a meta leader, as when one of its disks is new.
const MAJORITY_TIMEOUT_NS: i64 = 2 * TIMEOUT_NS;
/// How long the replicas of a server are suspect after another directory has come. Their homes need [`TIMEOUT_NS`] to judge them.
const SUSPICION_NS: i64 = 4 * TIMEOUT_NS;

/// See the module.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Confirmation {
    #[default]
    Unrequested,
    Awaited {
        until: Tick,
        /// The most members that were online at once. A link that comes and goes does not prolong the wait.
        members: usize,
    },
    /// The directory has been current.
    Received,
    TimedOut,
}

impl Confirmation {
    pub(super) fn deadline(self) -> Option<Tick> {
        if let Self::Awaited { until, .. } = self { Some(until) } else { None }
    }
}

/// The server whose replica of the meta group is in this log, with its name if the metadata has that.
pub(crate) fn store_owner(store: &Store, report: &Report) -> Option<(ServerId, Option<String>)> {
    let mut replicas = report.replica_records.iter().filter(|(of, _)| store.stream_meta(*of) == Some(META));
    let (values, owner) = replicas.find_map(|(_, it)| Some((&it.values, Groups::stored_owner(&it.state)?)))?;
    let value = values.iter().find(|(key, _)| *key == Key::Server(owner).encode());
    let record = value.and_then(|(_, value)| serde_json::from_slice::<ServerRecord>(value).ok());
    Some((owner, record.map(|record| record.name)))
}

impl Cluster {
    /// The server whose store this one runs on, if that is another.
    pub(super) fn other_owner(&self, context: &MetaContext<'_>) -> Option<ServerId> {
        context.log.groups.owner(self.meta.id()?).filter(|owner| *owner != self.peers.me)
    }

    /// Forgets that the directory was replaced once all replicas have been held against the new one. Returns when that may be.
    pub(super) fn end_suspicion(&mut self, context: &mut MetaContext<'_>) -> Option<Tick> {
        let is_settled =
            self.replicas.has_been_current() && self.replicas.missing.is_empty() && !self.replicas.has_overtakings();
        let now = context.now.tick();
        let end = self.replicas.suspicion_end.unwrap_or(now + SUSPICION_NS);
        self.replicas.suspicion_end = (self.membership.has_replaced_directory && is_settled).then_some(end);
        if self.replicas.suspicion_end.take_if(|end| *end <= now).is_some() {
            context.log.set_directory_replaced(context.now, false);
            self.needs_review = true;
        }
        self.replicas.suspicion_end
    }

    /// Returns when the wait may end.
    pub(super) fn await_confirmation(&mut self, context: &mut MetaContext<'_>) -> Option<Tick> {
        let (now, owner) = (context.now.tick(), self.other_owner(context));
        if self.replicas.confirmation == Confirmation::Unrequested {
            self.replicas.confirmation = Confirmation::Awaited { until: now + TIMEOUT_NS, members: 1 };
        }
        if let Some(cluster) = self.peers.cluster
            && owner.is_some_and(|owner| self.peers.is_online(owner) && !broken(Rule::CopyKept))
        {
            tracing::warn!(
                "JetStream store is a copy of a running server's, and is set aside: this server joins as a new one"
            );
            self.replace_directory(context, cluster);
            self.needs_review = true;
        }
        let has_been_current = self.replicas.has_been_current();
        let Confirmation::Awaited { until, members } = &mut self.replicas.confirmation else { return None };
        if has_been_current {
            self.replicas.confirmation = Confirmation::Received;
            return None;
        }
        let online = self.peers.hellos().filter(|(id, _)| self.peers.is_online(*id)).count();
        if online > *members && owner.is_none() {
            let is_majority = 2 * self.peers.voters().count() > self.directory.voters().len()
                && !self.directory.is_observer(self.peers.me);
            let timeout_ns = if is_majority { MAJORITY_TIMEOUT_NS } else { TIMEOUT_NS };
            (*until, *members, self.needs_review) = (now + timeout_ns, online, true);
        }
        if now < *until && !broken(Rule::StoreBelievedAtOnce) {
            return Some(*until);
        }
        if owner.is_some() || self.peers.meta_leaders().next().is_none() {
            (self.replicas.confirmation, self.needs_review) = (Confirmation::TimedOut, true);
            self.founding.cease_to_await_routes();
            self.replicas.cease_to_wait(context, &self.peers, &self.directory);
        }
        None
    }
}
