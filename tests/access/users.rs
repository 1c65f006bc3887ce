//! Who may connect, and what users may publish, subscribe to and receive, as configuration files say it. The expected
//! bytes are those of nats-server for the same files and the same input.

use super::permissions::RULES;
use serde_json::json;

use crate::support::config::Config;
use crate::support::{Client, Server, TIMEOUT, shard_suite, wait_until};

shard_suite!(one_shard = 1, three_shards = 3 => {
    users_log_in_with_passwords_and_hashes,
    nkeys_sign_the_nonce,
    commands_behind_connect_wait_for_the_verdict,
    accounts_are_separate,
    accounts_have_limits,
    the_user_without_credentials,
    users_of_the_system_account_shut_nobody_out,
    a_system_account_without_users_is_no_open_door,
    connection_types_are_checked,
    empty_lists_restrict_nothing,
    what_pedantic_clients_are_told,
    subjects_of_the_system_account,
    refused_clients_are_reported_in_their_account,
    an_account_without_subscriptions,
});

mod alone;

/// bcrypt of "hashed", cost 4.
fn hash() -> String {
    bcrypt::hash("hashed", 4).expect("a hash")
}

pub(crate) fn log_in(server: &Server, user: &str, pass: &str) -> Client {
    server.connect().login(&json!({"user": user, "pass": pass, "verbose": false, "pedantic": false, "headers": true}))
}

fn expect_refused(mut client: Client, connect: &serde_json::Value) {
    client.send(format!("CONNECT {connect}\r\n"));
    client.expect_then_close("-ERR 'Authorization Violation'\r\n");
}

fn users_log_in_with_passwords_and_hashes(shards: usize) {
    let hash = hash();
    let config = Config::new(&format!(
        "authorization {{ users: [ {{ user: plain, password: s3cret }}, {{ user: hashed, password: \"{hash}\" }} ] }}"
    ));
    let server = config.server().shards(shards).monitor().start();
    assert_eq!(server.connect().info()["auth_required"], true);
    let mut plain = log_in(&server, "plain", "s3cret");
    let mut hashed = log_in(&server, "hashed", "hashed");
    hashed.send("SUB foo 1\r\nPING\r\n");
    hashed.expect("PONG\r\n");
    plain.publish("foo", "hi");
    hashed.expect("MSG foo 1 2\r\nhi\r\n");
    for (user, pass) in [("plain", "hashed"), ("hashed", "s3cret"), ("hashed", ""), ("nobody", "s3cret")] {
        expect_refused(server.connect(), &json!({"user": user, "pass": pass}));
    }
    expect_refused(server.connect(), &json!({}));
    let mut silent = server.connect();
    silent.send("PING\r\n");
    silent.expect_then_close("-ERR 'Authorization Violation'\r\n");
    let connz = server.get_json("/connz?auth=1");
    let users: Vec<_> =
        connz["connections"].as_array().expect("a list").iter().map(|conn| &conn["authorized_user"]).collect();
    assert!(users.contains(&&json!("plain")) && users.contains(&&json!("hashed")), "{users:?}");

    let config = Config::new(&format!("authorization {{ token: \"{hash}\" }}"));
    let server = config.server().shards(shards).start();
    server.connect().login(&json!({"auth_token": "hashed", "verbose": false})).fence();
    expect_refused(server.connect(), &json!({"auth_token": "s3cret"}));
}

