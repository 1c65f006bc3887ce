//! One replica: joins its consensus ([`Node`]) to the store and the links.
//!
//! Messages and proposals change the node at once. All that follows from them happens in a *visit*, once in a turn:
//! flushes are noted, committed entries applied, timers looked at, and what is new is given to the store.
//!
//! A message that promises something about the disk is *held* with the write that it depends on, and leaves with the
//! flush of that. Nothing else waits: a leader's entries leave while it writes them, and a follower with a slow disk
//! still confirms reads. The state is recorded only when term, vote, members or doubt have changed.

mod doubt;
mod election;
mod handover;
mod history;
mod leading;
mod members;
mod receiving;
mod repair;
mod sending;
mod space;
mod stranded;

use std::collections::{BTreeMap, VecDeque};
use std::mem::discriminant;
use std::ops::{Range, RangeInclusive};

use smallvec::SmallVec;

use super::entries::Entries;
use super::frame::Sender;
use super::lineage::Lineage;
use super::links::{Change, ChangeKind, Links};
use super::message::{Body, Message, Step};
use super::raft::Node;
use super::state::{Members, ORIGIN, State, is_as_good};
use super::timing::HEARTBEAT_NS;
use super::{Birth, Elections, Event, GroupId, Limits, MemberStatus, Role, Seat, Status};
use crate::base::clock::{Clock, Tick, Time};
use crate::base::cluster_version::ClusterVersion;
use crate::base::server_id::ServerId;
use crate::storage::branches::{Branch, reach};
use crate::storage::log::{LogId, Pending, StreamId, Urgency};
use crate::storage::rules::{Rule, broken};
use crate::storage::store::{EntryId, Fitting, Lack, Notice, RECORDS, RaftEntry, Replica, Store};
use doubt::Doubt;
use election::Following;
use leading::Leading;
use receiving::Receiving;
pub(super) use repair::Repairer;
pub(super) use sending::Load;
use space::Blockage;

/// Entries that a follower applies [a turn later](Group::writes_before_applying). Fewer are not worth a turn; the end
/// bounds what piles up if each turn has something to write.
const DEFERRED_BYTES: Range<usize> = 16 << 10..1 << 20;

/// What the groups of a log have in common.
#[derive(Debug)]
pub(super) struct Common {
    pub(super) links: Links,
    pub(super) limits: Limits,
    pub(super) version: ClusterVersion,
    pub(super) random: fastrand::Rng,
    pub(super) events: VecDeque<Event>,
    /// Who waits for which flush, and since when, in order.
    pub(super) flushes: VecDeque<(Pending, Tick, StreamId)>,
    /// Counts the turns.
    pub(super) turn: u64,
    /// Of the entries that followers have taken in this turn. The store gets them only with their visits.
    pub(super) taken_bytes: usize,
    /// The log does not flush.
    pub(super) is_stalled: bool,
    /// The users want [`Event::HandoverPlanned`].
    pub(super) announces_handovers: bool,
    /// A follower has had no room for a consumer. The log may still take messages, but those wait behind that entry.
    pub(super) exhausted_until: Option<Tick>,
    /// Transfers that may still be begun.
    pub(super) free_transfers: usize,
    pub(super) load: Load,
    /// A leader has applied entries or confirmed reads: answers may be waiting.
    pub(super) has_advanced: bool,
    pub(super) elections: Elections,
    /// See [`Groups::date_values`](super::Groups::date_values).
    pub(super) values_times: BTreeMap<StreamId, Time>,
}

/// What a group works with.
pub(super) struct Context<'a> {
    pub(super) clock: &'a Clock,
    pub(super) now: Tick,
    pub(super) store: &'a mut Store,
    pub(super) common: &'a mut Common,
}

/// When a group wants its next visit, if no message, proposal or flush brings one.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Wants {
    /// In a turn that comes at once.
    pub(super) again: bool,
    /// In the next turn, whenever that is: it waits for the store.
    pub(super) polls: bool,
    /// When a transfer may be begun.
    pub(super) transfer: bool,
    pub(super) deadline: Option<Tick>,
}

