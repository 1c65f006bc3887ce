//! What the thread asks of the shards (`server/persistence/exports.rs`), and how messages and items are written.
//!
//! A shard keeps nothing between two tasks. The [`Hold`] on a stream's messages travels with them, and ends where it is dropped.
//!
//! A message is its number and its time (zigzag) as varints, then subject, reply, headers and payload, each behind its length. An item
//! is its name, its key and its value, likewise.

use std::collections::HashSet;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Notify, oneshot};

use super::names::{Protocol, Source};
use super::tiering::TierTask;
use super::{Error, Result};
use crate::base::clock::{Clock, Time};
use crate::storage::log::format::varint::{ReadError, Reader, put, put_bytes, put_signed};
use crate::storage::log::{Message, StreamId};
use crate::storage::shared::{AssignmentVerdict, ClusterView, Deletion, Description, Identity, Item, Tie};
use crate::storage::store::{Hold, Watermark, Watermarks};
use crate::storage::stream::{Live, Stamp, State};

/// A stream may have to commit or read first.
const TIMEOUT: Duration = Duration::from_secs(30);
/// A [`Task::Read`] ends with the message that brings what it has added to so much.
pub(crate) const SLICE_BYTES: usize = 1 << 20;

/// The way to the shards.
pub(crate) trait Shards: Send + Sync + 'static {
    fn count(&self) -> usize;
    /// A shard without stores drops it.
    fn give(&self, shard: usize, task: Task);
}

pub(crate) type Answer<T> = oneshot::Sender<Result<T>>;

#[derive(Debug)]
pub(crate) enum Task {
    /// For the first shard, with the version of [`Existing::Listed`] that is known.
    Sources(Option<Version>, Answer<Vec<SourceState>>),
    Clock(Answer<Clock>),
    /// Those that a meta group on the shard has recorded, or else its stores.
    Deletions(Option<Place>, Answer<Vec<Deletion>>),
    /// Has it notified once, when a replica of the shard loses its leader. Its stream may be served here next.
    Watch(Arc<Notify>),
    /// The next page of a shard's streams, behind that place.
    List(Option<Place>, Answer<(Vec<Listed>, Option<Place>)>),
    Capture {
        place: Place,
        /// As it was listed.
        term: Option<u64>,
        /// Later messages are held.
        after: u64,
        anchor: AnchorQuery,
        answer: Answer<Capture>,
    },
    Outline(Place, Answer<Outline>),
    /// Fails unless a majority still follows the leader of that term, or the stream still has no group. Has the clock as of the question.
    Confirm(Place, Option<u64>, Answer<Clock>),
    /// For the first shard, about a stream of JetStream.
    CheckAssignment(Identity, oneshot::Sender<AssignmentVerdict>),
    /// Asked behind a capture, they cover all that has left the stream until then.
    Ties(Place, Answer<Vec<Tie>>),
    /// Answers once it is committed, or with `false` if the log is full or fails, which must not hold the backup up.
    SetWatermark(Place, WatermarkUpdate, Answer<bool>),
    /// Appends the next of the held messages with these numbers to those that are given.
    Read(Place, Hold, RangeInclusive<u64>, Messages, Answer<Slice>),
    Tier(TierTask),
}

/// Where a stream is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Place {
    /// Of the service in the shard, which a reload may replace.
    pub(crate) instance: u64,
    /// Among the logs of the shard.
    pub(crate) log: usize,
    pub(crate) of: StreamId,
}

/// Which message is wanted as [`Capture::anchor`]: the last one up to a number that is not damaged.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct AnchorQuery {
    pub(crate) upto: u64,
    /// Otherwise there is none if the last one is damaged, or tiering has moved it.
    pub(crate) is_required: bool,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct WatermarkUpdate {
    /// As it was listed.
    pub(crate) term: Option<u64>,
    pub(crate) watermark: Watermark,
    /// That of the last point in the archive.
    pub(crate) base_series: Option<u64>,
    /// As captured. The update fails after another one, which the watermark would hide.
    pub(crate) damage_removals: u64,
}

/// Changes whenever a stream of a cluster comes or goes.
pub(crate) type Version = (u64, usize);

/// One that this server writes to.
#[derive(Debug)]
pub(crate) struct SourceState {
    pub(crate) source: Source,
    pub(crate) existing: Existing,
    /// The meta group and its term, if this server knows all streams because it leads that.
    pub(crate) meta_lead: Option<(Place, u64)>,
    /// `None` for a store without a cluster.
    pub(crate) cluster: Option<ClusterView>,
}

/// What a server knows of the streams that its source has. One server of each knows all.
#[derive(Debug)]
pub(crate) enum Existing {
    Unknown,
    /// Those that its shards list.
    Here,
    Listed {
        version: Version,
        streams: Vec<Identity>,
    },
    /// As in the version that was known.
    Unchanged,
}

