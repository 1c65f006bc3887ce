//! The groups of one log, and which of them a turn visits.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;

use super::backlog::LogBacklog;
use super::frame::{self, Fitness, Item, Sender};
use super::group::{Common, Context, Group, Load, Repairer};
use super::lineage::History;
use super::links::{Links, PIECE_BYTES_MAX};
use super::message::{Address, Body, Message};
use super::state::{Members, State};
use super::timing::STALL_NS;
use super::{Birth, Elections, Event, GroupId, Seat, Status, StepDownError, Transport};
use crate::base::clock::{Clock, Tick, Time};
use crate::base::cluster_version::ClusterVersion;
use crate::base::server_id::ServerId;
use crate::storage::log::{LogId, SpaceClass, StreamId};
use crate::storage::store::{Next, Proposal, Set, Store};
use crate::storage::stream;

/// Most transfers that a log sends at a time.
const TRANSFERS_MAX: usize = 2;
/// Most groups that timers and changes of links wake in one turn.
const WAKES_MAX: usize = 256;

/// The sizes that a simulation makes small. All servers have the same.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    /// Most bytes of applied entries that a log keeps for followers.
    pub(crate) cache_bytes: usize,
    /// A transfer is at most so many bytes, and one chunk, ahead of the follower's store.
    pub(crate) window_bytes: usize,
    /// Longer messages are cut into pieces. At most the default.
    pub(crate) piece_bytes: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self { cache_bytes: 64 << 20, window_bytes: 4 << 20, piece_bytes: PIECE_BYTES_MAX }
    }
}

/// The Raft groups of the replicas in one store.
///
/// A turn of the shard calls [`Groups::begin_turn`], lets the users of the store work, calls [`Groups::end_turn`], and
/// then [`Store::turn`]. After each call that takes the store, the [events](Groups::take_event) must reach those users before
/// they touch the store again.
#[derive(Debug)]
pub(crate) struct Groups {
    /// Known from [`Groups::start`] on.
    me: Option<ServerId>,
    common: Common,
    slots: BTreeMap<StreamId, Box<Slot>>,
    /// Replicas that take no part: all before the start, then those of a server with another name.
    dormant: BTreeMap<StreamId, State>,
    by_id: BTreeMap<GroupId, StreamId>,
    /// The streams that are [set aside](Groups::set_aside).
    aside: BTreeSet<StreamId>,
    /// To be visited in this turn.
    dirty: Vec<StreamId>,
    /// To be visited in the next turn.
    polled: BTreeSet<StreamId>,
    timers: BTreeSet<(Tick, StreamId)>,
    /// Those that want to begin a transfer, in order.
    awaiting_transfer: VecDeque<StreamId>,
    repairer: Repairer,
    /// Sums over the slots.
    cached_bytes: usize,
    transfers: usize,
    is_leaving: bool,
    backlog: LogBacklog,
    /// Of the last turn.
    now: Tick,
    again: bool,
    proposals: Vec<Proposal>,
}

#[derive(Debug)]
struct Slot {
    group: Group,
    is_dirty: bool,
    awaits_transfer: bool,
    armed: Option<Tick>,
    /// Its shares of the sums, as of its last visit.
    cached_bytes: usize,
    transfers: usize,
}

