//! The answers of an origin's API, as far as a sourcer reads them.

use serde::Deserialize;
use serde_json::Value;

use crate::jetstream::api::config::stream::RetentionPolicy;
use crate::jetstream::api::errors::ApiError;

/// What an answer about a stream or a consumer tells.
#[derive(Default, Deserialize)]
pub(super) struct Told {
    error: Option<ToldError>,
    config: Option<Value>,
    created: Option<String>,
    pub(super) state: Option<ToldState>,
    /// The name of the consumer.
    pub(super) name: Option<String>,
}

#[derive(Clone, Copy, Deserialize)]
pub(super) struct ToldState {
    pub(super) first_seq: u64,
    pub(super) last_seq: u64,
}

#[derive(Deserialize)]
struct ToldError {
    code: u16,
    err_code: u16,
    description: String,
}

impl Told {
    pub(super) fn error(&self) -> Option<ApiError> {
        let ToldError { code, err_code, ref description } = *self.error.as_ref()?;
        Some(ApiError { code, err_code, description: description.clone().into() })
    }

    pub(super) fn retention(&self) -> Option<RetentionPolicy> {
        serde_json::from_value(self.config.as_ref()?["retention"].clone()).ok()
    }

    /// What tells the stream from others that had its name before.
    pub(super) fn life(&self) -> Option<String> {
        let hash = xxhash_rust::xxh3::xxh3_64(self.created.as_ref()?.as_bytes()) as u32;
        Some(format!("{hash:08x}"))
    }

    pub(super) fn acknowledges_by_flow(&self) -> bool {
        self.config.as_ref().is_some_and(|config| config["ack_policy"] == "flow_control")
    }
}
