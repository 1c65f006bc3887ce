//! What has been read from a log or written to it lately, in memory and bounded.
//!
//! Three layers. *Extents* are stretches of a segment as they were read, which may begin and end within batches.
//! *Batches* are whole: each that was flushed, and each that was put together from two extents. *Runs* are decoded: the
//! verified content of one run with the place of each record in it. All readers of a stream share them, so that ten
//! consumers that replay it side by side read the disk about once.
//!
//! Of each batch that was looked at there is a [`BatchIndex`]: a batch of two thousand streams holds a run of each, and
//! is looked at by two thousand readers.
//!
//! Beside those it holds what is read by the index of a segment (`indexed.rs`).
//!
//! They are bounded in bytes together; `entries.rs` says what goes first. A reader that holds a run keeps its memory, and
//! no more than that.

mod entries;
mod indexed;
mod run;

use std::collections::HashMap;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};

pub(in crate::storage::store) use self::entries::Queue;
use self::entries::{Chunk, Content, Entries, Key};
pub(in crate::storage::store) use self::indexed::IndexItem;
use crate::storage::log::{
    Assembler, BLOCK_BYTES, Batch, Defect, Flaw, Kind, Log, Message, Position, RECORD_BYTES_MAX, RunEntry, SegmentNo,
    StreamId, Summary, Transaction, parse, parse_index, records,
};
use crate::storage::stream::{Accounting, Counted, entry_covers};
pub(in crate::storage::store) use run::DecodedRun;

/// How a cache is doing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CacheFigures {
    /// What it holds.
    pub bytes: usize,
    /// What it may hold.
    pub limit: usize,
    /// Runs that readers have got from it, also those for which they had to wait.
    pub hits: u64,
    /// Reads that a reader had to wait for.
    pub misses: u64,
    /// Bytes that readers in order have read again, after it had let go of them. Few of those reads are waited for.
    pub bytes_read_again: u64,
}

/// Where the runs of messages of each stream are in a batch that was verified. Good as long as the batch is in memory.
#[derive(Debug)]
struct BatchIndex {
    summary: Summary,
    /// Streams and the places of their runs, ascending.
    places: Box<[(StreamId, u32)]>,
}

impl BatchIndex {
    fn of(batch: &Batch<'_>) -> Self {
        let messages = batch.numbered_runs().filter(|(_, run)| run.entry.kind == Kind::Messages);
        let places = messages.filter_map(|(place, run)| Some((run.entry.stream?, place)));
        let mut places = places.collect::<Box<[_]>>();
        places.sort_unstable();
        Self { summary: batch.summary(), places }
    }

    /// The places of a stream's runs.
    fn places_of(&self, stream: StreamId) -> impl Iterator<Item = u32> {
        let begin = self.places.partition_point(|(of, _)| *of < stream);
        self.places[begin..].iter().take_while(move |(of, _)| *of == stream).map(|(_, place)| *place)
    }

    fn memory(&self) -> usize {
        size_of::<Self>() + size_of_val(&*self.places)
    }
}

/// Why the cache cannot give a run or a batch.
#[derive(Debug)]
pub(in crate::storage::store) enum Miss {
    /// So many bytes are missing at that place.
    Unread(Position, u32),
    /// What is there is damaged: where, up to which number of the stream (`None`: all of the index entry), and how.
    Damaged { position: Position, upto: Option<u64>, flaw: Flaw },
}

/// A look for one message: through the batches that its index entry [covers](entry_covers), to the first run of its
/// stream that has it. (Runs that cleaning has moved lie between the others, so that a run with greater numbers means
/// nothing.)
///
/// It keeps how far it has come, and the parts of a message that it has met: whatever the cache has let go of when the
/// bytes come that were missing, it goes on from there.
#[derive(Debug)]
pub(in crate::storage::store) struct MessageSearch {
    pub(in crate::storage::store) stream: StreamId,
    pub(in crate::storage::store) seq: u64,
    /// The batch where the index says to begin.
    pub(in crate::storage::store) from: Position,
    /// The batch it has come to.
    at: Position,
    parts: Option<Box<Parts>>,
    /// It began behind `from`, where the message usually is.
    short_cut: bool,
    /// The first damaged batch that it passed.
    damage: Option<(Position, Flaw)>,
    /// The lowest number above `seq` that the runs it passed may hold. A loss ends before that.
    next_seen: Option<u64>,
}

