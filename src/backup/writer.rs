//! Writes the next point of one stream.
//!
//! A step uploads a bounded amount, and leaves a partial point if that was not all. So no stream keeps the others waiting, cleaning is
//! not held up for long, and a first backup goes on behind a restart. An empty partial point comes before the first object of a folder,
//! so that a restore can name the stream if no other point follows.
//!
//! A chunk that is written again, for a merge or a full backup, stays until its successor is there. So a message that the store has
//! lost holds the backup up only if the archive lacks it.

use std::collections::HashSet;
use std::rc::Rc;
use std::time::Instant;

use prost::Message as _;

use super::base::Base;
use super::confirmation::{SKEW_NS, confirm};
use super::context::Context;
use super::export::{AnchorQuery, Capture, Metadata, Place, Task, ask};
use super::losses::{Losses, unrecorded};
use super::marks::last_name;
use super::names::{Folder, PointKind, PointName, prevailing};
use super::point::{Chunk, Point, chunks_to_keep, missing};
use super::proof::{Proof, Watermarker};
use super::uploads::{Added, Uploads};
use super::{Error, Result, expiry};
use crate::base::clock::Time;
use crate::storage::shared::{Identity, Item};
use crate::storage::store::{Hold, Watermark};
use crate::storage::stream::Live;

/// A stream that is served here.
#[derive(Clone, Debug)]
pub(super) struct Stream {
    pub(super) folder: Folder,
    pub(super) identity: Identity,
    pub(super) shard: usize,
    pub(super) place: Place,
    /// See [`Listed::term`](super::export::Listed::term).
    pub(super) term: Option<u64>,
}

/// Where the backup of a stream stands.
#[derive(Default)]
pub(super) struct Chain {
    /// Not after a failed write, which may have had its effect, nor after an audit.
    pub(super) is_loaded: bool,
    /// The last name that prevails among its points.
    newest: Option<PointName>,
    /// The last complete one.
    last_complete: Option<PointName>,
    /// The time of its last listing, or of its last complete point since: see [`PointName::known_until`].
    known_until: Time,
    /// It has written a confirmed point since the stream has come to be served here.
    has_taken_over: bool,
    base: Option<Base>,
    /// The last point, if that cannot be read.
    unreadable: Option<PointName>,
    watermarker: Watermarker,
    /// Then the base only tells whether the stream has lost changes.
    has_former_key: bool,
    wants_full: bool,
    /// See [`Point::before_loss`].
    before_loss: Option<Time>,
    pub(super) losses: Losses,
    /// The stream may have lost changes, and the archive does not say so yet. No point must expire until then.
    may_have_lost: bool,
    /// When one of its points expires.
    expires_at: Option<Time>,
    /// The times of the points that the log has named since the last complete one. Each retry meets them again.
    logged: HashSet<Time>,
}

/// What a step has come to that has written a point.
pub(super) struct Written {
    /// If that is complete, it has all from before.
    pub(super) covered: Option<Instant>,
    /// A message that was to be uploaded could not be read.
    pub(super) failure: Option<Error>,
}

/// What a point begins with.
struct Draft {
    capture: Capture,
    date: Time,
    /// The chunks of the base that are not to be written again.
    kept: Vec<Chunk>,
    /// The stream lacks changes that the last point has.
    has_lost: bool,
}