impl Groups {
    /// Finds the replicas of a store. `random` decides all chance, the boot id included.
    pub(crate) fn open(log: LogId, store: &Store, limits: Limits, mut random: fastrand::Rng) -> Self {
        let mut dormant = BTreeMap::new();
        for (of, replica) in store.streams().filter_map(|of| Some((of, store.replica(of)?))) {
            match State::decode(replica.state()) {
                Some(state) => _ = dormant.insert(of, state),
                None if replica.is_set_aside() => {}
                None => tracing::error!(
                    "JetStream: stream {} of log {} is not served here: its Raft state cannot be decoded; \
                     stop the server, and `leat store inspect` shows its name",
                    of.get(),
                    log.0
                ),
            }
        }
        let has_lineage = dormant.values().any(|state| !state.lineage.is_empty());
        let common = Common {
            links: Links::new(log, random.u64(..), limits.piece_bytes),
            limits,
            version: if has_lineage { ClusterVersion::HISTORIES } else { ClusterVersion::FIRST },
            random,
            events: VecDeque::new(),
            flushes: VecDeque::new(),
            turn: 0,
            taken_bytes: 0,
            is_stalled: false,
            announces_handovers: false,
            exhausted_until: None,
            free_transfers: 0,
            load: Load::NONE,
            has_advanced: false,
            elections: Elections::default(),
            values_times: BTreeMap::new(),
        };
        Self {
            me: None,
            common,
            slots: BTreeMap::new(),
            by_id: dormant.iter().map(|(of, state)| (state.id, *of)).collect(),
            dormant,
            aside: store.streams().filter(|of| store.streams.is_set_aside(*of)).collect(),
            dirty: Vec::new(),
            polled: BTreeSet::new(),
            timers: BTreeSet::new(),
            awaiting_transfer: VecDeque::new(),
            repairer: Repairer::default(),
            cached_bytes: 0,
            transfers: 0,
            is_leaving: false,
            backlog: LogBacklog::default(),
            now: Tick::MIN,
            again: false,
            proposals: Vec::new(),
        }
    }

    /// Sets `twins` aside, which leaves each group one replica.
    pub(crate) fn set_aside_at_start(&mut self, now: &Clock, store: &mut Store, twins: &[StreamId]) {
        assert!(self.me.is_none(), "no replica takes part yet");
        twins.iter().for_each(|of| self.set_aside(now, store, *of));
        self.by_id = self.dormant.iter().map(|(of, state)| (state.id, *of)).collect();
    }

    /// Before the start: whether a replica is the only member of its group, and knows of no later members than its twin.
    pub(crate) fn is_alone_since(&self, of: StreamId, (others, twin): (&Self, StreamId)) -> bool {
        self.dormant.get(&of).zip(others.dormant.get(&twin)).is_some_and(|(State { me, members, .. }, twin)| {
            members.all().eq([*me]) && members.version <= twin.members.version
        })
    }

    /// Takes a stream out of service for good, and a replica out of its group, without an event. It keeps its messages.
    pub(crate) fn set_aside(&mut self, now: &Clock, store: &mut Store, of: StreamId) {
        self.remove(of);
        self.aside.insert(of);
        store.set_aside(now, of);
    }

    /// The streams that are set aside.
    pub(crate) fn aside(&self) -> &BTreeSet<StreamId> {
        &self.aside
    }

    /// The cluster has this version, or a later one.
    pub(crate) fn raise_version(&mut self, now: &Clock, store: &mut Store, version: ClusterVersion) {
        if version >= ClusterVersion::WAITS {
            store.replicas.allow_replicated_waits();
        }
        if version >= ClusterVersion::TIERS {
            store.replicas.allow_tiers();
        }
        if version <= self.common.version {
            return;
        }
        self.common.version = version;
        self.review_format(now, store);
        let cx = context(now, store, &mut self.common);
        self.slots.values_mut().for_each(|slot| slot.group.record_lineage(&cx));
        Vec::from_iter(self.slots.keys().copied()).into_iter().for_each(|of| self.arm(of, now.tick()));
    }

    /// The server whose votes a replica holds.
    pub(crate) fn owner(&self, of: StreamId) -> Option<ServerId> {
        self.dormant.get(&of).map(|state| state.me).or(self.me)
    }

    /// The server that wrote a replica, for a store whose groups are not open. `None` if it is set aside.
    pub(crate) fn stored_owner(state: &[u8]) -> Option<ServerId> {
        State::decode(state).map(|state| state.me)
    }

