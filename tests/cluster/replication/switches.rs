//! A reload switches the JetStream of one server off and on. For the others it has stopped and started, but its clients and
//! its connections to them stay.

use serde_json::{Value, json};

use super::superclusters::Layout;
use super::{assert_each_replica_has, contents, create, extension, fill, info, servers_of, texts};
use crate::cluster::network::{Flow, Network};
use crate::cluster::nodes::Kind;
use crate::cluster::sites::{self, Site};
use crate::support::cluster::{Cluster, ELECTION};
use crate::support::js_api::JsApi;
use crate::support::{skip_on_peer, wait_until};

/// To these keys of the block `jetstream`, or off.
fn switch(cluster: &mut Cluster, number: usize, keys: Option<&str>) {
    cluster.settings(number).jetstream = keys.map(str::to_owned);
    let said = cluster.reload(number);
    assert!(said.contains("Reloaded: JetStream\n"), "{said}");
}

fn route_ids(cluster: &Cluster, number: usize) -> Vec<Value> {
    let routes = cluster[number].get_json("/routez")["routes"].take();
    routes.as_array().into_iter().flatten().map(|route| route["rid"].clone()).collect()
}

#[test]
fn a_leader_hands_over_and_catches_up() {
    skip_on_peer("it deletes its replica of the meta group");
    let mut cluster = Cluster::start(&[2, 1, 2]);
    create(&mut cluster.caller(0), "S", &json!({}));
    for (number, first) in [(0, 1), (1, 5)] {
        cluster.make_leader("S", number);
        let (mut caller, routes) = (cluster.caller(number), route_ids(&cluster, number));
        fill(&mut caller, "S", first..=first + 1);
        switch(&mut cluster, number, None);
        let ack = caller.attempt("S", &[], &(first + 2).to_string(), ELECTION).expect("another server leads by now");
        assert_eq!(ack["seq"], first + 2);
        create(&mut caller, &format!("T{number}"), &json!({"num_replicas": 2}));
        assert_eq!(cluster[number].get("/healthz").status, 200);
        switch(&mut cluster, number, Some(""));
        fill(&mut caller, "S", first + 3..=first + 3);
        cluster.await_healthy();
        assert!(routes.iter().all(|id| route_ids(&cluster, number).contains(id)));
    }
    assert_each_replica_has(&cluster, "S", &texts(1..=8));
}

/// `number` starts without JetStream, joins that of `n0`, and keeps a stream in `site` while it is off once more.
fn join_later(mut cluster: Cluster, number: usize, site: &str) {
    skip_on_peer("it deletes its replica of the meta group");
    let keys = cluster.settings(number).jetstream.take();
    cluster.settings(number).top += "\nserver_tags: [late]";
    (0..=number).for_each(|number| cluster.restart(number));
    create(&mut cluster.caller(0), "OLD", &json!({"num_replicas": 1}));
    for seq in 1..=2 {
        switch(&mut cluster, number, keys.as_deref());
        cluster.await_healthy();
        let mut caller = cluster.caller(number);
        create(&mut caller, "NEW", &json!({"num_replicas": 1, "placement": {"cluster": site, "tags": ["late"]}}));
        assert_eq!(servers_of(&info(&mut cluster.caller(0), "NEW")), [number]);
        ["OLD", "NEW"].iter().for_each(|stream| fill(&mut caller, stream, seq..=seq));
        assert_eq!(contents(&mut caller, "NEW"), texts(1..=seq));
        switch(&mut cluster, number, None);
    }
}

#[test]
fn a_server_that_began_without_joins_its_cluster() {
    join_later(Cluster::stopped(&[1, 1, 2]), 2, "C");
}

#[test]
fn a_server_that_began_without_joins_over_a_gateway() {
    join_later(Layout::new(&[("A", &[1, 1]), ("B", &[2])]).cluster, 2, "B");
}

#[test]
fn a_leafnode_that_began_without_extends_its_hub() {
    join_later(extension::layout(&[1]), 3, "n3");
}

