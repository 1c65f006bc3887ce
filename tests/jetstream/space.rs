//! The files of a real server: they shrink when it is idle, stay near `max_file_store`, and lose what is erased.

use std::fs;
use std::path::{Path, PathBuf};

use serde_json::{Value, json};

use crate::support::config::Config;
use crate::support::js_api::{JsApi, error_of};
use crate::support::{Server, TIMEOUT, skip_on_peer, wait_until};

const MIB: u64 = 1 << 20;

fn start(more: &str) -> (Server, JsApi, Config) {
    let config = Config::new(&format!("jetstream {{ store_dir: store, {more} }}"));
    let server = config.server().shards(2).start();
    let api = JsApi::new(server.requester());
    (server, api, config)
}

/// The files of all logs of one process. Any of them may be removed before it is looked at.
fn files(process: &Server) -> impl Iterator<Item = PathBuf> {
    let entries = |dir: &Path| fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    entries(&process.dir().join("store")).flat_map(move |log| entries(&log))
}

/// The size of the largest store.
fn file_bytes(server: &Server) -> u64 {
    let bytes = |process| files(process).filter_map(|file| file.metadata().ok()).map(|file| file.len()).sum();
    server.processes().map(bytes).max().expect("there is a process")
}

fn is_on_disk(server: &Server, text: &str) -> bool {
    let mut contents = server.processes().flat_map(files).filter_map(|file| fs::read(file).ok());
    contents.any(|content| memchr::memmem::find(&content, text.as_bytes()).is_some())
}

#[test]
fn an_idle_server_gives_the_space_of_deleted_streams_back() {
    skip_on_peer("the files are Leat's");
    let (server, mut api, _config) = start("");
    let (names, payload) = (["A", "B", "C", "D"], "x".repeat(200_000));
    for name in names {
        api.create_stream(name, &json!({}));
        (0..40).for_each(|_| assert_eq!(error_of(&api.ask(name, &payload)), 0));
    }
    api.create_stream("KEPT", &json!({}));
    api.store("KEPT", 3);
    assert!(file_bytes(&server) > 30 * MIB);
    for name in names {
        api.expect(&format!("STREAM.DELETE.{name}"), &Value::Null);
    }
    wait_until("the files shrink", TIMEOUT, || file_bytes(&server) <= 16 * MIB);
    assert_eq!(api.expect("STREAM.MSG.GET.KEPT", &json!({"seq": 3}))["message"]["data"], "eA==");
}

#[test]
fn files_stay_near_the_limit_while_keys_are_overwritten() {
    skip_on_peer("the files are Leat's");
    let (server, mut api, _config) = start("max_file_store: 20MB");
    api.create_stream("KEYS", &json!({"subjects": ["key.*"], "max_msgs_per_subject": 1}));
    let (mut rng, payload) = (fastrand::Rng::with_seed(1), "x".repeat(100_000));
    for _ in 0..600 {
        assert_eq!(error_of(&api.ask(&format!("key.{}", rng.u8(..180)), &payload)), 0);
        let bytes = file_bytes(&server);
        assert!(bytes <= 44 * MIB, "{bytes} bytes");
    }
}

#[test]
fn a_reload_raises_the_limits_of_the_server() {
    let limits = |megabytes| format!("max_file_store: {megabytes}MB, max_memory_store: {megabytes}MB");
    let (server, mut api, config) = start(&limits(1));
    let reload =
        |megabytes| config.reload(&server, &format!("jetstream {{ store_dir: store, {} }}", limits(megabytes)));
    let (kinds, payload) = (["file", "memory"], "x".repeat(200_000));
    let fill = |api: &mut JsApi, name| (0..100).take_while(|_| error_of(&api.ask(name, &payload)) == 0).count();
    for kind in kinds {
        api.create_stream(kind, &json!({"storage": kind}));
        assert_eq!(fill(&mut api, kind), 6, "{kind}");
    }
    let said = reload(3);
    assert!(said.contains("Reloaded: JetStream max_file_store = "), "{said}");
    assert!(reload(2).contains("config reload not supported for "));
    for kind in kinds {
        assert_eq!(fill(&mut api, kind), 10, "{kind}");
    }
    reload(10);
    for kind in kinds {
        api.create_stream(&format!("large-{kind}"), &json!({"storage": kind, "max_bytes": 5 * MIB}));
    }
}

#[test]
fn compression_leaves_no_original() {
    skip_on_peer("the files are Leat's");
    let (server, mut api, _config) = start("");
    api.create_stream("A", &json!({"compression": "s2"}));
    let payload = "a secret ".repeat(5000);
    // The last few may stay as they are.
    let (later, secrets) = ("nothing  ".repeat(5000), std::iter::repeat_n(&payload, 100));
    secrets.chain([&later; 50]).for_each(|payload| assert_eq!(error_of(&api.ask("A", payload)), 0));
    wait_until("the originals leave the disk", TIMEOUT, || !is_on_disk(&server, &payload));
    assert_eq!(api.messages("A"), 150);
}

#[test]
fn erased_messages_leave_the_disk_also_after_a_kill() {
    skip_on_peer("the files are Leat's");
    let (mut server, mut api, _config) = start("");
    api.create_stream("A", &json!({}));
    for is_killed in [false, true] {
        let seqs = [(); 5].map(|()| api.ask("A", "a secret")["seq"].clone());
        assert!(is_on_disk(&server, "a secret"));
        for seq in seqs {
            api.expect("STREAM.MSG.DELETE.A", &json!({"seq": seq}));
        }
        if is_killed {
            server.restart_same_port();
            api = JsApi::new(server.requester());
        }
        wait_until("the secret leaves the disk", TIMEOUT, || !is_on_disk(&server, "a secret"));
    }
}
