//! Replicas: streams whose records go through a Raft group. The store knows terms and indexes; who leads and what is
//! committed it is told by [`crate::storage::replication`].
//!
//! **The leader decides, and its records are replicated.** On the leader a protocol uses the stream as any other. What would
//! be appended to the log gathers in an *entry* instead (`leading.rs`, `entry.rs`): messages, removals, records of
//! consumers, configurations, values. Each replica writes an entry once, as one transaction of ordinary runs, so these
//! runs are the group's log and the stream at once (`records.rs`).
//!
//! **Nothing is undone.** An entry is applied when it is committed and its messages are flushed here (`applying.rs`).
//! Until then it is in memory, and no index points to its runs; an entry that another leader replaces leaves only
//! garbage. Draft, consumers and values run ahead of their records, so only the leader has them, beside the
//! [`Committed`] ones that each replica has. Losing the lead drops them.
//!
//! **Applied entries are not read again.** A follower that needs any which the leader no longer has in memory gets a
//! *transfer* (`transfer.rs`). So cleaning owes the group nothing but the segments of entries that are not applied.
//!
//! **A stream without a group** can become the first replica of one, with all that it has (`conversion.rs`).
//!
//! **Damaged messages** are fetched by their numbers from other replicas (`repair.rs`).
//!
//! **A replica in memory** records only its creation and its Raft state. It is empty after each start.

mod applying;
mod aside;
mod committed;
mod conversion;
mod entry;
mod leading;
mod provisional;
mod records;
pub(super) mod repair;
pub(super) mod stranded;
mod tenure;
mod transfer;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

pub(super) use self::committed::Committed;
use self::entry::Body;
pub use self::entry::{EntryId, RECORDS, RaftEntry};
pub(super) use self::leading::Leadership;
pub use self::leading::Proposal;
pub(super) use self::records::{Recovery, restore};
use self::tenure::OpenConsumers;
pub use self::transfer::{Chunk, Incoming, Outgoing, Received};
use super::agenda::Agenda;
use super::consumer_replay::growth_by;
use super::format_state::FormatState;
use super::streams::Streams;
use super::{Notice, Store, StreamSlot, decode_meta, encode_meta};
use super::{Set, key_values};
use crate::base::clock::{Clock, Tick, Time};
use crate::storage::consumer::Consumer;
use crate::storage::log::{
    Format, Kind, Log, Outcome, Pending, PlacedRun, RequestId, SegmentNo, SpaceClass, StreamId, Transaction, Urgency,
};
use crate::storage::rules::{Rule, broken};
use crate::storage::stream::{self, Durability, Stream};

/// After a failure, the format is raised again after as long as it has been needed, within these bounds.
const RAISE_RETRY_NS_MIN: i64 = 100_000_000;
const RAISE_RETRY_NS_MAX: i64 = 2_000_000_000;
/// With so much room a log is not full, whatever it has refused.
const LACKING_BYTES_MAX: usize = 1 << 20;

/// What a stream has as a member of a Raft group.
#[derive(Debug, Default)]
pub struct Replica {
    /// See [`Replicator::save_replica_state`].
    state: Box<[u8]>,
    applied: EntryId,
    /// The entries after that, without a gap.
    unapplied: VecDeque<Unapplied>,
    /// The highest index that is known to be committed.
    commit: u64,
    pub(super) committed: Committed,
    role: Role,
    /// While it is elected, and does not decide yet.
    opening: Option<Box<OpenConsumers>>,
    /// While it [is incomplete](Replica::is_incomplete): the lowest index that a transfer may bring it to.
    awaits_transfer: Option<u64>,
    /// Runs of entries that it does not have may lie behind those of the last one that it has.
    has_stray_runs: bool,
    is_divergence_reported: bool,
    may_have_lost: bool,
    /// The latest entry that opening the store has found a commit of, whether or not the entry was there.
    recorded_commit: EntryId,
    /// Of a replica in memory: the configuration that it begins with after a start, as in a record.
    base: Box<[u8]>,
}

/// The Raft state and the committed values of a replica, for tools.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ReplicaRecords {
    pub(crate) state: Vec<u8>,
    pub(crate) values: Vec<(Vec<u8>, Vec<u8>)>,
}

