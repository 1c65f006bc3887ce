//! Disks that are full can be emptied, whatever else has grown meanwhile.

use serde_json::{Value, json};

use super::{MOMENT, assert_each_replica_has, create, info};
use crate::harness::require_right_to_mount;
use crate::support::cluster::{Caller, Cluster, ELECTION, number_of, preferring};
use crate::support::js_api::{JsApi, error_of};
use crate::support::small_disk::{SmallDisk, long_subjects};
use crate::support::{TIMEOUT, skip_on_peer, wait_for, wait_until};

/// Three servers, of which the first `small` have small disks.
fn start(small: usize) -> (Cluster, Vec<SmallDisk>) {
    start_on(small, SmallDisk::mount)
}

fn start_on(small: usize, mount: fn() -> SmallDisk) -> (Cluster, Vec<SmallDisk>) {
    skip_on_peer("it switches JetStream off");
    let disks = Vec::from_iter((0..small).map(|_| mount()));
    let cluster = Cluster::start_with(&[1, 1, 1], |number, settings| {
        if let Some(disk) = disks.get(number) {
            settings.jetstream = Some(format!("store_dir: {:?}, max_file_store: 1GB", disk.path()));
        }
        settings.builder = settings.builder.clone().args(&["--segment_size", "1MiB"]);
    });
    (cluster, disks)
}

/// The error with which a large message is answered, 0 for none.
fn publish(caller: &mut Caller, stream: &str) -> Option<u64> {
    caller.attempt(stream, &[], &"x".repeat(200_000), MOMENT).map(|answer| error_of(&answer))
}

fn fill_disks(caller: &mut Caller, stream: &str) {
    // Each stored message has a time limit of its own, since the last ones fit only one by one.
    let is_full = |_| {
        let mut refusals = 0;
        wait_for("a message is stored, or the disks are full", ELECTION, || match publish(caller, stream) {
            Some(0) => Some(false),
            Some(10023) => {
                refusals += 1;
                (refusals == 100).then_some(true)
            }
            // A busy machine, or an election, says nothing of the disks.
            _ => None,
        })
    };
    assert!((0..250).any(is_full), "the disks get full");
    assert!(info(caller, stream)["state"]["messages"].as_u64() < Some(250), "the disks are the limit");
}

fn await_room(caller: &mut Caller, stream: &str) {
    for _ in 0..20 {
        wait_until("there is room", ELECTION, || publish(caller, stream) == Some(0));
    }
}

/// Asks for a consumer of `S` that adds so many bytes to each checkpoint.
fn create_large_consumer(caller: &mut Caller, number: usize, bytes: usize) -> Value {
    let config = json!({"ack_policy": "explicit", "inactive_threshold": 1_000_000_000_000_u64, "mem_storage": true,
        "metadata": {"text": "x".repeat(bytes)}});
    caller.request(&format!("CONSUMER.CREATE.S.c{number}"), &json!({"stream_name": "S", "config": config}))
}

#[test]
fn disks_that_are_all_full_are_emptied_by_a_purge_or_a_deletion() {
    require_right_to_mount();
    let (cluster, _disks) = start(3);
    let mut caller = cluster.caller(0);
    for (stream, relief) in [("A", "STREAM.PURGE.A"), ("B", "STREAM.DELETE.B")] {
        create(&mut caller, stream, &json!({}));
        fill_disks(&mut caller, stream);
        caller.request(relief, &Value::Null);
        await_room(&mut caller, "A");
        cluster.await_healthy();
    }
}

