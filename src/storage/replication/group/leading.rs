//! What a leader does: proposals, reads, heartbeats, and putting its group to sleep.
//!
//! A leader *serves* once it has applied the first entry of its term, and with it all earlier ones. It resigns when it
//! has not had a majority for a while, so that clients of a minority get an error and no silence.
//!
//! Followers learn of a commit with the next append or heartbeat, never by a message of its own. When all is committed,
//! and every follower that is present has it, the heartbeat asks them to **sleep**. Once they have answered, nobody in
//! the group has a timer: the pulses of the links stand in for its heartbeats. The next proposal or read wakes the
//! leader, and its messages wake the followers. So does a follower that was away, by speaking.

use bytes::Bytes;
use smallvec::SmallVec;

use super::handover::Handover;
use super::members::Goal;
use super::sending::Sending;
use super::space::Blockage;
use super::{Context, Group, Wants};
use crate::base::clock::Tick;
use crate::base::server_id::ServerId;
use crate::storage::replication::Event;
use crate::storage::replication::links::Links;
use crate::storage::replication::message::{Body, Message};
use crate::storage::replication::timing::{ABSENCE_NS, ELECTION_NS, HEARTBEAT_NS, MINORITY_NS, next_multiple};
use crate::storage::rules::{Rule, broken};

/// A follower in another region is always a round trip behind a busy leader, which may be so many heartbeats.
pub(super) const DISTANT_HEARTBEATS: usize = 8;

#[derive(Debug, Default)]
pub(super) struct Leading {
    term: u64,
    /// The store leads, and the users were told.
    pub(super) serves: bool,
    pub(super) followers: SmallVec<[Follower; 2]>,
    /// `None` while asleep, and until the first visit after that.
    heartbeat_at: Option<Tick>,
    /// The commit index at the last heartbeats, the latest first.
    earlier_commits: [u64; DISTANT_HEARTBEATS],
    /// The number of the latest request to sleep, and whether it still stands.
    sleep: u64,
    wants_sleep: bool,
    is_asleep: bool,
    pub(super) has_proposed: bool,
    /// Counts of reads in this term.
    reads_asked: u64,
    reads_begun: u64,
    reads_confirmed: u64,
    minority_since: Option<Tick>,
    pub(super) goal: Option<Goal>,
    /// Proposals that wait for a change of the members.
    pub(super) deferred: Option<Vec<Bytes>>,
    pub(super) handover: Option<Handover>,
    /// Full followers leave it no majority for messages.
    pub(super) lacks_room: bool,
    pub(super) blockage: Option<Blockage>,
}

#[derive(Debug)]
pub(super) struct Follower {
    pub(super) id: ServerId,
    /// The first heartbeat that it has not answered.
    unanswered_since: Option<Tick>,
    /// The latest request to sleep that it has answered.
    sleep: u64,
    pub(super) transfer: Option<Box<Sending>>,
    /// The [removals](Group::removals) that the last transfer began with, unless that has succeeded.
    pub(super) offered_removals: Option<u64>,
}

impl Leading {
    pub(super) fn new(term: u64) -> Self {
        Self { term, ..Self::default() }
    }

    /// For heartbeats.
    pub(super) fn sleep(&self) -> u64 {
        if self.wants_sleep { self.sleep } else { 0 }
    }

    pub(super) fn is_asleep(&self) -> bool {
        self.is_asleep
    }

    pub(super) fn wake(&mut self) {
        (self.wants_sleep, self.is_asleep) = (false, false);
    }

    pub(super) fn has_open_reads(&self) -> bool {
        self.reads_confirmed < self.reads_asked
    }

    pub(super) fn follower_mut(&mut self, id: ServerId) -> Option<&mut Follower> {
        self.followers.iter_mut().find(|follower| follower.id == id)
    }
}

impl Group {
    /// Whether the stream may be changed.
    pub(in crate::storage::replication) fn serves(&self) -> bool {
        self.leading.as_ref().is_some_and(|leading| leading.serves)
    }

    /// What is not proposed is never committed: [`Event::Follows`] has come, or will.
    pub(in crate::storage::replication) fn propose(&mut self, turn: u64, data: Bytes) {
        if let Some(leading) = self.taking_proposals(turn) {
            if let Some(deferred) = &mut leading.deferred {
                return deferred.push(data);
            }
            leading.has_proposed = true;
            self.node.propose(data);
        }
    }

    pub(in crate::storage::replication) fn ask_read(&mut self, turn: u64) {
        if let Some(leading) = self.taking_proposals(turn) {
            leading.reads_asked += 1;
        }
    }

