//! One JetStream over leafnodes: an *edge* that shares the system account and the domain of its hub extends the hub's JetStream.
//!
//! An edge may know one address of its hub, and cannot be dialled. So its replication links are [tunnels](tunnel) through the
//! system account, which reaches all servers.
//!
//! ```text
//! edge                          each server of the JetStream
//! Announce, each second   -->
//!                         <--   Invite, if it has no link to the edge
//! Open                    -->
//! ```
//!
//! Requests to JetStream cross the leafnode connections of an edge once it has announced the hub's meta group as its own.

mod edges;
mod tunnel;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use prost::Message as _;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;
use tokio::task::spawn_local;
use tokio::time::{Instant, sleep_until};

use self::edges::{Claim, EDGES_MAX, Edges};
use self::tunnel::{Body, Packet, Tunnel};
use super::documents::{Info, Replication};
use super::links::{Links, Reach};
use super::node::Node;
use super::{leafnodes, services};
use crate::base::cluster_version::ClusterVersion;
use crate::base::server_id::ServerId;
use crate::config::leafnodes::remote::Remote;
use crate::config::values::SHARDS_MAX;
use crate::shard::service::RequestPath;
use crate::shard::system::TUNNEL_PREFIX;

/// Stands for all servers in a subject.
const ALL: &str = "ALL";
const ANNOUNCEMENT_INTERVAL: Duration = Duration::from_secs(1);
/// How long a new cluster without an `extension_hint` waits for its hub before it founds a JetStream of its own.
const HUB_TIMEOUT: Duration = Duration::from_secs(30);
/// Stands for the hub among the conflicts of the overview.
const HUB: &str = "the hub";

/// Which JetStream the clients of a server reach.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct JetStreamId {
    domain: String,
    meta_group: Option<u32>,
}

/// What a hub tells a leafnode that may extend it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Terms {
    /// `None` unless it has one that other servers can join.
    pub(super) jetstream: Option<JetStreamId>,
    /// Servers are missing that may have one.
    pub(super) is_undecided: bool,
    pub(super) crossing: Crossing,
}

/// What crosses a leafnode connection for the sake of one JetStream.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Crossing {
    pub(super) tunnels: bool,
    pub(super) requests: bool,
    /// The hub is itself an edge.
    pub(super) is_indirect: bool,
    /// The account has JetStream in the cluster of this leafnode, which can then bridge its requests. Only the leafnode knows.
    #[serde(skip)]
    pub(super) has_bridge: bool,
}

/// What a server says of itself before a tunnel.
#[derive(PartialEq, Serialize, Deserialize)]
struct Introduction {
    id: String,
    name: String,
    cluster: String,
    jetstream: JetStreamId,
    /// `None` if only others of its cluster have JetStream.
    replication: Option<Replication>,
    max_payload: usize,
}

/// See the module.
pub(super) struct Extension {
    node: Rc<Node>,
    links: Rc<Links>,
    /// Since when this server has JetStream, if it has.
    started: Cell<Option<Instant>>,
    /// Whether the hub of a remote is extended, as of the last contact.
    hubs: RefCell<Vec<(Remote, bool)>>,
    /// The JetStream of the hub, where this server uses that and has none itself.
    borrowed: RefCell<Option<JetStreamId>>,
    /// The remotes that are connected to a hub which has none to borrow.
    foreign: RefCell<Vec<Remote>>,
    hub_answered: Notify,
    /// The remotes that make up [`Roster::paths`](crate::shard::service::Roster::paths).
    paths: RefCell<Vec<(Remote, RequestPath)>>,
    edges: RefCell<Edges>,
    tunnels: RefCell<BTreeMap<u64, Tunnel>>,
}

impl Terms {
    pub(super) fn domain(&self) -> &str {
        self.jetstream.as_ref().map_or("", |jetstream| &jetstream.domain)
    }
}

