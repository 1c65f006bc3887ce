//! Opening a log: from the bytes of its files to what they mean, and a list of what had to be repaired.
//!
//! 1. Every file's first block tells which segment it holds. Blank files are spare. Files that cannot be understood are
//!    named and left alone, for ever.
//! 2. The newest segment with a batch in it is walked to find where the log ends. What a crash has torn is cut. If the
//!    note ([`super::format::note`]) names a newer one, that is lost and told; so is the end of a file that is shorter
//!    than its head says.
//! 3. The last batch names the latest checkpoint. Its snapshots are read; if any is damaged, those of the checkpoint
//!    before it; if there is none, all there is in the log is replayed from its beginning.
//! 4. From where the checkpoint says, all batches are walked in order and their runs told to the [`Visitor`]. Damage is
//!    told with what is known of it: nothing ends there, and no number is given twice.
//! 5. The last segment is flushed, as what is read back may never have been.
//!
//! Nothing is written. Opening the same bytes again finds the same.

mod checkpoint;
mod find_end;
mod list;
mod repair;
mod replay;
pub(crate) mod scan;
#[cfg(test)]
pub(crate) mod scan_tests;
pub mod survey;
mod torn;
mod unfinished;

use std::collections::BTreeMap;

use bytes::Bytes;

pub(crate) use self::repair::Fileless;
pub use self::repair::{Refusal, Repair};
pub(crate) use self::torn::Suspects;

use self::find_end::LastSegment;
use self::scan::{Depth, Plan, Proven, Scan, ScanEnd, Step};
use super::aligned::AlignedBuf;
use super::checkpoint::{CheckpointEnd, Checkpoints};
use super::format::batch::Next;
use super::format::flaw::Flaw;
use super::format::note::Note;
use super::format::run::PlacedRun;
use super::format::segment::{SegmentHead, StoreId};
use super::ids::{BLOCK_BYTES, BatchNo, LogId, SegmentNo, Slot, StreamId, Time};
use super::log::{Commits, Log, Options, Tail};
use super::message::Message;
use super::request::DiskFault;
use super::segments::{Segment, Segments, Spare};
use crate::storage::branches::{Branch, reach};

/// So many numbers are left to the streams that were created in missing files, which may be put back.
const STREAM_IDS_FOR_MISSING: u64 = 10_000_000;

/// Reads files while a log is opened. Unlike afterwards, whoever asks waits.
pub trait Files {
    /// The files there are, in order, and their sizes in bytes.
    ///
    /// # Errors
    /// When they cannot be listed.
    fn slots(&mut self) -> Result<Vec<(Slot, u64)>, DiskFault>;

    /// Up to `bytes` from `offset` on, fewer at the end of the file. Both are multiples of [`BLOCK_BYTES`].
    ///
    /// # Errors
    /// When they cannot be read.
    fn read(&mut self, slot: Slot, offset: u32, bytes: usize) -> Result<AlignedBuf, DiskFault>;

    /// As [`Files::read`], but not decrypted. Files without a cipher need not implement it, nor do those from which no
    /// replica is served.
    ///
    /// # Errors
    /// When they cannot be read.
    fn read_stored(&mut self, slot: Slot, offset: u32, bytes: usize) -> Result<AlignedBuf, DiskFault> {
        self.read(slot, offset, bytes)
    }

    /// The content of the note of the newest segment, or its first [`NOTE_BYTES_MAX`](super::NOTE_BYTES_MAX) bytes.
    /// `None` if there is no such file.
    ///
    /// # Errors
    /// When it cannot be read.
    fn note(&mut self) -> Result<Option<Vec<u8>>, DiskFault>;

    /// Flushes a file: that a batch can be read does not prove that it survives the next power cut.
    ///
    /// # Errors
    /// When nothing is known about it.
    fn flush(&mut self, slot: Slot) -> Result<(), DiskFault>;
}

/// How a run counts that is found behind the beginning of a checkpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Effect {
    /// It was appended after the snapshot of its stream, or there is none.
    Whole,
    /// It was appended before. The snapshot does not know where it is; what it did only if that was applied by then.
    PlaceOnly,
}

/// Is told what is in a log, in order.
pub(crate) trait Visitor {
    /// The snapshot of a stream, before anything else of it.
    ///
    /// # Errors
    /// When it makes no sense; the checkpoint before it is tried then, after [`Visitor::reset`].
    fn snapshot(&mut self, of: StreamId, snapshot: Vec<u8>) -> Result<(), &'static str>;

    /// Everything told so far is void.
    fn reset(&mut self);

    /// Messages of a stream with the bytes of each record. A transaction's are told when it is complete; a large
    /// message is told whole.
    fn messages<'a>(
        &mut self,
        run: &PlacedRun,
        effect: Effect,
        messages: &mut dyn Iterator<Item = Result<(Message<'a>, u32), Flaw>>,
    );

