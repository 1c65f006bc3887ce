//! Where a stream's entries go, and what it tells while they are applied.

use std::ops::RangeInclusive;

use smallvec::SmallVec;

use super::delivery::audience::Removed;
use super::memory::MemoryMessages;
use super::replica::{Leadership, Replicas};
use crate::base::clock::Clock;
use crate::storage::log::{self, Control, Kind, Log, Message, Pending, SegmentNo, SpaceClass, StreamId};
use crate::storage::stream::{Entry, Full, Marked, Observer, RecordBytes, Recorder};

/// Takes the entries of one stream.
pub(super) struct StreamRecorder<'a> {
    pub(super) destination: Destination<'a>,
    pub(super) now: &'a Clock,
    pub(super) of: StreamId,
    /// Values of a protocol that belong to the next entry.
    pub(super) values: Option<Control<'a>>,
    /// The messages of the next entry are a [run](super::Store::append_run), and need no transaction.
    pub(super) is_run: bool,
    pub(super) marked: &'a mut Vec<(StreamId, Marked)>,
    pub(super) scratch: &'a mut Vec<u8>,
}

/// Where entries go.
pub(super) enum Destination<'a> {
    Log(&'a mut Log),
    /// The stream lives in memory: only its messages are kept, and added to the store's bytes of those.
    Memory(&'a mut MemoryMessages, &'a mut usize),
    /// The stream leads a group. The log is asked for room, unless the stream lives in memory.
    Group(&'a mut Leadership, &'a mut Replicas, Option<&'a mut Log>),
    /// The store is only read.
    Nowhere,
}

impl Recorder for StreamRecorder<'_> {
    #[inline]
    fn reserve(&mut self, messages: &[Message<'_>]) -> Result<(), Full> {
        match &mut self.destination {
            Destination::Group(leader, ..) if leader.has_full_followers => Err(Full),
            Destination::Log(log) | Destination::Group(.., Some(log)) => log.reserve(messages),
            Destination::Memory(..) | Destination::Group(.., None) => Ok(()),
            Destination::Nowhere => Err(Full),
        }
    }

    fn has_room_beside_reserve(&self, bytes: usize) -> bool {
        match &self.destination {
            Destination::Group(leader, ..) if leader.has_full_followers => false,
            Destination::Log(log) | Destination::Group(.., Some(log)) => log.has_space_for(SpaceClass::Messages(bytes)),
            Destination::Memory(..) | Destination::Group(.., None) | Destination::Nowhere => true,
        }
    }

    fn has_room_for_removals(&self, bytes: usize) -> bool {
        match &self.destination {
            Destination::Log(log) | Destination::Group(.., Some(log)) => log.has_space_for(SpaceClass::Removals(bytes)),
            Destination::Memory(..) | Destination::Group(.., None) | Destination::Nowhere => true,
        }
    }

    #[inline]
    fn record(&mut self, entry: &Entry<'_>, record_bytes: &mut RecordBytes) -> Pending {
        let Entry { first_live, messages, changes, urgency } = *entry;
        let log = match &mut self.destination {
            Destination::Log(log) => log,
            Destination::Memory(memory, bytes) => {
                memory.append(messages, bytes);
                record_bytes.extend(messages.iter().map(|_| 0));
                return Pending::NONE;
            }
            Destination::Group(leader, replicas, _) => {
                self.scratch.clear();
                if changes.count() > messages.len() {
                    changes.encode(self.scratch);
                }
                if !self.scratch.is_empty() {
                    leader.control(Kind::Removal, self.scratch);
                } else if messages.is_empty() && self.values.is_none() {
                    return Pending::NONE;
                }
                messages.iter().for_each(|message| record_bytes.push(leader.message(message)));
                if let Some(Control { kind, content, .. }) = self.values.take() {
                    leader.control(kind, content);
                }
                return leader.recorded(self.now.tick(), urgency, replicas);
            }
            Destination::Nowhere => return Pending::NONE,
        };
        let append = if self.is_run { Log::short_entry } else { Log::entry };
        // The usual publish causes nothing else.
        if changes.count() == messages.len() && self.values.is_none() {
            let entry = log::Entry { stream: self.of, first_live, messages, controls: &[], urgency };
            return append(log, self.now, &entry, record_bytes);
        }
        self.scratch.clear();
        changes.encode(self.scratch);
        let mut controls: SmallVec<[Control<'_>; 2]> = self.values.take().into_iter().collect();
        if !self.scratch.is_empty() {
            controls.push(Control { of: self.of, kind: Kind::Removal, content: self.scratch });
        }
        if messages.is_empty() && controls.is_empty() {
            return Pending::NONE;
        }
        let entry = log::Entry { stream: self.of, first_live, messages, controls: &controls, urgency };
        append(log, self.now, &entry, record_bytes)
    }

    fn marked(&mut self, marked: Marked) {
        self.marked.push((self.of, marked));
    }
}

/// Passes on what applying does to one stream.
pub(super) struct StreamObserver<'a> {
    pub(super) log: &'a mut Log,
    pub(super) memory: &'a mut MemoryMessages,
    pub(super) memory_bytes: &'a mut usize,
    /// Messages that have gone. `None` if there are no consumers.
    pub(super) removed: Option<&'a mut Removed>,
    /// Some consumers want some subjects only.
    pub(super) with_subjects: bool,
}

impl Observer for StreamObserver<'_> {
    fn dead(&mut self, segment: SegmentNo, bytes: u64) {
        self.log.dead(segment, bytes);
    }

    fn removed(&mut self, seqs: RangeInclusive<u64>) {
        if let Some(removed) = &mut self.removed {
            removed.ranges.push(seqs);
        }
    }

    fn removed_one(&mut self, seq: u64, subject: &[u8]) {
        if let Some(removed) = &mut self.removed {
            removed.push(seq, if self.with_subjects { subject } else { b"" });
        }
    }

    fn archived(&mut self, segment: SegmentNo) {
        self.log.erase_originals(segment);
    }

    fn gone(&mut self, seqs: RangeInclusive<u64>) {
        *self.memory_bytes -= self.memory.remove(seqs);
    }
}
