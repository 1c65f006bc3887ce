//! A real server of S3, on this machine and with static keys.

use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::process::Stdio;
use std::sync::{Arc, Mutex, mpsc};
use std::{fs, thread};

use serde_json::json;

use super::{Archive, BRIEFLY, Origin, back_up, try_back_up};
use crate::operation::metrics::Metrics;
use crate::support::config::Config;
use crate::support::js_api::JsApi;
use crate::support::scripts::KillOnDrop;
use crate::support::{TIMEOUT, free_port, http_get, require, run_within, wait_until};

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

/// Gives each connection to `serve`, with its number.
fn listen(mut serve: impl FnMut(usize, TcpStream) + Send + 'static) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let url = format!("http://{}", listener.local_addr().expect("it is bound"));
    thread::spawn(move || listener.incoming().flatten().enumerate().for_each(|(nth, client)| serve(nth, client)));
    url
}

pub(super) fn endpoint(archive: &Archive) -> &str {
    &archive.variables[0].1
}

/// Passes a connection on to the server. `admits` sees each piece of a request before that does, and may end the connection.
fn relay(mut client: TcpStream, endpoint: &str, mut admits: impl FnMut(&str) -> bool + Send + 'static) {
    let mut server = TcpStream::connect(endpoint.replace("http://", "")).expect("minio listens");
    let [mut from, mut to] = [&server, &client].map(|end| end.try_clone().expect("a descriptor"));
    thread::spawn(move || (io::copy(&mut from, &mut to), to.shutdown(Shutdown::Write)));
    thread::spawn(move || -> io::Result<()> {
        let mut piece = vec![0; 65_536];
        while let count @ 1.. = client.read(&mut piece)?
            && admits(&String::from_utf8_lossy(&piece[..count]))
        {
            server.write_all(&piece[..count])?;
        }
        server.shutdown(Shutdown::Write)
    });
}

/// Controls a [`holding_proxy`].
#[derive(Clone, Default)]
pub(super) struct Holder(Arc<Mutex<Option<mpsc::Sender<HeldPoint>>>>);

/// Its upload goes on when this is dropped.
pub(super) struct HeldPoint {
    pub(super) name: String,
    _release: mpsc::Sender<()>,
}

impl Holder {
    pub(super) fn hold_next_point(&self, cause: impl FnOnce()) -> HeldPoint {
        let (sender, points) = mpsc::channel();
        *self.0.lock().expect("nothing panics") = Some(sender);
        cause();
        points.recv_timeout(TIMEOUT).expect("a point is uploaded")
    }

    fn inspect(&self, request: &str) {
        let path = request.strip_prefix("PUT ").and_then(|rest| rest.split(' ').next());
        let Some((_, name)) = path.and_then(|path| path.split_once("/points/")) else { return };
        let Some(test) = self.0.lock().expect("nothing panics").take() else { return };
        let (release, released) = mpsc::channel();
        test.send(HeldPoint { name: name.to_owned(), _release: release }).expect("the test waits");
        released.recv().expect_err("nothing is sent");
    }
}

/// Returns its endpoint.
pub(super) fn holding_proxy(archive: &Archive) -> (String, Holder) {
    let (endpoint, holder) = (endpoint(archive).to_owned(), Holder::default());
    let shared = holder.clone();
    let proxy = listen(move |_, client| {
        let holder = shared.clone();
        relay(client, &endpoint, move |request| {
            holder.inspect(request);
            true
        });
    });
    (proxy, holder)
}

/// For a request without a body. `body` is given its head.
fn respond(mut client: TcpStream, status: &str, body: impl FnOnce(&str) -> String) {
    let lines = BufReader::new(&client).lines().map_while(Result::ok);
    let body = body(&Vec::from_iter(lines.take_while(|line| !line.is_empty())).concat());
    let _ = write!(client, "HTTP/1.1 {status}\r\nConnection: close\r\nContent-Length: {}\r\n\r\n{body}", body.len());
}

