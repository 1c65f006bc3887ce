//! What the thread of [`crate::topology`] does for the shards, without handshakes: routes, replication links and rosters.
//!
//! Routes and links are separate connections, so they lag and end apart.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc;

use super::network::{Network, Socket};
use super::server::{ADDRESS, Process, Server, Service};
use crate::base::server_id::ServerId;
use crate::shard::fake::link_settings;
use crate::shard::neighbours::handover::{
    ClusterNotice, Established, Event, LinkSettings, Role, RouteAccounts, RouteSettings,
};
use crate::shard::peers::EstablishedLink;
use crate::shard::service::{Peer, Roster};

/// What each running server knows, by its index.
#[derive(Default)]
pub(super) struct Topology(BTreeMap<usize, Node>);

#[derive(Default)]
struct Node {
    process: String,
    routes: Vec<Route>,
    links: Vec<Link>,
    /// The servers that it has had a route to.
    answered: BTreeSet<usize>,
    /// A route has led to a member of a JetStream cluster.
    has_met_cluster: bool,
    /// As its shards were last told.
    roster: Roster,
}

/// The process at the other end.
#[derive(Clone)]
struct Remote {
    server: usize,
    process: String,
    name: String,
    has_jetstream: bool,
}

struct Route {
    to: Remote,
    socket: Socket,
    /// A shard closes a route whose events nobody can take.
    _events: mpsc::Receiver<Event>,
}

struct Link {
    to: Remote,
    id: u64,
    sockets: Vec<Socket>,
}

impl Topology {
    /// Notes what has ended, and makes some of the connections that are missing.
    pub(super) fn step(&mut self, servers: &mut [Server], network: &mut Network) {
        self.0.retain(|index, node| servers[*index].process.as_ref().is_some_and(|it| it.id == node.process));
        let is_awake = |it: &Server| it.is_listening(network.now()) && process(it).settings.routes.is_some();
        let awake = Vec::from_iter((0..servers.len()).filter(|index| is_awake(&servers[*index])));
        for &index in &awake {
            let node = self.0.entry(index).or_insert_with(|| Node::new(&mut servers[index], network));
            node.forget_closed(&mut servers[index], network);
        }
        for (place, &one) in awake.iter().enumerate() {
            for &other in &awake[..place] {
                if network.is_reachable(one, other) && network.rng.u8(..3) == 0 {
                    self.connect([one, other], servers, network);
                }
            }
        }
        for index in awake {
            let remotes = Vec::from_iter(self.0[&index].routes.iter().map(|route| route.to.server));
            let is_member = |other: &usize| {
                servers[*other].process.as_ref().is_some_and(|it| it.state.meta_group.borrow().is_some())
            };
            self.node(index).has_met_cluster |= remotes.iter().any(is_member);
            let expects_peers = remotes.iter().any(|other| self.0.get(other).is_some_and(|node| node.has_met_cluster));
            self.node(index).tell_roster(index, &mut servers[index], network, expects_peers);
        }
    }

    /// The sockets of all routes and links.
    pub(super) fn sockets(&self) -> Vec<Socket> {
        let routes = self.0.values().flat_map(|node| &node.routes).map(|route| route.socket);
        routes.chain(self.0.values().flat_map(|node| &node.links).flat_map(|link| link.sockets.clone())).collect()
    }

    fn node(&mut self, index: usize) -> &mut Node {
        self.0.get_mut(&index).expect("it runs")
    }

    /// Takes the next step towards a route, and then a link, between two servers.
    fn connect(&mut self, pair: [usize; 2], servers: &mut [Server], network: &mut Network) {
        let ends = pair.map(|index| Remote::of(index, &servers[index]));
        let has_route =
            |side: usize| self.0[&pair[side]].routes.iter().any(|it| it.to.process == ends[1 - side].process);
        let has_link = |side: usize| self.0[&pair[side]].links.iter().any(|it| it.to.name == ends[1 - side].name);
        let dials = |side: usize| {
            process(&servers[pair[side]]).settings.routes.iter().flatten().any(|to| *to == pair[1 - side])
        };
        let is_gossiped = || {
            self.0.values().any(|node| ends.iter().all(|end| node.routes.iter().any(|it| it.to.process == end.process)))
        };
        match [0, 1].map(has_route) {
            [false, false] if ends[0].name != ends[1].name && (dials(0) || dials(1) || is_gossiped()) => {
                let socket = network.connect(pair.map(Some));
                for (side, socket) in [socket, socket.other()].into_iter().enumerate() {
                    let to = ends[1 - side].clone();
                    self.node(pair[side]).adopt_route(&mut servers[pair[side]], network, to, socket, side == 0);
                }
            }
            [true, true] if ends.iter().all(|end| end.has_jetstream) && !has_link(0) && !has_link(1) => {
                let count = pair.iter().map(|index| servers[*index].shards().len()).max().unwrap_or_default();
                let near = Vec::from_iter((0..count).map(|_| network.connect(pair.map(Some))));
                let far = near.iter().map(|socket| socket.other()).collect();
                for (side, sockets) in [near, far].into_iter().enumerate() {
                    self.node(pair[side]).adopt_link(
                        &mut servers[pair[side]],
                        network,
                        ends[1 - side].clone(),
                        sockets,
                    );
                }
            }
            _ => {}
        }
    }
}

