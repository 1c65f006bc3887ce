//! One server: its configuration, its volume, and while it runs its shards, which are driven as `io/driver.rs` does it.

use std::collections::BTreeMap;
use std::io::IoSlice;
use std::net::SocketAddr;
use std::sync::Arc;

use super::network::{Event, Network, Owner, Socket};
use super::{MS, SECOND, journal};
use crate::auth::{AccessTable, Check};
use crate::base::clock::{Clock, Tick, Time};
use crate::base::cluster_version::{self, ClusterVersion};
use crate::base::work::{TURN_MAX, WorkMeter};
use crate::config::Options;
use crate::server::persistence::start::{Protocols, assemble};
use crate::server::{jetstream_options, server_info};
use crate::shard::connection::secure::{Arrival, Greeting};
use crate::shard::io::{Io, Recv, Sent};
use crate::shard::links::siblings;
use crate::shard::slots::ConnSlot;
use crate::shard::{Config, Next, ServerState, Shard};
use crate::sim::scenarios::access;
use crate::sim::storage::disk::Disk;
use crate::storage::log::segments::Sizes;
use crate::storage::log::{self, Answer, Format, LogId, Request, StoreId};
use crate::storage::store::{self, Store};

/// What a calendar that is right says when the simulation begins.
const EPOCH: Time = 1_700_000_000 * SECOND as Time;
/// The address of every other end.
pub(super) const ADDRESS: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(std::net::Ipv4Addr::LOCALHOST), 1);

/// What an operator decides about a server. It counts from the next start.
#[derive(Clone, Debug)]
pub(super) struct Settings {
    pub(super) name: String,
    pub(super) shards: usize,
    pub(super) service: Service,
    /// The latest that its binary knows.
    pub(super) version: ClusterVersion,
    /// The servers that it dials; `None` without a `cluster` block.
    pub(super) routes: Option<Vec<usize>>,
}

/// What a server has beside core NATS.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Service {
    Nothing,
    JetStream,
    /// It is a node of NATS Streaming, and founds a cluster with the servers that it dials.
    Streaming,
}

/// The disks of a server's logs. An empty one is new.
#[derive(Clone, Debug, Default)]
pub(super) struct Volume {
    id: [u8; 16],
    disks: Vec<Disk>,
}

/// How a process ends without warning.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Crash {
    /// Each write is carried out or not, and its connections are closed.
    Kill,
    /// Writes are torn, and others learn of it late.
    PowerCut,
}

pub(super) struct Server {
    index: usize,
    pub(super) settings: Settings,
    pub(super) volume: Volume,
    /// By so much its calendar is wrong.
    pub(super) clock_error: Time,
    pub(super) process: Option<Process>,
    /// It takes no further connections.
    pub(super) is_leaving: bool,
}

pub(super) struct Process {
    /// The `server_id`, which is new at each start.
    pub(super) id: String,
    /// As they were at the start.
    pub(super) settings: Settings,
    pub(super) state: Arc<ServerState>,
    pub(super) frozen_until: u64,
    started: u64,
    cores: Vec<Core>,
    /// For each log: its shard, and when its disk ends the next request.
    logs: Vec<(usize, Option<u64>)>,
}

struct Core {
    shard: Shard,
    /// By the number of their slots.
    sockets: BTreeMap<u32, Socket>,
    woken: Vec<ConnSlot>,
    answers: Vec<Answer>,
    turn_at: Option<u64>,
}

/// What a shard sees of its machine.
pub(super) struct Host<'a> {
    network: &'a mut Network,
    sockets: &'a mut BTreeMap<u32, Socket>,
    answers: &'a mut Vec<Answer>,
    disks: &'a mut [Disk],
    server: usize,
    shard: usize,
    started: u64,
    clock_error: Time,
    rung: Vec<usize>,
}

