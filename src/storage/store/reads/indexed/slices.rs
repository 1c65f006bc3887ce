//! Reading messages by their exact addresses: only the blocks that hold their slices.

use std::sync::Arc;

use super::{Awaited, Index, IndexReader, Indexed, Job, PartKind, is_near, known};
use crate::storage::log::index::Slice;
use crate::storage::log::{Position, StreamId};
use crate::storage::store::Wake;
use crate::storage::store::reads::Pattern;
use crate::storage::store::reads::cache::{DecodedRun, IndexItem, Queue, READ_BYTES};
use crate::storage::stream::entry_covers;

/// Slices that one look-up tries. Those of a torn transaction have the same numbers as valid ones.
const SLICES_LOOKED_AT: usize = 4;
/// A reader in order reads so many bytes of blocks ahead.
const AHEAD_BYTES: u32 = READ_BYTES;
/// Nothing is read ahead while so many bytes are under way.
const UNDER_WAY_BYTES_MAX: u32 = 8 * READ_BYTES;

/// One read of neighbouring slices.
#[derive(Debug)]
pub(super) struct SliceRead {
    of: StreamId,
    index: Index,
    offset: u32,
    bytes: u32,
    slices: Vec<Slice>,
    queue: Queue,
}

/// A slice among those of its part.
#[derive(Debug)]
struct Located {
    index: Index,
    slices: Arc<Vec<Slice>>,
    place: usize,
}

impl IndexReader<'_> {
    /// The slice with a message that the stream has at `position` or behind it.
    pub(in crate::storage::store) fn fetch_slice(
        &mut self,
        of: StreamId,
        seq: u64,
        position: Position,
        pattern: Pattern,
        waiter: Wake,
    ) -> Indexed<Arc<DecodedRun>> {
        let Located { index, slices, place } = known!(self.locate(of, seq, position, Some(waiter)));
        let slice = &slices[place];
        if let Some(run) = self.cache.slice(index.segment, slice.content) {
            return if run.find(seq).is_some() { Indexed::Known(run) } else { Indexed::Unknown };
        }
        if !self.indexes.wait_for(index.segment, Awaited::Slice(slice.content), Some(waiter)) {
            return Indexed::Wait;
        }
        self.cache.misses += 1;
        let (mut wanted, mut queue) = (vec![slice.clone()], Queue::Kept);
        if pattern == Pattern::InOrder {
            queue = self.cache.queue_for(Position::new(index.segment, slice.content.offset));
            let (mut bytes, mut end) = (0, slice.content.blocks().end);
            for next in &slices[place + 1..] {
                if bytes >= AHEAD_BYTES {
                    break;
                }
                if self.claim_ahead(of, index, next) {
                    let blocks = next.content.blocks();
                    bytes += blocks.end - if blocks.contains(&end.wrapping_sub(1)) { end } else { blocks.start };
                    (bytes, end) = (bytes + next.plain_bytes.unwrap_or(0), blocks.end);
                    wanted.push(next.clone());
                }
            }
        }
        self.read_slices(of, index, wanted, queue);
        Indexed::Wait
    }

    /// Begins to read these messages, which a reader is going to want, as far as their addresses are at hand.
    pub(in crate::storage::store) fn prefetch(&mut self, of: StreamId, seqs: &[u64]) {
        let mut wanted: Vec<(Index, Vec<Slice>)> = Vec::new();
        for seq in seqs.iter().copied() {
            let Some(position) = self.streams.stream(of).and_then(|stream| stream.place_of(seq)) else { continue };
            if !self.cache.holds(position)
                && let Indexed::Known(Located { index, slices, place }) = self.locate(of, seq, position, None)
                && self.claim_ahead(of, index, &slices[place])
            {
                match wanted.last_mut().filter(|(last, _)| *last == index) {
                    Some((_, wanted)) => wanted.push(slices[place].clone()),
                    None => wanted.push((index, vec![slices[place].clone()])),
                }
            }
        }
        wanted.into_iter().for_each(|(index, slices)| self.read_slices(of, index, slices, Queue::Kept));
    }

    /// Whether a slice that nobody waits for is to be read; it counts as under way then.
    fn claim_ahead(&mut self, of: StreamId, index: Index, slice: &Slice) -> bool {
        // Only a run in which some message is valid may enter the cache: others may hold what a crash has taken back.
        let is_valid = self.streams.stream(of).is_some_and(|stream| {
            let needed = stream.next_needed(slice.first_seq).filter(|seq| *seq <= slice.last_seq);
            needed.is_some_and(|seq| stream.is_valid_at(seq, slice.position(index.segment)))
        });
        let has_room = self.cache.is_roomy() && self.indexes.slice_bytes < UNDER_WAY_BYTES_MAX;
        is_valid
            && has_room
            && self.cache.slice(index.segment, slice.content).is_none()
            && self.indexes.wait_for(index.segment, Awaited::Slice(slice.content), None)
    }

    fn locate(&mut self, of: StreamId, seq: u64, position: Position, waiter: Option<Wake>) -> Indexed<Located> {
        let index = known!(self.index_of(position.segment(), waiter));
        if position.offset() >= index.covered {
            return Indexed::Unknown;
        }
        let directory = known!(self.directory(index, waiter));
        let Some(part) = directory.slice_part(of, seq) else { return Indexed::Unknown };
        let slices = match self.cache.index_item(index.segment, part) {
            Some(IndexItem::Slices(slices)) => Arc::clone(slices),
            _ => return self.read_parts(index, &[part], &PartKind::Slices(directory), waiter),
        };
        let is_it = |slice: &Slice| slice.first_seq <= seq && entry_covers(position, slice.position(index.segment));
        let from = slices.partition_point(|slice| slice.last_seq < seq);
        match slices[from..].iter().take(SLICES_LOOKED_AT).position(is_it) {
            Some(further) => Indexed::Known(Located { index, slices, place: from + further }),
            None => Indexed::Unknown,
        }
    }

    fn read_slices(&mut self, of: StreamId, index: Index, mut slices: Vec<Slice>, queue: Queue) {
        slices.sort_unstable_by_key(|slice| slice.content.offset);
        for slices in slices.chunk_by(|one, next| is_near(&one.content.blocks(), &next.content.blocks())) {
            let (offset, end) = (slices[0].content.blocks().start, slices[slices.len() - 1].content.blocks().end);
            let read = SliceRead { of, index, offset, bytes: end - offset, slices: slices.to_vec(), queue };
            self.indexes.slice_bytes += read.bytes;
            // The file may have been found shorter than it was.
            let at = Position::new(index.segment, offset);
            let is_there = self.log.segment_end(index.segment).is_some_and(|there| there >= end);
            match is_there.then(|| self.log.read(at, read.bytes, &mut self.agenda.requests)).flatten() {
                Some(id) => drop(self.indexes.jobs.insert(id, Job::Slices(read))),
                None => {
                    self.slices_read(read, &[]);
                    self.agenda.has_found = true;
                }
            }
        }
    }

    pub(super) fn slices_read(&mut self, asked: SliceRead, read: &[u8]) {
        let SliceRead { of, index, offset, bytes, slices, queue } = asked;
        self.indexes.slice_bytes -= bytes;
        for slice in slices {
            let content = slice.content.within(read, offset).filter(|_| self.indexes.upkeep.is_current(index));
            if content.is_none_or(|content| self.cache.insert_slice(of, index.segment, &slice, content, queue).is_err())
            {
                self.indexes.distrust(index);
            }
            self.wake_for(index.segment, Awaited::Slice(slice.content));
        }
    }
}
