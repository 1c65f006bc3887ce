//! An archive that is away or damaged, a store that has gone back, a link that breaks, and keys.

use std::fs;
use std::os::unix::fs::{FileExt as _, PermissionsExt as _, symlink};
use std::path::Path;

use serde_json::{Value, json};

use super::{Archive, DOOMED, Origin, SYSTEM, back_up, damage, files_below, try_back_up};
use crate::cluster::network::{Flow, Network};
use crate::operation::metrics::Metrics;
use crate::support::cluster::{ELECTION, Snapshot};
use crate::support::config::Config;
use crate::support::js_api::JsApi;
use crate::support::sandbox::Sandbox;
use crate::support::small_disk::SmallDisk;
use crate::support::{TIMEOUT, run_within, wait_until};

#[test]
fn publishers_go_on_while_the_archive_is_away_and_all_is_written_when_it_is_back_empty() {
    let archive = Archive::directory();
    let mut origin = Origin::start(&archive, "");
    origin.create("S", &json!({}));
    origin.create("IDLE", &json!({}));
    origin.fill("S", 5, 10);
    back_up(&origin.server);
    fs::remove_dir_all(archive.dir.path()).unwrap();
    origin.fill("S", 5, 10);
    let failed = try_back_up(&origin.server, &[]);
    assert!(failed.code == Some(1) && failed.stderr.contains(&archive.url), "{}", failed.stderr);
    assert_eq!(Metrics::of(&origin.server, "").sum("leat_backup_failing", ""), 1);
    assert!(origin.server.get_json("/healthz")["warnings"].to_string().contains("backup fails"));

    fs::create_dir(archive.dir.path()).unwrap();
    back_up(&origin.server);
    origin.server.await_stderr("Backup works again");
    assert_eq!(archive.list().len(), 2);
    assert_eq!(archive.restored("").contents("S"), origin.contents("S"));
}

#[test]
fn no_point_builds_on_one_that_an_emptying_of_the_archive_has_missed() {
    let archive = Archive::directory();
    let mut origin = Origin::start(&archive, "interval: 100ms");
    origin.create("S", &json!({}));
    origin.fill("S", 5, 10);
    let empty = |origin: &Origin| {
        back_up(&origin.server);
        archive.objects("data").into_iter().for_each(|path| fs::remove_file(path).unwrap());
    };
    empty(&origin);
    origin.fill("S", 5, 10);
    origin.server.await_stderr("is written anew");
    // An idle stream is looked at by the command, and after a start.
    empty(&origin);
    back_up(&origin.server);
    archive.run("backup verify", 0);
    empty(&origin);
    origin.restart();
    back_up(&origin.server);
    assert_eq!(archive.restored("").contents("S"), origin.contents("S"));
}

#[test]
fn an_archive_that_is_set_back_gets_the_changes_of_an_idle_stream_again() {
    let (archive, mut origin) = Origin::backed_up(5, 10);
    let older = Snapshot::of(archive.dir.path());
    origin.fill("S", 5, 10);
    back_up(&origin.server);
    older.restore(archive.dir.path());
    back_up(&origin.server);
    origin.server.await_stderr("the archive lacks something");
    assert_eq!(archive.restored("").contents("S"), origin.contents("S"));
}

#[test]
fn the_point_of_another_stream_does_not_hide_that_the_last_one_is_gone() {
    let archive = Archive::directory();
    let mut origin = Origin::start(&archive, "interval: 100ms");
    origin.create("S", &json!({}));
    back_up(&origin.server);
    let older = archive.objects("points");
    origin.fill("S", 5, 10);
    back_up(&origin.server);
    archive.objects("points").iter().filter(|it| !older.contains(it)).for_each(|it| fs::remove_file(it).unwrap());
    origin.create("OTHER", &json!({}));
    wait_until("they are written again", TIMEOUT, || archive.list().iter().any(|stream| stream["messages"] == 5));
}

