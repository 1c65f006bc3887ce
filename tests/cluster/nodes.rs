//! Servers of a cluster, as an operator starts them.

use std::path::PathBuf;

use serde_json::json;

use crate::support::installs::nats_server;
use crate::support::{Client, Server, ServerBuilder, TIMEOUT, wait_until};

/// The version of the reference, unless `LEAT_TEST_REFERENCE_VERSION` names another one that PyPI has.
const VERSION: &str = "2.15.1";

/// What runs on a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Leat(usize),
    Reference,
}

/// A server, and the port where others connect to it.
pub(crate) struct Node {
    pub(crate) server: Server,
    pub(crate) route: u16,
}

fn version() -> String {
    std::env::var("LEAT_TEST_REFERENCE_VERSION").unwrap_or_else(|_| VERSION.to_owned())
}

/// The major and the minor version of the reference.
pub(crate) fn reference_version() -> (u32, u32) {
    let version = version();
    let mut numbers = version.split('.').map_while(|number| number.parse().ok());
    numbers.next().zip(numbers.next()).expect("a version such as 2.12.4")
}

pub(crate) fn reference() -> PathBuf {
    nats_server(&version())
}

impl Node {
    pub(crate) fn builder(kind: Kind) -> ServerBuilder {
        match kind {
            Kind::Leat(shards) => Server::builder().shards(shards).monitor(),
            Kind::Reference => Server::builder().reference(&reference()).monitor(),
        }
    }

    /// Starts a node that connects to another one, if it is told one.
    pub(crate) fn start(kind: Kind, to: Option<&Self>) -> Self {
        Self::start_with(Self::builder(kind), "", to)
    }

    /// The same, with settings and with credentials (`user:password@`) that others have to present.
    pub(crate) fn start_with(builder: ServerBuilder, credentials: &str, to: Option<&Self>) -> Self {
        let routes = to.map(|to| format!("nats://127.0.0.1:{}", to.route));
        let builder = builder.args(&["--cluster_name", "C", "--cluster", &format!("nats://{credentials}127.0.0.1:-1")]);
        let builder = match &routes {
            Some(routes) => builder.args(&["--routes", routes]),
            None => builder,
        };
        let server = builder.start();
        const BEFORE_PORT: &str = "Listening for route connections on 127.0.0.1:";
        server.await_stderr(BEFORE_PORT);
        let log = server.stderr();
        let port = log.split(BEFORE_PORT).nth(1).and_then(|rest| rest.split_whitespace().next());
        Self { route: port.and_then(|port| port.parse().ok()).expect("a port in the log"), server }
    }

    /// Other servers that it is connected to.
    pub(crate) fn neighbours(&self) -> usize {
        let routes = self.server.get_json("/routez")["routes"].take();
        let mut ids: Vec<String> =
            routes.as_array().into_iter().flatten().map(|of| of["remote_id"].to_string()).collect();
        ids.sort_unstable();
        ids.dedup();
        ids.len()
    }

    pub(crate) fn client(&self) -> Client {
        let options = json!({"verbose": false, "pedantic": false, "headers": true, "no_responders": true});
        self.server.connect().login(&options)
    }
}

/// A full mesh of these.
pub(crate) fn cluster(kinds: &[Kind]) -> Vec<Node> {
    let mut nodes: Vec<Node> = Vec::new();
    for kind in kinds {
        let node = Node::start(*kind, nodes.first());
        nodes.push(node);
    }
    await_mesh(&nodes);
    nodes
}

pub(crate) fn await_mesh(nodes: &[Node]) {
    wait_until("each server is connected to all others", TIMEOUT, || {
        nodes.iter().all(|node| node.neighbours() == nodes.len() - 1)
    });
}
