//! What other shards have sent: their batches, from which messages go to the outbound buffers here or on to another
//! shard, and what becomes of those that nobody takes.

use std::rc::Rc;

use smallvec::SmallVec;

use super::account::{Destinations, QueueMembers};
use super::crossing::Answerer;
use super::deliver::{Publisher, Transit, pick};
use crate::auth::AccountNo;
use crate::shard::io::Io;
use crate::shard::links::batch::{Batch, BatchItem, MessageFlags, NoTakersReply, Origin, QueueNames, Share, Trail};
use crate::shard::links::masks::SiblingPos;
use crate::shard::neighbours::descriptor::Provenance;
use crate::shard::neighbours::rerouting::{is_group, trailer_of};
use crate::shard::rules::{Rule, broken};
use crate::shard::{Local, Router, Shard};
use crate::wire::message::{self, Message, Tail};

impl Shard {
    /// Handles a batch of another shard.
    pub(crate) fn receive<I: Io>(&mut self, io: &mut I, from: SiblingPos, batch: &Batch) {
        self.router.awaited.sibling_paths.extend(batch.return_paths.iter().cloned());
        for item in batch.items() {
            match item {
                BatchItem::Message { account, origin, flags, queues, message } => {
                    self.receive_message(io, account, origin, flags, queues, &message);
                }
                BatchItem::Burst { account, origin, target, burst } => {
                    self.receive_burst(io, account, origin, target, &burst)
                }
                BatchItem::NoResponders { account, origin, subject, reply } => {
                    if self.local.has(origin.conn, origin.cid) {
                        self.router.no_responders(&mut self.local, account, origin, subject, reply);
                        self.router.remove_finished(&mut self.local);
                    }
                }
                BatchItem::Deliveries { account, origin, run } => run.receive(self, io, account, origin),
                BatchItem::TraceBegins(scope) => self.router.enter_trace(&mut self.local, scope.clone()),
                BatchItem::TraceEnds => self.end_trace(io),
                BatchItem::Refusal { share } => self.router.refused(&mut self.local, share),
                BatchItem::Stall { origin, millis } => self.local.stall(origin.conn, origin.cid, millis),
                BatchItem::Signal(signal) => self.service.take_signal(&mut self.local, signal),
                BatchItem::Relay { origin, said } => {
                    self.local.intake.push_relay(self.router.siblings.shard_at(from), origin, said);
                }
            }
            self.flush_if_large(io);
        }
        if !batch.return_paths.is_empty() {
            self.attend_service(io);
            self.router.awaited.sibling_paths.clear();
        }
        if !self.local.due.stalls.is_empty() {
            self.router.send_stalls(&mut self.local);
        }
        self.service.send_signals(&mut self.local, &mut self.router.siblings);
    }

    /// Delivers a message of another shard: to the plain subscriptions here if `flags` say so, and to one member of
    /// each group of `queues`.
    #[inline(always)]
    pub(super) fn receive_message<I: Io>(
        &mut self,
        io: &mut I,
        account: AccountNo,
        origin: Origin,
        flags: MessageFlags,
        mut queues: QueueNames<'_>,
        message: &Message<'_>,
    ) {
        let here = (origin.shard == self.router.siblings.shard()).then_some(origin.conn);
        let conn = here.and_then(|slot| self.local.conns.get(slot)).filter(|conn| conn.cid == origin.cid);
        let publisher = Publisher { echo: conn.is_none_or(|conn| conn.options.echo), ..Publisher::new(origin, here) };
        let transit = || Transit::own(account, &publisher, message);
        if flags.remote {
            return self.router.follow_itinerary(&mut self.local, transit(), queues);
        }
        if flags.answer {
            let by = Answerer::Elsewhere(queues.next().unwrap_or_default());
            self.router.answer(&mut self.local, by, transit(), 0);
            self.commit_large(io, self.router.siblings.all());
            return;
        }
        let destinations: Rc<Destinations> = self.router.accounts[account].destinations(message.destination());
        let mut taken = 0;
        if flags.plain {
            taken += self.local.deliver_to_all(&destinations.plain, message, &publisher);
        }
        if !queues.is_empty() {
            self.receive_for_groups(io, transit(), &destinations, flags, queues, taken);
        } else if taken == 0 {
            self.router.refuse(&mut self.local, transit(), flags.no_takers);
        }
        if !self.local.due.finished.is_empty() {
            self.router.remove_finished(&mut self.local);
        }
    }

