//! The steps that handshakes with other servers have in common, and how a handshake fails.
//!
//! Routes and gateways begin with TLS, if they have any. The accepting side says INFO, the dialling side CONNECT and
//! INFO. No line says that a connection is taken, so the dialling side asks by a PING.

use std::fmt;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::time::{Instant, timeout, timeout_at};

use super::dial;
use super::documents::{Connect, Info};
use super::node::Node;
use super::transport::Connection;
use crate::config::links::{LinkOptions, ServerUrl};
use crate::wire::errors::CloseReason;
use crate::wire::tls::{ClientContext, Context};

/// Longest line of a handshake: INFO may list many permissions and URLs.
const LINE_BYTES_MAX: usize = 256 << 10;
/// Time for a handshake, beside that for TLS and for the login.
pub(super) const HANDSHAKE_TIME: Duration = Duration::from_secs(8);
/// A longer `timeout` of a login counts as this.
const LOGIN_TIME_MAX: Duration = Duration::from_secs(3600);

/// How log lines call a kind of connection.
#[derive(Clone, Copy, Debug)]
pub(super) struct Kind {
    /// In front of its id.
    pub(super) id: &'static str,
    /// At the beginning of a sentence, and inside of one.
    pub(super) title: &'static str,
    pub(super) name: &'static str,
}

/// A connection during its handshake. It is shown as log lines about it begin.
#[derive(Debug)]
pub(super) struct Greeting {
    pub(super) id: u64,
    pub(super) connection: Connection,
    /// The other end, as it was dialled or accepted.
    pub(super) address: SocketAddr,
    kind: Kind,
    began: Instant,
    pub(super) deadline: Instant,
    /// Without a CONNECT for so long it is stale, whatever time a login may take.
    pub(super) stale_after: Duration,
    /// A PING of the handshake is yet to be answered.
    pub(super) awaits_pong: bool,
}

/// Why a handshake has failed.
#[derive(Debug)]
pub(super) struct Failure {
    /// What the line about the closed connection says.
    reason: &'static str,
    /// An error for the log.
    logged: Option<String>,
    /// An error for the other server.
    told: Option<String>,
}

impl Failure {
    /// Nothing is wrong: the connection is not needed.
    pub(super) fn silent(reason: &'static str) -> Self {
        Self { reason, logged: None, told: None }
    }

    pub(super) fn logged(reason: &'static str, text: impl Into<String>) -> Self {
        Self { logged: Some(text.into()), ..Self::silent(reason) }
    }

    /// Both sides log the same text.
    pub(super) fn told(reason: &'static str, text: impl Into<String>) -> Self {
        let text = text.into();
        Self::logged(reason, &text).telling(text)
    }

    pub(super) fn telling(self, text: impl Into<String>) -> Self {
        Self { told: Some(text.into()), ..self }
    }

    pub(super) fn violation(text: impl Into<String>) -> Self {
        Self::told("Protocol Violation", text)
    }

    pub(super) fn unauthorized() -> Self {
        Self::logged("Authentication Failure", "authentication error: Authorization Violation")
            .telling("Authorization Violation")
    }

    pub(super) fn duplicate_name(name: &str) -> Self {
        Self::logged("Duplicate Server Name", format!("Remote server has a duplicate name: {name:?}"))
    }

    pub(super) fn of_tls(error: impl fmt::Display) -> Self {
        Self::logged("TLS Handshake Failure", error.to_string())
    }

    /// The error for the log; empty if there is none.
    pub(super) fn text(&self) -> &str {
        self.logged.as_deref().unwrap_or_default()
    }

    /// What an operator can do about it.
    pub(super) fn remedy(&self) -> &'static str {
        match self.reason {
            "Duplicate Server Name" => "give each server its own server_name",
            _ if self.text().contains("cluster name") => "give all servers the same cluster name",
            _ => "check that this is the cluster port of a server, and the credentials and TLS of both",
        }
    }

    pub(super) fn late() -> Self {
        Self::logged("Stale Connection", "The handshake has not ended in time").telling("Stale Connection")
    }

    /// Whether nobody has found fault with anything.
    pub(super) fn is_silent(&self) -> bool {
        self.logged.is_none()
    }
}

