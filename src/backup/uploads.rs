//! Uploads the objects of one point.

use std::collections::{HashMap, VecDeque};
use std::ops::RangeInclusive;
use std::rc::Rc;

use tokio::sync::OwnedSemaphorePermit;
use tokio::task::JoinSet;

use super::Result;
use super::context::Context;
use super::export::{Messages, Rest, Slice, Task, ask, write_item};
use super::point::{Chunk, Object};
use super::writer::Stream;
use crate::base::clock::Time;
use crate::storage::shared::Item;
use crate::storage::store::Hold;

pub(super) const CHUNK_BYTES: usize = 8 << 20;
const STEP_BYTES: usize = 256 << 20;
/// A part ends behind one in so many items. Their names decide, so a change leaves the other parts as they are.
const PART_ITEMS: u64 = 4096;

pub(super) struct Uploads<'a> {
    context: &'a Rc<Context>,
    stream: &'a Stream,
    time: Time,
    under_way: JoinSet<Result<String>>,
    /// The paths of those that have succeeded.
    done: Vec<String>,
    bytes: usize,
}

/// What has become of the messages that were to be uploaded.
#[derive(Default)]
pub(super) struct Added {
    /// Ascending. They have all of them up to the end of the last one.
    pub(super) chunks: Vec<Chunk>,
    /// Why the store has not read one.
    pub(super) unreadable: Option<String>,
    /// That is the next one.
    pub(super) is_blocked: bool,
}

impl<'a> Uploads<'a> {
    /// For the point of that time.
    pub(super) fn new(context: &'a Rc<Context>, stream: &'a Stream, time: Time) -> Self {
        Self { context, stream, time, under_way: JoinSet::new(), done: Vec::new(), bytes: 0 }
    }

    /// Uploads the messages with these numbers, or the first of them. One that the store has lost stays in its `former` chunk.
    pub(super) async fn add_messages(
        &mut self,
        mut hold: Hold,
        mut ranges: VecDeque<RangeInclusive<u64>>,
        former: &[Chunk],
    ) -> Result<Added> {
        let (mut added, &Stream { shard, place, .. }) = (Added::default(), self.stream);
        let (mut filling, mut buffer) = (Messages::default(), None);
        while let Some(seqs) = ranges.pop_front().filter(|_| self.bytes < STEP_BYTES && !added.is_blocked) {
            let task = |answer| Task::Read(place, hold, seqs.clone(), filling, answer);
            let rest;
            Slice { hold, messages: filling, rest } = ask(&*self.context.shards, shard, task).await?;
            let is_last = rest != Rest::More;
            if buffer.is_none() && filling.count > 0 && (!is_last || !self.under_way.is_empty()) {
                buffer = Some(self.context.buffer().await);
                // Growing would copy it, and in a shard.
                filling.bytes.reserve_exact(if is_last { 0 } else { CHUNK_BYTES });
            }
            if filling.bytes.len() >= CHUNK_BYTES || is_last && filling.count > 0 {
                let Messages { bytes, count, first, last } = std::mem::take(&mut filling);
                let object = Object::new(self.time, &bytes);
                self.begin(object, bytes, buffer.take())?;
                added.chunks.push(Chunk { object, first, last, count, is_pinned: false });
            }
            match rest {
                Rest::More => ranges.push_front(seqs),
                Rest::Nothing => {}
                Rest::Unreadable { seq, why, is_lost } => {
                    let chunk = former.get(former.partition_point(|chunk| chunk.last < seq));
                    let chunk = chunk.filter(|chunk| is_lost && chunk.first <= seq);
                    (added.unreadable, added.is_blocked) = (Some(why), chunk.is_none());
                    if let Some(chunk) = chunk {
                        added.chunks.push(Chunk { first: seq, is_pinned: true, ..*chunk });
                        self.bytes += chunk.object.bytes as usize;
                        ranges.push_front(chunk.last + 1..=*seqs.end());
                    }
                }
            }
        }
        Ok(added)
    }

    /// Uploads the parts that are not `known`, and returns all.
    pub(super) async fn add_items(
        &mut self,
        items: impl Iterator<Item = Item>,
        known: &[Object],
    ) -> Result<Vec<Object>> {
        let known = HashMap::<_, _>::from_iter(known.iter().map(|object| (object.digest(), *object)));
        let (mut parts, mut content, mut items) = (Vec::new(), Vec::new(), items.peekable());
        while let Some(item) = items.next() {
            write_item(&mut content, &item);
            let hash = xxhash_rust::xxh3::xxh3_64_with_seed(&item.key, xxhash_rust::xxh3::xxh3_64(&item.name));
            if !hash.is_multiple_of(PART_ITEMS) && content.len() < CHUNK_BYTES && items.peek().is_some() {
                continue;
            }
            let (object, content) = (Object::new(self.time, &content), std::mem::take(&mut content));
            let former = known.get(&object.digest()).copied();
            if former.is_none() {
                let buffer = if parts.is_empty() { None } else { Some(self.context.buffer().await) };
                self.begin(object, content, buffer)?;
            }
            parts.push(former.unwrap_or(object));
            tokio::task::yield_now().await;
        }
        Ok(parts)
    }

    /// Fails if an earlier one has.
    fn begin(&mut self, object: Object, content: Vec<u8>, buffer: Option<OwnedSemaphorePermit>) -> Result<()> {
        while let Some(outcome) = self.under_way.try_join_next() {
            self.done.push(outcome.expect("no upload is aborted")?);
        }
        let (context, folder) = (self.context.clone(), self.stream.folder.clone());
        self.bytes += content.len();
        self.under_way.spawn_local(async move {
            let path = folder.data(object.name());
            let outcome = context.archive.put(&folder.source, &path, content).await;
            drop(buffer);
            outcome.map(|()| path)
        });
        Ok(())
    }

    pub(super) async fn finish(&mut self) -> Result<()> {
        while let Some(outcome) = self.under_way.join_next().await {
            self.done.push(outcome.expect("no upload is aborted")?);
        }
        Ok(())
    }

    /// For those that get no point, and might fill a disk. What stays goes when later points expire.
    pub(super) async fn discard(mut self) {
        while self.finish().await.is_err() {}
        let _ = self.context.archive.delete(&self.done).await;
    }
}