/// How far a replica has come, for tools.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize)]
pub(crate) struct Progress {
    /// The index of the last entry that it has applied, and its term.
    pub(crate) applied: u64,
    pub(crate) term: u64,
    /// The entries after that. Its group may have committed them.
    pub(crate) unapplied: u64,
    /// See [`Replica::is_incomplete`].
    pub(crate) incomplete: bool,
}

#[derive(Debug, Default)]
enum Role {
    #[default]
    Follower,
    Leader(Box<Leadership>),
    /// A transfer changes the stream as if it had no group, through a draft without limits.
    Receiver,
}

#[derive(Debug)]
struct Unapplied {
    entry: RaftEntry,
    /// What its runs are known by, until they are flushed.
    transaction: Option<Transaction>,
    /// Where its messages are; `None` until those are flushed.
    runs: Option<Vec<PlacedRun>>,
    /// It has taken the place of other entries, replaced or lost, whose runs may have the same numbers.
    replaces: bool,
}

/// The part of some entries that a follower may append.
#[derive(Clone, Copy, Debug)]
pub struct Fitting {
    /// So many, from the first on.
    pub count: usize,
    /// What the next one lacks, if there is one.
    pub lack: Option<Lack>,
}

/// What a follower has too little of to append an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lack {
    /// For the entry itself, on the disk or among the writes under way.
    Space,
    /// For its consumers in later checkpoints.
    RoomToGrow,
}

/// What the replicas of a store share.
#[derive(Debug, Default)]
pub(crate) struct Replicas {
    /// Segments with messages of entries that are not applied, and how many runs those are.
    pinned: BTreeMap<SegmentNo, u32>,
    /// The oldest segment that has ceased to be pinned since cleaning has last looked.
    pub(super) unpinned: Option<SegmentNo>,
    /// The sum of all [`StreamSlot::unapplied_bytes`].
    pub(super) unapplied_bytes: u64,
    /// Leaders with something to propose at once, or as soon as the log is free.
    urgent: BTreeSet<StreamId>,
    /// Leaders whose records ride along, by when those are due. They may have gone with an earlier entry.
    riding: VecDeque<(Tick, StreamId)>,
    /// [Provisional](provisional) consumers, by when it is decided whether to record them.
    provisional: VecDeque<(Tick, super::ConsumerKey)>,
    /// The size of entries that have found no space, until there is.
    lacking_bytes: usize,
    /// See [`Replicas::allow_replicated_waits`].
    pub(super) may_record_waits: bool,
    /// All servers of the cluster can read entries that name objects of an archive.
    pub(super) knows_tiers: bool,
    /// For the first object that is planned here. That can wait, so the log goes on writing meanwhile.
    pub(super) tier_format: FormatState,
    /// What former leaders have left to be freed.
    retired: Vec<OpenConsumers>,
    /// Counts elections.
    serial: u64,
    /// Whether replicas are allowed. Earlier versions would serve entries that were never committed.
    format: FormatState,
    /// The format that they need, and the last one that was asked for.
    needed_format: Format,
    asked_format: Format,
    /// When that was first needed.
    format_needed_at: Option<Tick>,
}

/// What a Raft group does to its replica without applying anything: proposals, entries and states.
pub(crate) struct Replicator<'a> {
    replicas: &'a mut Replicas,
    log: &'a mut Log,
    streams: &'a mut Streams,
    agenda: &'a mut Agenda,
}

fn bytes_of(entries: &VecDeque<Unapplied>) -> u64 {
    entries.iter().map(|unapplied| unapplied.entry.data.len() as u64).sum()
}

impl Replica {
    /// Whether an entry that is not applied changes one of its values.
    pub(crate) fn has_unapplied_values(&self) -> bool {
        self.unapplied_values().next().is_some()
    }

    /// A value as all entries leave it, also those that are not applied: they may have been committed before a crash.
    pub(crate) fn latest_value(&self, key: &[u8]) -> Option<Vec<u8>> {
        let mut values = Set::from_iter(self.committed.values.get(key).map(|value| (key, value)));
        self.unapplied_values().for_each(|record| _ = key_values::apply(&mut values, record, &mut |_| ()));
        values.get(key).map(<[u8]>::to_vec)
    }

