//! How many large reads are under way: as many as the link to the archive carries in a moment.
//!
//! More would only share it, so that each takes longer, and so does the get of another tenant. Each stream may always have one, whatever
//! those of others do, and streams take turns at the rest.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::sync::{Mutex, OwnedSemaphorePermit, Semaphore, SemaphorePermit};

/// A read whose bytes take longer narrows the window by one, and any other widens it. The time before its first byte is no sign of a
/// full link.
const SLOW: Duration = Duration::from_secs(2);
const READS_MIN: usize = 1;
const READS_AT_FIRST: usize = 8;
const READS_MAX: usize = 256;

/// `K` names a stream.
pub(super) struct Window<K> {
    permits: Semaphore,
    size: Cell<usize>,
    lanes: RefCell<HashMap<K, Weak<Lane>>>,
}

/// That of a stream with reads.
struct Lane {
    own: Arc<Semaphore>,
    /// Only the read that has this waits for a permit.
    turn: Mutex<()>,
}

/// Lets one read be under way.
pub(super) struct Ticket<'a> {
    _lane: Arc<Lane>,
    /// The permit of the stream, or else one of the window.
    _own: Option<OwnedSemaphorePermit>,
    shared: Option<SemaphorePermit<'a>>,
}

impl<K> Default for Window<K> {
    fn default() -> Self {
        Self { permits: Semaphore::new(READS_AT_FIRST), size: READS_AT_FIRST.into(), lanes: RefCell::default() }
    }
}

impl<K: Eq + std::hash::Hash> Window<K> {
    pub(super) async fn enter(&self, stream: K) -> Ticket<'_> {
        let lane = self.lane_of(stream);
        let _turn = lane.turn.lock().await;
        let (own, shared) = tokio::select! {
            biased;
            own = lane.own.clone().acquire_owned() => (own.ok(), None),
            shared = self.permits.acquire() => (None, shared.ok()),
        };
        Ticket { _lane: lane.clone(), _own: own, shared }
    }

    fn lane_of(&self, stream: K) -> Arc<Lane> {
        let mut lanes = self.lanes.borrow_mut();
        lanes.retain(|_, lane| lane.strong_count() > 0);
        let new = || Arc::new(Lane { own: Arc::new(Semaphore::new(1)), turn: Mutex::new(()) });
        let lane = lanes.get(&stream).and_then(Weak::upgrade).unwrap_or_else(new);
        lanes.insert(stream, Arc::downgrade(&lane));
        lane
    }

    /// For a read that has succeeded, with the time from its first byte to its last.
    pub(super) fn leave(&self, ticket: Ticket<'_>, transfer: Duration) {
        let (Some(permit), size) = (ticket.shared, self.size.get()) else { return };
        if transfer > SLOW && size > READS_MIN {
            permit.forget();
            self.size.set(size - 1);
        } else if transfer <= SLOW && size < READS_MAX && self.permits.available_permits() == 0 {
            // One that is not full says nothing about the link.
            self.permits.add_permits(1);
            self.size.set(size + 1);
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    fn fill(window: &Window<u8>, stream: u8) -> Vec<Ticket<'_>> {
        std::iter::from_fn(|| window.enter(stream).now_or_never()).collect()
    }

    #[test]
    fn it_follows_the_time_that_transfers_take() {
        let window = Window::default();
        fill(&window, 0).into_iter().for_each(|ticket| window.leave(ticket, 2 * SLOW));
        let mut under_way = fill(&window, 0);
        assert_eq!(under_way.len(), 1 + READS_MIN);
        for _ in 0..1000 {
            window.leave(under_way.remove(0), SLOW / 2);
            under_way.extend(fill(&window, 0));
        }
        assert_eq!(under_way.len(), 1 + READS_MAX);
    }

    #[test]
    fn a_stream_has_one_read_at_once_and_the_next_behind_one_of_another() {
        let window = Window::default();
        let (mut under_way, of_other) = (fill(&window, 0), fill(&window, 1));
        assert_eq!(of_other.len(), 1);
        let mut waiting = [0, 0, 0, 1].map(|stream| Box::pin(window.enter(stream)));
        assert!(waiting.iter_mut().all(|read| read.now_or_never().is_none()));
        under_way.truncate(under_way.len() - 2);
        let entered = waiting.map(|read| read.now_or_never());
        assert_eq!(entered.each_ref().map(Option::is_some), [true, false, false, true]);
    }
}
