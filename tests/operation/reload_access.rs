//! Users, credentials, permissions and accounts change by a reload while clients are connected. What they see is what
//! nats-server shows them for the same files.

use serde_json::json;

use super::reload::{expect_refused, log_in, log_in_on, options};
use crate::support::config::Config;
use crate::support::{Client, TIMEOUT, shard_suite, wait_until};

shard_suite!(one_shard = 1, three_shards = 3 => {
    users_go_and_stay,
    credentials_count_when_they_are_asked_for,
    one_user_becomes_a_list,
    fewer_subscriptions_are_allowed,
    credentials_for_all_change,
    a_token_that_stays_keeps_its_clients,
    permissions_are_narrowed,
    permissions_are_widened,
    a_right_in_use_ends,
    accounts_come_and_go,
    limits_of_accounts_close_the_excess,
    the_user_without_credentials_changes,
    nobody_comes_without_credentials_any_more,
    the_system_account_gets_users,
});

fn users_go_and_stay(shards: usize) {
    let pair = nkeys::KeyPair::new_user();
    let nkey = format!("{{ nkey: {} }}", pair.public_key());
    let config = Config::new(&format!(
        "authorization {{ users: [ {{user: stays, password: x}}, {{user: goes, password: x}},
            {{user: changes, password: x}}, {{user: typed, password: x}}, {nkey} ] }}"
    ));
    let server = config.server().shards(shards).monitor().start();
    let sign = |client: Client| {
        let sig = pair.sign(client.info()["nonce"].as_str().expect("a nonce").as_bytes()).expect("a signature");
        let sig = data_encoding::BASE64URL_NOPAD.encode(&sig);
        client.login(&json!({"nkey": pair.public_key(), "sig": sig, "verbose": false}))
    };
    let mut keys = sign(server.connect_on(0));
    let mut all: Vec<Client> = Vec::new();
    for (n, user) in ["stays", "goes", "changes", "typed"].iter().enumerate() {
        all.push(log_in_on(&server, n, user, "x"));
    }
    for client in &mut all {
        client.send("SUB foo 1\r\nPING\r\n");
        client.expect("PONG\r\n");
    }
    let users = |goes: &str| {
        format!(
            "authorization {{ users: [ {{user: stays, password: x}}\n{goes}\n{{user: changes, password: y}}
                {{user: typed, password: x, allowed_connection_types: [WEBSOCKET]}}"
        )
    };
    let said = config.reload(&server, &format!("{}\n{nkey} ] }}", users("")));
    assert!(said.contains("Reloaded: authorization users"), "{said}");
    let [stays, goes, changes, typed] = &mut all[..] else { panic!("four clients") };
    goes.expect_close();
    changes.expect_then_close("-ERR 'Authorization Violation'\r\n");
    typed.expect_then_close("-ERR 'Authorization Violation'\r\n");
    server.await_stderr("authentication error - User \"changes\"");
    keys.expect_nothing();
    stays.send("PUB foo 2\r\nhi\r\nPING\r\n");
    stays.expect("MSG foo 1 2\r\nhi\r\nPONG\r\n");
    expect_refused(&server, "goes", "x");
    expect_refused(&server, "changes", "x");
    let mut again = log_in(&server, "changes", "y");
    again.fence();

    // The nkey goes, and comes back.
    config.reload(&server, &format!("{} ] }}", users("")));
    keys.expect_close();
    stays.expect_nothing();
    again.expect_nothing();
    config.reload(&server, &format!("{}\n{nkey} ] }}", users("{user: goes, password: x}")));
    sign(server.connect()).fence();
    log_in(&server, "goes", "x").fence();
    let ends = server.get_json("/connz?state=closed")["connections"].clone();
    let reasons: Vec<&str> =
        ends.as_array().expect("a list").iter().filter_map(|conn| conn["reason"].as_str()).collect();
    assert!(reasons.contains(&"Client Closed") && reasons.contains(&"Authentication Failure"), "{reasons:?}");
}

