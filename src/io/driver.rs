//! Runs a shard: takes turns, accepts connections, obeys orders, and sleeps when there is nothing to do.
//!
//! Readiness of sockets comes from the shard's own poller; the look between two turns costs no system call. Nothing else
//! runs on the shard's thread, so it may block the thread while it sleeps. Between turns without work it may spin for a
//! moment (`Spin`).
#![expect(unsafe_code, reason = "system calls without a safe wrapper")]

use std::fmt;
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, Sender};

use super::net::acceptor::Acceptor;
use super::net::logins::Logins;
use super::net::sockets::{Carrier, ListenerNumber, Sockets};
use super::net::tls::handshakes::{Handshake, Handshakes, Opening, Outcome, Place};
use super::net::upgrades::{Upgraded, Upgrades};
use crate::auth::Decision;
use crate::base::clock::Clock;
use crate::config::IoMethod;
use crate::io::disk::log_directory::LogDirectory;
use crate::io::disk::store_directory::StoreDirectory;
use crate::io::poller::doorbell::Doorbell;
use crate::shard::connection::secure::{Arrival, Failure, Greeting, Severity};
use crate::shard::neighbours::handover::{ClusterNotice, Established, Instruction};
use crate::shard::peers::EstablishedLink;
use crate::shard::service::{Roster, Service};
use crate::shard::slots::ConnSlot;
use crate::shard::snapshot::{ShardSnapshot, Want};
use crate::shard::{Config, Next, ServerState, Shard};
use crate::storage::log::LogId;

/// What other threads ask of a shard. Followed by a ring of its doorbell.
#[derive(Debug)]
pub(crate) enum Order {
    /// Take over a connection that another shard has accepted.
    Adopt(TcpStream, SocketAddr),
    /// The same for MQTT.
    AdoptMqtt(TcpStream, SocketAddr),
    /// The verdict about a login that took long.
    LoginDecided {
        /// Slot of the connection.
        slot: ConnSlot,
        /// Its id.
        cid: u64,
        /// What it may be.
        decision: Decision,
    },
    /// Take over a connection that has become a WebSocket.
    AdoptWebSocket(Box<Upgraded>),
    /// The opening of a connection has ended.
    Opened {
        /// The connection.
        place: Place,
        /// The client's own address, if a load balancer has told it.
        source: Option<SocketAddr>,
        /// How it goes on.
        outcome: Outcome,
    },
    /// Take over a connection to another server.
    AdoptNeighbour(Carrier, Box<Established>),
    /// Do something with the connection to another server that has this id.
    Instruct(u64, Instruction),
    /// Tell clients of the cluster.
    SetCluster(Arc<ClusterNotice>),
    /// Take over this shard's connections of a replication link.
    AdoptLink(Vec<Carrier>, Box<EstablishedLink>),
    /// Close the replication link that has this id.
    CloseLink(u64),
    /// Take a service in; answered when it is subscribed.
    Host(Box<ServicePlan>, Sender<()>),
    /// Give the service no more messages.
    WithdrawService,
    /// Answered with 1 while the service has not answered all that it has taken, else with 0.
    CountUnanswered(Sender<usize>),
    /// Stop the service and take it out. The sender is dropped when the shard has let go of the store.
    RemoveService(Sender<()>),
    /// Tell the service of its peers.
    SetRoster(Arc<Roster>),
    /// Answered with 1 while the service hands work over to peers, else with 0.
    CountHandovers(Sender<usize>),
    /// Answered with the number of connections that a handover has held up, and that have not caught up yet.
    HurryPausedInput(Sender<usize>),
    /// Close the connections to servers that have got everything; answered with the number of the others.
    LeaveNeighbours(Sender<usize>),
    /// Answer a monitoring request.
    Snapshot(Want, Sender<ShardSnapshot>),
    /// Give the service a task of the backup.
    Export(Box<dyn std::any::Any + Send>),
    /// Do something for the system account.
    System(crate::shard::system::Task),
    /// Begin to accept connections; until then they wait in the listeners' backlogs.
    StartAccepting,
    /// Accept no more connections; answered when the listener is closed.
    StopListening(Sender<()>),
    /// Send the lame duck INFO to clients.
    AnnounceLameDuck,
    /// Have the service give its work to other servers.
    HandOver,
    /// Close so many connections.
    CloseSome(usize),
    /// Read what has arrived; answered when nothing of it is left.
    DrainInput(Sender<()>),
    /// Close what has nothing queued; answered with the number of connections left.
    CloseIdle(Sender<usize>),
    /// Work by another configuration; answered with the shard and the number of connections that may stay.
    Reload(Arc<Config>, Option<(Handshakes, Opening)>, Sender<(u16, usize)>),
    /// All shards have reloaded: resume new accounts; close so many connections, and those above the limits of accounts.
    FinishReload(usize),
    /// Leave, when the service is stopped if there is one.
    Stop,
}

