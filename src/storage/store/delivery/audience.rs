//! Who wants which messages of a stream: what is stored or removed is told to those alone, however many others there
//! are.

use std::collections::BTreeSet;

use indexmap::IndexMap;
use smallvec::SmallVec;

use crate::base::subject::Index;

/// Numbers of consumers.
pub(in crate::storage::store) type Numbers = SmallVec<[u32; 8]>;

/// The consumers of a stream, by what they want.
#[derive(Debug, Default)]
pub(in crate::storage::store) struct Audience {
    /// How many want everything.
    unfiltered: u32,
    /// Those that want some subjects only.
    by_filter: Option<Box<Index<u32>>>,
    /// Who has not done with messages that `by_filter` does not lead from, by the lowest of them: consumers that want
    /// everything, and those that hold messages of earlier filters.
    holding: BTreeSet<(u64, u32)>,
    /// Of those that want everything, who waits for the next message.
    waiting: Vec<u32>,
    /// Those that copy the stream.
    pub(in crate::storage::store) copiers: Vec<u32>,
}

impl Audience {
    pub(in crate::storage::store) fn join(&mut self, number: u32, filters: &[String], copies: bool) {
        self.copiers.extend(copies.then_some(number));
        self.unfiltered += u32::from(filters.is_empty());
        for filter in filters {
            self.by_filter.get_or_insert_with(|| Box::new(Index::new())).insert(filter.as_bytes(), None, number);
        }
    }

    /// `holds` is what [`Audience::holds`] was told last.
    pub(in crate::storage::store) fn leave(&mut self, number: u32, filters: &[String], holds: Option<u64>) {
        self.unfiltered -= u32::from(filters.is_empty());
        if let Some(index) = &mut self.by_filter {
            for filter in filters {
                index.remove(filter.as_bytes(), None, number);
            }
            if index.is_empty() {
                self.by_filter = None;
            }
        }
        self.holds(number, holds, None);
        self.waiting.retain(|waiting| *waiting != number);
        self.copiers.retain(|copier| *copier != number);
    }

    /// Whether any consumer wants some subjects only.
    pub(in crate::storage::store) fn is_selective(&self) -> bool {
        self.by_filter.is_some()
    }

    /// Whether any consumer wants messages of a subject.
    pub(in crate::storage::store) fn is_interested(&self, subject: &[u8]) -> bool {
        self.unfiltered > 0 || !self.selecting(subject).is_empty()
    }

    /// Consumers with filters, one of which matches.
    pub(in crate::storage::store) fn selecting(&self, subject: &[u8]) -> Numbers {
        let mut numbers = Numbers::new();
        if let Some(index) = &self.by_filter {
            index.visit(subject, |number| numbers.push(number));
        }
        if numbers.len() > 1 {
            numbers.sort_unstable();
            numbers.dedup();
        }
        numbers
    }

    /// The lowest message that a consumer has not done with, and that no filter of it may match, has changed.
    pub(in crate::storage::store) fn holds(&mut self, number: u32, before: Option<u64>, now: Option<u64>) {
        if before == now {
            return;
        }
        if let Some(lowest) = before {
            self.holding.remove(&(lowest, number));
        }
        if let Some(lowest) = now {
            self.holding.insert((lowest, number));
        }
    }

    /// Consumers that may not have done with a message, beside those [selecting](Audience::selecting) it.
    pub(in crate::storage::store) fn holders(&self, seq: u64) -> Numbers {
        self.holding.range(..=(seq, u32::MAX)).map(|(_, number)| *number).collect()
    }

    /// A consumer without filters waits for the next message. It is told once.
    pub(in crate::storage::store) fn wait(&mut self, number: u32) {
        self.waiting.push(number);
    }

    /// Those that wait for the next message.
    pub(in crate::storage::store) fn waiting(&self) -> &[u32] {
        &self.waiting
    }

    /// Takes those.
    pub(in crate::storage::store) fn take_waiting(&mut self) -> Vec<u32> {
        std::mem::take(&mut self.waiting)
    }
}

/// A message by its number and its subject.
pub(in crate::storage::store) type Named<'a> = (u64, &'a [u8]);

