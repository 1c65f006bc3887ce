//! The batches that are appended and not in a commit: the open one, and the closed ones in their order.

use std::collections::VecDeque;
use std::mem;

use super::BATCH_BYTES;
use super::commit::Commits;
use super::encode::{Body, Encoder};
use crate::base::clock::{Clock, Tick};
use crate::storage::log::durable::Pending;
use crate::storage::log::format::builder::BatchBuilder;
use crate::storage::log::format::run::{RIDE_ALONG_NS, Urgency};
use crate::storage::log::segments::Segments;

/// Their [`Pending`]s rise from the first closed batch to the open one, also after a failed commit has returned some.
#[derive(Debug, Default)]
pub(super) struct Batches {
    open: BatchBuilder,
    /// Covers the open batch.
    open_pending: Pending,
    /// When the open batch was begun, and how urgent it is.
    open_since: Option<(Tick, Urgency)>,
    /// The open batch is closed when it has this size.
    open_bytes_max: usize,
    closed: VecDeque<ClosedBatch>,
    /// Bytes in `closed` and the commit in flight.
    closed_bytes: usize,
}

/// A batch that is closed but not flushed.
#[derive(Debug)]
pub(super) struct ClosedBatch {
    pub(super) body: Body,
    /// What was appended to it; `None` for batches of the log's own.
    pub(super) pending: Option<Pending>,
    /// When it was begun; `None` for batches of the log's own, and for those of a commit that has failed.
    pub(super) since: Option<Tick>,
}

impl ClosedBatch {
    pub(super) fn bytes(&self) -> usize {
        match &self.body {
            Body::Filled(builder) => builder.bytes(),
            Body::Encoded(batch) => batch.image.len(),
        }
    }
}

impl Batches {
    pub(super) fn new() -> Self {
        Self { open_pending: Pending::FIRST, open_bytes_max: BATCH_BYTES, ..Self::default() }
    }

    /// Takes records. [`Batches::appended`] has to follow.
    #[inline]
    pub(super) fn open(&mut self) -> &mut BatchBuilder {
        &mut self.open
    }

    pub(super) fn open_bytes_max(&self) -> usize {
        self.open_bytes_max
    }

    /// Returns what covers the records that the open batch has taken, and whether it is to be closed for its size.
    #[inline]
    pub(super) fn appended(&mut self, now: &Clock, urgency: Urgency) -> (Pending, bool) {
        let (since, so_far) = self.open_since.unwrap_or((now.tick(), urgency));
        self.open_since = Some((since, so_far.max(urgency)));
        (self.open_pending, self.open.bytes() >= self.open_bytes_max)
    }

    pub(super) fn expedite(&mut self, pending: Pending) {
        if let Some((_, urgency)) = self.open_since.as_mut().filter(|_| pending == self.open_pending) {
            *urgency = Urgency::Now;
        }
    }

    /// When the open batch is to be closed; `None` if it is not begun.
    pub(super) fn due(&self, commit_delay_ns: i64) -> Option<Tick> {
        self.open_since.map(|(since, urgency)| match urgency {
            Urgency::Now => since + commit_delay_ns,
            Urgency::RideAlong => since + RIDE_ALONG_NS,
        })
    }

    pub(super) fn close_open(&mut self, encoder: &mut Encoder, commits: &Commits, segments: &Segments) {
        let builder = mem::replace(&mut self.open, encoder.builder());
        self.closed_bytes += builder.bytes();
        let body = if commits.is_writing() {
            Body::Encoded(encoder.encode_early(builder, commits.tail().next.epoch))
        } else {
            Body::Filled(builder)
        };
        let since = self.open_since.take().map(|(since, _)| since);
        self.closed.push_back(ClosedBatch { body, pending: Some(self.open_pending), since });
        self.open_pending = self.open_pending.next();
        self.open_bytes_max = commits.next_batch_bytes(segments, self.closed.iter().map(ClosedBatch::bytes));
    }

    pub(super) fn has_closed(&self) -> bool {
        !self.closed.is_empty()
    }

    /// Since when the oldest closed batch waits for a commit to take it.
    pub(super) fn queued_since(&self) -> Option<Tick> {
        self.closed.iter().find_map(|batch| batch.since)
    }

    /// Takes the oldest closed batch for a commit. It counts as unflushed until [`Batches::flushed`].
    pub(super) fn pop_front(&mut self) -> Option<ClosedBatch> {
        self.closed.pop_front()
    }

    /// Takes one back that was not written, or one of the log's own.
    pub(super) fn push_front(&mut self, batch: ClosedBatch) {
        let next = self.closed.front().and_then(|next| next.pending).unwrap_or(self.open_pending);
        debug_assert!(batch.pending < Some(next), "{:?} would be written before {next:?}", batch.pending);
        self.closed.push_front(batch);
    }

    pub(super) fn flushed(&mut self, bytes: usize) {
        self.closed_bytes -= bytes;
    }

    /// Bytes of these batches and of those in flight.
    pub(super) fn unflushed(&self) -> usize {
        self.closed_bytes + self.open.bytes()
    }

    /// The same after another record of so many bytes.
    #[inline]
    pub(super) fn unflushed_with(&self, bytes: usize) -> usize {
        self.closed_bytes + self.open.bytes_with(bytes)
    }

    /// What covers the newest one with records.
    pub(super) fn pending(&self) -> Option<Pending> {
        if self.open.is_empty() { self.closed.iter().rev().find_map(|it| it.pending) } else { Some(self.open_pending) }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.closed.is_empty() && self.open.is_empty()
    }

    /// Gives back the memory of the open batch, if that is empty.
    pub(super) fn rest(&mut self) {
        if self.open.is_empty() {
            self.open = BatchBuilder::default();
        }
    }
}
