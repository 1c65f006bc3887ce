//! From a publish to the outbound buffers of its subscribers and the batches for other shards.

use bytes::Bytes;
use smallvec::SmallVec;

use super::account::remote::{RemoteGroup, RemoteInterest};
use super::account::{Destinations, QueueMembers};
use super::request_ids::RequestId;
use crate::auth::{AccountNo, Looks, PermissionsId};
use crate::base::subject::is_same;
use crate::shard::connection::buffers::{Buffers, RunPart};
use crate::shard::connection::conn::{Conn, Sid, Sub};
use crate::shard::connection::permission::Permission;
use crate::shard::connection::stops::STALL_PER_READ_MS;
use crate::shard::io::Io;
use crate::shard::links::batch::{INLINE_BODY_MAX, MessageFlags, NoTakersReply, Origin, Trail};
use crate::shard::links::masks::{SiblingMask, SiblingPos};
use crate::shard::neighbours::delivery::Recipient;
use crate::shard::neighbours::descriptor::{Provenance, Side};
use crate::shard::rules::{Rule, broken};
use crate::shard::service::purpose::{is_for_all_servers, may_leave};
use crate::shard::slots::{ConnSlot, SubSlot};
use crate::shard::{Local, Router, Shard};
use crate::wire::message::{Message, Tail};

/// A connection with this much queued is written to before the turn ends.
pub(crate) const FLUSH_BYTES: usize = if cfg!(test) { 2 << 10 } else { 128 << 10 };
/// Stall gate: milliseconds to wait above 75 % of `max_pending`, and at 100 %.
const STALL_MIN_MS: u8 = 2;
const STALL_MAX_MS: u8 = 5;

/// A message to at least this many subscribers here is rendered once for all that see the same bytes.
pub(super) const COMMON_SUBSCRIBERS_MIN: usize = if cfg!(test) { 2 } else { 5 };
/// So many different sids of a message are told apart; subscribers with others get it written by itself.
const COMMON_SIDS_MAX: usize = 4;

/// One message or burst as it stands in the shard's open run, by sid.
pub(crate) type Rendered = SmallVec<[(Sid, RunPart); COMMON_SIDS_MAX]>;

/// What has been rendered for `sid`, or is now by `write`; `None` if there are too many other sids.
#[inline(always)]
pub(crate) fn rendered_part(
    rendered: &mut Rendered,
    buffers: &mut Buffers,
    sid: &[u8],
    write: impl FnOnce(&mut Vec<u8>),
) -> Option<RunPart> {
    match rendered.iter().find(|(known, _)| is_same(known, sid)) {
        Some((_, part)) => Some(*part),
        None if rendered.len() < COMMON_SIDS_MAX => {
            let part = buffers.render(write);
            rendered.push((Sid::from_slice(sid), part));
            Some(part)
        }
        None => None,
    }
}

/// Whether a publisher wants a 503 if nobody takes its message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Status {
    Unwanted,
    /// Yes, and everybody who may take the message is in one account.
    Wanted,
    /// Yes, if all destinations of the inquiry of this number refuse.
    Inquiry(u64),
}

/// Number of receivers of a message.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Spread {
    /// Subscriptions of this shard that took it.
    pub(crate) taken: usize,
    /// Items for other shards, each of which may find takers there.
    pub(crate) sent: usize,
}

impl Spread {
    /// Whether nobody has got the message or may still get it.
    pub(crate) fn is_nowhere(self) -> bool {
        self.taken + self.sent == 0
    }
}

impl std::ops::AddAssign for Spread {
    fn add_assign(&mut self, other: Self) {
        self.taken += other.taken;
        self.sent += other.sent;
    }
}

/// The queue groups that get a message on this server, `None` for all.
pub(crate) type Served<'a> = Option<&'a [&'a [u8]]>;

/// A message that is being routed in one account.
#[derive(Clone, Copy)]
pub(crate) struct Transit<'a> {
    pub(crate) account: AccountNo,
    pub(crate) publisher: &'a Publisher,
    pub(crate) message: &'a Message<'a>,
    pub(crate) provenance: &'a Provenance<'a>,
}

