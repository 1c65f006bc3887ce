//! PINGs that a service has asked for, to learn when a route has brought all that was sent before. An inbound gateway
//! and the connection to a hub count as routes: on all of them, other servers may get the same message.

use std::collections::VecDeque;

use super::handover::Role;
use crate::shard::Shard;
use crate::shard::io::Io;
use crate::shard::service::RouteEvent;
use crate::shard::slots::ConnSlot;

/// While so many PINGs are unanswered, the next one of a service waits.
const UNANSWERED_MAX: usize = 1024;

/// PONGs are all alike, and come in the order of their PINGs.
#[derive(Debug)]
pub(super) struct Unanswered {
    /// Each with the service's number, unless it is the connection's own.
    pings: VecDeque<Option<u64>>,
    /// The number of the one that waits.
    waiting: Option<u64>,
}

impl Unanswered {
    /// The PONG of a handshake may come behind the first interest.
    pub(super) fn new(awaits_pong: bool) -> Self {
        Self { pings: awaits_pong.then_some(None).into_iter().collect(), waiting: None }
    }
}

fn brings_copies(role: &Role) -> bool {
    match role {
        Role::Route(_) | Role::InboundGateway { .. } => true,
        Role::Leafnode(leaf) => leaf.is_spoke,
        Role::OutboundGateway { .. } => false,
    }
}

impl Shard {
    /// See [`Outbox::ping_routes`](crate::shard::service::Outbox::ping_routes).
    pub(crate) fn ping_routes(&mut self, number: u64) {
        for slot in self.neighbours.slots.clone().into_values() {
            let neighbour = self.local.neighbour(slot);
            if brings_copies(neighbour.role()) {
                neighbour.unanswered.waiting = Some(number);
                self.send_waiting_ping(slot);
            }
        }
    }

    fn send_waiting_ping(&mut self, slot: ConnSlot) {
        let Unanswered { pings, waiting } = &mut self.local.neighbour(slot).unanswered;
        if let Some(number) = waiting.take_if(|_| pings.len() < UNANSWERED_MAX) {
            pings.push_back(Some(number));
            self.say(slot, b"PING\r\n");
        }
    }

    /// Sends a PING that counts for the life of the connection.
    pub(super) fn send_own_ping(&mut self, slot: ConnSlot) {
        self.local.neighbour(slot).unanswered.pings.push_back(None);
        self.send_ping(slot);
    }

    /// The PONG comes behind all interest so far, and behind the PINGs that the service has asked for.
    pub(super) fn answer_ping<I: Io>(&mut self, io: &mut I, slot: ConnSlot) {
        self.attend_service(io);
        self.tell_neighbours();
        self.say(slot, b"PONG\r\n");
    }

    pub(super) fn take_pong<I: Io>(&mut self, io: &mut I, slot: ConnSlot) {
        match self.local.neighbour(slot).unanswered.pings.pop_front().flatten() {
            None => self.take_own_pong(io, slot),
            Some(number) => {
                self.report_route(slot, RouteEvent::Answered(number));
                // Other shards are to hear of it before the next message, which goes straight to them.
                self.attend_service(io);
            }
        }
        self.send_waiting_ping(slot);
    }

    /// Tells the service, if there is one and this is a route.
    pub(super) fn report_route(&mut self, slot: ConnSlot, event: RouteEvent) {
        if self.local.hosts_service && brings_copies(self.local.neighbour(slot).role()) {
            self.local.intake.push_route(self.local.conns[slot].cid, event);
        }
    }
}
