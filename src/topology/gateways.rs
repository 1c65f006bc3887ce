//! Gateways: the connections between clusters.
//!
//! This server has one *outbound* connection to some server of each other cluster, and sends messages there. It takes
//! any number of *inbound* ones. A cluster is *explicit* if the configuration names it. It is *implicit* if it has
//! connected here, or if another cluster or a member of this one has told of it.
//!
//! A Leat also tells which servers of its cluster have JetStream. Where those form one system with the
//! servers here, each is a candidate for a [replication link](super::links), which the one with the lower id dials.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::task::spawn_local;

use super::dial::{self, Attempts, PAUSE};
use super::documents::{GATEWAY_GOSSIP, Info, Replication};
use super::greeting::{Failure, Greeting, Kind};
use super::links::{Applicant, Candidate, Destination, Links, Reach};
use super::listen::{Accepted, Listener};
use super::login::{self, Login};
use super::node::Node;
use super::overview::{Overview, RemoteGateway};
use super::port::Port;
use super::services;
use super::settings::Settings;
use crate::base::server_id::ServerId;
use crate::config::gateway::{GatewayOptions, gateway_url};
use crate::config::host_and_port;
use crate::config::links::{LinkOptions, ServerUrl};
use crate::shard::neighbours::handover::{Event, Instruction, LinkSettings, Role};
use crate::wire::errors::CloseReason;

const GATEWAY: Kind = Kind { id: "gid", title: "Gateway", name: "gateway" };
/// Longest time between pings.
const PING_INTERVAL_MAX: Duration = Duration::from_secs(15);
/// Other clusters, and URLs that are learnt of each. Gossip of more clusters is dropped; of URLs the oldest are.
const REMOTES_MAX: usize = 1024;
const URLS_MAX: usize = 256;

/// The gateways of this server.
pub(super) struct Gateways {
    node: Rc<Node>,
    links: Rc<Links>,
    /// As they were at the start. A reload changes nothing of them but TLS.
    options: GatewayOptions,
    remotes: RefCell<BTreeMap<String, Rc<Remote>>>,
    /// The clusters whose JetStream has been reported to be a separate one, while it is.
    splits: RefCell<BTreeSet<String>>,
}

/// Another cluster.
#[derive(Default)]
struct Remote {
    name: String,
    /// None if it is implicit.
    configured: Vec<ServerUrl>,
    learnt: RefCell<Vec<ServerUrl>>,
    has_outbound: Cell<bool>,
    /// Where the outbound connection ends, or ended last.
    last_address: RefCell<String>,
    /// As the outbound connection has told them.
    jetstream_servers: RefCell<Vec<Info>>,
    /// The outbound connection has told those, or that there are none.
    has_answered: Cell<bool>,
    /// This one, or an earlier one.
    has_ever_answered: Cell<bool>,
    /// A Leat has given that answer when this server had no JetStream.
    is_answer_old: Cell<bool>,
    inbound_count: Cell<usize>,
    /// Ends the pause between two attempts.
    wake: Notify,
}

/// The outcome of a handshake.
struct Agreed {
    /// What the two servers have said of themselves.
    own: Info,
    theirs: Info,
    login: Login,
    is_outbound: bool,
    made_by: Arc<Settings>,
}

/// What an accepted connection has turned out to be.
enum Answered {
    Gateway(Box<Agreed>, Rc<Remote>),
    Link(Applicant),
}

impl Gateways {
    /// Begins to accept, and to dial the configured clusters.
    pub(super) fn start(node: Rc<Node>, links: Rc<Links>, options: GatewayOptions, listener: Listener) -> Rc<Self> {
        let gateways = Rc::new(Self { node, links, options, remotes: RefCell::default(), splits: RefCell::default() });
        for remote in &gateways.options.remotes {
            gateways.remote(&remote.name);
        }
        gateways.publish();
        let accepting = gateways.clone();
        spawn_local(listener.serve(GATEWAY.name, move |accepted| accepting.clone().accept(accepted)));
        let (following, mut changes) = (gateways.clone(), gateways.node.changes());
        spawn_local(async move {
            while changes.changed().await.is_ok() {
                following.tell_links();
            }
        });
        gateways
    }

