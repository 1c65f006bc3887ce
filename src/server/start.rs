//! The start of a server: sockets, threads that help, and a thread for each shard.

use std::io;
use std::net::{SocketAddr, TcpListener};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use crossbeam_channel::{Receiver, bounded, unbounded};
use glommio::{LocalExecutorBuilder, Placement};

use super::SidePorts;
use super::{MonitorHandle, Server, advertised, first_address, load_tls, notice, opening};
use crate::auth::AccessTable;
use crate::auth::callout::request::ServerKeys;
use crate::base::clock::{self, Moment};
use crate::base::sys;
use crate::config::listeners::websocket::WebsocketOptions;
use crate::config::{IoMethod, ListenAddress, Options, PortSpec, host_and_port, jetstream};
use crate::host;
use crate::host::predecessor::UNTIL_GONE;
use crate::io::disk::encryption::Keys;
use crate::io::driver::{self, Order, Orders, Plan, ServicePlan};
use crate::io::net::listen;
use crate::io::net::logins::Logins;
use crate::io::net::tls::handshakes::Handshakes;
use crate::io::net::tls::ocsp::Ocsp;
use crate::io::net::upgrades::{self, Upgrades};
use crate::io::poller::doorbell::Doorbell;
use crate::server::persistence::start::{self, CannotStart, Protocols};
use crate::shard::links::siblings;
use crate::shard::memory::{Budget, bound_allocator};
use crate::shard::{ServerState, Shard};
use crate::storage::log;
use crate::storage::log::segments::Sizes;
use crate::storage::store;
use crate::topology::{Certificates, Listeners, Outer, Settings, Shards, Topology};
use crate::wire::info::{ServerInfo, TlsNotice};
use crate::wire::tls::LoadError;
use crate::wire::websocket::{self, Rules};

/// How long the request for a WebSocket may take.
const UPGRADE_TIME: Duration = Duration::from_secs(2);
/// glommio's preempt timer, as good as off: the driver is the executor's only task. (When the timer fires between the
/// reactor's poll and the first task, glommio 0.9 parks although a task can run.)
const PREEMPT_TIMER: Duration = Duration::from_secs(3600);

/// A log may have so much unflushed, however small the memory limit: more than a batch, so that a commit is under way.
const UNFLUSHED_BYTES_MIN: usize = 1 << 20;

/// Why a server did not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// This address cannot be had.
    #[error("Error listening on port: {0}, {1}")]
    Listen(String, io::Error),
    /// The host name does not resolve.
    #[error("Error resolving host {0:?}: {1}")]
    Host(String, io::Error),
    /// A shard's executor could not be set up.
    #[error("Error starting a shard: {0}")]
    Executor(String),
    /// Descriptors for doorbells ran out.
    #[error("Error creating a doorbell: {0}")]
    Doorbell(io::Error),
    /// A thread for logins could not be started.
    #[error("Error starting a thread: {0}")]
    Thread(io::Error),
    /// The certificates cannot be used.
    #[error("{0}")]
    Tls(LoadError),
    /// The threads for handshakes could not be started.
    #[error("Error starting the threads for TLS handshakes: {0}")]
    Handshakes(io::Error),
    /// The store, and how log lines about it begin.
    #[error("{0}: Failed to start: {1}")]
    Persistence(&'static str, CannotStart),
}

/// What one shard gets.
struct ShardParts {
    orders: Receiver<Order>,
    listeners: Vec<Vec<TcpListener>>,
    websocket: Option<Vec<TcpListener>>,
    mqtt: Option<Vec<TcpListener>>,
    service: Option<ServicePlan>,
}

impl Server {
    /// Binds the client port and starts one shard per entry of `options.cores`. Connections wait until
    /// [`Server::open`].
    ///
    /// # Errors
    /// See [`StartError`]; nothing is left running.
    pub fn start(options: &Options) -> Result<Self, StartError> {
        if let Some(limit) = options.memory_limit() {
            bound_allocator(limit, options.cores.len());
        }
        Self::start_with(options, start_services(options)?.into_iter().map(Some).collect())
    }

