//! What survives SIGKILL, with clients that go on as if nothing had happened.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::{Path, PathBuf};

use crate::streaming::stan::{
    Stan, await_pending, channel_state, channels, sequences, streaming, streaming_on_files, subscription_state, texts,
};
use crate::support::disk::{self, Control};
use crate::support::{Server, TIMEOUT, shard_suite, skip_on_peer, wait_until};

shard_suite!(one_shard = 1, three_shards = 3 => {
    registered_clients_go_on_after_a_kill,
    subscriptions_go_on_after_a_kill,
    members_of_groups_keep_what_they_hold,
    no_acknowledged_message_is_lost_under_load,
});

/// The client has lost its connection, nothing else: pings are answered, publishes accepted, heartbeats go to its
/// inbox, and everything acknowledged before is in the log. A closed client stays closed.
fn registered_clients_go_on_after_a_kill(shards: usize) {
    let mut server = streaming_on_files(shards).start();
    let mut stan = Stan::connect_on(&server, 0, "c1");
    let mut closed = Stan::connect_on(&server, 1, "c2");
    assert_eq!(closed.close(), "");
    let channels = channels(shards);
    for channel in &channels {
        stan.publish_numbers(channel, 1..=20);
    }
    for last in [21, 22] {
        server.restart_same_port();
        stan.reconnect(&server);
        assert_eq!(stan.ping(), "");
        let mut newcomer = Stan::open(&server, server.requester(), "c1");
        assert_eq!(newcomer.register_beside(&mut stan).error, "stan: clientID already registered");
        for channel in &channels {
            stan.publish_numbers(channel, [last]);
            let request = stan.wants(channel);
            let subscription = stan.subscribe(&request);
            let count = usize::try_from(last).expect("small");
            let expected: Vec<String> = (1..=last).map(|number| format!("m{number}")).collect();
            let all = stan.take_messages(&subscription, count);
            assert_eq!(texts(&all), expected);
            assert_eq!(sequences(&all), (1..=last).collect::<Vec<_>>());
            assert_eq!(stan.unsubscribe(&subscription), "");
        }
        closed.reconnect(&server);
        assert_eq!(closed.ping(), "client has been replaced or is no longer registered");
    }
}

/// What was pending comes again to the same inbox, what was acknowledged does not, and acknowledgements go where they
/// went before; of a plain subscription, a durable one that is offline, and a queue group.
fn subscriptions_go_on_after_a_kill(shards: usize) {
    let mut server = streaming_on_files(shards).start();
    let mut stan = Stan::connect_on(&server, 0, "c1");
    let channels = channels(shards);
    let mut all = Vec::new();
    for channel in &channels {
        let requests = [stan.wants(channel), stan.wants(channel).queue("g"), stan.wants(channel).durable("d")];
        let subscriptions = requests.map(|request| stan.subscribe(&request.ack_wait(1)));
        stan.publish_numbers(channel, 1..=4);
        for subscription in &subscriptions {
            assert_eq!(sequences(&stan.take_messages(subscription, 4)), [1, 2, 3, 4]);
            stan.ack(subscription, 1);
            stan.ack(subscription, 3);
            await_pending(&server, subscription, 2);
        }
        assert_eq!(stan.close_subscription(&subscriptions[2]), "");
        // The next publish of the channel takes along to the disk what is waiting for it.
        stan.publish_numbers(channel, [5]);
        for subscription in &subscriptions[..2] {
            while stan.next(subscription).sequence != 5 {}
        }
        all.push(subscriptions);
    }
    server.restart_same_port();
    stan.reconnect(&server);
    for [plain, member, durable] in &all {
        for subscription in [plain, member] {
            // The fifth may come as new, if that it was sent has not reached the disk.
            let mut again = BTreeMap::new();
            while again.len() < 3 {
                let message = stan.next(subscription);
                assert!(message.redelivered || message.sequence == 5, "{message:?}");
                again.entry(message.sequence).or_insert(message);
            }
            assert_eq!(again.keys().copied().collect::<Vec<_>>(), [2, 4, 5]);
            for sequence in [2, 4, 5] {
                stan.ack(subscription, sequence);
            }
            await_pending(&server, subscription, 0);
        }
        let request = stan.wants(&durable.channel).durable("d");
        let durable = stan.subscribe(&request);
        let again: Vec<(u64, bool)> =
            stan.take_messages(&durable, 3).iter().map(|message| (message.sequence, message.redelivered)).collect();
        assert_eq!(again, [(2, true), (4, true), (5, false)]);
        let state = subscription_state(&server, plain).expect("the subscription is listed");
        assert_eq!(state["ack_inbox"], plain.ack_inbox.as_str());
        stan.publish_numbers(&plain.channel, [6]);
        // What came again just before it was acknowledged may lie before it.
        let mut next = stan.next(plain);
        while next.redelivered {
            next = stan.next(plain);
        }
        assert_eq!(next.sequence, 6);
    }
}

