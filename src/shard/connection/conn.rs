//! A connection as its shard sees it, and a subscription.
//!
//! [`super::stops`] says what keeps a connection from being read. It is not written to while its socket is full (`blocked`),
//! while it is held, or while anything of its shard waits for room in a ring (`must_keep_silent`).
//!
//! `ready` and `dirty` mean that the shard's list of that name has the connection: it is read, or written to, next
//! time. It is held at the end of the turn if the batch for a sibling in `fed` finds no room in its ring.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::SystemTime;

use bytes::BytesMut;
use hashbrown::HashTable;
use smallvec::SmallVec;

use super::admission::Reservation;
use super::outbound::{Outbound, WriteProgress};
use super::pacing::Lag;
use super::rates::RateLimit;
use super::read_ahead::ReadAhead;
use super::stops::Stops;
use crate::auth::{AccountNo, Basis, PermissionsId, Permits, Presence, UserInfo};
use crate::base::clock::{Moment, Tick};
use crate::config::access::authorization::ConnectionType;
use crate::shard::links::masks::SiblingMask;
use crate::shard::neighbours::Neighbour;
use crate::shard::neighbours::handover::Role;
use crate::shard::slots::ConnSlot;
use crate::shard::slots::SubSlot;
use crate::shard::snapshot::{ConnKind, Counters, Flow};
use crate::wire::connect::{Connect, REDACTED};
use crate::wire::errors::{CloseReason, Quoted};
use crate::wire::tls::TlsFacts;
use crate::wire::websocket;

/// Bytes that were read but do not make a whole command yet.
#[derive(Debug, Default)]
pub(crate) enum Input {
    /// Nothing is kept: the usual state between turns, without any buffer.
    #[default]
    Empty,
    /// Part of a line or of a small message.
    Partial(Vec<u8>),
    /// The rest of a read, from a command on that waits for the end of a [pause](super::client_pauses).
    Paused(Vec<u8>),
    /// Part of a large message, read into a block of its own: all of the command from its first byte.
    Block {
        /// `want` bytes, of which `filled` have arrived.
        block: BytesMut,
        /// Bytes that have arrived.
        filled: usize,
        /// Bytes of the whole command.
        want: usize,
    },
}

impl Input {
    /// Whether it waits, or has waited, for the end of a [pause](super::client_pauses).
    pub(crate) fn is_paused(&self) -> bool {
        matches!(self, Self::Paused(_)) || matches!(self, Self::Block { filled, want, .. } if filled == want)
    }
}

/// What has been read from a connection and is not executed yet, and how much the next read takes.
#[derive(Debug, Default)]
pub(crate) struct Inflow {
    pub(crate) input: Input,
    pub(super) read_ahead: Option<Box<ReadAhead>>,
    pub(super) reservation: Reservation,
    /// Bytes to read at once; smaller while each byte read causes many to be written.
    pub(super) read_bytes: u32,
    /// The next read is likely to begin a large message.
    pub(super) expects_block: bool,
}

/// Switches a client sets with CONNECT, with the defaults of one that sends none.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ClientOptions {
    pub(crate) verbose: bool,
    pub(crate) pedantic: bool,
    pub(crate) echo: bool,
    pub(crate) headers: bool,
    pub(crate) no_responders: bool,
    /// Understands asynchronous INFO.
    pub(crate) async_info: bool,
}

impl Default for ClientOptions {
    fn default() -> Self {
        Self { verbose: true, pedantic: true, echo: true, headers: false, no_responders: false, async_info: false }
    }
}

/// Where a connection stands with authentication and CONNECT.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Stage {
    /// Credentials are needed; only CONNECT is acceptable.
    #[default]
    Unauthenticated,
    /// CONNECT has come and is being judged elsewhere; nothing is read meanwhile.
    Undecided,
    /// Commands are executed.
    Open,
}

/// A CONNECT that is being judged elsewhere.
#[derive(Debug)]
pub(crate) struct Undecided {
    pub(crate) connect: Box<Connect>,
    /// Version of the access table by which it is judged.
    pub(crate) version: u64,
    /// For those who judge it.
    pub(crate) presence: Presence,
}

