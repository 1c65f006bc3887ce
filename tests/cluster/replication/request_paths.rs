//! In one JetStream over leafnodes a request is carried out exactly once, whichever remotes and imports lead from its client to its stream.
//!
//! `n0` to `n2` are the hub, and later servers are single edges. Runs are counted where the stream is: the answer to a second one may
//! have no way back.

use serde_json::{Value, json};

use super::{MOMENT, create, servers_of};
use crate::support::cluster::{ATTEMPT, Caller, Cluster, ELECTION};
use crate::support::{free_port, skip_on_peer, wait_until};

const API: &str = "$JS.API";
const HUB: usize = 3;
const MAX_PAYLOAD: usize = 4096;
const ROUNDS: u64 = 40;

/// The remotes of an edge: the server that each dials, the account, and further keys.
type Remotes<'a> = &'a [(usize, &'a str, &'a str)];

const SYSTEM: (usize, &str, &str) = (0, "SYS", "");

/// With `imports`, account `B` has the API of `A` as `B.>`, and `C` has that as `C.>`. `A` then maps `A.>` and the domain `old` to it.
fn accounts(imports: bool) -> String {
    let import = |from: &str, subject: &str, to: &str| {
        let import = format!(r#"{{service: {{account: {from}, subject: "{subject}.>"}}, to: "{to}.>"}}"#);
        import.repeat(imports.into())
    };
    let (of_b, of_c) = (import("A", "$JS.API", "B"), import("B", "B", "C"));
    let mapping = r#""A.>": "$JS.API.>", "$JS.old.API.>": "$JS.API.>""#.repeat(imports.into());
    format!(
        r#"accounts {{
          A {{ jetstream: enabled, users: [{{user: A, password: x}}], exports: [{{service: "$JS.API.>"}}], mappings: {{{mapping}}} }}
          B {{ users: [{{user: B, password: x}}], imports: [{of_b}], exports: [{{service: "B.>"}}] }}
          C {{ users: [{{user: C, password: x}}], imports: [{of_c}] }}
          SYS {{ users: [{{user: SYS, password: x}}] }}
        }}
        system_account: SYS, no_auth_user: A, max_payload: {MAX_PAYLOAD}"#
    )
}

