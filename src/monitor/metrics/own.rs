//! Leat's own metrics. The manual's page `monitoring` lists them, and a test holds it against them.

use std::cmp::Reverse;
use std::fmt;
use std::sync::atomic::Ordering::Relaxed;
use std::time::SystemTime;

use super::Scrape;
use super::families::{Column, Families};
use crate::auth::accounts::load::AccountLoad;
use crate::backup::Report;
use crate::base::version::VERSION;
use crate::jetstream::api::answers::PeerInfo;
use crate::jetstream::report::{ConsumerSummary, QueueSummary};
use crate::monitor::LogReport;
use crate::monitor::pages::varz::memory_by_purpose;
use crate::monitor::sampler::{State, StreamRow, Vitals};
use crate::shard::snapshot::{PerKind, ShardSnapshot};
use crate::storage::replication::Role;

const CORE_COUNTERS: &[Column<ShardSnapshot>] = &[
    ("leat_core_received_messages", "Messages from clients and other servers.", |it| it.counters.in_msgs),
    ("leat_core_received_bytes", "Payload of the received messages.", |it| it.counters.in_bytes),
    ("leat_core_sent_messages", "Messages to clients and other servers.", |it| it.counters.out_msgs),
    ("leat_core_sent_bytes", "Payload of the sent messages.", |it| it.counters.out_bytes),
    ("leat_core_stalls", "Times that a publisher had to wait for a slow subscriber.", |it| it.counters.stalled_clients),
];

const CORE_GAUGES: &[Column<ShardSnapshot>] = &[
    ("leat_core_clients", "Open connections of clients.", |it| it.counters.connections),
    ("leat_core_subscriptions", "Subscriptions of clients.", |it| it.counters.subscriptions),
    ("leat_core_storage_faults", "Full, failed or blocked disks among the core's logs.", |it| {
        it.service.as_ref().map_or(0, |service| service.faults.len() as u64)
    }),
];

const LOG_COUNTERS: &[Column<LogReport>] = &[
    ("leat_log_published_bytes", "Records of new messages.", |it| it.written.fresh),
    ("leat_log_written_bytes", "All that was written, with checkpoints, copies and padding.", |it| it.written.all),
    ("leat_cache_hits", "Reads that the cache has served.", |it| it.cache.hits),
    ("leat_cache_misses", "Reads that had to wait for the disk.", |it| it.cache.misses),
    ("leat_cleaning_segments", "Segments that cleaning has emptied.", |it| it.written.cleaned_segments),
    ("leat_cleaning_moved_bytes", "Messages that cleaning has written again.", |it| it.written.moved),
    ("leat_cleaning_reclaimed_bytes", "Garbage in the segments that were emptied.", |it| it.written.reclaimed),
    ("leat_elections_won", "Elections that a replica here has won.", |it| it.elections.won),
    ("leat_leaders_lost", "Times that a replica here has lost its leader or its lead.", |it| it.elections.leaders_lost),
    ("leat_repaired_messages", "Damaged messages that were restored from another replica.", |it| it.repairs.repaired),
    ("leat_lost_messages", "Messages that were removed because no replica could read them.", |it| it.repairs.lost),
];

const LOG_GAUGES: &[Column<LogReport>] = &[
    ("leat_log_file_bytes", "Size of the log's files.", |it| it.file_bytes),
    ("leat_cache_bytes", "What the cache holds.", |it| it.cache.bytes as u64),
    ("leat_cache_limit_bytes", "What the cache may hold at the moment.", |it| it.cache.limit as u64),
    ("leat_cleaning_holds_publishers", "1 while publishers wait for cleaning.", |it| it.awaits_cleaning.into()),
    ("leat_copies_set_aside", "Copies of streams that are kept and not served.", |it| it.set_aside),
    ("leat_damaged_messages", "Messages of replicas that are unreadable and wait for repair.", |it| it.repairs.damaged),
];