#[test]
fn a_missing_object_that_becomes_the_oldest_has_its_stream_written_anew() {
    let (archive, mut origin) = Origin::backed_up(1, 10);
    for _ in 0..2 {
        origin.fill("S", 1, 10);
        back_up(&origin.server);
    }
    fs::remove_file(&archive.objects("data")[1]).unwrap();
    origin.api.expect("STREAM.PURGE.S", &json!({"seq": 2}));
    back_up(&origin.server);
    assert_eq!(archive.restored("").contents("S"), origin.contents("S"));
}

#[test]
fn a_stream_that_is_deleted_while_the_archive_is_away_is_marked_when_that_is_back() {
    let (archive, mut origin) = Origin::backed_up(1, 10);
    let (place, away) = (archive.dir.path(), origin.config.dir.path().join("away"));
    fs::rename(place, &away).unwrap();
    origin.api.expect("STREAM.DELETE.S", &json!({}));
    for _ in 0..2 {
        assert_eq!(try_back_up(&origin.server, &[]).code, Some(1));
    }
    fs::rename(away, place).unwrap();
    wait_until("it is marked", 2 * TIMEOUT, || {
        archive.objects("points").iter().any(|point| point.extension().is_some_and(|it| it == "deleted"))
    });
}

#[test]
fn damage_is_found_leaves_no_half_stream_and_is_made_good_by_a_full_backup() {
    let (archive, mut origin) = Origin::backed_up(50, 200_000);
    let mut target = Origin::start_with("jetstream { store_dir: store }");
    let restore = format!("restore --server {}", target.server.url());
    for folder in ["data", "points"] {
        let path = archive.objects(folder).pop().unwrap();
        let mut content = fs::read(&path).unwrap();
        content[30] ^= 1;
        fs::write(&path, content).unwrap();
        for line in ["backup verify", &restore] {
            assert!(archive.run(line, 1).contains("is damaged"));
        }
        assert_eq!(target.api.expect("STREAM.NAMES", &json!({}))["total"], 0);
        assert_eq!(try_back_up(&origin.server, &["--full"]).code, Some(0));
        archive.run("backup verify", 0);
    }
    archive.run(&restore, 0);
    assert_eq!(target.contents("S"), origin.contents("S"));
}

#[test]
fn a_stream_whose_first_backup_has_not_ended_is_named_and_fails_no_other_choice() {
    let (archive, mut origin) = Origin::backed_up(1, 10);
    let folder = archive.objects("points")[0].ancestors().nth(2).unwrap().to_owned();
    ["points", "data"].into_iter().for_each(|name| fs::remove_dir_all(folder.join(name)).unwrap());
    // No object can be written below a file.
    fs::write(folder.join("data"), "").unwrap();
    origin.create("OTHER", &json!({}));
    origin.fill("S", 1, 10);
    assert_eq!(try_back_up(&origin.server, &[]).code, Some(1));
    wait_until("the other one is there", TIMEOUT, || archive.list().len() == 1);
    assert!(archive.run("backup verify", 1).contains("S: its first backup is not complete"));
    archive.run("backup verify --stream OTHER", 0);

    fs::remove_file(folder.join("data")).unwrap();
    back_up(&origin.server);
    assert_eq!(archive.objects("points").len(), 2);
    assert_eq!(archive.restored("").contents("S"), origin.contents("S"));
    fs::remove_dir_all(folder.join("points")).unwrap();
    assert!(archive.run("backup verify", 1).contains("points is missing"));
}

#[test]
fn points_expire_while_no_new_one_can_be_written() {
    let (archive, mut origin) = Origin::backed_up(1, 10);
    origin.fill("S", 1, 10);
    back_up(&origin.server);
    origin.api.expect("STREAM.PURGE.S", &json!({}));
    back_up(&origin.server);
    let data = archive.objects("data")[0].parent().unwrap().to_owned();
    // No object can be written through a link to nothing.
    fs::remove_dir_all(&data).and_then(|()| symlink("nothing", &data)).unwrap();
    origin.fill("S", 1, 10);
    origin.config.reload(&origin.server, &Origin::text(&archive, "interval: 100ms, retention: 100ms"));
    origin.server.await_stderr("Backup fails");
    wait_until("only the last one is left", TIMEOUT, || archive.objects("points").len() == 1);
}

