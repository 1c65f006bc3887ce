//! What workers and watchers have when their leader is killed, and what is left to read without a majority.

use serde_json::{Value, json};

use super::{MOMENT, create, fetch, fill, info};
use crate::support::cluster::{Caller, Cluster, ELECTION};
use crate::support::node_scripts::node_script;
use crate::support::scripts::run_case_with;
use crate::support::{Msg, Server, skip_on_peer, wait_for, wait_until};

const HOUR_NS: u64 = 3_600_000_000_000;

fn create_worker(caller: &mut Caller, name: &str) {
    let config = json!({"durable_name": name, "ack_policy": "explicit", "ack_wait": HOUR_NS, "max_deliver": 1});
    caller.expect(&format!("CONSUMER.CREATE.S.{name}"), &json!({"stream_name": "S", "config": config}));
}

/// How often a message was delivered, and its numbers in the stream and among the deliveries.
fn numbers(message: &Msg) -> Vec<&str> {
    message.reply.as_deref().expect("it is a delivery").split('.').skip(4).take(3).collect()
}

/// Takes a job, and finishes it with the client that `kill` returns.
fn assert_job_outlasts(mut caller: Caller, kill: impl FnOnce() -> Caller) {
    create_worker(&mut caller, "w");
    fill(&mut caller, "S", 1..=1);
    let job = fetch(&mut caller, "S", "w");
    let mut caller = kill();
    fill(&mut caller, "S", 2..=2);
    assert_eq!(numbers(&fetch(&mut caller, "S", "w")), ["1", "2", "2"]);
    let confirmation = caller.reply_to(job.reply.as_deref().expect("it is a delivery"), &[], "+ACK", ELECTION);
    assert!(confirmation.is_some_and(|it| it.headers.is_none()));
    assert_eq!(caller.expect("CONSUMER.INFO.S.w", &Value::Null)["ack_floor"]["stream_seq"], 1);
}

#[test]
fn a_running_job_outlasts_its_leader() {
    skip_on_peer("its consumers have leaders of their own");
    let mut cluster = Cluster::start(&[1, 2, 1]);
    create(&mut cluster.caller(0), "S", &json!({}));
    let leader = cluster.await_current("S");
    assert_job_outlasts(cluster.caller(leader), || {
        cluster.kill(leader);
        cluster.caller(cluster.await_leader("S"))
    });
}

#[test]
fn a_running_job_outlasts_a_single_server() {
    skip_on_peer("it records deliveries later");
    let mut server = Server::builder().args(&["-js", "-sd", "data"]).start();
    let connect = |server: &Server| Caller::new(server.requester());
    create(&mut connect(&server), "S", &json!({"num_replicas": 1}));
    assert_job_outlasts(connect(&server), || {
        server.restart_same_port();
        connect(&server)
    });
}

/// `change` kills the leader, or ends its lead as planned for SIGTERM. It returns a client of the next one.
fn assert_ack_all_skips_nothing(mut caller: Caller, mut change: impl FnMut(i32) -> Caller) {
    let config = json!({"durable_name": "w", "ack_policy": "all", "ack_wait": HOUR_NS});
    caller.expect("CONSUMER.CREATE.S.w", &json!({"stream_name": "S", "config": config}));
    fill(&mut caller, "S", 1..=5);
    let take = |mut caller: Caller, expected: &[[&str; 2]]| {
        for count_and_seq in expected {
            let message = fetch(&mut caller, "S", "w");
            assert_eq!(numbers(&message)[..2], *count_and_seq);
            // Its confirmation says that the delivery is recorded.
            let subject = message.reply.as_deref().expect("it is a delivery");
            assert!(caller.reply_to(subject, &[], "+WPI", ELECTION).is_some_and(|it| it.headers.is_none()));
        }
    };
    take(caller, &[["1", "1"], ["1", "2"], ["1", "3"]]);
    take(change(libc::SIGKILL), &[["2", "1"]]);
    take(change(libc::SIGKILL), &[["3", "1"]]);
    take(change(libc::SIGTERM), &[["2", "2"], ["2", "3"], ["1", "4"]]);
    take(change(libc::SIGTERM), &[["1", "5"]]);
}

