//! What a replica does that may have forgotten votes or entries, which Raft does not allow.
//!
//! After each start a replica takes no part until it has asked the other members for their term, last entry and members.
//! Its new boot id makes a leader forget what it had confirmed. It then goes on in the highest term reported, with its
//! vote spent: any vote that it has forgotten was for a candidate that had flushed that term. Until its log is as good
//! as the best one reported, it neither campaigns nor votes for a worse one: any entry that it has forgotten, and that
//! was committed with its help, is in that log.
//!
//! - **Without a sign of loss** the waiting and the restriction end after three seconds, so a majority can start alone.
//! - **In doubt** it records that first, and needs the reports of all other members, since any of them may be the only
//!   one that remembers: also a learner, whose promotion this replica may have forgotten. The signs: the store says that it
//!   may have lost something, the replica was created later than its group, or a leader knows more of its log than it has.
//! - **In memory** it has lost its entries, but neither its term nor its vote. The report of one voter is enough then, if
//!   that has led in this term or a later one and has run since: it has every entry that the replica has helped to commit.
//!
//! Its members are all that it or a report names, but for those of a version before one that is known to be committed: a
//! server that was removed need not answer. Only the logs of voters count.
//!
//! A replica that no report names as a voter does with a majority of reports, so a server can join while another is down.
//! The leader of the highest term must be among them: it alone may have promoted the replica, and still count what that
//! had confirmed.
//!
//! Reports come at different times. In between, the only replica with an entry may pass it to one that has reported, and
//! restart without it. So a replica in doubt asks in **rounds**, and believes only one in which it has met no server for
//! the first time since that server's start. A later restart begins another round, whose result replaces the earlier
//! one, so that replicas in memory go on empty when all of them have restarted.
//!
//! **If nobody has an entry that is known to be committed, the group stops.** That takes losses on a majority, of the
//! same entry: `stranded.rs` puts a log together from what is sound of each. A replica
//! knows of such an entry by a commit record behind damage, or as the end of a transfer that broke off. It records and
//! reports that entry, and all who are in doubt hold logs against it as against the best one, so nobody is elected. A
//! loss that has left no such trace cannot be told from a write that a power cut has torn, and the group goes on.
//!
//! A learner in memory empties itself whenever a voter has restarted. The voters may go on empty, and it could not follow
//! another history. A replica that was removed hears of no restart, and may be added again before it is deleted. So it also
//! empties itself when a leader contradicts what it has committed, and before a transfer of a later term to a learner.
//!
//! `tools/model` checks these rules in all orders of events.

use super::{Context, Group, Wants};
use crate::base::clock::Tick;
use crate::base::server_id::ServerId;
use crate::storage::branches::{Branch, reach};
use crate::storage::replication::lineage::Lineage;
use crate::storage::replication::message::{Body, Claim, Report};
use crate::storage::replication::state::{MEMBERS_MAX, Members, ORIGIN, is_as_good};
use crate::storage::replication::timing::{CAUTION_NS, RETRY_NS, STAGGER_NS};
use crate::storage::rules::{Rule, broken};
use crate::storage::store::{EntryId, Notice};

#[derive(Debug, Default)]
pub(super) struct Doubt {
    /// Those who are asked.
    servers: Vec<Asked>,
    round: u64,
    /// This round has met a new boot of a server.
    has_met_start: bool,
    /// The best of the last round that was believed. Until there is one, the replica takes no part.
    goal: Option<Reported>,
    /// The highest that was reported.
    term: u64,
    /// The version of the latest members that are known to be committed.
    certain: u64,
    /// The latest version of members in which this replica is a voter.
    voter_in: Option<u64>,
    /// The term in which it has restarted, if it has lost nothing but entries in memory.
    kept_term: Option<u64>,
    /// What this replica itself knows to be committed.
    committed: EntryId,
    /// The end of all caution, unless the replica is in doubt.
    until: Tick,
    ask_at: Tick,
}

#[derive(Debug)]
struct Asked {
    id: ServerId,
    /// The latest versions of members in which it is one, and a voter.
    member_in: Option<u64>,
    voter_in: Option<u64>,
    boot: Option<u64>,
    /// Of this round.
    report: Option<Reported>,
}

#[derive(Clone, Copy, Debug)]
struct Reported {
    last: EntryId,
    committed: EntryId,
    /// The term of its sender, if that leads it or has led it.
    leads: Option<u64>,
    /// If its sender has another history.
    rival: Option<(Claim, ServerId)>,
}

