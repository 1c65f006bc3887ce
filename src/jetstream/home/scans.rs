//! Requests that may look at many subjects or messages. They advance in steps, within their account's share of the
//! [budget of work](crate::base::work).

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use super::purge_queues::PurgeQueues;
use super::requests::{Request, WaitingRequest};
use super::table::Streams;
use super::{Context, Home, StreamEntry, Task};
use crate::auth::AccountNo;
use crate::base::work::{WorkMeter, WorkQueue};
use crate::jetstream::api::errors;
use crate::jetstream::request_queue::{ALLOWANCE_BYTES, REQUEST_BYTES, WAITING_BYTES_MAX};
use crate::shard::service::{Backpressure, Source};
use crate::storage::log::StreamId;

/// Suspended clients go on when so many requests are left.
pub(super) const FEW: usize = 16;
/// Requests wait behind the creations of their consumers up to so many bytes. Further ones find no consumer.
const BEHIND_BYTES_MAX: usize = 8 << 20;

/// A few of each lane run at a time, so a kind that may take long has its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Lane {
    Searches(AccountNo),
    Listings(AccountNo),
    Batches(AccountNo),
    Purges(AccountNo),
    Ttls(AccountNo),
}

/// Those of one home that wait for nothing but the budget.
#[derive(Debug, Default)]
pub(super) struct Scans {
    queue: WorkQueue<Lane, Task>,
    pressure: BTreeMap<Lane, Backpressure>,
    purges: PurgeQueues,
    /// Consumers that are being scanned for, which later requests must not overtake. Their tasks hold the strong references.
    creations: BTreeMap<(StreamId, String), (Weak<()>, Vec<WaitingRequest>)>,
    behind_bytes: usize,
}

impl Scans {
    /// Whether a turn is due at once.
    pub(super) fn goes_on(&self) -> bool {
        !self.queue.is_empty() || self.purges.goes_on()
    }

    pub(super) fn tasks(&self) -> impl Iterator<Item = &Task> {
        self.queue.iter().chain(self.purges.tasks())
    }

    /// Takes out those of a stream.
    pub(super) fn abandon(&mut self, context: &mut Context<'_>, of: StreamId, entry: &StreamEntry) -> Vec<Task> {
        let mut tasks = self.queue.extract(|task| task.is_about(of, entry));
        tasks.extend(self.purges.abandon(of, context.out));
        tasks
    }

    pub(super) fn begin_creation(&mut self, of: StreamId, name: &str) -> Arc<()> {
        let token = Arc::default();
        self.creations.entry((of, name.to_owned())).or_default().0 = Arc::downgrade(&token);
        token
    }

    /// Lets the clients go on that have no reason to wait any longer, and returns such requests.
    fn release(&mut self, context: &mut Context<'_>) -> Vec<(StreamId, Vec<WaitingRequest>)> {
        self.pressure.retain(|lane, suspended| {
            suspended.resume_if(context.out, |_| self.queue.len_of(*lane) <= FEW);
            !suspended.is_empty()
        });
        let mut released = Vec::new();
        self.creations.retain(|(of, _), (token, behind)| {
            if token.strong_count() > 0 {
                return true;
            }
            self.behind_bytes -= behind.iter().map(WaitingRequest::bytes).sum::<usize>();
            released.push((*of, std::mem::take(behind)));
            false
        });
        released
    }

    /// Ends the creations of a stream's consumers that are under way. Returns their requests, and those that wait behind them.
    pub(super) fn take_creations(&mut self, tasks: &mut Vec<Task>, of: StreamId) -> Vec<WaitingRequest> {
        let queued = self.queue.extract(|task| task.creates_consumer_of(of));
        let tasks = tasks.extract_if(.., |task| task.creates_consumer_of(of)).chain(queued);
        let mut requests = Vec::from_iter(tasks.map(|task| match task {
            Task::CreateConsumer(creation) => creation.request,
            other => unreachable!("{other:?} creates no consumer"),
        }));
        for (_, (_, behind)) in self.creations.range_mut((of, String::new())..).take_while(|(key, _)| key.0 == of) {
            self.behind_bytes -= behind.iter().map(WaitingRequest::bytes).sum::<usize>();
            requests.append(behind);
        }
        requests
    }

