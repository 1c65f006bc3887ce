//! Turns batches into the bytes that are written, in buffers that are used again.

use std::sync::{Arc, Weak};

use bytes::Bytes;

use super::commit::Tail;
use crate::base::clock::Clock;
use crate::storage::log::aligned::{AlignedBuf, Pool};
use crate::storage::log::format::batch::{Head, Next, place_again};
use crate::storage::log::format::builder::{BatchBuilder, Sealed};
use crate::storage::log::format::run::{Kind, PlacedRun, TransactionPart};
use crate::storage::log::format::segment::{Footer, Seal, SegmentHead, StoreId};
use crate::storage::log::ids::{BLOCK_BYTES, BatchNo, LogId, Position, SegmentNo};

/// Builders kept for the next commits.
const KEPT_BUILDERS: usize = 16;

#[derive(Debug)]
pub(super) enum Body {
    /// Not encoded yet.
    Filled(BatchBuilder),
    /// Encoded for a place where writing it has failed, or for none yet.
    Encoded(EncodedBatch),
}

/// A batch as it is written.
#[derive(Debug)]
pub(super) struct EncodedBatch {
    pub(super) image: Arc<AlignedBuf>,
    pub(super) position: Position,
    /// Number, checksum chain and epoch of this batch.
    pub(super) this: Next,
    pub(super) runs: Vec<PlacedRun>,
    pub(super) parts: Vec<(usize, TransactionPart)>,
}

#[derive(Debug)]
pub(super) struct Encoder {
    log: LogId,
    store: StoreId,
    builders: Vec<BatchBuilder>,
    /// Of written batches that no reader has in memory any more.
    buffers: Arc<Pool>,
}

impl Encoder {
    pub(super) fn new(log: LogId, store: StoreId) -> Self {
        Self { log, store, builders: Vec::new(), buffers: Arc::default() }
    }

    /// An empty one.
    pub(super) fn builder(&mut self) -> BatchBuilder {
        self.builders.pop().unwrap_or_default()
    }

    /// Lends a written batch to readers.
    pub(super) fn share(&self, image: Arc<AlignedBuf>) -> Bytes {
        Bytes::from_owner(Image(image, Arc::downgrade(&self.buffers)))
    }

    pub(super) fn segment_head(&self, now: &Clock, no: SegmentNo, bytes: u32, tail: &Tail) -> AlignedBuf {
        let mut block = AlignedBuf::new();
        let head = SegmentHead {
            log: self.log,
            store: self.store,
            segment: no,
            bytes: bytes.into(),
            first: tail.next,
            previous: (tail.segment.0 != 0).then_some((tail.segment, tail.end)),
            created: now.time(),
        };
        head.encode(&mut block);
        block
    }

    /// The batch that ends a segment, with the footer if there is room for it.
    pub(super) fn seal_batch(&mut self, footer: &Footer, room: usize) -> BatchBuilder {
        let mut builder = self.builder();
        for record in footer.records() {
            builder.control(None, Kind::Seal, &record);
        }
        if builder.bytes() > room {
            builder = BatchBuilder::default();
            builder.control(None, Kind::Seal, &Seal::Footer(Vec::new()).encode());
        }
        builder
    }

    /// While another commit is on its way there is time for what needs no place yet: gathering and summing up.
    pub(super) fn encode_early(&mut self, builder: BatchBuilder, epoch: u32) -> EncodedBatch {
        let this = Next { batch: BatchNo(1), chain: 0, epoch };
        self.lay_out(builder, &self.head(Position::new(SegmentNo(1), BLOCK_BYTES as u32), this)).0
    }

    /// Encodes a batch for the place `after`, and advances that. The log is flushed up to `tail`.
    pub(super) fn encode(
        &mut self,
        now: &Clock,
        body: Body,
        tail: &Tail,
        after: &mut Tail,
        checkpoint: Option<Position>,
    ) -> EncodedBatch {
        let position = Position::new(after.segment, after.end);
        let head = Head {
            // Batches of this commit do not prove each other. A power cut may keep the second and lose the first: that
            // is a torn tail, and would be reported as damage if the second said that the first had been flushed.
            flushed_upto: BatchNo(tail.next.batch.0 - 1),
            time: now.time(),
            checkpoint,
            ..self.head(position, after.next)
        };
        let (batch, head_crc) = match body {
            Body::Filled(builder) => self.lay_out(builder, &head),
            Body::Encoded(mut batch) => {
                let head_crc = place_again(&head, &mut Arc::make_mut(&mut batch.image)[..]);
                (batch.position, batch.this) = (position, after.next);
                batch.runs.iter_mut().for_each(|run| run.position = position);
                (batch, head_crc)
            }
        };
        after.end += batch.image.len() as u32;
        after.next = Next { batch: after.next.batch.next(), chain: head_crc, epoch: after.next.epoch };
        batch
    }

    /// A head that tells only the place of its batch.
    fn head(&self, position: Position, Next { batch, chain, epoch }: Next) -> Head {
        let (log, store_tag) = (self.log, self.store.tag());
        Head { log, store_tag, position, batch, flushed_upto: BatchNo(0), time: 0, checkpoint: None, chain, epoch }
    }

    /// Also returns the checksum of the head.
    fn lay_out(&mut self, mut builder: BatchBuilder, head: &Head) -> (EncodedBatch, u32) {
        let mut image = self.buffers.take_for(builder.bytes());
        let Sealed { runs, parts, head_crc, .. } = builder.seal(head, &mut image);
        if self.builders.len() < KEPT_BUILDERS {
            self.builders.push(builder);
        }
        let this = Next { batch: head.batch, chain: head.chain, epoch: head.epoch };
        (EncodedBatch { image: Arc::new(image), position: head.position, this, runs, parts }, head_crc)
    }
}

/// A written batch for readers in memory. Its buffer goes back to the log, unless that has rested since.
struct Image(Arc<AlignedBuf>, Weak<Pool>);

impl Drop for Image {
    fn drop(&mut self) {
        if let Some((buffer, pool)) = Arc::get_mut(&mut self.0).zip(self.1.upgrade()) {
            pool.put(std::mem::take(buffer));
        }
    }
}

impl AsRef<[u8]> for Image {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}
