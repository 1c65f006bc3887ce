//! Durable consumers outlast a restart, also where their streams or their positions are in memory.

use std::time::Duration;

use futures_util::StreamExt as _;
use serde_json::{Value, json};

use super::relocation::{await_servers, update};
use super::{consume, create, create_consumer, fill};
use crate::support::cluster::{Caller, Cluster, ELECTION};
use crate::support::js_api::error_of;
use crate::support::{skip_on_peer, wait_until};

fn define(caller: &mut Caller, stream: &str, name: &str, mut config: Value) -> Value {
    (config["durable_name"], config["ack_policy"]) = (name.into(), "explicit".into());
    caller.expect(&format!("CONSUMER.CREATE.{stream}.{name}"), &json!({"stream_name": stream, "config": config}))
}

fn restart_all(cluster: &mut Cluster) {
    (0..3).for_each(|server| cluster.kill(server));
    (0..3).for_each(|server| cluster.restart(server));
}

#[test]
fn a_stream_in_memory_comes_back_with_its_consumers_as_they_were_last() {
    let mut cluster = Cluster::start(&[2, 1, 1]);
    let (mut caller, streams) = (cluster.caller(0), [("ONE", 1), ("THREE", 3), ("GROWN", 1)]);
    for (stream, replicas) in streams {
        create(&mut caller, stream, &json!({"storage": "memory", "retention": "interest", "num_replicas": replicas}));
        for name in ["changed", "deleted", "paused"] {
            create_consumer(&mut caller, stream, name);
        }
        fill(&mut caller, stream, 1..=2);
    }
    update(&mut caller, "GROWN", &json!({"storage": "memory", "retention": "interest"}));
    await_servers(&mut caller, "GROWN", 3);
    for (stream, _) in streams {
        define(&mut caller, stream, "changed", json!({"description": "new"}));
        caller.expect(&format!("CONSUMER.PAUSE.{stream}.paused"), &json!({"pause_until": "2200-01-01T00:00:00Z"}));
        caller.expect(&format!("CONSUMER.DELETE.{stream}.deleted"), &Value::Null);
    }

    for _ in 0..2 {
        restart_all(&mut cluster);
        let mut caller = cluster.caller(1);
        for (stream, _) in streams {
            fill(&mut caller, stream, 1..=1);
            let list = caller.expect(&format!("CONSUMER.LIST.{stream}"), &Value::Null);
            let [changed, paused] = &list["consumers"].as_array().expect("a list")[..] else { panic!("{list}") };
            assert_eq!((&changed["config"]["description"], &paused["paused"]), (&json!("new"), &json!(true)));
            assert_eq!(consume(&mut caller, stream, "changed"), "1");
        }
    }
}

#[test]
fn definitions_come_back_page_by_page_and_end_with_their_stream() {
    let mut cluster = Cluster::start(&[1, 1, 1]);
    let mut caller = cluster.caller(0);
    for stream in ["MANY", "AGAIN"] {
        create(&mut caller, stream, &json!({"storage": "memory"}));
    }
    for number in 0..40 {
        define(&mut caller, "MANY", &format!("c{number}"), json!({"metadata": {"text": "x".repeat(20_000)}}));
    }
    create_consumer(&mut caller, "AGAIN", "former");
    caller.expect("STREAM.DELETE.AGAIN", &Value::Null);
    create(&mut caller, "AGAIN", &json!({"storage": "memory"}));
    restart_all(&mut cluster);
    let total = |stream| cluster.caller(2).expect(&format!("CONSUMER.NAMES.{stream}"), &Value::Null)["total"].take();
    assert_eq!([total("MANY"), total("AGAIN")], [40, 0]);
}

#[test]
fn without_a_meta_leader_a_change_is_not_confirmed_and_messages_go_on() {
    skip_on_peer("it refuses the change");
    let mut cluster = Cluster::start(&[1, 1, 1]);
    create(&mut cluster.caller(0), "S", &json!({"storage": "memory", "num_replicas": 1}));
    let holder = await_servers(&mut cluster.caller(0), "S", 1)[0];
    let (mut caller, others) = (cluster.caller(holder), cluster.others(holder));
    others.iter().for_each(|server| cluster.kill(*server));
    let body = json!({"stream_name": "S", "config": {"durable_name": "C", "ack_policy": "explicit"}}).to_string();
    let answer = caller.attempt("$JS.API.CONSUMER.CREATE.S.C", &[], &body, ELECTION).expect("it is answered");
    assert_eq!(error_of(&answer), 10008);
    fill(&mut caller, "S", 1..=1);

    others.iter().for_each(|server| cluster.restart(*server));
    wait_until("the creation is confirmed", ELECTION, || {
        caller.attempt("$JS.API.CONSUMER.CREATE.S.C", &[], &body, ELECTION).is_some_and(|it| it["error"].is_null())
    });
    cluster.restart(holder);
    cluster.caller(holder).expect("CONSUMER.INFO.S.C", &Value::Null);
}

#[test]
#[tokio::main(worker_threads = 1)]
async fn workers_that_were_set_up_once_go_on() {
    let mut cluster = Cluster::start(&[1, 1, 1]);
    let mut caller = cluster.caller(0);
    for (stream, storage) in [("FILE", "file"), ("MEMORY", "memory")] {
        create(&mut caller, stream, &json!({"storage": storage, "retention": "interest", "num_replicas": 1}));
        define(&mut caller, stream, "worker", json!({"mem_storage": true}));
    }
    restart_all(&mut cluster);
    cluster.await_healthy();

    let client = async_nats::connect(cluster[0].url()).await.expect("it connects");
    let context = async_nats::jetstream::new(client);
    for stream in ["FILE", "MEMORY"] {
        fill(&mut cluster.caller(0), stream, 1..=1);
        let worker: async_nats::jetstream::consumer::PullConsumer =
            context.get_consumer_from_stream("worker", stream).await.expect("it is there");
        let batch = worker.batch().max_messages(1).expires(Duration::from_secs(30)).messages().await;
        let job = batch.expect("it is asked").next().await.expect("a job").expect("no error");
        assert_eq!(job.payload, "1");
    }
}
