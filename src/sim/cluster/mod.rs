//! Replication: three or five servers, each with a real store and its Raft groups on a simulated disk (`server`), joined
//! by links that delay, hold and break (`network`). Their clocks differ in pace and in date.
//!
//! Up to three groups with two to five members, in files or in memory, have limits and retentions of all kinds
//! (`history`), and their members change (`roster`). Clients ask every server that takes itself for a leader (`load`), and faults hit in between (`world`).
//! Segments and caches are small, so cleaning, checkpoints and transfers are frequent.
//!
//! Checked at each step:
//!
//! - a term has one leader, and an index one entry;
//! - what is acknowledged was given to the disks of a majority, as seen in the bytes of their commits;
//! - replicas that have applied the same entry have the same messages, accounts, consumers and values;
//! - no replica finds that it has diverged, and none has damage but from its own disk;
//! - no number has two payloads, no id two messages, and no delivery of a consumer comes twice;
//! - no answer shows less than one that was given before its request, and a version of a key is replaced once;
//! - a message whose ack was confirmed is not delivered again.
//!
//! Checked when all faults have ended (`healing`), and again after cleaning and after a power cut of all:
//!
//! - a write succeeds within 10 s; then all replicas become current, and all groups sleep;
//! - each replica has what was confirmed, and reads each message from its disk, by number and by subject;
//! - erased messages leave the disks, and purged ones give their space back.
//!
//! Disks are wiped or damaged only while each committed entry is still on another one. What a damaged replica cannot read
//! has to be repaired. A group in memory promises nothing once a majority has restarted.
//!
//! A seed decides everything (see [`super::seeds`]), and `LEAT_SIM_TRACE=1` prints what happens. `broken` shows that the
//! checks notice a broken rule, `filling` that full disks can be emptied, and `stopping` what happens beyond the promise.
//! For 200,000 seeds: `tools/sim-long.py --count 20000 sim::cluster`.

pub(super) mod broken;
mod filling;
mod healing;
mod history;
mod load;
mod network;
mod roster;
mod server;
mod stopping;
mod world;

use std::hash::Hasher as _;

use self::world::{Fault, World};
use super::seeds::{are_fixed, seeds};
use crate::base::server_id::ServerId;

const MS: i64 = 1_000_000;
const SECOND: i64 = 1_000 * MS;

const OF_NETWORK: &[Fault] = &[Fault::Pause, Fault::Isolation, Fault::HeldLink, Fault::BrokenLink, Fault::Cleaning];
const OF_PROCESSES: &[Fault] = &[Fault::Kill, Fault::PowerCut, Fault::PowerCutOfAll, Fault::Stop];
const OF_OPERATORS: &[Fault] = &[Fault::StepDown, Fault::ChangedMembers, Fault::DeletedGroup];
const OF_DISKS: &[Fault] = &[Fault::FullDisk, Fault::StalledDisk, Fault::FailingWrites];

fn server_id(index: usize) -> ServerId {
    ServerId::new(index as u64 + 1).expect("it is not zero")
}

/// Returns a hash of when things have happened.
fn simulate(seed: u64, faults: &[Fault]) -> u64 {
    let mut world = World::new(seed);
    world.suffer(faults);
    world.recover();
    world.shared.trace.finish()
}

/// The `rare` seeds reach what only one in thousands does, as long as the timing of the engine stays the same.
fn seeds_with(rare: &[u64]) -> impl Iterator<Item = u64> {
    rare.iter().copied().filter(|_| are_fixed()).chain(seeds(3))
}

fn withstands(faults: &[&[Fault]], rare: &[u64]) {
    seeds_with(rare).for_each(|seed| _ = simulate(seed, &faults.concat()));
}

#[test]
fn partitions() {
    // An erased message in a checkpoint that is flushed late.
    withstands(&[OF_NETWORK, OF_OPERATORS], &[1_124_872]);
}

