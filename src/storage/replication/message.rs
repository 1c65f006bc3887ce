//! What the replicas of a group say to each other, and its encoding.
//!
//! ```text
//! number of the group | term | EPOCH and the epoch, unless that is 0 | kind | the fields of the kind, in their order | data
//! ```
//!
//! Fields are written as in [`super::state`]. An append lists the term and the length of each entry, and their data
//! follows at the end, so that the sender need not copy it before it goes into a frame. Decoding refuses whatever no
//! correct replica sends and can be told without knowing the receiver's log.

use std::ops::RangeInclusive;

use bytes::Bytes;
use smallvec::SmallVec;

use super::GroupId;
use super::lineage::Lineage;
use super::state::{Members, put_server, take_counter, take_entry_id, take_flag, take_server, take_term};
use crate::base::server_id::ServerId;
use crate::storage::log::format::varint::{self, Reader};
use crate::storage::store::{EntryId, RaftEntry, Supply};

/// Most entries in an append.
pub(super) const APPEND_ENTRIES_MAX: usize = 4096;

/// A group, in the [epoch](Members::epoch) that a message is of.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Address {
    pub(super) group: GroupId,
    pub(super) epoch: u64,
}

/// A message from one replica to another.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Message {
    /// The sender's; in a pre-vote and its grant, the one that the candidate would begin.
    pub(super) term: u64,
    pub(super) body: Body,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Body {
    /// Entries that follow `previous`. No member needs those up to `shared` any more.
    Append { previous: EntryId, commit: u64, shared: u64, entries: Vec<RaftEntry> },
    /// The log is the leader's, and flushed, up to this index.
    Appended { index: u64 },
    /// The entry at `index` is not there, or another. The logs may agree at `hint`.
    Rejected { index: u64, hint: EntryId },
    /// `read` and `sleep` number a read and a request to sleep, or are 0.
    Heartbeat {
        commit: EntryId,
        /// The commit index of the leader, which tells a follower that it lags.
        committed: u64,
        shared: u64,
        read: u64,
        sleep: u64,
    },
    /// Repeats the numbers of a heartbeat.
    HeartbeatResponse { read: u64, sleep: u64, needs_transfer: bool },
    /// The sender campaigns, with a log that ends at `last`.
    RequestVote { campaign: Campaign, last: EntryId, members_version: u64, lineage: Lineage },
    /// The answer to that.
    Vote { is_pre_vote: bool, is_granted: bool },
    /// The sender leads no longer. The successor campaigns at once.
    Resign { successor: Option<ServerId> },
    /// The sender takes part, and waits to hear from a leader or a candidate.
    Hello,
    /// The sender has started, and asks what it may have forgotten.
    Inquiry {
        round: u64,
        /// Its last entry, if it would take stranded ones that follow it.
        seeks_after: Option<EntryId>,
    },
    /// Those, instead of a report.
    Stranded { previous: EntryId, entries: Vec<RaftEntry> },
    /// The answer to an inquiry.
    Report(Report),
    /// The members of a later epoch than the receiver has named.
    Forced(Box<Members>),
    /// A step of the transfer with this number.
    Transfer(u64, Step),
    /// Of the round of a repair with this number. Its term means nothing.
    Repair(u64, Repair),
}

/// Answers the inquiry of a `boot` and `round`. The sender knows that entry `committed` is, and may not have it.
/// `matched` is what the sender, as leader, knew of the requester's log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Report {
    pub(super) boot: u64,
    pub(super) round: u64,
    pub(super) last: EntryId,
    pub(super) committed: EntryId,
    pub(super) is_leader: bool,
    pub(super) matched: u64,
    /// The latest that are certain, and those in effect.
    pub(super) members: Box<[Members; 2]>,
    pub(super) lineage: Lineage,
    /// Told only with a lineage.
    pub(super) claim: Claim,
}

/// The messages of a repair.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Repair {
    /// The sender cannot read the messages with these numbers.
    Fetch(RangeInclusive<u64>),
    Supply(Supply),
}

/// The kind of an election.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Campaign {
    #[default]
    PreVote,
    Election,
    /// The leader has asked for it.
    Handover,
}

/// The messages of a transfer, in their order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// The follower is to apply nothing more, and to say what it has.
    Offer,
    /// The follower has what comes before `start`, and knows that `commit` is committed.
    Accept { start: u64, commit: EntryId },
    /// The chunks make the state as of `at`.
    Begin { at: EntryId, members: Box<Members>, lineage: Lineage },
    /// Counted from 0.
    Chunk { number: u64, data: Bytes },
    /// The follower's store has taken so many chunks.
    Taken { count: u64 },
    /// The follower does not go on.
    Abort,
}

