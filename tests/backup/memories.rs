//! Machines that are restored with their memory. What one has done after its snapshot is done by a copy, while it stands still.

use std::fs;
use std::path::Path;

use serde_json::{Value, json};

use super::losses::await_streams_with_losses;
use super::{Archive, BRIEFLY, Origin, SYSTEM, back_up, bucket};
use crate::support::cluster::{ELECTION, Snapshot};
use crate::support::fake_clock::FakeClock;
use crate::support::{TIMEOUT, wait_until};

/// Stops `origin`, and starts a copy of it.
fn fork(archive: &Archive, origin: &Origin, keys: &str) -> Origin {
    origin.server.signal(libc::SIGSTOP);
    let mut copy = Origin::start_with(&format!("jetstream {{ store_dir: store }}\n{SYSTEM}"));
    copy.config.rewrite(&Origin::text(archive, keys));
    copy.restore_volume(&Snapshot::of(&origin.server.dir().join("store")));
    copy
}

/// Returns what the copy has had in `S`, and the time of its last point.
fn lose_two_messages(archive: &Archive, origin: &Origin) -> (Vec<Value>, Value) {
    let mut copy = fork(archive, origin, "");
    copy.fill("S", 2, 10);
    back_up(&copy.server);
    (copy.contents("S"), archive.entry("S")["time"].take())
}

/// Stores a message in `S`, and waits for its point. `leat backup now` would have the folder listed.
fn fill_and_await_point(archive: &Archive, origin: &mut Origin, bytes: usize) {
    let earlier = archive.objects("points");
    origin.fill("S", 1, bytes);
    wait_until("it has a point", TIMEOUT, || archive.objects("points").iter().any(|path| !earlier.contains(path)));
}

/// `S` has lost two messages with a machine that was restored with its memory, and has gone on. Only the commands know that yet.
fn with_bypassed_point() -> (Archive, Origin, Vec<Value>) {
    let archive = Archive::directory();
    let mut origin = Origin::start(&archive, "interval: 100ms, retention: 1h");
    origin.create("S", &json!({}));
    origin.fill("S", 1, 10);
    back_up(&origin.server);
    let (whole, time) = lose_two_messages(&archive, &origin);
    origin.server.signal(libc::SIGCONT);
    // The first point of the copy outranks those of the next two seconds.
    wait_until("a new point prevails", TIMEOUT, || {
        fill_and_await_point(&archive, &mut origin, 10);
        archive.entry("S")["time"] != time
    });
    assert_eq!(archive.entry("S")["before_losses"], json!([time]));
    (archive, origin, whole)
}

#[test]
fn a_machine_that_is_restored_with_its_memory_keeps_the_points_that_it_knows_nothing_of() {
    let (archive, mut origin, whole) = with_bypassed_point();
    let time = archive.times_before_losses("S").remove(0);
    let messages = origin.api.messages("S");
    origin.config.reload(&origin.server, &Origin::text(&archive, BRIEFLY));
    await_streams_with_losses(&origin.server, 1);
    let first_later = archive.objects("points").pop().unwrap();
    origin.fill("S", 1, 10);
    wait_until("later points expire", TIMEOUT, || !first_later.exists());
    assert_eq!(archive.entry("S")["messages"], messages + 1);
    assert_eq!(archive.restored(&format!("--at {time}")).contents("S"), whole);
}

#[test]
fn an_audit_finds_the_loss_of_a_machine_whose_clock_is_not_set() {
    let (_archive, origin, _) = with_bypassed_point();
    back_up(&origin.server);
    await_streams_with_losses(&origin.server, 1);
}

#[test]
fn an_upload_that_has_expired_before_a_memory_was_restored_is_written_again() {
    let (archive, mut origin, _) = with_bypassed_point();
    // A start looks for the first and the last object anyway.
    let [expired, _] = [(); 2].map(|()| {
        fill_and_await_point(&archive, &mut origin, 100_000);
        archive.objects("data").pop().unwrap()
    });
    fs::remove_file(expired).unwrap();
    origin.restart();
    back_up(&origin.server);
    assert_eq!(archive.restored("").contents("S"), origin.contents("S"));
}

#[test]
fn a_loss_can_be_forgotten_before_its_server_has_noticed_it() {
    let (archive, origin, _) = with_bypassed_point();
    assert!(archive.forget().contains("the lost changes of 1 stream"));
    origin.config.reload(&origin.server, &Origin::text(&archive, BRIEFLY));
    wait_until("only the last point is left", TIMEOUT, || archive.objects("points").len() == 1);
    assert!(!origin.server.stderr().contains("has lost changes"));
}