#[derive(Debug)]
pub(super) struct Group {
    of: StreamId,
    node: Node,
    /// Term, vote and members in it are those of the last record.
    state: State,
    /// Something else in `state` has changed, or the committed members have.
    is_state_changed: bool,
    /// The replicas that have spoken.
    peers: SmallVec<[Peer; 2]>,
    unflushed: Unflushed,
    /// The store was told that the entries up to this one are committed.
    told: u64,
    /// No member needs the entries up to this one.
    shared: u64,
    /// The store has a part of a transfer.
    is_incomplete: bool,
    /// It has failed to read its stream for a transfer.
    is_damaged: bool,
    /// It has another history than its group, and does nothing more.
    is_superseded: bool,
    /// The leader that the users were told of, and since when.
    leader: Option<(ServerId, Time)>,
    /// The version of the members that the users were told of.
    members_version: u64,
    /// Ends with the last term that it has led since its log began, or 0. In these it has helped no other leader to commit.
    led_terms: RangeInclusive<u64>,
    /// The last term whose leader has answered an inquiry, or 0.
    reported_term: u64,
    following: Following,
    leading: Option<Box<Leading>>,
    doubt: Option<Box<Doubt>>,
    receiving: Option<Box<Receiving>>,
    /// The number of the last transfer that it has had no need of.
    declined: u64,
    /// It has resigned because its followers had no space for its entries.
    abstention: Option<Blockage>,
    /// The last entry whose consumers have found no room here, and since when.
    refused: Option<(EntryId, Tick)>,
    /// The operator was told of an entry that it does not understand.
    has_met_unknown: bool,
    /// It does not campaign before. `None` once its user has confirmed the members, or it has caught up with a leader.
    pub(super) confirmation_deadline: Option<Tick>,
}

#[derive(Clone, Copy, Debug)]
struct Peer {
    id: ServerId,
    log: LogId,
    boot: u64,
}

/// The records of a replica that are on their way to the disk, and the promises that wait for them.
#[derive(Debug, Default)]
struct Unflushed {
    writes: VecDeque<Write>,
    /// Promises that wait for the next write.
    held: Held,
    /// The record of the present term and vote.
    vote_pending: Pending,
    /// The record that it is in doubt no longer, until that is flushed.
    doubt_record: Option<Pending>,
}

/// What was given to the store and is not flushed.
#[derive(Debug)]
struct Write {
    pending: Pending,
    since: Tick,
    last: Option<EntryId>,
    held: Held,
}

/// Promises. One of a kind is kept for each server, so they stay few while a disk stalls.
#[derive(Debug, Default)]
struct Held(Vec<(ServerId, Message)>);

impl Group {
    /// The state of a replica that is about to be created.
    pub(super) fn first_state(id: GroupId, me: ServerId, members: &[ServerId], birth: Birth) -> State {
        let is_in_doubt = birth == Birth::Late;
        let members = if is_in_doubt { Members::default() } else { Members::new(0, members, &[]) };
        State { id, me, term: 1, vote: None, is_in_doubt, committed: ORIGIN, members, lineage: Lineage::default() }
    }

    /// A new replica, whose record waits for `pending`.
    pub(super) fn create(
        cx: &mut Context<'_>,
        (of, pending): (StreamId, Pending),
        state: State,
        (members, birth): (&[ServerId], Birth),
    ) -> Self {
        let applied = cx.store.replica(of).map_or(ORIGIN, Replica::applied);
        let mut group = Self::new(cx.now, of, state, Entries::new(applied, []));
        group.unflushed.await_flush(cx, of, pending, None);
        if birth != Birth::Fresh {
            group.begin_doubt(cx, members);
        } else if let Some(first) = members.first() {
            group.await_first_election(cx, *first);
        }
        group
    }

