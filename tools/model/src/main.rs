//! Tries every order of the steps of a small Raft group whose replicas lose entries and votes.
//!
//! The model restates the rules of `doubt.rs` and `members.rs` in `src/storage/replication/group`, so a change there needs
//! one here. Its leaders make any change that a goal could ask for. It leaves out what only keeps a group from going on (known
//! commits), and transfers, which are appends to it. It says nothing of whether a group makes progress; the simulator does.
//!
//! That group has one history. `rivals` is a model of its own for voters that have several.

mod doubt;
mod group;
mod log;
mod rivals;

use std::fmt::Debug;
use std::hash::Hash;
use std::process::ExitCode;

use clap::builder::RangedU64ValueParser;
use clap::{Parser, ValueEnum};
use stateright::{Checker, Model};

use crate::log::{ENTRIES_MAX, SERVERS_MAX};
use crate::rivals::Rivals;

/// Checks that no committed entry is lost within these bounds, or prints a run that loses one.
#[derive(Clone, Copy, Debug, Parser)]
struct Bounds {
    #[arg(long, default_value_t = 3, value_parser = RangedU64ValueParser::<usize>::new().range(2..SERVERS_MAX as u64))]
    voters: usize,
    /// A further server is a learner
    #[arg(long)]
    learner: bool,
    /// No other server loses anything
    #[arg(long, requires = "learner")]
    only_learner_loses: bool,
    #[arg(long, default_value_t = 1)]
    campaigns: u8,
    /// How often a server is added, promoted or removed
    #[arg(long, default_value_t = 0)]
    changes: u8,
    #[arg(long, default_value_t = 3, value_parser = RangedU64ValueParser::<usize>::new().range(1..=ENTRIES_MAX as u64))]
    entries: usize,
    /// Restarts with a cut or wiped log
    #[arg(long, default_value_t = 2)]
    losses: u8,
    /// How often a replica begins to doubt without a restart, as when it learns of members that it has missed
    #[arg(long, default_value_t = 0)]
    doubts: u8,
    /// Each voter has its own history: checks that they do not all give way
    #[arg(long)]
    rivals: bool,
    /// A loss takes all entries, and leaves term and vote
    #[arg(long)]
    memory: bool,
    /// The last voter is created late, on a store that has lost nothing: it is empty, and not in doubt
    #[arg(long)]
    delayed: bool,
    /// The first voter begins as the only member and adds the others. It alone loses anything, and may have nobody to ask then
    #[arg(long, conflicts_with_all = ["learner", "delayed"])]
    growing: bool,
    /// Leaves out a rule, to show what it is for
    #[arg(long)]
    broken: Option<Broken>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Broken {
    AnyLeaderTrusted,
    ChangeBehindOpenEntries,
    FirstRoundUnnoticed,
    LearnersNotAsked,
    LossTakenForDelay,
    MajorityOfReports,
    NoLeadersReport,
    OnlyVoterFollows,
    OnlyVoterVotes,
    ProposedMembersTrusted,
    SetBackUnnoticed,
    VoteNotSpent,
}

/// Returns how many states are safe, or a flaw and the steps to it.
fn check(bounds: Bounds) -> Result<usize, String> {
    if bounds.rivals { explore(Rivals(bounds), rivals::State::flaw) } else { explore(bounds, group::State::flaw) }
}

fn explore<M>(model: M, flaw: fn(&M::State) -> Option<&'static str>) -> Result<usize, String>
where
    M: Model<State: Clone + Eq + Hash + Send + Sync, Action: Clone + Eq + Debug> + Send + Sync + 'static,
{
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    let checker = model.checker().threads(threads).spawn_bfs().join();
    match checker.discoveries().into_values().next() {
        None => Ok(checker.unique_state_count()),
        Some(run) => Err(format!("{}: {:?}", flaw(run.last_state()).unwrap_or_default(), run.into_actions())),
    }
}

fn main() -> ExitCode {
    match check(Bounds::parse()) {
        Ok(states) => println!("all {states} states are safe"),
        Err(flaw) => {
            println!("{flaw}");
            return ExitCode::FAILURE;
        }
    }
    ExitCode::SUCCESS
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check_with(flags: &str) -> Result<usize, String> {
        check(Bounds::parse_from(["leat-model"].into_iter().chain(flags.split_whitespace())))
    }

    #[test]
    fn small_groups_are_safe() {
        for flags in [
            "--voters 3",
            "--voters 3 --campaigns 2 --losses 1",
            "--voters 2 --learner --changes 1 --losses 1",
            "--voters 3 --changes 1 --losses 1",
            "--voters 3 --memory --campaigns 2 --losses 1",
            "--voters 3 --memory",
            "--voters 3 --doubts 1 --losses 1 --entries 2",
            "--voters 3 --doubts 2 --rivals",
            "--voters 3 --delayed --campaigns 2 --losses 1",
            "--growing --changes 4 --entries 5 --losses 1",
        ] {
            assert!(check_with(flags).expect(flags) > 10_000, "{flags}");
        }
    }

    #[test]
    fn broken_rules_are_noticed() {
        for (flags, flaw) in [
            ("--broken any-leader-trusted --memory --campaigns 2", "a leader lacks"),
            ("--broken first-round-unnoticed --rivals --doubts 1", "no history is left"),
            ("--broken loss-taken-for-delay --delayed", "a leader lacks"),
            ("--broken majority-of-reports", "a leader lacks"),
            ("--broken only-voter-votes --growing --changes 4 --entries 5", "a leader lacks"),
            ("--broken set-back-unnoticed --growing --changes 4 --entries 5", "a leader lacks"),
            ("--broken proposed-members-trusted --changes 1", "a leader lacks"),
            ("--broken vote-not-spent --campaigns 2", "two leaders"),
            ("--broken learners-not-asked --voters 2 --learner --changes 1", "a leader lacks"),
            ("--broken change-behind-open-entries --voters 2 --learner --changes 1", "a leader lacks"),
        ] {
            let found = check_with(&format!("{flags} --losses 1")).expect_err(flags);
            assert!(found.contains(flaw), "{flags}: {found}");
        }
    }
}
