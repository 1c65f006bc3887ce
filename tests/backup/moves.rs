//! Messages that move from one stream to another, whose points are not of one moment.

use std::path::PathBuf;

use data_encoding::HEXLOWER;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use super::streams::{fetch, terminate_next};
use super::{Archive, Origin, SYSTEM, back_up};
use crate::support::cluster::Snapshot;
use crate::support::{TIMEOUT, run, wait_until};

impl Archive {
    fn drop_points(&self, stream: &str, is_dropped: impl Fn(&PathBuf) -> bool) {
        let folder = HEXLOWER.encode(&Sha256::digest(format!("{stream} $G"))[..16]);
        let mut points = self.objects("points");
        points.retain(|path| is_dropped(path) && path.to_string_lossy().contains(&folder));
        assert!(!points.is_empty(), "{stream} has no such point");
        for path in points {
            std::fs::remove_file(&path).expect("a file");
            // Objects without any point would be damage.
            if std::fs::remove_dir(path.parent().expect("it is in `points`")).is_ok() {
                std::fs::remove_dir_all(path.ancestors().nth(2).expect("that of the stream")).expect("a folder");
            }
        }
    }

    /// As if the server of a stream had written no point but the `earlier` ones.
    fn drop_later_points(&self, stream: &str, earlier: &[PathBuf]) {
        self.drop_points(stream, |path| !earlier.contains(path));
    }

    /// A new server, and what a restore into it has said.
    #[track_caller]
    fn restore_into_server(&self, code: i32) -> (Origin, String) {
        let target = Origin::start_with("jetstream { store_dir: store }");
        let said = self.run(&format!("restore --server {}", target.server.url()), code);
        (target, said)
    }
}

impl Origin {
    /// With two messages in `JOBS`, whose dead letters are for `FAILED`. Also returns the points of that.
    fn with_jobs(archive: &Archive, config: &Value) -> (Self, Vec<PathBuf>) {
        let mut origin = Self::start(archive, "");
        origin.create("FAILED", &json!({"metadata": {"leat.dead_letters": "true"}}));
        origin.create("JOBS", config);
        origin.api.store("JOBS", 2);
        back_up(&origin.server);
        (origin, archive.objects("points"))
    }

    fn add_worker(&mut self) {
        self.api.create_consumer("JOBS", "worker", &json!({"metadata": {"leat.dead_letter": "FAILED"}}));
    }

    /// Deletes a message of `FROM` as `leat redrive` does.
    fn move_away(&mut self, seq: u64, moved_to: &str) {
        let (headers, body) =
            (format!("NATS/1.0\r\nLeat-Moved-To: {moved_to}\r\n\r\n"), json!({"seq": seq}).to_string());
        let sizes = format!("{} {}", headers.len(), headers.len() + body.len());
        self.api.0.send(format!("HPUB $JS.API.STREAM.MSG.DELETE.FROM _JS {sizes}\r\n{headers}{body}\r\n"));
        self.api.0.next_msg();
    }

    /// Returns when so many dead letters are stored, and the worker is done with them.
    fn fail_next(&mut self, letters: u64) {
        terminate_next(&mut self.api);
        wait_until("the letter has moved", TIMEOUT, || {
            let has_copy = self.api.messages("FAILED") == letters;
            let info = self.api.expect("CONSUMER.INFO.JOBS.worker", &Value::Null);
            has_copy && info["config"]["metadata"]["_nats.leat.dead_letters_pending"] == "0"
        });
    }
}

#[test]
fn an_origin_that_is_behind_its_mirror_gives_no_number_again() {
    let archive = Archive::directory();
    let mut origin = Origin::start(&archive, "");
    origin.create("O", &json!({}));
    origin.api.expect("STREAM.CREATE.M", &json!({"name": "M", "mirror": {"name": "O"}}));
    origin.api.store("O", 1);
    back_up(&origin.server);
    let earlier = archive.objects("points");
    origin.api.store("O", 4);
    wait_until("all is copied", TIMEOUT, || origin.api.messages("M") == 5);
    back_up(&origin.server);
    archive.drop_later_points("O", &earlier);
    let (mut target, _) = archive.restore_into_server(0);
    target.api.store("O", 1);
    wait_until("the mirror goes on", TIMEOUT, || target.api.messages("M") == 6);
}

