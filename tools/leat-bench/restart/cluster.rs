//! Three servers with their default settings, and their stream.

use std::time::{Duration, Instant};

use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};
use tokio::time::{sleep, timeout};

use super::args::{Change, Restart};
use crate::connection::{Connection, TIMEOUT};
use crate::failure::{Failure, Outcome};
use crate::process::{Installation, Process, reserve_port};
use crate::units::ServerUrl;

pub(super) const SERVERS: usize = 3;
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Requests under way while the stream is filled.
const WINDOW: usize = 1000;

/// Each server has its place as its name.
pub(super) struct Cluster(Vec<Server>);

struct Server {
    installation: Installation,
    process: Option<Process>,
    url: ServerUrl,
    monitor: TcpSocket,
    _route: TcpSocket,
}

impl Cluster {
    /// In folders below that of `installation`.
    pub(super) async fn start(installation: &Installation, options: &Restart) -> Outcome<Self> {
        let routes = (0..SERVERS).map(|_| reserve_port()).collect::<Outcome<Vec<_>>>()?;
        let urls = routes.iter().map(|it| Ok(format!("nats://{}", it.local_addr()?))).collect::<Outcome<Vec<_>>>()?;
        let mut cluster = Self(Vec::new());
        for (number, route) in routes.into_iter().enumerate() {
            let (mut installation, monitor) = (installation.below(&number.to_string())?, reserve_port()?);
            let (port, own, all) = (monitor.local_addr()?.port(), &urls[number], urls.join(","));
            let args = format!("-n {number} -m {port} --cluster_name restart --cluster {own} --routes {all}");
            installation.args.extend(args.split(' ').map(Into::into));
            let (process, url) = installation.start(&[]).await?;
            cluster.0.push(Server { installation, process: Some(process), url, monitor, _route: route });
        }
        cluster.await_health().await?;
        cluster.create_stream(options).await?;
        Ok(cluster)
    }

    async fn create_stream(&self, options: &Restart) -> Outcome<()> {
        let config = json!({
            "name": "S", "subjects": ["S.>"], "num_replicas": SERVERS, "max_msgs_per_subject": 1, "allow_direct": true,
            "max_consumers": i32::MAX,
        });
        self.insist("STREAM.CREATE.S", &config, |_| Some(())).await?;
        let keys = (0..=options.keys).map(|key| (format!("S.key.{key}"), "value".to_owned()));
        let consumers = (0..options.consumers).map(|name| {
            let config = json!({"ack_policy": "explicit", "durable_name": name.to_string(), "filter_subject": format!("S.key.{name}")});
            (format!("$JS.API.CONSUMER.CREATE.S.{name}"), json!({"stream_name": "S", "config": config}).to_string())
        });
        let mut connection = Connection::open(self.url(self.await_leader().await?)).await?;
        let (mut requests, inbox) = (keys.chain(consumers).peekable(), connection.subscribe());
        while requests.peek().is_some() {
            let window = Vec::from_iter(requests.by_ref().take(WINDOW));
            window.iter().for_each(|(subject, body)| connection.publish(subject, Some(&inbox), "", body.as_bytes()));
            for (subject, _) in window {
                let answer = connection.receive_any(TIMEOUT).await?;
                let answer = answer.ok_or_else(|| Failure::new(format!("no answer to {subject}")))?;
                if !answer.json()?["error"].is_null() {
                    return Err(answer.unexpected());
                }
            }
        }
        Ok(())
    }

    pub(super) fn url(&self, server: usize) -> &ServerUrl {
        &self.0[server].url
    }

    /// Waits until all replicas of the stream are current.
    pub(super) async fn await_leader(&self) -> Outcome<usize> {
        let leader = |info: &Value| {
            let are_current = info["cluster"]["replicas"].as_array()?.iter().all(|replica| replica["current"] == true);
            info["cluster"]["leader"].as_str()?.parse().ok().filter(|leader| are_current && *leader < SERVERS)
        };
        self.insist("STREAM.INFO.S", &json!({}), leader).await
    }

    /// Returns when the cluster has recovered.
    pub(super) async fn change(&mut self, leader: usize, change: Change) -> Outcome<()> {
        if let Some(signal) = change.signal() {
            let server = &mut self.0[leader];
            let mut process = server.process.take().expect("all servers run between two changes");
            process.signal(signal);
            server.installation.wait_for_end(process).await?;
            let (process, url) = server.installation.start(&[]).await?;
            (server.process, server.url) = (Some(process), url);
        } else {
            self.insist("STREAM.LEADER.STEPDOWN.S", &json!({}), |_| Some(())).await?;
            // The former leader still answers for a moment.
            let is_other = |name: &str| (name != leader.to_string()).then_some(());
            self.insist("STREAM.INFO.S", &json!({}), |info| is_other(info["cluster"]["leader"].as_str()?)).await?;
        }
        self.await_leader().await?;
        self.await_health().await
    }

    pub(super) async fn await_health(&self) -> Outcome<()> {
        let begin = Instant::now();
        for server in &self.0 {
            while !matches!(timeout(TIMEOUT, server.is_healthy()).await, Ok(Ok(true))) {
                if begin.elapsed() > RECOVERY_TIMEOUT {
                    return Err(server.installation.failure("a server does not become healthy"));
                }
                sleep(POLL_INTERVAL).await;
            }
        }
        Ok(())
    }

    /// Repeats a request until it succeeds, and `read` finds what it wants in the answer.
    pub(super) async fn insist<T>(&self, call: &str, body: &Value, read: impl Fn(&Value) -> Option<T>) -> Outcome<T> {
        let (mut connection, begin) = (Connection::open(self.url(0)).await?, Instant::now());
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
    async fn is_healthy(&self) -> std::io::Result<bool> {
        let (mut socket, mut head) = (TcpStream::connect(self.monitor.local_addr()?).await?, [0; "HTTP/1.0 200".len()]);
        socket.write_all(b"GET /healthz HTTP/1.0\r\n\r\n").await?;
        socket.read_exact(&mut head).await?;
        Ok(head.ends_with(b"200"))
    }
}
