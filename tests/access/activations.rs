//! Accounts of an operator share subjects with each other, with activations where an export is private. The
//! expectations are those of nats-server for the same tokens.

use nkeys::KeyPair;
use serde_json::{Value, json};

use super::operators::{expect_refused, log_in, log_in_as};
use crate::support::config::Config;
use crate::support::jwt::{World, now, token, user_jwt};
use crate::support::{Client, Server, TIMEOUT, shard_suite, skip_on_peer, wait_until};

shard_suite!(one_shard = 1, three_shards = 3 => {
    accounts_share_with_each_other,
    activations_open_what_is_private,
});

/// Two accounts: the second imports from the first. A user of each.
struct Sharing {
    server: Server,
    exporter: Client,
    importer: Client,
}

impl Sharing {
    fn new(shards: usize, world: &World, second: &KeyPair, exporter: &Value, imports: &Value) -> Self {
        let importer = world.account_of(second, &json!({"imports": imports}), &json!({}));
        let text = world.text(&[(&world.account, world.account(exporter)), (second, importer)], "");
        let server = Config::new(&text).server().shards(shards).start();
        let exporter = log_in(&server, world, &world.user_jwt(&json!({})));
        let importer = log_in_as(&server, second, &KeyPair::new_user(), &json!({}));
        Self { server, exporter, importer }
    }

    /// What a subscriber to everything in the importing account gets of these subjects.
    fn crossing(mut self, subjects: &[&str]) -> Vec<String> {
        assert!(self.server.shards() > 0);
        self.importer.subscribe(">", "1");
        for subject in subjects {
            self.exporter.publish(subject, "x");
        }
        self.exporter.fence();
        self.importer.messages_to_fence().into_iter().map(|message| message.subject).collect()
    }
}

fn accounts_share_with_each_other(shards: usize) {
    let (world, second) = (World::new(), KeyPair::new_account());
    let (first, own) = (world.account.public_key(), second.public_key());
    let stream = |more: Value| {
        let mut import = json!({"name": "i", "subject": "ev.>", "account": first, "type": "stream"});
        import.as_object_mut().expect("an object").extend(more.as_object().expect("an object").clone());
        import
    };
    let open = json!({"exports": [{"name": "e", "subject": "ev.>", "type": "stream"}]});
    let by_position =
        json!({"exports": [{"name": "e", "subject": "ev.*.>", "type": "stream", "account_token_position": 2}]});
    let mine = format!("ev.{own}.x");
    for (exporter, import, expected) in [
        (&open, stream(json!({})), vec!["ev.x", &mine]),
        (&open, stream(json!({"to": "pre"})), vec!["pre.ev.x", &format!("pre.{mine}")]),
        (&open, stream(json!({"subject": "ev.*", "local_subject": "loc.$1"})), vec!["loc.x"]),
        (&open, stream(json!({"subject": "ev.x"})), vec!["ev.x"]),
        (&open, stream(json!({"subject": ">"})), vec![]),
        (&open, stream(json!({"account": own})), vec![]),
        (&open, stream(json!({"account": KeyPair::new_account().public_key()})), vec![]),
        (&by_position, stream(json!({"subject": format!("ev.{own}.>")})), vec![&*mine]),
        (&by_position, stream(json!({"subject": format!("ev.{first}.>")})), vec![]),
        (&by_position, stream(json!({"subject": "ev.*.>"})), vec![]),
    ] {
        let got = Sharing::new(shards, &world, &second, exporter, &json!([import])).crossing(&["ev.x", &mine]);
        assert_eq!(got, expected, "{import}");
    }
    let service = json!({"exports": [{"name": "e", "subject": "svc.*", "type": "service"}]});
    for (import, subject) in [
        (json!({"subject": "svc.*"}), "svc.1"),
        (json!({"subject": "svc.*", "local_subject": "l.$1"}), "l.1"),
        (json!({"subject": "l.*", "to": "svc.*"}), "l.1"),
    ] {
        let mut import = import;
        (import["name"], import["account"], import["type"]) = (json!("i"), json!(first), json!("service"));
        let mut sharing = Sharing::new(shards, &world, &second, &service, &json!([import]));
        sharing.exporter.subscribe("svc.1", "1");
        sharing.importer.send(format!("SUB r 2\r\nPUB {subject} r 1\r\n?\r\n"));
        let request = sharing.exporter.next_msg();
        sharing.exporter.publish(&request.reply.expect("a place for the answer"), "!");
        assert_eq!(sharing.importer.next_msg().text(), "!", "{import}");
    }
}

