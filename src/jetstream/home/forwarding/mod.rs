//! Handovers in which somebody always listens: the former leader stays subscribed until the next one is, and forwards.
//!
//! Clients of the cluster are paused meanwhile. This is for all other senders: republishing, advisories, stream imports, hubs and
//! servers without JetStream. They know nothing of the handover, so for a moment they send each message to both leaders.
//! The next leader takes all that is forwarded first, and tells the copies that it got itself by their content.
//!
//! | Step | From | Is sent | Says |
//! |---|---|---|---|
//! | `Offer` | former | when it takes nothing more | it keeps what comes |
//! | `Listening` | next | behind a fence | all senders know its subscriptions |
//! | `Overlapping` | former | behind a fence | all that it gets from now on reaches the next leader too |
//! | `Stop` | next | behind a fence | all that it has got so far reaches the former leader too |
//! | `Stopped` | former | behind a fence, or for `Overlapping` if nothing has come | it has forwarded all, and listens no longer |
//! | `Aborted` | former | instead of that | it has dropped the rest, or given up a route |
//!
//! So of each message that both get, one of them is certain that it has a copy, and only then is one dropped. Where equal messages
//! follow each other, some can be taken twice, but none is mistaken for a copy.
//!
//! An offer holds only until a later leader has changed the stream, which the log shows: else its messages could be taken twice.

mod forwarder;
mod frame;
mod queue;
mod takeover;

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::sync::Arc;

use self::forwarder::Forwarder;
pub(in crate::jetstream) use self::frame::HandoverFrame;
use self::frame::{HandoverId, Step};
pub(in crate::jetstream) use self::queue::Kept;
use self::takeover::Takeover;
use super::Context;
use super::assignments::Assignments;
use super::consumers::tenures::Tenures;
use super::table::Streams;
use crate::auth::AccountNo;
use crate::base::clock::Tick;
use crate::base::cluster_version::ClusterVersion;
use crate::base::server_id::ServerId;
use crate::jetstream::Server;
use crate::jetstream::api::config::stream::StreamConfig;
use crate::jetstream::cluster::{Fence, Overdue};
use crate::jetstream::listening::Pattern;
use crate::shard::service::{Source, Subscription, Surroundings};
use crate::storage::log::StreamId;
use crate::storage::replication::GroupId;

/// The longest wait for routes. It allows for a satellite link. Paused clients wait for up to five of these.
const FENCE_TIMEOUT_NS: i64 = 750_000_000;
/// So much is forwarded or released in a turn.
const SLICE_BYTES: usize = 256 << 10;

#[derive(Clone, Copy, Debug)]
pub(super) struct FenceWait {
    fence: Fence,
    pub(super) deadline: Tick,
}

impl FenceWait {
    fn of(now: Tick, fence: Fence) -> Self {
        Self { fence, deadline: now + FENCE_TIMEOUT_NS }
    }

    pub(super) fn raise(context: &mut Context<'_>) -> Self {
        Self::of(context.now.tick(), context.server.fences.raise(context.out))
    }

    pub(super) fn is_over(self, context: &Context<'_>, account: AccountNo, overdue: &mut Overdue) -> bool {
        overdue.is_wait_over(context.server, Some(account), context.now.tick(), self.fence, self.deadline)
    }

    /// The same, and notes if a route has not passed: what that brings may reach neither leader.
    fn ends(self, context: &Context<'_>, account: AccountNo, overdue: &mut Overdue, has_gap: &mut bool) -> bool {
        let is_over = self.is_over(context, account, overdue);
        *has_gap |=
            is_over && !Self::of(context.now.tick(), self.fence).is_over(context, account, &mut Overdue::default());
        is_over
    }
}

/// The handovers of one home. A stream that is handed on at once has both parts: what the one releases, the other keeps.
#[derive(Debug, Default)]
pub(in crate::jetstream) struct Forwarding {
    forwarders: BTreeMap<StreamId, Forwarder>,
    /// The same by the numbers and names of their streams, whose replicas may be gone.
    numbers: BTreeMap<u64, StreamId>,
    names: BTreeMap<(AccountNo, String), StreamId>,
    /// The streams of those that are [new](Forwarding::take_yielded).
    yielded: BTreeSet<StreamId>,
    takeovers: BTreeMap<StreamId, Takeover>,
    overdue: Overdue,
}

/// Who has last offered to forward for a stream.
#[derive(Clone, Copy, Debug)]
pub(super) struct Offer(ServerId, HandoverId);