#[test]
fn a_stream_for_which_the_archive_has_no_room_leaves_that_to_the_others() {
    crate::harness::require_right_to_mount();
    let (disk, mut archive) = (SmallDisk::mount(), Archive::directory());
    archive.url = disk.path().to_owned();
    let mut origin = Origin::start(&archive, "");
    origin.create("S", &json!({}));
    origin.fill("S", 70, 1_000_000);
    let failed = try_back_up(&origin.server, &[]);
    assert!(failed.code == Some(1) && failed.stderr.contains("No space left"), "{}", failed.stderr);
    wait_until("its objects are gone", TIMEOUT, || {
        files_below(disk.path().as_ref()).iter().all(|path| path.parent().is_some_and(|it| it.ends_with("points")))
    });
}

#[test]
fn the_retries_of_one_stream_give_the_others_no_points_and_the_store_no_writes() {
    let (archive, mut origin) = Origin::backed_up(1, 10);
    let data = archive.objects("data")[0].parent().unwrap().to_owned();
    fs::remove_dir_all(&data).and_then(|()| fs::write(&data, "")).unwrap();
    origin.create("OTHER", &json!({}));
    origin.fill("S", 1, 10);
    assert_eq!(try_back_up(&origin.server, &[]).code, Some(1));
    wait_until("the other one is there", TIMEOUT, || archive.list().len() == 2);
    let points = archive.objects("points").len();
    origin.fill("OTHER", 1, 10);
    let count = |name: &str| Metrics::of(&origin.server, "").sum(&format!("leat_{name}_total"), "");
    let await_failure = || {
        let before = count("backup_failures");
        wait_until("it has failed again", 2 * TIMEOUT, || count("backup_failures") > before);
        count("log_written_bytes")
    };
    await_failure();
    assert_eq!(await_failure(), await_failure());
    assert_eq!(archive.objects("points").len(), points);
}

#[test]
fn a_stream_whose_write_the_disk_refuses_fails_at_once_and_the_others_get_their_points() {
    let (archive, mut origin) = Origin::backed_up(1, 10);
    origin.create("QUIET", &json!({}));
    ["S", "QUIET"].into_iter().for_each(|subject| origin.fill(subject, 2, 10));
    let whole = origin.contents("QUIET");
    // The objects of the archive are smaller.
    origin.server.limit_file_size(4096);
    origin.api.0.publish("S", "unwritten");
    wait_until("the disk fails", TIMEOUT, || origin.server.get("/healthz").status != 200);
    let failed = try_back_up(&origin.server, &[]);
    assert!(failed.stderr.contains("does not take its last changes"), "{}", failed.stderr);
    wait_until("the other one is there", TIMEOUT, || archive.list().iter().any(|it| it["messages"] == 2));
    assert_eq!(archive.restored("--stream QUIET").contents("QUIET"), whole);
}

