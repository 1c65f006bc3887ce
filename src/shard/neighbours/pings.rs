//! PINGs that a service has asked for, to learn when a route has brought all that was sent before. An inbound gateway
//! and the connection to a hub count as routes: on all of them, other servers may get the same message.

use std::collections::VecDeque;

use super::Neighbours;
use super::forwarded_pulls::ForwardedPulls;
use super::handover::Role;
use crate::shard::io::Io;
use crate::shard::service::RouteEvent;
use crate::shard::service::intake::Note;
use crate::shard::slots::ConnSlot;
use crate::shard::{Local, Shard};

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
    /// The PONG comes behind all interest so far, and behind the PINGs that the service has asked for.
    pub(super) fn answer_ping<I: Io>(&mut self, io: &mut I, slot: ConnSlot) {
        self.attend_service(io);
        self.router.neighbours.tell(&mut self.local, &mut self.router.accounts);
        self.local.say(slot, b"PONG\r\n");
    }

    pub(super) fn take_pong<I: Io>(&mut self, io: &mut I, slot: ConnSlot) {
        match self.local.neighbour(slot).unanswered.pings.pop_front().flatten() {
            None => self.local.take_own_pong(io, slot),
            Some(number) => {
                self.local.report_route(slot, RouteEvent::Answered(number));
                // Other shards are to hear of it before the next message, which goes straight to them.
                self.attend_service(io);
            }
        }
        self.local.send_waiting_ping(slot);
    }
}

impl Local {
    fn send_waiting_ping(&mut self, slot: ConnSlot) {
        let Unanswered { pings, waiting } = &mut self.neighbour(slot).unanswered;
        if let Some(number) = waiting.take_if(|_| pings.len() < UNANSWERED_MAX) {
            pings.push_back(Some(number));
            self.say(slot, b"PING\r\n");
        }
    }

    /// Sends a PING that counts for the life of the connection.
    pub(super) fn send_own_ping(&mut self, slot: ConnSlot) {
        self.neighbour(slot).unanswered.pings.push_back(None);
        self.send_ping(slot);
    }

    pub(super) fn report_open_route(&mut self, slot: ConnSlot) {
        let is_hub = matches!(self.neighbour(slot).role(), Role::Leafnode(_));
        let hub_of = is_hub.then_some(self.conns[slot].account);
        self.report_route(slot, RouteEvent::Opened { hub_of });
    }

    /// Tells the service, if there is one and this is a route.
    pub(super) fn report_route(&mut self, slot: ConnSlot, event: RouteEvent) {
        if self.intake.has_service && brings_copies(self.neighbour(slot).role()) {
            self.intake.push_note(Note::Route { cid: self.conns[slot].cid, event });
        }
    }
}

impl Neighbours {
    /// See [`ShardControl::PingRoutes`](crate::shard::service::ShardControl::PingRoutes).
    pub(crate) fn ping_routes(&mut self, local: &mut Local, number: u64) {
        for slot in self.slots.clone().into_values() {
            let neighbour = local.neighbour(slot);
            if brings_copies(neighbour.role()) {
                neighbour.unanswered.waiting = Some(number);
                local.send_waiting_ping(slot);
            }
        }
    }

    /// For a service that comes later than they.
    pub(crate) fn report_open_routes(&mut self, local: &mut Local) {
        self.slots.clone().into_values().for_each(|slot| local.report_open_route(slot));
    }

    /// The next service numbers its PINGs from 1 again, and must not take a late PONG for the answer to one of them.
    pub(crate) fn forget_service(&mut self, local: &mut Local) {
        self.pulls = ForwardedPulls::default();
        for slot in self.slots.values() {
            let Unanswered { pings, waiting } = &mut local.neighbour(*slot).unanswered;
            pings.iter_mut().chain([waiting]).flatten().for_each(|number| *number = 0);
        }
    }
}
