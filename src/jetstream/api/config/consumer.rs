//! The configuration of a consumer, as clients write and read it.

use std::collections::BTreeMap;
use std::num::{NonZeroU32, NonZeroU64};

use serde::{Deserialize, Serialize};

use super::stream::is_default;
use crate::jetstream::api::document::Document;
use crate::jetstream::api::time::WireTime;
use crate::storage::consumer::{self, Counts, OnReturn, Pace, Rate, RestartDeadline, Start};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum DeliverPolicy {
    #[default]
    #[serde(alias = "undefined")]
    All,
    Last,
    New,
    ByStartSequence,
    ByStartTime,
    LastPerSubject,
}

impl DeliverPolicy {
    /// As it is called in errors.
    pub(crate) fn text(self) -> &'static str {
        match self {
            Self::All => "all",
            Self::Last => "last",
            Self::New => "new",
            Self::ByStartSequence => "by start sequence",
            Self::ByStartTime => "by start time",
            Self::LastPerSubject => "last per subject",
        }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum AckPolicy {
    #[default]
    None,
    All,
    Explicit,
    FlowControl,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum ReplayPolicy {
    #[default]
    Instant,
    Original,
}

/// Which of several clients gets messages first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum PriorityPolicy {
    #[default]
    #[serde(alias = "")]
    None,
    Overflow,
    PinnedClient,
    Prioritized,
}

/// As in requests and answers. Durations are nanoseconds.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct ConsumerConfig {
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) durable_name: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) name: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) description: String,
    pub(crate) deliver_policy: DeliverPolicy,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) opt_start_seq: u64,
    #[serde(skip_serializing_if = "WireTime::is_none", deserialize_with = "WireTime::deserialize_given")]
    pub(crate) opt_start_time: WireTime,
    pub(crate) ack_policy: AckPolicy,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) ack_wait: i64,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) max_deliver: i64,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) backoff: Vec<i64>,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) filter_subject: String,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) filter_subjects: Vec<String>,
    pub(crate) replay_policy: ReplayPolicy,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) rate_limit_bps: u64,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) sample_freq: String,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) max_waiting: i64,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) max_ack_pending: i64,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) flow_control: bool,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) headers_only: bool,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) max_batch: i64,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) max_expires: i64,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) max_bytes: i64,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) deliver_subject: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) deliver_group: String,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) idle_heartbeat: i64,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) inactive_threshold: i64,
    pub(crate) num_replicas: i64,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) mem_storage: bool,
    /// It makes a copy of the stream, and is not listed unless it is durable.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) direct: bool,
    /// It makes a copy of the stream, and its kind is left to the server.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) sourcing: bool,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) metadata: BTreeMap<String, String>,
    #[serde(skip_serializing_if = "WireTime::is_none")]
    pub(crate) pause_until: WireTime,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) priority_groups: Vec<String>,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) priority_policy: PriorityPolicy,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) priority_timeout: i64,
}

impl Document for ConsumerConfig {}

const YEAR_NS: i64 = 365 * 24 * 3600 * 1_000_000_000;
/// Bytes that a consumer with a limited rate may send at once: the largest message.
const BURST_BYTES: u64 = 1 << 20;

impl ConsumerConfig {
    /// Whether messages are sent without being asked for.
    pub(crate) fn is_push(&self) -> bool {
        !self.deliver_subject.is_empty()
    }

    pub(crate) fn is_durable(&self) -> bool {
        !self.durable_name.is_empty()
    }

    /// Whether a mirror or a source has asked for it, and holds no messages by it.
    pub(crate) fn is_ephemeral_copier(&self) -> bool {
        self.direct && self.sourcing
    }

    /// Whether it serves a mirror or a source. No limit counts it, and it shares a work queue with other consumers.
    pub(crate) fn copies(&self) -> bool {
        self.direct || self.sourcing
    }

