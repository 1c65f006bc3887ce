//! Time, what is due when, and TCP connections that delay, stall and end.

use std::cmp::Reverse;
use std::collections::{BTreeSet, BinaryHeap, VecDeque};

use super::MS;
use crate::shard::io::Recv;
use crate::shard::slots::ConnSlot;

/// Something that is to happen. Servers, shards, logs and workers go by their indexes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Event {
    Turn { server: usize, shard: usize },
    Disk { server: usize, log: usize },
    Arrival(Socket),
    Topology,
    Worker(usize),
    Device(usize),
    Hand(usize),
    Publisher,
    Witness,
}

/// One end of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Socket(usize);

/// Who is woken when something arrives at a socket.
#[derive(Clone, Copy, Debug)]
pub(super) enum Owner {
    Shard { server: usize, shard: usize, slot: ConnSlot },
    Worker(usize),
    Device(usize),
    Hand(usize),
    Publisher,
    Nobody,
}

#[derive(Debug)]
struct End {
    owner: Owner,
    /// `None` for a client, which no partition cuts off.
    server: Option<usize>,
    /// What is on its way here, with the time of its arrival. No bytes stand for the end of the connection.
    in_flight: VecDeque<(u64, Vec<u8>)>,
    received: VecDeque<u8>,
    has_ended: bool,
    is_closed: bool,
    /// The longest time that bytes take to get here.
    latency: u64,
}

#[derive(Debug)]
pub(super) struct Network {
    pub(super) rng: fastrand::Rng,
    now: u64,
    /// Events of one time happen in the order in which they were planned.
    agenda: BinaryHeap<Reverse<(u64, u64, Event)>>,
    planned: u64,
    ends: Vec<End>,
    /// The servers that reach each other, and none of the rest.
    isolated: BTreeSet<usize>,
}

impl Socket {
    pub(super) fn other(self) -> Self {
        Self(self.0 ^ 1)
    }
}

impl Network {
    pub(super) fn new(rng: fastrand::Rng) -> Self {
        Self { rng, now: 0, agenda: BinaryHeap::new(), planned: 0, ends: Vec::new(), isolated: BTreeSet::new() }
    }

    /// Nanoseconds since the simulation began.
    pub(super) fn now(&self) -> u64 {
        self.now
    }

    /// A later time with each call, so that a history shows the order of all that clients do.
    pub(super) fn stamp(&mut self) -> u64 {
        self.now += 1;
        self.now
    }

    pub(super) fn plan(&mut self, at: u64, event: Event) {
        self.planned += 1;
        self.agenda.push(Reverse((at, self.planned, event)));
    }

    /// Goes to the next event, or to `until` if there is none by then.
    pub(super) fn advance(&mut self, until: u64) -> Option<(u64, Event)> {
        let Reverse((at, _, event)) = *self.agenda.peek().expect("the topology is always due again");
        self.now = self.now.max(at.min(until));
        (at <= until).then(|| self.agenda.pop().map(|_| (at, event)))?
    }

    /// A number that tells the next connection from all others.
    pub(super) fn next_connection(&self) -> u32 {
        self.ends.len() as u32
    }

    /// The first end of a new connection between two servers or, with `None`, a client.
    pub(super) fn connect(&mut self, servers: [Option<usize>; 2]) -> Socket {
        let latency = [MS / 10, MS / 10, MS / 10, MS, MS, 20 * MS][self.rng.usize(..6)];
        self.ends.extend(servers.map(|server| End {
            owner: Owner::Nobody,
            server,
            in_flight: VecDeque::new(),
            received: VecDeque::new(),
            has_ended: false,
            is_closed: false,
            latency,
        }));
        Socket(self.ends.len() - 2)
    }

    pub(super) fn set_owner(&mut self, socket: Socket, owner: Owner) {
        self.ends[socket.0].owner = owner;
    }

    pub(super) fn send(&mut self, from: Socket, bytes: Vec<u8>) {
        if !bytes.is_empty() {
            self.carry(from.other(), bytes, 0);
        }
    }

    /// The other end learns of it after `delay`, and what was sent before.
    pub(super) fn close(&mut self, socket: Socket, delay: u64) {
        let end = &mut self.ends[socket.0];
        if !std::mem::replace(&mut end.is_closed, true) {
            (end.owner, end.in_flight, end.received) = (Owner::Nobody, VecDeque::new(), VecDeque::new());
            self.carry(socket.other(), Vec::new(), delay);
        }
    }

    /// Ends a connection with all that is in flight.
    pub(super) fn reset(&mut self, socket: Socket) {
        for end in [socket, socket.other()] {
            self.ends[end.0].in_flight.clear();
            self.carry(end, Vec::new(), 0);
        }
    }

    fn carry(&mut self, to: Socket, bytes: Vec<u8>, delay: u64) {
        let end = &mut self.ends[to.0];
        if end.is_closed {
            return;
        }
        let at = self.now + delay + self.rng.u64(end.latency / 4..=end.latency);
        let at = end.in_flight.back().map_or(at, |(last, _)| at.max(*last));
        end.in_flight.push_back((at, bytes));
        self.plan(at, Event::Arrival(to));
    }

    /// Lets arrive what is due at a socket. Returns whom that concerns.
    pub(super) fn arrive(&mut self, socket: Socket) -> Owner {
        let servers = self.ends[socket.0].server.zip(self.ends[socket.other().0].server);
        if servers.is_some_and(|(one, other)| !self.is_reachable(one, other)) {
            return Owner::Nobody;
        }
        let end = &mut self.ends[socket.0];
        while end.in_flight.front().is_some_and(|(at, _)| *at <= self.now)
            && let Some((_, bytes)) = end.in_flight.pop_front()
        {
            end.has_ended |= bytes.is_empty();
            if !end.has_ended {
                end.received.extend(bytes);
            }
        }
        end.owner
    }

    pub(super) fn recv(&mut self, socket: Socket, buf: &mut [u8]) -> Recv {
        let End { received, has_ended, .. } = &mut self.ends[socket.0];
        match std::io::Read::read(received, buf).expect("memory can be read") {
            0 if *has_ended => Recv::End,
            0 => Recv::Nothing,
            bytes => Recv::Data { bytes, more: *has_ended || !received.is_empty() },
        }
    }

    pub(super) fn is_closed(&self, socket: Socket) -> bool {
        self.ends[socket.0].is_closed
    }

    pub(super) fn is_reachable(&self, one: usize, other: usize) -> bool {
        self.isolated.contains(&one) == self.isolated.contains(&other)
    }

    /// Cuts these servers off from the others, in place of those that were. TCP sends again what was held up.
    pub(super) fn isolate(&mut self, servers: &[usize]) {
        self.isolated = servers.iter().copied().collect();
        for end in 0..self.ends.len() {
            if !self.ends[end].in_flight.is_empty() {
                let at = self.now + self.rng.u64(..200 * MS);
                self.plan(at, Event::Arrival(Socket(end)));
            }
        }
    }
}