#[test]
fn numbers_that_a_restored_volume_gives_again_are_written_again() {
    let archive = Archive::directory();
    let mut origin = Origin::start(&archive, "");
    origin.create("S", &json!({}));
    origin.fill("S", 2, 10);
    origin.server.signal(libc::SIGTERM);
    origin.server.wait_exit(TIMEOUT).unwrap();
    let store = origin.server.dir().join("store");
    let snapshot = Snapshot::of(&store);
    origin.restart();
    origin.fill("S", 2, 10);
    back_up(&origin.server);
    let (before, lost) = (jiff::Timestamp::now(), origin.contents("S"));

    origin.server.kill();
    snapshot.restore(&store);
    origin.config.rewrite("jetstream { store_dir: store }");
    origin.restart();
    assert!(archive.run(&format!("restore --server {}", origin.server.url()), 1).contains("only up to number 2 of 4"));
    origin.fill("S", 3, 10);
    origin.config.rewrite(&Origin::text(&archive, ""));
    origin.restart();
    back_up(&origin.server);
    origin.server.await_stderr("has lost changes that its backup has");
    assert_eq!(archive.restored("").contents("S"), origin.contents("S"));
    assert_eq!(archive.restored(&format!("--at {before}")).contents("S"), lost);

    // Later points still lead to what was lost, also those of a full backup.
    origin.restart();
    origin.fill("S", 1, 10);
    assert_eq!(try_back_up(&origin.server, &["--full"]).code, Some(0));
    let said = archive.run(&format!("restore --server {}", origin.server.url()), 0);
    let time = named_time(&said);
    assert!(archive.run("backup list", 0).contains(&format!("--at {time}")));
    assert_eq!(archive.restored(&format!("--at {time}")).contents("S"), lost);
}

#[test]
fn messages_of_an_older_volume_leave_the_backup_when_the_newer_one_is_back() {
    for has_last in [true, false] {
        let (archive, mut origin) = Origin::backed_up(1, 10);
        let older = origin.snapshot();
        origin.fill("S", 5, 10);
        if !has_last {
            origin.api.expect("STREAM.MSG.DELETE.S", &json!({"seq": 3}));
        }
        let newer = origin.snapshot();
        origin.restore_volume(&older);
        origin.fill("S", 2, 10);
        back_up(&origin.server);
        origin.restore_volume(&newer);
        origin.server.await_stderr("has lost changes that its backup has");
        assert_eq!(archive.restored("").contents("S"), origin.contents("S"));
    }
}

#[test]
fn a_restored_volume_that_has_removed_another_message_gets_a_point() {
    let (archive, mut origin) = Origin::backed_up(4, 10);
    let whole = origin.snapshot();
    origin.api.expect("STREAM.MSG.DELETE.S", &json!({"seq": 2}));
    back_up(&origin.server);
    origin.config.rewrite("jetstream { store_dir: store }");
    origin.server.kill();
    whole.restore(&origin.server.dir().join("store"));
    origin.restart();
    origin.api.expect("STREAM.MSG.DELETE.S", &json!({"seq": 3}));
    origin.config.rewrite(&Origin::text(&archive, ""));
    origin.restart();
    back_up(&origin.server);
    assert_eq!(archive.restored("").contents("S"), origin.contents("S"));
}

#[test]
fn a_full_backup_needs_no_object_that_cannot_be_read() {
    let (archive, mut origin) = Origin::backed_up(2, 10);
    let object = archive.objects("data").remove(0);
    fs::remove_file(&object).unwrap();
    std::os::unix::fs::symlink(&object, &object).unwrap();
    // Then only that object tells whether the stream has come from its point.
    origin.api.expect("STREAM.MSG.DELETE.S", &json!({"seq": 2}));
    origin.fill("S", 1, 10);
    origin.restart();
    assert_eq!(try_back_up(&origin.server, &[]).code, Some(1));
    assert_eq!(try_back_up(&origin.server, &["--full"]).code, Some(0));
    assert_eq!(archive.restored("").contents("S"), origin.contents("S"));
}

#[test]
fn a_mirror_that_passes_over_numbers_and_removes_messages_has_lost_nothing() {
    let (archive, mut origin) = Origin::backed_up(1, 10);
    let config = json!({"name": "M", "mirror": {"name": "S", "filter_subject": "S.wanted"}, "max_msgs": 1});
    origin.api.expect("STREAM.CREATE.M", &config);
    for last_seq in [3, 5, 7] {
        ["S", "S.wanted"].into_iter().for_each(|subject| origin.fill(subject, 1, 10));
        let has_it = || origin.api.expect("STREAM.INFO.M", &Value::Null)["state"]["last_seq"] == last_seq;
        wait_until("it is copied", TIMEOUT, has_it);
        back_up(&origin.server);
        origin.restart();
    }
    assert!(!archive.run("backup list", 0).contains("has lost"));
}