const MQTT_GAUGES: &[Column<AccountLoad>] = &[
    ("leat_account_mqtt_clients", "Clients of MQTT that have logged in.", |it| it.mqtt.clients.load(Relaxed)),
    ("leat_account_mqtt_sessions", "Persistent sessions, on their leader.", |it| it.mqtt.sessions.load(Relaxed)),
    ("leat_account_mqtt_queued_messages", "All their queues together.", |it| it.mqtt.queued_messages.load(Relaxed)),
];

const STREAM_GAUGES: &[Column<StreamRow>] = &[
    ("leat_stream_messages", "Messages in the replica here.", |it| it.summary.messages),
    ("leat_stream_bytes", "Size of the messages in the replica here.", |it| it.summary.bytes),
    ("leat_stream_is_leader", "1 if this server leads the stream.", |it| it.is_led_here().into()),
    ("leat_stream_has_leader", "1 if it has a leader that reaches a majority.", |it| {
        (it.state != State::Leaderless).into()
    }),
];

const REPLICA_GAUGES: &[Column<PeerInfo>] = &[
    ("leat_replica_lag_entries", "Committed entries that a follower lacks, as the leader knows.", |it| it.lag),
    ("leat_replica_current", "1 if a follower can be reached and keeps up.", |it| it.current.into()),
];

const CONSUMER_GAUGES: &[Column<ConsumerSummary>] = &[
    ("leat_consumer_pending_messages", "Messages that are not delivered yet: the lag.", |it| it.num_pending),
    ("leat_consumer_unacknowledged_messages", "Delivered messages that wait for their answer.", |it| {
        it.num_ack_pending
    }),
    ("leat_consumer_redelivered_messages", "Those that were delivered more than once.", |it| it.num_redelivered),
    ("leat_consumer_ack_floor_sequence", "Number in the stream up to which all is acknowledged.", |it| {
        it.ack_floor.stream_seq
    }),
];

const QUEUE_GAUGES: &[Column<QueueSummary>] = &[
    ("leat_consumer_parked_messages", "Pending messages that wait for their key.", |it| it.parked),
    ("leat_consumer_pending_dead_letters", "Dead letters that their target has not stored yet.", |it| {
        it.dead_letters_pending
    }),
    ("leat_consumer_dead_letter_target_failing", "1 if the target is full, missing or refuses.", |it| {
        it.dead_letter_error.is_some().into()
    }),
];

const BACKUP_COUNTERS: &[Column<Report>] = &[
    ("leat_backup_requests", "Requests to the archive, without their pages and retries.", |it| it.requests),
    ("leat_backup_uploaded_bytes", "Size of the objects that were written.", |it| it.uploaded_bytes),
    ("leat_backup_failures", "Attempts that have failed.", |it| it.failures),
];

const BACKUP_GAUGES: &[Column<Report>] = &[
    ("leat_backup_lag_seconds", "The archive has all that is older.", |it| (it.now - it.covered) / 1_000_000_000),
    ("leat_backup_interval_seconds", "How often changes are written.", |it| it.interval / 1_000_000_000),
    ("leat_backup_pending_streams", "Streams with changes that are still to be written.", |it| {
        it.pending_streams as u64
    }),
    ("leat_backup_left_out_streams", "Streams that are lost, or kept and not served.", |it| it.left_out_streams as u64),
    ("leat_backup_streams_with_losses", "Streams that have lost changes which the archive keeps.", |it| {
        it.streams_with_losses as u64
    }),
    ("leat_backup_failing", "1 while a failure has not been made good.", |it| it.failure.is_some().into()),
];

const TIERING_COUNTERS: &[Column<Report>] = &[
    ("leat_tiering_requests", "Requests to the archive, without their pages and retries.", |it| it.requests),
    ("leat_tiering_uploaded_bytes", "Size of the objects that were written.", |it| it.uploaded_bytes),
    ("leat_tiering_failures", "Attempts to write or read that have failed.", |it| it.failures),
];

