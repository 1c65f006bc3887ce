//! Requests of the API that wait for their account's share of the [budget of work](crate::base::work).
//!
//! A few bytes of them can take milliseconds, and one read brings a thousand. They wait only behind their own account, and only
//! at the server that has taken them up.

use std::collections::BTreeMap;

use super::Server;
use super::api::subjects::Call;
use super::relay::{Passed, RelayMessage};
use crate::auth::AccountNo;
use crate::auth::accounts::load::MemoryCharge;
use crate::base::work::{self, STEP, WorkQueue};
use crate::shard::service::{Backpressure, Outbox, Source};
use crate::storage::log::Incarnation;

/// A client is not read while so many bytes of requests like its own wait.
pub(super) const WAITING_BYTES_MAX: usize = 1 << 20;
/// Another server cannot be suspended. Its requests for that account are refused after so many bytes more.
pub(super) const ALLOWANCE_BYTES: usize = 32 << 20;
/// What a request takes beside its body, about.
pub(super) const REQUEST_BYTES: usize = 512;
/// Reading or writing so many bytes of JSON takes as long as a look at a subject.
const BYTES_PER_LOOK: usize = 16;
/// What an account's changes may take in a turn before further ones wait.
const CHANGES_WORK_MAX: u64 = 4 * STEP;

/// How readily a request waits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Class {
    /// An info, a list, or any request for the catalog. Its work is an estimate, because some is done later or on another shard.
    Query { work: u64 },
    /// A client may count on the order of this and its publishes, so it waits only behind changes that have proved costly.
    Change,
}

impl Class {
    /// `None` for those that have a budget in their homes, or need none. Request and answer have so many bytes that vary.
    pub(super) fn of(call: &Call<'_>, json_bytes: impl FnOnce() -> usize) -> Option<Self> {
        let query = || Self::Query { work: STEP.min(((REQUEST_BYTES + json_bytes()) / BYTES_PER_LOOK) as u64) };
        match call {
            Call::StreamNames | Call::StreamList | Call::ConsumerNames(_) | Call::ConsumerList(_) => {
                Some(Self::Query { work: STEP })
            }
            Call::StreamInfo(_) | Call::ConsumerInfo { .. } => Some(query()),
            Call::PurgeStream(_) | Call::StepDown { .. } => None,
            _ if call.at_home_of().is_none() => Some(query()),
            _ => call.is_change().then_some(Self::Change),
        }
    }

    fn estimate(self) -> u64 {
        if let Self::Query { work } = self { work } else { 0 }
    }
}

/// Who has to answer a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Target {
    Catalog,
    /// By its place, with the stream if it has that.
    Home(usize, Option<Incarnation>),
}

#[derive(Debug)]
pub(super) struct QueuedRequest {
    pub(super) source: Source,
    pub(super) target: Target,
    /// As it is relayed.
    encoded: Vec<u8>,
    class: Class,
}

impl QueuedRequest {
    pub(super) fn passed(&self) -> Passed<'_> {
        match RelayMessage::decode(&self.encoded) {
            Some(RelayMessage::Request(passed)) => passed,
            other => unreachable!("{other:?} was queued"),
        }
    }

    fn bytes(&self) -> usize {
        REQUEST_BYTES + self.encoded.len()
    }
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
    changes: usize,
    charge: MemoryCharge,
    pressure: Backpressure,
}

/// The work of an account's requests that were served at once in this turn.
#[derive(Clone, Copy, Debug, Default)]
struct Spent {
    queries: u64,
    changes: u64,
}

/// Of one shard.
#[derive(Debug, Default)]
pub(super) struct RequestQueue {
    queue: WorkQueue<AccountNo, QueuedRequest>,
    waiting: BTreeMap<AccountNo, Waiting>,
    spent: BTreeMap<AccountNo, Spent>,
    for_catalog: usize,
}

impl RequestQueue {
    pub(super) fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    pub(super) fn has_any_for_catalog(&self) -> bool {
        self.for_catalog > 0
    }

    pub(super) fn has_changes(&self, account: AccountNo) -> bool {
        self.waiting.get(&account).is_some_and(|waiting| waiting.changes > 0)
    }

    /// A request was served at once, and has counted so much work.
    pub(super) fn charge(&mut self, account: AccountNo, class: Class, work: u64) {
        let spent = self.spent.entry(account).or_default();
        *(if class == Class::Change { &mut spent.changes } else { &mut spent.queries }) += class.estimate() + work;
    }

    pub(super) fn admit(
        &mut self,
        server: &Server,
        source: Source,
        passed: Passed<'_>,
        class: Class,
        target: Target,
        out: &mut Outbox,
    ) -> Verdict {
        let (account, spent) = (passed.account, self.spent.get(&passed.account).copied().unwrap_or_default());
        let has_to_wait = match class {
            Class::Query { .. } => spent.queries > STEP || self.waiting.contains_key(&account),
            Class::Change => spent.changes > CHANGES_WORK_MAX || self.has_changes(account),
        };
        if !has_to_wait {
            return Verdict::Serve;
        }
        let waiting = self.waiting.entry(account).or_default();
        if waiting.bytes > WAITING_BYTES_MAX {
            if waiting.bytes > WAITING_BYTES_MAX + ALLOWANCE_BYTES || !server.has_room_to_grow(account) {
                return Verdict::Refuse;
            }
            waiting.pressure.suspend(source, 0, out);
        }
        let mut request = QueuedRequest { source, target, encoded: Vec::new(), class };
        RelayMessage::Request(passed).encode(&mut request.encoded);
        waiting.bytes += request.bytes();
        waiting.changes += usize::from(class == Class::Change);
        waiting.charge.set(waiting.bytes, || server.accounts.load(account));
        self.for_catalog += usize::from(target == Target::Catalog);
        self.queue.push(passed.account, request);
        Verdict::Queued
    }

    /// Renews the budget. [`RequestQueue::pop`] follows.
    pub(super) fn begin_turn(&mut self) {
        self.spent.clear();
        self.queue.begin_turn();
    }

    /// The next request, while the budget lasts.
    pub(super) fn pop(&mut self, out: &mut Outbox) -> Option<QueuedRequest> {
        let request = self.queue.pop()?;
        work::count(request.class.estimate());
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
        let account = request.passed().account;
        let waiting = self.waiting.get_mut(&account).expect("its bytes were counted");
        waiting.bytes -= request.bytes();
        waiting.changes -= usize::from(request.class == Class::Change);
        waiting.charge.set(waiting.bytes, || None);
        if waiting.bytes <= WAITING_BYTES_MAX / 2 {
            waiting.pressure.resume(out);
        }
        if waiting.bytes == 0 {
            self.waiting.remove(&account);
        }
    }
}
