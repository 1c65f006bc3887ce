//! Bodies of small requests.

use serde::Deserialize;

use super::config::consumer::{ConsumerConfig, PriorityPolicy};
use super::config::stream::{Placement, StreamConfig};
use super::document::{Document, Inner, tidy};
use super::time::WireTime;

/// A page of a list of streams, and what is to be on it.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct PageRequest {
    pub(crate) offset: i64,
    /// Only streams with subjects that this overlaps.
    pub(crate) subject: String,
}

impl Document for PageRequest {}

/// A page of a list of consumers.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct ConsumerPageRequest {
    pub(crate) offset: i64,
}

impl Document for ConsumerPageRequest {}

/// Who is to lead next.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct StepDownRequest {
    pub(crate) placement: Option<Placement>,
}

impl Document for StepDownRequest {
    const SPECIAL: &[(&str, Inner)] = &[("placement", Inner::Object(tidy::<Placement>))];
}

/// Names a server.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct PeerRequest {
    /// Its name; in a request about a stream also its id.
    pub(crate) peer: String,
    pub(crate) peer_id: String,
}

impl Document for PeerRequest {}

/// Which replica of a stream is to move, and further tags for its new server.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct MoveRequest {
    pub(crate) server: String,
    pub(crate) tags: Vec<String>,
}

impl Document for MoveRequest {
    const SPECIAL: &[(&str, Inner)] = &[("cluster", Inner::Any), ("domain", Inner::Any)];
}

/// The servers that a cluster is to go on without. Only with `force` does it.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct RecoverRequest {
    pub(crate) lost: Vec<String>,
    pub(crate) force: bool,
}

impl Document for RecoverRequest {}

/// How many servers are to be enough for a meta leader.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct RescueRequest {
    pub(crate) quorum_needed: i64,
}

impl Document for RescueRequest {}

/// What is to be told of a stream.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct StreamInfoRequest {
    pub(crate) offset: i64,
    pub(crate) deleted_details: bool,
    pub(crate) subjects_filter: String,
}

impl Document for StreamInfoRequest {}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct PurgeRequest {
    pub(crate) seq: u64,
    pub(crate) filter: String,
    pub(crate) keep: u64,
}

impl Document for PurgeRequest {}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct DeleteMessageRequest {
    pub(crate) seq: u64,
    pub(crate) no_erase: bool,
}

impl Document for DeleteMessageRequest {}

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

impl Document for GetRequest {}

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

impl Document for CreateConsumerRequest {
    const SPECIAL: &[(&str, Inner)] = &[("config", Inner::Object(tidy::<ConsumerConfig>))];
}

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
impl Document for SnapshotRequest {
    const SPECIAL: &[(&str, Inner)] = &[("jsck", Inner::Any)];
}

/// The stream that is to be made from a snapshot. Its state comes with the data.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct RestoreRequest {
    pub(crate) config: StreamConfig,
}

impl Document for RestoreRequest {
    const SPECIAL: &[(&str, Inner)] = &[("config", Inner::Object(tidy::<StreamConfig>)), ("state", Inner::Any)];
}

/// Until when a consumer is to rest; not any longer if there is no time.
#[derive(Clone, Copy, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct PauseRequest {
    pub(crate) pause_until: WireTime,
}

impl Document for PauseRequest {}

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

impl Document for NextRequest {}

/// Lets the client of a priority group go.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct UnpinRequest {
    pub(crate) group: String,
}

impl Document for UnpinRequest {}

/// Lets a consumer begin again.
#[derive(Clone, Copy, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct ResetRequest {
    /// Where; behind what is acknowledged if it is 0.
    pub(crate) seq: u64,
}

impl Document for ResetRequest {}
