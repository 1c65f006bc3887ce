//! Full disks under checkpoints and removals that are larger than the reserved segments, and space that comes back.

use super::disk::Faults;
use super::world::{Shape, World};
use crate::base::clock::Clock;
use crate::sim::seeds::seeds;
use crate::storage::consumer::{self, Origin};
use crate::storage::log::segments::Sizes;
use crate::storage::log::{Pending, StreamId};
use crate::storage::store::ConsumerKey;
use crate::storage::stream::{Config, Inbound, Purge, RefusalReason, State};

const CAPACITY: u64 = 48 << 20;
const STEP_NS: i64 = 100_000_000;
const MIB: u64 = 1 << 20;

/// A stream of empty messages with long subjects, so that the records of their removal are as large as they are.
struct Filler {
    world: World,
    of: StreamId,
    /// Subjects that are used in turn. If each message has its own, a checkpoint is as large as all messages too.
    subjects: u64,
}

impl Filler {
    fn new(capacity: u64, subjects: u64) -> Self {
        let mut world = World::new(1, Faults::default(), Shape::Bare);
        world.disk.capacity = capacity;
        let of = world.store.create_stream(&Clock::at(world.now), Config::default(), b"").0;
        Self { world, of, subjects }
    }

    /// With segments of the sizes that a server has.
    fn with_large_segments(capacity: u64, subjects: u64) -> Self {
        let mut filler = Self::new(capacity, subjects);
        filler.world.options.log.sizes = Sizes::default();
        filler.world.restart(true);
        filler
    }

    /// With a quota on a large disk, and a stream that keeps one message of each subject.
    fn with_quota(quota: u64) -> (Self, StreamId) {
        let mut filler = Self::with_large_segments(1 << 40, 1);
        filler.world.options.log.quota = quota;
        filler.world.restart(true);
        let keys = filler.create(Config { max_per_subject: Some(1), ..Config::default() });
        (filler, keys)
    }

    fn create(&mut self, config: Config) -> StreamId {
        self.world.store.create_stream(&Clock::at(self.world.now), config, b"").0
    }

    fn delete(&mut self, of: StreamId) {
        let World { store, now, protocol, .. } = &mut self.world;
        let deleted = store.delete_stream(&Clock::at(*now), of, protocol).expect("is there");
        while !self.world.protocol.is_proven(deleted) {
            self.world.step();
        }
    }

    /// Publishes 64 KiB to each of these, and lets the disk and the cleaner work for a moment.
    fn publish_large(&mut self, to: impl IntoIterator<Item = (StreamId, u64)>) {
        self.send_large(to);
        self.settle();
    }

    fn send_large(&mut self, to: impl IntoIterator<Item = (StreamId, u64)>) {
        for (of, subject) in to {
            let subject = subject.to_string();
            let message = Inbound { subject: subject.as_bytes(), payload: &[7; 64 << 10], ..Default::default() };
            let outcome = self.world.store.publish(&Clock::at(self.world.now), of, &message);
            assert!(outcome.is_ok(), "{outcome:?}: {:?}", self.world.store.log().segments().collect::<Vec<_>>());
        }
    }

    /// Lets time pass until the store has neither a request nor a timer. Returns the bytes of its files.
    fn come_to_rest(&mut self) -> u64 {
        for _ in 0..20_000 {
            let next = self.world.turn();
            if !next.again && next.deadline.is_none() && self.world.disk.is_idle() {
                return self.file_bytes();
            }
            self.world.step();
        }
        panic!("the store does not come to rest: {:?}", self.world.store.log());
    }

    fn file_bytes(&self) -> u64 {
        self.world.disk.capacity - self.world.disk.free()
    }

    fn settle(&mut self) {
        self.world.step();
        self.world.settle();
    }

