//! Which servers there are, and how they are to be connected.

use std::ops::Range;
use std::sync::Arc;

use crate::auth::AccountNo;
use crate::shard::neighbours::terms::{LeafTerms, Role, RouteAccounts, RouteTerms};

/// The second imports all of `s.>` from the first as `t.>`, and the [`SERVICE`]. Each has a user of its name.
pub(super) const ACCOUNTS: [&str; 2] = ["A", "ACC"];
pub(super) const SERVICE: &str = "service.of.a";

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
    /// The only account of a leafnode; `None` for the servers at the top, which have both, and gateways.
    pub(super) account: Option<&'static str>,
}

impl Node {
    pub(super) fn configuration(&self) -> String {
        self.account.map_or(SHARING.to_owned(), |name| {
            format!("accounts {{ {name} {{ users: [{{user: {name}, password: x}}] }} }}")
        })
    }

    fn number_of(&self, account: &str) -> AccountNo {
        AccountNo(if self.account.is_none() && account == ACCOUNTS[1] { 2 } else { 1 })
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
            let account = layout.nodes[hubs.start].account.unwrap_or(ACCOUNTS[rng.usize(..2)]);
            let spokes = layout.add_cluster(rng, Some(account));
            for spoke in spokes.clone() {
                layout.add_leafnode(spoke, rng.usize(hubs.clone()), account);
            }
            clusters.push(spokes);
        }
        layout
    }

    fn add_cluster(&mut self, rng: &mut fastrand::Rng, account: Option<&'static str>) -> Range<usize> {
        let nodes = self.nodes.len()..self.nodes.len() + rng.usize(1..=3);
        for node in nodes.clone() {
            self.nodes.push(Node { cluster: format!("C{}", nodes.start), shards: rng.usize(1..=3), account });
            for other in nodes.start..node {
                for accounts in pool(rng) {
                    let role = Role::Route(RouteTerms { accounts, has_origins: true, has_origins_in_unsub: true });
                    self.connections.push([(node, role.clone()), (other, role)]);
                }
            }
        }
        nodes
    }

    fn add_gateway(&mut self, from: usize, to: usize) {
        let outbound = Role::OutboundGateway { cluster: self.nodes[to].cluster.clone(), is_interest_only: true };
        let inbound = Role::InboundGateway { cluster: self.nodes[from].cluster.clone() };
        self.connections.push([(from, outbound), (to, inbound)]);
    }

    fn add_leafnode(&mut self, spoke: usize, hub: usize, account: &str) {
        let end = |here: usize, there: usize| {
            let terms = LeafTerms {
                account: self.nodes[here].number_of(account),
                cluster: self.nodes[there].cluster.clone(),
                is_spoke: here == spoke,
                is_isolated: false,
                user: None,
                max_payload: None,
                max_subscriptions: None,
            };
            (here, Role::Leafnode(terms))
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
