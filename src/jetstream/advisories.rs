//! What is published when something happens to streams, consumers and messages, for whoever listens.

use serde::Serialize;

use super::Server;
use super::api::answers::{PeerInfo, StreamState};
use super::api::time::WireTime;
use super::audit::Audit;
use super::home::Context;
use crate::auth::AccountNo;
use crate::base::clock::{Clock, Time};
use crate::shard::service::{Letter, Outbox};
use crate::storage::consumer::Touched;

/// Characters of an advisory's id.
const ID_CHARS: usize = 22;

/// What all advisories say of the server.
#[derive(Clone, Copy, Debug)]
pub(super) struct Issuer<'a> {
    now: &'a Clock,
    domain: Option<&'a str>,
}

impl<'a> Issuer<'a> {
    pub(super) fn new(now: &'a Clock, server: &'a Server) -> Self {
        Self { now, domain: server.options.domain.as_deref() }
    }

    fn of(context: &Context<'a>) -> Self {
        Self::new(context.now, context.server)
    }
}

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

    fn post(&self, out: &mut Outbox) {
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

#[derive(Serialize)]
struct Body<'a, T> {
    r#type: String,
    id: String,
    timestamp: WireTime,
    stream: &'a str,
    #[serde(flatten)]
    more: T,
    #[serde(skip_serializing_if = "Option::is_none")]
    domain: Option<&'a str>,
}

#[derive(Serialize)]
struct StreamAction<'a> {
    action: &'a str,
}

#[derive(Serialize)]
struct ConsumerAction<'a> {
    consumer: &'a str,
    action: &'a str,
}

#[derive(Serialize)]
struct Pause<'a> {
    consumer: &'a str,
    paused: bool,
    pause_until: WireTime,
}

#[derive(Serialize)]
struct MaxDeliveries<'a> {
    consumer: &'a str,
    stream_seq: u64,
    deliveries: u32,
}

#[derive(Serialize)]
struct Refused<'a> {
    consumer: &'a str,
    consumer_seq: u64,
    stream_seq: u64,
    deliveries: u32,
}

#[derive(Serialize)]
struct Acknowledged<'a> {
    consumer: &'a str,
    consumer_seq: u64,
    stream_seq: u64,
    /// Nanoseconds since the delivery.
    ack_time: i64,
    deliveries: u32,
}

#[derive(Serialize)]
struct Terminated<'a> {
    consumer: &'a str,
    consumer_seq: u64,
    stream_seq: u64,
    deliveries: u32,
    #[serde(skip_serializing_if = "str::is_empty")]
    reason: &'a str,
}

#[derive(Serialize)]
struct Pinned<'a> {
    account: &'a str,
    consumer: &'a str,
    group: &'a str,
    pinned_id: &'a str,
}

#[derive(Serialize)]
struct Unpinned<'a> {
    account: &'a str,
    consumer: &'a str,
    group: &'a str,
    reason: &'a str,
}

#[derive(Serialize)]
struct BatchAbandoned<'a> {
    batch: &'a str,
    reason: &'a str,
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

/// Who has asked.
#[derive(Serialize)]
struct Client {
    acc: String,
}

fn client(server: &Server, account: AccountNo) -> Client {
    Client { acc: server.accounts.get(account).map_or_else(String::new, |account| account.name.to_string()) }
}

#[derive(Serialize)]
struct SnapshotBegun<'a> {
    state: &'a StreamState,
    client: Client,
}

#[derive(Serialize)]
struct RestoreBegun {
    client: Client,
}

#[derive(Serialize)]
struct Transferred {
    start: WireTime,
    end: WireTime,
    #[serde(skip_serializing_if = "Option::is_none")]
    bytes: Option<u64>,
    client: Client,
}

impl Transferred {
    fn new(context: &Context<'_>, account: AccountNo, start: Time, bytes: Option<u64>) -> Self {
        let (start, end) = (WireTime(Some(start)), WireTime(Some(context.now.time())));
        Self { start, end, bytes, client: client(context.server, account) }
    }
}

/// The id of an event.
pub(crate) fn new_id() -> String {
    std::iter::repeat_with(fastrand::alphanumeric).take(ID_CHARS).collect()
}

fn advisory(
    issuer: Issuer<'_>,
    account: AccountNo,
    (subject, kind): (&str, &str),
    stream: &str,
    more: impl Serialize,
) -> Advisory {
    event(issuer, account, (&format!("ADVISORY.{subject}"), &format!("advisory.v1.{kind}")), stream, more)
}

