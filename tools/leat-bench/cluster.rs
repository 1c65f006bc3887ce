//! Three servers from a given binary, with their default settings and routes to each other.

use std::fs::{self, File};
use std::time::{Duration, Instant};

use serde_json::Value;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};
use tokio::runtime::Runtime;
use tokio::time::{sleep, timeout};

use crate::connection::{Connection, TIMEOUT, runtime, unless_interrupted};
use crate::failure::{Failure, Outcome};
use crate::process::{Installation, Process, reserve_port};
use crate::procfs::ProcessProbe;
use crate::sys;
use crate::tls::Tls;
use crate::units::ServerUrl;

pub(crate) const SERVERS: usize = 3;
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Requests under way while streams are filled and consumers are made.
const WINDOW: usize = 1000;

pub(crate) struct Cluster {
    /// Each has its place as its name.
    servers: Vec<Server>,
    tls: Option<Tls>,
}

struct Server {
    installation: Installation,
    process: Option<Process>,
    url: ServerUrl,
    monitor: TcpSocket,
    _route: TcpSocket,
}

impl Cluster {
    /// Does work on new servers in the folder of `installation`. They and the folder are gone when this returns.
    pub(crate) fn run<T>(
        installation: Installation,
        tls: Option<Tls>,
        work: impl FnOnce(&Runtime, &mut Self) -> Outcome<T>,
    ) -> Outcome<T> {
        let outcome = runtime().and_then(|runtime| {
            let mut cluster = runtime.block_on(unless_interrupted(Self::start(&installation, tls)))?;
            let outcome = work(&runtime, &mut cluster);
            // The end of a server explains whatever else has failed.
            cluster.servers.iter_mut().try_for_each(Server::ensure_running).and(outcome)
        });
        let removed = installation.remove();
        outcome.and_then(|result| removed.map(|()| result))
    }

    async fn start(installation: &Installation, tls: Option<Tls>) -> Outcome<Self> {
        let routes = (0..SERVERS).map(|_| reserve_port()).collect::<Outcome<Vec<_>>>()?;
        let urls = routes.iter().map(|it| Ok(format!("nats://{}", it.local_addr()?))).collect::<Outcome<Vec<_>>>()?;
        let mut cluster = Self { servers: Vec::new(), tls };
        for (number, route) in routes.into_iter().enumerate() {
            let (mut installation, monitor) = (installation.below(&number.to_string())?, reserve_port()?);
            let (port, own, all) = (monitor.local_addr()?.port(), &urls[number], urls.join(","));
            let args = format!("-n {number} -m {port} --cluster_name bench --cluster {own} --routes {all}");
            installation.args.extend(args.split(' ').map(Into::into));
            if let Some(tls) = &cluster.tls {
                let file = installation.folder.join("server.conf");
                fs::write(&file, &tls.server_config)?;
                installation.args.extend(["-c".into(), file.into()]);
            }
            let (process, url) = installation.start(&[]).await?;
            cluster.servers.push(Server { installation, process: Some(process), url, monitor, _route: route });
        }
        // A certificate that is not trusted would show only as routes that never come up.
        cluster.connect(0).await?;
        cluster.await_health().await?;
        Ok(cluster)
    }

    pub(crate) fn url(&self, server: usize) -> &ServerUrl {
        &self.servers[server].url
    }

    pub(crate) async fn connect(&self, server: usize) -> Outcome<Connection> {
        Connection::open_with(self.url(server), self.tls.as_ref().map(|tls| &tls.connector)).await
    }

    /// For the CPU time of all servers.
    pub(crate) fn probe(&self) -> Outcome<ProcessProbe> {
        ProcessProbe::new(&Vec::from_iter(self.processes().map(Process::pid)))
    }

    /// Of each server.
    pub(crate) fn resident_bytes(&self) -> Outcome<Vec<u64>> {
        let of = |process: &Process| Some(ProcessProbe::new(&[process.pid()]).ok()?.memory()?.resident_bytes);
        let all: Option<_> = self.processes().map(of).collect();
        all.ok_or_else(|| Failure::new("cannot read the servers' memory in /proc"))
    }

    /// What all servers have written to disk.
    pub(crate) fn written_bytes(&self) -> Outcome<u64> {
        let bytes: Option<u64> = self.processes().map(Process::written_bytes).sum();
        bytes.ok_or_else(|| Failure::new("cannot read the servers' counters in /proc"))
    }

