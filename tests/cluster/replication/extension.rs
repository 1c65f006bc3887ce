//! Leafnodes that share the system account and the domain of their hub are one JetStream with it.

use std::ops::Range;

use async_nats::jetstream::kv;
use futures_util::StreamExt;
use serde_json::{Value, json};

use super::{
    assert_each_replica_has, config, consume, contents, create, create_consumer, fill, info, servers_of, texts,
};
use crate::support::cluster::{Cluster, ELECTION, preferring};
use crate::support::js_api::error_of;
use crate::support::{free_port, skip_on_peer, wait_for, wait_until};

const HUB: Range<usize> = 0..3;

/// None is started. Each edge is a cluster or a single server, and only `n0` takes leafnodes.
pub(super) fn layout(edges: &[usize]) -> Cluster {
    layout_sharing(edges, &["A", "SYS"])
}

fn layout_sharing(edges: &[usize], accounts: &[&str]) -> Cluster {
    let (port, count) = (free_port(), HUB.end + edges.iter().sum::<usize>());
    let mut cluster = Cluster::stopped(&Vec::from_iter([1, 2].into_iter().cycle().take(count)));
    cluster.settings(0).top += &format!("\nleafnodes {{ listen: \"127.0.0.1:{port}\" }}");
    HUB.for_each(|number| cluster.settings(number).routes.truncate(HUB.end));
    let remotes = Vec::from_iter(
        accounts.iter().map(|it| format!("{{ url: \"nats://{it}:x@127.0.0.1:{port}\", account: {it} }}")),
    );
    let mut edge = HUB;
    for &size in edges {
        edge = edge.end..edge.end + size;
        for number in edge.clone() {
            let settings = cluster.settings(number);
            settings.top += &format!("\nleafnodes {{ reconnect: 1, remotes: [{}] }}", remotes.join(", "));
            (settings.cluster_name, settings.routes) = ("E", settings.routes[edge.clone()].to_vec());
            if size == 1 {
                (settings.cluster, settings.jetstream) = (None, Some("extension_hint: will_extend".to_owned()));
            }
        }
    }
    cluster
}

/// The edges come first.
fn start(edges: &[usize]) -> Cluster {
    let mut cluster = layout(edges);
    (0..HUB.end + edges.iter().sum::<usize>()).rev().for_each(|number| cluster.restart(number));
    cluster.await_healthy();
    // The system account's remote is enough for health and requests, and the other may have dialled in vain.
    let remotes = 2 * edges.iter().sum::<usize>();
    wait_until("all remotes are connected", ELECTION, || cluster[0].get_json("/leafz")["leafnodes"] == remotes);
    cluster.up().into_iter().for_each(|number| _ = cluster.caller(number).expect("INFO", &Value::Null));
    cluster
}

fn names(cluster: &Cluster, server: usize) -> Value {
    cluster.caller(server).expect("STREAM.NAMES", &Value::Null)["streams"].clone()
}

#[test]
fn streams_lie_where_their_clients_are_and_are_used_from_both_sides() {
    let cluster = start(&[3]);
    let [mut at_hub, mut at_edge] = [1, 4].map(|server| cluster.caller(server));
    assert_eq!(servers_of(&create(&mut at_hub, "H", &json!({}))), [0, 1, 2]);
    assert_eq!(servers_of(&create(&mut at_edge, "E", &json!({}))), [3, 4, 5]);
    assert_eq!([1, 4].map(|server| names(&cluster, server)), [json!(["E", "H"]), json!(["E", "H"])]);
    assert_eq!(error_of(&at_edge.request("STREAM.CREATE.X", &config("X", &json!({"subjects": ["H"]})))), 10065);
    for (caller, stream) in [(&mut at_hub, "E"), (&mut at_edge, "H")] {
        fill(caller, stream, 1..=3);
        create_consumer(caller, stream, "c");
        assert_eq!(consume(caller, stream, "c"), "1");
        assert_each_replica_has(&cluster, stream, &texts(1..=3));
    }
}

