//! Which of several streams with one name is restored, and what is said of the others.

use std::fs;

use jiff::Timestamp;
use serde_json::{Value, json};

use super::{Archive, Origin, back_up};
use crate::support::cluster::{Cluster, copy_contents};
use crate::support::{TIMEOUT, wait_until};

impl Archive {
    fn await_deleted(&self, count: usize) {
        wait_until("they are marked", TIMEOUT, || {
            self.list().iter().filter(|it| it["deleted"] == true).count() == count
        });
    }
}

impl Origin {
    fn delete(&mut self, name: &str) {
        self.api.expect(&format!("STREAM.DELETE.{name}"), &Value::Null);
        back_up(&self.server);
    }
}

#[test]
fn a_stream_can_go_back_in_time_twice() {
    let archive = Archive::directory();
    let mut origin = Origin::start(&archive, "");
    origin.create("S", &json!({}));
    let times = [1, 2].map(|messages| {
        origin.api.store("S", 1);
        back_up(&origin.server);
        (Timestamp::now(), messages)
    });
    for (time, messages) in times.into_iter().rev() {
        origin.delete("S");
        archive.run(&format!("restore --server {} --at {time}", origin.server.url()), 0);
        assert_eq!(origin.api.messages("S"), messages);
        let before_its_point = Timestamp::now();
        back_up(&origin.server);
        let said = archive.run(&format!("restore --server {} --at {before_its_point}", origin.server.url()), 1);
        assert!(said.contains("S: it has no point before") && !said.contains("left"), "{said}");
        assert!(said.contains("has another stream of that name"), "{said}");
    }
    archive.await_deleted(2);
    assert!(!archive.run(&format!("restore --server {}", origin.server.url()), 0).contains("left out"));
}

#[test]
fn a_stream_that_a_volume_brings_back_does_not_hide_the_one_that_had_replaced_it() {
    let archive = Archive::directory();
    let mut origin = Origin::start_with("jetstream { store_dir: store }");
    origin.create("S", &json!({}));
    let snapshot = origin.snapshot();
    origin.api.expect("STREAM.DELETE.S", &Value::Null);
    origin.create("S", &json!({}));
    origin.fill("S", 3, 10);
    origin.config.rewrite(&Origin::text(&archive, ""));
    origin.restart();
    back_up(&origin.server);
    let (time, lost) = (Timestamp::now(), origin.contents("S"));
    origin.restore_volume(&snapshot);
    archive.run(&format!("backup verify --at {time}"), 0);
    assert_eq!(archive.restored(&format!("--at {time}")).contents("S"), lost);
}

#[test]
fn a_restore_names_what_a_volume_has_undone_of_an_earlier_one() {
    let (archive, mut origin) = Origin::backed_up(1, 10);
    let snapshot = origin.snapshot();
    origin.delete("S");
    archive.await_deleted(1);
    archive.run(&format!("restore --server {} --stream S", origin.server.url()), 0);
    origin.fill("S", 5, 10);
    back_up(&origin.server);
    let (lost, later) = (origin.contents("S"), origin.snapshot());
    origin.restore_volume(&snapshot);
    assert_eq!(archive.list().iter().filter(|it| it["lost"] == true).count(), 1);

    let said = archive.run(&format!("restore --store_dir {}/new", origin.config.dir.path().display()), 0);
    assert!(said.contains("S: restored: 1 message"), "{said}");
    let time = said.split_once("another stream of that name, which --at ").expect(&said).1.split(' ').next().unwrap();
    assert_eq!(archive.restored(&format!("--at {time}")).contents("S"), lost);

    // Now it is the stream that was made first whose changes are lost.
    origin.restore_volume(&later);
    let said = archive.run(&format!("restore --store_dir {}/newer", origin.config.dir.path().display()), 0);
    assert!(said.contains("S: restored: 6 messages") && said.contains("another stream of that name"), "{said}");
}

#[test]
fn a_lost_stream_goes_before_a_deleted_namesake_unless_that_was_its_copy() {
    let archive = Archive::directory();
    let mut origin = Origin::start(&archive, "");
    let snapshot = origin.snapshot();
    origin.create("S", &json!({}));
    origin.fill("S", 3, 10);
    back_up(&origin.server);
    origin.restore_volume(&snapshot);
    origin.create("S", &json!({}));
    for messages in [3, 4] {
        back_up(&origin.server);
        origin.delete("S");
        archive.run(&format!("restore --server {} --stream S", origin.server.url()), 0);
        assert_eq!(origin.api.messages("S"), messages);
        origin.fill("S", 1, 10);
    }
}