    fn unapplied_values(&self) -> impl Iterator<Item = &[u8]> {
        let controls = self.unapplied().flat_map(|entry| Body::of(&entry.data).controls());
        controls.filter(|it| it.kind == Kind::Protocol).map(|it| it.content)
    }

    /// The time of the last flushed message that is not applied.
    pub(crate) fn last_unapplied_time(&self) -> Option<Time> {
        self.unapplied_runs().map(|run| run.last_time).max()
    }

    fn new(config: &stream::Config, meta: &[u8], state: &[u8]) -> Box<Self> {
        let base = if config.is_memory() { encode_meta(config, meta).into() } else { Box::default() };
        Box::new(Self { state: state.into(), committed: Committed::new(meta), base, ..Self::default() })
    }

    /// What was [saved](Replicator::save_replica_state) last.
    #[must_use]
    pub fn state(&self) -> &[u8] {
        &self.state
    }

    /// See [`Store::set_aside`].
    #[must_use]
    pub fn is_set_aside(&self) -> bool {
        self.state.is_empty()
    }

    /// The last entry that the stream has gone through. That it was committed is recorded without a flush of its own, so
    /// a crash may set this back.
    #[must_use]
    pub fn applied(&self) -> EntryId {
        self.applied
    }

    /// The entries after that.
    pub fn unapplied(&self) -> impl DoubleEndedIterator<Item = &RaftEntry> + ExactSizeIterator {
        self.unapplied.iter().map(|unapplied| &unapplied.entry)
    }

    /// Whether its stream is in no state of the group, as during a transfer. It takes no entries, and cannot lead.
    #[must_use]
    pub fn is_incomplete(&self) -> bool {
        self.awaits_transfer.is_some()
    }

    #[cfg(test)]
    pub(crate) fn owes_more(&self) -> bool {
        self.committed.owes_more
    }

    /// Whether opening the store has found a sign that entries or states are lost which had been flushed. The entries of
    /// a stream in memory never were.
    #[must_use]
    pub fn may_have_lost(&self) -> bool {
        self.may_have_lost
    }

    /// The latest entry that it had applied before the store was opened, as far as the log tells. Behind damage that is
    /// later than the entries that it has.
    #[must_use]
    pub fn recorded_commit(&self) -> EntryId {
        self.recorded_commit
    }

    /// Whether it decides: between [`Store::lead`] and [`Replicator::follow`].
    #[must_use]
    pub fn is_leading(&self) -> bool {
        matches!(self.role, Role::Leader(_))
    }

    #[inline]
    pub(super) fn leader_mut(&mut self) -> Option<&mut Leadership> {
        if let Role::Leader(leader) = &mut self.role { Some(leader) } else { None }
    }

    /// The entry at an index, from the applied one on.
    fn id_at(&self, index: u64) -> Option<EntryId> {
        let place = usize::try_from(index.checked_sub(self.applied.index)?).ok()?;
        place.checked_sub(1).map_or(Some(self.applied), |place| Some(self.unapplied.get(place)?.entry.id))
    }

    /// The notice for the entries from the first one that the group has gone on without, if they have messages.
    pub(crate) fn dropped_tail(&self, stream: StreamId, is_replaced: impl Fn(EntryId) -> bool) -> Option<Notice> {
        let tail = self.unapplied().skip_while(|entry| !is_replaced(entry.id));
        let spans = tail.filter_map(|entry| Body::of(&entry.data).span());
        let (first, last) = spans.reduce(|(first, _), (_, last)| (first, last))?;
        Some(Notice::TailDropped { stream, first, last })
    }

    /// Takes out the entries from an index on that is not applied.
    fn truncate(&mut self, index: u64) -> VecDeque<Unapplied> {
        self.unapplied.split_off((index - self.applied.index - 1) as usize)
    }

    /// Whether an entry that is appended now, in place of those, [replaces](Unapplied::replaces) any.
    fn take_replaces(&mut self, replaced: &VecDeque<Unapplied>) -> bool {
        std::mem::take(&mut self.has_stray_runs) || !replaced.is_empty()
    }

    /// By how many bytes an entry makes its consumers larger.
    fn growth_by(&self, body: &Body<'_>) -> usize {
        let of_consumers = body.controls().filter(|control| control.kind == Kind::Consumer);
        of_consumers.map(|control| growth_by(&self.committed.consumers, control.content)).sum()
    }

