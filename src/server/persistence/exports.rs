//! A shard's part of the backup: it carries out the [tasks](crate::backup::export) of that thread, a little in each turn.

use std::collections::VecDeque;
use std::ops::{Bound, RangeInclusive};
use std::sync::Arc;
use std::task::Poll;

use tokio::sync::Notify;
use xxhash_rust::xxh3::Xxh3;

use super::tiers::Tiers;
use crate::backup::Error;
use crate::backup::export::{
    AnchorQuery, Answer, Capture, Existing, Listed, Messages, Metadata, Outline, Place, Rest, SLICE_BYTES, Slice,
    SourceState, Task, Version, WatermarkUpdate,
};
use crate::backup::names::{Protocol, Source};
use crate::base::clock::{Clock, Time};
use crate::jetstream::JetStream;
use crate::shard::service::Due;
use crate::storage::log::{Pending, StreamId};
use crate::storage::shared::{AssignmentVerdict, Deletion, Description, Identity, SharedLog, Tie};
use crate::storage::store::{Got, Hold, ReadError, StateQuery, Store};
use crate::storage::stream::{Lookup, Stamp};
use crate::streaming::Streaming;

/// Streams and consumers in one page of a listing.
const PAGE_PLACES: usize = 512;
/// What is copied out in one turn, with so many bytes more for each message.
const TURN_BYTES: usize = 256 << 10;
const MESSAGE_BYTES: usize = 64;
/// Damaged stretches that a capture passes in one turn.
const DAMAGED_MAX: usize = 256;
/// How often a task is tried that waits for a commit or a read.
const POLL_NS: i64 = 1_000_000;

#[derive(Debug)]
pub(super) struct Exports {
    pub(super) instance: u64,
    pub(super) tiers: Tiers,
    /// The one whose turn is next comes first.
    jobs: VecDeque<(Place, Job)>,
    /// Of a [`Task::Watch`], with [`leaders_lost`] at its time.
    watcher: Option<(Arc<Notify>, u64)>,
}

/// What the tasks look at.
pub(super) struct Services<'a> {
    pub(super) now: &'a Clock,
    pub(super) instance: u64,
    pub(super) logs: &'a mut [SharedLog],
    pub(super) jetstream: Option<&'a mut JetStream>,
    pub(super) streaming: Option<&'a Streaming>,
}

/// A task that takes several turns.
#[derive(Debug)]
enum Job {
    Capture(Box<Capturing>),
    Confirm(Confirming),
    Read(Box<Reading>),
    SetWatermark(Committing),
}

#[derive(Debug)]
struct Confirming {
    term: u64,
    asked_at: Clock,
    pending: Option<Pending>,
    answer: Answer<Clock>,
}

#[derive(Debug)]
struct Committing {
    update: WatermarkUpdate,
    pending: Option<Pending>,
    answer: Answer<bool>,
}

#[derive(Debug)]
struct Capturing {
    term: Option<u64>,
    metadata: Metadata,
    after: u64,
    anchor: AnchorQuery,
    query: StateQuery,
    answer: Answer<Capture>,
}

#[derive(Debug)]
struct Reading {
    hold: Hold,
    seqs: RangeInclusive<u64>,
    messages: Messages,
    /// In their bytes.
    full_at: usize,
    answer: Answer<Slice>,
}

impl Exports {
    pub(super) fn new() -> Self {
        // Not from the thread's generator, which decides the runs of the simulator.
        let instance = getrandom::u64().unwrap_or_default();
        Self { instance, tiers: Tiers::default(), jobs: VecDeque::new(), watcher: None }
    }

