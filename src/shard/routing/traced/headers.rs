//! The header fields that ask for a trace, and how a server changes them on the way.
//!
//! | Field | Means |
//! |---|---|
//! | `Nats-Trace-Dest` | where events go; `trace disabled` says that no server is to trace the message |
//! | `Nats-Trace-Only` | beside a destination: the message is not delivered |
//! | `Nats-Trace-Hop` | the links that it has taken: `1.2` is the second one of the server behind the first one |
//! | `Accept-Encoding` | how events are compressed |
//! | `traceparent` | with the flag "sampled" and no destination: events go where the account wants them |

use std::sync::LazyLock;

use memchr::memmem;

use crate::wire::headers::header_fields;

pub(super) const DESTINATION: &str = "Nats-Trace-Dest";
pub(crate) const HOP: &str = "Nats-Trace-Hop";
pub(super) const ONLY: &str = "Nats-Trace-Only";
/// A destination that says: no trace.
pub(super) const DISABLED: &[u8] = b"trace disabled";
/// A header of earlier versions, with which nothing is traced.
const ORIGIN: &str = "Nats-Trace-Origin-Account";
const STATUS_LINE: &[u8] = b"NATS/1.0\r\n";

static FINDER: LazyLock<memmem::Finder<'static>> = LazyLock::new(|| memmem::Finder::new(DESTINATION));

/// What the headers of a message ask for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TraceOptions<'a> {
    /// A trace to a subject of the sender's choice; `None` if that is not clear.
    To { destination: Option<&'a [u8]>, is_only: bool },
    /// A trace to the subject that the account has for them.
    Sampled,
}

/// Reads a block of headers of an account that `samples`, or not. `None` for all messages but those that ask for a
/// trace.
#[inline]
pub(crate) fn options(headers: &[u8], samples: bool) -> Option<TraceOptions<'_>> {
    (samples || FINDER.find(headers).is_some()).then(|| read(headers, samples))?
}

/// Whatever has a line with a destination is a request, also in a malformed block: another server may read that block
/// differently, and must not find a destination that nobody has checked.
#[inline(never)]
fn read(headers: &[u8], samples: bool) -> Option<TraceOptions<'_>> {
    let destinations = || values(headers, DESTINATION);
    let Some(first) = destinations().next() else {
        let is_sampled = |(name, value): (&[u8], &[u8])| name.eq_ignore_ascii_case(b"traceparent") && is_sampled(value);
        return (samples && fields(headers).any(is_sampled) && is_well_formed(headers))
            .then_some(TraceOptions::Sampled);
    };
    if destinations().all(|destination| destination == DISABLED) {
        return None;
    }
    let is_yes = |only: &[u8]| [&b"1"[..], b"true", b"on"].iter().any(|yes| only.eq_ignore_ascii_case(yes));
    let is_only = first != DISABLED && values(headers, ONLY).next().is_some_and(is_yes);
    let is_clear = is_well_formed(headers) && destinations().count() == 1 && values(headers, ORIGIN).next().is_none();
    Some(TraceOptions::To { destination: is_clear.then_some(first), is_only })
}

/// Whether all servers find the same fields in a block. In any other, the server before may have overlooked the
/// destination, and so not have checked it.
fn is_well_formed(headers: &[u8]) -> bool {
    let is_field = |line: &[u8]| {
        line.strip_suffix(b"\r\n")
            .is_some_and(|text| text.contains(&b':') && memchr::memchr2(b'\r', 0x0c, text).is_none())
    };
    let lines = headers.strip_prefix(STATUS_LINE).and_then(|rest| rest.strip_suffix(b"\r\n"));
    lines.is_some_and(|lines| lines.split_inclusive(|byte| *byte == b'\n').all(is_field))
}

/// The fields that have a value.
pub(crate) fn fields(headers: &[u8]) -> impl Iterator<Item = (&[u8], &[u8])> {
    header_fields(headers).map(|(name, value)| (name, value.trim_ascii())).filter(|(_, value)| !value.is_empty())
}

pub(super) fn values<'a>(headers: &'a [u8], name: &str) -> impl Iterator<Item = &'a [u8]> {
    fields(headers).filter(move |(known, _)| *known == name.as_bytes()).map(|(_, value)| value)
}

