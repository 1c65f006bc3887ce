//! Why a connection is not read, and how it goes on.
//!
//! Whoever stops a connection adds a [`Stop`], and later passes the same to [`Local::resume`]. Apart from these reasons, it is not
//! read while its login is undecided, nor once it is closing. [`Conn::reading`] puts all of that together.

use super::conn::{Conn, Stage};
use super::timers::Timer;
use crate::shard::Local;
use crate::shard::links::masks::{SiblingMask, SiblingPos};
use crate::shard::service::Purpose;
use crate::shard::service::intake::Note;
use crate::shard::slots::ConnSlot;

/// Most a publisher waits at stall gates for one read of its socket.
pub(crate) const STALL_PER_READ_MS: u8 = 10;
/// For so long after a pause at a stall gate a publisher is read little by little, nanoseconds.
const GATED_TIME: u64 = 20_000_000;
/// How much at once, and how long it takes at most for another shard to say that the gate is still up.
const GATED_READ_BYTES: u32 = 16 << 10;
pub(super) const GATED_PAUSE: u64 = 1_000_000;

/// A reason not to read a connection.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Stop {
    /// The spill list for this sibling has messages of it. It is *held*: not written to either.
    Spill(SiblingPos),
    /// A service has no room for its messages. Each of these needs its own resumption.
    Service,
    /// Its next publish waits for the end of a [pause](super::client_pauses).
    Pause,
    /// Its large message waits for [room](super::admission).
    Admission,
    /// A stall gate or a rate limit has it wait until this time. Resuming leaves a longer wait in force.
    Until(u64),
}

/// The reasons that hold for one connection.
#[derive(Debug, Default)]
pub(crate) struct Stops {
    spills: SiblingMask,
    services: u32,
    is_paused: bool,
    awaits_admission: bool,
    /// 0 when no wait is running.
    until: u64,
    /// What stall gates have asked for in this turn, whose end makes a [`Stop::Until`] of it.
    stall_ms: u8,
    /// Until this time a stall gate may still be up: read little, and wait for word from other shards.
    gated_until: u64,
}

/// How a connection may be read now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reading {
    Free,
    /// Once, and then not for [`GATED_PAUSE`].
    Slow,
    /// [Without executing anything](super::read_ahead). Only in a pause: the other reasons are meant to slow a client down.
    Ahead,
    Stopped,
}

impl Stops {
    pub(crate) fn add(&mut self, stop: Stop) {
        match stop {
            Stop::Spill(sibling) => self.spills |= sibling,
            Stop::Service => self.services += 1,
            Stop::Pause => switch(&mut self.is_paused, true),
            Stop::Admission => switch(&mut self.awaits_admission, true),
            Stop::Until(at) => self.until = at,
        }
    }

    fn remove(&mut self, stop: Stop) {
        match stop {
            Stop::Spill(sibling) => self.spills -= sibling,
            Stop::Service => self.services -= 1,
            Stop::Pause => switch(&mut self.is_paused, false),
            Stop::Admission => switch(&mut self.awaits_admission, false),
            Stop::Until(at) if at >= self.until => self.until = 0,
            Stop::Until(_) => {}
        }
    }

    pub(crate) fn until(&self) -> u64 {
        self.until
    }

    pub(crate) fn any(&self) -> bool {
        self.is_held() || self.is_suspended() || self.until != 0
    }

    #[inline]
    pub(crate) fn is_held(&self) -> bool {
        !self.spills.is_empty()
    }

    /// Whether it waits for something that may take longer than a ping.
    #[inline]
    pub(super) fn is_suspended(&self) -> bool {
        self.services != 0 || self.is_paused || self.awaits_admission
    }
}

fn switch(reason: &mut bool, holds: bool) {
    debug_assert_ne!(*reason, holds, "a connection waits with one command at a time");
    *reason = holds;
}

impl Conn {
    #[inline]
    pub(super) fn reading(&self, now: u64) -> Reading {
        match &self.stops {
            // This comes first: closing leaves a pause in force, and drops what was read ahead.
            _ if self.closing.is_some() || self.login.stage == Stage::Undecided => Reading::Stopped,
            stops if stops.is_paused => Reading::Ahead,
            stops if stops.is_held() || stops.is_suspended() => Reading::Stopped,
            stops if stops.stall_ms != 0 || now < stops.until => Reading::Stopped,
            stops if now < stops.gated_until => Reading::Slow,
            _ => Reading::Free,
        }
    }
}

impl Local {
    /// Ends one reason. The connection is read in the next turn, unless another one holds.
    pub(crate) fn resume(&mut self, slot: ConnSlot, stop: Stop) {
        let conn = &mut self.conns[slot];
        conn.stops.remove(stop);
        match stop {
            Stop::Spill(_) if conn.stops.is_held() => return,
            Stop::Spill(_) => self.due.write(slot, conn),
            Stop::Service | Stop::Pause | Stop::Admission => conn.inflow.reservation.progress_at = self.now,
            Stop::Until(_) => {}
        }
        self.make_ready(slot);
    }

    /// Does not read a connection for `wait` nanoseconds.
    pub(super) fn stop_for(&mut self, slot: ConnSlot, wait: u64) {
        let conn = &mut self.conns[slot];
        conn.stops.add(Stop::Until(self.now + wait));
        self.due.timers.set(self.now + wait, (slot, conn.cid, Timer::StallEnd));
    }

    /// The same, and the next read is small.
    pub(super) fn wait_at_gate(&mut self, slot: ConnSlot, wait: u64) {
        let Some(conn) = self.conns.get_mut(slot) else { return };
        conn.inflow.read_bytes = GATED_READ_BYTES;
        self.stop_for(slot, wait);
    }

    /// A stall gate asks that a publisher of this shard be read more slowly, or that the service send less.
    pub(crate) fn stall(&mut self, slot: ConnSlot, cid: u64, millis: u8) {
        if Purpose::of(slot).is_some() {
            // The server publishes events also where no service would ever empty the intake.
            if self.intake.has_service {
                self.intake.push_note(Note::Stall { flow: cid });
            }
        } else if let Some(conn) = self.conns.get_mut(slot)
            && conn.cid == cid
            // Another server has many clients, and most of them feed others.
            && conn.neighbour.is_none()
        {
            conn.stops.stall_ms = (conn.stops.stall_ms + millis).min(STALL_PER_READ_MS);
            if !self.due.stalled.contains(&slot) {
                self.due.stalled.push(slot);
            }
        }
    }

    /// Publishers that hit a stall gate are not read for a moment.
    pub(crate) fn pause_stalled(&mut self) {
        for slot in std::mem::take(&mut self.due.stalled) {
            let Some(conn) = self.conns.get_mut(slot) else { continue };
            let wait = u64::from(std::mem::take(&mut conn.stops.stall_ms)) * 1_000_000;
            if wait != 0 && conn.closing.is_none() {
                conn.stops.gated_until = self.now + wait + GATED_TIME;
                self.counters.stalled_clients += 1;
                self.wait_at_gate(slot, wait);
            }
        }
    }
}
