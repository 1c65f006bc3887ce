//! A cluster with its load, and the means of its operator: starting and ending servers, asking, waiting.

use std::cell::RefCell;
use std::convert::Infallible;

use serde_json::Value;

use super::channels::Publisher;
use super::client::{Client, Reply};
use super::devices::Device;
use super::jobs::Hand;
use super::journal::{self, Journal};
use super::load::{Scene, Worker};
use super::network::{Event, Network, Owner};
use super::server::{Crash, Host, Server, Service, Settings};
use super::streams::{Kind, Stream};
use super::topology::Topology;
use super::witness::Witness;
use super::{MS, SECOND};
use crate::base::cluster_version::ClusterVersion;
use crate::monitor::pages::healthz::{HealthzParams, healthz};
use crate::monitor::pages::jsz::{self, Everything};
use crate::monitor::{Readiness, ServiceReport, ServiceWant};
use crate::shard::Shard;
use crate::shard::snapshot::Want;
use crate::verify::{Answer, Request, Restart};

const WORKERS: usize = 3;
/// What the cluster is given for anything that it has to do by itself.
pub(super) const TIME_LIMIT: u64 = 30 * SECOND;

pub(super) struct World {
    pub(super) network: Network,
    pub(super) servers: Vec<Server>,
    /// The servers of the cluster that have JetStream, running or not.
    pub(super) members: Vec<usize>,
    pub(super) streams: Vec<Stream>,
    /// Workers begin no further requests.
    pub(super) is_paused: bool,
    pub(super) journal: Journal,
    /// That of servers which are added.
    pub(super) version: ClusterVersion,
    pub(super) publisher: Publisher,
    pub(super) witness: Option<Witness>,
    pub(super) devices: Vec<Device>,
    pub(super) hands: Vec<Hand>,
    topology: Topology,
    workers: Vec<Worker>,
}

impl World {
    /// Without servers yet.
    pub(super) fn new(seed: u64) -> Self {
        // The servers take their own chances from the thread's generator.
        fastrand::seed(seed);
        let mut network = Network::new(fastrand::Rng::new());
        network.plan(0, Event::Topology);
        (0..WORKERS).for_each(|index| network.plan(0, Event::Worker(index)));
        Self {
            network,
            servers: Vec::new(),
            members: Vec::new(),
            streams: Vec::new(),
            is_paused: false,
            journal: Journal::begin(),
            version: ClusterVersion::LATEST,
            publisher: Publisher::default(),
            witness: None,
            devices: Vec::new(),
            hands: Vec::new(),
            topology: Topology::default(),
            workers: (0..WORKERS).map(|_| Worker::default()).collect(),
        }
    }

    pub(super) fn rng(&mut self) -> &mut fastrand::Rng {
        &mut self.network.rng
    }

    /// Writes a line of the operator into the journal.
    pub(super) fn note(&self, text: impl std::fmt::Display) {
        journal::set_scene(self.network.now(), None);
        tracing::info!("{text}");
    }

    /// Lets things happen until `is_done`, for at most `time`. Returns whether it is.
    pub(super) fn run_until(&mut self, time: u64, mut is_done: impl FnMut(&mut Self) -> bool) -> bool {
        let end = self.network.now() + time;
        while !is_done(self) {
            let Some((at, event)) = self.network.advance(end) else { return false };
            self.handle(at, event);
        }
        true
    }

    pub(super) fn run_for(&mut self, time: u64) {
        self.run_until(time, |_| false);
    }

    /// For no time, a short one, or up to `time_max`.
    pub(super) fn run_a_while(&mut self, time_max: u64) {
        let time_max = [0, time_max / 100, time_max][self.rng().usize(..3)];
        let time = self.rng().u64(..=time_max);
        self.run_for(time);
    }

    fn handle(&mut self, at: u64, event: Event) {
        let Self { network, servers, streams, is_paused, .. } = self;
        let mut work = |index: usize, network, servers| {
            self.workers[index].act(index, &mut Scene { network, servers, streams, is_paused: *is_paused });
        };
        match event {
            Event::Turn { server, shard } => servers[server].planned_turn(network, shard, at),
            Event::Disk { server, log } => servers[server].disk_is_done(network, log, at),
            Event::Arrival(socket) => match network.arrive(socket) {
                Owner::Shard { server, shard, slot } => servers[server].socket_is_ready(network, shard, slot),
                Owner::Worker(index) => work(index, network, servers),
                Owner::Device(index) => self.devices[index].act(network, servers),
                Owner::Hand(index) => self.hands[index].act(network, servers, streams),
                Owner::Publisher => self.publisher.act(network, servers),
                Owner::Nobody => {}
            },
            Event::Device(index) => self.devices[index].act(network, servers),
            Event::Hand(index) => self.hands[index].act(network, servers, streams),
            Event::Publisher => self.publisher.act(network, servers),
            Event::Witness => self.witness.iter_mut().for_each(|witness| witness.act(network)),
            Event::Worker(index) => work(index, network, servers),
            Event::Topology => {
                self.topology.step(servers, network);
                let at = network.now() + network.rng.u64(MS..60 * MS);
                network.plan(at, Event::Topology);
            }
        }
    }

