//! Sends streams to a server, as a client does with a snapshot.

use std::rc::Rc;
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use serde_json::{Value, json};
use tokio::time::timeout;

use super::setback::{Setback, Setbacks, list};
use super::show::{STREAMS_MAX, summary};
use super::ties::Ties;
use super::{Progress, title};
use crate::backup::archive::Archive;
use crate::backup::catalog::Found;
use crate::backup::contents::{Contents, Entry};
use crate::cli::remote::api::StreamInfo;
use crate::cli::remote::client::Client;
use crate::cli::remote::error::{Cause, Error, Result, retry};
use crate::cli::remote::restore::Restore;
use crate::jetstream::add_reply;
use crate::jetstream::api::archive::{ArchiveEntry, ArchiveWriter, CONSUMERS, STATE};
use crate::jetstream::api::errors::REPLICAS_NOT_SUPPORTED;
use crate::jetstream::api::time::WireTime;
use crate::storage::log::Message;
use crate::storage::shared::Item;
use crate::wire::s2;

const CHUNK_TIMEOUT: Duration = Duration::from_secs(120);
/// The end cannot be probed. If it only takes longer, the next attempt waits for the name, and finds the stream.
const END_TIMEOUT: Duration = Duration::from_secs(15);
/// The server gives a restore up after five seconds without a chunk.
const KEEP_ALIVE: Duration = Duration::from_secs(1);
/// How often a stream is sent if a link or a server fails under it.
const ATTEMPTS_MAX: u32 = 3;

/// What is changed for the servers that there are now.
#[derive(Clone, Copy)]
pub(super) struct Shape {
    pub(super) replicas: Option<u8>,
    pub(super) drops_placement: bool,
    pub(super) drops_consumers: bool,
    /// The server ends with the restore.
    pub(super) is_offline: bool,
}

/// What is sent of one stream.
#[derive(Clone, Copy)]
struct Shipment<'a> {
    found: &'a Found,
    last_seq: u64,
    setback: Option<&'a Setback<'a>>,
    replicas: u64,
    has_consumers: bool,
}

/// That of one attempt.
struct Failure {
    error: Error,
    /// All was sent, and the answer to the end has not come.
    may_have_succeeded: bool,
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
    let setback = setbacks.of(archive, found).await;
    let begin = async |limit| match (client.find_stream(&point.name).await?, &setback) {
        (Some(info), _) => check_existing(&info, found).map(|()| None),
        (None, Ok(_)) => Restore::begin(client, &point.name, &config, limit).await.map(Some),
        (None, Err(error)) => Err(error.clone()),
    };
    let advise = |error: Error| match error.cause {
        Cause::Refused(code) if code == REPLICAS_NOT_SUPPORTED.err_code => format!("{error}; add --replicas 1").into(),
        _ => error,
    };
    let Some(mut restore) = retry(&begin).await.map_err(advise)? else {
        progress.bar.inc(Contents::bytes(found));
        return Ok(left_alone(found, setbacks));
    };
    let (setback, remark) = setback.as_ref().map_err(Clone::clone)?;
    let (setback, mut remark) = (setback.as_ref(), remark.clone());
    let sent = setback.and_then(|it| it.found).unwrap_or(found);
    progress.bar.inc_length(Contents::bytes(sent).saturating_sub(Contents::bytes(found)));
    let (last_seq, has_consumers, mut attempt) = (ties.last_seq(found), !shape.drops_consumers, 1);
    let shipment = Shipment { found: sent, last_seq, setback, replicas, has_consumers };
    while let Err(Failure { error, may_have_succeeded }) = shipment.deliver(restore, archive, progress).await {
        if !error.is_transient() || attempt == ATTEMPTS_MAX {
            return Err(setback.iter().fold(error, |error, setback| setback.explain(error)));
        }
        let Some(next) = retry(&begin).await? else {
            progress.bar.inc(Contents::bytes(sent));
            if may_have_succeeded {
                break;
            }
            return Ok(left_alone(found, setbacks));
        };
        progress.warn(&format!("{}: it is sent again: {error}", title(found)));
        (restore, attempt) = (next, attempt + 1);
    }
    if let Some(takers) = Some(ties.absent(found)).filter(|takers| !takers.is_empty()) {
        remark += &format!("; it has given messages to {}, which is not restored with it", list(&takers));
    }
    let change =
        if replicas == former { String::new() } else { format!("; its replicas were {former}, and are {replicas}") };
    Ok(format!("restored: {}{change}{remark}", summary(sent)))
}

