//! The streams, buckets and consumers of the workloads, configured as the official clients do by default.

use std::time::Duration;

use serde_json::{Value, json};

use super::args::Workload;
use crate::cluster::Cluster;
use crate::failure::{Failure, Outcome};

pub(super) const WORKERS: usize = 10;
pub(super) const SERVICES: usize = 100;
pub(super) const DEVICES: usize = 900;
pub(super) const WATCHERS: usize = 100;

/// The keys that are put in turn while they are watched.
pub(super) const WATCHED_KEYS: usize = 50;

/// The keys of the bucket that is read.
pub(super) const KEYS: usize = 20;
pub(super) const VALUE_BYTES: usize = 128;

/// The stream of the bucket.
pub(super) const BUCKET: &str = "KV_settings";

/// A subject and a body.
pub(super) type Request = (String, String);

/// Makes the streams of a workload, with the keys that it reads.
pub(super) async fn create_streams(cluster: &Cluster, workload: Workload) -> Outcome<()> {
    let stream =
        |name: &str, retention| json!({"name": name, "subjects": [format!("{name}.>")], "retention": retention});
    let configs = match workload {
        Workload::Jobs => vec![stream("jobs", "workqueue")],
        Workload::Services => (0..SERVICES).map(|number| stream(&service(number).0, "limits")).collect(),
        Workload::Devices => vec![stream("devices", "interest")],
        Workload::Watchers | Workload::Gets | Workload::Listings => vec![json!({
            "name": BUCKET, "subjects": ["$KV.settings.>"], "max_msgs_per_subject": 1, "discard": "new",
            "allow_rollup_hdrs": true, "deny_delete": true, "allow_direct": true,
        })],
    };
    for config in configs {
        cluster.create_stream(config).await?;
    }
    if matches!(workload, Workload::Gets | Workload::Listings) {
        cluster.await_health().await?;
        cluster.request_all(0, (0..KEYS).map(|number| (key(number), value(number)))).await?;
    }
    Ok(())
}

/// Waits until the servers have removed what has been acknowledged, and the consumers that have been deleted.
pub(super) async fn await_cleanup(cluster: &Cluster, workload: Workload) -> Outcome<()> {
    let (stream, count) = match workload {
        Workload::Jobs => ("jobs", "messages"),
        Workload::Devices => ("devices", "messages"),
        Workload::Listings => (BUCKET, "consumer_count"),
        Workload::Services | Workload::Watchers | Workload::Gets => return Ok(()),
    };
    let is_clean = |info: &Value| (info["state"][count] == 0).then_some(());
    let cleanup = cluster.insist(&format!("STREAM.INFO.{stream}"), &json!({}), is_clean).await;
    cleanup.map_err(|failure| Failure::new(format!("{count} of {stream} does not return to 0: {failure}")))
}

/// The stream and the subject of a service.
pub(super) fn service(number: usize) -> (String, String) {
    (format!("service-{number}"), format!("service-{number}.events"))
}

/// The same for a device.
pub(super) fn device(number: usize) -> (String, String) {
    ("devices".to_owned(), format!("devices.{number}"))
}

/// The subject of a key.
pub(super) fn key(number: usize) -> String {
    format!("$KV.settings.key-{number}")
}

/// What a key of the bucket that is read has.
pub(super) fn value(number: usize) -> String {
    format!("{number:0VALUE_BYTES$}")
}

/// Makes the pull consumer that the workers share.
pub(super) fn pull_consumer() -> Request {
    consumer("jobs", "workers", "jobs.>", json!({"durable_name": "workers", "ack_policy": "explicit"}))
}

/// Asks it for one job.
pub(super) fn pull() -> Request {
    let body = json!({"batch": 1, "expires": Duration::from_secs(5).as_nanos()});
    ("$JS.API.CONSUMER.MSG.NEXT.jobs.workers".to_owned(), body.to_string())
}

/// Makes a durable consumer of one subject.
pub(super) fn push_consumer(stream: &str, name: &str, subject: &str, inbox: &str) -> Request {
    consumer(stream, name, subject, json!({"durable_name": name, "ack_policy": "explicit", "deliver_subject": inbox}))
}

/// Makes an ordered consumer of the last value of each key, and of all further ones.
pub(super) fn ordered_consumer(name: &str, inbox: &str, headers_only: bool) -> Request {
    let config = json!({
        "deliver_subject": inbox, "deliver_policy": "last_per_subject", "headers_only": headers_only,
        "ack_policy": "none", "ack_wait": Duration::from_secs(22 * 3600).as_nanos(), "max_deliver": 1,
        "flow_control": true, "idle_heartbeat": Duration::from_secs(5).as_nanos(), "num_replicas": 1,
        "mem_storage": true,
    });
    consumer(BUCKET, name, "$KV.settings.>", config)
}

fn consumer(stream: &str, name: &str, filter: &str, mut config: Value) -> Request {
    (config["name"], config["filter_subject"]) = (name.into(), filter.into());
    let body = json!({"stream_name": stream, "config": config});
    (format!("$JS.API.CONSUMER.CREATE.{stream}.{name}.{filter}"), body.to_string())
}
