//! A replica while it leads: its records gather in an open entry, which is sealed and proposed.
//!
//! What waits for an entry has a [`Pending`] of this tenure, and the leader has a proof of its own for those. So one group
//! without a quorum holds up no other, and nothing of an earlier tenure can pass for committed.
//!
//! An entry is sealed when the log is free to write it, which makes it as large as the log's group commit. If somebody
//! waits and it has no records, a read index takes its place.
//!
//! Not all deliveries wait for a commit, so only a leader that a majority has followed a moment ago makes them. One that was
//! frozen or is cut off would deliver again what its successor has confirmed as acknowledged.

use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;

use super::entry::{Body, BodyBuilder, EntryId, Summary};
use super::{Replicas, Replicator, Role};
use crate::base::clock::{Clock, Tick};
use crate::storage::log::format::varint;
use crate::storage::log::{Durable, Kind, Log, Message, Pending, RIDE_ALONG_NS, SpaceClass, StreamId, Urgency};
use crate::storage::store::Set;
use crate::storage::store::commits::{Writer, pop_covered};
use crate::storage::store::streams::Streams;
use crate::storage::store::{ConsumerKey, Store, StreamSlot};
use crate::storage::stream::Draft;

/// An entry of so many bytes is sealed before the next decision.
const ENTRY_BYTES: usize = 256 << 10;
/// Publishers wait while a group has so many bytes that are not committed.
const UNCOMMITTED_BYTES_MAX: usize = 16 << 20;

/// Records wait so long for an entry of their own group. Else each commit of a busy stream would cost all others an entry.
const RIDE_NS_MIN: i64 = RIDE_ALONG_NS / 4;
/// How long a leader delivers on the strength of one confirmation. Followers bear with its silence for twice as long.
const DELIVERY_LEASE_NS: i64 = 500_000_000;

/// What a leader wants of its group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Proposal {
    /// An entry with this data. If it cannot be proposed, the replica has to [follow](Replicator::follow).
    Entry(StreamId, Bytes),
    /// Proof that it still leads: [`Replicator::confirm_read`].
    Read(StreamId),
}

/// See the module.
#[derive(Debug)]
pub(in crate::storage::store) struct Leadership {
    of: StreamId,
    open: BodyBuilder,
    open_pending: Pending,
    /// `None` while the open entry has no records and nobody waits for it.
    open_since: Option<(Tick, Urgency)>,
    /// What is sealed and not taken yet.
    proposals: Vec<Proposal>,
    /// Each with the time at which it was opened.
    outstanding: VecDeque<(Pending, Tick, Outstanding)>,
    /// Reads that a later entry has answered, and that the group has yet to confirm.
    overtaken_reads: usize,
    /// Of the sealed entries that are not applied.
    sealed_bytes: usize,
    proof: Option<Durable>,
    /// No majority would take messages.
    pub(in crate::storage::store) has_full_followers: bool,
    pub(in crate::storage::store) has_exhausted_followers: bool,
    /// Consumers that wait for a commit, in order.
    unproven: VecDeque<(Pending, ConsumerKey)>,
    lease_end: Tick,
    /// What renews the lease after it has ended, since when, and the numbers of the consumers that wait for that.
    renewal: Option<(Pending, Tick)>,
    paused: BTreeSet<u32>,
    /// The last renewal has taken so long that another leader may have been elected meanwhile.
    was_renewal_late: bool,
    /// Consumers with lower numbers have stopped for a handover.
    pub(super) stopped_below: u32,
    pub(in crate::storage::store) values: Set,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outstanding {
    /// An entry that Raft has not appended yet.
    Proposed,
    Entry(EntryId),
    Read {
        is_confirmed: bool,
    },
}

impl Leadership {
    /// Adds a message to the open entry; returns the bytes of its record. [`Leadership::recorded`] follows.
    #[inline]
    pub(in crate::storage::store) fn message(&mut self, message: &Message<'_>) -> u32 {
        self.open.message(message)
    }

    /// The same for another record.
    pub(in crate::storage::store) fn control(&mut self, kind: Kind, content: &[u8]) {
        self.open.control(kind, content);
    }

