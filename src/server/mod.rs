//! A running broker: shards on their threads ([`start`]), and the handle by which the control thread steers them.
//!
//! [`persistence`] makes the service in each shard that joins the stores, JetStream and NATS Streaming.
//!
//! # Beside the shards
//!
//! The *control thread* is the main thread of the process ([`control::run`]). It starts everything, then waits for
//! signals, which a thread of their own turns into values ([`control::signals`]). A start waits a little for the ports
//! and the store of a predecessor that is ending, unless a signal ends the server meanwhile
//! ([`crate::host::predecessor`]). The control thread talks to shards by [orders](crate::io::driver::Order) through a
//! channel, each followed by a ring of the doorbell; a shard obeys between two turns. Drain and lame duck mode are
//! sequences of such orders ([`Server::drain`]).
//!
//! *Monitoring* has one more thread, with an HTTP server. It asks for a [`crate::shard::snapshot`] by order, gets plain
//! values back, and makes JSON of them where no message waits for it. *Log lines* are queued for a thread that writes
//! them; when that queue is full lines are dropped and counted, and nobody waits ([`crate::host::logging`]).
//!
//! The *system account* has a thread too ([`crate::monitor::system`]). Shards hand it the requests to `$SYS.REQ`, and
//! events if anybody listens; it makes the same documents as monitoring, and a shard publishes them. It also runs
//! the resolver of accounts. One more thread asks the services of *auth callouts* (`control/callout.rs`).

pub(crate) mod control;
#[cfg(test)]
mod links_tests;
pub(crate) mod persistence;
mod start;
mod switch;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

pub use start::{StartError, store_options};
#[cfg(test)]
pub(crate) use start::{jetstream_options, server_info};
pub(crate) use start::{store_directory, store_keys};

use crossbeam_channel::{Receiver, Sender, bounded};

use crate::auth::AccessTable;
use crate::auth::accounts::trust::AccountTokens;
use crate::auth::callout::request::ServerKeys;
use crate::base::clock::Moment;
use crate::config::Options;
use crate::io::driver::{Order, Orders};
use crate::io::net::tls::handshakes::{Handshake, Handshakes, Opening};
use crate::io::net::tls::ocsp::Ocsp;
use crate::io::net::upgrades::Upgrades;
use crate::shard::memory::Budget;
use crate::shard::snapshot::{ConnKind, ServiceSnapshot, ShardSnapshot, Want};
use crate::shard::{Config, ServerState};
use crate::topology::{Certificates, Outer, Settings, Topology};
use crate::wire::info::{ServerInfo, TlsNotice};
use crate::wire::tls::{Context, Current, HandshakeFirst, LoadError, TlsOptions};

/// Longest wait for a shard's answer to the control thread.
const ANSWER_TIME: Duration = Duration::from_secs(2);
/// Longest wait for other servers to take the last messages.
const LEAVE_TIME: Duration = Duration::from_secs(10);
/// For a pause to end, and for what was read in it to be executed.
const CATCH_UP_TIME: Duration = Duration::from_secs(10);
/// Longest wait for a shard's answer about the health of its logs.
const FAULTS_TIME: Duration = Duration::from_millis(500);

/// A running server.
#[derive(Debug)]
pub struct Server {
    shared: Arc<ServerState>,
    shards: MonitorHandle,
    handshakes: Option<Handshakes>,
    upgrades: Option<Upgrades>,
    /// Some shards have a service inside, or will have.
    has_services: bool,
    /// They get it when this server becomes the active one of its fault-tolerance group.
    is_standby: bool,
    /// Disconnects when all shards have let go of the store of the services that were removed last.
    closing: Option<Receiver<()>>,
    budget: Arc<Budget>,
    side_ports: SidePorts,
    threads: Vec<JoinHandle<io::Result<()>>>,
    /// Where clients connect: for each host of the options the addresses that it means, at least one.
    addresses: Vec<Vec<SocketAddr>>,
    started: Moment,
    keys: Arc<ServerKeys>,
    info: Arc<ServerInfo>,
    /// What INFO says of it to clients of the WebSocket listener.
    websocket_info: Option<Arc<ServerInfo>>,
    access: Arc<AccessTable>,
    /// Connects it to other servers, with these certificates.
    topology: Topology,
    certificates: Arc<Certificates>,
    /// Keeps the staples of all certificates fresh.
    ocsp: Ocsp,
    /// The server whose clients NATS Streaming serves. This one has no addresses then.
    outer: Option<Outer>,
}

