//! Parses what a client sends.
//!
//! The parser has no state of its own: [`parse`] looks at a buffer that begins at a command and either yields
//! the command, asks for more bytes, or names the error. A command that is incomplete is parsed again from its
//! first byte when more has arrived, so any split of the input gives the same commands as the whole input
//! (property-tested below). A fast path recognises the canonical `PUB` and `HPUB`, as client libraries write them.

use std::ops::Range;

use memchr::memchr;

use super::message::{Message, Tail};
use crate::base::scan::find_blank;
use crate::base::subject::is_same;

/// Limits that the parser enforces before it asks for more bytes.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Longest argument part of a line in bytes, line end excluded (`max_control_line`).
    pub control_line_max: usize,
    /// Largest payload in bytes, headers included (`max_payload`).
    pub payload_max: usize,
    /// Whether the client negotiated headers; HPUB is an error without.
    pub headers: bool,
}

/// What [`parse`] found at the start of the buffer.
#[derive(Debug, PartialEq, Eq)]
pub enum Step<'a> {
    /// A whole command, and how many bytes it took.
    Done(Command<'a>, usize),
    /// The command is not complete.
    More(More),
}

/// What is missing of an incomplete command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum More {
    /// The line has not ended yet.
    Line,
    /// Nor has this one, but what follows its verb means nothing, has no limit, and need not be kept.
    Ignored {
        /// Bytes that the rest of the line is to be parsed behind.
        verb_bytes: usize,
    },
    /// The line of a publish is complete, its payload is not.
    Payload {
        /// Bytes of the whole command: line, payload and line end.
        command_bytes: usize,
        /// Bytes of the line, its end included.
        line_bytes: usize,
    },
}

/// A command of a client. Borrows from the input.
#[derive(Debug, PartialEq, Eq)]
pub enum Command<'a> {
    /// `CONNECT {json}`.
    Connect(&'a [u8]),
    /// `PUB` or `HPUB`.
    Publish(Publish<'a>),
    /// `SUB subject [queue] sid`.
    Subscribe {
        /// Subject, not yet validated.
        subject: &'a [u8],
        /// Queue group.
        queue: Option<&'a [u8]>,
        /// Subscription id.
        sid: &'a [u8],
    },
    /// `UNSUB sid [max]`.
    Unsubscribe {
        /// Subscription id.
        sid: &'a [u8],
        /// Limit; 0 when absent or not a number, which both mean: remove now.
        max: u64,
    },
    /// `PING`.
    Ping,
    /// `PONG`.
    Pong,
    /// `+OK`, ignored.
    Ok,
    /// `INFO {json}`, parsed and ignored.
    Info(&'a [u8]),
    /// `-ERR text`: the client gives up.
    Error(&'a [u8]),
}

/// A publish. All slices borrow from the input.
#[derive(Debug, PartialEq, Eq)]
pub struct Publish<'a> {
    /// Subject, not validated.
    pub(crate) subject: &'a [u8],
    /// Reply subject; empty if there is none.
    pub(crate) reply: &'a [u8],
    /// Header bytes at the start of the payload; 0 for PUB.
    pub(crate) header_bytes: usize,
    /// The sizes as the client wrote them, to be forwarded verbatim: header size (empty for PUB), total size.
    pub(crate) size_text: (&'a [u8], &'a [u8]),
    /// Payload with headers, followed by CR LF.
    pub(crate) body: &'a [u8],
    /// Everything behind the subject (` [reply] sizes\r\n` and `body`) if it can go to subscribers as it is.
    pub(crate) tail: Option<&'a [u8]>,
}

impl Publish<'_> {
    /// Payload bytes, headers included.
    #[must_use]
    pub(crate) fn size(&self) -> usize {
        self.body.len() - 2
    }
}

/// Why the connection has to be closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ParseError {
    /// Not a command: `-ERR 'Unknown Protocol Operation'`.
    UnknownOperation,
    /// Wrong arguments of a known command: closed without a word.
    Arguments,
    /// `HPUB` of a client without headers: closed without a word.
    Headers,
    /// The line is too long: `-ERR 'maximum control line exceeded'`.
    ControlLine,
    /// The payload, of so many bytes, is too large: `-ERR 'Maximum Payload Violation'`.
    Payload(usize),
}

/// Parses one command at the start of `buf`.
///
/// # Errors
/// See [`ParseError`]; the rest of the input is meaningless after one.
#[inline]
pub fn parse<'a>(buf: &'a [u8], limits: &Limits) -> Result<Step<'a>, ParseError> {
    if let Some(canonical) = parse_canonical_pub(buf, limits) {
        let used = canonical.command_bytes();
        return Ok(Step::Done(Command::Publish(canonical.into()), used));
    }
    if buf.is_empty() {
        return Ok(Step::More(More::Line));
    }
    parse_slow(buf, limits)
}

