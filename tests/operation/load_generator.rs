//! Promises of `leat-bench` that need a server to be seen.

use std::process::{Command, Output};

use serde_json::Value;

use crate::support::tls::Authority;
use crate::support::{Server, shard_suite};

shard_suite!(three_shards = 3 => {
    handshakes_are_measured_beside_traffic_in_clear,
    handshakes_that_fail_are_no_measurement,
    a_streaming_service_is_measured,
    a_refusal_of_a_streaming_service_is_no_measurement,
});

#[test]
fn the_publishes_that_fill_a_bucket_do_not_count_as_gets() {
    let server = Server::builder().args(&["-js", "-sd", "data"]).start();
    let output = Command::new(env!("CARGO_BIN_EXE_leat-bench"))
        .args(["js", "kv-get", "--keys", "100", "-n", "100", "--json", "--quiet", "--url", &server.url()])
        .output();
    let report: Value = serde_json::from_slice(&output.unwrap().stdout).unwrap();
    assert!(report["results"][0]["runs_a"][0]["figures"]["rate_per_s"].as_f64().unwrap() > 0.0, "{report:#}");
}

#[test]
fn publishes_go_to_limited_streams_in_turn() {
    let server = Server::builder().args(&["-js", "-sd", "data"]).start();
    let mut witness = server.client();
    witness.subscribe("$JS.API.STREAM.CREATE.*", "1");
    witness.subscribe("bench.*", "2");
    witness.fence();
    let status = Command::new(env!("CARGO_BIN_EXE_leat-bench"))
        .args("js pub --streams 2 --max-bytes 1KiB --sync -n 4 --quiet --url".split(' '))
        .arg(server.url())
        .output()
        .map(|output| output.status);
    assert!(status.unwrap().success());
    for (creation, subject) in witness.next_msgs(2).iter().zip(["bench.0", "bench.1"]) {
        let config: Value = serde_json::from_str(creation.text()).unwrap();
        assert_eq!((&config["subjects"][0], &config["max_bytes"]), (&subject.into(), &1024.into()));
    }
    let subjects = Vec::from_iter(witness.next_msgs(4).into_iter().map(|message| message.subject));
    assert_eq!(subjects, ["bench.0", "bench.1", "bench.0", "bench.1"]);
}

/// Runs `leat-bench handshakes` for a moment, or for longer where the machine has done no handshake meanwhile.
fn handshakes(server: &Server, authority: &Authority) -> Output {
    let run = |duration: &str| {
        let output = Command::new(env!("CARGO_BIN_EXE_leat-bench"))
            .args(["handshakes", "--connections", "20", "--rate", "500", "--duration", duration, "--warmup", "50ms"])
            .args(["--json", "--quiet", "--url", &server.url(), "--pid", &server.pid().to_string()])
            .args(["--tlscacert", &authority.file("ca.pem")])
            .output();
        output.expect("leat-bench should start")
    };
    let is_too_short = |output: &Output| String::from_utf8_lossy(&output.stderr).contains("the load left them no time");
    let short = ["300ms", "3s"].into_iter().map(run).find(|output| !is_too_short(output));
    short.unwrap_or_else(|| run("30s"))
}

/// One report has the latency of plain connections without handshakes and beside them, and how the handshakes went.
fn handshakes_are_measured_beside_traffic_in_clear(shards: usize) {
    let authority = Authority::new();
    let config = authority.config("timeout: 30", "allow_non_tls: true");
    let server = Server::builder().shards(shards).args(&["-c", &config]).start();
    let output = handshakes(&server, &authority);
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{said}");
    let report: Value = serde_json::from_slice(&output.stdout).expect("the report is JSON");
    let run = &report["results"][0]["runs_a"][0];
    let figure = |key: &str| run["figures"][key].as_f64().unwrap_or_else(|| panic!("no {key}: {report:#}"));
    assert!(figure("handshakes_per_s") > 0.0 && figure("handshake_p50_us") > 0.0);
    assert_eq!(figure("handshakes_failed"), 0.0);
    for key in ["latency_p99_us", "quiet_latency_p99_us", "server_cpu_percent", "quiet_server_cpu_percent"] {
        assert!(figure(key) > 0.0, "{key}: {report:#}");
    }
    let verified = &run["verified"];
    assert_eq!(verified["received"], verified["expected"]);
}

/// A server without TLS, or with a certificate of somebody else, is not measured.
fn handshakes_that_fail_are_no_measurement(shards: usize) {
    let authority = Authority::new();
    let plain = Server::builder().shards(shards).start();
    let config = authority.config("timeout: 30", "allow_non_tls: true");
    let mixed = Server::builder().shards(shards).args(&["-c", &config]).start();
    for (server, authority, reason) in
        [(&plain, &authority, "the server does not offer TLS"), (&mixed, &Authority::new(), "invalid peer certificate")]
    {
        let output = handshakes(server, authority);
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && said.contains(reason), "{said}");
    }
}

