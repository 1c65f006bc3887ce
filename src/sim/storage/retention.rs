//! Streams that keep messages only as long as a consumer needs them.

use std::num::NonZeroU32;

use super::disk::Faults;
use super::world::{Shape, World};
use crate::base::clock::{Clock, Tick};
use crate::storage::consumer::{self, Origin, PullRequest};
use crate::storage::log::StreamId;
use crate::storage::store::ConsumerKey;
use crate::storage::stream::{self, Inbound, Retention};

/// A stream with a consumer for each filter, and 300 messages of 1 KiB on `s.0`, `s.1` and `s.2` in turn.
fn filled(retention: Retention, filters: &[&str]) -> (World, StreamId, Vec<ConsumerKey>) {
    let mut world = World::new(3, Faults::default(), Shape::Plain);
    let config = stream::Config { retention, ..Default::default() };
    let of = world.store.create_stream(&Clock::at(world.now), config, b"").0;
    let mut consumers = Vec::new();
    for filter in filters {
        let config = consumer::Config { filters: vec![(*filter).to_owned()], ..Default::default() };
        let made = world
            .store
            .create_consumer(&Clock::at(world.now), of, config, Origin::at(1), b"")
            .expect("a valid consumer");
        consumers.push(made.expect("the stream is there").0);
    }
    for index in 0..300 {
        let (subject, payload) = (format!("s.{}", index % 3), vec![index as u8; 1024]);
        let message = Inbound { subject: subject.as_bytes(), payload: &payload, ..Default::default() };
        world.store.publish(&Clock::at(world.now), of, &message).expect("is taken");
        if index % 10 == 0 {
            world.settle();
        }
    }
    world.settle();
    (world, of, consumers)
}

/// A consumer takes and acknowledges everything it wants.
fn consume(world: &mut World, key: ConsumerKey) {
    let ask = PullRequest::of(NonZeroU32::new(1000).expect("not zero"));
    world.store.pull(&Clock::at(world.now), key, ask).expect("is accepted").expect("is there");
    for _ in 0..1000 {
        world.step();
        let waiting = world.store.consumer(key).expect("is there").ack_pending().map(|(seq, ..)| seq);
        for seq in waiting.collect::<Vec<_>>() {
            world.store.with_consumer(key, |consumer| consumer.ack(Tick::new(world.now), seq));
        }
    }
    world.settle();
}

fn messages(world: &mut World, of: StreamId) -> u64 {
    for _ in 0..1000 {
        if let Some(state) = world.store.state(of).expect("is there") {
            return state.messages;
        }
        world.step();
    }
    panic!("the numbers of the stream are never known")
}

/// Asks for a purge until it is done; how many messages it has removed.
fn purged(world: &mut World, of: StreamId, purge: &stream::Purge<'_>) -> Option<u64> {
    (0..100_000).find_map(|_| {
        world.step();
        world.store.purge(&Clock::at(world.now), of, purge).expect("is no error").map(|purged| purged.count)
    })
}

/// What one consumer has acknowledged goes, whether another one, which does not want it, has ever asked for anything;
/// what nobody wants of a work queue stays.
#[test]
fn consumers_with_filters_share_a_work_queue() {
    let (mut world, of, consumers) = filled(Retention::WorkQueue, &["s.0", "s.1"]);
    consume(&mut world, consumers[0]);
    assert_eq!(messages(&mut world, of), 200);
    world.restart(false);
    assert_eq!(messages(&mut world, of), 200);
    consume(&mut world, consumers[1]);
    assert_eq!(messages(&mut world, of), 100);
}

/// A message stays for the consumers that want it, and for no others.
#[test]
fn consumers_with_filters_share_a_stream_by_interest() {
    let (mut world, of, consumers) = filled(Retention::Interest, &["s.0", "s.1", "s.*", "s.2"]);
    consume(&mut world, consumers[0]);
    assert_eq!(messages(&mut world, of), 300, "another one wants them");
    consume(&mut world, consumers[2]);
    assert_eq!(messages(&mut world, of), 200, "two have not come to theirs");
    // The subjects have to be read from the disk.
    world.restart(true);
    world.store.delete_consumer(&Clock::at(world.now), consumers[1], &mut world.protocol).expect("is there");
    assert_eq!(messages(&mut world, of), 100);
    world.restart(false);
    assert_eq!(messages(&mut world, of), 100);
    consume(&mut world, consumers[3]);
    assert_eq!(messages(&mut world, of), 0);
}

