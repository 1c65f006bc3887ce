//! `/routez`: the connections to the other servers of the cluster.

use serde::Serialize;

use super::connz::Lists;
use super::connz_params::Subs;
use crate::base::clock::{Moment, timestamp};
use crate::config::access::permissions::{SubjectRule, SubjectRules};
use crate::monitor::Facts;
use crate::monitor::go_json::is_default;
use crate::monitor::text::{elapsed, rtt};
use crate::shard::neighbours::handover::{Role, RouteAccounts, RouteSettings};
use crate::shard::snapshot::{ConnKind, Flow, NeighbourSnapshot, ShardSnapshot};

#[derive(Serialize)]
pub(crate) struct Routez<'a> {
    server_id: &'a str,
    server_name: &'a str,
    now: String,
    #[serde(skip_serializing_if = "is_default")]
    import: Rules,
    #[serde(skip_serializing_if = "is_default")]
    export: Rules,
    num_routes: usize,
    routes: Vec<Route<'a>>,
}

/// Permissions in one direction.
#[derive(Default, PartialEq, Serialize)]
pub(crate) struct Rules {
    #[serde(skip_serializing_if = "is_default")]
    allow: Vec<String>,
    #[serde(skip_serializing_if = "is_default")]
    deny: Vec<String>,
}

#[derive(Serialize)]
struct Route<'a> {
    rid: u64,
    remote_id: &'a str,
    remote_name: &'a str,
    did_solicit: bool,
    is_configured: bool,
    start: String,
    last_activity: String,
    uptime: String,
    idle: String,
    #[serde(skip_serializing_if = "is_default")]
    import: Rules,
    #[serde(skip_serializing_if = "is_default")]
    export: Rules,
    pending_size: u64,
    #[serde(flatten)]
    link: Link<'a>,
    /// The only one that it carries.
    #[serde(skip_serializing_if = "is_default")]
    account: &'a str,
}

/// What is said of routes and leafnodes alike.
#[derive(Serialize)]
pub(super) struct Link<'a> {
    ip: String,
    port: u16,
    rtt: String,
    #[serde(flatten)]
    flow: Flow,
    subscriptions: u64,
    #[serde(flatten)]
    lists: Lists<'a>,
    compression: &'static str,
}

impl<'a> Link<'a> {
    pub(super) fn new(NeighbourSnapshot { settings, interest, connection }: &'a NeighbourSnapshot, subs: Subs) -> Self {
        Self {
            ip: connection.ip(),
            port: connection.peer.port(),
            rtt: rtt(connection.rtt_ns),
            flow: connection.flow,
            subscriptions: connection.subscription_count,
            lists: Lists::new(interest.iter().flat_map(|account| &account.subscriptions), connection.cid, subs),
            compression: settings.compression,
        }
    }
}

impl From<&SubjectRules> for Rules {
    fn from(rules: &SubjectRules) -> Self {
        let text = |SubjectRule { subject, queue }: &SubjectRule| match queue {
            Some(queue) => format!("{subject} {queue}"),
            None => subject.clone(),
        };
        Self { allow: rules.allow.iter().flatten().map(text).collect(), deny: rules.deny.iter().map(text).collect() }
    }
}

/// The connections of one kind to other servers, oldest first.
pub(super) fn links(shards: &[ShardSnapshot], kind: ConnKind) -> Vec<&NeighbourSnapshot> {
    let mut links: Vec<_> =
        shards.iter().flat_map(|shard| &shard.neighbours).filter(|link| link.connection.kind == kind).collect();
    links.sort_unstable_by_key(|link| link.connection.cid);
    links
}

pub(crate) fn routez<'a>(facts: &'a Facts, shards: &'a [ShardSnapshot], subs: Subs, now: Moment) -> Routez<'a> {
    let routes: Vec<_> = links(shards, ConnKind::Route).into_iter().map(|link| route(link, subs, now)).collect();
    let permissions = facts.options.routing().map(|cluster| &cluster.permissions);
    Routez {
        server_id: &facts.server_id,
        server_name: &facts.server_name,
        now: timestamp(now.label),
        import: permissions.map(|may| Rules::from(&may.publish)).unwrap_or_default(),
        export: permissions.map(|may| Rules::from(&may.subscribe)).unwrap_or_default(),
        num_routes: routes.len(),
        routes,
    }
}

fn route(neighbour: &NeighbourSnapshot, subs: Subs, now: Moment) -> Route<'_> {
    let NeighbourSnapshot { settings, connection, .. } = neighbour;
    let announced = if let Role::Route(route) = &settings.role { Some(&route.announced) } else { None };
    Route {
        rid: connection.cid,
        remote_id: &settings.server_id,
        remote_name: &settings.server_name,
        did_solicit: settings.has_dialled,
        is_configured: settings.is_configured,
        start: timestamp(connection.start.label),
        last_activity: timestamp(connection.last_activity.label),
        uptime: elapsed(now, connection.start),
        idle: elapsed(now, connection.last_activity),
        import: announced.map(|may| Rules::from(&may.import)).unwrap_or_default(),
        export: announced.map(|may| Rules::from(&may.export)).unwrap_or_default(),
        pending_size: connection.pending_bytes,
        link: Link::new(neighbour, subs),
        account: match &settings.role {
            Role::Route(RouteSettings { accounts: RouteAccounts::Dedicated(name), .. }) => name,
            _ => "",
        },
    }
}
