//! What servers say of themselves to each other: the documents of INFO and CONNECT.

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::extension::Terms;
use super::settings::Settings;
use crate::base::cluster_version::ClusterVersion;
use crate::base::version::COMPATIBLE_WITH;
use crate::config::access::permissions::{self, Direction, SubjectRule, SubjectRules};

/// The protocol with accounts and, from this version of it on, message tracing.
pub(super) const PROTOCOL: i32 = 3;
/// Keeps INFO below the longest line that other servers read.
const CHANNELS_BYTES_MAX: usize = 16 << 10;
/// The `gateway_cmd` of an INFO that tells of another cluster.
pub(super) const GATEWAY_GOSSIP: u8 = 1;

/// The document of INFO, for all kinds of connections. Members that are empty, zero or false are not sent.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Info {
    pub(super) server_id: String,
    pub(super) server_name: String,
    pub(super) version: String,
    pub(super) proto: i32,
    pub(super) host: String,
    pub(super) port: u16,
    pub(super) headers: bool,
    pub(super) auth_required: bool,
    pub(super) tls_required: bool,
    pub(super) tls_verify: bool,
    pub(super) tls_available: bool,
    pub(super) max_payload: i64,
    /// It takes part in the replicated JetStream of nats-server.
    pub(super) jetstream: bool,
    /// It has streams of its own. Only Leat says so.
    pub(super) has_streams: bool,
    /// It can replicate them. Only Leat says so, on routes and gateways.
    pub(super) replication: Option<Replication>,
    /// The [summaries](Info::summary) of all servers with JetStream in its cluster. Only Leat tells them, on gateways.
    pub(super) jetstream_servers: Vec<Info>,
    /// It knows of none, but servers are missing that may have JetStream.
    pub(super) may_have_jetstream_servers: bool,
    /// The domains of the JetStream clusters that it has met. Only a Leat without JetStream tells them, on routes.
    pub(super) clustered_domains: Vec<String>,
    /// It understands `PURPOSE`. Only Leat says so, on routes and gateways.
    pub(super) has_purposes: bool,
    /// It knows [`request_ids`](crate::shard::routing::request_ids). Only Leat says so, to leafnodes.
    pub(super) takes_request_ids: bool,
    /// Its clients wait until the servers with JetStream have loaded their accounts. Only Leat says so, on routes.
    pub(super) awaits_accounts: bool,
    /// It takes from a later INFO that JetStream has been switched on or off. Only Leat says so, on routes.
    pub(super) follows_switches: bool,
    /// The connection is no route or gateway, but part of a replication link.
    pub(super) link: Option<LinkRequest>,
    /// The cluster id of its NATS Streaming. Only Leat says so.
    pub(super) streaming_id: String,
    /// Its part in NATS Streaming. Only Leat says so, on routes.
    pub(super) streaming: Option<StreamingRole>,
    /// The domain of its streams.
    pub(super) domain: String,
    /// Where it is reached: `nats-route://host:port/` for routes, `host:port` for leafnodes.
    pub(super) ip: String,
    /// Only ports for clients and for leafnodes give one.
    pub(super) client_id: u64,
    pub(super) nonce: String,
    pub(super) cluster: String,
    pub(super) cluster_dynamic: bool,
    pub(super) connect_urls: Vec<String>,
    pub(super) ws_connect_urls: Vec<String>,
    /// It is in lame duck mode.
    pub(super) ldm: bool,
    pub(super) compression: String,
    pub(super) import: Option<Rules>,
    pub(super) export: Option<Rules>,

    /// It understands the cluster of a leafnode in `LS+` and `LMSG`.
    pub(super) lnoc: bool,
    /// And in `LS-`.
    pub(super) lnocu: bool,
    pub(super) route_pool_size: i64,
    pub(super) route_pool_idx: i64,
    pub(super) route_account: String,
    /// A reload gives `route_account` a route of its own. The answer repeats this without the account.
    pub(super) route_acc_add_reqid: String,
    pub(super) gossip_mode: u8,

    pub(super) gateway: String,
    pub(super) gateway_urls: Vec<String>,
    pub(super) gateway_url: String,
    pub(super) gateway_cmd: u8,
    /// It understands replies that begin with `_GR_.`.
    pub(super) gateway_nrp: bool,
    /// It tells all of its interest unasked.
    pub(super) gateway_iom: bool,

    pub(super) leafnode_urls: Vec<String>,
    /// CONNECT will be answered by an INFO with `connect_info`.
    pub(super) info_on_connect: bool,
    pub(super) connect_info: bool,
    pub(super) remote_account: String,
    pub(super) acc_is_sys: bool,
    /// Only Leat tells them.
    pub(super) extension: Option<Terms>,
}