/// The way to give orders to each shard, by index.
#[derive(Clone, Debug)]
pub(crate) struct Orders {
    pub(crate) senders: Arc<[Sender<Order>]>,
    pub(crate) bells: Arc<[Doorbell]>,
}

impl Orders {
    pub(crate) fn shards(&self) -> usize {
        self.senders.len()
    }

    pub(crate) fn give(&self, shard: usize, order: Order) {
        // A shard that has ended takes no orders, and needs none: it has closed its connections.
        if self.senders[shard].send(order).is_ok() {
            self.bells[shard].ring();
        }
    }

    pub(crate) fn give_all(&self, mut order: impl FnMut() -> Order) {
        (0..self.shards()).for_each(|shard| self.give(shard, order()));
    }
}

/// Everything a shard's thread starts from.
pub struct Plan {
    /// The shard.
    pub(crate) shard: Shard,
    /// How it does its I/O.
    pub(crate) io: IoMethod,
    /// The service inside it.
    pub(crate) service: Option<ServicePlan>,
    /// Facts and counters of all shards.
    pub(crate) shared: Arc<ServerState>,
    /// Orders from other threads.
    pub(crate) orders: Receiver<Order>,
    /// Orders to every shard.
    pub(crate) all_orders: Orders,
    /// Decides logins that take long.
    pub(crate) logins: Logins,
    /// What comes before the commands of clients, if anything does, and who does it.
    pub(crate) opening: Option<(Handshakes, Opening)>,
    /// The shard's own listening sockets by host and port, one for each address that the host means, bound with
    /// SO_REUSEPORT, in non-blocking mode.
    pub(crate) listeners: Vec<Vec<TcpListener>>,
    /// The same for WebSocket, and where its connections go first.
    pub(crate) websocket: Option<(Vec<TcpListener>, Upgrades)>,
    /// The same for MQTT, and who does its handshakes if it has TLS.
    pub(crate) mqtt: Option<(Vec<TcpListener>, Option<Handshakes>)>,
    /// Zero of the clock that all shards share.
    pub(crate) epoch: Instant,
    /// Longest spin between turns.
    pub(crate) spin: Duration,
}

/// A service for a shard.
pub struct ServicePlan {
    /// The service.
    pub service: Box<dyn Service + Send>,
    /// The clock that it was opened with.
    pub clock: Clock,
    /// The logs that it asks for, and where their files are.
    pub logs: Vec<(LogId, LogDirectory)>,
    /// Their store, which stays locked as long as a shard has files of it.
    pub directory: Option<Arc<StoreDirectory>>,
}

impl fmt::Debug for ServicePlan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ServicePlan").field("logs", &self.logs).finish_non_exhaustive()
    }
}

