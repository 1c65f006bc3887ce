//! Checkpoints: snapshots of everything that control records have built up, so that opening a log reads only what came
//! after them.
//!
//! A checkpoint is written while work goes on. Each stream's state is fixed and the first chunk of its snapshot appended in
//! one step, at its own place in the log. It holds the stream's committed state, and consumers and values with all that was appended
//! before that place. When all of them are
//! flushed, its end tells where they are, and from where recovery walks through the log: from the first batch that was
//! not flushed when the checkpoint began, as snapshots may not know the entries of such batches. When
//! that is flushed too, the checkpoint is complete, and every batch head names it from then on.
//!
//! The end is a [`Kind::CheckpointEnd`] record, or, for many streams, several one behind the other: in chunks as a
//! snapshot is. They may lie in several batches, which follow each other; the first one is named.
//!
//! Two complete checkpoints are kept. Nothing from the older one's beginning on is recycled, so that its control
//! records are there too if the newer one should turn out to be damaged.

use super::durable::{Durable, Pending};
use super::format::batch::Next;
use super::format::run::{ENTRY_BYTES, Kind, PlacedRun};
use super::format::varint;
use super::ids::{BatchNo, Position, SegmentNo, StreamId};

/// A snapshot is cut into chunks of this size. With the heads of their batches, eight fit into the smallest segment.
pub(crate) const CHUNK_BYTES: usize = 124 << 10;
/// Least bytes of log between two checkpoints, unless they are asked for.
const INTERVAL_BYTES: u64 = 64 << 20;
/// A checkpoint is written when the log has grown by this many times the size of the last one.
const INTERVAL_SIZES: u64 = 4;
/// Garbage calls for a checkpoint when it is this many times as large as one. Checkpoints leave garbage themselves:
/// that of three lies in the log at a time, in segments of which half may be live messages, which are moved and so
/// written again. That makes six; below, checkpoints and cleaning would call for each other for ever.
const GARBAGE_SIZES: u64 = 8;

/// What the end of a checkpoint says.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct CheckpointEnd {
    /// Where recovery begins to walk: a batch that had not been flushed when the checkpoint began.
    pub(crate) floor: Option<Position>,
    /// What that batch is.
    pub(crate) next: Option<Next>,
    /// The complete checkpoint before this one.
    pub(crate) previous: Option<Position>,
    /// No stream has this number or a greater one yet, as far as the checkpoint knows.
    pub(crate) next_stream_id: u64,
    /// Segments that hold something: their numbers, and bytes of records of messages in them.
    pub(crate) segments: Vec<(SegmentNo, u64)>,
    /// The chunks of each snapshot: the batches they lie in, in order.
    pub(crate) snapshots: Vec<(StreamId, Vec<Position>)>,
    /// Segments whose files are to be overwritten; zero for files that are in use no longer.
    pub(crate) erase: Vec<SegmentNo>,
}

impl CheckpointEnd {
    /// Whether a segment held something.
    pub(crate) fn lists(&self, segment: SegmentNo) -> bool {
        self.segments.iter().any(|(listed, _)| *listed == segment)
    }

    /// As on disk.
    #[must_use]
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        let mut put = |number: u64| varint::put(&mut out, number);
        let next = self.next.unwrap_or(Next { batch: BatchNo(0), chain: 0, epoch: 0 });
        put(self.floor.map_or(0, Position::to_bits));
        put(next.batch.0);
        put(next.chain.into());
        put(next.epoch.into());
        put(self.previous.map_or(0, Position::to_bits));
        put(self.next_stream_id);
        put(self.segments.len() as u64);
        for (segment, records) in &self.segments {
            put(segment.0.into());
            put(*records);
        }
        put(self.snapshots.len() as u64);
        for (stream, chunks) in &self.snapshots {
            put(stream.get());
            put(chunks.len() as u64);
            chunks.iter().for_each(|chunk| put(chunk.to_bits()));
        }
        self.erase.iter().for_each(|segment| put(segment.0.into()));
        out
    }

    /// The reverse of [`CheckpointEnd::encode`]; `None` if it is not one.
    #[must_use]
    pub(crate) fn decode(mut content: &[u8]) -> Option<Self> {
        let input = &mut content;
        let mut take = || varint::take(input);
        let floor = Position::from_bits(take()?);
        let (batch, chain, epoch) = (take()?, take()?, take()?);
        let next = Next { batch: BatchNo(batch), chain: u32::try_from(chain).ok()?, epoch: u32::try_from(epoch).ok()? };
        let mut end = Self {
            floor,
            next: (batch != 0).then_some(next),
            previous: Position::from_bits(take()?),
            next_stream_id: take()?,
            ..Self::default()
        };
        for _ in 0..take()? {
            end.segments.push((SegmentNo(u32::try_from(take()?).ok()?), take()?));
        }
        for _ in 0..take()? {
            let stream = StreamId::new(take()?)?;
            let mut chunks = Vec::new();
            for _ in 0..take()? {
                chunks.push(Position::from_bits(take()?)?);
            }
            end.snapshots.push((stream, chunks));
        }
        end.erase = segment_numbers(input)?;
        Some(end)
    }
}