impl JetStreamId {
    /// That of this server, or else of its cluster.
    pub(super) fn of(node: &Node) -> Option<Self> {
        let (settings, overview) = (node.settings(), node.overview());
        let own = Info { replication: Replication::of(&settings, overview.meta_group), ..Info::of(&settings) };
        let servers = [&own].into_iter().chain(&overview.jetstream_members).chain(&overview.last_jetstream_member);
        let servers = servers.filter(|server| server.has_streams && settings.options.may_replicate());
        let domain = servers.clone().next()?.domain.clone();
        let meta_group = servers.filter(|server| server.domain == domain).find_map(services::meta_group);
        Some(Self { domain, meta_group })
    }

    fn is_same(&self, other: &Self) -> bool {
        self.meta_group.is_some() && self.meta_group == other.meta_group
    }

    /// Why the two cannot become one, if they cannot.
    fn obstacle(&self, other: &Self) -> Option<&'static str> {
        if self.is_same(other) {
            None
        } else if self.domain != other.domain {
            Some("domains differ")
        } else {
            self.meta_group.and(other.meta_group).map(|_| "the two were founded apart, and never merge")
        }
    }
}

fn subject_of(server: &str) -> String {
    format!("{TUNNEL_PREFIX}{server}")
}

impl Extension {
    pub(super) fn start(node: Rc<Node>, links: Rc<Links>) -> Rc<Self> {
        let (started, hubs, borrowed, foreign, hub_answered, paths, edges, tunnels) = Default::default();
        let this = Rc::new(Self { node, links, started, hubs, borrowed, foreign, hub_answered, paths, edges, tunnels });
        this.tell_links();
        if this.awaits_hub() && this.node.settings().info.jetstream {
            tracing::info!(
                "JetStream waits for its hub, which it may extend; jetstream {{ extension_hint: no_extend }} would make it go on alone"
            );
        }
        spawn_local(this.clone().announce());
        spawn_local(this.clone().listen());
        this
    }

    /// Takes what the hub of a remote has said, and returns what may cross there.
    pub(super) fn follow_hub(&self, remote: &Remote, terms: &Terms) -> Crossing {
        let settings = self.node.settings();
        let (options, access) = (&settings.options, &settings.access);
        let borrowed = terms.jetstream.clone().filter(|hub| Some(&*hub.domain) == options.borrowed_domain());
        let own = JetStreamId::of(&self.node);
        let account = access.account_named(remote.account.as_bytes());
        let has_bridge = own.is_some() && account.is_some_and(|account| access.account(account).storage.is_some());
        let own = own.or(borrowed.clone());
        let knows_store = options.jetstream.is_none() || self.node.overview().admission.is_some();
        let Some(own) = own.filter(|_| knows_store && !terms.is_undecided && !self.is_refused()) else {
            return Crossing::default();
        };
        let is_same = terms.jetstream.as_ref().is_some_and(|hub| hub.is_same(&own));
        let requests = terms.crossing.requests && is_same;
        let crossing = Crossing { tunnels: false, requests, has_bridge, ..terms.crossing };
        if !options.extending_remotes().any(|it| it.connects_as(remote)) {
            return crossing;
        }
        if self.borrowed.replace(borrowed.clone()) != borrowed {
            self.hub_answered.notify_one();
        }
        let obstacle = match &terms.jetstream {
            None => Some("the hub is no JetStream cluster of Leat 0.2 or later"),
            Some(_) if !terms.crossing.tunnels => Some("the user may not use `$NRG.>` in the hub's system account"),
            Some(hub) => own.obstacle(hub).or_else(|| self.own_obstacle()),
        };
        let tunnels = obstacle.is_none();
        if self.is_extended(remote) != Some(tunnels) {
            match obstacle {
                None => tracing::info!("Extending JetStream domain {:?} of the hub", own.domain),
                Some(why) if options.will_extend() => tracing::warn!("JetStream not extended, {why}"),
                Some(why) => tracing::info!("JetStream not extended, {why}"),
            }
            let is_configured = |known: &Remote| options.extending_remotes().any(|it| it.connects_as(known));
            let mut hubs = self.hubs.borrow_mut();
            hubs.retain(|(known, _)| is_configured(known) && !known.connects_as(remote));
            hubs.push((remote.clone(), tunnels));
            self.hub_answered.notify_one();
        }
        Crossing { tunnels, ..crossing }
    }

