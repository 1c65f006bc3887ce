//! The values of the service group, beside the records of clients and of [deletions](crate::storage::shared::Deletion). They are JSON.
//!
//! | Key | Value |
//! |---|---|
//! | `N` | [`Nodes`]; the founders while it is absent |
//! | `H` and a number of eight bytes, highest first | the [`ChannelEntry`] with that number |
//! | `L` | the highest number that was given. It is set after the entry, so a channel up to it without one is deleted |

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::base::clock::Time;
use crate::base::cluster_version::ClusterVersion;
use crate::base::server_id::ServerId;
use crate::storage::replication::GroupId;
use crate::storage::shared::Places;

pub(super) const NODES: &[u8] = b"N";
pub(super) const CHANNEL: u8 = b'H';
pub(super) const LAST_NUMBER: &[u8] = b"L";

/// The nodes of the cluster, by name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Nodes {
    /// Rises when `members` change. It is the number of the goal of all groups.
    pub(super) revision: u64,
    pub(super) members: Vec<String>,
    #[serde(default)]
    pub(super) version: ClusterVersion,
    /// They do not join by themselves. Oldest first.
    pub(super) removed: Vec<String>,
    /// The [era](super::Identity::era) of each member's store, as last heard.
    pub(super) eras: BTreeMap<String, u64>,
    /// The nodes that are being removed, and where whoever leads answers when no group has them any more.
    pub(super) leaving: BTreeMap<String, String>,
}

/// A channel of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::streaming) struct ChannelEntry {
    pub(in crate::streaming) name: String,
    /// That of its group.
    pub(in crate::streaming) number: u64,
    pub(super) created: Time,
    /// The first members of its group, of which the first is to lead.
    pub(super) voters: Vec<ServerId>,
    /// The processes that ran when it was created, and so know that they have had no replica of it.
    pub(super) boots: Vec<u64>,
    /// The eras of all stores then. In one of those, a store that lacks a replica has never had one.
    pub(super) eras: Vec<u64>,
    pub(in crate::streaming) origin: Origin,
}

/// How far the group of a channel has come into being.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::streaming) enum Origin {
    /// It takes no requests, so it may be deleted. That is the way out if all its voters restart before they have
    /// replicas: no replica would be sure of its members.
    Unborn,
    /// It has had a leader.
    Born,
    /// The founder had the channel before the cluster.
    Adopted,
}

impl Nodes {
    pub(super) fn voters(&self) -> Vec<ServerId> {
        self.members.iter().map(|name| ServerId::of(name)).collect()
    }
}

impl ChannelEntry {
    pub(super) fn group(&self) -> GroupId {
        group_of(&self.name, self.number)
    }

    pub(in crate::streaming) fn is_unborn(&self) -> bool {
        self.origin == Origin::Unborn
    }
}

pub(super) fn group_of(channel: &str, number: u64) -> GroupId {
    GroupId { place: Places::hash(channel.as_bytes()), number }
}

/// `None` for an absent value, and for one that makes no sense.
pub(super) fn decode<T: serde::de::DeserializeOwned>(value: Option<&[u8]>) -> Option<T> {
    let report = |error: &serde_json::Error| {
        tracing::error!(
            "STREAM: Skipped a record of the cluster metadata that cannot be decoded: {error}; \
             upgrade this node, or stop it and run `leat store verify`"
        )
    };
    serde_json::from_slice(value?).inspect_err(report).ok()
}
