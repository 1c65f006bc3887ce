//! How a cluster begins, and how its nodes change.

use std::fs;

use prost::Message as _;
use tempfile::TempDir;

use super::{Cluster, NAMES, PEERS, WAYS, Way, assert_numbers};
use crate::cluster::nodes::Kind;
use crate::cluster::streaming::assert_refused;
use crate::operation::metrics::Metrics;
use crate::streaming::stan::{Stan, channel_state, command, sequences};
use crate::streaming::wire::{PubMsg, SubscriptionRequest};
use crate::support::config::Config;
use crate::support::{TIMEOUT, side_by_side, wait_until};

const BOOTSTRAP: [&str; 1] = ["--cluster_bootstrap"];

/// The answer to a request to add or remove a node.
fn ask(cluster: &Cluster, place: usize, action: &str, node: &str) -> String {
    let mut client = cluster.entry(place).requester();
    client.subscribe("_INBOX.admin", "1");
    client.send(command(&format!("_STAN.raft.test-cluster.node.{action}"), Some("_INBOX.admin"), node.as_bytes()));
    client.next_msg().text().to_owned()
}

#[test]
fn a_cluster_grows_from_one_node_and_shrinks_to_another() {
    side_by_side(WAYS, |way| {
        let mut cluster = Cluster::empty(way, &["--cluster_allow_add_remove_node"]);
        cluster.add(0, &BOOTSTRAP);
        cluster.connect(0, "first").publish_numbers("orders", 1..=3);
        for place in [1, 2] {
            cluster.add(place, &[]);
            cluster.await_channel(place, "orders", |it| it["last_seq"] == 3);
        }
        assert_eq!(ask(&cluster, 2, "remove", "x"), "-ERR removing node \"x\": it is no node of the cluster");
        assert_eq!(ask(&cluster, 2, "add", "never-runs"), "+OK");
        for place in [0, 1] {
            assert_eq!(ask(&cluster, 2, "remove", NAMES[place]), "+OK");
            cluster.nodes[place] = None;
            cluster.leader();
        }
        assert!(ask(&cluster, 2, "remove", "c").ends_with("no majority of the other nodes is running"));
        let mut client = cluster.connect(2, "second");
        client.publish_numbers("orders", [4]);
        assert_numbers(&mut client, "orders", 4);
        cluster.add(0, &BOOTSTRAP);
        assert_eq!(ask(&cluster, 2, "add", "a\n"), "+OK");
        cluster.await_channel(0, "orders", |it| it["last_seq"] == 4);
    });
}

#[test]
fn peers_wait_for_each_other() {
    let mut cluster = Cluster::empty(Way::Routes, &[]);
    [2, 0].into_iter().for_each(|place| cluster.add(place, &PEERS));
    cluster.node(0).await_stderr("Waiting for the nodes [\"b\"]");
    assert_eq!(cluster.node(0).get_json("/streaming/serverz")["role"], "Follower");
    cluster.add(1, &[]);
    cluster.connect(1, "c").publish_numbers("orders", [1]);
}

#[test]
fn a_second_server_with_a_node_id_takes_no_part() {
    let cluster = Cluster::start(Way::Behind(Kind::Reference), &[]);
    let twin = cluster.server(3).args(&["--clustered", "--cluster_node_id", NAMES[cluster.leader()]]).start();
    twin.await_stderr("another server has the node id");
    assert_ne!(twin.get("/healthz").status, 200);
    cluster.connect(0, "c").publish_numbers("orders", [1]);
    assert_eq!(twin.get_json("/streaming/serverz")["channels"], 0);
}

#[test]
fn a_later_cluster_gives_way() {
    let mut cluster = Cluster::empty(Way::Behind(Kind::Reference), &[]);
    for place in [0, 1] {
        cluster.add(place, &BOOTSTRAP);
        cluster.connect(place, "c").publish_numbers(NAMES[place], [1]);
        if place == 0 {
            cluster.node_mut(0).kill();
        }
    }
    cluster.node_mut(0).restart_same_port();
    cluster.node(1).await_stderr("is of a larger or earlier cluster with the same id");
    cluster.leader_among(&[0]);
    assert_ne!(cluster.node(1).get("/healthz").status, 200);
    assert_numbers(&mut cluster.connect(0, "reader"), "a", 1);
}