#[test]
#[tokio::main]
async fn a_client_of_an_edge_uses_a_bucket_of_another() -> Result<(), async_nats::Error> {
    skip_on_peer("values do not cross without a domain");
    let cluster = start(&[1, 1]);
    let context =
        async |server: usize| async_nats::connect(cluster[server].url()).await.map(async_nats::jetstream::new);
    let here = context(3).await?.create_key_value(kv::Config { bucket: "B".into(), ..Default::default() }).await?;
    assert_eq!(servers_of(&info(&mut cluster.caller(1), "KV_B")), [3]);
    let there = context(4).await?.get_key_value("B").await?;
    let mut watch = there.watch("k").await?;
    assert_eq!([there.put("k", "one".into()).await?, here.put("k", "two".into()).await?], [1, 2]);
    assert_eq!(watch.next().await.ok_or("the watch has ended")??.key, "k");
    assert_eq!(there.get("k").await?, Some("two".into()));
    Ok(())
}

#[test]
fn an_account_without_a_remote_manages_all_streams_and_keeps_its_messages_apart() {
    let mut cluster = layout_sharing(&[3, 1], &["SYS"]);
    (0..7).for_each(|number| cluster.restart(number));
    cluster.await_healthy();
    let mut callers = [1, 4, 6].map(|server| cluster.caller(server));
    let [at_hub, at_edge, _] = &mut callers;
    assert_eq!(servers_of(&create(at_edge, "E", &json!({}))), [3, 4, 5]);
    assert_eq!(servers_of(&create(at_edge, "H", &json!({"placement": {"cluster": "C"}}))), [0, 1, 2]);
    assert_eq!(servers_of(&create(at_hub, "N", &json!({"num_replicas": 1, "placement": {"cluster": "n6"}}))), [6]);
    for (owner, stream) in ["H", "E", "N"].into_iter().enumerate() {
        fill(&mut callers[owner], stream, 1..=3);
        let stranger = &mut callers[(owner + 1) % 3];
        create_consumer(stranger, stream, "c");
        let mut config = info(stranger, stream)["config"].take();
        config["retention"] = json!("interest");
        assert_eq!(stranger.expect(&format!("STREAM.UPDATE.{stream}"), &config)["state"]["messages"], 3);
        assert_eq!(stranger.attempt(stream, &[], "stays here", ELECTION), None);
        assert_eq!(consume(&mut callers[owner], stream, "c"), "1");
    }
    callers[2].expect("STREAM.DELETE.E", &Value::Null);
    assert_eq!(names(&cluster, 5), json!(["H", "N"]));
}

#[test]
fn equal_requests_of_two_sides_without_a_remote_are_both_carried_out() {
    assert_equal_purges_run(layout_sharing(&[2], &["SYS"]), &[("H", 1, 4), ("E", 4, 1)]);
}

#[test]
fn equal_requests_are_both_carried_out_while_only_some_servers_have_the_remote() {
    assert_equal_purges_run(layout_with_one_remote(), &[("H", 1, 4), ("E", 4, 1)]);
}

/// Of the edge, only `n3` has a remote for the account.
fn layout_with_one_remote() -> Cluster {
    let mut cluster = layout(&[2]);
    let top = &mut cluster.settings(4).top;
    *top = top.replace("account: A }", "account: A, disabled: true }");
    cluster
}

fn assert_equal_purges_run(mut cluster: Cluster, streams: &[(&str, usize, usize)]) {
    (0..5).for_each(|number| cluster.restart(number));
    cluster.await_healthy();
    for &(stream, near, far) in streams {
        let mut caller = cluster.caller(near);
        create(&mut caller, stream, &json!({"num_replicas": 2}));
        cluster.make_leader(stream, *servers_of(&info(&mut caller, stream)).last().expect("it has two"));
        info(&mut cluster.caller(far), stream);
        for (round, server) in [near, far].repeat(3).into_iter().enumerate() {
            caller.store(stream, &round.to_string());
            let mut client = cluster[server].client();
            client.subscribe("same", "1");
            client.send(format!("PUB $JS.API.STREAM.PURGE.{stream} same 0\r\n\r\n"));
            wait_until("it is purged", ELECTION, || info(&mut caller, stream)["state"]["messages"] == 0);
        }
    }
}

