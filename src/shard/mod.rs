//! One core's share of the broker: its connections, its part of every account, its links to the other shards.
//!
//! A [`Shard`] has a thread pinned to its core and everything it works with: its connections, its subscription index,
//! its buffers, its counters. Shards share no mutable state but the rings between them and a few counters that are
//! touched when a connection comes or goes ([`ServerState`]). What one shard has for another travels through a
//! [`crate::base::ring`]. There are no locks on the path of a message, and code in a shard may use plain,
//! unsynchronised data.
//!
//! The kernel spreads connections over the shards' listening sockets by hash. A shard that has accepted a connection
//! while it clearly has more of them than another shard hands it over at once, before its first byte
//! ([`ServerState::place`], [`crate::io::driver::Order::Adopt`]). From then on a connection stays where it is.
//!
//! A shard does no I/O by itself. It meets sockets, clock and doorbells through the trait [`io::Io`], whose calls never
//! block; [`crate::io`] implements it, and whatever else implements it can drive the same code.
//!
//! # Parts
//!
//! Each part calls only those below it in this table, and gets them as arguments.
//!
//! | Type | Owns | Does |
//! |---|---|---|
//! | [`Shard`] | the parts | turns, reading, logins, closing, and all that may run the service or flush in mid-turn |
//! | [`ServiceHost`] | the service | its life, and flow control between it and connections |
//! | [`Reader`] | read buffers, room for large messages | keeps commands that have arrived in part |
//! | [`Router`] | indexes, rings, requests that await answers | subscribes, chooses receivers, fills batches |
//! | [`neighbours::Neighbours`] | audiences, ways back | tells other servers the interest here |
//! | [`Local`] | connections, subscriptions, buffers, timers | checks permissions and rates, queues and writes output |
//!
//! So no connection is closed and no service runs during a call of the last three.
//!
//! # A turn
//!
//! Work happens in turns ([`Shard::turn`]), each in the same order:
//!
//! 1. Timers that are due: pings, login and write deadlines, ends of stalls.
//! 2. What other shards have sent: first their interest, then their messages, oldest batch first.
//! 3. Each connection that has something to read: receive, look at the rings again (next section), then parse and
//!    execute. A read is bounded, and so is the number of reads in a turn, so that a turn stays short.
//! 4. If a service lives in the shard: it gets the frames of [`peers`] and what else has come for it, and what it wants
//!    is done ([`service`]). The links of [`mqtt`] work before and after that.
//! 5. The end of the turn: changed interest to all shards, message batches to all shards, doorbells to those that
//!    sleep, and only then writes to sockets, one for each connection that has output.
//!
//! Executing a command only appends: to outbound buffers of connections here, to the open batch for another shard. So a
//! turn that has read a hundred messages makes one write per subscriber and one ring item per shard. Batching is the
//! shape of the loop; no delay is added for it.
//!
//! Between turns the driver ([`crate::io::driver::run`]) waits on an io_uring of the shard, or on epoll where that is
//! forbidden.
//!
//! # Many shards, one server
//!
//! Clients must not be able to tell how many shards there are. Suppose that a client subscribes and sees the PONG
//! after its SUB; it tells a second client by whatever means; that one, on another shard, publishes. The message must
//! arrive. In the same way a message published after another one was *seen* must not overtake it on its way to a third
//! shard. Two rules give this, without any barrier between shards:
//!
//! - **Rings before sockets.** No byte leaves a socket before the interest and the messages that came before it are
//!   visible in the rings. This is the order of step 5. Where output is large enough to be written in the middle of a
//!   turn, interest and batches are published first there too.
//! - **Receive, look, parse.** After receiving from a socket and before parsing, the shard notes how far its message
//!   rings are filled, applies all interest that has arrived, handles the messages up to what it noted, and only then
//!   parses. Whatever the sender of those bytes can have known was in the rings before, by the first rule.
//!
//! With three shards one thing more is needed: each batch carries the time of its commit on a clock that all shards
//! share, and a receiver merges its rings by it, up to the time at which it looked.
//!
//! One exception to the order of messages is left, and documented: a queue message that is passed on because its member
//! has just gone or may not have it (`shard/routing`) may come later than its successors.

#[cfg(test)]
mod audit;
pub(crate) mod connection;
pub(crate) mod fair_queue;
#[cfg(test)]
pub(crate) mod fake;
pub mod io;
mod ledger;
pub mod links;
mod local;
pub mod memory;
mod mqtt;
pub mod neighbours;
pub(crate) mod peers;
mod reload;
pub(crate) mod routing;
pub(crate) mod rules;
pub mod service;
pub mod slots;
pub mod snapshot;
pub(crate) mod system;
mod turn;

use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

pub use turn::Next;