    /// Lets the replicas take part, as those of this server. Only the first call counts.
    pub(crate) fn start(&mut self, now: &Clock, store: &mut Store, me: ServerId) {
        if self.me.is_some() {
            return;
        }
        self.me = Some(me);
        for (of, state) in std::mem::take(&mut self.dormant) {
            // The votes and entries of one server say nothing of another's.
            if state.me != me {
                self.dormant.insert(of, state);
            } else if let Some(group) = Group::open(&mut context(now, store, &mut self.common), of, state) {
                self.insert(of, group);
                self.arm(of, now.tick());
            }
        }
        if let Some(State { me: other, .. }) = self.dormant.values().next() {
            let count = self.dormant.len();
            tracing::error!(
                "JetStream: {count} replicas are not served: they belong to peer {other}; \
                 give this server the server_name that wrote the store, or an empty store if that server runs"
            );
        }
    }

    /// Creates this server's replica of a group, as an empty stream. All founders name the same `members`, of which the
    /// first campaigns at once. For [`Birth::Late`] they are any servers that may know the members.
    ///
    /// # Panics
    /// Before the start, or if the group has a replica here.
    #[expect(clippy::too_many_arguments, reason = "a group and its stream")]
    pub(crate) fn create(
        &mut self,
        now: &Clock,
        store: &mut Store,
        id: GroupId,
        members: &[ServerId],
        birth: Birth,
        config: stream::Config,
        meta: &[u8],
    ) -> StreamId {
        let me = self.me.expect("groups are created after the start");
        assert!(!self.by_id.contains_key(&id), "{id:?} has one replica in a log");
        let state = Group::first_state(id, me, members, birth);
        let (of, pending) = store.create_replica(now, config, meta, &state.encode(false));
        let group = Group::create(&mut context(now, store, &mut self.common), (of, pending), state, (members, birth));
        self.add(now, store, of, group);
        of
    }

    /// Makes a stream without a group the first replica of one, and its only voter. The other `servers` are learners.
    /// Returns `false` while the stream is not at rest: see [`Store::convert_to_replica`].
    pub(crate) fn convert(
        &mut self,
        now: &Clock,
        store: &mut Store,
        (of, id): (StreamId, GroupId),
        servers: &[ServerId],
        values: &Set,
    ) -> bool {
        let me = self.me.expect("groups are created after the start");
        assert!(!self.by_id.contains_key(&id), "{id:?} has one replica in a log");
        let state = State { members: Members::new(0, &[me], servers), ..Group::first_state(id, me, &[], Birth::Fresh) };
        let Some(pending) = store.convert_to_replica(now, of, &state.encode(false), values) else { return false };
        let group =
            Group::create(&mut context(now, store, &mut self.common), (of, pending), state, (&[me], Birth::Fresh));
        self.add(now, store, of, group);
        true
    }

    fn add(&mut self, now: &Clock, store: &mut Store, of: StreamId, group: Group) {
        self.by_id.insert(group.id(), of);
        self.insert(of, group);
        self.review_format(now, store);
        self.touch(of);
    }

    fn review_format(&self, now: &Clock, store: &mut Store) {
        if self.common.has_histories() && !self.by_id.is_empty() {
            store.replicas.allow_lineages(now);
        }
    }

    /// Forgets a group, without an event. The caller deletes its stream.
    pub(crate) fn remove(&mut self, of: StreamId) {
        // Of twins, one has the id.
        if let Some(id) = self.group_of(of).filter(|id| self.find(*id) == Some(of)) {
            self.by_id.remove(&id);
        }
        self.dormant.remove(&of);
        self.common.values_times.remove(&of);
        self.common.events.retain(|event| event.of() != of);
        let Some(slot) = self.slots.remove(&of) else { return };
        self.cached_bytes -= slot.cached_bytes;
        self.transfers -= slot.transfers;
        if let Some(due) = slot.armed {
            self.timers.remove(&(due, of));
        }
    }

