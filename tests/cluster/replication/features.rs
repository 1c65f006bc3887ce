//! What a stream remembers beside its messages outlasts its leader. `tools/test-replicated` tries each feature at length,
//! but without a failover.

use serde_json::{Value, json};

use super::{assert_each_replica_has, consume, contents, create, create_consumer, fetch, fill, info, texts};
use crate::support::cluster::{Caller, Cluster, ELECTION};
use crate::support::js_api::{JsApi, error_of};
use crate::support::wait_until;

/// Kills a server that leads all these streams, and returns its number and a client of another.
fn fail_over(cluster: &mut Cluster, streams: &[&str]) -> (usize, Caller) {
    let leader = cluster.await_current(streams[0]);
    streams.iter().for_each(|stream| cluster.make_leader(stream, leader));
    cluster.kill(leader);
    for stream in streams {
        cluster.await_leader(stream);
    }
    (leader, cluster.caller(cluster.up()[0]))
}

fn await_contents(caller: &mut Caller, stream: &str, expected: &[String]) {
    wait_until(&format!("{stream} has {expected:?}"), ELECTION, || contents(caller, stream) == expected);
}

#[test]
fn ids_revisions_counters_and_batches_outlast_the_leader() {
    let mut cluster =
        Cluster::start_with(&[2, 2, 2], |_, settings| settings.jetstream = Some("key: \"a long word\"".into()));
    let mut caller = cluster.caller(0);
    create(&mut caller, "IDS", &json!({"allow_atomic": true}));
    create(&mut caller, "MEMORY", &json!({"storage": "memory"}));
    create(&mut caller, "KEYS", &json!({"max_msgs_per_subject": 1}));
    create(&mut caller, "COUNT", &json!({"allow_msg_counter": true}));
    ["IDS", "MEMORY", "KEYS"].iter().for_each(|stream| fill(&mut caller, stream, 1..=2));
    caller.send("IDS", &["Nats-Batch-Id: b", "Nats-Batch-Sequence: 1"], "3");
    let commit = ["Nats-Batch-Id: b", "Nats-Batch-Sequence: 2", "Nats-Batch-Commit: 1"];
    assert_eq!(caller.insist("IDS", &commit, "4")["seq"], 4);
    assert_eq!(caller.insist("COUNT", &["Nats-Incr: +5"], "")["val"], "5");

    let (killed, mut caller) = fail_over(&mut cluster, &["IDS", "MEMORY", "KEYS", "COUNT"]);
    for stream in ["IDS", "MEMORY"] {
        let again = caller.insist(stream, &["Nats-Msg-Id: 1"], "again");
        assert_eq!((&again["seq"], &again["duplicate"]), (&json!(1), &json!(true)), "{stream}");
    }
    assert_eq!(error_of(&caller.insist("KEYS", &["Nats-Expected-Last-Subject-Sequence: 1"], "stale")), 10071);
    assert_eq!(caller.insist("KEYS", &["Nats-Expected-Last-Subject-Sequence: 2"], "3")["seq"], 3);
    assert_eq!(caller.insist("COUNT", &["Nats-Incr: +2"], "")["val"], "7");

    cluster.restart(killed);
    for (stream, seqs) in [("IDS", 1..=4), ("MEMORY", 1..=2), ("KEYS", 3..=3)] {
        assert_each_replica_has(&cluster, stream, &texts(seqs));
    }
}

