//! The fields of an account's JWT have their effect after a push: on a client that is connected, and on the next login.
//! `access::operators` has them at a start and at a reload, and those of operators and users.

use nkeys::KeyPair;
use serde_json::{Value, json};

use super::Realm;
use crate::cluster::nodes::Kind::{Leat, Reference};
use crate::cluster::sites::Site;
use crate::support::{Client, jwt, side_by_side};

/// What the server says to these commands, or until it ends the connection.
fn transcript(mut client: Client, commands: &str) -> String {
    client.send_if_open(format!("{commands}PING\r\n").as_bytes());
    let mut said = String::new();
    while let frame @ [_, ..] = &client.read_up_to(1)[..] {
        said += &String::from_utf8_lossy(frame);
        if frame == b"PONG\r\n" {
            break;
        }
    }
    said
}

#[test]
fn limits_and_permissions() {
    const COMMANDS: &str = "SUB a 1\r\nSUB b 2\r\nPUB a 2\r\nhi\r\n";
    let realm = Realm::new();
    let site = Site::start(Leat(2), &realm.text("type: full", "authorization { timeout: 5 }"));
    let (mut admin, signer) = (realm.admin(&site.server), KeyPair::new_account());
    let limit = |limit: Value| json!({"limits": jwt::limits(&limit)});
    let scope = json!({"kind": "user_scope", "key": signer.public_key()});
    // What a client is told that stays; `None` if it does not.
    for (mut claims, effect) in [
        (json!({}), Some("MSG a 1")),
        (limit(json!({"subs": 1})), Some("maximum subscriptions exceeded")),
        (limit(json!({"payload": 1})), Some("Maximum Payload Violation")),
        (limit(json!({"conn": 0})), None),
        (limit(json!({"disallow_bearer": true})), None),
        (json!({"default_permissions": {"pub": {"deny": ["a"]}}}), Some("Violation for Publish")),
        (json!({"default_permissions": {"sub": {"allow": ["a"]}}}), Some("Violation for Subscription")),
        (json!({"default_permissions": {"resp": {"max": 1}}}), Some("Violation for Publish")),
        (json!({"mappings": {"a": [{"subject": "b"}]}}), Some("MSG b 2")),
        (json!({"revocations": {"*": jwt::now() + 1000}}), None),
        (json!({"signing_keys": []}), None),
        (json!({"signing_keys": [scope]}), None),
        (json!({"authorization": {"auth_users": [KeyPair::new_user().public_key()]}}), None),
    ] {
        let (account, keys) = (KeyPair::new_account(), json!([signer.public_key()]));
        realm.push(&mut admin, &realm.account(&account, &json!({"signing_keys": keys})));
        let user = json!({"issuer_account": account.public_key(), "bearer_token": true});
        let options = json!({"verbose": false, "jwt": jwt::user_jwt(&signer, &realm.world.user, &user)});
        let mut connected = site.server.connect().login(&options);
        claims.as_object_mut().unwrap().entry("signing_keys").or_insert(keys);
        realm.push(&mut admin, &realm.account(&account, &claims));

        let at_login = transcript(site.server.connect(), &format!("CONNECT {options}\r\n{COMMANDS}"));
        if let Some(effect) = effect {
            for said in [at_login, transcript(connected, COMMANDS)] {
                assert!(said.contains(effect), "{claims}: {said}");
            }
        } else {
            assert!(at_login.starts_with("-ERR") && !at_login.contains("PONG"), "{claims}: {at_login}");
            connected.read_to_end();
        }
    }
}

