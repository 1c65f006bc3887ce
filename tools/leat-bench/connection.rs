//! A connection that sends requests and waits for what comes back. It never reconnects, and never repeats anything.

use std::collections::VecDeque;
use std::time::Duration;

use leat::topology::client::{NatsClient, Received, Socket};
use leat::wire::client::{ClientError, OwnedMessage, ServerInfo, publish};
use rustls_pki_types::ServerName;
use serde_json::Value;
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout, timeout_at};
use tokio_rustls::TlsConnector;

use crate::failure::{Failure, Outcome};
use crate::load::client::connect_line;
use crate::sys;
use crate::units::ServerUrl;

/// Longest wait for an answer that a server owes.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(20);

/// The subscription for all requests that have one answer.
const REPLIES_SID: u64 = 0;

/// A logged-in connection.
pub(crate) struct Connection {
    client: NatsClient,
    /// What one read has brought and nobody has taken yet.
    received: VecDeque<Message>,
    /// What its inboxes begin with.
    prefix: String,
    last_inbox: u64,
    pongs_due: u32,
}

/// Where answers come.
pub(crate) struct Inbox {
    pub(crate) number: u64,
    pub(crate) subject: String,
}

/// A message from the server.
pub(crate) struct Message {
    /// The number of the inbox that it came to.
    pub(crate) inbox: u64,
    pub(crate) subject: String,
    pub(crate) reply: String,
    pub(crate) headers: Vec<u8>,
    pub(crate) payload: Vec<u8>,
}

impl Connection {
    /// Connects and logs in.
    pub(crate) async fn open(url: &ServerUrl) -> Outcome<Connection> {
        Connection::open_with(url, None).await
    }

    /// The same with TLS, if there is a connector. The handshake comes before INFO.
    pub(crate) async fn open_with(url: &ServerUrl, tls: Option<&TlsConnector>) -> Outcome<Connection> {
        let socket = timeout(TIMEOUT, TcpStream::connect((url.host.as_str(), url.port))).await;
        let socket = socket.unwrap_or_else(|elapsed| Err(elapsed.into()));
        let socket = socket.map_err(Failure::during(format_args!("cannot connect to {url}")))?;
        let prefix = format!("_INBOX.{:016x}", fastrand::u64(..));
        let subs = format!("SUB {prefix}.r.* {REPLIES_SID}\r\n");
        let client = async {
            socket.set_nodelay(true)?;
            let socket: Box<dyn Socket> = match tls {
                Some(connector) => Box::new(secure(socket, url, connector).await.map_err(ClientError::Handshake)?),
                None => Box::new(socket),
            };
            log_in(socket, url, subs.as_bytes(), tls.is_some()).await
        };
        let client = client.await.map_err(|error| Failure::new(format!("{url}: {}", Failure::from(error))))?;
        Ok(Connection { client, received: VecDeque::new(), prefix, last_inbox: REPLIES_SID, pongs_due: 0 })
    }

    pub(crate) fn info(&self) -> &ServerInfo {
        &self.client.info
    }

    /// An inbox for one answer.
    pub(crate) fn reply_inbox(&mut self) -> Inbox {
        self.last_inbox += 1;
        Inbox { number: self.last_inbox, subject: format!("{}.r.{}", self.prefix, self.last_inbox) }
    }

    /// An inbox with a subscription of its own, as deliveries need it.
    pub(crate) fn subscribe(&mut self) -> Inbox {
        self.last_inbox += 1;
        let inbox = Inbox { number: self.last_inbox, subject: format!("{}.{}", self.prefix, self.last_inbox) };
        self.client.output.extend_from_slice(format!("SUB {} {}\r\n", inbox.subject, inbox.number).as_bytes());
        inbox
    }

    pub(crate) fn unsubscribe(&mut self, inbox: &Inbox) {
        self.client.output.extend_from_slice(format!("UNSUB {}\r\n", inbox.number).as_bytes());
    }

    /// Queues a message; `headers` is a whole block or empty.
    pub(crate) fn publish(&mut self, subject: &str, reply: Option<&Inbox>, headers: &str, payload: &[u8]) {
        let reply = reply.map_or("", |inbox| &inbox.subject);
        publish(&mut self.client.output, subject.as_bytes(), reply.as_bytes(), headers.as_bytes(), payload);
    }

    /// Writes what is queued.
    pub(crate) async fn write(&mut self) -> Outcome<()> {
        Ok(timeout(TIMEOUT, self.client.send(b"")).await.map_err(|_| ClientError::WriteTimeout)??)
    }

    /// Writes what is queued, and waits until the server has read it.
    pub(crate) async fn flush(&mut self) -> Outcome<()> {
        self.client.output.extend_from_slice(b"PING\r\n");
        self.pongs_due += 1;
        let deadline = Instant::now() + TIMEOUT;
        while self.pongs_due > 0 {
            if !self.exchange(deadline).await? {
                return Err(ClientError::ReadTimeout.into());
            }
        }
        Ok(())
    }

