//! Streams, consumers and the log together, against a naive model.

use super::disk::{Disk, Faults};
use super::world::{Shape, World};
use crate::base::clock::Clock;
use crate::sim::seeds::{are_fixed, seeds};
use crate::storage::consumer::{self, AckPolicy, Origin, Target};
use crate::storage::log::{
    DiskFault, Durable, IndexTask, Message, Position, RECORD_BYTES_MAX, Request, Slot, StreamId,
};
use crate::storage::shared::Quiet;
use crate::storage::store::{
    Barrier, ConsumerKey, Got, Messages, Notice, Outlet, ReadError, Search, StateQuery, Values,
};
use crate::storage::stream::{self, Inbound, Purge, Rollup};

const MS: i64 = 1_000_000;

fn run(seed: u64, faults: Faults) {
    let mut world = World::new(seed, faults, Shape::Plain);
    for life in 0..4 {
        world.context = format!("seed {seed}, life {life}");
        for _ in 0..world.rng.usize(1..600) {
            match world.rng.u8(..12) {
                0..=6 => world.act(),
                7..=9 => world.step(),
                10 => world.acknowledge(),
                _ => world.now += world.rng.i64(0..20_000_000),
            }
        }
        if world.rng.u8(..3) == 0 {
            world.settle();
            check(&mut world);
        }
        let clean = world.rng.u8(..4) == 0;
        if !clean && !world.streams.is_empty() && world.rng.bool() {
            world.tear_group(0);
        }
        world.restart_and_clean(clean);
    }
}

fn check(world: &mut World) {
    for index in 0..world.streams.len() {
        let is_as_expected = world.check(index);
        assert!(is_as_expected, "{}: stream {index} differs from the model: {}", world.context, world.difference);
    }
}

/// Returns how many publishes were refused.
fn run_full(seed: u64) -> u64 {
    let mut world = World::new(seed, Faults::default(), Shape::Plain);
    world.disk.capacity = world.rng.u64(9 << 20..20 << 20);
    for life in 0..3 {
        world.context = format!("seed {seed}, life {life}");
        for _ in 0..world.rng.usize(100..2500) {
            match world.rng.u8(..12) {
                0..=8 => world.act(),
                9 => world.step(),
                10 => world.acknowledge(),
                _ => world.now += world.rng.i64(0..20_000_000),
            }
        }
        world.settle();
        check(&mut world);
        if world.rng.bool() {
            let clean = world.rng.bool();
            world.restart_and_clean(clean);
        }
        // Space comes back when it is asked for, and by itself.
        for index in 0..world.streams.len() {
            let purged = (0..100).any(|_| {
                world.now += 100_000_000;
                world.settle();
                world.purge_all(index)
            });
            assert!(purged, "{}: stream {index} cannot be purged", world.context);
        }
        for index in 0..world.streams.len() {
            let takes = (0..200).any(|_| {
                world.now += 100_000_000;
                world.settle();
                world.takes(index)
            });
            assert!(takes, "{}: stream {index} takes nothing any more: {:?}", world.context, world.store.log());
        }
        let clean = world.rng.u8(..4) == 0;
        world.restart_and_clean(clean);
    }
    world.refused
}

/// Returns how many duplicates and how many redeliveries there were.
fn run_rich(seed: u64, faults: Faults) -> (u64, u64) {
    let mut world = World::new(seed, faults, Shape::Rich);
    for life in 0..4 {
        world.context = format!("seed {seed}, life {life}");
        // Time passes now slowly and now fast.
        let pace = world.rng.i64(1..200_000_000);
        for _ in 0..world.rng.usize(1..500) {
            match world.rng.u8(..16) {
                0..=6 => world.act(),
                7..=10 => world.step(),
                11 | 12 => world.acknowledge(),
                13 | 14 => world.act_consumers(),
                _ => world.now += world.rng.i64(0..pace),
            }
        }
        match world.rng.u8(..4) {
            0 => {
                world.settle();
                check(&mut world);
            }
            1 => {
                let faults = std::mem::take(&mut world.disk.faults);
                world.drain();
                check(&mut world);
                world.disk.faults = faults;
            }
            _ => {}
        }
        let clean = world.rng.u8(..4) == 0;
        world.restart_and_clean(clean);
    }
    world.repeated
}

/// What is erased can be found in no file any more, and what lay beside it is there.
#[test]
fn erased_messages_leave_the_disk() {
    // With caches of both sizes.
    (4..10).for_each(|seed| erases(seed, None));
}

/// Whether the crash comes before the messages beside it are moved, or between that and the overwriting of the file.
#[test]
fn erased_messages_leave_the_disk_after_a_crash() {
    for steps in [1, 2, 3, 5, 8, 13, 21, 34, 55, 89, 144, 233] {
        erases(7, Some(steps));
    }
    // While it waits for further erasures.
    erases(6, Some(1));
}

