//! Nodes that end, freeze or lose their stores.

use prost::Message as _;

use super::{Cluster, PEERS, WAYS, Way, assert_numbers, others};
use crate::cluster::nodes::Kind;
use crate::cluster::streaming::takeover;
use crate::streaming::stan::{channel_state, is_registered, sequences};
use crate::streaming::wire::CloseRequest;
use crate::support::cluster::Snapshot;
use crate::support::config::Config;
use crate::support::scripts::run_case_with;
use crate::support::{TIMEOUT, side_by_side, wait_until};

#[test]
fn clients_keep_their_durables_and_groups() {
    let cases = [
        ("node", Way::Routes, libc::SIGKILL),
        ("python", Way::Behind(Kind::Reference), libc::SIGKILL),
        ("c", Way::Routes, libc::SIGTERM),
        ("c", Way::Behind(Kind::Leat(2)), libc::SIGSTOP),
    ];
    side_by_side(cases, |(client, way, signal)| {
        let cluster = Cluster::start(way, &[]);
        let leader = cluster.leader();
        let urls = [leader, others(leader)[0]].map(|place| cluster.entry(place).url()).join(",");
        run_case_with(&mut takeover(client, &urls), |_| {
            cluster.node(leader).signal(signal);
            cluster.leader_among(&others(leader));
        });
    });
}

/// Each node leads in turn, with whatever it has got from the others.
#[test]
fn nodes_that_were_away_or_wiped_catch_up() {
    side_by_side(WAYS, |way| {
        let mut cluster = Cluster::start(way, &["-mc", "0"]);
        let channels = Vec::from_iter((0..20).map(|number| format!("orders.{number}")));
        for round in 1..=3 {
            let leader = cluster.leader();
            cluster.node_mut(leader).kill();
            let successor = cluster.leader_among(&others(leader));
            let mut client = cluster.connect(successor, &format!("c{round}"));
            channels.iter().for_each(|channel| client.publish_numbers(channel, [round]));
            client.publish(&format!("new.{round}"), vec![7; 900_000]);
            if round == 2 {
                cluster.node_mut(leader).restart_same_port();
            } else {
                cluster.add(leader, &PEERS);
            }
            channels.iter().for_each(|channel| cluster.await_channel(leader, channel, |it| it["last_seq"] == round));
            (1..=round).for_each(|new| cluster.await_channel(leader, &format!("new.{new}"), |it| it["msgs"] == 1));
            cluster.await_health();
        }
        (0..3).for_each(|place| cluster.node_mut(place).kill());
        (0..3).for_each(|place| cluster.node_mut(place).restart_same_port());
        let mut client = cluster.connect(cluster.leader(), "reader");
        channels.iter().for_each(|channel| assert_numbers(&mut client, channel, 3));
    });
}

#[test]
fn a_node_that_has_missed_a_creation_is_part_of_the_majority() {
    let mut cluster = Cluster::start(Way::Routes, &[]);
    let leader = cluster.leader();
    let away = others(leader)[0];
    cluster.connect(leader, "first").publish_numbers("before", [1]);
    cluster.await_channel(away, "before", |it| it["last_seq"] == 1);
    cluster.node_mut(away).kill();
    cluster.connect(leader, "second").publish_numbers("orders", 1..=2);
    cluster.nodes[leader] = None;
    cluster.node_mut(away).restart_same_port();
    cluster.await_health();
    assert_numbers(&mut cluster.connect(cluster.leader(), "reader"), "orders", 2);
}

/// Node `b` has two logs. With the one that is emptied, it has forgotten what it has confirmed.
#[test]
fn a_node_that_has_lost_a_log_waits_for_all_others() {
    let mut cluster = Cluster::start(Way::Routes, &["-dir", "store"]);
    let channels = Vec::from_iter((0..8).map(|number| format!("orders.{number}")));
    let mut client = cluster.connect(0, "first");
    channels.iter().for_each(|channel| client.publish_numbers(channel, [1]));
    channels.iter().for_each(|channel| cluster.await_channel(2, channel, |it| it["last_seq"] == 1));
    cluster.node_mut(2).kill();
    let mut client = cluster.connect(cluster.leader_among(&[0, 1]), "second");
    channels.iter().for_each(|channel| client.publish_numbers(channel, [2]));
    [0, 1].into_iter().for_each(|place| cluster.node_mut(place).kill());
    let log = cluster.node(1).dir().join("store/log-001");
    std::fs::remove_dir_all(&log).and_then(|()| std::fs::create_dir(&log)).expect("the log is emptied");
    [1, 2].into_iter().for_each(|place| cluster.node_mut(place).restart_same_port());
    cluster.leader_among(&[1, 2]);
    cluster.node(2).await_stderr("\" has no leader and stores nothing");
    cluster.node_mut(0).restart_same_port();
    cluster.await_health();
    let mut client = cluster.connect(cluster.leader(), "reader");
    channels.iter().for_each(|channel| assert_numbers(&mut client, channel, 2));
}