    /// Whoever has asked may have given up, so no answer is sure to arrive.
    pub(super) fn take(&mut self, services: &mut Services<'_>, task: Task) {
        match task {
            Task::Sources(known, answer) => _ = answer.send(Ok(services.sources(known))),
            Task::Clock(answer) => _ = answer.send(Ok(services.now.clone())),
            Task::Deletions(Some(meta), answer) if meta.instance != self.instance => _ = answer.send(Err(Error::Gone)),
            Task::Deletions(Some(Place { log, of, .. }), answer) => {
                let _ = answer.send(Ok(Deletion::all_in(&services.logs[log].store, Some(of)).collect()));
            }
            Task::Deletions(None, answer) => {
                let recorded = services.logs.iter().flat_map(|log| Deletion::all_in(&log.store, None));
                let _ = answer.send(Ok(recorded.collect()));
            }
            Task::Watch(watcher) => self.watcher = Some((watcher, leaders_lost(services.logs))),
            Task::List(after, answer) => {
                let (places, next) = services.page(after);
                let _ =
                    answer.send(Ok((places.into_iter().filter_map(|place| services.listed(place)).collect(), next)));
            }
            Task::Tier(task) => self.tiers.take(services, task),
            Task::Capture { place, term, after, anchor, answer } => {
                let metadata = (place.instance == self.instance).then(|| services.metadata(place, term)).flatten();
                let Some(metadata) = metadata else { return drop(answer.send(Err(Error::Gone))) };
                let job = Capturing { term, metadata, after, anchor, query: StateQuery::default(), answer };
                self.jobs.push_back((place, Job::Capture(Box::new(job))));
            }
            Task::Outline(place, answer) => {
                let outline = (place.instance == self.instance).then(|| services.outline(place)).flatten();
                let _ = answer.send(outline.ok_or(Error::Gone));
            }
            Task::Confirm(place, _, answer) if place.instance != self.instance => _ = answer.send(Err(Error::Gone)),
            Task::Confirm(place, None, answer) => {
                let is_served =
                    services.identify(place).is_some() && services.logs[place.log].groups.term(place.of).is_none();
                let _ = answer.send(is_served.then(|| services.now.clone()).ok_or(Error::Gone));
            }
            Task::Confirm(place, Some(term), answer) => {
                let job = Confirming { term, asked_at: services.now.clone(), pending: None, answer };
                self.jobs.push_back((place, Job::Confirm(job)));
            }
            Task::CheckAssignment(identity, answer) => match &mut services.jetstream {
                Some(jetstream) => jetstream.check_assignment(services.now, identity, answer),
                None => _ = answer.send(AssignmentVerdict::NotAssigned),
            },
            Task::Ties(place, answer) => {
                let ties = (place.instance == self.instance).then(|| services.ties(place)).flatten();
                let _ = answer.send(ties.ok_or(Error::Gone));
            }
            Task::SetWatermark(place, _, answer) if place.instance != self.instance => {
                _ = answer.send(Err(Error::Gone))
            }
            Task::SetWatermark(place, update, answer) => {
                let job = Committing { update, pending: None, answer };
                self.jobs.push_back((place, Job::SetWatermark(job)));
            }
            Task::Read(place, .., answer) if place.instance != self.instance => _ = answer.send(Err(Error::Gone)),
            Task::Read(place, mut hold, seqs, messages, answer) => {
                hold.skip_below(*seqs.start());
                let full_at = messages.bytes.len() + SLICE_BYTES;
                self.jobs.push_back((place, Job::Read(Box::new(Reading { hold, seqs, messages, full_at, answer }))));
            }
        }
    }

    /// Comes before the stores have their turn, in which they begin the reads.
    #[inline]
    pub(super) fn turn(&mut self, now: &Clock, logs: &mut [SharedLog], due: &mut Due) {
        if let Some((watcher, _)) = self.watcher.take_if(|(_, known)| *known != leaders_lost(logs)) {
            watcher.notify_one();
        }
        due.again |= !self.jobs.is_empty() && self.go_on(now, logs);
        if self.tiers.go_on(now, logs) || !self.jobs.is_empty() {
            due.deadline = due.deadline.into_iter().chain([now.tick() + POLL_NS]).min();
        }
    }