#[test]
fn ack_all_skips_nothing_that_a_killed_leader_may_not_have_sent() {
    skip_on_peer("it goes on with new messages");
    let mut cluster = Cluster::start(&[1, 2, 1]);
    create(&mut cluster.caller(0), "S", &json!({}));
    assert_ack_all_skips_nothing(cluster.caller(0), |signal| {
        let leader = cluster.await_current("S");
        if signal == libc::SIGKILL {
            cluster.kill(leader);
            cluster.restart(leader);
        } else {
            cluster.make_leader("S", (leader + 1) % 3);
        }
        cluster.caller(cluster.await_current("S"))
    });
}

#[test]
fn ack_all_skips_nothing_that_a_killed_single_server_may_not_have_sent() {
    skip_on_peer("it goes on with new messages");
    let mut server = Server::builder().args(&["-js", "-sd", "data"]).start();
    let mut caller = Caller::new(server.requester());
    create(&mut caller, "S", &json!({"num_replicas": 1}));
    assert_ack_all_skips_nothing(caller, |signal| {
        server.signal(signal);
        assert!(server.wait_exit(ELECTION).is_some());
        server.restart_same_port();
        Caller::new(server.requester())
    });
}

#[test]
fn a_worker_that_leaves_before_the_commit_uses_up_no_attempt() {
    skip_on_peer("it counts such a delivery");
    let mut server = Server::builder().args(&["-js", "-sd", "data"]).start();
    let (mut caller, mut worker, mut got) = (Caller::new(server.requester()), server.client(), 0);
    create(&mut caller, "S", &json!({"num_replicas": 1}));
    create_worker(&mut caller, "w");
    fill(&mut caller, "S", 1..=21);
    for round in 0..20 {
        for commands in
            [&*format!("SUB i{round} 1\r\nPUB $JS.API.CONSUMER.MSG.NEXT.S.w i{round} 0\r\n\r\n"), "UNSUB 1\r\n"]
        {
            worker.send(commands);
            got += worker.messages_to_fence().len();
        }
    }
    server.signal(libc::SIGTERM);
    assert!(server.wait_exit(ELECTION).is_some());
    server.restart_same_port();
    let mut caller = Caller::new(server.requester());
    (got..21).for_each(|_| assert_eq!(numbers(&fetch(&mut caller, "S", "w"))[0], "1"));
}

#[test]
fn an_idle_watcher_and_a_waiting_pull_go_on_at_the_next_leader() {
    skip_on_peer("they end with their server");
    let mut cluster = Cluster::start(&[2, 1, 1]);
    let (mut caller, mut watcher, mut worker) = (cluster.caller(0), cluster.caller(0).client, cluster.caller(0));
    create(&mut caller, "S", &json!({}));
    cluster.make_leader("S", 1);
    watcher.subscribe("watched", "1");
    let config = json!({"ack_policy": "none", "deliver_subject": "watched", "inactive_threshold": HOUR_NS});
    caller.expect("CONSUMER.CREATE.S.watcher", &json!({"stream_name": "S", "config": config}));
    create_worker(&mut caller, "w");
    worker.send("$JS.API.CONSUMER.MSG.NEXT.S.w", &[], "10");
    wait_until("the request waits", ELECTION, || caller.expect("CONSUMER.INFO.S.w", &Value::Null)["num_waiting"] == 1);

    cluster.kill(1);
    cluster.await_leader("S");
    fill(&mut caller, "S", 1..=1);
    for client in [&mut watcher, &mut worker.client] {
        assert_eq!(numbers(&client.next_msg()), ["1", "1", "1"]);
    }
}

/// A cluster whose server 1 leads a stream with the consumer `w`.
fn start_with_worker() -> Cluster {
    skip_on_peer("its consumers have leaders of their own");
    let cluster = Cluster::start(&[2, 1, 1]);
    create(&mut cluster.caller(0), "S", &json!({}));
    cluster.make_leader("S", 1);
    create_worker(&mut cluster.caller(0), "w");
    cluster
}

