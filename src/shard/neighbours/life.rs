//! A connection to another server, from its adoption to its end.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::descriptor::{Address, NeighbourDescriptor};
use super::filter::Filter;
use super::handover::{Established, Event, Instruction, LinkSettings, Role};
use super::{Neighbour, dialect};
use crate::auth::AccountNo;
use crate::shard::connection::conn::{ClientOptions, Conn, Stage};
use crate::shard::connection::timers::Timer;
use crate::shard::io::Io;
use crate::shard::rules::{Rule, broken};
use crate::shard::service::RouteEvent;
use crate::shard::slots::ConnSlot;
use crate::shard::snapshot::{NeighbourSnapshot, Want};
use crate::shard::{Local, Router, Shard, nanos};
use crate::wire::errors::CloseReason;

/// First ping, nanoseconds; random up to a fifth more.
const FIRST_PING: u64 = 1_000_000_000;
/// How long a server that leaves waits for word that its last messages have arrived, nanoseconds.
const FAREWELL_TIME: u64 = 2_000_000_000;

impl Shard {
    /// Takes over a connection to another server.
    pub(crate) fn adopt_neighbour<I: Io>(&mut self, io: &mut I, established: Established) -> ConnSlot {
        let Established { id, peer, tls, settings, unread, awaits_pong, events } = established;
        self.local.now = io.now();
        self.look(io);
        let mut conn = Conn::new(id, peer, Stage::Open, self.local.now);
        conn.socket.tls = tls;
        conn.options = ClientOptions { verbose: false, pedantic: false, headers: settings.headers, ..conn.options };
        if let Role::Leafnode(leaf) = &settings.role {
            conn.account = leaf.account;
        }
        let is_known = self.config.access.accounts().get(conn.account).is_some();
        let first_ping = FIRST_PING.min(nanos(settings.ping_interval));
        let descriptor = NeighbourDescriptor::new(self.id(), Address::new(id, self.next_slot()), settings);
        conn.neighbour = Some(Box::new(Neighbour::new(descriptor, awaits_pong, events)));
        let slot = self.local.conns.insert(conn);
        if !is_known {
            // It was let in by a configuration that this shard is yet to get, and will come again.
            self.local.conns[slot].account = AccountNo::DEFAULT;
            self.close(slot, CloseReason::UserGone);
            return slot;
        }
        self.router.neighbours.slots.insert(id, slot);
        let descriptor = self.local.neighbour(slot).descriptor.clone();
        self.local.shared.directory.put(&descriptor);
        self.router.neighbours.choose_journals(&self.local, &mut self.router.accounts);
        self.router.neighbours.join_audiences(&mut self.local, &mut self.router.accounts, None, slot, None);
        self.router.attach_interest(self.local.neighbour(slot));
        self.router.advise_connection(&self.local, slot, None);
        let at = self.local.now + first_ping + self.router.rng.u64(..=first_ping / 5);
        self.local.due.timers.set(at, (slot, id, Timer::Ping));
        self.local.report_open_route(slot);
        self.attend_service(io);
        let used = self.run_neighbour(io, slot, &unread);
        self.reader.keep(&mut self.local, slot, &unread, used);
        self.local.make_ready(slot);
        slot
    }

    /// Does something with the connection of this id, if it is still there.
    pub(crate) fn instruct<I: Io>(&mut self, io: &mut I, id: u64, instruction: Instruction) {
        let Some(&slot) = self.router.neighbours.slots.get(&id) else { return };
        self.local.now = io.now();
        match instruction {
            Instruction::Say(text) => self.local.say(slot, &text),
            Instruction::Renew(settings) => self.router.renew_settings(&mut self.local, slot, *settings),
            // Its next connection waits for this one, so the order holds.
            Instruction::Close(CloseReason::DuplicateLeafnode) if self.local.conns[slot].inflow.has_paused_input() => {
                self.local.conns[slot].inflow.end_when_caught_up()
            }
            Instruction::Close(reason) => self.close(slot, reason),
        }
    }

    /// Tells whoever has made the connection.
    pub(super) fn report(&mut self, slot: ConnSlot, event: Event) {
        let events = self.local.neighbour(slot).events.as_ref();
        if let Some(Err(tokio::sync::mpsc::error::TrySendError::Full(_))) = events.map(|events| events.try_send(event))
        {
            tracing::error!(
                "{} - Too many INFO and -ERR lines at once; the connection is closed; check that server's log",
                self.local.conns[slot].label()
            );
            self.close(slot, CloseReason::ParseError);
        }
    }

    /// Servers are pinged whether or not they speak: a connection may be lost in one direction only.
    pub(crate) fn ping_neighbour(&mut self, slot: ConnSlot) {
        let settings = self.local.neighbour(slot).descriptor.settings.clone();
        let conn = &self.local.conns[slot];
        // The answers of a paused leafnode wait behind its messages.
        let is_read = !conn.inflow.has_paused_input();
        if is_read && conn.pings.outstanding >= settings.ping_max.max(1) {
            self.local.counters.stale_connections += 1;
            return self.close(slot, CloseReason::StaleConnection);
        }
        let at = self.local.now + nanos(settings.ping_interval);
        self.local.due.timers.set_coarse(self.local.now, at, (slot, conn.cid, Timer::Ping));
        if is_read {
            self.local.send_own_ping(slot);
        }
    }