const TIERING_GAUGES: &[Column<Report>] = &[
    ("leat_tiering_archived_bytes", "Messages in the archive, of the streams that are led here.", |it| {
        it.archived_bytes
    }),
    ("leat_tiering_pending_streams", "Streams with objects that are still to be written.", |it| {
        it.pending_streams as u64
    }),
    ("leat_tiering_lost_streams", "Streams with objects that the store lacks and has not deleted.", |it| {
        it.left_out_streams as u64
    }),
    ("leat_tiering_failing", "1 while a failure has not been made good.", |it| it.failure.is_some().into()),
];

pub(super) fn encode(scrape: &Scrape, out: &mut Families<'_>) -> fmt::Result {
    server(scrape, out)?;
    cores(&scrape.vitals, out)?;
    connections(scrape, out)?;
    accounts(scrape, out)?;
    logs(&scrape.vitals, out)?;
    archiver(scrape.vitals.facts.backup_report(), BACKUP_COUNTERS, BACKUP_GAUGES, out)?;
    archiver(scrape.vitals.facts.tiering_report(), TIERING_COUNTERS, TIERING_GAUGES, out)?;
    jetstream(&scrape.vitals, out)?;
    streams(scrape, out)
}

/// Of the consumers with an order per key or a target for dead letters.
fn queues(scrape: &Scrape, out: &mut Families<'_>) -> fmt::Result {
    let series = |value: fn(&QueueSummary) -> u64| {
        scrape.chosen_consumers().filter_map(move |it| {
            let labels = [("account", &*it.account), ("stream", &*it.stream.name), ("consumer", &*it.name)];
            Some((labels, value(it.queue.as_ref()?)))
        })
    };
    QUEUE_GAUGES.iter().try_for_each(|(name, help, value)| out.gauges(name, help, series(*value)))?;
    let stored = series(|it| it.dead_letters_stored);
    out.counters("leat_consumer_dead_letters", "Dead letters that the target has stored.", stored)
}

fn server(scrape: &Scrape, out: &mut Families<'_>) -> fmt::Result {
    let (vitals, facts) = (&scrape.vitals, &scrape.vitals.facts);
    let unix = |time: SystemTime| time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_secs();
    let labels = [("version", VERSION), ("server_name", &*facts.server_name), ("cluster_name", facts.cluster_name())];
    out.gauges("leat_server_info", "Always 1; the labels describe the server.", [(labels, 1_u64)])?;
    out.gauge("leat_healthy", "1 if /healthz succeeds and all cores answer.", u64::from(scrape.is_healthy))?;
    let expiry = facts.certificate_not_after.map(unix);
    out.optional("leat_certificate_expiry_timestamp_seconds", "When a certificate for clients expires.", expiry)?;
    out.gauge("process_start_time_seconds", "When the server was started.", unix(facts.start.label))?;
    out.counter("process_cpu_seconds", "Processor time of all threads.", vitals.processor_seconds)?;
    out.gauge("process_resident_memory_bytes", "Resident size of the process.", vitals.resident_bytes)?;
    let memory = memory_by_purpose(&vitals.shards, vitals.resident_bytes);
    let memory = memory.map(|(purpose, bytes)| ([("purpose", purpose)], bytes));
    out.gauges("leat_memory_bytes", "Memory by what it is used for.", memory)?;
    out.optional("leat_memory_limit_bytes", "The memory budget of the process.", facts.options.memory_limit())?;
    let ages = [
        scrape.streams.as_ref().map(|sample| ([("sample", "streams")], sample.age().as_secs_f64())),
        scrape.connections.as_ref().map(|sample| ([("sample", "connections")], sample.age().as_secs_f64())),
    ];
    out.gauges("leat_sample_age_seconds", "Age of the numbers that scrapes share.", ages.into_iter().flatten())
}