fn nkeys_sign_the_nonce(shards: usize) {
    let pair = nkeys::KeyPair::new_user();
    let other = nkeys::KeyPair::new_user();
    let config = Config::new(&format!("authorization {{ users: [ {{ nkey: {} }} ] }}", pair.public_key()));
    let server = config.server().shards(shards).start();
    let connect = |client: &Client, signer: &nkeys::KeyPair, encode: fn(&[u8]) -> String| {
        let nonce = client.info()["nonce"].as_str().expect("a nonce").to_owned();
        assert_eq!(nonce.len(), 15);
        let sig = encode(&signer.sign(nonce.as_bytes()).expect("a signature"));
        json!({"nkey": pair.public_key(), "sig": sig, "verbose": false})
    };
    for encode in [
        |bytes: &[u8]| data_encoding::BASE64URL_NOPAD.encode(bytes),
        |bytes: &[u8]| data_encoding::BASE64.encode(bytes),
    ] {
        let client = server.connect();
        let mut options = connect(&client, &pair, encode);
        client.login(&options).fence();
        let mut client = server.connect();
        options = connect(&client, &pair, encode);
        options["protocol"] = json!(1);
        client.send(format!("CONNECT {options}\r\nPING\r\n"));
        client.expect("PONG\r\n");
        assert_eq!(client.next_info()["nonce"], json!(null), "there is nothing more to sign");
        let client = server.connect();
        let options = connect(&client, &other, encode);
        expect_refused(client, &options);
    }
    let options = connect(&server.connect(), &pair, |bytes| data_encoding::BASE64.encode(bytes));
    expect_refused(server.connect(), &options);
    expect_refused(server.connect(), &json!({"nkey": pair.public_key()}));
    expect_refused(server.connect(), &json!({"nkey": other.public_key(), "sig": "x"}));
}

/// What follows CONNECT in the same write is executed after the login, whole and in order; others are served meanwhile.
fn commands_behind_connect_wait_for_the_verdict(shards: usize) {
    let slow = bcrypt::hash("slow", 10).expect("a hash");
    let config = Config::new(&format!(
        "authorization {{ timeout: 60, users: [ {{ user: slow, password: \"{slow}\" }}
            {{ user: fast, password: fast }} ] }}"
    ));
    let server = config.server().shards(shards).start();
    let mut waiting: Vec<Client> = (0..8).map(|_| server.connect()).collect();
    for (n, client) in waiting.iter_mut().enumerate() {
        let body = "x".repeat(n * 10_000);
        client.send(format!(
            "CONNECT {{\"user\":\"slow\",\"pass\":\"slow\",\"verbose\":false}}\r\nSUB a{n} 1\r\nPUB a{n} {}\r\n{body}\r\nPING\r\n",
            body.len()
        ));
    }
    log_in(&server, "fast", "fast").fence();
    for (n, client) in waiting.iter_mut().enumerate() {
        let body = "x".repeat(n * 10_000);
        client.expect(format!("MSG a{n} 1 {}\r\n{body}\r\nPONG\r\n", body.len()));
    }
    let mut wrong = server.connect();
    wrong.send("CONNECT {\"user\":\"slow\",\"pass\":\"wrong\"}\r\nPUB a0 1\r\nx\r\nPING\r\n");
    wrong.expect_then_close("-ERR 'Authorization Violation'\r\n");
    waiting[0].expect_nothing();
    // The verdict may come before a message is whole.
    let body = "x".repeat(200_000);
    let mut large = server.connect();
    large.send(format!(
        "CONNECT {{\"user\":\"slow\",\"pass\":\"slow\",\"verbose\":false}}\r\nPUB a0 200000\r\n{body}\r\nPING\r\n"
    ));
    large.expect("PONG\r\n");
    waiting[0].expect(format!("MSG a0 1 200000\r\n{body}\r\n"));
    // Gone before the verdict: nobody is left behind.
    for _ in 0..4 {
        let mut gone = server.connect();
        gone.send("CONNECT {\"user\":\"slow\",\"pass\":\"slow\"}\r\n");
    }
    log_in(&server, "slow", "slow").fence();
}

