//! Changes of the members: a leader moves them towards a *goal*, one server at a time.
//!
//! A new server is added as a learner, and promoted when it keeps up. A voter is removed only while more vote than the
//! goal has, so a move never leaves fewer replicas than before. A leader that is to go hands over first. No change is made
//! unless a majority of the new voters keeps up.
//!
//! Fewer than three voters may all be of the minority whose disks are damaged. So for such a goal, each leader has its own
//! replica verified and repaired before it removes a voter. That holds in memory
//! too, as terms and votes are on disk.
//!
//! A change counts from its append on. It is proposed only when all earlier entries are committed: otherwise those could be
//! committed by a voter that has yet to hear of its promotion, and whose log a replica in doubt therefore passes over. So
//! the leader defers other proposals until then, which takes one commit.
//!
//! The members name the goal that they were made for. A later leader that has heard only of an earlier goal changes nothing,
//! so a server that a reached goal lacks may delete its replica.

use super::leading::DISTANT_HEARTBEATS;
use super::{Context, Group, Wants};
use crate::base::server_id::ServerId;
use crate::storage::branches::{Branch, reach};
use crate::storage::replication::Event;
use crate::storage::replication::state::{MEMBERS_MAX, Members, ORIGIN};
use crate::storage::replication::timing::{ELECTION_NS, HEARTBEAT_NS, RETRY_NS};
use crate::storage::rules::{Rule, broken};

/// The largest minority of a stream's replicas.
const MINORITY_MAX: usize = 2;

#[derive(Debug)]
pub(super) struct Goal {
    number: u64,
    voters: Vec<ServerId>,
    /// They stay learners.
    observers: Vec<ServerId>,
    verification: Verification,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verification {
    Unrequested,
    UnderWay,
    Done,
}

/// What a leader does next for its goal.
enum Move {
    Wait,
    Verify,
    Propose(Members),
    HandOver(ServerId),
    Report,
}

/// What a change makes of a server.
#[derive(Clone, Copy)]
enum Standing {
    Voter,
    Learner,
    Removed,
}

impl Group {
    /// Returns whether it is taken.
    pub(in crate::storage::replication) fn set_goal(&mut self, number: u64, voters: &[ServerId]) -> bool {
        let Some(leading) = self.leading.as_mut().filter(|_| !voters.is_empty()) else { return false };
        let same = leading.goal.take().filter(|goal| goal.voters == voters);
        let verification = same.map_or(Verification::Unrequested, |goal| goal.verification);
        leading.goal = Some(Goal { number, voters: voters.to_vec(), observers: Vec::new(), verification });
        true
    }

    pub(in crate::storage::replication) fn add_observers(&mut self, observers: &[ServerId]) {
        self.leading.iter_mut().flat_map(|it| &mut it.goal).for_each(|goal| goal.observers = observers.to_vec());
    }

    /// Takes members that are committed. Returns whether they were new.
    pub(in crate::storage::replication) fn learn_members(&mut self, cx: &mut Context<'_>, members: Members) -> bool {
        let in_effect = self.node.members();
        let is_in_effect = (in_effect.version, &in_effect.voters) == (members.version, &members.voters);
        if self.is_superseded || !self.node.lacks_members(&members) || is_in_effect && self.leading.is_some() {
            return false;
        }
        let is_forced = members.epoch() > self.node.committed_members().epoch();
        if is_forced && !members.is_voter(self.state.me) && !self.is_memory(cx) && self.node.entries().last() != ORIGIN
        {
            self.give_way(cx);
            return false;
        }
        // The change was not possible without this replica, so its volume was set back.
        let me = self.state.me;
        let was_needed = in_effect.voters[..] == [me] || !members.is_majority(|voter| voter != me);
        let was_set_back = !is_forced && was_needed && in_effect.version < members.version;
        // A leader that has deleted its replica wakes no follower.
        let has_left = self.leader().is_some_and(|leader| is_forced || !members.has(leader));
        // What it has counted so far was of other voters.
        if has_left || self.leading.is_some() || self.node.campaign_under_way().is_some() {
            self.lose_leader(cx, ELECTION_NS);
        }
        self.node.learn_members(members);
        self.is_state_changed = true;
        if is_forced || was_set_back {
            // A majority of these voters may lack what one of them has applied.
            self.record_doubt();
            self.begin_doubt(cx, &[]);
        } else {
            self.ask_members();
        }
        if was_set_back && self.is_memory(cx) {
            // No lineage would tell the others that it has gone its own way.
            self.begin_anew(cx);
        }
        true
    }

