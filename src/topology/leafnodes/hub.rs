//! The side that accepts leafnodes: it decides who they are, and watches over that while they stay.

use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::spawn_local;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::peer::{Flows, Joined, Peer};
use super::seats::{Occupant, Seat};
use super::{Connect, KIND, LOOP, Leafnodes, SAME_CLUSTER, TOO_OLD, own_cluster};
use crate::auth::{self, Check, Client, Decision, Grant, LoginVerdict, Refusal, Review, UserInfo};
use crate::base::clock::Moment;
use crate::base::subject::overlaps;
use crate::config::access::authorization::ConnectionType;
use crate::config::access::permissions::{SubjectRule, SubjectRules};
use crate::config::compression::{Compression, Mode};
use crate::config::host_and_port;
use crate::config::leafnodes::Version;
use crate::io::net::admission::{ConnectionLimit, Permit};
use crate::io::net::upgrades::Upgraded;
use crate::shard::neighbours::handover::Event;
use crate::shard::snapshot::{ConnKind, ConnSnapshot};
use crate::shard::system::TUNNEL_PREFIX;
use crate::topology::documents::{Info, Rules};
use crate::topology::extension::{Crossing, JetStreamId, Terms};
use crate::topology::greeting::{Failure, Greeting, HANDSHAKE_TIME, after};
use crate::topology::listen::{Accepted, HANDSHAKES_MAX, Listener, advertised, reachable};
use crate::topology::node::Node;
use crate::topology::overview::Overview;
use crate::topology::overview::distinct;
use crate::topology::settings::Settings;
use crate::topology::transport::Connection;
use crate::wire::connect;
use crate::wire::errors::{CloseReason, Lapse};
use crate::wire::tls::HandshakeFirst;

/// Whether a user's time is over is looked at this often at least, since the clock can be set.
const EXPIRY_LOOK: Duration = Duration::from_secs(3600);

/// Where leafnodes come in.
#[derive(Debug)]
pub(in crate::topology) struct Entrances {
    pub(in crate::topology) listener: Listener,
    /// For the listener for WebSocket, which closes a leafnode that finds no room here.
    pub(in crate::topology) upgrades: mpsc::Sender<Upgraded>,
    upgraded: mpsc::Receiver<Upgraded>,
}

#[derive(Clone)]
struct Hub {
    leafnodes: Leafnodes,
    port: u16,
    /// `host:port`, as leafnodes reach this server.
    address: Rc<str>,
}

/// How a leafnode has come.
#[derive(Clone, Copy)]
struct Entrance {
    kind: ConnectionType,
    /// WebSocket compresses, so S2 does not.
    deflates: bool,
}

/// A leafnode that has been let in.
struct Guest {
    seat: Seat,
    grant: Grant,
    kind: ConnectionType,
    version: Option<Version>,
    /// The setting that it was offered.
    compression: Compression,
    /// The name of the account on its side.
    remote_account: String,
    /// What it knows of this server.
    told: Info,
    /// Since before its login.
    reloads: watch::Receiver<Arc<Settings>>,
    changes: watch::Receiver<Overview>,
}

impl Entrances {
    pub(in crate::topology) fn new(listener: Listener) -> Self {
        let (upgrades, upgraded) = mpsc::channel(HANDSHAKES_MAX);
        Self { listener, upgrades, upgraded }
    }
}

pub(super) fn spawn(leafnodes: Leafnodes, entrances: Entrances) {
    let Entrances { listener, upgraded, .. } = entrances;
    let (link, port) = (&leafnodes.node.settings().options.leafnodes.link, listener.port());
    tracing::info!("Listening for leafnode connections on {}", host_and_port(link.host(), port));
    let address = reachable(link.advertise.as_deref(), link.host(), port).swap_remove(0).into();
    let hub = Hub { leafnodes, port, address };
    spawn_local(hub.clone().accept_websockets(upgraded));
    spawn_local(listener.serve(KIND.name, move |Accepted { stream, pending, .. }| {
        let entrance = Entrance { kind: ConnectionType::Leafnode, deflates: false };
        hub.clone().serve(Connection::new(stream), entrance, pending)
    }));
}

impl Hub {
    fn node(&self) -> &Rc<Node> {
        &self.leafnodes.node
    }