impl<'a> Transit<'a> {
    /// Of a message that was published on this server, or whose ring item has its provenance.
    #[inline(always)]
    pub(crate) fn own(account: AccountNo, publisher: &'a Publisher, message: &'a Message<'a>) -> Self {
        Self { account, publisher, message, provenance: &Provenance::OWN }
    }
}

/// The publisher of a message, as deliveries need it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Publisher {
    pub(crate) origin: Origin,
    /// Slot of the publisher if it is on this shard.
    pub(crate) here: Option<ConnSlot>,
    pub(crate) echo: bool,
    pub(crate) request: Option<RequestId>,
}

impl Publisher {
    /// One that gets its own messages, and has given no id.
    #[inline(always)]
    pub(crate) fn new(origin: Origin, here: Option<ConnSlot>) -> Self {
        Self { origin, here, echo: true, request: None }
    }
}

impl Shard {
    /// Sends a client's message to everybody who wants it, if the `rules` that bind the client allow it; `None` if
    /// there are none, or have been asked.
    #[inline]
    pub(crate) fn publish<I: Io>(
        &mut self,
        io: &mut I,
        conn_slot: ConnSlot,
        message: &Message<'_>,
        rules: Option<PermissionsId>,
    ) {
        let Conn { account, options, .. } = self.local.conns[conn_slot];
        let publisher = self.router.count_publisher(&mut self.local, conn_slot, message);
        let of_account = &mut self.router.accounts[account];
        if of_account.crosses {
            return self.publish_rarely(io, conn_slot, &publisher, message, rules);
        }
        let destinations = match rules {
            None => Some(of_account.destinations(message.subject)),
            Some(rules) => self.router.find_way(&mut self.local, (conn_slot, rules), account, message.subject),
        };
        let Some(destinations) = destinations else { return };
        let wants_503 = options.no_responders && message.reply_bytes != 0;
        self.publish_to(io, Transit::own(account, &publisher, message), &destinations, wants_503);
    }

    /// [`Shard::publish_along`], and what follows from it.
    #[inline(always)]
    pub(super) fn publish_to<I: Io>(
        &mut self,
        io: &mut I,
        transit: Transit<'_>,
        destinations: &Destinations,
        wants_503: bool,
    ) {
        let Transit { account, publisher, message, .. } = transit;
        let spread = self.publish_along(io, transit, destinations, wants_503);
        if spread.is_nowhere() && wants_503 {
            self.router.no_responders(&mut self.local, account, publisher.origin, message.subject, message.reply());
        }
        self.router.after_deliveries(&mut self.local);
    }

    /// Sends a message of a service or of another server to everybody who wants it and may have it.
    #[inline]
    pub(crate) fn publish_from<I: Io>(&mut self, io: &mut I, transit: Transit<'_>) -> Spread {
        let Transit { account, message, provenance, .. } = transit;
        let account = &mut self.router.accounts[account];
        if account.crosses
            || provenance.is_for_groups_only
            || provenance.is_for_whole_cluster()
            || is_for_all_servers(message.destination())
        {
            return self.publish_across(io, transit, Status::Unwanted);
        }
        let destinations = account.destinations(message.destination());
        self.publish_along(io, transit, &destinations, false)
    }

    /// Sends a message to all its destinations, in an account that shares nothing with others.
    #[inline(always)]
    fn publish_along<I: Io>(
        &mut self,
        io: &mut I,
        transit: Transit<'_>,
        destinations: &Destinations,
        wants_503: bool,
    ) -> Spread {
        let block;
        let mut message = *transit.message;
        let is_shared_by_many = destinations.plain.len() > 1 || !destinations.siblings.is_empty();
        if let Tail::Joined(_) = message.tail
            && is_shared_by_many
            && message.size() > INLINE_BODY_MAX
        {
            let arguments = message.arguments();
            block = Bytes::copy_from_slice(message.body());
            message.tail = Tail::Shared { arguments, body: &block };
        }
        let transit = Transit { message: &message, ..transit };
        match &destinations.remote {
            Some(remote) => self.publish_here_and_remote(io, transit, destinations, remote, wants_503),
            None => self.publish_here(io, transit, destinations, transit.provenance.queues, wants_503),
        }
    }

