//! The stream of a run, and the changes of its leader.

use serde_json::{Value, json};

use super::args::{Change, Restart};
use crate::cluster::{Cluster, SERVERS};
use crate::failure::Outcome;

pub(super) async fn create(cluster: &Cluster, options: &Restart) -> Outcome<()> {
    let config = json!({
        "name": "S", "subjects": ["S.>"], "max_msgs_per_subject": 1, "allow_direct": true,
        "max_consumers": i32::MAX,
    });
    cluster.create_stream(config).await?;
    let keys = (0..=options.keys).map(|key| (format!("S.key.{key}"), "value".to_owned()));
    let consumers = (0..options.consumers).map(|name| {
        let config = json!({"ack_policy": "explicit", "durable_name": name.to_string(), "filter_subject": format!("S.key.{name}")});
        (format!("$JS.API.CONSUMER.CREATE.S.{name}"), json!({"stream_name": "S", "config": config}).to_string())
    });
    cluster.request_all(await_leader(cluster).await?, keys.chain(consumers)).await
}

/// Waits until all replicas of the stream are current.
pub(super) async fn await_leader(cluster: &Cluster) -> Outcome<usize> {
    let leader = |info: &Value| {
        let are_current = info["cluster"]["replicas"].as_array()?.iter().all(|replica| replica["current"] == true);
        info["cluster"]["leader"].as_str()?.parse().ok().filter(|leader| are_current && *leader < SERVERS)
    };
    cluster.insist("STREAM.INFO.S", &json!({}), leader).await
}

/// Returns when the cluster has recovered.
pub(super) async fn change(cluster: &mut Cluster, leader: usize, change: Change) -> Outcome<()> {
    if let Some(signal) = change.signal() {
        cluster.restart(leader, signal).await?;
    } else {
        cluster.insist("STREAM.LEADER.STEPDOWN.S", &json!({}), |_| Some(())).await?;
        // The former leader still answers for a moment.
        let is_other = |name: &str| (name != leader.to_string()).then_some(());
        cluster.insist("STREAM.INFO.S", &json!({}), |info| is_other(info["cluster"]["leader"].as_str()?)).await?;
    }
    await_leader(cluster).await?;
    cluster.await_health().await
}
