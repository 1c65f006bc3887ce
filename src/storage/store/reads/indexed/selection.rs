//! Which messages match a filter, without reading any of them.
//!
//! Each answer is about one *span*: numbers around a given one whose messages all lie in one section of one index, or in
//! one segment that has none of the subjects.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::ops::{Range, RangeInclusive};
use std::sync::Arc;

use bytes::Bytes;

use super::{Index, IndexReader, Indexed, Indexes, PartKind, known};
use crate::base::clock::Clock;
use crate::base::subject::has_wildcard;
use crate::base::work;
use crate::storage::log::index::{Directory, Posting, Section, SubjectHash};
use crate::storage::log::{Detail, Position, StreamId};
use crate::storage::store::reads::cache::IndexItem;
use crate::storage::store::streams::Streams;
use crate::storage::store::{Store, Wake};
use crate::storage::stream::{Block, ENTRY_LOG_BYTES, Lookup, MemorySupply, Stream, SubjectSearch};

/// When a turn has gone through so many bytes of parts, further questions wait for the next.
const TURN_BYTES: usize = 128 << 10;
/// A stream goes through so many parts in a turn, of about 4 KiB each. A section may have hundreds.
const STEP_PARTS: usize = if cfg!(test) { 2 } else { 16 };
/// It takes so many matches at a time, as it looks up the subject of each.
const STEP_MATCHES: usize = 1024;
/// The Bloom filter is asked for so many subjects at most.
const BLOOM_SUBJECTS_MAX: usize = 8;

/// The messages of a section that some filters select, ascending. Some may have gone.
#[derive(Debug)]
pub(in crate::storage::store) struct Selection {
    key: SelectionKey,
    seqs: Vec<u64>,
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct SelectionKey {
    index: Index,
    of: StreamId,
    first_seq: u64,
    filters: Box<[Box<[u8]>]>,
}

/// All messages of a span that some filters select. That stays true when they are moved.
#[derive(Clone, Debug)]
pub(in crate::storage::store) struct Selected {
    pub(in crate::storage::store) span: RangeInclusive<u64>,
    selection: Arc<Selection>,
}

#[derive(Debug)]
struct Span {
    index: Index,
    /// `None` if the Bloom filter excludes all that is looked for.
    section: Option<(Arc<Directory>, Section)>,
    seqs: RangeInclusive<u64>,
}

/// Selected messages with their details, ascending, for a stream that takes them step by step.
#[derive(Debug)]
pub(in crate::storage::store) struct Matches {
    key: SelectionKey,
    seqs: RangeInclusive<u64>,
    subjects: Vec<u8>,
    /// Each with its part of `subjects`.
    found: Vec<(Posting, Range<usize>)>,
    /// The parts that are still to be gone through. Until then `found` is incomplete and not sorted.
    unscanned: Vec<Bytes>,
}

impl Matches {
    fn within(&self, seqs: RangeInclusive<u64>) -> &[(Posting, Range<usize>)] {
        let rest = &self.found[self.found.partition_point(|(posting, _)| posting.seq < *seqs.start())..];
        &rest[..rest.partition_point(|(posting, _)| posting.seq <= *seqs.end())]
    }

    /// `None` for a message in pieces.
    fn detail(&self, (Posting { seq, time, sizes }, subject): &(Posting, Range<usize>)) -> Option<Detail<'_>> {
        Some(Detail { seq: *seq, time: *time, sizes: (*sizes)?, subject: &self.subjects[subject.clone()] })
    }
}

impl Span {
    fn key(&self, of: StreamId, filters: Box<[Box<[u8]>]>) -> SelectionKey {
        let first_seq = self.section.as_ref().map_or(0, |(_, section)| section.first_seq);
        SelectionKey { index: self.index, of, first_seq, filters }
    }
}

impl Selection {
    pub(in crate::storage::store) fn memory(&self) -> usize {
        size_of_val(&*self.seqs)
            + self.key.filters.iter().map(|filter| size_of_val(filter) + filter.len()).sum::<usize>()
    }
}

