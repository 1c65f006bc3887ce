//! Writes the next point of one stream.
//!
//! A step uploads a bounded amount, and leaves a partial point if that was not all. So no stream keeps the others waiting, cleaning is
//! not held up for long, and a first backup goes on behind a restart. An empty partial point comes before the first object of a folder,
//! so that a restore can name the stream if no other point follows.

use std::cell::Cell;
use std::collections::HashMap;
use std::ops::RangeInclusive;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Instant;

use prost::Message as _;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::JoinSet;

use super::archive::Archive;
use super::export::{AnchorQuery, Capture, Messages, Place, Shards, Slice, Task, ask, read_message, write_item};
use super::names::{Folder, PointKind, PointName};
use super::point::{Chunk, Object, Point, chunks_to_keep, gaps};
use super::{Error, Result, expiry, now};
use crate::base::clock::Time;
use crate::jetstream::api::time::WireTime;
use crate::storage::log::format::varint::Reader;
use crate::storage::shared::{Identity, Item};
use crate::storage::store::Hold;
use crate::storage::stream::{Live, Stamp};

const CHUNK_BYTES: usize = 8 << 20;
const STEP_BYTES: usize = 256 << 20;
/// Objects of all streams that are being filled or uploaded, beside those that one slice of messages completes.
const BUFFERS: usize = 6;
/// A part ends behind one in so many items. Their names decide, so a change leaves the other parts as they are.
const PART_ITEMS: u64 = 4096;

/// What all steps share.
pub(super) struct Context {
    pub(super) archive: Archive,
    pub(super) shards: Arc<dyn Shards>,
    pub(super) retention_ns: i64,
    /// A step has missed a point, so those of other streams may be gone too.
    pub(super) is_doubted: Cell<bool>,
    buffers: Arc<Semaphore>,
}

/// A stream that is served here.
#[derive(Clone, Debug)]
pub(super) struct Stream {
    pub(super) folder: Folder,
    pub(super) identity: Identity,
    pub(super) shard: usize,
    pub(super) place: Place,
}

/// Where the backup of a stream stands.
pub(super) struct Chain {
    /// The last name among its points.
    newest: Option<PointName>,
    /// The time of the last complete one.
    complete_at: Option<Time>,
    /// What the next point builds on. If that is to have all messages again, it only tells whether the stream has lost changes.
    base: Option<Base>,
    starts_anew: bool,
    /// See [`Point::before_loss`].
    before_loss: Option<Time>,
    /// When one of its points expires.
    pub(super) expires_at: Option<Time>,
}

struct Base {
    name: PointName,
    point: Point,
    live: Live,
    kinship: Kinship,
}

/// What is known of whether a stream has come from a point. Volumes that were restored give one number to several messages, in any order
/// of time, and may have removed others.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Kinship {
    /// It was written here, or the stream has been seen with the same last number and time.
    Known,
    /// The numbers allow it.
    Possible,
    /// The stream lacks numbers of the point, or has messages that were gone there. Its fingerprint may be the same nevertheless.
    Excluded,
}

/// The uploads for one point.
struct Uploads<'a> {
    context: &'a Rc<Context>,
    stream: &'a Stream,
    time: Time,
    under_way: JoinSet<Result<()>>,
    bytes: usize,
}

impl Context {
    pub(super) fn new(archive: Archive, shards: Arc<dyn Shards>, retention_ns: i64) -> Self {
        Self { archive, shards, retention_ns, is_doubted: false.into(), buffers: Arc::new(Semaphore::new(BUFFERS)) }
    }

    async fn buffer(&self) -> OwnedSemaphorePermit {
        self.buffers.clone().acquire_owned().await.expect("it is never closed")
    }
}

