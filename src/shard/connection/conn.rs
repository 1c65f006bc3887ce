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
use super::outbound::Outbound;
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
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stage {
    /// Credentials are needed; only CONNECT is acceptable.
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
}

/// Counters of one connection, as `/connz` shows them.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Traffic {
    pub(crate) flow: Flow,
    pub(crate) stalls: u64,
}

/// One client connection.
#[derive(Debug)]
pub(crate) struct Conn {
    pub(crate) cid: u64,
    pub(crate) account: AccountNo,
    pub(crate) options: ClientOptions,
    pub(crate) stage: Stage,
    /// Permissions of the client; it may do everything if there are none.
    pub(crate) permits: Option<Box<Permits>>,
    /// The evidence on which the login was accepted.
    pub(crate) basis: Basis,
    /// The client counts among those of its account.
    pub(crate) has_entered: bool,
    /// The nonce of its INFO, for the client to sign.
    pub(crate) nonce: Option<Box<str>>,
    pub(crate) undecided: Option<Undecided>,
    /// The INFO that answers CONNECT is owed with the next PONG.
    pub(crate) owes_info: bool,
    /// A PONG has been sent after CONNECT: asynchronous INFO may follow.
    pub(crate) ponged: bool,
    /// Set when the connection is to be closed; nothing more is read or delivered.
    pub(crate) closing: Option<CloseReason>,
    /// On the dirty list of this turn.
    pub(crate) dirty: bool,
    /// On the ready list.
    pub(crate) ready: bool,
    /// The last write did not take everything.
    pub(crate) blocked: bool,
    /// A write has failed while it was paused. What it has sent still counts, so only the end of its input closes it.
    pub(crate) has_left: bool,
    /// Siblings whose open batch holds something of this connection.
    pub(crate) fed: SiblingMask,
    pub(crate) stops: Stops,
    pub(crate) rate_limit: Option<Box<RateLimit>>,
    /// Bytes to read at once; smaller while each byte read causes many to be written.
    pub(crate) read_bytes: u32,
    /// The next read is likely to begin a large message.
    pub(crate) expects_block: bool,
    pub(crate) input: Input,
    pub(crate) read_ahead: Option<Box<ReadAhead>>,
    pub(crate) reservation: Reservation,
    pub(crate) out: Outbound,
    /// Bytes of `input` and `out` that count against the memory budget.
    pub(crate) charged: usize,
    pub(crate) lag: Lag,
    /// Total bytes taken by the kernel.
    pub(crate) written: u64,
    /// `written` has to reach this before the write deadline; 0 if no deadline is running.
    pub(crate) write_goal: u64,
    /// The write deadline that is running, nanoseconds. Earlier timers are void.
    pub(crate) write_due: u64,
    /// Bytes that had been written when the write deadline passed last.
    pub(crate) written_at_deadline: u64,
    /// Closing, and given a moment more for what could not be written yet.
    pub(crate) lingers: bool,
    pub(crate) subs: HashTable<SubSlot>,
    pub(crate) pings: Pings,
    pub(crate) traffic: Traffic,
    /// The number of the last burst that was offered to one of its subscriptions.
    pub(crate) last_burst: u32,
    /// A message has been queued since the last write.
    pub(crate) has_messages: bool,
    /// Last CONNECT, message or change of subscriptions, nanoseconds of the shared clock. Pings do not count.
    pub(crate) last_activity: u64,
    /// Last bytes from the client, nanoseconds of the shared clock.
    pub(crate) last_input: u64,
    /// When it was accepted.
    pub(crate) start: Moment,
    pub(crate) peer: SocketAddr,
    pub(crate) identity: Option<Box<ClientIdentity>>,
    /// It has no handshake before it any more, and is read.
    pub(crate) has_begun: bool,
    /// Results of the TLS handshake; `None` without TLS.
    pub(crate) tls: Option<Arc<TlsFacts>>,
    /// The HTTP request that opened the WebSocket; `None` without WebSocket.
    pub(crate) websocket: Option<Box<websocket::Facts>>,
    /// It leads to another server.
    pub(crate) neighbour: Option<Box<Neighbour>>,
}

