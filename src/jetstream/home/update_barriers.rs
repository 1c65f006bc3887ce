//! The way of an [update's barrier](crate::jetstream::update_barriers) at the leader of its stream: it waits for what is on the
//! routes, for the requests about consumers in the [backlog](super::backlog), for their scans, and at last for their commit.

use super::assigned::save_record;
use super::forwarding::FenceWait;
use super::publish::Undecided;
use super::{Asker, Context, Home};
use crate::auth::AccountNo;
use crate::base::clock::Tick;
use crate::jetstream::api::config::stream::{RetentionPolicy, StreamConfig};
use crate::jetstream::cluster::Overdue;
use crate::jetstream::update_barriers::{BarrierId, PASSED, TIMEOUT_NS};
use crate::storage::log::Incarnation;
use crate::storage::stream::Retention;

/// An update that comes so soon after an interruption may have been paused, or sent with a creation that was refused.
const RECENT_NS: i64 = 1_000_000_000;

/// What goes on when a barrier has passed.
#[derive(Debug)]
pub(super) enum Waiter {
    /// In a cluster with a token.
    Catalog(BarrierId, Option<u64>),
    /// An update that was recorded without a barrier, in a cluster that is too old for them.
    Assignment(Option<Asker>),
}

#[derive(Debug)]
pub(super) struct UpdateBarrier {
    waiter: Waiter,
    /// Of its stream. Requests are refused or dropped while that is not served.
    served_since: Tick,
    deadline: Tick,
}

/// Barriers of a cluster. What was sent before them may still be on a route, or between two leaders.
#[derive(Debug, Default)]
pub(super) struct FencedBarriers {
    /// The wait is `None` once the routes have passed the fence.
    waits: Vec<(Incarnation, Option<FenceWait>, UpdateBarrier)>,
    overdue: Overdue,
}

impl FencedBarriers {
    pub(super) fn deadline(&self) -> Option<Tick> {
        self.waits.iter().find_map(|(_, wait, _)| Some(wait.as_ref()?.deadline))
    }
}

impl Home {
    /// It fails at once if its update may have been sent before the end of an interruption.
    pub(super) fn asked_for_barrier(
        &mut self,
        context: &mut Context<'_>,
        id: BarrierId,
        name: &str,
        token: Option<u64>,
        is_older: bool,
    ) {
        let is_clear_of = |end: Tick| !is_older && end + RECENT_NS <= context.now.tick();
        match self.find(id.account, name.as_bytes()) {
            Some(of) if self.streams[&of].interrupted_until.is_none_or(is_clear_of) => {
                self.raise_barrier(context, of, Waiter::Catalog(id, token));
            }
            _ => id.answer(context.out, false),
        }
    }

    /// If the stream is led here, that request was older than the leadership.
    pub(in crate::jetstream) fn creation_refused(&mut self, now: Tick, account: AccountNo, name: &str) {
        if let Some(entry) = self.find(account, name.as_bytes()).and_then(|of| self.streams.get_mut(&of)) {
            entry.interrupted_until = Some(now);
        }
    }

    pub(super) fn raise_barrier(&mut self, context: &mut Context<'_>, of: Incarnation, waiter: Waiter) {
        let entry = &self.streams[&of];
        let barrier =
            UpdateBarrier { waiter, served_since: entry.served_since, deadline: context.now.tick() + TIMEOUT_NS };
        if entry.number.is_some() {
            self.put_consumers_first(of);
            self.leader.fenced_barriers.waits.push((of, Some(FenceWait::raise(context)), barrier));
        } else {
            self.queue_barrier(context, of, barrier);
        }
    }

    /// Queues the barriers that nothing earlier can follow any more.
    pub(super) fn release_barriers(&mut self, context: &mut Context<'_>) {
        let FencedBarriers { waits, overdue } = &mut self.leader.fenced_barriers;
        let released = waits.extract_if(.., |(of, wait, _)| {
            let Some(account) = self.streams.get(of).and_then(|entry| entry.account) else { return true };
            wait.take_if(|wait| wait.is_over(context, account, overdue));
            self.forwarding.is_forwarding(*of) || wait.is_none() && !self.forwarding.is_taking_over(*of)
        });
        Vec::from_iter(released).into_iter().for_each(|(of, _, barrier)| self.queue_barrier(context, of, barrier));
    }

