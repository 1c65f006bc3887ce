//! One replica's consensus, by TiKV's `raft` crate. No other file names the crate.
//!
//! The crate decides on terms, votes, what is appended where, what is committed, and when a read is confirmed. It is
//! driven without its `RawNode`, whose `Ready` copies each entry twice, and without its ticks: the group says when to
//! campaign, to send heartbeats and to resign, so the crate's unseeded random timeout has no effect. As its election
//! timer never advances, a replica that knows a leader ignores candidates until it is [told](Node::forget_leader).
//!
//! The crate panics at messages that contradict its state. [`Node::step`] drops or defuses these, and builds the crate's
//! structures field by field: its protobuf parser never runs.
//!
//! **Terms** end in 24 random bits, so that no two elections choose the same one. Raft's votes see to that only as long as no
//! majority forgets them, and one does when its volumes are set back.
//!
//! **Members** are ordinary entries to the crate. They take effect when they are appended, and are taken back with their
//! entry, as in Ongaro's thesis, §4.1. So it does not matter that commit indexes are not flushed.

use std::fmt;
use std::sync::LazyLock;

use bytes::Bytes;
use raft::eraftpb::{self, ConfChangeSingle, ConfChangeType, ConfChangeV2, ConfState, HardState, MessageType};
use raft::{GetEntriesContext, Progress, ProgressState, Raft, RaftState, StateRole, StorageError};

use super::entries::Entries;
use super::lineage::Lineage;
use super::message::{APPEND_ENTRIES_MAX, Body, Campaign, Message};
use super::state::{Members, ORIGIN, State};
use crate::base::server_id::ServerId;
use crate::storage::rules::{Rule, broken};
use crate::storage::store::{EntryId, RaftEntry};

/// An append holds entries of so many bytes, or a single one.
const APPEND_BYTES: u64 = 256 << 10;
/// Most appends to a follower that it has not answered.
const APPENDS_IN_FLIGHT_MAX: usize = 128;
/// A probe may be repeated with each heartbeat, so it goes without its entries if they are larger than this.
const PROBE_BYTES_MAX: usize = 16 << 10;

/// Elections count in steps of so many terms.
const TERMS_PER_ELECTION: u64 = 1 << 24;
/// The most that are expected between two leaders which are paused at once.
const UNHEARD_ELECTIONS_MAX: u64 = 1024;

static LOGGER: LazyLock<slog::Logger> = LazyLock::new(|| slog::Logger::root(slog::Discard, slog::o!()));

pub(super) struct Node {
    raft: Raft<Storage>,
    committed_members: Members,
    /// Those of later entries, in order, each with its index.
    proposed_members: Vec<(u64, Members)>,
    /// Chooses the term of the election that a pre-vote leads to.
    chance: u64,
}

/// The log as the crate reads it. The crate's unstable entries are moved here after each call that makes some.
struct Storage {
    entries: Entries,
    /// What the crate begins with.
    hard_state: HardState,
}

impl Node {
    pub(super) fn new(state: &State, entries: Entries) -> Self {
        let State { id, me, term, vote, ref members, .. } = *state;
        let config = raft::Config {
            max_size_per_msg: APPEND_BYTES,
            max_inflight_msgs: APPENDS_IN_FLIGHT_MAX,
            check_quorum: true,
            pre_vote: true,
            // All servers act on what the meta group commits, so its followers are told at once, and not with the next
            // append or heartbeat.
            skip_bcast_commit: !id.is_meta(),
            ..raft::Config::new(me.get())
        };
        let proposed_members = entries.after(entries.base().index).filter_map(|it| proposal(it, members)).collect();
        let (vote, commit) = (vote.map_or(0, ServerId::get), entries.base().index);
        let storage = Storage { entries, hard_state: HardState { term, vote, commit, ..HardState::default() } };
        let raft = Raft::new(&config, storage, &LOGGER).expect("the configuration is constant and valid");
        let mut node = Self { raft, committed_members: members.clone(), proposed_members, chance: 0 };
        node.configure();
        node.rest();
        node
    }

