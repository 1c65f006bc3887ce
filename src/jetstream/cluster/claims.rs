//! Keeps two servers from acting on their copies of one request from a hub.
//!
//! A [fence](super::fences) sees only the last hop, and a copy may be held up between the servers of the hub. So whoever
//! takes up a change from a hub *claims* it with the other servers, which drop their copy when that comes later. A request
//! is known by its content: clients use a reply subject once. Each server passes a claim on once, in case a link has
//! stalled, and tells the latest to one that was away.

use std::collections::{HashSet, VecDeque};

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::{HomeReport, Mode, report};
use crate::base::clock::Tick;
use crate::jetstream::api::subjects::Call;
use crate::jetstream::relay::Passed;
use crate::jetstream::{Server, audit};
use crate::shard::service::{Outbox, Source};

/// So many claims are remembered, for so long.
const CLAIMS_MAX: usize = 16 << 10;
const CLAIM_NS: i64 = 120_000_000_000;

/// A request, as all servers know it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(in crate::jetstream) struct Claim(u64);

impl Claim {
    /// `None` for a request that needs none, or cannot be told from others.
    pub(in crate::jetstream) fn of(
        server: &Server,
        source: Source,
        call: &Call<'_>,
        passed: Passed<'_>,
    ) -> Option<Self> {
        let reply = audit::client(passed.reply);
        let is_clustered = server.membership.mode == Mode::Clustered;
        if !is_clustered || !call.is_change() || reply.is_empty() || !server.fences.is_hub(source) {
            return None;
        }
        let account = server.accounts.get(passed.account)?.name.as_bytes();
        // An import has given the request a reply subject of this server.
        let path = passed.return_path();
        let reply = path.as_ref().map_or(reply, |path| &path.inbox);
        let digest = Sha256::digest([account, passed.subject, reply, passed.payload].join(&b' '));
        digest.first_chunk().map(|bytes| Self(u64::from_le_bytes(*bytes)))
    }

    /// Has the other servers told.
    pub(in crate::jetstream) fn make(self, out: &mut Outbox) {
        report(out, HomeReport::Claim(self));
    }
}

/// The latest claims.
#[derive(Debug, Default)]
pub(in crate::jetstream) struct Claims {
    by_age: VecDeque<(Tick, Claim)>,
    /// Those of them that have met no copy.
    open: HashSet<Claim>,
}

impl Claims {
    fn expire(&mut self, now: Tick) {
        let expired = self.by_age.partition_point(|(since, _)| now - *since >= CLAIM_NS);
        for (_, claim) in self.by_age.drain(..expired.max(self.by_age.len().saturating_sub(CLAIMS_MAX))) {
            self.open.remove(&claim);
        }
    }

    /// Returns those that are new.
    pub(in crate::jetstream) fn add(&mut self, now: Tick, mut claims: Vec<Claim>) -> Vec<Claim> {
        claims.retain(|claim| self.open.insert(*claim));
        self.by_age.extend(claims.iter().map(|claim| (now, *claim)));
        self.expire(now);
        claims
    }

    /// Returns whether a copy is to be dropped. The next one is not, should a client use its reply subject again.
    pub(in crate::jetstream) fn take(&mut self, now: Tick, claim: Claim) -> bool {
        self.expire(now);
        self.open.remove(&claim)
    }

    pub(super) fn all(&mut self, now: Tick) -> Vec<Claim> {
        self.expire(now);
        self.by_age.iter().map(|(_, claim)| *claim).collect()
    }
}
