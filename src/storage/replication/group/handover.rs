//! Giving the lead to another replica: on request, and when this log is not fit to lead.
//!
//! The leader goes on serving until its successor has caught up, and its users have had the time to pause their clients. Then it
//! *yields*: they take nothing new, and what they have decided is committed and answered. At last it resigns and names the
//! successor, which campaigns without a pre-vote and cannot lack an entry. The stream pauses for one commit and one election,
//! four flushes in all. If a phase takes too long the leader goes on to the next, and at worst an ordinary election follows.

use std::cmp::Reverse;

use super::{Context, Group, Wants};
use crate::base::clock::Tick;
use crate::base::server_id::ServerId;
use crate::storage::replication::frame::Fitness;
use crate::storage::replication::links::Links;
use crate::storage::replication::timing::{ELECTION_NS, HANDOVER_NS};
use crate::storage::replication::{Event, StepDownError};

#[derive(Clone, Copy, Debug)]
pub(super) struct Handover {
    pub(super) successor: ServerId,
    phase: Phase,
    /// When the phase ends at the latest.
    until: Tick,
}

#[derive(Clone, Copy, Debug)]
enum Phase {
    /// Until the successor has this entry.
    CatchingUp { index: u64 },
    /// Until the users are ready.
    Announced { is_ready: bool },
    /// The users were told in this turn.
    Yielding { turn: u64 },
    /// The last proposals are of this turn. Until they are committed.
    Draining { turn: u64 },
    /// All was committed in this turn. The users answer in the next at the latest.
    Answering { turn: u64 },
}

impl Handover {
    pub(super) fn takes_proposals(self, now: u64) -> bool {
        match self.phase {
            Phase::CatchingUp { .. } | Phase::Announced { .. } | Phase::Yielding { .. } => true,
            Phase::Draining { turn } => now == turn,
            Phase::Answering { .. } => false,
        }
    }
}

impl Group {
    pub(in crate::storage::replication) fn step_down(
        &mut self,
        now: Tick,
        links: &Links,
        preferred: Option<ServerId>,
    ) -> Result<(), StepDownError> {
        if self.leading.as_ref().ok_or(StepDownError::NotLeader)?.handover.is_some() {
            return Ok(());
        }
        let successor = self.successor(now, links, preferred).ok_or(StepDownError::NoSuccessor)?;
        let phase = Phase::CatchingUp { index: self.node.commit() };
        self.set_handover(Handover { successor, phase, until: now + HANDOVER_NS });
        Ok(())
    }

    /// The preferred voter if it can lead, else one with space that keeps up, else the one that has most. Among equals
    /// the lead goes round.
    fn successor(&self, now: Tick, links: &Links, preferred: Option<ServerId>) -> Option<ServerId> {
        let followers = self.leading.iter().flat_map(|leading| &leading.followers);
        let present = followers.filter(|follower| follower.transfer.is_none() && self.is_present(now, links, follower));
        let able = present.map(|follower| follower.id).filter(|id| {
            self.node.members().is_voter(*id)
                && self.fitness_of(links, *id) > Fitness::Unfit
                && self.node.matched(*id) > 0
        });
        let has = |id| if self.keeps_up(now, links, id) { u64::MAX } else { self.node.matched(id) };
        let distance = |id| self.rank(id).wrapping_sub(self.rank(self.state.me));
        able.max_by_key(|id| (Some(*id) == preferred, self.fitness_of(links, *id), has(*id), Reverse(distance(*id))))
    }

    pub(in crate::storage::replication) fn has_handover(&self) -> bool {
        self.leading.as_ref().is_some_and(|leading| leading.handover.is_some())
    }

    /// Whether it leads, and is giving that up or could.
    pub(in crate::storage::replication) fn can_hand_over(&self, now: Tick, links: &Links) -> bool {
        self.has_handover() || self.successor(now, links, None).is_some()
    }

    pub(in crate::storage::replication) fn continue_handover(&mut self) {
        let handover = self.leading.as_mut().and_then(|leading| leading.handover.as_mut());
        if let Some(Handover { phase: Phase::Announced { is_ready }, .. }) = handover {
            *is_ready = true;
        }
    }

    pub(in crate::storage::replication) fn postpone_handover(&mut self, busy_until: Tick) {
        let handover = self.leading.as_mut().and_then(|leading| leading.handover.as_mut());
        if let Some(Handover { phase: Phase::Announced { .. }, until, .. }) = handover {
            *until = busy_until + HANDOVER_NS;
        }
    }

    fn set_handover(&mut self, handover: Handover) {
        self.leading.iter_mut().for_each(|leading| leading.handover = Some(handover));
    }

    pub(super) fn go_on_handing_over(&mut self, cx: &mut Context<'_>, wants: &mut Wants) {
        if cx.common.links.fitness() == Fitness::Unfit || self.hands_over_for_space(cx) {
            // Without a successor it is better to lead badly. The next change of a follower brings another try.
            let _ = self.step_down(cx.now, &cx.common.links, None);
        }
        let Some(leading) = &self.leading else { return };
        let Some(Handover { successor, phase, until }) = leading.handover else { return };
        // Users that are slow say nothing about the successor.
        let is_overdue = cx.now >= until && !matches!(phase, Phase::Announced { .. });
        let is_late = is_overdue || !self.is_reachable(&cx.common.links, successor);
        let (matched, entries, now) = (self.node.matched(successor), self.node.entries(), cx.common.turn);
        // A log that does not flush applies nothing.
        let is_applied = entries.applied() == entries.last().index || cx.common.is_stalled;
        let is_drained = matched == entries.last().index && is_applied && !leading.has_open_reads();
        let phase = match phase {
            Phase::CatchingUp { index } if matched < index && !is_late => return,
            Phase::CatchingUp { .. } if leading.serves && cx.common.announces_handovers => {
                cx.common.events.push_back(Event::HandoverPlanned(self.of));
                Phase::Announced { is_ready: false }
            }
            Phase::Announced { is_ready: false } if cx.now < until => return,
            Phase::CatchingUp { .. } | Phase::Announced { .. } => {
                if leading.serves {
                    cx.common.events.push_back(Event::Yields(self.of));
                }
                Phase::Yielding { turn: now }
            }
            Phase::Yielding { turn } if now > turn && cx.store.replicator().prepare_handover(cx.clock, self.of) => {
                Phase::Draining { turn: now }
            }
            Phase::Draining { turn } if now > turn && (is_drained || is_late) => {
                if leading.serves && cx.common.announces_handovers {
                    cx.common.events.push_back(Event::Drained(self.of));
                }
                Phase::Answering { turn: now }
            }
            Phase::Draining { turn } if now > turn => return,
            Phase::Answering { turn } if now > turn + 1 => return self.lose_leader(cx, 2 * ELECTION_NS),
            Phase::Yielding { .. } | Phase::Draining { .. } | Phase::Answering { .. } => {
                wants.again = true;
                return;
            }
        };
        let preferred = Some(successor).filter(|_| !is_late);
        let successor = self.successor(cx.now, &cx.common.links, preferred).unwrap_or(successor);
        self.set_handover(Handover { successor, phase, until: cx.now + HANDOVER_NS });
        wants.again = true;
    }
}
