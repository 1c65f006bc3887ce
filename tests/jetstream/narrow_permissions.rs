//! A permission for one consumer, stream or key reaches no other, whatever the rest of the subject or the body names.

use serde_json::{Value, json};

use crate::jetstream::worker::{request, status};
use crate::support::config::Config;
use crate::support::js_api::JsApi;
use crate::support::shard_suite;

shard_suite!(one_shard = 1, two_shards = 2 => {
    a_request_acts_on_what_its_subject_names,
    permissions_apply_under_the_name_of_the_own_domain,
});

const USERS: &str = r#"
jetstream { store_dir: jetstream }
accounts { A { jetstream: enabled, users: [
  { user: admin, password: p }
  { user: worker, password: p, permissions { publish: [
    "$JS.ACK.A.>", "$JS.ACK._.mine.>", "$JS.API.STREAM.*.A", "$JS.API.CONSUMER.CREATE.A.mine", "$JS.API.DIRECT.GET.B.key"
  ] } }
] } }
"#;

fn a_request_acts_on_what_its_subject_names(shards: usize) {
    let config = Config::new(USERS);
    let server = config.server().shards(shards).start();
    // All clients share one inbox, so each connects when its turn has come.
    let connect = |user: &str| {
        let login = json!({"verbose": false, "headers": true, "no_responders": true, "user": user, "pass": "p"});
        JsApi::new(server.connect().login(&login))
    };
    let mut admin = connect("admin");
    for (stream, consumer) in [("A", "mine"), ("B", "c")] {
        admin.create_stream(stream, &json!({"allow_direct": true}));
        admin.create_consumer(stream, consumer, &Value::Null);
    }
    admin.store("B", 1);

    let mut worker = connect("worker");
    // `NUmM6cRx` is the hash of the account's name.
    for scope in ["A.mine", "A.NUmM6cRx", "_.mine"] {
        worker.0.send(request(&format!("$JS.ACK.{scope}.B.c.1.1.1.1.0"), "+NXT"));
        assert_eq!(status(&worker.0.next_msg()), "503", "{scope}");
    }

    for (call, body) in [
        ("STREAM.CREATE.A", json!({"name": "C"})),
        ("STREAM.UPDATE.A", json!({"name": "B"})),
        ("STREAM.RESTORE.A", json!({"config": {"name": "C"}, "state": {}})),
        ("CONSUMER.CREATE.A.mine", json!({"stream_name": "B", "config": {}})),
        ("CONSUMER.CREATE.A.mine", json!({"stream_name": "A", "config": {"durable_name": "other"}})),
    ] {
        worker.refusal(call, &body);
    }
    for body in [r#"{"seq":1}"#, r#"{"last_by_subj":"B"}"#, r#"{"multi_last":["B"]}"#] {
        worker.0.send(request("$JS.API.DIRECT.GET.B.key", body));
        assert_eq!(worker.0.next_msg().text(), "", "{body}");
    }

    let mut admin = connect("admin");
    admin.0.send(request("$JS.ACK._.NUmM6cRx.B.c.1.1.1.1.0", "+NXT"));
    assert_eq!(admin.0.next_msg().text(), "x");
}

fn permissions_apply_under_the_name_of_the_own_domain(shards: usize) {
    let config = Config::new(
        r#"jetstream { store_dir: jetstream, domain: hub }
        accounts {
          A { jetstream: enabled, imports: [{service: {account: B, subject: "$JS.hub.API.INFO"}}], users: [
            { user: denied, password: x, permissions { publish { deny: ["$JS.API.STREAM.>", "$KV.b.>", "$OBJ.>"] } } }
            { user: plain, password: x, permissions { publish { allow: "$JS.API.>", deny: "$JS.hub.API.*.LIST" } } }
            { user: domain, password: x, permissions { publish: "$JS.hub.API.>" } }
          ] }
          B { exports: [{service: ">"}] }
        }"#,
    );
    let server = config.server().shards(shards).start();
    for (user, call, is_allowed) in [
        ("denied", "hub.API.STREAM.DELETE.S", false),
        ("denied", "hub.API.$KV.b.key", false),
        ("denied", "hub.API.$OBJ.b.M.name", false),
        ("denied", "hub.API.$KV.other.key", true),
        ("plain", "hub.API.STREAM.NAMES", true),
        ("plain", "edge.API.STREAM.NAMES", false),
        ("plain", "hub.API.STREAM.LIST", false),
        ("plain", "hub.API.$KV.b.key", false),
        ("plain", "hub.API.INFO", false),
        ("domain", "hub.API.STREAM.NAMES", true),
    ] {
        let mut client = server.user(user);
        client.publish(&format!("$JS.{call}"), "");
        let said = String::from_utf8(client.fence()).expect("the protocol is text");
        assert_eq!(!said.contains("Permissions Violation"), is_allowed, "{user} on {call}: {said}");
    }
}
