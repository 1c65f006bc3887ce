//! Flow control between connections and services, which may be on different shards.

use super::LagState;
use super::hosted::ServiceHost;
use crate::shard::Local;
use crate::shard::connection::stops::Stop;
use crate::shard::links::siblings::Siblings;
use crate::shard::slots::ConnSlot;

/// What one shard tells another, or itself. Connections are named by their ids.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Signal {
    /// To a service: keep back what this connection has asked for (`shard/connection/pacing.rs`).
    Behind(u64),
    /// To a service: this connection, which is behind, gets the messages of this flow.
    Receives { cid: u64, flow: u64 },
    /// To a service: go on with what was kept back.
    CaughtUp(u64),
    /// To a service: forget it.
    Closed(u64),
    /// To the shard of a connection: do not read it (`backpressure.rs`).
    Suspend(ConnSlot, u64),
    /// Undoes one [`Signal::Suspend`].
    Resume(ConnSlot, u64),
    /// To a service: the budget leaves caches less than they have, or has stopped or allowed growth.
    Pressure,
    /// To a shard: the service of the sender is gone.
    Removed,
}

/// Signals that are yet to be sent, in order, each with its shard.
pub(crate) type Signals = Vec<(u16, Signal)>;

impl Signal {
    /// Its kind, the slot and the id of its connection, and its flow, as a batch has them.
    pub(crate) fn encode(self) -> (u8, ConnSlot, u64, u64) {
        match self {
            Self::Behind(cid) => (0, ConnSlot::SERVICE, cid, 0),
            Self::CaughtUp(cid) => (1, ConnSlot::SERVICE, cid, 0),
            Self::Suspend(slot, cid) => (2, slot, cid, 0),
            Self::Resume(slot, cid) => (3, slot, cid, 0),
            Self::Pressure => (4, ConnSlot::SERVICE, 0, 0),
            Self::Closed(cid) => (5, ConnSlot::SERVICE, cid, 0),
            Self::Receives { cid, flow } => (6, ConnSlot::SERVICE, cid, flow),
            Self::Removed => (7, ConnSlot::SERVICE, 0, 0),
        }
    }

    pub(crate) fn decode(kind: u8, slot: ConnSlot, cid: u64, flow: u64) -> Self {
        match kind {
            0 => Self::Behind(cid),
            1 => Self::CaughtUp(cid),
            2 => Self::Suspend(slot, cid),
            3 => Self::Resume(slot, cid),
            4 => Self::Pressure,
            5 => Self::Closed(cid),
            6 => Self::Receives { cid, flow },
            7 => Self::Removed,
            _ => unreachable!("no signal is of kind {kind}"),
        }
    }
}

impl ServiceHost {
    /// Sends the signals that have gathered.
    #[inline]
    pub(crate) fn send_signals(&mut self, local: &mut Local, siblings: &mut Siblings) {
        if !local.due.signals.is_empty() {
            std::mem::take(&mut local.due.signals)
                .into_iter()
                .for_each(|(to, signal)| self.send_signal(local, siblings, to, signal));
        }
    }

    pub(crate) fn send_signal(&mut self, local: &mut Local, siblings: &mut Siblings, to: u16, signal: Signal) {
        match siblings.find(to) {
            Some(pos) => siblings.open(pos).push_signal(signal),
            None => self.take_signal(local, signal),
        }
    }

    /// Acts on a signal for this shard.
    pub(crate) fn take_signal(&mut self, local: &mut Local, signal: Signal) {
        match signal {
            Signal::Suspend(slot, cid) | Signal::Resume(slot, cid) => {
                let conn = local.conns.get_mut(slot).filter(|conn| conn.cid == cid && conn.neighbour.is_none());
                let Some(conn) = conn else { return };
                if matches!(signal, Signal::Suspend(..)) {
                    conn.stops.add(Stop::Service);
                    local.counters.stalled_clients += 1;
                } else {
                    local.resume(slot, Stop::Service);
                }
            }
            Signal::Removed => self.count_removal(local),
            // The system account replies too, and is not paced.
            _ if !local.intake.has_service => {}
            Signal::Behind(cid) => local.intake.push_lag(cid, LagState::Behind),
            Signal::Receives { cid, flow } => local.intake.push_lag(cid, LagState::Receives(flow)),
            Signal::CaughtUp(cid) => local.intake.push_lag(cid, LagState::CaughtUp),
            Signal::Closed(cid) => local.intake.push_lag(cid, LagState::Closed),
            Signal::Pressure => local.intake.push_turn(),
        }
    }
}