/// Numbers of segments, up to the end of the content.
pub(super) fn segment_numbers(mut content: &[u8]) -> Option<Vec<SegmentNo>> {
    let mut numbers = Vec::new();
    while !content.is_empty() {
        numbers.push(SegmentNo(u32::try_from(varint::take(&mut content)?).ok()?));
    }
    Some(numbers)
}

/// Cuts a snapshot, or an end, into chunks while it is being encoded: for each its number, the number of chunks, and its
/// share. The first chunk takes what there is, so that it never has to wait; the others come when they are full.
#[derive(Debug)]
pub(crate) struct Cutter {
    encoded: Vec<u8>,
    /// Bytes of `encoded` that are in chunks already.
    cut: usize,
    /// Bytes of the whole that are not.
    left: usize,
    index: usize,
    count: usize,
}

impl Cutter {
    /// For what begins with `encoded`, and has `more` bytes behind that.
    pub(crate) fn new(encoded: Vec<u8>, more: usize) -> Self {
        Self { left: encoded.len() + more, encoded, cut: 0, index: 0, count: 1 }
    }

    /// Where further bytes go; `None` while there are enough for a chunk.
    pub(crate) fn input(&mut self) -> Option<&mut Vec<u8>> {
        if self.encoded.len() - self.cut >= CHUNK_BYTES {
            return None;
        }
        self.encoded.drain(..std::mem::take(&mut self.cut));
        Some(&mut self.encoded)
    }

    /// Bytes that are in no chunk yet, encoded or not.
    pub(crate) fn bytes_left(&self) -> usize {
        self.left
    }

    /// Whether all of those are encoded.
    pub(crate) fn has_all(&self) -> bool {
        self.encoded.len() - self.cut == self.left
    }

    /// The next chunk, if it is encoded.
    pub(crate) fn next_chunk(&mut self) -> Option<Vec<u8>> {
        let ready = &self.encoded[self.cut..];
        let wanted = if self.index == 0 { ready.len() } else { self.left };
        let share = ready.get(..wanted.min(CHUNK_BYTES)).filter(|_| self.index < self.count)?;
        self.left -= share.len();
        self.cut += share.len();
        if self.index == 0 {
            self.count += self.left.div_ceil(CHUNK_BYTES);
        }
        let mut chunk = Vec::with_capacity(share.len() + 8);
        varint::put(&mut chunk, self.index as u64);
        varint::put(&mut chunk, self.count as u64);
        chunk.extend_from_slice(share);
        self.index += 1;
        Some(chunk)
    }
}

/// The chunks of something that is encoded whole.
pub(crate) fn chunks(whole: Vec<u8>) -> impl Iterator<Item = Vec<u8>> {
    let mut cutter = Cutter::new(whole, 0);
    std::iter::from_fn(move || cutter.next_chunk())
}

/// What a chunk of a snapshot or an end says: its number, the number of chunks, and its share. `None` if it is not one.
pub(crate) fn parse_chunk(mut chunk: &[u8]) -> Option<(u64, u64, &[u8])> {
    let index = varint::take(&mut chunk)?;
    let count = varint::take(&mut chunk)?;
    (index < count).then_some((index, count, chunk))
}

/// A complete checkpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Checkpoint {
    /// The batch of its [`CheckpointEnd`].
    pub(super) end: Position,
    pub(super) floor: Position,
}

#[derive(Debug, Default)]
struct Writing {
    content: CheckpointEnd,
    /// The last snapshot; `None` while there are more to come.
    last: Option<Pending>,
    /// The first and the last chunk of its end.
    end: Option<(Pending, Pending)>,
    /// Where the first one is, once it is flushed.
    at: Option<Position>,
    bytes: u64,
    /// Bytes of unapplied entries in the snapshots that it has begun.
    unapplied: u64,
    /// What [`Checkpoints::grow`] was told meanwhile; its snapshots may lack that.
    grown: u64,
    is_requested: bool,
}

/// The checkpoints of a log.
#[derive(Debug, Default)]
pub(super) struct Checkpoints {
    last: Option<Checkpoint>,
    previous: Option<Checkpoint>,
    writing: Option<Writing>,
    /// Bytes of the snapshots of the last one.
    bytes: u64,
    /// Those without unapplied entries, which say nothing of what the next one costs.
    lasting: u64,
    /// Bytes written to the log since the last one began.
    since: u64,
    /// Bytes that the snapshots of the next one are expected to have beside `unapplied`.
    size: u64,
    /// Bytes of the entries that replicas have not applied now. Their snapshots hold them.
    unapplied: u64,
    /// Bytes written to the log since `size` was exact.
    growth: u64,
    /// The last chunk of one that was abandoned: the next one must not take it for its own.
    abandoned: Pending,
    /// The next one is due, however little was written.
    is_requested: bool,
}

