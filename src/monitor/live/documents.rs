//! What the scripts of the page ask for. Counters are those since the start, with the time of the sample; the scripts make
//! rates of them.

use std::time::Duration;

use serde::Serialize;
use serde_json::json;
use serde_json::value::{RawValue, to_raw_value};

use super::Text;
use crate::base::clock::Moment;
use crate::base::version::VERSION;
use crate::jetstream::api::answers::PeerInfo;
use crate::jetstream::cluster::ClusterSnapshot;
use crate::jetstream::report::{ConsumerSummary, QueueSummary};
use crate::monitor::LogReport;
use crate::monitor::http::Shared;
use crate::monitor::pages::varz::{memory_by_purpose, total};
use crate::monitor::sampler::{ROWS_MAX, Sample, Sampler, StreamRow, Streams};
use crate::shard::snapshot::ConnSnapshot;
use crate::storage::log::COMMIT_BOUNDS_US;
use crate::storage::replication::Role;

/// Characters that are shown of what a client says about itself.
const NAME_CHARS_MAX: usize = 200;
/// Filters that are shown of a consumer.
const FILTERS_MAX: usize = 3;
/// A consumer stands still after so long without a delivery or an acknowledgement.
const STANDSTILL_NS: i64 = 5_000_000_000;

/// Rows without the names of their fields, which would be most of the bytes.
#[derive(Serialize)]
struct Table<R> {
    /// The names, with blanks between them.
    columns: &'static str,
    rows: Vec<R>,
    /// The rows and those that were left out. A stream counts only at its leader.
    total: usize,
}

#[derive(Serialize)]
struct StreamsDocument<L> {
    /// The [`ServerLists`] of each, this one first.
    servers: Vec<Box<RawValue>>,
    /// The names of the servers whose lists are missing.
    silent: Vec<String>,
    leaderless: Vec<L>,
}

#[derive(Serialize)]
struct ServerLists<'a, S, C> {
    server: &'a str,
    uptime_ms: u128,
    streams: Table<S>,
    consumers: Table<C>,
}

#[derive(Serialize)]
struct ConnectionsDocument<R> {
    uptime_ms: u128,
    connections: Table<R>,
    slow: Table<R>,
}

/// The server as a whole, its cores and its meta group.
pub(super) fn server(Shared { sampler, .. }: &Shared) -> Text {
    let vitals = sampler.vitals();
    let (facts, shards) = (&vitals.facts, &vitals.shards);
    let cores = shards.iter().map(|shard| {
        json!({"core": shard.shard, "cpu_seconds": shard.cpu_time.as_secs_f64(), "flow": shard.counters.flow()})
    });
    let sum = |count: &dyn Fn(&LogReport) -> u64| LogReport::all(shards).map(count).sum::<u64>();
    let flushes = facts.stores.then(|| {
        let counts = (0..=COMMIT_BOUNDS_US.len()).map(|bucket| sum(&|log| log.written.commit_times[bucket]));
        let seconds = sum(&|log| log.written.commit_ns) as f64 / 1e9;
        json!({"bounds_us": COMMIT_BOUNDS_US, "counts": Vec::from_iter(counts), "seconds": seconds})
    });
    let counters = total(shards);
    let document = json!({
        "id": facts.server_id,
        "name": facts.server_name,
        "cluster": facts.cluster_name(),
        "version": VERSION,
        "uptime_ms": vitals.taken.since(facts.start).as_millis() as u64,
        "problem": sampler.problem(&vitals),
        "cores": Vec::from_iter(cores),
        "clients": counters.connections,
        "subscriptions": counters.subscriptions,
        "flushes": flushes,
        "resident_bytes": vitals.resident_bytes,
        "memory_limit": facts.options.memory_limit(),
        "memory": memory_by_purpose(shards, vitals.resident_bytes),
        "jetstream": vitals.jetstream,
        "meta": vitals.cluster.as_ref().map(meta_group),
    });
    Some((to_raw_value(&document).ok()?, Duration::ZERO))
}

