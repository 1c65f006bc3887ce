//! The MQTT of a real nats-server goes on in Leat, after an import or a migration.

use serde_json::{Value, json};
use tempfile::TempDir;

use super::backups::store_config;
use super::device::{DUP, Device, Hello, PUBACK, PUBCOMP, PUBREC, PUBREL, QOS1, QOS2, RETAIN};
use super::failover::{self, STREAM};
use super::start;
use crate::cluster::nodes::reference;
use crate::support::cluster::{Cluster, ELECTION};
use crate::support::config::Config;
use crate::support::js_api::JsApi;
use crate::support::{Finished, Server, TIMEOUT, free_port, run, wait_until};

const CONVERTED: &str = "3 sessions, 6 filters, 5 queued messages, 3 retained messages, 3 open exchanges of QoS 2";

/// The configuration for either server, with a store beside it.
fn volume(keys: &str) -> Config {
    let config = Config::new("");
    let mqtt = format!("mqtt {{ listen: \"127.0.0.1:-1\"\n{keys} }}");
    config.rewrite(&format!("server_name: n\njetstream {{ store_dir: {:?} }}\n{mqtt}", store_of(&config)));
    config
}

fn store_of(volume: &Config) -> String {
    volume.dir.path().join("store").to_string_lossy().into_owned()
}

fn nats_server(volume: &Config) -> Server {
    volume.server().reference(&reference()).start()
}

fn stop(mut server: Server) {
    server.signal(libc::SIGINT);
    server.wait_exit(TIMEOUT).expect("nats-server ends");
}

fn api(server: &Server) -> JsApi {
    JsApi::new(server.requester())
}

fn streams(server: &Server) -> Value {
    api(server).expect("STREAM.NAMES", &Value::Null)["streams"].take()
}

fn await_stored(server: &Server, stream: &str, count: u64) {
    let mut api = api(server);
    wait_until(&format!("{stream} has {count} messages"), TIMEOUT, || api.messages(stream) == count);
}

fn migrate(from: &Server, to: &Server, args: &[&str], code: i32) -> String {
    let (from, to) = (from.url(), to.url());
    let Finished { code: found, stdout, stderr } =
        run(&[&["migrate", "--from", &from, "--to", &to, "--ack-timeout=0s"], args].concat());
    assert_eq!(found, Some(code), "{stdout}{stderr}");
    stdout + &stderr
}

/// Leaves the sessions `away`, which has all its messages before it; `busy`, with a message in each step of QoS 2; and `sender`,
/// which has not released its last one.
fn fill(server: &Server) {
    let mut away = Hello::persistent("away").connect(server);
    for (filter, qos) in [("a/#", 1), ("a/+", 1), ("/v1.0//+", 1), ("live", 0), ("+/hidden", 1)] {
        away.subscribe(filter, qos);
    }
    away.disconnect();
    let [mut busy, mut sender] = ["busy", "sender"].map(|id| Hello::persistent(id).connect(server));
    busy.subscribe("b", 2);
    for (id, payload) in (1..).zip(["done", "received", "done too", "received too", "sent"]) {
        sender.publish(QOS2, "b", payload);
        assert_eq!(busy.next_publish().id, id);
        if payload != "sent" {
            busy.ack(PUBREC, id);
            busy.expect_ack(PUBREL, id);
        }
        if payload.starts_with("done") {
            busy.ack(PUBCOMP, id);
        }
    }
    await_stored(server, "$MQTT_out", 2);
    await_stored(server, "$MQTT_msgs", 1);
    busy.disconnect();
    for (flags, topic) in [(QOS1, "a"), (QOS2, "a/b"), (QOS1, "$a/hidden"), (QOS1, "/v1.0//*"), (QOS1, "a/\x01")] {
        sender.publish(flags, topic, "waits");
    }
    for (topic, payload) in
        [("r/1", "old"), ("r/1", "new"), ("r/2", "gone"), ("r/2", ""), ("r/3", "x"), ("a/held", "old")]
    {
        sender.publish(RETAIN, topic, payload);
    }
    sender.send_publish(QOS2 | RETAIN, "a/held", 77, b"", "held");
    sender.expect_ack(PUBREC, 77);
    sender.disconnect();
}

