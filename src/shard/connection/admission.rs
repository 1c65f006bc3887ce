//! Bounds the sum of the large messages that have arrived in part.
//!
//! A client *reserves* the size of such a message before the rest of it is read. Where the shard has no room for that,
//! the client is suspended, and the rest stays in its socket until those ahead of it have finished. One message is
//! always admitted, whatever its size. Other servers reserve nothing: they carry the traffic of many clients.
//!
//! A log suspends a publisher only when its message has come, so very many publishers would add one each. Large
//! messages therefore also wait while far too much is unflushed; not beyond the write deadline, as a disk may fail.

use std::collections::VecDeque;

use super::conn::{Conn, Input};
use super::stops::Stop;
use crate::shard::slots::ConnSlot;
use crate::shard::{Config, Local, Shard};
use crate::wire::errors::CloseReason;

/// More clients than this that wait are a crowd.
const CROWD: usize = 64;
/// Looks for stuck clients in the time of one write deadline.
const CHECKS_PER_DEADLINE: u64 = 10;
/// A client that others wait for has to send one of so many parts of its message between two looks.
const PARTS: usize = 64;
/// Time between looks whether the disk has caught up, nanoseconds.
const RETRY_NS: u64 = 2_000_000;

/// The large messages that one shard is reading, and those that wait.
#[derive(Debug, Default)]
pub(crate) struct Admission {
    /// The sum of all reservations.
    reserved: usize,
    /// Connections with their ids, oldest first. Some may have been closed.
    waiting: VecDeque<(ConnSlot, u64)>,
    /// When to look for stuck clients, nanoseconds; `None` while nobody waits.
    check_at: Option<u64>,
    /// When to look again whether the first one still has to wait for the disk.
    retry_at: Option<u64>,
}

/// What a connection has of that.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Reservation {
    /// Zero while it waits, or reads no large message.
    bytes: usize,
    /// When the message began, nanoseconds.
    since: u64,
    /// When the client last finished one of the [`PARTS`], or was allowed to go on.
    pub(crate) progress_at: u64,
}

impl Reservation {
    /// The message has grown from `before` to `after` bytes.
    pub(super) fn note_progress(&mut self, before: usize, after: usize, now: u64) {
        let part = (self.bytes / PARTS).max(1);
        if before / part != after / part {
            self.progress_at = now;
        }
    }
}

impl Admission {
    /// Whether so many wait that it matters how much each has been read before.
    #[inline]
    pub(crate) fn is_crowded(&self) -> bool {
        self.waiting.len() > CROWD
    }

    /// When [`Shard::tend_admission`] has something to do.
    pub(crate) fn deadline(&self) -> Option<u64> {
        self.retry_at.or(self.check_at)
    }

    /// Makes a reservation if it fits into `room`.
    fn admit(&mut self, conn: &mut Conn, bytes: usize, room: usize) -> bool {
        let fits = self.reserved == 0 || self.reserved + bytes <= room;
        if fits {
            debug_assert_eq!(conn.inflow.reservation.bytes, 0, "a connection reads one message at a time");
            conn.inflow.reservation.bytes = bytes;
            self.reserved += bytes;
        }
        fits
    }

    /// A connection has begun a message of so many bytes. Returns `false` if it is suspended for want of room.
    pub(super) fn reserve(&mut self, local: &mut Local, slot: ConnSlot, bytes: usize) -> bool {
        let (room, awaits_disk) = (local.config.room_for_input(), local.config.budget.is_disk_behind());
        let conn = &mut local.conns[slot];
        (conn.inflow.reservation.since, conn.inflow.reservation.progress_at) = (local.now, local.now);
        let is_next = self.waiting.is_empty() && !awaits_disk;
        if conn.neighbour.is_some() || is_next && self.admit(conn, bytes, room) {
            return true;
        }
        conn.stops.add(Stop::Admission);
        local.counters.stalled_clients += 1;
        self.waiting.push_back((slot, conn.cid));
        self.check_at.get_or_insert(local.now + local.config.write_deadline / CHECKS_PER_DEADLINE);
        if awaits_disk {
            self.retry_at.get_or_insert(local.now + RETRY_NS);
        }
        false
    }

    /// A connection has finished its message, or is being closed.
    pub(super) fn release(&mut self, local: &mut Local, slot: ConnSlot) {
        let Some(conn) = local.conns.get_mut(slot) else { return };
        self.reserved -= std::mem::take(&mut conn.inflow.reservation.bytes);
        self.admit_waiting(local);
    }

    /// Lets those that wait go on, as far as there is room.
    fn admit_waiting(&mut self, local: &mut Local) {
        self.retry_at = None;
        while let Some(&(slot, cid)) = self.waiting.front() {
            let room = local.config.room_for_input();
            if let Some(conn) = local.conns.get_mut(slot).filter(|conn| conn.cid == cid)
                && let Input::Block { want, .. } = conn.inflow.input
            {
                if local.config.budget.is_disk_behind()
                    && local.now - conn.inflow.reservation.since < local.config.write_deadline
                {
                    self.retry_at = Some(local.now + RETRY_NS);
                    return;
                }
                if !self.admit(conn, want, room) {
                    return;
                }
                conn.pings.last_input = local.now;
                local.resume(slot, Stop::Admission);
            }
            self.waiting.pop_front();
        }
        self.check_at = None;
    }
}

impl Shard {
    /// Does what is due while clients wait.
    pub(crate) fn tend_admission(&mut self) {
        if self.reader.admission.check_at.is_some_and(|at| at <= self.local.now) {
            self.close_stuck_senders();
        }
        self.reader.admission.admit_waiting(&mut self.local);
    }

    /// Closes the clients that others wait for in vain: their message is older than the write deadline, and they send
    /// next to nothing of it.
    fn close_stuck_senders(&mut self) {
        let (now, deadline) = (self.local.now, self.config.write_deadline);
        let interval = deadline / CHECKS_PER_DEADLINE;
        self.reader.admission.check_at = Some(now + interval);
        let is_stuck = |conn: &Conn| {
            let is_unread = conn.ready || conn.stops.any();
            let Reservation { bytes, since, progress_at } = conn.inflow.reservation;
            bytes != 0 && !is_unread && now - since >= deadline && now - progress_at >= interval
        };
        let stuck = self.local.conns.iter().filter(|(_, conn)| is_stuck(conn));
        for slot in stuck.map(|(slot, _)| slot).collect::<Vec<_>>() {
            let label = self.local.conns[slot].label();
            tracing::warn!(
                "{label} - Stopped in the middle of a message while others wait for memory; \
                 it is closed; check its network, or raise memory_limit"
            );
            self.local.counters.stale_connections += 1;
            self.close(slot, CloseReason::StaleConnection);
        }
    }
}

impl Config {
    fn room_for_input(&self) -> usize {
        self.budget.room_for_input() / usize::from(self.shards)
    }
}