impl Chain {
    /// A last point that cannot be built on is left as it is, and the next one has all messages again.
    pub(super) async fn load(context: &Context, Stream { folder, identity, shard, place }: &Stream) -> Result<Self> {
        let names = context.archive.points(folder).await?;
        let (mut base, mut starts_anew) = (None, false);
        if let Some(&name) = names.iter().rfind(|name| name.kind != PointKind::Deleted) {
            match context.archive.point(folder, name).await {
                Ok((point, has_present_key)) => {
                    let present = ask(&*context.shards, *shard, |answer| Task::Live(*place, answer)).await?;
                    base = Live::decode(&point.live).map(|live| Base::read(name, point, live, present));
                    starts_anew = !has_present_key;
                }
                Err(error @ Error::Failed(_)) => return Err(error),
                Err(error) => tracing::warn!("Backup: {} is written anew: {error}", describe(identity)),
            }
        }
        if starts_anew {
            tracing::info!("Backup: {} is written anew, for another key", describe(identity));
        }
        let before_loss = base.as_ref().and_then(|base| base.point.before_loss);
        Ok(Self {
            newest: names.last().copied(),
            complete_at: names.iter().rfind(|name| name.kind == PointKind::Complete).map(|name| name.time),
            base,
            starts_anew,
            before_loss,
            expires_at: expiry::next(&names, context.retention_ns),
        })
    }

    /// That of the stream as the archive has it.
    pub(super) fn fingerprint(&self) -> Option<u64> {
        let base = self.base.as_ref().filter(|it| it.name.kind == PointKind::Complete && Some(it.name) == self.newest);
        base.filter(|base| !self.starts_anew && base.kinship != Kinship::Excluded).map(|base| base.point.fingerprint)
    }

    pub(super) fn start_anew(&mut self) {
        self.starts_anew = true;
    }

    /// Writes a point. If that is complete, it has all from before the returned time.
    pub(super) async fn step(
        &mut self,
        context: &Rc<Context>,
        stream: &Stream,
        may_merge: bool,
    ) -> Result<Option<Instant>> {
        let (archive, folder) = (&context.archive, &stream.folder);
        archive.prepare(&folder.source).await?;
        // Somebody may have emptied the archive.
        if let Some(base) = &self.base
            && !archive.has(&folder.point(base.name)).await?
        {
            context.is_doubted.set(true);
            let loaded = Self::load(context, stream).await?;
            *self = Self { starts_anew: self.starts_anew || loaded.starts_anew, ..loaded };
        }
        let begun = Instant::now();
        let (Capture { description, fingerprint, state, live, hold, .. }, captured_at, mut chunks) =
            self.capture(context, stream, may_merge).await?;
        let ties = ask(&*context.shards, stream.shard, |answer| Task::Ties(stream.place, answer)).await?;
        let time = captured_at.max(self.newest.map_or(0, |name| name.time + 1));
        let mut point = Point {
            account: stream.identity.account.clone(),
            name: stream.identity.name.clone(),
            created: description.created,
            since: Some(description.since),
            config: description.config,
            positions: description.positions,
            live: live.encode(),
            last_time: state.last_time,
            bytes: state.bytes,
            fingerprint,
            chunks: Vec::new(),
            parts: Vec::new(),
            ties,
            before_loss: self.before_loss,
        };
        // A partial point is replaced by its child.
        let mut partial = self.base.as_ref().map(|base| base.name).filter(|name| name.kind == PointKind::Partial);
        let mut items = description.items.peekable();
        if self.newest.is_none() && (live.messages() > 0 || items.peek().is_some()) {
            let name = *partial.insert(PointName { time: time - 1, parent: 0, kind: PointKind::Partial });
            archive.put(&folder.source, &folder.point(name), point.encode_to_vec()).await?;
        }

        let mut uploads = Uploads { context, stream, time, under_way: JoinSet::new(), bytes: 0 };
        chunks.retain(|chunk| live.count(chunk.seqs()) > 0);
        chunks.extend(uploads.add_messages(hold, Vec::from_iter(gaps(&chunks, &live))).await?);
        chunks.sort_by_key(|chunk| chunk.first);
        let is_complete = gaps(&chunks, &live).next().is_none();
        let known = self.base.as_ref().map_or(&[][..], |base| &base.point.parts);
        point.parts = if is_complete { uploads.add_items(items, known).await? } else { known.to_vec() };
        point.chunks = chunks;
        uploads.finish().await?;

        let parent = self.base.as_ref().map_or(0, |base| partial.map_or(base.name.time, |name| name.parent));
        let name = PointName { time, parent, kind: if is_complete { PointKind::Complete } else { PointKind::Partial } };
        archive.put(&folder.source, &folder.point(name), point.encode_to_vec()).await?;
        if let Some(partial) = partial {
            // If it stays, it expires like any other.
            let _ = archive.delete(&[folder.point(partial)]).await;
        }
        if is_complete && self.newest.is_some() {
            self.expires_at.get_or_insert(expiry::due(time, context.retention_ns));
        }
        self.complete_at = is_complete.then_some(time).or(self.complete_at);
        (self.newest, self.base) = (Some(name), Some(Base { name, point, live, kinship: Kinship::Known }));
        Ok(is_complete.then_some(begun))
    }

