//! An update to interest retention is decided only when its stream has committed the consumers that were asked for before it.
//!
//! It removes what no consumer wants. A creation may wait at the stream's leader, and is lost if that fails, whereas an update that is
//! decided outlasts every failure. So the catalog's shard holds the update and sends a *barrier* after the creations. If that does not
//! pass, the update is refused, and nothing has changed. Later requests to the catalog about the same stream keep their order.
//!
//! In a cluster, a request waits in the same way for a name or subjects that another stream is giving up (`cluster/reservations.rs`).

use std::collections::{BTreeMap, VecDeque};

use serde::{Deserialize, Serialize};

use super::api::subjects::Call;
use super::catalog::CATALOG;
use super::home::{Request, post};
use super::reply_address;
use super::request_queue::QueuedRequest;
use crate::auth::AccountNo;
use crate::base::clock::Tick;
use crate::shard::service::Outbox;

/// How long a barrier may take.
pub(super) const TIMEOUT_NS: i64 = 10_000_000_000;
/// The answer to one that has passed. That to any other is empty.
pub(super) const PASSED: &[u8] = b"+OK";
/// Tells their numbers from those of audits and of the meta leader's questions.
const BARRIER: u64 = 1 << 62;

pub(super) fn is_barrier(number: u64) -> bool {
    number & BARRIER != 0
}

/// Where the answer to a barrier goes: to the catalog's shard, under this number.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct BarrierId {
    pub(super) account: AccountNo,
    pub(super) number: u64,
}

impl BarrierId {
    pub(super) fn reply(self) -> Vec<u8> {
        reply_address::copied_to(CATALOG, self.number, b"")
    }

    pub(super) fn answer(self, out: &mut Outbox, has_passed: bool) {
        post(out, self.account, &self.reply(), 0, if has_passed { PASSED } else { b"" });
    }
}

/// How far a request for the catalog has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Clearance {
    New,
    /// It was held, and those before it are served.
    First,
    /// The same, and it has waited for predecessors since then.
    Waited(Tick),
    Passed,
    /// Its own barrier has, or one that it has waited for.
    Failed,
}

type StreamKey = (AccountNo, String);

fn key_of(request: &Request<'_>) -> Option<StreamKey> {
    match request.call {
        Call::CreateStream(name)
        | Call::UpdateStream(name)
        | Call::DeleteStream(name)
        | Call::RestoreStream(name)
        | Call::Peers { stream: name, .. } => Some((request.passed.account, name.to_owned())),
        _ => None,
    }
}

/// The requests that wait for barriers.
#[derive(Debug, Default)]
pub(super) struct UpdateBarriers {
    /// Oldest first. Each stream has either one barrier under way, or one request that is released and not yet served.
    held: BTreeMap<StreamKey, VecDeque<QueuedRequest>>,
    /// By number, and so in the order of their deadlines.
    awaited: BTreeMap<u64, (StreamKey, Tick)>,
    count: u64,
}

impl UpdateBarriers {
    /// Whether a new request has to stay behind others.
    pub(super) fn blocks(&self, request: &Request<'_>) -> bool {
        !self.held.is_empty() && key_of(request).is_some_and(|key| self.held.contains_key(&key))
    }

    /// For a request that it [blocks](Self::blocks).
    pub(super) fn hold(&mut self, request: QueuedRequest) {
        let held = key_of(&request.waiting.request()).and_then(|key| self.held.get_mut(&key));
        held.expect("others wait on its stream").push_back(request);
    }

    /// Holds a request that nothing is ahead of, with the clearance that it has if the barrier passes. Returns the barrier to send.
    pub(super) fn begin(&mut self, now: Tick, update: QueuedRequest) -> BarrierId {
        let key = key_of(&update.waiting.request()).expect("an update names its stream");
        self.count += 1;
        let id = BarrierId { account: key.0, number: BARRIER | self.count };
        self.held.entry(key.clone()).or_default().push_front(update);
        self.awaited.insert(id.number, (key, now + TIMEOUT_NS));
        id
    }

    /// Takes the outcome of a barrier, and releases its update.
    pub(super) fn end(&mut self, number: u64, has_passed: bool) -> Option<QueuedRequest> {
        let held = self.held.get_mut(&self.awaited.remove(&number)?.0).expect("an update waits for it");
        if !has_passed {
            held.iter_mut().for_each(|request| request.clearance = Clearance::Failed);
        }
        held.pop_front()
    }

    /// A request that was released is served. Releases the next.
    pub(super) fn next_after(&mut self, served: &Request<'_>) -> Option<QueuedRequest> {
        let key = key_of(served).expect("it was held");
        let next = self.held.get_mut(&key).and_then(VecDeque::pop_front);
        if next.is_none() {
            self.held.remove(&key);
        }
        next
    }

    /// The number and the deadline of the barrier that is due first.
    pub(super) fn first(&self) -> Option<(u64, Tick)> {
        self.awaited.first_key_value().map(|(number, (_, deadline))| (*number, *deadline))
    }
}
