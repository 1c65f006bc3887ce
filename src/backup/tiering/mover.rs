//! Surveys the streams once in each interval, gives those that are due their steps in turn, and serves reads beside that.

use std::collections::{HashMap, HashSet, VecDeque};
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::{Mutex, mpsc};
use tokio::task::JoinSet;

use super::objects::{Packer, Vault};
use super::reads::Reads;
use super::relocation::{Relocation, Relocations};
use super::{Led, ReadSender, Surveyed, TierTask, anchor, garbage};
use crate::backup::context::Context;
use crate::backup::export::{Messages, Place, Rest, Slice, Task, ask, read_message};
use crate::backup::names::{Folder, Source};
use crate::backup::sweeps::Sweeps;
use crate::backup::thread::{Progress, Shared};
use crate::backup::writer::describe;
use crate::backup::{Error, Result, first_and_more};
use crate::config::queues::{Keep, Policies};
use crate::storage::log::format::varint::Reader;
use crate::storage::store::ObjectBounds;
use crate::storage::stream::TierFolder;

/// Streams that are written at once, as far as [`Context::upload_bytes`] allow. Each has an object in memory.
const STEPS_MIN: usize = 2;
const STEPS_MAX: usize = 4;
const OBJECT_BYTES_MAX: usize = 32 << 20;
/// A stream that fails is not tried more often.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// A step that takes longer is reported before it fails.
const SLOW_STEP: Duration = Duration::from_secs(60);
/// A failed read is reported for so long, and while later ones hang. Whoever waits for it tries again sooner.
const READ_FAILURE_LASTS: Duration = Duration::from_secs(5);

/// A shard, and the place of a stream there.
type Key = (usize, Place);

struct Mover<'a> {
    context: Rc<Context>,
    shared: &'a Shared,
    policies: Arc<Policies>,
    streams: HashMap<Key, Tracked>,
    /// That of some stream of this server that has had objects, whether it is led here or not.
    witness: Option<Folder>,
    check: anchor::Check,
    queue: VecDeque<Key>,
    /// Streams whose last step has failed, and those of them that have another under way.
    retry_queue: VecDeque<Key>,
    retries: HashSet<Key>,
    steps: JoinSet<(Key, Result<Done>)>,
    sweeps: Sweeps,
    relocations: Relocations,
    survey_failure: Option<String>,
    /// Of the streams with reads under way, or a failed one.
    reads: HashMap<Key, StreamReads>,
}

#[derive(Default)]
struct StreamReads {
    under_way: usize,
    failure: Option<(String, Instant)>,
    /// One has succeeded since.
    has_read: bool,
}

/// A stream that is led here.
struct Tracked {
    name: String,
    /// Where its objects belong.
    folder: Option<Folder>,
    has_objects: bool,
    /// They are elsewhere.
    awaits_relocation: bool,
    /// See [`Relocation::writing`].
    writing: Rc<Mutex<()>>,
    led: Led,
    steps: u64,
    collects_at: Instant,
    /// It is in the queue, or has a step.
    is_busy: bool,
    /// Of the step under way, until that is reported as slow.
    step_begun: Option<Instant>,
    failure: Option<(String, Instant)>,
}

/// What a step has done.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Done {
    /// What is due from now on can wait for the next survey.
    All,
    Object,
    Garbage {
        has_objected: bool,
    },
}