    /// A replica that the store had when it was opened.
    pub(super) fn open(cx: &mut Context<'_>, of: StreamId, state: State) -> Option<Self> {
        let replica = cx.store.replica(of)?;
        let mut group = Self::new(cx.now, of, state, Entries::new(replica.applied(), replica.unapplied().cloned()));
        if replica.may_have_lost() {
            group.record_doubt();
        }
        if !is_as_good(group.node.entries().last().max(group.state.committed), replica.recorded_commit()) {
            // The next checkpoint would make an end of the records that tell this.
            (group.state.committed, group.is_state_changed) = (replica.recorded_commit(), true);
            group.record_doubt();
        }
        if !group.is_memory(cx) {
            // A lineage that ended earlier would give the commits of the lost terms to its last one.
            group.state.lineage.leap_to(group.state.committed);
        }
        // Damage may have taken the record of a term. Others ignore a message that names an entry beyond its own term.
        let term = group.node.entries().last().term.max(group.state.committed.term);
        if term > group.node.term() {
            reach(Branch::TermLost);
            group.node.spend_vote(term);
        }
        (group.is_incomplete, group.confirmation_deadline) = (replica.is_incomplete(), Some(cx.now));
        group.begin_doubt(cx, &[]);
        if group.is_memory(cx) {
            group.doubt_entries();
        }
        Some(group)
    }

    fn new(now: Tick, of: StreamId, mut state: State, entries: Entries) -> Self {
        state.lineage.leap_to(entries.base());
        Self {
            of,
            told: entries.applied(),
            node: Node::new(&state, entries),
            members_version: state.members.version,
            state,
            is_state_changed: false,
            peers: SmallVec::new(),
            unflushed: Unflushed::default(),
            shared: 0,
            is_incomplete: false,
            is_damaged: false,
            is_superseded: false,
            leader: None,
            led_terms: 0..=0,
            reported_term: 0,
            following: Following::new(now),
            leading: None,
            doubt: None,
            receiving: None,
            declined: 0,
            abstention: None,
            refused: None,
            has_met_unknown: false,
            confirmation_deadline: None,
        }
    }

    pub(super) fn id(&self) -> GroupId {
        self.state.id
    }

    pub(super) fn leader(&self) -> Option<ServerId> {
        self.leader.map(|(leader, _)| leader)
    }

    pub(super) fn members(&self) -> &Members {
        self.node.members()
    }

    pub(super) fn seat(&self) -> Seat {
        Seat { is_in_doubt: self.state.is_in_doubt, members_version: self.node.members().version }
    }

    /// What its applied entries take in memory.
    pub(super) fn cached_bytes(&self) -> usize {
        self.node.entries().cached_bytes()
    }

    pub(super) fn shrink_cache_to(&mut self, bytes: usize) {
        self.node.entries_mut().shrink_to(bytes);
    }

    pub(super) fn receive(
        &mut self,
        cx: &mut Context<'_>,
        (from, sender): (ServerId, Sender),
        epoch: u64,
        message: Message,
    ) {
        if from == self.state.me || self.is_superseded || !self.check_epoch(cx, from, epoch, &message.body) {
            return;
        }
        let matched = self.node.matched(from);
        self.meet(from, sender, matches!(message.body, Body::Inquiry { round: 0, .. }));
        let term = message.term;
        if let Body::Append { .. }
        | Body::Heartbeat { .. }
        | Body::Transfer(_, Step::Offer | Step::Begin { .. } | Step::Chunk { .. }) = message.body
        {
            self.ask_unexpected_leader(cx, from, term);
        }
        match message.body {
            Body::Inquiry { seeks_after: Some(last), .. } if self.send_stranded(cx, from, last) => {}
            Body::Stranded { previous, entries } => {
                if self.is_waiting_for_reports() && self.take_stranded(cx, previous, &entries) {
                    self.begin_round();
                }
            }
            Body::Inquiry { round, .. } => self.answer_inquiry(cx, from, sender.boot, round, matched),
            Body::Report(report) => self.take_report(cx, from, sender.boot, term, report),
            Body::Forced(members) => _ = self.learn_members(cx, *members),
            _ if self.is_waiting_for_reports() => self.ask_too(cx.now, from),
            Body::Repair(..) => unreachable!("the repairer takes those"),
            Body::Hello => self.take_hello(cx, from),
            Body::Resign { successor } => self.take_resignation(cx, from, term, successor),
            Body::RequestVote { .. } => self.take_vote_request(cx, from, message),
            Body::Vote { .. } => self.node.step(from, message),
            Body::Append { .. } | Body::Heartbeat { .. } => self.take_from_leader(cx, from, message),
            Body::Transfer(number, step @ (Step::Offer | Step::Begin { .. } | Step::Chunk { .. })) => {
                self.take_transfer(cx, from, term, number, step);
            }
            Body::Appended { .. } | Body::Rejected { .. } | Body::HeartbeatResponse { .. } | Body::Transfer(..) => {
                self.take_from_follower(cx, from, message);
            }
        }
        self.note_role(cx);
        self.dispatch(cx);
    }

