//! `leat-bench report` against real servers: what it writes, also when rows fail or it is ended early.

use std::fs;
use std::path::Path;
use std::process::{Command, Output, Stdio};

use serde_json::{Value, json};
use tempfile::TempDir;

use crate::support::js_api::JsApi;
use crate::support::{Server, ServerBuilder, TIMEOUT, skip_on_peer, wait_until};

fn with_jetstream() -> ServerBuilder {
    Server::builder().args(&["-js", "-sd", "store"])
}

/// A report of the rows with these names, in runs of this length.
fn report(folder: &Path, urls: [String; 2], duration: &str, rows: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_leat-bench"));
    command.arg("report").arg(folder).args(["--url", &urls[0], "--compare", &urls[1]]);
    command.args(["--warmup", "0s", "--duration", duration]).args(rows.iter().flat_map(|row| ["--only", row]));
    command.stdout(Stdio::piped()).stderr(Stdio::piped());
    command
}

fn folder() -> TempDir {
    TempDir::new().expect("a temporary folder")
}

fn read(folder: &Path, name: &str) -> String {
    fs::read_to_string(folder.join(name)).unwrap_or_else(|error| panic!("{name}: {error}"))
}

fn rows(folder: &Path) -> Vec<Value> {
    let document: Value = serde_json::from_str(&read(folder, "report.json")).expect("the document is JSON");
    document["results"].as_array().expect("a list of rows").clone()
}

/// On a busy machine a short window may pass without a message.
fn is_done(row: &Value) -> bool {
    row["state"] == "measured" || row["state"] == "empty"
}

fn streams(server: &Server) -> Value {
    JsApi::new(server.client()).ask("$JS.API.INFO", "")["streams"].clone()
}

#[track_caller]
fn assert_ends(output: &Output, code: i32, complaint: &str) {
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.code() == Some(code) && said.contains(complaint), "{}: {said}", output.status);
}

#[test]
fn a_report_has_its_charts_and_every_round_and_can_be_published() {
    skip_on_peer("a_report_has_its_charts_and_every_round_and_can_be_published");
    let a = with_jetstream().user("me", "s3cret").args(&["--name", "<b>|x"]).start();
    let (b, temporary) = (with_jetstream().start(), folder());
    let out = temporary.path().join("new/out");
    let urls = [format!("me:s3cret@{}", a.addr()), b.url()];
    let output = report(&out, urls, "2ms", &["outstanding", "loop 10 k/s", "with ids", "fetch"])
        .args(["--pid", &a.pid().to_string(), "--compare-pid", &b.pid().to_string()])
        .args(["--rounds", "2", "--compare-label", "<i>&\u{1}y"])
        .output();
    assert_ends(&output.expect("leat-bench should start"), 0, "");

    let rows = rows(&out);
    assert_eq!(rows.len(), 6);
    for row in &rows {
        let rounds = ["runs_a", "runs_b"].map(|side| row[side].as_array().map(Vec::len));
        assert!(is_done(row) && rounds == [Some(2); 2], "{row:#}");
    }
    let page = read(&out, "report.md");
    assert!(page.starts_with(concat!("# Leat ", env!("CARGO_PKG_VERSION"), " beside \\<i\\>\\& y\n")), "{page}");
    assert!(page.contains(r"named \<b\>\|x"), "{page}");
    let charts = ["throughput.svg", "cpu.svg", "latency.svg"];
    for name in charts {
        let chart = read(&out, name);
        assert!(page.contains(&format!("]({name})")), "{page}");
        assert!(chart.contains("&lt;i&gt;&amp; y") && !chart.contains("<i>"), "{chart}");
    }
    for text in charts.into_iter().chain(["report.md", "report.json"]).map(|name| read(&out, name)) {
        assert!(!text.contains("s3cret") && !text.contains(&*temporary.path().to_string_lossy()), "{text}");
    }
}

