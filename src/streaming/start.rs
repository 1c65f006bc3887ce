//! From the logs of a store to an instance for each shard.

use std::sync::Arc;

use super::cluster::{Found, Identity, NODE_SHARD, StreamingNode};
use super::home::{Home, SharedCounters, channel_of};
use super::records::ClientRecord;
use super::service::{Clustered, Streaming};
use crate::base::clock::Clock;
use crate::base::server_id::ServerId;
use crate::config::streaming::{Options, StoreType};
use crate::storage::log::{LogId, StreamId};
use crate::storage::shared::{
    LocalStream, Places, SharedLog, set_twins_aside, skip_twins_across_logs, skip_twins_of_replicas,
};

/// The store is not one for a server with these options.
#[derive(Debug, thiserror::Error)]
pub enum WrongStore {
    /// It belongs to a service of another name.
    #[error("cluster ID {wanted:?} does not match recovered value of {found:?}")]
    OtherCluster { wanted: String, found: String },
    /// It is that of a node, and the server is none.
    #[error("the store is that of a node of NATS Streaming; start it with --clustered")]
    OfNode,
    /// The server is a node, and the store has streams of JetStream.
    #[error("the store has streams of JetStream, which a node cannot serve")]
    OfJetStream,
    /// The server is a node that may join a cluster, and the store has channels from before.
    #[error(
        "streaming state was recovered that is of no cluster; to found one with these channels, start this node \
         with --cluster_bootstrap and without --cluster_peers, and the others with empty stores"
    )]
    OfSingleServer,
}

/// What all logs hold of the service.
pub(crate) struct Recovered {
    options: Arc<Options>,
    shared: Arc<SharedCounters>,
    homes: Vec<Home>,
    clients: Vec<ClientRecord>,
    /// In a cluster: this server, and its node until a shard has that.
    node: Option<(ServerId, Option<StreamingNode>)>,
}

impl Recovered {
    /// Looks into the logs, of which this start has `added` the last ones.
    ///
    /// # Errors
    /// The store belongs to a service of another name.
    pub(crate) fn new(
        now: &Clock,
        options: &Options,
        logs: &mut [SharedLog],
        added: usize,
    ) -> Result<Self, WrongStore> {
        let is_memory = options.store == StoreType::Memory;
        let homes =
            logs.iter_mut().map(|log| Home::open(now, log.id, &mut log.store, &log.passed_over, options, is_memory));
        let homes = homes.collect::<Result<Vec<_>, _>>()?;
        let clients = homes.first().zip(logs.first()).map(|(home, log)| home.clients(&log.store)).unwrap_or_default();
        match Self::channels(logs).count() {
            0 if clients.is_empty() => tracing::info!("STREAM: No recovered state"),
            channels => tracing::info!("STREAM: Recovered {channels} channel(s) and {} client(s)", clients.len()),
        }
        let node = options.clustering.as_ref().map(|clustering| {
            let replicas = |log: &SharedLog| log.replicas().map(|(of, group)| (group, of, group)).collect();
            set_twins_aside(now, logs, replicas, warn_of_twin);
            let identity = Identity::open(now, clustering, logs, &Vec::from_iter(homes.iter().map(Home::set)), added);
            tracing::info!("STREAM: Cluster Node ID : {}", identity.name);
            (ServerId::of(&identity.name), Some(StreamingNode::new(now, options, identity, Found::in_logs(logs))))
        });
        Ok(Self { options: Arc::new(options.clone()), shared: Arc::default(), homes, clients, node })
    }

    /// The channels that are neither set aside nor passed over, and the logs that have them.
    pub(crate) fn channels(logs: &[SharedLog]) -> impl Iterator<Item = (String, LogId)> {
        logs.iter().flat_map(|SharedLog { id, store, passed_over, .. }| {
            let streams = store.streams_not_set_aside().filter(|of| !passed_over.contains(of));
            streams.filter_map(|of| Some((channel_of(store.stream_meta(of)?)?, *id)))
        })
    }

    /// The instance of a shard, with its logs.
    pub(crate) fn instance(
        &mut self,
        now: &Clock,
        places: &Arc<Places>,
        shard: u16,
        logs: &mut [SharedLog],
    ) -> Streaming {
        let Self { options, shared, homes, clients, node } = self;
        let is_here = |home: &mut Home| logs.iter().any(|log| log.id == home.log());
        let of_shard = homes.extract_if(.., is_here).collect();
        let mut instance = Streaming::new(options.clone(), shared.clone(), places.clone(), shard, of_shard);
        match node {
            Some((me, node)) => instance.join(Clustered::new(shard, *me, node.take_if(|_| shard == NODE_SHARD), logs)),
            None => instance.resume(now, clients, logs),
        }
        instance
    }
}

/// Leaves each channel that has no replica to one log. Comes before anything else looks at the channels.
pub(crate) fn pass_over_twins(logs: &mut [SharedLog]) {
    let channels = logs.iter().enumerate().flat_map(|(log, shared @ SharedLog { store, .. })| {
        shared.unreplicated().filter_map(move |of| {
            let name = channel_of(store.stream_meta(of)?)?;
            Some(LocalStream { log, of, hash: Places::hash(name.as_bytes()), made: None, name })
        })
    });
    let channels = channels.collect();
    let channels = skip_twins_of_replicas(logs, channels, warn_of_twin);
    skip_twins_across_logs("STREAM", logs, channels);
}

fn warn_of_twin(SharedLog { id: LogId(log), store, .. }: &SharedLog, of: StreamId) {
    let channel = store.meta_before_aside(of).and_then(channel_of);
    let (name, of) = (channel.map_or_else(|| "cluster metadata".to_owned(), |it| format!("channel {it:?}")), of.get());
    tracing::warn!(
        "STREAM: a second copy of {name} is kept and not served; \
         to read it, stop the server and run: leat store dump DIR {of} --log {log}"
    );
}
