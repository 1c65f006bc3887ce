//! `leat-bench` with MQTT, at a tiny scale. The program itself fails if a message is missing, doubled or out of order.

use std::process::{Command, Output};

use serde_json::Value;

use super::{start, start_with};
use crate::support::{Server, TIMEOUT, wait_until};

const LEAT: &str = env!("CARGO_BIN_EXE_leat");

/// Runs the program, and checks that it leaves no folder behind.
fn bench(args: &[&str]) -> (Output, Value) {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let mut command = Command::new(env!("CARGO_BIN_EXE_leat-bench"));
    let output = command.args(args).args(["--quiet", "--json"]).env("TMPDIR", folder.path()).output();
    let output = output.expect("leat-bench should start");
    assert_eq!(folder.path().read_dir().expect("the folder stays").count(), 0, "{output:?}");
    let report = serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("no report: {output:?}"));
    (output, report)
}

fn tiny(args: &[&str]) -> (Output, Value) {
    bench(&[&["mqtt", "--scale", "0.002", "--clients", "20", "--duration", "50ms", "--settle", "0s"], args].concat())
}

/// The works for which the first server has this figure. Their names have what the clients have counted.
fn works(report: &Value, figure: &str) -> Vec<String> {
    let rows = report["rows"].as_array().expect("a list of rows").iter();
    let measured = rows.filter(|row| row["figure"] == figure && row["values"][0]["value"].is_number());
    measured.map(|row| format!("{}: {}", row["scenario"], row["work"]).replace('"', "")).collect()
}

fn await_no_messages(server: &Server) {
    wait_until("all messages are removed", TIMEOUT, || server.get_json("/jsz")["messages"] == 0);
}

#[test]
fn every_scenario_is_measured() {
    let all = ["pair", "fan-in", "fan-out", "persistent", "latency", "sessions", "retained", "memory", "large"];
    let (output, report) = tiny(&[&all[..], &["--binary", LEAT]].concat());
    assert!(output.status.success(), "{}", report["failures"]);
    let expected = [
        "pair: 2,000 deliveries",
        "fan-in: 2,000 deliveries",
        "fan-out: 2,000 deliveries",
        "persistent: 400 messages",
        "latency: 100 messages at 2000/s",
        "sessions: 10 sessions made",
        "sessions: 20 messages queued",
        "sessions: 10 sessions resumed",
        "retained: 100 retained set",
        "retained: 100 retained read",
        "memory: 20 sessions absent",
        "memory: 20 sessions connected",
        "large: 2,000 sessions absent",
        "large: 2,000 retained set",
        "large: 4,000 messages queued",
        "large: 2,000 sessions resumed",
        "large: 2,000 retained read",
    ];
    assert_eq!(works(&report, "CPU for each"), expected);
    for (figure, count) in [("delivery p99", 1), ("memory of each", 5), ("longest PING", 5), ("start", 1)] {
        assert_eq!(works(&report, figure).len(), count, "{figure}: {report:#}");
    }
}

#[test]
fn a_peer_that_fails_is_shown_and_the_run_goes_on() {
    let (output, report) = tiny(&["pair", "retained", "--binary", LEAT, "--peer", "false", "--peer", LEAT]);
    assert!(output.status.success(), "{report:#}");
    let failures = report["failures"].as_array().expect("a list of failures");
    assert_eq!(Vec::from_iter(failures.iter().map(|failure| &failure["scenario"])), ["pair", "retained"]);
    let ratios = &report["rows"][0]["ratios"];
    assert!(ratios[0].is_null() && ratios[1].is_number(), "{report:#}");
}

#[test]
fn a_running_server_is_measured_and_keeps_no_message() {
    let (_config, server) = start_with("", "authorization { user: a, password: b }");
    let address = format!("mqtt://a:b@{}", server.mqtt_addr());
    let (output, report) = tiny(&["sessions", "retained", "--address", &address]);
    assert!(output.status.success(), "{report:#}");
    assert_eq!((works(&report, "rate").len(), works(&report, "CPU for each").len()), (5, 0));
    await_no_messages(&server);

    let (output, report) = tiny(&["pair", "--address", &address.replace("a:b@", "")]);
    assert!(!output.status.success());
    assert_eq!(report["failures"][0]["reason"], "session 0: the server refuses CONNECT: 5");
}

/// The report of a verification that must pass. Each message has reached its three subscribers.
fn verified(args: &[&str]) -> Value {
    let (output, report) = bench(&[&["verify", "--only", "mqtt", "--seed", "1"], args].concat());
    assert!(output.status.success(), "{report:#} {output:?}");
    let count = |key: &str| report["workloads"]["mqtt"][key].as_u64().expect("a count");
    assert_eq!(count("delivered"), 3 * count("stored"), "{report:#}");
    report
}

#[test]
fn sessions_are_verified_while_servers_fail() {
    for replicas in ["1", "3"] {
        let report = verified(&["--binary", LEAT, "--replicas", replicas, "--duration", "3s"]);
        let faults = ["kills", "stops", "wipes", "freezes", "step_downs"].map(|key| report[key].as_u64());
        assert!(faults.iter().any(|count| *count > Some(0)), "{report:#}");
    }
}

#[test]
fn a_running_server_is_verified_and_keeps_no_message() {
    let (_config, server) = start();
    verified(&[&server.url(), "--mqtt-urls", &server.mqtt_addr().to_string(), "--duration", "1s"]);
    await_no_messages(&server);
}
