//! The names and labels of prometheus-nats-exporter that dashboards are built on. All are gauges there, and so here.
//!
//! `server_id` is the server's name, which unlike its id stays the same over a restart.

use std::cmp::Reverse;
use std::collections::HashSet;
use std::fmt;

use super::Scrape;
use super::families::{Column, Families};
use crate::jetstream::api::config::origins::StreamSourceInfo;
use crate::jetstream::report::{ConsumerSummary, StreamSummary};
use crate::monitor::pages::jsz::Stats;
use crate::monitor::pages::varz::total;
use crate::monitor::sampler::{StreamRow, Vitals};
use crate::storage::replication::Role;

type Labels<'a, const N: usize> = [(&'a str, &'a str); N];

const ACCOUNT_GAUGES: &[Column<Stats>] = &[
    ("max_memory", "reserved_memory", |it| it.reserved_memory),
    ("max_storage", "reserved_storage", |it| it.reserved_storage),
    ("memory_used", "memory", |it| it.memory),
    ("storage_used", "storage", |it| it.storage),
];

const STREAM_GAUGES: &[Column<StreamSummary>] = &[
    ("total_messages", "messages", |it| it.messages),
    ("total_bytes", "bytes", |it| it.bytes),
    ("first_seq", "first_seq", |it| it.first_seq),
    ("last_seq", "last_seq", |it| it.last_seq),
    ("subject_count", "num_subjects", |it| it.subjects),
];

const CONSUMER_GAUGES: &[Column<ConsumerSummary>] = &[
    ("delivered_consumer_seq", "delivered.consumer_seq", |it| it.delivered.consumer_seq),
    ("delivered_stream_seq", "delivered.stream_seq", |it| it.delivered.stream_seq),
    ("ack_floor_consumer_seq", "ack_floor.consumer_seq", |it| it.ack_floor.consumer_seq),
    ("ack_floor_stream_seq", "ack_floor.stream_seq", |it| it.ack_floor.stream_seq),
    ("num_pending", "num_pending", |it| it.num_pending),
    ("num_ack_pending", "num_ack_pending", |it| it.num_ack_pending),
    ("num_redelivered", "num_redelivered", |it| it.num_redelivered),
    ("num_waiting", "num_waiting", |it| it.num_waiting),
];

pub(super) fn encode(scrape: &Scrape, out: &mut Families<'_>) -> fmt::Result {
    let prefix = scrape.params.prefix.as_deref();
    varz(scrape, prefix.unwrap_or("gnatsd"), out)?;
    jsz(scrape, prefix.unwrap_or("jetstream"), out)
}

fn varz(scrape: &Scrape, prefix: &str, out: &mut Families<'_>) -> fmt::Result {
    let Some(connections) = scrape.connections() else { return Ok(()) };
    let Vitals { facts, shards, jetstream, resident_bytes, processor_percent, .. } = &scrape.vitals;
    let sum = total(shards);
    let counts = [
        ("connections", sum.connections),
        ("total_connections", facts.total_connections),
        ("max_connections", facts.options.max_connections as u64),
        ("subscriptions", sum.subscriptions),
        ("routes", connections.counts.routes),
        ("leafnodes", connections.counts.leafs),
        ("in_msgs", sum.in_msgs),
        ("in_bytes", sum.in_bytes),
        ("out_msgs", sum.out_msgs),
        ("out_bytes", sum.out_bytes),
        ("slow_consumers", sum.slow_consumers),
        ("mem", *resident_bytes),
    ];
    let stored = jetstream.iter().flat_map(|totals| {
        [
            ("jetstream_stats_memory", totals.memory as f64),
            ("jetstream_stats_storage", totals.storage as f64),
            ("jetstream_stats_api_errors", totals.errors as f64),
            ("jetstream_config_max_memory", totals.max_memory as f64),
            ("jetstream_config_max_storage", totals.max_storage as f64),
        ]
    });
    let counts = counts.into_iter().map(|(field, count)| (field, count as f64));
    counts.chain([("cpu", *processor_percent)]).chain(stored).try_for_each(|(field, value)| {
        let series = [([("server_id", &*facts.server_name)], value)];
        out.gauges(&format!("{prefix}_varz_{field}"), &format!("{field} of /varz."), series)
    })
}

