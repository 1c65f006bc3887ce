//! A work queue with order per key and dead letters, on one server or a cluster, and a crew that works it off.
//!
//! The clients of `load` publish. The crew acknowledges, terminates, rejects and forgets jobs, is slow at times, and comes
//! and goes. The target has its own leader, is missing at first, and later refuses for a while. [`crate::verify`] judges.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::client::{APP, Client, Reply};
use super::network::{Event, Network, Owner};
use super::operator::{self, Routes};
use super::server::Server;
use super::streams::{CONSUMER, CREW, Kind, Stream};
use super::world::World;
use super::{FAULTS, MS, SECOND, Step};
use crate::base::cluster_version::ClusterVersion;
use crate::verify::{Answer, DeadLetter, Jobs, OpId, OrderBy, Request, TERM};

/// Among the streams of the world, which do not have the target.
const QUEUE: usize = 0;
const HANDS: usize = 4;
const ACK_WAIT: u64 = 500 * MS;
const PULL_TIME: u64 = 400 * MS;
/// The lower one is that of the inbox.
const FIRST_SID: usize = 2;

const WITHOUT_A_CLUSTER: &[Step] = steps![kill_all, cut_power_of_all, roll_out, freeze];
const WITH_REPLICAS: &[Step] = steps![replace_disk, step_down];

/// A member of the crew.
#[derive(Default)]
pub(super) struct Hand {
    index: usize,
    client: Option<Client>,
    /// For each of its subscriptions, a time before all deliveries to it. Each pull has its own, so that a late delivery
    /// does not pass for a new one.
    sent_from: Vec<u64>,
    /// The requests that wait for a confirmation.
    open: BTreeMap<u64, OpId>,
    /// The jobs in work: when each is done, its number, and where that is told.
    jobs: Vec<(u64, u64, String)>,
    due: u64,
}

impl Hand {
    /// Takes what has arrived, and does what is due.
    pub(super) fn act(&mut self, network: &mut Network, servers: &mut [Server], streams: &mut [Stream]) {
        let queue = &mut streams[QUEUE];
        while let Some(reply) = self.client.as_mut().and_then(|client| client.receive(network)) {
            self.take(network, queue, reply);
        }
        if network.now() >= self.due {
            self.ask_for_jobs(network, servers, queue);
            self.wait(network, PULL_TIME);
        }
        let now = network.now();
        let Some(client) = &mut self.client else { return };
        for (_, seq, subject) in self.jobs.extract_if(.., |(done, ..)| *done <= now) {
            let (request, word) = match network.rng.u8(..40) {
                0 => continue,
                1..=3 => (Request::Term(0, seq), TERM),
                4..=11 => (Request::Nak(0, seq), "-NAK"),
                _ => (Request::Ack(0, seq), "+ACK"),
            };
            tracing::debug!("client {} says {word} to {subject}", client.id);
            let op = queue.history.begin(client.id, network.stamp(), request);
            if network.rng.bool() {
                self.open.insert(client.request(network, &subject, "", word.as_bytes()), op);
            } else {
                client.publish(network, &subject, "", "", word.as_bytes());
            }
        }
    }

    fn wait(&mut self, network: &mut Network, time: u64) {
        self.due = network.now() + time;
        network.plan(self.due, Event::Hand(self.index));
    }

    fn ask_for_jobs(&mut self, network: &mut Network, servers: &mut [Server], queue: &Stream) {
        if let Some(client) = self.client.take_if(|client| client.is_lost || network.rng.u8(..40) == 0) {
            client.close(network);
            (self.sent_from, self.open) = Default::default();
        }
        if self.client.is_none() {
            let listening = Vec::from_iter(servers.iter_mut().filter(|it| it.is_listening(network.now())));
            let server = network.rng.choice(listening);
            self.client = server.map(|server| Client::connect(network, server, APP, Owner::Hand(self.index)));
        }
        let (Some(client), sid) = (&self.client, FIRST_SID + self.sent_from.len()) else { return };
        if !matches!(queue.kind, Kind::Jobs { is_pushed: true, .. }) {
            let inbox = format!("pull.{}.{sid}", client.id);
            let body = json!({ "batch": network.rng.u8(1..4), "expires": PULL_TIME }).to_string();
            client.subscribe(network, &inbox, sid);
            let subject = format!("$JS.API.CONSUMER.MSG.NEXT.{}.{CONSUMER}", queue.name);
            client.publish(network, &subject, &inbox, "", body.as_bytes());
            self.sent_from.push(network.stamp());
        } else if sid == FIRST_SID {
            client.subscribe(network, &format!("{CREW} {CREW}"), sid);
            // What a partition has held up goes to any member of the group, however new.
            self.sent_from.push(0);
        }
    }

