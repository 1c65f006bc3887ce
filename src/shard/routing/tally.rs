//! Counts of subscriptions, and how they differ from what somebody else has been told.

use foldhash::fast::RandomState;
use hashbrown::HashMap;
use smallvec::SmallVec;

/// A pattern, and behind a blank the queue group if there is one.
pub(crate) type Key = SmallVec<[u8; 128]>;

pub(crate) fn join_key(pattern: &[u8], queue: Option<&[u8]>) -> Key {
    let mut key = Key::from_slice(pattern);
    if let Some(queue) = queue {
        key.push(b' ');
        key.extend_from_slice(queue);
    }
    key
}

pub(crate) fn split_key(key: &[u8]) -> (&[u8], Option<&[u8]>) {
    match memchr::memchr(b' ', key) {
        Some(at) => (&key[..at], Some(&key[at + 1..])),
        None => (key, None),
    }
}

/// Change of the weight of one key since it was last told.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct InterestChange {
    pub(crate) key: Box<[u8]>,
    /// Weight that the others know.
    pub(crate) old: u32,
    /// Weight now.
    pub(crate) new: u32,
}

/// Weights by key. What comes and goes between two tellings is not told.
#[derive(Debug, Default)]
pub(crate) struct Tally {
    counts: HashMap<Box<[u8]>, Count, RandomState>,
    changed: Vec<Box<[u8]>>,
    /// While this is so, what is added counts as told.
    pub(crate) is_being_filled: bool,
}

#[derive(Debug, Default)]
struct Count {
    now: u64,
    told: u32,
    /// The number matters, not only whether there are any.
    is_weighed: bool,
    is_listed: bool,
}

impl Count {
    fn weight(&self) -> u32 {
        self.now.min(if self.is_weighed { i32::MAX as u64 } else { 1 }) as u32
    }

    /// Whether it has to be put on the list of changes now.
    fn enlist(&mut self) -> bool {
        self.weight() != self.told && !std::mem::replace(&mut self.is_listed, true)
    }
}

impl Tally {
    /// The weight of `key` is its count if it `is_weighed`, else 1 for any count.
    pub(crate) fn add(&mut self, key: &[u8], is_weighed: bool, by: i64) {
        let count = match self.counts.get_mut(key) {
            Some(count) => count,
            None => self.counts.entry(key.into()).or_insert(Count { is_weighed, ..Count::default() }),
        };
        count.now = count.now.checked_add_signed(by).expect("each removal follows its addition");
        if self.is_being_filled {
            count.told = count.weight();
        } else if count.enlist() {
            self.changed.push(key.into());
        }
    }

    /// Sets all counts to 0, so that they can be counted anew.
    pub(crate) fn reset(&mut self) {
        for (key, count) in &mut self.counts {
            count.now = 0;
            if count.enlist() {
                self.changed.push(key.clone());
            }
        }
    }

    #[inline]
    pub(crate) fn has_changes(&self) -> bool {
        !self.changed.is_empty()
    }

    /// Gives out what has to be told since the last call.
    pub(crate) fn take_changes(&mut self, mut tell: impl FnMut(InterestChange)) {
        for key in std::mem::take(&mut self.changed) {
            let Some(count) = self.counts.get_mut(&key) else { continue };
            let (old, new) = (count.told, count.weight());
            (count.told, count.is_listed) = (new, false);
            if new == 0 {
                self.counts.remove(&key);
            }
            if old != new {
                tell(InterestChange { key, old, new });
            }
        }
    }

    /// All that has been told, in no order.
    pub(crate) fn told(&self) -> impl Iterator<Item = (&[u8], u32)> {
        self.counts.iter().filter(|(_, count)| count.told > 0).map(|(key, count)| (&**key, count.told))
    }

    #[cfg(test)]
    pub(crate) fn is_empty(&self) -> bool {
        self.counts.is_empty()
    }
}
