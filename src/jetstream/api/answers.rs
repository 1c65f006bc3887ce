//! Answers: an object that begins with its type, then an error or what was asked for.

use std::collections::BTreeMap;

use serde::Serialize;
use serde_json::value::RawValue;

use super::config::consumer::ConsumerConfig;
use super::config::origins::StreamSourceInfo;
use super::config::stream::{StreamConfig, is_default};
use super::errors::{ApiError, STREAM_NOT_FOUND};
use super::time::WireTime;
use crate::config::jetstream::StorageLimits;

/// What the types of all answers begin with.
const TYPES: &str = "io.nats.jetstream.api.v1.";

/// An answer of a type, such as `stream_info_response`, with the members of `body`.
pub(crate) fn success(answer_type: &str, body: &impl Serialize) -> Vec<u8> {
    let mut answer = format!("{{\"type\":\"{TYPES}{answer_type}\"").into_bytes();
    let body = serde_json::to_vec(body).expect("plain strings and numbers always serialise");
    append_members(&mut answer, &body);
    answer
}

/// An answer that carries an error.
pub(crate) fn failure(answer_type: &str, error: &ApiError) -> Vec<u8> {
    let mut answer = format!("{{\"type\":\"{TYPES}{answer_type}\",\"error\":").into_bytes();
    serde_json::to_writer(&mut answer, error).expect("plain strings and numbers always serialise");
    // Members that the reference never leaves out.
    const PAGE: &str = "\"total\":0,\"offset\":0,\"limit\":0";
    let rest = match answer_type {
        "stream_names_response" => format!("{{{PAGE},\"streams\":null}}"),
        "stream_list_response" => format!("{{{PAGE},\"streams\":[]}}"),
        "consumer_names_response" | "consumer_list_response" => format!("{{{PAGE},\"consumers\":[]}}"),
        "stream_info_response" => format!("{{{PAGE}}}"),
        "stream_purge_response" => "{\"purged\":0}".to_owned(),
        "stream_restore_response" => "{\"deliver_subject\":\"\"}".to_owned(),
        "consumer_reset_response" => "{\"reset_seq\":0}".to_owned(),
        "consumer_pause_response" => format!("{{\"paused\":false,\"pause_until\":\"{}\"}}", WireTime(None).text()),
        _ => "{}".to_owned(),
    };
    append_members(&mut answer, rest.as_bytes());
    answer
}

/// What a publisher is told instead of an acknowledgement.
pub(crate) fn publish_failure(stream: &str, error: &ApiError) -> Vec<u8> {
    let error = serde_json::to_string(error).expect("plain strings and numbers always serialise");
    let name = serde_json::to_string(stream).expect("a string always serialises");
    format!("{{\"error\":{error},\"stream\":{name},\"seq\":0}}").into_bytes()
}

/// What becomes of a waiting answer to a request or a publish when its stream is deleted. Other replies have no form for errors.
pub(crate) fn after_deletion(answer: &[u8], stream: &str) -> Option<Vec<u8>> {
    let (member, rest) = str::from_utf8(answer).ok()?.strip_prefix("{\"")?.split_once("\":")?;
    match member {
        "type" => match rest.split('"').nth(1)?.strip_prefix(TYPES)? {
            // The meta group has committed these before the deletion.
            "stream_create_response" | "stream_update_response" => Some(answer.to_vec()),
            kind => Some(failure(kind, &STREAM_NOT_FOUND)),
        },
        "stream" | "error" => Some(publish_failure(stream, &STREAM_NOT_FOUND)),
        _ => None,
    }
}

/// Adds the members of an object to one that is not closed yet, and closes it.
fn append_members(answer: &mut Vec<u8>, object: &[u8]) {
    if object.len() > 2 {
        answer.push(b',');
    }
    answer.extend_from_slice(&object[1..]);
}

/// Nothing but the type.
#[derive(Serialize)]
pub(crate) struct Done {
    pub(crate) success: bool,
}

#[derive(Serialize)]
pub(crate) struct PurgeAnswer {
    pub(crate) success: bool,
    pub(crate) purged: u64,
}

/// Which part of a list this is.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub(crate) struct Page {
    pub(crate) total: usize,
    pub(crate) offset: usize,
    pub(crate) limit: usize,
}

impl Page {
    /// The page from `offset` on of a list of `total`.
    pub(crate) fn new(total: usize, offset: i64, limit: usize) -> Self {
        Self { total, offset: usize::try_from(offset).unwrap_or(0).min(total), limit }
    }
}

