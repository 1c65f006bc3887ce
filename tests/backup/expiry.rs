//! Points expire beside others that are damaged or have another key.

use std::fs;
use std::path::PathBuf;

use serde_json::json;

use super::{Archive, BRIEFLY, Origin, SYSTEM, back_up};
use crate::support::cluster::ELECTION;
use crate::support::{TIMEOUT, wait_until};

fn damage_last_point(archive: &Archive, at: usize) -> PathBuf {
    let last = archive.objects("points").pop().expect("a point");
    let mut content = fs::read(&last).expect("its file");
    content[at] ^= 1;
    fs::write(&last, content).expect("it can be written");
    last
}

#[test]
fn a_damaged_point_replaces_no_other_while_the_archive_takes_no_new_one_and_is_logged_once() {
    // The second byte is one of those that name its key.
    for at in [0, 8] {
        let (archive, mut origin) = Origin::backed_up(1, 100_000);
        origin.fill("S", 1, 10);
        back_up(&origin.server);
        let (whole, time) = (origin.contents("S"), archive.entry("S")["time"].take());
        origin.fill("S", 1, 10);
        back_up(&origin.server);
        damage_last_point(&archive, at);
        origin.expire_without_new_points(&Origin::text(&archive, BRIEFLY));
        wait_until("the earlier points have expired", TIMEOUT, || archive.objects("points").len() == 2);
        origin.await_retry();
        assert_eq!(archive.restored(&format!("--at {}", time.as_str().unwrap())).contents("S"), whole);
        assert_eq!(origin.server.stderr().matches("is damaged").count(), 1);
    }
}

#[test]
fn an_idle_stream_gets_another_point_when_expiry_finds_its_last_one_damaged() {
    let archive = Archive::directory();
    let mut origin = Origin::start(&archive, "interval: 100ms, retention: 2s");
    origin.create("S", &json!({}));
    back_up(&origin.server);
    wait_until("the damage has come before expiry", ELECTION, || {
        origin.fill("S", 1, 10);
        back_up(&origin.server);
        let damaged = damage_last_point(&archive, 8);
        wait_until("one point is left", ELECTION, || archive.objects("points").len() == 1);
        !damaged.exists()
    });
    origin.server.await_stderr("is damaged, so an earlier point stays");
    assert_eq!(archive.restored("").contents("S"), origin.contents("S"));
}

#[test]
fn a_point_of_a_key_that_the_server_no_longer_has_replaces_earlier_ones_and_keeps_its_objects() {
    let mut archive = Archive::directory();
    let text = |nth: u8, block: &str| {
        format!("jetstream {{ store_dir: store, key: k{nth}, prev_key: k{} }}\n{SYSTEM}{block}", nth - 1)
    };
    let mut origin = Origin::start_with(&text(1, &archive.block("")));
    origin.create("S", &json!({}));
    origin.fill("S", 1, 100_000);
    back_up(&origin.server);
    let former = archive.objects("data");
    origin.config.rewrite(&text(2, &archive.block("")));
    origin.restart();
    back_up(&origin.server);
    origin.fill("S", 1, 10);
    back_up(&origin.server);
    for nth in [3, 4] {
        origin.config.rewrite(&text(nth, ""));
        origin.restart();
    }
    origin.expire_without_new_points(&text(4, &archive.block(BRIEFLY)));
    wait_until("one point is left", TIMEOUT, || archive.objects("points").len() == 1);
    assert!(former.iter().all(|path| !path.exists()));
    archive.variables.push(("LEAT_STORE_KEY", "k2".to_owned()));
    assert_eq!(archive.restored("").contents("S"), origin.contents("S"));
}