/// Erasing one message makes the cleaner move its neighbour, which is erased some steps later.
#[test]
fn a_message_that_is_being_moved_is_erased_in_both_places() {
    let mut has_waited = false;
    for steps in 0..12 {
        let mut world = World::new(7, Faults::default(), Shape::Bare);
        let of = world.store.create_stream(&Clock::at(world.now), stream::Config::default(), b"").0;
        for payload in [b"first secret", b"other secret"] {
            let message = Inbound { subject: b"s", payload, ..Default::default() };
            world.store.publish(&Clock::at(world.now), of, &message).unwrap();
        }
        world.settle();
        world.store.erase(&Clock::at(world.now), of, 1).unwrap().unwrap();
        world.settle();
        world.now = world.store.log().erasing_due().expect("waits for others").nanos() as i64;
        (0..steps).for_each(|_| world.step());
        world.turn();
        while world.store.erase(&Clock::at(world.now), of, 2).unwrap().is_none() {
            has_waited = true;
            world.step();
        }
        for _ in 0..140 {
            world.now += 100_000_000;
            world.settle();
        }
        assert!(!world.disk.contains(b" secret"), "after {steps} steps");
    }
    assert!(has_waited);
}

fn erases(seed: u64, crash_after_steps: Option<u32>) {
    let mut world = World::new(seed, Faults::default(), Shape::Plain);
    let of = world.store.create_stream(&Clock::at(world.now), stream::Config::default(), b"").0;
    let secret = b"the secret that nobody shall find";
    for index in 0..3000_u32 {
        let payload = if index == 1500 { secret.to_vec() } else { vec![index as u8; 400] };
        let message = Inbound { subject: b"s", payload: &payload, ..Default::default() };
        world.store.publish(&Clock::at(world.now), of, &message).unwrap();
        if index % 100 == 0 {
            world.settle();
        }
    }
    world.settle();
    assert!(world.disk.contains(secret));
    let erased = world.store.erase(&Clock::at(world.now), of, 1501).unwrap().unwrap();
    // The cleaner is quicker than the disk.
    for _ in 0..20 {
        world.now += if seed.is_multiple_of(2) { 10_000_000 } else { 100_000_000 };
        world.turn();
    }
    if let Some(steps) = crash_after_steps {
        while !world.protocol.is_proven(erased) {
            world.step();
        }
        for _ in 0..steps {
            world.now += 10_000_000;
            world.step();
        }
        world.restart(false);
    }
    for _ in 0..200 {
        world.now += 100_000_000;
        world.settle();
    }
    assert!(!world.disk.contains(secret));
    let state = world.store.state(of).unwrap().unwrap();
    assert_eq!((state.messages, state.first_seq, state.last_seq), (2999, 1, 3000));
}

/// Streams are bounded by memory, not by the checkpoint that lists them: its end has at least eight bytes for each,
/// more than a record holds.
#[test]
fn a_log_holds_many_streams() {
    const COUNT: u64 = RECORD_BYTES_MAX as u64 / 8;
    let mut world = World::new(13, Faults::default(), Shape::Bare);
    let before = world.store.streams().count() as u64;
    for _ in 0..COUNT {
        let of = world.store.create_stream(&Clock::at(world.now), stream::Config::default(), b"").0;
        let message = Inbound { subject: b"s", payload: b"payload", ..Default::default() };
        world.store.publish(&Clock::at(world.now), of, &message).unwrap();
        if !world.store.has_room() {
            world.settle();
        }
    }
    world.stop();
    world.disk.crash();
    let report = world.open();
    assert!(report.repairs.is_empty(), "{:?}", report.repairs);
    let found = world.store.streams().filter(|of| world.store.stream(*of).is_some_and(|of| of.last_seq() == 1));
    assert_eq!(found.count() as u64, COUNT, "beside {before}");
}

/// A checkpoint leaves garbage and cleaning moves messages: neither is to call for more of the other for ever, whatever
/// the size of what is in a checkpoint is beside that of the messages.
#[test]
fn upkeep_without_work_ends() {
    for (streams, meta, payload) in [(8_000, 300, 0), (4_000, 600, 400), (2_000, 2_000, 2_000), (4_000, 50, 100)] {
        let mut world = World::new(29, Faults::default(), Shape::Bare);
        let (meta, payload) = (vec![7; meta], vec![8; payload]);
        for index in 0..streams {
            let of = world.store.create_stream(&Clock::at(world.now), stream::Config::default(), &meta).0;
            let message = Inbound { subject: b"s", payload: &payload, ..Default::default() };
            world.store.publish(&Clock::at(world.now), of, &message).unwrap();
            if index % 50 == 0 {
                world.settle();
            }
        }
        let mut rest = |seconds: u64| {
            for _ in 0..seconds * 10 {
                world.now += 100_000_000;
                world.settle();
            }
            world.store.log().segments().map(|open| open.segment.0).max()
        };
        assert_eq!(rest(10), rest(30), "{streams} streams");
    }
}

/// A stop may come while a checkpoint is being written, slice by slice.
#[test]
fn a_stop_in_the_middle_of_a_checkpoint() {
    let mut world = World::new(17, Faults::default(), Shape::Bare);
    let mut created = 0;
    while !world.store.log().is_checkpointing() || created < 2_000 {
        let of = world.store.create_stream(&Clock::at(world.now), stream::Config::default(), &[7; 300]).0;
        world.store.publish(&Clock::at(world.now), of, &Inbound { subject: b"s", ..Default::default() }).unwrap();
        created += 1;
        assert!(created < 100_000, "no checkpoint is ever written");
        world.step();
    }
    world.store.stop(&Clock::at(world.now));
    let stopped = (0..20_000).any(|_| {
        world.step();
        world.store.is_stopped()
    });
    assert!(stopped, "{:?}", world.store.log());
    world.disk.crash();
    let report = world.open();
    assert!(report.repairs.is_empty(), "{:?}", report.repairs);
}