    /// The part of this server in [`Shard::publish_along`], for some of the queue groups or for all.
    #[inline(always)]
    fn publish_here<I: Io>(
        &mut self,
        io: &mut I,
        transit: Transit<'_>,
        destinations: &Destinations,
        queues: Served<'_>,
        wants_503: bool,
    ) -> Spread {
        let Transit { account, publisher, message, .. } = transit;
        let mut spread = Spread::default();
        spread.taken += match destinations.plain[..] {
            [] => 0,
            [only] => usize::from(self.local.deliver(only, message, publisher, None)),
            ref several => self.local.deliver_to_all(several, message, publisher),
        };
        if !destinations.queues.is_empty() || !destinations.siblings.is_empty() {
            let may_be_refused = spread.taken == 0 || broken(Rule::StatusInSpite);
            let status = if wants_503 && may_be_refused { Status::Wanted } else { Status::Unwanted };
            let mask = destinations.siblings;
            let (others, mask) = if destinations.queues.is_empty() && (status == Status::Unwanted || mask.len() == 1) {
                (self.router.publish_to_siblings(&mut self.local, mask, publisher, message, account, status), mask)
            } else {
                self.router.publish_to_groups_and_siblings(&mut self.local, transit, destinations, queues, status)
            };
            spread += others;
            if !mask.is_empty() {
                self.commit_large(io, mask);
            }
        }
        spread
    }

