//! The control thread: what a server does beside moving messages.
//!
//! [`run`] starts everything in the reference's order, then waits for signals: stop, drain, lame duck, log reopening,
//! reload of the configuration. It talks to shards by orders and gets plain values back; nothing here runs on a shard.
//!
//! # Reload
//!
//! When the configuration is read again, the tables of keys tell what has changed ([`crate::config::diff`]); one key
//! that needs a restart refuses the whole. The control thread then gives every shard its new [`crate::shard::Config`],
//! with a new [`crate::auth::AccessTable`], which the shard takes between two turns ([`crate::shard::Shard::reload`]).
//! Shards do so one after the other, and messages go on between them: an account keeps its number for ever, and a shard
//! that hears of one it does not know yet makes room for it. Clients are looked at one by one: each remembers why it is
//! what it is ([`crate::auth::Basis`]), and nobody has to log in again.

mod backup;
mod callout;
mod ft_group;
pub(crate) mod lame_duck;
pub(crate) mod reload;
pub(crate) mod signals;
mod system;

use std::io;
use std::net::{SocketAddr, TcpListener};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, SystemTime};

use crossbeam_channel::{Receiver, Sender, after, bounded, never, select};
use tokio::sync::watch;

use crate::auth::AccessTable;
use crate::auth::accounts::trust::AccountTokens;
use crate::backup::Archivers;
use crate::base::clock::Moment;
use crate::base::sys::BlockedSignals;
use crate::base::version;
use crate::config::{Options, host_and_port};
use crate::host::logging::{FATAL, Logging};
use crate::host::ports::{self, Ports, PortsFile};
use crate::host::predecessor::{self, UNTIL_DRAINED};
use crate::host::{self, Prepared, Problem};
use crate::io::disk::log_directory::space_for_store;
use crate::io::net::listen;
use crate::monitor::system::{Announcement, SystemThread};
use crate::monitor::{self, Facts, MonitorServer, Readiness, Reporter, Source};
use crate::resolver::Resolver;
use crate::server::{MonitorHandle, Server};
use crate::shard::ServerState;
use crate::shard::snapshot::{ServiceSnapshot, ShardSnapshot, Want};
use crate::topology::{Outer, Overview};
use crate::wire::info::ServerInfo;
use crate::wire::tls::{Context, Current, HandshakeFirst, ocsp};
use callout::CalloutThread;
use ft_group::Role;
use signals::ControlEvent;
use system::{ReloadRequest, Steering};

/// Longest waits of a stop: for other servers to take over the streams that this one leads, and for queued output.
const HANDOVER_TIME: Duration = Duration::from_secs(10);
const DRAIN_TIME: Duration = Duration::from_secs(2);
/// Signals that wait for the control thread; more of one kind merge.
const EVENTS_QUEUED: usize = 16;
/// Calendar time is looked at this often, since the clock can be set.
const CLOCK_TRUST: Duration = Duration::from_secs(60);

/// Reads the configuration again: the options, and what is to be said about them.
pub(crate) type ReadAgain<'a> = &'a dyn Fn() -> Result<(Options, Vec<String>), String>;

/// Brings the files of another server into the store, before that is opened.
pub(crate) type Import = Box<dyn FnOnce() -> Result<(), String>>;
/// Finds the import that a start needs, or why the start is refused.
pub(crate) type PlanImport = fn(&Options) -> Result<Option<Import>, String>;

/// What the executable provides for as long as the server runs.
#[derive(Clone, Copy)]
struct Launcher<'a> {
    logging: &'a Logging,
    read_again: ReadAgain<'a>,
    plan_import: PlanImport,
}

