//! The way of an [update's barrier](crate::jetstream::update_barriers) at the leader of its stream: it waits for what is on the
//! routes, for the requests about consumers in the [backlog](super::backlog), for their scans, for the records of
//! provisional consumers, and at last for the commit of all that.

use super::assigned::save_record;
use super::forwarding::{FenceWait, Forwarding};
use super::publish::Undecided;
use super::table::Streams;
use super::{Context, Home, StreamEntry};
use crate::auth::AccountNo;
use crate::base::clock::Tick;
use crate::base::cluster_version::ClusterVersion;
use crate::jetstream::api::config::stream::{RetentionPolicy, StreamConfig};
use crate::jetstream::cluster::Overdue;
use crate::jetstream::update_barriers::{BarrierId, PASSED, TIMEOUT_NS};
use crate::storage::log::StreamId;
use crate::storage::stream::{self, Retention};

/// An update that comes so soon after an interruption may have been paused, or sent with a creation that was refused.
const RECENT_NS: i64 = 1_000_000_000;

/// What goes on when a barrier has passed.
#[derive(Debug)]
pub(super) enum Waiter {
    /// In a cluster with a token.
    Catalog(BarrierId, Option<u64>),
    /// The retention of an update that was recorded without a barrier, in a cluster that is too old for them. The rest of it is
    /// applied, so a next leader finds nothing to do, and keeps the messages: also one of Leat 0.1.0.
    Retention,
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
    waits: Vec<(StreamId, Option<FenceWait>, UpdateBarrier)>,
    overdue: Overdue,
}

impl FencedBarriers {
    pub(super) fn deadline(&self) -> Option<Tick> {
        self.waits.iter().find_map(|(_, wait, _)| Some(wait.as_ref()?.deadline))
    }
}

impl Streams {
    /// If the stream is led here, that request was older than the leadership.
    pub(in crate::jetstream) fn creation_refused(&mut self, now: Tick, account: AccountNo, name: &str) {
        if let Some(entry) = self.find(account, name.as_bytes()).and_then(|of| self.get_mut(of)) {
            entry.interrupted_until = Some(now);
        }
    }

    fn has_missed_barrier(&self, of: StreamId) -> bool {
        self[of].recorded.barrier_token < self.assignments.get(of).and_then(|it| it.assignment.as_ref()?.barrier_token)
    }

    /// Whether the consumers that an update may have overtaken are all still to come.
    pub(super) fn awaits_consumers(&self, context: &Context<'_>, of: StreamId) -> bool {
        let entry = &self[of];
        is_without_barriers(context, entry)
            && !entry.was_just_interrupted(context.now.tick())
            && !self.has_missed_barrier(of)
    }

    fn apply_deferred_interest(&mut self, context: &mut Context<'_>, of: StreamId) {
        if !self.has_deferred_interest(context, of) {
            return;
        }
        let config = stream::Config { retention: Retention::Interest, ..context.draft(of).config().clone() };
        context.update_stream(of, config, &self[of].record().encode());
        if self[of].consumers.is_empty() {
            self.clear(context, of);
        }
    }

    pub(super) fn has_deferred_interest(&self, context: &Context<'_>, of: StreamId) -> bool {
        self[of].config.retention == RetentionPolicy::Interest
            && context.draft(of).config().retention == Retention::Limits
    }

    pub(super) fn warn_of_deferred_interest(&self, context: &Context<'_>, of: StreamId) {
        if self.has_deferred_interest(context, of) {
            warn_of_kept_messages(&self[of]);
        }
    }
}

impl UpdateBarrier {
    fn is_broken(&self, streams: &Streams, of: StreamId) -> bool {
        streams.get(of).is_none_or(|entry| entry.account.is_none() || entry.served_since != self.served_since)
    }

    /// In a handover the next leader is asked instead.
    pub(super) fn fail(&self, context: &mut Context<'_>, streams: &Streams, forwarding: &Forwarding, of: StreamId) {
        match (&self.waiter, streams.get(of)) {
            (Waiter::Catalog(id, _), _) if !forwarding.is_forwarding(of) => id.answer(context.out, false),
            (Waiter::Retention, Some(entry)) => warn_of_kept_messages(entry),
            _ => {}
        }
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
        let is_clear = |entry: &StreamEntry| {
            entry.interrupted_until.is_none() || !is_older && !entry.was_just_interrupted(context.now.tick())
        };
        match self.streams.find(id.account, name.as_bytes()) {
            Some(of) if is_clear(&self.streams[of]) => {
                self.raise_barrier(context, of, Waiter::Catalog(id, token));
            }
            _ => id.answer(context.out, false),
        }
    }

    pub(super) fn raise_barrier(&mut self, context: &mut Context<'_>, of: StreamId, waiter: Waiter) {
        let entry = &self.streams[of];
        let barrier =
            UpdateBarrier { waiter, served_since: entry.served_since, deadline: context.now.tick() + TIMEOUT_NS };
        if entry.recorded.number.is_some() {
            self.streams.put_consumers_first(of);
            self.barriers.waits.push((of, Some(FenceWait::raise(context)), barrier));
        } else {
            self.queue_barrier(context, of, barrier);
        }
    }