    /// Returns whether the change concerns this group.
    pub(super) fn link_changed(&mut self, cx: &mut Context<'_>, change: Change) -> bool {
        let Change { server, log, kind } = change;
        let is_known = self.node.members().has(server) || self.leader() == Some(server) || self.doubt.is_some();
        if !is_known || log.zip(self.log_of(server)).is_some_and(|(changed, its)| changed != its) {
            return false;
        }
        match kind {
            ChangeKind::Fitness => return self.leading.is_some(),
            _ if self.leading.is_some() => self.restart_follower(server),
            ChangeKind::Lost if self.leader() == Some(server) => self.lose_leader(cx, 0),
            ChangeKind::Lost => return false,
            ChangeKind::Found => self.find_member(cx),
        }
        true
    }

    pub(super) fn visit(&mut self, cx: &mut Context<'_>) -> Wants {
        let mut wants = Wants::default();
        if self.is_superseded {
            return wants;
        }
        self.note_flushes(cx);
        if self.writes_before_applying(cx) {
            wants.again = true;
        } else {
            self.apply(cx);
        }
        self.review_doubt(cx, &mut wants);
        if self.is_superseded {
            return Wants::default();
        }
        if self.leading.is_some() {
            self.lead(cx, &mut wants);
            self.note_role(cx);
        }
        if self.leading.is_none() {
            self.go_on_receiving(cx, &mut wants);
            self.follow(cx, &mut wants);
            self.note_role(cx);
            wants.again |= self.leading.is_some();
        }
        self.dispatch(cx);
        self.write(cx);
        // Entries in memory, and promises without a write, wait for nothing.
        if self.note_flushes(cx) {
            wants.again |= self.apply(cx) && self.leading.is_some();
            self.dispatch(cx);
        }
        if self.members_version != self.members().version {
            self.members_version = self.members().version;
            cx.common.events.push_back(Event::MembersChanged(self.of));
        }
        wants.polls |= self.node.entries().applied() < self.told && !self.is_incomplete;
        if wants.polls {
            wants.wake_at(cx.now + HEARTBEAT_NS);
        }
        if wants.deadline.is_none() && self.unflushed.writes.is_empty() {
            self.node.rest();
            self.unflushed.writes.shrink_to_fit();
        }
        wants
    }