/// Messages that concern the same consumers, so that each of these is visited once for all of them.
#[derive(Debug, Default)]
pub(in crate::storage::store) struct Crowds<'a>(IndexMap<Numbers, Vec<Named<'a>>, foldhash::fast::RandomState>);

impl<'a> Crowds<'a> {
    /// Keeps a message, or gives its consumers back: if they are few, or too many crowds differ.
    #[inline]
    pub(in crate::storage::store) fn add(&mut self, numbers: Numbers, message: Named<'a>) -> Option<Numbers> {
        const CROWDS_MAX: usize = 64;
        if !numbers.spilled() || self.0.len() >= CROWDS_MAX && !self.0.contains_key(&numbers) {
            return Some(numbers);
        }
        self.0.entry(numbers).or_default().push(message);
        None
    }

    /// The messages of each are in the order of their numbers.
    pub(in crate::storage::store) fn finish(self) -> impl Iterator<Item = (Numbers, Vec<Named<'a>>)> {
        self.0.into_iter().map(|(numbers, mut messages)| {
            messages.sort_unstable();
            (numbers, messages)
        })
    }
}

/// Messages that have just gone, and of which consumers have not heard.
#[derive(Debug, Default)]
pub(in crate::storage::store) struct Removed {
    /// One by one, with the end of each subject in `subjects`.
    pub(in crate::storage::store) single: Vec<(u64, usize)>,
    pub(in crate::storage::store) subjects: Vec<u8>,
    /// Whatever their subjects.
    pub(in crate::storage::store) ranges: Vec<std::ops::RangeInclusive<u64>>,
}

impl Removed {
    pub(in crate::storage::store) fn is_empty(&self) -> bool {
        self.single.is_empty() && self.ranges.is_empty()
    }

    pub(in crate::storage::store) fn push(&mut self, seq: u64, subject: &[u8]) {
        self.subjects.extend_from_slice(subject);
        self.single.push((seq, self.subjects.len()));
    }

    /// The numbers that were given one by one, with their subjects.
    pub(in crate::storage::store) fn singles(&self) -> impl Iterator<Item = (u64, &[u8])> {
        let mut start = 0;
        self.single.iter().map(move |(seq, end)| (*seq, &self.subjects[std::mem::replace(&mut start, *end)..*end]))
    }

    pub(in crate::storage::store) fn clear(&mut self) {
        self.single.clear();
        self.subjects.clear();
        self.ranges.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_those_who_want_a_message_are_found() {
        let mut audience = Audience::default();
        let filters = |all: &[&str]| all.iter().map(|filter| (*filter).to_owned()).collect::<Vec<_>>();
        for number in 0..1000 {
            audience.join(number, &filters(&[&format!("a.{number}")]), false);
        }
        audience.join(1000, &filters(&["a.*", "a.7"]), false);
        audience.join(1001, &[], false);
        assert_eq!(audience.selecting(b"a.7").to_vec(), [7, 1000]);
        assert!(audience.selecting(b"b").is_empty() && audience.is_selective());
        audience.holds(1001, None, Some(5));
        assert!(audience.holders(4).is_empty() && audience.holders(5).to_vec() == [1001]);
        audience.holds(1001, Some(5), Some(9));
        audience.wait(1001);
        assert!(audience.holders(8).is_empty());
        audience.leave(1001, &[], Some(9));
        assert!(audience.holders(9).is_empty() && audience.take_waiting().is_empty());
        audience.leave(1000, &filters(&["a.*", "a.7"]), None);
        (0..1000).for_each(|number| audience.leave(number, &filters(&[&format!("a.{number}")]), None));
        assert!(!audience.is_selective());
    }

    #[test]
    fn removed_messages_keep_their_subjects() {
        let mut removed = Removed::default();
        removed.push(3, b"a.b");
        removed.push(9, b"");
        removed.push(4, b"c");
        assert_eq!(removed.singles().collect::<Vec<_>>(), [(3, &b"a.b"[..]), (9, b""), (4, b"c")]);
        removed.clear();
        assert!(removed.is_empty());
    }
}