impl Checkpoints {
    /// What recovery has found: the latest, the one before it, and the bytes of the latest's snapshots; and how many
    /// bytes were written to the log since.
    pub(super) fn recovered(found: Option<(Checkpoint, Option<Checkpoint>, u64)>, since: u64) -> Self {
        let Some((last, previous, bytes)) = found else { return Self { since, growth: since, ..Self::default() } };
        Self { last: Some(last), previous, bytes, lasting: bytes, since, size: bytes, growth: since, ..Self::default() }
    }

    /// What batch heads name.
    pub(super) fn latest(&self) -> Option<Position> {
        self.last.map(|checkpoint| checkpoint.end)
    }

    /// Nothing from here on may be recycled. `None` while there are not two checkpoints: then nothing may.
    pub(super) fn floor(&self) -> Option<Position> {
        self.previous.map(|checkpoint| checkpoint.floor)
    }

    /// What [`Checkpoints::floor`] is when another one is complete.
    pub(super) fn next_floor(&self) -> Option<Position> {
        self.last.map(|checkpoint| checkpoint.floor)
    }

    /// Whether so many bytes were written beside the last one since it began, and more than it wastes by itself.
    pub(super) fn is_followed_by(&self, bytes: u64) -> bool {
        self.since.saturating_sub(self.bytes) >= bytes.max(self.bytes / 32 + CHUNK_BYTES as u64 / 4)
    }

    /// Whether it is time for the next one.
    pub(super) fn due(&self, segment_bytes: u64) -> bool {
        let interval = INTERVAL_BYTES.min(segment_bytes).max(self.cost() * INTERVAL_SIZES);
        self.writing.is_none() && (self.since >= interval || self.is_requested)
    }

    pub(super) fn request(&mut self) {
        self.is_requested = true;
    }

    /// Whether one that was requested is not complete yet.
    pub(super) fn is_owed(&self) -> bool {
        self.is_requested || self.writing.as_ref().is_some_and(|writing| writing.is_requested)
    }

    /// Whether one is worth it that lets go of so many bytes of the log.
    pub(super) fn pays_for(&self, retired: u64) -> bool {
        retired >= self.cost() * GARBAGE_SIZES
    }

    /// Bytes of the last one, had it held the entries that are unapplied now.
    fn cost(&self) -> u64 {
        self.lasting + self.unapplied
    }

    /// Whether one may begin now: something was written since the last one.
    pub(super) fn may_begin(&self) -> bool {
        self.writing.is_none() && self.since > 0
    }

    /// Whether snapshots of any checkpoint may still be appended or flushed.
    pub(super) fn is_busy(&self, proof: &Durable) -> bool {
        self.writing.is_some() || !proof.covers(self.abandoned)
    }

    /// Bytes that the snapshots of the one under way, or else of the next one, are expected to have.
    pub(super) fn size(&self) -> u64 {
        self.size + self.unapplied_share()
    }

    /// The part of [`Checkpoints::size`] that is unapplied entries.
    fn unapplied_share(&self) -> u64 {
        self.unapplied.max(self.writing.as_ref().map_or(0, |writing| writing.unapplied))
    }

    /// Bytes by which the next one is larger than the last, whose place it takes in the end.
    pub(super) fn excess(&self) -> u64 {
        self.size().saturating_sub(self.bytes)
    }

    pub(super) fn growth(&self) -> u64 {
        self.growth
    }

    /// Returns whether that is another number than before.
    pub(super) fn set_unapplied(&mut self, bytes: u64) -> bool {
        std::mem::replace(&mut self.unapplied, bytes) != bytes
    }

    pub(super) fn set_size(&mut self, bytes: u64) {
        (self.size, self.growth) = (bytes, 0);
    }

    /// The next one is going to be so much larger, or less.
    pub(super) fn grow(&mut self, bytes: u64) {
        (self.size, self.growth) = (self.size + bytes, self.growth + bytes);
        self.writing.iter_mut().for_each(|writing| writing.grown += bytes);
    }

    /// So many bytes of the one that recovery has found are unapplied entries.
    pub(super) fn discount_recovered(&mut self, bytes: u64) {
        (self.lasting, self.size) = (self.lasting.saturating_sub(bytes), self.size.saturating_sub(bytes));
    }

    /// So many more bytes of the one under way are unapplied entries.
    pub(super) fn hold_unapplied(&mut self, bytes: u64) {
        self.writing.as_mut().expect("a checkpoint is under way").unapplied += bytes;
    }