/// Clients that have given credentials although nobody has asked stay, if those are what is asked for then.
fn credentials_count_when_they_are_asked_for(shards: usize) {
    let violation = "-ERR 'Authorization Violation'\r\n";
    let logins = || {
        [
            options("a", "x"),
            options("a", "y"),
            options("b", "x"),
            json!({"auth_token": "t", "verbose": false}),
            json!({"auth_token": "u", "verbose": false}),
            json!({"verbose": false}),
        ]
    };
    // What becomes of these clients: nothing, or the last words.
    let users = "authorization { users: [ {user: a, password: x} ] }";
    let in_account = "accounts { A { users: [ {user: a, password: x} ] } }";
    for (asked, outcomes) in [
        (users, [None, Some(violation), Some(""), Some(violation), Some(violation), Some(violation)]),
        (in_account, [Some(""), Some(""), Some(""), Some(violation), Some(violation), Some(violation)]),
        ("authorization { token: t }", [Some(""), Some(""), Some(""), None, Some(violation), Some(violation)]),
        (
            "authorization { user: a, password: x }",
            [Some(""), Some(""), Some(""), Some(violation), Some(violation), Some(violation)],
        ),
    ] {
        let config = Config::new("debug: false\n");
        let server = config.server().shards(shards).monitor().start();
        let clients: Vec<Client> =
            logins().iter().enumerate().map(|(n, login)| server.connect_on(n).login(login)).collect();
        config.reload(&server, asked);
        for (n, (mut client, outcome)) in clients.into_iter().zip(outcomes).enumerate() {
            eprintln!("client {n}, {asked}");
            match outcome {
                None => client.expect_nothing(),
                Some(words) => client.expect_then_close(words),
            }
        }
    }
    // A list that keeps the password keeps the client, again and again.
    let config = Config::new("debug: false\n");
    let server = config.server().shards(shards).start();
    let mut client = log_in(&server, "a", "x");
    client.subscribe("foo", "1");
    for more in ["", "{user: b, password: x}", "{user: c, password: x}"] {
        config.reload(&server, &format!("authorization {{ users: [ {{user: a, password: x}} {more} ] }}"));
        client.expect_nothing();
    }
    client.send("PUB foo 1\r\nx\r\n");
    client.expect("MSG foo 1 1\r\nx\r\n");
    config.reload(&server, "authorization { users: [ {user: a, password: y} ] }");
    client.expect_then_close(violation);
}

fn one_user_becomes_a_list(shards: usize) {
    for (users, last_words) in [
        ("{user: a, password: x}, {user: b, password: x}", None),
        ("{user: a, password: y}", Some("-ERR 'Authorization Violation'\r\n")),
        ("{user: b, password: x}", Some("")),
    ] {
        let config = Config::new("authorization { user: a, password: x }");
        let server = config.server().shards(shards).start();
        let mut client = log_in(&server, "a", "x");
        config.reload(&server, &format!("authorization {{ users: [ {users} ] }}"));
        match last_words {
            None => client.expect_nothing(),
            Some(words) => client.expect_then_close(words),
        }
    }
}

/// Whoever has more subscriptions than the account allows now is closed.
fn fewer_subscriptions_are_allowed(shards: usize) {
    let with = |max: i64| {
        format!("accounts {{ A {{ users: [ {{user: a, password: x}} ], limits {{ max_subs: {max} }} }} }}\n")
    };
    let config = Config::new(&with(-1));
    let server = config.server().shards(shards).monitor().start();
    let mut clients: Vec<Client> = (0..4).map(|n| log_in_on(&server, n, "a", "x")).collect();
    for (n, client) in clients.iter_mut().enumerate() {
        (0..n).for_each(|sid| client.send(format!("SUB foo {sid}\r\n")));
        client.fence();
    }
    config.reload(&server, &with(2));
    let mut most = clients.pop().expect("four clients");
    most.expect_then_close("-ERR 'maximum subscriptions exceeded'\r\n");
    // The reference closes those with just as many too.
    clients.truncate(if server.is_leat() { 3 } else { 2 });
    for (n, client) in clients.iter_mut().enumerate() {
        client.send("SUB bar a\r\nSUB bar b\r\nSUB bar c\r\n");
        let refused = client.fence();
        assert_eq!(refused, "-ERR 'maximum subscriptions exceeded'\r\n".repeat(n + 1).as_bytes());
    }
    let ends = server.get_json("/connz?state=closed")["connections"].clone();
    let ends =
        ends.as_array().expect("a list").iter().filter(|conn| conn["reason"] == "Maximum Subscriptions Exceeded");
    assert!(ends.count() >= 1);
}