    pub(super) fn term(&self) -> u64 {
        self.raft.term
    }

    pub(super) fn vote(&self) -> Option<ServerId> {
        ServerId::new(self.raft.vote)
    }

    pub(super) fn leader(&self) -> Option<ServerId> {
        ServerId::new(self.raft.leader_id)
    }

    pub(super) fn is_leader(&self) -> bool {
        self.raft.state == StateRole::Leader
    }

    /// The votes that it is asking for.
    pub(super) fn campaign_under_way(&self) -> Option<Campaign> {
        match self.raft.state {
            StateRole::PreCandidate => Some(Campaign::PreVote),
            StateRole::Candidate => Some(Campaign::Election),
            StateRole::Follower | StateRole::Leader => None,
        }
    }

    pub(super) fn commit(&self) -> u64 {
        self.raft.raft_log.committed
    }

    pub(super) fn is_flushed(&self) -> bool {
        self.raft.raft_log.persisted == self.entries().last().index
    }

    /// The last entry that is committed, and flushed here.
    pub(super) fn applicable(&self) -> u64 {
        let commit = if broken(Rule::AppliedBeforeCommit) && self.is_leader() { u64::MAX } else { self.commit() };
        commit.min(self.raft.raft_log.persisted).min(self.entries().written())
    }

    pub(super) fn entries(&self) -> &Entries {
        &self.raft.store().entries
    }

    pub(super) fn entries_mut(&mut self) -> &mut Entries {
        &mut self.raft.mut_store().entries
    }

    /// The members in effect.
    pub(super) fn members(&self) -> &Members {
        self.proposed_members.last().map_or(&self.committed_members, |(_, members)| members)
    }

    /// The latest that are certain. A change is proposed only when the one before it is committed.
    pub(super) fn certain_members(&self) -> &Members {
        self.proposed_members.iter().nth_back(1).map_or(&self.committed_members, |(_, members)| members)
    }

    pub(super) fn committed_members(&self) -> &Members {
        &self.committed_members
    }

    pub(super) fn has_proposed_members(&self) -> bool {
        !self.proposed_members.is_empty()
    }

    /// Takes note that the entries up to `index` are committed. Returns whether they hold members.
    pub(super) fn commit_members(&mut self, index: u64) -> bool {
        let count = self.proposed_members.partition_point(|(at, _)| *at <= index);
        let latest = self.proposed_members.drain(..count).next_back();
        latest.map(|(_, members)| self.committed_members = members).is_some()
    }

    /// Whether members that are committed are news here.
    pub(super) fn lacks_members(&self, members: &Members) -> bool {
        let known = &self.committed_members;
        !members.voters.is_empty() && (members.version > known.version || known.voters.is_empty())
    }

    /// Takes members that are committed, if it [lacks](Node::lacks_members) them. Only a follower does.
    pub(super) fn learn_members(&mut self, members: Members) {
        if self.lacks_members(&members) {
            self.proposed_members.retain(|(_, proposed)| proposed.version > members.version);
            self.committed_members = members;
            self.configure();
        }
    }

