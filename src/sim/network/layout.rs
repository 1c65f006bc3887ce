//! Which servers there are, and how they are to be connected.

use std::ops::Range;
use std::sync::Arc;

use crate::auth::AccountNo;
use crate::shard::neighbours::handover::{LeafSettings, Role, RouteAccounts, RouteSettings};

/// The second imports all of `s.>` from the first as `t.>`, and the [`SERVICE`]. Each has a user of its name.
pub(super) const ACCOUNTS: [&str; 2] = ["A", "ACC"];
pub(super) const SERVICE: &str = "service.of.a";

const APART: &str = "accounts { A { users: [{user: A, password: x}] }, ACC { users: [{user: ACC, password: x}] } }";
const SHARING: &str = r#"accounts {
    A { users: [{user: A, password: x}], exports: [{stream: "s.>"}, {service: "service.of.a"}] }
    ACC { users: [{user: ACC, password: x}], imports: [
        {stream: {account: A, subject: "s.>"}, to: "t.>"}, {service: {account: A, subject: "service.of.a"}}
    ] }
}"#;

#[derive(Debug)]
pub(super) struct Node {
    pub(super) cluster: String,
    pub(super) shards: usize,
    /// Otherwise it is at the top, with gateways and with the imports.
    pub(super) is_leafnode: bool,
    /// The first node of the cluster at the top of its tree.
    pub(super) root: usize,
}

impl Node {
    pub(super) fn configuration(&self) -> &'static str {
        if self.is_leafnode { APART } else { SHARING }
    }
}

/// The ends of a connection: each a node, and what the connection is to it.
pub(super) type Ends = [(usize, Role); 2];

#[derive(Debug, Default)]
pub(super) struct Layout {
    pub(super) nodes: Vec<Node>,
    pub(super) connections: Vec<Ends>,
}

impl Layout {
    pub(super) fn random(rng: &mut fastrand::Rng) -> Self {
        let mut layout = Self::default();
        let mut clusters: Vec<_> = (0..rng.usize(1..=3)).map(|_| layout.add_cluster(rng, None)).collect();
        for from in 0..layout.nodes.len() {
            for other in clusters.iter().filter(|other| !other.contains(&from)) {
                layout.add_gateway(from, rng.usize(other.clone()));
            }
        }
        for _ in 0..rng.usize(..=3) {
            let hubs = clusters[rng.usize(..clusters.len())].clone();
            let spokes = layout.add_cluster(rng, Some(layout.nodes[hubs.start].root));
            for spoke in spokes.clone() {
                for account in [AccountNo(1), AccountNo(2)] {
                    layout.add_leafnode(spoke, rng.usize(hubs.clone()), account);
                }
            }
            clusters.push(spokes);
        }
        layout
    }

    fn add_cluster(&mut self, rng: &mut fastrand::Rng, root: Option<usize>) -> Range<usize> {
        let nodes = self.nodes.len()..self.nodes.len() + rng.usize(1..=3);
        for node in nodes.clone() {
            self.nodes.push(Node {
                cluster: format!("C{}", nodes.start),
                shards: rng.usize(1..=3),
                is_leafnode: root.is_some(),
                root: root.unwrap_or(nodes.start),
            });
            for other in nodes.start..node {
                for accounts in pool(rng) {
                    let role = Role::Route(RouteSettings {
                        accounts,
                        has_origins: true,
                        has_origins_in_unsub: true,
                        has_streams: false,
                        has_purposes: false,
                        announced: Default::default(),
                    });
                    self.connections.push([(node, role.clone()), (other, role)]);
                }
            }
        }
        nodes
    }

    fn add_gateway(&mut self, from: usize, to: usize) {
        let outbound = Role::OutboundGateway {
            cluster: self.nodes[to].cluster.clone(),
            is_interest_only: true,
            has_purposes: false,
        };
        let inbound = Role::InboundGateway { cluster: self.nodes[from].cluster.clone() };
        self.connections.push([(from, outbound), (to, inbound)]);
    }

    fn add_leafnode(&mut self, spoke: usize, hub: usize, account: AccountNo) {
        let end = |here: usize, there: usize| {
            let settings = LeafSettings {
                version: String::new(),
                account,
                cluster: self.nodes[there].cluster.clone(),
                is_spoke: here == spoke,
                shares_jetstream: false,
                request_path: None,
                is_isolated: false,
                user: Default::default(),
                max_payload: None,
                max_subscriptions: None,
            };
            (here, Role::Leafnode(settings))
        };
        self.connections.push([end(spoke, hub), end(hub, spoke)]);
    }
}

/// The routes between two servers.
fn pool(rng: &mut fastrand::Rng) -> Vec<RouteAccounts> {
    let size = rng.u32(..=3);
    if size == 0 {
        return vec![RouteAccounts::All];
    }
    let dedicated: Arc<[String]> =
        ACCOUNTS.iter().filter(|_| rng.u8(..3) == 0).map(|name| (*name).to_owned()).collect();
    let pooled = (0..size).map(|index| RouteAccounts::Pooled { index, size, dedicated: dedicated.clone() });
    pooled.chain(dedicated.iter().cloned().map(RouteAccounts::Dedicated)).collect()
}