    fn taking_proposals(&mut self, turn: u64) -> Option<&mut Leading> {
        let leading = self.leading.as_deref_mut().filter(|leading| leading.serves)?;
        leading.wake();
        leading.handover.is_none_or(|handover| handover.takes_proposals(turn)).then_some(leading)
    }

    /// Stops leading, if the node has.
    pub(super) fn end_lost_lead(&mut self, cx: &mut Context<'_>) {
        let term = self.node.is_leader().then(|| self.node.term());
        let Some(leading) = self.leading.take_if(|leading| Some(leading.term) != term) else { return };
        // Reads are numbered anew in each term, so one that was confirmed late must not reach the next.
        _ = self.node.take_confirmed_read();
        cx.store.replicator().follow(self.of);
        if leading.serves {
            cx.common.events.push_back(Event::Follows(self.of));
        }
        // Followers that sleep would wait for ever.
        if self.node.leader().is_none() {
            let successor = leading.handover.map(|it| it.successor).filter(|_| leading.term == self.node.term());
            self.send_to_members(cx, &Body::Resign { successor });
        }
    }

    /// Messages to or from a follower may have been lost.
    pub(super) fn restart_follower(&mut self, id: ServerId) {
        if let Some(follower) = self.leading.as_mut().and_then(|leading| leading.follower_mut(id)) {
            (follower.transfer, follower.offered_removals) = (None, None);
        }
        self.node.probe(id);
        self.greet_follower(id);
    }

    /// A follower may not know of this leader: the next heartbeat leaves at once.
    pub(super) fn greet_follower(&mut self, id: ServerId) {
        let Some(leading) = &mut self.leading else { return };
        if let Some(follower) = leading.follower_mut(id) {
            follower.unanswered_since = None;
            leading.wake();
            leading.heartbeat_at = Some(Tick::MIN);
        }
    }

    pub(super) fn take_from_follower(&mut self, cx: &mut Context<'_>, from: ServerId, message: Message) {
        let leading = self.leading.as_mut().filter(|leading| leading.term == message.term);
        let Some(follower) = leading.and_then(|leading| leading.follower_mut(from)) else {
            // It may tell of a later term.
            return self.node.step(from, message);
        };
        follower.unanswered_since = None;
        match message.body {
            Body::Transfer(number, step) => return self.take_transfer_response(cx, from, number, step),
            Body::HeartbeatResponse { sleep, needs_transfer, .. } => {
                follower.sleep = sleep;
                if needs_transfer {
                    self.need_transfer(cx.now, from);
                }
            }
            _ => {}
        }
        self.node.step(from, message);
    }

    /// Whether a follower can be reached, and its replica answers.
    pub(super) fn is_present(&self, now: Tick, links: &Links, follower: &Follower) -> bool {
        let is_absent = |since| now - since >= ABSENCE_NS && now >= links.excused_until();
        self.is_reachable(links, follower.id) && !follower.unanswered_since.is_some_and(is_absent)
    }

    /// Whether a follower is present, and at most a heartbeat behind.
    pub(super) fn keeps_up(&self, now: Tick, links: &Links, id: ServerId) -> bool {
        self.is_within(now, links, id, 1)
    }

    /// The same for so many heartbeats.
    pub(super) fn is_within(&self, now: Tick, links: &Links, id: ServerId, heartbeats: usize) -> bool {
        let Some(leading) = &self.leading else { return false };
        let follower = leading.followers.iter().find(|follower| follower.id == id);
        follower.is_some_and(|follower| follower.transfer.is_none() && self.is_present(now, links, follower))
            && self.node.matched(id) >= *leading.earlier_commits[..heartbeats].iter().rfind(|it| **it > 0).unwrap_or(&1)
    }