#[test]
fn a_node_of_an_earlier_cluster_stops_nothing() {
    let mut cluster = Cluster::start(Way::Behind(Kind::Reference), &[]);
    let mut earlier = cluster.nodes[0].take().expect("it was started");
    earlier.kill();
    cluster.nodes.fill_with(|| None);
    (0..3).for_each(|place| cluster.add(place, &PEERS));
    let mut client = cluster.connect(cluster.leader(), "c");
    earlier.restart_same_port();
    (0..3).for_each(|place| cluster.node(place).await_stderr("is of another cluster with the same id, and is ignored"));
    client.publish_numbers("orders", [1]);
}

/// The acknowledgement is a line feed, a blank and the guid.
#[test]
fn an_answer_of_the_service_removes_no_node() {
    let cluster = Cluster::start(Way::Behind(Kind::Reference), &["--cluster_allow_add_remove_node"]);
    let mut client = cluster.connect(0, "c");
    let message = PubMsg { guid: format!("{:32}", "a"), ..client.message("orders", "m1") };
    let reply = Some("_STAN.raft.test-cluster.node.remove");
    client.raw().send(command("_STAN.pub.test-cluster.orders", reply, &message.encode_to_vec()));
    client.publish_numbers("orders", [2]);
    assert_eq!(ask(&cluster, 0, "remove", "b"), "+OK");
    (0..3).for_each(|place| assert!(!cluster.node(place).stderr().contains("Removed node \"a\"")));
}

/// A log is emptied for one start with more cores, in which subscribers create its channels again, some in new logs.
#[test]
fn of_twin_channels_the_one_with_messages_begins_a_cluster() {
    let (mut cluster, folder) = (Cluster::empty(Way::Routes, &[]), TempDir::new().expect("a directory"));
    let [store, log, away] = ["store", "store/log-001", "away"].map(|name| folder.path().join(name));
    let dir = ["-dir", store.to_str().expect("temporary paths are text")];
    let channels = Vec::from_iter((0..8).map(|number| format!("orders.{number}")));
    let with_single = |shards, work: &dyn Fn(&mut Stan, &str)| {
        let single = cluster.server(1).shards(shards).arg("--streaming").args(&dir).start();
        let mut client = Stan::connect(&single, &format!("c{shards}"));
        channels.iter().for_each(|channel| work(&mut client, channel));
    };
    with_single(2, &|client, channel| client.publish_numbers(channel, 1..=3));
    fs::rename(&log, &away).and_then(|()| fs::create_dir(&log)).expect("the log is emptied");
    with_single(6, &|client, channel| {
        let request = client.wants(channel);
        client.subscribe(&request);
    });
    fs::remove_dir_all(&log).and_then(|()| fs::rename(&away, &log)).expect("the log is put back");
    for next in [4, 5] {
        cluster.nodes[1] = None;
        cluster.add(1, &[dir[0], dir[1], BOOTSTRAP[0]]);
        cluster.node(1).await_stderr("is kept and not served");
        let mut client = cluster.connect(1, &format!("n{next}"));
        for channel in &channels {
            client.publish_numbers(channel, [next]);
            assert_numbers(&mut client, channel, next);
        }
    }
}

