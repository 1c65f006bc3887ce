//! The protocol between servers, once their handshake is over.
//!
//! | Line | Means |
//! |---|---|
//! | `RS+ account subject [queue weight]`, `RS- account subject [queue]` | what the sender wants, and no longer wants |
//! | `RMSG account subject [reply] size` | a message; `HMSG` with two sizes if it has headers |
//! | `RMSG account subject \| queues… size`, `RMSG account subject + reply queues… size` | one for these queue groups too |
//! | `LS+ origin …`, `LS- origin …`, `LMSG origin …` | on a route: the same of a cluster of leafnodes; always two sizes |
//! | `A+ account`, `A- account` | on a gateway: whether anything of an account is wanted |
//! | `PURPOSE [name]` | on a route between Leats: the server itself sends the messages that follow, and why; without a name, clients do |
//! | `INFO {…}`, `PING`, `PONG`, `-ERR text` | as for clients |
//!
//! A connection for one account leaves its name out. That of a leafnode has `LS+`, `LS-` and `LMSG`, without origin.

use data_encoding::BASE64;
use memchr::memchr;
use serde::{Deserialize, Serialize};
use smallvec::SmallVec;

use super::message::Message;
use super::parser::{CanonicalPub, Limits, More, ParseError, parse_canonical_arguments};

/// Longest INFO: it names all addresses of all servers.
pub(crate) const INFO_BYTES_MAX: usize = 256 << 10;
/// Longest other line. Ring items give the length of a name 16 bits, and a subject may get a prefix.
pub(crate) const LINE_BYTES_MAX: usize = 63 << 10;
/// Longest line of interest or of a message that is skipped instead of ending the connection. nats-server passes on
/// whatever its `max_control_line` allows.
const SKIPPED_BYTES_MAX: usize = 2 << 20;
/// Largest payload that any server can be told to take, and room for the header fields that servers add.
pub(crate) const PAYLOAD_BYTES_MAX: usize = 65 << 20;
/// Begins the reply subjects of messages that a consumer has sent.
pub(crate) const ACKS: &[u8] = b"$JS.ACK.";
/// Least number of dots in such a subject.
const ACK_DOTS_MIN: usize = 8;

/// How the lines of a connection look.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Dialect {
    pub(crate) is_leaf: bool,
    pub(crate) names_accounts: bool,
    pub(crate) has_origins: bool,
    pub(crate) has_origins_in_unsub: bool,
    /// The other server is told `PURPOSE`.
    pub(crate) has_purposes: bool,
    pub(crate) payload_max: usize,
}

impl Dialect {
    pub(crate) const GATEWAY: Self = Self {
        is_leaf: false,
        names_accounts: true,
        has_origins: false,
        has_origins_in_unsub: false,
        has_purposes: false,
        payload_max: PAYLOAD_BYTES_MAX,
    };
    pub(crate) const LEAF: Self = Self { is_leaf: true, names_accounts: false, ..Self::GATEWAY };

    /// What stands before the subject of a message without headers and origin.
    pub(crate) fn beginning(self, account: &[u8]) -> Vec<u8> {
        let mut text = if self.is_leaf { b"LMSG " } else { b"RMSG " }.to_vec();
        self.push_names(&mut text, b"", account);
        text
    }

    #[inline]
    fn push_names(self, out: &mut Vec<u8>, origin: &[u8], account: &[u8]) {
        if !origin.is_empty() {
            out.extend_from_slice(origin);
            out.push(b' ');
        }
        if self.names_accounts {
            out.extend_from_slice(account);
            out.push(b' ');
        }
    }
}

