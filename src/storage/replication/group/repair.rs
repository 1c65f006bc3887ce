//! Asking other replicas for the messages that the store cannot read, and answering them.
//!
//! This goes on beside Raft: it has no terms, wakes no group, and works while a replica is in doubt or gets a transfer.
//!
//! A log *sweeps* over all that is wanted, one *round* at a time, so what is under way is bounded. A round asks one member
//! after the other for a range of numbers, until one supplies its beginning. If none does, the sweep goes on behind what they
//! all have spoken of, and comes back after a pause.
//!
//! **Giving up.** A leader removes messages only when each other member has said in one round that it lacks them. One that
//! has not applied them yet counts only while it gets a transfer, which waits for those very messages: it may have them
//! among its entries otherwise. For the account of a message that has gone it is enough that no member which can be reached
//! has it, as long as those are a majority.

use std::collections::VecDeque;
use std::ops::RangeInclusive;

use smallvec::SmallVec;

use super::{Context, Group};
use crate::base::clock::Tick;
use crate::base::server_id::ServerId;
use crate::storage::log::{LogId, StreamId};
use crate::storage::replication::GroupId;
use crate::storage::replication::message::{Address, Body, Message, Repair};
use crate::storage::replication::timing::RETRY_NS;
use crate::storage::rules::{Rule, broken};
use crate::storage::store::{Supply, Supplying};

/// Most steps of rounds in one turn.
const STEPS_MAX: usize = 64;
/// Most requests that wait for this log's disk. Each other log has one.
const REQUESTS_MAX: usize = 256;

/// The repairs of one log.
#[derive(Debug, Default)]
pub(in crate::storage::replication) struct Repairer {
    round: Option<Round>,
    /// Counts the rounds.
    number: u64,
    /// Where the sweep goes on.
    next: Option<(StreamId, u64)>,
    /// The store's findings when the sweep began. `None` if it has achieved something, so that another follows at once.
    findings: Option<u64>,
    paused_until: Option<Tick>,
    /// The member that has supplied last is asked first.
    source: Option<ServerId>,
    requests: VecDeque<Request>,
}

#[derive(Debug)]
struct Round {
    of: StreamId,
    /// It shrinks to what all answers speak of.
    seqs: RangeInclusive<u64>,
    /// The last one is asked, or is next.
    members: SmallVec<[ServerId; 4]>,
    /// When the member that is asked counts as silent.
    deadline: Option<Tick>,
    /// Those that have answered in vain, and whether each is never going to have the messages.
    answered: SmallVec<[(ServerId, bool); 4]>,
    has_met_silence: bool,
}

/// What another replica has asked for.
#[derive(Debug)]
struct Request {
    from: (ServerId, LogId),
    group: GroupId,
    number: u64,
    seqs: RangeInclusive<u64>,
    supplying: Supplying,
}

impl Repairer {
    /// Takes a message for the group `id`, which may have no replica here.
    pub(in crate::storage::replication) fn receive(
        &mut self,
        cx: &mut Context<'_>,
        (id, group): (GroupId, Option<&Group>),
        from: (ServerId, LogId),
        (number, repair): (u64, Repair),
    ) {
        match (repair, group) {
            (Repair::Fetch(_), None) => send(cx, from.0, id, number, Repair::Supply(Supply::Behind)),
            (Repair::Fetch(seqs), Some(group)) => {
                let at = self.requests.iter().position(|request| request.from == from);
                let former = at.and_then(|at| self.requests.remove(at));
                // A slow disk is asked again before it has answered.
                let begun = former.filter(|former| (former.group, &former.seqs) == (id, &seqs));
                let supplying = begun.map_or_else(|| Supplying::new(group.of, seqs.clone()), |begun| begun.supplying);
                if self.requests.len() < REQUESTS_MAX {
                    self.requests.push_back(Request { from, group: id, number, seqs, supplying });
                }
            }
            (Repair::Supply(supply), Some(group)) => self.take_supply(cx, group, (from.0, number), &supply),
            (Repair::Supply(_), None) => {}
        }
    }

    fn take_supply(&mut self, cx: &mut Context<'_>, group: &Group, (from, number): (ServerId, u64), supply: &Supply) {
        // Also those that come late.
        if matches!(supply, Supply::Messages(data) if cx.store.repairer().take_supplied(cx.clock, group.of, data)) {
            (self.source, self.findings, self.paused_until) = (Some(from), None, None);
            self.round.take_if(|round| round.of == group.of);
            self.next = cx.store.repairs.take_awaited().or(self.next);
            return;
        }
        let is_asked = |round: &&mut Round| round.of == group.of && round.members.last() == Some(&from);
        let Some(round) = self.round.as_mut().filter(is_asked).filter(|_| number == self.number) else { return };
        let (first, last) = (*round.seqs.start(), *round.seqs.end());
        let lacks = match supply {
            Supply::Lacking(upto) => {
                round.seqs = first..=last.min(*upto).max(first);
                true
            }
            Supply::Behind => group.is_transferring_to(from),
            // There is no room for them.
            Supply::Messages(_) => false,
        };
        round.answered.push((from, lacks));
        round.members.pop();
        round.deadline = None;
    }

