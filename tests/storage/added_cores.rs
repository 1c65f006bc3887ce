//! Cores that are added to a server store new streams, and what the store had stays whole with any number of cores. A new
//! stream goes to the core with the least load, and is found there from all others.

use std::fs;
use std::path::Path;

use serde_json::{Value, json};

use crate::harness::require_right_to_mount;
use crate::support::cluster::Caller;
use crate::support::config::Config;
use crate::support::js_api::{JsApi, error_of};
use crate::support::small_disk::SmallDisk;
use crate::support::{Server, ServerBuilder, TIMEOUT, run, run_with, skip_on_peer};

const STREAM_NOT_FOUND: u64 = 10059;

pub(super) fn on(store: &Path, shards: usize) -> ServerBuilder {
    Server::builder().shards(shards).monitor().args(&["-js", "-sd", store.to_str().unwrap()])
}

pub(super) fn names(prefix: &str) -> Vec<String> {
    (0..16).map(|number| format!("{prefix}{number}")).collect()
}

/// Creates streams with a message each.
pub(super) fn fill(server: &Server, streams: &[String]) {
    let mut api = JsApi::new(server.client());
    for stream in streams {
        assert_eq!(api.create_stream(stream, &json!({}))["error"], Value::Null, "{stream}");
        api.store(stream, 1);
    }
}

pub(super) fn assert_messages(server: &Server, streams: &[String], count: u64) {
    let mut api = JsApi::new(server.client());
    streams.iter().for_each(|stream| assert_eq!(api.messages(stream), count, "{stream}"));
}

/// How many streams each log of a stopped store has.
pub(super) fn streams_by_log(store: &Path, variables: &[(&str, &str)]) -> Vec<usize> {
    let inspected = run_with(&["store", "inspect", "--json", store.to_str().unwrap()], variables);
    let facts: Value = serde_json::from_str(&inspected.stdout).unwrap_or_else(|_| panic!("{}", inspected.stderr));
    assert_eq!(facts["oddities"], json!([]));
    facts["logs"].as_array().unwrap().iter().map(|log| log["streams"].as_array().unwrap().len()).collect()
}

#[test]
fn new_streams_use_new_cores_and_old_ones_stay() {
    skip_on_peer("it has no logs");
    let dir = tempfile::tempdir().unwrap();
    let (store, old, new) = (dir.path(), names("OLD"), names("NEW"));
    fill(&on(store, 1).start(), &old);
    let server = on(store, 3).start();
    server.await_stderr("The store has grown from 1 to 3 logs");
    assert_messages(&server, &old, 1);
    fill(&server, &new);
    let mut api = JsApi::new(server.client());
    old[..8].iter().for_each(|stream| drop(api.expect(&format!("STREAM.DELETE.{stream}"), &Value::Null)));
    fill(&server, &old[..8]);
    drop(server);
    let counts = streams_by_log(store, &[]);
    assert_eq!(counts, [16, 8, 8]);
    assert_messages(&on(store, 2).start(), &[old, new].concat(), 1);

    fs::remove_dir_all(store.join("log-002")).unwrap();
    assert!(on(store, 3).start_in_vain().stderr.contains("log-002 is missing"));
    assert!(run(&["store", "verify", store.to_str().unwrap()]).stdout.contains("log-002: a log is missing"));
}

#[test]
fn an_added_log_is_encrypted_and_has_the_key() {
    skip_on_peer("it has no logs");
    let config = Config::new("");
    let (store, streams) = (config.dir.path().join("store"), names("SECRET"));
    drop(on(&store, 1).start());
    config.rewrite(&format!("jetstream {{ store_dir: {store:?}, key: word }}"));
    fill(&config.server().shards(2).start(), &streams);
    let files = super::store_tool::content(&store);
    assert!(files.values().all(|content| memchr::memmem::find(content, b"SECRET").is_none()));
    ["store.key", "log-000/store.key"].into_iter().for_each(|name| fs::remove_file(store.join(name)).unwrap());
    // As a crash leaves it before a third log counts.
    fs::create_dir(store.join("log-002")).unwrap();
    fs::copy(store.join("log-001/store.key"), store.join("log-002/store.key")).unwrap();
    let counts = streams_by_log(&store, &[("LEAT_STORE_KEY", "word")]);
    assert!(counts.len() == 2 && !counts.contains(&0), "{counts:?}");
    assert_messages(&config.server().shards(1).start(), &streams, 1);
    assert!(!store.join("log-002/store.key").exists());
}

