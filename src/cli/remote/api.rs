//! The requests to JetStream that the commands make.

use std::time::Duration;

use data_encoding::BASE64;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde::{Deserialize, Deserializer};
use serde_json::{Value, json};

use super::client::Client;
use super::error::{Cause, Error, Result, retry, unless};
use crate::jetstream::api::archive::{ArchiveEntry, Place};
use crate::jetstream::api::config::origins::StreamSource;
use crate::jetstream::api::errors::{CONSUMER_NOT_FOUND, STREAM_NOT_FOUND, UNAVAILABLE};
use crate::jetstream::api::time::WireTime;

const FIRST_TIMEOUT: Duration = Duration::from_secs(10);
const NO_MESSAGE: u16 = 10037;
/// The only server of a stream in a cluster is away.
const STREAM_OFFLINE: u16 = 10118;

#[derive(Clone, Debug, Deserialize)]
pub(crate) struct StreamInfo {
    /// Untyped, so that an update of the origin keeps the settings that Leat does not know.
    pub(crate) config: Value,
    pub(crate) created: WireTime,
    pub(crate) state: StreamState,
    pub(crate) mirror: Option<OriginInfo>,
    pub(crate) sources: Option<Vec<OriginInfo>>,
}

/// How a stream gets on with one that it copies.
#[derive(Clone, Debug, Deserialize)]
pub(crate) struct OriginInfo {
    #[serde(flatten)]
    pub(crate) origin: StreamSource,
    pub(crate) lag: u64,
    /// The last message that was taken from a source. Older servers do not tell it.
    pub(crate) seq: Option<u64>,
    /// Nanoseconds since a message or a heartbeat came; negative for never.
    pub(crate) active: i64,
    pub(crate) error: Option<Value>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct StreamState {
    pub(crate) messages: u64,
    pub(crate) bytes: u64,
    pub(crate) first_seq: u64,
    pub(crate) last_seq: u64,
    pub(crate) last_ts: WireTime,
    pub(crate) num_deleted: u64,
    /// In ascending order, if they were asked for.
    pub(crate) deleted: Vec<u64>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct ConsumerInfo {
    pub(crate) name: String,
    pub(crate) created: WireTime,
    pub(crate) config: Value,
    pub(crate) delivered: Place,
    pub(crate) ack_floor: Place,
    pub(crate) num_ack_pending: u64,
    pub(crate) num_pending: u64,
}

#[derive(Debug, Deserialize)]
pub(crate) struct StoredMessage {
    pub(crate) seq: u64,
    pub(crate) time: WireTime,
    pub(crate) subject: String,
    #[serde(default, rename = "hdrs", deserialize_with = "from_base64")]
    pub(crate) headers: Vec<u8>,
    #[serde(default, rename = "data", deserialize_with = "from_base64")]
    pub(crate) payload: Vec<u8>,
}

/// The error in an answer, or in the acknowledgement of a publish.
#[derive(Debug, Deserialize)]
pub(crate) struct Failure {
    pub(crate) error: Refusal,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Refusal {
    pub(crate) err_code: u16,
    pub(crate) description: String,
}

#[derive(Deserialize)]
struct Got {
    message: StoredMessage,
}

/// A page of names of streams, or of consumers.
#[derive(Deserialize)]
struct Page<T> {
    total: usize,
    #[serde(alias = "streams")]
    consumers: Option<Vec<T>>,
    /// Those whose servers have not answered.
    missing: Option<Vec<String>>,
}

impl StoredMessage {
    pub(crate) fn entry(&self) -> ArchiveEntry<'_> {
        let Self { seq, time, ref subject, ref headers, ref payload } = *self;
        ArchiveEntry { name: subject.as_bytes(), time: time.0.unwrap_or(0), seq, headers, payload }
    }
}

impl Client {
    /// Sends a request once. `call` is what follows `$JS.API.`, and a body of `null` is none.
    pub(crate) async fn call_once<T: DeserializeOwned>(&self, call: &str, body: &Value, limit: Duration) -> Result<T> {
        let body = if body.is_null() { String::new() } else { body.to_string() };
        let answer = self.request(&format!("$JS.API.{call}"), "", body.as_bytes(), limit).await?;
        self.read_answer(call, &answer.payload)
    }

    pub(crate) fn read_answer<T: DeserializeOwned>(&self, call: &str, answer: &[u8]) -> Result<T> {
        let about = |why: &dyn std::fmt::Display| format!("{}: {call}: {why}", self.side());
        // Most answers are messages, which are parsed only once this way.
        let may_fail = memchr::memmem::find(answer, b"\"error\"").is_some();
        if may_fail && let Ok(Failure { error }) = serde_json::from_slice(answer) {
            let is_passing = [UNAVAILABLE.err_code, STREAM_OFFLINE].contains(&error.err_code);
            let cause = if is_passing { Cause::Unavailable } else { Cause::Refused(error.err_code) };
            return Err(Error { cause, text: about(&error.description) });
        }
        serde_json::from_slice(answer).map_err(|error| about(&error).into())
    }

    /// Repeats a request until it is answered.
    pub(crate) async fn call<T: DeserializeOwned>(&self, call: &str, body: &Value) -> Result<T> {
        retry(async |limit| self.call_once(call, body, limit).await).await
    }

    /// Fails at once without JetStream, where other requests would be repeated for long.
    pub(crate) async fn check_jetstream(&self) -> Result<()> {
        match self.call_once::<IgnoredAny>("INFO", &Value::Null, FIRST_TIMEOUT).await {
            Err(error) if error.cause == Cause::NoResponders => {
                Err(format!("{} has no JetStream for this user", self.side()).into())
            }
            Err(error) if error.cause != Cause::Unavailable => Err(error),
            _ => Ok(()),
        }
    }

    /// The names of all streams, or of those that take messages on a subject.
    pub(crate) async fn stream_names(&self, subject: Option<&str>) -> Result<Vec<String>> {
        self.pages("STREAM.NAMES", subject.map_or(json!({}), |subject| json!({ "subject": subject }))).await
    }

    pub(crate) async fn find_stream(&self, name: &str) -> Result<Option<StreamInfo>> {
        unless(STREAM_NOT_FOUND.err_code, self.stream(name).await)
    }

    pub(crate) async fn stream(&self, name: &str) -> Result<StreamInfo> {
        self.call(&format!("STREAM.INFO.{name}"), &Value::Null).await
    }

    /// The state of a stream with the numbers of its deleted messages.
    pub(crate) async fn detailed_state(&self, name: &str) -> Result<StreamState> {
        let info: StreamInfo = self.call(&format!("STREAM.INFO.{name}"), &json!({ "deleted_details": true })).await?;
        Ok(info.state)
    }

    pub(crate) async fn update_stream(&self, name: &str, config: &Value) -> Result<()> {
        self.call::<IgnoredAny>(&format!("STREAM.UPDATE.{name}"), config).await.map(drop)
    }

    /// The first message with this number or a later one.
    pub(crate) async fn message_from(&self, stream: &str, seq: u64, limit: Duration) -> Result<Option<StoredMessage>> {
        self.match_from(stream, ">", seq, limit).await
    }

    /// The same among those that match a filter.
    pub(crate) async fn match_from(
        &self,
        stream: &str,
        filter: &str,
        seq: u64,
        limit: Duration,
    ) -> Result<Option<StoredMessage>> {
        let (call, body) = (format!("STREAM.MSG.GET.{stream}"), json!({ "seq": seq, "next_by_subj": filter }));
        Ok(unless(NO_MESSAGE, self.call_once::<Got>(&call, &body, limit).await)?.map(|got| got.message))
    }

    pub(crate) async fn consumers(&self, stream: &str) -> Result<Vec<ConsumerInfo>> {
        self.pages(&format!("CONSUMER.LIST.{stream}"), json!({})).await
    }

    /// The stream need not exist either.
    pub(crate) async fn has_consumer(&self, stream: &str, consumer: &str) -> Result<bool> {
        let info = self.call::<IgnoredAny>(&format!("CONSUMER.INFO.{stream}.{consumer}"), &Value::Null).await;
        Ok(unless(STREAM_NOT_FOUND.err_code, unless(CONSUMER_NOT_FOUND.err_code, info))?.flatten().is_some())
    }

    /// Pauses a consumer, or lets it go on. It may be gone.
    pub(crate) async fn pause(&self, stream: &str, consumer: &str, until: WireTime) -> Result<()> {
        let body = if until.is_none() { json!({}) } else { json!({ "pause_until": until }) };
        let paused = self.call::<IgnoredAny>(&format!("CONSUMER.PAUSE.{stream}.{consumer}"), &body).await;
        unless(CONSUMER_NOT_FOUND.err_code, paused).map(drop)
    }

    pub(crate) async fn delete_consumer(&self, stream: &str, consumer: &str) -> Result<()> {
        let deleted = self.call::<IgnoredAny>(&format!("CONSUMER.DELETE.{stream}.{consumer}"), &Value::Null).await;
        unless(CONSUMER_NOT_FOUND.err_code, deleted).map(drop)
    }

    async fn pages<T: DeserializeOwned>(&self, call: &str, mut body: Value) -> Result<Vec<T>> {
        retry(async |limit| {
            let (mut all, mut total) = (Vec::new(), None);
            loop {
                body["offset"] = json!(all.len());
                let page: Page<T> = self.call_once(call, &body, limit).await?;
                let incomplete = |why| Err(Error::unavailable(format!("{}: {call}: {why}", self.side())));
                if let Some(missing) = page.missing.filter(|missing| !missing.is_empty()) {
                    return incomplete(format!("no answer for {}", missing.join(", ")));
                }
                // The next page would leave one out, or repeat one.
                if *total.get_or_insert(page.total) != page.total {
                    return incomplete("the list keeps changing".to_owned());
                }
                let before = all.len();
                all.extend(page.consumers.unwrap_or_default());
                if all.len() >= page.total || all.len() == before {
                    return Ok(all);
                }
            }
        })
        .await
    }
}

fn from_base64<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<u8>, D::Error> {
    BASE64.decode(String::deserialize(deserializer)?.as_bytes()).map_err(serde::de::Error::custom)
}
