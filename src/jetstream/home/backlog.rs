//! Publishes and requests that wait on their stream, for a read or for the [budget of work](crate::base::work).
//!
//! What comes behind them waits too, so that the order of arrival holds: a publish that overtook the creation of its consumer would
//! be dropped by a stream with interest retention. Other streams go on.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use super::publish::{Publish, Undecided, WaitingPublish};
use super::requests::WaitingRequest;
use super::table::Streams;
use super::update_barriers::UpdateBarrier;
use super::{Context, Home, Kept};
use crate::auth::accounts::load::MemoryCharge;
use crate::base::clock::Tick;
use crate::base::work::{STEP, TRIFLE, WorkMeter};
use crate::jetstream::accounts::Usage;
use crate::jetstream::api::errors::{self, ApiError};
use crate::jetstream::api::subjects::Call;
use crate::shard::memory::Budget;
use crate::shard::service::{Backpressure, Offer, Source};
use crate::storage::log::{Pending, StreamId};

/// So many may wait on a stream, with so many bytes.
const WAITING_MAX: usize = 100_000;
const WAITING_BYTES_MAX: usize = 128 << 20;
/// Clients are suspended while so much waits on the streams of their account.
const LONG_BYTES: usize = WAITING_BYTES_MAX / 16;
/// A backlog of this size does not suffer for the others of its account. It takes requests although `memory_limit` is reached: they
/// may be about to free memory.
const SHORT_BYTES: usize = 64 << 10;
const WARNING_INTERVAL_NS: i64 = 10_000_000_000;

#[derive(Debug)]
pub(super) enum Waiting {
    Publish(WaitingPublish),
    /// From a stream that this one copies. If it is dropped, its number is missed, and the copy begins again there.
    Copy(WaitingPublish),
    Request(WaitingRequest),
    Barrier(Box<UpdateBarrier>),
}

impl Waiting {
    fn bytes(&self) -> usize {
        match self {
            Self::Publish(publish) | Self::Copy(publish) => publish.bytes(),
            Self::Request(request) => request.bytes(),
            Self::Barrier(_) => size_of::<UpdateBarrier>(),
        }
    }

    fn is_request(&self) -> bool {
        matches!(self, Self::Request(_) | Self::Barrier(_))
    }
}

/// Of one stream, oldest first.
#[derive(Debug, Default)]
pub(super) struct Backlog {
    waiting: VecDeque<Waiting>,
    bytes: usize,
    /// How many of them each sender has; never none.
    requests: HashMap<Source, usize>,
    /// Of its account, which counts the bytes too.
    usage: Option<Arc<Usage>>,
    charge: MemoryCharge,
    next_warning: Tick,
}

impl Drop for Backlog {
    fn drop(&mut self) {
        self.set_bytes(0);
    }
}

impl Backlog {
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    pub(super) fn has_request_of(&self, source: Source) -> bool {
        self.requests.contains_key(&source)
    }

    /// Whether its senders are suspended. What they have on its way by then still finds room.
    pub(super) fn is_long(&self) -> bool {
        self.waiting.len() > WAITING_MAX / 16 || self.has_part_in_more_than(LONG_BYTES)
    }

    fn has_part_in_more_than(&self, bytes: usize) -> bool {
        self.bytes > SHORT_BYTES && self.usage.as_ref().is_some_and(|it| it.backlog_bytes.load(Relaxed) > bytes)
    }

    fn set_bytes(&mut self, bytes: usize) {
        self.usage.iter().for_each(|it| _ = it.backlog_bytes.fetch_add(bytes.wrapping_sub(self.bytes), Relaxed));
        self.charge.set(bytes, || None);
        self.bytes = bytes;
    }

    fn has_room_for(&self, waiting: &Waiting, budget: &Budget) -> bool {
        let is_affordable = if budget.is_exhausted() {
            self.is_empty() || waiting.is_request() && self.bytes <= SHORT_BYTES
        } else {
            !self.has_part_in_more_than((budget.limit() / 4).max(4 * LONG_BYTES))
        };
        is_affordable && self.waiting.len() < WAITING_MAX && self.bytes + waiting.bytes() <= WAITING_BYTES_MAX
    }

