//! Who needs a trusted proxy gets in only through one, and stays only while it is trusted. The tests sign as a proxy does, and
//! hold the reference to the same.

use std::net::SocketAddr;

use async_nats::ConnectOptions;
use data_encoding::BASE64URL_NOPAD;
use nkeys::KeyPair;
use serde_json::{Value, json};

use crate::cluster::callouts::service::{Service, response, user};
use crate::cluster::nodes::Kind::{Leat, Reference};
use crate::cluster::sites::Site;
use crate::support::jwt::World;
use crate::support::{Client, Server, TIMEOUT, free_port, side_by_side, wait_for};

const REFUSED: &str = "-ERR 'Authorization Violation'\r\n";

fn trusting(proxies: &[&KeyPair], more: &str) -> String {
    let keys = Vec::from_iter(proxies.iter().map(|proxy| format!("{{key: {}}}", proxy.public_key())));
    format!("proxies {{ trusted: [{}] }}\n{more}\n", keys.join(", "))
}

fn named(user: &str) -> Value {
    json!({"user": user, "pass": "x"})
}

/// Sends CONNECT, as it is behind `proxy`.
fn connect(addr: SocketAddr, proxy: Option<&KeyPair>, options: &Value) -> Client {
    let (mut client, mut options) = (Client::connect(addr), options.clone());
    options["verbose"] = json!(false);
    if let Some(proxy) = proxy {
        let nonce = client.info()["nonce"].as_str().expect("there is a nonce for proxies");
        options["proxy_sig"] = json!(BASE64URL_NOPAD.encode(&proxy.sign(nonce.as_bytes()).expect("it has its seed")));
    }
    client.send(format!("CONNECT {options}\r\n"));
    client
}

fn expect_refused(server: &Server, mut client: Client, reason: &str) {
    client.expect(REFUSED);
    let path = format!("/connz?state=closed&cid={}", client.cid());
    let shown = wait_for("it is closed", TIMEOUT, || {
        server.get_json(&path)["connections"][0]["reason"].as_str().map(str::to_owned)
    });
    assert_eq!(shown, reason);
}

fn expect_only_through(server: &Server, proxy: &KeyPair, options: &Value) {
    connect(server.addr(), Some(proxy), options).expect_nothing();
    expect_refused(server, connect(server.addr(), None, options), "Proxy Required");
    expect_refused(server, connect(server.addr(), Some(&KeyPair::new_user()), options), "Proxy Not Trusted");
}

#[test]
fn users_tokens_and_jwts_may_require_a_proxy() {
    let (proxy, world) = (KeyPair::new_user(), World::new());
    let users = "authorization { users: [{user: a, password: x, proxy_required: true}] }, no_auth_user: a";
    let operator = world.text(&[(&world.account, world.account(&json!({})))], "");
    let jwt = world.user_jwt(&json!({"bearer_token": true, "proxy_required": true}));
    side_by_side([Leat(2), Reference], |kind| {
        for (text, logins) in [
            (users, vec![named("a"), json!({})]),
            ("authorization { token: t, proxy_required: true }", vec![json!({"auth_token": "t"})]),
            (&operator, vec![json!({"jwt": jwt})]),
        ] {
            let Site { server, .. } = &Site::start(kind, &trusting(&[&KeyPair::new_user(), &proxy], text));
            logins.iter().for_each(|options| expect_only_through(server, &proxy, options));
            expect_refused(server, connect(server.addr(), Some(&proxy), &named("nobody")), "Authentication Failure");
            let mut without_connect = server.connect();
            without_connect.send("PING\r\n");
            without_connect.expect_then_close(REFUSED);
        }
    });
}

