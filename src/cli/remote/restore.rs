//! Sends the data of a snapshot to Leat.

use std::time::Duration;

use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::client::Client;
use super::error::{Cause, Error, Result};
use crate::jetstream::api::errors::STREAM_NAME_IN_USE;
use crate::wire::client::OwnedMessage;

const CHUNK_BYTES_MAX: usize = 256 << 10;
/// The error code of a restore whose name is taken.
const RESTORING: u16 = 10130;

/// A restore that Leat has begun.
pub(crate) struct Restore<'a> {
    target: &'a Client,
    call: String,
    subject: String,
}

#[derive(Deserialize)]
struct Begun {
    deliver_subject: String,
}

impl<'a> Restore<'a> {
    pub(crate) async fn begin(
        target: &'a Client,
        name: &str,
        config: &impl Serialize,
        limit: Duration,
    ) -> Result<Self> {
        let call = format!("STREAM.RESTORE.{name}");
        match target.call_once::<Begun>(&call, &json!({ "config": config, "state": {} }), limit).await {
            // A restore that was interrupted keeps the name for some seconds.
            Err(error) if [STREAM_NAME_IN_USE.err_code, RESTORING].map(Cause::Refused).contains(&error.cause) => {
                Err(Error::unavailable(error.text))
            }
            outcome => Ok(Self { target, call, subject: outcome?.deliver_subject }),
        }
    }

    pub(crate) async fn send(&self, bytes: &[u8], limit: Duration) -> Result<()> {
        for chunk in bytes.chunks(chunk_bytes(self.target)) {
            self.ask(chunk, limit).await?;
        }
        Ok(())
    }

    pub(crate) async fn end(self, limit: Duration) -> Result<()> {
        self.ask(b"", limit).await
    }

    /// Frees the name at once. If this does not arrive, Leat does so by itself.
    pub(crate) async fn cancel(self) {
        self.target.publish(&OwnedMessage { subject: self.subject.into(), ..OwnedMessage::default() }).await;
        let _ = self.target.flush().await;
    }

    async fn ask(&self, chunk: &[u8], limit: Duration) -> Result<()> {
        let answer = self.target.request(&self.subject, "", chunk, limit).await?.payload;
        if answer.is_empty() && !chunk.is_empty() {
            return Ok(());
        }
        self.target.read_answer::<IgnoredAny>(&self.call, &answer).map(drop)
    }
}

pub(crate) fn chunk_bytes(target: &Client) -> usize {
    target.info().max_payload.clamp(1, CHUNK_BYTES_MAX)
}