/// Never returns. Dropping it ends all work.
pub(in crate::backup) async fn run(context: Context, shared: &Shared, policies: Arc<Policies>, interval: Duration) {
    let (context, (streams, witness, check, queue, steps, sweeps)) = (Rc::new(context), Default::default());
    let survey_failure = None;
    let mut mover = Mover {
        context,
        shared,
        policies,
        streams,
        witness,
        check,
        queue,
        retry_queue: VecDeque::new(),
        retries: HashSet::new(),
        steps,
        sweeps,
        relocations: Relocations::new(),
        survey_failure,
        reads: HashMap::new(),
    };
    let ((sender, mut asked), mut reads, of_reads) =
        (mpsc::unbounded_channel(), JoinSet::new(), Rc::new(Reads::default()));
    let (context, mut next_survey) = (mover.context.clone(), Instant::now());
    let attach = || {
        let task = |shard| Task::Tier(TierTask::Attach(Some(ReadSender::new(&context.shards, shard, &sender))));
        (0..context.shards.count()).for_each(|shard| context.shards.give(shard, task(shard)));
    };
    attach();
    let steps_max = (context.upload_bytes / OBJECT_BYTES_MAX).clamp(STEPS_MIN, STEPS_MAX);
    loop {
        tokio::select! {
            () = tokio::time::sleep_until(next_survey.into()) => {
                mover.survey_failure = mover.survey().await.err().map(|error| shared.note_failure(error.to_string()));
                next_survey = Instant::now() + interval;
                mover.report();
            },
            // A reload may have replaced the stores.
            () = shared.requested.notified() => attach(),
            Some(read) = asked.recv() => {
                mover.reads.entry(read.stream()).or_default().under_way += 1;
                reads.spawn_local(read.carry_out(context.clone(), of_reads.clone()));
            }
            Some(read) = reads.join_next() => mover.end_read(read.expect("no read is aborted")),
            Some(step) = mover.steps.join_next() => mover.end_step(step.expect("no step is aborted")),
            _ = mover.sweeps.end_next(shared) => (),
            () = mover.check.end(shared) => (),
            () = mover.relocations.end_next(shared) => (),
        }
        while mover.steps.len() < steps_max
            && let Some(key) = mover.next_in_turn(steps_max)
        {
            mover.begin_step(key);
        }
    }
}

