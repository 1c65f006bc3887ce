//! The members of `/varz` with the settings for other servers. Each is an object without members where there are none.

use serde::Serialize;

use super::varz_ocsp::verifies_peers;
use crate::config::links::{LinkOptions, ServerUrl, write_policy};
use crate::monitor::Facts;
use crate::monitor::go_json::is_default;
use crate::wire::tls::TlsOptions;

#[derive(Default, Serialize)]
pub(super) struct Cluster<'a> {
    #[serde(skip_serializing_if = "is_default")]
    name: &'a str,
    #[serde(skip_serializing_if = "is_default")]
    addr: &'a str,
    #[serde(skip_serializing_if = "is_default")]
    cluster_port: Option<u16>,
    #[serde(flatten)]
    listener: Option<Listener>,
    #[serde(skip_serializing_if = "is_default")]
    urls: Vec<String>,
    /// -1 is a single connection.
    #[serde(skip_serializing_if = "is_default")]
    pool_size: i64,
}

#[derive(Default, Serialize)]
pub(super) struct Gateway<'a> {
    #[serde(skip_serializing_if = "is_default")]
    name: &'a str,
    #[serde(flatten)]
    address: Option<Address<'a>>,
    #[serde(flatten)]
    listener: Option<Listener>,
    #[serde(skip_serializing_if = "is_default")]
    advertise: Option<&'a str>,
    #[serde(skip_serializing_if = "is_default")]
    connect_retries: u32,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    gateways: Vec<RemoteGateway<'a>>,
    #[serde(skip_serializing_if = "is_default")]
    reject_unknown: bool,
}

#[derive(Serialize)]
struct RemoteGateway<'a> {
    name: &'a str,
    #[serde(skip_serializing_if = "is_default")]
    tls_timeout: Option<f64>,
    #[serde(skip_serializing_if = "is_default")]
    urls: Vec<String>,
}

#[derive(Default, Serialize)]
pub(super) struct Leaf<'a> {
    #[serde(flatten)]
    address: Option<Address<'a>>,
    #[serde(flatten)]
    listener: Option<Listener>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    remotes: Vec<Hub<'a>>,
    #[serde(skip_serializing_if = "is_default")]
    tls_ocsp_peer_verify: bool,
}

#[derive(Serialize)]
struct Hub<'a> {
    local_account: &'a str,
    #[serde(skip_serializing_if = "is_default")]
    tls_timeout: Option<f64>,
    urls: Vec<String>,
    #[serde(skip_serializing_if = "is_default")]
    deny: Denied<'a>,
    #[serde(skip_serializing_if = "is_default")]
    tls_ocsp_peer_verify: bool,
}

#[derive(Default, PartialEq, Serialize)]
struct Denied<'a> {
    #[serde(skip_serializing_if = "is_default")]
    exports: &'a [String],
    #[serde(skip_serializing_if = "is_default")]
    imports: &'a [String],
}

#[derive(Serialize)]
struct Address<'a> {
    host: &'a str,
    port: u16,
}

#[derive(Serialize)]
struct Listener {
    auth_timeout: f64,
    tls_timeout: f64,
    #[serde(skip_serializing_if = "is_default")]
    tls_required: bool,
    #[serde(skip_serializing_if = "is_default")]
    tls_verify: bool,
    #[serde(skip_serializing_if = "is_default")]
    write_deadline: Option<u128>,
    #[serde(skip_serializing_if = "is_default")]
    write_timeout: Option<&'static str>,
}

impl From<&LinkOptions> for Listener {
    fn from(link: &LinkOptions) -> Self {
        Self {
            auth_timeout: link.auth_timeout().as_secs_f64(),
            tls_timeout: tls_timeout(link.tls.as_ref()),
            tls_required: link.tls.is_some(),
            tls_verify: link.tls.is_some(),
            write_deadline: link.write_deadline.map(|time| time.as_nanos()),
            write_timeout: link.retries_writes.map(write_policy),
        }
    }
}

/// Seconds. Stated without TLS too, as the reference does.
pub(super) fn tls_timeout(tls: Option<&TlsOptions>) -> f64 {
    tls.map_or_else(|| TlsOptions::default().timeout(), TlsOptions::timeout).as_secs_f64()
}

pub(super) fn cluster(facts: &Facts) -> Cluster<'_> {
    let name = facts.cluster_name();
    let Some(cluster) = facts.options.routing() else { return Cluster { name, ..Cluster::default() } };
    Cluster {
        name,
        addr: cluster.link.host(),
        cluster_port: facts.overview.route_port,
        listener: Some(Listener::from(&cluster.link)),
        urls: cluster.routes.iter().map(ServerUrl::address).collect(),
        pool_size: cluster.pool_size.map_or(-1, i64::from),
    }
}

pub(super) fn gateway(facts: &Facts) -> Gateway<'_> {
    let Some(gateway) = &facts.options.gateway else { return Gateway::default() };
    let remotes = gateway.remotes.iter().map(|remote| RemoteGateway {
        name: &remote.name,
        tls_timeout: remote.tls.as_ref().map(|tls| tls.timeout().as_secs_f64()),
        urls: match facts.overview.gateways.get(&remote.name) {
            Some(known) => known.urls.clone(),
            None => remote.urls.iter().map(ServerUrl::address).collect(),
        },
    });
    Gateway {
        name: &gateway.name,
        address: facts.overview.gateway_port.map(|port| Address { host: gateway.link.host(), port }),
        listener: Some(Listener::from(&gateway.link)),
        advertise: gateway.link.advertise.as_deref(),
        connect_retries: gateway.link.connect_retries,
        gateways: remotes.collect(),
        reject_unknown: gateway.reject_unknown,
    }
}

pub(super) fn leaf(facts: &Facts) -> Leaf<'_> {
    let leafnodes = &facts.options.leafnodes;
    let remotes = leafnodes.remotes.iter().map(|remote| Hub {
        local_account: &remote.account,
        tls_timeout: remote.tls.as_ref().map(|tls| tls.timeout().as_secs_f64()),
        urls: remote.urls.iter().map(|url| url.server.address()).collect(),
        deny: Denied { exports: &remote.deny_exports, imports: &remote.deny_imports },
        tls_ocsp_peer_verify: verifies_peers(remote.tls.as_ref()),
    });
    let (link, port) = (&leafnodes.link, facts.overview.leafnode_port);
    let tls_verify = link.tls.as_ref().is_some_and(|tls| tls.verify);
    Leaf {
        address: port.map(|port| Address { host: link.host(), port }),
        listener: port.map(|_| Listener { tls_verify, ..Listener::from(link) }),
        remotes: remotes.collect(),
        tls_ocsp_peer_verify: verifies_peers(link.tls.as_ref()),
    }
}
