//! Whether all of a store is as it was written.
//!
//! Each segment is read from its first block to where it ends: the chain of heads, each head, each directory, the
//! checksum of each run, each record, and the order of sequence numbers. The log is also opened as a server would open
//! it, which tries the checkpoint and makes sense of control records; and each message that the opened log takes for
//! living must have been found sound where the index of its stream has it.

use std::collections::{BTreeMap, HashMap, HashSet};

use roaring::RoaringTreemap;

use super::describe;
use super::directory::{Problem, StoreDirectory, Unusable};
use super::reading::{self, Reading};
use crate::io::disk::layout::{directory_of, file_of};
use crate::storage::log::checkpoint::parse_chunk;
use crate::storage::log::recovery::survey::{FoundSegment, HiddenEnd, Survey, survey};
use crate::storage::log::recovery::{Fileless, Files, Repair};
use crate::storage::log::{
    Batch, Depth, Flaw, Kind, LogId, Next, PlacedRun, Position, Run, Seal, Slot, Step, StreamId, Transaction, records,
};
use crate::storage::store::Store;
use crate::storage::stream::Lookup;

/// What was found.
#[derive(Debug, Default)]
pub struct Verification {
    /// What is not as it should be around the segments.
    pub(crate) oddities: Vec<Problem>,
    /// Log by log.
    pub logs: Vec<LogVerdict>,
}

impl Verification {
    /// Those around the segments, then those of each log.
    pub fn problems(&self) -> impl Iterator<Item = &Problem> {
        self.oddities.iter().chain(self.logs.iter().flat_map(|log| &log.problems))
    }

    /// Problems that are damage.
    #[must_use]
    pub fn damages(&self) -> usize {
        self.problems().filter(|problem| problem.is_damage).count()
    }
}

/// What was found in a log.
#[derive(Debug, Default)]
pub struct LogVerdict {
    /// Segments read.
    pub(crate) segments: u64,
    /// Batches read.
    pub(crate) batches: u64,
    /// Bytes of those.
    pub(crate) bytes: u64,
    /// Messages read, those included that do not live any longer.
    pub(crate) messages: u64,
    /// What is wrong, in the order of the log.
    pub problems: Vec<Problem>,
}

/// Reads all of a store. `on_read` is told of bytes as they are read.
///
/// # Errors
/// When a log cannot be opened at all.
pub fn verify(directory: &StoreDirectory, on_read: &dyn Fn(u64)) -> Result<Verification, Unusable> {
    let logs = directory.logs.iter().map(|log| verify_log(directory, *log, on_read)).collect::<Result<_, _>>()?;
    Ok(Verification { oddities: directory.oddities.clone(), logs })
}

fn verify_log(directory: &StoreDirectory, log: LogId, on_read: &dyn Fn(u64)) -> Result<LogVerdict, Unusable> {
    let refused = |refusal| Unusable::at(&directory.path_of(log), refusal);
    let mut files = directory.files(log, on_read);
    let reading = reading::open(directory, log, on_read)?;
    let store = &reading.store;
    let name = |of| store.meta_before_aside(of).and_then(describe::full_name);
    let named = |of: StreamId| (of, describe::stream(of.get(), name(of).as_deref(), reading.is_set_aside(of)));
    let (names, replicas) = (store.streams().map(named).collect(), reading.report.replicas.keys().copied().collect());
    let mut audit = Audit { directory: directory_of(log), names, replicas, ..Audit::default() };
    audit.log(&mut survey(&mut files, log, directory.store).map_err(refused)?, store);
    audit.opened(&reading);
    Ok(audit.verdict)
}

/// Everything that reading a log has found.
#[derive(Default)]
struct Audit {
    verdict: LogVerdict,
    /// What lines call the log, and the streams that exist.
    directory: String,
    names: BTreeMap<StreamId, String>,
    /// The problems that opening the log may tell again.
    repairs: Vec<Repair>,
    /// Messages whose valid records are sound.
    seen: HashMap<StreamId, RoaringTreemap>,
    /// The last number of each stream where it was first written.
    last: HashMap<StreamId, u64>,
    /// The same before batches that were lost.
    before_loss: HashMap<StreamId, u64>,
    /// Streams in which another leader may have given numbers again.
    replicas: HashSet<StreamId>,
    open: HashMap<Transaction, Open>,
}

/// A transaction that is not complete.
struct Open {
    first_seq: u64,
    messages: u64,
    /// Of a valid message in parts that is sound so far: its number, and that of its next part.
    next_part: Option<(u64, u32)>,
}

