//! Consumers deliver only while their own client listens, in its account or through imports; and the server's events
//! reach the streams that import them.

use std::net::TcpStream;

use serde_json::{Value, json};

use crate::support::config::Config;
use crate::support::js_api::JsApi;
use crate::support::{Client, Msg, Server, TIMEOUT, shard_suite, wait_for, wait_until};

shard_suite!(one_shard = 1, two_shards = 2 => {
    a_wildcard_subscriber_wakes_no_push_consumer,
    a_push_consumer_follows_imports_across_reloads,
    an_imported_pull_ends_with_its_client,
    an_imported_pull_ends_with_its_import,
    an_imported_pull_outlasts_heartbeats_and_empty_messages,
    a_single_response_takes_one_message,
    audits_reach_a_stream_through_a_service_import,
    the_first_login_after_a_start_reaches_a_stream,
});

const STREAMED: &str = "response_type: stream";
const IMPORTS: &str = r#"{service: {account: OWNER, subject: "$JS.API.>"}, to: "far.>"}
    {stream: {account: OWNER, subject: "push.>"}}
    {stream: {account: SYS, subject: "$SYS.ACCOUNT.OWNER.CONNECT"}, to: LOGINS}"#;

fn text(export: &str, imports: &str) -> String {
    format!(
        r#"jetstream {{ store_dir: js }}
        system_account: SYS
        accounts {{
            SYS {{ exports: [{{stream: "$SYS.ACCOUNT.>"}}] }}
            OWNER {{ jetstream: enabled, users: [{{user: owner, password: x}}]
                     exports: [{{service: "$JS.API.>", {export}}}, {{stream: "push.>"}}]
                     imports: [{{service: {{account: GUEST, subject: AUDITS}}, to: "$JS.EVENT.ADVISORY.API"}}] }}
            GUEST {{ jetstream: enabled, users: [{{user: guest, password: x}}]
                     exports: [{{service: AUDITS}}], imports: [{imports}] }}
        }}"#
    )
}

/// The owner has the stream `S` with the pull consumer `c`.
fn start(shards: usize, export: &str) -> (Config, Server, JsApi) {
    let config = Config::new(&text(export, IMPORTS));
    let server = config.server().shards(shards).monitor().start();
    let mut owner = JsApi::new(server.user("owner"));
    owner.create_stream("S", &json!({}));
    owner.create_consumer("S", "c", &json!({}));
    (config, server, owner)
}

fn info(owner: &mut JsApi, consumer: &str) -> Value {
    owner.expect(&format!("CONSUMER.INFO.S.{consumer}"), &Value::Null)
}

/// A guest on that shard whose pull request waits.
fn waiting_guest(server: &Server, shard: usize, owner: &mut JsApi, request: &Value) -> Client {
    let mut guest =
        server.connect_on(shard).login(&json!({"verbose": false, "headers": true, "user": "guest", "pass": "x"}));
    let body = request.to_string();
    guest.send(format!("SUB inbox 1\r\nPUB far.CONSUMER.MSG.NEXT.S.c inbox {}\r\n{body}\r\n", body.len()));
    wait_until("the pull waits", TIMEOUT, || info(owner, "c")["num_waiting"] == 1);
    guest
}

/// Skips heartbeats.
fn next_delivery(client: &mut Client) -> Msg {
    wait_for("a delivery", TIMEOUT, || Some(client.next_msg()).filter(|message| message.reply.is_some()))
}

