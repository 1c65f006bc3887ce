//! NATS Streaming on several servers, the *nodes*, each of which has all channels.
//!
//! ```text
//!   first shard   Node: service group (clients, directory) ---- Links <----> _STAN.raft.<cluster id>.> <----> other nodes
//!                   | Assign, Withdraw, Serve     ^ Create, Born   ^ frames
//!                   v                             |                v
//!   each shard    Replicas: one Raft group for each channel -----> homes, while this node leads both groups
//! ```
//!
//! Each channel is a group of [`crate::storage::replication`], with its subscriptions. The *service group*, in log 0, has
//! the clients and the *directory* of channels and nodes. Its leader alone listens to clients, and the leaders of channels
//! hand over to it. So the service works as on one server, but for requests that wait until their channel is led here.
//!
//! Nodes talk over NATS subjects, since with `nats_server` they have no other way to each other.
//! `storage/shared/meta.rs` says what is shared with JetStream.
//!
//! | File | Has |
//! |---|---|
//! | `links.rs` | frames over subjects, in order and with a window |
//! | `founding.rs` | how a node comes into a cluster, and which stores it may have |
//! | `node.rs` | the replica of the service group |
//! | `directory.rs`, `leader.rs` | the state of that group, and how its leader changes it |
//! | `replicas.rs` | the channels of one shard |

mod directory;
mod founding;
mod leader;
mod links;
mod node;
mod replicas;

use serde::{Deserialize, Serialize};

pub(super) use self::directory::ChannelEntry;
pub(super) use self::founding::{Found, Identity};
pub(crate) use self::founding::{check_store, name_in_meta};
pub(super) use self::links::ShardLinks;
pub(super) use self::node::StreamingNode;
pub(super) use self::replicas::Replicas;
use super::clients::FROM_SERVICE;
use super::relay::RelayMessage;
use crate::base::clock::{Clock, Steering, Time};
use crate::base::cluster_version::ClusterVersion;
use crate::base::server_id::ServerId;
use crate::config::streaming::Options;
use crate::shard::service::Outbox;
use crate::storage::replication::Birth;
use crate::storage::shared::{Places, SharedLog};

/// The shard of the [`StreamingNode`].
pub(super) const NODE_SHARD: u16 = 0;

/// The subscriptions of the node.
pub(super) const HELLO: u64 = 9;
pub(super) const LINK: u64 = 10;
pub(super) const ADD_NODE: u64 = 11;
pub(super) const REMOVE_NODE: u64 = 12;

/// What the node and the shards tell each other.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Notice {
    /// Frames can be sent to a peer under this session, or can be no longer.
    Link { peer: ServerId, session: Option<u64> },
    /// A peer has received so many more bytes of the shard's frames.
    Received { peer: ServerId, bytes: usize },
    /// A channel is committed. Its replica, unless it is there, is created so.
    Assign { entry: ChannelEntry, birth: Birth, servers: Vec<ServerId> },
    /// Its deletion is.
    Withdraw { name: String, number: u64 },
    /// The channel is not created.
    Refuse { name: String, error: String },
    /// All groups are to have these voters.
    Goal { revision: u64, voters: Vec<ServerId> },
    /// The cluster has this version.
    Version(ClusterVersion),
    /// The calendar that the nodes agree on.
    Calendar(Steering),
    /// The channel is of a directory that had another history.
    SetAside { name: String, number: u64 },
    /// Whether all groups of the shard have none but those.
    AskSettled { round: u64 },
    /// Who leads the service group.
    Leader(Option<ServerId>),
    /// This node serves. Its clients have been told before.
    Serve,
    /// It does so no longer.
    Retire,

    /// To the node: a request needs this channel.
    Create { name: String },
    /// To the node: a new channel is led here.
    Born { number: u64 },
    /// To the node: a channel has committed that it takes nothing more.
    Closed { number: u64, created: Time },
    /// To the node: a channel gives up its lead because of this node's disk.
    Unfit,
    /// To the node: it cannot lead a channel, which may have this leader.
    Lagging { leader: Option<ServerId> },
    /// To the node: the answer to `AskSettled`, if that is yes.
    Settled { round: u64 },
}

impl Notice {
    /// To one shard, or to all.
    pub(super) fn send(self, to: Option<u16>, out: &mut Outbox) {
        out.relay(to, FROM_SERVICE, |bytes| RelayMessage::Notice(Box::new(self)).encode(bytes));
    }
}

/// What the node works with.
pub(super) struct Context<'a> {
    pub(super) now: &'a Clock,
    pub(super) options: &'a Options,
    pub(super) places: &'a Places,
    /// Log 0.
    pub(super) log: &'a mut SharedLog,
    pub(super) out: &'a mut Outbox,
}

impl Context<'_> {
    /// Tells the shard of a channel.
    fn tell_home(&mut self, channel: &str, notice: Notice) {
        notice.send(Some(self.places.of(channel.as_bytes()).0), self.out);
    }
}

/// A subject among the nodes.
fn subject(options: &Options, rest: &str) -> Vec<u8> {
    format!("_STAN.raft.{}.{rest}", options.cluster_id).into_bytes()
}

fn to_json(value: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(value).expect("plain strings and numbers always serialise")
}