    /// Takes the terms of the hub that a remote is connected to, if any. The next one at its address may be of another kind.
    pub(super) fn set_connected_hub(&self, remote: &Remote, terms: Option<&Terms>) {
        let options = &self.node.settings().options;
        let lends = |terms: &Terms| terms.crossing.tunnels && Some(terms.domain()) == options.borrowed_domain();
        let is_foreign = terms.is_some_and(|terms| !terms.is_undecided && !lends(terms));
        let is_other = |known: &Remote| !known.connects_as(remote);
        let is_configured = |known: &Remote| options.extending_remotes().any(|it| it.connects_as(known));
        self.foreign.borrow_mut().retain(|known| is_other(known) && is_configured(known));
        self.foreign.borrow_mut().extend(is_foreign.then(|| remote.clone()));
        self.tell_of_foreign_hubs();
    }

    fn tell_of_foreign_hubs(&self) {
        let (options, foreign) = (&self.node.settings().options, self.foreign.borrow());
        let are_all = options.extending_remotes().all(|remote| foreign.iter().any(|known| known.connects_as(remote)));
        self.node.set_hubs_foreign(are_all && options.extending_remotes().next().is_some());
    }

    /// Takes which requests of its account a remote now carries.
    pub(super) fn set_path(&self, remote: &Remote, path: Option<RequestPath>) {
        let mut paths = self.paths.borrow_mut();
        let known = paths.iter().find(|(known, _)| known.connects_as(remote));
        if known.map(|(_, path)| path) != path.as_ref() {
            paths.retain(|(known, _)| !known.connects_as(remote));
            paths.extend(path.map(|path| (remote.clone(), path)));
            self.hub_answered.notify_one();
        }
    }