    /// Sees to it that the open entry is proposed. Returns what commits it.
    #[inline]
    pub(in crate::storage::store) fn recorded(&mut self, now: Tick, urgency: Urgency, all: &mut Replicas) -> Pending {
        if self.open_since.is_none() && urgency == Urgency::RideAlong {
            all.riding.push_back((now + RIDE_ALONG_NS, self.of));
        }
        self.open_since.get_or_insert((now, Urgency::RideAlong));
        if urgency == Urgency::Now {
            self.expedite(self.open_pending, all);
        }
        self.open_pending
    }

    #[inline]
    fn expedite(&mut self, pending: Pending, all: &mut Replicas) {
        if let Some((_, urgency @ Urgency::RideAlong)) =
            self.open_since.as_mut().filter(|_| pending == self.open_pending)
        {
            *urgency = Urgency::Now;
            all.urgent.insert(self.of);
        }
    }

    /// Comes before each decision, as the records of one stay together.
    #[inline]
    pub(in crate::storage::store) fn seal_if_large(&mut self, draft: &Draft, all: &mut Replicas) {
        if self.open.bytes() >= ENTRY_BYTES {
            self.seal(draft);
            all.urgent.insert(self.of);
        }
    }

    pub(super) fn seal(&mut self, draft: &Draft) {
        let Some((since, _)) = self.open_since.take() else { return };
        let (proposal, outstanding) = if self.open.bytes() == 0 {
            (Proposal::Read(self.of), Outstanding::Read { is_confirmed: false })
        } else {
            self.open.seal(Summary::after(draft));
            let data = self.open.finish();
            self.sealed_bytes += data.len();
            (Proposal::Entry(self.of, data), Outstanding::Proposed)
        };
        self.proposals.push(proposal);
        self.outstanding.push_back((self.open_pending, since, outstanding));
        self.open_pending = self.open_pending.next();
    }

    pub(in crate::storage::store) fn has_open_messages(&self) -> bool {
        self.open.count() > 0
    }

    /// What is committed when all that was recorded so far is.
    fn pending(&self) -> Pending {
        let sealed = self.outstanding.back().map_or(Pending::NONE, |(pending, ..)| *pending);
        self.open_since.map_or(sealed, |_| self.open_pending)
    }

    /// Raft has given an entry its index.
    pub(super) fn appended(&mut self, id: EntryId, body: &Body<'_>) {
        if body.has_records() {
            let oldest = self.outstanding.iter_mut().find(|(.., outstanding)| *outstanding == Outstanding::Proposed);
            oldest.expect("a leader appends only the records that it has proposed").2 = Outstanding::Entry(id);
        }
    }

    /// An entry of its own is committed, which also answers the reads before it.
    pub(super) fn committed(&mut self, id: EntryId, bytes: usize) -> Durable {
        self.sealed_bytes -= bytes;
        loop {
            let (pending, since, outstanding) =
                self.outstanding.pop_front().expect("the entry was proposed in this tenure");
            if let Outstanding::Read { is_confirmed } = outstanding {
                self.overtaken_reads += usize::from(!is_confirmed);
                continue;
            }
            assert_eq!(outstanding, Outstanding::Entry(id), "entries are committed in the order of their proposal");
            self.prove(pending, since);
            self.pass_reads();
            return Durable::of_quorum(pending);
        }
    }

    fn confirm_read(&mut self) {
        let unconfirmed = Outstanding::Read { is_confirmed: false };
        if self.overtaken_reads > 0 {
            self.overtaken_reads -= 1;
        } else if let Some((.., read)) = self.outstanding.iter_mut().find(|(.., read)| *read == unconfirmed) {
            *read = Outstanding::Read { is_confirmed: true };
            self.pass_reads();
        }
    }

    fn pass_reads(&mut self) {
        while let Some(&(pending, since, Outstanding::Read { is_confirmed: true })) = self.outstanding.front() {
            self.prove(pending, since);
            self.outstanding.pop_front();
        }
    }