    /// Tries again and again until there is no complaint.
    ///
    /// # Panics
    /// With the last one, after [`TIME_LIMIT`].
    pub(super) fn insist<T>(&mut self, what: &str, attempt: impl FnMut(&mut Self) -> Result<T, String>) -> T {
        self.try_for(TIME_LIMIT, attempt).unwrap_or_else(|complaint| panic!("{what}: {complaint}"))
    }

    pub(super) fn try_for<T>(
        &mut self,
        time: u64,
        mut attempt: impl FnMut(&mut Self) -> Result<T, String>,
    ) -> Result<T, String> {
        let end = self.network.now() + time;
        loop {
            match attempt(self) {
                Err(_) if self.network.now() < end => self.run_for(100 * MS),
                outcome => return outcome,
            }
        }
    }

    /// Sends requests on a new connection, and gives the first reply to each that comes within two seconds.
    pub(super) fn exchange(
        &mut self,
        (server, user): (usize, &str),
        requests: &[(String, String, Vec<u8>)],
    ) -> Vec<Option<Reply>> {
        let network = &mut self.network;
        let mut client = Client::connect(network, &mut self.servers[server], user, Owner::Nobody);
        requests.iter().for_each(|(subject, headers, payload)| _ = client.request(network, subject, headers, payload));
        let (mut replies, mut open) = (Vec::from_iter(requests.iter().map(|_| None)), requests.len());
        self.run_until(2 * SECOND, |world| {
            while let Some(reply) = client.receive(&mut world.network) {
                let place = &mut replies[reply.request.expect("the operator fetches nothing") as usize - 1];
                open -= usize::from(place.is_none());
                place.get_or_insert(reply);
            }
            open == 0 || client.is_lost
        });
        client.close(&mut self.network);
        replies
    }

    /// A request to JetStream through that server. The error is its refusal, or says that it has no answer.
    pub(super) fn ask_at(&mut self, server: usize, user: &str, call: &str, body: &Value) -> Result<Value, String> {
        let body = if body.is_null() { Vec::new() } else { body.to_string().into_bytes() };
        let reply = self.exchange((server, user), &[(format!("$JS.API.{call}"), String::new(), body)]).remove(0);
        match reply.map(|reply| reply.json()) {
            None => Err("no answer".to_owned()),
            Some(Value::Null) => Err("no responders".to_owned()),
            Some(answer) if answer["error"].is_null() => Ok(answer),
            Some(answer) => Err(answer["error"].to_string()),
        }
    }

    /// The same through any member that runs.
    pub(super) fn ask(&mut self, user: &str, call: &str, body: &Value) -> Result<Value, String> {
        let server = self.any(self.running());
        self.ask_at(server, user, call, body)
    }

    pub(super) fn any(&mut self, among: Vec<usize>) -> usize {
        self.rng().choice(among).expect("there is a choice")
    }

    pub(super) fn running(&self) -> Vec<usize> {
        self.members.iter().copied().filter(|server| self.servers[*server].process.is_some()).collect()
    }

    pub(super) fn live_streams(&self) -> Vec<usize> {
        (0..self.streams.len()).filter(|stream| !self.streams[*stream].is_deleted).collect()
    }

    pub(super) fn name_of(&self, server: usize) -> String {
        self.servers[server].settings.name.clone()
    }

    /// A server with JetStream and a new volume. It does not run yet.
    pub(super) fn add_server(&mut self, routes: Vec<usize>) -> usize {
        let (index, shards) = (self.servers.len(), [1, 1, 2, 3][self.rng().usize(..4)]);
        let settings = Settings {
            name: format!("n{index}"),
            shards,
            service: Service::JetStream,
            version: self.version,
            routes: Some(routes),
        };
        self.servers.push(Server::new(index, settings));
        index
    }

    pub(super) fn start(&mut self, server: usize) {
        self.note(format_args!("start n{server}"));
        self.servers[server].start(&mut self.network);
    }

    pub(super) fn crash(&mut self, server: usize, crash: Crash) {
        self.note(format_args!("{crash:?} of n{server}"));
        self.servers[server].crash(&mut self.network, crash);
        let running = self.running();
        let is_at_risk =
            |stream: &Stream| stream.kind == Kind::Memory && !stream.has_majority_on(|it| running.contains(&it));
        if self.version < ClusterVersion::DEFINITIONS {
            return self.allow_loss(is_at_risk);
        }
        let now = self.network.stamp();
        self.streams.iter_mut().filter(|stream| is_at_risk(stream)).for_each(|stream| stream.allow_loss(now));
    }

