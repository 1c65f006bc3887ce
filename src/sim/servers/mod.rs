//! Whole servers, and an operator who does to their cluster what operators do.
//!
//! Three to seven servers run their real shards, JetStream, meta group and stores (`server`) on simulated disks. Routes and
//! replication links are connections that delay and end apart (`network`). Only the handshakes are imitated
//! (`topology`). Clients speak the protocol through any server all the time (`load`), and each step of the `operator`
//! meets the cluster as the earlier ones have left it.
//!
//! What is checked (`checks`):
//!
//! - a stream acknowledges whenever a majority of its servers runs, and after each step all servers become healthy;
//! - [`crate::verify`] finds nothing in the history of a stream, up to a step that may lose its messages (`streams`);
//! - under each of its replicas as leader a stream has the same messages, with all that were acknowledged since then;
//! - a planned change of the leader fails no request and repeats no job (`witness`);
//! - what was deleted stays deleted;
//! - durable consumers stay, also where their streams are in memory;
//! - when streams are empty and their ids have expired, no replica holds either, in memory or on disk.
//!
//! Clustered NATS Streaming has runs of its own (`channels`), since a node has no JetStream; so have MQTT (`devices`) and
//! work queues with order per key and dead letters (`jobs`). A server with an older binary is imitated by the version that it
//! tells; `tools/upgrade.py` takes the real one.
//!
//! `broken` shows that the checks notice a broken rule of the meta layer.
//!
//! A seed decides everything (see [`super::seeds`]). A failure prints the last log lines of all servers, and
//! `LEAT_SIM_TRACE=1` all of them (`journal`). For many seeds: `tools/sim-long.py sim::servers`.

macro_rules! steps {
    ($($name:ident),* $(,)?) => { &[$((stringify!($name), operator::$name)),*] };
}

mod broken;
mod channels;
mod checks;
mod client;
mod devices;
mod jobs;
mod journal;
mod load;
mod network;
mod operator;
mod server;
mod slow_leader;
mod streams;
mod topology;
mod witness;
mod world;

use self::operator::Routes;
use self::world::World;
use super::branches::reaches;
use super::seeds::seeds;
use crate::base::cluster_version::ClusterVersion;
use crate::storage::branches::Branch;

const MS: u64 = 1_000_000;
const SECOND: u64 = 1_000 * MS;

