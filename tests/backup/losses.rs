//! The points from before a stream has lost changes outlast the retention.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;

use serde_json::{Value, json};

use super::streams::fetch;
use super::{Archive, BRIEFLY, DOOMED, Origin, SYSTEM, back_up, files_below, try_back_up};
use crate::operation::metrics::Metrics;
use crate::support::cluster::{Cluster, ELECTION, Snapshot};
use crate::support::{Server, TIMEOUT, wait_until};

impl Archive {
    fn count_points(&self, stream: &str) -> u64 {
        self.entry(stream)["points"].as_u64().expect("a number")
    }

    /// The latest first.
    pub(super) fn times_before_losses(&self, stream: &str) -> Vec<String> {
        serde_json::from_value(self.entry(stream)["before_losses"].take()).expect("a list of times")
    }

    /// Until the last point has so many messages, and all others have expired but for so many.
    #[track_caller]
    fn await_expiry(&self, stream: &str, messages: u64, others: u64) {
        wait_until("the other points have expired", ELECTION, || {
            let entry = self.entry(stream);
            entry["messages"] == messages && entry["points"] == 1 + others
        });
    }
}

#[track_caller]
pub(super) fn await_streams_with_losses(server: &Server, count: u64) {
    wait_until("they are counted", ELECTION, || {
        Metrics::of(server, "").sum("leat_backup_streams_with_losses", "") == count
    });
    let health = server.get("/healthz").body;
    let warned = health.split_once("streams that have lost changes: ").and_then(|(_, rest)| rest.split(';').next());
    assert_eq!(warned, (count > 0).then(|| count.to_string()).as_deref(), "{health}");
}

/// `S` has lost its second message with a restored volume.
fn with_loss() -> (Archive, Origin, Vec<Value>) {
    let (archive, mut origin) = Origin::backed_up(1, 10);
    let snapshot = origin.snapshot();
    origin.fill("S", 1, 10);
    back_up(&origin.server);
    let whole = origin.contents("S");
    origin.restore_volume(&snapshot);
    (archive, origin, whole)
}

/// A server that the permissions of its archive hold for.
fn unprivileged() -> (Archive, Origin) {
    let archive = Archive::directory();
    let origin = Origin::start_unprivileged(&Origin::text(&archive, ""));
    (archive, origin)
}

#[test]
fn a_stream_that_a_new_disk_has_emptied_is_reported_by_each_leader_and_can_be_restored_after_the_retention() {
    let archive = Archive::directory();
    let mut cluster = Cluster::start_with(&[1; 3], |_, settings| settings.top += &archive.block(BRIEFLY));
    cluster.caller(0).expect("STREAM.CREATE.S", &json!({"name": "S"}));
    (1..=10).for_each(|nth| _ = cluster.caller(0).store("S", &nth.to_string()));
    archive.await_expiry("S", 10, 0);
    let holder = cluster.await_leader("S");
    cluster.wipe(holder);
    cluster.restart(holder);
    await_streams_with_losses(&cluster[holder], 1);

    let (mut caller, next) = (cluster.caller(holder), cluster.others(holder)[0]);
    caller.expect("STREAM.UPDATE.S", &json!({"name": "S", "num_replicas": 3}));
    cluster.await_current("S");
    cluster.make_leader("S", next);
    caller.store("S", "later");
    archive.await_expiry("S", 1, 1);
    await_streams_with_losses(&cluster[next], 1);
    await_streams_with_losses(&cluster[holder], 0);
    let time = archive.times_before_losses("S").remove(0);
    cluster[next].await_stderr(&format!("`leat restore --at {time}` has them until"));

    // A deletion begins the retention anew.
    for number in 0..3 {
        let settings = cluster.settings(number);
        settings.top = settings.top.replace("retention: 100ms", "retention: 1h");
        cluster.reload(number);
    }
    caller.expect("STREAM.DELETE.S", &Value::Null);
    archive.run_slow(&format!("restore --server {} --account A --stream S --at {time}", cluster[next].url()));
    let mut caller = cluster.caller(next);
    let state = caller.expect("STREAM.INFO.S", &Value::Null)["state"].take();
    assert_eq!(state["messages"], 10);
    (0..3).for_each(|number| await_streams_with_losses(&cluster[number], 0));
}