    pub(super) fn status(&self, now: Tick, replica: &Replica, links: &Links) -> Status {
        let (node, me) = (&self.node, self.state.me);
        let is_reachable = |server| self.is_reachable(links, server);
        let member = |id| MemberStatus {
            id,
            is_voter: node.members().is_voter(id),
            matched: node.matched(id),
            is_current: match &self.leading {
                Some(_) => id == me || self.keeps_up(now, links, id),
                None if id == me => self.is_current(links),
                None => self.leader() == Some(id),
            },
            is_offline: !is_reachable(id),
            last_heard: if id == me { Some(now) } else { links.last_heard(id) },
        };
        let mut members = node.members().all().map(member).collect::<Vec<_>>();
        members.sort_unstable_by_key(|member| member.id);
        Status {
            id: self.id(),
            me,
            at: now,
            role: match (&self.leading, node.campaign_under_way()) {
                (Some(_), _) => Role::Leader,
                (None, Some(_)) => Role::Candidate,
                (None, None) => Role::Follower,
            },
            leader: self.leader(),
            since: self.leader.map(|(_, since)| since),
            term: node.term(),
            vote: node.vote(),
            last: node.entries().last().index,
            last_term: node.entries().last().term,
            commit: node.commit(),
            applied: replica.applied().index,
            has_quorum: self.leader.is_some() && (self.leading.is_none() || node.members().is_majority(is_reachable)),
            is_in_doubt: self.state.is_in_doubt,
            awaited: self.awaited(),
            is_catching_up: self.is_incomplete || self.receiving.is_some(),
            is_asleep: self.leading.as_ref().map_or(self.following.is_asleep(), |leading| leading.is_asleep()),
            members_version: node.members().version,
            members,
        }
    }

    /// Whether the group can count on this replica: it votes, and has what its leader was last heard to have committed.
    pub(super) fn is_current(&self, links: &Links) -> bool {
        self.is_caught_up(links) && self.node.members().is_voter(self.state.me)
    }

    pub(super) fn is_caught_up(&self, links: &Links) -> bool {
        let (node, entries) = (&self.node, self.node.entries());
        // Before that, the leader does not know what is committed, and the end of this log may be of another leader.
        let is_term_committed = entries.id(node.commit()).is_some_and(|id| id.term == node.term());
        let is_sure = !self.state.is_in_doubt && self.unflushed.doubt_record.is_none();
        let is_whole = is_sure && !self.is_incomplete && self.receiving.is_none();
        let keeps_up = match self.leading {
            Some(_) => node.members().is_majority(|server| self.is_reachable(links, server)),
            None => self.following.leader_commit.is_some_and(|commit| commit <= entries.last().index),
        };
        is_term_committed && is_whole && keeps_up && node.members().has(self.state.me)
    }

    fn is_memory(&self, cx: &Context<'_>) -> bool {
        cx.store.stream(self.of).is_some_and(|stream| stream.config().is_memory())
    }

    fn other_members(&self) -> impl Iterator<Item = ServerId> {
        self.node.members().all().filter(|id| *id != self.state.me)
    }

    fn log_of(&self, server: ServerId) -> Option<LogId> {
        self.peers.iter().find(|peer| peer.id == server).map(|peer| peer.log)
    }

    fn is_reachable(&self, links: &Links, server: ServerId) -> bool {
        server == self.state.me || links.is_reachable(server, self.log_of(server))
    }

    /// Notes where a replica is. One that has restarted, or `begins` anew, may have lost what it had confirmed.
    fn meet(&mut self, id: ServerId, Sender { log, boot, .. }: Sender, begins: bool) {
        let met = Peer { id, log, boot };
        let Some(peer) = self.peers.iter_mut().find(|peer| peer.id == id) else { return self.peers.push(met) };
        let is_new = std::mem::replace(peer, met).boot != boot || begins;
        if is_new && self.leading.is_some() && !broken(Rule::ProgressOutlivesRestart) {
            self.node.forget_progress(id);
            self.restart_follower(id);
        }
    }

    /// Brings the store, the users and the rest of the group in line with the role that the node has now.
    fn note_role(&mut self, cx: &mut Context<'_>) {
        self.end_lost_lead(cx);
        if self.node.is_leader() && self.leading.is_none() {
            self.leading = Some(Box::new(Leading::new(self.node.term())));
            // The last entry is the first of this term.
            let (entries, term) = (self.node.entries(), self.node.term());
            let before = entries.id(entries.last().index.saturating_sub(1));
            let goes_on = before.is_some_and(|id| id != ORIGIN && self.led_terms.contains(&id.term));
            let first = if goes_on { *self.led_terms.start() } else { term };
            self.led_terms = first..=term;
            cx.common.elections.won += 1;
        }
        if self.node.leader() != self.leader() {
            cx.common.elections.leaders_lost += u64::from(self.leader.is_some());
            self.leader = self.node.leader().map(|leader| (leader, cx.clock.time()));
            self.receiving = None;
            self.following.leader_changed(cx, self.leader.is_some());
            cx.common.events.push_back(Event::LeaderChanged(self.of));
        }
    }

