//! Streams that get other servers, and clusters that do.

use std::sync::atomic::{AtomicBool, Ordering};

use super::*;
use crate::support::cluster::{Settings, preferring};
use crate::support::{TIMEOUT, skip_on_peer, wait_until};

/// Gives each server its name as a tag.
fn tagged(number: usize, settings: &mut Settings) {
    settings.top += &format!("\nserver_tags: [n{number}]");
}

fn limited(_: usize, settings: &mut Settings) {
    settings.top = settings.top.replace("jetstream: enabled", "jetstream: {max_file: 5000}");
}

fn on(number: usize) -> Value {
    json!({"num_replicas": 1, "placement": {"tags": [format!("n{number}")]}})
}

pub(super) fn update(caller: &mut Caller, name: &str, more: &Value) -> Value {
    caller.expect(&format!("STREAM.UPDATE.{name}"), &config(name, more))
}

/// Waits until a stream has so many servers and is not moving. Returns them.
pub(super) fn await_servers(caller: &mut Caller, stream: &str, count: usize) -> Vec<usize> {
    wait_for(&format!("{stream} has {count} servers"), ELECTION, || {
        let info = caller.request(&format!("STREAM.INFO.{stream}"), &Value::Null);
        Some(servers_of(&info)).filter(|servers| servers.len() == count && info["cluster"]["desired"].is_null())
    })
}

/// Until the others have heard of a server that has started, they call its streams offline.
fn await_served(caller: &mut Caller, stream: &str) {
    wait_until(&format!("{stream} is served"), ELECTION, || {
        caller.request(&format!("STREAM.INFO.{stream}"), &Value::Null)["error"].is_null()
    });
}

fn await_streams(cluster: &Cluster, server: usize, count: u64) {
    wait_until(&format!("n{server} holds {count} streams"), ELECTION, || {
        cluster[server].get_json("/jsz")["streams"] == count
    });
}

fn await_cluster_size(cluster: &Cluster, server: usize, size: u64) {
    wait_until(&format!("the cluster has {size} servers"), ELECTION, || {
        let meta = cluster[server].get_json("/jsz")["meta_cluster"].take();
        meta["cluster_size"] == size && meta["leader"].is_string()
    });
}

/// An earlier attempt may have succeeded without an answer.
fn remove_server(cluster: &Cluster, through: usize, server: usize) {
    let answer = cluster.system_caller(through).request("SERVER.REMOVE", &json!({"peer": format!("n{server}")}));
    assert!(answer["success"] == true || error_of(&answer) == 10044, "{answer}");
}

/// The error of a request that the server reads together with an earlier one, and so before that is committed.
fn error_of_second(caller: &mut Caller, first: (&str, &Value), second: &str, body: &str) -> Option<u64> {
    let first_body = first.1.to_string();
    let inbox = format!("_INBOX.{:x}", fastrand::u64(..));
    caller.client.subscribe(&inbox, &inbox);
    let publish = |call, reply, body: &str| format!("PUB $JS.API.{call} {reply} {}\r\n{body}\r\n", body.len());
    caller.client.send(publish(first.0, "_INBOX.unread", &first_body) + &publish(second, &inbox, body));
    let answer = std::iter::from_fn(|| caller.client.next_msg_within(TIMEOUT)).find(|it| it.subject == inbox)?;
    Some(error_of(&answer.text().parse().ok()?))
}

/// Ends a publisher, also when the test fails.
struct Stop<'a>(&'a AtomicBool);

impl Drop for Stop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Stores one message after the other from `first` on, until `work` is done. Returns the last.
fn under_load(mut publisher: Caller, stream: &str, first: u64, work: impl FnOnce()) -> u64 {
    let is_done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let publishing = scope.spawn(|| {
            let mut seqs = (first..).inspect(|seq| fill(&mut publisher, stream, *seq..=*seq));
            seqs.find(|_| is_done.load(Ordering::Relaxed)).expect("there are numbers without end")
        });
        let stop = Stop(&is_done);
        work();
        drop(stop);
        publishing.join().expect("all messages are stored in order")
    })
}

/// The last number and the count of messages.
fn extent(caller: &mut Caller, stream: &str) -> (Value, Value) {
    let mut state = info(caller, stream)["state"].take();
    (state["last_seq"].take(), state["messages"].take())
}

