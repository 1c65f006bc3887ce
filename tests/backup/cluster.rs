//! Three servers that write to one archive.

use std::fs;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::thread;

use serde_json::{Value, json};

use super::{Archive, back_up, try_back_up};
use crate::cluster::network::{Flow, Network};
use crate::support::cluster::{Caller, Cluster, ELECTION, copy_contents};
use crate::support::{run_within, wait_until};

/// Checks that the text of each message is its number, and returns how many there are.
fn count_numbers(caller: &mut Caller, stream: &str) -> u64 {
    let state = caller.expect(&format!("STREAM.INFO.{stream}"), &Value::Null)["state"].take();
    assert_eq!(state["messages"], state["last_seq"]);
    let last = state["last_seq"].as_u64().expect("a number");
    for seq in 1..=last {
        let got = caller.expect(&format!("STREAM.MSG.GET.{stream}"), &json!({"seq": seq}));
        assert_eq!(got["message"]["data"], data_encoding::BASE64.encode(seq.to_string().as_bytes()));
    }
    last
}

#[test]
fn all_up_to_the_last_interval_outlasts_the_loss_of_all_servers_under_load() {
    let archive = Archive::directory();
    let mut cluster = Cluster::start_with(&[1, 2, 1], |_, settings| settings.top += &archive.block("interval: 100ms"));
    let mut caller = cluster.caller(0);
    caller.expect("STREAM.CREATE.R", &json!({"name": "R", "num_replicas": 3}));
    caller.expect(
        "CONSUMER.CREATE.R.C",
        &json!({"stream_name": "R", "config": {"durable_name": "C", "num_replicas": 3}}),
    );
    caller.expect("STREAM.CREATE.P", &json!({"name": "P"}));
    (1..=10).for_each(|nth| _ = caller.store("P", &nth.to_string()));

    let (acknowledged, is_over) = (AtomicU64::new(0), AtomicBool::new(false));
    let covered = thread::scope(|scope| {
        scope.spawn(|| {
            while !is_over.load(Relaxed) {
                let seq = acknowledged.load(Relaxed) + 1;
                assert_eq!(caller.store("R", &seq.to_string()), seq);
                acknowledged.store(seq, Relaxed);
            }
            // Some are under way when the servers end.
            let last = acknowledged.load(Relaxed);
            (last + 1..last + 500).for_each(|seq| _ = caller.send("R", &[], &seq.to_string()));
        });
        let rounds = [1, 2, 0].map(|leader| {
            cluster.make_leader("R", leader);
            let wanted = acknowledged.load(Relaxed) + 20;
            let has_it = |stream: &Value| stream["stream"] == "R" && stream["messages"].as_u64() >= Some(wanted);
            wait_until("the interval brings them", ELECTION, || archive.list().iter().any(has_it));
            wanted
        });
        is_over.store(true, Relaxed);
        rounds[2]
    });
    (0..3).for_each(|number| cluster.kill(number));
    drop(cluster);

    let again = Cluster::start(&[2, 1, 1]);
    archive.run(&format!("restore --server {}", again.urls()), 0);
    again.await_current("R");
    let mut caller = again.caller(1);
    assert!(count_numbers(&mut caller, "R") >= covered);
    assert_eq!(count_numbers(&mut caller, "P"), 10);
    caller.expect("CONSUMER.INFO.R.C", &Value::Null);

    let single = super::Origin::start_with("jetstream { store_dir: store }");
    let refused = archive.run(&format!("restore --server {} --account A --stream R", single.server.url()), 1);
    assert!(refused.contains("add --replicas 1"), "{refused}");
    archive.run(&format!("restore --server {} --account A --replicas 1", single.server.url()), 0);
    let mut caller = Caller::new(single.server.requester());
    assert!(count_numbers(&mut caller, "R") >= covered);
    caller.expect("CONSUMER.INFO.R.C", &Value::Null);
}