fn activations_open_what_is_private(shards: usize) {
    let (world, second) = (World::new(), KeyPair::new_account());
    let signer = KeyPair::new_account();
    let first = world.account.public_key();
    let private = json!({
        "exports": [{"name": "e", "subject": "ev.>", "type": "stream", "token_req": true}],
        "signing_keys": [signer.public_key()],
    });
    let import = |activation: Option<String>| {
        let mut import = json!({"name": "i", "subject": "ev.>", "account": first, "type": "stream"});
        if let Some(activation) = activation {
            import["token"] = json!(activation);
        }
        json!([import])
    };
    let activation = |issuer: &KeyPair, more: Value, standard: Value| {
        let mut claims = json!({"type": "activation", "subject": "ev.>", "kind": "stream"});
        claims.as_object_mut().expect("an object").extend(more.as_object().expect("an object").clone());
        Some(token(issuer, &second.public_key(), &claims, &standard))
    };
    let by_signer = json!({"issuer_account": first});
    for (what, activation, opens) in [
        ("none", None, false),
        ("of the account", activation(&world.account, json!({}), json!({})), true),
        ("of a signing key", activation(&signer, by_signer.clone(), json!({})), true),
        ("of an unknown key", activation(&KeyPair::new_account(), by_signer, json!({})), false),
        ("expired", activation(&world.account, json!({}), json!({"exp": now() - 5})), false),
    ] {
        let got = Sharing::new(shards, &world, &second, &private, &import(activation)).crossing(&["ev.x"]);
        assert_eq!(got.len(), usize::from(opens), "{what}: {got:?}");
    }
    // What is about something else spoils the account.
    let other = KeyPair::new_account();
    for (what, token) in [
        ("no token", Some("x".to_owned())),
        ("of another account", activation(&other, json!({}), json!({}))),
        ("for another account", {
            let claims = json!({"type": "activation", "subject": "ev.>", "kind": "stream"});
            Some(token(&world.account, &other.public_key(), &claims, &json!({})))
        }),
        ("of another kind", activation(&world.account, json!({"kind": "service"}), json!({}))),
        ("of a narrower subject", activation(&world.account, json!({"subject": "ev.x"}), json!({}))),
    ] {
        let importer = world.account_of(&second, &json!({"imports": import(token)}), &json!({}));
        let text = world.text(&[(&world.account, world.account(&private)), (&second, importer)], "");
        let server = Config::new(&text).server().shards(shards).start();
        expect_refused(&server, &user_jwt(&second, &world.user, &json!({})), Some(&world.user), what);
        log_in(&server, &world, &world.user_jwt(&json!({}))).fence();
    }
}

/// An activation that expires takes the import with it, and one that was taken back lets nobody import.
#[test]
fn activations_end() {
    skip_on_peer("activations_end: it looks at an import when somebody subscribes only");
    let (world, second) = (World::new(), KeyPair::new_account());
    let until = now() + 2;
    let claims = json!({"type": "activation", "subject": "ev.>", "kind": "stream"});
    let activation = token(&world.account, &second.public_key(), &claims, &json!({"exp": until}));
    let import =
        json!([{"subject": "ev.>", "account": world.account.public_key(), "type": "stream", "token": activation}]);
    let export = json!({"subject": "ev.>", "type": "stream", "token_req": true});
    let mut sharing = Sharing::new(1, &world, &second, &json!({"exports": [export]}), &import);
    sharing.importer.subscribe(">", "1");
    wait_until("the import ends", TIMEOUT, || {
        sharing.exporter.publish("ev.x", "x");
        sharing.exporter.fence();
        let has_ended = sharing.importer.messages_to_fence().is_empty();
        assert!(!has_ended || now() >= until, "it ends too early");
        has_ended
    });
    let revoked = json!({
        "subject": "ev.>", "type": "stream", "token_req": true, "revocations": {second.public_key(): now() + 10},
    });
    let activation = token(&world.account, &second.public_key(), &claims, &json!({}));
    let import =
        json!([{"subject": "ev.>", "account": world.account.public_key(), "type": "stream", "token": activation}]);
    let sharing = Sharing::new(1, &world, &second, &json!({"exports": [revoked]}), &import);
    assert_eq!(sharing.crossing(&["ev.x"]), Vec::<String>::new());
}
