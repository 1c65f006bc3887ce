//! The full resolver: what is pushed is in force when it is answered, reaches all servers, and stays.

use std::fs;

use nkeys::KeyPair;
use serde_json::{Value, json};

use super::{Realm, UPDATE, stored};
use crate::cluster::nodes::Kind::{Leat, Reference};
use crate::cluster::sites::{Site, cluster, in_each_role, talk};
use crate::support::cluster::Caller;
use crate::support::config::Config;
use crate::support::jwt::{self, World};
use crate::support::{TIMEOUT, side_by_side, wait_until};

const FULL: &str = "type: full, allow_delete: true, timeout: \"200ms\", interval: \"300ms\"";
const DELETE: &str = "$SYS.REQ.CLAIMS.DELETE";

/// The answer without the server's description of itself.
fn ask(admin: &mut Caller, subject: &str, body: &str) -> Value {
    let mut answer = admin.insist(subject, &[], body);
    assert!(answer["server"].take()["id"].is_string());
    answer
}

/// The parts of a pack, up to the empty one.
fn pack(admin: &mut Caller, hash: &[u8]) -> Vec<String> {
    admin.client.subscribe("pack", "pack");
    admin.client.send([format!("PUB $SYS.REQ.CLAIMS.PACK pack {}\r\n", hash.len()).as_bytes(), hash, b"\r\n"].concat());
    let parts = std::iter::repeat_with(|| admin.client.next_msg().text().to_owned());
    let mut parts = Vec::from_iter(parts.take_while(|part| !part.is_empty()));
    parts.sort_unstable();
    parts
}

#[test]
fn answers_and_files_are_those_of_the_reference() {
    use sha2::{Digest as _, Sha256};

    let (realm, [account, other]) = (Realm::new(), std::array::from_fn(|_| KeyPair::new_account()));
    let (first, revoking) = (realm.account(&account, &json!({})), realm.revoking(&account));
    let (stranger, of_other) = (Realm::new().deletion(&account), realm.account(&other, &json!({})));
    let of = |key: &KeyPair, verb| format!("$SYS.REQ.ACCOUNT.{}.CLAIMS.{verb}", key.public_key());
    let seen = side_by_side([Leat(2), Reference], |kind| {
        let site = Site::start(kind, &realm.text(FULL, ""));
        let (server, admin) = (&site.server, &mut realm.admin(&site.server));
        realm.expect_refused(server, &account);
        let mut seen = vec![ask(admin, UPDATE, &first), ask(admin, &of(&account, "UPDATE"), &of_other)];
        assert_eq!(stored(server, &account, ".jwt").as_ref(), Some(&first));
        let mut client = realm.log_in(server, &account);
        let mut list = ask(admin, "$SYS.REQ.CLAIMS.LIST", "");
        list["data"].as_array_mut().unwrap().sort_by_key(Value::to_string);
        let hashes = [&first, &realm.system_jwt].map(Sha256::digest);
        let hash = Vec::from_iter(hashes[0].iter().zip(hashes[1]).map(|(one, other)| one ^ other));
        seen.extend([list, json!(pack(admin, b"")), json!(pack(admin, &hash))]);
        for key in [&account, &other] {
            seen.push(json!(admin.reply_to(&of(key, "LOOKUP"), &[], "", TIMEOUT).unwrap().text()));
        }

        seen.push(ask(admin, &of(&account, "UPDATE"), &revoking));
        client.expect_then_close("-ERR 'User Authentication Revoked'\r\n");
        realm.expect_refused(server, &account);
        seen.push(ask(admin, UPDATE, &of_other));
        let mut client = realm.log_in(server, &other);
        for request in [&stranger, &realm.deletion(&realm.world.account), &realm.deletion(&other)] {
            seen.push(ask(admin, DELETE, request));
        }
        client.expect_then_close("-ERR 'Account Authentication Expired'\r\n");
        assert_eq!(
            [".jwt", ".jwt.deleted"].map(|suffix| stored(server, &other, suffix)),
            [None, Some(of_other.clone())]
        );
        seen
    });
    assert_eq!(seen[0], seen[1]);
}