    fn insert(&mut self, index: usize, waiting: Waiting) {
        self.set_bytes(self.bytes + waiting.bytes());
        if let Waiting::Request(request) = &waiting {
            *self.requests.entry(request.source).or_default() += 1;
        }
        self.waiting.insert(index, waiting);
    }

    /// Lets the publishes overtake the requests before room runs out. Another server cannot be slowed down, and its clients
    /// may not look for refusals. Returns the purges, which would remove what has overtaken them.
    fn relieve(&mut self) -> Vec<Waiting> {
        let is_filling = self.waiting.len() > WAITING_MAX / 2 || self.has_part_in_more_than(2 * LONG_BYTES);
        if !is_filling || self.waiting.iter().is_sorted_by_key(Waiting::is_request) {
            return Vec::new();
        }
        let is_purge =
            |it: &Waiting| matches!(it, Waiting::Request(it) if matches!(it.request().call, Call::PurgeStream(_)));
        let (purges, mut others): (Vec<_>, Vec<_>) = std::iter::from_fn(|| self.pop()).partition(is_purge);
        others.sort_by_key(Waiting::is_request);
        others.into_iter().for_each(|waiting| self.insert(self.waiting.len(), waiting));
        purges
    }

    fn pop(&mut self) -> Option<Waiting> {
        let waiting = self.waiting.pop_front()?;
        self.set_bytes(self.bytes - waiting.bytes());
        if let Waiting::Request(request) = &waiting {
            let left = self.requests.remove(&request.source).expect("it was counted") - 1;
            self.requests.extend((left > 0).then_some((request.source, left)));
        }
        if self.is_empty() {
            (self.waiting, self.requests) = Default::default();
        }
        Some(waiting)
    }
}

/// What the publishes and changes of one home have spent since the backlogs were last taken up.
#[derive(Debug, Default)]
pub(super) struct BacklogBudget {
    spent: u64,
    /// The streams on which it was spent.
    spenders: BTreeSet<StreamId>,
    /// A request was taken from a backlog, at the end of a turn. What follows from it needs another.
    has_served: bool,
    /// The server is closing its clients: publishes wait for no budget, and requests that wait are refused.
    is_stopping: bool,
}

impl BacklogBudget {
    #[inline]
    pub(super) fn charge(&mut self, of: StreamId, meter: WorkMeter) {
        self.spent += meter.spent();
        if meter.spent() > TRIFLE {
            self.spenders.insert(of);
        }
    }

    #[inline]
    pub(super) fn is_spent(&self) -> bool {
        self.spent >= STEP && !self.is_stopping
    }

    fn renew(&mut self) {
        *self = Self { is_stopping: self.is_stopping, ..Self::default() };
    }

    /// Whether a publish has to wait for the next turn. Most cost nothing.
    #[inline]
    pub(super) fn defers(&self, of: StreamId, publish: &Publish<'_>) -> bool {
        self.is_spent() && (self.spenders.contains(&of) || publish.may_scan())
    }

    fn defers_again(&self, of: StreamId, waiting: &Waiting) -> bool {
        match waiting {
            Waiting::Publish(waiting) | Waiting::Copy(waiting) => self.defers(of, &waiting.publish()),
            Waiting::Request(_) | Waiting::Barrier(_) => self.is_spent(),
        }
    }

    /// Whether a turn is due at once.
    pub(super) fn goes_on(&self) -> bool {
        self.is_spent() || self.has_served
    }
}

/// Which streams of one home have a [`Backlog`], and who waits for those.
#[derive(Debug, Default)]
pub(in crate::jetstream) struct Backlogs {
    /// In the order in which they go on.
    undecided: Vec<StreamId>,
    pub(super) budget: BacklogBudget,
    /// Senders that wait until the backlog of a plain stream is short.
    pressure: BTreeMap<StreamId, Backpressure>,
}

impl Backlogs {
    pub(super) fn has(&self, of: StreamId) -> bool {
        self.undecided.contains(&of)
    }

