//! Sends archives to Leat: the empty one that creates a copy, and those that fill it.

use std::time::Duration;

use serde::Serialize;
use serde_json::json;
use tokio::time::{Instant, sleep};

use crate::cli::remote::api::StoredMessage;
use crate::cli::remote::client::Client;
use crate::cli::remote::error::{Cause, Error, Result, retry};
use crate::cli::remote::restore::{Restore, chunk_bytes};
use crate::jetstream::api::archive::{ArchiveEntry, ArchiveWriter, ArchivedConsumer, CONSUMERS, REMOVAL, STATE};
use crate::jetstream::api::config::consumer::ConsumerConfig;
use crate::jetstream::api::config::stream::StreamConfig;
use crate::jetstream::api::time::WireTime;
use crate::jetstream::feed::Reply;

/// An archive is sent when it has so many entries or bytes. Each waits for one flush.
const ENTRIES_MAX: usize = 8192;
const BYTES_MAX: usize = 4 << 20;
const BUSY_PAUSE: Duration = Duration::from_millis(1);

/// Changes of a copy that are yet to be sent.
pub(super) struct Archive {
    writer: ArchiveWriter,
    entries: usize,
    bytes: usize,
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

/// Creates an empty stream. Only a restore can give it the origin's time of creation, by which its copies know it.
pub(super) async fn create(target: &Client, config: &StreamConfig, created: WireTime) -> Result<()> {
    let mut archive = Archive::new();
    archive.add_document(STATE, &json!({ "last_seq": 0, "created": created }));
    let bytes = archive.into_bytes();
    retry(async |limit| {
        if target.find_stream(&config.name).await?.is_some() {
            return Ok(());
        }
        let mut restore = Restore::begin(target, &config.name, config, limit).await?;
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