    /// Returns whether there was more to do than one turn takes.
    fn go_on(&mut self, now: &Clock, logs: &mut [SharedLog]) -> bool {
        let mut left = TURN_BYTES;
        for _ in 0..self.jobs.len() {
            let (place, job) = self.jobs.pop_front().expect("they were counted");
            let log = &mut logs[place.log];
            let waiting = match job {
                Job::Capture(job) => job.attempt(now, log, place.of).map(Job::Capture),
                Job::Confirm(job) => job.attempt(now, log, place.of).map(Job::Confirm),
                Job::Read(job) => job.attempt(&mut log.store, place.of, &mut left).map(Job::Read),
                Job::SetWatermark(job) => job.attempt(now, log, place.of).map(Job::SetWatermark),
            };
            self.jobs.extend(waiting.map(|job| (place, job)));
            if left == 0 {
                return true;
            }
        }
        false
    }
}

impl Capturing {
    /// Returns itself if it has to wait.
    fn attempt(mut self: Box<Self>, now: &Clock, log: &mut SharedLog, of: StreamId) -> Option<Box<Self>> {
        // What a former leader waits for is never committed.
        if self.term.is_some_and(|term| !leads(log, of, term)) {
            return self.answer.send(Err(Error::Gone)).ok().and(None);
        }
        let store = &mut log.store;
        let state = match store.reported_state(now, of, false, &mut self.query) {
            Ok(Some(state)) => state,
            // Its description may be ahead of what is committed, and a wait would hold up other streams.
            Ok(None) if store.log().fault().is_some() && self.query.awaits_write(store, of) => {
                let error = Error::Failed("the disk of the store does not take its last changes".to_owned());
                return self.answer.send(Err(error)).ok().and(None);
            }
            Ok(None) => return (!self.answer.is_closed()).then_some(self),
            Err(_) => return self.answer.send(Err(Error::Gone)).ok().and(None),
        };
        let Poll::Ready(anchor) = self.find_anchor(store, of) else {
            return (!self.answer.is_closed()).then_some(self);
        };
        let is_memory = store.stream(of)?.config().is_memory();
        let (live, hold) = (store.stream(of)?.live(), store.reader().hold_after(of, self.after)?);
        let Self { metadata, answer, .. } = *self;
        let _ = answer.send(Ok(Capture { metadata, is_memory, state, live, anchor, hold }));
        None
    }

    fn find_anchor(&mut self, store: &mut Store, of: StreamId) -> Poll<Result<Option<Stamp>, Error>> {
        for _ in 0..DAMAGED_MAX {
            let found = store.stream(of).map(|stream| (stream.prev(self.anchor.upto), stream.archived_upto()));
            let seq = match found {
                Some((Lookup::Found { seq, .. }, archived)) if self.anchor.is_required || seq > archived => seq,
                _ => return Poll::Ready(Ok(None)),
            };
            let mut stamp = None;
            match store.get(of, seq, |message| stamp = Some(Stamp { seq, time: message.time })) {
                Ok(Got::Message) => return Poll::Ready(Ok(stamp)),
                Ok(Got::Later) => break,
                Ok(Got::Unreadable(ReadError::Damaged(_))) if self.anchor.is_required => {
                    self.anchor.upto = store.reader().first_damaged(of, seq) - 1;
                }
                Ok(Got::Unreadable(error)) => return Poll::Ready(Err(Error::Failed(explain(seq, error)))),
                Ok(Got::Nothing) | Err(_) => return Poll::Ready(Err(Error::Gone)),
            }
        }
        Poll::Pending
    }
}

impl Confirming {
    /// Returns itself if it has to wait.
    fn attempt(mut self, now: &Clock, log: &mut SharedLog, of: StreamId) -> Option<Self> {
        if !leads(log, of, self.term) {
            return self.answer.send(Err(Error::Gone)).ok().and(None);
        }
        let pending = *self.pending.get_or_insert_with(|| log.store.confirmation(now, of, Pending::NONE));
        if log.store.is_committed(of, pending) {
            return self.answer.send(Ok(self.asked_at)).ok().and(None);
        }
        (!self.answer.is_closed()).then_some(self)
    }
}