#[test]
fn jobs_come_again_whose_dead_letters_are_in_no_point() {
    for retention in ["workqueue", "limits"] {
        let archive = Archive::directory();
        let (mut origin, _) = Origin::with_jobs(&archive, &json!({"retention": retention}));
        origin.add_worker();
        assert_eq!(fetch(&mut origin.api, "JOBS", "worker", true), 1);
        back_up(&origin.server);
        let earlier = archive.objects("points");
        for letters in 1..=2 {
            origin.fail_next(letters);
            // Its flush also covers the end of the move, which a kill could undo.
            origin.api.store("JOBS", 2);
            origin.restart();
            back_up(&origin.server);
        }
        let (mut target, said) = archive.restore_into_server(0);
        assert_eq!(fetch(&mut target.api, "JOBS", "worker", true), 4, "{said}");

        archive.drop_later_points("FAILED", &earlier);
        let (mut target, said) = archive.restore_into_server(0);
        assert!(said.contains("since FAILED lacks messages"), "{said}");
        assert_eq!([(); 5].map(|()| fetch(&mut target.api, "JOBS", "worker", true)), [2, 3, 4, 5, 6]);
    }
}

#[test]
fn a_worker_that_is_younger_than_the_earlier_point_begins_again() {
    let archive = Archive::directory();
    let (mut origin, earlier) = Origin::with_jobs(&archive, &json!({"retention": "workqueue"}));
    origin.add_worker();
    origin.fail_next(1);
    back_up(&origin.server);
    archive.drop_later_points("FAILED", &earlier);
    let mut target = archive.restored("");
    assert_eq!([(); 2].map(|()| fetch(&mut target.api, "JOBS", "worker", true)), [1, 2]);
}

#[test]
fn a_worker_that_was_made_again_begins_where_its_namesake_was() {
    let archive = Archive::directory();
    let (mut origin, _) = Origin::with_jobs(&archive, &json!({}));
    origin.add_worker();
    assert_eq!(fetch(&mut origin.api, "JOBS", "worker", true), 1);
    back_up(&origin.server);
    let earlier = archive.objects("points");
    origin.fail_next(1);
    origin.api.expect("CONSUMER.DELETE.JOBS.worker", &Value::Null);
    origin.api.create_consumer("JOBS", "worker", &json!({"deliver_policy": "new"}));
    origin.api.store("JOBS", 1);
    assert_eq!(fetch(&mut origin.api, "JOBS", "worker", true), 3);
    back_up(&origin.server);
    archive.drop_later_points("FAILED", &earlier);
    assert_eq!(fetch(&mut archive.restored("").api, "JOBS", "worker", true), 2);
}

#[test]
fn a_queue_without_room_for_them_is_left_to_the_operator() {
    let archive = Archive::directory();
    let (mut origin, earlier) = Origin::with_jobs(&archive, &json!({"retention": "workqueue", "max_msgs": 2}));
    origin.add_worker();
    origin.fail_next(1);
    origin.api.store("JOBS", 1);
    back_up(&origin.server);
    archive.drop_later_points("FAILED", &earlier);
    let (mut target, said) = archive.restore_into_server(1);
    let time = said.split_once("with --at ").and_then(|(_, rest)| rest.split(' ').next()).expect(&said);
    for (choice, first) in [(format!("--at {time}"), 1), (String::new(), 2)] {
        archive.run(&format!("restore --server {} --stream JOBS {choice}", target.server.url()), 0);
        assert_eq!(target.api.stream_state("JOBS")["first_seq"], first);
        target.api.expect("STREAM.DELETE.JOBS", &Value::Null);
    }
}

#[test]
fn a_queue_with_just_enough_bytes_for_them_goes_back() {
    let archive = Archive::directory();
    let (mut origin, earlier) = Origin::with_jobs(&archive, &json!({"retention": "workqueue"}));
    let mut info = origin.api.expect("STREAM.INFO.JOBS", &Value::Null);
    info["config"]["max_bytes"] = (info["state"]["bytes"].as_u64().unwrap() / 2 * 3).into();
    origin.api.expect("STREAM.UPDATE.JOBS", &info["config"]);
    origin.add_worker();
    origin.fail_next(1);
    origin.api.store("JOBS", 1);
    back_up(&origin.server);
    archive.drop_later_points("FAILED", &earlier);
    assert_eq!(archive.restored("").api.messages("JOBS"), 3);
}