    /// Closes the connections to those servers that have confirmed all messages, by answering a ping behind them. Gives
    /// the number of the others. To be repeated by a server that has no clients any more.
    pub(crate) fn leave_neighbours<I: Io>(&mut self, io: &mut I) -> usize {
        self.local.now = io.now();
        self.look(io);
        for slot in self.router.neighbours.slots.clone().into_values() {
            let conn = &self.local.conns[slot];
            let (sent, is_answered, is_written) =
                (conn.traffic.flow.out_msgs, conn.pings.outstanding == 0, conn.out.pending() == 0);
            let (now, farewell) = (self.local.now, &mut self.local.neighbour(slot).farewell);
            let (asked, since) = *farewell.get_or_insert((0, now));
            let is_late = is_written && now >= since + FAREWELL_TIME;
            if sent == 0 || is_answered && asked == sent || is_late {
                self.close(slot, CloseReason::ServerShutdown);
            } else if is_answered {
                *farewell = Some((sent, since));
                self.local.send_own_ping(slot);
            }
        }
        self.router.neighbours.slots.len()
    }

    /// What monitoring shows.
    pub(crate) fn neighbour_snapshots(&self, want: &Want) -> Vec<NeighbourSnapshot> {
        let snapshots = self.router.neighbours.slots.values().filter_map(|slot| {
            let neighbour = self.local.conns[*slot].neighbour.as_deref()?;
            let mut settings = neighbour.descriptor.settings.clone();
            if let Some(mode) = neighbour.compression.filter(|mode| *mode != settings.compression) {
                Arc::make_mut(&mut settings).compression = mode;
            }
            Some(NeighbourSnapshot {
                settings,
                interest: neighbour.heard.snapshots(want.neighbour_subscriptions),
                connection: self.router.conn_snapshot(&self.local, *slot, &Want::default()),
            })
        });
        snapshots.collect()
    }
}

impl Router {
    fn renew_settings(&mut self, local: &mut Local, slot: ConnSlot, settings: LinkSettings) {
        self.neighbours.tell(local, &mut self.accounts);
        self.detach_interest(local.neighbour(slot));
        let neighbour = local.neighbour(slot);
        neighbour.heard.forget_moved(&neighbour.descriptor.settings.role, &settings.role);
        let imports_before = std::mem::replace(&mut neighbour.imports, Filter::new(&settings.imports));
        neighbour.dialect = dialect(&settings.role);
        let NeighbourDescriptor { shard, address, rtt, .. } = &*neighbour.descriptor;
        neighbour.descriptor = Arc::new(NeighbourDescriptor {
            rtt: rtt.load(Ordering::Relaxed).into(),
            ..NeighbourDescriptor::new(*shard, *address, settings)
        });
        let descriptor = neighbour.descriptor.clone();
        local.shared.directory.put(&descriptor);
        self.attach_interest(local.neighbour(slot));
        self.neighbours.join_audiences(local, &mut self.accounts, None, slot, Some(&imports_before));
    }

    /// Another configuration is in force, with other accounts, imports and mappings perhaps.
    pub(crate) fn reload_neighbours(&mut self, local: &mut Local, changed: &[AccountNo]) {
        self.neighbours.choose_journals(local, &mut self.accounts);
        self.neighbours.recount_audiences(local, &self.accounts, changed);
        for slot in self.neighbours.slots.clone().into_values() {
            self.forget_retired(local.neighbour(slot));
            self.neighbours.join_audiences(local, &mut self.accounts, Some(changed), slot, None);
            self.attach_interest(local.neighbour(slot));
        }
        self.listen_for_latencies(local);
    }

    /// A connection to another server ends: its interest goes, and another one may come in its place.
    pub(crate) fn lose_neighbour(&mut self, local: &mut Local, slot: ConnSlot, reason: CloseReason) {
        let conn = &local.conns[slot];
        let (label, id, account) = (conn.label(), conn.cid, &self.config.access.account(conn.account).name);
        let neighbour = local.neighbour(slot);
        let (kind, text) = (neighbour.kind().name(), reason.monitor_text());
        let remote = neighbour.descriptor.settings.server_name.escape_debug();
        let account = match neighbour.role() {
            Role::Leafnode(_) => format!(" - Account: {account}"),
            _ => String::new(),
        };
        tracing::info!("{label} - {kind} connection closed: {text}{account} - Remote: {remote}");
        self.neighbours.slots.remove(&id);
        let descriptor = neighbour.descriptor.clone();
        local.shared.directory.remove(&descriptor);
        local.report_route(slot, RouteEvent::Closed);
        self.neighbours.leave_audiences(slot);
        if !broken(Rule::InterestOutlivesLink) {
            self.detach_interest(local.neighbour(slot));
        }
        self.neighbours.tell(local, &mut self.accounts);
        self.neighbours.choose_journals(local, &mut self.accounts);
        // Its successor may be a connection of another shard, which must not take this interest for a third server's.
        self.siblings.commit_interest();
        if let Some(events) = local.neighbour(slot).events.take() {
            // A channel that is full tells of the end by closing.
            let _ = events.try_send(Event::Closed(reason));
        }
    }
}

impl Local {
    pub(super) fn take_own_pong<I: Io>(&mut self, io: &mut I, slot: ConnSlot) {
        let pings = &mut self.conns[slot].pings;
        let is_of_last = pings.outstanding == 1;
        pings.outstanding = pings.outstanding.saturating_sub(1);
        if is_of_last {
            let rtt = (self.now - pings.sent_at).max(1);
            pings.rtt = rtt;
            self.neighbour(slot).descriptor.rtt.store(rtt, Ordering::Relaxed);
            self.neighbour(slot).compression = io.measured(slot, std::time::Duration::from_nanos(rtt));
        }
    }
}
