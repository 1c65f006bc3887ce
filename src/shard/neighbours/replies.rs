//! Answers that cross a gateway ahead of the interest in them.
//!
//! A request goes to another cluster on one connection, and the interest in its answer on another one, perhaps by way of
//! other servers. So while a subscription is young, reply subjects that it matches leave as
//! `_GR_.<cluster>.<server>.<reply>`. Clients there see the reply subject without the prefix; for a while it stands in the
//! indexes as interest of the gateway that leads back, and what is published to it goes there with the prefix, and
//! nowhere else. The server that the prefix names publishes it as its own.
//!
//! A request for a new stream or a stream's info always has the prefix, which tells JetStream the cluster of its client.

use std::collections::VecDeque;
use std::hash::Hash;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use foldhash::fast::RandomState;
use hashbrown::HashMap;

use super::descriptor::{Holder, NeighbourDescriptor, Provenance, Side, Stake};
use super::handover::{Role, RouteAccounts};
use crate::auth::AccountNo;
use crate::base::server_id::name_hash;
use crate::base::subject::{self, Index};
use crate::shard::io::Io;
use crate::shard::routing::deliver::Transit;
use crate::shard::rules::{Rule, broken};
use crate::shard::service::purpose::depends_on_cluster;
use crate::shard::slots::ConnSlot;
use crate::shard::{Config, Local, Router, Shard};
use crate::wire::message::Message;

pub(super) const PREFIX: &[u8] = b"_GR_.";
const HASH_BYTES: usize = 6;
/// With both hashes and their dots.
const PREFIX_BYTES: usize = PREFIX.len() + 2 * (HASH_BYTES + 1);
/// For so long a subscription is young, and a way back is remembered, nanoseconds.
const YOUNG_TIME: u64 = 2_000_000_000;
/// Most of either that a shard remembers; the oldest are forgotten early.
const YOUNG_MAX: usize = 256 << 10;

/// Of the name of a leafnode's cluster with a reply subject, which any leafnode can choose.
const ORIGIN_BYTES_MAX: usize = 256;

/// Names a cluster or a server in a prefix.
pub(crate) type NameHash = [u8; HASH_BYTES];

/// The prefix, which is empty if there is none, and the rest.
#[inline]
pub(super) fn split_prefix(subject: &[u8]) -> (&[u8], &[u8]) {
    subject.split_at(if subject.len() > PREFIX_BYTES && subject.starts_with(PREFIX) { PREFIX_BYTES } else { 0 })
}

/// The subject that permissions apply to. Each server on the way may take one prefix off, so none is left here.
pub(crate) fn without_prefix(mut subject: &[u8]) -> &[u8] {
    while let ([_, ..], rest) = split_prefix(subject) {
        subject = rest;
    }
    subject
}

/// Those of the cluster and of the server in a prefix.
fn hashes(prefix: &[u8]) -> (&[u8], &[u8]) {
    let both = &prefix[PREFIX.len()..];
    (&both[..HASH_BYTES], &both[HASH_BYTES + 1..][..HASH_BYTES])
}

/// The routes and outbound gateways of all shards. Each shard has a copy, so the lock is taken only after a change.
#[derive(Debug, Default)]
pub(crate) struct Directory {
    version: AtomicU64,
    descriptors: Mutex<Vec<Arc<NeighbourDescriptor>>>,
}

impl Directory {
    pub(super) fn put(&self, descriptor: &Arc<NeighbourDescriptor>) {
        self.replace(descriptor, Some(descriptor.clone()));
    }

    pub(super) fn remove(&self, descriptor: &NeighbourDescriptor) {
        self.replace(descriptor, None);
    }

    fn replace(&self, old: &NeighbourDescriptor, new: Option<Arc<NeighbourDescriptor>>) {
        if let Role::Route(_) | Role::OutboundGateway { .. } = old.settings.role {
            let mut descriptors = self.descriptors.lock().unwrap_or_else(PoisonError::into_inner);
            descriptors.retain(|descriptor| descriptor.address != old.address);
            descriptors.extend(new);
            self.version.fetch_add(1, Ordering::Release);
        }
    }
}

