//! What JetStream hears of other servers, and of its Raft groups.

use super::JetStream;
use super::cluster::{self, Cluster, MetaContext};
use crate::base::clock::Clock;
use crate::base::server_id::ServerId;
use crate::shard::service::{Outbox, Roster};
use crate::storage::replication::Event;
use crate::storage::shared::SharedLog;

impl JetStream {
    /// Lets the cluster work, if this is the catalog's shard.
    pub(super) fn with_cluster<T>(
        &mut self,
        now: &Clock,
        logs: &mut [SharedLog],
        out: &mut Outbox,
        work: impl FnOnce(&mut Cluster, &mut MetaContext<'_>) -> T,
    ) -> Option<T> {
        let cluster = self.cluster.as_mut()?;
        Some(work(
            cluster,
            &mut MetaContext { now, server: &self.server, places: &self.places, log: &mut logs[0], out },
        ))
    }

    /// Something has happened to a replica of the log at `place` in `logs`.
    pub(crate) fn group_event(
        &mut self,
        now: &Clock,
        logs: &mut [SharedLog],
        place: usize,
        event: Event,
        out: &mut Outbox,
    ) {
        if place != 0
            || self.with_cluster(now, logs, out, |cluster, context| cluster.group_event(context, event)) != Some(true)
        {
            self.stream_event(now, logs, place, event, out);
        }
    }

    /// Takes a frame of another server's JetStream.
    pub(crate) fn frame(
        &mut self,
        now: &Clock,
        logs: &mut [SharedLog],
        from: ServerId,
        frame: &[u8],
        out: &mut Outbox,
    ) {
        if !self.handover_frame(now, logs, from, frame, out)
            && self.with_cluster(now, logs, out, |cluster, context| cluster.frame(context, from, frame)).is_none()
        {
            cluster::pass_on(from, frame, out);
        }
    }

    /// This shard can now, or can no longer, send frames to a peer.
    pub(crate) fn link_changed(
        &mut self,
        now: &Clock,
        logs: &mut [SharedLog],
        peer: ServerId,
        is_up: bool,
        out: &mut Outbox,
    ) {
        self.with_cluster(now, logs, out, |cluster, context| cluster.link_changed(context, peer, is_up));
        if !is_up {
            self.link_lost(now, logs, peer, out);
        }
    }

    /// The servers with which this one can replicate have changed.
    pub(crate) fn roster_changed(&mut self, now: &Clock, logs: &mut [SharedLog], roster: &Roster, out: &mut Outbox) {
        self.with_cluster(now, logs, out, |cluster, context| cluster.roster_changed(context, roster));
    }
}
