//! The turn.
//!
//! A turn ends in this order: interest to all siblings, message batches to all siblings, doorbells, socket writes. No
//! byte leaves a socket earlier, nor while anything of this shard waits for room in a ring, so what a client sees was
//! caused by something that every other shard can see too (*rings before sockets*). After every receive and before the
//! received bytes are parsed, the shard notes how far its message rings are filled, applies all interest that has
//! arrived, handles the messages up to there, and only then parses (*receive, look, parse*): whatever the sender of
//! those bytes may have known has then been handled here.
//!
//! Where a service lives in the shard, it is told what has come for it after all connections and rings have been
//! handled, and before anything leaves (`hosted`).

use std::io::IoSlice;

use super::connection::outbound::SEGMENTS_PER_WRITE;
use super::connection::stops::Stop;
use super::connection::timers::Timer;
use super::io::{Io, Sent};
use super::links::batch::SiblingInterest;
use super::links::siblings::Fate;
use super::mqtt::MqttHandler;
use super::rules::{Rule, broken};
use super::{Local, Router, Shard};
use crate::shard::links::masks::SiblingMask;
use crate::shard::slots::ConnSlot;
use crate::wire::errors::CloseReason;

/// Reads of a turn, shared by the ready connections, each of which gets at least one. More than one where few are
/// ready: the more a turn takes in, the fewer and larger are its writes.
const READS_PER_TURN: usize = 4;
/// Buffers for reuse are freed when the shard has had nothing to do for this long, nanoseconds.
const TRIM_AFTER: u64 = 5_000_000_000;

/// What the driver does after a turn.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Next {
    /// There is more to do: another turn, after a look at the poller.
    Again,
    /// Nothing to do unless the driver is woken.
    Sleep {
        /// Wake at this time, nanoseconds; `None` = no timer.
        deadline: Option<u64>,
        /// The turn had something to do.
        worked: bool,
    },
}

impl Shard {
    /// One turn. `woken` are the connections that became readable or writable since the last one.
    pub fn turn<I: Io>(&mut self, io: &mut I, woken: &mut Vec<ConnSlot>) -> Next {
        self.local.now = io.now();
        for slot in woken.drain(..) {
            if slot.is_of_link() {
                self.peers.wake(slot);
            } else {
                self.local.make_ready(slot);
            }
        }
        let had_work = !self.local.due.ready.is_empty();
        self.begin_service_turn(io);
        self.run_timers(io);
        self.refresh_budget(io);
        let looked = self.look(io);
        self.finish_logins(io);
        let mut serving = std::mem::take(&mut self.serving);
        std::mem::swap(&mut self.local.due.ready, &mut serving);
        let reads = (READS_PER_TURN / serving.len().max(1)).max(1);
        for slot in serving.drain(..) {
            self.serve(io, slot, reads);
        }
        self.serving = serving;
        if !self.peers.is_empty() {
            self.read_links(io);
        }
        MqttHandler::of(self).run_links(io);
        let served = self.run_service(io);
        MqttHandler::of(self).run_links(io);
        self.finish(io);
        let worked = had_work || looked || served;
        if worked {
            self.busy_at = self.local.now;
            self.is_trimmed = false;
        }
        if !self.local.due.ready.is_empty()
            || self.router.siblings.has_input()
            || self.local.mqtt.has_work()
            || self.service.goes_on(&self.local, &self.router.accounts, &self.router.siblings)
            || self.links_go_on()
        {
            return Next::Again;
        }
        if !self.router.siblings.is_empty() {
            self.router.siblings.sleeper().set_topics(self.urgent_topics());
        }
        Next::Sleep { deadline: self.next_deadline(), worked }
    }

    /// The interest of other shards from which something may follow here before a message is routed.
    pub(super) fn urgent_topics(&self) -> u64 {
        if self.router.neighbours.is_empty() { self.service.watched_topics() } else { u64::MAX }
    }