/// The data that follows the fields of a message.
pub(super) type Data = SmallVec<[Bytes; 2]>;

/// Orders replicas with different histories, together with the ids of their servers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Claim {
    /// It is not in doubt.
    pub(super) is_sure: bool,
    /// That of its last message, or of its values. Of restored volumes, those that have served since have the latest.
    pub(super) last_time: u64,
    pub(super) commit: u64,
}

impl Message {
    /// Whether it keeps its order with entries and chunks; other messages overtake those.
    pub(super) fn is_bulk(&self) -> bool {
        matches!(
            self.body,
            Body::Append { .. }
                | Body::Transfer(_, Step::Offer | Step::Begin { .. } | Step::Chunk { .. })
                | Body::Stranded { .. }
                | Body::Repair(_, Repair::Supply(Supply::Messages(_)))
        )
    }

    /// Whether it says something about what its sender has stored, so that it must wait for the flush.
    pub(super) fn is_promise(&self) -> bool {
        match self.body {
            Body::Appended { .. } | Body::Rejected { .. } => true,
            Body::RequestVote { campaign, .. } => campaign != Campaign::PreVote,
            Body::Vote { is_pre_vote, .. } => !is_pre_vote,
            _ => false,
        }
    }

    /// Whether it has a lineage, which only a cluster that compares histories sends.
    pub(super) fn has_lineage(&self) -> bool {
        match &self.body {
            Body::RequestVote { lineage, .. }
            | Body::Report(Report { lineage, .. })
            | Body::Transfer(_, Step::Begin { lineage, .. }) => !lineage.is_empty(),
            _ => false,
        }
    }

    /// Appends all but the data to `out`.
    pub(super) fn encode(self, Address { group, epoch }: Address, out: &mut Vec<u8>) -> Data {
        let numbers = |out: &mut Vec<u8>, numbers: &[u64]| numbers.iter().for_each(|number| varint::put(out, *number));
        numbers(out, &[group.number, self.term]);
        if epoch > 0 {
            numbers(out, &[EPOCH, epoch]);
        }
        match self.body {
            Body::Append { previous, commit, shared, entries } => {
                numbers(out, &[APPEND, previous.term, previous.index, commit, shared]);
                return put_entries(out, entries);
            }
            Body::Appended { index } => numbers(out, &[APPENDED, index]),
            Body::Rejected { index, hint } => numbers(out, &[REJECTED, index, hint.term, hint.index]),
            Body::Heartbeat { commit, committed, shared, read, sleep } => {
                numbers(out, &[HEARTBEAT, commit.term, commit.index, committed, shared, read, sleep]);
            }
            Body::HeartbeatResponse { read, sleep, needs_transfer } => {
                numbers(out, &[HEARTBEAT_RESPONSE, read, sleep, needs_transfer.into()]);
            }
            Body::RequestVote { campaign, last, members_version, lineage } => {
                numbers(out, &[REQUEST_VOTE, campaign as u64, last.term, last.index, members_version]);
                lineage.put(out);
            }
            Body::Vote { is_pre_vote, is_granted } => numbers(out, &[VOTE, is_pre_vote.into(), is_granted.into()]),
            Body::Resign { successor } => {
                numbers(out, &[RESIGN]);
                put_server(out, successor);
            }
            Body::Hello => numbers(out, &[HELLO]),
            Body::Inquiry { round, seeks_after } => {
                numbers(out, &[INQUIRY, round, seeks_after.is_some().into()]);
                seeks_after.into_iter().for_each(|last| last.encode(out));
            }
            Body::Stranded { previous, entries } => {
                numbers(out, &[STRANDED, previous.term, previous.index]);
                return put_entries(out, entries);
            }
            Body::Report(Report { boot, round, last, committed, is_leader, matched, members, lineage, claim }) => {
                numbers(out, &[REPORT, boot, round, last.term, last.index, committed.term, committed.index]);
                numbers(out, &[is_leader.into(), matched]);
                members.iter().for_each(|members| members.put(out));
                lineage.put(out);
                if !lineage.is_empty() {
                    numbers(out, &[claim.is_sure.into(), claim.last_time, claim.commit]);
                }
            }
            Body::Forced(members) => {
                numbers(out, &[FORCED]);
                members.put(out);
            }
            Body::Transfer(transfer, Step::Offer) => numbers(out, &[OFFER, transfer]),
            Body::Transfer(transfer, Step::Accept { start, commit }) => {
                numbers(out, &[ACCEPT, transfer, start, commit.term, commit.index]);
            }
            Body::Transfer(transfer, Step::Begin { at, members, lineage }) => {
                numbers(out, &[BEGIN, transfer, at.term, at.index]);
                members.put(out);
                lineage.put(out);
            }
            Body::Transfer(transfer, Step::Chunk { number, data }) => {
                numbers(out, &[CHUNK, transfer, number]);
                return Data::from_iter([data]);
            }
            Body::Transfer(transfer, Step::Taken { count }) => numbers(out, &[TAKEN, transfer, count]),
            Body::Transfer(transfer, Step::Abort) => numbers(out, &[ABORT, transfer]),
            Body::Repair(round, Repair::Fetch(seqs)) => numbers(out, &[FETCH, round, *seqs.start(), *seqs.end()]),
            Body::Repair(round, Repair::Supply(Supply::Messages(data))) => {
                numbers(out, &[SUPPLY, round]);
                return Data::from_iter([data]);
            }
            Body::Repair(round, Repair::Supply(Supply::Lacking(upto))) => numbers(out, &[LACKING, round, upto]),
            Body::Repair(round, Repair::Supply(Supply::Behind)) => numbers(out, &[BEHIND, round]),
        }
        Data::new()
    }