    fn take(&mut self, network: &mut Network, queue: &mut Stream, reply: Reply) {
        if let Some(op) =
            reply.request.and_then(|number| self.open.remove(&number)).filter(|_| reply.headers.is_empty())
        {
            queue.history.finish(op, network.stamp(), Answer::Done);
        }
        let (Some(seq), Some(client)) = (reply.stream_seq(), &self.client) else { return };
        tracing::debug!("client {} gets {} on {}", client.id, reply.reply, reply.subject);
        let seen = queue.history.recognise(seq, &reply.subject, &reply.headers, &reply.payload);
        let op = queue.history.begin(client.id, self.sent_from[reply.sid - FIRST_SID], Request::Fetch(0));
        queue.history.finish(op, network.stamp(), Answer::Messages(vec![seen]));
        let time_max = if network.rng.u8(..30) == 0 { 3 * ACK_WAIT } else { 5 * MS };
        let time = network.rng.u64(..time_max);
        self.jobs.push((network.now() + time, seq, reply.reply));
        // A later job moves `due`, and this one still has its event.
        self.wait(network, time);
    }
}

/// One run with so many faults.
pub(super) fn simulate(seed: u64, faults: usize) {
    let mut world = World::new(seed);
    let replicas = found(&mut world);
    let steps = match (world.members.len(), replicas) {
        (1, _) => WITHOUT_A_CLUSTER.to_vec(),
        (_, 1) => [FAULTS, steps![roll_out]].concat(),
        _ => [FAULTS, steps![roll_out], WITH_REPLICAS].concat(),
    };
    let mut target = Target { config: world.streams[QUEUE].history.target_config(replicas), replicas, exists: false };
    for _ in 0..faults {
        match world.rng().u8(..4) {
            0 if target.exists => target.close(&mut world),
            0 => {}
            _ => target.open(&mut world),
        }
        if target.exists && replicas > 1 {
            let servers = target.servers(&mut world);
            let server = world.any(servers);
            world.make_leader_of(target.name(), server);
        }
        world.run_for(SECOND);
        world.take(&steps, 1);
    }
    target.open(&mut world);
    drain(&mut world);
    target.read_and_delete(&mut world);
    world.end();
}

/// Starts the servers, the queue and the crew. Returns the number of replicas.
fn found(world: &mut World) -> usize {
    let (servers, replicas) = [(1, 1), (1, 1), (3, 1), (3, 3), (3, 3), (3, 3), (4, 3), (5, 3)][world.rng().usize(..8)];
    if servers == 1 {
        world.members = vec![world.add_server(Vec::new())];
        world.servers[0].settings.routes = None;
        world.heal();
    } else if world.rng().u8(..8) == 0 {
        world.version = ClusterVersion::FIRST;
        world.found_servers(Routes::ToAll, |_| servers);
        let config = json!({ "name": "early", "metadata": { "leat.dead_letters": "true" } });
        world.insist("a refusal", |world| {
            let error = world.ask(APP, "STREAM.CREATE.early", &config).expect_err("old servers would ignore it");
            error.contains("leat.dead_letters").then_some(()).ok_or(error)
        });
        operator::upgrade(world);
    } else {
        world.found_servers(Routes::ToAll, |_| servers);
    }
    let rng = world.rng();
    let order = [OrderBy::Subject, OrderBy::Token, OrderBy::Header][rng.usize(..3)];
    let jobs = Jobs { order, max_deliver: rng.u64(1..=4), ack_wait: ACK_WAIT };
    let kind = Kind::Jobs { jobs, is_pushed: rng.u8(..4) == 0, max_ack_pending: [3, 1000][rng.usize(..2)] };
    world.create_stream(kind, replicas);
    world.heal();
    world.hands = (0..HANDS).map(|index| Hand { index, ..Hand::default() }).collect();
    (0..HANDS).for_each(|index| world.network.plan(world.network.now(), Event::Hand(index)));
    replicas
}

