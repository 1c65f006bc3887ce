//! Shards that all run on the thread of a test, with sockets that are buffers.

use std::io::IoSlice;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc;

use super::io::{Io, Recv, Sent};
use super::links::siblings;
use super::neighbours::handover::{Established, Event, LeafSettings, LinkSettings, Role};
use super::slots::ConnSlot;
use super::{Config, Next, ServerState, Shard};
use crate::auth::{AccessTable, AccountNo, Check};
use crate::base::clock::Time;
use crate::config::Options;
use crate::storage::log::{Answer, LogId, Request, RequestId};
use crate::wire::info::{ServerInfo, TlsNotice};

/// Nanoseconds from the zero of the shards' clock to that of the calendar.
pub(super) const EPOCH: Time = 1_700_000_000_000_000_000;
const NEVER: Duration = Duration::from_secs(1 << 20);

/// The settings of a link to the server `name` that is never pinged and never times out.
pub(crate) fn link_settings(name: &str, role: Role, has_dialled: bool) -> LinkSettings {
    LinkSettings {
        server_id: name.to_owned(),
        server_name: name.to_owned(),
        role,
        has_dialled,
        is_configured: true,
        headers: true,
        traces: true,
        takes_request_ids: true,
        imports: Vec::new(),
        exports: Vec::new(),
        compression: "off",
        ping_interval: NEVER,
        ping_max: 2,
        write_deadline: NEVER,
        retries_writes: true,
    }
}

/// The sockets of one shard by slot, its clocks, its files, and what it wants to have decided.
pub(crate) struct World {
    pub(crate) time: u64,
    /// What the calendar is ahead of `time`.
    pub(super) ahead: Time,
    pub(super) sockets: Vec<Socket>,
    /// Those of replication links.
    links: Vec<Socket>,
    pub(super) undecided: Vec<(ConnSlot, u64, Check)>,
    pub(super) requests: Vec<(LogId, RequestId)>,
    pub(super) answers: Vec<Answer>,
    /// Called when the shard rings another one.
    pub(super) on_ring: Box<dyn FnMut(u16)>,
}

#[derive(Default)]
pub(crate) struct Socket {
    pub(crate) input: Vec<u8>,
    pub(crate) output: Vec<u8>,
    /// Nothing comes behind the input.
    pub(crate) has_ended: bool,
    pub(super) is_closed: bool,
    /// Bytes of output that it still takes; `None` for any number.
    pub(super) room: Option<usize>,
}

impl World {
    fn new() -> Self {
        Self {
            time: 0,
            ahead: EPOCH,
            sockets: Vec::new(),
            links: Vec::new(),
            undecided: Vec::new(),
            requests: Vec::new(),
            answers: Vec::new(),
            on_ring: Box::new(|_| panic!("no shard sleeps")),
        }
    }

    /// Puts a new socket into a slot.
    pub(crate) fn open(&mut self, slot: ConnSlot) {
        let sockets = self.table(slot);
        sockets.resize_with(sockets.len().max(slot.number() + 1), Socket::default);
        *self.socket(slot) = Socket::default();
    }

    /// The sockets that a poller would name.
    pub(crate) fn readable(&self) -> Vec<ConnSlot> {
        let open = (0..).map(ConnSlot).zip(&self.sockets).filter(|(_, socket)| !socket.is_closed);
        open.filter(|(_, socket)| socket.has_ended || !socket.input.is_empty()).map(|(slot, _)| slot).collect()
    }

    pub(crate) fn socket(&mut self, slot: ConnSlot) -> &mut Socket {
        &mut self.table(slot)[slot.number()]
    }

    fn table(&mut self, slot: ConnSlot) -> &mut Vec<Socket> {
        if slot.is_of_link() { &mut self.links } else { &mut self.sockets }
    }
}

impl Io for World {
    fn now(&mut self) -> u64 {
        self.time += 1_000;
        self.time
    }

    fn calendar(&mut self) -> Time {
        self.ahead + self.time as Time
    }

    fn recv(&mut self, conn: ConnSlot, buf: &mut [u8]) -> Recv {
        let Socket { input, has_ended, .. } = self.socket(conn);
        if input.is_empty() {
            return if *has_ended { Recv::End } else { Recv::Nothing };
        }
        let bytes = input.len().min(buf.len());
        buf[..bytes].copy_from_slice(&input[..bytes]);
        input.drain(..bytes);
        Recv::Data { bytes, more: !input.is_empty() }
    }

