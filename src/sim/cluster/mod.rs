//! Replication: three or five servers, each with a real store and its Raft groups on a simulated disk (`server`), joined
//! by links that delay, hold and break (`network`). Their clocks differ in pace and in date.
//!
//! Up to three groups with two to five members, in files or in memory, have limits and retentions of all kinds
//! (`history`), and their members change (`roster`). Clients ask every server that takes itself for a leader (`load`), and faults hit in between (`world`).
//! In some runs, leaders move old messages to an `archive`. Segments and caches are small, so cleaning, checkpoints and transfers are frequent.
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

mod archive;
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

use self::archive::Archive;
use self::world::{Fault, World};
use super::branches::reaches;
use super::seeds::seeds;
use crate::base::server_id::ServerId;
use crate::storage::branches::Branch;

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

fn withstands(faults: &[&[Fault]], branches: &[Branch]) {
    let scenario = |seed| _ = simulate(seed, &faults.concat());
    seeds(3).for_each(scenario);
    reaches(branches, scenario);
}

#[test]
fn partitions() {
    withstands(&[OF_NETWORK, OF_OPERATORS], &[]);
}

#[test]
fn crashes() {
    withstands(&[OF_NETWORK, OF_OPERATORS, OF_PROCESSES, OF_PROCESSES], &[Branch::OfferRepeated]);
}

#[test]
fn failing_disks() {
    let faults = [OF_NETWORK, OF_OPERATORS, OF_PROCESSES, OF_DISKS, OF_DISKS, &[Fault::Wipe; 3]];
    withstands(&faults, &[Branch::VoteFlushedLate]);
}

#[test]
fn damaged_disks() {
    let faults = [OF_NETWORK, OF_PROCESSES, &[Fault::Wipe], &[Fault::CutLog; 3], &[Fault::FlippedBits; 3]];
    withstands(&faults, &[Branch::EntryStranded]);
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
    for mut world in seeds(3).map(mostly_damaged) {
        world.suffer(&[Fault::StepDown, Fault::Cleaning, Fault::Isolation]);
        world.recover();
    }
}

#[test]
fn replacing_damaged_files() {
    for mut world in seeds(3).map(mostly_damaged) {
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
    seeds(3).for_each(shrink_damaged);
    reaches(&[Branch::GroupInMemoryVerified], shrink_damaged);
}

#[test]
fn changing_members() {
    let faults =
        [&[Fault::ChangedMembers; 12], OF_NETWORK, OF_PROCESSES, &[Fault::StalledDisk, Fault::Wipe, Fault::Wipe]];
    withstands(&faults, &[Branch::ReturnToNewHistory]);
}

#[test]
fn tiering() {
    let faults = [
        OF_NETWORK,
        OF_OPERATORS,
        OF_PROCESSES,
        OF_DISKS,
        &[Fault::ArchiveAway; 3],
        &[Fault::Wipe; 3],
        &[Fault::FlippedBits],
    ];
    let commits = seeds(6).map(|seed| {
        let mut world = World::new(seed);
        world.shared.archive = Some(Archive::new(&mut world.shared.rng));
        world.suffer(&faults.concat());
        world.recover();
        world.shared.archive.map_or(0, |archive| archive.commits)
    });
    assert!(commits.sum::<u64>() > 0 || !super::seeds::are_fixed());
}

#[test]
fn a_seed_repeats_exactly() {
    let faults = [OF_NETWORK, OF_OPERATORS, OF_PROCESSES, OF_DISKS].concat();
    assert_eq!(simulate(1, &faults), simulate(1, &faults));
}