fn event(
    issuer: Issuer<'_>,
    account: AccountNo,
    (subject, kind): (&str, &str),
    stream: &str,
    more: impl Serialize,
) -> Advisory {
    let body = Body {
        r#type: format!("io.nats.jetstream.{kind}"),
        id: new_id(),
        timestamp: WireTime(Some(issuer.now.time())),
        stream,
        more,
        domain: issuer.domain,
    };
    let payload = serde_json::to_vec(&body).expect("plain strings and numbers always serialise");
    Advisory { account, subject: format!("$JS.EVENT.{subject}"), payload }
}

/// What an audit says beside the request: the description of the client comes between the two parts.
#[derive(Serialize)]
struct AuditAdvisory<'a> {
    r#type: &'static str,
    id: String,
    timestamp: WireTime,
    server: &'a str,
    #[serde(flatten)]
    audit: &'a Audit<'a>,
    #[serde(skip_serializing_if = "Option::is_none")]
    domain: Option<&'a str>,
}

/// That of a request which has been answered, without its client.
pub(super) fn audit(now: &Clock, server: &Server, audit: &Audit<'_>) -> String {
    let advisory = AuditAdvisory {
        r#type: "io.nats.jetstream.advisory.v1.api_audit",
        id: new_id(),
        timestamp: WireTime(Some(now.time())),
        server: &server.name,
        audit,
        domain: server.options.domain.as_deref(),
    };
    serde_json::to_string(&advisory).expect("plain strings and numbers always serialise")
}

/// A stream has come, changed or gone.
pub(super) fn stream(context: &Context<'_>, account: AccountNo, stream: &str, event: StreamEvent) -> Advisory {
    let (event, action) = match event {
        StreamEvent::Created => ("CREATED", "create"),
        StreamEvent::Updated => ("UPDATED", "modify"),
        StreamEvent::Deleted => ("DELETED", "delete"),
    };
    let subject = format!("STREAM.{event}.{stream}");
    advisory(Issuer::of(context), account, (&subject, "stream_action"), stream, StreamAction { action })
}

/// A stream or a consumer has a new leader, or has lost its quorum.
pub(super) fn leadership(context: &mut Context<'_>, account: AccountNo, stream: &str, of: Leadership<'_>) {
    let event = if of.leader.is_some() { "LEADER_ELECTED" } else { "QUORUM_LOST" };
    let (asset, name) =
        of.consumer.map_or(("STREAM", stream.to_owned()), |name| ("CONSUMER", format!("{stream}.{name}")));
    let (subject, kind) = (format!("{asset}.{event}.{name}"), format!("{asset}_{event}").to_lowercase());
    advisory(Issuer::of(context), account, (&subject, &kind), stream, of).post(context.out);
}

/// A stream is being sent to a client.
pub(super) fn snapshot_begun(context: &mut Context<'_>, account: AccountNo, stream: &str, state: &StreamState) {
    let more = SnapshotBegun { state, client: client(context.server, account) };
    let subject = format!("STREAM.SNAPSHOT_CREATE.{stream}");
    advisory(Issuer::of(context), account, (&subject, "snapshot_create"), stream, more).post(context.out);
}

/// A stream has been sent.
pub(super) fn snapshot_ended(context: &mut Context<'_>, account: AccountNo, stream: &str, start: Time) {
    let more = Transferred::new(context, account, start, None);
    let subject = format!("STREAM.SNAPSHOT_COMPLETE.{stream}");
    advisory(Issuer::of(context), account, (&subject, "snapshot_complete"), stream, more).post(context.out);
}

/// A stream is coming in.
pub(super) fn restore_begun(context: &Context<'_>, account: AccountNo, stream: &str) -> Advisory {
    let more = RestoreBegun { client: client(context.server, account) };
    let subject = format!("STREAM.RESTORE_CREATE.{stream}");
    advisory(Issuer::of(context), account, (&subject, "restore_create"), stream, more)
}

/// A stream has come in.
pub(super) fn restore_ended(
    context: &Context<'_>,
    account: AccountNo,
    stream: &str,
    start: Time,
    bytes: u64,
) -> Advisory {
    let more = Transferred::new(context, account, start, Some(bytes));
    let subject = format!("STREAM.RESTORE_COMPLETE.{stream}");
    advisory(Issuer::of(context), account, (&subject, "restore_complete"), stream, more)
}

/// A batch will not be stored.
pub(super) fn batch_abandoned(context: &mut Context<'_>, account: AccountNo, stream: &str, id: &[u8], reason: &str) {
    let subject = format!("STREAM.BATCH_ABANDONED.{stream}");
    let more = BatchAbandoned { batch: &String::from_utf8_lossy(id), reason };
    advisory(Issuer::of(context), account, (&subject, "stream_batch_abandoned"), stream, more).post(context.out);
}

