//! Connects the threads of the backup and of tiering to the shards, and keeps them in line with the options.

use std::sync::Arc;

use super::Running;
use crate::backup::export::{Shards, Task};
use crate::backup::{Duty, Settings};
use crate::config::options::Recovery;
use crate::io::disk::encryption::Keys;
use crate::io::driver::Order;
use crate::server::{MonitorHandle, store_directory, store_keys};

impl Shards for MonitorHandle {
    fn count(&self) -> usize {
        self.orders.shards()
    }

    fn give(&self, shard: usize, task: Task) {
        self.orders.give(shard, Order::Export(Box::new(task)));
    }
}

impl Running {
    /// Comes after the start, each reload, and the takeover of a standby.
    pub(super) fn configure_archivers(&self) {
        let Recovery { backup, tiering, .. } = &self.options.recovery;
        for (duty, archiver, options) in
            [(Duty::Backup, &self.archivers.backup, backup), (Duty::Tiering, &self.archivers.tiering, tiering)]
        {
            let Some(options) = options.clone().filter(|_| !self.server.is_standby) else {
                archiver.stop();
                continue;
            };
            if store_directory(&self.options).is_none() {
                tracing::warn!(
                    "{} has no effect: this server has neither JetStream nor NATS Streaming with files",
                    duty.name()
                );
                archiver.stop();
                continue;
            }
            let (keys, policies) = match duty {
                Duty::Backup => (store_keys(&self.options).expect("the store was opened with them"), Arc::default()),
                Duty::Tiering => (Keys::default(), Arc::new(self.options.tenants.policies.clone())),
            };
            let upload_bytes = self.options.memory_limit().unwrap_or(usize::MAX) / 8;
            if let Err(error) = archiver.run_by(Settings { options, keys, policies, upload_bytes }) {
                tracing::error!("{}: its thread cannot be started: {error}", duty.name());
            }
        }
    }
}
