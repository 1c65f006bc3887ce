//! The latency of exported services, with the responder on the same server and on another one.

use nkeys::KeyPair;
use serde_json::{Value, json};

use super::{ONLY, PARENT, assert_same, client, document, records, send, trace};
use crate::cluster::nodes::Kind::{self, Leat, Reference};
use crate::cluster::sites::{Site, cluster, talk};
use crate::support::jwt::{World, user_jwt};
use crate::support::{Client, TIMEOUT, side_by_side, wait_until};

const ACCOUNTS: &str = r#"
accounts {
  A {
    users: [{user: A, password: x}]
    imports: [
      {service: {account: B, subject: "all.*"}}
      {service: {account: B, subject: shared}, share: true}
      {service: {account: B, subject: marked}}
      {service: {account: B, subject: slow}}
    ]
  }
  B {
    users: [{user: B, password: x}]
    exports: [
      {service: "all.*", latency: results}
      {service: shared, latency: results}
      {service: marked, latency: {sampling: headers, subject: results}}
      {service: slow, latency: results, threshold: "100ms"}
    ]
  }
}
"#;

fn answer(responder: &mut Client) {
    let request = responder.next_msg();
    responder.publish(&request.reply.expect("a request"), "done");
}

/// The next document, without times and ids.
fn result(listener: &mut Client) -> Value {
    let event = document(&listener.next_msg());
    let [service, system, total] = ["service", "system", "total"].map(|name| event[name].as_u64().expect("a time"));
    assert!(service + system <= total && (total > 0) == (event["status"] == 200), "{event}");
    assert!(["id", "timestamp", "start"].iter().all(|name| event[name].is_string()), "{event}");
    let party = |party: &Value| json!(["acc", "name", "user", "server", "kind"].map(|name| &party[name]));
    let [kind, status, description, header] = ["type", "status", "description", "header"].map(|name| &event[name]);
    json!([kind, status, description, header, party(&event["requestor"]), party(&event["responder"])])
}

#[test]
fn each_ending_of_a_request_has_its_document() {
    let outcomes = side_by_side([Leat(2), Reference], |kind| {
        let site = Site::start(kind, &format!("server_name: S\n{ACCOUNTS}"));
        let mut listener = client(&site.server, 1, "B", "listener", &["results"]);
        let mut responder = client(&site.server, 1, "B", "responder", &["all.a", "shared", "marked"]);
        let mut outcomes = Vec::new();
        for shard in 0..2 {
            let mut requestor = client(&site.server, shard, "A", "requestor", &["inbox"]);
            for (subject, fields, is_measured) in [
                ("all.a", &[][..], true),
                ("shared", &[], true),
                ("marked", &[], false),
                ("marked", &["X-B3-Sampled: 0", "X-B3-TraceId: 7"], false),
                ("marked", &[PARENT, "tracestate: a=b", "Other: c"], true),
                ("marked", &["uber-trace-id: 1:2:3:1", "uberctx-a: b"], true),
                ("marked", &["X-B3-TraceId: 7", "X-B3-SpanId: 8"], true),
                ("marked", &["b3: 1-2-1"], true),
            ] {
                send(&mut requestor, &format!("{subject} inbox"), fields);
                answer(&mut responder);
                assert_eq!(requestor.next_msg().text(), "done");
                outcomes.extend(is_measured.then(|| result(&mut listener)));
            }
        }
        let _silent = client(&site.server, 0, "B", "silent", &["slow", "all.silent"]);
        let mut requestor = client(&site.server, 0, "A", "requestor", &["inbox"]);
        for subject in ["all.silent", "all.nobody inbox", "slow inbox"] {
            send(&mut requestor, subject, &[]);
            outcomes.push(result(&mut listener));
        }
        send(&mut requestor, "all.a inbox", &[]);
        requestor.send("UNSUB 0\r\n");
        outcomes.push(result(&mut listener));
        outcomes
    });
    assert_same(&outcomes[0], &outcomes[1]);
    assert_eq!(outcomes[0][12..].iter().map(|outcome| &outcome[1]).collect::<Vec<_>>(), [400, 503, 504, 408]);
    assert_eq!((&outcomes[0][0][4][1], &outcomes[0][1][4][1]), (&Value::Null, &json!("requestor")));
}

