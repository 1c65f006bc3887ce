//! Which message: by number, by time, by subject.

use roaring::RoaringTreemap;

use super::index::subjects::{Subject, SubjectView};
use super::*;
use crate::base::subject::matches;
use crate::base::work::STEP;

/// Matching subjects after which a look-up with a pattern says "read".
const SUBJECTS_MAX: u64 = 1024;
/// The work of one step of a count. In tests even small counts race with changes.
const COUNT_STEP: u64 = if cfg!(test) { 4 } else { STEP };

impl Stream {
    /// The message with that number.
    #[must_use]
    pub(crate) fn locate(&self, seq: u64) -> Lookup {
        if self.is_live(seq) { self.found(seq) } else { Lookup::None }
    }

    /// Whether the message with that number has left the stream because it was damaged.
    #[must_use]
    pub(crate) fn was_damaged(&self, seq: u64) -> bool {
        self.losses.damaged.contains(seq)
    }

    /// The first message at or after `from`.
    #[must_use]
    pub(crate) fn next(&self, from: u64) -> Lookup {
        self.found_or_none(self.next_live(from))
    }

    /// The last message at or before `upto`.
    #[must_use]
    pub fn prev(&self, upto: u64) -> Lookup {
        let seq = self.deleted.prev_absent(upto.min(self.last));
        if seq >= self.first { self.found(seq) } else { Lookup::None }
    }

    /// The first message that is not older than `time`. If it is not in the block to be read, it is the next one behind
    /// that.
    #[must_use]
    pub(crate) fn locate_time(&self, time: Time) -> Lookup {
        if self.last_time.is_none_or(|last| last < time) {
            return Lookup::None;
        }
        // Those in front are known to the nanosecond.
        if let Some(known) = self.head.iter().find(|known| known.time >= time) {
            return self.found(known.seq);
        }
        let from = self.head.upto().max(self.first - 1) + 1;
        if self.config.is_memory() {
            // There is no index to narrow it down: the reader bisects all the rest.
            let block = Block { from, upto: self.last, position: None };
            return if from <= block.upto { Lookup::Read(block) } else { Lookup::None };
        }
        if let Some(block) = self.tier().and_then(|tier| tier.block_of_time(from, time)) {
            return Lookup::Read(block);
        }
        let (from, stretch) = (from.max(self.archived_upto() + 1), self.places.index.stretch_of_time(time));
        stretch.map_or(Lookup::None, |at| self.read(from.max(at.entry.first_seq), self.last))
    }

    /// The first message at or after `from` whose subject `filter` matches.
    #[must_use]
    pub(crate) fn next_match(&self, filter: &[u8], from: u64) -> Lookup {
        if filter == b">" {
            return self.next(from);
        }
        let (from, last) = (from.max(self.first), self.last);
        if from > last {
            return Lookup::None;
        }
        // Each watcher that has caught up asks for the newest message, and would visit all its subjects for that.
        if from == last
            && let Some(subject) = self.subjects.of_recent(last)
        {
            return if matches(filter, subject) { self.locate(last) } else { Lookup::None };
        }
        // `sure` is the first that is known; something unknown may lie in `low..=high`.
        let (mut sure, mut low, mut high) = (u64::MAX, u64::MAX, 0);
        let probed = self.subjects.probe(filter, SUBJECTS_MAX, |id, subject| {
            if subject.last < from || subject.first > last {
                return true;
            }
            if self.subjects.view(id).is_listed() {
                let mut all = self.subjects.view(id).known().map(|kept| kept.seq);
                sure = sure.min(all.find(|seq| *seq >= from && self.is_live(*seq)).unwrap_or(u64::MAX));
            } else {
                if subject.is_exact && self.is_live(subject.last) {
                    sure = sure.min(subject.last);
                }
                low = low.min(subject.first.max(from));
                high = high.max(subject.last);
            }
            true
        });
        let is_complete = probed == Scanned::All;
        if !is_complete {
            (low, high) = (from, last);
        }
        // A read need not go beyond what is known.
        let high = high.min(sure.saturating_sub(1)).min(last);
        if low <= high {
            let mask = if is_complete { self.mask_of(filter) } else { index::places::ANY };
            return self.read_masked(low, high, mask, sure);
        }
        self.found_or_none(sure)
    }

    /// The first block from `from` on, for a reader that has no time to ask the subjects.
    pub(crate) fn next_block(&self, from: u64) -> Lookup {
        self.read(from.max(self.first), self.last)
    }