    /// Takes a message of Raft proper; ignores the others.
    pub(super) fn step(&mut self, from: ServerId, message: Message) {
        let mut step =
            eraftpb::Message { from: from.get(), to: self.raft.id, term: message.term, ..Default::default() };
        let is_member = self.raft.prs().get(from.get()).is_some();
        let is_for_leader = is_member && self.is_leader() && message.term == self.term();
        let last = self.entries().last().index;
        step.msg_type = match message.body {
            Body::Append { previous, commit, entries, .. } => {
                (step.log_term, step.index, step.commit) = (previous.term, previous.index, commit);
                step.entries = entries.iter().map(crate_entry).collect();
                MessageType::MsgAppend
            }
            Body::Appended { index } if is_member && !(is_for_leader && index > last) => {
                step.index = index;
                MessageType::MsgAppendResponse
            }
            Body::Rejected { index, hint } if is_member => {
                (step.reject, step.index, step.log_term, step.reject_hint) = (true, index, hint.term, hint.index);
                MessageType::MsgAppendResponse
            }
            Body::Heartbeat { commit, read, .. } => {
                // The leader goes by what this replica has once answered, which it may have lost since.
                step.commit = if self.entries().has(commit) { commit.index } else { 0 };
                step.context = read_context(read);
                MessageType::MsgHeartbeat
            }
            Body::HeartbeatResponse { read, .. } if is_member => {
                step.context = read_context(read);
                MessageType::MsgHeartbeatResponse
            }
            Body::RequestVote { campaign, last, .. } => {
                let last = if broken(Rule::VoteForWorseLog) { self.entries().last() } else { last };
                (step.log_term, step.index) = (last.term, last.index);
                if campaign == Campaign::Handover {
                    step.context = Bytes::from_static(raft::CAMPAIGN_TRANSFER);
                }
                if campaign == Campaign::PreVote { MessageType::MsgRequestPreVote } else { MessageType::MsgRequestVote }
            }
            Body::Vote { is_pre_vote, is_granted } if is_member && self.is_flushed() => {
                step.reject = !is_granted;
                if is_pre_vote { MessageType::MsgRequestPreVoteResponse } else { MessageType::MsgRequestVoteResponse }
            }
            _ => return,
        };
        let accepted = (step.msg_type == MessageType::MsgAppendResponse && !step.reject).then_some(step.index);
        let (was_pre_candidate, messages) = (self.raft.state == StateRole::PreCandidate, self.raft.msgs.len());
        // Only proposals fail.
        let _ = self.raft.step(step);
        if was_pre_candidate && self.raft.state == StateRole::Candidate {
            // The crate has begun an election in the very next term, of which nobody has heard yet.
            self.raft.msgs.truncate(messages);
            self.begin_election(raft::CAMPAIGN_ELECTION);
        }
        self.stabilize();
        if let Some(progress) = self.progress_mut(from).filter(|_| is_for_leader) {
            progress.next_idx = progress.next_idx.max(progress.matched + 1);
            // The crate ignores an answer that tells it nothing new, and would probe for ever.
            if progress.state == ProgressState::Probe && accepted == Some(progress.next_idx - 1) {
                self.replicate(from);
            }
        }
    }

    /// Gives out the messages that the crate has made, with `shared` and `sleep` in those that have such fields.
    pub(super) fn take_messages(&mut self, shared: u64, sleep: u64, mut send: impl FnMut(ServerId, Message)) {
        let mut messages = std::mem::take(&mut self.raft.msgs);
        for message in messages.drain(..) {
            let (to, term) = (ServerId::new(message.to), message.term);
            if let Some((to, body)) = to.zip(self.body_of(message, shared, sleep)) {
                send(to, Message { term, body });
            }
        }
        self.raft.msgs = messages;
    }

    fn body_of(&self, message: eraftpb::Message, shared: u64, sleep: u64) -> Option<Body> {
        let named = EntryId { term: message.log_term, index: message.index };
        let (read, members_version) = (read_number(&message.context), self.members().version);
        let request =
            |campaign| Body::RequestVote { campaign, last: named, members_version, lineage: Lineage::default() };
        Some(match message.msg_type {
            MessageType::MsgAppend => {
                let probes = self.raft.prs().get(message.to).is_some_and(|to| to.state == ProgressState::Probe);
                let mut entries = message.entries.into_vec();
                if probes && entries.iter().map(|entry| entry.data.len()).sum::<usize>() > PROBE_BYTES_MAX {
                    entries.clear();
                }
                let entries = entries.into_iter().map(own_entry).collect();
                Body::Append { previous: named, commit: message.commit, shared, entries }
            }
            MessageType::MsgAppendResponse if message.reject => {
                Body::Rejected { index: message.index, hint: EntryId { index: message.reject_hint, ..named } }
            }
            MessageType::MsgAppendResponse => Body::Appended { index: message.index },
            MessageType::MsgHeartbeat => {
                let commit = self.entries().id(message.commit).unwrap_or(ORIGIN);
                Body::Heartbeat { commit, committed: self.commit(), shared, read, sleep }
            }
            MessageType::MsgHeartbeatResponse => Body::HeartbeatResponse { read, sleep, needs_transfer: false },
            MessageType::MsgRequestPreVote => request(Campaign::PreVote),
            MessageType::MsgRequestVote if message.context.is_empty() => request(Campaign::Election),
            MessageType::MsgRequestVote => request(Campaign::Handover),
            MessageType::MsgRequestPreVoteResponse => Body::Vote { is_pre_vote: true, is_granted: !message.reject },
            MessageType::MsgRequestVoteResponse => Body::Vote { is_pre_vote: false, is_granted: !message.reject },
            _ => return None,
        })
    }

