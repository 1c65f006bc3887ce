//! What the meta group has decided about one stream.

use serde::{Deserialize, Serialize};

use crate::base::clock::Time;
use crate::base::server_id::ServerId;
use crate::jetstream::api::config::stream::StreamConfig;

/// A stream of the cluster, and the servers that hold it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(in crate::jetstream) struct Assignment {
    /// By name: a server holds its replica even if its configuration lacks the account.
    pub(in crate::jetstream) account: String,
    pub(in crate::jetstream) config: StreamConfig,
    pub(in crate::jetstream) created: Time,
    /// Tells the stream from all others that the cluster has ever had, and is the number of its group. Never 0.
    pub(in crate::jetstream) number: u64,
    /// Begins at 0, and rises with each update.
    pub(in crate::jetstream) revision: u64,
    /// One for each replica. The first is the first to lead.
    pub(in crate::jetstream) servers: Vec<ServerId>,
    pub(in crate::jetstream) origin: Origin,
}

impl Assignment {
    /// Tells the later of two assignments of one stream.
    pub(in crate::jetstream) fn version(&self) -> (u64, bool) {
        (self.revision, self.origin == Origin::Restored)
    }
}

/// Where the first messages of a stream come from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::jetstream) enum Origin {
    /// It begins empty.
    Created,
    /// A client sends a backup. The stream is deleted if that fails.
    Restoring,
    /// The backup is stored, and only now the client is told so. The stream stays, also if its replicas lose everything.
    Restored,
    /// Its one server had the stream before it joined the cluster.
    Adopted,
}
