//! Routes: the connections between the servers of a cluster, each to each.
//!
//! Two servers have a route for each [`Slot`]. The `handshake` decides which slot a connection takes, `members` keeps
//! who is connected by which, and a `dialler` for each address fills those that are empty. Whatever changes, be it by a
//! reload, an INFO or a connection that ends, [`Routes::reconcile`] works out what follows and tells the differences.

mod dialler;
mod gossip;
mod handshake;
mod members;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;

use tokio::sync::Notify;
use tokio::task::spawn_local;

use super::documents::{Info, Replication, Rules, StreamingRole};
use super::gateways::Gateways;
use super::greeting::Kind;
use super::links::Links;
use super::listen::{Listener, advertised};
use super::login;
use super::node::Node;
use super::overview::Overview;
use super::settings::Settings;
use crate::config::cluster::ClusterOptions;
use crate::config::host_and_port;
use dialler::Dialler;
use members::Member;

const ROUTE: Kind = Kind { id: "rid", title: "Router", name: "route" };

/// The routes of this server.
pub(super) struct Routes {
    node: Rc<Node>,
    links: Rc<Links>,
    gateways: Option<Rc<Gateways>>,
    in_force: RefCell<Rc<InForce>>,
    /// The other servers by id.
    members: RefCell<BTreeMap<String, Member>>,
    /// Accounts with routes of their own: the configured ones, and those that a reload of another server has added.
    dedicated: RefCell<BTreeSet<String>>,
    /// Slots of servers that were dialled and have not yet answered.
    claims: RefCell<BTreeSet<(String, Slot)>>,
    /// By `host:port`.
    diallers: RefCell<BTreeMap<String, Rc<Dialler>>>,
    /// The configured addresses that have led to a member, or to this server itself, since the start or since JetStream
    /// was switched on.
    answered: RefCell<BTreeSet<String>>,
    /// Servers that dial this one have had the time to do so since the start.
    has_listened: Cell<bool>,
    /// Members or claims have changed.
    changed: Notify,
}

/// The settings that routes follow. A handshake keeps those that it began with.
struct InForce {
    settings: Arc<Settings>,
    cluster: ClusterOptions,
}

/// The place of one route among those between two servers.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Slot {
    /// The only one, where either server has no pool.
    Single,
    /// A member of the pool, which has the larger of the two sizes.
    Pool(u32),
    /// That of one account.
    Account(String),
}

impl Routes {
    /// Accepts and dials routes, and follows settings and overview, as long as the thread runs.
    pub(super) async fn run(
        node: Rc<Node>,
        links: Rc<Links>,
        listener: Option<Listener>,
        gateways: Option<Rc<Gateways>>,
    ) {
        let (mut reloads, mut changes) = (node.reloads(), node.changes());
        let in_force = InForce::of(node.settings());
        let routes = Rc::new(Self {
            node,
            links,
            gateways,
            dedicated: RefCell::new(in_force.dedicated()),
            in_force: RefCell::new(in_force),
            members: RefCell::default(),
            claims: RefCell::default(),
            diallers: RefCell::default(),
            answered: RefCell::default(),
            has_listened: Cell::new(false),
            changed: Notify::new(),
        });
        if let Some(listener) = listener {
            let routes = routes.clone();
            spawn_local(listener.serve(ROUTE.name, move |accepted| routes.clone().accept(accepted)));
        }
        spawn_local(routes.clone().await_diallers());
        routes.reload();
        loop {
            tokio::select! {
                Ok(()) = reloads.changed() => routes.reload(),
                Ok(()) = changes.changed() => routes.reconcile(),
                else => return,
            }
        }
    }

    fn in_force(&self) -> Rc<InForce> {
        self.in_force.borrow().clone()
    }

    fn reload(self: &Rc<Self>) {
        let new = InForce::of(self.node.settings());
        let old = self.in_force.replace(new.clone());
        self.node.update(|overview| overview.follow(&new.settings));
        if new.dedicated() != old.dedicated() {
            self.dedicate(new.dedicated());
        }
        let has_jetstream = new.settings.info.jetstream;
        if has_jetstream != old.settings.info.jetstream {
            self.follow_switch(&new);
        }
        self.dial_configured();
        self.reconcile();
        self.node.update(|overview| overview.has_jetstream = has_jetstream);
    }

