//! A replica that was away or has forgotten everything catches up, and a leader that cannot go on hands over.

use serde_json::{Value, json};

use super::{MOMENT, assert_each_replica_has, config, consume, contents, create, create_consumer, fill, info, texts};
use crate::support::cluster::{Caller, Cluster, ELECTION, number_of};
use crate::support::js_api::error_of;
use crate::support::{skip_on_peer, wait_until};

/// A cluster with the stream `S` and three messages, its leader, and a client of a follower.
fn start(shards: &[usize]) -> (Cluster, usize, Caller) {
    let cluster = Cluster::start(shards);
    create(&mut cluster.caller(0), "S", &json!({}));
    fill(&mut cluster.caller(0), "S", 1..=3);
    let leader = cluster.await_current("S");
    let caller = cluster.caller(cluster.others(leader)[0]);
    (cluster, leader, caller)
}

fn await_other_leader(caller: &mut Caller, former: usize) {
    wait_until("another server leads", ELECTION, || {
        let info = caller.attempt("$JS.API.STREAM.INFO.S", &[], "", MOMENT);
        info.and_then(|info| number_of(&info["cluster"]["leader"])).is_some_and(|leader| leader != former)
    });
}

#[test]
fn a_replica_learns_all_that_it_has_missed() {
    let (mut cluster, leader, mut caller) = start(&[2, 1, 2]);
    let [stayed, away] = cluster.others(leader)[..] else { panic!("there are two followers") };
    create(&mut caller, "GONE", &json!({}));
    cluster.kill(away);
    cluster.await_meta_leader();
    fill(&mut caller, "S", 4..=30);
    caller.expect("STREAM.PURGE.S", &json!({"seq": 3}));
    caller.expect("STREAM.MSG.DELETE.S", &json!({"seq": 20}));
    caller.expect("STREAM.UPDATE.S", &config("S", &json!({"description": "changed"})));
    create_consumer(&mut caller, "S", "c");
    assert_eq!(consume(&mut caller, "S", "c"), "3");
    caller.request("STREAM.DELETE.GONE", &Value::Null);
    create(&mut caller, "NEW", &json!({}));
    fill(&mut caller, "NEW", 1..=2);
    // After a restart they have no entries to send, so it takes a transfer.
    for server in [leader, stayed, away] {
        cluster.restart(server);
    }
    fill(&mut cluster.caller(stayed), "S", 31..=35);
    cluster.await_healthy();
    assert_each_replica_has(&cluster, "S", &texts((3..=35).filter(|&seq| seq != 20)));
    assert_each_replica_has(&cluster, "NEW", &texts(1..=2));
    cluster.make_leader("S", away);
    let mut caller = cluster.caller(away);
    assert_eq!(info(&mut caller, "S")["config"]["description"], "changed");
    assert_eq!(consume(&mut caller, "S", "c"), "4");
    wait_until("the deleted stream is gone there", ELECTION, || cluster[away].get_json("/jsz")["streams"] == 2);
}

#[test]
fn each_server_in_turn_can_lose_its_store() {
    let (mut cluster, _, _) = start(&[1, 2, 1]);
    for (server, seq) in (0..3).zip(4..) {
        cluster.wipe(server);
        cluster.restart(server);
        fill(&mut cluster.caller(server), "S", seq..=seq);
        cluster.await_healthy();
        cluster.make_leader("S", server);
        assert_eq!(contents(&mut cluster.caller(server), "S"), texts(1..=seq));
    }
}

/// The two servers that run would be a majority, but neither has the last message.
#[test]
fn a_wiped_server_names_the_streams_that_only_it_had() {
    skip_on_peer("it says nothing");
    let mut cluster = Cluster::start(&[1, 1, 1]);
    create(&mut cluster.caller(0), "S", &json!({"num_replicas": 1}));
    let holder = cluster.await_leader("S");
    cluster.wipe(holder);
    cluster.restart(holder);
    cluster[holder].await_stderr("'A > S' has no other replica and is not in this store");
}

