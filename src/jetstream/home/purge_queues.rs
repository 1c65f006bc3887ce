//! The order of a stream's purges.
//!
//! Those with a filter or `keep` run one after the other, since what they remove depends on the earlier ones. Other purges and
//! requests for the stream's info follow them too, but wait for no disk: they are the way out when that is full or fails.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};

use super::Task;
use super::scans::FEW;
use crate::jetstream::request_queue::WAITING_BYTES_MAX;
use crate::shard::service::{Backpressure, Outbox};
use crate::storage::log::StreamId;

/// A purge runs until its task drops this.
#[derive(Debug, Default)]
pub(super) struct RunningPurge(Arc<AtomicBool>);

impl RunningPurge {
    pub(super) fn await_disk(&self) {
        self.0.store(true, Relaxed);
    }

    pub(super) fn awaits_disk(&self) -> bool {
        self.0.load(Relaxed)
    }
}

/// Those of one home.
#[derive(Debug, Default)]
pub(super) struct PurgeQueues(BTreeMap<StreamId, Queue>);

#[derive(Debug, Default)]
struct Queue {
    running: Weak<AtomicBool>,
    /// In the order of their arrival, which the numbers tell.
    purges: VecDeque<(u64, Task)>,
    others: VecDeque<(u64, Task)>,
    arrivals: u64,
    pressure: Backpressure,
}

impl Queue {
    fn len(&self) -> usize {
        self.purges.len() + self.others.len()
    }

    fn is_running(&self) -> bool {
        self.running.strong_count() > 0
    }

    fn awaits_disk(&self) -> bool {
        self.running.upgrade().is_some_and(|running| running.load(Relaxed))
    }

    /// The next request that may begin.
    fn pop(&mut self) -> Option<Task> {
        let [purge, other] = [&self.purges, &self.others].map(|tasks| tasks.front().map_or(u64::MAX, |(at, _)| *at));
        if self.awaits_disk() || !self.is_running() && other <= purge {
            return self.others.pop_front().map(|(_, task)| task);
        }
        if self.is_running() {
            return None;
        }
        let (_, task) = self.purges.pop_front()?;
        self.running = running_of(&task).expect("it has put the task into this queue");
        Some(task)
    }
}

fn stream_of(task: &Task) -> Option<StreamId> {
    if let Task::Purge(_, of, _) | Task::StreamInfo(_, of, _) = task { Some(*of) } else { None }
}

/// `None` unless it is a purge that runs alone.
fn running_of(task: &Task) -> Option<Weak<AtomicBool>> {
    if let Task::Purge(.., options) = task { options.running.as_ref().map(|it| Arc::downgrade(&it.0)) } else { None }
}

impl PurgeQueues {
    /// What suspends the sender of a request of so many bytes, if that would wait behind too many.
    pub(super) fn crowded(&mut self, task: &Task, bytes: usize) -> Option<&mut Backpressure> {
        let queue = self.0.get_mut(&stream_of(task)?)?;
        let waiting = if running_of(task).is_some() { &queue.purges } else { &queue.others };
        (waiting.len() * bytes > WAITING_BYTES_MAX).then_some(&mut queue.pressure)
    }

    /// Takes a new request. Returns one that may begin: this one, unless any are before it.
    pub(super) fn admit(&mut self, task: Task) -> Option<Task> {
        let runs_alone = running_of(&task).is_some();
        let Some(of) = stream_of(&task).filter(|of| runs_alone || self.0.contains_key(of)) else { return Some(task) };
        let queue = self.0.entry(of).or_default();
        queue.arrivals += 1;
        if runs_alone { &mut queue.purges } else { &mut queue.others }.push_back((queue.arrivals, task));
        queue.pop()
    }

    /// The requests that may begin now.
    pub(super) fn release(&mut self, out: &mut Outbox) -> Vec<Task> {
        let mut tasks = Vec::new();
        self.0.retain(|_, queue| {
            tasks.extend(std::iter::from_fn(|| queue.pop()));
            if queue.len() <= FEW {
                queue.pressure.resume(out);
            }
            queue.is_running()
        });
        tasks
    }

    /// Whether there may be such.
    pub(super) fn goes_on(&self) -> bool {
        self.0.values().any(|queue| !queue.is_running() || queue.awaits_disk() && !queue.others.is_empty())
    }

    pub(super) fn tasks(&self) -> impl Iterator<Item = &Task> {
        self.0.values().flat_map(|queue| queue.purges.iter().chain(&queue.others)).map(|(_, task)| task)
    }

    /// Takes out those of a stream that is led here no longer.
    pub(super) fn abandon(&mut self, of: StreamId, out: &mut Outbox) -> impl Iterator<Item = Task> + use<> {
        let mut queue = self.0.remove(&of).unwrap_or_default();
        queue.pressure.resume(out);
        queue.purges.into_iter().chain(queue.others).map(|(_, task)| task)
    }
}