use self::connection::conn::Conn;
use self::connection::input::Reader;
use self::connection::rates::Buckets;
use self::links::siblings::MeshEnds;
use self::local::Local;
use self::memory::Budget;
use self::neighbours::delivery::PENDING_FACTOR;
use self::neighbours::replies::Directory;
use self::peers::Peers;
use self::routing::Router;
use self::routing::latency::Arrivals;
use self::service::hosted::ServiceHost;
use self::slots::ConnSlot;
use self::snapshot::ClosedRecords;
use crate::auth::{AccessTable, AccountNo, Decision};
use crate::base::cluster_version::ClusterVersion;
use crate::base::server_id::digit;
use crate::config::Options;
use crate::config::access::authorization::ConnectionType;
use crate::config::listeners::mqtt::MqttSettings;
use crate::config::queues::Policies;
use crate::config::rates::Rates;
use crate::wire::info::ServerInfo;

/// The options that concern a shard. Durations in nanoseconds.
#[derive(Clone, Debug)]
pub struct Config {
    /// Largest payload, headers included, bytes.
    pub max_payload: usize,
    /// Longest control line, bytes.
    pub max_control_line: usize,
    /// Most bytes queued towards one client.
    pub max_pending: usize,
    /// Most subscriptions per connection; `None` = no limit.
    pub max_subscriptions: Option<usize>,
    /// Most tokens of a subject that is subscribed to; `None` = no limit.
    pub max_sub_tokens: Option<usize>,
    /// Most connections of the whole server.
    pub max_connections: usize,
    /// Records of closed connections kept per shard.
    pub closed_records: usize,
    /// Time between pings.
    pub ping_interval: u64,
    /// Unanswered pings before a connection is stale.
    pub ping_max: u32,
    /// Time for queued output to be written.
    pub write_deadline: u64,
    /// A client that has taken any of it gets that time again.
    pub retries_writes: bool,
    /// Time for CONNECT to come when credentials are needed.
    pub auth_timeout: u64,
    /// Connections of the listener for clients begin with a PROXY protocol header.
    pub proxy_protocol: bool,
    /// Drop messages at a raised stall gate instead of slowing the publisher down.
    pub no_fast_producer_stall: bool,
    /// Users, accounts and their rights.
    pub access: Arc<AccessTable>,
    /// The server's part of INFO.
    pub info: Arc<ServerInfo>,
    /// The same for clients of the WebSocket listener.
    pub websocket_info: Option<Arc<ServerInfo>>,
    /// As `ping_interval`, for those.
    pub websocket_ping_interval: u64,
    /// As `auth_timeout`, for those.
    pub websocket_auth_timeout: u64,
    /// As `auth_timeout`, for clients of MQTT.
    pub mqtt_auth_timeout: u64,
    /// Their other settings.
    pub mqtt: MqttSettings,
    /// Name of the server's cluster, if it has gateways.
    pub gateway: Option<Arc<str>>,
    /// Clients of other servers may use the services of this one.
    pub has_other_servers: bool,
    /// By which streams are placed on this server.
    pub server_tags: Vec<String>,
    /// For the events of traces.
    pub server_metadata: std::collections::BTreeMap<String, String>,
    /// How many shards there are.
    pub shards: u16,
    /// The memory of the process: the same one for all shards, and after each reload.
    pub budget: Arc<Budget>,
    /// Caches may grow beyond the size that they begin with.
    pub caches_grow: bool,
    /// JetStream's limits, if they are given.
    pub max_memory_store: Option<i64>,
    /// See [`Config::max_memory_store`].
    pub max_file_store: Option<i64>,
    /// How fast clients may publish.
    pub rates: Arc<Rates>,
    /// The settings of work queues, by name.
    pub policies: Arc<Policies>,
    /// See [`Options::prefers_local_members`].
    pub prefers_local_members: bool,
    /// Subjects for the acknowledgements of JetStream name domain and account.
    pub has_scoped_acks: bool,
}

impl Config {
    /// The lower of the server's `max_payload` and that of an account.
    pub(crate) fn max_payload_of(&self, account: AccountNo) -> usize {
        self.max_payload.min(self.access.account(account).limits.max_payload.unwrap_or(usize::MAX))
    }