#[test]
fn the_rows_with_three_servers_start_them_and_leave_nothing() {
    let (server, out, stores, leat) = (Server::start(1), folder(), folder(), env!("CARGO_BIN_EXE_leat"));
    let output = report(out.path(), [server.url(), server.url()], "20ms", &["256 under way, 3 replicas", "gets"])
        .args(["--rounds", "1", "--binary", leat, "--peer", leat])
        .env("TMPDIR", stores.path())
        .output();
    assert_ends(&output.expect("leat-bench should start"), 0, "");

    let rows = rows(out.path());
    assert!(rows.len() == 2 && rows.iter().all(is_done), "{rows:#?}");
    assert_eq!(rows[1]["runs_b"][0]["verified"]["received"], 40, "{rows:#?}");
    assert!(read(out.path(), "throughput.svg").contains("256 under way, 3 replicas"));
    let page = read(out.path(), "report.md");
    assert!(page.contains("| everyday gets, 500/s | ") && !page.contains(leat), "{page}");
    assert_eq!(stores.path().read_dir().expect("the folder stays").count(), 0);
}

#[test]
fn a_row_that_fails_has_its_reason_and_the_others_are_measured() {
    let (a, b, out) = (with_jetstream().start(), Server::builder().option("max_payload", "512").start(), folder());
    fs::write(out.path().join("cpu.svg"), "of an earlier report").expect("the folder is writable");
    let output = report(out.path(), [a.url(), b.url()], "100ms", &["1:1 1 KiB", "reply 1 ", "JetStream"])
        .args(["--rounds", "1", "--label", "wide", "--compare-label", "narrow"])
        .output();
    assert_ends(&output.expect("leat-bench should start"), 1, "1:1 1 KiB: narrow: ");

    let rows = rows(out.path());
    assert!(rows.len() == 2 && rows[0]["state"] == "failed" && is_done(&rows[1]), "{rows:#?}");
    let page = read(out.path(), "report.md");
    assert!(page.contains("| 1:1 1 KiB | failed: narrow: "), "{page}");
    assert!(page.contains("left out: there is no JetStream on narrow."), "{page}");
    assert!(!out.path().join("cpu.svg").exists());
}

#[test]
fn ctrl_c_leaves_the_rows_so_far_and_no_stream() {
    // The first row is over at once, because its messages are too large.
    let (server, out) = (with_jetstream().option("max_payload", "512").start(), folder());
    let child = report(out.path(), [server.url(), server.url()], "1h", &["1:1 1 KiB", "in memory"]).spawn();
    let child = child.expect("leat-bench should start");
    wait_until("the run has made its stream", TIMEOUT, || streams(&server) == 1);
    // SAFETY: kill takes integers only, and the child has not been waited for.
    assert_eq!(unsafe { libc::kill(child.id() as libc::pid_t, libc::SIGINT) }, 0);
    assert_ends(&child.wait_with_output().expect("leat-bench should end"), 1, "interrupted");
    let page = read(out.path(), "report.md");
    assert!(page.contains("(interrupted):** 1 of 2 rows") && page.contains("**Failed:** 1:1 1 KiB"), "{page}");
    assert_eq!(streams(&server), json!(0));
}

/// No single run comes near the limit.
#[test]
fn max_time_ends_the_whole_report() {
    let (server, out) = (Server::start(1), folder());
    let mut command = report(out.path(), [server.url(), server.url()], "2ms", &["reply 1 "]);
    let output = command.args(["--rounds", "1000000", "--max-time", "300ms"]).output();
    assert_ends(&output.expect("leat-bench should start"), 1, "--max-time is over");
    assert_eq!(rows(out.path())[0]["state"], "unfinished");
}

/// Measuring would take an hour.
#[test]
fn what_cannot_become_a_report_is_refused_before_measuring() {
    let (server, out) = (Server::start(1), folder());
    fs::write(out.path().join("file"), "").expect("the folder is writable");
    fs::create_dir(out.path().join("report.md")).expect("the folder is writable");
    for (name, row, complaint) in
        [("file/out", "reply", "cannot make"), ("", "reply", "cannot write"), ("new", "JetStream", "on both servers")]
    {
        let output = report(&out.path().join(name), [server.url(), server.url()], "1h", &[row]).output();
        assert_ends(&output.expect("leat-bench should start"), 1, complaint);
    }
}
