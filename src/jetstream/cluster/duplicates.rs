//! Keeps a server from carrying out a request twice that is [bridged](super::bridge) to it, and also arrives in its own account.
//!
//! That happens where leafnode connections join two parts although one has no remote: the other has dialled it, or the servers of an edge
//! differ in their remotes. A request has no id, so the two copies are paired by their content. A bridged request without a second copy
//! would be paired with an equal one of another client. So it is compared only if the account has a path for it, which the interest in
//! the [loop subjects](loop_subject) of servers shows: that spreads along the leafnode connections, ahead of all other interest.

use super::Fingerprint;
use super::bridge::{BridgedRequest, LeafnodeLayout, is_bridged, lacks_remote};
use super::expiring::Expiring;
use super::messages::Hello;
use super::peers::Peers;
use crate::auth::AccountNo;
use crate::base::clock::Tick;
use crate::base::server_id::ServerId;
use crate::jetstream::api::subjects::API;
use crate::jetstream::listening::api_subjects;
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

/// Whether configurations rule out a path. A message leaves an edge only by a remote of its own server, or a leafnode
/// connection that the edge has accepted. One that is bridged to an edge may have come from there, by the remote of any server.
fn is_isolated(peers: &Peers, from: ServerId, to: ServerId, account: &str) -> bool {
    let Some((from, to)) = peers.hello(from).zip(peers.hello(to)) else { return false };
    let any_beside = |server: &Hello, test: &dyn Fn(&LeafnodeLayout) -> bool| {
        peers.hellos().any(|(_, it)| it.record.cluster == server.record.cluster && test(&it.leafnodes))
    };
    let dials = |server| any_beside(server, &|it| it.remotes.contains(account));
    let may_dial = |far, edge| dials(far) && any_beside(edge, &|it| it.accepts_leafnodes);
    lacks_remote(from, account) && !may_dial(to, from) || to.record.is_observer && !dials(to) && !may_dial(from, to)
}

/// The paths that one request has in one account.
pub(super) struct AccountPaths<'a> {
    peers: &'a Peers,
    interest: &'a mut dyn Interest,
    account: AccountNo,
    name: &'a str,
    /// Those that its client may have used; none are known in an account that imports the API.
    subjects: Vec<Vec<u8>>,
}

impl<'a> AccountPaths<'a> {
    pub(super) fn new(
        server: &'a Server,
        peers: &'a Peers,
        interest: &'a mut dyn Interest,
        account: AccountNo,
        request: &BridgedRequest,
    ) -> Option<Self> {
        let name = &*server.accounts.get(account)?.name;
        let call = str::from_utf8(request.subject.strip_prefix(API)?).ok()?;
        let subjects = api_subjects(server, call).filter(|_| name == request.account).collect();
        Some(Self { peers, interest, account, name, subjects })
    }

    /// The connections that lead to a server, if that has a leafnode connection of its own in the account.
    fn next_hops(&mut self, to: &Hello) -> Vec<NextHop> {
        let named = loop_subject(to.id.as_deref().unwrap_or_default(), self.name);
        self.interest.next_hops(self.account, &named, &self.subjects)
    }

    fn is_linked(&mut self, other: &Hello) -> bool {
        other.id.is_none() || self.next_hops(other).iter().any(|hop| hop.is_open)
    }

    pub(super) fn may_come_from(&mut self, from: ServerId) -> bool {
        let peers = self.peers;
        !is_isolated(peers, from, peers.me, self.name) && peers.hello(from).is_none_or(|from| self.is_linked(from))
    }

    /// For a request that has come here from `source`.
    pub(super) fn may_lead_to(&mut self, to: ServerId, source: Source) -> bool {
        let peers = self.peers;
        let Some(to) = peers.hello(to).filter(|_| !is_isolated(peers, peers.me, to, self.name)) else { return false };
        let mut siblings = peers.hellos().map(|(_, it)| it).filter(|it| it.record.cluster == to.record.cluster);
        self.is_linked(to) || siblings.any(|sibling| self.may_be_routed_by(sibling, source))
    }

    /// A server routes what its clients and its leafnodes send, and nothing from its hub.
    fn may_be_routed_by(&mut self, server: &Hello, source: Source) -> bool {
        let hops = self.next_hops(server);
        let is_of_hub = !self.peers.is_observer(self.peers.me);
        // The connection that has brought the request may have closed since.
        hops.is_empty() && is_of_hub && server.leafnodes.remotes.contains(self.name)
            || hops.iter().any(|hop| hop.is_hub && hop.is_open || (hop.shard, hop.cid) == (source.shard, source.cid))
    }
}