#[test]
fn another_domain_stays_apart() {
    skip_on_peer("a reload cannot give it a domain");
    let mut cluster = Cluster::stopped(&[1, 2]);
    cluster.settings(1).jetstream = None;
    (0..2).for_each(|number| cluster.restart(number));
    let mut callers = [0, 1].map(|number| cluster.caller(number));
    create(&mut callers[1], "THERE", &json!({"num_replicas": 1}));
    switch(&mut cluster, 1, Some("domain: own"));
    create(&mut callers[1], "HERE", &json!({"num_replicas": 1}));
    let mut names = |number: usize| callers[number].expect("STREAM.NAMES", &Value::Null)["streams"].take();
    assert_eq!([0, 1].map(&mut names), [json!(["THERE"]), json!(["HERE"])]);
    switch(&mut cluster, 1, None);
    wait_until("its clients reach the other server", ELECTION, || names(1) == json!(["THERE"]));
}

#[test]
fn regions_that_are_switched_on_together_found_one_jetstream() {
    let (mut layout, network) = (Layout::new(&[("A", &[1, 1]), ("B", &[1, 1])]), Network::new());
    layout.connect("", |number, port| network.proxy(number / 2, port));
    let mut cluster = layout.cluster;
    (0..4).for_each(|number| cluster.settings(number).jetstream = None);
    (0..4).for_each(|number| cluster.restart(number));
    (0..4).for_each(|number| cluster[number].await_stderr("Outbound gateway connection to"));
    network.set([Flow::Cut; 2]);
    (0..4).for_each(|number| switch(&mut cluster, number, Some("")));
    let refusal = cluster.caller(0).attempt("$JS.API.INFO", &[], "", ELECTION).expect("a server answers");
    assert_eq!(refusal["error"]["err_code"], 10008);
    network.set([Flow::Free; 2]);
    cluster.await_healthy();
    assert_eq!(cluster[0].get_json("/jsz")["meta_cluster"]["cluster_size"], 4);
}

#[test]
fn a_region_that_is_switched_off_is_served_by_another() {
    let mut cluster = Layout::new(&[("A", &[1, 1]), ("B", &[1, 1, 1])]).start();
    create(&mut cluster.caller(2), "S", &json!({}));
    (0..2).for_each(|number| switch(&mut cluster, number, None));
    (0..2).for_each(|number| assert_eq!(info(&mut cluster.caller(number), "S")["cluster"]["name"], "B"));
}

#[test]
fn a_new_edge_waits_for_a_hub_that_is_switched_off() {
    skip_on_peer("it deletes its replica of the meta group");
    let mut cluster = extension::layout(&[1]);
    (0..3).for_each(|number| cluster.restart(number));
    create(&mut cluster.caller(0), "S", &json!({}));
    (0..3).for_each(|number| switch(&mut cluster, number, None));
    cluster.restart(3);
    wait_until("it is connected", ELECTION, || cluster[3].get_json("/leafz")["leafnodes"] == 2);
    let refusal = cluster.caller(3).attempt("$JS.API.STREAM.CREATE.S", &[], r#"{"name": "S"}"#, ELECTION);
    assert_eq!(refusal.expect("it answers")["error"]["err_code"], 10008);
    (0..3).for_each(|number| switch(&mut cluster, number, Some("")));
    cluster.await_healthy();
    assert_eq!(servers_of(&info(&mut cluster.caller(3), "S")), [0, 1, 2]);
}

#[test]
fn routes_to_nats_server_stay() {
    skip_on_peer("one server with JetStream is no cluster there");
    let off = sites::cluster("", &[]) + "server_name: leat\n";
    let leat = Site::start(Kind::Leat(2), &off);
    let other = Site::start(Kind::Reference, &sites::cluster("", &[leat.route]));
    let ids = || leat.await_routes(4).iter().map(|route| route["rid"].as_u64()).max();
    let before = ids();
    leat.reload(&(off.clone() + "jetstream { store_dir: data, standalone: true }"));
    JsApi::new(leat.server.requester()).create_stream("S", &json!({}));
    leat.talks_to(&other);
    JsApi::new(other.server.requester()).create_stream("T", &json!({}));
    leat.reload(&off);
    leat.talks_to(&other);
    assert_eq!(ids(), before);
}