    /// A message for a group of that `place`. `keep` gives the data, a part of `bytes`, an owner.
    pub(super) fn decode(place: u64, bytes: &[u8], keep: impl FnOnce(&[u8]) -> Bytes) -> Option<(Address, Self)> {
        let reader = &mut Reader::new(bytes);
        let (group, term) = (reader.number().ok()?, take_term(reader)?);
        let entry_id = |reader: &mut Reader<'_>| take_entry_id(reader).filter(|id| id.term <= term);
        let number = |reader: &mut Reader<'_>| reader.number().ok();
        let (epoch, kind) = match number(reader)? {
            EPOCH => (number(reader)?, number(reader)?),
            kind => (0, kind),
        };
        let body = match kind {
            APPEND => {
                let (previous, commit, shared) = (entry_id(reader)?, take_counter(reader)?, take_counter(reader)?);
                let entries = take_entries(reader, previous, term, keep)?;
                Body::Append { previous, commit, shared, entries }
            }
            APPENDED => Body::Appended { index: take_counter(reader)? },
            REJECTED => Body::Rejected { index: take_counter(reader)?, hint: take_hint(reader)? },
            HEARTBEAT => Body::Heartbeat {
                commit: entry_id(reader)?,
                committed: take_counter(reader)?,
                shared: take_counter(reader)?,
                read: number(reader)?,
                sleep: number(reader)?,
            },
            HEARTBEAT_RESPONSE => Body::HeartbeatResponse {
                read: number(reader)?,
                sleep: number(reader)?,
                needs_transfer: take_flag(reader)?,
            },
            REQUEST_VOTE => {
                let kinds = [Campaign::PreVote, Campaign::Election, Campaign::Handover];
                let campaign = *kinds.get(reader.small().ok()? as usize)?;
                let (last, members_version) = (entry_id(reader)?, number(reader)?);
                Body::RequestVote { campaign, last, members_version, lineage: Lineage::take(reader)? }
            }
            VOTE => Body::Vote { is_pre_vote: take_flag(reader)?, is_granted: take_flag(reader)? },
            RESIGN => Body::Resign { successor: take_server(reader)? },
            HELLO => Body::Hello,
            INQUIRY => Body::Inquiry {
                round: number(reader)?,
                seeks_after: if take_flag(reader)? { Some(entry_id(reader)?) } else { None },
            },
            STRANDED => {
                let previous = entry_id(reader)?;
                Body::Stranded { previous, entries: take_entries(reader, previous, term, keep)? }
            }
            REPORT => Body::Report(Report {
                boot: number(reader)?,
                round: number(reader)?,
                last: entry_id(reader)?,
                committed: entry_id(reader)?,
                is_leader: take_flag(reader)?,
                matched: take_counter(reader)?,
                members: Box::new([Members::take(reader)?, Members::take(reader)?]),
                lineage: Lineage::take(reader)?,
                claim: match reader.rest() {
                    [] => Claim::default(),
                    _ => Claim { is_sure: take_flag(reader)?, last_time: number(reader)?, commit: number(reader)? },
                },
            }),
            FORCED => Body::Forced(Box::new(Members::take(reader)?)),
            kind @ FETCH..=BEHIND => Body::Repair(number(reader)?, take_repair(kind, reader, keep)?),
            kind => {
                let transfer = number(reader)?;
                let step = match kind {
                    OFFER => Step::Offer,
                    ACCEPT => Step::Accept { start: number(reader)?, commit: take_entry_id(reader)? },
                    BEGIN => Step::Begin {
                        at: entry_id(reader)?,
                        members: Box::new(Members::take(reader)?),
                        lineage: Lineage::take(reader)?,
                    },
                    CHUNK => Step::Chunk { number: take_counter(reader)?, data: keep(take_rest(reader)?) },
                    TAKEN => Step::Taken { count: take_counter(reader)? },
                    ABORT => Step::Abort,
                    _ => return None,
                };
                Body::Transfer(transfer, step)
            }
        };
        let address = Address { group: GroupId { place, number: group }, epoch };
        reader.end().ok().map(|()| (address, Self { term, body }))
    }
}

