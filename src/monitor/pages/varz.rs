//! `/varz`: the server as a whole.

use std::collections::{BTreeMap, BTreeSet};
use std::thread::available_parallelism;

use serde::{Serialize, Serializer};
use serde_json::Value;

use super::jsz::{self, Overview};
use super::routez::links;
use super::varz_links::{Cluster, Gateway, Leaf, cluster, gateway, leaf, tls_timeout};
use super::varz_ocsp::{PeerCache, verifies_peers};
use crate::base::clock::{Moment, timestamp};
use crate::base::version::{COMPATIBLE_WITH, VERSION};
use crate::config::IoMethod;
use crate::config::links::write_policy;
use crate::monitor::go_json::is_default;
use crate::monitor::text::elapsed;
use crate::monitor::{Facts, LogReport, ServiceReport};
use crate::shard::memory::{Figures, Use};
use crate::shard::snapshot::{ConnKind, Counters, Flow, PerKind, ShardSnapshot, Want};
use crate::storage::log::Written;
use crate::wire::jwt::Token;

/// What `/varz` needs to know about this process and its HTTP requests.
pub(crate) struct Surroundings {
    pub(crate) now: Moment,
    pub(crate) memory: u64,
    pub(crate) processor_percent: f64,
    pub(crate) requests: BTreeMap<&'static str, u64>,
}

#[derive(Serialize)]
pub(crate) struct Varz<'a> {
    server_id: &'a str,
    server_name: &'a str,
    version: &'static str,
    proto: u8,
    go: &'static str,
    host: &'a str,
    port: u16,
    #[serde(skip_serializing_if = "is_default")]
    auth_required: bool,
    #[serde(skip_serializing_if = "is_default")]
    tls_required: bool,
    #[serde(skip_serializing_if = "is_default")]
    tls_verify: bool,
    #[serde(skip_serializing_if = "is_default")]
    tls_ocsp_peer_verify: bool,
    #[serde(skip_serializing_if = "is_default")]
    connect_urls: Vec<String>,
    #[serde(skip_serializing_if = "is_default")]
    ws_connect_urls: Vec<String>,
    max_connections: usize,
    #[serde(skip_serializing_if = "is_default")]
    max_subscriptions: usize,
    ping_interval: u128,
    ping_max: u32,
    http_host: &'a str,
    http_port: u16,
    http_base_path: &'a str,
    https_port: u16,
    auth_timeout: f64,
    max_control_line: usize,
    max_payload: usize,
    max_pending: usize,
    cluster: Cluster<'a>,
    gateway: Gateway<'a>,
    leaf: Leaf<'a>,
    mqtt: Mqtt<'a>,
    websocket: WebSocket<'a>,
    jetstream: Overview,
    tls_timeout: f64,
    write_deadline: u128,
    #[serde(skip_serializing_if = "is_default")]
    write_timeout: Option<&'static str>,
    start: String,
    now: String,
    uptime: String,
    mem: u64,
    cores: usize,
    gomaxprocs: usize,
    cpu: f64,
    connections: u64,
    total_connections: u64,
    routes: usize,
    remotes: usize,
    leafnodes: usize,
    in_msgs: u64,
    in_bytes: u64,
    in_client_msgs: u64,
    in_client_bytes: u64,
    out_msgs: u64,
    out_bytes: u64,
    out_client_msgs: u64,
    out_client_bytes: u64,
    slow_consumers: u64,
    stale_connections: u64,
    stalled_clients: u64,
    subscriptions: u64,
    http_req_stats: BTreeMap<&'static str, u64>,
    config_load_time: String,
    config_digest: &'a str,
    #[serde(skip_serializing_if = "<[String]>::is_empty")]
    tags: &'a [String],
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    metadata: BTreeMap<&'a str, &'a str>,
    #[serde(skip_serializing_if = "is_default")]
    trusted_operators_jwt: Vec<&'a str>,
    #[serde(skip_serializing_if = "is_default")]
    trusted_operators_claim: Vec<Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    system_account: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    ocsp_peer_cache: Option<PeerCache>,
    #[serde(skip_serializing_if = "Option::is_none")]
    proxies: Option<serde_json::Value>,
    slow_consumer_stats: PerKind,
    stale_connection_stats: PerKind,
    disk_io_wait_stats: DiskWaits,
    #[serde(skip_serializing_if = "Option::is_none")]
    tls_cert_not_after: Option<String>,
    leat: Leat<'a>,
}