#[test]
fn a_dead_letter_that_was_sent_back_returns_if_its_queue_lacks_it() {
    let archive = Archive::directory();
    let (mut origin, _) = Origin::with_jobs(&archive, &json!({"retention": "workqueue"}));
    origin.add_worker();
    origin.fail_next(1);
    back_up(&origin.server);
    let earlier = archive.objects("points");
    assert_eq!(run(&["redrive", "send", "FAILED", "--all", "--server", &origin.server.url()]).code, Some(0));
    back_up(&origin.server);
    let counts = || {
        let (mut target, _) = archive.restore_into_server(0);
        ["JOBS", "FAILED"].map(|name| target.api.messages(name))
    };
    assert_eq!(counts(), [2, 0]);
    archive.drop_later_points("JOBS", &earlier);
    assert_eq!(counts(), [1, 1]);
}

#[test]
fn a_source_gets_again_what_it_lacks_and_an_idle_one_sets_nothing_back() {
    let archive = Archive::directory();
    let mut origin = Origin::start(&archive, "");
    origin.create("JOBS", &json!({"retention": "workqueue"}));
    origin.api.create_consumer("JOBS", "worker", &json!({"filter_subject": "JOBS.own"}));
    origin.create("COPY", &json!({}));
    origin.api.store("JOBS.copied", 3);
    origin.api.store("JOBS.own", 1);
    back_up(&origin.server);
    let earlier = archive.objects("points");
    let sources = json!([{"name": "JOBS", "filter_subject": "JOBS.copied"}]);
    origin.api.expect("STREAM.UPDATE.COPY", &json!({"name": "COPY", "sources": sources}));
    wait_until("they have moved", TIMEOUT, || origin.api.messages("JOBS") == 1);
    back_up(&origin.server);
    fetch(&mut origin.api, "JOBS", "worker", true);
    wait_until("it is done", TIMEOUT, || origin.api.messages("JOBS") == 0);
    back_up(&origin.server);
    let counts = || {
        let (mut target, _) = archive.restore_into_server(0);
        target.api.expect("STREAM.UPDATE.COPY", &json!({"name": "COPY", "sources": sources}));
        wait_until("the copy has all", TIMEOUT, || target.api.messages("COPY") == 3 && target.api.messages("JOBS") < 2);
        target.api.messages("JOBS")
    };
    assert_eq!(counts(), 0);
    archive.drop_later_points("COPY", &earlier);
    assert_eq!(counts(), 1);
}

#[test]
fn a_job_that_has_passed_a_queue_between_two_points_comes_again_from_its_origin() {
    let archive = Archive::directory();
    let (mut origin, _) = Origin::with_jobs(&archive, &json!({"retention": "workqueue", "max_msgs_per_subject": 2}));
    origin.add_worker();
    assert_eq!([(); 2].map(|()| fetch(&mut origin.api, "JOBS", "worker", true)), [1, 2]);
    origin.create("IN", &json!({"retention": "workqueue"}));
    ["IN.1", "IN.2", "IN.3"].into_iter().for_each(|subject| origin.api.store(subject, 1));
    back_up(&origin.server);
    let earlier = archive.objects("points");
    let mut config = origin.api.expect("STREAM.INFO.JOBS", &Value::Null)["config"].take();
    config["sources"] = json!([{"name": "IN"}]);
    origin.api.expect("STREAM.UPDATE.JOBS", &config);
    wait_until("they have moved", TIMEOUT, || origin.api.messages("IN") == 0);
    origin.fail_next(1);
    origin.api.store("JOBS", 1);
    back_up(&origin.server);
    archive.drop_later_points("FAILED", &earlier);
    let (mut target, said) = archive.restore_into_server(0);
    assert!(said.contains("since JOBS lacks messages"), "{said}");
    wait_until("they have moved again", TIMEOUT, || target.api.messages("IN") == 0);
    let info = target.api.expect("STREAM.INFO.JOBS", &json!({"subjects_filter": ">"}));
    assert_eq!(info["state"]["subjects"], json!({"IN.1": 1, "IN.2": 2, "IN.3": 2, "JOBS": 1}));
}