    /// Asks for votes. The replica must be a voter without a leader, and its log flushed.
    pub(super) fn campaign(&mut self, campaign: Campaign, chance: u64) {
        self.chance = chance;
        match campaign {
            Campaign::PreVote if self.members().voters.len() > 1 => self.raft.campaign(raft::CAMPAIGN_PRE_ELECTION),
            Campaign::PreVote | Campaign::Election => self.begin_election(raft::CAMPAIGN_ELECTION),
            Campaign::Handover => self.begin_election(raft::CAMPAIGN_TRANSFER),
        }
        self.stabilize();
    }

    fn begin_election(&mut self, kind: &'static [u8]) {
        let term = (self.term() / TERMS_PER_ELECTION + 1) * TERMS_PER_ELECTION + self.chance % TERMS_PER_ELECTION;
        // The crate adds one.
        self.raft.term = term - 1;
        self.raft.campaign(kind);
    }

    /// Becomes a follower of nobody, in the same term: a leader resigns, a candidate withdraws.
    pub(super) fn forget_leader(&mut self) {
        self.raft.become_follower(self.term(), 0);
    }

    /// Follows a server that acts as the leader of `term`. Returns `false` if it cannot be the present one.
    pub(super) fn follow(&mut self, leader: ServerId, term: u64) -> bool {
        let may_lead = term > self.term() || (term == self.term() && !self.is_leader());
        if may_lead && (term, Some(leader)) != (self.term(), self.leader()) {
            self.raft.become_follower(term, leader.get());
        }
        may_lead
    }

    /// Goes on in `term` if that is later, and gives no vote in the term that it is in then.
    pub(super) fn spend_vote(&mut self, term: u64) {
        if term > self.term() {
            self.raft.become_follower(term, 0);
        }
        if self.raft.vote == 0 {
            self.raft.vote = self.raft.id;
        }
    }

    /// Goes on in a term that is later than that of any leader so far, also of one that it has not heard yet.
    pub(super) fn leave_terms_behind(&mut self) {
        self.spend_vote(self.term() + UNHEARD_ELECTIONS_MAX * TERMS_PER_ELECTION);
    }

    /// Takes note that an entry is committed. Returns whether the log has it.
    pub(super) fn commit_to(&mut self, id: EntryId) -> bool {
        let has = self.entries().has(id);
        if has {
            self.raft.raft_log.commit_to(id.index);
        }
        has
    }

    /// The log is flushed up to this entry.
    pub(super) fn flushed(&mut self, last: EntryId) {
        self.raft.on_persist_entries(last.index, last.term);
    }

    pub(super) fn set_applied(&mut self, index: u64) {
        self.entries_mut().set_applied(index);
        self.raft.raft_log.applied = self.entries().applied();
    }

    /// Appends an entry to the log of a leader. It leaves with the next [`Node::send_entries`].
    pub(super) fn propose(&mut self, data: Bytes) {
        assert!(self.is_leader(), "only a leader proposes");
        let is_appended = self.raft.append_entry(&mut [eraftpb::Entry { data, ..Default::default() }]);
        assert!(is_appended, "the crate was given no limit of uncommitted bytes");
        self.stabilize();
    }