    /// Ends a server as a signal does.
    pub(super) fn stop(&mut self, server: usize) {
        type Order = fn(&mut Shard, &mut Host<'_>);
        type IsDone = fn(&mut Shard, &mut Host<'_>) -> bool;
        let phases: [(Order, IsDone); 4] = [
            (|shard, host| shard.hand_over_service(host), |shard, _| !shard.is_service_handing_over()),
            (|shard, _| shard.drain_input(), |shard, _| shard.has_drained_input()),
            (|shard, host| shard.close_some(host, usize::MAX), |shard, host| shard.leave_neighbours(host) == 0),
            (|shard, host| shard.service.stop(host), |shard, _| shard.service.is_stopped()),
        ];
        self.note(format_args!("stop n{server}"));
        for (phase, (order, is_done)) in phases.into_iter().enumerate() {
            let (network, it) = (&mut self.network, &mut self.servers[server]);
            it.is_leaving = phase >= 2;
            it.shards().for_each(|shard| it.order(network, shard, order));
            let is_over = (0..500).any(|_| {
                self.run_for(4 * MS);
                self.servers[server].order_all(&mut self.network, is_done)
            });
            assert!(is_over || phase < 3, "n{server} does not close its logs");
        }
        self.crash(server, Crash::Kill);
    }

    /// Some route or link ends with what is in flight.
    pub(super) fn reset_a_connection(&mut self) {
        let socket = self.network.rng.choice(self.topology.sockets());
        socket.into_iter().for_each(|socket| self.network.reset(socket));
    }

    /// These streams may lose what was sent to them so far, and their consumers.
    pub(super) fn allow_loss(&mut self, is_at_risk: impl Fn(&Stream) -> bool) {
        let now = self.network.stamp();
        for stream in self.streams.iter_mut().filter(|stream| is_at_risk(stream)) {
            stream.allow_loss(now);
            stream.has_consumer = false;
        }
    }

    /// Tells the histories that leaders may change while `act` runs.
    pub(super) fn with_failovers(&mut self, act: impl FnOnce(&mut Self)) {
        let now = self.network.stamp();
        let begin = |stream: &mut Stream| stream.history.begin(0, now, Request::Restart(Restart::Failover));
        let ops = Vec::from_iter(self.streams.iter_mut().map(begin));
        act(self);
        let now = self.network.stamp();
        self.streams.iter_mut().zip(ops).for_each(|(stream, op)| stream.history.finish(op, now, Answer::Done));
    }

    /// Waits until no worker has a request open, and lets none begin another.
    pub(super) fn pause_load(&mut self) {
        self.is_paused = true;
        assert!(self.run_until(TIME_LIMIT, |world| world.workers.iter().all(Worker::is_idle)), "requests time out");
    }

    /// How many voters the meta group has, as far as that server knows.
    pub(super) fn meta_voters(&mut self, server: usize) -> usize {
        let (it, network, want) = (&mut self.servers[server], &mut self.network, jsz::want());
        let shards = Vec::from_iter(
            it.shards().map(|shard| it.order(network, shard, |shard, host| shard.snapshot(host, &want))),
        );
        let meta = Everything::without_streams(&shards).cluster.and_then(|cluster| cluster.meta);
        meta.map_or(0, |status| status.members.iter().filter(|member| member.is_voter).count())
    }

    /// What `/healthz` says of a server that runs.
    pub(super) fn health(&mut self, server: usize) -> Result<(), String> {
        let it = &mut self.servers[server];
        let settings = &it.process.as_ref().expect("it runs").settings;
        let is_routed = settings.routes.is_some() && settings.service == Service::JetStream;
        let parts = RefCell::new((it, &mut self.network));
        let ask = |want: Want| {
            let (it, network) = &mut *parts.borrow_mut();
            let snapshots =
                it.shards().map(|shard| it.order(network, shard, |shard, host| shard.snapshot(host, &want)));
            Ok::<_, Infallible>(Vec::from_iter(snapshots))
        };
        let params = HealthzParams::default();
        let service = ServiceWant { node_fault: true, ..ServiceWant::default() }.into();
        let (Ok(shards), Ok(problems)) =
            (ask(Want { service, ..Want::default() }), params.examine(is_routed, &Default::default(), ask));
        let node_fault = shards.iter().find_map(|shard| ServiceReport::of(shard)?.node_fault.clone());
        let faults = Vec::from_iter(shards.into_iter().filter_map(|shard| shard.service).flat_map(|it| it.faults));
        let health = healthz(&params, Readiness::Accepting, &faults, node_fault.as_deref(), problems);
        health.reason().map_or(Ok(()), |reason| Err(format!("n{server}: {reason}")))
    }
}