impl Settings {
    fn options(&self) -> Options {
        let url = |server: &usize| format!("\"nats://server{server}:6222\"");
        let cluster = self.routes.as_ref().map(|routes| {
            let routes = Vec::from_iter(routes.iter().map(url)).join(", ");
            format!("cluster {{ name: C, port: 6222, routes: [{routes}] }}")
        });
        let (name, cluster) = (&self.name, cluster.unwrap_or_default());
        let (jetstream, enabled) = match self.service {
            Service::Nothing => ("", ""),
            Service::JetStream => ("jetstream { max_memory_store: 1G, max_file_store: 1G }", "jetstream: enabled,"),
            Service::Streaming => {
                let peers = Vec::from_iter(self.routes.iter().flatten().map(|server| format!("n{server}")));
                let node =
                    format!("cluster {{ node_id: {name}, peers: {peers:?} }}, store_limits {{ max_age: \"30m\" }}");
                return access::options(&format!(
                    "server_name: {name}\n{cluster}\nstreaming {{ store: file, dir: store, {node} }}"
                ));
            }
        };
        access::options(&format!(
            "server_name: {name}\n{jetstream}\n{cluster}\nsystem_account: SYS
            accounts {{
                APP {{ {enabled} users: [{{ user: app, password: x }}] }}
                SYS {{ users: [{{ user: admin, password: x }}] }}
            }}"
        ))
    }
}

impl Volume {
    /// As it is after a crash at this moment.
    pub(super) fn snapshot(&self) -> Self {
        let mut copy = self.clone();
        copy.disks.iter_mut().for_each(Disk::drop_requests);
        copy
    }

    /// All logs, and how many of them are added for further shards.
    fn open(&mut self, now: &Clock, shards: usize) -> (Vec<(LogId, Store)>, usize) {
        let before = self.disks.len();
        if before == 0 {
            self.id = fastrand::u128(..).to_le_bytes();
        }
        self.disks.resize_with(before.max(shards), || Disk::new(fastrand::u64(..)));
        let log = log::Options { sizes: Sizes { min: 1 << 20, max: 1 << 20 }, ..log::Options::default() };
        let options = store::Options { log, ..store::Options::default() };
        let open = |(disk, log)| {
            let opened = Store::open(disk, now, LogId(log), StoreId(self.id), options).expect("no disk is damaged");
            assert_eq!(opened.report.senseless, 0, "{:?}", opened.report);
            (LogId(log), opened.store)
        };
        let stores = Vec::from_iter(self.disks.iter_mut().zip(0..).map(open));
        let added = if before == 0 { 0 } else { stores.len() - before };
        (stores, added)
    }
}

impl Server {
    pub(super) fn new(index: usize, settings: Settings) -> Self {
        Self { index, settings, volume: Volume::default(), clock_error: 0, process: None, is_leaving: false }
    }

    pub(super) fn shards(&self) -> std::ops::Range<usize> {
        0..self.process.as_ref().map_or(0, |process| process.cores.len())
    }

    /// Whether it makes and takes connections now.
    pub(super) fn is_listening(&self, now: u64) -> bool {
        !self.is_leaving && self.process.as_ref().is_some_and(|process| process.frozen_until <= now)
    }

    pub(super) fn start(&mut self, network: &mut Network) {
        assert!(self.process.is_none(), "{} runs", self.settings.name);
        journal::set_scene(network.now(), Some(self.index));
        cluster_version::OWN.set(self.settings.version);
        let (settings, options) = (self.settings.clone(), self.settings.options());
        let (id, shards) = (format!("{}-{}", settings.name, network.stamp()), settings.shards);
        let info = Arc::new(server_info(&options, id.clone(), ADDRESS));
        let config = Config::new(&options, shards, Arc::new(AccessTable::new(&options)), info);
        let state = Arc::new(ServerState::new(shards));
        let core = |links| Core {
            shard: Shard::new(config.clone(), state.clone(), links, 0, fastrand::u64(..)),
            sockets: BTreeMap::new(),
            woken: Vec::new(),
            answers: Vec::new(),
            turn_at: None,
        };
        let mut cores = Vec::from_iter(siblings::mesh(shards, 16, 1 << 20).into_iter().map(core));
        let mut logs = BTreeMap::new();
        if settings.service != Service::Nothing {
            let jetstream = jetstream_options(&options);
            let clock = Clock::new(Tick::default(), calendar(network, self.clock_error));
            let (stores, added) = self.volume.open(&clock, shards);
            let clock = clock.go_on_from(stores.iter().filter_map(|(_, store)| store.latest_time()).max());
            let protocols = Protocols { streaming: options.streaming.as_ref(), jetstream: jetstream.as_ref() };
            let instances =
                assemble(&clock, protocols, stores, Vec::new(), added, shards as u16).expect("it is its own store");
            for (shard, (service, own)) in instances.into_iter().enumerate() {
                cores[shard].shard.install(service, clock.clone());
                logs.extend(own.into_iter().map(|log| (log, (shard, None))));
            }
        }
        let (started, logs) = (network.now(), logs.into_values().collect());
        self.process = Some(Process { id, settings, state, frozen_until: 0, started, cores, logs });
        self.shards().for_each(|shard| self.turn(network, shard));
    }

