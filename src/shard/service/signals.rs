//! Flow control between connections and services, which may be on different shards.

use crate::shard::Shard;
use crate::shard::slots::ConnSlot;

/// What one shard tells another, or itself. Connections are named by their ids.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Signal {
    /// To a service: keep back what this connection has asked for (`shard/connection/pacing.rs`).
    Behind(u64),
    /// To a service: go on with that.
    CaughtUp(u64),
}

/// Signals that are yet to be sent, in order, each with its shard.
pub(crate) type Signals = Vec<(u16, Signal)>;

impl Signal {
    /// Its kind, and the slot and the id of its connection, as a batch has them.
    pub(crate) fn encode(self) -> (u8, ConnSlot, u64) {
        match self {
            Self::Behind(cid) => (0, ConnSlot::SERVICE, cid),
            Self::CaughtUp(cid) => (1, ConnSlot::SERVICE, cid),
        }
    }

    pub(crate) fn decode(kind: u8, _slot: ConnSlot, cid: u64) -> Self {
        match kind {
            0 => Self::Behind(cid),
            1 => Self::CaughtUp(cid),
            _ => unreachable!("no signal is of kind {kind}"),
        }
    }
}

impl Shard {
    /// Sends the signals that have gathered.
    #[inline]
    pub(crate) fn send_signals(&mut self) {
        if !self.local.signals.is_empty() {
            std::mem::take(&mut self.local.signals).into_iter().for_each(|(to, signal)| self.signal(to, signal));
        }
    }

    pub(crate) fn signal(&mut self, to: u16, signal: Signal) {
        match self.siblings.find(to) {
            Some(pos) => self.siblings.open(pos).push_signal(signal),
            None => self.take_signal(signal),
        }
    }

    /// Acts on a signal for this shard.
    pub(crate) fn take_signal(&mut self, signal: Signal) {
        match signal {
            // The system account replies too, and is not paced.
            _ if !self.local.hosts_service => {}
            Signal::Behind(cid) => self.local.intake.push_lag(cid, true),
            Signal::CaughtUp(cid) => self.local.intake.push_lag(cid, false),
        }
    }
}