fn accounts_are_separate(shards: usize) {
    let config = Config::new(
        "accounts { A { users: [ { user: a1, password: x }, { user: a2, password: x } ] }
                    B { users: [ { user: b, password: x } ] } }
         authorization { users: [ { user: g, password: x } ] }",
    );
    let server = config.server().shards(shards).monitor().start();
    let mut clients: Vec<Client> = ["a1", "a2", "b", "g"].iter().map(|user| log_in(&server, user, "x")).collect();
    for client in &mut clients {
        client.send("SUB foo 1\r\nSUB foo q 2\r\nPING\r\n");
        client.expect("PONG\r\n");
    }
    clients[0].publish("foo", "for A");
    let counts: Vec<usize> = clients.iter_mut().map(|client| client.messages_to_fence().len()).collect();
    assert_eq!(counts[0] + counts[1], 3, "both subscriptions and one member of the group: {counts:?}");
    assert_eq!(counts[2..], [0, 0]);
    // No responders is said within the account.
    let mut asking = server.connect().login(&json!({
        "user": "b", "pass": "x", "verbose": false, "headers": true, "no_responders": true, "protocol": 1
    }));
    let info = asking.next_info();
    assert_eq!((&info["remote_account"], &info["acc_is_sys"]), (&json!("B"), &json!(null)));
    asking.send("SUB r 1\r\nPUB bar r 1\r\nx\r\n");
    asking.expect("HMSG r 1 35 35\r\nNATS/1.0 503\r\nNats-Subject: bar\r\n\r\n\r\n");
    let connz = server.get_json("/connz?acc=A");
    assert_eq!(connz["num_connections"], 2);
}

fn accounts_have_limits(shards: usize) {
    let config = Config::new(
        "accounts { A { users: [ { user: a, password: x } ]
                        limits { max_connections: 2, max_subscriptions: 1, max_payload: 10 } } }
         authorization { users: [ { user: g, password: x } ] }",
    );
    let server = config.server().shards(shards).start();
    let mut first = log_in(&server, "a", "x");
    first.send("SUB foo 1\r\nSUB bar 2\r\nPING\r\n");
    first.expect("-ERR 'maximum subscriptions exceeded'\r\nPONG\r\n");
    let mut second = log_in(&server, "a", "x");
    second.fence();
    let mut third = server.connect();
    third.send("CONNECT {\"user\":\"a\",\"pass\":\"x\",\"verbose\":false}\r\nPING\r\n");
    third.expect_then_close("-ERR 'maximum account active connections exceeded'\r\n");
    log_in(&server, "g", "x").fence();
    second.send("PUB foo 11\r\n");
    second.expect_then_close("-ERR 'Maximum Payload Violation'\r\n");
    // Who leaves makes room.
    wait_until("room for a client", TIMEOUT, || {
        let mut client = server.connect();
        client.send("CONNECT {\"user\":\"a\",\"pass\":\"x\",\"verbose\":false}\r\nPING\r\n");
        client.read_up_to(6) == b"PONG\r\n"
    });
}

fn the_user_without_credentials(shards: usize) {
    let config = Config::new(
        "accounts { A { users: [ { user: a, password: x, permissions: { publish: \"foo\" } } ] } }
         no_auth_user: a",
    );
    let server = config.server().shards(shards).start();
    let mut client = server.connect();
    assert_eq!(client.info()["auth_required"], json!(null));
    client.send("SUB foo 1\r\nPUB bar 1\r\nx\r\nPUB foo 1\r\ny\r\n");
    client.expect("+OK\r\n-ERR 'Permissions Violation for Publish to \"bar\"'\r\n+OK\r\nMSG foo 1 1\r\ny\r\n");
    let mut client = server.connect().login(&json!({"verbose": false, "protocol": 1}));
    assert_eq!(client.next_info()["remote_account"], "A");
    expect_refused(server.connect(), &json!({"user": "a", "pass": "wrong"}));
    // Where there are no nkeys, one says nothing; another password does.
    let nkey = nkeys::KeyPair::new_user().public_key();
    server.connect().login(&json!({"nkey": nkey, "sig": "x", "verbose": false})).fence();
    expect_refused(server.connect(), &json!({"nkey": nkey, "pass": "x"}));

    let config = Config::new(
        "authorization { users: [ { user: a, password: x, allowed_connection_types: [WEBSOCKET] } ] }
         no_auth_user: a",
    );
    let server = config.server().shards(shards).start();
    for command in ["SUB x 1\r\n", "PING\r\n", "CONNECT {}\r\n"] {
        let mut client = server.connect();
        client.send(command);
        client.expect_then_close("-ERR 'Authorization Violation'\r\n");
    }
}