/// The listeners for clients beside that of NATS. One that is off has no addresses.
#[derive(Debug)]
struct SidePorts {
    websocket: Vec<SocketAddr>,
    mqtt: Vec<SocketAddr>,
    mqtt_handshakes: Option<Handshakes>,
}

impl Server {
    /// Where clients connect.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        first_address(&self.addresses)
    }

    /// Works by other options from now on; nothing in them may need a restart. Returns when all shards do so; gives the
    /// number of connections that had to be closed because there were too many.
    pub(crate) fn reload(&mut self, options: &Options) -> usize {
        self.info = Arc::new(start::server_info(options, self.info.server_id.clone(), self.address()));
        if let Some(info) = self.websocket_info.as_mut().map(Arc::make_mut) {
            (info.jetstream, info.domain) = (self.info.jetstream, self.info.domain.clone());
        }
        self.work_by(options, self.access.successor(options))
    }

    /// Has these accounts of the resolver from now on, under the options that are in force.
    pub(crate) fn set_accounts(&mut self, options: &Options, tokens: Arc<AccountTokens>) {
        self.work_by(options, self.access.with_accounts(options, tokens));
    }

    fn work_by(&mut self, options: &Options, access: AccessTable) -> usize {
        self.access = Arc::new(access);
        let config = Arc::new(self.config(options));
        let opening = self.handshakes.clone().zip(opening(options));
        let mut left =
            self.shards.ask_all(|answer| Order::Reload(config.clone(), opening.clone(), answer), answer_deadline());
        if left.len() < self.shards.orders.shards() {
            tracing::warn!("some shards are busy and will apply the new configuration a little later");
        }
        if let Some(outer) = &self.outer {
            outer.reload(options);
        }
        self.topology.reload(self.settings(options));
        let count: usize = left.iter().map(|(_, count)| count).sum();
        let excess = count.saturating_sub(options.max_connections);
        let mut quotas = vec![0; self.shards.orders.shards()];
        for _ in 0..excess {
            if let Some((fullest, count)) = left.iter_mut().max_by_key(|(_, count)| *count) {
                *count -= 1;
                quotas[usize::from(*fullest)] += 1;
            }
        }
        let mut quotas = quotas.into_iter();
        self.shards.orders.give_all(|| Order::FinishReload(quotas.next().unwrap_or(0)));
        excess
    }

    /// A handle that asks shards for monitoring values from any thread.
    #[must_use]
    pub fn monitor(&self) -> MonitorHandle {
        self.shards.clone()
    }

    /// The TLS of clients, if they have any by these options.
    #[must_use]
    pub(crate) fn tls(&self, options: &Options) -> Option<Current> {
        options.tls.as_ref()?;
        self.handshakes.as_ref()?.context().cloned()
    }

    /// Reads certificates anew, for the handshakes that begin from now on. Whether clients begin one, and when, follows
    /// with [`Server::reload`].
    ///
    /// # Errors
    /// When they cannot be used, or no thread can be started for the first handshakes; what is in use stays.
    pub(crate) fn reload_tls(&mut self, options: &Options) -> Result<(), StartError> {
        let mut ocsp = Ocsp::new(options, Some(&self.ocsp));
        let mut load =
            |tls: Option<&TlsOptions>| tls.map(|tls| load_tls(tls, &mut ocsp)).transpose().map_err(StartError::Tls);
        let clients = load(options.tls.as_ref())?;
        let websocket = load(options.websocket.as_ref().and_then(|websocket| websocket.tls.as_ref()))?;
        let mqtt = load(options.mqtt_tls())?;
        let of_servers = Certificates::load(options, &mut ocsp).map_err(StartError::Tls)?;
        ocsp.start().map_err(StartError::Thread)?;
        if let Some(context) = clients {
            match self.handshakes.as_ref().and_then(Handshakes::context) {
                Some(current) => current.replace(context),
                None => {
                    let threads = Handshakes::start(Some(context), &self.shards.orders);
                    self.handshakes = Some(threads.map_err(StartError::Handshakes)?);
                }
            }
        }
        let websocket = self.upgrades.as_ref().and_then(Upgrades::context).zip(websocket);
        let mqtt = self.side_ports.mqtt_handshakes.as_ref().and_then(Handshakes::context).zip(mqtt);
        websocket.into_iter().chain(mqtt).for_each(|(current, context)| current.replace(context));
        self.certificates = Arc::new(of_servers);
        self.ocsp = ocsp;
        Ok(())
    }

    /// Accepts no more clients.
    pub(crate) fn stop_listening(&self) {
        self.shards.ask_all(Order::StopListening, answer_deadline());
    }

    /// Tells clients that the server is about to go (lame duck).
    pub(crate) fn announce_lame_duck(&self) {
        self.topology.announce_lame_duck();
        self.shared.lame_duck.store(true, std::sync::atomic::Ordering::Relaxed);
        self.shards.orders.give_all(|| Order::AnnounceLameDuck);
    }

    /// Has services give their work to other servers, and waits for that for at most `time`.
    pub(crate) fn hand_over(&self, time: Duration) {
        self.shards.orders.give_all(|| Order::HandOver);
        self.repeat_order(Order::CountHandovers, Instant::now() + time, || true);
    }

    /// Closes up to `count` connections of the shard that has most.
    pub(crate) fn close_some(&self, count: usize) {
        self.shards.orders.give(self.shared.fullest_shard(), Order::CloseSome(count));
    }

    /// Reads what clients have sent, delivers it, has it answered by services, and closes connections as their output
    /// drains, for at most `time`.
    /// Half of it is for reading: clients that never stop sending are cut short then. What a handover has held up comes
    /// first, and has time of its own.
    pub fn drain(&self, time: Duration) {
        self.stop_listening();
        self.repeat_order(Order::HurryPausedInput, Instant::now() + CATCH_UP_TIME, || true);
        let read_deadline = Instant::now() + time / 2;
        let deadline = read_deadline + time / 2;
        // What one shard has read may be for the service of another one.
        for _ in 0..=usize::from(self.has_services) {
            self.shards.ask_all(Order::DrainInput, read_deadline);
        }
        self.repeat_order(Order::CloseIdle, deadline, || self.shared.connections() == 0);
    }

    /// Gives all shards an order again and again, until they answer that nothing is left and the rest `is_done` too.
    fn repeat_order(&self, order: fn(Sender<usize>) -> Order, deadline: Instant, is_done: impl Fn() -> bool) {
        loop {
            let left: usize = self.shards.ask_all(order, answer_deadline()).into_iter().sum();
            if (left == 0 && is_done()) || Instant::now() >= deadline {
                return;
            }
            std::thread::sleep(Duration::from_millis(2));
        }
    }

    /// Ends all shards; clients' connections are closed as they are. Other servers get what is queued for them, and
    /// services are stopped first, which may take some seconds.
    pub fn stop(&mut self) {
        self.topology.stop();
        if let Some(outer) = &mut self.outer {
            outer.stop();
        }
        self.repeat_order(Order::LeaveNeighbours, Instant::now() + LEAVE_TIME, || true);
        self.shards.orders.give_all(|| Order::Stop);
        for thread in self.threads.drain(..) {
            match thread.join() {
                Ok(Ok(())) => {}
                Ok(Err(error)) => tracing::error!("a shard ended with an error: {error}"),
                Err(_) => tracing::error!("a shard's thread panicked"),
            }
        }
    }

    fn settings(&self, options: &Options) -> Settings {
        Settings {
            options: options.clone(),
            access: self.access.clone(),
            info: self.info.clone(),
            websocket_port: self.side_ports.websocket.first().map(SocketAddr::port),
            certificates: self.certificates.clone(),
            is_standby: self.is_standby,
        }
    }

    fn config(&self, options: &Options) -> Config {
        let config = Config::new(options, self.shards.orders.shards(), self.access.clone(), self.info.clone());
        Config { websocket_info: self.websocket_info.clone(), budget: self.budget.clone(), ..config }
    }
}

