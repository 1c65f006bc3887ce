//! When a follower gives its leader up, and when it campaigns.
//!
//! A follower gives the leader up when the leader's log is [lost](crate::storage::replication::links), when the leader
//! resigns, or when it is awake and the leader's replica stays silent. Until then it ignores candidates, so a server
//! that alone cannot reach the leader disturbs nobody.
//!
//! The followers then campaign in an order that all of them compute alike, the first at once. The order differs between
//! groups, which spreads their leaders. A pre-vote that comes too early for the others is repeated, at growing
//! intervals. Of two rivals the one with the worse log, or later in the order, withdraws, so votes are rarely split. A
//! replica that cannot reach a majority does not campaign and has no timer.

use super::{Context, Group, Wants};
use crate::base::clock::Tick;
use crate::base::server_id::ServerId;
use crate::storage::branches::{Branch, reach};
use crate::storage::replication::Event;
use crate::storage::replication::frame::Fitness;
use crate::storage::replication::message::{Body, Campaign, Message};
use crate::storage::replication::state::is_as_good;
use crate::storage::replication::timing::{ABSENCE_NS, ELECTION_NS, QUORUM_LOST_NS, STAGGER_NS, STALL_NS, UNFIT_NS};
use crate::storage::store::EntryId;

/// The wait for pre-votes doubles so many times.
const DOUBLINGS_MAX: u32 = 4;

/// The timers of a replica that does not lead.
#[derive(Debug, Default)]
pub(super) struct Following {
    /// When the leader's replica has last spoken, or this one was woken.
    heard: Tick,
    /// The number of the leader's request to sleep; 0 while awake.
    pub(super) sleep: u64,
    /// The commit index in the last heartbeat of the present leader.
    pub(super) leader_commit: Option<u64>,
    /// The leader of this term has resigned. Its appends may come later than that news.
    resigned_term: u64,
    /// What was committed here when a leader of another history was last [challenged](super::history).
    pub(super) challenged_with: Option<EntryId>,
    /// It [compares claims](Group::compare_claims) no sooner.
    pub(super) compare_at: Tick,
    campaign_at: Tick,
    /// The kind of that campaign.
    campaign: Campaign,
    /// Campaigns since there was a leader. A vote for another counts as one.
    attempts: u32,
    /// The longest flush that the waits of this campaign allow for, and those of the next.
    flush_ns_max: i64,
    next_flush_ns_max: i64,
    /// When [`Event::QuorumLost`] is due.
    quorum_lost_at: Option<Tick>,
}

impl Following {
    pub(super) fn new(now: Tick) -> Self {
        Self {
            heard: now,
            compare_at: now,
            campaign_at: now,
            flush_ns_max: STALL_NS,
            next_flush_ns_max: STALL_NS,
            quorum_lost_at: Some(now + QUORUM_LOST_NS),
            ..Self::default()
        }
    }

    pub(super) fn is_asleep(&self) -> bool {
        self.sleep != 0
    }

    pub(super) fn leader_changed(&mut self, cx: &mut Context<'_>, has_leader: bool) {
        let quorum_lost_at = (!has_leader).then_some(cx.now + QUORUM_LOST_NS);
        let Self { resigned_term, challenged_with, .. } = *self;
        *self = Self { resigned_term, challenged_with, quorum_lost_at, ..Self::new(cx.now) };
        self.await_votes(cx, 0);
    }

    /// Leaves an election the time that it needs: two flushes that take as long as the last one here. One that has lasted
    /// through a stall or a failure of the disk says nothing about the next, so slowness is believed step by step,
    /// one for each campaign.
    pub(super) fn await_votes(&mut self, cx: &mut Context<'_>, flush_ns: i64) {
        if flush_ns > self.flush_ns_max {
            reach(Branch::VoteFlushedLate);
        }
        let flush_ns = flush_ns.min(self.flush_ns_max);
        self.next_flush_ns_max = self.next_flush_ns_max.max(2 * flush_ns);
        let wait_ns = ELECTION_NS + cx.common.random.i64(0..ELECTION_NS) + 2 * flush_ns;
        self.campaign_at = self.campaign_at.max(cx.now + wait_ns);
    }
}

impl Group {
    /// `first` campaigns at once. It hears of each other founder that appears, and asks again.
    pub(super) fn await_first_election(&mut self, cx: &mut Context<'_>, first: ServerId) {
        if first != self.state.me {
            self.send(cx, first, Body::Hello);
            self.schedule_campaign(cx, Some(first), 2 * ELECTION_NS);
        }
    }

