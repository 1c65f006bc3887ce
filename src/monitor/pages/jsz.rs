//! `/jsz`: JetStream as a whole, its accounts, streams and consumers. In a cluster: the meta group, and the replicas here.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant, SystemTime};

use serde::Serialize;

use crate::auth::AccountMap;
use crate::base::clock::timestamp;
use crate::config::jetstream::StorageLimits;
use crate::jetstream::API_LEVEL;
use crate::jetstream::accounts::Account;
use crate::jetstream::api::answers::{ClusterInfo, PeerInfo, SequencePair, StreamState};
use crate::jetstream::api::config::consumer::ConsumerConfig;
use crate::jetstream::api::config::origins::StreamSourceInfo;
use crate::jetstream::api::config::stream::StreamConfig;
use crate::jetstream::api::time::WireTime;
use crate::jetstream::cluster::ClusterSnapshot;
use crate::jetstream::report::{ConsumerSnapshot, JetStreamWant, ListWant, Place, StreamSnapshot};
use crate::monitor::http::query::Query;
use crate::monitor::{Facts, ServiceReport};
use crate::shard::snapshot::{ShardSnapshot, Want};
use crate::storage::log::{LogId, StreamId};
use crate::storage::replication::{Role, Status};

/// Accounts in one answer, if nothing else is said.
const ACCOUNTS_PER_PAGE: i64 = 1024;

/// How long an answer may take altogether.
const LISTING_TIME: Duration = Duration::from_secs(10);

/// For how long numbers that have to be read first are waited for; then those that are known are told.
const READING_TIME: Duration = Duration::from_millis(500);

/// Time for a shard to read something.
const PAUSE: Duration = Duration::from_millis(1);

/// Parameters of `/jsz`.
#[derive(Debug, Default)]
pub(crate) struct JszParams {
    account: String,
    accounts: bool,
    streams: bool,
    consumers: bool,
    direct_consumers: bool,
    config: bool,
    raft: bool,
    leader_only: bool,
    stream_leader_only: bool,
    offset: i64,
    limit: i64,
}

impl JszParams {
    /// Decodes a query; the error is the text of the 400 answer.
    pub(crate) fn parse(query: &Query) -> Result<Self, String> {
        let accounts = query.boolean("accounts")?;
        let streams = query.boolean("streams")?;
        let consumers = query.boolean("consumers")?;
        Ok(Self {
            account: query.get("acc").to_owned(),
            accounts: accounts || streams || consumers,
            streams: streams || consumers,
            consumers,
            direct_consumers: query.boolean("direct-consumers")?,
            config: query.boolean("config")?,
            offset: query.int("offset")?,
            limit: Some(query.int("limit")?).filter(|limit| *limit != 0).unwrap_or(ACCOUNTS_PER_PAGE),
            leader_only: query.boolean("leader-only")?,
            raft: query.boolean("raft")?,
            stream_leader_only: query.boolean("stream-leader-only")?,
        })
    }

    /// The accounts to be described. A negative limit is none, and takes no notice of the offset.
    fn page<'a>(&self, accounts: &[&'a Account]) -> Vec<&'a Account> {
        let all = accounts.iter().copied();
        if !self.account.is_empty() {
            return all.filter(|account| *account.name == *self.account).collect();
        }
        let positive = |number: i64| usize::try_from(number).unwrap_or(0);
        match (self.accounts, self.limit) {
            (false, _) => Vec::new(),
            (true, i64::MIN..0) => all.collect(),
            (true, limit) => all.skip(positive(self.offset)).take(positive(limit)).collect(),
        }
    }
}

/// What JetStream has altogether, or one account.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Stats {
    pub(crate) memory: u64,
    pub(crate) storage: u64,
    pub(crate) reserved_memory: u64,
    pub(crate) reserved_storage: u64,
    accounts: usize,
    /// Raft groups: the meta group and the replicated streams. Consumers have none of their own.
    ha_assets: u64,
    api: Api,
}