/// A device that fails is an error for whoever wants a message, not a promise for ever; when it works again the message
/// is there.
#[test]
fn a_device_that_fails_is_told() {
    let mut world = World::new(11, Faults::default(), Shape::Plain);
    let of = world.store.create_stream(&Clock::at(world.now), stream::Config::default(), b"").0;
    let message = Inbound { subject: b"s", payload: b"payload", ..Default::default() };
    world.store.publish(&Clock::at(world.now), of, &message).unwrap();
    world.restart(true);
    let get = |world: &mut World| {
        for _ in 0..20 {
            match world.store.get(of, 1, |_| {}).unwrap() {
                Got::Later => world.step(),
                got => return got,
            }
        }
        panic!("no answer: {:?}", world.protocol.notices)
    };
    world.disk.faults.reads = 1000;
    for _ in 0..3 {
        assert_eq!(get(&mut world), Got::Unreadable(ReadError::Device(DiskFault::Io(libc::EIO))));
    }
    world.settle();
    // However often it is asked for, the device is tried once a second.
    assert!(matches!(world.protocol.notices[..], [Notice::ReadFailed { .. }]), "{:?}", world.protocol.notices);
    world.disk.faults.reads = 0;
    world.now += 1_000_000_000;
    world.settle();
    assert_eq!(get(&mut world), Got::Message);
}

/// Takes note of the numbers that are delivered, and of what is told.
#[derive(Debug, Default)]
pub(super) struct Replay {
    pub(super) seqs: Vec<u64>,
    notices: Vec<String>,
}

impl Outlet for Replay {
    fn deliver(&mut self, _: ConsumerKey, _: Target, message: &Message<'_>, _: &consumer::Delivery) {
        self.seqs.push(message.seq);
    }

    fn event(&mut self, _: ConsumerKey, _: consumer::Event) {}

    fn flushed(&mut self, _: &Durable) {}

    fn notice(&mut self, notice: &Notice) {
        self.notices.push(notice.to_string());
    }
}

/// Lets consumers deliver up to message `last`, while no time passes.
pub(super) fn replay(world: &mut World, last: u64) -> Replay {
    let (mut replay, mut requests, mut turns) = (Replay::default(), Vec::new(), 0);
    while replay.seqs.last() != Some(&last) {
        turns += 1;
        assert!(turns < 2000, "{}: {replay:?} at {:?}", world.context, world.now);
        world.store.turn(&Clock::at(world.now), &mut replay, &mut requests);
        world.disk.submit(&mut requests);
        if let Some((id, outcome)) = world.disk.step() {
            world.store.completed(&Clock::at(world.now), id, outcome, &mut replay);
        }
    }
    replay
}

/// What happens to a file.
type Damage = Box<dyn Fn(&mut Disk, Slot)>;

/// A segment that cannot be read costs its own messages and no time: whoever replays the stream gets all others at
/// once, and the file is named.
#[test]
fn a_replay_passes_by_what_cannot_be_read() {
    let error = DiskFault::Io(libc::EIO);
    let cut = |bytes: usize| {
        move |disk: &mut Disk, slot: Slot| {
            let mut file = disk.exchange(slot, None).unwrap();
            file.cut(bytes);
            disk.exchange(slot, Some(file));
        }
    };
    let damages: [(&str, Damage); 6] = [
        ("cut within", Box::new(cut(300 << 10))),
        ("cut behind its head", Box::new(cut(4096))),
        ("empty", Box::new(cut(0))),
        ("gone", Box::new(|disk, slot| drop(disk.exchange(slot, None)))),
        ("unreadable", Box::new(move |disk, slot| disk.broken = Some((slot, error)))),
        ("another thing", Box::new(|disk, slot| disk.broken = Some((slot, DiskFault::NoFile("a directory"))))),
    ];
    for (what, damage) in damages {
        let mut world = World::new(11, Faults::default(), Shape::Bare);
        let of = world.store.create_stream(&Clock::at(world.now), stream::Config::default(), b"").0;
        for seq in 1..=80 {
            let message = Inbound { subject: b"s", payload: &[seq; 60_000], ..Default::default() };
            world.store.publish(&Clock::at(world.now), of, &message).unwrap();
            world.settle();
        }
        world.restart(true);
        let segments = world.store.log().segments().map(|open| open.slot).collect::<Vec<_>>();
        assert!(segments.len() > 2, "{segments:?}");
        damage(&mut world.disk, segments[1]);

        let config = consumer::Config { ack: AckPolicy::None, ..Default::default() };
        let (key, _) =
            world.store.create_consumer(&Clock::at(world.now), of, config, Origin::at(1), b"").unwrap().unwrap();
        world.store.join(&Clock::at(world.now), key, 1000).unwrap();
        world.context = what.to_owned();
        let replay = replay(&mut world, 80);
        let missing = (1..=80).filter(|seq| !replay.seqs.contains(seq)).collect::<Vec<_>>();
        assert!(replay.seqs.is_sorted() && (5..40).contains(&missing.len()), "{what}: {missing:?}");
        assert!(missing.is_sorted_by(|one, next| one + 1 == *next), "{what}: {missing:?}");
        let name = format!("{:08}.segment", segments[1].0);
        assert!(replay.notices.iter().all(|notice| notice.contains(&name)), "{what}: {:?}", replay.notices);
        assert!((1..20).contains(&replay.notices.len()), "{what}: {:?}", replay.notices);
        // It is told at once to whoever wants one of them, too.
        assert_eq!(world.get(of, missing[0]), None, "{what}");
    }
}