    /// The runs of all entries that are not applied.
    pub(super) fn unapplied_runs(&self) -> impl Iterator<Item = &PlacedRun> {
        self.unapplied.iter().flat_map(|unapplied| unapplied.runs.iter().flatten())
    }
}

impl StreamSlot {
    /// A new replica's. Its publishes are never acknowledged early.
    fn of_replica(of: StreamId, config: stream::Config, meta: &[u8], state: &[u8]) -> Box<Self> {
        let durability = if config.is_memory() { Durability::Memory } else { Durability::Flushed };
        let config = stream::Config { durability, ..config };
        let replica = Replica::new(&config, meta, state);
        let mut slot = Self::new(Stream::new(config, of), meta);
        slot.replica = Some(replica);
        slot
    }

    /// Makes an ordinary stream of what a replica has committed, if it is one.
    pub(super) fn leave_group(&mut self) -> Option<(Progress, ReplicaRecords)> {
        let replica = self.replica.take()?;
        let state = replica.state().to_vec();
        let (EntryId { term, index }, incomplete) = (replica.applied, replica.is_incomplete());
        (self.consumers, self.next_consumer) = (replica.committed.consumers, replica.committed.next_consumer);
        let progress = Progress { applied: index, term, unapplied: replica.unapplied.len() as u64, incomplete };
        Some((
            progress,
            ReplicaRecords {
                state,
                values: replica.committed.values.iter().map(|(key, value)| (key.to_vec(), value.to_vec())).collect(),
            },
        ))
    }

    /// Whether other replicas may repair it.
    pub(super) fn has_group(&self) -> bool {
        self.replica.as_ref().is_some_and(|replica| !replica.is_set_aside())
    }

    /// Whether its draft is of no use: it is a replica that neither leads nor gets a transfer.
    #[inline]
    pub(super) fn is_follower(&self) -> bool {
        self.replica.as_ref().is_some_and(|replica| matches!(replica.role, Role::Follower))
    }

    #[inline]
    pub(super) fn leader(&self) -> Option<&Leadership> {
        if let Role::Leader(leader) = &self.replica.as_ref()?.role { Some(leader) } else { None }
    }

    #[inline]
    pub(super) fn leader_mut(&mut self) -> Option<&mut Leadership> {
        self.replica.as_mut()?.leader_mut()
    }

    /// What the entries that are not applied add to its snapshot.
    pub(super) fn unapplied_bytes(&self) -> u64 {
        let on_disk = self.replica.as_ref().filter(|_| !self.stream.config().is_memory());
        on_disk.map_or(0, |replica| bytes_of(&replica.unapplied))
    }

    /// Whether nothing that happens to it is recorded, neither in the log nor in entries.
    pub(super) fn is_unrecorded(&self) -> bool {
        self.stream.config().is_memory() && self.replica.is_none()
    }
}

impl Replicas {
    pub(super) fn pin(&mut self, run: &PlacedRun) {
        *self.pinned.entry(run.position.segment()).or_default() += 1;
    }

    fn unpin(&mut self, run: &PlacedRun) {
        let segment = run.position.segment();
        let count = self.pinned.get_mut(&segment).expect("the runs of entries are pinned until they are applied");
        *count -= 1;
        if *count == 0 {
            self.pinned.remove(&segment);
            self.unpinned = Some(self.unpinned.map_or(segment, |oldest| oldest.min(segment)));
        }
    }

    /// Whether a segment has messages that no stream knows of yet.
    pub(super) fn pins(&self, segment: SegmentNo) -> bool {
        self.pinned.contains_key(&segment) && !broken(Rule::UnappliedCleaned)
    }

    pub(crate) fn allow_tiers(&mut self) {
        self.knows_tiers = true;
    }

    /// Raises the format before the state of a stream with archived messages is written.
    fn allow_tier_of(&mut self, now: &Clock, stream: &Stream) {
        stream.tier().into_iter().for_each(|_| self.need_format(now, Format::Tiered));
    }

    pub(super) fn need_format(&mut self, now: &Clock, format: Format) {
        if format > self.needed_format {
            (self.needed_format, self.format_needed_at) = (format, Some(now.tick()));
            if !matches!(self.format, FormatState::Raising(_)) {
                self.format = FormatState::Due(now.tick());
            }
        }
    }

