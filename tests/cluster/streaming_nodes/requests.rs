//! What clients and operators see of a cluster that works.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::json;

use super::{Cluster, NAMES, WAYS, Way, assert_numbers, others};
use crate::streaming::stan::{Stan, await_pending, is_registered};
use crate::streaming::wire::SubscriptionRequest;
use crate::support::{TIMEOUT, side_by_side, wait_until};

#[test]
fn all_nodes_show_what_the_leader_has() {
    let cluster = Cluster::start(Way::Routes, &[]);
    let leader = cluster.leader();
    let mut client = cluster.connect(others(leader)[0], "c");
    client.publish_numbers("orders", 1..=3);
    let request = SubscriptionRequest { durable_name: "d".into(), ..client.wants("orders") };
    let subscription = client.subscribe(&request);
    client.take_messages(&subscription, 3);
    client.ack(&subscription, 2);
    for (place, name) in NAMES.iter().enumerate().take(3) {
        let node = cluster.node(place);
        await_pending(node, &subscription, 2);
        let (state, role) = (node.get_json("/streaming/serverz"), if place == leader { "Leader" } else { "Follower" });
        let shown = ["state", "role", "node_id", "clients", "subscriptions", "total_msgs"].map(|key| &state[key]);
        assert_eq!(json!(shown), json!(["CLUSTERED", role, name, 1, 1, 3]));
        assert_eq!(node.get_json("/streaming/storez")["type"], "RAFT_FILE");
    }
    assert_eq!(client.close(), "");
    for place in 0..3 {
        wait_until("the client is gone", TIMEOUT, || !is_registered(cluster.node(place), "c"));
        cluster.await_channel(place, "orders", |it| it["subscriptions"][0]["is_offline"] == true);
    }
}

/// They wait for the channels, and keep their order.
#[test]
fn publishers_race_to_create_channels() {
    side_by_side(WAYS, |way| {
        let cluster = Cluster::start(way, &["-mc", "12"]);
        let mut clients = [0, 1, 2].map(|place| cluster.connect(place, NAMES[place]));
        for number in 1..=50 {
            for (client, name) in clients.iter_mut().zip(NAMES) {
                (0..3).for_each(|own| _ = client.publish_later(&format!("{name}.{own}"), format!("m{number}")));
                (0..3).for_each(|shared| _ = client.publish_later(&format!("shared.{shared}"), "x"));
            }
        }
        for (client, name) in clients.iter_mut().zip(NAMES) {
            let errors = BTreeSet::from_iter((0..300).map(|_| client.next_ack().error));
            assert_eq!(errors, BTreeSet::from([String::new()]));
            (0..3).for_each(|own| assert_numbers(client, &format!("{name}.{own}"), 50));
        }
        (0..3).for_each(|place| cluster.await_channel(place, "shared.2", |it| it["last_seq"] == 150));
        assert_eq!(clients[0].try_publish("more", "x"), "too many channels");
        assert!(clients[0].try_publish("Shared.1", "x").contains("different cases not allowed"));
        assert_eq!(clients[0].try_publish("a/b", "x"), "stan: invalid publish request");
    });
}

#[test]
fn a_client_cannot_speak_as_a_node() {
    let cluster = Cluster::start(Way::Routes, &[]);
    let leader = cluster.leader();
    let founding = json!({"time": 0, "id": 1, "nodes": ["x"]});
    let hello = json!({"name": "x", "boot": 1, "uptime_ns": 1, "era": 1, "members": 9, "has_leader": true, "standing": {"Member": {"founding": founding, "boots": []}}});
    let mut clients: [Stan; 2] = [leader, others(leader)[0]].map(|place| cluster.connect(place, NAMES[place]));
    for client in &mut clients {
        client.raw().publish("_STAN.raft.test-cluster.nodes", [&[0xff], hello.to_string().as_bytes()].concat());
        client.publish("orders", "x");
    }
    (0..3).for_each(|place| assert!(!cluster.node(place).stderr().contains("takes no part")));
}

#[test]
fn more_channels_than_are_created_at_a_time_wait_for_their_turn() {
    let cluster = Cluster::start(Way::Routes, &["-mc", "0"]);
    let leader = cluster.leader();
    let mut client = cluster.connect(leader, "c");
    // On a slow machine the last ones are refused, and are repeated.
    let mut left = Vec::from_iter((0..80).map(|number| format!("orders.{number}")));
    wait_until("all are acknowledged", 4 * TIMEOUT, || {
        let sent = BTreeMap::from_iter(left.drain(..).map(|channel| (client.publish_later(&channel, "x"), channel)));
        let acks = Vec::from_iter(sent.iter().map(|_| client.next_ack()));
        left.extend(acks.iter().filter(|ack| !ack.error.is_empty()).map(|ack| sent[&ack.guid].clone()));
        left.is_empty()
    });
    let state = cluster.node(leader).get_json("/streaming/serverz");
    assert_eq!([&state["channels"], &state["total_msgs"]], [80, 80]);
}