/// A look by subject ends although the cache cannot keep the messages of one block together.
#[test]
fn searches_get_on_with_a_small_cache() {
    let mut world = World::new(3, Faults::default(), Shape::Bare);
    world.options.cache_bytes = 100_000;
    let of = world.store.create_stream(&Clock::at(world.now), stream::Config::default(), b"").0;
    for (subject, bytes) in [("a", 1), ("b", 1), ("b", 900_000), ("a", 1), ("b", 1), ("b", 900_000), ("a", 1)] {
        let message = Inbound { subject: subject.as_bytes(), payload: &vec![7; bytes], ..Default::default() };
        world.store.publish(&Clock::at(world.now), of, &message).unwrap();
        world.settle();
    }
    for (is_forward, mut cursor, expected) in [(true, 2, 4), (false, 3, 1), (true, 1, 1), (false, 6, 4)] {
        world.restart(true);
        let found = (0..200).find_map(|_| {
            world.step();
            let (mut reader, cursor) = (world.store.reader(), &mut cursor);
            let found =
                if is_forward { reader.first_match(of, b"a", cursor) } else { reader.last_match(of, b"a", cursor) };
            Some(found).filter(|found| *found != Search::Later)
        });
        assert_eq!(found, Some(Search::Found(expected)));
    }
}

/// A held message is read although it was purged and its segment cleaned meanwhile. The segment goes with the hold.
#[test]
fn a_hold_outlasts_removal_and_cleaning() {
    let mut world = World::new(4, Faults::default(), Shape::Bare);
    world.options.cache_bytes = 100_000;
    let of = world.store.create_stream(&Clock::at(world.now), stream::Config::default(), b"").0;
    for seq in 1..=60 {
        let message = Inbound { subject: b"s", payload: &[seq; 60_000], ..Default::default() };
        world.store.publish(&Clock::at(world.now), of, &message).unwrap();
        world.settle();
    }
    world.restart(true);
    let mut hold = world.store.reader().hold_after(of, 0).unwrap();
    world.store.purge(&Clock::at(world.now), of, &Purge::default()).unwrap().unwrap();
    assert!(!world.clean_all(), "the held segments stay");
    let other = world.store.create_stream(&Clock::at(world.now), stream::Config::default(), b"").0;
    for _ in 0..60 {
        publish_when_settled(
            &mut world,
            other,
            &Inbound { subject: b"s", payload: &[0; 60_000], ..Default::default() },
        );
        world.settle();
    }
    let segments = world.store.log().segments().count();
    world.store.purge(&Clock::at(world.now), other, &Purge::default()).unwrap().unwrap();
    world.clean_all();
    assert!(world.store.log().segments().count() < segments, "other segments are cleaned meanwhile");
    let mut read = Vec::new();
    loop {
        match world.store.reader().next_held(&mut hold, |message| read.push(message.payload[0])).unwrap() {
            Got::Message => {}
            Got::Later => world.step(),
            end => break assert_eq!(end, Got::Nothing),
        }
    }
    assert_eq!(read, (1..=60).collect::<Vec<_>>());
    drop(hold);
    assert!(world.clean_all());
}

/// An entry that takes several batches is there whole or not at all: a large message, a rollup of more messages than one
/// record can name, and a value of the protocol.
#[test]
fn large_entries_count_whole() {
    const OLD: u64 = 40_000;
    let mut outcomes = std::collections::BTreeSet::new();
    for is_torn in [true, false] {
        let mut world = World::new(5, Faults::default(), Shape::Bare);
        let now = Clock::at(world.now);
        let (of, set) = (world.store.create_stream(&now, stream::Config::default(), b"").0, world.store.create_set());
        for subject in [b"a", b"b"].into_iter().cycle().take(2 * OLD as usize) {
            world.store.publish(&now, of, &Inbound { subject, ..Default::default() }).unwrap();
        }
        world.settle();
        let mut values = Values::of(set);
        values.put(b"key", Some(b"value"));
        let rollup =
            Inbound { subject: b"a", payload: &vec![1; 700_000], rollup: Rollup::Subject, ..Default::default() };
        while world.store.append(&Clock::at(world.now), of, Messages::One(&rollup), Some(&values)).is_err() {
            world.step();
        }
        if is_torn {
            world.turn();
            world.disk.tear();
        } else {
            world.settle();
        }
        world.restart(false);
        let stream = world.store.stream(of).unwrap();
        outcomes.insert((stream.last_seq(), stream.messages(), world.store.values(set).count()));
    }
    assert_eq!(outcomes, [(2 * OLD, 2 * OLD, 0), (2 * OLD + 1, OLD + 1, 1)].into());
}