    async fn accept_websockets(self, mut upgraded: mpsc::Receiver<Upgraded>) {
        let limit = ConnectionLimit::new(KIND.name, HANDSHAKES_MAX);
        while let Some(mut websocket) = upgraded.recv().await {
            let pending = limit.admit(websocket.peer.ip()).await;
            let entrance = Entrance { kind: ConnectionType::LeafnodeWs, deflates: websocket.deflates };
            let tls = websocket.tls.take().map(Arc::from);
            let link = websocket.into_link(self.node().settings().options.max_pending);
            spawn_local(self.clone().serve(Connection::over(link, tls), entrance, pending));
        }
    }

    /// One connection, from its first byte to its end.
    async fn serve(self, connection: io::Result<Connection>, entrance: Entrance, pending: Permit) {
        let mut greeting = match connection {
            Ok(connection) => Greeting::over(self.node(), KIND, connection),
            Err(error) => return tracing::debug!("Error accepting a leafnode connection: {error}"),
        };
        tracing::info!("{greeting} - Leafnode connection created");
        // Boxed, so that the task does not keep the room for it.
        let handshake = Box::pin(async {
            match self.admit(&mut greeting, entrance).await {
                Ok((peer, guest)) => Some((peer.join(self.node(), greeting), guest)),
                Err(failure) => {
                    greeting.fail(failure).await;
                    None
                }
            }
        });
        if let Some((joined, guest)) = pending.run(handshake).await.flatten() {
            self.attend(joined, guest).await;
        }
    }

    /// What all leafnodes are told of this server.
    fn info(&self) -> Info {
        let (settings, overview) = (self.node().settings(), self.node().overview());
        let link = &settings.options.leafnodes.link;
        let (host, port) = advertised(link.advertise.as_deref(), link.host(), self.port);
        let (ip, others) = (self.address.to_string(), overview.of_all(|urls| urls.leafnode.as_slice()));
        Info {
            host,
            port,
            auth_required: true,
            tls_required: link.tls.is_some(),
            tls_verify: link.tls.as_ref().is_some_and(|tls| tls.verify),
            cluster: own_cluster(self.node()),
            leafnode_urls: distinct([&ip].into_iter().chain(&others)),
            ws_connect_urls: overview.of_all(|urls| &urls.websocket),
            ip,
            info_on_connect: true,
            takes_request_ids: true,
            ..Info::of(&settings)
        }
    }

    async fn admit(&self, greeting: &mut Greeting, entrance: Entrance) -> Result<(Peer, Guest), Failure> {
        let Entrance { kind, deflates } = entrance;
        let (reloads, changes, settings, told) =
            (self.node().reloads(), self.node().changes(), self.node().settings(), self.info());
        let options = &settings.options.leafnodes;
        let offer = if deflates { &Compression::new(Mode::Off) } else { &options.compression };
        let nonce = auth::verify::nonce().ok_or_else(Failure::unauthorized)?;
        let first = Info { client_id: greeting.id, nonce, compression: offer.mode.name().to_owned(), ..told.clone() };
        greet(greeting, &first, kind, &settings).await?;
        greeting.deadline = Instant::now() + options.link.auth_timeout() + HANDSHAKE_TIME;
        let connect = timeout(options.link.auth_timeout(), read_connect(greeting, &first, offer)).await;
        let (connect, compression) = connect.map_err(|_| CloseReason::AuthenticationTimeout)??;
        check_kind(&connect)?;
        let login = timeout_at(greeting.deadline, self.log_in(greeting, &connect, kind, &first.nonce)).await;
        let grant = login.map_err(|_| CloseReason::AuthenticationTimeout)??;
        check_server(&connect, &told.cluster, options.min_version)?;
        let version = Version::parse(&connect.version);

        let access = self.node().settings().access.clone();
        if !access.pins_allow(kind, greeting.connection.tls().map(AsRef::as_ref)) {
            return Err(Failure::of_tls("TLS leafnode handshake error: certificate not pinned"));
        }
        let seat = self.leafnodes.seats.take(&access, grant.account, occupant(&connect, greeting.id)).await?;
        let remote_account = connect.remote_account.clone();
        let (mut peer, account) = (peer(connect, &grant, compression), access.account(grant.account));
        let told = Info { extension: self.set_terms(&mut peer, &remote_account), ..told };
        let answer = Info {
            client_id: greeting.id,
            connect_info: true,
            remote_account: account.name.to_string(),
            acc_is_sys: account.is_system,
            // As the leafnode sees them.
            import: Rules::of(&peer.permitted.exports),
            export: Rules::of(&peer.permitted.imports),
            ..told.clone()
        };
        greeting.say(&answer.line()).await?;
        let compression = options.compression.clone();
        Ok((peer, Guest { seat, grant, kind, version, compression, remote_account, told, reloads, changes }))
    }