    /// [`Shard::publish_along`] where other servers want the subject too.
    #[inline(never)]
    fn publish_here_and_remote<I: Io>(
        &mut self,
        io: &mut I,
        transit: Transit<'_>,
        destinations: &Destinations,
        remote: &RemoteInterest,
        wants_503: bool,
    ) -> Spread {
        let Transit { publisher, message, provenance, .. } = transit;
        if self.router.send_back(&mut self.local, transit, remote) {
            return Spread { taken: 1, sent: 0 };
        }
        let mut chosen: SmallVec<[Recipient<'_>; 2]> = SmallVec::new();
        let mut left_here: Option<SmallVec<[&[u8]; 4]>> = None;
        for group in remote.groups.iter().filter(|group| provenance.is_for(&group.name)) {
            let here = destinations.queue(&group.name);
            let takers = here.filter(|queue| self.local.may_take(queue, message, publisher));
            if let Some(queue) = takers {
                let own = queue.local.len() as u64 + u64::from(queue.sibling_weight);
                let rivals = self.router.rivals(group, transit);
                if rivals == 0 || self.router.rng.u64(..own + rivals) < own {
                    continue;
                }
            }
            // Members of this shard that refuse it show in a trace. Another shard would pass it on a second time.
            if takers.is_some() || here.is_some_and(|queue| queue.sibling_weight > 0) {
                let all =
                    || destinations.queues.iter().map(|it| &*it.name).filter(|name| provenance.is_for(name)).collect();
                left_here.get_or_insert_with(all).retain(|name| **name != *group.name);
            }
            if let Some(recipient) = group.choose(provenance, &mut self.router.rng) {
                chosen.push(recipient);
            } else if here.is_none() && provenance.queues.is_some() {
                self.router.pass_on(&mut self.local, transit, destinations, &group.name);
            } else {
                self.router.pass_on_refused(&mut self.local, transit, destinations, &group.name);
            }
        }
        let is_taken = self.router.publish_remote(&mut self.local, transit, remote, &chosen);
        let (queues, wants_503) = (left_here.as_deref().or(provenance.queues), wants_503 && !is_taken);
        let mut spread = self.publish_here(io, transit, destinations, queues, wants_503);
        spread.taken += usize::from(is_taken);
        self.commit_large(io, self.router.siblings.all());
        spread
    }

    /// As [`Shard::publish`], for a message that may go to other accounts, and has been counted.
    #[inline(never)]
    pub(crate) fn publish_rarely<I: Io>(
        &mut self,
        io: &mut I,
        conn_slot: ConnSlot,
        publisher: &Publisher,
        message: &Message<'_>,
        rules: Option<PermissionsId>,
    ) {
        if rules.is_some() && self.local.permission(conn_slot, message.subject) == Permission::Denied {
            return;
        }
        let conn = &self.local.conns[conn_slot];
        let (account, wants_503) = (conn.account, conn.options.no_responders && message.reply_bytes != 0);
        let inquiry = wants_503.then(|| self.router.inquiries.open(publisher.origin, account, message));
        let status = inquiry.map_or(Status::Unwanted, Status::Inquiry);
        let spread = self.publish_across(io, Transit::own(account, publisher, message), status);
        if let Some(inquiry) = inquiry
            && (spread.taken > 0 || spread.sent == 0)
        {
            self.router.inquiries.close(inquiry);
        }
        if spread.is_nowhere() && wants_503 {
            self.router.no_responders(&mut self.local, account, publisher.origin, message.subject, message.reply());
        }
        self.router.after_deliveries(&mut self.local);
    }

    /// Delivers to one member of one queue group, and to nobody else. `false` if nobody takes the message.
    pub(crate) fn publish_to_group<I: Io>(&mut self, io: &mut I, transit: Transit<'_>, queue: &QueueMembers) -> bool {
        let Transit { account, publisher, message, .. } = transit;
        let (pos, trail) = match self.router.choose_member(&mut self.local, queue, publisher, message) {
            Choice::Local => return true,
            Choice::Nobody => return false,
            Choice::Sibling(pos) => (pos, Trail::default()),
            Choice::SiblingInstead(pos) => (pos, Trail::default().refused_by(self.router.siblings.shard())),
        };
        let flags = MessageFlags { trail, ..MessageFlags::default() };
        let names = std::iter::once(&*queue.name);
        self.router.siblings.open(pos).push_message(account, publisher.origin, flags, names, message);
        self.commit_large(io, pos.into());
        true
    }
}

impl Router {
    /// Counts a client's message; gives the client as deliveries need it.
    #[inline(always)]
    pub(crate) fn count_publisher(&mut self, local: &mut Local, slot: ConnSlot, message: &Message<'_>) -> Publisher {
        local.conns[slot].count_publishes(&mut local.counters, 1, message.size(), local.now);
        self.publisher(local, slot)
    }

    /// A client as deliveries need it.
    #[inline(always)]
    pub(super) fn publisher(&self, local: &Local, slot: ConnSlot) -> Publisher {
        let conn = &local.conns[slot];
        let origin = Origin { shard: self.siblings.shard(), conn: slot, cid: conn.cid };
        Publisher { echo: conn.options.echo, ..Publisher::new(origin, Some(slot)) }
    }

    /// How many members of a queue group on other servers have the same chance of a message as each one here.
    #[inline]
    pub(crate) fn rivals(&self, group: &RemoteGroup, transit: Transit<'_>) -> u64 {
        let Transit { publisher, message, provenance, .. } = transit;
        let is_own =
            provenance.from == Side::Own && !self.config.prefers_local_members && may_leave(publisher.origin, message);
        if is_own || provenance.is_for_whole_cluster() { group.members_in_cluster() } else { 0 }
    }

    /// Removes subscriptions that have had their last message, and slows publishers down that met a stall gate.
    #[inline]
    pub(crate) fn after_deliveries(&mut self, local: &mut Local) {
        if !local.due.finished.is_empty() {
            self.remove_finished(local);
        }
        if !local.due.stalls.is_empty() {
            self.send_stalls(local);
        }
    }