#[derive(Debug, Default, Serialize)]
struct Api {
    level: u32,
    total: u64,
    errors: u64,
}

/// What the operator has set.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Config {
    /// -1 is no limit.
    max_memory: i64,
    max_storage: i64,
    #[serde(skip_serializing_if = "Option::is_none")]
    store_dir: Option<String>,
    /// Zero, as nothing is acknowledged before it is flushed; absent without JetStream.
    #[serde(skip_serializing_if = "Option::is_none")]
    sync_interval: Option<u64>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    sync_always: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    domain: Option<String>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    compress_ok: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    unique_tag: Option<String>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    strict: bool,
}

/// Limits of streams and consumers.
#[derive(Debug, Serialize)]
pub(crate) struct Limits {
    #[serde(skip_serializing_if = "Option::is_none")]
    max_request_batch: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    max_ack_pending: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    max_ha_assets: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    max_duplicate_window: Option<i64>,
    default_max_consumers: i64,
}

#[derive(Debug, Serialize)]
pub(crate) struct Jsz<'a> {
    #[serde(flatten)]
    stats: Stats,
    server_id: &'a str,
    now: String,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    disabled: bool,
    config: Config,
    #[serde(skip_serializing_if = "Option::is_none")]
    limits: Option<Limits>,
    streams: usize,
    #[serde(skip_serializing_if = "Option::is_none")]
    streams_leader: Option<usize>,
    consumers: usize,
    #[serde(skip_serializing_if = "Option::is_none")]
    consumers_leader: Option<usize>,
    messages: u64,
    bytes: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    meta_cluster: Option<MetaCluster>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    account_details: Vec<AccountDetail<'a>>,
    total: usize,
}

/// The meta group, as this server sees it.
#[derive(Debug, Serialize)]
struct MetaCluster {
    name: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    leader: String,
    /// The id of the leader.
    #[serde(skip_serializing_if = "Option::is_none")]
    peer: Option<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    replicas: Vec<PeerInfo>,
    cluster_size: usize,
    quorum_needed: usize,
    /// Zero, as requests wait in no queue of their own.
    pending: u64,
    pending_requests: u64,
    pending_infos: u64,
    snapshot: MetaSnapshot,
}

#[derive(Debug, Serialize)]
struct MetaSnapshot {
    /// Entries that are not applied yet. The others are in the store's checkpoints.
    pending_entries: u64,
}

#[derive(Debug, Serialize)]
pub(crate) struct AccountDetail<'a> {
    name: &'a str,
    id: &'a str,
    #[serde(flatten)]
    stats: Stats,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    stream_detail: Vec<StreamDetail<'a>>,
}

#[derive(Debug, Serialize)]
struct StreamDetail<'a> {
    name: &'a str,
    created: WireTime,
    cluster: ClusterInfo<'a>,
    #[serde(skip_serializing_if = "Option::is_none")]
    config: Option<&'a StreamConfig>,
    state: &'a StreamState,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    consumer_detail: Vec<ConsumerDetail<'a>>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    direct_consumer_detail: Vec<ConsumerDetail<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    mirror: Option<&'a StreamSourceInfo>,
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    sources: &'a [StreamSourceInfo],
    #[serde(skip_serializing_if = "Option::is_none")]
    stream_raft_group: Option<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    consumer_raft_groups: Vec<ConsumerGroup<'a>>,
}

/// A consumer is replicated by the group of its stream. It gets a name of its own all the same, since
/// `nats server consumer-check` takes those with one name for replicas of one consumer.
#[derive(Debug, Serialize)]
struct ConsumerGroup<'a> {
    name: &'a str,
    raft_group: String,
}

#[derive(Debug, Serialize)]
struct ConsumerDetail<'a> {
    stream_name: &'a str,
    name: &'a str,
    created: WireTime,
    #[serde(skip_serializing_if = "Option::is_none")]
    config: Option<&'a ConsumerConfig>,
    delivered: SequencePair,
    ack_floor: SequencePair,
    num_ack_pending: u64,
    num_redelivered: u64,
    num_waiting: u64,
    num_pending: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    cluster: Option<ClusterInfo<'a>>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    push_bound: bool,
    ts: WireTime,
}

