//! The rules that keep replicas safe, as names that a test can use to break one of them.
//!
//! A simulator that finds nothing proves little unless it finds a broken rule. Outside of unit tests [`broken`] is a
//! constant `false` and costs nothing.

/// A rule. Each name says what is wrong when the rule is broken.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Rule {
    /// Votes and answers to appends leave before their flush.
    PromiseBeforeFlush,
    /// A leader applies what it has flushed, committed or not.
    AppliedBeforeCommit,
    /// A candidate gets votes however much its log lacks.
    VoteForWorseLog,
    /// A leader confirms reads without asking anybody.
    ReadWithoutQuorum,
    /// A replica that may have forgotten something takes part like any other.
    NoDoubt,
    /// A leader goes by what a follower has confirmed before its restart.
    ProgressOutlivesRestart,
    /// A leader changes the members for a goal that a later one has replaced.
    EarlierGoalPursued,
    /// The runs of an entry share the index with those that they replace.
    ReplacedRunsIndexed,
    /// Cleaning takes segments with entries that are not applied.
    UnappliedCleaned,
    /// Recovery drops the entries that are not applied, and takes that for no loss.
    UnappliedForgotten,
    /// After a restart, a follower with a part of a transfer passes for complete.
    PartialTransferTrusted,
    /// Followers pass over the removals in entries.
    RemovalsNotReplayed,
    /// A transfer does not tell which messages have gone.
    RemovalsNotTransferred,
    /// Nor which ids are remembered.
    IdsNotTransferred,
    /// Nor that a message was erased.
    ErasureNotTransferred,
    /// A leader removes a damaged message without asking the other replicas for it.
    DamageReplicated,
    /// A group gives up its sound replicas without a look at the disk of the one that stays.
    ShrunkUnverified,
    /// A replica follows a leader that lacks what it has committed.
    HistoriesMerged,
    /// A replica votes for a log that has gone on without what it has committed.
    OtherHistoryElected,
    /// Servers that were declared lost are heard like any other.
    EpochIgnored,
    /// A server goes on with a copy of the store of another one that runs.
    CopyKept,
    /// A stream with one replica is served before the cluster has confirmed it.
    StoreBelievedAtOnce,
    /// A server goes by its own calendar, whatever the others say.
    OwnClockTrusted,
    /// The meta leader leaves a voter with a new disk to wait for all others.
    VoterInDoubtStays,
    /// It removes a server that a stream without a majority cannot let go.
    RemovalUnchecked,
}

crate::base::rules::breakable!(Rule);