/// Runs a server until a signal ends it. `prepared` is what [`host::prepare`] found, and `signals` are of
/// [`signals::block`]. The error is one line for standard error; it has been logged as fatal.
///
/// # Errors
/// When the server cannot be started.
pub(crate) fn run(
    options: Options,
    prepared: Result<Prepared, Problem>,
    signals: BlockedSignals,
    warnings: &[String],
    logging: &Logging,
    read_again: ReadAgain<'_>,
    plan_import: PlanImport,
) -> Result<(), String> {
    let (sender, events) = bounded(EVENTS_QUEUED);
    // The control thread may be waiting for a predecessor, and shall not when the server is to end.
    let announce = |event: ControlEvent| {
        if event.is_last() {
            predecessor::cancel()
        }
    };
    let watched =
        signals::watch(signals, sender, announce).map_err(|error| format!("Error setting up signals: {error}"));
    let outcome = match watched.and_then(|()| start(options, prepared, warnings, plan_import, events.clone())) {
        Ok(running) => running.wait(Launcher { logging, read_again, plan_import }),
        Err(reason) if predecessor::is_cancelled() => {
            // The signal has been announced, and may still be on its way.
            if let Some(event) = events.iter().find(|event| event.is_last()) {
                tracing::info!("Trapped {:?} signal", event.signal_name());
            }
            tracing::info!("Not started: {reason}");
            tracing::info!("Server Exiting..");
            Ok(())
        }
        Err(error) => Err(error),
    };
    if let Err(error) = &outcome {
        tracing::error!(target: FATAL, "{error}");
    }
    logging.flush();
    outcome
}

