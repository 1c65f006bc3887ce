//! Replicas that have gone different ways, which Raft does not allow: volumes were set back, or servers return that were
//! declared lost.
//!
//! Terms are unique, so Raft itself replaces whatever is not committed. For the rest a replica holds its last committed
//! entry against the ids that others name, and against their [lineages](Lineage):
//!
//! - It neither votes for a log that has gone on without that entry, nor believes the report of one. So the history that a
//!   majority has goes on, however late the terms of another are.
//! - If its leader lacks that entry, it is *superseded*: it takes no further part, and its user sets it aside and creates
//!   an empty one. Nothing is merged. One in memory empties itself.
//! - A voter first *challenges* such a leader to another election. The leader may have been paused while the volumes of
//!   those who elected it were set back, and then has a late term but no majority.
//! - Perhaps no history has a majority, as with two voters. So a replica that asks for reports, and whose history cannot get one,
//!   is superseded by a voter with a better [`Claim`] to another. The best claim stays. Where elections have failed, a log
//!   that has gone on without a commit of the other one counts as a history too, although its end is not known to be committed.
//!
//! Members that an operator has forced on a group begin an *epoch*, which each message names. Those that were left out may
//! be a majority of the earlier one, so a message of another epoch has no effect but that the replica in the earlier one
//! is told the members. Unless it votes among them, it is superseded, also if it has been taken in again as a learner.

use super::{Context, Group};
use crate::base::cluster_version::ClusterVersion;
use crate::base::server_id::ServerId;
use crate::storage::branches::{Branch, reach};
use crate::storage::log::Urgency;
use crate::storage::replication::Event;
use crate::storage::replication::lineage::{History, Lineage};
use crate::storage::replication::message::{Address, Body, Claim};
use crate::storage::replication::state::{ORIGIN, is_as_good};
use crate::storage::replication::timing::RETRY_NS;
use crate::storage::rules::{Rule, broken};
use crate::storage::store::{EntryId, Notice};

impl Group {
    /// Where its messages go.
    pub(super) fn address(&self, cx: &Context<'_>) -> Address {
        let epoch = if cx.common.has_histories() { self.node.committed_members().epoch() } else { 0 };
        Address { group: self.id(), epoch }
    }

    /// Returns whether a message is of this replica's epoch, and so counts.
    pub(super) fn check_epoch(&self, cx: &mut Context<'_>, from: ServerId, epoch: u64, body: &Body) -> bool {
        let own = self.address(cx).epoch;
        if epoch == own || matches!(body, Body::Forced(_)) || broken(Rule::EpochIgnored) {
            return true;
        }
        let members = || Box::new(self.node.committed_members().clone());
        self.send(cx, from, if epoch < own { Body::Forced(members()) } else { Body::Hello });
        false
    }

    /// The entries up to `index` are about to be applied. Their terms are recorded before their commit, and with as
    /// little haste: on slow disks a flush after each election would make the leader unfit.
    pub(super) fn extend_lineage(&mut self, cx: &mut Context<'_>, index: u64) {
        let entries = self.node.entries();
        if !entries.id(index).is_some_and(|id| self.state.lineage.is_before(id)) {
            return;
        }
        self.state.lineage.extend(entries.after(self.told).map(|entry| entry.id).take_while(|id| id.index <= index));
        if self.node.members().all().all(|member| self.is_reachable(&cx.common.links, member)) {
            self.state.lineage.shorten();
        }
        if self.records_lineage(cx) {
            cx.store.replicator().save_replica_state(cx.clock, self.of, &self.state.encode(true), Urgency::RideAlong);
        }
    }

    pub(super) fn records_lineage(&self, cx: &Context<'_>) -> bool {
        cx.common.has_histories() && !self.is_memory(cx)
    }

    /// The cluster's version has risen.
    pub(in crate::storage::replication) fn record_lineage(&mut self, cx: &Context<'_>) {
        self.is_state_changed |= self.records_lineage(cx) && !self.state.lineage.is_empty();
    }

    /// That of what is committed, for a transfer.
    pub(super) fn committed_lineage(&self, cx: &Context<'_>) -> Lineage {
        if cx.common.has_histories() { self.state.lineage.clone() } else { Lineage::default() }
    }

    /// That of the whole log, for votes and reports. In memory the best log goes on, whatever its history.
    pub(super) fn whole_lineage(&self, cx: &Context<'_>) -> Lineage {
        if !self.records_lineage(cx) {
            return Lineage::default();
        }
        let (mut lineage, entries) = (self.state.lineage.clone(), self.node.entries());
        if !self.is_incomplete {
            lineage.extend(entries.after(entries.applied()).map(|entry| entry.id));
        }
        lineage
    }

    /// The latest entry that is known here to be committed. A replica in memory remembers the end of a transfer even when
    /// its group has gone on empty.
    fn last_committed(&self, cx: &Context<'_>) -> EntryId {
        let is_current = !self.is_memory(cx) || self.is_incomplete;
        if is_current { self.commit_id().max(self.state.committed) } else { self.commit_id() }
    }

