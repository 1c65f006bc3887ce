//! A server from a given binary, on 127.0.0.1 with its store in a temporary folder: starting, stopping, killing.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{Read, Seek, SeekFrom};
use std::net::{SocketAddr, TcpStream};
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use serde_json::Value;
use tokio::net::TcpSocket;

use crate::failure::{Failure, Outcome};
use crate::sys;
use crate::units::{CpuList, ServerUrl};

/// Longest wait for the server to listen, or to end.
const TIMEOUT: Duration = Duration::from_secs(60);

const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// How a server is started, and the folder of its store and log.
#[derive(Clone)]
pub(crate) struct Installation {
    binary: PathBuf,
    /// Further arguments of every start.
    pub(crate) args: Vec<OsString>,
    pub(crate) folder: PathBuf,
    /// The only CPU that the server may use.
    pub(crate) cpu: Option<usize>,
}

/// A running server, which is killed when this is dropped.
pub(crate) struct Process(Child);

/// What a binary prints when it is called with this flag.
pub(crate) fn output_of(binary: &Path, flag: &str) -> Outcome<String> {
    let output = Command::new(binary).arg(flag).stdin(Stdio::null()).output();
    let output = output.map_err(Failure::during(format_args!("cannot start {}", binary.display())))?;
    Ok(String::from_utf8_lossy(&output.stdout).to_lowercase())
}

impl Installation {
    /// Makes a folder that is named after `command`. The user's `args` are separated by blanks.
    pub(crate) fn new(binary: &Path, args: Option<&str>, command: &str) -> Outcome<Installation> {
        let folder = std::env::temp_dir().join(format!("leat-{command}-{:08x}", fastrand::u32(..)));
        fs::create_dir(&folder).map_err(Failure::during(format_args!("cannot make {}", folder.display())))?;
        let args = args.unwrap_or_default().split_ascii_whitespace().map(OsString::from).collect();
        Ok(Installation { binary: binary.to_owned(), args, folder, cpu: None })
    }

    /// The same in a new folder below its own.
    pub(crate) fn below(&self, folder: &str) -> Outcome<Installation> {
        let folder = self.folder.join(folder);
        fs::create_dir(&folder)?;
        Ok(Installation { folder, ..self.clone() })
    }

    /// Starts the server and waits until it listens. The installation's own arguments override `args`.
    pub(crate) async fn start(&self, args: &[&str]) -> Outcome<(Process, ServerUrl)> {
        // A server that was killed has left its file behind.
        self.ports_files().try_for_each(fs::remove_file)?;
        let mut command = Command::new(&self.binary);
        command.args(["-a", "127.0.0.1", "-p", "-1", "-js", "-sd"]).arg(self.store());
        command.arg("--ports_file_dir").arg(&self.folder).args(args);
        self.launch(command, || self.address()).await
    }

    /// Starts a server that has none of the flags of NATS, and waits until it listens at this address.
    pub(crate) async fn start_at(&self, address: SocketAddr) -> Outcome<Process> {
        let (process, _) = self.launch(Command::new(&self.binary), || TcpStream::connect(address).ok()).await?;
        Ok(process)
    }

