//! Between the protocol of a route and that of a client.
//!
//! | The shard | The outer server |
//! |---|---|
//! | says `RS+ subject`, `RS- subject` | is told `SUB subject subject`, `UNSUB subject` |
//! | says `RMSG subject [reply] size` | is told `PUB subject [reply] size` |
//! | is told `RMSG subject [reply] size` | says `MSG subject sid [reply] size` |
//!
//! `PING` and `PONG` pass as they are. Each direction reads again only when it has written what it has read, so it holds
//! one read or one message, and whoever is slow slows the other end down.

use std::cell::Cell;
use std::convert::Infallible;
use std::io;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::UnixStream;

use super::login::{Info, Stream};
use crate::wire::cluster::{INFO_BYTES_MAX, PAYLOAD_BYTES_MAX};

/// What the shard is told first: everything is wanted. Its PONG comes behind the interest of the service.
pub(super) const OPENING: &[u8] = b"RS+ >\r\nPING\r\n";

const READ_BYTES: usize = 64 << 10;
/// What servers take behind a verb unless they are told otherwise. They close a connection that sends more.
const ARGUMENT_BYTES_MAX: usize = 4096;

/// What the outer server says beside messages.
pub(super) enum News {
    Info(Info),
    /// Of a subscription or a message, or the reason why the connection is about to end.
    Refusal(io::Error),
    /// The first one confirms the subscriptions.
    Pong,
}

/// Translates until one of the connections ends, or `hear` fails.
pub(super) async fn both_ways(
    outer: Commands<Box<dyn Stream>>,
    mut route: UnixStream,
    max_payload: usize,
    mut hear: impl FnMut(News) -> io::Result<()>,
) -> io::Result<Infallible> {
    let (stream, to_outer) = tokio::io::split(outer.stream);
    let from_outer = Commands { stream, received: outer.received, taken: outer.taken };
    let (from_shard, to_shard) = route.split();
    let (max_payload, mut has_subscribed) = (Cell::new(max_payload), false);
    let inward = from_outer.pump(to_shard, |command, out| {
        let Some(news) = inward(command, out)? else { return Ok(()) };
        if let News::Info(info) = &news {
            max_payload.set(info.max_payload);
        }
        hear(news)
    });
    let outward = Commands::new(from_shard).pump(to_outer, |command, out| {
        if command.verb == b"PONG" && !std::mem::replace(&mut has_subscribed, true) {
            out.extend_from_slice(b"PING\r\n");
            return Ok(());
        }
        outward(command, max_payload.get(), out)
    });
    tokio::try_join!(inward, outward).map(|(never, _)| never)
}

fn inward(command: Command<'_>, out: &mut Vec<u8>) -> io::Result<Option<News>> {
    match command.verb {
        b"MSG" => {
            let (subject, rest) = first_word(command.arguments);
            append(out, [b"RMSG ", subject, b" ", first_word(rest).1, b"\r\n", command.body]);
        }
        b"PING" | b"PONG" => append(out, [command.verb, b"\r\n"]),
        b"INFO" => return Ok(Some(News::Info(serde_json::from_slice(command.arguments)?))),
        b"-ERR" => return Ok(Some(News::Refusal(refusal(command.arguments)))),
        verb => return Err(unexpected(verb)),
    }
    Ok((command.verb == b"PONG").then_some(News::Pong))
}

fn outward(command: Command<'_>, max_payload: usize, out: &mut Vec<u8>) -> io::Result<()> {
    let Command { verb, arguments, body } = command;
    match verb {
        // The outer server answers such requests itself.
        b"RS+" | b"RS-" if arguments.starts_with(b"$SYS.") || arguments.starts_with(b"$JS.") => {}
        b"RS+" => append(out, [b"SUB ", arguments, b" ", arguments, b"\r\n"]),
        b"RS-" => append(out, [b"UNSUB ", arguments, b"\r\n"]),
        // It would cost all clients their connection to the service.
        b"RMSG" if body.len() - 2 > max_payload || arguments.len() > ARGUMENT_BYTES_MAX => {
            let limit = if arguments.len() > ARGUMENT_BYTES_MAX { "max_control_line" } else { "max_payload" };
            let (bytes, inbox) = (body.len() - 2, quoted(first_word(arguments).0));
            tracing::error!("STREAM: Failed sending {bytes} bytes to {inbox}: exceeds {limit} of the NATS Server");
        }
        b"RMSG" => append(out, [b"PUB ", arguments, b"\r\n", body]),
        b"PING" | b"PONG" => append(out, [verb, b"\r\n"]),
        b"-ERR" => return Err(refusal(arguments)),
        _ => return Err(unexpected(verb)),
    }
    Ok(())
}