#[test]
fn what_would_undo_or_forge_an_account_is_refused() {
    let (realm, account) = (Realm::new(), KeyPair::new_account());
    let site = Site::start(Leat(1), &realm.text("type: full, limit: 2", ""));
    let admin = &mut realm.admin(&site.server);
    // A clock that is a little ahead still orders JWTs.
    let (revocations, soon) = (json!({"revocations": {"*": jwt::now() + 1000}}), json!({"iat": jwt::now() + 50}));
    let (before, revoking) =
        (realm.account(&account, &json!({})), realm.world.account_of(&account, &revocations, &soon));
    realm.push(admin, &revoking);
    for (subject, body, reason) in [
        (UPDATE, before, "a JWT that was issued later is in force"),
        (UPDATE, World::new().account_of(&account, &json!({}), &json!({})), "no trusted operator has signed it"),
        (UPDATE, realm.world.account_of(&account, &json!({"signing_keys": ["x"]}), &soon), "jwt validation failed"),
        (UPDATE, realm.account(&KeyPair::new_account(), &json!({})), "jwt store is full"),
        (UPDATE, String::new(), "cannot be read"),
        (DELETE, realm.deletion(&account), "delete must be enabled in server config"),
    ] {
        let answer = ask(admin, subject, &body);
        assert!(answer["error"]["description"].as_str().is_some_and(|it| it.contains(reason)), "{reason}: {answer}");
    }
    assert_eq!(stored(&site.server, &account, ".jwt"), Some(revoking));
    realm.expect_refused(&site.server, &account);
}

#[test]
fn accounts_and_their_streams_outlast_kills_deletion_and_a_damaged_file() {
    let (realm, account) = (Realm::new(), KeyPair::new_account());
    let (text, jwt) = (realm.text(FULL, "jetstream { store_dir: store }"), realm.storing(&account));
    let mut site = Site::start(Leat(2), &text);
    let store = |site: &Site, text| Caller::new(realm.log_in(&site.server, &account)).store("S", text);
    realm.push(&mut realm.admin(&site.server), &jwt);
    Caller::new(realm.log_in(&site.server, &account)).expect("STREAM.CREATE.S", &json!({"name": "S"}));
    assert_eq!(store(&site, "one"), 1);
    site.server.restart_same_port();
    assert_eq!(store(&site, "two"), 2);

    ask(&mut realm.admin(&site.server), DELETE, &realm.deletion(&account));
    site.server.restart_same_port();
    realm.expect_refused(&site.server, &account);
    realm.push(&mut realm.admin(&site.server), &jwt);
    assert_eq!(store(&site, "three"), 3);

    let file = site.server.dir().join(format!("jwt/{}.jwt", account.public_key()));
    fs::write(&file, &jwt[..jwt.len() / 2]).unwrap();
    site.server.restart_same_port();
    site.server.await_stderr("The resolver leaves out");
    realm.expect_refused(&site.server, &account);
    // As an editor saves it.
    fs::write(&file, format!("\u{feff}{jwt}\r\n")).unwrap();
    site.reload(&text);
    wait_until("the file is read", TIMEOUT, || realm.try_log_in(&site.server, &account).is_ok());
    assert_eq!(store(&site, "four"), 4);
}

#[test]
fn a_server_that_comes_later_gets_all_and_takes_part_in_pushes() {
    in_each_role(|early, late| {
        let (realm, accounts) = (Realm::new(), Vec::from_iter((0..20).map(|_| KeyPair::new_account())));
        let first = Site::start(early, &realm.text(FULL, &cluster("", &[])));
        let admin = &mut realm.admin(&first.server);
        accounts.iter().for_each(|account| realm.push(admin, &realm.account(account, &json!({}))));
        let second = Site::start(late, &realm.text(FULL, &cluster("", &[first.route])));
        wait_until("it has all files", TIMEOUT, || {
            accounts.iter().all(|account| stored(&second.server, account, ".jwt").is_some())
        });
        let mut clients = [&first, &second].map(|site| realm.log_in(&site.server, &accounts[0]));
        let [one, other] = &mut clients;
        talk(one, other);
        realm.push(admin, &realm.revoking(&accounts[0]));
        clients.iter_mut().for_each(|client| client.expect_then_close("-ERR 'User Authentication Revoked'\r\n"));
    });
}