    /// Makes sure of an outbound connection to the cluster that an INFO tells of.
    pub(super) fn hear_of(self: &Rc<Self>, info: &Info) {
        if let Some(remote) = self.remote(&info.gateway) {
            remote.learn(&info.gateway_urls);
            remote.wake.notify_waiters();
            self.publish();
        }
    }

    /// The cluster of this name, which is dialled from now on; `None` if it is not to be connected.
    fn remote(self: &Rc<Self>, name: &str) -> Option<Rc<Remote>> {
        if !self.admits(name) {
            return None;
        }
        let mut remotes = self.remotes.borrow_mut();
        let remote = remotes.entry(name.to_owned()).or_insert_with(|| {
            let remote = Remote { name: name.to_owned(), configured: self.options.urls_of(name), ..Remote::default() };
            let remote = Rc::new(remote);
            spawn_local(self.clone().keep_dialling(remote.clone()));
            remote
        });
        Some(remote.clone())
    }

    fn admits(&self, name: &str) -> bool {
        let remotes = self.remotes.borrow();
        let has_room = remotes.len() < REMOTES_MAX || remotes.contains_key(name);
        name != self.options.name && (self.is_explicit(name) || has_room && !self.options.reject_unknown)
    }

    fn is_explicit(&self, name: &str) -> bool {
        self.options.remotes.iter().any(|remote| remote.name == name)
    }

    /// Puts the other clusters into the overview, from where routes tell the members of them.
    fn publish(&self) {
        let shown = |remote: &Remote| RemoteGateway {
            urls: remote.addresses(),
            is_connected: remote.has_outbound.get(),
            has_ever_answered: remote.has_ever_answered.get(),
        };
        let gateways = self.remotes.borrow().iter().map(|(name, remote)| (name.clone(), shown(remote))).collect();
        self.node.update(|overview| overview.gateways = gateways);
        self.tell_links();
    }

    fn tell_links(&self) {
        let (settings, remotes) = (self.node.settings(), self.remotes.borrow());
        let own = self.info(&settings);
        let lists = Vec::from_iter(remotes.values().map(|remote| (remote, remote.jetstream_servers.borrow())));
        let lists =
            Vec::from_iter(lists.iter().filter(|(_, servers)| services::obstacle_of_links(&own, servers).is_none()));
        let candidate = |remote: &Remote, theirs: &Info| {
            // Two servers of one name would take turns as one replica.
            let mut others = lists.iter().filter(|(other, _)| other.name != remote.name);
            if others.any(|(_, servers)| servers.iter().any(|other| other.server_name == theirs.server_name)) {
                return None;
            }
            let url = gateway_url(&theirs.gateway_url).ok()?;
            let dials = ServerId::of(&own.server_name) < ServerId::of(&theirs.server_name);
            Candidate::of(&own, theirs, remote.port(), dials.then_some(Destination { url, address: None }))
        };
        let candidates =
            lists.iter().flat_map(|(remote, servers)| servers.iter().filter_map(|it| candidate(remote, it)));
        let have_all_answered = own.has_streams
            && (settings.options.server_name.is_none()
                || remotes.values().all(|it| it.has_answered.get() && !it.needs_handshake()));
        self.links.follow_gateways(Reach { candidates: candidates.collect(), have_all_answered, ..Reach::default() });
        self.report_splits(&own);
    }

    /// Only a gateway between two servers with JetStream is refused, so two systems of one domain may be connected.
    /// A cluster without JetStream compares the others with the first that has it.
    fn report_splits(&self, own: &Info) {
        let remotes = self.remotes.borrow();
        let others = remotes.values().map(|remote| (&remote.name, remote.jetstream_servers.borrow().clone()));
        let all = std::iter::once((&own.gateway, own.jetstream_servers.clone())).chain(others);
        let mut all = all.filter(|(_, servers)| !servers.is_empty());
        let (Some((first, here)), reported) = (all.next(), self.splits.take()) else { return };
        for (name, why) in all.filter_map(|(name, there)| Some((name, services::split(&here, &there)?))) {
            self.splits.borrow_mut().insert(name.clone());
            if !reported.contains(name) {
                tracing::warn!(
                    "Clusters {first:?} and {name:?} have JetStream of one domain, but serve it apart: {why}"
                );
            }
        }
    }