    /// Keeps a request about a consumer that is being created. Returns whether it does.
    pub(super) fn keep_behind_creation(&mut self, streams: &Streams, request: Request<'_>) -> bool {
        let Some(name) = request.call.consumer() else { return false };
        if self.creations.is_empty() || self.behind_bytes > BEHIND_BYTES_MAX {
            return false;
        }
        let creation = streams.stream_of(&request).and_then(|of| self.creations.get_mut(&(of, name.to_owned())));
        let Some((_, behind)) = creation.filter(|(token, behind)| token.strong_count() > 0 || !behind.is_empty())
        else {
            return false;
        };
        let request = WaitingRequest::new(request);
        self.behind_bytes += request.bytes();
        behind.push(request);
        true
    }
}

impl Task {
    pub(super) fn creates_consumer_of(&self, of: StreamId) -> bool {
        matches!(self, Self::CreateConsumer(creation) if creation.of == of)
    }

    /// `None` if it scans nothing.
    fn lane(&self) -> Option<Lane> {
        match self {
            Self::StreamInfo(requester, _, options) => {
                options.is_listing().then_some(Lane::Listings(requester.account))
            }
            Self::Purge(requester, _, options) => options.is_scanning().then_some(Lane::Purges(requester.account)),
            Self::ScanTtls(account, _) => Some(Lane::Ttls(*account)),
            Self::Get(get) => get.lane(),
            Self::Batch(batch) => Some(batch.lane()),
            Self::CreateConsumer(creation) => creation.lane(),
            _ => None,
        }
    }
}

impl Home {
    /// Takes a new request, whose body has so many bytes.
    pub(super) fn begin_task(&mut self, context: &mut Context<'_>, source: Source, body_bytes: usize, task: Task) {
        let (Scans { queue, pressure, purges, .. }, bytes) = (&mut self.scans, REQUEST_BYTES + body_bytes);
        let crowded = purges.crowded(&task, bytes).or_else(|| {
            let lane =
                queue.lane_to_wait_in(|| task.lane()).filter(|lane| queue.len_of(*lane) * bytes > WAITING_BYTES_MAX);
            Some(pressure.entry(lane?).or_default())
        });
        if crowded.is_none_or(|pressure| pressure.suspend(source, bytes, context.out) <= ALLOWANCE_BYTES) {
            return purges.admit(task).into_iter().for_each(|task| self.attempt_within_budget(context, task));
        }
        let requester = match task {
            Task::Get(get) => return get.refuse_as_too_many(context, &mut self.agenda.answers),
            Task::Batch(batch) => return batch.refuse(context, "429 Too Many Requests"),
            Task::StreamInfo(requester, ..) | Task::Purge(requester, ..) => requester,
            Task::CreateConsumer(creation) => creation.requester,
            other => unreachable!("{other:?} has no lane"),
        };
        self.agenda.answers.refuse(context, &requester, &errors::TOO_MANY_REQUESTS);
    }

    fn attempt_within_budget(&mut self, context: &mut Context<'_>, task: Task) {
        if let Some(lane) = self.scans.queue.lane_to_wait_in(|| task.lane()) {
            return self.scans.queue.push(lane, task);
        }
        let meter = self.take_step(context, task);
        self.scans.queue.charge(meter);
    }

    /// A scan that is not done after a whole step waits for nothing but its next one.
    fn take_step(&mut self, context: &mut Context<'_>, task: Task) -> WorkMeter {
        let (meter, waiting) = (WorkMeter::start(), self.agenda.tasks.len());
        self.attempt(context, task);
        if meter.is_step_done()
            && let Some(lane) = self.agenda.tasks.get(waiting).and_then(Task::lane)
        {
            self.scans.queue.resume(lane, self.agenda.tasks.remove(waiting));
        }
        meter
    }

    /// Tries the requests that have waited, as far as the budget goes.
    pub(super) fn attempt_tasks(&mut self, context: &mut Context<'_>, may_deliver: bool) {
        // A shard writes to no socket while its rings are full, so answers must let them drain.
        let is_held = |task: &Task| !may_deliver && matches!(task, Task::Get(_));
        for task in std::mem::take(&mut self.agenda.tasks) {
            if is_held(&task) { self.agenda.tasks.push(task) } else { self.attempt_within_budget(context, task) }
        }
        self.scans.queue.begin_turn();
        while let Some(task) = self.scans.queue.pop() {
            if is_held(&task) { self.agenda.tasks.push(task) } else { _ = self.take_step(context, task) }
        }
        for task in self.scans.purges.release(context.out) {
            self.attempt_within_budget(context, task);
        }
        for (of, requests) in self.scans.release(context) {
            self.backlogs.put_first(context, &mut self.streams, of, requests);
        }
    }
}
