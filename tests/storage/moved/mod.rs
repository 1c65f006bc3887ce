//! After an import, clients see what they would see if nats-server started on its directory again; and after a restore,
//! what they would see if nats-server had restored that backup.
//!
//! A real nats-server runs a random workload. Then Leat and a second nats-server get what it has left, and both are asked
//! the same. `LEAT_MOVED_SEEDS` and `LEAT_MOVED_VERSIONS` say how much is tried; see `tests/README.md`.

mod picture;
mod workload;

use std::fs;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;

use serde_json::{Value, json};
use tempfile::TempDir;

use self::picture::{Picture, differences};
use self::workload::{COPIES, FINISHED, ORIGINS, Workload, catch_up, finish_jobs};
use crate::support::config::Config;
use crate::support::installs::{nats_server, output_of};
use crate::support::js_api::JsApi;
use crate::support::{Server, TIMEOUT, run_with, skip_on_peer, wait_until};

const CURRENT: &str = "2.15.1";
/// The last version whose backups are tar archives.
const OLD: &str = "2.14.6";
const STEPS: usize = 800;
const KEY: &str = "the key of the old server";

/// A store of nats-server, and how it is started.
struct Reference {
    version: String,
    binary: PathBuf,
    directory: TempDir,
    /// More settings of JetStream.
    settings: String,
}

/// A running server, with a client.
struct Running {
    api: JsApi,
    server: Server,
    _config: Config,
}

/// How the streams have left the first server.
#[derive(Clone, Copy, PartialEq)]
enum Way {
    Stopped,
    Killed,
    BackedUp,
}

#[test]
fn directories_come_in_as_nats_server_would_serve_them() {
    for_all_cases("directories_come_in_as_nats_server_would_serve_them", CURRENT, 1..4, |version, seed| {
        let way = if seed % 2 == 0 { Way::Stopped } else { Way::Killed };
        let cipher = [None, Some("chacha"), Some("aes")][seed as usize % 3];
        let old = Reference::new(
            version,
            &cipher.map_or_else(String::new, |cipher| format!("key: {KEY:?}, cipher: {cipher}")),
        );
        let mut running = old.used(seed);
        let before = picture::stored(&mut running.api);
        running.end(way);
        let (_store, mut leat) = old.imported(cipher.map(|_| KEY));
        let mut reference = old.start();
        // A kill makes nats-server forget some of what its limits have removed. Leat may know better.
        for (stream, seq) in &picture::stored(&mut reference.api) - &before {
            for api in [&mut reference.api, &mut leat.api] {
                api.request(&format!("STREAM.MSG.DELETE.{stream}"), &json!({ "seq": seq, "no_erase": true }));
            }
        }
        compare(&mut reference.api, &mut leat.api, version, way);
        // Here Leat does better than nats-server, which may copy the finished jobs again.
        assert_eq!(leat.api.messages(FINISHED), 2, "the first job and the mark");
    });
}

#[test]
fn backups_are_restored_as_nats_server_would_restore_them() {
    let has_run = std::cell::Cell::new(false);
    for_all_cases("backups_are_restored_as_nats_server_would_restore_them", OLD, 1..2, |version, seed| {
        if version >= "2.15" {
            // Such a backup lacks the stream's creation time, so its copies take it for another one and begin anew.
            return;
        }
        has_run.set(true);
        let (old, new, store) = (Reference::new(version, ""), Reference::new(version, ""), TempDir::new().unwrap());
        let (mut running, mut reference, mut leat) =
            (old.used(seed), new.start(), Running::start(None, store.path(), ""));
        let long = "c".repeat(200);
        assert_eq!(running.api.create_consumer("KV", &long, &json!({}))["error"], Value::Null);
        for stream in ORIGINS.into_iter().chain(COPIES).chain([FINISHED]) {
            let (request, chunks) = running.api.backup(stream);
            reference.api.restore(stream, &request, &chunks);
            leat.api.restore(stream, &request, &chunks);
        }
        leat.api.expect(&format!("CONSUMER.INFO.KV.{long}"), &Value::Null);
        compare(&mut reference.api, &mut leat.api, version, Way::BackedUp);
        assert_eq!(leat.api.messages(FINISHED), 2, "the first job and the mark");
    });
    if !has_run.get() {
        crate::harness::skip("needs a version before 2.15");
    }
}

