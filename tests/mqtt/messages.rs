//! Messages between clients that are connected, and retained ones.

use serde_json::json;

use super::device::{DUP, Device, Hello, PUBACK, PUBCOMP, PUBREC, PUBREL, QOS1, QOS2, RETAIN, text};
use super::{start, start_with};
use crate::support::js_api::JsApi;
use crate::support::{Server, TIMEOUT, wait_until};

#[test]
fn topics_are_subjects_in_both_directions() {
    let (_config, server) = start();
    let (mut device, mut nats) = (Hello::clean("d").connect(&server), server.requester());
    nats.subscribe(">", "1");
    nats.fence();
    for (topic, subject) in
        [("a/b", "a.b"), ("/a//", "/.a././"), ("a.b", "a//b"), ("z/living room/*", "z.living#20room.#2A")]
    {
        device.publish(0, topic, "up");
        let message = nats.next_msg();
        assert_eq!(
            (&*message.subject, message.headers.as_deref()),
            (subject, Some(&b"NATS/1.0\r\nNmqtt-Pub:0\r\n\r\n"[..]))
        );
    }
    device.subscribe("#", 1);
    for subject in ["$hidden.a", "no+topic", "lone/slash", "z.living#20room"] {
        nats.publish(subject, "down");
    }
    assert_eq!(device.receive(), "0 z/living room down");
}

#[test]
fn a_client_keeps_its_order_across_levels_of_qos_also_without_jetstream() {
    let (_config, stored) = start();
    let plain = Server::builder().shards(2).args(&["--mqtt_host", "127.0.0.1", "--mqtt_port", "-1"]).start();
    let mut spy = plain.client();
    spy.subscribe(">", "1");
    spy.fence();
    for server in [&stored, &plain] {
        let [mut publisher, mut subscriber] = ["p", "s"].map(|id| Hello::clean(id).connect(server));
        subscriber.subscribe("a/#", 1);
        for number in 1..=300_u16 {
            publisher.send_publish([0, QOS1, QOS2][usize::from(number % 3)], "a", number, b"", &number.to_string());
        }
        for number in 1..=300 {
            assert_eq!(subscriber.receive(), format!("{} a {number}", if number % 3 == 0 { 0 } else { QOS1 }));
            if number % 3 != 0 {
                publisher.expect_ack(if number % 3 == 1 { PUBACK } else { PUBREC }, number);
            }
        }
        publisher.send_publish(QOS2 | DUP, "a", 2, b"", "again");
        publisher.expect_ack(PUBREC, 2);
        publisher.ack(PUBREL, 2);
        publisher.expect_ack(PUBCOMP, 2);
        publisher.send_publish(QOS2, "a", 2, b"", "new");
        assert_eq!(subscriber.receive(), "2 a new");
    }
    assert_eq!(Hello::persistent("kept").attempt(&plain).connack, [0, 3]);
}

#[test]
fn properties_are_headers_and_forge_none() {
    let (_config, server) = start();
    let (mut device, mut nats) = (Hello::clean("d").v5(b"").connect(&server), server.requester());
    nats.subscribe("a", "1");
    nats.fence();
    assert_eq!(device.subscribe_with("a", 0, &[0x0B, 7]), 0);
    let user = |name, value| [vec![0x26], text(name), text(value)].concat();
    let texts = [
        user("k", "1"),
        user("k", "2"),
        user("x", "\r\nForged: 1"),
        user("Mqtt-Retain", "1"),
        user("Nats-Trace-Dest", "t"),
    ];
    let properties =
        [vec![0x08], text("re/ply"), vec![0x09], text("c"), vec![0x03], text("text/plain"), texts.concat()].concat();
    device.publish_with(0, "a", &properties, "x");
    assert_eq!(device.next_publish().properties, [&[0x0B, 7], &properties[..]].concat());
    let message = nats.next_msg();
    let headers = String::from_utf8(message.headers.unwrap()).unwrap();
    let (plain, verbatim) = headers.split_once("Mqtt-Properties: ").unwrap();
    assert_eq!(
        plain,
        "NATS/1.0\r\nNmqtt-Pub:0\r\nMqtt-Correlation-Data: Yw==\r\nContent-Type: text/plain\r\nk: 1\r\nk: 2\r\n"
    );
    assert_eq!(verbatim.matches('\n').count(), 2);
    assert!(message.reply.unwrap().starts_with("_INBOX.mqtt."));
}