/// What a server needs to know of another to replicate streams with it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Replication {
    /// Leat 0.1.0 closes the route unless this is the first version, so it always is.
    version: ClusterVersion,
    /// The earliest version that it replicates in, which is that of its cluster, and the latest.
    versions: Option<[ClusterVersion; 2]>,
    pub(super) shards: u16,
    /// Its configuration has `server_name`, and the name of the cluster.
    pub(super) has_server_name: bool,
    pub(super) has_cluster_name: bool,
    /// The id of the meta group, once it has founded or joined one.
    pub(super) meta_group: Option<u32>,
}

/// The place of a connection in a replication link.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct LinkRequest {
    /// The same for all connections of one link.
    pub(super) attempt: u64,
    pub(super) number: usize,
}

/// Permissions of one direction, as INFO has them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Rules {
    #[serde(skip_serializing_if = "Option::is_none")]
    allow: Option<Vec<String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    deny: Option<Vec<String>>,
}

/// The document of CONNECT on routes and gateways. It holds a password, so it has no `Debug`.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Connect {
    pub(super) echo: bool,
    pub(super) verbose: bool,
    pub(super) pedantic: bool,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(super) user: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(super) pass: String,
    pub(super) tls_required: bool,
    pub(super) headers: bool,
    /// The server's id.
    pub(super) name: String,
    pub(super) cluster: String,
    pub(super) cluster_dynamic: bool,
    pub(super) lnoc: bool,
    pub(super) lnocu: bool,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(super) gateway: String,
    /// Only clients name one.
    #[serde(skip_serializing)]
    pub(super) lang: String,
}

impl Info {
    /// What this server says on every kind of connection.
    pub(super) fn of(settings: &Settings) -> Self {
        let Settings { info, options, .. } = settings;
        // Partitions share their id on purpose.
        let streaming = options.streaming.as_ref().filter(|streaming| !streaming.partitioning);
        Self {
            server_id: info.server_id.clone(),
            server_name: info.server_name.clone(),
            version: COMPATIBLE_WITH.to_owned(),
            proto: PROTOCOL,
            headers: info.headers,
            max_payload: i64::try_from(options.max_payload).unwrap_or(i64::MAX),
            has_streams: info.jetstream,
            streaming_id: streaming.map(|streaming| streaming.cluster_id.clone()).unwrap_or_default(),
            domain: info.domain.clone().unwrap_or_default(),
            ..Self::default()
        }
    }

    /// The same with what decides whether its services go with those of another server.
    pub(super) fn with_services(settings: &Settings) -> Self {
        let (replication, streaming) = (Replication::of(settings, None), StreamingRole::of(settings));
        Self { replication, streaming, ..Self::of(settings) }
    }

    /// What another cluster needs to know of a server with JetStream.
    pub(super) fn summary(&self) -> Self {
        let Self { server_id, server_name, jetstream, has_streams, replication, domain, gateway_url, .. } =
            self.clone();
        Self { server_id, server_name, jetstream, has_streams, replication, domain, gateway_url, ..Self::default() }
    }

    /// Gossip of a cluster.
    pub(super) fn of_gateway(server_id: String, name: &str, gateway_urls: Vec<String>) -> Self {
        Self { server_id, gateway: name.to_owned(), gateway_urls, gateway_cmd: GATEWAY_GOSSIP, ..Self::default() }
    }

    /// A later INFO, as a shard reports it. One that cannot be read is logged.
    pub(super) fn reported(document: &[u8], server: &str) -> Option<Self> {
        let info = serde_json::from_slice(document);
        info.inspect_err(|error| tracing::error!("Error parsing INFO of server {server:?}: {error}")).ok()
    }

    pub(super) fn line(&self) -> Vec<u8> {
        line("INFO", self)
    }
}

