//! A service decides about logins. It is asked what nats-server asks, and only its answer to that very request lets
//! anybody in. `logins.rs` has each listener with each kind of credentials.

pub(crate) mod service;

use std::sync::Mutex;

use async_nats::ConnectOptions;
use nkeys::{KeyPair, XKey};
use serde_json::{Value, json};

use self::service::{Service, admission, refusal, response, text, user};
use crate::cluster::nodes::Kind::{Leat, Reference};
use crate::cluster::resolvers::Realm;
use crate::cluster::sites::{Site, cluster, in_each_role, talk, tls};
use crate::support::cluster::Caller;
use crate::support::tls::{Authority, TlsStream};
use crate::support::{Client, Server, TIMEOUT, jwt, side_by_side, wait_until};

const REFUSED: &str = "-ERR 'Authorization Violation'\r\n";

/// A file whose service has the user `auth` of `AUTH`; `keys` are more keys of `auth_callout`.
fn configured(issuer: &KeyPair, timeout: u32, keys: &str) -> String {
    format!(
        "accounts {{
           AUTH {{ users: [{{user: auth, password: x}}] }}
           APP {{ default_permissions: {{ publish: {{ deny: secret }} }} }}
           OTHER {{ users: [{{user: other, password: x}}] }}
         }}
         authorization {{
           timeout: {timeout}
           auth_callout {{ issuer: {}, account: AUTH, auth_users: [auth]\n{keys} }}
         }}\n",
        issuer.public_key()
    )
}

fn as_auth() -> ConnectOptions {
    ConnectOptions::with_user_and_password("auth".to_owned(), "x".to_owned())
}

/// A service that puts whoever has the password `good` into `APP`.
fn by_password(server: &Server, issuer: &KeyPair, xkey: Option<XKey>) -> Service {
    let issuer = issuer.clone();
    Service::start(server, as_auth(), xkey, move |request| match text(&request["nats"]["connect_opts"]["pass"]) {
        "good" => Some(admission(&issuer, &issuer, request, "APP")),
        _ => Some(refusal(&issuer, request)),
    })
}

/// Sends CONNECT and PING, and does not wait.
fn knock(server: &Server, mut options: Value) -> Client {
    let mut client = server.connect();
    options["verbose"] = json!(false);
    client.send(format!("CONNECT {options}\r\nPING\r\n"));
    client
}

fn admitted(mut client: Client) -> Client {
    client.expect("PONG\r\n");
    client
}

/// The user and the account of a client.
fn identity(server: &Server, client: &Client) -> [String; 2] {
    let shown = server.get_json(&format!("/connz?auth=1&cid={}", client.cid()))["connections"][0].take();
    ["authorized_user", "account"].map(|member| text(&shown[member]).to_owned())
}

#[test]
fn requests_and_their_outcomes_are_those_of_the_reference() {
    let issuer = KeyPair::new_account();
    for xkey in [None, Some(XKey::new())] {
        let keys = xkey.iter().map(|xkey| format!("xkey: {}", xkey.public_key())).collect::<String>();
        let requests = side_by_side([Leat(2), Reference], |kind| {
            let site = Site::start(kind, &format!("server_name: one\n{}", configured(&issuer, 10, &keys)));
            let (server, service) = (&site.server, by_password(&site.server, &issuer, xkey.clone()));
            let mut watcher = server.user("auth");
            watcher.subscribe("$SYS.ACCOUNT.CLIENT.AUTH.ERR", "1");
            watcher.send("PUB $SYS.REQ.USER.AUTH 0\r\n\r\n");
            watcher.expect("-ERR 'Permissions Violation for Publish to \"$SYS.REQ.USER.AUTH\"'\r\n");

            let options = json!({"user": "a", "pass": "good", "name": "app", "lang": "c", "version": "1"});
            let mut client = admitted(knock(server, options));
            assert_eq!(identity(server, &client), ["alice", "APP"]);
            client.publish("secret", "");
            assert_eq!(client.fence().starts_with(b"-ERR 'Permissions Violation"), server.is_leat());
            let mut request = service.next_request();
            assert_eq!(request["nats"]["client_info"]["id"].take(), client.cid());

            // A configured user with its password is asked about too.
            knock(server, json!({"user": "other", "pass": "x"})).expect_then_close(REFUSED);
            let reason = "Auth callout service returned an error: no such user";
            wait_until("the callout account is told why", TIMEOUT, || watcher.next_msg().text().contains(reason));
            server.await_stderr(reason);
            for fresh in ["/exp", "/iat", "/jti", "/iss", "/nats/user_nkey", "/nats/server_id/id"] {
                assert!(!request.pointer_mut(fresh).expect(fresh).take().is_null());
            }
            assert_eq!(request["nats"]["server_id"]["xkey"].take().is_string(), xkey.is_some());
            request
        });
        assert_eq!(requests[0], requests[1]);
    }
}

