//! Disks that fill up, and stay as small as they are.

use super::history::Kind;
use super::load::Ask;
use super::world::World;
use super::{MS, SECOND};
use crate::sim::seeds::seeds;

/// A world with one group on disk, which has three or five members and keeps what it gets.
fn world_to_fill(seed: u64) -> World {
    let fits = |world: &World| match &world.histories[..] {
        [one] => one.kind == Kind::Plain && one.founders % 2 == 1 && !one.config.is_memory() && !one.compresses,
        _ => false,
    };
    (seed << 10..).map(World::new).find(fits).expect("there are seeds without end")
}

#[test]
fn a_purge_makes_room_on_full_disks() {
    for seed in seeds(6) {
        let mut world = world_to_fill(seed);
        world.shared.large_one_in = 1;
        // A minority of the disks may be large. One of those may lead.
        let members = world.histories[0].members.clone();
        for (place, index) in members.iter().enumerate() {
            let is_large = place > members.len() / 2 && world.shared.rng.bool();
            let mebibytes = if is_large { 1 << 10 } else { world.shared.rng.u64(9..14) };
            world.limit_disk(*index, mebibytes << 20);
        }
        world.run_for(2 * SECOND);
        for _ in 0..40 {
            (0..3).for_each(|_| world.ask(0, Ask::Publish));
            world.run_for(100 * MS);
        }
        let stored = world.histories[0].last_seq;
        world.await_that(30, "a message is stored after a purge", |world| {
            world.ask(0, Ask::PurgeAll);
            world.ask(0, Ask::Publish);
            world.histories[0].last_seq > stored + 40
        });
        // Followers that were full before the others catch up too.
        world.await_sleep();
        world.recover();
    }
}