    /// The part of queue groups in [`Shard::receive_message`], after so many plain subscriptions have `taken` it.
    ///
    /// The sender chose this shard for a group by what it knew of the members. If they have left since, or none takes
    /// the message, the group's message goes on to another shard with members, until one takes it or all have refused.
    #[inline(never)]
    fn receive_for_groups<I: Io>(
        &mut self,
        io: &mut I,
        transit: Transit<'_>,
        destinations: &Destinations,
        flags: MessageFlags,
        queues: QueueNames<'_>,
        mut taken: usize,
    ) {
        let Transit { account, publisher, message, .. } = transit;
        // Groups without a taker here, with the trail that their message has after this shard.
        let mut left: SmallVec<[(&QueueMembers, Trail); 2]> = SmallVec::new();
        for name in queues.take_while(|name| is_group(name)) {
            let Some(group) = destinations.queue(name) else {
                let trailer = trailer_of(queues);
                let transit = Transit { provenance: &Provenance::from_trailer(&trailer, publisher), ..transit };
                taken += usize::from(self.router.pass_on(&mut self.local, transit, destinations, name));
                continue;
            };
            let members = &group.local;
            if members.is_empty() {
                // The members have left while the message was on its way. This shard is not marked as refusing: the
                // next one learns that they have left before it gets the message, and members may come again.
                left.extend(flags.trail.past().map(|trail| (group, trail)));
                continue;
            }
            let first = self.router.rng.usize(..members.len());
            if self.local.deliver_to_one(members, first, message, publisher) {
                taken += 1;
            } else {
                left.push((group, flags.trail.refused_by(self.router.siblings.shard())));
            }
        }
        let mut onward: SmallVec<[(&QueueMembers, Trail, SiblingPos); 2]> = SmallVec::new();
        for (group, trail) in left.into_iter().filter(|(_, trail)| may_go_on(*trail)) {
            match self.router.pick_other(group, trail) {
                Some(pos) => onward.push((group, trail, pos)),
                None => {
                    let trailer = trailer_of(queues);
                    let transit = Transit { provenance: &Provenance::from_trailer(&trailer, publisher), ..transit };
                    taken +=
                        usize::from(self.router.pass_on_refused(&mut self.local, transit, destinations, &group.name));
                }
            }
        }
        // The publisher may wait for a 503. A taker here settles that. Otherwise the shards that the message goes on to
        // answer in place of this one, each for a part of its share; if there are none, this shard refuses.
        let no_takers =
            if taken == 0 || broken(Rule::StatusInSpite) { flags.no_takers } else { NoTakersReply::Unwanted };
        let mut replies = divided(no_takers, onward.len());
        for (group, trail, pos) in &onward {
            let no_takers = replies.next().unwrap_or_default();
            let flags = MessageFlags { no_takers, trail: *trail, ..MessageFlags::default() };
            let names = std::iter::once(&*group.name).chain(trailer_of(queues));
            self.router.siblings.open(*pos).push_message(account, publisher.origin, flags, names, message);
            self.commit_large(io, (*pos).into());
        }
        if taken == 0 && onward.is_empty() {
            self.router.refuse(&mut self.local, transit, flags.no_takers);
        }
    }
}

