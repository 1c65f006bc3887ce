//! Reading a segment that is cleaned or scrubbed, batch by batch. The reads pass the cache by: nobody else wants those bytes.

use std::task::{Poll, ready};

use bytes::Bytes;

use crate::storage::log::{
    BLOCK_BYTES, Batch, Defect, Flaw, Kind, Outcome, Position, RequestId, SegmentNo, Summary, parse, parse_index,
};
use crate::storage::store::reads::Reader;
use crate::storage::store::reads::cache::Miss;
use crate::storage::store::{Wake, reads};

/// Bytes of a read.
const READ_BYTES: u32 = 1 << 20;

/// How far a segment has been read.
#[derive(Debug, Default)]
pub(in crate::storage::store) struct Source {
    /// The next batch to be looked at; `None` when all are.
    at: Option<Position>,
    /// The place in its index of the next run.
    pub(super) run: u32,
    /// What has been read from there on.
    read: Bytes,
    reading: Option<RequestId>,
    /// A read has failed. The rest is read as readers do it, who tell of that and get around bad sectors.
    has_failed: bool,
    /// It goes on behind a batch that cannot be read.
    pub(super) passes_damage: bool,
    /// It has passed blocks at which no sound batch begins.
    pub(in crate::storage::store) has_skipped: bool,
    /// The last batch was the one that ends the segment.
    pub(in crate::storage::store) is_behind_seal: bool,
}

impl Source {
    pub(in crate::storage::store) fn new(segment: SegmentNo, passes_damage: bool) -> Self {
        Self { at: Some(reads::first_batch(segment)), passes_damage, ..Self::default() }
    }

    /// Whether each read has succeeded, and has brought only batches.
    pub(in crate::storage::store) fn has_read_all(&self) -> bool {
        !self.has_failed && !self.has_skipped
    }

    pub(in crate::storage::store) fn has_ended(&self) -> bool {
        self.at.is_none()
    }

    /// Goes on behind the next batch, which has so many bytes.
    pub(in crate::storage::store) fn advance(&mut self, bytes: u32) {
        self.at = self.at.map(|at| Position::new(at.segment(), at.offset() + bytes));
        self.read = self.read.slice(self.read.len().min(bytes as usize)..);
        self.run = 0;
    }

    /// Takes the outcome of a request. Returns whether that was its read.
    pub(in crate::storage::store) fn completed(&mut self, id: RequestId, outcome: &Outcome) -> bool {
        if self.reading.take_if(|reading| *reading == id).is_none() {
            return false;
        }
        match outcome {
            Outcome::Read(more) if !more.is_empty() && more.len().is_multiple_of(BLOCK_BYTES) => {
                self.read = if self.read.is_empty() { more.clone() } else { [&self.read[..], more].concat().into() };
            }
            _ => self.has_failed = true,
        }
        true
    }

    /// The next batch. While it is being read the cleaner may sleep.
    pub(in crate::storage::store) fn next_batch(&mut self, reader: &mut Reader<'_>) -> Poll<Option<(Summary, Bytes)>> {
        while let Some(at) = self.at {
            if self.reading.is_some() {
                return Poll::Pending;
            }
            let Some(end) = reader.log.segment_end(at.segment()).filter(|end| at.offset() < *end) else { break };
            match ready!(self.batch_at(reader, at, end)) {
                Some((summary, bytes)) => {
                    self.is_behind_seal = Batch::of(summary, &bytes).runs().any(|run| run.entry.kind == Kind::Seal);
                    return Poll::Ready(Some((summary, bytes)));
                }
                // Behind a seal is the blank rest of a file whose end is not known.
                None if self.is_behind_seal || !self.passes_damage => break,
                None => {
                    self.has_skipped = true;
                    self.advance(BLOCK_BYTES as u32);
                }
            }
        }
        (self.at, self.read) = (None, Bytes::new());
        Poll::Ready(None)
    }

    fn batch_at(&mut self, reader: &mut Reader<'_>, at: Position, end: u32) -> Poll<Option<(Summary, Bytes)>> {
        let expect = reader.log.expect(at);
        if self.has_failed {
            return match reader.cache.batch(reader.log, at, end) {
                Ok(bytes) => Poll::Ready(parse(&bytes, &expect).ok().map(|batch| (batch.summary(), bytes.clone()))),
                Err(Miss::Unread(at, bytes)) => {
                    reader.read(at, bytes, Wake::Cleaner);
                    Poll::Pending
                }
                Err(_) => Poll::Ready(None),
            };
        }
        let there = self.read.len() as u32;
        let needed = match parse_index(&self.read, &expect) {
            Ok(batch) if batch.bytes() <= there => return Poll::Ready(Some((batch.summary(), self.read.clone()))),
            Ok(batch) => batch.bytes(),
            Err(Flaw { defect: Defect::Short { needed, .. }, .. }) => needed.next_multiple_of(BLOCK_BYTES as u32),
            Err(_) => return Poll::Ready(None),
        };
        if needed <= end - at.offset() {
            let from = Position::new(at.segment(), at.offset() + there);
            self.reading = reader.log.read(from, READ_BYTES.max(needed - there), &mut reader.agenda.requests);
        }
        if self.reading.is_some() { Poll::Pending } else { Poll::Ready(None) }
    }
}
