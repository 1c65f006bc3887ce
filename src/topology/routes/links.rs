//! Makes the [replication links](crate::shard::peers) to the members that replicate with this server.
//!
//! A link's connections go to the route port and pass its TLS and login, but are no routes: they are not compressed, and
//! permissions do not apply to them. They are dialled by whichever server has dialled the first route between the two,
//! to the same address, so they work wherever routes do. Only a member can open them.
//!
//! ```text
//! dialling                                accepting
//!                                    <--  INFO
//! CONNECT, INFO with `link`          -->
//!                                    <--  +OK
//! ```
//!
//! The connections are made one after the other, and go to the shards when all are there. A link outlives the routes to
//! its peer by [`GRACE`], so that routes which a reload replaces cause no elections.

use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::task::spawn_local;
use tokio::time::{Instant, sleep, timeout};

use super::members::Member;
use super::{InForce, Routes};
use crate::base::server_id::ServerId;
use crate::config::links::ServerUrl;
use crate::shard::service::{Peer, Roster};
use crate::topology::dial::PAUSE;
use crate::topology::documents::{Info, LinkRequest};
use crate::topology::greeting::{Failure, Greeting, Kind, after};
use crate::topology::login::Login;
use crate::topology::services;
use crate::topology::transport::Finished;

const LINK: Kind = Kind { id: "rid", title: "Replication link", name: "replication link" };
/// How long a link stays without a route to its peer.
const GRACE: Duration = Duration::from_secs(3);
/// Pause after the first attempt that fails, or whose link ends soon. It doubles up to [`PAUSE`].
const FIRST_PAUSE: Duration = Duration::from_millis(20);

/// A link that the shards have.
pub(super) struct Link {
    id: u64,
    /// Of the process at the other end.
    server_id: String,
    name: String,
}

/// The connections of a link that have been accepted so far.
#[derive(Default)]
pub(super) struct Gathered {
    attempt: u64,
    connections: Vec<Finished>,
}

/// Where a route was dialled.
#[derive(Clone)]
pub(super) struct Destination {
    pub(super) url: ServerUrl,
    pub(super) address: SocketAddr,
}

impl Routes {
    /// The roster as it follows from members, links and diallers.
    pub(super) fn roster(&self, own: &Info) -> Roster {
        let (members, links, in_force) = (self.members.borrow(), self.links.borrow(), self.in_force());
        if in_force.settings.options.routing().is_none() {
            return Roster::default();
        }
        let routed = members.values().map(|member| &member.info).filter(|info| services::replicate(own, info));
        let names = routed.map(|info| &info.server_name).chain(links.values().map(|link| &link.name));
        let mut peers: Vec<_> = names.map(|name| Peer { id: ServerId::of(name), name: name.clone() }).collect();
        peers.sort_by_key(|peer| peer.id);
        peers.dedup_by_key(|peer| peer.id);
        Roster {
            cluster_name: own.cluster.clone(),
            is_routed: true,
            all_routes_answered: self.have_all_answered(&in_force, &members),
            peers,
        }
    }

    /// Keeps a link to a new member as long as it is one, if it replicates with this server.
    pub(super) fn link_to(self: &Rc<Self>, own: &Info, theirs: &Info) {
        if let Some(count) = connections(own, theirs)
            && self.linking.borrow_mut().insert(theirs.server_id.clone())
        {
            spawn_local(self.clone().keep_linking(theirs.clone(), count));
        }
    }

    async fn keep_linking(self: Rc<Self>, theirs: Info, count: usize) {
        let (id, peer) = (&theirs.server_id, ServerId::of(&theirs.server_name));
        let is_member = || self.members.borrow().contains_key(id);
        let destination = || {
            let is_linked = self.links.borrow().contains_key(&peer);
            self.members.borrow().get(id).filter(|_| !is_linked).and_then(Member::destination)
        };
        let (mut pause, mut has_reported) = (Duration::ZERO, false);
        loop {
            self.until(|| !is_member() || destination().is_some()).await;
            let Some(destination) = destination() else { break };
            let (in_force, began) = (self.in_force(), Instant::now());
            match self.dial_link(&in_force, &destination, id, count).await {
                Ok((connections, login)) => {
                    has_reported = false;
                    self.establish(&theirs, connections, login, in_force);
                    self.until(|| !self.links.borrow().contains_key(&peer)).await;
                }
                Err(failure) if failure.is_silent() || has_reported || !is_member() => {}
                Err(failure) => {
                    has_reported = true;
                    let (name, text) = (&theirs.server_name, failure.text());
                    tracing::warn!("Error trying to open the replication link to {name:?}: {text}");
                }
            }
            pause = if began.elapsed() > 2 * PAUSE { Duration::ZERO } else { (2 * pause).clamp(FIRST_PAUSE, PAUSE) };
            sleep(pause).await;
        }
        self.linking.borrow_mut().remove(id);
    }

