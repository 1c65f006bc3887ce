//! What JetStream hears of other servers, and of its Raft groups.

use super::JetStream;
use crate::base::clock::Clock;
use crate::base::server_id::ServerId;
use crate::shard::service::{Outbox, Roster};
use crate::storage::replication::Event;
use crate::storage::shared::SharedLog;

impl JetStream {
    /// Something has happened to a replica of the log at `place` in `logs`.
    pub(crate) fn group_event(
        &mut self,
        now: &Clock,
        logs: &mut [SharedLog],
        place: usize,
        event: Event,
        out: &mut Outbox,
    ) {
        self.stream_event(now, logs, place, event, out);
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
        let _ = (now, logs, from, frame, out);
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
        let _ = (now, logs, peer, is_up, out);
    }

    /// The servers with which this one can replicate have changed.
    pub(crate) fn roster_changed(&mut self, now: &Clock, logs: &mut [SharedLog], roster: &Roster, out: &mut Outbox) {
        let _ = (now, logs, roster, out);
    }
}
