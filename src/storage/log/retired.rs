//! Segments that nothing points into any more, until no recovery can ask for them.
//!
//! As a rule a segment also waits for two checkpoints that know it to be empty, so that no single damaged record makes a start
//! miss it. A full log may have lost the room for those, as each kill wastes what it has written of one. So it relies on replay,
//! which repeats the removals and moves, for all segments that lie before both checkpoints.

use super::checkpoint::Checkpoints;
use super::durable::{Durable, Pending};
use super::ids::{BLOCK_BYTES, Position, SegmentNo};
use super::log::Event;
use super::segments::Segments;

/// Each is listed once, and stays in use until it is recycled here.
#[derive(Debug, Default)]
pub(super) struct RetiredSegments(Vec<Retired>);

/// A segment that nothing points into any more.
#[derive(Clone, Copy, Debug)]
struct Retired {
    segment: SegmentNo,
    /// Everything that was appended before it was retired.
    after: Pending,
    /// Where the log was flushed to when that was flushed.
    at: Option<Position>,
}

impl Retired {
    /// Whether no recovery from `floor` on needs it.
    fn lies_before(&self, floor: Position) -> bool {
        self.at.is_some_and(|at| at <= floor) && self.segment < floor.segment()
    }
}

impl RetiredSegments {
    pub(super) fn insert(&mut self, segment: SegmentNo, after: Pending, at: Option<Position>) {
        debug_assert!(!self.contains(segment), "{segment:?} is retired twice");
        self.0.push(Retired { segment, after, at });
    }

    pub(super) fn contains(&self, no: SegmentNo) -> bool {
        self.any(|retired| retired == no)
    }

    pub(super) fn any(&self, test: impl Fn(SegmentNo) -> bool) -> bool {
        self.0.iter().any(|it| test(it.segment))
    }

    /// Whether the last records about any of them are not flushed.
    pub(super) fn awaits_flush(&self) -> bool {
        self.0.iter().any(|it| it.at.is_none())
    }

    pub(super) fn has_to_erase(&self, segments: &Segments) -> bool {
        segments.in_use.iter().any(|(no, segment)| segment.erase && self.contains(*no))
    }

    /// Bytes of the files that the next two checkpoints let go of. A checkpoint that begins before the last records
    /// about a segment are flushed does nothing for it.
    pub(super) fn bytes(&self, segments: &Segments) -> u64 {
        self.bytes_of(segments, |it| it.at.is_some())
    }

    /// Bytes of the files that no recovery from `floor` on needs.
    pub(super) fn bytes_before(&self, segments: &Segments, floor: Position) -> u64 {
        self.bytes_of(segments, |it| it.lies_before(floor))
    }

    /// Bytes of the files before `floor` that never had messages.
    pub(super) fn bytes_without_messages(&self, segments: &Segments, floor: Position) -> u64 {
        self.bytes_of(segments, |it| it.segment < floor.segment() && !segments.had_messages(it.segment))
    }

    fn bytes_of(&self, segments: &Segments, counts: impl Fn(&Retired) -> bool) -> u64 {
        let counted = self.0.iter().filter(|it| counts(it)).filter_map(|it| segments.in_use.get(&it.segment));
        counted.map(|segment| u64::from(segment.bytes)).sum()
    }

    /// Has the next flush recycle those that [skip checkpoints](skips_checkpoints). Returns whether that is new for any.
    pub(super) fn hurry(&mut self, segments: &Segments, checkpoints: &Checkpoints) -> bool {
        let mut is_any = false;
        for it in self.0.iter_mut().filter(|it| it.at.is_some() && skips_checkpoints(segments, checkpoints, it.segment))
        {
            let beginning = Position::new(it.segment, BLOCK_BYTES as u32);
            is_any |= it.at.replace(beginning) != Some(beginning);
        }
        is_any
    }

    /// Recycles retired segments that no recovery can ask for any more.
    ///
    /// An example of what the two conditions guard against: message 5 lies in segment 1, its removal was recorded in
    /// segment 2, and the live messages of segment 2 have been moved to segment 3. If segment 2 were overwritten now
    /// and the power failed, replay from a checkpoint older than the removal would find message 5 and not its removal.
    pub(super) fn recycle(
        &mut self,
        segments: &mut Segments,
        proof: Durable,
        tail: Position,
        floor: Option<Position>,
        events: &mut Vec<Event>,
    ) {
        // First: everything appended before the segment was retired is flushed, such as the moved messages.
        for retired in &mut self.0 {
            if retired.at.is_none() && proof.covers(retired.after) {
                retired.at = Some(tail);
            }
        }
        // Second: both checkpoints begin behind that, and behind the segment. The older one counts, as recovery falls
        // back to it if the newer one is damaged.
        let Some(floor) = floor else { return };
        self.0.retain(|retired @ Retired { segment, .. }| {
            let done = retired.lies_before(floor);
            if done {
                assert!(*segment < tail.segment(), "{segment:?} is recycled, and the log is written up to {tail:?}");
                segments.recycle(*segment, false);
                events.push(Event::Recycled(*segment));
            }
            !done
        });
    }
}

/// Whether a segment is recycled as soon as all that has emptied it is flushed. Not one with erased messages: their
/// subjects have to leave the checkpoints too.
pub(super) fn skips_checkpoints(segments: &Segments, checkpoints: &Checkpoints, no: SegmentNo) -> bool {
    segments.is_full() && checkpoints.floor().is_some_and(|floor| no < floor.segment()) && !segments.is_to_be_erased(no)
}