/// Whether a `traceparent` has the flag "sampled" (W3C Trace Context, 3.2.2.5).
pub(crate) fn is_sampled(parent: &[u8]) -> bool {
    matches!(parent.split(|byte| *byte == b'-').nth(3), Some(flags @ [_, _]) if is_odd(flags))
}

/// Whether a text is a hexadecimal number whose lowest bit is set.
pub(crate) fn is_odd(digits: &[u8]) -> bool {
    std::str::from_utf8(digits).is_ok_and(|digits| u8::from_str_radix(digits, 16).is_ok_and(|flags| flags & 1 == 1))
}

/// A body in whose headers a field has this value and no other, or is gone if the value is empty; and the bytes of
/// those headers.
pub(crate) fn with_field(body: &[u8], header_bytes: usize, name: &str, value: &[u8]) -> (Vec<u8>, usize) {
    let write = |out: &mut Vec<u8>| out.extend_from_slice(value);
    rewritten(body, header_bytes, name, (!value.is_empty()).then_some(write))
}

/// The same for a value that is written in place. So that parsers find that value, the block loses empty and unfinished
/// lines, and the name in another spelling. Only its last line gets a missing CR, or it could outgrow `max_payload`.
pub(crate) fn rewritten(
    body: &[u8],
    header_bytes: usize,
    name: &str,
    write_value: Option<impl FnOnce(&mut Vec<u8>)>,
) -> (Vec<u8>, usize) {
    let (headers, payload) = body.split_at(header_bytes);
    let mut changed = Vec::with_capacity(body.len() + 256);
    for line in headers.split_inclusive(|byte| *byte == b'\n').filter(|line| line.ends_with(b"\n")) {
        let field = line.split(|byte| *byte == b':').next().unwrap_or_default().trim_ascii();
        if !line.trim_ascii().is_empty() && !field.eq_ignore_ascii_case(name.as_bytes()) {
            changed.extend_from_slice(line);
        }
    }
    if changed.is_empty() {
        changed.extend_from_slice(STATUS_LINE);
    } else if !changed.ends_with(b"\r\n") {
        changed.insert(changed.len() - 1, b'\r');
    }
    if let Some(write_value) = write_value {
        changed.extend_from_slice(name.as_bytes());
        changed.extend_from_slice(b": ");
        write_value(&mut changed);
        changed.extend_from_slice(b"\r\n");
    }
    changed.extend_from_slice(b"\r\n");
    let header_bytes = changed.len();
    changed.extend_from_slice(payload);
    (changed, header_bytes)
}

/// The same for a message that no server is to trace. Where it has no room to say so, it loses destination and hop:
/// a leafnode connection is closed for a message above `max_payload`.
pub(super) fn disabled(body: &[u8], header_bytes: usize, max_payload: usize) -> (Vec<u8>, usize) {
    let marked = with_field(body, header_bytes, DESTINATION, DISABLED);
    if marked.0.len() - 2 <= max_payload {
        return marked;
    }
    without_destination(body, header_bytes)
}

