//! Clocks that are wrong, and are set while their servers run.

use std::fs;
use std::path::PathBuf;

use jiff::Timestamp;
use serde_json::{Value, json};

use super::losses::await_streams_with_losses;
use super::{Archive, BRIEFLY, Origin, back_up};
use crate::support::cluster::Cluster;
use crate::support::fake_clock::FakeClock;
use crate::support::{TIMEOUT, run_within, wait_until};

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
fn points_behind_one_that_is_dated_ahead_are_chosen_by_their_own_dates() {
    let (archive, clock) = (Archive::directory(), FakeClock::ahead_by(0));
    let mut origin = Origin::start_by(&clock, &archive, "");
    origin.create("S", &json!({}));
    let points = [0, MONTH, 0, -MONTH, 0].map(|offset| {
        clock.set_ahead_by(offset);
        origin.fill("S", 1, 10);
        back_up(&origin.server);
        (archive.entry("S")["time"].as_str().unwrap().to_owned(), Timestamp::now(), origin.contents("S"))
    });
    for (date, _, contents) in &points {
        assert_eq!(archive.restored(&format!("--at {date}")).contents("S"), *contents);
    }
    for (_, moment, contents) in points.iter().step_by(2) {
        assert_eq!(archive.restored(&format!("--at {moment}")).contents("S"), *contents);
    }
}

#[test]
fn a_clock_that_was_behind_moves_no_deletion_and_a_doubtful_choice_is_named() {
    let (archive, clock) = (Archive::directory(), FakeClock::ahead_by(-MONTH));
    let mut origin = Origin::start_by(&clock, &archive, "");
    for stream in ["S", "DELETED"] {
        origin.create(stream, &json!({}));
        origin.fill(stream, 1, 10);
    }
    back_up(&origin.server);
    let (first, moment) = (archive.entry("S")["time"].clone(), Timestamp::now());
    clock.set_ahead_by(0);
    origin.api.expect("STREAM.DELETE.DELETED", &json!({}));
    for offset in [0, -3600] {
        clock.set_ahead_by(offset);
        origin.fill("S", 1, 10);
        back_up(&origin.server);
    }
    let is_mark = |path: &PathBuf| path.extension().is_some_and(|it| it == "deleted");
    wait_until("it is marked again", TIMEOUT, || archive.objects("points").into_iter().filter(is_mark).count() == 2);
    let list = archive.run(&format!("backup list --at {moment}"), 0);
    assert!(!list.contains("(deleted)") && list.contains(&format!("take --at {}", first.as_str().unwrap())), "{list}");
    let entry = archive.run(&format!("backup list --json --stream S --at {moment}"), 0);
    assert_eq!(serde_json::from_str::<Value>(&entry).unwrap()["if_dated_back"], first);
}

#[test]
fn what_was_dated_ahead_expires_once_the_clock_is_right() {
    let (archive, clock) = (Archive::directory(), FakeClock::ahead_by(MONTH));
    let mut origin = Origin::start_by(&clock, &archive, "");
    for stream in ["S", "EARLY", "LATE"] {
        origin.create(stream, &json!({}));
        origin.fill(stream, 1, 10);
    }
    back_up(&origin.server);
    origin.api.expect("STREAM.DELETE.EARLY", &json!({}));
    back_up(&origin.server);
    clock.set_ahead_by(0);
    origin.api.expect("STREAM.DELETE.LATE", &json!({}));
    origin.fill("S", 1, 10);
    origin.config.reload(&origin.server, &Origin::text(&archive, "interval: 100ms, retention: 1s"));
    back_up(&origin.server);
    wait_until("only the last point is left", TIMEOUT, || archive.objects("points").len() == 1);
    assert_eq!(archive.restored("").contents("S"), origin.contents("S"));
}

#[test]
fn what_was_dated_back_lets_nothing_expire_after_a_restart() {
    let (archive, clock) = (Archive::directory(), FakeClock::ahead_by(-MONTH));
    let mut origin = Origin::start_by(&clock, &archive, "retention: 100h");
    origin.create("IDLE", &json!({}));
    origin.fill("IDLE", 1, 10);
    back_up(&origin.server);
    clock.set_ahead_by(0);
    for stream in ["S", "EARLY", "LATE"] {
        origin.create(stream, &json!({}));
        origin.fill(stream, 1, 10);
    }
    back_up(&origin.server);
    origin.api.expect("STREAM.DELETE.EARLY", &json!({}));
    back_up(&origin.server);
    let objects = archive.objects("data");
    clock.set_ahead_by(-3 * MONTH);
    for request in ["PURGE.IDLE", "PURGE.S", "DELETE.LATE"] {
        origin.api.expect(&format!("STREAM.{request}"), &json!({}));
    }
    back_up(&origin.server);
    for offset in [-2 * MONTH, 0] {
        origin.server.kill();
        clock.set_ahead_by(offset);
        origin.restart();
        back_up(&origin.server);
        assert!(objects.len() >= 4 && objects.iter().all(|path| path.exists()), "{objects:?}");
    }
    origin.config.reload(&origin.server, &Origin::text(&archive, BRIEFLY));
    wait_until("only the last two points are left", TIMEOUT, || archive.objects("points").len() == 2);
}

