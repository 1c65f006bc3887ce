//! Bodies of small requests.

use serde::Deserialize;

use super::config::consumer::{CONSUMER, ConsumerConfig, PriorityPolicy};
use super::config::stream::{PLACEMENT, Placement, STREAM, StreamConfig};
use super::document::{Inner, Members};
use super::time::WireTime;

const fn any(names: &'static [(&'static str, Inner)]) -> Members {
    Members(names)
}

/// A page of a list, and what is to be on it.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct PageRequest {
    pub(crate) offset: i64,
    /// Only streams with subjects that this overlaps.
    pub(crate) subject: String,
}

/// Of lists of streams.
pub(crate) const PAGE: Members = any(&[("offset", Inner::Any), ("subject", Inner::Any)]);
/// Of lists of consumers.
pub(crate) const CONSUMER_PAGE: Members = any(&[("offset", Inner::Any)]);

/// Who is to lead next.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct StepDownRequest {
    pub(crate) placement: Option<Placement>,
}

pub(crate) const STEP_DOWN: Members = any(&[("placement", Inner::Object(&PLACEMENT))]);

/// Names a server.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct PeerRequest {
    /// Its name; in a request about a stream also its id.
    pub(crate) peer: String,
    pub(crate) peer_id: String,
}

pub(crate) const PEER: Members = any(&[("peer", Inner::Any), ("peer_id", Inner::Any)]);

/// Which replica of a stream is to move, and further tags for its new server.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct MoveRequest {
    pub(crate) server: String,
    pub(crate) tags: Vec<String>,
}

pub(crate) const MOVE: Members =
    any(&[("server", Inner::Any), ("cluster", Inner::Any), ("domain", Inner::Any), ("tags", Inner::Any)]);

/// The servers that a cluster is to go on without. Only with `force` does it.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct RecoverRequest {
    pub(crate) lost: Vec<String>,
    pub(crate) force: bool,
}

pub(crate) const RECOVER: Members = any(&[("lost", Inner::Any), ("force", Inner::Any)]);

/// How many servers are to be enough for a meta leader.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct RescueRequest {
    pub(crate) quorum_needed: i64,
}

pub(crate) const RESCUE: Members = any(&[("quorum_needed", Inner::Any)]);

/// What is to be told of a stream.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct StreamInfoRequest {
    pub(crate) offset: i64,
    pub(crate) deleted_details: bool,
    pub(crate) subjects_filter: String,
}

pub(crate) const STREAM_INFO: Members =
    any(&[("offset", Inner::Any), ("deleted_details", Inner::Any), ("subjects_filter", Inner::Any)]);

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct PurgeRequest {
    pub(crate) seq: u64,
    pub(crate) filter: String,
    pub(crate) keep: u64,
}

pub(crate) const PURGE: Members = any(&[("seq", Inner::Any), ("filter", Inner::Any), ("keep", Inner::Any)]);

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct DeleteMessageRequest {
    pub(crate) seq: u64,
    pub(crate) no_erase: bool,
}

pub(crate) const DELETE_MESSAGE: Members = any(&[("seq", Inner::Any), ("no_erase", Inner::Any)]);

/// Which message.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct GetRequest {
    pub(crate) seq: u64,
    pub(crate) last_by_subj: String,
    pub(crate) next_by_subj: String,
    pub(crate) batch: i64,
    pub(crate) max_bytes: i64,
    pub(crate) start_time: WireTime,
    pub(crate) multi_last: Vec<String>,
    pub(crate) up_to_seq: u64,
    pub(crate) up_to_time: WireTime,
    pub(crate) no_hdr: bool,
}

impl GetRequest {
    /// Whether it says which messages are wanted.
    pub(crate) fn selects(&self) -> bool {
        let subjects = [&self.last_by_subj, &self.next_by_subj];
        self.seq > 0
            || !self.start_time.is_none()
            || !self.multi_last.is_empty()
            || subjects.iter().any(|subject| !subject.is_empty())
    }
}

pub(crate) const GET: Members = any(&[
    ("seq", Inner::Any),
    ("last_by_subj", Inner::Any),
    ("next_by_subj", Inner::Any),
    ("batch", Inner::Any),
    ("max_bytes", Inner::Any),
    ("start_time", Inner::Any),
    ("multi_last", Inner::Any),
    ("up_to_seq", Inner::Any),
    ("up_to_time", Inner::Any),
    ("no_hdr", Inner::Any),
]);

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct CreateConsumerRequest {
    pub(crate) stream_name: String,
    pub(crate) config: ConsumerConfig,
    pub(crate) action: Action,
    pub(crate) pedantic: bool,
}

