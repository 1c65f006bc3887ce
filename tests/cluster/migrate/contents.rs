//! What is kept: messages, settings and positions, for each kind of stream.

use serde_json::{Value, json};

use super::{Sides, consume, consumer_info, create, create_consumer, fetch, fill, info, messages};
use crate::cluster::nodes::reference_version;
use crate::harness::skip;
use crate::support::cluster::Caller;
use crate::support::config::Config;
use crate::support::{TIMEOUT, wait_until};

/// A stream as a client sees it, but for what differs between any two servers.
fn picture(caller: &mut Caller, stream: &str) -> Value {
    let mut info = info(caller, stream);
    let mut config = info["config"].take();
    let fields = config.as_object_mut().expect("a configuration");
    if let Some(metadata) = fields.get_mut("metadata").and_then(Value::as_object_mut) {
        metadata.retain(|key, _| !key.starts_with("_nats."));
    }
    fields.retain(|_, value| *value != false && *value != json!({}));
    let state = ["messages", "first_seq", "last_seq"].map(|field| info["state"][field].take());
    json!({"config": config, "created": info["created"], "state": state, "messages": messages(caller, stream)})
}

/// Switches, and checks that Leat shows these streams as the origin did, which still has their messages.
fn switch_and_compare(sides: &Sides, streams: &[&str]) -> String {
    let [mut old, mut new] = sides.callers();
    let before: Vec<_> = streams.iter().map(|stream| picture(&mut old, stream)).collect();
    let output = sides.switch();
    for (stream, before) in streams.iter().zip(before) {
        assert_eq!(picture(&mut new, stream), before, "{stream}");
        assert_eq!(json!(messages(&mut old, stream)), before["messages"], "{stream} at the origin");
    }
    output
}

fn delete(caller: &mut Caller, stream: &str, seq: u64) {
    caller.expect(&format!("STREAM.MSG.DELETE.{stream}"), &json!({"seq": seq, "no_erase": true}));
}

#[test]
fn messages_and_settings_are_kept_through_removals_after_the_copy() {
    let mut sides = Sides::start();
    let [mut old, _] = sides.callers();
    let republish = json!({"src": ">", "dest": "again.>"});
    let transform = json!({"src": "LOG.>", "dest": "LOG.in.>"});
    let settings =
        json!({"max_msgs": 30, "republish": republish, "subject_transform": transform, "metadata": {"a": "b"}});
    create(&mut old, "LOG", &settings);
    fill(&mut old, "LOG.a", 1..=29);
    old.insist("LOG.b", &["Z: 1", "Nats-Expected-Last-Sequence: 29", "A: \u{e4}", "Z: 2"], "");
    create(&mut old, "SPARSE", &json!({"storage": "memory", "first_seq": 1_000_000, "max_msgs_per_subject": 2}));
    fill(&mut old, "SPARSE.rare", 1..=2);
    create(&mut old, "EMPTIED", &json!({}));
    create(&mut old, "SEALED", &json!({}));
    fill(&mut old, "SEALED.a", 1..=2);
    old.store("SEALED.large", "id");
    old.insist("SEALED.large", &[], &"x".repeat(1 << 20));
    sides.spawn(&["copy"]).ends_with(0);

    // With its own limit the copy would now drop its oldest messages, which the origin keeps.
    (10..=14).for_each(|seq| delete(&mut old, "LOG", seq));
    fill(&mut old, "LOG.a", 31..=35);
    delete(&mut old, "LOG", 35);
    delete(&mut old, "SPARSE", 1_000_001);
    (0..1000).for_each(|_| _ = old.send("SPARSE.often", &[], "x"));
    fill(&mut old, "SPARSE.often", 1..=1);
    fill(&mut old, "EMPTIED.a", 1..=3);
    old.expect("STREAM.PURGE.EMPTIED", &Value::Null);
    old.expect("STREAM.UPDATE.SEALED", &json!({"name": "SEALED", "subjects": ["SEALED.>"], "sealed": true}));
    switch_and_compare(&sides, &["LOG", "SPARSE", "EMPTIED", "SEALED"]);

    sides.target.restart_same_port();
    let [mut old, mut new] = sides.callers();
    let again = new.insist("LOG.a", &["Nats-Msg-Id: LOG.a7"], "again");
    assert_eq!((&again["seq"], &again["duplicate"]), (&json!(7), &json!(true)));
    assert_eq!([new.store("LOG.a", "next"), new.store("EMPTIED.a", "next")], [36, 4]);
    assert_eq!(old.attempt("LOG.a", &[], "late", TIMEOUT), None, "the origin takes no publishes");
}

