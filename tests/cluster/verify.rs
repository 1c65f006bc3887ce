//! `leat-bench verify` raises no alarm on nats-server, and does on a server whose answers a proxy falsifies.

use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::process::{Command, Output};
use std::thread;

use serde_json::{Value, json};

use crate::cluster::nodes::reference;
use crate::support::Server;
use crate::support::cluster::Cluster;
use crate::support::js_api::JsApi;

fn verify(args: &[&str]) -> Output {
    let output = Command::new(env!("CARGO_BIN_EXE_leat-bench")).args(["verify", "--quiet"]).args(args).output();
    output.expect("leat-bench should start")
}

fn text(output: &Output) -> String {
    format!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr))
}

/// The report of a run that must pass.
fn passed(args: &[&str]) -> Value {
    let output = verify(&[args, &["--json"]].concat());
    assert!(output.status.success(), "{}", text(&output));
    serde_json::from_slice(&output.stdout).expect("the report is JSON")
}

fn nats_server(store: &tempfile::TempDir) -> Server {
    Server::builder().reference(&reference()).args(&["-js", "-sd", &store.path().to_string_lossy()]).start()
}

/// A proxy that passes on everything, but turns sequence numbers in acknowledgements that begin with 1 into others.
fn falsifying_proxy(server: SocketAddr) -> SocketAddr {
    fn pump(mut from: TcpStream, mut to: TcpStream, change: fn(&mut [u8])) {
        let mut buffer = vec![0; 64 << 10];
        while let Ok(count @ 1..) = from.read(&mut buffer) {
            change(&mut buffer[..count]);
            if to.write_all(&buffer[..count]).is_err() {
                break;
            }
        }
        let _ = to.shutdown(Shutdown::Both);
    }
    fn falsify(bytes: &mut [u8]) {
        let pattern = br#"_queue","seq":1"#;
        while let Some(at) = memchr::memmem::find(bytes, pattern) {
            bytes[at + pattern.len() - 1] = b'2';
        }
    }
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port should be free");
    let address = listener.local_addr().expect("it is bound");
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let Ok(server) = TcpStream::connect(server) else { return };
            let clone = |socket: &TcpStream| socket.try_clone().expect("a descriptor should be free");
            let (from_client, to_server) = (clone(&client), clone(&server));
            thread::spawn(move || pump(from_client, to_server, |_| {}));
            thread::spawn(move || pump(server, client, falsify));
        }
    });
    address
}

#[test]
fn nats_server_passes_while_it_is_killed() {
    let report = passed(&["--binary", &reference().to_string_lossy(), "--seed", "1", "--duration", "5s"]);
    let count = |key: &str| report[key].as_u64().expect("a count");
    assert!(count("kills") + count("stops") > 0, "{report:#}");
    assert_eq!(report["workloads"].as_object().map(serde_json::Map::len), Some(7), "{report:#}");
}

#[test]
fn replicas_of_leat_pass_while_servers_fail() {
    let leat = env!("CARGO_BIN_EXE_leat");
    let report = passed(&["--binary", leat, "--strict", "--replicas", "3", "--seed", "1", "--duration", "5s"]);
    let faults = ["kills", "stops", "wipes", "freezes", "step_downs"].map(|key| report[key].as_u64().expect("a count"));
    assert!(faults.iter().sum::<u64>() > 0, "{report:#}");
}

/// Copies in rounds with faults, one for each seed.
fn copies_pass(binary: &str, seeds: &[&str], more: &[&str]) {
    for seed in seeds {
        let report =
            passed(&[&["--binary", binary, "--only", "copies", "--seed", seed, "--duration", "3s"], more].concat());
        let count = |key: &str| report[key].as_u64().expect("a count");
        assert!(count("kills") + count("stops") > 0, "{report:#}");
    }
}

#[test]
fn copies_of_leat_pass_while_both_servers_are_killed() {
    copies_pass(env!("CARGO_BIN_EXE_leat"), &["1"], &["--strict"]);
}