/// Which channels a server serves, or would.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct StreamingRole {
    pub(super) cluster_id: String,
    /// Patterns; those of a partition up to [`CHANNELS_BYTES_MAX`].
    pub(super) channels: Vec<String>,
    pub(super) ft_group: Option<String>,
    pub(super) is_standby: bool,
    /// It is one of the nodes that replicate the channels.
    pub(super) is_node: bool,
}

impl StreamingRole {
    /// `None` without NATS Streaming.
    pub(super) fn of(settings: &Settings) -> Option<Self> {
        let options = settings.options.streaming.as_ref()?;
        let mut bytes = 0;
        let listed = options.limits.overrides.patterns().map(str::to_owned).take_while(|pattern| {
            bytes += pattern.len() + "\"\",".len();
            bytes <= CHANNELS_BYTES_MAX
        });
        Some(Self {
            cluster_id: options.cluster_id.clone(),
            channels: if options.partitioning { listed.collect() } else { vec![">".to_owned()] },
            ft_group: options.ft_group.clone(),
            is_standby: settings.is_standby,
            is_node: options.clustering.is_some(),
        })
    }
}

impl Replication {
    /// `None` without JetStream.
    pub(super) fn of(
        Settings { info, options, .. }: &Settings,
        meta_group: Option<(u32, ClusterVersion)>,
    ) -> Option<Self> {
        let (meta_group, earliest) = meta_group.unzip();
        info.jetstream.then(|| Self {
            version: ClusterVersion::FIRST,
            versions: Some([earliest.unwrap_or_default(), ClusterVersion::LATEST]),
            shards: u16::try_from(options.cores.len()).unwrap_or(u16::MAX),
            has_server_name: info.server_name != info.server_id,
            has_cluster_name: options.cluster_name().is_some(),
            meta_group,
        })
    }

    /// Takes what changes while a server runs.
    pub(super) fn update(&mut self, told: Self) {
        (self.meta_group, self.versions) = (told.meta_group, told.versions);
    }

    pub(super) fn shares_version(self, other: Self) -> bool {
        let [[earliest, latest], [other_earliest, other_latest]] =
            [self, other].map(|it| it.versions.unwrap_or([it.version; 2]));
        earliest.max(other_earliest) <= latest.min(other_latest)
    }
}

impl Connect {
    pub(super) fn line(&self) -> Vec<u8> {
        format!("CONNECT {}\r\n", serde_json::json!(self)).into_bytes()
    }
}

impl Rules {
    /// `None` for rules that allow everything.
    pub(super) fn of(rules: &SubjectRules) -> Option<Self> {
        let text = |rule: &SubjectRule| match &rule.queue {
            Some(queue) => format!("{} {queue}", rule.subject),
            None => rule.subject.clone(),
        };
        let texts = |list: &[SubjectRule]| list.iter().map(text).collect();
        let deny = (!rules.deny.is_empty()).then(|| texts(&rules.deny));
        Some(Self { allow: rules.allow.as_deref().map(texts), deny }).filter(|rules| *rules != Self::default())
    }

    /// A text that is no subject matches nothing, and is left out.
    pub(super) fn parsed(&self) -> SubjectRules {
        let rules = |texts: &[String]| -> Vec<_> {
            texts.iter().filter_map(|text| permissions::rule(text, Direction::Subscribe).ok()).collect()
        };
        SubjectRules { allow: self.allow.as_deref().map(rules), deny: rules(self.deny.as_deref().unwrap_or_default()) }
    }
}

/// A whole protocol line with a document, without the members that are empty, zero or false.
pub(super) fn line(verb: &str, document: &impl Serialize) -> Vec<u8> {
    let mut document = serde_json::to_value(document).expect("documents are structures of texts and numbers");
    drop_defaults(&mut document);
    format!("{verb} {document}\r\n").into_bytes()
}

/// Also of the documents in its lists.
fn drop_defaults(document: &mut Value) {
    if let Value::Object(members) = document {
        members.values_mut().filter_map(Value::as_array_mut).flatten().for_each(drop_defaults);
        members.retain(|_, value| match value {
            Value::Null => false,
            Value::Bool(is_so) => *is_so,
            Value::Number(number) => number.as_u64() != Some(0),
            Value::String(text) => !text.is_empty(),
            Value::Array(items) => !items.is_empty(),
            Value::Object(_) => true,
        });
    }
}