/// A command of another server.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Command<'a> {
    Info(&'a [u8]),
    Ping,
    Pong,
    Error(&'a [u8]),
    /// `+OK`, or a CONNECT behind the handshake.
    Ignored,
    /// Interest or a message with this subject, whose line is longer than [`LINE_BYTES_MAX`].
    Oversized(&'a [u8]),
    Interest(Interest<'a>),
    Account {
        name: &'a [u8],
        is_wanted: bool,
    },
    Message(Routed<'a>),
    /// Of the messages that follow; empty for those of clients.
    Purpose(&'a [u8]),
}

/// What a server wants. Origin and account are empty where the line has none.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Interest<'a> {
    pub(crate) origin: &'a [u8],
    pub(crate) account: &'a [u8],
    pub(crate) subject: &'a [u8],
    pub(crate) queue: Option<&'a [u8]>,
    /// Members of the queue group, or 1 without one; 0 if nobody wants it any more.
    pub(crate) weight: u32,
}

/// A message of another server. Origin, account and reply are empty where the line has none.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Routed<'a> {
    pub(crate) origin: &'a [u8],
    pub(crate) account: &'a [u8],
    pub(crate) subject: &'a [u8],
    pub(crate) reply: &'a [u8],
    /// Queue groups that get it, beside all who have subscribed without one.
    pub(crate) queues: SmallVec<[&'a [u8]; 2]>,
    pub(crate) header_bytes: usize,
    /// The sizes as they stand in the line: that of the headers (empty if there are none), and of all.
    pub(crate) size_text: (&'a [u8], &'a [u8]),
    /// Payload with headers, followed by CR LF.
    pub(crate) body: &'a [u8],
    /// Everything behind the subject if it can go to subscribers as it is.
    pub(crate) tail: Option<&'a [u8]>,
}

/// What [`parse`] found at the start of the buffer.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Step<'a> {
    /// A whole command, and how many bytes it took.
    Done(Command<'a>, usize),
    More(More),
}

/// A whole message of the commonest form behind [`Dialect::beginning`], or the same with headers.
#[inline(always)]
pub(crate) fn parse_canonical<'a>(buf: &'a [u8], beginning: &[u8], dialect: Dialect) -> Option<CanonicalPub<'a>> {
    let (letter, rest) = buf.get(..beginning.len())?.split_first()?;
    let has_headers = *letter == b'H';
    if !has_headers && *letter != beginning[0] || !crate::base::subject::is_same(rest, &beginning[1..]) {
        return None;
    }
    let limits = Limits { control_line_max: LINE_BYTES_MAX / 2, payload_max: dialect.payload_max, headers: true };
    parse_canonical_arguments(buf, beginning.len(), has_headers, &limits)
}

/// Parses one command at the start of `buf`.
///
/// # Errors
/// See [`ParseError`]; the rest of the input is meaningless after one.
pub(crate) fn parse(buf: &[u8], dialect: Dialect) -> Result<Step<'_>, ParseError> {
    let bytes_max = match buf.first().map(u8::to_ascii_uppercase) {
        Some(b'R' | b'L' | b'H') => SKIPPED_BYTES_MAX,
        Some(b'I') => INFO_BYTES_MAX,
        _ => LINE_BYTES_MAX,
    };
    let Some(end) = memchr(b'\n', &buf[..buf.len().min(bytes_max)]) else {
        return if buf.len() < bytes_max { Ok(Step::More(More::Line)) } else { Err(ParseError::ControlLine) };
    };
    let line_bytes = end + 1;
    let (verb, text) = buf[..end].split_at(buf[..end].iter().position(is_blank).unwrap_or(end));
    let mut upper = [0; 8];
    let upper = upper.get_mut(..verb.len()).ok_or(ParseError::UnknownOperation)?;
    upper.copy_from_slice(verb);
    upper.make_ascii_uppercase();
    let arguments = |has_origin| Arguments::of(text, has_origin, dialect);
    let command = match (&*upper, dialect.is_leaf) {
        (b"RMSG", false) | (b"LMSG", true) => return message(buf, line_bytes, &arguments(false)?, 1, dialect),
        (b"HMSG", _) => return message(buf, line_bytes, &arguments(false)?, 2, dialect),
        (b"LMSG", false) => return message(buf, line_bytes, &arguments(true)?, 2, dialect),
        (b"RS+", false) | (b"LS+", true) => interest(&arguments(false)?, true)?,
        (b"RS-", false) | (b"LS-", true) => interest(&arguments(false)?, false)?,
        (b"LS+", false) => interest(&arguments(true)?, true)?,
        (b"LS-", false) => interest(&arguments(dialect.has_origins_in_unsub)?, false)?,
        (b"A+", false) => Command::Account { name: text.trim_ascii(), is_wanted: true },
        (b"A-", false) => Command::Account { name: text.trim_ascii(), is_wanted: false },
        (b"PURPOSE", false) => Command::Purpose(text.trim_ascii()),
        (b"PING", _) => Command::Ping,
        (b"PONG", _) => Command::Pong,
        (b"INFO", _) => Command::Info(text.trim_ascii()),
        (b"-ERR", _) => Command::Error(text.trim_ascii()),
        (b"+OK" | b"CONNECT", _) => Command::Ignored,
        _ => return Err(ParseError::UnknownOperation),
    };
    if let Command::Interest(Interest { subject, .. }) = command
        && line_bytes > LINE_BYTES_MAX
    {
        return Ok(Step::Done(Command::Oversized(subject), line_bytes));
    }
    Ok(Step::Done(command, line_bytes))
}

fn is_blank(byte: &u8) -> bool {
    matches!(byte, b' ' | b'\t' | b'\r')
}

/// Of a line about a subject.
struct Arguments<'a> {
    origin: &'a [u8],
    account: &'a [u8],
    subject: &'a [u8],
    others: SmallVec<[&'a [u8]; 6]>,
}

impl<'a> Arguments<'a> {
    fn of(text: &'a [u8], has_origin: bool, dialect: Dialect) -> Result<Self, ParseError> {
        let mut tokens = text.split(is_blank).filter(|token| !token.is_empty());
        let mut next = |is_there| if is_there { tokens.next().ok_or(ParseError::Arguments) } else { Ok(&b""[..]) };
        let (origin, account, subject) = (next(has_origin)?, next(dialect.names_accounts)?, next(true)?);
        Ok(Self { origin, account, subject, others: tokens.collect() })
    }
}

fn number(text: &[u8]) -> Result<usize, ParseError> {
    let push = |sum: usize, byte: &u8| sum.checked_mul(10)?.checked_add(char::from(*byte).to_digit(10)? as usize);
    text.iter().try_fold(0, push).ok_or(ParseError::Arguments)
}

fn interest<'a>(arguments: &Arguments<'a>, is_wanted: bool) -> Result<Command<'a>, ParseError> {
    let Arguments { origin, account, subject, .. } = *arguments;
    let (queue, weight) = match (&arguments.others[..], is_wanted) {
        ([], _) => (None, u32::from(is_wanted)),
        (&[queue], false) => (Some(queue), 0),
        (&[queue, weight], true) => {
            (Some(queue), u32::try_from(number(weight)?).map_err(|_| ParseError::Arguments)?.max(1))
        }
        _ => return Err(ParseError::Arguments),
    };
    Ok(Command::Interest(Interest { origin, account, subject, queue, weight }))
}