    /// Part of a leader's visit.
    pub(super) fn change_members(&mut self, cx: &mut Context<'_>, wants: &mut Wants) {
        // The end of a repair brings no visit.
        if self.leading.as_ref().is_some_and(|leading| leading.goal.is_some())
            && cx.store.repairs.awaits_repair(self.of)
        {
            wants.wake_at(cx.now + RETRY_NS);
        }
        let next = self.next_move(cx);
        if matches!(next, Move::Verify) && self.is_memory(cx) {
            reach(Branch::GroupInMemoryVerified);
        }
        let Some(leading) = &mut self.leading else { return };
        let mut proposals = Vec::new();
        match next {
            Move::Wait => {}
            Move::Verify => {
                let goal = leading.goal.as_mut().expect("each move is for a goal");
                if goal.verification == Verification::Unrequested {
                    cx.store.scrub.verifier.request(self.of);
                    goal.verification = Verification::UnderWay;
                } else if cx.store.scrub.verifier.poll(&cx.store.streams, self.of).is_ready() {
                    (goal.verification, wants.again) = (Verification::Done, true);
                }
                wants.wake_at(cx.now + HEARTBEAT_NS);
            }
            Move::Propose(_) if self.node.commit() < self.node.entries().last().index => {
                leading.deferred.get_or_insert_default();
                return;
            }
            Move::Propose(members) => proposals.push(members.entry()),
            // Without a successor, the next change of a follower brings another try.
            Move::HandOver(successor) => _ = self.step_down(cx.now, &cx.common.links, Some(successor)),
            Move::Report => {
                let (of, members_version) = (self.of, self.node.members().version);
                let reached =
                    leading.goal.take().map(|goal| Event::GoalReached { of, goal: goal.number, members_version });
                cx.common.events.extend(reached);
            }
        }
        let Some(leading) = &mut self.leading else { return };
        for data in proposals.into_iter().chain(leading.deferred.take().into_iter().flatten()) {
            leading.wake();
            leading.has_proposed = true;
            self.node.propose(data);
        }
    }

    fn next_move(&self, cx: &Context<'_>) -> Move {
        let leading = self.leading.as_ref().filter(|leading| leading.serves && leading.handover.is_none());
        let Some(goal) = leading.and_then(|leading| leading.goal.as_ref()) else { return Move::Wait };
        let (members, me) = (self.node.members(), self.state.me);
        // Of a group in memory only the records of its state outlast a restart.
        let is_recorded =
            !self.node.has_proposed_members() && (!self.is_memory(cx) || self.unflushed.writes.is_empty());
        if !is_recorded || goal.number < members.goal && !broken(Rule::EarlierGoalPursued) {
            return Move::Wait;
        }
        // The voters of a goal are near each other, so only a leader that is to leave may be far from them.
        let heartbeats = if goal.voters.contains(&me) { 1 } else { DISTANT_HEARTBEATS };
        let keeps_up = |id| id == me || self.is_within(cx.now, &cx.common.links, id, heartbeats);
        let changed = |server, standing| {
            let others = |servers: &[ServerId]| Vec::from_iter(servers.iter().copied().filter(|id| *id != server));
            let (mut voters, mut learners) = (others(&members.voters), others(&members.learners));
            match standing {
                Standing::Voter => voters.push(server),
                Standing::Learner => learners.push(server),
                Standing::Removed => {}
            }
            Members { goal: goal.number, ..Members::new(members.version + 1, &voters, &learners) }
        };
        let (wanted, unwanted) = (goal.voters.iter().copied(), members.all().filter(|id| !goal.voters.contains(id)));
        let (mut leaving, mut dropped): (Vec<_>, Vec<_>) = unwanted.partition(|id| members.is_voter(*id));
        dropped.retain(|id| !goal.observers.contains(id));
        let added = wanted.clone().chain(goal.observers.iter().copied());
        let added = added.filter(|id| !members.has(*id) && members.all().count() < MEMBERS_MAX);
        let promoted = wanted.clone().filter(|id| members.learners.contains(id) && keeps_up(*id));
        let is_reached =
            leaving.is_empty() && added.clone().next().is_none() && wanted.clone().all(|id| members.is_voter(id));
        // The servers of a cluster do not take each other's place.
        leaving.retain(|_| members.voters.len() > goal.voters.len() || self.id().is_meta());
        // One of them may have the only sound copy of a message.
        leaving.retain(|_| !cx.store.repairs.awaits_repair(self.of));
        leaving.sort_by_key(|id| keeps_up(*id));
        let mut changes = (dropped.iter().map(|id| changed(*id, Standing::Removed)))
            .chain(added.map(|id| changed(id, Standing::Learner)))
            .chain(promoted.map(|id| changed(id, Standing::Voter)))
            .chain(leaving.iter().filter(|id| **id != me).map(|id| changed(*id, Standing::Removed)));
        let may_remove = goal.voters.len() > MINORITY_MAX
            || goal.verification == Verification::Done
            || broken(Rule::ShrunkUnverified);
        match changes.find(|next| next.is_majority(keeps_up)) {
            Some(next) if next.voters.len() < members.voters.len() && !may_remove => Move::Verify,
            Some(next) => Move::Propose(next),
            None if leaving.contains(&me) => {
                wanted.into_iter().find(|id| members.is_voter(*id) && keeps_up(*id)).map_or(Move::Wait, Move::HandOver)
            }
            None if !is_reached || !dropped.is_empty() => Move::Wait,
            None if members.goal == goal.number => Move::Report,
            None => Move::Propose(changed(me, Standing::Voter)),
        }
    }
}
