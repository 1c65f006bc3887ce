//! What one server has done with a traced message, and the document that tells it.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::io::Write;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::SystemTime;

use flate2::Compression;
use flate2::write::GzEncoder;
use serde::Serialize;
use serde_json::value::{RawValue, to_raw_value};

use super::headers::{self, HOP};
use crate::auth::AccountNo;
use crate::base::clock::timestamp;
use crate::base::version::COMPATIBLE_WITH;
use crate::shard::Config;
use crate::shard::connection::conn::Conn;
use crate::shard::service::StreamOutcome;
use crate::shard::snapshot::ConnKind;
use crate::wire::s2;

/// Some hundred receivers. A few bytes of a sender cause the event, and it is not slowed down for it.
const RECORD_BYTES_MAX: usize = 64 << 10;
const SERIALISES: &str = "plain strings and numbers always serialise";

/// The trace of one message, shared by the shards that handle it.
#[derive(Debug)]
pub(super) struct Trace {
    /// Where the event is published.
    pub(super) account: AccountNo,
    pub(super) destination: Box<[u8]>,
    /// The message is not delivered.
    pub(super) is_only: bool,
    /// Headers and size of the message as it came.
    pub(super) headers: Box<[u8]>,
    pub(super) size: usize,
    /// The links that have led here; empty on the sender's server.
    pub(super) hop: String,
    pub(super) ingress: Ingress,
    /// An event has to be a message that links and clients take.
    pub(super) max_payload: usize,
    pub(super) progress: Mutex<Progress>,
}

#[derive(Debug, Default)]
pub(super) struct Progress {
    /// Parts of the work that are not finished, beside one.
    other_parts: usize,
    hops: u32,
    refusal: Option<String>,
    records: Vec<Box<RawValue>>,
    record_bytes: usize,
    left_out: usize,
}

/// A connection, as records name it.
#[derive(Clone, Debug, Default, Serialize)]
pub(super) struct Party {
    kind: u8,
    cid: u64,
    #[serde(skip_serializing_if = "String::is_empty")]
    name: String,
}

#[derive(Debug, Serialize)]
pub(super) struct Ingress {
    pub(super) ts: String,
    #[serde(flatten)]
    pub(super) from: Party,
    pub(super) acc: String,
    pub(super) subj: String,
}

#[derive(Default, Serialize)]
pub(super) struct Egress<'a> {
    #[serde(flatten)]
    pub(super) to: Party,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) hop: Option<&'a str>,
    /// If it is another account than the sender's.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) acc: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) sub: Option<Cow<'a, str>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) queue: Option<Cow<'a, str>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) error: Option<&'a str>,
}

/// One step of a message behind its ingress.
#[derive(Serialize)]
#[serde(tag = "type")]
pub(super) enum Record<'a> {
    #[serde(rename = "sm")]
    Mapping { to: Cow<'a, str> },
    #[serde(rename = "se")]
    StreamExport { acc: &'a str, to: Cow<'a, str> },
    #[serde(rename = "si")]
    ServiceImport { acc: &'a str, from: Cow<'a, str>, to: Cow<'a, str> },
    #[serde(rename = "js")]
    Stream(StreamOutcome),
    #[serde(rename = "eg")]
    Egress(Egress<'a>),
}

#[derive(Serialize)]
struct Document<'a> {
    server: Server<'a>,
    request: Request<'a>,
    #[serde(skip_serializing_if = "Option::is_none")]
    hops: Option<u32>,
    events: Vec<Box<RawValue>>,
}

#[derive(Serialize)]
struct Server<'a> {
    name: &'a str,
    host: &'a str,
    id: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    cluster: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    domain: Option<&'a str>,
    ver: &'static str,
    #[serde(skip_serializing_if = "<[String]>::is_empty")]
    tags: &'a [String],
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    metadata: &'a BTreeMap<String, String>,
    jetstream: bool,
    /// What the server can do: 1 is JetStream.
    flags: u32,
    time: String,
}

#[derive(Serialize)]
struct Request<'a> {
    header: BTreeMap<Cow<'a, str>, Vec<Cow<'a, str>>>,
    msgsize: usize,
}

impl Party {
    pub(super) fn of(conn: &Conn) -> Self {
        let kind = match conn.role() {
            ConnKind::Client => 0,
            ConnKind::Route => 1,
            ConnKind::Gateway => 2,
            ConnKind::Leafnode => 4,
        };
        let name = match &conn.neighbour {
            Some(neighbour) => neighbour.descriptor.settings.server_name.clone(),
            None => conn.login.identity.as_ref().map(|identity| identity.name.clone()).unwrap_or_default(),
        };
        Self { kind, cid: conn.cid, name }
    }
}

impl Trace {
    fn progress(&self) -> MutexGuard<'_, Progress> {
        self.progress.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Another shard gets the message.
    pub(super) fn hand_on(&self) {
        self.progress().other_parts += 1;
    }

