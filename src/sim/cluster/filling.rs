//! Disks that fill up, and stay as small as they are.

use super::history::Kind;
use super::load::Ask;
use super::world::World;
use super::{MS, SECOND};
use crate::sim::seeds::{are_fixed, seeds};

/// Checkpoints and the room for more take roughly eight times the size of the consumers. From about twenty on, the smallest
/// disk here is full without any message.
const CONSUMERS_THAT_FIT: usize = 12;

/// A world with one group on disk, which has three or five members and keeps what it gets.
fn world_to_fill(seed: u64) -> World {
    let fits = |world: &World| match &world.histories[..] {
        [one] => one.kind == Kind::Plain && one.roster.fewest % 2 == 1 && !one.config.is_memory() && !one.compresses,
        _ => false,
    };
    (seed << 10..).map(World::new).find(fits).expect("there are seeds without end")
}

/// The disks of a majority are full.
fn full_world(seed: u64) -> World {
    let mut world = world_to_fill(seed);
    world.shared.large_one_in = 1;
    // A minority of the disks may be large. One of those may lead.
    let members = world.histories[0].roster.members.clone();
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
    world
}

/// The term in which a server leads the group.
fn term_of(world: &World, index: usize) -> Option<u64> {
    Some(world.servers[index].process.as_ref()?.tenures.get(&0)?.term)
}

/// A [world to fill](world_to_fill) whose group has three members and sleeps; its leader, and its followers.
fn three_to_fill(seed: u64) -> (World, usize, [usize; 2]) {
    let has_three = |world: &World| world.histories[0].roster.members.len() == 3;
    let mut world = (seed << 5..).map(world_to_fill).find(has_three).expect("there are seeds without end");
    world.shared.large_one_in = 1;
    world.await_sleep();
    let mut members = world.histories[0].roster.members.clone();
    let leader = members.remove(members.iter().position(|at| term_of(&world, *at).is_some()).expect("one leads"));
    (world, leader, [members[0], members[1]])
}

fn await_room_after_purge(world: &mut World) {
    let stored = world.histories[0].last_seq;
    world.await_that(30, "a message is stored after a purge", |world| {
        world.ask(0, Ask::PurgeAll);
        world.ask(0, Ask::ConsumersAtMost(CONSUMERS_THAT_FIT));
        world.ask(0, Ask::Publish);
        world.histories[0].last_seq > stored + 40
    });
}

fn assert_purge_makes_room(mut world: World) {
    await_room_after_purge(&mut world);
    // Followers that were full before the others catch up too.
    world.await_sleep();
    world.recover();
}

#[test]
fn a_purge_makes_room_on_full_disks() {
    seeds(6).map(full_world).for_each(assert_purge_makes_room);
}

#[test]
fn new_consumers_leave_full_disks_the_room_for_a_purge() {
    // In these, unapplied entries, cleaning and checkpoints that free nothing compete for the room that a purge needs.
    // In the last, a follower has no room beside its own consumers for the fewer ones that a transfer brings.
    for seed in
        [20, 32, 75, 120, 149, 206, 258, 3_000_261, 2_000_207].into_iter().filter(|_| are_fixed()).chain(seeds(7))
    {
        let mut world = full_world(seed);
        for _ in 0..20 {
            (0..10).for_each(|_| world.ask(0, Ask::Consumer(50_000)));
            world.run_for(10 * MS);
        }
        assert_purge_makes_room(world);
    }
}

#[test]
fn a_leader_with_a_full_follower_stays_while_the_other_catches_up() {
    // In 113, cleaning moves a message in parts that the cache has from its former place.
    for seed in [113].into_iter().filter(|_| are_fixed()).chain(seeds(6)) {
        let (mut world, leader, [full, late]) = three_to_fill(seed);
        let term = term_of(&world, leader);
        world.limit_disk(full, 10 << 20);
        world.cut_power(late);
        world.servers[late].runs_from = world.shared.now + 4 * SECOND;
        for _ in 0..35 {
            (0..3).for_each(|_| world.ask(0, Ask::Publish));
            world.run_for(100 * MS);
        }
        for _ in 0..12 {
            world.network.hold(world.shared.now, leader, late, world.shared.now + 500 * MS);
            world.run_for(505 * MS);
        }
        assert_eq!(term_of(&world, leader), term, "{}", world.describe());
        world.recover();
    }
}

#[test]
fn a_full_follower_replaces_the_leader_that_it_blocks_while_the_other_is_down() {
    let is_replaced = |seed: u64| {
        let (mut world, leader, [full, down]) = three_to_fill(seed);
        world.limit_disk(full, 10 << 20);
        world.cut_power(down);
        world.servers[down].runs_from = world.shared.now + 1000 * SECOND;
        let term = term_of(&world, leader);
        for step in 0..120 {
            // The leader then loses its majority, and is elected again with the entries that block it.
            if step == 30 && seed % 2 == 1 {
                world.network.hold(world.shared.now, full, leader, world.shared.now + 3 * SECOND);
            }
            (0..3).for_each(|_| world.ask(0, Ask::Publish));
            world.run_for(100 * MS);
        }
        let is_replaced = term_of(&world, leader) != term;
        await_room_after_purge(&mut world);
        world.recover();
        is_replaced && seed.is_multiple_of(2)
    };
    let replaced = Vec::from_iter(seeds(12).map(is_replaced));
    assert!(replaced.contains(&true) || !are_fixed(), "no leader has resigned");
}

#[test]
fn full_followers_replace_the_leader_that_they_block_without_a_wait() {
    let leaderless_ns = |seed: u64| {
        let (mut world, leader, followers) = three_to_fill(seed);
        followers.into_iter().for_each(|follower| world.limit_disk(follower, 10 << 20));
        let (mut led_at, mut longest) = (world.shared.now, 0);
        for _ in 0..80 {
            (0..3).for_each(|_| world.ask(0, Ask::Publish));
            world.run_for(100 * MS);
            if followers.into_iter().chain([leader]).any(|member| term_of(&world, member).is_some()) {
                led_at = world.shared.now;
            }
            longest = longest.max(world.shared.now - led_at);
        }
        longest
    };
    let longest = Vec::from_iter((0..8).map(leaderless_ns));
    assert!(longest.iter().any(|ns| *ns > 0), "no leader has resigned");
    assert!(longest.iter().all(|ns| *ns < SECOND), "{longest:?}");
}

#[test]
fn a_backlog_costs_no_lead_unless_the_disk_stalls() {
    for stalls in [false, true] {
        let mut world = world_to_fill(0);
        world.shared.large_one_in = 1;
        world.run_for(2 * SECOND);
        let leader = (0..world.servers.len()).find(|index| term_of(&world, *index).is_some()).expect("one leads");
        let term = term_of(&world, leader);
        let unflushed = |world: &World| world.servers[leader].process.as_ref().unwrap().store.log().unflushed();
        world.servers[leader].latency_max = 100 * MS;
        while unflushed(&world) < 40 << 20 {
            (0..10).for_each(|_| world.ask(0, Ask::PublishRegardless));
            world.run_for(10 * MS);
        }
        if stalls {
            world.servers[leader].stalled_until = world.shared.now + 10 * SECOND;
        }
        world.run_for(5 * SECOND / 2);
        assert!(unflushed(&world) > 1 << 20, "the backlog is too short to look like a stall");
        world.run_for(5 * SECOND);
        assert_eq!(term_of(&world, leader), term.filter(|_| !stalls), "{}", world.describe());
    }
}
