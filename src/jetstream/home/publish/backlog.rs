//! Publishes behind one that cannot be decided yet: they wait too, so that their order holds.

use std::collections::VecDeque;

use super::WaitingPublish;

/// Publishes that may wait on a stream, and their bytes.
const WAITING_MAX: usize = 100_000;
const WAITING_BYTES_MAX: usize = 128 << 20;

/// The publishes that wait on one stream, oldest first.
#[derive(Debug, Default)]
pub(in crate::jetstream::home) struct Backlog {
    waiting: VecDeque<WaitingPublish>,
    bytes: usize,
}

impl Backlog {
    #[inline]
    pub(in crate::jetstream::home) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    pub(in crate::jetstream::home) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Whether its publishers are suspended. What they have on its way by then still finds room.
    pub(in crate::jetstream::home) fn is_long(&self) -> bool {
        self.waiting.len() > WAITING_MAX / 16 || self.bytes > WAITING_BYTES_MAX / 16
    }

    /// Adds a publish. Returns whether there was room for it.
    pub(super) fn push(&mut self, publish: WaitingPublish) -> bool {
        let has_room = self.waiting.len() < WAITING_MAX && self.bytes + publish.bytes() <= WAITING_BYTES_MAX;
        if has_room {
            self.bytes += publish.bytes();
            self.waiting.push_back(publish);
        }
        has_room
    }

    pub(super) fn pop(&mut self) -> Option<WaitingPublish> {
        self.waiting.pop_front().inspect(|publish| self.bytes -= publish.bytes())
    }

    pub(super) fn first(&self) -> Option<&WaitingPublish> {
        self.waiting.front()
    }

    /// Without the copies of other streams, which are asked for again.
    pub(in crate::jetstream::home) fn into_publishes(self) -> impl DoubleEndedIterator<Item = WaitingPublish> {
        self.waiting.into_iter().filter(|publish| !publish.is_copy)
    }

    /// Undoes [`Backlog::pop`].
    pub(super) fn put_back(&mut self, publish: WaitingPublish) {
        self.bytes += publish.bytes();
        self.waiting.push_front(publish);
    }
}