#[test]
fn a_stream_counts_as_deleted_when_it_is_and_not_while_its_server_is_away() {
    let archive = Archive::directory();
    let mut cluster = Cluster::start_with(&[1; 3], |_, settings| settings.top += &archive.block("interval: 100ms"));
    let mut caller = cluster.caller(0);
    caller.expect("STREAM.CREATE.AWAY", &json!({"name": "AWAY"}));
    caller.expect("STREAM.CREATE.GONE", &json!({"name": "GONE", "num_replicas": 3}));
    cluster.await_current("GONE");
    back_up(&cluster[0]);
    cluster.kill(cluster.await_leader("AWAY"));
    cluster.caller(cluster.await_meta_leader()).request("STREAM.DELETE.GONE", &Value::Null);
    let deleted = || Vec::from_iter(archive.list().iter().map(|stream| stream["deleted"] == true));
    wait_until("one is marked", ELECTION, || deleted().contains(&true));
    assert_eq!(deleted(), [false, true]);
}

#[test]
fn a_stream_that_is_deleted_while_no_backup_runs_counts_as_deleted_under_the_next_meta_leader() {
    let archive = Archive::directory();
    let mut cluster = Cluster::start_with(&[1; 3], |_, settings| settings.top += &archive.block(""));
    for (name, storage) in [("FILE", "file"), ("MEMORY", "memory")] {
        cluster.caller(0).expect(&format!("STREAM.CREATE.{name}"), &json!({"name": name, "storage": storage}));
    }
    back_up(&cluster[0]);
    let (leader, with_backup) = (cluster.await_meta_leader(), cluster.settings(0).top.clone());
    cluster.settings(leader).top = with_backup.replace(&archive.block(""), "");
    cluster.reload(leader);
    for name in ["FILE", "MEMORY"] {
        cluster.caller(0).expect(&format!("STREAM.DELETE.{name}"), &Value::Null);
    }
    cluster.kill(leader);
    let next = cluster.await_meta_leader();
    wait_until("both are marked", ELECTION, || {
        try_back_up(&cluster[next], &[]);
        Vec::from_iter(archive.list().iter().map(|stream| stream["deleted"] == true)) == [true, true]
    });
}

#[test]
fn a_restore_begins_again_when_another_server_has_ended_with_its_data() {
    let archive = Archive::directory();
    let mut cluster = Cluster::start_with(&[1; 3], |number, settings| {
        settings.top += &format!("\nserver_tags: [t{number}]{}", archive.block(""));
    });
    let mut caller = cluster.caller(0);
    caller.expect("STREAM.CREATE.S", &json!({"name": "S", "placement": {"tags": ["t1"]}}));
    (0..10).for_each(|nth| _ = caller.store("S", &nth.to_string().repeat(50_000)));
    back_up(&cluster[0]);
    caller.expect("STREAM.DELETE.S", &Value::Null);

    let (network, mut watcher) = (Network::new(), cluster[0].client());
    let line = format!("restore --stream S --server 127.0.0.1:{}", network.proxy(0, cluster[0].addr().port()));
    watcher.subscribe("$JS.SNAPSHOT.RESTORE.>", "1");
    network.set([Flow::Late, Flow::Free]);
    let said = thread::scope(|scope| {
        let restore = scope.spawn(|| archive.run_slow(&line));
        watcher.next_msg();
        cluster.pause(1);
        // A probe has one byte.
        while watcher.next_msg().payload.len() > 1 {}
        drop(watcher);
        cluster.kill(1);
        cluster.restart(1);
        network.set([Flow::Free; 2]);
        restore.join().unwrap()
    });
    assert!(said.contains("it is sent again") && !said.contains("no answer"), "{said}");
    assert_eq!(caller.expect("STREAM.INFO.S", &Value::Null)["state"]["messages"], 10);
}