impl Mover<'_> {
    async fn survey(&mut self) -> Result<()> {
        let (shards, begun) = (&*self.context.shards, Instant::now());
        self.context.calendar.read(shards).await?;
        let mut sources = ask(shards, 0, |answer| Task::Sources(self.sweeps.version(), answer)).await?;
        sources.iter_mut().for_each(|state| state.source = state.source.of_tiers());
        let (mut all, mut here) = (Vec::new(), Vec::new());
        for shard in 0..shards.count() {
            let mut next = Some(None);
            while let Some(after) = next {
                let (policies, bounds) = (self.policies.clone(), bounds(&self.context));
                let task = |answer| Task::Tier(TierTask::Survey { after, policies, bounds, answer });
                let (page, more) = ask(shards, shard, task).await?;
                for surveyed in page {
                    let folder = own_folder(sources.iter().map(|state| &state.source), &surveyed);
                    here.extend(surveyed.folder.as_deref().and_then(Folder::of_tier).into_iter().chain(folder.clone()));
                    all.push((shard, surveyed, folder));
                }
                next = more.map(Some);
            }
        }
        self.sweeps.begin(&self.context, sources, [begun; 3], &here.iter().collect::<Vec<_>>());
        let own = all.iter().filter_map(|(_, surveyed, _)| surveyed.folder.as_deref());
        self.witness = fastrand::choice(Vec::from_iter(own)).and_then(Folder::of_tier);
        self.check.begin(&self.context, self.witness.as_ref());
        self.take_streams(all);
        let awaiting = self.streams.iter().filter(|(_, tracked)| tracked.awaits_relocation);
        let relocation = |(key, it): (&Key, &Tracked)| {
            Some(Relocation {
                name: it.name.clone(),
                stream: *key,
                to: it.folder.clone()?,
                writing: it.writing.clone(),
            })
        };
        self.relocations.begin(&self.context, awaiting.filter_map(relocation));
        Ok(())
    }

    fn take_streams(&mut self, all: Vec<(usize, Surveyed, Option<Folder>)>) {
        let (mut former, now, mut left_out) = (std::mem::take(&mut self.streams), Instant::now(), Vec::new());
        for (shard, Surveyed { place, identity, folder: present, led, .. }, folder) in all {
            let Some(led) = led else { continue };
            let name = identity.map_or_else(|| "a stream without a name".to_owned(), |(_, it)| describe(&it));
            let (key, has_objects) = ((shard, place), present.is_some());
            let awaits_relocation =
                present.zip(folder.as_ref()).is_some_and(|(present, own)| present != own.to_string());
            let known = former.remove(&key);
            left_out
                .extend((led.is_left_out && known.as_ref().is_none_or(|it| !it.led.is_left_out)).then(|| name.clone()));
            let mut tracked = match known {
                Some(known) => Tracked { folder, has_objects, awaits_relocation, led, ..known },
                None => Tracked {
                    name,
                    folder,
                    has_objects,
                    awaits_relocation,
                    writing: Rc::default(),
                    led,
                    steps: 0,
                    collects_at: now,
                    is_busy: false,
                    step_begun: None,
                    failure: None,
                },
            };
            let has_work = led.is_due || has_objects && tracked.collects_at <= now;
            tracked.failure.take_if(|_| !has_work);
            if has_work
                && !tracked.is_busy
                && tracked.failure.as_ref().is_none_or(|(_, at)| *at + RETRY_INTERVAL <= now)
            {
                tracked.is_busy = true;
                let queue = if tracked.failure.is_some() { &mut self.retry_queue } else { &mut self.queue };
                queue.push_back(key);
            }
            self.streams.insert(key, tracked);
        }
        self.streams.extend(former.into_iter().filter(|(_, tracked)| tracked.is_busy));
        if let Some(streams) = first_and_more(left_out) {
            tracing::warn!("Tiering: local_age and local_bytes have no effect on {streams}; see leat manual tiering");
        }
    }

    /// Streams that have failed may fail again by a timeout, and must not keep the others waiting.
    fn next_in_turn(&mut self, steps_max: usize) -> Option<Key> {
        let retry = if self.retries.len() < steps_max / 2 { self.retry_queue.pop_front() } else { None };
        self.retries.extend(retry);
        retry.or_else(|| self.queue.pop_front())
    }

    fn begin_step(&mut self, key: Key) {
        let tracked = self.streams.get_mut(&key).expect("a busy stream stays");
        let (context, keep, writing) = (self.context.clone(), tracked.led.keep, tracked.writing.clone());
        let first = tracked.folder.clone().map(|folder| (folder, self.witness.clone()));
        (tracked.steps, tracked.step_begun) = (tracked.steps + 1, Some(Instant::now()));
        let is_even = tracked.steps.is_multiple_of(2);
        // Garbage that cannot be collected must not keep messages from moving.
        let collects = tracked.has_objects && tracked.collects_at <= Instant::now() && (is_even || !tracked.led.is_due);
        let prefers_successor = tracked.steps.is_multiple_of(3);
        self.steps.spawn_local(async move {
            if collects {
                let collected = garbage::collect(&context, key, first.as_ref().map(|(own, _)| own)).await;
                return (key, collected.map(|has_objected| Done::Garbage { has_objected }));
            }
            let Ok(_writing) = writing.try_lock() else { return (key, Ok(Done::All)) };
            (key, write(&context, key, first, keep, prefers_successor).await)
        });
    }

    fn end_step(&mut self, (key, outcome): (Key, Result<Done>)) {
        let tracked = self.streams.get_mut(&key).expect("a busy stream stays");
        self.retries.remove(&key);
        tracked.step_begun = None;
        // Its next leader takes the work over.
        let error = outcome.as_ref().err().filter(|error| **error != Error::Gone);
        let failure = error.map(|error| self.shared.note_failure(format!("{}: {error}", tracked.name)));
        tracked.failure = failure.map(|text| (text, Instant::now()));
        if let Ok(Done::Garbage { has_objected }) = outcome {
            tracked.collects_at = Instant::now() + Duration::from_nanos(garbage::round_ns(&self.context) as u64);
            if has_objected {
                tracing::warn!(
                    "Tiering: objects of {} were to be deleted, and are kept: does a copy of this store run, or was a volume restored?",
                    tracked.name
                );
            }
        }
        tracked.led.is_due &= outcome != Ok(Done::All);
        tracked.is_busy = outcome.is_ok() && tracked.led.is_due;
        self.queue.extend(tracked.is_busy.then_some(key));
    }

    fn end_read(&mut self, (key, outcome): (Key, Result<()>)) {
        let reads = self.reads.get_mut(&key).expect("it has one under way");
        (reads.under_way, reads.has_read) = (reads.under_way - 1, outcome.is_ok());
        if let Err(error) = outcome {
            let name = self.streams.get(&key).map_or("a stream", |tracked| &tracked.name);
            reads.failure = Some((self.shared.note_failure(format!("{name}: {error}")), Instant::now()));
        }
    }

    fn report(&mut self) {
        for tracked in self.streams.values_mut() {
            if tracked.step_begun.take_if(|at| at.elapsed() >= SLOW_STEP).is_some() {
                let text =
                    format!("{}: the archive has kept it waiting for {} seconds", tracked.name, SLOW_STEP.as_secs());
                tracked.failure = Some((self.shared.note_failure(text), Instant::now()));
            }
        }
        self.reads.retain(|_, StreamReads { under_way, failure, has_read }| {
            failure.take_if(|(_, at)| at.elapsed() >= READ_FAILURE_LASTS && (*has_read || *under_way == 0));
            *under_way > 0 || failure.is_some()
        });
        let timed = self
            .reads
            .values()
            .flat_map(|reads| &reads.failure)
            .chain(self.streams.values().flat_map(|tracked| &tracked.failure));
        let failure = self
            .survey_failure
            .iter()
            .chain(timed.map(|(text, _)| text))
            .chain(self.sweeps.failures())
            .chain(self.check.failure())
            .chain(self.relocations.failures())
            .next();
        let progress = Progress {
            covered: Instant::now(),
            pending_streams: self.streams.values().filter(|it| it.led.is_due || it.awaits_relocation).count(),
            left_out_streams: self.sweeps.count_lost(),
            streams_with_losses: 0,
            archived_bytes: self.streams.values().map(|tracked| tracked.led.archived_bytes).sum(),
        };
        self.shared.report(progress, failure.cloned());
    }
}