#[test]
fn each_request_is_carried_out_once_while_only_some_servers_of_an_edge_have_the_remote() {
    skip_on_peer("its system account carries all requests");
    let mut cluster = layout_with_one_remote();
    (0..5).for_each(|number| cluster.restart(number));
    cluster.await_healthy();
    create(&mut cluster.caller(1), "H", &json!({}));
    create(&mut cluster.caller(3), "E", &json!({"num_replicas": 2}));
    cluster.make_leader("E", 4);
    assert_one_answer_each(&cluster, &[(3, "H"), (4, "H"), (3, "E"), (1, "E")]);
}

fn assert_one_answer_each(cluster: &Cluster, requests: &[(usize, &str)]) {
    for &(server, stream) in requests {
        info(&mut cluster.caller(server), stream);
        let mut client = cluster[server].client();
        client.subscribe(&format!("{stream}{server}.*"), "1");
        for (call, inbox) in [("PURGE", "same"), ("INFO", "other")].repeat(20) {
            client.send(format!("PUB $JS.API.STREAM.{call}.{stream} {stream}{server}.{inbox} 0\r\n\r\n"));
            assert_eq!(client.next_msg().subject, format!("{stream}{server}.{inbox}"));
        }
    }
}

#[test]
fn an_edge_without_jetstream_uses_that_of_its_hub() {
    let mut cluster = start(&[1]);
    cluster.settings(3).jetstream = None;
    cluster.reload(3);
    assert_eq!(servers_of(&create(&mut cluster.caller(3), "S", &json!({}))), [0, 1, 2]);
    cluster.kill(3);
    cluster.settings(3).jetstream = Some("enabled: false, extension_hint: will_extend".to_owned());
    cluster.restart(3);
    assert_eq!(names(&cluster, 3), json!(["S"]));
}

#[test]
fn a_stream_moves_between_hub_and_edges() {
    let cluster = start(&[1, 1]);
    let mut caller = cluster.caller(1);
    create(&mut caller, "S", &json!({"num_replicas": 1}));
    // Several windows of a tunnel.
    let all = Vec::from_iter((10..30).map(|number| number.to_string().repeat(20_000)));
    all.iter().for_each(|text| _ = caller.store("S", text));
    for site in ["n3", "n4", "C"] {
        caller.expect("STREAM.UPDATE.S", &config("S", &json!({"num_replicas": 1, "placement": {"cluster": site}})));
        wait_until("it has moved", ELECTION, || {
            let shown = &info(&mut caller, "S")["cluster"];
            shown["name"] == site && shown["desired"].is_null() && shown["replicas"].is_null()
        });
        assert!(contents(&mut caller, "S") == all, "in {site}");
    }
}

#[test]
fn edges_have_no_vote() {
    skip_on_peer("they count for its majority");
    let mut cluster = start(&[1, 1]);
    assert_eq!(error_of(&cluster.system_caller(3).request("META.LEADER.STEPDOWN", &preferring(3))), 10005);
    let leader = cluster.await_meta_leader();
    [3, 4, leader].into_iter().for_each(|server| cluster.kill(server));
    create(&mut cluster.caller(cluster.await_meta_leader()), "S", &json!({"num_replicas": 2}));
    cluster.wipe(4);
    [3, 4, leader].into_iter().for_each(|server| cluster.restart(server));
    cluster.await_healthy();
    assert_eq!([3, 4].map(|server| names(&cluster, server)), [json!(["S"]), json!(["S"])]);
}

#[test]
fn an_edge_serves_its_streams_without_its_hub_and_catches_up() {
    let mut cluster = start(&[1]);
    ["KEPT", "GONE"].iter().for_each(|name| _ = create(&mut cluster.caller(3), name, &json!({"num_replicas": 1})));
    cluster.kill(0);
    fill(&mut cluster.caller(3), "KEPT", 1..=2);
    cluster.kill(3);
    cluster.caller(cluster.await_meta_leader()).request("STREAM.DELETE.GONE", &Value::Null);
    cluster.restart(3);
    fill(&mut cluster.caller(3), "KEPT", 3..=4);
    cluster.restart(0);
    cluster.await_healthy();
    wait_until("the edge has deleted one", ELECTION, || cluster[3].get_json("/jsz")["streams"] == 1);
    assert_eq!(contents(&mut cluster.caller(1), "KEPT"), texts(1..=4));
}