/// A member of a group has after a restart what it had before: one that was full stays full, and one that has room gets
/// the next message.
fn members_of_groups_keep_what_they_hold(shards: usize) {
    let mut server = streaming_on_files(shards).start();
    let mut stan = Stan::connect_on(&server, 0, "c1");
    let channels = channels(shards);
    let mut all = Vec::new();
    for channel in &channels {
        let members = [4, 1].map(|in_flight| {
            let request = stan.wants(channel).queue("g").durable("d").in_flight(in_flight).ack_wait(600);
            stan.subscribe(&request)
        });
        stan.publish_numbers(channel, 1..=5);
        let [fast, slow] = &members;
        assert_eq!(sequences(&stan.take_messages(fast, 4)), [1, 3, 4, 5]);
        assert_eq!(stan.next(slow).sequence, 2);
        all.push(members);
    }
    for (last, kills) in [(6, true), (7, false)] {
        for channel in &channels {
            // Takes along to the disk who has got what.
            stan.publish_numbers(channel, [last]);
        }
        if !kills {
            server.signal(libc::SIGTERM);
            assert!(server.wait_exit(TIMEOUT).is_some(), "stops");
        }
        server.restart_same_port();
        stan.reconnect(&server);
        for [fast, slow] in &all {
            await_pending(&server, fast, 4);
            await_pending(&server, slow, 1);
            stan.expect_nothing(fast);
            stan.expect_nothing(slow);
            stan.ack(slow, if kills { 2 } else { 6 });
            assert_eq!(stan.next(slow).sequence, last, "the next one, to the one that has room");
        }
    }
}

/// Killed in the middle of a stream of publishes, three times: the log has every message that was acknowledged, once
/// and in order, without a gap; of the others it may have some. (The reference breaks this now and then: it gives a
/// sequence again whose message had reached the disk.)
fn no_acknowledged_message_is_lost_under_load(shards: usize) {
    lives_under_load(streaming_on_files(shards).start(), shards, 3, Server::kill);
}

/// The same on a disk that loses with its power whatever was not flushed.
#[test]
#[ignore = "needs a disk with a volatile cache, see tools/storage-faults.py"]
fn no_acknowledged_message_is_lost_when_power_fails() {
    let (mut control, seed) = (Control::connect().expect("a disk that can be switched off"), disk::seed());
    let mut rng = fastrand::Rng::with_seed(seed);
    let dir = disk::mounted().expect("a mounted disk").join("streaming");
    let server = streaming(2).args(&["-st", "file", "-dir", dir.to_str().expect("a name in UTF-8")]).start();
    let acknowledged = lives_under_load(server, 2, disk::rounds(20), |server| {
        // What the next one finds after a kill was perhaps never flushed, and must be before it is told to anybody.
        let cuts = rng.u8(..4) > 0;
        if cuts {
            control.order("cut");
        }
        server.kill();
        if cuts {
            control.order("restore");
        }
    });
    println!("seed {seed}: {acknowledged} acknowledgements");
}