/// With node `c` gone, nothing is acknowledged unless `a` has it in the right log.
#[test]
fn a_node_with_added_cores_keeps_its_channels_and_takes_new_ones() {
    let mut cluster = Cluster::start(Way::Routes, &["-dir", "store"]);
    let [old, new] = ["old", "new"].map(|name| Vec::from_iter((0..6).map(|number| format!("{name}.{number}"))));
    let mut client = cluster.connect(0, "first");
    old.iter().for_each(|channel| client.publish_numbers(channel, [1]));
    cluster.node_mut(0).next_shards(3);
    cluster.node_mut(0).restart_same_port();
    cluster.node(0).await_stderr("The store has grown from 1 to 3 logs");
    cluster.await_health();
    cluster.node_mut(2).kill();
    let mut client = cluster.connect(cluster.leader_among(&[0, 1]), "second");
    old.iter().for_each(|channel| client.publish_numbers(channel, [2]));
    new.iter().for_each(|channel| client.publish_numbers(channel, [1, 2]));
    for channel in old.iter().chain(&new) {
        cluster.await_channel(0, channel, |it| it["last_seq"] == 2);
        assert_numbers(&mut client, channel, 2);
    }
}

/// The second time, a node knows its channels in another order.
#[test]
fn a_node_that_leads_again_deletes_only_what_is_idle() {
    let config = Config::new("streaming { store_limits { channels { \"tmp.>\": { max_inactivity: \"6s\" } } } }");
    let cluster = Cluster::start(Way::Routes, &["-c", config.path()]);
    let first = cluster.leader();
    let mut client = cluster.connect(first, "c");
    let channels = |prefix| (0..8).map(move |number| format!("{prefix}.{number}"));
    channels("tmp").chain(channels("keep")).for_each(|channel| client.publish_numbers(&channel, [1]));
    others(first).into_iter().for_each(|place| cluster.node(place).signal(libc::SIGSTOP));
    client.ask("_STAN.close.test-cluster", &CloseRequest { client_id: "c".into() }.encode_to_vec());
    cluster.node(first).await_stderr("server lost leadership");
    // It has the longer log, unless that entry was on its way to the other.
    cluster.node(others(first)[0]).signal(libc::SIGCONT);
    let leader = cluster.leader_among(&[first, others(first)[0]]);
    let count = || cluster.node(leader).get_json("/streaming/serverz")["channels"].as_u64();
    wait_until("the idle channels are deleted", TIMEOUT, || count() <= Some(8));
    let mut reader = cluster.connect(leader, "reader");
    channels("keep").for_each(|channel| assert_numbers(&mut reader, &channel, 1));
}

#[test]
fn a_leader_alone_acknowledges_nothing() {
    let mut cluster = Cluster::start(Way::Routes, &[]);
    let leader = cluster.leader();
    let mut client = cluster.connect(leader, "c");
    client.publish_numbers("orders", 1..=2);
    others(leader).into_iter().for_each(|place| cluster.node(place).signal(libc::SIGSTOP));
    client.publish_later("orders", "unacknowledged");
    cluster.node(leader).await_stderr("server lost leadership");
    cluster.node_mut(leader).kill();
    assert_eq!(client.acks_to_end().len(), 0);
}

/// Its answer to the ping would end the client's connection.
#[test]
fn a_leader_that_was_frozen_does_not_disown_a_later_client() {
    let cluster = Cluster::start(Way::Behind(Kind::Reference), &[]);
    let leader = cluster.leader();
    cluster.node(leader).signal(libc::SIGSTOP);
    let mut client = cluster.connect(cluster.leader_among(&others(leader)), "later");
    let mut observer = cluster.entry(0).client();
    observer.subscribe("_INBOX.*.r.*", "1");
    observer.expect_nothing();
    assert_eq!(client.ping(), "");
    cluster.node(leader).signal(libc::SIGCONT);
    wait_until("the former leader follows", TIMEOUT, || is_registered(cluster.node(leader), "later"));
    assert_eq!(client.ping_as(b"nobody".to_vec()), "client has been replaced or is no longer registered");
    // The former leader may confirm the first ping too, if it has read the client's registration before.
    let first_ping = observer.next_msg().subject;
    let refusal = std::iter::repeat_with(|| observer.next_msg())
        .find(|answer| answer.subject != first_ping || !answer.payload.is_empty());
    assert!(refusal.is_some_and(|it| it.subject != first_ping && !it.payload.is_empty()));
    observer.expect_nothing();
}

#[test]
fn the_nodes_go_on_after_a_restart_of_the_server_between_them() {
    let mut cluster = Cluster::start(Way::Behind(Kind::Reference), &[]);
    let mut client = cluster.connect(0, "c");
    client.publish_numbers("orders", 1..=2);
    let request = client.wants("orders");
    let subscription = client.subscribe(&request);
    assert_eq!(sequences(&client.take_messages(&subscription, 2)), [1, 2]);
    let outer = cluster.outer.as_mut().expect("the nodes are behind it");
    outer.kill();
    let leads = |place| cluster.node(place).get_json("/streaming/serverz")["role"] == "Leader";
    wait_until("the leader resigns", TIMEOUT, || !(0..3).any(leads));
    cluster.outer.iter_mut().for_each(|outer| outer.restart_same_port());
    client.reconnect(cluster.entry(0));
    cluster.leader();
    client.publish_numbers("orders", [3]);
    wait_until("the subscription goes on", TIMEOUT, || client.next(&subscription).sequence == 3);
}