#[test]
fn a_dead_letter_that_has_failed_again_between_two_points_returns() {
    let archive = Archive::directory();
    let (mut origin, _) = Origin::with_jobs(&archive, &json!({"retention": "workqueue"}));
    origin.add_worker();
    assert_eq!(fetch(&mut origin.api, "JOBS", "worker", true), 1);
    origin.fail_next(1);
    back_up(&origin.server);
    let first = archive.objects("points");
    assert_eq!(run(&["redrive", "send", "FAILED", "--all", "--server", &origin.server.url()]).code, Some(0));
    back_up(&origin.server);
    archive.drop_later_points("JOBS", &first);
    let second = archive.objects("points");
    origin.fail_next(1);
    back_up(&origin.server);
    archive.drop_later_points("FAILED", &second);
    let (mut target, said) = archive.restore_into_server(0);
    assert_eq!(["JOBS", "FAILED"].map(|name| target.api.messages(name)), [0, 1], "{said}");
}

#[test]
fn two_streams_whose_points_never_fit_do_not_push_each_other_to_the_first() {
    let archive = Archive::directory();
    let (mut origin, _) = Origin::with_jobs(&archive, &json!({"retention": "workqueue"}));
    origin.add_worker();
    let (mut dropped, mut after_first) = (Vec::new(), jiff::Timestamp::now());
    // Each point that stays is written right after its stream has given a job away.
    let mut back_up_without = |origin: &Origin, taker| {
        let earlier = archive.objects("points");
        back_up(&origin.server);
        dropped.push((taker, Vec::from_iter(archive.objects("points").into_iter().filter(|it| !earlier.contains(it)))));
    };
    for round in 0..5 {
        origin.fail_next(1);
        back_up_without(&origin, "FAILED");
        if round == 0 {
            after_first = jiff::Timestamp::now();
        }
        assert_eq!(run(&["redrive", "send", "FAILED", "--all", "--server", &origin.server.url()]).code, Some(0));
        back_up_without(&origin, "JOBS");
    }
    dropped.iter().for_each(|(taker, points)| archive.drop_points(taker, |path| points.contains(path)));
    let (_, said) = archive.restore_into_server(0);
    let times = said.split("it goes on from ").skip(1).filter_map(|rest| rest.split(',').next()?.parse().ok());
    assert_eq!(Vec::from_iter(times.map(|time: jiff::Timestamp| time > after_first)), [true; 2], "{said}");
}

#[test]
fn only_the_highest_number_counts_and_only_from_one_who_knows_the_stream() {
    let archive = Archive::directory();
    let mut origin = Origin::start(&archive, "");
    ["FROM", "TO"].into_iter().for_each(|name| origin.create(name, &json!({})));
    origin.api.store("FROM", 3);
    origin.api.store("TO", 1);
    back_up(&origin.server);
    let created = origin.api.expect("STREAM.INFO.TO", &Value::Null)["created"].take();
    let created =
        serde_json::from_value::<String>(created).unwrap().parse::<jiff::Timestamp>().unwrap().as_nanosecond();
    for (seq, copy, created) in [(1, 9, created + 1), (2, 2, created), (3, 1, created)] {
        origin.move_away(seq, &format!("TO {copy} {created}"));
        back_up(&origin.server);
        assert_eq!(archive.restore_into_server(0).0.api.messages("FROM"), 2, "message {seq}");
    }
}

#[test]
fn a_stream_forgets_the_target_that_has_taken_nothing_for_longest() {
    let archive = Archive::directory();
    let mut origin = Origin::start(&archive, "");
    origin.create("FROM", &json!({}));
    origin.api.store("FROM", 1026);
    back_up(&origin.server);
    for (seq, target) in (1..).zip((0..1024).chain([0, 1024])) {
        origin.move_away(seq, &format!("T{target:04} 1 1"));
    }
    back_up(&origin.server);
    let (_, said) = archive.restore_into_server(0);
    assert_eq!(["T0000", "T0001", "T0002"].map(|name| said.contains(name)), [true, false, true], "{said}");
}

#[test]
fn a_mirror_that_is_behind_its_own_mirror_leaves_no_gap() {
    let archive = Archive::directory();
    let mut origin = Origin::start(&archive, "");
    origin.create("O", &json!({}));
    for (name, of) in [("M", "O"), ("N", "M")] {
        origin.api.expect(&format!("STREAM.CREATE.{name}"), &json!({"name": name, "mirror": {"name": of}}));
    }
    back_up(&origin.server);
    let earlier = archive.objects("points");
    origin.api.store("O", 3);
    wait_until("all is copied", TIMEOUT, || origin.api.messages("N") == 3);
    back_up(&origin.server);
    archive.drop_later_points("M", &earlier);
    let (mut target, _) = archive.restore_into_server(0);
    target.api.store("O", 1);
    wait_until("both go on", TIMEOUT, || ["M", "N"].map(|name| target.api.messages(name)) == [4, 4]);
}