#[test]
fn more_messages_than_one_request_stores_are_copied_across_irregular_gaps() {
    let sides = Sides::start();
    let [mut old, mut new] = sides.callers();
    create(&mut old, "S", &json!({}));
    let mut random = fastrand::Rng::with_seed(1);
    let kept = (1..=4000).filter(|seq| *seq <= 2100 || random.u32(..20) == 0).collect::<Vec<u64>>();
    for seq in 1..=4000 {
        old.client.send(if kept.binary_search(&seq).is_ok() { "PUB S.kept 0\r\n\r\n" } else { "PUB S.gone 0\r\n\r\n" });
    }
    assert_eq!(old.store("S.gone", "last"), 4001);
    old.expect("STREAM.PURGE.S", &json!({"filter": "S.gone"}));
    let output = sides.switch();
    assert!(output.contains(&format!("S: copied and compared {} messages", kept.len())), "{output}");
    let state = new.expect("STREAM.INFO.S", &json!({"deleted_details": true}))["state"].take();
    assert_eq!(state["deleted"], json!(Vec::from_iter((1..=4001).filter(|seq| kept.binary_search(seq).is_err()))));
}

#[test]
fn a_copy_keeps_to_the_max_payload_of_the_account() {
    let config = Config::new(
        "no_auth_user: a
        accounts { A { jetstream: on, limits { max_payload: 4096 }, users: [{user: a, password: x}] } }",
    );
    let sides = Sides::start_with(|origin| origin, |target| target.args(&["-c", config.path()]));
    let [mut old, _] = sides.callers();
    create(&mut old, "S", &json!({}));
    let mut random = fastrand::Rng::with_seed(1);
    for _ in 0..50 {
        old.store("S.a", &String::from_iter((0..1000).map(|_| random.alphanumeric())));
    }
    let output = sides.switch();
    assert!(output.contains("S: copied and compared 50 messages"), "{output}");
}

#[test]
fn consumers_go_on_where_they_were() {
    let sides = Sides::start();
    let [mut old, mut new] = sides.callers();
    create(&mut old, "LOG", &json!({}));
    fill(&mut old, "LOG.a", 1..=3);
    create_consumer(&mut old, "LOG", "late", &json!({"deliver_policy": "new"}));
    create_consumer(&mut old, "LOG", "stuck", &json!({}));
    create_consumer(&mut old, "LOG", "push", &json!({"deliver_subject": "pushed", "deliver_policy": "last"}));
    fill(&mut old, "LOG.a", 4..=6);
    create(&mut old, "IDLE", &json!({"retention": "workqueue"}));
    fill(&mut old, "IDLE.a", 1..=3);
    for (stream, retention) in [("JOBS", "workqueue"), ("NEWS", "interest")] {
        create(&mut old, stream, &json!({"retention": retention}));
        create_consumer(&mut old, stream, "c", &json!({}));
        fill(&mut old, &format!("{stream}.a"), 1..=4);
    }
    sides.spawn(&["copy"]).ends_with(0);

    assert_eq!(consume(&mut old, "LOG", "late"), 4);
    for (stream, consumer) in [("LOG", "stuck"), ("JOBS", "c"), ("NEWS", "c")] {
        assert_eq!([consume(&mut old, stream, consumer), fetch(&mut old, stream, consumer).0], [1, 2]);
        assert_eq!(consume(&mut old, stream, consumer), 3);
    }
    wait_until("acknowledged messages are gone", TIMEOUT, || {
        ["JOBS", "NEWS"].iter().all(|stream| info(&mut old, stream)["state"]["messages"] == 2)
    });
    let late = consumer_info(&mut old, "LOG", "late");
    let output = switch_and_compare(&sides, &["LOG", "IDLE", "JOBS", "NEWS"]);
    assert!(output.contains("not kept: consumer stuck: delivery counts"), "{output}");
    assert!(output.contains("LOG: stuck had not acknowledged 1 message, and goes on after 1"), "{output}");

    // An application that creates its consumer at each start finds it as it has made it.
    create_consumer(&mut new, "LOG", "late", &json!({"deliver_policy": "new"}));
    let moved = consumer_info(&mut new, "LOG", "late");
    for field in
        ["/created", "/num_pending", "/delivered/consumer_seq", "/delivered/stream_seq", "/ack_floor/stream_seq"]
    {
        assert_eq!(moved.pointer(field), late.pointer(field), "{field}");
    }
    assert_eq!(consume(&mut new, "LOG", "late"), 5);
    for (stream, consumer, seqs) in [("LOG", "stuck", [2, 3]), ("JOBS", "c", [2, 4]), ("NEWS", "c", [2, 4])] {
        assert_eq!([(); 2].map(|()| consume(&mut new, stream, consumer)), seqs, "{stream}");
    }
    new.client.subscribe("pushed", "push");
    assert_eq!(new.client.next_msg().text(), "LOG.a3");
}