    /// A shard has done its part: the sender's, or one that it was handed to. `true` for the last of them.
    pub(super) fn finish(&self) -> bool {
        let mut progress = self.progress();
        let left = progress.other_parts.checked_sub(1);
        progress.other_parts = left.unwrap_or(0);
        left.is_none()
    }

    /// Counts a link behind which another event will be made; gives its name.
    pub(super) fn next_hop(&self) -> String {
        let mut progress = self.progress();
        progress.hops += 1;
        let dot = if self.hop.is_empty() { "" } else { "." };
        format!("{}{dot}{}", self.hop, progress.hops)
    }

    /// The message goes no further than its ingress.
    pub(super) fn refuse(&self, why: String) {
        self.progress().refusal = Some(why);
    }

    /// Adds a record. Records may fill half of the event, up to [`RECORD_BYTES_MAX`].
    pub(super) fn note(&self, record: &Record<'_>) {
        let mut progress = self.progress();
        if progress.left_out > 0 {
            return progress.left_out += 1;
        }
        let record = stamped(record);
        let bytes = progress.record_bytes + record.get().len() + 1;
        if bytes > RECORD_BYTES_MAX.min(self.max_payload / 2) {
            progress.left_out += 1;
        } else {
            progress.record_bytes = bytes;
            progress.records.push(record);
        }
    }

    /// The headers and the payload of the event; `None` if nothing of use fits into a message.
    pub(super) fn event(&self, config: &Config, cluster: Option<&str>) -> Option<(String, Vec<u8>)> {
        let Progress { hops, refusal, records, left_out, .. } = std::mem::take(&mut *self.progress());
        let mut events = vec![self.first_record(refusal)];
        events.extend(records);
        if left_out > 0 {
            let error = format!("{left_out} more records are left out, since the event would be too large");
            events.push(stamped(&Record::Egress(Egress { error: Some(&error), ..Egress::default() })));
        }
        let mut request = Request { header: BTreeMap::new(), msgsize: self.size };
        for (name, value) in headers::fields(&self.headers) {
            request.header.entry(text(name)).or_default().push(text(value));
        }
        let info = &config.info;
        let server = Server {
            name: &info.server_name,
            host: &info.host,
            id: &info.server_id,
            cluster,
            domain: info.domain.as_deref(),
            ver: COMPATIBLE_WITH,
            tags: &config.server_tags,
            metadata: &config.server_metadata,
            jetstream: info.jetstream,
            flags: info.jetstream.into(),
            time: timestamp(SystemTime::now()),
        };
        let mut document = Document { server, request, hops: (hops > 0).then_some(hops), events };
        self.encoded(&document).or_else(|| {
            // Tools put the events of a message together by this one.
            document.request.header.retain(|name, _| name == HOP);
            self.encoded(&document)
        })
    }

    fn first_record(&self, error: Option<String>) -> Box<RawValue> {
        #[derive(Serialize)]
        struct First<'a> {
            r#type: &'static str,
            #[serde(flatten)]
            ingress: &'a Ingress,
            #[serde(skip_serializing_if = "Option::is_none")]
            error: Option<String>,
        }
        to_raw_value(&First { r#type: "in", ingress: &self.ingress, error }).expect(SERIALISES)
    }

    /// A document compressed as the sender has asked; `None` if it is too large.
    fn encoded(&self, document: &Document<'_>) -> Option<(String, Vec<u8>)> {
        let plain = serde_json::to_vec(document).expect(SERIALISES);
        let accepted = headers::values(&self.headers, "Accept-Encoding").next().map(|names| text(names).to_lowercase());
        let (encoding, payload) = match accepted {
            None => (None, plain),
            Some(names) if names.contains("snappy") || names.contains("s2") => (Some("snappy"), s2::snappy(&plain)),
            Some(names) if names.contains("gzip") => (Some("gzip"), gzip(&plain)),
            Some(_) => (Some("identity"), plain),
        };
        let headers = encoding.map(|name| format!("NATS/1.0\r\nContent-Encoding: {name}\r\n\r\n")).unwrap_or_default();
        (headers.len() + payload.len() <= self.max_payload).then_some((headers, payload))
    }
}

fn stamped(record: &Record<'_>) -> Box<RawValue> {
    #[derive(Serialize)]
    struct Stamped<'a> {
        #[serde(flatten)]
        record: &'a Record<'a>,
        ts: String,
    }
    to_raw_value(&Stamped { record, ts: timestamp(SystemTime::now()) }).expect(SERIALISES)
}

fn gzip(plain: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(plain).and_then(|()| encoder.finish()).expect("writing to memory cannot fail")
}

pub(super) fn text(bytes: &[u8]) -> Cow<'_, str> {
    String::from_utf8_lossy(bytes)
}