    /// The next message for any inbox; `None` if there is none in time.
    pub(crate) async fn receive_any(&mut self, limit: Duration) -> Outcome<Option<Message>> {
        self.receive_where(limit, |_| true).await
    }

    /// The next message for this inbox; `None` if there is none in time. Messages for other inboxes stay queued.
    pub(crate) async fn receive(&mut self, inbox: &Inbox, limit: Duration) -> Outcome<Option<Message>> {
        self.receive_where(limit, |message| message.inbox == inbox.number).await
    }

    /// Sends a request and waits for its answer.
    pub(crate) async fn request(&mut self, subject: &str, payload: &[u8]) -> Outcome<Message> {
        let inbox = self.reply_inbox();
        self.publish(subject, Some(&inbox), "", payload);
        let answer = self.receive(&inbox, TIMEOUT).await?;
        answer.ok_or_else(|| Failure::new(format!("no answer to {subject}")))
    }

    /// Drops the messages that have come too late for whoever asked for them.
    pub(crate) fn forget_received(&mut self) {
        self.received.clear();
    }

    async fn receive_where(
        &mut self,
        limit: Duration,
        is_wanted: impl Fn(&Message) -> bool,
    ) -> Outcome<Option<Message>> {
        let deadline = Instant::now() + limit;
        loop {
            if let Some(place) = self.received.iter().position(&is_wanted) {
                return Ok(self.received.remove(place));
            }
            if !self.exchange(deadline).await? {
                return Ok(None);
            }
        }
    }

    /// Writes what is queued and reads once. Returns whether anything came before the deadline.
    async fn exchange(&mut self, deadline: Instant) -> Outcome<bool> {
        self.write().await?;
        let Ok(read) = timeout_at(deadline, self.client.input.receive()).await else { return Ok(false) };
        read?;
        while let Some(received) = self.client.take()? {
            match received {
                Received::Message(sid, message) => self.received.push_back(Message::new(sid, message)?),
                Received::Pong => self.pongs_due = self.pongs_due.saturating_sub(1),
            }
        }
        Ok(true)
    }
}

impl Message {
    fn new(sid: u64, OwnedMessage { subject, reply, headers, payload }: OwnedMessage) -> Outcome<Message> {
        let text = |bytes| String::from_utf8(bytes).unwrap_or_else(|it| String::from_utf8_lossy(it.as_bytes()).into());
        let subject = text(subject);
        let inbox = match sid {
            REPLIES_SID => subject.rsplit('.').next().and_then(|number| number.parse().ok()),
            sid => Some(sid),
        };
        let inbox = inbox.ok_or_else(|| ClientError::Malformed(subject.as_str().into()))?;
        Ok(Message { inbox, subject, reply: text(reply), headers, payload })
    }

    /// The code of a status message, such as 404.
    pub(crate) fn status(&self) -> Option<u16> {
        std::str::from_utf8(self.headers.strip_prefix(b"NATS/1.0 ")?.get(..3)?).ok()?.parse().ok()
    }

    /// The payload as JSON, which a status message has not.
    pub(crate) fn json(&self) -> Outcome<Value> {
        serde_json::from_slice(&self.payload).map_err(|_| self.unexpected())
    }

    /// The failure of a request that got this message instead of its answer.
    pub(crate) fn unexpected(&self) -> Failure {
        let start = if self.status().is_some() { &self.headers } else { &self.payload };
        Failure::new(format!("the server answers {:?}", String::from_utf8_lossy(&start[..start.len().min(200)]).trim()))
    }
}

async fn secure(socket: TcpStream, url: &ServerUrl, connector: &TlsConnector) -> std::io::Result<impl Socket + use<>> {
    let name = ServerName::try_from(url.host.clone()).map_err(std::io::Error::other)?;
    timeout(TIMEOUT, connector.connect(name, socket)).await?
}

/// Logs in, and waits until the server has taken the SUB lines. No complete command is left in the input.
pub(crate) async fn log_in<S: Socket>(
    socket: S,
    url: &ServerUrl,
    subs: &[u8],
    is_secure: bool,
) -> Result<NatsClient<S>, ClientError> {
    let mut client = NatsClient::open(socket, TIMEOUT).await?;
    if client.info.tls_required && !is_secure {
        return Err(ClientError::NoTls);
    }
    client.execute(&[&connect_line(url), subs].concat()).await?;
    // Messages may arrive on a subject that others publish to; counting starts later.
    while client.take()?.is_some() {}
    client.send(b"").await?;
    Ok(client)
}

/// Drives connections on the thread that blocks on it.
pub(crate) fn runtime() -> Outcome<tokio::runtime::Runtime> {
    Ok(tokio::runtime::Builder::new_current_thread().enable_all().build()?)
}

/// Drops the work at Ctrl-C.
pub(crate) async fn unless_interrupted<T>(work: impl Future<Output = Outcome<T>>) -> Outcome<T> {
    let interruption = async {
        while !sys::stop_asked() {
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    };
    tokio::select! {
        outcome = work => outcome,
        () = interruption => Err(Failure::new("interrupted")),
    }
}