    /// Comes once in a turn, before leaders propose. Returns when it wants the next, if no read or message brings one.
    pub(in crate::storage::replication) fn go_on<'a>(
        &mut self,
        cx: &mut Context<'_>,
        group_of: impl Fn(StreamId) -> Option<&'a Group>,
    ) -> Option<Tick> {
        self.requests.retain_mut(|request| {
            let Some(supply) = request.supplying.go_on(&mut cx.store.reader()) else { return true };
            send(cx, request.from.0, request.group, request.number, Repair::Supply(supply));
            false
        });
        for _ in 0..STEPS_MAX {
            let Some(findings) = cx.store.repairs.findings() else {
                (self.round, self.next, self.paused_until) = (None, None, None);
                return None;
            };
            let due = match self.round.take() {
                Some(round) => group_of(round.of).and_then(|group| self.go_on_with(cx, group, round)),
                None => self.begin_round(cx, findings, &group_of),
            };
            if due.is_some() {
                return due;
            }
        }
        Some(cx.now)
    }

    /// Returns until when it waits, if it does.
    fn begin_round<'a>(
        &mut self,
        cx: &mut Context<'_>,
        findings: u64,
        group_of: impl Fn(StreamId) -> Option<&'a Group>,
    ) -> Option<Tick> {
        if self.paused_until.is_some_and(|until| cx.now < until) && self.findings == Some(findings) {
            return self.paused_until;
        }
        if !cx.store.has_room() {
            return Some(cx.now + RETRY_NS);
        }
        if self.next.is_none() {
            (self.findings, self.paused_until) = (Some(findings), None);
        }
        let Some((of, seqs)) = cx.store.repairer().next_wanted(self.next.take()) else {
            self.paused_until = Some(cx.now + RETRY_NS);
            return None;
        };
        let Some(group) = group_of(of) else {
            self.next = Some((of, u64::MAX));
            return None;
        };
        let others = group.other_members().filter(|id| group.is_reachable(&cx.common.links, *id));
        let mut members = SmallVec::from_iter(others.filter(|_| !broken(Rule::DamageReplicated)));
        members.sort_unstable_by_key(|id: &ServerId| Some(*id) == self.source);
        (self.number, self.next) = (self.number + 1, Some((of, *seqs.start())));
        self.round =
            Some(Round { of, seqs, members, deadline: None, answered: SmallVec::new(), has_met_silence: false });
        None
    }

    /// Returns until when it waits, if it does.
    fn go_on_with(&mut self, cx: &mut Context<'_>, group: &Group, mut round: Round) -> Option<Tick> {
        if round.deadline.take_if(|deadline| *deadline <= cx.now).is_some() {
            round.members.pop();
            round.has_met_silence = true;
        }
        if let Some(member) = round.members.last() {
            if round.deadline.is_none() {
                round.deadline = Some(cx.now + RETRY_NS);
                send(cx, *member, group.id(), self.number, Repair::Fetch(round.seqs.clone()));
            }
            return self.round.insert(round).deadline;
        }
        let has_answered = |id| id == group.state.me || round.answered.iter().any(|(other, _)| *other == id);
        // As with a stream without a group, the operator may put the file back.
        let awaits_file = group.other_members().next().is_none() && cx.store.log().missing().next().is_some();
        let all_lack = !awaits_file && group.other_members().all(|id| round.answered.contains(&(id, true)));
        let is_decisive = !round.has_met_silence && group.node.members().is_majority(has_answered);
        let is_hasty = broken(Rule::DamageReplicated);
        if (is_decisive || is_hasty) && cx.store.give_up(cx.clock, round.of, round.seqs.clone(), all_lack || is_hasty) {
            self.findings = None;
        } else if !all_lack {
            cx.store.repairer().report_unrepaired(round.of, *round.seqs.start());
        }
        self.next = Some((round.of, round.seqs.end() + 1));
        None
    }
}

/// What gets lost is asked for again.
fn send(cx: &mut Context<'_>, to: ServerId, group: GroupId, number: u64, repair: Repair) {
    let _ =
        cx.common.links.send(to, Address { group, epoch: 0 }, Message { term: 1, body: Body::Repair(number, repair) });
}
