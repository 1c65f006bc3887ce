//! The server as the thread of the system account steers it.

use crossbeam_channel::{Sender, bounded};

use crate::io::driver::Order;
use crate::monitor::system::Broker;
use crate::server::MonitorHandle;
use crate::shard::system::Task;

/// Asks the control thread for a reload, and gets the outcome.
pub(super) type ReloadRequest = Sender<Result<(), String>>;

pub(super) struct Steering {
    pub(super) shards: MonitorHandle,
    pub(super) reloads: Sender<ReloadRequest>,
}

impl Broker for Steering {
    fn give(&self, shard: usize, task: Task) {
        if self.shards.orders[shard].send(Order::System(task)).is_ok() {
            self.wake(shard);
        }
    }

    fn wake(&self, shard: usize) {
        self.shards.bells[shard].ring();
    }

    fn reload(&self) -> Result<(), String> {
        let (request, outcome) = bounded(1);
        let outcome = self.reloads.send(request).ok().and_then(|()| outcome.recv().ok());
        outcome.unwrap_or_else(|| Err("the server is shutting down".to_owned()))
    }
}