impl Doubt {
    /// Returns `None` if there are too many.
    fn server(&mut self, id: ServerId) -> Option<&mut Asked> {
        if self.servers.len() < MEMBERS_MAX && self.servers.iter().all(|asked| asked.id != id) {
            self.servers.push(Asked { id, member_in: None, voter_in: None, boot: None, report: None });
            self.ask_at = Tick::MIN;
        }
        self.servers.iter_mut().find(|asked| asked.id == id)
    }

    /// Returns whether the boot is a new one.
    fn meet(&mut self, id: ServerId, boot: u64) -> bool {
        let is_new = self.server(id).is_some_and(|asked| asked.boot.replace(boot) != Some(boot));
        self.has_met_start |= is_new;
        is_new
    }

    /// A replica that has begun to doubt since its report counts as one that has restarted: it may be empty now.
    fn note_first_round(&mut self, id: ServerId) {
        let report = self.servers.iter().find(|asked| asked.id == id).and_then(|asked| asked.report);
        self.has_met_start |= report.is_some_and(|it| it.last.max(it.committed) != ORIGIN || it.rival.is_some());
    }

    /// The first of them are certain.
    fn learn_members(&mut self, me: ServerId, all: [&Members; 2]) {
        self.certain = self.certain.max(all[0].version);
        for members in all {
            let voter_in = |id| members.is_voter(id).then_some(members.version);
            self.voter_in = self.voter_in.max(voter_in(me));
            for id in members.all().filter(|id| *id != me) {
                if let Some(asked) = self.server(id) {
                    asked.member_in = asked.member_in.max(Some(members.version));
                    asked.voter_in = asked.voter_in.max(voter_in(id));
                }
            }
        }
    }

    /// Whether members of this version may be in effect somewhere.
    fn stands(&self, version: Option<u64>) -> bool {
        version >= Some(self.certain)
    }

    fn has_enough_reports(&self) -> bool {
        if self.stands(self.voter_in) {
            let led = |asked: &Asked| asked.report.filter(|_| self.stands(asked.voter_in))?.leads;
            return self.servers.iter().all(|asked| !self.stands(asked.member_in) || asked.report.is_some())
                || self.kept_term.is_some() && self.servers.iter().any(|asked| led(asked) >= self.kept_term);
        }
        let voters = self.servers.iter().filter(|asked| self.stands(asked.voter_in));
        let (count, answered) = (voters.clone().count(), voters.filter(|asked| asked.report.is_some()).count());
        answered * 2 > count && (answered == count || self.has_leaders_report())
    }

    fn has_leaders_report(&self) -> bool {
        self.servers.iter().filter_map(|asked| asked.report).any(|report| report.leads == Some(self.term))
    }

    /// Whether those who have reported are asked again, since one of them may come to lead.
    fn awaits_leader(&self) -> bool {
        !self.stands(self.voter_in) && self.goal.is_none() && !self.has_leaders_report()
    }

    fn begin_round(&mut self) {
        self.servers.iter_mut().for_each(|asked| asked.report = None);
        (self.round, self.ask_at) = (self.round + 1, Tick::MIN);
    }

    /// Believes a round that has enough reports, or begins the next. Without a sign of loss or a rival the first is good enough.
    fn end_round(&mut self, is_in_doubt: bool) {
        let has_rival = self.servers.iter().any(|asked| asked.report.is_some_and(|report| report.rival.is_some()));
        if std::mem::take(&mut self.has_met_start) && (is_in_doubt || has_rival || self.goal.is_some()) {
            return self.begin_round();
        }
        let mut goal = Reported { last: ORIGIN, committed: self.committed, leads: None, rival: None };
        // Nobody could be elected with what only a learner has.
        for report in self.servers.iter().filter(|asked| self.stands(asked.voter_in)).filter_map(|asked| asked.report) {
            (goal.last, goal.committed) = (goal.last.max(report.last), goal.committed.max(report.committed));
        }
        self.goal = Some(goal);
    }

    /// Whether a round that is believed leaves this history no majority, and has shown a better claim.
    fn is_outranked(&self, own: (Claim, ServerId), members: &Members) -> bool {
        let rival = |voter| self.servers.iter().find(|asked| asked.id == voter)?.report?.rival;
        self.has_enough_reports()
            && !members.is_majority(|voter| rival(voter).is_none())
            && members.voters.iter().any(|voter| rival(*voter) > Some(own))
    }