    /// The lease counts from the question, as the answers may have waited in a socket while this server was frozen.
    fn prove(&mut self, pending: Pending, since: Tick) {
        self.proof = Some(Durable::of_quorum(pending));
        self.lease_end = self.lease_end.max(since + DELIVERY_LEASE_NS);
    }

    /// The consumers that are to try again.
    fn renew(&mut self, now: Tick) -> BTreeSet<u32> {
        let proof = self.proof;
        let Some((_, since)) = self.renewal.take_if(|(renewal, _)| proof.is_some_and(|proof| proof.covers(*renewal)))
        else {
            return BTreeSet::new();
        };
        // One late answer may be that of a server that was frozen. Two show a slow group, which has to deliver too.
        let is_late = now - since >= 2 * DELIVERY_LEASE_NS;
        if !is_late || self.was_renewal_late {
            self.lease_end = now + DELIVERY_LEASE_NS;
        }
        self.was_renewal_late = is_late;
        std::mem::take(&mut self.paused)
    }

    /// Whether a consumer may deliver now. If not, it is woken when it may.
    fn may_deliver(&mut self, now: Tick, consumer: u32, all: &mut Replicas) -> bool {
        if !self.has_lease(now) {
            self.renewal = self.renewal.or_else(|| Some((self.recorded(now, Urgency::Now, all), now)));
            self.paused.insert(consumer);
        }
        self.has_lease(now)
    }

    pub(in crate::storage::store) fn has_lease(&self, now: Tick) -> bool {
        now < self.lease_end
    }

    /// See [`Store::has_room_for_consumer`].
    pub(super) fn has_room_for_consumer(&self, log: &Log, bytes: usize, former: usize) -> bool {
        // The log does not know of entries before the group appends them.
        let record = self.sealed_bytes + self.open.bytes() + bytes;
        log.has_space_for(SpaceClass::Growth { record, growth: bytes.saturating_sub(former) })
            && !self.has_exhausted_followers
    }

    /// The next consumer whose wait is over.
    pub(super) fn pop_proven(&mut self) -> Option<ConsumerKey> {
        pop_covered(&mut self.unproven, &self.proof?).map(|(_, key)| key)
    }

    /// Gives back memory that only work needs.
    pub(in crate::storage::store) fn rest(&mut self) {
        if self.open_since.is_none() {
            self.open = BodyBuilder::default();
        }
        self.proposals.shrink_to_fit();
        self.outstanding.shrink_to_fit();
        self.unproven.shrink_to_fit();
    }
}

impl super::Replica {
    /// The messages of the entries that are appended and not applied, and then those of the open one.
    pub(in crate::storage::store) fn uncommitted_messages(&self) -> impl Iterator<Item = Message<'_>> {
        let open = if let Role::Leader(leader) = &self.role { Some(leader.open.messages()) } else { None };
        let appended = self.unapplied().flat_map(|entry| Body::of(&entry.data).messages());
        appended.chain(open.into_iter().flatten()).map(|record| record.message)
    }
}