    /// Also returns its time, and the chunks that are taken over.
    async fn capture(
        &mut self,
        context: &Context,
        stream: &Stream,
        may_merge: bool,
    ) -> Result<(Capture, Time, Vec<Chunk>)> {
        let capture = async |after, anchor| {
            ask(&*context.shards, stream.shard, |answer| Task::Capture { place: stream.place, after, anchor, answer })
                .await
        };
        if let Some(base @ Base { name, point, live, kinship }) = &self.base {
            let merges = name.kind == PointKind::Complete && may_merge;
            let kept = if merges { chunks_to_keep(&point.chunks, live) } else { point.chunks.clone() };
            let after = gaps(&kept, live).next().map_or(live.last(), |gap| gap.start() - 1);
            let upto = point.chunks.last().map_or(0, |chunk| chunk.last);
            let captured = capture(after, AnchorQuery { upto, is_required: *kinship != Kinship::Known }).await?;
            let (captured_at, follows) = (now(), base.leads_to(context, &stream.folder, &captured).await);
            if let Some(time) = self.complete_at.filter(|_| follows == Ok(false) || base.has_lost(&captured)) {
                tracing::warn!(
                    "Backup: {} has lost changes that its backup has; until they expire, `leat restore --at {}` has them",
                    describe(&stream.identity),
                    WireTime(Some(time)).text()
                );
                self.before_loss = Some(time);
            }
            match follows {
                Ok(true) if !self.starts_anew => return Ok((captured, captured_at, kept)),
                Ok(_) => {}
                Err(error @ Error::Failed(_)) if !self.starts_anew => return Err(error),
                Err(error) => tracing::warn!("Backup: {} is written anew: {error}", describe(&stream.identity)),
            }
        }
        (self.base, self.starts_anew) = (None, false);
        Ok((capture(0, AnchorQuery::default()).await?, now(), Vec::new()))
    }
}

impl Base {
    /// With what [`Task::Live`] says of the stream.
    fn read(name: PointName, point: Point, live: Live, (present, last_time): (Live, Option<Time>)) -> Self {
        let kinship = if !present.may_follow(&live) {
            Kinship::Excluded
        } else if (present.last(), last_time) == (live.last(), point.last_time) {
            Kinship::Known
        } else {
            Kinship::Possible
        };
        Self { name, point, live, kinship }
    }

    /// Whether it has messages that the stream lacks, and has not removed.
    fn has_lost(&self, Capture { description, damaged, live, .. }: &Capture) -> bool {
        let copied_again = description.mirrors_from.filter(|from| from.time > self.name.time);
        let copied_again = copied_again.map(|from| from.seq + 1..=self.live.last()).filter(|seqs| !seqs.is_empty());
        damaged.iter().chain(&copied_again).any(|seqs| self.live.count(seqs.clone()) > live.count(seqs.clone()))
    }