/// Publishes on some channels until `end` ends the server in the midst of it, again and again, and looks at what is
/// left. Returns how many messages were acknowledged.
fn lives_under_load(mut server: Server, shards: usize, rounds: u64, mut end: impl FnMut(&mut Server)) -> usize {
    const BURST: usize = 2000;
    const ACKS_BEFORE: usize = 500;
    let mut stan = Stan::connect_on(&server, 0, "c1");
    let channels = channels(shards);
    let mut sent: BTreeMap<String, (usize, usize)> = BTreeMap::new();
    let mut acked = Vec::new();
    let mut number = 0;
    for _ in 0..rounds {
        for _ in 0..BURST {
            let at = number % channels.len();
            let guid = stan.publish_later(&channels[at], format!("{number}"));
            sent.insert(guid, (at, number));
            number += 1;
        }
        let mut acks: Vec<_> = (0..ACKS_BEFORE).map(|_| stan.next_ack()).collect();
        end(&mut server);
        acks.extend(stan.acks_to_end());
        for ack in acks {
            assert_eq!(ack.error, "");
            acked.push(sent[&ack.guid]);
        }
        server.restart_same_port();
        stan.reconnect(&server);
    }
    for (at, channel) in channels.iter().enumerate() {
        stan.publish(channel, format!("{number}"));
        let last = channel_state(&server, channel).expect("the channel exists")["last_seq"].as_u64().expect("a number");
        let request = stan.wants(channel).in_flight(10_000);
        let subscription = stan.subscribe(&request);
        let log = stan.take_messages(&subscription, usize::try_from(last).expect("small"));
        let gap = log.iter().zip(1..).find(|(message, sequence)| message.sequence != *sequence);
        assert_eq!(gap, None, "there is a gap in {channel}");
        let numbers: Vec<usize> =
            texts(&log).iter().map(|text| text.parse().expect("every payload is a number")).collect();
        assert!(numbers.windows(2).all(|two| two[0] < two[1]), "the order of {channel} is lost");
        for (_, acknowledged) in acked.iter().filter(|(of, _)| *of == at) {
            assert!(numbers.binary_search(acknowledged).is_ok(), "{channel} has lost {acknowledged}");
        }
    }
    acked.len()
}

/// The last record ends in the middle, as after a write that a power cut has stopped: the service starts, has all
/// messages before it, and goes on with the next number.
#[test]
fn a_torn_last_record_is_no_obstacle() {
    const LAST: &str = "the-last-message-of-all, which will be torn in the middle";
    let mut server = streaming_on_files(1).start();
    let mut stan = Stan::connect(&server, "c1");
    stan.publish_numbers("orders", 1..=50);
    stan.publish("orders", LAST);
    server.kill();
    let (file, at) = place_of(&server.dir().join("store"), LAST.as_bytes());
    let torn = File::options().write(true).open(&file).expect("the file of the last record should open");
    torn.set_len(at + LAST.len() as u64 / 2).expect("the file should be cut");
    drop(torn);
    // The reference repairs it only when told to.
    server.next_peer_arg("--file_truncate_bad_eof");
    server.restart_same_port();
    stan.reconnect(&server);
    stan.publish("orders", "after");
    let request = stan.wants("orders");
    let subscription = stan.subscribe(&request);
    let all = stan.take_messages(&subscription, 51);
    let mut expected: Vec<String> = (1..=50).map(|number| format!("m{number}")).collect();
    expected.push("after".to_owned());
    assert_eq!(texts(&all), expected);
    assert!(all.windows(2).all(|two| two[0].sequence < two[1].sequence));
    stan.expect_nothing(&subscription);
}

