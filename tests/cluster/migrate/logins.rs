//! Each way to log in, and users with few permissions.

use std::fs;

use serde_json::json;

use super::{PATIENT, Run, Sides, create, fill};
use crate::support::cluster::Caller;
use crate::support::config::Config;
use crate::support::jwt::{self, World};
use crate::support::tls::Authority;

#[test]
fn tls_with_certificates_and_a_token() {
    let (old, new) = (Authority::new(), Authority::new());
    let verifying = old.config(&format!("ca_file: {:?}, verify: true, timeout: 15", old.file("ca.pem")), "");
    let first = new.config("handshake_first: true, timeout: 15", "authorization { token: \"s/cret\", timeout: 15 }");
    let sides = Sides::start_with(|origin| origin.args(&["-c", &verifying]), |target| target.args(&["-c", &first]));
    let flags = [
        ("from-tlsca", old.file("ca.pem")),
        ("to-tlsca", new.file("ca.pem")),
        ("from-tlscert", old.file("client.pem")),
        ("from-tlskey", old.file("client-key.pem")),
    ];
    let flags = flags.map(|(flag, file)| format!("--{flag}={file}"));
    let plan = |token: &str, flags: &[String]| {
        let args: Vec<_> = ["plan", "--to-tlsfirst"].into_iter().chain(flags.iter().map(String::as_str)).collect();
        Run::spawn(&sides.origin.url(), &format!("tls://{token}@{}", sides.target.addr()), &args)
    };
    assert_eq!(plan("s%2Fcret", &flags).ends_with(0), "Plan for 0 streams:\n");
    let output = plan("wrong", &flags).ends_with(1);
    assert!(output.contains("cannot connect to Leat") && output.contains("Authorization Violation"), "{output}");
    let output = plan("s%2Fcret", &flags[1..]).ends_with(1);
    assert!(output.contains("cannot connect to the origin") && output.contains("TLS"), "{output}");
}

#[test]
fn a_jwt_and_an_nkey() {
    let (world, system, user) = (World::new(), nkeys::KeyPair::new_account(), nkeys::KeyPair::new_user());
    let limits = jwt::limits(&json!({"mem_storage": -1, "disk_storage": -1, "streams": -1, "consumer": -1}));
    let accounts = [
        (&world.account, world.account(&json!({"limits": limits}))),
        (&system, world.account_of(&system, &json!({}), &json!({"name": "sys"}))),
    ];
    let operator = Config::new(&world.text(&accounts, &format!("system_account: {}", system.public_key())));
    let users = Config::new(&format!("authorization {{ users: [{{nkey: {}}}], timeout: 15 }}", user.public_key()));
    let sides =
        Sides::start_with(|origin| origin.args(&["-c", operator.path()]), |target| target.args(&["-c", users.path()]));
    let (creds, seed) = (users.dir.path().join("old.creds"), users.dir.path().join("new.nk"));
    fs::write(&creds, jwt::creds(&world.user_jwt(&json!({})), &world.user)).unwrap();
    fs::write(&seed, user.seed().unwrap()).unwrap();
    let args = ["plan", "--from-creds", creds.to_str().unwrap(), "--to-creds", seed.to_str().unwrap()];
    assert_eq!(sides.spawn(&args).ends_with(0), "Plan for 0 streams:\n");
}

/// The permissions are those that the manual lists.
#[test]
fn a_user_who_may_only_read_can_copy_and_is_told_what_a_switch_lacks() {
    let users = |publish: &str, subscribe: &str| {
        let permissions = format!("{{ publish: [{publish}], subscribe: [{subscribe}] }}");
        let users = format!("[{{user: all, password: x}}, {{user: few, password: x, permissions: {permissions}}}]");
        Config::new(&format!("authorization {{ users: {users}, timeout: 15 }}"))
    };
    let reading = r#""$JS.API.INFO", "$JS.API.STREAM.NAMES", "$JS.API.STREAM.INFO.*", "$JS.API.STREAM.MSG.GET.*",
        "$JS.API.CONSUMER.LIST.*""#;
    let writing = r#""$JS.API.>", "$JS.SNAPSHOT.>", "_LEAT.MIGRATE.>", "mine.>""#;
    let (old, new) = (users(reading, r#""mine.>""#), users(writing, r#""mine.>", "_LEAT.MIGRATE.>""#));
    let sides = Sides::start_with(|origin| origin.args(&["-c", old.path()]), |target| target.args(&["-c", new.path()]));
    let mut owner = Caller::new(sides.origin.user("all"));
    create(&mut owner, "S", &json!({}));
    fill(&mut owner, "S.a", 1..=3);
    let [from, to] = [&sides.origin, &sides.target].map(|server| format!("nats://few:x@{}", server.addr()));

    let output = Run::spawn(&from, &to, &["copy"]).ends_with(1);
    assert!(output.contains("the origin: Permissions Violation for Subscription to \"_INBOX."), "{output}");
    let output = Run::spawn(&from, &to, &["copy", "--inbox-prefix=mine"]).ends_with(0);
    assert!(output.contains("S: copied and compared 3 messages"), "{output}");
    let output = Run::spawn(&from, &to, &["switch", "--inbox-prefix=mine", "--no-forward", PATIENT]).ends_with(1);
    assert!(output.contains("Publish to \"$JS.API.STREAM.UPDATE.S\". It stays with the origin"), "{output}");
    assert_eq!(owner.store("S.a", "more"), 4);
}