/// The kill is made up: the batch is kept by a link to its file, and the stream is cut behind its second message.
#[test]
fn a_batch_that_a_kill_has_cut_is_completed() {
    skip_on_peer("a_batch_that_a_kill_has_cut_is_completed");
    for (commit, count) in [("1", 4), ("eob", 3)] {
        let old = Reference::new(CURRENT, "");
        let (mut running, stream) = (old.start(), old.directory.path().join("jetstream/$G/streams/S"));
        let kept = old.directory.path().join("batches");
        running.api.create_stream("S", &json!({ "allow_atomic": true }));
        for seq in 1..=4 {
            let (number, end) = (format!("Nats-Batch-Sequence: {seq}"), format!("Nats-Batch-Commit: {commit}"));
            let headers = ["Nats-Batch-Id: b", &number, &end];
            if seq == 4 {
                output_of(Command::new("cp").arg("-rl").arg(stream.join("batches")).arg(&kept)).unwrap();
            }
            running.api.send_with("S", "_JS", &headers[..2 + seq / 4], &format!("part {seq}"));
            running.api.0.next_msg();
        }
        let last = |api: &mut JsApi| api.expect("STREAM.MSG.GET.S", &json!({ "last_by_subj": "S" }))["message"].take();
        let expected = last(&mut running.api);
        running.end(Way::Killed);
        output_of(Command::new("cp").arg("-r").arg(&kept).arg(&stream)).unwrap();
        let block = fs::read(stream.join("msgs/1.blk")).unwrap();
        let end = memchr::memmem::find(&block, b"part 2").unwrap() + "part 2".len() + 8;
        fs::write(stream.join("msgs/1.blk"), &block[..end]).unwrap();
        let (_store, mut leat) = old.imported(None);
        let found = last(&mut leat.api);
        assert_eq!(leat.api.messages("S"), count);
        assert!(["seq", "hdrs", "data"].iter().all(|member| found[member] == expected[member]), "{found} {expected}");
    }
}

/// The schedule is due an hour after it was published, and the file is made to say that this has passed.
#[test]
fn a_schedule_that_came_due_meanwhile_fires() {
    skip_on_peer("a_schedule_that_came_due_meanwhile_fires");
    let old = Reference::new(CURRENT, "");
    let mut running = old.start();
    running.api.create_stream("S", &json!({ "subjects": ["s.*"], "allow_msg_schedules": true }));
    for subject in ["s.due", "s.later"] {
        let headers = ["Nats-Schedule: @every 1h", "Nats-Schedule-Target: s.fired"];
        assert_eq!(running.api.ask_with(subject, &headers, subject)["error"], Value::Null);
    }
    running.end(Way::Stopped);
    let path = old.directory.path().join("jetstream/$G/streams/S/msgs/sched.db");
    let mut file = fs::read(&path).unwrap();
    // The highest of the nine bytes of its time: a step is more than a year.
    let highest = memchr::memmem::find(&file, b"s.due").unwrap() + "s.due".len() + 8;
    file[highest] -= 1;
    fs::write(path, file).unwrap();
    let (_store, mut leat) = old.imported(None);
    wait_until("it has fired", TIMEOUT, || leat.api.messages("S") > 2);
    assert_eq!(leat.api.messages("S"), 3);
}

