//! What replication keeps on disk: the members of a group, and the state of a replica.
//!
//! Numbers are varints, but for servers and places, which take eight bytes, lowest first.
//!
//! ```text
//! members           version | goal | count | voters, ascending | count | learners, ascending
//! membership entry  MEMBERS | members
//! state             VERSION | place | number | server | term | vote or 0 | in doubt | committed: term, index | members | lineage
//! ```
//!
//! The lineage is absent until the cluster has the version for it, and of a replica in memory.

use std::collections::BTreeSet;

use bytes::Bytes;
use smallvec::SmallVec;

use super::GroupId;
use super::lineage::Lineage;
use crate::base::server_id::ServerId;
use crate::storage::log::format::varint::{self, Reader};
use crate::storage::store::{EntryId, RaftEntry};

/// Most members of a group.
pub(super) const MEMBERS_MAX: usize = 255;
/// Terms and indexes are below this, so sums of them cannot overflow.
const COUNTER_MAX: u64 = 1 << 62;
/// The tag of an entry that holds members.
const MEMBERS: u8 = 2;
const VERSION: u8 = 2;

/// Before the first entry.
pub(super) const ORIGIN: EntryId = EntryId { term: 0, index: 0 };

/// The servers of a group. Without any, a replica has not learned them yet.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Members {
    /// Counts the changes. The index of their entry would not do: the log of a group in memory may begin again.
    pub(crate) version: u64,
    /// The number of the goal that the last change was made for.
    pub(crate) goal: u64,
    pub(crate) voters: SmallVec<[ServerId; 3]>,
    pub(super) learners: SmallVec<[ServerId; 1]>,
}

/// What a replica records besides entries.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct State {
    pub(super) id: GroupId,
    /// The server that these promises are of.
    pub(super) me: ServerId,
    pub(super) term: u64,
    pub(super) vote: Option<ServerId>,
    pub(super) is_in_doubt: bool,
    /// An entry that is committed, whether or not the log has it: the end of the latest transfer, or the last one that was
    /// applied before damage took it.
    pub(super) committed: EntryId,
    /// The latest members that are known to be committed.
    pub(super) members: Members,
    /// Of the entries that are known to be committed.
    pub(super) lineage: Lineage,
}

impl Members {
    /// What is added to the version of members that no leader has committed, and an operator forces on a group.
    pub(crate) const LEAP: u64 = 1 << 32;

    /// Those of `servers` that are no `voters` are learners.
    pub(crate) fn new(version: u64, voters: &[ServerId], servers: &[ServerId]) -> Self {
        let voters = BTreeSet::from_iter(voters.iter().copied().take(MEMBERS_MAX));
        let learners = servers.iter().copied().filter(|server| !voters.is_empty() && !voters.contains(server));
        let learners = BTreeSet::from_iter(learners.take(MEMBERS_MAX)).into_iter().collect();
        Self { version: version.min(COUNTER_MAX - 1), goal: 0, voters: voters.into_iter().collect(), learners }
    }