impl Config {
    /// Without JetStream there is nothing but two zeros.
    fn new(facts: &Facts) -> Self {
        let Some(options) = &facts.options.jetstream else { return Self::default() };
        Self {
            max_memory: options.max_memory.or(facts.options.default_max_memory_store()).unwrap_or(-1),
            max_storage: options.max_storage.or(facts.options.default_max_file_store()).unwrap_or(-1),
            store_dir: facts.store_dir.as_ref().map(|path| path.display().to_string()),
            sync_interval: Some(0),
            sync_always: true,
            domain: options.domain.clone(),
            compress_ok: true,
            unique_tag: options.unique_tag.clone(),
            strict: !options.is_lenient,
        }
    }
}

impl Limits {
    fn new(facts: &Facts) -> Option<Self> {
        let options = facts.options.jetstream.as_ref()?;
        Some(Self {
            max_request_batch: options.max_request_batch,
            max_ack_pending: options.max_ack_pending,
            max_ha_assets: options.max_ha_assets,
            max_duplicate_window: options.duplicate_window,
            default_max_consumers: options.default_max_consumers(),
        })
    }
}

impl MetaCluster {
    /// Before the cluster is founded there are no members.
    fn new(cluster: &ClusterSnapshot) -> Self {
        let (membership, meta) = (&cluster.membership, cluster.meta.as_ref());
        let info = meta.map(|status| membership.cluster_info(status, None)).unwrap_or_default();
        Self {
            name: membership.cluster_name.clone(),
            leader: info.leader.to_owned(),
            peer: meta.and_then(|status| status.leader).map(|leader| leader.to_string()),
            replicas: info.replicas,
            cluster_size: meta.map_or(0, |status| status.members.len()),
            quorum_needed: meta.map_or(0, Status::quorum),
            pending: 0,
            pending_requests: 0,
            pending_infos: 0,
            snapshot: MetaSnapshot {
                pending_entries: meta.map_or(0, |status| status.last.saturating_sub(status.applied)),
            },
        }
    }
}

impl Stats {
    /// Those of the whole server.
    fn of_server(accounts: &[&Account], all: &Everything) -> Self {
        // Counters must not fall when an account loses JetStream, or is deleted.
        let [requests, refusals] = all.accounts.values().next().map_or([0; 2], |any| any.usage.requests_of_retired());
        let sum = |number: fn(&Account) -> u64| all.accounts.values().map(number).sum::<u64>();
        // Replicas that follow are charged to no account here, and archived messages only to accounts.
        let stored = |is_memory| {
            let here = all.accounts.values().next().map_or(0, |any| count(any.usage.stored_by_all(is_memory)));
            let charged = || accounts.iter().map(|account| count(account.usage.stored(is_memory))).sum();
            if all.cluster.is_some() { here } else { here.min(charged()) }
        };
        Self {
            memory: stored(true),
            storage: stored(false),
            reserved_memory: count(all.reserved.0),
            reserved_storage: count(all.reserved.1),
            accounts: accounts.len(),
            ha_assets: all.cluster.as_ref().map_or(0, |it| u64::from(it.meta.is_some()) + count(it.replicated)),
            api: Api {
                level: API_LEVEL,
                total: requests + sum(|account| account.usage.requests()),
                errors: refusals + sum(|account| account.usage.refusals()),
            },
        }
    }

    /// Those of an account, with its bytes on all servers. Its limits count as reserved; no limit is the largest number,
    /// as the reference has it.
    pub(crate) fn of_account(account: &Account) -> Self {
        let StorageLimits { max_memory, max_storage, .. } = account.general_limits().unwrap_or_default();
        Self {
            memory: count(account.usage.stored_in_cluster(None, true)),
            storage: count(account.usage.stored_in_cluster(None, false)),
            reserved_memory: max_memory.cast_unsigned(),
            reserved_storage: max_storage.cast_unsigned(),
            api: Api { level: 0, total: account.usage.requests(), errors: account.usage.refusals() },
            ..Self::default()
        }
    }
}

