//! What an operator can set for JetStream, on the server and in an account.

use std::collections::BTreeMap;
use std::path::PathBuf;

use serde::Serialize;

use crate::config::Secret;

/// Settings of JetStream on this server.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Options {
    /// Where the store is; see [`Options::directory`].
    pub(crate) store_dir: Option<PathBuf>,
    /// Bytes of memory that streams may reserve together, if that is given.
    pub(crate) max_memory: Option<i64>,
    /// Bytes on disk, likewise.
    pub(crate) max_storage: Option<i64>,
    /// One of these two is given as negative: no limit, not even the default.
    pub(crate) is_memory_unlimited: bool,
    pub(crate) is_storage_unlimited: bool,
    /// What the machine makes the defaults of the two limits. They refuse only a stream that alone wants to reserve more:
    /// what streams hold is bounded by the memory budget and the disk.
    pub(crate) default_max_memory: Option<i64>,
    pub(crate) default_max_storage: Option<i64>,
    /// Name by which others reach this server's streams.
    pub(crate) domain: Option<String>,
    /// Requests with unknown members are taken, and those passed over.
    pub(crate) is_lenient: bool,
    /// Most unacknowledged messages of a consumer.
    pub(crate) max_ack_pending: Option<i64>,
    /// Most messages of a pull request.
    pub(crate) max_request_batch: Option<i64>,
    /// Longest window for duplicates, nanoseconds.
    pub(crate) duplicate_window: Option<i64>,
    /// Most consumers of a stream where neither it nor its account says anything; -1 is no limit.
    pub(crate) default_max_consumers: Option<i64>,
    /// Limits of atomic batches.
    pub(crate) batch: BatchLimits,
    /// The replicas of a stream go to servers that differ in the tag which begins like this; in lower case.
    pub(crate) unique_tag: Option<String>,
    /// Most replicated streams that are placed on this server.
    pub(crate) max_ha_assets: Option<i64>,
    /// The server is configured to dial others, which may have JetStream too.
    pub(crate) awaits_servers: bool,
    /// Whether the server is the only one with JetStream among its routes; `None` if they are to show that.
    pub(crate) is_standalone: Option<bool>,
    /// Whether it is part of the JetStream of its hub; `None` if the hub is to show that.
    pub(crate) extends: Option<bool>,
    /// It has routes or gateways, or is meant to extend a hub.
    pub(crate) is_clustered: bool,
    /// Its JetStream may span several clusters.
    pub(crate) has_gateways: bool,
    /// The block says that there is nothing to be served.
    pub(crate) is_disabled: bool,
    /// The server only takes imported streams: it stores no publish, copies nothing, fires no schedule, deletes no idle
    /// consumer, and waits for the data of a restore for any time.
    pub(crate) is_importing: bool,
    /// They are of one node of a cluster, and not to be served before that has chosen among those of all nodes.
    pub(crate) imports_candidates: bool,
    /// Channels of NATS Streaming are served as streams.
    pub(crate) serves_channels: bool,
    /// What is stored is encrypted with this key.
    pub(crate) key: Option<Secret>,
    /// The key before that one.
    pub(crate) previous_key: Option<Secret>,
    /// The key is to come from a TPM, which this version cannot ask.
    pub(crate) has_tpm: bool,
}

/// Limits of atomic batches.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct BatchLimits {
    /// Batches of one stream that are not complete.
    pub(crate) max_per_stream: usize,
    /// Those of all streams together.
    pub(crate) max_of_server: usize,
    /// Messages of one batch.
    pub(crate) max_messages: usize,
    /// How long the next message may take, nanoseconds.
    pub(crate) timeout: i64,
}

impl Default for BatchLimits {
    fn default() -> Self {
        Self { max_per_stream: 50, max_of_server: 1000, max_messages: 1000, timeout: 10_000_000_000 }
    }
}

/// Where the store is if nothing else is said.
const DEFAULT_DIRECTORY: &str = "leat-jetstream";

/// Consumers of a stream if nothing else is said.
const DEFAULT_MAX_CONSUMERS: i64 = 1000;

impl Options {
    /// Where the files of the store are.
    pub(crate) fn directory(&self) -> PathBuf {
        self.store_dir.clone().unwrap_or_else(|| PathBuf::from(DEFAULT_DIRECTORY))
    }

    /// Most consumers of a stream that has no limit from elsewhere; -1 is none.
    pub(crate) fn default_max_consumers(&self) -> i64 {
        self.default_max_consumers.unwrap_or(DEFAULT_MAX_CONSUMERS)
    }
}

/// What an account may store, by the number of replicas: `R1` is for streams without others. None if the limits do not
/// depend on it.
pub(crate) type Tiers = BTreeMap<String, StorageLimits>;

/// The most replicas that a stream can have.
pub(crate) const REPLICAS_MAX: usize = 5;

/// The tier of streams with one replica.
pub(crate) const TIER: &str = "R1";

/// What an account may store; -1 is no limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct StorageLimits {
    pub(crate) max_memory: i64,
    pub(crate) max_storage: i64,
    pub(crate) max_streams: i64,
    pub(crate) max_consumers: i64,
    pub(crate) max_ack_pending: i64,
    pub(crate) memory_max_stream_bytes: i64,
    pub(crate) storage_max_stream_bytes: i64,
    pub(crate) max_bytes_required: bool,
}

impl StorageLimits {
    /// Nothing at all.
    pub(crate) const NOTHING: Self = Self {
        max_memory: 0,
        max_storage: 0,
        max_streams: 0,
        max_consumers: 0,
        max_ack_pending: 0,
        memory_max_stream_bytes: 0,
        storage_max_stream_bytes: 0,
        max_bytes_required: false,
    };
}

impl Default for StorageLimits {
    fn default() -> Self {
        Self {
            max_memory: -1,
            max_storage: -1,
            max_streams: -1,
            max_consumers: -1,
            max_ack_pending: -1,
            memory_max_stream_bytes: -1,
            storage_max_stream_bytes: -1,
            max_bytes_required: false,
        }
    }
}
