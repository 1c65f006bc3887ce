//! What the continuous backup needs to know of streams. A log is named by its place among those of the shard.

use tokio::sync::oneshot;

use super::JetStream;
use crate::base::clock::{Clock, Time};
use crate::base::server_id::ServerId;
use crate::jetstream::cluster::Mode;
use crate::jetstream::home::{Context, StoreView};
use crate::shard::service::Outbox;
use crate::storage::log::StreamId;
use crate::storage::replication::Groups;
use crate::storage::shared::{AssignmentVerdict, ClusterView, Description, Identity, SharedLog, Tie};
use crate::storage::store::Store;

/// The streams of a cluster, behind something that changes whenever one comes or goes.
pub(in crate::jetstream) type Inventory<'a> = ((u64, usize), Box<dyn Iterator<Item = Identity> + 'a>);

impl JetStream {
    pub(crate) fn is_standalone(&self) -> bool {
        self.server.membership.mode == Mode::Standalone
    }

    /// On the catalog's shard: the id of the cluster, and on its meta leader the replica of the meta group and the streams.
    pub(crate) fn cluster_for_backup(&self) -> Option<(u32, Option<(StreamId, Inventory<'_>)>)> {
        self.cluster.as_ref()?.inventory()
    }

    /// On the catalog's shard.
    pub(crate) fn cluster_view(&self, log: &SharedLog) -> Option<ClusterView> {
        Some(self.cluster.as_ref()?.view(&self.server, log))
    }

    /// On the catalog's shard: finds out whether a stream belongs on this server. Whoever has asked may have given up.
    pub(crate) fn check_assignment(
        &mut self,
        now: &Clock,
        stream: Identity,
        answer: oneshot::Sender<AssignmentVerdict>,
    ) {
        let is_standalone = self.is_standalone();
        match self.cluster.as_mut().filter(|_| !is_standalone) {
            Some(cluster) => cluster.check_assignment(stream, answer),
            None => _ = answer.send(AssignmentVerdict::Assigned { at: now.calendar() }),
        }
    }

    /// With a revision if the stream is served here: that changes with what the store does not show as messages or consumers.
    pub(crate) fn identify(&self, log: usize, of: StreamId) -> Option<(Identity, Option<u64>)> {
        self.homes[log].identify(of)
    }

    /// For one that is not served here. `None` unless the cluster has its stream.
    pub(crate) fn identify_replica(&self, log: usize, store: &Store, of: StreamId) -> Option<Identity> {
        self.homes[log].identify_replica(store, of)
    }

    /// For a stream of a cluster that is served here: a number that stands for its voters.
    pub(crate) fn holder(&self, log: usize, groups: &Groups, of: StreamId) -> Option<u64> {
        let me = [ServerId::of(&self.server.name)];
        let voters = groups.members(of).map_or(&me[..], |members| &members.voters);
        self.homes[log].is_of_cluster(of).then(|| voters.iter().fold(0, |all, voter| all ^ voter.get()))
    }

    pub(crate) fn made_at(&self, log: usize, store: &Store, of: StreamId) -> Option<Time> {
        self.homes[log].made_at(store, of)
    }

    pub(crate) fn is_restoring(&self, log: usize, of: StreamId) -> bool {
        self.homes[log].is_restoring(of)
    }

    pub(crate) fn awaits_adoption(&self, log: usize, of: StreamId) -> bool {
        !self.is_standalone() && !self.homes[log].is_of_cluster(of)
    }

    pub(crate) fn suits_tiering(&self, log: usize, of: StreamId) -> bool {
        self.homes[log].suits_tiering(of)
    }

    pub(crate) fn ties(&self, now: &Clock, log: usize, store: &Store, of: StreamId) -> Option<Vec<Tie>> {
        self.homes[log].ties(now.time(), store, of)
    }

    pub(crate) fn describe(&self, now: &Clock, place: usize, log: &mut SharedLog, of: StreamId) -> Option<Description> {
        // Nothing is sent or drawn.
        let (out, random) = (&mut Outbox::default(), &mut fastrand::Rng::with_seed(0));
        let (store, groups) = (StoreView::new(&mut log.store), &mut log.groups);
        let context = &mut Context { now, store, groups, proof: log.proof, server: &self.server, out, random };
        self.homes[place].describe_for_backup(context, of)
    }
}