    /// Bytes of snapshots that the one under way, or else the next one, has not flushed.
    pub(super) fn bytes_left(&self) -> u64 {
        self.size().saturating_sub(self.writing.as_ref().map_or(0, |writing| writing.bytes))
    }

    /// [`Checkpoints::size`] of one that has yet to begin. None is measured while one is written, so what else is written
    /// meanwhile counts, up to half of it.
    pub(super) fn next_size(&self) -> u64 {
        let beside = self.writing.as_ref().map_or(0, |writing| self.since.saturating_sub(writing.bytes));
        self.size() + beside.min(self.size() / 2)
    }

    /// Bytes by which snapshots grow until each new checkpoint replaces an old one: three lie in the log then. The last
    /// one is there already, and counts half, as `size` may be behind.
    pub(super) fn bytes_to_come(&self) -> u64 {
        3 * self.next_size() - self.bytes.min(self.size()) / 2
    }

    /// The one under way ends without having written `left` bytes; its last chunk is flushed with `last`.
    pub(super) fn abandon(&mut self, left: u64, last: Pending) {
        let unapplied = self.unapplied_share();
        let writing = self.writing.take().expect("a checkpoint is under way");
        let size = (writing.bytes + left).saturating_sub(unapplied);
        (self.size, self.abandoned) = (self.size.max(size), last);
        self.is_requested |= writing.is_requested;
    }

    /// `floor` is where the log is flushed to, and `next` the batch that will follow.
    pub(super) fn begin(&mut self, floor: Position, next: Next) {
        let previous = self.latest();
        let content = CheckpointEnd { floor: Some(floor), next: Some(next), previous, ..CheckpointEnd::default() };
        let is_requested = std::mem::take(&mut self.is_requested);
        self.writing = Some(Writing { content, is_requested, ..Writing::default() });
        self.since = 0;
    }

    /// The last snapshot has been appended.
    pub(super) fn all_appended(&mut self, last: Pending) {
        if let Some(writing) = &mut self.writing {
            writing.last = Some(last);
        }
    }

    /// The content of the end, when all snapshots are flushed; to be appended at once, in chunks. `segments` tells what
    /// is in use, and what is to be erased.
    pub(super) fn end(
        &mut self,
        proof: &Durable,
        next_stream_id: u64,
        segments: impl FnOnce() -> (Vec<(SegmentNo, u64)>, Vec<SegmentNo>),
    ) -> Option<Vec<u8>> {
        let writing = self.writing.as_mut()?;
        if writing.end.is_some() || !writing.last.is_some_and(|last| proof.covers(last)) {
            return None;
        }
        writing.content.next_stream_id = next_stream_id;
        (writing.content.segments, writing.content.erase) = segments();
        Some(writing.content.encode())
    }

    /// What [`Checkpoints::end`] has returned was appended.
    pub(super) fn end_appended(&mut self, chunks: &[Pending]) {
        if let Some(writing) = &mut self.writing {
            writing.end = chunks.first().copied().zip(chunks.last().copied());
        }
    }

    /// What was appended under `pending` is flushed in the batch at `position`.
    pub(super) fn ended_at(&mut self, pending: Pending, position: Position) {
        let Some(writing) = &mut self.writing else { return };
        let Some((first, last)) = writing.end else { return };
        if pending == first {
            writing.at = Some(position);
        }
        if pending == last {
            let end = writing.at.expect("the chunks of an end are flushed in order");
            let floor = writing.content.floor.expect("a checkpoint begins with its floor");
            assert!(floor <= end, "a checkpoint at {end:?} has its floor behind it, at {floor:?}");
            (self.bytes, self.lasting) = (writing.bytes, writing.bytes.saturating_sub(writing.unapplied));
            let beside = self.since.saturating_sub(writing.bytes);
            (self.size, self.growth) = (self.lasting + writing.grown, writing.grown + beside);
            self.previous = self.last.replace(Checkpoint { end, floor });
            self.writing = None;
        }
    }

    /// Takes note of what has been flushed: so many bytes, and these runs of streams.
    pub(super) fn flushed(&mut self, bytes: u64, runs: &[PlacedRun]) {
        self.since += bytes;
        self.growth += bytes;
        let Some(writing) = &mut self.writing else { return };
        for run in runs.iter().filter(|run| run.kind == Kind::Snapshot) {
            writing.bytes += u64::from(run.content_bytes) + ENTRY_BYTES as u64;
            // The chunks of a snapshot come before those of any other.
            match writing.content.snapshots.last_mut().filter(|(stream, _)| *stream == run.stream) {
                // A batch is told once, however many chunks it holds.
                Some((_, chunks)) if chunks.last() == Some(&run.position) => {}
                Some((_, chunks)) => chunks.push(run.position),
                None => writing.content.snapshots.push((run.stream, vec![run.position])),
            }
        }
    }
}
