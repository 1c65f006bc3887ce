//! Requests that have to read from disk get the right message or an error, never "no message" or another one. The cache
//! is emptied by a restart; then the device fails, or a message is damaged.

use serde_json::{Value, json};

use super::world::{API, SECOND, Served, World, error_of};
use crate::base::clock::Clock;
use crate::storage::consumer::Origin;
use crate::storage::store::Opened;
use crate::wire::headers::header_value;

/// The general error of a stream.
const READ_FAILED: u64 = 10051;

/// A stream whose messages 1 to 40 alternate between `S.1` and `S.0`, each in a batch of its own. Returns the time of
/// message 31 too.
fn filled(shards: u16) -> (World, Value) {
    let mut world = World::of_jetstream(Served::JetStream, shards);
    world.done(0, "STREAM.CREATE.S", &json!({"name": "S", "subjects": ["S.*"], "allow_direct": true}));
    for seq in 1..=40 {
        world.skip(1000);
        world.request(0, &format!("S.{}", seq % 2), format!("<message {seq}>").as_bytes()).unwrap();
    }
    let time = world.done(0, "STREAM.MSG.GET.S", &json!({"seq": 31}))["message"]["time"].clone();
    (world, time)
}

/// The answers to a direct get: numbers of messages, and the code of a status.
fn direct(world: &mut World, request: &Value) -> String {
    let reply = world.reply();
    world.publish(0, &format!("{API}DIRECT.GET.S"), &reply, request.to_string().as_bytes());
    world.settle();
    let answers = world.take(&reply);
    let words = answers.iter().map(|got| header_value(&got.headers, "Nats-Sequence").unwrap_or(&got.headers[9..12]));
    words.map(String::from_utf8_lossy).collect::<Vec<_>>().join(" ")
}

