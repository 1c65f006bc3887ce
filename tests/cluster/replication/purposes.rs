//! Users choose where the server sends replies and deliveries. That lets them write no more on another server than on
//! their own, and read no longer.

use serde_json::{Value, json};

use super::{MOMENT, contents, create, create_consumer, fill};
use crate::support::cluster::{Cluster, ELECTION};
use crate::support::{skip_on_peer, wait_for, wait_until};

#[test]
fn what_a_server_sends_is_stored_by_another_as_by_itself() {
    skip_on_peer("it stores what comes by a route");
    let cluster = Cluster::start(&[2, 2]);
    let mut caller = cluster.caller(0);
    create(&mut caller, "OPEN", &json!({"num_replicas": 2, "allow_direct": true}));
    create(&mut caller, "CLOSED", &json!({"num_replicas": 2}));
    create_consumer(&mut caller, "OPEN", "c");
    fill(&mut caller, "OPEN", 1..=1);
    cluster.make_leader("OPEN", 0);
    cluster.make_leader("CLOSED", 1);
    fill(&mut caller, "CLOSED", 1..=1);

    caller.client.subscribe("CLOSED.inbox", "inbox");
    for (subject, body) in [
        ("$JS.API.STREAM.INFO.OPEN", ""),
        ("$JS.API.DIRECT.GET.OPEN", r#"{"seq":1}"#),
        ("$JS.API.CONSUMER.MSG.NEXT.OPEN.c", "1"),
        ("OPEN", "2"),
    ] {
        caller.client.send(format!("PUB {subject} CLOSED.inbox {}\r\n{body}\r\n", body.len()));
        caller.client.next_msg_within(ELECTION).expect("the answer comes");
    }
    // A push delivery is stored only under a subject that the stream names without wildcards.
    for (name, to) in [("wild", "CLOSED.inbox"), ("literal", "CLOSED")] {
        let config = json!({"deliver_subject": to, "ack_policy": "none", "deliver_policy": "last"});
        caller.expect(&format!("CONSUMER.CREATE.OPEN.{name}"), &json!({"stream_name": "OPEN", "config": config}));
        wait_until("it has delivered", ELECTION, || {
            caller.expect(&format!("CONSUMER.INFO.OPEN.{name}"), &Value::Null)["delivered"]["stream_seq"] == 2
        });
    }
    // The route carries what clients publish as before.
    caller.store("CLOSED", "last");
    assert_eq!(contents(&mut caller, "CLOSED"), ["1", "2", "last"]);
}

#[test]
fn an_answer_is_not_stored_behind_an_import_on_a_server_without_jetstream() {
    skip_on_peer("it stores what comes by a route");
    let cluster = Cluster::start_with(&[1, 1, 2], |server, settings| {
        settings.top = "accounts {
          A { jetstream: enabled, users: [{user: A, password: x}]
              imports: [{service: {account: B, subject: '$JS.API.INFO'}, to: theirs}] }
          B { jetstream: enabled, exports: [{service: '$JS.API.INFO'}] }
          SYS { users: [{user: SYS, password: x}] }
        }
        system_account: SYS
        no_auth_user: A"
            .to_owned();
        settings.jetstream.take_if(|_| server == 2);
    });
    assert_answer_is_not_stored(&cluster, 2, "theirs");
}

#[test]
fn an_answer_from_another_domain_is_not_stored() {
    skip_on_peer("it stores what comes by a route");
    let mut cluster = Cluster::stopped(&[1, 2]);
    for server in 0..2 {
        cluster.settings(server).jetstream = Some(format!("domain: d{server}"));
        cluster.restart(server);
    }
    assert_answer_is_not_stored(&cluster, 0, "$JS.d1.API.INFO");
}