#[test]
fn requests_that_the_bucket_asks_to_slow_down_are_repeated() {
    let (_process, archive) = start();
    let (target, (refused, refusals)) = (endpoint(&archive).to_owned(), mpsc::channel());
    let proxy = listen(move |nth, client| {
        if let Some(status) = ["503 Slow Down", "500 Internal Server Error"].get(nth) {
            refused.send(()).expect("the test waits");
            return respond(client, status, |_| String::new());
        }
        relay(client, &target, |_| true);
    });
    let mut origin = Origin::start_with(&Origin::text(&archive, "").replace(endpoint(&archive), &proxy));
    origin.create("S", &json!({}));
    origin.fill("S", 3, 10);
    back_up(&origin.server);
    assert_eq!(refusals.try_iter().count(), 2);
    assert_eq!(Metrics::of(&origin.server, "").sum("leat_backup_failures_total", ""), 0);
    assert_eq!(archive.restored("").api.messages("S"), 3);
}

#[test]
fn the_metadata_service_is_asked_only_if_that_is_configured() {
    let ((_process, archive), (asked, questions)) = (start(), mpsc::channel());
    let service = listen(move |_, client| {
        asked.send(()).expect("the test waits");
        let login =
            json!({"AccessKeyId": KEY_ID, "SecretAccessKey": KEY, "Token": "", "Expiration": "2200-01-01T00:00:00Z"});
        respond(client, "200 OK", |head| if head.contains("/word ") { login.to_string() } else { "word".to_owned() });
    });
    let keys = format!("access_key_id: {KEY_ID}, secret_access_key: {KEY}");
    let config = Config::new(&Origin::text(&archive, "").replace(&keys, "instance_credentials: false"));
    let builder = || config.server().env("AWS_METADATA_ENDPOINT", &service).env("NO_PROXY", "127.0.0.1");
    let refused = builder().start_in_vain();
    assert!(refused.stderr.contains("or other credentials"), "{}", refused.stderr);
    assert_eq!(questions.try_iter().count(), 0);

    config.rewrite(&Origin::text(&archive, "").replace(&keys, "instance_credentials: true"));
    let server = builder().start();
    JsApi::new(server.requester()).create_stream("S", &json!({}));
    back_up(&server);
    assert!(questions.try_iter().count() > 0 && archive.list().len() == 1);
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

#[test]
fn a_bucket_that_is_full_gets_the_room_of_what_is_forgotten() {
    let (_process, archive) = start();
    let mut origin = Origin::start(&archive, "");
    origin.create("S", &json!({}));
    back_up(&origin.server);
    let snapshot = origin.snapshot();
    origin.create("LOST", &json!({}));
    ["S", "LOST"].into_iter().for_each(|subject| origin.fill(subject, 1, 10));
    back_up(&origin.server);
    origin.restore_volume(&snapshot);
    origin.server.kill();
    assert!(archive.forget().contains("1 folder of lost streams, and the lost changes of 1 stream"));
    let target = endpoint(&archive).to_owned();
    let proxy = listen(move |_, client| {
        let mut answers = client.try_clone().expect("a descriptor");
        relay(client, &target, move |request| {
            let is_upload = request.starts_with("PUT ");
            if is_upload {
                let _ = answers.write_all(b"HTTP/1.1 403 Forbidden\r\nConnection: close\r\nContent-Length: 0\r\n\r\n");
            }
            !is_upload
        });
    });
    origin.config.rewrite(&Origin::text(&archive, BRIEFLY).replace(endpoint(&archive), &proxy));
    origin.restart();
    wait_until("only the last point is left", 3 * TIMEOUT, || {
        Vec::from_iter(archive.list().iter().map(|it| it["points"].clone())) == [1]
    });
}

/// A page of a listing has 1,000 names.
#[test]
fn more_streams_than_a_page_are_found() {
    let (_process, archive) = start();
    let mut origin = Origin::start(&archive, "");
    (0..1010).for_each(|nth| origin.create(&format!("S{nth}"), &json!({"storage": "memory"})));
    // Each command makes some thousand requests.
    let limit = 8 * TIMEOUT;
    let now = run_within(limit, &["backup", "now", "--server", &format!("SYS:x@{}", origin.server.addr())], &[]);
    assert_eq!(now.code, Some(0), "{}", now.stderr);
    assert_eq!(archive.run_within(limit, "backup list", 0).lines().count(), 1010);
}
