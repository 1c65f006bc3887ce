//! What a protocol says of its streams for a backup.

use data_encoding::HEXLOWER;
use sha2::{Digest, Sha256};

use crate::base::clock::Time;

/// Which stream one is.
#[derive(Clone, Debug, serde::Serialize, serde::Deserialize)]
pub(crate) struct Identity {
    /// For a channel, the cluster id of NATS Streaming.
    pub(crate) account: String,
    pub(crate) name: String,
    /// The same on all replicas, and another for each stream that has had the name.
    pub(crate) id: u64,
}

/// Stands for the parts of an [`Identity`], and has no text of a user in it.
pub(crate) fn label(account: &str, name: &str, id: u64) -> String {
    format!("{}-{id:x}", name_hash(account, name))
}

/// What the labels of all streams with this name begin with.
pub(crate) fn name_hash(account: &str, name: &str) -> String {
    // The name of a stream has no blank.
    HEXLOWER.encode(&Sha256::digest(format!("{name} {account}"))[..16])
}

/// What the meta leader says to a server that asks whether a stream belongs on it.
#[derive(Clone, Copy, Debug, serde::Serialize, serde::Deserialize)]
pub(crate) enum AssignmentVerdict {
    /// At a time after the question, by the calendar of the cluster.
    Assigned {
        at: Time,
    },
    NotAssigned,
    /// None has answered.
    Unknown,
}

/// The cluster of a protocol, as one of its servers knows it.
#[derive(Clone, Debug, serde::Serialize, serde::Deserialize)]
pub(crate) struct ClusterView {
    pub(crate) id: Option<u32>,
    /// The name of that server, and those of all.
    pub(crate) me: String,
    pub(crate) members: Vec<String>,
    pub(crate) has_meta_leader: bool,
}

/// All of a stream but its messages.
pub(crate) struct Description {
    pub(crate) created: Time,
    /// When its source has made it. A restore keeps `created`, and a stream in memory that begins again gets a new one.
    pub(crate) since: Time,
    /// Both are JSON, or empty.
    pub(crate) config: Vec<u8>,
    pub(crate) positions: Vec<u8>,
    /// In an order that stays from one time to the next. Another thread goes through them.
    pub(crate) items: Box<dyn Iterator<Item = Item> + Send>,
}

/// A stream counts on another one of its account to have got as far as `seq`.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Tie {
    #[prost(string, tag = 1)]
    pub(crate) stream: String,
    #[prost(uint64, tag = 2)]
    pub(crate) seq: u64,
    #[prost(enumeration = "TieKind", tag = 3)]
    pub(crate) kind: i32,
    /// The other one had got there by then.
    #[prost(int64, tag = 4)]
    pub(crate) time: Time,
    /// That of the other one, if it is known.
    #[prost(int64, optional, tag = 5)]
    pub(crate) created: Option<Time>,
}

/// What the other stream of a [`Tie`] is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, prost::Enumeration)]
pub(crate) enum TieKind {
    /// It has taken dead letters of this one.
    DeadLetter = 0,
    /// This one copies it.
    Origin = 1,
    /// It copies this one, and has acknowledged messages.
    Copy = 2,
    /// It has taken back dead letters, which were deleted here.
    Redrive = 3,
}

/// A consumer, or a record of MQTT. The protocol says what it is by the `name`.
#[derive(Clone, Debug, Default)]
pub(crate) struct Item<T = Vec<u8>> {
    pub(crate) name: T,
    pub(crate) key: T,
    pub(crate) value: T,
}

impl std::fmt::Debug for Description {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Description").field("created", &self.created).finish_non_exhaustive()
    }
}
