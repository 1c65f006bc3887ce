//! Copies that are restored from a backup.

use super::*;

/// The second has the name, account, domain and time of creation of the first, as an edge server made from its backup has.
#[test]
fn copies_from_one_backup_have_consumers_of_their_own() {
    let mut pair = Pair::start(LEAT_FROM_LEAT);
    pair.origin.create("O", "interest");
    let config = json!({"name": "C", "sources": [external("O", &Value::Null)]});
    pair.copier.copy("C", config.clone());
    pair.copier.await_joined("C");
    let (request, chunks) = pair.copier.api.backup("C");
    // The first cannot take its consumer along.
    pair.disconnect();
    pair.copier.api.expect("STREAM.DELETE.C", &Value::Null);
    pair.copier.api.restore("C", &request, &chunks);
    pair.reconnect();
    pair.copier.await_joined("C");
    let names = pair.origin.api.expect("CONSUMER.NAMES.O", &Value::Null)["consumers"].take();
    assert_eq!(names.as_array().map(Vec::len), Some(2), "{names}");

    // The second keeps its own through an update and a restart.
    pair.copier.api.expect("STREAM.UPDATE.C", &config);
    pair.copier.restart(libc::SIGKILL);
    pair.copier.await_joined("C");
    assert_eq!(pair.origin.api.expect("CONSUMER.NAMES.O", &Value::Null)["consumers"], names);
}

#[test]
fn a_copy_that_is_restored_with_a_later_backup_of_its_origin_lacks_nothing() {
    let Pair { copier: site, .. } = &mut Pair::start(LEAT_FROM_LEAT);
    site.create("O", "interest");
    assert_eq!(site.api.create_consumer("O", "idle", &json!({}))["error"], Value::Null);
    site.copy("C", json!({"sources": [{"name": "O", "opt_start_time": "2001-01-01T00:00:00Z"}]}));
    site.await_joined("C");
    // The first time it has copied nothing.
    for last in [3, 6] {
        let of_copy = site.api.backup("C");
        site.publish(&numbered("O", last - 2..=last));
        site.await_subjects("C", &numbered("O", 1..=last));
        let of_origin = site.api.backup("O");
        for name in ["C", "O"] {
            site.api.expect(&format!("STREAM.DELETE.{name}"), &Value::Null);
        }
        for (name, (request, chunks)) in [("O", of_origin), ("C", of_copy)] {
            site.api.restore(name, &request, &chunks);
        }
        site.await_subjects("C", &numbered("O", 1..=last));
        assert_eq!(site.api.stream_state("O")["consumer_count"], 2);
    }
}

#[test]
fn a_restored_copy_does_not_fetch_what_it_has_given_away() {
    let mut pair = Pair::start(LEAT_FROM_REFERENCE);
    for name in ["file", "memory"] {
        pair.origin.create(name, "limits");
        pair.origin.publish(&numbered(name, 1..=3));
        let sources = [external(name, &Value::Null)];
        pair.copier.copy(name, json!({"sources": sources, "retention": "workqueue", "storage": name}));
        pair.copier.await_messages(name, 3);
        pair.copier.api.expect(&format!("STREAM.PURGE.{name}"), &Value::Null);
        let (mut request, chunks) = pair.copier.api.backup(name);
        pair.copier.api.expect(&format!("STREAM.DELETE.{name}"), &Value::Null);
        pair.copier.api.restore(name, &request, &chunks);
        pair.origin.publish(&numbered(name, 4..=4));
        pair.copier.await_subjects(name, &numbered(name, 4..=4));

        // The reference takes such a backup too.
        if crate::cluster::nodes::reference_version() >= (2, 15) {
            pair.origin.api.expect(&format!("STREAM.DELETE.{name}"), &Value::Null);
            request["config"]["sources"] = Value::Null;
            pair.origin.api.restore(name, &request, &chunks);
            assert_eq!(pair.origin.api.stream_state(name)["last_seq"], 3);
        }
    }
}