    /// Whether the stream has come from here. If the last message that both have is the same, all before it are.
    async fn leads_to(&self, context: &Context, folder: &Folder, captured: &Capture) -> Result<bool> {
        if !captured.live.may_follow(&self.live) {
            return Ok(false);
        }
        if self.kinship == Kinship::Known {
            // A replica may have begun again with its group, but the backup does not wait for a read to rule that out.
            return Ok(!matches!(captured.anchor, Ok(Some(anchor)) if Some(anchor.time) > self.point.last_time));
        }
        let Some(Stamp { seq, time }) = captured.anchor.clone().map_err(Error::Failed)? else { return Ok(true) };
        if seq == self.live.last() && Some(time) == self.point.last_time {
            return Ok(true);
        }
        let lacking = || Error::Missing(format!("message {seq} of {folder}"));
        let chunk = self.point.chunks.iter().find(|chunk| chunk.seqs().contains(&seq)).ok_or_else(lacking)?;
        let _buffer = context.buffer().await;
        let content = context.archive.data(folder, &chunk.object).await?;
        let mut reader = Reader::new(&content);
        let archived = std::iter::from_fn(|| read_message(&mut reader).ok()).find(|message| message.seq == seq);
        Ok(archived.ok_or_else(lacking)?.time == time)
    }
}

impl Uploads<'_> {
    /// Uploads the messages with these numbers, or the first of them.
    async fn add_messages(&mut self, mut hold: Hold, ranges: Vec<RangeInclusive<u64>>) -> Result<Vec<Chunk>> {
        let (mut chunks, &Stream { shard, place, .. }) = (Vec::new(), self.stream);
        for seqs in ranges {
            let (mut filling, mut buffer) = (Messages::default(), None);
            loop {
                let task = |answer| Task::Read(place, hold, seqs.clone(), filling, answer);
                let is_last;
                Slice { hold, messages: filling, is_last } = ask(&*self.context.shards, shard, task).await?;
                if buffer.is_none() && (!is_last || !self.under_way.is_empty()) {
                    buffer = Some(self.context.buffer().await);
                    // Growing would copy it, and in a shard.
                    filling.bytes.reserve_exact(if is_last { 0 } else { CHUNK_BYTES });
                }
                if filling.bytes.len() >= CHUNK_BYTES || is_last && filling.count > 0 {
                    let Messages { bytes, count, first, last } = std::mem::take(&mut filling);
                    let object = Object::new(self.time, &bytes);
                    self.begin(object, bytes, buffer.take())?;
                    chunks.push(Chunk { object, first, last, count });
                }
                if self.bytes >= STEP_BYTES {
                    return Ok(chunks);
                }
                if is_last {
                    break;
                }
            }
        }
        Ok(chunks)
    }

    /// Uploads the parts that are not `known`, and returns all.
    async fn add_items(&mut self, items: impl Iterator<Item = Item>, known: &[Object]) -> Result<Vec<Object>> {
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
        std::iter::from_fn(|| self.under_way.try_join_next()).try_for_each(|it| it.expect("no upload is aborted"))?;
        let (context, folder) = (self.context.clone(), self.stream.folder.clone());
        self.bytes += content.len();
        self.under_way.spawn_local(async move {
            let outcome = context.archive.put(&folder.source, &folder.data(object.name()), content).await;
            drop(buffer);
            outcome
        });
        Ok(())
    }

    async fn finish(mut self) -> Result<()> {
        while let Some(outcome) = self.under_way.join_next().await {
            outcome.expect("no upload is aborted")?;
        }
        Ok(())
    }
}

/// For the log.
pub(super) fn describe(Identity { account, name, .. }: &Identity) -> String {
    format!("'{} > {}'", account.escape_debug(), name.escape_debug())
}
