//! Replication links: how the service of a shard exchanges frames with those of other servers.
//!
//! A *peer* is a server with which this one replicates streams. The *link* to it consists of as many connections as the
//! larger of the two has shards, made by `topology/links.rs`. Connection `n` belongs to shard `n % shards` at
//! each end. A shard reads all that it has and writes to the first, so with equal numbers of shards frames go from core
//! to core. A link ends as a whole: when one connection fails, every shard at both ends is told that the link is down,
//! and none has to wonder whether frames were lost.
//!
//! Links are no [connections](super::connection) of the shard. They have no account, no subscriptions and no place in
//! monitoring, and never stall a publisher: the service sees their backlog and holds back by itself, and a link whose
//! backlog passes [`BACKLOG_BYTES_MAX`] is closed. The two rules of order apply to them as to any socket. While the shard
//! waits for room in a ring they are neither read nor written, which also bounds what frames cause to be relayed.
//!
//! A connection that has had no frames for a second carries a keep-alive. A link on which one has been silent
//! for [`SILENT_TICKS_MAX`] seconds is closed: the peer is frozen or cut off.

mod link;

use tokio::sync::mpsc;

use self::link::{Connection, PeerLink};
use super::Shard;
use super::io::Io;
use super::service::hosted::ServiceHost;
use super::slots::ConnSlot;
use crate::base::server_id::ServerId;

/// Most bytes that a shard queues for one peer: twice the largest atomic batch.
const BACKLOG_BYTES_MAX: usize = 256 << 20;
/// The service gets a turn when a backlog of at least this size has shrunk.
const LONG_BACKLOG_BYTES: usize = 64 << 10;
/// Time between two looks for silent connections, nanoseconds.
const TICK: u64 = 1_000_000_000;
/// Ticks are counted, not time, so that a pause of this server is not taken for silence of the other.
const SILENT_TICKS_MAX: u8 = 4;
/// Reads of one connection in a turn.
const READS_PER_TURN: usize = 4;

/// One shard's part of a link whose handshakes are over.
#[derive(Debug)]
pub(crate) struct EstablishedLink {
    /// Tells the successive links to a peer apart.
    pub(crate) id: u64,
    pub(crate) peer: ServerId,
    /// For each connection, what was received behind its handshake.
    pub(crate) unread: Vec<Vec<u8>>,
    /// Takes the reason when the link ends here.
    pub(crate) ended: mpsc::Sender<&'static str>,
}

/// The links of one shard.
#[derive(Debug, Default)]
pub(crate) struct Peers {
    links: Vec<PeerLink>,
    backlogs: Vec<(ServerId, usize)>,
    tick_at: u64,
}

impl Peers {
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.links.is_empty()
    }

    /// Queues a frame, if there is a link to the peer.
    pub(super) fn send(&mut self, peer: ServerId, frame: &[u8]) {
        if let Some(link) = self.links.iter_mut().find(|link| link.peer == peer) {
            link.queue(frame);
        }
    }

    /// See [`Surroundings::backlogs`](super::service::Surroundings::backlogs).
    pub(super) fn backlogs(&mut self) -> &[(ServerId, usize)] {
        self.backlogs.clear();
        self.backlogs.extend(self.links.iter().map(|link| (link.peer, link.backlog())).filter(|(_, bytes)| *bytes > 0));
        &self.backlogs
    }

    /// A socket has become readable or writable.
    pub(super) fn wake(&mut self, slot: ConnSlot) {
        if let Some(connection) =
            self.links.iter_mut().flat_map(|link| &mut link.connections).find(|it| it.slot == slot)
        {
            connection.wake();
        }
    }

    /// Whether a turn would read or write something, unless the shard waits for room in a ring.
    pub(super) fn has_work(&self) -> bool {
        self.connections().any(Connection::has_work) || self.links.iter().any(|link| link.failure.is_some())
    }

    pub(super) fn deadline(&self) -> Option<u64> {
        (!self.is_empty()).then_some(self.tick_at)
    }

    /// Writes the frames of this turn, with one write for each peer. A link that fails is closed in the next turn: the
    /// rings are settled, and what the service does about it has to be in them before any output.
    pub(super) fn write<I: Io>(&mut self, io: &mut I, service: &mut ServiceHost) {
        let mut has_drained = false;
        for link in &mut self.links {
            let before = link.backlog();
            link.write(io);
            has_drained |= before >= LONG_BACKLOG_BYTES && link.backlog() < before;
        }
        if has_drained {
            service.wake();
        }
        // Peers need not wait for the logs to be closed before they elect other leaders.
        let is_stopping = service.is_stopping();
        for link in self.links.iter_mut().filter(|_| is_stopping) {
            link.failure = Some("Server Shutdown");
        }
    }

    fn connections(&self) -> impl Iterator<Item = &Connection> {
        self.links.iter().flat_map(|link| &link.connections)
    }
}