/// Stops the publishing, and waits until the queue is empty.
fn drain(world: &mut World) {
    world.pause_load();
    let op = world.streams[QUEUE].history.begin(0, world.network.stamp(), Request::Drain(0));
    let (name, mut fewest) = (world.streams[QUEUE].name.clone(), u64::MAX);
    while fewest > 0 {
        fewest = world.insist("the queue shrinks", |world| {
            let state = world.ask(APP, &format!("STREAM.INFO.{name}"), &Value::Null)?["state"].take();
            let info = world.ask(APP, &format!("CONSUMER.INFO.{name}.{CONSUMER}"), &Value::Null)?;
            let counts = [&state["messages"], &info["num_pending"], &info["num_ack_pending"]];
            let left = counts.iter().map(|count| count.as_u64().expect("an info has it")).sum();
            if left < fewest { Ok(left) } else { Err(format!("{state} {info}")) }
        });
    }
    world.streams[QUEUE].history.finish(op, world.network.stamp(), Answer::Done);
}

/// The stream for dead letters.
struct Target {
    /// While it takes them.
    config: Value,
    replicas: usize,
    exists: bool,
}

impl Target {
    fn name(&self) -> &str {
        self.config["name"].as_str().expect("a stream has a name")
    }

    /// Waits until all its replicas are current.
    fn servers(&self, world: &mut World) -> Vec<usize> {
        world.await_replicas(self.name(), self.replicas)
    }

    fn open(&mut self, world: &mut World) {
        self.configure(world, &Request::OpenTarget, &self.config);
        self.exists = true;
    }

    /// Withdraws its agreement. It may then agree again while it is full.
    fn close(&self, world: &mut World) {
        let mut config = self.config.clone();
        config["metadata"] = json!({});
        self.configure(world, &Request::CloseTarget, &config);
        // Its count stands still now. A limit below that would remove dead letters.
        let count = self.last_seq(world);
        if count > 0 && world.rng().bool() {
            (config["metadata"], config["max_msgs"]) = (self.config["metadata"].clone(), count.into());
            self.configure(world, &Request::CloseTarget, &config);
        }
    }

    fn configure(&self, world: &mut World, request: &Request, config: &Value) {
        let call = format!("STREAM.{}.{}", if self.exists { "UPDATE" } else { "CREATE" }, self.name());
        world.note(format_args!("{call}: {config}"));
        world.insist(&call, |world| {
            let op = world.streams[QUEUE].history.begin(0, world.network.stamp(), request.clone());
            world.ask(APP, &call, config)?;
            world.streams[QUEUE].history.finish(op, world.network.stamp(), Answer::Done);
            Ok(())
        });
    }

    fn last_seq(&self, world: &mut World) -> u64 {
        let call = format!("STREAM.INFO.{}", self.name());
        let info = world.insist(&call, |world| world.ask(APP, &call, &Value::Null));
        info["state"]["last_seq"].as_u64().expect("an info has it")
    }

    /// Reads it with each replica as the leader.
    fn read_and_delete(self, world: &mut World) {
        for server in self.servers(world) {
            world.make_leader_of(self.name(), server);
            let op = world.streams[QUEUE].history.begin(0, world.network.stamp(), Request::ReadDeadLetters);
            let letters = world.insist("the dead letters", |world| self.read(world, server));
            world.note(format_args!("n{server} has {} dead letters", letters.len()));
            world.streams[QUEUE].history.finish(op, world.network.stamp(), Answer::DeadLetters(letters));
        }
        world.delete_stream_named(self.name());
    }

    fn read(&self, world: &mut World, server: usize) -> Result<Vec<DeadLetter>, String> {
        let seqs = 1..=self.last_seq(world);
        let recognise = |reply: Option<Reply>, queue: &Stream| {
            let answer = reply.ok_or("no answer")?.json();
            queue.history.recognise_dead_letter(CONSUMER, &answer).ok_or_else(|| answer.to_string())
        };
        let replies = world.get_messages(server, self.name(), seqs);
        replies.into_iter().map(|reply| recognise(reply, &world.streams[QUEUE])).collect()
    }
}