impl MessageSearch {
    /// `near` is the batch of the run that the caller has read before. The next run usually lies behind it; but one that
    /// cleaning has moved may lie before.
    pub(in crate::storage::store) fn new(stream: StreamId, seq: u64, from: Position, near: Option<Position>) -> Self {
        let at = near.filter(|near| entry_covers(from, *near)).unwrap_or(from);
        Self { stream, seq, from, at, parts: None, short_cut: at > from, damage: None, next_seen: None }
    }
}

/// A large message that is being put together.
#[derive(Debug)]
struct Parts {
    transaction: Transaction,
    /// The batch of the first part.
    position: Position,
    /// The next batch to be looked at for more parts.
    at: Position,
    assembler: Assembler,
    record_bytes: u32,
    births: Vec<Position>,
}

/// The cache of one log.
#[derive(Debug, Default)]
pub(crate) struct Cache {
    entries: Entries,
    /// Ends of extents that readers have come to and that lead on.
    leads: Vec<Position>,
    /// Streams whose subjects may not be stored as they would be now.
    accounting: HashMap<StreamId, Accounting>,
    pub(super) hits: u64,
    pub(super) misses: u64,
    bytes_read_again: u64,
}

/// A cache of this size can hold what is read ahead for some readers.
const ROOMY_BYTES: usize = 4 << 20;

/// Bytes of a read: enough for the disk to be at full speed with a few of them.
pub(in crate::storage::store) const READ_BYTES: u32 = 512 << 10;

impl Cache {
    pub(in crate::storage::store) fn new(bytes_max: usize) -> Self {
        Self { entries: Entries::new(bytes_max), ..Self::default() }
    }

    pub(crate) fn figures(&self) -> CacheFigures {
        let Self { hits, misses, bytes_read_again, .. } = *self;
        CacheFigures { bytes: self.entries.bytes(), limit: self.entries.limit, hits, misses, bytes_read_again }
    }

    /// What is too much goes during the next turns.
    pub(crate) fn set_limit(&mut self, bytes: usize) {
        self.entries.limit = bytes;
    }

    /// Returns whether the next turn has more to let go of.
    pub(in crate::storage::store) fn end_turn(&mut self) -> bool {
        self.entries.end_turn()
    }

    /// A stream was there when the store was opened.
    pub(in crate::storage::store) fn found(&mut self, stream: StreamId, accounting: Accounting) {
        if accounting.counted != Counted::Parts {
            self.accounting.insert(stream, accounting);
        }
    }

    /// Takes over a whole batch that lies at `position`.
    pub(in crate::storage::store) fn insert_batch(&mut self, position: Position, bytes: Bytes) {
        self.insert_chunk(Key::new(entries::Kind::Batch, position), bytes, false, Queue::Probation);
    }

    /// Takes over what was read at `position`. If it `leads_on`, [`Cache::take_leads`] tells when a reader comes to it.
    pub(in crate::storage::store) fn insert_extent(&mut self, position: Position, bytes: Bytes, leads_on: bool) {
        let queue = self.entries.queue_for(position);
        self.insert_chunk(Key::new(entries::Kind::Extent, position), bytes, leads_on, queue);
    }

    fn insert_chunk(&mut self, key: Key, bytes: Bytes, leads_on: bool, queue: Queue) {
        let size = bytes.len();
        if queue == Queue::Kept {
            self.bytes_read_again += size as u64;
        }
        self.entries.insert(key, Content::Chunk(Chunk { bytes, leads_on, indexes: HashMap::new() }), size, queue);
    }