#[test]
fn a_source_that_has_missed_its_deletion_takes_no_jobs() {
    skip_on_peer("its origins do not know which stream copies");
    let mut cluster = start(&[1]);
    let mut at_hub = cluster.caller(1);
    for (queue, copy) in [("Q", "GONE"), ("R", "KEPT")] {
        create(&mut at_hub, queue, &json!({"retention": "workqueue"}));
        create(&mut cluster.caller(3), copy, &json!({"num_replicas": 1, "sources": [{"name": queue}]}));
        fill(&mut at_hub, queue, 1..=1);
        wait_until("it is copied", ELECTION, || contents(&mut at_hub, queue).is_empty());
    }
    cluster.settings(0).top = cluster.settings(0).top.replace("user: SYS", "user: other");
    cluster.reload(0);
    wait_until("the edge has lost the metadata", ELECTION, || cluster[3].get("/healthz").status != 200);
    at_hub.request("STREAM.DELETE.GONE", &Value::Null);
    // Each server applies the metadata in order, so the queue's leader has heard of the deletion after this.
    at_hub.expect("STREAM.UPDATE.Q", &config("Q", &json!({"retention": "workqueue"})));
    for job in 2..=4 {
        ["Q", "R"].iter().for_each(|queue| fill(&mut at_hub, queue, job..=job));
        wait_until("the other is copied", ELECTION, || contents(&mut at_hub, "R").is_empty());
    }
    assert_eq!(contents(&mut at_hub, "Q"), texts(2..=4));
}

#[test]
fn a_restored_hub_leaves_the_streams_of_an_edge_their_messages_and_limits() {
    skip_on_peer("its edges vote");
    let mut cluster = start(&[3]);
    let mut caller = cluster.caller(3);
    let streams = [("GROWN", 1, 3), ("SHRUNK", 3, 1), ("SAME", 2, 2)];
    let updated = |name, replicas| config(name, &json!({"num_replicas": replicas}));
    for (name, replicas, _) in streams {
        create(&mut caller, name, &json!({"num_replicas": replicas, "max_msgs": 1}));
    }
    let snapshots = Vec::from_iter(HUB.map(|server| cluster.snapshot(server)));
    HUB.for_each(|server| cluster.restart(server));
    cluster.await_healthy();
    for (name, _, replicas) in streams {
        caller.expect(&format!("STREAM.UPDATE.{name}"), &updated(name, replicas));
        wait_until("it is scaled", ELECTION, || info(&mut caller, name)["cluster"]["desired"].is_null());
        fill(&mut caller, name, 1..=3);
    }
    HUB.for_each(|server| cluster.restore(server, &snapshots[server]));
    HUB.for_each(|server| cluster.restart(server));
    for (name, replicas, _) in streams {
        wait_until("the metadata has the update", 2 * ELECTION, || {
            caller.request(&format!("STREAM.CREATE.{name}"), &updated(name, replicas))["error"].is_null()
        });
        assert_eq!(contents(&mut caller, name), texts(1..=3), "{name}");
    }
}

#[test]
fn a_restored_edge_keeps_what_it_has_acknowledged_in_a_deleted_stream() {
    skip_on_peer("it sets nothing aside");
    let mut cluster = start(&[1]);
    let streams = ["USED", "IDLE"];
    for name in streams {
        create(&mut cluster.caller(3), name, &json!({"num_replicas": 1}));
        fill(&mut cluster.caller(3), name, 1..=1);
    }
    // With this the edge records that the assignments before it are committed.
    create(&mut cluster.caller(3), "LAST", &json!({"num_replicas": 1}));
    cluster.stop(3, libc::SIGTERM);
    let snapshot = cluster.snapshot(3);
    cluster.restart(3);
    cluster.await_healthy();
    streams.iter().for_each(|name| _ = cluster.caller(3).request(&format!("STREAM.DELETE.{name}"), &Value::Null));
    create(&mut cluster.caller(3), "USED", &json!({"num_replicas": 1}));
    cluster.kill(0);
    cluster.restore(3, &snapshot);
    cluster.restart(3);
    fill(&mut cluster.caller(3), "USED", 2..=3);
    cluster.kill(3);
    [0, 3].into_iter().for_each(|server| cluster.restart(server));
    assert_only_used_is_set_aside(&cluster);
}

