//! Birth, ageing and death of connections: accept, pings, deadlines, closing, lame duck, drain.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::conn::{Conn, Stage};
use super::secure::{Arrival, Greeting};
use super::stops::Stop;
use super::timers::Timer;
use crate::auth::AccountNo;
use crate::shard::io::Io;
use crate::shard::ledger::Ledger;
use crate::shard::mqtt::MqttHandler;
use crate::shard::neighbours::handover::ClusterNotice;
use crate::shard::slots::ConnSlot;
use crate::shard::{Local, Shard};
use crate::wire::errors::CloseReason;
use crate::wire::info::{self, ClientFacts};

/// First ping after CONNECT, nanoseconds; random up to a fifth more.
const FIRST_PING: u64 = 2_000_000_000;
/// A round trip is measured anew when the last one is older than this, nanoseconds.
const RTT_MAX_AGE: u64 = 3_600_000_000_000;
/// Time for the last words to a connection that is closed with an error, nanoseconds.
const LINGER: u64 = 100_000_000;

/// Why a client gets an INFO.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Occasion {
    /// Its own address is not known yet.
    BeforeProxyHeader,
    /// The answer to CONNECT adds the account.
    Connect,
    SendAway,
    Other,
}

impl Shard {
    pub(crate) fn open<I: Io>(&mut self, io: &mut I, peer: SocketAddr, arrival: Arrival) -> ConnSlot {
        let Arrival { greeting, tls, websocket, is_mqtt } = arrival;
        self.local.now = io.now();
        let shared = &self.local.shared;
        let cid = shared.next_id();
        shared.accepted.fetch_add(1, Ordering::Relaxed);
        let is_full = shared.connections.fetch_add(1, Ordering::Relaxed) >= self.config.max_connections;
        let nonce = self.config.access.needs_nonce().then(crate::auth::verify::nonce).flatten().map(Box::from);
        let mut conn = Conn::new(cid, peer, Stage::Open, self.local.now);
        (conn.login.nonce, conn.socket.tls, conn.socket.websocket) = (nonce, tls.map(Arc::from), websocket);
        conn.socket.is_mqtt = is_mqtt;
        if is_mqtt || self.config.access.is_required(conn.socket.kind()) {
            conn.login.stage = Stage::Unauthenticated;
        }
        let slot = self.local.conns.insert(conn);
        self.local.assign_rates(slot, AccountNo::DEFAULT, None);
        self.local.counters.connections += 1;
        tracing::debug!("{} - Client connection created", self.local.conns[slot].label());
        if greeting != Greeting::AfterHandshake {
            let is_told_later = greeting == Greeting::BeforeHandshake && self.config.proxy_protocol;
            self.local.send_info(slot, if is_told_later { Occasion::BeforeProxyHeader } else { Occasion::Other });
        }
        if is_full {
            self.close(slot, CloseReason::MaximumConnections);
        } else if greeting == Greeting::Open {
            self.begin(slot);
        } else if self.config.info.tls.required {
            tracing::debug!("{} - Starting TLS client connection handshake", self.local.conns[slot].label());
        }
        slot
    }

    /// Starts the timers of a connection whose commands may come now, and reads it from the next turn on.
    pub(crate) fn begin(&mut self, slot: ConnSlot) {
        self.local.conns[slot].socket.has_begun = true;
        if !self.enforce_pins(slot) {
            return;
        }
        let conn = &mut self.local.conns[slot];
        let (cid, now) = (conn.cid, self.local.now);
        if conn.login.stage == Stage::Unauthenticated {
            self.local.due.timers.set(now + self.config.auth_timeout(conn.socket.kind()), (slot, cid, Timer::Auth));
        } else {
            self.local.start_pings(slot);
        }
        self.local.make_ready(slot);
    }