impl Chain {
    /// A last point that cannot be built on is left as it is, and the next one has all messages again.
    pub(super) async fn load(&mut self, context: &Context, stream: &Stream) -> Result<()> {
        self.is_loaded = false;
        let listed_at = context.calendar.now();
        let mut history = context.archive.history(&stream.folder).await?;
        history.losses.retain(|loss| loss.has_point(&history.points));
        let (names, bypassed) = (prevailing(&history.points), Vec::from_iter(unrecorded(&history)));
        let last = names.iter().copied().rfind(|name| !name.kind.is_mark());
        if let Some(base) = self.base.take_if(|base| Some(base.name) != last) {
            context.is_doubted.set(context.is_doubted.get() || !history.points.contains(&base.name));
        }
        // Its missing objects may have been put back.
        self.base.take_if(|base| !base.is_whole);
        // A base that stays keeps what is known of it. Finding that out again may need the tier.
        if self.base.is_none() {
            (self.has_former_key, self.before_loss, self.unreadable) = (false, None, None);
            if let Some(name) = last {
                self.read_base(context, stream, name, name.sound_watermark(&history.points)).await?;
            }
        }
        // The history that a restored memory has left may have let any upload expire that was under way.
        let last_lost = bypassed.iter().chain(&history.losses).map(|loss| loss.point_time).max();
        // An object that cannot be looked for must not keep a full backup from replacing it.
        if let Some(base) = self.base.as_ref().filter(|_| !self.has_former_key && !self.wants_full)
            && (base.point.before_loss < last_lost
                || matches!(context.archive.find_missing(base.point.samples(&stream.folder)).await, Ok(Some(_))))
        {
            self.forget_missing_objects(context, stream).await?;
        }
        if let Some(name) = last.filter(|name| name.kind == PointKind::Complete) {
            context.note_listed(&stream.folder, name);
        }
        self.newest = names.last().copied();
        self.known_until = self.newest.map_or(0, |name| name.time + 1).max(listed_at) + self.skew();
        self.last_complete = names.iter().copied().rfind(|name| name.kind == PointKind::Complete);
        self.losses.take_listed(stream, &history);
        let is_memory = self.base.as_ref().is_some_and(|base| base.point.is_memory);
        for point in bypassed.iter().filter_map(|loss| loss.last_point(&history.points)) {
            self.losses.record(&context.archive, stream, point, is_memory).await?;
        }
        self.before_loss = self.before_loss.max(last_lost);
        let names = expiry::dated(&names, &context.calendar);
        (self.expires_at, self.is_loaded) =
            (expiry::next(&names, &history.losses, context.calendar.retention_ns), true);
        Ok(())
    }

    /// Whether its next point needs no listing. That holds only behind a complete, confirmed point of its own whose time and rank are not
    /// ahead. Such a point keeps its objects, outranks former writers, and shows which points were [bypassed](super::names::bypassed).
    pub(super) fn is_established(&self, Context { calendar, .. }: &Context) -> bool {
        let is_final = |base: &&Base| base.name.kind == PointKind::Complete && !base.point.is_unconfirmed;
        let is_past = self.base.as_ref().filter(is_final).is_some_and(|base| base.name.time <= calendar.now());
        self.has_taken_over && is_past && !self.newest.is_some_and(|name| calendar.is_ahead(name.rank))
    }

    /// How far the clock of the writer before may be ahead.
    fn skew(&self) -> i64 {
        if self.has_taken_over { 0 } else { SKEW_NS }
    }

    /// The other objects of the base stay. They may have messages that the store has lost.
    async fn forget_missing_objects(&mut self, context: &Context, stream: &Stream) -> Result<()> {
        let Some(base) = &mut self.base else { return Ok(()) };
        let count = base.keep_only(&context.archive.data_names(&stream.folder).await?.into_iter().collect());
        if count > 0 {
            let name = describe(&stream.identity);
            tracing::warn!("Backup: the archive lacks {count} of the objects of {name}; what they had is written anew");
        }
        Ok(())
    }

    async fn read_base(
        &mut self,
        context: &Context,
        stream: &Stream,
        name: PointName,
        watermark: Option<Watermark>,
    ) -> Result<()> {
        let Stream { folder, identity, shard, place, .. } = stream;
        match context.archive.point(folder, name).await {
            Ok((point, has_present_key)) => {
                let present = ask(&*context.shards, *shard, |answer| Task::Outline(*place, answer)).await?;
                self.base = Live::decode(&point.live).map(|live| Base::read(name, watermark, point, live, &present));
                self.before_loss = self.base.as_ref().and_then(|base| base.point.before_loss);
                self.has_former_key = !has_present_key;
            }
            Err(error @ Error::Failed(_)) => return Err(error),
            Err(error) => self.log_rewrite(stream, name, &error),
        }
        self.unreadable = self.base.is_none().then_some(PointName { watermark, ..name });
        self.may_have_lost = self.base.as_ref().is_none_or(Base::is_doubtful);
        if self.has_former_key && self.logged.insert(name.time) {
            tracing::info!("Backup: {} is written anew, for another key", describe(identity));
        }
        Ok(())
    }

    fn log_rewrite(&mut self, stream: &Stream, last: PointName, cause: &Error) {
        if self.logged.insert(last.time) {
            tracing::warn!("Backup: {} is written anew: {cause}", describe(&stream.identity));
        }
    }