#[derive(Serialize)]
pub(crate) struct StreamNames {
    #[serde(flatten)]
    pub(crate) page: Page,
    /// `null` if there are none.
    pub(crate) streams: Option<Vec<String>>,
}

#[derive(Serialize)]
pub(crate) struct ConsumerNames {
    #[serde(flatten)]
    pub(crate) page: Page,
    pub(crate) consumers: Vec<String>,
}

#[derive(Serialize)]
pub(crate) struct ConsumerList<'a> {
    #[serde(flatten)]
    pub(crate) page: Page,
    pub(crate) consumers: Vec<ConsumerInfo<'a>>,
}

/// Subjects with their numbers of messages. A page has up to 100,000, so each is encoded in the step that finds it.
#[derive(Debug, Default)]
pub(crate) struct SubjectCounts {
    /// A JSON object without its closing brace, or nothing.
    json: Vec<u8>,
}

impl SubjectCounts {
    pub(crate) fn push(&mut self, subject: &[u8], count: u64) {
        self.json.push(if self.json.is_empty() { b'{' } else { b',' });
        serde_json::to_writer(&mut self.json, &String::from_utf8_lossy(subject)).expect("a string always serialises");
        self.json.push(b':');
        serde_json::to_writer(&mut self.json, &count).expect("a number always serialises");
    }

    /// The object; `None` if it has no subject.
    pub(crate) fn finish(mut self) -> Option<Box<RawValue>> {
        if self.json.is_empty() {
            return None;
        }
        self.json.push(b'}');
        let json = String::from_utf8(self.json).expect("JSON is UTF-8");
        Some(RawValue::from_string(json).expect("it was encoded here"))
    }
}

/// The state of a stream.
#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct StreamState {
    pub(crate) messages: u64,
    pub(crate) bytes: u64,
    pub(crate) first_seq: u64,
    pub(crate) first_ts: WireTime,
    pub(crate) last_seq: u64,
    pub(crate) last_ts: WireTime,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) num_subjects: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) subjects: Option<Box<RawValue>>,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) num_deleted: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) deleted: Option<Vec<u64>>,
    pub(crate) consumer_count: usize,
}

/// Who leads a stream, and who else has a replica of it.
#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct ClusterInfo<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) name: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) raft_group: Option<String>,
    #[serde(skip_serializing_if = "str::is_empty")]
    pub(crate) leader: &'a str,
    #[serde(skip_serializing_if = "WireTime::is_none")]
    pub(crate) leader_since: WireTime,
    /// Replication has connections of its own, which count as those of the system account.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) system_account: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) traffic_account: Option<&'a str>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) replicas: Vec<PeerInfo>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) desired: Option<Box<Desired<'a>>>,
}

impl ClusterInfo<'_> {
    /// What a consumer with this `num_replicas` shows of the servers of its stream.
    pub(crate) fn narrowed(mut self, num_replicas: i64) -> Self {
        self.replicas.truncate(usize::try_from(num_replicas - 1).unwrap_or(usize::MAX));
        self
    }
}

/// The servers that a stream is moving to.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Desired<'a> {
    pub(crate) created: WireTime,
    pub(crate) name: &'a str,
    pub(crate) replicas: Vec<DesiredPeer<'a>>,
    pub(crate) origin: DesiredOrigin,
}

#[derive(Clone, Debug, Serialize)]
pub(crate) struct DesiredPeer<'a> {
    pub(crate) name: &'a str,
    pub(crate) peer: String,
}

/// What the configuration of a stream had before its move.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct DesiredOrigin {
    pub(crate) replicas: i64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) placement: Option<super::config::stream::Placement>,
}

/// A member of a group, as another one sees it.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct PeerInfo {
    pub(crate) name: String,
    pub(crate) current: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) offline: bool,
    /// Nanoseconds since it was heard from.
    pub(crate) active: i64,
    /// Committed entries that it lacks.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) lag: u64,
    pub(crate) peer: String,
}

#[derive(Clone, Debug, Serialize)]
pub(crate) struct StreamInfo<'a> {
    #[serde(flatten)]
    pub(crate) page: Option<Page>,
    pub(crate) config: &'a StreamConfig,
    pub(crate) created: WireTime,
    pub(crate) state: StreamState,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) domain: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) cluster: Option<ClusterInfo<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) mirror: Option<StreamSourceInfo>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) sources: Vec<StreamSourceInfo>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) alternates: Vec<Alternate<'a>>,
    pub(crate) ts: WireTime,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) did_create: bool,
}

