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
    /// When it is asked for again, if the last request has just failed.
    pub(super) fn retry_at(self, now: Tick) -> Option<Tick> {
        if let Self::Due(retry_at) = self { Some(retry_at).filter(|at| now < *at) } else { None }
    }

    /// Returns whether it is raised. If not, makes the `request` unless one is under way or has just failed.
    pub(super) fn require(&mut self, now: Tick, request: impl FnOnce() -> RequestId) -> bool {
        if matches!(self, Self::Unneeded | Self::Due(_)) && self.retry_at(now).is_none() {
            *self = Self::Raising(request());
        }
        *self == Self::Raised
    }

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
