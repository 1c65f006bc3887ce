//! Subjects: their grammar, the matching rules, and the subscription [`Index`].
//!
//! A subject is a list of tokens separated by `.`. In a *pattern* (the subject of a subscription, a permission, a
//! stream) the token `*` stands for exactly one token and a last token `>` for one or more; inside longer tokens both
//! are ordinary bytes, so `foo*` and `foo.**` are literals. In a *published* subject nothing is special: `foo.*` is
//! delivered as the two tokens `foo` and `*`, and reaches `foo.*`, `foo.>` and `>`, but never `foo.bar`.
//!
//! Publishes are not validated on the wire. A published subject with an empty token (`foo..bar`, `.foo`, `foo.`)
//! matches nothing at all, not even `>`.
//!
//! The functions of this file are the definition: each is a short loop over tokens, cost linear in the subjects'
//! length, no allocation. [`Index`] gives the same answers for many patterns at once and is tested against them.

pub(crate) mod arena;
pub(crate) mod channel;
mod index;
mod matched;
mod overlap_set;
mod pattern_map;
mod signature;
pub(crate) mod table;
mod targets;
mod trie;

/// Whether two short byte strings, such as subjects and sids, are the same. For up to 32 bytes a few instructions,
/// where a call of `memcmp` with a length that is not known beforehand costs several times as much.
#[inline(always)]
pub(crate) fn is_same(a: &[u8], b: &[u8]) -> bool {
    if a.len() != b.len() {
        return false;
    }
    match a.len() {
        8..=16 => a.first_chunk::<8>() == b.first_chunk() && a.last_chunk::<8>() == b.last_chunk(),
        4..8 => a.first_chunk::<4>() == b.first_chunk() && a.last_chunk::<4>() == b.last_chunk(),
        1 => a[0] == b[0],
        17..=32 => a.last_chunk::<16>() == b.last_chunk() && a.first_chunk::<16>() == b.first_chunk(),
        // Inboxes differ at their ends.
        _ => a.last_chunk::<8>() == b.last_chunk() && a == b,
    }
}

#[cfg(test)]
mod tests;

use super::scan::find_byte;

pub use index::Index;
pub use matched::{Matches, QueueMatch};
pub(crate) use overlap_set::OverlapSet;
pub(crate) use pattern_map::PatternMap;
pub(crate) use signature::{Signature, SubjectList};

/// The byte between two tokens.
pub(crate) const SEPARATOR: u8 = b'.';
/// The token that stands for exactly one token of a published subject.
pub(crate) const ONE: &[u8] = b"*";
/// The last token that stands for one or more tokens of a published subject.
pub(crate) const REST: &[u8] = b">";

/// Whether `subject` may be subscribed to: no empty token, no blank or line break, and `>` as a whole token only at
/// the end.
///
/// All other bytes are allowed, as in the reference server: form feed, NUL and bytes that are not UTF-8 included.
pub(crate) fn is_valid_subscription(subject: &[u8]) -> bool {
    let mut rest_seen = false;
    for token in tokens(subject) {
        if token.is_empty() || rest_seen || token.iter().any(|byte| is_blank(*byte)) {
            return false;
        }
        rest_seen = token == REST;
    }
    true
}

/// Whether `subject` is valid and means only itself: what a pedantic client may publish to.
pub(crate) fn is_valid_literal(subject: &[u8]) -> bool {
    tokens(subject).all(|token| !token.is_empty() && !is_wildcard(token) && !token.iter().any(|byte| is_blank(*byte)))
}

/// Whether any token of the pattern `subject` is `*` or `>`.
pub(crate) fn has_wildcard(subject: &[u8]) -> bool {
    // The bytes are rare in subjects, so most calls end with this scan.
    memchr::memchr2(b'*', b'>', subject).is_some() && tokens(subject).any(is_wildcard)
}

/// The tokens of `subject`, empty ones included: the empty subject has one empty token.
pub(crate) fn tokens(subject: &[u8]) -> Tokens<'_> {
    Tokens { rest: Some(subject) }
}

