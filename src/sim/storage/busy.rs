//! Streams on which much happens: at their limits, with many consumers, in groups, and copied from others.

use std::num::NonZeroU32;

use super::disk::Faults;
use super::world::{Shape, World};
use crate::base::clock::{Clock, Time};
use crate::storage::consumer::{self, AckPolicy, Delivery, Origin, PullRequest, Target};
use crate::storage::log::{Durable, Message, StreamId};
use crate::storage::store::Messages;
use crate::storage::store::{ConsumerKey, Got, Notice, Outlet, consumers_served};
use crate::storage::stream::{self, Inbound, Numbering, Retention, Stamp};

/// Notes what is delivered.
#[derive(Debug, Default)]
struct Receiver {
    got: Vec<(ConsumerKey, u64, u64)>,
}

impl Outlet for Receiver {
    fn deliver(&mut self, consumer: ConsumerKey, _: Target, message: &Message<'_>, delivery: &Delivery) {
        self.got.push((consumer, message.seq, delivery.num_pending));
    }

    fn event(&mut self, _: ConsumerKey, _: consumer::Event) {}

    fn flushed(&mut self, _: &Durable) {}

    fn notice(&mut self, _: &Notice) {}
}

impl Receiver {
    /// A turn, and one answer of the disk.
    fn step(&mut self, world: &mut World) {
        let mut requests = Vec::new();
        world.store.turn(&Clock::at(world.now), self, &mut requests);
        world.disk.submit(&mut requests);
        if let Some((id, outcome)) = world.disk.step() {
            world.store.completed(&Clock::at(world.now), id, outcome, self);
        }
        world.now += 1000;
    }
}

fn stream(world: &mut World, config: stream::Config) -> StreamId {
    config.validate().expect("a sound configuration");
    world.store.create_stream(&Clock::at(world.now), config, b"").0
}

fn publish(world: &mut World, of: StreamId, subject: &str, payload: &[u8]) -> u64 {
    let message = Inbound { subject: subject.as_bytes(), payload, ..Default::default() };
    world.store.publish(&Clock::at(world.now), of, &message).expect("there is room").seq
}

fn consumer(world: &mut World, of: StreamId, filters: &[&str]) -> ConsumerKey {
    let filters = filters.iter().map(|filter| (*filter).to_owned()).collect();
    let config = consumer::Config { filters, ack: AckPolicy::None, ..Default::default() };
    let made = world.store.create_consumer(&Clock::at(world.now), of, config, Origin::at(1), b"");
    made.expect("a valid consumer").expect("the stream is there").0
}

/// A consumer with a filter gets its messages although each publish pushes an older one out, and knows how many are
/// left.
#[test]
fn a_full_stream_serves_consumers_with_filters() {
    for durability in [stream::Durability::Flushed, stream::Durability::Memory] {
        let mut world = World::new(5, Faults::default(), Shape::Bare);
        let config = stream::Config { max_messages: Some(900), durability, ..Default::default() };
        let of = stream(&mut world, config);
        let subjects = ["a", "b", "c"];
        let mut receiver = Receiver::default();
        let mut last = 0;
        let mut go_on = |world: &mut World, receiver: &mut Receiver| {
            for subject in subjects {
                last = publish(world, of, subject, &[7; 100]);
            }
            (0..10).for_each(|_| receiver.step(world));
            last
        };
        for _ in 0..400 {
            go_on(&mut world, &mut receiver);
        }
        let (early, late) = (consumer(&mut world, of, &["b"]), consumer(&mut world, of, &["a", "c"]));
        for key in [early, late] {
            world.store.join(&Clock::at(world.now), key, 1_000_000).expect("there is room");
        }
        let mut end = 0;
        for _ in 0..100 {
            end = go_on(&mut world, &mut receiver);
        }
        for (key, each) in [(early, 1), (late, 2)] {
            let got = receiver.got.iter().filter(|(of, ..)| *of == key).map(|(_, seq, _)| *seq).collect::<Vec<_>>();
            assert!(got.is_sorted() && got.len() > 200 * each, "{durability:?}: {} messages", got.len());
            assert!(got.last().is_some_and(|seq| *seq + 30 > end), "{durability:?}: {:?} of {end}", got.last());
        }
        // At rest the number is exact.
        (0..50).for_each(|_| receiver.step(&mut world));
        assert_eq!(receiver.got.iter().rfind(|(of, ..)| *of == early).map(|(.., left)| *left), Some(0));
        let idle = consumer(&mut world, of, &["b"]);
        for _ in 0..50 {
            go_on(&mut world, &mut receiver);
        }
        (0..50).for_each(|_| receiver.step(&mut world));
        assert_eq!(world.store.streams.consumer_info(idle).map(|info| info.num_pending), Some(300), "{durability:?}");
    }
}