    fn send(&self, cx: &mut Context<'_>, to: ServerId, body: Body) {
        // Whatever is sent this way is repeated, or made up for when the link is found again.
        let _ = cx.common.links.send(to, self.address(cx), Message { term: self.node.term(), body });
    }

    fn send_to_members(&self, cx: &mut Context<'_>, body: &Body) {
        self.other_members().for_each(|to| self.send(cx, to, body.clone()));
    }

    /// Sends or holds the messages that the node has made.
    fn dispatch(&mut self, cx: &mut Context<'_>) {
        let sleep = self.leading.as_ref().map_or(self.following.sleep, |leading| leading.sleep());
        // A single voter is elected before its vote is flushed. After a crash it would lead the same term again.
        let is_term_flushed =
            self.state.term == self.node.term() && cx.store.commits.is_flushed(self.unflushed.vote_pending);
        let lacks_state = self.is_incomplete && self.receiving.is_none();
        let lineage = self.node.campaign_under_way().map(|_| self.whole_lineage(cx));
        let (address, links, peers, held) =
            (self.address(cx), &mut cx.common.links, &self.peers, &mut self.unflushed.held);
        let mut paused = SmallVec::<[ServerId; 2]>::new();
        self.node.take_messages(self.shared, sleep, |to, mut message| {
            let log = peers.iter().find(|peer| peer.id == to).map(|peer| peer.log);
            match (&mut message.body, &lineage) {
                (Body::HeartbeatResponse { needs_transfer, .. }, _) => *needs_transfer = lacks_state,
                (Body::RequestVote { lineage, .. }, Some(own)) => lineage.clone_from(own),
                _ => {}
            }
            if message.is_promise() && !broken(Rule::PromiseBeforeFlush) {
                held.push(to, message);
            } else if message.is_bulk() {
                if !is_term_flushed || !links.is_reachable(to, log) || links.send(to, address, message).is_err() {
                    paused.push(to);
                }
            } else if links.is_reachable(to, log) {
                let _ = links.send(to, address, message);
            }
        });
        paused.into_iter().for_each(|follower| self.node.probe(follower));
    }

    /// Gives the store what has changed.
    fn write(&mut self, cx: &mut Context<'_>) {
        let mut pending = self.write_state(cx);
        // The store may find an entry senseless at any flush, and takes no more then.
        if self.node.entries().has_unwritten() && cx.store.replica(self.of).is_some_and(Replica::is_incomplete) {
            self.reload_entries(cx);
        }
        let last = self.node.entries().has_unwritten().then(|| self.node.entries().last());
        for entries in self.node.entries_mut().take_unwritten() {
            pending = pending.max(cx.store.replicator().append_entries(cx.clock, self.of, entries));
        }
        if last.is_some() || !pending.is_none() || !self.unflushed.held.0.is_empty() {
            self.unflushed.await_flush(cx, self.of, pending, last);
        }
    }

    /// Goes on with the entries that the store has. The state must be written.
    fn reload_entries(&mut self, cx: &mut Context<'_>) {
        let Some(replica) = cx.store.replica(self.of) else { return };
        self.node = Node::new(&self.state, Entries::new(replica.applied(), replica.unapplied().cloned()));
        (self.told, self.is_incomplete, self.unflushed.held) =
            (replica.applied().index, replica.is_incomplete(), Held::default());
        self.led_terms = 0..=0;
        self.note_role(cx);
    }