fn process(server: &Server) -> &Process {
    server.process.as_ref().expect("it runs")
}

impl Remote {
    fn of(index: usize, server: &Server) -> Self {
        let Process { id, settings, .. } = process(server);
        Self {
            server: index,
            process: id.clone(),
            name: settings.name.clone(),
            has_jetstream: settings.service == Service::JetStream,
        }
    }
}

impl Node {
    fn new(server: &mut Server, network: &mut Network) -> Self {
        let notice = Arc::new(ClusterNotice { name: Some("C".into()), ..ClusterNotice::default() });
        server.shards().for_each(|shard| server.order(network, shard, |shard, _| shard.set_cluster(notice.clone())));
        Self { process: process(server).id.clone(), ..Self::default() }
    }

    /// A link ends as a whole.
    fn forget_closed(&mut self, server: &mut Server, network: &mut Network) {
        self.routes.retain(|route| !network.is_closed(route.socket));
        self.links.retain(|link| {
            let has_ended = link.sockets.iter().any(|socket| network.is_closed(*socket));
            for shard in server.shards().filter(|_| has_ended) {
                server.order(network, shard, |shard, host| shard.close_link(host, link.id));
            }
            !has_ended
        });
    }

    fn adopt_route(
        &mut self,
        server: &mut Server,
        network: &mut Network,
        to: Remote,
        socket: Socket,
        has_dialled: bool,
    ) {
        let route = RouteSettings {
            accounts: RouteAccounts::All,
            has_origins: true,
            has_origins_in_unsub: true,
            has_streams: true,
            has_purposes: true,
            announced: Default::default(),
        };
        let settings = LinkSettings {
            server_id: to.process.clone(),
            ping_interval: Duration::from_secs(3),
            write_deadline: Duration::from_secs(10),
            ..link_settings(&to.name, Role::Route(route), has_dialled)
        };
        let (id, (events, receiver)) = (process(server).state.next_id(), mpsc::channel(4));
        let established =
            Established { id, peer: ADDRESS, tls: None, settings, unread: Vec::new(), awaits_pong: false, events };
        let shard = network.rng.usize(server.shards());
        server.order(network, shard, |shard, host| {
            host.insert(shard.next_slot(), socket);
            shard.adopt_neighbour(host, established);
        });
        self.answered.insert(to.server);
        self.routes.push(Route { to, socket, _events: receiver });
    }

    fn adopt_link(&mut self, server: &mut Server, network: &mut Network, to: Remote, sockets: Vec<Socket>) {
        let (id, peer, shards) = (process(server).state.next_id(), ServerId::of(&to.name), server.shards());
        for number in shards.clone() {
            let own = Vec::from_iter(sockets.iter().copied().skip(number).step_by(shards.len()));
            server.order(network, number, |shard, host| {
                shard.next_link_slots().zip(&own).for_each(|(slot, socket)| host.insert(slot, *socket));
                let (unread, (ended, _)) = (vec![Vec::new(); own.len()], mpsc::channel(1));
                shard.adopt_link(host, EstablishedLink { id, peer, unread, ended });
            });
        }
        self.links.push(Link { to, id, sockets });
    }

    fn tell_roster(&mut self, index: usize, server: &mut Server, network: &mut Network, expects_peers: bool) {
        let remotes = self.routes.iter().map(|route| &route.to).chain(self.links.iter().map(|link| &link.to));
        let names = BTreeSet::from_iter(remotes.filter(|remote| remote.has_jetstream).map(|remote| &remote.name));
        let mut routes = process(server).settings.routes.iter().flatten();
        let have_all_answered =
            routes.all(|to| !self.answered.is_empty() && (*to == index || self.answered.contains(to)));
        let is_same =
            names.len() == self.roster.peers.len() && self.roster.peers.iter().all(|it| names.contains(&it.name));
        if is_same
            && self.roster.is_clustered
            && (self.roster.have_all_answered, self.roster.expects_peers) == (have_all_answered, expects_peers)
        {
            return;
        }
        let mut peers =
            Vec::from_iter(names.into_iter().map(|name| Peer { id: ServerId::of(name), name: name.clone() }));
        peers.sort_by_key(|peer| peer.id);
        self.roster = Roster {
            cluster_name: "C".into(),
            is_clustered: true,
            have_all_answered,
            expects_peers,
            peers,
            ..Roster::default()
        };
        server
            .shards()
            .for_each(|shard| server.order(network, shard, |shard, host| shard.set_roster(host, &self.roster)));
    }
}
