//! The answers of an origin's API, as far as a copier reads them.

use serde::Deserialize;

use super::Mail;
use crate::base::clock::Time;
use crate::config::jetstream::is_valid_name;
use crate::jetstream::api::config::origins::{IDENTITY_HEADER, is_identity};
use crate::jetstream::api::config::stream::RetentionPolicy;
use crate::jetstream::api::config::stream_rules::NAME_BYTES_MAX;
use crate::jetstream::api::errors::ApiError;
use crate::wire::headers::header_value;

/// An answer about a stream or a consumer.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Answer {
    pub(super) error: Option<ApiError>,
    pub(super) config: Config,
    /// When the stream or the consumer was created.
    pub(super) created: String,
    pub(super) state: State,
    /// The name of the consumer.
    pub(super) name: String,
    delivered: Delivered,
    pub(super) num_pending: u64,
    /// The identity of the consumer's stream, from a header; empty if the origin does not tell it.
    #[serde(skip)]
    pub(super) identity: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Config {
    pub(super) retention: RetentionPolicy,
    pub(super) ack_policy: String,
    pub(super) sourcing: bool,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct State {
    pub(super) first_seq: u64,
    pub(super) last_seq: u64,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Delivered {
    consumer_seq: u64,
    stream_seq: u64,
}

impl Answer {
    /// `None` for what is no answer.
    pub(super) fn parse(mail: &Mail<'_>) -> Option<Self> {
        let answer: Self = serde_json::from_slice(mail.payload).ok()?;
        // The name goes into subjects and into the store. The origin may have added to it.
        if !answer.name.is_empty() && (!is_valid_name(&answer.name) || answer.name.len() > 2 * NAME_BYTES_MAX) {
            return None;
        }
        let identity = header_value(mail.headers, IDENTITY_HEADER).filter(|text| is_identity(text)).unwrap_or_default();
        Some(Self { identity: String::from_utf8_lossy(identity).into_owned(), ..answer })
    }

    pub(super) fn created_at(&self) -> Option<Time> {
        self.created.parse::<jiff::Timestamp>().ok()?.as_nanosecond().try_into().ok()
    }

    /// The message behind which the consumer begins; `None` if it has begun already.
    pub(super) fn floor(&self) -> Option<u64> {
        (self.delivered.consumer_seq == 0).then_some(self.delivered.stream_seq)
    }
}
