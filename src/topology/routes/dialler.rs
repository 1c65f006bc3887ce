//! Keeps all routes to the server at one address.
//!
//! An *explicit* address is one of the configuration, and is dialled for ever. An *implicit* one was learnt by gossip,
//! and is given up when its server has gone.

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::rc::Rc;
use std::time::{Duration, Instant};

use tokio::sync::Notify;
use tokio::task::{AbortHandle, spawn_local};

use super::handshake::duplicate;
use super::members::Member;
use super::{InForce, ROUTE, Routes, Slot, gossip};
use crate::config::links::ServerUrl;
use crate::topology::dial::{self, Attempts, PAUSE};
use crate::topology::greeting::Greeting;
use crate::topology::services;
use crate::wire::errors::CloseReason;

/// Addresses that are dialled; gossip of more is dropped.
const DIALLERS_MAX: usize = 4096;

/// One address.
pub(super) struct Dialler {
    pub(super) url: RefCell<ServerUrl>,
    pub(super) is_explicit: Cell<bool>,
    /// What the gossip has said that led here, until the routes are there.
    pub(super) gossip_mode: Cell<u8>,
    /// Id of the server that was last found or announced there.
    server: RefCell<String>,
    /// Where the host has turned out to be this server itself.
    own_addresses: RefCell<Vec<SocketAddr>>,
    /// Ends a pause.
    wake: Notify,
    task: OnceCell<AbortHandle>,
}

/// How an attempt has ended.
enum Attempt {
    /// A route has been made, or was not needed.
    Met,
    /// The handshake has failed, and the log says why.
    Refused,
    Unreachable(io::Error),
    /// Another server has the address now.
    Replaced,
    /// This server has answered itself.
    Itself,
    /// The host means nothing but this server.
    OnlyItself,
}

impl Routes {
    /// Dials the addresses of the configuration, and no others that it once had.
    pub(super) fn dial_configured(self: &Rc<Self>) {
        let in_force = self.in_force();
        for url in &in_force.cluster.routes {
            let dialler = self.dialler(url);
            dialler.url.replace(url.clone());
            dialler.is_explicit.set(true);
            dialler.wake.notify_waiters();
        }
        let diallers = self.diallers.borrow().clone();
        let is_configured = |address: &str| in_force.cluster.routes.iter().any(|url| url.address() == address);
        for (address, dialler) in
            diallers.iter().filter(|(address, it)| it.is_explicit.get() && !is_configured(address))
        {
            self.diallers.borrow_mut().remove(address);
            dialler.task.get().inspect(|task| task.abort());
            tracing::info!("Removed route {address}");
            self.answered.borrow_mut().remove(address);
            services::clear_conflict(&self.node, address);
            self.note_failure(dialler, None);
            let id = dialler.server.borrow();
            if !self.is_configured(&id) {
                self.close_all(&id, CloseReason::RouteRemoved);
            }
        }
    }

    /// Dials a server that another one has told of.
    pub(super) fn dial_learnt(self: &Rc<Self>, id: &str, url: &ServerUrl, gossip_mode: u8) {
        let known = self.diallers.borrow().values().find(|dialler| *dialler.server.borrow() == id).cloned();
        // An address by which the server is not connected may have ceased to lead there.
        let known = known.filter(|_| self.members.borrow().contains_key(id));
        if known.is_none() && self.diallers.borrow().len() >= DIALLERS_MAX {
            tracing::warn!(
                "Not connecting to route {}: {DIALLERS_MAX} others are being dialled; \
                 check which servers of the cluster are unreachable",
                url.address()
            );
            return;
        }
        let dialler = known.unwrap_or_else(|| self.dialler(url));
        if !dialler.is_explicit.get() {
            dialler.gossip_mode.set(gossip_mode);
        }
        dialler.server.replace(id.to_owned());
        dialler.wake.notify_waiters();
        self.changed.notify_waiters();
    }

    /// Whether an address of the configuration leads to this server.
    pub(super) fn is_configured(&self, id: &str) -> bool {
        self.diallers.borrow().values().any(|dialler| dialler.is_explicit.get() && *dialler.server.borrow() == id)
    }

    /// Notes the configured addresses that lead to `members`, and tells whether all have answered by now.
    pub(super) fn have_all_answered(&self, in_force: &InForce, members: &BTreeMap<String, Member>) -> bool {
        let (diallers, mut answered) = (self.diallers.borrow(), self.answered.borrow_mut());
        let connected = diallers.iter().filter(|(_, it)| {
            it.is_explicit.get() && members.get(&*it.server.borrow()).is_some_and(Member::is_connected)
        });
        answered.extend(connected.map(|(address, _)| address.clone()));
        // The name of a service means this server alone until the others have started.
        let has_company = !members.is_empty() || self.node.overview().has_had_members;
        let is_standalone =
            in_force.settings.options.jetstream.as_ref().is_some_and(|it| it.is_standalone == Some(true));
        // The only server of its region names itself, as nats-server wants a route. So does a seed, which others dial.
        let is_alone_in_region = self.has_listened.get()
            && in_force.settings.options.gateway.is_some()
            && in_force.cluster.names_only_itself();
        let is_whole = has_company || is_standalone || is_alone_in_region;
        in_force.cluster.routes.iter().all(|url| is_whole && answered.contains(&url.address()))
    }