    fn is_met_by(&self, last: EntryId) -> bool {
        self.goal.is_some_and(|goal| is_as_good(last, goal.committed) && is_as_good(last, goal.last))
    }
}

impl Group {
    /// Asks the members, and `others`, who may know them.
    pub(super) fn begin_doubt(&mut self, cx: &Context<'_>, others: &[ServerId]) {
        let mut doubt =
            Doubt { committed: self.known_commit(cx), until: cx.now + CAUTION_NS, ask_at: cx.now, ..Doubt::default() };
        others.iter().filter(|other| **other != self.state.me).for_each(|other| _ = doubt.server(*other));
        self.doubt = Some(Box::new(doubt));
        self.ask_members();
    }

    /// The only voter has had nobody to ask at its start. If a server shows that there are later members, it asks now.
    pub(super) fn doubt_only_vote(&mut self, cx: &Context<'_>, from: ServerId, members_version: u64) {
        let members = self.node.members();
        let is_idle = self.doubt.is_none() && self.leader.is_none() && self.node.campaign_under_way().is_none();
        if is_idle && members.voters[..] == [self.state.me] && members.version < members_version {
            self.begin_doubt(cx, &[]);
            let asked = self.doubt.as_mut().and_then(|doubt| doubt.server(from));
            asked.into_iter().for_each(|asked| asked.member_in = Some(members_version));
        }
    }

    /// Any other leader shows the only voter that there are later members, also in a term that a learner has reported
    /// already. One report has to do: a leader of another history names no members that count.
    pub(super) fn ask_unexpected_leader(&mut self, cx: &Context<'_>, leader: ServerId, term: u64) {
        if term >= self.node.term() && term > self.reported_term {
            self.doubt_only_vote(cx, leader, self.members().version + 1);
        }
    }

    /// A replica in doubt takes note of the members that it knows itself.
    pub(super) fn ask_members(&mut self) {
        let members = [self.node.certain_members(), self.node.members()];
        self.doubt.iter_mut().for_each(|doubt| doubt.learn_members(self.state.me, members));
    }

    /// A group in memory goes on without what all have lost.
    fn known_commit(&self, cx: &Context<'_>) -> EntryId {
        let applied = self.node.entries().id(self.node.entries().applied()).unwrap_or(ORIGIN);
        if self.is_memory(cx) { ORIGIN } else { self.state.committed.max(applied) }
    }

    /// Tells the operator if the group has stopped for want of a committed entry.
    pub(super) fn report_lost_commit(&self, cx: &mut Context<'_>) {
        let Some(goal) = self.doubt.as_ref().and_then(|doubt| doubt.goal) else { return };
        let best = goal.last.max(self.node.entries().last());
        if !is_as_good(best, goal.committed) {
            cx.store.notify(Notice::CommitLost { stream: self.of, index: goal.committed.index, best: best.index });
        }
    }

    pub(super) fn record_doubt(&mut self) {
        self.is_state_changed |= !std::mem::replace(&mut self.state.is_in_doubt, true);
    }

    /// A replica in memory has been opened.
    pub(super) fn doubt_entries(&mut self) {
        let kept_term = (!self.state.is_in_doubt).then_some(self.node.term());
        self.doubt.iter_mut().for_each(|doubt| doubt.kept_term = kept_term);
        self.record_doubt();
    }

    pub(super) fn is_waiting_for_reports(&self) -> bool {
        self.doubt.as_ref().is_some_and(|doubt| doubt.goal.is_none())
    }

    /// The members that a replica in doubt cannot do without, and that have not reported.
    pub(super) fn awaited(&self) -> Vec<ServerId> {
        let Some(doubt) = self.doubt.as_ref().filter(|doubt| self.state.is_in_doubt && doubt.goal.is_none()) else {
            return Vec::new();
        };
        let silent = doubt.servers.iter().filter(|asked| doubt.stands(asked.member_in) && asked.report.is_none());
        silent.map(|asked| asked.id).collect()
    }

    pub(super) fn may_vote_for(&self, last: EntryId) -> bool {
        self.doubt.as_ref().is_none_or(|doubt| doubt.is_met_by(last))
    }

