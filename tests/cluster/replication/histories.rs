//! Volumes that are set back or copied, and servers that return after they were declared lost: one history goes on.

use serde_json::{Value, json};

use super::relocation::{await_servers, update};
use super::{MOMENT, assert_each_replica_has, contents, create, fill, info, texts};
use crate::support::cluster::{Cluster, ELECTION};
use crate::support::{Server, run, skip_on_peer, wait_for, wait_until};

const ON_PEER: &str = "it merges histories";

/// Waits for the warning of `/healthz` about a copy of this name, and returns its number.
fn await_set_aside(server: &Server, name: &str) -> String {
    wait_for(&format!("{name} is set aside"), ELECTION, || {
        let health = server.get("/healthz").json();
        let warning = health["warnings"].as_array()?.iter().filter_map(Value::as_str).find(|it| it.contains(name))?;
        Some(warning.split_once("dump DIR ")?.1.split_once(' ')?.0.to_owned())
    })
}

fn dump(server: &Server, number: &str) -> String {
    let store = server.dir().join("store");
    run(&["store", "dump", store.to_str().expect("it is text"), number, "--log", "0"]).stdout
}

#[test]
fn the_history_of_a_restored_majority_goes_on_and_the_other_can_be_read() {
    skip_on_peer(ON_PEER);
    let mut cluster = Cluster::start(&[2, 1, 1]);
    create(&mut cluster.caller(0), "S", &json!({}));
    fill(&mut cluster.caller(0), "S", 1..=3);
    cluster.await_current("S");
    let snapshots = [0, 1].map(|server| cluster.snapshot(server));
    (0..2).for_each(|server| cluster.restart(server));
    // The history that is given up has more elections, and a stream of its own.
    [0, 1, 2].into_iter().for_each(|server| cluster.make_leader("S", server));
    create(&mut cluster.caller(2), "LATER", &json!({}));
    assert_eq!(cluster.caller(2).store("S", "given up"), 4);
    cluster.stop(2, libc::SIGINT);
    (0..2).for_each(|server| cluster.restore(server, &snapshots[server]));
    (0..2).for_each(|server| cluster.restart(server));
    fill(&mut cluster.caller(0), "S", 4..=6);

    cluster.restart(2);
    let number = await_set_aside(&cluster[2], "stream 'A > S'");
    await_set_aside(&cluster[2], "cluster metadata");
    cluster.await_healthy();
    assert_each_replica_has(&cluster, "S", &texts(1..=6));
    assert_eq!(cluster.caller(2).expect("STREAM.NAMES", &Value::Null)["streams"], json!(["S"]));
    assert!(cluster[2].get("/metrics").body.contains("leat_copies_set_aside{log=\"0\"} 2"));
    cluster.stop(2, libc::SIGINT);
    let dumped = dump(&cluster[2], &number);
    assert!(dumped.contains("given up") || dumped.contains("Z2l2ZW4gdXA="), "{dumped}");

    cluster.settings(2).top += "\nleat { drop_set_aside: true }";
    cluster.restart(2);
    cluster.await_healthy();
    assert_eq!(cluster[2].get_json("/healthz"), json!({"status": "ok"}));
    assert_each_replica_has(&cluster, "S", &texts(1..=6));
}

#[test]
fn a_leader_that_was_paused_gives_way_to_a_restored_majority_although_its_term_is_later() {
    skip_on_peer(ON_PEER);
    let mut cluster = Cluster::start(&[1, 1, 1]);
    create(&mut cluster.caller(0), "S", &json!({}));
    fill(&mut cluster.caller(0), "S", 1..=3);
    cluster.await_current("S");
    let snapshots = [0, 1].map(|server| cluster.snapshot(server));
    (0..2).for_each(|server| cluster.restart(server));
    [0, 1, 2, 0, 1, 2].into_iter().for_each(|server| cluster.make_leader("S", server));
    assert_eq!(cluster.caller(2).store("S", "given up"), 4);
    cluster.pause(2);
    (0..2).for_each(|server| cluster.restore(server, &snapshots[server]));
    (0..2).for_each(|server| cluster.restart(server));
    fill(&mut cluster.caller(0), "S", 4..=6);

    cluster.resume(2);
    await_set_aside(&cluster[2], "stream 'A > S'");
    cluster.await_healthy();
    assert_each_replica_has(&cluster, "S", &texts(1..=6));
}