    /// Why this server extends no hub, if it does not.
    fn own_obstacle(&self) -> Option<&'static str> {
        let options = &self.node.settings().options;
        let wants_to_join = options.jetstream.as_ref()?.is_standalone == Some(false);
        if options.server_name.is_none() || options.is_clustered() && options.cluster_name().is_none() {
            return Some("`server_name` or `cluster.name` is not set");
        }
        // Streams of the hub could hide its own.
        (self.node.overview().admission?.serves_alone && !wants_to_join)
            .then_some("this store has served alone; with jetstream { standalone: false } it brings its streams along")
    }

    /// That lasts as long as its JetStream, or it would take over when the other server of its name is cut off.
    fn is_refused(&self) -> bool {
        self.node.overview().conflicts.contains_key(HUB)
    }

    /// `None` before the hub has answered.
    fn is_extended(&self, remote: &Remote) -> Option<bool> {
        self.hubs.borrow().iter().find(|(known, _)| known.connects_as(remote)).map(|(_, is_extended)| *is_extended)
    }

    fn is_edge(&self) -> bool {
        self.node.settings().options.extending_remotes().any(|remote| self.is_extended(remote) == Some(true))
    }

    /// Whether it must neither found a JetStream nor serve alone.
    fn awaits_hub(&self) -> bool {
        let options = &self.node.settings().options;
        (options.will_extend() || self.is_refused() || self.started.get().is_some_and(|at| at.elapsed() < HUB_TIMEOUT))
            && options.extending_remotes().any(|remote| self.is_extended(remote) != Some(false))
            && self.node.overview().meta_group.is_none()
            && self.own_obstacle().is_none()
    }

    fn tell_links(&self) {
        let has_jetstream = self.node.settings().info.jetstream;
        if has_jetstream != self.started.get().is_some() {
            // The next JetStream may have another store or domain.
            self.started.set(has_jetstream.then(Instant::now));
            self.hubs.take();
            services::clear_conflict(&self.node, HUB);
        }
        let (have_all_answered, extends_hub) = (has_jetstream && !self.awaits_hub(), self.is_edge());
        let paths = self.paths.borrow().iter().map(|(remote, path)| (remote.account.clone(), path.clone())).collect();
        self.links.follow_leafnodes(Reach { have_all_answered, extends_hub, paths, ..Reach::default() });
    }

    /// `None` while its routes may yet lead to a JetStream other than the hub's.
    fn introduction(&self) -> Option<Introduction> {
        let (settings, overview) = (self.node.settings(), self.node.overview());
        (!self.is_refused()).then_some(Introduction {
            jetstream: JetStreamId::of(&self.node)
                .or(self.borrowed.borrow().clone())
                .filter(|it| it.meta_group.is_some() || !overview.awaits_routes)?,
            id: settings.info.server_id.clone(),
            name: settings.info.server_name.clone(),
            cluster: leafnodes::own_cluster(&self.node),
            replication: Replication::of(&settings, overview.meta_group),
            max_payload: settings.options.max_payload,
        })
    }

    /// The pause doubles from a moment on: the hub's interest follows its answer, and a new meta group lets requests cross.
    async fn announce(self: Rc<Self>) {
        let (mut changes, mut reloads) = (self.node.changes(), self.node.reloads());
        let (mut told, mut due, mut pause) = (None, Instant::now(), ANNOUNCEMENT_INTERVAL);
        loop {
            self.tell_links();
            self.tell_of_foreign_hubs();
            let own = self.is_edge().then(|| self.introduction()).flatten();
            if own != told || due <= Instant::now() {
                own.iter().for_each(|own| own.packet(0, Body::Announce).send(&self.node, ALL));
                pause = if own == told { ANNOUNCEMENT_INTERVAL.min(2 * pause) } else { ANNOUNCEMENT_INTERVAL / 64 };
                (told, due) = (own, Instant::now() + pause);
            }
            tokio::select! {
                () = self.hub_answered.notified() => {}
                Ok(()) = changes.changed() => {}
                Ok(()) = reloads.changed() => {}
                () = sleep_until(due), if told.is_some() || self.awaits_hub() => {}
            }
        }
    }

    async fn listen(self: Rc<Self>) {
        let mut reloads = self.node.reloads();
        let is_hub = self.node.overview().leafnode_port.is_some();
        if reloads.wait_for(|it| (is_hub || it.info.jetstream) && it.options.may_replicate()).await.is_err() {
            return;
        }
        let mut payloads = self.node.subscribe([ALL, &self.node.settings().info.server_id].map(subject_of));
        while let Some(payload) = payloads.recv().await {
            Packet::decode(&*payload).into_iter().for_each(|packet| self.receive(packet));
        }
    }

    fn receive(self: &Rc<Self>, packet: Packet) {
        if let Some(Body::NameTaken(name)) = &packet.body {
            return self.leave(name);
        }
        let id = packet.tunnel;
        let Some(step @ (Body::Announce(json) | Body::Invite(json) | Body::Open(json))) = &packet.body else {
            let mut tunnels = self.tunnels.borrow_mut();
            if tunnels.get_mut(&id).is_some_and(|tunnel| !tunnel.receive(packet)) {
                tunnels.remove(&id);
            }
            return;
        };
        let Some((own, theirs)) = self.introduction().zip(Introduction::read(json)) else { return };
        let is_same = own.jetstream.is_same(&theirs.jetstream);
        // Any voter may come to lead, and has to know observers then.
        let has_observers = self.node.overview().meta_group.is_some_and(|it| it.1 >= ClusterVersion::OBSERVERS);
        let invites = if self.is_edge() { is_same && own.id < theirs.id } else { has_observers };
        match (step, self.connections(&own, &theirs)) {
            (Body::Announce(_), connections) => {
                if own.jetstream.obstacle(&theirs.jetstream).is_some() {
                    return;
                }
                let claim = self.note_edge(&theirs, is_same);
                if claim == Claim::Duplicate && !self.is_edge() {
                    Packet::new(0, Some(Body::NameTaken(theirs.name))).send(&self.node, &theirs.id);
                } else if claim == Claim::Sole && invites && connections.is_some() {
                    own.packet(0, Body::Invite).send(&self.node, &theirs.id);
                }
            }
            (Body::Invite(_), Some(connections)) if self.is_edge() => {
                let id = fastrand::u64(1..);
                own.packet(id, Body::Open).send(&self.node, &theirs.id);
                self.open(id, theirs, connections);
            }
            (Body::Open(_), Some(connections)) if invites => self.open(id, theirs, connections),
            (Body::Open(_), _) => Packet::new(id, None).send(&self.node, &theirs.id),
            _ => {}
        }
    }

    fn note_edge(&self, Introduction { id, name, .. }: &Introduction, is_member: bool) -> Claim {
        let (overview, mut edges) = (self.node.overview(), self.edges.borrow_mut());
        if overview.admission.is_some_and(|it| it.voters.contains(&ServerId::of(name))) {
            return Claim::Duplicate;
        }
        let claim = edges.hear(Instant::now(), (id, name), is_member);
        if is_member && !overview.edges.contains(id) {
            self.node.update(|overview| overview.edges = Arc::new(edges.members()));
        }
        claim
    }

    fn leave(&self, name: &str) {
        if self.is_edge() && !self.is_refused() {
            let text = format!(
                "JetStream of the hub has another server named {name:?}; give this one a server_name of its own"
            );
            tracing::error!("{text}");
            self.node.update(|overview| drop(overview.conflicts.insert(HUB.to_owned(), text)));
            self.tunnels.take();
        }
    }

    /// Of the link between the two; `None` unless they need a tunnel and may have one.
    fn connections(&self, own: &Introduction, theirs: &Introduction) -> Option<usize> {
        let (here, there) = own.replication.zip(theirs.replication)?;
        let is_near = own.cluster == theirs.cluster || self.node.overview().gateways.contains_key(&theirs.cluster);
        let is_new = own.name != theirs.name && !self.links.knows(&theirs.name);
        let fits = own.jetstream.obstacle(&theirs.jetstream).is_none() && here.shares_version(there);
        let count = usize::from(here.shards.max(there.shards));
        (fits && is_new && !is_near && count <= SHARDS_MAX && self.tunnels.borrow().len() < EDGES_MAX).then_some(count)
    }

    fn open(self: &Rc<Self>, id: u64, theirs: Introduction, connections: usize) {
        let max_payload = theirs.max_payload.min(self.node.settings().options.max_payload);
        let (tunnel, sockets) = match Tunnel::new(self.node.clone(), (id, theirs.id.clone()), connections, max_payload)
        {
            Ok(ends) => ends,
            Err(error) => {
                return tracing::warn!("Error trying to open the replication link to {:?}: {error}", theirs.name);
            }
        };
        self.tunnels.borrow_mut().insert(id, tunnel);
        let (this, link) = (self.clone(), self.links.adopt_tunnel(theirs.id, theirs.name, sockets));
        spawn_local(async move {
            // However it has ended.
            let _ = link.await;
            this.tunnels.borrow_mut().remove(&id);
        });
    }
}

impl Introduction {
    /// Its id becomes part of a subject.
    fn read(json: &[u8]) -> Option<Self> {
        let is_id = |id: &str| (1..=64).contains(&id.len()) && id.bytes().all(|byte| byte.is_ascii_alphanumeric());
        serde_json::from_slice(json).ok().filter(|it: &Self| is_id(&it.id))
    }

    fn packet(&self, tunnel: u64, step: fn(Vec<u8>) -> Body) -> Packet {
        Packet::new(tunnel, Some(step(serde_json::to_vec(self).expect("plain strings and numbers always serialise"))))
    }
}