#[test]
fn each_loss_stays_until_it_is_forgotten_and_for_the_retention_after_that() {
    let (archive, mut origin, first) = with_loss();
    origin.create("OTHER", &json!({}));
    let snapshot = origin.snapshot();
    ["S", "OTHER"].into_iter().for_each(|subject| origin.fill(subject, 2, 10));
    back_up(&origin.server);
    let (second, held) = (origin.contents("S"), archive.count_points("S"));
    origin.restore_volume(&snapshot);
    origin.config.reload(&origin.server, &Origin::text(&archive, BRIEFLY));
    origin.fill("S", 4, 10);
    archive.await_expiry("S", 5, held);
    origin.config.rewrite(&Origin::text(&archive, "interval: 100ms"));
    origin.restart();
    await_streams_with_losses(&origin.server, 2);
    assert!(try_back_up(&origin.server, &[]).stdout.contains("changes of 2 streams are lost"));

    assert!(archive.forget().contains("the lost changes of 2 streams"));
    await_streams_with_losses(&origin.server, 0);
    assert!(archive.forget().contains("the lost changes of 0 streams"));
    let times = archive.times_before_losses("S");
    let restored = times.iter().map(|time| archive.restored(&format!("--stream S --at {time}")).contents("S"));
    assert_eq!(Vec::from_iter(restored), [second, first]);
    assert!(archive.run(&format!("backup list --stream S --at {}", times[1]), 0).contains("after this point"));

    origin.config.reload(&origin.server, &Origin::text(&archive, BRIEFLY));
    wait_until("each has only its last point", TIMEOUT, || archive.objects("points").len() == 2);
    assert!(!archive.run("backup verify", 0).contains("has lost"));
}

/// Its file, where there is only one.
fn point_with_loss(archive: &Archive) -> PathBuf {
    let all = archive.objects("points");
    let loss = all.iter().find(|it| it.extension().is_some_and(|it| it == "loss")).expect("a loss");
    let start = format!("{}-", loss.with_extension("").display());
    all.iter().find(|it| it.to_string_lossy().starts_with(&start)).expect("its point").clone()
}

#[test]
fn a_second_loss_of_one_point_is_not_forgotten_with_the_first() {
    let (archive, mut origin) = Origin::backed_up(1, 10);
    let snapshot = origin.snapshot();
    origin.fill("S", 1, 10);
    back_up(&origin.server);
    let (earlier, held) = (archive.objects("points"), archive.count_points("S"));
    origin.restore_volume(&snapshot);
    origin.server.kill();
    // As if the archive had taken no point since.
    let is_new_point = |path: &PathBuf| !earlier.contains(path) && path.extension().is_none();
    archive.objects("points").into_iter().filter(is_new_point).for_each(|path| fs::remove_file(path).unwrap());
    assert!(archive.forget().contains("the lost changes of 1 stream"));
    origin.restore_volume(&snapshot);
    origin.config.reload(&origin.server, &Origin::text(&archive, BRIEFLY));
    origin.fill("S", 2, 10);
    archive.await_expiry("S", 3, held);
    await_streams_with_losses(&origin.server, 1);
}

#[test]
fn a_forgotten_loss_is_named_for_as_long_as_its_point_stays() {
    let (archive, mut origin, _) = with_loss();
    let (point, time) = (point_with_loss(&archive), archive.times_before_losses("S").remove(0));
    origin.fill("S", 1, 100_000);
    back_up(&origin.server);
    archive.forget();
    let is_later = |path: &PathBuf| *path > point && path.extension().is_none();
    archive.objects("points").into_iter().filter(is_later).for_each(|path| fs::write(path, "damage").unwrap());
    origin.expire_without_new_points(&Origin::text(&archive, BRIEFLY));
    wait_until("the earlier points have expired", TIMEOUT, || archive.objects("points")[0] == point);
    origin.await_retry();
    let listed = archive.run(&format!("backup list --at {time}"), 0);
    assert!(listed.contains("it has lost changes after this point"), "{listed}");
}

