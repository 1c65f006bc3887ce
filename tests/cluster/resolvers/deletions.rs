//! A deleted account is freed, nothing of it reaches a later one, and it can come back.

use nkeys::KeyPair;
use serde_json::json;

use super::Realm;
use crate::cluster::sites::talk;
use crate::support::cluster::{Caller, Cluster};
use crate::support::{TIMEOUT, wait_until};

/// Returns when all servers have answered.
fn tell_all(admin: &mut Caller, call: &str, jwt: &str) {
    admin.send(&format!("$SYS.REQ.CLAIMS.{call}"), &[], jwt);
    (0..3).for_each(|_| assert!(admin.client.next_msg().text().contains("\"code\":200")));
}

#[test]
fn accounts_that_come_and_go_leave_nothing_behind() {
    let (realm, [resting, plain]) = (Realm::new(), [(); 2].map(|()| KeyPair::new_account()));
    let cluster = Cluster::start_with(&[2, 2, 1], |_, it| it.top = realm.text("type: full, allow_delete: true", ""));
    (1..3).for_each(|number| talk(&mut realm.admin(&cluster[0]).client, &mut realm.admin(&cluster[number]).client));
    let mut admin = realm.admin(&cluster[0]);
    let mut live = |account: &KeyPair, work: &dyn Fn(&mut Caller)| {
        tell_all(&mut admin, "UPDATE", &realm.storing(account));
        let [mut one, mut other] = [0, 1].map(|number| realm.log_in(&cluster[number], account));
        talk(&mut one, &mut other);
        work(&mut Caller::new(one));
        tell_all(&mut admin, "DELETE", &realm.deletion(account));
        other.expect_then_close("-ERR 'Account Authentication Expired'\r\n");
    };
    let create = |caller: &mut Caller| {
        caller.expect("STREAM.CREATE.S", &json!({"name": "S", "num_replicas": 3}));
        assert_eq!(caller.store("S", "one"), 1);
    };
    let create_and_delete = |caller: &mut Caller| {
        create(caller);
        caller.insist("$JS.API.STREAM.DELETE.S", &[], "");
    };
    live(&resting, &create);
    live(&plain, &|caller| {
        caller.client.send("SUB a 9\r\nUNSUB 9\r\n".repeat(1000));
        create_and_delete(caller);
    });
    let inserts = || cluster[0].get_json("/subsz")["num_inserts"].as_u64().unwrap();
    assert!(inserts() >= 1000);
    let requests = || (0..3).map(|it| cluster[it].get_json("/jsz")["api"]["total"].as_u64().unwrap()).sum::<u64>();
    let before = requests();
    wait_until("the shards have freed its indexes", TIMEOUT, || {
        live(&KeyPair::new_account(), &|_| ());
        inserts() < 1000
    });
    assert!(requests() >= before, "a counter has fallen");

    live(&KeyPair::new_account(), &create_and_delete);
    live(&plain, &create_and_delete);
    live(&resting, &|caller| assert_eq!(caller.store("S", "two"), 2));
}

#[test]
fn caches_load_an_account_that_comes_back() {
    let (realm, account) = (Realm::new(), KeyPair::new_account());
    let cluster = Cluster::start_with(&[1, 1, 1], |number, it| {
        it.top = realm.text(if number == 0 { "type: full, allow_delete: true" } else { "type: cache" }, "");
    });
    (1..3).for_each(|number| talk(&mut realm.admin(&cluster[0]).client, &mut realm.admin(&cluster[number]).client));
    let mut admin = realm.admin(&cluster[0]);
    let all_have = |count: u64| (0..3).all(|number| cluster[number].get_json("/jsz")["accounts"] == count);
    for _ in 0..2 {
        admin.send("$SYS.REQ.CLAIMS.UPDATE", &[], &realm.storing(&account));
        wait_until("a client gets in", TIMEOUT, || realm.try_log_in(&cluster[0], &account).is_ok());
        wait_until("all have loaded it", TIMEOUT, || all_have(1));
        admin.send("$SYS.REQ.CLAIMS.DELETE", &[], &realm.deletion(&account));
        wait_until("all have deleted it", TIMEOUT, || all_have(0));
    }
}
