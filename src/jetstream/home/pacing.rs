//! Sends what clients have asked for at the pace at which they read.
//!
//! While a client's connection is behind (`shard/connection/pacing.rs`), its batch gets wait in a queue of its own, and
//! consumers pass over its pull requests. Batch gets also wait when those of one turn have sent enough; clients then
//! take turns. A client is named by the id of the connection that its request has come from.
//!
//! A push consumer waits as a whole while a connection that gets its messages is behind, and so does a consumer whose
//! replies leave by a gateway.
//!
//! Gets of single messages are not paced: they must not see what their client writes after them. Where their answers
//! pile up beyond the budget, they are refused.

use std::collections::{HashMap, VecDeque};

use foldhash::fast::RandomState;

use super::batches::Batch;
use super::consumers::Consumers;
use super::table::Streams;
use super::{Context, Task};
use crate::shard::memory::Budget;
use crate::shard::service::{LagState, Surroundings, TURN_BYTES};
use crate::storage::consumer::RequestId;
use crate::storage::log::StreamId;
use crate::storage::store::ConsumerKey;

/// What the waiting batch gets of one client may take, or 1/16 of the memory budget if that is less.
const QUEUE_BYTES_MAX: usize = 64 << 20;

/// Who waits for what in one home.
#[derive(Debug, Default)]
pub(in crate::jetstream) struct Pacing {
    /// The clients that are behind, each with the consumers that pass over its requests or wait for it.
    behind: HashMap<u64, Vec<ConsumerKey>, RandomState>,
    /// Consumers that have yet to learn which of their requests to pass over, or that they may go on.
    outdated: Vec<ConsumerKey>,
    queues: HashMap<u64, Queue, RandomState>,
    /// What all queues take.
    bytes: usize,
    /// Clients whose queues are served, in turn.
    ready: VecDeque<u64>,
    /// Bytes that batch gets may still send before the next turn with room for deliveries.
    room: usize,
    may_deliver: bool,
}

/// The batch gets of one client that wait, oldest first, each with the bytes that it is charged. Never empty.
#[derive(Debug, Default)]
struct Queue {
    batches: VecDeque<(Box<Batch>, usize)>,
    bytes: usize,
    /// See [`Batch::message_bytes`].
    message_bytes: usize,
    /// The client is in [`Pacing::ready`], or a [`Task::SendBatch`] will put it there.
    is_scheduled: bool,
}

/// The connections that are known to get the messages of a consumer, because they have fallen behind with them.
#[derive(Debug, Default)]
pub(super) struct Receivers {
    clients: Vec<u64>,
    /// The consumer is listed in [`Pacing::behind`] for one of them.
    waits: bool,
    /// Subscribers have come or gone: `clients` are forgotten when they have caught up.
    is_outdated: bool,
}

impl Receivers {
    /// Forgets those that are not behind. If they still subscribe, they are named again when they next fall behind.
    fn forget(&mut self, behind: &HashMap<u64, Vec<ConsumerKey>, RandomState>) {
        self.clients.retain(|client| behind.contains_key(client));
        self.is_outdated = !self.clients.is_empty();
    }
}

impl Pacing {
    /// A client has caught up, or gone.
    fn end_lag(&mut self, client: u64, lag: LagState) {
        self.outdated.extend(self.behind.remove(&client).into_iter().flatten());
        if lag == LagState::Closed {
            self.bytes -= self.queues.remove(&client).map_or(0, |queue| queue.bytes);
        }
        self.schedule(client);
    }