#[test]
fn only_the_answer_to_this_request_lets_in() {
    let (issuer, stranger) = (KeyPair::new_account(), KeyPair::new_account());
    let site = Site::start(Leat(2), &configured(&issuer, 10, ""));
    let earlier = Mutex::new((String::new(), String::new()));
    let _service = Service::start(&site.server, as_auth(), None, move |request| {
        let with = |nats, standard| response(&issuer, request, json!({"jwt": user(&issuer, request, nats, &standard)}));
        let (mut earlier, app) = (earlier.lock().unwrap(), json!({"aud": "APP"}));
        Some(match text(&request["nats"]["connect_opts"]["user"]) {
            "good" => {
                *earlier = (with(json!({}), app.clone()), user(&issuer, request, json!({}), &app));
                earlier.0.clone()
            }
            "replayed answer" => earlier.0.clone(),
            "replayed user" => response(&issuer, request, json!({"jwt": earlier.1})),
            "other server" => {
                let mut forged = request.clone();
                forged["nats"]["server_id"]["id"] = json!(KeyPair::new_server().public_key());
                admission(&issuer, &issuer, &forged, "APP")
            }
            "other signer" => admission(&issuer, &stranger, request, "APP"),
            "no such account" => admission(&issuer, &issuer, request, "NONE"),
            "bare user" => user(&issuer, request, json!({}), &app),
            "user and error" => {
                response(&issuer, request, json!({"jwt": user(&issuer, request, json!({}), &app), "error": "no"}))
            }
            "expired" => with(json!({}), json!({"aud": "APP", "exp": jwt::now() - 1})),
            "issuer account" => with(json!({"issuer_account": issuer.public_key()}), app),
            "other listener" => with(json!({"allowed_connection_types": ["WEBSOCKET"]}), app),
            "other network" => with(json!({"src": ["10.0.0.0/8"]}), app),
            "long error" => response(&issuer, request, json!({"error": "\n[1] forged ".repeat(50_000)})),
            "garbage" => "eyJ.x.y".to_owned(),
            _ => String::new(),
        })
    });
    // Limits that the service leaves out do not apply.
    let mut client = admitted(knock(&site.server, json!({"user": "good"})));
    client.subscribe("a", "1");
    client.publish("a", "x");
    assert_eq!(client.next_msg().text(), "x");
    let cases = "replayed answer,replayed user,other server,other signer,no such account,bare user,user and error,expired,\
                 issuer account,other listener,other network,long error,garbage,empty";
    for case in cases.split(',') {
        assert_eq!(knock(&site.server, json!({"user": case})).read_to_end(), REFUSED.as_bytes(), "{case}");
    }
    assert!(!site.server.stderr().contains("\n[1] forged"));
}

#[test]
fn logins_without_an_answer_hold_up_nobody_and_a_late_one_counts_for_nothing() {
    let issuer = KeyPair::new_account();
    let site = Site::start(Leat(2), &configured(&issuer, 2, ""));
    let mut service = site.server.user("auth");
    service.subscribe("$SYS.REQ.USER.AUTH", "1");
    let mut ignored = Vec::from_iter((0..100).map(|_| knock(&site.server, json!({"user": "a", "pass": "good"}))));
    let requests = service.next_msgs(ignored.len());
    let _prompt = by_password(&site.server, &issuer, None);
    let mut client = admitted(knock(&site.server, json!({"user": "a", "pass": "good"})));
    ignored.iter_mut().for_each(|client| client.expect_then_close(REFUSED));
    for request in requests {
        let claims = data_encoding::BASE64URL_NOPAD.decode(request.text().split('.').nth(1).unwrap().as_bytes());
        let late = admission(&issuer, &issuer, &serde_json::from_slice(&claims.unwrap()).unwrap(), "APP");
        service.publish(&request.reply.unwrap(), late);
    }
    service.fence();
    client.fence();
    assert_eq!(site.server.get_json("/connz?acc=APP")["num_connections"], 1);
}

