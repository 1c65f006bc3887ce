//! With `--log_format json` every line is one object: whatever clients send, across reloads and rotations, and when the
//! start is refused.

use std::fs;

use serde_json::{Value, json};

use crate::support::config::Config;
use crate::support::{Server, TIMEOUT, run, skip_on_peer, wait_until};

/// The objects of a log, up to its last complete line.
fn records(log: &str) -> Vec<Value> {
    let lines = log.split_inclusive('\n').filter_map(|line| line.strip_suffix('\n'));
    lines.map(|line| serde_json::from_str(line).unwrap_or_else(|error| panic!("{error}: {line:?}"))).collect()
}

fn message(record: &Value) -> &str {
    record["message"].as_str().expect("each line has a message")
}

#[test]
fn what_clients_send_stays_text() {
    skip_on_peer("what_clients_send_stays_text");
    let server = Server::builder().args(&["--log_format", "json", "-DV"]).env("TZ", "NST3:30").start();
    let odd = "\"},{\\ \u{1b}[2J \u{7f}\u{85}\u{2028} é";
    let mut client = server.connect().login(&json!({"verbose": false, "name": odd}));
    client.publish("a\"\u{2028}b", format!("{odd}\r\n{{\"level\":\"fatal\"}}\n"));
    client.publish("last", b"\xff\xfe");
    server.await_stderr("PUB last");

    let log = server.stderr();
    assert!(!log.contains(|c: char| c != '\n' && (c.is_control() || c == '\u{2028}')), "{log}");
    let records = records(&log);
    assert!(records.iter().all(|record| record["pid"] == server.pid() && record["level"] != "fatal"), "{log}");
    assert!(
        records.iter().any(|record| record["level"] == "trace" && message(record).contains("a\"\u{2028}b")),
        "{log}"
    );
    let ready = records.iter().find(|record| message(record) == "Server is ready").expect("it is ready");
    let time = ready["time"].as_str().expect("lines have a time");
    assert!(ready["level"] == "info" && time.ends_with("-03:30"), "{ready}");
    let age = jiff::Timestamp::now().duration_since(time.parse().expect("RFC 3339"));
    assert!(age.unsigned_abs() < 10 * TIMEOUT, "{time}");
}

#[test]
fn a_reload_changes_the_format() {
    skip_on_peer("a_reload_changes_the_format");
    let config = Config::new("leat { log_format: text }");
    let server = config.server().start();
    server.await_stderr("[INF] Server is ready\n");
    let said = config.reload(&server, "logtime: false\nleat { log_format: json }");
    let (_, after) = said.split_once("signal\n").expect("the signal is logged as before");
    let changed = json!({"level": "info", "pid": server.pid(), "message": "Reloaded: log_format = json"});
    assert!(records(after).contains(&changed), "{said}");

    let refused = records(&config.reload(&server, "leat { log_format: xml }")).pop().expect("a line");
    assert!(refused["level"] == "error" && message(&refused).contains("text or json"), "{refused}");
    assert!(config.reload(&server, "debug: false").contains("[INF] Reloaded: log_format = text"));
}

#[test]
fn rotated_and_reopened_files_have_objects_only() {
    skip_on_peer("rotated_and_reopened_files_have_objects_only");
    let dir = tempfile::tempdir().expect("a temporary directory");
    let file = dir.path().join("log");
    let args = ["--log_format=json", "-V", "--log_size_limit=2kb", "-l", file.to_str().expect("text")];
    let mut server = Server::builder().args(&args).start();
    let all = || -> String {
        let files = fs::read_dir(dir.path()).expect("it is there").flatten();
        files.filter_map(|file| fs::read_to_string(file.path()).ok()).collect()
    };
    let mut client = server.client();
    (0..50).for_each(|n| client.publish(&format!("number.{n}"), "x"));
    client.expect_nothing();
    server.signal(libc::SIGUSR1);
    wait_until("the file is reopened", TIMEOUT, || all().contains("re-opened"));
    server.signal(libc::SIGINT);
    assert!(server.wait_exit(TIMEOUT).is_some_and(|status| status.success()));

    let records = records(&all());
    let count = |text| records.iter().filter(|record| message(record).contains(text)).count();
    assert!(count("Rotated log") > 2, "{records:?}");
    assert_eq!((count("PUB number."), count("File log re-opened"), server.stderr()), (50, 1, String::new()));
}

#[test]
fn a_refused_start_says_why_in_json() {
    skip_on_peer("a_refused_start_says_why_in_json");
    let wrong_keys = Config::new("leat { log_format: json }\nbogus: 1\nworse: 2");
    let malformed = Config::new("a: [");
    let cases: [(&[&str], &str); 6] = [
        (&["--bogus", "--log-format=json"], "unknown flag"),
        (&["-log_format", "json", "-p", "x"], "not a port"),
        (&["-c", wrong_keys.path()], "worse"),
        (&["-c", malformed.path(), "--log_format", "json"], "Parse error"),
        (&["--log_format", "json", "-l", "/nonexistent/log"], "error opening file"),
        (&["--log_format", "json", "--cores", "1000"], "may not run on processor"),
    ];
    for (args, reason) in cases {
        let finished = run(args);
        let records = records(&finished.stderr);
        assert_eq!((finished.code, records.len()), (Some(1), 1), "{args:?}: {}", finished.stderr);
        assert!(records[0]["level"] == "fatal" && message(&records[0]).contains(reason), "{}", finished.stderr);
    }
    // A test of the file is no start, and flags win over the file.
    for flag in ["-t", "--log_format=text"] {
        let finished = run(&["-c", wrong_keys.path(), flag]);
        assert!(finished.stderr.starts_with("leat: "), "{flag}: {}", finished.stderr);
    }
}