#[test]
fn of_two_histories_of_the_metadata_without_a_majority_the_one_with_the_newest_stream_goes_on() {
    skip_on_peer(ON_PEER);
    let mut cluster = Cluster::start(&[1, 1]);
    let common = [0, 1].map(|server| cluster.snapshot(server));
    let [longer, newer] = [&["A", "B", "C", "D"][..], &["NEW", "NEWEST"]].map(|names| {
        (0..2).for_each(|server| cluster.restore(server, &common[server]));
        (0..2).for_each(|server| cluster.restart(server));
        names.iter().for_each(|name| _ = create(&mut cluster.caller(0), name, &json!({"num_replicas": 2})));
        [0, 1].map(|server| cluster.snapshot(server))
    });
    cluster.restore(0, &longer[0]);
    cluster.restore(1, &newer[1]);
    (0..2).for_each(|server| cluster.restart(server));
    await_set_aside(&cluster[0], "cluster metadata");
    assert_eq!(cluster.caller(0).expect("STREAM.NAMES", &Value::Null)["streams"], json!(["NEW", "NEWEST"]));
}

#[test]
fn a_stream_that_shrinks_without_a_server_leaves_it_its_other_history() {
    skip_on_peer(ON_PEER);
    let mut cluster = Cluster::start(&[1, 1, 1]);
    create(&mut cluster.caller(0), "S", &json!({}));
    fill(&mut cluster.caller(0), "S", 1..=3);
    // The metadata keeps its leader and its majority, and so has one history.
    let absent = cluster.await_meta_leader();
    let others = cluster.others(absent);
    let snapshots = Vec::from_iter(others.iter().map(|server| {
        let snapshot = cluster.snapshot(*server);
        cluster.restart(*server);
        cluster.await_healthy();
        snapshot
    }));
    cluster.make_leader("S", absent);
    fill(&mut cluster.caller(absent), "S", 4..=6);
    others.iter().zip(&snapshots).for_each(|(server, snapshot)| cluster.restore(*server, snapshot));
    cluster.kill(absent);
    others.iter().for_each(|server| cluster.restart(*server));
    cluster.await_meta_leader();
    let mut caller = cluster.caller(others[0]);
    assert_eq!(caller.store("S", "goes on"), 4);
    update(&mut caller, "S", &json!({"num_replicas": 2}));
    await_servers(&mut caller, "S", 2);

    cluster.restart(absent);
    await_set_aside(&cluster[absent], "stream 'A > S'");
}

#[test]
fn lost_servers_that_return_give_way_although_they_are_a_majority() {
    skip_on_peer("it has no such request");
    let mut cluster = Cluster::start(&[1, 1, 1]);
    create(&mut cluster.caller(0), "S", &json!({}));
    fill(&mut cluster.caller(0), "S", 1..=3);
    cluster.await_current("S");
    (1..3).for_each(|server| cluster.kill(server));
    let (mut admin, body) = (cluster.system_caller(0), json!({"lost": ["n1", "n2"], "force": true}).to_string());
    wait_until("the recovery is taken", ELECTION, || {
        admin.attempt("$JS.API.META.RECOVER", &[], &body, MOMENT).is_some_and(|it| it["cluster_may_lose"].is_string())
    });
    fill(&mut cluster.caller(0), "S", 4..=5);
    cluster.stop(0, libc::SIGINT);
    (1..3).for_each(|server| cluster.restart(server));
    assert_eq!(cluster.caller(1).store("S", "of the lost"), 4);

    cluster.restart(0);
    (1..3).for_each(|server| _ = await_set_aside(&cluster[server], "stream 'A > S'"));
    await_servers(&mut cluster.caller(0), "S", 3);
    assert_each_replica_has(&cluster, "S", &texts(1..=5));
}

