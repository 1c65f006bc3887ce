//! Reading one segment from end to end, to tell whether anything is wrong with it.

use std::task::Poll;

use crate::storage::log::format::segment::SegmentHead;
use crate::storage::log::{BLOCK_BYTES, Batch, Log, Outcome, Position, RequestId, SegmentNo};
use crate::storage::store::cleaning::source::Source;
use crate::storage::store::reads::Reader;
use crate::storage::store::replica::repair::Repairs;

/// Bytes that one turn verifies.
const STEP_BYTES: usize = 1 << 20;

#[derive(Debug)]
pub(super) struct SegmentCheck {
    pub(super) segment: SegmentNo,
    head: Head,
    source: Source,
    /// Something is wrong with the batches that were read.
    is_damaged: bool,
}

/// The first block of the file. Only a start reads it otherwise.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Head {
    Unread,
    Reading(RequestId),
    Sound,
    /// A start goes by the first batch instead.
    Damaged,
    Unreadable,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Sound,
    /// Some of its records may be lost.
    Suspect,
    /// A start might not find the segment at all, whatever can be read of it now.
    Unrecognisable,
}

impl SegmentCheck {
    pub(super) fn new(segment: SegmentNo) -> Self {
        Self { segment, head: Head::Unread, source: Source::new(segment, true), is_damaged: false }
    }

    pub(super) fn has_ended(&self) -> bool {
        self.source.has_ended()
    }

    /// Takes the outcome of a request. Returns whether that was its read.
    pub(super) fn completed(&mut self, id: RequestId, outcome: &Outcome) -> bool {
        if self.head != Head::Reading(id) {
            return self.source.completed(id, outcome);
        }
        self.head = match outcome {
            Outcome::Read(block) => match SegmentHead::parse(block) {
                Ok(head) if head.segment == self.segment => Head::Sound,
                Ok(_) => Head::Unreadable,
                Err(_) => Head::Damaged,
            },
            Outcome::Failed(fault) if fault.is_of_the_file() => Head::Unreadable,
            // Such as a lack of descriptors. Nothing is known against the head.
            Outcome::Failed(_) | Outcome::Done => Head::Sound,
        };
        true
    }

    /// Verifies a turn's share of a segment, and returns how many bytes that was.
    pub(super) fn go_on(&mut self, reader: &mut Reader<'_>) -> Poll<usize> {
        // A segment has no head before its first flush.
        if self.head == Head::Unread && reader.log.segment_end(self.segment) > Some(BLOCK_BYTES as u32) {
            let read = reader.log.read(Position::new(self.segment, 0), BLOCK_BYTES as u32, &mut reader.agenda.requests);
            self.head = Head::Reading(read.expect("the segment is there"));
        }
        if matches!(self.head, Head::Reading(_)) {
            return Poll::Pending;
        }
        let mut bytes = 0;
        while bytes < STEP_BYTES
            && let Poll::Ready(Some((summary, read))) = self.source.next_batch(reader)
        {
            let batch = Batch::of(summary, &read);
            self.is_damaged |= self.source.has_skipped || batch.runs().any(|run| run.stored().is_err());
            bytes += batch.bytes() as usize;
            self.source.advance(batch.bytes());
        }
        if bytes > 0 || self.has_ended() { Poll::Ready(bytes) } else { Poll::Pending }
    }

    /// Has the segment examined unless it is sound.
    pub(super) fn end(&self, log: &Log, repairs: &mut Repairs) -> Verdict {
        let Self { segment, head, ref source, is_damaged } = *self;
        // A file that is cut or stale may have nothing wrong with what it holds.
        let is_newest = log.is_in_service(segment) && log.segment_after(segment).is_none();
        let is_whole = source.is_behind_seal || is_newest && source.has_read_all();
        let is_damaged = is_damaged || matches!(head, Head::Damaged | Head::Unreadable);
        if is_whole && !is_damaged {
            return Verdict::Sound;
        }
        repairs.suspect(segment, is_damaged);
        let is_recognised = head != Head::Unreadable && (head != Head::Damaged || source.has_read_all());
        if is_recognised { Verdict::Suspect } else { Verdict::Unrecognisable }
    }
}