impl Store {
    /// A replica begins to decide, from its committed state. To its consumers that is a restart. Returns `false` if those
    /// need another call.
    ///
    /// # Panics
    /// If it has records that are not applied, or is no follower with a complete state.
    pub fn lead(&mut self, now: &Clock, of: StreamId) -> bool {
        let Some(open) = self.streams.open_consumers(&mut self.scratch, now, of) else { return false };
        self.replicas.serial += 1;
        let slot = self.streams.slot_mut(of).expect("a group has its replica");
        assert!(slot.is_follower(), "{of:?} is elected while it leads or gets a transfer");
        let replica = slot.replica.as_mut().expect("a follower is a replica");
        assert!(!replica.is_incomplete(), "{of:?} is elected during a transfer");
        assert!(!replica.unapplied().any(|entry| Body::of(&entry.data).has_records()), "{of:?} leads too early");
        let copy = replica.committed.copy(&slot.stream);
        replica.role = Role::Leader(Box::new(Leadership {
            of,
            open: BodyBuilder::default(),
            open_pending: Pending::first_of_tenure(self.replicas.serial),
            open_since: None,
            proposals: Vec::new(),
            outstanding: VecDeque::new(),
            overtaken_reads: 0,
            sealed_bytes: 0,
            proof: None,
            has_full_followers: false,
            has_exhausted_followers: false,
            unproven: VecDeque::new(),
            lease_end: now.tick() + DELIVERY_LEASE_NS,
            renewal: None,
            paused: BTreeSet::new(),
            was_renewal_late: false,
            stopped_below: 0,
            values: copy.values,
        }));
        (slot.consumers, slot.audience) = (open.consumers, open.audience);
        slot.draft.replace(Draft::new(&slot.stream));
        (slot.next_consumer, slot.doubtful) = (copy.next_consumer, copy.doubtful);
        slot.doubtful.review_acknowledged();
        if copy.may_owe_less {
            // A follower that owes other accounts would never get them. It settles them itself, or by a transfer.
            let mut owed = Vec::new();
            slot.stream.encode_owed(&mut owed);
            let leader = slot.replica.as_mut().and_then(|it| it.leader_mut()).expect("it has just begun to lead");
            leader.control(Kind::RaftMark, &owed);
            leader.recorded(now.tick(), Urgency::Now, &mut self.replicas);
            leader.seal(&slot.draft);
        }
        self.wake_stream(of);
        self.streams.enqueue_consumers(of);
        true
    }

    /// As [`Store::has_room_to_grow`], for the record of a consumer that has so many bytes, and replaces one with `former`.
    /// A majority of the stream's replicas needs that room too.
    #[must_use]
    pub(crate) fn has_room_for_consumer(&self, of: StreamId, bytes: usize, former: usize) -> bool {
        match self.streams.slot(of).and_then(|slot| slot.leader()) {
            Some(leader) => leader.has_room_for_consumer(&self.log, bytes, former),
            None => self.log.has_space_for(SpaceClass::Growth { record: bytes, growth: bytes.saturating_sub(former) }),
        }
    }

    /// Whether a consumer may deliver as far as its group is concerned. If not, it is woken when it may.
    pub(crate) fn has_delivery_lease(&mut self, now: &Clock, key: ConsumerKey) -> bool {
        let leader = self.streams.slot_mut(key.stream).and_then(|slot| slot.leader_mut());
        leader.is_none_or(|leader| leader.may_deliver(now.tick(), key.number, &mut self.replicas))
    }

    /// What an answer waits for that depends on `pending`. A leader may have been replaced without knowing, so its answer
    /// waits for an entry or a read that is proposed after the request.
    #[inline]
    pub fn confirmation(&mut self, now: &Clock, of: StreamId, pending: Pending) -> Pending {
        match self.streams.slot_mut(of).and_then(|slot| slot.leader_mut()) {
            Some(leader) => leader.recorded(now.tick(), Urgency::Now, &mut self.replicas),
            None => pending,
        }
    }

    /// How far the changes of a stream are committed: by its group if it leads one, else by the log.
    #[inline]
    #[must_use]
    pub fn proof_of(&self, of: StreamId) -> Option<Durable> {
        self.streams.slot(of).and_then(|slot| slot.leader()).map_or(self.commits.proof(), |leader| leader.proof)
    }

    /// Whether a change of a stream is committed.
    #[inline]
    #[must_use]
    pub fn is_committed(&self, of: StreamId, pending: Pending) -> bool {
        if pending.is_of_group() {
            self.proof_of(of).is_some_and(|proof| proof.covers(pending))
        } else {
            self.commits.is_flushed(pending)
        }
    }

    /// Whether more may be published to a stream as far as its group is concerned. See also [`Store::has_room`].
    #[inline]
    #[must_use]
    pub fn has_room_in(&self, of: StreamId) -> bool {
        self.uncommitted_bytes(of) < UNCOMMITTED_BYTES_MAX
    }

    /// Of the entries that a stream has proposed, if it leads a group.
    #[inline]
    pub(in crate::storage) fn uncommitted_bytes(&self, of: StreamId) -> usize {
        self.streams.slot(of).and_then(|slot| slot.leader()).map_or(0, |leader| leader.sealed_bytes)
    }