    /// As [`Server::start`], for the standby of a fault-tolerance group: the store stays closed until
    /// [`Server::activate`].
    pub(crate) fn start_as_standby(options: &Options) -> Result<Self, StartError> {
        if let Some(limit) = options.memory_limit() {
            bound_allocator(limit, options.cores.len());
        }
        Self::start_with(options, Vec::new())
    }

    /// Opens the store of a standby, and gives each shard its service.
    pub(crate) fn activate(&mut self, options: &Options) -> Result<(), StartError> {
        let is_alone = self.outer.as_ref().map_or(Ok(()), |outer| outer.ensure_alone(options));
        is_alone.map_err(|error| StartError::Persistence("STREAM", CannotStart::Io(error)))?;
        self.host(start_services(options)?);
        self.is_standby = false;
        self.topology.reload(self.settings(options));
        Ok(())
    }

    /// As [`Server::start`], with a service in each shard for which `services` has one, by index.
    ///
    /// # Errors
    /// See [`StartError`]; nothing is left running.
    pub fn start_with(options: &Options, services: Vec<Option<ServicePlan>>) -> Result<Self, StartError> {
        let is_standby = options.is_in_ft_group() && services.is_empty();
        let has_services = is_standby || services.iter().any(Option::is_some);
        let shards = options.cores.len();
        let mut ocsp = Ocsp::new(options, None);
        let websocket = options.websocket.as_ref().filter(|websocket| websocket.port.is_some());
        let mqtt = options.mqtt_listener();
        let websocket =
            websocket.map(|options| listen_for_websocket(options, mqtt.is_some(), shards, &mut ocsp)).transpose()?;
        let mqtt_tls = options.mqtt_tls().map(|tls| load_tls(tls, &mut ocsp)).transpose().map_err(StartError::Tls)?;
        let mqtt = mqtt.map(|mqtt| bind(mqtt.host(), mqtt.port.unwrap_or(PortSpec::Any), shards)).transpose()?;
        let (mqtt_addresses, mqtt_listeners) = mqtt.unwrap_or_default();
        let tls = options.tls.as_ref().map(|tls| load_tls(tls, &mut ocsp)).transpose().map_err(StartError::Tls)?;
        let (addresses, listeners) = listen_for_clients(options, shards)?;
        let certificates = Arc::new(Certificates::load(options, &mut ocsp).map_err(StartError::Tls)?);
        ocsp.start().map_err(StartError::Thread)?;
        let for_servers = Listeners::bind(options).map_err(|(address, error)| StartError::Listen(address, error))?;
        let shared = Arc::new(ServerState::new(shards));
        let keys = Arc::new(ServerKeys { signing: nkeys::KeyPair::new_server(), sealing: nkeys::XKey::new() });
        let info = Arc::new(server_info(options, keys.signing.public_key(), first_address(&addresses)));
        let websocket_info = websocket.as_ref().map(|found| Arc::new(found.info(&info)));
        let websocket_addresses = websocket.as_ref().map(|found| found.addresses.clone()).unwrap_or_default();
        let bells = (0..shards).map(|_| Doorbell::new()).collect::<Result<Arc<[_]>, _>>();
        let bells = bells.map_err(StartError::Doorbell)?;
        let (senders, receivers): (Vec<_>, Vec<_>) = (0..shards).map(|_| unbounded()).unzip();
        let orders = Orders { senders: senders.into(), bells };
        let is_needed = tls.is_some() || options.proxy_protocol;
        let handshakes = is_needed.then(|| Handshakes::start(tls, &orders)).transpose();
        let handshakes = handshakes.map_err(StartError::Handshakes)?;
        let mqtt_handshakes =
            mqtt_tls.map(|tls| Handshakes::start(Some(tls), &orders)).transpose().map_err(StartError::Handshakes)?;
        let (websocket_listeners, upgrades) = websocket
            .map(|found| {
                let upgrades =
                    Upgrades::start(found.listener, for_servers.websocket_leafnodes(), shared.clone(), orders.clone());
                upgrades.map(|upgrades| (found.listeners, upgrades))
            })
            .transpose()
            .map_err(StartError::Handshakes)?
            .unzip();
        let access = Arc::new(AccessTable::new(options));
        let settings = Settings {
            options: options.clone(),
            access: access.clone(),
            info: info.clone(),
            websocket_port: websocket_addresses.first().map(SocketAddr::port),
            certificates: certificates.clone(),
            is_standby,
        };
        let all_shards = Shards { state: shared.clone(), orders: orders.clone() };
        let mut server = Self {
            shared,
            shards: MonitorHandle { orders },
            handshakes,
            upgrades,
            has_services,
            closing: None,
            is_standby,
            budget: Arc::new(Budget::new(options.memory_limit())),
            side_ports: SidePorts { websocket: websocket_addresses, mqtt: mqtt_addresses, mqtt_handshakes },
            threads: Vec::with_capacity(shards),
            addresses,
            started: Moment::now(),
            keys,
            info,
            websocket_info,
            access,
            topology: Topology::new(settings, for_servers, all_shards.clone()),
            outer: None,
            certificates,
            ocsp,
        };
        let (mut services, mut websocket) = (services.into_iter(), websocket_listeners.unwrap_or_default().into_iter());
        let mut mqtt = mqtt_listeners.into_iter();
        let parts = receivers.into_iter().zip(listeners).map(|(orders, listeners)| {
            let (websocket, service) = (websocket.next(), services.next().flatten());
            ShardParts { orders, listeners, websocket, mqtt: mqtt.next(), service }
        });
        server.start_shards(options, parts.collect())?;
        let unserved = |error| StartError::Persistence("STREAM", CannotStart::Io(error));
        server.outer = Outer::start(options, all_shards, is_standby).map_err(unserved)?;
        Ok(server)
    }