    fn write_state(&mut self, cx: &mut Context<'_>) -> Pending {
        let has_voted = (self.state.term, self.state.vote) != (self.node.term(), self.node.vote());
        if !std::mem::take(&mut self.is_state_changed) && !has_voted {
            return Pending::NONE;
        }
        (self.state.term, self.state.vote) = (self.node.term(), self.node.vote());
        self.state.members.clone_from(self.node.committed_members());
        let state = self.state.encode(self.records_lineage(cx));
        let pending = cx.store.replicator().save_replica_state(cx.clock, self.of, &state, Urgency::Now);
        if has_voted {
            self.unflushed.vote_pending = pending;
        }
        pending
    }

    /// Returns whether a write was flushed.
    fn note_flushes(&mut self, cx: &mut Context<'_>) -> bool {
        let Some(Write { since, last, held, .. }) = self.unflushed.take_flushed(cx) else { return false };
        if let Some(last) = last {
            self.node.flushed(last);
        }
        for (to, message) in held.0 {
            if matches!(message.body, Body::RequestVote { .. }) {
                self.following.await_votes(cx, cx.now - since);
            }
            let _ = cx.common.links.send(to, self.address(cx), message);
        }
        true
    }

    /// Whether a follower leaves applying to the next turn, when its disk is at work. It learns of a commit with the next
    /// entries, and the leader waits only for the flush of those.
    fn writes_before_applying(&self, cx: &Context<'_>) -> bool {
        let entries = self.node.entries();
        let follows = self.leading.is_none() && self.doubt.is_none();
        if !follows || !entries.has_unwritten() || cx.store.log().is_writing() || self.is_memory(cx) {
            return false;
        }
        let index = self.node.applicable();
        let applicable = entries.after(entries.applied()).take_while(|entry| entry.id.index <= index);
        DEFERRED_BYTES.contains(&applicable.map(|entry| entry.data.len()).sum())
    }

    /// Lets the store apply what is committed. Returns whether it has got further.
    fn apply(&mut self, cx: &mut Context<'_>) -> bool {
        let index = self.node.applicable();
        if index > self.told && !self.is_incomplete && self.receiving.is_none() {
            // Applied entries are not read again, so their members and terms are recorded first.
            self.extend_lineage(cx, index);
            if self.node.commit_members(index) {
                self.is_state_changed = true;
                self.write(cx);
            }
            self.told = index;
            cx.store.commit_entries(cx.clock, self.of, index);
        }
        if self.leader().is_some_and(|leader| leader != self.state.me) {
            cx.store.streams.settle_by_transfer(self.of, self.node.term());
        }
        let Some(replica) = cx.store.replica(self.of) else { return false };
        let was_incomplete = std::mem::replace(&mut self.is_incomplete, replica.is_incomplete());
        let applied = replica.applied().index.min(self.told);
        // A follower applies the last entries after it has agreed to sleep, and no further heartbeat comes to ask.
        if let Some(leader) =
            self.leader().filter(|_| self.is_incomplete && !was_incomplete && self.following.is_asleep())
        {
            reach(Branch::SleepingFollowerIncomplete);
            self.ask_for_transfer(cx, leader);
        }
        let has_advanced = applied > self.node.entries().applied();
        if has_advanced {
            self.node.set_applied(applied);
            cx.common.has_advanced |= self.leading.is_some();
        }
        self.node.entries_mut().drop_up_to(self.shared);
        has_advanced
    }

    /// The replica stays before an entry that it does not understand.
    fn refuse_unknown(&mut self, cx: &mut Context<'_>, entry: EntryId) {
        if !std::mem::replace(&mut self.has_met_unknown, true) {
            cx.store.notify(Notice::UnknownEntry { stream: self.of, index: entry.index });
        }
    }