    pub(in crate::storage::replication) fn has_lost_quorum(&self) -> bool {
        self.leader.is_none() && self.following.quorum_lost_at.is_none()
    }

    /// A server acts as the leader of a term. Returns whether it is followed.
    pub(super) fn hear_leader(&mut self, cx: &mut Context<'_>, leader: ServerId, term: u64) -> bool {
        // The last frames of a lost leader may come by another shard, and nothing would tell of its loss again.
        if !self.is_reachable(&cx.common.links, leader) {
            return false;
        }
        if term > self.node.term() {
            self.receiving = None;
        }
        if term == self.following.resigned_term || !self.node.follow(leader, term) {
            return false;
        }
        self.note_role(cx);
        (self.following.heard, self.following.sleep) = (cx.now, 0);
        true
    }

    /// Gives the leader up, or the lead. The first of the others campaigns after `delay_ns`.
    pub(super) fn lose_leader(&mut self, cx: &mut Context<'_>, delay_ns: i64) {
        let lost = self.leader();
        self.node.forget_leader();
        self.note_role(cx);
        self.schedule_campaign(cx, lost, delay_ns);
    }

    /// `absent` has no place in the order.
    pub(super) fn schedule_campaign(&mut self, cx: &mut Context<'_>, absent: Option<ServerId>, delay_ns: i64) {
        let links = &cx.common.links;
        let rivals = self.node.members().voters.iter().filter(|voter| Some(**voter) != absent);
        let mut rivals = rivals.filter(|rival| self.is_reachable(links, **rival));
        let before = rivals.clone().filter(|rival| self.precedes(**rival, self.state.me)).count();
        let defers = match links.fitness() {
            Fitness::Fit => false,
            Fitness::Unfit => true,
            // If none has room, waiting only keeps clients from their refusals and their purges.
            Fitness::Full | Fitness::Exhausted => rivals.any(|rival| self.fitness_of(links, *rival) == Fitness::Fit),
        };
        let wait_ns = before as i64 * STAGGER_NS + if defers { UNFIT_NS } else { 0 };
        self.following.campaign_at = cx.now + delay_ns + wait_ns;
    }

    /// Where a server stands in this group's order of campaigns.
    pub(super) fn rank(&self, server: ServerId) -> u64 {
        fastrand::Rng::with_seed(server.get() ^ self.id().place ^ self.id().number.rotate_left(32)).u64(..)
    }

    fn precedes(&self, one: ServerId, other: ServerId) -> bool {
        self.rank(one) < self.rank(other)
    }

    /// A member can be reached again.
    pub(super) fn find_member(&mut self, cx: &mut Context<'_>) {
        self.ask_again(cx.now);
        if self.following.campaign_at <= cx.now || self.node.campaign_under_way() == Some(Campaign::PreVote) {
            // A leader that has found this server too is heard first.
            self.schedule_campaign(cx, None, STAGGER_NS / 2);
            self.following.attempts = 0;
        }
    }

    pub(super) fn take_hello(&mut self, cx: &mut Context<'_>, from: ServerId) {
        if self.leading.is_some() {
            self.offer_again(cx.now, from);
            self.greet_follower(from);
        } else if self.node.campaign_under_way() == Some(Campaign::PreVote) {
            self.following.campaign_at = cx.now;
        }
    }

    pub(super) fn take_resignation(
        &mut self,
        cx: &mut Context<'_>,
        from: ServerId,
        term: u64,
        successor: Option<ServerId>,
    ) {
        if self.leader() != Some(from) || term < self.node.term() {
            return;
        }
        self.following.resigned_term = self.node.term();
        self.lose_leader(cx, if successor.is_some() { ELECTION_NS } else { 0 });
        if successor == Some(self.state.me) {
            (self.following.campaign_at, self.following.campaign) = (cx.now, Campaign::Handover);
        }
    }