    /// What `options` say to each of `shards` shards.
    #[must_use]
    pub fn new(options: &Options, shards: usize, access: Arc<AccessTable>, info: Arc<ServerInfo>) -> Self {
        let websocket = options.websocket.as_ref();
        let websocket_ping_interval = websocket.and_then(|websocket| websocket.ping_interval);
        let websocket_auth_timeout = websocket.and_then(|websocket| websocket.authorization.timeout);
        let mqtt_auth_timeout = options.mqtt.as_ref().and_then(|mqtt| mqtt.authorization.timeout);
        Self {
            max_payload: options.max_payload,
            max_control_line: options.max_control_line,
            max_pending: options.max_pending,
            max_subscriptions: (options.max_subscriptions > 0).then_some(options.max_subscriptions),
            max_sub_tokens: options.max_sub_tokens.map(usize::from),
            max_connections: options.max_connections,
            closed_records: options.max_closed_clients.div_ceil(shards),
            ping_interval: nanos(options.ping_interval),
            ping_max: options.ping_max,
            write_deadline: nanos(options.write_deadline),
            retries_writes: options.retries_writes.unwrap_or(false),
            auth_timeout: nanos(options.auth_timeout()),
            proxy_protocol: options.proxy_protocol,
            no_fast_producer_stall: options.no_fast_producer_stall,
            server_tags: options.server_tags.clone(),
            server_metadata: options.server_metadata.iter().cloned().collect(),
            access,
            info,
            rates: Arc::new(options.tenants.rates.clone()),
            policies: Arc::new(options.tenants.policies.clone()),
            prefers_local_members: options.prefers_local_members,
            has_scoped_acks: options.has_scoped_acks(),
            websocket_info: None,
            shards: u16::try_from(shards).unwrap_or(u16::MAX),
            budget: Arc::new(Budget::new(options.memory_limit())),
            caches_grow: options.cache_size.is_none() && options.memory_limit().is_some(),
            max_memory_store: options.jetstream.as_ref().and_then(|jetstream| jetstream.max_memory),
            max_file_store: options.jetstream.as_ref().and_then(|jetstream| jetstream.max_storage),
            has_other_servers: options.has_links() || options.streaming_elsewhere().is_some(),
            websocket_ping_interval: nanos(websocket_ping_interval.unwrap_or(options.ping_interval)),
            websocket_auth_timeout: nanos(websocket_auth_timeout.unwrap_or_else(|| options.auth_timeout())),
            mqtt_auth_timeout: nanos(mqtt_auth_timeout.unwrap_or_else(|| options.auth_timeout())),
            mqtt: MqttSettings::of(options),
            gateway: options.gateway.as_ref().map(|gateway| gateway.name.as_str().into()),
        }
    }

    /// Most bytes queued towards a connection.
    fn max_pending(&self, conn: &Conn) -> usize {
        self.max_pending.saturating_mul(if conn.neighbour.is_some() { PENDING_FACTOR } else { 1 })
    }

    /// Time for them to be written.
    fn write_deadline(&self, conn: &Conn) -> u64 {
        conn.neighbour
            .as_ref()
            .map_or(self.write_deadline, |neighbour| nanos(neighbour.descriptor.settings.write_deadline))
    }

    /// Time between pings of a connection of this kind.
    fn ping_interval(&self, kind: ConnectionType) -> u64 {
        if kind == ConnectionType::Websocket { self.websocket_ping_interval } else { self.ping_interval }
    }

    /// Time for CONNECT to come over a connection of this kind.
    fn auth_timeout(&self, kind: ConnectionType) -> u64 {
        match kind {
            ConnectionType::Websocket => self.websocket_auth_timeout,
            ConnectionType::Mqtt | ConnectionType::MqttWs => self.mqtt_auth_timeout,
            _ => self.auth_timeout,
        }
    }
}

fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX / 4)
}

/// State that all shards share: counters touched at accept and close only.
#[derive(Debug, Default)]
pub struct ServerState {
    /// Begins the tags of reply subjects that this server makes.
    answer_tag: [u8; 4],
    /// Whether the server wants to be rid of its clients.
    pub(crate) lame_duck: AtomicBool,
    /// The servers behind its routes and gateways have all answered, and no Leat among them has had JetStream.
    pub(crate) is_cluster_without_streams: AtomicBool,
    /// The hubs whose JetStream it would use are all connected, and have none for it.
    pub(crate) are_hubs_foreign: AtomicBool,
    next_cid: AtomicU64,
    /// Connections of clients since start.
    accepted: AtomicU64,
    connections: AtomicUsize,
    connections_by_shard: Box<[AtomicUsize]>,
    directory: Directory,
    arrivals: Arrivals,
    buckets: Buckets,
    /// The id of JetStream's meta group and its version, which other servers are told.
    pub(crate) meta_group: tokio::sync::watch::Sender<Option<(u32, ClusterVersion)>>,
    pub(crate) admission: tokio::sync::watch::Sender<Option<service::Admission>>,
}

impl ServerState {
    /// For `shards` shards.
    #[must_use]
    pub fn new(shards: usize) -> Self {
        Self {
            answer_tag: std::array::from_fn(|_| digit(fastrand::u64(..))),
            next_cid: AtomicU64::new(1),
            connections_by_shard: (0..shards).map(|_| AtomicUsize::new(0)).collect(),
            ..Self::default()
        }
    }

