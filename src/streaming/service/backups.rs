//! What the continuous backup needs to know of channels. A log is named by its place among those of the shard.

use super::Streaming;
use crate::storage::log::StreamId;
use crate::storage::shared::{ClusterView, Description, Identity, Item, SharedLog};
use crate::storage::store::Store;
use crate::streaming::home::{channel_of, created_at};

impl Streaming {
    /// On the first shard: the id of the cluster, and the replica of its meta group if this node leads that.
    pub(crate) fn cluster_for_backup(&self, log: &SharedLog) -> Option<(u32, Option<StreamId>)> {
        let node = self.clustered.as_ref()?.node.as_ref()?;
        Some((node.cluster_id()?, node.meta.id().filter(|_| node.serves() && node.fault(log).is_none())))
    }

    /// On the first shard.
    pub(crate) fn cluster_view(&self, log: &SharedLog) -> Option<ClusterView> {
        Some(self.clustered.as_ref()?.node.as_ref()?.view(log))
    }

    /// With a revision if the channel is served here. The store shows all that changes.
    pub(crate) fn identify(&self, log: usize, store: &Store, of: StreamId) -> Option<(Identity, Option<u64>)> {
        let meta = store.stream_meta(of)?;
        let name = channel_of(meta)?;
        let revision = self.homes[log].serves(&name, of).then_some(0);
        Some((Identity { account: self.options.cluster_id.clone(), name, id: created_at(meta) as u64 }, revision))
    }

    /// Each item is a durable subscription or group, as JSON.
    pub(crate) fn describe(&self, log: usize, store: &Store, of: StreamId) -> Option<Description> {
        let meta = store.stream_meta(of).filter(|meta| channel_of(meta).is_some())?;
        let items = self.homes[log].durables(store, of).into_iter().map(|group| Item {
            key: format!("{} {} {}", group.client_id, group.durable, group.queue).into_bytes(),
            value: serde_json::to_vec(&group).expect("plain strings and numbers always serialise"),
            ..Item::default()
        });
        Some(Description {
            created: created_at(meta),
            since: created_at(meta),
            config: Vec::new(),
            positions: Vec::new(),
            items: Box::new(items),
        })
    }
}