#[test]
fn the_tier_of_a_channel_is_copied_to_its_cluster_and_expires_there_after_a_deletion_that_no_node_has_watched() {
    let [store, archive] = [(); 2].map(|()| TempDir::new().expect("a directory"));
    let tiered = format!(
        "leat {{ tiering {{ url: {:?}, interval: 100ms, retention: 100ms }}, policies: [{{ channel: orders, local_bytes: 1 }}] }}",
        archive.path()
    );
    let config = Config::new(&tiered);
    let mut cluster = Cluster::empty(Way::Routes, &["-c", config.path()]);
    let dir = ["-dir", store.path().to_str().expect("temporary paths are text")];
    let sources = || Vec::from_iter(fs::read_dir(&archive).unwrap().map(|entry| entry.unwrap().path()));
    let mut single = cluster.server(1).arg("--streaming").args(&dir).start();
    Stan::connect(&single, "c").publish_numbers("orders", 1..=3);
    wait_until("it has an object", TIMEOUT, || Metrics::of(&single, "").sum("leat_tiering_archived_bytes", "") > 0);
    single.kill();
    let former = sources().remove(0);

    cluster.add(1, &[dir[0], dir[1], BOOTSTRAP[0]]);
    cluster.node(1).await_stderr("has its objects in");
    fs::remove_dir_all(former).unwrap();
    [0, 2].into_iter().for_each(|place| cluster.add(place, &[]));
    [0, 2].into_iter().for_each(|place| cluster.await_channel(place, "orders", |it| it["last_seq"] == 3));
    cluster.await_health();
    cluster.node_mut(1).kill();
    cluster.leader_among(&[0, 2]);
    assert_numbers(&mut cluster.connect(0, "d"), "orders", 3);

    let restart_with = |cluster: &mut Cluster, text: &str| {
        (0..3).for_each(|place| cluster.node_mut(place).kill());
        config.rewrite(text);
        (0..3).for_each(|place| cluster.node_mut(place).restart_same_port());
        cluster.leader()
    };
    let leader = restart_with(&mut cluster, "streaming { store_limits { max_inactivity: 100ms } }");
    cluster.node(leader).await_stderr("\"orders\" has been deleted");
    wait_until("it is gone", TIMEOUT, || (0..3).all(|place| channel_state(cluster.node(place), "orders").is_none()));
    let folder = fs::read_dir(sources().remove(0)).unwrap().next().unwrap().unwrap().path();
    restart_with(&mut cluster, &tiered);
    wait_until("it has expired", TIMEOUT, || !folder.join("anchor").exists());
}

#[test]
fn the_channels_of_a_single_server_begin_a_cluster() {
    let (mut cluster, store) = (Cluster::empty(Way::Routes, &[]), TempDir::new().expect("a directory"));
    let dir = ["-dir", store.path().to_str().expect("temporary paths are text")];
    let channels = ["orders.0", "orders.1", "orders.2", "orders.3"];
    let durable =
        |client: &mut Stan, channel| SubscriptionRequest { durable_name: "d".into(), ..client.wants(channel) };
    let mut single = cluster.server(1).arg("--streaming").args(&dir).start();
    let mut client = Stan::connect(&single, "c");
    for channel in channels {
        client.publish_numbers(channel, 1..=3);
        let request = durable(&mut client, channel);
        let subscription = client.subscribe(&request);
        client.take_messages(&subscription, 3);
        client.ack(&subscription, 1);
        client.expect_nothing(&subscription);
    }
    single.signal(libc::SIGTERM);
    single.wait_exit(TIMEOUT).expect("it ends");
    assert_refused(cluster.server(1).args(&dir).arg("--clustered").args(&PEERS), "with --cluster_bootstrap");
    cluster.add(1, &[dir[0], dir[1], BOOTSTRAP[0]]);
    for place in [0, 2] {
        cluster.add(place, &[]);
    }
    let mut client = cluster.connect(0, "c");
    for channel in channels {
        client.publish_numbers(channel, [4]);
        [0, 2].into_iter().for_each(|place| cluster.await_channel(place, channel, |it| it["last_seq"] == 4));
    }
    cluster.await_health();
    cluster.nodes[1] = None;
    cluster.leader();
    for channel in channels {
        let request = durable(&mut client, channel);
        let subscription = client.subscribe(&request);
        assert_eq!(sequences(&client.take_messages(&subscription, 3)), [2, 3, 4]);
    }
    assert_refused(cluster.server(1).args(&dir).arg("--streaming"), "start it with --clustered");
}

#[test]
fn a_node_has_its_store_for_itself() {
    let cluster = Cluster::empty(Way::Routes, &["--clustered"]);
    assert_refused(cluster.server(0).arg("-js"), "a node of a cluster cannot have JetStream");
    assert_refused(cluster.server(0).args(&["--ft_group", "g"]), "cannot be in an ft_group");
}
