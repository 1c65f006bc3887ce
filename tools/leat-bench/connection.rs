//! A connection that sends requests and waits for what comes back. It never reconnects, and never repeats anything.

use std::collections::VecDeque;
use std::io::Write as _;
use std::time::Duration;

use serde_json::Value;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout, timeout_at};

use crate::failure::{Failure, Outcome};
use crate::load::client::{Control, connect_line, control};
use crate::load::frames::{FrameReader, Frames, Want, reply_of, sid_of, subject_of, words};
use crate::units::ServerUrl;

/// Longest wait for an answer that a server owes.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(20);

/// The subscription for all requests that have one answer.
const REPLIES_SID: u64 = 0;

/// A logged-in connection.
pub(crate) struct Connection {
    socket: TcpStream,
    reader: FrameReader,
    input: Vec<u8>,
    /// Is written before the next wait.
    output: Vec<u8>,
    /// What one read has brought and nobody has taken yet.
    received: VecDeque<Message>,
    /// What its inboxes begin with.
    prefix: String,
    last_inbox: u64,
    pongs_due: u32,
    /// The server's INFO.
    pub(crate) info: Value,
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
        let socket = timeout(TIMEOUT, TcpStream::connect((url.host.as_str(), url.port))).await;
        let socket = socket.unwrap_or_else(|elapsed| Err(elapsed.into()));
        let socket = socket.map_err(Failure::during(format_args!("cannot connect to {url}")))?;
        socket.set_nodelay(true)?;
        let mut connection = Connection {
            socket,
            reader: FrameReader::new(Want::Whole),
            input: Vec::with_capacity(64 << 10),
            output: Vec::new(),
            received: VecDeque::new(),
            prefix: format!("_INBOX.{:016x}", fastrand::u64(..)),
            last_inbox: REPLIES_SID,
            pongs_due: 0,
            info: Value::Null,
        };
        connection.log_in(url).await.map_err(|failure| Failure::new(format!("{url}: {failure}")))?;
        Ok(connection)
    }

    async fn log_in(&mut self, url: &ServerUrl) -> Outcome<()> {
        self.wait_until(TIMEOUT, |connection| !connection.info.is_null()).await?;
        if self.info["tls_required"] == true {
            return Err(Failure::new("the server requires TLS, which this program does not speak"));
        }
        self.output = connect_line(url);
        self.output.extend_from_slice(format!("SUB {}.r.* {REPLIES_SID}\r\n", self.prefix).as_bytes());
        self.flush().await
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
        self.output.extend_from_slice(format!("SUB {} {}\r\n", inbox.subject, inbox.number).as_bytes());
        inbox
    }

    pub(crate) fn unsubscribe(&mut self, inbox: &Inbox) {
        self.output.extend_from_slice(format!("UNSUB {}\r\n", inbox.number).as_bytes());
    }

    /// Queues a message; `headers` is a whole block or empty.
    pub(crate) fn publish(&mut self, subject: &str, reply: Option<&Inbox>, headers: &str, payload: &[u8]) {
        let reply = reply.map_or(String::new(), |inbox| format!(" {}", inbox.subject));
        // Writing to a Vec cannot fail.
        let _ = match headers.len() {
            0 => write!(self.output, "PUB {subject}{reply} {}\r\n", payload.len()),
            bytes => write!(self.output, "HPUB {subject}{reply} {bytes} {}\r\n{headers}", bytes + payload.len()),
        };
        self.output.extend_from_slice(payload);
        self.output.extend_from_slice(b"\r\n");
    }

    /// Writes what is queued.
    pub(crate) async fn write(&mut self) -> Outcome<()> {
        let written = timeout(TIMEOUT, self.socket.write_all(&self.output)).await;
        self.output.clear();
        Ok(written.map_err(|_| Failure::new("the server does not read"))??)
    }

    /// Writes what is queued, and waits until the server has read it.
    pub(crate) async fn flush(&mut self) -> Outcome<()> {
        self.output.extend_from_slice(b"PING\r\n");
        self.pongs_due += 1;
        self.wait_until(TIMEOUT, |connection| connection.pongs_due == 0).await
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

    async fn wait_until(&mut self, limit: Duration, condition: impl Fn(&Connection) -> bool) -> Outcome<()> {
        let deadline = Instant::now() + limit;
        while !condition(self) {
            if !self.exchange(deadline).await? {
                return Err(Failure::new("the server does not answer"));
            }
        }
        Ok(())
    }

    /// Writes what is queued and reads once. Returns whether anything came before the deadline.
    async fn exchange(&mut self, deadline: Instant) -> Outcome<bool> {
        self.write().await?;
        self.input.clear();
        let Ok(count) = timeout_at(deadline, self.socket.read_buf(&mut self.input)).await else { return Ok(false) };
        if count? == 0 {
            return Err(Failure::new("the server closed the connection"));
        }
        self.reader.feed(&self.input, &mut |found| {
            match found {
                Frames::Message { head, body } => self.received.push_back(Message::parse(head, body)?),
                Frames::Line(line) => match (control(line)?, line.strip_prefix(b"INFO ")) {
                    (Control::Ping, _) => self.output.extend_from_slice(b"PONG\r\n"),
                    (Control::Pong, _) => self.pongs_due = self.pongs_due.saturating_sub(1),
                    (Control::Nothing, Some(info)) => {
                        let info = serde_json::from_slice(info);
                        self.info = info.map_err(|error| Failure::new(format!("bad INFO: {error}")))?;
                    }
                    (Control::Nothing, None) => {}
                },
                Frames::Run { .. } => unreachable!("the reader is asked for whole messages"),
            }
            Ok(())
        })?;
        Ok(true)
    }
}

impl Message {
    fn parse(head: &[u8], body: &[u8]) -> Outcome<Message> {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let malformed = || Failure::new(format!("malformed message: {}", text(head)));
        let header_bytes = match words(head).collect::<Vec<_>>()[..] {
            [b"HMSG", .., bytes, _] => text(bytes).parse().map_err(|_| malformed())?,
            _ => 0,
        };
        let (headers, payload) = body.split_at_checked(header_bytes).ok_or_else(malformed)?;
        let subject = text(subject_of(head));
        let inbox = match sid_of(head) {
            Some(REPLIES_SID) => subject.rsplit('.').next().and_then(|number| number.parse().ok()),
            sid => sid,
        };
        let (inbox, reply) = (inbox.ok_or_else(malformed)?, text(reply_of(head).unwrap_or_default()));
        Ok(Message { inbox, subject, reply, headers: headers.to_vec(), payload: payload.to_vec() })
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

/// Drives connections on the thread that blocks on it.
pub(crate) fn runtime() -> Outcome<tokio::runtime::Runtime> {
    Ok(tokio::runtime::Builder::new_current_thread().enable_all().build()?)
}