#[test]
fn without_room_the_logs_stay_as_they_are() {
    require_right_to_mount();
    skip_on_peer("it has no logs");
    let disk = SmallDisk::of_mebibytes(24);
    let (store, old, new) = (Path::new(disk.path()), names("OLD"), names("NEW"));
    fill(&on(store, 1).start(), &old);
    let server = on(store, 2).start();
    server.await_stderr("the number of logs stays at 1 until the next start: each further one needs 32 MiB");
    fill(&server, &new);
    assert_messages(&server, &[old, new].concat(), 1);
    assert!(!store.join("log-001").exists());
}

/// The first log is emptied for one start, in which clients create its streams again, most of them in other logs.
#[test]
fn a_stream_that_comes_back_does_not_displace_its_successor() {
    skip_on_peer("it has no logs");
    let dir = tempfile::tempdir().unwrap();
    let (store, away, streams) = (dir.path().join("store"), dir.path().join("away"), names("S"));
    let first = store.join("log-000");
    fill(&on(&store, 1).start(), &streams);
    fs::rename(&first, &away).and_then(|()| fs::create_dir(&first)).unwrap();
    let server = on(&store, 3).start();
    fill(&server, &streams);
    fill(&server, &streams);
    drop(server);
    let successors = streams_by_log(&store, &[])[1..].iter().sum::<usize>();
    fs::remove_dir_all(&first).and_then(|()| fs::rename(&away, &first)).unwrap();
    let server = on(&store, 3).start();
    server.await_stderr("Server is ready");
    assert_eq!(server.stderr().matches("of log 0 is kept and not served: both have had").count(), successors);
    let mut api = JsApi::new(server.client());
    assert_eq!(streams.iter().filter(|stream| api.messages(stream) == 2).count(), successors);
    assert!(successors > 0);
}

/// As before, but the application only declares its streams.
#[test]
fn a_stream_that_comes_back_displaces_an_empty_successor() {
    skip_on_peer("it has no logs");
    let dir = tempfile::tempdir().unwrap();
    let (store, away, streams) = (dir.path().join("store"), dir.path().join("away"), &names("S")[..6]);
    let first = store.join("log-000");
    fill(&on(&store, 1).start(), streams);
    fs::rename(&first, &away).and_then(|()| fs::create_dir(&first)).unwrap();
    let server = on(&store, 3).start();
    server.await_stderr("log-000 is empty: this server begins that log anew");
    let mut api = JsApi::new(server.client());
    streams.iter().for_each(|stream| assert_eq!(api.create_stream(stream, &json!({}))["error"], Value::Null));
    drop(server);
    fs::remove_dir_all(&first).and_then(|()| fs::rename(&away, &first)).unwrap();
    let server = on(&store, 3).start();
    server.await_stderr("it has never had a message, so the one in log 0 is served");
    fill(&server, streams);
    assert_messages(&server, streams, 2);
}

/// Each stream is asked for on every shard as soon as its creation is acknowledged, and all along by a client that is early.
#[test]
fn a_new_stream_is_found_from_every_core_at_once() {
    skip_on_peer("it has no logs");
    let dir = tempfile::tempdir().unwrap();
    let server = on(dir.path(), 3).start();
    let mut callers = [0, 1, 2].map(|shard| Caller::new(server.requester_on(shard)));
    let mut early = server.client_on(2);
    early.subscribe("early", "1");
    for (nth, stream) in ["A", "B", "C"].into_iter().flat_map(names).enumerate() {
        let (create, info) = (format!("$JS.API.STREAM.CREATE.{stream}"), format!("$JS.API.STREAM.INFO.{stream}"));
        early.send(format!("PUB {info} early 0\r\n\r\n").repeat(10));
        let config = json!({"name": stream}).to_string();
        assert_eq!(error_of(&callers[nth % 3].attempt(&create, &[], &config, TIMEOUT).unwrap()), 0);
        for caller in &mut callers {
            assert_eq!(caller.attempt(&info, &[], "", TIMEOUT).unwrap()["config"]["name"], stream);
        }
        for answer in early.next_msgs(10) {
            assert!([0, STREAM_NOT_FOUND].contains(&error_of(&answer.text().parse().unwrap())), "{answer:?}");
        }
    }
    drop(server);
    assert_eq!(streams_by_log(dir.path(), &[]), [16, 16, 16]);
}

#[test]
fn new_streams_avoid_a_busy_core() {
    skip_on_peer("it has no logs");
    let dir = tempfile::tempdir().unwrap();
    let server = on(dir.path(), 2).start();
    let mut api = JsApi::new(server.client());
    api.create_stream("BUSY", &json!({}));
    (1..=16).for_each(|seq| assert_eq!(api.ask("BUSY", &"x".repeat(1_000_000))["seq"], seq));
    fill(&server, &names("S"));
    drop(server);
    let counts = streams_by_log(dir.path(), &[]);
    assert!(counts[0].abs_diff(counts[1]) > 1, "{counts:?}");
}

