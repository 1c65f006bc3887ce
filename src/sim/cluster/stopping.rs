//! Beyond the promise: replicas that diverge, and losses on a majority. Neither may be served.

use super::history::{History, Kind, tag};
use super::load::Ask;
use super::world::{Fault, World};
use super::{MS, SECOND};
use crate::storage::rules::{Rule, break_rule};

/// Worlds with three servers, which all have a replica of one group on disk.
fn worlds_of(kind: Kind) -> impl Iterator<Item = World> {
    let fits =
        move |history: &History| history.kind == kind && history.roster.fewest == 3 && !history.config.is_memory();
    (0..)
        .map(World::new)
        .filter(move |world| world.servers.len() == 3 && matches!(&world.histories[..], [one] if fits(one)))
}

/// A replica that went on after it had missed a removal would fail the comparisons of the simulator.
#[test]
fn a_replica_that_diverges_is_mended_by_a_transfer() {
    let mut world = worlds_of(Kind::Keys).next().expect("there are seeds without end");
    break_rule(Some(Rule::RemovalsNotReplayed));
    world.suffer(&[Fault::StepDown]);
    break_rule(None);
    assert!(world.shared.divergences > 0, "no removal was missed");
}

#[test]
fn a_group_stops_if_nobody_has_a_committed_entry() {
    let mut world =
        worlds_of(Kind::Plain).find(|world| !world.histories[0].compresses).expect("there are seeds without end");
    world.shared.large_one_in = u32::MAX;
    world.run_for(2 * SECOND);
    while world.histories[0].messages.len() < 10 {
        world.ask(0, Ask::Anything);
        world.run_for(300 * MS);
    }
    let lost = tag(*world.histories[0].messages.values().nth(5).expect("there are ten"));
    for index in 0..3 {
        world.cut_power(index);
        world.servers[index].disk.flip(&lost, false);
        world.servers[index].is_damaged = true;
    }
    let terms = world.histories[0].terms_led();
    world.run_for(10 * SECOND);
    // The records of the commits go with their segments.
    for server in &mut world.servers {
        let process = server.enter(world.shared.now).expect("all servers run");
        process.store.clean_all(&process.clock);
    }
    world.run_for(10 * SECOND);
    (0..3).for_each(|index| world.cut_power(index));
    world.run_for(10 * SECOND);
    assert_eq!(world.histories[0].terms_led(), terms, "{}", world.describe());
}
