//! What all shards know of a connection to another server, and who may get what from whom.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};

use super::filter::Filter;
use super::handover::{LinkSettings, Role};
use super::replies::NameHash;
use crate::base::server_id::name_hash;
use crate::shard::rules::{Rule, broken};
use crate::shard::service::RequestPath;
use crate::shard::slots::ConnSlot;

/// Where a message or a subscription is from, or where it goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Side {
    /// A client or service of this server.
    Own,
    Route,
    Gateway,
    /// A leafnode whose hub this server is.
    Spoke,
    /// The hub whose leafnode this server is.
    Hub,
}

impl Side {
    pub(crate) fn of(role: &Role) -> Self {
        match role {
            Role::Route(_) => Self::Route,
            Role::OutboundGateway { .. } | Role::InboundGateway { .. } => Self::Gateway,
            Role::Leafnode(leaf) if leaf.is_spoke => Self::Hub,
            Role::Leafnode(_) => Self::Spoke,
        }
    }

    /// Whether it is either end of a leafnode connection.
    #[inline]
    pub(crate) fn is_leaf(self) -> bool {
        matches!(self, Self::Spoke | Self::Hub)
    }

    /// Whether a message from here goes on to `other`. Each server of a cluster has its own connections to the other
    /// ones, to other clusters and to its hub, so nobody relays for it.
    #[inline]
    pub(crate) fn forwards_to(self, other: Self) -> bool {
        !matches!(
            (self, other),
            (Self::Route, Self::Route | Self::Gateway | Self::Hub)
                | (Self::Gateway, Self::Gateway)
                | (Self::Hub, Self::Route)
        )
    }

    /// Whether interest from here is told to `other`.
    pub(crate) fn is_told_to(self, other: Self) -> bool {
        matches!((self, other), (Self::Own | Self::Spoke, _) | (_, Self::Spoke) | (Self::Route, Self::Gateway))
    }
}

/// A connection to another server, for whichever shard has a message for it.
#[derive(Debug)]
pub(crate) struct NeighbourDescriptor {
    pub(crate) shard: u16,
    pub(crate) address: Address,
    pub(crate) side: Side,
    pub(crate) settings: Arc<LinkSettings>,
    pub(crate) exports: Filter,
    /// Of the cluster behind a gateway, else of the server's id.
    pub(crate) hash: NameHash,
    /// Last measured round trip, nanoseconds.
    pub(crate) rtt: AtomicU64,
}

impl NeighbourDescriptor {
    pub(crate) fn new(shard: u16, address: Address, settings: LinkSettings) -> Self {
        let hash = match &settings.role {
            Role::OutboundGateway { cluster, .. } => name_hash(cluster),
            _ => name_hash(&settings.server_id),
        };
        let (side, exports) = (Side::of(&settings.role), Filter::new(&settings.exports));
        Self { shard, address, side, settings: Arc::new(settings), exports, hash, rtt: AtomicU64::new(u64::MAX) }
    }

    pub(crate) fn is_route_to_nats_server(&self) -> bool {
        matches!(&self.settings.role, Role::Route(route) if !route.has_purposes)
    }

    /// The cluster at the other end of a leafnode connection; empty for others.
    pub(crate) fn leaf_cluster(&self) -> &[u8] {
        match &self.settings.role {
            // The name stands in lines of the protocol.
            Role::Leafnode(leaf) if is_token(&leaf.cluster) => leaf.cluster.as_bytes(),
            _ => b"",
        }
    }

    pub(crate) fn shares_jetstream(&self) -> bool {
        matches!(&self.settings.role, Role::Leafnode(leaf) if leaf.shares_jetstream)
    }

    /// `None` if all requests to JetStream may take the connection.
    pub(crate) fn request_path(&self) -> Option<&RequestPath> {
        let Role::Leafnode(leaf) = &self.settings.role else { return None };
        leaf.request_path.as_ref()
    }

    /// Whether the requests from there are known to be [relayed](crate::shard::routing::request_ids::RequestId::is_relayed).
    pub(crate) fn relays_requests(&self) -> bool {
        matches!(&self.settings.role, Role::Route(route) if route.has_streams)
            || self.side == Side::Hub && self.shares_jetstream()
    }
}

fn is_token(name: &str) -> bool {
    name.len() <= usize::from(u8::MAX) && !name.bytes().any(|byte| byte.is_ascii_whitespace())
}

/// Id and slot of a connection, as a ring item has them among names of queue groups: behind a blank, with which none of
/// those begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Address([u8; 13]);

impl Address {
    pub(crate) fn new(id: u64, slot: ConnSlot) -> Self {
        let mut bytes = [b' '; 13];
        bytes[1..9].copy_from_slice(&id.to_le_bytes());
        bytes[9..].copy_from_slice(&slot.0.to_le_bytes());
        Self(bytes)
    }

