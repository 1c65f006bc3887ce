//! The servers of a layout, and connections between them that are slow and get lost.

use std::net::SocketAddr;

use tokio::sync::mpsc;

use super::layout::{Ends, Layout};
use crate::shard::fake::{Rig, Socket, World, link_settings};
use crate::shard::neighbours::handover::{Established, Event, Instruction};
use crate::shard::slots::ConnSlot;
use crate::shard::snapshot::Want;
use crate::shard::{Next, Shard};
use crate::sim::scenarios::access::options;
use crate::wire::errors::CloseReason;

/// Passes between two rounds, nanoseconds.
const PAUSE: u64 = 3_000_000_000;

/// Where a connection ends.
#[derive(Clone, Copy, Debug)]
pub(super) struct Place {
    node: usize,
    shard: usize,
    slot: ConnSlot,
}

/// One end of a connection between servers.
enum End {
    /// Its server has not finished the handshake yet.
    Coming,
    Open(Place, u64, mpsc::Receiver<Event>),
    Closed,
}

struct Wire {
    planned: Ends,
    ends: [End; 2],
    /// Bytes on their way to each end.
    flight: [Vec<u8>; 2],
    /// Nothing arrives any more.
    is_cut: bool,
    /// It goes on once in so many times that it could.
    slowness: u32,
}

pub(super) struct Network {
    nodes: Vec<Rig>,
    wires: Vec<Wire>,
    clock: u64,
    rng: fastrand::Rng,
}

impl Network {
    pub(super) fn new(layout: &Layout, mut rng: fastrand::Rng) -> Self {
        let nodes = layout.nodes.iter().enumerate().map(|(number, node)| {
            let mut rig = Rig::named(&format!("N{number}"), &options(node.configuration()), node.shards, 2);
            rig.config.gateway = (!node.is_leafnode).then(|| node.cluster.as_str().into());
            for (shard, world) in &mut rig.shards {
                shard.reload(world, &rig.config);
            }
            rig
        });
        let wires = layout.connections.iter().map(|planned| Wire::new(planned.clone(), &mut rng)).collect();
        Self { nodes: nodes.collect(), wires, clock: 0, rng }
    }

    /// Lets a shard do something, at the time that all share.
    fn with<T>(&mut self, node: usize, shard: usize, act: impl FnOnce(&mut Shard, &mut World) -> T) -> T {
        let (shard, world) = &mut self.nodes[node].shards[shard];
        world.time = self.clock;
        let outcome = act(shard, world);
        self.clock = world.time;
        outcome
    }

    pub(super) fn socket(&mut self, place: Place) -> &mut Socket {
        self.nodes[place.node].shards[place.shard].1.socket(place.slot)
    }

    /// Gives some shard of a node a connection.
    fn open(&mut self, node: usize, take: impl FnOnce(&mut Shard, &mut World, SocketAddr) -> ConnSlot) -> Place {
        let shard = self.rng.usize(..self.nodes[node].shards.len());
        let slot = self.with(node, shard, |shard, world| {
            world.open(shard.next_slot());
            take(shard, world, SocketAddr::from(([127, 0, 0, 1], 1)))
        });
        Place { node, shard, slot }
    }

    pub(super) fn connect_client(&mut self, node: usize) -> Place {
        self.open(node, Shard::accept)
    }

    /// `true` if the shard had something to do.
    fn turn(&mut self, node: usize, shard: usize) -> bool {
        let next = self.with(node, shard, |shard, world| {
            let mut woken = world.readable();
            shard.turn(world, &mut woken)
        });
        !matches!(next, Next::Sleep { worked: false, .. })
    }

    /// Some shard takes a turn, and some connection may carry something.
    pub(super) fn step(&mut self) {
        let node = self.rng.usize(..self.nodes.len());
        let shard = self.rng.usize(..self.nodes[node].shards.len());
        self.turn(node, shard);
        if let Some(wire) = self.rng.choice(0..self.wires.len())
            && self.rng.u32(..self.wires[wire].slowness) == 0
        {
            let (side, bytes_max) = (self.rng.usize(..2), 1 << self.rng.u32(..14));
            self.carry(wire, side, bytes_max);
        }
    }

