//! Servers in this process whose services exchange frames over real sockets.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use super::Server;
use crate::base::clock::Clock;
use crate::base::server_id::ServerId;
use crate::config::grammar::System;
use crate::config::{self, Options};
use crate::io::driver::ServicePlan;
use crate::shard::peers::tests::{Recorder, Told};
use crate::shard::service::{FRAME_BYTES_MAX, Roster};

struct Node {
    server: Server,
    told: Vec<Arc<Mutex<Told>>>,
    options: Options,
}

/// What a shard sends first: frames that begin with its number, more than a socket takes at once.
fn greetings(shard: usize) -> Vec<Vec<u8>> {
    let frame = |bytes: usize| [&[shard as u8], &bytes.to_le_bytes().repeat(bytes.div_ceil(8))[..bytes - 1]].concat();
    (1..300).chain([FRAME_BYTES_MAX; 5]).chain(4000..4200).map(frame).collect()
}

fn options(name: &str, shards: usize, routes: &[String]) -> Options {
    let file = tempfile::NamedTempFile::new().unwrap();
    let cluster = format!("cluster {{ name: C, listen: \"127.0.0.1:-1\", routes: {routes:?} }}");
    std::fs::write(&file, format!("server_name: {name}, listen: \"127.0.0.1:-1\", jetstream {{}}, {cluster}")).unwrap();
    let options = config::load(file.path(), &System).unwrap().options;
    Options { cores: vec![options.cores[0]; shards], ..options }
}

fn wait_until(what: &str, is_so: impl Fn() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(60);
    while !is_so() {
        assert!(Instant::now() < deadline, "waited in vain until {what}");
        std::thread::sleep(Duration::from_millis(5));
    }
}

impl Node {
    fn start(options: Options) -> Self {
        let told: Vec<Arc<Mutex<Told>>> = options.cores.iter().map(|_| Arc::default()).collect();
        let plans = told.iter().enumerate().map(|(shard, told)| {
            let service = Box::new(Recorder { told: told.clone(), greetings: greetings(shard) });
            Some(ServicePlan { service, clock: Clock::start(), logs: Vec::new(), directory: None })
        });
        let mut server = Server::start_with(&options, plans.collect()).unwrap();
        server.open().unwrap();
        Self { server, told, options }
    }

    fn route(&self, host: &str) -> String {
        format!("nats://{host}:{}", self.server.topology.overview().borrow().route_port.unwrap())
    }

    fn await_all(&self, what: &str, is_so: impl Fn(&Told) -> bool) {
        wait_until(what, || self.told.iter().all(|told| is_so(&told.lock().unwrap())));
    }

    fn await_roster(&self, have_all_answered: bool, names: &[&str]) {
        self.await_all(&format!("the roster says {have_all_answered} and {names:?}"), |told| {
            let has_peers = |roster: &Roster| roster.peers.iter().map(|peer| &peer.name).eq(names);
            told.rosters.last().is_some_and(|roster| roster.have_all_answered == have_all_answered && has_peers(roster))
        });
    }

    /// Waits for the greetings of each shard of `other`, which have to come in order and on one shard.
    fn await_greetings(&self, other: &Self) {
        for sender in 0..other.told.len() {
            let (receiver, expected) = (&self.told[sender % self.told.len()], greetings(sender));
            let is_of_sender = |(_, frame): &&(ServerId, Vec<u8>)| usize::from(frame[0]) == sender;
            let count = || receiver.lock().unwrap().frames.iter().filter(is_of_sender).count();
            wait_until("all frames have come", || count() >= expected.len());
            let told = receiver.lock().unwrap();
            assert!(told.frames.iter().filter(is_of_sender).map(|(_, frame)| frame).eq(&expected));
            assert!(told.frames.iter().all(|(from, _)| *from == ServerId::of(&other.server.info.server_name)));
        }
    }
}

#[test]
fn frames_go_from_shard_to_shard_and_all_shards_hear_of_the_end() {
    for (accepting, dialling) in [(2, 2), (1, 3), (3, 2)] {
        let first = Node::start(options("first", accepting, &[]));
        let second = Node::start(options("second", dialling, &[first.route("127.0.0.1")]));
        first.await_greetings(&second);
        second.await_greetings(&first);
        second.server.hand_over(std::time::Duration::ZERO);
        second.await_all("the stop is told", |told| told.is_leaving && told.links.len() == 1);
        drop(second);
        let peer = ServerId::of("second");
        first.await_all("the link is down", |told| told.links == [(peer, true), (peer, false)]);
        first.await_roster(true, &[]);
    }
}

#[test]
fn routes_have_answered_once_each_has_led_to_a_member_or_to_the_server_itself() {
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let first = Node::start(options("first", 1, &[]));
    let mut routes = vec![first.route("127.0.0.1"), format!("nats://{}", silent.local_addr().unwrap())];
    let mut second = Node::start(options("second", 2, &routes));
    second.await_roster(false, &["first"]);
    second.await_all("no roster was complete", |told| {
        told.rosters.iter().all(|it| it.is_clustered && !it.have_all_answered)
    });

    routes.splice(1.., [second.route("localhost"), second.route("127.0.0.1")]);
    second.options.cluster = options("second", 2, &routes).cluster;
    second.server.reload(&second.options);
    second.await_roster(true, &["first"]);
    drop(first);
    second.await_roster(true, &[]);
}
