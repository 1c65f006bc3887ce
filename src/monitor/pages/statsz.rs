//! The statistics that a server publishes in the system account: a short form of `/varz`, with its links.

use serde::Serialize;

use super::accstatz::Amount;
use super::jsz::Overview;
use super::routez::links;
use super::varz::{Surroundings, client_flow, processors, total};
use crate::base::clock::timestamp;
use crate::monitor::Facts;
use crate::monitor::go_json::is_default;
use crate::shard::neighbours::handover::Role;
use crate::shard::snapshot::{ConnKind, NeighbourSnapshot, PerKind, ShardSnapshot};

#[derive(Serialize)]
pub(crate) struct Statsz {
    start: String,
    mem: u64,
    cores: usize,
    cpu: f64,
    connections: u64,
    total_connections: u64,
    active_accounts: usize,
    subscriptions: u64,
    sent: Amount,
    sent_to_clients: Amount,
    received: Amount,
    received_from_clients: Amount,
    slow_consumers: u64,
    #[serde(skip_serializing_if = "is_default")]
    slow_consumer_stats: PerKind,
    #[serde(skip_serializing_if = "is_default")]
    stale_connections: u64,
    #[serde(skip_serializing_if = "is_default")]
    stale_connection_stats: PerKind,
    #[serde(skip_serializing_if = "is_default")]
    stalled_clients: u64,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    routes: Vec<Route>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    gateways: Vec<Gateway>,
    active_servers: usize,
    #[serde(skip_serializing_if = "Option::is_none")]
    jetstream: Option<Overview>,
    gomaxprocs: usize,
}

#[derive(Serialize)]
struct Route {
    rid: u64,
    name: String,
    sent: Amount,
    received: Amount,
    pending: u64,
}

#[derive(Serialize)]
struct Gateway {
    gwid: u64,
    name: String,
    sent: Amount,
    received: Amount,
    inbound_connections: usize,
}

pub(crate) fn statsz(facts: &Facts, shards: &[ShardSnapshot], around: &Surroundings, active_servers: usize) -> Statsz {
    let (sum, of_clients, gateways) = (total(shards), client_flow(shards), links(shards, ConnKind::Gateway));
    Statsz {
        start: timestamp(facts.start.label),
        mem: around.memory,
        cores: processors(),
        cpu: around.processor_percent,
        connections: sum.connections,
        total_connections: facts.total_connections,
        active_accounts: facts.access.accounts().values().filter(|account| account.clients() > 0).count(),
        subscriptions: sum.subscriptions,
        sent: Amount::sent(sum.flow()),
        sent_to_clients: Amount::sent(of_clients),
        received: Amount::received(sum.flow()),
        received_from_clients: Amount::received(of_clients),
        slow_consumers: sum.slow_consumers,
        slow_consumer_stats: shards.iter().flat_map(|shard| [shard.closed.slow, shard.closed.retried]).sum(),
        stale_connections: sum.stale_connections,
        stale_connection_stats: shards.iter().map(|shard| shard.closed.stale).sum(),
        stalled_clients: sum.stalled_clients,
        routes: links(shards, ConnKind::Route).into_iter().map(route).collect(),
        gateways: gateways.iter().filter_map(|link| gateway(link, &gateways)).collect(),
        active_servers,
        jetstream: facts.options.jetstream.as_ref().map(|_| Overview::new(facts, shards).without_directory()),
        gomaxprocs: facts.options.cores.len(),
    }
}

fn route(NeighbourSnapshot { settings, connection, .. }: &NeighbourSnapshot) -> Route {
    Route {
        rid: connection.cid,
        name: settings.server_name.clone(),
        sent: Amount::sent(connection.flow),
        received: Amount::received(connection.flow),
        pending: connection.pending_bytes,
    }
}

/// The cluster that an outbound connection leads to, with what comes from there over any of `all`.
fn gateway(link: &NeighbourSnapshot, all: &[&NeighbourSnapshot]) -> Option<Gateway> {
    let Role::OutboundGateway { cluster: name, .. } = &link.settings.role else { return None };
    let inbound =
        all.iter().filter(|link| matches!(&link.settings.role, Role::InboundGateway { cluster } if cluster == name));
    Some(Gateway {
        gwid: link.connection.cid,
        name: name.clone(),
        sent: Amount::sent(link.connection.flow),
        received: Amount::received(inbound.clone().map(|link| link.connection.flow).sum()),
        inbound_connections: inbound.count(),
    })
}