#[test]
fn a_stream_grows_and_shrinks_under_load() {
    let mut cluster = Cluster::start(&[1, 2, 1, 1, 1]);
    let mut caller = cluster.caller(0);
    for (name, storage) in [("FILE", "file"), ("MEMORY", "memory")] {
        create(&mut caller, name, &json!({"num_replicas": 1, "storage": storage}));
        create_consumer(&mut caller, name, "C");
        fill(&mut caller, name, 1..=2);
        assert_eq!(consume(&mut caller, name, "C"), "1");
        let last = under_load(cluster.caller(1), name, 3, || {
            for replicas in [3, 5, 2, 1, 3] {
                update(&mut caller, name, &json!({"num_replicas": replicas, "storage": storage}));
                await_servers(&mut caller, name, replicas);
            }
        });
        let leader = cluster.await_current(name);
        cluster.kill(leader);
        caller = cluster.caller(cluster.others(leader)[0]);
        assert_eq!(extent(&mut caller, name), (json!(last), json!(last)));
        assert_eq!(caller.store(name, "1"), 1, "the id is remembered");
        assert_eq!(consume(&mut caller, name, "C"), "2");
        cluster.restart(leader);
        cluster.await_healthy();
    }
}

#[test]
fn a_single_replica_moves_by_tags_with_all_that_it_has() {
    let mut cluster = Cluster::start_with(&[1, 2, 1], tagged);
    let mut caller = cluster.caller(2);
    let with = |number| {
        let mut more = on(number);
        more["sources"] = json!([{"name": "ORIGIN"}]);
        more
    };
    create(&mut caller, "ORIGIN", &on(2));
    create(&mut caller, "S", &with(0));
    fill(&mut caller, "ORIGIN", 1..=2);
    wait_until("both are copied", ELECTION, || contents(&mut caller, "S").len() == 2);
    // Only the position of its source tells that these were copied.
    caller.expect("STREAM.PURGE.S", &Value::Null);
    update(&mut caller, "S", &with(1));
    assert_eq!(await_servers(&mut caller, "S", 1), [1]);
    await_streams(&cluster, 0, 0);
    cluster.kill(0);
    cluster.restart(1);
    cluster.await_healthy();
    await_served(&mut caller, "S");
    fill(&mut caller, "ORIGIN", 3..=3);
    wait_until("the third is copied", ELECTION, || !contents(&mut caller, "S").is_empty());
    assert_eq!(contents(&mut caller, "S"), ["3"]);
}

#[test]
fn schedules_outlast_a_second_replica() {
    let cluster = Cluster::start(&[1, 1, 1]);
    let mut caller = cluster.caller(0);
    let with = |replicas| json!({"num_replicas": replicas, "storage": "memory", "allow_msg_schedules": true});
    create(&mut caller, "S", &with(1));
    let headers = ["Nats-Schedule: @every 1s", "Nats-Schedule-Target: S.due"];
    assert_eq!(caller.insist("S.schedule", &headers, "tick")["error"], Value::Null);
    update(&mut caller, "S", &with(2));
    await_servers(&mut caller, "S", 2);
    let before = extent(&mut caller, "S");
    wait_until("the schedule fires", ELECTION, || extent(&mut caller, "S") != before);
}

#[test]
fn a_dead_peer_is_replaced_and_deletes_its_replica_when_it_returns() {
    let mut cluster = Cluster::start(&[1, 1, 2, 1]);
    let servers = servers_of(&create(&mut cluster.caller(0), "S", &json!({})));
    fill(&mut cluster.caller(0), "S", 1..=3);
    cluster.await_current("S");
    let (dead, spare) = (servers[0], (0..4).find(|server| !servers.contains(server)).expect("there are four"));
    cluster.kill(dead);
    wait_until("the meta leader has noticed", ELECTION, || {
        let meta = cluster[cluster.await_meta_leader()].get_json("/jsz")["meta_cluster"].take();
        meta["replicas"].as_array().is_some_and(|replicas| replicas.iter().any(|it| it["offline"] == true))
    });
    let mut caller = cluster.caller(spare);
    let remove =
        |caller: &mut Caller, peer| caller.request("STREAM.PEER.REMOVE.S", &json!({"peer": format!("n{peer}")}));
    assert_eq!(error_of(&remove(&mut caller, spare)), 10040);
    remove(&mut caller, dead);
    wait_until("the peer is replaced", ELECTION, || await_servers(&mut caller, "S", 3).contains(&spare));
    assert_eq!(error_of(&remove(&mut caller, spare)), 10075, "no other server is online");
    assert_each_replica_has(&cluster, "S", &texts(1..=3));
    cluster.restart(dead);
    cluster.await_healthy();
    await_streams(&cluster, dead, 0);
}