/// The one file below `dir` that has these bytes, and where in it they are last.
fn place_of(dir: &Path, bytes: &[u8]) -> (PathBuf, u64) {
    let mut found = Vec::new();
    let mut folders = vec![dir.to_owned()];
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(&folder).expect("the store should be readable") {
            let path = entry.expect("the store should be readable").path();
            if path.is_dir() {
                folders.push(path);
                continue;
            }
            let content = fs::read(&path).expect("the store should be readable");
            if let Some(at) = content.windows(bytes.len()).rposition(|window| window == bytes) {
                found.push((path, at as u64));
            }
        }
    }
    assert_eq!(found.len(), 1, "the record is in one place: {found:?}");
    found.remove(0)
}

/// A server that starts while another one drains its connections waits for the store, and says so; then it has what the
/// other one has stored. While the other one goes on, it is refused.
#[test]
fn a_successor_waits_for_the_store() {
    let dir = tempfile::TempDir::new().expect("a temporary directory should be creatable");
    let path = |name: &str| dir.path().join(name).to_str().expect("temporary paths are text").to_owned();
    let (store, log) = (path("store"), path("log"));
    let settings = || streaming(1).args(&["-st", "file", "-dir", &store]);
    let predecessor = settings().start();
    let in_use = format!("{store} is in use by process {}", predecessor.pid());
    let refused = settings().start_in_vain();
    assert_ne!(refused.code, Some(0));
    assert!(refused.stderr.contains(&format!("[FTL] STREAM: Failed to start: {in_use}\n")), "{}", refused.stderr);

    let mut stan = Stan::connect(&predecessor, "c1");
    stan.publish_numbers("orders", 1..=3);
    let mut stuck = predecessor.client();
    stuck.subscribe("foo", "1");
    for _ in 0..30 {
        stan.raw().publish("foo", [b'x'; 500_000]);
    }
    stan.raw().expect_nothing();
    predecessor.signal(libc::SIGTERM);
    predecessor.await_stderr("signal");
    let successor = std::thread::scope(|scope| {
        let successor = scope.spawn(|| settings().args(&["-l", &log]).start());
        let waiting = format!("[INF] STREAM: {in_use}, waiting for it to end\n");
        wait_until("the successor waits", TIMEOUT, || {
            fs::read_to_string(&log).is_ok_and(|text| text.contains(&waiting)) || successor.is_finished()
        });
        drop(stuck);
        successor.join().expect("the successor starts")
    });
    assert!(successor.file(&log).contains("waiting for it to end"), "the predecessor was gone already");
    stan.reconnect(&successor);
    let request = stan.wants("orders");
    let subscription = stan.subscribe(&request);
    assert_eq!(texts(&stan.take_messages(&subscription, 3)), ["m1", "m2", "m3"]);
}

/// A signal that comes while a store is recovered ends the server as it does later, and the store is as it was.
#[test]
fn a_recovery_can_be_ended() {
    const MESSAGES: usize = 64;
    /// The signal may come when all has been recovered.
    const ATTEMPTS_MAX: usize = 50;
    skip_on_peer("a_recovery_can_be_ended");
    let dir = tempfile::TempDir::new().expect("a temporary directory should be creatable");
    let path = |name: &str| dir.path().join(name).to_str().expect("temporary paths are text").to_owned();
    let settings = || streaming(1).args(&["-st", "file", "-dir", &path("store")]);
    let mut server = settings().start();
    let mut stan = Stan::connect(&server, "c1");
    for _ in 0..MESSAGES {
        stan.publish("orders", [b'x'; 500_000]);
    }
    server.kill();
    for (signal, name) in [(libc::SIGTERM, "terminated"), (libc::SIGINT, "interrupt")] {
        let was_ended = (0..ATTEMPTS_MAX).any(|attempt| {
            let log = path(&format!("{name}-{attempt}"));
            let read = || fs::read_to_string(&log).unwrap_or_default();
            let finished = std::thread::scope(|scope| {
                let server = scope.spawn(|| settings().args(&["-l", &log]).start_in_vain());
                wait_until("recovery begins", TIMEOUT, || read().contains("Recovering the state...\n"));
                let pid = read().trim_start_matches('[').split(']').next().and_then(|pid| pid.parse().ok());
                // SAFETY: kill has no memory effects; nobody has waited for the process yet.
                assert_eq!(unsafe { libc::kill(pid.expect("lines begin with it"), signal) }, 0);
                server.join().expect("the server ends")
            });
            let log = read();
            assert_eq!(finished.code, Some(0), "{log}");
            assert!(log.contains(&format!("[INF] Trapped \"{name}\" signal\n")) && !log.contains("[FTL]"), "{log}");
            assert!(!log.contains("[WRN] STREAM") && log.ends_with("[INF] Server Exiting..\n"), "{log}");
            log.contains("Not started: STREAM: Failed to start: the recovery was ended by a signal\n")
        });
        assert!(was_ended, "{name}");
    }
    let server = settings().start();
    assert_eq!(channel_state(&server, "orders").expect("the channel is there")["last_seq"], MESSAGES);
}

