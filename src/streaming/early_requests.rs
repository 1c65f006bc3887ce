//! Requests that are ahead of their client's connect.
//!
//! All partitions answer a connect, and the client goes on after the first answer. So its publishes and subscriptions
//! may come to a partition that has not registered it yet. They wait for that here.

use std::collections::BTreeMap;

use super::relay::RelayMessage;
use crate::base::clock::Tick;
use crate::shard::service::Source;

/// How long the first request of a client waits.
const TIMEOUT_NS: i64 = 1_000_000_000;
/// Beyond these, a request is refused at once.
const CLIENTS_MAX: usize = 1024;
const BYTES_MAX: usize = 16 << 20;

/// An encoded [`RelayMessage`], and where it has come from.
pub(super) type Request = (Source, Vec<u8>);

/// What waits at one instance.
#[derive(Debug, Default)]
pub(super) struct EarlyRequests {
    by_client: BTreeMap<Vec<u8>, Waiting>,
    bytes: usize,
}

#[derive(Debug)]
struct Waiting {
    deadline: Tick,
    requests: Vec<Request>,
    bytes: usize,
}

impl EarlyRequests {
    /// Keeps a request, if there is room.
    pub(super) fn hold(&mut self, now: Tick, client: &[u8], source: Source, request: &RelayMessage<'_>) -> bool {
        if self.bytes >= BYTES_MAX || self.by_client.len() >= CLIENTS_MAX && !self.by_client.contains_key(client) {
            return false;
        }
        let mut encoded = Vec::new();
        request.encode(&mut encoded);
        let bytes = encoded.capacity() + size_of::<Request>() + client.len();
        let first = || Waiting { deadline: now + TIMEOUT_NS, requests: Vec::new(), bytes: 0 };
        let waiting = self.by_client.entry(client.into()).or_insert_with(first);
        waiting.requests.push((source, encoded));
        waiting.bytes += bytes;
        self.bytes += bytes;
        true
    }

    /// Those of a client, in order.
    pub(super) fn take(&mut self, client: &[u8]) -> Vec<Request> {
        let Some(waiting) = self.by_client.remove(client) else { return Vec::new() };
        self.bytes -= waiting.bytes;
        waiting.requests
    }

    /// Those of the clients that have not come in time.
    pub(super) fn take_overdue(&mut self, now: Tick) -> Vec<Request> {
        let overdue = self.by_client.iter().filter(|(_, waiting)| waiting.deadline <= now);
        let clients: Vec<_> = overdue.map(|(client, _)| client.clone()).collect();
        clients.iter().flat_map(|client| self.take(client)).collect()
    }

    pub(super) fn deadline(&self) -> Option<Tick> {
        self.by_client.values().map(|waiting| waiting.deadline).min()
    }
}