/// A message in parts is needed in both of its segments from its first part on, although its stream hears of it when
/// the last one is flushed: what else was in the first segment goes, and the message stays.
#[test]
fn the_beginning_of_a_message_in_parts_stays() {
    for seed in 0..20 {
        let mut world = World::new(seed, Faults::default(), Shape::Plain);
        let of = world.store.create_stream(&Clock::at(world.now), stream::Config::default(), b"").0;
        let publish = |world: &mut World, bytes: usize| {
            let payload = (0..bytes).map(|at| at as u8).collect::<Vec<_>>();
            let message = Inbound { subject: b"s", payload: &payload, ..Default::default() };
            world.store.publish(&Clock::at(world.now), of, &message).unwrap();
        };
        for round in 1..6 {
            publish(&mut world, 600_000);
            world.settle();
            publish(&mut world, 540_000);
            let purge = Purge { filter: None, below: Some(2 * round), keep: 0 };
            while !matches!(world.store.purge(&Clock::at(world.now), of, &purge), Ok(Some(_))) {
                world.step();
            }
            // Cleaning goes on while the parts are on their way.
            for _ in 0..30 {
                world.now += 50_000_000;
                world.step();
            }
            world.settle();
            let (_, payload) = world.get(of, 2 * round).expect("is there");
            assert_eq!(payload.len(), 540_000, "seed {seed}, round {round}");
        }
    }
}

/// A group of messages counts as a whole, wherever its records lie: the first ones can be read when the segment in
/// which the group ends was cleaned away.
#[test]
fn a_group_outlives_the_segment_of_its_end() {
    /// More than a batch takes, so that a segment may end between two of them.
    const GROUP: u64 = 20;
    let mut world = World::new(23, Faults::default(), Shape::Bare);
    let of = world.store.create_stream(&Clock::at(world.now), stream::Config::default(), b"").0;
    let message = Inbound { subject: b"s", payload: &[7; 60_000], ..Default::default() };
    let segment_of = |world: &World, seq| world.store.stream(of).unwrap().place_of(seq).map(Position::segment);
    let (first, last) = loop {
        let last = world
            .store
            .append(&Clock::at(world.now), of, Messages::Batch(&[message; GROUP as usize]), None)
            .unwrap()
            .seq;
        world.settle();
        let first = last + 1 - GROUP;
        if segment_of(&world, first) != segment_of(&world, last) {
            break (first, last);
        }
        assert!(last < 400, "no group lies in two segments");
    };
    let end = segment_of(&world, last).unwrap();
    for seq in (first..=last).filter(|seq| segment_of(&world, *seq) == Some(end)).collect::<Vec<_>>() {
        world.store.remove(&Clock::at(world.now), of, seq).unwrap();
    }
    let other = world.store.create_stream(&Clock::at(world.now), stream::Config::default(), b"").0;
    let is_cleaned = (0..20).any(|_| {
        for _ in 0..20 {
            world.store.publish(&Clock::at(world.now), other, &message).unwrap();
            world.now += 100_000_000;
            world.settle();
        }
        let purged = world.store.purge(&Clock::at(world.now), other, &Purge::default());
        assert!(matches!(purged, Ok(Some(_))), "{purged:?}");
        world.settle();
        world.restart(true);
        world.store.log().segment_end(end).is_none()
    });
    assert!(is_cleaned, "{:?}", world.store.log());
    assert_eq!(world.get(of, first).map(|(_, payload)| payload.len()), Some(60_000));
}

/// A message in parts can be read when a segment between them, in which no write succeeded, was cleaned away.
#[test]
fn a_large_message_passes_over_a_segment_that_failed() {
    let mut world = World::new(23, Faults::default(), Shape::Bare);
    let of = world.store.create_stream(&Clock::at(world.now), stream::Config::default(), b"").0;
    let message = Inbound { subject: b"s", payload: &[7; 600_000], ..Default::default() };
    for _ in 0..40 {
        world.disk.faults.commits = 300;
        for _ in 0..5 {
            world.store.publish(&Clock::at(world.now), of, &message).unwrap();
        }
        for _ in 0..100 {
            world.step();
        }
        world.disk.faults.commits = 0;
        world.settle();
    }
    world.restart(true);
    for seq in 1..=200 {
        assert_eq!(world.get(of, seq).map(|(_, payload)| payload.len()), Some(600_000), "{seq}");
    }
}

/// On a disk that is full messages are refused, nothing is lost, and purges make room again.
#[test]
fn full_disks() {
    let refused = seeds(10).map(run_full).sum::<u64>();
    // One in twenty is.
    assert!(!are_fixed() || refused > 0 || (0..400).any(|seed| run_full(seed) > 0), "no disk was full");
}

/// Acknowledged publishes, removals and purges survive crashes; what is there is a state that the stream was in.
#[test]
fn crashes() {
    for seed in seeds(10) {
        run(seed, Faults::default());
    }
}

/// The same while writes, flushes, reads and the making of files fail now and then.
#[test]
fn failing_disks() {
    for seed in seeds(10) {
        run(seed, Faults { commits: 30, prepares: 30, reads: 30, ..Faults::default() });
    }
}

/// With this seed cleaning reads into the blank rest of a segment whose successor has gone, after its last message has
/// died.
#[test]
fn a_segment_of_unknown_length_is_cleaned() {
    run(109, Faults { commits: 30, prepares: 30, reads: 30, ..Faults::default() });
}