    pub(super) fn bytes(&self, streams: &Streams) -> usize {
        streams.intakes(&self.undecided).map(|intake| intake.backlog.bytes).sum()
    }

    pub(super) fn resume_senders(&mut self, context: &mut Context<'_>, streams: &Streams) {
        self.pressure.retain(|of, suspended| {
            let is_long = streams.get(*of).is_some_and(|entry| !entry.is_replica && entry.intake.backlog.is_long());
            suspended.resume_if(context.out, |_| !is_long);
            is_long
        });
    }

    /// Whether its last turn has served a request that had waited.
    pub(in crate::jetstream) fn has_served(&self) -> bool {
        self.budget.has_served
    }

    pub(in crate::jetstream) fn is_empty(&self) -> bool {
        self.undecided.is_empty()
    }

    /// The clients are about to be closed.
    pub(in crate::jetstream) fn defer_no_more(&mut self) {
        self.budget.is_stopping = true;
    }

    /// Right behind those. It needs no room, since a stream gets one at a time.
    pub(super) fn insert_barrier(
        &mut self,
        context: &Context<'_>,
        streams: &mut Streams,
        of: StreamId,
        barrier: UpdateBarrier,
    ) {
        let index = streams.put_consumers_first(of);
        self.insert(context, streams, of, index, Waiting::Barrier(Box::new(barrier)));
    }

    /// For requests that have waited elsewhere, and so are older than the backlog.
    pub(super) fn put_first(
        &mut self,
        context: &mut Context<'_>,
        streams: &mut Streams,
        of: StreamId,
        requests: Vec<WaitingRequest>,
    ) {
        if streams.contains(of) {
            return requests
                .into_iter()
                .rev()
                .for_each(|it| self.insert(context, streams, of, 0, Waiting::Request(it)));
        }
        let error = if context.store.stream(of).is_some() { errors::UNAVAILABLE } else { errors::STREAM_NOT_FOUND };
        requests.iter().for_each(|request| request.refuse(context, &error));
    }

    fn insert(&mut self, context: &Context<'_>, streams: &mut Streams, of: StreamId, index: usize, waiting: Waiting) {
        let entry = &mut streams[of];
        entry.intake.backlog.usage = entry.intake.backlog.usage.take().or_else(|| Some(entry.usage(context)));
        let backlog = &mut entry.intake.backlog;
        self.undecided.extend(backlog.is_empty().then_some(of));
        backlog.insert(index, waiting);
        backlog.charge.set(backlog.bytes, || context.server.accounts.load(entry.account?));
    }

    fn take(&mut self, streams: &mut Streams, of: StreamId) -> Vec<Waiting> {
        self.undecided.retain(|other| *other != of);
        std::iter::from_fn(|| streams.get_mut(of)?.intake.backlog.pop()).collect()
    }
}

impl Streams {
    /// Lets the requests about consumers go first, since an update waits for them. Returns how many they are.
    pub(super) fn put_consumers_first(&mut self, of: StreamId) -> usize {
        let backlog = &mut self[of].intake.backlog;
        let is_urgent = |it: &Waiting| {
            matches!(it, Waiting::Barrier(_) | Waiting::Request(WaitingRequest { is_about_consumer: true, .. }))
        };
        backlog.waiting.make_contiguous().sort_by_key(|it| !is_urgent(it));
        backlog.waiting.partition_point(is_urgent)
    }
}

impl Home {
    /// Adds to the backlog of a stream, or refuses for want of room.
    pub(super) fn keep_waiting(&mut self, context: &mut Context<'_>, of: StreamId, source: Source, new: Waiting) {
        let entry = &self.streams[of];
        if entry.intake.backlog.is_long() && !matches!(new, Waiting::Copy(_)) {
            if entry.is_replica {
                self.throttles.admits(context, of, Offer::new(source, new.bytes()));
            } else {
                self.backlogs.pressure.entry(of).or_default().suspend(source, 0, context.out);
            }
        }
        let backlog = &self.streams[of].intake.backlog;
        if backlog.has_room_for(&new, &context.server.budget) {
            let end = backlog.waiting.len();
            self.backlogs.insert(context, &mut self.streams, of, end, new);
        } else {
            self.overflow(context, of, &new);
        }
    }