#[test]
fn a_leader_that_no_majority_answers_writes_no_point() {
    let archive = Archive::directory();
    let mut cluster = Cluster::start_with(&[1; 3], |_, settings| settings.top += &archive.block(""));
    cluster.caller(0).expect("STREAM.CREATE.S", &json!({"name": "S", "num_replicas": 3}));
    cluster.make_leader("S", 0);
    back_up(&cluster[0]);
    cluster.caller(0).store("S", "1");
    (1..3).for_each(|server| cluster.pause(server));
    // It fails, or finds that the server leads nothing any more.
    run_within(ELECTION, &["backup", "now", "--server", &format!("SYS:x@{}", cluster[0].addr())], &[]);
    cluster[0].await_stderr("'A > S' has NO quorum");
    let failed = run_within(ELECTION, &["backup", "now", "--server", &format!("SYS:x@{}", cluster[0].addr())], &[]);
    assert!(failed.code == Some(1) && failed.stderr.contains("'A > S' has no leader"), "{}", failed.stderr);
    assert_eq!(archive.list()[0]["messages"], 0);
    (1..3).for_each(|server| cluster.resume(server));
    wait_until("a leader writes it", ELECTION, || {
        try_back_up(&cluster[0], &[]).code == Some(0) && archive.list()[0]["messages"] == 1
    });
}

#[test]
fn streams_that_were_not_served_yet_at_the_start_need_not_wait_for_the_interval() {
    let archive = Archive::directory();
    let mut cluster = Cluster::start_with(&[1; 3], |_, settings| settings.top += &archive.block(""));
    for (name, replicas) in [("ONE", 1), ("THREE", 3)] {
        cluster.caller(0).expect(&format!("STREAM.CREATE.{name}"), &json!({"name": name, "num_replicas": replicas}));
        cluster.caller(0).store(name, "1");
    }
    (0..3).for_each(|server| cluster.kill(server));
    (0..3).for_each(|server| cluster.restart(server));
    wait_until("both are written", ELECTION, || archive.list().iter().filter(|it| it["messages"] == 1).count() == 2);
}

#[test]
fn a_backup_on_request_waits_for_the_mark_of_a_deletion_and_for_a_stream_that_is_not_served_yet() {
    let archive = Archive::directory();
    let mut cluster = Cluster::start_with(&[1; 3], |_, settings| settings.top += &archive.block(""));
    let mut caller = cluster.caller(0);
    ["GONE", "S"]
        .into_iter()
        .for_each(|name| _ = caller.expect(&format!("STREAM.CREATE.{name}"), &json!({"name": name})));
    back_up(&cluster[0]);
    caller.expect("STREAM.DELETE.GONE", &Value::Null);
    back_up(&cluster[0]);
    assert_eq!(archive.list()[0]["deleted"], true);

    let holder = cluster.await_leader("S");
    caller.store("S", "1");
    (0..3).for_each(|server| cluster.kill(server));
    cluster.restart(holder);
    let now = run_within(ELECTION, &["backup", "now", "--server", &format!("SYS:x@{}", cluster[holder].addr())], &[]);
    assert!(now.stdout.contains("complete"), "{}", now.stderr);
    assert_eq!(archive.list()[1]["messages"], 1);
}

/// For [`placed_on`].
fn start_tagged(archive: &Archive) -> Cluster {
    Cluster::start_with(&[1; 3], |number, settings| {
        settings.top += &format!("\nserver_tags: [t{number}]{}", archive.block("interval: 100ms"));
    })
}

fn placed_on(name: &str, server: usize) -> Value {
    json!({"name": name, "placement": {"tags": [format!("t{server}")]}})
}