    /// `None` for the name of a queue group.
    pub(crate) fn read(name: &[u8]) -> Option<Self> {
        name.try_into().ok().filter(|_| name.starts_with(b" ")).map(Self)
    }

    pub(crate) fn bytes(&self) -> &[u8] {
        &self.0
    }

    #[inline]
    pub(crate) fn id(self) -> u64 {
        u64::from_le_bytes(std::array::from_fn(|at| self.0[1 + at]))
    }

    #[inline]
    pub(crate) fn slot(self) -> ConnSlot {
        ConnSlot(u32::from_le_bytes(std::array::from_fn(|at| self.0[9 + at])))
    }
}

/// On whose behalf interest of another server stands in the indexes.
#[derive(Debug)]
pub(crate) struct Holder {
    /// Its name in the indexes of all shards.
    pub(crate) number: u32,
    pub(crate) descriptor: Arc<NeighbourDescriptor>,
    pub(crate) stake: Stake,
}

/// Why a [`Holder`] gets messages.
#[derive(Debug)]
pub(crate) enum Stake {
    /// It has asked for them, for a cluster of leafnodes if `origin` is not empty.
    Interest { origin: Box<[u8]> },
    /// It is a cluster in optimistic mode, which gets all that it has not refused.
    Assumed,
    /// It leads to who waits for an answer in another cluster, which has to have `prefix` before its subject.
    Answer { prefix: Box<[u8]> },
}

impl Holder {
    pub(crate) fn new(descriptor: &Arc<NeighbourDescriptor>, stake: Stake) -> Arc<Self> {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        Arc::new(Self { number: NEXT.fetch_add(1, Ordering::Relaxed), descriptor: descriptor.clone(), stake })
    }

    /// The cluster of leafnodes that the interest is from; empty if it is from none.
    #[inline]
    pub(crate) fn origin(&self) -> &[u8] {
        match &self.stake {
            Stake::Interest { origin } => origin,
            Stake::Assumed | Stake::Answer { .. } => b"",
        }
    }
}

/// The way that a message has come, which decides where it may go.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Provenance<'a> {
    pub(crate) from: Side,
    /// Id of the connection to the server that has sent it; 0 if none has.
    pub(crate) id: u64,
    /// The cluster of leafnodes where it was published; empty if it is from none.
    pub(crate) origin: &'a [u8],
    /// The queue groups that it is for; `None` for all.
    pub(crate) queues: Option<&'a [&'a [u8]]>,
    /// What other servers have to see before its reply subject, see `replies`.
    pub(crate) reply_prefix: &'a [u8],
    /// A stream has brought it from another account. Routes and gateways get it in that one.
    pub(crate) is_imported: bool,
    /// Nobody outside of its queue groups is to get it.
    pub(crate) is_for_groups_only: bool,
    /// It goes to no hub, which would get it more than once.
    pub(crate) skips_hubs: bool,
    /// It may have been here before, see `rerouting`.
    pub(crate) is_routed_by_nats_server: bool,
    /// It comes from a leafnode or hub that is part of this server's JetStream, see `request_ids`.
    pub(crate) shares_jetstream: bool,
}

impl Provenance<'_> {
    /// Of a message that was published here.
    pub(crate) const OWN: Provenance<'static> = Provenance {
        from: Side::Own,
        id: 0,
        origin: b"",
        queues: None,
        reply_prefix: b"",
        is_imported: false,
        is_for_groups_only: false,
        skips_hubs: false,
        is_routed_by_nats_server: false,
        shares_jetstream: false,
    };

    /// Whether it enters the cluster here for queue groups, whose members on this server are no nearer to its publisher
    /// than the others.
    #[inline]
    pub(crate) fn is_for_whole_cluster(&self) -> bool {
        matches!(self.from, Side::Gateway | Side::Spoke) && self.queues.is_none_or(|queues| !queues.is_empty())
    }

    pub(crate) fn is_for(&self, group: &[u8]) -> bool {
        self.queues.is_none_or(|queues| queues.contains(&group))
    }

    #[inline]
    pub(crate) fn may_reach(&self, holder: &Holder) -> bool {
        let descriptor = &holder.descriptor;
        // In another account it is another message, which the leafnodes that have sent it cannot make themselves.
        // What a hub has sent does not go up again, where an import in the other direction would close a circle.
        if self.is_imported && (descriptor.side != Side::Hub || self.from == Side::Hub) {
            return descriptor.side == Side::Spoke;
        }
        self.from.forwards_to(descriptor.side)
            && !(self.skips_hubs && descriptor.side == Side::Hub)
            && (self.id != descriptor.address.id() || !descriptor.side.is_leaf())
            && (self.origin.is_empty() || self.origin != holder.origin() || broken(Rule::OriginIgnored))
    }
}