    pub(super) fn commit_id(&self) -> EntryId {
        self.node.entries().id(self.node.commit()).unwrap_or(ORIGIN)
    }

    pub(in crate::storage::replication) fn history(&self) -> History {
        History::new(&self.state.lineage, self.commit_id())
    }

    pub(in crate::storage::replication) fn term(&self) -> u64 {
        self.node.term()
    }

    pub(in crate::storage::replication) fn is_part_of(&self, history: &History) -> bool {
        history.has(self.commit_id().max(self.state.committed))
    }

    /// Whether a log that ends at `last` has gone on without an entry that is committed here.
    pub(super) fn is_of_other_history(&self, cx: &Context<'_>, lineage: &Lineage, last: EntryId) -> bool {
        let own = self.last_committed(cx);
        is_as_good(last, own) && lineage.lacks(own, last) && !broken(Rule::OtherHistoryElected)
    }

    /// The reverse: whether this log has gone on without an entry of another one.
    pub(super) fn has_gone_on_without(&self, cx: &Context<'_>, id: EntryId) -> bool {
        let last = self.node.entries().last();
        id != ORIGIN && is_as_good(last, id) && self.whole_lineage(cx).lacks(id, last)
    }

    /// Whether a log with these entries cannot have all that is committed here.
    pub(super) fn is_contradicted(&self, cx: &Context<'_>, mut ids: impl Iterator<Item = EntryId>) -> bool {
        let own = self.last_committed(cx);
        let contradicts =
            |id: EntryId| match self.node.entries().id(id.index).filter(|_| id.index <= self.node.commit()) {
                Some(committed) => committed != id,
                None if id.index < own.index => id.term > own.term || self.state.lineage.has_other_at(id),
                None => id.term < own.term || id.index == own.index && id != own,
            };
        ids.any(contradicts) && !broken(Rule::HistoriesMerged)
    }

    /// Whether a log that is committed up to `at` has something else there than is committed here.
    pub(super) fn has_diverged_from(&self, cx: &Context<'_>, lineage: &Lineage, at: EntryId) -> bool {
        let own = self.last_committed(cx);
        let has_other = own.index <= at.index && lineage.has_other_at(own) && !broken(Rule::HistoriesMerged);
        has_other || self.is_contradicted(cx, lineage.ids().filter(|id| id.index <= at.index).chain([at]))
    }

    pub(super) fn claim(&self, cx: &Context<'_>) -> Claim {
        let last_time = cx.store.stream(self.of).and_then(|stream| stream.last_time());
        let last_time = last_time.or_else(|| cx.common.values_times.get(&self.of).copied());
        Claim {
            is_sure: !self.state.is_in_doubt,
            last_time: last_time.and_then(|time| time.try_into().ok()).unwrap_or(0),
            commit: self.last_committed(cx).index,
        }
    }

    /// A leader has another history. A later term deposes it, so the next leader is elected by today's voters.
    pub(super) fn challenge_or_give_way(&mut self, cx: &mut Context<'_>, leader: ServerId) {
        let own = Some(self.last_committed(cx));
        let members = self.node.members();
        let has_say =
            self.records_lineage(cx) && members.is_voter(self.state.me) && members.is_majority(|it| it != leader);
        if !has_say || std::mem::replace(&mut self.following.challenged_with, own) == own {
            return self.give_way(cx);
        }
        self.node.leave_terms_behind();
        // The answer to its next heartbeat tells it the term.
        self.send(cx, leader, Body::Hello);
        self.lose_leader(cx, 0);
    }

    /// Asks for the claims if a candidate has another history, and all voters together have elected nobody.
    pub(super) fn compare_claims(&mut self, cx: &Context<'_>, lineage: &Lineage, last: EntryId) {
        let is_due = self.has_lost_quorum() && self.doubt.is_none() && self.following.compare_at <= cx.now;
        let are_all_there = || self.node.members().all().all(|member| self.is_reachable(&cx.common.links, member));
        let differs = || self.has_diverged_from(cx, lineage, last) || self.has_gone_on_without(cx, last);
        if is_due && are_all_there() && !lineage.is_empty() && differs() {
            // Meanwhile this replica campaigns, so that the other one compares them too.
            self.following.compare_at = cx.now + RETRY_NS;
            self.begin_doubt(cx, &[]);
        }
    }

    /// Its history is not that of its group.
    pub(super) fn give_way(&mut self, cx: &mut Context<'_>) {
        if self.is_memory(cx) {
            if self.node.members().is_voter(self.state.me) {
                cx.store.notify(Notice::Emptied { stream: self.of });
            }
            return self.begin_anew(cx);
        }
        self.node.forget_leader();
        self.note_role(cx);
        reach(Branch::ReplicaSuperseded);
        self.is_superseded = true;
        cx.common.events.push_back(Event::Superseded(self.of));
    }
}

impl super::Common {
    pub(in crate::storage::replication) fn has_histories(&self) -> bool {
        self.version >= ClusterVersion::HISTORIES
    }
}