    /// Takes an append or a heartbeat.
    fn take_from_leader(&mut self, cx: &mut Context<'_>, from: ServerId, mut message: Message) {
        if message.term < self.node.term() {
            // The answer tells it the term.
            return self.node.step(from, message);
        }
        if !self.hear_leader(cx, from, message.term) {
            return;
        }
        match &mut message.body {
            Body::Heartbeat { committed, shared, sleep, .. } => {
                (self.shared, self.following.leader_commit) = (*shared, Some(*committed));
                self.following.sleep = *sleep;
                // No leader sleeps while it sends a transfer.
                self.receiving.take_if(|_| *sleep != 0);
            }
            Body::Append { previous, commit, shared, entries } => {
                // Appends and chunks keep their order, so the leader has given the transfer up.
                (self.shared, self.receiving) = (*shared, None);
                if let Some(entry) = entries.iter().find(|entry| !is_sound(entry)) {
                    return self.refuse_unknown(cx, entry.id);
                }
                if self.is_contradicted(cx, entries.iter().map(|entry| entry.id).chain([*previous])) {
                    return self.challenge_or_give_way(cx, from);
                }
                let end = entries.last().map_or(*previous, |entry| entry.id);
                if end.index < self.node.commit()
                    && self.node.entries().last().term < message.term
                    && !self.is_incomplete
                {
                    // The crate would confirm all that is committed here, which this leader has yet to show.
                    return self.confirm(from, end.index);
                }
                let Fitting { count: fitting, lack } = self.count_fitting(cx, entries);
                let lacks_committed = entries.get(fitting).is_some_and(|refused| refused.id.index <= *commit);
                let has_refused_growth = lack == Some(Lack::RoomToGrow);
                if has_refused_growth && !lacks_committed {
                    self.report_exhaustion(cx, entries[fitting].id);
                }
                if self.is_incomplete || lacks_committed && (has_refused_growth || cx.store.log().is_full()) {
                    return self.ask_for_transfer(cx, from);
                }
                // The leader notices the gap at its next append, and sends the rest again.
                if fitting == 0 && !entries.is_empty() {
                    return;
                }
                entries.truncate(fitting);
            }
            _ => {}
        }
        self.node.step(from, message);
    }
}

fn is_sound(entry: &RaftEntry) -> bool {
    match entry.data.first() {
        None => true,
        Some(&RECORDS) => RaftEntry::is_sound(&entry.data),
        Some(_) => Members::of_entry(entry).is_some(),
    }
}

impl Wants {
    fn wake_at(&mut self, due: Tick) {
        self.deadline = Some(self.deadline.map_or(due, |deadline| deadline.min(due)));
    }
}

impl Unflushed {
    /// What is held waits for `pending`, and for all writes before it.
    fn await_flush(&mut self, cx: &mut Context<'_>, of: StreamId, pending: Pending, last: Option<EntryId>) {
        if let Some(write) = self.writes.back_mut().filter(|write| write.pending >= pending) {
            write.last = last.or(write.last);
            return write.held.append(&mut self.held);
        }
        self.writes.push_back(Write { pending, since: cx.now, last, held: std::mem::take(&mut self.held) });
        if !cx.store.commits.is_flushed(pending) {
            cx.common.flushes.push_back((pending, cx.now, of));
        }
    }

    /// The writes that are flushed, as one.
    fn take_flushed(&mut self, cx: &Context<'_>) -> Option<Write> {
        self.doubt_record.take_if(|pending| cx.store.commits.is_flushed(*pending));
        let count = self.writes.iter().take_while(|write| cx.store.commits.is_flushed(write.pending)).count();
        self.writes.drain(..count).reduce(|mut earlier, mut later| {
            earlier.held.append(&mut later.held);
            Write { last: later.last.or(earlier.last), ..earlier }
        })
    }
}

impl Held {
    fn push(&mut self, to: ServerId, message: Message) {
        let is_alike =
            |(other, held): &(_, Message)| *other == to && discriminant(&held.body) == discriminant(&message.body);
        if let Some(at) = self.0.iter().position(is_alike) {
            let earlier = &self.0[at].1;
            if let (Body::Appended { index: before }, Body::Appended { index }) = (&earlier.body, &message.body)
                && (earlier.term, before) >= (message.term, index)
            {
                return;
            }
            self.0.remove(at);
        }
        self.0.push((to, message));
    }

    fn append(&mut self, later: &mut Self) {
        later.0.drain(..).for_each(|(to, message)| self.push(to, message));
    }
}