impl ServicePlan {
    /// Puts the service into a shard. Gives the store, which has to be kept.
    fn install(self, shard: &mut Shard, sockets: &mut Sockets) -> std::io::Result<Option<Arc<StoreDirectory>>> {
        sockets.keep_files(self.logs)?;
        shard.close_all_links(sockets);
        shard.install(self.service, self.clock);
        // Whoever asks from now on finds the service, from every shard.
        shard.turn(sockets, &mut Vec::new());
        Ok(self.directory)
    }
}

/// Longest wait for a service to stop.
pub(crate) const SERVICE_STOP_TIME: Duration = Duration::from_secs(10);
/// Connections accepted before the shard takes its next turn: a storm of them leaves room for those that are there.
const ACCEPTS_PER_TURN: usize = 16;

/// Runs the shard until [`Order::Stop`], on its thread.
///
/// # Errors
/// When the poller cannot be set up or fails for good.
pub(crate) fn run(plan: Plan, started: impl FnOnce()) -> std::io::Result<()> {
    let Plan { mut shard, io, service, shared, orders, all_orders, .. } = plan;
    let Plan { logins, opening, listeners, websocket, mqtt, epoch, spin, .. } = plan;
    let (handshakes, opening) = opening.unzip();
    let mut sockets = Sockets::new(shard.id(), io, all_orders.bells.clone(), epoch, logins, handshakes)?;
    let mut ports = Vec::new();
    let websocket = websocket.map(|(listeners, upgrades)| (listeners, Protocol::WebSocket(upgrades)));
    let mqtt = mqtt.map(|(listeners, handshakes)| {
        sockets.mqtt_handshakes = handshakes;
        (listeners, Protocol::Mqtt)
    });
    for (listeners, protocol) in
        websocket.into_iter().chain(mqtt).chain(listeners.into_iter().map(|plain| (plain, Protocol::Nats)))
    {
        let acceptor = Acceptor::new(listeners)?;
        ports.push(Port { number: sockets.listen(acceptor.descriptor())?, acceptor, protocol });
    }
    let directory = service.map(|plan| plan.install(&mut shard, &mut sockets)).transpose()?.flatten();
    started();
    let mut driver = Driver {
        shard,
        sockets,
        ports,
        shared,
        opening,
        all_orders,
        drained: Vec::new(),
        epoch,
        has_started_accepting: false,
        leaving: None,
        removal: None,
        _directory: directory,
    };
    driver.drive(&orders, Spin::new(spin))
}

/// Where clients connect.
struct Port {
    number: ListenerNumber,
    acceptor: Acceptor,
    protocol: Protocol,
}

enum Protocol {
    Nats,
    Mqtt,
    /// Whatever comes to this listener has to become a WebSocket first, elsewhere.
    WebSocket(Upgrades),
}

struct Driver {
    shard: Shard,
    sockets: Sockets,
    ports: Vec<Port>,
    shared: Arc<ServerState>,
    /// What comes before the commands of a new connection, if anything does.
    opening: Option<Opening>,
    all_orders: Orders,
    /// To be answered when the input has been drained.
    drained: Vec<Sender<()>>,
    epoch: Instant,
    has_started_accepting: bool,
    /// The shard is to leave, at the latest then.
    leaving: Option<Instant>,
    /// The service is being taken out, at the latest then.
    removal: Option<(Instant, Sender<()>)>,
    /// The store of the shard's service, kept locked.
    _directory: Option<Arc<StoreDirectory>>,
}

