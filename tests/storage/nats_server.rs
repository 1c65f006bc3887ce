//! Streams that a real nats-server has stored (`nats_server/make.py`) come into a store as that server described them.

use std::fs;
use std::path::Path;
use std::process::Command;

use leat::io::disk::store_directory::StoreDirectory;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::storage::store_tool::content;
use crate::support::config::Config;
use crate::support::js_api::JsApi;
use crate::support::{Finished, Server, TIMEOUT, run, skip_on_peer, wait_until};

const ACCOUNTS: &str = "accounts {
  SHOP { jetstream: enabled, users: [ { user: SHOP, password: p } ] }
  LAB { jetstream: enabled, users: [ { user: LAB, password: p } ] }
}";

/// The store that is part of the tests, in a place of its own.
fn copied() -> TempDir {
    let directory = TempDir::new().unwrap();
    let from = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/storage/nats_server/jetstream");
    let copied = Command::new("cp").arg("-r").arg(from).arg(directory.path()).status();
    assert!(copied.unwrap().success());
    directory
}

fn import(from: &Path, to: &Path) -> Finished {
    run(&["store", "import", from.to_str().unwrap(), "-sd", to.to_str().unwrap()])
}

/// What a server says of a stream, in the words of `expected.json`.
fn told(api: &mut JsApi, stream: &str) -> Value {
    let state = api.expect(&format!("STREAM.INFO.{stream}"), &Value::Null)["state"].take();
    let number = |value: &Value| value.as_u64().unwrap_or(0);
    let mut consumers = serde_json::Map::new();
    let listed = api.expect(&format!("CONSUMER.LIST.{stream}"), &Value::Null);
    for info in listed["consumers"].as_array().unwrap() {
        let place = |pair: &Value| json!([pair["consumer_seq"], pair["stream_seq"]]);
        let told = json!({
            "delivered": place(&info["delivered"]),
            "ack_floor": place(&info["ack_floor"]),
            "num_ack_pending": info["num_ack_pending"],
            "num_redelivered": info["num_redelivered"],
            "num_pending": info["num_pending"],
        });
        consumers.insert(info["name"].as_str().unwrap().to_owned(), told);
    }
    let mut content = crc32fast::Hasher::new();
    for seq in number(&state["first_seq"])..=number(&state["last_seq"]) {
        let answer = api.request(&format!("STREAM.MSG.GET.{stream}"), &json!({ "seq": seq }));
        if let Some(message) = answer.get("message") {
            content.update(format!("{seq}\n").as_bytes());
            for part in ["subject", "time", "hdrs", "data"] {
                content.update(format!("{}\n", message[part].as_str().unwrap_or_default()).as_bytes());
            }
        }
    }
    let state = json!({
        "messages": state["messages"],
        "first_seq": state["first_seq"],
        "last_seq": state["last_seq"],
        "last_ts": state["last_ts"],
        "num_deleted": number(&state["num_deleted"]),
    });
    json!({ "state": state, "consumers": consumers, "content": content.finalize() })
}

/// The subject of the last message in `COPIES`.
fn copied_last(api: &mut JsApi) -> Value {
    let state = api.expect("STREAM.INFO.COPIES", &Value::Null)["state"].take();
    api.expect("STREAM.MSG.GET.COPIES", &json!({ "seq": state["last_seq"] }))["message"]["subject"].take()
}

#[test]
fn streams_come_in_as_they_were() {
    skip_on_peer("streams_come_in_as_they_were");
    let (from, to) = (copied(), TempDir::new().unwrap());
    // As versions before 2.11 leave a consumer that has delivered nothing.
    fs::remove_file(from.path().join("jetstream/SHOP/streams/ORDERS/obs/fresh/o.dat")).unwrap();
    let before = content(from.path());
    let imported = import(from.path(), to.path());
    let text = "LAB > COPIES: 4 messages, 0 consumers\nLAB > LATEST: 4 messages, 0 consumers\nLAB > PACKED: 42 messages, 0 consumers\n\
                SHOP > EMPTIED: 0 messages, 0 consumers\nSHOP > ORDERS: 36 messages, 3 consumers\n";
    assert_eq!((imported.code, &*imported.stdout, &*imported.stderr), (Some(0), text, ""));
    assert_eq!(content(from.path()), before);

    let expected: Value = serde_json::from_str(include_str!("nats_server/expected.json")).unwrap();
    let config = Config::new(ACCOUNTS);
    let server = config.server().args(&["-js", "-sd", to.path().to_str().unwrap()]).start();
    for (account, streams) in expected.as_object().unwrap() {
        let login = json!({ "user": account, "pass": "p", "verbose": false });
        let mut api = JsApi::new(server.connect().login(&login));
        for (stream, expected) in streams.as_object().unwrap() {
            assert_eq!(&told(&mut api, stream), expected, "{account} > {stream}");
        }
        if account == "LAB" {
            // What has been copied is not copied again.
            api.store("latest.new", 1);
            wait_until("a message is copied", TIMEOUT, || copied_last(&mut api) == "latest.new");
            let copies = api.expect("STREAM.INFO.COPIES", &Value::Null)["state"].take();
            assert_eq!((&copies["messages"], &copies["last_seq"]), (&json!(5), &json!(5)));
        }
    }
}