impl Committing {
    /// Returns itself if it has to wait.
    fn attempt(mut self, now: &Clock, log: &mut SharedLog, of: StreamId) -> Option<Self> {
        let Poll::Ready(outcome) = self.poll(now, log, of) else { return (!self.answer.is_closed()).then_some(self) };
        self.answer.send(outcome).ok().and(None)
    }

    fn poll(&mut self, now: &Clock, log: &mut SharedLog, of: StreamId) -> Poll<Result<bool, Error>> {
        let WatermarkUpdate { term, watermark, base_series, damage_removals } = self.update;
        if !term.map_or(log.groups.term(of).is_none(), |term| leads(log, of, term)) {
            return Poll::Ready(Err(Error::Gone));
        }
        if log.store.watermarking().damage_removals(of) > damage_removals {
            return Poll::Ready(Err(Error::Failed("damaged messages have left it meanwhile".to_owned())));
        }
        if log.is_stopped() {
            return Poll::Ready(Ok(false));
        }
        if self.pending.is_none() {
            self.pending = log.store.watermarking().set(now, of, watermark, base_series).map_err(|_| Error::Gone)?;
        }
        match self.pending {
            Some(pending) if !log.store.is_committed(of, pending) => Poll::Pending,
            pending => Poll::Ready(Ok(pending.is_some())),
        }
    }
}

impl Reading {
    /// Returns itself if it has to wait, or if nothing is `left` of the turn.
    fn attempt(mut self: Box<Self>, store: &mut Store, of: StreamId, left: &mut usize) -> Option<Box<Self>> {
        let rest = loop {
            let Some(seq) = self.hold.next_seq().filter(|seq| seq <= self.seqs.end()) else { break Ok(Rest::Nothing) };
            if self.messages.bytes.len() >= self.full_at {
                break Ok(Rest::More);
            }
            let before = self.messages.bytes.len();
            match store.reader().next_held(&mut self.hold, |message| self.messages.push(message)) {
                Ok(Got::Message) => *left = left.saturating_sub(self.messages.bytes.len() - before + MESSAGE_BYTES),
                Ok(Got::Later) => return (!self.answer.is_closed()).then_some(self),
                Ok(Got::Unreadable(error @ ReadError::Evicted)) => break Err(Error::Failed(error.to_string())),
                Ok(Got::Unreadable(error)) => {
                    let is_lost = matches!(error, ReadError::Damaged(_)) || store.reader().is_gone(of, seq);
                    break Ok(Rest::Unreadable { seq, why: explain(seq, error), is_lost });
                }
                Ok(Got::Nothing) | Err(_) => break Err(Error::Gone),
            }
            if *left == 0 {
                return Some(self);
            }
        };
        let Self { hold, messages, answer, .. } = *self;
        let _ = answer.send(rest.map(|rest| Slice { hold, messages, rest }));
        None
    }
}