    /// How long the oldest records have waited that a publish to a stream would queue behind, in its log or its group.
    pub(crate) fn queue_age_ns(&self, now: &Clock, of: StreamId) -> i64 {
        let leader = self.streams.slot(of).and_then(|slot| slot.leader());
        let proposed = leader.and_then(|leader| leader.outstanding.front()).map(|(_, since, _)| *since);
        self.log.queued_since().into_iter().chain(proposed).min().map_or(0, |since| now.tick() - since)
    }
}

impl Replicator<'_> {
    /// A replica ceases to decide, if it does. What it has decided and is not applied yet may be committed all the same;
    /// nothing that waits for it is released any more.
    pub(crate) fn follow(&mut self, of: StreamId) {
        self.retire_consumers(of);
        let Some(slot) = self.streams.slot_mut(of).filter(|slot| slot.leader().is_some()) else { return };
        let replica = slot.replica.as_mut().expect("a leader is a replica");
        replica.role = Role::Follower;
        slot.meta.clone_from(&replica.committed.meta);
        slot.draft.replace(Draft::without_limits(&slot.stream));
        (slot.doubtful, slot.gathering, slot.matches, slot.purge) = Default::default();
    }

    /// If an entry is about to be written, the records that ride along in other groups share its frames and flushes.
    pub(crate) fn share_next_commit(&mut self, now: &Clock) {
        let limit = now.tick() + (RIDE_ALONG_NS - RIDE_NS_MIN);
        let writes = |slot: &StreamSlot| {
            !slot.stream.config().is_memory() && slot.leader().is_some_and(|leader| leader.open.bytes() > 0)
        };
        if self.replicas.riding.front().is_some_and(|(due, _)| *due <= limit)
            && self.replicas.urgent.iter().filter_map(|of| self.streams.slot(*of)).any(writes)
        {
            self.replicas.end_rides_due_by(self.streams, limit);
        }
    }

    /// Adds what leaders want proposed now, in order for each.
    pub(crate) fn take_proposals(&mut self, proposals: &mut Vec<Proposal>) {
        let is_writing = self.log.is_writing();
        self.replicas.urgent.retain(|of| {
            let Some(slot) = self.streams.slot_mut(*of) else { return false };
            let needs_log = !slot.stream.config().is_memory();
            let Some(leader) = slot.replica.as_mut().and_then(|replica| replica.leader_mut()) else { return false };
            let is_urgent = leader.open_since.is_some_and(|(_, urgency)| urgency == Urgency::Now);
            let waits = is_urgent && is_writing && needs_log && leader.open.bytes() > 0;
            if is_urgent && !waits {
                leader.seal(&slot.draft);
            }
            proposals.append(&mut leader.proposals);
            waits
        });
    }

    /// A quorum has confirmed the leader since its oldest [`Proposal::Read`] that was not confirmed yet.
    pub(crate) fn confirm_read(&mut self, now: &Clock, of: StreamId) {
        let Some(leader) = self.streams.slot_mut(of).and_then(|slot| slot.leader_mut()) else { return };
        leader.confirm_read();
        self.resume_deliveries(now, of);
    }

    /// Wakes the consumers that wait for the lease, if it has been renewed.
    pub(super) fn resume_deliveries(&mut self, now: &Clock, of: StreamId) {
        let Some(leader) = self.streams.replica_mut(of).leader_mut() else { return };
        for number in leader.renew(now.tick()) {
            self.streams.wake_consumer(ConsumerKey { stream: of, number });
            self.agenda.has_found = true;
        }
    }
}

impl Streams {
    /// While its followers are full, a leader behaves as on a full disk; while they are exhausted, as on one that has no
    /// room to grow.
    pub(crate) fn set_followers_full(&mut self, of: StreamId, are_full: bool, are_exhausted: bool) {
        if let Some(leader) = self.replica_mut(of).leader_mut() {
            (leader.has_full_followers, leader.has_exhausted_followers) = (are_full, are_exhausted);
        }
    }

