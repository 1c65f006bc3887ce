//! A subject that no publish permission covers gives no rights: not a reply subject, a delivery subject, a destination of
//! republishing, or the subject that a leafnode shows.

use serde_json::{Value, json};

use crate::support::config::Config;
use crate::support::js_api::{JsApi, error_of};
use crate::support::replicated::{LEAF_PORT, lead_here, replicas};
use crate::support::{Client, Server, TIMEOUT, free_port, shard_suite, wait_until};

shard_suite!(one_shard = 1, two_shards = 2 => {
    what_the_server_sends_is_no_request,
    an_answer_from_another_account_is_no_request,
    an_inbox_does_not_write_into_a_stream,
    a_leafnode_acts_on_the_subject_that_it_may_publish,
    what_would_be_a_request_does_not_leave_for_another_server,
    a_chain_of_reply_subjects_is_bounded,
    copies_in_a_circle_of_streams_come_to_an_end,
    equal_parts_of_a_republished_message_pass_two_more_hops,
    gateway_prefixes_do_not_hide_a_denied_subject,
    a_gateway_prefix_in_a_reply_subject_diverts_nothing,
});

const DELETE: &str = "$JS.API.STREAM.DELETE.T";

/// A server whose account has the streams `S` on `s.*` and `T` on `t.*`.
struct Setup {
    server: Server,
    api: JsApi,
    leaf_port: u16,
}

impl Setup {
    fn new(shards: usize) -> Self {
        let leaf_port = free_port();
        let config = Config::new(&format!(
            r#"jetstream {{ store_dir: js, domain: hub }}
            leafnodes {{ host: "127.0.0.1", port: ${LEAF_PORT}, compression: off }}
            accounts {{
                A {{ jetstream: enabled, imports: [{{service: {{account: B, subject: echo}}}}]
                     users: [{{user: a, password: x}}
                             {{user: leaf, password: x, permissions {{ publish: [s.mine, "$JS.hub.API.INFO"] }}}}] }}
                B {{ users: [{{user: b, password: x}}], exports: [{{service: echo}}] }}
            }}"#
        ));
        let server = config.server().shards(shards).env(LEAF_PORT, &leaf_port.to_string()).start();
        let mut api = JsApi::new(server.user("a"));
        for (name, subject) in [("S", "s.*"), ("T", "t.*")] {
            assert_eq!(error_of(&api.create_stream(name, &json!({"subjects": [subject], "allow_direct": true}))), 0);
        }
        Self { server, api, leaf_port }
    }

    /// A leafnode connection that has subscribed to `pattern`.
    fn leafnode(&self, pattern: &str) -> Client {
        self.leafnode_as(false, pattern)
    }

    fn leafnode_as(&self, is_hub: bool, pattern: &str) -> Client {
        let mut leaf = Client::connect(([127, 0, 0, 1], self.leaf_port).into());
        let login = json!({"user": "leaf", "pass": "x", "name": "edge", "server_id": "EDGE", "headers": true, "is_hub": is_hub});
        leaf.send(format!("CONNECT {login}\r\nLS+ {pattern}\r\n"));
        leaf.fence();
        leaf
    }
}

fn what_the_server_sends_is_no_request(shards: usize) {
    let Setup { server, mut api, .. } = Setup::new(shards);
    // Such messages do not cross a route, not even for the witness.
    lead_here(server.user("a"), "S");
    api.ask("s.empty", "");
    for (round, target) in [DELETE, "$JS.hub.API.STREAM.DELETE.T"].into_iter().enumerate() {
        let mut witness = server.user("a");
        witness.subscribe(target, "1");
        witness.fence();
        api.0.send(format!("PUB $JS.API.DIRECT.GET.S.s.empty {target} 0\r\n\r\n"));
        api.create_consumer("S", &format!("pull{round}"), &json!({}));
        api.0.send(format!("PUB $JS.API.CONSUMER.MSG.NEXT.S.pull{round} {target} 0\r\n\r\n"));
        api.create_consumer("S", &format!("push{round}"), &json!({"deliver_subject": target}));
        let name = format!("R{round}");
        api.create_stream(&name, &json!({"republish": {"src": name, "dest": target}}));
        lead_here(server.user("a"), &name);
        api.ask(&name, "");
        witness.next_msgs(4);
        assert_eq!(api.messages("T"), 0);
    }
}

fn an_answer_from_another_account_is_no_request(shards: usize) {
    let Setup { server, mut api, .. } = Setup::new(shards);
    let mut responder = server.user("b");
    responder.subscribe("echo", "1");
    responder.fence();
    api.0.send(format!("SUB {DELETE} 1\r\nPUB echo {DELETE} 0\r\n\r\n"));
    let reply = responder.next_msg().reply.expect("a request has a reply subject");
    responder.publish(&reply, "");
    assert_eq!(api.0.next_msg().subject, DELETE);
    assert_eq!(api.messages("T"), 0);
}

