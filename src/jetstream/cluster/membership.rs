//! What every shard knows of the cluster.

use serde::{Deserialize, Serialize};

use crate::base::server_id::ServerId;

/// Whether a server's JetStream is part of a larger one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Mode {
    /// It is the only one that its clients can reach, and decides everything itself.
    #[default]
    Standalone,
    /// Other servers may have JetStream too, and no cluster is founded yet. Nothing is served.
    Undecided,
    /// It has a replica of the meta group. It never leaves this mode.
    Clustered,
}

/// The mode of this server, and the names of the others.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Membership {
    pub(crate) mode: Mode,
    pub(crate) cluster_name: String,
    /// This server too.
    pub(super) names: Vec<(ServerId, String)>,
}

impl Membership {
    /// The name of a server that is or was a member.
    pub(crate) fn name_of(&self, server: ServerId) -> Option<&str> {
        self.names.iter().find(|(id, _)| *id == server).map(|(_, name)| &**name)
    }
}
