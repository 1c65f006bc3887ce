//! Requests that may look at many subjects or messages. They advance in steps, within their account's share of the
//! [budget of work](crate::base::work).

use std::collections::BTreeMap;

use super::{Context, Home, Task};
use crate::auth::AccountNo;
use crate::base::work::{WorkMeter, WorkQueue};
use crate::jetstream::api::errors;
use crate::shard::service::{Backpressure, Source};

/// A client is not read while so many bytes of requests like its own wait, until few are left.
const WAITING_BYTES_MAX: usize = 1 << 20;
const FEW: usize = 16;
/// Another server cannot be suspended. Its requests for that account are refused after so many bytes more.
const ALLOWANCE_BYTES: usize = 32 << 20;
/// What a request takes beside its body, about.
const REQUEST_BYTES: usize = 512;

/// An account's gets and purges do not wait behind its listings, which run a few at a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Lane {
    Searches(AccountNo),
    Listings(AccountNo),
}

/// Those of one home that wait for nothing but the budget.
#[derive(Debug, Default)]
pub(super) struct Scans {
    pub(super) queue: WorkQueue<Lane, Task>,
    pressure: BTreeMap<Lane, Backpressure>,
}

impl Scans {
    /// A task has taken a step, and has more to look at.
    pub(super) fn resume(&mut self, task: Task) {
        self.queue.resume(task.lane().expect("only scans take steps"), task);
    }
}

impl Task {
    /// `None` if it scans nothing.
    fn lane(&self) -> Option<Lane> {
        match self {
            Self::StreamInfo(asker, _, wish) => wish.lists_subjects().then_some(Lane::Listings(asker.account)),
            Self::Purge(asker, _, wish) => wish.has_wildcard().then_some(Lane::Searches(asker.account)),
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
        let (Scans { queue, pressure }, bytes) = (&mut self.leader.scans, REQUEST_BYTES + body_bytes);
        let crowded =
            queue.lane_to_wait_in(|| task.lane()).filter(|lane| queue.len_of(*lane) * bytes > WAITING_BYTES_MAX);
        if crowded
            .is_none_or(|lane| pressure.entry(lane).or_default().suspend(source, bytes, context.out) <= ALLOWANCE_BYTES)
        {
            return self.attempt_within_budget(context, task);
        }
        let asker = match task {
            Task::Get(get) => return self.too_many_gets(context, &get),
            Task::Batch(batch) => return batch.refuse(context, "429 Too Many Requests"),
            Task::StreamInfo(asker, ..) | Task::Purge(asker, ..) => asker,
            Task::CreateConsumer(creation) => creation.asker,
            other => unreachable!("{other:?} has no lane"),
        };
        self.leader.answers.refuse(context, &asker, &errors::TOO_MANY_REQUESTS);
    }

    pub(super) fn attempt_within_budget(&mut self, context: &mut Context<'_>, task: Task) {
        if let Some(lane) = self.leader.scans.queue.lane_to_wait_in(|| task.lane()) {
            return self.leader.scans.queue.push(lane, task);
        }
        let meter = WorkMeter::start();
        self.attempt(context, task);
        self.leader.scans.queue.charge(meter);
    }

    /// Tries the requests that wait for the budget, and then those that have waited for something else.
    pub(super) fn attempt_tasks(&mut self, context: &mut Context<'_>, may_deliver: bool) {
        let others = std::mem::take(&mut self.leader.tasks);
        // A shard writes to no socket while its rings are full, so answers must let them drain.
        let is_held = |task: &Task| !may_deliver && matches!(task, Task::Get(_));
        self.leader.scans.queue.begin_turn();
        while let Some(task) = self.leader.scans.queue.pop() {
            if is_held(&task) { self.leader.tasks.push(task) } else { self.attempt(context, task) }
        }
        for task in others {
            if is_held(&task) { self.leader.tasks.push(task) } else { self.attempt_within_budget(context, task) }
        }
        let Scans { queue, pressure } = &mut self.leader.scans;
        pressure.retain(|lane, suspended| {
            suspended.resume_if(context.out, |_| queue.len_of(*lane) <= FEW);
            !suspended.is_empty()
        });
    }
}