/// Streams with limits, times, ids and retention of all kinds, and consumers with members and pull requests, keep to
/// the model through crashes: duplicates are recognised, nothing that was acknowledged for good comes again, and
/// everything else does.
#[test]
fn all_configurations() {
    let (duplicates, redeliveries) =
        seeds(10).map(|seed| run_rich(seed, Faults::default())).fold((0, 0), |sum, of| (sum.0 + of.0, sum.1 + of.1));
    assert!(!are_fixed() || duplicates > 0 && redeliveries > 0, "{duplicates} duplicates, {redeliveries} redeliveries");
}

/// The same while writes, flushes, reads and the making of files fail now and then.
#[test]
fn all_configurations_on_failing_disks() {
    for seed in seeds(10) {
        run_rich(seed, Faults { commits: 30, prepares: 30, reads: 30, ..Faults::default() });
    }
}

/// Publishes what may have to wait for a read.
fn publish_when_settled(world: &mut World, of: StreamId, message: &Inbound<'_>) {
    while let Err(refused) = world.store.publish(&Clock::at(world.now), of, message) {
        assert_eq!(refused.why, stream::RefusalReason::Unsettled);
        world.settle();
    }
}

/// The markers of one settle fill several segments, whose batches are flushed one by one.
#[test]
fn a_burst_of_markers_is_committed_batch_by_batch() {
    let mut world = World::new(6, Faults::default(), Shape::Bare);
    let marker = stream::Marker { headers: "NATS/1.0\r\n\r\n".into(), lifetime: 1 << 50, not_after: Vec::new() };
    let config = stream::Config { allow_expiry: true, marker: Some(Box::new(marker)), ..Default::default() };
    let of = world.store.create_stream(&Clock::at(world.now), config, b"").0;
    let expires = Some(world.now + 100_000_000_000);
    for key in 0..1000 {
        let subject = format!("{key:04000}");
        publish_when_settled(&mut world, of, &Inbound { subject: subject.as_bytes(), expires, ..Default::default() });
    }
    world.settle();
    world.now += 101_000_000_000;
    world.settle();
    let state = world.store.state(of).unwrap().expect("it has settled");
    assert_eq!((state.first_seq, state.last_seq), (1001, 2000));
}

/// Messages that never expire do not hide a later one from the greatest age.
#[test]
fn age_goes_on_behind_many_exempt_messages() {
    let mut world = World::new(7, Faults::default(), Shape::Bare);
    let config = stream::Config { allow_expiry: true, max_age: Some(100_000_000_000), ..Default::default() };
    let of = world.store.create_stream(&Clock::at(world.now), config, b"").0;
    for expires in std::iter::repeat_n(Some(stream::NEVER), 3000).chain([None]) {
        publish_when_settled(&mut world, of, &Inbound { subject: b"s", expires, ..Default::default() });
    }
    world.settle();
    world.now += 101_000_000_000;
    world.settle();
    assert_eq!(world.store.state(of).unwrap().map(|state| state.messages), Some(3000));
}

/// The numbers of a stream are told although thousands of messages that replace its oldest ones are always under way.
#[test]
fn state_is_told_under_a_flood() {
    const KEYS: u64 = 3000;
    for (seed, max_messages, max_per_subject) in
        (0..16).flat_map(|seed| [(seed, Some(KEYS), None), (seed, None, Some(1))])
    {
        let mut world = World::new(seed, Faults::default(), Shape::Bare);
        let config = stream::Config { max_messages, max_per_subject, ..Default::default() };
        let of = world.store.create_stream(&Clock::at(world.now), config, b"").0;
        let flood = |world: &mut World, count: u64| {
            let (now, last) = (Clock::at(world.now), world.store.draft(of).unwrap().last_seq());
            for subject in (last..last + count).map(|key| format!("{:04}", key % KEYS)) {
                let message = Inbound { subject: subject.as_bytes(), ..Default::default() };
                if world.store.throttles_publishers(&now, of) {
                    break;
                }
                world.store.publish(&now, of, &message).unwrap();
            }
            world.now += 25 * MS;
        };
        flood(&mut world, KEYS);
        world.settle();
        let (before, mut query) = (world.store.state(of).unwrap().unwrap(), StateQuery::default());
        let asked = world.now;
        let state = (0..200).find_map(|round| {
            flood(&mut world, 1500);
            world.step();
            (round >= 10)
                .then(|| world.store.reported_state(&Clock::at(world.now), of, false, &mut query).unwrap())
                .flatten()
        });
        let state = state.unwrap_or_else(|| panic!("seed {seed}: the state is not told"));
        assert_eq!((state.messages, state.subjects), (KEYS, KEYS), "seed {seed}");
        let is_outrun = world.options.cache_bytes < 1 << 20 && world.now - asked > 1000 * MS;
        assert!(state.bytes == before.bytes || is_outrun, "seed {seed}: {state:?}");
        assert!(state.first_time.is_some());
    }
}

/// Publishes so many messages unless the stream asks to wait, and lets 5 ms pass. Returns how many it has taken.
fn flood_at_pace(world: &mut World, of: StreamId, count: usize, payload: &[u8]) -> usize {
    let (now, message) = (Clock::at(world.now), Inbound { subject: b"s", payload, ..Default::default() });
    let mut publish = || {
        !world.store.throttles_publishers(&now, of) && world.store.publish(&now, of, &message).map(|_| true).unwrap()
    };
    let taken = (0..count).take_while(|_| publish()).count();
    world.step();
    world.now += 5 * MS;
    taken
}

