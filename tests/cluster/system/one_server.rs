//! What requests do to a server, what they must not give away, and what they cost while nobody asks.

use std::fs;
use std::time::Duration;

use serde_json::json;

use super::{ACCOUNTS, KINDS, Site, ask, document, event, listener, login, request};
use crate::cluster::nodes::Kind;
use crate::support::jwt::World;
use crate::support::{Client, TIMEOUT, wait_until};

#[test]
fn filters_choose_servers_and_bad_bodies_are_refused() {
    for kind in KINDS {
        let site = Site::start(kind, "north-1", &super::cluster_block(None));
        let mut sys = site.user("sys");
        for (filter, passes) in [
            (json!({"server_name": "rth", "host": "127.", "cluster": "C", "tags": ["BLUE", "az:1"]}), true),
            (json!({"server_name": "north-1", "exact_match": true}), true),
            (json!({"server_name": "north", "exact_match": true}), false),
            (json!({"host": "10."}), false),
            (json!({"cluster": "D"}), false),
            (json!({"domain": "hub"}), false),
            (json!({"tags": ["blue", "red"]}), false),
        ] {
            request(&mut sys, "$SYS.REQ.SERVER.PING.LEAFZ", &filter.to_string(), 1);
            // Requests are answered in order.
            assert_eq!(ask(&mut sys, &site.subject("IDZ"), "")["data"].is_object(), passes, "{kind:?} {filter}");
            sys.next_msgs(usize::from(passes));
        }
        for body in ["{", "[]", "\u{0}", r#"{"limit":"x"}"#, r#"{"cid":-1}"#, r#"{"tags":1}"#] {
            sys.publish("$SYS.SERVER.X.STATSZ", body);
            assert_eq!(ask(&mut sys, &site.subject("CONNZ"), body)["error"]["code"], 400, "{kind:?} {body}");
        }
    }
}

#[test]
fn clients_are_sent_away_and_kicked() {
    for kind in KINDS {
        let site = Site::start(kind, "one", "");
        let (mut sys, mut gone) = (site.user("sys"), listener(&site, "$SYS.ACCOUNT.B.DISCONNECT"));
        let (mut old, mut new, mut options) = (site.user("b"), site.server.connect(), login("b"));
        options["protocol"] = json!(1);
        new.send(format!("CONNECT {options}\r\n"));
        new.fence();
        new.fence();
        let mut error =
            |service, cid| ask(&mut sys, &site.subject(service), &format!("{{\"cid\":{cid}}}"))["error"].take();
        assert_eq!(error("LDM", old.cid())["code"], 500);
        assert_eq!(error("LDM", new.cid()), json!(null));
        assert_eq!(new.next_info()["ldm"], true);
        assert_eq!(error("KICK", old.cid()), json!(null));
        old.expect_close();
        assert_eq!(document(&gone.next_msg())["reason"], "Kicked");
        new.expect_nothing();
    }
}

#[test]
fn a_request_reloads_the_configuration() {
    for kind in KINDS {
        let site = Site::start(kind, "one", "");
        let mut sys = site.user("sys");
        site.config.rewrite("accounts {");
        assert_eq!(ask(&mut sys, &site.subject("RELOAD"), "")["error"]["code"], 500);
        site.config.rewrite(&format!("server_name: one\n{}", ACCOUNTS.replace("FEW", "NEW")));
        assert_eq!(ask(&mut sys, &site.subject("RELOAD"), "")["error"], json!(null));
        let names = ask(&mut sys, &site.subject("ACCOUNTZ"), "")["data"]["accounts"].to_string();
        assert!(names.contains("NEW") && !names.contains("FEW"), "{kind:?}: {names}");
    }
}

#[test]
fn events_reach_accounts_that_import_them() {
    let text = r#"system_account: SYS, accounts {
        SYS {exports: [{stream: "$SYS.>"}]}
        A {users: [{user: a, password: x}], imports: [{stream: {account: SYS, subject: "$SYS.>"}}]}
    }"#;
    let site = Site::with(Kind::Leat(2), text);
    let mut a = site.user("a");
    a.send("SUB $SYS.> 1\r\n");
    event(&mut a, |it| it["statsz"].is_object());
    let other = site.user("a");
    event(&mut a, |it| it["client"]["id"] == other.cid());
}