#[test]
fn an_upload_that_lands_after_the_next_start_is_no_loss() {
    let (archive, mut origin) = Origin::backed_up(1, 10);
    assert_eq!(try_back_up(&origin.server, &["--full"]).code, Some(0));
    let (late, away) = (archive.objects("points").pop().unwrap(), archive.dir.path().join("away"));
    origin.server.kill();
    fs::rename(&late, &away).unwrap();
    origin.restart();
    back_up(&origin.server);
    fs::rename(away, late).unwrap();
    origin.fill("S", 1, 10);
    back_up(&origin.server);
    assert!(archive.times_before_losses("S").is_empty());
}

#[test]
fn a_loss_whose_points_somebody_else_has_deleted_ends_with_a_forget_or_a_restart() {
    let endings: [fn(&Archive, &mut Origin); 2] = [|archive, _| _ = archive.forget(), |_, origin| origin.restart()];
    for end in endings {
        let (archive, mut origin, _) = with_loss();
        await_streams_with_losses(&origin.server, 1);
        let last = point_with_loss(&archive);
        let is_held = |path: &PathBuf| *path <= last && path.extension().is_none();
        archive.objects("points").into_iter().filter(is_held).for_each(|path| fs::remove_file(path).unwrap());
        end(&archive, &mut origin);
        origin.fill("S", 1, 10);
        back_up(&origin.server);
        await_streams_with_losses(&origin.server, 0);
        origin.config.reload(&origin.server, &Origin::text(&archive, BRIEFLY));
        wait_until("only the last point is left", TIMEOUT, || archive.objects("points").len() == 1);
    }
}

#[test]
fn the_earlier_points_stay_if_somebody_deletes_the_last_one_before_a_loss() {
    let (archive, mut origin, _) = with_loss();
    fs::remove_file(point_with_loss(&archive)).unwrap();
    let held = archive.count_points("S") - 1;
    origin.config.reload(&origin.server, &Origin::text(&archive, BRIEFLY));
    origin.fill("S", 2, 10);
    archive.await_expiry("S", 3, held);
    await_streams_with_losses(&origin.server, 1);
    let time = archive.times_before_losses("S").remove(0);
    assert_eq!(archive.restored(&format!("--at {time}")).api.messages("S"), 1);
}

#[test]
fn a_point_with_lost_changes_keeps_its_objects_while_it_cannot_be_read_and_no_later_ones() {
    let (archive, mut origin, whole) = with_loss();
    let (point, held) = (point_with_loss(&archive), archive.count_points("S") - 1);
    let content = fs::read(&point).unwrap();
    fs::write(&point, "damage").unwrap();
    let earlier = archive.objects("data");
    origin.fill("S", 1, 10);
    back_up(&origin.server);
    let later = archive.objects("data").into_iter().find(|it| !earlier.contains(it)).unwrap();
    origin.api.expect("STREAM.PURGE.S", &json!({}));
    origin.config.reload(&origin.server, &Origin::text(&archive, BRIEFLY));
    archive.await_expiry("S", 0, held);
    assert!(!later.exists());
    fs::write(&point, content).unwrap();
    assert_eq!(archive.restored(&format!("--at {}", archive.times_before_losses("S")[0])).contents("S"), whole);
}

