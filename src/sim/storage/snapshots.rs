//! Snapshots that take many turns, while their streams change, end, or the power fails.

use super::disk::Faults;
use super::stream::Sent;
use super::world::{Shape, World, subject_of};
use crate::base::clock::Clock;
use crate::sim::seeds::seeds;
use crate::storage::log::StreamId;

use crate::storage::stream::{Config, Inbound, Purge};

/// Seeds of the world that are multiples of this encode one subject in a turn.
const ONE_BY_ONE: u64 = 3;

/// Has a checkpoint begin, and goes on until it is in the middle of the subjects of a stream.
fn reach_snapshot(world: &mut World, of: StreamId) {
    world.store.clean_all(&Clock::at(world.now));
    let is_reached = (0..20_000).any(|_| {
        world.step();
        world.store.checkpoints.snapshot_under_way() == Some(of)
    });
    assert!(is_reached, "{}: no snapshot is taken", world.context);
}

fn publish_to_any(world: &mut World, subjects: u8) {
    let message = Sent { subject: subject_of(world.rng.u8(..subjects)), payload: 8, ..Sent::default() };
    let payload = world.rng.u64(..).to_le_bytes().to_vec();
    world.publish(0, &message, payload);
}

#[test]
fn a_stream_changes_during_its_snapshot() {
    for seed in seeds(12) {
        let mut world = World::new(seed.wrapping_mul(ONE_BY_ONE), Faults::default(), Shape::Plain);
        for life in 0..3 {
            world.context = format!("seed {seed}, life {life}");
            world.settle();
            (0..80).for_each(|_| publish_to_any(&mut world, 40));
            world.settle();
            let of = world.streams[0].of;
            if world.store.state(of).unwrap().is_none_or(|state| state.subjects < 2) {
                continue;
            }
            reach_snapshot(&mut world, of);
            // The end comes within the snapshot, soon behind it, or within the next one.
            for _ in 0..world.rng.usize(..150) {
                match world.rng.u8(..40) {
                    0 => drop(world.purge_all(0)),
                    1..10 => world.act(),
                    _ => publish_to_any(&mut world, 60),
                }
                world.step();
            }
            let clean = world.rng.u8(..5) == 0;
            world.restart_and_clean(clean);
        }
    }
}

/// The ids take several pieces of the snapshot, and more come while it is written.
#[test]
fn many_ids_are_encoded_over_many_turns_and_outlast_a_crash() {
    let mut world = World::new(3, Faults::default(), Shape::Bare);
    let config = Config { max_messages: Some(10), duplicate_window: 1 << 50, ..Config::default() };
    let of = world.store.create_stream(&Clock::at(world.now), config, b"meta").0;
    let publish = |world: &mut World, id: u64| {
        let message = Inbound { subject: b"s", id: Some(id.into()), ..Inbound::default() };
        loop {
            match world.store.publish(&Clock::at(world.now), of, &message) {
                Ok(admitted) => return (admitted.seq, admitted.duplicate),
                Err(_) => world.step(),
            }
        }
    };
    let mut last = 70_000;
    (1..=last).for_each(|id| _ = publish(&mut world, id));
    world.settle();
    reach_snapshot(&mut world, of);
    while world.store.checkpoints.snapshot_under_way() == Some(of) {
        last += 1;
        publish(&mut world, last);
        world.step();
    }
    assert!(last > 70_004, "{last}");
    world.settle();
    world.disk.crash();
    assert_eq!(world.open().senseless, 0);
    (1..=last).for_each(|id| assert_eq!(publish(&mut world, id), (id, true)));
}

/// The snapshot has several chunks, and the opening that follows has nothing else to begin with.
#[test]
fn a_checkpoint_holds_although_its_stream_is_purged_updated_or_deleted() {
    for case in 0..4 {
        let mut world = World::new(3, Faults::default(), Shape::Bare);
        world.options.snapshot_step_bytes = 1;
        world.restart(true);
        let config = Config { max_per_subject: Some(3), ..Config::default() };
        let of = world.store.create_stream(&Clock::at(world.now), config, b"meta").0;
        let publish = |world: &mut World, key: usize| {
            let subject = format!("{key}.{}", "x".repeat(2000));
            let message = Inbound { subject: subject.as_bytes(), ..Inbound::default() };
            world.store.publish(&Clock::at(world.now), of, &message).unwrap();
        };
        (0..400).for_each(|nth| publish(&mut world, nth % 200));
        world.settle();
        reach_snapshot(&mut world, of);
        let now = Clock::at(world.now);
        match case {
            0 => drop(world.store.purge(&now, of, &Purge::default()).unwrap().unwrap()),
            1 => drop(world.store.update_stream(&now, of, Config::default(), b"other").unwrap()),
            2 => drop(world.store.delete_stream(&now, of, &mut world.protocol).unwrap()),
            _ => {}
        }
        if case != 2 {
            (150..250).chain(150..170).for_each(|key| publish(&mut world, key));
        }
        (0..20).for_each(|_| world.step());
        assert!(
            world.store.checkpoints.snapshot_under_way() == Some(of) && world.store.log().is_at_rest(),
            "case {case}"
        );
        while world.store.log().is_checkpointing() {
            world.step();
        }
        // A batch that names the checkpoint.
        let (_, named) = world.store.create_stream(&Clock::at(world.now), Config::default(), b"meta");
        while !world.protocol.is_proven(named) {
            world.step();
        }
        let facts = |world: &World| world.store.stream(of).map(|stream| stream.facts());
        let before = facts(&world);
        world.disk.crash();
        let report = world.open();
        assert!(report.senseless == 0 && !report.repairs.iter().any(|repair| repair.is_damage()), "{report:?}");
        assert!(facts(&world) == before, "case {case}");
    }
}
