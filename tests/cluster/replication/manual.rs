//! The commands of the manual's walkthroughs run as they stand there, but for ports.

use std::fs;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use crate::support::cluster::ELECTION;
use crate::support::python_scripts::python_env;
use crate::support::{free_port, require, wait_for};

/// A shell that leads a process group, which has the servers too and ends with this.
struct Shell(Child);

impl Drop for Shell {
    fn drop(&mut self) {
        // SAFETY: kill has no memory effects; the group's leader is our child and not yet reaped, so the id is its own.
        unsafe { libc::kill(-self.0.id().cast_signed(), libc::SIGKILL) };
        self.0.wait().expect("it is a child");
    }
}

fn blocks(page: &'static str, language: &str) -> impl Iterator<Item = &'static str> {
    page.split("\n```").skip(1).step_by(2).filter_map(move |block| block.strip_prefix(language))
}

/// Runs the commands of a page, which must print the last line that it shows. Returns all that they print.
fn run(page: &'static str) -> String {
    let ports = ["1883", "4221", "4222", "4223", "6221", "6222", "6223", "8221", "8222", "8223"];
    let free = ports.map(|_| free_port().to_string());
    let commands: String = blocks(page, "sh").collect();
    let commands = commands.split_inclusive(|character: char| !character.is_ascii_digit()).map(|word| {
        let port = ports.iter().position(|port| word.starts_with(port));
        port.map_or(word.to_owned(), |at| word.replace(ports[at], &free[at]))
    });
    // The shell stays, so that the id of its group does.
    let script = format!("({}\n) >output 2>&1; echo $? >code; read -r never", commands.collect::<String>());

    let dir = tempfile::tempdir().expect("a temporary directory");
    let folder = |program: &Path| program.parent().expect("a program is in a folder").display().to_string();
    let others = std::env::var("PATH").unwrap_or_default();
    let path = [folder(Path::new(env!("CARGO_BIN_EXE_leat"))), folder(&python_env()), others].join(":");
    require::program("curl");
    let mut shell = Command::new("sh");
    shell.args(["-c", &script]).current_dir(&dir).env("PATH", path).stdin(Stdio::piped()).process_group(0);
    let _shell = Shell(shell.spawn().expect("a shell starts"));
    let read = |name: &str| fs::read_to_string(dir.path().join(name)).unwrap_or_default();
    let code = wait_for("the commands have ended", 2 * ELECTION, || read("code").strip_suffix('\n').map(str::to_owned));

    let (output, promised) =
        (read("output"), blocks(page, "text").flat_map(str::lines).last().expect("the page shows output"));
    assert!(code == "0" && output.lines().any(|line| line == promised), "{output}");
    output
}

#[test]
fn a_first_stream_consumer_and_bucket_work() {
    run(include_str!("../../../src/cli/manual/start.md"));
}

#[test]
fn a_session_of_mqtt_gets_what_it_has_missed() {
    require::program("mosquitto_sub");
    run(include_str!("../../../src/cli/manual/mqtt.md"));
}

#[test]
fn a_store_comes_back_from_its_backup() {
    run(include_str!("../../../src/cli/manual/backup.md"));
}

#[test]
fn a_stream_outgrows_its_server() {
    run(include_str!("../../../src/cli/manual/tiering.md"));
}

#[test]
fn a_secured_cluster_replicates_a_stream() {
    require::program("openssl");
    run(include_str!("../../../src/cli/manual/securing.md"));
}

#[test]
fn every_acknowledged_message_is_found_after_the_kill() {
    let output = run(include_str!("../../../src/cli/manual/replication.md"));
    let leaders = output.split_once("killed ").and_then(|(_, rest)| rest.split_once(", now "));
    assert!(leaders.is_some_and(|(killed, rest)| !rest.starts_with(killed)), "{output}");
}

#[test]
fn a_message_outlasts_a_disk_a_server_and_a_majority() {
    let output = run(include_str!("../../../src/cli/manual/recovery.md"));
    assert!(output.contains(r#""replicas_left":["n1"],"may_lose":"the latest acknowledged messages"#), "{output}");
}