#[test]
fn a_loss_that_the_archive_refuses_at_first_is_not_hidden_by_new_messages_and_a_restart() {
    let (archive, mut origin) = unprivileged();
    origin.create("S", &json!({}));
    let snapshot = origin.snapshot();
    origin.fill("S", 2, 10);
    back_up(&origin.server);
    let (whole, points) = (origin.contents("S"), archive.objects("points")[0].parent().unwrap().to_owned());
    origin.server.kill();
    snapshot.restore(&origin.server.dir().join("store"));
    fs::set_permissions(&points, fs::Permissions::from_mode(0o500)).unwrap();
    origin.restart();
    origin.server.await_stderr("and that cannot be recorded");
    origin.fill("S", 3, 10);
    origin.api.expect("STREAM.PURGE.S", &json!({}));
    origin.restart();
    fs::set_permissions(&points, fs::Permissions::from_mode(0o700)).unwrap();
    back_up(&origin.server);
    await_streams_with_losses(&origin.server, 1);
    assert_eq!(archive.restored(&format!("--at {}", archive.times_before_losses("S")[0])).contents("S"), whole);
}

#[test]
fn no_point_expires_while_the_archive_refuses_to_record_a_loss() {
    let (archive, mut origin) = Origin::backed_up(1, 10);
    let snapshot = origin.snapshot();
    origin.fill("S", 1, 10);
    back_up(&origin.server);
    origin.server.kill();
    snapshot.restore(&origin.server.dir().join("store"));
    let (points, held) = (archive.objects("points"), archive.count_points("S"));
    let last = points.last().unwrap();
    let time = last.file_name().and_then(|name| name.to_str()?.split('-').next()).unwrap();
    // No file can take the place of a folder.
    let obstacle = last.with_file_name(format!("{time}.loss"));
    fs::create_dir(&obstacle).unwrap();
    origin.config.rewrite(&Origin::text(&archive, BRIEFLY));
    origin.restart();
    (0..3).for_each(|_| origin.await_retry());
    fs::remove_dir(obstacle).unwrap();
    archive.await_expiry("S", 1, held);
}

#[test]
fn a_loss_is_not_hidden_by_the_points_in_a_copy_of_the_archive_which_are_no_loss_themselves() {
    let ((archive, mut origin), other) = (Origin::backed_up(0, 0), Archive::directory());
    origin.create("OTHER", &json!({}));
    back_up(&origin.server);
    Snapshot::of(archive.dir.path()).restore(other.dir.path());
    let snapshot = origin.snapshot();
    origin.fill("S", 2, 10);
    back_up(&origin.server);
    let whole = origin.contents("S");
    origin.config.rewrite(&Origin::text(&other, ""));
    origin.restore_volume(&snapshot);
    for stream in ["S", "OTHER"] {
        origin.fill(stream, 3, 10);
        origin.api.expect(&format!("STREAM.PURGE.{stream}"), &json!({}));
        origin.api.create_consumer(stream, "c", &json!({}));
    }
    back_up(&origin.server);
    origin.config.reload(&origin.server, &Origin::text(&archive, ""));
    back_up(&origin.server);
    await_streams_with_losses(&origin.server, 1);
    let time = archive.times_before_losses("S").remove(0);
    assert_eq!(archive.restored(&format!("--stream S --at {time}")).contents("S"), whole);
}

#[test]
fn a_loss_is_not_hidden_while_the_archive_has_gone_back_with_the_volume() {
    for is_last_point_damaged in [false, true] {
        let (archive, mut origin) = Origin::backed_up(1, 10);
        let (volume, older) = (origin.snapshot(), Snapshot::of(archive.dir.path()));
        origin.api.create_consumer("S", "c", &json!({}));
        back_up(&origin.server);
        let time = archive.entry("S")["time"].take();
        if is_last_point_damaged {
            origin.fill("S", 1, 10);
            back_up(&origin.server);
            fs::write(archive.objects("points").pop().unwrap(), "damage").unwrap();
        }
        origin.server.kill();
        let newer = Snapshot::of(archive.dir.path());
        older.restore(archive.dir.path());
        origin.restore_volume(&volume);
        origin.fill("S", 1, 10);
        back_up(&origin.server);
        origin.api.expect("STREAM.PURGE.S", &json!({}));
        origin.server.kill();
        newer.restore(archive.dir.path());
        origin.restart();
        back_up(&origin.server);
        await_streams_with_losses(&origin.server, 1);
        let mut restored = archive.restored(&format!("--at {}", time.as_str().unwrap()));
        assert_eq!(restored.api.stream_state("S")["consumer_count"], 1);
    }
}

