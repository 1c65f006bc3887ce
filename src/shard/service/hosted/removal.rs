//! Takes the service out of a shard that goes on: it is withdrawn, answers what it has taken, is stopped, and is removed.
//! Afterwards nothing waits for it, and nothing that was meant for it reaches its successor.

use std::collections::{BTreeSet, HashMap};

use foldhash::fast::RandomState;

use crate::shard::connection::pacing::Lag;
use crate::shard::memory::Figures;
use crate::shard::service::Source;
use crate::shard::service::hosted::ServiceHost;
use crate::shard::service::intake::Intake;
use crate::shard::service::signals::Signal;
use crate::shard::{Local, Shard};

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
        let Some(hosted) = &mut self.service.hosted else { return };
        hosted.is_withdrawn = true;
        for ((account, _, pattern), slot) in std::mem::take(&mut hosted.subscriptions) {
            self.router.ignore(&mut self.local, account, &pattern, slot);
        }
        self.service.announce_shutdown();
    }

    /// Drops the service, which has been withdrawn. All shards have to do so.
    pub(crate) fn remove_service(&mut self) {
        let Some(mut hosted) = self.service.hosted.take() else { return };
        (self.local.intake.has_service, self.local.meter.service) = (false, Figures::default());
        hosted.watches.clear(&mut self.router.accounts);
        hosted.holds.pauses.iter().for_each(|number| self.router.resume_clients(&mut self.local, *number));
        self.router.neighbours.forget_service(&mut self.local);
        let mut send = |to, signal| self.service.send_signal(&mut self.local, &mut self.router.siblings, to, signal);
        for (source, count) in &hosted.holds.suspensions {
            (0..*count).for_each(|_| send(source.shard, Signal::Resume(source.conn, source.cid)));
        }
        (0..self.config.shards).for_each(|shard| send(shard, Signal::Removed));
    }
}

impl ServiceHost {
    /// Rings keep their order, so all that the instances have sent is here with the last [`Signal::Removed`].
    pub(in crate::shard::service) fn count_removal(&mut self, local: &mut Local) {
        self.removals += 1;
        if self.removals == local.config.shards {
            (self.removals, local.intake) = (0, Intake::default());
            for slot in Vec::from_iter(local.conns.iter().map(|(slot, _)| slot)) {
                local.conns[slot].lag = Lag::default();
            }
        }
    }

    /// Whether another service may be installed.
    pub(crate) fn is_removed(&self) -> bool {
        self.hosted.is_none() && self.removals == 0
    }
}
