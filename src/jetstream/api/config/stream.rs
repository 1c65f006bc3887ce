//! The configuration of a stream, as clients write and read it.

use std::collections::BTreeMap;

use serde::{Deserialize, Deserializer, Serialize};

use super::origins::{External, OriginConsumer, StreamSource, SubjectTransform};
use crate::jetstream::api::document::{Document, Inner, tidy};
use crate::storage::stream::{self, Accounting, Counted, Discard, Durability, Retention};

/// Keys of the metadata that belong to the server begin so.
pub(crate) const OWN_METADATA: &str = "_nats.";
/// The level of the API that a stream or consumer needs.
pub(crate) const REQUIRED_LEVEL: &str = "_nats.req.level";

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum RetentionPolicy {
    #[default]
    Limits,
    Interest,
    WorkQueue,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum DiscardPolicy {
    #[default]
    Old,
    New,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum StorageType {
    #[default]
    File,
    Memory,
}

/// How messages are compressed on disk. Cleaning does that, some time after they were acknowledged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Compression {
    #[default]
    None,
    S2,
}

/// When a message counts as stored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum PersistMode {
    #[default]
    #[serde(alias = "")]
    Default,
    Async,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Placement {
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) cluster: String,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) tags: Vec<String>,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) preferred: String,
}

impl Document for Placement {}

/// Where messages are published again when they are stored.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Republish {
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) src: String,
    pub(crate) dest: String,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) headers_only: bool,
}

/// Defaults and ceilings for the consumers of a stream.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct ConsumerLimits {
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) inactive_threshold: i64,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) max_ack_pending: i64,
}

/// As in requests and answers. Durations are nanoseconds, and -1 is no limit.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct StreamConfig {
    pub(crate) name: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) description: String,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) subjects: Vec<String>,
    pub(crate) retention: RetentionPolicy,
    pub(crate) max_consumers: i64,
    pub(crate) max_msgs: i64,
    pub(crate) max_bytes: i64,
    pub(crate) max_age: i64,
    pub(crate) max_msgs_per_subject: i64,
    #[serde(deserialize_with = "of_32_bits")]
    pub(crate) max_msg_size: i64,
    pub(crate) discard: DiscardPolicy,
    pub(crate) storage: StorageType,
    pub(crate) num_replicas: i64,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) no_ack: bool,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) duplicate_window: i64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) placement: Option<Placement>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) mirror: Option<StreamSource>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) sources: Vec<StreamSource>,
    pub(crate) compression: Compression,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) first_seq: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) subject_transform: Option<SubjectTransform>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) republish: Option<Republish>,
    pub(crate) allow_direct: bool,
    pub(crate) mirror_direct: bool,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) discard_new_per_subject: bool,
    pub(crate) sealed: bool,
    pub(crate) deny_delete: bool,
    pub(crate) deny_purge: bool,
    pub(crate) allow_rollup_hdrs: bool,
    pub(crate) consumer_limits: ConsumerLimits,
    pub(crate) allow_msg_ttl: bool,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) subject_delete_marker_ttl: i64,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) allow_msg_counter: bool,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) allow_atomic: bool,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) allow_batched: bool,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) allow_msg_schedules: bool,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) persist_mode: PersistMode,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) metadata: BTreeMap<String, String>,
    /// Of requests only: nothing is to be corrected without a word.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) pedantic: bool,
}

impl Document for OriginConsumer {}
impl Document for Republish {}
impl Document for ConsumerLimits {}
impl Document for External {}
impl Document for SubjectTransform {}

impl Document for StreamSource {
    const SPECIAL: &[(&str, Inner)] = &[
        ("subject_transforms", Inner::Objects(tidy::<SubjectTransform>)),
        ("external", Inner::Object(tidy::<External>)),
        ("consumer", Inner::Object(tidy::<OriginConsumer>)),
    ];
}

impl Document for StreamConfig {
    const SPECIAL: &[(&str, Inner)] = &[
        ("placement", Inner::Object(tidy::<Placement>)),
        ("mirror", Inner::Object(tidy::<StreamSource>)),
        ("sources", Inner::Objects(tidy::<StreamSource>)),
        ("subject_transform", Inner::Object(tidy::<SubjectTransform>)),
        ("republish", Inner::Object(tidy::<Republish>)),
        ("consumer_limits", Inner::Object(tidy::<ConsumerLimits>)),
    ];
}

impl StreamConfig {
    /// As the engine understands it. `first_seq` is that of the stream that there is, if there is one.
    pub(crate) fn engine(&self, first_seq: Option<u64>) -> stream::Config {
        let limit = |limit: i64| u64::try_from(limit).ok().filter(|limit| *limit > 0);
        let is_memory = self.storage == StorageType::Memory;
        // As the reference counts the bytes of a message.
        let (fixed, headers_extra) = if is_memory { (16, 0) } else { (30, 4) };
        stream::Config {
            durability: match self.persist_mode {
                _ if is_memory => Durability::Memory,
                PersistMode::Default => Durability::Flushed,
                PersistMode::Async => Durability::Interval,
            },
            max_messages: limit(self.max_msgs),
            max_bytes: limit(self.max_bytes),
            max_age: Some(self.max_age).filter(|age| *age > 0),
            max_message_bytes: limit(self.max_msg_size).map(|bytes| u32::try_from(bytes).unwrap_or(u32::MAX)),
            max_per_subject: limit(self.max_msgs_per_subject),
            discard: match self.discard {
                DiscardPolicy::Old => Discard::Old,
                DiscardPolicy::New => Discard::New,
            },
            discard_new_per_subject: self.discard_new_per_subject,
            retention: match self.retention {
                RetentionPolicy::Limits => Retention::Limits,
                RetentionPolicy::Interest => Retention::Interest,
                RetentionPolicy::WorkQueue => Retention::WorkQueue,
            },
            first_seq: first_seq.unwrap_or(self.first_seq),
            duplicate_window: self.duplicate_window,
            allow_expiry: self.allow_msg_ttl,
            sealed: self.sealed,
            marker: self.marker().map(Box::new),
            accounting: Accounting { fixed, headers_extra, counted: Counted::Parts },
            ..stream::Config::default()
        }
    }

    pub(crate) fn gets_interest_after(&self, earlier: &Self) -> bool {
        self.retention == RetentionPolicy::Interest && earlier.retention != RetentionPolicy::Interest
    }

    pub(crate) fn is_compressed(&self) -> bool {
        self.compression == Compression::S2
    }

    /// Whether two say the same, but for what the server notes in the metadata.
    pub(crate) fn says_the_same(&self, other: &Self) -> bool {
        let plain = |config: &Self| {
            let mut config = config.clone();
            config.metadata.retain(|key, _| !key.starts_with(OWN_METADATA));
            config
        };
        plain(self) == plain(other)
    }
}

/// A number that clients keep in 32 bits.
fn of_32_bits<'de, D: Deserializer<'de>>(deserializer: D) -> Result<i64, D::Error> {
    i32::deserialize(deserializer).map(i64::from)
}

pub(in crate::jetstream::api) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}
