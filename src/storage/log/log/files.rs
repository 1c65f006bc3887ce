//! Files: the note of the newest segment, and files made ready ahead of need.

use super::RETRY_NS;
use crate::base::clock::{Clock, Tick};
use crate::storage::log::format::note::Note;
use crate::storage::log::format::segment::StoreId;
use crate::storage::log::free_space::Claim;
use crate::storage::log::ids::{LogId, SegmentNo};
use crate::storage::log::request::{DiskFault, Outcome, Request, RequestId, RequestIds};
use crate::storage::log::segments::Segments;
use crate::storage::log::traffic::LogTraffic;

/// Writes one note at a time, each of a later segment than the one on disk names.
#[derive(Debug)]
pub(super) struct NoteWriter {
    /// The segment that the note on disk names.
    noted: SegmentNo,
    /// The note that is being written, and the segment that it names.
    noting: Option<(RequestId, SegmentNo)>,
    /// Earliest time of the next attempt to write the note, after one has failed.
    note_at: Option<Tick>,
}

impl NoteWriter {
    pub(super) fn new(noted: SegmentNo) -> Self {
        Self { noted, noting: None, note_at: None }
    }

    /// Asks for a note of the newest segment with something flushed in it, if there is none yet.
    pub(super) fn ask(
        &mut self,
        now: &Clock,
        log: LogId,
        store: StoreId,
        segment: SegmentNo,
        segments: &Segments,
        ids: &mut RequestIds,
    ) -> Option<Request> {
        if self.noting.is_some() || segment <= self.noted || self.note_at.is_some_and(|at| now.tick() < at) {
            return None;
        }
        let note = Note { log, store, segment, slot: segments.in_use.get(&segment)?.slot };
        let id = ids.issue();
        (self.noting, self.note_at) = (Some((id, segment)), None);
        Some(Request::Note { id, content: note.encode() })
    }

    /// Returns whether the request was for the note.
    pub(super) fn completed(&mut self, now: &Clock, id: RequestId, outcome: &Outcome) -> bool {
        let Some((_, segment)) = self.noting.take_if(|(noting, _)| *noting == id) else { return false };
        debug_assert!(segment > self.noted, "the note of {segment:?} replaces that of {:?}", self.noted);
        match outcome {
            Outcome::Failed(_) => self.note_at = Some(now.tick() + RETRY_NS),
            Outcome::Done | Outcome::Read(_) => self.noted = segment,
        }
        true
    }

    pub(super) fn is_settled(&self, newest: SegmentNo) -> bool {
        self.noting.is_none() && (self.noted >= newest || self.note_at.is_some())
    }
}

/// Asks for spare files to be made, one at a time, and for surplus ones to be removed.
#[derive(Debug, Default)]
pub(super) struct FilePreparer {
    /// Earliest time of the next attempt to make a file ready, after one has failed.
    prepare_at: Option<Tick>,
    removing: Vec<RequestId>,
}

impl FilePreparer {
    pub(super) fn ask(
        &mut self,
        now: &Clock,
        segments: &mut Segments,
        claim: &Claim,
        traffic: &LogTraffic,
        keeps_more: bool,
        ids: &mut RequestIds,
    ) -> Option<Request> {
        if segments.unready.is_preparing() || self.prepare_at.is_some_and(|at| now.tick() < at) {
            return None;
        }
        self.prepare_at = None;
        let is_needed = segments.more_wanted() || segments.unready.has_to_erase() || segments.checkpoints_want_files(0);
        if !is_needed && let Some(spare) = segments.take_surplus(keeps_more) {
            let id = ids.issue();
            self.removing.push(id);
            return Some(Request::Remove { id, slot: spare.slot });
        }
        if !is_needed && !segments.wants_small_file() || yields_space(segments, claim) {
            return None;
        }
        let id = ids.issue();
        let Some((spare, is_old)) = segments.next_to_prepare(id) else {
            self.prepare_at = Some(now.tick() + RETRY_NS);
            return None;
        };
        Some(Request::Prepare {
            id,
            slot: spare.slot,
            bytes: spare.bytes,
            fill: is_old || traffic.is_zeroing_worthwhile(claim.traffic()),
        })
    }

    pub(super) fn failed(&mut self, now: &Clock, fault: DiskFault, segments: &mut Segments) {
        self.prepare_at = Some(now.tick() + if segments.unready.has_untried() { 0 } else { RETRY_NS });
        segments.out_of_space |= fault == DiskFault::Full;
    }

    /// Returns whether the request was a removal. A file that could not be removed stays unused until the next start.
    pub(super) fn removed(&mut self, id: RequestId) -> bool {
        self.removing.extract_if(.., |removing| *removing == id).next().is_some()
    }

    pub(super) fn deadline(&self) -> Option<Tick> {
        self.prepare_at
    }
}

/// Whether another file would take space that other logs have claimed. A log that has no file left takes it all the
/// same, or logs could wait for each other.
fn yields_space(segments: &Segments, claim: &Claim) -> bool {
    let is_claimed = claim.is_contended() && !segments.has_free_space();
    is_claimed && segments.spares() > 0 && !segments.unready.has_untried()
}