    /// Whether JetStream here has yet to find a meta group, or to found one. Any other cluster may have it.
    fn awaits_meta_group(&self) -> bool {
        let settings = self.node.settings();
        settings.info.jetstream && settings.options.server_name.is_some() && self.node.overview().meta_group.is_none()
    }

    async fn accept(self: Rc<Self>, accepted: Accepted) {
        let (Accepted { stream, peer, pending }, settings) = (accepted, self.node.settings());
        let handshake = async {
            let tls = settings.certificates.gateways.accepting.as_ref();
            let mut greeting = Greeting::accept(&self.node, GATEWAY, (stream, peer), tls).await?;
            tracing::info!("{greeting} - Processing inbound gateway connection");
            match self.answer(&mut greeting, settings.clone()).await {
                Ok(Answered::Gateway(agreed, remote)) => Some((greeting, *agreed, remote)),
                Ok(Answered::Link(applicant)) => {
                    self.links.accept(greeting, applicant, settings.clone()).await;
                    None
                }
                Err(failure) => {
                    greeting.fail(failure).await;
                    None
                }
            }
        };
        let Some((greeting, agreed, remote)) = pending.run(handshake).await.flatten() else { return };
        let Info { gateway, server_id, .. } = &agreed.theirs;
        tracing::info!("{greeting} - Inbound gateway connection from {gateway:?} ({server_id}) registered");
        self.hear_of(&agreed.theirs);
        remote.inbound_count.update(|count| count + 1);
        self.attend(greeting, agreed, &remote).await;
        remote.inbound_count.update(|count| count - 1);
    }

    async fn answer(self: &Rc<Self>, greeting: &mut Greeting, settings: Arc<Settings>) -> Result<Answered, Failure> {
        let own = self.info(&settings);
        greeting.say(&own.line()).await?;
        let (login, connect) =
            Login::read(&self.node, greeting, self.link(&settings), &self.options.all_urls()).await?;
        if connect.gateway.is_empty() {
            return Err(Failure::told("Incorrect Port", "attempted to connect to gateway port"));
        }
        let rejected = |name: &str| {
            Failure::logged("Wrong Gateway", format!("Rejecting connection from gateway {name:?}"))
                .telling(format!("Connection to gateway {:?} rejected", self.options.name))
        };
        if !self.admits(&connect.gateway) {
            return Err(rejected(&connect.gateway));
        }
        let theirs = greeting.read_info().await?;
        if let Some(request) = theirs.link {
            let (server_id, port) = (theirs.server_id, Port::Gateway(connect.gateway));
            return Ok(Answered::Link(Applicant { server_id, port, request, login }));
        }
        self.check_identity(&own, &theirs)?;
        let remote = (theirs.gateway == connect.gateway).then(|| self.remote(&theirs.gateway)).flatten();
        let remote = remote.ok_or_else(|| rejected(&theirs.gateway))?;
        Ok(Answered::Gateway(Box::new(Agreed { own, theirs, login, is_outbound: false, made_by: settings }), remote))
    }

    async fn keep_dialling(self: Rc<Self>, remote: Rc<Remote>) {
        let (link, is_explicit) = (&self.options.link, !remote.configured.is_empty());
        let mut attempts = Attempts::default();
        // Without an address there is nothing to try until somebody tells one.
        while !remote.urls().is_empty() {
            let urls = remote.urls();
            let pause = match self.attempt(&remote, &mut attempts).await {
                Ok((greeting, agreed)) => {
                    attempts.succeed();
                    let Info { gateway, server_id, .. } = &agreed.theirs;
                    tracing::info!("{greeting} - Outbound gateway connection to {gateway:?} ({server_id}) registered");
                    remote.has_outbound.set(true);
                    remote.is_answer_old.set(!agreed.own.has_streams && agreed.theirs.has_purposes);
                    self.hear_from(&remote, &agreed.theirs);
                    let since = tokio::time::Instant::now();
                    self.attend(greeting, agreed, &remote).await;
                    remote.has_outbound.set(false);
                    remote.jetstream_servers.take();
                    remote.has_answered.set(false);
                    self.publish();
                    // Another server of that cluster can take over at once.
                    Some(PAUSE.saturating_sub(since.elapsed()))
                }
                Err(_)
                    if is_explicit
                        || remote.inbound_count.get() > 0
                        || remote.urls() != urls
                        || self.awaits_meta_group() =>
                {
                    Some(attempts.pause(link.connect_backoff))
                }
                Err(Unreached { is_gone }) => attempts.implicit_pause(link, is_gone),
            };
            let Some(pause) = pause else { break };
            tokio::select! {
                () = dial::rest(pause) => {}
                () = remote.wake.notified() => dial::rest(Duration::ZERO).await,
            }
        }
        self.remotes.borrow_mut().remove(&remote.name);
        self.publish();
    }

