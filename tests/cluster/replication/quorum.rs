//! A minority acknowledges nothing and says so, and holds up no stream that has its majority.

use serde_json::{Value, json};

use super::{MOMENT, assert_each_replica_has, config, consume, contents, create, create_consumer, fill, texts};
use crate::support::cluster::{Caller, Cluster, ELECTION};
use crate::support::js_api::error_of;
use crate::support::wait_until;

/// Three servers, each with its name as a tag.
fn tagged() -> Cluster {
    Cluster::start_with(&[1, 1, 1], |server, settings| {
        let pair = if server < 2 { ", pair" } else { "" };
        settings.top += &format!("\nserver_tags: [n{server}{pair}]");
    })
}

fn on(tag: &str, replicas: u8) -> Value {
    json!({"num_replicas": replicas, "placement": {"tags": [tag]}})
}

/// Publishes until nobody listens any more. None of these messages may be acknowledged.
fn await_no_responders(caller: &mut Caller, subject: &str) {
    wait_until("publishes get no responders", ELECTION, || {
        let Some(reply) = caller.reply_to(subject, &["Nats-Msg-Id: unsure"], "unsure", MOMENT) else { return false };
        assert!(!reply.text().contains("seq") || reply.text().contains("error"), "{}", reply.text());
        reply.headers.is_some_and(|headers| headers.starts_with(b"NATS/1.0 503"))
    });
}

#[test]
fn a_creation_is_answered_while_deletions_keep_reserving_its_subjects() {
    let mut cluster = tagged();
    let (mut cleaner, mut creator) = (cluster.caller(0), cluster.caller(1));
    let names = Vec::from_iter((0..80).map(|nth| format!("D{nth}")));
    for name in &names {
        let mut config = on("n2", 1);
        config["subjects"] = json!([format!("d.{name}")]);
        create(&mut cleaner, name, &config);
    }
    cluster.kill(2);
    let mut delete = |name: &str| cleaner.request(&format!("STREAM.DELETE.{name}"), &Value::Null);
    // Those before the leader knows of the loss wait for that server.
    names[..3].iter().for_each(|name| _ = delete(name));
    creator.send("$JS.API.STREAM.CREATE.W", &[], &json!({"name": "W", "subjects": ["d.>"]}).to_string());
    let answer = names[3..].iter().find_map(|name| {
        delete(name);
        creator.client.next_msg_within(MOMENT / 3)
    });
    assert!(answer.expect("it waits as long as the deletions go on").text().contains("err_code"));
}

#[test]
fn a_server_that_is_left_alone_refuses_and_keeps_everything() {
    let mut cluster = tagged();
    let mut caller = cluster.caller(0);
    create(&mut caller, "S", &json!({}));
    create(&mut caller, "OWN", &on("n0", 1));
    create_consumer(&mut caller, "OWN", "c");
    fill(&mut caller, "S", 1..=3);
    cluster.make_leader("S", 0);
    [1, 2].into_iter().for_each(|server| cluster.kill(server));

    await_no_responders(&mut caller, "S");
    let create_body = config("T", &json!({"num_replicas": 1})).to_string();
    for (call, body) in [("NAMES", ""), ("MSG.GET.S", r#"{"seq":1}"#), ("CREATE.T", &create_body), ("DELETE.S", "")] {
        wait_until(&format!("{call} is refused"), ELECTION, || {
            let answer = caller.attempt(&format!("$JS.API.STREAM.{call}"), &[], body, MOMENT);
            answer.is_some_and(|answer| error_of(&answer) == 10008)
        });
    }
    assert_eq!(
        ["", "?js-server-only=true"].map(|query| cluster[0].get(&format!("/healthz{query}")).status),
        [503, 200]
    );
    fill(&mut caller, "OWN", 1..=1);
    assert_eq!(consume(&mut caller, "OWN", "c"), "1");

    [1, 2].into_iter().for_each(|server| cluster.restart(server));
    assert_eq!(caller.store("S", "unsure"), 4);
    assert_each_replica_has(&cluster, "S", &[texts(1..=3), vec!["unsure".to_owned()]].concat());
}

#[test]
fn streams_without_a_quorum_hold_up_no_other() {
    let mut cluster = tagged();
    let mut caller = cluster.caller(0);
    for (name, more) in [("ALL", json!({})), ("PAIR", on("pair", 2)), ("AWAY", on("n1", 1)), ("GONE", on("n1", 1))] {
        create(&mut caller, name, &more);
        fill(&mut caller, name, 1..=1);
    }
    // Both wait for their commits in the same log.
    ["ALL", "PAIR"].iter().for_each(|stream| cluster.make_leader(stream, 0));
    cluster.kill(1);
    caller.send("PAIR", &["Nats-Msg-Id: unsure"], "unsure");
    fill(&mut caller, "ALL", 2..=5);
    ["PAIR", "AWAY"].iter().for_each(|stream| await_no_responders(&mut caller, stream));
    cluster.await_meta_leader();
    create(&mut caller, "NEW", &json!({}));
    fill(&mut caller, "NEW", 1..=1);
    let list = caller.reply_to("$JS.API.STREAM.LIST", &[], "", ELECTION).expect("a list");
    let list: Value = list.text().parse().expect("JSON");
    assert!(list["missing"].as_array().is_some_and(|missing| missing.contains(&json!("AWAY"))), "{list}");
    let deleted = caller.attempt("$JS.API.STREAM.DELETE.GONE", &[], "", ELECTION).expect("an answer");
    assert_eq!(deleted["success"], true, "{deleted}");

    cluster.restart(1);
    cluster.await_healthy();
    assert_eq!(caller.store("PAIR", "unsure"), 2);
    assert_eq!(contents(&mut caller, "AWAY"), texts(1..=1));
    assert_eq!(error_of(&caller.request("STREAM.INFO.GONE", &Value::Null)), 10059);
    wait_until("the server has deleted only that stream", ELECTION, || cluster[1].get_json("/jsz")["streams"] == 4);
}

/// For all that it knows, a successor has confirmed the acknowledgement of that message meanwhile.
#[test]
fn a_leader_that_was_frozen_delivers_only_when_a_majority_follows_again() {
    let mut cluster = tagged();
    let mut caller = cluster.caller(0);
    create(&mut caller, "S", &on("pair", 2));
    create_consumer(&mut caller, "S", "c");
    cluster.make_leader("S", 0);
    fill(&mut caller, "S", 1..=2);
    assert_eq!(consume(&mut caller, "S", "c"), "1");
    cluster.pause(0);
    cluster.pause(1);
    cluster[2].await_stderr("Replication link to \"n0\" closed");
    caller.send("$JS.API.CONSUMER.MSG.NEXT.S.c", &[], r#"{"batch":1,"expires":200000000}"#);
    cluster.resume(0);
    let answer = caller.client.next_msg_within(ELECTION).expect("the request ends");
    assert!(answer.reply.is_none(), "{:?} is delivered", answer.text());
    cluster.resume(1);
    assert_eq!(consume(&mut caller, "S", "c"), "2");
}