    /// Has the waiting batch gets of a stream end when it is their turn.
    pub(super) fn cut_off(&mut self, of: StreamId) {
        for (batch, _) in self.queues.values_mut().flat_map(|queue| &mut queue.batches) {
            batch.is_cut_off |= batch.of == of;
        }
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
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

    /// Whether a consumer delivers nothing now. If so, it is woken when its receiver has caught up.
    #[inline]
    pub(super) fn holds(&mut self, receivers: &mut Receivers, consumer: ConsumerKey) -> bool {
        for client in &receivers.clients {
            if let Some(consumers) = self.behind.get_mut(client) {
                if !std::mem::replace(&mut receivers.waits, true) {
                    consumers.push(consumer);
                }
                return true;
            }
        }
        false
    }

    /// Subscribers of a consumer have come or gone.
    pub(super) fn forget(&self, receivers: &mut Receivers) {
        receivers.forget(&self.behind);
    }

    /// Whether a get of this client is refused, with `out_bytes` of this turn's answers yet to be sent.
    #[inline]
    pub(super) fn refuses_get(&self, client: u64, out_bytes: usize, budget: &Budget) -> bool {
        (out_bytes > TURN_BYTES || self.behind.contains_key(&client)) && !budget.has_room_for_output(out_bytes)
    }

    /// Whether there is something to do in the next turn.
    pub(super) fn goes_on(&self) -> bool {
        !self.outdated.is_empty() || self.may_deliver && !self.ready.is_empty()
    }

    pub(super) fn begin_turn(&mut self, around: &Surroundings<'_>) {
        self.may_deliver = around.may_deliver;
        if around.may_deliver {
            self.room = around.turn_bytes;
        }
    }

    /// Gives a client another turn after it has waited for the store.
    pub(super) fn unblock(&mut self, client: u64) {
        self.ready.push_back(client);
    }

    /// Gives a client a turn, if it has a queue and none is coming.
    fn schedule(&mut self, client: u64) {
        if self.queues.get_mut(&client).is_some_and(|queue| !std::mem::replace(&mut queue.is_scheduled, true)) {
            self.ready.push_back(client);
        }
    }

    pub(in crate::jetstream) fn set_lag(&mut self, consumers: &mut Consumers, client: u64, lag: LagState) {
        match lag {
            LagState::Behind => _ = self.behind.entry(client).or_default(),
            LagState::Receives(flow) => {
                let Some(entry) = consumers.of_flow_mut(flow) else { return };
                let clients = &mut entry.receivers.clients;
                clients.retain(|known| *known != client && self.behind.contains_key(known));
                clients.push(client);
            }
            LagState::CaughtUp | LagState::Closed => self.end_lag(client, lag),
        }
    }

    /// Takes a batch get whose messages are held, and sends what may be sent now.
    pub(super) fn pace_batch(
        &mut self,
        context: &mut Context<'_>,
        streams: &Streams,
        tasks: &mut Vec<Task>,
        batch: Box<Batch>,
    ) {
        let budget = &context.server.budget;
        let (client, bytes) = (batch.client, batch.bytes());
        let queue = self.queues.entry(client).or_default();
        let has_room =
            queue.bytes + queue.message_bytes < QUEUE_BYTES_MAX.min(budget.limit() / 16) && budget.has_room_for_holds();
        if !has_room && !queue.batches.is_empty() {
            return batch.refuse(context, "429 Too Many Requests");
        }
        queue.message_bytes += batch.message_bytes();
        queue.batches.push_back((batch, bytes));
        queue.bytes += bytes;
        self.bytes += bytes;
        self.schedule(client);
        self.send_batches(context, streams, tasks);
    }

    /// Goes on with the batch gets and pull requests of the clients that can take more.
    pub(super) fn turn(
        &mut self,
        context: &mut Context<'_>,
        streams: &Streams,
        consumers: &mut Consumers,
        tasks: &mut Vec<Task>,
    ) {
        let Self { behind, outdated, .. } = self;
        for key in outdated.drain(..) {
            let Some(entry) = consumers.get_mut(key) else { continue };
            entry.receivers.waits = false;
            if entry.receivers.is_outdated {
                entry.receivers.forget(behind);
            }
            for inbox in entry.requests.values() {
                if let Some(consumers) = behind.get_mut(&inbox.client).filter(|consumers| !consumers.contains(&key)) {
                    consumers.push(key);
                }
            }
            let is_paused =
                |id: RequestId| entry.requests.get(&id.0).is_some_and(|inbox| behind.contains_key(&inbox.client));
            context.store.with_consumer(key, |consumer| consumer.pause_requests(is_paused));
        }
        self.send_batches(context, streams, tasks);
    }

    /// Lets clients take turns with their oldest batch gets.
    fn send_batches(&mut self, context: &mut Context<'_>, streams: &Streams, tasks: &mut Vec<Task>) {
        while self.room > 0 {
            let Some(client) = self.ready.pop_front() else { return };
            // Its connection may have been closed since.
            let Some(queue) = self.queues.get_mut(&client) else { continue };
            if self.behind.contains_key(&client) {
                queue.is_scheduled = false;
                continue;
            }
            let (mut batch, bytes) = queue.batches.pop_front().expect("no queue is empty");
            let before = context.out.bytes();
            let out_max = before + self.room;
            let has_ended = batch.resume(context, streams, out_max);

            self.room = self.room.saturating_sub(context.out.bytes() - before);
            let queue = self.queues.get_mut(&client).expect("sending removes no queue");
            if has_ended {
                queue.message_bytes -= batch.message_bytes();
                queue.bytes -= bytes;
                self.bytes -= bytes;
            } else {
                queue.batches.push_front((batch, bytes));
            }
            if queue.batches.is_empty() {
                self.queues.remove(&client);
            } else if has_ended || context.out.bytes() >= out_max {
                self.ready.push_back(client);
            } else {
                tasks.push(Task::SendBatch(client));
            }
        }
    }
}