/// A message that has waited, and is to be taken now.
#[derive(Debug)]
pub(in crate::jetstream) struct Released {
    pub(in crate::jetstream) account: AccountNo,
    /// `None` for a request that every server takes.
    pub(in crate::jetstream) tag: Option<u64>,
    pub(in crate::jetstream) source: Source,
    pub(in crate::jetstream) kept: Kept,
}

impl Forwarding {
    pub(super) fn is_forwarding(&self, of: StreamId) -> bool {
        self.forwarders.contains_key(&of)
    }

    pub(super) fn is_taking_over(&self, of: StreamId) -> bool {
        self.takeovers.contains_key(&of)
    }

    pub(super) fn bytes(&self) -> usize {
        self.forwarders.values().map(|it| it.queue.bytes()).chain(self.takeovers.values().map(Takeover::bytes)).sum()
    }

    /// Keeps a message from before the handover of its stream, if there is one, ahead of all others.
    pub(super) fn keep_first(&mut self, server: &Server, of: StreamId, source: Source, kept: Kept) {
        if let Some(forwarder) = self.forwarders.get_mut(&of) {
            forwarder.queue.push_front(server, source, kept);
        }
    }

    fn remove(&mut self, of: StreamId) -> Option<Forwarder> {
        let forwarder = self.forwarders.remove(&of)?;
        self.yielded.remove(&of);
        self.numbers.remove(&forwarder.id.group.number);
        self.names.remove(&(forwarder.account, forwarder.config.name.clone()));
        Some(forwarder)
    }

    fn numbered(&mut self, number: u64) -> Option<&mut Forwarder> {
        self.forwarders.get_mut(self.numbers.get(&number)?)
    }

    /// Whether any stream is between two leaders.
    #[inline]
    pub(in crate::jetstream) fn has_handovers(&self) -> bool {
        !self.forwarders.is_empty() || !self.takeovers.is_empty()
    }

    /// Whether messages are on their way between two leaders. Until the next one is known, only the pause tells if one can come.
    /// A stream that had no group goes on here.
    pub(in crate::jetstream) fn is_transferring(&self) -> bool {
        !self.takeovers.is_empty() || self.forwarders.values().any(|it| it.successor().is_some() || it.id.term == 0)
    }

    /// The stream of that name, also if this server has just ceased to lead it.
    pub(in crate::jetstream) fn find_in_handover(
        &self,
        streams: &Streams,
        account: AccountNo,
        name: &str,
    ) -> Option<StreamId> {
        streams.find(account, name.as_bytes()).or_else(|| self.names.get(&(account, name.to_owned())).copied())
    }

    /// The streams for which it has begun to forward since the last call.
    pub(in crate::jetstream) fn take_yielded(&mut self) -> BTreeSet<StreamId> {
        std::mem::take(&mut self.yielded)
    }

    /// Takes a message if its stream is between two leaders. Returns whether it is.
    #[cold]
    pub(in crate::jetstream) fn keep(
        &mut self,
        streams: &Streams,
        server: &Server,
        of: StreamId,
        source: Source,
        kept: impl FnOnce() -> Kept,
    ) -> bool {
        match (self.takeovers.get_mut(&of), self.forwarders.get_mut(&of)) {
            (Some(takeover), _) => {
                let kept = kept();
                let widened = streams.get(of).and_then(|entry| kept.fence_in(&entry.widenings));
                takeover.keep(server, source, kept, widened);
            }
            (None, Some(forwarder)) => forwarder.keep(server, source, kept()),
            (None, None) => return false,
        }
        true
    }

    /// From now on, what comes for a stream is for its next leader.
    pub(super) fn begin(&mut self, context: &mut Context<'_>, streams: &mut Streams, of: StreamId, group: GroupId) {
        let entry = streams.get_mut(of).filter(|entry| !entry.intake.has_yielded);
        let Some((account, entry)) = entry.and_then(|entry| Some((entry.account?, entry))) else { return };
        entry.intake.has_yielded = true;
        let entry = &streams[of];
        if entry.is_replica && context.server.membership.version < ClusterVersion::PAUSES {
            return self.resubscribe(context, streams, account, of, Some(&entry.config), None);
        }
        let id = HandoverId { group, term: context.groups.term(of).unwrap_or(0) };
        let me = ServerId::of(&context.server.name);
        for voter in context.groups.members(of).iter().flat_map(|members| &members.voters).filter(|id| **id != me) {
            id.send(context.out, *voter, Step::Offer);
        }
        let forwarder = Forwarder::new(context.now.tick(), id, account, entry);
        self.yielded.insert(of);
        self.numbers.insert(group.number, of);
        self.names.insert((account, entry.config.name.clone()), of);
        self.forwarders.insert(of, forwarder);
    }