#[test]
fn a_callout_can_require_a_proxy_but_not_waive_it() {
    side_by_side([Leat(2), Reference], |kind| {
        let (proxy, issuer) = (KeyPair::new_user(), KeyPair::new_account());
        let text = format!(
            "authorization {{ timeout: 10, users: [{{user: auth, password: x}}, {{user: listed, password: y, proxy_required: true}}]
               auth_callout {{ issuer: {}, auth_users: [auth] }} }}",
            issuer.public_key()
        );
        let Site { server, .. } = &Site::start(kind, &trusting(&[&proxy], &text));
        let login = ConnectOptions::with_user_and_password("auth".to_owned(), "x".to_owned());
        let _service = Service::start(server, login, None, move |request| {
            let claims = json!({"proxy_required": request["nats"]["connect_opts"]["user"] == "bound"});
            Some(response(&issuer, request, json!({"jwt": user(&issuer, request, claims, &json!({"aud": "$G"}))})))
        });
        connect(server.addr(), None, &named("free")).expect_nothing();
        expect_only_through(server, &proxy, &named("bound"));
        expect_only_through(server, &proxy, &named("listed"));
    });
}

#[test]
fn a_reload_closes_the_clients_that_it_would_not_let_in() {
    side_by_side([Leat(2), Reference], |kind| {
        let [kept, removed, added] = [(); 3].map(|()| KeyPair::new_user());
        let users = |is_required| {
            format!("authorization {{ users: [{{user: a, password: x, proxy_required: {is_required}}}] }}")
        };
        let site = Site::start(kind, &trusting(&[&kept, &removed], &users(false)));
        let mut clients =
            [Some(&kept), Some(&removed), None].map(|proxy| connect(site.server.addr(), proxy, &named("a")));
        for client in &mut clients {
            // A further CONNECT does not shed the proxy.
            client.send(format!("CONNECT {}\r\n", named("a")));
            client.expect_nothing();
        }
        let [mut of_kept, of_removed, mut direct] = clients;
        site.reload(&trusting(&[&kept, &added], &users(false)));
        site.server.await_stderr(&format!("proxies trusted keys [{:?}] were removed", removed.public_key()));
        expect_refused(&site.server, of_removed, "Proxy Not Trusted");
        direct.expect_nothing();
        site.reload(&trusting(&[&kept, &added], &users(true)));
        expect_refused(&site.server, direct, "Proxy Required");
        expect_only_through(&site.server, &added, &named("a"));
        of_kept.expect_nothing();
        let shown = site.server.get_json(&format!("/connz?cid={}", of_kept.cid()));
        assert_eq!(shown["connections"][0]["proxy"], json!({"key": kept.public_key()}));
        assert_eq!(site.server.get_json("/varz")["proxies"]["trusted"][1], json!({"key": added.public_key()}));
    });
}

#[test]
fn leafnodes_may_require_a_proxy() {
    side_by_side([Leat(2), Reference], |kind| {
        for keys in [
            "proxy_required: true, users: [{user: l, password: x}]",
            "users: [{user: l, password: x, proxy_required: true}]",
        ] {
            let (proxy, other) = (KeyPair::new_user(), KeyPair::new_user());
            let addr = SocketAddr::from(([127, 0, 0, 1], free_port()));
            let text = format!("leafnodes {{ listen: \"{addr}\", compression: off, authorization {{ {keys} }} }}");
            let site = Site::start(kind, &trusting(&[&proxy], &text));
            for (way, reason) in [(None, "Proxy Required"), (Some(&other), "Proxy Not Trusted")] {
                connect(addr, way, &named("l")).expect_then_close(REFUSED);
                site.server.await_stderr(reason);
            }
            let mut leafnode = connect(addr, Some(&proxy), &named("l"));
            let listed = || site.server.get_json("/leafz")["leafs"].get(0).cloned();
            assert_eq!(wait_for("it has joined", TIMEOUT, listed)["proxy"], json!({"key": proxy.public_key()}));
            site.reload(&trusting(&[&proxy, &other], &text));
            leafnode.fence();
            site.reload(&trusting(&[&other], &text));
            assert!(leafnode.read_to_end().ends_with(REFUSED.as_bytes()));
        }
    });
}