/// The listener for MQTT; an object without members if there is none.
#[derive(Default, Serialize)]
struct Mqtt<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    host: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    port: Option<u16>,
    #[serde(skip_serializing_if = "Option::is_none")]
    no_auth_user: Option<&'a str>,
    #[serde(skip_serializing_if = "is_default")]
    tls_map: bool,
    #[serde(skip_serializing_if = "is_default")]
    max_ack_pending: u16,
}

fn mqtt(facts: &Facts) -> Mqtt<'_> {
    facts.options.mqtt_listener().map_or_else(Mqtt::default, |options| Mqtt {
        host: Some(options.host()),
        port: facts.mqtt_port,
        no_auth_user: options.no_auth_user.as_deref(),
        tls_map: options.tls.as_ref().is_some_and(|tls| tls.verify_and_map),
        max_ack_pending: options.settings.max_ack_pending(),
    })
}

/// The WebSocket listener; an object without members if there is none.
#[derive(Default, Serialize)]
struct WebSocket<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    host: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    port: Option<u16>,
    #[serde(skip_serializing_if = "Option::is_none")]
    advertise: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    no_auth_user: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    jwt_cookie: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    handshake_timeout: Option<u128>,
    #[serde(skip_serializing_if = "Option::is_none")]
    auth_timeout: Option<f64>,
    #[serde(skip_serializing_if = "is_default")]
    no_tls: bool,
    #[serde(skip_serializing_if = "is_default")]
    tls_map: bool,
    #[serde(skip_serializing_if = "<[String]>::is_empty")]
    tls_pinned_certs: &'a [String],
    #[serde(skip_serializing_if = "is_default")]
    same_origin: bool,
    #[serde(skip_serializing_if = "<[String]>::is_empty")]
    allowed_origins: &'a [String],
    #[serde(skip_serializing_if = "is_default")]
    compression: bool,
    #[serde(skip_serializing_if = "is_default")]
    tls_ocsp_peer_verify: bool,
}

fn websocket(facts: &Facts) -> WebSocket<'_> {
    let Some((options, port)) = facts.options.websocket.as_ref().zip(facts.websocket_port) else {
        return WebSocket::default();
    };
    WebSocket {
        host: Some(options.host()),
        port: Some(port),
        advertise: options.advertise.as_deref(),
        no_auth_user: options.no_auth_user.as_deref(),
        jwt_cookie: options.jwt_cookie.as_deref(),
        handshake_timeout: options.handshake_timeout.map(|time| time.as_nanos()),
        auth_timeout: options.authorization.timeout.map(|time| time.as_secs_f64()),
        no_tls: options.no_tls,
        tls_map: options.tls.as_ref().is_some_and(|tls| tls.verify_and_map),
        tls_pinned_certs: options.tls.as_ref().map_or(&[], |tls| &tls.pinned_certs),
        same_origin: options.same_origin,
        allowed_origins: &options.allowed_origins,
        compression: options.compression,
        tls_ocsp_peer_verify: verifies_peers(options.tls.as_ref()),
    }
}

/// How often something waited for a slot to reach the disk. Nothing is stored, so nothing waits.
#[derive(Serialize)]
struct DiskWaits {
    waiters: u64,
    waits: u64,
    wait_time: u64,
    max_wait_time: u64,
}

/// What the reference has no place for.
#[derive(Serialize)]
struct Leat<'a> {
    version: &'static str,
    /// Addresses that clients connect to beside `host` and `port`.
    #[serde(skip_serializing_if = "<[String]>::is_empty")]
    also_listen: &'a [String],
    /// How the shards do their I/O, by its name in the configuration.
    #[serde(skip_serializing_if = "Option::is_none")]
    io: Option<&'static str>,
    /// The budget, and what is used for what; bytes.
    #[serde(serialize_with = "as_object")]
    memory: Vec<(&'static str, u64)>,
    #[serde(skip_serializing_if = "Option::is_none")]
    store: Option<Store>,
    shards: Vec<Shard>,
}

/// All logs together, since the start.
#[derive(Serialize)]
struct Store {
    cache_hits: u64,
    cache_misses: u64,
    /// See [`Written`].
    published_bytes: u64,
    moved_bytes: u64,
    compression_saved_bytes: u64,
    written_bytes: u64,
    write_amplification: f64,
    /// See [`RepairFigures`](crate::storage::store::RepairFigures).
    damaged_messages: u64,
    repaired_messages: u64,
    lost_messages: u64,
}

