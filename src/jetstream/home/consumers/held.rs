//! Deliveries that wait for the commit of their record.
//!
//! Whoever leads or starts next then knows of each job that a worker has: it takes the acknowledgement, counts the
//! delivery, and lets the wait run on. Statuses and heartbeats of such a consumer stay behind its deliveries. One whose
//! receiver has gone meanwhile is taken back.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use foldhash::fast::RandomState;
use indexmap::{IndexMap, IndexSet};
use smallvec::SmallVec;

use super::pull::{PullInbox, status};
use super::{ConsumerEntry, Consumers};
use crate::auth::AccountNo;
use crate::base::clock::Tick;
use crate::jetstream::api::config::consumer::ConsumerConfig;
use crate::jetstream::home::Context;
use crate::jetstream::home::leadership::LEADERSHIP_CHANGE;
use crate::shard::service::{Interest, Outbox, OutboxPosition, Surroundings};
use crate::storage::consumer::{RequestId, Target};
use crate::storage::log::{Pending, StreamId};
use crate::storage::store::{ConsumerKey, Store};

/// A stream may hold the deliveries of one turn, and a home those of so many. What is held cannot be paced any more.
const TURNS_MAX: usize = 32;
const SPARE_MAX: usize = 4;
/// Behind a commit that takes so long nothing more is delivered, and waits begin anew: no worker has had that time.
const STALL_NS: i64 = 100_000_000;

/// Those of one home.
#[derive(Debug, Default)]
pub(in crate::jetstream::home) struct HeldDeliveries {
    /// None is empty.
    queues: BTreeMap<StreamId, Queue>,
    /// Those of the consumer at work.
    recipients: IndexMap<Option<RequestId>, Recipient, RandomState>,
    bytes: usize,
    turn_bytes: usize,
    /// The number of the last batch.
    count: u64,
    /// Consumers that wait until a batch has left.
    blocked: IndexSet<ConsumerKey, RandomState>,
    /// Streams that are being handed over, and whether the server stops. They admit nothing more.
    draining: BTreeSet<StreamId>,
    is_closed: bool,
    /// Kept for their buffers.
    spare: Vec<Outbox>,
}

#[derive(Debug, Default)]
struct Queue {
    batches: VecDeque<Batch>,
    bytes: usize,
}

/// What waits for one commit.
#[derive(Debug)]
struct Batch {
    number: u64,
    pending: Pending,
    since: Tick,
    letters: Outbox,
    recipients: Vec<Recipient>,
}

/// Who gets some messages of a batch.
#[derive(Debug)]
struct Recipient {
    consumer: ConsumerKey,
    account: AccountNo,
    /// As it was: an update may move a push consumer.
    config: Arc<ConsumerConfig>,
    /// A copy, as its request may be over. `None` of a push consumer.
    inbox: Option<PullInbox>,
    seqs: SmallVec<[u64; 2]>,
}

impl Recipient {
    /// Takes the messages back if the recipient has gone, by the test that had admitted them.
    fn check(&self, context: &mut Context<'_>, interest: &mut dyn Interest, since: Tick) {
        let (now, Self { consumer: key, account, config, inbox, seqs }) = (context.now.tick(), self);
        let listens = match inbox {
            Some(inbox) => inbox.is_reachable(interest, *account, now),
            None => interest.is_named(*account, config.deliver_subject.as_bytes(), config.deliver_group.as_bytes()),
        };
        if !listens {
            context.store.with_consumer(*key, |consumer| seqs.iter().for_each(|seq| consumer.take_back(*seq)));
        } else if now - since >= STALL_NS {
            context.store.with_consumer(*key, |consumer| seqs.iter().for_each(|seq| _ = consumer.progress(now, *seq)));
        }
    }
}

impl HeldDeliveries {
    pub(in crate::jetstream::home) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(in crate::jetstream::home) fn has(&self, of: StreamId) -> bool {
        self.queues.contains_key(&of)
    }

    /// The earliest flush of the log that a batch waits for.
    pub(in crate::jetstream::home) fn first_flush(&self) -> Option<Pending> {
        self.queues.values().map(|queue| queue.batches[0].pending).filter(|pending| !pending.is_of_group()).min()
    }

    /// Whether a consumer may deliver more. If not, it is woken when it may.
    pub(super) fn admits(&mut self, now: Tick, key: ConsumerKey) -> bool {
        let is_full =
            |Queue { batches, bytes }: &Queue| *bytes >= self.turn_bytes || now - batches[0].since >= STALL_NS;
        let is_blocked = self.bytes > TURNS_MAX * self.turn_bytes || self.queues.get(&key.stream).is_some_and(is_full);
        if is_blocked {
            self.blocked.insert(key);
        }
        !is_blocked && !self.is_closed && !self.is_draining(key.stream)
    }

    /// Where the consumer at work notes its deliveries to `to`. [`HeldDeliveries::open_batch`] follows its last one.
    #[inline]
    pub(super) fn seqs_of(
        &mut self,
        entry: &ConsumerEntry,
        consumer: ConsumerKey,
        to: Target,
    ) -> &mut SmallVec<[u64; 2]> {
        let request = if let Target::Request(id) = to { Some(id) } else { None };
        let recipient = self.recipients.entry(request).or_insert_with(|| {
            let inbox = request.map(|id| entry.requests[&id.0].uncharged_copy());
            Recipient {
                consumer,
                account: entry.account,
                config: Arc::clone(&entry.config),
                inbox,
                seqs: SmallVec::new(),
            }
        });
        &mut recipient.seqs
    }