    /// Waits until members and claims are so.
    async fn until(&self, is_so: impl Fn() -> bool) {
        while !is_so() {
            self.changed.notified().await;
        }
    }

    /// What this server says of itself on routes.
    fn info(&self, in_force: &InForce) -> Info {
        let InForce { settings, cluster } = in_force;
        let (link, mut overview) = (&cluster.link, self.node.overview());
        let (host, port) = advertised(link.advertise.as_deref(), link.host(), overview.route_port.unwrap_or(0));
        if overview.is_lame_duck {
            (overview.own.clients, overview.own.websocket) = Default::default();
        }
        Info {
            ip: link.advertise.as_ref().map(|_| url(&host, port)).unwrap_or_default(),
            host,
            port,
            cluster: overview.cluster_name.unwrap_or_default(),
            cluster_dynamic: overview.is_name_dynamic,
            connect_urls: overview.own.clients,
            ws_connect_urls: overview.own.websocket,
            gateway_url: overview.own.gateway.unwrap_or_default(),
            leafnode_urls: Vec::from_iter(overview.own.leafnode),
            compression: cluster.compression.mode.name().to_owned(),
            import: Rules::of(&cluster.permissions.publish),
            export: Rules::of(&cluster.permissions.subscribe),
            replication: Replication::of(settings, overview.meta_group),
            streaming: StreamingRole::of(settings),
            clustered_domains: overview.clustered_domains.into_iter().filter(|_| !settings.info.jetstream).collect(),
            has_purposes: true,
            awaits_accounts: true,
            follows_switches: true,
            lnoc: true,
            lnocu: true,
            route_pool_size: cluster.pool_size.map_or(0, i64::from),
            ..login::info(settings, link)
        }
    }

    /// Whether a server that calls its cluster so is of this one. A generated name gives way to a configured one, and to
    /// a generated one that sorts after it: the other server's there, or this server's here.
    fn settle_name(&self, name: &str, is_dynamic: bool) -> bool {
        let Overview { cluster_name, is_name_dynamic, .. } = self.node.overview();
        let own = cluster_name.unwrap_or_default();
        let is_name = !name.is_empty() && !name.contains(|c: char| c == ' ' || c.is_control());
        if is_name && is_name_dynamic && (!is_dynamic || own.as_str() < name) {
            tracing::info!("Cluster name updated to {name}");
            let adopted = (Some(name.to_owned()), is_dynamic);
            self.node.update(|overview| (overview.cluster_name, overview.is_name_dynamic) = adopted);
            return true;
        }
        name == own || is_dynamic
    }
}

impl InForce {
    fn of(settings: Arc<Settings>) -> Rc<Self> {
        Rc::new(Self { cluster: settings.options.cluster.clone().unwrap_or_default(), settings })
    }

    fn dedicated(&self) -> BTreeSet<String> {
        self.cluster.dedicated(&self.settings.options.access)
    }

    /// Size of the pool with a server that has said this; `None` if there is a single route.
    fn pool_with(&self, theirs: &Info) -> Option<u32> {
        let theirs = u32::try_from(theirs.route_pool_size).ok().filter(|size| *size > 0)?;
        Some(self.cluster.pool_size?.max(theirs))
    }
}

/// The lines of the start.
pub(super) fn announce(settings: &Settings, overview: &Overview) {
    let Some((cluster, name)) = settings.options.routing().zip(overview.cluster_name.as_ref()) else { return };
    tracing::info!("Cluster name is {name}");
    if overview.is_name_dynamic {
        tracing::warn!("Cluster name was dynamically generated, consider setting one");
    }
    if let Some(port) = overview.route_port {
        tracing::info!("Listening for route connections on {}", host_and_port(cluster.link.host(), port));
    }
}

/// The `ip` of INFO.
fn url(host: &str, port: u16) -> String {
    format!("nats-route://{}/", host_and_port(host, port))
}