/// A subject in an account.
type Place = (AccountNo, Arc<[u8]>);

/// What one shard remembers for answers between clusters.
#[derive(Debug, Default)]
pub(crate) struct Replies {
    /// The prefix that names this server; made when it is first needed.
    own_prefix: Option<[u8; PREFIX_BYTES]>,
    subscriptions: Young<Place, ()>,
    /// The same, to be found by subject.
    index: Index<AccountNo>,
    ways_back: Young<Place, Arc<Holder>>,
    /// The clusters of leafnodes from which requests have come that depend on that, by their reply subjects.
    origins: Young<Place, Box<[u8]>>,
    /// That of the last way back, which the next one is likely to share.
    last_holder: Option<Arc<Holder>>,
    directory: (u64, Vec<Arc<NeighbourDescriptor>>),
}

/// Values that are forgotten between one and two times [`YOUNG_TIME`] after they were last put in.
#[derive(Debug)]
struct Young<K, V> {
    /// With whether it has been put in again since it took its place in `order`.
    values: HashMap<K, (V, bool), RandomState>,
    order: VecDeque<(u64, K)>,
}

impl<K, V> Default for Young<K, V> {
    fn default() -> Self {
        Self { values: HashMap::default(), order: VecDeque::new() }
    }
}

impl<K: Clone + Eq + Hash, V> Young<K, V> {
    /// Gives the value that is replaced.
    fn put(&mut self, key: K, value: V, now: u64) -> Option<V> {
        if let Some(known) = self.values.get_mut(&key) {
            return Some(std::mem::replace(known, (value, true)).0);
        }
        self.values.insert(key.clone(), (value, false));
        self.order.push_back((now + YOUNG_TIME, key));
        None
    }

    fn due_at(&self) -> Option<u64> {
        self.order.front().map(|(at, _)| *at)
    }

    fn take_old(&mut self, now: u64) -> Option<(K, V)> {
        while self.due_at()? <= now || self.order.len() > YOUNG_MAX {
            let (_, key) = self.order.pop_front()?;
            match self.values.remove(&key)? {
                (value, true) => drop(self.put(key, value, now)),
                (value, false) => {
                    if self.order.is_empty() {
                        *self = Self::default();
                    }
                    return Some((key, value));
                }
            }
        }
        None
    }
}

impl Replies {
    /// The other cluster from which a request with this reply subject has just come, with a prefix.
    pub(crate) fn cluster_of(&self, account: AccountNo, reply: &[u8]) -> Option<&str> {
        let (holder, _) = self.ways_back.values.get(&(account, Arc::from(reply)))?;
        match &holder.descriptor.settings.role {
            Role::OutboundGateway { cluster, .. } => Some(cluster),
            _ => None,
        }
    }

    pub(crate) fn origin_of(&self, account: AccountNo, reply: &[u8]) -> Option<&str> {
        str::from_utf8(&self.origins.values.get(&(account, Arc::from(reply)))?.0).ok()
    }

    #[cold]
    pub(super) fn note_origin(&mut self, account: AccountNo, reply: &[u8], origin: &[u8], now: u64) {
        if reply.len() + origin.len() <= ORIGIN_BYTES_MAX {
            self.origins.put((account, reply.into()), origin.into(), now);
        }
    }

    /// Somebody in this cluster has subscribed.
    pub(super) fn note_subscription(&mut self, account: AccountNo, pattern: &[u8], now: u64) {
        if self.subscriptions.put((account, pattern.into()), (), now).is_none() {
            self.index.insert(pattern, None, account);
        }
    }

    /// When something is to be forgotten.
    pub(crate) fn due_at(&self) -> Option<u64> {
        let Replies { subscriptions, ways_back, origins, .. } = self;
        subscriptions.due_at().into_iter().chain(ways_back.due_at()).chain(origins.due_at()).min()
    }

