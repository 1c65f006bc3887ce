//! Checkpoints, reads, and getting back the space of what has been removed.
//!
//! Cleaning goes segment by segment. The counters of a segment only choose; whether a message is live is asked of its
//! stream, exactly, when it is moved. Live messages are appended again ([`Log::moved`]); when they are flushed,
//! the streams point to the new places, nothing points into the segment any more, and it is recycled. Segments with
//! what the two latest checkpoints need are left alone: see [`super::retired`].

use super::durable::Pending;
use super::format::run::{Kind, Urgency};
use super::ids::{BLOCK_BYTES, Position, SegmentNo, Slot, StreamId};
use super::ledger::SpaceClass;
use super::log::{Log, OpenSegment};
use super::request::{Request, RequestId};
use super::segments::Segment;
use crate::base::clock::Clock;

/// A segment that could be cleaned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Candidate {
    /// The segment.
    pub(crate) segment: SegmentNo,
    /// Bytes of records of messages that are probably live.
    pub(crate) live: u64,
}

impl Candidate {
    fn of(no: SegmentNo, segment: &Segment) -> Self {
        Self { segment: no, live: segment.live() }
    }
}

impl Log {
    /// Whether it is time for a checkpoint.
    #[must_use]
    pub(crate) fn checkpoint_due(&self) -> bool {
        let total = self.segments.total_bytes();
        let retired = self.retired.bytes(&self.segments);
        let is_much =
            || (retired >= total / 4 || self.garbage().needs_back(retired)) && self.checkpoints.pays_for(retired);
        let pressed = retired > 0
            && (self.is_full()
                || self.ledger().is_losing_room()
                || is_much()
                || self.retired.has_to_erase(&self.segments));
        self.checkpoints.due(total / 8)
            || (pressed || self.idleness.awaits_checkpoint()) && self.checkpoints.may_begin()
    }

    /// Whether it is full, and cleaning should retire more before the room for two checkpoints is spent.
    pub(crate) fn wants_more_retired(&self) -> bool {
        self.is_full() && !self.checkpoints.pays_for(self.retired.bytes(&self.segments))
    }

    /// Has a checkpoint begun as soon as there is room, so that no start depends on the records that are flushed now.
    pub(crate) fn request_checkpoint(&mut self) {
        self.checkpoints.request();
    }

    /// Whether such a checkpoint is still to be completed.
    pub(crate) fn owes_checkpoint(&self) -> bool {
        self.checkpoints.is_owed()
    }

    /// Whether a segment has any part of the latest checkpoint, or of what a start would replay after that.
    pub(crate) fn is_replayed(&self, segment: SegmentNo) -> bool {
        self.checkpoints.next_floor().is_none_or(|floor| floor.segment() <= segment)
    }

    /// Whether a checkpoint has begun and is not complete, or was abandoned and is not flushed.
    #[must_use]
    pub fn is_checkpointing(&self) -> bool {
        self.checkpoints.is_busy(&self.commits.proof())
    }

    /// Begins a checkpoint, to which every stream and every other id with control records adds its snapshot.
    pub(crate) fn begin_checkpoint(&mut self) {
        let (floor, next) = self.commits.walk_from();
        self.checkpoints.begin(floor, next);
        self.idleness.note_checkpoint();
    }

    /// Appends a chunk of a snapshot, see [`Cutter`]. The first one comes at once, since its place
    /// tells which records came before the snapshot. The others come behind it, before those of any other
    /// snapshot; what happens to the stream meanwhile is replayed.
    ///
    /// [`Cutter`]: crate::storage::log::Cutter
    pub(crate) fn snapshot(&mut self, now: &Clock, of: StreamId, chunk: &[u8]) -> Pending {
        self.control(now, Some(of), Kind::Snapshot, chunk, Urgency::RideAlong)
    }

    /// All snapshots have been appended; the checkpoint becomes complete by itself. `urgency` is how soon.
    pub(crate) fn end_checkpoint(&mut self, now: &Clock, urgency: Urgency) {
        // Something has to be flushed even if there was nothing to take a snapshot of.
        let last = self.control(now, None, Kind::Mark, &[], urgency);
        self.checkpoints.all_appended(last);
    }

    /// Asks for `bytes` of the log from `position` on, fewer at the end of the segment. The answer comes as
    /// [`Event::Read`](super::Event::Read). `None` if the segment is not there any more.
    pub(crate) fn read(&mut self, position: Position, bytes: u32, requests: &mut Vec<Request>) -> Option<RequestId> {
        let segment = self.segments.in_use.get(&position.segment())?;
        let bytes = bytes.min(segment.end.checked_sub(position.offset())?);
        let slot = segment.slot;
        let id = self.request_ids.issue();
        requests.push(Request::Read { id, slot, offset: position.offset(), bytes });
        Some(id)
    }

