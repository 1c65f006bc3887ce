//! What the scripts of the page ask for. Counters are those since the start, with the time of the sample; the scripts make
//! rates of them.

use std::time::Duration;

use serde::Serialize;
use serde_json::json;
use serde_json::value::to_raw_value;

use super::Text;
use crate::base::clock::Moment;
use crate::base::version::VERSION;
use crate::jetstream::api::answers::PeerInfo;
use crate::jetstream::cluster::ClusterSnapshot;
use crate::monitor::LogReport;
use crate::monitor::pages::varz::total;
use crate::monitor::sampler::{Sampler, StreamRow};
use crate::shard::snapshot::ConnSnapshot;
use crate::storage::log::COMMIT_BOUNDS_US;
use crate::storage::replication::Role;

/// Characters that are shown of what a client says about itself.
const NAME_CHARS_MAX: usize = 200;

/// Rows without the names of their fields, which would be most of the bytes.
#[derive(Serialize)]
struct Table<R> {
    /// The names, with blanks between them.
    columns: &'static str,
    rows: Vec<R>,
    /// The rows and those that were left out.
    total: usize,
}

#[derive(Serialize)]
struct StreamsDocument<S, C> {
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
pub(super) fn server(sampler: &Sampler) -> Text {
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
        "memory": vitals.memory_by_purpose(),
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

pub(super) fn streams(sampler: &Sampler) -> Text {
    let sample = sampler.streams();
    let all = sample.value.as_ref()?;
    let streams = all.streams.iter().map(|row @ StreamRow { summary: it, state, leader, .. }| {
        let (storage, peers) = (if it.is_memory { "memory" } else { "file" }, peers(&row.peers, row.is_led_here()));
        (&*it.account, &it.name, storage, it.messages, it.bytes, it.last_seq, it.consumers, state.name(), leader, peers)
    });
    let consumers = all.consumers.iter().map(|it| {
        let (stream, delivered) = (&it.stream.name, it.delivered.consumer_seq);
        (
            &*it.account,
            stream,
            &*it.name,
            it.num_pending,
            it.num_ack_pending,
            it.num_redelivered,
            it.num_waiting,
            delivered,
        )
    });
    let document = StreamsDocument {
        uptime_ms: sample.taken.since(sampler.facts().start).as_millis(),
        streams: Table {
            columns: "account name storage messages bytes last_seq consumers state leader peers",
            rows: streams.collect(),
            total: all.stream_count(),
        },
        consumers: Table {
            columns: "account stream name pending unacknowledged redelivered waiting delivered",
            rows: consumers.collect(),
            total: all.consumer_count,
        },
    };
    Some((to_raw_value(&document).ok()?, sample.pause))
}

pub(super) fn connections(sampler: &Sampler) -> Text {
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
        conn.kind.name(),
        clipped(&conn.name),
        conn.peer,
        if conn.kind.has_account() { &*conn.account } else { "" },
        (clipped(&conn.lang), clipped(&conn.version)),
        conn.shard,
        now.since(conn.stop.unwrap_or(conn.start)).as_secs(),
        conn.subscription_count,
        conn.pending_bytes,
        conn.in_msgs,
        conn.out_msgs,
        conn.reason,
    )
}

fn clipped(text: &str) -> &str {
    if text.len() <= NAME_CHARS_MAX {
        return text;
    }
    text.char_indices().nth(NAME_CHARS_MAX).map_or(text, |(end, _)| &text[..end])
}