    pub(crate) fn timer_fired<I: Io>(&mut self, io: &mut I, slot: ConnSlot, timer: Timer) {
        let conn = &self.local.conns[slot];
        match timer {
            Timer::Linger => {
                if conn.closing.is_some() {
                    self.remove(io, slot);
                }
            }
            _ if conn.closing.is_some() => {}
            Timer::Ping if conn.neighbour.is_some() => self.ping_neighbour(slot),
            Timer::Ping if conn.socket.is_mqtt => MqttHandler::of(self).check_keep_alive(slot),
            Timer::Will => MqttHandler::of(self).pay_for_will(slot),
            Timer::Fetch => self.local.retry_fetch(slot),
            Timer::Ping => self.ping(slot),
            Timer::Expiry => self.check_expiry(slot),
            Timer::Auth if conn.login.may_time_out() => self.close(slot, CloseReason::AuthenticationTimeout),
            Timer::Auth => {}
            Timer::WriteDeadline => {
                if conn.writes.is_overdue(self.local.now) && !self.local.retry_write(&mut self.router.ledger, slot) {
                    self.close(slot, CloseReason::SlowConsumerDeadline);
                }
            }
            Timer::StallEnd => self.local.resume(slot, Stop::Until(self.local.now)),
        }
    }

    fn ping(&mut self, slot: ConnSlot) {
        let conn = &mut self.local.conns[slot];
        let interval = self.config.ping_interval(conn.socket.kind());
        if self.local.now < conn.pings.due {
            return;
        }
        tracing::debug!("{} - Client Ping Timer", conn.label());
        let knows_rtt =
            conn.pings.sent_at != 0 && conn.pings.rtt != 0 && self.local.now - conn.pings.sent_at < RTT_MAX_AGE;
        // The answers of a suspended or paused client are not read.
        let has_spoken = self.local.now - conn.pings.last_input < interval
            || conn.stops.is_suspended()
            || conn.inflow.input.is_paused();
        // A client that speaks is alive; it is asked once, for the round trip. Before CONNECT nobody needs to know
        // that.
        let wants_rtt = conn.pings.started && !knows_rtt && conn.pings.outstanding == 0;
        if !has_spoken || wants_rtt {
            if !has_spoken && conn.pings.outstanding >= self.config.ping_max {
                self.local.counters.stale_connections += 1;
                return self.close(slot, CloseReason::StaleConnection);
            }
            self.local.send_ping(slot);
        }
        self.local.ping_in(slot, interval);
    }

    /// Begins to close a connection: subscriptions go at once, the last words and the socket at the end of the turn.
    pub(crate) fn close(&mut self, slot: ConnSlot, reason: CloseReason) {
        let Some(conn) = self.local.conns.get_mut(slot) else { return };
        if conn.closing.is_some() {
            return;
        }
        let label = conn.label();
        let is_neighbour = conn.neighbour.is_some();
        match reason {
            CloseReason::SlowConsumerPending => {
                self.local.counters.slow_consumers += 1;
                let max = self.config.max_pending(conn);
                if conn.out.pending() > max {
                    tracing::info!("{label} - Slow Consumer Detected: MaxPending of {max} Exceeded");
                } else {
                    let (limit, bytes) = (self.config.budget.limit(), conn.charged);
                    tracing::warn!(
                        "{label} - Slow Consumer Detected: memory_limit of {limit} reached with {bytes} total bytes."
                    );
                }
            }
            CloseReason::SlowConsumerDeadline => {
                self.local.counters.slow_consumers += 1;
                let deadline = std::time::Duration::from_nanos(self.config.write_deadline(conn));
                let pending = conn.out.pending();
                tracing::info!(
                    "{label} - Slow Consumer Detected: WriteDeadline of {deadline:?} exceeded with {pending} total bytes."
                );
            }
            // Of those that are throttled the log tells together, and of what cannot be parsed with what was wrong.
            CloseReason::ClientClosed
            | CloseReason::ServerShutdown
            | CloseReason::ConnectionThrottled
            | CloseReason::MaximumPayload
            | CloseReason::UnknownOperation => {}
            _ => {
                if let Some(text) = reason.error_text() {
                    tracing::error!("{label} - {text}");
                }
            }
        }
        if !is_neighbour {
            tracing::debug!("{label} - Client connection closed: {}", reason.monitor_text());
        }
        if let Some(text) = reason.error_text() {
            self.local.say(slot, format!("-ERR '{text}'\r\n").as_bytes());
        }
        if self.local.conns[slot].socket.is_mqtt {
            self.local.close_mqtt_client(slot, reason);
        }
        self.router.ledger.close(&self.local.conns[slot], reason);
        self.router.advise_connection(&self.local, slot, Some(reason));
        self.closed.record(&self.local, &self.router, slot, reason);
        if is_neighbour {
            self.router.lose_neighbour(&mut self.local, slot, reason);
        }
        let conn = &mut self.local.conns[slot];
        conn.closing = Some(reason);
        if let Some(undecided) = conn.login.undecided.take() {
            undecided.presence.set_gone();
        }
        (conn.inflow.input, conn.inflow.read_ahead) = (super::conn::Input::Empty, None);
        if !reason.flushes() {
            conn.out.clear(&mut self.local.buffers);
        }
        self.local.due.write(slot, conn);
        self.reader.admission.release(&mut self.local, slot);
        self.local.check_lag(slot);
        self.local.charge(slot);
        self.router.remove_all_subs(&mut self.local, slot);
    }

