//! From a decision to its commit: where the records of streams and consumers go, and who hears of their flush.

use std::collections::{BTreeSet, HashMap, VecDeque};

use super::delivery::audience::Named;
use super::recording::{Destination, StreamRecorder};
use super::replica::Replicas;
use super::streams::Streams;
use super::{Access, ConsumerKey, Store, StreamSlot, Wake};
use crate::base::clock::Clock;
use crate::storage::log::{Durable, Log, Pending, PlacedRun, SpaceClass, StreamId, Transaction, TransactionPart};
use crate::storage::stream::{Draft, Marked, Stream};

/// What the log has flushed, and who waits for it.
#[derive(Debug)]
pub(crate) struct Commits {
    access: Access,
    /// It only grows.
    proof: Option<Durable>,
    /// Who waits for a flush, in order.
    unproven: VecDeque<(Pending, Wake)>,
    /// Runs of transactions that are not complete.
    parts: HashMap<Transaction, Vec<PlacedRun>>,
    /// Streams that wait until the log has room for their removals.
    paused: BTreeSet<StreamId>,
    /// Markers that the protocol has not heard of.
    marked: Vec<(StreamId, Marked)>,
}

/// Records changes of streams and consumers, in the log or in a leader's open entry. It never reads.
pub(super) struct Writer<'a> {
    pub(super) commits: &'a mut Commits,
    pub(super) log: &'a mut Log,
    pub(super) streams: &'a mut Streams,
    pub(super) replicas: &'a mut Replicas,
    pub(super) scratch: &'a mut Vec<u8>,
}

impl Commits {
    pub(super) fn new(access: Access) -> Self {
        let (unproven, parts, paused, marked) = Default::default();
        Self { access, proof: None, unproven, parts, paused, marked }
    }

    pub(super) fn access(&self) -> Access {
        self.access
    }

    pub(in crate::storage) fn proof(&self) -> Option<Durable> {
        self.proof
    }

    /// Has a consumer hear when the log has flushed this.
    pub(super) fn await_flush(&mut self, key: ConsumerKey, pending: Pending) {
        self.unproven.push_back((pending, Wake::Consumer(key)));
    }

    /// Takes a flushed run of a transaction. With the last one it returns them all.
    pub(super) fn add_part(&mut self, part: &TransactionPart, run: &PlacedRun) -> Option<Vec<PlacedRun>> {
        self.parts.entry(part.transaction).or_default().push(*run);
        if part.commits { self.parts.remove(&part.transaction) } else { None }
    }

    pub(super) fn is_within_transaction(&self) -> bool {
        !self.parts.is_empty()
    }

    pub(super) fn drain_marked(&mut self) -> impl Iterator<Item = (StreamId, Marked)> {
        self.marked.drain(..)
    }

    /// Gives back memory that only work needs.
    pub(super) fn rest(&mut self) {
        self.unproven.shrink_to_fit();
    }

    /// Whether a stream may not settle before space comes back, which may be never.
    pub(super) fn is_stalled(&self, log: &Log, of: StreamId) -> bool {
        self.paused.contains(&of) && !log.has_space_for(SpaceClass::RemovalStep)
    }

    /// Whether the log has flushed this.
    #[must_use]
    pub(crate) fn is_flushed(&self, pending: Pending) -> bool {
        pending.is_none() || self.proof.is_some_and(|proof| proof.covers(pending))
    }
}

