//! Who may join which account of a hub, and which subjects cross the link.

use std::io;
use std::net::{Shutdown, TcpListener, TcpStream};
use std::time::Instant;

use nkeys::KeyPair;

use super::*;
use crate::support::jwt::{self, World};
use crate::support::tls::Authority;

const ACCOUNTS: &str = "accounts { A { users: [{user: a, password: a}] }, B { users: [{user: b, password: b}] } }";
const REFUSED: &str = "Authorization Violation";

fn seed(pair: &KeyPair) -> String {
    format!("nkey: {}", pair.seed().expect("a new pair has a seed"))
}

#[test]
fn each_kind_of_login_joins_its_account_and_a_wrong_one_none() {
    let (known, stranger) = (KeyPair::new_user(), seed(&KeyPair::new_user()));
    let (key, seed) = (known.public_key(), seed(&known));
    let hash = bcrypt::hash("s3@cret", 4).expect("a hash");
    let with = |users: &str| format!("accounts {{ B {{ users: [{{user: b, password: b}}, {users}] }} }}");
    let typed = with(
        "{user: l, password: l, connection_types: [LEAFNODE]}, {user: c, password: c, connection_types: [STANDARD]}",
    );
    let cases = [
        ("user: l, password: s3, account: B", ACCOUNTS, ("l:s3@", ""), ("b:b@", "")),
        (
            &format!("users: [{{user: l, password: \"{hash}\", account: B}}]"),
            ACCOUNTS,
            ("l:s3%40cret@", ""),
            ("l:guessed@", ""),
        ),
        (&format!("nkey: {key}, account: B"), ACCOUNTS, ("", &seed), ("", &stranger)),
        ("", &with(&format!("{{nkey: {key}}}")), ("", &seed), ("", "")),
        ("", &typed, ("l:l@", ""), ("c:c@", "")),
    ];
    in_each_role(|hub, leaf| {
        for (authorization, accounts, good, bad) in cases {
            let hub = Site::hub(hub, &format!("authorization {{ {authorization} }}"), accounts);
            let [good, bad] = [good, bad]
                .map(|(login, keys)| Site::leaf(leaf, &hub.url(login), &format!("account: A\n{keys}"), ACCOUNTS));
            sync(&mut good.user("a"), &mut hub.user("b"));
            bad.server.await_stderr(REFUSED);
            assert_eq!(hub.links().len(), 1, "{authorization} {accounts}");
            assert!(!(hub.server.stderr() + &bad.server.stderr()).contains("guessed"));
        }
    });
}

#[test]
fn a_token_is_the_user_of_the_url() {
    in_each_role(|hub, leaf| {
        let hub = Site::hub(hub, "", "authorization { token: t0ken }");
        Site::leaf(leaf, &hub.url("other@"), "", "").server.await_stderr(REFUSED);
        let mut client = hub.server.connect().login(&json!({"verbose": false, "auth_token": "t0ken"}));
        sync(&mut Site::leaf(leaf, &hub.url("t0ken@"), "", "").client(), &mut client);
    });
}

#[test]
fn two_remotes_keep_their_accounts_apart() {
    in_each_role(|hub, leaf| {
        let hub = Site::hub(hub, "", ACCOUNTS);
        let (a, b) = (hub.url("a:a@"), hub.url("b:b@"));
        let leaf = Site::start(
            leaf,
            0,
            &format!("remotes: [{{url: {a:?}, account: B}}, {{url: {b:?}, account: A}}]"),
            ACCOUNTS,
        );
        let mut bystander = hub.user("b");
        bystander.subscribe("talk.*", "all");
        sync(&mut leaf.user("a"), &mut bystander);
        talk(hub.user("a"), leaf.user("b"));
        assert_eq!(sync(&mut leaf.user("a"), &mut bystander).len(), 0);
    });
}

