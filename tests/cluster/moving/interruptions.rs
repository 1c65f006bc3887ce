//! An import is not ready before its end, and may be ended at any point.

use std::fs;
use std::io::{BufRead as _, BufReader};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::process::Stdio;

use serde_json::Value;

use super::{Volume, api, fill, seen};
use crate::support::scripts::KillOnDrop;
use crate::support::{TIMEOUT, free_port, http_get, leat_command, wait_for};

const STREAMS: [&str; 4] = ["A", "B", "C", "D"];

/// Enough for an import to be caught at it, and what clients see of that.
fn large_volume() -> (Volume, [Value; 4]) {
    let volume = Volume::new();
    volume.with_nats_server(|server| STREAMS.map(|name| fill(&mut api(server), name, 1000)));
    let expected = volume.seen_by_nats_server(STREAMS);
    (volume, expected)
}

/// Starts Leat, and returns when a line of its log has `text`, or else when it is ready.
fn start_until(volume: &Volume, arguments: &[&str], text: &str) -> KillOnDrop {
    let mut command = leat_command();
    command.args(["-c", volume.config.path(), "-a", "127.0.0.1", "-p", "-1"]).args(arguments);
    let mut leat = KillOnDrop(command.stderr(Stdio::piped()).spawn().expect("Leat starts"));
    let mut log = BufReader::new(leat.0.stderr.as_mut().expect("piped")).lines().map_while(Result::ok);
    let mut last = String::new();
    let is_reached = log.any(|line| {
        last = line;
        last.contains(text) || last.contains("Server is ready")
    });
    assert!(is_reached, "the start has ended with: {last}");
    leat
}

fn has_all(volume: &Volume, expected: &[Value; 4]) -> String {
    let server = volume.leat().start();
    assert_eq!(&STREAMS.map(|name| seen(&mut api(&server), name)), expected);
    assert!(!volume.new_names().iter().any(|name| name.starts_with('.')), "{:?}", volume.new_names());
    server.await_stderr("Server is ready");
    server.stderr()
}

fn remove_store(volume: &Volume) {
    for path in volume.new_names().iter().map(|name| volume.join(name)) {
        fs::remove_dir_all(&path).or_else(|_| fs::remove_file(&path)).expect("it is removed");
    }
}

#[test]
fn a_kill_costs_one_stream_of_work() {
    let (volume, expected) = large_volume();
    let before = volume.old_files();
    for point in ["Importing 4 streams", "Store Directory", "Imported $G > A", "Imported $G > C"] {
        drop(start_until(&volume, &[], point));
    }
    assert!(!has_all(&volume, &expected).contains("Imported $G > A"));
    for point in ["Imported $G > D", "The import is complete"] {
        remove_store(&volume);
        drop(start_until(&volume, &[], point));
        has_all(&volume, &expected);
    }
    assert_eq!(volume.old_files(), before);
}

/// The renames at the end are too quick for a kill, so each state between them is made of a finished store.
#[test]
fn a_kill_between_the_last_renames_is_made_up_for() {
    let volume = Volume::with_orders();
    volume.configure("key: word", "");
    drop(volume.leat().start());
    let names = volume.new_names();
    let order = ["log-000", "log-001", "store.import", "store.key", "store.json"];
    for moved in 0..=order.len() {
        fs::create_dir(volume.join(".imported")).expect("there is none");
        for name in &order[moved..] {
            fs::rename(volume.join(name), volume.join(".imported").join(name)).expect("it is there");
        }
        assert_eq!(api(&volume.leat().start()).ask("ORDERS", "next")["seq"], 6 + moved);
        assert_eq!(volume.new_names(), names);
    }
}

#[test]
fn what_nats_server_stores_between_two_attempts_is_imported() {
    let (volume, mut expected) = large_volume();
    // Until a kill comes in time.
    while !volume.join(".import").exists() {
        remove_store(&volume);
        drop(start_until(&volume, &[], "Imported $G > B"));
    }
    expected[0] = volume.with_nats_server(|server| {
        api(server).store("A", 1);
        seen(&mut api(server), "A")
    });
    has_all(&volume, &expected);
}

#[test]
fn probes_see_a_live_server_that_is_not_ready_and_sigterm_ends_it() {
    let (volume, expected) = large_volume();
    let [clients, monitor] = [(); 2].map(|()| SocketAddr::from((Ipv4Addr::LOCALHOST, free_port())));
    let [client_port, monitor_port] = [clients, monitor].map(|address| address.port().to_string());
    wait_for("the probes and the signal come during the import", TIMEOUT, || {
        remove_store(&volume);
        let mut leat = start_until(&volume, &["-p", &client_port, "-m", &monitor_port], "Answering probes");
        let is_open = TcpStream::connect(clients).is_ok();
        let paths = ["/healthz?js-enabled-only=true", "/", "/healthz?js-server-only=true", "/varz", "/healthz"];
        let answers = paths.map(|path| http_get(monitor, path));
        // SAFETY: kill has no memory effects; the process is our child and not yet reaped, so the id is still its own.
        assert_eq!(unsafe { libc::kill(leat.0.id().cast_signed(), libc::SIGTERM) }, 0);
        assert_eq!(leat.0.wait().expect("it is a child").code(), Some(0));
        volume.join(".import").exists().then(|| {
            assert_eq!((is_open, answers.each_ref().map(|answer| answer.status)), (false, [200, 200, 503, 503, 503]));
            assert_eq!(answers[4].json()["error"], "the files of the former server are being imported");
        })
    });
    has_all(&volume, &expected);
}
