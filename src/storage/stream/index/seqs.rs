//! A set of sequence numbers: compressed bitmaps, one per 2³² numbers, and long ranges beside them.
//!
//! A lone number costs 2 bytes, a dense stretch one bit per number, and at most 8 KiB per 65,536 numbers. A long range
//! costs the same whatever its length: the numbers of a mirror or of a restored stream may jump by any distance, and behind
//! one old key a bucket goes through any number of them.
//!
//! Encoded, a set is a count of entries, each a number and a byte string: the upper half and its bitmap, or the start of
//! a long range and no bytes, followed by the distance to its end.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use roaring::{RoaringBitmap, RoaringTreemap};

use crate::storage::log::format::varint::{Reader, put};
use crate::storage::stream::Flaw;
use crate::storage::stream::config::SEQ_MAX;

/// A range whose ends are so far apart is not put into bitmaps.
const LONG: u64 = if cfg!(test) { 16 } else { 1 << 16 };

/// Sequence numbers that are gone, or owed, or otherwise special.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Seqs {
    /// `None` if there are none: streams have several sets, most of them without anything.
    parts: Option<Box<Parts>>,
}

/// No number is in more than one bitmap or range.
#[derive(Clone, Debug, Default, PartialEq)]
struct Parts {
    /// By the upper half of the numbers; none is empty.
    maps: BTreeMap<u32, RoaringBitmap>,
    /// The first number of each long range, by its last one.
    long: BTreeMap<u64, u64>,
}

impl Parts {
    /// First and last number of the long ranges that end at `seq` or later.
    fn long_from(&self, seq: u64) -> impl Iterator<Item = (u64, u64)> + '_ {
        self.long.range(seq..).map(|(last, first)| (*first, *last))
    }

    fn is_in_long(&self, seq: u64) -> bool {
        !self.long.is_empty() && self.long_from(seq).next().is_some_and(|(first, _)| first <= seq)
    }

    /// Adds numbers. None may be in a long range, nor in a bitmap if they make a long range themselves.
    fn add(&mut self, first: u64, last: u64) {
        if last - first >= LONG {
            self.long.insert(last, first);
            return;
        }
        for half in high(first)..=high(last) {
            self.maps.entry(half).or_default().insert_range(within(half, first, last));
        }
    }

    fn remove(&mut self, first: u64, last: u64) {
        let maps = self.maps.range_mut(high(first)..=high(last));
        let emptied = maps.filter_map(|(half, map)| {
            map.remove_range(within(*half, first, last));
            map.is_empty().then_some(*half)
        });
        for half in emptied.collect::<Vec<_>>() {
            self.maps.remove(&half);
        }
        for (start, end) in self.long_from(first).take_while(|(start, _)| *start <= last).collect::<Vec<_>>() {
            self.long.remove(&end);
            if start < first {
                self.add(start, first - 1);
            }
            if end > last {
                self.add(last + 1, end);
            }
        }
    }
}

impl Seqs {
    fn map(&self, half: u32) -> Option<&RoaringBitmap> {
        self.parts.as_ref()?.maps.get(&half)
    }

    fn free_if_empty(&mut self) {
        self.parts.take_if(|parts| parts.maps.is_empty() && parts.long.is_empty());
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.parts.is_none()
    }

    pub(crate) fn len(&self) -> u64 {
        self.count(0..=u64::MAX)
    }

    /// Those numbers of another set that this one lacks.
    pub(crate) fn absent_among(&self, seqs: &RoaringTreemap) -> RoaringTreemap {
        let maps =
            seqs.bitmaps().map(|(half, map)| (half, self.map(half).map_or_else(|| map.clone(), |own| map - own)));
        let mut absent = RoaringTreemap::from_bitmaps(maps.filter(|(_, map)| !map.is_empty()));
        for (first, last) in self.parts.iter().flat_map(|parts| parts.long_from(0)) {
            absent.remove_range(first..=last);
        }
        absent
    }

    pub(crate) fn contains(&self, seq: u64) -> bool {
        let Some(parts) = &self.parts else { return false };
        parts.maps.get(&high(seq)).is_some_and(|map| map.contains(low(seq))) || parts.is_in_long(seq)
    }

    /// Whether it was not there yet.
    pub(crate) fn insert(&mut self, seq: u64) -> bool {
        let parts = self.parts.get_or_insert_default();
        let is_new = !parts.is_in_long(seq) && parts.maps.entry(high(seq)).or_default().insert(low(seq));
        self.join_around(seq);
        is_new
    }

    pub(crate) fn insert_range(&mut self, range: RangeInclusive<u64>) {
        if !range.is_empty() {
            self.add(*range.start(), *range.end());
            [*range.start(), *range.end()].into_iter().for_each(|seq| self.join_around(seq));
        }
    }

