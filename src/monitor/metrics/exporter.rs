//! The names and labels of prometheus-nats-exporter that dashboards are built on. All are gauges there, and so here.
//!
//! `server_id` is the server's name, which unlike its id stays the same over a restart.

use std::fmt;

use super::Scrape;
use super::families::{Column, Families};
use crate::jetstream::report::{ConsumerSummary, StreamSummary};
use crate::monitor::pages::varz::total;
use crate::monitor::sampler::{StreamRow, Vitals};
use crate::storage::replication::Role;

const STREAM_GAUGES: &[Column<StreamSummary>] = &[
    ("total_messages", "messages", |it| it.messages),
    ("total_bytes", "bytes", |it| it.bytes),
    ("first_seq", "first_seq", |it| it.first_seq),
    ("last_seq", "last_seq", |it| it.last_seq),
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
    let Some((all, totals)) = scrape.streams().zip(*jetstream) else { return Ok(()) };
    let leads = cluster.as_ref().is_none_or(|it| it.meta.as_ref().is_some_and(|status| status.role == Role::Leader));
    let server = [
        ("server_id", &*facts.server_name),
        ("server_name", &*facts.server_name),
        ("cluster", facts.cluster_name()),
        ("domain", facts.domain()),
        ("is_meta_leader", word(leads)),
    ];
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
    let streams = || scrape.chosen_streams().map(|row| ((server, stream_labels(row)), &row.summary));
    for (name, field, value) in STREAM_GAUGES {
        let series = streams().map(|(labels, stream)| (labels, value(stream)));
        out.gauges(&format!("{prefix}_stream_{name}"), &format!("{field} of a stream's state."), series)?;
    }
    let limits = streams().map(|(labels, stream)| (labels, stream.max_msgs));
    out.gauges(&format!("{prefix}_stream_limit_messages"), "max_msgs of a stream; -1 is none.", limits)?;
    let limits = streams().map(|(labels, stream)| (labels, stream.max_bytes));
    out.gauges(&format!("{prefix}_stream_limit_bytes"), "max_bytes of a stream; -1 is none.", limits)?;
    CONSUMER_GAUGES.iter().try_for_each(|(name, field, value)| {
        let series = scrape.chosen_consumers().map(|it| ((server, consumer_labels(it)), value(it)));
        out.gauges(&format!("{prefix}_consumer_{name}"), &format!("{field} of a consumer."), series)
    })
}

fn stream_labels(row: &StreamRow) -> [(&str, &str); 3] {
    let StreamSummary { account, name, .. } = &row.summary;
    [("account", account), ("stream_name", name), ("is_stream_leader", word(row.is_led_here()))]
}

/// Only the leader of a stream tells of its consumers.
fn consumer_labels(consumer: &ConsumerSummary) -> [(&str, &str); 5] {
    [
        ("account", &consumer.account),
        ("stream_name", &consumer.stream.name),
        ("is_stream_leader", "true"),
        ("consumer_name", &consumer.name),
        ("is_consumer_leader", "true"),
    ]
}

fn word(is_so: bool) -> &'static str {
    if is_so { "true" } else { "false" }
}