/// A number that cannot be below zero for long.
fn count(number: i64) -> u64 {
    u64::try_from(number).unwrap_or(0)
}

/// Accounts that may have streams, by name.
fn served(accounts: &AccountMap<Account>) -> Vec<&Account> {
    let mut served = accounts.values().filter(|account| account.limits.is_some()).collect::<Vec<_>>();
    served.sort_unstable_by(|one, other| one.name.cmp(&other.name));
    served
}

/// What shards say of JetStream for `/varz`.
pub(crate) fn want() -> Want {
    JetStreamWant::Accounts.into()
}

/// The part of `/varz` about JetStream; without it an object without members.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Overview {
    #[serde(skip_serializing_if = "Option::is_none")]
    config: Option<Config>,
    #[serde(skip_serializing_if = "Option::is_none")]
    stats: Option<Stats>,
    #[serde(skip_serializing_if = "Option::is_none")]
    meta: Option<MetaCluster>,
    #[serde(skip_serializing_if = "Option::is_none")]
    limits: Option<Limits>,
}

impl Overview {
    /// For other servers, which have no use for a path.
    pub(crate) fn without_directory(self) -> Self {
        Self { config: self.config.map(|config| Config { store_dir: None, ..config }), ..self }
    }

    /// From the answers to [`want`].
    pub(crate) fn new(facts: &Facts, shards: &[ShardSnapshot]) -> Self {
        if facts.options.jetstream.is_none() {
            return Self::default();
        }
        let all = Everything::without_streams(shards);
        let stats = Stats::of_server(&served(&all.accounts), &all);
        // Only the leader knows how far the others are.
        let meta = all.cluster.as_ref().map(MetaCluster::new);
        let meta = meta.map(|meta| if all.is_leader() { meta } else { MetaCluster { replicas: Vec::new(), ..meta } });
        Self { config: Some(Config::new(facts)), stats: Some(stats), meta, limits: Limits::new(facts) }
    }
}

/// What JetStream stores and may store on this server, in bytes, and its requests.
#[derive(Clone, Copy, Debug, Serialize)]
pub(crate) struct Totals {
    pub(crate) memory: u64,
    pub(crate) storage: u64,
    /// -1 is no limit.
    pub(crate) max_memory: i64,
    pub(crate) max_storage: i64,
    pub(crate) requests: u64,
    pub(crate) errors: u64,
}

impl Totals {
    /// `None` without JetStream.
    pub(crate) fn new(facts: &Facts, all: &Everything) -> Option<Self> {
        facts.options.jetstream.as_ref()?;
        let Stats { memory, storage, api, .. } = Stats::of_server(&served(&all.accounts), all);
        let Config { max_memory, max_storage, .. } = Config::new(facts);
        Some(Self { memory, storage, max_memory, max_storage, requests: api.total, errors: api.errors })
    }
}

/// What all shards have said.
#[derive(Default)]
pub(crate) struct Everything {
    pub(crate) accounts: Arc<AccountMap<Account>>,
    reserved: (i64, i64),
    /// `None` on a standalone server.
    pub(crate) cluster: Option<ClusterSnapshot>,
    /// Only once each, whatever is told twice.
    streams: BTreeMap<(LogId, StreamId), StreamSnapshot>,
    consumers: BTreeMap<(LogId, Place), ConsumerSnapshot>,
}

impl Everything {
    /// From the answers to [`want`].
    pub(crate) fn without_streams(shards: &[ShardSnapshot]) -> Self {
        let mut all = Self::default();
        all.take_accounts(shards);
        all
    }

