//! The `gateway` block: connections to other clusters.

use super::grammar::{Map, Value};
use super::keys::{Item, Key, KeyReader};
use super::links::{self, LinkOptions, ServerUrl};
use super::listeners::tls::{self, TlsPeers};
use crate::wire::tls::TlsOptions;

/// Port of other clusters where an address has none.
const DEFAULT_PORT: u16 = 7222;

/// How this server's cluster is connected to others.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct GatewayOptions {
    /// Name of this cluster.
    pub(crate) name: String,
    pub(crate) link: LinkOptions,
    /// This cluster may be among them, so that all can have the same list.
    pub(crate) remotes: Vec<RemoteOptions>,
    /// Only those are connected.
    pub(crate) reject_unknown: bool,
}

/// Another cluster.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct RemoteOptions {
    pub(crate) name: String,
    pub(crate) urls: Vec<ServerUrl>,
    /// For connections there, instead of the listener's.
    pub(crate) tls: Option<TlsOptions>,
}

impl AsMut<LinkOptions> for GatewayOptions {
    fn as_mut(&mut self) -> &mut LinkOptions {
        &mut self.link
    }
}

impl GatewayOptions {
    /// The configured URLs of a cluster.
    pub(crate) fn urls_of(&self, cluster: &str) -> Vec<ServerUrl> {
        self.remotes.iter().filter(|remote| remote.name == cluster).flat_map(|remote| remote.urls.clone()).collect()
    }

    /// Those of all clusters.
    pub(crate) fn all_urls(&self) -> Vec<ServerUrl> {
        self.remotes.iter().flat_map(|remote| remote.urls.clone()).collect()
    }

    /// The rules that these options break; `cluster` is the name in the `cluster` block.
    pub(super) fn check(&self, cluster: Option<&str>) -> Vec<String> {
        let mut errors = self.link.check("gateway");
        if self.name.is_empty() {
            errors.push("gateway has no name".to_owned());
        } else if cluster.is_some_and(|name| name != self.name) {
            errors.push("cluster name conflicts between cluster and gateway definitions".to_owned());
        }
        if self.link.port.is_none() {
            errors.push(format!("gateway {:?} has no port specified (select -1 for random port)", self.name));
        }
        for (index, remote) in self.remotes.iter().enumerate() {
            if remote.name.is_empty() {
                errors.push(format!("gateway in the list {index} has no name"));
            } else if remote.urls.is_empty() {
                errors.push(format!("gateway {:?} has no URL", remote.name));
            }
        }
        errors
    }

    /// What a reload cannot change.
    pub(super) fn without_tls(&self) -> Self {
        let mut rest = self.clone();
        rest.link.tls = None;
        rest.remotes.iter_mut().for_each(|remote| remote.tls = None);
        rest
    }
}

/// The URL of a server of another cluster.
pub(crate) fn gateway_url(text: &str) -> Result<ServerUrl, String> {
    ServerUrl::parse(text, DEFAULT_PORT)
}

pub(crate) const KEYS: &[Key<GatewayOptions>] = &[
    Key::<GatewayOptions>::text(&["name"], "C", "Name of this cluster", |gateway, text| {
        gateway.name = links::name(text)?;
        Ok(())
    })
    .example(),
    links::listen("\"0.0.0.0:7222\""),
    links::host(),
    links::port("7222"),
    Key::other(
        &["gateways"],
        "array of { name, url or urls, tls }",
        "[ { name: D, url: \"nats://d:7222\" } ]",
        "Other clusters",
        remotes,
    )
    .example(),
    Key::<GatewayOptions>::block(
        &["authorization"],
        "Credentials of other clusters: user, password, timeout",
        |gateway, item, map, reader| {
            let permissions = gateway.link.authorize(item, map, "Gateway", reader).default_permissions;
            if permissions.is_some_and(|it| !it.publish.allow_all() || !it.subscribe.allow_all()) {
                gateway.link.unenforced = Some("permissions");
            }
        },
        Vec::new,
    ),
    links::tls(),
    links::advertise(&["advertise"], "\"host:7222\""),
    links::connect_retries(),
    links::connect_backoff(),
    Key::<GatewayOptions>::boolean(
        &["reject_unknown_cluster", "reject_unknown"],
        "false",
        "Refuse clusters that are not in gateways",
        |gateway, on| gateway.reject_unknown = on,
    ),
    links::write_deadline(),
    links::write_timeout(),
];

const REMOTE: &[Key<RemoteOptions>] = &[
    Key::any_text(&["name"], "D", "Name of the other cluster", |remote, text| remote.name = text.to_owned()),
    Key::text(&["url"], "\"nats://d:7222\"", "Address", |remote, text| {
        remote.urls.push(gateway_url(text)?);
        Ok(())
    }),
    Key::other(&["urls"], "array of URLs", "[ \"nats://d:7222\" ]", "Addresses", |remote, item, reader| {
        remote.urls.extend(links::urls(item.node, reader, gateway_url)?);
        Ok(())
    }),
    Key::block(
        &["tls"],
        "TLS of connections there",
        |remote, item, map, reader| remote.tls = Some(tls::options(item, map, TlsPeers::Servers, reader)),
        Vec::new,
    ),
];

fn remotes(gateway: &mut GatewayOptions, item: &Item<'_>, reader: &mut KeyReader) -> Result<(), String> {
    let Value::Array(nodes) = &item.node.value else {
        return Err(format!("Expected gateways field to be an array, got {}", item.node.value.kind()));
    };
    for node in nodes {
        let mut remote = RemoteOptions::default();
        match &node.value {
            Value::Map(map) => reader.keys(map, REMOTE, &mut remote),
            other => reader.error(&node.at, format!("Expected gateway entry to be a map, got {}", other.kind())),
        }
        gateway.remotes.push(remote);
    }
    Ok(())
}

/// Reads the block. One that has neither a name nor a port switches nothing on.
pub(super) fn options(item: &Item<'_>, map: &Map, reader: &mut KeyReader) -> Option<GatewayOptions> {
    let gateway = reader.block(map, KEYS);
    let is_on = !gateway.name.is_empty() || gateway.link.port.is_some();
    if !is_on && gateway != GatewayOptions::default() {
        reader.notice(item.at, "\"gateway\" has no effect without a name and a port");
    }
    is_on.then_some(gateway)
}