fn message<'a>(
    buf: &'a [u8],
    line_bytes: usize,
    arguments: &Arguments<'a>,
    size_count: usize,
    dialect: Dialect,
) -> Result<Step<'a>, ParseError> {
    let Arguments { origin, account, subject, ref others } = *arguments;
    let (names, sizes) = others.split_at(others.len().checked_sub(size_count).ok_or(ParseError::Arguments)?);
    let (reply, queues): (&[u8], &[&[u8]]) = match names {
        [] => (b"", &[]),
        [reply] => (reply, &[]),
        [b"|", queues @ ..] => (b"", queues),
        [b"+", reply, queues @ ..] => (reply, queues),
        _ => return Err(ParseError::Arguments),
    };
    let size_text = sizes[size_count - 1];
    let (header_bytes, size) = (if size_count == 2 { number(sizes[0])? } else { 0 }, number(size_text)?);
    if size > dialect.payload_max {
        return Err(ParseError::Payload(size));
    }
    if header_bytes > size {
        return Err(ParseError::Arguments);
    }
    let command_bytes = line_bytes + size + 2;
    let Some(body) = buf.get(line_bytes..command_bytes) else {
        return Ok(Step::More(More::Payload { command_bytes, line_bytes }));
    };
    if !body.ends_with(b"\r\n") {
        return Err(ParseError::UnknownOperation);
    }
    if line_bytes > LINE_BYTES_MAX {
        return Ok(Step::Done(Command::Oversized(subject), command_bytes));
    }
    let header_text = if header_bytes > 0 { sizes[0] } else { b"" };
    let tail = &buf[subject.as_ptr().addr() - buf.as_ptr().addr() + subject.len()..command_bytes];
    // As a client gets them: behind single blanks, and nothing else.
    let mut parts = [reply, header_text, size_text].into_iter().filter(|part| !part.is_empty());
    let rest = parts.try_fold(tail, |rest, part| rest.strip_prefix(b" ")?.strip_prefix(part));
    let tail = rest.is_some_and(|rest| rest.starts_with(b"\r\n")).then_some(tail);
    let (queues, size_text) = (queues.into(), (header_text, size_text));
    let routed = Routed { origin, account, subject, reply, queues, header_bytes, size_text, body, tail };
    Ok(Step::Done(Command::Message(routed), command_bytes))
}