#[test]
fn a_queue_goes_back_to_its_first_point_if_that_is_not_far_enough() {
    let archive = Archive::directory();
    let (mut origin, earlier) = Origin::with_jobs(&archive, &json!({"retention": "workqueue"}));
    origin.add_worker();
    origin.fail_next(1);
    back_up(&origin.server);
    origin.fail_next(2);
    back_up(&origin.server);
    archive.drop_later_points("FAILED", &earlier);
    archive.drop_points("JOBS", |path| earlier.contains(path));
    let (mut target, said) = archive.restore_into_server(0);
    assert!(said.contains("before its earliest point"), "{said}");
    assert_eq!(fetch(&mut target.api, "JOBS", "worker", true), 2);
}

#[test]
fn a_queue_stays_as_it_is_if_going_back_gains_nothing() {
    let archive = Archive::directory();
    let (mut origin, earlier) = Origin::with_jobs(&archive, &json!({"retention": "workqueue"}));
    origin.add_worker();
    origin.fail_next(1);
    back_up(&origin.server);
    assert_eq!(fetch(&mut origin.api, "JOBS", "worker", true), 2);
    back_up(&origin.server);
    archive.drop_later_points("FAILED", &earlier);
    archive.drop_points("JOBS", |path| earlier.contains(path));
    let (mut target, said) = archive.restore_into_server(0);
    assert_eq!(target.api.messages("JOBS"), 0, "{said}");
}

#[test]
fn a_queue_does_not_go_back_into_the_history_that_a_restored_volume_has_left() {
    let archive = Archive::directory();
    let (mut origin, _) = Origin::with_jobs(&archive, &json!({"retention": "workqueue"}));
    origin.add_worker();
    origin.server.kill();
    let store = origin.server.dir().join("store");
    let snapshot = Snapshot::of(&store);
    origin.restart();
    origin.api.store("JOBS.abandoned", 2);
    back_up(&origin.server);
    let earlier = archive.objects("points");

    origin.server.kill();
    snapshot.restore(&store);
    origin.config.rewrite(&format!("jetstream {{ store_dir: store }}\n{SYSTEM}"));
    origin.restart();
    origin.api.store("JOBS.new", 2);
    origin.fail_next(1);
    // Its flush also covers the end of the move, which a kill could undo.
    origin.api.store("JOBS.new", 1);
    origin.config.rewrite(&Origin::text(&archive, ""));
    origin.restart();
    back_up(&origin.server);
    archive.drop_later_points("FAILED", &earlier);
    let (mut target, said) = archive.restore_into_server(0);
    let info = target.api.expect("STREAM.INFO.JOBS", &json!({"subjects_filter": "JOBS.*"}));
    assert_eq!(info["state"]["subjects"], json!({"JOBS.new": 3}), "{said}");
    assert!(said.contains("before its earliest point"), "{said}");
}

#[test]
fn a_new_target_without_a_point_is_not_taken_for_its_predecessor() {
    let archive = Archive::directory();
    let (mut origin, _) = Origin::with_jobs(&archive, &json!({"retention": "workqueue"}));
    origin.add_worker();
    origin.fail_next(1);
    back_up(&origin.server);
    let earlier = archive.objects("points");
    origin.api.expect("STREAM.DELETE.FAILED", &Value::Null);
    origin.create("FAILED", &json!({"metadata": {"leat.dead_letters": "true"}}));
    origin.fail_next(1);
    back_up(&origin.server);
    origin.server.kill();
    archive.drop_later_points("FAILED", &earlier);
    let (_, said) = archive.restore_into_server(0);
    assert!(said.contains("FAILED, which is not restored with it"), "{said}");
}

#[test]
fn a_mirror_that_has_copied_nothing_leaves_the_numbers_of_its_origin_alone() {
    let archive = Archive::directory();
    let mut origin = Origin::start(&archive, "");
    origin.create("O", &json!({}));
    origin.api.store("O", 1);
    origin.api.expect("STREAM.CREATE.M", &json!({"name": "M", "mirror": {"name": "O", "opt_start_seq": 1000}}));
    back_up(&origin.server);
    assert_eq!(archive.restored("").api.stream_state("O")["last_seq"], 1);
}
