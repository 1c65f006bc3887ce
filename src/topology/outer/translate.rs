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

use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::net::UnixStream;

use crate::io::net::tls::handshakes::describe;
use crate::topology::client::{CommandReader, NatsClient, READ_BYTES};
use crate::wire::client::{ClientError, ServerCommand, ServerInfo, append, first_word};

/// What the shard is told first: everything is wanted. Its PONG comes behind the interest of the service.
pub(super) const OPENING: &[u8] = b"RS+ >\r\nPING\r\n";

/// What servers take behind a verb unless they are told otherwise. They close a connection that sends more.
const ARGUMENT_BYTES_MAX: usize = 4096;

/// What the outer server says beside messages.
pub(super) enum News {
    Info(Box<ServerInfo>),
    /// Of a subscription or a message, or the reason why the connection is about to end.
    Refusal(io::Error),
    /// The first one confirms the subscriptions.
    Pong,
}

/// Translates until one of the connections ends, or `hear` fails.
pub(super) async fn both_ways(
    outer: NatsClient,
    mut route: UnixStream,
    mut hear: impl FnMut(News) -> io::Result<()>,
) -> io::Result<Infallible> {
    let (from_outer, to_outer) = outer.input.split();
    let (from_shard, to_shard) = route.split();
    let (max_payload, mut has_subscribed) = (Cell::new(outer.info.max_payload), false);
    let inward = pump(from_outer, to_shard, |command, out| {
        let Some(news) = inward(command, out)? else { return Ok(()) };
        if let News::Info(info) = &news {
            max_payload.set(info.max_payload);
        }
        hear(news)
    });
    let outward = pump(CommandReader::new(from_shard), to_outer, |command, out| {
        if command.verb == b"PONG" && !std::mem::replace(&mut has_subscribed, true) {
            out.extend_from_slice(b"PING\r\n");
            return Ok(());
        }
        outward(command, max_payload.get(), out)
    });
    tokio::try_join!(inward, outward).map(|(never, _)| never)
}

fn inward(command: ServerCommand<'_>, out: &mut Vec<u8>) -> io::Result<Option<News>> {
    match command.verb {
        b"MSG" => {
            let (subject, rest) = first_word(command.arguments);
            append(out, [b"RMSG ", subject, b" ", first_word(rest).1, b"\r\n", command.body]);
        }
        b"PING" | b"PONG" => append(out, [command.verb, b"\r\n"]),
        b"INFO" => return Ok(Some(News::Info(command.info()?.into()))),
        b"-ERR" => return Ok(Some(News::Refusal(refusal(command.arguments)))),
        verb => return Err(unexpected(verb)),
    }
    Ok((command.verb == b"PONG").then_some(News::Pong))
}

fn outward(command: ServerCommand<'_>, max_payload: usize, out: &mut Vec<u8>) -> io::Result<()> {
    let ServerCommand { verb, arguments, body, .. } = command;
    match verb {
        // The outer server answers such requests itself.
        b"RS+" | b"RS-" if arguments.starts_with(b"$SYS.") || arguments.starts_with(b"$JS.") => {}
        b"RS+" => append(out, [b"SUB ", arguments, b" ", arguments, b"\r\n"]),
        b"RS-" => append(out, [b"UNSUB ", arguments, b"\r\n"]),
        // It would cost all clients their connection to the service.
        b"RMSG" if body.len() - 2 > max_payload || arguments.len() > ARGUMENT_BYTES_MAX => {
            let limit = if arguments.len() > ARGUMENT_BYTES_MAX { "max_control_line" } else { "max_payload" };
            let (bytes, inbox) = (body.len() - 2, quoted(first_word(arguments).0));
            tracing::error!(
                "STREAM: Failed sending {bytes} bytes to {inbox}: exceeds {limit} of the NATS Server; \
                 raise that limit"
            );
        }
        b"RMSG" => append(out, [b"PUB ", arguments, b"\r\n", body]),
        b"PING" | b"PONG" => append(out, [verb, b"\r\n"]),
        b"-ERR" => return Err(refusal(arguments)),
        _ => return Err(unexpected(verb)),
    }
    Ok(())
}

async fn pump(
    mut from: CommandReader<impl AsyncRead + Unpin>,
    mut to: impl AsyncWrite + Unpin,
    mut translate: impl FnMut(ServerCommand<'_>, &mut Vec<u8>) -> io::Result<()>,
) -> io::Result<Infallible> {
    let mut out = Vec::new();
    loop {
        while let Some(command) = from.take()? {
            translate(command, &mut out)?;
        }
        to.write_all(&out).await?;
        to.flush().await?;
        out.clear();
        out.shrink_to(2 * READ_BYTES);
        from.receive().await?;
    }
}

/// In the words of the log.
impl From<ClientError> for io::Error {
    fn from(error: ClientError) -> Self {
        match error {
            ClientError::Io(error) => error,
            ClientError::Handshake(error) => Self::other(describe(&error).text),
            ClientError::NoTls => Self::other("nats: secure connection not available"),
            ClientError::Closed => Self::new(io::ErrorKind::UnexpectedEof, "the connection was closed"),
            ClientError::ReadTimeout | ClientError::WriteTimeout => io::ErrorKind::TimedOut.into(),
            ClientError::BadInfo(error) => error.into(),
            ClientError::Refused(text) => refusal(&text),
            ClientError::Unexpected(line) => unexpected(first_word(&line).0),
            ClientError::Malformed(line) => unexpected(&line),
        }
    }
}

/// The beginning of what somebody else has written, fit for the log.
fn quoted(text: &[u8]) -> String {
    format!("{:?}", String::from_utf8_lossy(&text[..text.len().min(200)]).trim_matches('\''))
}

/// What an `-ERR` says.
fn refusal(text: &[u8]) -> io::Error {
    io::Error::other(format!("nats: {}", quoted(text)))
}

fn unexpected(text: &[u8]) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("not the protocol of a NATS server: {}", quoted(text)))
}
