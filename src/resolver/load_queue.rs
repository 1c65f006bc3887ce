//! Idle accounts that other servers need. Thousands in one access table would hold every core for a second, so they go in slices.

use std::collections::{HashSet, VecDeque};

/// Keys, each once, oldest first.
#[derive(Debug, Default)]
pub(super) struct LoadQueue {
    keys: VecDeque<String>,
    queued: HashSet<String>,
}

impl LoadQueue {
    pub(super) fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    pub(super) fn push(&mut self, key: String) {
        if self.queued.insert(key.clone()) {
            self.keys.push_back(key);
        }
    }

    /// Takes from both ends: a client may wait for the newest, behind all that a server finds in use after its start.
    pub(super) fn take(&mut self, count: usize) -> Vec<String> {
        let next = |turn| if turn % 2 == 0 { self.keys.pop_front() } else { self.keys.pop_back() };
        let taken = Vec::from_iter((0..count).map_while(next).inspect(|key| _ = self.queued.remove(key)));
        if self.is_empty() {
            *self = Self::default();
        }
        taken
    }
}
