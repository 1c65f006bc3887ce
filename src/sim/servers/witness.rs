//! A client that stays connected and repeats nothing. It publishes, gets and works, and panics at whatever it notices.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use super::client::{APP, Client, Reply};
use super::network::{Event, Network, Owner};
use super::server::Crash;
use super::world::World;
use super::{MS, SECOND};

/// The name of its stream, and the subject.
const STREAM: &str = "W";
/// The same of a stream into which that republishes.
const COPY: &str = "R";
/// It begins no further requests while so many are open.
const OPEN_MAX: usize = 32;
/// By then all shards of the other servers know of a kill, also behind the slowest connections.
const DETECTION: u64 = 100 * MS;
const BATCH: usize = 20;

pub(super) struct Witness {
    client: Client,
    is_publishing: bool,
    published: u64,
    /// The last request that a kill may have made fail; 0 without kills.
    excused: u64,
    /// The requests without an answer, each with its subject, and a publish with the number that it has to get.
    open: BTreeMap<u64, (String, Option<u64>)>,
    /// Those that were pushed, and those that were pulled.
    jobs: [BTreeSet<u64>; 2],
    /// The number of that request, and the jobs that it has yet to bring. The next is sent when it is over.
    last_pull: u64,
    awaited: usize,
}

impl Witness {
    pub(super) fn act(&mut self, network: &mut Network) {
        while let Some(reply) = self.client.receive(network) {
            self.take(network, reply);
        }
        self.open.retain(|request, _| *request > self.excused);
        if self.is_publishing && self.open.len() < OPEN_MAX {
            self.published += 1;
            // Some are read into a block of their own.
            let text = format!("{:1$}", self.published, [1, 1000][network.rng.usize(..2)]);
            self.request(network, STREAM, &text, Some(self.published));
            let call = ["DIRECT.GET.W.W", "CONSUMER.INFO.W.push", "STREAM.NAMES"][network.rng.usize(..3)];
            self.request(network, &format!("$JS.API.{call}"), "", None);
        }
        let at = network.now() + network.rng.u64(MS..10 * MS);
        network.plan(at, Event::Witness);
    }

    fn request(&mut self, network: &mut Network, subject: &str, payload: &str, seq: Option<u64>) {
        self.open.insert(self.client.request(network, subject, "", payload.as_bytes()), (subject.to_owned(), seq));
    }

    fn pull(&mut self, network: &mut Network) {
        self.last_pull =
            self.client.request(network, "$JS.API.CONSUMER.MSG.NEXT.W.pull", "", BATCH.to_string().as_bytes());
        self.awaited = BATCH;
    }

    fn take(&mut self, network: &mut Network, reply: Reply) {
        let answer = reply.json();
        let Some(request) = reply.request else {
            let is_pulled = reply.reply.contains("pull");
            let jobs = &mut self.jobs[usize::from(is_pulled)];
            assert!(jobs.insert(answer.as_u64().expect("a job is a number")), "a job comes again: {}", reply.reply);
            self.awaited -= usize::from(is_pulled);
            if self.awaited == 0 {
                self.pull(network);
            }
            return self.request(network, &reply.reply, "+ACK", None);
        };
        if request == self.last_pull && request <= self.excused {
            return self.pull(network);
        }
        // Requests to the API reach all servers, and a late copy may get an answer of its own.
        if request <= self.excused || !self.open.contains_key(&request) && answer["type"].is_string() {
            return;
        }
        let status = reply.headers.escape_ascii();
        let (subject, seq) = self.open.remove(&request).unwrap_or_else(|| panic!("nobody waits for {status} {answer}"));
        assert!(!reply.headers.starts_with(b"NATS/1.0 503"), "{subject} has no responders");
        let is_in_order = answer["seq"].as_u64() == seq || self.excused > 0;
        assert!(answer["error"].is_null() && is_in_order, "{subject} gets {answer} for {seq:?}");
    }
}

/// Sets a witness to work, and returns its server.
fn call_witness(world: &mut World, max_ack_pending: i64) -> usize {
    let own = world.any(world.running());
    let client = Client::connect(&mut world.network, &mut world.servers[own], APP, Owner::Nobody);
    let republish = json!({"src": STREAM, "dest": COPY});
    let stream = json!({"name": STREAM, "num_replicas": 3, "allow_direct": true, "republish": republish});
    client.subscribe(&mut world.network, "jobs", 2);
    world.insist("a stream", |world| world.ask(APP, "STREAM.CREATE.W", &stream));
    for (name, subject) in [("push", "jobs"), ("pull", "")] {
        let consumer = json!({"stream_name": STREAM, "config": {
            "durable_name": name, "deliver_subject": subject,
            "ack_policy": "explicit", "ack_wait": 3600 * SECOND, "max_ack_pending": max_ack_pending,
        }});
        world.insist("a consumer", |world| world.ask(APP, &format!("CONSUMER.CREATE.W.{name}"), &consumer));
    }
    // A server can pause only for a stream that it has heard of.
    world.run_for(SECOND);
    let (open, jobs) = Default::default();
    let witness =
        Witness { client, is_publishing: true, published: 0, excused: 0, open, jobs, last_pull: 0, awaited: 0 };
    world.witness.insert(witness).pull(&mut world.network);
    world.network.plan(world.network.now(), Event::Witness);
    own
}