impl Shard {
    /// The slots that the connections of the next link get.
    pub(crate) fn next_link_slots(&self) -> impl Iterator<Item = ConnSlot> {
        (0..).map(ConnSlot::of_link).filter(|slot| self.peers.connections().all(|used| used.slot != *slot))
    }

    /// Takes over a link, in place of any other to the same peer.
    pub(crate) fn adopt_link<I: Io>(&mut self, io: &mut I, established: EstablishedLink) {
        let EstablishedLink { id, peer, unread, ended } = established;
        let connections = self.next_link_slots().zip(unread).map(|(slot, unread)| Connection::new(slot, unread));
        let link = PeerLink { id, peer, connections: connections.collect(), failure: None, ended };
        assert!(!link.connections.is_empty(), "a link has a connection for each shard");
        self.close_links(io, |old| (old.peer == peer).then_some("Replaced"));
        if self.peers.is_empty() {
            self.peers.tick_at = io.now() + TICK;
        }
        self.peers.links.push(link);
        self.call_service(io, |service, now, out| service.link_changed(now, peer, true, out));
    }

    /// Closes the link with this id, if it is still there.
    pub(crate) fn close_link<I: Io>(&mut self, io: &mut I, id: u64) {
        self.close_links(io, |link| (link.id == id).then_some("Closed"));
    }

    /// Before a service is installed: it has missed their first frames.
    pub(crate) fn close_all_links<I: Io>(&mut self, io: &mut I) {
        self.close_links(io, |_| Some("Replaced"));
    }

    /// Closes the links for which there is a reason, and tells the service.
    fn close_links<I: Io>(&mut self, io: &mut I, reason: impl Fn(&PeerLink) -> Option<&'static str>) {
        while let Some((at, reason)) = self.peers.links.iter().enumerate().find_map(|(at, it)| Some((at, reason(it)?)))
        {
            let link = self.peers.links.remove(at);
            let peer = link.peer;
            link.close(io, reason);
            self.call_service(io, |service, now, out| service.link_changed(now, peer, false, out));
        }
    }

    /// Hands the frames that have arrived to the service, and closes the links that have failed.
    pub(super) fn read_links<I: Io>(&mut self, io: &mut I) {
        for at in 0..self.peers.links.len() {
            for number in 0..self.peers.links[at].connections.len() {
                for _ in 0..READS_PER_TURN {
                    if self.router.siblings.is_spilled() || !self.peers.links[at].receive(io, number) {
                        break;
                    }
                    self.look_before_parsing(io);
                    self.give_frames(io, at, number);
                }
            }
        }
        if self.local.now >= self.peers.tick_at {
            self.peers.tick_at = self.local.now + TICK;
            self.peers.links.iter_mut().for_each(PeerLink::tick);
        }
        self.close_links(io, |link| link.failure);
    }

    fn give_frames<I: Io>(&mut self, io: &mut I, at: usize, number: usize) {
        // What waits for the service may be what the peer has acted on.
        self.attend_service(io);
        let link = &mut self.peers.links[at];
        let peer = link.peer;
        link.take_frames(number, |frame| self.service.call(|service, now, out| service.frame(now, peer, frame, out)));
        self.carry_out_calls(io);
    }
}

#[cfg(test)]
pub(crate) mod tests;
