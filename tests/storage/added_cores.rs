//! Cores that are added to a server store new streams, and what the store had stays whole with any number of cores.

use std::fs;
use std::path::Path;

use serde_json::{Value, json};

use crate::support::config::Config;
use crate::support::js_api::JsApi;
use crate::support::small_disk::SmallDisk;
use crate::support::{Server, ServerBuilder, run, run_with, skip_on_peer};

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
    if skip_on_peer("it has no logs") {
        return;
    }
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
    assert!(counts.len() == 3 && counts[0] >= 16 && !counts.contains(&0), "{counts:?}");
    assert_eq!(counts.iter().sum::<usize>(), 32);
    assert_messages(&on(store, 2).start(), &[old, new].concat(), 1);

    fs::remove_dir_all(store.join("log-002")).unwrap();
    assert!(on(store, 3).start_in_vain().stderr.contains("log-002 is missing"));
    assert!(run(&["store", "verify", store.to_str().unwrap()]).stdout.contains("log-002: a log is missing"));
}

#[test]
fn an_added_log_is_encrypted_and_has_the_key() {
    if skip_on_peer("it has no logs") {
        return;
    }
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
    let Some(disk) = SmallDisk::of_mebibytes(24).filter(|_| !skip_on_peer("it has no logs")) else { return };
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
    if skip_on_peer("it has no logs") {
        return;
    }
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
    if skip_on_peer("it has no logs") {
        return;
    }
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