#[test]
fn an_account_learns_nothing_of_others() {
    let site = Site::with(Kind::Leat(2), &ACCOUNTS.replace("FEW", "PING"));
    let (mut asking, other) = (site.user("few"), site.user("b"));
    let by_id = ask(&mut asking, "$SYS.REQ.SERVER.PING.CONNZ", &json!({"cid": other.cid()}).to_string());
    assert_eq!(by_id["data"]["connections"], json!([]));
    let statistics = ask(&mut asking, "$SYS.REQ.ACCOUNT.PING.STATZ", "");
    assert_eq!(statistics["data"]["account_statz"].as_array().map(Vec::len), Some(1));
    for subject in ["$SYS.REQ.SERVER.PING", "$SYS.REQ.ACCOUNT.B.CONNZ", &site.subject("KICK")] {
        request(&mut asking, subject, "", 1);
        expect_no_responder(&mut asking);
    }
}

#[test]
fn tokens_are_shown_unless_they_are_all_that_a_login_needs() {
    let world = World::new();
    let token = world.account(&json!({}));
    let site = Site::with(Kind::Leat(1), &world.text(&[(&world.account, token.clone())], ""));
    for is_bearer in [false, true] {
        let (jwt, client) = (world.user_jwt(&json!({"bearer_token": is_bearer})), site.server.connect());
        let options = world.connect(&client, &jwt);
        let mut client = client.login(&options);
        let all = ask(&mut client, "$SYS.REQ.ACCOUNT.PING.CONNZ", r#"{"auth":true}"#);
        assert_eq!(all.to_string().contains(&jwt), !is_bearer);
        let (user, account) = (world.user.public_key(), world.account.public_key());
        let expected = json!({"user": user, "account": account, "account_name": "acc", "user_name": "usr"});
        assert_eq!(ask(&mut client, "$SYS.REQ.USER.INFO", "")["data"], expected);
    }
    let detail = &site.server.get_json(&format!("/accountz?acc={}", world.account.public_key()))["account_detail"];
    assert_eq!((&detail["jwt"], &detail["decoded_jwt"]["name"]), (&json!(token), &json!("acc")));
}

#[test]
fn the_thread_sleeps_while_nobody_listens_and_needs_no_http_port() {
    let config = crate::support::config::Config::new(ACCOUNTS);
    let server = config.server().shards(2).start();
    let wakes = || {
        let threads = fs::read_dir(format!("/proc/{}/task", server.pid())).expect("the server runs").flatten();
        let mut states = threads.filter_map(|thread| fs::read_to_string(thread.path().join("status")).ok());
        let status = states.find(|status| status.contains("leat-system") && status.contains("sleeping"))?;
        status.lines().find(|line| line.starts_with("voluntary_ctxt_switches")).map(str::to_owned)
    };
    let sleeps_through_a_client = || {
        let before = wakes();
        server.connect().login(&login("b")).expect_silence(Duration::from_millis(300));
        before.is_some() && wakes() == before
    };
    wait_until("a client comes and goes unnoticed", TIMEOUT, sleeps_through_a_client);
    let mut sys = server.connect().login(&login("sys"));
    sys.send("SUB $SYS.SERVER.*.STATSZ 1\r\n");
    event(&mut sys, |it| it["statsz"]["connections"] == 1 && it["statsz"]["subscriptions"] == 1);
}

#[test]
fn a_request_that_finds_no_room_has_no_responder() {
    let site = Site::start(Kind::Leat(1), "one", "max_payload: 10MB");
    let mut sys = site.user("sys");
    request(&mut sys, &site.subject("VARZ"), &" ".repeat(9 << 20), 1);
    expect_no_responder(&mut sys);
    assert_eq!(ask(&mut sys, &site.subject("IDZ"), "")["name"], "one");
    site.server.await_stderr("The system account does not keep up: dropped 1 requests and 0 events");
}

#[test]
fn without_a_system_account_nobody_answers() {
    for kind in KINDS {
        let site = Site::with(kind, "no_system_account: true");
        let mut client = site.server.requester();
        request(&mut client, "$SYS.REQ.USER.INFO", "", 1);
        expect_no_responder(&mut client);
        assert_eq!(site.server.get_json("/accountz")["accounts"], json!(["$G"]));
    }
}

fn expect_no_responder(client: &mut Client) {
    let answer = client.next_msg();
    assert!(answer.headers.as_ref().is_some_and(|status| status.starts_with(b"NATS/1.0 503")), "{answer:?}");
}

/// The shard is still busy with what follows the request when the answer is ready.
#[test]
fn an_answer_finds_a_subscription_that_other_shards_do_not_know_yet() {
    let site = Site::start(Kind::Leat(2), "S", "");
    let request = format!("SUB in 1\r\nUNSUB 1 1\r\nPUB {} in 0\r\n\r\n", site.subject("IDZ"));
    let request = request + &"PUB x 0\r\n\r\n".repeat(5000);
    for mut operator in [(); 8].map(|()| site.user("sys")) {
        operator.send(&request);
        assert_eq!(document(&operator.next_msg())["id"], site.id);
    }
}
