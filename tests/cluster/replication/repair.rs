//! Damaged files of replicas are repaired from other replicas, and clients see no gap.

use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use serde_json::{Value, json};

use super::relocation::{await_servers, update};
use super::{assert_each_replica_has, consume, create, create_consumer};
use crate::support::cluster::{Cluster, ELECTION};
use crate::support::{skip_on_peer, wait_until};

fn text(seq: u64) -> String {
    format!("<message-{seq}>")
}

/// A cluster whose stream `S` has so many messages, each in a batch of its own.
fn start(count: u64) -> Cluster {
    let cluster = Cluster::start(&[1, 2, 1]);
    let mut caller = cluster.caller(0);
    create(&mut caller, "S", &json!({}));
    for seq in 1..=count {
        assert_eq!(caller.store("S", &text(seq)), seq);
        cluster.await_current("S");
    }
    cluster
}

fn segments(folder: &Path) -> Vec<PathBuf> {
    let paths = std::fs::read_dir(folder).expect("a folder").map(|entry| entry.expect("an entry").path());
    let all = paths.flat_map(|path| if path.is_dir() { segments(&path) } else { vec![path] });
    all.filter(|path| path.extension().is_some_and(|extension| extension == "segment")).collect()
}

/// Flips a bit in each copy of a message that a server has.
fn flip(cluster: &Cluster, server: usize, seq: u64) {
    let mut count = 0;
    for path in segments(&cluster[server].dir().join("store")) {
        let file = std::fs::OpenOptions::new().write(true).open(&path).expect("a segment");
        for at in memchr::memmem::find_iter(&std::fs::read(&path).expect("a segment"), &text(seq)) {
            file.write_all_at(&[b'<' ^ 1], at as u64).expect("a write");
            count += 1;
        }
        file.sync_all().expect("a flush");
    }
    assert!(count > 0, "n{server} does not have message {seq}");
}

fn figure(cluster: &Cluster, server: usize, name: &str) -> Value {
    cluster[server].get_json("/varz")["leat"]["store"][name].clone()
}

/// Stops all servers, flips a bit in a message of each, and starts them again.
fn restart_damaged(cluster: &mut Cluster, signal: i32, seqs: [u64; 3]) {
    (0..3).for_each(|server| cluster.stop(server, signal));
    (0..3).for_each(|server| flip(cluster, server, seqs[server]));
    (0..3).for_each(|server| cluster.restart(server));
}

#[test]
fn all_replicas_are_repaired_without_a_reader() {
    skip_on_peer("it does not repair");
    let mut cluster = start(4);
    restart_damaged(&mut cluster, libc::SIGINT, [1, 2, 3]);
    for server in 0..3 {
        cluster[server].await_stderr("are repaired from other replicas");
        let figures = ["damaged_messages", "repaired_messages", "lost_messages"].map(|it| figure(&cluster, server, it));
        assert_eq!(figures, [0, 1, 0], "n{server}");
    }
    create_consumer(&mut cluster.caller(0), "S", "c");
    assert_eq!(consume(&mut cluster.caller(0), "S", "c"), text(1));
    (0..3).for_each(|server| cluster.kill(server));
    (0..3).for_each(|server| cluster.restart(server));
    assert_each_replica_has(&cluster, "S", &Vec::from_iter((1..=4).map(text)));
    assert_eq!([0, 1, 2].map(|server| figure(&cluster, server, "repaired_messages")), [0; 3]);
}

#[test]
fn all_replicas_are_repaired_after_a_crash() {
    skip_on_peer("it does not repair");
    let mut cluster = start(5);
    restart_damaged(&mut cluster, libc::SIGKILL, [3, 1, 2]);
    assert_each_replica_has(&cluster, "S", &Vec::from_iter((1..=5).map(text)));
}