    /// Sends each follower the entries that it may get now.
    pub(super) fn send_entries(&mut self) {
        let last = self.entries().last().index;
        for at in 0..self.members().all().count() {
            let Some(to) = self.members().all().nth(at).filter(|to| to.get() != self.raft.id) else { continue };
            let next = |node: &Self| node.progress(to).filter(|to| !to.is_paused()).map(|to| to.next_idx);
            let mut before = None;
            while next(self).is_some_and(|next| next <= last) && before != next(self) {
                before = next(self);
                self.raft.send_append(to.get());
            }
        }
    }

    pub(super) fn send_heartbeats(&mut self) {
        self.raft.ping();
    }

    /// Asks a majority whether this replica still leads. Numbers rise.
    pub(super) fn begin_read(&mut self, number: u64) {
        let entries = vec![eraftpb::Entry { data: read_context(number), ..Default::default() }].into();
        let _ = self.raft.step(eraftpb::Message { msg_type: MessageType::MsgReadIndex, entries, ..Default::default() });
    }

    /// The number of the latest read that was confirmed since the last call.
    pub(super) fn take_confirmed_read(&mut self) -> Option<u64> {
        self.raft.read_states.drain(..).next_back().map(|state| read_number(&state.request_ctx))
    }

    /// How far a member has flushed the log of this leader.
    pub(super) fn matched(&self, member: ServerId) -> u64 {
        self.progress(member).map_or(0, |progress| progress.matched)
    }

    /// Whether the entry that a follower is to get next is no longer in memory.
    pub(super) fn is_behind_base(&self, follower: ServerId) -> bool {
        self.progress(follower).is_some_and(|progress| progress.next_idx <= self.entries().base().index)
    }

    /// Sends a follower nothing until it answers a heartbeat, and then looks for the end of its log from that of this one.
    pub(super) fn probe(&mut self, follower: ServerId) {
        let next = self.entries().last().index + 1;
        if let Some(progress) = self.progress_mut(follower) {
            progress.snapshot_failure();
            progress.become_probe();
            (progress.next_idx, progress.paused) = (next, true);
        }
    }

    /// As [`Node::probe`], and nothing that the follower has answered counts any more.
    pub(super) fn forget_progress(&mut self, follower: ServerId) {
        if let Some(progress) = self.progress_mut(follower) {
            progress.matched = 0;
        }
        self.probe(follower);
    }

    /// Sends a follower no entries until [`Node::probe`] or [`Node::replicate`].
    pub(super) fn suspend(&mut self, follower: ServerId) {
        if let Some(progress) = self.progress_mut(follower) {
            progress.become_snapshot(u64::MAX);
        }
    }

    /// Sends a follower what follows the last entry that it has confirmed.
    pub(super) fn replicate(&mut self, follower: ServerId) {
        if let Some(progress) = self.progress_mut(follower) {
            progress.become_replicate();
            self.send_entries();
        }
    }

    /// Gives back the memory of buffers.
    pub(super) fn rest(&mut self) {
        self.raft.maybe_free_inflight_buffers();
        self.raft.msgs.shrink_to_fit();
        self.raft.raft_log.unstable.entries.shrink_to_fit();
        self.entries_mut().rest();
    }

    fn progress(&self, member: ServerId) -> Option<&Progress> {
        self.raft.prs().get(member.get()).filter(|_| self.is_leader())
    }

    fn progress_mut(&mut self, member: ServerId) -> Option<&mut Progress> {
        let is_leader = self.is_leader();
        self.raft.mut_prs().get_mut(member.get()).filter(|_| is_leader)
    }

    /// Moves the crate's new entries into the log, and lets the members among them take effect.
    fn stabilize(&mut self) {
        let log = &mut self.raft.raft_log;
        let Some(first) = log.unstable.entries.first().map(|entry| entry.index) else { return };
        let mut have_changed = self.proposed_members.last().is_some_and(|(at, _)| *at >= first);
        self.proposed_members.retain(|(at, _)| *at < first);
        for entry in &log.unstable.entries {
            let entry = RaftEntry { id: EntryId { term: entry.term, index: entry.index }, data: entry.data.clone() };
            if let Some(proposal) = proposal(&entry, &self.committed_members) {
                self.proposed_members.push(proposal);
                have_changed = true;
            }
            log.store.entries.put(entry);
        }
        let last = log.store.entries.last();
        log.stable_entries(last.index, last.term);
        if have_changed {
            self.configure();
        }
    }