impl Store {
    fn new(shards: &[ShardSnapshot]) -> Option<Self> {
        shards.iter().find_map(ServiceReport::of)?;
        let caches = || LogReport::all(shards).map(|log| &log.cache);
        let repairs = || LogReport::all(shards).map(|log| &log.repairs);
        let written = || LogReport::all(shards).map(|log| &log.written);
        let sum = |count: fn(&Written) -> u64| written().map(count).sum::<u64>();
        let (published_bytes, written_bytes) = (sum(|written| written.fresh), sum(|written| written.all));
        Some(Self {
            cache_hits: caches().map(|cache| cache.hits).sum(),
            cache_misses: caches().map(|cache| cache.misses).sum(),
            published_bytes,
            moved_bytes: sum(|written| written.moved),
            compression_saved_bytes: sum(|written| written.saved),
            written_bytes,
            write_amplification: if published_bytes == 0 { 0.0 } else { written_bytes as f64 / published_bytes as f64 },
            damaged_messages: repairs().map(|repair| repair.damaged).sum(),
            repaired_messages: repairs().map(|repair| repair.repaired).sum(),
            lost_messages: repairs().map(|repair| repair.lost).sum(),
        })
    }
}

/// The bytes that are used for each purpose; `other` is the rest of the resident size.
pub(crate) fn memory_by_purpose(shards: &[ShardSnapshot], resident: u64) -> [(&'static str, u64); 6] {
    let mut used = Figures::default();
    shards.iter().for_each(|shard| used += shard.memory);
    [
        ("connections", used[Use::Connections] as u64),
        ("unflushed", used[Use::Unflushed] as u64),
        ("batches", (used[Use::Batches] + used[Use::Held]) as u64),
        ("streams", used[Use::Streams] as u64),
        ("caches", used[Use::Caches] as u64),
        ("other", resident.saturating_sub(used.sum() as u64)),
    ]
}

fn as_object<S: Serializer>(members: &[(&str, u64)], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_map(members.iter().copied())
}

#[derive(Serialize)]
struct Shard {
    shard: u16,
    cpu: usize,
    cpu_seconds: f64,
    #[serde(flatten)]
    counters: Counters,
    logs: Vec<Log>,
}

/// One log, since the start. See [`Written`].
#[derive(Serialize)]
struct Log {
    log: u16,
    written_bytes: u64,
    commits: u64,
    commit_seconds: f64,
}

/// What the shards must deliver.
pub(crate) fn want() -> Want {
    Want { neighbours: true, ..jsz::want() }
}

/// Puts the answer together.
pub(crate) fn varz<'a>(facts: &'a Facts, shards: &[ShardSnapshot], around: Surroundings) -> Varz<'a> {
    let options = &*facts.options;
    let tls = options.tls.as_ref();
    let has_tls = options.https_port.is_some();
    let (sum, of_clients, routes) = (total(shards), client_flow(shards), links(shards, ConnKind::Route));
    let operators = &options.access.operators.operators;
    let memory_limit = options.memory_limit().map(|bytes| ("limit", bytes as u64));
    let notice = facts.overview.notice();
    Varz {
        server_id: &facts.server_id,
        server_name: &facts.server_name,
        version: COMPATIBLE_WITH,
        proto: 1,
        go: "rust",
        host: &facts.host,
        port: facts.port,
        auth_required: options.auth_required(),
        tls_required: options.requires_tls(),
        tls_verify: tls.is_some_and(|tls| tls.verify),
        tls_ocsp_peer_verify: verifies_peers(tls),
        connect_urls: notice.connect_urls,
        ws_connect_urls: notice.ws_connect_urls,
        max_connections: options.max_connections,
        max_subscriptions: options.max_subscriptions,
        ping_interval: options.ping_interval.as_nanos(),
        ping_max: options.ping_max,
        http_host: options.http_host(),
        http_port: if has_tls { 0 } else { facts.monitoring_port },
        http_base_path: options.http_base_path.as_deref().unwrap_or_default(),
        https_port: if has_tls { facts.monitoring_port } else { 0 },
        auth_timeout: options.auth_timeout().as_secs_f64(),
        max_control_line: options.max_control_line,
        max_payload: options.max_payload,
        max_pending: options.max_pending,
        cluster: cluster(facts),
        gateway: gateway(facts),
        leaf: leaf(facts),
        mqtt: mqtt(facts),
        websocket: websocket(facts),
        jetstream: Overview::new(facts, shards),
        tls_timeout: tls_timeout(tls),
        write_deadline: options.write_deadline.as_nanos(),
        write_timeout: options.retries_writes.map(write_policy),
        start: timestamp(facts.start.label),
        now: timestamp(around.now.label),
        uptime: elapsed(around.now, facts.start),
        mem: around.memory,
        cores: processors(),
        gomaxprocs: options.cores.len(),
        cpu: around.processor_percent,
        connections: sum.connections,
        total_connections: facts.total_connections,
        routes: routes.len(),
        remotes: routes.iter().map(|route| &route.settings.server_id).collect::<BTreeSet<_>>().len(),
        leafnodes: links(shards, ConnKind::Leafnode).len(),
        in_msgs: sum.in_msgs,
        in_bytes: sum.in_bytes,
        in_client_msgs: of_clients.in_msgs,
        in_client_bytes: of_clients.in_bytes,
        out_msgs: sum.out_msgs,
        out_bytes: sum.out_bytes,
        out_client_msgs: of_clients.out_msgs,
        out_client_bytes: of_clients.out_bytes,
        slow_consumers: sum.slow_consumers,
        stale_connections: sum.stale_connections,
        stalled_clients: sum.stalled_clients,
        subscriptions: sum.subscriptions,
        http_req_stats: around.requests,
        config_load_time: timestamp(facts.config_load_time),
        config_digest: &facts.config_digest,
        tags: &options.server_tags,
        metadata: options.server_metadata.iter().map(|(key, value)| (key.as_str(), value.as_str())).collect(),
        trusted_operators_jwt: operators.iter().map(Token::text).collect(),
        trusted_operators_claim: operators.iter().filter_map(Token::document).collect(),
        system_account: (!options.access.no_system_account).then(|| options.access.system_account_name()),
        ocsp_peer_cache: PeerCache::new(facts),
        proxies: Some(&options.access.trusted_proxies).filter(|keys| !keys.is_empty()).map(|keys| {
            let trusted = Vec::from_iter(keys.iter().map(|key| serde_json::json!({"key": key})));
            serde_json::json!({"trusted": trusted})
        }),
        slow_consumer_stats: shards.iter().flat_map(|shard| [shard.closed.slow, shard.closed.retried]).sum(),
        stale_connection_stats: shards.iter().map(|shard| shard.closed.stale).sum(),
        disk_io_wait_stats: DiskWaits { waiters: 0, waits: 0, wait_time: 0, max_wait_time: 0 },
        tls_cert_not_after: facts.certificate_not_after.map(timestamp),
        leat: Leat {
            version: VERSION,
            also_listen: &facts.more_addresses,
            io: options.io.map(IoMethod::name),
            memory: memory_limit.into_iter().chain(memory_by_purpose(shards, around.memory)).collect(),
            store: Store::new(shards),
            shards: shards.iter().map(Shard::from).collect(),
        },
    }
}