#[test]
fn a_move_that_cannot_end_is_cancelled() {
    let mut cluster = Cluster::start(&[1, 1, 1]);
    let home = servers_of(&create(&mut cluster.caller(0), "S", &json!({"num_replicas": 1})));
    let mut caller = cluster.caller(home[0]);
    fill(&mut caller, "S", 1..=2);
    assert_eq!(error_of(&caller.request("STREAM.CANCEL_MOVE.S", &Value::Null)), 10129);
    let both = config("S", &json!({"placement": {"cluster": "C"}}));
    assert_eq!(error_of(&caller.request("STREAM.UPDATE.S", &both)), 10123);
    cluster.kill(cluster.others(home[0])[0]);
    let desired = update(&mut caller, "S", &json!({}))["cluster"]["desired"].take();
    assert_eq!((desired["replicas"].as_array().map(Vec::len), &desired["origin"]["replicas"]), (Some(3), &json!(1)));
    fill(&mut caller, "S", 3..=3);
    caller.request("STREAM.CANCEL_MOVE.S", &Value::Null);
    assert_eq!(await_servers(&mut caller, "S", 1), home);
    assert_eq!(info(&mut caller, "S")["config"]["num_replicas"], 1);
    assert_eq!(contents(&mut caller, "S"), texts(1..=3));
}

#[test]
fn the_system_account_moves_replicas_off_a_server() {
    let cluster = Cluster::start_with(&[1, 1, 1], tagged);
    let (mut caller, mut system) = (cluster.caller(0), cluster.system_caller(0));
    let first = servers_of(&create(&mut caller, "S", &json!({"num_replicas": 1})))[0];
    fill(&mut caller, "S", 1..=2);
    let second = cluster.others(first)[0];
    let request = json!({"server": format!("n{first}"), "tags": [format!("n{second}")]});
    assert!(caller.attempt("$JS.API.ACCOUNT.STREAM.MOVE.A.S", &[], &request.to_string(), MOMENT).is_none());
    system.request("ACCOUNT.STREAM.MOVE.A.S", &request);
    assert_eq!(await_servers(&mut caller, "S", 1), [second]);
    system.expect("SERVER.EVACUATE", &json!({"peer": format!("n{second}")}));
    await_streams(&cluster, second, 0);
    assert_eq!(contents(&mut caller, "S"), texts(1..=2));
}

#[test]
fn a_cluster_shrinks_to_one_server_and_grows_again() {
    skip_on_peer("it empties a stream with one replica whose server is removed");
    let mut cluster = Cluster::start(&[1, 2, 1]);
    let (first, mut caller) = (cluster.await_meta_leader(), cluster.caller(0));
    let [second, last] = cluster.others(first)[..] else { unreachable!("there are three") };
    let singles = ["A", "B", "C"];
    for name in singles {
        create(&mut caller, name, &json!({"num_replicas": 1}));
        fill(&mut caller, name, 1..=2);
    }
    create(&mut caller, "S", &json!({}));
    let stored = under_load(cluster.caller(last), "S", 1, || {
        for (server, size) in [(first, 2), (second, 1)] {
            remove_server(&cluster, last, server);
            await_cluster_size(&cluster, last, size);
            assert_eq!(cluster[server].get("/healthz").status, 503);
            cluster.kill(server);
        }
    });
    let refusal = cluster.system_caller(last).request("SERVER.REMOVE", &json!({"peer": format!("n{last}")}));
    assert_eq!(error_of(&refusal), 10041);
    cluster.restart(last);
    let mut caller = cluster.caller(last);
    for name in singles {
        await_served(&mut caller, name);
        assert_eq!(contents(&mut caller, name), texts(1..=2));
    }
    cluster.wipe(first);
    [first, second].into_iter().for_each(|server| cluster.restart(server));
    await_servers(&mut caller, "S", 3);
    cluster.await_healthy();
    cluster.kill(last);
    assert_eq!(extent(&mut cluster.caller(first), "S"), (json!(stored), json!(stored)));
}

