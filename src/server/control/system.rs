//! The server as the threads of the system account and of auth callouts steer it.

use std::sync::Arc;

use crossbeam_channel::{Sender, bounded};

use crate::auth::accounts::trust::AccountTokens;
use crate::io::driver::Order;
use crate::monitor::system::Broker;
use crate::server::MonitorHandle;
use crate::shard::system::Task;

/// What the control thread is asked for, each with the way to answer.
pub(super) enum ReloadRequest {
    Configuration(Sender<Result<(), String>>),
    Accounts(Arc<AccountTokens>, Sender<()>),
}

#[derive(Clone)]
pub(super) struct Steering {
    pub(super) shards: MonitorHandle,
    pub(super) reloads: Sender<ReloadRequest>,
}

impl Broker for Steering {
    fn give(&self, shard: usize, task: Task) {
        self.shards.orders.give(shard, Order::System(task));
    }

    fn wake(&self, shard: usize) {
        self.shards.orders.bells[shard].ring();
    }

    fn reload(&self) -> Result<(), String> {
        let (request, outcome) = bounded(1);
        let outcome = self.reloads.send(ReloadRequest::Configuration(request)).ok().and_then(|()| outcome.recv().ok());
        outcome.unwrap_or_else(|| Err("the server is shutting down".to_owned()))
    }

    fn set_accounts(&self, tokens: Arc<AccountTokens>) -> bool {
        let (done, outcome) = bounded(1);
        self.reloads.send(ReloadRequest::Accounts(tokens, done)).is_ok() && outcome.recv().is_ok()
    }
}
