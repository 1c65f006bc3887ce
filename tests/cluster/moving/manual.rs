//! The commands of `src/cli/manual/moving.md` run as they stand there, but for addresses and directories.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::path::Path;
use std::process::{Command, Stdio};

use serde_json::json;
use tempfile::TempDir;

use super::fill;
use crate::cluster::nodes::reference;
use crate::support::js_api::JsApi;
use crate::support::scripts::KillOnDrop;
use crate::support::{Client, TIMEOUT, free_port, http_get, wait_until};

const PAGE: &str = include_str!("../../../src/cli/manual/moving.md");

/// A directory with `nats.conf`, which also stands for `/var/lib`.
struct Host {
    dir: TempDir,
    clients: SocketAddr,
    monitor: SocketAddr,
}

impl Host {
    fn new() -> Self {
        let [clients, monitor] = [(); 2].map(|()| SocketAddr::from((Ipv4Addr::LOCALHOST, free_port())));
        let host = Self { dir: TempDir::new().expect("a temporary directory"), clients, monitor };
        fs::write(host.dir.path().join("nats.conf"), host.block("Moving in, and going back")).expect("it is written");
        host
    }

    /// The first block of code under a heading.
    fn block(&self, heading: &str) -> String {
        let (_, section) = PAGE.split_once(&format!("# {heading}\n")).expect("the page has the heading");
        let (_, code) = section.split("```").nth(1).and_then(|block| block.split_once('\n')).expect("a block");
        code.replace("/var/lib", self.dir.path().to_str().expect("temporary paths are text"))
            .replace("0.0.0.0:4222", &self.clients.to_string())
            .replace("0.0.0.0:8222", &self.monitor.to_string())
    }

    fn shell(&self, commands: &str) -> Command {
        let folder = |program: &Path| program.parent().expect("a program is in a folder").display().to_string();
        let others = std::env::var("PATH").unwrap_or_default();
        let path = [folder(Path::new(env!("CARGO_BIN_EXE_leat"))), folder(&reference()), others].join(":");
        let mut shell = Command::new("sh");
        shell.args(["-ec", commands]).current_dir(&self.dir).env("PATH", path).stdin(Stdio::null());
        shell
    }

    /// Runs the commands under this heading, which have to end with this exit code.
    fn run(&self, heading: &str, code: i32) {
        let output = self.shell(&self.block(heading)).output().expect("a shell starts");
        assert_eq!(output.status.code(), Some(code), "{heading}: {output:?}");
    }

    /// Runs the server under this heading for the time of `work`.
    fn serve<T>(&self, heading: &str, work: impl FnOnce(&mut JsApi) -> T) -> T {
        let mut shell = self.shell(&format!("exec {}", self.block(heading)));
        let mut server = KillOnDrop(shell.stderr(Stdio::null()).spawn().expect("a shell starts"));
        wait_until(&format!("{heading}: the server is ready"), TIMEOUT, || {
            TcpStream::connect(self.clients).is_ok() && http_get(self.monitor, "/healthz").status == 200
        });
        let outcome = work(&mut JsApi::new(Client::connect(self.clients).login(&json!({ "verbose": false }))));
        // SAFETY: kill has no memory effects; the process is our child and not yet reaped, so the id is still its own.
        assert_eq!(unsafe { libc::kill(server.0.id().cast_signed(), libc::SIGINT) }, 0);
        server.0.wait().expect("it is a child");
        outcome
    }

    /// The sequence number of an order that the server under this heading takes.
    fn order(&self, heading: &str) -> u64 {
        self.serve(heading, |api| api.ask("ORDERS", "order")["seq"].as_u64().expect("it is stored"))
    }
}

#[test]
fn there_and_back_and_there_again() {
    let host = Host::new();
    host.serve("Go back", |api| fill(api, "ORDERS", 5));
    host.run("Check the configuration", 0);
    assert_eq!([host.order("Start Leat"), host.order("Start Leat")], [6, 7]);
    host.run("Set the store aside", 0);
    assert_eq!(host.order("Go back"), 6);
    assert_eq!([host.order("Start Leat"), host.order("Start Leat")], [7, 8]);
}

#[test]
fn after_both_have_written_leat_can_keep_its_store() {
    let host = Host::new();
    host.serve("Go back", |api| fill(api, "ORDERS", 5));
    host.run("Import by command", 0);
    assert_eq!([host.order("Start Leat"), host.order("Start Leat"), host.order("Go back")], [6, 7, 6]);
    host.run("Start Leat", 1);
    host.run("If both have written", 0);
    assert_eq!(host.order("Start Leat"), 8);
}