#[test]
fn mirrors_and_sources_go_on_without_repeating() {
    let sides = Sides::start();
    let [mut old, mut new] = sides.callers();
    create(&mut old, "Z", &json!({}));
    create(&mut old, "MIRROR", &json!({"subjects": null, "mirror": {"name": "Z"}}));
    create(&mut old, "ALL", &json!({"sources": [{"name": "Z"}]}));
    let await_counts = |caller: &mut Caller, count: u64| {
        wait_until("the copies have caught up", TIMEOUT, || {
            ["MIRROR", "ALL"].iter().all(|stream| info(caller, stream)["state"]["messages"].as_u64() >= Some(count))
        });
    };
    fill(&mut old, "Z.a", 1..=4);
    await_counts(&mut old, 4);
    old.expect("STREAM.PURGE.Z", &json!({"seq": 3}));
    switch_and_compare(&sides, &["Z", "MIRROR", "ALL"]);

    fill(&mut new, "Z.a", 5..=5);
    await_counts(&mut new, 5);
    let last = messages(&mut new, "Z").pop().expect("a message");
    for stream in ["MIRROR", "ALL"] {
        assert_eq!(messages(&mut new, stream)[4]["data"], last["data"], "{stream}");
    }
}

#[test]
fn counters_times_to_live_and_schedules_go_on() {
    if reference_version() < (2, 12) {
        skip("needs nats-server 2.12");
    }
    let sides = Sides::start();
    let [mut old, mut new] = sides.callers();
    create(&mut old, "COUNT", &json!({"allow_msg_counter": true}));
    old.insist("COUNT.a", &["Nats-Incr: +5"], "");
    create(&mut old, "LATER", &json!({"allow_msg_schedules": true, "allow_msg_ttl": true}));
    old.insist("LATER.ttl", &["Nats-TTL: 1h"], "long");
    sides.spawn(&["copy"]).ends_with(0);
    old.insist("LATER.short", &["Nats-TTL: 2s"], "short");
    let due = jiff::Timestamp::now() + jiff::SignedDuration::from_secs(2);
    old.insist("LATER.plan", &[&format!("Nats-Schedule: @at {due:.0}"), "Nats-Schedule-Target: LATER.due"], "now");
    sides.switch();

    assert_eq!(new.insist("COUNT.a", &["Nats-Incr: +1"], "")["val"], "6");
    wait_until("the schedule has fired once, and the short message is gone", TIMEOUT, || {
        messages(&mut new, "LATER").iter().map(|message| &message["subject"]).eq(["LATER.ttl", "LATER.due"])
    });
}