#[test]
fn a_volume_from_before_the_cluster_waits_for_it_and_gives_way() {
    skip_on_peer(ON_PEER);
    let mut cluster = Cluster::stopped(&[1, 1, 1]);
    let block = cluster.settings(0).cluster.take();
    cluster.restart(0);
    create(&mut cluster.caller(0), "S", &json!({"num_replicas": 1}));
    fill(&mut cluster.caller(0), "S", 1..=2);
    let snapshot = cluster.snapshot(0);
    cluster.settings(0).cluster = block;
    (0..3).for_each(|server| cluster.restart(server));
    cluster.await_healthy();
    update(&mut cluster.caller(1), "S", &json!({"num_replicas": 3}));
    await_servers(&mut cluster.caller(1), "S", 3);
    fill(&mut cluster.caller(1), "S", 3..=5);
    cluster.await_current("S");

    cluster.restore(0, &snapshot);
    (1..3).for_each(|server| cluster.pause(server));
    cluster.restart(0);
    let answer = cluster.caller(0).attempt("S", &[], "too early", MOMENT);
    assert!(answer.as_ref().is_none_or(|it| it["seq"].is_null()), "{answer:?}");
    (1..3).for_each(|server| cluster.resume(server));
    await_set_aside(&cluster[0], "stream 'A > S'");
    assert_each_replica_has(&cluster, "S", &texts(1..=5));
}

#[test]
fn a_stream_that_has_grown_in_a_lost_directory_goes_on() {
    skip_on_peer(ON_PEER);
    let mut cluster = Cluster::start(&[1, 1, 1]);
    create(&mut cluster.caller(0), "S", &json!({"num_replicas": 1}));
    let holder = await_servers(&mut cluster.caller(0), "S", 1)[0];
    let others = cluster.others(holder);
    let snapshots = Vec::from_iter(others.iter().map(|server| cluster.snapshot(*server)));
    others.iter().for_each(|server| cluster.restart(*server));
    cluster.await_healthy();
    update(&mut cluster.caller(holder), "S", &json!({"num_replicas": 3}));
    await_servers(&mut cluster.caller(holder), "S", 3);
    fill(&mut cluster.caller(holder), "S", 1..=2);
    cluster.stop(holder, libc::SIGINT);
    others.iter().zip(&snapshots).for_each(|(server, snapshot)| cluster.restore(*server, snapshot));
    others.iter().for_each(|server| cluster.restart(*server));
    cluster.await_meta_leader();

    cluster.restart(holder);
    fill(&mut cluster.caller(holder), "S", 3..=3);
    assert_eq!(await_servers(&mut cluster.caller(holder), "S", 1), [holder]);
    assert_eq!(contents(&mut cluster.caller(holder), "S"), texts(1..=3));
}

#[test]
fn a_server_on_a_copy_of_a_volume_stays_out_until_it_hears_the_original() {
    skip_on_peer(ON_PEER);
    let mut cluster = Cluster::start(&[1, 1, 1]);
    create(&mut cluster.caller(0), "S", &json!({}));
    fill(&mut cluster.caller(0), "S", 1..=2);
    cluster.await_current("S");
    let snapshot = cluster.snapshot(1);
    cluster.restore(2, &snapshot);
    cluster.restart(2);
    cluster[2].await_stderr("its store is that of server \"n1\"");
    let health = cluster[2].get("/healthz");
    assert!(health.status == 503 && health.body.contains("server_name"), "{}", health.body);

    cluster.restart(1);
    await_set_aside(&cluster[2], "stream 'A > S'");
    fill(&mut cluster.caller(2), "S", 3..=4);
    assert_each_replica_has(&cluster, "S", &texts(1..=4));
}

#[test]
fn a_stream_that_shrinks_keeps_the_replicas_that_are_current() {
    skip_on_peer("its disks cannot be made to fail in this way");
    let cluster = Cluster::start(&[1, 1, 1]);
    let (mut caller, names) = (cluster.caller(0), ["A", "B", "C", "D"]);
    for name in names {
        create(&mut caller, name, &json!({}));
        cluster.make_leader(name, 0);
    }
    cluster[2].limit_file_size(0);
    for name in names {
        fill(&mut caller, name, 1..=2);
        wait_until("a replica lags", ELECTION, || {
            let replicas = info(&mut caller, name)["cluster"]["replicas"].take();
            replicas[0]["current"] == true && replicas[1]["current"] == false
        });
        update(&mut caller, name, &json!({"num_replicas": 2}));
        assert_eq!(await_servers(&mut caller, name, 2), [0, 1]);
    }
}