    /// Tries the servers of a cluster in random order, and last the one that was lost: it may be frozen.
    async fn attempt(&self, remote: &Remote, attempts: &mut Attempts) -> Result<(Greeting, Agreed), Unreached> {
        let (number, mut urls, mut is_gone) = (attempts.count(), remote.urls(), true);
        let kind = if remote.configured.is_empty() { "implicit" } else { "explicit" };
        let (peer, mut conflict_may_last) = (format!("gateway {:?}", remote.name), false);
        fastrand::shuffle(&mut urls);
        urls.sort_by_key(|url| url.address() == *remote.last_address.borrow());
        for url in &urls {
            let settings = self.node.settings();
            let addresses = dial::resolve(&url.host, url.port).await;
            let first = addresses.iter().flatten().next().map_or_else(|| url.address(), ToString::to_string);
            let whom = format!("{kind} gateway {:?} ({}) at {first} (attempt {number})", remote.name, url.address());
            if attempts.is_reported(&settings.options) {
                tracing::info!("Connecting to {whom}");
            }
            let tls = remote.port().tls(&settings);
            let dialled =
                async { Greeting::dial(&self.node, GATEWAY, (&url.host, &addresses?), tls, &remote.urls()).await };
            match dialled.await {
                Ok(mut greeting) => match self.solicit(&mut greeting, remote, url, settings).await {
                    Ok(agreed) => {
                        services::clear_conflict(&self.node, &peer);
                        remote.last_address.replace(url.address());
                        return Ok((greeting, agreed));
                    }
                    Err(failure) => {
                        (is_gone, conflict_may_last) = (false, true);
                        if !remote.configured.is_empty() {
                            services::note_conflict(&self.node, &peer, &failure);
                        }
                        greeting.fail(failure).await;
                    }
                },
                Err(error) => {
                    conflict_may_last |= services::may_be_partitioned(&error);
                    is_gone &= error.kind() == io::ErrorKind::ConnectionRefused;
                    attempts.report(&settings.options, &format!("Error connecting to {whom}: {error}"));
                }
            }
        }
        if !conflict_may_last {
            services::clear_conflict(&self.node, &peer);
        }
        Err(Unreached { is_gone })
    }

    async fn solicit(
        &self,
        greeting: &mut Greeting,
        remote: &Remote,
        url: &ServerUrl,
        settings: Arc<Settings>,
    ) -> Result<Agreed, Failure> {
        let (here, wanted) = (&self.options.name, &remote.name);
        tracing::info!("{greeting} - Creating outbound gateway connection to {wanted:?}");
        let theirs = greeting.read_info().await?;
        let found = &theirs.gateway;
        if found.is_empty() {
            let text = format!("Attempt to connect to gateway {wanted:?} using wrong port");
            return Err(Failure::told("Incorrect Port", text));
        }
        if found != wanted {
            let logged = format!("Failing connection to gateway {wanted:?}, remote gateway name is {found:?}");
            let told = format!("Connection from {here:?} rejected, wanted to connect to {wanted:?}, this is {found:?}");
            return Err(Failure::logged("Wrong Gateway", logged).telling(told));
        }
        let own = self.info(&settings);
        self.check_identity(&own, &theirs)?;
        let connect = remote.port().connect(&self.node, &settings, greeting, url).line();
        greeting.conclude(&[connect, own.line()].concat()).await?;
        Ok(Agreed { own, theirs, login: Login::of_dialled(greeting), is_outbound: true, made_by: settings })
    }

    fn check_identity(&self, own: &Info, theirs: &Info) -> Result<(), Failure> {
        let name = &theirs.server_name;
        if !name.is_empty() && (*name == own.server_name || self.node.overview().member_names.contains(name)) {
            return Err(Failure::duplicate_name(name));
        }
        services::check(own, theirs)
    }