fn cores(Vitals { facts, shards, .. }: &Vitals, out: &mut Families<'_>) -> fmt::Result {
    let is_up = |core| u64::from(shards.iter().any(|shard| usize::from(shard.shard) == core));
    let up = (0..facts.options.cores.len()).map(|core| ([("core", core)], is_up(core)));
    out.gauges("leat_core_up", "1 if the core has answered within two seconds.", up)?;
    let cpu = shards.iter().map(|shard| ([("core", shard.shard)], shard.cpu_time.as_secs_f64()));
    out.counters("leat_core_cpu_seconds", "Processor time of the core's thread.", cpu)?;
    let of_each = |value: fn(&ShardSnapshot) -> u64| shards.iter().map(move |it| ([("core", it.shard)], value(it)));
    CORE_COUNTERS.iter().try_for_each(|(name, help, value)| out.counters(name, help, of_each(*value)))?;
    CORE_GAUGES.iter().try_for_each(|(name, help, value)| out.gauges(name, help, of_each(*value)))
}

fn connections(scrape: &Scrape, out: &mut Families<'_>) -> fmt::Result {
    let Vitals { facts, shards, .. } = &scrape.vitals;
    out.counter("leat_accepted_clients", "Connections of clients since the start.", facts.total_connections)?;
    out.gauge("leat_clients_limit", "Clients that may be connected.", facts.options.max_connections)?;
    // A sum without some cores would look like a counter that began again.
    let Some(all) = scrape.connections() else { return Ok(()) };
    let by_kind = |counts: PerKind| counts.by_name().map(|(kind, count)| ([("kind", kind)], count));
    out.gauges("leat_connections", "Open connections.", by_kind(all.counts))?;
    out.gauge("leat_slow_connections", "Open connections that are behind with reading.", all.slow_count)?;
    out.gauge("leat_queued_bytes", "Output that connections have not taken yet.", all.queued_bytes)?;
    let slow = by_kind(shards.iter().map(|shard| shard.closed.slow).sum());
    out.counters("leat_slow_consumers", "Connections that were cut off for reading too slowly.", slow)?;
    let stale = by_kind(shards.iter().map(|shard| shard.closed.stale).sum());
    out.counters("leat_stale_connections", "Connections that were cut off for not answering pings.", stale)
}

fn accounts(scrape: &Scrape, out: &mut Families<'_>) -> fmt::Result {
    let largest = |value: fn(&AccountLoad) -> u64| {
        let all = scrape.vitals.facts.access.present().map(|(_, it)| ([("account", &*it.name)], value(&it.load)));
        let mut series = Vec::from_iter(all.filter(|(_, value)| *value > 0));
        series.sort_by_key(|(_, value)| Reverse(*value));
        series.into_iter().take(scrape.params.limit)
    };
    let dropped = largest(|it| it.dropped_republishes.load(Relaxed));
    out.counters(
        "leat_account_dropped_republishes",
        "Stored messages that a bound kept from being republished.",
        dropped,
    )?;
    let dropped = largest(|it| it.dropped_messages.load(Relaxed));
    out.counters(
        "leat_account_dropped_messages",
        "Publishes and requests that could not wait for their stream.",
        dropped,
    )?;
    let missed = largest(|it| it.mqtt.missed_messages.load(Relaxed));
    out.counters("leat_account_mqtt_missed_messages", "Messages for sessions whose queues were full.", missed)?;
    MQTT_GAUGES.iter().try_for_each(|(name, help, value)| out.gauges(name, help, largest(*value)))?;
    let waits = largest(|it| it.rate_wait_ns.load(Relaxed)).map(|(labels, ns)| (labels, ns as f64 / 1e9));
    out.counters("leat_account_rate_wait_seconds", "Time that clients have waited for a rate limit.", waits)?;
    let memory = largest(|it| it.memory_bytes() as u64);
    out.gauges("leat_account_memory_bytes", "Estimate for indexes, consumers and subscriptions.", memory)
}

fn logs(Vitals { shards, .. }: &Vitals, out: &mut Families<'_>) -> fmt::Result {
    let times = LogReport::all(shards).map(|log| ([("log", log.id.0)], log.written));
    out.commit_times("leat_flush_duration_seconds", "From the start of a write until it is on disk.", times)?;
    let of_each = |value: fn(&LogReport) -> u64| LogReport::all(shards).map(move |it| ([("log", it.id.0)], value(it)));
    LOG_COUNTERS.iter().try_for_each(|(name, help, value)| out.counters(name, help, of_each(*value)))?;
    LOG_GAUGES.iter().try_for_each(|(name, help, value)| out.gauges(name, help, of_each(*value)))
}

