//! Requests for infos and lists and those for the catalog, which wait for their account's share of the
//! [budget of work](crate::base::work).
//!
//! A few bytes of them can take milliseconds, and one read brings a thousand. They wait only behind their own account, and only
//! at the server that has taken them up. Other requests stay in the order of their connection's publishes, so they cannot wait here.

use std::collections::BTreeMap;

use super::api::subjects::Call;
use super::relay::{Passed, RelayMessage};
use crate::auth::AccountNo;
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

/// Whether a request is of those that can wait.
pub(super) fn can_wait(call: &Call<'_>) -> bool {
    call.at_home_of().is_none()
        || matches!(
            call,
            Call::StreamInfo(_) | Call::ConsumerInfo { .. } | Call::ConsumerNames(_) | Call::ConsumerList(_)
        )
}

/// An estimate, because the work may be done later or on another shard. Request and answer have so many bytes that vary.
pub(super) fn work_of(call: &Call<'_>, json_bytes: usize) -> u64 {
    match call {
        Call::StreamNames | Call::StreamList | Call::ConsumerNames(_) | Call::ConsumerList(_) => STEP,
        _ => STEP.min(((REQUEST_BYTES + json_bytes) / BYTES_PER_LOOK) as u64),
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
    work: u64,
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
    pressure: Backpressure,
}

/// Of one shard.
#[derive(Debug, Default)]
pub(super) struct RequestQueue {
    queue: WorkQueue<AccountNo, QueuedRequest>,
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

    pub(super) fn admit(
        &mut self,
        source: Source,
        passed: Passed<'_>,
        work: u64,
        target: Target,
        out: &mut Outbox,
    ) -> Verdict {
        let spent = self.spent.entry(passed.account).or_default();
        if *spent <= STEP && !self.waiting.contains_key(&passed.account) {
            *spent += work;
            return Verdict::Serve;
        }
        let mut request = QueuedRequest { source, target, encoded: Vec::new(), work };
        RelayMessage::Request(passed).encode(&mut request.encoded);
        let Waiting { bytes, pressure } = self.waiting.entry(passed.account).or_default();
        if *bytes > WAITING_BYTES_MAX && pressure.suspend(source, request.bytes(), out) > ALLOWANCE_BYTES {
            return Verdict::Refuse;
        }
        *bytes += request.bytes();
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
        let account = request.passed().account;
        let waiting = self.waiting.get_mut(&account).expect("its bytes were counted");
        waiting.bytes -= request.bytes();
        if waiting.bytes <= WAITING_BYTES_MAX / 2 {
            waiting.pressure.resume(out);
        }
        if waiting.bytes == 0 {
            self.waiting.remove(&account);
        }
    }
}