    fn raising_since(&self) -> Option<Tick> {
        self.format_needed_at.filter(|_| self.format != FormatState::Raised)
    }

    /// Takes the outcome of a request. Returns whether that was the one to raise the format.
    pub(super) fn completed(&mut self, now: &Clock, id: RequestId, outcome: &Outcome) -> bool {
        if self.tier_format.completed(id, outcome, now.tick() + RAISE_RETRY_NS_MAX) {
            return true;
        }
        let needed_for = self.format_needed_at.map_or(0, |since| now.tick() - since);
        let is_own =
            self.format.completed(id, outcome, now.tick() + needed_for.clamp(RAISE_RETRY_NS_MIN, RAISE_RETRY_NS_MAX));
        if self.format == FormatState::Raised && self.asked_format < self.needed_format {
            self.format = FormatState::Due(now.tick());
        }
        is_own
    }

    /// When the format is to be raised, records that ride along are to be proposed, or consumers to be recorded.
    pub(super) fn deadline(&self) -> Option<Tick> {
        let format = if let FormatState::Due(due) = self.format { Some(due) } else { None };
        let (riding, provisional) = (self.riding.front().map(|it| it.0), self.provisional.front().map(|it| it.0));
        [format, riding, provisional].into_iter().flatten().min()
    }

    /// Raises the format before anything else is written: earlier versions cannot read the states that follow.
    pub(crate) fn allow_lineages(&mut self, now: &Clock) {
        self.need_format(now, Format::Lineages);
    }

    /// Entries that will never be applied.
    fn discard(&mut self, log: &mut Log, entries: VecDeque<Unapplied>) {
        for run in entries.into_iter().flat_map(|unapplied| unapplied.runs).flatten() {
            self.unpin(&run);
            log.dead(run.position.segment(), run.content_bytes.into());
        }
    }

    /// Whether a replica waits while the log is blocked: for the format, or as a leader with something to propose.
    pub(crate) fn are_held_up(&self) -> bool {
        self.raising_since().is_some() || !self.urgent.is_empty()
    }

    /// Asks for the format with replicas if one is about to be written. Returns whether the log may write.
    pub(super) fn has_format(&mut self, log: &mut Log, agenda: &mut Agenda, now: &Clock) -> bool {
        match self.format {
            FormatState::Unneeded | FormatState::Raised => return true,
            FormatState::Due(due) if due <= now.tick() => {
                self.asked_format = self.needed_format;
                self.format = FormatState::Raising(log.raise_format(self.asked_format, &mut agenda.requests));
            }
            FormatState::Due(_) | FormatState::Raising(_) => {}
        }
        false
    }

    /// The stream of a replica is deleted.
    pub(super) fn deleted(&mut self, log: &mut Log, replica: Replica) {
        self.discard(log, replica.unapplied);
    }
}

