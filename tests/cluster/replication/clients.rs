//! Client libraries publish and consume through a kill of the leader and a step-down: each message is stored once, in
//! order, and reaches the consumer. The scripts' case `failover` does what the test for Rust does.

use std::collections::BTreeSet;
use std::process::Command;
use std::time::Duration;

use async_nats::jetstream::consumer::pull;
use async_nats::jetstream::message::PublishMessage;
use async_nats::jetstream::{self, Context, stream};
use futures_util::StreamExt as _;
use serde_json::json;

use super::superclusters::Layout;
use super::{assert_each_replica_has, texts};
use crate::support::cluster::{Cluster, ELECTION};
use crate::support::node_scripts::node_script;
use crate::support::python_scripts::python_script;
use crate::support::scripts::run_case_with;

const MESSAGES: u64 = 40;

fn obey(cluster: &mut Cluster, request: &str) {
    let leader = cluster.await_leader("orders");
    match request {
        "kill the leader" => cluster.kill(leader),
        "step down" => drop(cluster.caller(leader).request("STREAM.LEADER.STEPDOWN.orders", &json!({}))),
        unknown => panic!("the script asks for {unknown:?}"),
    }
}

fn assert_all_is_stored(mut cluster: Cluster) {
    let killed = (0..3).find(|server| !cluster.up().contains(server)).expect("a server was killed");
    cluster.restart(killed);
    assert_each_replica_has(&cluster, "orders", &texts(1..=MESSAGES));
}

fn play(script: impl Fn(&str) -> Command) {
    let mut cluster = Cluster::start(&[2, 1, 2]);
    run_case_with(&mut script(&cluster.urls()), |request| obey(&mut cluster, request));
    assert_all_is_stored(cluster);
}

#[test]
fn python() {
    play(|urls| python_script("jetstream.py", "failover", urls));
}

/// The stream fits only into the cluster that the client is not connected to.
#[test]
fn python_behind_a_gateway() {
    let mut cluster = Layout::new(&[("E", &[2, 1, 2]), ("W", &[1])]).start();
    run_case_with(&mut python_script("jetstream.py", "failover", &cluster[3].url()), |it| obey(&mut cluster, it));
    assert_all_is_stored(cluster);
}

#[test]
fn node() {
    play(|urls| node_script("jetstream.mjs", "failover", urls));
}

#[test]
#[tokio::main(worker_threads = 1)]
async fn rust() -> Result<(), async_nats::Error> {
    let mut cluster = Cluster::start(&[2, 1, 2]);
    let urls = cluster.urls();
    let mut context = jetstream::new(async_nats::connect(urls.split(',').collect::<Vec<_>>()).await?);
    let config = stream::Config { name: "orders".into(), num_replicas: 3, ..Default::default() };
    let durable =
        pull::Config { durable_name: Some("c".into()), ack_wait: Duration::from_secs(1), ..Default::default() };
    let consumer = context.create_stream(config).await?.create_consumer(durable).await?;
    context.set_timeout(Duration::from_secs(1));
    let worker = tokio::spawn(async move {
        let mut seen = BTreeSet::new();
        while seen.len() < MESSAGES as usize {
            let Ok(mut batch) = consumer.batch().max_messages(5).expires(Duration::from_millis(500)).messages().await
            else {
                continue;
            };
            while let Some(Ok(message)) = batch.next().await {
                seen.insert(message.info()?.stream_sequence);
                message.ack().await?;
            }
        }
        Ok::<_, async_nats::Error>(seen)
    });
    for number in 1..=MESSAGES {
        match number {
            15 => obey(&mut cluster, "kill the leader"),
            30 => obey(&mut cluster, "step down"),
            _ => {}
        }
        assert_eq!(tokio::time::timeout(ELECTION, publish_once(&context, number)).await?, number);
    }
    assert_eq!(tokio::time::timeout(ELECTION, worker).await???, (1..=MESSAGES).collect());
    assert_all_is_stored(cluster);
    Ok(())
}

/// Sends a message until it is acknowledged, and returns its sequence number.
async fn publish_once(context: &Context, number: u64) -> u64 {
    loop {
        let message = PublishMessage::build().message_id(number.to_string()).payload(number.to_string().into());
        if let Ok(sent) = context.send_publish("orders", message).await
            && let Ok(ack) = sent.await
        {
            return ack.sequence;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}