#[test]
fn many_starts_that_get_no_point_into_the_archive_are_no_loss_even_behind_a_damaged_one() {
    let (archive, mut origin) = unprivileged();
    origin.create("S", &json!({}));
    origin.fill("S", 1, 10);
    back_up(&origin.server);
    let last = archive.objects("points").pop().unwrap();
    fs::write(&last, "damage").unwrap();
    let points = last.parent().unwrap().to_owned();
    fs::set_permissions(&points, fs::Permissions::from_mode(0o500)).unwrap();
    origin.api.expect("STREAM.PURGE.S", &json!({}));
    for _ in 0..20 {
        origin.restart();
        wait_until("a point is refused", TIMEOUT, || origin.failures() > 0);
    }
    fs::set_permissions(&points, fs::Permissions::from_mode(0o700)).unwrap();
    origin.restart();
    back_up(&origin.server);
    await_streams_with_losses(&origin.server, 0);
}

#[test]
fn damage_to_the_last_point_or_its_object_hides_no_loss_and_the_point_before_stays_too() {
    for folder in ["points", "data"] {
        let (archive, mut origin) = Origin::backed_up(1, 10);
        let snapshot = origin.snapshot();
        origin.fill("S", 1, 10);
        back_up(&origin.server);
        let (whole, time) = (origin.contents("S"), archive.entry("S")["time"].take());
        origin.fill("S", 1, 10);
        back_up(&origin.server);
        let held = archive.count_points("S");
        fs::write(archive.objects(folder).pop().unwrap(), "damage").unwrap();
        origin.restore_volume(&snapshot);
        origin.config.reload(&origin.server, &Origin::text(&archive, BRIEFLY));
        origin.fill("S", 3, 10);
        archive.await_expiry("S", 4, held);
        await_streams_with_losses(&origin.server, 1);
        assert_eq!(archive.restored(&format!("--at {}", time.as_str().unwrap())).contents("S"), whole);
    }
}

#[test]
fn a_volume_from_before_the_last_point_that_has_all_of_it_has_lost_nothing() {
    let archive = Archive::directory();
    let mut origin = Origin::start(&archive, "");
    origin.create("S", &json!({"max_msgs": 2}));
    origin.api.create_consumer("S", "c", &json!({}));
    origin.fill("S", 4, 10);
    back_up(&origin.server);
    origin.fill("S", 1, 10);
    origin.server.signal(libc::SIGSTOP);
    let snapshot = Snapshot::of(&origin.server.dir().join("store"));
    origin.server.signal(libc::SIGCONT);
    back_up(&origin.server);
    origin.restore_volume(&snapshot);
    origin.api.expect("STREAM.PURGE.S", &json!({}));
    origin.restart();
    back_up(&origin.server);
    await_streams_with_losses(&origin.server, 0);
    assert!(!archive.run("backup list", 0).contains("has lost"));
}

#[test]
fn a_consumer_that_a_damaged_record_has_taken_is_a_loss_of_its_stream_alone() {
    let (archive, mut origin) = Origin::backed_up(1, 10);
    origin.api.create_consumer("S", "c", &json!({"description": DOOMED}));
    origin.create("OTHER", &json!({}));
    origin.fill("OTHER", 5, 10);
    back_up(&origin.server);
    origin.api.expect("STREAM.PURGE.OTHER", &json!({}));
    origin.damage(libc::SIGKILL);
    assert_eq!(origin.api.stream_state("S")["consumer_count"], 0);
    back_up(&origin.server);
    await_streams_with_losses(&origin.server, 1);
    let mut restored = archive.restored(&format!("--stream S --at {}", archive.times_before_losses("S")[0]));
    assert_eq!(restored.api.stream_state("S")["consumer_count"], 1);
}