#[test]
fn confirmed_acknowledgements_stay_and_the_rest_comes_again() {
    let mut cluster = Cluster::start(&[1, 2, 1]);
    let mut caller = cluster.caller(0);
    let streams = ["limits", "interest", "workqueue"];
    for retention in streams {
        create(&mut caller, retention, &json!({"retention": retention}));
        create_consumer(&mut caller, retention, "c");
        fill(&mut caller, retention, 1..=3);
        assert_eq!(consume(&mut caller, retention, "c"), "1");
        assert_eq!(fetch(&mut caller, retention, "c").text(), "2");
    }
    let (killed, mut caller) = fail_over(&mut cluster, &streams);
    for stream in streams {
        let mut missing = texts(2..=3);
        while !missing.is_empty() {
            let text = consume(&mut caller, stream, "c");
            assert!(missing.contains(&text), "{stream}: {text} comes after its acknowledgement");
            missing.retain(|other| *other != text);
        }
        fill(&mut caller, stream, 4..=4);
    }
    cluster.restart(killed);
    for (stream, first) in streams.into_iter().zip([1, 4, 4]) {
        await_contents(&mut caller, stream, &texts(first..=4));
        assert_each_replica_has(&cluster, stream, &texts(first..=4));
    }
}

#[test]
fn the_next_leader_expires_fires_and_copies() {
    let mut cluster = Cluster::start(&[1, 1, 2]);
    let mut caller = cluster.caller(0);
    create(&mut caller, "TIMED", &json!({"allow_msg_ttl": true, "allow_msg_schedules": true}));
    create(&mut caller, "ORIGIN", &json!({}));
    create(&mut caller, "MIRROR", &json!({"subjects": [], "mirror": {"name": "ORIGIN"}}));
    create(&mut caller, "SOURCE", &json!({"sources": [{"name": "ORIGIN"}], "duplicate_window": 100_000_000}));
    fill(&mut caller, "ORIGIN", 1..=3);
    ["MIRROR", "SOURCE"].iter().for_each(|copy| await_contents(&mut caller, copy, &texts(1..=3)));
    let due = format!("Nats-Schedule: @at {:.0}", jiff::Timestamp::now() + jiff::SignedDuration::from_secs(3));
    assert_eq!(caller.insist("TIMED.plan", &[&due, "Nats-Schedule-Target: TIMED.fired"], "fired")["seq"], 1);
    assert_eq!(caller.insist("TIMED.brief", &["Nats-TTL: 2s"], "brief")["seq"], 2);

    let (_, mut caller) = fail_over(&mut cluster, &["TIMED", "MIRROR", "SOURCE"]);
    fill(&mut caller, "ORIGIN", 4..=6);
    ["MIRROR", "SOURCE"].iter().for_each(|copy| await_contents(&mut caller, copy, &texts(1..=6)));
    wait_until("only the scheduled message is left", ELECTION, || {
        let state = info(&mut caller, "TIMED")["state"].take();
        [&state["first_seq"], &state["last_seq"]] == [3, 3]
    });
    assert_eq!(contents(&mut caller, "TIMED"), ["fired"]);
}

#[test]
fn a_marker_that_is_larger_than_its_message_is_charged() {
    let cluster = Cluster::start(&[1, 1]);
    let mut caller = cluster.caller(0);
    create(
        &mut caller,
        "S",
        &json!({"num_replicas": 2, "max_msgs_per_subject": 1, "allow_msg_ttl": true,
        "allow_rollup_hdrs": true, "subject_delete_marker_ttl": 3_600_000_000_000_u64}),
    );
    assert_eq!(caller.insist("S", &["Nats-TTL: 1s"], "")["seq"], 1);
    wait_until("the account is charged for both replicas of the marker", ELECTION, || {
        let state = info(&mut caller, "S")["state"].take();
        let charged = caller.expect("INFO", &Value::Null)["storage"].as_u64();
        state["last_seq"] == 2 && charged == state["bytes"].as_u64().map(|bytes| 2 * bytes)
    });
}

#[test]
fn a_backup_is_restored_to_all_replicas() {
    let cluster = Cluster::start(&[1, 1, 1]);
    let mut caller = cluster.caller(0);
    create(&mut caller, "S", &json!({}));
    create_consumer(&mut caller, "S", "c");
    fill(&mut caller, "S", 1..=5);
    assert_eq!(consume(&mut caller, "S", "c"), "1");
    let mut api = JsApi::new(cluster[cluster.others(cluster.await_current("S"))[0]].requester());
    let (request, chunks) = api.backup("S");
    api.expect("STREAM.DELETE.S", &Value::Null);
    api.restore("S", &request, &chunks);
    fill(&mut caller, "S", 6..=6);
    assert_each_replica_has(&cluster, "S", &texts(1..=6));
    assert_eq!(consume(&mut caller, "S", "c"), "2");
}