impl From<CloseReason> for Failure {
    fn from(reason: CloseReason) -> Self {
        Self::told(reason.monitor_text(), reason.error_text().unwrap_or(reason.monitor_text()))
    }
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::UnexpectedEof => Self::silent("Client Closed"),
            io::ErrorKind::ConnectionReset => Self::silent("Read Error"),
            io::ErrorKind::InvalidData => Self::violation(error.to_string()),
            _ => Self::logged("Read Error", error.to_string()),
        }
    }
}

impl Greeting {
    fn new(node: &Node, kind: Kind, (stream, address): (TcpStream, SocketAddr)) -> io::Result<Self> {
        Ok(Self { address, ..Self::over(node, kind, Connection::new(stream)?) })
    }

    pub(super) fn over(node: &Node, kind: Kind, connection: Connection) -> Self {
        let (id, address, began) = (node.next_id(), connection.peer(), Instant::now());
        let deadline = began + HANDSHAKE_TIME;
        Self { id, connection, address, kind, began, deadline, stale_after: Duration::MAX, awaits_pong: false }
    }

    /// Begins with a connection that has been accepted. A failure is logged.
    pub(super) async fn accept(
        node: &Node,
        kind: Kind,
        (stream, peer): (TcpStream, SocketAddr),
        tls: Option<&Context>,
    ) -> Option<Self> {
        let greeting = Self::new(node, kind, (stream, peer));
        let mut greeting = greeting.inspect_err(|error| tracing::debug!("{peer} - {error}")).ok()?;
        if let Some(context) = tls {
            let outcome = greeting.connection.accept_tls(context).await;
            if let Err(error) = greeting.secured(outcome) {
                greeting.fail(Failure::of_tls(error)).await;
                return None;
            }
        }
        Some(greeting)
    }

    /// Connects to one of the `addresses` of `host`. Gossip gives numbers where certificates have names: so for a host
    /// that is a number, a certificate for the first name among the `configured` URLs will do as well.
    pub(super) async fn dial(
        node: &Node,
        kind: Kind,
        (host, addresses): (&str, &[SocketAddr]),
        tls: Option<&ClientContext>,
        configured: &[ServerUrl],
    ) -> io::Result<Self> {
        let connect = async || Self::new(node, kind, dial::connect(addresses).await?);
        let mut greeting = connect().await?;
        let Some(context) = tls else { return Ok(greeting) };
        let is_number = |host: &str| host.parse::<IpAddr>().is_ok();
        let name = configured.iter().map(|url| url.host.as_str()).find(|name| is_number(host) && !is_number(name));
        let mut outcome = greeting.connection.connect_tls(context, name.unwrap_or(host)).await;
        if outcome.is_err() && name.is_some() {
            greeting = connect().await?;
            outcome = greeting.connection.connect_tls(context, host).await;
        }
        let peer = greeting.connection.peer();
        greeting.secured(outcome).map_err(|error| io::Error::other(format!("{peer}: {error}")))?;
        Ok(greeting)
    }

    pub(super) fn secured(&mut self, outcome: io::Result<()>) -> io::Result<()> {
        self.began = Instant::now();
        self.deadline = self.began + HANDSHAKE_TIME;
        outcome.map_err(|error| io::Error::other(format!("TLS {} handshake error: {error}", self.kind.name)))
    }

    /// About one round trip, when the first line of the other server has come.
    pub(super) fn elapsed(&self) -> Duration {
        self.began.elapsed()
    }

    pub(super) async fn say(&mut self, lines: &[u8]) -> Result<(), Failure> {
        Ok(timeout_at(self.deadline, self.connection.write(lines)).await.map_err(|_| Failure::late())??)
    }