    /// The last message at or before `upto` whose subject `filter` matches.
    #[must_use]
    pub fn prev_match(&self, filter: &[u8], upto: u64) -> Lookup {
        if filter == b">" {
            return self.prev(upto);
        }
        let upto = upto.min(self.last);
        let (mut sure, mut low, mut high) = (0, u64::MAX, 0);
        let probed = self.subjects.probe(filter, SUBJECTS_MAX, |id, subject| {
            if subject.first > upto || subject.last < self.first {
                return true;
            }
            if self.subjects.view(id).is_listed() {
                let all = self.subjects.view(id).known().map(|kept| kept.seq);
                sure = sure.max(all.filter(|seq| *seq <= upto && self.is_live(*seq)).max().unwrap_or(0));
            } else if subject.is_exact && subject.last <= upto && self.is_live(subject.last) {
                sure = sure.max(subject.last);
            } else {
                low = low.min(subject.first);
                high = high.max(subject.last.min(upto));
            }
            true
        });
        let is_complete = probed == Scanned::All;
        if !is_complete {
            (low, high) = (self.first, upto);
        }
        let low = low.max(sure + 1).max(self.first);
        if low <= high {
            let mask = if is_complete { self.mask_of(filter) } else { index::places::ANY };
            let logged = self.archived_upto() + 1;
            for stretch in self.places.index.stretches_back(high).take_while(|it| it.upto.min(high) >= logged) {
                let first = stretch.entry.first_seq.max(logged);
                if stretch.mask & mask != 0 {
                    let (from, upto) = (first.max(low), stretch.upto.min(high));
                    let block = Block { from, upto, position: Some(stretch.entry.position) };
                    return if from <= upto { Lookup::Read(block) } else { self.found_or_none(sure) };
                }
                if first <= low {
                    return self.found_or_none(sure);
                }
            }
            if let Some(block) = self.tier().and_then(|tier| tier.last_block(low, high, mask)) {
                return Lookup::Read(block);
            }
            if self.config.is_memory() {
                return self.block_back(low, high).map_or(Lookup::None, Lookup::Read);
            }
        }
        self.found_or_none(sure)
    }

    /// One step of adding the messages from a number on to `count`. It stops if the subjects do not say that.
    pub(crate) fn scan_counts(
        &self,
        scan: &mut SubjectScan,
        filters: &[String],
        from: u64,
        count: &mut u64,
    ) -> Scanned {
        if !self.owed.is_empty() {
            return Scanned::Stopped;
        }
        self.subjects.scan(scan, filters, COUNT_STEP, |id, subject| {
            let later = match () {
                () if from <= subject.first.max(self.first) => Some(subject.count),
                () if from > subject.last => Some(0),
                () => Some(self.subjects.view(id))
                    .filter(SubjectView::is_listed)
                    .map(|view| view.known().filter(|kept| kept.seq >= from).count() as u64),
            };
            later.map(|later| *count += later).is_some()
        })
    }

    /// Whether `filter` may match one of the messages that have just been removed from a range.
    #[must_use]
    pub(crate) fn may_have_matched(&self, filter: &[u8], seqs: &RangeInclusive<u64>) -> bool {
        // Only messages that are owed still count for the bounds of their subjects.
        let mut may = self.owed.count(seqs.clone()) <= seqs.end() - seqs.start();
        let probed = self.subjects.probe(filter, SUBJECTS_MAX, |_, subject| {
            may |= subject.first <= *seqs.end() && subject.last >= *seqs.start();
            !may
        });
        may || probed != Scanned::All
    }

    /// Whether the subjects count only living messages, and each knows its last one: see [`Draft::settle`].
    pub(crate) fn has_exact_subjects(&self) -> bool {
        self.owed.is_empty() && self.subjects.first_vague().is_none()
    }

    /// One step through the subjects that filters match, each with its number of messages.
    pub(crate) fn scan_subjects(
        &self,
        scan: &mut SubjectScan,
        filters: &[impl AsRef<[u8]>],
        mut each: impl FnMut(&[u8], u64) -> bool,
    ) -> Scanned {
        self.subjects.scan(scan, filters, STEP, |id, it| it.last < self.first || each(self.subjects.text(id), it.count))
    }