#[test]
fn what_cannot_be_taken_is_named() {
    skip_on_peer("what_cannot_be_taken_is_named");
    let (from, to) = (copied(), TempDir::new().unwrap());
    let accounts = from.path().join("jetstream");
    fs::rename(accounts.join("SHOP"), accounts.join("$G")).unwrap();
    let orders = accounts.join("$G/streams/ORDERS");
    fs::write(accounts.join("LAB/streams/PACKED/meta.key"), "").unwrap();
    let meta = fs::read_to_string(orders.join("meta.inf")).unwrap();
    fs::write(orders.join("meta.inf"), meta.replace("\"num_replicas\":1", "\"num_replicas\":3")).unwrap();

    let imported = import(from.path(), to.path());
    let lines: Vec<&str> = imported.stdout.lines().collect();
    assert_eq!((imported.code, lines.len()), (Some(1), 7), "{}{}", imported.stdout, imported.stderr);
    assert_eq!(lines[0], "$G > EMPTIED: 0 messages, 0 consumers");
    assert!(lines[1].starts_with("damage: ") && lines[1].contains("/ORDERS/meta.inf: meta.sum has another checksum"));
    assert_eq!(lines[2], "$G > ORDERS: 36 messages, 3 consumers");
    assert_eq!(lines[3], "note: $G > ORDERS: it had 3 replicas, and has 1 now");
    assert_eq!(lines[5], "LAB > LATEST: 4 messages, 0 consumers");
    assert!(lines[6].starts_with("LAB > PACKED: left out: it is encrypted"), "{}", lines[6]);

    // What is there is left alone.
    let again = import(from.path(), to.path());
    assert_eq!(again.code, Some(1));
    assert!(again.stdout.contains("$G > ORDERS: left out: stream name already in use"), "{}", again.stdout);

    let server = Server::builder().args(&["-js", "-sd", to.path().to_str().unwrap()]).start();
    let in_use = import(from.path(), to.path());
    assert_eq!((in_use.code, &*in_use.stdout), (Some(2), ""));
    assert!(in_use.stderr.contains(&format!("in use by process {}", server.pid())), "{}", in_use.stderr);
    let nothing = import(to.path(), from.path());
    assert_eq!((nothing.code, &*nothing.stdout), (Some(2), ""));
    assert!(nothing.stderr.contains("no streams of nats-server"), "{}", nothing.stderr);
}

/// As an earlier version has left the directory, which started with an empty store.
#[test]
fn a_server_beside_such_streams_says_how_they_come_in() {
    skip_on_peer("a_server_beside_such_streams_says_how_they_come_in");
    let directory = copied();
    drop(StoreDirectory::open(directory.path(), 1).unwrap());
    let path = directory.path().to_str().unwrap();
    let hint = format!("leat store import {path} --store_dir {path}");
    let start = || Server::builder().args(&["-js", "-sd", path]).start();
    start().await_stderr(&hint);
    assert_eq!(import(directory.path(), directory.path()).code, Some(0));
    let server = start();
    server.await_stderr("Server is ready");
    assert!(!server.stderr().contains(&hint), "{}", server.stderr());
}

#[test]
fn a_running_server_is_to_stop_first() {
    skip_on_peer("a_running_server_is_to_stop_first");
    let (from, to) = (copied(), TempDir::new().unwrap());
    // As the server has it, for as long as it runs.
    let open = fs::File::open(from.path().join("jetstream/SHOP/streams/ORDERS/msgs/1.blk")).unwrap();
    let refused = import(from.path(), to.path());
    let text = format!("in use by process {}; stop it first", std::process::id());
    assert!(refused.code == Some(2) && refused.stderr.contains(&text), "{}", refused.stderr);
    assert!(content(to.path()).is_empty());
    drop(open);
    assert_eq!(import(from.path(), to.path()).code, Some(0));
}