#[test]
fn a_wiped_server_does_not_help_a_stale_one_to_lead() {
    skip_on_peer("it may lose the message");
    let (mut cluster, leader, mut caller) = start(&[1, 1, 1]);
    let [wiped, stale] = cluster.others(leader)[..] else { panic!("there are two followers") };
    cluster.kill(stale);
    fill(&mut caller, "S", 4..=4);
    cluster.kill(leader);
    cluster.wipe(wiped);
    [wiped, stale].into_iter().for_each(|server| cluster.restart(server));
    // Longer than an election and than the time for which a server that has started holds back.
    let (mut caller, begin) = (cluster.caller(stale), std::time::Instant::now());
    wait_until("they have had time to elect", ELECTION, || {
        let answer = caller.attempt("$JS.API.STREAM.INFO.S", &[], "", MOMENT);
        assert!(answer.as_ref().is_none_or(|answer| answer["cluster"]["leader"].is_null()), "{answer:?}");
        begin.elapsed().as_secs() >= 6
    });
    cluster.restart(leader);
    fill(&mut caller, "S", 5..=5);
    assert_each_replica_has(&cluster, "S", &texts(1..=5));
}

#[test]
fn a_frozen_leader_is_replaced_and_answers_nothing_stale() {
    let (mut cluster, leader, mut caller) = start(&[1, 1, 1]);
    let mut late = cluster.caller(leader);
    cluster.pause(leader);
    await_other_leader(&mut caller, leader);
    fill(&mut caller, "S", 4..=5);
    late.send("S", &["Nats-Expected-Last-Sequence: 3"], "stale");
    if cluster[leader].is_leat() {
        late.send("$JS.API.STREAM.MSG.GET.S", &[], r#"{"last_by_subj":"S"}"#);
    }
    cluster.resume(leader);
    while let Some(message) = late.client.next_msg_within(MOMENT) {
        let Ok(answer) = serde_json::from_slice::<Value>(&message.payload) else { continue };
        assert!(error_of(&answer) > 0 || answer["message"]["seq"] == 5, "{answer}");
    }
    assert_each_replica_has(&cluster, "S", &texts(1..=5));
}

/// Its successor would send the same client a batch too.
#[test]
fn a_leader_without_a_majority_sends_no_batch() {
    skip_on_peer("any replica answers direct gets");
    let mut cluster = Cluster::start(&[1, 1, 1]);
    let mut caller = cluster.caller(0);
    create(&mut caller, "S", &json!({"allow_direct": true}));
    fill(&mut caller, "S", 1..=3);
    cluster.make_leader("S", 0);
    let mut first_of_batch = || caller.reply_to("$JS.API.DIRECT.GET.S", &[], r#"{"seq":1,"batch":3}"#, ELECTION);
    wait_until("the batch comes", ELECTION, || first_of_batch().is_some_and(|first| !first.payload.is_empty()));
    [1, 2].into_iter().for_each(|server| cluster.pause(server));
    let refusal = first_of_batch().expect("the leader gives up");
    assert_eq!(refusal.text(), "", "a status, and no message");
}

#[test]
fn a_leader_whose_disk_fails_hands_over() {
    skip_on_peer("it switches JetStream off");
    let (cluster, leader, mut caller) = start(&[1, 1, 1]);
    cluster[leader].limit_file_size(0);
    fill(&mut caller, "S", 4..=6);
    await_other_leader(&mut caller, leader);
    fill(&mut caller, "S", 7..=8);
    cluster[leader].limit_file_size(libc::RLIM_INFINITY);
    assert_each_replica_has(&cluster, "S", &texts(1..=8));
}

#[test]
fn a_leader_in_lame_duck_mode_hands_over_and_serves_its_clients() {
    let (mut cluster, leader, mut caller) = start(&[2, 2, 2]);
    let mut staying = cluster.caller(leader);
    cluster[leader].signal(libc::SIGUSR2);
    await_other_leader(&mut caller, leader);
    fill(&mut staying, "S", 4..=5);
    cluster.restart(leader);
    assert_each_replica_has(&cluster, "S", &texts(1..=5));
}

#[test]
fn a_leader_without_the_account_hands_over_to_the_server_that_has_it() {
    let (mut cluster, leader, _) = start(&[1, 2, 1]);
    let (accounts, others) = (cluster.settings(0).top.clone(), cluster.others(leader));
    let without = accounts.replace("jetstream: enabled", "jetstream: disabled");
    assert_ne!(without, accounts);
    for (server, top) in [(others[0], &without), (leader, &without)] {
        cluster.settings(server).top.clone_from(top);
        cluster.reload(server);
    }
    fill(&mut cluster.caller(others[1]), "S", 4..=4);
    for (server, top) in [(others[1], &without), (others[0], &accounts)] {
        cluster.settings(server).top.clone_from(top);
        cluster.reload(server);
    }
    fill(&mut cluster.caller(others[0]), "S", 5..=5);
    assert_eq!(contents(&mut cluster.caller(others[0]), "S"), texts(1..=5));
}

#[test]
fn a_new_stream_is_confirmed_although_its_first_leader_lacks_the_account() {
    let mut cluster = Cluster::start(&[1, 2, 1]);
    let meta_leader = cluster.await_meta_leader();
    for server in cluster.others(meta_leader) {
        let top = &mut cluster.settings(server).top;
        *top = top.replace("jetstream: enabled", "jetstream: disabled");
        cluster.reload(server);
    }
    // Each server is the first leader of one of them.
    for name in ["S", "T", "U"] {
        create(&mut cluster.caller(meta_leader), name, &json!({}));
    }
    for name in ["V", "W", "X"] {
        create(&mut cluster.caller(meta_leader), name, &json!({"num_replicas": 1}));
    }
}

#[test]
fn all_servers_can_be_killed_at_once() {
    skip_on_peer("it acknowledges what it has not written");
    let (mut cluster, _, mut caller) = start(&[2, 1, 1]);
    create(&mut caller, "MEMORY", &json!({"storage": "memory"}));
    fill(&mut caller, "MEMORY", 1..=2);
    (0..3).for_each(|server| cluster.kill(server));
    // A majority is enough to go on.
    (0..2).for_each(|server| cluster.restart(server));
    fill(&mut cluster.caller(0), "S", 4..=4);
    cluster.restart(2);
    assert_each_replica_has(&cluster, "S", &texts(1..=4));
    cluster.caller(2).store("MEMORY", "new");
    assert_each_replica_has(&cluster, "MEMORY", &["new".to_owned()]);
}

#[test]
fn a_rescue_gives_the_last_server_a_meta_leader_that_removes_the_others() {
    let mut cluster = Cluster::start(&[1, 1, 1]);
    let last = number_of(&create(&mut cluster.caller(0), "S", &json!({"num_replicas": 1}))["cluster"]["leader"])
        .expect("a name");
    fill(&mut cluster.caller(last), "S", 1..=3);
    cluster.await_healthy();
    let (mut operator, lost) = (cluster.system_caller(last), cluster.others(last));
    let mut rescue = |quorum: i64| error_of(&operator.request("META.RESCUE", &json!({"quorum_needed": quorum})));
    assert_eq!(rescue(1), 10224);
    lost.iter().for_each(|server| cluster.kill(*server));
    assert_eq!([-1, 0, 3].map(&mut rescue), [10224; 3]);
    // A server that still seems to be online would stay a voter.
    let mut prober = cluster.system_caller(last);
    wait_until("it knows that both are gone", ELECTION, || {
        prober.request("META.RESCUE", &json!({"quorum_needed": 2})).to_string().contains("fewer servers are online")
    });
    wait_until("it knows that it has no leader", ELECTION, || rescue(1) == 0);
    assert_eq!(cluster.await_meta_leader(), last);
    for server in lost {
        operator.expect("SERVER.REMOVE", &json!({"peer": format!("n{server}")}));
    }
    create(&mut cluster.caller(last), "T", &json!({"num_replicas": 1}));
    assert_eq!(contents(&mut cluster.caller(last), "S"), texts(1..=3));
}

#[test]
fn a_restored_stream_is_sealed_before_its_former_age_acts() {
    skip_on_peer("it removes the messages");
    let mut cluster = Cluster::start(&[1, 1, 1]);
    let aging = json!({"num_replicas": 1, "max_age": 4_000_000_000_u64});
    let home = number_of(&create(&mut cluster.caller(0), "S", &aging)["cluster"]["leader"]).expect("a name");
    let mut caller = cluster.caller(cluster.others(home)[0]);
    fill(&mut caller, "S", 1..=1);
    let snapshot = cluster.snapshot(home);
    cluster.restart(home);
    cluster.await_healthy();
    wait_until("the age has passed", ELECTION, || info(&mut caller, "S")["state"]["messages"] == 0);
    caller.expect("STREAM.UPDATE.S", &config("S", &json!({"num_replicas": 1, "sealed": true, "subjects": ["S"]})));
    cluster.restore(home, &snapshot);
    cluster.restart(home);
    cluster.await_healthy();
    assert_eq!(contents(&mut caller, "S"), texts(1..=1));
}

#[test]
fn a_stream_that_is_restored_from_before_its_consumer_and_interest_retention_keeps_its_messages() {
    skip_on_peer("it removes the messages");
    let mut cluster = Cluster::start(&[1, 1, 1]);
    let created = create(&mut cluster.caller(0), "S", &json!({"num_replicas": 1}));
    let home = number_of(&created["cluster"]["leader"]).expect("a name");
    let mut caller = cluster.caller(cluster.others(home)[0]);
    fill(&mut caller, "S", 1..=3);
    let snapshot = cluster.snapshot(home);
    cluster.restart(home);
    cluster.await_healthy();
    let consumer = json!({"stream_name": "S", "config": {"durable_name": "c", "ack_policy": "explicit"}});
    caller.expect("CONSUMER.CREATE.S.c", &consumer);
    let update = config("S", &json!({"num_replicas": 1, "retention": "interest"}));
    caller.expect("STREAM.UPDATE.S", &update);
    cluster.restore(home, &snapshot);
    for _ in 0..2 {
        cluster.restart(home);
        cluster.await_healthy();
        assert_eq!(info(&mut caller, "S")["config"]["retention"], "interest");
        caller.expect("STREAM.UPDATE.S", &update);
        caller.expect("CONSUMER.CREATE.S.c", &consumer);
        caller.expect("CONSUMER.DELETE.S.c", &json!({}));
        assert_eq!(contents(&mut caller, "S"), texts(1..=3));
        cluster.kill(home);
    }
    cluster.restart(home);
    cluster.await_healthy();
    fill(&mut caller, "S", 4..=4);
    assert_eq!(contents(&mut caller, "S"), texts(1..=4));
    let (backup, _) = crate::support::js_api::JsApi::new(cluster[home].requester()).backup("S");
    assert_eq!(backup["config"]["retention"], "limits");
    let last = json!({"durable_name": "c", "ack_policy": "explicit", "deliver_policy": "last"});
    caller.expect("CONSUMER.CREATE.S.c", &json!({"stream_name": "S", "config": last}));
    caller.expect("STREAM.UPDATE.S", &update);
    assert_eq!(contents(&mut caller, "S"), texts(1..=4));
    caller.expect("STREAM.UPDATE.S", &config("S", &json!({"num_replicas": 1})));
    caller.expect("STREAM.UPDATE.S", &update);
    wait_until("only the last is wanted", ELECTION, || info(&mut caller, "S")["state"]["messages"] == 1);
}