impl Audit {
    fn log<F: Files>(&mut self, survey: &mut Survey<'_, F>, store: &Store) {
        let mut before: Option<(FoundSegment, Next)> = None;
        let segments = survey.segments();
        for found in &segments {
            self.chain(before.as_ref(), found);
            before = self.segment(survey, found, store).map(|next| (*found, next));
        }
        for slot in survey.aside().to_vec() {
            if let Some(HiddenEnd { slot, segment, batch, offset }) = survey.hidden_end(slot) {
                let (file, batch, segment) = (self.file(slot), batch.0, segment.0);
                self.damage(format!(
                    "{file}: the beginning is damaged; from {offset} on there is batch {batch} of segment {segment}, \
                     behind the end of what can be read of the log"
                ));
            }
        }
        for checkpoint in survey.checkpoints().into_iter().skip(1) {
            if let Err(reason) = checkpoint.content {
                let end = checkpoint.position;
                let place = match segments.iter().find(|found| found.head.segment == end.segment()) {
                    Some(found) => format!("{} at {}", self.file(found.slot), end.offset()),
                    None => format!("{}: {}", self.directory, Fileless(end.segment())),
                };
                self.damage(format!("{place}: the checkpoint before the latest cannot be used: {reason}"));
            }
        }
    }

    /// Whether a segment goes on where the one before it ends.
    fn chain(&mut self, before: Option<&(FoundSegment, Next)>, found: &FoundSegment) {
        let Some((before, expected)) = before else { return };
        let follows = found.head.previous.is_some_and(|(previous, _)| previous == before.head.segment);
        let (expected, first) = (*expected, found.head.first);
        if follows && (expected.batch, expected.chain) != (first.batch, first.chain) {
            let file = self.file(found.slot);
            self.damage(format!(
                "{file}: begins with batch {} behind checksum {:08x}, batch {} behind {:08x} belongs there",
                first.batch.0, first.chain, expected.batch.0, expected.chain
            ));
        }
    }

    /// Reads a segment. Tells what must follow it, if that is known.
    fn segment<F: Files>(&mut self, survey: &mut Survey<'_, F>, found: &FoundSegment, store: &Store) -> Option<Next> {
        self.verdict.segments += 1;
        let (mut sealed, mut lost_end) = (false, false);
        let end = survey.scan(found.head.segment, Depth::Contents, |step| match step {
            Step::Batch(batch) => {
                sealed = self.batch(&batch, found.slot, store);
                lost_end = false;
            }
            Step::Damaged(damage) => {
                lost_end = damage.end >= found.end;
                if lost_end && !found.end_is_known {
                    // Batches that were in another segment since are missed here.
                    if !sealed {
                        let (file, offset) = (self.file(found.slot), damage.offset);
                        self.verdict.problems.push(Problem::note(format!(
                            "{file}: what follows offset {offset} may be damaged batches or a torn write: \
                             the next segment is gone"
                        )));
                    }
                    return;
                }
                for (stream, last) in &self.last {
                    self.before_loss.entry(*stream).or_insert(*last);
                }
                self.repair(Repair::LostBatches {
                    slot: found.slot,
                    offset: damage.offset,
                    end: damage.end,
                    batches: (*damage.batches.start(), *damage.batches.end()),
                });
            }
            Step::Read { .. } | Step::End(_) => {}
        })?;
        (!lost_end).then_some(end.next)
    }

    /// Looks at a batch. Returns whether it ends its segment.
    fn batch(&mut self, batch: &Batch<'_>, slot: Slot, store: &Store) -> bool {
        self.verdict.batches += 1;
        self.verdict.bytes += u64::from(batch.bytes());
        let mut sealed = false;
        for run in batch.runs() {
            sealed |= run.entry.kind == Kind::Seal;
            let position = batch.head().position;
            let outcome = match run.entry.kind {
                Kind::Messages => self.messages(&run, position, slot, store),
                _ => self.control(&run, position, slot),
            };
            if let Err(flaw) = outcome {
                self.damaged(&run, position, slot, flaw);
            }
        }
        sealed
    }

    fn damaged(&mut self, run: &Run<'_>, position: Position, slot: Slot, flaw: Flaw) {
        match run.entry.placed(position) {
            Some(run) => self.repair(Repair::DamagedRun { slot, run, flaw }),
            None => self.senseless(slot, position, run.entry.kind),
        }
    }

    fn control(&mut self, run: &Run<'_>, position: Position, slot: Slot) -> Result<(), Flaw> {
        for record in run.control_records()? {
            let record = record?;
            let makes_sense = match run.entry.kind {
                Kind::Seal => Seal::decode(record, run.entry.offset).is_ok(),
                Kind::CheckpointEnd => parse_chunk(record).is_some(),
                // Opening the log tries the others.
                _ => true,
            };
            if !makes_sense {
                self.senseless(slot, position, run.entry.kind);
            }
        }
        Ok(())
    }

    fn messages(&mut self, run: &Run<'_>, position: Position, slot: Slot, store: &Store) -> Result<(), Flaw> {
        let Some(placed) = run.entry.placed(position) else { return Ok(()) };
        let (part, stream) = (run.entry.part, store.stream(placed.stream));
        let is_valid = |seq| stream.is_some_and(|stream| stream.is_valid_at(seq, position));
        let begun = part.and_then(|part| self.open.remove(&part.transaction));
        let mut open = begun.unwrap_or(Open { first_seq: placed.first_seq, messages: 0, next_part: None });
        let seen = self.seen.entry(placed.stream).or_default();
        for record in records(&run.content()?, &run.entry) {
            let record = record?;
            let seq = record.message.seq;
            let (index, count) = record.fragment.map_or((0, 1), |number| (number.index, number.count));
            let counts = if index == 0 { is_valid(seq) } else { open.next_part == Some((seq, index)) };
            open.next_part = counts.then_some((seq, index + 1));
            if index + 1 == count {
                open.messages += 1;
                seen.extend(counts.then_some(seq));
            }
        }
        if let Some(part) = part.filter(|part| !part.commits) {
            self.open.insert(part.transaction, open);
        } else {
            self.verdict.messages += open.messages;
            self.order(&PlacedRun { first_seq: open.first_seq, ..placed }, slot);
        }
        Ok(())
    }

