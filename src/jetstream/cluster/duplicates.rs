//! Keeps a server from carrying out a request twice that is [bridged](super::bridge) to it, and also arrives in its own account.
//!
//! That happens where leafnode connections join two parts although one has no remote: the other has dialled it, or the servers of an edge
//! differ in their remotes. A request has no id, so the two copies are paired by their content. A bridged request without a second copy
//! would be paired with an equal one of another client. So it is compared only if the account has a path for it, which the interest in
//! the [loop subjects](loop_subject) of servers shows: that spreads along the leafnode connections, also through servers without JetStream.

use super::Fingerprint;
use super::bridge::is_bridged;
use super::expiring::Expiring;
use super::messages::Hello;
use super::peers::Peers;
use crate::auth::AccountNo;
use crate::base::clock::Tick;
use crate::base::server_id::ServerId;
use crate::jetstream::relay::Passed;
use crate::jetstream::{Server, reply_address};
use crate::shard::neighbours::loop_subject;
use crate::shard::neighbours::replies::without_prefix;
use crate::shard::service::{Interest, NextHop, Source};

/// How long the second copy of a request may take.
const COPY_NS: i64 = 120_000_000_000;

/// The requests that have come to a shard in their accounts, and those that were bridged.
#[derive(Debug, Default)]
pub(in crate::jetstream) struct RecentCopies([Expiring<()>; 2]);

impl RecentCopies {
    /// Notes a request, unless it has already come the other way. Returns whether it has.
    pub(in crate::jetstream) fn is_second(&mut self, now: Tick, server: &Server, request: Passed<'_>) -> bool {
        let plain = Passed { reply: without_prefix(reply_address::inbox(request.reply)), path: b"", ..request };
        let Some(fingerprint) = Fingerprint::of_content(server, plain) else { return false };
        self.0.iter_mut().for_each(|copies| _ = copies.expire(now, drop));
        let way = usize::from(is_bridged(request));
        let is_second = self.0[1 - way].take_latest(fingerprint).is_some();
        if !is_second {
            self.0[way].insert(now + COPY_NS, fingerprint, 0, ());
        }
        is_second
    }
}

/// Tells which servers the leafnode connections of an account lead to.
pub(super) struct AccountPaths<'a> {
    pub(super) server: &'a Server,
    pub(super) interest: &'a mut dyn Interest,
}

impl AccountPaths<'_> {
    /// Empty for a server that has no leafnode connection of its own in the account.
    fn next_hops(&mut self, account: AccountNo, to: &Hello) -> Vec<NextHop> {
        let Some(known) = self.server.accounts.get(account) else { return Vec::new() };
        self.interest.next_hops(account, &loop_subject(&to.id, &known.name))
    }

    pub(super) fn is_linked(&mut self, account: AccountNo, other: &Hello) -> bool {
        !self.next_hops(account, other).is_empty()
    }

    /// Whether a message that has come here from `source` may also get to a server of another part.
    pub(super) fn may_reach(&mut self, peers: &Peers, account: AccountNo, source: Source, to: ServerId) -> bool {
        let Some((to, known)) = peers.hello(to).zip(self.server.accounts.get(account)) else { return true };
        let is_beside = |it: &&Hello| it.record.cluster == to.record.cluster;
        let is_at_hub = !peers.is_observer(peers.me);
        self.is_linked(account, to)
            || peers.hellos().map(|(_, it)| it).filter(is_beside).any(|sibling| {
                // A server routes what its clients and leafnodes send, and nothing from its hub.
                let hops = self.next_hops(account, sibling);
                let may_have_closed = hops.is_empty() && is_at_hub && sibling.remotes.contains(&*known.name);
                may_have_closed
                    || hops.iter().any(|hop| hop.is_hub || (hop.shard, hop.cid) == (source.shard, source.cid))
            })
    }
}
