//! The leader's side of a transfer, for a follower that lacks entries that are no longer in memory.
//!
//! ```text
//!   leader                 follower
//!     Offer          -->
//!                    <--   Accept: what it has, and what it knows to be committed
//!     Begin, Chunk … -->
//!                    <--   Taken …
//!                    <--   Appended, once the whole is flushed
//! ```
//!
//! A log sends two transfers at a time, each at most a window ahead of what the follower's store has taken. The window
//! shrinks when chunks take long, as the heartbeats of all groups wait behind them on a slow link. The entries behind a
//! transfer are the last to be dropped from memory. If they are dropped all the same, another transfer follows, of only
//! the messages that have come since; so a follower catches up whenever it takes messages faster than they come.
//!
//! While the log's leaders propose entries in quick succession, a transfer is *paced*, so that their publishers keep most of
//! the disk, the processor and the link. It still gains on them. What it gains is also [background work](Log::charge_background) of the
//! volume, which other logs may keep busy. One that a majority waits for is never paced.
//!
//! A new leader may need the follower for its first commit, so it does not wait for that. But it first applies what the
//! follower knows to be committed, so that no transfer ends before an earlier one that was broken off.

use std::collections::VecDeque;

use super::{Context, Group, Wants};
use crate::base::clock::Tick;
use crate::base::server_id::ServerId;
use crate::storage::branches::{Branch, reach};
use crate::storage::log::{Background, Log};
use crate::storage::replication::message::{Body, Step};
use crate::storage::replication::timing::{BUSY_NS, CHUNK_DELAY_NS, RETRY_NS, SILENCE_NS, SUCCESSION_NS, TRANSFER_NS};
use crate::storage::store::{Chunk, EntryId, Outgoing};

/// What a chunk counts beyond its bytes, so that a window of small ones is bounded too.
pub(super) const CHUNK_WEIGHT: usize = 64;

/// A transfer that is paced sends so many bytes in a millisecond, beyond as many as the log's new entries have.
const PACED_BYTES_PER_MS: u64 = 16 << 10;
/// It may be so far ahead. Entries come in bursts, and an allowance that finds it behind is lost.
const AHEAD_BYTES_MAX: u64 = 2 << 20;

/// What the leaders of a log have proposed.
#[derive(Clone, Copy, Debug)]
pub(in crate::storage::replication) struct Load {
    bytes: u64,
    last: Tick,
    /// Until then it counts as busy.
    until: Tick,
}

impl Load {
    pub(in crate::storage::replication) const NONE: Self = Self { bytes: 0, last: Tick::MIN, until: Tick::MIN };

    pub(in crate::storage::replication) fn add(&mut self, now: Tick, bytes: usize) {
        let until = if now < self.last + SUCCESSION_NS { now + BUSY_NS } else { self.until };
        *self = Self { bytes: self.bytes + bytes as u64, last: now, until };
    }
}

/// How far a transfer is ahead of its pace, as of a time and of the [`Load`] then.
#[derive(Debug)]
struct Pace {
    ahead: u64,
    at: Tick,
    proposed: u64,
    /// Bytes of new entries that it has not made up for, and when the volume has time for more.
    credit: u64,
    volume_due: Tick,
}

impl Pace {
    /// When the next chunk may be sent, unless that is now.
    fn due(&mut self, now: Tick, load: Load) -> Option<Tick> {
        let by_time = (now - self.at).unsigned_abs().saturating_mul(PACED_BYTES_PER_MS) / 1_000_000;
        let allowed = by_time + (load.bytes - self.proposed);
        let ahead = if now < load.until { self.ahead.saturating_sub(allowed) } else { 0 };
        let credit = (self.credit + (load.bytes - self.proposed)).min(AHEAD_BYTES_MAX);
        *self = Self { ahead, at: now, proposed: load.bytes, credit, ..*self };
        if now < self.volume_due && credit < AHEAD_BYTES_MAX / 2 {
            return Some(self.volume_due);
        }
        let excess = ahead.checked_sub(AHEAD_BYTES_MAX)?;
        Some(load.until.min(now + (1 + excess / PACED_BYTES_PER_MS) as i64 * 1_000_000))
    }

    /// So many bytes were read from the log for it.
    fn charge_volume(&mut self, now: Tick, bytes: u64, log: &Log) {
        let gained = bytes.saturating_sub(self.credit) as usize;
        self.volume_due = self.volume_due.max(log.charge_background(now, Background::Transfer, gained));
        self.credit = self.credit.saturating_sub(bytes);
    }
}

#[derive(Debug)]
pub(super) struct Sending {
    number: u64,
    phase: Phase,
    /// When it has last advanced.
    since: Tick,
    /// Chunks that the follower has taken, and the others, each with its weight and when it was sent.
    taken: u64,
    untaken: VecDeque<(usize, Tick)>,
    /// Another chunk is sent while those weigh no more.
    window: usize,
    /// The shortest time in which the follower has answered. No smaller window makes a distant one quicker.
    round_trip_ns: i64,
    pace: Pace,
}