    /// Sequence numbers of a stream ascend along the log, but for messages that cleaning has moved.
    fn order(&mut self, run: &PlacedRun, slot: Slot) {
        if run.moved_from.is_some() || self.replicas.contains(&run.stream) {
            return;
        }
        let &PlacedRun { stream, position, first_seq, last_seq, .. } = run;
        let last = self.last.entry(stream).or_insert(0);
        let before = std::mem::replace(last, last_seq.max(*last));
        if first_seq <= before {
            let (file, offset, name) = (self.file(slot), position.offset(), self.stream(stream));
            self.damage(format!(
                "{file}: batch at {offset}: messages of {name} from {first_seq} on lie behind message {before}"
            ));
        } else if let Some(before) = self.before_loss.remove(&stream)
            && first_seq > before + 1
        {
            let messages = format!("messages {} to {} of {}", before + 1, first_seq - 1, self.stream(stream));
            self.damage(format!("{}: {messages} are missing; they were perhaps in lost batches", self.directory));
        }
    }

    /// Takes over what opening the log has found, and looks whether every message that lives can be read.
    fn opened(&mut self, reading: &Reading<'_>) {
        let report = &reading.report;
        for repair in &report.repairs {
            if !self.repairs.contains(repair) {
                self.repair(repair.clone());
            }
        }
        if report.senseless > 0 {
            self.damage(format!("{}: {} records make no sense and are passed over", self.directory, report.senseless));
        }
        for of in reading.store.streams() {
            let Some(stream) = reading.store.stream(of).filter(|stream| !stream.config().is_memory()) else {
                continue;
            };
            let (mut from, mut seqs) = (stream.first_seq().max(stream.archived_upto() + 1), Vec::new());
            let seen = self.seen.get(&of);
            while let Lookup::Found { seq, .. } = stream.next(from) {
                if !seen.is_some_and(|seen| seen.contains(seq)) {
                    describe::push(&mut seqs, seq);
                }
                from = seq + 1;
            }
            if !seqs.is_empty() {
                let count: u64 = seqs.iter().map(|range| range.end() - range.start() + 1).sum();
                let (name, ranges) = (self.stream(of), describe::ranges(&seqs));
                self.damage(format!("{}: {count} messages of {name} cannot be read: {ranges}", self.directory));
            }
        }
    }

    fn damage(&mut self, text: String) {
        self.verdict.problems.push(Problem::damage(text));
    }

    /// A record makes no sense, though its checksum holds.
    fn senseless(&mut self, slot: Slot, batch: Position, kind: Kind) {
        self.damage(format!("{}: batch at {}: a record ({kind:?}) makes no sense", self.file(slot), batch.offset()));
    }

    fn repair(&mut self, repair: Repair) {
        let directory = &self.directory;
        let text = match &repair {
            Repair::DamagedRun { slot, run, flaw } => {
                let what = match run.kind {
                    Kind::Messages => format!("messages {} to {}", run.first_seq, run.last_seq),
                    kind => format!("{kind:?}"),
                };
                let (file, name) = (self.file(*slot), self.stream(run.stream));
                format!("{file}: offset {}: {what} of {name} are damaged: {}", flaw.offset, flaw.defect)
            }
            // These begin with the name of a file in the log's directory.
            Repair::TornTail { .. }
            | Repair::LostBatches { .. }
            | Repair::DamagedHead { .. }
            | Repair::ShortFile { .. }
            | Repair::EmptyFile { .. }
            | Repair::NewestMissing { .. }
            | Repair::NewestShort { .. }
            | Repair::LateSegment { .. }
            | Repair::DamagedNote { .. }
            | Repair::UnreadableNote { .. }
            | Repair::ForeignFile { .. }
            | Repair::UnreadableFile { .. } => format!("{directory}/{repair}"),
            Repair::EndUnknown { stream, last_seq } => {
                let name = self.stream(*stream);
                format!("{directory}: {name} ends with message {last_seq}; whatever came after it is lost")
            }
            _ => format!("{directory}: {repair}"),
        };
        self.verdict.problems.push(Problem { text, is_damage: repair.is_damage() });
        self.repairs.push(repair);
    }

    fn file(&self, slot: Slot) -> String {
        format!("{}/{}", self.directory, file_of(slot))
    }

    fn stream(&self, of: StreamId) -> String {
        self.names.get(&of).cloned().unwrap_or_else(|| describe::stream(of.get(), None, false))
    }
}
