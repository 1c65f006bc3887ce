//! Only its owner has access to a store, whatever has made its files. One that is open to all gets a warning.

#![allow(clippy::unwrap_used, reason = "whatever goes wrong here fails the test")]

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::process::Command;

use serde_json::json;

use crate::support::config::Config;
use crate::support::js_api::JsApi;
use crate::support::{TIMEOUT, run, skip_on_peer};

const WARNING: &str = "is open to all users of this machine";

fn assert_private(path: &Path) {
    let mode = fs::metadata(path).unwrap().mode() & 0o777;
    assert_eq!(format!("{mode:o}"), if path.is_dir() { "700" } else { "600" }, "{}", path.display());
    fs::read_dir(path).into_iter().flatten().for_each(|entry| assert_private(&entry.unwrap().path()));
}

/// Stores messages in a new stream, stops the server, and gives its log.
fn serve(store: &Path, keys: &str) -> String {
    let config = Config::new(&format!("jetstream {{ store_dir: {store:?}, {keys} }}"));
    let mut server = config.server().shards(2).start();
    let (mut api, name) = (JsApi::new(server.client()), format!("S{}", fastrand::u64(..)));
    api.create_stream(&name, &json!({}));
    api.store(&name, 2);
    server.signal(libc::SIGTERM);
    server.wait_exit(TIMEOUT).unwrap();
    server.stderr()
}

#[test]
fn new_imported_and_converted_stores_are_private() {
    skip_on_peer("new_imported_and_converted_stores_are_private");
    let dir = tempfile::tempdir().unwrap();
    let [parent, imported] = ["parent", "imported"].map(|name| dir.path().join(name));
    for keys in ["", "key: one", "key: two, prev_key: one"] {
        assert!(!serve(&parent.join("store"), keys).contains(WARNING));
        assert_private(&parent);
    }
    let from = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/storage/nats_server");
    assert_eq!(run(&["store", "import", from, "-sd", imported.to_str().unwrap()]).code, Some(0));
    assert_private(&imported);
}

#[test]
fn a_store_that_is_open_to_all_is_served_with_a_warning() {
    skip_on_peer("a_store_that_is_open_to_all_is_served_with_a_warning");
    let dir = tempfile::tempdir().unwrap();
    // At first it is empty, like a new volume.
    for (mode, warns) in [("a+rX", false), ("a+rX", true), ("go=", false)] {
        assert!(Command::new("chmod").args(["-R", mode]).arg(dir.path()).status().unwrap().success());
        assert_eq!(serve(dir.path(), "").contains(WARNING), warns, "{mode}");
    }
}

#[test]
fn a_store_dir_that_is_a_file_is_refused() {
    let config = Config::new("");
    for path in [config.file.clone(), config.file.join("below")] {
        config.rewrite(&format!("jetstream {{ store_dir: {path:?} }}"));
        let finished = config.server().start_in_vain();
        assert_eq!(finished.code, Some(1));
        assert!(finished.stderr.contains("storage directory is not a directory"), "{}", finished.stderr);
    }
}