impl Store {
    #[inline]
    pub(crate) fn replicator(&mut self) -> Replicator<'_> {
        let Self { replicas, log, streams, agenda, .. } = self;
        Replicator { replicas, log, streams, agenda }
    }

    /// Creates a replica that follows, and has no entries. All members of its group have to begin with the same `config`
    /// and `meta`.
    pub fn create_replica(
        &mut self,
        now: &Clock,
        config: stream::Config,
        meta: &[u8],
        state: &[u8],
    ) -> (StreamId, Pending) {
        self.replicas.need_format(now, Format::Replicated);
        self.scrub.start(now.tick());
        let of = self.log.new_stream_id();
        let record = records::creation(state, &encode_meta(&config, meta));
        self.streams.insert(of, StreamSlot::of_replica(of, config, meta, state));
        (of, self.log.control(now, Some(of), Kind::RaftMark, &record, Urgency::Now))
    }

    /// Whether a stream has ever had a message, if only in an entry that is not applied.
    #[must_use]
    pub fn has_stored(&self, of: StreamId) -> bool {
        self.streams.stream(of).is_some_and(|stream| stream.last_time().is_some())
            || self.streams.replica(of).is_some_and(|replica| replica.unapplied_runs().next().is_some())
    }

    /// Has the protocol tell the operator something of a group, with the name of its stream.
    pub(crate) fn notify(&mut self, notice: Notice) {
        self.agenda.notices.push(notice);
    }

    /// The consumers of a replica as far as they are committed, each with what the protocol has stored with it. They count
    /// no pending messages.
    pub fn committed_consumers(&self, of: StreamId) -> impl Iterator<Item = (&[u8], &Consumer)> {
        let slots = self.streams.replica(of).into_iter().flat_map(|replica| replica.committed.consumers.values());
        slots.map(|slot| (&slot.meta[..], &slot.consumer))
    }

    /// The numbers of those from one on, each with what the protocol has stored.
    pub(crate) fn committed_consumers_from(&self, of: StreamId, from: u32) -> impl Iterator<Item = (u32, &[u8])> {
        let slots =
            self.streams.replica(of).into_iter().flat_map(move |replica| replica.committed.consumers.range(from..));
        slots.map(|(number, slot)| (*number, &slot.meta[..]))
    }

    /// One of them.
    pub(crate) fn committed_consumer(&self, key: super::ConsumerKey) -> Option<(&[u8], &Consumer)> {
        let slot = self.streams.replica(key.stream)?.committed.consumers.get(&key.number)?;
        Some((&slot.meta, &slot.consumer))
    }

    /// What all of them take in memory, about.
    pub(crate) fn committed_consumer_bytes(&self, of: StreamId) -> usize {
        self.streams.replica(of).map_or(0, |replica| replica.committed.consumer_bytes)
    }

    /// The values of a replica as far as they are committed, in order of their keys.
    pub fn committed_values(&self, of: StreamId) -> impl Iterator<Item = (&[u8], &[u8])> {
        self.streams.replica(of).into_iter().flat_map(|replica| replica.committed.values.iter())
    }

    /// One of them.
    #[must_use]
    pub fn committed_value(&self, of: StreamId, key: &[u8]) -> Option<&[u8]> {
        self.streams.replica(of)?.committed.values.get(key)
    }

    /// Since when nothing else can be written: a commit is on its way, or the format is being raised.
    pub(crate) fn blocked_since(&self) -> Option<Tick> {
        self.log.writing_since().into_iter().chain(self.replicas.raising_since()).min()
    }
}

impl Streams {
    /// The keys of a replica's committed values that were set or removed since the last call. For one reader only.
    pub(crate) fn take_changed_keys(&mut self, of: StreamId) -> BTreeSet<Vec<u8>> {
        std::mem::take(self.replica_mut(of).committed.changed.get_or_insert_default())
    }

    /// Makes a follower in memory what it is after a start.
    pub(crate) fn empty_replica(&mut self, of: StreamId) {
        let replica = self.replica_mut(of);
        let (config, meta) = decode_meta(&replica.base).expect("a replica in memory has its first configuration");
        let empty = StreamSlot::of_replica(of, config, meta, &replica.state);
        self.insert(of, empty);
        self.note_resized(of);
    }

    /// `None` if there is no such stream, or it has no group.
    #[must_use]
    pub(crate) fn replica(&self, of: StreamId) -> Option<&Replica> {
        self.slot(of)?.replica.as_deref()
    }

    fn replica_mut(&mut self, of: StreamId) -> &mut Replica {
        let slot = self.slot_mut(of).and_then(|slot| slot.replica.as_deref_mut());
        slot.expect("a group has its replica")
    }
}