    /// The same with their last messages. It stops at a subject for which that has to be read.
    pub(crate) fn scan_last_messages(
        &self,
        scan: &mut SubjectScan,
        filters: &[impl AsRef<[u8]>],
        mut each: impl FnMut(u64),
    ) -> Scanned {
        self.subjects
            .scan(scan, filters, STEP, |_, it| it.last < self.first || self.known_last(it).map(&mut each).is_some())
    }

    /// Those of some committed messages that are still there.
    pub(crate) fn live_among(&self, seqs: &RoaringTreemap) -> RoaringTreemap {
        let mut live = self.deleted.absent_among(seqs);
        live.remove_range(..self.first);
        live
    }

    /// The last message of exactly this subject, or 0; `None` if that has to be read.
    pub(crate) fn last_of_subject(&self, subject: &[u8]) -> Option<u64> {
        let subject = self.subjects.find(subject).map(|id| self.subjects.get(id));
        subject.filter(|it| it.last >= self.first).map_or(Some(0), |it| self.known_last(it))
    }

    fn known_last(&self, subject: Subject) -> Option<u64> {
        (subject.is_exact && !self.owed.contains(subject.last)).then_some(subject.last)
    }

    /// See [`Subjects::take_new`].
    pub(crate) fn take_new_subjects(&self, scan: &mut SubjectScan) -> Vec<Box<[u8]>> {
        self.subjects.take_new(scan)
    }

    /// The first part of a range that can be read at once; `None` if nothing of it is committed.
    pub(super) fn block_from(&self, from: u64, upto: u64) -> Option<Block> {
        let upto = upto.min(self.last);
        if from > upto {
            return None;
        }
        if self.config.is_memory() {
            let needed = self.next_needed(from).unwrap_or(upto);
            return Some(Block { from, upto: upto.min(needed + MEMORY_BLOCK - 1), position: None });
        }
        if let Some(block) = self.tier().and_then(|tier| tier.block_from(from, upto)) {
            return Some(block);
        }
        let stretch = self.places.index.stretch(from)?;
        Some(Block { from, upto: upto.min(stretch.upto), position: Some(stretch.entry.position) })
    }

    /// The same with no more than `most` needed messages. One batch may hold tens of thousands.
    pub(super) fn short_block_from(&self, from: u64, upto: u64, most: u64) -> Option<Block> {
        let block = self.block_from(from, upto)?;
        if self.needed_in(from..=block.upto) <= most {
            return Some(block);
        }
        let (mut fits, mut exceeds) = (from + most - 1, block.upto);
        while exceeds - fits > 1 {
            let middle = fits + (exceeds - fits) / 2;
            if self.needed_in(from..=middle) <= most { fits = middle } else { exceeds = middle }
        }
        Some(Block { upto: fits, ..block })
    }

    /// The last part of a range that can be read at once.
    pub(super) fn block_back(&self, from: u64, upto: u64) -> Option<Block> {
        if self.config.is_memory() {
            let live = self.deleted.prev_absent(upto);
            return Some(Block { from: from.max(live.saturating_sub(MEMORY_BLOCK - 1)), upto, position: None });
        }
        if let Some(block) = self.tier().and_then(|tier| tier.block_back(from, upto)) {
            return Some(block);
        }
        let stretch = self.places.index.stretch(upto)?;
        let from = from.max(stretch.entry.first_seq).max(self.archived_upto() + 1).min(upto);
        Some(Block { from, upto, position: Some(stretch.entry.position) })
    }

    fn read(&self, from: u64, upto: u64) -> Lookup {
        self.block_from(from, upto).map_or(Lookup::None, Lookup::Read)
    }

    fn read_masked(&self, low: u64, high: u64, mask: u64, sure: u64) -> Lookup {
        if self.config.is_memory() {
            return self.read(low, high);
        }
        if let Some(block) = self.tier().and_then(|tier| tier.first_block(low, high, mask)) {
            return Lookup::Read(block);
        }
        let low = low.max(self.archived_upto() + 1);
        for stretch in self.places.index.stretches(low).take_while(|stretch| stretch.entry.first_seq <= high) {
            let (from, upto) = (stretch.entry.first_seq.max(low), stretch.upto.min(high));
            if stretch.mask & mask != 0 && from <= upto {
                return Lookup::Read(Block { from, upto, position: Some(stretch.entry.position) });
            }
        }
        self.found_or_none(sure)
    }

    fn found(&self, seq: u64) -> Lookup {
        let stretch = self.places.index.stretch(seq).filter(|_| seq > self.archived_upto());
        let position = stretch.map(|stretch| stretch.entry.position);
        Lookup::Found { seq, block: Block { from: seq, upto: seq, position } }
    }

