//! Lists the streams once in each interval, and gives those that have changed their steps, in turn.

use std::collections::{HashMap, HashSet, VecDeque};
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::Notify;
use tokio::task::JoinSet;

use super::context::Context;
use super::export::{Listed, SLICE_BYTES, SourceState, Task, ask};
use super::names::{Folder, Source};
use super::sweeps::Sweeps;
use super::thread::{Progress, Shared};
use super::unserved::Unserved;
use super::writer::{Chain, Stream, Written, describe};
use super::{Error, Result};
use crate::base::clock::Time;

/// Streams that are written at once, as far as [`Context::upload_bytes`] allow.
const STEPS_MIN: usize = 4;
const STEPS_MAX: usize = 32;
/// After a failure, the next listing comes no later.
pub(super) const RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// The same after a change of leader, and while a stream or a mark is awaited. Many of them share a listing.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// So many steps merge no chunks after one that might have, and has failed. An old message that the store cannot read now must not
/// keep the new ones out. It is a count, since each of those points is longer than the last.
const MERGE_PAUSE_STEPS: u32 = 64;
/// So often a few requests find out whether the archive still has the streams that do not change.
const AUDIT_INTERVAL: Duration = Duration::from_secs(3600);
/// Progress is reported no more often while steps are under way, since that looks at all streams.
const REPORT_INTERVAL: Duration = Duration::from_millis(200);

pub(super) struct Scheduler<'a> {
    context: Rc<Context>,
    shared: &'a Shared,
    streams: HashMap<Folder, Tracked>,
    queue: VecDeque<Folder>,
    retry_queue: VecDeque<Folder>,
    steps: JoinSet<(Folder, Outcome)>,
    /// Those among the steps.
    retries: usize,
    sweeps: Sweeps,
    /// When the listing of the last round began.
    listed_at: Instant,
    /// The same by the calendar.
    listed_time: Time,
    /// That of the round before. A stream that has come here since may have missed the last one.
    listed_before: Instant,
    /// A shard tells that a replica has lost its leader, who may have left its point unfinished.
    leader_lost: Arc<Notify>,
    unserved: Unserved,
    /// Unserved streams that a full backup has not reached.
    owed_full: HashSet<Folder>,
    /// The losses of one stream have been forgotten since the last listing, and so have those of the others.
    has_forgotten: bool,
    listing_failure: Option<String>,
    reported_at: Instant,
    next_audit: Instant,
}

/// A stream that is served here.
struct Tracked {
    stream: Stream,
    /// As listed.
    fingerprint: u64,
    /// The archive has all from before.
    covered: Instant,
    wants_full: bool,
    /// `None` before its first step, and during one.
    chain: Option<Chain>,
    /// Then `chain` may be of another history of the stream, or of another archive. The next step reads it anew.
    is_stale: bool,
    /// When a step has last tried to write a point, or the stream has come here from another writer. `None` once an audit has come a
    /// whole [`AUDIT_INTERVAL`] later.
    written_at: Option<Instant>,
    /// Its next step lists its folder, for an audit.
    must_list: bool,
    /// It is in the queue, or has a step.
    is_busy: bool,
    /// Its last step has found it gone. That is a failure only if it happens again in one term.
    was_gone: bool,
    failure: Option<String>,
    /// What is left of [`MERGE_PAUSE_STEPS`].
    merge_pause: u32,
    /// As of its last step: see [`super::losses`].
    has_losses: bool,
    /// Its next step looks whether they are forgotten.
    reviews_losses: bool,
}

/// For a step.
#[derive(Clone, Copy)]
struct Order {
    /// The fingerprint, if the stream is behind.
    listed: Option<u64>,
    listed_at: Instant,
    is_full: bool,
    may_merge: bool,
    reviews_losses: bool,
}

/// Of a step.
#[derive(Default)]
struct Outcome {
    chain: Chain,
    covered: Option<Instant>,
    has_tried_point: bool,
    /// All messages were to be written again. That is tried once: if it fails, the changes alone may still get through.
    was_full: bool,
    failure: Option<Error>,
}

impl Tracked {
    fn is_behind(&self, listed_at: Instant) -> bool {
        self.covered < listed_at
    }

    fn has_work(&self, context: &Context, listed_at: Instant) -> bool {
        let has_expired = self.chain.as_ref().is_some_and(|chain| chain.has_expired(context));
        self.is_behind(listed_at) || has_expired || self.reviews_losses || self.failure.is_some()
    }

