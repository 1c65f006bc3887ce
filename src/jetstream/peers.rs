//! What JetStream hears of other servers, and of its Raft groups.

use super::JetStream;
use super::cluster::{self, Cluster, MetaContext};
use crate::base::server_id::ServerId;
use crate::shard::service::{Roster, ShardEnv};
use crate::storage::replication::Event;

impl JetStream {
    /// Lets the cluster work, if this is the catalog's shard.
    pub(super) fn with_cluster<T>(
        &mut self,
        env: &mut ShardEnv<'_>,
        work: impl FnOnce(&mut Cluster, &mut MetaContext<'_>) -> T,
    ) -> Option<T> {
        let cluster = self.cluster.as_mut()?;
        let ShardEnv { now, logs, out } = env;
        let mut context = MetaContext {
            now,
            server: &self.server,
            places: &self.places,
            catalog: self.catalog.as_ref(),
            log: &mut logs[0],
            out,
        };
        Some(work(cluster, &mut context))
    }

    /// Something has happened to a replica of the log at `place` in `logs`.
    pub(crate) fn group_event(&mut self, env: &mut ShardEnv<'_>, place: usize, event: Event) {
        if place != 0 || self.with_cluster(env, |cluster, context| cluster.group_event(context, event)) != Some(true) {
            self.stream_event(env, place, event);
        }
    }

    /// Takes a frame of another server's JetStream.
    pub(crate) fn frame(&mut self, env: &mut ShardEnv<'_>, from: ServerId, frame: &[u8]) {
        if !self.handover_frame(env, from, frame)
            && self.with_cluster(env, |cluster, context| cluster.frame(context, from, frame)).is_none()
        {
            cluster::pass_on(from, frame, env.out);
        }
    }

    /// This shard can now, or can no longer, send frames to a peer.
    pub(crate) fn link_changed(&mut self, env: &mut ShardEnv<'_>, peer: ServerId, is_up: bool) {
        self.with_cluster(env, |cluster, context| cluster.link_changed(context, peer, is_up));
        if !is_up {
            self.link_lost(env, peer);
        }
    }

    /// The servers with which this one can replicate have changed.
    pub(crate) fn roster_changed(&mut self, env: &mut ShardEnv<'_>, roster: &Roster) {
        self.with_cluster(env, |cluster, context| cluster.roster_changed(context, roster));
    }
}
