//! The streams of a store with their consumers, and which of them the next turn looks after.
//!
//! A stream or consumer is queued once however often it is woken, and has at most one timer. Nothing here appends to
//! the log or reads from it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound;

use super::delivery::audience::Removed;
use super::recording::StreamObserver;
use super::replica::Leadership;
use super::tiering::Upload;
use super::{ConsumerKey, ConsumerSlot, StreamSlot, Wake};
use crate::base::clock::Tick;
use crate::storage::consumer::Consumer;
use crate::storage::log::{Log, StreamId};
use crate::storage::stream::{Draft, Stream};

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct Streams {
    /// In boxes, as nodes of the map are half empty.
    slots: BTreeMap<StreamId, Box<StreamSlot>>,
    /// What the messages of all streams in memory take.
    memory_bytes: usize,
    woken: VecDeque<Wake>,
    timers: BTreeSet<(Tick, Wake)>,
    /// Empty except while a commit is applied.
    removed: Removed,
    /// Streams whose size has changed without a request.
    resized: Vec<StreamId>,
    pub(super) uploads: BTreeMap<StreamId, Upload>,
    /// See [`Watermarking::damage_removals`](super::watermarks::Watermarking::damage_removals).
    pub(super) damage_removals: BTreeMap<StreamId, u64>,
}

impl Streams {
    pub(super) fn recovered(slots: BTreeMap<StreamId, Box<StreamSlot>>) -> Self {
        debug_assert!(slots.values().all(|slot| slot.memory.bytes() == 0), "no message in memory outlasts a start");
        Self { slots, ..Self::default() }
    }

    /// Whether any has messages in an archive.
    pub(crate) fn has_archived(&self) -> bool {
        self.slots.values().filter_map(|slot| slot.stream.tier()).any(|tier| !tier.objects.is_empty())
    }

    /// Adds an empty stream, in place of one with its number.
    pub(super) fn insert(&mut self, of: StreamId, slot: Box<StreamSlot>) {
        debug_assert_eq!(slot.memory.bytes(), 0, "{of:?} begins empty");
        self.memory_bytes -= self.slots.insert(of, slot).map_or(0, |former| former.memory.bytes());
    }

    pub(super) fn remove(&mut self, of: StreamId) -> Option<Box<StreamSlot>> {
        self.uploads.remove(&of);
        self.damage_removals.remove(&of);
        self.slots.remove(&of).inspect(|slot| self.memory_bytes -= slot.memory.bytes())
    }

    pub(crate) fn count(&self) -> usize {
        self.slots.len()
    }

