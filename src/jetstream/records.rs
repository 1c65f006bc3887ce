//! What is kept of streams and consumers beside what the engines keep: their configuration as clients see it.

use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};

use super::api::config::consumer::ConsumerConfig;
use super::api::config::stream::StreamConfig;
use super::catalog::place_key;
use crate::base::clock::Time;
use crate::config::jetstream::Options;
use crate::storage::shared::PlaceKey;

/// What the meta of a stream begins with.
const STREAM: &[u8] = b"js\0";

/// The meta of a stream: JSON, so that fields can be added.
#[derive(Serialize)]
pub(crate) struct StreamRecord<'a> {
    pub(crate) account: &'a str,
    pub(crate) created: Time,
    pub(crate) config: &'a StreamConfig,
    #[serde(flatten)]
    pub(crate) recorded: Recorded,
}

/// The members of that which a stream may lack.
#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct Recorded {
    /// A random number of a restored stream. Those from one backup are equal in all else.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) salt: Option<u64>,
    /// When it was restored: `created` is that of its backup then.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) restored: Option<Time>,
    /// When a cluster's stream in memory last began to number its messages. Clients see that as its creation, so copiers take
    /// it for another stream; `created` stays in the names of the consumers of its own sources.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) began: Option<Time>,
    /// Its messages have not all come yet: if the server ends before that, it is to be deleted.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_restoring: bool,
    /// It is not served unless its cluster chooses it: see [`super::legacy`].
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_candidate: bool,
    /// The number that a cluster has given it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) number: Option<u64>,
    /// The revision of its assignment that `config` is of; none until its first leader has announced it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) revision: Option<u64>,
    /// Messages that may have a TTL, and were stored before the stream allowed those.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) earlier_ttls: Option<RangeInclusive<u64>>,
    /// In a cluster: that of the last [barrier](super::update_barriers) that it has passed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) barrier_token: Option<u64>,
    /// When its only server has found that its store lacks it, and has begun it empty.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) remade: Option<Time>,
}

/// The same, read.
#[derive(Clone, Debug, Default, Deserialize)]
pub(crate) struct KnownStream {
    pub(crate) account: String,
    pub(crate) created: Time,
    pub(crate) config: StreamConfig,
    pub(crate) salt: Option<u64>,
    pub(crate) restored: Option<Time>,
    pub(crate) began: Option<Time>,
    #[serde(default)]
    pub(crate) is_restoring: bool,
    #[serde(default)]
    pub(crate) is_candidate: bool,
    pub(crate) number: Option<u64>,
    pub(crate) revision: Option<u64>,
    pub(crate) earlier_ttls: Option<RangeInclusive<u64>>,
    pub(crate) barrier_token: Option<u64>,
    pub(crate) remade: Option<Time>,
    /// It is a channel of NATS Streaming, see [`super::channels`].
    #[serde(skip)]
    pub(crate) is_channel: bool,
}

/// The meta of a consumer.
#[derive(Serialize)]
pub(crate) struct ConsumerRecord<'a> {
    pub(crate) name: &'a str,
    pub(crate) created: Time,
    pub(crate) config: &'a ConsumerConfig,
    /// Of one that has come from another server: its inactive threshold begins no earlier, unless a client comes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) kept_until: Option<Time>,
}

/// The same, read.
#[derive(Debug, Deserialize)]
pub(crate) struct KnownConsumer {
    pub(crate) name: String,
    pub(crate) created: Time,
    pub(crate) config: ConsumerConfig,
}

impl StreamRecord<'_> {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut meta = STREAM.to_vec();
        serde_json::to_writer(&mut meta, self).expect("plain strings and numbers always serialise");
        meta
    }
}

impl KnownStream {
    /// `None` for a stream that is not one of JetStream.
    pub(crate) fn decode(meta: &[u8]) -> Option<Self> {
        serde_json::from_slice(meta.strip_prefix(STREAM)?).ok()
    }

    /// By what its log is found.
    pub(super) fn place_key(&self, options: &Options) -> PlaceKey {
        place_key(options, &self.account, self.config.name.as_bytes())
    }
}

impl<'a> ConsumerRecord<'a> {
    pub(crate) fn new(name: &'a str, created: Time, config: &'a ConsumerConfig) -> Self {
        Self { name, created, config, kept_until: None }
    }

    /// Reads only the member `kept_until`, which few records have.
    pub(crate) fn kept_until(meta: &[u8]) -> Option<Time> {
        #[derive(Deserialize)]
        struct Kept {
            kept_until: Time,
        }
        memchr::memmem::rfind(meta, b"\"kept_until\"")?;
        serde_json::from_slice::<Kept>(meta).ok().map(|kept| kept.kept_until)
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("plain strings and numbers always serialise")
    }
}

impl KnownConsumer {
    /// `None` for a consumer that is not one of JetStream.
    pub(crate) fn decode(meta: &[u8]) -> Option<Self> {
        serde_json::from_slice(meta).ok()
    }
}