    /// Refuses what finds no room. A sender that has named no reply subject hears nothing, so the operator is told.
    pub(super) fn overflow(&mut self, context: &mut Context<'_>, of: StreamId, waiting: &Waiting) {
        if matches!(waiting, Waiting::Copy(_)) {
            return;
        }
        let entry = &mut self.streams[of];
        let load = entry.account.and_then(|account| context.server.accounts.load(account));
        load.iter().for_each(|it| _ = it.dropped_messages.fetch_add(1, Relaxed));
        if entry.intake.backlog.next_warning <= context.now.tick() {
            entry.intake.backlog.next_warning = context.now.tick() + WARNING_INTERVAL_NS;
            let (account, name) = (&entry.account_name, &entry.config.name);
            tracing::warn!(
                "Stream '{account} > {name}' drops messages: too many wait for it; publishers should await acknowledgements"
            );
        }
        self.refuse_waiting(context, of, waiting, &errors::TOO_MANY_REQUESTS);
    }

    /// Goes on with what has waited. Streams that the budget does not reach come first in the next turn,
    /// and those of the account that has used it up come last.
    pub(super) fn decide_backlogs(&mut self, context: &mut Context<'_>) {
        let (mut unreached, mut spender) = (Vec::new(), None);
        self.backlogs.budget.renew();
        self.release_barriers(context);
        for of in std::mem::take(&mut self.backlogs.undecided) {
            for purge in self.streams.get_mut(of).map(|entry| entry.intake.backlog.relieve()).unwrap_or_default() {
                self.overflow(context, of, &purge);
            }
            let first = self.streams.get(of).and_then(|entry| entry.intake.backlog.waiting.front());
            if first.is_some_and(|first| self.backlogs.budget.defers_again(of, first)) {
                unreached.push(of)
            } else {
                spender = if self.backlogs.budget.is_spent() { spender } else { Some(of) };
                self.decide(context, of)
            }
        }
        if let Some(spender) = spender.filter(|_| !unreached.is_empty()) {
            let account = |of: &StreamId| self.streams.get(*of).and_then(|entry| entry.account);
            self.backlogs.undecided.splice(..0, unreached);
            self.backlogs.undecided.sort_by_cached_key(|of| account(of) == account(&spender));
        }
    }

    /// Goes on with the backlog of one stream, unless that has been deleted.
    fn decide(&mut self, context: &mut Context<'_>, of: StreamId) {
        let meter = WorkMeter::start();
        let has_found = context.store.advance_searches(of);
        self.backlogs.budget.charge(of, meter);
        if !has_found {
            return self.backlogs.undecided.push(of);
        }
        while let Some(waiting) = self.streams.get_mut(of).and_then(|entry| entry.intake.backlog.pop()) {
            let outcome = match &waiting {
                _ if self.backlogs.budget.defers_again(of, &waiting) => Err(Undecided),
                Waiting::Copy(copy) => self.copy_again(context, of, &copy.mail()),
                Waiting::Publish(publish) => self.store_metered(context, of, &publish.publish()),
                _ if self.backlogs.budget.is_stopping => {
                    self.refuse_waiting(context, of, &waiting, &errors::UNAVAILABLE);
                    Ok(())
                }
                Waiting::Barrier(barrier) => {
                    self.pass_barrier(context, of, barrier).inspect(|()| self.backlogs.budget.has_served = true)
                }
                Waiting::Request(request) => {
                    self.backlogs.budget.has_served = true;
                    self.serve_metered(context, of, request.request());
                    Ok(())
                }
            };
            if outcome.is_err() {
                self.streams.get_mut(of).expect("no publish deletes its stream").intake.backlog.insert(0, waiting);
                return self.backlogs.undecided.push(of);
            }
            context.store.forget_old_searches(of);
        }
    }

    /// Refuses what waits on a stream which is being deleted.
    pub(super) fn refuse_backlog(&mut self, context: &mut Context<'_>, of: StreamId) {
        for waiting in self.backlogs.take(&mut self.streams, of) {
            self.refuse_waiting(context, of, &waiting, &errors::STREAM_NOT_FOUND);
        }
    }