    /// The replica of a group.
    pub(crate) fn find(&self, id: GroupId) -> Option<StreamId> {
        self.by_id.get(&id).copied()
    }

    /// The group of a replica.
    pub(crate) fn group_of(&self, of: StreamId) -> Option<GroupId> {
        self.group(of).map(Group::id).or_else(|| self.dormant.get(&of).map(|state| state.id))
    }

    /// Whether a replica is between [`Event::Leads`] and [`Event::Follows`].
    pub(crate) fn leads(&self, of: StreamId) -> bool {
        self.group(of).is_some_and(Group::serves)
    }

    /// Whether a replica has had no leader since [`Event::QuorumLost`].
    pub(crate) fn has_lost_quorum(&self, of: StreamId) -> bool {
        self.group(of).is_some_and(Group::has_lost_quorum)
    }

    /// The leader that a replica knows of.
    pub(crate) fn leader(&self, of: StreamId) -> Option<ServerId> {
        self.group(of)?.leader()
    }

    /// `None` also for a replica that takes no part, since it is of a server with another name.
    pub(crate) fn status(&self, now: &Clock, store: &Store, of: StreamId) -> Option<Status> {
        Some(self.group(of)?.status(now.tick(), store.replica(of)?, &self.common.links))
    }

    /// Whether a replica has a leader, votes, and has caught up, so that another server of its group may be stopped.
    pub(crate) fn is_current(&self, of: StreamId) -> bool {
        self.group(of).is_some_and(|group| group.is_current(&self.common.links))
    }

    /// The same for a member that need not vote.
    pub(crate) fn is_caught_up(&self, of: StreamId) -> bool {
        self.group(of).is_some_and(|group| group.is_caught_up(&self.common.links))
    }

    /// Those that are in effect at a replica.
    pub(crate) fn members(&self, of: StreamId) -> Option<&Members> {
        self.group(of).map(Group::members)
    }

    pub(crate) fn seat(&self, of: StreamId) -> Option<Seat> {
        self.group(of).map(Group::seat)
    }

    /// What a leader has committed, once the cluster has the version to compare that.
    pub(crate) fn history(&self, of: StreamId) -> Option<History> {
        self.group(of).filter(|_| self.common.has_histories()).map(Group::history)
    }

    pub(crate) fn term(&self, of: StreamId) -> Option<u64> {
        self.group(of).map(Group::term)
    }

    /// Whether a history is known to have all that a replica has committed.
    pub(crate) fn is_part_of(&self, of: StreamId, history: &History) -> bool {
        self.group(of).is_some_and(|group| group.is_part_of(history))
    }

    /// A group without messages has committed a value of this time. Of two histories, that with the later one goes on.
    pub(crate) fn date_values(&mut self, of: StreamId, time: Time) {
        let latest = self.common.values_times.entry(of).or_insert(time);
        *latest = time.max(*latest);
    }

    pub(crate) fn elections(&self) -> Elections {
        self.common.elections
    }

    /// Whether the log has replicas, and a disk that fails or stalls.
    pub(crate) fn is_stalled(&self) -> bool {
        self.common.is_stalled && !self.slots.is_empty()
    }

    /// Hands the lead to `preferred`, or to another voter if that cannot have it. [`Event::Yields`] and
    /// [`Event::Follows`] come in later turns.
    pub(crate) fn step_down(
        &mut self,
        now: &Clock,
        of: StreamId,
        preferred: Option<ServerId>,
    ) -> Result<(), StepDownError> {
        let slot = self.slots.get_mut(&of).ok_or(StepDownError::NotLeader)?;
        slot.group.step_down(now.tick(), &self.common.links, preferred)?;
        self.touch(of);
        Ok(())
    }