#[test]
fn a_consumer_waits_for_a_damaged_message_and_misses_only_what_all_lack() {
    skip_on_peer("it does not repair");
    let mut cluster = start(5);
    create_consumer(&mut cluster.caller(0), "S", "c");
    (0..3).for_each(|server| cluster.stop(server, libc::SIGINT));
    (0..3).for_each(|server| flip(&cluster, server, 4));
    (0..2).for_each(|server| flip(&cluster, server, 2));
    // They lead without the only one that has the second message.
    (0..2).for_each(|server| cluster.restart(server));
    let leader = cluster.await_leader("S");
    let mut caller = cluster.caller(leader);
    wait_until("the damage is found", ELECTION, || figure(&cluster, leader, "damaged_messages") == 2);
    wait_until("the wait is logged", ELECTION, || cluster[leader].stderr().contains("message 2 of stream"));
    assert_eq!(consume(&mut caller, "S", "c"), text(1));
    caller.send("$JS.API.CONSUMER.MSG.NEXT.S.c", &[], r#"{"batch":1,"expires":200000000}"#);
    assert!(caller.client.next_msg_within(2 * super::MOMENT).is_none_or(|message| message.reply.is_none()));
    cluster.restart(2);
    let mut consumed = Vec::new();
    while consumed.last() != Some(&text(5)) {
        consumed.push(consume(&mut caller, "S", "c"));
    }
    // One whose acknowledgement takes long comes again.
    let mut seen = std::collections::BTreeSet::from([text(1)]);
    consumed.retain(|text| seen.insert(text.clone()));
    assert_eq!(consumed, [2, 3, 5].map(text));
    let report = "of stream 'A > S', from 4 to 4, are damaged on all replicas and are removed";
    wait_until("the loss is logged", ELECTION, || (0..3).any(|server| cluster[server].stderr().contains(report)));
    assert_each_replica_has(&cluster, "S", &[1, 2, 3, 5].map(text));
}

/// Returns the servers that the stream has then.
fn scale(cluster: &Cluster, stream: &str, replicas: usize) -> Vec<usize> {
    let mut caller = cluster.caller(cluster.await_leader(stream));
    update(&mut caller, stream, &json!({"num_replicas": replicas}));
    await_servers(&mut caller, stream, replicas)
}

/// Damages the files of a running leader, and leaves the stream to it alone.
fn shrink_after(damage: impl FnOnce(&Cluster, usize)) {
    skip_on_peer("it does not repair");
    let mut cluster = start(5);
    let leader = cluster.await_leader("S");
    damage(&cluster, leader);
    assert_eq!(scale(&cluster, "S", 1), [leader]);
    cluster.kill(leader);
    cluster.restart(leader);
    assert_each_replica_has(&cluster, "S", &Vec::from_iter((1..=5).map(text)));
}

#[test]
fn a_flipped_bit_is_repaired_before_a_stream_shrinks() {
    shrink_after(|cluster, leader| flip(cluster, leader, 2));
}

#[test]
fn removed_files_are_replaced_before_a_stream_shrinks() {
    shrink_after(|cluster, leader| {
        for path in segments(&cluster[leader].dir().join("store")) {
            std::fs::remove_file(path).expect("a segment");
        }
    });
}

#[test]
fn files_without_their_beginnings_are_replaced_before_a_stream_shrinks() {
    shrink_after(|cluster, leader| {
        for path in segments(&cluster[leader].dir().join("store")) {
            let file = std::fs::OpenOptions::new().write(true).open(path).expect("a segment");
            file.write_all_at(&[0; 8192], 0).and_then(|()| file.sync_all()).expect("a write");
        }
    });
}

/// Three servers, the one that has the stream `P` for itself, and its first file.
fn start_with_plain_stream() -> (Cluster, usize, PathBuf) {
    let cluster = Cluster::start(&[1, 1, 1]);
    create(&mut cluster.caller(0), "P", &json!({"num_replicas": 1}));
    let home = cluster.await_leader("P");
    let first = segments(&cluster[home].dir().join("store")).into_iter().min().expect("a segment");
    (cluster, home, first)
}

/// Stores messages until one is beyond the `first` file.
fn overflow(cluster: &Cluster, home: usize, first: &Path) -> Vec<String> {
    let (mut caller, mut texts) = (cluster.caller(home), Vec::new());
    for text in (1..).map(|seq| text(seq).repeat(1_000)) {
        caller.store("P", &text);
        let is_beyond = memchr::memmem::find(&std::fs::read(first).expect("a segment"), text.as_bytes()).is_none();
        texts.push(text);
        if is_beyond {
            break;
        }
    }
    texts
}

#[test]
fn nothing_is_stored_in_spare_files_that_were_removed() {
    skip_on_peer("it has no spare files");
    let (mut cluster, home, first) = start_with_plain_stream();
    for spare in segments(&cluster[home].dir().join("store")).into_iter().filter(|path| *path != first) {
        std::fs::remove_file(spare).expect("a segment");
    }
    let texts = overflow(&cluster, home, &first);
    cluster.kill(home);
    cluster.restart(home);
    assert_each_replica_has(&cluster, "P", &texts);
}

fn await_unserved(cluster: &Cluster, server: usize, stream: &str) {
    let mut caller = cluster.caller(server);
    wait_until("nobody takes a publish", ELECTION, || {
        caller.reply_to(stream, &[], "x", super::MOMENT).is_some_and(|reply| reply.text().is_empty())
    });
}

#[test]
fn a_deleted_stream_is_not_served_from_a_stale_file() {
    skip_on_peer("its files are others");
    let mut cluster = Cluster::start(&[2, 2, 2]);
    let mut caller = cluster.caller(0);
    // The first log has the directory, and stays as it is.
    let in_second_log = (0..64).map(|nth| format!("P{nth}")).find_map(|stream| {
        create(&mut caller, &stream, &json!({"num_replicas": 1}));
        let (home, text) = (cluster.await_leader(&stream), format!("<{stream}>"));
        caller.store(&stream, &text);
        let file = segments(&cluster[home].dir().join("store/log-001")).into_iter().min()?;
        let content = std::fs::read(&file).expect("a segment");
        memchr::memmem::find(&content, text.as_bytes()).map(|_| (stream, home, file, content))
    });
    let (stream, home, file, content) = in_second_log.expect("streams are spread over the logs");
    caller.expect(&format!("STREAM.DELETE.{stream}"), &Value::Null);
    create(&mut caller, "S", &json!({}));
    cluster.await_healthy();
    cluster.stop(home, libc::SIGINT);
    std::fs::write(file, content).expect("a segment");
    cluster.restart(home);
    cluster[home].await_stderr("does not list it");
    await_unserved(&cluster, home, &stream);
}

#[test]
fn a_file_that_is_put_back_after_a_refill_leaves_each_stream_once() {
    skip_on_peer("its files are others");
    let (mut cluster, home, first) = start_with_plain_stream();
    let mut caller = cluster.caller(home);
    for stream in ["S", "SHRUNK"] {
        create(&mut caller, stream, &json!({}));
        caller.store(stream, &text(1));
    }
    cluster.make_leader("SHRUNK", home);
    scale(&cluster, "SHRUNK", 1);
    let texts = overflow(&cluster, home, &first);
    let away = cluster[home].dir().join("away");
    cluster.settings(home).top += "\nleat { accept_loss: true }";
    let [without, with] = [(&first, &away), (&away, &first)].map(|(from, to)| {
        cluster.kill(home);
        std::fs::rename(from, to).expect("a segment");
        cluster.restart(home);
        cluster.await_healthy();
        cluster[home].stderr()
    });
    // On a slow machine, the second file may have got a checkpoint before the kill.
    assert_eq!(with.contains("'A > P' is there twice"), without.contains("its configuration is lost"), "{with}");
    assert_each_replica_has(&cluster, "P", &texts);
    // The choice stands, whatever becomes of the twins that are served.
    scale(&cluster, "SHRUNK", 2);
    scale(&cluster, "SHRUNK", 1);
    cluster.caller(home).expect("STREAM.DELETE.P", &Value::Null);
    cluster.kill(home);
    cluster.restart(home);
    assert_each_replica_has(&cluster, "S", &[text(1)]);
    assert_each_replica_has(&cluster, "SHRUNK", &[text(1)]);
    await_unserved(&cluster, home, "P");
}