/// Port 0 if there is none.
fn first_address(addresses: &[Vec<SocketAddr>]) -> SocketAddr {
    addresses.first().map_or(([0; 4], 0).into(), |of_host| of_host[0])
}

fn answer_deadline() -> Instant {
    Instant::now() + ANSWER_TIME
}

/// Gives shards orders, and asks them for monitoring values.
#[derive(Clone, Debug)]
pub struct MonitorHandle {
    orders: Orders,
}

impl MonitorHandle {
    /// What `want` asks for, from every shard; waits for at most two seconds.
    #[must_use]
    pub(crate) fn snapshots(&self, want: Want) -> Vec<ShardSnapshot> {
        self.snapshots_until(want, answer_deadline())
    }

    /// The shards' services with their faults and warnings, but no details; waits for at most half a second.
    #[must_use]
    pub fn services(&self) -> Vec<ServiceSnapshot> {
        let all = self.snapshots_until(Want::default(), Instant::now() + FAULTS_TIME);
        all.into_iter().filter_map(|snapshot| snapshot.service).collect()
    }

    fn snapshots_until(&self, want: Want, deadline: Instant) -> Vec<ShardSnapshot> {
        let mut all = self.ask_all(|answer| Order::Snapshot(want.clone(), answer), deadline);
        all.sort_by_key(|snapshot| snapshot.shard);
        all
    }

