//! A stream of another account is copied with no more than the exports that the documentation of NATS names.

use super::*;
use crate::support::js_api::JsApi;

const ACCOUNTS: &str = r#"
no_auth_user: DATA
accounts {
  DATA {
    jetstream: enabled, users: [{ user: DATA, password: x }]
    exports: [
      { service: "$JS.origin.API.CONSUMER.CREATE.*", response_type: stream }
      { stream: "out.>" }
      { service: "$JS.FC.>" }
    ]
  }
  COPY {
    jetstream: enabled, users: [{ user: COPY, password: x }]
    imports: [
      { service: { account: DATA, subject: "$JS.origin.API.CONSUMER.CREATE.*" }, to: "JS.data.API.CONSUMER.CREATE.*" }
      { stream: { account: DATA, subject: "out.copy.>" } }
      { service: { account: DATA, subject: "$JS.FC.>" } }
    ]
  }
}
"#;

#[test]
fn consumers_deliveries_and_flow_control_suffice() {
    three_ways(|way| {
        let mut pair = Pair::start_with(way, "account: DATA", ACCOUNTS);
        let login = json!({"verbose": false, "headers": true, "user": "COPY", "pass": "x"});
        pair.copier.api = JsApi::new(pair.copier.server.connect().login(&login));
        // An older origin has to export more for the other retentions.
        let streams = Streams::create(&mut pair.origin, if way.knows_copiers() { &RETENTIONS } else { &["limits"] });
        streams.copy(&mut pair.copier, &json!({"external": {"api": "JS.data.API", "deliver": "out.copy"}}));
        streams.names().for_each(|name| pair.copier.await_joined(name));
        // More than the first window of flow control.
        for number in 1..=5 {
            let large = "x".repeat(if number < 5 { 700_000 } else { 1 });
            for name in streams.names() {
                assert_eq!(pair.origin.api.ask(&format!("{name}.{number}"), &large)["seq"], number);
            }
        }
        for (name, retention) in &streams.0 {
            pair.copier.await_messages(name, 5);
            pair.origin.await_messages(name, if *retention == "limits" { 5 } else { 0 });
        }
    });
}
