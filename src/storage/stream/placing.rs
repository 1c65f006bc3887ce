//! What the log tells: runs that lie on disk now, and runs that cleaning has moved.

use super::index::places;
use super::index::space::Share;
use super::index::subjects::Subjects;
use super::*;
use crate::storage::branches::{Branch, reach};
use crate::storage::log::PlacedRun;

/// A further piece of a message that lies in several batches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Piece {
    /// Its number among the pieces.
    pub(super) number: u32,
    pub(super) segment: SegmentNo,
    /// Bytes of its record, were that plain.
    pub(super) bytes: u32,
}

/// Where the messages of a stream lie in its log, and what they occupy there.
#[derive(Default)]
pub(super) struct LogPlaces {
    pub(super) index: Index,
    pub(super) space: Space,
    /// Further pieces of messages that lie in several batches, by number.
    pub(super) pieces: BTreeMap<u64, Vec<Piece>>,
    /// The messages that have left it.
    pub(super) tier: Option<Box<Tier>>,
    /// The last message that the log has placed.
    pub(super) placed: u64,
    /// The bits in the masks of the messages behind `bits_from`, as far as they are not placed.
    bits: VecDeque<u8>,
    bits_from: u64,
}

impl LogPlaces {
    pub(super) fn behind(placed: u64) -> Self {
        Self { placed, ..Self::default() }
    }

    /// The next number has this bit in its mask.
    #[inline]
    pub(super) fn push_bit(&mut self, bit: u8) {
        self.bits.push_back(bit);
    }

    /// Bits are known only of the messages after `last`.
    pub(super) fn restart_bits(&mut self, last: u64) {
        self.bits.clear();
        self.bits_from = last + 1;
    }

    /// The mask of messages that are placed now.
    fn take_bits(&mut self, first: u64, last: u64) -> u64 {
        if !self.index.is_masked() {
            return places::ANY;
        }
        let mut mask = if first < self.bits_from { places::ANY } else { 0 };
        while self.bits_from <= last {
            let Some(bit) = self.bits.pop_front() else { break };
            // What was skipped between two runs is no part of the second.
            if self.bits_from >= first {
                mask |= 1 << bit;
            }
            self.bits_from += 1;
        }
        mask
    }

    /// A message needs its place no longer.
    pub(super) fn release(&mut self, seq: u64, record: u32, observer: &mut impl Observer) {
        if seq > self.placed {
            // Its run will find that it is not needed when it is placed.
            return;
        }
        for piece in self.pieces.remove(&seq).unwrap_or_default() {
            let bytes = self.space.take(piece.segment, 1, u64::from(piece.bytes));
            observer.dead(piece.segment, bytes);
        }
        if let Some(stretch) = self.index.stretch(seq) {
            let segment = stretch.entry.position.segment();
            let bytes = self.space.take(segment, 1, u64::from(record));
            observer.dead(segment, bytes);
        }
    }
}

impl Stream {
    /// A run of messages of this stream can be read from now on. Runs come in the order of the log; those of a
    /// transaction when all of it is flushed. A moved run holds every message between its first and last number that
    /// [`Stream::is_needed`]; what it leaves behind is reported as dead.
    pub fn placed(&mut self, run: &PlacedRun, observer: &mut impl Observer) {
        match (run.piece, run.moved_from) {
            (0, Some(_)) => self.place_moved(run, observer),
            (0, None) if run.last_seq > self.places.placed => self.place_new(run, observer),
            (0, None) => {}
            (_, Some(_)) => self.place_piece(run, observer),
            (number, None) => {
                let pieces = self.places.pieces.get(&run.first_seq);
                let known = pieces.is_some_and(|pieces| pieces.iter().any(|p| p.number == number));
                if run.first_seq <= self.places.placed && !known {
                    self.place_piece(run, observer);
                }
            }
        }
    }

    /// The next run gets an entry of the index to itself, because runs before it hold other messages with its numbers.
    pub(crate) fn end_stretch(&mut self) {
        self.places.index.end_tail();
    }

