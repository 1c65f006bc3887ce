//! A table from hashes to logs that one shard adds to and all shards read, without a lock.
//!
//! An entry never changes and never goes. So whoever has heard of anything that followed an addition finds the entry, and
//! a hash that found no slot never finds one later.

use std::sync::OnceLock;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicU16, AtomicU64};

use crate::storage::log::LogId;

/// The first level has so many slots, and each further one four times as many: 5.3 MiB in the end. From about 100,000
/// entries on, more and more hashes find none.
const FIRST_SLOTS: usize = 256;
const LEVELS: usize = 6;
/// Slots of each level that a hash may have: about one cache line.
const PROBES: usize = 4;
/// No entry has this hash.
const EMPTY: u64 = 0;

/// A level is allocated when an entry finds no slot in those before it.
#[derive(Debug, Default)]
pub(super) struct Pins([OnceLock<Box<[Slot]>>; LEVELS]);

#[derive(Debug, Default)]
struct Slot {
    hash: AtomicU64,
    log: AtomicU16,
}

impl Pins {
    #[inline]
    pub(super) fn get(&self, hash: u64) -> Option<LogId> {
        let slots = self.0.iter().map_while(OnceLock::get).flat_map(|level| probes(level, hash));
        let mut taken = slots.map(|slot| (slot.hash.load(Acquire), slot)).take_while(|(found, _)| *found != EMPTY);
        taken.find(|(found, _)| *found == hash).map(|(_, slot)| LogId(slot.log.load(Relaxed)))
    }

    /// For one thread only, and a hash without an entry. It gets none if there is no slot for it.
    pub(super) fn add(&self, hash: u64, log: LogId) {
        let levels = self.0.iter().zip(0..).map(|(level, nth)| {
            level.get_or_init(|| std::iter::repeat_with(Slot::default).take(FIRST_SLOTS << (2 * nth)).collect())
        });
        let mut slots = levels.flat_map(|level| probes(level, hash));
        let Some(slot) = slots.find(|slot| slot.hash.load(Relaxed) == EMPTY).filter(|_| hash != EMPTY) else { return };
        slot.log.store(log.0, Relaxed);
        slot.hash.store(hash, Release);
    }
}

fn probes(level: &[Slot], hash: u64) -> impl Iterator<Item = &Slot> {
    (0..PROBES).map(move |nth| &level[(hash as usize).wrapping_add(nth) & (level.len() - 1)])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reader_finds_what_it_has_heard_of_and_nothing_else() {
        let (pins, (tell, told)) = (Pins::default(), std::sync::mpsc::channel());
        let log_of = |hash: u64| LogId((hash >> 48) as u16);
        std::thread::scope(|scope| {
            let pins = &pins;
            scope.spawn(move || {
                let mut random = fastrand::Rng::with_seed(1);
                for hash in std::iter::repeat_with(|| random.u64(1..)).take(20_000) {
                    pins.add(hash, log_of(hash));
                    tell.send(hash).unwrap();
                }
            });
            for hash in told {
                assert_eq!((pins.get(hash), pins.get(!hash)), (Some(log_of(hash)), None));
            }
        });
    }

    /// These hashes all want the same slots.
    #[test]
    fn what_finds_no_slot_has_no_entry() {
        let pins = Pins::default();
        pins.add(EMPTY, LogId(1));
        assert_eq!(pins.get(EMPTY), None);
        for nth in 1..=30 {
            let fits = nth <= LEVELS * PROBES;
            let hash = (nth as u64) << 32;
            pins.add(hash, LogId(1));
            assert_eq!(pins.get(hash), fits.then_some(LogId(1)), "{nth}");
        }
    }
}
