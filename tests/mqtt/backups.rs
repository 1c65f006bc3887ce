//! A backup of `$MQTT` has the sessions as they were at its request, and a restore takes nothing that could harm the server.

use serde_json::{Value, json};

use super::device::{DUP, Hello, PUBCOMP, PUBREC, PUBREL, QOS1, QOS2, RETAIN, text};
use super::failover::{self, STREAM};
use super::{start, start_with};
use crate::backup::{Archive, DOOMED, SYSTEM, back_up, damage};
use crate::jetstream::archives::{chunks, entry, entry_with_headers};
use crate::support::cluster::Snapshot;
use crate::support::js_api::JsApi;
use crate::support::{Server, TIMEOUT, wait_until};

pub(super) fn store_config() -> Value {
    json!({"name": STREAM, "subjects": ["$MQTT.pub.>"], "metadata": {"mqtt": "sessions"}, "discard": "new",
        "deny_delete": true, "deny_purge": true, "allow_msg_ttl": true})
}

fn api(server: &Server) -> JsApi {
    JsApi::new(server.requester())
}

fn await_stored(server: &Server, count: u64) {
    let mut api = api(server);
    wait_until("the stream has just the messages that are needed", TIMEOUT, || api.messages(STREAM) == count);
}

fn backup_in_mid_exchange(server: &Server) -> (Value, Vec<Vec<u8>>) {
    in_mid_exchange(server, || api(server).backup(STREAM))
}

/// Acts while `s` is connected with a will, and has got further with each of three messages; `p` has not released the last.
fn in_mid_exchange<T>(server: &Server, act: impl FnOnce() -> T) -> T {
    let mut subscriber = Hello { will: Some((b"", "a/will", "gone")), ..Hello::persistent("s") }.connect(server);
    subscriber.subscribe("a/+", 2);
    let mut publisher = Hello::persistent("p").connect(server);
    publisher.publish(RETAIN | QOS1, "kept", "retained");
    ["done", "received"].into_iter().for_each(|payload| publisher.publish(QOS2, "a/b", payload));
    publisher.send_publish(QOS2, "a/b", 7, b"", "sent");
    publisher.expect_ack(PUBREC, 7);
    assert_eq!([(); 3].map(|()| subscriber.next_publish().id), [1, 2, 3]);
    for id in [1, 2] {
        subscriber.ack(PUBREC, id);
        subscriber.expect_ack(PUBREL, id);
    }
    subscriber.ack(PUBCOMP, 1);
    await_stored(server, 3);
    act()
}

fn finish_exchanges(server: &Server) {
    let mut publisher = Hello::persistent("p").connect(server);
    publisher.send_publish(QOS2 | DUP, "a/b", 7, b"", "sent");
    publisher.expect_ack(PUBREC, 7);
    publisher.publish(QOS1, "a/c", "new");
    let mut subscriber = Hello::persistent("s").connect(server);
    assert!(subscriber.is_resumed());
    subscriber.expect_ack(PUBREL, 2);
    let sent = subscriber.next_publish();
    assert_eq!((sent.flags, sent.id, &*sent.payload), (QOS2 | DUP, 3, "sent"));
    assert!(subscriber.receive().ends_with(" a/c new"));
    subscriber.ack(PUBCOMP, 2);
    subscriber.ack(PUBREC, 3);
    subscriber.expect_ack(PUBREL, 3);
    subscriber.ack(PUBCOMP, 3);
    subscriber.subscribe("kept", 0);
    assert_eq!(subscriber.receive(), "1 kept retained");
    await_stored(server, 1);
}

#[test]
fn sessions_go_on_in_another_server_also_after_its_kill() {
    let ((_config, former), (_other, mut server)) = (start(), start());
    let (request, chunks) = backup_in_mid_exchange(&former);
    api(&server).restore(STREAM, &request, &chunks);
    server.restart_same_port();
    finish_exchanges(&server);
}

#[test]
fn sessions_come_back_from_the_continuous_backup() {
    let archive = Archive::directory();
    let ((_config, former), (_other, server)) = (start_with("", &format!("{SYSTEM}{}", archive.block(""))), start());
    in_mid_exchange(&former, || back_up(&former));
    archive.run(&format!("restore --server {}", server.url()), 0);
    finish_exchanges(&server);
}

