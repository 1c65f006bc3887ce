//! Subjects that differ only where no subscription looks.
//!
//! Each request has a new inbox, and a stream may have millions of subjects, but one wildcard takes them all. Their *stem* is
//! the tokens that have decided a match: `_INBOX.abc.` under `_INBOX.abc.*`. The destinations of one stand for those of all.

use crate::base::scan::find_byte;
use crate::base::subject::{SEPARATOR, is_same, tokens};

/// How a subject divides into its stem and the rest.
#[derive(Clone, Copy, Debug)]
pub(super) struct Stem {
    /// With the last separator.
    bytes: u16,
    /// Tokens behind it, at least one.
    free_tokens: u16,
}

impl Stem {
    /// The first token always belongs to it, since reserved subjects are known by that. `None` if no token is left.
    pub(super) fn of(subject: &[u8], deciding_tokens: usize) -> Option<Self> {
        if deciding_tokens >= subject.len() {
            return None;
        }
        let mut tokens = tokens(subject);
        let bytes: usize = tokens.by_ref().take(deciding_tokens.max(1)).map(|token| token.len() + 1).sum();
        let free_tokens = tokens.count().try_into().ok().filter(|count| *count > 0)?;
        Some(Self { bytes: bytes.try_into().ok()?, free_tokens })
    }

    /// `subject` is the one that it is of.
    #[inline(always)]
    pub(super) fn text(self, subject: &[u8]) -> &[u8] {
        &subject[..self.bytes.into()]
    }

    /// Whether `other` has the stem of `subject` and equally many tokens, none of them empty.
    #[inline(always)]
    pub(super) fn is_shared(self, subject: &[u8], other: &[u8]) -> bool {
        let mut at = usize::from(self.bytes);
        if other.len() < at || !is_same(&other[..at], self.text(subject)) {
            return false;
        }
        for _ in 0..self.free_tokens {
            if other.get(at).is_none_or(|first| *first == SEPARATOR) {
                return false;
            }
            at = find_byte(other, at, SEPARATOR) + 1;
        }
        at > other.len()
    }
}
