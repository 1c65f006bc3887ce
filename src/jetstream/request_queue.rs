//! Requests for infos and lists and those for the catalog, which wait for their account's share of the
//! [budget of work](crate::base::work).
//!
//! A few bytes of them can take milliseconds, and one read brings a thousand. They wait only behind their own account, and only
//! at the server that has taken them up. Changes of consumers and messages keep their order with publishes, so they wait in
//! the backlog of their stream instead.

use std::collections::BTreeMap;

use super::Server;
use super::api::subjects::Call;
use super::home::{Request, WaitingRequest};
use super::update_barriers::{BarrierId, Clearance, UpdateBarriers};
use crate::auth::AccountNo;
use crate::auth::accounts::load::MemoryCharge;
use crate::base::clock::Tick;
use crate::base::work::{self, STEP, WorkQueue};
use crate::shard::service::{Backpressure, Outbox};
use crate::storage::log::StreamId;

/// A client is not read while so many bytes of requests like its own wait.
pub(super) const WAITING_BYTES_MAX: usize = 1 << 20;
/// Another server cannot be suspended. Its requests for that account are refused after so many bytes more.
pub(super) const ALLOWANCE_BYTES: usize = 32 << 20;
/// What a request takes beside its body, about.
pub(super) const REQUEST_BYTES: usize = 512;
/// Reading or writing so many bytes of JSON takes as long as a look at a subject.
const BYTES_PER_LOOK: usize = 16;

/// Whether a request may wait here.
pub(super) fn is_queued(call: &Call<'_>) -> bool {
    matches!(call, Call::ConsumerNames(_) | Call::ConsumerList(_) | Call::StreamInfo(_) | Call::ConsumerInfo { .. })
        || call.at_home_of().is_none()
}

/// An estimate, because some is done later or on another shard. The request and its answer have so many bytes that vary.
pub(super) fn work_of(call: &Call<'_>, json_bytes: usize) -> u64 {
    match call {
        Call::StreamNames | Call::StreamList | Call::ConsumerNames(_) | Call::ConsumerList(_) => STEP,
        // It may visit all consumers.
        Call::UpdateStream(_) => STEP / 2,
        Call::Next { .. } | Call::DirectGet { .. } => STEP.min((4 + json_bytes / BYTES_PER_LOOK) as u64),
        _ => STEP.min(((REQUEST_BYTES + json_bytes) / BYTES_PER_LOOK) as u64),
    }
}

/// Who has to answer a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Target {
    Catalog,
    /// By its place, with the stream if it has that.
    Home(usize, Option<StreamId>),
}

#[derive(Debug)]
pub(super) struct QueuedRequest {
    pub(super) waiting: WaitingRequest,
    pub(super) target: Target,
    pub(super) clearance: Clearance,
    work: u64,
}

/// What becomes of a new request.
#[derive(Clone, Copy, Debug)]
pub(super) enum Verdict {
    Serve,
    Queued,
    Refuse,
}

/// Of an account whose requests wait.
#[derive(Debug, Default)]
struct Waiting {
    bytes: usize,
    charge: MemoryCharge,
    pressure: Backpressure,
}

/// Of one shard.
#[derive(Debug, Default)]
pub(super) struct RequestQueue {
    /// An account has a second lane for the catalog, since a handover of the meta leader waits for that.
    queue: WorkQueue<(AccountNo, bool), QueuedRequest>,
    /// These have left the queue and will enter it again. They count as waiting, so later ones of their account are queued too.
    barriers: UpdateBarriers,
    waiting: BTreeMap<AccountNo, Waiting>,
    /// The work of the requests that were served at once in this turn.
    spent: BTreeMap<AccountNo, u64>,
    for_catalog: usize,
}

impl RequestQueue {
    pub(super) fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    pub(super) fn has_any_for_catalog(&self) -> bool {
        self.for_catalog > 0
    }

    /// For a request that was served at once.
    pub(super) fn charge(&mut self, account: AccountNo, work: u64) {
        *self.spent.entry(account).or_default() += work;
    }

