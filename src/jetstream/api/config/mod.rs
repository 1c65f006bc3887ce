//! The configurations of streams and consumers as JSON documents, and what they have to keep to.

pub(crate) mod consumer;
pub(crate) mod consumer_rules;
mod features;
pub(crate) mod origins;
pub(crate) mod queues;
mod session_store;
pub(crate) mod stream;
pub(crate) mod stream_rules;

use super::errors::ApiError;

/// One rule of a configuration.
pub(crate) fn refuse_if(is_broken: bool, error: ApiError) -> Result<(), ApiError> {
    if is_broken { Err(error) } else { Ok(()) }
}

/// One that has no error code of its own.
fn invalid_if(is_broken: bool, why: &'static str) -> Result<(), ApiError> {
    refuse_if(is_broken, ApiError::stream_config(why))
}
