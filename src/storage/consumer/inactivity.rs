//! When a consumer counts as abandoned.
//!
//! The inactive threshold runs while there is no member and no waiting pull request. Every pull and every kind of
//! acknowledgement restarts it. A client that pulls may be silent while it works, so its threshold starts only when the
//! last ack wait has run out.

use super::event::Event;
use super::ledger::NEVER;
use super::state::Consumer;
use crate::base::clock::Tick;

/// The inactive threshold of one consumer.
#[derive(Debug, Default)]
pub(super) struct Inactivity {
    /// The inactive threshold counts from here. In the future while a client may still be working on a message.
    pub(super) idle_since: Option<Tick>,
    is_told: bool,
    /// See [`Consumer::mark_as_push`].
    is_push: bool,
}

impl Inactivity {
    /// A client had, or has, until `deadline` to acknowledge a message.
    pub(super) fn allow_work_until(&mut self, deadline: Option<Tick>) {
        if !self.is_push {
            self.idle_since = self.idle_since.max(deadline);
        }
    }
}

impl Consumer {
    /// A client has shown that it is there.
    pub(crate) fn note_activity(&mut self, now: Tick) {
        self.inactivity.idle_since = Some(now);
        self.inactivity.is_told = false;
    }

    /// Clients stay members while they work, so unacknowledged messages do not keep the consumer alive. Not recorded.
    pub(crate) fn mark_as_push(&mut self) {
        self.inactivity.is_push = true;
    }

    /// Whether [`Event::Inactive`] was raised and no client has come since.
    #[must_use]
    pub(crate) fn is_inactive(&self) -> bool {
        self.inactivity.is_told
    }

    /// The earliest moment at which the consumer can become inactive.
    pub(super) fn inactive_at(&self) -> Tick {
        match (self.config.inactive_threshold_ns, self.inactivity.idle_since) {
            (Some(threshold), Some(since)) if !self.inactivity.is_told && self.is_idle() => since + threshold,
            _ => NEVER,
        }
    }

    /// Raises [`Event::Inactive`] if it is due. The ledger is scanned only when the threshold has run out.
    pub(super) fn check_inactivity(&mut self, now: Tick) {
        if now < self.inactive_at() {
            return;
        }
        let latest = self
            .ledger
            .iter()
            .filter(|entry| entry.is_under_way() && !entry.is_queued())
            .map(|entry| entry.deadline)
            .max();
        self.inactivity.allow_work_until(latest);
        if now >= self.inactive_at() {
            self.inactivity.is_told = true;
            self.events.push(Event::Inactive);
        }
    }
}
