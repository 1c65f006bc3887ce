//! What operators and the `nats` command see of replicas and leaders, and how they move leaders.

use serde_json::{Value, json};

use super::{MOMENT, consume, create, create_consumer, fill, info, servers_of};
use crate::support::cluster::{Cluster, ELECTION, number_of, preferring};
use crate::support::{Client, wait_for, wait_until};

fn start() -> (Cluster, usize) {
    let cluster = Cluster::start(&[2, 1, 1]);
    let mut caller = cluster.caller(0);
    create(&mut caller, "S", &json!({}));
    create_consumer(&mut caller, "S", "c");
    fill(&mut caller, "S", 1..=3);
    let leader = cluster.await_current("S");
    (cluster, leader)
}

/// The next advisory of this type that names another leader than `former`.
fn await_election(listener: &mut Client, kind: &str, former: usize) -> usize {
    wait_for(&format!("the advisory {kind}"), ELECTION, || {
        let advisory: Value = listener.next_msg_within(MOMENT)?.text().parse().expect("JSON");
        let is_wanted = advisory["type"] == format!("io.nats.jetstream.advisory.v1.{kind}");
        // The meta leader is named by its peer id.
        let replicas = advisory["replicas"].as_array().into_iter().flatten();
        let by_id = replicas.filter(|replica| replica["peer"] == advisory["leader"]).map(|replica| &replica["name"]);
        by_id.chain([&advisory["leader"]]).find_map(number_of).filter(|&leader| is_wanted && leader != former)
    })
}

#[test]
fn infos_show_replicas_and_alternates() {
    let (mut cluster, leader) = start();
    let [near, away] = cluster.others(leader)[..] else { panic!("there are two followers") };
    let mut caller = cluster.caller(near);
    let group = info(&mut caller, "S")["cluster"].take();
    assert_eq!([&group["name"], &group["replicas"][0]["name"]], ["C", &format!("n{near}")], "{group}");
    assert!(group["raft_group"].as_str().is_some_and(|name| name.starts_with("S-R3F-")), "{group}");
    assert!(group["leader_since"].is_string() && group["replicas"][1]["peer"].is_string(), "{group}");
    assert_eq!(servers_of(&caller.expect("CONSUMER.INFO.S.c", &Value::Null)), [0, 1, 2]);
    assert_eq!(servers_of(&caller.expect("STREAM.LIST", &Value::Null)["streams"][0]), [0, 1, 2]);

    let mirror = create(&mut caller, "M", &json!({"subjects": [], "num_replicas": 1, "mirror": {"name": "S"}}));
    assert!(mirror["cluster"]["leader"].is_string() && mirror["cluster"]["replicas"].is_null(), "{mirror}");
    wait_until("the mirror is an alternate", ELECTION, || {
        let alternates = info(&mut caller, "S")["alternates"].as_array().cloned().unwrap_or_default();
        alternates.len() == 2 && alternates.contains(&json!({"name": "M", "cluster": "C"}))
    });

    cluster.stop(away, libc::SIGTERM);
    fill(&mut caller, "S", 4..=4);
    wait_until("the replica is shown as offline and behind", ELECTION, || {
        let replica = info(&mut caller, "S")["cluster"]["replicas"][1].take();
        replica["offline"] == true && replica["current"] == false && replica["lag"].as_u64() > Some(0)
    });
}

/// The requests are those of `nats stream cluster step-down` and its relatives.
#[test]
fn leaders_step_down_and_advisories_name_the_next() {
    let (cluster, leader) = start();
    let (mut caller, mut listener) = (cluster.caller(0), cluster[0].requester());
    listener.subscribe("$JS.EVENT.ADVISORY.*.LEADER_ELECTED.>", "1");
    assert_eq!(caller.expect("STREAM.LEADER.STEPDOWN.S", &json!({}))["success"], true);
    assert_eq!(await_election(&mut listener, "stream_leader_elected", leader), cluster.await_current("S"));

    let mut consumer_leader = || number_of(&caller.expect("CONSUMER.INFO.S.c", &Value::Null)["cluster"]["leader"]);
    let former = wait_for("the consumer has a leader", ELECTION, &mut consumer_leader);
    assert_eq!(cluster.caller(0).expect("CONSUMER.LEADER.STEPDOWN.S.c", &json!({}))["success"], true);
    let next = await_election(&mut listener, "consumer_leader_elected", former);
    wait_until("the consumer shows its new leader", ELECTION, || consumer_leader() == Some(next));
    assert_eq!(consume(&mut caller, "S", "c"), "1");

    let (former, mut listener) = (cluster.await_meta_leader(), cluster[0].user("SYS"));
    let wanted = cluster.others(former)[1];
    listener.subscribe("$JS.EVENT.ADVISORY.DOMAIN.LEADER_ELECTED", "1");
    assert_eq!(cluster.system_caller(0).expect("META.LEADER.STEPDOWN", &preferring(wanted))["success"], true);
    assert_eq!(await_election(&mut listener, "domain_leader_elected", former), wanted);
    create(&mut caller, "T", &json!({}));
    assert_eq!(cluster.await_meta_leader(), wanted);
}