fn start(
    mut options: Options,
    prepared: Result<Prepared, Problem>,
    warnings: &[String],
    plan_import: PlanImport,
    events: Receiver<ControlEvent>,
) -> Result<Running, String> {
    let Prepared { problems, cores } = prepared.map_err(|problem| problem.to_string())?;
    tracing::info!("Starting leat");
    tracing::info!("  Version:  {} (nats-server {})", version::VERSION, version::COMPATIBLE_WITH);
    if let Some(name) = &options.server_name {
        tracing::info!("  Name:     {name}");
    }
    tracing::info!("  Cores:    {cores}");
    if let Some(io) = options.io {
        tracing::info!("  I/O:      {}", io.name());
    }
    if let Some(limit) = options.memory_limit() {
        tracing::info!("  Memory:   {} MiB", limit >> 20);
    }
    if let Some(file) = &options.config_file {
        tracing::info!("Using configuration file: {} ({})", file.display(), options.config_digest);
    }
    for warning in warnings {
        tracing::warn!("{warning}");
    }
    for problem in problems {
        tracing::warn!("{problem}");
    }
    let monitoring = Monitoring::bind(&options)?;
    let role = Role::at_start(&options)?;
    if !role.is_standby()
        && let Some(import) = plan_import(&options)?
    {
        let meanwhile = monitoring.as_ref().map(|monitoring| monitoring.serve_while_importing(&options)).transpose()?;
        import()?;
        if let Some(meanwhile) = meanwhile {
            meanwhile.stop();
        }
    }
    measure_disk(&mut options);
    let server = if role.is_standby() { Server::start_as_standby(&options) } else { Server::start(&options) };
    let mut server = server.map_err(|error| error.to_string())?;
    if options.access.operators.resolves_later() {
        // Once the shards answer, they have asked for the accounts of their streams.
        drop(server.monitor().snapshots(Want::default()));
    }
    let resolver = Resolver::open(&options, server.access.wanted().clone());
    let mut resolver = resolver.map_err(|error| format!("Could not start resolver: {error}"))?;
    if let Some(resolver) = &mut resolver {
        resolver.apply_changes(true, |tokens| {
            server.set_accounts(&options, tokens);
            true
        });
    }
    let options = Arc::new(options);
    let in_force = Arc::new(Mutex::new(InForce::now(&options, &server, server.started.label)));
    let monitoring_tls = monitoring.as_ref().and_then(|monitoring| monitoring.tls.clone());
    monitoring_tls.iter().for_each(|tls| server.ocsp.share_staples(&tls.get()));
    let monitoring_at = monitoring.as_ref().map(|found| (found.scheme, found.listens_on.clone()));
    let addresses = client_addresses(&options, &server);
    let archivers = Arc::new(Archivers::new(Arc::new(server.monitor())));
    let source = Arc::new(BrokerSource {
        archivers: archivers.clone(),
        shared: server.shared.clone(),
        shards: server.monitor(),
        is_connected: server.outer.as_ref().map(Outer::is_connected),
        in_force: in_force.clone(),
        overview: server.topology.overview(),
        started: server.started,
        more_addresses: addresses.iter().skip(1).cloned().collect(),
        monitoring_port: monitoring.as_ref().map_or(0, |monitoring| monitoring.listens_on[0].port()),
        websocket_port: server.side_ports.websocket.first().map(SocketAddr::port),
        mqtt_port: server.side_ports.mqtt.first().map(SocketAddr::port),
        ocsp_cache: server.ocsp.cache(),
    });
    let reporter = Arc::new(Reporter::new(source.clone()));
    let (asking, reloads) = bounded(0);
    let steering = Steering { shards: server.monitor(), reloads: asking };
    let system = SystemThread::start(reporter.clone(), steering.clone(), resolver);
    let system = system.map_err(|error| format!("Error starting the thread of the system account: {error}"))?;
    let callouts = CalloutThread::start(source, steering, server.keys.clone());
    let callouts = callouts.map_err(|error| format!("Error starting the thread for auth callouts: {error}"))?;
    server.open().map_err(|error| error.to_string())?;
    let monitor = monitoring.map(|monitoring| monitoring.serve(reporter)).transpose()?;
    for address in &addresses {
        tracing::info!("Listening for client connections on {address}");
    }
    if let Some(tls) = &options.tls {
        let how = if options.allow_non_tls { "available" } else { "required" };
        tracing::info!("TLS {how} for client connections");
        if tls.handshake_first == HandshakeFirst::Yes {
            tracing::warn!("Clients that are not using \"TLS Handshake First\" option will fail to connect");
        }
    }
    tracing::info!("  ID:       {}", server.info.server_id);
    if let Some(path) = &options.pid_file {
        let wrote = host::write_pid_file(path);
        wrote.map_err(|error| format!("could not write pid file {}: {error}", path.display()))?;
    }
    let websocket_addresses = &server.side_ports.websocket;
    let websocket = options.websocket.as_ref().zip(websocket_addresses.first()).map(|(websocket, address)| {
        let scheme = if websocket.tls.is_some() { "wss" } else { "ws" };
        let shown = host_and_port(websocket.host(), address.port());
        tracing::info!("Listening for websocket clients on {scheme}://{shown}");
        (scheme, websocket_addresses.to_vec())
    });
    let mqtt = options.mqtt_listener().zip(server.side_ports.mqtt.first()).map(|(mqtt, address)| {
        let scheme = if mqtt.tls.is_some() { "tls" } else { "mqtt" };
        tracing::info!("Listening for MQTT clients on {scheme}://{}", host_and_port(mqtt.host(), address.port()));
        (scheme, server.side_ports.mqtt.clone())
    });
    let routes = options.routing().zip(server.topology.overview().borrow().route_port);
    let routes = routes.and_then(|(cluster, port)| listen::resolve(cluster.link.host(), port).ok()).unwrap_or_default();
    let urls = Urls { clients: server.addresses.concat(), routes, monitoring: monitoring_at, websocket, mqtt };
    let ports_file = urls.write(&options)?;
    tracing::info!("Server is ready");
    if options.streaming.is_some() && !role.is_standby() {
        tracing::info!("STREAM: Streaming Server is ready");
    }
    let running = Running {
        archivers,
        server,
        role,
        options,
        in_force,
        monitor,
        monitoring_tls,
        system,
        callouts,
        reloads,
        events,
        urls,
        ports_file,
    };
    running.configure_archivers();
    Ok(running)
}

fn measure_disk(options: &mut Options) {
    options.machine.disk = super::store_directory(options).and_then(|path| space_for_store(&path, &options.data_dirs));
}