    /// To be called between announcing sleep and sleeping: `true` if there is something to do after all.
    pub(crate) fn recheck<I: Io>(&mut self, io: &mut I) -> bool {
        if broken(Rule::NoRecheck) {
            return false;
        }
        if self.router.siblings.is_spilled() {
            self.router.settle(io, &mut self.local);
            // A sibling that sleeps must hear of whatever found room just now: it was not there when this turn rang.
            let moved = !broken(Rule::SilentRecheck) && self.router.siblings.ring(io);
            let may_speak = !self.router.must_keep_silent() && !self.local.due.dirty.is_empty();
            if moved || may_speak || !self.local.due.ready.is_empty() || self.links_go_on() {
                return true;
            }
        }
        self.router.siblings.has_input()
    }

    fn links_go_on(&self) -> bool {
        self.peers.has_work() && !self.router.siblings.is_spilled()
    }

    fn next_deadline(&self) -> Option<u64> {
        let trim = self.keeps_buffers().then_some(self.busy_at + TRIM_AFTER);
        let (now, replies) = (self.local.now, self.router.neighbours.replies.due_at());
        let of_clients = [self.local.due.timers.next(), self.reader.admission.deadline(), self.new_accounts.deadline()];
        let others = [trim, replies, self.service.due_at(now), self.peers.deadline(), self.local.latencies.due_at(now)];
        of_clients.into_iter().chain(others).chain([self.local.mqtt.deadline()]).flatten().min()
    }

    /// Whether there may be buffers for reuse. Timers write too, without making the shard busy.
    fn keeps_buffers(&self) -> bool {
        !self.is_trimmed || self.local.buffers.bytes() > 0
    }

    /// Handles what other shards have sent so far. `true` if there was something.
    pub(super) fn look<I: Io>(&mut self, io: &mut I) -> bool {
        if self.router.siblings.is_empty() || broken(Rule::NoInputWhileSpilled) && self.router.siblings.is_spilled() {
            return false;
        }
        if broken(Rule::InterestBeforeNote) {
            self.take_interest();
        }
        if !self.router.siblings.note(io) {
            return false;
        }
        if !broken(Rule::InterestBeforeNote) {
            self.take_interest();
        }
        self.take_messages(io);
        true
    }

    /// The look between receiving and parsing.
    pub(super) fn look_before_parsing<I: Io>(&mut self, io: &mut I) {
        if broken(Rule::NoInterestInLook) {
            if self.router.siblings.note(io) {
                self.take_messages(io);
            }
        } else if !broken(Rule::ParseBeforeLook) {
            self.look(io);
        }
    }

    /// Applies the interest of other shards. It may have waited for long, so this comes before any work between turns.
    pub(crate) fn take_interest(&mut self) {
        let accounts = &mut self.router.accounts;
        self.router.siblings.take_interest(|pos, SiblingInterest { account, holder, filter, old, new, key }| {
            match (holder, filter) {
                (None, None) => accounts[account].sibling_interest(pos, key, old, new),
                (None, Some(rules)) => accounts[account].sibling_filter(pos, key, rules, new > old),
                (Some(holder), _) => accounts[account].neighbour_interest(holder, key, old, new),
            }
        });
    }

    fn take_messages<I: Io>(&mut self, io: &mut I) {
        while let Some((pos, batch)) = self.router.siblings.next_batch() {
            self.receive(io, pos, &batch);
            self.router.siblings.finish_batch(pos, batch);
        }
    }

    /// The end of a turn.
    fn finish<I: Io>(&mut self, io: &mut I) {
        self.local.pause_stalled();
        if broken(Rule::SocketsBeforeRings) {
            self.flush_dirty(io);
        }
        self.router.settle(io, &mut self.local);
        self.router.siblings.ring(io);
        if !self.peers.is_empty() && !self.router.siblings.is_spilled() {
            self.peers.write(io, &mut self.service);
        }
        // After the frames: submitting a write takes a while, and a follower's flush has the longer way.
        self.service.submit_requests(io);
        self.flush_dirty(io);
        self.local.keep_to_budget(io);
        // Writing found connections that are broken or slow, or have caught up: other shards hear of it at once.
        while !self.local.due.cut_off.is_empty() || !self.local.due.signals.is_empty() {
            for (slot, reason) in std::mem::take(&mut self.local.due.cut_off) {
                self.close(slot, reason);
            }
            self.service.send_signals(&mut self.local, &mut self.router.siblings);
            self.router.settle(io, &mut self.local);
            self.router.siblings.ring(io);
            self.flush_dirty(io);
        }
        self.local.meter.tell(&self.config.budget);
        self.local.buffers.end_turn();
    }

