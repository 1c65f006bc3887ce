//! Cleaning for order and compression alone: when it happens, that it ends, and crashes and damage in the middle of it.

use std::collections::BTreeSet;

use super::disk::Faults;
use super::world::{Shape, World};
use crate::base::clock::Clock;
use crate::sim::seeds::seeds;
use crate::storage::log::StreamId;
use crate::storage::store::Notice;
use crate::storage::stream::{Config, Inbound};

/// Streams that are written in turn.
struct Mixed {
    world: World,
    streams: Vec<StreamId>,
    /// So many of them are compressed.
    compressed: usize,
    /// Messages of each.
    last: u64,
    payload: fn(StreamId, u64) -> Vec<u8>,
    removed: BTreeSet<(StreamId, u64)>,
}

fn text(of: StreamId, seq: u64) -> Vec<u8> {
    // One stream in 32 has a message in parts now and then.
    let lines = if of.get().is_multiple_of(32) && seq % 50 == 7 { 10_000 } else { 12 };
    format!("message {seq:06} of stream {:06}.", of.get()).repeat(lines).into_bytes()
}

fn long_text(of: StreamId, seq: u64) -> Vec<u8> {
    format!("message {seq:06} of stream {:06}.", of.get()).repeat(500).into_bytes()
}

/// Shrinks to a quarter.
fn diluted(of: StreamId, seq: u64) -> Vec<u8> {
    let mut payload = noise(of, seq);
    payload[7_500..].fill(0);
    payload
}

/// Each second one does not shrink, and the others to nearly nothing.
fn uneven(of: StreamId, seq: u64) -> Vec<u8> {
    if seq.is_multiple_of(2) { noise(of, seq) } else { vec![0; 30_000] }
}

fn noise(_: StreamId, seq: u64) -> Vec<u8> {
    let mut payload = vec![0; 30_000];
    fastrand::Rng::with_seed(seq).fill(&mut payload);
    payload
}

impl Mixed {
    fn new(seed: u64, streams: usize, compressed: usize, payload: fn(StreamId, u64) -> Vec<u8>) -> Self {
        let mut world = World::new(seed, Faults::default(), Shape::Bare);
        let create = |_| world.store.create_stream(&Clock::at(world.now), Config::default(), b"meta").0;
        let streams = (0..streams).map(create).collect();
        let mut mixed = Self { world, streams, compressed, last: 0, payload, removed: BTreeSet::new() };
        mixed.set_compression();
        mixed
    }

    fn set_compression(&mut self) {
        for (nth, of) in self.streams.iter().enumerate() {
            self.world.store.set_compression(*of, nth < self.compressed);
        }
    }

    /// So many commits with a message of each stream, without a pause.
    fn fill(&mut self, commits: u64) {
        for _ in 0..commits {
            self.last += 1;
            let mut after = None;
            for of in &self.streams {
                let payload = &(self.payload)(*of, self.last);
                let message = Inbound { subject: b"s", payload, ..Default::default() };
                after = Some(self.world.store.publish(&Clock::at(self.world.now), *of, &message).unwrap().after);
            }
            while !self.world.protocol.is_proven(after.unwrap()) {
                self.world.step();
            }
        }
    }

    fn remove(&mut self, of: StreamId, seq: u64) {
        let after = self.world.store.remove(&Clock::at(self.world.now), of, seq).unwrap();
        while !self.world.protocol.is_proven(after) {
            self.world.step();
        }
        self.removed.insert((of, seq));
    }

    /// Goes on until something is moved for order or compression. False if the store is quiet before: no request, no timer.
    fn comes_to_sort(&mut self) -> bool {
        for _ in 0..20_000 {
            let next = self.world.turn();
            let is_sorting = self.world.store.cleaner.is_sorting();
            if is_sorting || !next.again && next.deadline.is_none() && self.world.disk.is_idle() {
                return is_sorting;
            }
            self.world.step();
            if self.world.store.cleaner.is_sorting() {
                return true;
            }
        }
        panic!("{}: the store does not come to rest", self.world.context);
    }

    fn come_to_rest(&mut self) {
        let rests = (0..5_000).any(|_| {
            self.world.step();
            !self.comes_to_sort()
        });
        assert!(rests, "{}: sorting does not end", self.world.context);
    }