    /// Lets clients and other servers in. This comes last in a start, so that the first of them finds all streams
    /// subscribed and has its login reported.
    ///
    /// # Errors
    /// When the thread for other servers cannot be started.
    pub fn open(&mut self) -> Result<(), StartError> {
        self.shards.orders.give_all(|| Order::StartAccepting);
        self.topology.start().map_err(StartError::Thread)
    }

    /// Starts the shards, each on a thread of its own, and waits until all serve.
    fn start_shards(&mut self, options: &Options, parts: Vec<ShardParts>) -> Result<(), StartError> {
        let io = options.io.unwrap_or_else(host::usable_io);
        if io == IoMethod::Uring {
            // An executor panics if there is no memory for its first ring. Later ones give errors.
            let probe = sys::probe_io_uring();
            probe.map_err(|error| StartError::Executor(host::explain_shard(io, &error)))?;
        }
        let shards = parts.len();
        let epoch = clock::beginning();
        let config = self.config(options);
        let logins = Logins::start(&self.shards.orders).map_err(StartError::Thread)?;
        let links = siblings::mesh(shards, options.ring_slots, options.ring_bytes);
        let (started, all_started) = bounded(shards);
        for ((parts, links), cpu) in parts.into_iter().zip(links).zip(&options.cores) {
            let id = self.threads.len();
            let ShardParts { orders, listeners, websocket, mqtt, service } = parts;
            let (shared, config, cpu) = (self.shared.clone(), config.clone(), *cpu);
            let (all_orders, logins) = (self.shards.orders.clone(), logins.clone());
            let spin = Duration::from_micros(options.spin_us);
            let opening = self.handshakes.clone().zip(opening(options));
            let websocket = websocket.zip(self.upgrades.clone());
            let mqtt = mqtt.map(|listeners| (listeners, self.side_ports.mqtt_handshakes.clone()));
            let started = started.clone();
            let (is_pinned, memory) = (options.cores_are_pinned, (options.ring_depth, options.io_memory));
            let done = started.clone();
            let work = move || {
                if is_pinned && let Err(error) = sys::pin(cpu) {
                    tracing::warn!(
                        "Shard {id} runs on any processor: it cannot be bound to {cpu} ({error}); \
                         latency may vary; allow the process that processor"
                    );
                }
                let shard = Shard::new(config, shared.clone(), links, cpu, fastrand::u64(..));
                let plan = Plan {
                    shard,
                    io,
                    service,
                    shared,
                    orders,
                    all_orders,
                    logins,
                    opening,
                    listeners,
                    websocket,
                    mqtt,
                    epoch,
                    spin,
                };
                driver::run(plan, move || {
                    let _ = done.send(Ok(()));
                })
            };
            let run = move || {
                let result = run_shard(io, memory, work);
                if let Err(error) = &result
                    && started.send(Err(host::explain_shard(io, error))).is_err()
                {
                    // All shards had started: without this one part of the clients would hang.
                    panic!("shard {id} cannot go on: {error}");
                }
                result
            };
            let thread = std::thread::Builder::new().name(format!("leat-shard-{id}")).spawn(run);
            self.threads.push(thread.map_err(|error| StartError::Executor(error.to_string()))?);
        }
        drop(started);
        for _ in 0..shards {
            all_started.recv().unwrap_or_else(|_| Err("its thread ended".to_owned())).map_err(StartError::Executor)?;
        }
        Ok(())
    }
}

