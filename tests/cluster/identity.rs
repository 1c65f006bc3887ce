//! Auth callouts, services and events are told the user that a login has proved.

use async_nats::ConnectOptions;
use nkeys::KeyPair;
use serde_json::{Value, json};

use crate::cluster::callouts::service::{Service, admission, refusal, response, user};
use crate::cluster::nodes::Kind::{Leat, Reference};
use crate::cluster::sites::{Site, reach, tls};
use crate::support::jwt::{self, World};
use crate::support::tls::{Authority, TlsStream};
use crate::support::{Client, Msg, TIMEOUT, free_port, side_by_side, wait_until};

/// A file with these users beside that of a service, which logs in with `key`.
fn with_callout(issuer: &KeyPair, key: &KeyPair, users: &str) -> String {
    let (issuer, key) = (issuer.public_key(), key.public_key());
    format!(
        "accounts {{ AUTH {{ users: [{{nkey: {key}}}] }}, APP {{ users: [{users}] }} }}
         authorization {{ timeout: 10, auth_callout {{ issuer: {issuer}, account: AUTH, auth_users: [{key}] }} }}\n"
    )
}

fn admitting(site: &Site, issuer: KeyPair, key: &KeyPair) -> Service {
    let login = ConnectOptions::with_nkey(key.seed().expect("it has one"));
    Service::start(&site.server, login, None, move |request| Some(admission(&issuer, &issuer, request, "APP")))
}

/// The user in `client_info` and in `connect_opts` of the next request.
fn names(service: &Service) -> Value {
    let request = service.next_request();
    json!([request["nats"]["client_info"]["user"], request["nats"]["connect_opts"]["user"]])
}

fn request_info(request: &Msg) -> Value {
    let headers = String::from_utf8_lossy(request.headers.as_deref().expect("there are headers"));
    let value = headers.lines().find_map(|line| line.strip_prefix("Nats-Request-Info: "));
    serde_json::from_str(value.expect("the field is there")).expect("it is JSON")
}

#[test]
fn a_callout_is_told_the_user_of_the_certificate() {
    const ANN: &str = "client@example.org";
    side_by_side([Leat(2), Reference], |kind| {
        let (authority, issuer, key) = (Authority::new(), KeyPair::new_account(), KeyPair::new_user());
        let text = with_callout(&issuer, &key, &format!("{{user: {ANN:?}}}, {{user: boss}}"));
        let site =
            Site::start(kind, &(text + &tls(&authority, "server", "verify_and_map: true") + "allow_non_tls: true"));
        let service = admitting(&site, issuer, &key);
        let told = |certificate, connect: Value| {
            let config = authority.client_config(Some(certificate));
            let (_, mut stream) = TlsStream::after_info(site.server.addr(), &config).unwrap();
            stream.send(format!("CONNECT {connect}\r\n").as_bytes()).unwrap();
            names(&service)
        };
        for connect in [json!({}), json!({"user": "boss"}), json!({"user": "boss", "pass": "wrong"})] {
            assert_eq!(told("client", connect), json!([ANN, ANN]));
        }
        // The reference passes these claims on.
        if kind != Reference {
            assert_eq!(told("client", json!({"nkey": "boss"})), json!([ANN, ANN]));
            assert_eq!(told("server", json!({"user": "boss"})), json!([null, "boss"]));
        }
    });
}

#[test]
fn a_nameless_answer_and_a_refusal_leave_a_client_the_user_of_its_certificate() {
    const ANN: &str = "client@example.org";
    let (authority, issuer, key) = (Authority::new(), KeyPair::new_account(), KeyPair::new_user());
    let text = with_callout(&issuer, &key, &format!("{{user: {ANN:?}}}, {{user: boss}}"))
        + &tls(&authority, "server", "verify_and_map: true")
        + "allow_non_tls: true";
    let site = Site::start(Leat(2), &text);
    let login = ConnectOptions::with_nkey(key.seed().expect("it has one"));
    let _service = Service::start(&site.server, login, None, move |request| {
        let nameless = user(&issuer, request, json!({"subs": -1, "payload": -1}), &json!({"aud": "APP", "name": ""}));
        let is_welcome = request["nats"]["connect_opts"]["name"] == "open";
        Some(if is_welcome { response(&issuer, request, json!({"jwt": nameless})) } else { refusal(&issuer, request) })
    });
    let users = |state: &str| {
        let listed = site.server.get_json(&format!("/connz?auth=1&state={state}"))["connections"].take();
        let named = listed.as_array().into_iter().flatten().filter(|it| it["name"] == state);
        Vec::from_iter(named.map(|it| it["authorized_user"].clone()))
    };
    for state in ["open", "closed"] {
        let (_, mut stream) =
            TlsStream::after_info(site.server.addr(), &authority.client_config(Some("client"))).unwrap();
        stream.send(format!("CONNECT {}\r\n", json!({"user": "boss", "name": state})).as_bytes()).unwrap();
        wait_until("the login has ended", TIMEOUT, || !users(state).is_empty());
        site.reload(&text);
        assert_eq!(users(state), [ANN], "{state}");
    }
    wait_until("the first client has gone", TIMEOUT, || users("open").is_empty());
    let (_, mut stream) = TlsStream::after_info(site.server.addr(), &authority.client_config(Some("server"))).unwrap();
    stream.send(format!("CONNECT {}\r\n", json!({"user": "boss", "name": "open"})).as_bytes()).unwrap();
    wait_until("the login has ended", TIMEOUT, || !users("open").is_empty());
    assert_ne!(users("open"), ["boss"], "its certificate names no user");
}

