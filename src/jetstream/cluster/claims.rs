//! Keeps two servers from acting on their copies of one request from a hub.
//!
//! A [fence](super::fences) sees only the last hop, and a copy may be held up between the servers of the hub. So whoever
//! takes up a change from a hub *claims* it with the other servers, which drop their copy when that comes later. A request
//! is known by its subjects: clients use a reply subject once.

use std::collections::VecDeque;

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::{HomeReport, Mode, report};
use crate::jetstream::api::subjects::Call;
use crate::jetstream::relay::Passed;
use crate::jetstream::{Server, audit};
use crate::shard::service::{Outbox, Source};

/// Claims and copies that a shard remembers.
const UNPAIRED_MAX: usize = 16 << 10;

/// A request, as all servers know it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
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
        let digest = Sha256::digest([account, passed.subject, reply].join(&b' '));
        digest.first_chunk().map(|bytes| Self(u64::from_le_bytes(*bytes)))
    }

    /// Has the other servers told.
    pub(in crate::jetstream) fn make(self, out: &mut Outbox) {
        report(out, HomeReport::Claim(self));
    }
}

/// Which of the two has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::jetstream) enum Sighting {
    Claim,
    Copy,
}

/// What one shard has seen. Either of a pair may come first.
#[derive(Debug, Default)]
pub(in crate::jetstream) struct Claims {
    unpaired: VecDeque<(Claim, Sighting)>,
}

impl Claims {
    /// Returns whether the other of the pair has come before.
    pub(in crate::jetstream) fn pair(&mut self, claim: Claim, sighting: Sighting) -> bool {
        let other = self.unpaired.iter().rposition(|(seen, kind)| *seen == claim && *kind != sighting);
        if other.and_then(|at| self.unpaired.remove(at)).is_some() {
            return true;
        }
        if self.unpaired.len() == UNPAIRED_MAX {
            self.unpaired.pop_front();
        }
        self.unpaired.push_back((claim, sighting));
        false
    }
}