/// `$JS.ACK.…@subject` in its parts: what a consumer delivers shows the subject of its stream, which travels behind
/// that for the acknowledgement.
pub(crate) fn split_shown_subject(reply: &[u8]) -> Option<(&[u8], &[u8])> {
    if !reply.starts_with(ACKS) {
        return None;
    }
    let mut dots = 0;
    let at = reply[..reply.len() - 1].iter().position(|byte| {
        dots += usize::from(*byte == b'.');
        *byte == b'@' && dots >= ACK_DOTS_MIN
    })?;
    Some((&reply[..at], &reply[at + 1..]))
}

impl Interest<'_> {
    /// Most bytes that [`Interest::write`] appends, whatever the weight.
    pub(crate) fn line_bytes_max(&self) -> usize {
        const MARKS: usize = b"RS+     4294967295\r\n".len();
        self.origin.len() + self.account.len() + self.subject.len() + self.queue.map_or(0, <[u8]>::len) + MARKS
    }

    /// Appends its line.
    pub(crate) fn write(&self, out: &mut Vec<u8>, dialect: Dialect) {
        out.push(if dialect.is_leaf || !self.origin.is_empty() { b'L' } else { b'R' });
        out.extend_from_slice(if self.weight > 0 { b"S+ " } else { b"S- " });
        dialect.push_names(out, self.origin, self.account);
        out.extend_from_slice(self.subject);
        if let Some(queue) = self.queue {
            out.push(b' ');
            out.extend_from_slice(queue);
            if self.weight > 0 {
                out.push(b' ');
                out.extend_from_slice(itoa::Buffer::new().format(self.weight).as_bytes());
            }
        }
        out.extend_from_slice(b"\r\n");
    }
}

/// What a server is told with a message, and a client is not.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Envelope<'a> {
    /// The cluster of leafnodes where it was published; empty if it is from none.
    pub(crate) origin: &'a [u8],
    /// Stands before the reply subject.
    pub(crate) reply_prefix: &'a [u8],
    /// The queue groups that are to have it.
    pub(crate) queues: &'a [&'a [u8]],
}

