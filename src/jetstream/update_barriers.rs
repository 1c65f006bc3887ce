//! Updates that cannot be undone are decided only when their stream has committed what was sent before them.
//!
//! Interest retention would remove the messages of a consumer that is yet to be created, and a seal would refuse earlier publishes.
//! Those may wait at the stream's leader, and are lost if it fails, whereas an update that is decided outlasts every failure. So the
//! catalog's shard holds the request and sends a *barrier* through the stream's backlog. If that does not come out at the other
//! end, the update is refused, and nothing has changed.
//!
//! Later requests for the catalog stay behind the update: all changes of its account, and the reads of their senders.

use std::collections::{BTreeMap, BTreeSet, HashSet, VecDeque};

use serde::{Deserialize, Serialize};

use super::audit;
use super::catalog::CATALOG;
use super::home::{Request, post};
use super::request_queue::QueuedRequest;
use crate::auth::AccountNo;
use crate::base::clock::Tick;
use crate::shard::service::{Outbox, Source};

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
        audit::addressed(CATALOG, self.number, b"")
    }

    pub(super) fn answer(self, out: &mut Outbox, has_passed: bool) {
        post(out, self.account, &self.reply(), 0, if has_passed { PASSED } else { b"" });
    }
}

/// Of one account, oldest first, each with the number of its barrier.
#[derive(Debug, Default)]
struct HeldRequests {
    requests: VecDeque<(Option<u64>, QueuedRequest)>,
    senders: HashSet<Source>,
}

/// The requests that wait for barriers.
#[derive(Debug, Default)]
pub(super) struct UpdateBarriers {
    held: BTreeMap<AccountNo, HeldRequests>,
    /// By number, and so in the order of their deadlines.
    awaited: BTreeMap<u64, (AccountNo, Tick)>,
    /// Until their updates are released.
    failed: BTreeSet<u64>,
    count: u64,
}

impl UpdateBarriers {
    /// Whether a request for the catalog has to stay behind those that wait.
    pub(super) fn blocks(&self, request: &Request<'_>) -> bool {
        let held = self.held.get(&request.passed.account);
        held.is_some_and(|held| request.call.is_change() || held.senders.contains(&request.source))
    }

    /// Returns the barrier to send, if the request gets one that is due by `deadline`.
    pub(super) fn hold(&mut self, request: QueuedRequest, deadline: Option<Tick>) -> Option<BarrierId> {
        let Request { source, passed, .. } = request.waiting.request();
        let account = passed.account;
        let number = deadline.map(|deadline| {
            self.count += 1;
            self.awaited.insert(BARRIER | self.count, (account, deadline));
            BARRIER | self.count
        });
        let held = self.held.entry(account).or_default();
        held.senders.insert(source);
        held.requests.push_back((number, request));
        number.map(|number| BarrierId { account, number })
    }

    /// Takes the outcome of a barrier, and releases the requests that wait for no other.
    pub(super) fn end(&mut self, number: u64, has_passed: bool, mut release: impl FnMut(AccountNo, QueuedRequest)) {
        let Some((account, _)) = self.awaited.remove(&number) else { return };
        self.failed.extend((!has_passed).then_some(number));
        let requests = &mut self.held.get_mut(&account).expect("an update waits for it").requests;
        let free = requests.iter().take_while(|(number, _)| number.is_none_or(|it| !self.awaited.contains_key(&it)));
        for (number, mut request) in requests.drain(..free.count()) {
            request.has_failed_barrier = number.is_some_and(|number| self.failed.remove(&number));
            release(account, request);
        }
        if requests.is_empty() {
            self.held.remove(&account);
        }
    }

    /// The number and the deadline of the barrier that is due first.
    pub(super) fn first(&self) -> Option<(u64, Tick)> {
        self.awaited.first_key_value().map(|(number, (_, deadline))| (*number, *deadline))
    }
}