    /// Chooses the shard for a connection that `accepting` has accepted, and counts it there.
    ///
    /// SO_REUSEPORT spreads by hash; whoever clearly has more connections than another shard hands over. The slack of
    /// one sixteenth keeps large servers from passing on every other connection.
    pub(crate) fn place(&self, accepting: u16) -> u16 {
        let counts = || self.connections_by_shard.iter().map(|count| count.load(Ordering::Relaxed));
        let own = self.connections_by_shard[usize::from(accepting)].load(Ordering::Relaxed);
        let (least_shard, least) = counts().enumerate().min_by_key(|(_, count)| *count).unwrap_or((0, own));
        let chosen = if own > least + least / 16 { least_shard as u16 } else { accepting };
        self.connections_by_shard[usize::from(chosen)].fetch_add(1, Ordering::Relaxed);
        chosen
    }

    /// An id for a new connection, of a client or to another server.
    pub(crate) fn next_id(&self) -> u64 {
        self.next_cid.fetch_add(1, Ordering::Relaxed)
    }

    /// Index of the shard with most connections.
    pub(crate) fn fullest_shard(&self) -> usize {
        let counts = self.connections_by_shard.iter().map(|count| count.load(Ordering::Relaxed));
        counts.enumerate().max_by_key(|(_, count)| *count).map_or(0, |(shard, _)| shard)
    }

    /// Connections of clients accepted since start.
    pub(crate) fn total_connections(&self) -> u64 {
        self.accepted.load(Ordering::Relaxed)
    }

    /// Live connections.
    pub(crate) fn connections(&self) -> usize {
        self.connections.load(Ordering::Relaxed)
    }
}

/// One shard.
pub struct Shard {
    /// The same one as in `local` and `router`.
    config: Rc<Config>,
    cpu: usize,
    router: Router,
    /// Replication links.
    peers: Peers,
    local: Local,
    reader: Reader,
    /// Empty between turns: the list that is worked off while the next one fills.
    serving: Vec<ConnSlot>,
    /// Arguments of a publish that cannot be forwarded as they are.
    rebuilt: Vec<u8>,
    closed: ClosedRecords,
    /// Verdicts about logins, to be carried out: connection, its id, what it may be.
    decided: Vec<(ConnSlot, u64, Decision)>,
    new_accounts: connection::new_accounts::NewAccounts,
    pub(crate) service: ServiceHost,
    /// Last turn that had something to do.
    busy_at: u64,
    /// Buffers for reuse have been freed since then.
    is_trimmed: bool,
}

impl Shard {
    /// A shard with its ends of the rings. `cpu` is shown by monitoring; `seed` feeds the choice of queue members.
    #[must_use]
    pub fn new(config: Config, shared: Arc<ServerState>, links: MeshEnds, cpu: usize, seed: u64) -> Self {
        let config = Rc::new(config);
        let mut local = Local::new(config.clone(), shared);
        Self {
            config,
            cpu,
            router: Router::new(&mut local, links, seed),
            peers: Peers::default(),
            local,
            reader: Reader::default(),
            serving: Vec::new(),
            rebuilt: Vec::new(),
            closed: ClosedRecords::default(),
            decided: Vec::new(),
            new_accounts: Default::default(),
            service: ServiceHost::default(),
            busy_at: 0,
            is_trimmed: true,
        }
    }

    /// Index of this shard.
    #[must_use]
    pub(crate) fn id(&self) -> u16 {
        self.router.siblings.shard()
    }

    /// This shard's sleep flag, for the driver that parks it.
    #[must_use]
    pub(crate) fn sleeper(&self) -> &crate::base::ring::Sleeper {
        self.router.siblings.sleeper()
    }

    /// Most bytes queued towards one client.
    #[must_use]
    pub(crate) fn max_pending(&self) -> usize {
        self.config.max_pending
    }

    /// Slot that the next accepted connection will get.
    #[must_use]
    pub(crate) fn next_slot(&self) -> ConnSlot {
        self.local.conns.next()
    }

    /// A connection that was placed here has gone, perhaps before it could be accepted.
    pub(crate) fn disown(&self) {
        self.local.shared.connections_by_shard[usize::from(self.id())].fetch_sub(1, Ordering::Relaxed);
    }

    /// Takes over a connection: sends INFO and starts its timers. The peer's bytes are read from the next turn on.
    pub fn accept<I: io::Io>(&mut self, io: &mut I, peer: SocketAddr) -> ConnSlot {
        self.open(io, peer, connection::secure::Arrival::of(connection::secure::Greeting::Open))
    }
}