impl<'a> Writer<'a> {
    /// For [`Writer::decide`], whose result outlives the writer.
    #[inline]
    pub(super) fn reborrow(&mut self) -> Writer<'_> {
        let Self { commits, log, streams, replicas, scratch } = self;
        Writer { commits, log, streams, replicas, scratch }
    }

    /// A stream, its draft, and where its entries go. [`Writer::decided`] comes after the decision. A follower has none.
    #[inline]
    pub(super) fn decide(
        self,
        now: &'a Clock,
        of: StreamId,
    ) -> Option<(&'a mut Stream, &'a mut Draft, StreamRecorder<'a>)> {
        let Self { commits: Commits { marked, access, .. }, streams, log, scratch, replicas } = self;
        let (slot, memory_bytes) = streams.slot_and_memory_bytes(of).filter(|(slot, _)| !slot.is_follower())?;
        let StreamSlot { stream, draft, memory, replica, .. } = slot;
        let is_memory = stream.config().is_memory();
        let destination = match (replica.as_mut().and_then(|replica| replica.leader_mut()), access) {
            (Some(leader), _) => {
                leader.seal_if_large(draft, replicas);
                Destination::Group(leader, replicas, (!is_memory).then_some(log))
            }
            _ if is_memory => Destination::Memory(memory, memory_bytes),
            (_, Access::ReadWrite) => Destination::Log(log),
            (_, Access::Read | Access::None) => Destination::Nowhere,
        };
        Some((stream, draft, StreamRecorder { destination, now, of, values: None, is_run: false, marked, scratch }))
    }

    /// Sees to the commit of what was decided, and lets the stream settle. `stored` are the messages among it.
    #[inline]
    pub(super) fn decided(&mut self, of: StreamId, stored: &[Named<'_>]) {
        self.await_commit(of, stored);
        self.streams.wake(of);
    }

    /// Commits at once what waits for nothing, and else has the stream hear of the flush.
    #[inline]
    pub(super) fn await_commit(&mut self, of: StreamId, stored: &[Named<'_>]) {
        let slot = self.streams.slot_mut(of).expect("the stream has just decided");
        let pending = slot.draft.pending();
        if pending.is_none() {
            self.streams.commit(self.log, of, None, stored);
        } else if pending > slot.awaited && !pending.is_of_group() {
            // One call may have filled several batches, and each of them may be flushed alone.
            let before = std::mem::replace(&mut slot.awaited, pending);
            self.commits.unproven.extend(slot.draft.pending_after(before).map(|pending| (pending, Wake::Stream(of))));
        }
    }

    /// Lets a stream make decisions of its own, which may store markers.
    pub(super) fn decide_unasked<T>(
        &mut self,
        now: &Clock,
        of: StreamId,
        decide: impl FnOnce(&mut Stream, &mut Draft, &mut StreamRecorder<'_>) -> T,
    ) -> Option<T> {
        let before = self.commits.marked.len();
        let (stream, draft, mut recorder) = self.reborrow().decide(now, of)?;
        let outcome = decide(stream, draft, &mut recorder);
        let markers = Vec::from_iter(self.commits.marked[before..].iter().map(|(_, marked)| marked.clone()));
        self.await_commit(of, &Vec::from_iter(markers.iter().map(|it| (it.seq, &it.subject[..]))));
        Some(outcome)
    }

    /// Whether a stream has to wait before it settles, because the log has no room for what it might remove.
    pub(super) fn pause_for_room(&mut self, of: StreamId) -> bool {
        let pauses = self.commits.access == Access::ReadWrite
            && !self.log.admit_removals()
            && self.streams.slot(of).is_some_and(|slot| !slot.stream.config().is_memory());
        if pauses {
            self.commits.paused.insert(of);
        }
        pauses
    }

    /// Wakes those streams when it has.
    pub(super) fn resume_paused(&mut self) {
        if !self.commits.paused.is_empty() && self.log.admit_removals() {
            std::mem::take(&mut self.commits.paused).into_iter().for_each(|of| self.streams.wake(of));
        }
    }

    pub(super) fn proven(&mut self, proof: &Durable) {
        let before = self.commits.proof.replace(*proof);
        assert!(before.is_none_or(|before| before <= *proof), "{proof:?} comes after {before:?}");
        while let Some((_, wake)) = pop_covered(&mut self.commits.unproven, proof) {
            match wake {
                Wake::Stream(of) => {
                    self.streams.commit(self.log, of, Some(proof), &[]);
                    self.streams.wake(of);
                }
                Wake::Consumer(key) => self.streams.consumer_proven(key, proof),
                Wake::Cleaner => {}
            }
        }
    }

    /// Somebody waits for what the stream has decided: it does not ride along with a later commit.
    pub(super) fn expedite(&mut self, of: StreamId) {
        if let Some(slot) = self.streams.slot(of) {
            self.expedite_commit(of, slot.draft.pending());
        }
    }
}

impl Store {
    #[inline]
    pub(super) fn writer(&mut self) -> Writer<'_> {
        let Self { commits, log, streams, replicas, scratch, .. } = self;
        Writer { commits, log, streams, replicas, scratch }
    }
}

impl Streams {
    /// Something is committed that a consumer has waited for.
    pub(super) fn consumer_proven(&mut self, key: ConsumerKey, proof: &Durable) {
        let Some(entry) = self.entry_mut(key) else { return };
        let mut waited = !entry.begins_after.is_none() && proof.covers(entry.begins_after);
        if waited {
            entry.begins_after = Pending::NONE;
        }
        while let Some((_, mark)) = pop_covered(&mut entry.marks, proof) {
            waited |= entry.consumer.flushed(mark);
        }
        if entry.marks.is_empty() {
            // It may rest from now on, with many others.
            entry.marks = VecDeque::new();
        }
        if waited {
            self.wake_consumer(key);
        }
    }
}

/// Takes off the front what a proof covers.
pub(super) fn pop_covered<T>(queue: &mut VecDeque<(Pending, T)>, proof: &Durable) -> Option<(Pending, T)> {
    let covered = queue.front().is_some_and(|(pending, _)| proof.covers(*pending));
    if covered { queue.pop_front() } else { None }
}