#[test]
fn a_server_is_not_removed_at_the_cost_of_a_majority_or_a_stream() {
    skip_on_peer("it removes any server");
    let mut cluster = Cluster::start_with(&[1, 1, 1], tagged);
    create(&mut cluster.caller(0), "S", &on(1));
    let remove =
        |cluster: &Cluster, peer| error_of(&cluster.system_caller(0).request("SERVER.REMOVE", &json!({"peer": peer})));
    assert_eq!((remove(&cluster, "n1"), remove(&cluster, "n7")), (10075, 10044));
    cluster.kill(2);
    wait_until("the others miss it", ELECTION, || remove(&cluster, "n1") == 10041);
    remove_server(&cluster, 0, 2);
    await_cluster_size(&cluster, 0, 2);
}

#[test]
fn a_removal_is_refused_while_a_stream_has_no_majority() {
    skip_on_peer("it removes any server");
    let mut cluster = Cluster::start(&[1; 5]);
    create(&mut cluster.caller(0), "S", &json!({}));
    let servers = await_servers(&mut cluster.caller(0), "S", 3);
    servers[1..].iter().for_each(|server| cluster.kill(*server));
    let (mut admin, body) = (cluster.system_caller(servers[0]), json!({"peer": format!("n{}", servers[1])}));
    wait_until("the stream has no leader", ELECTION, || cluster[servers[0]].stderr().contains("'A > S' has NO quorum"));
    let refusal = admin.request("SERVER.REMOVE", &body)["error"]["description"].to_string();
    assert!(refusal.contains("'A > S'") && refusal.contains("META.RECOVER"), "{refusal}");
}

#[test]
fn a_new_disk_does_not_wait_for_a_server_that_has_none_of_its_streams() {
    let mut cluster = Cluster::start(&[1; 5]);
    create(&mut cluster.caller(0), "S", &json!({}));
    fill(&mut cluster.caller(0), "S", 1..=3);
    let servers = await_servers(&mut cluster.caller(0), "S", 3);
    cluster.kill((0..5).find(|server| !servers.contains(server)).expect("two have no replica"));
    cluster.wipe(servers[0]);
    cluster.restart(servers[0]);
    cluster.make_leader("S", servers[0]);
    assert_eq!(contents(&mut cluster.caller(servers[0]), "S"), texts(1..=3));
}

#[test]
fn replicas_count_against_the_limit_of_an_account() {
    let cluster = Cluster::start_with(&[1, 1, 1], limited);
    let (mut caller, with) = (cluster.caller(0), |replicas| json!({"num_replicas": replicas, "max_bytes": 2000}));
    create(&mut caller, "S", &with(2));
    let consumer = json!({"durable_name": "C", "ack_policy": "explicit", "num_replicas": 2});
    caller.expect("CONSUMER.CREATE.S.C", &json!({"stream_name": "S", "config": consumer}));
    assert_eq!(error_of(&caller.request("STREAM.UPDATE.S", &config("S", &with(3)))), 10047);
    update(&mut caller, "S", &with(1));
    await_servers(&mut caller, "S", 1);
    assert_eq!(caller.expect("CONSUMER.INFO.S.C", &Value::Null)["config"]["num_replicas"], 1);
    create(&mut caller, "T", &with(1));
}

#[test]
fn interest_retention_gives_consumers_the_replicas_of_their_stream() {
    let mut cluster = Cluster::start(&[1, 1, 1]);
    let mut caller = cluster.caller(0);
    create(&mut caller, "S", &json!({}));
    cluster.make_leader("S", 1);
    for (name, replicas) in [("one", 1), ("unset", 0)] {
        let consumer = json!({"durable_name": name, "ack_policy": "explicit", "num_replicas": replicas});
        caller.expect(&format!("CONSUMER.CREATE.S.{name}"), &json!({"stream_name": "S", "config": consumer}));
    }
    update(&mut caller, "S", &json!({"retention": "interest"}));
    cluster.kill(1);
    cluster.await_leader("S");
    for (name, replicas) in [("one", 3), ("unset", 0)] {
        let shown = caller.expect(&format!("CONSUMER.INFO.S.{name}"), &Value::Null);
        assert_eq!(shown["config"]["num_replicas"], replicas, "{name}");
    }
}

