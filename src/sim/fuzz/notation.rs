//! Bytes as text. It extends the notation of `tests/jetstream/cases`, so that those cases serve as inputs.
//!
//! | Text | Bytes |
//! |---|---|
//! | `<E9>`, `<>` | that byte; CR LF |
//! | `<3*ab>` | `ababab` |
//! | `<v300>`, `<z-5>`, `<q7>` | a number as LEB128, as zigzag LEB128, in eight bytes (little-endian) |
//! | `[Name: value] [Name: value] payload` | headers and payload of a message |

use crate::storage::log::format::varint;

/// Repetition stops at this length: beyond all 16-bit lengths, and still quick.
const BYTES_MAX: usize = 140_000;

pub(crate) fn bytes(text: &str) -> Vec<u8> {
    let mut parts = text.split('<');
    let mut out = parts.next().unwrap_or_default().as_bytes().to_vec();
    for part in parts {
        match part.split_once('>').and_then(|(code, rest)| expand(code, &mut out).map(|()| rest)) {
            Some(rest) => out.extend_from_slice(rest.as_bytes()),
            None => out.extend_from_slice(format!("<{part}").as_bytes()),
        }
    }
    out
}

fn expand(code: &str, out: &mut Vec<u8>) -> Option<()> {
    if let Some((count, unit)) = code.split_once('*') {
        let room = BYTES_MAX.saturating_sub(out.len()).checked_div(unit.len())?;
        out.extend_from_slice(unit.repeat(room.min(count.parse().ok()?)).as_bytes());
        return Some(());
    }
    match code.split_at_checked(1) {
        None => out.extend_from_slice(b"\r\n"),
        Some(("v", value)) => varint::put(out, number(value)),
        Some(("z", value)) => varint::put_signed(out, number(value).cast_signed()),
        Some(("q", value)) => out.extend_from_slice(&number(value).to_le_bytes()),
        Some(_) => out.push(u8::from_str_radix(code, 16).ok()?),
    }
    Some(())
}

/// The [`bytes`] of all lines, without the breaks between them.
pub(crate) fn joined(script: &str) -> Vec<u8> {
    bytes(&script.replace('\n', ""))
}

/// As [`bytes`], for a field that must be UTF-8.
pub(crate) fn text(text: &str) -> String {
    String::from_utf8_lossy(&bytes(text)).into_owned()
}

/// Negative numbers wrap around, and anything else is 0.
pub(crate) fn number(text: &str) -> u64 {
    text.parse::<i128>().unwrap_or(0) as u64
}

/// The first words of a line and then its rest. Missing ones are empty.
pub(crate) fn words<const N: usize>(line: &str) -> [&str; N] {
    let mut words = line.splitn(N, ' ');
    std::array::from_fn(|_| words.next().unwrap_or_default())
}

/// Headers and payload. A first header `[NATS/…]` replaces the usual first line.
pub(crate) fn message(mut rest: &str) -> (Vec<u8>, Vec<u8>) {
    let mut headers = String::new();
    while let Some((header, after)) = rest.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
        if headers.is_empty() && !header.starts_with("NATS/") {
            headers += "NATS/1.0\r\n";
        }
        headers += &format!("{header}\r\n");
        rest = after.strip_prefix(' ').unwrap_or(after);
    }
    if !headers.is_empty() {
        headers += "\r\n";
    }
    (bytes(&headers), bytes(rest))
}

#[test]
fn text_becomes_bytes() {
    assert_eq!(bytes("a<E9><><2*bc><v300><z-1><q1><x><"), b"a\xe9\r\nbcbc\xac\x02\x01\x01\0\0\0\0\0\0\0<x><");
    assert_eq!(message("[A: b] c"), (b"NATS/1.0\r\nA: b\r\n\r\n".to_vec(), b"c".to_vec()));
}