    /// A stream that is listed with it needs no step.
    pub(super) fn fingerprint(&self) -> Option<u64> {
        self.archived_fingerprint().filter(|_| self.base.as_ref().is_some_and(|base| !base.point.is_unconfirmed))
    }

    /// That of the stream as the archive has it.
    fn archived_fingerprint(&self) -> Option<u64> {
        let is_current = |base: &&Base| Some(base.name) == self.newest && !self.has_former_key && !self.wants_full;
        self.base.as_ref().filter(|base| self.is_loaded && is_current(base)).and_then(Base::fingerprint)
    }

    pub(super) fn has_expired(&self, context: &Context) -> bool {
        !self.may_have_lost && self.expires_at.is_some_and(|at| at <= context.calendar.expiry_time())
    }

    /// Deletes what has expired. If the last point turns out to be damaged, the stream needs another.
    pub(super) async fn expire(&mut self, context: &Context, Stream { folder, .. }: &Stream) -> Result<()> {
        let outcome = expiry::run(context, folder, &mut self.losses).await?;
        self.expires_at = outcome.next;
        if let Some(base) = &mut self.base {
            base.is_whole &= !outcome.damaged.contains(&base.name);
        }
        for name in outcome.damaged.into_iter().filter(|name| self.logged.insert(name.time)) {
            tracing::warn!("Backup: {} is damaged, so an earlier point stays", folder.point(name));
        }
        Ok(())
    }

    pub(super) fn base(&self) -> Option<&Base> {
        self.base.as_ref()
    }

    /// Has all messages and items written again.
    pub(super) fn request_full(&mut self) {
        self.wants_full = true;
    }

    /// Writes a point. An error ends a full backup, since the changes alone may still get through. `since` is a time before the listing,
    /// if this step has had one.
    pub(super) async fn step(
        &mut self,
        context: &Rc<Context>,
        stream: &Stream,
        since: Time,
        may_merge: bool,
    ) -> Result<Written> {
        let mut written = self.write_point(context, stream, since, may_merge).await;
        if let Err(Error::Missing(_)) = written {
            context.is_doubted.set(true);
            let anew = async {
                self.load(context, stream).await?;
                self.forget_missing_objects(context, stream).await?;
                self.write_point(context, stream, since, may_merge).await
            };
            written = anew.await;
        }
        written.inspect_err(|_| {
            (self.is_loaded, self.wants_full) = (false, false);
            if let Some(base) = &mut self.base {
                base.point.rewrite_from = None;
            }
        })
    }

    /// Fails with [`Error::Missing`], and leaves no point, if the archive has lost what that builds on.
    async fn write_point(
        &mut self,
        context: &Rc<Context>,
        stream: &Stream,
        since: Time,
        may_merge: bool,
    ) -> Result<Written> {
        let (archive, folder) = (&context.archive, &stream.folder);
        // Somebody may have emptied the archive.
        if let Some(base) = &self.base
            && !archive.has(&folder.point(base.name)).await?
        {
            self.load(context, stream).await?;
        }
        let begun = Instant::now();
        let last = self.base.as_ref().map(|base| base.name).or(self.unreadable);
        let Draft { capture, date, kept, has_lost } = self.draft(context, stream, may_merge).await?;
        self.may_have_lost = has_lost;
        let proposal = self.watermarker.propose(&capture, date);
        let Capture { metadata, state, live, hold, is_memory, .. } = capture;
        let Metadata { description, fingerprint, items_fingerprint, holder, .. } = metadata;
        let own = self.base.as_ref().filter(|base| base.point.holder == holder && Some(base.name) == self.newest);
        let own = own.map(|base| base.name);
        let confirmed_at = confirm(context, stream, own.is_some()).await?;
        // If its machine has been restored with its memory since the calendar was read, this rank would hide the points that were lost.
        let is_late = confirmed_at.is_some_and(|at| at.saturating_sub(since) > SKEW_NS);
        if is_late && last_name(archive, folder).await? != self.newest {
            return Err(Error::Gone);
        }
        let mut name = PointName::after(self.newest, date, confirmed_at.unwrap_or(0), self.skew(), PointKind::Partial);
        name.watermark = Some(proposal.watermark);
        if let Some(parent) = own.filter(|_| confirmed_at.is_none()) {
            if self.archived_fingerprint() == Some(fingerprint) {
                return Ok(Written { covered: Some(begun), failure: None });
            }
            name.rank = parent.rank;
        }
        if let Some(lost) = self.last_complete.filter(|_| has_lost) {
            self.losses.record(archive, stream, lost, is_memory).await?;
            self.before_loss = Some(lost.time);
        }
        self.may_have_lost = false;
        let (time, shards, &Stream { shard, place, .. }) = (name.time, &*context.shards, stream);
        let ties = ask(shards, shard, |answer| Task::Ties(place, answer)).await?;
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
            rewrite_from: None,
            holder,
            is_unconfirmed: confirmed_at.is_none(),
            is_memory,
            items_fingerprint,
            is_dated_ahead: state.last_time.is_some_and(|time| context.calendar.is_ahead(time)),
        };
        // A partial point is replaced by its child.
        let mut partial = self.base.as_ref().map(|base| base.name).filter(|name| name.kind == PointKind::Partial);
        let mut items = description.items.peekable();
        if self.newest.is_none() {
            archive.create_folder(folder).await?;
        }
        if self.newest.is_none() && (live.messages() > 0 || items.peek().is_some()) {
            let empty = *partial.insert(PointName { time: time - 1, date: time - 1, ..name });
            archive.put(&folder.source, &folder.point(empty), point.encode_to_vec()).await?;
        }
        // Not before that, or an archive that takes nothing would get a series at each start.
        let proof = self.watermarker.commit(context, stream, proposal, last.and_then(|it| it.watermark)).await?;

