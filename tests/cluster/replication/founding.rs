//! Servers become one JetStream in any order of starting, never several, and bring their streams along.

use std::time::Instant;

use serde_json::{Value, json};

use super::{MOMENT, assert_each_replica_has, config, consume, contents, create, create_consumer, fill, info, texts};
use crate::cluster::nodes::Kind::Leat;
use crate::cluster::nodes::reference;
use crate::cluster::sites::{Site, cluster, tls};
use crate::support::cluster::{Cluster, ELECTION};
use crate::support::js_api::error_of;
use crate::support::tls::Authority;
use crate::support::{free_port, skip_on_peer, wait_until};

fn assert_serves_nothing(cluster: &Cluster, server: usize) {
    let body = config("ALONE", &json!({"num_replicas": 1})).to_string();
    let answer = cluster.caller(server).attempt("$JS.API.STREAM.CREATE.ALONE", &[], &body, MOMENT);
    assert!(answer.as_ref().is_none_or(|answer| error_of(answer) == 10008), "{answer:?}");
    let status = |query: &str| cluster[server].get(&format!("/healthz{query}")).status;
    assert_eq!(["", "?js-enabled-only=true", "?js-server-only=true"].map(status), [503, 200, 200]);
}

/// With the settings of the Helm chart, whose pods start in any order.
#[test]
fn servers_that_start_apart_wait_for_each_other() {
    let mut cluster = Cluster::stopped(&[1, 3, 2]);
    for server in [2, 0, 1] {
        cluster.up().into_iter().for_each(|waiting| assert_serves_nothing(&cluster, waiting));
        let settings = cluster.settings(server);
        settings.top = "lame_duck_grace_period: 10s, lame_duck_duration: 30s".to_owned();
        settings.jetstream = Some("max_file_store: 10Gi, max_memory_store: 0".to_owned());
        settings.cluster = Some("no_advertise: true".to_owned());
        cluster.restart(server);
    }
    cluster.await_healthy();
    create(&mut cluster.caller(0), "S", &json!({}));
    let takes_lock = |&server: &usize| {
        error_of(&cluster.caller(server).insist("S.lock", &["Nats-Expected-Last-Subject-Sequence: 0"], "mine")) == 0
    };
    assert_eq!((0..3).filter(takes_lock).count(), 1);
    assert_each_replica_has(&cluster, "S", &["mine".to_owned()]);
}

#[test]
fn five_servers_do_without_two() {
    let mut cluster = Cluster::start(&[1, 2, 1, 1, 2]);
    create(&mut cluster.caller(4), "S", &json!({"num_replicas": 5}));
    for round in 0..2 {
        let leader = cluster.await_current("S");
        fill(&mut cluster.caller(leader), "S", 3 * round + 1..=3 * round + 3);
        cluster.kill(leader);
    }
    let mut caller = cluster.caller(cluster.up()[0]);
    fill(&mut caller, "S", 7..=9);
    assert_eq!(contents(&mut caller, "S"), texts(1..=9));
}

#[test]
fn links_take_the_tls_and_the_password_of_routes() {
    let authority = Authority::new();
    let cluster = Cluster::start_with(&[2, 2, 1], |_, settings| {
        settings.cluster = Some(tls(&authority, "server", "") + "authorization { user: u, password: p, timeout: 10 }");
        settings.routes.iter_mut().for_each(|url| *url = url.replace("//", "//u:p@"));
    });
    create(&mut cluster.caller(0), "S", &json!({}));
    fill(&mut cluster.caller(1), "S", 1..=5);
    assert_each_replica_has(&cluster, "S", &texts(1..=5));
}