#[test]
fn a_damaged_job_is_a_loss_although_the_server_that_has_dropped_it_is_killed_before_the_next_point() {
    // After a kill the start meets it, and after a stop the consumer.
    for signal in [libc::SIGKILL, libc::SIGTERM] {
        let archive = Archive::directory();
        let mut origin = Origin::start(&archive, "");
        origin.create("S", &json!({"retention": "workqueue"}));
        origin.api.create_consumer("S", "c", &json!({"ack_policy": "explicit"}));
        origin.store_doomed();
        let whole = origin.contents("S");
        origin.fill("S", 1, 10);
        origin.config.rewrite(&format!("jetstream {{ store_dir: store }}\n{SYSTEM}"));
        origin.damage(signal);
        assert_eq!(fetch(&mut origin.api, "S", "c", true), 2);
        wait_until("it is dropped", TIMEOUT, || origin.api.messages("S") == 0);
        origin.fill("S", 2, 10);
        origin.config.rewrite(&Origin::text(&archive, ""));
        origin.restart();
        back_up(&origin.server);
        await_streams_with_losses(&origin.server, 1);
        let time = archive.times_before_losses("S").remove(0);
        assert_eq!(archive.restored(&format!("--stream S --at {time}")).contents("S"), whole);
    }
}

#[test]
fn a_stream_without_messages_loses_its_consumer_with_a_disk_and_nothing_by_getting_replicas_and_leaders() {
    let archive = Archive::directory();
    let mut cluster = Cluster::start_with(&[1; 3], |_, settings| settings.top += &archive.block(""));
    let add_consumer = |cluster: &Cluster, stream: &str, name: &str| {
        let request = json!({"stream_name": stream, "config": {"durable_name": name, "ack_policy": "explicit"}});
        cluster.caller(0).expect(&format!("CONSUMER.CREATE.{stream}.{name}"), &request);
    };
    for name in ["S", "GROWN"] {
        cluster.caller(0).expect(&format!("STREAM.CREATE.{name}"), &json!({"name": name}));
        add_consumer(&cluster, name, "first");
    }
    back_up(&cluster[0]);
    add_consumer(&cluster, "GROWN", "second");
    cluster.caller(0).expect("STREAM.UPDATE.GROWN", &json!({"name": "GROWN", "num_replicas": 3}));
    let leader = cluster.await_current("GROWN");
    cluster.make_leader("GROWN", cluster.others(leader)[0]);

    let holder = cluster.await_leader("S");
    cluster.wipe(holder);
    cluster.restart(holder);
    cluster.await_leader("S");
    cluster.await_current("GROWN");
    back_up(&cluster[holder]);
    assert_eq!(["S", "GROWN"].map(|name| archive.times_before_losses(name).len()), [1, 0]);
}

#[test]
fn lost_changes_expire_with_their_deleted_stream() {
    let (archive, mut origin, _) = with_loss();
    await_streams_with_losses(&origin.server, 1);
    origin.api.expect("STREAM.DELETE.S", &Value::Null);
    origin.config.reload(&origin.server, &Origin::text(&archive, BRIEFLY));
    await_streams_with_losses(&origin.server, 0);
    wait_until("nothing is left", TIMEOUT, || files_below(archive.dir.path()).is_empty());
}

#[test]
fn what_a_stream_in_memory_loses_at_a_restart_expires() {
    let archive = Archive::directory();
    let mut cluster = Cluster::start_with(&[1; 3], |_, settings| settings.top += &archive.block(BRIEFLY));
    cluster.caller(0).expect("STREAM.CREATE.M", &json!({"name": "M", "storage": "memory"}));
    cluster.caller(0).store("M", "first");
    archive.await_expiry("M", 1, 0);
    let holder = cluster.await_leader("M");
    cluster.restart(holder);
    cluster[holder].await_stderr("has them until they expire");
    archive.await_expiry("M", 0, 0);
    await_streams_with_losses(&cluster[holder], 0);
}