#[test]
fn a_request_of_nats_reaches_a_device_and_a_stream_stores_what_it_publishes() {
    let (_config, server) = start();
    let (mut device, mut nats) = (Hello::clean("d").v5(b"").connect(&server), server.requester());
    let mut api = JsApi::new(server.requester());
    api.create_stream("S", &json!({"subjects": ["stored.>"]}));
    device.subscribe("ask", 0);
    nats.send("SUB _INBOX.1 1\r\nPUB ask _INBOX.1 0\r\n\r\n");
    assert_eq!(device.next_publish().properties, [vec![0x08], text("_INBOX/1")].concat());
    device.publish(QOS1, "stored/a", "kept");
    device.publish(0, "_INBOX/1", "answer");
    assert_eq!(nats.next_msg().text(), "answer");
    wait_until("it is stored", TIMEOUT, || api.messages("S") == 1);
}

#[test]
fn a_device_that_answers_sees_the_response_topic_of_the_request() {
    let (_config, server) = start();
    let [mut requester, mut responder] = ["a", "b"].map(|id| Hello::clean(id).v5(b"").connect(&server));
    responder.subscribe("ask", 0);
    let properties = b"\x08\x00\x04re/a\x09\x00\x01c";
    requester.publish_with(0, "ask", properties, "");
    assert_eq!(responder.next_publish().properties, properties);
}

#[test]
fn sparkplug_retains_births_and_stamps_deaths() {
    let (_config, server) = start();
    let (mut early, mut nats) = (Hello::clean("e").connect(&server), server.requester());
    early.subscribe("$sparkplug/certificates/#", 0);
    nats.subscribe("spBv1//0.g.NDEATH.n", "1");
    nats.fence();
    let mut node = Hello::clean("n").connect(&server);
    node.publish(QOS1, "spBv1.0/g/NBIRTH/n", "born");
    let mut late = Hello::clean("l").connect(&server);
    late.subscribe("$sparkplug/certificates/#", 0);
    assert_eq!([early.receive(), late.receive()], ["1 $sparkplug/certificates/spBv1.0/g/NBIRTH/n born"; 2]);
    for hello in [Hello::clean("n"), Hello::persistent("n")] {
        drop(Hello { will: Some((b"", "spBv1.0/g/NDEATH/n", "\x08\x01\x18\x05")), ..hello }.connect(&server));
        // Milliseconds since 1970 take six bytes.
        assert!(matches!(nats.next_msg().payload[..], [0x08, _, _, _, _, _, _, 0x18, 0x05]));
    }
}

#[test]
fn aliases_no_local_and_the_receive_maximum_apply() {
    let (_config, server) = start();
    let (mut slow, mut publisher) =
        (Hello::clean("s").v5(&[0x21, 0, 1]).connect(&server), Hello::clean("p").v5(b"").connect(&server));
    slow.subscribe("a", 1);
    assert_eq!(publisher.subscribe_with("a", 0x04, b""), 0);
    publisher.publish_with(QOS1, "a", &[0x23, 0, 1], "1");
    publisher.publish_with(QOS1, "", &[0x23, 0, 1], "2");
    publisher.publish(0, "a", "3");
    let first = slow.next_publish();
    assert_eq!((&*first.payload, slow.receive()), ("1", "0 a 3".to_owned()));
    slow.ack(PUBACK, first.id);
    assert_eq!(slow.receive(), "2 a 2");
    publisher.send_publish(0, "", 0, &[0x23, 0, 2], "");
    assert_eq!(publisher.farewell(), Some(0x82));
}

#[test]
fn retained_messages_outlast_a_kill_and_come_in_full() {
    let (_config, mut server) = start();
    let (mut publisher, large) = (Hello::clean("p").connect(&server), "x".repeat(3000));
    (0..2000).for_each(|number| publisher.publish(RETAIN, &format!("many/{number}"), &large));
    for (topic, payload) in [("a", "old"), ("a", "new"), ("a/b", "gone"), ("a/b", ""), ("$x", "hidden")] {
        publisher.publish(QOS1 | RETAIN, topic, payload);
    }
    server.restart_same_port();
    let mut subscriber = Hello::clean("s").connect(&server);
    subscriber.subscribe("a/#", 0);
    assert_eq!(subscriber.receive(), "1 a new");
    subscriber.subscribe("#", 1);
    (0..2000).for_each(|number| assert_eq!(subscriber.receive(), format!("1 many/{number} {large}")));
    assert_eq!(subscriber.receive(), "3 a new");
    Hello::clean("p").connect(&server).publish(RETAIN, "live", "last");
    assert_eq!(subscriber.receive(), "0 live last");
}