impl Selected {
    /// The living ones within a range.
    pub(in crate::storage::store) fn live<'a>(
        &'a self,
        stream: &'a Stream,
        range: RangeInclusive<u64>,
    ) -> impl DoubleEndedIterator<Item = u64> + 'a {
        self.within(range).iter().copied().filter(|seq| stream.is_live(*seq))
    }

    /// How many those are.
    pub(in crate::storage::store) fn count(&self, stream: &Stream, range: RangeInclusive<u64>) -> u64 {
        match self.within(range.clone()) {
            all @ [first, .., last] if stream.live_in(*first..=*last) == last - first + 1 => all.len() as u64,
            _ => self.live(stream, range).count() as u64,
        }
    }

    fn within(&self, range: RangeInclusive<u64>) -> &[u64] {
        let (from, upto) = (*range.start().max(self.span.start()), *range.end().min(self.span.end()));
        let seqs = &self.selection.seqs;
        let rest = &seqs[seqs.partition_point(|seq| *seq < from)..];
        &rest[..rest.partition_point(|seq| *seq <= upto)]
    }
}

impl Store {
    /// Gives a stream the details of the messages that it looks for by their subject, if it does, from `block` on.
    pub(in crate::storage::store) fn supply_matches(
        &mut self,
        now: &Clock,
        of: StreamId,
        block: &Block,
    ) -> Indexed<()> {
        let Some(slot) = self.streams.slot(of) else { return Indexed::Unknown };
        let Some(search) = slot.draft.subject_search(&slot.stream) else { return Indexed::Unknown };
        let SubjectSearch { filters, seqs, is_backward } = search;
        let (mut from, mut upto) = seqs.into_inner();
        let nearest = match is_backward.then(|| slot.stream.prev(upto)) {
            Some(Lookup::Found { seq, .. }) => Some(seq),
            Some(_) => None,
            None => slot.stream.next_needed(from),
        };
        let Some(nearest) = nearest else { return Indexed::Unknown };
        if !(block.from..=block.upto).contains(&nearest) || !self.reader().by_index().may_select(block) {
            return Indexed::Unknown;
        }
        let span = known!(self.reader().by_index().span(of, &filters, nearest, Wake::Stream(of)));
        if is_backward {
            from = from.max(*span.seqs.start());
        } else {
            upto = upto.min(*span.seqs.end());
        }
        let matches = known!(self.reader().by_index().matches_in(of, &span, filters.into(), from..=upto));
        let found = matches.within(from..=upto);
        if found.len() > STEP_MATCHES && is_backward {
            from = found[found.len() - STEP_MATCHES].0.seq.min(nearest);
        } else if found.len() > STEP_MATCHES {
            upto = found[STEP_MATCHES - 1].0.seq.max(nearest);
        }
        let (has_more, found) = (found.len() > STEP_MATCHES, matches.within(from..=upto));
        // A message in pieces has to be read for its size, so the answer ends before the nearest one.
        let stream = self.streams.stream(of).expect("no read ends a stream");
        let mut in_pieces =
            found.iter().filter(|(posting, _)| posting.sizes.is_none() && stream.is_needed(posting.seq));
        match if is_backward { in_pieces.next_back() } else { in_pieces.next() } {
            Some((posting, _)) if posting.seq == nearest => return Indexed::Unknown,
            Some((posting, _)) if is_backward => from = posting.seq + 1,
            Some((posting, _)) => upto = posting.seq - 1,
            None => {}
        }
        let details = found.iter().filter_map(|it| matches.detail(it));
        self.writer().decide_unasked(now, of, |stream, draft, recorder| {
            draft.supply_matches(stream, now, from..=upto, details, recorder);
        });
        if has_more {
            *self.streams.kept_matches(of) = Some(matches);
        }
        Indexed::Known(())
    }