/// A client of `server` asks with an inbox that is a subject of a stream.
fn assert_answer_is_not_stored(cluster: &Cluster, server: usize, request: &str) {
    let mut caller = cluster.caller(server);
    create(&mut caller, "CLOSED", &json!({"num_replicas": 1}));
    caller.insist(request, &[], "");
    caller.client.subscribe("CLOSED.inbox", "inbox");
    caller.client.send(format!("PUB {request} CLOSED.inbox 0\r\n\r\n"));
    wait_until("the answer comes", ELECTION, || caller.client.next_msg().subject == "CLOSED.inbox");
    caller.store("CLOSED", "last");
    assert_eq!(contents(&mut caller, "CLOSED"), ["last"]);
}

#[test]
fn a_waiting_pull_gets_nothing_after_its_import_is_removed() {
    skip_on_peer("it goes on delivering");
    const IMPORT: &str = r#"{service: {account: A, subject: "$JS.API.>"}, to: "far.>"}"#;
    let mut cluster = Cluster::start_with(&[1, 2], |_, settings| {
        let exports = r#"exports: [{service: "$JS.API.>", response_type: stream}, {stream: fence}]"#;
        let imports = format!("imports: [{{stream: {{account: A, subject: fence}}}}\n{IMPORT}]");
        let accounts = format!("B {{ users: [{{user: B, password: x}}], {imports} }}\nA {{ {exports},");
        settings.top = settings.top.replace("A {", &accounts);
    });
    let (mut owner, mut guest) = (cluster.caller(0), cluster[1].user("B"));
    create(&mut owner, "S", &json!({"num_replicas": 2}));
    create_consumer(&mut owner, "S", "c");
    cluster.make_leader("S", 0);
    fill(&mut owner, "S", 1..=1);
    guest.send("SUB fence 1\r\nSUB inbox 2\r\n");
    let first = wait_for("the guest's server knows the leader", ELECTION, || {
        guest.send("PUB far.CONSUMER.MSG.NEXT.S.c inbox 3\r\n100\r\n");
        guest.next_msg_within(MOMENT)
    });
    assert_eq!(first.text(), "1");

    for server in 0..2 {
        cluster.settings(server).top = cluster.settings(server).top.replace(IMPORT, "");
        let said = cluster.reload(server);
        assert!(said.contains("Reloaded server configuration"), "{said}");
    }
    fill(&mut owner, "S", 2..=2);
    wait_until("the leader has sent it", ELECTION, || {
        owner.expect("CONSUMER.INFO.S.c", &Value::Null)["delivered"]["stream_seq"] == 2
    });
    // It takes the same route. The first message may have come again before the reload.
    owner.client.publish("fence", "fence");
    let next = std::iter::repeat_with(|| guest.next_msg()).find(|message| message.text() != "1");
    assert_eq!(next.expect("the search ends with one").text(), "fence");
}

#[test]
fn an_imported_pull_ends_with_its_client_on_any_shard_of_the_leader() {
    let cluster = Cluster::start_with(&[2, 1], |_, settings| {
        let accounts = r#"B { users: [{user: B, password: x}], imports: [{service: {account: A, subject: "$JS.API.>"}, to: "far.>"}] }
            A { exports: [{service: "$JS.API.>", response_type: stream}],"#;
        settings.top = settings.top.replace("A {", accounts);
    });
    let mut owner = cluster.caller(0);
    create(&mut owner, "S", &json!({"num_replicas": 2}));
    cluster.make_leader("S", 0);
    create_consumer(&mut owner, "S", "c");
    for shard in 0..2 {
        let mut guest = cluster[0].connect_on(shard).login(&json!({"verbose": false, "user": "B", "pass": "x"}));
        guest.send("SUB inbox 1\r\nPUB far.CONSUMER.MSG.NEXT.S.c inbox 1\r\n5\r\n");
        wait_until("the pull waits", ELECTION, || owner.expect("CONSUMER.INFO.S.c", &Value::Null)["num_waiting"] == 1);
        guest.send("UNSUB 1\r\n");
        guest.fence();
        owner.store("S", &shard.to_string());
        assert_eq!(owner.expect("CONSUMER.INFO.S.c", &Value::Null)["num_pending"], 1);
        assert_eq!(super::consume(&mut owner, "S", "c"), shard.to_string());
    }
}