#[test]
fn an_edge_that_is_cut_off_keeps_what_it_has_acknowledged_after_a_deletion() {
    skip_on_peer("it sets nothing aside");
    let mut cluster = start(&[1]);
    let mut at_edge = cluster.caller(3);
    for name in ["USED", "IDLE"] {
        create(&mut at_edge, name, &json!({"num_replicas": 1}));
        fill(&mut at_edge, name, 1..=1);
    }
    cluster.kill(0);
    for name in ["USED", "IDLE"] {
        cluster.caller(1).request(&format!("STREAM.DELETE.{name}"), &Value::Null);
    }
    fill(&mut at_edge, "USED", 2..=3);
    cluster.restart(0);
    assert_only_used_is_set_aside(&cluster);
}

#[test]
fn all_replicas_keep_the_jobs_that_a_mirror_has_taken_after_its_deletion() {
    skip_on_peer("it sets nothing aside");
    let mut cluster = start(&[2]);
    let mut at_edge = cluster.caller(3);
    for (queue, mirror) in [("Q", "USED"), ("R", "IDLE")] {
        create(&mut at_edge, queue, &json!({"num_replicas": 1, "retention": "workqueue"}));
        create(&mut at_edge, mirror, &json!({"num_replicas": 2, "subjects": [], "mirror": {"name": queue}}));
    }
    cluster.make_leader("USED", 4);
    cluster.kill(0);
    for name in ["USED", "IDLE"] {
        cluster.caller(1).request(&format!("STREAM.DELETE.{name}"), &Value::Null);
    }
    fill(&mut at_edge, "Q", 1..=1);
    wait_until("it is copied", ELECTION, || contents(&mut at_edge, "Q").is_empty());
    cluster.restart(0);
    assert_only_used_is_set_aside(&cluster);
    cluster[4].await_stderr("Its copy here is set aside");
}

#[test]
fn a_replica_keeps_what_it_has_acknowledged_after_a_deletion_and_just_before_a_crash() {
    skip_on_peer("it sets nothing aside");
    let mut cluster = start(&[2]);
    let mut at_edge = cluster.caller(3);
    for name in ["USED", "IDLE"] {
        create(&mut at_edge, name, &json!({"num_replicas": 2}));
        fill(&mut at_edge, name, 1..=1);
    }
    cluster.kill(0);
    for name in ["USED", "IDLE"] {
        cluster.caller(1).request(&format!("STREAM.DELETE.{name}"), &Value::Null);
    }
    fill(&mut at_edge, "USED", 2..=2);
    (3..5).for_each(|server| cluster.kill(server));
    // Alone, it cannot learn that its last entry was committed.
    [0, 3].into_iter().for_each(|server| cluster.restart(server));
    assert_only_used_is_set_aside(&cluster);
}

#[test]
fn neither_name_nor_subject_is_given_again_while_a_deletion_waits_for_a_silent_edge() {
    skip_on_peer("only the edge answers the deletion");
    let mut cluster = start(&[1]);
    create(&mut cluster.caller(3), "S", &json!({"num_replicas": 1}));
    let mut client = cluster[cluster.await_meta_leader()].client();
    client.subscribe("answer.*", "1");
    cluster.pause(3);
    client.send("PUB $JS.API.STREAM.DELETE.S answer.deleted 0\r\n\r\n");
    for (name, subject) in [("S", "other"), ("T", "S"), ("UNRELATED", "U")] {
        let subjects = Vec::from_iter((0..20).map(|it| format!("many{name}.{it}")).chain([subject.to_owned()]));
        let body = json!({"name": name, "subjects": subjects}).to_string();
        client.send(format!("PUB $JS.API.STREAM.CREATE.{name} answer.{name} {}\r\n{body}\r\n", body.len()));
    }
    client.send("PUB $JS.API.STREAM.NAMES answer.names 0\r\n\r\n");
    for answer in [(); 5].map(|()| client.next_msg()) {
        let document: Value = serde_json::from_slice(&answer.payload).expect("a document");
        let listed = if answer.subject == "answer.names" { json!(["UNRELATED"]) } else { Value::Null };
        assert_eq!([&document["error"], &document["streams"]], [&Value::Null, &listed], "{}", answer.subject);
    }
    cluster.resume(3);
}