/// Credentials that all clients share come, change and go.
fn credentials_for_all_change(shards: usize) {
    let config = Config::new("ping_max: 3\n");
    let server = config.server().shards(shards).start();
    let mut open = server.client();
    let mut silent = server.connect();
    let said = config.reload(&server, "authorization { token: first }\n");
    assert!(said.contains("Reloaded: authorization token"), "{said}");
    for client in [&mut open, &mut silent] {
        client.expect_then_close("-ERR 'Authorization Violation'\r\n");
    }
    assert_eq!(server.connect().info()["auth_required"], true);
    let with_token = |token: &str| server.connect().login(&json!({"auth_token": token, "verbose": false}));
    let mut client = with_token("first");
    config.reload(&server, "authorization { token: second }\n");
    client.expect_then_close("-ERR 'Authorization Violation'\r\n");
    let mut client = with_token("second");
    config.reload(&server, "ping_max: 3\n");
    client.expect_nothing();
    server.client().fence();
    config.reload(&server, "authorization { user: app, password: x }\n");
    client.expect_then_close("-ERR 'Authorization Violation'\r\n");
    let mut client = log_in(&server, "app", "x");
    let said = config.reload(&server, "authorization { user: app, password: y }\n");
    assert!(said.contains("Reloaded: authorization password"), "{said}");
    client.expect_close();
    expect_refused(&server, "app", "x");
    log_in(&server, "app", "y").fence();
}

/// The reference closes the clients of a single user at every reload, whether or not the user has changed.
fn a_token_that_stays_keeps_its_clients(shards: usize) {
    let config = Config::new("authorization { token: x }\n");
    let server = config.server().shards(shards).start();
    let mut client = server.connect().login(&json!({"auth_token": "x", "verbose": false}));
    let said = config.reload(&server, "authorization { token: x, timeout: 3 }\n");
    assert!(said.contains("Reloaded: authorization timeout = 3"), "{said}");
    client.expect_nothing();
    if server.is_leat() {
        let config = Config::new("authorization { user: a, password: x }\n");
        let server = config.server().shards(shards).start();
        let mut client = log_in(&server, "a", "x");
        config.reload(&server, "authorization { user: a, password: x }\nping_max: 4\n");
        client.expect_nothing();
    }
}

fn with_permissions(permissions: &str) -> String {
    format!(
        "authorization {{ users: [ {{user: a, password: x, permissions: {{ {permissions} }} }}
            {{user: all, password: x}} ] }}\n"
    )
}

const WIDE: &str = "publish: \">\", subscribe: \">\"";
const NARROW: &str = "publish: \"p.*\", subscribe: { allow: [\"s.*\", \"q.*\"], deny: [\"s.d\"] }";

fn permissions_are_narrowed(shards: usize) {
    let config = Config::new(&with_permissions(WIDE));
    let server = config.server().shards(shards).monitor().start();
    let mut client = log_in_on(&server, 0, "a", "x");
    let mut all = log_in_on(&server, 1, "all", "x");
    client.send(
        "SUB s.a 1\r\nSUB s.* 2\r\nSUB s.d 3\r\nSUB zz 4\r\nSUB zz g 5\r\nSUB > 6\r\nSUB q.* g 7\r\nUNSUB 7 1\r\nPING\r\n",
    );
    client.expect("PONG\r\n");
    all.send("SUB > 1\r\nPUB zz 1\r\n0\r\nPING\r\n");
    all.expect("MSG zz 1 1\r\n0\r\nPONG\r\n");
    assert_eq!(client.messages_to_fence().len(), 3);
    config.reload(&server, &with_permissions(NARROW));
    let mut lines: Vec<String> = String::from_utf8(client.fence()).expect("text").lines().map(str::to_owned).collect();
    lines.sort();
    let text = |what: &str| format!("-ERR 'Permissions Violation for Subscription to {what}'");
    assert_eq!(
        lines,
        [
            text("\">\" (sid \"6\")"),
            text("\"s.d\" (sid \"3\")"),
            text("\"zz\" (sid \"4\")"),
            text("\"zz\" using queue \"g\" (sid \"5\")"),
        ]
    );
    server.await_stderr("[INF] Removed sub \"zz\" using queue \"g\" (sid \"5\") for User \"a\" - not authorized");
    client.send("PUB p.a 1\r\n1\r\nPUB x 1\r\n2\r\nSUB zz 9\r\nUNSUB 4\r\nPING\r\n");
    client.expect(
        "-ERR 'Permissions Violation for Publish to \"x\"'\r\n\
         -ERR 'Permissions Violation for Subscription to \"zz\"'\r\nPONG\r\n",
    );
    all.expect("MSG p.a 1 1\r\n1\r\n");
    // A wildcard that is wider than what is denied does not let it through.
    all.send("PUB s.a 1\r\n1\r\nPUB s.d 1\r\n2\r\nPUB zz 1\r\n3\r\nPUB q.a 1\r\n4\r\nPUB q.a 1\r\n5\r\nPING\r\n");
    assert_eq!(all.messages_to_pong().len(), 5);
    let mut got: Vec<(String, String)> =
        client.messages_to_fence().iter().map(|msg| (msg.sid.clone(), msg.text().to_owned())).collect();
    got.sort();
    let pairs = [("1", "1"), ("2", "1"), ("7", "4")].map(|(sid, text)| (sid.to_owned(), text.to_owned()));
    assert_eq!(got, pairs);
}