fn bounds(context: &Context) -> ObjectBounds {
    let bytes = OBJECT_BYTES_MAX.min(context.upload_bytes / STEPS_MIN) as u64;
    ObjectBounds { bytes, pause_ns: garbage::round_ns(context) }
}

fn own_folder<'a>(mut sources: impl Iterator<Item = &'a Source>, surveyed: &Surveyed) -> Option<Folder> {
    let (protocol, identity) = surveyed.identity.as_ref().filter(|_| !surveyed.awaits_adoption)?;
    Some(Folder::new(
        sources.find(|source| source.protocol == *protocol)?,
        &identity.account,
        &identity.name,
        identity.id,
    ))
}

/// Writes the next object of a stream, if it has one to write. `first` is where its first one goes, with the witness for its [anchor].
async fn write(
    context: &Context,
    (shard, place): Key,
    first: Option<(Folder, Option<Folder>)>,
    keep: Keep,
    prefers_successor: bool,
) -> Result<Done> {
    let (shards, bounds, random) = (&*context.shards, bounds(context), fastrand::u64(..));
    let task = |answer| Task::Tier(TierTask::Plan { place, keep, bounds, random, prefers_successor, answer });
    let Some((mut plan, hold)) = ask(shards, shard, task).await? else { return Ok(Done::All) };
    let folder = match (plan.folder.take(), first) {
        (Some(folder), _) => folder,
        (None, Some((first, witness))) => {
            anchor::create(&context.archive, &first, witness.as_ref()).await?;
            let mut key = vec![0; 32];
            getrandom::fill(&mut key).map_err(|error| Error::Failed(format!("no randomness: {error}")))?;
            TierFolder { path: first.to_string(), key, first_path: None }
        }
        (None, None) => return Ok(Done::All),
    };
    let vault = Vault::of(&folder)?;
    anchor::require(&context.archive, &vault.folder).await?;
    let (mut packer, mut next) = (Packer::new(&vault, &plan.object), Some((hold, Messages::default())));
    'packing: while let Some((hold, empty)) = next.take() {
        let Slice { hold, mut messages, rest } =
            ask(shards, shard, |answer| Task::Read(place, hold, 0..=u64::MAX, empty, answer)).await?;
        let reader = &mut Reader::new(&messages.bytes);
        while !reader.rest().is_empty() {
            let message = read_message(reader).expect("a shard has written it");
            if !plan.take(&message) {
                break 'packing;
            }
            packer.add(&message)?;
        }
        messages.clear();
        next = match rest {
            Rest::More => Some((hold, messages)),
            Rest::Nothing => None,
            Rest::Unreadable { why, .. } => return Err(Error::Failed(why)),
        };
    }
    if plan.is_void() {
        return Ok(Done::All);
    }
    context.archive.put_sealed(&vault.path_of(&plan.object), [packer.finish(&mut plan.object)?]).await?;
    let is_small = plan.is_small();
    let is_taken =
        ask(shards, shard, |answer| Task::Tier(TierTask::Commit(place, folder, Box::new(plan), answer))).await?;
    Ok(if is_taken && !is_small { Done::Object } else { Done::All })
}