    /// Hands the lead to `successor` and to no other, if that one can have it now. Returns whether it does.
    pub(crate) fn hand_over(&mut self, now: &Clock, store: &Store, of: StreamId, successor: ServerId) -> bool {
        let mut members = self.status(now, store, of).into_iter().flat_map(|status| status.members);
        members.any(|member| member.id == successor && member.is_current && member.is_voter)
            && self.step_down(now, of, Some(successor)).is_ok()
    }

    /// Whether a replica leads, and is giving that up.
    pub(crate) fn has_handover(&self, of: StreamId) -> bool {
        self.group(of).is_some_and(Group::has_handover)
    }

    /// The users of a replica are busy until then, so the time that a handover gives them begins later.
    pub(crate) fn postpone_handover(&mut self, of: StreamId, until: Tick) {
        self.slots.get_mut(&of).into_iter().for_each(|slot| slot.group.postpone_handover(until));
    }

    /// Asks for [`Event::HandoverPlanned`] before each handover.
    pub(crate) fn announce_handovers(&mut self) {
        self.common.announces_handovers = true;
    }

    /// Answers that event. Without this the handover goes on after a second.
    pub(crate) fn continue_handover(&mut self, of: StreamId) {
        if let Some(slot) = self.slots.get_mut(&of) {
            slot.group.continue_handover();
            self.touch(of);
        }
    }

    /// Has a leader change the members until they are `voters`; the first of these is its preferred successor. It forgets
    /// the goal with its lead. Once a change for a goal is committed, goals with lower numbers have no effect.
    pub(crate) fn set_goal(&mut self, of: StreamId, number: u64, voters: &[ServerId]) {
        if self.slots.get_mut(&of).is_some_and(|slot| slot.group.set_goal(number, voters)) {
            self.touch(of);
        }
    }

    /// Adds members that never vote to the goal that has just been set.
    pub(crate) fn add_observers(&mut self, of: StreamId, observers: &[ServerId]) {
        self.slots.get_mut(&of).into_iter().for_each(|slot| slot.group.add_observers(observers));
    }

    /// Tells a replica of members that are known to be committed.
    pub(crate) fn learn_members(&mut self, now: &Clock, store: &mut Store, of: StreamId, members: Members) {
        let cx = &mut context(now, store, &mut self.common);
        if self.slots.get_mut(&of).is_some_and(|slot| slot.group.learn_members(cx, members)) {
            self.touch(of);
        }
    }

    /// Keeps a replica that the store had at its start from campaigning before [`Groups::confirm_members`], or before
    /// `until`. On volumes that were set back, former members could commit beside the present ones.
    pub(crate) fn await_members(&mut self, of: StreamId, until: Tick) {
        if let Some(end) = self.slots.get_mut(&of).and_then(|slot| slot.group.confirmation_deadline.as_mut()) {
            *end = until.max(*end);
        }
    }

    /// The members of a replica are those that its user expects.
    pub(crate) fn confirm_members(&mut self, of: StreamId) {
        if self.slots.get_mut(&of).is_some_and(|slot| slot.group.confirmation_deadline.take().is_some()) {
            self.touch(of);
        }
    }

    /// From now on this log leads only what no other can.
    pub(crate) fn hand_over_all(&mut self) {
        self.is_leaving = true;
    }

    /// Whether [`Groups::hand_over_all`] has been called.
    pub(crate) fn is_leaving(&self) -> bool {
        self.is_leaving
    }

    /// Whether [`Groups::hand_over_all`] has left something to do.
    pub(crate) fn is_handing_over(&self) -> bool {
        self.is_leaving && self.slots.values().any(|slot| slot.group.can_hand_over(self.now, &self.common.links))
    }

    /// The oldest event that was not taken yet.
    pub(crate) fn take_event(&mut self) -> Option<Event> {
        self.common.events.pop_front()
    }

    /// Bytes of applied entries that are kept for followers.
    pub(crate) fn cached_bytes(&self) -> usize {
        self.cached_bytes
    }

