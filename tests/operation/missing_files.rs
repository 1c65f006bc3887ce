//! A store that lacks files is not healthy until they are back, its streams are repaired, or the loss is accepted.

use std::fs;
use std::path::{Path, PathBuf};

use serde_json::json;

use crate::support::cluster::Cluster;
use crate::support::config::Config;
use crate::support::js_api::JsApi;

use crate::support::{Server, TIMEOUT, skip_on_peer, wait_for};

const TEXT: &str = "jetstream { store_dir: store }\nleat { segment_size: 1MB }";

/// The file of a store that has this text.
fn file_with(store: &Path, text: &str) -> PathBuf {
    let files = fs::read_dir(store.join("log-000")).expect("a log").map(|entry| entry.expect("an entry").path());
    let mut segments = files.filter(|path| path.extension().is_some_and(|it| it == "segment"));
    let has_it = |path: &PathBuf| memchr::memmem::find(&fs::read(path).expect("a file"), text.as_bytes()).is_some();
    segments.find(has_it).expect("the text was stored")
}

/// Stores some files' worth of messages in a stream. The middle one and the last one can be found.
fn fill(mut store: impl FnMut(&str)) {
    for nth in 0..40 {
        let mark = [(20, "the middle"), (39, "the end")].into_iter().find(|(at, _)| *at == nth).unwrap_or_default().1;
        store(&format!("{mark}{}", "x".repeat(200_000)));
    }
}

/// A server that has ended by `signal`, with the streams `QUIET` and `BUSY`.
fn stopped(signal: i32) -> (Config, Server, PathBuf) {
    skip_on_peer("its files are others");
    let config = Config::new(TEXT);
    let mut server = config.server().shards(1).monitor().start();
    let mut api = JsApi::new(server.requester());
    ["QUIET", "BUSY"].into_iter().for_each(|name| _ = api.create_stream(name, &json!({})));
    api.store("QUIET", 1);
    fill(|text| _ = api.ask("BUSY", text));
    server.signal(signal);
    server.wait_exit(TIMEOUT).expect("it ends");
    let store = server.dir().join("store");
    (config, server, store)
}

fn health(server: &Server) -> String {
    let health = server.get("/healthz").json();
    health["error"].as_str().unwrap_or("ok").to_owned()
}

#[test]
fn an_old_file_names_its_streams_until_it_is_back_or_they_are_deleted() {
    let (_config, mut server, store) = stopped(libc::SIGTERM);
    let file = file_with(&store, "the middle");
    let content = fs::read(&file).unwrap();
    fs::remove_file(&file).unwrap();
    for _ in 0..2 {
        server.restart_same_port();
        let said = health(&server);
        assert!(said.contains("affected: stream '$G > BUSY';") && said.contains("--accept_loss"), "{said}");
        assert_eq!(server.get("/healthz?js-server-only=true").status, 200);
    }
    server.kill();
    fs::write(&file, content).unwrap();
    server.restart_same_port();
    assert_eq!(health(&server), "ok");

    server.kill();
    fs::remove_file(&file).unwrap();
    server.restart_same_port();
    assert_ne!(health(&server), "ok");
    JsApi::new(server.requester()).expect("STREAM.DELETE.BUSY", &json!({}));
    assert_eq!(health(&server), "ok");
}

#[test]
fn a_lost_end_outlasts_later_writes_and_is_accepted_once() {
    let (config, mut server, store) = stopped(libc::SIGKILL);
    fs::remove_file(file_with(&store, "the end")).unwrap();
    server.restart_same_port();
    let mut api = JsApi::new(server.requester());
    api.create_stream("NEW", &json!({}));
    (0..20).for_each(|_| _ = api.ask("NEW", &"y".repeat(200_000)));
    server.restart_same_port();
    let said = health(&server);
    assert!(said.contains("'$G > QUIET', stream '$G > BUSY', any stream that was only in those files"), "{said}");

    for text in [&TEXT.replace("leat {", "leat { accept_loss: true,"), TEXT] {
        config.rewrite(text);
        server.restart_same_port();
        assert_eq!(health(&server), "ok");
    }
    server.kill();
    fs::remove_file(file_with(&store, "the middle")).unwrap();
    server.restart_same_port();
    assert_ne!(health(&server), "ok");
}

#[test]
fn a_file_that_was_copied_while_it_was_written_is_a_loss_and_a_larger_one_counts_again() {
    let (config, mut server, store) = stopped(libc::SIGTERM);
    let file = file_with(&store, "the middle");
    let mut content = fs::read(&file).unwrap();
    content[300_000..].fill(0);
    fs::write(&file, content).unwrap();
    server.restart_same_port();
    assert!(health(&server).contains("affected: stream '$G > BUSY';"));
    config.rewrite(&TEXT.replace("leat {", "leat { accept_loss: true,"));
    server.restart_same_port();
    server.kill();
    config.rewrite(TEXT);
    fs::remove_file(&file).unwrap();
    server.restart_same_port();
    assert!(health(&server).contains("are missing"));
}

#[test]
fn an_empty_log_is_a_loss() {
    let (_config, mut server, store) = stopped(libc::SIGTERM);
    fs::remove_dir_all(store.join("log-000")).and_then(|()| fs::create_dir(store.join("log-000"))).unwrap();
    for _ in 0..2 {
        server.restart_same_port();
        assert!(health(&server).contains("its directory was empty"));
    }
}

#[test]
fn a_cluster_repairs_its_replicas_and_names_what_had_none() {
    skip_on_peer("its files are others");
    let mut cluster = Cluster::start_with(&[1; 3], |_, settings| settings.top += "\nleat { segment_size: 1MB }");
    let mut caller = cluster.caller(0);
    caller.expect("STREAM.CREATE.R", &json!({"name": "R", "num_replicas": 3}));
    fill(|text| assert!(caller.insist("R", &[], text)["error"].is_null()));
    caller.expect("STREAM.CREATE.P", &json!({"name": "P"}));
    cluster.await_current("R");
    let home = cluster.await_leader("P");
    cluster.kill(home);
    let store = cluster[home].dir().join("store");
    let files = ["the middle", "the end", r#""name":"P""#].map(|text| file_with(&store, text));
    files.into_iter().for_each(|file| _ = fs::remove_file(file));
    cluster.restart(home);
    wait_for("the single replica is named", TIMEOUT, || {
        health(&cluster[home]).contains("affected: stream 'A > P';").then_some(())
    });
    cluster.caller(home).insist("$JS.API.STREAM.DELETE.P", &[], "");
    cluster.await_healthy();
}