    /// Listens to other subjects for a stream that is handed over: another stream may get the former ones.
    pub(in crate::jetstream) fn update(
        &mut self,
        context: &mut Context<'_>,
        streams: &Streams,
        number: u64,
        subjects: &[String],
    ) {
        let Some(&of) = self.numbers.get(&number) else { return };
        // While it is in its place, the subscriptions stay.
        let mut forwarder = self.forwarders.remove(&of).expect("a number stands for a forwarder");
        let (account, old) = (forwarder.account, forwarder.config.clone());
        Arc::make_mut(&mut forwarder.config).subjects = subjects.to_vec();
        forwarder.widenings.add(context, streams.patterns(context.server, account, of, &old));
        self.resubscribe(context, streams, account, of, Some(&old), Some(&forwarder.config));
        self.forwarders.insert(of, forwarder);
    }

    /// Ceases to listen for a stream that is handed over, and drops what is left.
    pub(super) fn end(&mut self, context: &mut Context<'_>, streams: &Streams, of: StreamId) {
        let Some(forwarder) = self.remove(of) else { return };
        self.resubscribe(context, streams, forwarder.account, of, Some(&forwarder.config), None);
        forwarder.close(context);
    }

    /// A stream has just been served for the first time in this leadership.
    pub(super) fn begin_takeover(
        &mut self,
        context: &mut Context<'_>,
        streams: &mut Streams,
        of: StreamId,
        account: AccountNo,
    ) {
        self.takeovers.remove(&of).into_iter().for_each(|earlier| earlier.close(context));
        let offer = streams.assignments.get_mut(of).and_then(|assigned| assigned.offer.take());
        let (now, entry) = (context.now.tick(), &streams[of]);
        let history = context.groups.history(of);
        let is_valid =
            |id: HandoverId| id.term == 0 || history.as_ref().is_some_and(|it| it.is_unchanged_since(id.term));
        let new = |id| Takeover::new(now, id, (account, &entry.config.name), entry.fence);
        let offer = offer.filter(|Offer(_, id)| is_valid(*id));
        let mut takeover = offer.map(|Offer(from, id)| new(id).after(now, from));
        if let Some(own) = self.remove(of) {
            assert_eq!(own.account, account, "an account keeps its number");
            self.resubscribe(context, streams, account, of, Some(&own.config), Some(&entry.config));
            if is_valid(own.id) && offer.is_none_or(|Offer(_, id)| id.term < own.id.term) {
                takeover = Some(new(own.id).continuing(own.fence, own.queue));
            } else {
                own.close(context);
            }
        }
        self.takeovers.extend(takeover.map(|takeover| (of, takeover)));
    }

    /// Takes a frame for a stream of this home, which is on `shard`.
    pub(in crate::jetstream) fn hear(
        &mut self,
        context: &mut Context<'_>,
        assignments: &mut Assignments,
        shard: u16,
        from: ServerId,
        frame: HandoverFrame<'_>,
    ) {
        let (id, of) = (frame.id, assignments.find(frame.id.group.number));
        match frame.step {
            Step::Offer => {
                let assigned = of.and_then(|of| assignments.get_mut(of));
                if let Some(assigned) = assigned.filter(|it| it.offer.is_none_or(|known| known.1.term < id.term)) {
                    assigned.offer = Some(Offer(from, id));
                }
            }
            Step::Listening | Step::Stop => match self.numbered(id.group.number) {
                Some(forwarder) if forwarder.id == id => forwarder.hear(context, from, frame.step),
                _ => id.send(context.out, from, Step::Aborted),
            },
            Step::Messages | Step::Overlapping | Step::Stopped | Step::Aborted => {
                if let Some(takeover) = of.and_then(|of| self.takeovers.get_mut(&of)) {
                    takeover.hear(context, shard, from, frame);
                }
            }
        }
    }

    /// See [`crate::jetstream::cluster::HomeReport::SyncShards`].
    pub(in crate::jetstream) fn shards_synced(&mut self, number: u64) {
        self.numbered(number).into_iter().for_each(Forwarder::shards_synced);
    }

    /// A stream has a leader again, or cannot get one. Nobody will come who has not asked for its messages by now.
    pub(in crate::jetstream) fn handover_ended(&mut self, context: &mut Context<'_>, streams: &Streams, number: u64) {
        if self.numbered(number).is_some_and(|it| it.successor().is_none() && it.id.term > 0) {
            self.end(context, streams, self.numbers[&number]);
        }
    }

