//! `/routez`: the other servers of the cluster.

use serde::Serialize;

use crate::clock::Moment;
use crate::monitor::text::{elapsed, rtt, timestamp};
use crate::monitor::{Facts, NeighbourSnapshot, ShardSnapshot};

#[derive(Serialize)]
pub(crate) struct Routez<'a> {
    server_id: &'a str,
    server_name: &'a str,
    now: String,
    num_routes: usize,
    routes: Vec<Route<'a>>,
}

#[derive(Serialize)]
struct Route<'a> {
    rid: u64,
    remote_id: &'a str,
    remote_name: &'a str,
    did_solicit: bool,
    is_configured: bool,
    ip: String,
    port: u16,
    start: String,
    last_activity: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    rtt: String,
    uptime: String,
    idle: String,
    pending_size: u64,
    in_msgs: u64,
    out_msgs: u64,
    in_bytes: u64,
    out_bytes: u64,
    subscriptions: u64,
    compression: &'static str,
}

pub(crate) fn routez<'a>(facts: &'a Facts, shards: &'a [ShardSnapshot], now: Moment) -> Routez<'a> {
    let mut routes: Vec<Route<'_>> = shards
        .iter()
        .flat_map(|shard| &shard.neighbours)
        .filter(|neighbour| matches!(neighbour.terms.role, crate::shard::neighbours::terms::Role::Route(_)))
        .map(|neighbour| route(neighbour, now))
        .collect();
    routes.sort_by_key(|route| route.rid);
    Routez {
        server_id: &facts.server_id,
        server_name: &facts.server_name,
        now: timestamp(now.label),
        num_routes: routes.len(),
        routes,
    }
}

fn route(neighbour: &NeighbourSnapshot, now: Moment) -> Route<'_> {
    let NeighbourSnapshot { terms, interest, connection } = neighbour;
    Route {
        rid: connection.cid,
        remote_id: &terms.server_id,
        remote_name: &terms.server_name,
        did_solicit: terms.has_dialled,
        is_configured: terms.is_configured,
        ip: connection.peer.ip().to_canonical().to_string(),
        port: connection.peer.port(),
        start: timestamp(connection.start.label),
        last_activity: timestamp(connection.last_activity.label),
        rtt: rtt(connection.rtt_ns),
        uptime: elapsed(now, connection.start),
        idle: elapsed(now, connection.last_activity),
        pending_size: connection.pending_bytes,
        in_msgs: connection.in_msgs,
        out_msgs: connection.out_msgs,
        in_bytes: connection.in_bytes,
        out_bytes: connection.out_bytes,
        subscriptions: interest.iter().map(|account| account.subscription_count).sum(),
        compression: terms.compression,
    }
}