impl Origin {
    /// Stores [`DOOMED`] in `S`, and makes a backup.
    pub(super) fn store_doomed(&mut self) {
        self.api.ask("S", DOOMED);
        // Damage at the end of the log would pass for a write that was cut short.
        self.create("LATER", &json!({}));
        self.fill("LATER", 5, 10);
        back_up(&self.server);
    }

    /// See [`damage`].
    pub(super) fn damage(&mut self, signal: i32) {
        damage(&mut self.server, signal);
        self.api = JsApi::new(self.server.requester());
    }
}

/// A server that `signal` has ended, and whose second message of `S` is damaged since. Also returns what its backup has of `S`.
fn damaged_after(signal: i32) -> (Archive, Origin, Vec<Value>) {
    let (archive, mut origin) = Origin::backed_up(1, 10);
    origin.store_doomed();
    let whole = origin.contents("S");
    origin.damage(signal);
    (archive, origin, whole)
}

/// The time behind `--at` in what a command has said.
#[track_caller]
fn named_time(said: &str) -> &str {
    said.split_once("--at ").and_then(|(_, rest)| rest.split(' ').next()).expect(said)
}

#[test]
fn a_restore_names_the_point_with_the_messages_that_a_start_has_found_damaged() {
    let (archive, origin, whole) = damaged_after(libc::SIGKILL);
    back_up(&origin.server);
    let said = archive.run("backup list --stream S", 0);
    assert_eq!(archive.restored(&format!("--stream S --at {}", named_time(&said))).contents("S"), whole);
}

#[test]
fn a_message_that_store_and_archive_have_lost_is_named_and_the_others_are_uploaded_once() {
    let (archive, mut origin, _) = damaged_after(libc::SIGTERM);
    back_up(&origin.server);
    archive.objects("data").into_iter().for_each(|path| fs::remove_file(path).unwrap());
    let uploaded_by_failure = || {
        let failed = try_back_up(&origin.server, &[]);
        assert!(failed.code == Some(1) && failed.stderr.contains("message 2 is damaged"), "{}", failed.stderr);
        Metrics::of(&origin.server, "").sum("leat_backup_uploaded_bytes_total", "")
    };
    uploaded_by_failure();
    wait_until("the other stream is written", TIMEOUT, || {
        archive.attempt("backup verify --stream LATER", TIMEOUT).code == Some(0)
    });
    assert_eq!(uploaded_by_failure(), uploaded_by_failure());
    origin.api.expect("STREAM.MSG.DELETE.S", &json!({"seq": 2, "no_erase": true}));
    back_up(&origin.server);
    assert_eq!(archive.restored("").contents("S"), origin.contents("S"));
}

#[test]
fn a_full_backup_of_several_steps_keeps_only_the_object_with_a_damaged_message() {
    let (archive, mut origin) = Origin::backed_up(1, 10);
    let text = "x".repeat(1_000_000);
    (0..280).for_each(|_| assert_eq!(origin.api.ask("S", &text)["error"], Value::Null));
    back_up(&origin.server);
    let former = archive.objects("data");
    origin.store_doomed();
    origin.damage(libc::SIGTERM);
    // The start must not list the objects while they are being removed.
    back_up(&origin.server);
    former.iter().for_each(|path| fs::remove_file(path).unwrap());

    let failed = try_back_up(&origin.server, &["--full"]);
    assert!(failed.code == Some(1) && failed.stderr.contains("message 282 is damaged"), "{}", failed.stderr);
    origin.fill("S", 1, 10);
    back_up(&origin.server);
    assert!(archive.run("backup verify --stream S", 0).contains("283 messages"));
}