fn permissions_are_widened(shards: usize) {
    let config = Config::new(&with_permissions(NARROW));
    let server = config.server().shards(shards).monitor().start();
    let mut client = log_in_on(&server, 0, "a", "x");
    let mut all = log_in_on(&server, 1, "all", "x");
    client.send("SUB s.* 1\r\nSUB zz 2\r\nPUB x 1\r\nx\r\nPING\r\n");
    client.expect(
        "-ERR 'Permissions Violation for Subscription to \"zz\"'\r\n\
         -ERR 'Permissions Violation for Publish to \"x\"'\r\nPONG\r\n",
    );
    for permissions in [WIDE, NARROW, ""] {
        let mut text = with_permissions(permissions);
        if permissions.is_empty() {
            text = text.replace(", permissions: {  }", "");
        }
        config.reload(&server, &text);
        let narrow = permissions == NARROW;
        client.send("PUB x 1\r\nx\r\nPING\r\n");
        let denied = if narrow { "-ERR 'Permissions Violation for Publish to \"x\"'\r\n" } else { "" };
        client.expect(format!("{denied}PONG\r\n"));
        all.send("PUB s.a 1\r\n1\r\nPUB s.d 1\r\n2\r\nPING\r\n");
        all.expect("PONG\r\n");
        client.expect("MSG s.a 1 1\r\n1\r\n");
        if !narrow {
            client.expect("MSG s.d 1 1\r\n2\r\n");
        }
        client.expect_nothing();
    }
}

