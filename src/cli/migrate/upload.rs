//! Sends archives to Leat: the empty one that creates a copy, and those that fill it.

use std::time::Duration;

use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::time::{Instant, sleep};

use crate::cli::remote::api::StoredMessage;
use crate::cli::remote::client::Client;
use crate::cli::remote::error::{Cause, Error, Result, retry};
use crate::jetstream::api::archive::{ArchiveEntry, ArchiveWriter, ArchivedConsumer, CONSUMERS, REMOVAL, STATE};
use crate::jetstream::api::config::consumer::ConsumerConfig;
use crate::jetstream::api::config::stream::StreamConfig;
use crate::jetstream::api::errors::STREAM_NAME_IN_USE;
use crate::jetstream::api::time::WireTime;
use crate::jetstream::feed::Reply;
use crate::wire::client::OwnedMessage;

/// An archive is sent when it has so many entries or bytes. Each waits for one flush.
const ENTRIES_MAX: usize = 8192;
const BYTES_MAX: usize = 4 << 20;
const CHUNK_BYTES_MAX: usize = 256 << 10;
const BUSY_PAUSE: Duration = Duration::from_millis(1);
/// The error code of a restore whose name is taken.
const RESTORING: u16 = 10130;

/// Changes of a copy that are yet to be sent.
pub(super) struct Archive {
    writer: ArchiveWriter,
    entries: usize,
    bytes: usize,
}

/// A restore that Leat has begun.
pub(super) struct Restore<'a> {
    target: &'a Client,
    call: String,
    subject: String,
}

#[derive(Deserialize)]
struct Begun {
    deliver_subject: String,
}

impl Archive {
    pub(super) fn new() -> Self {
        Self { writer: ArchiveWriter::new(), entries: 0, bytes: 0 }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.entries == 0
    }

    pub(super) fn is_full(&self) -> bool {
        self.entries >= ENTRIES_MAX || self.bytes >= BYTES_MAX
    }

    pub(super) fn add_message(&mut self, message: &StoredMessage) {
        self.add(&message.entry());
    }

    pub(super) fn add_removal(&mut self, seq: u64) {
        self.add(&ArchiveEntry { name: REMOVAL, payload: &seq.to_le_bytes(), ..ArchiveEntry::default() });
    }

    pub(super) fn add_consumer(&mut self, name: &str, consumer: &ArchivedConsumer<ConsumerConfig>) {
        self.add_document(&[CONSUMERS, name.as_bytes()].concat(), consumer);
    }

    pub(super) fn add_document(&mut self, name: &[u8], document: &impl Serialize) {
        self.add(&ArchiveEntry { name, payload: json!(document).to_string().as_bytes(), ..ArchiveEntry::default() });
    }

    /// Sends what it has to the subjects that begin with `feed`, and is empty then. Returns when Leat has committed that.
    pub(super) async fn send(&mut self, target: &Client, feed: &str) -> Result<()> {
        if self.is_empty() {
            return Ok(());
        }
        let bytes = std::mem::replace(self, Self::new()).into_bytes();
        retry(async |limit| {
            let mut offset = 0;
            for chunk in bytes.chunks(chunk_bytes(target)) {
                let mut reply = ask(target, feed, offset, chunk, limit).await?;
                offset += chunk.len();
                let deadline = Instant::now() + limit;
                while reply == Reply::Busy && Instant::now() < deadline {
                    sleep(BUSY_PAUSE).await;
                    reply = ask(target, feed, offset, b"", limit).await?;
                }
                match reply {
                    Reply::Taken => {}
                    Reply::Busy | Reply::Lost => return Err(Error::unavailable("Leat does not get on with the copy")),
                    Reply::Ended => return Err("somebody else has changed the copy in Leat".into()),
                    Reply::Refused(why) => return Err(format!("Leat refuses: {why}").into()),
                }
            }
            Ok(())
        })
        .await
    }

    fn add(&mut self, entry: &ArchiveEntry<'_>) {
        self.writer.add(entry);
        self.entries += 1;
        self.bytes += entry.name.len() + entry.headers.len() + entry.payload.len();
    }

    fn into_bytes(mut self) -> Vec<u8> {
        self.writer.finish();
        self.writer.take(self.writer.ready())
    }
}

impl<'a> Restore<'a> {
    pub(super) async fn begin(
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

    pub(super) async fn send(&self, bytes: &[u8], limit: Duration) -> Result<()> {
        for chunk in bytes.chunks(chunk_bytes(self.target)) {
            self.ask(chunk, limit).await?;
        }
        Ok(())
    }

    pub(super) async fn end(self, limit: Duration) -> Result<()> {
        self.ask(b"", limit).await
    }

    /// Frees the name at once. If this does not arrive, Leat does so by itself.
    pub(super) async fn cancel(self) {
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

/// Creates an empty stream. Only a restore can give it the origin's time of creation, by which its copies know it.
pub(super) async fn create(target: &Client, config: &StreamConfig, created: WireTime) -> Result<()> {
    let mut archive = Archive::new();
    archive.add_document(STATE, &json!({ "last_seq": 0, "created": created }));
    let bytes = archive.into_bytes();
    retry(async |limit| {
        if target.find_stream(&config.name).await?.is_some() {
            return Ok(());
        }
        let restore = Restore::begin(target, &config.name, config, limit).await?;
        restore.send(&bytes, limit).await?;
        restore.end(limit).await
    })
    .await
}

/// Tells a stream that has lost its marker to run its schedules and to copy from its origins.
pub(super) async fn end(target: &Client, feed: &str) -> Result<()> {
    retry(async |limit| match ask(target, feed, 0, b"", limit).await {
        // It has begun by itself, as after a restart.
        Err(error) if error.cause == Cause::NoResponders => Ok(()),
        outcome => outcome.map(drop),
    })
    .await
}

async fn ask(target: &Client, feed: &str, offset: usize, chunk: &[u8], limit: Duration) -> Result<Reply> {
    let answer = target.request(&format!("{feed}{offset}"), "", chunk, limit).await?;
    serde_json::from_slice(&answer.payload).map_err(|error| format!("Leat's answer to a chunk: {error}").into())
}

fn chunk_bytes(target: &Client) -> usize {
    target.info().max_payload.clamp(1, CHUNK_BYTES_MAX)
}