#[test]
fn a_server_that_was_down_undoes_nothing() {
    let (realm, [revoked, deleted]) = (Realm::new(), std::array::from_fn(|_| KeyPair::new_account()));
    let first = Site::start(Leat(1), &realm.text(FULL, &cluster("", &[])));
    let mut second = Site::start(Leat(2), &realm.text(FULL, &cluster("", &[first.route])));
    let admin = &mut realm.admin(&first.server);
    // Both versions are of the same second.
    let at_once = |claims: Value| realm.world.account_of(&revoked, &claims, &json!({"iat": 1}));
    realm.push(admin, &at_once(json!({})));
    realm.push(admin, &realm.account(&deleted, &json!({})));
    wait_until("it has both", TIMEOUT, || {
        [&revoked, &deleted].iter().all(|it| stored(&second.server, it, ".jwt").is_some())
    });
    second.server.kill();
    let revoking = at_once(json!({"revocations": {"*": jwt::now() + 1000}}));
    realm.push(admin, &revoking);
    ask(admin, DELETE, &realm.deletion(&deleted));

    second.server.restart_same_port();
    wait_until("it has the revocation", TIMEOUT, || {
        stored(&second.server, &revoked, ".jwt").as_ref() == Some(&revoking)
    });
    first.server.await_stderr("the account was deleted here");
    [&revoked, &deleted].into_iter().for_each(|account| realm.expect_refused(&first.server, account));
}

#[test]
fn a_cluster_that_was_down_catches_up_over_its_gateway() {
    let (realm, [revoked, expired]) = (Realm::new(), std::array::from_fn(|_| KeyPair::new_account()));
    let text = |name: &str, routes: &[u16], gateways: &str| {
        let cluster = cluster("", routes).replace("name: C", &format!("name: {name}"));
        realm.text(FULL, &format!("{cluster}gateway {{ name: {name}, listen: %gateway%, gateways: [{gateways}] }}"))
    };
    let far = Site::start(Leat(1), &text("A", &[], ""));
    let admin = &mut realm.admin(&far.server);
    let to_far = format!("{{ name: A, url: \"nats://127.0.0.1:{}\" }}", far.gateway);
    let first = Site::start(Leat(1), &text("B", &[], &to_far));
    let mut near = [Site::start(Leat(1), &text("B", &[first.route], &to_far)), first];
    let spreads = |near: &[Site], account: &KeyPair, jwt: &String| {
        wait_until("both have it", TIMEOUT, || {
            near.iter().all(|it| stored(&it.server, account, ".jwt").as_ref() == Some(jwt))
        });
    };
    for account in [&revoked, &expired] {
        let jwt = realm.account(account, &json!({}));
        realm.push(admin, &jwt);
        spreads(&near, account, &jwt);
    }
    near.iter_mut().for_each(|site| site.server.kill());
    let jwts = [realm.revoking(&revoked), realm.world.account_of(&expired, &json!({}), &json!({"exp": 1}))];
    jwts.iter().for_each(|jwt| realm.push(admin, jwt));
    near.iter_mut().for_each(|site| site.server.restart_same_port());
    [&revoked, &expired].into_iter().zip(&jwts).for_each(|(account, jwt)| spreads(&near, account, jwt));
}

#[test]
fn servers_that_got_pushes_of_one_second_in_different_orders_come_to_agree() {
    let (realm, [revoked, renamed]) = (Realm::new(), std::array::from_fn(|_| KeyPair::new_account()));
    let at_once = |account, claims: Value| realm.world.account_of(account, &claims, &json!({"iat": 1}));
    let revoking = at_once(&revoked, json!({"revocations": {"*": jwt::now() + 1000}}));
    let mut jwts = [
        revoking.clone(),
        at_once(&revoked, json!({})),
        at_once(&renamed, json!({"description": "a"})),
        at_once(&renamed, json!({})),
    ];
    let sites = [(); 2].map(|()| {
        let site = Site::start(Leat(1), &realm.text(FULL, &cluster("", &[])));
        jwts.reverse();
        jwts.iter().for_each(|jwt| realm.push(&mut realm.admin(&site.server), jwt));
        site
    });
    sites[1].reload(&realm.text(FULL, &cluster("", &[sites[0].route])));
    wait_until("they agree", TIMEOUT, || {
        let [one, other] = sites.each_ref().map(|site| [&revoked, &renamed].map(|it| stored(&site.server, it, ".jwt")));
        one == other && one[0].as_ref() == Some(&revoking)
    });
}