/// Runs `leat-bench stan` against a streaming service.
fn stan(server: &Server, args: &[&str]) -> Output {
    let output = Command::new(env!("CARGO_BIN_EXE_leat-bench"))
        .args(["stan"])
        .args(args)
        .args(["--json", "--quiet", "--url", &server.url(), "--pid", &server.pid().to_string()])
        .output();
    output.expect("leat-bench should start")
}

/// Each kind of work has its figures; nothing is lost or comes twice, and the clients are gone afterwards.
fn a_streaming_service_is_measured(shards: usize) {
    let server = Server::builder().shards(shards).monitor().streaming("test-cluster").start();
    let paced = ["--rate", "2000", "--duration", "300ms", "--warmup", "50ms"];
    let mixed =
        [&["pubsub", "--pubs", "2", "--subs", "2", "--subjects", "3", "--subject", "mixed"], &paced[..]].concat();
    for (args, unit, keys) in [
        (&["pub", "-n", "2000", "--clients", "2"][..], "publishes", &["rate_per_s", "latency_p50_us"][..]),
        (&["pub", "--sync", "-n", "50"], "publishes", &["latency_p99_us", "server_cpu_us_per_message"]),
        (&["pub", "--window", "16", "--duration", "200ms", "--warmup", "50ms"], "publishes", &["rate_per_s"]),
        (&mixed, "deliveries", &["rate_per_s", "publish_rate_per_s", "latency_p99_us", "ack_latency_p99_us"]),
        (&["sub", "--start", "first", "-n", "4000", "--subject", "bench"], "deliveries", &["rate_per_s"]),
        (&["replay", "--fill", "-n", "5000", "--subject", "old"], "messages", &["rate_per_s", "seconds"]),
        (&["idle", "--durables", "200", "--subject", "quiet"], "durables", &["rate_per_s"]),
        (&["idle", "--channels", "20", "--subject", "still"], "channels", &["rate_per_s"]),
    ] {
        let output = stan(&server, args);
        let [said, report] = [&output.stderr, &output.stdout].map(|bytes| String::from_utf8_lossy(bytes).into_owned());
        assert!(output.status.success(), "{args:?}: {said}{report}");
        let report: Value = serde_json::from_str(&report).expect("the report is JSON");
        let run = &report["results"][0]["runs_a"][0];
        assert_eq!((&run["unit"], &run["faulty"]), (&unit.into(), &false.into()), "{report:#}");
        for key in keys {
            assert!(run["figures"][key].as_f64().is_some_and(|value| value > 0.0), "{key} of {args:?}: {report:#}");
        }
        assert_eq!(run["verified"]["received"], run["verified"]["expected"]);
    }
    assert_eq!(server.get_json("/streaming/clientsz")["total"], 0);
    let old = server.get_json("/streaming/channelsz?channel=old");
    assert_eq!((&old["last_seq"], &old["subs_count"]), (&5000.into(), &0.into()));
    let quiet = server.get_json("/streaming/channelsz?channel=quiet");
    assert_eq!((&quiet["subs_count"], &quiet["msgs"]), (&200.into(), &1.into()));
}

/// Where nobody answers, or the service refuses, there is nothing to measure.
fn a_refusal_of_a_streaming_service_is_no_measurement(shards: usize) {
    let server = Server::builder().shards(shards).streaming("test-cluster").args(&["-mc", "1"]).start();
    for (args, reason) in [
        (&["pub", "-n", "1", "--cluster", "another"][..], "no streaming service answers"),
        (&["pub", "-n", "10", "--subjects", "2"], "a publish is refused: too many channels"),
        (&["replay", "-n", "10", "--subjects", "0"], "must be at least 1"),
    ] {
        let output = stan(&server, args);
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && said.contains(reason), "{args:?}: {said}");
    }
}

/// Runs `leat-bench aged` on tiny stores, and checks that it leaves none of them behind.
fn aged(args: &[&str]) -> Output {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let output = Command::new(env!("CARGO_BIN_EXE_leat-bench"))
        .args(["aged", "--quiet", "--scale", "0.001", "--settle", "0s", "--binary", env!("CARGO_BIN_EXE_leat")])
        .args(args)
        .env("TMPDIR", folder.path())
        .output();
    assert_eq!(folder.path().read_dir().expect("the folder stays").count(), 0);
    output.expect("leat-bench should start")
}

#[test]
fn every_scenario_of_an_aged_store_is_measured() {
    let output = aged(&["--json"]);
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let report: Value = serde_json::from_slice(&output.stdout).expect("the report is JSON");
    let rows = report["rows"].as_array().expect("a list of rows");
    for (figure, count) in [
        ("warm", 12),
        ("CPU warm", 12),
        ("cold", 12),
        ("on disk", 8),
        ("longest start", 7),
        ("peak resident memory", 7),
    ] {
        let is_measured = |row: &&Value| row["figure"] == figure && row["values"][0]["value"].as_f64() > Some(0.0);
        assert_eq!(rows.iter().filter(is_measured).count(), count, "{figure}: {report:#}");
    }
}