    fn place_new(&mut self, run: &PlacedRun, observer: &mut impl Observer) {
        // Its entry is applied first.
        assert!(run.last_seq <= self.last, "message {} is placed, and the last one is {}", run.last_seq, self.last);
        let mask = self.places.take_bits(run.first_seq, run.last_seq);
        self.places.placed = run.last_seq;
        let has_grown = self.occupy(run, observer) && self.places.index.push(run, mask, self.grain.entry_log_bytes);
        // Damaged messages keep their places, where they may be found again.
        if has_grown && !self.deleted.is_empty() && self.losses.damaged.is_empty() {
            let mut index = std::mem::take(&mut self.places.index);
            index.sweep(|range| self.has_placed(range));
            self.places.index = index;
        }
    }

    /// Notes what a new place costs. Returns whether any of it is needed.
    fn occupy(&mut self, run: &PlacedRun, observer: &mut impl Observer) -> bool {
        let segment = run.position.segment();
        let needed = self.logged_in(run.first_seq..=run.last_seq);
        if needed == 0 {
            observer.dead(segment, u64::from(run.content_bytes));
            return false;
        }
        let count = u64::from(run.count);
        self.places.space.add(run, needed.max(count));
        if needed < count {
            // Some have gone since they were written: their sizes are guessed, all the same.
            let dead = u64::from(run.record_bytes()) * (count - needed) / count;
            observer.dead(segment, self.places.space.take(segment, count - needed, dead));
        }
        true
    }

    /// A further piece of a message whose first piece is placed: at its first place, or moved there.
    fn place_piece(&mut self, run: &PlacedRun, observer: &mut impl Observer) {
        let (segment, bytes) = (run.position.segment(), run.record_bytes());
        if self.logged_in(run.first_seq..=run.first_seq) == 0 {
            return observer.dead(segment, u64::from(run.content_bytes));
        }
        self.places.space.add(run, 1);
        let pieces = self.places.pieces.entry(run.first_seq).or_default();
        let piece = Piece { number: run.piece, segment, bytes };
        match pieces.iter_mut().find(|known| known.number == run.piece) {
            Some(known) => {
                let old = std::mem::replace(known, piece);
                observer.dead(old.segment, self.places.space.take(old.segment, 1, u64::from(old.bytes)));
            }
            None => pieces.push(piece),
        }
    }

    fn place_moved(&mut self, run: &PlacedRun, observer: &mut impl Observer) {
        // What is needed leaves its old places, each with its share of bytes.
        let needed = self.logged_in(run.first_seq..=run.last_seq);
        for (old, count) in self.needed_by_stretch(run.first_seq, run.last_seq) {
            let bytes = (u64::from(run.record_bytes()) * count).checked_div(needed).unwrap_or(0);
            observer.dead(old, self.places.space.take(old, count, bytes));
        }
        if self.occupy(run, observer) {
            let mut index = std::mem::take(&mut self.places.index);
            index.moved(run, self.grain.entry_log_bytes, |range| self.has_placed(range));
            self.places.index = index;
        }
    }

    /// The needed messages of a range are never going to be read: they give up their places, with their sizes unknown.
    pub(super) fn vacate(&mut self, seqs: RangeInclusive<u64>, observer: &mut impl Observer) {
        for (segment, count) in self.needed_by_stretch(*seqs.start(), self.places.placed.min(*seqs.end())) {
            observer.dead(segment, self.places.space.take(segment, count, 0));
        }
        let in_pieces = Vec::from_iter(self.places.pieces.range(seqs).map(|(seq, _)| *seq));
        for piece in in_pieces.iter().filter_map(|seq| self.places.pieces.remove(seq)).flatten() {
            observer.dead(piece.segment, self.places.space.take(piece.segment, 1, piece.bytes.into()));
        }
    }

    /// The messages up to a number are about to count as archived.
    pub(super) fn leave_log(&mut self, upto: u64, observer: &mut impl Observer) {
        for (segment, count) in self.needed_by_stretch(0, self.places.placed.min(upto)) {
            observer.archived(segment);
            observer.dead(segment, self.places.space.take_any(segment, count));
        }
        let later = self.places.pieces.split_off(&(upto + 1));
        for piece in std::mem::replace(&mut self.places.pieces, later).into_values().flatten() {
            observer.archived(piece.segment);
            observer.dead(piece.segment, self.places.space.take(piece.segment, 1, piece.bytes.into()));
        }
    }