    fn send(&mut self, conn: ConnSlot, bufs: &[IoSlice<'_>]) -> Sent {
        let Socket { output, room, .. } = self.socket(conn);
        let before = output.len();
        for buf in bufs {
            let taken = buf.len().min(room.unwrap_or(usize::MAX));
            output.extend_from_slice(&buf[..taken]);
            *room = room.map(|room| room - taken);
        }
        Sent::Bytes(output.len() - before)
    }

    fn close(&mut self, conn: ConnSlot) {
        self.socket(conn).is_closed = true;
    }

    fn decide(&mut self, conn: ConnSlot, cid: u64, check: Check) {
        self.undecided.push((conn, cid, check));
    }

    fn ring(&mut self, shard: u16) {
        (self.on_ring)(shard);
    }

    fn file(&mut self, log: LogId, request: Request) {
        self.requests.push((log, request.id()));
    }

    fn file_answers(&mut self, answers: &mut Vec<Answer>) {
        answers.append(&mut self.answers);
    }
}

/// A connection: shard and slot.
pub(super) type Place = (usize, ConnSlot);

pub(crate) struct Rig {
    pub(crate) shards: Vec<(Shard, World)>,
    pub(crate) config: Config,
    pub(crate) shared: Arc<ServerState>,
}

impl Rig {
    pub(super) fn new(options: &Options, shards: usize, ring_slots: usize) -> Self {
        Self::named("N", options, shards, ring_slots)
    }

    pub(crate) fn named(name: &str, options: &Options, shards: usize, ring_slots: usize) -> Self {
        let info = ServerInfo {
            server_id: name.into(),
            server_name: name.into(),
            host: "127.0.0.1".into(),
            port: 4222,
            tls: TlsNotice::default(),
            headers: true,
            jetstream: false,
            domain: None,
        };
        let config = Config {
            closed_records: 10,
            ping_interval: 1 << 60,
            write_deadline: 1 << 60,
            auth_timeout: 1 << 60,
            ..Config::new(options, shards, Arc::new(AccessTable::new(options)), Arc::new(info))
        };
        let shared = Arc::new(ServerState::new(shards));
        let links = siblings::mesh(shards, ring_slots, 1 << 20).into_iter();
        let shard = |links| (Shard::new(config.clone(), shared.clone(), links, 0, 7), World::new());
        Self { shards: links.map(shard).collect(), config, shared }
    }

    /// Connects a client that sends `hello` first.
    pub(super) fn connect(&mut self, shard: usize, hello: &str) -> Place {
        let (core, world) = &mut self.shards[shard];
        world.open(core.next_slot());
        let slot = core.accept(world, SocketAddr::from(([127, 0, 0, 1], 1)));
        core.turn(world, &mut Vec::new());
        world.socket(slot).output.clear();
        self.send((shard, slot), hello);
        (shard, slot)
    }

    /// Connects another server.
    pub(crate) fn adopt(&mut self, index: usize, name: &str, role: Role) -> (Place, mpsc::Receiver<Event>) {
        let settings = link_settings(name, role, index == 0);
        let (id, (sender, events)) = (self.shared.next_id(), mpsc::channel(64));
        let peer = SocketAddr::from(([127, 0, 0, 1], 1));
        let (shard, world) = &mut self.shards[index];
        world.open(shard.next_slot());
        let established =
            Established { id, peer, tls: None, settings, unread: Vec::new(), awaits_pong: false, events: sender };
        ((index, shard.adopt_neighbour(world, established)), events)
    }

    /// Gives a client's bytes to its shard, which takes one turn.
    pub(super) fn give(&mut self, (shard, slot): Place, text: &str) -> Next {
        let (core, world) = &mut self.shards[shard];
        world.socket(slot).input.extend_from_slice(text.as_bytes());
        core.turn(world, &mut vec![slot])
    }

    pub(super) fn send(&mut self, place: Place, text: &str) {
        self.give(place, text);
        self.settle();
    }

    pub(super) fn turn(&mut self, shard: usize) -> Next {
        let (core, world) = &mut self.shards[shard];
        core.turn(world, &mut Vec::new())
    }

    /// Takes turns until there is nothing left to do.
    pub(super) fn settle(&mut self) {
        let is_done = |next| matches!(next, Next::Sleep { worked: false, .. });
        for _ in 0..1000 {
            if (0..self.shards.len()).filter(|shard| !is_done(self.turn(*shard))).count() == 0 {
                return;
            }
        }
        panic!("there is always something left to do");
    }

    /// What a client has been sent since the last look.
    pub(super) fn heard(&mut self, (shard, slot): Place) -> String {
        let output = std::mem::take(&mut self.shards[shard].1.socket(slot).output);
        String::from_utf8(output).expect("text")
    }
}

pub(crate) fn leaf_role(account: AccountNo, cluster: &str, is_spoke: bool) -> Role {
    Role::Leafnode(LeafSettings {
        version: String::new(),
        account,
        cluster: cluster.to_owned(),
        is_spoke,
        is_isolated: false,
        shares_jetstream: false,
        request_path: None,
        user: Default::default(),
        max_payload: None,
        max_subscriptions: None,
    })
}