    /// Takes over a run that was read from the archive.
    pub(in crate::storage::store) fn insert_archived(&mut self, stream: StreamId, run: DecodedRun, queue: Queue) {
        self.entries.insert_whole_run(stream, run, queue);
    }

    /// Whether the byte at `position` is in memory.
    pub(in crate::storage::store) fn holds(&mut self, position: Position) -> bool {
        [entries::Kind::Batch, entries::Kind::Extent]
            .into_iter()
            .any(|kind| self.entries.chunk(kind, position).is_some())
    }

    /// The same, if it was written or used, and not only read ahead.
    pub(in crate::storage::store) fn holds_batch(&mut self, position: Position) -> bool {
        self.entries.chunk(entries::Kind::Batch, position).is_some()
    }

    /// Where what comes next should be read ahead.
    pub(in crate::storage::store) fn take_leads(&mut self) -> Vec<Position> {
        std::mem::take(&mut self.leads)
    }

    /// The end of the extent that holds the byte at `position`.
    pub(in crate::storage::store) fn extent_end(&mut self, position: Position) -> Option<Position> {
        let (key, chunk) = self.entries.chunk(entries::Kind::Extent, position)?;
        Some(Position::new(key.segment, key.at as u32 + chunk.bytes.len() as u32))
    }

    /// Bytes from `position` up to the next extent, `most` at most.
    pub(in crate::storage::store) fn gap(&self, position: Position, most: u32) -> u32 {
        let next = self.entries.key_from(Key::new(entries::Kind::Extent, position));
        next.map_or(most, |next| most.min(next.at as u32 - position.offset()))
    }

    /// Whether there is room for what is read ahead.
    pub(in crate::storage::store) fn is_roomy(&self) -> bool {
        self.entries.limit >= ROOMY_BYTES
    }

    /// Forgets a segment that nobody needs any more.
    pub(in crate::storage::store) fn forget(&mut self, segment: SegmentNo) {
        self.entries.forget(segment);
    }

    /// The decoded run that holds a number of a stream, if it is in memory.
    pub(in crate::storage::store) fn run(&mut self, stream: StreamId, seq: u64) -> Option<Arc<DecodedRun>> {
        self.entries.run(stream, seq).cloned()
    }

    /// Goes on with a search until something is missing or its outcome is known.
    pub(super) fn look(&mut self, log: &Log, search: &mut MessageSearch) -> Result<Arc<DecodedRun>, Miss> {
        loop {
            if let Some(parts) = &mut search.parts {
                let run = self.assemble(log, search.stream, search.seq, parts)?;
                return Ok(self.entries.insert_run(search.stream, run, Queue::Probation));
            }
            // The index names this segment, so it is needed: if the log does not have it, its file is missing.
            let end = log.segment_end(search.at.segment()).unwrap_or(0);
            if search.at.offset() >= end || !entry_covers(search.from, search.at) {
                if search.short_cut {
                    *search = MessageSearch::new(search.stream, search.seq, search.from, None);
                    continue;
                }
                let absent = (search.from, Flaw::new(search.from.offset(), Defect::Absent));
                let (position, flaw) = search.damage.unwrap_or(absent);
                return Err(Miss::Damaged { position, upto: search.next_seen.map(|next| next - 1), flaw });
            }
            if let Some(run) = self.find_in_batch(log, search, end)? {
                return Ok(run);
            }
        }
    }

