//! Messages that expire while nobody serves their stream. They are removed in slices, and readers wait for that.

use super::streams::Streams;
use super::{Barrier, Store, StreamSlot, Wake};
use crate::base::clock::{Clock, Tick, Time};
use crate::storage::log::StreamId;

/// Readers wait no longer for the next removal: the disk may be full, or a block unreadable.
const PROGRESS_TIMEOUT_NS: i64 = 2_000_000_000;

/// Readers of a stream wait for what had expired by `time`.
#[derive(Debug)]
pub(super) struct ExpiryWait {
    time: Time,
    /// Set when all those removals are decided.
    barrier: Option<Barrier>,
    progress: (u64, u64),
    deadline: Tick,
}

impl StreamSlot {
    #[inline]
    pub(super) fn awaits_expiry(&self) -> bool {
        self.expiry_wait.is_some()
    }
}

impl Store {
    /// Follows each settle.
    pub(super) fn review_expiry_wait(&mut self, now: &Clock, of: StreamId) {
        let Some(slot) = self.streams.slot_mut(of) else { return };
        let Some(mut wait) = slot.expiry_wait.take() else { return };
        let (progress, pending) = (slot.draft.aging_progress(), slot.draft.pending());
        let has_expired = slot.draft.has_expired(&slot.stream, wait.time);
        let may_have_aged = slot.draft.may_have_aged(&slot.stream, now);
        let before = std::mem::replace(&mut wait.progress, progress);
        if may_have_aged && before.0 != progress.0 || has_expired && before.1 != progress.1 {
            wait.deadline = now.tick() + PROGRESS_TIMEOUT_NS;
        }
        if !has_expired && !may_have_aged {
            wait.barrier.get_or_insert_default();
        }
        let is_over = wait.deadline <= now.tick()
            || slot.is_follower()
            || wait.barrier.as_mut().is_some_and(|barrier| self.has_passed(of, barrier, pending));
        if is_over {
            self.agenda.has_found = true;
            let consumers = Vec::from_iter(self.streams.consumers(of));
            return consumers.into_iter().for_each(|key| self.streams.wake_consumer(key));
        }
        self.streams.arm_by(Wake::Stream(of), wait.deadline);
        self.streams.slot_mut(of).expect("it was there a moment ago").expiry_wait = Some(wait);
    }
}

impl Streams {
    /// Keeps the messages of a stream from expiring, or lets them again.
    pub(crate) fn hold_aging(&mut self, of: StreamId, is_held: bool) {
        if self.slot_mut(of).is_some_and(|slot| slot.draft.hold_aging(is_held)) && !is_held {
            self.wake(of);
        }
    }

    /// See [`Stream::learn_deadline`](crate::storage::stream::Stream::learn_deadline).
    pub(crate) fn learn_deadline(&mut self, of: StreamId, seq: u64, deadline: Time) {
        self.slot_mut(of).expect("its message was read").stream.learn_deadline(seq, deadline);
        self.wake(of);
    }

    /// Ends a hold, and has consumers and gets wait until the messages that have expired by now are gone.
    pub(crate) fn expire_before_reading(&mut self, now: &Clock, of: StreamId) {
        self.hold_aging(of, false);
        let Some(slot) = self.slot_mut(of) else { return };
        let time = now.time_at(now.tick());
        if slot.draft.may_have_aged(&slot.stream, now) || slot.draft.has_expired(&slot.stream, time) {
            let (progress, deadline) = (slot.draft.aging_progress(), now.tick() + PROGRESS_TIMEOUT_NS);
            slot.expiry_wait = Some(Box::new(ExpiryWait { time, barrier: None, progress, deadline }));
            self.wake(of);
        }
    }
}