/// On the catalog's shard the purge sets out for the log of the hash, and the stream is placed before it is there.
#[test]
fn a_request_that_is_older_than_its_stream_does_not_follow_it() {
    skip_on_peer("it has no logs");
    let dir = tempfile::tempdir().unwrap();
    let server = on(dir.path(), 3).start();
    let (mut api, mut listener) = (JsApi::new(server.client_on(0)), server.client());
    listener.subscribe("purged", "1");
    listener.expect_nothing();
    for stream in ["A", "B"].into_iter().flat_map(names) {
        let creation = request(&format!("CREATE.{stream}"), "_JS", &json!({"name": stream}).to_string());
        api.0.send(request(&format!("PURGE.{stream}"), "purged", "") + &creation);
        assert_eq!(error_of(&api.0.next_msg().text().parse().unwrap()), 0);
        api.store(&stream, 1);
        assert_eq!(error_of(&listener.next_msg().text().parse().unwrap()), STREAM_NOT_FOUND, "{stream}");
        assert_eq!(api.messages(&stream), 1, "{stream}");
    }
}

#[test]
fn streams_that_have_come_and_gone_are_no_load() {
    skip_on_peer("it has no logs");
    let dir = tempfile::tempdir().unwrap();
    let server = on(dir.path(), 4).start();
    let mut api = JsApi::new(server.client_on(0));
    // One name, so that all of them go to one log, and then many.
    let passing = std::iter::repeat_n("T".to_owned(), 20).chain((0..201).map(|nth| format!("T{nth}")));
    let requests = Vec::from_iter(passing.map(|stream| {
        let config = json!({"name": stream, "storage": "memory"}).to_string();
        request(&format!("CREATE.{stream}"), "_JS", &config) + &request(&format!("DELETE.{stream}"), "_JS", "")
    }));
    api.0.send(requests.concat());
    for answer in api.0.next_msgs(2 * requests.len()) {
        assert_eq!(error_of(&answer.text().parse().unwrap()), 0);
    }
    fill(&server, &names("S"));
    drop(server);
    assert_eq!(streams_by_log(dir.path(), &[]), [4; 4]);
}

/// The last log is emptied for one start, in which its streams are restored from backups, some of them into lower logs.
/// What they replace was created after the backup, or restored from it too.
#[test]
fn a_restored_twin_is_as_late_as_its_restore() {
    skip_on_peer("it has no logs");
    for was_restored in [false, true] {
        let dir = tempfile::tempdir().unwrap();
        let (store, away, streams) = (dir.path().join("store"), dir.path().join("away"), &names("S")[..9]);
        let last = store.join("log-002");
        let server = on(&store, 3).start();
        fill(&server, streams);
        let mut api = JsApi::new(server.client());
        let mut backups = Vec::from_iter(streams.iter().map(|stream| (stream, api.backup(stream))));
        for (stream, (request, chunks)) in &backups {
            api.expect(&format!("STREAM.DELETE.{stream}"), &Value::Null);
            if was_restored {
                api.restore(stream, request, chunks);
            } else {
                // Not by a second client, which would get the answers of this one.
                assert_eq!(api.create_stream(stream, &json!({}))["error"], Value::Null, "{stream}");
                api.store(stream, 1);
            }
        }
        drop(server);

        fs::rename(&last, &away).and_then(|()| fs::create_dir(&last)).unwrap();
        let server = on(&store, 3).start();
        fill(&server, &names("FILLER")[..3]);
        let mut api = JsApi::new(server.client());
        backups.retain(|(stream, _)| error_of(&api.request(&format!("STREAM.INFO.{stream}"), &Value::Null)) != 0);
        for (stream, (request, chunks)) in &backups {
            api.restore(stream, request, chunks);
            api.store(stream, 5);
        }
        drop(server);

        fs::remove_dir_all(&last).and_then(|()| fs::rename(&away, &last)).unwrap();
        let server = on(&store, 3).start();
        server.await_stderr("Server is ready");
        assert_eq!(server.stderr().matches("of log 2 is kept and not served").count(), 2, "{}", server.stderr());
        let mut api = JsApi::new(server.client());
        assert_eq!(backups.iter().filter(|(stream, _)| api.messages(stream) == 6).count(), 2);
        drop(server);
        assert_eq!(streams_by_log(&store, &[]), [4, 4, 3], "no twin is deleted");
    }
}

/// A request about a stream, as it is sent.
fn request(call: &str, reply: &str, body: &str) -> String {
    format!("PUB $JS.API.STREAM.{call} {reply} {}\r\n{body}\r\n", body.len())
}