impl Envelope<'_> {
    /// Most bytes that [`Envelope::write`] appends.
    #[inline]
    pub(crate) fn bytes_max(&self, account: &[u8], message: &Message<'_>) -> usize {
        const MARKS: usize = b"L  + @ 0".len();
        let queues: usize = self.queues.iter().map(|queue| 1 + queue.len()).sum();
        message.written_bytes(account) + message.to.len() + self.origin.len() + self.reply_prefix.len() + queues + MARKS
    }

    /// The same without the body.
    #[inline]
    pub(crate) fn line_bytes_max(&self, account: &[u8], message: &Message<'_>) -> usize {
        self.bytes_max(account, message) - message.inline_tail().len() + message.argument_bytes
    }

    /// Appends a message of an account, all but a shared body.
    #[inline]
    pub(crate) fn write(&self, out: &mut Vec<u8>, dialect: Dialect, account: &[u8], message: &Message<'_>) {
        let origin = if dialect.has_origins { self.origin } else { b"" };
        out.extend_from_slice(match message.header_bytes {
            _ if !origin.is_empty() => b"LMSG ",
            0 if dialect.is_leaf => b"LMSG ",
            0 => b"RMSG ",
            _ => b"HMSG ",
        });
        dialect.push_names(out, origin, account);
        out.extend_from_slice(message.destination());
        let (reply, mut rest) = (message.reply(), message.inline_tail());
        if !self.queues.is_empty() {
            out.extend_from_slice(if reply.is_empty() { b" |" } else { b" +" });
        }
        if !reply.is_empty() {
            rest = &rest[1 + reply.len()..];
            out.push(b' ');
            out.extend_from_slice(self.reply_prefix);
            out.extend_from_slice(reply);
            if !message.to.is_empty() && reply.starts_with(ACKS) {
                out.push(b'@');
                out.extend_from_slice(message.subject);
            }
        }
        for queue in self.queues {
            out.push(b' ');
            out.extend_from_slice(queue);
        }
        if !origin.is_empty() && message.header_bytes == 0 {
            out.extend_from_slice(b" 0");
        }
        out.extend_from_slice(rest);
    }
}

/// The INFO by which a cluster says that it begins to tell all of its interest in an account, or has done so.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct ModeSwitch {
    pub(crate) account: Vec<u8>,
    pub(crate) is_complete: bool,
}

#[derive(Deserialize, Serialize)]
struct GatewayCommand {
    #[serde(default)]
    gateway: String,
    gateway_cmd: u8,
    gateway_cmd_payload: String,
}

impl ModeSwitch {
    const BEGINS: u8 = 2;
    const IS_COMPLETE: u8 = 3;

    /// `None` for any other INFO.
    pub(crate) fn read(json: &[u8]) -> Option<Self> {
        let GatewayCommand { gateway_cmd, gateway_cmd_payload, .. } = serde_json::from_slice(json).ok()?;
        let account = BASE64.decode(gateway_cmd_payload.as_bytes()).ok()?;
        let is_complete = gateway_cmd == Self::IS_COMPLETE;
        (is_complete || gateway_cmd == Self::BEGINS).then_some(Self { account, is_complete })
    }

    /// Appends its line, as the cluster `gateway` says it.
    pub(crate) fn write(&self, out: &mut Vec<u8>, gateway: &str) {
        let command = GatewayCommand {
            gateway: gateway.to_owned(),
            gateway_cmd: if self.is_complete { Self::IS_COMPLETE } else { Self::BEGINS },
            gateway_cmd_payload: BASE64.encode(&self.account),
        };
        out.extend_from_slice(&line("INFO", &command));
    }
}

/// `verb {…}` with its line end.
pub(crate) fn line(verb: &str, document: &impl Serialize) -> Vec<u8> {
    let mut line = format!("{verb} ").into_bytes();
    serde_json::to_writer(&mut line, document).expect("plain strings and numbers always serialise");
    line.extend_from_slice(b"\r\n");
    line
}

#[cfg(test)]
#[path = "cluster_tests.rs"]
mod tests;