/// Where clients connect: hosts as they are configured, with the ports that have become of theirs.
fn client_addresses(options: &Options, server: &Server) -> Vec<String> {
    let more = options.also_listen.iter().map(|address| address.host.as_deref().unwrap_or(&options.host));
    let hosts = std::iter::once(options.host.as_str()).chain(more);
    hosts.zip(&server.addresses).map(|(host, means)| host_and_port(host, means[0].port())).collect()
}

/// What the ports file says.
struct Urls {
    clients: Vec<SocketAddr>,
    routes: Vec<SocketAddr>,
    /// With the scheme.
    monitoring: Option<(&'static str, Vec<SocketAddr>)>,
    websocket: Option<(&'static str, Vec<SocketAddr>)>,
    mqtt: Option<(&'static str, Vec<SocketAddr>)>,
}

impl Urls {
    /// Writes the ports file, if it is wanted.
    fn write(&self, options: &Options) -> Result<Option<PortsFile>, String> {
        let Some(dir) = options.ports_file_dir.as_deref() else { return Ok(None) };
        let scheme = if options.requires_tls() { "tls" } else { "nats" };
        let urls = |scheme, addresses: &[SocketAddr]| -> Vec<String> {
            addresses.iter().flat_map(|address| ports::urls(scheme, *address)).collect()
        };
        let nats = urls(scheme, &self.clients);
        let [monitoring, websocket, mqtt] = [&self.monitoring, &self.websocket, &self.mqtt]
            .map(|listener| listener.as_ref().map(|(scheme, addresses)| urls(scheme, addresses)).unwrap_or_default());
        let has_tls = options.routing().is_some_and(|cluster| cluster.link.tls.is_some());
        let cluster = urls(if has_tls { "tls" } else { "nats" }, &self.routes);
        let file = ports::write(dir, std::process::id(), &Ports { nats, monitoring, cluster, websocket, mqtt });
        file.map(Some).map_err(|error| format!("could not write ports file in {}: {error}", dir.display()))
    }
}

/// The monitoring listener before it serves.
struct Monitoring {
    listeners: Vec<TcpListener>,
    tls: Option<Current>,
    scheme: &'static str,
    /// `host:port`.
    address: String,
    /// At least one.
    listens_on: Vec<SocketAddr>,
}

impl Monitoring {
    /// Binds the port that the options name, if they name one, and reads its certificates.
    fn bind(options: &Options) -> Result<Option<Self>, String> {
        let Some(port) = options.https_port.or(options.http_port) else { return Ok(None) };
        let tls = monitoring_context(options)?.map(Current::new);
        let (host, port) = (options.http_host(), port.bind_number());
        let bound = listen::resolve(host, port).and_then(|addresses| {
            let listeners =
                listen::bind_with_retries(&addresses, 1, UNTIL_DRAINED)?.pop().ok_or(io::ErrorKind::NotFound)?;
            let listens_on = listen::addresses(&listeners)?;
            Ok((listeners, listens_on))
        });
        let at = host_and_port(host, port);
        let (listeners, listens_on) =
            bound.map_err(|error| format!("Error listening on monitoring port: {at}, {error}"))?;
        let scheme = if tls.is_some() { "https" } else { "http" };
        let address = host_and_port(host, listens_on[0].port());
        Ok(Some(Self { listeners, tls, scheme, address, listens_on }))
    }

    /// The sockets stay bound when this server is stopped, so that no probe is refused before [`Monitoring::serve`].
    fn serve_while_importing(&self, options: &Options) -> Result<MonitorServer, String> {
        tracing::info!("Answering probes on {} during the import", self.address);
        let listeners = self.listeners.iter().map(TcpListener::try_clone).collect::<io::Result<_>>();
        let monitor = listeners.and_then(|all| monitor::serve_while_importing(all, self.tls.clone(), options));
        monitor.map_err(|error| format!("Error starting the monitor: {error}"))
    }

    fn serve(self, reporter: Arc<Reporter>) -> Result<MonitorServer, String> {
        tracing::info!("Starting {} monitor on {}", self.scheme, self.address);
        let monitor = monitor::serve(self.listeners, self.tls, reporter);
        monitor.map_err(|error| format!("Error starting the monitor: {error}"))
    }
}

/// What monitoring inside TLS works with, if it is to be inside TLS: the certificates for clients, without asking
/// anybody for one.
fn monitoring_context(options: &Options) -> Result<Option<Context>, String> {
    let tls = options.tls.as_ref().filter(|_| options.https_port.is_some());
    tls.map(Context::load_without_clients).transpose().map_err(|error| error.to_string())
}

/// A started server and what belongs to it.
struct Running {
    server: Server,
    /// Behind the server, because the lease is given back when the store is closed.
    role: Role,
    options: Arc<Options>,
    /// The same for monitoring.
    in_force: Arc<Mutex<InForce>>,
    monitor: Option<MonitorServer>,
    /// Its TLS, if it has any.
    monitoring_tls: Option<Current>,
    system: SystemThread,
    callouts: CalloutThread,
    archivers: Arc<Archivers>,
    reloads: Receiver<ReloadRequest>,
    events: Receiver<ControlEvent>,
    urls: Urls,
    ports_file: Option<PortsFile>,
}

impl Running {
    /// Acts on signals until one of them ends the server, or a standby fails to take over.
    fn wait(mut self, launcher: Launcher<'_>) -> Result<(), String> {
        let outcome = loop {
            let event = match self.next_event(launcher) {
                Ok(Some(event)) => event,
                Ok(None) => break Ok(()),
                // The signal that has ended the takeover is on its way.
                Err(_) if predecessor::is_cancelled() => continue,
                Err(error) => break Err(error),
            };
            tracing::info!("Trapped {:?} signal", event.signal_name());
            if event.is_last() {
                self.role.stop_waiting();
            }
            match event {
                ControlEvent::Reopen => launcher.logging.reopen(),
                ControlEvent::Reload => _ = self.reload(launcher),
                ControlEvent::Stop | ControlEvent::Drain => break Ok(()),
                ControlEvent::LameDuck => {
                    self.system.announce(Announcement::LameDuck);
                    self.run_as_lame_duck(launcher.logging);
                    break Ok(());
                }
            }
        };
        // Whoever asks for a reload from now on finds nobody there.
        self.reloads = never();
        tracing::info!("Initiating Shutdown...");
        self.archivers.backup.stop();
        self.server.stop_listening();
        self.server.hand_over(HANDOVER_TIME);
        // While the clients here can still hear it.
        self.system.announce(Announcement::Shutdown);
        self.server.drain(DRAIN_TIME);
        // Clients may have read from the archive until now.
        self.archivers.tiering.stop();
        drop(self.ports_file.take());
        if let Some(monitor) = self.monitor.take() {
            monitor.stop();
        }
        self.server.stop();
        tracing::info!("Server Exiting..");
        outcome
    }

    /// The next signal; `None` at the end. Meanwhile accounts come and go as their tokens say, the system account
    /// gets the reloads that it asks for, and a standby takes over.
    fn next_event(&mut self, launcher: Launcher<'_>) -> Result<Option<ControlEvent>, String> {
        loop {
            let left = self.follow_calendar();
            select! {
                recv(self.events) -> event => return Ok(event.ok()),
                recv(self.server.ocsp.revocations()) -> reason => return Err(reason.map_err(|error| error.to_string())?),
                recv(self.role.takeover()) -> lease => {
                    self.role.stop_waiting();
                    self.take_over(lease.map_err(|error| error.to_string())??, launcher.plan_import)?;
                    self.configure_archivers();
                }
                recv(self.reloads) -> request => match request {
                    Ok(ReloadRequest::Configuration(outcome)) => _ = outcome.send(self.reload(launcher)),
                    Ok(ReloadRequest::Accounts(tokens, done)) => self.set_accounts(tokens, &done),
                    Err(_) => self.reloads = never(),
                },
                recv(left.map_or_else(never, |left| after(left.min(CLOCK_TRUST)))) -> _ => {}
            }
        }
    }

    /// Lets accounts come and go whose time it is, and gives how long it is until the next.
    fn follow_calendar(&mut self) -> Option<Duration> {
        loop {
            let left = self.server.access.next_change()?.duration_since(SystemTime::now()).unwrap_or_default();
            if !left.is_zero() {
                return Some(left);
            }
            tracing::debug!("The JWT of an account begins or ceases to be in force");
            self.server.reload(&self.options);
            self.show_accounts();
            self.system.announce(Announcement::AccountsChanged);
        }
    }

    fn set_accounts(&mut self, tokens: Arc<AccountTokens>, done: &Sender<()>) {
        self.server.set_accounts(&self.options, tokens);
        self.show_accounts();
        let _ = done.send(());
    }

    /// Lets the other threads see the access table that the shards have got.
    fn show_accounts(&self) {
        self.in_force.lock().unwrap_or_else(PoisonError::into_inner).access = self.server.access.clone();
        self.callouts.follow_table();
    }
}

/// What a reload replaces, for monitoring.
#[derive(Clone)]
struct InForce {
    options: Arc<Options>,
    info: Arc<ServerInfo>,
    access: Arc<AccessTable>,
    /// The TLS of clients.
    tls: Option<Current>,
    since: SystemTime,
    is_standby: bool,
    has_services: bool,
}

impl InForce {
    fn now(options: &Arc<Options>, server: &Server, since: SystemTime) -> Self {
        Self {
            options: options.clone(),
            info: server.info.clone(),
            access: server.access.clone(),
            tls: server.tls(options),
            since,
            is_standby: server.is_standby,
            has_services: server.has_services,
        }
    }
}

/// The broker as monitoring sees it.
struct BrokerSource {
    archivers: Arc<Archivers>,
    shared: Arc<ServerState>,
    shards: MonitorHandle,
    /// To the server whose clients NATS Streaming serves, if that is another one.
    is_connected: Option<Arc<AtomicBool>>,
    in_force: Arc<Mutex<InForce>>,
    overview: watch::Receiver<Overview>,
    started: Moment,
    more_addresses: Vec<String>,
    monitoring_port: u16,
    websocket_port: Option<u16>,
    mqtt_port: Option<u16>,
    ocsp_cache: ocsp::Cache,
}

impl Source for BrokerSource {
    fn facts(&self) -> Facts {
        // Nobody panics while he holds it: it is cloned or replaced.
        let InForce { options, info, access, tls, since, is_standby, has_services } =
            self.in_force.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let lame_duck = self.shared.lame_duck.load(Ordering::Relaxed);
        let store_dir = super::store_directory(&options);
        Facts {
            server_id: info.server_id.clone(),
            server_name: info.server_name.clone(),
            host: info.host.clone(),
            port: info.port,
            more_addresses: self.more_addresses.clone(),
            monitoring_port: self.monitoring_port,
            websocket_port: self.websocket_port,
            mqtt_port: self.mqtt_port,
            ocsp_cache: self.ocsp_cache.clone(),
            access,
            overview: self.overview.borrow().clone(),
            start: self.started,
            config_load_time: since,
            config_digest: options.config_digest.clone(),
            options,
            total_connections: self.shared.total_connections(),
            certificate_not_after: tls.and_then(|tls| tls.get().not_after()),
            readiness: match &self.is_connected {
                _ if lame_duck => Readiness::LameDuck,
                Some(is_connected) if !is_connected.load(Ordering::Relaxed) => Readiness::Disconnected,
                _ => Readiness::Accepting,
            },
            archivers: Some(self.archivers.clone()),
            store_dir,
            stores: has_services,
            is_standby,
        }
    }

    fn shards(&self, want: Want) -> Vec<ShardSnapshot> {
        self.shards.snapshots(want)
    }

    fn services(&self) -> Vec<ServiceSnapshot> {
        self.shards.services()
    }
}