impl Conn {
    pub(crate) fn new(cid: u64, peer: SocketAddr, stage: Stage, now: u64) -> Self {
        Self {
            cid,
            account: AccountNo::DEFAULT,
            options: ClientOptions::default(),
            stage,
            permits: None,
            basis: Basis::default(),
            has_entered: false,
            nonce: None,
            undecided: None,
            owes_info: false,
            ponged: false,
            closing: None,
            dirty: false,
            ready: false,
            blocked: false,
            has_left: false,
            fed: SiblingMask::NONE,
            stops: Stops::default(),
            rate_limit: None,
            read_bytes: u32::MAX,
            expects_block: false,
            input: Input::Empty,
            read_ahead: None,
            reservation: Reservation::default(),
            out: Outbound::default(),
            charged: 0,
            lag: Lag::default(),
            written: 0,
            write_goal: 0,
            write_due: 0,
            written_at_deadline: 0,
            lingers: false,
            subs: HashTable::new(),
            pings: Pings::default(),
            traffic: Traffic::default(),
            last_burst: 0,
            has_messages: false,
            last_activity: now,
            last_input: now,
            start: Moment { tick: Tick::from_nanos(now), label: SystemTime::now() },
            peer,
            identity: None,
            has_begun: false,
            tls: None,
            websocket: None,
            neighbour: None,
        }
    }

    /// Counts messages that it publishes, whether or not it may, with so many bytes of payload in all.
    #[inline(always)]
    pub(crate) fn count_publishes(&mut self, counters: &mut Counters, count: usize, bytes: usize, now: u64) {
        self.last_activity = now;
        self.traffic.flow.in_msgs += count as u64;
        self.traffic.flow.in_bytes += bytes as u64;
        counters.in_msgs += count as u64;
        counters.in_bytes += bytes as u64;
    }

    /// The same for messages that it gets.
    #[inline(always)]
    pub(crate) fn count_deliveries(&mut self, counters: &mut Counters, count: usize, bytes: usize) {
        self.has_messages = true;
        self.traffic.flow.out_msgs += count as u64;
        self.traffic.flow.out_bytes += bytes as u64;
        counters.out_msgs += count as u64;
        counters.out_bytes += bytes as u64;
    }

    /// The rules that bind the client, if there are any.
    pub(crate) fn rules(&self) -> Option<PermissionsId> {
        self.permits.as_ref().map(|permits| permits.rules().id())
    }

    /// How the client is connected.
    pub(crate) fn kind(&self) -> ConnectionType {
        if self.websocket.is_some() { ConnectionType::Websocket } else { ConnectionType::Standard }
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
        let name = self.identity.as_ref().and_then(|identity| identity.user.as_deref());
        UserInfo::new(name, self.basis.token_user().map(AsRef::as_ref))
    }

    /// What the client has said of itself until now, credentials left out.
    pub(crate) fn connect_so_far(&self) -> Connect {
        let identity = self.identity.as_deref().cloned().unwrap_or_default();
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
            proxy_sig: self.basis.proxy.as_ref().map(|proxy| proxy.signature.clone()),
            ..Connect::default()
        }
    }

    /// Prefix of log lines about this connection, as the reference server writes it.
    pub(crate) fn label(&self) -> String {
        let (ip, port, cid) = (self.peer.ip().to_canonical(), self.peer.port(), self.cid);
        let id_name = match self.role() {
            ConnKind::Client if self.websocket.is_some() => "wid",
            ConnKind::Client => "cid",
            ConnKind::Route => "rid",
            ConnKind::Gateway => "gid",
            ConnKind::Leafnode => "lid",
        };
        let mut label = match self.websocket.as_ref().and_then(|facts| facts.forwarded_for.as_ref()) {
            Some(behind) => format!("{behind}/{ip}:{port} - {id_name}:{cid}"),
            None => format!("{ip}:{port} - {id_name}:{cid}"),
        };
        if let Some(identity) = &self.identity {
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
            delivered: 0,
            max: u64::MAX,
        }
    }
}