    /// Decides what crosses to a leafnode that may extend this JetStream, and returns what it is told of that.
    fn set_terms(&self, peer: &mut Peer, remote_account: &str) -> Option<Terms> {
        if !peer.may_extend {
            return None;
        }
        let (settings, overview, jetstream) =
            (self.node().settings(), self.node().overview(), JetStreamId::of(self.node()));
        let account = settings.access.accounts().get(peer.account)?;
        // Streams go by the name of their account, so with two names a request would be carried out for each.
        let is_same_account = account.is_system || *account.name == *remote_account;
        let requests = is_same_account && overview.edges.contains(&peer.server_id);
        let is_permitted = [&peer.permitted.imports, &peer.permitted.exports].into_iter().all(allows_tunnels);
        let tunnels = account.is_system && is_permitted && jetstream.is_some();
        peer.crossing = Crossing { tunnels, requests, is_indirect: overview.roster.extends_hub, has_bridge: false };
        let lacks_servers =
            settings.options.routing().is_some() && (overview.awaits_routes || !overview.has_had_members);
        let has_had_jetstream = !overview.clustered_domains.is_empty();
        Some(Terms {
            is_undecided: jetstream.is_none() && (lacks_servers || has_had_jetstream),
            jetstream,
            crossing: peer.crossing,
        })
    }

    async fn log_in(
        &self,
        greeting: &Greeting,
        said: &Connect,
        kind: ConnectionType,
        nonce: &str,
    ) -> Result<Grant, Failure> {
        let [user, pass, auth_token, nkey, jwt, sig, proxy_sig] =
            [&said.user, &said.pass, &said.auth_token, &said.nkey, &said.jwt, &said.sig, &said.proxy_sig]
                .map(|text| text.clone().filter(|text| !text.is_empty()));
        let (name, version) = (said.name.clone(), said.version.clone());
        let mut connect =
            connect::Connect { user, pass, auth_token, nkey, jwt, sig, proxy_sig, name, version, ..Default::default() };
        let (tls, ip) = (greeting.connection.tls().map(|tls| &**tls), greeting.connection.peer().ip());
        let leafnode = Client { id: greeting.id, kind, nonce, tls, ip };
        let decision = loop {
            let access = self.node().settings().access.clone();
            let decision = match access.check_leafnode(&connect, &leafnode) {
                LoginVerdict::Granted(grant) => Ok(grant),
                LoginVerdict::Denied => Err(Refusal::ByTable),
                LoginVerdict::Undecided(check) => self.decide(check).await,
            };
            let in_force = self.node().settings().access.clone();
            if let Some(decision) = in_force.confirm(decision, access.version(), kind) {
                break decision.map(|grant| in_force.confined(grant));
            }
        };
        decision.map_err(|refusal| {
            let (_, end, _) = refusal.outcome();
            // A token comes as the name of the user, too.
            connect.user.take_if(|_| connect.auth_token.is_some());
            let claim = connect.claim().map(|claim| format!(" - {claim}")).unwrap_or_default();
            let conn = ConnSnapshot {
                authorized_user: connect.claim().map(|claim| claim.shown().to_owned()),
                name: connect.name,
                version: connect.version,
                ..ConnSnapshot::new(greeting.id, ConnKind::Leafnode, greeting.connection.peer(), Moment::now())
            };
            self.node().advise_refusal(conn, refusal);
            Failure::logged(end.monitor_text(), format!("authentication error{claim}"))
                .telling("Authorization Violation")
        })
    }

    async fn decide(&self, check: Check) -> Decision {
        let (sender, decision) = oneshot::channel();
        self.node().compute(|| check.decide(|decision| _ = sender.send(decision))).await;
        decision.await.unwrap_or(Err(Refusal::ByTable))
    }