/// A file that only gives the system account users leaves the default account open to clients without credentials.
fn users_of_the_system_account_shut_nobody_out(shards: usize) {
    let users = "users: [ { user: admin, password: x } ]";
    for (text, is_open) in [
        (format!("accounts {{ $SYS {{ {users} }} }}"), true),
        (format!("accounts {{ ADMIN {{ {users} }} }}\nsystem_account: ADMIN"), true),
        (format!("accounts {{ ADMIN {{ {users} }} }}"), false),
        (format!("accounts {{ $SYS {{ {users} }}, A {{ users: [ {{ user: a, password: x }} ] }} }}"), false),
        (format!("accounts {{ $SYS {{ {users} }}, A {{}} }}"), false),
        (format!("accounts {{ $SYS {{ {users} }} }}\nauthorization {{ timeout: 3 }}"), false),
    ] {
        eprintln!("{text}");
        let config = Config::new(&text);
        let server = config.server().shards(shards).start();
        // Clients that have credentials are to send them.
        assert_eq!(server.connect().info()["auth_required"], true);
        let mut admin = server.connect().login(&json!({"user": "admin", "pass": "x", "verbose": false, "protocol": 1}));
        let is_system = text.contains("$SYS") || text.contains("system_account");
        assert_eq!(admin.next_info()["acc_is_sys"] == true, is_system);
        expect_refused(server.connect(), &json!({"user": "admin", "pass": "y"}));
        expect_refused(server.connect(), &json!({"user": "", "pass": "y"}));
        expect_refused(server.connect(), &json!({"auth_token": "x"}));
        if is_open {
            let mut client = server.connect().login(&json!({"verbose": false, "protocol": 1}));
            assert_eq!(client.next_info()["remote_account"], "$G");
            client.subscribe("foo", "1");
            let mut silent = server.connect();
            silent.send("PUB foo 2\r\nhi\r\n");
            client.expect("MSG foo 1 2\r\nhi\r\n");
        } else {
            expect_refused(server.connect(), &json!({}));
            let mut silent = server.connect();
            silent.send("PING\r\n");
            silent.expect_then_close("-ERR 'Authorization Violation'\r\n");
        }
    }
}

/// Where nothing but the system account is configured, it need not have users: credentials have to fit nevertheless.
fn a_system_account_without_users_is_no_open_door(shards: usize) {
    let check = |server: &Server, text: &str, asks: bool| {
        eprintln!("{text}");
        assert_eq!(server.connect().info()["auth_required"] == true, asks);
        assert_eq!(server.get_json("/varz")["auth_required"] == true, asks);
        let mut client = server.connect().login(&json!({"verbose": false, "protocol": 1}));
        if asks {
            assert_eq!(client.next_info()["remote_account"], "$G");
            expect_refused(server.connect(), &json!({"user": "x", "pass": "y"}));
            expect_refused(server.connect(), &json!({"auth_token": "x"}));
        } else {
            log_in(server, "x", "y").fence();
        }
        let mut silent = server.connect();
        silent.send("PING\r\n");
        silent.expect("PONG\r\n");
    };
    let config = Config::new("accounts {}");
    let server = config.server().shards(shards).monitor().start();
    check(&server, "accounts {}", false);
    for (text, asks) in [
        ("accounts { $SYS {} }", true),
        ("accounts { $SYS {}, A {} }", false),
        ("accounts { $SYS { users: [] } }", true),
        ("accounts { $SYS {} }\nauthorization { users: [] }", false),
        ("accounts [ \"$SYS\" ]", true),
        ("accounts { A { users: [] } }", false),
    ] {
        config.reload(&server, text);
        check(&server, text, asks);
    }
    let text = "accounts { A {} }\nsystem_account: A";
    check(&Config::new(text).server().shards(shards).monitor().start(), text, true);
}