#[test]
fn crashes() {
    // A file that is half filled with zeros; a transfer in memory that outlasts its history; a subject with too many
    // messages, all of which expire.
    withstands(&[OF_NETWORK, OF_OPERATORS, OF_PROCESSES, OF_PROCESSES], &[1_001_668, 1_002_760, 8_008_081]);
}

#[test]
fn failing_disks() {
    // Offers of transfers to a follower that takes no part yet; a vote that is flushed after a long failure; an index of a
    // segment that the log has left and goes on in; two elections whose votes are flushed after one stall.
    let faults = [OF_NETWORK, OF_OPERATORS, OF_PROCESSES, OF_DISKS, OF_DISKS, &[Fault::Wipe; 3]];
    withstands(&faults, &[1_003_182, 1_012_321, 1_012_542, 1_119_212]);
}

#[test]
fn damaged_disks() {
    // Moved messages without their originals; damage that a transfer meets, and a restart; the runs of an entry
    // behind damage, with numbers that are given again; an entry that makes no sense to a follower that sleeps;
    // entries of a term whose record is damaged.
    let faults = [OF_NETWORK, OF_PROCESSES, &[Fault::Wipe], &[Fault::CutLog; 3], &[Fault::FlippedBits; 3]];
    withstands(&faults, &[1_001_693, 1_007_963, 1_012_131, 1_016_665, 1_112_944, 7_002_131]);
}

/// A cluster at rest, in which each group may have only one sound replica left.
fn mostly_damaged(seed: u64) -> World {
    let mut world = World::new(seed);
    world.suffer(&[OF_NETWORK, OF_PROCESSES].concat());
    world.heal();
    world.await_sleep();
    world.damage_most();
    world
}

#[test]
fn damage_on_a_majority() {
    // Two followers with later entries find that they owe an account which their former leader did not.
    for mut world in seeds_with(&[9_107_185]).map(mostly_damaged) {
        world.suffer(&[Fault::StepDown, Fault::Cleaning, Fault::Isolation]);
        world.recover();
    }
}

#[test]
fn replacing_damaged_files() {
    // A segment that is compressed before its damage is found; a moved run behind damage that lacks a message.
    for mut world in seeds_with(&[7_000_070, 8_010_823]).map(mostly_damaged) {
        // Longer than any scrub pauses.
        world.run_for(25 * SECOND);
        world.await_that(30, "damaged files are replaced", |world| {
            let mut logs = world.servers.iter().flat_map(|server| &server.process).map(|process| process.store.log());
            logs.all(|log| log.segments().all(|it| !log.is_to_be_erased(it.segment)))
        });
    }
}

/// The power fails as soon as the groups have shrunk, so that the replicas which are left depend on their disks.
fn shrink_damaged(seed: u64) {
    let mut world = mostly_damaged(seed);
    world.histories.iter_mut().for_each(|history| history.roster.shrink(&mut world.shared.rng));
    world.await_sleep();
    (0..world.servers.len()).for_each(|index| world.cut_power(index));
    world.recover();
}

#[test]
fn shrinking_after_damage() {
    // A group in memory whose last voter has no sound checkpoint; an older checkpoint with messages that a moved run lacks.
    seeds_with(&[8_001_196, 9_101_309]).for_each(shrink_damaged);
}

#[test]
fn changing_members() {
    let faults =
        [&[Fault::ChangedMembers; 12], OF_NETWORK, OF_PROCESSES, &[Fault::StalledDisk, Fault::Wipe, Fault::Wipe]];
    // A wiped leader, and a server that it was removing; replicas in memory that return to a group which has begun anew.
    withstands(&faults, &[2_584, 7_000_080, 7_000_099]);
}

#[test]
fn a_seed_repeats_exactly() {
    let faults = [OF_NETWORK, OF_OPERATORS, OF_PROCESSES, OF_DISKS].concat();
    assert_eq!(simulate(1, &faults), simulate(1, &faults));
}
