//! Topics as subjects.
//!
//! A level is a token. An empty level is `/`, and a dot is `//`. No topic contains `#`, so that and two hex digits stand for a byte
//! that a subject cannot have: white space, and a level that is just `*` or `>`. Each topic has one subject; other subjects have none.

use smallvec::SmallVec;

use super::{Reason, is_text};

const SHARED: &str = "$share/";

/// Bytes that are the same in a topic and in a token.
#[inline]
fn is_plain(byte: u8) -> bool {
    const PLAIN: [bool; 256] = {
        let (mut plain, mut byte) = ([false; 256], b'!');
        while byte <= b'~' {
            plain[byte as usize] = !matches!(byte, b'#' | b'+' | b'.' | b'/' | b'*' | b'>');
            byte += 1;
        }
        plain
    };
    PLAIN[usize::from(byte)]
}

/// Appends `text` with one separator for the other, if nothing else has to change.
#[inline]
fn put_plainly(out: &mut Vec<u8>, text: &[u8], (from, to): (u8, u8)) -> bool {
    let (start, mut before) = (out.len(), from);
    out.extend_from_slice(text);
    for byte in &mut out[start..] {
        let is_separator = *byte == from && before != from;
        before = *byte;
        if is_separator {
            *byte = to;
        } else if !is_plain(*byte) {
            before = from;
            break;
        }
    }
    if before == from {
        out.truncate(start);
    }
    before != from
}

fn put_level(out: &mut Vec<u8>, level: &[u8]) {
    if level.is_empty() {
        out.push(b'/');
    }
    for &byte in level {
        if byte == b'.' {
            out.extend_from_slice(b"//");
        } else if byte <= b' ' || byte == 0x7F || matches!(level, b"*" | b">") {
            out.extend_from_slice(format!("#{byte:02X}").as_bytes());
        } else {
            out.push(byte);
        }
    }
}

/// Appends the subject of a topic.
#[inline]
pub(crate) fn put_subject(out: &mut Vec<u8>, topic: &[u8]) -> Result<(), Reason> {
    if put_plainly(out, topic, (b'/', b'.')) {
        return Ok(());
    }
    if !is_text(topic) {
        return Err(Reason::MalformedPacket);
    }
    if topic.is_empty() || topic.iter().any(|byte| matches!(byte, b'+' | b'#')) {
        return Err(Reason::TopicNameInvalid);
    }
    for level in topic.split(|byte| *byte == b'/') {
        put_level(out, level);
        out.push(b'.');
    }
    out.pop();
    Ok(())
}

/// Appends the topic of a subject. Returns `false` if it has none.
#[inline]
pub(crate) fn put_topic(out: &mut Vec<u8>, subject: &[u8]) -> bool {
    if subject.len() <= u16::MAX.into() && put_plainly(out, subject, (b'.', b'/')) {
        return true;
    }
    let (start, mut rest) = (out.len(), subject);
    while let Some((&first, behind)) = rest.split_first() {
        let hex = |digits| u8::from_str_radix(str::from_utf8(digits).ok()?, 16).ok();
        let (byte, after) = match (first, behind) {
            (b'.', _) => (Some(b'/'), behind),
            (b'/', [b'/', after @ ..]) => (Some(b'.'), after),
            (b'/', _) => (None, behind),
            (b'#', [_, _, after @ ..]) => (hex(&behind[..2]), after),
            _ => (Some(first), behind),
        };
        out.extend(byte);
        rest = after;
    }
    // Whatever was wrong with the subject, the way back does not lead to it.
    let mut again = Vec::with_capacity(subject.len());
    let has_topic = put_subject(&mut again, &out[start..]).is_ok() && again == subject;
    if !has_topic {
        out.truncate(start);
    }
    has_topic
}

/// A topic filter as subscriptions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Patterns {
    pattern: Vec<u8>,
    /// Of a shared subscription. It names the filter too, since MQTT does not merge groups across filters.
    pub(crate) queue: Option<Vec<u8>>,
}

impl Patterns {
    /// `None` for an invalid filter.
    pub(crate) fn of(filter: &str) -> Option<Self> {
        let (group, filter) = match filter.strip_prefix(SHARED) {
            Some(shared) => shared.split_once('/').map(|(group, filter)| (Some(group), filter))?,
            None => (None, filter),
        };
        let has_wildcard = |text: &str| text.contains(['+', '#']);
        if filter.is_empty() || group.is_some_and(|group| group.is_empty() || has_wildcard(group)) {
            return None;
        }
        let (mut pattern, mut levels) = (Vec::with_capacity(filter.len()), filter.split('/').peekable());
        while let Some(level) = levels.next() {
            match level {
                "+" => pattern.push(b'*'),
                "#" if levels.peek().is_none() => pattern.push(b'>'),
                _ if has_wildcard(level) => return None,
                _ => put_level(&mut pattern, level.as_bytes()),
            }
            pattern.extend(levels.peek().map(|_| b'.'));
        }
        let queue = group.map(|group| {
            let mut queue = b"$share.".to_vec();
            put_level(&mut queue, group.as_bytes());
            queue.push(b'.');
            // Permissions would take wildcards in the name of a queue group for their own.
            for token in pattern.split(|byte| *byte == b'.') {
                queue.extend_from_slice(match token {
                    b"*" => b"+",
                    b">" => b"#",
                    token => token,
                });
                queue.push(b'.');
            }
            queue.pop();
            queue
        });
        Some(Self { pattern, queue })
    }

    /// `a/#` also matches `a`, and so is two.
    pub(crate) fn each(&self) -> SmallVec<[&[u8]; 2]> {
        std::iter::once(&self.pattern[..]).chain(self.pattern.strip_suffix(b".>")).collect()
    }
}

/// Whether a pattern passes over subjects that begin with `$`, as MQTT demands of a leading wildcard.
#[inline]
pub(crate) fn hides_dollar(pattern: &[u8]) -> bool {
    matches!(pattern, [b'>'] | [b'*'] | [b'*', b'.', ..])
}