    fn restart(&mut self, clean: bool) {
        self.world.restart(clean);
        self.set_compression();
    }

    /// Messages that are not served although they should be. None is served wrongly.
    fn missing(&mut self) -> usize {
        let all = self.streams.iter().flat_map(|of| (1..=self.last).map(|seq| (*of, seq)));
        let is_missing = |&(of, seq): &(StreamId, u64)| {
            let found = self.world.get(of, seq).map(|(_, payload)| payload);
            let expected = (!self.removed.contains(&(of, seq))).then(|| (self.payload)(of, seq));
            assert!(found.is_none() || found == expected, "{}: {seq} of {of:?} is wrong", self.world.context);
            found != expected
        };
        all.filter(is_missing).count()
    }

    fn entries(&self) -> usize {
        self.streams.iter().map(|of| self.world.store.stream(*of).unwrap().entries_back(u64::MAX).count()).sum()
    }

    fn live_bytes(&self) -> u64 {
        self.world.store.log().segments().map(|segment| segment.live).sum()
    }

    /// Bytes that are written in the segments in use.
    fn used_bytes(&self) -> u64 {
        self.world.store.log().segments().map(|segment| u64::from(segment.end)).sum()
    }
}

#[test]
fn streams_are_sorted_once_and_when_publishers_have_time() {
    let mut mixed = Mixed::new(1, 28, 0, text);
    mixed.fill(300);
    let (entries, written) = (mixed.entries(), mixed.world.store.log().written());
    assert_eq!(written.moved, 0);
    mixed.come_to_rest();
    let moved = mixed.world.store.log().written().moved;
    assert!(mixed.entries() * 3 < entries, "{} of {entries} entries are left", mixed.entries());
    assert!(moved > written.fresh / 2 && moved < written.fresh * 2, "{moved} bytes are moved of {written:?}");
    assert!(!mixed.world.disk.allows_compression);
    mixed.restart(true);
    assert!(!mixed.comes_to_sort());
    assert_eq!(mixed.missing(), 0);
}

/// One stream in order, many of a few messages each, and one that does not shrink.
#[test]
fn nothing_is_copied_without_a_gain() {
    let small: fn(StreamId, u64) -> Vec<u8> = |_, _| vec![7; 200];
    for (streams, compressed, payload, commits) in
        [(1, 0, noise as _, 120), (2_000, 2_000, small, 3), (1, 1, noise, 120)]
    {
        let mut mixed = Mixed::new(1, streams, compressed, payload);
        mixed.fill(commits);
        for _ in 0..2 {
            assert!(!mixed.comes_to_sort(), "{streams} streams");
            assert!(streams > 1 || !mixed.world.disk.allows_compression);
            mixed.restart(true);
        }
    }
}

#[test]
fn compressed_messages_count_with_their_size_on_disk() {
    let mut mixed = Mixed::new(1, 1, 0, long_text);
    mixed.fill(240);
    assert!(!mixed.comes_to_sort());
    let plain = mixed.live_bytes();
    mixed.compressed = 1;
    mixed.set_compression();
    mixed.come_to_rest();
    assert!(mixed.live_bytes() * 3 < plain, "{} of {plain} bytes", mixed.live_bytes());
    // What is compressed stays so, also when it is moved again.
    assert!(mixed.world.clean_all());
    mixed.compressed = 0;
    mixed.restart(true);
    let all = mixed.live_bytes();
    assert!(all * 20 < plain, "{all} of {plain} bytes");
    (1..=60).for_each(|seq| mixed.remove(mixed.streams[0], 2 * seq));
    for _ in 0..2 {
        mixed.world.settle();
        let live = mixed.live_bytes();
        assert!(live > all * 7 / 10 && live < all * 9 / 10, "{live} of {all} bytes");
        assert!(mixed.world.clean_all());
        mixed.restart(false);
    }
    assert_eq!(mixed.missing(), 0);
}

