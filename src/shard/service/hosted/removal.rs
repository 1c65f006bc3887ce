//! Takes the service out of a shard that goes on: it is withdrawn, answers what it has taken, is stopped, and is removed.
//! Afterwards nothing waits for it, and nothing that was meant for it reaches its successor.

use std::collections::{BTreeSet, HashMap};

use foldhash::fast::RandomState;

use crate::shard::Shard;
use crate::shard::connection::pacing::Lag;
use crate::shard::memory::Figures;
use crate::shard::service::Source;
use crate::shard::service::intake::Intake;
use crate::shard::service::signals::Signal;

/// What clients wait for until the service ends it.
#[derive(Default)]
pub(super) struct Holds {
    /// How often each publisher is suspended.
    suspensions: HashMap<Source, u32, RandomState>,
    pub(super) pauses: BTreeSet<u64>,
}

impl Holds {
    pub(super) fn set_suspended(&mut self, source: Source, is_on: bool) {
        let before = self.suspensions.remove(&source).unwrap_or(0);
        let count = if is_on { before + 1 } else { before.saturating_sub(1) };
        self.suspensions.extend((count > 0).then_some((source, count)));
    }
}

impl Shard {
    /// Ends the service's subscriptions for good, and the requests that wait for messages. It must have none of
    /// [those that last](crate::shard::service::Service::subscriptions).
    pub(crate) fn withdraw_service(&mut self) {
        let Some(hosted) = &mut self.service else { return };
        hosted.is_withdrawn = true;
        for ((account, _, pattern), slot) in std::mem::take(&mut hosted.subscriptions) {
            self.ignore(account, &pattern, slot);
        }
        self.announce_shutdown_to_service();
    }

    /// Drops the service, which has been withdrawn. All shards have to do so.
    pub(crate) fn remove_service(&mut self) {
        let Some(mut hosted) = self.service.take() else { return };
        (self.local.intake.has_service, self.local.meter.service) = (false, Figures::default());
        hosted.watches.clear(&mut self.accounts);
        hosted.holds.pauses.iter().for_each(|number| self.resume_clients(*number));
        for (source, count) in &hosted.holds.suspensions {
            (0..*count).for_each(|_| self.send_signal(source.shard, Signal::Resume(source.conn, source.cid)));
        }
        self.forget_service_on_routes();
        (0..self.config.shards).for_each(|shard| self.send_signal(shard, Signal::Removed));
    }

    /// Rings keep their order, so all that the instances have sent is here with the last [`Signal::Removed`].
    pub(in crate::shard::service) fn count_removal(&mut self) {
        self.removals += 1;
        if self.removals == self.config.shards {
            (self.removals, self.local.intake) = (0, Intake::default());
            for slot in Vec::from_iter(self.local.conns.iter().map(|(slot, _)| slot)) {
                self.local.conns[slot].lag = Lag::default();
            }
        }
    }

    /// Whether another service may be installed.
    pub(crate) fn is_service_removed(&self) -> bool {
        self.service.is_none() && self.removals == 0
    }
}
