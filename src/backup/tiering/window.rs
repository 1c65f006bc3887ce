//! How many large reads are under way: as many as the link to the archive carries in a moment.
//!
//! More would only share it, so that each takes longer, and so does the get of another tenant. Streams take turns.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::rc::{Rc, Weak};
use std::time::{Duration, Instant};

use tokio::sync::{Mutex, Semaphore, SemaphorePermit};

/// A read that takes longer narrows the window by one, and any other widens it.
const SLOW: Duration = Duration::from_secs(2);
const READS_MIN: usize = 2;
const READS_AT_FIRST: usize = 8;
const READS_MAX: usize = 256;

/// `K` names a stream.
pub(super) struct Window<K> {
    permits: Semaphore,
    size: Cell<usize>,
    /// Only the read that has the lock of its stream waits for a permit.
    turns: RefCell<HashMap<K, Weak<Mutex<()>>>>,
}

impl<K> Default for Window<K> {
    fn default() -> Self {
        Self { permits: Semaphore::new(READS_AT_FIRST), size: READS_AT_FIRST.into(), turns: RefCell::default() }
    }
}

impl<K: Eq + std::hash::Hash> Window<K> {
    /// Carries a read out when there is room.
    pub(super) async fn admit<T>(&self, stream: K, read: impl Future<Output = T>) -> T {
        let permit = self.enter(stream).await;
        let begun = Instant::now();
        let outcome = read.await;
        self.leave(permit, begun.elapsed());
        outcome
    }

    async fn enter(&self, stream: K) -> SemaphorePermit<'_> {
        let turn = self.turn_of(stream);
        let _first = turn.lock().await;
        self.permits.acquire().await.expect("it is never closed")
    }

    fn turn_of(&self, stream: K) -> Rc<Mutex<()>> {
        let mut turns = self.turns.borrow_mut();
        turns.retain(|_, turn| turn.strong_count() > 0);
        let turn = turns.get(&stream).and_then(Weak::upgrade).unwrap_or_default();
        turns.insert(stream, Rc::downgrade(&turn));
        turn
    }

    fn leave(&self, permit: SemaphorePermit<'_>, took: Duration) {
        let size = self.size.get();
        if took > SLOW && size > READS_MIN {
            permit.forget();
            self.size.set(size - 1);
        } else if took <= SLOW && size < READS_MAX && self.permits.available_permits() == 0 {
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

    fn fill(window: &Window<u8>) -> Vec<SemaphorePermit<'_>> {
        std::iter::from_fn(|| window.enter(0).now_or_never()).collect()
    }

    #[test]
    fn it_follows_the_time_that_reads_take() {
        let window = Window::default();
        fill(&window).into_iter().for_each(|permit| window.leave(permit, 2 * SLOW));
        assert_eq!(fill(&window).len(), READS_MIN);
        let mut under_way = fill(&window);
        for _ in 0..1000 {
            window.leave(under_way.remove(0), SLOW / 2);
            under_way.extend(fill(&window));
        }
        assert_eq!(under_way.len(), READS_MAX);
    }

    #[test]
    fn a_stream_waits_behind_one_read_of_another() {
        let window = Window::default();
        let mut under_way = fill(&window);
        let mut waiting = [0, 0, 0, 1].map(|stream| Box::pin(window.enter(stream)));
        assert!(waiting.iter_mut().all(|read| read.now_or_never().is_none()));
        under_way.truncate(READS_AT_FIRST - 2);
        let entered = waiting.map(|read| read.now_or_never());
        assert_eq!(entered.each_ref().map(Option::is_some), [true, false, false, true]);
    }
}