    /// Notes that a publisher of this shard has something in the open batches of the siblings of `mask`.
    #[inline]
    pub(crate) fn feed(&mut self, local: &mut Local, publisher: &Publisher, mask: SiblingMask) {
        // A message that has been to another shard may outlive its connection.
        if let Some(slot) = publisher.here
            && let Some(conn) = local.conns.get_mut(slot)
        {
            let fresh = mask - conn.fed;
            if !fresh.is_empty() {
                conn.fed |= fresh;
                self.siblings.feed(fresh, (slot, conn.cid));
            }
        }
    }

    /// The usual case of [`Router::publish_to_groups_and_siblings`]: no groups, and no more than one shard to ask.
    #[inline(never)]
    fn publish_to_siblings(
        &mut self,
        local: &mut Local,
        mask: SiblingMask,
        publisher: &Publisher,
        message: &Message<'_>,
        account: AccountNo,
        status: Status,
    ) -> Spread {
        let no_takers = if status == Status::Unwanted { NoTakersReply::Unwanted } else { NoTakersReply::FromOne };
        let flags = MessageFlags { plain: true, no_takers, ..MessageFlags::default() };
        self.feed(local, publisher, mask);
        let mut sent = 0;
        for pos in mask.iter() {
            self.siblings.open(pos).push_message(account, publisher.origin, flags, std::iter::empty(), message);
            sent += 1;
        }
        Spread { taken: 0, sent }
    }

    /// Delivers to one member of each queue group among the destinations, and puts the message into the open batches of
    /// the shards that have other takers.
    ///
    /// Gives the siblings that the message goes to: the caller commits their batches if one has grown large, but not
    /// before the message is in all of them.
    pub(crate) fn publish_to_groups_and_siblings(
        &mut self,
        local: &mut Local,
        transit: Transit<'_>,
        destinations: &Destinations,
        groups: Served<'_>,
        status: Status,
    ) -> (Spread, SiblingMask) {
        let Transit { account, publisher, message, provenance } = transit;
        // Groups whose chosen member is elsewhere, with its shard. `refused_here` has those of which a member here was
        // chosen, but all members here refuse.
        let mut assigned: SmallVec<[(SiblingPos, u16); 4]> = SmallVec::new();
        let mut refused_here: SmallVec<[(SiblingPos, u16); 2]> = SmallVec::new();
        let mut taken = 0;
        for (n, queue) in destinations.queues.iter().enumerate() {
            if groups.is_some_and(|groups| !groups.contains(&&*queue.name)) {
                continue;
            }
            match self.choose_member(local, queue, publisher, message) {
                Choice::Local => taken += 1,
                Choice::Sibling(pos) => assigned.push((pos, n as u16)),
                Choice::SiblingInstead(pos) => refused_here.push((pos, n as u16)),
                Choice::Nobody => {}
            }
        }
        // A shard gets one item for its plain subscriptions and all groups that were assigned to it.
        let together = assigned.iter().fold(destinations.siblings, |mask, (pos, _)| mask | *pos);
        let mask = refused_here.iter().fold(together, |mask, (pos, _)| mask | *pos);
        if mask.is_empty() {
            return (Spread { taken, sent: 0 }, mask);
        }
        let sent = together.len() + refused_here.len();
        let no_takers = match status {
            Status::Wanted if taken > 0 => NoTakersReply::Unwanted,
            // The only destination decides alone. That needs an item with at most one group: each group of an item may
            // be passed on to another shard, which makes several destinations of one.
            Status::Wanted if sent == 1 && assigned.len() <= 1 => NoTakersReply::FromOne,
            Status::Wanted => {
                let inquiry = self.inquiries.open(publisher.origin, account, message);
                NoTakersReply::FromAll(self.inquiries.share(inquiry, sent))
            }
            Status::Inquiry(inquiry) => NoTakersReply::FromAll(self.inquiries.share(inquiry, sent)),
            Status::Unwanted => NoTakersReply::Unwanted,
        };
        self.feed(local, publisher, mask);
        let trailer = provenance.trailer();
        for pos in together.iter() {
            let flags = MessageFlags { plain: destinations.siblings.has(pos), no_takers, ..MessageFlags::default() };
            let names = assigned
                .iter()
                .filter(|(assigned_pos, _)| *assigned_pos == pos)
                .map(|(_, n)| &*destinations.queues[usize::from(*n)].name);
            let trailer = if names.clone().next().is_some() { &trailer[..] } else { &[] };
            let names = names.chain(trailer.iter().copied());
            self.siblings.open(pos).push_message(account, publisher.origin, flags, names, message);
        }
        // The trail keeps a group from coming back to this shard. It holds for a whole item, so each group that was
        // refused here has an item of its own.
        let trail = Trail::default().refused_by(self.siblings.shard());
        for (pos, n) in refused_here {
            let flags = MessageFlags { no_takers, trail, ..MessageFlags::default() };
            let names = std::iter::once(&*destinations.queues[usize::from(n)].name).chain(trailer.iter().copied());
            self.siblings.open(pos).push_message(account, publisher.origin, flags, names, message);
        }
        (Spread { taken, sent }, mask)
    }