/// Fields of CONNECT that only monitoring and logs need.
#[derive(Clone, Debug, Default)]
pub(crate) struct ClientIdentity {
    pub(crate) name: String,
    pub(crate) lang: String,
    pub(crate) version: String,
    pub(crate) user: Option<String>,
    /// Name of the account.
    pub(crate) account: Arc<str>,
}

/// Who a client is, and how far it has got with proving that.
#[derive(Debug, Default)]
pub(crate) struct LoginState {
    pub(crate) stage: Stage,
    /// The evidence on which the login was accepted.
    pub(crate) basis: Basis,
    /// The client counts among those of its account.
    pub(crate) has_entered: bool,
    /// The nonce of its INFO, for the client to sign.
    pub(super) nonce: Option<Box<str>>,
    pub(super) undecided: Option<Undecided>,
    pub(crate) identity: Option<Box<ClientIdentity>>,
}

impl LoginState {
    /// Whether the end of the time for a login closes the connection. Whoever has logged in once may take longer the
    /// next time, and what has begun is finished.
    pub(super) fn may_time_out(&self) -> bool {
        let begun = self.undecided.as_ref().is_some_and(|undecided| undecided.presence.has_begun());
        self.stage == Stage::Unauthenticated || self.stage == Stage::Undecided && !self.has_entered && !begun
    }
}

/// What the driver has told of a connection's socket and of the handshakes before the first command.
#[derive(Debug)]
pub(crate) struct SocketFacts {
    pub(crate) peer: SocketAddr,
    /// When it was accepted.
    pub(crate) start: Moment,
    /// It has no handshake before it any more, and is read.
    pub(crate) has_begun: bool,
    /// Results of the TLS handshake; `None` without TLS.
    pub(crate) tls: Option<Arc<TlsFacts>>,
    /// The HTTP request that opened the WebSocket; `None` without WebSocket.
    pub(crate) websocket: Option<Box<websocket::Facts>>,
    /// It speaks MQTT.
    pub(crate) is_mqtt: bool,
}

impl SocketFacts {
    /// How the client is connected.
    pub(crate) fn kind(&self) -> ConnectionType {
        match (self.is_mqtt, self.websocket.is_some()) {
            (false, false) => ConnectionType::Standard,
            (false, true) => ConnectionType::Websocket,
            (true, false) => ConnectionType::Mqtt,
            (true, true) => ConnectionType::MqttWs,
        }
    }
}

/// Pings of one connection.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Pings {
    /// Sent and not answered.
    pub(crate) outstanding: u32,
    /// When the last one was sent, nanoseconds.
    pub(crate) sent_at: u64,
    /// Last measured round trip, nanoseconds; 0 if never.
    pub(crate) rtt: u64,
    /// When to look whether the next one is needed, nanoseconds. Earlier timers are void.
    pub(crate) due: u64,
    /// The first ping after CONNECT has been scheduled.
    pub(crate) started: bool,
    /// Last bytes from the client, nanoseconds of the shared clock.
    pub(crate) last_input: u64,
    /// The INFO that answers CONNECT is owed with the next PONG.
    pub(super) owes_info: bool,
    /// A PONG has been sent after CONNECT: asynchronous INFO may follow.
    pub(super) ponged: bool,
}

impl Pings {
    /// A PONG has been sent. Returns whether the INFO that answers CONNECT is to follow it.
    pub(super) fn note_pong(&mut self) -> bool {
        debug_assert!(self.started || !self.owes_info, "only CONNECT is answered with an INFO");
        self.ponged |= self.started;
        std::mem::take(&mut self.owes_info)
    }
}

/// Counters of one connection, as `/connz` shows them.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Traffic {
    pub(crate) flow: Flow,
    pub(crate) stalls: u64,
    /// Last CONNECT, message or change of subscriptions, nanoseconds of the shared clock. Pings do not count.
    pub(crate) last_activity: u64,
    /// A message has been queued since the last write.
    pub(crate) has_messages: bool,
}

