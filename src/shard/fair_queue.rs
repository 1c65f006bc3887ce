//! A queue that accounts share fairly, in time and in memory.
//!
//! Accounts are served round robin. One account may queue only as many bytes as remain free, so it gets at most half of
//! the capacity, and several that flood still leave room for another.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound::{Excluded, Unbounded};
use std::sync::{Mutex, MutexGuard, PoisonError};

use crossbeam_channel::{Receiver, Sender, bounded};

/// Nobody waits for room: what does not fit is dropped and counted.
#[derive(Debug)]
pub(crate) struct FairQueue<T> {
    state: Mutex<State<T>>,
    /// Holds one signal exactly while there are items.
    ready: (Sender<()>, Receiver<()>),
}

#[derive(Debug)]
struct State<T> {
    /// By account; none is empty.
    lanes: BTreeMap<String, Lane<T>>,
    served_last: String,
    free_bytes: usize,
    dropped: u64,
}

#[derive(Debug)]
struct Lane<T> {
    items: VecDeque<(T, usize)>,
    bytes: usize,
}

impl<T> FairQueue<T> {
    pub(crate) fn new(bytes_max: usize) -> Self {
        let state = State { lanes: BTreeMap::new(), served_last: String::new(), free_bytes: bytes_max, dropped: 0 };
        Self { state: Mutex::new(state), ready: bounded(1) }
    }

    /// Adds an item that owns so many bytes, if the account has room.
    pub(crate) fn push(&self, account: String, owned_bytes: usize, item: impl FnOnce() -> T) -> bool {
        let (mut state, bytes) = (self.lock(), size_of::<T>() + owned_bytes);
        if state.lanes.get(&account).map_or(0, |lane| lane.bytes) + 2 * bytes > state.free_bytes {
            state.dropped += 1;
            return false;
        }
        state.free_bytes -= bytes;
        let lane = state.lanes.entry(account).or_insert_with(|| Lane { items: VecDeque::new(), bytes: 0 });
        lane.items.push_back((item(), bytes));
        lane.bytes += bytes;
        // Full if there were items before.
        let _ = self.ready.0.try_send(());
        true
    }

    /// The oldest item of the next account.
    pub(crate) fn pop(&self) -> Option<T> {
        let State { lanes, served_last, free_bytes, .. } = &mut *self.lock();
        let later = lanes.range::<String, _>((Excluded(&*served_last), Unbounded)).next();
        served_last.clone_from(later.or(lanes.first_key_value())?.0);
        let lane = lanes.get_mut(served_last).expect("the key was just found");
        let (item, bytes) = lane.items.pop_front().expect("no lane is empty");
        lane.bytes -= bytes;
        *free_bytes += bytes;
        if lane.items.is_empty() {
            lanes.remove(served_last);
        }
        if lanes.is_empty() {
            self.ready.1.try_recv().expect("there was an item");
        }
        Some(item)
    }

    /// Ready while there are items. Only to wait for, not to receive from.
    pub(crate) fn ready(&self) -> &Receiver<()> {
        &self.ready.1
    }

    pub(crate) fn count(&self) -> usize {
        self.lock().lanes.values().map(|lane| lane.items.len()).sum()
    }

    /// Items that found no room since the last call.
    pub(crate) fn take_dropped(&self) -> u64 {
        std::mem::take(&mut self.lock().dropped)
    }

    fn lock(&self) -> MutexGuard<'_, State<T>> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accounts_share_room_and_take_turns() {
        let queue = FairQueue::new(800);
        for _ in 0..2 {
            for account in b"aaaaaabbbbc" {
                queue.push(account.to_string(), 99, || *account);
            }
            assert_eq!((queue.count(), queue.take_dropped(), queue.ready().len()), (7, 4, 1));
            queue.lock().served_last.clear();
            assert_eq!(Vec::from_iter(std::iter::from_fn(|| queue.pop())), b"abcabaa");
            assert!(queue.ready().is_empty());
        }
    }
}