#[test]
fn a_session_that_a_restored_volume_lacks_is_a_loss() {
    let archive = Archive::directory();
    let (_config, mut server) = start_with("", &format!("{SYSTEM}{}", archive.block("")));
    let store = server.dir().join("store");
    Hello::persistent("first").connect(&server).disconnect();
    server.kill();
    let snapshot = Snapshot::of(&store);
    server.restart_same_port();
    Hello::persistent("second").connect(&server).subscribe("a", 1);
    back_up(&server);
    assert!(!archive.run("backup list", 0).contains("has lost"));
    server.kill();
    snapshot.restore(&store);
    server.restart_same_port();
    back_up(&server);
    assert!(archive.run("backup list", 0).contains("it has lost changes"));
}

#[test]
fn a_queued_message_that_is_dropped_for_damage_is_a_loss() {
    let archive = Archive::directory();
    let (_config, mut server) = start_with("", &format!("{SYSTEM}{}", archive.block("")));
    let mut subscriber = Hello::persistent("s").connect(&server);
    subscriber.subscribe("a", 1);
    subscriber.disconnect();
    let mut publisher = Hello::clean("p").connect(&server);
    [DOOMED, "sound"].into_iter().for_each(|payload| publisher.publish(QOS1, "a", payload));
    back_up(&server);
    damage(&mut server, libc::SIGTERM);
    back_up(&server);
    assert!(!archive.run("backup list", 0).contains("has lost"));
    let mut subscriber = Hello::persistent("s").connect(&server);
    assert!(subscriber.receive().ends_with(" a sound"));
    await_stored(&server, 0);
    server.restart_same_port();
    back_up(&server);
    assert!(archive.run("backup list", 0).contains("it has lost changes"));
}

#[test]
fn sessions_go_on_with_three_replicas_and_without_the_server_that_has_restored_them() {
    let (request, chunks) = backup_in_mid_exchange(&failover::start_with("")[0]);
    assert_eq!(request["config"]["num_replicas"], 3);
    let mut cluster = failover::start_with("");
    api(&cluster[0]).restore(STREAM, &request, &chunks);
    let leader = cluster.await_current(STREAM);
    cluster.kill(leader);
    finish_exchanges(&cluster[cluster.await_leader(STREAM)]);
}

#[test]
fn properties_keep_their_meaning() {
    let ((_config, former), (_other, server)) = (start(), start());
    let hello = Hello::persistent("s").v5(&[0x11, 0, 0, 1, 0]);
    let mut subscriber = hello.connect(&former);
    subscriber.subscribe("a", 1);
    subscriber.disconnect();
    let mut publisher = Hello::clean("p").v5(b"").connect(&former);
    let kept = [vec![0x08], text("answer/here"), vec![0x26], text("Nats-TTL"), text("1s")].concat();
    publisher.publish_with(QOS1, "a", &kept, "request");
    publisher.publish_with(QOS1, "a", &[0x02, 0, 0, 0, 3], "expires");
    let (request, chunks) = api(&former).backup(STREAM);
    api(&server).restore(STREAM, &request, &chunks);
    await_stored(&server, 1);
    let message = hello.connect(&server).next_publish();
    assert_eq!((&*message.payload, message.properties), ("request", kept));
}