    /// Takes the fingerprint of a listing that has begun at that time. A step that is under way may yet find the last point damaged.
    fn compare(&mut self, listed_at: Instant) {
        let saved = self.chain.as_ref().and_then(Chain::fingerprint);
        if saved == Some(self.fingerprint) && !self.wants_full && !self.is_stale && !self.must_list {
            self.covered = self.covered.max(listed_at);
        }
    }
}

impl<'a> Scheduler<'a> {
    pub(super) fn new(context: Context, shared: &'a Shared) -> Self {
        let (streams, queue, retry_queue, steps, retries, sweeps) = Default::default();
        let (listed_time, listed_at, reported_at) = (context.calendar.now(), shared.progress().covered, Instant::now());
        Self {
            context: Rc::new(context),
            shared,
            streams,
            queue,
            retry_queue,
            steps,
            retries,
            sweeps,
            listed_at,
            listed_time,
            listed_before: listed_at,
            leader_lost: Arc::default(),
            unserved: Unserved::default(),
            owed_full: HashSet::new(),
            has_forgotten: false,
            listing_failure: None,
            reported_at,
            next_audit: reported_at + AUDIT_INTERVAL,
        }
    }

    /// Never returns. Dropping it ends all work.
    pub(super) async fn run(mut self, interval: Duration) {
        let (mut round_at, mut next_listing) = (Instant::now(), Instant::now());
        loop {
            let relist_in = tokio::select! {
                () = tokio::time::sleep_until(next_listing.into()) => {
                    let is_due = round_at <= Instant::now();
                    round_at = if is_due { next_round(self.context.calendar.now(), interval) } else { round_at };
                    next_listing = round_at;
                    let listed = self.list(is_due || self.listing_failure.is_some() || self.context.is_doubted.get()).await;
                    self.listing_failure = listed.as_ref().err().map(|error| self.shared.note_failure(error.to_string()));
                    listed.unwrap_or(Some(RETRY_INTERVAL))
                }
                () = self.shared.requested.notified() => {
                    [round_at, next_listing, self.next_audit] = [Instant::now(); 3];
                    None
                }
                () = self.leader_lost.notified() => {
                    self.shared.count_leader_loss();
                    Some(POLL_INTERVAL)
                }
                Some(step) = self.steps.join_next() => self.end_step(step.expect("no step is aborted")),
                has_failed = self.sweeps.end_next(self.shared) => {
                    has_failed.then_some(RETRY_INTERVAL).or(self.sweeps.is_behind(self.listed_at).then_some(POLL_INTERVAL))
                }
            };
            if let Some(delay) = relist_in {
                next_listing = next_listing.min(Instant::now() + delay);
            }
            while self.steps.len() < self.steps_max()
                && let Some(folder) = self.next_in_turn()
            {
                self.begin_step(folder);
            }
            if self.steps.is_empty() || self.reported_at.elapsed() >= REPORT_INTERVAL {
                self.report();
            }
        }
    }

    /// Between two rounds it is only for what has failed or was not served, and the changes of other streams wait. Returns how soon
    /// another listing is needed for a stream that may come to be served here.
    async fn list(&mut self, is_round: bool) -> Result<Option<Duration>> {
        let begun = Instant::now();
        self.read_calendar().await?;
        let begun_time = self.context.calendar.now();
        if self.context.is_doubted.get() || self.next_audit <= begun {
            self.audit().await?;
        }
        let full_requests = self.shared.full_requests();
        let sources = ask(&*self.context.shards, 0, |answer| Task::Sources(self.sweeps.version(), answer)).await?;
        let (mut all, awaits_source) = self.list_streams(&sources).await?;
        if is_round {
            (self.listed_before, self.listed_at, self.listed_time) = (self.listed_at, begun, begun_time);
        }
        let clusters = Vec::from_iter(sources.iter().filter_map(|state| state.cluster.clone()));
        let lacks_meta_leader = clusters.iter().any(|cluster| !cluster.has_meta_leader);
        self.shared.set_clusters(clusters);
        let here = Vec::from_iter(all.iter().map(|(stream, _)| &stream.folder));
        self.sweeps.begin(&self.context, sources, [begun, self.listed_at, self.listed_before], &here);
        // Streams that are younger than the round wait for the next, or a steady churn would keep this one from ending.
        all.retain(|(Stream { folder, .. }, listed)| {
            is_round
                || listed.made_at <= self.listed_time
                || self.streams.contains_key(folder)
                || self.unserved.has(folder)
        });
        self.unserved.review(self.shared, all.iter().map(|(stream, it)| (&stream.folder, it)), self.listed_before);
        self.order_reviews(is_round);
        self.take_streams(all, full_requests > 0);
        self.shared.take_full_requests(full_requests);
        let must_retry = awaits_source || lacks_meta_leader || self.unserved.failure.is_some();
        Ok(self.unserved.covered().map(|_| POLL_INTERVAL).or(must_retry.then_some(RETRY_INTERVAL)))
    }