impl Driver {
    fn drive(&mut self, orders: &Receiver<Order>, mut spin: Spin) -> std::io::Result<()> {
        let mut woken = Vec::new();
        loop {
            while let Ok(order) = orders.try_recv() {
                self.shard.take_interest();
                self.obey(order)?;
            }
            self.accept();
            let mut next = self.shard.turn(&mut self.sockets, &mut woken);
            self.shard.confirm_to_system();
            if !self.drained.is_empty() && self.shard.has_drained_input() {
                for done in self.drained.drain(..) {
                    // Nobody waiting for the answer changes nothing.
                    let _ = done.send(());
                }
            }
            if self.advance_removal() {
                next = Next::Again;
            }
            if self.has_to_leave() {
                return Ok(());
            }
            let found = match next {
                Next::Again => {
                    spin.found_work();
                    self.sockets.poll(&mut woken)?
                }
                Next::Sleep { worked: true, .. } if spin.found_work() => self.sockets.poll(&mut woken)?,
                Next::Sleep { worked: false, .. } if spin.goes_on() => self.sockets.poll(&mut woken)?,
                Next::Sleep { deadline, .. } => {
                    self.shard.sleeper().prepare_to_sleep();
                    let found = if self.has_more_to_do(orders) {
                        self.sockets.poll(&mut woken)?
                    } else {
                        spin.woke();
                        self.sockets.wait(self.deadline(deadline), &mut woken)?
                    };
                    self.shard.sleeper().cancel();
                    found
                }
            };
            if self.has_started_accepting {
                self.ports.iter_mut().filter(|port| found.has(port.number)).for_each(|port| port.acceptor.wake());
            }
        }
    }

    fn acceptors(&self) -> impl Iterator<Item = &Acceptor> {
        self.ports.iter().map(|port| &port.acceptor)
    }

    /// The last look before sleeping, after the shard has announced it.
    fn has_more_to_do(&mut self, orders: &Receiver<Order>) -> bool {
        self.shard.recheck(&mut self.sockets) || !orders.is_empty() || self.acceptors().any(Acceptor::is_ready)
    }

    /// The shard's deadline, or when a failed accept is tried again or the service is given up, if that is earlier.
    fn deadline(&self, deadline: Option<u64>) -> Option<u64> {
        let removal = self.removal.as_ref().filter(|_| self.shard.service.is_installed()).map(|(until, _)| *until);
        let own = self.acceptors().filter_map(Acceptor::retry_at).chain(self.leaving).chain(removal).min();
        let own = own.map(|at| at.saturating_duration_since(self.epoch).as_nanos() as u64);
        [deadline, own].into_iter().flatten().min()
    }

    /// Removes a service that has stopped, and then lets go of its store. Returns whether the shard needs a turn.
    fn advance_removal(&mut self) -> bool {
        let Some((until, _)) = self.removal else { return false };
        if !self.shard.service.is_installed() {
            if self.sockets.close_files() && self.shard.service.is_removed() {
                self._directory = None;
                self.removal = None;
            }
            return false;
        }
        // The answers to the last flush may take another turn.
        if !self.shard.service.is_stopped() || !self.shard.has_service_answered() {
            if Instant::now() < until {
                return false;
            }
            let (shard, seconds) = (self.shard.id(), SERVICE_STOP_TIME.as_secs());
            tracing::warn!(
                "the logs of shard {shard} could not be closed within {seconds} seconds; \
                 they are recovered as after a crash; check the disk"
            );
        }
        self.shard.remove_service();
        true
    }

    /// Begins to leave: a service gets time to stop, and has no clients meanwhile.
    fn leave(&mut self) -> std::io::Result<()> {
        if self.leaving.is_some() {
            return Ok(());
        }
        self.leaving = Some(Instant::now() + SERVICE_STOP_TIME);
        if self.shard.service.is_installed() {
            self.stop_listening()?;
            self.shard.close_some(&mut self.sockets, usize::MAX);
            self.shard.service.stop(&mut self.sockets);
        }
        Ok(())
    }

    fn has_to_leave(&self) -> bool {
        let Some(until) = self.leaving else { return false };
        if self.shard.service.is_stopped() {
            return true;
        }
        let is_over = Instant::now() >= until;
        if is_over {
            let (shard, seconds) = (self.shard.id(), SERVICE_STOP_TIME.as_secs());
            tracing::warn!(
                "shard {shard} leaves although its logs could not be closed within {seconds} seconds; \
                 they are recovered as after a crash; check the disk"
            );
        }
        is_over
    }