fn archiver(
    report: Option<Report>,
    counters: &[Column<Report>],
    gauges: &[Column<Report>],
    out: &mut Families<'_>,
) -> fmt::Result {
    let Some(report) = report else { return Ok(()) };
    counters.iter().try_for_each(|(name, help, value)| out.counter(name, help, value(&report)))?;
    gauges.iter().try_for_each(|(name, help, value)| out.gauge(name, help, value(&report)))
}

fn jetstream(vitals: &Vitals, out: &mut Families<'_>) -> fmt::Result {
    let Some(totals) = vitals.jetstream.filter(|_| vitals.is_complete()) else { return Ok(()) };
    let (memory, file) = ([("storage", "memory")], [("storage", "file")]);
    let stored = [(memory, totals.memory), (file, totals.storage)];
    out.gauges("leat_jetstream_stored_bytes", "Size of the messages on this server.", stored)?;
    let limits = [(memory, totals.max_memory), (file, totals.max_storage)].into_iter().filter(|(_, limit)| *limit >= 0);
    out.gauges("leat_jetstream_limit_bytes", "What the messages on this server may take.", limits)?;
    out.counter("leat_jetstream_requests", "Requests of the JetStream API.", totals.requests)?;
    out.counter("leat_jetstream_request_errors", "Requests that were answered with an error.", totals.errors)?;
    let Some(cluster) = &vitals.cluster else { return Ok(()) };
    let has_leader = cluster.meta.as_ref().is_some_and(|status| status.has_quorum);
    out.gauge(
        "leat_meta_has_leader",
        "1 if the meta group has a leader that reaches a majority.",
        u64::from(has_leader),
    )?;
    let leads = cluster.meta.as_ref().is_some_and(|status| status.role == Role::Leader);
    out.gauge("leat_meta_is_leader", "1 if this server leads the meta group.", u64::from(leads))
}

fn streams(scrape: &Scrape, out: &mut Families<'_>) -> fmt::Result {
    let Some(all) = scrape.streams() else { return Ok(()) };
    let by_state = State::ALL.map(|state| ([("state", state.name())], all.stream_counts[state as usize]));
    out.gauges("leat_streams", "Streams with a replica here.", by_state)?;
    out.gauge("leat_consumers", "Consumers of the streams that this server leads.", all.consumer_count)?;
    out.gauge("leat_pending_messages", "The lag of all those consumers together.", all.pending)?;
    let omitted = [
        ([("kind", "stream")], all.stream_count() - scrape.chosen_streams().count()),
        ([("kind", "consumer")], all.durable_count - scrape.chosen_consumers().count()),
    ];
    out.gauges("leat_omitted", "Streams and durable consumers that have no series because of the limit.", omitted)?;
    for (name, help, value) in STREAM_GAUGES {
        out.gauges(name, help, scrape.chosen_streams().map(|row| (stream_labels(row), value(row))))?;
    }
    for (name, help, value) in REPLICA_GAUGES {
        let led = scrape.chosen_streams().filter(|row| row.is_led_here());
        let peers = led.flat_map(|row| row.peers.iter().map(move |peer| (row, peer)));
        out.gauges(name, help, peers.map(|(row, it)| ((stream_labels(row), [("peer", peer_name(it))]), value(it))))?;
    }
    queues(scrape, out)?;
    for (name, help, value) in CONSUMER_GAUGES {
        let series = scrape
            .chosen_consumers()
            .map(|it| ([("account", &*it.account), ("stream", &*it.stream.name), ("consumer", &*it.name)], value(it)));
        out.gauges(name, help, series)?;
    }
    Ok(())
}

fn stream_labels(row: &StreamRow) -> [(&str, &str); 2] {
    [("account", &row.summary.account), ("stream", &row.summary.name)]
}

/// Two servers whose names are not known yet must not share a series.
fn peer_name(peer: &PeerInfo) -> &str {
    if peer.name.is_empty() { &peer.peer } else { &peer.name }
}
