//! The follower's side of a [transfer](super::sending).
//!
//! From the offer on the follower applies nothing, so that what it has said of its state stays true. It declines a
//! transfer that ends at an entry of its own log: the entries behind that one may be committed with its help. For Raft
//! nothing changes until the store has the whole; then the log begins anew at the transfer's end.

use std::collections::VecDeque;

use bytes::Bytes;

use super::sending::CHUNK_WEIGHT;
use super::{Context, Group, Wants};
use crate::base::server_id::ServerId;
use crate::storage::branches::{Branch, reach};
use crate::storage::log::Pending;
use crate::storage::replication::entries::Entries;
use crate::storage::replication::lineage::Lineage;
use crate::storage::replication::message::{Body, Message, Step};
use crate::storage::replication::raft::Node;
use crate::storage::replication::state::Members;
use crate::storage::store::{EntryId, Incoming, Received};

#[derive(Debug, Default)]
pub(super) struct Receiving {
    number: u64,
    phase: Phase,
    /// Chunks that the store has taken, and those that wait for it: at most a window and one more.
    taken: u64,
    chunks: VecDeque<Bytes>,
    incoming: Incoming,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Phase {
    #[default]
    Offered,
    Accepted,
    Running,
}

impl Group {
    pub(super) fn ask_for_transfer(&self, cx: &mut Context<'_>, leader: ServerId) {
        self.send(cx, leader, Body::HeartbeatResponse { read: 0, sleep: 0, needs_transfer: true });
    }

    pub(super) fn take_transfer(&mut self, cx: &mut Context<'_>, from: ServerId, term: u64, number: u64, step: Step) {
        if !self.hear_leader(cx, from, term) {
            return;
        }
        let window_bytes = cx.common.limits.window_bytes;
        match (step, self.receiving.as_deref_mut().filter(|receiving| receiving.number == number)) {
            (Step::Offer, _) => self.receiving = Some(Box::new(Receiving { number, ..Receiving::default() })),
            (Step::Begin { at, members, lineage }, Some(receiving)) if receiving.phase == Phase::Accepted => {
                receiving.phase = Phase::Running;
                self.begin_receiving(cx, from, at, (*members, lineage));
            }
            (Step::Chunk { number, data }, Some(receiving)) if receiving.expects(number, window_bytes) => {
                receiving.chunks.push_back(data);
            }
            (_, Some(_)) => self.abort_receiving(cx, from),
            // The chunks were on their way; the leader stops when it hears what the log has.
            (_, None) if number == self.declined => {}
            (_, None) => self.send(cx, from, Body::Transfer(number, Step::Abort)),
        }
    }

    fn begin_receiving(
        &mut self,
        cx: &mut Context<'_>,
        leader: ServerId,
        at: EntryId,
        (members, lineage): (Members, Lineage),
    ) {
        // A transfer would keep the messages that are here.
        if self.has_diverged_from(cx, &lineage, at) || self.is_contradicted(cx, lineage.ids()) {
            return self.challenge_or_give_way(cx, leader);
        }
        if self.may_have_other_history(cx, at, &members) {
            reach(Branch::ReturnToNewHistory);
            return self.begin_anew(cx);
        }
        if !self.is_incomplete && (self.node.commit_to(at) || at.index <= self.node.commit()) {
            self.declined = self.receiving.take().map_or(0, |receiving| receiving.number);
            return self.confirm(leader, at.index);
        }
        let is_replaced = |id: EntryId| id.index <= at.index && lineage.has_other_at(id);
        if let Some(notice) = cx.store.replica(self.of).and_then(|replica| replica.dropped_tail(self.of, is_replaced)) {
            cx.store.notify(notice);
        }
        self.node.learn_members(members);
        (self.state.committed, self.state.lineage, self.is_state_changed) = (at, lineage, true);
        self.state.lineage.leap_to(at);
        self.write(cx);
    }

    fn abort_receiving(&mut self, cx: &mut Context<'_>, leader: ServerId) {
        if let Some(receiving) = self.receiving.take() {
            self.send(cx, leader, Body::Transfer(receiving.number, Step::Abort));
        }
    }

    pub(super) fn confirm(&mut self, leader: ServerId, index: u64) {
        self.unflushed.held.push(leader, Message { term: self.node.term(), body: Body::Appended { index } });
    }

    pub(super) fn go_on_receiving(&mut self, cx: &mut Context<'_>, wants: &mut Wants) {
        let leader = self.leader();
        let (Some(receiving), Some(leader)) = (self.receiving.as_deref_mut(), leader) else { return };
        let (number, entries) = (receiving.number, self.node.entries());
        match receiving.phase {
            Phase::Running => {}
            Phase::Offered if self.is_incomplete || entries.applied() == self.told => {
                receiving.phase = Phase::Accepted;
                let known = entries.id(self.node.commit()).filter(|commit| commit.index > self.state.committed.index);
                let (start, commit) = (cx.store.streams.transfer_start(self.of), known.unwrap_or(self.state.committed));
                return self.send(cx, leader, Body::Transfer(number, Step::Accept { start, commit }));
            }
            Phase::Offered | Phase::Accepted => return,
        }
        let (before, mut outcome) = (receiving.taken, Received::Taken);
        while let (Some(chunk), Received::Taken) = (receiving.chunks.front(), &outcome) {
            outcome = cx.store.receive_chunk(cx.clock, self.of, &mut receiving.incoming, chunk);
            if matches!(outcome, Received::Taken | Received::Complete(..)) {
                receiving.chunks.pop_front();
                receiving.taken += 1;
            }
        }
        let count = receiving.taken;
        self.is_incomplete = cx.store.replica(self.of).is_some_and(|replica| replica.is_incomplete());
        if count > before {
            self.send(cx, leader, Body::Transfer(number, Step::Taken { count }));
        }
        match outcome {
            Received::Taken => {}
            Received::Later => wants.polls = true,
            Received::Invalid => self.abort_receiving(cx, leader),
            Received::Complete(at, pending) => self.restore(cx, leader, at, pending),
        }
    }

    /// The store has the state as of `at`, and has dropped its entries.
    fn restore(&mut self, cx: &mut Context<'_>, leader: ServerId, at: EntryId, pending: Pending) {
        let (old, mut entries) = (self.node.entries(), Entries::new(at, []));
        // Only a replica whose store has found its own state wrong gets here with such entries.
        if old.has(at) {
            old.after(at.index).for_each(|entry| entries.put(entry.clone()));
        }
        let state_pending = self.write_state(cx);
        self.node = Node::new(&self.state, entries);
        self.node.follow(leader, self.state.term);
        (self.told, self.receiving, self.led_terms) = (at.index, None, 0..=0);
        self.confirm(leader, at.index);
        self.unflushed.await_flush(cx, self.of, pending.max(state_pending), None);
    }
}

impl Receiving {
    fn expects(&self, number: u64, window_bytes: usize) -> bool {
        let waiting = self.chunks.iter().map(|chunk| chunk.len() + CHUNK_WEIGHT).sum::<usize>();
        self.phase == Phase::Running && number == self.taken + self.chunks.len() as u64 && waiting <= window_bytes
    }
}