/// Who has just published to a subject, again and again, may not any more after a reload, whatever others may; and what
/// is refused counts as received.
fn a_right_in_use_ends(shards: usize) {
    let with = |publish: &str| {
        format!(
            "authorization {{ users: [ {{user: a, password: x, permissions: {{ publish: [{publish}] }} }}
                {{user: b, password: x, permissions: {{ publish: \"p.*\" }} }}
                {{user: all, password: x}} ] }}\n"
        )
    };
    let config = Config::new(&with("\"p.1\", \"p.2\""));
    let server = config.server().shards(shards).monitor().start();
    let [mut a, mut b, mut all] = ["a", "b", "all"].map(|user| log_in_on(&server, 0, user, "x"));
    all.send("SUB p.* 1\r\nPING\r\n");
    all.expect("PONG\r\n");
    let publishes = "PUB p.1 1\r\n1\r\nPUB p.1 1\r\n1\r\nPUB p.2 1\r\n2\r\nPUB p.1 1\r\n1\r\nPUB p.2 1\r\n2\r\n\
                     HPUB p.1 12 13\r\nNATS/1.0\r\n\r\n1\r\nPING\r\n";
    let mut received = 0;
    let mut round = |a_may: bool| {
        a.send(publishes);
        b.send(publishes);
        all.send(publishes);
        a.send(publishes);
        let refused = "-ERR 'Permissions Violation for Publish to \"p.1\"'\r\n".repeat(if a_may { 0 } else { 4 });
        for _ in 0..2 {
            a.expect(format!("{refused}PONG\r\n"));
        }
        b.expect("PONG\r\n");
        let texts: Vec<String> = all.messages_to_pong().iter().map(|msg| msg.text().to_owned()).collect();
        let more: Vec<String> = all.messages_to_fence().iter().map(|msg| msg.text().to_owned()).collect();
        let count = |text: &str| texts.iter().chain(&more).filter(|one| *one == text).count();
        assert_eq!((count("1"), count("2")), (if a_may { 16 } else { 8 }, 8));
        received += 24;
        assert_eq!(server.get_json("/varz")["in_msgs"], received);
    };
    round(true);
    round(true);
    config.reload(&server, &with("\"p.2\""));
    round(false);
    config.reload(&server, &with("\"p.2\", \"p.1\""));
    round(true);
    config.reload(&server, &with("\"*.2\""));
    round(false);
}

pub(crate) fn account(name: &str, users: &[&str]) -> String {
    let users: Vec<String> = users.iter().map(|user| format!("{{user: {user}, password: x}}")).collect();
    format!("{name} {{ users: [ {} ] }}", users.join(", "))
}

pub(crate) fn accounts(list: &[(&str, &[&str])]) -> String {
    let list: Vec<String> = list.iter().map(|(name, users)| account(name, users)).collect();
    format!("accounts {{ {} }}\n", list.join(", "))
}

fn accounts_come_and_go(shards: usize) {
    let config = Config::new(&accounts(&[("A", &["a", "a2"]), ("B", &["b"])]));
    let server = config.server().shards(shards).monitor().start();
    let subscribed = |n: usize, user: &str| {
        let mut client = log_in_on(&server, n, user, "x");
        client.subscribe(">", "1");
        client
    };
    let (mut a, mut a2, mut b) = (subscribed(0, "a"), subscribed(1, "a2"), subscribed(2, "b"));
    // A user moves to another account, and a new account comes.
    let text = accounts(&[("C", &["c"]), ("B", &["b", "a"]), ("A", &["a2"])]);
    let said = config.reload(&server, &text);
    assert!(said.contains("Reloaded: accounts"), "{said}");
    a.expect_close();
    let mut a = subscribed(0, "a");
    let mut others: Vec<Client> = (0..3).map(|shard| subscribed(shard, "c")).collect();
    a.publish("from.a", "1");
    others[0].publish("from.c", "2");
    let texts = |client: &mut Client| -> Vec<String> {
        client.messages_to_fence().iter().map(|msg| msg.text().to_owned()).collect()
    };
    a.fence();
    assert_eq!(texts(&mut others[0]), ["2"]);
    assert_eq!([texts(&mut b), texts(&mut a2)], [vec!["1".to_owned()], vec![]]);
    assert_eq!([texts(&mut others[1]), texts(&mut others[2])], [["2"], ["2"]]);
    // An account goes, and its clients; those of others stay in theirs. It comes back empty.
    config.reload(&server, &accounts(&[("A", &["a2"]), ("C", &["c"])]));
    b.expect_close();
    a.expect_close();
    expect_refused(&server, "b", "x");
    a2.expect_nothing();
    config.reload(&server, &accounts(&[("B", &["b"]), ("D", &["d"]), ("A", &["a2"]), ("C", &["c"])]));
    let (mut b, mut d) = (subscribed(1, "b"), subscribed(2, "d"));
    d.publish("from.d", "3");
    d.fence();
    b.publish("from.b", "4");
    assert_eq!([texts(&mut b), texts(&mut d)], [vec!["4".to_owned()], vec![]]);
    for client in others.iter_mut().chain([&mut a2]) {
        client.expect_nothing();
    }
    assert_eq!(server.get_json("/connz?acc=C")["num_connections"], 3);
}

fn limits_of_accounts_close_the_excess(shards: usize) {
    let limited = |limits: &str| {
        format!(
            "accounts {{ A {{ users: [ {{user: a, password: x}} ], limits {{ {limits} }} }}, B {{ users: [ {{user: b, password: x}} ] }} }}\n"
        )
    };
    let config = Config::new(&limited("max_connections: 10"));
    let server = config.server().shards(shards).start();
    let mut clients: Vec<Client> = (0..5).map(|_| log_in(&server, "a", "x")).collect();
    let mut b = log_in(&server, "b", "x");
    config.reload(&server, &limited("max_connections: 2, max_payload: 10"));
    let mut open = Vec::new();
    for mut client in clients.drain(..) {
        client.send_if_open(b"PING\r\n");
        match client.read_up_to(6) {
            reply if reply == b"PONG\r\n" => open.push(client),
            mut reply => {
                reply.extend(client.read_to_end());
                assert_eq!(
                    crate::support::show(&reply),
                    crate::support::show(b"-ERR 'maximum account active connections exceeded'\r\n")
                );
            }
        }
    }
    assert_eq!(open.len(), 2);
    b.expect_nothing();
    let mut more = server.connect();
    more.send(format!("CONNECT {}\r\n", options("a", "x")));
    more.expect_then_close("-ERR 'maximum account active connections exceeded'\r\n");
    open[0].send("PUB foo 11\r\n");
    open[0].expect_then_close("-ERR 'Maximum Payload Violation'\r\n");
    wait_until("there is room for a client", TIMEOUT, || {
        let mut client = server.connect();
        client.send(format!("CONNECT {}\r\nPING\r\n", options("a", "x")));
        client.read_up_to(6) == b"PONG\r\n"
    });
}

fn the_user_without_credentials_changes(shards: usize) {
    let text = |permissions: &str, home: &str| {
        let (a, b) = if home == "A" { (permissions, "") } else { ("", permissions) };
        let users = |user: &str| {
            if user.is_empty() { String::new() } else { format!("users: [ {{user: any, password: x {user} }} ]") }
        };
        format!("accounts {{ A {{ {} }}, B {{ {} }} }}\nno_auth_user: any\n", users(a), users(b))
    };
    let config = Config::new(&text(",", "A"));
    let server = config.server().shards(shards).start();
    let mut client = server.client();
    client.subscribe("foo", "1");
    config.reload(&server, &text(", permissions: { subscribe: bar }", "A"));
    client.expect("-ERR 'Permissions Violation for Subscription to \"foo\" (sid \"1\")'\r\n");
    client.subscribe("bar", "2");
    config.reload(&server, &text(", permissions: { subscribe: bar }", "B"));
    client.expect_close();
    server.client().subscribe("bar", "2");
}

/// The user of clients without credentials can go, and then they go too. While he is there he stays what he is.
fn nobody_comes_without_credentials_any_more(shards: usize) {
    let (any, other) = ("{user: any, password: x}", "{user: other, password: x}");
    let users = |users: &str| format!("authorization {{ users: [ {users} ] }}\n");
    let config = Config::new(&(users(&format!("{any}, {other}")) + "no_auth_user: any\n"));
    let server = config.server().shards(shards).start();
    let (mut nobody, mut silent) = (server.client(), server.connect());
    silent.send("PING\r\n");
    silent.expect("PONG\r\n");
    let (mut named, mut stays) = (log_in(&server, "any", "x"), log_in(&server, "other", "x"));
    let said = config.reload(&server, &users(&format!("{any}, {other}")));
    assert!(said.contains("config reload not supported for NoAuthUser: old=any, new=\n"), "{said}");
    let said = config.reload(&server, &(users(other) + "no_auth_user: other\n"));
    assert!(said.contains("config reload not supported for NoAuthUser: old=any, new=other\n"), "{said}");
    nobody.expect_nothing();
    let said = config.reload(&server, &users(other));
    assert!(said.contains("Reloaded: authorization users"), "{said}");
    for client in [&mut nobody, &mut silent, &mut named] {
        client.expect_close();
    }
    stays.expect_nothing();
    let mut client = server.connect();
    client.send("PING\r\n");
    client.expect_then_close("-ERR 'Authorization Violation'\r\n");
}

/// Clients without credentials stay as long as only the system account has users.
fn the_system_account_gets_users(shards: usize) {
    let account =
        |name: &str, password: &str| format!("{name} {{ users: [ {{user: u{name}, password: {password}}} ] }}\n");
    let config = Config::new("debug: false\n");
    let server = config.server().shards(shards).start();
    let mut nobody = server.client();
    for password in ["x", "y"] {
        config.reload(&server, &format!("accounts {{ {} }}", account("$SYS", password)));
        nobody.expect_nothing();
    }
    let mut admin = log_in(&server, "u$SYS", "y");
    config.reload(&server, &format!("accounts {{ {} {} }}", account("$SYS", "y"), account("A", "x")));
    nobody.expect_close();
    admin.expect_nothing();
}
