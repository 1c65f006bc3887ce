//! The simulator finds a broken rule: each is broken in turn, and a few seeds later some check must fail.

use super::simulate;
use super::world::Fault::{self, *};
use crate::storage::rules::{Rule, break_rule};

/// Breaks `rule` and looks for a seed below `within` that shows it.
fn is_caught(rule: Rule, faults: &[Fault], within: u64) {
    break_rule(Some(rule));
    let found = (0..within).find(|seed| std::panic::catch_unwind(|| simulate(*seed, faults)).is_err());
    break_rule(None);
    let seed = found.unwrap_or_else(|| panic!("{rule:?} was not noticed with {within} seeds"));
    println!("{rule:?}: seed {seed}");
}

#[test]
fn promise_before_flush() {
    is_caught(Rule::PromiseBeforeFlush, &[StalledDisk], 100);
}

#[test]
fn applied_before_commit() {
    is_caught(Rule::AppliedBeforeCommit, &[Isolation], 100);
}

#[test]
fn vote_for_worse_log() {
    is_caught(Rule::VoteForWorseLog, &[Isolation, Kill], 100);
}

#[test]
fn read_without_quorum() {
    is_caught(Rule::ReadWithoutQuorum, &[Isolation, Pause], 100);
}

#[test]
fn no_doubt() {
    is_caught(Rule::NoDoubt, &[Wipe, Isolation], 100);
}

#[test]
fn progress_outlives_restart() {
    is_caught(Rule::ProgressOutlivesRestart, &[Wipe], 100);
}

#[test]
fn replaced_runs_indexed() {
    is_caught(Rule::ReplacedRunsIndexed, &[Isolation], 100);
}

#[test]
fn unapplied_cleaned() {
    is_caught(Rule::UnappliedCleaned, &[Isolation, Cleaning], 100);
}

#[test]
fn unapplied_forgotten() {
    is_caught(Rule::UnappliedForgotten, &[PowerCutOfAll], 100);
}

#[test]
fn transfer_not_recorded() {
    is_caught(Rule::TransferNotRecorded, &[Kill, Isolation], 100);
}

#[test]
fn removals_not_transferred() {
    is_caught(Rule::RemovalsNotTransferred, &[Isolation], 100);
}

#[test]
fn ids_not_transferred() {
    is_caught(Rule::IdsNotTransferred, &[Isolation, StepDown], 100);
}

#[test]
fn erasure_not_transferred() {
    is_caught(Rule::ErasureNotTransferred, &[Isolation], 100);
}

#[test]
fn damage_replicated() {
    is_caught(Rule::DamageReplicated, &[FlippedBits, StepDown], 100);
}
