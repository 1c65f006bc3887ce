//! Logs on several disks: the store finds them without the setting, and whatever an operator does to disks, copies and
//! flags ends in a refusal that names the cause, or in a store that is whole.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use leat::io::disk::store_directory::StoreDirectory;
use serde_json::json;
use tempfile::TempDir;

use super::added_cores::{assert_messages, fill, names, on, streams_by_log};
use crate::harness::require_right_to_mount;
use crate::support::config::Config;
use crate::support::js_api::{JsApi, error_of};
use crate::support::small_disk::{SmallDisk, long_subjects};
use crate::support::{ServerBuilder, TIMEOUT, run, skip_on_peer, wait_until};

/// A folder with the data directories `a` and `b`.
struct Machine(TempDir);

impl Machine {
    fn new() -> Self {
        skip_on_peer("it has one directory");
        let machine = Self(tempfile::tempdir().unwrap());
        ["a", "b"].into_iter().for_each(|disk| fs::create_dir(machine.path(disk)).unwrap());
        machine
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn server(&self, store: &str, shards: usize, data_dirs: &str) -> ServerBuilder {
        let server = on(Path::new(store), shards).working_dir(self.0.path());
        if data_dirs.is_empty() { server } else { server.args(&["--data_dirs", data_dirs]) }
    }

    fn logs_in(&self, disk: &str) -> usize {
        fs::read_dir(self.path(disk)).unwrap().count()
    }

    fn shell(&self, line: &str) {
        assert!(
            Command::new("sh").args(["-ec", line]).current_dir(self.0.path()).status().unwrap().success(),
            "{line}"
        );
    }
}

fn assert_refused(server: ServerBuilder, why: &str) {
    let finished = server.start_in_vain();
    assert!(finished.code == Some(1) && finished.stderr.contains(why), "{why}: {}", finished.stderr);
}

#[test]
fn logs_are_dealt_and_found_whatever_the_flag_says_later() {
    let machine = Machine::new();
    let (old, new) = (names("OLD"), names("NEW"));
    fill(&machine.server("store", 3, "a,b,./a").start(), &old);
    assert_eq!([machine.logs_in("a"), machine.logs_in("b")], [2, 1]);
    assert_messages(&machine.server("store", 1, "").start(), &old, 1);

    machine.shell("mkdir c");
    let server = machine.server("store", 2, "b,c").start();
    server.await_stderr("data_dirs moves no log: the store keeps 2 in other directories");
    fill(&server, &new);
    assert_messages(&server, &old, 1);
    // Another store beside it, in the same directories.
    fill(&machine.server("other", 1, "b,c").start(), &new);
    assert_messages(&server, &new, 1);
    drop(server);
    assert_eq!(["a", "b", "c"].map(|disk| machine.logs_in(disk)), [2, 2, 2]);
    let counts = streams_by_log(&machine.path("store"), &[]);
    assert!(counts.len() == 4 && !counts.contains(&0) && counts.iter().sum::<usize>() == 32, "{counts:?}");
}

#[test]
fn a_disk_that_is_not_mounted_refuses_the_start() {
    let machine = Machine::new();
    let streams = names("S");
    fill(&machine.server("store", 2, "a,b").start(), &streams);
    machine.shell("mv b away");
    assert_refused(machine.server("store", 2, "a,b"), "data directory b: No such file");
    machine.shell("mkdir b");
    assert_refused(machine.server("store", 3, "a,b"), "store/log-001 is missing: it lies in ");
    assert_eq!([machine.logs_in("a"), machine.logs_in("b")], [1, 0]);
    // The log's own directory is the mount point.
    machine.shell("mkdir b/$(ls away)");
    assert_refused(machine.server("store", 2, ""), "is that disk mounted?");
    let verified = run(&["store", "verify", machine.path("store").to_str().unwrap()]);
    assert!(verified.code == Some(1) && verified.stdout.contains("log-001: a log is missing"), "{}", verified.stdout);
    // No identity is left that counts the logs.
    machine.shell("rm -r b; mv a away-a; mv store/store.json .");
    assert_refused(machine.server("store", 2, ""), "store/log-000 is missing");
    machine.shell("mv away b; mv away-a a; mv store.json store; mv store away; mkdir store");
    assert_refused(machine.server("store", 2, "a,b"), "which has no link to it");
    machine.shell("rm -r store; mv away store");
    assert_messages(&machine.server("store", 2, "a,b").start(), &streams, 1);
}

#[test]
fn a_copy_does_not_use_the_logs_of_its_original() {
    let machine = Machine::new();
    let streams = names("S");
    fill(&machine.server("store", 2, "store,a").start(), &streams);
    machine.shell("cp -a store linked; cp -aL store whole");
    let why = "linked/log-001 is a link to a log of the store in ";
    assert_refused(machine.server("linked", 2, ""), why);
    assert!(run(&["store", "verify", machine.path("linked").to_str().unwrap()]).stderr.contains(why));
    let original = machine.server("store", 2, "").start();
    fill(&machine.server("whole", 3, "a").start(), &streams);
    assert_messages(&original, &streams, 1);

    // Not even the way out for a store that has moved makes a second writer.
    machine.shell("rm linked/log-*/owner");
    let second = StoreDirectory::open(&machine.path("linked"), 2).unwrap_err();
    assert!(second.to_string().ends_with(&format!("log-001 is in use by process {}", original.pid())), "{second}");
    drop(original);
    machine.shell("mv store moved; mv moved/log-000 b/first; ln -s ../b/first moved/log-000");
    assert_messages(&machine.server("moved", 2, "").start(), &streams, 1);
    assert_refused(machine.server("linked", 2, ""), why);
}

#[test]
fn the_setting_is_checked_and_needs_a_restart() {
    let machine = Machine::new();
    assert!(run(&["--data_dirs", "a,,b"]).stderr.contains("data_dirs has an empty path"));
    machine.shell("touch file");
    assert_refused(machine.server("store", 1, "a,file"), "data directory file: not a directory");
    let config = Config::new("leat { data_dirs: [a] }");
    let server = config.server().start();
    server.await_stderr("data_dirs has no effect");
    let said = config.reload(&server, "leat { data_dirs: [a, b] }");
    assert!(said.contains(r#"not supported for data_dirs: old=["a"], new=["a", "b"]"#), "{said}");
}

/// The first log, on whose shard the catalog decides, is on the disk that stays free.
#[test]
fn limits_count_all_disks_and_a_full_one_stops_only_its_streams() {
    require_right_to_mount();
    let machine = Machine::new();
    let [large, small] = [64, 48].map(SmallDisk::of_mebibytes);
    let store = format!("{}/store", large.path());
    let server = machine.server(&store, 2, &format!("{store},{}", small.path())).start();
    assert_eq!(server.get_json("/jsz")["config"]["max_storage"], 84 << 20);
    let (streams, payload) = (names("S"), "x".repeat(100_000));
    fill(&server, &streams);
    let mut api = JsApi::new(server.client());
    let is_on_small = |stream: &&String| {
        let text = format!("<{stream}>");
        api.ask(stream, &text);
        let files = super::store_tool::content(Path::new(small.path()));
        files.values().any(|content| memchr::memmem::find(content, text.as_bytes()).is_some())
    };
    let (on_small, on_large): (Vec<_>, Vec<_>) = streams.iter().partition(is_on_small);
    let _ = fs::write(Path::new(small.path()).join("other"), vec![0; 48 << 20]);
    wait_until("the disk is full", TIMEOUT, || error_of(&api.ask(on_small[0], &payload)) == 10023);
    wait_until("the log is named", TIMEOUT, || server.get("/healthz").body.contains("log 1: "));
    assert_eq!(server.get("/healthz?js-server-only=true").status, 200, "somebody has to get in to purge");
    assert_eq!(error_of(&api.ask(on_large[0], &payload)), 0);
    let large = api.request("STREAM.CREATE.N", &json!({"name": "N", "subjects": long_subjects("N")}));
    assert_eq!(error_of(&large), 10023);
    for stream in &names("NEW")[..4] {
        api.create_stream(stream, &json!({}));
        assert_eq!(error_of(&api.ask(stream, &payload)), 0, "{stream} is on the disk with room");
    }
}

#[test]
fn a_stale_link_is_repaired_as_the_refusal_says() {
    let machine = Machine::new();
    let streams = &names("S")[..6];
    fill(&machine.server("store", 2, "a,b").start(), streams);
    machine.shell("mv b 'c d'");
    let said = machine.server("store", 2, "a,c d").start_in_vain().stderr;
    machine.shell(said.lines().find_map(|line| line.split_once("repair it with: ")).expect(&said).1);
    assert_messages(&machine.server("store", 2, "a,c d").start(), streams, 1);
}

/// As in two containers, each with its own volume.
#[test]
fn stores_with_one_path_share_a_data_directory() {
    let machine = Machine::new();
    let streams = &names("S")[..1];
    let first = machine.server("store", 1, "a").start();
    fill(&first, streams);
    machine.shell("mv store first");
    fill(&machine.server("store", 1, "a").start(), streams);
    drop(first);
    machine.shell("mv store second; mv first store");
    assert_messages(&machine.server("store", 1, "a").start(), streams, 1);
}

#[test]
fn links_do_not_lead_through_the_working_directory() {
    let machine = Machine::new();
    drop(machine.server("../store", 1, "../a").working_dir(&machine.path("b")).start());
    machine.shell("rmdir b; test -f store/log-000/store.json");
}

#[test]
fn links_of_a_failed_growth_do_not_decide_the_next() {
    let machine = Machine::new();
    drop(machine.server("store", 1, "").start());
    machine.shell("touch store/log-003");
    machine.server("store", 4, "a").start().await_stderr("log-003 is in the way");
    machine.shell("rm -r store/log-003 a/log-002-*");
    machine.server("store", 3, "b").start().await_stderr("The store has grown from 1 to 3 logs");
    assert_eq!([machine.logs_in("a"), machine.logs_in("b")], [0, 2]);
}

#[test]
fn directories_on_one_disk_share_its_room() {
    require_right_to_mount();
    let machine = Machine::new();
    let disk = SmallDisk::of_mebibytes(48);
    drop(machine.server("store", 1, "").start());
    machine.shell(&format!("mkdir {0}/1 {0}/2", disk.path()));
    let server = machine.server("store", 1, &format!("{0}/1,{0}/2", disk.path())).start();
    server.await_stderr("the number of logs stays at 2");
}