    fn stop_listening(&mut self) -> std::io::Result<()> {
        self.sockets.stop_listening()?;
        self.ports.clear();
        Ok(())
    }

    fn obey(&mut self, order: Order) -> std::io::Result<()> {
        let (shard, sockets) = (&mut self.shard, &mut self.sockets);
        match order {
            Order::Adopt(stream, peer) => adopt(shard, sockets, self.opening, false, stream, peer),
            Order::AdoptMqtt(stream, peer) => adopt_mqtt(shard, sockets, stream, peer),
            Order::AdoptWebSocket(upgraded) => adopt_websocket(shard, sockets, *upgraded),
            Order::AdoptNeighbour(link, established) => adopt_neighbour(shard, sockets, link, *established),
            Order::Instruct(id, instruction) => shard.instruct(sockets, id, instruction),
            Order::SetCluster(cluster) => shard.set_cluster(cluster),
            Order::AdoptLink(connections, established) => adopt_link(shard, sockets, connections, *established),
            Order::CloseLink(id) => shard.close_link(sockets, id),
            Order::Host(plan, done) => {
                self._directory = plan.install(shard, sockets)?;
                let _ = done.send(());
            }
            Order::WithdrawService => shard.withdraw_service(),
            Order::CountUnanswered(answer) => {
                let _ = answer.send(usize::from(shard.is_service_handing_over() || !shard.has_service_answered()));
            }
            Order::RemoveService(done) => {
                shard.service.stop(sockets);
                self.removal = Some((Instant::now() + SERVICE_STOP_TIME, done));
            }
            Order::SetRoster(roster) => shard.set_roster(sockets, &roster),
            Order::CountHandovers(answer) => _ = answer.send(usize::from(shard.is_service_handing_over())),
            Order::HurryPausedInput(answer) => _ = answer.send(shard.hurry_paused_input()),
            Order::LeaveNeighbours(answer) => _ = answer.send(shard.leave_neighbours(sockets)),
            Order::Opened { place, source, outcome } => go_on(shard, sockets, place, source, outcome)?,
            Order::LoginDecided { slot, cid, decision } => shard.login_decided(slot, cid, decision),
            Order::Snapshot(want, answer) => _ = answer.send(shard.snapshot(sockets, &want)),
            Order::Export(task) => shard.call_service(sockets, |service, now, _| service.export(now, task)),
            Order::System(task) => shard.do_for_system(sockets, task),
            Order::StartAccepting => {
                self.has_started_accepting = true;
                self.ports.iter_mut().for_each(|port| port.acceptor.wake());
            }
            Order::StopListening(done) => {
                self.stop_listening()?;
                let _ = done.send(());
            }
            Order::AnnounceLameDuck => shard.inform_clients(),
            Order::HandOver => shard.hand_over_service(sockets),
            Order::CloseSome(count) => shard.close_some(sockets, count),
            Order::DrainInput(done) => {
                shard.drain_input();
                self.drained.push(done);
            }
            Order::CloseIdle(answer) => _ = answer.send(shard.close_idle(sockets)),
            Order::Reload(config, opening, done) => {
                let (handshakes, opening) = opening.unzip();
                self.opening = opening;
                // Connections that have been greeted still need those of before.
                sockets.handshakes = handshakes.or(sockets.handshakes.take());
                let _ = done.send((shard.id(), shard.begin_reload(sockets, &config)));
            }
            Order::FinishReload(count) => shard.finish_reload(sockets, count),
            Order::Stop => self.leave()?,
        }
        Ok(())
    }