/// The limit counts plain bytes, and the log those on disk.
#[test]
fn a_compressed_ring_keeps_its_size_and_comes_to_rest() {
    const RING: u64 = 12 << 20;
    let mut mixed = Mixed::new(1, 1, 1, diluted);
    let config = Config { max_bytes: Some(RING), ..Config::default() };
    mixed.world.store.update_stream(&Clock::at(mixed.world.now), mixed.streams[0], config, b"meta").unwrap();
    for _ in 0..5 {
        mixed.fill(200);
        mixed.come_to_rest();
        assert!(mixed.used_bytes() < RING * 3 / 4, "{} bytes", mixed.used_bytes());
    }
    let written = mixed.world.store.log().written();
    assert!(written.moved < written.fresh / 2, "{written:?}");
}

/// What a removal frees is estimated from its plain size: rightly, too high, and too low.
#[test]
fn removals_of_compressed_messages_give_space_back() {
    for (payload, kept) in [(diluted as fn(_, _) -> _, 1), (uneven, 0), (uneven, 1)] {
        let mut mixed = Mixed::new(1, 1, 1, payload);
        mixed.fill(360);
        mixed.come_to_rest();
        let before = mixed.used_bytes();
        let (now, of) = (Clock::at(mixed.world.now), mixed.streams[0]);
        for seq in (1..=360).filter(|seq| seq % 6 != kept) {
            mixed.world.store.remove(&now, of, seq).unwrap();
            mixed.removed.insert((of, seq));
        }
        mixed.come_to_rest();
        assert!(mixed.used_bytes() < before * 2 / 3, "{} of {before} bytes", mixed.used_bytes());
        assert_eq!(mixed.missing(), 0);
    }
}

/// The message is in the window, and has not been appended yet.
#[test]
fn a_gathered_message_is_erased() {
    let mut mixed = Mixed::new(1, 28, 0, text);
    mixed.fill(100);
    assert!(mixed.comes_to_sort());
    let of = *mixed.streams.last().unwrap();
    assert!(mixed.world.store.erase(&Clock::at(mixed.world.now), of, 2).unwrap().is_some());
    mixed.removed.insert((of, 2));
    // The cleaner is quicker than the disk.
    for _ in 0..10 {
        mixed.world.now += 1_000_000;
        mixed.world.turn();
    }
    mixed.come_to_rest();
    assert!(!mixed.world.disk.contains(&text(of, 2)) && mixed.world.disk.contains(&text(of, 3)));
    assert_eq!(mixed.missing(), 0);
}

#[test]
fn crashes_and_faults_while_it_sorts_and_compresses_lose_nothing() {
    for seed in seeds(2) {
        let mut mixed = Mixed::new(seed, 32, 16 + seed as usize % 17, text);
        let (mut interrupted, mut saved) = (0, 0);
        mixed.fill(100);
        mixed.world.disk.faults = Faults { commits: 20, reads: 100, prepares: 100, misdirected: 0 };
        for life in 0..6 {
            mixed.world.context = format!("seed {seed}, life {life}");
            interrupted += u32::from(mixed.comes_to_sort());
            let of = mixed.streams[mixed.world.rng.usize(..32)];
            mixed.remove(of, life * 8 + 7);
            mixed.fill(life % 3);
            (0..mixed.world.rng.usize(..12)).for_each(|_| mixed.world.step());
            saved += mixed.world.store.log().written().saved;
            mixed.restart(false);
        }
        mixed.world.disk.faults = Faults::default();
        mixed.come_to_rest();
        saved += mixed.world.store.log().written().saved;
        assert!(interrupted > 0 && saved > 0, "seed {seed}: {interrupted} crashes, {saved} bytes saved");
        mixed.restart(false);
        assert_eq!(mixed.missing(), 0, "seed {seed}");
    }
}

/// Bits flip under a running store: in what is being sorted, and in what has been compressed.
#[test]
fn damage_while_it_sorts_and_compresses_is_told() {
    for seed in seeds(2) {
        let mut mixed = Mixed::new(seed, 32, 32, text);
        mixed.fill(100);
        assert!(mixed.comes_to_sort());
        mixed.world.disk.rot(6);
        mixed.come_to_rest();
        assert!(mixed.world.store.log().written().saved > 0);
        mixed.world.disk.rot(6);
        let missing = mixed.missing();
        // What the last read has found is told with the next turn.
        mixed.world.turn();
        let is_told = mixed.world.protocol.notices.iter().any(|notice| matches!(notice, Notice::Damaged { .. }));
        assert!(missing == 0 || is_told, "seed {seed}: {missing} messages are lost in silence");
    }
}