/// A publish that can be forwarded as it came: the usual one, kept small for the hot path.
#[derive(Clone, Copy, Debug)]
pub struct CanonicalPub<'a> {
    /// The whole command.
    bytes: &'a [u8],
    /// Its subject is not validated.
    pub(crate) message: Message<'a>,
}

impl<'a> CanonicalPub<'a> {
    /// All before the size, if it has neither reply nor headers and `next` begins in the same way.
    #[inline(always)]
    pub(crate) fn lead_shared_with(&self, next: &[u8]) -> Option<&'a [u8]> {
        let lead = &self.bytes[..=self.bytes.len() - self.message.inline_tail().len()];
        let start = next.get(..lead.len()).filter(|_| self.message.reply_bytes + self.message.header_bytes == 0)?;
        is_same(start, lead).then_some(lead)
    }

    /// Bytes of the command.
    #[inline]
    #[must_use]
    pub fn command_bytes(&self) -> usize {
        self.bytes.len()
    }
}

impl<'a> From<CanonicalPub<'a>> for Publish<'a> {
    #[inline]
    fn from(CanonicalPub { message, .. }: CanonicalPub<'a>) -> Self {
        let mut sizes = message.arguments()[..message.argument_bytes - 2].rsplit(|byte| *byte == b' ');
        let size_text = sizes.next().unwrap_or_default();
        let header_text = if message.header_bytes == 0 { &[] } else { sizes.next().unwrap_or_default() };
        Self {
            subject: message.subject,
            reply: message.reply(),
            header_bytes: message.header_bytes,
            size_text: (header_text, size_text),
            body: message.body(),
            tail: Some(message.inline_tail()),
        }
    }
}

/// `PUB subject [reply] size\r\n` or `HPUB subject [reply] header-size size\r\n`, with single blanks and a payload that is
/// already here. Anything else: `None`.
#[inline(always)]
pub fn parse_canonical_pub<'a>(buf: &'a [u8], limits: &Limits) -> Option<CanonicalPub<'a>> {
    if buf.starts_with(b"PUB ") {
        parse_canonical_arguments(buf, b"PUB ".len(), false, limits)
    } else if buf.starts_with(b"HPUB ") && limits.headers {
        parse_canonical_arguments(buf, b"HPUB ".len(), true, limits)
    } else {
        None
    }
}

/// The same, whatever stands before the subject at `start`.
#[inline(always)]
pub(super) fn parse_canonical_arguments<'a>(
    buf: &'a [u8],
    start: usize,
    has_headers: bool,
    limits: &Limits,
) -> Option<CanonicalPub<'a>> {
    let line = &buf[..buf.len().min(start + limits.control_line_max + 2)];
    let subject_end = argument_end(line, start)?;
    // A reply may look like a size.
    let (reply_bytes, (header_bytes, size, body_start)) = match sizes(line, subject_end + 1, has_headers) {
        Some(sizes) => (0, sizes),
        None => {
            let reply_end = argument_end(line, subject_end + 1)?;
            (reply_end - subject_end - 1, sizes(line, reply_end + 1, has_headers)?)
        }
    };
    let bytes = buf.get(..body_start + size + 2)?;
    if size > limits.payload_max || has_headers && !(1..=size).contains(&header_bytes) || !bytes.ends_with(b"\r\n") {
        return None;
    }
    let (subject, tail) = (&line[start..subject_end], Tail::Joined(&bytes[subject_end..]));
    let argument_bytes = body_start - subject_end;
    Some(CanonicalPub { bytes, message: Message { subject, to: b"", reply_bytes, header_bytes, argument_bytes, tail } })
}

/// Where the blank is behind the argument at `start`.
#[inline(always)]
fn argument_end(line: &[u8], start: usize) -> Option<usize> {
    let end = find_blank(line, start);
    (end > start && line.get(end) == Some(&b' ')).then_some(end)
}

/// `[header-size ]size\r\n` at `at`: the two sizes, and where the line has ended.
#[inline(always)]
fn sizes(line: &[u8], mut at: usize, has_headers: bool) -> Option<(usize, usize, usize)> {
    let mut header_bytes = 0;
    if has_headers {
        (header_bytes, at) = size_before(line, at, b" ")?;
    }
    let (size, end) = size_before(line, at, b"\r\n")?;
    Some((header_bytes, size, end))
}