/// A stream that has the same messages as another.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Alternate<'a> {
    pub(crate) name: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) domain: Option<&'a str>,
    pub(crate) cluster: &'a str,
}

/// A place in a consumer's deliveries, and in the stream.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub(crate) struct SequencePair {
    pub(crate) consumer_seq: u64,
    pub(crate) stream_seq: u64,
    #[serde(skip_serializing_if = "WireTime::is_none")]
    pub(crate) last_active: WireTime,
}

#[derive(Clone, Debug, Serialize)]
pub(crate) struct ConsumerInfo<'a> {
    pub(crate) stream_name: &'a str,
    pub(crate) name: &'a str,
    pub(crate) created: WireTime,
    pub(crate) config: &'a ConsumerConfig,
    pub(crate) delivered: SequencePair,
    pub(crate) ack_floor: SequencePair,
    pub(crate) num_ack_pending: u64,
    pub(crate) num_redelivered: u64,
    pub(crate) num_waiting: u64,
    pub(crate) num_pending: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) cluster: Option<ClusterInfo<'a>>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) push_bound: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) paused: bool,
    /// Nanoseconds.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) pause_remaining: i64,
    pub(crate) ts: WireTime,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) priority_groups: Option<[GroupState<'a>; 1]>,
}

/// A priority group, and the client that gets its messages.
#[derive(Clone, Copy, Debug, Serialize)]
pub(crate) struct GroupState<'a> {
    pub(crate) group: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) pinned_client_id: Option<&'a str>,
    pub(crate) pinned_ts: WireTime,
}

/// An answer that says nothing but that it is done.
#[derive(Serialize)]
pub(crate) struct Nothing {}

/// Whether a consumer rests, and how long.
#[derive(Clone, Copy, Debug, Serialize)]
pub(crate) struct PauseAnswer {
    pub(crate) paused: bool,
    pub(crate) pause_until: WireTime,
    /// Nanoseconds.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) pause_remaining: i64,
}

/// What an account has, and may have.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct AccountInfo<'a> {
    #[serde(flatten)]
    pub(crate) all: TierInfo,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) domain: Option<&'a str>,
    pub(crate) api: ApiUsage,
    /// The same by the number of replicas, where limits depend on that.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) tiers: BTreeMap<String, TierInfo>,
}

/// What there is of some streams, and may be.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub(crate) struct TierInfo {
    pub(crate) memory: i64,
    pub(crate) storage: i64,
    pub(crate) reserved_memory: i64,
    pub(crate) reserved_storage: i64,
    pub(crate) streams: usize,
    pub(crate) consumers: i64,
    pub(crate) limits: StorageLimits,
}

/// Requests of an account.
#[derive(Clone, Copy, Debug, Serialize)]
pub(crate) struct ApiUsage {
    pub(crate) level: u32,
    pub(crate) total: u64,
    pub(crate) errors: u64,
}

/// A message in JSON.
#[derive(Serialize)]
pub(crate) struct StoredMessage {
    pub(crate) subject: String,
    pub(crate) seq: u64,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) hdrs: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) data: String,
    pub(crate) time: WireTime,
}

#[derive(Serialize)]
pub(crate) struct MessageAnswer {
    pub(crate) message: StoredMessage,
}

#[cfg(test)]
mod tests {
    use super::super::errors;
    use super::*;

    #[test]
    fn envelopes() {
        let text = |bytes: Vec<u8>| String::from_utf8(bytes).unwrap();
        assert_eq!(
            text(success("stream_delete_response", &Done { success: true })),
            r#"{"type":"io.nats.jetstream.api.v1.stream_delete_response","success":true}"#
        );
        assert_eq!(
            text(failure("stream_purge_response", &errors::STREAM_NOT_FOUND)),
            "{\"type\":\"io.nats.jetstream.api.v1.stream_purge_response\",\"error\":{\"code\":404,\"err_code\":10059,\
             \"description\":\"stream not found\"},\"purged\":0}"
        );
        let names = StreamNames { page: Page::new(0, 3, 1024), streams: None };
        assert_eq!(
            text(success("stream_names_response", &names)),
            r#"{"type":"io.nats.jetstream.api.v1.stream_names_response","total":0,"offset":0,"limit":1024,"streams":null}"#
        );
    }
}