    /// Returns when `find` has a sign that the server listens.
    async fn launch<T>(&self, mut command: Command, find: impl Fn() -> Option<T>) -> Outcome<(Process, T)> {
        let log = File::options().create(true).append(true).open(self.log())?;
        command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).args(&self.args);
        if let Some(cpu) = self.cpu {
            sys::pin_child(&mut command, cpu);
        }
        sys::tie_to_this_thread(&mut command);
        let child = command.spawn().map_err(Failure::during(format_args!("cannot start {}", self.binary.display())))?;
        let mut process = Process(child);
        let begin = Instant::now();
        while begin.elapsed() < TIMEOUT {
            if let Some(found) = find() {
                return Ok((process, found));
            }
            if let Some(status) = process.exit_status() {
                return Err(self.failure(&format!("the server does not start ({status})")));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Err(self.failure("the server does not announce where it listens"))
    }

    /// Waits for the end of a server that has been signalled, and fails unless the signal has caused it.
    pub(crate) async fn wait_for_end(&self, mut process: Process) -> Outcome<()> {
        let begin = Instant::now();
        while process.exit_status().is_none() && begin.elapsed() < TIMEOUT {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        let status = process.exit_status().ok_or_else(|| self.failure("the server does not end"))?;
        if !status.success() && !matches!(status.signal(), Some(libc::SIGKILL | libc::SIGTERM)) {
            return Err(self.failure(&format!("the server has ended with an error ({status})")));
        }
        Ok(())
    }

    /// Removes the folder.
    pub(crate) fn remove(self) -> Outcome<()> {
        fs::remove_dir_all(&self.folder)
            .map_err(Failure::during(format_args!("cannot remove {}", self.folder.display())))
    }

    /// The folder of the store.
    pub(crate) fn store(&self) -> PathBuf {
        self.folder.join("store")
    }

    /// A failure of the server, with the end of its log.
    pub(crate) fn failure(&self, what: &str) -> Failure {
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
        ports["nats"][0].as_str()?.trim_start_matches("tls://").parse().ok()
    }
}

impl Process {
    /// How it has ended, if it has.
    pub(crate) fn exit_status(&mut self) -> Option<ExitStatus> {
        self.0.try_wait().ok().flatten()
    }

    pub(crate) fn pid(&self) -> u32 {
        self.0.id()
    }

    /// What it has read from disk, if the kernel says.
    pub(crate) fn read_bytes(&self) -> Option<u64> {
        self.counter("io", "read_bytes:")
    }

    /// What it has written to disk, if the kernel says.
    pub(crate) fn written_bytes(&self) -> Option<u64> {
        self.counter("io", "write_bytes:")
    }

    /// The most resident memory that it has had, if the kernel says.
    pub(crate) fn resident_bytes_max(&self) -> Option<u64> {
        self.counter("status", "VmHWM:").map(|kib| kib << 10)
    }

    fn counter(&self, file: &str, key: &str) -> Option<u64> {
        let counters = fs::read_to_string(format!("/proc/{}/{file}", self.pid())).ok()?;
        counters.lines().find_map(|line| line.strip_prefix(key))?.split_ascii_whitespace().next()?.parse().ok()
    }

    /// Sends SIGKILL.
    pub(crate) fn kill(&mut self) {
        // It fails only for a process that has ended already.
        let _ = self.0.kill();
    }

    /// Sends SIGTERM.
    pub(crate) fn terminate(&mut self) {
        self.signal(libc::SIGTERM);
    }

    /// Sends a signal, unless it has ended.
    pub(crate) fn signal(&mut self, signal: i32) {
        if self.exit_status().is_none() {
            sys::signal(self.0.id(), signal);
        }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill();
        let _ = self.0.wait();
    }
}

/// The program and version of a binary, such as `nats-server v2.15.1`.
pub(crate) fn name_of(binary: &Path) -> Outcome<String> {
    let version = output_of(binary, "--version")?.replace(':', "");
    Ok(version.split_ascii_whitespace().filter(|word| *word != "version").take(2).collect::<Vec<_>>().join(" "))
}

/// A socket that is bound without listening, so that nobody takes its port while the server is down.
pub(crate) fn reserve_port() -> Outcome<TcpSocket> {
    let socket = TcpSocket::new_v4()?;
    socket.bind(([127, 0, 0, 1], 0).into())?;
    socket.set_reuseaddr(true)?;
    Ok(socket)
}

/// Pins this thread, and returns the CPU for the servers: another one, if there is any.
pub(crate) fn pin_load(cpus: Option<&CpuList>) -> Outcome<usize> {
    let allowed = sys::allowed_cpus();
    let &first = allowed.first().ok_or_else(|| Failure::new("cannot find out which CPUs may be used"))?;
    let load = cpus.map_or_else(|| vec![*allowed.get(1).unwrap_or(&first)], |cpus| cpus.0.clone());
    sys::pin(&load).map_err(Failure::during("cannot pin the load"))?;
    let free = allowed.into_iter().find(|cpu| !load.contains(cpu));
    if free.is_none() {
        eprintln!("leat-bench: the server shares its CPU with the load, which adds to all times");
    }
    Ok(free.unwrap_or(first))
}