#[test]
fn a_subject_is_not_given_again_while_its_update_waits_for_a_silent_edge() {
    skip_on_peer("it gives the subject at once");
    let mut cluster = start(&[1]);
    create(&mut cluster.caller(3), "S", &json!({"num_replicas": 1, "subjects": ["a", "b"]}));
    let mut client = cluster[cluster.await_meta_leader()].client();
    client.subscribe("answer.*", "1");
    cluster.pause(3);
    for (call, name, subject) in [("UPDATE", "S", "a"), ("CREATE", "T", "b")] {
        let body = json!({"name": name, "subjects": [subject]}).to_string();
        client.send(format!("PUB $JS.API.STREAM.{call}.{name} answer.{name} {}\r\n{body}\r\n", body.len()));
    }
    client.send("PUB $JS.API.STREAM.NAMES answer.names 0\r\n\r\n");
    let mut answers = std::iter::repeat_with(|| client.next_msg());
    let mut answer = |subject: &str| -> Value {
        serde_json::from_slice(&answers.find(|it| it.subject == subject).expect("it has no end").payload)
            .expect("a document")
    };
    assert_eq!(answer("answer.names")["streams"], json!(["S"]));
    cluster.resume(3);
    assert_eq!(answer("answer.T")["config"]["subjects"], json!(["b"]));
}