    fn found_or_none(&self, seq: u64) -> Lookup {
        if (1..=self.last).contains(&seq) { self.found(seq) } else { Lookup::None }
    }

    /// Messages from `from` on.
    #[must_use]
    pub(crate) fn readable_from(&self, from: u64) -> u64 {
        self.live_in(from..=self.last)
    }

    /// The first message at or after `from` that [`Stream::is_needed`].
    #[must_use]
    pub(crate) fn next_needed(&self, from: u64) -> Option<u64> {
        let live = self.deleted.next_absent(from.max(self.first));
        let owed = self.owed.next_present(from);
        [Some(live).filter(|seq| *seq <= self.last), owed].into_iter().flatten().min()
    }

    /// Where the log holds a message that [`Stream::is_needed`]: the batch at which its stretch of the index begins.
    #[must_use]
    pub fn place_of(&self, seq: u64) -> Option<Position> {
        if self.config.is_memory() || seq > self.places.placed || seq <= self.archived_upto() || !self.is_needed(seq) {
            return None;
        }
        let stretch = self.places.index.stretch(seq);
        stretch.filter(|stretch| stretch.entry.first_seq <= seq).map(|stretch| stretch.entry.position)
    }

    /// A time that is known without a read, and is not after that of the first message.
    pub(crate) fn earliest_time(&self) -> Option<Time> {
        self.first_time
            .or_else(|| self.tier()?.earliest_time(self.first))
            .or_else(|| Some(self.places.index.stretch(self.first)?.entry.first_time))
    }

    /// Whether a message is needed, and the batch at `batch` may hold its valid record (or the first part of it).
    #[must_use]
    pub(crate) fn is_valid_at(&self, seq: u64, batch: Position) -> bool {
        self.place_of(seq).is_some_and(|entry| entry_covers(entry, batch))
    }

    /// The numbers around `seq`, within a range, whose index entries all point to places that `accepts` says of.
    pub(crate) fn placed_around(
        &self,
        seq: u64,
        within: RangeInclusive<u64>,
        accepts: impl Fn(Position) -> bool,
    ) -> RangeInclusive<u64> {
        let (low, high) = ((*within.start()).max(self.archived_upto() + 1), self.places.placed.min(*within.end()));
        let back = self.places.index.stretches_back(seq).take_while(|at| at.upto >= low && accepts(at.entry.position));
        let forth =
            self.places.index.stretches(seq).take_while(|at| at.entry.first_seq <= high && accepts(at.entry.position));
        back.last().map_or(seq, |at| at.entry.first_seq.max(low))..=forth.last().map_or(seq, |at| at.upto.min(high))
    }

    /// The first number in the log that shares an index entry with `seq`.
    #[must_use]
    pub(crate) fn first_of_entry(&self, seq: u64) -> u64 {
        let first = self.places.index.stretch(seq).map_or(seq, |stretch| stretch.entry.first_seq);
        first.max(self.archived_upto() + 1).min(seq)
    }

    /// The last message that shares an index entry with `seq`.
    #[must_use]
    pub(crate) fn last_of_entry(&self, seq: u64) -> u64 {
        self.places.index.stretch(seq).map_or(seq, |stretch| stretch.upto.min(self.places.placed).max(seq))
    }

    /// The segments in which a message that [`Stream::is_needed`] lies: several if it is in parts, none if it is archived.
    pub(crate) fn segments_of(&self, seq: u64) -> impl Iterator<Item = SegmentNo> + '_ {
        let place = self.place_of(seq).map(Position::segment);
        let pieces = self.places.pieces.get(&seq).filter(|_| place.is_some()).into_iter().flatten();
        place.into_iter().chain(pieces.map(|piece| piece.segment))
    }
}

/// Whole answers at once, to be compared with models.
#[cfg(test)]
impl Stream {
    pub(crate) fn count_matching(&self, filter: &[u8], from: u64) -> Option<u64> {
        let (mut scan, filters, mut count) = (SubjectScan::default(), [String::from_utf8_lossy(filter).into()], 0);
        let mut steps = std::iter::repeat_with(|| self.scan_counts(&mut scan, &filters, from, &mut count));
        (steps.find(|scanned| *scanned != Scanned::Paused) == Some(Scanned::All)).then_some(count)
    }