    /// Returns the number of the batch that waits for `pending`, which is the last one of its stream.
    pub(super) fn open_batch(&mut self, now: Tick, of: StreamId, pending: Pending) -> u64 {
        let batches = &mut self.queues.entry(of).or_default().batches;
        let recipients = self.recipients.drain(..).map(|(_, recipient)| recipient);
        if let Some(last) = batches.back_mut().filter(|last| last.pending == pending) {
            last.recipients.extend(recipients);
            return last.number;
        }
        self.count += 1;
        let letters = self.spare.pop().unwrap_or_default();
        batches.push_back(Batch { number: self.count, pending, since: now, letters, recipients: recipients.collect() });
        self.count
    }

    /// Moves what `out` has from a position on into a batch, unless that has left.
    pub(super) fn hold(&mut self, (of, number): (StreamId, u64), out: &mut Outbox, from: OutboxPosition) {
        let Some(queue) = self.queues.get_mut(&of) else { return };
        if let Some(batch) = queue.batches.iter_mut().rfind(|batch| batch.number == number) {
            let bytes = out.move_to(from, &mut batch.letters);
            (queue.bytes, self.bytes) = (queue.bytes + bytes, self.bytes + bytes);
        }
    }

    /// Sends what is committed, also if the shard has no room for new deliveries: answers must not overtake it.
    pub(in crate::jetstream::home) fn turn(&mut self, context: &mut Context<'_>, around: &mut Surroundings<'_>) {
        self.turn_bytes = around.turn_bytes;
        for mut batch in self.take_batches(context, Store::is_committed) {
            batch.recipients.iter().for_each(|it| it.check(context, around.interest, batch.since));
            batch.letters.move_to(OutboxPosition::default(), context.out);
            self.spare.extend((self.spare.len() < SPARE_MAX).then_some(batch.letters));
        }
    }

    /// Before a handover. Nothing could be taken back once the consumers have stopped, so that waits until all has left.
    pub(in crate::jetstream::home) fn drain(&mut self, of: StreamId) {
        self.draining.insert(of);
    }

    pub(in crate::jetstream::home) fn is_draining(&self, of: StreamId) -> bool {
        self.draining.contains(&of)
    }

    /// A stream is led here no longer, so its group proves nothing more. Who has pulled what waits for that is told.
    pub(in crate::jetstream::home) fn abandon(&mut self, context: &mut Context<'_>, stream: StreamId) {
        self.draining.remove(&stream);
        let is_of_group =
            self.queues.get(&stream).is_some_and(|it| it.batches.iter().any(|batch| batch.pending.is_of_group()));
        let lost = self.take_batches(context, |_, of, _| of == stream && is_of_group);
        for Recipient { account, inbox, .. } in lost.into_iter().flat_map(|batch| batch.recipients) {
            inbox.into_iter().for_each(|inbox| status(context.out, account, &inbox.reply, LEADERSHIP_CHANGE, ""));
        }
    }

    /// Takes batches off the fronts of the queues, and wakes who has waited for that.
    fn take_batches(
        &mut self,
        context: &mut Context<'_>,
        is_over: impl Fn(&Store, StreamId, Pending) -> bool,
    ) -> Vec<Batch> {
        let mut taken = Vec::new();
        self.queues.retain(|of, Queue { batches, bytes }| {
            let count = batches.iter().take_while(|batch| is_over(&context.store, *of, batch.pending)).count();
            for batch in batches.drain(..count) {
                (*bytes, self.bytes) = (*bytes - batch.letters.bytes(), self.bytes - batch.letters.bytes());
                taken.push(batch);
            }
            !batches.is_empty()
        });
        if !taken.is_empty() {
            // The first one has used up the room, and would do so again.
            let mut blocked = self.blocked.drain(..);
            let first = blocked.next();
            blocked.chain(first).for_each(|key| context.store.wake_consumer(key));
        }
        taken
    }

    /// Whether the next turn has something to send.
    pub(in crate::jetstream::home) fn are_due(&self, store: &Store) -> bool {
        self.queues.iter().any(|(of, queue)| store.is_committed(*of, queue.batches[0].pending))
    }

    pub(in crate::jetstream::home) fn rest(&mut self) {
        self.spare = Vec::new();
        self.blocked.shrink_to_fit();
    }
}

impl Consumers {
    /// Before a stop: a further delivery might be committed, and not leave any more.
    pub(in crate::jetstream) fn hold_no_more(&mut self) {
        self.held.is_closed = true;
    }

    /// Keeps what `send` has for the clients of a consumer from overtaking its deliveries.
    pub(in crate::jetstream::home) fn behind_deliveries(
        &mut self,
        context: &mut Context<'_>,
        key: ConsumerKey,
        send: impl FnOnce(&mut Self, &mut Context<'_>),
    ) {
        let from = context.out.position();
        send(self, context);
        if let Some(entry) = self.entries.get(&key) {
            self.held.hold((key.stream, entry.last_batch), context.out, from);
        }
    }
}