fn assert_owner_gets_next_message(owner: &mut JsApi) {
    owner.ask("S", "7");
    assert_eq!(owner.ask("$JS.API.CONSUMER.MSG.NEXT.S.c", r#"{"no_wait":true}"#), 7);
}

fn a_wildcard_subscriber_wakes_no_push_consumer(shards: usize) {
    let (_config, server, mut owner) = start(shards, STREAMED);
    let _onlookers = ["owner", "guest"].map(|user| {
        let mut client = server.user(user);
        client.send("SUB > 1\r\nSUB push.* workers 2\r\n");
        client.messages_to_fence();
        client
    });
    owner.ask("S", "job");
    for (name, user, group) in [("a", "owner", ""), ("b", "owner", "workers"), ("d", "guest", "")] {
        let config = json!({"deliver_subject": format!("push.{name}"), "deliver_group": group, "ack_policy": "none"});
        owner.create_consumer("S", name, &config);
        let waiting = info(&mut owner, name);
        assert_eq!((&waiting["num_pending"], &waiting["push_bound"]), (&json!(1), &Value::Null), "{name}");
        let mut client = server.user(user);
        client.send(format!("SUB push.{name} {group} 1\r\n"));
        wait_until("the job is delivered", TIMEOUT, || info(&mut owner, name)["num_pending"] == 0);
    }
}

fn a_push_consumer_follows_imports_across_reloads(shards: usize) {
    let (config, server, mut owner) = start(shards, STREAMED);
    owner.create_consumer("S", "p", &json!({"deliver_subject": "push.p", "ack_policy": "none"}));
    let mut guest = server.user("guest");
    guest.subscribe("push.p", "1");
    wait_until("the consumer is bound", TIMEOUT, || info(&mut owner, "p")["push_bound"] == true);
    config.reload(&server, &text(STREAMED, ""));
    owner.ask("S", "meanwhile");
    assert_eq!(info(&mut owner, "p")["num_pending"], 1);
    config.reload(&server, &text(STREAMED, IMPORTS));
    assert_eq!(guest.next_msg().text(), "meanwhile");
}

fn an_imported_pull_ends_with_its_client(shards: usize) {
    let (_config, server, mut owner) = start(shards, STREAMED);
    for shard in 0..shards {
        let mut guest = waiting_guest(&server, shard, &mut owner, &json!({"batch": 5}));
        guest.send("UNSUB 1\r\n");
        guest.fence();
        assert_owner_gets_next_message(&mut owner);
    }
}

fn an_imported_pull_ends_with_its_import(shards: usize) {
    let (config, server, mut owner) = start(shards, STREAMED);
    let _guest = waiting_guest(&server, 0, &mut owner, &json!({"batch": 5}));
    config.reload(&server, &text(STREAMED, ""));
    assert_owner_gets_next_message(&mut owner);
}

fn an_imported_pull_outlasts_heartbeats_and_empty_messages(shards: usize) {
    let (_config, server, mut owner) = start(shards, r#"response_type: stream, response_threshold: "2s""#);
    let request = json!({"batch": 2, "expires": 60_000_000_000_u64, "idle_heartbeat": 100_000_000});
    let mut guest = waiting_guest(&server, shards - 1, &mut owner, &request);
    // Together they take longer than the threshold.
    guest.next_msgs(21);
    for payload in ["", "second"] {
        owner.ask("S", payload);
        assert_eq!(next_delivery(&mut guest).text(), payload);
    }
}

fn a_single_response_takes_one_message(shards: usize) {
    let (_config, server, mut owner) = start(shards, "response_type: singleton");
    let request = json!({"batch": 5, "expires": 60_000_000_000_u64, "idle_heartbeat": 100_000_000});
    let mut guest = waiting_guest(&server, 0, &mut owner, &request);
    assert_eq!(guest.next_msg().reply, None, "a heartbeat");
    owner.ask("S", "first");
    assert_eq!(next_delivery(&mut guest).text(), "first");
    assert_owner_gets_next_message(&mut owner);
}

fn audits_reach_a_stream_through_a_service_import(shards: usize) {
    let (_config, server, mut owner) = start(shards, STREAMED);
    let mut guest = JsApi::new(server.user("guest"));
    guest.create_stream("AUDITS", &json!({}));
    info(&mut owner, "c");
    wait_until("the request is recorded", TIMEOUT, || guest.messages("AUDITS") > 0);
}

fn the_first_login_after_a_start_reaches_a_stream(shards: usize) {
    let config = Config::new(&text(STREAMED, IMPORTS));
    let mut server = config.server().shards(shards).start();
    JsApi::new(server.user("guest")).create_stream("LOGINS", &json!({}));
    server.kill();
    let address = server.addr();
    let early = std::thread::spawn(move || {
        let socket = wait_for("the port is open", TIMEOUT, || (0..100).find_map(|_| TcpStream::connect(address).ok()));
        Client::greeted(socket).login(&json!({"verbose": false, "user": "owner", "pass": "x"}))
    });
    server.restart_same_port();
    let _owner = early.join().expect("the owner logs in");
    let mut guest = JsApi::new(server.user("guest"));
    wait_until("the login is recorded", TIMEOUT, || guest.messages("LOGINS") == 1);
}