    /// The visit of a leader.
    pub(super) fn lead(&mut self, cx: &mut Context<'_>, wants: &mut Wants) {
        self.change_members(cx, wants);
        self.list_followers();
        // Before it may begin to serve: the users must find a leader when they hear of that.
        if self.is_incomplete || !self.has_majority(cx) {
            return self.lose_leader(cx, ELECTION_NS);
        }
        let Some(leading) = &mut self.leading else { return };
        let entries = self.node.entries();
        // One that is handing over may resign within this visit.
        if !leading.serves && leading.handover.is_none() && entries.applied() == entries.last().index {
            leading.serves = cx.store.lead(cx.clock, self.of);
            wants.again |= !leading.serves;
            cx.common.events.extend(leading.serves.then_some(Event::Leads(self.of)));
        }
        if std::mem::take(&mut leading.has_proposed) {
            self.node.send_entries();
        }
        if leading.reads_begun < leading.reads_asked {
            leading.reads_begun = leading.reads_asked;
            self.node.begin_read(leading.reads_begun);
        }
        let confirmed =
            broken(Rule::ReadWithoutQuorum).then_some(leading.reads_asked).or(self.node.take_confirmed_read());
        if let Some(confirmed) = confirmed.filter(|read| *read > leading.reads_confirmed) {
            (leading.reads_confirmed..confirmed).for_each(|_| cx.store.replicator().confirm_read(cx.clock, self.of));
            (leading.reads_confirmed, cx.common.has_advanced) = (confirmed, true);
        }
        self.go_on_sending(cx, wants);
        self.share_entries();
        self.go_on_handing_over(cx, wants);
        self.review_space(cx);
        self.beat(cx, wants);
    }

    fn list_followers(&mut self) {
        let Some(leading) = &mut self.leading else { return };
        leading.followers.retain(|follower| self.node.members().has(follower.id));
        for id in self.node.members().all().filter(|id| *id != self.state.me) {
            if leading.follower_mut(id).is_none() {
                let follower =
                    Follower { id, unanswered_since: None, sleep: 0, transfer: None, offered_removals: None };
                leading.followers.push(follower);
            }
        }
    }

    /// Drops the entries that no follower is going to be sent.
    fn share_entries(&mut self) {
        let Some(leading) = &self.leading else { return };
        let base = self.node.entries().base().index;
        let needs_after = |follower: &Follower| match &follower.transfer {
            Some(transfer) => transfer.end().map(|end| end.index),
            // Of one that has not answered in this term nothing is known.
            None => Some(self.node.matched(follower.id)).filter(|matched| *matched == 0 || *matched >= base),
        };
        self.shared = leading.followers.iter().filter_map(needs_after).min().unwrap_or(self.node.commit());
        self.node.entries_mut().drop_up_to(self.shared);
    }

    /// Whether it has a majority, or has had one a moment ago.
    fn has_majority(&mut self, cx: &Context<'_>) -> bool {
        let Some(leading) = &self.leading else { return false };
        let present = leading.followers.iter().filter(|follower| self.is_present(cx.now, &cx.common.links, follower));
        let counts = |voter| voter == self.state.me || present.clone().any(|follower| follower.id == voter);
        let since = (!self.node.members().is_majority(counts)).then(|| leading.minority_since.unwrap_or(cx.now));
        self.leading.iter_mut().for_each(|leading| leading.minority_since = since);
        since.is_none_or(|since| cx.now - since < MINORITY_NS || cx.now < cx.common.links.excused_until())
    }

    /// Sends heartbeats when they are due, unless the group sleeps.
    fn beat(&mut self, cx: &mut Context<'_>, wants: &mut Wants) {
        let Some(leading) = &self.leading else { return };
        let (entries, links) = (self.node.entries(), &cx.common.links);
        let present = || leading.followers.iter().filter(|follower| self.is_present(cx.now, links, follower));
        let has_all = |follower: &Follower| match &follower.transfer {
            Some(transfer) => transfer.awaits_its_turn(),
            None => self.node.matched(follower.id) == entries.last().index,
        };
        let is_idle = entries.applied() == entries.last().index
            && !leading.has_open_reads()
            && leading.handover.is_none()
            && leading.minority_since.is_none()
            && present().all(has_all);
        let is_asleep = is_idle && leading.wants_sleep && present().all(|follower| follower.sleep == leading.sleep);
        let Some(leading) = &mut self.leading else { return };
        leading.wants_sleep &= is_idle;
        leading.is_asleep = is_asleep;
        if is_asleep {
            (leading.heartbeat_at, leading.earlier_commits) = (None, [self.node.commit(); DISTANT_HEARTBEATS]);
            return;
        }
        let next = next_multiple(cx.now, HEARTBEAT_NS);
        if *leading.heartbeat_at.get_or_insert(next) <= cx.now {
            leading.sleep += u64::from(is_idle && !leading.wants_sleep);
            leading.earlier_commits.rotate_right(1);
            (leading.wants_sleep, leading.heartbeat_at, leading.earlier_commits[0]) =
                (is_idle, Some(next), self.node.commit());
            leading.followers.iter_mut().for_each(|follower| _ = follower.unanswered_since.get_or_insert(cx.now));
            self.node.send_heartbeats();
        }
        leading.heartbeat_at.into_iter().for_each(|due| wants.wake_at(due));
    }
}
