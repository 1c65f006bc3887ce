//! A store that has grown onto further cores and disks keeps every acknowledged message: with more data than its caches
//! hold, through kills and cleaning, and with any number of cores.

use std::fs;
use std::path::Path;

use data_encoding::BASE64;
use serde_json::{Value, json};

use super::added_cores::{names, on, streams_by_log};
use crate::support::js_api::JsApi;
use crate::support::{Server, TIMEOUT, skip_on_peer, wait_until};

/// With two streams in a log, that is more than its cache or one segment holds.
const MESSAGES: u64 = 15;
const MESSAGE_BYTES: usize = 50_000;
/// The first message of each stream. Erasing it has its segment cleaned.
const ERASED: &str = "TO-BE-ERASED";

#[test]
fn placed_streams_survive_kills_cleaning_and_other_cores() {
    skip_on_peer("it has no logs");
    let dir = tempfile::tempdir().unwrap();
    let (store, streams) = (dir.path().join("store"), &names("S")[..6]);
    ["a", "b"].into_iter().for_each(|disk| fs::create_dir(dir.path().join(disk)).unwrap());
    let small = |shards| on(&store, shards).args(&["--cache_size", "1MiB", "--segment_size", "1MiB"]);
    let on_disks = |shards| small(shards).working_dir(dir.path()).args(&["--data_dirs", "a,b"]).start();

    fill_and_kill(small(1).start(), &streams[..2]);
    fill_and_kill(on_disks(3), &streams[2..]);
    assert_eq!(streams_by_log(&store, &[]), [2, 2, 2]);
    assert!(store.join("log-001").is_symlink() && store.join("log-002").is_symlink());

    let mut server = on_disks(2);
    assert_whole(&server, streams);
    let logs = ["log-000", "log-001", "log-002"].map(|log| store.join(log));
    assert!(logs.iter().all(|log| has_erased(log)));
    let mut api = JsApi::new(server.client());
    for stream in streams {
        api.expect(&format!("STREAM.MSG.DELETE.{stream}"), &json!({"seq": 1}));
    }
    for log in &logs {
        wait_until("the log is cleaned", 3 * TIMEOUT, || !has_erased(log));
    }
    server.kill();

    let server = on_disks(4);
    server.await_stderr("The store has grown from 3 to 4 logs");
    assert_whole(&server, streams);
}

/// The kill comes while further messages are under way.
fn fill_and_kill(mut server: Server, streams: &[String]) {
    let mut api = JsApi::new(server.client());
    for stream in streams {
        assert_eq!(api.create_stream(stream, &json!({}))["error"], Value::Null, "{stream}");
        assert_eq!(api.ask(stream, ERASED)["seq"], 1, "{stream}");
    }
    for seq in 2..=MESSAGES {
        streams.iter().for_each(|stream| assert_eq!(api.ask(stream, &payload(stream, seq))["seq"], seq, "{stream}"));
    }
    streams.iter().for_each(|stream| api.0.publish(stream, payload(stream, MESSAGES + 1)));
    server.kill();
}

fn assert_whole(server: &Server, streams: &[String]) {
    let mut api = JsApi::new(server.client());
    for stream in streams {
        for seq in 2..=MESSAGES {
            let answer = api.expect(&format!("STREAM.MSG.GET.{stream}"), &json!({"seq": seq}));
            let is_whole = answer["message"]["data"] == BASE64.encode(payload(stream, seq).as_bytes());
            assert!(is_whole, "message {seq} of {stream}");
        }
    }
    assert!(server.get_json("/varz")["leat"]["store"]["cache_misses"].as_u64() > Some(0));
}

fn payload(stream: &str, seq: u64) -> String {
    let word = format!("{stream}.{seq} ");
    word.repeat(MESSAGE_BYTES / word.len())
}

fn has_erased(log: &Path) -> bool {
    let mut contents = fs::read_dir(log).unwrap().filter_map(|file| fs::read(file.ok()?.path()).ok());
    contents.any(|content| memchr::memmem::find(&content, ERASED.as_bytes()).is_some())
}
