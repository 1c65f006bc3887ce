//! Routing a [`Burst`].
//!
//! The destinations of its messages are looked up ahead, and consecutive messages with the same ones go there as a whole: to
//! clients, to the service, to other shards and to other servers. That is a short cut with the outcome of routing them one by
//! one, which is what happens whenever anything would have to be decided for each: queue groups, a subscription with a filter
//! or a limit, a subscriber that is behind, a request that nobody takes.
//!
//! Bursts are made of [ordinary](is_ordinary) messages, in accounts that share nothing with others.

use std::rc::Rc;

use bytes::Bytes;
use smallvec::SmallVec;

use super::account::Destinations;
use super::deliver::{COMMON_SUBSCRIBERS_MIN, FLUSH_BYTES, Publisher, Rendered, Transit, rendered_part};
use super::traced::headers;
use crate::auth::{AccountNo, PermissionsId};
use crate::shard::connection::commands::may_be_reserved;
use crate::shard::io::Io;
use crate::shard::links::batch::{BurstTarget, NoTakersReply, Origin};
use crate::shard::neighbours::descriptor::{Provenance, Side};
use crate::shard::service::purpose::may_leave;
use crate::shard::slots::{ConnSlot, SubSlot};
use crate::shard::{Local, Router, Shard};
use crate::wire::burst::{Burst, Messages, Shapes};
use crate::wire::cluster::ACKS;
use crate::wire::message::Message;
use crate::wire::parser::{Limits, parse_canonical_pub};

/// A burst of so many bytes for several shards is copied once, and they share it.
const SHARED_BYTES_MIN: usize = if cfg!(test) { 128 } else { 1 << 10 };
/// So many different destinations are looked up ahead.
const PARTS_MAX: usize = if cfg!(test) { 4 } else { 32 };
/// So many subscriptions of each are looked at then.
const PREVIEWED_SUBS_MAX: usize = 4;
/// Fewer messages are cheaper one by one.
pub(crate) const WHOLE_MESSAGES_MIN: usize = if cfg!(test) { 2 } else { 3 };

/// Destinations, each with the number of consecutive messages that go there.
type Parts = SmallVec<[(Rc<Destinations>, usize); PARTS_MAX]>;

/// Whether the shard has nothing to do with messages to a subject but to route them.
#[inline(always)]
pub(crate) fn is_ordinary_subject(subject: &[u8]) -> bool {
    !may_be_reserved(subject)
        || subject.starts_with(ACKS)
        || subject.starts_with(b"$KV.")
        || subject.starts_with(b"$O.")
}

/// The same for a message that a connection has brought, in an account that `samples` traces or not.
#[inline(always)]
pub(crate) fn is_ordinary(message: &Message<'_>, samples: bool) -> bool {
    is_ordinary_subject(message.subject)
        // Without a reply subject, this is a size.
        && !may_be_reserved(&message.inline_tail()[1..])
        && (message.header_bytes == 0 || headers::options(message.headers(), samples).is_none())
}

/// Who a burst is from. It takes the burst through a shard.
pub(crate) struct BurstSender<'a> {
    account: AccountNo,
    publisher: Publisher,
    provenance: &'a Provenance<'a>,
    /// A client whose rules have to be asked.
    rules: Option<(ConnSlot, PermissionsId)>,
    /// For each request that nobody takes.
    wants_503: bool,
    /// Another shard has routed it, so it is for the plain subscriptions here alone.
    is_sibling: bool,
}

impl<'a> BurstSender<'a> {
    /// The service, or another server.
    pub(crate) fn server(account: AccountNo, publisher: Publisher, provenance: &'a Provenance<'a>) -> Self {
        Self { account, publisher, provenance, rules: None, wants_503: false, is_sibling: false }
    }
}

