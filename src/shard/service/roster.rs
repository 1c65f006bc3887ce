//! What a service knows of the servers with which it can replicate.

use std::collections::BTreeMap;

use super::RequestPath;
use crate::base::server_id::ServerId;

/// The Leats with JetStream of this server's domain, in its cluster and behind its gateways.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Roster {
    /// Empty without a cluster.
    pub cluster_name: String,
    /// This server has routes or gateways, or is meant to extend a hub.
    pub is_clustered: bool,
    /// Every configured route has been connected at least once since the start, or leads to this server itself and
    /// another one has been connected. So has a gateway to every cluster that is known, if this server has a name. The
    /// servers behind what has answered are among the peers by then, if they are any.
    pub have_all_answered: bool,
    /// Other servers with JetStream are to come: a server that a route leads to has met a JetStream cluster.
    pub expects_peers: bool,
    /// Its routes name only itself, and nobody has dialled it yet: the others of its cluster may be down.
    pub may_be_seed: bool,
    /// It joins the JetStream of its hub, whose servers are not among the peers.
    pub extends_hub: bool,
    /// The remotes that now join this edge to its hub, by the names of their accounts.
    pub paths: BTreeMap<String, RequestPath>,
    /// Those to which there is a route, a gateway or a link now, ordered by id, without this server. The link follows.
    pub peers: Vec<Peer>,
}

/// Another server of a [`Roster`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Peer {
    /// The hash of its name.
    pub id: ServerId,
    /// Its `server_name`.
    pub name: String,
}

/// What JetStream knows that decides which leafnodes become part of it, or whether it becomes part of its hub's.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Admission {
    /// The store is of a server that has served alone.
    pub(crate) serves_alone: bool,
    /// Those of the meta group. No leafnode may take the name of one.
    pub(crate) voters: Vec<ServerId>,
}
