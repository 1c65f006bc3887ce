//! The connections of a replication link, carried by messages of the system account.
//!
//! To the shards each connection is a socket, whose other end is here. Messages are lost when a leafnode reconnects, so
//! packets are numbered, and a gap ends the link as a broken connection would.

use std::cell::Cell;
use std::io;
use std::os::fd::OwnedFd;
use std::rc::Rc;

use prost::Message as _;
use tokio::io::AsyncWriteExt;
use tokio::net::UnixStream;
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::{Semaphore, mpsc};
use tokio::task::JoinSet;

use crate::io::net::sockets::Carrier;
use crate::shard::system::PACKET_BYTES_MAX;
use crate::topology::node::Node;
use crate::topology::transport::Finished;

/// Bytes on their way in one direction. Keep-alives wait behind them, so a line has to carry that within a few seconds.
const WINDOW_BYTES: usize = 256 << 10;
/// What a packet takes beside its data, at most.
const OVERHEAD_BYTES: usize = 64;

#[derive(prost::Message)]
pub(super) struct Packet {
    /// Random; 0 outside of a tunnel.
    #[prost(fixed64, tag = "1")]
    pub(super) tunnel: u64,
    #[prost(uint64, tag = "2")]
    seq: u64,
    #[prost(uint32, tag = "3")]
    connection: u32,
    /// `None` ends the tunnel.
    #[prost(oneof = "Body", tags = "4, 5, 6, 7, 8, 9")]
    pub(super) body: Option<Body>,
}

/// The first three have an [`Introduction`](super::Introduction).
#[derive(prost::Oneof)]
pub(super) enum Body {
    #[prost(bytes, tag = "4")]
    Announce(Vec<u8>),
    #[prost(bytes, tag = "5")]
    Invite(Vec<u8>),
    #[prost(bytes, tag = "6")]
    Open(Vec<u8>),
    #[prost(bytes, tag = "7")]
    Data(Vec<u8>),
    /// So many bytes of the window are free again.
    #[prost(uint32, tag = "8")]
    Credit(u32),
    /// Another server has this name, which the edge has announced as its own.
    #[prost(string, tag = "9")]
    NameTaken(String),
}

impl Packet {
    pub(super) fn new(tunnel: u64, body: Option<Body>) -> Self {
        Self { tunnel, body, ..Self::default() }
    }

    pub(super) fn send(&self, node: &Node, to: &str) {
        node.publish(&super::subject_of(to), &self.encode_to_vec());
    }
}

/// One end. Dropping it closes the sockets, and tells the other end.
pub(super) struct Tunnel {
    shared: Rc<Shared>,
    next_seq: u64,
    /// Bounded by the window.
    incoming: mpsc::UnboundedSender<(u32, Vec<u8>)>,
    _tasks: JoinSet<Option<()>>,
}

struct Shared {
    node: Rc<Node>,
    id: u64,
    /// The id of the other server.
    peer: String,
    next_seq: Cell<u64>,
    window: Semaphore,
    /// What the other end has used of its window.
    uncredited: Cell<usize>,
}

impl Tunnel {
    /// Also returns the sockets for the shards.
    pub(super) fn new(
        node: Rc<Node>,
        (id, peer): (u64, String),
        connections: usize,
        max_payload: usize,
    ) -> io::Result<(Self, Vec<Finished>)> {
        let window = Semaphore::new(WINDOW_BYTES);
        let shared = Rc::new(Shared { node, id, peer, next_seq: Cell::new(0), window, uncredited: Cell::new(0) });
        let data_bytes_max = max_payload.clamp(2 * OVERHEAD_BYTES, PACKET_BYTES_MAX) - OVERHEAD_BYTES;
        let (mut tasks, mut writers, mut sockets) = (JoinSet::new(), Vec::new(), Vec::new());
        for connection in (0..).take(connections) {
            let (ours, theirs) = UnixStream::pair()?;
            // A shard only reads and writes the descriptor.
            let link = Carrier::Plain(OwnedFd::from(theirs.into_std()?).into());
            sockets.push(Finished { link, unread: Vec::new() });
            let (reader, writer) = ours.into_split();
            tasks.spawn_local(shared.clone().read(connection, reader, data_bytes_max));
            writers.push(writer);
        }
        let (incoming, queue) = mpsc::unbounded_channel();
        tasks.spawn_local(shared.clone().write(writers, queue));
        Ok((Self { shared, next_seq: 0, incoming, _tasks: tasks }, sockets))
    }

    /// Returns whether the tunnel goes on.
    pub(super) fn receive(&mut self, packet: Packet) -> bool {
        let Shared { window, uncredited, .. } = &*self.shared;
        if packet.seq != self.next_seq {
            return false;
        }
        self.next_seq += 1;
        match packet.body {
            Some(Body::Data(data)) => {
                uncredited.update(|bytes| bytes + OVERHEAD_BYTES + data.len());
                uncredited.get() <= WINDOW_BYTES && self.incoming.send((packet.connection, data)).is_ok()
            }
            Some(Body::Credit(bytes)) if window.available_permits() + bytes as usize <= WINDOW_BYTES => {
                window.add_permits(bytes as usize);
                true
            }
            _ => false,
        }
    }
}

impl Drop for Tunnel {
    fn drop(&mut self) {
        self.shared.send(0, None);
    }
}

impl Shared {
    fn send(&self, connection: u32, body: Option<Body>) {
        let seq = self.next_seq.replace(self.next_seq.get() + 1);
        Packet { tunnel: self.id, seq, connection, body }.send(&self.node, &self.peer);
    }

    /// Sends what a shard writes, until it closes the socket.
    async fn read(self: Rc<Self>, connection: u32, socket: OwnedReadHalf, bytes_max: usize) -> Option<()> {
        loop {
            socket.readable().await.ok()?;
            let mut data = Vec::with_capacity(bytes_max);
            match socket.try_read_buf(&mut data) {
                Ok(1..) => self.window.acquire_many((OVERHEAD_BYTES + data.len()) as u32).await.ok()?.forget(),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => continue,
                _ => return None,
            }
            self.send(connection, Some(Body::Data(data)));
        }
    }

    /// Gives the shards what has come.
    async fn write(
        self: Rc<Self>,
        mut sockets: Vec<OwnedWriteHalf>,
        mut queue: mpsc::UnboundedReceiver<(u32, Vec<u8>)>,
    ) -> Option<()> {
        let mut written = 0;
        loop {
            let (connection, data) = queue.recv().await?;
            sockets.get_mut(connection as usize)?.write_all(&data).await.ok()?;
            written += OVERHEAD_BYTES + data.len();
            if written >= PACKET_BYTES_MAX {
                self.uncredited.update(|bytes| bytes - written);
                self.send(0, Some(Body::Credit(std::mem::take(&mut written) as u32)));
            }
        }
    }
}