    /// Whether the next message is taken.
    fn publish(&mut self) -> bool {
        let World { store, now, .. } = &mut self.world;
        let number = store.draft(self.of).expect("is there").last_seq() % self.subjects;
        // A format pads one character at a time, which would be most of the work of these tests.
        let subject = format!("{}{number:020}", "0".repeat(2980));
        let message = Inbound { subject: subject.as_bytes(), ..Default::default() };
        let outcome = store.publish(&Clock::at(*now), self.of, &message);
        outcome.inspect_err(|refused| assert_eq!(refused.why, RefusalReason::Full)).is_ok()
    }

    /// Publishes until nothing is taken any more, also after a while.
    fn fill(&mut self) {
        while self.soon(Self::publish) {
            (0..50).take_while(|_| self.publish()).for_each(drop);
        }
    }

    /// Whether something is true within a few seconds.
    fn soon(&mut self, mut is_true: impl FnMut(&mut Self) -> bool) -> bool {
        (0..30).any(|_| {
            self.world.now += STEP_NS;
            self.settle();
            is_true(self)
        })
    }

    /// Whether a change of a consumer is recorded.
    fn record_of(&mut self, key: ConsumerKey) -> bool {
        let World { store, now, .. } = &mut self.world;
        store.with_consumer(key, |consumer| consumer.reset(1));
        store.sync_consumer(&Clock::at(*now), key).is_some()
    }

    fn assert_flushed(&mut self, pending: Pending) {
        assert!(self.soon(|it| it.world.protocol.is_proven(pending)), "not flushed: {:?}", self.world.store.log());
    }

    fn assert_recovers_by_deletion(&mut self) {
        let World { store, now, protocol, .. } = &mut self.world;
        let deleted = store.delete_stream(&Clock::at(*now), self.of, protocol).expect("is there");
        self.of = store.create_stream(&Clock::at(*now), Config::default(), b"").0;
        self.assert_flushed(deleted);
        self.fill();
        assert!(self.messages() > 300, "{} messages: {:?}", self.messages(), self.world.store.log());
    }

    fn state(&mut self) -> Option<State> {
        self.world.store.state(self.of).expect("is there")
    }

    fn messages(&self) -> u64 {
        self.world.store.stream(self.of).expect("is there").messages()
    }
}

#[test]
fn a_purge_of_some_messages_gives_space_back() {
    let mut filler = Filler::new(CAPACITY, u64::MAX);
    filler.fill();
    for _ in 0..3 {
        let purge = Purge { keep: 1000, ..Purge::default() };
        assert!(filler.soon(|it| matches!(it.world.store.purge(&Clock::at(it.world.now), it.of, &purge), Ok(Some(_)))));
        filler.fill();
        assert!(filler.messages() > 1500, "{} messages: {:?}", filler.messages(), filler.world.store.log());
    }
    filler.assert_recovers_by_deletion();
}

/// The accounts of these messages are as large as they are, and do not fit into the reserve.
#[test]
fn a_large_purge_with_a_filter_frees_a_full_disk() {
    let mut filler = Filler::new(CAPACITY * 2 / 3, 10);
    filler.fill();
    let count = filler.messages();
    assert!(count > 8192, "{count} messages");
    let purge = Purge { filter: Some(b"*"), keep: 10, ..Purge::default() };
    let purged = (0..100_000).find_map(|_| {
        filler.world.step();
        filler.world.store.purge(&Clock::at(filler.world.now), filler.of, &purge).expect("has room")
    });
    assert_eq!(purged.map(|purged| purged.count), Some(count - 10));
    assert!((0..5).any(|_| filler.soon(Filler::publish)), "{:?}", filler.world.store.log());
}