#[test]
fn a_damaged_message_that_the_archive_has_keeps_no_later_one_out() {
    let (archive, mut origin, whole) = damaged_after(libc::SIGTERM);
    origin.config.rewrite("jetstream { store_dir: store }");
    origin.restart();
    origin.fill("S", 1, 10);
    origin.config.rewrite(&Origin::text(&archive, "interval: 100ms"));
    origin.restart();
    assert_eq!(try_back_up(&origin.server, &["--full"]).code, Some(1));
    // So many small chunks are due to be merged.
    for messages in 4..=20 {
        origin.fill("S", 1, 10);
        let has_it = |stream: &Value| stream["stream"] == "S" && stream["messages"] == messages;
        wait_until("it has a point", TIMEOUT, || archive.list().iter().any(has_it));
    }
    assert_eq!(archive.restored("").contents("S")[3..5], whole[3..]);
}

#[test]
fn a_restore_over_a_slow_link_begins_again_when_the_server_has_restarted() {
    let (archive, mut origin) = Origin::backed_up(10, 100_000);
    let (mut target, network) = (Origin::start_with("jetstream { store_dir: store }"), Network::new());
    let line = format!("restore --server 127.0.0.1:{}", network.proxy(0, target.server.addr().port()));
    let mut watcher = target.server.client();
    watcher.subscribe("$JS.EVENT.ADVISORY.STREAM.RESTORE_CREATE.S", "1");
    network.set([Flow::Late, Flow::Free]);
    let said = std::thread::scope(|scope| {
        let restore = scope.spawn(|| archive.run_slow(&line));
        watcher.next_msg();
        network.set([Flow::Lost, Flow::Free]);
        wait_until("a chunk is under way", TIMEOUT, || network.lost_bytes() > 0);
        network.set([Flow::Down; 2]);
        target.restart();
        network.set([Flow::Distant, Flow::Free]);
        restore.join().unwrap()
    });
    assert!(said.contains("it is sent again"), "{said}");
    assert_eq!(target.contents("S"), origin.contents("S"));
}

#[test]
fn a_restore_sends_more_at_a_time_also_to_a_distant_server() {
    let (archive, _origin) = Origin::backed_up(3, 100_000);
    let (target, network) = (Origin::start_with("jetstream { store_dir: store }"), Network::new());
    let mut watcher = target.server.client();
    watcher.subscribe("$JS.SNAPSHOT.RESTORE.>", "1");
    network.set([Flow::Late; 2]);
    let port = network.proxy(0, target.server.addr().port());
    archive.run_slow(&format!("restore --account $G --server 127.0.0.1:{port}"));
    assert!(watcher.messages_to_fence().iter().any(|chunk| chunk.payload.len() > 16 << 10));
}

#[test]
fn an_encrypted_store_gives_encrypted_objects() {
    let mut archive = Archive::directory();
    let text = |keys: &str| format!("jetstream {{ store_dir: store, {keys} }}\n{SYSTEM}{}", archive.block(""));
    let mut origin = Origin::start_with(&text("key: first"));
    origin.create("CONFIDENTIAL", &json!({}));
    origin.api.ask("CONFIDENTIAL", "CONFIDENTIAL");
    back_up(&origin.server);
    origin.config.rewrite(&text("key: second, prev_key: first"));
    origin.restart();
    back_up(&origin.server);
    for path in files_below(archive.dir.path()) {
        assert!(!format!("{path:?}{}", fs::read(&path).unwrap().escape_ascii()).contains("CONFID"));
    }
    assert!(archive.run("backup verify", 1).contains("set LEAT_STORE_KEY"));
    archive.variables.push(("LEAT_STORE_KEY", "second".to_owned()));
    assert_eq!(archive.restored("").contents("CONFIDENTIAL"), origin.contents("CONFIDENTIAL"));
}