/// Opens the store, and makes a service for each shard; none if nothing is to be stored.
pub(super) fn start_services(options: &Options) -> Result<Vec<ServicePlan>, StartError> {
    let jetstream = jetstream_options(options);
    let protocols = Protocols { streaming: options.streaming.as_ref(), jetstream: jetstream.as_ref() };
    if protocols.streaming.is_none() && protocols.jetstream.is_none() {
        return Ok(Vec::new());
    }
    let shards = u16::try_from(options.cores.len()).unwrap_or(u16::MAX);
    let started = start::start(protocols, store_options(options), shards, options);
    started.map_err(|error| StartError::Persistence(protocols.label(), error))
}

/// Does the work of a shard on the calling thread, with an executor if its I/O needs one.
fn run_shard(
    io: IoMethod,
    (ring_depth, io_memory): (usize, usize),
    work: impl FnOnce() -> io::Result<()> + 'static,
) -> io::Result<()> {
    if io == IoMethod::Epoll {
        return work();
    }
    // glommio itself binds threads only where it finds the processors described in /sys, and ends the process else.
    let executor = LocalExecutorBuilder::new(Placement::Unbound)
        .io_memory(io_memory)
        .ring_depth(ring_depth)
        .preempt_timer(PREEMPT_TIMER)
        .make()?;
    executor.run(async move { work() })
}

/// The addresses where clients connect, by host and port of the options, and the sockets of each shard in the same order.
type ClientListeners = (Vec<Vec<SocketAddr>>, Vec<Vec<Vec<TcpListener>>>);

fn listen_for_clients(options: &Options, shards: usize) -> Result<ClientListeners, StartError> {
    let more = options.also_listen.iter();
    let more = more.map(|ListenAddress { host, port }| (host.as_deref().unwrap_or(&options.host), *port));
    let mut listeners: Vec<Vec<Vec<TcpListener>>> = (0..shards).map(|_| Vec::new()).collect();
    if options.streaming_elsewhere().is_some() {
        return Ok((Vec::new(), listeners));
    }
    let mut addresses = Vec::with_capacity(1 + options.also_listen.len());
    for (host, port) in std::iter::once((options.host.as_str(), options.port)).chain(more) {
        let (found, of_shards) = bind(host, port, shards)?;
        addresses.push(found);
        listeners.iter_mut().zip(of_shards).for_each(|(listeners, more)| listeners.push(more));
    }
    Ok((addresses, listeners))
}

/// The options of JetStream, with the directory that is said for all stores and the defaults of this machine.
pub(crate) fn jetstream_options(options: &Options) -> Option<jetstream::Options> {
    let jetstream = options.jetstream.clone()?;
    Some(jetstream::Options {
        store_dir: jetstream.store_dir.or_else(|| options.store_dir.clone()),
        default_max_memory: options.default_max_memory_store(),
        default_max_storage: options.default_max_file_store(),
        awaits_servers: options.awaits_servers(),
        is_clustered: options.may_replicate(),
        has_gateways: options.gateway.is_some(),
        ..jetstream
    })
}

/// Where the files of the store are; `None` if there are none.
pub(crate) fn store_directory(options: &Options) -> Option<PathBuf> {
    let jetstream = jetstream_options(options);
    // A server with two directories does not start.
    Protocols { streaming: options.streaming.as_ref(), jetstream: jetstream.as_ref() }.directory().ok().flatten()
}

/// The keys of the store.
///
/// # Errors
/// They contradict each other, or one is missing.
pub(crate) fn store_keys(options: &Options) -> Result<Keys, CannotStart> {
    Protocols { streaming: options.streaming.as_ref(), jetstream: options.jetstream.as_ref() }.keys()
}