fn jsz(scrape: &Scrape, prefix: &str, out: &mut Families<'_>) -> fmt::Result {
    let Vitals { facts, cluster, jetstream, .. } = &scrape.vitals;
    let leads = cluster.as_ref().is_none_or(|it| it.meta.as_ref().is_some_and(|status| status.role == Role::Leader));
    let server = [
        ("server_id", &*facts.server_name),
        ("server_name", &*facts.server_name),
        ("cluster", facts.cluster_name()),
        ("domain", facts.domain()),
        ("is_meta_leader", word(leads)),
    ];
    let disabled = [(server, u64::from(jetstream.is_none()))];
    out.gauges(&format!("{prefix}_server_jetstream_disabled"), "1 without JetStream.", disabled)?;
    let Some((all, totals)) = scrape.streams().zip(*jetstream) else { return Ok(()) };
    for (name, help, value) in [
        ("total_streams", "Streams with a replica here.", all.stream_count() as f64),
        ("total_consumers", "Consumers of the streams that this server leads.", all.consumer_count as f64),
        ("total_messages", "Messages on this server.", all.messages as f64),
        ("total_message_bytes", "Size of the messages on this server.", all.bytes as f64),
        ("max_memory", "What streams in memory may take.", totals.max_memory as f64),
        ("max_storage", "What streams in files may take.", totals.max_storage as f64),
    ] {
        out.gauges(&format!("{prefix}_server_{name}"), help, [(server, value)])?;
    }
    accounts(scrape, prefix, server, out)?;
    streams(scrape, prefix, server, out)?;
    origins(scrape, prefix, server, out)?;
    consumers(scrape, prefix, server, out)
}

/// Those that store the most.
fn accounts(scrape: &Scrape, prefix: &str, server: Labels<'_, 5>, out: &mut Families<'_>) -> fmt::Result {
    let served = scrape.vitals.accounts.values().filter(|account| account.limits.is_some());
    let mut chosen: Vec<_> = served.map(|account| (&*account.name, Stats::of_account(account))).collect();
    chosen.sort_by_key(|(_, stats)| Reverse(stats.memory + stats.storage));
    chosen.truncate(scrape.params.limit);
    ACCOUNT_GAUGES.iter().try_for_each(|(name, field, value)| {
        let series = chosen.iter().map(|(id, stats)| ((server, account_labels(scrape, id)), value(stats) as f64));
        out.gauges(&format!("{prefix}_account_{name}"), &format!("{field} of an account in /jsz."), series)
    })
}

fn streams(scrape: &Scrape, prefix: &str, server: Labels<'_, 5>, out: &mut Families<'_>) -> fmt::Result {
    let streams = || scrape.chosen_streams().map(|row| ((server, stream_labels(scrape, row)), &row.summary));
    for (name, field, value) in STREAM_GAUGES {
        let series = streams().map(|(labels, stream)| (labels, value(stream)));
        out.gauges(&format!("{prefix}_stream_{name}"), &format!("{field} of a stream's state."), series)?;
    }
    let limits = streams().map(|(labels, stream)| (labels, stream.max_msgs));
    out.gauges(&format!("{prefix}_stream_limit_messages"), "max_msgs of a stream; -1 is none.", limits)?;
    let limits = streams().map(|(labels, stream)| (labels, stream.max_bytes));
    out.gauges(&format!("{prefix}_stream_limit_bytes"), "max_bytes of a stream; -1 is none.", limits)?;
    let counts = streams().filter_map(|(labels, stream)| Some((labels, stream.consumers? as u64)));
    out.gauges(&format!("{prefix}_stream_consumer_count"), "Consumers of a stream that this server leads.", counts)
}

