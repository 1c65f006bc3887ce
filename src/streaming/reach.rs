//! Whether clients can be sent anything, where all of them are behind one connection to another server.
//!
//! When that connection has much to send, deliveries pause, and a *marker* is sent behind them. They go on when the
//! other server has sent it back, and so has read everything before it.

use crate::auth::AccountNo;
use crate::base::clock::Tick;
use crate::shard::service::{Interest, Outbox};

/// Wanted exactly while the connection is there, which wants everything.
const ANY_SUBJECT: &[u8] = b"_INBOX.any";
/// A marker that has not come back after this time is sent again: it may have been lost with a connection.
const MARKER_NS: i64 = 1_000_000_000;

/// What one instance knows of that connection.
#[derive(Debug, Default)]
pub(super) struct Reach {
    /// `None` before the first look.
    is_connected: Option<bool>,
    /// `None` unless deliveries wait.
    marker_due: Option<Tick>,
    /// How many have ended. It tells the markers of one pause from those of the next.
    pauses: u64,
}

impl Reach {
    /// Whether the connection has come or gone since the last look. Either brings the service a turn.
    pub(super) fn has_changed(&mut self, interest: &mut dyn Interest, out: &mut Outbox) -> bool {
        if self.is_connected.is_none() {
            out.watch(AccountNo::DEFAULT, ANY_SUBJECT);
        }
        let is_connected = interest.is_wanted(AccountNo::DEFAULT, ANY_SUBJECT);
        self.is_connected.replace(is_connected) != Some(is_connected)
    }

    pub(super) fn is_connected(&self) -> bool {
        self.is_connected == Some(true)
    }

    /// The connection has much to send.
    pub(super) fn pause(&mut self, now: Tick) {
        self.marker_due.get_or_insert(now);
    }

    /// Sends a marker if one is due, to a subject that this instance listens to.
    pub(super) fn send_marker(&mut self, now: Tick, subject: impl FnOnce() -> String, out: &mut Outbox) {
        if self.marker_due.is_some_and(|due| due <= now) {
            self.marker_due = Some(now + MARKER_NS);
            out.send(subject().as_bytes(), b"", &self.pauses.to_le_bytes());
        }
    }

    /// A marker has come back from the other server.
    pub(super) fn take_marker(&mut self, payload: &[u8]) {
        if payload == self.pauses.to_le_bytes() {
            (self.marker_due, self.pauses) = (None, self.pauses + 1);
        }
    }

    /// If deliveries wait: when to look again.
    pub(super) fn paused_until(&self) -> Option<Tick> {
        self.marker_due
    }
}