#[derive(Debug)]
enum Phase {
    /// For one of the log's places, or for [space](super::space).
    Waiting,
    Offered,
    /// Until the entry `commit` is applied here.
    Accepted {
        start: u64,
        commit: u64,
    },
    Running(Box<Outgoing>),
    /// Until the follower has flushed the state as of this entry.
    Sent(EntryId),
    /// The follower is looked at anew after a while.
    Failed,
}

impl Sending {
    fn new(now: Tick, phase: Phase) -> Self {
        let pace = Pace { ahead: 0, at: now, proposed: 0, credit: 0, volume_due: now };
        Self { number: 0, phase, since: now, taken: 0, untaken: VecDeque::new(), window: 0, round_trip_ns: 0, pace }
    }

    fn note_taken(&mut self, now: Tick, count: u64, window_max: usize) {
        while self.taken < count
            && let Some((weight, sent)) = self.untaken.pop_front()
        {
            (self.taken, self.since) = (self.taken + 1, now);
            self.round_trip_ns = self.round_trip_ns.min(now - sent);
            self.window = if now - sent < self.round_trip_ns + CHUNK_DELAY_NS {
                window_max.min(self.window + weight)
            } else {
                self.window.saturating_sub(weight)
            };
        }
    }

    /// The entry that it ends at, once that is decided.
    pub(super) fn end(&self) -> Option<EntryId> {
        match &self.phase {
            Phase::Running(outgoing) => Some(outgoing.at()),
            Phase::Sent(end) => Some(*end),
            _ => None,
        }
    }

    /// Whether all that it waits for is the end of another transfer, or space. Its group may sleep meanwhile.
    pub(super) fn awaits_its_turn(&self) -> bool {
        matches!(self.phase, Phase::Waiting)
    }

    /// Whether it takes one of the log's places.
    fn is_under_way(&self) -> bool {
        match self.phase {
            Phase::Waiting | Phase::Failed => false,
            Phase::Sent(_) => !self.untaken.is_empty(),
            _ => true,
        }
    }
}

impl Group {
    pub(in crate::storage::replication) fn transfers_under_way(&self) -> usize {
        let followers = self.leading.iter().flat_map(|leading| &leading.followers);
        followers.filter(|follower| follower.transfer.as_ref().is_some_and(|sending| sending.is_under_way())).count()
    }

    /// Whether a follower is being sent the messages of a transfer. A learner may still wait for its turn, behind transfers
    /// that wait for a repair.
    pub(super) fn is_transferring_to(&self, id: ServerId) -> bool {
        let mut followers = self.leading.iter().flat_map(|leading| &leading.followers);
        let sending = followers.find(|follower| follower.id == id).and_then(|follower| follower.transfer.as_ref());
        sending.is_some_and(|sending| matches!(sending.phase, Phase::Running(_)) || !self.node.members().is_voter(id))
    }

    pub(super) fn need_transfer(&mut self, now: Tick, id: ServerId) {
        let follower = self.leading.as_mut().and_then(|leading| leading.follower_mut(id));
        if let Some(follower) = follower.filter(|follower| follower.transfer.is_none()) {
            follower.transfer = Some(Box::new(Sending::new(now, Phase::Waiting)));
            // What it has confirmed before must not pass for the end of the transfer.
            self.node.forget_progress(id);
            self.node.suspend(id);
        }
    }

    /// A follower has not taken part until now, and so has ignored any offer.
    pub(super) fn offer_again(&mut self, now: Tick, id: ServerId) {
        let Some(follower) = self.leading.as_mut().and_then(|leading| leading.follower_mut(id)) else { return };
        if let Some(sending) = follower.transfer.as_deref_mut().filter(|it| matches!(it.phase, Phase::Offered)) {
            reach(Branch::OfferRepeated);
            (*sending, follower.offered_removals) = (Sending::new(now, Phase::Waiting), None);
        }
    }

    pub(super) fn take_transfer_response(&mut self, cx: &mut Context<'_>, from: ServerId, number: u64, step: Step) {
        let follower = self.leading.as_mut().and_then(|leading| leading.follower_mut(from));
        let sending = follower.and_then(|follower| follower.transfer.as_deref_mut());
        let Some(sending) = sending.filter(|sending| sending.number == number) else { return };
        match (step, &sending.phase) {
            (Step::Accept { start, commit }, Phase::Offered) => {
                // An entry that is not here is applied already, or of a history in memory that all have lost.
                let commit = if self.node.commit_to(commit) { commit.index } else { 0 };
                sending.round_trip_ns = (cx.now - sending.since).min(SILENCE_NS);
                (sending.phase, sending.since) = (Phase::Accepted { start, commit }, cx.now);
            }
            (Step::Taken { count }, _) => sending.note_taken(cx.now, count, cx.common.limits.window_bytes),
            (Step::Abort, _) => *sending = Sending::new(cx.now, Phase::Failed),
            _ => {}
        }
    }