    /// `None` where there are no gateways.
    fn own_prefix(&mut self, config: &Config) -> Option<[u8; PREFIX_BYTES]> {
        let cluster = config.gateway.as_ref()?;
        Some(*self.own_prefix.get_or_insert_with(|| {
            let (cluster, server): (NameHash, NameHash) = (name_hash(cluster), name_hash(&config.info.server_id));
            let prefix = [PREFIX, &cluster, b".", &server, b"."].concat();
            std::array::from_fn(|at| prefix[at])
        }))
    }

    /// The prefix that the reply subject of a message needs on its way to another cluster, if it needs one.
    pub(super) fn prefix_for(
        &mut self,
        config: &Config,
        account: AccountNo,
        message: &Message<'_>,
    ) -> Option<[u8; PREFIX_BYTES]> {
        let mut is_needed = depends_on_cluster(message.subject);
        self.index.visit(message.reply(), |of| is_needed |= of == account);
        self.own_prefix(config).filter(|_| is_needed && !broken(Rule::NoReplyPrefix))
    }

    fn find_descriptor(
        &mut self,
        directory: &Directory,
        is_it: impl Fn(&NeighbourDescriptor) -> bool,
    ) -> Option<Arc<NeighbourDescriptor>> {
        let own = &mut self.directory;
        let version = directory.version.load(Ordering::Acquire);
        if own.0 != version {
            *own = (version, directory.descriptors.lock().unwrap_or_else(PoisonError::into_inner).clone());
        }
        own.1.iter().find(|descriptor| is_it(descriptor)).cloned()
    }

    fn gateway_to(&mut self, directory: &Directory, prefix: &[u8]) -> Option<Arc<NeighbourDescriptor>> {
        self.find_descriptor(directory, |descriptor| {
            descriptor.side == Side::Gateway && descriptor.hash == hashes(prefix).0
        })
    }

    /// The route to the server that a prefix names: that of the account, or else any that can name it.
    fn route_to(&mut self, directory: &Directory, prefix: &[u8], account: &str) -> Option<Arc<NeighbourDescriptor>> {
        let mut find = |fits: &dyn Fn(&RouteAccounts) -> bool| {
            let is_fit = |descriptor: &NeighbourDescriptor| matches!(&descriptor.settings.role, Role::Route(route) if fits(&route.accounts));
            self.find_descriptor(directory, |descriptor| descriptor.hash == hashes(prefix).1 && is_fit(descriptor))
        };
        find(&|accounts| accounts.has(account))
            .or_else(|| find(&|accounts| !matches!(accounts, RouteAccounts::Dedicated(_))))
    }
}

impl Shard {
    /// Brings an answer whose subject has a prefix one step nearer to the server that this names.
    pub(super) fn forward_answer<I: Io>(&mut self, io: &mut I, transit: Transit<'_>) {
        let Transit { account, message, provenance, .. } = transit;
        let (prefix, subject) = split_prefix(message.destination());
        let (replies, directory) = (&mut self.router.neighbours.replies, &self.local.shared.directory);
        let is_for_cluster = replies.own_prefix(&self.config).is_some_and(|own| hashes(&own).0 == hashes(prefix).0);
        let next = match provenance.from {
            Side::Gateway if is_for_cluster => replies.route_to(directory, prefix, &self.router.accounts[account].name),
            Side::Spoke => replies.gateway_to(directory, prefix),
            _ => None,
        };
        if let Some(descriptor) = next {
            self.router.send_to_neighbours(&mut self.local, transit, [(&*descriptor, None)].into_iter());
        } else if is_for_cluster {
            let own = Provenance { from: Side::Own, queues: None, ..*provenance };
            self.publish_from(io, Transit { message: &message.redirected(subject), provenance: &own, ..transit });
        } else if let Some(remote) = &self.router.accounts[account].destinations(message.destination()).remote {
            let hubs = remote
                .plain
                .iter()
                .filter(|holder| holder.descriptor.side == Side::Hub && provenance.may_reach(holder));
            self.router.send_to_neighbours(&mut self.local, transit, hubs.map(|holder| (&*holder.descriptor, None)));
        }
        self.commit_large(io, self.router.siblings.all());
    }
}