fn an_inbox_does_not_write_into_a_stream(shards: usize) {
    let Setup { server, mut api, .. } = Setup::new(shards);
    let mut witness = server.user("a");
    witness.subscribe("t.key", "1");
    witness.fence();
    api.store("s.mine", 1);
    api.create_consumer("S", "pull", &json!({}));
    api.create_consumer("S", "push", &json!({"deliver_subject": "t.key"}));
    api.0.send("PUB $JS.API.DIRECT.GET.S.s.mine t.key 0\r\n\r\nPUB $JS.API.CONSUMER.MSG.NEXT.S.pull t.key 0\r\n\r\n");
    witness.next_msgs(3);
    assert_eq!(api.ask("t.other", "")["seq"], 1);

    // Streams that ask for such messages get them.
    api.create_stream("TAP", &json!({"no_ack": true}));
    api.create_stream("LITERAL", &json!({}));
    api.0.send("PUB $JS.API.INFO TAP 0\r\n\r\n");
    api.create_consumer("S", "feed", &json!({"deliver_subject": "LITERAL", "ack_policy": "none"}));
    wait_until("both have stored", TIMEOUT, || api.messages("TAP") == 1 && api.messages("LITERAL") == 1);
}

fn a_leafnode_acts_on_the_subject_that_it_may_publish(shards: usize) {
    let mut setup = Setup::new(shards);
    let mut leaf = setup.leafnode("nothing");
    for (allowed, shown) in [("$JS.hub.API.INFO", DELETE), ("s.mine", "s.theirs")] {
        leaf.send(format!("LMSG {allowed} $JS.ACK.a.b.1.1.1.1.0@{shown} 0\r\n\r\n"));
    }
    let api = &mut setup.api;
    let mut subject = || api.request("STREAM.MSG.GET.S", &json!({"seq": 1}))["message"]["subject"].take();
    wait_until("the message is stored", TIMEOUT, || subject() != Value::Null);
    assert_eq!(subject(), "s.mine");
    assert_eq!(api.messages("T"), 0);
}

fn what_would_be_a_request_does_not_leave_for_another_server(shards: usize) {
    let mut setup = Setup::new(shards);
    lead_here(setup.server.user("a"), "S");
    let mut leaf = setup.leafnode("$JS.edge.API.>");
    let (client, target) = (&mut setup.api.0, "$JS.edge.API.STREAM.DELETE.X");
    client.send(format!("SUB $JS.*.*.*.*.X 1\r\nPUB $JS.API.DIRECT.GET.S.s.none {target} 0\r\n\r\n"));
    assert_eq!(client.next_msg().subject, target);
    client.send(format!("PUB $JS.edge.API.INFO {DELETE} 0\r\n\r\nPUB $JS.edge.API.INFO inbox 0\r\n\r\n"));
    client.fence();
    let sent = String::from_utf8(leaf.fence()).expect("the protocol is text");
    assert!(sent.contains("LMSG $JS.edge.API.INFO inbox") && !sent.contains("DELETE"), "{sent}");
}

fn a_chain_of_reply_subjects_is_bounded(shards: usize) {
    let port = free_port();
    let config = Config::new(&format!(
        r#"leafnodes {{ listen: "127.0.0.1:{port}", compression: off }}
        accounts {{ A {{ users: [{{user: a, password: x}}], exports: [{{service: echo}}]
                         imports: [{{service: {{account: A, subject: echo}}, to: ask}}] }} }}"#
    ));
    let server = config.server().shards(shards).start();
    let mut responder = server.user("a");
    responder.send("SUB echo 1\r\nSUB inbox 2\r\n");
    responder.fence();
    let mut leaf = Client::connect(([127, 0, 0, 1], port).into());
    leaf.send(format!("CONNECT {}\r\n", json!({"user": "a", "pass": "x", "name": "edge", "server_id": "EDGE"})));
    leaf.fence();
    for length in [17, 16] {
        let mut reply = "inbox".to_owned();
        for _ in 0..length {
            leaf.send(format!("LMSG ask {reply} 0\r\n\r\n"));
            reply = responder.next_msg().reply.expect("only requests arrive");
        }
        responder.publish(&reply, length.to_string());
    }
    assert_eq!(responder.next_msg().text(), "16");
}

