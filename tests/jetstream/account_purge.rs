//! The system account, and nobody else, deletes all streams of an account for good.

use serde_json::{Value, json};

use crate::support::config::Config;
use crate::support::js_api::{JsApi, error_of};
use crate::support::replicated::assert_settles;
use crate::support::shard_suite;

shard_suite!(one_shard = 1, two_shards = 2 => { accounts_are_purged_whether_configured_or_removed });

const REMOVED: &str = "REMOVED { jetstream: enabled, users: [{user: removed, password: x}] }";

fn text(more: &str) -> String {
    format!(
        r#"jetstream {{ store_dir: js }}
        system_account: SYS
        accounts {{
            SYS {{ users: [{{user: sys, password: x}}], exports: [{{service: "$JS.API.>"}}] }}
            PURGED {{ jetstream: enabled, users: [{{user: purged, password: x}}] }}
            KEPT {{ jetstream: enabled, users: [{{user: kept, password: x}}]
                    imports: [{{service: {{account: SYS, subject: "$JS.API.>"}}, to: "sys.>"}}] }}
            {more}
        }}"#
    )
}

fn accounts_are_purged_whether_configured_or_removed(shards: usize) {
    let config = Config::new(&text(REMOVED));
    let mut server = config.server().shards(shards).start();
    let users = ["purged", "removed", "kept"];
    for user in users {
        let mut api = JsApi::new(server.user(user));
        for name in ["A", "B", "C", "D"] {
            api.create_stream(name, &json!({}));
            api.create_consumer(name, "c", &json!({}));
            api.store(name, 1);
        }
        api.0.send("PUB $JS.API.ACCOUNT.PURGE.KEPT 0\r\n\r\nPUB sys.ACCOUNT.PURGE.KEPT 0\r\n\r\n");
        api.0.fence();
    }
    config.reload(&server, &text(""));
    let mut system = JsApi::new(server.user("sys"));
    for account in ["UNKNOWN", "PURGED", "REMOVED"] {
        let answer = system.request(&format!("ACCOUNT.PURGE.{account}"), &Value::Null);
        assert_eq!(answer, json!({"type": "io.nats.jetstream.api.v1.account_purge_response", "initiated": true}));
    }
    let mut api = JsApi::new(server.user("purged"));
    assert_settles("the account uses nothing", || {
        let info = api.expect("INFO", &Value::Null);
        [&info["streams"], &info["consumers"], &info["storage"]] == [0; 3]
    });
    assert_eq!(error_of(&api.create_stream("A", &json!({"max_msgs": 1}))), 0);
    server.kill();
    config.rewrite(&text(REMOVED));
    server.restart_same_port();
    let streams = users.map(|user| JsApi::new(server.user(user)).expect("INFO", &Value::Null)["streams"].take());
    assert_eq!(streams, [1, 0, 4]);
}