    /// Asks for the head of some other file than that of a segment, as [`Log::read`]. `None` if there is no other.
    pub(crate) fn read_other(&mut self, than: SegmentNo, requests: &mut Vec<Request>) -> Option<RequestId> {
        let slot = self.segments.other(than)?;
        let id = self.request_ids.issue();
        requests.push(Request::Read { id, slot, offset: 0, bytes: BLOCK_BYTES as u32 });
        Some(id)
    }

    /// The file of a segment is found to end at `position`: nothing behind it is read again.
    pub(crate) fn cut_short(&mut self, position: Position) {
        if let Some(segment) = self.segments.in_use.get_mut(&position.segment()) {
            segment.end = segment.end.min(position.offset());
        }
    }

    /// Where the batches of a segment end; `None` if it is not there any more.
    #[must_use]
    pub(crate) fn segment_end(&self, no: SegmentNo) -> Option<u32> {
        self.segments.in_use.get(&no).map(|segment| segment.end)
    }

    /// The file that holds a segment, for messages to people.
    #[must_use]
    pub(crate) fn slot_of(&self, no: SegmentNo) -> Option<Slot> {
        self.segments.in_use.get(&no).map(|segment| segment.slot)
    }

    /// The segment after this one in the order of their use.
    #[must_use]
    pub(crate) fn segment_after(&self, no: SegmentNo) -> Option<SegmentNo> {
        self.segments.in_use.range(SegmentNo(no.0 + 1)..).next().map(|(no, _)| *no)
    }

    /// Asks for a format of the store. The answer is for whoever asks, not for [`Log::completed`].
    pub(crate) fn raise_format(&mut self, to: super::Format, requests: &mut Vec<Request>) -> RequestId {
        let id = self.request_ids.issue();
        requests.push(Request::RaiseFormat { id, to });
        id
    }

    /// So many bytes of records of messages in that segment are needed no longer.
    pub(crate) fn dead(&mut self, segment: SegmentNo, record_bytes: u64) {
        if let Some(segment) = self.segments.in_use.get_mut(&segment) {
            segment.dead += record_bytes;
            segment.dying += record_bytes;
            segment.died_at = self.segments.written;
            segment.unmoved_bytes = 0;
            self.idleness.removed(record_bytes);
        }
    }

    /// A log that was just opened: a stream needs so many bytes of records in that segment, beside what others need.
    pub(crate) fn occupied(&mut self, segment: SegmentNo, record_bytes: u64) {
        if let Some(segment) = self.segments.in_use.get_mut(&segment) {
            // Recovery knows of at least so many records; what was written after the checkpoint may be missing.
            segment.records += record_bytes.saturating_sub(segment.dead);
            segment.dead = segment.dead.saturating_sub(record_bytes);
        } else if record_bytes > 0 {
            self.segments.missing.insert(segment);
        }
    }

    /// Segments that are [occupied](Log::occupied), and whose files were not found.
    pub(crate) fn missing(&self) -> impl Iterator<Item = SegmentNo> {
        self.segments.missing.iter().copied()
    }

    /// A log that was just opened lacks files, or has these `empty` ones in their place: they may be put back.
    pub(crate) fn expect_files_back(&mut self, empty: &[Slot]) {
        self.segments.leave_missing_slots(empty);
    }

    /// Bytes of messages that may be moved out of a segment now.
    pub(crate) fn movable_from(&self) -> impl Fn(SegmentNo) -> u64 + Copy {
        self.ledger().movable_from()
    }

    /// Has the segments that skip checkpoints recycled by the next flush, which also proves the records about them to a start.
    pub(super) fn hurry_retired(&mut self, now: &Clock) {
        if self.is_full() && self.fault().is_none() && self.retired.hurry(&self.segments, &self.checkpoints) {
            self.control(now, None, Kind::Mark, &[], Urgency::Now);
        }
    }

    /// Whether a message in parts may be moved out of a segment. It moves as a whole, which may be far more than the
    /// segment holds. If not, the segment is left alone until there is room.
    pub(crate) fn admit_move(&mut self, from: SegmentNo, bytes: u32) -> bool {
        let has_room = self.has_space_for(SpaceClass::Moves(bytes));
        if let Some(segment) = self.segments.in_use.get_mut(&from).filter(|_| !has_room) {
            segment.unmoved_bytes = bytes;
        }
        has_room
    }

