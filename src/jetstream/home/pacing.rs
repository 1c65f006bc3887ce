//! Sends what clients have asked for at the pace at which they read.
//!
//! While a client's connection is behind (`shard/connection/pacing.rs`), its gets wait in a queue of its own, and
//! consumers pass over its pull requests. Gets also wait when those of one turn have sent enough; clients then take
//! turns. A client is named by the id of the connection that its request has come from.

use std::collections::{HashMap, VecDeque};

use foldhash::fast::RandomState;

use super::batches::Batch;
use super::messages::Get;
use super::{Context, Home, Task};
use crate::shard::service::TURN_BYTES;
use crate::storage::consumer::RequestId;
use crate::storage::store::ConsumerKey;

/// Gets of one client that may wait. Further ones are answered at once, which makes a slow consumer of it.
const WAITING_MAX: usize = 1 << 16;
/// What a get that has waited takes of its turn at least, so that a turn starts a bounded number of reads.
const READ_BYTES_MIN: usize = 1 << 10;

/// A request for stored messages.
#[derive(Debug)]
pub(super) enum Read {
    One(Get),
    Batch(Box<Batch>),
}

impl Read {
    fn client(&self) -> u64 {
        match self {
            Self::One(get) => get.client,
            Self::Batch(batch) => batch.client,
        }
    }
}

/// Who waits for what in one home.
#[derive(Debug, Default)]
pub(super) struct Pacing {
    /// The clients that are behind, each with the consumers that pass over its requests.
    behind: HashMap<u64, Vec<ConsumerKey>, RandomState>,
    /// Consumers that have yet to learn which of their requests to pass over.
    outdated: Vec<ConsumerKey>,
    queues: HashMap<u64, Queue, RandomState>,
    /// Clients whose queues are served, in turn.
    ready: VecDeque<u64>,
    /// Bytes that gets have sent since the last turn with room for deliveries began.
    sent: usize,
    may_deliver: bool,
}

/// The gets of one client that wait, oldest first.
#[derive(Debug, Default)]
struct Queue {
    reads: VecDeque<Read>,
    /// The client is in [`Pacing::ready`].
    is_ready: bool,
}

impl Pacing {
    pub(super) fn set_behind(&mut self, client: u64, is_behind: bool) {
        if is_behind {
            self.behind.entry(client).or_default();
        } else if let Some(consumers) = self.behind.remove(&client) {
            self.outdated.extend(consumers);
            if self.queues.contains_key(&client) {
                self.queue(client);
            }
        }
    }

    /// Whether a client's pull request gets nothing now. If so, its consumer goes on with others in the next turn.
    #[inline]
    pub(super) fn pauses(&mut self, client: u64, consumer: ConsumerKey) -> bool {
        let Some(consumers) = self.behind.get_mut(&client) else { return false };
        if !consumers.contains(&consumer) {
            consumers.push(consumer);
        }
        self.outdated.push(consumer);
        true
    }

    /// Whether there is something to do in the next turn.
    pub(super) fn goes_on(&self) -> bool {
        !self.outdated.is_empty() || self.may_deliver && !self.ready.is_empty()
    }

    pub(super) fn begin_turn(&mut self, may_deliver: bool) {
        self.may_deliver = may_deliver;
        if may_deliver {
            self.sent = 0;
        }
    }

    fn may_send(&self, client: u64) -> bool {
        self.sent < TURN_BYTES && !self.behind.contains_key(&client)
    }

    /// The queue of a client, which gets a turn.
    fn queue(&mut self, client: u64) -> &mut VecDeque<Read> {
        let queue = self.queues.entry(client).or_default();
        if !std::mem::replace(&mut queue.is_ready, true) {
            self.ready.push_back(client);
        }
        &mut queue.reads
    }

    /// The get whose turn it is.
    fn next(&mut self) -> Option<Read> {
        while self.sent < TURN_BYTES {
            let client = self.ready.pop_front()?;
            let queue = self.queues.get_mut(&client).expect("a client that is ready has a queue");
            if self.behind.contains_key(&client) {
                queue.is_ready = false;
                continue;
            }
            let read = queue.reads.pop_front();
            if queue.reads.is_empty() {
                self.queues.remove(&client);
            } else {
                self.ready.push_back(client);
            }
            self.sent += READ_BYTES_MIN;
            return read;
        }
        None
    }
}

impl Home {
    pub(in crate::jetstream) fn set_behind(&mut self, client: u64, is_behind: bool) {
        self.leader.pacing.set_behind(client, is_behind);
    }

    /// Takes a new get.
    pub(super) fn begin_read(&mut self, context: &mut Context<'_>, read: Read) {
        let (pacing, client) = (&mut self.leader.pacing, read.client());
        let waiting = pacing.queues.get(&client).map_or(0, |queue| queue.reads.len());
        if waiting == 0 && pacing.may_send(client) || waiting >= WAITING_MAX {
            self.read(context, read);
        } else {
            pacing.queue(client).push_back(read);
        }
    }

    /// Goes on with a get that has waited for the store.
    pub(super) fn resume_read(&mut self, context: &mut Context<'_>, read: Read) {
        let (pacing, client) = (&mut self.leader.pacing, read.client());
        if pacing.may_send(client) {
            self.read(context, read);
        } else {
            pacing.queue(client).push_front(read);
        }
    }

    /// Goes on with the gets and pull requests of the clients that can take more.
    pub(super) fn pace(&mut self, context: &mut Context<'_>) {
        let Pacing { behind, outdated, .. } = &mut self.leader.pacing;
        for key in outdated.drain(..) {
            let Some(entry) = self.consumers.get(&key) else { continue };
            for inbox in entry.requests.values() {
                if let Some(consumers) = behind.get_mut(&inbox.client).filter(|consumers| !consumers.contains(&key)) {
                    consumers.push(key);
                }
            }
            let is_paused =
                |id: RequestId| entry.requests.get(&id.0).is_some_and(|inbox| behind.contains_key(&inbox.client));
            context.store.with_consumer(key, |consumer| consumer.pause_requests(is_paused));
        }
        while let Some(read) = self.leader.pacing.next() {
            self.read(context, read);
        }
    }

    fn read(&mut self, context: &mut Context<'_>, read: Read) {
        let before = context.out.bytes();
        match read {
            Read::One(get) => self.get(context, get),
            Read::Batch(batch) => {
                let out_max = before + TURN_BYTES.saturating_sub(self.leader.pacing.sent).max(1);
                match self.batch(context, batch, out_max) {
                    None => {}
                    Some(rest) if context.out.bytes() < out_max => {
                        self.leader.tasks.push(Task::Read(Read::Batch(rest)))
                    }
                    Some(rest) => self.leader.pacing.queue(rest.client).push_front(Read::Batch(rest)),
                }
            }
        }
        self.leader.pacing.sent += context.out.bytes() - before;
    }
}