    /// A further part of a message that was told with its first: it occupies this place too.
    fn piece(&mut self, run: &PlacedRun);

    /// A record of another kind.
    fn control(&mut self, run: &PlacedRun, effect: Effect, record: &[u8]);

    /// A run that was flushed and whose content is damaged.
    fn damaged(&mut self, run: &PlacedRun, effect: Effect, flaw: Flaw);

    /// Batches that were flushed are missing here. What they held is not known.
    fn gap(&mut self) {}
}

/// An opened log.
#[derive(Debug)]
pub(crate) struct Recovered {
    /// The log, to be appended to.
    pub(crate) log: Log,
    /// What had to be repaired.
    pub(crate) repairs: Vec<Repair>,
    /// Whose records may have been lost with its end, although no repair is damage.
    pub(crate) suspects: Suspects,
    /// Files with nothing in them, but for that of a missing newest segment.
    pub(crate) empty: Vec<Slot>,
    /// Segments before the checkpoint whose last batches are not there. That is damage if they are still needed.
    pub(crate) unfinished: Vec<(SegmentNo, Repair)>,
    /// Batches that were walked.
    pub(crate) batches: u64,
    /// The latest time at which one of them was written.
    pub(crate) written_at: Option<Time>,
}

/// A segment on disk.
#[derive(Clone, Copy, Debug)]
struct SegmentFile {
    slot: Slot,
    file_bytes: u32,
    head: SegmentHead,
    /// What is wrong with the head on disk; `head` is then what the first batch tells.
    flaw: Option<Flaw>,
}

impl SegmentFile {
    /// Whether the file has lost its end.
    fn is_short(&self) -> bool {
        u64::from(self.file_bytes) + BLOCK_BYTES as u64 <= self.head.bytes
    }
}

/// A log that is being opened. Its methods are in one file for each step.
struct Opening<'a, F> {
    files: &'a mut F,
    log: LogId,
    store: StoreId,
    segments: BTreeMap<SegmentNo, SegmentFile>,
    /// What the note says.
    note: Option<Note>,
    spare: Vec<Spare>,
    /// Files that are left alone.
    aside: Vec<Slot>,
    repairs: Vec<Repair>,
    suspects: Suspects,
    batches: u64,
    written_at: Option<Time>,
}

/// Opens the log `id` of a store.
///
/// # Errors
/// A [`Refusal`] when nothing sensible can be said about its content.
pub(crate) fn recover<F: Files, V: Visitor>(
    files: &mut F,
    id: LogId,
    store: StoreId,
    options: Options,
    visitor: &mut V,
) -> Result<Recovered, Refusal> {
    let mut opening = Opening::new(files, id, store);
    opening.list()?;
    let empty = opening.empty_files();
    let mut table = Segments::new(options.sizes, options.bytes_max);
    let Some(end) = opening.find_end()? else {
        opening.fill(&mut table, None);
        let log = Log::begin(id, store, options, table, opening.noted());
        let Opening { repairs, suspects, .. } = opening;
        return Ok(Recovered { log, repairs, suspects, empty, unfinished: Vec::new(), batches: 0, written_at: None });
    };
    let (content, checkpoints) = opening.restore(&end, visitor).unzip();
    opening.drop_recycled(content.as_ref(), checkpoints.as_ref());
    opening.tell_heads(content.as_ref());
    let walked = opening.walk(content.as_ref(), &end, visitor);
    let mut next_stream_id = content.as_ref().map_or(1, |it| it.next_stream_id).max(walked.greatest_stream_id + 1);
    let lacks_file = |repair: &Repair| {
        matches!(repair, Repair::NoCheckpoint | Repair::MissingSegments { .. } | Repair::NewestMissing { .. })
    };
    if opening.repairs.iter().any(lacks_file) {
        next_stream_id += STREAM_IDS_FOR_MISSING;
    }
    opening.flush(&end)?;
    opening.fill(&mut table, Some(&end));
    let unfinished = content.as_ref().map(|content| opening.unfinished(content)).unwrap_or_default();
    let erase = content.iter().flat_map(|content| &content.erase).copied();
    table.erase_again(erase.chain(walked.erase));
    let known = content.iter().flat_map(|content| &content.segments).copied();
    for (no, records) in known.chain(walked.records) {
        if let Some(segment) = table.in_use.get_mut(&no) {
            segment.records = segment.records.max(records);
        }
    }
    for segment in table.in_use.values_mut() {
        // Whoever opens the streams says what is needed of it.
        segment.dead = segment.records;
    }
    end.assert_sound();
    let mut log = Log::begin(id, store, options, table, opening.noted());
    let tail = Tail { segment: end.segment, end: end.offset, next: Next { epoch: end.next.epoch + 1, ..end.next } };
    log.commits = Commits::new(tail, end.sealed, end.footer);
    log.checkpoints = Checkpoints::recovered(checkpoints, walked.bytes);
    log.next_stream_id = next_stream_id;
    let Opening { repairs, suspects, batches, written_at, .. } = opening;
    Ok(Recovered { log, repairs, suspects, empty, unfinished, batches, written_at })
}