    fn may_be_cleaned(&self) -> impl Fn(SegmentNo, &Segment) -> bool + Copy {
        // Transactions that are flushed in part keep their segments: streams learn of the messages in them only when
        // the last part is flushed, and would call them dead until then.
        let unfinished = self.commits.unfinished_from();
        move |no, segment| {
            segment.sealed
                && segment.spared_at != Some(segment.dead)
                && (segment.unmoved_bytes == 0 || self.has_space_for(SpaceClass::Moves(segment.unmoved_bytes)))
                && unfinished.is_none_or(|unfinished| no < unfinished)
                && !self.retired.contains(no)
        }
    }

    /// The newest segment to which nothing more is written.
    pub(crate) fn newest_sealed(&self) -> Option<SegmentNo> {
        self.segments.in_use.iter().rev().find(|(_, segment)| segment.sealed).map(|(no, _)| *no)
    }

    /// Whether a segment is there and not retired.
    pub(crate) fn is_in_service(&self, no: SegmentNo) -> bool {
        self.segments.in_use.contains_key(&no) && !self.retired.contains(no)
    }

    /// Seals a segment if it is the open one, so that it can be cleaned.
    pub(crate) fn seal_to_clean(&mut self, now: &Clock, no: SegmentNo) {
        if self.commits.tail_position().segment() == no && self.segments.in_use.get(&no).is_some_and(|it| !it.sealed) {
            self.seal(now);
        }
    }

    /// A segment that need not be cleaned, if it can be and its copy leaves ample room for messages.
    pub(crate) fn optional_candidate(&self, no: SegmentNo) -> Option<Candidate> {
        let segment = self.segments.in_use.get(&no).filter(|segment| self.may_be_cleaned()(no, segment))?;
        Some(Candidate::of(no, segment)).filter(|candidate| candidate.live <= self.room_for_messages() as u64 / 2)
    }

    /// The segment whose cleaning gains most, if any is worth it and can be done.
    #[must_use]
    pub(crate) fn cleaning_candidate(&self, is_held: impl Fn(SegmentNo) -> bool) -> Option<Candidate> {
        let may_be_cleaned = self.may_be_cleaned();
        let sealed =
            self.segments.in_use.iter().filter(|(no, segment)| may_be_cleaned(**no, segment) && !is_held(**no));
        let movable = self.movable_from();
        // Moving comes before recycling: a segment with more live bytes than there is room for could be moved in part
        // only, and would give nothing back.
        let sealed = sealed.filter(|(no, segment)| segment.live() <= movable(**no));
        // Erased messages must leave the disk soon, whatever that gains.
        let to_erase = sealed.clone().find(|(_, segment)| segment.erase);
        if let Some((no, segment)) = to_erase {
            return Some(Candidate::of(*no, segment));
        }
        let garbage = self.garbage();
        let is_worthwhile = garbage.worth_cleaning();
        let worthwhile = sealed.filter(|(no, segment)| is_worthwhile(**no, segment));
        let (no, segment) = worthwhile.max_by_key(|(_, segment)| segment.reclaimable())?;
        Some(Candidate::of(*no, segment))
    }

    /// Nothing points into this segment any more, and what was moved out of it is flushed. It is recycled when both
    /// checkpoints that recovery may start from are later than everything appended so far: until then, replay may need
    /// to know what was removed. One that never had messages waits only until both are later than itself, also after a restart.
    pub(crate) fn retire(&mut self, segment: SegmentNo) {
        if !self.retired.contains(segment) {
            let after = self.pending();
            let at = if self.segments.had_messages(segment) {
                self.commits.proof().covers(after).then(|| self.commits.tail_position())
            } else {
                Some(Position::new(segment, BLOCK_BYTES as u32))
            };
            self.retired.insert(segment, after, at);
            // A reader may have held it until after the log has tidied up.
            self.idleness.removed(self.segments.in_use.get(&segment).map_or(0, |segment| segment.records));
        }
    }

    /// Cleaning has found that it cannot empty this segment now; it is left alone until more of it has died.
    pub(crate) fn not_worth_cleaning(&mut self, no: SegmentNo) {
        if let Some(segment) = self.segments.in_use.get_mut(&no) {
            segment.spared_at = Some(segment.dead);
        }
    }

    /// Segments in the order of their use: number, file, its size, where its batches end, and bytes of live messages.
    pub fn segments(&self) -> impl Iterator<Item = OpenSegment> {
        self.segments.in_use.iter().map(|(no, segment)| OpenSegment {
            segment: *no,
            slot: segment.slot,
            bytes: segment.bytes,
            end: segment.end,
            live: segment.live(),
        })
    }
}