    /// Those of all shards, and whether one was left out since its source is not known yet.
    async fn list_streams(&self, sources: &[SourceState]) -> Result<(Vec<(Stream, Listed)>, bool)> {
        let (shards, mut all, mut awaits_source) = (&*self.context.shards, Vec::new(), false);
        for shard in 0..shards.count() {
            shards.give(shard, Task::Watch(self.leader_lost.clone()));
            let mut next = Some(None);
            while let Some(after) = next {
                let (page, more) = ask(shards, shard, |answer| Task::List(after, answer)).await?;
                for listed @ Listed { place, term, protocol, .. } in page {
                    let state = sources.iter().find(|state| state.source.protocol == protocol);
                    awaits_source |= state.is_none();
                    let Some(SourceState { source, .. }) = state else { continue };
                    let identity = listed.identity.clone();
                    let folder = Folder::new(source, &identity.account, &identity.name, identity.id);
                    all.push((Stream { folder, identity, shard, place, term }, listed));
                }
                next = more.map(Some);
            }
        }
        Ok((all, awaits_source))
    }

    /// A machine that is restored with its memory knows nothing of its latest points. The only sign is that its calendar is set.
    async fn read_calendar(&mut self) -> Result<()> {
        if let Some(step_ns) = self.context.calendar.read(&*self.context.shards).await? {
            let seconds = step_ns / 1_000_000_000;
            tracing::info!("Backup: the clock was set by {seconds:+} s; all streams are compared with the archive");
            self.distrust_all();
        }
        Ok(())
    }

    /// As after a start, each stream is compared with what the archive has.
    fn distrust_all(&mut self) {
        self.streams.values_mut().for_each(|tracked| tracked.is_stale = true);
        self.sweeps = Sweeps::default();
    }

    /// Has all streams compared with the archive again if that was emptied, set back or exchanged. Those with new points list their
    /// folders in any case: a late upload overrules these if the clock that has confirmed it was ahead.
    async fn audit(&mut self) -> Result<()> {
        if self.context.is_doubted.take() || !self.is_archive_as_known().await? {
            tracing::warn!("Backup: the archive lacks something that was written to it; is it the right one?");
            self.distrust_all();
        }
        for tracked in self.streams.values_mut() {
            tracked.must_list |= tracked.written_at.is_some();
            tracked.written_at.take_if(|at| at.elapsed() >= AUDIT_INTERVAL);
        }
        self.sweeps.audit();
        self.next_audit = Instant::now() + AUDIT_INTERVAL;
        Ok(())
    }

    /// Looks for the folders of all streams, and for the latest of their points.
    async fn is_archive_as_known(&self) -> Result<bool> {
        let known = self.streams.iter().filter(|(_, tracked)| !tracked.is_stale);
        let bases = known.filter_map(|(folder, tracked)| Some((folder, tracked.chain.as_ref()?.base()?)));
        for source in HashSet::<&Source>::from_iter(bases.clone().map(|(folder, _)| &folder.source)) {
            let there = HashSet::<Folder>::from_iter(self.context.archive.folders(source).await?.all);
            if bases.clone().any(|(folder, _)| folder.source == *source && !there.contains(folder)) {
                return Ok(false);
            }
        }
        let well_dated = bases.filter(|(_, base)| !self.context.calendar.is_ahead(base.name.date));
        let samples = well_dated.max_by_key(|(_, base)| base.name.date).map(|(folder, base)| base.samples(folder));
        // The folder of one stream may refuse that, which must not stop the others.
        Ok(!matches!(self.context.archive.find_missing(samples.unwrap_or_default()).await, Ok(Some(_))))
    }