#[test]
fn a_will_follows_silence_and_a_takeover_but_no_disconnect() {
    let (_config, server) = start();
    let mut watcher = Hello::clean("w").connect(&server);
    watcher.subscribe("will/+", 0);
    let with_will = |id, topic| Hello { will: Some((b"", topic, "gone")), ..Hello::clean(id).v5(b"") };
    with_will("polite", "will/polite").connect(&server).disconnect();
    let mut silent = Hello { keep_alive_s: 1, ..with_will("silent", "will/silent") }.connect(&server);
    assert_eq!((silent.farewell(), watcher.receive()), (Some(0x8D), "0 will/silent gone".to_owned()));
    // Connections alternate between the shards.
    let mut former = with_will("twin", "will/twin").connect(&server);
    for _ in 0..6 {
        let next = with_will("twin", "will/twin").connect(&server);
        assert_eq!((former.farewell(), watcher.receive()), (Some(0x8E), "0 will/twin gone".to_owned()));
        former = next;
    }
    let shown = server.get_json("/connz?mqtt_client=twin")["connections"].take();
    assert_eq!(
        (&shown[0]["type"], &shown[0]["mqtt_client"], &shown[1]),
        (&json!("mqtt"), &json!("twin"), &json!(null))
    );
}

#[test]
fn a_bad_packet_closes_its_own_connection_with_its_reason() {
    let (_config, server) = start_with("reject_qos2_publish: true", "max_payload: 100000");
    let mut bystander = Hello::clean("b").connect(&server);
    bystander.subscribe("#", 0);
    let cases: [(&[u8], u8); 14] = [
        (b"\x30\x03\x00\x00\x00", 0x82),
        (b"\x40\x06\x00\x01\x00\x02\x7F\x00", 0x81),
        (b"\x70\x03\x00\x01\x20", 0x82),
        (b"\x82\x0E\x00\x01\x07\x26\x00\x01\x00\x00\x01q\x00\x01p\x00", 0x81),
        (b"\xE0\x07\x00\x05\x11\x00\x00\x00\x01", 0x82),
        (b"\x30\x04\x00\x01+\x00", 0x90),
        (b"\x30\x04\x00\x01\xFF\x00", 0x81),
        (b"\x30\x02\x00\x09", 0x81),
        (b"\x32\x06\x00\x01a\x00\x00\x00", 0x81),
        (b"\x34\x06\x00\x01a\x00\x01\x00", 0x9B),
        (b"\x30\xFF\xFF\xFF\xFF", 0x81),
        (b"\x30\xFF\xFF\xFF\x7F", 0x95),
        (b"\xC0\x01\x00", 0x81),
        (b"\xD0\x00", 0x82),
    ];
    for (packet, reason) in cases {
        let mut device = Hello::clean("d").v5(b"").connect(&server);
        device.send_bytes(packet);
        assert_eq!(device.farewell(), Some(reason), "{}", packet.escape_ascii());
    }
    // No MQTT; a password without a user; a will that is retained and absent.
    let connect = |flags: u8, rest: &[u8]| {
        [&[0x10, 13 + rest.len() as u8], &b"\x00\x04MQTT\x04"[..], &[flags, 0, 0, 0, 1, b'p'], rest].concat()
    };
    for first in [b"GET / HTTP/1.1\r\n\r\n".to_vec(), connect(0x42, b"\x00\x01p"), connect(0x22, b"")] {
        let mut stranger = Device::open(server.mqtt_addr().port(), false);
        stranger.send_bytes(&first);
        assert_eq!(stranger.farewell(), None);
    }
    let large = "x".repeat(100_000 - 128 - 9);
    Hello::clean("p").connect(&server).publish(QOS1 | RETAIN, "a", &large);
    assert_eq!(bystander.receive(), format!("0 a {large}"));
}