fn meta_group(ClusterSnapshot { membership, meta, .. }: &ClusterSnapshot) -> serde_json::Value {
    let info = meta.as_ref().map(|status| membership.cluster_info(status, None)).unwrap_or_default();
    let leads = meta.as_ref().is_some_and(|status| status.role == Role::Leader);
    json!({"leader": info.leader, "peers": peers(&info.replicas, leads)})
}

/// Name, state and lag of each. A follower knows only whether it can reach the others.
fn peers(peers: &[PeerInfo], is_led_here: bool) -> Vec<(&str, &'static str, Option<u64>)> {
    let state = |peer: &PeerInfo| match peer {
        PeerInfo { offline: true, .. } => "offline",
        _ if !is_led_here => "online",
        PeerInfo { current: true, .. } => "current",
        _ => "behind",
    };
    peers.iter().map(|peer| (&*peer.name, state(peer), is_led_here.then_some(peer.lag))).collect()
}

/// The lists of this server, and the last that the others have sent.
pub(super) fn streams(Shared { sampler, reporter, .. }: &Shared) -> Text {
    let sample = sampler.streams();
    let all = sample.value.as_ref()?;
    // Who may look at an edge is not to see the other tenants of its hub.
    let (mut servers, mut silent) = reporter.peer_lists.renew(if all.is_edge { &[] } else { &all.servers });
    let here = sampler.facts().server_name;
    silent.retain(|name| *name != here);
    servers.insert(0, lists(sampler, &sample, |_| true, ROWS_MAX)?);
    let leaderless =
        all.leaderless.iter().filter(|_| !all.is_edge).map(|it| (&it.account, &it.name, &it.servers)).collect();
    Some((to_raw_value(&StreamsDocument { servers, silent, leaderless }).ok()?, sample.pause))
}

/// The streams that are wanted and the consumers, up to so many of each.
pub(super) fn lists(
    sampler: &Sampler,
    sample: &Sample<Option<Streams>>,
    is_wanted: fn(&StreamRow) -> bool,
    rows_max: usize,
) -> Option<Box<RawValue>> {
    let (all, facts) = (sample.value.as_ref()?, sampler.facts());
    let streams = all.streams.iter().filter(|row| is_wanted(row));
    let streams = streams.take(rows_max).map(|row @ StreamRow { summary: it, state, leader, .. }| {
        let (storage, peers) = (if it.is_memory { "memory" } else { "file" }, peers(&row.peers, row.is_led_here()));
        (&*it.account, &it.name, storage, it.messages, it.bytes, it.last_seq, it.consumers, state.name(), leader, peers)
    });
    let document = ServerLists {
        server: &facts.server_name,
        uptime_ms: sample.taken.since(facts.start).as_millis(),
        streams: Table {
            columns: "account name storage messages bytes last_seq consumers state leader peers",
            rows: streams.collect(),
            total: all.led_count,
        },
        consumers: Table {
            columns: "account stream name pending unacknowledged redelivered waiting delivered state \
                deliver_subject filters more_filters ack_policy ack_wait_ms max_ack_pending max_deliver queue",
            rows: all.consumers.iter().take(rows_max).map(consumer).collect(),
            total: all.consumer_count,
        },
    };
    to_raw_value(&document).ok()
}

fn consumer(it @ ConsumerSummary { config, .. }: &ConsumerSummary) -> impl Serialize {
    json!([
        &*it.account,
        &it.stream.name,
        &*it.name,
        it.num_pending,
        it.num_ack_pending,
        it.num_redelivered,
        it.num_waiting,
        it.delivered.consumer_seq,
        consumer_state(it),
        clipped(&config.deliver_subject),
        Vec::from_iter(config.filters().take(FILTERS_MAX).map(|filter| clipped(filter))),
        config.filters().count().saturating_sub(FILTERS_MAX),
        config.ack_policy,
        config.ack_wait / 1_000_000,
        config.max_ack_pending,
        config.max_deliver,
        it.queue.as_deref().map(queue),
    ])
}

