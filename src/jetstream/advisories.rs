//! What is published when something happens to streams, consumers and messages, for whoever listens.

use serde::Serialize;

use super::Server;
use super::api::answers::{PeerInfo, StreamState};
use super::api::time::WireTime;
use super::home::Context;
use crate::auth::AccountNo;
use crate::base::clock::{Clock, Time};
use crate::shard::service::{Letter, Outbox};

/// Characters of an advisory's id.
const ID_CHARS: usize = 22;

/// An advisory that is ready to be published. One that tells of a change waits for the commit of that.
#[derive(Debug)]
#[must_use]
pub(super) struct Advisory {
    account: AccountNo,
    subject: String,
    pub(super) payload: Vec<u8>,
}

impl Advisory {
    pub(super) fn letter(&self) -> Letter<'_> {
        Letter { payload_bytes: self.payload.len(), ..Letter::publication(self.account, self.subject.as_bytes()) }
    }

    pub(super) fn post(&self, out: &mut Outbox) {
        out.post(&self.letter(), |bytes| bytes.extend_from_slice(&self.payload));
    }
}

/// What has happened to a stream.
#[derive(Clone, Copy, Debug)]
pub(super) enum StreamEvent {
    Created,
    Updated,
    Deleted,
}

/// What has happened to a consumer or one of its messages, with the members that its advisory has for that.
#[derive(Clone, Copy, Serialize)]
#[serde(untagged)]
pub(super) enum ConsumerEvent<'a> {
    /// It has come or gone.
    Changed { action: ConsumerAction },
    /// It begins to rest, or goes on.
    Pause { paused: bool, pause_until: WireTime },
    /// A message has been delivered as often as it may be.
    MaxDeliveries { stream_seq: u64, deliveries: u32 },
    /// A client wants a message to come again.
    Refused { consumer_seq: u64, stream_seq: u64, deliveries: u32 },
    /// One of the acknowledgements that are measured has come, `ack_time` nanoseconds after the delivery.
    Acknowledged { consumer_seq: u64, stream_seq: u64, ack_time: i64, deliveries: u32 },
    /// A message does not come again although nobody has dealt with it.
    Terminated {
        consumer_seq: u64,
        stream_seq: u64,
        deliveries: u32,
        #[serde(skip_serializing_if = "str::is_empty")]
        reason: &'a str,
    },
    /// One client of a priority group gets all messages from now on.
    Pinned {
        #[serde(skip)]
        account: &'a str,
        group: &'a str,
        pinned_id: &'a str,
    },
    /// That is over.
    Unpinned {
        #[serde(skip)]
        account: &'a str,
        group: &'a str,
        reason: &'a str,
    },
}

#[derive(Clone, Copy, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum ConsumerAction {
    Create,
    Delete,
}

/// The members of a stream's group, and its leader unless it has none.
#[derive(Clone, Copy, Serialize)]
pub(super) struct Leadership<'a> {
    /// For the system account.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) account: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) consumer: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) leader: Option<&'a str>,
    pub(super) replicas: &'a [PeerInfo],
}

/// The members of the other advisories about a stream.
#[derive(Serialize)]
#[serde(untagged)]
enum StreamDetails<'a> {
    Changed { action: &'a str },
    BatchAbandoned { batch: &'a str, reason: &'a str },
    SnapshotBegun { state: &'a StreamState, client: Client },
    SnapshotEnded { start: WireTime, end: WireTime, client: Client },
    RestoreBegun { client: Client },
    RestoreEnded { start: WireTime, end: WireTime, bytes: u64, client: Client },
}

/// Who has asked.
#[derive(Serialize)]
struct Client {
    acc: String,
}

fn client(server: &Server, account: AccountNo) -> Client {
    Client { acc: server.accounts.get(account).map_or_else(String::new, |account| account.name.to_string()) }
}

/// What all advisories have.
#[derive(Serialize)]
struct Envelope<'a, T> {
    r#type: String,
    id: String,
    timestamp: WireTime,
    #[serde(flatten)]
    body: T,
    #[serde(skip_serializing_if = "Option::is_none")]
    domain: Option<&'a str>,
}

/// The body of one about a stream or its consumer.
#[derive(Serialize)]
struct Body<'a, T> {
    stream: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    account: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    consumer: Option<&'a str>,
    #[serde(flatten)]
    more: T,
}

/// The id of an event.
pub(crate) fn new_id() -> String {
    std::iter::repeat_with(fastrand::alphanumeric).take(ID_CHARS).collect()
}

