//! `leat check` tells what a start would find and what the disk can do, each lack with its remedy, and changes nothing.
//! The tests take things away from the process, as they cannot know what their machine lacks anyway.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use serde_json::json;

use crate::harness::require_right_to_mount;
use crate::support::cluster::Cluster;
use crate::support::config::Config;
use crate::support::js_api::JsApi;
use crate::support::sandbox::Sandbox;
use crate::support::seccomp::{Answer, IO_URING};
use crate::support::small_disk::SmallDisk;
use crate::support::tls::Authority;
use crate::support::{TIMEOUT, leat_command, skip_on_peer, wait_until};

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
    wait_until("the log is marked", TIMEOUT, || server.dir().join("store/store.used-000").exists());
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
    report.expect("ok", "Store owner", "not checked");
    assert_eq!((names(server.dir()), names(&server.dir().join("store")), server.file("pid")), before);

    // What would not start a server is refused, not done.
    for args in [&["--signal", &format!("stop={}", server.pid())][..], &["--bogus"], &["-c", "/nonexistent"]] {
        assert_eq!(leat_command().arg("check").args(args).output().expect("it runs").status.code(), Some(2));
    }
    assert_eq!(api.messages("S"), stored);
}

#[test]
fn certificates_that_do_not_load_fail() {
    let authority = Authority::new();
    let in_one_line = fs::read_to_string(authority.path("server-key.pem")).expect("a file").replace('\n', "");
    fs::write(authority.path("line.pem"), in_one_line).expect("a file");
    for (key, text) in [
        ("absent.pem", "absent.pem"),
        ("line.pem", "on lines of their own"),
        ("client-key.pem", "private key does not match"),
    ] {
        let args = ["--tls", "--tlscert", "server.pem", "--tlskey", key];
        Report::of(&authority.path(""), &Sandbox::default(), &args).expect("FAIL", "Certificate", text);

        // In a file they are an error of the configuration, with its line.
        let config = Config::new(&format!("tls {{ cert_file: \"server.pem\", key_file: {key:?} }}"));
        let output = leat_command().args(["check", "-c", config.path()]).current_dir(authority.path("")).output();
        let output = output.expect("it runs");
        assert!(
            output.status.code() == Some(2) && String::from_utf8_lossy(&output.stderr).contains(text),
            "{output:?}"
        );
    }
}

#[test]
fn the_certificate_of_each_tls_block_is_judged() {
    let authority = Authority::new();
    for block in [
        "TLS",
        "websocket { port: 8080, TLS }",
        "cluster { name: C, port: 6222, TLS }",
        "gateway { name: C, port: 7222, TLS }",
        "gateway { name: C, port: 7222, gateways: [{ name: D, url: \"tls://127.0.0.1:7223\", TLS }] }",
        "leafnodes { port: 7422, TLS }",
        "leafnodes { remotes: [{ url: \"tls://127.0.0.1:7422\", TLS }] }",
    ] {
        let config =
            Config::new(&block.replace("TLS", "tls { cert_file: \"server.pem\", key_file: \"server-key.pem\" }"));
        let report = Report::of(&authority.path(""), &Sandbox::default(), &["-c", config.path()]);
        report.expect("ok", "Certificate", "server.pem: valid until 2040-01-01");
    }
}

#[test]
fn certificates_out_of_date_are_named_with_their_dates() {
    let authority = Authority::new();
    let year = |year| rcgen::date_time_ymd(year, 1, 1);
    let in_days = |days: u64| year(1970) + UNIX_EPOCH.elapsed().expect("a clock") + Duration::from_secs(days * 86_400);
    let as_own = Config::new("tls { cert_file: \"dated.pem\", key_file: \"key.pem\" }");
    let as_authority = authority.config("verify: true, ca_file: \"dated.pem\"", "");
    for (from, until, label, text) in [
        (year(2000), year(2020), "warn", "expired on 2020-01-01"),
        (year(2100), year(2101), "warn", "not valid before 2100-01-01"),
        (year(2000), in_days(29), "warn", "expires on "),
        (year(2000), in_days(31), "ok", "valid until "),
    ] {
        let (mut params, key) = (rcgen::CertificateParams::default(), rcgen::KeyPair::generate().expect("a key"));
        (params.not_before, params.not_after) = (from, until);
        fs::write(authority.path("dated.pem"), params.self_signed(&key).expect("a certificate").pem()).expect("a file");
        fs::write(authority.path("key.pem"), key.serialize_pem()).expect("a file");
        for config in [as_own.path(), &as_authority] {
            let report = Report::of(&authority.path(""), &Sandbox::default(), &["-c", config]);
            report.expect(label, "Certificate", "dated.pem: ");
            report.expect(label, "Certificate", text);
        }
    }
}

#[test]
fn a_missing_archive_is_named() {
    let (dir, config) =
        (tempfile::tempdir().unwrap(), Config::new("leat { backup { url: \".\" }, tiering { url: absent } }"));
    let report = Report::of(dir.path(), &Sandbox::default(), &["-js", "-sd", "store", "-c", config.path()]);
    report.expect("ok", "Backup", "is there");
    report.expect("warn", "Tiering", "absent");
}

#[test]
fn the_store_of_another_server_fails() {
    skip_on_peer("the_store_of_another_server_fails");
    let mut cluster = Cluster::start(&[1, 1, 1]);
    cluster.await_healthy();
    cluster.stop(1, libc::SIGINT);
    let check = |name| Report::of(cluster[1].dir(), &Sandbox::default(), &["-js", "-sd", "store", "-n", name]);
    check("n1").expect("ok", "Store owner", "this server");
    check("n2").expect("FAIL", "Store owner", "belongs to server \"n1\"");
}

#[test]
fn the_owner_of_an_encrypted_store_is_read_with_the_configured_key() {
    skip_on_peer("the_owner_of_an_encrypted_store_is_read_with_the_configured_key");
    let config = Config::new("jetstream { store_dir: store, key: \"a key for this test\" }");
    let mut server = config.server().start();
    JsApi::new(server.requester()).create_stream("S", &json!({}));
    server.kill();
    let check = |args: &[&str]| Report::of(server.dir(), &Sandbox::default(), args);
    check(&["-c", config.path()]).expect("ok", "Store owner", "any server_name");
    check(&["-js", "-sd", "store"]).expect("warn", "Store owner", "cannot be told");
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