    /// Picks one member of a group, uniformly over all members on all shards, and delivers if it is here.
    fn choose_member(
        &mut self,
        local: &mut Local,
        queue: &QueueMembers,
        publisher: &Publisher,
        message: &Message<'_>,
    ) -> Choice {
        let here = queue.local.len() as u32;
        let chosen = self.rng.u32(..here + queue.sibling_weight);
        if let Some(chosen) = chosen.checked_sub(here) {
            return pick(queue.siblings.iter().copied(), chosen.into()).map_or(Choice::Nobody, Choice::Sibling);
        }
        if local.deliver_to_one(&queue.local, chosen as usize, message, publisher) {
            return Choice::Local;
        }
        if queue.sibling_weight == 0 {
            return Choice::Nobody;
        }
        let other = self.rng.u32(..queue.sibling_weight);
        pick(queue.siblings.iter().copied(), other.into()).map_or(Choice::Nobody, Choice::SiblingInstead)
    }

    pub(crate) fn send_stalls(&mut self, local: &mut Local) {
        for (origin, millis) in std::mem::take(&mut local.due.stalls) {
            self.stall(local, origin, millis);
        }
    }

    /// [`Local::stall`] on the shard of the publisher.
    pub(crate) fn stall(&mut self, local: &mut Local, origin: Origin, millis: u8) {
        if origin.shard == self.siblings.shard() {
            local.stall(origin.conn, origin.cid, millis);
        } else if let Some(pos) = self.siblings.find(origin.shard) {
            self.siblings.open(pos).push_stall(origin, millis);
        }
    }
}

enum Choice {
    Local,
    Sibling(SiblingPos),
    /// Members here do not take it.
    SiblingInstead(SiblingPos),
    Nobody,
}

/// Who has the member of this number, where each has as many as stands behind it.
pub(crate) fn pick<T>(holders: impl IntoIterator<Item = (T, u32)>, mut chosen: u64) -> Option<T> {
    for (holder, members) in holders {
        match chosen.checked_sub(members.into()) {
            None => return Some(holder),
            Some(rest) => chosen = rest,
        }
    }
    None
}

/// Why a client's subscription does not take a message, however fast the client reads.
pub(super) enum Obstacle {
    Closed,
    NoEcho,
    Denied,
}

impl Conn {
    #[inline(always)]
    pub(super) fn obstacle(
        &mut self,
        sub: &Sub,
        message: &Message<'_>,
        publisher: &Publisher,
        looks: &mut Looks,
    ) -> Option<Obstacle> {
        if self.closing.is_some() {
            return Some(Obstacle::Closed);
        }
        if !publisher.echo && publisher.here == Some(sub.conn) {
            return Some(Obstacle::NoEcho);
        }
        let permits = self.permits.as_mut().filter(|_| sub.is_filtered)?;
        let mut is_denied = |subject| !permits.may_receive(subject, sub.queue.as_deref(), looks);
        (is_denied(message.subject) || !message.to.is_empty() && is_denied(message.to)).then_some(Obstacle::Denied)
    }
}

impl Local {
    /// Delivers to every one of `slots`; gives how many have taken it.
    #[inline]
    pub(crate) fn deliver_to_all(&mut self, slots: &[SubSlot], message: &Message<'_>, publisher: &Publisher) -> usize {
        let mut taken = 0;
        if slots.len() >= COMMON_SUBSCRIBERS_MIN && matches!(message.tail, Tail::Joined(_)) {
            let mut rendered = Rendered::new();
            for slot in slots {
                taken += usize::from(self.deliver(*slot, message, publisher, Some(&mut rendered)));
            }
        } else {
            for slot in slots {
                taken += usize::from(self.deliver(*slot, message, publisher, None));
            }
        }
        taken
    }