    /// Bytes that the messages of streams in memory take.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.memory_bytes
    }

    pub(super) fn ids(&self) -> impl Iterator<Item = StreamId> {
        self.slots.keys().copied()
    }

    /// The streams from a bound on, in the order of their numbers.
    pub(crate) fn ids_from(&self, from: Bound<StreamId>) -> impl Iterator<Item = StreamId> {
        self.iter_from(from).map(|(of, _)| *of)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&StreamId, &StreamSlot)> {
        self.iter_from(Bound::Unbounded)
    }

    pub(super) fn iter_from(&self, from: Bound<StreamId>) -> impl Iterator<Item = (&StreamId, &StreamSlot)> {
        self.slots.range((from, Bound::Unbounded)).map(|(of, slot)| (of, &**slot))
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = (&StreamId, &mut StreamSlot)> {
        self.slots.iter_mut().map(|(of, slot)| (of, &mut **slot))
    }

    pub(super) fn slots(&self) -> impl Iterator<Item = &StreamSlot> {
        self.slots.values().map(Box::as_ref)
    }

    #[inline]
    pub(super) fn slot(&self, of: StreamId) -> Option<&StreamSlot> {
        self.slots.get(&of).map(Box::as_ref)
    }

    /// The slot of a stream that is known to be there.
    #[inline]
    pub(super) fn existing(&self, of: StreamId) -> &StreamSlot {
        &self.slots[&of]
    }

    #[inline]
    pub(super) fn slot_mut(&mut self, of: StreamId) -> Option<&mut StreamSlot> {
        self.slots.get_mut(&of).map(Box::as_mut)
    }

    /// For storing messages in memory, whose bytes the caller adds.
    #[inline]
    pub(super) fn slot_and_memory_bytes(&mut self, of: StreamId) -> Option<(&mut StreamSlot, &mut usize)> {
        Some((self.slots.get_mut(&of)?.as_mut(), &mut self.memory_bytes))
    }

    #[inline]
    pub(super) fn entry(&self, key: ConsumerKey) -> Option<&ConsumerSlot> {
        self.slot(key.stream)?.consumers.get(&key.number).map(Box::as_ref)
    }

    #[inline]
    pub(super) fn entry_mut(&mut self, key: ConsumerKey) -> Option<&mut ConsumerSlot> {
        self.slot_mut(key.stream)?.consumers.get_mut(&key.number).map(Box::as_mut)
    }

    /// The committed state of a stream.
    #[must_use]
    pub(crate) fn stream(&self, of: StreamId) -> Option<&Stream> {
        self.slot(of).map(|slot| &slot.stream)
    }

    /// The consumer, for questions; what is pending may be out of date, see [`Streams::consumer_info`].
    #[must_use]
    pub(crate) fn consumer(&self, key: ConsumerKey) -> Option<&Consumer> {
        self.entry(key).map(|slot| &slot.consumer)
    }

    /// All consumers of a stream, in the order of their numbers.
    pub(crate) fn consumers(&self, of: StreamId) -> impl Iterator<Item = ConsumerKey> {
        let numbers = self.slot(of).into_iter().flat_map(|slot| slot.consumers.keys());
        numbers.map(move |number| ConsumerKey { stream: of, number: *number })
    }

    pub(super) fn consumer_mut(&mut self, key: ConsumerKey) -> Option<&mut Consumer> {
        self.entry_mut(key).map(|entry| &mut entry.consumer)
    }

    pub(super) fn bytes_of(&self, of: StreamId) -> u64 {
        self.slot(of).map_or(0, |slot| slot.draft.bytes())
    }

    /// A stream has had so many bytes before something happened that nobody has asked for.
    pub(super) fn note_size(&mut self, of: StreamId, before: u64) {
        if self.bytes_of(of) < before {
            self.note_resized(of);
        }
    }

    /// Indexes change with a commit, later than the request that the protocol has charged for.
    pub(super) fn note_indexes(&mut self, of: StreamId) {
        const STEP_BYTES: usize = 16 << 10;
        let Some(slot) = self.slot_mut(of) else { return };
        let (before, bytes) = (slot.noted_index_bytes, slot.stream.index_bytes() + slot.draft.index_bytes());
        if before.abs_diff(bytes) >= STEP_BYTES {
            slot.noted_index_bytes = bytes;
            self.note_resized(of);
        }
    }

    /// The protocol is to hear that a stream has another size.
    pub(super) fn note_resized(&mut self, of: StreamId) {
        if self.resized.last() != Some(&of) {
            self.resized.push(of);
        }
    }

    fn armed(&mut self, wake: Wake) -> Option<&mut Option<Tick>> {
        match wake {
            Wake::Stream(of) => self.slot_mut(of).map(|slot| &mut slot.armed),
            Wake::Consumer(key) => self.entry_mut(key).map(|slot| &mut slot.armed),
            Wake::Cleaner => None,
        }
    }

    /// Sets the one timer that a stream or a consumer has.
    pub(super) fn arm(&mut self, wake: Wake, due: Option<Tick>) {
        let Some(armed) = self.armed(wake) else { return };
        let before = std::mem::replace(armed, due);
        if before == due {
            return;
        }
        if let Some(before) = before {
            self.timers.remove(&(before, wake));
        }
        if let Some(due) = due {
            self.timers.insert((due, wake));
        }
    }

    /// The same, unless it is set to an earlier time.
    pub(super) fn arm_by(&mut self, wake: Wake, due: Tick) {
        let earlier = self.armed(wake).and_then(|armed| *armed).filter(|armed| *armed < due);
        self.arm(wake, earlier.or(Some(due)));
    }

    /// The cleaner may have any number of timers.
    pub(super) fn arm_cleaner(&mut self, due: Tick) {
        self.timers.insert((due, Wake::Cleaner));
    }

    pub(super) fn next_timer(&self) -> Option<Tick> {
        self.timers.first().map(|(due, _)| *due)
    }

    /// Ends the first timer if it is due, and returns whose it was.
    pub(super) fn pop_due(&mut self, now: Tick) -> Option<Wake> {
        self.next_timer().filter(|due| *due <= now)?;
        let (_, wake) = self.timers.pop_first()?;
        if let Some(armed) = self.armed(wake) {
            *armed = None;
        }
        Some(wake)
    }

    /// A stream settles in the next turn.
    pub(super) fn wake(&mut self, of: StreamId) {
        if self.slot_mut(of).is_some_and(|slot| !std::mem::replace(&mut slot.dirty, true)) {
            self.woken.push_back(Wake::Stream(of));
        }
    }

    /// A consumer that could not deliver may be able to now.
    pub(crate) fn wake_consumer(&mut self, key: ConsumerKey) {
        if self.entry_mut(key).is_some_and(|entry| !std::mem::replace(&mut entry.dirty, true)) {
            self.woken.push_back(Wake::Consumer(key));
        }
    }

    /// Queues all consumers of a stream, which are marked as woken already.
    pub(super) fn enqueue_consumers(&mut self, of: StreamId) {
        let numbers = self.slots[&of].consumers.keys();
        self.woken.extend(numbers.map(|number| Wake::Consumer(ConsumerKey { stream: of, number: *number })));
    }

    pub(super) fn woken(&self) -> impl ExactSizeIterator<Item = &Wake> {
        self.woken.iter()
    }

    /// It stays marked as woken until it is served.
    pub(super) fn pop_woken(&mut self) -> Option<Wake> {
        self.woken.pop_front()
    }

    /// Queues a consumer again that could not be served.
    pub(super) fn put_back(&mut self, key: ConsumerKey) {
        self.woken.push_back(Wake::Consumer(key));
    }

    pub(super) fn drain_resized(&mut self) -> impl Iterator<Item = StreamId> {
        self.resized.drain(..)
    }

    /// A stream, its draft, and who hears what happens to it.
    #[inline]
    pub(super) fn observe<'a>(
        &'a mut self,
        log: &'a mut Log,
        of: StreamId,
    ) -> Option<(&'a mut Stream, &'a mut Draft, StreamObserver<'a>)> {
        let Self { slots, removed, memory_bytes, .. } = self;
        debug_assert!(removed.is_empty(), "consumers have heard of all that went before");
        let StreamSlot { stream, draft, consumers, audience, memory, .. } = slots.get_mut(&of)?.as_mut();
        let (removed, with_subjects) = ((!consumers.is_empty()).then_some(removed), audience.is_selective());
        Some((stream, draft, StreamObserver { log, memory, memory_bytes, removed, with_subjects }))
    }

    /// Consumers hear which messages of a stream have gone, if it concerns them. They have heard of those up to
    /// `counted_upto`.
    #[inline]
    pub(super) fn heed_removals(&mut self, of: StreamId, counted_upto: u64) {
        if !self.removed.is_empty() {
            let mut removed = std::mem::take(&mut self.removed);
            self.tell_removals(of, &removed, counted_upto);
            removed.clear();
            self.removed = removed;
        }
    }

    /// Gives back memory that only work needs.
    pub(super) fn rest(&mut self) {
        self.woken.shrink_to_fit();
        self.slots.values_mut().filter_map(|slot| slot.leader_mut()).for_each(Leadership::rest);
    }
}