/// With a small cache, the disk has no time to read for all that such a flood removes.
#[test]
fn removals_that_outrun_the_disk_throttle_the_publishers_and_are_reported() {
    const KEPT: u64 = 20_000;
    const STEP: usize = 3000;
    /// With the subject, and what each message counts for.
    const SIZE: u64 = 131;
    let by_count = stream::Config { max_messages: Some(KEPT), ..Default::default() };
    let by_bytes = stream::Config { max_bytes: Some(KEPT * SIZE), ..Default::default() };
    let by_age = stream::Config { max_age: Some(30 * MS), ..Default::default() };
    let (mut waits, mut inexact) = (0, 0);
    for (seed, config) in (0..16).flat_map(|seed| [&by_count, &by_bytes, &by_age].map(|config| (seed, config))) {
        let mut world = World::new(seed, Faults::default(), Shape::Bare);
        let of = world.store.create_stream(&Clock::at(world.now), config.clone(), b"").0;
        let mut flood = |world: &mut World| {
            waits += usize::from(flood_at_pace(world, of, STEP, &[0; 100]) < STEP);
            let bytes = world.store.draft(of).unwrap().bytes();
            assert!(bytes < KEPT * SIZE + (12 << 20), "seed {seed}: {bytes} bytes count");
        };
        (0..150).for_each(|_| flood(&mut world));
        let (asked, mut query) = (world.now, StateQuery::default());
        let state = (0..400).find_map(|_| {
            flood(&mut world);
            world.store.reported_state(&Clock::at(world.now), of, true, &mut query).unwrap()
        });
        let state = state.unwrap_or_else(|| panic!("seed {seed}: it is not told within two seconds"));
        assert!(state.last_seq > 10 * STEP as u64, "seed {seed}: {state:?}");
        assert_eq!(state.first_time.is_some(), state.messages > 0, "seed {seed}: {state:?}");
        assert_eq!(state.messages, state.last_seq + 1 - state.first_seq, "seed {seed}");
        assert!(state.bytes >= state.messages * SIZE, "seed {seed}: {state:?}");
        if state.bytes > state.messages * SIZE {
            assert!(world.now - asked >= 1000 * MS, "seed {seed}: exact numbers are waited for");
            inexact += 1;
        }
    }
    assert!(waits > 0 && inexact > 0, "the disk has always kept up");
}

/// Large old messages take long to read for, but the new small ones do not outrun that.
#[test]
fn a_lowered_limit_throttles_no_publisher_and_is_reported_exactly() {
    let mut world = World::new(0, Faults::default(), Shape::Bare);
    let of = world.store.create_stream(&Clock::at(world.now), stream::Config::default(), b"").0;
    for _ in 0..200 {
        flood_at_pace(&mut world, of, 1, &[0; 300_000]);
        world.settle();
    }
    world.store.cache.clear();
    let config = stream::Config { max_messages: Some(10), ..Default::default() };
    world.store.update_stream(&Clock::at(world.now), of, config, b"").unwrap();
    let (asked, mut query) = (world.now, StateQuery::default());
    let state = (0..5000).find_map(|_| {
        assert_eq!(flood_at_pace(&mut world, of, 200, &[0; 100]), 200);
        world.now += 20 * MS;
        world.store.reported_state(&Clock::at(world.now), of, false, &mut query).unwrap()
    });
    assert_eq!(state.map(|state| (state.messages, state.bytes)), Some((10, 1310)));
    assert!(world.now - asked > 5000 * MS, "it has caught up within {} ns", world.now - asked);
}

#[test]
fn publishers_wait_a_second_at_a_time_when_no_read_ends() {
    let mut world = World::new(0, Faults::default(), Shape::Bare);
    let of = world.store.create_stream(&Clock::at(world.now), stream::Config::default(), b"").0;
    flood_at_pace(&mut world, of, 20_000, &[0; 100]);
    world.settle();
    world.store.cache.clear();
    let config = stream::Config { max_messages: Some(10), ..Default::default() };
    world.store.update_stream(&Clock::at(world.now), of, config, b"").unwrap();
    let large = Inbound { subject: b"s", payload: &[0; 1 << 20], ..Default::default() };
    let held = Vec::from_iter((0..40).map(|_| {
        world.now += 50 * MS;
        let now = Clock::at(world.now);
        if !world.store.throttles_publishers(&now, of) {
            world.store.publish(&now, of, &large).unwrap();
        }
        world.store.turn(&now, &mut Quiet, &mut Vec::new());
        world.store.throttles_publishers(&now, of)
    }));
    let phases = Vec::from_iter(held.chunk_by(|one, next| one == next).map(|phase| (phase[0], phase.len())));
    assert!(matches!(phases[..], [(false, 7..), (true, 20), (false, 1), (true, _)]), "{phases:?}");
}