    /// Keeps a leafnode informed, until it goes or has to.
    async fn attend(&self, mut joined: Joined, mut guest: Guest) {
        let reason = loop {
            let expires = guest.grant.basis.token_user().and_then(|user| user.expires);
            let Ok(left) = expires.map(|at| at.duration_since(SystemTime::now())).transpose() else {
                break CloseReason::Lapsed(Lapse::User);
            };
            tokio::select! {
                event = joined.events.recv() => match event {
                    Some(Event::Error(text)) if text.contains(LOOP) => break CloseReason::LoopDetected,
                    Some(_) => {}
                    None => return,
                },
                () = guest.seat.claimed() => {
                    tracing::warn!("{} - Replacing connection from same server", joined.label);
                    break CloseReason::DuplicateLeafnode;
                }
                Ok(()) = guest.reloads.changed() => match guest.review(&joined, &self.node().settings()) {
                    Ok(()) => joined.renew(),
                    Err(reason) => break reason,
                },
                Ok(()) = guest.changes.changed() => {
                    let extension = self.set_terms(&mut joined.peer, &guest.remote_account);
                    let before = std::mem::replace(&mut guest.told, Info { extension, ..self.info() });
                    if guest.told.extension != before.extension && guest.told.extension.is_some() {
                        joined.renew();
                    }
                    if guest.told != before {
                        joined.say(guest.told.line());
                    }
                }
                () = sleep(left.unwrap_or_default().min(EXPIRY_LOOK)), if left.is_some() => {}
            }
        };
        if reason == CloseReason::MaximumAccountConnections {
            // The others of the account are reviewed meanwhile, and must not count this one.
            drop(guest);
        }
        joined.close(reason).await;
    }
}

impl Guest {
    /// Whether it may stay under other settings.
    fn review(&mut self, Joined { peer, tls, .. }: &Joined, settings: &Settings) -> Result<(), CloseReason> {
        self.grant = match settings.access.review_leafnode(&self.grant, self.kind, tls.as_deref()) {
            Review::Stays(grant) => grant,
            Review::Denied | Review::Gone => return Err(CloseReason::AuthorizationViolation),
            Review::ByProxy(fault) => return Err(CloseReason::Proxy(fault)),
            Review::Lapsed(lapse) => return Err(CloseReason::Lapsed(lapse)),
        };
        let options = &settings.options;
        let lacks_tls = self.kind == ConnectionType::Leafnode && options.leafnodes.link.tls.is_some() && tls.is_none();
        if lacks_tls || !settings.access.pins_allow(self.kind, tls.as_deref()) {
            return Err(CloseReason::TlsHandshakeFailure);
        }
        self.seat.review(&settings.access)?;
        // Both take a new handshake: nats-server does not tell the interest that it has held back so far.
        let is_as_agreed =
            permitted(&self.grant) == peer.permitted && options.leafnodes.compression == self.compression;
        // That handshake also tells a leafnode that it is too old.
        if is_as_agreed && self.version >= options.leafnodes.min_version {
            Ok(())
        } else {
            Err(CloseReason::ClientClosed)
        }
    }
}

/// Says the first INFO and makes the TLS handshake, in the order that is configured.
async fn greet(greeting: &mut Greeting, info: &Info, kind: ConnectionType, settings: &Settings) -> Result<(), Failure> {
    let tls = settings.options.leafnodes.link.tls.as_ref().zip(settings.certificates.leafnodes.as_ref());
    let Some((options, context)) = tls.filter(|_| kind == ConnectionType::Leafnode) else {
        return greeting.say(&info.line()).await;
    };
    let is_first = match options.handshake_first {
        HandshakeFirst::No => false,
        HandshakeFirst::Yes => true,
        HandshakeFirst::Within(time) => greeting.connection.speaks_within(time).await,
    };
    if !is_first {
        greeting.say(&info.line()).await?;
    }
    let outcome = greeting.connection.accept_tls(context).await;
    greeting.secured(outcome).map_err(Failure::of_tls)?;
    if is_first { greeting.say(&info.line()).await } else { Ok(()) }
}

