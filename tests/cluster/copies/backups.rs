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