/// Each stream that reads holds buffers. One that cannot get on keeps the others waiting only for a while.
#[test]
fn few_streams_read_for_their_removals_at_a_time() {
    let mut world = World::new(0, Faults::default(), Shape::Bare);
    world.store.cache.set_limit(1 << 20);
    let streams = [(); 8].map(|()| world.store.create_stream(&Clock::at(world.now), Default::default(), b"").0);
    for of in streams {
        flood_at_pace(&mut world, of, 3000, &[0; 200]);
        world.settle();
    }
    world.store.cache.clear();
    let config = stream::Config { max_messages: Some(10), ..Default::default() };
    streams
        .iter()
        .for_each(|of| _ = world.store.update_stream(&Clock::at(world.now), *of, config.clone(), b"").unwrap());
    let mut requests = Vec::new();
    let mut reads_after = |world: &mut World, waited: i64| {
        world.now += waited;
        (0..10).for_each(|_| _ = world.store.turn(&Clock::at(world.now), &mut Quiet, &mut requests));
        let is_read =
            |it: &&Request| matches!(it, Request::Read { .. } | Request::Index { task: IndexTask::Read { .. }, .. });
        requests.iter().filter(is_read).count()
    };
    let [first, soon, later] = [0, 1000 * MS, 1000 * MS].map(|waited| reads_after(&mut world, waited));
    assert!((1..=2).contains(&first) && soon == first && later > first, "{first}, {soon} and {later} reads");
    world.disk.submit(&mut requests);
    world.settle();
    for of in streams {
        assert_eq!(world.store.state(of).unwrap().map(|state| state.bytes), Some(10 * 231));
    }
}

/// The limit on bytes holds roughly also while the oldest messages of subjects are looked for.
#[test]
fn crowded_subjects_do_not_suspend_the_other_limits() {
    const MAX: u64 = 200_000;
    let mut world = World::new(9, Faults::default(), Shape::Bare);
    let config = stream::Config { max_per_subject: Some(100), max_bytes: Some(MAX), ..Default::default() };
    let of = world.store.create_stream(&Clock::at(world.now), config, b"").0;
    for (subject, bytes) in std::iter::repeat_n((b"a", 0), 110).chain(std::iter::repeat_n((b"b", 10_000), 90)) {
        publish_when_settled(&mut world, of, &Inbound { subject, payload: &vec![0; bytes], ..Default::default() });
        assert!(world.store.draft(of).unwrap().bytes() < MAX + MAX / 4);
    }
}

/// After a lower limit, publishes crowd subjects faster than their oldest messages are read.
#[test]
fn crowded_subjects_do_not_suspend_state_and_expiry() {
    const SUBJECTS: u64 = 100;
    let mut world = World::new(9, Faults::default(), Shape::Bare);
    world.options.cache_bytes = 100_000;
    world.restart(true);
    let config = stream::Config { allow_expiry: true, ..Default::default() };
    let of = world.store.create_stream(&Clock::at(world.now), config.clone(), b"").0;
    let publish = |world: &mut World, number: u64, expires| {
        let subject = (number % SUBJECTS).to_string();
        let message = Inbound { subject: subject.as_bytes(), payload: &[0; 1000], expires, ..Default::default() };
        world.store.publish(&Clock::at(world.now), of, &message).unwrap().seq
    };
    for number in 0..70 * SUBJECTS {
        publish(&mut world, number, None);
    }
    world.settle();
    let config = stream::Config { max_per_subject: Some(60), ..config };
    world.store.update_stream(&Clock::at(world.now), of, config, b"").unwrap();
    let expires = Some(world.now + 500_000_000);
    let (brief, mut barrier) = (publish(&mut world, 0, expires), Barrier::default());
    let is_served = (0..300).any(|round| {
        for number in round * 10..(round + 1) * 10 {
            publish(&mut world, number, None);
        }
        world.now += 10_000_000;
        (0..2).for_each(|_| world.step());
        round >= 10
            && world.store.state_after(of, &mut barrier).unwrap().is_some()
            && !world.store.streams.will_live(of, brief)
    });
    assert!(is_served, "{}", world.describe());
}

/// Many subjects have lost their last message, and the one before it lies far back.
#[test]
fn searches_for_last_messages_do_not_suspend_the_age_limit() {
    const SECOND: i64 = 1_000_000_000;
    let mut world = World::new(9, Faults::default(), Shape::Bare);
    let of = world.store.create_stream(&Clock::at(world.now), stream::Config::default(), b"").0;
    let publish = |world: &mut World, prefix: &str, count: u64| {
        for subject in (0..count).map(|number| format!("{prefix}.{number}")) {
            let message = Inbound { subject: subject.as_bytes(), payload: &[0; 1000], ..Default::default() };
            world.store.publish(&Clock::at(world.now), of, &message).unwrap();
        }
    };
    publish(&mut world, "old", 2000);
    world.now += 100 * SECOND;
    for (prefix, count) in [("twice", 400), ("between", 3000), ("twice", 400)] {
        publish(&mut world, prefix, count);
    }
    world.settle();
    for seq in 5401..=5800 {
        world.store.remove(&Clock::at(world.now), of, seq).unwrap();
    }
    let config = stream::Config { max_age: Some(50 * SECOND), ..Default::default() };
    world.store.update_stream(&Clock::at(world.now), of, config, b"").unwrap();
    let state = (0..200).find_map(|_| {
        world.step();
        world.store.state(of).unwrap()
    });
    assert_eq!(state.map(|state| state.messages), Some(3400));
}
