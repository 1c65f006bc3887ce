//! Queue messages that no member on this server takes, because the members have left or are denied the subject.
//!
//! Servers do not know the permissions of each other's members. So a denied message goes from one to the next, and names those that
//! have refused it among its queue groups, each id after [`GROUPS_ONLY`]. nats-server drops these names: see [`super::returns`].
//!
//! The last shard to be asked sends the message on. It learns the [`Provenance`] from a *trailer* after the groups of its ring item: a
//! blank with the side, the origin, the prefix of the reply subject, and the refusers.

use super::delivery::{GROUPS_ONLY, Names};
use super::descriptor::{Holder, Provenance, Side};
use super::returns;
use crate::shard::links::batch::QueueNames;
use crate::shard::routing::account::Destinations;
use crate::shard::routing::deliver::{Publisher, Transit};
use crate::shard::{Local, Router};

/// Stands for all nats-servers among the refusers.
const NATS_SERVERS: &[u8] = b"_groups_only_nats";
/// As many servers are tried at most.
const REFUSERS_MAX: usize = 256;
const SIDES: [(Side, &[u8]); 4] =
    [(Side::Route, b" r"), (Side::Gateway, b" g"), (Side::Spoke, b" s"), (Side::Hub, b" h")];

pub(super) fn is_refuser(name: &[u8]) -> bool {
    name.len() > GROUPS_ONLY.len() && name.starts_with(GROUPS_ONLY)
}

/// Whether a name in a ring item is that of a group, and not the beginning of the trailer.
#[inline]
pub(crate) fn is_group(name: &[u8]) -> bool {
    !name.starts_with(b" ")
}

/// The trailer of a ring item.
#[cold]
pub(crate) fn trailer_of(names: QueueNames<'_>) -> Names<'_> {
    names.skip_while(|name| is_group(name)).collect()
}

impl<'a> Provenance<'a> {
    /// Empty for a message that was published here.
    pub(crate) fn trailer(&self) -> Names<'a> {
        let Some((_, side)) = SIDES.iter().find(|(side, _)| *side == self.from) else { return Names::new() };
        [*side, self.origin, self.reply_prefix].into_iter().chain(self.refusers()).collect()
    }

    pub(crate) fn from_trailer(trailer: &'a [&'a [u8]], publisher: &Publisher) -> Self {
        let [side, origin, reply_prefix, refusers @ ..] = trailer else { return Provenance::OWN };
        let (from, _) = *SIDES.iter().find(|(_, name)| name == side).expect("a shard has written it");
        Self { from, id: publisher.origin.cid, origin, reply_prefix, queues: Some(refusers), ..Provenance::OWN }
    }

    fn refusers(&self) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        let named = self.queues.into_iter().flatten().copied().filter(|name| is_refuser(name));
        named.take(REFUSERS_MAX).chain(self.is_routed_by_nats_server.then_some(NATS_SERVERS))
    }
}

impl Router {
    /// The members of a group on this server have left while a message was on its way to them: one on another server
    /// gets it. `false` if there is none.
    ///
    /// That server hears of their leaving first, so the message does not come back. It would where members are
    /// still there but may not have it.
    #[cold]
    pub(crate) fn pass_on(
        &mut self,
        local: &mut Local,
        transit: Transit<'_>,
        destinations: &Destinations,
        name: &[u8],
    ) -> bool {
        let Transit { account, message, provenance, .. } = transit;
        let Provenance { origin, reply_prefix, .. } = *provenance;
        let Some(remote) = &destinations.remote else { return false };
        let group = remote.group(name).filter(|_| !self.accounts[account].withholds(message.destination(), name));
        let chosen = group.and_then(|group| group.choose_heir(&remote.plain, origin, &mut self.rng));
        self.neighbours.tell(local, &mut self.accounts);
        let provenance = Provenance { reply_prefix, is_for_groups_only: true, ..Provenance::OWN };
        self.send_to_neighbours(local, Transit { provenance: &provenance, ..transit }, chosen.into_iter())
    }

    /// No member of a group on this server may have a message: one on a server that has not refused it gets it. `false` if there
    /// is none.
    #[cold]
    pub(crate) fn pass_on_refused(
        &mut self,
        local: &mut Local,
        transit: Transit<'_>,
        destinations: &Destinations,
        name: &[u8],
    ) -> bool {
        let Transit { account, message, provenance, .. } = transit;
        let Some(group) = destinations.remote.as_ref().and_then(|remote| remote.group(name)) else { return false };
        let Provenance { origin, reply_prefix, .. } = *provenance;
        let onward = Provenance { origin, reply_prefix, is_for_groups_only: true, ..Provenance::OWN };
        let passed = Transit { provenance: &onward, ..transit };
        let chosen = group.choose(provenance, &mut self.rng);
        if chosen.is_some() || provenance.from != Side::Route {
            return self.send_to_neighbours(local, passed, chosen.into_iter());
        }
        let own = [GROUPS_ONLY, self.config.info.server_id.as_bytes()].concat();
        let refusers = Names::from_iter(provenance.refusers());
        let is_left = |holder: &Holder| {
            let has_refused = match holder.descriptor.side {
                Side::Route if holder.descriptor.is_route_to_nats_server() => refusers.contains(&NATS_SERVERS),
                Side::Route => refusers.iter().any(|it| it.ends_with(holder.descriptor.settings.server_id.as_bytes())),
                side => side != Side::Hub,
            };
            !has_refused && refusers.len() < REFUSERS_MAX && onward.may_reach(holder)
        };
        let is_leat =
            |holder: &Holder| holder.descriptor.side == Side::Route && !holder.descriptor.is_route_to_nats_server();
        if let Some((next, _)) = group.choose_among(|it| is_leat(it) && is_left(it), &mut self.rng) {
            let names = [name, &own].into_iter().chain(refusers.iter().copied());
            return self.send_to_neighbours(local, passed, names.map(|name| (next, Some(name))));
        }
        if let Some(next) = group.choose_among(is_left, &mut self.rng) {
            return self.send_to_neighbours(local, passed, std::iter::once(next));
        }
        let max_payload = self.config.max_payload_of(account);
        returns::next(group, message, max_payload, &onward, &mut self.rng).is_some_and(|(next, counted)| {
            let counted = counted.as_ref().map(|it| it.message(message.subject, message.to));
            let message = counted.as_ref().unwrap_or(message);
            self.send_to_neighbours(local, Transit { message, ..passed }, std::iter::once(next))
        })
    }
}