    /// Frames can now, or can no longer, be sent to a server.
    pub(crate) fn link_changed(&mut self, now: &Clock, store: &mut Store, server: ServerId, is_up: bool) {
        self.common.links.set_up(server, is_up);
        self.spread_changes(now, store);
    }

    /// Takes a frame, or [the part of one](super::split) that is for this log. What is malformed is ignored, and so are
    /// messages for groups that are not here: a replica speaks first when it appears.
    pub(crate) fn receive(&mut self, now: &Clock, store: &mut Store, from: ServerId, frame: &[u8]) {
        let Some((sender, items)) = frame::parse(frame) else { return };
        self.common.links.hear(now.tick(), from, sender);
        self.spread_changes(now, store);
        for (item, _) in items {
            let decoded = match item {
                Item::Pulse(_) => continue,
                Item::Message { place, bytes } => Message::decode(place, bytes, Bytes::copy_from_slice),
                Item::Piece { place, total, offset, bytes } => {
                    let whole = self.common.links.assemble((from, sender.log), (total, offset), bytes);
                    whole.and_then(|whole| Message::decode(place, &whole, |data| whole.slice_ref(data)))
                }
            };
            if let Some((address, message)) = decoded {
                self.deliver(now, store, address, (from, sender), message);
            }
        }
    }

    /// Acts on the frames, flushes and timers since the last turn: commits, and changes of leaders.
    pub(crate) fn begin_turn(&mut self, now: &Clock, store: &mut Store) {
        self.now = now.tick();
        self.common.links.watch(now.tick(), !self.slots.is_empty());
        if self.slots.is_empty() {
            return;
        }
        self.spread_changes(now, store);
        while let Some((_, _, of)) =
            self.common.flushes.front().copied().filter(|(due, ..)| store.commits.is_flushed(*due))
        {
            self.common.flushes.pop_front();
            self.touch(of);
        }
        self.review_fitness(now.tick(), store);
        std::mem::take(&mut self.polled).into_iter().for_each(|of| self.touch(of));
        for _ in 0..WAKES_MAX {
            let Some((due, of)) = self.timers.first().copied().filter(|(due, _)| *due <= now.tick()) else { break };
            self.timers.remove(&(due, of));
            self.slots.entry(of).and_modify(|slot| slot.armed = None);
            self.touch(of);
        }
        self.visit_dirty(now, store);
        self.common.has_advanced = false;
    }

    /// Proposes what the users have decided, and sends what the turn has made.
    pub(crate) fn end_turn(&mut self, now: &Clock, store: &mut Store, transport: &mut impl Transport) -> Next {
        if self.slots.is_empty() {
            self.common.flushes.clear();
            return Next { again: self.common.links.flush(transport), deadline: None };
        }
        let group_of = |of| self.slots.get(&of).map(|slot| &slot.group);
        let repair = self.repairer.go_on(&mut context(now, store, &mut self.common), group_of);
        let mut proposals = std::mem::take(&mut self.proposals);
        store.replicator().share_next_commit(now);
        store.replicator().take_proposals(&mut proposals);
        for proposal in proposals.drain(..) {
            let (Proposal::Entry(of, _) | Proposal::Read(of)) = proposal;
            let Some(slot) = self.slots.get_mut(&of) else { continue };
            match proposal {
                Proposal::Entry(_, data) => {
                    self.common.load.add(now.tick(), data.len());
                    slot.group.propose(self.common.turn, data);
                }
                Proposal::Read(_) => slot.group.ask_read(self.common.turn),
            }
            self.touch(of);
        }
        self.proposals = proposals;
        self.visit_dirty(now, store);
        self.shrink_cache();
        self.common.turn += 1;
        let stall = self.stalled_at(store).filter(|_| !self.common.is_stalled);
        let common = &mut self.common;
        let again = common.links.flush(transport) | std::mem::take(&mut self.again);
        let deadlines =
            [self.timers.first().map(|(due, _)| *due), common.links.deadline(), stall, common.exhausted_until, repair];
        Next {
            again: again || common.has_advanced || !common.events.is_empty(),
            deadline: deadlines.into_iter().flatten().min(),
        }
    }

