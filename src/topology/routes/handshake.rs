//! From a connection to a route, on either side.
//!
//! ```text
//! dialling                                accepting
//!                                    <--  INFO
//! CONNECT                            -->
//! INFO                               -->                 only where both compress:
//!                                    <--  INFO           from this line on they do
//! INFO with the slot, PING           -->
//!                                    <--  interest, PONG
//! ```
//!
//! Two servers may dial each other for the same slot at once. The one with the greater id takes the connection that it
//! has accepted. The other one lets that wait until it knows what has become of its own. So exactly one is left, also
//! with a nats-server, which always keeps the one that it has dialled.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::rc::Rc;

use tokio::net::TcpStream;
use tokio::time::{timeout, timeout_at};

use super::dialler::Dialler;
use super::{InForce, ROUTE, Routes, Slot};
use crate::config::cluster::POOL_SIZE_MAX;
use crate::config::compression::Agreement;
use crate::config::links::ServerUrl;
use crate::topology::documents::Info;
use crate::topology::greeting::{Failure, Greeting};
use crate::topology::links::Applicant;
use crate::topology::listen::Accepted;
use crate::topology::login::Login;
use crate::topology::port::Port;
use crate::topology::services;

/// The outcome of a handshake.
pub(super) struct Agreed {
    pub(super) slot: Slot,
    /// What the two servers have said of themselves.
    pub(super) own: Info,
    pub(super) theirs: Info,
    pub(super) compression: Agreement,
    pub(super) login: Login,
}

/// What an accepted connection has turned out to be.
enum Answered {
    Route(Box<Agreed>),
    Link(Applicant),
}

/// A slot that no other dialler takes, as long as this lives.
struct Claim<'a>(&'a Routes, (String, Slot));

impl Drop for Claim<'_> {
    fn drop(&mut self) {
        self.0.claims.borrow_mut().remove(&self.1);
        self.0.changed.notify_waiters();
    }
}

impl Routes {
    pub(super) async fn accept(self: Rc<Self>, accepted: Accepted) {
        let Accepted { stream, peer, pending } = accepted;
        pending.run(self.greet(stream, peer)).await;
    }

    async fn greet(self: Rc<Self>, stream: TcpStream, peer: SocketAddr) {
        let in_force = self.in_force();
        let tls = in_force.settings.certificates.routes.accepting.as_ref();
        let Some(mut greeting) = Greeting::accept(&self.node, ROUTE, (stream, peer), tls).await else { return };
        tracing::info!("{greeting} - Route connection created");
        match self.answer(&mut greeting, &in_force).await {
            Ok(Answered::Route(agreed)) => self.admit(greeting, *agreed, in_force, None),
            Ok(Answered::Link(applicant)) => self.links.accept(greeting, applicant, in_force.settings.clone()).await,
            Err(failure) => greeting.fail(failure).await,
        }
    }

    async fn answer(&self, greeting: &mut Greeting, in_force: &InForce) -> Result<Answered, Failure> {
        let (cluster, mut own) = (&in_force.cluster, self.info(in_force));
        greeting.say(&own.line()).await?;
        greeting.stale_after = cluster.stale_after(&in_force.settings.options);
        let (login, connect) = Login::read(&self.node, greeting, &cluster.link, &cluster.routes).await?;
        if !connect.lang.is_empty() {
            return Err(Failure::told("Incorrect Port", "attempted to connect to route port"));
        }
        if !connect.gateway.is_empty() {
            let text = format!("Rejecting connection from gateway {:?} on the Route port", connect.gateway);
            return Err(Failure::told("Wrong Gateway", text));
        }
        self.check_name(&connect.cluster, connect.cluster_dynamic)?;
        let mut theirs = greeting.read_info().await?;
        if let Some(request) = theirs.link {
            return Ok(Answered::Link(Applicant { server_id: theirs.server_id, port: Port::Routes, request, login }));
        }
        let compression = cluster.compression.agree(&theirs.compression, greeting.elapsed());
        let compression = compression.map_err(Failure::violation)?;
        if compression.compresses() {
            greeting.connection.compress(&compression);
            own = self.info(in_force);
            greeting.say(&Info { compression: compression.announced().to_owned(), ..own.clone() }.line()).await?;
            theirs = greeting.read_info().await?;
        }
        self.check_identity(&own, &theirs)?;
        let claim = (theirs.server_id.clone(), self.slot_asked_for(in_force, &theirs)?);
        if own.server_id < theirs.server_id {
            let decided = self.until(|| !self.claims.borrow().contains(&claim));
            timeout_at(greeting.deadline, decided).await.map_err(|_| duplicate())?;
        }
        let (id, slot) = claim;
        let agreed = self.is_free(&id, &slot).then_some(Agreed { slot, own, theirs, compression, login });
        Ok(Answered::Route(Box::new(agreed.ok_or_else(duplicate)?)))
    }