    /// Tells the crate the members in effect, one change at a time. It refuses to be left without voters: a replica that
    /// forgets its members again keeps them there, and does not campaign.
    fn configure(&mut self) {
        let members = self.members();
        let voters = members.voters.iter().map(|voter| (voter.get(), ConfChangeType::AddNode));
        let learners = members.learners.iter().map(|learner| (learner.get(), ConfChangeType::AddLearnerNode));
        let known = self.raft.prs().iter().map(|(id, _)| *id);
        let gone = known.filter(|id| !members.voters.is_empty() && members.all().all(|member| member.get() != *id));
        let mut changes = Vec::from_iter(voters.chain(learners).chain(gone.map(|id| (id, ConfChangeType::RemoveNode))));
        if self.is_leader() {
            // Each change makes it send entries. A server that alone had the one of its own removal would neither campaign
            // nor vote for the others. The leader itself stays.
            changes.sort_by_key(|(_, change)| *change != ConfChangeType::RemoveNode);
        }
        for (node_id, change_type) in changes {
            let changes = vec![ConfChangeSingle { node_id, change_type, ..Default::default() }].into();
            let applied = self.raft.apply_conf_change(&ConfChangeV2 { changes, ..Default::default() });
            applied.expect("one voter changes at a time, and one is always left");
        }
    }
}

impl fmt::Debug for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (state, log) = ((self.raft.soft_state(), self.raft.hard_state()), self.entries());
        write!(f, "{state:?}, entries after {:?} to {:?}, {:?}", log.base(), log.last(), self.members())
    }
}

impl raft::Storage for Storage {
    fn initial_state(&self) -> raft::Result<RaftState> {
        Ok(RaftState::new(self.hard_state.clone(), ConfState::default()))
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        bytes_max: impl Into<Option<u64>>,
        _: GetEntriesContext,
    ) -> raft::Result<Vec<eraftpb::Entry>> {
        if low <= self.entries.base().index {
            return Err(StorageError::Compacted.into());
        }
        let (bytes_max, mut bytes) = (bytes_max.into().unwrap_or(u64::MAX), 0);
        // The crate may add an unstable entry.
        let entries = self.entries.after(low - 1).take(((high - low) as usize).min(APPEND_ENTRIES_MAX - 1));
        let fitting = entries.take_while(|entry| {
            bytes += entry.data.len() as u64;
            entry.id.index == low || bytes <= bytes_max
        });
        Ok(fitting.map(crate_entry).collect())
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        self.entries.id(index).map(|id| id.term).ok_or(StorageError::Compacted.into())
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.entries.base().index + 1)
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.entries.last().index)
    }

    /// Transfers go past the crate: see [`Node::is_behind_base`].
    fn snapshot(&self, _: u64, _: u64) -> raft::Result<eraftpb::Snapshot> {
        Err(StorageError::SnapshotTemporarilyUnavailable.into())
    }
}

/// The members in an entry, with its index, if they are newer than the `committed` ones.
fn proposal(entry: &RaftEntry, committed: &Members) -> Option<(u64, Members)> {
    Members::of_entry(entry).filter(|members| members.version > committed.version).map(|it| (entry.id.index, it))
}

fn crate_entry(entry: &RaftEntry) -> eraftpb::Entry {
    eraftpb::Entry { term: entry.id.term, index: entry.id.index, data: entry.data.clone(), ..Default::default() }
}

fn own_entry(entry: eraftpb::Entry) -> RaftEntry {
    RaftEntry { id: EntryId { term: entry.term, index: entry.index }, data: entry.data }
}

fn read_context(number: u64) -> Bytes {
    if number == 0 { Bytes::new() } else { Bytes::copy_from_slice(&number.to_le_bytes()) }
}

fn read_number(context: &[u8]) -> u64 {
    context.try_into().map_or(0, u64::from_le_bytes)
}