#[test]
fn the_system_account_pushes_into_an_empty_directory() {
    side_by_side([Leat(1), Reference], |kind| {
        let realm = Realm::new();
        let site = Site::start(kind, &realm.text_with("resolver { type: full, dir: jwt }"));
        realm.push(&mut realm.admin(&site.server), &realm.system_jwt);
        assert_eq!(stored(&site.server, &realm.world.account, ".jwt").as_ref(), Some(&realm.system_jwt));
    });
}

#[test]
fn neither_a_clock_that_was_ahead_nor_a_second_connect_keeps_a_revocation_out() {
    let (realm, account) = (Realm::new(), KeyPair::new_account());
    let site = Site::start(Leat(1), &realm.text(&format!("type: full, timeout: {}", i64::MAX), ""));
    let admin = &mut realm.admin(&site.server);
    realm.push(admin, &realm.world.account_of(&account, &json!({}), &json!({"iat": jwt::now() + 100_000})));
    let mut client = realm.log_in(&site.server, &account);
    admin.client.subscribe("$SYS.REQ.ACCOUNT.*.CLAIMS.LOOKUP", "lookups");
    let of_unknown = jwt::user_jwt(&KeyPair::new_account(), &realm.world.user, &json!({}));
    client.send(format!("CONNECT {}\r\n", json!({"jwt": of_unknown})));
    assert_eq!(admin.client.next_msg().sid, "lookups");
    realm.push(admin, &realm.revoking(&account));
    client.expect_then_close("-ERR 'User Authentication Revoked'\r\n");
}

#[test]
fn a_jwt_from_the_future_spreads_unless_it_undoes_a_revocation() {
    let (realm, [kept, changed]) = (Realm::new(), std::array::from_fn(|_| KeyPair::new_account()));
    let ahead =
        |account, claims: Value| realm.world.account_of(account, &claims, &json!({"iat": jwt::now() + 100_000}));
    let present = [realm.revoking(&kept), realm.revoking(&changed)];
    let future = [ahead(&kept, json!({})), ahead(&changed, json!({"revocations": {"*": jwt::now() + 2000}}))];
    let sites = [&future, &present].map(|jwts| {
        let site = Site::start(Leat(1), &realm.text(FULL, &cluster("", &[])));
        jwts.iter().for_each(|jwt| realm.push(&mut realm.admin(&site.server), jwt));
        site
    });
    sites[1].reload(&realm.text(FULL, &cluster("", &[sites[0].route])));
    let server = &sites[1].server;
    server.await_stderr("its iat is in the future, and it would undo a revocation");
    wait_until("the other has come", TIMEOUT, || stored(server, &changed, ".jwt").as_ref() == Some(&future[1]));
    assert_eq!(stored(server, &kept, ".jwt").as_ref(), Some(&present[0]));
}

#[test]
fn resolver_preload_does_not_undo_a_push() {
    for iat in [1, jwt::now() + 3600] {
        let (realm, account) = (Realm::new(), KeyPair::new_account());
        let issued = |iat: i64, claims: Value| realm.world.account_of(&account, &claims, &json!({"iat": iat}));
        let preload = format!("resolver_preload {{ {}: {:?}, ", account.public_key(), issued(iat, json!({})));
        let text = realm.text(FULL, "").replace("resolver_preload {", &preload);
        let (mut site, pushed) = (Site::start(Leat(1), &text), issued(1, json!({"description": "pushed"})));
        realm.push(&mut realm.admin(&site.server), &pushed);
        // What a push has overruled is known until a restart.
        if iat == 1 {
            site.server.restart_same_port();
        }
        site.reload(&text);
        // Answered by the thread of the resolver, after the reload.
        ask(&mut realm.admin(&site.server), "$SYS.REQ.CLAIMS.LIST", "");
        assert_eq!(stored(&site.server, &account, ".jwt"), Some(pushed));
    }
}

#[test]
fn a_lame_duck_closes_the_clients_that_are_revoked() {
    let (realm, account) = (Realm::new(), KeyPair::new_account());
    let site = Site::start(Leat(1), &realm.text(FULL, "lame_duck_grace_period: \"10m\"\nlame_duck_duration: \"20m\""));
    let admin = &mut realm.admin(&site.server);
    realm.push(admin, &realm.account(&account, &json!({})));
    let mut client = realm.log_in(&site.server, &account);
    site.server.signal(libc::SIGUSR2);
    site.server.await_stderr("Entering lame duck mode");
    realm.push(admin, &realm.revoking(&account));
    assert!(client.read_to_end().ends_with(b"-ERR 'User Authentication Revoked'\r\n"));
}

