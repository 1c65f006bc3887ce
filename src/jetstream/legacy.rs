//! What one node of a cluster of nats-server has left, as its import has found it.
//!
//! The messages are in the store, as *candidates*: streams that are not served. All else is one value in log 0, until the
//! cluster has chosen among the candidates of all nodes (`cluster/succession`).

use serde::{Deserialize, Serialize};

use super::api::archive::ConsumerState;
use super::api::config::consumer::ConsumerConfig;
use super::api::config::stream::StreamConfig;
use crate::base::clock::{Clock, Time};
use crate::base::server_id::ServerId;
use crate::storage::shared::LocalValue;
use crate::storage::store::Store;

pub(super) const LEGACY: LocalValue = LocalValue(b"jetstream legacy");

/// See the module.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Legacy {
    /// The end of the node's log of the meta group.
    pub(crate) position: LogPosition,
    /// The members of that group.
    pub(crate) servers: Vec<ServerId>,
    /// What there is as of that position, on whichever nodes.
    pub(crate) streams: Vec<FormerStream>,
    pub(crate) copies: Vec<StreamCopy>,
}

/// The end of a Raft log. The highest of a group has all that the group has committed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct LogPosition {
    pub(crate) term: u64,
    pub(crate) index: u64,
}

/// Tells a stream or consumer from earlier and later ones of its name. nats-server changes one of these at a time: the
/// group with the number of replicas, and the time when a client creates what there is already.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct FormerIdentity {
    pub(crate) created: Time,
    pub(crate) group: String,
    /// The subject on which the replicas of a stream catch up.
    pub(crate) sync: String,
}

/// What the meta group has said of a stream or consumer.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Definition<C> {
    pub(crate) identity: FormerIdentity,
    /// During a move, those that it is to have in the end come last.
    pub(crate) servers: Vec<ServerId>,
    pub(crate) config: C,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct FormerStream {
    pub(crate) account: String,
    pub(crate) definition: Definition<StreamConfig>,
    pub(crate) consumers: Vec<Definition<ConsumerConfig>>,
}

/// What the files of a stream or consumer are a replica of, and how far that has come.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Provenance {
    pub(crate) identity: FormerIdentity,
    /// When the files were made, if the node's log of the meta group does not tell for certain what they belong to.
    pub(crate) made: Option<Time>,
    pub(crate) position: LogPosition,
    /// Who has led the group at that position.
    pub(crate) leader: Option<ServerId>,
}

/// A candidate.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct StreamCopy {
    pub(crate) account: String,
    pub(crate) name: String,
    pub(crate) provenance: Provenance,
    /// The last number that the node had applied, so its group had committed it.
    pub(crate) applied: u64,
    /// The last number with those that were in the Raft log alone, and its time.
    pub(crate) last: (u64, Time),
    pub(crate) is_damaged: bool,
    pub(crate) consumers: Vec<ConsumerCopy>,
    /// As in the record of the candidate. The server fills it in.
    pub(crate) salt: Option<u64>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ConsumerCopy {
    pub(crate) name: String,
    pub(crate) provenance: Provenance,
    pub(crate) state: ConsumerState,
}

impl Legacy {
    /// Puts it into log 0, in the place of that of an interrupted import.
    pub(crate) fn save(&self, now: &Clock, store: &mut Store) {
        let value = serde_json::to_vec(self).expect("plain strings and numbers always serialise");
        LEGACY.put(now, store, &value);
    }

    pub(super) fn load(store: &Store) -> Option<Self> {
        serde_json::from_slice(LEGACY.get(store)?).ok()
    }
}

impl Provenance {
    /// Whether the files are of that stream or consumer, and not of another one with its name.
    pub(super) fn is_of(&self, other: &FormerIdentity) -> bool {
        let FormerIdentity { created, group, sync } = &self.identity;
        let is_same = |one: &str, other: &str| !one.is_empty() && one == other;
        *created == other.created
            || is_same(group, &other.group)
            || is_same(sync, &other.sync)
            || self.made.is_some_and(|made| made >= other.created)
    }

    /// Positions in the logs of different groups say nothing about each other.
    pub(super) fn position_in(&self, identity: &FormerIdentity) -> LogPosition {
        if self.identity.group == identity.group { self.position } else { LogPosition::default() }
    }
}