fn connection_types_are_checked(shards: usize) {
    let config = Config::new(
        "authorization { users: [
            { user: web, password: x, allowed_connection_types: [WEBSOCKET] }
            { user: tcp, password: x, allowed_connection_types: [STANDARD, WEBSOCKET] } ] }",
    );
    let server = config.server().shards(shards).start();
    log_in(&server, "tcp", "x").fence();
    expect_refused(server.connect(), &json!({"user": "web", "pass": "x"}));
}

/// A list without subjects says nothing, wherever it stands; who may only answer may do nothing else.
fn empty_lists_restrict_nothing(shards: usize) {
    let user =
        |name: &str, permissions: &str| format!("{{ user: {name}, password: x, permissions: {{ {permissions} }} }}");
    let config = Config::new(&format!(
        "authorization {{ users: [ {}, {}, {}, {}, {{ user: plain, password: x }} ]
           default_permissions: {{ publish: [], subscribe: {{ allow: [] }} }} }}",
        user("lists", "publish: [], subscribe: []"),
        user("maps", "publish: { allow: [] }, subscribe: { allow: [], deny: [] }"),
        user("denied", "publish: { allow: [], deny: [nay] }, subscribe: { allow: [], deny: [nay] }"),
        user("answers", "publish: [], subscribe: [], allow_responses: true"),
    ));
    let server = config.server().shards(shards).start();
    let publish = |subject: &str| format!("-ERR 'Permissions Violation for Publish to \"{subject}\"'\r\n");
    let subscription = "-ERR 'Permissions Violation for Subscription to \"nay\"'\r\n".to_owned();
    for (user, refusals) in [
        ("lists", String::new()),
        ("maps", String::new()),
        ("plain", String::new()),
        ("denied", subscription + &publish("nay")),
        ("answers", publish("nay") + &publish("foo")),
    ] {
        let mut client = log_in(&server, user, "x");
        client.send("SUB nay 1\r\nPUB nay 0\r\n\r\nUNSUB 1\r\nSUB bar 2\r\nPUB foo 0\r\n\r\nPING\r\n");
        let heard = String::from_utf8(client.until_pong()).expect("text");
        let refused: String = heard.split_inclusive('\n').filter(|line| line.starts_with('-')).collect();
        assert_eq!(refused, refusals, "{user}");
    }
}

/// What is wrong with a subject is said before what is wrong with publishing to it.
fn what_pedantic_clients_are_told(shards: usize) {
    let server = Config::new(RULES).server().shards(shards).start();
    let mut client = server.connect();
    client.send("CONNECT {\"user\":\"pub\",\"pass\":\"x\",\"pedantic\":true,\"verbose\":true}\r\nPUB p.* 0\r\n\r\nPUB q.* 0\r\n\r\nPUB q 0\r\n\r\nPUB $NRG.* 0\r\n\r\nPING\r\n");
    client.expect(
        "+OK\r\n-ERR 'Invalid Publish Subject'\r\n+OK\r\n\
         -ERR 'Invalid Publish Subject'\r\n-ERR 'Permissions Violation for Publish to \"q.*\"'\r\n\
         -ERR 'Permissions Violation for Publish to \"q\"'\r\n\
         -ERR 'Invalid Publish Subject'\r\n-ERR 'Permissions Violation for Publish to \"$NRG.*\"'\r\nPONG\r\n",
    );
}

/// Servers talk to each other in the system account, where its clients may join in; elsewhere they may not.
fn subjects_of_the_system_account(shards: usize) {
    let config = Config::new(
        "accounts { SYS { users: [ { user: sys, password: x } ] }, A { users: [ { user: a, password: x } ] } }
         system_account: SYS",
    );
    let server = config.server().shards(shards).start();
    let publish = "SUB $NRG.> 1\r\nPUB $NRG.x 1\r\nx\r\nPUB _GR_.x 1\r\nx\r\nPUB $GR.x 1\r\nx\r\nPING\r\n";
    let others = "-ERR 'Permissions Violation for Publish to \"_GR_.x\"'\r\n\
                  -ERR 'Permissions Violation for Publish to \"$GR.x\"'\r\nPONG\r\n";
    let mut sys = log_in(&server, "sys", "x");
    sys.send(publish);
    sys.expect(format!("MSG $NRG.x 1 1\r\nx\r\n{others}"));
    let mut a = log_in(&server, "a", "x");
    a.send(publish);
    a.expect(format!("-ERR 'Permissions Violation for Publish to \"$NRG.x\"'\r\n{others}"));
}

