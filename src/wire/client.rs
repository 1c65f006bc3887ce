//! The client's side of the NATS protocol. Subjects and headers pass byte for byte.

use std::io;

use serde::Deserialize;
use serde_json::Value;

use super::message::push_arguments;

const LINE_BYTES_MAX: usize = 1 << 20;
/// The largest message of nats-server in Base64.
const MESSAGE_BYTES_MAX: usize = 128 << 20;

/// Why a client cannot continue. Each program has its own words for these.
#[derive(Debug)]
pub enum ClientError {
    /// A socket or a file has failed.
    Io(io::Error),
    /// The TLS handshake has failed.
    Handshake(io::Error),
    /// One side requires TLS, and the other has none.
    NoTls,
    /// The server has closed the connection.
    Closed,
    /// The server sends nothing.
    ReadTimeout,
    /// The server reads nothing.
    WriteTimeout,
    /// The server's INFO cannot be decoded.
    BadInfo(serde_json::Error),
    /// The argument of an `-ERR`.
    Refused(Vec<u8>),
    /// A line whose verb is unknown or out of place.
    Unexpected(Vec<u8>),
    /// A line that is too long, or does not describe its message.
    Malformed(Vec<u8>),
}

impl From<io::Error> for ClientError {
    fn from(error: io::Error) -> Self {
        Self::Io(error)
    }
}

/// What clients use of a server's INFO. `leat` is the version of Leat, and empty for other servers.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
#[allow(missing_docs, reason = "the protocol's fields")]
pub struct ServerInfo {
    pub server_id: String,
    pub server_name: String,
    pub version: String,
    pub leat: String,
    pub go: String,
    pub cluster: String,
    pub jetstream: bool,
    #[serde(deserialize_with = "payload_limit")]
    pub max_payload: usize,
    pub tls_required: bool,
    pub tls_available: bool,
    pub nonce: String,
    pub connect_urls: Vec<String>,
}

/// nats-server says -1 for no limit.
fn payload_limit<'de, D: serde::Deserializer<'de>>(from: D) -> Result<usize, D::Error> {
    Ok(usize::try_from(i64::deserialize(from)?).unwrap_or(MESSAGE_BYTES_MAX / 2))
}

impl ServerInfo {
    pub(crate) fn is_at_least(&self, version: [u32; 2]) -> bool {
        self.version.split('.').map_while(|number| number.parse::<u32>().ok()).ge(version)
    }
}

/// CONNECT with these options, and the user and password of a URL. A user without a password is a token.
pub fn connect_line(mut options: Value, login: Option<(&str, Option<&str>)>) -> Vec<u8> {
    options["verbose"] = false.into();
    match login {
        Some((user, Some(password))) => (options["user"], options["pass"]) = (user.into(), password.into()),
        Some((token, None)) => options["auth_token"] = token.into(),
        None => {}
    }
    super::cluster::line("CONNECT", &options)
}

/// Appends PUB or HPUB. `reply` may be empty; `headers` is a whole block or empty.
pub fn publish(out: &mut Vec<u8>, subject: &[u8], reply: &[u8], headers: &[u8], payload: &[u8]) {
    let (mut header_digits, mut digits) = (itoa::Buffer::new(), itoa::Buffer::new());
    let (verb, header_size) =
        if headers.is_empty() { ("PUB ", "") } else { ("HPUB ", header_digits.format(headers.len())) };
    // The verb, sizes and separators take less than 64 bytes.
    out.reserve(64 + subject.len() + reply.len() + headers.len() + payload.len());
    append(out, [verb.as_bytes(), subject]);
    push_arguments(out, reply, header_size.as_bytes(), digits.format(headers.len() + payload.len()).as_bytes());
    append(out, [headers, payload, b"\r\n"]);
}

/// A message that owns its parts. Absent ones are empty.
#[derive(Debug, Default)]
#[allow(missing_docs, reason = "the protocol's fields")]
pub struct OwnedMessage {
    pub subject: Vec<u8>,
    pub reply: Vec<u8>,
    pub headers: Vec<u8>,
    pub payload: Vec<u8>,
}

/// What a server has sent.
#[derive(Clone, Copy)]
pub(crate) struct ServerCommand<'a> {
    /// Verb and arguments.
    pub(crate) line: &'a [u8],
    pub(crate) verb: &'a [u8],
    pub(crate) arguments: &'a [u8],
    /// Headers and payload of a message, and the line end after them.
    pub(crate) body: &'a [u8],
}

impl<'a> ServerCommand<'a> {
    /// The first command and its length, if all of it is there. The RMSG of a route has a body too.
    pub(crate) fn parse(bytes: &'a [u8]) -> Result<Option<(Self, usize)>, ClientError> {
        let Some(end) = memchr::memchr(b'\n', bytes) else {
            return if bytes.len() > LINE_BYTES_MAX { Err(malformed(bytes)) } else { Ok(None) };
        };
        let (line, rest) = (bytes[..end].trim_ascii_end(), &bytes[end + 1..]);
        let (verb, arguments) = first_word(line);
        let mut body_bytes = 0;
        if matches!(verb, b"MSG" | b"HMSG" | b"RMSG") {
            let size = arguments.rsplit(|byte| *byte == b' ').next().and_then(number);
            body_bytes = size.filter(|size| *size <= MESSAGE_BYTES_MAX).ok_or_else(|| malformed(line))? + 2;
        }
        Ok(rest.get(..body_bytes).map(|body| (Self { line, verb, arguments, body }, end + 1 + body_bytes)))
    }

    /// The sid and the message of MSG or HMSG.
    pub(crate) fn message(&self) -> Result<(u64, OwnedMessage), ClientError> {
        let words = Vec::from_iter(self.line.split(|byte| *byte == b' ').filter(|word| !word.is_empty()));
        let (subject, sid, reply, header_bytes) = match words[..] {
            [b"MSG", subject, sid, ref reply @ .., _] => (subject, sid, reply.concat(), Some(0)),
            [b"HMSG", subject, sid, ref reply @ .., headers, _] => (subject, sid, reply.concat(), number(headers)),
            _ => return Err(malformed(self.line)),
        };
        let parts = header_bytes.and_then(|bytes| self.body.strip_suffix(b"\r\n")?.split_at_checked(bytes));
        let (sid, (headers, payload)) = number(sid).zip(parts).ok_or_else(|| malformed(self.line))?;
        Ok((
            sid as u64,
            OwnedMessage { subject: subject.into(), reply, headers: headers.into(), payload: payload.into() },
        ))
    }

    /// The document of INFO.
    pub(crate) fn info(&self) -> Result<ServerInfo, ClientError> {
        match self.verb {
            b"INFO" => serde_json::from_slice(self.arguments).map_err(ClientError::BadInfo),
            _ => Err(ClientError::Unexpected(self.line.into())),
        }
    }
}

/// And what follows it.
pub(crate) fn first_word(text: &[u8]) -> (&[u8], &[u8]) {
    let (word, rest) = text.split_at(memchr::memchr(b' ', text).unwrap_or(text.len()));
    (word, rest.trim_ascii_start())
}

pub(crate) fn append<const N: usize>(out: &mut Vec<u8>, parts: [&[u8]; N]) {
    parts.iter().for_each(|part| out.extend_from_slice(part));
}

fn number(digits: &[u8]) -> Option<usize> {
    str::from_utf8(digits).ok()?.parse().ok()
}

fn malformed(line: &[u8]) -> ClientError {
    ClientError::Malformed(line[..line.len().min(200)].into())
}