    /// A server has spoken, so it has a replica.
    pub(super) fn ask_too(&mut self, now: Tick, server: ServerId) {
        let Some(doubt) = &mut self.doubt else { return };
        let awaits_leader = doubt.awaits_leader();
        if doubt.server(server).is_some_and(|asked| asked.report.is_none() || awaits_leader) {
            doubt.ask_at = doubt.ask_at.min(now + STAGGER_NS);
        }
    }

    /// Its log has grown, so others may have stranded entries that follow it now.
    pub(super) fn begin_round(&mut self) {
        self.doubt.iter_mut().for_each(|doubt| doubt.begin_round());
    }

    pub(super) fn ask_again(&mut self, now: Tick) {
        self.doubt.iter_mut().for_each(|doubt| doubt.ask_at = now);
    }

    /// `matched` is from before the requester's progress was forgotten.
    pub(super) fn answer_inquiry(&mut self, cx: &mut Context<'_>, from: ServerId, boot: u64, round: u64, matched: u64) {
        let members = self.node.members();
        if round == 0 && self.is_memory(cx) && members.is_voter(from) && !members.is_voter(self.state.me) {
            self.begin_anew(cx);
        }
        let last = self.reported_last(cx);
        let members = Box::new([self.node.certain_members().clone(), self.node.members().clone()]);
        let (committed, is_leader) = (self.known_commit(cx), *self.led_terms.end() == self.node.term());
        let (lineage, claim) = (self.whole_lineage(cx), self.claim(cx));
        let report = Report { boot, round, last, committed, is_leader, matched, members, lineage, claim };
        self.send(cx, from, Body::Report(report));
        if round == 0 {
            self.doubt.iter_mut().for_each(|doubt| doubt.note_first_round(from));
        }
        if let Some(round) = self.doubt.as_mut().and_then(|doubt| doubt.meet(from, boot).then_some(doubt.round)) {
            let seeks_after = self.seeks_after(cx).filter(|_| self.is_waiting_for_reports());
            self.send(cx, from, Body::Inquiry { round, seeks_after });
        }
    }

    /// Whether a transfer that ends at `at` may be of another history in memory. It would keep the messages that are here.
    pub(super) fn may_have_other_history(&self, cx: &Context<'_>, at: EntryId, members: &Members) -> bool {
        let own =
            if self.is_incomplete { Some(self.state.committed) } else { self.node.entries().id(self.node.commit()) };
        let is_earlier = own.is_some_and(|own| own != ORIGIN && own.term < at.term);
        is_earlier && !members.is_voter(self.state.me) && self.is_memory(cx)
    }

    /// Makes a replica in memory what it is after a start.
    pub(super) fn begin_anew(&mut self, cx: &mut Context<'_>) {
        if self.node.entries().last() == ORIGIN && !self.is_incomplete && self.receiving.is_none() {
            return;
        }
        self.receiving = None;
        self.record_doubt();
        self.empty(cx);
        self.unflushed.writes.iter_mut().for_each(|write| (write.last, write.held) = Default::default());
        self.begin_doubt(cx, &[]);
    }

    fn empty(&mut self, cx: &mut Context<'_>) {
        self.write(cx);
        cx.store.streams.empty_replica(self.of);
        self.state.lineage = Lineage::default();
        self.reload_entries(cx);
    }

    /// A replica in memory that is in the middle of a transfer cannot lead, and the others may go on empty without it.
    /// So it reports nothing, and begins anew once that transfer has ended: the next may be of another history.
    fn reported_last(&mut self, cx: &mut Context<'_>) -> EntryId {
        let last = self.node.entries().last();
        if !self.is_incomplete || !self.is_memory(cx) || is_as_good(last, self.state.committed) {
            return last;
        }
        if self.receiving.is_none() {
            reach(Branch::TransferInMemoryDropped);
            self.empty(cx);
        }
        ORIGIN
    }