    fn flush_dirty<I: Io>(&mut self, io: &mut I) {
        if self.router.must_keep_silent() {
            for slot in &self.local.due.dirty {
                if let Some(conn) = self.local.conns.get_mut(*slot) {
                    conn.out.end_part(&mut self.local.buffers);
                }
            }
            return;
        }
        while !self.local.due.dirty.is_empty() {
            let mut dirty = std::mem::take(&mut self.local.due.dirty);
            for slot in dirty.drain(..) {
                self.local.flush(io, slot);
                self.finish_close(io, slot);
            }
            if self.local.due.dirty.is_empty() {
                self.local.due.dirty = dirty;
            }
        }
    }

    /// Commits the open batches in mid-turn if one of those for the siblings of `mask` has grown large. All of them: a
    /// message to several siblings must not reach one of them ahead of the others.
    pub(super) fn commit_large<I: Io>(&mut self, io: &mut I, mask: SiblingMask) {
        if self.router.siblings.has_large(mask) && !self.router.withholds {
            self.attend_service(io);
            self.router.commit_interest();
            self.router.siblings.commit_messages(io.now());
            self.router.siblings.ring(io);
        }
    }

    /// Writes to connections with much output in mid-turn; rings go first here too. Tells the service what is urgent.
    #[inline(always)]
    pub(super) fn flush_if_large<I: Io>(&mut self, io: &mut I) {
        if !self.local.due.large.is_empty() || self.local.intake.is_urgent {
            self.flush_large(io);
        }
    }

    fn flush_large<I: Io>(&mut self, io: &mut I) {
        if self.router.withholds {
            return;
        }
        self.attend_service(io);
        if self.local.due.large.is_empty() {
            return;
        }
        self.router.settle(io, &mut self.local);
        self.router.siblings.ring(io);
        if self.router.must_keep_silent() {
            // They stay dirty, and are written to when there is room.
            return self.local.due.large.clear();
        }
        let mut large = std::mem::take(&mut self.local.due.large);
        for slot in large.drain(..) {
            let Some(conn) = self.local.conns.get(slot) else { continue };
            if conn.closing.is_some() || conn.stops.is_held() {
                continue;
            }
            self.local.flush(io, slot);
            if let Some(conn) = self.local.conns.get(slot)
                && conn.out.pending() > self.config.max_pending(conn)
                && conn.closing.is_none()
            {
                self.local.due.cut_off.push((slot, CloseReason::SlowConsumerPending));
            }
        }
        self.local.due.large = large;
        for (slot, reason) in std::mem::take(&mut self.local.due.cut_off) {
            self.close(slot, reason);
        }
    }

    fn run_timers<I: Io>(&mut self, io: &mut I) {
        while let Some(due) = self.local.due.timers.take_due(self.local.now) {
            for (slot, cid, timer) in due {
                if self.local.has(slot, cid) {
                    self.timer_fired(io, slot, timer);
                }
            }
        }
        if self.reader.admission.deadline().is_some_and(|at| at <= self.local.now) {
            self.tend_admission();
        }
        if self.new_accounts.deadline().is_some_and(|at| at <= self.local.now) {
            self.new_accounts.check(&mut self.local, &mut self.router);
        }
        self.router.forget_old_replies(self.local.now);
        if self.local.latencies.due_at(self.local.now).is_some_and(|at| at <= self.local.now) {
            // Who wants the documents may have subscribed on another shard.
            self.take_interest();
            self.report_latencies(io);
        }
        if self.keeps_buffers() && self.local.now >= self.busy_at + TRIM_AFTER {
            self.is_trimmed = true;
            self.local.buffers.trim();
            self.router.trim();
            self.reader.trim();
            self.local.mqtt.trim();
            self.trim_service();
            io.rest();
        }
    }
}

