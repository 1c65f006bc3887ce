//! Makes the [replication links](crate::shard::peers) to the servers that replicate with this one.
//!
//! Routes and gateways each say which *candidates* they lead to. A link's connections go to the same [`Port`] and pass its
//! TLS and login, but carry no messages of clients: they are not compressed, and permissions do not apply to them. Only a
//! candidate can open them. Within a cluster they are dialled by whichever server has dialled the first route between the
//! two, to the same address, so they work wherever routes do.
//!
//! ```text
//! dialling                                accepting
//!                                    <--  INFO
//! CONNECT, INFO with `link`          -->
//!                                    <--  +OK
//! ```
//!
//! The connections are made one after the other, and go to the shards when all are there. A link outlives its candidate by
//! [`GRACE`] or [`GATEWAY_GRACE`], so that a route or a gateway which is replaced causes no elections.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::task::{JoinHandle, spawn_local};
use tokio::time::{Instant, sleep, timeout};

use super::dial::{self, PAUSE};
use super::documents::{Info, LinkRequest};
use super::greeting::{Failure, Greeting, Kind, after};
use super::login::Login;
use super::node::Node;
use super::port::Port;
use super::services;
use super::settings::Settings;
use super::transport::Finished;
use crate::base::server_id::ServerId;
use crate::config::links::ServerUrl;
use crate::shard::service::{Peer, RequestPath, Roster};

const LINK: Kind = Kind { id: "rid", title: "Replication link", name: "replication link" };
/// How long a link stays without a route to its peer.
const GRACE: Duration = Duration::from_secs(3);
/// The same without a gateway, which may have ended at another server, and may be dialled at several that are silent.
const GATEWAY_GRACE: Duration = Duration::from_secs(60);
/// Pause after the first attempt that fails, or whose link ends soon. It doubles up to [`PAUSE`].
const FIRST_PAUSE: Duration = Duration::from_millis(20);

/// The replication links of this server.
pub(super) struct Links {
    node: Rc<Node>,
    by_routes: RefCell<Reach>,
    by_gateways: RefCell<Reach>,
    by_leafnodes: RefCell<Reach>,
    links: RefCell<BTreeMap<ServerId, Link>>,
    /// The ids of the candidates for which a task keeps a link, each with the connections that it has opened so far.
    linking: RefCell<BTreeMap<String, Gathered>>,
    /// Candidates or links have changed.
    changed: Notify,
}

/// The servers that one kind of connection leads to.
#[derive(Default)]
pub(super) struct Reach {
    /// By their ids.
    pub(super) candidates: BTreeMap<String, Candidate>,
    /// See [`Roster::have_all_answered`]. Never so without JetStream: there are no candidates then, and one that a reload
    /// switches on would take itself for the only one.
    pub(super) have_all_answered: bool,
    /// See [`Roster::expects_peers`].
    pub(super) expects_peers: bool,
    /// See [`Roster::may_be_seed`].
    pub(super) may_be_seed: bool,
    /// See [`Roster::extends_hub`].
    pub(super) extends_hub: bool,
    /// See [`Roster::paths`].
    pub(super) paths: BTreeMap<String, RequestPath>,
}

/// A server that replicates with this one.
#[derive(Clone)]
pub(super) struct Candidate {
    name: String,
    port: Port,
    /// Of the link.
    connections: usize,
    /// `None` if it is the one that dials.
    destination: Option<Destination>,
}

/// Where a link is dialled.
#[derive(Clone)]
pub(super) struct Destination {
    pub(super) url: ServerUrl,
    /// `None` for any address of the URL's host.
    pub(super) address: Option<SocketAddr>,
}

/// A connection that has logged in, and asks to be part of a link.
pub(super) struct Applicant {
    pub(super) server_id: String,
    pub(super) port: Port,
    pub(super) request: LinkRequest,
    pub(super) login: Login,
}

/// A link that the shards have.
struct Link {
    id: u64,
    /// Of the process at the other end.
    server_id: String,
    name: String,
    is_tunnel: bool,
}

/// The connections of a link that have been accepted so far.
#[derive(Default)]
struct Gathered {
    attempt: u64,
    connections: Vec<Finished>,
}