    /// Makes one long range of the stretch around a number, if that fills its container of a bitmap. Only this is quick to tell.
    fn join_around(&mut self, seq: u64) {
        let (start, end) = (seq & !(LONG - 1), seq | (LONG - 1));
        if start > 0 && self.map(high(seq)).is_some_and(|map| map.contains_range(low(start)..=low(end))) {
            self.add(self.prev_absent(start) + 1, self.next_absent(end) - 1);
        }
    }

    fn add(&mut self, first: u64, last: u64) {
        let parts = self.parts.get_or_insert_default();
        if last - first >= LONG || parts.is_in_long(first) || parts.is_in_long(last) {
            parts.remove(first, last);
        }
        parts.add(first, last);
    }

    /// Whether it was there.
    pub(crate) fn remove(&mut self, seq: u64) -> bool {
        let Some(parts) = &mut self.parts else { return false };
        if parts.is_in_long(seq) {
            parts.remove(seq, seq);
            return true;
        }
        let Some(map) = parts.maps.get_mut(&high(seq)) else { return false };
        let was_there = map.remove(low(seq));
        if map.is_empty() {
            parts.maps.remove(&high(seq));
            self.free_if_empty();
        }
        was_there
    }

    pub(crate) fn remove_range(&mut self, range: RangeInclusive<u64>) {
        if let Some(parts) = self.parts.as_mut().filter(|_| !range.is_empty()) {
            parts.remove(*range.start(), *range.end());
            self.free_if_empty();
        }
    }

    /// Forgets everything below `seq`.
    pub(crate) fn remove_below(&mut self, seq: u64) {
        if let Some(least) = self.min().filter(|least| *least < seq) {
            self.remove_range(least..=seq - 1);
        }
    }

    /// How many of the range are there.
    pub(crate) fn count(&self, range: RangeInclusive<u64>) -> u64 {
        let Some(parts) = self.parts.as_ref().filter(|_| !range.is_empty()) else { return 0 };
        let (first, last) = range.into_inner();
        let maps = parts.maps.range(high(first)..=high(last));
        let in_maps = maps.map(|(half, map)| map.range_cardinality(within(*half, first, last)));
        let long = parts.long_from(first).take_while(|(start, _)| *start <= last);
        in_maps.chain(long.map(|(start, end)| end.min(last) - start.max(first) + 1)).sum()
    }

    pub(crate) fn min(&self) -> Option<u64> {
        let parts = self.parts.as_ref()?;
        let in_maps = parts.maps.first_key_value().and_then(|(half, map)| Some(join(*half, map.min()?)));
        in_maps.into_iter().chain(parts.long.values().next().copied()).min()
    }

    pub(crate) fn max(&self) -> Option<u64> {
        let parts = self.parts.as_ref()?;
        let in_maps = parts.maps.last_key_value().and_then(|(half, map)| Some(join(*half, map.max()?)));
        in_maps.max(parts.long.keys().next_back().copied())
    }

    /// The least that is there, from `seq` on.
    pub(crate) fn next_present(&self, seq: u64) -> Option<u64> {
        let parts = self.parts.as_ref()?;
        let in_maps = parts.maps.range(high(seq)..).find_map(|(half, map)| {
            map.range(*within(*half, seq, u64::MAX).start()..).next().map(|found| join(*half, found))
        });
        in_maps.into_iter().chain(parts.long_from(seq).next().map(|(start, _)| start.max(seq))).min()
    }

    /// The least that is not there, from `seq` on.
    pub(crate) fn next_absent(&self, seq: u64) -> u64 {
        if !self.contains(seq) {
            return seq;
        }
        seq + 1 + gallop(|known, step| self.holds(seq + known + 1..=seq + known + step))
    }

    /// The greatest that is not there, up to `seq`; zero if all are.
    pub(crate) fn prev_absent(&self, seq: u64) -> u64 {
        if !self.contains(seq) {
            return seq;
        }
        seq - 1 - gallop(|known, step| known + step < seq && self.holds(seq - known - step..=seq - known - 1))
    }

    fn holds(&self, range: RangeInclusive<u64>) -> bool {
        let has_long = self.parts.as_ref().is_some_and(|parts| !parts.long.is_empty());
        if !has_long && high(*range.start()) == high(*range.end()) {
            let (from, upto) = (low(*range.start()), low(*range.end()));
            return self.map(high(*range.start())).is_some_and(|map| map.contains_range(from..=upto));
        }
        self.count(range.clone()) == range.end() - range.start() + 1
    }

