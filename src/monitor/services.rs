//! What monitoring asks of JetStream and NATS Streaming, and what they answer. Both pass the shard as [`Opaque`].

use crate::jetstream::report::{JetStreamSnapshot, JetStreamWant};
use crate::shard::snapshot::{Opaque, ShardSnapshot, Want};
use crate::storage::log::{LogId, Written};
use crate::storage::replication::Elections;
use crate::storage::shared::SharedLog;
use crate::storage::store::{CacheFigures, RepairFigures};
use crate::streaming::snapshot::StreamingSnapshot;

/// What a monitoring request needs of the services inside a shard.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ServiceWant {
    /// NATS Streaming: clients, channels and subscriptions.
    pub(crate) streaming: bool,
    /// Whether a node of NATS Streaming is healthy, which takes a look at each of its channels.
    pub(crate) node_fault: bool,
    /// JetStream.
    pub(crate) jetstream: Option<JetStreamWant>,
}

/// What the services inside a shard answer.
#[derive(Clone, Debug, Default)]
pub(crate) struct ServiceReport {
    pub(crate) logs: Vec<LogReport>,
    /// Why a cluster of NATS Streaming cannot count on this node, if wanted.
    pub(crate) node_fault: Option<String>,
    /// NATS Streaming, if wanted.
    pub(crate) streaming: Option<StreamingSnapshot>,
    /// JetStream, if wanted.
    pub(crate) jetstream: Option<JetStreamSnapshot>,
}

/// The figures of one log.
#[derive(Clone, Debug)]
pub(crate) struct LogReport {
    pub(super) id: LogId,
    pub(super) cache: CacheFigures,
    pub(super) written: Written,
    pub(super) repairs: RepairFigures,
    pub(super) elections: Elections,
    pub(super) set_aside: u64,
    pub(super) file_bytes: u64,
    /// Publishers wait for cleaning.
    pub(super) awaits_cleaning: bool,
}

impl LogReport {
    pub(crate) fn new(SharedLog { id, store, groups, .. }: &SharedLog) -> Self {
        Self {
            id: *id,
            cache: store.cache.figures(),
            written: store.log().written(),
            repairs: store.repair_figures(),
            elections: groups.elections(),
            set_aside: groups.aside().len() as u64,
            file_bytes: store.log().total_bytes(),
            awaits_cleaning: store.log().awaits_cleaning(),
        }
    }

    /// Those of some shards.
    pub(super) fn all(shards: &[ShardSnapshot]) -> impl Iterator<Item = &Self> {
        shards.iter().filter_map(ServiceReport::of).flat_map(|report| &report.logs)
    }
}

impl From<ServiceWant> for Opaque {
    fn from(want: ServiceWant) -> Self {
        Self::new(want)
    }
}

impl From<JetStreamWant> for Want {
    fn from(want: JetStreamWant) -> Self {
        Self { service: ServiceWant { jetstream: Some(want), ..ServiceWant::default() }.into(), ..Self::default() }
    }
}

impl From<ServiceReport> for Opaque {
    fn from(report: ServiceReport) -> Self {
        Self::new(report)
    }
}

impl ServiceReport {
    /// `None` if the shard has no services, or they were not asked.
    pub(crate) fn of(shard: &ShardSnapshot) -> Option<&Self> {
        shard.service.as_ref()?.details.get()
    }

    /// Like [`ServiceReport::of`], but leaves the snapshot without it.
    pub(super) fn take(shard: &mut ShardSnapshot) -> Option<Self> {
        std::mem::take(&mut shard.service.as_mut()?.details).into_inner()
    }
}