fn left_alone(found: &Found, setbacks: &Setbacks<'_>) -> String {
    let doubt = setbacks.takers(found).map(|takers| {
        format!("; unless it was restored together with {takers}, messages that it has given away may be missing there")
    });
    format!("it is there already, and is left as it is{}", doubt.unwrap_or_default())
}

/// Whether a stream with the name of a point can be what that has become.
fn check_existing(info: &StreamInfo, found: &Found) -> Result<()> {
    let (has, had) = (info.state.last_seq, found.live.last());
    if info.created.0 != Some(found.point.created) {
        return Err("another stream has that name".into());
    }
    if has < had {
        return Err(format!("it is there, but only up to number {has} of {had}: delete it first").into());
    }
    Ok(())
}

impl Shipment<'_> {
    async fn deliver(
        self,
        mut restore: Restore<'_>,
        archive: &Rc<Archive>,
        progress: &Progress,
    ) -> Result<(), Failure> {
        let mut sent_bytes = 0;
        let count = |bytes| {
            sent_bytes += bytes;
            progress.bar.inc(bytes);
        };
        let outcome = match self.send(&mut restore, archive, count).await {
            Ok(()) => {
                let outcome = restore.end(END_TIMEOUT).await;
                outcome.map_err(|error| Failure { may_have_succeeded: error.cause == Cause::Unavailable, error })
            }
            Err(error) => {
                restore.cancel().await;
                Err(Failure { error, may_have_succeeded: false })
            }
        };
        outcome.inspect_err(|_| progress.bar.dec(sent_bytes))
    }

    async fn send(self, restore: &mut Restore<'_>, archive: &Rc<Archive>, mut count: impl FnMut(u64)) -> Result<()> {
        let (mut writer, mut contents) = (ArchiveWriter::uncompressed(), Contents::new(archive, self.found));
        writer.add(&ArchiveEntry { name: STATE, payload: self.state()?.as_bytes(), ..ArchiveEntry::default() });
        loop {
            let next = contents.next(|entry| self.add(&mut writer, entry));
            match timeout(KEEP_ALIVE, next).await.unwrap_or(Ok(Some(0)))? {
                Some(bytes) => count(bytes),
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

    fn state(self) -> Result<String> {
        let point = &self.found.point;
        let mut positions: Value = serde_json::from_slice(&point.positions).map_err(|error| error.to_string())?;
        self.setback.inspect(|setback| setback.apply_to_sources(&mut positions));
        let (last_seq, last_ts, created) = (self.last_seq, WireTime(point.last_time), WireTime(Some(point.created)));
        Ok(json!({"last_seq": last_seq, "last_ts": last_ts, "created": created, "positions": positions}).to_string())
    }

    fn add(self, writer: &mut ArchiveWriter, entry: Entry<'_>) {
        match entry {
            Entry::Item(item) if item.name.starts_with(CONSUMERS) && !self.has_consumers => {}
            Entry::Item(Item { name, key, value }) => {
                let changed = name.starts_with(CONSUMERS).then(|| self.adapt_consumer(name, value)).flatten();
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

    /// Its changed entry; `None` if it stays as it is.
    fn adapt_consumer(self, name: &[u8], entry: &[u8]) -> Option<Vec<u8>> {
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