/// What is to become of a consumer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Action {
    /// It is made, or changed if there is one.
    #[default]
    #[serde(rename = "")]
    CreateOrUpdate,
    Create,
    Update,
}

pub(crate) const CREATE_CONSUMER: Members = any(&[
    ("stream_name", Inner::Any),
    ("config", Inner::Object(&CONSUMER)),
    ("action", Inner::Any),
    ("pedantic", Inner::Any),
]);

/// Where a stream is to be sent, and how.
#[derive(Clone, Debug, Deserialize)]
#[serde(default)]
pub(crate) struct SnapshotRequest {
    pub(crate) deliver_subject: String,
    pub(crate) no_consumers: bool,
    pub(crate) chunk_size: i64,
    /// Bytes that may be under way.
    pub(crate) window_size: i64,
}

impl Default for SnapshotRequest {
    fn default() -> Self {
        Self { deliver_subject: String::new(), no_consumers: false, chunk_size: 0, window_size: 8 << 20 }
    }
}

impl SnapshotRequest {
    pub(crate) fn chunk_bytes(&self) -> usize {
        if self.chunk_size == 0 { 128 << 10 } else { self.chunk_size.clamp(1 << 10, 1 << 20) as usize }
    }
}

/// Messages are always checked: `jsck` asks for that.
pub(crate) const SNAPSHOT: Members = any(&[
    ("deliver_subject", Inner::Any),
    ("no_consumers", Inner::Any),
    ("chunk_size", Inner::Any),
    ("window_size", Inner::Any),
    ("jsck", Inner::Any),
]);

/// The stream that is to be made from a snapshot. Its state comes with the data.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct RestoreRequest {
    pub(crate) config: StreamConfig,
}

pub(crate) const RESTORE: Members = any(&[("config", Inner::Object(&STREAM)), ("state", Inner::Any)]);

/// Until when a consumer is to rest; not any longer if there is no time.
#[derive(Clone, Copy, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct PauseRequest {
    pub(crate) pause_until: WireTime,
}

pub(crate) const PAUSE: Members = any(&[("pause_until", Inner::Any)]);

/// A pull request.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct NextRequest {
    pub(crate) batch: i64,
    pub(crate) expires: i64,
    pub(crate) max_bytes: i64,
    pub(crate) no_wait: bool,
    pub(crate) idle_heartbeat: i64,
    pub(crate) priority: i64,
    pub(crate) min_pending: i64,
    pub(crate) min_ack_pending: i64,
    /// The client that messages are pinned to.
    pub(crate) id: String,
    pub(crate) group: String,
}

impl NextRequest {
    /// What is wrong with requests that concern priority groups.
    pub(crate) fn priority_error(&self, config: &ConsumerConfig) -> Option<&'static str> {
        let policy = config.priority_policy;
        if policy != PriorityPolicy::None && self.group.is_empty() {
            return Some("Priority Group missing");
        }
        if policy != PriorityPolicy::None && !config.priority_groups.contains(&self.group) {
            return Some("Invalid Priority Group");
        }
        if !(0..=9).contains(&self.priority) {
            return Some("Priority must be between 0 and 9");
        }
        if policy != PriorityPolicy::Overflow && (self.min_pending != 0 || self.min_ack_pending != 0) {
            return Some("Not a Overflow Priority consumer");
        }
        let is_pinned = policy == PriorityPolicy::PinnedClient;
        (!is_pinned && !self.id.is_empty()).then_some("Not a Pinned Client Priority consumer")
    }
}

pub(crate) const NEXT: Members = any(&[
    ("batch", Inner::Any),
    ("expires", Inner::Any),
    ("max_bytes", Inner::Any),
    ("no_wait", Inner::Any),
    ("idle_heartbeat", Inner::Any),
    ("priority", Inner::Any),
    ("min_pending", Inner::Any),
    ("min_ack_pending", Inner::Any),
    ("id", Inner::Any),
    ("group", Inner::Any),
]);

/// Lets the client of a priority group go.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct UnpinRequest {
    pub(crate) group: String,
}

pub(crate) const UNPIN: Members = any(&[("group", Inner::Any)]);

/// Lets a consumer begin again.
#[derive(Clone, Copy, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct ResetRequest {
    /// Where; behind what is acknowledged if it is 0.
    pub(crate) seq: u64,
}

pub(crate) const RESET: Members = any(&[("seq", Inner::Any)]);
