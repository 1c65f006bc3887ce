//! Requests over more subjects than a turn may look at, which the world checks, while the subjects change.

use serde_json::{Value, json};

use super::world::{API, Served, World, consumer_request, error_of};
use crate::base::work::TURN_MAX;
use crate::wire::headers::header_value;

const KEYS: u64 = TURN_MAX + 5000;
const ALARMS: u64 = KEYS.div_ceil(1000);

fn bucket() -> World {
    let mut world = World::of_jetstream(Served::JetStream, 1);
    let config = json!({"name": "S", "subjects": ["S.>"], "allow_direct": true, "max_msgs_per_subject": 1});
    world.done(0, "STREAM.CREATE.S", &config);
    for key in 0..KEYS {
        let is_alarm = key.is_multiple_of(1000);
        world.publish(0, &format!("S.{key}.{}", if is_alarm { "alarm" } else { "state" }), "", b"");
        if is_alarm {
            world.settle();
        }
    }
    world.settle();
    world
}

/// Sends a request, and keys once it has begun: one behind the scan, one ahead of it, and a new value for each side.
fn race(world: &mut World, round: u8, call: &str, body: &Value) -> String {
    let reply = world.reply();
    world.publish(0, &format!("{API}{call}"), &reply, body.to_string().as_bytes());
    world.turn();
    for key in [&format!("!{round}"), &format!("z{round}"), "0", "9000"] {
        world.publish(0, &format!("S.{key}.alarm"), "", b"");
    }
    world.settle();
    reply
}