#[test]
fn a_client_that_is_there_before_the_service_gets_in() {
    let issuer = KeyPair::new_account();
    let site = Site::start(Leat(1), &configured(&issuer, 10, ""));
    let early = knock(&site.server, json!({"user": "a", "pass": "good"}));
    let _service = by_password(&site.server, &issuer, None);
    admitted(early);
}

#[test]
fn the_service_may_be_on_another_server() {
    let issuer = KeyPair::new_account();
    in_each_role(|of_service, of_client| {
        let file = configured(&issuer, 10, "");
        let first = Site::start(of_service, &(cluster("", &[]) + &file));
        let second = Site::start(of_client, &(cluster("", &[first.route]) + &file));
        let _service = by_password(&first.server, &issuer, None);
        talk(&mut first.server.user("auth"), &mut second.server.user("auth"));
        let client = admitted(knock(&second.server, json!({"user": "a", "pass": "good"})));
        assert_eq!(identity(&second.server, &client), ["alice", "APP"]);
    });
}

#[test]
fn a_reload_keeps_those_whom_the_same_issuer_has_let_in() {
    let issuer = KeyPair::new_account();
    let site = Site::start(Leat(2), &configured(&issuer, 10, "allowed_accounts: [APP]"));
    let _service = by_password(&site.server, &issuer, None);
    let mut by_service = admitted(knock(&site.server, json!({"user": "a", "pass": "good"})));
    let mut by_file = site.server.user("other");
    site.reload(&configured(&issuer, 10, ""));
    by_file.expect_then_close(REFUSED);
    by_service.fence();
    site.reload(&configured(&KeyPair::new_account(), 10, ""));
    by_service.expect_then_close(REFUSED);
}

#[test]
fn with_an_operator_the_service_places_users_in_the_accounts_that_it_may() {
    side_by_side([(Leat(2), None), (Leat(1), Some(XKey::new())), (Reference, Some(XKey::new()))], |(kind, xkey)| {
        let realm = Realm::new();
        let [auth, signing_key, app, closed] = std::array::from_fn(|_| KeyPair::new_account());
        let of_service = KeyPair::new_user();
        let revoking = |allowed: &KeyPair, revocations: Value| {
            let authorization = json!({"auth_users": [of_service.public_key()], "allowed_accounts": [allowed.public_key()],
                                       "xkey": xkey.as_ref().map(XKey::public_key)});
            realm.account(
                &auth,
                &json!({"authorization": authorization, "signing_keys": [signing_key.public_key()],
                                         "revocations": revocations}),
            )
        };
        let callout = |allowed: &KeyPair| revoking(allowed, json!({}));
        let of_sentinel = KeyPair::new_user();
        let sentinel = jwt::user_jwt(&auth, &of_sentinel, &json!({"bearer_token": true}));
        let more = format!("default_sentinel: \"{sentinel}\"\nauthorization {{ timeout: 10 }}");
        let site = Site::start(kind, &realm.text("type: full", &more));
        let mut admin = realm.admin(&site.server);
        for jwt in [callout(&app), realm.account(&app, &json!({})), realm.account(&closed, &json!({}))] {
            realm.push(&mut admin, &jwt);
        }
        let creds = jwt::creds(&jwt::user_jwt(&auth, &of_service, &json!({})), &of_service);
        let keys = [&auth, &signing_key, &app, &closed].map(KeyPair::clone);
        let login = ConnectOptions::with_credentials(&creds).unwrap();
        let service = Service::start(&site.server, login, xkey.clone(), move |request| {
            let [auth, signing_key, app, closed] = &keys;
            Some(match text(&request["nats"]["connect_opts"]["auth_token"]) {
                "app" => admission(signing_key, app, request, ""),
                "closed" => admission(auth, closed, request, ""),
                "foreign answer" => admission(app, app, request, ""),
                _ => refusal(auth, request),
            })
        });
        let mut client = admitted(knock(&site.server, json!({"auth_token": "app"})));
        assert_eq!(identity(&site.server, &client)[1], app.public_key());
        let request = service.next_request();
        assert_eq!([&request["sub"], &request["nats"]["connect_opts"]["jwt"]], [&auth.public_key(), &sentinel]);
        for token in ["closed", "wrong"].into_iter().chain(xkey.is_none().then_some("foreign answer")) {
            knock(&site.server, json!({"auth_token": token})).expect_then_close(REFUSED);
        }
        // A valid user of the callout account is not in before the service says so.
        realm.expect_refused(&site.server, &auth);
        if kind != Reference {
            realm.push(&mut admin, &realm.account(&app, &json!({"description": "changed"})));
            let info = Caller::new(client).insist("$SYS.REQ.USER.INFO", &[], "");
            assert_eq!(info["data"]["user"], "alice");
            client = admitted(knock(&site.server, json!({"auth_token": "app"})));
            realm.push(&mut admin, &callout(&closed));
            client.expect_then_close(REFUSED);

            realm.push(&mut admin, &callout(&app));
            client = admitted(knock(&site.server, json!({"auth_token": "app"})));
            realm.push(&mut admin, &revoking(&app, json!({of_sentinel.public_key(): jwt::now() + 1000})));
            client.expect_then_close("-ERR 'User Authentication Revoked'\r\n");
        }
    });
}