    /// The stretches that are there, ascending.
    pub(crate) fn ranges(&self) -> impl Iterator<Item = RangeInclusive<u64>> + '_ {
        self.ranges_in(0..=u64::MAX)
    }

    /// The same within a range.
    pub(crate) fn ranges_in(&self, range: RangeInclusive<u64>) -> impl Iterator<Item = RangeInclusive<u64>> + '_ {
        let (mut from, upto) = range.into_inner();
        std::iter::from_fn(move || {
            let start = self.next_present(from).filter(|start| *start <= upto)?;
            from = self.next_absent(start);
            Some(start..=upto.min(from - 1))
        })
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        let Some(parts) = &self.parts else { return put(out, 0) };
        put(out, (parts.maps.len() + parts.long.len()) as u64);
        for (half, map) in &parts.maps {
            put(out, u64::from(*half));
            put(out, map.serialized_size() as u64);
            map.serialize_into(&mut *out).expect("a vector takes all");
        }
        for (first, last) in parts.long_from(0) {
            for number in [first, 0, last - first] {
                put(out, number);
            }
        }
    }

    pub(crate) fn decode(reader: &mut Reader<'_>) -> Result<Self, Flaw> {
        let mut seqs = Self::default();
        for _ in 0..reader.number()? {
            let (key, bytes) = (reader.number()?, reader.bytes()?);
            if bytes.is_empty() {
                let last = key.checked_add(reader.number()?).filter(|last| *last < SEQ_MAX);
                seqs.add(key, last.ok_or(Flaw("range of numbers"))?);
                continue;
            }
            let half = u32::try_from(key).map_err(|_| Flaw("bitmap"))?;
            let map = RoaringBitmap::deserialize_from(bytes).map_err(|_| Flaw("bitmap"))?;
            if map.is_empty() {
                return Err(Flaw("empty bitmap"));
            }
            seqs.parts.get_or_insert_default().maps.insert(half, map);
        }
        Ok(seqs)
    }
}

/// The length of a stretch. `goes_on` says whether it has `step` more numbers beyond the `known` ones: the step is doubled
/// while that holds, then halved down.
fn gallop(goes_on: impl Fn(u64, u64) -> bool) -> u64 {
    let (mut known, mut step) = (0, 1);
    while goes_on(known, step) {
        known += step;
        step *= 2;
    }
    while step > 1 {
        step /= 2;
        if goes_on(known, step) {
            known += step;
        }
    }
    known
}

fn high(seq: u64) -> u32 {
    (seq >> 32) as u32
}

fn low(seq: u64) -> u32 {
    seq as u32
}

fn join(half: u32, low: u32) -> u64 {
    u64::from(half) << 32 | u64::from(low)
}

/// The lower halves of those numbers of `first..=last` that have this upper half.
fn within(half: u32, first: u64, last: u64) -> RangeInclusive<u32> {
    let from = if half == high(first) { low(first) } else { 0 };
    let upto = if half == high(last) { low(last) } else { u32::MAX };
    from..=upto
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_stretch_that_grows_in_any_steps_stays_small() {
        let (mut seqs, mut bytes) = (Seqs::default(), Vec::new());
        for seq in (2..50_000).step_by(5) {
            seqs.insert_range(seq + 1..=seq + 4);
            seqs.insert(seq);
        }
        seqs.encode(&mut bytes);
        assert!(bytes.len() < 100 && seqs.ranges().eq([2..=50_001]), "{seqs:?}");
    }

    proptest! {
        /// Around a change of the upper half too, the set does what an ordinary one does.
        #[test]
        fn behaves_like_a_set(steps in prop::collection::vec((0..5_u8, 0..400_u64, 0..40_u64), 1..60)) {
            const BASE: u64 = (1 << 32) - 200;
            let (mut seqs, mut model) = (Seqs::default(), BTreeSet::new());
            for (what, at, len) in steps {
                let (from, upto) = (BASE + at, BASE + at + len);
                match what {
                    0 => prop_assert_eq!(seqs.insert(from), model.insert(from)),
                    1 => { seqs.insert_range(from..=upto); model.extend(from..=upto); }
                    2 => prop_assert_eq!(seqs.remove(from), model.remove(&from)),
                    3 => { seqs.remove_range(from..=upto); model.retain(|seq| !(from..=upto).contains(seq)); }
                    _ => { seqs.remove_below(from); model.retain(|seq| *seq >= from); }
                }
                prop_assert_eq!(seqs.len(), model.len() as u64);
                prop_assert_eq!(seqs.min(), model.first().copied());
                prop_assert_eq!(seqs.max(), model.last().copied());
                prop_assert_eq!(seqs.count(from..=upto), model.range(from..=upto).count() as u64);
                prop_assert_eq!(seqs.next_present(from), model.range(from..).next().copied());
                prop_assert_eq!(seqs.next_absent(from), (from..).find(|seq| !model.contains(seq)).unwrap());
                prop_assert_eq!(seqs.prev_absent(upto), (0..=upto).rev().find(|seq| !model.contains(seq)).unwrap());
                let all: Vec<u64> = seqs.ranges().flatten().collect();
                prop_assert_eq!(all, model.iter().copied().collect::<Vec<_>>());
            }
            let mut bytes = Vec::new();
            seqs.encode(&mut bytes);
            prop_assert_eq!(Seqs::decode(&mut Reader::new(&bytes)), Ok(seqs));
        }
    }
}
