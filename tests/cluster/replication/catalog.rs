//! Which streams a cluster has: one server answers each request, whichever is asked.

use serde_json::{Value, json};

use super::{MOMENT, config, create, fill, info, servers_of};
use crate::support::cluster::{Cluster, ELECTION};
use crate::support::js_api::error_of;
use crate::support::{skip_on_peer, wait_until};

#[test]
fn each_request_gets_one_answer_and_counts_once() {
    let cluster = Cluster::start(&[1, 2, 1]);
    let mut callers = [0, 1, 2].map(|server| cluster.caller(server));
    let (stream, changed) = (config("S", &json!({})).to_string(), config("S", &json!({"max_msgs": 5})).to_string());
    let requests = [
        ("STREAM.INFO.S", "", 10059),
        ("STREAM.CREATE.S", &stream, 0),
        ("STREAM.CREATE.S", &stream, 0),
        ("STREAM.CREATE.S", &changed, 10058),
        ("STREAM.UPDATE.S", &changed, 0),
        ("STREAM.INFO.S", "", 0),
        ("CONSUMER.INFO.S.c", "", 10014),
        ("STREAM.NAMES", "", 0),
        ("STREAM.LIST", "", 0),
        ("STREAM.DELETE.S", "", 0),
        ("STREAM.INFO.S", "", 10059),
    ];
    let mut expected = Vec::new();
    for caller in &mut callers {
        for (call, body, error) in requests {
            let reply = caller.send(&format!("$JS.API.{call}"), &[], body);
            let answer = caller.client.next_msg_within(ELECTION).expect("an answer");
            let number = error_of(&answer.text().parse().expect("JSON"));
            assert_eq!((&answer.subject, number), (&reply, error), "{call}: {}", answer.text());
            expected.push(error);
        }
    }
    assert!(callers[2].client.next_msg_within(MOMENT).is_none());
    let (mut total, errors) = (expected.len(), expected.iter().filter(|error| **error != 0).count());
    wait_until("the servers have told each other", ELECTION, || {
        let api = callers[0].expect("INFO", &Value::Null)["api"].take();
        total += 1;
        api["total"] == total - 1 && api["errors"] == errors
    });
}

#[test]
fn a_purge_of_an_account_reaches_a_server_that_was_away() {
    let mut cluster = Cluster::start(&[1, 1, 2]);
    for name in ["S", "T"] {
        create(&mut cluster.caller(0), name, &json!({}));
        fill(&mut cluster.caller(0), name, 1..=2);
        cluster.await_current(name);
    }
    cluster.kill(2);
    cluster.await_meta_leader();
    assert_eq!(cluster.system_caller(0).expect("ACCOUNT.PURGE.A", &Value::Null)["initiated"], true);
    let mut caller = cluster.caller(1);
    assert_eq!(caller.expect("STREAM.NAMES", &Value::Null)["total"], 0);
    create(&mut caller, "S", &json!({}));
    fill(&mut caller, "S", 1..=1);

    cluster.restart(2);
    wait_until("it has the new stream only", ELECTION, || {
        let held = cluster[2].get_json("/jsz");
        held["streams"] == 1 && held["messages"] == 1
    });
}