    /// Hands a connection to a shard, and follows it until it has ended.
    async fn attend(self: &Rc<Self>, greeting: Greeting, mut agreed: Agreed, remote: &Remote) {
        let node = &self.node;
        let (mut reloads, mut changes) = (node.reloads(), node.changes());
        let mut link_settings = self.link_settings(&agreed, remote);
        let (connection, mut events) = node.adopt(greeting, link_settings.clone(), node.next_shard());
        if !agreed.is_outbound {
            for other in self.remotes.borrow().values().filter(|other| other.name != remote.name) {
                let word = Info::of_gateway(agreed.own.server_id.clone(), &other.name, other.addresses());
                node.instruct(connection, Instruction::Say(word.line()));
            }
        }
        loop {
            let before = std::mem::replace(&mut agreed.made_by, node.settings());
            if let Some(reason) = remote.port().review(node, &agreed.login, &before, &agreed.made_by).await {
                node.instruct(connection, Instruction::Close(reason));
            }
            let own = self.info(&agreed.made_by);
            // The next handshake refuses it, and says why.
            if own.has_streams && !agreed.own.has_streams && services::check(&own, &agreed.theirs).is_err() {
                node.instruct(connection, Instruction::Close(CloseReason::ClientClosed));
            }
            if agreed.is_outbound && agreed.theirs.has_purposes {
                if !remote.needs_handshake() || !self.awaits_meta_group() {
                    remote.is_answer_old.set(!own.has_streams);
                } else if node.overview().admission.is_some() {
                    // The store has been read, and is of no cluster.
                    node.instruct(connection, Instruction::Close(CloseReason::ClientClosed));
                }
            }
            if !agreed.is_outbound && own != agreed.own {
                node.instruct(connection, Instruction::Say(own.line()));
            }
            agreed.own = own;
            node.renew(connection, &mut link_settings, self.link_settings(&agreed, remote));
            tokio::select! {
                event = events.recv() => match event {
                    Some(Event::Info(document)) if agreed.is_outbound => {
                        match Info::reported(&document, &link_settings.server_id) {
                            Some(info) => self.hear_from(remote, &info),
                            None => node.instruct(connection, Instruction::Close(CloseReason::ParseError)),
                        }
                    }
                    Some(_) => {}
                    None => return,
                },
                Ok(()) = reloads.changed() => {}
                Ok(()) = changes.changed() => {}
            }
        }
    }

    /// Acts on an INFO of the outbound connection. A cluster knows best which servers it has.
    fn hear_from(self: &Rc<Self>, remote: &Remote, info: &Info) {
        if info.gateway == remote.name {
            if !info.gateway_urls.is_empty() {
                remote.learnt.take();
                remote.learn(&info.gateway_urls);
            }
            remote.jetstream_servers.replace(info.jetstream_servers.iter().take(URLS_MAX).map(Info::summary).collect());
            remote.has_answered.set(!info.may_have_jetstream_servers);
            remote.has_ever_answered.update(|has| has || remote.has_answered.get());
            let has_streams = info.jetstream_servers.iter().any(|server| server.has_streams);
            self.node.update(|overview| overview.has_met_streams |= has_streams);
            if info.may_have_jetstream_servers && self.awaits_meta_group() {
                tracing::info!("JetStream waits for the missing servers of cluster {:?}", remote.name);
            }
            self.publish();
        } else if info.gateway_cmd == GATEWAY_GOSSIP {
            self.hear_of(info);
        } else {
            tracing::warn!("Received unknown command {} from gateway {:?}", info.gateway_cmd, remote.name);
        }
    }

    /// What this server says of itself on gateways.
    fn info(&self, settings: &Settings) -> Info {
        let overview = self.node.overview();
        let url = overview.own.gateway.clone().unwrap_or_default();
        let (host, port) = gateway_url(&url).map(|url| (url.host, url.port)).unwrap_or_default();
        let own = Info {
            host,
            port,
            gateway: self.options.name.clone(),
            gateway_urls: overview.of_all(|urls| urls.gateway.as_slice()),
            gateway_url: url,
            gateway_nrp: true,
            gateway_iom: true,
            replication: Replication::of(settings, overview.meta_group),
            has_purposes: true,
            ..login::info(settings, self.link(settings))
        };
        let jetstream_servers =
            services::stores(&own).then(|| own.summary()).into_iter().chain(overview.jetstream_members);
        let jetstream_servers = Vec::from_iter(jetstream_servers);
        let are_some_missing = overview.awaits_routes || overview.last_jetstream_member.is_some();
        Info { may_have_jetstream_servers: jetstream_servers.is_empty() && are_some_missing, jetstream_servers, ..own }
    }

