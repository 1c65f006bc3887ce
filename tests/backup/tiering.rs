//! Streams whose oldest messages are in an archive.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::time::Duration;

use data_encoding::BASE64;
use serde_json::{Value, json};

use super::{Archive, Origin, SYSTEM, back_up, bucket, try_back_up};
use crate::operation::metrics::Metrics;
use crate::streaming::stan::{Stan, sequences, streaming_on_files};
use crate::streaming::wire::Start;
use crate::support::cluster::{Cluster, ELECTION, Snapshot};
use crate::support::config::Config;
use crate::support::js_api::{JsApi, error_of};
use crate::support::{Server, TIMEOUT, run, wait_until};

const KEPT: u64 = 100_000;
const BYTES: usize = 10_000;

/// Each stream and channel keeps [`KEPT`] bytes.
fn block(archive: &Archive, retention: &str) -> String {
    let Archive { url, keys, .. } = archive;
    format!(
        "\nleat {{ segment_size: 1MB\ntiering {{ url: {url:?}, interval: 100ms, retention: {retention}\n{keys} }}
           policies: [{{ stream: \"*\", local_bytes: {KEPT} }}, {{ channel: \"*\", local_bytes: {KEPT} }}] }}\n"
    )
}

fn text(archive: &Archive, retention: &str) -> String {
    format!("jetstream {{ store_dir: store, max_file_store: 3MB }}\n{SYSTEM}{}", block(archive, retention))
}

/// For a configuration that ends with a [`block`].
fn with_backup(tiered: &str, backup: &Archive) -> String {
    format!("{tiered}{}", backup.block("")).replace("] }\n\nleat {", "]\n")
}

fn payload(seq: u64) -> String {
    let mut random = fastrand::Rng::with_seed(seq);
    std::iter::repeat_with(|| random.alphanumeric()).take(BYTES).collect()
}

fn metric(server: &Server, name: &str) -> u64 {
    Metrics::of(server, "").sum(name, "")
}

fn await_archived(server: &Server) {
    wait_until("the server has no more than it keeps", TIMEOUT, || {
        server.get_json("/jsz")["storage"].as_u64() <= Some(KEPT * 5 / 4)
    });
}

impl Origin {
    /// With the stream `S`.
    fn tiered(archive: &Archive, more: &Value) -> Self {
        let mut origin = Self::start_with(&text(archive, "1h"));
        origin.create("S", more);
        origin
    }

    /// With 100 messages in `S`, which move to one object. While a stream grows, a slow machine writes many, and merges them.
    fn with_one_object(tiered: &str) -> Self {
        let mut origin = Self::start_with("jetstream { store_dir: store }");
        origin.create("S", &json!({}));
        origin.grow(100);
        origin.config.rewrite(tiered);
        origin.restart();
        await_archived(&origin.server);
        origin
    }

    /// Stores the next messages of `S`, each on one of seven subjects.
    fn grow(&mut self, count: u64) {
        let last = self.api.stream_state("S")["last_seq"].as_u64().expect("a number");
        (last + 1..=last + count)
            .for_each(|seq| assert_eq!(self.api.ask(&format!("S.{}", seq % 7), &payload(seq))["seq"], seq));
    }

    fn get(&mut self, request: &Value) -> Value {
        self.api.request("STREAM.MSG.GET.S", request)
    }
}

/// Begins a consumer, and asks it for so many messages.
fn pull(api: &mut JsApi, stream: &str, more: &Value, count: usize) {
    let (name, mut config) = (format!("c{}", fastrand::u32(..)), more.clone());
    config["ack_policy"] = "none".into();
    assert_eq!(api.create_consumer(stream, &name, &config)["error"], Value::Null);
    api.0.send(format!("PUB $JS.API.CONSUMER.MSG.NEXT.{stream}.{name} _JS {}\r\n{count}\r\n", count.to_string().len()));
}

#[track_caller]
fn assert_delivers(api: &mut JsApi, stream: &str, more: &Value, seqs: impl IntoIterator<Item = u64>) {
    let seqs = Vec::from_iter(seqs);
    pull(api, stream, more, seqs.len());
    seqs.into_iter().for_each(|seq| assert!(api.0.next_msg().text() == payload(seq), "message {seq}"));
}

#[test]
fn a_stream_of_ten_times_its_volume_is_read_back_in_every_way_after_kills() {
    let archive = Archive::directory();
    let mut origin = Origin::tiered(&archive, &json!({}));
    for round in 0..15 {
        origin.grow(200);
        if round % 2 == 0 {
            let objects = archive.objects("data");
            wait_until("an object is uploaded", TIMEOUT, || {
                archive.objects("data") != objects
                    || origin.server.get_json("/jsz")["storage"].as_u64() < Some(2 * KEPT)
            });
            origin.restart();
        }
        await_archived(&origin.server);
    }
    wait_until("the files are free", TIMEOUT, || metric(&origin.server, "leat_log_file_bytes") < 20 << 20);
    origin.restart();
    assert_eq!(origin.api.stream_state("S")["bytes"], 3000 * (BYTES + 33));
    assert_delivers(&mut origin.api, "S", &json!({}), 1..=3000);
    assert_delivers(&mut origin.api, "S", &json!({"filter_subject": "S.3"}), (3..=3000).step_by(7));
    let time = origin.get(&json!({"seq": 1234}))["message"]["time"].take();
    assert_delivers(&mut origin.api, "S", &json!({"deliver_policy": "by_start_time", "opt_start_time": time}), [1234]);
    assert_eq!(origin.get(&json!({"seq": 100, "next_by_subj": "S.0"}))["message"]["seq"], 105);

    let mirror = json!({"name": "M", "mirror": {"name": "S", "opt_start_seq": 2801}});
    origin.api.expect("STREAM.CREATE.M", &mirror);
    assert_delivers(&mut origin.api, "M", &json!({}), 2801..=3000);
}

#[test]
fn limits_purges_and_erasures_count_exactly_and_free_the_archive() {
    let archive = Archive::directory();
    let mut origin = Origin::tiered(&archive, &json!({"max_msgs": 250}));
    for _ in 0..2 {
        origin.grow(140);
        await_archived(&origin.server);
    }
    assert_eq!(origin.api.expect("STREAM.PURGE.S", &json!({"filter": "S.0"}))["purged"], 36);
    assert_eq!(origin.api.expect("STREAM.PURGE.S", &json!({"seq": 50}))["purged"], 16);
    let before = archive.objects("data");
    origin.api.expect("STREAM.MSG.DELETE.S", &json!({"seq": 100}));
    wait_until("its object is written again", TIMEOUT, || archive.objects("data").len() > before.len());
    origin.restart();
    let left = Vec::from_iter((50..=280).filter(|seq| seq % 7 != 0 && *seq != 100));
    let state = origin.api.stream_state("S");
    assert_eq!([&state["bytes"], &state["num_subjects"]], [left.len() * (BYTES + 33), 6]);
    assert_delivers(&mut origin.api, "S", &json!({}), left.clone());

    origin.config.reload(&origin.server, &text(&archive, "100ms"));
    wait_until("the old one is deleted", TIMEOUT, || before.iter().any(|path| !path.exists()));
    origin.restart();
    assert_delivers(&mut origin.api, "S", &json!({}), left);
    origin.api.expect("STREAM.DELETE.S", &Value::Null);
    wait_until("all are deleted", TIMEOUT, || archive.objects("data").is_empty());
}

fn await_doubt(server: &Server) {
    wait_until("it is told", TIMEOUT, || {
        server.get_json("/healthz")["warnings"].to_string().contains("the right one?")
    });
}

#[test]
fn erasures_that_follow_each_other_do_not_each_cost_a_copy_of_their_object() {
    let archive = Archive::directory();
    let mut origin = Origin::tiered(&archive, &json!({}));
    let with_policy = text(&archive, "1h");
    for count in [100, 30] {
        origin.config.reload(&origin.server, &with_policy.replace("stream: \"*\"", "stream: OTHER"));
        origin.grow(count);
        origin.config.reload(&origin.server, &with_policy);
        await_archived(&origin.server);
    }
    let large_and_small = || {
        let sizes = archive.objects("data").into_iter().filter_map(|path| Some(path.metadata().ok()?.len()));
        let (large, small): (Vec<_>, Vec<_>) = sizes.partition(|bytes| *bytes > 50 * BYTES as u64);
        [large.len(), small.len()]
    };
    assert_eq!(large_and_small(), [1, 1]);
    origin.api.expect("STREAM.MSG.DELETE.S", &json!({"seq": 10}));
    wait_until("the first is written again", TIMEOUT, || large_and_small()[0] == 2);
    [20, 30, 110].into_iter().for_each(|seq| _ = origin.api.expect("STREAM.MSG.DELETE.S", &json!({"seq": seq})));
    let is_whole = |path: &std::path::PathBuf| !path.to_string_lossy().contains('#');
    wait_until("the second one too", TIMEOUT, || {
        large_and_small()[1] >= 2 && archive.objects("data").iter().all(is_whole)
    });
    assert_eq!(large_and_small(), [2, 2]);
    let before = archive.objects("data");
    origin.config.reload(&origin.server, &text(&archive, "1s"));
    wait_until("a shorter retention ends the pause", TIMEOUT, || {
        archive.objects("data").iter().any(|it| !before.contains(it))
    });
}

#[test]
fn publishers_go_on_while_the_format_cannot_be_raised_for_the_first_object() {
    let archive = Archive::directory();
    let mut origin = Origin::tiered(&archive, &json!({}));
    let in_the_way = ["log-000", "log-001"].map(|log| origin.server.dir().join(format!("store/{log}/store.json.new")));
    in_the_way.iter().for_each(|path| fs::create_dir(path).unwrap());
    origin.grow(20);
    wait_until("health says so", TIMEOUT, || origin.server.get("/healthz").body.contains("cannot be raised"));
    origin.grow(20);
    assert!(archive.objects("data").is_empty());
    in_the_way.iter().for_each(|path| fs::remove_dir(path).unwrap());
    await_archived(&origin.server);
    assert_delivers(&mut origin.api, "S", &json!({}), 1..=40);
}

/// A follower that could not raise it would hold up its whole log.
#[test]
fn the_format_is_raised_without_the_right_to_write_to_the_directory_of_the_store() {
    let archive = Archive::directory();
    let mut origin = Origin::start_unprivileged(&text(&archive, "1h"));
    let store = origin.server.dir().join("store");
    origin.create("S", &json!({}));
    fs::set_permissions(&store, fs::Permissions::from_mode(0o500)).unwrap();
    origin.grow(40);
    await_archived(&origin.server);
    fs::set_permissions(&store, fs::Permissions::from_mode(0o700)).unwrap();
    assert!(fs::read_to_string(store.join("store.json")).unwrap().contains(r#""format":11"#));
}

#[test]
fn an_object_outlasts_damage_to_one_of_its_records_and_is_kept_without_both() {
    for damaged in [1, 2] {
        let archive = Archive::directory();
        let mut origin = Origin::tiered(&archive, &json!({}));
        for _ in 0..2 {
            origin.grow(15);
            await_archived(&origin.server);
        }
        origin.server.kill();
        for path in super::files_below(&origin.server.dir().join("store")) {
            let mut content = fs::read(&path).unwrap();
            let records = Vec::from_iter(memchr::memmem::find_iter(&content, b"tiers-jetstream").take(damaged));
            records.into_iter().for_each(|at| content[at] ^= 1);
            fs::write(path, content).unwrap();
        }
        origin.restart();
        if damaged == 1 {
            assert_delivers(&mut origin.api, "S", &json!({}), 1..=30);
            continue;
        }
        origin.server.await_stderr("has lost the name of the object with messages 1 to");
        assert!(archive.objects("points").is_empty());
        origin.api.expect("STREAM.PURGE.S", &Value::Null);
        wait_until("it is garbage now", TIMEOUT, || !archive.objects("points").is_empty());
    }
}

#[test]
fn no_garbage_is_deleted_while_an_object_that_the_stream_needs_is_missing() {
    let archive = Archive::directory();
    let mut origin = Origin::tiered(&archive, &json!({}));
    origin.grow(30);
    await_archived(&origin.server);
    origin.server.kill();
    // As an object whose record is lost, beside a list that has its predecessor.
    let kept = archive.objects("data");
    let aside = |path: &std::path::Path| path.with_extension("aside");
    kept.iter().for_each(|path| fs::rename(path, aside(path)).unwrap());
    let unknown = kept[0].with_file_name(format!("{:019}-{:016x}", 1, 1));
    fs::write(&unknown, "a successor").unwrap();
    origin.config.rewrite(&text(&archive, "100ms"));
    origin.restart();
    wait_until("it has looked often", TIMEOUT, || metric(&origin.server, "leat_tiering_requests_total") > 40);
    assert!(unknown.exists());
    kept.iter().for_each(|path| fs::rename(aside(path), path).unwrap());
    wait_until("it is deleted", TIMEOUT, || !unknown.exists());
}

#[test]
fn nothing_moves_to_an_empty_archive_in_the_place_of_the_right_one() {
    let archive = Archive::directory();
    let mut origin = Origin::tiered(&archive, &json!({}));
    origin.grow(100);
    await_archived(&origin.server);
    origin.server.kill();
    assert_eq!(run(&["store", "verify", &origin.server.dir().join("store").to_string_lossy()]).code, Some(0));
    let (place, away) = (archive.dir.path(), origin.config.dir.path().join("away"));
    fs::rename(place, &away).and_then(|()| fs::create_dir(place)).unwrap();
    origin.restart();
    origin.create("NEW", &json!({}));
    origin.fill("NEW", 20, BYTES);
    origin.grow(100);
    await_doubt(&origin.server);

    let config =
        json!({"name": "c", "filter_subject": "S.1", "deliver_policy": "by_start_sequence", "opt_start_seq": 40});
    let request = json!({"stream_name": "S", "config": config}).to_string();
    origin.api.0.send(format!("PUB $JS.API.CONSUMER.CREATE.S.c elsewhere {}\r\n{request}\r\n", request.len()));
    wait_until("it is listed", TIMEOUT, || origin.api.expect("CONSUMER.LIST.S", &json!({}))["total"] == 1);
    // This fails unless the directory is empty.
    fs::rename(away, place).unwrap();
    assert_delivers(&mut origin.api, "S", &json!({}), 1..=200);
}

#[test]
fn a_stream_that_has_lost_all_objects_holds_up_no_other_and_goes_on_after_a_purge() {
    let archive = Archive::directory();
    let mut origin = Origin::tiered(&archive, &json!({}));
    origin.grow(200);
    await_archived(&origin.server);
    let lost = archive.objects("data");
    origin.create("OTHER", &json!({}));
    origin.fill("OTHER", 50, BYTES);
    wait_until("that has objects too", TIMEOUT, || {
        archive.objects("data").iter().any(|it| it.parent() != lost[0].parent())
    });
    origin.server.kill();
    fs::remove_dir_all(lost[0].parent().unwrap()).unwrap();
    origin.restart();
    for seq in (1..=150).rev() {
        pull(&mut origin.api, "S", &json!({"deliver_policy": "by_start_sequence", "opt_start_seq": seq}), 1);
    }
    assert_eq!(origin.api.expect("STREAM.MSG.GET.OTHER", &json!({"seq": 1}))["message"]["seq"], 1);
    // The waiting pulls must not get the last message.
    origin.restart();
    origin.api.expect("STREAM.PURGE.S", &json!({"seq": 200}));
    wait_until("the bytes are counted anew", 2 * TIMEOUT, || origin.api.stream_state("S")["bytes"] == BYTES + 33);
}

#[test]
fn a_restore_that_is_larger_than_the_store_waits_for_the_archive() {
    let (backup, archive) = (Archive::directory(), Archive::directory());
    let mut origin = Origin::start(&backup, "");
    origin.create("S", &json!({}));
    origin.grow(700);
    back_up(&origin.server);
    let mut target = Origin::start_with(&text(&archive, "1h").replace("interval: 100ms", "interval: 1s"));
    backup.run(&format!("restore --server {}", target.server.url()), 0);
    assert_delivers(&mut target.api, "S", &json!({}), 1..=700);
    // The survey that moves these would also begin to copy the objects to another folder.
    target.grow(20);
    await_archived(&target.server);
    let anchors = super::files_below(archive.dir.path()).into_iter().filter(|path| path.ends_with("anchor"));
    assert_eq!(anchors.count(), 1);
}

#[test]
fn a_stream_counts_as_lost_if_its_only_volume_goes_back_to_the_middle_of_its_restore() {
    let (former, archive) = (Archive::directory(), Archive::directory());
    let mut origin = Origin::start(&former, "");
    origin.create("S", &json!({}));
    origin.grow(400);
    back_up(&origin.server);
    let tiered = with_backup(&text(&archive, "1h"), &archive);
    // The restore waits for room.
    let mut target = Origin::start_with(&tiered.replace("interval: 100ms", "interval: 1h"));
    let line = format!("restore --server {}", target.server.url());
    let snapshot = std::thread::scope(|scope| {
        scope.spawn(|| former.run_slow(&line));
        wait_until("it is under way", TIMEOUT, || metric(&target.server, "leat_log_published_bytes_total") > 1 << 20);
        target.server.signal(libc::SIGSTOP);
        let snapshot = Snapshot::of(&target.server.dir().join("store"));
        target.server.signal(libc::SIGCONT);
        target.config.reload(&target.server, &tiered);
        snapshot
    });
    back_up(&target.server);
    target.restore_volume(&snapshot);
    assert_eq!(archive.list()[0]["lost"], true);
}

#[test]
fn a_restore_that_waits_for_room_outlasts_a_rolling_restart() {
    let (backup, archive) = (Archive::directory(), Archive::directory());
    let mut origin = Origin::start(&backup, "");
    origin.create("S", &json!({}));
    origin.grow(400);
    back_up(&origin.server);
    let mut cluster = Cluster::start_with(&[1; 3], |_, settings| {
        settings.top += &block(&archive, "1h").replace("interval: 100ms", "interval: 1h");
        settings.jetstream = Some("max_file_store: 3MB".to_owned());
    });
    let (line, mut watcher) =
        (format!("restore --server {} --account $G --replicas 3", cluster[0].url()), cluster[0].client());
    watcher.subscribe("$JS.SNAPSHOT.RESTORE.>", "1");
    std::thread::scope(|scope| {
        scope.spawn(|| backup.run_slow(&line));
        // No probe is longer.
        while watcher.next_msg().payload.len() > 10 {}
        drop(watcher);
        for number in [2, 1, 0] {
            cluster.stop(number, libc::SIGTERM);
            let settings = cluster.settings(number);
            settings.top = settings.top.replace("interval: 1h", "interval: 100ms");
            cluster.restart(number);
        }
    });
    assert_eq!(cluster.caller(0).expect("STREAM.INFO.S", &Value::Null)["state"]["messages"], 400);
}

#[test]
fn without_the_archive_publishers_go_on_and_readers_wait() {
    let archive = Archive::directory();
    let mut origin = Origin::tiered(&archive, &json!({"max_msgs": 100}));
    origin.grow(100);
    await_archived(&origin.server);
    let (place, away) = (archive.dir.path(), origin.config.dir.path().join("away"));
    // As a disk that is not mounted.
    fs::rename(place, &away).and_then(|()| fs::create_dir(place)).unwrap();
    origin.config.rewrite("jetstream { store_dir: store }");
    origin.restart();
    assert!(origin.get(&json!({"seq": 50}))["error"]["description"].to_string().contains("archive"));
    origin.server.await_stderr("Streams have messages in an archive, and none is open");
    assert!(origin.server.get("/healthz").body.contains("none is open"));
    origin.grow(20);
    assert_eq!(origin.api.stream_state("S")["first_seq"], 21);
    assert_eq!(origin.get(&json!({"seq": 120}))["message"]["seq"], 120);

    let mut reader = JsApi::new(origin.server.requester());
    pull(&mut reader, "S", &json!({}), 100);
    let only_reading =
        format!("jetstream {{ store_dir: store }}\nleat {{ tiering {{ url: {place:?}, interval: 100ms }} }}");
    origin.config.reload(&origin.server, &only_reading);
    await_doubt(&origin.server);
    assert_eq!(metric(&origin.server, "leat_tiering_failing"), 1);
    wait_until("the page says why", TIMEOUT, || {
        origin.server.get("/live/streams.json").body.contains("the archive is late")
    });
    reader.0.expect_nothing();
    fs::rename(away, place).unwrap();
    (21..=120).for_each(|seq| assert!(reader.0.next_msg().text() == payload(seq)));
}

#[test]
fn damage_is_found_and_ends_with_a_purge() {
    let archive = Archive::directory();
    let mut origin = Origin::with_one_object(&text(&archive, "1h"));
    let path = archive.objects("data").remove(0);
    let mut content = fs::read(&path).unwrap();
    content[100] ^= 1;
    fs::write(&path, content).unwrap();
    origin.restart();
    assert_ne!(error_of(&origin.get(&json!({"seq": 1}))), 0);
    origin.server.await_stderr("cannot be read: tiers-jetstream-");
    assert_eq!(origin.get(&json!({"seq": 30}))["message"]["data"], BASE64.encode(payload(30).as_bytes()));
    origin.api.expect("STREAM.PURGE.S", &json!({"seq": 30}));
    wait_until("the bytes are counted anew", TIMEOUT, || origin.api.stream_state("S")["bytes"] == 71 * (BYTES + 33));
    assert_delivers(&mut origin.api, "S", &json!({}), 30..=100);
}

#[test]
fn a_copy_of_the_store_keeps_its_objects_from_the_original() {
    let archive = Archive::directory();
    // The copy would merge many small objects, and need them no longer.
    let mut origin = Origin::with_one_object(&text(&archive, "1h"));
    origin.server.kill();
    let store = origin.config.dir.path().join("copy");
    fs::create_dir(&store).unwrap();
    Snapshot::of(&origin.server.dir().join("store")).restore(&store);
    let mut copy = Origin::start_with(&format!("jetstream {{ store_dir: {store:?} }}{}", block(&archive, "8s")));
    origin.restart();
    origin.api.expect("STREAM.PURGE.S", &json!({}));
    origin.restart();
    copy.server.await_stderr("were to be deleted, and are kept");
    assert!(archive.objects("points").is_empty());
    assert_delivers(&mut copy.api, "S", &json!({}), 1..=100);
}

#[test]
fn a_backup_waits_for_the_archived_message_that_tells_two_histories_apart() {
    let (backup, archive) = (Archive::directory(), Archive::directory());
    let (tiered, mut origin) = (text(&archive, "1h"), Origin::start(&backup, ""));
    origin.create("S", &json!({}));
    let empty = origin.snapshot();
    origin.fill("S", 2, 10);
    back_up(&origin.server);
    origin.server.kill();
    empty.restore(&origin.server.dir().join("store"));
    origin.config.rewrite(&tiered);
    origin.restart();
    origin.grow(100);
    await_archived(&origin.server);

    origin.config.rewrite(&Origin::text(&backup, ""));
    origin.restart();
    origin.server.await_stderr("Backup fails");
    assert_eq!(backup.list()[0]["messages"], 2);
    origin.config.rewrite(&with_backup(&tiered, &backup));
    origin.restart();
    back_up(&origin.server);
    assert!(backup.restored("").contents("S") == origin.contents("S"));
}

#[test]
fn a_leader_that_has_set_its_copy_aside_mixes_no_histories_in_the_backup() {
    let (backup, archive) = (Archive::directory(), Archive::directory());
    let blocks = with_backup(&block(&archive, "1h"), &backup);
    let mut cluster = Cluster::start_with(&[1; 3], |_, settings| settings.top += &blocks);
    cluster.caller(0).expect("STREAM.CREATE.S", &json!({"name": "S", "num_replicas": 3}));
    cluster.await_current("S");
    let snapshots = [0, 1].map(|server| cluster.snapshot(server));
    (0..2).for_each(|server| cluster.restart(server));
    cluster.make_leader("S", 2);
    cluster.caller(2).store("S", "given up");
    back_up(&cluster[2]);

    cluster.pause(2);
    (0..2).for_each(|server| cluster.restore(server, &snapshots[server]));
    (0..2).for_each(|server| cluster.restart(server));
    let mut caller = cluster.caller(0);
    (1..=50).for_each(|seq| assert_eq!(caller.store("S", &payload(seq)), seq));
    await_archived(&cluster[0]);
    cluster.resume(2);
    wait_until("its copy is set aside", ELECTION, || cluster[2].stderr().contains("stream 'A > S' has gone on"));
    cluster.make_leader("S", 2);
    back_up(&cluster[2]);
    let mut target = Origin::start_with("jetstream { store_dir: store }");
    backup.run(&format!("restore --account A --replicas 1 --server {}", target.server.url()), 0);
    let mut caller = cluster.caller(2);
    assert_eq!(target.api.stream_state("S")["last_seq"], 50);
    for request in [json!({"seq": 1}), json!({"seq": 50})] {
        assert!(target.get(&request)["message"] == caller.expect("STREAM.MSG.GET.S", &request)["message"], "{request}");
    }
}

#[test]
fn a_backup_goes_on_beside_a_tier_that_has_lost_what_the_backup_has() {
    let (backup, archive) = (Archive::directory(), Archive::directory());
    let mut origin = Origin::with_one_object(&with_backup(&text(&archive, "1h"), &backup));
    back_up(&origin.server);
    origin.server.kill();
    let first = archive.objects("data").remove(0);
    let mut content = fs::read(&first).unwrap();
    content[100] ^= 1;
    fs::write(first, content).unwrap();
    origin.restart();

    let failed = try_back_up(&origin.server, &["--full"]);
    assert!(failed.code == Some(1) && failed.stderr.contains("is not written again"), "{}", failed.stderr);
    origin.grow(1);
    back_up(&origin.server);
    assert_delivers(&mut backup.restored("").api, "S", &json!({}), 1..=101);
}

#[test]
fn a_full_backup_that_needs_a_tier_which_is_away_keeps_no_later_message_out() {
    let (backup, archive) = (Archive::directory(), Archive::directory());
    let mut origin = Origin::start_with(&with_backup(&text(&archive, "1h"), &backup));
    origin.create("S", &json!({}));
    origin.grow(100);
    await_archived(&origin.server);
    back_up(&origin.server);
    origin.restart();
    // With this message in the cache, the full backup gets a point.
    assert_eq!(origin.get(&json!({"seq": 1}))["message"]["seq"], 1);
    fs::rename(archive.dir.path(), origin.config.dir.path().join("away")).unwrap();

    assert_eq!(try_back_up(&origin.server, &["--full"]).code, Some(1));
    origin.grow(1);
    wait_until("the backup goes on", 3 * TIMEOUT, || try_back_up(&origin.server, &[]).code == Some(0));
    assert_delivers(&mut backup.restored("").api, "S", &json!({}), 1..=101);
}

#[test]
fn one_message_of_a_bucket_takes_two_requests_and_a_backup_has_them_all() {
    let (_process, archive) = bucket::start();
    let mut origin = Origin::start_with(&with_backup(&text(&archive, "1h"), &archive));
    origin.create("S", &json!({}));
    for _ in 0..2 {
        origin.grow(200);
        await_archived(&origin.server);
    }
    back_up(&origin.server);
    // A start makes at least five requests. How many more, and when, depends on the garbage, and they may fall into a get.
    let requests_of_a_first_get = || {
        origin.restart();
        wait_until("it has started", TIMEOUT, || metric(&origin.server, "leat_tiering_requests_total") >= 5);
        let before = metric(&origin.server, "leat_tiering_requests_total");
        assert_eq!(origin.get(&json!({"seq": 300}))["message"]["seq"], 300);
        metric(&origin.server, "leat_tiering_requests_total") - before
    };
    let fewest = std::iter::repeat_with(requests_of_a_first_get).take(20).find(|requests| *requests <= 2);
    assert_eq!(fewest, Some(2));
    assert!(archive.restored("").contents("S") == origin.contents("S"));
    assert_delivers(&mut origin.api, "S", &json!({}), 1..=400);
}

#[test]
fn objects_are_smaller_where_memory_is_short() {
    let archive = Archive::directory();
    let mut origin = Origin::start_with("jetstream { store_dir: store }");
    origin.create("S", &json!({}));
    origin.fill("S", 20, 500_000);
    let tiered = block(&archive, "1h").replace("leat {", "leat { memory_limit: 64MiB,");
    origin.config.rewrite(&format!("jetstream {{ store_dir: store }}{tiered}"));
    origin.restart();
    await_archived(&origin.server);
    let largest = archive.objects("data").iter().filter_map(|path| Some(path.metadata().ok()?.len())).max();
    assert!(largest.is_some_and(|bytes| (3 << 20..5 << 20).contains(&bytes)), "{largest:?}");
}

#[test]
fn gets_with_close_numbers_read_nothing_ahead() {
    let archive = Archive::directory();
    let mut origin = Origin::with_one_object(&text(&archive, "1h"));
    origin.restart();
    assert_eq!(origin.get(&json!({"seq": 30}))["message"]["seq"], 30);
    assert_eq!(origin.get(&json!({"seq": 35, "next_by_subj": "S.0"}))["message"]["seq"], 35);
    assert_eq!(origin.get(&json!({"seq": 40}))["message"]["seq"], 40);
    archive.objects("data").iter().for_each(|path| fs::remove_file(path).unwrap());
    assert_eq!(origin.get(&json!({"seq": 50}))["error"]["err_code"], 10051);
}

#[test]
fn a_new_replica_copies_only_the_local_part_and_can_lead() {
    let archive = Archive::directory();
    let mut cluster = Cluster::start_with(&[1, 2, 1], |_, settings| settings.top += &block(&archive, "1h"));
    let mut caller = cluster.caller(0);
    caller.expect("STREAM.CREATE.S", &json!({"name": "S", "subjects": ["S.*"], "num_replicas": 3}));
    cluster.make_leader("S", 0);
    (1..=500).for_each(|seq| assert_eq!(caller.insist(&format!("S.{}", seq % 7), &[], &payload(seq))["seq"], seq));
    (0..3).for_each(|number| await_archived(&cluster[number]));
    cluster.kill(2);
    cluster.wipe(2);
    caller.expect("STREAM.MSG.DELETE.S", &json!({"seq": 10}));
    let expected = caller.expect("STREAM.INFO.S", &json!({"subjects_filter": ">"}))["state"].take();
    cluster.restart(2);
    cluster.await_current("S");
    assert!(metric(&cluster[2], "leat_log_published_bytes_total") < 3 * KEPT);
    cluster.kill(2);
    cluster.restart(2);
    cluster.make_leader("S", 2);
    cluster.kill(0);
    let mut caller = cluster.caller(2);
    wait_until("it counts alike", ELECTION, || {
        let info = caller.attempt("$JS.API.STREAM.INFO.S", &[], r#"{"subjects_filter":">"}"#, Duration::from_secs(2));
        info.is_some_and(|info| info["state"] == expected)
    });
    assert_delivers(&mut JsApi::new(cluster[2].requester()), "S", &json!({}), (1..=500).filter(|seq| *seq != 10));
}

/// In the backup, and among the tiers.
fn count_lost(cluster: &Cluster) -> [u64; 2] {
    let leader = &cluster[cluster.await_meta_leader()];
    ["leat_backup_left_out_streams", "leat_tiering_lost_streams"].map(|name| metric(leader, name))
}

#[test]
fn a_stream_counts_as_lost_if_the_volumes_go_back_to_the_middle_of_its_restore() {
    let (former, archive) = (Archive::directory(), Archive::directory());
    let mut origin = Origin::start(&former, "");
    origin.create("S", &json!({}));
    origin.grow(400);
    back_up(&origin.server);
    let blocks = with_backup(&block(&archive, "1h"), &archive).replace("\"100000h\"", "200ms");
    let mut cluster = Cluster::start_with(&[1; 3], |_, settings| {
        // The restore waits for room.
        settings.top += &blocks.replace("interval: 100ms", "interval: 1h");
        settings.jetstream = Some("max_file_store: 3MB".to_owned());
    });
    let (line, mut watcher) = (format!("restore --server {} --account $G", cluster[0].url()), cluster[0].client());
    watcher.subscribe("$JS.SNAPSHOT.RESTORE.>", "1");
    let snapshots = std::thread::scope(|scope| {
        scope.spawn(|| former.run_slow(&line));
        // No probe is longer.
        while watcher.next_msg().payload.len() > 10 {}
        drop(watcher);
        let snapshots = [0, 1, 2].map(|server| {
            cluster.pause(server);
            let snapshot = Snapshot::of(&cluster[server].dir().join("store"));
            cluster.resume(server);
            snapshot
        });
        for server in 0..3 {
            let settings = cluster.settings(server);
            settings.top = settings.top.replace("interval: 1h", "interval: 100ms");
            cluster.reload(server);
        }
        snapshots
    });
    back_up(&cluster[0]);
    (0..3).for_each(|server| cluster.restore(server, &snapshots[server]));
    (0..3).for_each(|server| cluster.restart(server));
    wait_until("it is reported", ELECTION, || count_lost(&cluster) == [1, 1]);
}

#[test]
fn a_stream_that_the_restored_volumes_of_a_cluster_lack_stays_in_the_archive_until_it_is_forgotten() {
    let archive = Archive::directory();
    let blocks = with_backup(&block(&archive, "200ms"), &archive).replace("\"100000h\"", "200ms");
    let mut cluster = Cluster::start_with(&[1; 3], |_, settings| settings.top += &blocks);
    let snapshots = [0, 1, 2].map(|server| cluster.snapshot(server));
    (0..3).for_each(|server| cluster.restart(server));
    let mut caller = cluster.caller(0);
    caller.expect("STREAM.CREATE.S", &json!({"name": "S", "num_replicas": 3}));
    caller.expect("STREAM.CREATE.T", &json!({"name": "T", "storage": "memory"}));
    (1..=30).for_each(|seq| assert_eq!(caller.store("S", &payload(seq)), seq));
    await_archived(&cluster[0]);
    back_up(&cluster[0]);

    (0..3).for_each(|server| cluster.restore(server, &snapshots[server]));
    (0..3).for_each(|server| cluster.restart(server));
    wait_until("they are reported", ELECTION, || count_lost(&cluster) == [2, 1]);
    let (objects, mut caller) = (archive.objects("data"), cluster.caller(0));
    caller.expect("STREAM.CREATE.LATER", &json!({"name": "LATER"}));
    back_up(&cluster[0]);
    caller.expect("STREAM.DELETE.LATER", &Value::Null);
    wait_until("a deleted one has expired", TIMEOUT, || archive.list().len() == 2);
    assert_eq!(archive.objects("data"), objects);
    assert!(archive.run("backup verify", 0).contains("A > S: sound: 30 messages"));

    archive.run("backup forget --source jetstream-00", 1);
    assert!(archive.forget().contains("3 folders"));
    wait_until("all have expired", TIMEOUT, || archive.objects("data").is_empty() && count_lost(&cluster) == [0, 0]);
}

/// Its first server has run alone, and has tiered `S`. The snapshot is from then.
fn cluster_to_be(archive: &Archive) -> (Cluster, Snapshot) {
    let mut cluster = Cluster::stopped(&[1; 3]);
    (0..3).for_each(|number| cluster.settings(number).top += &block(archive, "1h"));
    cluster.settings(0).cluster = None;
    cluster.restart(0);
    let mut caller = cluster.caller(0);
    caller.expect("STREAM.CREATE.S", &json!({"name": "S"}));
    (1..=60).for_each(|seq| assert_eq!(caller.store("S", &payload(seq)), seq));
    await_archived(&cluster[0]);
    let snapshot = cluster.snapshot(0);
    cluster.settings(0).cluster = Some(String::new());
    (cluster, snapshot)
}

#[test]
fn a_stream_that_has_joined_a_cluster_shares_no_object_with_the_former_volume_of_its_server() {
    let (_process, bucket) = bucket::start();
    for archive in [Archive::directory(), bucket] {
        // MinIO has a folder for each object.
        let count = || {
            let paths = super::files_below(archive.dir.path());
            let is_anchor = |path: &str| path.contains("tiers-") && path.contains("/anchor");
            paths.iter().filter(|path| is_anchor(&path.to_string_lossy())).count()
        };
        let (mut cluster, alone) = cluster_to_be(&archive);
        (0..3).for_each(|number| cluster.restart(number));
        cluster.await_leader("S");
        let mut caller = cluster.caller(0);
        (61..=200).for_each(|seq| assert_eq!(caller.store("S", &payload(seq)), seq));
        wait_until("they are copied", ELECTION, || cluster[0].stderr().contains("'A > S' has its objects in"));
        let joined = [0, 1, 2].map(|server| cluster.snapshot(server));
        assert_eq!(count(), 2);

        let settings = cluster.settings(0);
        (settings.cluster, settings.top) = (None, settings.top.replace("retention: 1h", "retention: 100ms"));
        cluster.restore(0, &alone);
        cluster.restart(0);
        assert_delivers(&mut JsApi::new(cluster[0].requester()), "S", &json!({}), 1..=60);
        cluster.caller(0).expect("STREAM.DELETE.S", &Value::Null);
        wait_until("its folder has expired", TIMEOUT, || count() == 1);

        cluster.settings(0).cluster = Some(String::new());
        cluster.restore(0, &joined[0]);
        for number in 0..3 {
            let settings = cluster.settings(number);
            settings.top = settings.top.replace("retention: 1h", "retention: 100ms");
            cluster.restart(number);
        }
        cluster.await_leader("S");
        assert_delivers(&mut JsApi::new(cluster[0].requester()), "S", &json!({}), 1..=200);
        cluster.caller(0).expect("STREAM.DELETE.S", &Value::Null);
        wait_until("that of the cluster has expired", TIMEOUT, || count() == 0);
    }
}

#[test]
fn a_stream_that_has_joined_a_cluster_keeps_its_folder_while_an_object_is_missing() {
    let archive = Archive::directory();
    let (mut cluster, _) = cluster_to_be(&archive);
    let objects = archive.objects("data");
    objects.iter().for_each(|path| fs::rename(path, path.with_extension("aside")).unwrap());
    (0..3).for_each(|number| cluster.restart(number));
    wait_until("health says so", ELECTION, || cluster[0].get("/healthz").body.contains("cannot be copied"));
    assert_eq!(metric(&cluster[0], "leat_tiering_pending_streams"), 1);
    objects.iter().for_each(|path| fs::rename(path.with_extension("aside"), path).unwrap());
    cluster[0].await_stderr("'A > S' has its objects in");
    // Other settings make it look for garbage at once.
    let settings = cluster.settings(0);
    settings.top = settings.top.replace("retention: 1h", "retention: 2h");
    cluster.reload(0);
    cluster[0].await_stderr("no erasure reaches");
    fs::remove_dir_all(objects[0].ancestors().nth(3).unwrap()).unwrap();
    cluster.caller(0).expect("STREAM.UPDATE.S", &json!({"name": "S", "num_replicas": 3}));
    cluster.await_current("S");
    cluster.make_leader("S", 1);
    assert_delivers(&mut JsApi::new(cluster[1].requester()), "S", &json!({}), 1..=60);
}

#[test]
fn followers_with_another_archive_or_none_warn_before_they_have_to_lead() {
    let blocks = [Archive::directory(), Archive::directory()].map(|archive| (block(&archive, "1h"), archive));
    let cluster = Cluster::start_with(&[1; 3], |number, settings| {
        settings.top += blocks.get(number).map_or("", |(block, _)| block);
    });
    let mut caller = cluster.caller(0);
    caller.expect("STREAM.CREATE.S", &json!({"name": "S", "num_replicas": 3}));
    cluster.make_leader("S", 0);
    (1..=20).for_each(|seq| _ = caller.store("S", &payload(seq)));
    await_doubt(&cluster[1]);
    wait_until("it is told", TIMEOUT, || cluster[2].get("/healthz").body.contains("none is open"));
}

#[test]
fn a_channel_is_replayed_from_the_archive() {
    let archive = Archive::directory();
    let config = Config::new(&block(&archive, "1h"));
    let mut server = streaming_on_files(2).args(&["-c", config.path()]).start();
    let mut stan = Stan::connect(&server, "c");
    (1..=100).for_each(|seq| stan.publish("orders", payload(seq)));
    wait_until("most have moved", TIMEOUT, || metric(&server, "leat_tiering_archived_bytes") > 8 * KEPT);
    server.restart_same_port();
    stan.reconnect(&server);
    let request = stan.wants("orders").at(Start::First);
    let subscription = stan.subscribe(&request);
    let all = stan.take_messages(&subscription, 100);
    assert_eq!(sequences(&all), Vec::from_iter(1..=100));
    assert!(all.iter().all(|message| message.data == payload(message.sequence).as_bytes()));
}

#[test]
fn a_bucket_of_keys_is_left_out_and_the_log_says_so() {
    let archive = Archive::directory();
    let origin = Origin::tiered(&archive, &json!({"max_msgs_per_subject": 1}));
    origin.server.await_stderr("local_age and local_bytes have no effect on '$G > S'");
}