impl Candidate {
    /// With its id; `None` if the two do not replicate with each other.
    pub(super) fn of(
        own: &Info,
        theirs: &Info,
        port: Port,
        destination: Option<Destination>,
    ) -> Option<(String, Self)> {
        let (here, there) = own.replication.zip(theirs.replication).filter(|_| services::replicate(own, theirs))?;
        let (name, connections) = (theirs.server_name.clone(), usize::from(here.shards.max(there.shards)));
        Some((theirs.server_id.clone(), Self { name, port, connections, destination }))
    }
}

impl Links {
    pub(super) fn new(node: Rc<Node>) -> Rc<Self> {
        let by_gateways = Reach { have_all_answered: node.settings().options.gateway.is_none(), ..Reach::default() };
        Rc::new(Self {
            node,
            by_routes: RefCell::default(),
            by_gateways: RefCell::new(by_gateways),
            by_leafnodes: RefCell::default(),
            links: RefCell::default(),
            linking: RefCell::default(),
            changed: Notify::new(),
        })
    }

    pub(super) fn follow_routes(self: &Rc<Self>, reach: Reach) {
        self.by_routes.replace(reach);
        self.reconcile();
    }

    pub(super) fn follow_gateways(self: &Rc<Self>, reach: Reach) {
        self.by_gateways.replace(reach);
        self.reconcile();
    }

    pub(super) fn follow_leafnodes(self: &Rc<Self>, reach: Reach) {
        self.by_leafnodes.replace(reach);
        self.reconcile();
    }

    /// Whether a server of that name has a link, or is about to get one.
    pub(super) fn knows(&self, name: &str) -> bool {
        let has = |reach: &RefCell<Reach>| reach.borrow().candidates.values().any(|it| it.name == name);
        self.links.borrow().contains_key(&ServerId::of(name)) || has(&self.by_routes) || has(&self.by_gateways)
    }

    fn candidate(&self, id: &str) -> Option<Candidate> {
        [&self.by_routes, &self.by_gateways].iter().find_map(|reach| reach.borrow().candidates.get(id).cloned())
    }

    /// Has a link kept to each candidate, and brings the roster up to date.
    fn reconcile(self: &Rc<Self>) {
        let reaches = [self.by_routes.borrow(), self.by_gateways.borrow(), self.by_leafnodes.borrow()];
        let candidates = reaches.iter().flat_map(|reach| &reach.candidates);
        for (id, _) in candidates.clone() {
            self.linking.borrow_mut().entry(id.clone()).or_insert_with(|| {
                spawn_local(self.clone().keep_linking(id.clone()));
                Gathered::default()
            });
        }
        let links = self.links.borrow();
        let linked = links.values().filter(|link| !link.is_tunnel).map(|link| &link.name);
        let names = candidates.map(|(_, candidate)| &candidate.name).chain(linked);
        let peers = BTreeSet::from_iter(names.map(|name| (ServerId::of(name), name)));
        let peers = peers.into_iter().map(|(id, name)| Peer { id, name: name.clone() }).collect();
        let options = &self.node.settings().options;
        self.node.update(|overview| {
            let roster = Roster {
                cluster_name: overview.site(options),
                is_clustered: options.may_replicate(),
                have_all_answered: reaches.iter().all(|reach| reach.have_all_answered),
                expects_peers: reaches.iter().any(|reach| reach.expects_peers),
                may_be_seed: reaches.iter().any(|reach| reach.may_be_seed),
                extends_hub: reaches.iter().any(|reach| reach.extends_hub),
                paths: reaches.iter().flat_map(|reach| reach.paths.clone()).collect(),
                peers,
            };
            overview.roster = if roster.is_clustered { roster } else { Roster::default() };
        });
        self.changed.notify_waiters();
    }

    /// Waits until candidates and links are so.
    async fn until(&self, is_so: impl Fn() -> bool) {
        while !is_so() {
            self.changed.notified().await;
        }
    }