    /// One stream in each round is enough to notice that the operator has forgotten the losses.
    fn order_reviews(&mut self, is_round: bool) {
        let with_losses = Vec::from_iter(self.streams.values_mut().filter(|tracked| tracked.has_losses));
        if std::mem::take(&mut self.has_forgotten) {
            with_losses.into_iter().for_each(|tracked| tracked.reviews_losses = true);
        } else if is_round && let Some(tracked) = fastrand::choice(with_losses) {
            tracked.reviews_losses = true;
        }
    }

    fn take_streams(&mut self, all: Vec<(Stream, Listed)>, wants_full: bool) {
        let (mut former, listed_at) = (std::mem::take(&mut self.streams), self.listed_at);
        let owed_full = std::mem::take(&mut self.owed_full);
        for (stream, Listed { fingerprint, is_unserved, .. }) in all {
            let (wants_full, folder) = (wants_full || owed_full.contains(&stream.folder), stream.folder.clone());
            let Some(fingerprint) = fingerprint else {
                let wants_full = wants_full || former.get(&folder).is_some_and(|known| known.wants_full);
                self.owed_full.extend((wants_full && is_unserved).then_some(folder));
                continue;
            };
            let mut tracked = match former.remove(&folder) {
                Some(known) => {
                    let known = Tracked { fingerprint, wants_full: wants_full || known.wants_full, ..known };
                    let is_same = (known.stream.place, known.stream.term) == (stream.place, stream.term);
                    let covered = known.covered.min(self.listed_before);
                    if is_same { known } else { Tracked { stream, covered, is_stale: true, ..known } }
                }
                None => Tracked {
                    stream,
                    fingerprint,
                    covered: self.listed_before,
                    wants_full,
                    chain: None,
                    is_stale: false,
                    written_at: Some(Instant::now()),
                    must_list: false,
                    is_busy: false,
                    was_gone: false,
                    failure: None,
                    merge_pause: 0,
                    has_losses: false,
                    reviews_losses: false,
                },
            };
            tracked.compare(listed_at);
            if !tracked.is_busy && tracked.has_work(&self.context, listed_at) {
                tracked.is_busy = true;
                let queue = if tracked.failure.is_some() { &mut self.retry_queue } else { &mut self.queue };
                queue.push_back(folder.clone());
            }
            self.streams.insert(folder, tracked);
        }
        // A second step must not begin beside the one that is under way, should the stream come back.
        self.streams.extend(former.into_iter().filter(|(_, tracked)| tracked.is_busy));
    }

    /// Each may have a slice in memory, with as much room to spare.
    fn steps_max(&self) -> usize {
        (self.context.upload_bytes / (2 * SLICE_BYTES)).clamp(STEPS_MIN, STEPS_MAX)
    }

    fn next_in_turn(&mut self) -> Option<Folder> {
        // Streams whose last step has failed may fail again by a timeout, and must not keep the others waiting.
        let retry = if self.retries < self.steps_max() / 2 { self.retry_queue.pop_front() } else { None };
        retry.or_else(|| self.queue.pop_front())
    }

    fn begin_step(&mut self, folder: Folder) {
        let tracked = self.streams.get_mut(&folder).expect("a busy stream stays");
        let is_stale = std::mem::take(&mut tracked.is_stale);
        let mut chain = tracked.chain.take().filter(|_| !is_stale).unwrap_or_default();
        chain.is_loaded &= !std::mem::take(&mut tracked.must_list);
        tracked.was_gone &= !is_stale;
        let (context, stream) = (self.context.clone(), tracked.stream.clone());
        let order = Order {
            listed: tracked.is_behind(self.listed_at).then_some(tracked.fingerprint),
            listed_at: self.listed_at,
            is_full: tracked.wants_full,
            may_merge: tracked.merge_pause == 0,
            reviews_losses: std::mem::take(&mut tracked.reviews_losses),
        };
        self.retries += usize::from(tracked.failure.is_some());
        self.steps.spawn_local(async move {
            let mut outcome = Outcome { chain, was_full: order.is_full, ..Outcome::default() };
            outcome.failure = step(&context, &stream, order, &mut outcome).await.err();
            (folder, outcome)
        });
    }

