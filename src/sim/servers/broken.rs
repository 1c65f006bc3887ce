//! The checks notice a broken rule, within a few seeds of the step that the rule is for. See `cluster/broken.rs`.

use super::operator::{self, Routes};
use super::simulate;
use super::world::World;
use crate::sim::cluster::broken::is_caught_in;
use crate::storage::rules::Rule;

fn is_caught(rule: Rule, step: fn(&mut World), symptom: &str, first: u64) {
    is_caught_in(rule, |seed| _ = simulate(seed, Routes::ToAll, &[("the step", step)], 1), symptom, first);
}

#[test]
fn histories_merged() {
    is_caught(Rule::HistoriesMerged, operator::restore_all_volumes, "not current", 0);
}

#[test]
fn other_history_elected() {
    is_caught(Rule::OtherHistoryElected, operator::restore_all_volumes, "is acknowledged for", 0);
}

#[test]
fn epoch_ignored() {
    is_caught(Rule::EpochIgnored, operator::force_recovery_and_return, "is acknowledged for", 1);
}

#[test]
fn copy_kept() {
    is_caught(Rule::CopyKept, operator::clone_volume, "takes no part", 0);
}

#[test]
fn store_believed_at_once() {
    is_caught(Rule::StoreBelievedAtOnce, operator::restore_volume_of_grown_stream, "an old copy acknowledges", 0);
}

#[test]
fn own_clock_trusted() {
    is_caught(Rule::OwnClockTrusted, operator::set_clock_ahead, "expired at once", 0);
}

#[test]
fn voter_in_doubt_stays() {
    is_caught(Rule::VoterInDoubtStays, operator::replace_disk_while_another_is_down, "STREAM.INFO", 11);
}

#[test]
fn removal_unchecked() {
    is_caught(Rule::RemovalUnchecked, operator::remove_two_servers, "not current", 2);
}