fn witness(world: &mut World) -> &mut Witness {
    world.witness.as_mut().expect("it has been called")
}

fn step_down(world: &mut World, stream: &str) {
    world.note("step down");
    world.insist("a step-down", |world| world.ask(APP, &format!("STREAM.LEADER.STEPDOWN.{stream}"), &Value::Null));
}

/// Ends the publishing. All requests have to be answered, and all jobs after this one to come.
fn await_rest(world: &mut World, after: u64) {
    world.insist("the end of the work", |world| {
        let Witness { is_publishing, published, open, jobs, .. } = witness(world);
        *is_publishing = false;
        let missing = jobs.each_ref().map(|jobs| *published - after - jobs.range(after + 1..).count() as u64);
        let is_done = open.is_empty() && missing == [0, 0];
        is_done.then_some(()).ok_or_else(|| format!("{missing:?} jobs are missing, and answers to {open:?}"))
    });
}

/// Leaders step down and servers restart, but for that of the witness.
pub(super) fn change_leaders_unnoticed(world: &mut World) {
    world.insist("a stream", |world| world.ask(APP, "STREAM.CREATE.R", &json!({"name": COPY, "num_replicas": 3})));
    let own = call_witness(world, 16);
    for _ in 0..6 {
        let server = world.any(world.running());
        if server == own || world.rng().bool() {
            let stream = [STREAM, COPY][world.rng().usize(..2)];
            step_down(world, stream);
        } else {
            world.stop(server);
            world.start(server);
        }
        world.await_health();
        world.run_a_while(SECOND);
    }
    await_rest(world, 0);
    world.insist("each republished message once", |world| {
        let (info, published) = (world.ask(APP, "STREAM.INFO.R", &Value::Null)?, witness(world).published);
        (info["state"]["messages"] == published).then_some(()).ok_or_else(|| format!("{published} gave {info}"))
    });
}

/// Leaders are killed. No job comes twice, both consumers go on by themselves, and later requests wait for the next leader.
pub(super) fn kill_leaders(world: &mut World) {
    let own = call_witness(world, -1);
    for _ in 0..3 {
        world.run_for(SECOND / 2);
        let info = world.insist("a leader", |world| world.ask(APP, "STREAM.INFO.W", &Value::Null));
        let is_leader = |server: &usize| info["cluster"]["leader"] == world.name_of(*server);
        let Some(leader) = world.running().into_iter().find(is_leader).filter(|leader| *leader != own) else {
            step_down(world, STREAM);
            continue;
        };
        witness(world).excused = u64::MAX;
        world.crash(leader, Crash::Kill);
        world.run_for(DETECTION);
        let it = witness(world);
        it.excused = it.client.last_request();
        let (recovered, counts) = (it.published, it.jobs.each_ref().map(BTreeSet::len));
        let goes_on =
            |world: &mut World| witness(world).jobs.iter().zip(counts).all(|(jobs, count)| jobs.len() > count);
        assert!(world.run_until(SECOND / 2 - DETECTION, goes_on), "the consumers do not go on");
        world.start(leader);
        world.await_health();
        world.run_for(SECOND / 10);
        await_rest(world, recovered);
        witness(world).is_publishing = true;
    }
}

/// The successor of a leader is killed at some moment of the handover. A pull that has waited goes on all the same.
pub(super) fn kill_successors(world: &mut World) {
    let own = call_witness(world, -1);
    for _ in 0..4 {
        world.run_for(SECOND / 10);
        await_rest(world, 0);
        world.run_for(SECOND / 2);
        let info = world.insist("a leader", |world| world.ask(APP, "STREAM.INFO.W", &Value::Null));
        let followers = info["cluster"]["replicas"].as_array().expect("it has three replicas");
        let follows =
            |server: &usize| *server != own && followers.iter().any(|it| it["name"] == world.name_of(*server));
        let successor = world.running().into_iter().find(follows).expect("the witness has one server");
        let options = json!({"placement": {"preferred": world.name_of(successor)}});
        world.insist("a step-down", |world| world.ask(APP, "STREAM.LEADER.STEPDOWN.W", &options));
        world.run_a_while(DETECTION);
        world.crash(successor, Crash::Kill);
        world.run_for(DETECTION);
        world.start(successor);
        world.await_health();
        world.run_for(SECOND / 2);
        witness(world).is_publishing = true;
    }
    world.run_for(SECOND / 10);
    await_rest(world, 0);
}