    /// Whether this server decides on streams: it is standalone, or the meta leader.
    fn is_leader(&self) -> bool {
        self.cluster.as_ref().is_none_or(|it| it.meta.as_ref().is_some_and(|status| status.role == Role::Leader))
    }

    /// Whether the request is for another server.
    pub(crate) fn is_filtered(&self, params: &JszParams) -> bool {
        params.leader_only && !self.is_leader()
    }

    pub(super) fn streams(&self) -> impl Iterator<Item = &StreamSnapshot> {
        self.streams.values()
    }

    fn take_accounts(&mut self, shards: &[ShardSnapshot]) {
        let parts = shards.iter().filter_map(|shard| ServiceReport::of(shard)?.jetstream.as_ref());
        for part in parts {
            self.accounts = part.accounts.clone();
            self.reserved = part.reserved.unwrap_or(self.reserved);
            self.cluster = part.cluster.clone().or(self.cluster.take());
        }
    }

    /// What a request needs, page after page from what `ask` gets from the shards. `None` if they do not tell all in
    /// time.
    pub(crate) fn gather(facts: &Facts, params: &JszParams, ask: impl Fn(Want) -> Vec<ShardSnapshot>) -> Option<Self> {
        let mut all = Self::default();
        if facts.options.jetstream.is_none() {
            return Some(all);
        }
        let mut want = ListWant {
            after: None,
            states: params.streams,
            consumers: params.consumers,
            only: Some(&*params.account).filter(|name| !name.is_empty()).map(Arc::from),
        };
        let (start, mut count) = (Instant::now(), 0);
        loop {
            let shards = ask(JetStreamWant::List(want.clone()).into());
            if shards.len() < count || start.elapsed() >= LISTING_TIME {
                return None;
            }
            count = shards.len();
            all.take_accounts(&shards);
            let parts = shards
                .into_iter()
                .filter_map(|mut shard| ServiceReport::take(&mut shard)?.jetstream)
                .collect::<Vec<_>>();
            if parts.iter().any(|part| !part.is_exact()) && start.elapsed() < READING_TIME {
                thread::sleep(PAUSE);
                continue;
            }
            want.after = parts.iter().filter_map(|part| part.more_after).min();
            for part in parts {
                all.streams.extend(part.streams.into_iter().map(|stream| ((stream.log, stream.of), stream)));
                all.consumers.extend(part.consumers.into_iter().map(|one| ((one.log, one.place), one)));
            }
            if want.after.is_none() {
                return Some(all);
            }
        }
    }

    /// What there is of one account's streams, by name.
    fn streams_of<'a>(&'a self, facts: &'a Facts, params: &JszParams, account: &Account) -> Vec<StreamDetail<'a>> {
        let of_account = self.streams.values().filter(|stream| stream.account == account.name);
        let chosen = of_account.filter(|stream| stream.is_led_here() || !params.stream_leader_only);
        let detail = |stream: &'a StreamSnapshot| {
            let place = |consumer| (stream.log, Place { stream: stream.of, consumer });
            let consumers = self.consumers.range(place(None)..=place(Some(u32::MAX))).map(|(_, consumer)| consumer);
            let cluster = self.cluster_info(facts, stream);
            let of_consumers = self.cluster.is_some().then_some(&cluster);
            let details = |direct: bool| {
                let of_kind = consumers.clone().filter(move |consumer| consumer.config.is_listed() != direct);
                of_kind.map(|consumer| consumer_detail(consumer, stream, of_consumers, params.config)).collect()
            };
            let group = stream.group_name().filter(|_| params.raft);
            let listed = consumers.clone().filter(|consumer| consumer.config.is_listed());
            let groups = listed.filter_map(|consumer| {
                let raft_group = format!("C{}-{}", group.as_ref()?.strip_prefix('S')?, consumer.name);
                Some(ConsumerGroup { name: &consumer.name, raft_group })
            });
            StreamDetail {
                name: &stream.config.name,
                created: stream.created,
                config: params.config.then_some(&*stream.config),
                state: &stream.state,
                consumer_detail: details(false),
                direct_consumer_detail: if params.direct_consumers { details(true) } else { Vec::new() },
                mirror: stream.origins.mirror.as_deref(),
                sources: &stream.origins.sources,
                consumer_raft_groups: groups.collect(),
                stream_raft_group: group,
                cluster,
            }
        };
        let mut streams = chosen.map(detail).collect::<Vec<_>>();
        streams.sort_unstable_by_key(|stream| stream.name);
        streams
    }

    fn cluster_info<'a>(&'a self, facts: &'a Facts, stream: &StreamSnapshot) -> ClusterInfo<'a> {
        let membership = self.cluster.as_ref().map(|cluster| &cluster.membership);
        if let Some((membership, status)) = membership.zip(stream.status.as_ref()) {
            return membership.cluster_info(status, stream.group_name());
        }
        ClusterInfo {
            name: membership.map(|it| &*it.cluster_name),
            leader: &facts.server_name,
            ..ClusterInfo::default()
        }
    }
}