impl Replicator<'_> {
    /// Records what a replica must not forget beside its entries: term, vote, members.
    pub(crate) fn save_replica_state(&mut self, now: &Clock, of: StreamId, state: &[u8], urgency: Urgency) -> Pending {
        self.streams.replica_mut(of).state = state.into();
        self.log.control(now, Some(of), Kind::RaftMark, &records::state(state), urgency)
    }

    /// How many of these entries a follower may append: the disk has space, and does not lag too far behind. Those
    /// without messages may take what is kept for removals, and new or larger consumers what they may on one server.
    /// `taken` are the bytes of entries that were taken and are yet to be appended; these are added.
    pub(crate) fn count_fitting_entries(&mut self, of: StreamId, entries: &[RaftEntry], taken: &mut usize) -> Fitting {
        for (count, entry) in entries.iter().enumerate() {
            let bytes = *taken + entry.data.len();
            if let Err(lack) = self.admit_entry(of, entry, bytes) {
                return Fitting { count, lack: Some(lack) };
            }
            *taken = bytes;
        }
        Fitting { count: entries.len(), lack: None }
    }

    /// `bytes` are those of the entry and of the ones that are appended before it.
    fn admit_entry(&mut self, of: StreamId, entry: &RaftEntry, bytes: usize) -> Result<(), Lack> {
        if entry.data.is_empty() {
            return Ok(());
        }
        if !self.log.has_room() {
            return Err(Lack::Space);
        }
        let body = Body::of(&entry.data);
        if self.log.reserve_bytes(bytes).is_err() {
            self.replicas.lacking_bytes = self.replicas.lacking_bytes.max(bytes.min(LACKING_BYTES_MAX));
            if body.count > 0
                || !self.log.has_space_for(SpaceClass::SmallRecords)
                || !self.log.has_space_for(SpaceClass::Removals(bytes))
            {
                return Err(Lack::Space);
            }
        }
        let growth = self.streams.replica_mut(of).growth_by(&body);
        if growth == 0 || self.log.admit_growth(bytes, growth) { Ok(()) } else { Err(Lack::RoomToGrow) }
    }

    /// Whether leaders should send no messages. The log ceases to be full with each segment that it frees; for them it is
    /// so until it would take what it has refused.
    pub(crate) fn is_full_for_entries(&mut self) -> bool {
        let lacking = self.replicas.lacking_bytes;
        if lacking > 0 && !self.log.is_full() && self.log.reserve_bytes(lacking).is_ok() {
            self.replicas.lacking_bytes = 0;
        }
        self.log.is_full()
    }

    /// Appends consecutive entries, in place of those that the replica has from the first one's index on. Returns the
    /// flush that they wait for: [`Commits::is_flushed`](super::commits::Commits::is_flushed).
    ///
    /// # Panics
    /// If they leave a gap, replace one that is committed, or the replica [is incomplete](Replica::is_incomplete).
    pub(crate) fn append_entries(&mut self, now: &Clock, of: StreamId, entries: &[RaftEntry]) -> Pending {
        let mut pending = Pending::NONE;
        for entry in entries {
            pending = self.append_entry(now, of, entry);
        }
        pending
    }

    fn append_entry(&mut self, now: &Clock, of: StreamId, entry: &RaftEntry) -> Pending {
        let (id, body) = (entry.id, Body::of(&entry.data));
        let replica = self.streams.replica_mut(of);
        assert!(!replica.is_incomplete(), "{id:?} is appended during a transfer");
        assert!(id.index > replica.commit, "{id:?} is appended, and {} is committed", replica.commit);
        let before = replica.id_at(id.index - 1).expect("entries are appended without a gap");
        let is_conflict = replica.id_at(id.index).is_some_and(|own| own != id);
        let dropped = if is_conflict { replica.dropped_tail(of, |own| own.index == id.index) } else { None };
        let replaced = replica.truncate(id.index);
        if let Some(leader) = replica.leader_mut() {
            assert!(replaced.is_empty(), "a leader keeps its entries");
            leader.appended(id, &body);
        }
        let mut unapplied = Unapplied {
            entry: entry.clone(),
            transaction: None,
            runs: Some(Vec::new()),
            replaces: replica.take_replaces(&replaced) && !broken(Rule::ReplacedRunsIndexed),
        };
        let replaced_bytes = bytes_of(&replaced);
        self.replicas.discard(self.log, replaced);
        self.agenda.notices.extend(dropped);
        let mut pending = Pending::NONE;
        if !self.streams.existing(of).stream.config().is_memory() {
            self.replicas.unapplied_bytes = self.replicas.unapplied_bytes - replaced_bytes + entry.data.len() as u64;
            if unapplied.replaces {
                // An index tells runs with the same numbers apart by their batches.
                self.log.end_batch();
            }
            let record = records::entry(id, before.term, &body);
            let (transaction, after) = self.log.raft_entry(now, of, &record, &entry.data, body.records());
            pending = after;
            if body.count > 0 {
                (unapplied.transaction, unapplied.runs) = (Some(transaction), None);
            }
        }
        self.streams.replica_mut(of).unapplied.push_back(unapplied);
        pending
    }
}