    /// The answers to an order; shards that do not answer until `deadline` are left out.
    fn ask_all<T>(&self, order: impl Fn(Sender<T>) -> Order, deadline: Instant) -> Vec<T> {
        let (answer, answers) = bounded(self.orders.shards());
        self.orders.give_all(|| order(answer.clone()));
        drop(answer);
        (0..self.orders.shards()).map_while(|_| answers.recv_deadline(deadline).ok()).collect()
    }
}

impl Drop for Server {
    /// Whoever gives up after the start leaves nothing behind either.
    fn drop(&mut self) {
        self.stop();
    }
}

fn notice(options: &Options) -> TlsNotice {
    let Some(tls) = &options.tls else { return TlsNotice::default() };
    TlsNotice { required: !options.allow_non_tls, verify: tls.verify, available: options.allow_non_tls }
}

/// What comes before the commands of clients; `None` if nothing does.
fn opening(options: &Options) -> Option<Opening> {
    let optional = options.allow_non_tls;
    let handshake = match options.tls.as_ref().map(|tls| tls.handshake_first) {
        None => Handshake::None,
        Some(HandshakeFirst::No) if optional => Handshake::Optional,
        Some(HandshakeFirst::No) => Handshake::AfterInfo,
        Some(HandshakeFirst::Yes) => Handshake::First,
        Some(HandshakeFirst::Within(time)) => Handshake::FirstWithin { time, is_optional: optional },
    };
    let proxied = options.proxy_protocol;
    (proxied || handshake != Handshake::None).then_some(Opening { proxied, handshake, is_mqtt: false })
}

fn load_tls(options: &TlsOptions, ocsp: &mut Ocsp) -> Result<Context, LoadError> {
    let context = ocsp.accepting(options, ConnKind::Client)?;
    for warning in context.warnings() {
        tracing::warn!("{warning}");
    }
    Ok(context)
}

/// What `client_advertise` says, and where that says nothing the address listened on.
fn advertised(options: &Options, address: SocketAddr) -> (String, u16) {
    match options.advertised() {
        Ok(Some((host, port))) => (host, port.unwrap_or(address.port())),
        // Options that have been checked give no error.
        Ok(None) | Err(_) => (options.host.clone(), address.port()),
    }
}