impl<'a, F: Files> Opening<'a, F> {
    fn new(files: &'a mut F, log: LogId, store: StoreId) -> Self {
        Self {
            files,
            log,
            store,
            segments: BTreeMap::new(),
            note: None,
            spare: Vec::new(),
            aside: Vec::new(),
            repairs: Vec::new(),
            suspects: Suspects::default(),
            batches: 0,
            written_at: None,
        }
    }

    /// A scan of a whole segment, which ends and is proven as the next one tells.
    fn plan(&self, found: &SegmentFile, depth: Depth) -> Plan {
        let alone = Plan { depth, ..self.plan_alone(found) };
        let Some((_, successor)) = self.segments.range(SegmentNo(alone.segment.0 + 1)..).next() else { return alone };
        let last = BatchNo(successor.head.first.batch.0 - 1);
        match successor.head.previous {
            Some((previous, end)) if previous == alone.segment => Plan { end, proven: Proven::All(last), ..alone },
            _ => Plan { proven: Proven::AtLeast(last), ..alone },
        }
    }

    /// Files with nothing in them. The one that the note names is told with its segment if that is missing.
    fn empty_files(&self) -> Vec<Slot> {
        let noted = self.note.map(|note| note.slot);
        let empty = self.spare.iter().filter(|spare| spare.bytes == 0 && Some(spare.slot) != noted);
        empty.map(|spare| spare.slot).collect()
    }

    /// Tells of damaged heads of segments that were flushed. The file of one that the checkpoint has given up may have
    /// been on its way to being filled with zeros, or to holding another.
    fn tell_heads(&mut self, content: Option<&CheckpointEnd>) {
        let is_given_up = |segment: SegmentNo| {
            let is_before = |content: &CheckpointEnd| content.floor.is_some_and(|floor| segment < floor.segment());
            content.is_some_and(|content| is_before(content) && !content.lists(segment))
        };
        for (segment, found) in &self.segments {
            match found.flaw {
                Some(_) if is_given_up(*segment) => reach(Branch::ZeroedSegmentFound),
                Some(flaw) => self.repairs.push(Repair::DamagedHead { slot: found.slot, segment: *segment, flaw }),
                None => {}
            }
        }
    }

    fn flush(&mut self, end: &LastSegment) -> Result<(), Refusal> {
        let found = self.segments.get(&end.segment).expect("the last segment is never dropped");
        self.files.flush(found.slot).map_err(|fault| Refusal::Unflushable { slot: found.slot, fault })
    }

    /// Hands the files to the log.
    fn fill(&mut self, table: &mut Segments, end: Option<&LastSegment>) {
        let numbers = self.segments.keys().copied().collect::<Vec<_>>();
        for no in numbers {
            let found = self.segments[&no];
            let last = end.filter(|end| end.segment == no);
            let bytes = u32::try_from(found.head.bytes).unwrap_or(u32::MAX).min(found.file_bytes);
            let plan = self.plan(&found, Depth::Indexes);
            // The walk tells what it misses.
            let is_told = |repair: &Repair| matches!(repair, Repair::LostBatches { slot, .. } if *slot == found.slot);
            if last.is_none() && !self.repairs.iter().any(is_told) {
                // Where the next segment was cleaned away, only the seal tells that nothing is missing.
                let is_open_ended =
                    !matches!(plan.proven, Proven::All(_)) && found.is_short() && !self.ends_with_seal(&found);
                let end = if is_open_ended { u32::try_from(found.head.bytes).unwrap_or(u32::MAX) } else { plan.end };
                if end > found.file_bytes {
                    self.repairs.push(Repair::ShortFile { slot: found.slot, bytes: found.file_bytes, end });
                }
            }
            let end = last.map_or(plan.end.min(found.file_bytes), |end| end.offset);
            let sealed = last.is_none_or(|end| end.sealed);
            table.found(no, Segment { end, sealed, ..Segment::empty(found.slot, bytes) });
        }
        for spare in self.spare.drain(..) {
            // Whether it is zero-filled to its end is not known.
            table.found_spare(spare, false);
        }
        for slot in &self.aside {
            table.leave_alone(*slot);
        }
        if let Some(note) = self.note {
            // Should what is lost come back, nothing is in its place.
            table.leave_alone(note.slot);
            table.leave_numbers(note.segment);
        }
    }
}

/// Scans a segment; what cannot be read is passed over.
///
/// Returns where it ends and the last batch that is known to have been flushed.
fn scan(files: &mut impl Files, slot: Slot, plan: &Plan, each: impl FnMut(Step<'_>)) -> (ScanEnd, BatchNo) {
    Scan::new(plan).run(|offset, bytes| files.read(slot, offset, bytes as usize).ok().map(Bytes::from_owner), each)
}