    /// The segment of each stretch with needed messages between two numbers, and how many those are.
    fn needed_by_stretch(&self, first: u64, last: u64) -> Vec<(SegmentNo, u64)> {
        let stretches = self.places.index.stretches(first).take_while(|at| at.entry.first_seq <= last);
        let count = |at: &places::Stretch| self.logged_in(at.entry.first_seq.max(first)..=at.upto.min(last));
        stretches.map(|at| (at.entry.position.segment(), count(&at))).filter(|(_, count)| *count > 0).collect()
    }

    /// Gives up its share of a segment if no needed message lies there: one that a read has missed keeps it otherwise.
    pub(crate) fn leave_if_unneeded(&mut self, segment: SegmentNo, observer: &mut impl Observer) {
        if self.occupies(segment) && self.next_in(segment, 0).is_none() {
            reach(Branch::SegmentLeft);
            observer.dead(segment, self.places.space.take(segment, u64::MAX, 0));
        }
    }

    /// The first needed message from a number on that lies in a segment, or has a piece there.
    pub(crate) fn next_in(&self, segment: SegmentNo, from: u64) -> Option<u64> {
        if !self.occupies(segment) {
            return None;
        }
        let mut stretches = self.places.index.stretches(from).filter(|at| at.entry.position.segment() == segment);
        let whole = stretches.find_map(|at| {
            self.next_logged(from.max(at.entry.first_seq)).filter(|seq| *seq <= at.upto.min(self.places.placed))
        });
        let mut in_pieces = self.places.pieces.range(from..whole.unwrap_or(u64::MAX));
        let is_there = |pieces: &[Piece]| pieces.iter().any(|piece| piece.segment == segment);
        in_pieces.find(|(seq, pieces)| is_there(pieces) && self.is_needed(**seq)).map(|(seq, _)| *seq).or(whole)
    }

    /// Whether it needs anything in a segment.
    pub(crate) fn occupies(&self, segment: SegmentNo) -> bool {
        self.shares_from(segment).first().is_some_and(|share| share.segment == segment)
    }

    /// What it needs of each segment from this one on.
    pub(crate) fn shares_from(&self, segment: SegmentNo) -> &[Share] {
        self.places.space.shares_from(segment)
    }

    /// The entries of its index from the one that covers `seq` backwards: the first number and the segment of each.
    pub(crate) fn entries_back(&self, seq: u64) -> impl Iterator<Item = (u64, SegmentNo)> + '_ {
        self.places.index.stretches_back(seq).map(|stretch| (stretch.entry.first_seq, stretch.entry.position.segment()))
    }

    /// Whether all `count` messages of a run with these numbers are needed, and the index points to it in `batch`.
    pub(crate) fn needs_all(&self, seqs: RangeInclusive<u64>, count: u32, batch: Position) -> bool {
        self.is_valid_at(*seqs.start(), batch)
            && self.last_of_entry(*seqs.start()) >= *seqs.end()
            && self.logged_in(seqs) == u64::from(count)
    }

    /// Whether any message of a range is needed and has a place.
    fn has_placed(&self, range: RangeInclusive<u64>) -> bool {
        let upto = (*range.end()).min(self.places.placed);
        *range.start() <= upto && self.logged_in(*range.start()..=upto) > 0
    }

    /// The mask of the subjects that `filter` matches, if they are few.
    pub(super) fn mask_of(&self, filter: &[u8]) -> u64 {
        const FEW: u32 = 32;
        if !self.places.index.is_masked() {
            return places::ANY;
        }
        let mut mask = 0;
        let probed = self.subjects.probe(filter, FEW.into(), |id, _| {
            mask |= 1 << Subjects::mask_bit(self.subjects.text(id));
            true
        });
        if probed == Scanned::All { mask } else { places::ANY }
    }
}
