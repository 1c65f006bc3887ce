//! An account without streams works with those of another one through its imports.

use serde_json::{Value, json};

use crate::support::config::Config;
use crate::support::js_api::JsApi;
use crate::support::{Client, Server};

const CONFIG: &str = r#"
jetstream { store_dir: store, domain: hub }
accounts {
  OWNER { jetstream: enabled, users: [{ user: o, password: o }],
    exports: [{ service: s, response_type: stream }, { service: "$JS.API.>", response_type: stream }] }
  GUEST { users: [{ user: g, password: g }], imports: [
    { service: { account: OWNER, subject: s } }, { service: { account: OWNER, subject: "$JS.API.CONSUMER.MSG.NEXT.S.*" } }] }
}"#;

fn start() -> (Server, JsApi, Client) {
    let server = Config::new(CONFIG).server().start();
    let log_in = |user| server.connect().login(&json!({"user": user, "pass": user, "headers": true, "verbose": false}));
    let (mut owner, mut guest) = (JsApi::new(log_in("o")), log_in("g"));
    owner.create_stream("S", &json!({"subjects": ["s"], "allow_batched": true}));
    guest.subscribe("inbox.>", "1");
    (server, owner, guest)
}

#[test]
fn a_fast_batch_is_answered_as_one() {
    let (_server, mut owner, mut guest) = start();
    (1..=3).for_each(|number| guest.send(format!("PUB s inbox.b.10.fail.{number}.{}.$FI 0\r\n\r\n", number - 1)));
    let [first, last] = [(); 2].map(|()| serde_json::from_str::<Value>(guest.next_msg().text()).unwrap());
    assert_eq!((&first["type"], &last["batch"], &last["count"]), (&json!("ack"), &json!("b"), &json!(3)));
    assert_eq!(owner.expect("STREAM.MSG.GET.S", &json!({"seq": 1}))["message"]["hdrs"], Value::Null);
}

#[test]
fn an_imported_call_may_name_the_domain() {
    let (_server, mut owner, mut guest) = start();
    owner.create_consumer("S", "c", &json!({"ack_policy": "explicit"}));
    for prefix in ["$JS.hub.API", "$JS.API"] {
        owner.ask("s", prefix);
        guest.send(format!("PUB {prefix}.CONSUMER.MSG.NEXT.S.c inbox.a 0\r\n\r\n"));
        assert_eq!(guest.next_msg().text(), prefix);
    }
    assert_eq!(owner.expect("CONSUMER.INFO.S.c", &Value::Null)["num_waiting"], 0);
}