    pub(super) fn take_report(&mut self, cx: &mut Context<'_>, from: ServerId, boot: u64, term: u64, report: Report) {
        let Report { round, mut last, mut committed, is_leader, matched, mut members, lineage, claim, .. } = report;
        let is_rival = !lineage.is_empty() && committed != ORIGIN && self.has_diverged_from(cx, &lineage, committed);
        // One that does not count this replica among its voters may be from before it became one, and has yet to learn that.
        let is_peer = self.state.is_in_doubt || members[1].is_voter(self.state.me);
        // Neither would vote for the other: one has the better log, and lacks a commit of the other.
        let is_stalemate = self.has_lost_quorum()
            && !lineage.is_empty()
            && (self.is_of_other_history(cx, &lineage, last) || self.has_gone_on_without(cx, committed));
        let rival = ((is_rival || is_stalemate) && is_peer).then_some((claim, from));
        if is_rival || self.is_of_other_history(cx, &lineage, last.max(committed)) {
            // It has nothing of this history that the replica lacks.
            (last, committed, *members) = Default::default();
        }
        let Some(doubt) = self.doubt.as_mut().filter(|_| report.boot == cx.common.links.boot()) else { return };
        doubt.learn_members(self.state.me, members.each_ref());
        doubt.meet(from, boot);
        doubt.term = doubt.term.max(term);
        if is_leader {
            self.reported_term = self.reported_term.max(term);
        }
        // Any other later report would only move the goal.
        let (is_of_round, is_awaited) = (round == doubt.round, is_leader && doubt.awaits_leader());
        if let Some(asked) = doubt.server(from).filter(|asked| is_of_round && (asked.report.is_none() || is_awaited)) {
            asked.report = Some(Reported { last, committed, leads: is_leader.then_some(term), rival });
        }
        if doubt.goal.is_none() && term >= self.node.term() && matched > self.node.entries().last().index {
            self.record_doubt();
        }
        let [certain, _] = *members;
        self.learn_members(cx, certain);
    }

    /// Asks, and ends the waiting and the restriction when it is time.
    pub(super) fn review_doubt(&mut self, cx: &mut Context<'_>, wants: &mut Wants) {
        if self.is_waiting_for_reports() && self.take_own_stranded(cx) {
            self.begin_round();
            wants.polls = true;
            return;
        }
        let Some(mut doubt) = self.doubt.take() else { return };
        let is_over = !self.state.is_in_doubt && cx.now >= doubt.until || broken(Rule::NoDoubt);
        let was_waiting = doubt.goal.is_none();
        if doubt.has_enough_reports() {
            doubt.end_round(self.state.is_in_doubt);
        }
        // Otherwise the minority would mostly give way before the broken rule had its effect.
        let heeds_claims = self.state.is_in_doubt || !broken(Rule::OtherHistoryElected);
        if heeds_claims && doubt.is_outranked((self.claim(cx), self.state.me), self.node.members()) {
            self.doubt = Some(doubt);
            return self.give_way(cx);
        }
        if was_waiting && (is_over || doubt.goal.is_some()) {
            self.node.spend_vote(doubt.term);
            doubt.servers.iter().for_each(|asked| self.send(cx, asked.id, Body::Hello));
            // A leader answers the greeting sooner.
            self.schedule_campaign(cx, None, if doubt.servers.is_empty() { 0 } else { STAGGER_NS / 2 });
        }
        if is_over || doubt.is_met_by(self.node.entries().last()) {
            // The entries and the vote go to the log before the record that relies on them.
            self.write(cx);
            if std::mem::take(&mut self.state.is_in_doubt) {
                self.is_state_changed = true;
                let pending = self.write_state(cx);
                self.unflushed.doubt_record = Some(pending);
                self.unflushed.await_flush(cx, self.of, pending, None);
            }
            cx.store.repairs.stranded.forget_all(self.of);
            return;
        }
        if !self.state.is_in_doubt {
            wants.wake_at(doubt.until);
        }
        // The meta leader may take this replica out and in again, which only a later report tells.
        let asks_again = doubt.awaits_leader() || self.id().is_meta() && self.state.is_in_doubt && doubt.goal.is_none();
        let to_ask = doubt.servers.iter().filter(|asked| asked.report.is_none() || asks_again);
        let to_ask = Vec::from_iter(to_ask.map(|asked| asked.id).filter(|id| self.is_reachable(&cx.common.links, *id)));
        if !doubt.has_enough_reports() && !to_ask.is_empty() {
            if doubt.ask_at <= cx.now {
                doubt.ask_at = cx.now + RETRY_NS;
                let seeks_after = self.seeks_after(cx).filter(|_| doubt.goal.is_none());
                to_ask.into_iter().for_each(|id| self.send(cx, id, Body::Inquiry { round: doubt.round, seeks_after }));
            }
            wants.wake_at(doubt.ask_at);
        }
        self.doubt = Some(doubt);
    }
}
