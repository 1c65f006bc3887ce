//! Values by request, until their deadlines: for two things that come on different ways, in either order.

use std::collections::{BTreeMap, VecDeque};

use super::Fingerprint;
use crate::base::clock::Tick;

/// Beyond this, the oldest values expire early.
const BYTES_MAX: usize = 8 << 20;
const ENTRY_BYTES: usize = 128;

#[derive(Debug)]
pub(super) struct Expiring<T> {
    values: BTreeMap<(Fingerprint, u64), T>,
    /// Deadline, key and size of each, also if it has been taken.
    by_age: VecDeque<(Tick, (Fingerprint, u64), usize)>,
    count: u64,
    bytes: usize,
}

impl<T> Default for Expiring<T> {
    fn default() -> Self {
        Self { values: BTreeMap::new(), by_age: VecDeque::new(), count: 0, bytes: 0 }
    }
}

impl<T> Expiring<T> {
    pub(super) fn insert(&mut self, deadline: Tick, request: Fingerprint, bytes: usize, value: T) {
        self.count += 1;
        self.bytes += ENTRY_BYTES + bytes;
        self.by_age.push_back((deadline, (request, self.count), ENTRY_BYTES + bytes));
        self.values.insert((request, self.count), value);
    }

    pub(super) fn has(&self, request: Fingerprint) -> bool {
        self.values.range((request, 0)..=(request, u64::MAX)).next().is_some()
    }

    pub(super) fn take_latest(&mut self, request: Fingerprint) -> Option<T> {
        let key = *self.values.range((request, 0)..=(request, u64::MAX)).next_back()?.0;
        self.values.remove(&key)
    }

    /// Returns the next deadline.
    pub(super) fn expire(&mut self, now: Tick, mut expired: impl FnMut(T)) -> Option<Tick> {
        loop {
            let &(deadline, key, bytes) = self.by_age.front()?;
            if now < deadline && self.bytes <= BYTES_MAX && self.values.contains_key(&key) {
                return Some(deadline);
            }
            self.by_age.pop_front();
            self.bytes -= bytes;
            self.values.remove(&key).into_iter().for_each(&mut expired);
        }
    }
}