#[test]
fn scans_are_exact_and_keep_to_the_budget() {
    let mut world = bucket();
    let (filter, mut alarms) = ("S.*.alarm", ALARMS);
    let state = world.done(0, "STREAM.INFO.S", &json!({"subjects_filter": filter, "offset": ALARMS - 1}));
    assert_eq!((&state["total"], &state["state"]["subjects"]), (&json!(ALARMS), &json!({"S.9000.alarm": 1})));
    for request in [json!({"last_by_subj": "*.7.*"}), json!({"next_by_subj": "*.7.*"})] {
        assert_eq!(world.done(0, "STREAM.MSG.GET.S", &request)["message"]["seq"], 8);
    }

    for (round, policy) in (0..).zip(["last_per_subject", "all"]) {
        let config = json!({"durable_name": policy, "deliver_policy": policy, "filter_subject": filter});
        race(&mut world, round, &format!("CONSUMER.CREATE.S.{policy}"), &consumer_request("S", config));
        alarms += 2;
        assert_eq!(
            world.done(0, &format!("CONSUMER.INFO.S.{policy}"), &Value::Null)["num_pending"],
            alarms,
            "{policy}"
        );
    }

    let reply = race(&mut world, 2, "DIRECT.GET.S", &json!({"multi_last": [filter]}));
    alarms += 2;
    let values = world.take(&reply).into_iter().filter(|got| header_value(&got.headers, "Nats-Sequence").is_some());
    assert_eq!(values.count() as u64, alarms);
    assert_eq!(world.done(0, "STREAM.PURGE.S", &json!({"filter": filter}))["purged"], alarms);

    // More than the stream searches for at a time, and requests that must not overtake a scan.
    for key in 1..=20 {
        world.publish(
            0,
            &format!("{API}STREAM.PURGE.S"),
            "purged",
            json!({"filter": format!("*.{key}.*")}).to_string().as_bytes(),
        );
    }
    assert_eq!(world.done(0, "STREAM.INFO.S", &Value::Null)["state"]["messages"], KEYS - ALARMS - 20);
    let request = consumer_request("S", json!({"deliver_policy": "last_per_subject", "filter_subject": filter}));
    world.publish(0, &format!("{API}CONSUMER.CREATE.S.brief"), "created", request.to_string().as_bytes());
    world.publish(0, &format!("{API}CONSUMER.DELETE.S.brief"), "deleted", b"");
    world.done(0, "CONSUMER.CREATE.S.brief", &request);
    assert!(world.take("deleted")[0].payload.ends_with(b"true}"));
    world.request(0, "S.last.junk", b"").unwrap();
    world.publish(0, &format!("{API}STREAM.PURGE.S"), "purged", br#"{"filter": "S.*.junk"}"#);
    world.done(0, "STREAM.PURGE.S", &json!({"keep": 1}));
    assert_eq!(world.done(0, "STREAM.INFO.S", &Value::Null)["state"]["messages"], 1);
}

#[test]
fn publishes_that_expect_the_last_of_a_wildcard_keep_to_the_budget() {
    let mut world = bucket();
    let mut stored = |subject: &str, filter: &str, last: u64| {
        let name = "Nats-Expected-Last-Subject-Sequence";
        let headers = format!("NATS/1.0\r\n{name}: {last}\r\n{name}-Subject: {filter}\r\n\r\n");
        // Only the first can find what it expects.
        (0..3).for_each(|_| world.publish_with(0, subject, "stored", headers.as_bytes(), b""));
        world.settle();
        let answers = Vec::from_iter(
            world.take("stored").iter().map(|got| serde_json::from_slice::<Value>(&got.payload).unwrap()),
        );
        assert_eq!([1, 2].map(|nth| error_of(&answers[nth])), [10071; 2]);
        let seq = answers[0]["seq"].as_u64().unwrap();
        if subject.contains("brief") {
            world.done(0, "STREAM.MSG.DELETE.S", &json!({"seq": seq, "no_erase": true}));
        }
        seq
    };
    assert_eq!(stored("S.a.alarm", "S.*.alarm", 1), 0);
    assert_eq!(stored("S.a.alarm", "S.*.alarm", (ALARMS - 1) * 1000 + 1), KEYS + 1);
    assert_eq!(stored("S.brief.alarm", "S.>", KEYS + 1), KEYS + 2);
    assert_eq!(stored("S.b.alarm", "S.*.alarm", KEYS + 1), KEYS + 3);
    assert_eq!(stored("S.c.new", "*.*.new", 0), KEYS + 4);
}

#[test]
fn a_batch_with_more_searches_than_are_kept_gets_its_answer() {
    let mut world = World::of_jetstream(Served::JetStream, 1);
    world.done(0, "STREAM.CREATE.S", &json!({"name": "S", "subjects": ["S.>"], "allow_atomic": true}));
    (1..5000).for_each(|key| world.publish(0, &format!("S.{key}"), "", b""));
    world.settle();
    let name = "Nats-Expected-Last-Subject-Sequence";
    let expects = |key: u64, seq: u64| format!("NATS/1.0\r\n{name}: {seq}\r\n{name}-Subject: *.{key}\r\n");
    for key in 1..=20 {
        let (seq, end, reply) = if key < 20 { (key, "", "") } else { (0, "Nats-Batch-Commit: 1\r\n", "end") };
        let headers = format!("{}Nats-Batch-Id: b\r\nNats-Batch-Sequence: {key}\r\n{end}\r\n", expects(key, seq));
        world.publish_with(0, &format!("S.{key}"), reply, headers.as_bytes(), b"");
    }
    world.settle();
    assert_eq!(error_of(&serde_json::from_slice(&world.take("end")[0].payload).unwrap()), 10071);
}

#[test]
fn pipelined_changes_beside_many_consumers_keep_to_the_budget() {
    const CONSUMERS: u64 = 800;
    let mut world = World::of_jetstream(Served::JetStream, 1);
    let config = json!({"name": "S", "subjects": ["S.*"], "retention": "workqueue", "storage": "memory"});
    world.done(0, "STREAM.CREATE.S", &config);
    for name in (0..CONSUMERS).map(|name| name.to_string()) {
        let config = json!({"durable_name": name, "ack_policy": "explicit", "filter_subject": format!("S.{name}")});
        let request = consumer_request("S", config).to_string();
        world.publish(0, &format!("{API}CONSUMER.CREATE.S.{name}"), "done", request.as_bytes());
    }
    for _ in 0..CONSUMERS {
        world.publish(0, &format!("{API}STREAM.PURGE.S"), "done", b"");
        world.publish(0, "S.0", "", b"");
    }
    world.settle();
    let state = &world.done(0, "STREAM.INFO.S", &Value::Null)["state"];
    assert_eq!([&state["consumer_count"], &state["first_seq"], &state["last_seq"]], [CONSUMERS; 3]);
}
