//! A server from a given binary, on 127.0.0.1 with its store in a temporary folder: starting, stopping, killing.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use serde_json::Value;
use tokio::net::TcpSocket;

use super::args::Verify;
use crate::failure::{Failure, Outcome};
use crate::sys;
use crate::units::ServerUrl;

/// Longest wait for the server to listen, or to end.
const TIMEOUT: Duration = Duration::from_secs(60);

const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// What requests to the first server begin with at its leafnode.
pub(super) const ORIGIN_API: &str = "$JS.origin.API";

/// The size of Leat's segments.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Segments {
    /// So small that it cleans all the time.
    Small,
    /// Larger than a commit, so that a kill can tear a change in the middle of a segment, which is then continued.
    Large,
}

impl Segments {
    /// Those of the round with this seed. They change every four rounds, since segments take time to grow.
    pub(super) fn of_round(seed: u32) -> Segments {
        if seed % 8 < 4 { Segments::Small } else { Segments::Large }
    }
}

/// How a server is started, and the folder of its store and log.
pub(super) struct Installation {
    binary: PathBuf,
    args: Vec<OsString>,
    /// It takes Leat's own flags.
    is_leat: bool,
    shards: Option<u8>,
    pub(super) folder: PathBuf,
    /// Bound to its port for leafnodes without listening, so that nobody takes the port while the server is down.
    _leafnode_port: Option<TcpSocket>,
}

/// A running server, which is killed when this is dropped.
pub(super) struct Process(Child);

impl Installation {
    /// Finds out what the binary is, and makes the folder.
    pub(super) fn new(binary: &Path, options: &Verify) -> Outcome<Installation> {
        let output_of = |flag: &str| {
            let output = Command::new(binary).arg(flag).stdin(Stdio::null()).output();
            let output = output.map_err(Failure::during(format_args!("cannot start {}", binary.display())))?;
            Outcome::Ok(String::from_utf8_lossy(&output.stdout).to_lowercase())
        };
        let is_leat = output_of("--version")?.contains("leat");
        if options.shards.is_some() && !is_leat {
            return Err(Failure::new(format!("--shards: {} is not Leat", binary.display())));
        }
        let help = if is_leat { output_of("--help")? } else { String::new() };
        let folder = std::env::temp_dir().join(format!("leat-verify-{:08x}", fastrand::u32(..)));
        fs::create_dir(&folder).map_err(Failure::during(format_args!("cannot make {}", folder.display())))?;
        let mut args = ["-a", "127.0.0.1", "-p", "-1", "-js"].map(OsString::from).to_vec();
        // Reads go to the disk all the time. Early versions of Leat lack the flag.
        if help.contains("--cache_size") {
            args.extend(["--cache_size".into(), "1MiB".into()]);
        }
        args.extend(options.binary_args.iter().flat_map(|args| args.split_ascii_whitespace()).map(OsString::from));
        Ok(Installation {
            binary: binary.to_owned(),
            args,
            is_leat,
            shards: options.shards,
            folder,
            _leafnode_port: None,
        })
    }

    /// Makes this server a hub, and returns its leafnode: the same program, in a folder below. Each has its own domain.
    pub(super) fn add_leafnode(&mut self) -> Outcome<Installation> {
        let socket = TcpSocket::new_v4()?;
        socket.bind(([127, 0, 0, 1], 0).into())?;
        socket.set_reuseaddr(true)?;
        let address = socket.local_addr()?;
        let (binary, args, folder) = (self.binary.clone(), self.args.clone(), self.folder.join("copier"));
        fs::create_dir(&folder)?;
        let mut leaf = Installation { binary, args, folder, _leafnode_port: None, ..*self };
        leaf.configure("copier", &format!("reconnect: \"100ms\", remotes: [{{ url: \"nats-leaf://{address}\" }}]"))?;
        self.configure("origin", &format!("listen: \"{address}\""))?;
        self._leafnode_port = Some(socket);
        Ok(leaf)
    }

