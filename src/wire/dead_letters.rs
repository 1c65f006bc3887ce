//! How a dead letter travels from the leader of its consumer to that of its target, and the headers that it has there.
//!
//! It is a request with the original's payload, in the system account if there is one, and is answered like a publish. Clients
//! cannot publish to its subject.

use sha2::{Digest, Sha256};

use super::headers::{header_fields, header_value};

/// Before all subjects of this module.
pub(crate) const PREFIX: &str = "$LEAT.dead.";
const ANSWERS: &str = "$LEAT.dead.answer.";
/// Before the names of the headers that tell where a dead letter is from.
pub(crate) const HEADER_PREFIX: &str = "Leat-Dead-Letter-";
const SUBJECT: &str = "Leat-Dead-Letter-Subject";
const HOPS: &str = "Leat-Dead-Letter-Hops";
/// Before the original's headers that would have an effect on the target.
pub(crate) const INERT_PREFIX: &str = "Leat-Original-";
/// So much is kept of what a worker says with a termination.
const DETAIL_BYTES_MAX: usize = 256;

/// Where a stream takes dead letters.
pub(crate) fn target_subject(account: &str, stream: &str) -> Vec<u8> {
    // The name of a stream has no blank.
    let digest = Sha256::digest(format!("{stream} {account}"));
    format!("{PREFIX}to.{}", data_encoding::HEXLOWER.encode(&digest[..16])).into_bytes()
}

/// Where the sender with this token gets the answer for `seq`, which is a number or `*`.
pub(crate) fn answer_subject(token: u64, seq: impl std::fmt::Display) -> Vec<u8> {
    format!("{ANSWERS}{token}.{seq}").into_bytes()
}

/// The reverse.
pub(crate) fn read_answer_subject(subject: &[u8]) -> Option<(u64, u64)> {
    let (token, seq) = str::from_utf8(subject).ok()?.strip_prefix(ANSWERS)?.split_once('.')?;
    Some((token.parse().ok()?, seq.parse().ok()?))
}

/// The subject that a dead letter with these headers is stored on.
pub(crate) fn original_subject(headers: &[u8]) -> Option<&[u8]> {
    header_value(headers, SUBJECT)
}

/// How often a message has been a dead letter.
pub(crate) fn hops(headers: &[u8]) -> u32 {
    header_value(headers, HOPS).and_then(|value| str::from_utf8(value).ok()?.parse().ok()).unwrap_or(0)
}

/// What a worker has said with a termination, as the value of a header.
pub(crate) fn detail(said: &[u8]) -> Option<String> {
    let text = String::from_utf8_lossy(&said[..said.len().min(4 * DETAIL_BYTES_MAX)]);
    let mut bytes = 0;
    let chars = text.chars().map(|it| if it.is_control() { ' ' } else { it });
    let kept = chars.take_while(|it| {
        bytes += it.len_utf8();
        bytes <= DETAIL_BYTES_MAX
    });
    Some(kept.collect::<String>().trim().to_owned()).filter(|text| !text.is_empty())
}

/// The headers of a copy: `id` for duplicates, the `facts` behind [`HEADER_PREFIX`] unless they are empty, and the original's.
pub(crate) fn headers(id: &str, facts: &[(&str, &[u8])], original: &[u8]) -> Vec<u8> {
    let mut block = b"NATS/1.0\r\n".to_vec();
    let mut add = |prefix: &str, name: &[u8], value: &[u8]| {
        [prefix.as_bytes(), name, b": ", value, b"\r\n"].iter().for_each(|part| block.extend_from_slice(part));
    };
    add("", b"Nats-Msg-Id", id.as_bytes());
    for (name, value) in facts.iter().filter(|(_, value)| !value.is_empty()) {
        add(HEADER_PREFIX, name.as_bytes(), value);
    }
    // Some clients read names without regard to case.
    let begins = |name: &[u8], prefix: &str| {
        name.get(..prefix.len()).is_some_and(|it| it.eq_ignore_ascii_case(prefix.as_bytes()))
    };
    for (name, value) in header_fields(original).filter(|(name, _)| !begins(name.trim_ascii(), HEADER_PREFIX)) {
        add(if begins(name.trim_ascii(), "Nats-") { INERT_PREFIX } else { "" }, name.trim_ascii(), value);
    }
    block.extend_from_slice(b"\r\n");
    block
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_original_can_neither_steer_the_target_nor_lie_about_itself() {
        let original =
            b"NATS/1.0\r\nNats-Rollup: all\r\nleat-dead-letter-Stream: X\r\nA: b\r\nLeat-Dead-Letter-Hops: 2\r\n\r\n";
        let said = detail(b"no\r\nNats-Rollup: all").unwrap();
        let copy = headers("7", &[("Subject", b"s"), ("Empty", b""), ("Detail", said.as_bytes())], original);
        let expected = "NATS/1.0\r\nNats-Msg-Id: 7\r\nLeat-Dead-Letter-Subject: s\r\n\
                        Leat-Dead-Letter-Detail: no  Nats-Rollup: all\r\nLeat-Original-Nats-Rollup: all\r\nA: b\r\n\r\n";
        assert_eq!(String::from_utf8_lossy(&copy), expected);
        assert_eq!((hops(original), original_subject(&copy)), (2, Some(&b"s"[..])));
        assert_eq!(detail("é".repeat(200).as_bytes()), Some("é".repeat(128)));
        assert_eq!(read_answer_subject(&answer_subject(5, 9)), Some((5, 9)));
    }
}