#[test]
fn each_server_reports_its_replicas() {
    let (cluster, leader) = start();
    let meta_leader = cluster.await_meta_leader();
    let group = info(&mut cluster.caller(0), "S")["cluster"]["raft_group"].take();
    let group = group.as_str().expect("a name");
    for server in 0..3 {
        let jsz = wait_for("the replica has all messages", ELECTION, || {
            Some(cluster[server].get_json("/jsz?consumers=1&raft=1")).filter(|jsz| jsz["messages"] == 3)
        });
        let accounts = jsz["account_details"].as_array().expect("a list");
        let stream = &accounts.iter().find(|account| account["name"] == "A").expect("the account")["stream_detail"][0];
        assert_eq!([&jsz["streams"], &jsz["consumers"], &jsz["meta_cluster"]["cluster_size"]], [1, 1, 3], "{jsz}");
        assert_eq!(number_of(&stream["cluster"]["leader"]), Some(leader), "{stream}");
        assert_eq!([&stream["stream_raft_group"], &stream["consumer_detail"][0]["name"]], [group, "c"], "{stream}");
        assert_eq!(number_of(&cluster[server].get_json("/varz")["jetstream"]["meta"]["leader"]), Some(meta_leader));

        let state = |leader| if leader == server { "LEADER" } else { "FOLLOWER" };
        let meta = cluster[server].get_json("/raftz")["SYS"]["_meta_"].take();
        assert!(meta["state"] == state(meta_leader) && meta["size"] == 3 && meta["quorum_needed"] == 2, "{meta}");
        let raft = cluster[server].get_json("/raftz?acc=A")["A"][group].take();
        assert!(raft["state"] == state(leader) && raft["committed"].as_u64() > Some(0), "{raft}");
        assert!(raft["system_account"] == true && raft["traffic_account"] == "SYS", "{raft}");
        for query in ["", "?js-meta-only=true", "?js-enabled-only=true", "?js-server-only=true", "?account=A&stream=S"]
        {
            assert_eq!(cluster[server].get(&format!("/healthz{query}")).status, 200, "{query}");
        }
    }

    // What `nats server report jetstream` asks, and relies on.
    let mut system = cluster.system_caller(0);
    system.send("$SYS.REQ.SERVER.PING.JSZ", &[], r#"{"raft":true,"exact_match":true}"#);
    let reports = system.client.next_msgs(3).into_iter().map(|report| report.text().parse::<Value>().expect("JSON"));
    let leading: Vec<_> = reports.filter(|it| it["server"]["name"] == it["data"]["meta_cluster"]["leader"]).collect();
    let [report] = &leading[..] else { panic!("not one meta leader: {leading:?}") };
    assert_eq!(servers_of(&json!({"cluster": report["data"]["meta_cluster"]})), [0, 1, 2], "{report}");
}

/// The parameters by which `nats server check meta`, `stream-check` and `consumer-check` choose and match reports.
#[test]
fn reports_are_filtered_by_leaders_and_name_each_group() {
    let (cluster, leader) = start();
    let (meta_leader, mut caller) = (cluster.await_meta_leader(), cluster.caller(0));
    create_consumer(&mut caller, "S", "d");
    for server in 0..3 {
        let jsz = cluster[server].get("/jsz?leader-only=1");
        let is_refused = (jsz.status, &*jsz.body) == (400, "filtered response: not leader");
        let has_replicas = cluster[server].get_json("/varz")["jetstream"]["meta"]["replicas"].is_array();
        assert_eq!([!is_refused, has_replicas], [server == meta_leader; 2], "n{server}: {}", jsz.body);

        let jsz = cluster[server].get_json("/jsz?acc=A&streams=1&raft=1&stream-leader-only=1");
        let shown = [jsz["streams_leader"] == 1, jsz["account_details"][0]["stream_detail"].is_array()];
        assert_eq!(shown, [server == leader; 2], "{jsz}");
        wait_until("the server counts its replica, and the account all three", ELECTION, || {
            let jsz = cluster[server].get_json("/jsz?acc=A");
            let bytes = jsz["bytes"].as_u64().expect("a number");
            bytes > 0 && jsz["storage"] == bytes && jsz["account_details"][0]["storage"] == 3 * bytes
        });
        let groups = wait_for("the replica has both consumers", ELECTION, || {
            let mut jsz = cluster[server].get_json("/jsz?acc=A&consumers=1&raft=1");
            Some(jsz["account_details"][0]["stream_detail"][0]["consumer_raft_groups"].take())
                .filter(|it| it[1].is_object())
        });
        assert_ne!(groups[0]["raft_group"], groups[1]["raft_group"]);
        assert_eq!(cluster[server].get_json("/raftz?acc=A&group=_meta_"), json!({}));
        assert!(cluster[server].get("/").body.contains("/raftz"));
    }

    // Each server answers in the order of the requests, so a follower's answer to the first would be among these.
    let mut system = cluster.system_caller(0);
    let first = system.send("$SYS.REQ.SERVER.PING.JSZ", &[], r#"{"leader_only":true}"#);
    system.send("$SYS.REQ.SERVER.PING.RAFTZ", &[], r#"{"group":"_meta_"}"#);
    for message in system.client.next_msgs(4) {
        let report: Value = message.text().parse().expect("JSON");
        if message.subject == first {
            assert_eq!(number_of(&report["server"]["name"]), Some(meta_leader));
        } else {
            assert_eq!(report["data"]["SYS"]["_meta_"]["size"], 3, "{report}");
        }
    }
}

/// A rolling update stops the next server as soon as this one is healthy.
#[test]
fn a_server_is_healthy_only_with_current_replicas() {
    let (mut cluster, _) = start();
    let pair = servers_of(&create(&mut cluster.caller(0), "P", &json!({"num_replicas": 2})));
    let ([left, away], other) = ([pair[0], pair[1]], 3 - pair[0] - pair[1]);
    cluster.await_healthy();
    cluster.kill(away);
    let text = "JetStream stream 'A > P' is not current: group node unhealthy";
    wait_until("the stream without a majority is named", ELECTION, || {
        let health = cluster[left].get("/healthz?details=true");
        let error = json!({"type": "STREAM", "account": "A", "stream": "P", "error": text});
        (health.status, health.json()) == (503, json!({"status": "error", "errors": [error]}))
    });
    // The server that is gone may have led the meta group, and that is told first.
    wait_until("it is the only error", ELECTION, || {
        cluster[left].get("/healthz").json() == json!({"status": "unavailable", "error": text})
    });
    for (server, query, status) in [
        (left, "js-meta-only=true", 200),
        (left, "account=A&stream=S&consumer=c", 200),
        (left, "account=A&stream=S&consumer=d", 404),
        (other, "", 200),
        (other, "account=A&stream=P", 404),
    ] {
        wait_until(&format!("n{server} answers {query} with {status}"), ELECTION, || {
            cluster[server].get(&format!("/healthz?{query}")).status == status
        });
    }

    fill(&mut cluster.caller(other), "S", 4..=50);
    let leader = cluster.await_leader("S");
    let group = info(&mut cluster.caller(other), "S")["cluster"]["raft_group"].take();
    let group = group.as_str().expect("a name");
    let committed = cluster[leader].get_json("/raftz?acc=A")["A"][group]["committed"].as_u64().expect("an index");
    cluster.restart(away);
    wait_until("the server is healthy", ELECTION, || cluster[away].get("/healthz").status == 200);
    let raft = cluster[away].get_json("/raftz?acc=A")["A"][group].take();
    assert!(raft["pindex"].as_u64() >= Some(committed), "{committed} entries were committed: {raft}");
}

#[test]
fn audits_name_the_client_whichever_server_answers() {
    let cluster = Cluster::start(&[2, 1, 2]);
    create(&mut cluster.caller(0), "S", &json!({}));
    for server in 0..3 {
        let [mut auditor, mut caller] = [server; 2].map(|server| cluster.caller(server));
        auditor.client.subscribe("$JS.EVENT.ADVISORY.API", "1");
        auditor.client.fence();
        // All servers know of the subscription when these are answered.
        caller.expect("STREAM.INFO.S", &json!({}));
        caller.expect("INFO", &json!({}));
        for call in [format!("CONSUMER.INFO.S.c{server}"), format!("STREAM.DELETE.s{server}")] {
            caller.request(&call, &json!({}));
            let mut audits =
                std::iter::repeat_with(|| auditor.client.next_msg().text().parse::<Value>().expect("JSON"));
            let client = &audits.find(|it| it["subject"] == format!("$JS.API.{call}")).expect("it comes")["client"];
            assert!(client["user"] == "A" && client["id"] == caller.client.cid(), "{client}");
        }
    }
}