    pub(super) fn admit(
        &mut self,
        server: &Server,
        request: Request<'_>,
        work: u64,
        target: Target,
        out: &mut Outbox,
    ) -> Verdict {
        let account = request.passed.account;
        if self.spent.get(&account).is_none_or(|spent| *spent <= STEP) && !self.waiting.contains_key(&account) {
            return Verdict::Serve;
        }
        let waiting = self.waiting.entry(account).or_default();
        if waiting.bytes > WAITING_BYTES_MAX {
            if waiting.bytes > WAITING_BYTES_MAX + ALLOWANCE_BYTES || !server.has_room_to_grow(account) {
                return Verdict::Refuse;
            }
            waiting.pressure.suspend(request.source, 0, out);
        }
        let request = self.count(server, request, target, work, Clearance::New);
        self.push(request);
        Verdict::Queued
    }

    fn count(
        &mut self,
        server: &Server,
        request: Request<'_>,
        target: Target,
        work: u64,
        clearance: Clearance,
    ) -> QueuedRequest {
        let (account, request) = (request.passed.account, WaitingRequest::new(request));
        let waiting = self.waiting.entry(account).or_default();
        waiting.bytes += request.bytes();
        waiting.charge.set(waiting.bytes, || server.accounts.load(account));
        self.for_catalog += usize::from(target == Target::Catalog);
        QueuedRequest { waiting: request, target, clearance, work }
    }

    fn push(&mut self, request: QueuedRequest) {
        self.queue.push((request.waiting.request().passed.account, request.target == Target::Catalog), request);
    }

    /// Takes a request back whose turn has come. Returns the barrier that it waits for, and that gives it the `clearance`.
    pub(super) fn begin_barrier(
        &mut self,
        now: Tick,
        server: &Server,
        request: Request<'_>,
        clearance: Clearance,
    ) -> BarrierId {
        let work = work_of(&request.call, request.passed.payload.len());
        let request = self.count(server, request, Target::Catalog, work, clearance);
        self.barriers.begin(now, request)
    }

    pub(super) fn end_barrier(&mut self, number: u64, has_passed: bool) {
        self.barriers.end(number, has_passed).into_iter().for_each(|update| self.push(update));
    }

    /// For a request that had been held.
    pub(super) fn release_after(&mut self, served: &Request<'_>) {
        self.barriers.next_after(served).into_iter().for_each(|next| self.push(next));
    }

    pub(super) fn deadline(&self) -> Option<Tick> {
        self.barriers.first().map(|(_, deadline)| deadline)
    }

    /// Renews the budget. [`RequestQueue::pop`] follows.
    pub(super) fn begin_turn(&mut self, now: Tick) {
        while let Some((number, _)) = self.barriers.first().filter(|(_, deadline)| *deadline <= now) {
            self.end_barrier(number, false);
        }
        self.spent.clear();
        self.queue.begin_turn();
    }

    /// The next request, while the budget lasts.
    pub(super) fn pop(&mut self, out: &mut Outbox) -> Option<QueuedRequest> {
        let mut request = self.queue.pop()?;
        while request.clearance == Clearance::New && self.barriers.blocks(&request.waiting.request()) {
            self.barriers.hold(QueuedRequest { clearance: Clearance::First, ..request });
            request = self.queue.pop()?;
        }
        work::count(request.work);
        self.uncount(&request, out);
        Some(request)
    }

    pub(super) fn extract(&mut self, is_wanted: impl Fn(Target) -> bool, out: &mut Outbox) -> Vec<QueuedRequest> {
        let requests = self.queue.extract(|request| is_wanted(request.target));
        requests.iter().for_each(|request| self.uncount(request, out));
        requests
    }

    fn uncount(&mut self, request: &QueuedRequest, out: &mut Outbox) {
        self.for_catalog -= usize::from(request.target == Target::Catalog);
        let account = request.waiting.request().passed.account;
        let waiting = self.waiting.get_mut(&account).expect("its bytes were counted");
        waiting.bytes -= request.waiting.bytes();
        waiting.charge.set(waiting.bytes, || None);
        if waiting.bytes <= WAITING_BYTES_MAX / 2 {
            waiting.pressure.resume(out);
        }
        if waiting.bytes == 0 {
            self.waiting.remove(&account);
        }
    }
}
