//! One connection to a server: the login, and afterwards a non-blocking socket with a frame reader and an output
//! buffer.
//!
//! Connections are opened one after the other with blocking calls and a time limit; only then do they join an event
//! loop. What the server says on its own (PING, INFO, -ERR) is handled here for every role.

use std::io::{self, IoSlice, Read, Write};
use std::net::{SocketAddr, TcpStream, ToSocketAddrs};
use std::time::{Duration, Instant};

use leat::wire::client::{self, ClientError};

use super::frames::{FrameReader, Frames, Want};
use crate::connection::{TIMEOUT, log_in, runtime};
use crate::failure::{Failure, Outcome};
use crate::units::ServerUrl;

/// Written bytes that a buffer under steady pressure may keep before they are removed.
const COMPACT_BYTES: usize = 256 << 10;

/// A logged-in connection.
pub(crate) struct LoadConnection {
    /// The socket; non-blocking once `LoadConnection` is made.
    pub(crate) stream: TcpStream,
    /// Position inside the server's stream.
    pub(crate) reader: FrameReader,
    /// Bytes to be written before anything else; may start in the middle of a frame.
    pub(crate) out: Vec<u8>,
    /// How much of `out` has been written.
    pub(crate) out_at: usize,
    /// False after a write would have blocked, until the poller says otherwise.
    pub(crate) writable: bool,
}

/// What a line from the server asks of us.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Control {
    /// Answer with PONG.
    Ping,
    /// The oldest unanswered PING is answered.
    Pong,
    /// INFO or +OK: nothing to do.
    Nothing,
}

/// Interprets a line without payload. An `-ERR` ends the run.
pub(crate) fn control(line: &[u8]) -> Outcome<Control> {
    match line {
        b"PING" => Ok(Control::Ping),
        b"PONG" => Ok(Control::Pong),
        [b'I', b'N', b'F', b'O', ..] | [b'+', ..] => Ok(Control::Nothing),
        _ => Err(ClientError::Unexpected(line.into()).into()),
    }
}

/// The CONNECT line for a server, with its CRLF.
pub(crate) fn connect_line(url: &ServerUrl) -> Vec<u8> {
    let options = serde_json::json!({
        "pedantic": false, "echo": true, "protocol": 1, "headers": true, "no_responders": true,
        "lang": "rust", "version": env!("CARGO_PKG_VERSION"), "name": "leat-bench",
    });
    client::connect_line(options, url.login.as_ref().map(|(user, password)| (user.as_str(), password.as_deref())))
}

/// The line and the body, if a reader of whole messages has found one. A PING is answered into `out`.
#[inline]
pub(crate) fn whole_message<'a>(found: Frames<'a>, out: &mut Vec<u8>) -> Outcome<Option<(&'a [u8], &'a [u8])>> {
    match found {
        Frames::Message { head, body } => return Ok(Some((head, body))),
        Frames::Run { .. } => return Err(Failure::new("messages were counted that should be read")),
        Frames::Line(line) if control(line)? == Control::Ping => out.extend_from_slice(b"PONG\r\n"),
        Frames::Line(_) => {}
    }
    Ok(None)
}

/// Resolves a server's name to its first address.
pub(crate) fn resolve(url: &ServerUrl) -> Outcome<SocketAddr> {
    (url.host.as_str(), url.port)
        .to_socket_addrs()
        .map_err(Failure::during(format_args!("cannot resolve {url}")))?
        .next()
        .ok_or_else(|| Failure::new(format!("{url} has no address")))
}

/// Waits until a message gets from `far` to `near`. Routes keep order: each server then knows of the subscriptions
/// that the other one had before.
pub(crate) fn await_route(near: &ServerUrl, far: &ServerUrl) -> Outcome<()> {
    let subject = format!("leat-bench.route.{}", std::process::id());
    let mut here = LoadConnection::open(near, format!("SUB {subject} 1\r\n").as_bytes(), Want::Counts)?;
    let mut there = LoadConnection::open(far, b"", Want::Counts)?;
    let mut buffer = [0; 4096];
    let begin = Instant::now();
    while begin.elapsed() < TIMEOUT {
        there.out.extend_from_slice(format!("PUB {subject} 0\r\n\r\n").as_bytes());
        there.flush()?;
        std::thread::sleep(Duration::from_millis(1));
        if let Some(count) = LoadConnection::read(&mut here.stream, &mut buffer)?
            && memchr::memmem::find(&buffer[..count], b"MSG ").is_some()
        {
            return Ok(());
        }
    }
    Err(Failure::new(format!("no message gets from {far} to {near}: they are not of one cluster")))
}