    /// Dials the server `id` whenever that is this server's part, as long as it is a candidate.
    async fn keep_linking(self: Rc<Self>, id: String) {
        let is_linked = |candidate: &Candidate| self.links.borrow().contains_key(&ServerId::of(&candidate.name));
        let (mut pause, mut has_reported) = (Duration::ZERO, false);
        loop {
            self.until(|| self.candidate(&id).is_none_or(|it| it.destination.is_some() && !is_linked(&it))).await;
            let Some(candidate) = self.candidate(&id) else { break };
            let (settings, began) = (self.node.settings(), Instant::now());
            match self.dial(&settings, &id, &candidate).await {
                Ok((connections, login)) => {
                    has_reported = false;
                    self.establish(&id, &candidate, connections, login, settings);
                    self.until(|| !is_linked(&candidate)).await;
                }
                Err(failure) if failure.is_silent() || has_reported || self.candidate(&id).is_none() => {}
                Err(failure) => {
                    has_reported = true;
                    let (name, text) = (&candidate.name, failure.text());
                    tracing::warn!("Error trying to open the replication link to {name:?}: {text}");
                }
            }
            pause = if began.elapsed() > 2 * PAUSE { Duration::ZERO } else { (2 * pause).clamp(FIRST_PAUSE, PAUSE) };
            sleep(pause).await;
        }
        self.linking.borrow_mut().remove(&id);
    }

    async fn dial(
        &self,
        settings: &Settings,
        id: &str,
        Candidate { port, connections: count, destination, .. }: &Candidate,
    ) -> Result<(Vec<Finished>, Login), Failure> {
        let failed = |error: std::io::Error| match error.kind() {
            // The peer has just ended, which its routes are about to show.
            std::io::ErrorKind::ConnectionRefused if *port == Port::Routes => Failure::silent("Connection Refused"),
            _ => Failure::logged("Connection Failed", error.to_string()),
        };
        let Destination { url, address } = destination.as_ref().expect("this server is the one that dials");
        let addresses = match address {
            Some(address) => vec![*address],
            None => dial::resolve(&url.host, url.port).await.map_err(failed)?,
        };
        let (tls, configured) = (port.tls(settings), port.configured(settings));
        let (attempt, mut connections) = (self.node.next_id(), Vec::new());
        loop {
            let greeting = Greeting::dial(&self.node, LINK, (&url.host, &addresses), tls, &configured).await;
            let mut greeting = greeting.map_err(failed)?;
            // No other server is shown the credentials.
            if greeting.read_info().await?.server_id != id {
                return Err(Failure::logged("Wrong Server", format!("another server answers at {}", greeting.address)));
            }
            let connect = port.connect(&self.node, settings, &greeting, url);
            let link = Some(LinkRequest { attempt, number: connections.len() });
            greeting.say(&[connect.line(), Info { link, ..Info::of(settings) }.line()].concat()).await?;
            after(&greeting.read_line().await?, "+OK").ok_or_else(|| Failure::violation("the answer is not +OK"))?;
            let login = Login::of_dialled(&greeting);
            connections.push(greeting.connection.finish());
            if connections.len() == *count {
                return Ok((connections, login));
            }
        }
    }

    /// Takes a connection that has logged in under the settings `made_by`.
    pub(super) async fn accept(self: &Rc<Self>, mut greeting: Greeting, applicant: Applicant, made_by: Arc<Settings>) {
        let id = &applicant.server_id;
        let checked = async {
            if applicant.port != Port::Routes {
                // Each of the two hears of the other by a gateway of its own.
                _ = timeout(PAUSE, self.until(|| self.candidate(id).is_some())).await;
            }
            self.check(&applicant)?;
            greeting.say(b"+OK\r\n").await?;
            // Candidates and links may have changed meanwhile.
            self.check(&applicant)
        };
        let candidate = match checked.await {
            Ok(candidate) => candidate,
            Err(failure) => return greeting.fail(failure).await,
        };
        let mut linking = self.linking.borrow_mut();
        let gathered = linking.get_mut(id).expect("each candidate has a task");
        gathered.attempt = applicant.request.attempt;
        gathered.connections.truncate(applicant.request.number);
        gathered.connections.push(greeting.connection.finish());
        if gathered.connections.len() == candidate.connections {
            let connections = std::mem::take(&mut gathered.connections);
            drop(linking);
            self.establish(id, &candidate, connections, applicant.login, made_by);
        }
    }

