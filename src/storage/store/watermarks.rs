//! A stream records a watermark before each point of its backup is written, behind all changes that the point has.
//!
//! A stream that has gone back, as with a restored volume, lacks that record whatever it has stored since. One from which damage takes an
//! earlier record drops its watermarks. Those of a replica are one of its values, and those of the other streams share a set.

use std::collections::BTreeSet;

use prost::Message as _;

use super::{Access, NotFound, Store};
use crate::base::clock::{Clock, Time};
use crate::storage::log::{Pending, SpaceClass, StreamId, Urgency};

/// The key among the values of a replica, and the one by which the set is found. Its other keys are the numbers of streams.
pub(super) const KEY: &[u8] = b"watermarks";
/// An archive that has missed more series of a stream than these can no longer be told from one with lost changes.
const SERIES_MAX: usize = 16;
const NONCE_BITS: u32 = 24;

/// Stands for all changes of a stream up to one moment.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, prost::Message)]
pub(crate) struct Watermark {
    /// Random, and the same only as long as one writer has seen the stream keep each of them. So a stream that has gone back never gets a
    /// higher number in a series that it had before.
    #[prost(fixed64, tag = 1)]
    pub(crate) series: u64,
    /// A count, followed by a nonce. A machine that is restored with its memory goes on in its series, and only the nonce tells its next
    /// watermark from the one that it has lost.
    #[prost(uint64, tag = 2)]
    pub(crate) number: u64,
}

/// The latest one of each series of a stream.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Watermarks {
    /// The last one is the first to go.
    #[prost(message, repeated, tag = 1)]
    all: Vec<Watermark>,
}

/// The watermarks of a store's streams.
pub(crate) struct Watermarking<'a>(&'a mut Store);

/// Whose records opening has missed, of those without a group.
#[derive(Default)]
pub(super) struct Damage {
    pub(super) streams: BTreeSet<StreamId>,
    pub(super) sets: BTreeSet<StreamId>,
    /// Whole batches are lost.
    pub(super) has_gap: bool,
}

impl Watermark {
    /// Its nonce is taken from the time, since a restored memory repeats its random numbers.
    pub(crate) fn next(self, time: Time) -> Self {
        Self { number: ((self.count() + 1) << NONCE_BITS) | time.rem_euclid(1 << NONCE_BITS) as u64, ..self }
    }

    pub(crate) fn count(self) -> u64 {
        self.number >> NONCE_BITS
    }
}

impl Watermarks {
    pub(crate) fn covers(&self, other: Watermark) -> bool {
        self.all.iter().any(|it| *it == other || it.series == other.series && it.count() > other.count())
    }

    fn set(&mut self, watermark: Watermark, base_series: Option<u64>) {
        self.all.retain(|it| it.series != watermark.series);
        self.all.sort_by_key(|it| Some(it.series) != base_series);
        self.all.insert(0, watermark);
        self.all.truncate(SERIES_MAX);
    }
}

impl Store {
    pub(crate) fn watermarking(&mut self) -> Watermarking<'_> {
        Watermarking(self)
    }
}

