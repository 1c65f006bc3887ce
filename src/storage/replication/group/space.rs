//! Full disks. Replicas have the same data, so their disks tend to fill together, and must still be able to empty.
//!
//! - A full follower takes entries without messages into the space that its log keeps for removals. One that creates or
//!   enlarges a consumer needs the room that a single server asks for; without that it fares as messages do, and the
//!   follower counts as exhausted for a while, even if it has room for those.
//! - A leader refuses messages while full followers leave it no majority for them, and so it does with new and larger
//!   consumers. Followers tell it of that limit before they reach it.
//! - Messages that it has taken before it knew that block all later entries. If a majority lacks them, it resigns
//!   and *abstains*: those elect one of them, whose first entry replaces the messages.
//! - If they are a majority only with the leader, as with two replicas or a server down, it also *withdraws* its entries:
//!   it votes as if its log ended at its commit index. The rest must be of terms that it has led since its start. Nobody else
//!   commits in those, and a leader of another term that has committed has a majority that refuses the candidate. Should a
//!   server with those entries be elected instead, they are committed as usual.
//! - A full follower that lacks committed messages would never get to the removals behind them. It asks for a transfer,
//!   which begins with those, and breaks off where the disk is still full. The next one waits for space or for removals.
//!   The end of a transfer, with consumers and remembered ids, waits until later checkpoints have room for it.

use super::{Context, Group};
use crate::base::clock::Tick;
use crate::base::server_id::ServerId;
use crate::storage::replication::frame::Fitness;
use crate::storage::replication::links::Links;
use crate::storage::replication::state::is_as_good;
use crate::storage::replication::timing::{ABSTENTION_NS, BLOCKED_NS, EXHAUSTED_NS, UNFIT_NS, WITHDRAWAL_NS};
use crate::storage::store::{EntryId, Fitting, RaftEntry};

/// Since when a commit index has not advanced for want of space.
#[derive(Clone, Copy, Debug)]
pub(super) struct Blockage {
    since: Tick,
    commit: u64,
}

impl Group {
    /// How many of an append's entries a follower has room for.
    pub(super) fn count_fitting(&self, cx: &mut Context<'_>, entries: &[RaftEntry]) -> Fitting {
        if self.ignores_space(cx) {
            return Fitting { count: entries.len(), lack: None };
        }
        let known = entries.iter().take_while(|entry| self.node.entries().has(entry.id)).count();
        let new = cx.store.replicator().count_fitting_entries(self.of, &entries[known..], &mut cx.common.taken_bytes);
        Fitting { count: known + new.count, ..new }
    }

    /// Has the log count as exhausted, so that the leader of an entry without room resigns. That holds up the messages of all
    /// groups here, so it ends where no election has come of it.
    pub(super) fn report_exhaustion(&mut self, cx: &mut Context<'_>, entry: EntryId) {
        let since = self.refused.filter(|(known, _)| *known == entry).map_or(cx.now, |(_, since)| since);
        self.refused = Some((entry, since));
        if cx.now - since < ABSTENTION_NS {
            cx.common.exhausted_until = Some(cx.now + EXHAUSTED_NS);
        }
    }

    /// The meta group may use up a disk, as streams are deleted through it.
    fn ignores_space(&self, cx: &Context<'_>) -> bool {
        self.id().is_meta() || self.is_memory(cx)
    }

    pub(super) fn fitness_of(&self, links: &Links, server: ServerId) -> Fitness {
        links.fitness_of(server, self.log_of(server))
    }

    /// Whether this log is full, and a majority could store messages without it.
    pub(super) fn hands_over_for_space(&self, cx: &Context<'_>) -> bool {
        let links = &cx.common.links;
        let has_room = |voter| self.is_reachable(links, voter) && self.fitness_of(links, voter) == Fitness::Fit;
        links.fitness().is_full()
            && !self.ignores_space(cx)
            && self.node.members().is_majority(|voter| voter != self.state.me && has_room(voter))
    }