/// The mirrors and sources of the chosen streams that are furthest behind.
fn origins(scrape: &Scrape, prefix: &str, server: Labels<'_, 5>, out: &mut Families<'_>) -> fmt::Result {
    let mirrors = scrape.chosen_streams().filter_map(|row| Some((row, row.summary.origins.mirror.as_deref()?)));
    let sources = scrape.chosen_streams().flat_map(|row| row.summary.origins.sources.iter().map(move |it| (row, it)));
    for (kind, mut all) in [("mirror", Vec::from_iter(mirrors)), ("source", Vec::from_iter(sources))] {
        all.sort_by_key(|(_, origin)| Reverse(origin.lag));
        let keys = ["name", "api", "deliver"].map(|key| format!("{kind}_{key}"));
        let all = all.into_iter().map(|(row, it)| ((stream_labels(scrape, row), origin_labels(&keys, it)), it));
        // Sources that differ only in their filters have the same labels, and a series must not come twice.
        let mut seen = HashSet::new();
        let chosen: Vec<_> = all.filter(|(labels, _)| seen.insert(*labels)).take(scrape.params.limit).collect();
        let lags = chosen.iter().map(|(labels, origin)| ((server, *labels), origin.lag as f64));
        out.gauges(&format!("{prefix}_stream_{kind}_lag"), "Messages that are not copied yet.", lags)?;
        let ages = chosen.iter().map(|(labels, origin)| ((server, *labels), origin.active));
        let help = "Time since the origin was heard; -1 is never.";
        out.gauges(&format!("{prefix}_stream_{kind}_active_duration_ns"), help, ages)?;
    }
    Ok(())
}

fn consumers(scrape: &Scrape, prefix: &str, server: Labels<'_, 5>, out: &mut Families<'_>) -> fmt::Result {
    let consumers = || scrape.chosen_consumers().map(|it| ((server, consumer_labels(scrape, it)), it));
    for (name, field, value) in CONSUMER_GAUGES {
        let series = consumers().map(|(labels, it)| (labels, value(it)));
        out.gauges(&format!("{prefix}_consumer_{name}"), &format!("{field} of a consumer."), series)?;
    }
    let ages = consumers().filter_map(|(labels, it)| Some((labels, it.since_delivery_ns? as f64 / 1e9)));
    out.gauges(&format!("{prefix}_consumer_last_delivery_seconds"), "Time since the last delivery.", ages)?;
    let ages = consumers().filter_map(|(labels, it)| Some((labels, it.since_ack_ns? as f64 / 1e9)));
    out.gauges(&format!("{prefix}_consumer_last_ack_seconds"), "Time since the last acknowledgement.", ages)
}

/// The exporter has the name of a JWT in `account` too, but released versions of Leat have its key there.
fn account_labels<'a>(scrape: &'a Scrape, id: &'a str) -> Labels<'a, 3> {
    let access = &scrape.vitals.facts.access;
    let name = access.account_named(id.as_bytes()).map_or(id, |number| &access.account(number).name_tag);
    [("account", id), ("account_name", name), ("account_id", id)]
}

fn stream_labels<'a>(scrape: &'a Scrape, row: &'a StreamRow) -> (Labels<'a, 3>, Labels<'a, 2>) {
    let StreamSummary { account, name, .. } = &row.summary;
    (account_labels(scrape, account), [("stream_name", name), ("is_stream_leader", word(row.is_led_here()))])
}

fn origin_labels<'a>([name, api, deliver]: &'a [String; 3], origin: &'a StreamSourceInfo) -> Labels<'a, 3> {
    let external = origin.external.as_ref();
    [(name, &origin.name), (api, external.map_or("", |it| &it.api)), (deliver, external.map_or("", |it| &it.deliver))]
}

/// Only the leader of a stream tells of its consumers.
fn consumer_labels<'a>(scrape: &'a Scrape, consumer: &'a ConsumerSummary) -> (Labels<'a, 3>, Labels<'a, 4>) {
    let own = [
        ("stream_name", &*consumer.stream.name),
        ("is_stream_leader", "true"),
        ("consumer_name", &*consumer.name),
        ("is_consumer_leader", "true"),
    ];
    (account_labels(scrape, &consumer.account), own)
}

fn word(is_so: bool) -> &'static str {
    if is_so { "true" } else { "false" }
}