/// What a publish, its flush and an acknowledgement cost does not grow with consumers that want other messages.
#[test]
fn other_consumers_cost_nothing() {
    let served = |others: usize, retention: Retention| {
        let mut world = World::new(6, Faults::default(), Shape::Bare);
        let config = stream::Config { retention, max_messages: Some(50), ..Default::default() };
        let of = stream(&mut world, config);
        let mut receiver = Receiver::default();
        for number in 0..others {
            consumer(&mut world, of, &[&format!("other.{number}.*")]);
        }
        let config = consumer::Config { filters: vec!["mine.*".to_owned()], ..Default::default() };
        let made = world.store.create_consumer(&Clock::at(world.now), of, config, Origin::at(1), b"");
        let key = made.expect("a valid consumer").expect("the stream is there").0;
        (0..20).for_each(|_| receiver.step(&mut world));
        let ask = PullRequest::of(NonZeroU32::new(1000).expect("not zero"));
        world.store.pull(&Clock::at(world.now), key, ask).expect("is accepted").expect("is there");
        consumers_served(|| {
            for _ in 0..100 {
                let seq = publish(&mut world, of, "mine.x", b"");
                (0..4).for_each(|_| receiver.step(&mut world));
                let now = Clock::at(world.now).tick();
                let acknowledged = world.store.with_consumer(key, |consumer| consumer.ack(now, seq));
                assert!(acknowledged.is_some());
                (0..4).for_each(|_| receiver.step(&mut world));
            }
            assert_eq!(receiver.got.len(), 100, "{retention:?}");
        })
    };
    for retention in [Retention::Limits, Retention::Interest, Retention::WorkQueue] {
        let (few, many) = (served(20, retention), served(2000, retention));
        assert_eq!(few, many, "{retention:?}");
    }
}

/// Messages of all sizes count together or not at all, and can be read, before and after the store is opened again.
#[test]
fn groups_take_large_messages() {
    let sizes = [10, 700_000, 20, 300_000, 300_000, 0];
    for clean in [true, false] {
        let mut world = World::new(8, Faults::default(), Shape::Bare);
        let of = stream(&mut world, stream::Config::default());
        let payloads = sizes.map(|bytes: usize| (0..bytes).map(|at| (at * bytes) as u8).collect::<Vec<_>>());
        let messages =
            payloads.each_ref().map(|payload| Inbound { subject: b"s", payload: &payload[..], ..Default::default() });
        let last =
            world.store.append(&Clock::at(world.now), of, Messages::Batch(&messages), None).expect("there is room").seq;
        assert_eq!(last, sizes.len() as u64);
        world.settle();
        for _ in 0..2 {
            for (seq, payload) in (1..).zip(&payloads) {
                let (_, stored) = world.get(of, seq).expect("is there");
                assert!(stored == *payload, "{seq} has {} bytes", stored.len());
            }
            world.restart(clean);
        }
        // A group that was not flushed as a whole does not count.
        world.store.append(&Clock::at(world.now), of, Messages::Batch(&messages), None).expect("there is room");
        world.turn();
        world.restart(false);
        let there = world.store.stream(of).expect("is there").last_seq();
        assert!(there == last || there == 2 * last, "{there} messages");
    }
}

