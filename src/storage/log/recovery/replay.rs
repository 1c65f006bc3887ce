//! Fourth step: telling everything that came after the checkpoint, in order.

use std::collections::{BTreeMap, HashMap, HashSet};

use bytes::Bytes;

use super::find_end::LastSegment;
use super::scan::{Damage, Depth, Step};
use super::{Effect, Files, Opening, Repair, Visitor, scan};
use crate::storage::log::checkpoint::{CheckpointEnd, segment_numbers};
use crate::storage::log::format::batch::{Batch, Run};
use crate::storage::log::format::flaw::Flaw;
use crate::storage::log::format::fragment::Assembler;
use crate::storage::log::format::record::{control_records, records};
use crate::storage::log::format::run::{Kind, PlacedRun, RunEntry, Transaction};
use crate::storage::log::ids::{Position, SegmentNo, Slot, StreamId};

/// What a walk has counted.
#[derive(Default)]
pub(super) struct Walked {
    pub(super) greatest_stream_id: u64,
    pub(super) bytes: u64,
    /// Bytes of records of messages by segment.
    pub(super) records: BTreeMap<SegmentNo, u64>,
    /// Segments that are to be overwritten.
    pub(super) erase: Vec<SegmentNo>,
}

impl<F: Files> Opening<'_, F> {
    /// Tells the visitor everything from where the checkpoint says, or from the beginning.
    pub(super) fn walk(
        &mut self,
        content: Option<&CheckpointEnd>,
        end: &LastSegment,
        visitor: &mut impl Visitor,
    ) -> Walked {
        let floor = content.and_then(|content| Some((content.floor?, content.next?)));
        let snapshots = content.map(|content| &content.snapshots[..]).unwrap_or_default();
        let mut teller = Teller {
            snapshots: snapshots.iter().filter_map(|(stream, chunks)| Some((*stream, *chunks.first()?))).collect(),
            open: BTreeMap::new(),
            walked: Walked::default(),
            repairs: Vec::new(),
            slot: Slot(0),
        };
        let first = floor.map_or(SegmentNo(0), |(floor, _)| floor.segment());
        // Nothing from the floor on is recycled, and nothing at all before the first checkpoint.
        let is_complete = floor.is_some() || end.checkpoint.is_none();
        let mut expected = is_complete.then_some(SegmentNo(first.0.saturating_sub(1)));
        let numbers = self.segments.range(first..).map(|(no, _)| *no).collect::<Vec<_>>();
        for no in numbers {
            let Some(&found) = self.segments.get(&no) else { continue };
            let before = found.head.previous.map(|(previous, _)| previous);
            if let (Some(last), Some(before)) = (expected, before)
                && before > last
            {
                teller.repairs.push(Repair::MissingSegments { first: SegmentNo(last.0 + 1), last: before });
                visitor.gap();
            }
            expected = Some(no);
            let mut plan = self.plan(&found, Depth::Replay);
            // The floor is the first batch that was not flushed when the checkpoint began. Snapshots may not know the
            // entries of such batches, so replay begins there and not at the end of the checkpoint.
            if let Some((floor, next)) = floor.filter(|(floor, _)| floor.segment() == no) {
                (plan.from, plan.next) = (floor.offset(), next);
            }
            if no == end.segment {
                end.bound(&mut plan);
            }
            if plan.from >= plan.end {
                continue;
            }
            teller.slot = found.slot;
            let successor = self.segments.range(SegmentNo(no.0 + 1)..).next();
            let precedes_missing = successor.and_then(|(_, found)| found.head.previous).is_some_and(|(of, _)| of > no);
            let mut sealed = false;
            scan(self.files, found.slot, &plan, |step| match step {
                Step::Batch(batch) => {
                    self.batches += 1;
                    self.written_at = self.written_at.max(Some(batch.head().time));
                    sealed = batch.runs().any(|run| run.entry.kind == Kind::Seal);
                    teller.walked.bytes += u64::from(batch.bytes());
                    teller.tell_batch(&batch, visitor);
                }
                // What is missed behind the last batch of this segment was in the missing ones. Those are told.
                Step::Damaged(damage) if sealed && precedes_missing && damage.end >= plan.end => {}
                Step::Damaged(Damage { offset, end, batches, .. }) => {
                    visitor.gap();
                    let batches = batches.into_inner();
                    teller.repairs.push(Repair::LostBatches { slot: found.slot, offset, end, batches });
                }
                Step::Read { .. } | Step::End(_) => {}
            });
        }
        for open in teller.open.into_values() {
            if let Some((run, ..)) = open.iter().find(|(run, ..)| run.kind == Kind::Messages).or(open.first()) {
                teller.repairs.push(Repair::OpenTransaction { stream: run.stream, first_seq: run.first_seq });
            }
        }
        self.repairs.append(&mut teller.repairs);
        teller.walked
    }
}

/// A run of a transaction that is not complete.
type OpenRun = (PlacedRun, Effect, RunEntry, Result<Bytes, Flaw>);

/// Tells runs to a visitor, transactions when they are complete.
struct Teller {
    /// Where the snapshot of each stream begins that has not been met yet.
    snapshots: HashMap<StreamId, Position>,
    open: BTreeMap<Transaction, Vec<OpenRun>>,
    walked: Walked,
    repairs: Vec<Repair>,
    slot: Slot,
}