#[test]
fn cancelling_a_move_does_not_get_round_the_limit_of_an_account() {
    skip_on_peer("it does not check a cancellation");
    let cluster = Cluster::start_with(&[1, 1, 1], limited);
    let mut caller = cluster.caller(cluster.await_meta_leader());
    let (before, after) = (json!({"max_bytes": 1000}), json!({"num_replicas": 1, "max_bytes": 5000}));
    create(&mut caller, "S", &before);
    let refusal = wait_for("a cancellation meets the move", ELECTION, || {
        update(&mut caller, "S", &before);
        await_servers(&mut caller, "S", 3);
        let error = error_of_second(&mut caller, ("STREAM.UPDATE.S", &config("S", &after)), "STREAM.CANCEL_MOVE.S", "");
        error.filter(|error| *error != 10129)
    });
    assert_eq!(refusal, 10047);
    await_servers(&mut caller, "S", 1);
    let config = info(&mut caller, "S")["config"].take();
    assert_eq!((&config["num_replicas"], &config["max_bytes"]), (&json!(1), &json!(5000)));
}

#[test]
fn servers_are_removed_one_at_a_time_and_with_an_advisory() {
    let cluster = Cluster::start(&[1, 1, 1]);
    let leader = cluster.await_meta_leader();
    let [first, second] = [0, 1].map(|nth| json!({"peer": format!("n{}", cluster.others(leader)[nth])}));
    let mut listener = cluster[leader].user("SYS");
    listener.subscribe("$JS.EVENT.ADVISORY.SERVER.REMOVED", "1");
    listener.fence();
    let mut system = cluster.system_caller(leader);
    let error = error_of_second(&mut system, ("SERVER.REMOVE", &first), "SERVER.REMOVE", &second.to_string());
    assert_eq!(error, Some(10202));
    let advisory: Value = listener.next_msg().text().parse().expect("JSON");
    assert_eq!(advisory["type"], "io.nats.jetstream.advisory.v1.server_removed");
    assert_eq!((&advisory["server"], &advisory["cluster"]), (&first["peer"], &json!("C")));
    await_cluster_size(&cluster, leader, 2);
}

#[test]
fn a_stream_does_not_move_to_a_server_that_lacks_its_account() {
    skip_on_peer("it takes any server");
    let cluster = Cluster::start_with(&[1, 1, 1], |number, settings| {
        tagged(number, settings);
        if number == 2 {
            settings.top = settings.top.replace("jetstream: enabled", "jetstream: disabled");
        }
    });
    let mut caller = cluster.caller(0);
    wait_until("a server with the account leads", ELECTION, || {
        cluster.system_caller(0).request("META.LEADER.STEPDOWN", &preferring(0));
        cluster.await_meta_leader() != 2
    });
    create(&mut caller, "S", &on(0));
    assert_eq!(error_of(&caller.request("STREAM.UPDATE.S", &config("S", &on(2)))), 10005);
}

#[test]
fn leaders_spread_again_after_a_restart() {
    skip_on_peer("it leaves leaders where they are");
    let mut cluster = Cluster::start(&[1, 1, 1]);
    let (mut caller, names) = (cluster.caller(0), ["A", "B", "C", "D", "E", "F"]);
    names.iter().for_each(|name| _ = create(&mut caller, name, &json!({})));
    cluster.kill(2);
    names.iter().for_each(|name| fill(&mut caller, name, 1..=1));
    cluster.restart(2);
    wait_until("the server leads again", ELECTION, || names.iter().any(|name| cluster.await_leader(name) == 2));
}

fn recover(cluster: &Cluster, through: usize, lost: &[usize], force: bool) -> Value {
    let lost = Vec::from_iter(lost.iter().map(|server| format!("n{server}")));
    cluster.system_caller(through).request("META.RECOVER", &json!({"lost": lost, "force": force}))
}