    fn accept(&mut self) {
        let own = self.shard.id();
        for Port { acceptor, protocol, .. } in self.ports.iter_mut().filter(|port| port.acceptor.is_ready()) {
            for _ in 0..ACCEPTS_PER_TURN {
                let Some((stream, peer)) = acceptor.next() else { break };
                if let Protocol::WebSocket(upgrades) = protocol {
                    prepare(&stream, peer);
                    upgrades.begin(stream, peer, own);
                    continue;
                }
                match (self.shared.place(own), matches!(protocol, Protocol::Mqtt)) {
                    (chosen, false) if chosen == own => {
                        adopt(&mut self.shard, &mut self.sockets, self.opening, false, stream, peer)
                    }
                    (chosen, true) if chosen == own => adopt_mqtt(&mut self.shard, &mut self.sockets, stream, peer),
                    (chosen, false) => self.all_orders.give(chosen.into(), Order::Adopt(stream, peer)),
                    (chosen, true) => self.all_orders.give(chosen.into(), Order::AdoptMqtt(stream, peer)),
                }
            }
        }
    }
}

fn adopt_mqtt(shard: &mut Shard, sockets: &mut Sockets, stream: TcpStream, peer: SocketAddr) {
    let opening = Opening { proxied: false, handshake: Handshake::First, is_mqtt: true };
    adopt(shard, sockets, sockets.mqtt_handshakes.as_ref().map(|_| opening), true, stream, peer);
}

fn adopt(
    shard: &mut Shard,
    sockets: &mut Sockets,
    opening: Option<Opening>,
    is_mqtt: bool,
    stream: TcpStream,
    peer: SocketAddr,
) {
    prepare(&stream, peer);
    let link = match opening {
        None => Carrier::Plain(stream),
        Some(opening) => Carrier::Greeting(stream, opening),
    };
    if let Err(error) = sockets.insert(shard.next_slot(), link) {
        log_unwatched(&format!("a connection from {peer}"), &error);
        return shard.disown();
    }
    let Some(opening) = opening else {
        shard.open(sockets, peer, Arrival { is_mqtt, ..Arrival::of(Greeting::Open) });
        return;
    };
    if let Some(slot) = shard.accept_for_handshake(sockets, peer, opening.greets(), is_mqtt)
        && !opening.greets()
        && let Err(error) = sockets.hand_over(slot)
    {
        let failure = Failure { severity: Severity::Error, text: error.to_string(), detail: None };
        shard.handshake_failed(sockets, slot, &failure);
    }
}

fn adopt_websocket(shard: &mut Shard, sockets: &mut Sockets, mut upgraded: Upgraded) {
    let (peer, facts, tls) = (upgraded.peer, std::mem::take(&mut upgraded.facts), upgraded.tls.take());
    if let Err(error) = sockets.insert(shard.next_slot(), upgraded.into_link(shard.max_pending())) {
        log_unwatched(&format!("a connection from {peer}"), &error);
        return shard.disown();
    }
    shard.open(
        sockets,
        peer,
        Arrival { greeting: Greeting::Open, tls, is_mqtt: facts.is_mqtt, websocket: Some(facts) },
    );
}

fn adopt_neighbour(shard: &mut Shard, sockets: &mut Sockets, link: Carrier, established: Established) {
    let peer = established.peer;
    if let Some(stream) = link.stream() {
        prepare(stream, peer);
    }
    match sockets.insert(shard.next_slot(), link) {
        Ok(()) => drop(shard.adopt_neighbour(sockets, established)),
        Err(error) => log_unwatched(&format!("a connection to {peer}"), &error),
    }
}

fn adopt_link(shard: &mut Shard, sockets: &mut Sockets, connections: Vec<Carrier>, established: EstablishedLink) {
    for (slot, connection) in shard.next_link_slots().zip(connections) {
        if let Some(stream) = connection.stream()
            && let Ok(peer) = stream.peer_addr()
        {
            prepare(stream, peer);
        }
        // The first read of an empty slot fails, which closes the link.
        if let Err(error) = sockets.insert(slot, connection) {
            log_unwatched("a replication link", &error);
        }
    }
    shard.adopt_link(sockets, established);
}