    /// After the last write of a closing connection: done, or time for what could not be written yet. A client that has
    /// ended its sending side may well be reading, and gets as much of it as any other.
    pub(crate) fn finish_close<I: Io>(&mut self, io: &mut I, slot: ConnSlot) {
        let Some(conn) = self.local.conns.get_mut(slot) else { return };
        let Some(reason) = conn.closing else { return };
        if conn.out.pending() == 0 {
            return self.remove(io, slot);
        }
        if !std::mem::replace(&mut conn.lingers, true) {
            let time = if reason == CloseReason::ClientClosed { self.config.write_deadline } else { LINGER };
            self.local.due.timers.set(self.local.now + time, (slot, conn.cid, Timer::Linger));
        }
    }

    /// Closes the socket and forgets the connection.
    fn remove<I: Io>(&mut self, io: &mut I, slot: ConnSlot) {
        let conn = &self.local.conns[slot];
        if conn.closing.is_some_and(CloseReason::flushes) && conn.closing != Some(CloseReason::ClientClosed) {
            self.reader.discard(io, slot);
        }
        let mut conn = self.local.conns.remove(slot);
        if conn.login.has_entered {
            self.config.access.account(conn.account).leave();
        }
        conn.out.clear(&mut self.local.buffers);
        if conn.neighbour.is_none() {
            self.local.counters.connections -= 1;
            self.local.shared.connections.fetch_sub(1, Ordering::Relaxed);
            self.disown();
        }
        if let Some(reason) = conn.closing {
            io.farewell(slot, reason);
        }
        io.close(slot);
    }

    /// Tells clients where else they could be connected.
    pub(crate) fn set_cluster(&mut self, cluster: Arc<ClusterNotice>) {
        self.local.cluster = cluster;
        self.inform_clients();
    }

    /// Sends INFO to all clients that understand it.
    pub(crate) fn inform_clients(&mut self) {
        for slot in Vec::from_iter(self.local.open_clients()) {
            let conn = &self.local.conns[slot];
            if conn.options.async_info && conn.pings.ponged {
                self.local.send_info(slot, Occasion::Other);
            }
        }
    }

    /// Closes up to `count` connections of clients.
    pub(crate) fn close_some<I: Io>(&mut self, io: &mut I, count: usize) {
        self.local.now = io.now();
        for slot in Vec::from_iter(self.local.open_clients().take(count)) {
            self.close(slot, CloseReason::ServerShutdown);
        }
    }

    /// Begins to read what clients have sent until now: the first half of a graceful stop.
    pub(crate) fn drain_input(&mut self) {
        self.service.announce_shutdown();
        let slots: Vec<ConnSlot> = self.local.conns.iter().map(|(slot, _)| slot).collect();
        for slot in slots {
            self.local.lift_rates(slot);
            self.local.make_ready(slot);
        }
    }

    /// Whether everything that clients had sent has been read and has left for the other shards: nobody is ready, held,
    /// suspended or paused. A service has answered what has come to it.
    #[must_use]
    pub(crate) fn has_drained_input(&self) -> bool {
        let is_waiting = |conn: &Conn| conn.closing.is_none() && (conn.stops.any() || conn.inflow.has_paused_input());
        let mut ready = self.local.due.ready.iter().filter_map(|slot| self.local.conns.get(*slot));
        self.has_service_answered()
            && !self.local.mqtt.is_waiting(self.local.now)
            && ready.all(|conn| conn.neighbour.is_some())
            && !self.router.siblings.is_spilled()
            && !self.local.conns.iter().any(|(_, conn)| is_waiting(conn))
    }

