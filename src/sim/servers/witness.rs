//! A client that stays connected and repeats nothing. It publishes, gets and works, and panics at whatever it notices.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use super::client::{APP, Client, Reply};
use super::network::{Event, Network, Owner};
use super::world::World;
use super::{MS, SECOND};

/// The name of its stream, and the subject.
const STREAM: &str = "W";
/// It begins no further requests while so many are open.
const OPEN_MAX: usize = 32;

pub(super) struct Witness {
    client: Client,
    is_publishing: bool,
    published: u64,
    /// The requests without an answer, each with its subject, and a publish with the number that it has to get.
    open: BTreeMap<u64, (String, Option<u64>)>,
    jobs: BTreeSet<Vec<u8>>,
}

impl Witness {
    pub(super) fn act(&mut self, network: &mut Network) {
        while let Some(reply) = self.client.receive(network) {
            self.take(network, reply);
        }
        if self.is_publishing && self.open.len() < OPEN_MAX {
            self.published += 1;
            // Some are read into a block of their own.
            let text = format!("{:1$}", self.published, [1, 1000][network.rng.usize(..2)]);
            self.request(network, STREAM, &text, Some(self.published));
            let call = ["DIRECT.GET.W.W", "CONSUMER.INFO.W.worker", "STREAM.NAMES"][network.rng.usize(..3)];
            self.request(network, &format!("$JS.API.{call}"), "", None);
        }
        let at = network.now() + network.rng.u64(MS..10 * MS);
        network.plan(at, Event::Witness);
    }

    fn request(&mut self, network: &mut Network, subject: &str, payload: &str, seq: Option<u64>) {
        self.open.insert(self.client.request(network, subject, "", payload.as_bytes()), (subject.to_owned(), seq));
    }

    fn take(&mut self, network: &mut Network, reply: Reply) {
        let Some(request) = reply.request else {
            assert!(self.jobs.insert(reply.payload), "a job comes again: {}", reply.reply);
            return self.request(network, &reply.reply, "+ACK", None);
        };
        let answer = reply.json();
        // Requests to the API reach all servers, and a late copy may get an answer of its own.
        if !self.open.contains_key(&request) && answer["type"].is_string() {
            return;
        }
        let (subject, seq) = self.open.remove(&request).unwrap_or_else(|| panic!("a second answer: {answer}"));
        assert!(!reply.headers.starts_with(b"NATS/1.0 503"), "{subject} has no responders");
        assert!(answer["error"].is_null() && answer["seq"].as_u64() == seq, "{subject} gets {answer} for {seq:?}");
    }
}

/// Leaders step down and servers restart, but for that of the witness.
pub(super) fn change_leaders_unnoticed(world: &mut World) {
    let own = world.any(world.running());
    let client = Client::connect(&mut world.network, &mut world.servers[own], APP, Owner::Nobody);
    let stream = json!({"name": STREAM, "num_replicas": 3, "allow_direct": true});
    let consumer = json!({"stream_name": STREAM, "config": {
        "durable_name": "worker", "deliver_subject": "jobs",
        "ack_policy": "explicit", "ack_wait": 3600 * SECOND, "max_ack_pending": 16,
    }});
    client.subscribe(&mut world.network, "jobs");
    world.insist("a stream", |world| world.ask(APP, "STREAM.CREATE.W", &stream));
    world.insist("a consumer", |world| world.ask(APP, "CONSUMER.CREATE.W.worker", &consumer));
    // A server can pause only for a stream that it has heard of.
    world.run_for(SECOND);
    world.witness = Some(Witness { client, is_publishing: true, published: 0, open: [].into(), jobs: [].into() });
    world.network.plan(world.network.now(), Event::Witness);
    for _ in 0..6 {
        let server = world.any(world.running());
        if server == own || world.rng().bool() {
            world.note("step down");
            world.insist("a step-down", |world| world.ask(APP, "STREAM.LEADER.STEPDOWN.W", &Value::Null));
        } else {
            world.stop(server);
            world.start(server);
        }
        world.await_health();
        world.run_a_while(SECOND);
    }
    world.insist("the end of the work", |world| {
        let Witness { is_publishing, published, open, jobs, .. } = world.witness.as_mut().expect("it was made above");
        *is_publishing = false;
        let is_done = open.is_empty() && jobs.len() as u64 == *published;
        is_done.then_some(()).ok_or_else(|| format!("{} of {published} jobs, and no answer to {open:?}", jobs.len()))
    });
}