    pub(super) async fn await_diallers(self: Rc<Self>) {
        tokio::time::sleep(dial::redial_time(self.in_force().cluster.link.connect_backoff)).await;
        self.has_listened.set(true);
        self.reconcile();
    }

    /// Ends the pauses of the addresses that have never answered: a server that has just dialled may be behind one, and
    /// JetStream waits for them.
    pub(super) fn hurry_unanswered(&self) {
        let (diallers, answered) = (self.diallers.borrow(), self.answered.borrow());
        for (_, dialler) in diallers.iter().filter(|(address, it)| it.is_explicit.get() && !answered.contains(*address))
        {
            dialler.wake.notify_waiters();
        }
    }

    /// The dialler of an address, which is started if there is none.
    fn dialler(self: &Rc<Self>, url: &ServerUrl) -> Rc<Dialler> {
        let mut diallers = self.diallers.borrow_mut();
        let dialler = diallers.entry(url.address()).or_insert_with(|| {
            Rc::new(Dialler {
                url: RefCell::new(url.clone()),
                is_explicit: Cell::new(false),
                gossip_mode: Cell::new(gossip::DEFAULT),
                server: RefCell::default(),
                own_addresses: RefCell::default(),
                wake: Notify::new(),
                task: OnceCell::new(),
            })
        });
        dialler.task.get_or_init(|| spawn_local(self.clone().keep_dialling(dialler.clone())).abort_handle());
        dialler.clone()
    }

    async fn keep_dialling(self: Rc<Self>, dialler: Rc<Dialler>) {
        let mut attempts = Attempts::default();
        let mut hurried: Option<Instant> = None;
        while let Some(mut pause) = self.round(&dialler, &mut attempts).await {
            // A server that takes routes only to close them is not dialled without a pause again and again.
            if pause.is_zero() && hurried.replace(Instant::now()).is_some_and(|last| last.elapsed() < PAUSE) {
                pause = PAUSE;
            }
            tokio::select! {
                () = dial::rest(pause) => {}
                () = dialler.wake.notified() => dial::rest(Duration::ZERO).await,
            }
        }
        self.diallers.borrow_mut().remove(&dialler.url.borrow().address());
    }

    /// Tries each empty slot once, and if none is left waits until there is one again. Gives the pause before the next
    /// round, if there is to be one.
    async fn round(self: &Rc<Self>, dialler: &Dialler, attempts: &mut Attempts) -> Option<Duration> {
        let lacking = || self.lacking(&dialler.server.borrow());
        let is_complete = || lacking().is_some_and(|slots| slots.is_empty());
        let (mut tried, mut last) = (BTreeSet::new(), Attempt::Met);
        while lacking().map_or(tried.is_empty(), |slots| slots.iter().any(|slot| !tried.contains(slot))) {
            let count = tried.len();
            last = self.attempt(dialler, *attempts, &mut tried).await;
            if tried.len() == count && !matches!(last, Attempt::Itself) {
                break;
            }
        }
        let conflict_may_last = match &last {
            Attempt::Refused => true,
            Attempt::Unreachable(error) => services::may_be_partitioned(error),
            _ => false,
        };
        if is_complete() || !conflict_may_last {
            services::clear_conflict(&self.node, &dialler.url.borrow().address());
        }
        if is_complete() {
            attempts.succeed();
            self.note_failure(dialler, None);
            dialler.gossip_mode.set(gossip::DEFAULT);
            self.reconcile();
            self.until(|| !is_complete()).await;
            // A server that is still there is changing its routes, and messages are waiting.
            return Some(if dialler.is_explicit.get() && lacking().is_none() { PAUSE } else { Duration::ZERO });
        }
        let InForce { settings, cluster } = &*self.in_force();
        let number = attempts.count();
        let is_gone = match last {
            // The other server has dialled for the same slot, and its connection is about to arrive.
            Attempt::Met if number == 1 => return Some(Duration::ZERO),
            Attempt::Met | Attempt::Refused | Attempt::Itself => false,
            // A name may come to mean other servers as well, and so may the address of a load balancer.
            Attempt::OnlyItself if !self.is_own_listener(&dialler.url.borrow()) => {
                if self.members.borrow().is_empty() {
                    dialler.own_addresses.borrow_mut().retain(|address| self.listens_at(*address));
                }
                return dialler.is_explicit.get().then(|| attempts.pause(true));
            }
            Attempt::OnlyItself | Attempt::Replaced => return None,
            Attempt::Unreachable(error) => {
                let line = format!("Error trying to connect to route (attempt {number}): {error}");
                attempts.report(&settings.options, &line);
                self.note_failure(
                    dialler,
                    Some(format!("cannot be reached ({error}): start that server, or correct the route")),
                );
                error.kind() == io::ErrorKind::ConnectionRefused
            }
        };
        if dialler.is_explicit.get() || lacking().is_some() {
            return Some(attempts.pause(cluster.link.connect_backoff));
        }
        attempts.implicit_pause(&cluster.link, is_gone)
    }