#[test]
fn a_loss_is_reported_when_the_clock_is_set_though_nothing_changes() {
    let (archive, clock) = (Archive::directory(), FakeClock::ahead_by(-3600));
    let mut origin = Origin::start_by(&clock, &archive, "interval: 100ms");
    origin.create("S", &json!({}));
    origin.create("OTHER", &json!({}));
    origin.fill("S", 1, 10);
    back_up(&origin.server);
    let (whole, time) = lose_two_messages(&archive, &origin);
    origin.server.signal(libc::SIGCONT);
    clock.set_ahead_by(0);
    origin.server.await_stderr("all streams are compared with the archive");
    await_streams_with_losses(&origin.server, 1);
    assert_eq!(archive.restored(&format!("--at {}", time.as_str().unwrap())).contents("S"), whole);
}

/// A copy begins a series of watermarks, where the machine itself would have gone on in that of its `last` point.
fn continue_series(last: &Path, lost: &Path) {
    let [last, name] = [last, lost].map(|path| path.file_name().and_then(|it| it.to_str()).expect("a name"));
    let [watermark, own] = [last, name].map(|name| name.split('_').nth(1).expect("a watermark"));
    let (series, number) = watermark.split_once('-').expect("two parts");
    let next = number.parse::<u64>().expect("a number") + (1 << 24);
    fs::rename(lost, lost.with_file_name(name.replace(own, &format!("{series}-{next}")))).expect("it is there");
}

#[test]
fn new_points_do_not_hide_a_loss_while_the_clock_is_behind() {
    for new_points in [1, 3] {
        let (archive, clock) = (Archive::directory(), FakeClock::ahead_by(-3600));
        let mut origin = Origin::start_by(&clock, &archive, "");
        // No message is left that both histories have.
        origin.create("S", &json!({"max_msgs": 1}));
        origin.fill("S", 1, 10);
        back_up(&origin.server);
        let last = archive.objects("points").pop().unwrap();
        let (whole, time) = lose_two_messages(&archive, &origin);
        continue_series(&last, &archive.objects("points").pop().unwrap());
        origin.server.signal(libc::SIGCONT);
        for _ in 0..new_points {
            origin.fill("S", 3, 10);
            back_up(&origin.server);
        }
        clock.set_ahead_by(0);
        back_up(&origin.server);
        assert_eq!(archive.times_before_losses("S")[0], time);
        assert_eq!(archive.restored(&format!("--at {}", time.as_str().unwrap())).contents("S"), whole);
        assert_eq!(archive.restored("").contents("S"), origin.contents("S"));
    }
}

#[test]
fn a_loss_is_reported_while_the_points_are_dated_ahead() {
    let (archive, clock) = (Archive::directory(), FakeClock::ahead_by(3600));
    let mut origin = Origin::start_by(&clock, &archive, "");
    origin.create("S", &json!({}));
    back_up(&origin.server);
    clock.set_ahead_by(0);
    origin.restart();
    origin.fill("S", 1, 10);
    back_up(&origin.server);
    let (_, time) = lose_two_messages(&archive, &origin);
    origin.server.signal(libc::SIGCONT);
    origin.fill("S", 1, 10);
    back_up(&origin.server);
    await_streams_with_losses(&origin.server, 1);
    assert_eq!(archive.entry("S")["before_losses"], json!([time]));
}

#[test]
fn the_first_point_after_a_start_is_compared_with_what_has_been_written_since() {
    let (archive, mut origin) = Origin::backed_up(1, 10);
    origin.restart();
    back_up(&origin.server);
    let (_, time) = lose_two_messages(&archive, &origin);
    origin.server.signal(libc::SIGCONT);
    origin.fill("S", 1, 10);
    back_up(&origin.server);
    await_streams_with_losses(&origin.server, 1);
    assert_eq!(archive.entry("S")["before_losses"], json!([time]));
}

#[test]
fn a_point_that_lands_after_its_object_has_expired_is_taken_back() {
    let (_process, archive) = bucket::start();
    let (proxy, holder) = bucket::holding_proxy(&archive);
    let mut origin = Origin::start_with(&Origin::text(&archive, BRIEFLY).replace(bucket::endpoint(&archive), &proxy));
    origin.create("S", &json!({}));
    back_up(&origin.server);
    let held = holder.hold_next_point(|| origin.fill("S", 1, 10));
    let objects = archive.objects("data");
    assert_eq!(objects.len(), 1);
    let mut copy = fork(&archive, &origin, BRIEFLY);
    wait_until("the object has expired", ELECTION, || {
        copy.fill("S", 1, 10);
        !objects[0].exists()
    });
    back_up(&copy.server);
    copy.server.kill();
    let last_lost = archive.objects("points").pop().unwrap();
    let late = last_lost.with_file_name(&held.name);
    drop(held);
    origin.server.signal(libc::SIGCONT);
    await_streams_with_losses(&origin.server, 1);
    back_up(&origin.server);
    assert!(!late.exists() && last_lost.exists());
    assert_eq!(archive.restored("").contents("S"), origin.contents("S"));
}
