//! The links between servers: connections that delay, hold and break, but neither reorder nor drop single frames.

use std::collections::VecDeque;

use super::{MS, SECOND, server_id};
use crate::base::clock::Time;
use crate::base::server_id::ServerId;
use crate::storage::replication::Transport;

/// A connection is closed when one of its directions has been held for so long.
const SILENCE_NS: i64 = 4 * SECOND;

/// What a server hears of another.
#[derive(Debug)]
pub(super) enum Signal {
    Up(u64),
    Down,
    Frame(Vec<u8>),
}

/// One direction of a link.
#[derive(Default)]
struct Wire {
    queue: VecDeque<(Time, Signal)>,
    bytes: usize,
    delay_max: i64,
    /// No frame arrives during this time.
    held: Option<(Time, Time)>,
    /// The connection that the sender takes to be open, and the one that is.
    believed: Option<u64>,
    connection: Option<u64>,
    /// No new connection is made before.
    retry_at: Time,
}

pub(super) struct Network {
    rng: fastrand::Rng,
    servers: usize,
    wires: Vec<Wire>,
    connections: u64,
}

/// The links of one server during a turn.
pub(super) struct Port<'a> {
    pub(super) network: &'a mut Network,
    pub(super) from: usize,
    pub(super) now: Time,
}

impl Wire {
    fn push(&mut self, at: Time, signal: Signal) {
        self.queue.push_back((self.queue.back().map_or(at, |(last, _)| at.max(*last)), signal));
    }

    fn next_arrival(&self) -> Option<Time> {
        let (at, signal) = self.queue.front()?;
        let held = self.held.filter(|_| matches!(signal, Signal::Frame(_)));
        Some(held.map_or(*at, |(_, until)| until.max(*at)))
    }
}

impl Network {
    pub(super) fn new(mut rng: fastrand::Rng, servers: usize) -> Self {
        let mut wire = |_| Wire { delay_max: [MS / 5, MS, MS, 30 * MS][rng.usize(..4)], ..Wire::default() };
        Self { wires: (0..servers * servers).map(&mut wire).collect(), rng, servers, connections: 0 }
    }

    fn wire(&mut self, from: usize, to: usize) -> &mut Wire {
        &mut self.wires[from * self.servers + to]
    }

    /// When something arrives at a server next.
    pub(super) fn next_arrival(&self, to: usize) -> Option<Time> {
        self.wires[to..].iter().step_by(self.servers).filter_map(Wire::next_arrival).min()
    }

    pub(super) fn receive(&mut self, now: Time, from: usize, to: usize) -> Option<Signal> {
        let wire = self.wire(from, to);
        wire.next_arrival().filter(|at| *at <= now)?;
        let (_, signal) = wire.queue.pop_front()?;
        match &signal {
            Signal::Up(connection) => self.wire(to, from).believed = Some(*connection),
            Signal::Down => self.wire(to, from).believed = None,
            Signal::Frame(frame) => wire.bytes -= frame.len(),
        }
        Some(signal)
    }

    /// Holds the frames of one direction.
    pub(super) fn hold(&mut self, now: Time, from: usize, to: usize, until: Time) {
        let wire = self.wire(from, to);
        let (since, before) = wire.held.filter(|(_, until)| *until > now).unwrap_or((now, now));
        wire.held = Some((since, until.max(before)));
    }

    /// Ends a connection. Some of the frames that are on their way arrive, and each end hears of it within `delay_max`.
    pub(super) fn close(&mut self, now: Time, one: usize, other: usize, delay_max: i64) {
        for (from, to) in [(one, other), (other, one)] {
            let (losses, delay, pause) = (self.rng.usize(..4), self.rng.i64(0..=delay_max), self.rng.i64(1..300));
            let wire = self.wire(from, to);
            if wire.connection.take().is_none() {
                return;
            }
            let is_held = wire.held.is_some_and(|(_, until)| until > now);
            for _ in 0..if is_held { usize::MAX } else { losses } {
                let Some((_, Signal::Frame(frame))) = wire.queue.back() else { break };
                wire.bytes -= frame.len();
                wire.queue.pop_back();
            }
            wire.push(now + delay, Signal::Down);
            wire.retry_at = now + pause * MS;
        }
    }

    /// A server's process has ended. The others hear of it within `delay_max`.
    pub(super) fn unplug(&mut self, now: Time, server: usize, delay_max: i64) {
        for other in 0..self.servers {
            self.close(now, server, other, delay_max);
            let inbound = self.wire(other, server);
            (inbound.queue, inbound.bytes) = Default::default();
            self.wire(server, other).believed = None;
        }
    }

    /// Closes the connections that have been silent, and opens those that can be.
    pub(super) fn tend(&mut self, now: Time, is_running: impl Fn(usize) -> bool) {
        for (one, other) in (0..self.servers).flat_map(|one| (0..one).map(move |other| (one, other))) {
            let directions = [(one, other), (other, one)];
            let held = directions.map(|(from, to)| self.wire(from, to).held.filter(|(_, until)| *until > now));
            if held.iter().flatten().any(|(since, _)| now - since >= SILENCE_NS) {
                self.close(now, one, other, 100 * MS);
            }
            let wire = self.wire(one, other);
            let is_due = wire.connection.is_none() && wire.retry_at <= now;
            if !is_due || held != [None; 2] || !is_running(one) || !is_running(other) {
                continue;
            }
            self.connections += 1;
            for (from, to) in directions {
                let (connection, delay) = (self.connections, self.rng.i64(0..MS));
                let wire = self.wire(from, to);
                wire.queue.iter_mut().for_each(|(at, _)| *at = now.min(*at));
                wire.connection = Some(connection);
                wire.push(now + delay, Signal::Up(connection));
            }
        }
    }

    pub(super) fn heal(&mut self) {
        self.wires.iter_mut().for_each(|wire| wire.held = None);
    }
}

impl Port<'_> {
    fn index_of(&self, to: ServerId) -> usize {
        (0..self.network.servers).find(|index| server_id(*index) == to).expect("frames go to servers that exist")
    }
}

impl Transport for Port<'_> {
    fn send(&mut self, to: ServerId, write: impl FnOnce(&mut Vec<u8>)) {
        let (to, share) = (self.index_of(to), self.network.rng.i64(1..=100));
        let mut frame = Vec::new();
        write(&mut frame);
        assert!((1..=crate::shard::service::FRAME_BYTES_MAX).contains(&frame.len()), "{} bytes", frame.len());
        let wire = self.network.wire(self.from, to);
        if wire.connection.is_some() && wire.connection == wire.believed {
            wire.bytes += frame.len();
            wire.push(self.now + wire.delay_max * share / 100 + 10 * frame.len() as i64, Signal::Frame(frame));
        }
    }

    fn backlog(&self, to: ServerId) -> usize {
        self.network.wires[self.from * self.network.servers + self.index_of(to)].bytes
    }
}