/// A consumer has come or gone.
pub(super) fn consumer(
    context: &Context<'_>,
    account: AccountNo,
    stream: &str,
    consumer: &str,
    event: &str,
    action: &str,
) -> Advisory {
    let subject = format!("CONSUMER.{event}.{stream}.{consumer}");
    let more = ConsumerAction { consumer, action };
    advisory(Issuer::of(context), account, (&subject, "consumer_action"), stream, more)
}

/// A consumer begins to rest, or goes on.
pub(super) fn pause(
    context: &Context<'_>,
    account: AccountNo,
    stream: &str,
    consumer: &str,
    paused: bool,
    pause_until: WireTime,
) -> Advisory {
    let subject = format!("CONSUMER.PAUSE.{stream}.{consumer}");
    let more = Pause { consumer, paused, pause_until };
    advisory(Issuer::of(context), account, (&subject, "consumer_pause"), stream, more)
}

/// A message has been delivered as often as it may be.
pub(super) fn max_deliveries(
    issuer: Issuer<'_>,
    out: &mut Outbox,
    account: AccountNo,
    stream: &str,
    consumer: &str,
    stream_seq: u64,
    deliveries: u32,
) {
    let subject = format!("CONSUMER.MAX_DELIVERIES.{stream}.{consumer}");
    advisory(issuer, account, (&subject, "max_deliver"), stream, MaxDeliveries { consumer, stream_seq, deliveries })
        .post(out);
}

/// A client wants a message to come again.
pub(super) fn refused(
    context: &mut Context<'_>,
    account: AccountNo,
    stream: &str,
    consumer: &str,
    stream_seq: u64,
    Touched { consumer_seq, deliveries }: Touched,
) {
    let subject = format!("CONSUMER.MSG_NAKED.{stream}.{consumer}");
    let more = Refused { consumer, consumer_seq, stream_seq, deliveries };
    advisory(Issuer::of(context), account, (&subject, "nak"), stream, more).post(context.out);
}

/// One of the acknowledgements that are measured: how long it took.
pub(super) fn acknowledged(
    context: &mut Context<'_>,
    account: AccountNo,
    stream: &str,
    consumer: &str,
    stream_seq: u64,
    Touched { consumer_seq, deliveries }: Touched,
    ack_time: i64,
) {
    let subject = format!("METRIC.CONSUMER.ACK.{stream}.{consumer}");
    let more = Acknowledged { consumer, consumer_seq, stream_seq, ack_time, deliveries };
    event(Issuer::of(context), account, (&subject, "metric.v1.consumer_ack"), stream, more).post(context.out);
}

/// A message does not come again although nobody has dealt with it. `whose` are account, stream and consumer.
pub(super) fn terminated(
    issuer: Issuer<'_>,
    out: &mut Outbox,
    whose: (AccountNo, &str, &str),
    stream_seq: u64,
    Touched { consumer_seq, deliveries }: Touched,
    reason: &[u8],
) {
    let (account, stream, consumer) = whose;
    let subject = format!("CONSUMER.MSG_TERMINATED.{stream}.{consumer}");
    let reason = &*String::from_utf8_lossy(reason);
    let more = Terminated { consumer, consumer_seq, stream_seq, deliveries, reason };
    advisory(issuer, account, (&subject, "terminated"), stream, more).post(out);
}

/// A priority group.
#[derive(Clone, Copy, Debug)]
pub(super) struct GroupOf<'a> {
    pub(super) account: AccountNo,
    pub(super) account_name: &'a str,
    pub(super) stream: &'a str,
    pub(super) consumer: &'a str,
    pub(super) group: &'a str,
}

/// One client gets all messages of a consumer from now on.
pub(super) fn pinned(issuer: Issuer<'_>, out: &mut Outbox, of: &GroupOf<'_>, pinned_id: &str) {
    let GroupOf { account, account_name, stream, consumer, group } = *of;
    let subject = format!("CONSUMER.PINNED.{stream}.{consumer}");
    let more = Pinned { account: account_name, consumer, group, pinned_id };
    advisory(issuer, account, (&subject, "consumer_group_pinned"), stream, more).post(out);
}

/// That is over.
pub(super) fn unpinned(issuer: Issuer<'_>, out: &mut Outbox, of: &GroupOf<'_>, reason: &str) {
    let GroupOf { account, account_name, stream, consumer, group } = *of;
    let subject = format!("CONSUMER.UNPINNED.{stream}.{consumer}");
    let more = Unpinned { account: account_name, consumer, group, reason };
    advisory(issuer, account, (&subject, "consumer_group_unpinned"), stream, more).post(out);
}