fn queue(it: &QueueSummary) -> serde_json::Value {
    json!({
        "order_by": it.settings.order_by.as_ref().map(ToString::to_string),
        "parked": it.parked,
        "blocked_key": it.blocked_key,
        "dead_letter": it.settings.dead_letter,
        "dead_letters_pending": it.dead_letters_pending,
        "dead_letter_error": it.dead_letter_error,
    })
}

/// Why a consumer stands still, if it does. A busy one meets its limits all the time.
fn consumer_state(it @ ConsumerSummary { config, .. }: &ConsumerSummary) -> &'static str {
    let is_recent = |ns: Option<i64>| ns.is_some_and(|ns| ns < STANDSTILL_NS);
    let is_full = u64::try_from(config.max_ack_pending).is_ok_and(|max| (1..=it.num_ack_pending).contains(&max));
    let is_push = !config.deliver_subject.is_empty();
    let has_only_parked = |queue: &QueueSummary| {
        queue.blocked_key.is_some()
            && it.num_ack_pending > 0
            && (queue.is_at_parked_limit || queue.parked == it.num_pending)
    };
    if it.is_paused {
        "paused"
    } else if it.queue.as_ref().is_some_and(|queue| queue.dead_letter_error.is_some()) {
        "dead letters wait"
    } else if is_full && it.num_pending > 0 && !is_recent(it.since_ack_ns) {
        "max_ack_pending reached"
    } else if it.queue.as_deref().is_some_and(has_only_parked) && !is_recent(it.since_ack_ns) {
        "a key is stuck"
    } else if it.num_pending + it.num_ack_pending == 0 || is_recent(it.since_delivery_ns) || is_recent(it.since_ack_ns)
    {
        "ok"
    } else if is_push && !it.push_bound {
        "nobody subscribed"
    } else if !is_push && it.num_waiting == 0 {
        "nobody pulls"
    } else if it.awaits_archive && it.num_pending > 0 {
        "the archive is late"
    } else {
        "ok"
    }
}

pub(super) fn connections(Shared { sampler, .. }: &Shared) -> Text {
    const COLUMNS: &str =
        "cid kind name address account library core seconds subscriptions queued in_msgs out_msgs reason";
    let sample = sampler.connections();
    let all = sample.value.as_ref()?;
    let row = |conn| connection(conn, sample.taken);
    let slow = all.open.iter().take(all.slow_count).chain(&all.cut_off);
    let open_count = all.counts.by_name().iter().map(|(_, count)| *count as usize).sum();
    let document = ConnectionsDocument {
        uptime_ms: sample.taken.since(sampler.facts().start).as_millis(),
        connections: Table { columns: COLUMNS, rows: all.open.iter().map(row).collect(), total: open_count },
        slow: Table { columns: COLUMNS, rows: slow.map(row).collect(), total: all.slow_count + all.cut_off.len() },
    };
    Some((to_raw_value(&document).ok()?, sample.pause))
}

/// `seconds` are those since it was opened, or since it was cut off.
fn connection(conn: &ConnSnapshot, now: Moment) -> impl Serialize {
    (
        conn.cid,
        if conn.mqtt_client().is_some() { "MQTT" } else { conn.kind.name() },
        clipped(&conn.name),
        conn.peer,
        if conn.kind.has_account() { &*conn.account } else { "" },
        (clipped(&conn.lang), clipped(&conn.version)),
        conn.shard,
        now.since(conn.stop.unwrap_or(conn.start)).as_secs(),
        conn.subscription_count,
        conn.pending_bytes,
        conn.flow.in_msgs,
        conn.flow.out_msgs,
        conn.reason,
    )
}

fn clipped(text: &str) -> &str {
    if text.len() <= NAME_CHARS_MAX {
        return text;
    }
    text.char_indices().nth(NAME_CHARS_MAX).map_or(text, |(end, _)| &text[..end])
}