/// The file is read anew for each attempt, and has been saved on Windows.
#[test]
fn credentials_of_an_operator_expire_and_are_replaced() {
    in_each_role(|hub, leaf| {
        let world = World::new();
        let accounts = |claims| world.text(&[(&world.account, world.account(&claims))], "");
        let hub = Site::hub(hub, "", &accounts(json!({})));
        let user = KeyPair::new_user();
        let claims = json!({"type": "user", "subs": -1, "data": -1, "payload": -1, "pub": {"deny": ["no"]}});
        let creds = |standard| {
            let text = jwt::creds(&jwt::token(&world.account, &user.public_key(), &claims, &standard), &user);
            format!("\u{feff}{}", text.replace('\n', "\r\n"))
        };
        let file = Config::new(&creds(json!({"exp": 1})));
        let leaf = Site::leaf(leaf, &hub.url(""), &format!("credentials: {:?}", file.path()), "");
        leaf.server.await_stderr(REFUSED);
        wait_until("a token expires while it is in use", TIMEOUT, || {
            file.rewrite(&creds(json!({"exp": jwt::now() + 2})));
            leaf.server.stderr().contains("User Authentication Expired")
        });
        file.rewrite(&creds(json!({"exp": 1})));
        hub.await_links(0);
        file.rewrite(&creds(json!({})));
        let client = hub.server.connect();
        let connect = world.connect(&client, &world.user_jwt(&json!({})));
        assert_eq!(passing(&mut leaf.client(), &mut client.login(&connect), &["no", "yes"]), ["yes"]);
        if hub.server.is_leat() {
            hub.reload("", &accounts(json!({"revocations": {user.public_key(): jwt::now() + 60}})));
            leaf.server.await_stderr("User Authentication Revoked");
        }
    });
}

fn limited(permissions: &str) -> String {
    format!(
        "authorization {{ users: [{{user: a, password: a}}, {{user: l, password: l, permissions {{ {permissions} }} }}] }}"
    )
}

#[test]
fn permissions_and_deny_lists_add_up() {
    const SUBJECTS: &[&str] = &["a", "b", "c", "d", "e"];
    in_each_role(|hub, leaf| {
        let hub = Site::hub(hub, "", &limited("publish: [a, b, c, \"probe.*\"], subscribe { deny: a }"));
        let leaf = Site::leaf(leaf, &hub.url("l:l@"), "deny_exports: b, deny_imports: [c, d]", "");
        assert_eq!(passing(&mut leaf.client(), &mut hub.user("a"), SUBJECTS), ["a", "c"]);
        assert_eq!(passing(&mut hub.user("a"), &mut leaf.client(), SUBJECTS), ["b", "e"]);
        assert!(!hub.server.stderr().contains("Violation"));
    });
}

#[test]
fn the_hub_enforces_what_it_announces() {
    let hub = Site::hub(Leat(2), "", &limited("publish: yes.up, subscribe: yes.down"));
    let (mut client, mut peer) = (hub.user("a"), hub.dial());
    client.subscribe("*.up", "1");
    peer.send("CONNECT {\"user\":\"l\",\"pass\":\"l\"}\r\nLS+ *.down\r\nLMSG no.up 0\r\n\r\nLMSG yes.up 0\r\n\r\n");
    assert_eq!(peer.next_info()["export"], json!({"allow": ["yes.up"]}));
    assert_eq!(client.next_msg().subject, "yes.up");
    ["no.down", "yes.down"].iter().for_each(|subject| client.publish(subject, ""));
    client.fence();
    let got = String::from_utf8(peer.fence()).unwrap();
    assert!(got.contains("LMSG yes.down") && !got.contains("no.down"), "{got}");
}

#[test]
fn a_reload_of_the_hub_reviews_its_leafnodes() {
    side_by_side([Leat(1), Reference], |leaf| {
        let hub = Site::hub(Leat(2), "", &limited("publish { deny: a }"));
        let leaf = Site::leaf(leaf, &hub.url("l:l@"), "", "");
        let (mut near, mut far) = (hub.user("a"), leaf.client());
        assert_eq!(passing(&mut far, &mut near, &["a", "b"]), ["b"]);
        hub.reload("", &limited("publish { deny: b }"));
        hub.server.await_stderr("Leafnode connection closed");
        assert_eq!(passing(&mut far, &mut near, &["a", "b"]), ["a"]);
        hub.reload("", &limited("publish { deny: b }").replace("password: l", "password: new"));
        leaf.server.await_stderr(REFUSED);
        hub.await_links(0);
    });
}