#[test]
fn consumers_go_on_rightly_when_their_account_is_back() {
    let (realm, account) = (Realm::new(), KeyPair::new_account());
    let (site, jwt) =
        (Site::start(Leat(1), &realm.text(FULL, "jetstream { store_dir: store }")), realm.storing(&account));
    let admin = &mut realm.admin(&site.server);
    realm.push(admin, &jwt);
    let mut caller = Caller::new(realm.log_in(&site.server, &account));
    caller.expect("STREAM.CREATE.S", &json!({"name": "S"}));
    let create = |caller: &mut Caller, name: &str, mut config: Value| {
        config["durable_name"] = json!(name);
        caller.expect(&format!("CONSUMER.CREATE.S.{name}"), &json!({"stream_name": "S", "config": config}));
    };
    let brief = json!({"inactive_threshold": 300_000_000});
    create(&mut caller, "pulled", json!({"max_waiting": 1}));
    caller.client.subscribe("inbox", "inbox");
    caller.client.send("PUB $JS.API.CONSUMER.MSG.NEXT.S.pulled inbox 1\r\n1\r\n");
    create(&mut caller, "idle", brief.clone());
    ask(admin, DELETE, &realm.deletion(&account));

    // A consumer of another account tells when the threshold has passed.
    let other = KeyPair::new_account();
    realm.push(admin, &realm.storing(&other));
    let mut clock = Caller::new(realm.log_in(&site.server, &other));
    clock.expect("STREAM.CREATE.S", &json!({"name": "S"}));
    create(&mut clock, "idle", brief);
    let has = |caller: &mut Caller, names: Value| caller.expect("CONSUMER.NAMES.S", &json!({}))["consumers"] == names;
    wait_until("the threshold has passed", TIMEOUT, || has(&mut clock, json!([])));

    realm.push(admin, &jwt);
    let mut caller = Caller::new(realm.log_in(&site.server, &account));
    wait_until("the idle one is removed", TIMEOUT, || has(&mut caller, json!(["pulled"])));
    assert_eq!(caller.expect("CONSUMER.INFO.S.pulled", &json!({}))["num_waiting"], 0);
}

#[test]
fn a_hard_deletion_leaves_no_file() {
    let (realm, account) = (Realm::new(), KeyPair::new_account());
    let site = Site::start(Leat(1), &realm.text("type: full, allow_delete: true, hard_delete: true", ""));
    let mut admin = realm.admin(&site.server);
    realm.push(&mut admin, &realm.account(&account, &json!({})));
    let mut client = realm.log_in(&site.server, &account);
    admin.insist("$SYS.REQ.CLAIMS.DELETE", &[], &realm.deletion(&account));
    client.read_to_end();
    realm.expect_refused(&site.server, &account);
    assert_eq!([".jwt", ".jwt.deleted"].map(|suffix| stored(&site.server, &account, suffix)), [None, None]);
}

#[test]
fn an_account_is_loaded_when_it_or_an_importer_is_used() {
    let (realm, keys) = (Realm::new(), [(); 3].map(|()| KeyPair::new_account()));
    let [exporter, importer, idle] = &keys;
    let config = Config::new(&realm.text(FULL, ""));
    let server = config.server().monitor().start();
    let (mut admin, shared) =
        (realm.admin(&server), json!([{"subject": "news", "type": "stream", "account": exporter.public_key()}]));
    for (key, claims) in
        [(exporter, json!({"exports": shared})), (importer, json!({"imports": shared})), (idle, json!({}))]
    {
        realm.push(&mut admin, &realm.account(key, &claims));
    }
    let loaded = || keys.each_ref().map(|key| server.get("/accountz").body.contains(&key.public_key()));
    assert_eq!(loaded(), [false; 3]);
    realm.log_in(&server, importer);
    assert_eq!(loaded(), [true, true, false]);

    let mut client = realm.log_in(&server, exporter);
    realm.push(&mut admin, &realm.account(importer, &json!({})));
    client.expect_nothing();
    realm.push(&mut admin, &realm.revoking(idle));
    realm.expect_refused(&server, idle);
}