#[test]
fn removals_go_through_the_reserve_in_steps() {
    let limits = [
        Config { max_messages: Some(10), ..Config::default() },
        Config { max_bytes: Some(30_000), ..Config::default() },
        Config { max_age: Some(STEP_NS), ..Config::default() },
        Config { max_per_subject: Some(1), ..Config::default() },
    ];
    for limit in limits.into_iter().map(Some).chain([None]) {
        let mut filler = Filler::new(CAPACITY / 3, 10);
        filler.fill();
        assert!(filler.messages() > 3000, "{} messages", filler.messages());
        let (store, now) = (&mut filler.world.store, Clock::at(filler.world.now));
        match limit.clone() {
            Some(config) => assert!(store.update_stream(&now, filler.of, config, b"").is_ok()),
            None => assert!(store.purge(&now, filler.of, &Purge { keep: 10, ..Purge::default() }).is_ok()),
        }
        let is_done = |it: &mut Filler| it.state().is_some_and(|state| state.bytes < 11 * 3000);
        assert!(filler.soon(is_done), "{limit:?}: {:?}", filler.world.store.log());
        assert!(filler.soon(Filler::publish), "{limit:?}: {:?}", filler.world.store.log());
    }
}

/// The segment of the erased message is full of others, which there is no room to move. Requests then fill the reserve
/// with segments that have no messages.
#[test]
fn erasing_on_a_full_disk_does_not_hold_up_cleaning() {
    let mut filler = Filler::new(CAPACITY / 4, 1);
    filler.fill();
    let last = filler.messages();
    filler.world.store.erase(&Clock::at(filler.world.now), filler.of, last / 2).expect("is there");
    for _ in 0..1500 {
        let (store, now) = (&mut filler.world.store, Clock::at(filler.world.now));
        let updated = store.update_stream(&now, filler.of, Config::default(), b"").expect("is there");
        filler.assert_flushed(updated);
    }
    filler.assert_recovers_by_deletion();
}

#[test]
fn erasing_on_a_full_disk_leaves_no_copy() {
    const SECRET: &[u8] = b"the secret that nobody shall find";
    let mut filler = Filler::new(CAPACITY, 1);
    // The cleaner need not wait for a read.
    filler.world.options.cache_bytes = 64 << 20;
    filler.world.restart(true);
    let publish = |it: &mut Filler, payload: &[u8]| {
        let message = Inbound { subject: b"s", payload, ..Default::default() };
        it.world.store.publish(&Clock::at(it.world.now), it.of, &message).is_ok()
    };
    for seq in 1..=40 {
        assert!(filler.soon(|it| publish(it, if seq == 30 { SECRET } else { &[0; 3500] })));
    }
    // These end the segment.
    while filler.world.store.log().segments().count() < 2 {
        assert!(filler.soon(|it| publish(it, &[0; 200_000])));
    }
    filler.settle();
    // Another program takes the free space.
    filler.world.disk.capacity -= filler.world.disk.free();
    filler.settle();
    assert!(!publish(&mut filler, &vec![0; 10 << 20]) && filler.world.store.log().is_full());
    filler.world.store.erase(&Clock::at(filler.world.now), filler.of, 30).expect("is there");
    filler.settle();
    filler.world.disk.capacity = CAPACITY;
    assert!(filler.soon(|it| publish(it, b"") && !it.world.disk.contains(SECRET)));
}

#[test]
fn a_start_uses_the_checkpoint_of_the_stop() {
    let mut filler = Filler::new(CAPACITY, 1);
    for _ in 0..30 {
        assert!(filler.publish());
        filler.settle();
    }
    filler.world.stop();
    filler.world.disk.crash();
    let batches = filler.world.open().batches;
    assert!(batches < 10 && filler.messages() == 30, "{batches} batches were read");
}

#[test]
fn stops_leave_room_for_the_checkpoints_that_free_a_stream() {
    // Another stream makes each checkpoint large.
    let mut filler = Filler::new(CAPACITY / 2, u64::MAX);
    assert!((0..500).all(|_| filler.publish()));
    filler.of = filler.world.store.create_stream(&Clock::at(filler.world.now), Config::default(), b"").0;
    filler.subjects = 2;
    filler.fill();
    for _ in 0..6 {
        filler.world.restart(true);
        filler.settle();
    }
    filler.assert_recovers_by_deletion();
}

