//! Clocks that are wrong, and are set while their servers run.

use std::fs;

use serde_json::json;

use super::losses::await_streams_with_losses;
use super::{Archive, Origin, back_up};
use crate::support::cluster::Cluster;
use crate::support::fake_clock::FakeClock;
use crate::support::{TIMEOUT, wait_until};

const MONTH: i64 = 30 * 86_400;

#[test]
fn a_clock_that_is_set_by_more_than_the_retention_lets_nothing_expire() {
    for offset in [MONTH, -MONTH, 1500 * MONTH] {
        let (archive, clock) = (Archive::directory(), FakeClock::ahead_by(0));
        let mut origin = Origin::start_by(&clock, &archive, "retention: 102h");
        for stream in ["S", "DELETED"] {
            origin.create(stream, &json!({}));
            origin.fill(stream, 2, 10);
        }
        back_up(&origin.server);
        origin.api.expect("STREAM.PURGE.S", &json!({}));
        origin.api.expect("STREAM.DELETE.DELETED", &json!({}));
        back_up(&origin.server);
        let objects = archive.objects("data");
        assert!(objects.len() >= 2);
        for offset in [offset, 0] {
            clock.set_ahead_by(offset);
            origin.fill("S", 1, 10);
            back_up(&origin.server);
            let keys = format!("retention: {}h", 100 + offset.signum());
            origin.config.reload(&origin.server, &Origin::text(&archive, &keys));
            back_up(&origin.server);
        }
        assert!(objects.iter().all(|path| path.exists()), "{objects:?}");
        assert_eq!(archive.restored("--stream S").contents("S"), origin.contents("S"));
        assert!(origin.server.stderr().contains("its next points get that date too"));
    }
}

#[test]
fn points_expire_again_a_retention_after_the_clock_was_set_forward() {
    let (archive, clock) = (Archive::directory(), FakeClock::ahead_by(-MONTH));
    let mut origin = Origin::start_by(&clock, &archive, "interval: 100ms, retention: 1s");
    origin.create("S", &json!({}));
    for offset in [-MONTH, 0, 0] {
        clock.set_ahead_by(offset);
        origin.fill("S", 1, 10);
        back_up(&origin.server);
    }
    wait_until("only the last point is left", TIMEOUT, || archive.objects("points").len() == 1);
}

#[test]
fn a_restored_volume_is_noticed_although_all_new_messages_get_one_time() {
    let (archive, clock) = (Archive::directory(), FakeClock::ahead_by(MONTH));
    let mut origin = Origin::start_by(&clock, &archive, "");
    origin.create("S", &json!({}));
    origin.fill("S", 1, 10);
    back_up(&origin.server);
    clock.set_ahead_by(0);
    let snapshot = origin.snapshot();
    origin.fill("S", 1, 10);
    back_up(&origin.server);
    origin.server.kill();
    snapshot.restore(&origin.server.dir().join("store"));
    // The next message comes before the comparison.
    let away = origin.server.dir().join("away");
    fs::rename(archive.dir.path(), &away).unwrap();
    origin.restart();
    origin.fill("S", 1, 10);
    fs::rename(away, archive.dir.path()).unwrap();
    back_up(&origin.server);
    await_streams_with_losses(&origin.server, 1);
    assert_eq!(archive.restored("").contents("S"), origin.contents("S"));
}

#[test]
fn a_late_upload_that_passes_for_the_latest_point_is_replaced() {
    let (archive, clock) = (Archive::directory(), FakeClock::ahead_by(MONTH));
    let mut origin = Origin::start_by(&clock, &archive, "");
    origin.create("S", &json!({}));
    back_up(&origin.server);
    clock.set_ahead_by(0);
    origin.fill("S", 1, 10);
    back_up(&origin.server);
    origin.server.kill();
    let (late, away) = (archive.objects("points").pop().unwrap(), archive.dir.path().join("away"));
    fs::rename(&late, &away).unwrap();
    origin.restart();
    origin.fill("S", 1, 10);
    back_up(&origin.server);
    fs::rename(away, late).unwrap();
    back_up(&origin.server);
    assert_eq!(archive.restored("").contents("S"), origin.contents("S"));
}

#[test]
fn one_wrong_clock_in_a_cluster_dates_no_point() {
    let (archive, clocks) = (Archive::directory(), [0; 3].map(FakeClock::ahead_by));
    let cluster = Cluster::start_with(&[1; 3], |number, settings| {
        settings.top += &archive.block("");
        settings.builder = clocks[number].attach(settings.builder.clone());
    });
    let mut caller = cluster.caller(0);
    caller.expect("STREAM.CREATE.S", &json!({"name": "S", "num_replicas": 3}));
    let leader = cluster.await_leader("S");
    clocks[leader].set_ahead_by(MONTH);
    caller.store("S", "the first");
    cluster[leader].await_stderr("goes by the clocks of the other servers");
    back_up(&cluster[0]);
    let entry = archive.entry("S");
    let time = entry["time"].as_str().unwrap().parse::<jiff::Timestamp>().unwrap();
    assert!(entry["messages"] == 1 && time <= jiff::Timestamp::now() + TIMEOUT, "{entry}");
    assert_eq!(entry["before_losses"], json!([]));
}