/// In memory nothing survives, and the client is told: by its pings, and by what it publishes.
#[test]
fn a_memory_store_forgets_its_clients() {
    let mut server = streaming(1).start();
    let mut stan = Stan::connect(&server, "c1");
    stan.publish_numbers("orders", 1..=3);
    server.restart_same_port();
    stan.reconnect(&server);
    assert_eq!(stan.ping(), "client has been replaced or is no longer registered");
    assert_eq!(stan.try_publish("orders", "late"), "stan: invalid publish request");
    assert_eq!(stan.register().error, "");
    stan.publish("orders", "anew");
    let request = stan.wants("orders");
    let subscription = stan.subscribe(&request);
    assert_eq!((stan.next(&subscription).sequence, stan.arrived(&subscription).len()), (1, 0));
}

/// A store belongs to its cluster id; a server with another one names both and does not start.
#[test]
fn another_cluster_id_does_not_open_a_store() {
    let dir = tempfile::TempDir::new().expect("a temporary directory should be creatable");
    let path = dir.path().join("store");
    let store = ["-st", "file", "-dir", path.to_str().expect("temporary paths are text")];
    let settings = |cluster: &str| Server::builder().shards(1).monitor().streaming(cluster).args(&store);
    let server = settings("alpha").start();
    Stan::connect(&server, "c1").publish("orders", "x");
    drop(server);
    let finished = settings("beta").start_in_vain();
    assert_ne!(finished.code, Some(0));
    let expected = r#"cluster ID "beta" does not match recovered value of "alpha""#;
    assert!(finished.stderr.contains(expected), "{}", finished.stderr);
    let server = settings("alpha").start();
    assert_eq!(channel_state(&server, "orders").expect("the channel is still there")["last_seq"], 1);
}

/// A store of the reference is not begun anew in silence: a server that would not serve its channels does not start, says
/// what it has found, and leaves the directory as it is. A store of this server with such files beside it is opened.
#[test]
fn a_directory_of_the_reference_is_refused() {
    let dir = tempfile::TempDir::new().expect("a temporary directory should be creatable");
    let path = dir.path().to_str().expect("temporary paths are text");
    let settings = || streaming(1).args(&["-st", "file", "-dir", path]);
    for found in ["server.dat", "clients.dat", "orders/subs.dat", "orders/msgs.1.dat"] {
        let file = dir.path().join(found);
        fs::create_dir_all(file.parent().expect("it is in the directory")).expect("a folder should be creatable");
        fs::write(&file, "x").expect("the file should be written");
        let finished = Server::builder().args(&["-js", "-sd", path]).start_in_vain();
        assert_ne!(finished.code, Some(0));
        let name = found.split('/').next().expect("a name");
        let expected = format!(
            "{path} holds a store of nats-streaming-server ({name}); choose another directory, and take its channels in \
             with: leat store import {path} --store_dir DIR"
        );
        assert!(finished.stderr.contains(&expected), "{}", finished.stderr);
        fs::remove_file(&file).expect("the file is still there");
        let _ = fs::remove_dir(dir.path().join("orders"));
        assert_eq!(fs::read_dir(dir.path()).expect("the directory should be readable").count(), 0);
    }
    drop(settings().start());
    fs::write(dir.path().join("server.dat"), "x").expect("the file should be written");
    settings().start().await_stderr("server.dat is not part of the store");
}

