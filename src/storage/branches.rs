//! Branches that only rare combinations of faults lead to, as marks that a simulation has to reach.
//!
//! A seed that has once found a fault leads elsewhere as soon as the timing changes, and goes on passing. So tests name a
//! branch and search for a seed (`sim/branches.rs`), and a long run has to reach them all (`tools/sim-long.py`). Outside of
//! unit tests [`reach`] is empty.

/// A branch. Each name says what has happened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(test, derive(clap::ValueEnum))]
pub(crate) enum Branch {
    /// Recovery meets a segment that was being filled with zeros.
    ZeroedSegmentFound,
    /// Recovery keeps an entry that does not follow the last one of its replica.
    EntryStranded,
    /// Damage has taken the record of the term of a replica's last entry.
    TermLost,
    /// Messages expire while a subject has too many.
    CrowdedSubjectExpired,
    /// A moved run lacks a message that its replica needs.
    MessageLeftOutOfRun,
    /// A replica gives up its share of a segment in which it needs no message.
    SegmentLeft,

    /// A follower owes accounts that its leader does not.
    AccountsSettledByTransfer,
    /// A follower that sleeps cannot apply an entry.
    SleepingFollowerIncomplete,
    /// A transfer is offered again to a follower that took no part at first.
    OfferRepeated,
    /// A vote is flushed later than an election allows for.
    VoteFlushedLate,
    /// A replica in memory gives up a transfer that has broken off.
    TransferInMemoryDropped,
    /// A replica in memory returns to a group that may have begun anew.
    ReturnToNewHistory,
    /// A group in memory has its disk verified before it shrinks.
    GroupInMemoryVerified,
    /// A replica is superseded.
    ReplicaSuperseded,
    /// The meta leader overrules the members of a group that are later than its assignment.
    AssignmentOvertaken,
    /// A consumer of a stream in memory is made from its definition.
    ConsumerRestored,
    /// A replica in memory that is served finds that it has missed changes of definitions.
    DefinitionsMissed,
}

#[cfg(test)]
thread_local! {
    static REACHED: std::cell::RefCell<[u64; 32]> = const { std::cell::RefCell::new([0; 32]) };
}

/// Notes that a branch is reached on this thread.
#[cfg(test)]
pub(crate) fn reach(branch: Branch) {
    REACHED.with_borrow_mut(|counts| counts[branch as usize] += 1);
}

/// Nothing is noted.
#[cfg(not(test))]
#[inline(always)]
pub(crate) const fn reach(_: Branch) {}

/// How often this thread has reached a branch.
#[cfg(test)]
pub(crate) fn times_reached(branch: Branch) -> u64 {
    REACHED.with_borrow(|counts| counts[branch as usize])
}
