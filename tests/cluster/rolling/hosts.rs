//! Three hosts on which the commands of the manual's page run as they stand there, but for addresses and the grace
//! period.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::process::{Command, Stdio};

use tempfile::TempDir;

use crate::cluster::nodes::reference;
use crate::support::scripts::KillOnDrop;
use crate::support::{TIMEOUT, free_port, http_get, require, wait_for};

const PAGE: &str = include_str!("../../../src/cli/manual/rolling.md");
const NAMES: [&str; 3] = ["first", "second", "third"];

/// A directory with `node.conf`, and the server that runs there.
pub(super) struct Host {
    dir: TempDir,
    pub(super) clients: SocketAddr,
    monitor: SocketAddr,
    server: Option<KillOnDrop>,
}

impl Host {
    pub(super) fn three() -> [Self; 3] {
        let address = || SocketAddr::from((Ipv4Addr::LOCALHOST, free_port()));
        let routes = NAMES.map(|name| (name, address()));
        routes.map(|(name, route)| {
            let dir = TempDir::new().expect("a temporary directory");
            let host = Self { dir, clients: address(), monitor: address(), server: None };
            let mut file = host.block("Replacing the servers of a cluster");
            for (name, route) in routes {
                file = file.replace(&format!("//{name}.example.com:6222"), &format!("//{route}"));
            }
            let file = file
                .replace("first.example.com:6222", &route.to_string())
                .replace("first.example.com:4222", &host.clients.to_string())
                .replace("first", name)
                .replace("10s", "100ms");
            assert!(!file.contains("example.com") && !file.contains("localhost"), "an address is left in {file}");
            std::fs::write(host.dir.path().join("node.conf"), file).expect("the file is written");
            host
        })
    }

    /// Starts the server with the command under this heading.
    pub(super) fn start(&mut self, heading: &str) {
        self.server = Some(self.shell(&format!("exec {}", self.block(heading))));
    }

    /// Runs the commands under this heading, which have to succeed.
    pub(super) fn run(&mut self, heading: &str) {
        let mut shell = self.shell(&self.block(heading));
        let status = wait_for(&format!("this is done: {heading}"), TIMEOUT, || {
            // A process is there until its parent has asked for it.
            let ended = self.server.as_mut().and_then(|server| server.0.try_wait().expect("it is a child"));
            assert!(ended.is_none_or(|status| status.success()), "the server has ended with {ended:?}");
            shell.0.try_wait().expect("it is a child")
        });
        assert!(status.success(), "{heading}: {status}");
    }

    /// The names of the clients that are connected here.
    pub(super) fn client_names(&self) -> Vec<String> {
        let connections = http_get(self.monitor, "/connz").json()["connections"].take();
        let connections = connections.as_array().into_iter().flatten();
        connections.filter_map(|connection| Some(connection["name"].as_str()?.to_owned())).collect()
    }

    /// The first block of code under a heading.
    fn block(&self, heading: &str) -> String {
        let (_, section) = PAGE.split_once(&format!("# {heading}\n")).expect("the page has the heading");
        let (_, code) = section.split("```").nth(1).and_then(|block| block.split_once('\n')).expect("a block");
        code.replace("localhost:8222", &self.monitor.to_string())
    }

    fn shell(&self, commands: &str) -> KillOnDrop {
        let folder = |program: &Path| program.parent().expect("a program is in a folder").display().to_string();
        let others = std::env::var("PATH").unwrap_or_default();
        let path = [folder(Path::new(env!("CARGO_BIN_EXE_leat"))), folder(&reference()), others].join(":");
        let output = std::fs::File::options().create(true).append(true).open(self.dir.path().join("node.log"));
        require::program("curl");
        let mut shell = Command::new("sh");
        shell.args(["-ec", commands]).current_dir(&self.dir).env("PATH", path).env("no_proxy", "127.0.0.1");
        KillOnDrop(shell.stdin(Stdio::null()).stderr(output.expect("a log file")).spawn().expect("a shell starts"))
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("--- log\n{}", std::fs::read_to_string(self.dir.path().join("node.log")).unwrap_or_default());
        }
    }
}