fn take_repair(kind: u64, reader: &mut Reader<'_>, keep: impl FnOnce(&[u8]) -> Bytes) -> Option<Repair> {
    Some(match kind {
        FETCH => Repair::Fetch(Some(reader.number().ok()?..=reader.number().ok()?).filter(|seqs| !seqs.is_empty())?),
        SUPPLY => Repair::Supply(Supply::Messages(keep(take_rest(reader)?))),
        LACKING => Repair::Supply(Supply::Lacking(reader.number().ok()?)),
        _ => Repair::Supply(Supply::Behind),
    })
}

fn take_rest<'a>(reader: &mut Reader<'a>) -> Option<&'a [u8]> {
    reader.slice(reader.rest().len() as u64).ok()
}

/// Its term is 0 where the sender no longer knows it.
fn take_hint(reader: &mut Reader<'_>) -> Option<EntryId> {
    Some(EntryId { term: take_counter(reader)?, index: take_counter(reader)? })
}

fn put_entries(out: &mut Vec<u8>, entries: Vec<RaftEntry>) -> Data {
    let heads = entries.iter().flat_map(|entry| [entry.id.term, entry.data.len() as u64]);
    [entries.len() as u64].into_iter().chain(heads).for_each(|number| varint::put(out, number));
    entries.into_iter().map(|entry| entry.data).collect()
}

/// Their terms never fall, and do not exceed the leader's.
fn take_entries(
    reader: &mut Reader<'_>,
    previous: EntryId,
    leader_term: u64,
    keep: impl FnOnce(&[u8]) -> Bytes,
) -> Option<Vec<RaftEntry>> {
    let count = reader.count().ok().filter(|count| *count <= APPEND_ENTRIES_MAX)?;
    let mut heads = reader.clone();
    for _ in 0..2 * count {
        reader.number().ok()?;
    }
    let mut data = keep(take_rest(reader)?);
    let (mut entries, mut id) = (Vec::with_capacity(count), previous);
    for _ in 0..count {
        let term = take_term(&mut heads).filter(|term| (id.term..=leader_term).contains(term))?;
        let bytes = usize::try_from(heads.number().ok()?).ok().filter(|bytes| *bytes <= data.len())?;
        id = EntryId { term, index: id.index + 1 };
        entries.push(RaftEntry { id, data: data.split_to(bytes) });
    }
    data.is_empty().then_some(entries)
}

const APPEND: u64 = 1;
const APPENDED: u64 = 2;
const REJECTED: u64 = 3;
const HEARTBEAT: u64 = 4;
const HEARTBEAT_RESPONSE: u64 = 5;
const REQUEST_VOTE: u64 = 6;
const VOTE: u64 = 7;
const RESIGN: u64 = 8;
const HELLO: u64 = 9;
const INQUIRY: u64 = 10;
const REPORT: u64 = 11;
const OFFER: u64 = 12;
const ACCEPT: u64 = 13;
const BEGIN: u64 = 14;
const CHUNK: u64 = 15;
const TAKEN: u64 = 16;
const ABORT: u64 = 17;
const FETCH: u64 = 18;
const SUPPLY: u64 = 19;
const LACKING: u64 = 20;
const BEHIND: u64 = 21;
const STRANDED: u64 = 22;
const EPOCH: u64 = 23;
const FORCED: u64 = 24;