/// Each message comes once.
fn go_on(server: &Server) {
    let mut sender = Hello::persistent("sender").connect(server);
    assert!(sender.is_resumed());
    sender.ack(PUBREL, 77);
    sender.send_publish(QOS1, "/v1.0//x", 1, b"", "new");
    sender.expect_ack(PUBCOMP, 77);
    sender.expect_ack(PUBACK, 1);

    let mut away = Hello::persistent("away").connect(server);
    for expected in ["a waits", "a/b waits", "/v1.0//* waits", "a/\x01 waits", "a/held held", "/v1.0//x new"] {
        assert_eq!(away.receive(), format!("2 {expected}"));
    }
    sender.publish(0, "live", "now");
    assert_eq!(away.receive(), "0 live now");

    let mut busy = Hello::persistent("busy").connect(server);
    [2, 4].into_iter().for_each(|id| busy.expect_ack(PUBREL, id));
    let sent = busy.next_publish();
    assert_eq!((sent.flags, sent.id, &*sent.payload), (QOS2 | DUP, 5, "sent"));
    busy.ack(PUBREC, 5);
    busy.expect_ack(PUBREL, 5);
    [2, 4, 5].into_iter().for_each(|id| busy.ack(PUBCOMP, id));

    sender.subscribe("#", 0);
    assert_eq!([(); 3].map(|()| sender.receive()), ["1 r/1 new", "1 r/3 x", "1 a/held held"]);
    await_stored(server, STREAM, 3);
}

#[test]
fn the_first_start_converts_the_five_streams() {
    let volume = volume("");
    let former = nats_server(&volume);
    fill(&former);
    stop(former);
    let mut server = volume.server().shards(2).start();
    server.await_stderr(&format!("Imported $G > $MQTT: {CONVERTED}"));
    assert_eq!(streams(&server), json!([STREAM]));
    server.restart_same_port();
    go_on(&server);
}

#[test]
fn a_held_message_needs_the_permission_and_gives_way_to_a_new_one() {
    let volume = volume("");
    let users = "authorization { users: [{user: u, permissions: {publish: {deny: secret}}}] }\nno_auth_user: u";
    volume.rewrite(&format!("{}\n{users}", std::fs::read_to_string(volume.path()).unwrap()));
    let former = nats_server(&volume);
    let mut sender = Hello::persistent("sender").connect(&former);
    for (id, topic) in [(1, "secret"), (2, "open")] {
        sender.send_publish(QOS2, topic, id, b"", "held");
        sender.expect_ack(PUBREC, id);
    }
    sender.disconnect();
    stop(former);
    let server = volume.server().start();
    server.await_stderr("2 open exchanges");
    let [mut sender, mut watcher] = ["sender", "watcher"].map(|id| Hello::persistent(id).connect(&server));
    watcher.subscribe("#", 1);
    sender.ack(PUBREL, 1);
    sender.expect_ack(PUBCOMP, 1);
    ["first", "second"].into_iter().for_each(|payload| sender.publish(QOS2, "open", payload));
    assert_eq!([watcher.receive(), watcher.receive()], ["2 open first", "2 open second"]);
}

/// The files have no consumers then.
#[test]
fn the_command_imports_after_a_kill_and_replaces_no_store() {
    let (from, to) = (volume("consumer_memory_storage: true"), volume(""));
    let mut former = nats_server(&from);
    let mut device = Hello::persistent("s").connect(&former);
    ["a", "b"].into_iter().for_each(|filter| device.subscribe(filter, 1));
    device.unsubscribe("b");
    device.disconnect();
    let mut publisher = Hello::clean("p").connect(&former);
    ["old", "new"].into_iter().for_each(|payload| publisher.publish(QOS1 | RETAIN, "a", payload));
    former.kill();
    let import = || run(&["store", "import", &store_of(&from), "-sd", &store_of(&to)]);
    let (first, again) = (import(), import());
    let line = "$G > $MQTT: 1 session, 1 filter, 2 queued messages, 1 retained message, 0 open exchanges of QoS 2";
    assert!(first.code == Some(0) && first.stdout.starts_with(line), "{}", first.stdout);
    assert!(again.code == Some(1) && again.stdout.contains("$MQTT: left out"), "{}", again.stdout);
    let server = to.server().start();
    let mut device = Hello::persistent("s").connect(&server);
    assert_eq!([device.receive(), device.receive()], ["2 a old", "2 a new"]);
}

