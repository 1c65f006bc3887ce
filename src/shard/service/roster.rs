//! What a service knows of the servers with which it can replicate.

use crate::base::server_id::ServerId;

/// The Leats with JetStream of this server's cluster and domain.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Roster {
    /// Empty without a cluster.
    pub cluster_name: String,
    /// This server has a cluster block.
    pub is_routed: bool,
    /// Every configured route has been connected at least once since the start, or leads to this server itself and
    /// another one has been connected. The server behind a route that has answered is among the peers by then, if it is
    /// one.
    pub all_routes_answered: bool,
    /// Those to which there is a route or a link now, ordered by id, without this server. The link follows the route.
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