#[test]
fn settings_that_cannot_work_are_refused() {
    let _ = Archive::directory();
    for (keys, reason) in [
        ("interval: 60s", "needs a url"),
        ("url: \"gs://bucket\"", "a directory, or s3://"),
        ("url: \"s3://bucket\", endpoint: \"http://127.0.0.1:1\", access_key_id: id", "needs both"),
        ("url: \"s3://bucket\", endpoint: \"http://id:key@127.0.0.1:1\"", "without a login"),
        ("url: dir, region: north", "begins with s3://"),
        ("url: dir, interval: 1h, retention: 60s", "a retention between"),
    ] {
        let tested = Config::new(&format!("leat {{ backup {{ {keys} }} }}")).test();
        assert!(tested.code == Some(1) && tested.stderr.contains(reason), "{keys}: {}", tested.stderr);
    }
}

#[test]
fn the_streams_of_an_account_that_has_lost_jetstream_are_named_as_left_out() {
    let archive = Archive::directory();
    let text = |limits: &str| {
        let accounts =
            format!("accounts {{ A {{ {limits} users: [{{user: A, password: x}}] }}, B {{ jetstream: enabled }}\n");
        Origin::text(&archive, "").replace("accounts { ", &accounts) + "no_auth_user: A"
    };
    let mut origin = Origin::start_with(&text("jetstream: enabled,"));
    origin.create("S", &json!({}));
    origin.config.reload(&origin.server, &text(""));
    let now = run_within(ELECTION, &["backup", "now", "--server", &format!("SYS:x@{}", origin.server.addr())], &[]);
    assert!(now.stdout.contains("complete but for 1 stream that it does not serve"), "{}{}", now.stdout, now.stderr);
    origin.server.await_stderr("gets no further points: 'A > S'");
    let as_user = run_within(TIMEOUT, &["backup", "now", "--server", &format!("A:x@{}", origin.server.addr())], &[]);
    assert!(as_user.stderr.contains("has to be of the system account"), "{}", as_user.stderr);
}

#[test]
fn a_server_does_not_go_on_without_a_segment_that_another_user_has_restored() {
    let (archive, mut origin) = Origin::backed_up(3, 100);
    let store = tempfile::tempdir().unwrap();
    archive.run(&format!("restore --store_dir {}", store.path().display()), 0);
    let set_mode = |mode| {
        let segments =
            files_below(store.path()).into_iter().filter(|it| it.extension().is_some_and(|it| it == "segment"));
        segments.for_each(|path| fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap());
    };
    let text = format!("jetstream {{ store_dir: {:?} }}", store.path());
    set_mode(0);
    let unprivileged = Sandbox { is_unprivileged: true, ..Sandbox::default() };
    let refused = Config::new(&text).server().within(unprivileged).start_in_vain();
    assert!(refused.stderr.contains("is closed to this user"), "{}", refused.stderr);
    set_mode(0o600);
    assert_eq!(Origin::start_with(&text).contents("S"), origin.contents("S"));
}