#[test]
fn a_server_brings_the_streams_of_its_store_along() {
    skip_on_peer("it deletes streams that its cluster does not know");
    let mut cluster = Cluster::stopped(&[2, 1, 1]);
    cluster.settings(0).cluster = None;
    cluster.restart(0);
    let mut caller = cluster.caller(0);
    create(&mut caller, "OLD", &json!({"num_replicas": 1}));
    create_consumer(&mut caller, "OLD", "c");
    fill(&mut caller, "OLD", 1..=3);
    assert_eq!(consume(&mut caller, "OLD", "c"), "1");

    cluster.settings(0).cluster = Some(String::new());
    for life in 0..2 {
        (0..3).for_each(|server| cluster.restart(server));
        cluster.await_healthy();
        assert_eq!(cluster.await_leader("OLD"), 0);
        let mut caller = cluster.caller(1 + life as usize);
        fill(&mut caller, "OLD", 4 + life..=4 + life);
        assert_eq!(contents(&mut caller, "OLD"), texts(1..=4 + life));
        assert_eq!(caller.expect("CONSUMER.INFO.OLD.c", &Value::Null)["ack_floor"]["stream_seq"], 1);
        assert_eq!(caller.expect("STREAM.NAMES", &Value::Null)["streams"], json!(["OLD"]));
    }
}

/// Applications create their streams whenever they connect.
#[test]
fn a_stream_that_is_brought_along_is_not_created_anew() {
    skip_on_peer("it deletes streams that its cluster does not know");
    let mut cluster = Cluster::stopped(&[2, 1, 1]);
    cluster.settings(0).cluster = None;
    cluster.restart(0);
    let names: Vec<_> = (0..50).map(|number| format!("S{number}")).collect();
    let (single, mut caller) = (json!({"num_replicas": 1}), cluster.caller(0));
    for name in &names {
        create(&mut caller, name, &single);
        fill(&mut caller, name, 1..=1);
    }
    cluster.settings(0).cluster = Some(String::new());
    cluster.kill(0);
    [1, 2].into_iter().for_each(|server| cluster.restart(server));
    let mut caller = cluster.caller(1);
    cluster.restart(0);
    let deadline = Instant::now() + ELECTION;
    for name in names.iter().cycle() {
        caller.send(&format!("$JS.API.STREAM.CREATE.{name}"), &[], &config(name, &single).to_string());
        // The status for a request that nobody takes sets the pace: refusals come late.
        let end = caller.send("nobody", &[], "");
        let answers = std::iter::from_fn(|| caller.client.next_msg_within(MOMENT)).take_while(|it| it.subject != end);
        let mut answers = answers.filter_map(|answer| serde_json::from_slice::<Value>(&answer.payload).ok());
        if answers.any(|answer| answer["cluster"].is_object()) {
            break;
        }
        assert!(Instant::now() < deadline, "the cluster should be founded");
    }
    names.iter().for_each(|name| assert_eq!(contents(&mut cluster.caller(2), name), texts(1..=1), "{name}"));
}

#[test]
fn a_stream_that_clashes_is_kept_and_not_served() {
    skip_on_peer("it deletes streams that its cluster does not know");
    let mut cluster = Cluster::stopped(&[1, 1, 2]);
    cluster.settings(2).cluster = None;
    for server in 0..3 {
        cluster.settings(server).routes.truncate(2);
        cluster.restart(server);
    }
    for (server, other) in [(0, "FIRST"), (2, "SECOND")] {
        let mut caller = cluster.caller(server);
        create(&mut caller, "S", &json!({"num_replicas": 1}));
        create(&mut caller, other, &json!({"num_replicas": 1, "subjects": ["shared"]}));
        fill(&mut caller, "S", 1..=server as u64 + 1);
    }
    cluster.settings(2).cluster = Some(String::new());
    cluster.restart(2);
    cluster[2].await_stderr("'A > S' is kept and not served: the cluster has another stream of that name");
    cluster[2].await_stderr("'A > SECOND' is kept and not served: subjects overlap");
    let mut caller = cluster.caller(2);
    assert_eq!(caller.insist("shared", &[], "")["stream"], "FIRST");
    assert_eq!(contents(&mut caller, "S"), texts(1..=1));

    // It is offered again at the next start.
    caller.expect("STREAM.DELETE.S", &Value::Null);
    cluster.restart(2);
    assert_eq!(cluster.await_leader("S"), 2);
    assert_eq!(contents(&mut cluster.caller(0), "S"), texts(1..=3));
}