#[test]
#[ignore = "waits for timeouts of the reference"]
fn copies_of_nats_server_pass_while_both_servers_are_killed() {
    copies_pass(&reference().to_string_lossy(), &["1", "2", "3"], &[]);
}

#[test]
fn ordered_jobs_of_leat_pass_while_it_is_killed() {
    let leat = env!("CARGO_BIN_EXE_leat");
    let report = passed(&["--binary", leat, "--strict", "--only", "jobs", "--seed", "1", "--duration", "2s"]);
    let count = |key: &str| report[key].as_u64().expect("a count");
    assert!(count("kills") + count("stops") > 0, "{report:#}");
    assert!(report["workloads"]["jobs"]["delivered"].as_u64() > Some(0), "{report:#}");
}

#[test]
fn ordered_jobs_are_skipped_on_nats_server() {
    let store = tempfile::tempdir().expect("a temporary folder");
    let server = nats_server(&store);
    assert_eq!(passed(&[&server.url(), "--only", "jobs"])["unsupported"], json!(["jobs"]));
    assert_eq!(JsApi::new(server.client()).ask("$JS.API.STREAM.NAMES", "")["total"], 0);
}

#[test]
fn a_running_server_keeps_its_own_streams_and_no_others() {
    let store = tempfile::tempdir().expect("a temporary folder");
    let server = nats_server(&store);
    let mut api = JsApi::new(server.client());
    api.create_stream("ORDERS", &json!({}));
    let report = passed(&[&server.url(), &server.url(), "--seed", "2", "--duration", "3s"]);
    assert_eq!((&report["kills"], &report["violations"]), (&json!(0), &json!([])));
    assert_eq!(api.ask("$JS.API.STREAM.NAMES", "")["streams"], json!(["ORDERS"]));
}

#[test]
fn a_command_is_run_as_the_fault() {
    let (cluster, folder) = (Cluster::start(&[1, 1, 1]), tempfile::tempdir().expect("a temporary folder"));
    let ([a, b, c], mark) = ([0, 1, 2].map(|server| cluster[server].url()), folder.path().join("struck"));
    let args = [&a, &b, &c, "--replicas", "3", "--only", "log", "--seed", "2", "--duration", "1s", "--fault"];
    let report = passed(&[&args[..], &[&format!("touch '{}'", mark.display())]].concat());
    assert!(mark.exists());
    assert_eq!((&report["external_faults"], &report["lost"]), (&json!(1), &json!(0)), "{report}");
}

#[test]
fn a_violation_is_shown_by_its_operations() {
    let store = tempfile::tempdir().expect("a temporary folder");
    let server = nats_server(&store);
    let proxy = falsifying_proxy(server.addr());
    let output = verify(&[&proxy.to_string(), "--only", "queue", "--seed", "7", "--duration", "2s"]);
    let said = text(&output);
    assert_eq!(output.status.code(), Some(1), "{said}");
    let (_, violation) =
        said.split_once("broken promise: a message has one number").unwrap_or_else(|| panic!("{said}"));
    let operations: Vec<&str> = violation
        .lines()
        .take_while(|line| !line.contains("stream VERIFY"))
        .filter(|line| line.contains(" -> "))
        .collect();
    assert!((2..=4).contains(&operations.len()), "{said}");
    assert!(operations.iter().any(|line| line.contains("publish to subject") && line.contains("-> seq 2")), "{said}");
    assert!(violation.contains("--seed 7 --only queue"), "{said}");
}

#[test]
fn what_cannot_be_verified_is_a_failure() {
    let without_jetstream = Server::start(1);
    let url = without_jetstream.url();
    let leat = env!("CARGO_BIN_EXE_leat");
    let cases: [(&[&str], &str); 4] = [
        (&[&url, "--only", "copies"], "needs --binary"),
        (&[&url], "has no JetStream"),
        (&["--binary", "/no/such/file"], "cannot start /no/such/file"),
        (&["--binary", leat, "--binary-args", "--no_such_flag"], "the server does not start"),
    ];
    for (args, reason) in cases {
        let output = verify(args);
        assert!(output.status.code() == Some(1) && text(&output).contains(reason), "{args:?}: {}", text(&output));
    }
}