#[test]
fn consumers_leave_full_followers_the_room_for_a_purge() {
    require_right_to_mount();
    let (mut cluster, _disks) = start(2);
    let mut caller = cluster.caller(2);
    create(&mut caller, "S", &json!({}));
    assert_eq!(error_of(&create_large_consumer(&mut caller, 0, 1)), 0);
    cluster.make_leader("S", 2);
    fill_disks(&mut caller, "S");
    // The followers may have replaced it, to be rid of messages that they had no room for.
    let current = wait_for("the server with room leads", ELECTION, || {
        if cluster.await_leader("S") != 2 {
            caller.attempt("$JS.API.STREAM.LEADER.STEPDOWN.S", &[], &preferring(2).to_string(), MOMENT);
            return None;
        }
        let replicas = info(&mut caller, "S")["cluster"]["replicas"].take();
        let is_current = |it: &&Value| it["current"] == true && it["lag"].as_u64().unwrap_or(0) == 0;
        number_of(&replicas.as_array()?.iter().find(is_current)?["name"])
    });
    // No election can undo a creation now.
    cluster.kill(1 - current);
    let mut errors = (1..200).map(|number| error_of(&create_large_consumer(&mut caller, number, 20_000)));
    assert_eq!(errors.find(|error| *error != 0), Some(10023));
    assert_eq!(error_of(&create_large_consumer(&mut caller, 0, 100_000)), 10023, "an update");
    caller.request("STREAM.PURGE.S", &Value::Null);
    await_room(&mut caller, "S");
    cluster.restart(1 - current);
    cluster.await_healthy();
}

#[test]
fn a_follower_without_room_for_the_consumers_of_a_stream_catches_up_when_they_have_gone() {
    require_right_to_mount();
    let (mut cluster, _disks) = start(1);
    let mut caller = cluster.caller(2);
    create(&mut caller, "S", &json!({}));
    for _ in 0..260 {
        wait_until("a message is stored", ELECTION, || publish(&mut caller, "S") == Some(0));
    }
    let large = json!({"name": "S", "num_replicas": 3, "metadata": {"text": "x".repeat(30_000)}});
    assert_eq!(error_of(&caller.request("STREAM.UPDATE.S", &large)), 0, "a full minority refuses no update");
    cluster.kill(0);
    for number in 0..150 {
        assert_eq!(error_of(&create_large_consumer(&mut caller, number, 100_000)), 0);
    }
    caller.request("STREAM.PURGE.S", &Value::Null);
    cluster.restart(0);
    wait_until("a transfer has purged the follower", ELECTION, || cluster[0].get_json("/jsz")["messages"] == 0);
    for number in 0..150 {
        caller.request(&format!("CONSUMER.DELETE.S.c{number}"), &Value::Null);
    }
    caller.store("S", "last");
    assert_each_replica_has(&cluster, "S", &["last".to_owned()]);
}

#[test]
fn large_configurations_are_refused_on_full_disks() {
    require_right_to_mount();
    let (cluster, _disks) = start(3);
    let mut caller = cluster.caller(0);
    create(&mut caller, "S", &json!({}));
    create(&mut caller, "U", &json!({}));
    fill_disks(&mut caller, "S");
    for (request, name) in [("STREAM.UPDATE.U", "U"), ("STREAM.CREATE.N", "N")] {
        let config = json!({"name": name, "num_replicas": 3, "subjects": long_subjects(name)});
        assert_eq!(error_of(&caller.request(request, &config)), 10023, "{request}");
    }
    let consumer = json!({"stream_name": "U", "config": {"filter_subjects": long_subjects("U")}});
    assert_eq!(error_of(&caller.request("CONSUMER.CREATE.U.C", &consumer)), 10023);
    caller.request("STREAM.PURGE.S", &Value::Null);
    await_room(&mut caller, "S");
    cluster.await_healthy();
}

#[test]
fn a_server_that_is_down_has_no_room_for_a_configuration() {
    require_right_to_mount();
    let (mut cluster, _disks) = start(1);
    let mut caller = cluster.caller(2);
    create(&mut caller, "S", &json!({}));
    create(&mut caller, "U", &json!({}));
    cluster.kill(1);
    fill_disks(&mut caller, "S");
    let config = json!({"name": "U", "num_replicas": 3, "subjects": long_subjects("U")});
    assert_eq!(error_of(&caller.request("STREAM.UPDATE.U", &config)), 10023);
}

#[test]
fn a_purge_empties_the_full_follower_that_a_majority_needs() {
    require_right_to_mount();
    let (mut cluster, _disks) = start(1);
    let mut caller = cluster.caller(2);
    create(&mut caller, "S", &json!({}));
    cluster.make_leader("S", 2);
    cluster.kill(1);
    // The leader takes a burst before it hears that the disk is full.
    let payload = "x".repeat(1_000_000);
    let mut publisher = cluster.caller(2);
    (0..60).for_each(|_| _ = publisher.send("S", &[], &payload));
    wait_until("a message is refused", ELECTION, || publish(&mut caller, "S") == Some(10023));
    caller.request("STREAM.PURGE.S", &Value::Null);
    await_room(&mut caller, "S");
}

