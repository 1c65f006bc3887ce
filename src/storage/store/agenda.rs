//! What the parts of a store leave for its turn to do.

use super::streams::Streams;
use super::{Notice, Wake};
use crate::storage::log::Request;

/// Any part adds to it.
#[derive(Debug, Default)]
pub(super) struct Agenda {
    /// For the log's files, in order.
    pub(super) requests: Vec<Request>,
    pub(super) notices: Vec<Notice>,
    /// A read or a commit has completed: deferred look-ups and publishes can be retried.
    pub(super) has_found: bool,
    /// A transfer or a repair goes on in the next turn, and no read is under way that would bring one.
    pub(super) needs_turn: bool,
    /// There may be something to clean.
    pub(super) is_cleaner_awake: bool,
}

impl Agenda {
    pub(super) fn wake(&mut self, streams: &mut Streams, waiter: Wake) {
        match waiter {
            Wake::Stream(of) => streams.wake(of),
            Wake::Consumer(key) => streams.wake_consumer(key),
            Wake::Cleaner => self.is_cleaner_awake = true,
        }
    }
}
