//! What the continuous backup needs to know of streams. A log is named by its place among those of the shard.

use super::JetStream;
use crate::base::clock::Clock;
use crate::base::server_id::ServerId;
use crate::jetstream::cluster::Mode;
use crate::jetstream::home::{Context, StoreView};
use crate::shard::service::Outbox;
use crate::storage::log::StreamId;
use crate::storage::replication::Groups;
use crate::storage::shared::{Description, Gaps, Identity, SharedLog, Tie};
use crate::storage::store::Store;

/// The streams of a cluster, behind something that changes whenever one comes or goes.
pub(in crate::jetstream) type Inventory<'a> = ((u64, usize), Box<dyn Iterator<Item = Identity> + 'a>);

impl JetStream {
    pub(crate) fn is_standalone(&self) -> bool {
        self.server.membership.mode == Mode::Standalone
    }

    /// On the catalog's shard: the id of the cluster, and on its meta leader the streams.
    pub(crate) fn cluster_for_backup(&self, now: &Clock, log: &SharedLog) -> Option<(u32, Option<Inventory<'_>>)> {
        self.cluster.as_ref()?.inventory(now, log)
    }

    /// On the catalog's shard: whether a stream belongs on this server. `None` while that is out of touch with its cluster.
    pub(crate) fn is_assigned(&self, now: &Clock, log: &SharedLog, stream: &Identity) -> Option<bool> {
        if self.is_standalone() { Some(true) } else { self.cluster.as_ref()?.is_assigned(now, log, stream) }
    }

    /// With a revision if the stream is served here: that changes with what the store does not show as messages or consumers.
    pub(crate) fn identify(&self, log: usize, of: StreamId) -> Option<(Identity, Option<u64>)> {
        self.homes[log].identify(of)
    }

    /// For one that is not served here. `None` unless the cluster has its stream.
    pub(crate) fn identify_replica(&self, log: usize, store: &Store, of: StreamId) -> Option<Identity> {
        self.homes[log].identify_replica(store, of)
    }

    /// This server, if it has the only vote in a stream of its cluster.
    pub(crate) fn holder(&self, log: usize, groups: &Groups, of: StreamId) -> Option<ServerId> {
        let is_alone = self.homes[log].is_of_cluster(of) && groups.members(of).is_none_or(|it| it.voters.len() == 1);
        is_alone.then(|| ServerId::of(&self.server.name))
    }

    pub(crate) fn suits_tiering(&self, log: usize, of: StreamId) -> bool {
        self.homes[log].suits_tiering(of)
    }

    pub(crate) fn ties(&self, now: &Clock, log: usize, store: &Store, of: StreamId) -> Option<Vec<Tie>> {
        self.homes[log].ties(now.time(), store, of)
    }

    pub(crate) fn gaps(&self, log: usize, store: &Store, of: StreamId) -> Gaps {
        self.homes[log].gaps(store, of)
    }

    pub(crate) fn describe(&self, now: &Clock, place: usize, log: &mut SharedLog, of: StreamId) -> Option<Description> {
        // Nothing is sent or drawn.
        let (out, random) = (&mut Outbox::default(), &mut fastrand::Rng::with_seed(0));
        let (store, groups) = (StoreView::new(&mut log.store), &mut log.groups);
        let context = &mut Context { now, store, groups, proof: log.proof, server: &self.server, out, random };
        self.homes[place].describe_for_backup(context, of)
    }
}