    /// Looks at the batch that a search has come to. Ends behind it, or at the first part of the message.
    fn find_in_batch(
        &mut self,
        log: &Log,
        search: &mut MessageSearch,
        end: u32,
    ) -> Result<Option<Arc<DecodedRun>>, Miss> {
        let MessageSearch { stream, seq, at, .. } = *search;
        let (chunk, bytes, index) = match self.verified(log, at, end) {
            Ok(found) => found,
            Err(Miss::Damaged { flaw, .. }) => {
                search.damage.get_or_insert((at, flaw));
                search.at = Position::new(at.segment(), at.offset() + BLOCK_BYTES as u32);
                return Ok(None);
            }
            Err(miss) => return Err(miss),
        };
        let damaged = |upto, flaw| Miss::Damaged { position: at, upto, flaw };
        let batch = Batch::of(index.summary, &bytes);
        for place in index.places_of(stream) {
            let Some(run) = batch.run(place) else { continue };
            let RunEntry { first_seq, last_seq, fragment, piece, part, .. } = run.entry;
            if last_seq > seq {
                search.next_seen = Some(first_seq.max(seq + 1).min(search.next_seen.unwrap_or(u64::MAX)));
            }
            if !(first_seq..=last_seq).contains(&seq) || fragment && piece > 0 {
                continue;
            }
            if let Some(part) = part.filter(|_| fragment) {
                search.parts = Some(Box::new(Parts {
                    transaction: part.transaction,
                    position: at,
                    at,
                    assembler: Assembler::new(usize::MAX),
                    record_bytes: 0,
                    births: Vec::new(),
                }));
                return Ok(None);
            }
            let decoded = DecodedRun::decode(&run, at, &bytes, self.accounting.get(&stream))
                .map_err(|flaw| damaged(Some(last_seq), flaw))?;
            // A run that was moved may have left out what lies between its messages.
            if decoded.find(seq).is_some() {
                return Ok(Some(self.entries.attach_run(chunk, stream, Arc::new(decoded))));
            }
        }
        search.at = Position::new(at.segment(), at.offset() + batch.bytes());
        Ok(None)
    }

    /// Follows the parts of a message to the last one.
    fn assemble(&mut self, log: &Log, stream: StreamId, seq: u64, parts: &mut Parts) -> Result<DecodedRun, Miss> {
        loop {
            let at = parts.at;
            let damaged = |flaw| Miss::Damaged { position: at, upto: Some(seq), flaw };
            let absent = || damaged(Flaw::new(at.offset(), Defect::Absent));
            let Some(end) = log.segment_end(at.segment()).filter(|end| at.offset() < *end) else {
                parts.at = super::first_batch(log.segment_after(at.segment()).ok_or_else(absent)?);
                continue;
            };
            let bytes = self.batch(log, at, end).map_err(|miss| match miss {
                Miss::Damaged { flaw, .. } => damaged(flaw),
                miss => miss,
            })?;
            let batch = parse(&bytes, &log.expect(at)).map_err(damaged)?;
            let (mut has_part, mut has_others, mut is_last) = (false, false, false);
            for run in batch.runs() {
                is_last |= run.entry.kind == Kind::Seal;
                if run.entry.first_seq != seq || run.entry.part.is_none_or(|part| part.transaction != parts.transaction)
                {
                    has_others |= run.entry.stream.is_some();
                    continue;
                }
                has_part = true;
                for record in records(&run.content().map_err(damaged)?, &run.entry) {
                    let record = record.map_err(damaged)?;
                    parts.record_bytes += record.bytes;
                    parts.births.push(run.entry.birth.unwrap_or(at));
                    if let Some(message) = parts.assembler.add(&run.entry, &record).map_err(damaged)? {
                        let births = std::mem::take(&mut parts.births).into();
                        let accounting = self.accounting.get(&stream);
                        let subject = accounting.map_or(message.subject, |of| of.subject_of(message.subject));
                        let message = Message { subject, ..message };
                        return Ok(DecodedRun::whole(&message, parts.position, parts.record_bytes, Some(births)));
                    }
                }
            }
            // The parts lie in neighbouring batches; between them there is only what ends segments.
            if !has_part && has_others {
                return Err(absent());
            }
            // Where the next segment was cleaned away, a log that was opened again does not know the end of this one.
            let next = if is_last { end } else { at.offset() + batch.bytes() };
            parts.at = Position::new(at.segment(), next);
        }
    }

