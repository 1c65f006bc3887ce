//! Tells services which connections are behind with their replies.
//!
//! A connection *falls behind* when a reply of a service finds more than [`PACE_BYTES`] queued for it. That service is
//! told, and keeps back what the connection has asked for. The connection has *caught up* when its socket has taken
//! most of what was queued then. What is queued later does not count, so that other traffic cannot starve the replies.
//!
//! A service knows who has asked, but not who receives what nobody has asked for, nor by which gateway a reply leaves.
//! For such messages it is also told their flow.

use super::conn::Conn;
use crate::base::subject::has_wildcard;
use crate::shard::Local;
use crate::shard::links::masks::ShardMask;
use crate::shard::service::signals::{Signal, Signals};
use crate::shard::service::{LagState, Purpose, Source};
use crate::shard::slots::ConnSlot;
use crate::shard::snapshot::ConnKind;

/// Enough to keep a socket busy until the service has heard that more is wanted.
const PACE_BYTES: usize = 1 << 20;

/// A connection with more than this queued falls behind. What is on its way by then has to fit too.
pub(crate) fn pace_bytes(max_pending: usize) -> usize {
    PACE_BYTES.min(max_pending / 8)
}

/// How far one connection is behind.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Lag {
    /// The shards whose services have been told.
    told: ShardMask,
    /// Those that have been told at any time. They hear when it is closed.
    ever_told: ShardMask,
    /// It has caught up when it has written so many bytes in all.
    goal: u64,
}

impl Conn {
    /// Whether its replies have been paced, and it has no more queued than pacing lets through.
    pub(crate) fn is_paced(&self) -> bool {
        self.lag.ever_told != ShardMask::default() && self.out.pending() <= 4 * PACE_BYTES
    }

    /// A message from `origin` has found more than `pace_bytes` queued. A client gets it by a subscription to `pattern`.
    #[cold]
    pub(crate) fn fall_behind(&mut self, origin: Source, pattern: &[u8], pace_bytes: usize, signals: &mut Signals) {
        let paces_flow = match origin.purpose() {
            Some(Purpose::Reply) => origin.cid != 0 && self.role() == ConnKind::Gateway,
            // A wildcard subscriber only looks on, and must not hold up the client that the flow is for.
            Some(Purpose::Publication) if origin.cid != 0 && !has_wildcard(pattern) => true,
            _ => return,
        };
        let told = self.lag.told.with(origin.shard);
        if told != self.lag.told {
            let goal = self.writes.written + self.out.pending().saturating_sub(pace_bytes / 2) as u64;
            self.lag = Lag { told, ever_told: self.lag.ever_told.with(origin.shard), goal };
            signals.push((origin.shard, Signal::Lag(self.cid, LagState::Behind)));
        }
        let signal = (origin.shard, Signal::Lag(self.cid, LagState::Receives(origin.cid)));
        if paces_flow && signals.last() != Some(&signal) {
            signals.push(signal);
        }
    }
}

impl Local {
    /// Tells the services that wait for a connection if it has caught up, or is being closed.
    #[inline]
    pub(crate) fn check_lag(&mut self, slot: ConnSlot) {
        let Some(conn) = self.conns.get_mut(slot) else { return };
        if conn.closing.is_some() {
            let told = std::mem::take(&mut conn.lag).ever_told;
            self.due.signals.extend(told.iter().map(|shard| (shard, Signal::Lag(conn.cid, LagState::Closed))));
        } else if conn.lag.told != ShardMask::default() && conn.writes.written >= conn.lag.goal {
            let told = std::mem::take(&mut conn.lag.told);
            self.due.signals.extend(told.iter().map(|shard| (shard, Signal::Lag(conn.cid, LagState::CaughtUp))));
        }
    }
}
