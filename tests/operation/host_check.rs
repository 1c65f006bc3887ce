//! `leat check` tells what a start would find and what the disk can do, each lack with its remedy, and changes nothing.
//! The tests take things away from the process, as they cannot know what their machine lacks anyway.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use serde_json::json;

use crate::harness::require_right_to_mount;
use crate::support::config::Config;
use crate::support::js_api::JsApi;
use crate::support::sandbox::Sandbox;
use crate::support::seccomp::{Answer, IO_URING};
use crate::support::small_disk::SmallDisk;
use crate::support::{leat_command, skip_on_peer};

/// What it printed.
struct Report(String);

impl Report {
    /// Runs it in a directory. The exit code has to be that of the worst finding, and each lack has to have a remedy.
    fn of(dir: &Path, sandbox: &Sandbox, args: &[&str]) -> Self {
        let mut command = leat_command();
        sandbox.apply(command.arg("check").args(args).current_dir(dir));
        let output = command.output().expect("it should run");
        let text = String::from_utf8(output.stdout).expect("text");
        let count = |label: &str| text.lines().filter(|line| line.trim_start().starts_with(label)).count();
        let code = [("FAIL ", 1), ("warn ", 3), ("ok ", 0)].into_iter().find(|(label, _)| count(label) > 0);
        assert_eq!(output.status.code(), code.map(|(_, code)| code), "{text}{:?}", str::from_utf8(&output.stderr));
        assert_eq!(count("remedy: "), count("FAIL ") + count("warn "), "{text}");
        Self(text)
    }

    /// The finding about a topic has this label, and this text in its line or its remedy.
    fn expect(&self, label: &str, topic: &str, text: &str) {
        let found = self.0.split_once(&format!("{label:6}{topic:16}"));
        let has_text = found.is_some_and(|(_, rest)| rest.lines().take(2).any(|line| line.contains(text)));
        assert!(has_text, "no {label} {topic} with {text:?}:\n{}", self.0);
    }

    fn number_after(&self, text: &str) -> f64 {
        let word = self.0.split_once(text).and_then(|(_, rest)| rest.split(' ').next());
        word.and_then(|word| word.parse().ok()).unwrap_or_else(|| panic!("no number after {text:?}:\n{}", self.0))
    }
}

fn names(dir: &Path) -> Vec<String> {
    let entries = fs::read_dir(dir).expect("it is there").flatten();
    let mut names: Vec<_> = entries.map(|entry| entry.file_name().to_string_lossy().into_owned()).collect();
    names.sort();
    names
}

#[test]
fn the_disk_is_measured_and_nothing_is_left() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let report = Report::of(dir.path(), &Sandbox::default(), &[]);
    report.expect("ok", "Cores", "shard");
    report.expect("ok", "Store", "leat-jetstream");
    assert!(report.number_after("longest ") >= report.number_after("median ") && report.number_after("up to ") > 0.0);

    let report = Report::of(dir.path(), &Sandbox::default(), &["-sd", "a/b", "--commit_delay_us", "100000"]);
    assert!((1.0..=10.0).contains(&report.number_after("up to ")), "{}", report.0);
    assert_eq!(names(dir.path()), [""; 0]);
}

#[test]
fn a_running_server_and_its_store_are_left_alone() {
    skip_on_peer("a_running_server_and_its_store_are_left_alone");
    let config = Config::new("jetstream { store_dir: store }\npid_file: pid");
    let server = config.server().start();
    let mut api = JsApi::new(server.requester());
    api.create_stream("S", &json!({}));
    let before = (names(server.dir()), names(&server.dir().join("store")), server.file("pid"));
    let port = server.addr().port().to_string();
    let args = ["-c", config.path(), "-a", "127.0.0.1", "-p", &port, "-l", "log"];
    let mut stored = 0;
    let report = std::thread::scope(|scope| {
        let dir = server.dir();
        let check = scope.spawn(move || Report::of(dir, &Sandbox::default(), &args));
        while !check.is_finished() {
            stored += 1;
            assert_eq!(api.ask("S", "x")["seq"], stored);
        }
        check.join().expect("the check should pass")
    });
    report.expect("ok", "Publishes", "a second");
    assert_eq!((names(server.dir()), names(&server.dir().join("store")), server.file("pid")), before);

    // What would not start a server is refused, not done.
    for args in [&["--signal", &format!("stop={}", server.pid())][..], &["--bogus"], &["-c", "/nonexistent"]] {
        assert_eq!(leat_command().arg("check").args(args).output().expect("it runs").status.code(), Some(2));
    }
    assert_eq!(api.messages("S"), stored);
}

#[test]
fn each_lack_has_its_remedy() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let check = |sandbox: &Sandbox, args: &[&str]| Report::of(dir.path(), sandbox, args);
    let container =
        Sandbox::default().forbid(IO_URING, Answer::Error(libc::EPERM)).forbid(&[libc::SYS_setpriority], Answer::Kill);
    let report = check(&container, &["--max_connections", "2000000000", "--memory_limit", "100000GB"]);
    report.expect("warn", "io_uring", "remedy: for io_uring, ");
    report.expect("warn", "Sandbox", "allow setpriority");
    report.expect("warn", "Open files", "LimitNOFILE=");
    report.expect("warn", "Memory", "lower --memory_limit");
    report.expect("ok", "Store", "none in files");

    // A start would name only the first of these.
    let small_files = Sandbox { file_size: Some(4096), ..container };
    let report = check(&small_files, &["--cores", "1000", "--io", "uring", "-js"]);
    report.expect("FAIL", "Cores", "choose --cores from");
    report.expect("FAIL", "io_uring", "io_uring");
    report.expect("FAIL", "File size", "LimitFSIZE=infinity");

    check(&Sandbox::default(), &["-js", "--data_dirs", "unmounted"]).expect("FAIL", "Store", "mount its disk");
    fs::write(dir.path().join("file"), "").expect("a file");
    check(&Sandbox::default(), &["-sd", "file/store"]).expect("FAIL", "Store", "not a directory");
    let closed = dir.path().join("closed");
    fs::create_dir(&closed).expect("a directory");
    fs::set_permissions(&closed, fs::Permissions::from_mode(0o500)).expect("it is ours");
    let unprivileged = Sandbox { is_unprivileged: true, ..Sandbox::default() };
    check(&unprivileged, &["-sd", "closed/store"]).expect("FAIL", "Store", "chown");
    fs::set_permissions(dir.path(), fs::Permissions::from_mode(0o777)).expect("it is ours");
    check(&unprivileged, &["-sd", "store", "--data_dirs", "closed"]).expect("FAIL", "Store", "closed");
}

#[test]
fn disks_that_are_small_or_in_memory_are_named() {
    require_right_to_mount();
    let check = |mebibytes| {
        let disk = SmallDisk::of_mebibytes(mebibytes);
        Report::of(Path::new("/"), &Sandbox::default(), &["-sd", disk.path()])
    };
    let report = check(48);
    report.expect("warn", "Store", "has 48 MiB free");
    report.expect("warn", "File system", "lost when the machine restarts");
    check(4).expect("FAIL", "Store", "make room");
}
