//! The way to a later [format](crate::storage::log::Format), which a store gets just before it is first needed.

use crate::base::clock::Tick;
use crate::storage::log::{Outcome, RequestId};

/// How far the store is with raising its format to one that allows something new.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum FormatState {
    /// Nothing has needed it since the store was opened.
    #[default]
    Unneeded,
    /// It is not to be asked for before then.
    Due(Tick),
    Raising(RequestId),
    Raised,
}

impl FormatState {
    /// Takes the outcome of a request. Returns whether that was the one to raise the format, which is due again at
    /// `retry_at` if it has failed.
    pub(super) fn completed(&mut self, id: RequestId, outcome: &Outcome, retry_at: Tick) -> bool {
        let is_own = *self == Self::Raising(id);
        if is_own {
            *self = if matches!(outcome, Outcome::Done) { Self::Raised } else { Self::Due(retry_at) };
        }
        is_own
    }
}