    /// Returns how soon a listing is needed, if that is before the next round.
    fn end_step(&mut self, (folder, outcome): (Folder, Outcome)) -> Option<Duration> {
        let tracked = self.streams.get_mut(&folder).expect("a busy stream stays");
        self.retries -= usize::from(tracked.failure.is_some());
        let had_losses = std::mem::replace(&mut tracked.has_losses, !outcome.chain.losses.is_empty());
        self.has_forgotten |= had_losses && !tracked.has_losses && outcome.failure.is_none();
        (tracked.chain, tracked.covered) = (Some(outcome.chain), outcome.covered.unwrap_or(tracked.covered));
        if outcome.has_tried_point {
            tracked.written_at = Some(Instant::now());
        }
        let is_gone = outcome.failure == Some(Error::Gone);
        if !std::mem::replace(&mut tracked.was_gone, is_gone) && is_gone {
            (tracked.is_busy, tracked.failure) = (false, None);
            return Some(POLL_INTERVAL);
        }
        tracked.wants_full &= !outcome.was_full;
        tracked.compare(self.listed_at);
        let failure = outcome.failure.map(|error| format!("{}: {error}", describe(&tracked.stream.identity)));
        let new_pause = if failure.is_some() { MERGE_PAUSE_STEPS } else { 0 };
        tracked.merge_pause = tracked.merge_pause.checked_sub(1).unwrap_or(new_pause);
        tracked.failure = failure.map(|text| self.shared.note_failure(text));
        tracked.is_busy = tracked.failure.is_none() && tracked.is_behind(self.listed_at);
        self.queue.extend(tracked.is_busy.then_some(folder));
        self.has_forgotten.then_some(POLL_INTERVAL).or(tracked.failure.is_some().then_some(RETRY_INTERVAL))
    }

    fn report(&mut self) {
        let behind = || self.streams.values().filter(|tracked| tracked.is_behind(self.listed_at));
        let awaited = [self.unserved.covered(), self.sweeps.covered()].into_iter().flatten();
        let covered = behind().map(|tracked| tracked.covered).chain(awaited).min().unwrap_or(self.listed_at);
        let of_streams = self.streams.values().map(|tracked| &tracked.failure);
        let failure = [&self.listing_failure, &self.unserved.failure]
            .into_iter()
            .chain(of_streams)
            .flatten()
            .chain(self.sweeps.failures())
            .next();
        let progress = Progress {
            covered,
            pending_streams: behind().count(),
            left_out_streams: self.unserved.count_left_out() + self.sweeps.count_lost(),
            streams_with_losses: self.streams.values().filter(|tracked| tracked.has_losses).count(),
            archived_bytes: 0,
        };
        self.shared.report(progress, failure.cloned());
        self.reported_at = Instant::now();
    }
}

impl Drop for Scheduler<'_> {
    /// A reload replaces it, and the next one has to finish a full backup.
    fn drop(&mut self) {
        if self.streams.values().any(|tracked| tracked.wants_full) || !self.owed_full.is_empty() {
            self.shared.request_full();
        }
    }
}

/// All servers list at the same times, so that the points of streams which feed each other are close together.
fn next_round(now: Time, interval: Duration) -> Instant {
    Instant::now() + interval - Duration::from_nanos(now.rem_euclid(interval.as_nanos() as i64) as u64)
}

/// Writes a point if the stream has been listed with a fingerprint that the archive lacks, and deletes what has expired.
async fn step(
    context: &Rc<Context>,
    stream: &Stream,
    Order { listed, listed_at, is_full, may_merge, reviews_losses }: Order,
    outcome: &mut Outcome,
) -> Result<()> {
    let (chain, since) = (&mut outcome.chain, context.calendar.now());
    let must_list = !chain.is_loaded
        || listed.is_some() && !chain.is_established(context)
        || chain.has_expired(context)
        || reviews_losses && chain.losses.is_any_forgotten(&context.archive, &stream.folder).await?;
    if must_list {
        chain.load(context, stream).await?;
    }
    if is_full {
        chain.request_full();
    }
    let mut failure = None;
    outcome.has_tried_point = listed.is_some() && listed != chain.fingerprint();
    if outcome.has_tried_point {
        let written = chain.step(context, stream, since, may_merge).await;
        Written { covered: outcome.covered, failure } =
            written.unwrap_or_else(|error| Written { covered: None, failure: Some(error) });
    }
    // Also after a failure, which may be for want of room. Only a listing rules out a loss that is not recorded.
    if must_list && chain.has_expired(context) {
        failure = failure.or(chain.expire(context, stream).await.err());
    }
    if listed.is_some() && listed == chain.fingerprint() {
        outcome.covered = outcome.covered.or(Some(listed_at));
    }
    failure.map_or(Ok(()), Err)
}
