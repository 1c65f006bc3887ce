//! The ways of an import into a store, for `leat restore`.

use std::path::Path;

use super::Destination;
use super::broker::Broker;
use super::channels::ChannelLogs;
use crate::host;

/// A store that no server has open, and that may not be there yet.
pub(crate) struct OfflineStore(Destination);

impl OfflineStore {
    /// Comes while the process has one thread. A new store gets as many logs as a server would give it here.
    pub(crate) fn at(path: &Path) -> Result<Self, String> {
        let mut destination = Destination::of_command(path);
        host::prepare(&mut destination.server).map_err(|problem| problem.to_string())?;
        Ok(Self(destination))
    }

    /// A server that takes streams of these accounts.
    pub(crate) fn serve<'a>(&self, accounts: impl Iterator<Item = &'a str>) -> Result<Broker, String> {
        Broker::start(&self.0, accounts)
    }

    pub(crate) fn channels(&self, cluster_id: &str) -> Result<ChannelLogs, String> {
        ChannelLogs::open(&self.0, cluster_id)
    }
}