    /// Each with its number of messages and its last one; `None` if those are not exact.
    pub(crate) fn subjects(&self, filter: &[u8], mut each: impl FnMut(&[u8], u64, u64) -> bool) -> Option<()> {
        self.has_exact_subjects().then(|| {
            self.subjects.visit(filter, u64::MAX, |id, it| each(self.subjects.text(id), it.count, it.last));
        })
    }
}

/// Messages of a stream, with the places that they had at one moment. About 24 bytes for each 64 KiB of log, or for each
/// message that was named.
#[derive(Debug, Default)]
pub(crate) struct Extent {
    blocks: VecDeque<Block>,
    deleted: Seqs,
    /// Those with its archived messages, which the stream may forget.
    objects: Vec<Object>,
}

impl Stream {
    /// The messages of a range.
    #[must_use]
    pub(crate) fn extent(&self, seqs: RangeInclusive<u64>) -> Extent {
        let (first, last) = (self.first.max(*seqs.start()), self.last.min(*seqs.end()));
        let logged = if self.config.is_memory() { last + 1 } else { first.max(self.archived_upto() + 1) };
        let stretches = self.places.index.stretches(logged).take_while(|at| at.entry.first_seq <= last);
        let placed = stretches.map(|at| Block {
            from: at.entry.first_seq.max(logged),
            upto: at.upto.min(last),
            position: Some(at.entry.position),
        });
        let blocks = [Block { from: first, upto: last.min(logged - 1), position: None }].into_iter().chain(placed);
        let objects = self.tier().into_iter().flat_map(|tier| tier.objects_in(first..=last));
        Extent {
            blocks: blocks.filter(|it| it.from <= it.upto).collect(),
            deleted: self.deleted.clone(),
            objects: objects.copied().collect(),
        }
    }

    /// The messages in the log that are owed.
    pub(crate) fn extent_of_owed(&self) -> Extent {
        let seqs = self.owed.ranges_in(self.archived_upto() + 1..=u64::MAX).flatten();
        let blocks = seqs.map(|seq| Block { from: seq, upto: seq, position: self.place_of(seq) });
        Extent { blocks: blocks.collect(), ..Extent::default() }
    }

    /// Those of these messages that live.
    #[must_use]
    pub(crate) fn extent_of(&self, seqs: impl IntoIterator<Item = u64>) -> Extent {
        let blocks = seqs.into_iter().filter_map(|seq| match self.locate(seq) {
            Lookup::Found { block, .. } => Some(block),
            Lookup::None | Lookup::Read(_) => None,
        });
        let (blocks, mut objects) = (VecDeque::from_iter(blocks), Vec::new());
        for object in blocks.iter().filter_map(|block| self.tier()?.object_of(block.from)) {
            objects.extend((objects.last() != Some(object)).then_some(*object));
        }
        Extent { blocks, deleted: Seqs::default(), objects }
    }
}

impl Extent {
    /// The first message that is left, and the batch from which it is found.
    pub(crate) fn front(&mut self) -> Option<(u64, Option<Position>)> {
        while let Some(block) = self.blocks.front_mut() {
            block.from = self.deleted.next_absent(block.from);
            if block.from <= block.upto {
                return Some((block.from, block.position));
            }
            self.blocks.pop_front();
        }
        None
    }

    /// The object that had one of its messages, if that was archived.
    pub(crate) fn object_of(&self, seq: u64) -> Option<Object> {
        self.objects.get(self.objects.partition_point(|object| object.last_seq < seq)).copied()
    }

    /// Leaves out the messages up to `seq`.
    pub(crate) fn skip_upto(&mut self, seq: u64) {
        self.blocks.drain(..self.blocks.partition_point(|block| block.upto <= seq));
        self.blocks.front_mut().into_iter().for_each(|block| block.from = block.from.max(seq + 1));
    }

    /// Goes on after the message that [`Extent::front`] has named.
    pub(crate) fn advance(&mut self) {
        if let Some(block) = self.blocks.front_mut() {
            block.from += 1;
        }
    }

    /// The numbers of the messages that are left.
    pub(crate) fn seqs(&self) -> impl Iterator<Item = u64> + '_ {
        self.blocks.iter().flat_map(move |block| {
            let live = move |from: u64| Some(self.deleted.next_absent(from)).filter(|seq| *seq <= block.upto);
            std::iter::successors(live(block.from), move |seq| live(seq + 1))
        })
    }
}

/// Messages of a stream in memory that are looked at in one step.
const MEMORY_BLOCK: u64 = 1024;
