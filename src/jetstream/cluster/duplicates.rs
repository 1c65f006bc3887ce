//! Keeps a server from carrying out a request twice that reaches it in several ways.
//!
//! Imports on several sides make copies of a request. So does the [bridge](super::bridge) while a path opens, if the servers of an edge differ in
//! their remotes, and for a server without JetStream, whose requests all others bridge. All copies have the same [id](crate::shard::routing::request_ids).

use super::Fingerprint;
use super::expiring::Expiring;
use crate::base::clock::Tick;
use crate::jetstream::Server;
use crate::jetstream::api::subjects::Call;
use crate::jetstream::relay::Passed;
use crate::shard::routing::request_ids::RequestId;

/// How long a further copy of a request may take.
const COPY_NS: i64 = 120_000_000_000;

/// The requests that have come to a shard. Changes are kept apart, so that the far more frequent reads do not displace them.
#[derive(Debug, Default)]
pub(in crate::jetstream) struct RecentRequests {
    changes: Expiring<()>,
    reads: Expiring<()>,
}

impl RecentRequests {
    /// Notes a request. Returns whether it has come before.
    pub(in crate::jetstream) fn is_duplicate(
        &mut self,
        now: Tick,
        server: &Server,
        call: &Call<'_>,
        request: Passed<'_>,
    ) -> bool {
        // Imports and gateways give each copy another reply subject, and the bridge replaces what is no UTF-8 in its payload.
        let by_id = |id: RequestId| {
            Fingerprint::of_content(server, Passed { reply: &id.bytes(), path: b"", payload: b"", ..request })
        };
        let Some(fingerprint) = request.id.and_then(by_id) else { return false };
        let recent = if call.is_change() { &mut self.changes } else { &mut self.reads };
        recent.expire(now, drop);
        let is_duplicate = recent.has(fingerprint);
        if !is_duplicate {
            recent.insert(now + COPY_NS, fingerprint, 0, ());
        }
        is_duplicate
    }
}