#[test]
fn a_stream_that_was_made_without_a_server_goes_on_with_it_and_a_wiped_one_names_whom_it_awaits() {
    skip_on_peer("it trusts an empty store");
    let mut cluster = Cluster::start(&[1, 1, 1]);
    cluster.stop(2, libc::SIGINT);
    cluster.await_meta_leader();
    create(&mut cluster.caller(0), "S", &json!({}));
    fill(&mut cluster.caller(0), "S", 1..=2);
    cluster.kill(1);
    cluster.restart(2);
    fill(&mut cluster.caller(2), "S", 3..=4);
    assert_eq!(contents(&mut cluster.caller(2), "S"), texts(1..=4));

    cluster.wipe(2);
    cluster.restart(2);
    wait_until("health says whom it waits for", ELECTION, || {
        cluster[2].get("/healthz").body.contains("name what is lost to $JS.API.META.RECOVER")
    });
}

#[test]
fn a_rolling_update_adds_a_domain() {
    let mut cluster = Cluster::start(&[1, 1, 1]);
    create(&mut cluster.caller(0), "S", &json!({"storage": "memory"}));
    fill(&mut cluster.caller(0), "S", 1..=2);
    for server in 0..3 {
        cluster.await_current("S");
        cluster.settings(server).jetstream = Some("domain: hub".to_owned());
        cluster.stop(server, libc::SIGINT);
        cluster.restart(server);
        cluster.await_healthy();
        (0..3).for_each(|entry| assert_eq!(contents(&mut cluster.caller(entry), "S"), texts(1..=2)));
    }
}

#[test]
fn servers_that_are_alone_in_their_regions_found_one_cluster() {
    let mut cluster = Cluster::stopped(&[1, 1, 1]);
    let (regions, ports) = (["east", "west", "south"], [(); 3].map(|()| crate::support::free_port()));
    let gateways = Vec::from_iter(
        (0..3).map(|it| format!("{{ name: {}, url: \"nats://127.0.0.1:{}\" }}", regions[it], ports[it])),
    );
    for (server, region) in regions.into_iter().enumerate() {
        let settings = cluster.settings(server);
        (settings.cluster_name, settings.routes) = (region, vec![settings.routes[server].clone()]);
        settings.gateway = Some(format!(
            "name: {region}, listen: \"127.0.0.1:{}\", gateways: [{}]",
            ports[server],
            gateways.join(", ")
        ));
        cluster.restart(server);
    }
    cluster.await_healthy();
    create(&mut cluster.caller(0), "S", &json!({"num_replicas": 1}));
    fill(&mut cluster.caller(2), "S", 1..=1);
}

#[test]
fn a_member_without_its_cluster_block_says_why_it_serves_nothing() {
    skip_on_peer("it serves its replicas alone");
    let mut cluster = Cluster::start(&[1, 1, 1]);
    create(&mut cluster.caller(0), "S", &json!({}));
    cluster.await_current("S");
    cluster.stop(0, libc::SIGINT);
    cluster.settings(0).cluster = None;
    cluster.restart(0);
    cluster[0].await_stderr("no cluster block");
    let health = cluster[0].get("/healthz");
    assert!(health.status == 503 && health.body.contains("no cluster block"), "{}", health.body);
}

#[test]
fn messages_without_a_known_commit_are_dropped_with_a_warning() {
    skip_on_peer(ON_PEER);
    let (mut cluster, streams) = (Cluster::start(&[1, 1, 1]), ["STAYS", "SHRINKS"]);
    let mut caller = cluster.caller(2);
    for stream in streams {
        create(&mut caller, stream, &json!({}));
        cluster.make_leader(stream, 2);
        fill(&mut caller, stream, 1..=3);
        cluster.await_current(stream);
    }
    (0..2).for_each(|server| cluster.pause(server));
    streams.iter().for_each(|stream| _ = caller.send(stream, &[], "only at the leader"));
    caller.client.messages_to_fence();
    cluster.stop(2, libc::SIGINT);
    (0..2).for_each(|server| cluster.kill(server));
    (0..2).for_each(|server| cluster.restart(server));
    let mut caller = cluster.caller(0);
    streams.iter().for_each(|stream| fill(&mut caller, stream, 4..=5));
    update(&mut caller, "SHRINKS", &json!({"num_replicas": 2}));
    await_servers(&mut caller, "SHRINKS", 2);

    cluster.restart(2);
    for stream in streams {
        let is_warning = |line: &str| line.contains("a former leader's messages 4 to 4 ") && line.contains(stream);
        wait_until("the log names the message", ELECTION, || cluster[2].stderr().lines().any(is_warning));
    }
}