fn layout(edges: &[Remotes<'_>], importing: &[usize]) -> Cluster {
    skip_on_peer("it carries out a request once for each server that imports it");
    let count = HUB + edges.len();
    let ports = Vec::from_iter((0..count).map(|_| free_port()));
    let mut cluster = Cluster::stopped(&Vec::from_iter([1, 2].into_iter().cycle().take(count)));
    for (number, remotes) in [&[][..]; HUB].iter().chain(edges).enumerate() {
        let remotes = Vec::from_iter(remotes.iter().map(|(to, account, keys)| {
            format!(r#"{{ url: "nats://{account}:x@127.0.0.1:{}", account: {account}, {keys} }}"#, ports[*to])
        }));
        let settings = cluster.settings(number);
        settings.top = format!(
            "{}\nleafnodes {{ listen: \"127.0.0.1:{}\", reconnect: 1, remotes: [{}] }}",
            accounts(importing.contains(&number)),
            ports[number],
            remotes.join(", ")
        );
        settings.routes.truncate(HUB);
        if number >= HUB {
            (settings.cluster, settings.jetstream) = (None, Some("extension_hint: will_extend".to_owned()));
        }
    }
    cluster
}

/// Each of the `homes` gets a stream of its name, and `n1` is the home at the hub.
fn start(mut cluster: Cluster, servers: usize, homes: &[usize]) -> Cluster {
    cluster.settings(1).top += "\nserver_tags: [home]";
    (0..servers).for_each(|number| cluster.restart(number));
    cluster.await_healthy();
    for &home in homes {
        let placement = if home < HUB { json!({"tags": ["home"]}) } else { json!({"cluster": format!("n{home}")}) };
        let config = json!({"num_replicas": 1, "placement": placement});
        assert_eq!(servers_of(&create(&mut cluster.caller(1), &format!("n{home}"), &config)), [home]);
    }
    cluster
}

/// A client of that server purges the stream at `home`, with equal requests of this body. It is of the account that has the `prefix`.
fn assert_each_runs_once(cluster: &Cluster, (server, prefix): (usize, &str), home: usize, body: &str) {
    let account = if prefix.starts_with("$JS.") { "A" } else { prefix };
    let login = json!({"verbose": false, "headers": true, "no_responders": true, "user": account, "pass": "x"});
    let mut caller = Caller::new(cluster[server].connect().login(&login));
    let (purge, inbox) = (format!("{prefix}.STREAM.PURGE.n{home}"), format!("purged.{server}.{home}"));
    caller.client.subscribe(&inbox, "1");
    wait_until("the stream answers", ELECTION, || {
        caller.attempt(&purge, &[], body, ATTEMPT).is_some_and(|answer| answer["success"] == true)
    });
    let runs = || cluster[home].get_json("/jsz")["api"]["total"].as_u64().expect("a count");
    let before = runs();
    for _ in 0..ROUNDS {
        caller.client.send(format!("PUB {purge} {inbox} {}\r\n{body}\r\n", body.len()));
        let answer = std::iter::repeat_with(|| caller.client.next_msg()).find(|it| it.subject == inbox);
        let answer: Value = serde_json::from_slice(&answer.expect("there is no end").payload).expect("a document");
        assert_eq!(answer["success"], true, "{answer}");
    }
    assert_eq!(runs() - before, ROUNDS, "from {account} on n{server} to n{home}");
}

fn assert_all_reach_all(cluster: Cluster, servers: usize, prefix: &str, clients: &[usize], body: &str) {
    let homes = Vec::from_iter([1].into_iter().chain(HUB..servers));
    let cluster = start(cluster, servers, &homes);
    for &server in clients {
        homes.iter().for_each(|home| assert_each_runs_once(&cluster, (server, prefix), *home, body));
    }
}

/// The second edge has remotes to the hub and to the first, which has none for the account.
fn triangle() -> Cluster {
    layout(&[&[SYSTEM], &[SYSTEM, (0, "A", ""), (3, "A", "")]], &[])
}

#[test]
fn an_edge_has_remotes_to_the_hub_and_to_another_edge() {
    assert_all_reach_all(triangle(), 5, API, &[0, 2, 3, 4], "");
}

#[test]
fn an_edge_has_its_only_remote_to_another_edge() {
    assert_all_reach_all(layout(&[&[SYSTEM], &[SYSTEM, (3, "A", "")]], &[]), 5, API, &[2, 3, 4], "");
}

#[test]
fn a_request_is_as_large_as_a_message_may_be() {
    let body = format!("{{{}}}", " ".repeat(MAX_PAYLOAD - 2));
    assert_all_reach_all(triangle(), 5, API, &[2, 3, 4], &body);
}

#[test]
fn a_server_of_the_hub_has_no_jetstream() {
    for server in [0, 2] {
        let mut cluster = triangle();
        cluster.settings(server).jetstream = None;
        assert_all_reach_all(cluster, 5, API, &[server, 3, 4], "");
    }
}

#[test]
fn an_edge_is_behind_another_one_that_has_no_remote() {
    let cluster = layout(&[&[SYSTEM], &[(3, "SYS", ""), (3, "A", "")]], &[]);
    assert_all_reach_all(cluster, 5, API, &[2, 3, 4], "");
}

#[test]
fn a_remote_is_refused_or_lets_no_requests_pass() {
    let denied = (0, "A", r#"deny_imports: ["$JS.API.STREAM.>"], deny_exports: ["$JS.>"]"#);
    let refused = (0, "A", "tls { insecure: true }");
    assert_all_reach_all(layout(&[&[SYSTEM, denied], &[SYSTEM, refused]], &[]), 5, API, &[2, 3, 4], "");
}

/// A second copy would often come first, and get no answer.
#[test]
fn a_remote_lets_requests_pass_but_not_their_answers() {
    let denied = (0, "A", r#"deny_imports: ["purged.>"], deny_exports: ["purged.>"]"#);
    assert_all_reach_all(layout(&[&[SYSTEM, denied], &[SYSTEM, (0, "A", "")]], &[]), 5, API, &[2, 3, 4], "");
}

#[test]
fn a_remote_lets_requests_pass_in_one_direction() {
    let (up, down) = ((0, "A", r#"deny_imports: ["$JS.>"]"#), (0, "A", r#"deny_exports: ["$JS.>"]"#));
    assert_all_reach_all(layout(&[&[SYSTEM, up], &[SYSTEM, down]], &[]), 5, API, &[2, 3, 4], "");
}

#[test]
fn a_remote_passes_requests_either_with_the_domain_or_without() {
    let plain = (0, "A", r#"deny_imports: ["$JS.one.API.>"], deny_exports: ["$JS.one.API.>"]"#);
    let named = (0, "A", r#"deny_imports: ["$JS.API.>"], deny_exports: ["$JS.API.>"]"#);
    for prefix in [API, "$JS.one.API"] {
        let mut cluster = layout(&[&[SYSTEM, plain], &[SYSTEM, named]], &[]);
        for server in 0..5 {
            *cluster.settings(server).jetstream.get_or_insert_default() += "\ndomain: one";
        }
        assert_all_reach_all(cluster, 5, prefix, &[2, 3, 4], "");
    }
}

#[test]
fn a_remote_leads_to_a_server_without_jetstream_and_so_without_the_domain() {
    let remote = (0, "A", r#"deny_imports: ["purged.>"], deny_exports: ["purged.>"]"#);
    let mut cluster = layout(&[&[(1, "SYS", ""), remote]], &[]);
    for server in 1..4 {
        *cluster.settings(server).jetstream.get_or_insert_default() += "\ndomain: one";
    }
    cluster.settings(0).jetstream = None;
    assert_all_reach_all(cluster, 4, "$JS.one.API", &[2, 3], "");
}

#[test]
fn a_server_of_an_edge_has_no_jetstream_and_other_rules() {
    let (free, restricted) = ((0, "A", ""), (0, "A", r#"deny_imports: ["purged.>"]"#));
    for (of_first, of_second) in [(free, restricted), (restricted, free)] {
        let mut cluster = layout(&[&[SYSTEM, of_first], &[SYSTEM, of_second]], &[]);
        let routes = [3, 4].map(|server| format!("nats://127.0.0.1:{}", cluster.settings(server).route_port));
        for server in [3, 4] {
            let settings = cluster.settings(server);
            (settings.cluster, settings.cluster_name, settings.routes) = (Some(String::new()), "E", routes.to_vec());
        }
        cluster.settings(4).jetstream = None;
        assert_each_runs_once(&start(cluster, 5, &[1]), (4, API), 1, "");
    }
}

/// The bridge takes longer than the remote, so a bridged purge would erase them.
#[test]
fn publishes_stay_behind_a_purge_that_a_restricted_remote_passes() {
    let remote = (1, "A", r#"deny_imports: ["secret.>"], deny_exports: ["secret.>"]"#);
    let cluster = start(layout(&[&[SYSTEM, remote]], &[]), 4, &[1, 3]);
    for (server, home) in [(3, 1), (1, 3)] {
        let (mut caller, stream) = (cluster.caller(server), format!("n{home}"));
        wait_until("the stream is reached", ELECTION, || {
            caller.attempt(&stream, &[], "", ATTEMPT).is_some_and(|ack| ack["seq"].is_u64())
        });
        caller.client.subscribe("answers", "1");
        for _ in 0..ROUNDS {
            let publishes = format!("PUB {stream} answers 0\r\n\r\n").repeat(3);
            caller.client.send(format!("PUB {API}.STREAM.PURGE.{stream} answers 0\r\n\r\n{publishes}"));
            std::iter::repeat_with(|| caller.client.next_msg())
                .filter(|it| it.subject == "answers")
                .take(4)
                .for_each(drop);
            let info = caller.attempt(&format!("{API}.STREAM.INFO.{stream}"), &[], "", ELECTION).expect("an answer");
            assert_eq!(info["state"]["messages"], 3, "from n{server}");
        }
    }
}

#[test]
fn an_account_with_a_restricted_remote_has_jetstream_only_at_the_hub() {
    let mut cluster = layout(&[&[SYSTEM, (0, "A", r#"deny_exports: ["secret"]"#)]], &[]);
    let top = &mut cluster.settings(3).top;
    *top = top.replace("jetstream: enabled,", "");
    assert_each_runs_once(&start(cluster, 4, &[1]), (3, API), 1, "");
}

#[test]
fn a_leafnode_without_jetstream_has_remotes_to_the_hub_and_to_an_edge() {
    let mut cluster = layout(&[&[SYSTEM], &[(0, "A", ""), (3, "A", "")]], &[]);
    for server in 0..4 {
        *cluster.settings(server).jetstream.get_or_insert_default() += "\ndomain: one";
    }
    cluster.settings(4).jetstream = None;
    cluster.settings(4).top += "\ndefault_js_domain { A: one }";
    let cluster = start(cluster, 5, &[1, 3]);
    [1, 3].into_iter().for_each(|home| assert_each_runs_once(&cluster, (4, API), home, ""));
}

#[test]
fn a_queue_group_is_named_like_the_id_of_a_request() {
    let cluster = start(layout(&[], &[]), HUB, &[]);
    let (mut publisher, mut member) = (cluster.caller(0), cluster[1].client());
    member.send("SUB jobs _request_0123456789abcdef 1\r\n");
    wait_until("the member gets a job", ELECTION, || {
        publisher.send("jobs", &[], "");
        member.next_msg_within(MOMENT).is_some()
    });
}

#[test]
fn all_servers_have_a_chain_of_imports() {
    let cluster = layout(&[&[SYSTEM, (0, "A", ""), (0, "C", "")], &[SYSTEM, (0, "B", "")]], &[0, 1, 2, 3, 4]);
    assert_all_reach_all(cluster, 5, "C", &[2, 3, 4], "");
}

#[test]
fn only_the_hub_has_the_import() {
    let cluster = layout(&[&[SYSTEM, (0, "B", "")], &[SYSTEM]], &[0, 1, 2]);
    assert_all_reach_all(cluster, 5, "B", &[2, 3], "");
}

#[test]
fn only_the_hub_has_the_mapping() {
    for prefix in ["A", "$JS.old.API"] {
        let cluster = layout(&[&[SYSTEM, (0, "A", "")], &[SYSTEM]], &[0, 1, 2]);
        assert_all_reach_all(cluster, 5, prefix, &[2, 3], "");
    }
}

#[test]
fn only_the_edges_have_the_mapping() {
    let edge = &[SYSTEM, (0, "A", "")];
    let cluster = start(layout(&[edge, edge], &[3, 4]), 5, &[3]);
    assert_each_runs_once(&cluster, (2, "A"), 3, "");
}

#[test]
fn only_an_edge_has_the_import() {
    let cluster = layout(&[&[SYSTEM, (0, "B", "")], &[SYSTEM, (0, "A", "")]], &[3]);
    assert_all_reach_all(cluster, 5, "B", &[2, 3], "");
}