#[test]
fn a_callout_is_told_the_user_without_credentials() {
    side_by_side([Leat(1), Reference], |kind| {
        let (issuer, key) = (KeyPair::new_account(), KeyPair::new_user());
        let site =
            Site::start(kind, &(with_callout(&issuer, &key, "{user: guest, password: x}") + "no_auth_user: guest"));
        let service = admitting(&site, issuer, &key);
        site.server.client();
        assert_eq!(names(&service), json!(["guest", "guest"]));
    });
}

#[test]
fn a_claim_beside_a_password_does_not_name_the_user() {
    let accounts = "accounts {
      A { users: [{user: a, password: x}], imports: [{service: {account: B, subject: help}, share: true}] }
      B { users: [{user: b, password: x}], exports: [{service: help}] }
    }";
    let site = Site::start(Leat(2), accounts);
    let mut service = site.server.user("b");
    service.subscribe("help", "1");
    let mut client = site.server.connect().login(&json!({"verbose": false, "user": "a", "pass": "x", "nkey": "boss"}));
    client.publish("help", "");
    assert_eq!(request_info(&service.next_msg())["user"], "a");
}

#[test]
fn services_and_events_are_told_what_the_jwt_says() {
    side_by_side([Leat(2), Reference], |kind| {
        let (world, provider, system, port) =
            (World::new(), KeyPair::new_account(), KeyPair::new_account(), free_port());
        let import = |subject: &str| json!({"subject": subject, "account": provider.public_key(), "type": "service", "share": subject == "ask.shared"});
        let accounts = [
            (&world.account, world.account(&json!({"imports": [import("ask.shared"), import("ask.private")]}))),
            (
                &provider,
                world.account_of(&provider, &json!({"exports": [{"subject": "ask.*", "type": "service"}]}), &json!({})),
            ),
            (&system, world.account_of(&system, &json!({}), &json!({}))),
        ];
        let more = format!("system_account: {}\nleafnodes {{ listen: \"127.0.0.1:{port}\" }}", system.public_key());
        let site = Site::start(kind, &world.text(&accounts, &more));
        let log_in = |jwt: &str| {
            let client = site.server.connect();
            let options = world.connect(&client, jwt);
            client.login(&options)
        };
        let [mut service, mut watcher] =
            [&provider, &system].map(|it| log_in(&jwt::user_jwt(it, &world.user, &json!({}))));
        service.subscribe("ask.*", "1");
        watcher.subscribe(&format!("$SYS.ACCOUNT.{}.CONNECT", world.account.public_key()), "1");
        let shown = |info: &Value| json!(["user", "jwt", "issuer_key", "tags", "name_tag"].map(|member| &info[member]));
        let mut told = |client: &mut Client, subject| {
            client.publish(subject, "");
            shown(&request_info(&service.next_msg()))
        };
        let mut event = || shown(&serde_json::from_str::<Value>(watcher.next_msg().text()).unwrap()["client"]);
        let jwt = world.user_jwt(&json!({"tags": ["team:blue"]}));
        let expected =
            |name: &str| json!([world.user.public_key(), jwt, world.account.public_key(), ["team:blue"], name]);

        let mut client = log_in(&jwt);
        assert_eq!((told(&mut client, "ask.shared"), event()), (expected("usr"), expected("acc")));
        assert_eq!(told(&mut client, "ask.private"), json!([null, null, null, null, null]));

        let creds = site.server.dir().join("leaf.creds");
        std::fs::write(&creds, jwt::creds(&jwt, &world.user)).unwrap();
        let leaf = Site::start(
            Leat(1),
            &format!("leafnodes {{ remotes: [{{url: \"nats://127.0.0.1:{port}\", credentials: {creds:?}}}] }}"),
        );
        let mut behind_leaf = leaf.server.client();
        // The first probe may come among the interest that the hub tells at the start.
        reach(&mut behind_leaf, &mut client);
        reach(&mut behind_leaf, &mut client);
        assert_eq!((told(&mut behind_leaf, "ask.shared"), event()), (expected("usr"), expected("acc")));

        let mut bearer = log_in(&world.user_jwt(&json!({"bearer_token": true})));
        assert!(kind == Reference || told(&mut bearer, "ask.shared")[1].is_null());
    });
}