    /// Queues the barriers that nothing earlier can follow any more.
    pub(super) fn release_barriers(&mut self, context: &mut Context<'_>) {
        let FencedBarriers { waits, overdue } = &mut self.barriers;
        let released = waits.extract_if(.., |(of, wait, _)| {
            let Some(account) = self.streams.get(*of).and_then(|entry| entry.account) else { return true };
            wait.take_if(|wait| wait.is_over(context, account, overdue));
            self.forwarding.is_forwarding(*of) || wait.is_none() && !self.forwarding.is_taking_over(*of)
        });
        Vec::from_iter(released).into_iter().for_each(|(of, _, barrier)| self.queue_barrier(context, of, barrier));
    }

    fn queue_barrier(&mut self, context: &mut Context<'_>, of: StreamId, barrier: UpdateBarrier) {
        if barrier.is_broken(&self.streams, of) || self.forwarding.is_forwarding(of) {
            return barrier.fail(context, &self.streams, &self.forwarding, of);
        }
        self.backlogs.insert_barrier(context, &mut self.streams, of, barrier);
    }

    /// Whether a consumer of a stream waits for a scan or a read before it exists.
    fn has_creations(&self, of: StreamId) -> bool {
        self.agenda.tasks.iter().chain(self.scans.tasks()).any(|task| task.creates_consumer_of(of))
    }

    /// A barrier is the first in its backlog.
    pub(super) fn pass_barrier(
        &mut self,
        context: &mut Context<'_>,
        of: StreamId,
        barrier: &UpdateBarrier,
    ) -> Result<(), Undecided> {
        match &barrier.waiter {
            _ if barrier.is_broken(&self.streams, of) => barrier.fail(context, &self.streams, &self.forwarding, of),
            Waiter::Catalog(id, _) if barrier.deadline <= context.now.tick() => id.answer(context.out, false),
            _ if self.has_creations(of) => return Err(Undecided),
            _ if !record_consumers(context, of)? => barrier.fail(context, &self.streams, &self.forwarding, of),
            Waiter::Catalog(id, token) => {
                let entry = self.streams.get_mut(of).expect("it is served");
                entry.recorded.barrier_token = *token;
                // Its update may yet be refused, and must not use up what a full disk has in reserve.
                if token.is_some() && context.store.has_room_to_grow() {
                    let pending = save_record(context, of, entry);
                    self.agenda.answers.stream_changed(id.account, &entry.config.name, of, pending);
                }
                let pending = self.agenda.answers.consumers_pending(id.account, &self.streams[of].config.name);
                let pending = context.store.confirmation(context.now, of, pending);
                self.agenda.answers.push(context, of, pending, id.account, &id.reply(), PASSED);
            }
            Waiter::Retention => self.streams.apply_deferred_interest(context, of),
        }
        Ok(())
    }

    /// Whether a stream is to keep its messages although `config` has interest retention. A store that has not passed the barrier of that
    /// update is restored from before it, and may lack consumers; so may one in a cluster without barriers.
    /// That lasts until it gets this retention anew.
    pub(super) fn defers_interest(&self, context: &Context<'_>, of: StreamId, config: &StreamConfig) -> bool {
        let draft = context.draft(of);
        let would_remove = config.retention == RetentionPolicy::Interest
            && draft.config().retention == Retention::Limits
            && draft.messages() > 0;
        let entry = &self.streams[of];
        let may_lack_consumers = self.streams.has_missed_barrier(of)
            || is_without_barriers(context, entry)
                && (entry.was_just_interrupted(context.now.tick()) || self.has_waiting_work(of));
        would_remove && (may_lack_consumers || self.streams.has_deferred_interest(context, of))
    }

    fn has_waiting_work(&self, of: StreamId) -> bool {
        !self.streams[of].intake.backlog.is_empty() || self.has_creations(of)
    }
}

impl StreamEntry {
    fn was_just_interrupted(&self, now: Tick) -> bool {
        self.interrupted_until.is_some_and(|end| now < end + RECENT_NS)
    }
}

/// Returns whether the disks have had room for the provisional consumers of a stream.
fn record_consumers(context: &mut Context<'_>, of: StreamId) -> Result<bool, Undecided> {
    context.store.record_consumers_of(context.now, of).ok_or_else(|| {
        context.store.wake_stream(of);
        Undecided
    })
}

fn is_without_barriers(context: &Context<'_>, entry: &StreamEntry) -> bool {
    entry.recorded.number.is_some() && context.server.membership.version < ClusterVersion::UPDATE_BARRIERS
}

fn warn_of_kept_messages(StreamEntry { account_name, config, .. }: &StreamEntry) {
    tracing::warn!(
        "Stream '{account_name} > {}' is older than its interest retention, and keeps all messages; \
         create the consumers that it lacks, and then update its retention to limits and back",
        config.name
    );
}
