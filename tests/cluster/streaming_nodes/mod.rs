//! NATS Streaming as a cluster: nodes that replicate all channels, joined by routes or behind another server.

mod failovers;
mod members;
mod requests;

use serde_json::Value;

use crate::cluster::nodes::{Kind, Node};
use crate::cluster::streaming::await_service;
use crate::streaming::stan::{self, Stan, channel_state};
use crate::support::{Server, ServerBuilder, TIMEOUT, free_port, wait_for, wait_until};

const NAMES: [&str; 5] = ["a", "b", "c", "d", "e"];
const PEERS: [&str; 2] = ["--cluster_peers", "a,b,c"];

/// How nodes reach each other, and clients them.
#[derive(Clone, Copy, Debug)]
enum Way {
    Routes,
    /// As clients of one other server.
    Behind(Kind),
}

const WAYS: [Way; 2] = [Way::Routes, Way::Behind(Kind::Reference)];

/// The nodes have the [names](NAMES) of their places, and one or two shards in turn.
struct Cluster {
    /// `None` for one that is gone with its store.
    nodes: Vec<Option<Server>>,
    routes: [u16; NAMES.len()],
    outer: Option<Server>,
    /// Arguments of all nodes.
    common: Vec<String>,
}

impl Cluster {
    fn empty(way: Way, common: &[&str]) -> Self {
        let outer = match way {
            Way::Routes => None,
            Way::Behind(kind) => Some(Node::builder(kind).args(&["-p", &free_port().to_string()]).start()),
        };
        let common = common.iter().map(|argument| (*argument).to_owned()).collect();
        Self { nodes: NAMES.map(|_| None).into(), routes: NAMES.map(|_| free_port()), outer, common }
    }

    /// Three peers, of which one serves.
    fn start(way: Way, common: &[&str]) -> Self {
        let mut cluster = Self::empty(way, common);
        (0..3).for_each(|place| cluster.add(place, &PEERS));
        cluster.leader();
        cluster
    }

    /// A server at a place, which is no node yet.
    fn server(&self, place: usize) -> ServerBuilder {
        let ports = [free_port(), free_port()].map(|port| port.to_string());
        let server = Node::builder(Kind::Leat(1 + place % 2)).args(&["-p", &ports[0], "-m", &ports[1]]);
        let routes = self.routes.map(|port| format!("nats://127.0.0.1:{port}"));
        let server = match &self.outer {
            Some(outer) => server.args(&["-ns", &outer.url()]),
            None => server.args(&["--cluster_name", "C", "--cluster", &routes[place], "--routes", &routes.join(",")]),
        };
        self.common.iter().fold(server, |server, argument| server.arg(argument))
    }

    /// Starts a node with an empty store, in place of any that was there.
    fn add(&mut self, place: usize, arguments: &[&str]) {
        self.nodes[place] = None;
        let node = self.server(place).args(&["--cluster_node_id", NAMES[place], "--clustered"]).args(arguments);
        self.nodes[place] = Some(node.start());
    }

    fn node(&self, place: usize) -> &Server {
        self.nodes[place].as_ref().expect("the node is there")
    }

    fn node_mut(&mut self, place: usize) -> &mut Server {
        self.nodes[place].as_mut().expect("the node is there")
    }

    /// The server that clients use instead of a node that has none.
    fn entry(&self, place: usize) -> &Server {
        self.outer.as_ref().unwrap_or_else(|| self.node(place))
    }

    fn connect(&self, place: usize, id: &str) -> Stan {
        await_service(self.entry(place));
        Stan::connect(self.entry(place), id)
    }

    fn leader(&self) -> usize {
        self.leader_among(&Vec::from_iter((0..NAMES.len()).filter(|place| self.nodes[*place].is_some())))
    }

    /// Waits until one of these serves, and all of their clients reach it.
    fn leader_among(&self, places: &[usize]) -> usize {
        let leader = wait_for("a node leads", TIMEOUT, || {
            places.iter().copied().find(|place| self.node(*place).get_json("/streaming/serverz")["role"] == "Leader")
        });
        places.iter().for_each(|place| await_service(self.entry(*place)));
        leader
    }

    /// Waits until all nodes vote and have caught up.
    fn await_health(&self) {
        let is_healthy = |node: &Server| node.get("/healthz").status == 200;
        wait_until("all nodes are healthy", TIMEOUT, || self.nodes.iter().flatten().all(is_healthy));
    }

    /// Waits until a node has a channel, and something holds of it.
    fn await_channel(&self, place: usize, channel: &str, holds: impl Fn(&Value) -> bool) {
        wait_until(&format!("node {} has caught up with {channel}", NAMES[place]), TIMEOUT, || {
            channel_state(self.node(place), channel).is_some_and(|state| holds(&state))
        });
    }
}

/// The two others of the first three.
fn others(place: usize) -> [usize; 2] {
    [(place + 1) % 3, (place + 2) % 3]
}

/// Reads a channel from its start, and checks that it has the messages of [`Stan::publish_numbers`].
fn assert_numbers(client: &mut Stan, channel: &str, last: u64) {
    let request = client.wants(channel);
    let subscription = client.subscribe(&request);
    let expected = Vec::from_iter((1..=last).map(|number| format!("m{number}")));
    assert_eq!(stan::texts(&client.take_messages(&subscription, expected.len())), expected, "{channel}");
    client.expect_nothing(&subscription);
    assert_eq!(client.unsubscribe(&subscription), "");
}