    pub(super) fn crash(&mut self, network: &mut Network, crash: Crash) {
        let Some(process) = self.process.take() else { return };
        self.is_leaving = false;
        for disk in &mut self.volume.disks {
            if crash == Crash::PowerCut {
                disk.cut_power();
            }
            while network.rng.bool() && disk.step().is_some() {}
            disk.drop_requests();
        }
        for socket in process.cores.iter().flat_map(|core| core.sockets.values()) {
            let delay = if crash == Crash::PowerCut { network.rng.u64(..5 * SECOND) } else { 0 };
            network.close(*socket, delay);
        }
    }

    /// Has a shard do something between two turns.
    pub(super) fn order<T>(
        &mut self,
        network: &mut Network,
        shard: usize,
        act: impl FnOnce(&mut Shard, &mut Host<'_>) -> T,
    ) -> T {
        self.wake(network, shard, 0);
        self.enter(network, shard, |shard, host, _| {
            shard.take_interest();
            act(shard, host)
        })
    }

    /// Gives all shards an order. Returns whether each has answered `true`.
    pub(super) fn order_all(&mut self, network: &mut Network, act: impl Fn(&mut Shard, &mut Host<'_>) -> bool) -> bool {
        self.shards().filter(|shard| !self.order(network, *shard, &act)).count() == 0
    }

    /// Connects a client.
    pub(super) fn accept(&mut self, network: &mut Network, socket: Socket) {
        self.open(network, socket, Arrival::of(Greeting::Open));
    }

    pub(super) fn accept_mqtt(&mut self, network: &mut Network, socket: Socket) {
        self.open(network, socket, Arrival { is_mqtt: true, ..Arrival::of(Greeting::Open) });
    }

    fn open(&mut self, network: &mut Network, socket: Socket, arrival: Arrival) {
        let shard = network.rng.usize(self.shards());
        self.order(network, shard, |shard, host| {
            host.insert(shard.next_slot(), socket);
            shard.open(host, ADDRESS, arrival);
        });
    }

    pub(super) fn socket_is_ready(&mut self, network: &mut Network, shard: usize, slot: ConnSlot) {
        let process = self.process.as_mut().expect("the sockets of a process are closed with it");
        process.cores[shard].woken.push(slot);
        self.wake(network, shard, 0);
    }

    /// The turn that was planned for `at`, unless an earlier one has taken its place.
    pub(super) fn planned_turn(&mut self, network: &mut Network, shard: usize, at: u64) {
        let Some(process) = &mut self.process else { return };
        if process.cores.get_mut(shard).and_then(|core| core.turn_at.take_if(|due| *due == at)).is_none() {
            return;
        }
        if process.frozen_until > network.now() {
            return self.wake(network, shard, 0);
        }
        self.turn(network, shard);
    }

    fn turn(&mut self, network: &mut Network, shard: usize) {
        let meter = WorkMeter::start();
        let due = self.enter(network, shard, |shard, host, woken| match shard.turn(host, woken) {
            Next::Again => Some(0),
            Next::Sleep { deadline, .. } => {
                shard.sleeper().prepare_to_sleep();
                if shard.recheck(host) { Some(0) } else { deadline.map(|tick| tick.saturating_add(host.started)) }
            }
        });
        assert!(meter.spent() <= TURN_MAX, "a turn takes {} looks", meter.spent());
        due.into_iter().for_each(|at| self.wake(network, shard, at));
    }

    /// Makes sure of a turn soon after `at`. Now and then a thread has to wait for its processor.
    fn wake(&mut self, network: &mut Network, shard: usize, at: u64) {
        let process = self.process.as_mut().expect("it runs");
        let delay_max = if network.rng.u8(..) == 0 { 20 * MS } else { MS / 20 };
        let at = at.max(network.now()).max(process.frozen_until).saturating_add(network.rng.u64(1000..delay_max));
        let turn_at = &mut process.cores[shard].turn_at;
        if turn_at.is_none_or(|planned| at < planned) {
            *turn_at = Some(at);
            network.plan(at, Event::Turn { server: self.index, shard });
        }
    }

    fn enter<T>(
        &mut self,
        network: &mut Network,
        shard: usize,
        act: impl FnOnce(&mut Shard, &mut Host<'_>, &mut Vec<ConnSlot>) -> T,
    ) -> T {
        journal::set_scene(network.now(), Some(self.index));
        let Process { cores, started, settings, .. } = self.process.as_mut().expect("it runs");
        cluster_version::OWN.set(settings.version);
        let Core { shard: own, sockets, woken, answers, .. } = &mut cores[shard];
        let (server, disks, clock_error) = (self.index, &mut self.volume.disks[..], self.clock_error);
        let mut host =
            Host { network, sockets, answers, disks, server, shard, started: *started, clock_error, rung: Vec::new() };
        own.sleeper().cancel();
        let outcome = act(own, &mut host, woken);
        host.rung.into_iter().for_each(|sibling| self.wake(network, sibling, 0));
        self.plan_disks(network);
        outcome
    }

    fn plan_disks(&mut self, network: &mut Network) {
        let process = self.process.as_mut().expect("it runs");
        for (log, (_, done_at)) in process.logs.iter_mut().enumerate() {
            if done_at.is_none() && !self.volume.disks[log].is_idle() {
                let time_max = if network.rng.u8(..50) == 0 { 100 * MS } else { 2 * MS };
                let at = network.now() + network.rng.u64(MS / 10..time_max);
                *done_at = Some(at);
                network.plan(at, Event::Disk { server: self.index, log });
            }
        }
    }

    /// Ends a request of a log, if this process has planned that for `at`.
    pub(super) fn disk_is_done(&mut self, network: &mut Network, log: usize, at: u64) {
        let Some(process) = &mut self.process else { return };
        let Some((shard, done_at)) = process.logs.get_mut(log).filter(|(_, due)| *due == Some(at)) else { return };
        *done_at = None;
        let (shard, (id, outcome)) = (*shard, self.volume.disks[log].step().expect("it has a request"));
        process.cores[shard].answers.push(Answer { log: LogId(log as u16), id, outcome, free: None });
        self.wake(network, shard, 0);
        self.plan_disks(network);
    }

    /// Ends the process, and gives its stores as they are.
    pub(super) fn take_stores(&mut self) -> Vec<Store> {
        let cores = self.process.take().into_iter().flat_map(|process| process.cores);
        cores.flat_map(|mut core| core.shard.service.take_stores()).map(|(_, store)| store).collect()
    }
}

fn calendar(network: &Network, clock_error: Time) -> Time {
    EPOCH + network.now() as Time + clock_error
}

impl Host<'_> {
    /// Puts a socket into a slot.
    pub(super) fn insert(&mut self, slot: ConnSlot, socket: Socket) {
        assert!(self.sockets.insert(slot.0, socket).is_none(), "{slot:?} is free");
        self.network.set_owner(socket, Owner::Shard { server: self.server, shard: self.shard, slot });
    }
}

impl Io for Host<'_> {
    fn now(&mut self) -> u64 {
        self.network.stamp() - self.started
    }

    fn calendar(&mut self) -> Time {
        calendar(self.network, self.clock_error)
    }

    fn recv(&mut self, conn: ConnSlot, buf: &mut [u8]) -> Recv {
        self.network.recv(self.sockets[&conn.0], buf)
    }

    fn send(&mut self, conn: ConnSlot, bufs: &[IoSlice<'_>]) -> Sent {
        let mut bytes = Vec::new();
        bufs.iter().for_each(|buf| bytes.extend_from_slice(buf));
        let sent = Sent::Bytes(bytes.len());
        self.network.send(self.sockets[&conn.0], bytes);
        sent
    }

    fn close(&mut self, conn: ConnSlot) {
        self.network.close(self.sockets.remove(&conn.0).expect("it is open"), 0);
    }

    fn ring(&mut self, shard: u16) {
        self.rung.push(shard.into());
    }

    fn decide(&mut self, _: ConnSlot, _: u64, _: Check) {
        unreachable!("plain passwords are judged at once");
    }

    fn file(&mut self, log: LogId, request: Request) {
        let is_new = matches!(request, Request::RaiseFormat { to: Format::Lineages, .. });
        assert!(!is_new || ClusterVersion::own() >= ClusterVersion::HISTORIES, "its binary cannot read that format");
        self.disks[usize::from(log.0)].submit(&mut vec![request]);
    }

    fn file_answers(&mut self, answers: &mut Vec<Answer>) {
        answers.append(self.answers);
    }
}