/// The snapshot of a stream with many subjects is written in slices. What happens to the stream between them is there
/// after a crash, once.
#[test]
fn work_goes_on_between_the_slices_of_a_snapshot() {
    const SUBJECTS: u64 = 20_000;
    let mut world = World::new(10, Faults::default(), Shape::Bare);
    let of = stream(&mut world, stream::Config { max_per_subject: Some(1), ..Default::default() });
    let name = |number: u64| format!("a.subject.with.a.long.name.{number}");
    for number in 0..SUBJECTS {
        publish(&mut world, of, &name(number), b"");
        if !world.store.has_room() {
            world.settle();
        }
    }
    // Each pushes out an older one, and the log grows until checkpoints are due.
    let (mut number, mut slices) = (0, 0);
    while slices < 30 {
        publish(&mut world, of, &name(number % SUBJECTS), &[1; 2000]);
        number += 1;
        slices += u64::from(world.store.log().is_checkpointing());
        world.step();
        if !world.store.has_room() {
            world.settle();
        }
    }
    world.settle();
    let state = |world: &mut World| world.store.state(of).expect("is there").expect("is settled");
    let before = state(&mut world);
    assert_eq!((before.messages, before.last_seq), (SUBJECTS, SUBJECTS + number));
    world.restart(false);
    world.settle();
    let after = state(&mut world);
    assert_eq!((after.messages, after.last_seq, after.bytes), (before.messages, before.last_seq, before.bytes));
}

/// Schedules and markers are stored while a rollup waits for its search, which must not begin again for each.
#[test]
fn a_rollup_gets_its_turn_among_other_messages() {
    for durability in [stream::Durability::Flushed, stream::Durability::Memory] {
        let mut world = World::new(11, Faults::default(), Shape::Bare);
        let of = stream(&mut world, stream::Config { durability, ..Default::default() });
        for number in 0..5000 {
            publish(&mut world, of, ["a", "b"][number % 2], &[1; 1000]);
        }
        let rollup = Inbound { subject: b"a", rollup: stream::Rollup::Subject, ..Default::default() };
        let mut others = 2500;
        while world.store.publish(&Clock::at(world.now), of, &rollup).is_err() {
            assert!(others < 3500, "{durability:?}: the rollup is still waiting");
            for subject in ["a", "b"] {
                publish(&mut world, of, subject, b"");
            }
            others += 1;
            world.step();
        }
        world.settle();
        assert_eq!(world.store.stream(of).map(stream::Stream::messages), Some(others + 1), "{durability:?}");
    }
}

/// A copy gets the numbers and times of its original, with its gaps, and goes on from there.
#[test]
fn copies_keep_numbers_and_times() {
    let mut world = World::new(9, Faults::default(), Shape::Bare);
    let original = stream(&mut world, stream::Config::default());
    for index in 0..60 {
        publish(&mut world, original, &format!("s.{}", index % 7), &vec![index; usize::from(index) * 100]);
        world.now += 1_000_000;
    }
    world.settle();
    for seq in [1, 2, 20, 21, 22, 40] {
        world.store.remove(&Clock::at(world.now), original, seq).expect("is there");
    }
    let copy = stream(&mut world, stream::Config::default());
    world.settle();
    world.now += 1_000_000_000;
    let read = |world: &mut World, of: StreamId, seq: u64| {
        let mut found: Option<(Time, Vec<u8>, Vec<u8>)> = None;
        for _ in 0..1000 {
            let take = |message: &Message<'_>| {
                found = Some((message.time, message.subject.to_vec(), message.payload.to_vec()));
            };
            match world.store.get(of, seq, take) {
                Ok(Got::Later) => world.step(),
                _ => break,
            }
        }
        found
    };
    for seq in 1..=60 {
        let Some((time, subject, payload)) = read(&mut world, original, seq) else { continue };
        let message = Inbound { subject: &subject, payload: &payload, ..Default::default() };
        let entry = Inbound { numbering: Numbering::Copied(Stamp { seq, time }), ..message };
        let now = Clock::at(world.now);
        assert_eq!(world.store.publish(&now, copy, &entry).map(|admitted| admitted.seq), Ok(seq));
        assert!(world.store.publish(&now, copy, &entry).is_err(), "{seq} is there already");
    }
    world.settle();
    for _ in 0..2 {
        for seq in 1..=60 {
            assert_eq!(read(&mut world, copy, seq), read(&mut world, original, seq), "{seq}");
        }
        let messages = |of| world.store.stream(of).map(stream::Stream::messages);
        assert_eq!((messages(copy), messages(original)), (Some(54), Some(54)));
        world.restart(false);
    }
    assert_eq!(publish(&mut world, copy, "s", b""), 61);
}