/// One client connection.
#[derive(Debug)]
pub(crate) struct Conn {
    pub(crate) cid: u64,
    pub(crate) account: AccountNo,
    pub(crate) options: ClientOptions,
    pub(crate) login: LoginState,
    /// Permissions of the client; it may do everything if there are none.
    pub(crate) permits: Option<Box<Permits>>,
    /// Set when the connection is to be closed; nothing more is read or delivered.
    pub(crate) closing: Option<CloseReason>,
    /// On the dirty list of this turn.
    pub(crate) dirty: bool,
    /// On the ready list.
    pub(crate) ready: bool,
    pub(crate) writes: WriteProgress,
    /// A write has failed while it was paused. What it has sent still counts, so only the end of its input closes it.
    pub(crate) has_left: bool,
    /// Siblings whose open batch holds something of this connection.
    pub(crate) fed: SiblingMask,
    pub(crate) stops: Stops,
    pub(crate) rate_limit: Option<Box<RateLimit>>,
    pub(crate) inflow: Inflow,
    pub(crate) out: Outbound,
    /// Bytes of `inflow` and `out` that count against the memory budget.
    pub(crate) charged: usize,
    pub(crate) lag: Lag,
    /// Closing, and given a moment more for what could not be written yet.
    pub(crate) lingers: bool,
    pub(crate) subs: HashTable<SubSlot>,
    pub(crate) pings: Pings,
    pub(crate) traffic: Traffic,
    /// The number of the last burst that was offered to one of its subscriptions.
    pub(crate) last_burst: u32,
    pub(crate) socket: SocketFacts,
    /// It leads to another server.
    pub(crate) neighbour: Option<Box<Neighbour>>,
}

impl Conn {
    pub(crate) fn new(cid: u64, peer: SocketAddr, stage: Stage, now: u64) -> Self {
        let start = Moment { tick: Tick::from_nanos(now), label: SystemTime::now() };
        Self {
            cid,
            account: AccountNo::DEFAULT,
            options: ClientOptions::default(),
            login: LoginState { stage, ..LoginState::default() },
            permits: None,
            closing: None,
            dirty: false,
            ready: false,
            writes: WriteProgress::default(),
            has_left: false,
            fed: SiblingMask::NONE,
            stops: Stops::default(),
            rate_limit: None,
            inflow: Inflow { read_bytes: u32::MAX, ..Inflow::default() },
            out: Outbound::default(),
            charged: 0,
            lag: Lag::default(),
            lingers: false,
            subs: HashTable::new(),
            pings: Pings { last_input: now, ..Pings::default() },
            traffic: Traffic { last_activity: now, ..Traffic::default() },
            last_burst: 0,
            socket: SocketFacts { peer, start, has_begun: false, tls: None, websocket: None, is_mqtt: false },
            neighbour: None,
        }
    }

    /// Counts messages that it publishes, whether or not it may, with so many bytes of payload in all.
    #[inline(always)]
    pub(crate) fn count_publishes(&mut self, counters: &mut Counters, count: usize, bytes: usize, now: u64) {
        self.traffic.last_activity = now;
        self.traffic.flow.in_msgs += count as u64;
        self.traffic.flow.in_bytes += bytes as u64;
        counters.in_msgs += count as u64;
        counters.in_bytes += bytes as u64;
    }

    /// The same for messages that it gets.
    #[inline(always)]
    pub(crate) fn count_deliveries(&mut self, counters: &mut Counters, count: usize, bytes: usize) {
        self.traffic.has_messages = true;
        self.traffic.flow.out_msgs += count as u64;
        self.traffic.flow.out_bytes += bytes as u64;
        counters.out_msgs += count as u64;
        counters.out_bytes += bytes as u64;
    }

    /// The rules that bind the client, if there are any.
    pub(crate) fn rules(&self) -> Option<PermissionsId> {
        self.permits.as_ref().map(|permits| permits.rules().id())
    }