impl Services<'_> {
    pub(super) fn jetstream(&self) -> Option<&JetStream> {
        self.jetstream.as_deref()
    }

    fn sources(&self, known: Option<Version>) -> Vec<SourceState> {
        let log = &self.logs[0];
        let of_store = |protocol| SourceState {
            source: Source::new(protocol, &log.store.log().store_id().0[..8]),
            existing: Existing::Here,
            meta_lead: None,
            cluster: None,
        };
        let lead_of = |of| Some((Place { instance: self.instance, log: 0, of }, log.groups.term(of)?));
        let of_jetstream = self.jetstream().and_then(|jetstream| {
            if jetstream.is_standalone() {
                return Some(of_store(Protocol::JetStream));
            }
            let (cluster, led) = jetstream.cluster_for_backup()?;
            let (meta_lead, inventory) = led.and_then(|(of, inventory)| Some((lead_of(of)?, inventory))).unzip();
            let existing = match inventory {
                None => Existing::Unknown,
                Some((version, _)) if Some(version) == known => Existing::Unchanged,
                Some((version, streams)) => Existing::Listed { version, streams: streams.collect() },
            };
            let source = Source::new(Protocol::JetStream, &cluster.to_be_bytes());
            Some(SourceState { source, existing, meta_lead, cluster: jetstream.cluster_view(log) })
        });
        let of_streaming = self.streaming.and_then(|streaming| {
            if streaming.node_id().is_none() {
                return Some(of_store(Protocol::Streaming));
            }
            let (cluster, led) = streaming.cluster_for_backup(log)?;
            let (source, meta_lead) = (Source::new(Protocol::Streaming, &cluster.to_be_bytes()), led.and_then(lead_of));
            // Each node has all channels.
            let existing = if meta_lead.is_some() { Existing::Here } else { Existing::Unknown };
            Some(SourceState { source, existing, meta_lead, cluster: streaming.cluster_view(log) })
        });
        of_jetstream.into_iter().chain(of_streaming).collect()
    }

    /// The next streams behind a place, and where to go on.
    pub(super) fn page(&self, after: Option<Place>) -> (Vec<Place>, Option<Place>) {
        let (mut page, mut places) = (Vec::new(), 0);
        for (log, SharedLog { store, .. }) in self.logs.iter().enumerate().skip(after.map_or(0, |it| it.log)) {
            let from = after.filter(|it| it.log == log).map_or(Bound::Unbounded, |it| Bound::Excluded(it.of));
            for of in store.streams.ids_from(from) {
                let place = Place { instance: self.instance, log, of };
                page.push(place);
                places += 1 + store.consumer_count(of);
                if places >= PAGE_PLACES {
                    return (page, Some(place));
                }
            }
        }
        (page, None)
    }

    /// With a revision if it is served here. `None` for a stream of no protocol that runs here.
    pub(super) fn identify(&self, Place { log, of, .. }: Place) -> Option<(Protocol, Identity, Option<u64>)> {
        let channel = self
            .streaming
            .and_then(|it| it.identify(log, &self.logs[log].store, of))
            .map(|it| (Protocol::Streaming, it));
        let (protocol, (identity, revision)) =
            channel.or_else(|| Some((Protocol::JetStream, self.jetstream()?.identify(log, of)?)))?;
        Some((protocol, identity, revision))
    }

    fn listed(&self, place: Place) -> Option<Listed> {
        let SharedLog { store, groups, .. } = &self.logs[place.log];
        let (term, has_lost_quorum) = (groups.term(place.of), groups.has_lost_quorum(place.of));
        let follows = groups.leader(place.of).is_some_and(|leader| Some(leader) != groups.owner(place.of));
        let replica = || self.jetstream().filter(|_| !follows)?.identify_replica(place.log, store, place.of);
        let (protocol, identity, revision) =
            self.identify(place).or_else(|| Some((Protocol::JetStream, replica()?, None)))?;
        let is_restoring = self.jetstream().is_some_and(|jetstream| jetstream.is_restoring(place.log, place.of));
        let is_unserved = revision.is_none() && !follows && !is_restoring;
        // A new leader needs a point, to outrank what the former one may still be uploading.
        let occasions = |items| [self.holder(place), term].into_iter().flatten().fold(items, |all, one| all ^ one);
        let items_fingerprint = revision.and_then(|revision| items_fingerprint(store, place.of, revision));
        let fingerprint = items_fingerprint.and_then(|items| fingerprint(store, place.of, occasions(items)));
        let made_at = match protocol {
            Protocol::JetStream => self.jetstream()?.made_at(place.log, store, place.of)?,
            Protocol::Streaming => identity.id as Time,
        };
        Some(Listed {
            place,
            term,
            protocol,
            identity,
            made_at,
            fingerprint,
            items_fingerprint,
            is_unserved,
            has_lost_quorum,
        })
    }

    fn holder(&self, Place { log, of, .. }: Place) -> Option<u64> {
        self.jetstream()?.holder(log, &self.logs[log].groups, of)
    }

    fn ties(&self, place @ Place { log, of, .. }: Place) -> Option<Vec<Tie>> {
        match self.identify(place)? {
            (Protocol::Streaming, ..) => Some(Vec::new()),
            (Protocol::JetStream, ..) => self.jetstream()?.ties(self.now, log, &self.logs[log].store, of),
        }
    }

    /// `None` unless it is served here in that term.
    fn metadata(&mut self, place: Place, term: Option<u64>) -> Option<Metadata> {
        let listed = self.listed(place).filter(|it| it.term == term)?;
        let (fingerprint, items_fingerprint) = listed.fingerprint.zip(listed.items_fingerprint)?;
        let (description, holder) = (self.describe(place)?, self.holder(place));
        let marking = self.logs[place.log].store.watermarking();
        let (watermarks, damage_removals) = (marking.get(place.of), marking.damage_removals(place.of));
        Some(Metadata { description, fingerprint, items_fingerprint, holder, watermarks, damage_removals })
    }

    fn outline(&mut self, Place { log, of, .. }: Place) -> Option<Outline> {
        let store = &mut self.logs[log].store;
        let watermarks = store.watermarking().get(of);
        store.stream(of).map(|it| Outline { live: it.live(), last_time: it.last_time(), watermarks })
    }

    fn describe(&mut self, Place { log, of, .. }: Place) -> Option<Description> {
        let channel = self.streaming.and_then(|it| it.describe(log, &self.logs[log].store, of));
        channel.or_else(|| self.jetstream.as_ref()?.describe(self.now, log, &mut self.logs[log], of))
    }
}