#[test]
fn tags_that_a_template_uses() {
    let (realm, account, signer) = (Realm::new(), KeyPair::new_account(), KeyPair::new_account());
    let site = Site::start(Leat(2), &realm.text("type: full", ""));
    let mut admin = realm.admin(&site.server);
    let template = json!({"subs": -1, "payload": -1, "pub": {"allow": ["{{account-tag(zone)}}"]}});
    let keys = json!([{"kind": "user_scope", "key": signer.public_key(), "template": template}]);
    let mut push =
        |tags: Value| realm.push(&mut admin, &realm.account(&account, &json!({"signing_keys": keys, "tags": tags})));
    push(json!(["zone:a", "zone:b"]));
    let claims = json!({"type": "user", "issuer_account": account.public_key()});
    let user = jwt::token(&signer, &realm.world.user.public_key(), &claims, &json!({}));
    let client = site.server.connect();
    let options = realm.world.connect(&client, &user);
    let mut client = client.login(&options);
    push(json!(["zone:a", "cost:7", "zone:b"]));
    client.publish("b", "");
    client.fence();
    push(json!(["zone:a"]));
    client.read_to_end();
}

#[test]
fn exports() {
    let (realm, exporter, importer) = (Realm::new(), KeyPair::new_account(), KeyPair::new_account());
    let site = Site::start(Leat(2), &realm.text("type: full", ""));
    let mut admin = realm.admin(&site.server);
    let activation = json!({"type": "activation", "subject": "ask.me", "kind": "service"});
    let activation = jwt::token(&exporter, &importer.public_key(), &activation, &json!({}));
    let import = json!({"subject": "ask.me", "account": exporter.public_key(), "type": "service", "token": activation});
    realm.push(&mut admin, &realm.account(&exporter, &json!({})));
    realm.push(&mut admin, &realm.account(&importer, &json!({"imports": [import]})));
    let [mut service, mut client] = [&exporter, &importer].map(|it| realm.log_in(&site.server, it));
    service.subscribe("ask.me", "1");
    client.subscribe("inbox", "1");
    // How many requests arrive, and how many of two answers.
    for (mut export, expected) in [
        (json!({}), (1, 1)),
        (json!({"response_type": "Stream"}), (1, 2)),
        (json!({"response_type": "Chunked"}), (1, 2)),
        (json!({"response_threshold": 1}), (1, 0)),
        (json!({"token_req": true}), (1, 1)),
        (json!({"token_req": true, "revocations": {"*": jwt::now() + 1000}}), (0, 0)),
        (json!({"account_token_position": 2}), (0, 0)),
    ] {
        (export["subject"], export["type"]) = (json!("ask.*"), json!("service"));
        realm.push(&mut admin, &realm.account(&exporter, &json!({"exports": [export]})));
        client.send("PUB ask.me inbox 0\r\n\r\n");
        client.fence();
        let requests = service.messages_to_fence();
        for reply in requests.iter().flat_map(|request| [&request.reply; 2]).flatten() {
            service.publish(reply, "answer");
        }
        service.fence();
        let answers = client.messages_to_fence().iter().filter(|message| message.text() == "answer").count();
        assert_eq!((requests.len(), answers), expected, "{export}");
    }
}

#[test]
fn an_account_imports_the_requests_about_itself_without_an_export() {
    side_by_side([Leat(2), Reference], |kind| {
        let (realm, account) = (Realm::new(), KeyPair::new_account());
        let system = realm.world.account.public_key();
        let imports = [(&account.public_key(), "own"), (&system, "foreign")].map(|(key, local)| {
            let subject = format!("$SYS.REQ.ACCOUNT.{key}.CONNZ");
            json!({"type": "service", "account": system, "subject": subject, "local_subject": local})
        });
        let site = Site::start(kind, &realm.text("type: full", ""));
        realm.push(&mut realm.admin(&site.server), &realm.account(&account, &json!({"imports": imports})));
        let mut client = realm.log_in(&site.server, &account);
        client.send("SUB inbox 1\r\nPUB own inbox 0\r\n\r\n");
        assert!(client.next_msg().text().contains(r#""num_connections":1"#));
        client.send("PUB foreign inbox 0\r\n\r\n");
        assert!(client.next_msg().headers.is_some_and(|headers| headers.starts_with(b"NATS/1.0 503")));
    });
}