#[test]
fn one_clock_that_is_behind_lets_nothing_expire_that_was_just_forgotten() {
    for (of_command, of_server) in [(-MONTH, 0), (0, -MONTH)] {
        let (archive, clock) = (Archive::directory(), FakeClock::ahead_by(-2 * MONTH));
        let mut origin = Origin::start_by(&clock, &archive, "retention: 100h");
        origin.create("S", &json!({}));
        back_up(&origin.server);
        let snapshot = origin.snapshot();
        origin.create("LOST", &json!({}));
        ["S", "LOST"].into_iter().for_each(|subject| origin.fill(subject, 1, 10));
        back_up(&origin.server);
        let (objects, source) = (archive.objects("data"), archive.entry("S")["source"].clone());
        origin.restore_volume(&snapshot);
        origin.server.kill();
        clock.set_ahead_by(of_command);
        let variables = clock.variables();
        let forget = ["backup", "forget", &archive.url, "--source", source.as_str().unwrap()];
        let said = run_within(TIMEOUT, &forget, &variables.each_ref().map(|(name, value)| (*name, &**value))).stdout;
        assert!(said.contains("1 folder of lost streams, and the lost changes of 1 stream"), "{said}");
        for offset in [of_server, 0] {
            clock.set_ahead_by(offset);
            origin.restart();
            back_up(&origin.server);
            assert!(objects.len() >= 2 && objects.iter().all(|path| path.exists()), "{objects:?}");
        }
        origin.config.reload(&origin.server, &Origin::text(&archive, BRIEFLY));
        wait_until("only the last point is left", TIMEOUT, || archive.objects("points").len() == 1);
    }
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

/// Holds the next point back, and has another written after a restart with the right clock. Returns what lets the first land.
fn upload_late(archive: &Archive, origin: &mut Origin, clock: &FakeClock) -> impl FnOnce() + use<> {
    let (earlier, away) = (archive.objects("points"), archive.dir.path().join("away"));
    origin.fill("S", 1, 10);
    back_up(&origin.server);
    origin.server.kill();
    let late = archive.objects("points").into_iter().find(|path| !earlier.contains(path)).expect("a point");
    fs::rename(&late, &away).expect("it is there");
    clock.set_ahead_by(0);
    origin.restart();
    origin.fill("S", 1, 10);
    back_up(&origin.server);
    move || fs::rename(away, late).expect("it is there")
}

#[test]
fn a_late_upload_is_passed_over_behind_a_point_that_is_dated_ahead() {
    let (archive, clock) = (Archive::directory(), FakeClock::ahead_by(MONTH));
    let mut origin = Origin::start_by(&clock, &archive, "");
    origin.create("S", &json!({}));
    back_up(&origin.server);
    clock.set_ahead_by(0);
    back_up(&origin.server);
    for is_first_of_its_writer in [false, true, true, true] {
        if is_first_of_its_writer {
            origin.server.kill();
            origin.restart();
            back_up(&origin.server);
        }
        upload_late(&archive, &mut origin, &clock)();
        assert_eq!(archive.restored("").contents("S"), origin.contents("S"));
    }
}

#[test]
fn a_late_upload_that_is_dated_ahead_is_replaced() {
    for (first_offset, restarts) in [(MONTH, false), (0, false), (0, true)] {
        let (archive, clock) = (Archive::directory(), FakeClock::ahead_by(first_offset));
        let mut origin = Origin::start_by(&clock, &archive, "");
        origin.create("S", &json!({}));
        back_up(&origin.server);
        clock.set_ahead_by(MONTH);
        let land = upload_late(&archive, &mut origin, &clock);
        if restarts {
            origin.restart();
            back_up(&origin.server);
        }
        land();
        back_up(&origin.server);
        assert_eq!(archive.restored("").contents("S"), origin.contents("S"));
    }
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
    let time = entry["time"].as_str().unwrap().parse::<Timestamp>().unwrap();
    assert!(entry["messages"] == 1 && time <= Timestamp::now() + TIMEOUT, "{entry}");
    assert_eq!(entry["before_losses"], json!([]));
}