#[test]
fn a_deleted_stream_does_not_take_the_place_of_one_with_a_damaged_point() {
    let (archive, mut origin) = Origin::backed_up(1, 10);
    origin.delete("S");
    archive.await_deleted(1);
    let earlier = archive.objects("points");
    origin.create("S", &json!({}));
    back_up(&origin.server);
    fs::write(archive.objects("points").into_iter().find(|it| !earlier.contains(it)).unwrap(), "damage").unwrap();
    let said = archive.run(&format!("restore --store_dir {}/new --stream S", origin.config.dir.path().display()), 1);
    assert!(said.contains("is damaged") && !said.contains("restored"), "{said}");
}

#[test]
fn a_stream_that_has_moved_and_was_deleted_there_is_not_taken_from_where_it_was() {
    let (archive, old) = Origin::backed_up(1, 10);
    let before = Timestamp::now();
    drop(old);
    let mut new = Origin::start(&archive, "");
    let line = format!("restore --server {} --stream S", new.server.url());
    archive.run(&line, 0);
    new.fill("S", 2, 10);
    back_up(&new.server);
    new.delete("S");
    archive.await_deleted(1);

    assert!(archive.run(&line, 1).contains("choose a --source"));
    assert!(archive.run("backup list --source jetstream-00", 1).contains("the source jetstream-00 is missing"));
    assert_eq!(archive.restored(&format!("--at {before}")).api.messages("S"), 1);
    let source = archive.list().into_iter().find(|it| it["deleted"] == true).unwrap()["source"].take();
    archive.run(&format!("{line} --source {} --at 9999-01-01T00:00:00Z", source.as_str().unwrap()), 0);
    assert_eq!(new.api.messages("S"), 3);
}

#[test]
fn a_stream_in_memory_that_has_begun_again_was_there_before() {
    let archive = Archive::directory();
    let mut cluster = Cluster::start_with(&[1; 3], |_, settings| settings.top += &archive.block(""));
    cluster.caller(0).expect("STREAM.CREATE.M", &json!({"name": "M", "storage": "memory", "num_replicas": 3}));
    cluster.caller(0).store("M", "first");
    back_up(&cluster[0]);
    let (time, expired) = (Timestamp::now(), archive.objects("points"));
    (0..3).for_each(|number| cluster.kill(number));
    (0..3).for_each(|number| cluster.restart(number));
    cluster.await_current("M");
    cluster.caller(0).store("M", "again");
    back_up(&cluster[0]);
    expired.iter().for_each(|path| fs::remove_file(path).unwrap());
    assert!(archive.run(&format!("backup list --at {time}"), 1).contains("M: it has no point before"));
}

#[test]
fn a_first_point_that_lands_behind_the_deletion_of_its_stream_does_not_bring_that_back() {
    let [archive, on_its_way] = [(); 2].map(|()| Archive::directory());
    let mut origin = Origin::start(&archive, "interval: 100ms");
    origin.create("S", &json!({}));
    back_up(&origin.server);
    copy_contents(archive.dir.path(), on_its_way.dir.path());
    fs::remove_dir_all(archive.objects("points")[0].ancestors().nth(2).unwrap()).unwrap();
    origin.api.expect("STREAM.DELETE.S", &json!({}));
    let is_mark = |path: &std::path::PathBuf| path.extension().is_some_and(|it| it == "deleted");
    wait_until("it is marked", TIMEOUT, || archive.objects("points").iter().any(is_mark));
    copy_contents(on_its_way.dir.path(), archive.dir.path());
    assert_eq!(archive.list()[0]["deleted"], true);
}

#[test]
fn a_mark_that_the_archive_has_lost_is_written_again() {
    let (archive, mut origin) = Origin::backed_up(1, 10);
    let before = archive.objects("points");
    origin.delete("S");
    (0..2).for_each(|_| back_up(&origin.server));
    archive.objects("points").iter().filter(|it| !before.contains(it)).for_each(|it| fs::remove_file(it).unwrap());
    assert_eq!(archive.list()[0]["deleted"], false);
    back_up(&origin.server);
    assert_eq!(archive.list()[0]["deleted"], true);
}
