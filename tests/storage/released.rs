//! Stores in which released versions have kept JetStream open whole, and are whole after a kill.
//!
//! `stores/COMMIT-HOW.tar.xz` holds a store, its `leat.conf`, and `expected.json`: by user and stream, what that version
//! answered. `clean` and `kill` have two logs and streams of all kinds. In `torn` the write of an atomic batch has lost
//! its end, and later messages have the same numbers. With three shards each store gets another log.

use std::fs;
use std::path::Path;
use std::time::Duration;

use data_encoding::{BASE64, HEXLOWER};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use super::added_cores::names;
use crate::support::js_api::{JsApi, error_of};
use crate::support::{Server, run_with, shard_suite, skip_on_peer, unpack_store, wait_until};

shard_suite!(one_shard = 1, two_shards = 2, three_shards = 3 => {
    after_a_clean_stop,
    after_a_kill,
    encrypted,
    with_a_torn_batch_that_is_cleaned,
});

const NO_MESSAGE: u64 = 10037;

fn after_a_clean_stop(shards: usize) {
    opens_whole(shards, "494b771-clean", |_, _| {});
}

fn after_a_kill(shards: usize) {
    opens_whole(shards, "494b771-kill", |_, _| {});
}

fn encrypted(shards: usize) {
    opens_whole(shards, "494b771-encrypted", |_, _| {});
}

fn with_a_torn_batch_that_is_cleaned(shards: usize) {
    opens_whole(shards, "494b771-torn", |server, store| {
        let has_torn_batch = || {
            let files = fs::read_dir(store.join("log-000")).unwrap();
            let mut contents = files.filter_map(|file| fs::read(file.ok()?.path()).ok());
            contents.any(|content| memchr::memmem::find(&content, b"TORN-PART").is_some())
        };
        assert!(has_torn_batch());
        // Erasing a message has its segment cleaned. Of so many streams one goes to the first log.
        let mut api = api_of(server, "a");
        let others = names("OTHER");
        for stream in &others {
            api.create_stream(stream, &json!({}));
            api.store(stream, 1);
        }
        for stream in &others {
            api.expect(&format!("STREAM.MSG.DELETE.{stream}"), &json!({"seq": 1}));
        }
        wait_until("the torn batch to leave the disk", Duration::from_secs(30), || !has_torn_batch());
    });
}

/// `meanwhile` gets the server and its store before the kill.
fn opens_whole(shards: usize, name: &str, meanwhile: impl FnOnce(&Server, &Path)) {
    skip_on_peer(name);
    let dir = tempfile::tempdir().unwrap();
    unpack_store(&format!("storage/stores/{name}"), dir.path());
    let store = dir.path().join("store");
    let key = name.ends_with("encrypted").then_some(("LEAT_STORE_KEY", "a key for this sample"));
    let verified = run_with(&["store", "verify", store.to_str().unwrap()], key.as_slice());
    assert_eq!(verified.code, Some(0), "{}", verified.stdout);

    let expected: Value = serde_json::from_slice(&fs::read(dir.path().join("expected.json")).unwrap()).unwrap();
    let start = || Server::builder().shards(shards).working_dir(dir.path()).args(&["-c", "leat.conf"]).start();
    let mut server = start();
    compare(&server, &expected);
    meanwhile(&server, &store);
    server.kill();
    compare(&start(), &expected);
}

fn api_of(server: &Server, user: &str) -> JsApi {
    JsApi::new(server.connect().login(&json!({"verbose": false, "user": user, "pass": user})))
}

fn compare(server: &Server, expected: &Value) {
    for (user, streams) in expected.as_object().unwrap().iter().filter(|(key, _)| *key != "about") {
        let mut api = api_of(server, user);
        for (stream, expected) in streams.as_object().unwrap() {
            assert_eq!(describe(&mut api, stream), *expected, "{stream} of {user}");
        }
    }
}

/// A stream in the form of `expected.json`.
fn describe(api: &mut JsApi, stream: &str) -> Value {
    let state = api.expect(&format!("STREAM.INFO.{stream}"), &Value::Null)["state"].take();
    let mut digest = Sha256::new();
    for seq in state["first_seq"].as_u64().unwrap()..=state["last_seq"].as_u64().unwrap() {
        let answer = api.request(&format!("STREAM.MSG.GET.{stream}"), &json!({"seq": seq}));
        if error_of(&answer) != NO_MESSAGE {
            let text = |member: &str| answer["message"][member].as_str().unwrap_or_default();
            digest.update(format!("{seq} {} {} ", text("subject"), text("time")));
            digest.update(BASE64.decode(text("hdrs").as_bytes()).unwrap());
            digest.update(BASE64.decode(text("data").as_bytes()).unwrap());
        }
    }
    let mut consumers = json!({});
    for info in api.expect(&format!("CONSUMER.LIST.{stream}"), &Value::Null)["consumers"].as_array().unwrap() {
        consumers[info["name"].as_str().unwrap()] = json!({
            "delivered": info["delivered"]["stream_seq"],
            "num_ack_pending": info["num_ack_pending"],
            "num_pending": info["num_pending"],
        });
    }
    json!({
        "messages": state["messages"],
        "first_seq": state["first_seq"],
        "last_seq": state["last_seq"],
        "sha256": HEXLOWER.encode(&digest.finalize()),
        "consumers": consumers,
    })
}