fn log_unwatched(what: &str, error: &std::io::Error) {
    tracing::error!("Error watching {what}: {error}; it is closed; check the limits of open files and memory");
}

/// Sets up the socket of a new connection.
fn prepare(stream: &TcpStream, peer: SocketAddr) {
    // Latency over packet count; a socket that is already gone shows so at the first read.
    let _ = stream.set_nodelay(true);
    if peer.ip().is_loopback() {
        plain_congestion_control(stream);
    }
}

/// Acts on the outcome of an opening, unless the connection has been closed meanwhile.
fn go_on(
    shard: &mut Shard,
    sockets: &mut Sockets,
    place: Place,
    source: Option<SocketAddr>,
    outcome: Outcome,
) -> std::io::Result<()> {
    let Place { slot, generation, .. } = place;
    if !sockets.is_away(slot, generation) {
        return Ok(());
    }
    if let Some(source) = source {
        shard.comes_from(slot, source);
    }
    match outcome {
        Outcome::Secured(stream, session, facts) => {
            sockets.put(slot, Carrier::tls(stream, *session))?;
            shard.secured(sockets, slot, Some(facts));
        }
        Outcome::Clear(stream) => {
            sockets.put(slot, Carrier::Plain(stream))?;
            shard.secured(sockets, slot, None);
        }
        Outcome::Silent(stream, opening) => {
            sockets.put(slot, Carrier::Greeting(stream, opening))?;
            shard.greet_before_handshake(sockets, slot);
        }
        Outcome::Throttled(stream) => {
            sockets.put(slot, Carrier::Plain(stream))?;
            shard.throttled(sockets, slot);
        }
        Outcome::BadHeader(text) => shard.proxy_header_failed(sockets, slot, &text),
        Outcome::Failed(failure) => shard.handshake_failed(sockets, slot, &failure),
    }
    Ok(())
}

/// There is no congestion on the loopback interface, and where BBR is the machine's default its pacing timers cost
/// about a fifth of the CPU time per message (see `perf/`). Reno is always there.
fn plain_congestion_control(stream: &TcpStream) {
    use std::os::fd::AsRawFd;
    let name = b"reno";
    // SAFETY: pointer and length describe a live constant, which the kernel only reads. Failure changes nothing.
    unsafe {
        let (name, len) = (name.as_ptr().cast(), name.len() as libc::socklen_t);
        libc::setsockopt(stream.as_raw_fd(), libc::IPPROTO_TCP, libc::TCP_CONGESTION, name, len);
    }
}

/// Spins between turns while that has been worth it lately.
///
/// A shard that found work while spinning may spin up to the full time again; each spin in vain halves it, so that a
/// shard woken now and then parks at once.
#[derive(Debug)]
struct Spin {
    max: Duration,
    now: Duration,
    since: Option<Instant>,
    wakes: u32,
}

/// Every so many wake-ups a shard that has given up spinning tries again.
const SPIN_PROBE: u32 = 16;

impl Spin {
    fn new(max: Duration) -> Self {
        Self { max, now: max, since: None, wakes: 0 }
    }

    /// Begins to spin anew; `true` if there is spinning at all.
    fn found_work(&mut self) -> bool {
        if self.since.take().is_some() {
            self.now = self.max;
        }
        !self.now.is_zero()
    }

    /// Whether to look at the poller once more instead of sleeping.
    fn goes_on(&mut self) -> bool {
        if self.now.is_zero() {
            return false;
        }
        let since = *self.since.get_or_insert_with(Instant::now);
        if since.elapsed() < self.now {
            return true;
        }
        self.since = None;
        self.now = if self.now > self.max / 8 { self.now / 2 } else { Duration::ZERO };
        false
    }

    fn woke(&mut self) {
        self.since = None;
        self.wakes = self.wakes.wrapping_add(1);
        if self.now.is_zero() && self.wakes.is_multiple_of(SPIN_PROBE) {
            self.now = self.max;
        }
    }
}
