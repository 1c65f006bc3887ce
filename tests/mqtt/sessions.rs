//! Persistent sessions on one server.

use serde_json::{Value, json};

use super::device::{DUP, Hello, PUBACK, PUBCOMP, PUBREC, PUBREL, QOS1, QOS2, RETAIN};
use super::{start, start_with};
use crate::support::js_api::JsApi;
use crate::support::{Server, TIMEOUT, wait_until};

/// The property for a session that lasts so many seconds.
const fn expiry(seconds: u8) -> [u8; 5] {
    [0x11, 0, 0, 0, seconds]
}

fn leave_subscribed(server: &Server, hello: Hello<'_>, filter: &str, qos: u8) {
    let mut device = hello.connect(server);
    device.subscribe(filter, qos);
    device.disconnect();
}

fn await_stored(server: &Server, count: u64) {
    let mut api = JsApi::new(server.requester());
    wait_until("the stream has just the messages that are needed", TIMEOUT, || api.messages("$MQTT") == count);
}

#[test]
fn a_queue_outlasts_kills_and_is_stored_once_for_all_sessions() {
    let (_config, mut server) = start();
    ["one", "two"].into_iter().for_each(|id| leave_subscribed(&server, Hello::persistent(id), "a/+", 1));
    let mut publisher = Hello::clean("p").connect(&server);
    publisher.publish(0, "a/b", "not kept");
    publisher.publish(QOS1, "elsewhere", "not kept");
    (1..=3000).for_each(|id| publisher.send_publish(QOS1, "a/b", id, b"", &id.to_string()));
    (1..=3000).for_each(|id| publisher.expect_ack(PUBACK, id));
    await_stored(&server, 3000);
    for id in ["one", "two"] {
        server.restart_same_port();
        let mut device = Hello::persistent(id).connect(&server);
        assert!(device.is_resumed());
        (1..=3000).for_each(|number| assert_eq!(device.receive(), format!("2 a/b {number}")));
        device.unsubscribe("a/+");
    }
    await_stored(&server, 0);
    server.restart_same_port();
    let (mut device, mut publisher) = (Hello::persistent("one").connect(&server), Hello::clean("p").connect(&server));
    device.subscribe("b", 1);
    ["a/b", "b", "b"].into_iter().for_each(|topic| publisher.publish(QOS1, topic, "new"));
    publisher.publish(0, "b", "last");
    let mut got = [device.receive(), device.receive(), device.receive()];
    got.sort();
    assert_eq!(got, ["0 b last", "2 b new", "2 b new"]);
}

#[test]
fn qos_2_is_exactly_once_with_a_kill_after_each_step() {
    let (_config, mut server) = start();
    leave_subscribed(&server, Hello::persistent("s"), "a", 2);
    for flags in [QOS2, QOS2 | DUP] {
        let mut publisher = Hello::persistent("p").connect(&server);
        publisher.send_publish(flags, "a", 7, b"", "once");
        publisher.expect_ack(PUBREC, 7);
        server.restart_same_port();
    }
    let mut publisher = Hello::persistent("p").connect(&server);
    publisher.ack(PUBREL, 7);
    publisher.expect_ack(PUBCOMP, 7);
    let first = Hello::persistent("s").connect(&server).next_publish();
    assert_eq!((first.flags, &*first.payload), (QOS2, "once"));
    server.restart_same_port();
    let mut subscriber = Hello::persistent("s").connect(&server);
    let again = subscriber.next_publish();
    assert_eq!((again.flags, again.id), (QOS2 | DUP, first.id));
    subscriber.ack(PUBREC, first.id);
    subscriber.expect_ack(PUBREL, first.id);
    server.restart_same_port();
    let (mut subscriber, mut publisher) =
        (Hello::persistent("s").connect(&server), Hello::persistent("p").connect(&server));
    subscriber.expect_ack(PUBREL, first.id);
    subscriber.ack(PUBCOMP, first.id);
    publisher.send_publish(QOS2, "a", 7, b"", "next");
    assert_eq!(subscriber.next_publish().payload, "next");
    await_stored(&server, 1);
}

/// That is what a client does whose PUBREL was undone by the restore of a volume.
#[test]
fn another_message_under_an_unreleased_packet_id_is_new() {
    let (_config, server) = start();
    leave_subscribed(&server, Hello::persistent("s"), "+", 1);
    for (topic, payload) in [("a", "old"), ("a", "old"), ("a", "new"), ("b", "new"), ("b", "new"), ("b", "last")] {
        let mut publisher = Hello::persistent("p").connect(&server);
        publisher.send_publish(QOS2, topic, 7, b"", payload);
        publisher.expect_ack(PUBREC, 7);
    }
    let mut subscriber = Hello::persistent("s").connect(&server);
    assert_eq!([(); 4].map(|()| subscriber.receive()), ["2 a old", "2 a new", "2 b new", "2 b last"]);
}