#[test]
fn a_restored_stream_outlasts_the_store_of_its_only_server() {
    let mut cluster = Cluster::start(&[1, 1, 1]);
    let mut caller = cluster.caller(0);
    create(&mut caller, "S", &json!({"num_replicas": 1}));
    fill(&mut caller, "S", 1..=2);
    let mut api = JsApi::new(cluster[0].requester());
    let (request, chunks) = api.backup("S");
    api.expect("STREAM.DELETE.S", &Value::Null);
    api.restore("S", &request, &chunks);
    let server = cluster.await_leader("S");
    cluster.wipe(server);
    cluster.restart(server);
    fill(&mut cluster.caller(server), "S", 1..=1);
}

#[test]
fn a_restore_that_a_crash_has_interrupted_leaves_no_stream() {
    let mut cluster = Cluster::start(&[1, 1]);
    for (storage, replicas) in [("file", 1), ("file", 2), ("memory", 1), ("memory", 2)] {
        let name = format!("{storage}{replicas}");
        let request = json!({"config": {"name": name, "storage": storage, "num_replicas": replicas}, "state": {}});
        cluster.caller(0).expect(&format!("STREAM.RESTORE.{name}"), &request);
    }
    (0..2).for_each(|server| cluster.kill(server));
    (0..2).for_each(|server| cluster.restart(server));
    let mut caller = cluster.caller(0);
    wait_until("the names are free again", ELECTION, || caller.expect("STREAM.NAMES", &Value::Null)["total"] == 0);
}

#[test]
fn a_restored_stream_in_memory_goes_on_empty_after_a_crash() {
    let mut cluster = Cluster::start(&[1, 2]);
    let (mut caller, mut api) = (cluster.caller(0), JsApi::new(cluster[0].requester()));
    for (name, replicas) in [("ONE", 1), ("TWO", 2)] {
        create(&mut caller, name, &json!({"num_replicas": replicas}));
        fill(&mut caller, name, 1..=2);
        let (mut request, chunks) = api.backup(name);
        api.expect(&format!("STREAM.DELETE.{name}"), &Value::Null);
        request["config"]["storage"] = json!("memory");
        api.restore(name, &request, &chunks);
    }
    (0..2).for_each(|server| cluster.kill(server));
    (0..2).for_each(|server| cluster.restart(server));
    ["ONE", "TWO"].iter().for_each(|name| fill(&mut cluster.caller(0), name, 1..=1));
}

#[test]
fn a_repeated_compare_and_set_is_a_duplicate() {
    let cluster = Cluster::start(&[1, 1, 1]);
    let mut caller = cluster.caller(0);
    create(&mut caller, "S", &json!({}));
    let [first, again, other] = ["Nats-Msg-Id: 1", "Nats-Msg-Id: 1", "Nats-Msg-Id: 2"]
        .map(|id| caller.insist("S", &[id, "Nats-Expected-Last-Subject-Sequence: 0"], ""));
    assert_eq!(json!([first["seq"], again["seq"], again["duplicate"], error_of(&other)]), json!([1, 1, true, 10071]));
}

#[test]
fn a_refusal_names_what_is_wrong_with_the_stream_before_the_subject() {
    let cluster = Cluster::start(&[1, 1, 1]);
    let mut caller = cluster.caller(0);
    create(&mut caller, "S", &json!({}));
    caller.store("S.a", "1");
    let expected = ["Nats-Expected-Last-Sequence: 5", "Nats-Expected-Last-Subject-Sequence: 5"];
    assert_eq!(caller.insist("S.b", &expected, "")["error"]["description"], "wrong last sequence: 1");
}