/// Each deletion asks for a review of the whole backlog, which takes several turns.
#[test]
fn consumers_that_come_and_go_hold_up_neither_numbers_nor_removals() {
    const BACKLOG: u64 = 5000;
    let (mut world, of, consumers) = filled(Retention::Interest, &["s.*", "last"]);
    for subject in std::iter::repeat_n(&b"s.0"[..], BACKLOG as usize).chain([&b"last"[..]]) {
        world.store.publish(&Clock::at(world.now), of, &Inbound { subject, ..Default::default() }).expect("is taken");
        if !world.store.has_room() {
            world.settle();
        }
    }
    world.settle();
    let mut leaving = consumers[1];
    let is_told = (0..1000).any(|_| {
        let now = Clock::at(world.now);
        world.store.delete_consumer(&now, leaving, &mut world.protocol).expect("is there");
        let config = consumer::Config { filters: vec!["other".to_owned()], ..Default::default() };
        let made = world.store.create_consumer(&now, of, config, Origin::at(1), b"").expect("a valid consumer");
        leaving = made.expect("the stream is there").0;
        world.now += 10_000_000;
        world.step();
        world.store.state(of).expect("is there").is_some_and(|state| state.messages == 300 + BACKLOG)
    });
    assert!(is_told);
}

/// The last numbers of a stream may belong to messages that nobody wanted: a new consumer does not wait for those.
#[test]
fn a_consumer_is_counted_behind_what_nobody_wanted() {
    let (mut world, of, _) = filled(Retention::Interest, &["s.0"]);
    let message = Inbound { subject: b"other", unwanted: true, ..Default::default() };
    world.store.publish(&Clock::at(world.now), of, &message).expect("is taken");
    world.settle();
    let config = consumer::Config { filters: vec!["s.*".to_owned()], ..Default::default() };
    let made = world.store.create_consumer(&Clock::at(world.now), of, config, Origin::at(1), b"");
    let (key, _) = made.expect("a valid consumer").expect("the stream is there");
    world.settle();
    assert!(world.store.is_counted(key));
    assert_eq!(world.store.streams.consumer_info(key).expect("is there").num_pending, 300);
}

/// The messages of the last consumer go with it.
#[test]
fn the_last_consumer_ends() {
    let (mut world, of, consumers) = filled(Retention::Interest, &["s.1"]);
    world.store.delete_consumer(&Clock::at(world.now), consumers[0], &mut world.protocol).expect("is there");
    world.settle();
    world.restart(false);
    assert_eq!(messages(&mut world, of), 0);
}

/// A purge of some subjects that was given up is not taken up by the next one.
#[test]
fn a_purge_that_was_given_up_is_begun_anew() {
    let (mut world, of, _) = filled(Retention::Limits, &[]);
    world.restart(true);
    let purge = stream::Purge { filter: Some(b"s.*"), below: None, keep: 2 };
    let first = world.store.purge(&Clock::at(world.now), of, &purge).expect("is no error");
    assert!(first.is_none(), "{first:?}: it has to be read for");
    world
        .store
        .publish(&Clock::at(world.now), of, &Inbound { subject: b"s.9", ..Default::default() })
        .expect("is taken");
    assert_eq!((purged(&mut world, of, &purge), messages(&mut world, of)), (Some(299), 2));
    assert!(world.get(of, 300).is_some() && world.get(of, 301).is_some(), "the newest two are kept");
}

/// Another purge reads further on, where the newer messages are.
#[test]
fn slices_go_oldest_first_whatever_else_is_read() {
    let mut world = World::new(5, Faults::default(), Shape::Plain);
    let config = stream::Config { durability: stream::Durability::Memory, ..stream::Config::default() };
    let of = world.store.create_stream(&Clock::at(world.now), config, b"").0;
    for (subject, count) in [("key", 1), ("other", 1000), ("rare", 1), ("key", 20_000), ("rare", 1)] {
        let message = Inbound { subject: subject.as_bytes(), ..Default::default() };
        for _ in 0..count {
            world.store.publish(&Clock::at(world.now), of, &message).expect("is taken");
        }
    }
    world.settle();
    let mut filters = vec![&b"rare"[..], b"key"];
    while !filters.is_empty() {
        filters.retain(|filter| {
            let purge = stream::Purge { filter: Some(filter), ..stream::Purge::default() };
            world.store.purge(&Clock::at(world.now), of, &purge).expect("is no error").is_none()
        });
        let stream = world.store.stream(of).expect("is there");
        assert!(!stream.is_live(1) || stream.messages() > 21_000, "newer messages of the key have gone first");
        world.step();
    }
    assert_eq!(messages(&mut world, of), 1000);
}

/// A stream with so many messages, on `s.even` and `s.odd` in turn.
fn alternating(count: u64) -> (World, StreamId) {
    let mut world = World::new(5, Faults::default(), Shape::Plain);
    let of = world.store.create_stream(&Clock::at(world.now), stream::Config::default(), b"").0;
    for index in 0..count {
        let subject: &[u8] = if index % 2 == 0 { b"s.even" } else { b"s.odd" };
        world.store.publish(&Clock::at(world.now), of, &Inbound { subject, ..Default::default() }).expect("is taken");
        if !world.store.has_room() {
            world.settle();
        }
    }
    world.settle();
    (world, of)
}

