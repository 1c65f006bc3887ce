//! What events and answers look like.

use std::collections::BTreeMap;
use std::time::SystemTime;

use serde::Serialize;

use crate::auth::UserInfo;
use crate::auth::rights::permissions::Permissions;
use crate::base::clock::timestamp;
use crate::base::version::COMPATIBLE_WITH;
use crate::jetstream::advisories::new_id;
use crate::monitor::Facts;
use crate::monitor::go_json::{self, is_default};
use crate::monitor::pages::accstatz::Amount;
use crate::monitor::pages::routez::Rules;
use crate::shard::snapshot::ConnSnapshot;
use crate::shard::system::ConnEvent;
use crate::wire::tls::ocsp::CertificateInfo;

/// A document on one line.
pub(super) fn text(document: &impl Serialize) -> Vec<u8> {
    go_json::compact(document).expect("plain strings and numbers always serialise")
}

/// The server that a message comes from.
#[derive(Serialize)]
pub(super) struct Origin {
    name: String,
    host: String,
    id: String,
    #[serde(skip_serializing_if = "is_default")]
    cluster: String,
    #[serde(skip_serializing_if = "is_default")]
    domain: String,
    ver: &'static str,
    #[serde(skip_serializing_if = "is_default")]
    tags: Vec<String>,
    #[serde(skip_serializing_if = "is_default")]
    metadata: BTreeMap<String, String>,
    jetstream: bool,
    /// What the server can do: 1 is JetStream.
    flags: u32,
    /// Counts its messages. Other servers complain of one that comes out of order.
    seq: u64,
    time: String,
}

impl Origin {
    pub(super) fn new(facts: &Facts, seq: u64) -> Self {
        let jetstream = facts.options.jetstream.is_some();
        Self {
            name: facts.server_name.clone(),
            host: facts.host.clone(),
            id: facts.server_id.clone(),
            cluster: facts.cluster_name().to_owned(),
            domain: facts.domain().to_owned(),
            ver: COMPATIBLE_WITH,
            tags: facts.options.server_tags.clone(),
            metadata: BTreeMap::from_iter(facts.options.server_metadata.clone()),
            jetstream,
            flags: u32::from(jetstream),
            seq,
            time: timestamp(SystemTime::now()),
        }
    }
}

/// An event with a schema.
#[derive(Serialize)]
pub(super) struct Advisory<T> {
    r#type: String,
    id: String,
    timestamp: String,
    server: Origin,
    #[serde(flatten)]
    body: T,
}

impl<T> Advisory<T> {
    pub(super) fn new(schema: &str, server: Origin, body: T) -> Self {
        let r#type = format!("io.nats.server.advisory.v1.{schema}");
        Self { r#type, id: new_id(), timestamp: server.time.clone(), server, body }
    }
}

/// The event of a connection that has begun or ended.
#[derive(Serialize)]
pub(super) struct ConnDocument<'a> {
    client: Client<'a>,
    #[serde(flatten)]
    end: Option<End<'a>>,
}

#[derive(Serialize)]
struct End<'a> {
    /// By the client.
    sent: Amount,
    received: Amount,
    reason: &'a str,
}

#[derive(Serialize)]
struct Client<'a> {
    start: String,
    host: String,
    id: u64,
    acc: &'a str,
    #[serde(flatten)]
    user: &'a UserInfo,
    #[serde(skip_serializing_if = "is_default")]
    name: &'a str,
    #[serde(skip_serializing_if = "is_default")]
    lang: &'a str,
    #[serde(skip_serializing_if = "is_default")]
    ver: &'a str,
    /// Nanoseconds.
    #[serde(skip_serializing_if = "is_default")]
    rtt: Option<u128>,
    #[serde(skip_serializing_if = "is_default")]
    stop: Option<String>,
    kind: &'static str,
    #[serde(skip_serializing_if = "is_default")]
    client_type: Option<&'static str>,
}

impl<'a> ConnDocument<'a> {
    pub(super) fn advisory(server: Origin, ConnEvent { conn, user, reason, .. }: &'a ConnEvent) -> Advisory<Self> {
        let client = Client {
            start: timestamp(conn.start.label),
            host: conn.ip(),
            id: conn.cid,
            acc: &conn.account,
            user,
            name: &conn.name,
            lang: &conn.lang,
            ver: &conn.version,
            rtt: conn.stop.map(|stop| match conn.rtt_ns {
                // As for a client that is let in: CONNECT is the answer to INFO.
                0 => stop.since(conn.start).as_nanos(),
                rtt => rtt.into(),
            }),
            stop: conn.stop.map(|stop| timestamp(stop.label)),
            kind: conn.kind.name(),
            client_type: conn.client_type(),
        };
        let (sent, received) = (Amount::received(conn.flow), Amount::sent(conn.flow));
        let end = reason.as_deref().or(conn.reason).map(|reason| End { sent, received, reason });
        Advisory::new(if end.is_some() { "client_disconnect" } else { "client_connect" }, server, Self { client, end })
    }
}

/// The event of a peer that OCSP has refused, or of the certificate in its chain that is the cause.
#[derive(Serialize)]
pub(super) struct OcspDocument<'a> {
    #[serde(skip_serializing_if = "is_default")]
    pub(super) kind: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) link: Option<&'a CertificateInfo>,
    pub(super) peer: &'a CertificateInfo,
    pub(super) reason: &'a str,
}

/// Who a client is, as it is told itself.
#[derive(Serialize)]
pub(super) struct UserDocument<'a> {
    user: &'a str,
    account: &'a str,
    account_name: &'a str,
    #[serde(skip_serializing_if = "is_default")]
    user_name: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    permissions: Option<Rights>,
    /// Nanoseconds that are left.
    #[serde(skip_serializing_if = "is_default")]
    expires: i64,
}

#[derive(Serialize)]
struct Rights {
    publish: Rules,
    subscribe: Rules,
    #[serde(skip_serializing_if = "Option::is_none")]
    responses: Option<Responses>,
}

/// -1 is no limit.
#[derive(Serialize)]
struct Responses {
    max: i64,
    ttl: i64,
}

impl<'a> UserDocument<'a> {
    pub(super) fn new(conn: &'a ConnSnapshot) -> Self {
        let nanos = |time: std::time::Duration| i64::try_from(time.as_nanos()).unwrap_or(i64::MAX);
        let rights = |rules: &Permissions| {
            let [publish, subscribe] = rules.listed().each_ref().map(Rules::from);
            let responses = rules
                .responses
                .map(|may| Responses { max: may.messages.map_or(-1, i64::from), ttl: may.expires.map_or(-1, nanos) });
            Rights { publish, subscribe, responses }
        };
        let user = conn.token_user.as_deref();
        Self {
            user: conn.authorized_user.as_deref().unwrap_or_default(),
            account: &conn.account,
            account_name: &conn.name_tag,
            user_name: user.map_or("", |user| &user.name),
            permissions: conn.permissions.as_deref().map(rights),
            expires: user.and_then(|user| user.expires?.duration_since(SystemTime::now()).ok()).map_or(0, nanos),
        }
    }
}