/// The same for a message that must not grow, since a mirror may have to store it.
pub(crate) fn without_destination(body: &[u8], header_bytes: usize) -> (Vec<u8>, usize) {
    let (body, header_bytes) = with_field(body, header_bytes, DESTINATION, b"");
    with_field(&body, header_bytes, HOP, b"")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_to_be_traced() {
        let traced = |is_only| Some(TraceOptions::To { destination: Some(b"t.a"), is_only });
        let unclear = |is_only| Some(TraceOptions::To { destination: None, is_only });
        for (fields, expected) in [
            ("", None),
            ("Nats-Trace-Only: true\r\n", None),
            ("Nats-Trace-Only: true\r\nA: Nats-Trace-Dest\r\n", None),
            ("nats-trace-dest: t.a\r\nNats-Trace-Only: true\r\n", None),
            ("Nats-Trace-Dest:\r\nNats-Trace-Only: true\r\n", None),
            ("Nats-Trace-Only: true\r\nNats-Trace-Dest: trace disabled\r\n", None),
            ("Nats-Trace-Dest: t.a\r\n", traced(false)),
            ("Nats-Trace-Dest: t.a\r\nNats-Trace-Only: yes\r\n", traced(false)),
            ("Nats-Trace-Dest: t.a\r\nnats-trace-only: true\r\n", traced(false)),
            ("A: b\r\nNats-Trace-Dest: \tt.a \r\nNats-Trace-Only:TRUE\r\n", traced(true)),
            ("Nats-Trace-Only: 1\r\nNats-Trace-Only: 0\r\nNats-Trace-Dest: t.a\r\n", traced(true)),
            ("Nats-Trace-Dest: t.a\r\nNats-Trace-Dest: trace disabled\r\n", unclear(false)),
            ("Nats-Trace-Dest: trace disabled\r\nNats-Trace-Dest: t.a\r\n", unclear(false)),
            ("Nats-Trace-Dest: t.a\r\nNats-Trace-Only: on\r\nNats-Trace-Origin-Account: A\r\n", unclear(true)),
            ("A: b\nNats-Trace-Dest: t.a\r\n", unclear(false)),
            ("Nats-Trace-Only: 1\r\nA: \x0c\r\nNats-Trace-Dest: t.a\r\n", unclear(true)),
            ("junk\r\nNats-Trace-Dest: t.a\r\n", unclear(false)),
            ("\r\nNats-Trace-Dest: t.a\r\n", unclear(false)),
            ("Nats-Trace-Dest: t.a\nA: b\r\n", unclear(false)),
            ("Nats-Trace-Dest:\x0ct.a\r\n", unclear(false)),
            ("TraceParent: 00-1-2-01\r\nNats-Trace-Only: true\r\n", Some(TraceOptions::Sampled)),
            ("traceparent: 00-1-2-02\r\n", None),
            ("traceparent: 00-1-01\r\n", None),
            ("traceparent: 00-1-2-01\r\nNats-Trace-Dest: t.a\r\n", traced(false)),
            ("traceparent: 00-1-2-01\r\nNats-Trace-Dest: trace disabled\r\n", None),
        ] {
            assert_eq!(options(format!("NATS/1.0\r\n{fields}\r\n").as_bytes(), true), expected, "{fields:?}");
        }
        assert_eq!(options(b"NATS/1.0\r\ntraceparent: 00-1-2-01\r\n\r\n", false), None);
        assert_eq!(options(b"A: b\r\nNATS/1.0\r\nNats-Trace-Dest: a\r\n\r\n", false), unclear(false));
    }

    #[test]
    fn no_block_hides_or_forges_a_field() {
        for rest in ["\r\n", "\n\n", "\r\nB: c", "\r\n\r\n\r\n", "\r\nwho: boss\r\n\r\n", "\r\n Who : boss\r\n\r\n"] {
            let headers = format!("NATS/1.0\r\nA: b{rest}");
            let (changed, _) = with_field(headers.as_bytes(), headers.len(), "Who", b"guest");
            assert_eq!(changed, b"NATS/1.0\r\nA: b\r\nWho: guest\r\n\r\n", "{rest:?}");
        }
    }

    #[test]
    fn removing_the_destination_lengthens_no_block() {
        for (status, end) in [("NATS/1.0\r\n", "\r\n"), ("NATS/1.0\n", "\n"), ("", "")] {
            for lines in [0, 1, 1000] {
                let headers = format!("{status}Nats-Trace-Dest: a\n{}{end}", "A: b\n".repeat(lines));
                assert!(without_destination(headers.as_bytes(), headers.len()).1 <= headers.len(), "{headers:?}");
            }
        }
    }

    #[test]
    fn a_message_is_not_made_too_large() {
        let body = b"NATS/1.0\r\nNats-Trace-Dest: a\r\nB: c\r\n\r\nhi\r\n";
        let marked = b"NATS/1.0\r\nB: c\r\nNats-Trace-Dest: trace disabled\r\n\r\nhi\r\n";
        assert_eq!(disabled(body, 38, 53), (marked.to_vec(), 51));
        assert_eq!(disabled(body, 38, 52), (b"NATS/1.0\r\nB: c\r\n\r\nhi\r\n".to_vec(), 18));
    }
}
