//! Keeps two servers from acting on their copies of one request that has come by way of other servers.
//!
//! A [fence](super::fences) sees only the last hop. A copy may be held up between the servers of a hub, or on a gateway that
//! ends at another server of this cluster. So whoever takes up a change from a hub, or any change where JetStream spans
//! clusters, *claims* it with the other servers, which drop their copy when that comes later. A request is known by its
//! content, and each claim drops one copy. A claim that comes after its copy stays open, and could drop a later request with the
//! same content at a new leader: that is safe, and clients use a reply subject once. Each server passes a claim on once, in
//! case a link has stalled, and tells the latest to one that was away.

use std::collections::{BTreeSet, VecDeque};

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::{HomeReport, Mode, report};
use crate::base::clock::{Clock, Tick};
use crate::jetstream::api::subjects::Call;
use crate::jetstream::relay::Passed;
use crate::jetstream::{Server, reply_address};
use crate::shard::service::{Outbox, Source};

/// So many claims are remembered, for so long.
const CLAIMS_MAX: usize = 16 << 10;
const CLAIM_NS: i64 = 120_000_000_000;

/// A request, as all servers know it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(in crate::jetstream) struct Fingerprint(u64);

/// That a server has taken a request up. Equal requests have a claim each, and later ones a greater number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(in crate::jetstream) struct Claim {
    request: Fingerprint,
    number: i64,
}

impl Fingerprint {
    /// `None` for a request that needs no claim.
    pub(in crate::jetstream) fn of(
        server: &Server,
        source: Source,
        call: &Call<'_>,
        passed: Passed<'_>,
    ) -> Option<Self> {
        let is_clustered = server.membership.mode == Mode::Clustered;
        let may_be_held_up = || server.membership.spans_clusters() || server.fences.is_hub(source);
        if !is_clustered || !call.is_change() || !may_be_held_up() {
            return None;
        }
        Self::of_content(server, passed)
    }

    pub(in crate::jetstream) fn of_content(server: &Server, passed: Passed<'_>) -> Option<Self> {
        let account = server.accounts.get(passed.account)?.name.as_bytes();
        // An import has given the request a reply subject of this server.
        let path = passed.return_path();
        let reply = path.as_ref().map_or(reply_address::inbox(passed.reply), |path| &path.inbox);
        let digest = Sha256::digest([account, passed.subject, reply, passed.payload].join(&b' '));
        digest.first_chunk().map(|bytes| Self(u64::from_le_bytes(*bytes)))
    }

    /// Has the other servers told.
    pub(in crate::jetstream) fn claim(self, out: &mut Outbox) {
        report(out, HomeReport::Claim(self));
    }
}

/// The latest claims.
#[derive(Debug, Default)]
pub(in crate::jetstream) struct Claims {
    by_age: VecDeque<(Tick, Claim)>,
    /// Those of them that have met no copy.
    open: BTreeSet<Claim>,
    /// That of this server's latest.
    number: i64,
}

impl Claims {
    fn expire(&mut self, now: Tick) {
        let expired = self.by_age.partition_point(|(since, _)| now - *since >= CLAIM_NS);
        for (_, claim) in self.by_age.drain(..expired.max(self.by_age.len().saturating_sub(CLAIMS_MAX))) {
            self.open.remove(&claim);
        }
    }

    /// Adds one of this server.
    pub(super) fn make(&mut self, now: &Clock, request: Fingerprint) -> Claim {
        self.number = now.time().max(self.number + 1);
        let claim = Claim { request, number: self.number };
        self.add(now.tick(), vec![claim]);
        claim
    }

    /// Returns those that are new.
    pub(in crate::jetstream) fn add(&mut self, now: Tick, mut claims: Vec<Claim>) -> Vec<Claim> {
        claims.retain(|claim| self.open.insert(*claim));
        self.by_age.extend(claims.iter().map(|claim| (now, *claim)));
        self.expire(now);
        claims
    }

    /// Returns whether a copy is to be dropped. That uses up the oldest claim to its request.
    pub(in crate::jetstream) fn take(&mut self, now: Tick, request: Fingerprint) -> bool {
        self.expire(now);
        let first = self.open.range(Claim { request, number: i64::MIN }..).next().copied();
        first.is_some_and(|claim| claim.request == request && self.open.remove(&claim))
    }

    pub(super) fn all(&mut self, now: Tick) -> Vec<Claim> {
        self.expire(now);
        self.by_age.iter().map(|(_, claim)| *claim).collect()
    }
}