#[test]
fn a_leader_in_lame_duck_mode_hands_over() {
    let cluster = Cluster::start(Way::Routes, &[]);
    let leader = cluster.leader();
    let mut client = cluster.connect(others(leader)[0], "c");
    client.publish_numbers("orders", [1]);
    // With a client, the mode lasts.
    let _lingering = cluster.node(leader).client();
    cluster.node(leader).signal(libc::SIGUSR2);
    cluster.node(leader).await_stderr("server lost leadership");
    cluster.leader_among(&others(leader));
    client.publish_numbers("orders", [2]);
    assert_numbers(&mut client, "orders", 2);
}

#[test]
fn an_idle_channel_is_deleted_also_on_a_node_that_was_away() {
    let mut cluster = Cluster::start(Way::Routes, &["-mi", "1s"]);
    let leader = cluster.leader();
    let (away, mut client) = (others(leader)[0], cluster.connect(leader, "c"));
    let request = client.wants("orders");
    let subscription = client.subscribe(&request);
    client.publish_numbers("orders", 1..=3);
    cluster.await_channel(away, "orders", |it| it["last_seq"] == 3);
    cluster.node_mut(away).kill();
    assert_eq!(client.unsubscribe(&subscription), "");
    wait_until("the channel is deleted", TIMEOUT, || channel_state(cluster.node(leader), "orders").is_none());
    let request = client.wants("orders");
    let subscription = client.subscribe(&request);
    client.publish_numbers("orders", [1]);
    assert_eq!(client.next(&subscription).sequence, 1);
    cluster.node_mut(away).restart_same_port();
    cluster.await_channel(away, "orders", |it| it["last_seq"] == 1);
    assert_eq!(cluster.node(away).get_json("/streaming/serverz")["total_msgs"], 1);
}

/// The second log of the leader cannot note that it is to have replicas, and so writes nothing.
#[test]
fn a_leader_with_a_log_that_does_not_write_steps_down() {
    let mut cluster = Cluster::empty(Way::Routes, &["-dir", "store"]);
    cluster.add(1, &["--cluster_bootstrap"]);
    cluster.leader();
    [0, 2].into_iter().for_each(|place| cluster.add(place, &[]));
    cluster.await_health();
    std::fs::create_dir(cluster.node(1).dir().join("store/log-001/store.json.new")).expect("the name is free");
    let channels = Vec::from_iter((0..8).map(|number| format!("orders.{number}")));
    let mut client = cluster.connect(1, "first");
    channels.iter().for_each(|channel| drop(client.publish_later(channel, "m1")));
    let mut client = cluster.connect(cluster.leader_among(&[0, 2]), "second");
    for channel in &channels {
        wait_until("the channel takes messages", TIMEOUT, || client.try_publish(channel, "m2").is_empty());
    }
}

#[test]
fn a_node_with_another_history_sets_it_aside() {
    let mut cluster = Cluster::start(Way::Routes, &["-dir", "store"]);
    let store = |cluster: &Cluster, place| cluster.node(place).dir().join("store");
    cluster.connect(0, "first").publish_numbers("orders", 1..=2);
    cluster.await_health();
    (0..3).for_each(|place| cluster.node(place).await_stderr("Cluster version is now"));
    (0..3).for_each(|place| cluster.node_mut(place).kill());
    let snapshots = [0, 1].map(|place| Snapshot::of(&store(&cluster, place)));
    (0..3).for_each(|place| cluster.node_mut(place).restart_same_port());
    let mut client = cluster.connect(cluster.leader(), "second");
    ["orders", "later"].into_iter().for_each(|channel| client.publish(channel, "given up"));
    cluster.await_channel(2, "orders", |it| it["last_seq"] == 3);
    cluster.await_health();
    (0..3).for_each(|place| cluster.node_mut(place).kill());
    for (place, snapshot) in snapshots.iter().enumerate() {
        snapshot.restore(&store(&cluster, place));
        cluster.node_mut(place).restart_same_port();
    }
    let leader = cluster.leader_among(&[0, 1]);
    cluster.connect(leader, "third").publish_numbers("orders", 3..=5);

    cluster.node_mut(2).restart_same_port();
    cluster.node(2).await_stderr("channel \"orders\" has gone on with another history");
    cluster.await_channel(2, "orders", |it| it["last_seq"] == 5);
    cluster.await_health();
    cluster.node_mut(leader).kill();
    let successor = cluster.leader_among(&others(leader));
    assert_numbers(&mut cluster.connect(successor, "reader"), "orders", 5);
    assert!(cluster.node(2).get("/healthz").body.contains("set aside"));
}