/// A rollup removes in one entry, however much: here more than one record can tell.
#[test]
fn a_rollup_removes_scattered_messages() {
    const COUNT: u64 = 300_000;
    let (mut world, of) = alternating(COUNT);
    let rollup = Inbound { subject: b"s.even", rollup: stream::Rollup::Subject, ..Default::default() };
    while let Err(refused) = world.store.publish(&Clock::at(world.now), of, &rollup) {
        assert_eq!(refused.why, stream::RefusalReason::Unsettled);
        world.step();
    }
    while world.store.stream(of).expect("is there").is_live(1) {
        world.step();
    }
    world.disk.crash();
    world.open();
    let stream = world.store.stream(of).expect("is there");
    assert!((1..=COUNT + 1).all(|seq| stream.is_live(seq) == (seq % 2 == 0 || seq > COUNT)));
    assert_eq!(messages(&mut world, of), COUNT / 2 + 1);
}

/// A purge may remove every other message of many. It does so in slices, of which a crash leaves the older ones.
#[test]
fn a_purge_removes_scattered_messages() {
    const COUNT: u64 = 100_000;
    const KEEP: u64 = 10_000;
    let (mut world, of) = alternating(COUNT);
    let purge = stream::Purge { filter: Some(b"s.even"), below: Some(COUNT + 1), keep: KEEP };
    while world.store.stream(of).expect("is there").is_live(1) {
        assert_eq!(world.store.purge(&Clock::at(world.now), of, &purge), Ok(None));
        world.step();
    }
    world.disk.crash();
    world.open();
    let gone = COUNT - messages(&mut world, of);
    let stream = world.store.stream(of).expect("is there");
    assert!((1..COUNT / 4).contains(&gone), "{gone}");
    assert!((1..=COUNT).all(|seq| stream.is_live(seq) == (seq % 2 == 0 || seq > 2 * gone)));

    // What a delete has taken does not count among those that are kept, although it is not committed.
    world.store.remove(&Clock::at(world.now), of, COUNT - 1).expect("is there");
    assert_eq!(purged(&mut world, of, &purge), Some(COUNT / 2 - 1 - KEEP - gone));
    world.settle();
    for clean in [false, true] {
        world.disk.crash();
        world.open();
        assert_eq!(messages(&mut world, of), COUNT / 2 + KEEP);
        if clean {
            world.stop();
        }
    }
}

/// More messages than one slice removes expire while their stream is not served, by its age limit or by their own time.
#[test]
fn readers_wait_for_what_has_expired_meanwhile() {
    const LIFETIME: i64 = 100_000_000_000;
    for (by_age, is_disk_stuck) in [(true, false), (false, false), (true, true)] {
        let mut world = World::new(3, Faults::default(), Shape::Plain);
        let config = stream::Config { max_age: by_age.then_some(LIFETIME), allow_expiry: true, ..Default::default() };
        let of = world.store.create_stream(&Clock::at(world.now), config, b"").0;
        let made = world.store.create_consumer(&Clock::at(world.now), of, Default::default(), Origin::at(1), b"");
        let (key, _) = made.expect("a valid consumer").expect("the stream is there");
        let message =
            Inbound { subject: b"s", expires: (!by_age).then_some(world.now + LIFETIME), ..Default::default() };
        for _ in 0..50 {
            (0..200).for_each(|_| _ = world.store.publish(&Clock::at(world.now), of, &message).expect("is taken"));
            world.settle();
        }
        world.store.streams.hold_aging(of, true);
        world.now += 2 * LIFETIME;
        world.settle();

        world.store.streams.expire_before_reading(&Clock::at(world.now), of);
        assert!(!world.store.is_counted(key) && !world.store.is_current(of, &mut Default::default()));
        let has_ended = (0..20_000).any(|_| {
            if is_disk_stuck {
                world.now += LIFETIME / 100;
                world.turn();
            } else {
                world.step();
            }
            world.store.is_counted(key)
        });
        assert!(has_ended, "readers wait for ever");
        let left = world.store.streams.consumer_info(key).expect("is there").num_pending;
        assert_eq!(left, if is_disk_stuck { 10_000 } else { 0 });
    }
}

#[test]
fn a_rollup_does_not_wait_for_the_commit_of_what_it_replaces() {
    let (mut world, of, _) = filled(Retention::Limits, &[]);
    let mut publish = |subject: &[u8], rollup| {
        let message = Inbound { subject, rollup, ..Default::default() };
        world.store.publish(&Clock::at(world.now), of, &message).expect("is taken at once");
    };
    [b"a", b"b"].repeat(4).into_iter().for_each(|subject| publish(subject, stream::Rollup::Nothing));
    publish(b"a", stream::Rollup::Subject);
    assert_eq!(messages(&mut world, of), 305);
}