    /// Whether clients see it among the consumers of its stream: all that can hold messages back for long.
    pub(crate) fn is_listed(&self) -> bool {
        !self.direct || self.is_durable()
    }

    /// The number of replicas that it shows and counts with, in a stream that has so many.
    pub(crate) fn replicas(&self, of_stream: usize) -> usize {
        usize::try_from(self.num_replicas).ok().filter(|own| *own > 0).map_or(of_stream, |own| own.min(of_stream))
    }

    /// The subjects of interest; none for all.
    pub(crate) fn filters(&self) -> impl Iterator<Item = &String> {
        Some(&self.filter_subject).filter(|filter| !filter.is_empty()).into_iter().chain(&self.filter_subjects)
    }

    /// As the engine understands it.
    pub(crate) fn engine(&self) -> consumer::Config {
        let count = |count: i64| u32::try_from(count).ok().and_then(NonZeroU32::new);
        let bytes = |bytes: u64| NonZeroU64::new(bytes);
        let defaults = consumer::Config::default();
        consumer::Config {
            start: match self.deliver_policy {
                DeliverPolicy::All => Start::All,
                DeliverPolicy::Last => Start::Last,
                DeliverPolicy::New => Start::New,
                DeliverPolicy::ByStartSequence => Start::Sequence(self.opt_start_seq),
                DeliverPolicy::ByStartTime => Start::Time(self.opt_start_time.0.unwrap_or(0)),
                DeliverPolicy::LastPerSubject => Start::LastPerSubject,
            },
            filters: self.filters().filter(|filter| *filter != ">").cloned().collect(),
            ack: match self.ack_policy {
                AckPolicy::None => consumer::AckPolicy::None,
                AckPolicy::All | AckPolicy::FlowControl => consumer::AckPolicy::All,
                AckPolicy::Explicit => consumer::AckPolicy::Explicit,
            },
            ack_wait_ns: match self.ack_policy {
                // Nothing comes again by itself: whoever answers has all that came before.
                AckPolicy::FlowControl => YEAR_NS,
                _ if self.ack_wait > 0 => self.ack_wait,
                _ => defaults.ack_wait_ns,
            },
            backoff_ns: self.backoff.clone(),
            max_deliver: count(self.max_deliver),
            max_ack_pending: count(self.max_ack_pending),
            pace: match self.replay_policy {
                ReplayPolicy::Instant => Pace::Instant,
                ReplayPolicy::Original => Pace::Original,
            },
            headers_only: self.headers_only,
            on_return: OnReturn::KeepDeadlines,
            counts: Counts::Kept,
            restart_deadline: RestartDeadline::FromDelivery,
            pause_until: self.pause_until.0,
            rate: bytes(self.rate_limit_bps / 8).map(|bytes_per_second| Rate {
                bytes_per_second,
                burst_bytes: NonZeroU64::new(BURST_BYTES).unwrap_or(NonZeroU64::MIN),
            }),
            inactive_threshold_ns: Some(self.inactive_threshold).filter(|time| *time > 0),
            max_waiting: count(self.max_waiting).unwrap_or(defaults.max_waiting),
            max_batch: count(self.max_batch),
            max_expires_ns: Some(self.max_expires).filter(|time| *time > 0),
            max_request_bytes: u64::try_from(self.max_bytes).ok().and_then(bytes),
            memory: self.mem_storage && !self.is_durable() || self.is_ephemeral_copier(),
            pins: self.priority_policy == PriorityPolicy::PinnedClient,
            copies: self.copies(),
            ..defaults
        }
    }

    /// Whether it is the ordered push consumer of a client library, which asks for no durability, and makes another one when
    /// heartbeats fail to come.
    pub(crate) fn is_ordered(&self) -> bool {
        let is_volatile = self.mem_storage && self.num_replicas == 1 && !self.is_durable() && !self.copies();
        is_volatile && self.is_push() && self.idle_heartbeat > 0 && self.ack_policy == AckPolicy::None
    }
}