/// Each kill wastes a part of a checkpoint. The purged messages have segments of their own, or lie among the keys.
#[test]
fn a_purge_frees_a_disk_full_of_keys_whatever_kills_follow() {
    for seed in seeds(4) {
        let (mut rng, mut filler) = (fastrand::Rng::with_seed(seed), Filler::new(CAPACITY, u64::MAX));
        let other = filler.create(Config::default());
        for _ in 0..80 {
            filler.publish_large([(other, 0); 4]);
            assert!((0..seed % 2 * 8).all(|_| filler.publish()));
        }
        filler.fill();
        let (keys, now) = (filler.messages(), Clock::at(filler.world.now));
        let purged =
            filler.world.store.purge(&now, other, &Purge::default()).expect("has room").expect("reads nothing");
        while !filler.world.protocol.is_proven(purged.after) {
            filler.world.step();
        }
        for _ in 0..12 {
            (0..rng.usize(..40)).for_each(|_| filler.world.step());
            filler.world.restart(false);
            filler.publish();
        }
        assert!((0..5).any(|_| filler.soon(Filler::publish)), "seed {seed}: {:?}", filler.world.store.log());
        filler.world.restart(false);
        assert!((1..=keys).all(|seq| filler.world.get(filler.of, seq).is_some()), "seed {seed}");
    }
}

/// Somebody else fills the disk of an idle log, which learns of that only after its stop has begun.
#[test]
fn a_stop_gives_up_a_checkpoint_that_finds_no_files() {
    let mut filler = Filler::new(1 << 40, u64::MAX);
    assert!((0..2000).all(|_| filler.publish()));
    filler.come_to_rest();
    let World { store, now, disk, .. } = &mut filler.world;
    disk.capacity -= disk.free();
    store.stop(&Clock::at(*now));
    filler.world.turn();
    assert!(filler.soon(|it| it.world.store.is_stopped()), "{:?}", filler.world.store.log());
    filler.world.restart(false);
    assert_eq!(filler.messages(), 2000);
    filler.assert_recovers_by_deletion();
}

/// Somebody else fills the disk in the middle of a checkpoint.
#[test]
fn a_checkpoint_leaves_the_reserve_to_deletes() {
    let mut filler = Filler::new(1 << 40, u64::MAX);
    while filler.messages() < 4000 || !filler.world.store.log().is_checkpointing() {
        assert!((0..50).all(|_| filler.publish()));
        (0..3).for_each(|_| filler.world.step());
    }
    let disk = &mut filler.world.disk;
    disk.capacity -= disk.free();
    filler.fill();
    let messages = filler.messages();
    for clean in [true, false] {
        filler.world.restart(clean);
        filler.settle();
        assert_eq!(filler.messages(), messages);
    }
    let (now, all) = (Clock::at(filler.world.now), Purge { filter: Some(b"*"), ..Purge::default() });
    assert_eq!(filler.world.store.purge(&now, filler.of, &all).map_err(|it| it.why), Err(RefusalReason::Full));
    // There is no room for the accounts of these, and the stream still tells what it has.
    let purge = Purge { keep: 10, ..Purge::default() };
    assert!(filler.world.store.purge(&Clock::at(filler.world.now), filler.of, &purge).is_ok());
    assert!(filler.soon(|it| it.state().is_some_and(|state| state.messages == 10)));
    filler.assert_recovers_by_deletion();
}

/// Each acknowledgement is flushed by itself, and takes a block.
#[test]
fn acknowledgements_leave_room_for_checkpoints_and_deletes() {
    for is_shared in [false, true] {
        let mut filler = Filler::new(if is_shared { 1 << 40 } else { CAPACITY / 2 }, u64::MAX);
        let World { store, now, .. } = &mut filler.world;
        let config = consumer::Config::default();
        let key = store.create_consumer(&Clock::at(*now), filler.of, config, Origin::at(1), b"").unwrap().unwrap().0;
        if is_shared {
            assert!((0..2000).all(|_| filler.publish()));
            filler.settle();
            filler.world.disk.capacity -= filler.world.disk.free();
        }
        filler.fill();
        let confirmed = (1..=2000).take_while(|_| filler.soon(|it| it.record_of(key))).count();
        assert_eq!(confirmed == 2000, !is_shared, "{confirmed} are confirmed: {:?}", filler.world.store.log());
        assert!(filler.world.store.reset_consumer(&Clock::at(filler.world.now), key, 1).is_some());
        filler.assert_recovers_by_deletion();
    }
}

