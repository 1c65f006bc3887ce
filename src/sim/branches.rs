//! Seeds that reach the [rare branches](crate::storage::branches).

use clap::ValueEnum as _;

use super::seeds::are_fixed;
use crate::storage::branches::{Branch, times_reached};

/// A branch that needs more seeds is left to the long run.
const SEEDS_MAX: u64 = 500;

/// Runs a scenario until it has reached these branches.
pub(super) fn reaches(branches: &[Branch], scenario: impl Fn(u64)) {
    let missed = || Vec::from_iter(branches.iter().filter(|branch| are_fixed() && times_reached(**branch) == 0));
    (0..SEEDS_MAX).take_while(|_| !missed().is_empty()).for_each(scenario);
    assert!(missed().is_empty(), "{:?} are not reached with {SEEDS_MAX} seeds", missed());
}

/// The line from which `tools/sim-long.py` learns how often this thread has reached each branch.
pub(super) fn tally() -> String {
    let counts = Branch::value_variants().iter().map(|branch| format!(" {branch:?}={}", times_reached(*branch)));
    format!("branches:{}", String::from_iter(counts))
}