fn leads(log: &SharedLog, of: StreamId, term: u64) -> bool {
    log.groups.leads(of) && log.groups.term(of) == Some(term)
}

fn leaders_lost(logs: &[SharedLog]) -> u64 {
    logs.iter().map(|log| log.groups.elections().leaders_lost).sum()
}

fn explain(seq: u64, error: ReadError) -> String {
    match error {
        ReadError::Damaged(_) => error.to_string(),
        ReadError::Device(_) | ReadError::Evicted => format!("message {seq}: {error}"),
    }
}

/// `rest` stands for all but its configuration and its messages.
fn fingerprint(store: &Store, of: StreamId, rest: u64) -> Option<u64> {
    let stream = store.stream(of)?;
    let numbers = [stream.last_seq(), stream.messages(), stream.last_time().unwrap_or(0) as u64];
    Some(hash(rest, store.stream_meta(of), &numbers))
}

/// `revision` stands for what only its protocol sees change.
fn items_fingerprint(store: &Store, of: StreamId, revision: u64) -> Option<u64> {
    // A start moves consumers past the messages that are gone, which is no change.
    let gone = store.stream(of)?.first_seq().saturating_sub(1);
    store.consumers(of).try_fold(revision, |before, key| {
        let consumer = store.consumer(key)?;
        let (info, pending) = (consumer.info(), consumer.pending_checksum());
        let [delivered, floor] = [info.delivered, info.ack_floor].map(|it| it.stream_seq.max(gone));
        let numbers = [info.delivered.consumer_seq, delivered, floor, info.num_ack_pending, pending];
        Some(hash(before, store.consumer_meta(key), &numbers))
    })
}

fn hash(before: u64, meta: Option<&[u8]>, numbers: &[u64]) -> u64 {
    let mut hasher = Xxh3::new();
    hasher.update(meta.unwrap_or_default());
    [before].iter().chain(numbers).for_each(|number| hasher.update(&number.to_le_bytes()));
    hasher.digest()
}
