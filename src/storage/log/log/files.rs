//! Files: the note of the newest segment, and files made ready ahead of need.

use super::{Event, Log, RETRY_NS};
use crate::base::clock::Clock;
use crate::storage::log::format::note::Note;
use crate::storage::log::request::{DiskFault, Request};

/// For commits of this size it does not pay to fill files with zeros ahead: that writes everything twice, and what it
/// saves is not worth it any more.
const BULK_BYTES: u64 = 256 << 10;

impl Log {
    /// Asks for a note of the newest segment with something flushed in it, if there is none yet.
    pub(super) fn note_newest(&mut self, now: &Clock, requests: &mut Vec<Request>) {
        let segment = self.tail.segment;
        if self.noting.is_some() || segment <= self.noted || self.note_at.is_some_and(|at| now.tick() < at) {
            return;
        }
        let Some(slot) = self.slot_of(segment) else { return };
        let note = Note { log: self.id, store: self.store, segment, slot };
        let id = self.request_id();
        (self.noting, self.note_at) = (Some((id, segment)), None);
        requests.push(Request::Note { id, content: note.encode() });
    }

    /// Whether the note names the newest segment, or cannot be written for now. A log that is closed before that works
    /// all the same; only the loss of its newest segment would not be noticed.
    #[must_use]
    pub(crate) fn is_noted(&self) -> bool {
        self.noting.is_none() && (self.noted >= self.tail.segment || self.note_at.is_some())
    }

    pub(super) fn prepare_ahead(&mut self, now: &Clock, requests: &mut Vec<Request>) {
        if self.segments.is_preparing() || self.prepare_at.is_some_and(|at| now.tick() < at) {
            return;
        }
        self.prepare_at = None;
        let is_needed =
            self.segments.more_wanted() || self.segments.has_to_erase() || self.segments.checkpoints_want_files(0);
        if !is_needed && let Some(spare) = self.segments.take_surplus() {
            let id = self.request_id();
            self.removing.push((id, spare.slot));
            requests.push(Request::Remove { id, slot: spare.slot });
        } else if is_needed || self.segments.wants_small_file() {
            if self.yields_space() {
                return;
            }
            let id = self.request_id();
            if let Some((spare, is_old)) = self.segments.next_to_prepare(id) {
                let fill = is_old || self.commit_bytes < BULK_BYTES;
                requests.push(Request::Prepare { id, slot: spare.slot, bytes: spare.bytes, fill });
            } else {
                self.prepare_at = Some(now.tick() + RETRY_NS);
            }
        }
    }

    /// Whether another file would take space that other logs have claimed. A log that has no file left takes it all the
    /// same, or logs could wait for each other.
    fn yields_space(&self) -> bool {
        let is_claimed = self.claim.is_contended() && !self.segments.has_free_space();
        is_claimed && self.segments.spares() > 0 && !self.segments.has_untried()
    }

    pub(super) fn preparing_failed(&mut self, now: &Clock, fault: DiskFault, events: &mut Vec<Event>) {
        self.prepare_at = Some(now.tick() + if self.segments.has_untried() { 0 } else { RETRY_NS });
        if fault == DiskFault::Full {
            self.segments.out_of_space = true;
        } else if self.between_segments && self.segments.spares() == 0 {
            // There is nowhere to write to.
            self.faulted(fault, events);
        }
    }
}