/// An advisory as JSON, with the members of `body`.
pub(super) fn document(now: &Clock, server: &Server, kind: &str, body: impl Serialize) -> String {
    let (timestamp, domain) = (WireTime(Some(now.time())), server.options.domain.as_deref());
    let envelope = Envelope { r#type: format!("io.nats.jetstream.{kind}"), id: new_id(), timestamp, body, domain };
    serde_json::to_string(&envelope).expect("plain strings and numbers always serialise")
}

fn advisory(
    context: &Context<'_>,
    account: AccountNo,
    (subject, kind): (&str, &str),
    stream: &str,
    more: impl Serialize,
) -> Advisory {
    let body = Body { stream, account: None, consumer: None, more };
    let payload = document(context.now, context.server, &format!("advisory.v1.{kind}"), body).into_bytes();
    Advisory { account, subject: format!("$JS.EVENT.ADVISORY.{subject}"), payload }
}

/// A stream has come, changed or gone.
pub(super) fn stream(context: &Context<'_>, account: AccountNo, stream: &str, event: StreamEvent) -> Advisory {
    let (event, action) = match event {
        StreamEvent::Created => ("CREATED", "create"),
        StreamEvent::Updated => ("UPDATED", "modify"),
        StreamEvent::Deleted => ("DELETED", "delete"),
    };
    let subject = format!("STREAM.{event}.{stream}");
    advisory(context, account, (&subject, "stream_action"), stream, StreamDetails::Changed { action })
}

/// A stream or a consumer has a new leader, or has lost its quorum.
pub(super) fn leadership(context: &mut Context<'_>, account: AccountNo, stream: &str, of: Leadership<'_>) {
    let event = if of.leader.is_some() { "LEADER_ELECTED" } else { "QUORUM_LOST" };
    let (asset, name) =
        of.consumer.map_or(("STREAM", stream.to_owned()), |name| ("CONSUMER", format!("{stream}.{name}")));
    let (subject, kind) = (format!("{asset}.{event}.{name}"), format!("{asset}_{event}").to_lowercase());
    advisory(context, account, (&subject, &kind), stream, of).post(context.out);
}

/// A stream is being sent to a client.
pub(super) fn snapshot_begun(context: &mut Context<'_>, account: AccountNo, stream: &str, state: &StreamState) {
    let more = StreamDetails::SnapshotBegun { state, client: client(context.server, account) };
    let subject = format!("STREAM.SNAPSHOT_CREATE.{stream}");
    advisory(context, account, (&subject, "snapshot_create"), stream, more).post(context.out);
}

/// A stream has been sent.
pub(super) fn snapshot_ended(context: &mut Context<'_>, account: AccountNo, stream: &str, start: Time) {
    let (start, end) = (WireTime(Some(start)), WireTime(Some(context.now.time())));
    let more = StreamDetails::SnapshotEnded { start, end, client: client(context.server, account) };
    let subject = format!("STREAM.SNAPSHOT_COMPLETE.{stream}");
    advisory(context, account, (&subject, "snapshot_complete"), stream, more).post(context.out);
}

/// A stream is coming in.
pub(super) fn restore_begun(context: &Context<'_>, account: AccountNo, stream: &str) -> Advisory {
    let more = StreamDetails::RestoreBegun { client: client(context.server, account) };
    let subject = format!("STREAM.RESTORE_CREATE.{stream}");
    advisory(context, account, (&subject, "restore_create"), stream, more)
}

/// A stream has come in.
pub(super) fn restore_ended(
    context: &Context<'_>,
    account: AccountNo,
    stream: &str,
    start: Time,
    bytes: u64,
) -> Advisory {
    let (start, end) = (WireTime(Some(start)), WireTime(Some(context.now.time())));
    let more = StreamDetails::RestoreEnded { start, end, bytes, client: client(context.server, account) };
    let subject = format!("STREAM.RESTORE_COMPLETE.{stream}");
    advisory(context, account, (&subject, "restore_complete"), stream, more)
}

/// A batch will not be stored.
pub(super) fn batch_abandoned(context: &mut Context<'_>, account: AccountNo, stream: &str, id: &[u8], reason: &str) {
    let subject = format!("STREAM.BATCH_ABANDONED.{stream}");
    let more = StreamDetails::BatchAbandoned { batch: &String::from_utf8_lossy(id), reason };
    advisory(context, account, (&subject, "stream_batch_abandoned"), stream, more).post(context.out);
}

/// Something has happened to a consumer, which is named with its account and its stream.
pub(super) fn consumer(
    now: &Clock,
    server: &Server,
    (account, stream, consumer): (AccountNo, &str, &str),
    event: ConsumerEvent<'_>,
) -> Advisory {
    let (subject, kind, account_name) = match event {
        ConsumerEvent::Changed { action: ConsumerAction::Create } => ("CREATED", "consumer_action", None),
        ConsumerEvent::Changed { action: ConsumerAction::Delete } => ("DELETED", "consumer_action", None),
        ConsumerEvent::Pause { .. } => ("PAUSE", "consumer_pause", None),
        ConsumerEvent::MaxDeliveries { .. } => ("MAX_DELIVERIES", "max_deliver", None),
        ConsumerEvent::Refused { .. } => ("MSG_NAKED", "nak", None),
        ConsumerEvent::Acknowledged { .. } => ("ACK", "consumer_ack", None),
        ConsumerEvent::Terminated { .. } => ("MSG_TERMINATED", "terminated", None),
        ConsumerEvent::Pinned { account, .. } => ("PINNED", "consumer_group_pinned", Some(account)),
        ConsumerEvent::Unpinned { account, .. } => ("UNPINNED", "consumer_group_unpinned", Some(account)),
    };
    let is_metric = matches!(event, ConsumerEvent::Acknowledged { .. });
    let (prefix, family) = if is_metric { ("METRIC", "metric") } else { ("ADVISORY", "advisory") };
    let body = Body { stream, account: account_name, consumer: Some(consumer), more: event };
    let payload = document(now, server, &format!("{family}.v1.{kind}"), body).into_bytes();
    Advisory { account, subject: format!("$JS.EVENT.{prefix}.CONSUMER.{subject}.{stream}.{consumer}"), payload }
}