#[test]
fn the_service_is_asked_about_a_client_without_connect() {
    let issuer = KeyPair::new_account();
    side_by_side([(Leat(2), "good"), (Leat(1), "bad"), (Reference, "good")], |(kind, password)| {
        let text = configured(&issuer, 10, "").replace("other, password: x", &format!("other, password: {password}"));
        let site = Site::start(kind, &(text + "no_auth_user: other"));
        let service = by_password(&site.server, &issuer, None);
        let mut client = site.server.connect();
        client.send("SUB a 1\r\nPING\r\n");
        assert_eq!(service.next_request()["nats"]["connect_opts"]["user"], "other");
        if password == "good" {
            client.expect("+OK\r\nPONG\r\n");
            assert_eq!(identity(&site.server, &client), ["alice", "APP"]);
        } else {
            client.expect_then_close(REFUSED);
        }
    });
}

#[test]
fn the_service_is_told_the_verified_chain_and_no_other_certificate() {
    let (issuer, authority) = (KeyPair::new_account(), Authority::new());
    let [own, ca, unrelated] =
        ["client.pem", "ca.pem", "server.pem"].map(|name| std::fs::read_to_string(authority.path(name)).unwrap());
    std::fs::write(authority.path("client.pem"), own.clone() + &unrelated).unwrap();
    side_by_side([Leat(1), Reference], |kind| {
        let text = configured(&issuer, 10, "") + &tls(&authority, "server", "verify: true") + "allow_non_tls: true";
        let site = Site::start(kind, &text);
        let service = by_password(&site.server, &issuer, None);
        let (_, mut stream) =
            TlsStream::after_info(site.server.addr(), &authority.client_config(Some("client"))).unwrap();
        stream.send(b"CONNECT {}\r\n").unwrap();
        assert_eq!(service.next_request()["nats"]["client_tls"]["verified_chains"], json!([[own, ca]]));
    });
}

#[test]
fn a_login_changes_only_the_count_of_its_own_account() {
    let issuer = KeyPair::new_account();
    let site = Site::start(Leat(2), &(configured(&issuer, 10, "allowed_accounts: [APP]") + "system_account: OTHER"));
    let _service = by_password(&site.server, &issuer, None);
    let mut watcher = site.server.user("other");
    watcher.subscribe("$SYS.ACCOUNT.*.SERVER.CONNS", "1");
    watcher.send("SUB $SYS.SERVER.*.STATSZ 2\r\nUNSUB 2 1\r\n");
    assert!(watcher.next_msg().subject.ends_with(".STATSZ"));
    let client = admitted(knock(&site.server, json!({"user": "a", "pass": "good"})));
    let mut expect_count = |count: u32| {
        let event: Value = serde_json::from_str(watcher.next_msg().text()).unwrap();
        assert_eq!((&event["acc"], &event["conns"]), (&json!("APP"), &json!(count)));
    };
    expect_count(1);
    drop(client);
    expect_count(0);
}
