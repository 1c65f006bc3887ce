//! Which requests cost a group an entry, and that clients get the same where one is saved.

use serde_json::{Value, json};

use super::{MOMENT, create, fill, info};
use crate::support::cluster::{Caller, Cluster, ELECTION};
use crate::support::{Msg, skip_on_peer, wait_until};

const HOUR_NS: u64 = 3_600_000_000_000;

/// A cluster whose server 1 leads the stream `S`, and a client of that server.
fn start() -> (Cluster, Caller) {
    skip_on_peer("its consumers have groups of their own");
    let cluster = Cluster::start(&[1, 1, 1]);
    let mut caller = cluster.caller(1);
    create(&mut caller, "S", &json!({}));
    cluster.make_leader("S", 1);
    (cluster, caller)
}

/// The index of the last entry, once all that is decided is committed.
fn committed(cluster: &Cluster, caller: &mut Caller) -> u64 {
    let info = info(caller, "S");
    let group = info["cluster"]["raft_group"].as_str().expect("it is replicated");
    cluster[1].get_json("/raftz?acc=A")["A"][group]["committed"].as_u64().expect("an index")
}

/// Creates a consumer that delivers to its name.
fn create_push(caller: &mut Caller, name: &str, mut config: Value) {
    (config["deliver_subject"], config["inactive_threshold"]) = (name.into(), HOUR_NS.into());
    caller.expect(&format!("CONSUMER.CREATE.S.{name}"), &json!({"stream_name": "S", "config": config}));
}

fn ordered() -> Value {
    json!({"ack_policy": "none", "mem_storage": true, "num_replicas": 1, "idle_heartbeat": HOUR_NS})
}

/// How often a message was delivered, and its numbers in the stream and among the deliveries.
fn numbers(message: &Msg) -> Vec<u64> {
    let tokens = message.reply.as_deref().expect("it is a delivery").split('.');
    tokens.skip(4).take(3).map(|token| token.parse().expect("a number")).collect()
}

#[test]
fn a_job_for_waiting_workers_takes_one_entry() {
    let (mut cluster, mut caller) = start();
    let mut workers = [("all", ""), ("some", "S.a")].map(|(name, filter)| {
        let mut worker = cluster.caller(1).client;
        worker.subscribe(name, "1");
        worker.fence();
        create_push(
            &mut caller,
            name,
            json!({"ack_policy": "explicit", "ack_wait": HOUR_NS, "filter_subject": filter}),
        );
        worker
    });
    let mut seq = 0;
    // A busy machine may let the leader's lease run out.
    wait_until("ten jobs take ten entries", ELECTION, || {
        let before = committed(&cluster, &mut caller);
        for _ in 0..10 {
            seq += 1;
            fill(&mut caller, "S.a", seq..=seq);
            workers.iter_mut().for_each(|worker| assert_eq!(numbers(&worker.next_msg()), [1, seq, seq]));
        }
        committed(&cluster, &mut caller) - before == 10
    });

    cluster.kill(1);
    let info = cluster.caller(cluster.await_leader("S")).expect("CONSUMER.INFO.S.some", &Value::Null);
    assert!(info["num_ack_pending"] == seq && info["num_pending"] == 0, "{info}");
}

#[test]
fn a_worker_with_little_room_gets_the_rest_of_an_entry_later() {
    let (cluster, mut caller) = start();
    let mut worker = cluster.caller(1).client;
    worker.subscribe("w", "1");
    worker.fence();
    create_push(&mut caller, "w", json!({"ack_policy": "explicit", "filter_subject": "S.a", "max_ack_pending": 2}));
    caller.client.send("PUB S.b 0\r\n\r\nPUB S.a 0\r\n\r\n".repeat(5));
    for count in 1..=5 {
        let job = worker.next_msg();
        assert_eq!(numbers(&job), [1, 2 * count, count]);
        let reply = job.reply.expect("it is a delivery");
        assert!(reply.ends_with(&format!(".{}", 5 - count)), "{reply} tells how many are left");
        worker.publish(&reply, "");
    }
}