/// One to nine digits at `start`, followed by `mark`: their value, and where the mark has ended.
#[inline(always)]
pub(super) fn size_before<const N: usize>(line: &[u8], start: usize, mark: &[u8; N]) -> Option<(usize, usize)> {
    let (size, end) = leading_number(line, start);
    ((1..=9).contains(&(end - start)) && line.get(end..)?.first_chunk() == Some(mark)).then_some((size, end + N))
}

/// The digits at `start` as a number (meaningless above nine digits), and where they end.
#[inline(always)]
fn leading_number(buf: &[u8], start: usize) -> (usize, usize) {
    let mut number = 0usize;
    let mut at = start;
    while let Some(&byte) = buf.get(at) {
        let digit = byte.wrapping_sub(b'0');
        if digit > 9 {
            break;
        }
        number = number.wrapping_mul(10).wrapping_add(usize::from(digit));
        at += 1;
    }
    (number, at)
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Verb {
    Connect,
    Pub,
    Hpub,
    Sub,
    Unsub,
    Ping,
    Pong,
    Ok,
    Info,
    Err,
}

/// Verb, letters that spell it (lower case), and whether a blank must follow.
const VERBS: [(Verb, &[u8], bool); 10] = [
    (Verb::Pub, b"pub", true),
    (Verb::Ping, b"ping", false),
    (Verb::Pong, b"pong", false),
    (Verb::Sub, b"sub", true),
    (Verb::Hpub, b"hpub", true),
    (Verb::Unsub, b"unsub", true),
    (Verb::Connect, b"connect", false),
    (Verb::Info, b"info", false),
    (Verb::Ok, b"+ok", false),
    (Verb::Err, b"-err", true),
];

fn parse_slow<'a>(buf: &'a [u8], limits: &Limits) -> Result<Step<'a>, ParseError> {
    // The set of verbs that agree with what has arrived shrinks byte by byte; a first byte that fits none is an
    // error at once, without waiting for a line end.
    let mut found = None;
    let mut partial = false;
    let first = buf[0].to_ascii_lowercase();
    for (verb, letters, needs_blank) in VERBS {
        if letters[0] != first {
            continue;
        }
        let n = letters.len().min(buf.len());
        if buf[..n].iter().zip(letters).all(|(have, want)| have.to_ascii_lowercase() == *want) {
            if n == letters.len() {
                found = Some((verb, n, needs_blank));
            } else {
                partial = true;
            }
        }
    }
    let Some((verb, verb_bytes, needs_blank)) = found else {
        return if partial { Ok(Step::More(More::Line)) } else { Err(ParseError::UnknownOperation) };
    };
    let Some(&next) = buf.get(verb_bytes) else {
        return Ok(Step::More(More::Line));
    };
    if needs_blank && !is_blank(next) {
        return Err(ParseError::UnknownOperation);
    }
    let arg_start = verb_bytes + buf[verb_bytes..].iter().take_while(|byte| is_blank(**byte)).count();
    let line_feed = memchr(b'\n', &buf[arg_start..]).map(|n| arg_start + n);
    let arg_end = match line_feed {
        Some(at) if at > arg_start && buf[at - 1] == b'\r' => at - 1,
        Some(at) => at,
        None if buf.last() == Some(&b'\r') && buf.len() > arg_start => buf.len() - 1,
        None => buf.len(),
    };
    let is_ignored = matches!(verb, Verb::Ping | Verb::Pong | Verb::Ok);
    // Blanks before the arguments may not grow without bound either.
    let is_too_long = arg_end - arg_start > limits.control_line_max || arg_start > limits.control_line_max + verb_bytes;
    if is_too_long && !is_ignored {
        return Err(ParseError::ControlLine);
    }
    let Some(line_feed) = line_feed else {
        return Ok(Step::More(if is_ignored { More::Ignored { verb_bytes } } else { More::Line }));
    };
    let used = line_feed + 1;
    let line = &buf[arg_start..arg_end];
    let command = match verb {
        Verb::Ping => Command::Ping,
        Verb::Pong => Command::Pong,
        Verb::Ok => Command::Ok,
        Verb::Err => Command::Error(line),
        Verb::Info => Command::Info(line),
        Verb::Connect => Command::Connect(line),
        Verb::Sub => parse_sub(line)?,
        Verb::Unsub => parse_unsub(line)?,
        Verb::Pub | Verb::Hpub => {
            let line_range = arg_start..arg_end;
            return parse_publish(buf, line_range, used, verb == Verb::Hpub, limits);
        }
    };
    Ok(Step::Done(command, used))
}