/// Whether a message published to `literal` reaches a subscription to `pattern`.
///
/// Filters of requests come here unchecked: a `>` that is not their last token is only a name.
pub(crate) fn matches(mut pattern: &[u8], mut literal: &[u8]) -> bool {
    // Byte by byte, as most tokens end before a search for their end would have begun.
    loop {
        let (wanted, given) = match (pattern, literal) {
            (_, [] | [SEPARATOR, ..]) | (REST, [.., SEPARATOR]) => return false,
            (REST, _) => return !literal.windows(2).any(|pair| pair == [SEPARATOR; 2]),
            (ONE | [b'*', SEPARATOR, ..], _) => (1, literal.iter().take_while(|byte| **byte != SEPARATOR).count()),
            // A published `*` or `>` is only a name.
            _ => {
                let same = pattern.iter().zip(literal).take_while(|(a, b)| a == b && **a != SEPARATOR).count();
                (same, same)
            }
        };
        (pattern, literal) = match (&pattern[wanted..], &literal[given..]) {
            ([SEPARATOR, pattern @ ..], [SEPARATOR, literal @ ..]) => (pattern, literal),
            (pattern, literal) => return pattern.is_empty() && literal.is_empty(),
        };
    }
}

/// Whether a filter selects a stored subject. Unlike [`matches()`] it only compares bytes if the filter has no wildcard.
pub(crate) fn selects(filter: &[u8], subject: &[u8]) -> bool {
    filter == subject || has_wildcard(filter) && matches(filter, subject)
}

/// The part of a pattern before its first wildcard token.
pub(crate) fn literal_prefix(filter: &[u8]) -> &[u8] {
    let length: usize = tokens(filter).take_while(|token| !is_wildcard(token)).map(|token| token.len() + 1).sum();
    &filter[..length.min(filter.len())]
}

/// Whether every subject that `pattern` matches is also matched by `of_pattern`. Both are expected to be valid.
pub(crate) fn is_subset(pattern: &[u8], of_pattern: &[u8]) -> bool {
    let shared = shared_tokens_len(pattern, of_pattern);
    let mut narrow = tokens(&pattern[shared..]);
    let mut wide = tokens(&of_pattern[shared..]);
    loop {
        match (narrow.next(), wide.next()) {
            (None, None) => return true,
            (Some(_), Some(REST)) => return true,
            (Some(REST), _) => return false,
            (Some(_), Some(ONE)) => {}
            (Some(name), Some(token)) if name == token => {}
            _ => return false,
        }
    }
}

/// Bytes of the tokens with which both begin, dots included, up to a `>`. Filters in a list mostly begin alike, and
/// bytes compare much faster than tokens.
fn shared_tokens_len(a: &[u8], b: &[u8]) -> usize {
    let same = a.iter().zip(b).take_while(|(a, b)| a == b && **a != b'>').count();
    memchr::memrchr(b'.', &a[..same]).map_or(0, |dot| dot + 1)
}

/// Whether some subject is matched by both patterns. Both are expected to be valid.
pub(crate) fn overlaps(a: &[u8], b: &[u8]) -> bool {
    let mut left = tokens(a);
    let mut right = tokens(b);
    loop {
        match (left.next(), right.next()) {
            (None, None) => return true,
            (Some(REST), Some(_)) | (Some(_), Some(REST)) => return true,
            (Some(ONE), Some(_)) | (Some(_), Some(ONE)) => {}
            (Some(name), Some(token)) if name == token => {}
            _ => return false,
        }
    }
}

/// The pattern of what both patterns match, if there is anything.
#[must_use]
pub(crate) fn intersection(a: &[u8], b: &[u8]) -> Option<Vec<u8>> {
    let mut left = tokens(a);
    let mut right = tokens(b);
    let mut both: Vec<&[u8]> = Vec::new();
    loop {
        match (left.next(), right.next()) {
            (None, None) => break,
            (Some(REST), Some(token)) => break both.extend([token].into_iter().chain(right)),
            (Some(token), Some(REST)) => break both.extend([token].into_iter().chain(left)),
            (Some(ONE), Some(token)) | (Some(token), Some(ONE)) => both.push(token),
            (Some(name), Some(token)) if name == token => both.push(name),
            _ => return None,
        }
    }
    Some(both.join(&SEPARATOR))
}

/// See [`tokens`].
#[derive(Clone, Debug)]
pub(crate) struct Tokens<'a> {
    /// What follows the last separator; `None` after the last token.
    rest: Option<&'a [u8]>,
}

impl<'a> Iterator for Tokens<'a> {
    type Item = &'a [u8];

    fn next(&mut self) -> Option<&'a [u8]> {
        let rest = self.rest?;
        let (token, after) = rest.split_at(find_byte(rest, 0, SEPARATOR));
        self.rest = after.get(1..);
        Some(token)
    }
}

impl std::iter::FusedIterator for Tokens<'_> {}

fn is_wildcard(token: &[u8]) -> bool {
    token == ONE || token == REST
}

/// Whether a byte would end a subject in a protocol line.
pub(crate) fn is_blank(byte: u8) -> bool {
    matches!(byte, b' ' | b'\t' | b'\r' | b'\n')
}