#[test]
fn a_session_ends_by_a_clean_start_or_by_its_expiry() {
    let (_config, server) = start();
    let (long, short) = (expiry(200), expiry(1));
    leave_subscribed(&server, Hello::persistent("v3"), "a", 1);
    leave_subscribed(&server, Hello::persistent("v5").v5(&long), "a", 1);
    Hello::clean("p").connect(&server).publish(QOS1, "a", "x");
    Hello::clean("v3").connect(&server).disconnect();
    assert!(!Hello::persistent("v3").connect(&server).is_resumed());
    let mut device = Hello::persistent("v5").v5(&short).connect(&server);
    assert_eq!(device.next_publish().payload, "x");
    device.disconnect();
    await_stored(&server, 0);
    assert!(!Hello::persistent("v5").v5(&long).connect(&server).is_resumed());
}

#[test]
fn a_delayed_will_outlasts_a_kill_unless_its_client_comes_back() {
    let (_config, mut server) = start();
    leave_subscribed(&server, Hello::persistent("watcher"), "will/+", 1);
    let lasting = expiry(200);
    let with_will =
        |id, topic| Hello { will: Some((&[0x18, 0, 0, 0, 2], topic, "gone")), ..Hello::persistent(id).v5(&lasting) };
    let mut former = with_will("back", "will/back").connect(&server);
    with_will("back", "will/back").connect(&server).disconnect();
    assert_eq!(former.farewell(), Some(0x8E));
    let mut leaving = with_will("lost", "will/lost").connect(&server);
    leaving.send(0xE0, &[0x04]);
    assert_eq!(leaving.next_packet(), None);
    // A CONNACK of either shard follows the commit of that shard's DISCONNECT.
    let _others = ["a", "b", "c", "d"].map(|id| Hello::persistent(id).connect(&server));
    server.restart_same_port();
    assert_eq!(Hello::persistent("watcher").connect(&server).receive(), "2 will/lost gone");
}

#[test]
fn a_full_queue_misses_new_messages_and_an_expired_message_gives_up_its_place() {
    let (_config, server) = start_with("max_queued: 3", "");
    leave_subscribed(&server, Hello::persistent("s"), "a", 1);
    let mut publisher = Hello::clean("p").v5(b"").connect(&server);
    publisher.publish_with(QOS1, "a", &[0x02, 0, 0, 0, 1], "expires");
    ["1", "2", "missed"].into_iter().for_each(|payload| publisher.publish(QOS1, "a", payload));
    server.await_stderr("session \"s\" of account '$G' misses new messages");
    let metrics = server.get("/metrics").body;
    for (name, value) in [("clients", 1), ("sessions", 1), ("queued_messages", 3), ("missed_messages_total", 1)] {
        assert!(
            metrics.contains(&format!("leat_account_mqtt_{name}{{account=\"$G\"}} {value}\n")),
            "{name}: {metrics}"
        );
    }
    await_stored(&server, 2);
    publisher.publish(QOS1, "a", "3");
    let mut device = Hello::persistent("s").connect(&server);
    assert_eq!([device.receive(), device.receive(), device.receive()], ["2 a 1", "2 a 2", "2 a 3"]);
    await_stored(&server, 0);
}

#[test]
fn one_member_of_a_shared_subscription_gets_each_message() {
    let (_config, server) = start();
    let mut members = ["a", "b"].map(|id| Hello::persistent(id).connect(&server));
    members.iter_mut().for_each(|member| member.subscribe("$share/g/jobs/#", 1));
    let (mut other, mut publisher) = (Hello::clean("o").connect(&server), Hello::clean("p").connect(&server));
    other.subscribe("$share/g/jobs/+", 1);
    (0..20).for_each(|number| publisher.publish(QOS1, "jobs/x", &format!("{number:02}")));
    let all = Vec::from_iter((0..20).map(|number| format!("2 jobs/x {number:02}")));
    assert_eq!(Vec::from_iter((0..20).map(|_| other.receive())), all);
    // Neither member has acknowledged anything, so their queues have the same length.
    let mut got = Vec::from_iter((0..20).map(|number| members[number % 2].receive()));
    got.sort();
    assert_eq!(got, all);
}