/// The listener for WebSocket before its thread runs.
struct WebSocketStart {
    listeners: Vec<Vec<TcpListener>>,
    /// At least one.
    addresses: Vec<SocketAddr>,
    host: String,
    listener: upgrades::Listener,
}

impl WebSocketStart {
    /// INFO for clients of this listener.
    fn info(&self, clients: &ServerInfo) -> ServerInfo {
        let has_tls = self.listener.tls.is_some();
        ServerInfo {
            host: self.host.clone(),
            port: self.addresses[0].port(),
            tls: TlsNotice { required: has_tls, verify: false, available: has_tls },
            ..clients.clone()
        }
    }
}

fn listen_for_websocket(
    options: &WebsocketOptions,
    takes_mqtt: bool,
    shards: usize,
    ocsp: &mut Ocsp,
) -> Result<WebSocketStart, StartError> {
    let tls = options.tls.as_ref().map(|tls| load_tls(tls, ocsp)).transpose().map_err(StartError::Tls)?;
    let host = options.host().to_owned();
    let (addresses, listeners) = bind(&host, options.port.unwrap_or(PortSpec::Any), shards)?;
    let rules = Rules {
        tls: tls.is_some(),
        takes_mqtt,
        same_origin: options.same_origin,
        compression: options.compression,
        origins: options.allowed_origins.iter().filter_map(|text| websocket::origin(text)).collect(),
        headers: options.headers.clone(),
        cookies: [&options.user_cookie, &options.pass_cookie, &options.token_cookie, &options.jwt_cookie]
            .map(Clone::clone),
        ..Rules::default()
    };
    let timeout = options.handshake_timeout.unwrap_or(UPGRADE_TIME);
    Ok(WebSocketStart { listeners, addresses, host, listener: upgrades::Listener { tls, rules, timeout } })
}

/// The listening sockets of each shard, and their addresses with the port that has become of it: one for each that the
/// host means.
type Bound = (Vec<SocketAddr>, Vec<Vec<TcpListener>>);

fn bind(host: &str, port: PortSpec, shards: usize) -> Result<Bound, StartError> {
    let addresses = listen::resolve(host, port.bind_number());
    let addresses = addresses.map_err(|error| StartError::Host(host.to_owned(), error))?;
    let failed = |error| StartError::Listen(host_and_port(host, port.bind_number()), error);
    let listeners = listen::bind_with_retries(&addresses, shards, UNTIL_GONE).map_err(failed)?;
    Ok((listen::addresses(&listeners[0]).map_err(failed)?, listeners))
}

/// How the stores of services are to work.
#[must_use]
pub fn store_options(options: &Options) -> store::Options {
    let defaults = store::Options::default();
    // The check of options keeps both in range.
    let max = u32::try_from(options.segment_size).unwrap_or(u32::MAX);
    let commit_delay_ns = i64::try_from(options.commit_delay_us.saturating_mul(1000)).unwrap_or(i64::MAX);
    let sizes = Sizes { max, ..defaults.log.sizes };
    let quota = jetstream_options(options).and_then(|jetstream| u64::try_from(jetstream.max_storage?).ok());
    let share = options.memory_limit().map_or(usize::MAX, |limit| limit / 16 / options.cores.len().max(1));
    let unflushed_max = share.clamp(UNFLUSHED_BYTES_MIN, defaults.log.unflushed_max);
    let log = log::Options { sizes, quota: quota.unwrap_or(u64::MAX), commit_delay_ns, unflushed_max, ..defaults.log };
    store::Options { log, cache_bytes: options.cache_size.unwrap_or(defaults.cache_bytes), ..defaults }
}

pub(crate) fn server_info(options: &Options, server_id: String, address: SocketAddr) -> ServerInfo {
    let (host, port) = advertised(options, address);
    ServerInfo {
        server_name: options.server_name.clone().unwrap_or_else(|| server_id.clone()),
        server_id,
        host,
        port,
        tls: notice(options),
        headers: !options.no_header_support,
        jetstream: options.jetstream.is_some(),
        domain: options.jetstream.as_ref().and_then(|jetstream| jetstream.domain.clone()),
    }
}