impl Watermarking<'_> {
    /// A follower has none.
    pub(crate) fn get(&self, of: StreamId) -> Watermarks {
        self.encoded(of).and_then(|value| Watermarks::decode(value).ok()).unwrap_or_default()
    }

    /// How often [`Self::note_damage_removal`] has been called since the opening.
    pub(crate) fn damage_removals(&self, of: StreamId) -> u64 {
        self.0.streams.damage_removals.get(&of).copied().unwrap_or(0)
    }

    /// Returns `None` if the disks have no room for it. It may take what an acknowledgement may. The series of the point that this one is
    /// to follow stays, however many writers fail to write theirs.
    ///
    /// # Errors
    /// There is no such stream, or it follows.
    pub(crate) fn set(
        &mut self,
        now: &Clock,
        of: StreamId,
        watermark: Watermark,
        base_series: Option<u64>,
    ) -> Result<Option<Pending>, NotFound> {
        let slot = self.0.streams.slot(of).ok_or(NotFound)?;
        let (is_memory, is_replica) = (slot.stream.config().is_memory(), slot.replica.is_some());
        let is_exhausted = slot.leader().is_some_and(|leader| leader.has_exhausted_followers);
        if !is_memory && (is_exhausted || !self.0.log.has_space_for(SpaceClass::SmallRecords)) {
            return Ok(None);
        }
        let mut all = self.get(of);
        all.set(watermark, base_series);
        let value = all.encode_to_vec();
        if is_replica {
            return self.0.put(now, of, KEY, &value, Urgency::Now).map(Some);
        }
        let set = self.shared_set().unwrap_or_else(|| self.0.create_set());
        if self.0.value(set, KEY).is_none() {
            self.0.put(now, set, KEY, b"", Urgency::RideAlong)?;
        }
        if is_memory {
            self.0.key_values.change_unrecorded(set, &key_in_set(of), Some(&value));
            return Ok(Some(Pending::NONE));
        }
        self.0.put(now, set, &key_in_set(of), &value, Urgency::Now).map(Some)
    }

    /// Comes right before a message is given up because it is damaged. After a restart or a transfer, only the missing watermarks tell
    /// that from other removals.
    pub(crate) fn note_damage_removal(&mut self, now: &Clock, of: StreamId) {
        *self.0.streams.damage_removals.entry(of).or_default() += 1;
        if self.0.commits.access() != Access::ReadWrite || self.encoded(of).is_none() {
            return;
        }
        let outcome = match self.shared_set().filter(|_| self.0.replica(of).is_none()) {
            Some(set) => self.0.unset(now, set, &key_in_set(of), Urgency::Now),
            None => self.0.unset(now, of, KEY, Urgency::Now),
        };
        outcome.expect("they were there a moment ago");
    }

    pub(super) fn encoded(&self, of: StreamId) -> Option<&[u8]> {
        if self.0.replica(of).is_some() {
            self.0.value(of, KEY)
        } else {
            self.0.value(self.shared_set()?, &key_in_set(of))
        }
    }

    /// Takes those of a stream out of the set. That needs no record, since opening does it again until there is a checkpoint.
    pub(super) fn forget(&mut self, of: StreamId) {
        if let Some(set) = self.shared_set() {
            self.0.key_values.change_unrecorded(set, &key_in_set(of), None);
        }
    }

    /// At opening: forgets those of streams that are gone, have become replicas, or may lack a record from before their watermark.
    pub(super) fn review(&mut self, damage: &Damage) {
        let Some(set) = self.shared_set() else { return };
        // A value of another set may have been of any stream.
        let affects_all = damage.has_gap || damage.sets.iter().any(|damaged| *damaged != set);
        let streams = self.0.values(set).filter_map(|(key, _)| StreamId::new(u64::from_be_bytes(key.try_into().ok()?)));
        let is_void = |of: &StreamId| {
            affects_all || damage.streams.contains(of) || self.0.stream(*of).is_none() || self.0.replica(*of).is_some()
        };
        Vec::from_iter(streams.filter(is_void)).into_iter().for_each(|of| self.forget(of));
    }

    fn shared_set(&self) -> Option<StreamId> {
        self.0.sets().find(|set| self.0.value(*set, KEY).is_some())
    }
}

fn key_in_set(of: StreamId) -> [u8; 8] {
    of.get().to_be_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(series: u64, count: u64) -> Watermark {
        Watermark { series, number: count << NONCE_BITS }
    }

    fn with(watermarks: impl IntoIterator<Item = Watermark>, base_series: Option<u64>) -> Watermarks {
        let mut all = Watermarks::default();
        watermarks.into_iter().for_each(|watermark| all.set(watermark, base_series));
        all
    }

    #[test]
    fn a_later_point_of_another_series_covers_nothing() {
        let all = with([at(1, 10), at(1, 20), at(2, 40)], None);
        assert_eq!([at(1, 10), at(1, 20), at(1, 30), at(3, 1)].map(|it| all.covers(it)), [true, true, false, false]);
    }

    #[test]
    fn of_two_successors_neither_covers_the_other() {
        let [earlier, later] = [100, 200].map(|time| at(1, 10).next(time));
        assert!(!with([earlier], None).covers(later) && !with([later], None).covers(earlier));
        assert!(with([later], None).covers(at(1, 10)));
    }

    #[test]
    fn the_oldest_series_goes_unless_it_is_that_of_the_base() {
        let all = with((1..=SERIES_MAX as u64 + 1).map(|series| at(series, 10)), Some(1));
        assert_eq!([1, 2, 3].map(|series| all.covers(at(series, 10))), [true, false, true]);
    }
}