#[test]
fn the_successor_of_a_frozen_leader_serves_exactly_what_a_worker_waits_for() {
    let mut cluster = start_with_worker();
    let (mut caller, mut worker) = (cluster.caller(0), cluster.caller(0).client);
    let pull = |batch: u8| format!("PUB $JS.API.CONSUMER.MSG.NEXT.S.w jobs 1\r\n{batch}\r\n");
    worker.subscribe("jobs", "1");
    fill(&mut caller, "S", 1..=1);
    worker.send(pull(3));
    worker.next_msg();
    cluster.pause(1);
    worker.send(pull(4));
    cluster.await_leader("S");
    fill(&mut caller, "S", 2..=10);
    // This request goes to both leaders.
    let mut jobs = vec![fetch(&mut caller, "S", "w")];
    jobs.extend(worker.next_msgs(6));
    let mut seqs = Vec::from_iter(jobs.iter().map(|job| numbers(job)[1]));
    seqs.sort_unstable();
    assert_eq!(seqs, ["2", "3", "4", "5", "6", "7", "8"]);
    assert_eq!(caller.expect("CONSUMER.INFO.S.w", &Value::Null)["num_ack_pending"], 8);
}

#[test]
fn a_node_worker_goes_on_although_a_killed_leader_has_not_read_its_request() {
    let mut cluster = start_with_worker();
    run_case_with(&mut node_script("jetstream.mjs", "lost_pull", &cluster[0].url()), |options| {
        if options == "freeze" {
            return cluster.pause(1);
        }
        cluster.kill(1);
        fill(&mut cluster.caller(0), "S", 1..=1);
    });
}

#[test]
fn more_consumers_than_a_turn_takes_change_their_leader() {
    const COUNT: usize = 1300;
    skip_on_peer("each has a group of its own");
    let cluster = Cluster::start(&[1, 1, 1]);
    let (mut caller, mut receiver) = (cluster.caller(0), cluster.caller(0).client);
    create(&mut caller, "S", &json!({"max_consumers": COUNT}));
    receiver.subscribe("jobs", "1");
    for name in (0..COUNT).map(|number| number.to_string()) {
        let config =
            json!({"durable_name": name, "ack_policy": "explicit", "ack_wait": HOUR_NS, "deliver_subject": "jobs"});
        caller.send(
            &format!("$JS.API.CONSUMER.CREATE.S.{name}"),
            &[],
            &json!({"stream_name": "S", "config": config}).to_string(),
        );
    }
    caller.client.next_msgs(COUNT);
    for (seq, leader) in (1..).zip([1, 2, 1]) {
        cluster.make_leader("S", leader);
        assert_eq!(info(&mut caller, "S")["state"]["consumer_count"], COUNT);
        fill(&mut caller, "S", seq..=seq);
        let seq = &*seq.to_string();
        receiver.next_msgs(COUNT).iter().for_each(|job| assert_eq!(numbers(job), ["1", seq, seq]));
    }
    cluster[1].await_stderr(&format!("new consumer leader for 'A > S > {}'", COUNT - 1));
}

#[test]
fn direct_gets_are_answered_without_a_majority() {
    let mut cluster = Cluster::start(&[2, 1, 1]);
    let mut caller = cluster.caller(0);
    create(&mut caller, "S", &json!({"allow_direct": true}));
    cluster.make_leader("S", 0);
    fill(&mut caller, "S", 1..=2);
    (1..3).for_each(|server| cluster.kill(server));
    cluster[0].await_stderr("stream 'A > S' has NO quorum");
    let get = |caller: &mut Caller| {
        let reply = || caller.reply_to("$JS.API.DIRECT.GET.S.S", &[], "", MOMENT).filter(|it| !it.payload.is_empty());
        wait_for("a value comes", ELECTION, reply).payload
    };
    assert_eq!(get(&mut caller), b"2");

    cluster.restart(1);
    fill(&mut caller, "S", 3..=3);
    assert_eq!(get(&mut caller), b"3");
}