#[test]
fn a_document_is_no_larger_than_a_message_may_be() {
    let site = Site::start(Leat(1), &format!("max_payload: 4096\n{ACCOUNTS}"));
    let mut listener = client(&site.server, 0, "B", "listener", &["results"]);
    let escaped = format!("X-B3-A: {}", "\x01".repeat(1000));
    let mut requestor = client(&site.server, 0, "A", "requestor", &[]);
    send(&mut requestor, "marked inbox", &["X-B3-Sampled: 1", &escaped]);
    let event = document(&listener.next_msg());
    assert_eq!((&event["status"], &event["header"]), (&json!(503), &Value::Null));
}

#[test]
fn the_halves_of_two_servers_make_one_document() {
    let pairs: [[Kind; 2]; 3] = [[Leat(2), Reference], [Reference, Leat(2)], [Leat(2), Leat(2)]];
    side_by_side(pairs, |[asking, answering]| {
        let first = Site::start(asking, &format!("server_name: S0\n{ACCOUNTS}{}", cluster("", &[])));
        let second = Site::start(answering, &format!("server_name: S1\n{ACCOUNTS}{}", cluster("", &[first.route])));
        first.await_routes(4);
        for shard in 0..2 {
            let mut listener = client(&first.server, 0, "B", "listener", &["results"]);
            let subject = format!("all.{shard}");
            let mut responder = client(&second.server, shard, "B", "responder", &[&subject]);
            let mut requestor = client(&first.server, shard, "A", "requestor", &["inbox"]);
            talk(&mut listener, &mut responder);
            // The system account has a route of its own, whose interest may come later.
            wait_until("the responder is named", TIMEOUT, || {
                send(&mut requestor, &format!("{subject} inbox"), &[]);
                answer(&mut responder);
                let event = listener.next_msg_within(TIMEOUT / 10).map(|event| document(&event)).unwrap_or_default();
                event["responder"]["name"] == "responder" && event["responder"]["server"] == "S1"
            });
            listener.expect_nothing();
        }
    });
}

#[test]
fn tokens_ask_for_traces_and_latency_too() {
    let (world, exporter) = (World::new(), KeyPair::new_account());
    let exports = json!({"exports": [
        {"subject": "help", "type": "service", "allow_trace": true, "service_latency": {"sampling": "headers", "results": "results"}},
    ], "imports": [{"subject": "news", "type": "stream", "account": world.account.public_key(), "allow_trace": true}]});
    let imports = json!({"trace": {"dest": "trace"}, "exports": [{"subject": "news", "type": "stream"}],
        "imports": [{"subject": "help", "type": "service", "account": exporter.public_key()}]});
    let accounts =
        [(&world.account, world.account(&imports)), (&exporter, world.account_of(&exporter, &exports, &json!({})))];
    let site = Site::start(Leat(2), &world.text(&accounts, ""));
    let login = |account: &KeyPair, subjects: &[&str]| {
        let client = site.server.connect();
        let mut options = world.connect(&client, &user_jwt(account, &world.user, &json!({})));
        options["headers"] = json!(true);
        let mut client = client.login(&options);
        subjects.iter().for_each(|subject| client.subscribe(subject, subject));
        client
    };
    let (mut sender, mut responder) =
        (login(&world.account, &["trace"]), login(&exporter, &["help", "news", "results"]));
    let _inbox = login(&world.account, &["inbox"]);
    for (subject, fields) in [("news", ONLY), ("help inbox", &[PARENT])] {
        let event = &trace(&mut sender, subject, fields)[0];
        assert!(records(event).iter().any(|record| record["type"] == "eg"), "{event}");
    }
    answer(&mut responder);
    assert_eq!(result(&mut responder)[1], 200);
}