impl From<&ShardSnapshot> for Shard {
    fn from(snapshot: &ShardSnapshot) -> Self {
        let logs = LogReport::all(std::slice::from_ref(snapshot)).map(|LogReport { id, written, .. }| Log {
            log: id.0,
            written_bytes: written.all,
            commits: written.commits,
            commit_seconds: written.commit_ns as f64 / 1e9,
        });
        Self {
            shard: snapshot.shard,
            cpu: snapshot.cpu,
            cpu_seconds: snapshot.cpu_time.as_secs_f64(),
            counters: snapshot.counters,
            logs: logs.collect(),
        }
    }
}

/// Each counter over all shards.
pub(crate) fn total(shards: &[ShardSnapshot]) -> Counters {
    let mut sum = Counters::default();
    for ShardSnapshot { counters, .. } in shards {
        sum.in_msgs += counters.in_msgs;
        sum.in_bytes += counters.in_bytes;
        sum.out_msgs += counters.out_msgs;
        sum.out_bytes += counters.out_bytes;
        sum.slow_consumers += counters.slow_consumers;
        sum.stale_connections += counters.stale_connections;
        sum.stalled_clients += counters.stalled_clients;
        sum.connections += counters.connections;
        sum.subscriptions += counters.subscriptions;
    }
    sum
}

/// The traffic of clients: all but that of other servers.
pub(super) fn client_flow(shards: &[ShardSnapshot]) -> Flow {
    let open = shards.iter().flat_map(|shard| &shard.neighbours).map(|link| link.connection.flow);
    total(shards).flow().without(shards.iter().map(|shard| shard.closed.of_links).chain(open).sum())
}

pub(super) fn processors() -> usize {
    available_parallelism().map_or(1, usize::from)
}