    /// Frames to and from a peer may have been lost.
    pub(in crate::jetstream) fn link_lost(&mut self, context: &mut Context<'_>, streams: &mut Streams, peer: ServerId) {
        streams.assignments.values_mut().for_each(|assigned| _ = assigned.offer.take_if(|offer| offer.0 == peer));
        self.takeovers.values_mut().for_each(|takeover| takeover.link_lost(context, peer));
        let cut_off = self.forwarders.iter().filter(|(_, it)| it.successor() == Some(peer));
        Vec::from_iter(cut_off.map(|(of, _)| *of)).into_iter().for_each(|of| self.end(context, streams, of));
    }

    /// Goes on with the handovers. What it returns has to be taken before anything else.
    pub(in crate::jetstream) fn turn(
        &mut self,
        context: &mut Context<'_>,
        streams: &mut Streams,
        tenures: &Tenures,
        around: &Surroundings<'_>,
    ) -> Vec<Released> {
        let Self { forwarders, takeovers, overdue, .. } = self;
        let (mut released, mut bytes) = (Vec::new(), SLICE_BYTES);
        let mut advance = |of: &StreamId, takeover: &mut Takeover| {
            let (account, mut forwarder) = (takeover.account, forwarders.get_mut(of));
            if forwarder.is_none() && streams.get(*of).is_none_or(|entry| entry.account.is_none()) {
                return true;
            }
            takeover.turn(context, overdue);
            context.groups.postpone_handover(*of, takeover.due(context.now.tick()));
            takeover.release(&mut bytes, |source, kept| match &mut forwarder {
                Some(forwarder) => forwarder.keep(context.server, source, kept),
                None => {
                    let tag = kept.kind.map(|kind| streams.tag() | kind | of.get());
                    released.push(Released { account, tag, source, kept });
                }
            })
        };
        let taken_over = Vec::from_iter(takeovers.iter_mut().filter_map(|(of, it)| advance(of, it).then_some(*of)));
        taken_over.into_iter().for_each(|of| self.end_takeover(context, streams, tenures, of));
        let Self { forwarders, takeovers, overdue, .. } = self;
        let free = forwarders.iter_mut().filter(|(of, _)| !takeovers.contains_key(of));
        let ended = Vec::from_iter(free.filter_map(|(of, it)| it.turn(context, around, overdue).then_some(*of)));
        ended.into_iter().for_each(|of| self.end(context, streams, of));
        released
    }

    fn end_takeover(&mut self, context: &mut Context<'_>, streams: &mut Streams, tenures: &Tenures, of: StreamId) {
        let takeover = self.takeovers.remove(&of).expect("the caller has found it");
        if let Some(forwarder) = self.forwarders.get_mut(&of) {
            forwarder.fence = forwarder.fence.max(takeover.fence());
        } else if let Some(entry) = streams.get_mut(of).filter(|entry| entry.account.is_some()) {
            entry.fence = entry.fence.max(takeover.fence());
            entry.interrupted_until = (!takeover.is_complete()).then(|| context.now.tick());
            streams.tell_lead(context, tenures, self, of);
        }
        takeover.close(context);
    }

    /// When [`Forwarding::turn`] has something to do.
    pub(in crate::jetstream) fn due(&self, now: Tick) -> Option<Tick> {
        let Self { forwarders, takeovers, .. } = self;
        let free = forwarders.iter().filter(|(of, _)| !takeovers.contains_key(of));
        free.map(|(_, it)| it.due(now)).chain(takeovers.values().map(|it| it.due(now))).min()
    }

    /// Listens to what a stream takes with the configuration `new`, instead of `old`. In a handover the subscriptions stay.
    pub(super) fn resubscribe(
        &self,
        context: &mut Context<'_>,
        streams: &Streams,
        account: AccountNo,
        of: StreamId,
        old: Option<&StreamConfig>,
        new: Option<&StreamConfig>,
    ) {
        if self.is_forwarding(of) {
            return;
        }
        let patterns = |config| streams.patterns(context.server, account, of, config);
        let [old, new] = [old, new].map(|config| config.map(patterns).unwrap_or_default());
        for (tag, pattern) in without(&new, &old).cloned() {
            context.out.subscribe(&Subscription { account, pattern, tag, of_own_shard: false });
        }
        for (tag, pattern) in without(&old, &new) {
            context.out.unsubscribe(account, *tag, pattern);
        }
    }
}

/// Those of `subjects` that are not among `others`. There may be very many.
fn without<'a>(subjects: &'a [Pattern], others: &'a [Pattern]) -> impl Iterator<Item = &'a Pattern> {
    let others = others.iter().collect::<HashSet<_>>();
    subjects.iter().filter(move |subject| !others.contains(subject))
}