    /// Closes every client's connection that has nothing queued; gives the number of those that have. The second half of a
    /// graceful stop, repeated until it gives 0 or time is up.
    pub(crate) fn close_idle<I: Io>(&mut self, io: &mut I) -> usize {
        self.local.now = io.now();
        // What other shards have read may be for a connection that looks idle.
        self.look(io);
        let is_idle = |conn: &Conn| conn.out.pending() == 0 && !conn.stops.is_held();
        let (idle, busy): (Vec<_>, Vec<_>) =
            self.local.open_clients().partition(|slot| is_idle(&self.local.conns[*slot]));
        for slot in idle {
            self.close(slot, CloseReason::ServerShutdown);
        }
        busy.len()
    }
}

impl Local {
    /// Tells one client what all are told in lame duck mode; `false` if it would not understand.
    pub(crate) fn send_away(&mut self, slot: ConnSlot) -> bool {
        let conn = &self.conns[slot];
        let understands = conn.options.async_info && conn.pings.ponged;
        if understands {
            self.send_info(slot, Occasion::SendAway);
        }
        understands
    }

    pub(super) fn send_info(&mut self, slot: ConnSlot, occasion: Occasion) {
        let answers_connect = occasion == Occasion::Connect;
        let conn = &self.conns[slot];
        let access = &self.config.access;
        let account = access.account(conn.account);
        // Who may come without credentials is not asked for any at first, except over WebSocket.
        let asks = access.is_required(conn.socket.kind())
            && (conn.pings.started || conn.socket.websocket.is_some() || !access.has_no_auth_user(conn.socket.kind()));
        let (cluster, is_websocket) = (&self.cluster, conn.socket.websocket.is_some());
        let facts = ClientFacts {
            client_id: conn.cid,
            client_ip: (occasion != Occasion::BeforeProxyHeader).then(|| conn.socket.peer.ip()),
            lame_duck: occasion == Occasion::SendAway || self.shared.lame_duck.load(Ordering::Relaxed),
            auth_required: asks,
            tls_first: conn.socket.tls.as_ref().is_some_and(|tls| tls.first),
            nonce: conn.login.nonce.as_deref().filter(|_| !answers_connect),
            max_payload: self.max_payload(slot),
            account: answers_connect.then_some(&*account.name),
            account_is_system: answers_connect && account.is_system,
            cluster: cluster.name.as_deref(),
            connect_urls: if is_websocket { &cluster.ws_connect_urls } else { &cluster.connect_urls },
        };
        let server = match &self.config.websocket_info {
            Some(info) if is_websocket => info,
            _ => &self.config.info,
        };
        let line = info::line(server, &facts);
        self.say(slot, &line);
    }

    /// The first ping to a client that need not log in comes in time even if it never sends CONNECT.
    pub(crate) fn start_pings(&mut self, slot: ConnSlot) {
        self.ping_in(slot, self.config.ping_interval(self.conns[slot].socket.kind()));
    }

    /// After CONNECT it comes sooner.
    pub(super) fn ping_soon(&mut self, slot: ConnSlot, rng: &mut fastrand::Rng) {
        let first = FIRST_PING.min(self.config.ping_interval(self.conns[slot].socket.kind()));
        self.ping_in(slot, first + rng.u64(..=first / 5));
    }

    fn ping_in(&mut self, slot: ConnSlot, wait: u64) {
        let conn = &mut self.conns[slot];
        conn.pings.due = self.now + wait;
        self.due.timers.set_coarse(self.now, conn.pings.due, (slot, conn.cid, Timer::Ping));
    }

    /// A write has passed its deadline. `true` if it gets another one, because the other end takes something.
    fn retry_write(&mut self, ledger: &mut Ledger, slot: ConnSlot) -> bool {
        let conn = &mut self.conns[slot];
        let retries =
            conn.neighbour.as_ref().map_or(self.config.retries_writes, |it| it.descriptor.settings.retries_writes);
        let goes_on = conn.writes.pass_deadline() && retries;
        if goes_on {
            conn.writes.due = self.now + self.config.write_deadline(conn);
            self.due.timers.set(conn.writes.due, (slot, conn.cid, Timer::WriteDeadline));
            self.counters.slow_consumers += 1;
            ledger.retry_write(conn);
        }
        goes_on
    }

    pub(crate) fn send_ping(&mut self, slot: ConnSlot) {
        let pings = &mut self.conns[slot].pings;
        pings.outstanding += 1;
        pings.sent_at = self.now;
        self.say(slot, b"PING\r\n");
    }
}