#[test]
fn aged_stores_of_two_servers_are_compared_in_a_table() {
    let output = aged(&["--peer", env!("CARGO_BIN_EXE_leat"), "trickle"]);
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let table = String::from_utf8_lossy(&output.stdout);
    assert!(table.lines().all(|line| line.matches('|').count() == 6), "{table}");
    assert!(table.lines().any(|line| line.starts_with("| replay | warm, ms |") && line.ends_with(" × |")), "{table}");
}

#[test]
fn restarts_are_measured_and_repeat_no_job() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let output = Command::new(env!("CARGO_BIN_EXE_leat-bench"))
        .args([
            "restart",
            "term",
            "kill",
            "--json",
            "--times",
            "1",
            "--consumers",
            "2",
            "--binary",
            env!("CARGO_BIN_EXE_leat"),
        ])
        .env("TMPDIR", folder.path())
        .output()
        .expect("leat-bench should start");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let report: Value = serde_json::from_slice(&output.stdout).expect("the report is JSON");
    for (row, change) in [(&report["rows"][0], "term"), (&report["rows"][1], "kill")] {
        assert!(
            row["change"] == change && row["requests"].as_u64() > Some(0) && row["repeated_jobs"] == 0,
            "{report:#}"
        );
    }
    assert_eq!(folder.path().read_dir().expect("the folder stays").count(), 0);
}

/// Runs `leat-bench everyday` briefly, and checks that it leaves no store behind.
fn everyday(args: &[&str]) -> Output {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let output = Command::new(env!("CARGO_BIN_EXE_leat-bench"))
        .args(["everyday", "--quiet", "--warmup", "0s", "-d", "100ms", "--binary", env!("CARGO_BIN_EXE_leat")])
        .args(args)
        .env("TMPDIR", folder.path())
        .output();
    assert_eq!(folder.path().read_dir().expect("the folder stays").count(), 0);
    output.expect("leat-bench should start")
}

/// The program itself fails if a result is wrong, missing or comes twice.
#[test]
fn every_everyday_workload_is_measured() {
    let output = everyday(&["--json"]);
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let report: Value = serde_json::from_slice(&output.stdout).expect("the report is JSON");
    for figure in ["CPU per operation", "p50", "p99"] {
        let is_measured = |row: &&Value| row["figure"] == figure && row["values"][0]["value"].as_f64() > Some(0.0);
        let rows = report["rows"].as_array().expect("a list of rows").iter().filter(is_measured);
        let workloads = Vec::from_iter(rows.filter_map(|row| row["scenario"].as_str()));
        assert_eq!(workloads, ["jobs", "services", "devices", "watchers", "gets", "listings"], "{report:#}");
    }
    let values = |figure| {
        let rows = report["rows"].as_array().expect("a list of rows").iter().filter(|row| row["figure"] == figure);
        Vec::from_iter(rows.filter_map(|row| row["values"][0]["value"].as_f64()))
    };
    let (kernel, all) = (values("of it in the kernel"), values("CPU per operation"));
    assert!(kernel.len() == all.len() && kernel.iter().zip(&all).all(|(kernel, all)| kernel <= all), "{report:#}");
}

#[test]
fn everyday_workloads_are_compared_over_tls_with_servers_that_are_trusted() {
    let authority = Authority::new();
    let (cert, key) = (authority.file("server.pem"), authority.file("server-key.pem"));
    let trusting = |authority: &Authority| {
        let tls = ["--tlscert", &cert, "--tlskey", &key, "--tlscacert", &authority.file("ca.pem")];
        everyday(&[&["jobs", "--peer", env!("CARGO_BIN_EXE_leat")], &tls[..]].concat())
    };
    let output = trusting(&authority);
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let table = String::from_utf8_lossy(&output.stdout);
    let is_compared = |line: &str| line.starts_with("| **jobs**: 200/s, TLS | CPU per") && line.ends_with(" × |");
    assert!(table.lines().any(is_compared), "{table}");

    let output = trusting(&Authority::new());
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && said.contains("invalid peer certificate"), "{said}");
}

/// The program itself fails if the server ignores the order, or a job is out of it or missing.
#[test]
fn ordered_queues_are_measured_against_their_baselines() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let output = Command::new(env!("CARGO_BIN_EXE_leat-bench"))
        .args(["queues", "rate", "parked", "--quiet", "--json", "--scale", "0.005"])
        .args(["--binary", env!("CARGO_BIN_EXE_leat")])
        .env("TMPDIR", folder.path())
        .output()
        .expect("leat-bench should start");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let report: Value = serde_json::from_slice(&output.stdout).expect("the report is JSON");
    let rows = report["rows"].as_array().expect("a list of rows");
    for figure in ["rate", "CPU per message"] {
        assert!(rows.iter().any(|row| row["figure"] == figure && row["ratio"].as_f64() > Some(0.0)), "{report:#}");
    }
    assert!(rows.iter().any(|row| row["scenario"] == "parked" && row["unit"] == "B"), "{report:#}");
    assert_eq!(folder.path().read_dir().expect("the folder stays").count(), 0);
}