    /// The first line of a server that has dialled.
    pub(super) async fn read_connect(&mut self, link: &LinkOptions) -> Result<Connect, Failure> {
        let is_guarded = link.credentials.is_some() || link.tls.is_some();
        let time = if is_guarded { link.auth_timeout() } else { link.auth_timeout().max(HANDSHAKE_TIME) };
        let line = timeout_at(self.began + time.min(LOGIN_TIME_MAX), self.connection.read_line(LINE_BYTES_MAX));
        let line = timeout(self.stale_after, line).await.map_err(|_| Failure::late())?;
        let line = line.map_err(|_| Failure::told("Authentication Timeout", "Authentication Timeout"))??;
        self.deadline = Instant::now() + HANDSHAKE_TIME;
        self.check_for_error(&line)?;
        let document = after(&line, "CONNECT").ok_or_else(Failure::unauthorized)?;
        // The parser's message could quote a password.
        serde_json::from_slice(document).map_err(|_| Failure::violation("invalid CONNECT of a server"))
    }

    pub(super) async fn read_info(&mut self) -> Result<Info, Failure> {
        let line = self.read_line().await?;
        let unexpected =
            || Failure::violation("The other side has not said INFO").telling("Unknown Protocol Operation");
        let invalid = |what: &dyn fmt::Display| Failure::violation(format!("invalid INFO of a server: {what}"));
        let document = after(&line, "INFO").ok_or_else(unexpected)?;
        let info: Info = serde_json::from_slice(document).map_err(|error| invalid(&error))?;
        let is_word = |text: &String| !text.contains(|c: char| c == ' ' || c.is_control());
        if info.server_id.is_empty() || ![&info.server_id, &info.cluster, &info.gateway].into_iter().all(is_word) {
            return Err(invalid(&"its id and the name of its cluster must be one word each"));
        }
        Ok(info)
    }

    /// Says the last lines of the dialling side, and waits until the other server shows that it has taken them.
    pub(super) async fn conclude(&mut self, lines: &[u8]) -> Result<(), Failure> {
        self.say(&[lines, b"PING\r\n"].concat()).await?;
        self.awaits_pong = true;
        let line = match self.read_line().await {
            // Only a subscription can be that long, and a server sends those when it has agreed. The shard reads on.
            Err(_) if self.connection.unread.len() > LINE_BYTES_MAX => return Ok(()),
            line => line?,
        };
        self.awaits_pong = after(&line, "PONG").is_none();
        if self.awaits_pong {
            // The line is the shard's.
            self.connection.unread.splice(..0, [&line[..], b"\r\n"].concat());
        }
        Ok(())
    }

    /// The next line that is no PING.
    pub(super) async fn read_line(&mut self) -> Result<Vec<u8>, Failure> {
        while Instant::now() < self.deadline {
            let Ok(line) = timeout_at(self.deadline, self.connection.read_line(LINE_BYTES_MAX)).await else { break };
            let line = line?;
            self.check_for_error(&line)?;
            if after(&line, "PING").is_none() {
                return Ok(line);
            }
            self.say(b"PONG\r\n").await?;
        }
        Err(Failure::late())
    }

    fn check_for_error(&self, line: &[u8]) -> Result<(), Failure> {
        let Some(text) = after(line, "-ERR") else { return Ok(()) };
        let text: String = String::from_utf8_lossy(text).chars().filter(|c| !c.is_control()).take(512).collect();
        let (initial, rest) = self.kind.name.split_at(1);
        Err(Failure::logged("Parse Error", format!("{}{rest} Error {text}", initial.to_uppercase())))
    }

    /// Logs the failure, and closes the connection.
    pub(super) async fn fail(self, failure: Failure) {
        if let Some(text) = &failure.logged {
            tracing::error!("{self} - {text}");
        }
        tracing::info!("{self} - {} connection closed: {}", self.kind.title, failure.reason);
        if let Some(text) = &failure.told {
            self.connection.refuse(text).await;
        }
    }
}

impl fmt::Display for Greeting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} - {}:{}", self.connection.peer(), self.kind.id, self.id)
    }
}

/// The rest of a line that begins with this verb.
pub(super) fn after<'a>(line: &'a [u8], verb: &str) -> Option<&'a [u8]> {
    let (first, rest) = line.split_at_checked(verb.len())?;
    first.eq_ignore_ascii_case(verb.as_bytes()).then(|| rest.trim_ascii())
}