    /// Gives a stream the details of its oldest messages, if `block` is wanted for those. Otherwise a stream at its limit reads
    /// each message back before it removes it.
    pub(in crate::storage::store) fn supply_oldest(&mut self, now: &Clock, of: StreamId, block: &Block) -> Indexed<()> {
        let slot = self.streams.existing(of);
        let Some(seqs) = slot.draft.oldest_wanted(&slot.stream) else { return Indexed::Unknown };
        let (from, step_end) = (*seqs.start(), seqs.start() + STEP_MATCHES as u64 - 1);
        // A stream that has fallen behind would never catch up if it went through the whole section for each step.
        let (seqs, listed_upto) = match *seqs.end() {
            end if end > step_end && self.memory_supply == MemorySupply::Plentiful => (seqs, u64::MAX),
            end => (from..=end.min(step_end), end.min(step_end)),
        };
        let matches = known!(self.reader().by_index().list(of, block, seqs.clone(), listed_upto));
        let stream = &self.streams.existing(of).stream;
        let needed = matches.within(seqs).iter().filter(|(posting, _)| stream.is_needed(posting.seq));
        let details = Vec::from_iter(needed.take(STEP_MATCHES).map_while(|it| matches.detail(it)));
        // A needed message that the index lacks is left to a read, which tells what has become of it.
        let last = details.last().map(|last| last.seq);
        let Some(upto) = last.filter(|upto| stream.needed_in(from..=*upto) == details.len() as u64) else {
            return Indexed::Unknown;
        };
        self.writer().decide_unasked(now, of, |stream, draft, recorder| {
            draft.supply_upto(stream, now, upto, details, recorder);
        });
        if matches.seqs.contains(&(upto + 1)) {
            *self.streams.kept_matches(of) = Some(matches);
        }
        Indexed::Known(())
    }
}