    /// Nothing has happened for a while: gives back the memory of buffers.
    pub(crate) fn rest(&mut self) {
        self.common.links.rest();
        self.common.flushes.shrink_to_fit();
        self.dirty.shrink_to_fit();
        self.proposals.shrink_to_fit();
    }

    fn group(&self, of: StreamId) -> Option<&Group> {
        self.slots.get(&of).map(|slot| &slot.group)
    }

    fn insert(&mut self, of: StreamId, group: Group) {
        let slot = Slot { group, is_dirty: false, awaits_transfer: false, armed: None, cached_bytes: 0, transfers: 0 };
        self.slots.insert(of, Box::new(slot));
    }

    fn deliver(
        &mut self,
        now: &Clock,
        store: &mut Store,
        Address { group: id, epoch }: Address,
        from: (ServerId, Sender),
        message: Message,
    ) {
        if let Body::Repair(round, repair) = message.body {
            let group = self.find(id).and_then(|of| self.slots.get(&of)).map(|slot| &slot.group);
            let cx = &mut context(now, store, &mut self.common);
            return self.repairer.receive(cx, (id, group), (from.0, from.1.log), (round, repair));
        }
        let Some(of) = self.find(id) else { return };
        if epoch > 0 || message.has_lineage() {
            // The sender has learned of that sooner.
            self.raise_version(now, store, ClusterVersion::HISTORIES);
        }
        if let Some(slot) = self.slots.get_mut(&of) {
            slot.group.receive(&mut context(now, store, &mut self.common), from, epoch, message);
            self.touch(of);
        }
    }

    /// Tells the groups what has happened to the links. Their visits go by the timers, so they spread over turns.
    fn spread_changes(&mut self, now: &Clock, store: &mut Store) {
        for change in self.common.links.take_changes() {
            let cx = &mut context(now, store, &mut self.common);
            let slots = self.slots.iter_mut();
            let concerned = slots.filter_map(|(of, slot)| slot.group.link_changed(cx, change).then_some(*of));
            concerned.collect::<Vec<_>>().into_iter().for_each(|of| self.arm(of, now.tick()));
        }
    }

    fn review_fitness(&mut self, now: Tick, store: &mut Store) {
        self.backlog.review(now, store, self.common.flushes.iter().map(|(.., of)| *of));
        let is_slow = self.stalled_at(store).is_some_and(|due| due <= now);
        self.common.is_stalled = is_slow || store.log().fault().is_some();
        self.common.exhausted_until.take_if(|until| *until <= now);
        let fitness = match store.replicator().is_full_for_entries() {
            _ if self.common.is_stalled || self.is_leaving => Fitness::Unfit,
            _ if self.common.exhausted_until.is_some() => Fitness::Exhausted,
            true if store.log().has_space_for(SpaceClass::GrowthWithMargin) => Fitness::Full,
            true => Fitness::Exhausted,
            false => Fitness::Fit,
        };
        if fitness == self.common.links.fitness() {
            return;
        }
        self.common.links.set_fitness(fitness);
        let is_fit = fitness == Fitness::Fit;
        let leaders = self.slots.iter().filter(|(_, slot)| !is_fit && slot.group.leader() == self.me);
        leaders.map(|(of, _)| *of).collect::<Vec<_>>().into_iter().for_each(|of| self.arm(of, now));
    }

    /// When the oldest flush has taken too long. After a long turn it may only just have been asked for. A write that no
    /// group has asked for counts once it holds one up, and until it ends. If it always counted, the writes that follow an
    /// election would pass the lead around for ever where all disks are slow.
    fn stalled_at(&self, store: &Store) -> Option<Tick> {
        let flush = self.common.flushes.front().map(|(_, since, _)| self.backlog.excuse(*since));
        let blocked = store.blocked_since().filter(|_| self.common.is_stalled || store.replicas.are_held_up());
        let due = flush.into_iter().chain(blocked).min()? + STALL_NS;
        Some(if self.common.is_stalled { due } else { due.max(self.common.links.excused_until()) })
    }