    /// How often an operator has forced members on the group.
    pub(super) fn epoch(&self) -> u64 {
        self.version / Self::LEAP
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = ServerId> {
        self.voters.iter().chain(&self.learners).copied()
    }

    pub(super) fn has(&self, server: ServerId) -> bool {
        self.all().any(|member| member == server)
    }

    pub(super) fn is_voter(&self, server: ServerId) -> bool {
        self.voters.contains(&server)
    }

    /// Whether the voters that `counts` selects are a majority.
    pub(super) fn is_majority(&self, counts: impl Fn(ServerId) -> bool) -> bool {
        self.voters.iter().filter(|voter| counts(**voter)).count() * 2 > self.voters.len()
    }

    /// The data of the entry that makes them.
    pub(super) fn entry(&self) -> Bytes {
        let mut data = vec![MEMBERS];
        self.put(&mut data);
        data.into()
    }

    /// The members that an entry holds, if it is a well-formed membership entry.
    pub(super) fn of_entry(entry: &RaftEntry) -> Option<Self> {
        let mut reader = Reader::new(entry.data.strip_prefix(&[MEMBERS])?);
        let members = Self::take(&mut reader)?;
        (reader.end().is_ok() && !members.voters.is_empty()).then_some(members)
    }

    pub(super) fn put(&self, out: &mut Vec<u8>) {
        varint::put(out, self.version);
        varint::put(out, self.goal);
        for servers in [&self.voters[..], &self.learners[..]] {
            varint::put(out, servers.len() as u64);
            servers.iter().for_each(|server| put_server(out, Some(*server)));
        }
    }

    pub(super) fn take(reader: &mut Reader<'_>) -> Option<Self> {
        let (version, goal) = (take_counter(reader)?, reader.number().ok()?);
        let mut list = || {
            let count = reader.count().ok().filter(|count| *count <= MEMBERS_MAX)?;
            let servers = (0..count).map(|_| take_server(reader)?).collect::<Option<Vec<_>>>()?;
            servers.is_sorted_by(|a, b| a < b).then_some(servers)
        };
        let (voters, learners) = (list()?, list()?);
        let are_apart = learners.iter().all(|learner| !voters.is_empty() && !voters.contains(learner));
        are_apart.then(|| Self { version, goal, voters: voters[..].into(), learners: learners[..].into() })
    }
}

impl State {
    pub(super) fn encode(&self, with_lineage: bool) -> Vec<u8> {
        let mut out = vec![VERSION];
        out.extend_from_slice(&self.id.place.to_le_bytes());
        varint::put(&mut out, self.id.number);
        put_server(&mut out, Some(self.me));
        varint::put(&mut out, self.term);
        put_server(&mut out, self.vote);
        out.push(self.is_in_doubt.into());
        self.committed.encode(&mut out);
        self.members.put(&mut out);
        if with_lineage {
            self.lineage.put(&mut out);
        }
        out
    }

    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let reader = &mut Reader::new(bytes.strip_prefix(&[VERSION])?);
        let state = Self {
            id: GroupId { place: u64::from_le_bytes(reader.array().ok()?), number: reader.number().ok()? },
            me: take_server(reader)??,
            term: take_term(reader)?,
            vote: take_server(reader)?,
            is_in_doubt: take_flag(reader)?,
            committed: take_entry_id(reader)?,
            members: Members::take(reader)?,
            lineage: Lineage::take(reader)?,
        };
        reader.end().ok().map(|()| state)
    }
}

/// Whether a log that ends with `one` is at least as up to date as one that ends with `other`.
pub(super) fn is_as_good(one: EntryId, other: EntryId) -> bool {
    (one.term, one.index) >= (other.term, other.index)
}

pub(super) fn put_server(out: &mut Vec<u8>, server: Option<ServerId>) {
    out.extend_from_slice(&server.map_or(0, ServerId::get).to_le_bytes());
}

/// The outer `None` is for bytes that end too early.
pub(super) fn take_server(reader: &mut Reader<'_>) -> Option<Option<ServerId>> {
    Some(ServerId::new(u64::from_le_bytes(reader.array().ok()?)))
}

/// Only [`ORIGIN`] has a zero: the crate takes term 0 for that of any entry that it lacks.
pub(super) fn take_entry_id(reader: &mut Reader<'_>) -> Option<EntryId> {
    let (term, index) = (take_counter(reader)?, take_counter(reader)?);
    ((term == 0) == (index == 0)).then_some(EntryId { term, index })
}

pub(super) fn take_counter(reader: &mut Reader<'_>) -> Option<u64> {
    reader.number().ok().filter(|number| *number < COUNTER_MAX)
}

/// Groups begin in term 1: the crate takes a message of term 0 for a command of its owner.
pub(super) fn take_term(reader: &mut Reader<'_>) -> Option<u64> {
    take_counter(reader).filter(|term| *term > 0)
}

pub(super) fn take_flag(reader: &mut Reader<'_>) -> Option<bool> {
    reader.number().ok().filter(|number| *number <= 1).map(|number| number == 1)
}