    /// Some connection gets lost. One end may close it as a duplicate, before or after it has taken it.
    pub(super) fn strike(&mut self) {
        let Some(number) = self.rng.choice(0..self.wires.len()) else { return };
        self.wires[number].is_cut = true;
        match &mut self.wires[number].ends[self.rng.usize(..2)] {
            end @ End::Coming => *end = End::Closed,
            &mut End::Open(Place { node, shard, .. }, id, _) if self.rng.bool() => {
                let close = Instruction::Close(CloseReason::DuplicateLeafnode);
                self.with(node, shard, |shard, world| shard.instruct(world, id, close));
            }
            End::Open(..) | End::Closed => {}
        }
    }

    /// Lets the next thing happen at one end of a connection. `false` if there is nothing.
    fn carry(&mut self, number: usize, side: usize, bytes_max: usize) -> bool {
        let wire = &mut self.wires[number];
        let arriving = wire.flight[side].len().min(bytes_max);
        let arrived: Vec<u8> = wire.flight[side].drain(..arriving).filter(|_| !wire.is_cut).collect();
        match &mut wire.ends[side] {
            End::Coming => self.wires[number].ends[side] = self.adopt(number, side, arrived),
            End::Open(place, _, events) => {
                if let Ok(event) = events.try_recv() {
                    assert!(wire.is_cut && matches!(event, Event::Closed(_)), "{event:?} at {:?}", wire.planned);
                    wire.ends[side] = End::Closed;
                    return true;
                }
                let (place, is_cut) = (*place, wire.is_cut);
                let socket = self.socket(place);
                socket.has_ended = is_cut;
                socket.input.extend(arrived);
                let sent = std::mem::take(&mut socket.output);
                self.wires[number].flight[1 - side].extend(&sent);
                return arriving + sent.len() > 0 || is_cut;
            }
            End::Closed => {
                if let End::Closed = wire.ends[1 - side] {
                    *wire = Wire::new(wire.planned.clone(), &mut self.rng);
                }
            }
        }
        true
    }

    fn adopt(&mut self, number: usize, side: usize, unread: Vec<u8>) -> End {
        let planned = &self.wires[number].planned;
        let ((node, role), name) = (planned[side].clone(), format!("N{}", planned[1 - side].0));
        let settings = link_settings(&name, role, side == 0);
        let (id, (events, heard)) = (self.nodes[node].shared.next_id(), mpsc::channel(4));
        let place = self.open(node, |shard, world, peer| {
            shard.adopt_neighbour(
                world,
                Established { id, peer, tls: None, settings, unread, awaits_pong: false, events },
            )
        });
        End::Open(place, id, heard)
    }

    /// Goes on until all connections are there and nothing happens any more, with the `clients` neither.
    pub(super) fn come_to_rest(&mut self, mut clients: impl FnMut(&mut Self) -> bool) {
        // What waits for room in a ring leaves in a turn that has nothing else to do.
        let mut idle_passes = 0;
        for _ in 0..1000 {
            let mut is_busy = clients(self);
            for node in 0..self.nodes.len() {
                for shard in 0..self.nodes[node].shards.len() {
                    is_busy |= self.turn(node, shard);
                }
            }
            for end in 0..2 * self.wires.len() {
                is_busy |= self.carry(end / 2, end % 2, usize::MAX);
            }
            idle_passes = if is_busy { 0 } else { idle_passes + 1 };
            if idle_passes == 3 {
                self.clock += PAUSE;
                return;
            }
        }
        panic!("the servers never come to rest");
    }

    /// All subjects that any server knows another one to want.
    pub(super) fn interest(&self) -> Vec<String> {
        let want = Want { neighbour_subscriptions: true, ..Want::default() };
        let shards = self.nodes.iter().flat_map(|node| &node.shards);
        let accounts = shards.flat_map(|(shard, _)| shard.neighbour_snapshots(&want)).flat_map(|of| of.interest);
        accounts.flat_map(|account| account.subscriptions).map(|sub| sub.subject).collect()
    }
}

impl Wire {
    fn new(planned: Ends, rng: &mut fastrand::Rng) -> Self {
        let slowness = [1, 1, 3, 30][rng.usize(..4)];
        Self { planned, ends: [End::Coming, End::Coming], flight: Default::default(), is_cut: false, slowness }
    }
}
