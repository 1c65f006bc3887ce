//! The simulator finds a broken rule: each is broken in turn, and a few seeds later some check must fail.

use std::panic::RefUnwindSafe;

use super::world::Fault::{self, *};
use super::{shrink_damaged, simulate};
use crate::sim::seeds::number;
use crate::storage::rules::{Rule, break_rule};

const SEEDS_MAX: u64 = 200;

/// Breaks `rule` and looks for a seed that fails with this `symptom`. `first` is one that does now; a change of the engine
/// makes the search longer. `LEAT_SIM_SEEDS` widens it, to find a new one.
fn is_caught(rule: Rule, faults: &[Fault], symptom: &str, first: u64) {
    is_caught_in(rule, |seed| _ = simulate(seed, faults), symptom, first);
}

pub(in crate::sim) fn is_caught_in(rule: Rule, scenario: impl Fn(u64) + RefUnwindSafe, symptom: &str, first: u64) {
    let shows = |seed: &u64| {
        let failure = std::panic::catch_unwind(|| scenario(*seed)).err();
        failure.is_some_and(|failure| failure.downcast_ref::<String>().is_some_and(|text| text.contains(symptom)))
    };
    break_rule(Some(rule));
    let count = number("LEAT_SIM_SEEDS").unwrap_or(SEEDS_MAX);
    let found = (first..first + count).find(shows);
    break_rule(None);
    let seed = found.unwrap_or_else(|| panic!("{rule:?} was not noticed with {count} seeds"));
    println!("{rule:?}: seed {seed}");
}

#[test]
fn promise_before_flush() {
    is_caught(Rule::PromiseBeforeFlush, &[StalledDisk], "flushed by", 0);
}

#[test]
fn applied_before_commit() {
    is_caught(Rule::AppliedBeforeCommit, &[Isolation], "flushed by", 0);
}

#[test]
fn vote_for_worse_log() {
    is_caught(Rule::VoteForWorseLog, &[Isolation, Kill], "and another term", 36);
}

#[test]
fn read_without_quorum() {
    is_caught(Rule::ReadWithoutQuorum, &[Isolation, Pause], "a stale read", 935);
}

#[test]
fn no_doubt() {
    is_caught(Rule::NoDoubt, &[Wipe, Isolation], "and another term", 22);
}

#[test]
fn progress_outlives_restart() {
    is_caught(Rule::ProgressOutlivesRestart, &[Wipe], "are current", 2);
}

#[test]
fn replaced_runs_indexed() {
    is_caught(Rule::ReplacedRunsIndexed, &[Isolation], "two payloads", 699);
}

#[test]
fn unapplied_cleaned() {
    is_caught(Rule::UnappliedCleaned, &[Isolation, Cleaning], "are damaged", 2);
}

#[test]
fn unapplied_forgotten() {
    is_caught(Rule::UnappliedForgotten, &[PowerCutOfAll], "and another term", 0);
}

#[test]
fn partial_transfer_trusted() {
    is_caught(Rule::PartialTransferTrusted, &[Kill], "differs at", 84);
}

#[test]
fn removals_not_transferred() {
    is_caught(Rule::RemovalsNotTransferred, &[Isolation], "differs from its leader", 5);
}

#[test]
fn ids_not_transferred() {
    is_caught(Rule::IdsNotTransferred, &[Isolation, StepDown], "the same id", 24);
}

#[test]
fn erasure_not_transferred() {
    is_caught(Rule::ErasureNotTransferred, &[Kill], "erased messages", 131);
}

#[test]
fn damage_replicated() {
    is_caught(Rule::DamageReplicated, &[FlippedBits, StepDown], "on all replicas", 3);
}

#[test]
fn shrunk_unverified() {
    is_caught_in(Rule::ShrunkUnverified, shrink_damaged, "a write succeeds", 42);
}