#[test]
fn a_job_that_is_due_again_before_its_commit_is_neither_sent_nor_lost() {
    let (mut cluster, mut caller) = start();
    let mut worker = cluster.caller(1).client;
    worker.subscribe("w", "1");
    worker.fence();
    create_push(&mut caller, "w", json!({"ack_policy": "explicit", "ack_wait": 10_000_000}));
    [0, 2].into_iter().for_each(|follower| cluster.pause(follower));
    // A signal takes a moment to stop all threads.
    wait_until("no follower confirms", ELECTION, || {
        caller.attempt("$JS.API.STREAM.INFO.S", &[], "", MOMENT / 6).is_none()
    });
    caller.send("S", &["Nats-Msg-Id: 1"], "1");
    assert!(worker.next_msg_within(MOMENT / 3).is_none());
    [0, 2].into_iter().for_each(|follower| cluster.resume(follower));
    fill(&mut caller, "S", 1..=1);
    worker.next_msgs(3).iter().for_each(|job| assert_eq!(job.text(), "1"));
}

#[test]
fn a_job_that_is_published_without_a_majority_keeps_its_only_attempt() {
    let (mut cluster, mut caller) = start();
    let mut worker = cluster.caller(1).client;
    worker.subscribe("w", "1");
    worker.fence();
    create_push(&mut caller, "w", json!({"ack_policy": "explicit", "max_deliver": 1}));
    let group = info(&mut caller, "S")["cluster"]["raft_group"].take();
    [0, 2].into_iter().for_each(|follower| cluster.pause(follower));
    // That outlasts the lease.
    wait_until("no follower confirms", ELECTION, || {
        caller.attempt("$JS.API.STREAM.INFO.S", &[], "", 2 * MOMENT).is_none()
    });
    caller.send("S", &["Nats-Msg-Id: 1"], "1");
    wait_until("the leader has stepped down", ELECTION, || {
        cluster[1].get_json("/raftz?acc=A")["A"][group.as_str().expect("a name")]["state"] != "LEADER"
    });
    [0, 2].into_iter().for_each(|follower| cluster.resume(follower));
    fill(&mut caller, "S", 1..=1);
    assert_eq!(numbers(&worker.next_msg())[..2], [1, 1]);
}

#[test]
fn an_ordered_consumer_outlasts_its_leader_once_messages_are_kept_for_it() {
    let (mut cluster, mut caller) = start();
    // Their lists of keys take several turns to record.
    (0..5_000).for_each(|key| caller.client.publish(&format!("S.{key}"), ""));
    caller.store("S", "last");
    let mut watcher = ordered();
    (watcher["deliver_policy"], watcher["filter_subject"]) = ("last_per_subject".into(), "S.>".into());
    (0..30).for_each(|nth| create_push(&mut caller, &format!("w{nth}"), watcher.clone()));
    let mut config = info(&mut caller, "S")["config"].take();
    config["retention"] = "interest".into();
    caller.expect("STREAM.UPDATE.S", &config);
    cluster.kill(1);
    assert_eq!(cluster.caller(cluster.await_leader("S")).expect("CONSUMER.NAMES.S", &Value::Null)["total"], 30);
}

#[test]
fn an_ordered_consumer_without_a_receiver_takes_no_entry_before_a_handover() {
    let (cluster, mut caller) = start();
    fill(&mut caller, "S", 1..=1);
    let before = committed(&cluster, &mut caller);
    ["kept", "deleted"].into_iter().for_each(|name| create_push(&mut caller, name, ordered()));
    caller.expect("CONSUMER.DELETE.S.deleted", &Value::Null);
    assert_eq!(committed(&cluster, &mut caller), before);

    cluster.make_leader("S", 2);
    assert_eq!(caller.expect("CONSUMER.NAMES.S", &Value::Null)["consumers"], json!(["kept"]));
    caller.client.subscribe("kept", "1");
    assert_eq!(numbers(&caller.client.next_msg()), [1, 1, 1]);
}

#[test]
fn an_ordered_consumer_that_keeps_its_receiver_outlasts_its_leader() {
    let (mut cluster, mut caller) = start();
    fill(&mut caller, "S", 1..=1);
    let (before, mut watcher) = (committed(&cluster, &mut caller), cluster.caller(0).client);
    watcher.subscribe("w", "1");
    create_push(&mut caller, "w", ordered());
    assert_eq!(numbers(&watcher.next_msg()), [1, 1, 1]);
    wait_until("it is recorded", ELECTION, || committed(&cluster, &mut caller) > before);

    cluster.kill(1);
    fill(&mut cluster.caller(cluster.await_leader("S")), "S", 2..=2);
    assert_eq!(numbers(&watcher.next_msg()), [1, 2, 2]);
}
