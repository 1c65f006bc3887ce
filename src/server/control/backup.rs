//! Connects the thread of the backup to the shards, and keeps it in line with the options.

use super::Running;
use crate::backup::Settings;
use crate::backup::export::{Shards, Task};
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
    pub(super) fn configure_backup(&self) {
        let Some(options) = self.options.recovery.backup.clone().filter(|_| !self.server.is_standby) else {
            return self.backup.stop();
        };
        if store_directory(&self.options).is_none() {
            tracing::warn!("Backup has no effect: this server has neither JetStream nor NATS Streaming with files");
            return self.backup.stop();
        }
        let keys = store_keys(&self.options).expect("the store was opened with them");
        if let Err(error) = self.backup.run_by(Settings { options, keys }) {
            tracing::error!("Backup: its thread cannot be started: {error}");
        }
    }
}