impl IndexReader<'_> {
    /// The messages of the span in which `seqs` begin, from there to at least `upto`, with their times, if that costs less than reading `seqs`.
    fn list(&mut self, of: StreamId, block: &Block, seqs: RangeInclusive<u64>, upto: u64) -> Indexed<Box<Matches>> {
        // Using what is read ahead would have more read ahead, to the end of the stream.
        if block.position.is_none_or(|position| self.cache.holds_batch(position)) {
            return Indexed::Unknown;
        }
        let stream = &self.streams.existing(of).stream;
        let Some(nearest) = stream.next_needed(*seqs.start()).filter(|seq| seqs.contains(seq)) else {
            return Indexed::Unknown;
        };
        let all: Box<[Box<[u8]>]> = [b">"[..].into()].into();
        let span = known!(self.span(of, &all, nearest, Wake::Stream(of)));
        let stream = &self.streams.existing(of).stream;
        let bytes =
            stream.bytes() / stream.messages().max(1) * stream.needed_in(nearest..=*seqs.end().min(span.seqs.end()));
        // Postings are in the order of their subjects, so each list goes through the whole section.
        let pays = span.section.as_ref().is_some_and(|(directory, section)| directory.subject_bytes(section) <= bytes);
        if pays && span.index.has_times {
            self.matches_in(of, &span, all, *seqs.start()..=upto)
        } else {
            Indexed::Unknown
        }
    }

    /// Whether it is worth asking what filters select of a block.
    pub(in crate::storage::store) fn may_select(&mut self, block: &Block) -> bool {
        let Some(position) = block.position else { return false };
        let may = match self.index_of(position.segment(), None) {
            Indexed::Known(index) => covers(index, position),
            Indexed::Wait => true,
            Indexed::Unknown => false,
        };
        if !may && !self.cache.holds(position) {
            self.indexes.miss_index(self.log, position.segment());
        }
        may
    }

    /// What the filters select of the span of a living message.
    pub(in crate::storage::store) fn select(
        &mut self,
        of: StreamId,
        filters: Box<[Box<[u8]>]>,
        seq: u64,
        waiter: Wake,
    ) -> Indexed<Selected> {
        if let Some(recent @ Selected { span, selection }) = &self.indexes.recent
            && (selection.key.of, &selection.key.filters) == (of, &filters)
            && span.contains(&seq)
        {
            return Indexed::Known(recent.clone());
        }
        let span = known!(self.span(of, &filters, seq, waiter));
        let key = span.key(of, filters);
        let mut hasher = DefaultHasher::new();
        key.hash(&mut hasher);
        let (segment, hash) = (span.index.segment, hasher.finish());
        let selection = match self.cache.selection(segment, hash).filter(|selection| selection.key == key) {
            Some(selection) => selection,
            None if span.section.is_none() => Arc::new(Selection { key, seqs: Vec::new() }),
            None => {
                let mut seqs = Vec::new();
                let parts = known!(self.subject_parts(&span, &key.filters, waiter));
                known!(self.await_scan_budget(waiter));
                known!(self.indexes.scan(&span, &parts, &key.filters, |_, posting| seqs.push(posting.seq)));
                seqs.sort_unstable();
                seqs.shrink_to_fit();
                let selection = Arc::new(Selection { key, seqs });
                self.cache.insert_selection(segment, hash, Arc::clone(&selection));
                selection
            }
        };
        Indexed::Known(self.indexes.recent.insert(Selected { span: span.seqs, selection }).clone())
    }

    /// At least what the filters select of some numbers of a span.
    fn matches_in(
        &mut self,
        of: StreamId,
        span: &Span,
        filters: Box<[Box<[u8]>]>,
        seqs: RangeInclusive<u64>,
    ) -> Indexed<Box<Matches>> {
        let seqs = *seqs.start().max(span.seqs.start())..=*seqs.end().min(span.seqs.end());
        let key = span.key(of, filters);
        let waiter = Wake::Stream(of);
        let covers = |it: &Matches| it.key == key && it.seqs.contains(seqs.start()) && it.seqs.contains(seqs.end());
        if let Some(complete) = self.streams.kept_matches(of).take_if(|it| covers(it) && it.unscanned.is_empty()) {
            return Indexed::Known(complete);
        }
        if span.section.is_some() {
            known!(self.await_scan_budget(waiter));
        }
        let mut matches = match self.streams.kept_matches(of).take_if(|it| covers(it)) {
            Some(begun) => begun,
            None => {
                let unscanned = known!(self.subject_parts(span, &key.filters, waiter));
                Box::new(Matches { key, seqs, subjects: Vec::new(), found: Vec::new(), unscanned })
            }
        };
        let Matches { key, seqs, subjects, found, unscanned } = &mut *matches;
        // A small cache would not keep the directory for the next step. Two scans that displace each other would never end.
        let is_divided = unscanned.len() > STEP_PARTS
            && self.cache.is_roomy()
            && self.streams.kept_matches(of).take().is_none_or(|displaced| displaced.unscanned.is_empty());
        let later = if is_divided { unscanned.split_off(STEP_PARTS) } else { Vec::new() };
        known!(self.indexes.scan(span, &std::mem::replace(unscanned, later), &key.filters, |subject, posting| {
            if seqs.contains(&posting.seq) {
                if !subjects.ends_with(subject) {
                    subjects.extend_from_slice(subject);
                }
                found.push((posting, subjects.len() - subject.len()..subjects.len()));
            }
        }));
        if is_divided {
            *self.streams.kept_matches(of) = Some(matches);
            return self.await_next_turn(waiter);
        }
        found.sort_unstable_by_key(|(posting, _)| posting.seq);
        Indexed::Known(matches)
    }

    fn span(&mut self, of: StreamId, filters: &[Box<[u8]>], seq: u64, waiter: Wake) -> Indexed<Span> {
        let position = self.streams.stream(of).and_then(|stream| stream.place_of(seq));
        let Some(position) = position.filter(|_| self.cache.has_plain_subjects(of)) else { return Indexed::Unknown };
        let index = known!(self.index_of(position.segment(), Some(waiter)));
        if !covers(index, position) {
            return Indexed::Unknown;
        }
        let blocks = known!(self.bloom_blocks(index, of, filters, waiter));
        let may_match = |section: Option<&Section>| {
            blocks.is_empty() || blocks.iter().any(|(hash, block)| hash.may_be_in(block, section))
        };
        let (mut within, mut section) = (0..=u64::MAX, None);
        if may_match(None) {
            let directory = known!(self.directory(index, Some(waiter)));
            let Some(found) = directory.section(of, seq).cloned() else { return Indexed::Unknown };
            within = found.first_seq..=found.last_seq;
            section = may_match(Some(&found)).then_some((directory, found));
        }
        let stream = self.streams.stream(of).expect("no read ends a stream");
        let seqs = stream.placed_around(seq, within, |position| covers(index, position));
        Indexed::Known(Span { index, section, seqs })
    }

    /// The block of the Bloom filter for each filter, or none if that cannot tell.
    fn bloom_blocks(
        &mut self,
        index: Index,
        of: StreamId,
        filters: &[Box<[u8]>],
        waiter: Wake,
    ) -> Indexed<Vec<(SubjectHash, Bytes)>> {
        let (mut cached, mut missing) = (Vec::new(), Vec::new());
        let are_subjects = filters.len() <= BLOOM_SUBJECTS_MAX && !filters.iter().any(|filter| has_wildcard(filter));
        // A small cache would not keep them beside the other parts.
        if index.bloom.blocks == 0 || !are_subjects || !self.cache.is_roomy() {
            return Indexed::Known(cached);
        }
        for hash in filters.iter().map(|subject| SubjectHash::new(of, subject)) {
            match self.cache.index_item(index.segment, index.bloom.block(hash)) {
                Some(IndexItem::Bloom(block)) => cached.push((hash, block.clone())),
                _ => missing.push(index.bloom.block(hash)),
            }
        }
        if missing.is_empty() {
            return Indexed::Known(cached);
        }
        missing.sort_unstable_by_key(|part| part.offset);
        self.read_parts(index, &missing, &PartKind::Bloom, Some(waiter))
    }

    /// The parts of a section that may have subjects which the filters select.
    fn subject_parts(&mut self, span: &Span, filters: &[Box<[u8]>], waiter: Wake) -> Indexed<Vec<Bytes>> {
        let Some((directory, section)) = &span.section else { return Indexed::Known(Vec::new()) };
        let (mut cached, mut missing) = (Vec::new(), Vec::new());
        let parts = directory.subject_parts(section, filters);
        for part in &parts {
            match self.cache.index_item(span.index.segment, *part) {
                Some(IndexItem::Subjects(bytes)) => cached.push(bytes.clone()),
                _ => missing.push(*part),
            }
        }
        if !missing.is_empty() {
            // What is there may have to give way to what is missing.
            let wanted = if self.cache.is_roomy() { &missing } else { &parts };
            let kind = PartKind::Subjects(Arc::clone(directory));
            return self.read_parts(span.index, wanted, &kind, Some(waiter));
        }
        Indexed::Known(cached)
    }

    fn await_scan_budget(&mut self, waiter: Wake) -> Indexed<()> {
        let is_spent = self.indexes.scanned_bytes >= TURN_BYTES && self.cache.is_roomy();
        if is_spent { self.await_next_turn(waiter) } else { Indexed::Known(()) }
    }

    fn await_next_turn<T>(&mut self, waiter: Wake) -> Indexed<T> {
        self.agenda.wake(self.streams, waiter);
        self.agenda.has_found = true;
        Indexed::Wait
    }
}

impl Streams {
    fn kept_matches(&mut self, of: StreamId) -> &mut Option<Box<Matches>> {
        &mut self.slot_mut(of).expect("no read ends a stream").matches
    }
}

impl Indexes {
    /// Visits what the filters select of some parts of a section, subject by subject.
    fn scan(
        &mut self,
        span: &Span,
        parts: &[Bytes],
        filters: &[Box<[u8]>],
        mut each: impl FnMut(&[u8], Posting),
    ) -> Indexed<()> {
        let Some((_, section)) = &span.section else { return Indexed::Known(()) };
        for bytes in parts {
            self.scanned_bytes += bytes.len();
            work::count(bytes.len() as u64 * work::STEP / TURN_BYTES as u64);
            if section.visit(bytes, filters, &mut each).is_err() {
                self.distrust(span.index);
                return Indexed::Unknown;
            }
        }
        Indexed::Known(())
    }
}

/// Whether an index has all batches of the stream's entry that points to `position`.
fn covers(index: Index, position: Position) -> bool {
    position.segment() == index.segment && position.offset().saturating_add(ENTRY_LOG_BYTES) <= index.covered
}