    /// The candidate that may add this connection to its link.
    fn check(&self, Applicant { server_id: id, port, request, .. }: &Applicant) -> Result<Candidate, Failure> {
        let Some(candidate) = self.candidate(id).filter(|candidate| candidate.port == *port) else {
            let way = if *port == Port::Routes { "route from" } else { "gateway to" };
            let failure = Failure::violation(format!("A replication link needs a {way} a server that replicates"));
            // An earlier Leat does not know that it is refused, and dials each second. The log has told why when it joined.
            // And a link may overtake the INFO which tells that JetStream has been switched on or off.
            let is_known = self.node.overview().members.contains_key(id);
            return Err(if is_known { Failure::silent("Protocol Violation").telling(failure.text()) } else { failure });
        };
        let gathered = &self.linking.borrow()[id];
        if request.number != 0 && (request.attempt, request.number) != (gathered.attempt, gathered.connections.len()) {
            return Err(Failure::violation("A connection of a replication link is out of order"));
        }
        // Two live servers of one name would vote as one replica. The link of a dead one ends by itself.
        if self.links.borrow().get(&ServerId::of(&candidate.name)).is_some_and(|link| link.server_id != *id) {
            let text = format!("Another server named {:?} has a replication link", candidate.name);
            return Err(Failure::told("Duplicate Server Name", text));
        }
        Ok(candidate)
    }

    /// Makes a link that lasts as long as its candidate and its login.
    fn establish(
        self: &Rc<Self>,
        server_id: &str,
        Candidate { name, port, .. }: &Candidate,
        connections: Vec<Finished>,
        login: Login,
        made_by: Arc<Settings>,
    ) {
        let link =
            Link { id: self.node.next_id(), server_id: server_id.to_owned(), name: name.clone(), is_tunnel: false };
        let (this, server_id, port) = (self.clone(), server_id.to_owned(), port.clone());
        self.adopt(link, connections, async move {
            tokio::select! {
                () = this.until_gone(&server_id, &port) => if port == Port::Routes { "Route Removed" } else { "Gateway Lost" },
                reason = port.until_revoked(&this.node, &login, made_by) => reason.monitor_text(),
            }
        });
    }

    /// Makes a link of the sockets of a tunnel. The task ends with it.
    pub(super) fn adopt_tunnel(
        self: &Rc<Self>,
        server_id: String,
        name: String,
        sockets: Vec<Finished>,
    ) -> JoinHandle<()> {
        let link = Link { id: self.node.next_id(), server_id, name, is_tunnel: true };
        self.adopt(link, sockets, std::future::pending())
    }

    /// Hands sockets and their unread bytes to the shards, in place of any other link to the same peer, `until` there is a reason.
    fn adopt(
        self: &Rc<Self>,
        link: Link,
        connections: Vec<Finished>,
        until: impl Future<Output = &'static str> + 'static,
    ) -> JoinHandle<()> {
        let (this, id, name) = (self.clone(), link.id, link.name.clone());
        tracing::info!("Replication link to {name:?} opened (connections: {})", connections.len());
        let mut ended = self.node.adopt_link(id, ServerId::of(&name), connections);
        self.links.borrow_mut().insert(ServerId::of(&name), link);
        self.reconcile();
        spawn_local(async move {
            let mut reloads = this.node.reloads();
            let reason = tokio::select! {
                reason = ended.recv() => reason.unwrap_or("Server Shutdown"),
                reason = until => reason,
                Ok(_) = reloads.wait_for(|settings| !settings.info.jetstream) => "JetStream Disabled",
            };
            tracing::info!("Replication link to {name:?} closed: {reason}");
            this.node.close_link(id);
            this.links.borrow_mut().retain(|_, link| link.id != id);
            this.reconcile();
        })
    }

    /// Waits until a server has been no candidate for some time.
    async fn until_gone(&self, server_id: &str, port: &Port) {
        let grace = if *port == Port::Routes { GRACE } else { GATEWAY_GRACE };
        let is_candidate = || self.candidate(server_id).is_some();
        loop {
            self.until(|| !is_candidate()).await;
            if timeout(grace, self.until(is_candidate)).await.is_err() {
                return;
            }
        }
    }
}