impl Teller {
    /// Removals before messages: they tell after which message they came.
    fn tell_batch(&mut self, batch: &Batch<'_>, visitor: &mut impl Visitor) {
        let position = batch.head().position;
        let mut runs = Vec::new();
        for run in batch.runs() {
            let Some(placed) = run.entry.placed(position) else {
                if run.entry.kind == Kind::Mark
                    && let Ok(content) = run.content()
                {
                    let records = control_records(&content, &run.entry).flatten();
                    self.walked.erase.extend(records.filter_map(segment_numbers).flatten());
                }
                continue;
            };
            let stream = placed.stream;
            self.walked.greatest_stream_id = self.walked.greatest_stream_id.max(stream.get());
            if placed.kind == Kind::Snapshot {
                // From here on everything counts.
                if self.snapshots.get(&stream) == Some(&position) {
                    self.snapshots.remove(&stream);
                }
                continue;
            }
            let effect = if self.snapshots.contains_key(&stream) { Effect::PlaceOnly } else { Effect::Whole };
            runs.push((run, placed, effect));
        }
        // A stream that was created in this batch has its configuration before its messages, and that comes first too.
        let mut with_messages = HashSet::new();
        let (early, late): (Vec<_>, Vec<_>) = runs.into_iter().partition(|(run, placed, _)| {
            if placed.kind == Kind::Messages {
                with_messages.insert(placed.stream);
            }
            // The parts of a transaction keep their order.
            placed.kind == Kind::Removal && run.entry.part.is_none()
                || placed.kind == Kind::StreamMeta && !with_messages.contains(&placed.stream)
        });
        for (run, placed, effect) in early.into_iter().chain(late) {
            self.tell(&run, &placed, effect, visitor);
        }
    }

    fn tell(&mut self, run: &Run<'_>, placed: &PlacedRun, effect: Effect, visitor: &mut impl Visitor) {
        let placed = *placed;
        if placed.kind == Kind::Messages {
            *self.walked.records.entry(placed.position.segment()).or_default() += u64::from(placed.content_bytes);
        }
        let content = run.content();
        if let Err(flaw) = content {
            self.repairs.push(Repair::DamagedRun { slot: self.slot, run: placed, flaw });
        }
        match (run.entry.part, content) {
            // A damaged run waits for the end of its transaction like any other: if that was torn, its numbers belong to
            // later messages.
            (Some(part), content) => {
                let open = self.open.entry(part.transaction).or_default();
                open.push((placed, effect, run.entry, content.map(|content| content.into_owned().into())));
                if part.commits
                    && let Some(runs) = self.open.remove(&part.transaction)
                {
                    self.tell_transaction(&runs, visitor);
                }
            }
            (None, Err(flaw)) => visitor.damaged(&placed, effect, flaw),
            (None, Ok(content)) if placed.kind == Kind::Messages => {
                tell_messages(&placed, effect, &run.entry, &content, visitor)
            }
            (None, Ok(content)) => {
                for record in control_records(&content, &run.entry).flatten() {
                    visitor.control(&placed, effect, record);
                }
            }
        }
    }

    fn tell_transaction(&mut self, runs: &[OpenRun], visitor: &mut impl Visitor) {
        let controls = runs.partition_point(|(run, ..)| run.kind != Kind::Messages);
        let (controls, runs) = runs.split_at(controls);
        for shares in controls.chunk_by(|(one, ..), (next, ..)| (one.stream, one.kind) == (next.stream, next.kind)) {
            tell_shares(shares, visitor);
        }
        let mut assembler = Assembler::new(usize::MAX);
        let mut record_bytes = 0;
        // Where the message begins whose parts are being put together.
        let mut begins = None;
        for (index, (placed, effect, entry, content)) in runs.iter().enumerate() {
            let content = match content {
                Ok(content) => content,
                Err(flaw) => {
                    let first = begins.take().filter(|_| placed.piece > 0).unwrap_or(index);
                    visitor.damaged(&runs[first].0, *effect, *flaw);
                    continue;
                }
            };
            if !entry.fragment {
                tell_messages(placed, *effect, entry, content, visitor);
                continue;
            }
            if placed.piece == 0 {
                (begins, record_bytes, assembler) = (Some(index), 0, Assembler::new(usize::MAX));
            }
            let Some(first) = begins else {
                // It began before the walk did: the snapshot knows it, and where its beginning is.
                visitor.piece(placed);
                continue;
            };
            for record in records(content, entry) {
                let added = record.and_then(|record| {
                    record_bytes += record.bytes;
                    assembler.add(entry, &record)
                });
                match added {
                    Ok(None) => {}
                    Ok(Some(message)) => {
                        // The message is where its first part is.
                        visitor.messages(&runs[first].0, *effect, &mut std::iter::once(Ok((message, record_bytes))));
                        runs[first + 1..=index].iter().for_each(|(piece, ..)| visitor.piece(piece));
                    }
                    Err(flaw) => {
                        self.repairs.push(Repair::DamagedRun { slot: self.slot, run: *placed, flaw });
                        visitor.damaged(&runs[first].0, *effect, flaw);
                        begins = None;
                        break;
                    }
                }
            }
        }
    }
}

/// Tells the control record whose shares these runs hold.
fn tell_shares(runs: &[OpenRun], visitor: &mut impl Visitor) {
    let (first, effect, ..) = &runs[0];
    let mut whole = Vec::new();
    for (_, _, entry, content) in runs {
        match content {
            Ok(content) => control_records(content, entry).flatten().for_each(|share| whole.extend_from_slice(share)),
            Err(flaw) => return visitor.damaged(first, *effect, *flaw),
        }
    }
    visitor.control(first, *effect, &whole);
}

fn tell_messages(placed: &PlacedRun, effect: Effect, entry: &RunEntry, content: &[u8], visitor: &mut impl Visitor) {
    let records = records(content, entry);
    visitor.messages(placed, effect, &mut records.map(|record| record.map(|record| (record.message, record.bytes))));
}