fn consumer_detail<'a>(
    consumer: &'a ConsumerSnapshot,
    stream: &'a StreamSnapshot,
    cluster: Option<&ClusterInfo<'a>>,
    with_config: bool,
) -> ConsumerDetail<'a> {
    ConsumerDetail {
        stream_name: &stream.config.name,
        name: &consumer.name,
        created: consumer.created,
        config: with_config.then_some(&*consumer.config),
        delivered: consumer.delivered,
        ack_floor: consumer.ack_floor,
        num_ack_pending: consumer.num_ack_pending,
        num_redelivered: consumer.num_redelivered,
        num_waiting: consumer.num_waiting,
        num_pending: consumer.num_pending,
        cluster: cluster.cloned(),
        push_bound: consumer.push_bound,
        ts: consumer.ts,
    }
}

/// Puts the answer together.
pub(crate) fn jsz<'a>(facts: &'a Facts, params: &JszParams, all: &'a Everything) -> Jsz<'a> {
    let is_on = facts.options.jetstream.is_some();
    let accounts = served(&all.accounts);
    let states = || all.streams.values().map(|stream| &stream.state);
    let (streams, consumers) = (all.streams.len(), states().map(|state| state.consumer_count).sum());
    let led = || all.streams().filter(|stream| stream.is_led_here());
    let account_detail = |account: &'a Account| AccountDetail {
        name: &account.name_tag,
        id: &account.name,
        stats: Stats::of_account(account),
        stream_detail: if params.streams { all.streams_of(facts, params, account) } else { Vec::new() },
    };
    Jsz {
        stats: if is_on { Stats::of_server(&accounts, all) } else { Stats::default() },
        server_id: &facts.server_id,
        now: timestamp(SystemTime::now()),
        disabled: !is_on,
        config: Config::new(facts),
        limits: Limits::new(facts),
        streams,
        streams_leader: (params.raft && is_on).then(|| led().count()),
        consumers,
        consumers_leader: (params.raft && is_on).then(|| led().map(|stream| stream.state.consumer_count).sum()),
        messages: states().map(|state| state.messages).sum(),
        bytes: states().map(|state| state.bytes).sum(),
        meta_cluster: all.cluster.as_ref().map(MetaCluster::new),
        account_details: params.page(&accounts).into_iter().map(account_detail).collect(),
        total: accounts.len(),
    }
}

/// The part of the answer about the account that the parameters name.
pub(crate) fn account_streams<'a>(
    facts: &'a Facts,
    params: &JszParams,
    all: &'a Everything,
) -> Result<AccountDetail<'a>, String> {
    let name = &params.account;
    jsz(facts, params, all).account_details.pop().ok_or_else(|| match facts.access.account_named(name.as_bytes()) {
        _ if facts.options.jetstream.is_none() => "jetstream not enabled".to_owned(),
        None => format!("account {name:?} not found"),
        Some(_) => format!("account {name:?} not jetstream enabled"),
    })
}