/// Of each eight messages so many are removed, which leaves segments that are empty, or nearly full.
#[test]
fn an_idle_log_gives_its_files_back_and_is_quiet() {
    for removed in [8, 2] {
        let mut filler = Filler::with_large_segments(1 << 40, 1);
        let (kept, other) = (filler.of, filler.create(Config::default()));
        for _ in 0..160 {
            filler.publish_large((0..8).map(|nth| (if nth < removed { other } else { kept }, 0)));
        }
        assert!(filler.file_bytes() > 120 * MIB, "a busy log has large files ready");
        filler.delete(other);
        let (bytes, live) = (filler.come_to_rest(), filler.messages() << 16);
        assert!(bytes <= live + 28 * MIB && (live > 0 || bytes <= 6 * MIB), "{bytes} bytes for {live}");
        let flushes = filler.world.disk.flushes;
        filler.soon(|_| false);
        assert_eq!(filler.world.disk.flushes, flushes);
        // A burst is taken before there are files for it.
        filler.publish_large([(kept, 0); 160]);
    }
}

#[test]
fn a_heartbeat_does_not_keep_a_log_from_giving_files_back() {
    let mut filler = Filler::with_large_segments(1 << 40, 1);
    let other = filler.create(Config::default());
    (0..60).for_each(|_| filler.publish_large([(other, 0); 8]));
    filler.delete(other);
    assert!((0..3).any(|_| filler.soon(|it| it.publish() && it.file_bytes() <= 8 * MIB)), "{}", filler.file_bytes());
}

/// Checkpoints are as large as the messages here, so each leaves garbage that is worth another.
#[test]
fn large_checkpoints_do_not_keep_an_idle_log_at_work() {
    let mut filler = Filler::with_large_segments(1 << 40, u64::MAX);
    assert!((0..1500).all(|_| filler.publish()));
    filler.come_to_rest();
    filler.delete(filler.of);
    let bytes = filler.come_to_rest();
    assert!(bytes <= 16 * MIB, "{bytes} bytes");
}

#[test]
fn a_crash_while_an_idle_log_tidies_up_loses_nothing() {
    for seed in seeds(4) {
        let mut rng = fastrand::Rng::with_seed(seed);
        let mut filler = Filler::with_large_segments(1 << 40, 1);
        let (kept, other) = (filler.of, filler.create(Config::default()));
        (0..40).for_each(|_| filler.publish_large((0..8).map(|nth| (if nth == 0 { kept } else { other }, 0))));
        filler.delete(other);
        for _ in 0..6 {
            (0..rng.usize(..40)).for_each(|_| filler.world.step());
            filler.world.restart(false);
        }
        let bytes = filler.come_to_rest();
        assert!(bytes <= 16 * MIB, "seed {seed}: {bytes} bytes");
        filler.world.restart(false);
        assert!((1..=40).all(|seq| filler.world.get(kept, seq).is_some_and(|(_, it)| it == [7; 64 << 10])), "{seed}");
    }
}

/// Ten erasures a second for half a minute, each in the open segment. A stop comes before the last are overwritten.
#[test]
fn erasures_share_the_rewriting_of_a_segment() {
    let mut filler = Filler::new(1 << 40, 1);
    let secret = |nth: u64| format!("secret {nth:03}").into_bytes();
    for nth in 1..=300 {
        let (now, payload) = (Clock::at(filler.world.now), secret(nth));
        let message = Inbound { subject: b"s", payload: &payload, ..Default::default() };
        filler.world.store.publish(&now, filler.of, &message).expect("is taken");
        filler.settle();
        filler.world.store.erase(&Clock::at(filler.world.now), filler.of, nth).expect("is there").expect("is flushed");
        filler.world.now += STEP_NS;
        filler.settle();
        assert!(nth % 20 != 0 || nth <= 119 || !filler.world.disk.contains(&secret(nth - 119)), "{nth}");
    }
    let newest = filler.world.store.log().segments().last().expect("is written").segment;
    assert!(newest.0 <= 8, "{newest:?}");
    filler.world.restart(true);
    assert!(filler.soon(|it| !it.world.disk.contains(b"secret")));
}