#[test]
fn a_migration_converts_them_at_its_switch_and_the_origin_acknowledges_no_more() {
    let volume = volume("js_api_timeout: 1s");
    let (origin, cluster) = (nats_server(&volume), failover::start_with(""));
    fill(&origin);
    api(&origin).create_stream("ORDERS", &json!({}));
    let mut connected = Hello::clean("connected").connect(&origin);
    let plan = migrate(&origin, &cluster[0], &["copy"], 0);
    assert!(plan.contains("Plan for 2 streams") && plan.contains("$MQTT: converted at the switch"), "{plan}");
    assert_eq!(streams(&cluster[0]), json!(["ORDERS"]));
    let switch = ["switch", "--no-forward", "--max-pause=60s", "--replicas=3"];
    let output = migrate(&origin, &cluster[0], &switch, 0);
    assert!(output.contains(CONVERTED), "{output}");
    connected.send_publish(QOS1, "a", 1, b"", "too late");
    assert_eq!(connected.next_packet(), None);
    assert!(migrate(&origin, &cluster[0], &switch, 0).contains("$MQTT: switched already"));
    assert_eq!(streams(&cluster[0]), json!([STREAM, "ORDERS"]));
    go_on(&cluster[1]);
}

#[test]
fn a_migration_merges_nothing_and_can_be_taken_back() {
    let volume = volume("");
    let (origin, (_config, target)) = (nats_server(&volume), start());
    let mut device = Hello::persistent("s").connect(&origin);
    device.subscribe("a", 1);
    device.disconnect();
    Hello::clean("p").connect(&origin).publish(QOS1, "a", "waits");
    assert!(migrate(&origin, &target, &["plan", "$MQTT_msgs"], 1).contains("name them as '$MQTT'"));
    let delete = || api(&target).expect(&format!("STREAM.DELETE.{STREAM}"), &Value::Null);
    api(&target).expect(&format!("STREAM.CREATE.{STREAM}"), &store_config());
    assert!(migrate(&origin, &target, &["switch"], 1).contains("nothing is merged"));
    assert!(migrate(&origin, &target, &["plan", "--except", STREAM], 0).contains("Plan for 0 streams"));
    delete();
    migrate(&origin, &target, &["switch"], 0);
    delete();
    assert!(migrate(&origin, &target, &["cancel"], 0).contains("$MQTT: given back to the origin"));
    assert_eq!(Hello::persistent("s").connect(&origin).receive(), "2 a waits");
}

#[test]
fn a_switch_that_leat_refuses_gives_the_devices_back() {
    let volume = volume("");
    let (origin, (_config, target)) = (nats_server(&volume), super::start_with("", "max_payload: 1KB"));
    let large = "x".repeat(100_000);
    Hello::clean("p").connect(&origin).publish(QOS1 | RETAIN, "a", &large);
    let output = migrate(&origin, &target, &["switch"], 1);
    assert!(output.contains("exceeds max_payload. It stays with the origin"), "{output}");
    Hello::persistent("s").connect(&origin).publish(QOS2, "a", "goes on");
}

#[test]
fn a_cluster_converts_them_by_a_migration_to_itself() {
    let dirs = [(); 3].map(|()| TempDir::new().expect("a temporary directory"));
    let mqtt = || format!("\nmqtt {{ listen: \"127.0.0.1:{}\" }}", free_port());
    let mut former = Cluster::start_with(&[1; 3], |number, settings| {
        settings.builder = settings.builder.clone().reference(&reference()).working_dir(dirs[number].path());
        settings.top += &mqtt();
    });
    // A new meta leader of nats-server takes running servers for offline until it has heard of them.
    wait_until("nats-server makes its streams", ELECTION, || {
        let mut device = Device::open(former[0].mqtt_addr().port(), false);
        device.send(0x10, b"\0\x04MQTT\x04\x02\0\0\0\0");
        device.next_packet().is_some()
    });
    fill(&former[0]);
    (0..3).for_each(|number| former.stop(number, libc::SIGINT));
    let cluster = Cluster::start_with(&[2; 3], |number, settings| {
        settings.builder = settings.builder.clone().working_dir(dirs[number].path());
        settings.top += &mqtt();
    });
    cluster[0].await_stderr("leat migrate switch '$MQTT'");
    let output = migrate(&cluster[0], &cluster[0], &["switch", STREAM], 0);
    assert!(output.contains(CONVERTED), "{output}");
    go_on(&cluster[2]);
}
