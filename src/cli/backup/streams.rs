//! Sends streams to a server, as a client does with a snapshot.

use std::rc::Rc;
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use serde_json::{Value, json};
use tokio::time::timeout;

use super::Progress;
use super::show::{STREAMS_MAX, summary};
use super::ties::Ties;
use crate::backup::archive::Archive;
use crate::backup::catalog::Found;
use crate::backup::contents::{Contents, Entry};
use crate::cli::remote::client::Client;
use crate::cli::remote::error::{Result, retry};
use crate::cli::remote::restore::Restore;
use crate::jetstream::add_reply;
use crate::jetstream::api::archive::{ArchiveEntry, ArchiveWriter, CONSUMERS, STATE};
use crate::jetstream::api::time::WireTime;
use crate::storage::log::Message;
use crate::storage::shared::Item;
use crate::wire::s2;

const CHUNK_TIMEOUT: Duration = Duration::from_secs(120);
/// The server gives a restore up after five seconds without a chunk.
const KEEP_ALIVE: Duration = Duration::from_secs(1);

/// What is changed for the servers that there are now.
#[derive(Clone, Copy)]
pub(super) struct Shape {
    pub(super) replicas: Option<u8>,
    pub(super) drops_placement: bool,
    pub(super) drops_consumers: bool,
    /// The server ends with the restore.
    pub(super) is_offline: bool,
}

pub(super) async fn restore_all(
    client: &Client,
    archive: &Rc<Archive>,
    all: &[&Found],
    shape: Shape,
    progress: &Progress,
) {
    let ties = &Ties::among(all);
    let each = async |found| {
        let outcome = restore(client, archive, found, ties, shape, progress).await;
        progress.tell(found, outcome);
    };
    // Only dead letters may exceed the limits of an account, so they come last.
    let (targets, others): (Vec<_>, Vec<_>) = all.iter().copied().partition(|found| ties.has_dead_letters(found));
    for streams in [others, targets] {
        stream::iter(streams).for_each_concurrent(STREAMS_MAX, &each).await;
    }
}

/// Returns what has become of it, in words.
async fn restore(
    client: &Client,
    archive: &Rc<Archive>,
    found: &Found,
    ties: &Ties<'_>,
    shape: Shape,
    progress: &Progress,
) -> Result<String> {
    let point = &found.point;
    let mut config: Value = serde_json::from_slice(&point.config).map_err(|error| error.to_string())?;
    if shape.is_offline && config["storage"] == "memory" {
        return Err("a stream in memory can only be restored into a running --server".into());
    }
    let former = config["num_replicas"].as_u64().unwrap_or(1);
    let replicas = shape.replicas.map_or(former, u64::from);
    config["num_replicas"] = replicas.into();
    config.as_object_mut().filter(|_| shape.drops_placement).map(|members| members.remove("placement"));
    let begun = retry(async |limit| match client.find_stream(&point.name).await? {
        Some(info) if info.created.0 == Some(point.created) => Ok(None),
        Some(_) => Err("another stream has that name".into()),
        None => Restore::begin(client, &point.name, &config, limit).await.map(Some),
    });
    let Some(restore) = begun.await? else {
        progress.bar.inc(Contents::bytes(found));
        return Ok("it is there already, and is left as it is".to_owned());
    };
    if let Err(error) =
        send(&restore, archive, found, ties.last_seq(found), (!shape.drops_consumers).then_some(replicas), progress)
            .await
    {
        restore.cancel().await;
        return Err(error);
    }
    restore.end(CHUNK_TIMEOUT).await?;
    let change =
        if replicas == former { String::new() } else { format!("; its replicas were {former}, and are {replicas}") };
    Ok(format!("restored: {}{change}{}", summary(found), ties.warnings(found)))
}

/// Consumers are left out without `replicas`.
async fn send(
    restore: &Restore<'_>,
    archive: &Rc<Archive>,
    found: &Found,
    last_seq: u64,
    replicas: Option<u64>,
    progress: &Progress,
) -> Result<()> {
    let (mut writer, mut contents, point) =
        (ArchiveWriter::uncompressed(), Contents::new(archive, found), &found.point);
    let positions: Value = serde_json::from_slice(&point.positions).map_err(|error| error.to_string())?;
    let (last_ts, created) = (WireTime(point.last_time), WireTime(Some(point.created)));
    let state =
        json!({"last_seq": last_seq, "last_ts": last_ts, "created": created, "positions": positions}).to_string();
    writer.add(&ArchiveEntry { name: STATE, payload: state.as_bytes(), ..ArchiveEntry::default() });
    loop {
        let next = contents.next(|entry| add(&mut writer, entry, replicas));
        match timeout(KEEP_ALIVE, next).await.unwrap_or(Ok(Some(0)))? {
            Some(bytes) => progress.bar.inc(bytes),
            None => break,
        }
        // That frame says nothing.
        let ready = if writer.ready() > 0 { writer.take(writer.ready()) } else { s2::IDENTIFIER.to_vec() };
        restore.send(&ready, CHUNK_TIMEOUT).await?;
    }
    writer.finish();
    restore.send(&writer.take(writer.ready()), CHUNK_TIMEOUT).await
}

fn add(writer: &mut ArchiveWriter, entry: Entry<'_>, replicas: Option<u64>) {
    match entry {
        Entry::Item(item) if item.name.starts_with(CONSUMERS) && replicas.is_none() => {}
        Entry::Item(Item { name, key, value }) => {
            let changed = name.starts_with(CONSUMERS).then(|| with_replicas_of_stream(value, replicas?)).flatten();
            writer.add(&ArchiveEntry {
                name,
                headers: key,
                payload: changed.as_deref().unwrap_or(value),
                ..ArchiveEntry::default()
            });
        }
        Entry::Message(Message { seq, time, subject, reply, headers, payload, .. }) => {
            add_reply(writer, reply);
            writer.add(&ArchiveEntry { name: subject, time, seq, headers, payload });
        }
    }
}

/// A consumer that has named another number than its stream gets would be refused.
fn with_replicas_of_stream(consumer: &[u8], replicas: u64) -> Option<Vec<u8>> {
    let mut consumer: Value = serde_json::from_slice(consumer).ok()?;
    let own = consumer
        .pointer_mut("/config/num_replicas")
        .filter(|own| own.as_u64().is_some_and(|own| own > 0 && own != replicas))?;
    *own = 0.into();
    Some(consumer.to_string().into_bytes())
}