impl Router {
    pub(crate) fn forget_old_replies(&mut self, now: u64) {
        while self.neighbours.replies.origins.take_old(now).is_some() {}
        while let Some(((account, pattern), ())) = self.neighbours.replies.subscriptions.take_old(now) {
            self.neighbours.replies.index.remove(&pattern, None, account);
        }
        while let Some(((account, reply), holder)) = self.neighbours.replies.ways_back.take_old(now) {
            self.set_interest(account, &holder, &reply, 1, 0);
        }
    }

    /// A request has come from a neighbour with `prefix` before its `reply`.
    pub(super) fn note_way_back(
        &mut self,
        local: &mut Local,
        slot: ConnSlot,
        account: AccountNo,
        prefix: &[u8],
        reply: &[u8],
    ) {
        let sender = local.neighbour(slot).descriptor.clone();
        // A leafnode has no gateways: its hub knows the way.
        let way = if sender.side == Side::Hub {
            Some(sender)
        } else {
            self.neighbours.replies.gateway_to(&local.shared.directory, prefix)
        };
        let Some(descriptor) = way.filter(|_| subject::is_valid_literal(reply)) else { return };
        let replies = &mut self.neighbours.replies;
        let last = replies.last_holder.take().filter(|last| {
            Arc::ptr_eq(&last.descriptor, &descriptor)
                && matches!(&last.stake, Stake::Answer { prefix: known } if **known == *prefix)
        });
        let holder = last.unwrap_or_else(|| Holder::new(&descriptor, Stake::Answer { prefix: prefix.into() }));
        replies.last_holder = Some(holder.clone());
        if let Some(old) = replies.ways_back.put((account, reply.into()), holder.clone(), local.now) {
            if old.number == holder.number {
                return;
            }
            self.set_interest(account, &old, reply, 1, 0);
        }
        self.set_interest(account, &holder, reply, 0, 1);
        self.feed_all(local, slot);
    }
}

impl Local {
    /// Whether a neighbour's prefix before `reply` counts, here and on the servers that get the request from here.
    ///
    /// A way back takes the messages of a subject from everybody else, streams included. No way leads to a spoke, and
    /// any leafnode that dials may call itself a hub: that one has to have the right to publish them again.
    pub(super) fn may_claim_answers(&mut self, slot: ConnSlot, reply: &[u8]) -> bool {
        let neighbour = self.neighbour(slot);
        match neighbour.descriptor.side {
            Side::Spoke => false,
            Side::Hub => neighbour.descriptor.settings.has_dialled || neighbour.imports.lets_message(reply, None),
            Side::Own | Side::Route | Side::Gateway => true,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_hash_as_on_the_reference() {
        assert_eq!((&name_hash("C1"), &name_hash("C2"), &name_hash("S1")), (b"lAT7oY", b"Q9nuOZ", b"sQnRv29R"));
        let (prefix, rest) = split_prefix(b"_GR_.Q9nuOZ.KSy72o._INBOX.abc");
        assert_eq!((hashes(prefix), rest), ((&b"Q9nuOZ"[..], &b"KSy72o"[..]), &b"_INBOX.abc"[..]));
        assert_eq!(without_prefix(b"_GR_.short"), b"_GR_.short");
    }

    #[test]
    fn what_is_put_in_again_stays_young() {
        let mut young = Young::default();
        young.put("once", 1, 0);
        young.put("twice", 2, 0);
        assert_eq!((young.put("twice", 3, YOUNG_TIME - 1), young.take_old(YOUNG_TIME - 1)), (Some(2), None));
        assert_eq!((young.take_old(YOUNG_TIME), young.take_old(YOUNG_TIME)), (Some(("once", 1)), None));
        assert_eq!((young.take_old(2 * YOUNG_TIME), young.due_at()), (Some(("twice", 3)), None));
    }
}