    /// The batch at `position`, verified now or earlier: the chunk that holds it, its bytes, and its index.
    fn verified(&mut self, log: &Log, position: Position, end: u32) -> Result<(Key, Bytes, Arc<BatchIndex>), Miss> {
        if let Some((key, there, chunk)) = self.at(position)
            && let Some(index) = chunk.indexes.get(&position.offset())
        {
            return Ok((key, there.slice(..index.summary.bytes as usize), Arc::clone(index)));
        }
        let bytes = self.batch(log, position, end)?;
        let damaged = |flaw| Miss::Damaged { position, upto: None, flaw };
        let index = Arc::new(BatchIndex::of(&parse(&bytes, &log.expect(position)).map_err(damaged)?));
        let (key, _, chunk) = self.at(position).expect("the batch is in a chunk, or has just become one");
        chunk.indexes.insert(position.offset(), Arc::clone(&index));
        self.entries.grow(key, index.memory());
        Ok((key, bytes, index))
    }

    /// The bytes of the batch at `position`, whole, in a segment whose batches end at `end`.
    pub(in crate::storage::store) fn batch(&mut self, log: &Log, position: Position, end: u32) -> Result<Bytes, Miss> {
        let left = end.saturating_sub(position.offset());
        let Some((_, bytes, _)) = self.at(position) else {
            return Err(Miss::Unread(position, READ_BYTES.min(left)));
        };
        let damaged = |flaw| Miss::Damaged { position, upto: None, flaw };
        let needed = match parse_index(&bytes, &log.expect(position)) {
            Ok(batch) => batch.bytes(),
            Err(Flaw { defect: Defect::Short { needed, .. }, .. }) if needed <= left => {
                let needed = needed.next_multiple_of(BLOCK_BYTES as u32);
                let bytes = self.join(position, needed, left)?;
                parse_index(&bytes, &log.expect(position)).map_err(damaged)?.bytes()
            }
            Err(flaw) => return Err(damaged(flaw)),
        };
        if needed as usize <= bytes.len() {
            return Ok(bytes.slice(..needed as usize));
        }
        if needed > left {
            // The file has been cut off in the middle of it.
            let defect = Defect::Short { needed, there: left };
            return Err(damaged(Flaw { offset: position.offset(), defect }));
        }
        let bytes = self.join(position, needed, left)?;
        let queue = self.entries.queue_for(position);
        self.insert_chunk(Key::new(entries::Kind::Batch, position), bytes.clone(), false, queue);
        Ok(bytes)
    }

    /// So many bytes from `position` on, of neighbouring extents.
    fn join(&mut self, position: Position, needed: u32, left: u32) -> Result<Bytes, Miss> {
        let mut joined = BytesMut::with_capacity(needed as usize);
        while joined.len() < needed as usize {
            let come = joined.len() as u32;
            let at = Position::new(position.segment(), position.offset() + come);
            match self.at(at).map(|(_, bytes, _)| bytes) {
                Some(bytes) => joined.extend_from_slice(&bytes[..bytes.len().min((needed - come) as usize)]),
                None if self.is_roomy() => return Err(Miss::Unread(at, READ_BYTES.min(left.saturating_sub(come)))),
                // What is there would have to give way to what is missing.
                None => return Err(Miss::Unread(position, needed.max(READ_BYTES).min(left))),
            }
        }
        Ok(joined.freeze())
    }

    /// The bytes in memory from `position` on, and the chunk that holds them.
    fn at(&mut self, position: Position) -> Option<(Key, Bytes, &mut Chunk)> {
        let is_batch = self.entries.chunk(entries::Kind::Batch, position).is_some();
        let kind = if is_batch { entries::Kind::Batch } else { entries::Kind::Extent };
        let (key, chunk) = self.entries.chunk(kind, position)?;
        if std::mem::take(&mut chunk.leads_on) {
            self.leads.push(Position::new(key.segment, key.at as u32 + chunk.bytes.len() as u32));
        }
        Some((key, chunk.bytes.slice((position.offset() - key.at as u32) as usize..), chunk))
    }

    /// Forgets all that was read or written. Readers keep the runs that they hold.
    pub(crate) fn clear(&mut self) {
        self.entries = Entries::new(self.entries.limit);
    }
}

const _: () = assert!(RECORD_BYTES_MAX <= READ_BYTES as usize);