/// Beside the ring there are a few messages that stay, so that no segment becomes empty by itself.
#[test]
fn a_ring_may_take_most_of_a_small_volume() {
    const VOLUME: u64 = 128 * MIB;
    let mut filler = Filler::with_large_segments(VOLUME, 1);
    let ring = filler.create(Config { max_bytes: Some(VOLUME * 85 / 100), ..Config::default() });
    for nth in 0..2 * VOLUME / (8 << 16) {
        filler.publish_large([(ring, 0); 8]);
        assert!(nth % 8 != 0 || filler.publish());
    }
    filler.come_to_rest();
    filler.delete(ring);
    assert!(filler.come_to_rest() <= 16 * MIB);
}

#[test]
fn a_ring_is_not_read_by_cleaning() {
    let mut filler = Filler::with_large_segments(1 << 40, 1);
    let ring = filler.create(Config { max_bytes: Some(40 * MIB), ..Config::default() });
    (0..2000).for_each(|_| filler.publish_large([(ring, 0)]));
    assert!(filler.world.disk.bytes_read <= 4 * MIB, "{}", filler.world.disk.bytes_read);
}

#[test]
fn files_stay_near_the_quota_while_keys_are_overwritten() {
    const QUOTA: u64 = 40 * MIB;
    let (mut filler, keys) = Filler::with_quota(QUOTA);
    let mut rng = fastrand::Rng::with_seed(1);
    for _ in 0..200 {
        filler.publish_large([(); 8].map(|()| (keys, rng.u64(..QUOTA >> 16))));
        assert!(filler.file_bytes() <= QUOTA * 3 / 2, "{} bytes", filler.file_bytes());
    }
    filler.come_to_rest();
}

/// The publisher has 2 MiB on their way whenever it is let in, as a client has in its socket.
#[test]
fn publishers_that_outrun_cleaning_wait_for_it() {
    const QUOTA: u64 = 24 * MIB;
    let (mut filler, keys) = Filler::with_quota(QUOTA);
    let mut rng = fastrand::Rng::with_seed(1);
    for _ in 0..50 {
        let is_let_in = (0..2_000).any(|_| {
            filler.world.step();
            filler.world.store.has_room()
        });
        assert!(is_let_in, "{:?}", filler.world.store.log());
        filler.send_large([(); 32].map(|()| (keys, rng.u64(..(QUOTA * 4 / 5) >> 16))));
        assert!(filler.file_bytes() <= 2 * QUOTA, "{} bytes", filler.file_bytes());
    }
    filler.come_to_rest();
    assert!(filler.world.store.has_room());
}

/// Another server cannot be suspended. It keeps cleaning at work, and writes more than that gains for publishers.
#[test]
fn a_sender_that_does_not_wait_leaves_room_for_those_that_do() {
    const QUOTA: u64 = 24 * MIB;
    let (mut filler, keys) = Filler::with_quota(QUOTA);
    let mut rng = fastrand::Rng::with_seed(1);
    // Bytes that it has sent since there was room.
    let (mut sent, mut most) = (0, 0);
    for _ in 0..600 {
        filler.send_large([(); 4].map(|()| (keys, rng.u64(..(QUOTA * 9 / 10) >> 16))));
        sent += 4 << 16;
        for _ in 0..5 {
            filler.world.step();
            if filler.world.store.has_room() {
                sent = 0;
            }
        }
        most = most.max(sent);
    }
    assert!((8 * MIB..64 * MIB).contains(&most), "the longest wait has lasted for {most} bytes");
}