#[test]
fn a_client_of_nats_publishes_to_sessions_and_cannot_purge_them() {
    let (_config, server) = start();
    leave_subscribed(&server, Hello::persistent("s"), "a/b", 1);
    let mut api = JsApi::new(server.requester());
    assert_eq!(api.ask_with("$MQTT.pub.a.b", &["Mqtt-Retain: 1"], "x")["stream"], "$MQTT");
    assert!(["$JS.API.INFO", "_GR_.x"].iter().all(|it| api.ask(&format!("$MQTT.pub.{it}"), "")["error"].is_object()));
    assert_eq!(api.refusal("STREAM.PURGE.$MQTT", &Value::Null).0, 10110);
    assert_eq!(Hello::persistent("s").connect(&server).receive(), "2 a/b x");
    let mut late = Hello::clean("late").connect(&server);
    late.subscribe("a/b", 0);
    assert_eq!(late.receive(), "1 a/b x");
}

#[test]
fn the_stream_keeps_its_purpose_and_is_made_again_when_it_is_deleted() {
    let (_config, server) = start();
    let [mut device, mut publisher] = [Hello::persistent("s"), Hello::clean("p")].map(|it| it.connect(&server));
    let mut api = JsApi::new(server.requester());
    let config = api.expect("STREAM.INFO.$MQTT", &Value::Null)["config"].take();
    let with = |name: &str, value: Value| {
        let mut changed = config.clone();
        changed[name] = value;
        changed
    };
    for change in
        [with("metadata", json!({"mqtt": "no"})), with("sealed", json!(true)), with("retention", json!("interest"))]
    {
        assert_eq!(api.refusal("STREAM.UPDATE.$MQTT", &change).0, 10052);
    }
    api.expect("STREAM.UPDATE.$MQTT", &with("max_consumers", json!(1)));
    assert_eq!(Hello::persistent("another").attempt(&server).connack, [0, 3]);
    api.expect("STREAM.DELETE.$MQTT", &Value::Null);
    publisher.publish(QOS1 | RETAIN, "a", "x");
    assert_eq!((device.farewell(), api.messages("$MQTT")), (None, 1));
}

#[test]
fn sessions_count_against_the_storage_of_their_account() {
    let accounts = "accounts { A { jetstream: {max_file: 100KB}, users: [{user: a, password: x}] } }\nno_auth_user: a";
    let (_config, server) = start_with("", accounts);
    let will = Some((&b""[..], "will", &*"x".repeat(30_000)));
    let attempts = ["1", "2", "3", "4", "5"].map(|id| Hello { will, ..Hello::persistent(id) }.attempt(&server));
    assert_eq!(attempts.each_ref().map(|device| device.connack[1]), [0, 0, 0, 0, 3]);
    assert!(server.charged_bytes("A") > 120_000);
    assert!(Hello::persistent("1").connect(&server).is_resumed());
}

#[test]
fn deep_filters_count_as_memory_and_an_account_that_has_used_that_up_gets_no_more_queued() {
    let user = |name| format!("{name} {{ jetstream: enabled, users: [{{user: {name}, password: x}}] }}");
    let (_config, server) =
        start_with("", &format!("leat {{ memory_limit: 64MB }}\naccounts {{ {}, {} }}", user("A"), user("B")));
    let mut publishers = ["A", "B"].map(|user| {
        leave_subscribed(&server, Hello::persistent("s").of(user), "a", 1);
        Hello::clean("p").of(user).v5(b"").connect(&server)
    });
    let deep = |number: usize| format!("{number}{}/#", "/a".repeat(1500));
    let hello = Hello::persistent("deep").of("A");
    leave_subscribed(&server, hello, &deep(0), 1);
    wait_until("each level is charged", TIMEOUT, || server.charged_bytes("A") > 1500 * 100);
    let (mut device, mut count) = (hello.connect(&server), 0);
    wait_until("a message of the large account is refused", TIMEOUT, || {
        for _ in 0..10 {
            count += 1;
            device.subscribe_with(&deep(count), 1, b"");
        }
        publishers[0].send_publish(QOS1, "a", 1, b"", "x");
        publishers[0].expect(PUBACK) == [0, 1, 0x97]
    });
    publishers[1].publish(QOS1, "a", "x");
}

#[test]
fn a_republished_message_reaches_a_session_although_another_has_queued_the_original() {
    let (_config, server) = start();
    let stream = json!({"subjects": ["in"], "republish": {"src": "in", "dest": "out"}});
    JsApi::new(server.requester()).create_stream("S", &stream);
    leave_subscribed(&server, Hello::persistent("absent"), "in", 1);
    let mut device = Hello::persistent("s").connect(&server);
    device.subscribe("out", 1);
    Hello::clean("p").connect(&server).publish(QOS1, "in", "x");
    assert!(device.receive().ends_with(" out x"));
}
