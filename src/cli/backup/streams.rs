//! Sends streams to a server, as a client does with a snapshot.

use std::rc::Rc;
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use serde_json::{Value, json};
use tokio::time::timeout;

use super::Progress;
use super::setback::{Setback, Setbacks, list};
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

/// What the consumers of one stream have to be fitted to.
#[derive(Clone, Copy)]
struct Consumers<'a> {
    replicas: u64,
    setback: Option<&'a Setback<'a>>,
}

pub(super) async fn restore_all(
    client: &Client,
    archive: &Rc<Archive>,
    all: &[&Found],
    shape: Shape,
    progress: &Progress,
) {
    let mut ties = Ties::among(all);
    let setbacks = Setbacks::find(archive, all, &mut ties).await;
    let each = async |found| {
        let outcome = restore(client, archive, found, &ties, &setbacks, shape, progress).await;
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
    setbacks: &Setbacks<'_>,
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
    let setback = setbacks.of(archive, found, &config).await;
    let begun = retry(async |limit| match (client.find_stream(&point.name).await?, &setback) {
        (Some(info), _) if info.created.0 == Some(point.created) => Ok(None),
        (Some(_), _) => Err("another stream has that name".into()),
        (None, Ok(_)) => Restore::begin(client, &point.name, &config, limit).await.map(Some),
        (None, Err(error)) => Err(error.clone()),
    });
    let Some(mut restore) = begun.await? else {
        progress.bar.inc(Contents::bytes(found));
        let doubt = |takers| {
            format!(
                "; unless it was restored together with {takers}, messages that it has given away may be missing there"
            )
        };
        return Ok(format!(
            "it is there already, and is left as it is{}",
            setbacks.takers(found).map(doubt).unwrap_or_default()
        ));
    };
    let (setback, mut remark) = setback?;
    let setback = setback.as_ref();
    let sent = setback.and_then(|it| it.found).unwrap_or(found);
    progress.bar.inc_length(Contents::bytes(sent).saturating_sub(Contents::bytes(found)));
    let consumers = (!shape.drops_consumers).then_some(Consumers { replicas, setback });
    let explain = |error| match setback {
        Some(setback) => setback.explain(error),
        None => error,
    };
    if let Err(error) = send(&mut restore, archive, sent, ties.last_seq(found), setback, consumers, progress).await {
        restore.cancel().await;
        return Err(explain(error));
    }
    restore.end(CHUNK_TIMEOUT).await.map_err(explain)?;
    if let Some(takers) = Some(ties.absent(found)).filter(|takers| !takers.is_empty()) {
        remark += &format!("; it has given messages to {}, which is not restored with it", list(&takers));
    }
    let change =
        if replicas == former { String::new() } else { format!("; its replicas were {former}, and are {replicas}") };
    Ok(format!("restored: {}{change}{remark}", summary(sent)))
}

async fn send(
    restore: &mut Restore<'_>,
    archive: &Rc<Archive>,
    found: &Found,
    last_seq: u64,
    setback: Option<&Setback<'_>>,
    consumers: Option<Consumers<'_>>,
    progress: &Progress,
) -> Result<()> {
    let (mut writer, mut contents, point) =
        (ArchiveWriter::uncompressed(), Contents::new(archive, found), &found.point);
    let mut positions: Value = serde_json::from_slice(&point.positions).map_err(|error| error.to_string())?;
    setback.inspect(|setback| setback.apply_to_sources(&mut positions));
    let (last_ts, created) = (WireTime(point.last_time), WireTime(Some(point.created)));
    let state =
        json!({"last_seq": last_seq, "last_ts": last_ts, "created": created, "positions": positions}).to_string();
    writer.add(&ArchiveEntry { name: STATE, payload: state.as_bytes(), ..ArchiveEntry::default() });
    loop {
        let next = contents.next(|entry| add(&mut writer, entry, consumers));
        match timeout(KEEP_ALIVE, next).await.unwrap_or(Ok(Some(0)))? {
            Some(bytes) => progress.bar.inc(bytes),
            None => break,
        }
        // That frame says nothing.
        let ready = if writer.ready() > 0 { writer.take(writer.ready()) } else { s2::IDENTIFIER.to_vec() };
        restore.send(&ready, CHUNK_TIMEOUT).await?;
    }
    writer.finish();
    restore.send(&writer.take(writer.ready()), CHUNK_TIMEOUT).await?;
    restore.flush(CHUNK_TIMEOUT).await
}

fn add(writer: &mut ArchiveWriter, entry: Entry<'_>, consumers: Option<Consumers<'_>>) {
    match entry {
        Entry::Item(item) if item.name.starts_with(CONSUMERS) && consumers.is_none() => {}
        Entry::Item(Item { name, key, value }) => {
            let changed = name.starts_with(CONSUMERS).then(|| consumers?.adapt(name, value)).flatten();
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

impl Consumers<'_> {
    /// The changed entry of one; `None` if it stays as it is.
    fn adapt(self, name: &[u8], entry: &[u8]) -> Option<Vec<u8>> {
        let mut consumer: Value = serde_json::from_slice(entry).ok()?;
        // One that has named another number than its stream gets would be refused.
        let own = consumer.pointer("/config/num_replicas").and_then(Value::as_u64);
        let has_other_replicas = own.is_some_and(|own| own > 0 && own != self.replicas);
        if has_other_replicas {
            consumer["config"]["num_replicas"] = 0.into();
        }
        self.setback.inspect(|setback| setback.apply(name, &mut consumer));
        (has_other_replicas || self.setback.is_some()).then(|| consumer.to_string().into_bytes())
    }
}
