//! A reload switches JetStream off or on: the service is taken out of the shards or put into them, and clients stay.

use std::time::{Duration, Instant};

use crossbeam_channel::{RecvTimeoutError, bounded};

use super::Server;
use crate::io::driver::{Order, SERVICE_STOP_TIME, ServicePlan};

impl Server {
    /// Gives each shard its service, and returns when all are subscribed.
    pub(super) fn host(&mut self, services: Vec<ServicePlan>) {
        let (mut services, (done, all)) = (services.into_iter(), bounded(self.shards.orders.shards()));
        let mut next = || Box::new(services.next().expect("each shard has an instance"));
        self.shards.orders.give_all(|| Order::Host(next(), done.clone()));
        self.topology.repeat_roster();
        drop(done);
        all.iter().for_each(drop);
        self.has_services = true;
    }

    /// Gives the services `time` to answer what they have taken, closes the store, and takes them out of the shards.
    pub(super) fn remove_services(&mut self, time: Duration) {
        // What one instance has taken may be for another one.
        for _ in 0..2 {
            self.shards.orders.give_all(|| Order::WithdrawService);
            self.repeat_order(Order::CountUnanswered, Instant::now() + time / 2, || true);
        }
        let (done, closing) = bounded(0);
        self.shards.orders.give_all(|| Order::RemoveService(done.clone()));
        drop(done);
        (self.closing, self.has_services) = (Some(closing), false);
        if !self.await_closed_store(SERVICE_STOP_TIME + time) {
            tracing::warn!(
                "JetStream: The store stays locked until the disk has answered; \
                 it cannot be opened again before; check the disk"
            );
        }
        self.shared.meta_group.send_replace(None);
        self.shared.admission.send_replace(None);
    }

    pub(super) fn await_closed_store(&self, time: Duration) -> bool {
        self.closing.as_ref().is_none_or(|closing| closing.recv_timeout(time) == Err(RecvTimeoutError::Disconnected))
    }
}