    pub(super) fn go_on_sending(&mut self, cx: &mut Context<'_>, wants: &mut Wants) {
        for at in 0..self.leading.as_ref().map_or(0, |leading| leading.followers.len()) {
            let Some(follower) = self.leading.as_ref().map(|leading| &leading.followers[at]) else { return };
            let (id, is_present) = (follower.id, self.is_present(cx.now, &cx.common.links, follower));
            if is_present && self.node.is_behind_base(id) {
                self.need_transfer(cx.now, id);
            }
            let Some(mut sending) = self.leading.as_mut().and_then(|leading| leading.followers[at].transfer.take())
            else {
                continue;
            };
            if sending.end().is_some_and(|end| self.node.matched(id) >= end.index) {
                self.leading.iter_mut().for_each(|leading| leading.followers[at].offered_removals = None);
                self.node.replicate(id);
                wants.again |= self.node.is_behind_base(id);
            } else if is_present && self.send_transfer(cx, wants, id, &mut sending) {
                let Some(leading) = &mut self.leading else { return };
                leading.followers[at].transfer = Some(sending);
            } else {
                self.node.probe(id);
            }
        }
    }

    fn offer_transfer(&mut self, cx: &mut Context<'_>, wants: &mut Wants, to: ServerId, sending: &mut Sending) {
        let (removals, is_full) = (self.removals(cx), self.fitness_of(&cx.common.links, to).is_full());
        let Some(follower) = self.leading.as_mut().and_then(|leading| leading.follower_mut(to)) else { return };
        if is_full && removals.is_some() && removals == follower.offered_removals {
            return;
        }
        if cx.common.free_transfers == 0 {
            wants.transfer = true;
            return;
        }
        follower.offered_removals = removals;
        cx.common.free_transfers -= 1;
        (sending.number, sending.phase, sending.since) = (cx.common.random.u64(1..), Phase::Offered, cx.now);
        self.send(cx, to, Body::Transfer(sending.number, Step::Offer));
    }

    /// Returns `false` if the follower has to be looked at anew.
    fn send_transfer(&mut self, cx: &mut Context<'_>, wants: &mut Wants, to: ServerId, sending: &mut Sending) -> bool {
        match sending.phase {
            Phase::Failed => return cx.now - sending.since < RETRY_NS,
            Phase::Waiting => self.offer_transfer(cx, wants, to, sending),
            _ if cx.now - sending.since >= TRANSFER_NS && !cx.common.links.is_busy(to) => return false,
            Phase::Accepted { start, commit } if self.node.entries().applied() >= commit => {
                let outgoing = cx.store.begin_transfer(self.of, start, cx.common.has_histories());
                let members = Box::new(self.node.committed_members().clone());
                let begin = Step::Begin { at: outgoing.at(), members, lineage: self.committed_lineage(cx) };
                self.send(cx, to, Body::Transfer(sending.number, begin));
                sending.phase = Phase::Running(Box::new(outgoing));
            }
            _ => {}
        }
        let commits = |id| id == self.state.me || id != to && self.keeps_up(cx.now, &cx.common.links, id);
        let is_paced = self.node.members().is_majority(commits);
        let load = if is_paced { cx.common.load } else { Load { until: Tick::MIN, ..cx.common.load } };
        while let Phase::Running(outgoing) = &mut sending.phase
            && sending.untaken.iter().map(|(weight, _)| weight).sum::<usize>() <= sending.window
        {
            if let Some(due) = sending.pace.due(cx.now, load) {
                wants.wake_at(due);
                break;
            }
            match outgoing.next_chunk(&mut cx.store.reader()) {
                Chunk::Bytes(data) => {
                    sending.pace.ahead += data.len() as u64;
                    if is_paced && !self.is_memory(cx) {
                        sending.pace.charge_volume(cx.now, data.len() as u64, cx.store.log());
                    }
                    let number = sending.taken + sending.untaken.len() as u64;
                    sending.untaken.push_back((data.len() + CHUNK_WEIGHT, cx.now));
                    sending.since = cx.now;
                    self.send(cx, to, Body::Transfer(sending.number, Step::Chunk { number, data }));
                }
                Chunk::Later => {
                    wants.polls = true;
                    break;
                }
                Chunk::End => sending.phase = Phase::Sent(outgoing.at()),
                Chunk::Failed => {
                    *sending = Sending::new(cx.now, Phase::Failed);
                    // Another replica may do better. Only once, or replicas with failing devices would pass the lead around.
                    if !self.is_damaged {
                        self.is_damaged = self.step_down(cx.now, &cx.common.links, None).is_ok();
                    }
                }
            }
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_window_yields_to_a_queue_and_not_to_distance() {
        let window = |round_trip_ns| {
            let mut sending = Sending { round_trip_ns, ..Sending::new(Tick::new(0), Phase::Waiting) };
            sending.untaken.push_back((100, Tick::new(0)));
            sending.note_taken(Tick::new(2 * CHUNK_DELAY_NS), 1, 1000);
            sending.window
        };
        assert_eq!([0, 2 * CHUNK_DELAY_NS].map(window), [0, 100]);
    }
}