fn gateway_prefixes_do_not_hide_a_denied_subject(shards: usize) {
    // The first hash is that of the cluster's name.
    const PREFIX: &str = "_GR_.Q9nuOZ.server.";
    let (port, gateway_port) = (free_port(), free_port());
    let config = Config::new(&format!(
        r#"leafnodes {{ listen: "127.0.0.1:{port}", compression: off }}
        gateway {{ name: C2, listen: "127.0.0.1:{gateway_port}" }}
        system_account: SYS
        accounts {{ SYS {{}}, A {{ users: [{{user: a, password: x, permissions {{ publish {{ deny: secret }} }}}}] }} }}"#
    ));
    let server = config.server().shards(shards).start();
    let mut witness = server.user("a");
    witness.subscribe(">", "1");
    witness.fence();
    let mut leaf = Client::connect(([127, 0, 0, 1], port).into());
    leaf.send(format!("CONNECT {}\r\n", json!({"user": "a", "pass": "x", "name": "edge", "server_id": "EDGE"})));
    leaf.fence();
    for (count, subject) in [(1, "secret"), (2, "secret"), (3, "secret"), (1, "open")] {
        leaf.send(format!("LMSG {}{subject} 0\r\n\r\n", PREFIX.repeat(count)));
    }
    assert_eq!(witness.next_msg().subject, "open");
}

fn a_gateway_prefix_in_a_reply_subject_diverts_nothing(shards: usize) {
    let mut setup = Setup::new(shards);
    let mut sibling = setup.leafnode("s.mine");
    for (is_hub, seq) in [(false, 1), (true, 2)] {
        let mut leaf = setup.leafnode_as(is_hub, "nothing");
        leaf.send("LMSG s.mine _GR_.Q9nuOZ.server.t.key 0\r\n\r\n");
        let mut sent = String::new();
        wait_until("the other leafnode gets the request", TIMEOUT, || {
            sent += &String::from_utf8_lossy(&sibling.fence());
            sent.contains("LMSG s.mine")
        });
        assert!(sent.contains("LMSG s.mine t.key 0"), "{sent}");
        assert_eq!(setup.api.ask("t.key", "")["seq"], seq);
    }
}

fn copies_in_a_circle_of_streams_come_to_an_end(shards: usize) {
    let config = Config::new(
        r#"jetstream { store_dir: js }
        accounts { A { jetstream: enabled, users: [{user: a, password: x}], exports: [{service: "in.*"}]
                       imports: [{service: {account: A, subject: in.a}, to: out.a}
                                 {service: {account: A, subject: "in.*"}, to: "out.*"}] } }"#,
    );
    let server = config.server().shards(shards).start();
    let mut api = JsApi::new(server.user("a"));
    let republish = json!({"src": "in.a", "dest": "out.a"});
    api.create_stream("S", &json!({"subjects": ["in.a"], "storage": "memory", "max_msgs": 1, "republish": republish}));
    assert_eq!(api.ask("in.a", "x")["seq"], 1);
    // The message itself, the six copies of two laps and 16 later ones are republished, and each comes back twice.
    wait_until("the copies are stored", TIMEOUT, || api.stream_state("S")["last_seq"] == 47);
    let warning = "Stream 'A > S' does not republish some messages";
    wait_until("the log tells of it", TIMEOUT, || server.processes().any(|it| it.stderr().contains(warning)));
    assert_eq!(api.stream_state("S")["last_seq"], 47);
}

fn equal_parts_of_a_republished_message_pass_two_more_hops(shards: usize) {
    let server = Server::builder().shards(shards).args(&["-js", "-sd", "data"]).monitor().start();
    let mut api = JsApi::new(server.requester());
    for (name, next) in [("A", "B"), ("B", "C"), ("C", "D")] {
        api.create_stream(name, &json!({"subjects": [name], "republish": {"src": name, "dest": next}}));
    }
    let kept =
        ["Nats-Stream: IN", "Nats-Sequence: 1", "Nats-Time-Stamp: 2026-01-01T00:00:00Z", "Nats-Last-Sequence: 0"];
    (0..40).for_each(|_| api.send_with("A", "nowhere", &kept, "part"));
    wait_until("all have arrived", TIMEOUT, || api.messages("C") == 40);
    if replicas().is_none() {
        let counted =
            || server.get("/metrics").body.contains("leat_account_dropped_republishes_total{account=\"$G\"} 24");
        wait_until("the third hop drops all but 16", TIMEOUT, counted);
    }
}

#[test]
fn no_responders_names_the_subject_that_an_importer_has_sent() {
    let text = r#"
        jetstream { store_dir: jetstream }
        accounts {
          A { jetstream: enabled, exports: [{service: "$JS.API.>"}] }
          B { users: [{user: b, password: x}], imports: [{service: {account: A, subject: "$JS.API.>"}, to: "a.API.>"}] }
        }
        no_auth_user: b
    "#;
    let server = Config::new(text).server().start();
    let mut client = server.requester();
    client.send("SUB inbox 1\r\nPUB a.API.CONSUMER.MSG.NEXT.S.c inbox 0\r\n\r\n");
    assert_eq!(
        client.next_msg().headers,
        Some("NATS/1.0 503\r\nNats-Subject: a.API.CONSUMER.MSG.NEXT.S.c\r\n\r\n".into())
    );
}