impl Shard {
    /// Publishes a client's burst at the start of `bytes`, if there is one; gives its bytes. `lead` is that of the client's last
    /// publish, if the next one has it too.
    #[inline(never)]
    pub(crate) fn publish_burst<I: Io>(
        &mut self,
        io: &mut I,
        slot: ConnSlot,
        (lead, bytes): (Option<&[u8]>, &[u8]),
        limits: &Limits,
        rules: Option<PermissionsId>,
    ) -> usize {
        let conn = &mut self.local.conns[slot];
        let (account, wants_503, mut shapes) = (conn.account, conn.options.no_responders, Shapes::new());
        let samples = self.router.accounts[account].samples;
        let burst = match lead {
            Some(lead) => Burst::parse_uniform(lead, bytes, limits, &mut shapes),
            None => Burst::gather(bytes, b"", &mut shapes, |rest| {
                let canonical = parse_canonical_pub(rest, limits)?;
                is_ordinary(&canonical.message, samples).then_some((canonical.message, canonical.command_bytes()))
            }),
        };
        let Some(burst) = burst else { return 0 };
        conn.count_publishes(&mut self.local.counters, burst.count(), burst.totals.payload_bytes, self.local.now);
        let (publisher, rules) = (self.router.publisher(&self.local, slot), rules.map(|rules| (slot, rules)));
        let sender = BurstSender { rules, wants_503, ..BurstSender::server(account, publisher, &Provenance::OWN) };
        sender.route(self, io, &burst);
        burst.commands.len()
    }

    /// Handles a burst of another shard.
    pub(super) fn receive_burst<I: Io>(
        &mut self,
        io: &mut I,
        account: AccountNo,
        origin: Origin,
        target: BurstTarget,
        burst: &Burst<'_>,
    ) {
        let publisher = Publisher::new(origin, None);
        match target {
            BurstTarget::Subscriptions { wants_503 } => {
                let sender = BurstSender::server(account, publisher, &Provenance::OWN);
                BurstSender { wants_503, is_sibling: true, ..sender }.route(self, io, burst);
            }
            BurstTarget::Neighbour(to) => self.router.write_burst(&mut self.local, to, account, &publisher, burst),
        }
    }
}