fn parse_sub(line: &[u8]) -> Result<Command<'_>, ParseError> {
    let mut args = [&[][..]; 3];
    match split(line, &mut args)? {
        2 => Ok(Command::Subscribe { subject: args[0], queue: None, sid: args[1] }),
        3 => Ok(Command::Subscribe { subject: args[0], queue: Some(args[1]), sid: args[2] }),
        _ => Err(ParseError::Arguments),
    }
}

fn parse_unsub(line: &[u8]) -> Result<Command<'_>, ParseError> {
    let mut args = [&[][..]; 2];
    match split(line, &mut args)? {
        1 => Ok(Command::Unsubscribe { sid: args[0], max: 0 }),
        2 => Ok(Command::Unsubscribe { sid: args[0], max: number(args[1]).unwrap_or(0) as u64 }),
        _ => Err(ParseError::Arguments),
    }
}

fn parse_publish<'a>(
    buf: &'a [u8],
    line: Range<usize>,
    line_bytes: usize,
    with_headers: bool,
    limits: &Limits,
) -> Result<Step<'a>, ParseError> {
    if with_headers && !limits.headers {
        return Err(ParseError::Headers);
    }
    let mut args = [&[][..]; 4];
    let count = split(&buf[line.clone()], &mut args)?;
    let sizes = if with_headers { 2 } else { 1 };
    let (subject, reply) = match count.checked_sub(sizes) {
        Some(1) => (args[0], &[][..]),
        Some(2) => (args[0], args[1]),
        _ => return Err(ParseError::Arguments),
    };
    let size_text = args[count - 1];
    let header_text = if with_headers { args[count - 2] } else { &[] };
    let size = number(size_text).ok_or(ParseError::Arguments)?;
    let header_bytes = if with_headers { number(header_text).ok_or(ParseError::Arguments)? } else { 0 };
    if header_bytes > size {
        return Err(ParseError::Arguments);
    }
    if size > limits.payload_max {
        return Err(ParseError::Payload(size));
    }
    let end = line_bytes + size;
    match (buf.get(end), buf.get(end + 1)) {
        (None, _) => {}
        (Some(b'\r'), Some(b'\n')) => {
            // Header size 0 means no header: delivered as MSG.
            let header_text = if header_bytes == 0 { &[] } else { header_text };
            let subject_end = line.start + subject.len();
            let arguments = args[1..count].iter().map(|arg| arg.len() + 1).sum::<usize>();
            let canonical = subject_end + arguments + 2 == line_bytes
                && buf[line_bytes - 2] == b'\r'
                && !buf[subject_end..line_bytes].contains(&b'\t')
                && header_text.is_empty() != with_headers;
            let publish = Publish {
                subject,
                reply,
                header_bytes,
                size_text: (header_text, size_text),
                body: &buf[line_bytes..end + 2],
                tail: canonical.then(|| &buf[subject_end..end + 2]),
            };
            return Ok(Step::Done(Command::Publish(publish), end + 2));
        }
        (Some(b'\r'), None) => {}
        _ => return Err(ParseError::UnknownOperation),
    }
    Ok(Step::More(More::Payload { command_bytes: end + 2, line_bytes }))
}

/// Splits arguments at blanks. More than fit, or a CR among them, is an argument error.
fn split<'a>(line: &'a [u8], args: &mut [&'a [u8]]) -> Result<usize, ParseError> {
    let mut count = 0;
    for arg in line.split(|byte| is_blank(*byte)).filter(|arg| !arg.is_empty()) {
        if count == args.len() || memchr(b'\r', arg).is_some() {
            return Err(ParseError::Arguments);
        }
        args[count] = arg;
        count += 1;
    }
    Ok(count)
}

/// The subject and the headers of an HPUB that [`parse`] has refused for its size, if all of those are in `buf`.
pub(crate) fn head_of_oversized(buf: &[u8]) -> Option<(&[u8], &[u8])> {
    let (line, rest) = buf.split_at(memchr(b'\n', buf)? + 1);
    let mut args = [&[][..]; 5];
    let count = split(line.trim_ascii_end(), &mut args).ok()?;
    match args[..count] {
        [verb, subject, .., header_text, _] if verb.eq_ignore_ascii_case(b"HPUB") => {
            Some((subject, rest.get(..number(header_text)?)?))
        }
        _ => None,
    }
}

/// 1 to 9 ASCII digits.
fn number(text: &[u8]) -> Option<usize> {
    if text.is_empty() || text.len() > 9 {
        return None;
    }
    text.iter().try_fold(0usize, |sum, byte| byte.is_ascii_digit().then(|| sum * 10 + usize::from(byte - b'0')))
}

fn is_blank(byte: u8) -> bool {
    byte == b' ' || byte == b'\t'
}

#[cfg(test)]
#[path = "parser_tests.rs"]
mod tests;