/// Gives CONNECT, and the mode of compression that was agreed on before it.
async fn read_connect(
    greeting: &mut Greeting,
    first: &Info,
    offer: &Compression,
) -> Result<(Connect, &'static str), Failure> {
    let (mut line, mut agreed) = (greeting.read_line().await?, None);
    if let Some(document) = after(&line, "INFO") {
        let info: Info =
            serde_json::from_slice(document).map_err(|_| Failure::violation("invalid INFO of a leafnode"))?;
        let agreement = offer.agree(&info.compression, greeting.elapsed()).map_err(Failure::violation)?;
        if agreement.compresses() {
            greeting.connection.compress(&agreement);
            greeting.say(&Info { compression: agreement.announced().to_owned(), ..first.clone() }.line()).await?;
        }
        (line, agreed) = (greeting.read_line().await?, Some(agreement.name()));
    }
    let document = after(&line, "CONNECT").ok_or_else(Failure::unauthorized)?;
    // The parser's message could quote a password.
    let connect: Connect =
        serde_json::from_slice(document).map_err(|_| Failure::violation("invalid CONNECT of a leafnode"))?;
    let plain = if connect.compress_mode.is_empty() { Mode::NotSupported } else { Mode::Off };
    Ok((connect, agreed.unwrap_or(plain.name())))
}

/// Refuses whoever is no leafnode.
fn check_kind(connect: &Connect) -> Result<(), Failure> {
    if !connect.lang.is_empty() {
        return Err(Failure::told("Incorrect Port", "attempted to connect to leaf node port"));
    }
    if !connect.gateway.is_empty() {
        let text = format!("Rejecting connection from gateway {:?} on the leafnode port", connect.gateway);
        return Err(Failure::told("Wrong Gateway", text));
    }
    Ok(())
}

/// Refuses a server that cannot be a leafnode of this one.
fn check_server(connect: &Connect, own_cluster: &str, min_version: Option<Version>) -> Result<(), Failure> {
    if connect.cluster.contains(|c: char| c == ' ' || c.is_control()) {
        return Err(Failure::violation("cluster name cannot contain spaces"));
    }
    if !own_cluster.is_empty() && connect.cluster == own_cluster {
        return Err(Failure::told("Cluster Names Identical", SAME_CLUSTER));
    }
    match min_version {
        Some(min) if Version::parse(&connect.version) < Some(min) => {
            Err(Failure::told("Minimum Version Required", format!("{TOO_OLD} \"{min}\"")))
        }
        _ => Ok(()),
    }
}

fn occupant(connect: &Connect, id: u64) -> Occupant {
    let [name, cluster, account] = [&connect.name, &connect.cluster, &connect.remote_account].map(String::clone);
    if name.is_empty() || account.is_empty() {
        Occupant::Connection(id)
    } else {
        Occupant::Leafnode { name, cluster, account }
    }
}

fn peer(connect: Connect, grant: &Grant, compression: &'static str) -> Peer {
    let name = grant.proven_user().or_else(|| grant.basis.claim().map(connect::Claim::shown));
    let mut user = UserInfo::new(name, grant.basis.token_user().map(AsRef::as_ref));
    user.proxy.clone_from(&grant.basis.proxy);
    Peer {
        server_id: connect.server_id,
        server_name: connect.name,
        version: connect.version,
        cluster: connect.cluster,
        domain: connect.domain,
        hub_domain: String::new(),
        headers: connect.headers,
        protocol: connect.protocol,
        compression,
        has_dialled: false,
        is_spoke: connect.is_hub,
        is_isolated: connect.isolate,
        account: grant.account,
        user: Arc::new(user),
        limits: grant.basis.limits(),
        permitted: permitted(grant),
        denied: Flows { imports: Vec::new(), exports: connect.deny_pub },
        may_extend: connect.may_extend,
        takes_request_ids: connect.takes_request_ids,
        crossing: Crossing::default(),
    }
}

fn allows_tunnels(rules: &SubjectRules) -> bool {
    let all = format!("{TUNNEL_PREFIX}*");
    let has = |list: &[SubjectRule]| {
        list.iter().any(|it| it.queue.is_none() && overlaps(it.subject.as_bytes(), all.as_bytes()))
    };
    rules.allow.as_deref().is_none_or(has) && !has(&rules.deny)
}

/// What the user may publish comes in, and what it may subscribe to goes out.
fn permitted(grant: &Grant) -> Flows<SubjectRules> {
    let [imports, exports] = grant.permissions.as_ref().map(|permissions| permissions.listed()).unwrap_or_default();
    Flows { imports, exports }
}
