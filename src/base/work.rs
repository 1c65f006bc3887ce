//! Counts the work of scans, and shares each turn's budget of it between accounts.
//!
//! The unit is one look at a subject or a stored message, 20 to 200 ns. Whatever looks at many [counts](count) them, and stops
//! after a [`STEP`]. Unlike a clock, the count is the same in each run, so the simulator can fail a turn that exceeds it.
//!
//! Requests and consumers each have a [`WorkQueue`] with half of a log's budget, so that neither starves the other. A shard has one
//! more for infos and lists, and a log a step for publishes and changes.

use std::cell::Cell;
use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound::{Excluded, Unbounded};

/// What one scan does without a break, and one account before the next is served.
pub(crate) const STEP: u64 = 4096;
/// What a queue spends in a turn on work that has just come, and on work that has waited. The last step may exceed either.
const DIRECT_MAX: u64 = STEP;
const QUEUED_MAX: u64 = STEP;
/// Work of this size takes no longer than a few publishes, which are not counted.
pub(crate) const TRIFLE: u64 = 64;
/// Taking up an item that has waited.
const ITEM: u64 = 16;
/// So many items of a lane advance side by side. Each holds a partial result.
const RUNNING_MAX: usize = 4;
/// What the simulator allows a turn of one log.
#[cfg(test)]
pub(crate) const TURN_MAX: u64 = 16 * STEP;

thread_local! {
    static DONE: Cell<u64> = const { Cell::new(0) };
}

#[inline]
pub(crate) fn count(looks: u64) {
    DONE.set(DONE.get() + looks);
}

/// Counts a look at a subject.
#[inline]
pub(crate) fn count_subject(subject: &[u8]) {
    count(1 + subject.len() as u64 / 64);
}

/// Counts work that cannot be divided, unless it is a [`TRIFLE`]. It uses up a step at most: nothing follows it in any case.
#[inline]
pub(crate) fn count_undivided(looks: usize) {
    if looks as u64 > TRIFLE {
        count(STEP.min(looks as u64));
    }
}

/// Measures the work of this thread from a moment on.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct WorkMeter(u64);

impl WorkMeter {
    #[inline]
    pub(crate) fn start() -> Self {
        Self(DONE.get())
    }

    #[inline]
    pub(crate) fn spent(self) -> u64 {
        DONE.get() - self.0
    }

    #[inline]
    pub(crate) fn is_step_done(self) -> bool {
        self.spent() >= STEP
    }
}

/// Work that waits for the budget of a later turn, in lanes that are served round robin.
#[derive(Debug)]
pub(crate) struct WorkQueue<K, T> {
    /// None is empty.
    lanes: BTreeMap<K, VecDeque<T>>,
    /// The lane that was served last, and whether that was in this turn.
    last: Option<(K, bool)>,
    queued: WorkMeter,
    direct: u64,
}

impl<K, T> Default for WorkQueue<K, T> {
    fn default() -> Self {
        Self { lanes: BTreeMap::new(), last: None, queued: WorkMeter::default(), direct: 0 }
    }
}

impl<K: Copy + Ord, T> WorkQueue<K, T> {
    pub(crate) fn is_empty(&self) -> bool {
        self.lanes.is_empty()
    }

    pub(crate) fn len_of(&self, lane: K) -> usize {
        self.lanes.get(&lane).map_or(0, VecDeque::len)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &T> {
        self.lanes.values().flatten()
    }

    /// The lane in which new work has to wait; `None` if it may be done at once, and [charged](WorkQueue::charge).
    #[inline]
    pub(crate) fn lane_to_wait_in(&self, lane: impl FnOnce() -> Option<K>) -> Option<K> {
        let is_spent = self.direct >= DIRECT_MAX;
        (is_spent || !self.is_empty()).then(lane)?.filter(|lane| is_spent || self.lanes.contains_key(lane))
    }

    #[inline]
    pub(crate) fn charge(&mut self, meter: WorkMeter) {
        self.direct += meter.spent();
    }

    pub(crate) fn push(&mut self, lane: K, item: T) {
        self.lanes.entry(lane).or_default().push_back(item);
    }

    /// Puts an item that has advanced by a step ahead of those that have not begun.
    pub(crate) fn resume(&mut self, lane: K, item: T) {
        let items = self.lanes.entry(lane).or_default();
        items.insert(items.len().min(RUNNING_MAX - 1), item);
    }

    /// Renews the budget. [`WorkQueue::pop`] follows.
    pub(crate) fn begin_turn(&mut self) {
        (self.direct, self.queued) = (0, WorkMeter::start());
        self.last = self.last.map(|(lane, _)| (lane, false));
    }

    /// The next item, while the budget lasts.
    pub(crate) fn pop(&mut self) -> Option<T> {
        let first = self.lanes.keys().next().filter(|_| self.queued.spent() < QUEUED_MAX)?;
        let lane = match self.last {
            Some((last, true)) if self.lanes.contains_key(&last) => last,
            Some((last, _)) => *self.lanes.range((Excluded(last), Unbounded)).next().map_or(first, |(next, _)| next),
            None => *first,
        };
        self.last = Some((lane, true));
        count(ITEM);
        let items = self.lanes.get_mut(&lane).expect("it was just found");
        let item = items.pop_front();
        if items.is_empty() {
            self.lanes.remove(&lane);
        }
        item
    }

    pub(crate) fn extract(&mut self, is_wanted: impl Fn(&T) -> bool) -> Vec<T> {
        let mut all = Vec::new();
        self.lanes.retain(|_, items| {
            let (wanted, kept) = std::mem::take(items).into_iter().partition(&is_wanted);
            *items = kept;
            all.extend(wanted);
            !items.is_empty()
        });
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lanes_get_equal_work_whatever_the_size_of_their_items() {
        let mut queue = WorkQueue::default();
        (0..3).for_each(|_| queue.push('a', ('a', STEP)));
        (0..6).for_each(|_| queue.push('b', ('b', STEP / 4)));
        assert_eq!(['a', 'c'].map(|lane| queue.lane_to_wait_in(|| Some(lane))), [Some('a'), None]);
        let turns = [(); 4].map(|()| {
            queue.begin_turn();
            String::from_iter(std::iter::from_fn(|| queue.pop()).inspect(|item| count(item.1)).map(|item| item.0))
        });
        assert_eq!(turns, ["a", "bbbb", "a", "bba"]);
    }
}