#[test]
fn a_server_that_is_cut_off_goes_on_with_its_streams_but_brings_no_deleted_one_back() {
    let archive = Archive::directory();
    let mut cluster = start_tagged(&archive);
    let create = |cluster: &Cluster, name: &str, server: usize| {
        cluster.caller(server).expect(&format!("STREAM.CREATE.{name}"), &placed_on(name, server));
        cluster.caller(server).store(name, "1");
    };
    let counts = || Vec::from_iter(archive.list().iter().map(|it| json!([it["stream"], it["messages"]])));
    ["KEPT", "S"].into_iter().for_each(|name| create(&cluster, name, 0));
    back_up(&cluster[0]);
    cluster.kill(0);
    cluster.await_meta_leader();
    cluster.caller(1).expect("STREAM.DELETE.S", &Value::Null);
    create(&cluster, "S", 1);
    (2..=3).for_each(|seq| _ = cluster.caller(1).store("S", &seq.to_string()));
    let without_one = try_back_up(&cluster[1], &[]);
    assert!(
        without_one.code == Some(1) && without_one.stderr.contains("n0: it has not answered"),
        "{}",
        without_one.stderr
    );
    assert_eq!(without_one.stdout.matches("complete").count(), 2);

    (1..3).for_each(|server| cluster.kill(server));
    cluster.restart(0);
    ["KEPT", "S"].into_iter().for_each(|name| assert_eq!(cluster.caller(0).store(name, "2"), 2));
    wait_until("it gives up", ELECTION, || cluster[0].stderr().contains("'A > S': no meta leader confirms"));
    wait_until("the other one is written", ELECTION, || counts().contains(&json!(["KEPT", 2])));
    assert!(counts().contains(&json!(["S", 3])) && !counts().contains(&json!(["S", 2])), "{:?}", counts());
}

#[test]
fn an_old_volume_that_starts_alone_builds_on_no_point_of_the_server_that_has_its_stream_now() {
    let archive = Archive::directory();
    let mut cluster = start_tagged(&archive);
    cluster.caller(0).expect("STREAM.CREATE.S", &placed_on("S", 0));
    cluster.caller(0).store("S", "1");
    back_up(&cluster[0]);
    let snapshot = cluster.snapshot(0);
    cluster.restart(0);
    cluster.await_healthy();
    cluster.caller(1).expect("STREAM.UPDATE.S", &placed_on("S", 1));
    wait_until("it has moved", ELECTION, || cluster[0].get_json("/jsz")["streams"] == 0);
    wait_until("it has a point there", ELECTION, || try_back_up(&cluster[1], &[]).code == Some(0));

    (1..3).for_each(|server| cluster.kill(server));
    cluster.restore(0, &snapshot);
    cluster.restart(0);
    assert_eq!(cluster.caller(0).store("S", "stale"), 2);
    wait_until("it gives up", ELECTION, || cluster[0].stderr().contains("'A > S': no meta leader confirms"));
    assert_eq!(archive.list()[0]["messages"], 1);
}

#[test]
fn a_stream_that_restored_volumes_bring_back_is_not_deleted_while_its_server_is_down() {
    let archive = Archive::directory();
    let mut cluster = start_tagged(&archive);
    cluster.caller(0).expect("STREAM.CREATE.S", &placed_on("S", 0));
    back_up(&cluster[0]);
    let snapshots = [0, 1, 2].map(|server| cluster.snapshot(server));
    (0..3).for_each(|server| cluster.restart(server));
    cluster.await_leader("S");
    cluster.caller(0).expect("STREAM.DELETE.S", &Value::Null);
    wait_until("it is marked", ELECTION, || archive.list()[0]["deleted"] == true);
    let deleted_at = jiff::Timestamp::now();
    (0..3).for_each(|server| cluster.restore(server, &snapshots[server]));
    (1..3).for_each(|server| cluster.restart(server));
    wait_until("it is back", ELECTION, || archive.list()[0]["deleted"] == false);
    assert!(archive.run(&format!("backup list --at {deleted_at}"), 0).contains("(deleted)"));
}