/// Repeats a request with force until the stream `S` answers.
fn force(cluster: &Cluster, through: usize, lost: &[usize]) {
    let mut caller = cluster.caller(through);
    wait_until("the stream goes on", ELECTION, || {
        recover(cluster, through, lost, true);
        caller.attempt("$JS.API.STREAM.INFO.S", &[], "", 5 * MOMENT).is_some_and(|info| info["error"].is_null())
    });
}

#[test]
fn a_stream_is_forced_to_go_on_while_the_cluster_has_its_majority() {
    skip_on_peer("it has no such request");
    let mut cluster = Cluster::start(&[1, 1, 2, 1, 1]);
    let servers = servers_of(&create(&mut cluster.caller(0), "S", &json!({})));
    let (mut caller, lost) = (cluster.caller(servers[0]), &servers[1..]);
    fill(&mut caller, "S", 1..=3);
    cluster.await_current("S");
    assert_eq!(error_of(&recover(&cluster, servers[0], lost, true)), 10224, "they are online");
    lost.iter().for_each(|server| cluster.kill(*server));
    wait_until("the stream is at risk", ELECTION, || recover(&cluster, servers[0], lost, false)["total"] == 1);
    wait_until("it has no leader", ELECTION, || {
        caller.attempt("$JS.API.STREAM.INFO.S", &[], "", MOMENT).is_some_and(|answer| error_of(&answer) == 10008)
    });
    assert_eq!(caller.attempt("S", &[], "refused", MOMENT), None);
    force(&cluster, servers[0], lost);
    wait_until("it has three replicas again", ELECTION, || await_servers(&mut caller, "S", 3) == cluster.up());
    assert_each_replica_has(&cluster, "S", &texts(1..=3));
}

#[test]
fn a_wiped_server_is_refilled_once_a_dead_one_is_given_up() {
    skip_on_peer("it has no such request");
    let mut cluster = Cluster::start(&[1, 2, 1]);
    create(&mut cluster.caller(0), "S", &json!({}));
    fill(&mut cluster.caller(0), "S", 1..=3);
    cluster.await_current("S");
    cluster.kill(2);
    cluster.wipe(1);
    cluster.restart(1);
    wait_until("the stream is at risk", ELECTION, || recover(&cluster, 1, &[2], false)["total"] == 1);
    force(&cluster, 1, &[2]);
    assert_eq!(await_servers(&mut cluster.caller(1), "S", 2), [0, 1]);
    assert_each_replica_has(&cluster, "S", &texts(1..=3));
}

#[test]
fn a_server_that_starts_under_another_name_deletes_nothing() {
    skip_on_peer("it deletes streams that are not assigned to it");
    let mut cluster = Cluster::start_with(&[1, 1, 1], tagged);
    create(&mut cluster.caller(0), "S", &on(0));
    fill(&mut cluster.caller(0), "S", 1..=2);
    let top = cluster.settings(0).top.clone();
    for name in ["other", "n0"] {
        cluster.stop(0, libc::SIGINT);
        cluster.settings(0).top = format!("{top}\nserver_name: {name}");
        cluster.restart(0);
        assert_eq!(cluster[0].get_json("/varz")["server_name"], name);
        let mut caller = cluster.caller(0);
        wait_until(&format!("{name} serves the stream"), ELECTION, || {
            caller.request("STREAM.INFO.S", &Value::Null)["state"]["messages"] == 2
        });
    }
}

#[test]
fn a_meta_leader_rests_when_the_members_are_as_it_wants_them() {
    let cluster = Cluster::start(&[1, 1, 1]);
    let leader = cluster.await_meta_leader();
    let ticks = || {
        let stat = std::fs::read_to_string(format!("/proc/{}/stat", cluster[leader].pid())).expect("the server runs");
        let (_, fields) = stat.rsplit_once(')').expect("its name ends");
        fields.split_whitespace().skip(11).take(2).map(|ticks| ticks.parse::<u64>().expect("a number")).sum::<u64>()
    };
    let mut caller = cluster.caller(leader);
    wait_until("the leader uses next to no processor time", ELECTION, || {
        let before = ticks();
        assert!(caller.client.next_msg_within(2 * MOMENT).is_none());
        ticks() - before <= 2
    });
}