    /// Has all replicas overwrite a message whose removal was just recorded.
    pub(in crate::storage::store) fn record_erasure(&mut self, of: StreamId, seq: u64) {
        let mut content = Vec::new();
        varint::put(&mut content, seq);
        self.replica_mut(of).leader_mut().expect("it has just decided").control(Kind::Mark, &content);
    }
}

impl Replicas {
    /// Every later leader will record the waits of consumers too. One that did not would leave outdated ones standing.
    pub(crate) fn allow_replicated_waits(&mut self) {
        self.may_record_waits = true;
    }

    /// The leaders that have something to propose.
    pub(crate) fn proposers(&self) -> impl ExactSizeIterator<Item = StreamId> {
        self.urgent.iter().copied()
    }

    /// Records that have ridden along for long enough are proposed next.
    pub(in crate::storage::store) fn end_rides(&mut self, streams: &mut Streams, now: &Clock) {
        self.end_rides_due_by(streams, now.tick());
    }

    /// Also drops the timers of records that have gone with an entry, so that those wake nobody.
    fn end_rides_due_by(&mut self, streams: &mut Streams, limit: Tick) {
        while let Some(&(due, of)) = self.riding.front() {
            let leader = streams.slot_mut(of).and_then(|slot| slot.leader_mut());
            let still_rides = |(since, _): (Tick, _)| since + RIDE_ALONG_NS <= due;
            match leader.filter(|leader| leader.open_since.is_some_and(still_rides)) {
                Some(_) if due > limit => return,
                Some(leader) => leader.expedite(leader.open_pending, self),
                None => {}
            }
            self.riding.pop_front();
        }
    }

    /// Whether [`Replicator::take_proposals`] has anything that does not wait for the log.
    pub(in crate::storage::store) fn has_proposals(&self, log: &Log, streams: &Streams) -> bool {
        let is_writing = log.is_writing();
        self.urgent.iter().filter_map(|of| streams.slot(*of)).any(|slot| {
            let needs_no_log = |leader: &Leadership| leader.open.bytes() == 0 || !leader.proposals.is_empty();
            !is_writing || slot.stream.config().is_memory() || slot.leader().is_some_and(needs_no_log)
        })
    }
}

impl Writer<'_> {
    /// Appends a record of a stream or set: to the open entry if it leads a group, else to the log.
    pub(in crate::storage::store) fn record_control(
        &mut self,
        now: &Clock,
        of: StreamId,
        kind: Kind,
        content: &[u8],
        urgency: Urgency,
    ) -> Pending {
        let Some(StreamSlot { replica: Some(replica), draft, .. }) = self.streams.slot_mut(of) else {
            return self.log.control(now, Some(of), kind, content, urgency);
        };
        let leader = replica.leader_mut().expect("only the leader of a group changes its stream");
        leader.seal_if_large(draft, self.replicas);
        leader.control(kind, content);
        leader.recorded(now.tick(), urgency, self.replicas)
    }

    /// What is committed when all that was recorded of a stream so far is.
    pub(in crate::storage::store) fn recorded_so_far(&self, of: StreamId) -> Pending {
        self.streams.slot(of).and_then(|slot| slot.leader()).map_or_else(|| self.log.pending(), Leadership::pending)
    }

    /// Somebody waits for a change of a stream: it does not ride along with a later commit.
    #[inline]
    pub(in crate::storage::store) fn expedite_commit(&mut self, of: StreamId, pending: Pending) {
        if !pending.is_of_group() {
            self.log.expedite(pending);
        } else if let Some(leader) = self.streams.slot_mut(of).and_then(|slot| slot.leader_mut()) {
            leader.expedite(pending, self.replicas);
        }
    }

    /// Has a consumer hear when this is committed.
    pub(in crate::storage::store) fn await_for_consumer(&mut self, key: ConsumerKey, pending: Pending) {
        match self.streams.slot_mut(key.stream).and_then(|slot| slot.leader_mut()) {
            Some(leader) => leader.unproven.push_back((pending, key)),
            None => self.commits.await_flush(key, pending),
        }
    }
}