    /// Who is at the other end.
    pub(crate) fn role(&self) -> ConnKind {
        self.neighbour.as_deref().map_or(ConnKind::Client, Neighbour::kind)
    }

    /// Who a client or a leafnode has logged in as.
    pub(crate) fn user_info(&self) -> UserInfo {
        if let Some(Role::Leafnode(leaf)) = self.neighbour.as_deref().map(Neighbour::role) {
            return UserInfo::clone(&leaf.user);
        }
        let name = self.login.identity.as_ref().and_then(|identity| identity.user.as_deref());
        UserInfo::new(name, self.login.basis.token_user().map(AsRef::as_ref))
    }

    /// What the client has said of itself until now, credentials left out.
    pub(crate) fn connect_so_far(&self) -> Connect {
        let identity = self.login.identity.as_deref().cloned().unwrap_or_default();
        let ClientOptions { verbose, pedantic, echo, headers, no_responders, async_info } = self.options;
        Connect {
            verbose,
            pedantic,
            echo,
            headers,
            no_responders,
            protocol: i64::from(async_info),
            lang: identity.lang,
            version: identity.version,
            name: identity.name,
            proxy_sig: self.login.basis.proxy.as_ref().map(|proxy| proxy.signature.clone()),
            ..Connect::default()
        }
    }

    /// Prefix of log lines about this connection, as the reference server writes it.
    pub(crate) fn label(&self) -> String {
        let (ip, port, cid) = (self.socket.peer.ip().to_canonical(), self.socket.peer.port(), self.cid);
        let id_name = match self.role() {
            ConnKind::Client if self.socket.is_mqtt => "mid",
            ConnKind::Client if self.socket.websocket.is_some() => "wid",
            ConnKind::Client => "cid",
            ConnKind::Route => "rid",
            ConnKind::Gateway => "gid",
            ConnKind::Leafnode => "lid",
        };
        let mut label = match self.socket.websocket.as_ref().and_then(|facts| facts.forwarded_for.as_ref()) {
            Some(behind) => format!("{behind}/{ip}:{port} - {id_name}:{cid}"),
            None => format!("{ip}:{port} - {id_name}:{cid}"),
        };
        if let Some(identity) = &self.login.identity {
            let ClientIdentity { name, lang, version, user, account } = &**identity;
            let version = if version.is_empty() { String::new() } else { format!("v{version}") };
            let mut program = vec![&*version, lang, name];
            program.retain(|part| !part.is_empty());
            let login = match user.as_deref() {
                None => String::new(),
                Some(REDACTED) => format!("{account}/token"),
                Some(user) => format!("{account}/user:{user}"),
            };
            for part in [program.join(":"), login].iter().filter(|part| !part.is_empty()) {
                label.push_str(&format!(" - {}", Quoted(part.as_bytes())));
            }
        }
        label
    }
}

/// A client's name for one of its subscriptions. Clients count, so it is short.
pub(crate) type Sid = SmallVec<[u8; 16]>;

/// One subscription.
#[derive(Debug)]
pub(crate) struct Sub {
    pub(crate) conn: ConnSlot,
    pub(crate) sid: Sid,
    pub(crate) subject: Box<[u8]>,
    pub(crate) queue: Option<Box<[u8]>>,
    /// Some messages of its subject are denied to the client.
    pub(crate) is_filtered: bool,
    /// Its connection speaks MQTT.
    pub(crate) is_mqtt: bool,
    /// Messages delivered.
    pub(crate) delivered: u64,
    /// Auto-unsubscribe limit; `u64::MAX` for none.
    pub(crate) max: u64,
}

impl Sub {
    /// One that the server itself has, under a slot that no connection gets.
    pub(crate) fn of_server(conn: ConnSlot, pattern: &[u8]) -> Self {
        Self {
            conn,
            sid: Sid::new(),
            subject: pattern.into(),
            queue: None,
            is_filtered: false,
            is_mqtt: false,
            delivered: 0,
            max: u64::MAX,
        }
    }
}