impl BurstSender<'_> {
    /// Sends messages that have been counted to everybody who wants them.
    #[inline(never)]
    pub(crate) fn route<I: Io>(&self, shard: &mut Shard, io: &mut I, burst: &Burst<'_>) {
        // A delivery may end a subscription, and the service may be told something in mid-turn and subscribe.
        let changes = shard.router.accounts[self.account].changes();
        let is_unchanged = |shard: &Shard| shard.router.accounts[self.account].changes() == changes;
        let (mut messages, mut parts) = (burst.messages(), Parts::new());
        while messages.len() > 0 && is_unchanged(shard) {
            parts.clear();
            shard.router.look_ahead(&mut shard.local, self, burst, messages.clone(), &mut parts);
            if parts.is_empty() {
                break;
            }
            for (destinations, count) in &parts {
                if *count >= WHOLE_MESSAGES_MIN && is_unchanged(shard) {
                    let (part, behind) = burst.part(&messages, *count);
                    if self.send_whole(shard, io, &part, destinations) {
                        messages = behind;
                        continue;
                    }
                }
                for message in messages.by_ref().take(*count) {
                    if is_unchanged(shard) {
                        self.send_single(shard, io, &message, destinations);
                    } else {
                        self.route_single(shard, io, &message);
                    }
                }
            }
        }
        messages.for_each(|message| self.route_single(shard, io, &message));
    }

    #[inline(never)]
    fn route_single<I: Io>(&self, shard: &mut Shard, io: &mut I, message: &Message<'_>) {
        let destinations = match self.rules {
            None => Some(shard.router.accounts[self.account].destinations(message.destination())),
            Some(rules) => shard.router.find_way(&mut shard.local, rules, self.account, message.subject),
        };
        match destinations {
            Some(destinations) => self.send_single(shard, io, message, &destinations),
            None => shard.flush_if_large(io),
        }
    }

    #[inline(always)]
    fn send_single<I: Io>(&self, shard: &mut Shard, io: &mut I, message: &Message<'_>, destinations: &Destinations) {
        let BurstSender { account, ref publisher, provenance, .. } = *self;
        let transit = Transit { account, publisher, message, provenance };
        let wants_503 = self.wants_503 && message.reply_bytes != 0;
        if !self.is_sibling {
            shard.publish_to(io, transit, destinations, wants_503);
        } else if shard.local.deliver_to_all(&destinations.plain, message, publisher) == 0 && wants_503 {
            shard.router.refuse(&mut shard.local, transit, NoTakersReply::FromOne);
        } else if !shard.local.due.finished.is_empty() {
            shard.router.remove_finished(&mut shard.local);
        }
        shard.flush_if_large(io);
    }

    /// `false` if nothing has happened, and the messages have to go one by one.
    fn send_whole<I: Io>(&self, shard: &mut Shard, io: &mut I, burst: &Burst<'_>, destinations: &Destinations) -> bool {
        let is_sent = if self.is_sibling {
            !destinations.plain.is_empty() && shard.local.deliver_burst(&destinations.plain, burst, &self.publisher)
        } else {
            destinations.are_plain() && self.publish_whole(shard, io, burst, destinations)
        };
        shard.flush_if_large(io);
        is_sent
    }

    /// The same on the shard of the publisher.
    fn publish_whole<I: Io>(
        &self,
        shard: &mut Shard,
        io: &mut I,
        burst: &Burst<'_>,
        destinations: &Destinations,
    ) -> bool {
        let BurstSender { account, ref publisher, provenance, .. } = *self;
        let (holders, mask) = (destinations.holders(), destinations.siblings);
        let leaves = holders.iter().any(|holder| provenance.may_reach(holder));
        if leaves && (provenance.from != Side::Own || !burst.messages().all(|it| may_leave(publisher.origin, &it))) {
            return false;
        }
        // A single shard can say that nobody takes a request; several need an inquiry for each.
        let wants_503 = self.wants_503 && burst.totals.reply_bytes > 0 && destinations.plain.is_empty() && !leaves;
        if wants_503 && mask.len() != 1 || !shard.local.deliver_burst(&destinations.plain, burst, publisher) {
            return false;
        }
        if leaves {
            shard.router.send_burst(&mut shard.local, holders, account, publisher, burst);
        }
        shard.router.feed(&mut shard.local, publisher, mask);
        let is_shared = mask.len() > 1 && burst.commands.len() >= SHARED_BYTES_MIN;
        let block = is_shared.then(|| Bytes::copy_from_slice(burst.commands));
        for pos in mask.iter() {
            let target = BurstTarget::Subscriptions { wants_503 };
            shard.router.siblings.open(pos).push_burst(account, publisher.origin, target, burst, block.as_ref());
        }
        shard.commit_large(io, if leaves { shard.router.siblings.all() } else { mask });
        shard.router.after_deliveries(&mut shard.local);
        true
    }
}

impl Router {
    /// Finds the destinations of the next messages of a burst, up to one that the rules of its client do not allow.
    #[inline(never)]
    fn look_ahead(
        &mut self,
        local: &mut Local,
        sender: &BurstSender<'_>,
        burst: &Burst<'_>,
        mut messages: Messages<'_>,
        parts: &mut Parts,
    ) {
        let account = &mut self.accounts[sender.account];
        let (mut current, mut count) = (None::<Rc<Destinations>>, 0);
        while let Some(message) = messages.next() {
            let subject = message.destination();
            let found = match (sender.rules, &current) {
                (None, None) => account.destinations(subject),
                (None, Some(current)) => {
                    let subject = account.common(subject);
                    if account.covers(current, subject) {
                        count += 1;
                        continue;
                    }
                    account.look_up(subject)
                }
                (Some((slot, rules)), _) => match account.permitted(subject, rules) {
                    Some(found) => found,
                    None if local.rules_allow(slot, subject) => account.permit(subject, rules),
                    None => break,
                },
            };
            if burst.has_one_destination() {
                return parts.push((found, 1 + messages.len()));
            }
            match current.take() {
                Some(before) if Rc::ptr_eq(&before, &found) || before.are_like(&found) => {
                    (current, count) = (Some(found), count + 1);
                    continue;
                }
                Some(before) => parts.push((before, count)),
                None => {}
            }
            // Look-ups behind a subscription that is about to end would be in vain. Reading them here also lets their cache
            // misses overlap, for which each delivery would wait by itself.
            let may_end = found.plain.iter().take(PREVIEWED_SUBS_MAX).any(|slot| local.subs[*slot].max != u64::MAX);
            (current, count) = (Some(found), 1);
            if may_end || parts.len() + 1 == PARTS_MAX {
                break;
            }
        }
        if let Some(last) = current {
            parts.push((last, count));
        }
    }
}