#[test]
fn a_mirror_answers_direct_gets_for_a_deleted_origin() {
    let cluster = Cluster::start(&[2, 1, 1]);
    let mut caller = cluster.caller(0);
    create(&mut caller, "S", &json!({"allow_direct": true}));
    fill(&mut caller, "S", 1..=1);
    create(&mut caller, "M", &json!({"subjects": [], "mirror": {"name": "S"}}));
    wait_until("the mirror has the message", ELECTION, || info(&mut caller, "M")["state"]["messages"] == 1);
    for (deleted, expected) in [("S", "Nats-Stream: M"), ("M", "NATS/1.0 503")] {
        caller.expect(&format!("STREAM.DELETE.{deleted}"), &Value::Null);
        wait_until(expected, ELECTION, || {
            let reply = caller.reply_to("$JS.API.DIRECT.GET.S", &[], r#"{"seq":1}"#, MOMENT);
            reply
                .and_then(|reply| reply.headers)
                .is_some_and(|headers| String::from_utf8_lossy(&headers).contains(expected))
        });
    }
}

#[test]
fn a_mirror_of_another_domain_answers_direct_gets_under_the_name_of_its_origin() {
    let cluster = Cluster::start(&[2, 1, 1]);
    let mut caller = cluster.caller(0);
    let origin = json!({"name": "O", "external": {"api": "$JS.far.API"}});
    create(&mut caller, "M", &json!({"subjects": [], "mirror": origin, "mirror_direct": true}));
    wait_until("the mirror answers", ELECTION, || {
        let reply = caller.reply_to("$JS.API.DIRECT.GET.O", &[], r#"{"seq":1}"#, MOMENT);
        reply.and_then(|reply| reply.headers).is_some_and(|headers| headers.starts_with(b"NATS/1.0 404"))
    });
}

#[test]
fn a_mirror_that_is_deleted_while_its_origin_is_away_leaves_no_consumer() {
    let mut cluster =
        Cluster::start_with(&[2, 1, 2], |number, settings| settings.top += &format!("\nserver_tags: [t{number}]"));
    let mut caller = cluster.caller(0);
    create(&mut caller, "S", &json!({"num_replicas": 1, "retention": "interest", "placement": {"tags": ["t2"]}}));
    create(
        &mut caller,
        "M",
        &json!({"num_replicas": 1, "subjects": [], "mirror": {"name": "S"}, "placement": {"tags": ["t0"]}}),
    );
    wait_until("it has joined", ELECTION, || info(&mut caller, "S")["state"]["consumer_count"] == 1);
    fill(&mut caller, "S", 1..=1);
    wait_until("it has copied", ELECTION, || info(&mut caller, "M")["state"]["messages"] == 1);
    cluster.stop(2, libc::SIGTERM);
    caller.expect("STREAM.DELETE.M", &Value::Null);
    cluster.restart(2);
    cluster.await_healthy();
    wait_until("the consumer is deleted", ELECTION, || info(&mut caller, "S")["state"]["consumer_count"] == 0);
}

/// As when the subscription of a new client reaches a stream's leader later than its request reaches the meta leader.
#[test]
fn a_creation_is_answered_although_its_leader_does_not_know_the_inbox() {
    skip_on_peer("it gives no answer");
    let cluster = Cluster::start_with(&[1, 2, 1], |server, settings| {
        if server == 1 {
            settings.top += "\nserver_tags: [deaf]";
            settings.cluster = Some(r#"permissions { import: ">", export { deny: "_INBOX.>" } }"#.to_owned());
        }
    });
    wait_until("another server is the meta leader", ELECTION, || {
        let is_other = cluster.await_meta_leader() != 1;
        if !is_other {
            cluster.system_caller(1).attempt("$JS.API.META.LEADER.STEPDOWN", &[], "", MOMENT);
        }
        is_other
    });
    let info = create(&mut cluster.caller(0), "S", &json!({"num_replicas": 1, "placement": {"tags": ["deaf"]}}));
    assert_eq!(info["cluster"]["leader"], "n1");
}

#[test]
fn the_deletion_of_a_stream_refuses_what_waits_for_its_commit() {
    skip_on_peer("it drops that");
    let mut cluster = Cluster::start(&[1, 1, 1]);
    let meta_leader = cluster.await_meta_leader();
    let servers = servers_of(&create(&mut cluster.caller(0), "S", &json!({"num_replicas": 2})));
    let [leader, follower] = if servers[1] == meta_leader { [1, 0] } else { [0, 1] }.map(|it| servers[it]);
    cluster.make_leader("S", leader);
    let mut caller = cluster.caller(leader);
    cluster.pause(follower);
    let inboxes = ["S", "$JS.API.STREAM.PURGE.S", "$JS.API.STREAM.INFO.S"].map(|it| caller.send(it, &[], ""));
    caller.send("$JS.API.STREAM.DELETE.S", &[], "");
    for answer in std::iter::repeat_with(|| caller.client.next_msg()).filter(|it| inboxes.contains(&it.subject)).take(3)
    {
        assert!(answer.text().contains(":10059"), "{}", answer.text());
    }
}