#[test]
fn servers_that_know_only_a_seed_wait_for_it() {
    skip_on_peer("it does not start without routes");
    let mut cluster = Cluster::stopped(&[1, 2, 1]);
    cluster.settings(0).routes.clear();
    for server in [1, 2] {
        cluster.settings(server).routes.truncate(1);
        cluster.restart(server);
        assert_serves_nothing(&cluster, server);
    }
    cluster.restart(0);
    cluster.await_healthy();
    create(&mut cluster.caller(1), "S", &json!({}));
    fill(&mut cluster.caller(2), "S", 1..=2);
    assert_each_replica_has(&cluster, "S", &texts(1..=2));
}

/// As with the one name of a headless service, whose other pods are not there yet.
#[test]
fn a_server_whose_routes_lead_only_to_itself_waits() {
    let mut cluster = Cluster::stopped(&[1, 1]);
    for server in 0..2 {
        let settings = cluster.settings(server);
        settings.routes.truncate(1);
        settings.routes[0] = settings.routes[0].replace("127.0.0.1", "localhost");
    }
    cluster.restart(0);
    // The first refusal may come before the server has met itself.
    (0..2).for_each(|_| assert_serves_nothing(&cluster, 0));
    cluster.restart(1);
    cluster.await_healthy();
    create(&mut cluster.caller(0), "S", &json!({"num_replicas": 2}));
}

#[test]
fn two_clusters_never_merge() {
    skip_on_peer("one meta leader takes over both");
    let mut cluster = Cluster::stopped(&[1, 1, 1, 1]);
    let routes = cluster.settings(0).routes.clone();
    for server in 0..4 {
        cluster.settings(server).routes = routes[server / 2 * 2..][..2].to_vec();
        cluster.restart(server);
    }
    for (server, name) in [(0, "S"), (2, "T")] {
        create(&mut cluster.caller(server), name, &json!({"num_replicas": 2}));
        fill(&mut cluster.caller(server), name, 1..=1);
    }
    cluster.settings(3).routes = routes;
    cluster.restart(3);
    cluster[0].await_stderr("\"n3\" belongs to another cluster");
    wait_until("health warns of it", ELECTION, || cluster[0].get("/healthz").body.contains("another cluster"));
    ["S", "T"].iter().for_each(|name| fill(&mut cluster.caller(0), name, 2..=2));
    for server in 0..4 {
        let held = cluster[server].get_json("/jsz");
        assert_eq!((&held["streams"], &held["meta_cluster"]["cluster_size"]), (&json!(1), &json!(2)), "n{server}");
    }
}

#[test]
fn a_further_server_joins_and_gets_new_streams() {
    let mut cluster = Cluster::stopped(&[1, 1, 1, 2]);
    for server in 0..3 {
        cluster.settings(server).routes.truncate(3);
        cluster.restart(server);
    }
    cluster.await_healthy();
    create(&mut cluster.caller(0), "S", &json!({}));
    cluster.restart(3);
    cluster.await_healthy();
    let mut caller = cluster.caller(3);
    fill(&mut caller, "S", 1..=2);
    wait_until("four replicas find room", ELECTION, || {
        error_of(&caller.request("STREAM.CREATE.T", &config("T", &json!({"num_replicas": 4})))) == 0
    });
    fill(&mut caller, "T", 1..=2);
    assert_each_replica_has(&cluster, "T", &texts(1..=2));
}

#[test]
fn the_only_jetstream_of_a_cluster_serves_all_and_needs_no_other() {
    skip_on_peer("it waits for a second server with JetStream");
    let mut cluster = Cluster::stopped(&[1, 1]);
    cluster.settings(1).jetstream = None;
    (0..2).for_each(|server| cluster.restart(server));
    let mut caller = cluster.caller(1);
    create(&mut caller, "S", &json!({"num_replicas": 1}));
    fill(&mut caller, "S", 1..=2);
    assert_eq!(error_of(&caller.request("STREAM.CREATE.T", &config("T", &json!({})))), 10074);
    cluster.kill(1);
    cluster.restart(0);
    assert_eq!(info(&mut cluster.caller(0), "S")["state"]["messages"], 2);
}