    /// For `/healthz`.
    fn note_failure(&self, dialler: &Dialler, text: Option<String>) {
        let address = dialler.url.borrow().address();
        self.node.update(|overview| match text.filter(|_| dialler.is_explicit.get()) {
            Some(text) => drop(overview.route_failures.insert(address, text)),
            None => drop(overview.route_failures.remove(&address)),
        });
    }

    fn is_own_listener(&self, url: &ServerUrl) -> bool {
        url.host.parse().is_ok_and(|ip| self.listens_at(SocketAddr::new(ip, url.port)))
    }

    /// Whether an address that has led to this server is its own, with nothing in between. Only those can be bound.
    fn listens_at(&self, address: SocketAddr) -> bool {
        self.node.overview().route_port == Some(address.port()) && UdpSocket::bind((address.ip(), 0)).is_ok()
    }

    async fn attempt(self: &Rc<Self>, dialler: &Dialler, attempts: Attempts, tried: &mut BTreeSet<Slot>) -> Attempt {
        let in_force = self.in_force();
        let mut greeting = match self.connect(dialler, &in_force).await {
            Ok(greeting) => greeting,
            Err(outcome) => return outcome,
        };
        tracing::info!("{greeting} - Route connection created");
        let seeks_one = !dialler.is_explicit.get() && attempts.is_beyond(&in_force.cluster.link);
        let (url, sought) = (dialler.url.borrow().clone(), seeks_one.then(|| dialler.server.borrow().clone()));
        let (failure, outcome) = match self.introduce(&mut greeting, &in_force, &url, sought.as_deref()).await {
            Err(failure) => (failure, Attempt::Refused),
            Ok(theirs) if theirs.server_id == in_force.settings.info.server_id => {
                dialler.own_addresses.borrow_mut().push(greeting.address);
                (duplicate(), Attempt::Itself)
            }
            Ok(theirs) if sought.as_ref().is_some_and(|id| *id != theirs.server_id) => {
                let is_announced_meanwhile = *dialler.server.borrow() == theirs.server_id;
                (duplicate(), if is_announced_meanwhile { Attempt::Met } else { Attempt::Replaced })
            }
            Ok(theirs) => {
                dialler.server.replace(theirs.server_id.clone());
                match self.solicit(&mut greeting, &in_force, (dialler, theirs), tried).await {
                    Ok(agreed) => {
                        self.admit(greeting, agreed, in_force, Some(dialler));
                        return Attempt::Met;
                    }
                    Err(failure) if failure.is_silent() => (failure, Attempt::Met),
                    Err(failure) => (failure, Attempt::Refused),
                }
            }
        };
        if dialler.is_explicit.get() {
            services::note_conflict(&self.node, &url.address(), &failure);
        }
        let text =
            (!failure.is_silent()).then(|| format!("is refused ({:.200}): {}", failure.text(), failure.remedy()));
        self.note_failure(dialler, text);
        greeting.fail(failure).await;
        outcome
    }

    async fn connect(&self, dialler: &Dialler, in_force: &InForce) -> Result<Greeting, Attempt> {
        let url = dialler.url.borrow().clone();
        let mut addresses = dial::resolve(&url.host, url.port).await.map_err(Attempt::Unreachable)?;
        dialler.own_addresses.borrow_mut().retain(|own| addresses.contains(own));
        addresses.retain(|address| !dialler.own_addresses.borrow().contains(address));
        // A name of this server may have an address of the other IP version too, on which it does not listen.
        let is_own_version =
            |address: &SocketAddr| dialler.own_addresses.borrow().iter().any(|own| own.is_ipv4() == address.is_ipv4());
        let is_itself = !dialler.own_addresses.borrow().is_empty() && !addresses.iter().any(is_own_version);
        if is_itself && dialler.is_explicit.get() && self.answered.borrow_mut().insert(url.address()) {
            self.reconcile();
        }
        if addresses.is_empty() {
            return Err(Attempt::OnlyItself);
        }
        // A name may mean many servers: the one that has some of its routes gets the others.
        let begun = self.address_of(&dialler.server.borrow());
        addresses.sort_by_key(|address| Some(address.ip()) != begun);
        tracing::debug!("Trying to connect to route on {}", url.address());
        let tls = in_force.settings.certificates.routes.dialling.as_ref();
        let greeting = Greeting::dial(&self.node, ROUTE, (&url.host, &addresses), tls, &in_force.cluster.routes).await;
        greeting.map_err(Attempt::Unreachable)
    }
}