    /// Whether a group has a member on this server that is not known to refuse a message.
    pub(crate) fn may_take(&mut self, queue: &QueueMembers, message: &Message<'_>, publisher: &Publisher) -> bool {
        let takes = |slot: &SubSlot| {
            let sub = &self.subs[*slot];
            let Some(conn) = self.conns.get_mut(sub.conn) else {
                // The thread of the system account does not hear itself.
                return sub.conn != ConnSlot::SYSTEM || publisher.origin.purpose().is_none();
            };
            conn.obstacle(sub, message, publisher, &mut self.looks).is_none()
        };
        queue.sibling_weight > 0 && !queue.is_denied || queue.local.iter().any(takes)
    }

    /// Delivers to one member of a group, beginning with `first` and walking on while members cannot take it.
    pub(crate) fn deliver_to_one(
        &mut self,
        members: &[SubSlot],
        first: usize,
        message: &Message<'_>,
        publisher: &Publisher,
    ) -> bool {
        let (before, from) = members.split_at(first);
        from.iter().chain(before).any(|slot| self.deliver(*slot, message, publisher, None))
    }

    /// Writes a message into the outbound buffer of one subscription. `false` if it was not taken.
    #[inline]
    fn deliver(
        &mut self,
        slot: SubSlot,
        message: &Message<'_>,
        publisher: &Publisher,
        rendered: Option<&mut Rendered>,
    ) -> bool {
        if self.tracer.observes {
            return self.deliver_observed(slot, message, publisher);
        }
        self.deliver_unobserved(slot, message, publisher, rendered)
    }

    /// The same, with a line in the log if that shows the protocol.
    #[cold]
    pub(super) fn deliver_logged(&mut self, slot: SubSlot, message: &Message<'_>, publisher: &Publisher) -> bool {
        let is_taken = self.deliver_unobserved(slot, message, publisher, None);
        let sub = &self.subs[slot];
        if let Some(conn) = self.conns.get(sub.conn).filter(|_| is_taken && crate::host::logging::trace_enabled()) {
            crate::shard::connection::trace::delivery(conn, sub, message);
        }
        is_taken
    }