    pub(super) fn take_vote_request(&mut self, cx: &mut Context<'_>, from: ServerId, mut message: Message) {
        let Body::RequestVote { campaign, last, members_version, ref lineage } = message.body else { return };
        self.compare_claims(cx, lineage, last);
        if self.is_of_other_history(cx, lineage, last) {
            return self.greet_follower(from);
        }
        // A server that was removed may not know it, and its log is the best one once a group in memory has lost its own.
        if members_version < self.node.committed_members().version && !self.node.members().has(from) {
            return;
        }
        self.doubt_only_vote(cx, from, members_version);
        if message.term > self.node.term() {
            self.take_resignation(cx, from, message.term, None);
        }
        match self.leader() {
            Some(_) if self.leading.is_some() => self.greet_follower(from),
            // The candidate may know more. A leader that is there answers, and puts this replica to sleep again.
            Some(leader) if self.following.is_asleep() => {
                (self.following.heard, self.following.sleep) = (cx.now, 0);
                self.send(cx, leader, Body::Hello);
            }
            Some(_) => {}
            None if campaign == Campaign::PreVote => self.meet_rival(cx, from, message.term, last),
            None => {}
        }
        if !self.may_vote_for(last) {
            return;
        }
        if let Body::RequestVote { last, .. } = &mut message.body
            && self.withdraws_for(*last)
        {
            // The crate compares it with the whole log.
            *last = self.node.entries().last().max(*last);
        }
        let term = message.term;
        self.node.step(from, message);
        if campaign != Campaign::PreVote && (self.node.term(), self.node.vote()) == (term, Some(from)) {
            self.note_role(cx);
            self.following.attempts += 1;
            self.following.await_votes(cx, 0);
        }
    }

    /// Another replica asks for pre-votes while this one has no leader either.
    fn meet_rival(&mut self, cx: &mut Context<'_>, rival: ServerId, term: u64, last: EntryId) {
        let own = self.node.entries().last();
        if !is_as_good(last, own) {
            // The rival cannot have this vote, so waiting for it is of no use.
            if self.following.attempts == 0 && cx.common.links.fitness() == Fitness::Fit {
                self.following.campaign_at = cx.now;
            }
        } else if term > self.node.term() && self.may_vote_for(last) {
            if self.node.campaign_under_way() == Some(Campaign::PreVote) {
                if last == own && self.precedes(self.state.me, rival) {
                    return;
                }
                self.node.forget_leader();
            }
            self.following.campaign_at = self.following.campaign_at.max(cx.now + 2 * STAGGER_NS);
        }
    }

    /// The visit of a replica that does not lead.
    pub(super) fn follow(&mut self, cx: &mut Context<'_>, wants: &mut Wants) {
        if self.leader.is_some() {
            if self.confirmation_deadline.is_some() && self.is_current(&cx.common.links) {
                self.confirmation_deadline = None;
            }
            let due = (self.following.heard + ABSENCE_NS).max(cx.common.links.excused_until());
            if self.following.is_asleep() {
                return;
            } else if cx.now < due {
                return wants.wake_at(due);
            }
            self.lose_leader(cx, 0);
        }
        if self.following.quorum_lost_at.take_if(|due| *due <= cx.now).is_some() {
            cx.common.events.push_back(Event::QuorumLost(self.of));
        }
        self.following.quorum_lost_at.into_iter().for_each(|due| wants.wake_at(due));
        let can_reach_majority = self.node.members().is_majority(|voter| self.is_reachable(&cx.common.links, voter));
        // A flush brings the next visit.
        let is_flushed = self.unflushed.writes.is_empty() && !self.node.entries().has_unwritten();
        if self.is_waiting_for_reports() || !can_reach_majority || !is_flushed {
            return;
        }
        if let Some(end) = self.confirmation_deadline.filter(|end| cx.now < *end) {
            return wants.wake_at(end);
        }
        self.following.campaign_at = self.following.campaign_at.max(self.abstains_until());
        if self.following.campaign_at <= cx.now {
            self.campaign(cx);
        }
        wants.wake_at(self.following.campaign_at);
    }

    fn campaign(&mut self, cx: &mut Context<'_>) {
        let campaign = std::mem::replace(&mut self.following.campaign, Campaign::PreVote);
        let wait_ns = STAGGER_NS << self.following.attempts.min(DOUBLINGS_MAX);
        self.following.campaign_at = cx.now + wait_ns + cx.common.random.i64(0..wait_ns / 2);
        self.following.attempts = self.following.attempts.saturating_add(1);
        self.following.flush_ns_max = self.following.next_flush_ns_max;
        let has_log = !self.is_incomplete && self.doubt.is_none() && self.node.is_flushed();
        if has_log && self.node.members().is_voter(self.state.me) {
            let chance = fastrand::Rng::with_seed(cx.common.links.boot() ^ self.node.term()).u64(..);
            self.node.campaign(campaign, chance);
        } else {
            // A leader may be asleep, and take this replica for gone.
            self.send_to_members(cx, &Body::Hello);
            // Not at once: of reports that came at different times, the earlier ones may be behind a leader.
            if self.following.attempts == DOUBLINGS_MAX {
                self.report_lost_commit(cx);
            }
        }
    }
}
