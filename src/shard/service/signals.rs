//! Flow control between connections and services, which may be on different shards.

use super::LagState;
use super::hosted::ServiceHost;
use super::intake::Note;
use crate::shard::Local;
use crate::shard::connection::stops::Stop;
use crate::shard::links::siblings::Siblings;
use crate::shard::slots::ConnSlot;

/// What one shard tells another, or itself. Connections are named by their ids.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Signal {
    /// To a service: how this connection keeps up with its replies (`shard/connection/pacing.rs`).
    Lag(u64, LagState),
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
            Signal::Lag(cid, lag) => local.intake.push_note(Note::Lag { cid, lag }),
            Signal::Pressure => local.intake.push_note(Note::Turn),
        }
    }
}