impl Router {
    /// Another shard with members of a group that has not refused the message, if there is one.
    fn pick_other(&mut self, group: &QueueMembers, trail: Trail) -> Option<SiblingPos> {
        let refused = trail.refused.siblings_of(self.siblings.shard());
        let others: SmallVec<[(SiblingPos, u32); 8]> =
            group.siblings.iter().copied().filter(|(pos, _)| !refused.has(*pos)).collect();
        let weight: u32 = others.iter().map(|(_, weight)| weight).sum();
        if weight == 0 {
            return None;
        }
        let chosen = self.rng.u32(..weight);
        pick(others, chosen.into())
    }

    /// Nobody takes a message that has come here, and it goes nowhere else: the shard of its publisher has to know.
    pub(super) fn refuse(&mut self, local: &mut Local, transit: Transit<'_>, no_takers: NoTakersReply) {
        let Transit { account, publisher: &Publisher { origin, .. }, message, .. } = transit;
        let is_here = origin.shard == self.siblings.shard();
        match no_takers {
            NoTakersReply::Unwanted => {}
            _ if !is_here && broken(Rule::NoRemoteStatus) => {}
            NoTakersReply::FromOne => self.no_responders(local, account, origin, message.subject, message.reply()),
            NoTakersReply::FromAll(share) if is_here => self.refused(local, share),
            NoTakersReply::FromAll(share) => {
                let pos = self.siblings.position(origin.shard);
                self.siblings.open(pos).push_refusal(origin, share);
            }
        }
    }

    /// One of the destinations of a request has no taker. The last one brings the 503.
    fn refused(&mut self, local: &mut Local, share: Share) {
        if broken(Rule::RefusalsNotCounted) {
            return;
        }
        let Some(inquiry) = self.inquiries.refuse(share) else { return };
        self.no_responders(local, inquiry.account, inquiry.origin, inquiry.subject(), inquiry.reply());
    }

    /// Answers a request that nobody took, if the requester listens on the reply itself. The shard of the requester judges that.
    pub(crate) fn no_responders(
        &mut self,
        local: &mut Local,
        account: AccountNo,
        origin: Origin,
        subject: &[u8],
        reply: &[u8],
    ) {
        if let Some(pos) = self.siblings.find(origin.shard) {
            return self.siblings.open(pos).push_no_responders(account, origin, subject, reply);
        }
        if origin.shard != self.siblings.shard() || !local.has(origin.conn, origin.cid) {
            return;
        }
        let destinations = self.accounts[account].destinations(reply);
        let own = destinations.plain.iter().find(|slot| local.subs[**slot].conn == origin.conn);
        let Some(&slot) = own.filter(|_| local.conns[origin.conn].options.no_responders) else { return };
        let mut tail = Vec::with_capacity(subject.len() + 64);
        let (header_bytes, argument_bytes) = message::push_no_responders(&mut tail, subject);
        let tail = Tail::Joined(&tail);
        let status = Message { subject: reply, to: b"", reply_bytes: 0, header_bytes, argument_bytes, tail };
        // It is no message of the subject: the subscription does not count it.
        let conn = &mut local.conns[origin.conn];
        conn.out.write_message(&mut local.buffers, &local.subs[slot].sid, &status);
        local.due.write(origin.conn, conn);
    }
}

/// What each of `parts` answers for that take the place of one who answers for `no_takers`.
fn divided(no_takers: NoTakersReply, parts: usize) -> impl Iterator<Item = NoTakersReply> {
    let parts_max = u32::try_from(parts).unwrap_or(u32::MAX).max(1);
    (0..parts as u32).map(move |part| match no_takers {
        NoTakersReply::FromAll(share) => {
            let rest = if part == 0 { share.weight % parts_max } else { 0 };
            NoTakersReply::FromAll(Share { weight: share.weight / parts_max + rest, ..share })
        }
        whole => whole,
    })
}

/// Whether a rule keeps a queue message from being passed on.
fn may_go_on(trail: Trail) -> bool {
    let is_first = trail.hops + trail.refused.len() as u8 <= 1;
    let is_refused_again = trail.refused.len() > 1 && broken(Rule::RefusedOnce);
    !broken(Rule::NotPassedOn) && !is_refused_again && (is_first || !broken(Rule::PassedOnOnce))
}