    async fn dial_link(
        &self,
        in_force: &InForce,
        Destination { url, address }: &Destination,
        id: &str,
        count: usize,
    ) -> Result<(Vec<Finished>, Login), Failure> {
        let (tls, routes) = (in_force.settings.certificates.routes.dialling.as_ref(), &in_force.cluster.routes);
        let (attempt, mut connections) = (self.node.next_id(), Vec::new());
        loop {
            let greeting = Greeting::dial(&self.node, LINK, (&url.host, &[*address]), tls, routes).await;
            let mut greeting = greeting.map_err(|error| match error.kind() {
                // The peer has just ended, which its routes are about to show.
                std::io::ErrorKind::ConnectionRefused => Failure::silent("Connection Refused"),
                _ => Failure::logged("Connection Failed", error.to_string()),
            })?;
            if self.introduce(&mut greeting, in_force, url, Some(id)).await?.server_id != id {
                return Err(Failure::logged("Wrong Server", format!("another server answers at {address}")));
            }
            let link = Some(LinkRequest { attempt, number: connections.len() });
            greeting.say(&Info { link, ..Info::of(&in_force.settings) }.line()).await?;
            after(&greeting.read_line().await?, "+OK").ok_or_else(|| Failure::violation("the answer is not +OK"))?;
            let login = Login::of_dialled(&greeting);
            connections.push(greeting.finish());
            if connections.len() == count {
                return Ok((connections, login));
            }
        }
    }

    /// Takes a connection that has logged in and asks to be part of a link of the server `id`.
    pub(super) async fn accept_link(
        self: &Rc<Self>,
        mut greeting: Greeting,
        (id, request): (&str, LinkRequest),
        login: Login,
        made_by: Rc<InForce>,
    ) {
        let checked = async {
            self.check_link(id, request)?;
            greeting.say(b"+OK\r\n").await?;
            // Members and links may have changed meanwhile.
            self.check_link(id, request)
        };
        let count = match checked.await {
            Ok(count) => count,
            Err(failure) => return greeting.fail(failure).await,
        };
        let mut members = self.members.borrow_mut();
        let Member { gathered, info, .. } = members.get_mut(id).expect("the check has found the member");
        gathered.attempt = request.attempt;
        gathered.connections.truncate(request.number);
        gathered.connections.push(greeting.finish());
        if gathered.connections.len() == count {
            let (connections, theirs) = (std::mem::take(&mut gathered.connections), info.clone());
            drop(members);
            self.establish(&theirs, connections, login, made_by);
        }
    }

    /// Whether the server `id` may add this connection to a link. Gives the number of those that the link needs.
    fn check_link(&self, id: &str, request: LinkRequest) -> Result<usize, Failure> {
        let own = self.info(&self.in_force());
        let members = self.members.borrow();
        let member = members.get(id).and_then(|member| Some((member, connections(&own, &member.info)?)));
        let Some((Member { gathered, info, .. }, count)) = member else {
            return Err(Failure::violation("A replication link needs a route from a server that replicates"));
        };
        if request.number != 0 && (request.attempt, request.number) != (gathered.attempt, gathered.connections.len()) {
            return Err(Failure::violation("A connection of a replication link is out of order"));
        }
        // Two live servers of one name would vote as one replica. The link of a dead one ends by itself.
        if self.links.borrow().get(&ServerId::of(&info.server_name)).is_some_and(|link| link.server_id != id) {
            let text = format!("Another server named {:?} has a replication link", info.server_name);
            return Err(Failure::told("Duplicate Server Name", text));
        }
        Ok(count)
    }

    /// Hands the connections of a link to the shards, in place of any other link to the same peer.
    fn establish(self: &Rc<Self>, theirs: &Info, connections: Vec<Finished>, login: Login, made_by: Rc<InForce>) {
        let (id, name) = (self.node.next_id(), theirs.server_name.clone());
        let (peer, count) = (ServerId::of(&name), connections.len());
        tracing::info!("Replication link to {name:?} opened (connections: {count})");
        let ended = self.node.adopt_link(id, peer, connections);
        self.links.borrow_mut().insert(peer, Link { id, server_id: theirs.server_id.clone(), name: name.clone() });
        self.reconcile();
        let (routes, server_id) = (self.clone(), theirs.server_id.clone());
        spawn_local(async move {
            let reason = routes.attend_link(&server_id, ended, &login, made_by).await;
            tracing::info!("Replication link to {name:?} closed: {reason}");
            routes.node.close_link(id);
            routes.links.borrow_mut().retain(|_, link| link.id != id);
            routes.reconcile();
        });
    }

    /// Follows a link until it has ended on a shard, or has to end. Gives the reason.
    async fn attend_link(
        &self,
        server_id: &str,
        mut ended: mpsc::Receiver<&'static str>,
        login: &Login,
        made_by: Rc<InForce>,
    ) -> &'static str {
        let is_member = || self.members.borrow().contains_key(server_id);
        let unrouted = async {
            loop {
                self.until(|| !is_member()).await;
                if timeout(GRACE, self.until(is_member)).await.is_err() {
                    return;
                }
            }
        };
        tokio::select! {
            reason = ended.recv() => reason.unwrap_or("Server Shutdown"),
            () = unrouted => "Route Removed",
            reason = self.until_revoked(login, made_by) => reason.monitor_text(),
        }
    }
}

/// The number of connections in the link between two servers; `None` if they do not replicate with each other.
fn connections(own: &Info, theirs: &Info) -> Option<usize> {
    let (here, there) = own.replication.zip(theirs.replication).filter(|_| services::replicate(own, theirs))?;
    Some(usize::from(here.shards.max(there.shards)))
}