#[test]
fn a_nats_server_with_jetstream_is_refused_with_the_reason() {
    skip_on_peer("it accepts its own kind");
    let cluster = &mut Cluster::start(&[1, 1]);
    create(&mut cluster.caller(0), "S", &json!({"num_replicas": 2}));
    let (routes, address) = (cluster.settings(0).routes[0].clone(), format!("nats://127.0.0.1:{}", free_port()));
    let args =
        ["-js", "-sd", "store", "-n", "other", "--cluster_name", "C", "--cluster", &address, "--routes", &routes];
    let _other = crate::support::Server::builder().reference(&reference()).args(&args).start();
    cluster[0].await_stderr("give each its own domain");
    let routes = cluster[0].get_json("/routez")["routes"].take();
    assert!(routes.as_array().expect("a list").iter().all(|route| route["remote_name"] == "n1"), "{routes}");
    fill(&mut cluster.caller(0), "S", 1..=1);
}

#[test]
fn new_stores_behind_a_seed_wait_for_the_cluster_that_the_seed_has_met() {
    let mut cluster = Cluster::stopped(&[1, 1, 1]);
    let seed = format!("nats://127.0.0.1:{}", cluster.settings(0).route_port);
    (0..3).for_each(|number| cluster.settings(number).routes = vec![seed.clone()]);
    cluster.settings(0).jetstream = None;
    cluster.settings(1).jetstream = Some("standalone: false".to_owned());
    cluster.restart(0);
    cluster.restart(1);
    cluster[1].await_stderr("JetStream waits for the other servers");
    cluster.restart(2);
    cluster.caller(0).expect("STREAM.CREATE.S", &json!({"name": "S", "num_replicas": 2}));
    // The seed learns of the cluster from a new route at the latest.
    cluster.stop(1, libc::SIGTERM);
    cluster.restart(1);
    cluster.caller(0).expect("STREAM.INFO.S", &json!({}));
    [1, 2].into_iter().for_each(|number| cluster.stop(number, libc::SIGTERM));
    for number in [2, 1] {
        cluster.wipe(number);
        cluster.restart(number);
        cluster[number].await_stderr("JetStream waits for the other servers");
    }
    let answer = cluster.caller(2).attempt("$JS.API.STREAM.CREATE.S", &[], r#"{"name": "S"}"#, 4 * MOMENT);
    assert!(answer.as_ref().is_none_or(|answer| error_of(answer) == 10008), "{answer:?}");
    [1, 2].into_iter().for_each(|number| cluster.stop(number, libc::SIGTERM));
    cluster.settings(2).jetstream = Some("standalone: true".to_owned());
    cluster.restart(2);
    cluster[2].await_stderr("JetStream serves alone");
}

#[test]
fn a_seed_that_names_itself_does_not_serve_alone_on_a_new_disk() {
    skip_on_peer("it has no such line in its log");
    let mut cluster = Cluster::start_with(&[1, 1, 1], |_, settings| {
        settings.routes.truncate(1);
        settings.gateway = Some(format!("name: C, listen: \"127.0.0.1:{}\"", free_port()));
    });
    create(&mut cluster.caller(0), "S", &json!({}));
    fill(&mut cluster.caller(0), "S", 1..=2);
    cluster.await_current("S");
    (0..3).for_each(|server| cluster.kill(server));
    cluster.wipe(0);
    cluster.restart(0);
    cluster[0].await_stderr("JetStream waits for the other servers");
    assert_serves_nothing(&cluster, 0);
    (1..3).for_each(|server| cluster.restart(server));
    cluster.await_healthy();
    fill(&mut cluster.caller(0), "S", 3..=3);
}

#[test]
fn health_names_what_keeps_a_server_out() {
    skip_on_peer("it gives no reason");
    let first = Site::start(Leat(1), &(cluster("", &[]) + "server_name: first"));
    for (name, block, reason) in [
        ("second", cluster("", &[free_port()]), "correct the route"),
        ("first", cluster("", &[first.route]), "its own server_name"),
        ("third", cluster("", &[first.route]).replace("name: C", "name: D"), "the same cluster name"),
    ] {
        let site = Site::start(Leat(1), &format!("{block}server_name: {name}, jetstream {{ store_dir: store }}"));
        wait_until(reason, ELECTION, || site.server.get("/healthz").body.contains(reason));
    }
}