impl Router {
    /// Whether something waits for room in a ring. What clients are told now could reach other shards before it.
    #[inline]
    fn must_keep_silent(&self) -> bool {
        self.siblings.is_spilled() && !broken(Rule::OutputNotHeld) && !broken(Rule::OutputOfOthers)
    }

    /// Publishes interest and messages, then holds and releases the connections that feed spill lists.
    ///
    /// Interest goes first, so that no message overtakes the subscription that it answers. What finds no room in the
    /// ring of a sibling waits in a spill list. A connection with messages there is *held*: it is not read, which
    /// bounds the list, and not written to, since its client must not see a `PONG` or `+OK` before the messages have
    /// left. It goes on when all lists that it fed are empty.
    fn settle<I: Io>(&mut self, io: &mut I, local: &mut Local) {
        if !self.neighbours.is_empty() {
            self.neighbours.tell(local, &mut self.accounts);
        }
        if self.siblings.is_empty() {
            return;
        }
        self.commit_interest();
        self.siblings.commit_messages(io.now());
        self.siblings.settle(|(slot, cid), sibling, fate| {
            // The connection may have been closed since it fed the list, and its slot may have another one.
            let Some(conn) = local.conns.get_mut(slot).filter(|conn| conn.cid == cid) else { return };
            match fate {
                Fate::Passed => conn.fed -= sibling,
                Fate::Held => {
                    conn.fed -= sibling;
                    conn.stops.add(Stop::Spill(sibling));
                }
                Fate::Released => local.resume(slot, Stop::Spill(sibling)),
            }
        });
    }

    /// Publishes the changes of this shard's interest to all siblings.
    pub(super) fn commit_interest(&mut self) {
        while let Some(account) = self.accounts.changed().for_siblings.pop() {
            self.accounts[account]
                .take_changes(|change| self.siblings.push_interest(account, None, change.old, change.new, &change.key));
        }
        self.siblings.commit_interest();
    }
}

impl Local {
    /// Writes what is pending, as far as the socket takes it.
    fn flush<I: Io>(&mut self, io: &mut I, slot: ConnSlot) {
        self.write_out(io, slot);
        self.check_lag(slot);
        self.charge(slot);
    }

    fn write_out<I: Io>(&mut self, io: &mut I, slot: ConnSlot) {
        let Some(conn) = self.conns.get_mut(slot) else { return };
        conn.dirty = false;
        conn.out.end_part(&mut self.buffers);
        let waits = conn.stops.is_held() && !broken(Rule::OutputNotHeld);
        if waits || conn.out.pending() == 0 {
            return;
        }
        conn.writes.blocked = false;
        if std::mem::take(&mut conn.traffic.has_messages) {
            conn.traffic.last_activity = self.now;
        }
        while conn.out.pending() > 0 {
            let mut slices = [IoSlice::new(&[]); SEGMENTS_PER_WRITE];
            let count = conn.out.slices(&mut slices);
            let offered: usize = slices[..count].iter().map(|slice| slice.len()).sum();
            match io.send(slot, &slices[..count]) {
                Sent::Bytes(taken) => {
                    conn.out.advance(&mut self.buffers, taken);
                    conn.writes.written += taken as u64;
                    if taken < offered {
                        conn.writes.blocked = true;
                        break;
                    }
                }
                Sent::Failed => {
                    conn.out.clear(&mut self.buffers);
                    conn.has_left |= conn.inflow.has_paused_input() || conn.rate_limit.is_some();
                    if conn.closing.is_none() && !conn.has_left {
                        self.due.cut_off.push((slot, CloseReason::WriteError));
                    }
                    return;
                }
            }
        }
        if conn.writes.begins_deadline(conn.out.pending()) {
            conn.writes.due = self.now + self.config.write_deadline(conn);
            self.due.timers.set(conn.writes.due, (slot, conn.cid, Timer::WriteDeadline));
        }
    }
}