    fn configure(&mut self, domain: &str, leafnodes: &str) -> Outcome<()> {
        let file = self.folder.join("server.conf");
        fs::write(
            &file,
            format!("server_name: {domain}\njetstream {{ domain: {domain} }}\nleafnodes {{ {leafnodes} }}\n"),
        )?;
        self.args.extend(["-c".into(), file.into()]);
        Ok(())
    }

    /// Starts the server and waits until it listens. `shards` applies unless the user has chosen a number.
    pub(super) async fn start(&self, shards: u8, segments: Segments) -> Outcome<(Process, ServerUrl)> {
        // A server that was killed has left its file behind.
        self.ports_files().try_for_each(fs::remove_file)?;
        let log = File::options().create(true).append(true).open(self.log())?;
        let mut command = Command::new(&self.binary);
        command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        if self.is_leat {
            command.args(["--segment_size", if segments == Segments::Small { "1MiB" } else { "16MiB" }]);
            let cores = sys::allowed_cpus().into_iter().cycle().take(self.shards.unwrap_or(shards).into());
            command.arg("--cores").arg(cores.map(|cpu| cpu.to_string()).collect::<Vec<_>>().join(","));
        }
        command.arg("-sd").arg(self.folder.join("store")).arg("--ports_file_dir").arg(&self.folder).args(&self.args);
        sys::tie_to_this_thread(&mut command);
        let child = command.spawn().map_err(Failure::during(format_args!("cannot start {}", self.binary.display())))?;
        let mut process = Process(child);
        let begin = Instant::now();
        while begin.elapsed() < TIMEOUT {
            if let Some(url) = self.address() {
                return Ok((process, url));
            }
            if let Some(status) = process.exit_status() {
                return Err(self.failure(&format!("the server does not start ({status})")));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Err(self.failure("the server does not announce where it listens"))
    }

    /// A failure of the server, with the end of its log.
    pub(super) fn failure(&self, what: &str) -> Failure {
        let mut end = Vec::new();
        if let Ok(mut log) = File::open(self.log()) {
            // A shorter log is read from its start, and an unreadable one is left out.
            let _ = log.seek(SeekFrom::End(-1500));
            let _ = log.read_to_end(&mut end);
        }
        Failure::new(format!("{what}; its log ends:\n{}", String::from_utf8_lossy(&end).trim_end()))
    }

    fn log(&self) -> PathBuf {
        self.folder.join("log")
    }

    /// The files in which servers have announced their ports.
    fn ports_files(&self) -> impl Iterator<Item = PathBuf> {
        let paths = fs::read_dir(&self.folder).into_iter().flatten().flatten().map(|entry| entry.path());
        paths.filter(|path| path.extension().is_some_and(|extension| extension == "ports"))
    }

    fn address(&self) -> Option<ServerUrl> {
        // A file that is still being written does not parse yet.
        let ports: Value = serde_json::from_slice(&fs::read(self.ports_files().next()?).ok()?).ok()?;
        ports["nats"][0].as_str()?.parse().ok()
    }
}

impl Process {
    /// How it has ended, if it has.
    pub(super) fn exit_status(&mut self) -> Option<ExitStatus> {
        self.0.try_wait().ok().flatten()
    }

    /// What it has written to disk, if the kernel says.
    pub(super) fn written_bytes(&self) -> Option<u64> {
        let counters = fs::read_to_string(format!("/proc/{}/io", self.0.id())).ok()?;
        counters.lines().find_map(|line| line.strip_prefix("write_bytes: "))?.parse().ok()
    }

    /// Sends SIGKILL.
    pub(super) fn kill(&mut self) {
        // It fails only for a process that has ended already.
        let _ = self.0.kill();
    }

    /// Sends SIGTERM.
    pub(super) fn terminate(&mut self) {
        if self.exit_status().is_none() {
            sys::terminate(self.0.id());
        }
    }

    /// Waits for its end; `None` if that does not come.
    pub(super) async fn wait(mut self) -> Option<ExitStatus> {
        let begin = Instant::now();
        while self.exit_status().is_none() && begin.elapsed() < TIMEOUT {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        self.exit_status()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill();
        let _ = self.0.wait();
    }
}