    #[inline(always)]
    fn deliver_unobserved(
        &mut self,
        slot: SubSlot,
        message: &Message<'_>,
        publisher: &Publisher,
        rendered: Option<&mut Rendered>,
    ) -> bool {
        let sub = &mut self.subs[slot];
        // Subscriptions of a service name a slot that no connection has. The look-up, which every delivery needs, fails
        // for them, so that clients pay for no other branch.
        let Some(conn) = self.conns.get_mut(sub.conn) else {
            if sub.conn == ConnSlot::SYSTEM {
                return self.latencies.take_half(slot, message)
                    || self.take_for_mqtt_link(slot, message, publisher)
                    || self.system.as_ref().is_some_and(|system| system.take(slot, publisher.origin, message));
            }
            debug_assert_eq!(sub.conn, ConnSlot::SERVICE, "a subscription goes with its connection");
            return self.intake.take(slot, publisher, message);
        };
        if conn.obstacle(sub, message, publisher, &mut self.looks).is_some() {
            return false;
        }
        if sub.is_mqtt {
            return self.deliver_to_mqtt(slot, message, publisher, rendered);
        }
        if let Some(permits) = &mut conn.permits
            && message.reply_bytes != 0
        {
            permits.delivered(message.reply(), self.now);
        }
        if sub.delivered + 1 >= sub.max {
            if sub.delivered >= sub.max {
                return false;
            }
            self.due.finished.push(slot);
        }
        let pending = conn.out.pending();
        if pending > self.thresholds.pace_bytes {
            conn.fall_behind(publisher.origin, &sub.subject, self.thresholds.pace_bytes, &mut self.due.signals);
            if pending > self.thresholds.gate_bytes {
                if self.thresholds.drops_at_gate {
                    return false;
                }
                if publisher.here != Some(sub.conn) {
                    conn.traffic.stalls += 1;
                    slow_down(&mut self.due.stalls, publisher, pending >= self.thresholds.pending_max);
                }
            }
        }
        sub.delivered += 1;
        if message.header_bytes == 0 || conn.options.headers {
            let write = |out: &mut Vec<u8>| message.write(out, &sub.sid);
            match rendered.and_then(|rendered| rendered_part(rendered, &mut self.buffers, &sub.sid, write)) {
                Some(part) => conn.out.write_part(&mut self.buffers, part),
                None => conn.out.write_message(&mut self.buffers, &sub.sid, message),
            }
        } else {
            let plain = without_headers(&mut self.scratch, message);
            conn.out.write_message(&mut self.buffers, &sub.sid, &plain);
        }
        conn.count_deliveries(&mut self.counters, 1, message.size());
        let conn = sub.conn;
        self.note_output(conn, pending);
        true
    }

    /// Has a client written to, for which `pending` bytes were queued before its last messages.
    #[inline(always)]
    pub(crate) fn note_output(&mut self, slot: ConnSlot, pending: usize) {
        let conn = &mut self.conns[slot];
        let pending_now = conn.out.pending();
        self.due.write(slot, conn);
        // Only what is still too much after an attempt to write makes a slow consumer, see `flush_large`.
        if pending_now >> self.thresholds.flush_shift != pending >> self.thresholds.flush_shift
            || pending_now > self.thresholds.pending_max
        {
            self.due.large.push(slot);
        }
    }

    /// Pacing and stall gate of a connection to another server, which has so many bytes pending.
    #[inline]
    pub(crate) fn gate(&mut self, slot: ConnSlot, pending: usize, publisher: &Publisher) {
        if pending <= self.thresholds.pace_bytes {
            return;
        }
        self.conns[slot].fall_behind(publisher.origin, b"", self.thresholds.pace_bytes, &mut self.due.signals);
        if pending > self.thresholds.gate_bytes && !self.thresholds.drops_at_gate {
            slow_down(&mut self.due.stalls, publisher, pending >= self.thresholds.pending_max);
        }
    }
}

fn slow_down(stalls: &mut Vec<(Origin, u8)>, publisher: &Publisher, is_full: bool) {
    let millis = if is_full { STALL_MAX_MS } else { STALL_MIN_MS };
    match stalls.iter_mut().find(|(origin, _)| *origin == publisher.origin) {
        Some((_, known)) => *known = (*known + millis).min(STALL_PER_READ_MS),
        None => stalls.push((publisher.origin, millis)),
    }
}

/// The message as a client without header support gets it.
pub(crate) fn without_headers<'a>(scratch: &'a mut Vec<u8>, message: &Message<'a>) -> Message<'a> {
    let payload = &message.body()[message.header_bytes..];
    let mut digits = itoa::Buffer::new();
    let size_text = digits.format(payload.len() - 2).as_bytes();
    let (argument_bytes, tail) = Tail::rebuilt(scratch, message.reply(), (&[], size_text), payload, None);
    Message { header_bytes: 0, argument_bytes, tail, ..*message }
}
