//! Protocol traces (`-V`): `<<- [PUB foo 5]`, `->> [MSG foo 1 5]`, `<-> [DELSUB 1]`. Passwords, tokens and signatures
//! are not shown, payloads up to `max_traced_msg_len`, and with `trace_headers` only their headers.

use super::conn::{Conn, Sub};
use crate::host::logging::{traced_bytes_max, traces_headers_only};
use crate::wire::cluster::{self, Dialect, Envelope};
use crate::wire::connect;
use crate::wire::errors::Quoted;
use crate::wire::message::Message;
use crate::wire::parser::Command;

/// What a client sent. `+OK`, `INFO` and `-ERR` do nothing that a trace could explain, and the last is an error line.
#[cold]
pub(crate) fn command(conn: &Conn, command: &Command<'_>) {
    let line = match command {
        Command::Publish(publish) => {
            let (header_text, size_text) = publish.size_text;
            let verb: &[u8] = if header_text.is_empty() { b"PUB" } else { b"HPUB" };
            joined(&[verb, publish.subject, publish.reply, header_text, size_text])
        }
        Command::Subscribe { subject, queue, sid } => joined(&[b"SUB", subject, queue.unwrap_or_default(), sid]),
        Command::Unsubscribe { sid, max: 0 } => joined(&[b"UNSUB", sid]),
        Command::Unsubscribe { sid, max } => joined(&[b"UNSUB", sid, max.to_string().as_bytes()]),
        Command::Ping => "PING".to_owned(),
        Command::Pong => "PONG".to_owned(),
        Command::Connect(json) => {
            let document = connect::redacted(json);
            format!("CONNECT {}", document.unwrap_or_else(|| format!("(malformed, {} bytes)", json.len())))
        }
        Command::Ok | Command::Info(_) | Command::Error(_) => return,
    };
    tracing::trace!("{} - <<- [{line}]", conn.label());
    if let Command::Publish(publish) = command {
        payload(conn, "<<-", &publish.body[..publish.size()], publish.header_bytes);
    }
}

/// A message written to a client.
#[cold]
pub(crate) fn delivery(conn: &Conn, sub: &Sub, message: &Message<'_>) {
    let body = &message.body()[..message.size()];
    let (head, shown) = if message.header_bytes == 0 || conn.options.headers {
        let verb = if message.header_bytes == 0 { "MSG" } else { "HMSG" };
        let arguments = String::from_utf8_lossy(message.arguments().trim_ascii()).into_owned();
        (format!("{verb} {} {arguments}", joined(&[message.subject, &sub.sid])), body)
    } else {
        let rest = &body[message.header_bytes..];
        let size = rest.len().to_string();
        (joined(&[b"MSG", message.subject, &sub.sid, message.reply(), size.as_bytes()]), rest)
    };
    tracing::trace!("{} - ->> [{head}]", conn.label());
    payload(conn, "->>", shown, if conn.options.headers { message.header_bytes } else { 0 });
}

/// What another server sent: `text` begins with it.
#[cold]
pub(crate) fn from_server(conn: &Conn, command: &cluster::Command<'_>, text: &[u8]) {
    if let cluster::Command::Info(_) | cluster::Command::Error(_) | cluster::Command::Ignored = command {
        return;
    }
    tracing::trace!("{} - <<- [{}]", conn.label(), first_line(text));
    if let cluster::Command::Message(routed) = command {
        payload(conn, "<<-", &routed.body[..routed.body.len() - 2], routed.header_bytes);
    }
}

/// A message written to another server.
#[cold]
pub(crate) fn to_server(conn: &Conn, dialect: Dialect, account: &[u8], envelope: &Envelope<'_>, message: &Message<'_>) {
    let mut text = Vec::new();
    envelope.write(&mut text, dialect, account, message);
    tracing::trace!("{} - ->> [{}]", conn.label(), first_line(&text));
    payload(conn, "->>", &message.body()[..message.size()], message.header_bytes);
}

fn first_line(text: &[u8]) -> std::borrow::Cow<'_, str> {
    String::from_utf8_lossy(text.split(|byte| *byte == b'\n').next().unwrap_or_default().trim_ascii_end())
}

/// A subscription that is gone, for whatever reason.
#[cold]
pub(crate) fn removal(conn: &Conn, sub: &Sub) {
    tracing::trace!("{} - <-> [DELSUB {}]", conn.label(), String::from_utf8_lossy(&sub.sid));
}

/// Protocol text sent to a client. INFO is not shown: each has it and it says nothing about the client.
#[cold]
pub(crate) fn text(conn: &Conn, text: &[u8]) {
    for line in String::from_utf8_lossy(text).lines() {
        let shown = match line.split_once(' ') {
            Some(("INFO", _)) => continue,
            Some(("-ERR", quoted)) => format!("-ERR {}", quoted.trim_matches('\'')),
            _ => line.trim_start_matches('+').to_owned(),
        };
        tracing::trace!("{} - ->> [{shown}]", conn.label());
    }
}

fn payload(conn: &Conn, arrow: &str, body: &[u8], header_bytes: usize) {
    let payload = if traces_headers_only() { body[..header_bytes].trim_ascii_end() } else { body };
    if !payload.is_empty() {
        tracing::trace!("{} - {arrow} MSG_PAYLOAD: [{}]", conn.label(), shown(payload, traced_bytes_max()));
    }
}

/// Bytes in quotes, escaped, of which more than `max` are cut.
pub(crate) fn shown(payload: &[u8], max: usize) -> String {
    match payload.get(..max) {
        Some(start) if start.len() < payload.len() => Quoted(&[start, b"..."].concat()).to_string(),
        _ => Quoted(payload).to_string(),
    }
}

/// Parts that are not empty, with blanks between them.
fn joined(parts: &[&[u8]]) -> String {
    let parts: Vec<_> = parts.iter().copied().filter(|part| !part.is_empty()).collect();
    String::from_utf8_lossy(&parts.join(&b' ')).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The cut goes by bytes, as the reference's, even through a character.
    #[test]
    fn long_payloads_are_cut() {
        let cases: [(&[u8], usize, &str); 6] = [
            (b"hello", usize::MAX, r#""hello""#),
            (b"hello", 5, r#""hello""#),
            (b"hello world", 5, r#""hello...""#),
            (b"NATS/1.0\r\n\r\nhi", 9, r#""NATS/1.0\r...""#),
            ("h\u{e9}llo".as_bytes(), 2, r#""h\xc3...""#),
            (b"\0\"", 1, r#""\x00...""#),
        ];
        for (payload, max, text) in cases {
            assert_eq!(shown(payload, max), text);
        }
    }
}