/// Each way to ask for message 31 first, with the answers of a sound store.
fn requests(time: &Value) -> [(Value, &'static str); 7] {
    [
        (json!({"seq": 31}), "31"),
        (json!({"seq": 30, "next_by_subj": "S.1"}), "31"),
        (json!({"start_time": time}), "31"),
        (json!({"seq": 31, "batch": 2}), "31 32 204"),
        (json!({"seq": 30, "batch": 2, "next_by_subj": "S.1"}), "31 33 204"),
        (json!({"start_time": time, "batch": 2}), "31 32 204"),
        (json!({"multi_last": ["S.1"], "up_to_seq": 32}), "31 204"),
    ]
}

fn fail_reads(world: &mut World, fails: bool) {
    world.disks.values_mut().for_each(|disk| disk.faults.reads = if fails { 1000 } else { 0 });
}

fn damage(world: &mut World, text: &str, in_head: bool) {
    world.disks.values_mut().find(|disk| disk.contains(text.as_bytes())).unwrap().flip(text.as_bytes(), in_head);
}

#[test]
fn a_failing_device_is_an_error_until_it_works_again() {
    for shards in [1, 2] {
        let (mut world, time) = filled(shards);
        for (request, expected) in requests(&time) {
            world.restart(shards);
            fail_reads(&mut world, true);
            assert_eq!(direct(&mut world, &request), "500", "{request}");
            assert_eq!(error_of(&world.api(0, "STREAM.MSG.GET.S", &json!({"last_by_subj": "S.1"}))), READ_FAILED);
            fail_reads(&mut world, false);
            world.pass(SECOND);
            assert_eq!(direct(&mut world, &request), expected, "{request}");
        }
    }
}

#[test]
fn a_damaged_message_is_an_error_until_it_is_deleted() {
    for (shards, in_head) in [(1, false), (2, true)] {
        let (mut world, time) = filled(shards);
        world.restart(shards);
        damage(&mut world, "<message 31>", in_head);
        for (request, _) in requests(&time) {
            assert_eq!(direct(&mut world, &request), "500", "{request}");
        }
        let from = |seq: u64| json!({"seq": seq, "batch": 2, "next_by_subj": "S.1"});
        assert_eq!(direct(&mut world, &from(27)), "27 29 204");
        assert_eq!(direct(&mut world, &from(29)), "29 500");
        assert_eq!(direct(&mut world, &from(32)), "33 35 204");
        let answer = world.api(0, "STREAM.MSG.GET.S", &json!({"seq": 31}));
        assert_eq!(answer["error"]["description"], "message 31 is damaged");
        world.done(0, "STREAM.MSG.DELETE.S", &json!({"seq": 31, "no_erase": true}));
        assert_eq!(direct(&mut world, &from(29)), "29 33 204");
        assert_eq!(direct(&mut world, &json!({"seq": 31})), "404");
    }
}

#[test]
fn a_message_that_replay_has_lost_stays_an_error() {
    for in_head in [false, true] {
        let (mut world, _) = filled(1);
        damage(&mut world, "<message 31>", in_head);
        world.kill_with(1, |opened, now| assert!(opened.store.clean_all(now).is_some())).unwrap();
        world.pass(3 * SECOND);
        world.kill_with(1, |_, _| {}).unwrap();
        assert_eq!(world.done(0, "STREAM.INFO.S", &Value::Null)["state"]["messages"], 39);
        assert_eq!([30, 31, 32].map(|seq| direct(&mut world, &json!({"seq": seq}))), ["30", "500", "32"]);
    }
}

#[test]
fn a_damaged_counter_does_not_begin_at_zero() {
    let mut world = World::of_jetstream(Served::JetStream, 1);
    world.done(0, "STREAM.CREATE.S", &json!({"name": "S", "allow_msg_counter": true}));
    let add = |world: &mut World| {
        world.publish_with(0, "S", "_INBOX.sum", b"NATS/1.0\r\nNats-Incr: +5\r\n\r\n", b"");
        world.settle();
        error_of(&serde_json::from_slice(&world.take("_INBOX.sum")[0].payload).unwrap())
    };
    assert_eq!(add(&mut world), 0);
    world.restart(1);
    damage(&mut world, "Nats-Incr", false);
    assert_eq!(add(&mut world), READ_FAILED);
}

#[test]
fn a_schedule_outlasts_a_failing_device() {
    let mut world = World::of_jetstream(Served::JetStream, 1);
    let config = json!({"name": "S", "subjects": ["S.*"], "allow_msg_schedules": true, "allow_rollup_hdrs": true});
    world.done(0, "STREAM.CREATE.S", &config);
    let headers = b"NATS/1.0\r\nNats-Schedule: @every 10s\r\nNats-Schedule-Target: S.fired\r\n\r\n";
    world.publish_with(0, "S.plan", "", headers, b"x");
    world.settle();
    world.restart(1);
    fail_reads(&mut world, true);
    world.pass(11 * SECOND);
    fail_reads(&mut world, false);
    world.pass(2 * SECOND);
    world.done(0, "STREAM.MSG.GET.S", &json!({"last_by_subj": "S.fired"}));
}

/// A store has two streams or consumers of one name if the record that deleted the older one is lost.
#[test]
fn the_newer_of_two_with_one_name_is_served() {
    let mut world = World::of_jetstream(Served::JetStream, 1);
    for name in ["S", "T"] {
        world.done(0, &format!("STREAM.CREATE.{name}"), &json!({"name": name}));
    }
    world.request(0, "S", b"old").unwrap();
    world.done(0, "CONSUMER.CREATE.T.c", &json!({"stream_name": "T", "config": {"durable_name": "c"}}));
    let double = |opened: &mut Opened, now: &Clock| {
        let store = &mut opened.store;
        let [s, t] = store.streams().collect::<Vec<_>>()[..] else { panic!("two streams") };
        let (config, meta) = (store.stream(s).unwrap().config().clone(), store.stream_meta(s).unwrap().to_vec());
        store.create_stream(now, config, &meta);
        let key = store.consumers(t).next().unwrap();
        let (config, meta) =
            (store.consumer(key).unwrap().config().clone(), store.consumer_meta(key).unwrap().to_vec());
        store.create_consumer(now, t, config, Origin::at(7), &meta).unwrap();
    };
    world.kill_with(1, double).unwrap();
    for seq in 1..=4 {
        let answer: Value = serde_json::from_slice(&world.request(0, "S", b"new").unwrap()).unwrap();
        assert_eq!(answer["seq"], seq);
        assert_eq!(world.done(0, "STREAM.INFO.S", &Value::Null)["state"]["messages"], seq);
        assert_eq!(world.done(0, "CONSUMER.INFO.T.c", &Value::Null)["delivered"]["stream_seq"], 6);
        let has_one = |opened: &mut Opened, _: &Clock| {
            assert_eq!(opened.store.streams().flat_map(|of| opened.store.consumers(of)).count(), 1);
        };
        world.kill_with(1, has_one).unwrap();
    }
}