/// A segment that is cut off or gone costs its own messages and no time: whoever replays the channel gets all others at
/// once, and the log names what is lost.
#[test]
fn a_replay_passes_by_a_damaged_segment() {
    for is_gone in [true, false] {
        let mut server = streaming_on_files(1).start();
        let mut stan = Stan::connect(&server, "c1");
        for _ in 0..60 {
            stan.publish("orders", vec![7; 100_000]);
        }
        let segment = server.dir().join("store/log-000/00000001.segment");
        if is_gone {
            // A server that has the file open would go on reading it.
            server.kill();
            fs::remove_file(&segment).unwrap();
        }
        // What was written lately is not in memory any more.
        server.restart_same_port();
        if !is_gone {
            truncate(&segment, 100);
        }
        stan.reconnect(&server);
        let request = stan.wants("orders");
        let subscription = stan.subscribe(&request);
        let mut seqs = vec![stan.next(&subscription).sequence];
        while seqs.last() != Some(&60) {
            let next = stan.next(&subscription);
            stan.ack(&subscription, next.sequence);
            seqs.push(next.sequence);
        }
        assert!(seqs.is_sorted() && seqs[0] == 1 && (20..60).contains(&seqs.len()), "{seqs:?}");
        if is_gone {
            server.await_stderr("segments 2 to 2 are missing");
        } else {
            server.await_stderr("00000001.segment");
            server.await_stderr("of channel \"orders\"");
        }
    }
}

/// The first log is emptied for one start, in which a client creates its channels again, most of them in other logs.
#[test]
fn a_channel_in_two_logs_is_served_once_and_the_other_is_kept() {
    skip_on_peer("it has no logs");
    let dir = tempfile::tempdir().unwrap();
    let (first, away, channels) = (dir.path().join("store/log-000"), dir.path().join("away"), channels(3));
    let start = |shards| streaming_on_files(shards).working_dir(dir.path()).start();
    let fill = |server: Server, count| {
        let mut stan = Stan::connect(&server, "writer");
        for channel in &channels {
            stan.publish_numbers(channel, 1..=count);
            let request = stan.wants(channel).durable("d");
            let subscription = stan.subscribe(&request);
            assert_eq!(stan.close_subscription(&subscription), "");
        }
        assert_eq!(stan.close(), "");
    };
    fill(start(1), 1);
    fs::rename(&first, &away).and_then(|()| fs::create_dir(&first)).unwrap();
    fill(start(3), 2);
    fs::remove_dir_all(&first).and_then(|()| fs::rename(&away, &first)).unwrap();
    let server = start(3);
    server.await_stderr("of log 0 is kept and not served: both have had messages");
    assert_eq!(server.get_json("/streaming/channelsz")["names"], serde_json::json!(channels));
    assert_eq!(Stan::connect(&server, "flusher").close(), "");
    drop(server);
    for log in ["store/log-001", "store/log-002"].map(|log| dir.path().join(log)) {
        fs::remove_dir_all(&log).and_then(|()| fs::create_dir(&log)).unwrap();
    }
    let server = start(3);
    for state in channels.iter().map(|channel| channel_state(&server, channel).unwrap()) {
        assert!(state["last_seq"] == 1 && state["subscriptions"][0]["is_offline"] == true, "{state}");
    }
}

fn truncate(path: &Path, bytes: u64) {
    let file = File::options().write(true).open(path).expect("the segment is there");
    file.set_len(bytes).expect("a segment can be cut off");
}