impl Local {
    /// Writes a burst for all of `slots`, or else for none of them.
    fn deliver_burst(&mut self, slots: &[SubSlot], burst: &Burst<'_>, publisher: &Publisher) -> bool {
        self.buffers.bursts = self.buffers.bursts.wrapping_add(1);
        if self.tracer.observes || !slots.iter().all(|slot| self.takes_whole(*slot, burst, publisher)) {
            return false;
        }
        let mut rendered = (slots.len() >= COMMON_SUBSCRIBERS_MIN).then(Rendered::new);
        for slot in slots {
            let sub = &mut self.subs[*slot];
            let Some(conn) = self.conns.get_mut(sub.conn) else {
                self.intake.take_burst(*slot, publisher.origin, burst);
                continue;
            };
            if let Some(permits) = conn.permits.as_mut().filter(|_| burst.totals.reply_bytes > 0) {
                let requests = burst.messages().filter(|message| message.reply_bytes > 0);
                requests.for_each(|request| permits.delivered(request.reply(), self.now));
            }
            let (pending, write) = (conn.out.pending(), |out: &mut Vec<u8>| burst.write(out, &sub.sid));
            match rendered.as_mut().and_then(|rendered| rendered_part(rendered, &mut self.buffers, &sub.sid, write)) {
                Some(part) => conn.out.write_part(&mut self.buffers, part),
                None => conn.out.write_with(&mut self.buffers, burst.written_bytes(&sub.sid), write),
            }
            sub.delivered += burst.count() as u64;
            conn.count_deliveries(&mut self.counters, burst.count(), burst.totals.payload_bytes);
            let conn = sub.conn;
            self.note_output(conn, pending);
        }
        true
    }

    /// Whether a subscription takes every message of a burst, with nothing else to follow from that.
    #[inline]
    fn takes_whole(&mut self, slot: SubSlot, burst: &Burst<'_>, publisher: &Publisher) -> bool {
        let sub = &self.subs[slot];
        // Whoever has two of the subscriptions has to see each message in both before it sees the next one.
        let is_first = |last_burst: &mut u32| std::mem::replace(last_burst, self.buffers.bursts) != self.buffers.bursts;
        let Some(conn) = self.conns.get_mut(sub.conn) else {
            return is_first(&mut self.intake.last_burst) && self.intake.addressee(slot, publisher.origin).is_some();
        };
        let bytes = burst.written_bytes(&sub.sid);
        is_first(&mut conn.last_burst)
            && conn.closing.is_none()
            && (publisher.echo || publisher.here != Some(sub.conn))
            && (conn.options.headers || burst.totals.with_headers == 0)
            && !(sub.is_filtered | sub.is_mqtt)
            && sub.delivered + (burst.count() as u64) < sub.max
            && bytes <= FLUSH_BYTES
            && conn.out.pending() + bytes <= self.thresholds.unhindered_bytes(publisher.origin)
    }
}

#[cfg(test)]
#[path = "burst_tests.rs"]
mod tests;