    fn link_settings(&self, agreed: &Agreed, remote: &Remote) -> LinkSettings {
        let Agreed { own, theirs, is_outbound, made_by, .. } = agreed;
        let (link, options, cluster) = (&self.options.link, &made_by.options, theirs.gateway.clone());
        let (role, kept_here) = if *is_outbound {
            let Overview { served, last_jetstream_member, .. } = self.node.overview();
            let served = served.into_iter().chain(services::subjects(own));
            let here = if own.jetstream_servers.is_empty() {
                last_jetstream_member.as_slice()
            } else {
                &own.jetstream_servers
            };
            let kept_here = services::kept_in_cluster(served, here, &remote.jetstream_servers.borrow());
            let (is_interest_only, has_purposes) = (theirs.gateway_iom, theirs.has_purposes);
            (Role::OutboundGateway { cluster, is_interest_only, has_purposes }, kept_here)
        } else {
            (Role::InboundGateway { cluster }, None)
        };
        LinkSettings {
            server_id: theirs.server_id.clone(),
            server_name: theirs.server_name.clone(),
            role,
            has_dialled: *is_outbound,
            is_configured: *is_outbound && self.is_explicit(&theirs.gateway),
            headers: theirs.headers && own.headers,
            traces: theirs.headers && theirs.proto >= super::documents::PROTOCOL,
            takes_request_ids: theirs.has_purposes,
            imports: Vec::new(),
            exports: Vec::from_iter(kept_here),
            compression: "",
            ping_interval: options.ping_interval.min(PING_INTERVAL_MAX),
            ping_max: options.ping_max,
            write_deadline: link.write_deadline.unwrap_or(options.write_deadline),
            retries_writes: link.retries_writes.unwrap_or(true),
        }
    }

    /// With the TLS of these settings.
    fn link<'a>(&'a self, settings: &'a Settings) -> &'a LinkOptions {
        &settings.options.gateway.as_ref().unwrap_or(&self.options).link
    }
}

/// No server of a cluster has taken a connection.
struct Unreached {
    /// Nobody listens at any of its addresses.
    is_gone: bool,
}

impl Remote {
    /// Whether it may have switched JetStream on at the same time. Each would then found its own, unless it asks again.
    fn needs_handshake(&self) -> bool {
        self.is_answer_old.get() && self.jetstream_servers.borrow().is_empty()
    }

    fn urls(&self) -> Vec<ServerUrl> {
        [&self.configured[..], &self.learnt.borrow()].concat()
    }

    fn addresses(&self) -> Vec<String> {
        let mut addresses: Vec<_> = self.urls().iter().map(ServerUrl::address).collect();
        addresses.sort_unstable();
        addresses
    }

    fn learn(&self, addresses: &[String]) {
        let mut learnt = self.learnt.borrow_mut();
        for url in addresses.iter().take(URLS_MAX).filter_map(|address| gateway_url(address).ok()) {
            if !self.configured.iter().chain(&*learnt).any(|known| (&known.host, known.port) == (&url.host, url.port)) {
                learnt.push(url);
            }
        }
        let excess = learnt.len().saturating_sub(URLS_MAX);
        learnt.drain(..excess);
    }

    fn port(&self) -> Port {
        Port::Gateway(self.name.clone())
    }
}

/// The lines of the start.
pub(super) fn announce(settings: &Settings, overview: &Overview) {
    let Some((gateway, port)) = settings.options.gateway.as_ref().zip(overview.gateway_port) else { return };
    let (name, url) = (&gateway.name, overview.own.gateway.as_deref().unwrap_or_default());
    tracing::info!("Gateway name is {name}");
    tracing::info!("Listening for gateways connections on {}", host_and_port(gateway.link.host(), port));
    match gateway.link.advertise {
        Some(_) => tracing::info!("Advertise address for gateway {name:?} is set to {url}"),
        None => tracing::info!("Address for gateway {name:?} is {url}"),
    }
}