    /// Says CONNECT to the server at `url`, and reads its INFO. If only the server with the id `sought` is meant, no
    /// other one is shown the credentials.
    pub(super) async fn introduce(
        &self,
        greeting: &mut Greeting,
        in_force: &InForce,
        url: &ServerUrl,
        sought: Option<&str>,
    ) -> Result<Info, Failure> {
        let connect = Port::Routes.connect(&self.node, &in_force.settings, greeting, url).line();
        if sought.is_none() {
            greeting.say(&connect).await?;
        }
        let stale_after = in_force.cluster.stale_after(&in_force.settings.options);
        let theirs = timeout(stale_after, greeting.read_info()).await.map_err(|_| Failure::late())??;
        if sought == Some(&theirs.server_id) {
            greeting.say(&connect).await?;
        }
        Ok(theirs)
    }

    /// Asks a server that has said `theirs` for the first empty slot that has not been `tried`.
    pub(super) async fn solicit(
        &self,
        greeting: &mut Greeting,
        in_force: &InForce,
        (dialler, mut theirs): (&Dialler, Info),
        tried: &mut BTreeSet<Slot>,
    ) -> Result<Agreed, Failure> {
        let InForce { settings, cluster } = in_force;
        if theirs.client_id != 0 || !theirs.gateway.is_empty() {
            return Err(Failure::logged("Incorrect Port", "The address of this route is no port for routes"));
        }
        if theirs.route_pool_idx != 0 {
            let index = theirs.route_pool_idx;
            return Err(Failure::violation(format!("Route pool index should not be set but is set to {index}")));
        }
        let compression = cluster.compression.agree(&theirs.compression, greeting.elapsed());
        let compression = compression.map_err(Failure::violation)?;
        self.check_identity(&Info::with_services(settings), &theirs)?;
        let own = self.info(in_force);

        let id = theirs.server_id.clone();
        let slot = self.empty_slots(in_force, &theirs).into_iter().find(|slot| !tried.contains(slot));
        let slot = slot.ok_or_else(duplicate)?;
        tried.insert(slot.clone());
        let claim = Claim(self, (id.clone(), slot.clone()));
        self.claims.borrow_mut().insert(claim.1.clone());
        let mut asking = Info { compression: compression.announced().to_owned(), ..own.clone() };
        if compression.compresses() {
            greeting.say(&asking.line()).await?;
            greeting.connection.compress(&compression);
            let Info { import, export, .. } = greeting.read_info().await?;
            (theirs.import, theirs.export) = (import, export);
        }
        asking.gossip_mode = dialler.gossip_mode.get();
        match &slot {
            Slot::Single => {}
            Slot::Pool(index) => asking.route_pool_idx = i64::from(*index),
            Slot::Account(name) => asking.route_account.clone_from(name),
        }
        greeting.conclude(&asking.line()).await?;
        let login = Login::of_dialled(greeting);
        self.is_free(&id, &slot).then_some(Agreed { slot, own, theirs, compression, login }).ok_or_else(duplicate)
    }

    fn check_identity(&self, own: &Info, theirs: &Info) -> Result<(), Failure> {
        if theirs.server_id == own.server_id {
            return Err(duplicate());
        }
        if !theirs.cluster.is_empty() {
            self.check_name(&theirs.cluster, theirs.cluster_dynamic)?;
        }
        services::check(own, theirs)?;
        // The name of a member may come again: a server that has been restarted is back before it is missed.
        if theirs.server_name == own.server_name {
            return Err(Failure::duplicate_name(&theirs.server_name));
        }
        if theirs.route_pool_size > i64::from(POOL_SIZE_MAX) {
            let size = theirs.route_pool_size;
            return Err(Failure::violation(format!("Route pool size {size} is more than {POOL_SIZE_MAX}")));
        }
        let members = self.members.borrow();
        let mut others =
            members.values().map(|member| &member.info).filter(|other| other.server_name != theirs.server_name);
        others.try_for_each(|known| services::check(known, theirs))
    }

    fn check_name(&self, name: &str, is_dynamic: bool) -> Result<(), Failure> {
        if self.settle_name(name, is_dynamic) {
            return Ok(());
        }
        let own = self.node.overview().cluster_name.unwrap_or_default();
        let text = format!("Rejecting connection, cluster name {name:?} does not match {own:?}");
        Err(Failure::told("Cluster Name Conflict", text))
    }

    fn slot_asked_for(&self, in_force: &InForce, theirs: &Info) -> Result<Slot, Failure> {
        let (account, index) = (&theirs.route_account, theirs.route_pool_idx);
        let slot = match in_force.pool_with(theirs) {
            None if account.is_empty() => Ok(Slot::Single),
            None => {
                Err(format!("Not possible to have a dedicated route for account {account:?} between those servers"))
            }
            Some(size) if account.is_empty() => match u32::try_from(index) {
                Ok(index) if index < size => Ok(Slot::Pool(index)),
                _ => Err(format!("Invalid route pool index: {index} - pool size is {size}")),
            },
            Some(_) if self.dedicated.borrow().contains(account) => Ok(Slot::Account(account.clone())),
            Some(_) => Err(format!("No route for account {account:?}")),
        };
        slot.map_err(Failure::violation)
    }
}

pub(super) fn duplicate() -> Failure {
    Failure::silent("Duplicate Route")
}
