//! A real server of S3, on this machine and with static keys.

use std::fs;
use std::net::{SocketAddr, TcpStream};
use std::process::Stdio;

use serde_json::json;

use super::{Archive, Origin, back_up, try_back_up};
use crate::support::scripts::KillOnDrop;
use crate::support::{TIMEOUT, free_port, http_get, require, wait_until};

const KEY_ID: &str = "the-id-of-the-key";
const KEY: &str = "the-secret-key";

/// The server ends with the first.
pub(super) fn start() -> (KillOnDrop, Archive) {
    let mut archive = Archive::directory();
    let [address, console] = [(); 2].map(|()| SocketAddr::from(([127, 0, 0, 1], free_port())));
    // A folder is a bucket.
    fs::create_dir_all(archive.dir.path().join("s3/bucket")).expect("a folder");
    let mut command = require::program("minio");
    command.args(["server", "s3", "--address", &address.to_string(), "--console-address", &console.to_string()]);
    command.envs([
        ("MINIO_ROOT_USER", KEY_ID),
        ("MINIO_ROOT_PASSWORD", KEY),
        ("MINIO_UPDATE", "off"),
        ("MINIO_BROWSER", "off"),
    ]);
    command.env("HOME", archive.dir.path()).current_dir(&archive.dir).stdout(Stdio::null()).stderr(Stdio::null());
    let process = KillOnDrop(command.spawn().expect("minio should start"));
    wait_until("it serves", 3 * TIMEOUT, || {
        TcpStream::connect(address).is_ok() && http_get(address, "/minio/health/cluster").status == 200
    });
    let endpoint = format!("http://{address}");
    archive.url = "s3://bucket/some/prefix".to_owned();
    archive.keys = format!("endpoint: {endpoint:?}, access_key_id: {KEY_ID}, secret_access_key: {KEY}");
    archive.variables = vec![
        ("AWS_ENDPOINT_URL", endpoint),
        ("AWS_ACCESS_KEY_ID", KEY_ID.into()),
        ("AWS_SECRET_ACCESS_KEY", KEY.into()),
    ];
    (process, archive)
}

#[test]
fn a_refused_login_shows_no_key_and_a_reload_makes_it_good() {
    let (_process, archive) = start();
    let mut origin = Origin::start_with(&Origin::text(&archive, "").replace(KEY, "a-wrong-secret"));
    origin.create("S", &json!({}));
    origin.fill("S", 60, 200_000);
    let failed = try_back_up(&origin.server, &[]);
    assert!(failed.code == Some(1) && failed.stderr.contains("SignatureDoesNotMatch"), "{}", failed.stderr);
    origin.config.reload(&origin.server, &Origin::text(&archive, ""));
    back_up(&origin.server);
    let pages = ["/varz", "/jsz?config=true", "/healthz", "/metrics"].map(|path| origin.server.get(path).body);
    for shown in pages.into_iter().chain([failed.stderr, origin.server.stderr()]) {
        assert!([KEY, KEY_ID, "a-wrong-secret"].iter().all(|key| !shown.contains(key)), "{shown}");
    }
    archive.run("backup verify", 0);
    assert_eq!(archive.restored("").contents("S"), origin.contents("S"));

    origin.api.expect("STREAM.DELETE.S", &json!({}));
    origin.config.reload(&origin.server, &Origin::text(&archive, "interval: 100ms, retention: 100ms"));
    wait_until("its objects are gone", TIMEOUT, || archive.run("backup list", 0).is_empty());
}

/// A page of a listing has 1,000 names.
#[test]
fn more_streams_than_a_page_are_found() {
    let (_process, archive) = start();
    let mut origin = Origin::start(&archive, "interval: 100ms");
    (0..1010).for_each(|nth| origin.create(&format!("S{nth}"), &json!({"storage": "memory"})));
    wait_until("all are listed", 6 * TIMEOUT, || archive.list().len() == 1010);
}
