//! What the users of [`Groups`](super::Groups) name and are told.

use crate::base::clock::{Tick, Time};
use crate::base::server_id::ServerId;
use crate::storage::log::StreamId;

/// A Raft group: the same on all servers that have a replica of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct GroupId {
    /// The hash by which a server finds the log of its replica, however many logs it has.
    pub(crate) place: u64,
    /// Never used twice in a cluster.
    pub(crate) number: u64,
}

impl GroupId {
    pub(super) fn is_meta(self) -> bool {
        self.cluster_of_meta().is_some()
    }

    /// The meta group of the cluster with this id. Its place is that of log 0. The other groups are numbered from it on,
    /// so that no frame of one cluster is taken by a group of another.
    pub(crate) fn meta(cluster: u32) -> Self {
        Self { place: 0, number: u64::from(cluster) << 32 }
    }

    /// The inverse of [`GroupId::meta`].
    pub(crate) fn cluster_of_meta(self) -> Option<u32> {
        Some((self.number >> 32) as u32).filter(|cluster| Self::meta(*cluster) == self)
    }
}

/// Why a replica is created, which decides whether its being empty can be trusted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(crate) enum Birth {
    /// The group is new, and this server has never had a replica of it.
    Fresh,
    /// The group may have been at work for long, but the store shows no sign of having lost a replica of it. The replica
    /// begins as a fresh one does after a restart.
    Delayed,
    /// This server joins a group that exists, or may have had a replica of it and lost that. The replica is in doubt, and
    /// learns the members from the others.
    Late,
}

/// What has happened to a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Event {
    /// It leads, and has applied all entries: the stream may be changed.
    Leads(StreamId),
    /// It has a successor, and serves until its user [is ready](super::Groups::continue_handover). Comes only on
    /// [request](super::Groups::announce_handovers).
    HandoverPlanned(StreamId),
    /// It is about to hand over: nothing new should be taken. What was decided until the end of this turn is still
    /// committed and may be answered.
    Yields(StreamId),
    /// Its consumers have stopped, and are still there. Comes between `Yields` and `Follows`, on the same request as
    /// `HandoverPlanned`.
    Drained(StreamId),
    /// It has led, and does so no longer. What was not committed has an unknown outcome.
    Follows(StreamId),
    /// Another server leads, or none is known to. Comes after `Follows`, and before `Leads`.
    LeaderChanged(StreamId),
    /// Members of another version are in effect here.
    MembersChanged(StreamId),
    /// It has been without a leader for longer than elections take. Comes once until there is a leader again.
    QuorumLost(StreamId),
    /// It leads, and members of this version are committed that are what a [goal](super::Groups::set_goal) wants.
    GoalReached { of: StreamId, goal: u64, members_version: u64 },
    /// Its group goes on with another history, or was forced to go on without it. It has to be
    /// [set aside](super::Groups::set_aside), and a new replica may take its place. Comes after `Follows`.
    Superseded(StreamId),
}

impl Event {
    /// The replica that it is about.
    #[must_use]
    pub(crate) fn of(self) -> StreamId {
        let (Self::Leads(of)
        | Self::HandoverPlanned(of)
        | Self::Yields(of)
        | Self::Drained(of)
        | Self::Follows(of)
        | Self::LeaderChanged(of)
        | Self::MembersChanged(of)
        | Self::QuorumLost(of)
        | Self::Superseded(of)
        | Self::GoalReached { of, .. }) = self;
        of
    }
}

/// The part that a replica plays in Raft.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    /// It takes entries from a leader, or waits for one.
    Follower,
    /// It asks for votes.
    Candidate,
    /// It was elected.
    Leader,
}

/// The elections of the groups of one log, since it was opened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Elections {
    /// Those that a replica here has won.
    pub(crate) won: u64,
    /// How often a replica has lost its leader or its lead, by a failure or a handover.
    pub(crate) leaders_lost: u64,
}

/// The part of a [`Status`] that is cheap enough for each turn.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Seat {
    pub(crate) is_in_doubt: bool,
    pub(crate) members_version: u64,
}

/// What a replica knows of its group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Status {
    /// The group.
    pub(crate) id: GroupId,
    /// This server.
    pub(crate) me: ServerId,
    /// When all this was so.
    pub(crate) at: Tick,
    /// The part of this replica.
    pub(crate) role: Role,
    /// The leader, if one is known.
    pub(crate) leader: Option<ServerId>,
    /// When this replica learned of that leader.
    pub(crate) since: Option<Time>,
    /// The current term.
    pub(crate) term: u64,
    /// Who has this replica's vote in that term.
    pub(crate) vote: Option<ServerId>,
    /// Its last entry.
    pub(crate) last: u64,
    /// The term of that entry.
    pub(crate) last_term: u64,
    /// The last entry that it knows to be committed.
    pub(crate) commit: u64,
    /// The last entry that it has applied.
    pub(crate) applied: u64,
    /// Whether it has a leader that it can reach; on the leader, whether it can reach a majority.
    pub(crate) has_quorum: bool,
    /// Whether it may have forgotten votes or entries, and has not made up for that yet.
    pub(crate) is_in_doubt: bool,
    /// The members that it has to hear from because of that.
    pub(crate) awaited: Vec<ServerId>,
    /// Whether it is getting, or needs, a transfer.
    pub(crate) is_catching_up: bool,
    /// Whether the group sleeps.
    pub(crate) is_asleep: bool,
    /// How often the members have changed.
    pub(crate) members_version: u64,
    /// All members, this server included, in the order of their ids.
    pub(crate) members: Vec<MemberStatus>,
}

impl Status {
    /// The members but this server.
    pub(crate) fn others(&self) -> impl Iterator<Item = &MemberStatus> {
        self.members.iter().filter(|member| member.id != self.me)
    }

    /// How many voters are a majority.
    pub(crate) fn quorum(&self) -> usize {
        self.members.iter().filter(|member| member.is_voter).count() / 2 + 1
    }
}

/// What a replica knows of a member of its group. Only the leader knows how far the others are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct MemberStatus {
    /// The server.
    pub(crate) id: ServerId,
    /// Whether it votes; otherwise it is a learner.
    pub(crate) is_voter: bool,
    /// The last entry that it is known to have flushed.
    pub(crate) matched: u64,
    /// Whether it can be reached, and keeps up with the leader.
    pub(crate) is_current: bool,
    /// Whether the link to it is down or silent.
    pub(crate) is_offline: bool,
    /// When the server was last heard from.
    pub(crate) last_heard: Option<Tick>,
}

/// Why a leader does not step down.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StepDownError {
    /// This replica does not lead.
    NotLeader,
    /// No other voter can be reached and is fit to lead.
    NoSuccessor,
}

/// The links of a shard to the other servers, as far as replication needs them.
pub(crate) trait Transport {
    /// Sends a frame: the bytes that `write` appends. It may be lost only together with its link.
    fn send(&mut self, to: ServerId, write: impl FnOnce(&mut Vec<u8>));

    /// Bytes for a server that have not left yet.
    fn backlog(&self, to: ServerId) -> usize;
}
