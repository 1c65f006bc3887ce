//! Requests that are ahead of what they need.
//!
//! All partitions answer a connect, and the client goes on after the first answer. So its publishes and subscriptions
//! may come to a partition that has not registered it yet. In a cluster, a request may come before its channel is led by
//! the node that serves.

use std::collections::{BTreeMap, BTreeSet};

use super::relay::RelayMessage;
use crate::base::clock::Tick;
use crate::shard::service::Source;

/// An encoded [`RelayMessage`], and where it has come from.
pub(super) type Request = (Source, Vec<u8>);

/// What waits at one instance, by a key: the client or the channel that it waits for.
#[derive(Debug, Default)]
pub(super) struct EarlyRequests {
    /// How long the first request under a key waits.
    timeout_ns: i64,
    /// Beyond these, a request is refused at once.
    keys_max: usize,
    bytes_max: usize,
    by_key: BTreeMap<Vec<u8>, Waiting>,
    deadlines: BTreeSet<(Tick, Vec<u8>)>,
    bytes: usize,
}

#[derive(Debug)]
struct Waiting {
    deadline: Tick,
    requests: Vec<Request>,
    bytes: usize,
}

impl EarlyRequests {
    pub(super) fn for_clients() -> Self {
        Self { timeout_ns: 1_000_000_000, keys_max: 1024, bytes_max: 16 << 20, ..Self::default() }
    }

    pub(super) fn for_channels() -> Self {
        Self { timeout_ns: 5_000_000_000, keys_max: 65_536, bytes_max: 64 << 20, ..Self::default() }
    }

    pub(super) fn has(&self, key: &[u8]) -> bool {
        self.by_key.contains_key(key)
    }

    /// Keeps a request, if there is room.
    pub(super) fn hold(&mut self, now: Tick, key: &[u8], source: Source, request: &RelayMessage<'_>) -> bool {
        if self.bytes >= self.bytes_max || self.by_key.len() >= self.keys_max && !self.has(key) {
            return false;
        }
        let mut encoded = Vec::new();
        request.encode(&mut encoded);
        let bytes = encoded.capacity() + size_of::<Request>() + key.len();
        let waiting = self.by_key.entry(key.into()).or_insert_with(|| {
            self.deadlines.insert((now + self.timeout_ns, key.into()));
            Waiting { deadline: now + self.timeout_ns, requests: Vec::new(), bytes: 0 }
        });
        waiting.requests.push((source, encoded));
        waiting.bytes += bytes;
        self.bytes += bytes;
        true
    }

    /// Those under a key, in order.
    pub(super) fn take(&mut self, key: &[u8]) -> Vec<Request> {
        let Some((key, waiting)) = self.by_key.remove_entry(key) else { return Vec::new() };
        self.deadlines.remove(&(waiting.deadline, key));
        self.bytes -= waiting.bytes;
        waiting.requests
    }

    /// Those that have waited in vain.
    pub(super) fn take_overdue(&mut self, now: Tick) -> Vec<Request> {
        let overdue = self.deadlines.iter().take_while(|(deadline, _)| *deadline <= now);
        let keys: Vec<_> = overdue.map(|(_, key)| key.clone()).collect();
        keys.iter().flat_map(|key| self.take(key)).collect()
    }

    pub(super) fn deadline(&self) -> Option<Tick> {
        self.deadlines.first().map(|(deadline, _)| *deadline)
    }
}
