//! The server that takes imported streams outwaits a slow disk, and adds nothing to them.

use serde_json::json;

use crate::jetstream::api::archive::{ArchiveEntry, ArchiveWriter};
use crate::sim::persistence::{HOUR, Served, World};

#[test]
fn an_imported_stream_has_what_its_archive_has_however_late_that_comes() {
    let mut world = World::of_jetstream(Served::JetStream, 1);
    world.jetstream.is_importing = true;
    world.restart(1);
    let begun = world.done(0, "STREAM.RESTORE.S", &json!({ "config": { "name": "S" } }));
    world.skip(HOUR);
    world.settle();
    let mut archive = ArchiveWriter::new();
    archive.add(&ArchiveEntry { name: b"S", seq: 1, ..ArchiveEntry::default() });
    archive.finish();
    for chunk in [archive.take(usize::MAX), Vec::new()] {
        world.request(0, begun["deliver_subject"].as_str().unwrap(), &chunk).expect("the restore goes on");
    }
    assert_eq!(world.request(0, "S", b"an advisory, or a chunk of the next stream"), None);
    assert_eq!(world.done(0, "STREAM.INFO.S", &json!({}))["state"]["messages"], 1);
}