    fn queue_barrier(&mut self, context: &mut Context<'_>, of: Incarnation, barrier: UpdateBarrier) {
        if self.is_broken(of, &barrier) || self.forwarding.is_forwarding(of) {
            return self.fail_barrier(context, of, &barrier);
        }
        self.insert_barrier(context, of, barrier);
    }

    fn is_broken(&self, of: Incarnation, barrier: &UpdateBarrier) -> bool {
        self.streams.get(&of).is_none_or(|entry| entry.account.is_none() || entry.served_since != barrier.served_since)
    }

    /// Whether a consumer of a stream waits for a scan or a read before it exists.
    pub(super) fn has_creations(&self, of: Incarnation) -> bool {
        self.leader.tasks.iter().chain(self.leader.scans.tasks()).any(|task| task.creates_consumer_of(of))
    }

    /// A barrier is the first in its backlog.
    pub(super) fn pass_barrier(
        &mut self,
        context: &mut Context<'_>,
        of: Incarnation,
        barrier: &UpdateBarrier,
    ) -> Result<(), Undecided> {
        match &barrier.waiter {
            _ if self.is_broken(of, barrier) => self.fail_barrier(context, of, barrier),
            Waiter::Catalog(id, _) if barrier.deadline <= context.now.tick() => id.answer(context.out, false),
            _ if self.has_creations(of) => return Err(Undecided),
            Waiter::Catalog(id, token) => {
                let entry = self.streams.get_mut(&of).expect("it is served");
                entry.barrier_token = *token;
                // Its update may yet be refused, and must not use up what a full disk has in reserve.
                if token.is_some() && context.store.has_room_to_grow() {
                    let pending = save_record(context, of, entry);
                    self.leader.answers.stream_changed(id.account, &entry.config.name, of, pending);
                }
                let pending = self.leader.answers.consumers_pending(id.account, &self.streams[&of].config.name);
                self.leader.answers.push(context, of, pending, id.account, &id.reply(), PASSED);
            }
            Waiter::Assignment(asker) => {
                self.apply_assignment(context, of);
                asker.iter().for_each(|asker| self.show(context, asker.clone(), of));
            }
        }
        Ok(())
    }

    /// Whether a stream is to keep its messages although `config` has interest retention. A store that has not passed the barrier of that
    /// update is restored from before it, and may lack consumers. That lasts until it gets this retention anew.
    pub(super) fn defers_interest(&self, context: &Context<'_>, of: Incarnation, config: &StreamConfig) -> bool {
        let (token, draft) =
            (self.assigned.get(&of).and_then(|it| it.assignment.as_ref()?.barrier_token), context.draft(of));
        let would_remove = config.retention == RetentionPolicy::Interest
            && draft.config().retention == Retention::Limits
            && draft.messages() > 0;
        would_remove && self.streams[&of].barrier_token < token
    }

    pub(super) fn has_deferred_interest(&self, context: &Context<'_>, of: Incarnation) -> bool {
        self.streams[&of].config.retention == RetentionPolicy::Interest
            && context.draft(of).config().retention == Retention::Limits
    }

    pub(super) fn warn_of_deferred_interest(&self, context: &Context<'_>, of: Incarnation) {
        let (account, config) = (&self.streams[&of].account_name, &self.streams[&of].config);
        if self.has_deferred_interest(context, of) {
            tracing::warn!(
                "Stream '{account} > {}' is older than its interest retention, and keeps all messages; \
                 create the consumers that it lacks, and then update its retention to limits and back",
                config.name
            );
        }
    }

    /// In a handover the next leader is asked instead. An assignment is applied by whoever serves the stream next.
    pub(super) fn fail_barrier(&self, context: &mut Context<'_>, of: Incarnation, barrier: &UpdateBarrier) {
        if let Waiter::Catalog(id, _) = barrier.waiter
            && !self.forwarding.is_forwarding(of)
        {
            id.answer(context.out, false);
        }
    }
}