/// The server that is cut off writes to a copy of the archive, whose objects land in the original at the end.
#[test]
fn late_points_of_a_server_that_is_cut_off_undo_neither_a_move_nor_a_deletion() {
    let [archive, copy] = [(); 2].map(|()| Archive::directory());
    let mut cluster = start_tagged(&archive);
    let streams = |archive: &Archive| {
        Vec::from_iter(archive.list().iter().map(|it| json!([it["stream"], it["messages"], it["deleted"]])))
    };
    for name in ["DELETED", "MOVED"] {
        cluster.caller(0).expect(&format!("STREAM.CREATE.{name}"), &placed_on(name, 0));
        cluster.caller(0).store(name, "1");
    }
    back_up(&cluster[0]);
    let snapshot = cluster.snapshot(0);
    copy_contents(archive.dir.path(), copy.dir.path());
    cluster.restart(0);
    cluster.await_healthy();
    cluster.caller(1).expect("STREAM.DELETE.DELETED", &Value::Null);
    cluster.caller(1).expect("STREAM.UPDATE.MOVED", &placed_on("MOVED", 1));
    wait_until("it has moved", ELECTION, || cluster[0].get_json("/jsz")["streams"] == 0);
    (2..=3).for_each(|seq| _ = cluster.caller(1).store("MOVED", &seq.to_string()));
    let expected = [json!(["DELETED", 1, true]), json!(["MOVED", 3, false])];
    wait_until("the archive has both changes", ELECTION, || streams(&archive) == expected);

    (1..3).for_each(|server| cluster.kill(server));
    cluster.restore(0, &snapshot);
    cluster.settings(0).top = cluster.settings(0).top.replace(&archive.url, &copy.url);
    cluster.restart(0);
    ["DELETED", "MOVED"].into_iter().for_each(|name| assert_eq!(cluster.caller(0).store(name, "stale"), 2));
    wait_until("it has written them", ELECTION, || streams(&copy).iter().all(|stream| stream[1] == 2));
    cluster.kill(0);
    copy_contents(copy.dir.path(), archive.dir.path());
    assert_eq!(streams(&archive), expected);
    archive.run("backup verify", 0);
}

#[test]
fn a_leader_that_is_elected_without_a_meta_leader_goes_on_behind_a_late_point_of_the_former_one() {
    let archive = Archive::directory();
    let mut cluster = Cluster::start_with(&[1; 5], |number, settings| {
        let tag = if number < 3 { "near" } else { "far" };
        settings.top += &format!("\nserver_tags: [{tag}]{}", archive.block("interval: 100ms"));
    });
    let config = json!({"name": "S", "num_replicas": 3, "placement": {"tags": ["near"]}});
    cluster.caller(0).expect("STREAM.CREATE.S", &config);
    cluster.make_leader("S", 0);
    let await_count = |count: u64| {
        wait_until("it is listed", ELECTION, || archive.list().first().is_some_and(|it| it["messages"] == count));
    };
    for seq in 1..=2 {
        cluster.caller(0).store("S", &seq.to_string());
        await_count(seq);
    }
    cluster.await_current("S");
    (1..3).for_each(|server| cluster.pause(server));
    [0, 3, 4].into_iter().for_each(|server| cluster.kill(server));
    let late = archive.objects("points").pop().expect("it is listed");
    let content = fs::read(&late).unwrap();
    fs::remove_file(&late).unwrap();
    (1..3).for_each(|server| cluster.resume(server));
    assert_eq!(cluster.caller(1).store("S", "3"), 3);
    await_count(3);

    fs::write(late, content).unwrap();
    await_count(3);
    let unconfirmed = archive.objects("points");
    (3..5).for_each(|server| cluster.restart(server));
    wait_until("a confirmed point follows", ELECTION, || archive.objects("points").len() > unconfirmed.len());
    await_count(3);
    archive.run("backup verify", 0);
}

#[test]
fn a_new_leader_does_not_wait_for_the_interval_with_what_the_former_one_has_left() {
    let archive = Archive::directory();
    let cluster = Cluster::start_with(&[1, 2, 1], |number, settings| {
        settings.top += &if number == 1 { archive.block("") } else { String::new() };
    });
    cluster.caller(0).expect("STREAM.CREATE.S", &json!({"name": "S", "num_replicas": 3}));
    cluster.make_leader("S", 0);
    cluster.caller(0).store("S", "1");
    assert!(try_back_up(&cluster[1], &[]).stdout.contains("n1: complete") && archive.list().is_empty());
    cluster.make_leader("S", 1);
    wait_until("it is written", ELECTION, || archive.list().first().is_some_and(|it| it["messages"] == 1));
    // Without a change too: the former leader may be uploading one that was undone since.
    [0, 1].into_iter().for_each(|server| cluster.make_leader("S", server));
    wait_until("the next term has a point", ELECTION, || archive.list()[0]["points"].as_u64() > Some(1));
}