        let mut uploads = Uploads::new(context, stream, time);
        let (is_complete, failure) = match self.upload(&mut uploads, &mut point, &live, hold, kept, items).await {
            Ok(uploaded) => uploaded,
            Err(error) => {
                uploads.discard().await;
                return Err(error);
            }
        };

        name.parent = self.base.as_ref().map_or(0, |base| partial.map_or(base.name.time, |name| name.parent));
        name.known_until = Some(self.known_until);
        name.oldest = point.objects().map(|object| object.name().0).min().unwrap_or(time);
        name.kind = if is_complete { PointKind::Complete } else { PointKind::Partial };
        self.put_point(context, folder, name, &point).await?;
        if let Some(partial) = partial {
            // If it stays, it expires like any other.
            let _ = archive.delete(&[folder.point(partial)]).await;
        }
        if is_complete && self.newest.is_some() {
            self.expires_at =
                self.expires_at.into_iter().chain([expiry::due(date, context.calendar.retention_ns)]).min();
        }
        self.has_taken_over |= confirmed_at.is_some();
        if is_complete {
            (self.last_complete, self.known_until) = (Some(name), time);
            self.logged.clear();
        }
        (self.newest, self.base, self.wants_full) = (Some(name), Some(Base::written(name, point, live, proof)), false);
        Ok(Written { covered: is_complete.then_some(begun), failure })
    }

    /// Takes a complete one back if something that it builds on has gone meanwhile.
    async fn put_point(&self, context: &Context, folder: &Folder, name: PointName, point: &Point) -> Result<()> {
        let archive = &context.archive;
        archive.put(&folder.source, &folder.point(name), point.encode_to_vec()).await?;
        if name.kind == PointKind::Complete {
            // If this server was held up for the retention, the next writer may have let any of them expire.
            let is_recent = || context.calendar.is_recent(name.date);
            let parent = self.base.as_ref().map(|base| folder.point(base.name));
            let missing =
                archive.find_missing(point.samples(folder).into_iter().chain(parent.clone()).collect()).await?;
            if let Some(path) = missing.filter(|path| is_recent() || Some(path) != parent.as_ref()) {
                // The objects stay, since the next leader may have built on the point.
                archive.delete(&[folder.point(name)]).await?;
                return Err(if is_recent() { Error::Missing(path) } else { Error::Gone });
            }
            context.note_written(folder, name).await;
        }
        Ok(())
    }

    /// Gives a point its chunks and parts. Returns whether it is complete, and [`Written::failure`].
    async fn upload(
        &self,
        uploads: &mut Uploads<'_>,
        point: &mut Point,
        live: &Live,
        hold: Hold,
        kept: Vec<Chunk>,
        items: impl Iterator<Item = Item>,
    ) -> Result<(bool, Option<Error>)> {
        let is_needed = |chunk: &Chunk| live.count(chunk.seqs()) > 0;
        let kept = Vec::from_iter(kept.into_iter().filter(is_needed));
        let rewrite_from = self.rewrite_from();
        let former = self.base.as_ref().map_or(&[][..], |base| &base.point.chunks);
        let Added { chunks, unreadable, is_blocked } =
            uploads.add_messages(hold, missing(&kept, live).collect(), former).await?;
        let failure = match unreadable {
            Some(why) if is_blocked => Some(Error::Failed(why)),
            // Whoever has asked for a full backup doubts the former chunks.
            Some(why) if rewrite_from.is_some() => {
                Some(Error::Failed(format!("{why}, so its object is not written again")))
            }
            _ => None,
        };
        // Otherwise what was uploaded gets its point, or each retry would upload it again.
        if let Some(failure) = failure.clone().filter(|_| chunks.is_empty()) {
            return Err(failure);
        }
        let next = chunks.last().map_or(0, |chunk| chunk.last + 1);
        let unreached = former.iter().filter(|it| it.last >= next).map(|it| Chunk { first: it.first.max(next), ..*it });
        let unreached = Vec::from_iter(unreached.filter(is_needed));
        point.rewrite_from = rewrite_from.filter(|from| unreached.iter().any(|it| it.last >= *from)).map(|_| next);
        point.chunks = kept.into_iter().filter(|chunk| chunk.last < next).chain(chunks).chain(unreached).collect();
        point.chunks.sort_by_key(|chunk| chunk.first);
        let is_complete = point.rewrite_from.is_none() && missing(&point.chunks, live).next().is_none();
        let known = self.base.as_ref().filter(|_| !self.wants_full).map_or(&[][..], |base| &base.point.parts);
        point.parts = if is_complete { uploads.add_items(items, known).await? } else { known.to_vec() };
        uploads.finish().await?;
        Ok((is_complete, failure))
    }

    /// See [`Point::rewrite_from`].
    fn rewrite_from(&self) -> Option<u64> {
        self.wants_full.then_some(0).or_else(|| self.base.as_ref()?.point.rewrite_from)
    }

    /// Gives the base up if the next point cannot build on it.
    async fn draft(&mut self, context: &Context, stream: &Stream, may_merge: bool) -> Result<Draft> {
        let (shards, &Stream { shard, place, term, .. }, rewrite_from) =
            (&*context.shards, stream, self.rewrite_from());
        let capture = async |after, anchor| -> Result<_> {
            let capture = ask(shards, shard, |answer| Task::Capture { place, term, after, anchor, answer }).await?;
            Ok((capture, context.calendar.now()))
        };
        let unreadable = self.unreadable.take();
        let mut has_lost = unreadable.is_some_and(|name| name.watermark.is_none());
        let mut proof = unreadable.and_then(|name| name.watermark).map(Proof::Watermark);
        if let Some(base) = &mut self.base {
            let &mut Base { name, ref point, ref live, .. } = base;
            let kept = match rewrite_from {
                Some(from) => point.chunks.iter().copied().filter(|chunk| chunk.last < from).collect(),
                None if may_merge && name.kind == PointKind::Complete => chunks_to_keep(&point.chunks, live),
                None => point.chunks.clone(),
            };
            let after = missing(&kept, live).next().map_or(live.last(), |seqs| seqs.start() - 1);
            let (capture, date) = capture(after, base.anchor_query()).await?;
            let follows = base.leads_to(context, &stream.folder, &capture).await;
            has_lost = base.has_lost(&follows, &capture);
            // Damage may come before a second capture.
            proof = Some(Proof::DamageRemovals(capture.metadata.damage_removals));
            match follows {
                Ok(true) if !self.has_former_key => return Ok(Draft { capture, date, kept, has_lost }),
                Ok(_) => {}
                Err(Error::Gone) => return Err(Error::Gone),
                Err(error @ Error::Failed(_)) if !self.wants_full && !self.has_former_key => return Err(error),
                Err(error) => self.log_rewrite(stream, name, &error),
            }
        }
        (self.base, self.has_former_key) = (None, false);
        let (capture, date) = capture(0, AnchorQuery::default()).await?;
        has_lost |= proof.is_some_and(|proof| !proof.holds(&capture.metadata));
        Ok(Draft { capture, date, kept: Vec::new(), has_lost })
    }
}

/// For the log.
pub(super) fn describe(Identity { account, name, .. }: &Identity) -> String {
    format!("'{} > {}'", account.escape_debug(), name.escape_debug())
}