#[test]
fn a_subject_stays_reserved_under_another_meta_leader_until_its_stream_is_back() {
    skip_on_peer("it gives the subject at once");
    let mut cluster = start(&[1]);
    create(&mut cluster.caller(3), "S", &json!({"num_replicas": 1, "subjects": ["a", "b"]}));
    let leader = cluster.await_meta_leader();
    let mut caller = cluster.caller(leader);
    cluster.pause(3);
    caller.send("$JS.API.STREAM.UPDATE.S", &[], r#"{"name":"S","subjects":["a"]}"#);
    assert_eq!(caller.expect("STREAM.NAMES", &json!({"subject": "b"}))["total"], 0);
    [3, leader].into_iter().for_each(|server| cluster.kill(server));
    cluster.restart(leader);
    let mut caller = cluster.caller(cluster.await_meta_leader());
    create(&mut caller, "UNRELATED", &json!({"num_replicas": 1}));
    caller.expect("STREAM.CREATE.b", &json!({"name": "b", "mirror": {"name": "UNRELATED"}}));
    let successor = json!({"name": "T", "subjects": ["b"]});
    let early = caller.attempt("$JS.API.STREAM.CREATE.T", &[], &successor.to_string(), ELECTION);
    assert_eq!(error_of(&early.expect("it is refused")), 10008);
    cluster.restart(3);
    caller.expect("STREAM.CREATE.T", &successor);
}

#[test]
fn subjects_are_freed_though_the_answer_to_their_update_was_lost() {
    skip_on_peer("it reserves nothing");
    let mut cluster = start(&[1]);
    let long = (0..1400).map(|it| format!("{it:0200}"));
    let subjects = Vec::from_iter(long.chain(["a", "b"].map(str::to_owned)));
    create(&mut cluster.caller(3), "S", &json!({"num_replicas": 1, "subjects": subjects}));
    let mut caller = cluster.caller(cluster.await_meta_leader());
    cluster.pause(3);
    caller.send("$JS.API.STREAM.UPDATE.S", &[], r#"{"name":"S","subjects":["a","b"]}"#);
    assert_eq!(caller.expect("STREAM.NAMES", &json!({"subject": subjects[0]}))["total"], 0);
    let mut narrow = || caller.attempt("$JS.API.STREAM.UPDATE.S", &[], r#"{"name":"S","subjects":["a"]}"#, ELECTION);
    assert_eq!(narrow().as_ref().map(error_of), Some(10167));
    cluster.kill(3);
    cluster.restart(3);
    wait_until("it may give up more", ELECTION, || narrow().is_some_and(|it| it["config"]["subjects"] == json!(["a"])));
}

fn assert_only_used_is_set_aside(cluster: &Cluster) {
    let warnings = wait_for("the edge has caught up, and warns", ELECTION, || {
        let health = cluster[3].get("/healthz").json();
        (health["status"] == "ok" && health["warnings"].is_array()).then(|| health["warnings"].to_string())
    });
    assert_eq!(["USED", "IDLE"].map(|name| warnings.contains(name)), [true, false], "{warnings}");
}

#[test]
fn an_edge_with_another_domain_or_a_cluster_of_its_own_stays_apart() {
    skip_on_peer("it discards the metadata of the edge");
    let mut cluster = layout(&[2, 1]);
    (3..5).for_each(|server| cluster.settings(server).jetstream = Some("extension_hint: no_extend".to_owned()));
    cluster.settings(5).jetstream = Some("extension_hint: will_extend, domain: edge".to_owned());
    (0..6).for_each(|server| cluster.restart(server));
    let streams = [(0, "H"), (3, "E"), (5, "D")];
    streams.iter().for_each(|(at, name)| _ = create(&mut cluster.caller(*at), name, &json!({"num_replicas": 1})));
    cluster[5].await_stderr("JetStream not extended, domains differ");
    for server in 3..5 {
        cluster.stop(server, libc::SIGTERM);
        cluster.settings(server).jetstream = Some("extension_hint: will_extend".to_owned());
        cluster.restart(server);
        cluster[server].await_stderr("JetStream not extended, the two were founded apart");
    }
    streams.iter().for_each(|(at, name)| assert_eq!(names(&cluster, *at), json!([name])));
}

#[test]
fn an_edge_that_has_served_alone_joins_only_when_it_is_told_to() {
    skip_on_peer("it joins at once");
    let mut cluster = layout(&[1]);
    HUB.for_each(|server| cluster.restart(server));
    let restart = |cluster: &mut Cluster, keys: &str| {
        cluster.settings(3).jetstream = Some(keys.to_owned());
        cluster.restart(3);
    };
    restart(&mut cluster, "");
    create(&mut cluster.caller(3), "S", &json!({"num_replicas": 1}));
    fill(&mut cluster.caller(3), "S", 1..=2);
    restart(&mut cluster, "extension_hint: will_extend");
    cluster[3].await_stderr("JetStream not extended, this store has served alone");
    assert_eq!(names(&cluster, 3), json!(["S"]));
    restart(&mut cluster, "extension_hint: will_extend, standalone: false");
    wait_until("the hub has the stream", ELECTION, || names(&cluster, 1) == json!(["S"]));
    assert_eq!(contents(&mut cluster.caller(1), "S"), texts(1..=2));
}

#[test]
fn an_edge_takes_neither_the_name_of_a_server_of_the_hub_nor_subjects_that_it_is_denied() {
    skip_on_peer("it takes the name");
    let mut cluster = layout(&[1, 1]);
    let limited = r#"users: [{user: watch, password: x, permissions: {subscribe: {deny: "$NRG.>"}}}, {user: SYS"#;
    cluster.settings(0).top = cluster.settings(0).top.replace("users: [{user: SYS", limited);
    cluster.settings(4).top = cluster.settings(4).top.replace("SYS:x@", "watch:x@");
    cluster.settings(3).top += "\nserver_name: n2";
    HUB.for_each(|server| cluster.restart(server));
    cluster.await_healthy();
    cluster.kill(2);
    (3..5).for_each(|server| cluster.restart(server));
    cluster[3].await_stderr(r#"JetStream of the hub has another server named "n2""#);
    cluster[4].await_stderr("JetStream not extended, the user may not use `$NRG.>`");
    assert_ne!(cluster[3].get("/healthz").status, 200);
}

#[test]
fn no_client_writes_into_a_tunnel() {
    skip_on_peer("it has none");
    let cluster = Cluster::start(&[1, 1]);
    let mut client = cluster.system_caller(0).client;
    client.publish("$NRG.LEAT.TO.ALL", "");
    cluster[0].await_stderr("Publish Violation");
}
