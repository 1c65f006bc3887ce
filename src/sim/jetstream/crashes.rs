//! What survives: everything that was answered for, whenever the process is killed, with any number of shards.

use super::run::{Counts, Run};
use super::world::World;
use crate::sim::seeds::{are_fixed, seeds};
use crate::sim::storage::disk::Faults;

/// Several lives of a server, each of which ends with a crash, cleaning, and another crash.
fn run(seed: u64, faults: Faults, capacity: Option<u64>) -> Counts {
    let mut run = Run::new(seed);
    run.set_faults(faults);
    run.is_narrow = capacity.is_some();
    for life in 0..3 {
        run.context = format!("seed {seed}, life {life}");
        if let Some(bytes) = capacity {
            run.set_capacity(bytes);
        }
        for _ in 0..run.rng.usize(1..500) {
            run.act();
        }
        if run.rng.u8(..3) == 0 {
            run.audit();
        }
        run.kill(World::kill_and_clean);
        run.audit();
        run.kill(World::kill);
        run.audit();
    }
    run.context = format!("seed {seed}, at the end");
    run.drain();
    run.counts
}

fn run_all(faults: Faults, capacity: Option<u64>) -> Counts {
    let mut all = Counts::default();
    seeds(4).for_each(|seed| all += run(seed, faults, capacity));
    all
}

#[test]
fn kills() {
    let Counts { answered, duplicates, outrun, confirmed, again, read, .. } = run_all(Faults::default(), None);
    let least = [answered, duplicates, outrun, confirmed, again, read].into_iter().min();
    assert!(!are_fixed() || least > Some(0), "{answered} {duplicates} {outrun} {confirmed} {again} {read}");
}

/// Commits are delayed, and then dropped without a restart of the streams.
#[test]
fn elections() {
    let mut counts = Counts::default();
    for seed in seeds(4) {
        let mut run = Run::new(seed);
        for term in 0..12 {
            run.context = format!("seed {seed}, term {term}");
            for _ in 0..run.rng.usize(1..200) {
                run.act();
            }
            run.kill(World::elect);
        }
        run.audit();
        run.drain();
        counts += run.counts;
    }
    assert!(!are_fixed() || counts.answered > 0 && counts.again > 0, "{counts:?}");
}

#[test]
fn kills_while_disks_fail() {
    let counts = run_all(Faults { commits: 30, prepares: 30, reads: 30, ..Faults::default() }, None);
    assert!(!are_fixed() || counts.answered > 0, "{counts:?}");
}

#[test]
fn kills_while_disks_are_full() {
    let counts = run_all(Faults::default(), Some(4 << 20));
    assert!(!are_fixed() || counts.refused > 0 && counts.answered > 0, "{counts:?}");
}