/// A step of the operator, with its name.
type Step = (&'static str, fn(&mut World));

const FAULTS: &[Step] = steps![end_minority, isolate_minority, freeze, reset_connections, kill_all, cut_power_of_all];
const UPKEEP: &[Step] = steps![roll_out, replace_disk, create_or_delete, scale_stream, step_down, add_or_remove_server];
const BESIDE_A_DEAD_SERVER: &[Step] = steps![
    create_during_a_restart,
    restart_follower_in_memory,
    replace_disk_while_another_is_down,
    shrink_beside_a_dead_replica,
    remove_two_servers
];
const MISTAKES: &[Step] = steps![
    forget_cluster_block,
    set_clock_ahead,
    start_with_wrong_clock,
    lead_with_wrong_clock,
    restart_majority_with_wrong_clock,
    clone_volume,
    rename_server
];
const RESTORES: &[Step] =
    steps![restore_all_volumes, restore_one_volume, restore_volume_of_grown_stream, force_recovery_and_return];

const IN_MEMORY: &[Step] = steps![restart_all_of_memory_stream, restart_all_but_a_lagging_replica];

impl World {
    /// Takes so many of the steps.
    fn take(&mut self, steps: &[Step], count: usize) {
        for _ in 0..count {
            self.run_a_while(2 * SECOND);
            let (name, step) = steps[self.rng().usize(..steps.len())];
            self.note(format_args!("== {name}"));
            self.with_failovers(|world| {
                step(world);
                world.heal();
            });
        }
    }

    /// Returns the time at the end, which is equal for equal runs.
    fn end(mut self) -> u64 {
        self.check_streams();
        let end = self.network.now();
        self.check_nothing_is_left();
        end
    }
}

fn simulate(seed: u64, routes: Routes, steps: &[Step], count: usize) -> u64 {
    let mut world = World::new(seed);
    world.found(routes);
    world.take(steps, count);
    world.end()
}

fn withstands(fixed_seeds: u64, routes: Routes, steps: &[&[Step]], count: usize) {
    seeds(fixed_seeds).for_each(|seed| _ = simulate(seed, routes, &steps.concat(), count));
}

#[test]
fn a_long_lived_cluster() {
    withstands(2, Routes::ToAll, &[FAULTS, UPKEEP, BESIDE_A_DEAD_SERVER, MISTAKES, RESTORES, IN_MEMORY], 10);
}

#[test]
fn work_beside_a_dead_server() {
    withstands(6, Routes::ToAll, &[BESIDE_A_DEAD_SERVER], 3);
}

#[test]
fn mistakes_of_the_configuration() {
    withstands(4, Routes::ToAll, &[MISTAKES], 2);
}

#[test]
fn behind_a_seed() {
    let new_disk: Step = ("return_first_with_new_disk", operator::return_first_with_new_disk);
    withstands(2, Routes::ToSeed, &[UPKEEP, &[new_disk; 6]], 3);
}

#[test]
fn a_seed_repeats_exactly() {
    let run = |seed| simulate(seed, Routes::ToAll, &[FAULTS, UPKEEP].concat(), 4);
    seeds(1).for_each(|seed| assert_eq!(run(seed), run(seed)));
}

#[test]
fn durable_consumers_outlast_their_messages() {
    withstands(3, Routes::ToAll, &[IN_MEMORY], 1);
    reaches(&[Branch::ConsumerRestored, Branch::DefinitionsMissed], |seed| {
        _ = simulate(seed, Routes::ToAll, IN_MEMORY, 1)
    });
}

#[test]
fn mixed_versions() {
    for seed in seeds(2) {
        let mut world = World::new(seed);
        world.version = ClusterVersion::FIRST;
        world.found(Routes::ToAll);
        world.take(&[FAULTS, UPKEEP, steps![change_binary, change_binary, change_binary, change_binary]].concat(), 4);
        world.take(steps![upgrade], 1);
        world.take(steps![kill_all, restore_all_volumes], 1);
        world.end();
    }
}

#[test]
fn interest_retention_stays_behind_creations_in_an_old_cluster() {
    for seed in seeds(2) {
        let mut world = World::new(seed);
        world.version = ClusterVersion::FIRST;
        world.found(Routes::ToAll);
        slow_leader::update_behind_creations(&mut world, seed.is_multiple_of(2));
    }
}

#[test]
fn nats_streaming() {
    let restores: &[Step] =
        &[("restore_all_volumes", channels::restore_all_volumes), ("restore_one_volume", channels::restore_one_volume)];
    for seed in seeds(3) {
        let mut world = World::new(seed);
        world.found_streaming();
        world.take(&[FAULTS, steps![roll_out, replace_disk, lead_with_wrong_clock], restores, restores].concat(), 3);
        world.check_channels();
    }
}

#[test]
fn mqtt() {
    let own: &[Step] = &[
        ("step_down", devices::step_down),
        ("isolate_for_long", devices::isolate_for_long),
        ("start_clean_behind_a_cut", devices::start_clean_behind_a_cut),
    ];
    for seed in seeds(3) {
        let mut world = World::new(seed);
        world.found(Routes::ToAll);
        world.is_paused = true;
        world.start_devices();
        world.take(&[FAULTS, steps![roll_out, replace_disk], own].concat(), 5);
        world.run_for(5 * SECOND);
        world.check_devices();
    }
}

#[test]
fn ordered_jobs_and_dead_letters() {
    seeds(2).for_each(|seed| jobs::simulate(seed, 4));
}

#[test]
fn there_is_one_history() {
    withstands(6, Routes::ToAll, &[RESTORES], 2);
    reaches(&[Branch::ReplicaSuperseded], |seed| _ = simulate(seed, Routes::ToAll, RESTORES, 2));
}

#[test]
fn snapshots_disagree_on_members() {
    const STEPS: &[Step] = steps![restore_across_moves];
    withstands(2, Routes::ToAll, &[STEPS], 1);
    reaches(&[Branch::AssignmentOvertaken], |seed| _ = simulate(seed, Routes::ToAll, STEPS, 1));
}

#[test]
fn planned_changes_go_unnoticed() {
    for seed in seeds(4) {
        let mut world = World::new(seed);
        world.found(Routes::ToAll);
        witness::change_leaders_unnoticed(&mut world);
    }
}

#[test]
fn kills_repeat_no_job() {
    for seed in seeds(4) {
        let mut world = World::new(seed);
        world.found(Routes::ToAll);
        witness::kill_leaders(&mut world);
    }
}

#[test]
fn pulls_outlast_a_successor_that_fails() {
    for seed in seeds(2) {
        let mut world = World::new(seed);
        world.found(Routes::ToAll);
        witness::kill_successors(&mut world);
    }
}
