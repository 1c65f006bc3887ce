//! What a reload does to a resolver, and to what was pushed.

use nkeys::KeyPair;
use serde_json::json;

use super::Realm;
use crate::cluster::nodes::Kind::{Leat, Reference};
use crate::cluster::sites::Site;
use crate::support::{TIMEOUT, side_by_side, wait_until};

#[test]
fn a_push_replaces_a_preloaded_account_until_that_changes() {
    side_by_side([Leat(2), Reference], |kind| {
        let (realm, [account, absent]) = (Realm::new(), [(); 2].map(|()| KeyPair::new_account()));
        let text = |jwt: &str| {
            let system = format!("{}: {:?}", realm.world.account.public_key(), realm.system_jwt);
            realm.text_with(&format!(
                "resolver: MEMORY\nresolver_preload {{ {system}, {}: {jwt:?} }}",
                account.public_key()
            ))
        };
        let [first, second] = [(); 2].map(|()| realm.account(&account, &json!({})));
        let site = Site::start(kind, &text(&first));
        let (mut user, mut admin) = (realm.log_in(&site.server, &account), realm.admin(&site.server));
        let mut push = |key: &KeyPair, jwt: &str| {
            admin.insist(&format!("$SYS.REQ.ACCOUNT.{}.CLAIMS.UPDATE", key.public_key()), &[], jwt)
        };
        assert_eq!(push(&absent, &realm.account(&absent, &json!({})))["data"]["message"], "jwt update skipped");
        assert_eq!(push(&account, &realm.revoking(&account))["data"]["message"], "jwt updated");
        assert!(user.read_to_end().ends_with(b"Revoked'\r\n"));
        if matches!(kind, Leat(_)) {
            for refused in [&first, &Realm::new().account(&account, &json!({}))] {
                assert_eq!(push(&account, refused)["error"]["code"], 500);
            }
            [first, second].iter().for_each(|jwt| site.reload(&text(jwt)));
        }
        [&account, &absent].into_iter().for_each(|key| realm.expect_refused(&site.server, key));
        site.reload(&text(&realm.account(&account, &json!({}))));
        realm.log_in(&site.server, &account);
    });
}

#[test]
fn a_reload_changes_the_settings_of_a_resolver_but_not_its_type() {
    let (realm, account) = (Realm::new(), KeyPair::new_account());
    let site = Site::start(Leat(1), &realm.text("type: full", ""));
    let mut admin = realm.admin(&site.server);
    realm.push(&mut admin, &realm.account(&account, &json!({})));
    let mut deletes = || admin.insist("$SYS.REQ.CLAIMS.DELETE", &[], &realm.deletion(&account))["error"].is_null();
    assert!(!deletes());
    assert!(site.try_reload(&realm.text("type: cache", "")).contains("not supported for AccountResolver"));
    site.reload(&realm.text("type: full, allow_delete: true, interval: \"5s\"", ""));
    wait_until("it deletes", TIMEOUT, deletes);
    realm.expect_refused(&site.server, &account);
}
