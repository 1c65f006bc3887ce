//! Deliveries that wait for the commit of their record.
//!
//! Whoever leads or starts next then knows of each job that a worker has: it takes the acknowledgement, counts the
//! delivery, and lets the wait run on. Statuses and heartbeats of such a consumer stay behind its deliveries. One whose
//! receiver has gone meanwhile is taken back.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use foldhash::fast::RandomState;
use indexmap::IndexSet;

use super::pull::status;
use crate::base::clock::Tick;
use crate::jetstream::home::leadership::LEADERSHIP_CHANGE;
use crate::jetstream::home::{Context, Home};
use crate::shard::service::{Outbox, OutboxPosition, Purpose, ServiceAction};
use crate::storage::log::{Incarnation, Pending};
use crate::storage::store::{ConsumerKey, Store};

/// A stream may hold the deliveries of one turn, and a home those of so many. What is held cannot be paced any more.
const TURNS_MAX: usize = 32;
const SPARE_MAX: usize = 4;
/// Nothing more is delivered behind a commit that takes so long: attempts would be used up that no worker has seen.
const STALL_NS: i64 = 100_000_000;

/// Those of one home.
#[derive(Debug, Default)]
pub(in crate::jetstream::home) struct HeldDeliveries {
    /// None is empty.
    queues: BTreeMap<Incarnation, Queue>,
    bytes: usize,
    turn_bytes: usize,
    /// The number of the last batch.
    count: u64,
    /// Consumers that wait for room.
    blocked: IndexSet<ConsumerKey, RandomState>,
    /// Kept for their buffers.
    spare: Vec<Outbox>,
    may_release: bool,
    is_closed: bool,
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
}

impl HeldDeliveries {
    pub(in crate::jetstream::home) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Whether a consumer may deliver more. If not, it is woken when it may.
    #[inline]
    pub(super) fn admits(&mut self, now: Tick, key: ConsumerKey) -> bool {
        let is_full = |queue: &Queue| queue.bytes >= self.turn_bytes || now - queue.batches[0].since >= STALL_NS;
        let is_blocked = self.bytes > TURNS_MAX * self.turn_bytes || self.queues.get(&key.stream).is_some_and(is_full);
        if is_blocked {
            self.blocked.insert(key);
        }
        !is_blocked && !self.is_closed
    }

    /// Returns the number of the batch that waits for `pending`, which is the last one of its stream.
    pub(super) fn open_batch(&mut self, now: Tick, of: Incarnation, pending: Pending) -> u64 {
        let batches = &mut self.queues.entry(of).or_default().batches;
        if let Some(last) = batches.back().filter(|last| last.pending == pending) {
            return last.number;
        }
        self.count += 1;
        let letters = self.spare.pop().unwrap_or_default();
        batches.push_back(Batch { number: self.count, pending, since: now, letters });
        self.count
    }

    /// Moves what `out` has from a position on into a batch, unless that has left.
    pub(super) fn hold(&mut self, (of, number): (Incarnation, u64), out: &mut Outbox, from: OutboxPosition) {
        let Some(queue) = self.queues.get_mut(&of) else { return };
        if let Some(batch) = queue.batches.iter_mut().rfind(|batch| batch.number == number) {
            let bytes = out.move_to(from, &mut batch.letters);
            (queue.bytes, self.bytes) = (queue.bytes + bytes, self.bytes + bytes);
        }
    }

    /// Sends what is committed, if the shard has room for deliveries.
    pub(in crate::jetstream::home) fn turn(&mut self, context: &mut Context<'_>, may_deliver: bool, turn_bytes: usize) {
        (self.may_release, self.turn_bytes) = (may_deliver, turn_bytes);
        if may_deliver {
            self.release(context, None);
        }
    }

    /// Sends what is committed. A group that is `abandoned` here proves nothing more, so what waits for it is dropped.
    pub(in crate::jetstream::home) fn release(&mut self, context: &mut Context<'_>, abandoned: Option<Incarnation>) {
        let mut has_room = false;
        self.queues.retain(|of, queue| {
            while let Some(pending) = queue.batches.front().map(|batch| batch.pending) {
                let is_committed = context.store.is_committed(*of, pending);
                let is_lost = abandoned == Some(*of) && pending.is_of_group();
                if !is_committed && !is_lost {
                    return true;
                }
                let mut letters = queue.batches.pop_front().expect("it was the first").letters;
                (queue.bytes, self.bytes, has_room) =
                    (queue.bytes - letters.bytes(), self.bytes - letters.bytes(), true);
                if is_committed {
                    letters.move_to(OutboxPosition::default(), context.out);
                    self.spare.extend((self.spare.len() < SPARE_MAX).then_some(letters));
                } else {
                    end_pulls(&letters, context.out);
                }
            }
            false
        });
        if has_room {
            // The first one has used up the room, and would do so again.
            let mut blocked = self.blocked.drain(..);
            let first = blocked.next();
            blocked.chain(first).for_each(|key| context.store.wake_consumer(key));
        }
    }

    /// Whether the next turn has something to send.
    pub(in crate::jetstream::home) fn are_due(&self, store: &Store) -> bool {
        self.may_release && self.queues.iter().any(|(of, queue)| store.is_committed(*of, queue.batches[0].pending))
    }

    pub(in crate::jetstream::home) fn rest(&mut self) {
        self.spare = Vec::new();
        self.blocked.shrink_to_fit();
    }
}

/// Tells those who have pulled these deliveries that they will not come.
fn end_pulls(letters: &Outbox, out: &mut Outbox) {
    let inboxes = letters.actions().filter_map(|action| match action {
        ServiceAction::Publish(it) if it.number.is_some() && it.purpose == Purpose::Reply => {
            Some((it.account, it.message.to))
        }
        _ => None,
    });
    BTreeSet::from_iter(inboxes).into_iter().for_each(|(account, to)| status(out, account, to, LEADERSHIP_CHANGE, ""));
}

impl Home {
    /// Before a stop: a further delivery might be committed, and not leave any more.
    pub(in crate::jetstream) fn hold_no_more(&mut self) {
        self.leader.held.is_closed = true;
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
        if let Some(entry) = self.consumers.get(&key) {
            self.leader.held.hold((key.stream, entry.last_batch), context.out, from);
        }
    }
}