    /// Part of a leader's visit.
    pub(super) fn review_space(&mut self, cx: &mut Context<'_>) {
        let Some(leading) = &self.leading else { return };
        let (links, members, commit) = (&cx.common.links, self.node.members(), self.node.commit());
        let is_full = |server| self.fitness_of(links, server).is_full();
        let is_any_full = members.all().any(is_full);
        if !is_any_full && !leading.lacks_room {
            return;
        }
        let is_behind = |server| leading.followers.iter().any(|it| it.id == server && it.transfer.is_some());
        let takes_messages = |voter| self.is_reachable(links, voter) && !is_full(voter) && !is_behind(voter);
        let lacks_room = is_any_full && !members.is_majority(takes_messages) && !self.ignores_space(cx);
        let last = self.node.entries().last().index;
        // One with room catches up, and a resignation would only break its transfer off.
        let is_stuck = |voter| self.is_reachable(links, voter) && self.fitness_of(links, voter) != Fitness::Fit;
        let lags = |voter| voter != self.state.me && is_stuck(voter) && self.node.matched(voter) < last;
        let timeout_ns = if members.is_majority(lags) {
            Some(BLOCKED_NS)
        } else {
            // Any other follower would get the entries, and be elected with them.
            let mut followers =
                members.voters.iter().filter(|it| **it != self.state.me && self.is_reachable(links, **it));
            let are_all_stuck = followers.clone().all(|it| lags(*it));
            // After a start or an election nothing is known of it, until it asks for a transfer.
            let has_successor = followers.any(|it| !(1..commit).contains(&self.node.matched(*it)) && !is_behind(*it));
            (are_all_stuck && has_successor && self.may_withdraw()).then_some(WITHDRAWAL_NS)
        };
        let timeout_ns = timeout_ns.filter(|_| lacks_room && commit < last);
        let known = leading.blockage.filter(|blockage| blockage.commit == commit);
        let blockage = known.or(timeout_ns.map(|_| Blockage { since: cx.now, commit }));
        let grows = |voter| self.is_reachable(links, voter) && self.fitness_of(links, voter) != Fitness::Exhausted;
        cx.store.streams.set_followers_full(self.of, lacks_room, lacks_room && !members.is_majority(grows));
        self.leading.iter_mut().for_each(|leading| (leading.lacks_room, leading.blockage) = (lacks_room, blockage));
        if blockage.zip(timeout_ns).is_some_and(|(blockage, timeout_ns)| cx.now - blockage.since >= timeout_ns) {
            self.abstention = Some(Blockage { since: cx.now, commit });
            // Without a handover: the next election is left to the others.
            self.lose_leader(cx, UNFIT_NS);
        }
    }

    fn standing_abstention(&self) -> Option<Blockage> {
        self.abstention.filter(|blockage| blockage.commit == self.node.commit())
    }

    /// Before this it does not campaign.
    pub(super) fn abstains_until(&self) -> Tick {
        self.standing_abstention().map_or(Tick::MIN, |blockage| blockage.since + ABSTENTION_NS)
    }

    /// Whether it knows that it has helped to commit nothing behind its commit index.
    fn may_withdraw(&self) -> bool {
        let (entries, is_own) = (self.node.entries(), |id: EntryId| self.led_terms.contains(&id.term));
        entries.id(self.node.commit() + 1).is_some_and(is_own)
            && is_own(entries.last())
            && !self.node.has_proposed_members()
    }

    /// Whether a candidate whose log ends at `last` gets its vote, although this log may be longer.
    pub(super) fn withdraws_for(&self, last: EntryId) -> bool {
        self.standing_abstention().is_some() && self.may_withdraw() && is_as_good(last, self.commit_id())
    }

    /// What has to change before another transfer to a full follower is of use: the count of messages that have gone.
    /// `None` if transfers need no space for messages.
    pub(super) fn removals(&self, cx: &Context<'_>) -> Option<u64> {
        let stream = cx.store.stream(self.of).filter(|stream| stream.messages() > 0 && !self.ignores_space(cx))?;
        Some(stream.last_seq() - stream.messages())
    }
}
