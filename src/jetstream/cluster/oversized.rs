//! Accounts that have used up the memory of a server.
//!
//! That server has to take their subscriptions, and what the leaders of their streams decide. So the others refuse them too, or its
//! small accounts would be refused in their place.

use std::collections::BTreeSet;

use super::peers::Peers;
use crate::auth::accounts::load::OversizedOnPeer;
use crate::base::clock::Tick;
use crate::jetstream::Server;

/// How often all accounts are looked at while memory is that short.
const REVIEW_NS: i64 = 500_000_000;

#[derive(Debug, Default)]
pub(super) struct OversizedAccounts {
    /// Each has a 16th of the limit, so they are few.
    pub(super) own: BTreeSet<String>,
    due: Option<Tick>,
    of_peers: Vec<OversizedOnPeer>,
}

impl OversizedAccounts {
    /// Returns when that is due again.
    pub(super) fn review(
        &mut self,
        now: Tick,
        Server { budget, accounts, .. }: &Server,
        peers: &Peers,
    ) -> Option<Tick> {
        if budget.has_room_for_consumers() {
            (self.own, self.due) = Default::default();
        } else if self.due.is_none_or(|due| due <= now) {
            let is_oversized = |number| {
                accounts.load(number).is_some_and(|it| !budget.has_room_for_subscriptions(|| it.memory_bytes()))
            };
            let oversized = accounts.all().iter().filter(|(number, _)| is_oversized(*number));
            (self.own, self.due) = (oversized.map(|(_, it)| it.name.to_string()).collect(), Some(now + REVIEW_NS));
        }
        // Edges are often small.
        let voters = peers.hellos().filter(|(id, hello)| *id != peers.me && !hello.record.is_observer);
        let loads =
            voters.flat_map(|(_, hello)| &hello.oversized).filter_map(|name| accounts.load(accounts.number_of(name)?));
        self.of_peers = loads.map(OversizedOnPeer::new).collect();
        self.due
    }
}