    fn touch(&mut self, of: StreamId) {
        if self.slots.get_mut(&of).is_some_and(|slot| !std::mem::replace(&mut slot.is_dirty, true)) {
            self.dirty.push(of);
        }
    }

    /// Makes sure of a visit by `due`. A timer is never moved back: a visit that comes too early sets it anew, which is
    /// cheaper than moving it with each message.
    fn arm(&mut self, of: StreamId, due: Tick) {
        let slot = self.slots.get_mut(&of).filter(|slot| slot.armed.is_none_or(|armed| due < armed));
        let Some(slot) = slot else { return };
        if let Some(before) = slot.armed.replace(due) {
            self.timers.remove(&(before, of));
        }
        self.timers.insert((due, of));
    }

    fn visit_dirty(&mut self, now: &Clock, store: &mut Store) {
        let mut dirty = std::mem::take(&mut self.dirty);
        dirty.drain(..).for_each(|of| self.visit(now, store, of, 0));
        (self.dirty, self.common.taken_bytes) = (dirty, 0);
        while self.transfers < TRANSFERS_MAX
            && let Some(of) = self.awaiting_transfer.pop_front()
        {
            self.slots.entry(of).and_modify(|slot| slot.awaits_transfer = false);
            self.visit(now, store, of, TRANSFERS_MAX - self.transfers);
        }
    }

    /// The group may begin so many transfers.
    fn visit(&mut self, now: &Clock, store: &mut Store, of: StreamId, transfers: usize) {
        let Some(slot) = self.slots.get_mut(&of) else { return };
        (slot.is_dirty, self.common.free_transfers) = (false, transfers);
        let wants = slot.group.visit(&mut context(now, store, &mut self.common));
        let (cached_bytes, transfers) = (slot.group.cached_bytes(), slot.group.transfers_under_way());
        self.cached_bytes = self.cached_bytes - std::mem::replace(&mut slot.cached_bytes, cached_bytes) + cached_bytes;
        self.transfers = self.transfers - std::mem::replace(&mut slot.transfers, transfers) + transfers;
        if wants.transfer && !std::mem::replace(&mut slot.awaits_transfer, true) {
            self.awaiting_transfer.push_back(of);
        }
        if wants.again || wants.polls {
            self.polled.insert(of);
            self.again |= wants.again;
        }
        match wants.deadline {
            Some(due) => self.arm(of, due),
            None => slot.armed.take().into_iter().for_each(|due| _ = self.timers.remove(&(due, of))),
        }
    }

    /// Drops a quarter of the cached entries when they are too many: from the groups that have most, and last from those
    /// that send a transfer.
    fn shrink_cache(&mut self) {
        let limit = self.common.limits.cache_bytes;
        if self.cached_bytes <= limit {
            return;
        }
        let mut slots = self.slots.values_mut().filter(|slot| slot.cached_bytes > 0).collect::<Vec<_>>();
        slots.sort_by_key(|slot| (slot.transfers > 0, Reverse(slot.cached_bytes)));
        for slot in slots {
            let excess = self.cached_bytes.saturating_sub(limit - limit / 4);
            slot.group.shrink_cache_to(slot.cached_bytes.saturating_sub(excess));
            let left = slot.group.cached_bytes();
            self.cached_bytes = self.cached_bytes - std::mem::replace(&mut slot.cached_bytes, left) + left;
        }
    }
}

fn context<'a>(clock: &'a Clock, store: &'a mut Store, common: &'a mut Common) -> Context<'a> {
    Context { clock, now: clock.tick(), store, common }
}