/// Until `M` has come to the third message of its origin, and has so many.
fn await_mirror(caller: &mut Caller, count: u64) {
    wait_until("they are copied", ELECTION, || {
        let state = caller.request("STREAM.INFO.M", &Value::Null)["state"].take();
        state["last_seq"] == 3 && state["messages"] == count
    });
}

/// The mirror `M` loses its messages by `lose`, and copies what is left. It gets no point before `go_on` has run with its server.
fn mirror_is_named(storage: &str, lose: fn(&mut Cluster, usize), go_on: fn(&mut Cluster, usize)) {
    let archive = Archive::directory();
    let mut cluster = Cluster::start_with(&[1; 3], |_, settings| settings.top += &archive.block(""));
    let mut caller = cluster.caller(0);
    caller.expect("STREAM.CREATE.O", &json!({"name": "O", "num_replicas": 3}));
    caller.expect("STREAM.CREATE.M", &json!({"name": "M", "mirror": {"name": "O"}, "storage": storage}));
    (0..3).for_each(|nth| _ = caller.store("O", &nth.to_string()));
    await_mirror(&mut caller, 3);
    caller.expect("STREAM.PURGE.O", &json!({"keep": 1}));
    back_up(&cluster[0]);

    let holder = cluster.await_leader("M");
    let with_backup = cluster.settings(holder).top.clone();
    cluster.settings(holder).top = with_backup.replace(&archive.block(""), "");
    for change in [lose, go_on] {
        change(&mut cluster, holder);
        await_mirror(&mut cluster.caller(holder), 1);
    }
    cluster.settings(holder).top = with_backup;
    cluster.reload(holder);
    cluster.await_leader("M");
    back_up(&cluster[holder]);
    assert!(archive.run("backup list --stream M", 0).contains("it has lost changes"));
}

#[test]
fn a_mirror_that_cannot_copy_again_all_that_it_has_lost_is_named_also_after_a_restart() {
    let replace_disk = |cluster: &mut Cluster, holder| {
        cluster.wipe(holder);
        cluster.restart(holder);
    };
    mirror_is_named("file", replace_disk, Cluster::restart);
}

#[test]
fn a_mirror_that_has_copied_all_again_is_not_named_when_it_removes_a_message() {
    let archive = Archive::directory();
    let mut cluster = Cluster::start_with(&[1; 3], |_, settings| settings.top += &archive.block(""));
    let mut caller = cluster.caller(0);
    caller.expect("STREAM.CREATE.O", &json!({"name": "O", "num_replicas": 3, "max_msgs": 2}));
    (0..3).for_each(|nth| _ = caller.store("O", &nth.to_string()));
    caller.expect("STREAM.CREATE.M", &json!({"name": "M", "mirror": {"name": "O"}, "storage": "memory"}));
    let holder = cluster.await_leader("M");
    await_mirror(&mut caller, 2);
    back_up(&cluster[holder]);
    let with_backup = cluster.settings(holder).top.clone();
    cluster.settings(holder).top = with_backup.replace(&archive.block(""), "");
    cluster.restart(holder);
    let mut caller = cluster.caller(holder);
    await_mirror(&mut caller, 2);
    cluster.settings(holder).top = with_backup;
    cluster.reload(holder);
    back_up(&cluster[holder]);
    caller.expect("STREAM.PURGE.M", &json!({"keep": 1}));
    back_up(&cluster[holder]);
    assert!(!archive.run("backup list --stream M", 0).contains("has lost"));
}

#[test]
fn a_mirror_in_memory_that_has_lost_messages_is_named_also_by_another_leader() {
    mirror_is_named("memory", Cluster::restart, |cluster, holder| {
        let config = json!({"name": "M", "mirror": {"name": "O"}, "storage": "memory", "num_replicas": 3});
        cluster.caller(holder).expect("STREAM.UPDATE.M", &config);
        cluster.await_current("M");
        cluster.make_leader("M", cluster.others(holder)[0]);
    });
}