#[test]
fn streams_that_a_store_has_lost_do_not_count_as_deleted() {
    const NAME: &[u8] = b"to be damaged";
    let empty_the_logs = |store: &Path, _: &Snapshot| {
        for log in ["log-000", "log-001"].map(|name| store.join(name)) {
            fs::remove_dir_all(&log).and_then(|()| fs::create_dir(&log)).unwrap();
        }
    };
    let leave_the_identities = |store: &Path, _: &Snapshot| {
        let in_logs = ["log-000", "log-001"].into_iter().flat_map(|name| files_below(&store.join(name)));
        in_logs.filter(|path| !path.ends_with("store.json")).for_each(|path| fs::remove_file(path).unwrap());
    };
    let restore_the_volume = |store: &Path, snapshot: &Snapshot| snapshot.restore(store);
    let damage_the_record = |store: &Path, _: &Snapshot| {
        for path in files_below(store).iter().filter(|it| it.extension().is_some_and(|it| it == "segment")) {
            let (content, file) = (fs::read(path).unwrap(), fs::File::options().write(true).open(path).unwrap());
            memchr::memmem::find_iter(&content, NAME).for_each(|at| file.write_all_at(b"X", at as u64).unwrap());
        }
    };
    let losses = [empty_the_logs, leave_the_identities, restore_the_volume, damage_the_record];
    for (lose, lacks_files) in losses.into_iter().zip([true, true, false, false]) {
        let archive = Archive::directory();
        let mut origin = Origin::start(&archive, "");
        let snapshot = origin.snapshot();
        origin.create("S", &json!({"description": str::from_utf8(NAME).unwrap()}));
        origin.fill("S", 3, 10);
        back_up(&origin.server);
        let store = origin.server.dir().join("store");
        wait_until("the log is marked", TIMEOUT, || {
            ["store.used-000", "store.used-001"].iter().any(|it| store.join(it).exists())
        });
        origin.server.kill();
        lose(&store, &snapshot);
        let verified = run_within(TIMEOUT, &["store", "verify", store.to_str().unwrap()], &[]).stdout;
        assert_eq!(verified.contains("all segments are missing"), lacks_files, "{verified}");
        origin.restart();
        assert_eq!(origin.server.get("/healthz").body.contains("lacks files"), lacks_files);
        origin.create("LATER", &json!({}));
        let said = try_back_up(&origin.server, &[]).stdout;
        assert!(said.contains("complete but for 1 stream"), "{said}");
        assert_eq!(Metrics::of(&origin.server, "").sum("leat_backup_left_out_streams", ""), 1);
        assert!(origin.server.get("/healthz").body.contains("lost or not served: 1"));
        origin.api.expect("STREAM.DELETE.LATER", &Value::Null);
        back_up(&origin.server);
        assert_eq!(Vec::from_iter(archive.list().iter().map(|it| it["deleted"] == true)), [true, false]);
        assert_eq!(archive.list()[1]["lost"], true);
        origin.config.reload(&origin.server, &Origin::text(&archive, "interval: 100ms, retention: 100ms"));
        wait_until("the deleted one has expired", TIMEOUT, || archive.list().len() == 1);
        assert_eq!(archive.restored("").api.messages("S"), 3);

        origin.config.rewrite(&Origin::text(&archive, "").replace("leat {", "leat { accept_loss: true,"));
        origin.restart();
        back_up(&origin.server);
        assert_eq!(archive.list()[0]["lost"], true);
        assert!(archive.forget().contains("1 folder of lost streams"));
        assert_eq!(archive.list()[0]["deleted"], true);
        back_up(&origin.server);
        assert_eq!(Metrics::of(&origin.server, "").sum("leat_backup_left_out_streams", ""), 0);

        origin.create("UNSEEN", &json!({}));
        back_up(&origin.server);
        origin.api.expect("STREAM.DELETE.UNSEEN", &Value::Null);
        origin.config.rewrite(&Origin::text(&archive, ""));
        origin.restart();
        back_up(&origin.server);
        assert_eq!(archive.list()[1]["deleted"], true);
    }
}

#[test]
fn streams_that_end_while_no_backup_runs_count_as_deleted() {
    let (archive, mut origin) = Origin::backed_up(1, 10);
    origin.create("MEMORY", &json!({"storage": "memory"}));
    back_up(&origin.server);
    origin.config.reload(&origin.server, &format!("jetstream {{ store_dir: store }}\n{SYSTEM}"));
    origin.api.expect("STREAM.DELETE.S", &Value::Null);
    origin.server.kill();
    origin.restart();
    // A clean stop writes a checkpoint, from which the next start has the record.
    origin.server.signal(libc::SIGTERM);
    origin.server.wait_exit(TIMEOUT).expect("it should end");
    origin.config.rewrite(&Origin::text(&archive, ""));
    origin.restart();
    back_up(&origin.server);
    assert_eq!(Vec::from_iter(archive.list().iter().map(|it| it["deleted"] == true)), [true, true]);
}