#[test]
fn a_burst_of_updates_leaves_full_disks_the_room_for_a_purge() {
    require_right_to_mount();
    let (cluster, _disks) = start(3);
    let mut caller = cluster.caller(0);
    let metadata = |nth: usize| json!({"text": format!("{nth:06}").repeat(10_000)});
    let consumer = |nth| json!({"stream_name": "U", "config": {"durable_name": "C", "metadata": metadata(nth)}});
    let stream = |nth| json!({"name": "U", "num_replicas": 3, "metadata": metadata(nth)});
    create(&mut caller, "S", &json!({}));
    create(&mut caller, "U", &stream(0));
    assert_eq!(error_of(&caller.request("CONSUMER.CREATE.U.C", &consumer(0))), 0);
    fill_disks(&mut caller, "S");
    let mut api = JsApi::new(cluster[0].requester());
    let updates = (1..=100).flat_map(|nth| [("STREAM.UPDATE.U", stream(nth)), ("CONSUMER.CREATE.U.C", consumer(nth))]);
    for (request, body) in updates.map(|(request, body)| (request, body.to_string())) {
        api.0.send(format!("PUB $JS.API.{request} _JS {}\r\n{body}\r\n", body.len()));
    }
    let answers = api.0.next_msgs(200);
    assert!(answers.iter().any(|answer| answer.text().contains("insufficient resources")));
    caller.request("STREAM.PURGE.S", &Value::Null);
    await_room(&mut caller, "S");
    cluster.await_healthy();
}

#[test]
fn a_restore_whose_consumers_fit_only_one_by_one_is_refused() {
    require_right_to_mount();
    let (cluster, _disks) = start_on(3, || SmallDisk::of_mebibytes(12));
    let mut caller = cluster.caller(0);
    // One replica cannot lose the lead while it packs.
    create(&mut caller, "S", &json!({"storage": "memory", "num_replicas": 1}));
    for number in 0..18 {
        assert_eq!(error_of(&create_large_consumer(&mut caller, number, 100_000)), 0);
    }
    let (mut request, chunks) = JsApi::new(cluster[0].requester()).backup("S");
    caller.request("STREAM.DELETE.S", &Value::Null);
    (request["config"]["storage"], request["config"]["num_replicas"]) = (json!("file"), json!(3));
    // Unpacking takes a debug build so long that it may lose the lead, which ends the restore.
    let why = wait_for("a restore comes to its end", 2 * ELECTION, || {
        let subject = caller.request("STREAM.RESTORE.S", &request)["deliver_subject"].as_str()?.to_owned();
        for chunk in &chunks {
            caller
                .client
                .send([format!("PUB {subject} taken {}\r\n", chunk.len()).as_bytes(), chunk, b"\r\n"].concat());
        }
        let why = caller.attempt(&subject, &[], "", TIMEOUT)?["error"]["description"].take();
        (why != "restore failed: it was cancelled").then_some(why)
    });
    assert_eq!(why, "restore failed: its consumers: insufficient resources");
    create(&mut caller, "U", &json!({}));
    await_room(&mut caller, "U");
    cluster.await_healthy();
}

#[test]
fn a_consumer_that_only_the_leader_has_room_for_holds_up_no_messages() {
    require_right_to_mount();
    let (cluster, _disks) = start(2);
    let mut caller = cluster.caller(2);
    create(&mut caller, "S", &json!({}));
    cluster.make_leader("S", 2);
    // The followers have room for more messages then, but not for checkpoints with that consumer.
    for _ in 0..185 {
        wait_until("a message is stored", ELECTION, || publish(&mut caller, "S") == Some(0));
    }
    let consumer = json!({"stream_name": "S", "config": {"filter_subjects": long_subjects("S")}});
    caller.attempt("$JS.API.CONSUMER.CREATE.S.C", &[], &consumer.to_string(), MOMENT);
    wait_until("a message is stored", ELECTION, || publish(&mut caller, "S") == Some(0));
    assert_eq!(info(&mut caller, "S")["state"]["consumer_count"], 0);
    cluster.await_healthy();
}