    /// Empties the backlog of a stream that gets another leader. In a handover that goes on with it, in the same order.
    pub(super) fn give_up_backlog(&mut self, context: &mut Context<'_>, of: StreamId) {
        let made = if self.forwarding.is_forwarding(of) {
            self.consumers.take_unanswered_creations(&mut self.agenda.tasks, of)
        } else {
            Vec::new()
        };
        let creations =
            made.into_iter().chain(self.scans.take_creations(&mut self.agenda.tasks, of)).map(Waiting::Request);
        for waiting in creations.chain(self.backlogs.take(&mut self.streams, of)).rev() {
            let (source, kept) = match &waiting {
                // Its mover sends it again. Forwarded, it would pass for a client's.
                Waiting::Publish(publish) if publish.is_dead_letter => continue,
                Waiting::Publish(publish) => (publish.mail().source, Kept::of_message(0, &publish.mail())),
                Waiting::Request(request) if self.forwarding.is_forwarding(of) => {
                    (request.source, Kept::of_claimed_request(request.source, request.request().passed))
                }
                other => {
                    self.refuse_waiting(context, of, other, &errors::UNAVAILABLE);
                    continue;
                }
            };
            self.forwarding.keep_first(context.server, of, source, kept);
        }
    }

    fn refuse_waiting(&mut self, context: &mut Context<'_>, of: StreamId, waiting: &Waiting, error: &ApiError) {
        match waiting {
            Waiting::Publish(publish) => {
                self.writer().refuse_publish(context, of, &publish.publish(), Pending::NONE, error)
            }
            Waiting::Copy(_) => {}
            Waiting::Barrier(barrier) => barrier.fail(context, &self.streams, &self.forwarding, of),
            Waiting::Request(request) => request.refuse(context, error),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::auth::AccountNo;
    use crate::jetstream::accounts::Accounts;
    use crate::jetstream::home::Request;
    use crate::jetstream::relay::Passed;

    const PURGE: &[u8] = b"$JS.API.STREAM.PURGE.S";

    fn request(subject: &[u8], bytes: usize) -> Waiting {
        let (account, call, payload) = (AccountNo::DEFAULT, Call::parse(subject).unwrap(), &vec![b' '; bytes]);
        let passed = Passed {
            account,
            subject,
            reply: b"",
            path: b"",
            cluster: b"",
            headers: b"",
            payload,
            id: None,
            names_domain: false,
        };
        Waiting::Request(WaitingRequest::new(Request { source: Source::of_service(0), call, passed }))
    }

    #[test]
    fn publishes_overtake_requests_only_when_room_runs_out() {
        let (mut backlog, kept) = (Backlog::default(), Kept::default());
        let publish = Publish::from(&kept.as_message(AccountNo::DEFAULT, 0, Source::of_service(0)));
        [PURGE, b"$JS.API.CONSUMER.CREATE.S"].into_iter().for_each(|subject| backlog.insert(0, request(subject, 0)));
        for index in 2..=WAITING_MAX / 2 {
            assert!(backlog.relieve().is_empty() && backlog.waiting[0].is_request());
            backlog.insert(index, Waiting::Publish(WaitingPublish::new(&publish)));
        }
        assert_eq!(backlog.relieve().len(), 1, "the purge is refused");
        assert!(matches!(backlog.waiting.back(), Some(Waiting::Request(_))));
    }

    #[test]
    fn the_backlogs_of_an_account_are_long_together() {
        let accounts = Accounts::default();
        let backlog = |account: &str, bytes: usize| {
            let mut backlog = Backlog::default();
            backlog.usage.replace(accounts.usage_of(&account.into()));
            backlog.insert(0, request(PURGE, bytes));
            backlog
        };
        let [first, second, foreign] = ["A", "A", "B"].map(|account| backlog(account, LONG_BYTES / 2));
        assert_eq!([&first, &second, &foreign, &backlog("A", 1)].map(Backlog::is_long), [true, true, false, false]);
        drop(second);
        assert!(!first.is_long());
    }
}
