//! The files of a real server: they shrink when it is idle, stay near `max_file_store`, and lose what is erased.

use std::fs;
use std::path::{Path, PathBuf};

use serde_json::{Value, json};

use crate::support::config::Config;
use crate::support::js_api::{JsApi, error_of};
use crate::support::{PATIENCE, Server, skip_on_peer, wait_until};

const MIB: u64 = 1 << 20;

fn start(store: &Path, more: &str) -> (Server, JsApi) {
    let server = Config::new(&format!("jetstream {{ store_dir: {store:?}, {more} }}")).server().shards(2).start();
    let api = JsApi::new(server.requester());
    (server, api)
}

/// The files of all logs. Any of them may be removed before it is looked at.
fn files(store: &Path) -> impl Iterator<Item = PathBuf> {
    let entries = |dir: &Path| fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    entries(store).flat_map(move |log| entries(&log))
}

fn file_bytes(store: &Path) -> u64 {
    files(store).filter_map(|file| file.metadata().ok()).map(|file| file.len()).sum()
}

#[test]
fn an_idle_server_gives_the_space_of_deleted_streams_back() {
    if skip_on_peer("the files are Leat's") {
        return;
    }
    let store = tempfile::tempdir().unwrap();
    let (_server, mut api) = start(store.path(), "");
    let (names, payload) = (["A", "B", "C", "D"], "x".repeat(200_000));
    for name in names {
        api.create_stream(name, &json!({}));
        (0..40).for_each(|_| assert_eq!(error_of(&api.ask(name, &payload)), 0));
    }
    api.create_stream("KEPT", &json!({}));
    api.store("KEPT", 3);
    assert!(file_bytes(store.path()) > 30 * MIB);
    for name in names {
        api.expect(&format!("STREAM.DELETE.{name}"), &Value::Null);
    }
    wait_until("the files shrink", PATIENCE, || file_bytes(store.path()) <= 16 * MIB);
    assert_eq!(api.expect("STREAM.MSG.GET.KEPT", &json!({"seq": 3}))["message"]["data"], "eA==");
}

#[test]
fn files_stay_near_the_limit_while_keys_are_overwritten() {
    if skip_on_peer("the files are Leat's") {
        return;
    }
    let store = tempfile::tempdir().unwrap();
    let (_server, mut api) = start(store.path(), "max_file_store: 20MB");
    api.create_stream("KEYS", &json!({"subjects": ["key.*"], "max_msgs_per_subject": 1}));
    let (mut rng, payload) = (fastrand::Rng::with_seed(1), "x".repeat(100_000));
    for _ in 0..600 {
        assert_eq!(error_of(&api.ask(&format!("key.{}", rng.u8(..180)), &payload)), 0);
        let bytes = file_bytes(store.path());
        assert!(bytes <= 44 * MIB, "{bytes} bytes");
    }
}

#[test]
fn compression_leaves_no_original() {
    if skip_on_peer("the files are Leat's") {
        return;
    }
    let store = tempfile::tempdir().unwrap();
    let (_server, mut api) = start(store.path(), "");
    api.create_stream("A", &json!({"compression": "s2"}));
    let payload = "a secret ".repeat(5000);
    // The last few may stay as they are.
    let (later, secrets) = ("nothing  ".repeat(5000), std::iter::repeat_n(&payload, 100));
    secrets.chain([&later; 50]).for_each(|payload| assert_eq!(error_of(&api.ask("A", payload)), 0));
    let originals = || {
        let contents = files(store.path()).filter_map(|file| fs::read(file).ok());
        contents.map(|content| memchr::memmem::find_iter(&content, &payload).count()).sum::<usize>()
    };
    wait_until("the originals leave the disk", PATIENCE, || originals() == 0);
    assert_eq!(api.messages("A"), 150);
}

#[test]
fn erased_messages_leave_the_disk_also_after_a_kill() {
    if skip_on_peer("the files are Leat's") {
        return;
    }
    let store = tempfile::tempdir().unwrap();
    let (mut server, mut api) = start(store.path(), "");
    api.create_stream("A", &json!({}));
    let has_secret = || {
        let mut contents = files(store.path()).filter_map(|file| fs::read(file).ok());
        contents.any(|content| memchr::memmem::find(&content, b"a secret").is_some())
    };
    for is_killed in [false, true] {
        let seqs = [(); 5].map(|()| api.ask("A", "a secret")["seq"].clone());
        assert!(has_secret());
        for seq in seqs {
            api.expect("STREAM.MSG.DELETE.A", &json!({"seq": seq}));
        }
        if is_killed {
            server.kill();
            (server, api) = start(store.path(), "");
        }
        wait_until("the secret leaves the disk", PATIENCE, || !has_secret());
    }
}