    /// Leaves no dirty page in the file system of the stores.
    pub(crate) fn sync_stores(&self) -> Outcome<()> {
        let synced = File::open(&self.servers[0].installation.folder).and_then(|folder| sys::sync_file_system(&folder));
        synced.map_err(Failure::during("cannot flush the stores"))
    }

    fn processes(&self) -> impl Iterator<Item = &Process> {
        self.servers.iter().filter_map(|server| server.process.as_ref())
    }

    /// Makes a stream with a replica on each server. Healthy servers may need a moment before they can place one.
    pub(crate) async fn create_stream(&self, mut config: Value) -> Outcome<()> {
        config["num_replicas"] = SERVERS.into();
        let call = format!("STREAM.CREATE.{}", config["name"].as_str().expect("a stream has a name"));
        self.insist(&call, &config, |_| Some(())).await
    }

    /// Sends a server a signal, and starts it again when it has ended.
    pub(crate) async fn restart(&mut self, server: usize, signal: i32) -> Outcome<()> {
        let server = &mut self.servers[server];
        let mut process = server.process.take().expect("all servers run between two restarts");
        process.signal(signal);
        server.installation.wait_for_end(process).await?;
        let (process, url) = server.installation.start(&[]).await?;
        (server.process, server.url) = (Some(process), url);
        Ok(())
    }

    pub(crate) async fn await_health(&self) -> Outcome<()> {
        let begin = Instant::now();
        for server in &self.servers {
            while !matches!(timeout(TIMEOUT, server.is_healthy()).await, Ok(Ok(true))) {
                if begin.elapsed() > RECOVERY_TIMEOUT {
                    return Err(server.installation.failure("a server does not become healthy"));
                }
                sleep(POLL_INTERVAL).await;
            }
        }
        Ok(())
    }

    /// Sends requests, each a subject and a body, through a server. All must succeed.
    pub(crate) async fn request_all(
        &self,
        server: usize,
        requests: impl Iterator<Item = (String, String)>,
    ) -> Outcome<()> {
        self.request_all_with_headers(server, requests.map(|(subject, body)| (subject, String::new(), body))).await
    }

    /// The same with a header block, which may be empty, between subject and body.
    pub(crate) async fn request_all_with_headers(
        &self,
        server: usize,
        requests: impl Iterator<Item = (String, String, String)>,
    ) -> Outcome<()> {
        let mut connection = self.connect(server).await?;
        let (mut requests, inbox) = (requests.peekable(), connection.subscribe());
        while requests.peek().is_some() {
            let window = Vec::from_iter(requests.by_ref().take(WINDOW));
            for (subject, headers, body) in &window {
                connection.publish(subject, Some(&inbox), headers, body.as_bytes());
            }
            for (subject, ..) in window {
                let answer = connection.receive_any(TIMEOUT).await?;
                let answer = answer.ok_or_else(|| Failure::new(format!("no answer to {subject}")))?;
                if !answer.json()?["error"].is_null() {
                    return Err(answer.unexpected());
                }
            }
        }
        Ok(())
    }

    /// Repeats a request until it succeeds, and `read` finds what it wants in the answer.
    pub(crate) async fn insist<T>(&self, call: &str, body: &Value, read: impl Fn(&Value) -> Option<T>) -> Outcome<T> {
        let (mut connection, begin) = (self.connect(0).await?, Instant::now());
        loop {
            let inbox = connection.reply_inbox();
            connection.publish(&format!("$JS.API.{call}"), Some(&inbox), "", body.to_string().as_bytes());
            let answer = connection.receive(&inbox, Duration::from_secs(3)).await?.and_then(|it| it.json().ok());
            if let Some(found) = answer.as_ref().filter(|it| it["error"].is_null()).and_then(&read) {
                return Ok(found);
            }
            if begin.elapsed() > RECOVERY_TIMEOUT {
                return Err(Failure::new(format!("{call} is answered with {}", answer.unwrap_or_default())));
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

impl Server {
    fn ensure_running(&mut self) -> Outcome<()> {
        match self.process.as_mut().and_then(Process::exit_status) {
            Some(status) => Err(self.installation.failure(&format!("a server has ended by itself ({status})"))),
            None => Ok(()),
        }
    }

    async fn is_healthy(&self) -> std::io::Result<bool> {
        let (mut socket, mut head) = (TcpStream::connect(self.monitor.local_addr()?).await?, [0; "HTTP/1.0 200".len()]);
        socket.write_all(b"GET /healthz HTTP/1.0\r\n\r\n").await?;
        socket.read_exact(&mut head).await?;
        Ok(head.ends_with(b"200"))
    }
}