#[test]
fn an_account_has_room_for_so_many_leafnodes() {
    in_each_role(|hub, leaf| {
        let hub = Site::hub(hub, "", "accounts { A { users: [{user: a, password: a}], limits { max_leafnodes: 1 } } }");
        let first = Site::leaf(leaf, &hub.url("a:a@"), "", "");
        hub.await_links(1);
        let second = Site::leaf(leaf, &hub.url("a:a@"), "", "");
        second.server.await_stderr("maximum account active connections exceeded");
        drop(first);
        sync(&mut second.client(), &mut hub.user("a"));
    });
}

#[test]
fn a_lower_limit_closes_only_the_excess() {
    let account = |max| format!("accounts {{ A {{ limits {{ max_leafnodes: {max} }} }} }}");
    let hub = Site::hub(Leat(2), "authorization { account: A }", &account(3));
    let _peers = [(); 3].map(|()| {
        let mut peer = hub.dial();
        peer.send("CONNECT {}\r\n");
        assert_eq!(peer.next_info()["remote_account"], "A");
        peer
    });
    hub.await_links(3);
    hub.reload("authorization { account: A }", &account(2));
    hub.await_links(2);
    hub.reload("authorization { account: A, user: l, password: l }", &account(2));
    hub.await_links(0);
    assert_eq!(hub.server.stderr().matches("closed: Maximum Account Connections").count(), 1);
}

#[test]
fn an_account_that_is_not_in_force_has_no_leafnodes() {
    let world = World::new();
    let account = format!("account: {}", world.account.public_key());
    let [valid, expired] = [0, 1].map(|exp| {
        world.text(&[(&world.account, world.account_of(&world.account, &json!({}), &json!({"exp": exp})))], "")
    });
    let login = format!("authorization {{ user: l, password: l, {account} }}");
    let hub = Site::hub(Leat(1), &login, &valid);
    let remotes = remote(&hub.url("l:l@"), &account);
    let leaf = Site::start(Leat(1), 0, &remotes, &valid);
    for (site, keys) in [(&leaf, &remotes), (&hub, &login)] {
        site.await_links(1);
        site.reload(keys, &expired);
        site.server.await_stderr("Account Authentication Expired");
        site.await_links(0);
        site.reload(keys, &valid);
    }
    hub.await_links(1);
}

#[test]
fn a_reload_applies_a_minimum_version_and_the_need_for_a_certificate() {
    let authority = Authority::new();
    let secured = |keys| sites::tls(&authority, "server", keys);
    for keys in [secured("") + "min_version: \"9.0.0\"", secured("verify_and_map: true")] {
        let hub = Site::hub(Leat(1), &secured(""), "");
        let _leaf =
            Site::leaf(Leat(1), &hub.url(""), &format!("tls {{ ca_file: {:?} }}", authority.file("ca.pem")), "");
        hub.await_links(1);
        hub.reload(&keys, "");
        hub.await_links(0);
    }
}

#[test]
fn an_account_that_expires_during_the_handshake_ends_the_link() {
    let world = World::new();
    let [valid, expired] = [0, 1].map(|exp| {
        world.text(&[(&world.account, world.account_of(&world.account, &json!({}), &json!({"exp": exp})))], "")
    });
    let (hub, relay) = (Site::hub(Leat(1), "", ""), TcpListener::bind("127.0.0.1:0").unwrap());
    let url = format!("nats://{}", relay.local_addr().unwrap());
    let remotes = remote(&url, &format!("account: {}", world.account.public_key()));
    let leaf = Site::start(Leat(1), 0, &remotes, &valid);
    let (near, _) = relay.accept().unwrap();
    leaf.reload(&remotes, &expired);
    let far = TcpStream::connect(("127.0.0.1", hub.port)).unwrap();
    std::thread::scope(|scope| {
        scope.spawn(|| io::copy(&mut &far, &mut &near));
        let forwarding = scope.spawn(|| io::copy(&mut &near, &mut &far));
        let deadline = Instant::now() + TIMEOUT;
        wait_until("the leafnode hangs up", 2 * TIMEOUT, || forwarding.is_finished() || Instant::now() > deadline);
        let has_hung_up = forwarding.is_finished();
        [&near, &far].into_iter().for_each(|socket| _ = socket.shutdown(Shutdown::Both));
        assert!(has_hung_up, "{:?}", leaf.links());
    });
}