/// The filters of the first session are more than the window, so the records of the others change before they are read.
#[test]
fn a_backup_shows_the_moment_of_its_request() {
    let ((_config, former), (_other, server)) = (start(), start());
    let (mut first, mut random) = (Hello::persistent("first").connect(&former), fastrand::Rng::with_seed(1));
    (0..100).for_each(|_| first.subscribe(&String::from_iter((0..3000).map(|_| random.alphanumeric())), 0));
    for id in ["reads", "ends"] {
        let mut device = Hello::persistent(id).connect(&former);
        device.subscribe("a", 1);
        device.disconnect();
    }
    let mut publisher = Hello::clean("p").connect(&former);
    publisher.publish(QOS1, "a", "before");
    let mut receiver = former.client();
    receiver.subscribe("chunks", "1");
    receiver.fence();
    let options = json!({"deliver_subject": "chunks", "chunk_size": 65536, "window_size": 65536});
    let begun = api(&former).expect(&format!("STREAM.SNAPSHOT.{STREAM}"), &options);
    let mut chunk = receiver.next_msg();

    Hello::clean("ends").connect(&former);
    Hello::persistent("late").connect(&former).subscribe("a", 1);
    let mut reader = Hello::persistent("reads").connect(&former);
    assert_eq!(reader.receive(), "2 a before");
    reader.unsubscribe("a");
    publisher.publish(QOS1, "a", "behind");
    let mut chunks = Vec::new();
    while !chunk.payload.is_empty() {
        chunk.reply.iter().for_each(|reply| receiver.publish(reply, ""));
        chunks.push(std::mem::replace(&mut chunk, receiver.next_msg()).payload);
    }

    api(&server).restore(STREAM, &json!({"config": begun["config"]}), &chunks);
    assert!(!Hello::persistent("late").connect(&server).is_resumed());
    Hello::clean("p").connect(&server).publish(QOS1, "a", "new");
    for id in ["reads", "ends"] {
        let mut device = Hello::persistent(id).connect(&server);
        assert_eq!([device.receive(), device.receive()], ["2 a before", "2 a new"]);
    }
    await_stored(&server, 0);
}

#[test]
fn flawed_records_are_refused_and_stray_ones_do_no_harm() {
    let (_config, server) = start();
    let mut api = api(&server);
    let request = json!({"config": store_config()});
    let record = |key: &str, value: &str| entry_with_headers("mqtt/record", 0, 0, key, value);
    // The client id `s`; it expires in 100 seconds, and 100 messages may wait.
    let session = |key: &str| record(key, "\x0a\x01s\x38\x64\x48\x64");
    let flaws = [
        (record("x", ""), "is damaged"),
        (record("s\0\0\0\x02a", "\x0a\x09s"), "is damaged"),
        (record("s\0\0\0\0a", "\x0a\x01t"), "is damaged"),
        (record("s\0\0\0\x01fa/#/b", "\x10\x01"), "is damaged"),
        (record("s\0\0\0\x01fa", "\x10\x03"), "is damaged"),
        (record("t\x7f\0\0\0\0\0\0\0", ""), "is damaged"),
        (session("s\0\0\0\x02a"), "comes twice"),
        (entry("mqtt/reply", 0, 0, "a b"), "no valid response topic"),
    ];
    for (flawed, why) in flaws {
        let answer = api.try_restore(STREAM, &request, &chunks(&[session("s\0\0\0\x01a"), flawed]));
        assert!(answer["error"]["description"].as_str().is_some_and(|text| text.contains(why)), "{why}: {answer}");
        wait_until("nothing is left", TIMEOUT, || server.get_json("/jsz")["streams"] == 0);
    }
    let stray = [
        session("s\0\0\0\x01a"),
        record("s\0\0\0\x01fa", "\x10\x01"),
        record("s\0\0\0\x02fa", "\x10\x01"),
        entry("$MQTT.msgs.a", 1, 1, "without receivers"),
        record("t\0\0\0\0\0\0\0\x09", "\x0a\x03\x01\x01\x05"),
    ];
    api.restore(STREAM, &request, &chunks(&stray));
    assert_eq!(api.messages(STREAM), 0);
    Hello::persistent("second").connect(&server).disconnect();
    Hello::clean("second").connect(&server).publish(QOS1, "a", "new");
    assert!(Hello::persistent("s").connect(&server).receive().ends_with(" a new"));
}

#[test]
fn a_restore_keeps_to_the_limits_of_its_account() {
    let session =
        |id: char| entry_with_headers("mqtt/record", 0, 0, &format!("s\0\0\0{id}a"), &format!("\x0a\x01{id}"));
    for limit in ["max_consumers: 5", "max_file: 2KB"] {
        let account = format!("A {{ jetstream: {{{limit}}}, users: [{{user: a, password: x}}] }}");
        let (_config, server) = start_with("", &format!("accounts {{ {account} }}\nno_auth_user: a"));
        let archive = chunks(&Vec::from_iter(('a'..='z').map(session)));
        let answer = api(&server).try_restore(STREAM, &json!({"config": store_config()}), &archive);
        assert!(answer["error"]["description"].as_str().is_some_and(|it| it.contains("resource limits")), "{answer}");
    }
}