#[derive(Debug)]
pub(crate) struct Listed {
    pub(crate) place: Place,
    /// That of its leader, if it is replicated. In another term it may have another history.
    pub(crate) term: Option<u64>,
    pub(crate) protocol: Protocol,
    pub(crate) identity: Identity,
    /// When it was created or restored.
    pub(crate) made_at: Time,
    /// Changes with the messages, the configuration, the consumers and the term. `None` unless the stream is served here.
    pub(crate) fingerprint: Option<u64>,
    /// The part of it that stands for its consumers and sessions.
    pub(crate) items_fingerprint: Option<u64>,
    /// No server is known to serve it, as during a start or an election. Not while it is restored.
    pub(crate) is_unserved: bool,
    /// That has lasted too long for an election.
    pub(crate) has_lost_quorum: bool,
}

/// What a stream tells of its history without a read.
#[derive(Debug)]
pub(crate) struct Outline {
    pub(crate) live: Live,
    pub(crate) last_time: Option<Time>,
    pub(crate) watermarks: Watermarks,
}

/// A stream at one moment.
#[derive(Debug)]
pub(crate) struct Capture {
    pub(crate) metadata: Metadata,
    pub(crate) is_memory: bool,
    pub(crate) state: State,
    pub(crate) live: Live,
    /// A message whose time shows whether its number was given again.
    pub(crate) anchor: Result<Option<Stamp>>,
    pub(crate) hold: Hold,
}

/// What a [`Capture`] takes just before the messages, so that no consumer is ahead of them, and no damage is overlooked.
#[derive(Debug)]
pub(crate) struct Metadata {
    pub(crate) description: Description,
    /// As in [`Listed`].
    pub(crate) fingerprint: u64,
    pub(crate) items_fingerprint: u64,
    /// Stands for the servers that vote in a stream of a cluster of JetStream. It is part of the fingerprint.
    pub(crate) holder: Option<u64>,
    pub(crate) watermarks: Watermarks,
    /// How often it has given up damaged messages since its store was opened.
    pub(crate) damage_removals: u64,
}

/// Some messages.
#[derive(Debug, Default)]
pub(crate) struct Messages {
    pub(crate) bytes: Vec<u8>,
    pub(crate) count: u64,
    pub(super) first: u64,
    pub(super) last: u64,
}

#[derive(Debug)]
pub(crate) struct Slice {
    pub(crate) hold: Hold,
    pub(crate) messages: Messages,
    pub(crate) rest: Rest,
}

/// What follows a [`Slice`] among the numbers that were asked for.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Rest {
    More,
    Nothing,
    /// A message that the store cannot read.
    Unreadable {
        seq: u64,
        why: String,
        /// It is damaged or missing. Otherwise its disk or its tier fails, and so would the next reads.
        is_lost: bool,
    },
}

/// [`Task::Deletions`] of a meta group, or else of all shards.
pub(super) async fn deletions(shards: &dyn Shards, meta: Option<Place>) -> Result<HashSet<Deletion>> {
    let mut all = HashSet::new();
    for shard in 0..if meta.is_some() { 1 } else { shards.count() } {
        all.extend(ask(shards, shard, |answer| Task::Deletions(meta, answer)).await?);
    }
    Ok(all)
}

pub(super) async fn ask<T>(shards: &dyn Shards, shard: usize, task: impl FnOnce(Answer<T>) -> Task) -> Result<T> {
    send(shards, shard, task).await?
}

/// The same for a task that cannot fail.
pub(super) async fn send<T>(
    shards: &dyn Shards,
    shard: usize,
    task: impl FnOnce(oneshot::Sender<T>) -> Task,
) -> Result<T> {
    let (answer, answered) = oneshot::channel();
    shards.give(shard, task(answer));
    match tokio::time::timeout(TIMEOUT, answered).await {
        Ok(Ok(outcome)) => Ok(outcome),
        Ok(Err(_)) => Err(Error::Failed("the store is closed".to_owned())),
        Err(_) => Err(Error::Failed(format!("the store has not answered for {} seconds", TIMEOUT.as_secs()))),
    }
}

impl Messages {
    pub(crate) fn push(&mut self, message: &Message<'_>) {
        put(&mut self.bytes, message.seq);
        put_signed(&mut self.bytes, message.time);
        for part in [message.subject, message.reply, message.headers, message.payload] {
            put_bytes(&mut self.bytes, part);
        }
        if self.count == 0 {
            self.first = message.seq;
        }
        (self.last, self.count) = (message.seq, self.count + 1);
    }

    /// Keeps the memory.
    pub(super) fn clear(&mut self) {
        self.bytes.clear();
        self.count = 0;
    }
}

pub(super) fn read_message<'a>(reader: &mut Reader<'a>) -> Result<Message<'a>, ReadError> {
    let (seq, time) = (reader.number()?, reader.signed()?);
    let (subject, reply, headers, payload) = (reader.bytes()?, reader.bytes()?, reader.bytes()?, reader.bytes()?);
    Ok(Message { seq, time, subject, reply, headers, payload, expires: None, id: None })
}

pub(super) fn write_item(out: &mut Vec<u8>, Item { name, key, value }: &Item) {
    [name, key, value].into_iter().for_each(|part| put_bytes(out, part));
}

pub(super) fn read_item<'a>(reader: &mut Reader<'a>) -> Result<Item<&'a [u8]>, ReadError> {
    Ok(Item { name: reader.bytes()?, key: reader.bytes()?, value: reader.bytes()? })
}