impl LoadConnection {
    /// Connects, logs in, sends `subscriptions` (complete SUB lines) and waits until the server has taken it all.
    pub(crate) fn open(url: &ServerUrl, subscriptions: &[u8], want: Want) -> Outcome<LoadConnection> {
        let stream = TcpStream::connect_timeout(&resolve(url)?, TIMEOUT);
        let stream = stream.map_err(Failure::during(format_args!("cannot connect to {url}")))?;
        let logged_in = runtime()?.block_on(async {
            stream.set_nonblocking(true)?;
            stream.set_nodelay(true)?;
            let stream = tokio::net::TcpStream::from_std(stream)?;
            let (stream, unread) = log_in(stream, url, subscriptions, false).await?.input.into_parts();
            Ok((stream.into_std()?, unread))
        });
        let (stream, unread) = logged_in.map_err(|error| match error {
            ClientError::NoTls => Failure::new(format!("{url} requires TLS, which this program does not speak")),
            ClientError::Closed => Failure::new(format!("{url} closed the connection during login")),
            ClientError::ReadTimeout => Failure::new(format!("{url} does not answer")),
            error => Failure::new(format!("{url}: {}", Failure::from(error))),
        })?;
        let mut reader = FrameReader::new(want);
        reader.feed(&unread, &mut |_| Ok(()))?;
        Ok(LoadConnection { stream, reader, out: Vec::new(), out_at: 0, writable: true })
    }

    /// Whether output waits to be written.
    pub(crate) fn has_output(&self) -> bool {
        self.out_at < self.out.len()
    }

    /// Bytes of output that wait.
    pub(crate) fn output_bytes(&self) -> usize {
        self.out.len() - self.out_at
    }

    /// Writes waiting output as far as the socket takes it.
    pub(crate) fn flush(&mut self) -> Outcome<()> {
        while self.writable && self.has_output() {
            match self.stream.write(&self.out[self.out_at..]) {
                Ok(count) => self.out_at += count,
                Err(error) => self.write_blocked(error)?,
            }
        }
        if !self.has_output() {
            self.out.clear();
            self.out_at = 0;
        } else if self.out_at > COMPACT_BYTES && self.out_at > self.out.len() / 2 {
            self.out.drain(..self.out_at);
            self.out_at = 0;
        }
        Ok(())
    }

    /// One write of several slices; 0 if the socket would block.
    pub(crate) fn write_slices(&mut self, slices: &[IoSlice<'_>]) -> Outcome<usize> {
        match self.stream.write_vectored(slices) {
            Ok(count) => Ok(count),
            Err(error) => {
                self.write_blocked(error)?;
                Ok(0)
            }
        }
    }

    fn write_blocked(&mut self, error: io::Error) -> Outcome<()> {
        match error.kind() {
            io::ErrorKind::WouldBlock => {
                self.writable = false;
                Ok(())
            }
            io::ErrorKind::Interrupted => Ok(()),
            // The server's last words explain more than "broken pipe"; they come with the next read.
            _ if self.has_last_words() => {
                self.writable = false;
                Ok(())
            }
            _ => Err(Failure::new(format!("the server closed a connection ({error})"))),
        }
    }

    fn has_last_words(&self) -> bool {
        matches!(self.stream.peek(&mut [0; 1]), Ok(1..))
    }

    /// One read; `None` when nothing is there. The end of the stream is a failure.
    pub(crate) fn read(stream: &mut TcpStream, buffer: &mut [u8]) -> Outcome<Option<usize>> {
        match stream.read(buffer) {
            Ok(0) => Err(Failure::new("the server closed a connection")),
            Ok(count) => Ok(Some(count)),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(None),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => Ok(None),
            Err(error) => Err(Failure::new(format!("the server closed a connection ({error})"))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_lines() {
        assert_eq!(control(b"PING").ok(), Some(Control::Ping));
        assert_eq!(control(b"PONG").ok(), Some(Control::Pong));
        assert_eq!(control(b"INFO {}").ok(), Some(Control::Nothing));
        assert_eq!(control(b"+OK").ok(), Some(Control::Nothing));
        assert!(control(b"-ERR 'Slow Consumer'").is_err());
        assert!(control(b"BLAH").is_err());
    }

    #[test]
    fn login_goes_into_connect() {
        let line = |url: &str| String::from_utf8(connect_line(&url.parse().expect("a valid url"))).expect("UTF-8");
        assert!(line("nats://a:b@h").contains("\"user\":\"a\""));
        assert!(line("nats://tok@h").contains("\"auth_token\":\"tok\""));
        assert!(!line("nats://h").contains("pass"));
    }
}