/// What the server says in an account of a client that has not the right credentials: at the login in the default
/// account, after a reload in that of the client. Whoever does not try, or is not told that, is not reported.
fn refused_clients_are_reported_in_their_account(shards: usize) {
    let text = |password: &str| {
        format!(
            "accounts {{ A {{ users: [ {{ user: a, password: x }}, {{ user: changes, password: {password} }} ] }} }}
             authorization {{ users: [ {{ user: g, password: x }} ] }}"
        )
    };
    let config = Config::new(&text("x"));
    let server = config.server().shards(shards).start();
    let (mut g, mut a) = (log_in(&server, "g", "x"), log_in(&server, "a", "x"));
    for client in [&mut g, &mut a] {
        client.subscribe("$SYS.ACCOUNT.CLIENT.AUTH.ERR", "1");
    }
    let told = |client: &mut Client| {
        let mut advisory: serde_json::Value = serde_json::from_slice(&client.next_msg().payload).expect("JSON");
        assert_eq!(advisory["type"], "io.nats.server.advisory.v1.client_disconnect");
        assert_eq!(advisory["id"].as_str().map(str::len), Some(22));
        assert_eq!(
            (&advisory["server"]["ver"], &advisory["reason"]),
            (&json!("2.15.1"), &json!("Authentication Failure"))
        );
        let mut about = advisory["client"].take();
        for time in ["start", "stop", "rtt"] {
            assert!(about.as_object_mut().and_then(|about| about.remove(time)).is_some(), "{time}");
        }
        (about, advisory["sent"]["msgs"].clone())
    };
    let silent = server.connect();
    silent.finish_sending();
    let mut hasty = server.connect();
    hasty.send("SUB foo 1\r\n");
    hasty.expect_then_close("-ERR 'Authorization Violation'\r\n");
    g.expect_nothing();
    let wrong = server.connect();
    let cid = wrong.cid();
    expect_refused(wrong, &json!({"user": "a", "pass": "y", "name": "n", "lang": "raw", "version": "1"}));
    let expected = json!({
        "host": "127.0.0.1", "id": cid, "acc": "$G", "user": "a", "name": "n", "lang": "raw", "ver": "1",
        "name_tag": "$G", "kind": "Client", "client_type": "nats"
    });
    assert_eq!(told(&mut g), (expected, json!(0)));
    let mut changes = log_in(&server, "changes", "x");
    changes.publish("foo", "x");
    changes.fence();
    config.reload(&server, &text("y"));
    changes.expect_then_close("-ERR 'Authorization Violation'\r\n");
    let expected = json!({
        "host": "127.0.0.1", "id": changes.cid(), "acc": "A", "user": "changes", "name_tag": "A", "kind": "Client",
        "client_type": "nats"
    });
    assert_eq!(told(&mut a), (expected, json!(1)));
    g.expect_nothing();
    a.expect_nothing();
}

/// Whoever may have no subscription at all may not stay. (The reference says so a moment after the login.)
fn an_account_without_subscriptions(shards: usize) {
    let config = Config::new(
        "accounts { A { users: [ { user: a, password: x } ], limits { max_subs: 0 } }
                    B { users: [ { user: b, password: x } ] } }",
    );
    let server = config.server().shards(shards).start();
    let mut client = server.connect();
    client.send("CONNECT {\"user\":\"a\",\"pass\":\"x\",\"verbose\":false}\r\n");
    client.expect_then_close("-ERR 'maximum subscriptions exceeded'\r\n");
    log_in(&server, "b", "x").fence();
}
