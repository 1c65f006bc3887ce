//! Ids by which JetStream knows the copies of one request.
//!
//! Across leafnodes a request may reach a server in several ways, and neither content nor reply subject tells a copy from an equal request.
//! So the first Leat gives it an id, whether or not it has JetStream. It gives one to any message for an imported service too: further imports, here
//! or on other servers, may turn that into such a request.
//!
//! The id is no part of the message. It stays with the [`Publisher`] through imports, and other Leats get it as the name of the first queue group.
//! A nats-server on the way leaves the request without one. No later server makes up for that, as the request may have run by then.

use std::num::NonZeroU64;

use data_encoding::HEXLOWER;

use super::account::remote::RemoteInterest;
use super::deliver::{Publisher, Transit};
use crate::shard::neighbours::descriptor::{NeighbourDescriptor, Side};
use crate::shard::service::purpose::is_for_all_servers;
use crate::shard::service::request_path::Toward;
use crate::shard::{Local, Router};

const PREFIX: &[u8] = b"_request_";
const NAME_BYTES: usize = PREFIX.len() + 16;
/// The one bit that is not random, and that differs between copies.
const RELAYED: u64 = 1;

/// See the module.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(crate) struct RequestId(pub(crate) NonZeroU64);

impl RequestId {
    fn random() -> Self {
        Self(NonZeroU64::new(fastrand::u64(2..) & !RELAYED).expect("it is at least 2"))
    }

    /// Whether another server of this JetStream has had the request, and has sent it on to the parts that it cannot reach by itself.
    pub(crate) fn is_relayed(self) -> bool {
        self.0.get() & RELAYED != 0
    }

    pub(crate) fn relayed(self, is_relayed: bool) -> Self {
        NonZeroU64::new(self.0.get() & !RELAYED | u64::from(is_relayed)).map_or(self, Self)
    }

    /// The same for all copies.
    pub(crate) fn bytes(self) -> [u8; 8] {
        self.relayed(false).0.get().to_be_bytes()
    }

    /// The name that stands for an id, or for the lack of one.
    pub(crate) fn name(id: Option<Self>) -> [u8; NAME_BYTES] {
        let mut name = [0; NAME_BYTES];
        let (prefix, digits) = name.split_at_mut(PREFIX.len());
        prefix.copy_from_slice(PREFIX);
        HEXLOWER.encode_mut(&id.map_or(0, |id| id.0.get()).to_be_bytes(), digits);
        name
    }

    /// Takes that name off the queue groups of a message. If it has no id and its first group looks like one, the sender has named the lack.
    pub(crate) fn split<'a, 'b>(queues: &'a [&'b [u8]]) -> (Option<Self>, &'a [&'b [u8]]) {
        let number = |name: &[u8]| {
            let digits = name.strip_prefix(PREFIX).filter(|_| name.len() == NAME_BYTES)?;
            u64::from_str_radix(str::from_utf8(digits).ok()?, 16).ok()
        };
        match queues.first().and_then(|name| number(name)) {
            Some(number) => (NonZeroU64::new(number).map(Self), &queues[1..]),
            None => (None, queues),
        }
    }
}

impl Router {
    /// A server without JetStream cannot bridge. So it tells its cluster that a request is relayed if its own remote takes that to
    /// the hub; the others bridge the rest.
    #[cold]
    pub(crate) fn note_relay(&self, transit: Transit<'_>, remote: &RemoteInterest) -> Publisher {
        let Transit { publisher, message, provenance, .. } = transit;
        let carries = |hub: &NeighbourDescriptor| {
            let is_left = hub.request_path().is_some_and(|path| path.leaves_to_bridge(Toward::Hub, message));
            hub.side == Side::Hub && hub.shares_jetstream() && !is_left
        };
        let is_carried = is_for_all_servers(message.destination())
            && remote.plain.iter().any(|holder| provenance.may_reach(holder) && carries(&holder.descriptor));
        Publisher { request: publisher.request.map(|id| id.relayed(id.is_relayed() || is_carried)), ..*publisher }
    }

    /// The publisher of a message, with a new id if that is due.
    pub(super) fn identify(&self, local: &Local, transit: Transit<'_>) -> Publisher {
        let Transit { account, publisher, message, provenance } = transit;
        let is_only_copy = match provenance.from {
            Side::Own | Side::Spoke => true,
            // A hub gives each server of a cluster its own.
            Side::Hub => local.cluster.name.is_none(),
            Side::Route | Side::Gateway => false,
        };
        let enters_jetstream = || is_for_all_servers(message.destination()) && !provenance.shares_jetstream;
        let crossings = self.config.access.account(account).crossings.as_ref();
        let is_imported = || crossings.is_some_and(|it| !it.services.matching(message.destination()).is_empty());
        let is_due = self.config.has_other_servers
            && is_only_copy
            && publisher.request.is_none()
            && publisher.origin.may_request()
            && (enters_jetstream() || is_imported());
        if is_due { Publisher { request: Some(RequestId::random()), ..*publisher } } else { *publisher }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_is_told_from_a_queue_group_and_is_the_same_for_all_copies() {
        let id = RequestId::random();
        assert!(!id.is_relayed() && id.relayed(true).is_relayed());
        for told in [Some(id.relayed(true)), None] {
            let (name, group) = (RequestId::name(told), RequestId::name(Some(RequestId::random())));
            assert_eq!(RequestId::split(&[&name, &group]), (told, &[&group[..]][..]));
        }
        for group in ["workers", "_request_", "_request_1", "_request_000000000000000g"].map(str::as_bytes) {
            assert_eq!(RequestId::split(&[group]), (None, &[group][..]));
        }
    }
}