/// Runs a case for each version and seed: those that are given, unless the environment names others.
fn for_all_cases(test: &str, version: &str, seeds: Range<u64>, case: impl Fn(&str, u64)) {
    skip_on_peer(test);
    let versions = std::env::var("LEAT_MOVED_VERSIONS").unwrap_or_else(|_| version.to_owned());
    let seeds = std::env::var("LEAT_MOVED_SEEDS").map_or(seeds, |text| {
        let (from, to) = text.split_once("..").expect("seeds such as 0..100");
        from.parse().unwrap()..to.parse().unwrap()
    });
    for version in versions.split(',') {
        for seed in seeds.clone() {
            println!("LEAT_MOVED_VERSIONS={version} LEAT_MOVED_SEEDS={seed}..{}", seed + 1);
            case(version, seed);
        }
    }
}

fn compare(reference: &mut JsApi, leat: &mut JsApi, version: &str, way: Way) {
    catch_up(reference, "after");
    catch_up(leat, "after");
    agree(reference, leat, picture::of_streams);
    if way != Way::BackedUp {
        // Old versions may miscount after a restore. What they deliver is compared all the same.
        agree(reference, leat, picture::of_consumers);
    }
    let of_leat = picture::of_deliveries(leat, way == Way::Killed, None);
    let enough = version.starts_with("2.10.").then_some(&of_leat);
    assert_eq!(differences(&picture::of_deliveries(reference, way == Way::Killed, enough), &of_leat), [""; 0]);
    agree(reference, leat, picture::of_streams);
    // A backup has deleted messages too, and Leat knows their ids as the first server did.
    if way == Way::Stopped {
        assert_eq!(differences(&picture::of_ids(reference), &picture::of_ids(leat)), [""; 0]);
    }
}

/// Waits until both give the same picture: they remove acknowledged messages in the background.
fn agree(reference: &mut JsApi, leat: &mut JsApi, picture: impl Fn(&mut JsApi) -> Picture) {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let differences = differences(&picture(reference), &picture(leat));
        if differences.is_empty() {
            return;
        }
        assert!(Instant::now() < deadline, "{differences:#?}");
    }
}

impl Reference {
    fn new(version: &str, settings: &str) -> Self {
        Self {
            version: version.to_owned(),
            binary: nats_server(version),
            directory: TempDir::new().unwrap(),
            settings: settings.to_owned(),
        }
    }

    fn start(&self) -> Running {
        Running::start(Some(&self.binary), self.directory.path(), &self.settings)
    }

    /// Runs the workload. Half of the seeds have a restart in it, which leaves an index that is out of date later.
    fn used(&self, seed: u64) -> Running {
        let mut running = self.start();
        let mut workload = Workload::begin(&mut running.api, &self.version, seed);
        for step in 0..STEPS {
            if step == STEPS * 3 / 4 && seed % 4 >= 2 {
                running.end(Way::Stopped);
                running = self.start();
            }
            workload.step(&mut running.api);
        }
        catch_up(&mut running.api, "before");
        finish_jobs(&mut running.api);
        running
    }

    /// A new store with these streams, and Leat on it.
    fn imported(&self, key: Option<&str>) -> (TempDir, Running) {
        let store = TempDir::new().unwrap();
        let [from, to] = [&self.directory, &store].map(|directory| directory.path().to_str().unwrap());
        let imported =
            run_with(&["store", "import", from, "-sd", to], key.map(|key| ("LEAT_STORE_KEY", key)).as_slice());
        assert_eq!(imported.code, Some(0), "{}{}", imported.stdout, imported.stderr);
        let leat = Running::start(None, store.path(), &key.map_or_else(String::new, |key| format!("key: {key:?}")));
        (store, leat)
    }
}

impl Running {
    /// Starts Leat, unless there is a binary of nats-server.
    fn start(reference: Option<&Path>, store: &Path, settings: &str) -> Self {
        let config = Config::new(&format!("jetstream {{ store_dir: {store:?}\n{settings} }}"));
        let server = reference.map_or_else(|| config.server(), |binary| config.server().reference(binary)).start();
        Self { api: JsApi::new(server.requester()), server, _config: config }
    }

    fn end(mut self, way: Way) {
        self.server.signal(if way == Way::Killed { libc::SIGKILL } else { libc::SIGINT });
        self.server.wait_exit(TIMEOUT).expect("the server should end");
    }
}