/// A stream, cut into commands.
pub(super) struct Commands<S> {
    pub(super) stream: S,
    received: Vec<u8>,
    taken: usize,
}

#[derive(Clone, Copy)]
pub(super) struct Command<'a> {
    pub(super) verb: &'a [u8],
    pub(super) arguments: &'a [u8],
    /// The payload of a message, with the line end behind it.
    pub(super) body: &'a [u8],
}

impl<S: AsyncRead + Unpin> Commands<S> {
    pub(super) fn new(stream: S) -> Self {
        Self { stream, received: Vec::new(), taken: 0 }
    }

    pub(super) fn map<T>(self, wrap: impl FnOnce(S) -> T) -> Commands<T> {
        Commands { stream: wrap(self.stream), received: self.received, taken: self.taken }
    }

    /// Nothing is lost if the future is dropped.
    pub(super) async fn next(&mut self) -> io::Result<Command<'_>> {
        while parse(&self.received[self.taken..])?.is_none() {
            self.receive().await?;
        }
        Ok(self.take()?.expect("it has just been parsed"))
    }

    fn take(&mut self) -> io::Result<Option<Command<'_>>> {
        let parsed = parse(&self.received[self.taken..])?;
        self.taken += parsed.map_or(0, |(_, bytes)| bytes);
        Ok(parsed.map(|(command, _)| command))
    }

    async fn receive(&mut self) -> io::Result<()> {
        self.received.drain(..std::mem::take(&mut self.taken));
        if self.received.is_empty() {
            self.received.shrink_to(2 * READ_BYTES);
        }
        self.received.reserve(READ_BYTES);
        match self.stream.read_buf(&mut self.received).await? {
            0 => Err(io::Error::new(io::ErrorKind::UnexpectedEof, "the connection was closed")),
            _ => Ok(()),
        }
    }

    async fn pump(
        mut self,
        mut to: impl AsyncWrite + Unpin,
        mut translate: impl FnMut(Command<'_>, &mut Vec<u8>) -> io::Result<()>,
    ) -> io::Result<Infallible> {
        let mut out = Vec::new();
        loop {
            while let Some(command) = self.take()? {
                translate(command, &mut out)?;
            }
            to.write_all(&out).await?;
            to.flush().await?;
            out.clear();
            out.shrink_to(2 * READ_BYTES);
            self.receive().await?;
        }
    }
}

/// The first command and its length, if all of it is there.
fn parse(bytes: &[u8]) -> io::Result<Option<(Command<'_>, usize)>> {
    let Some(end) = memchr::memchr(b'\n', bytes) else {
        return if bytes.len() > INFO_BYTES_MAX { Err(unexpected(bytes)) } else { Ok(None) };
    };
    let (line, rest) = bytes.split_at(end + 1);
    let (verb, arguments) = first_word(line.trim_ascii_end());
    let mut body_bytes = 0;
    if matches!(verb, b"MSG" | b"RMSG") {
        let size = arguments.rsplit(|byte| *byte == b' ').next().and_then(|size| str::from_utf8(size).ok());
        let size = size.and_then(|size| size.parse::<usize>().ok()).filter(|size| *size <= PAYLOAD_BYTES_MAX);
        body_bytes = size.ok_or_else(|| unexpected(line))? + 2;
    }
    Ok(rest.get(..body_bytes).map(|body| (Command { verb, arguments, body }, line.len() + body_bytes)))
}

/// And what stands behind it.
fn first_word(text: &[u8]) -> (&[u8], &[u8]) {
    let (word, rest) = text.split_at(memchr::memchr(b' ', text).unwrap_or(text.len()));
    (word, rest.trim_ascii_start())
}

fn append<const N: usize>(out: &mut Vec<u8>, parts: [&[u8]; N]) {
    parts.iter().for_each(|part| out.extend_from_slice(part));
}

/// The beginning of what somebody else has written, fit for the log.
fn quoted(text: &[u8]) -> String {
    format!("{:?}", String::from_utf8_lossy(&text[..text.len().min(200)]).trim_matches('\''))
}

/// What an `-ERR` says.
pub(super) fn refusal(text: &[u8]) -> io::Error {
    io::Error::other(format!("nats: {}", quoted(text)))
}

pub(super) fn unexpected(text: &[u8]) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("not the protocol of a NATS server: {}", quoted(text)))
}
