//! Cleaning: what is still needed of old segments is written again, so that their files can be used again.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::sync::Arc;

use bytes::Bytes;

use super::reads::Fetched;
use super::reads::cache::{DecodedRun, Looked, NotMessages};
use super::{Stopping, Store, Wake, reads};
use crate::base::clock::{Clock, Tick};
use crate::storage::log::clean::Candidate;
use crate::storage::log::{Durable, Incarnation, Pending, Position, SegmentNo};

/// Segments without messages that one turn retires while the disk is full.
const RETIRED_AT_ONCE: usize = 16;

/// Cleans one segment after the other, at a bounded rate.
#[derive(Debug)]
pub(super) struct Cleaner {
    bytes_per_second: u64,
    /// There may be something to do.
    pub(super) awake: bool,
    not_before: Tick,
    work: Option<Work>,
    /// The last message that was moved.
    last: Option<(Incarnation, u64)>,
    /// Runs whose copies are not flushed yet.
    copies: Vec<(Pending, Incarnation, RangeInclusive<u64>)>,
}

#[derive(Debug)]
struct Work {
    segment: SegmentNo,
    end: u32,
    /// Bytes of messages that were to be moved when it began.
    live: u64,
    /// The next batch to be looked at, and the first of its runs; `None` when all are.
    at: Option<(Position, u32)>,
    /// That batch, while something that lies elsewhere is read for it.
    batch: Option<Bytes>,
    /// The last message that was moved.
    moved: Pending,
    /// Messages in parts that were moved: each of their parts is met.
    in_parts: BTreeSet<(Incarnation, u64)>,
}

impl Cleaner {
    pub(super) fn new(bytes_per_second: u64) -> Self {
        let bytes_per_second = bytes_per_second.max(1);
        Self { bytes_per_second, awake: true, not_before: Tick::MIN, work: None, last: None, copies: Vec::new() }
    }

    /// What was moved may be flushed now.
    pub(super) fn flushed(&mut self, proof: &Durable) {
        self.awake = true;
        self.copies.retain(|(pending, ..)| !proof.covers(*pending));
    }

    /// The flush that gives a message its new place, if it is being moved.
    pub(super) fn moving(&self, of: Incarnation, seq: u64) -> Option<Pending> {
        let copy = self.copies.iter().find(|(_, stream, seqs)| *stream == of && seqs.contains(&seq));
        copy.map(|(pending, ..)| *pending)
    }

    /// When it goes on, if it has anything to do.
    pub(super) fn deadline(&self) -> Option<Tick> {
        self.awake.then_some(self.not_before)
    }

    /// Whether it has work, or has yet to look for some.
    pub(super) fn is_cleaning(&self) -> bool {
        self.awake || self.work.is_some()
    }
}

impl Store {
    /// Cleans on, for one chunk, if it is time to.
    ///
    /// A segment is cleaned in four steps, and each waits for the one before:
    ///
    /// 1. Every message in it that is needed is appended again at the end of the log.
    /// 2. Those copies are flushed. If the file were given away before, a power cut would leave a message in neither
    ///    place: its old one overwritten, its new one never written.
    /// 3. Readers that [hold](super::Hold) messages at their old places have finished. Other segments are cleaned
    ///    meanwhile. A full disk does not wait for them.
    /// 4. The segment is retired. The log uses its file again when what was appended before that is flushed.
    pub(super) fn clean(&mut self, now: &Clock) {
        self.clean_step(now);
        // A full disk may have room for two checkpoints only, and those free what was retired before them.
        for _ in 1..RETIRED_AT_ONCE {
            if !self.log.is_full() || !self.cleaner.awake || self.cleaner.work.is_some() {
                break;
            }
            self.clean_step(now);
        }
    }

    fn clean_step(&mut self, now: &Clock) {
        self.cleaner.awake |= self.leases.take_ended();
        if !self.cleaner.awake || now.tick() < self.cleaner.not_before || self.stopping != Stopping::No {
            return;
        }
        let is_held = |segment| !self.log.is_full() && self.leases.keep(segment);
        let mut work = match self.cleaner.work.take().filter(|work| work.at.is_some() || !is_held(work.segment)) {
            Some(work) => work,
            None => {
                let Some(Candidate { segment, end, live }) = self.log.cleaning_candidate(is_held) else {
                    self.cleaner.awake = false;
                    return;
                };
                let at = self.is_occupied(segment).then(|| (reads::first_batch(segment), 0));
                Work { segment, end, live, at, batch: None, moved: Pending::NONE, in_parts: BTreeSet::new() }
            }
        };
        // Copies take space before they give any back.
        if work.at.is_some() && self.log.movable() < work.live.min(super::reads::cache::READ_BYTES.into()) {
            // Another segment may need less, or nothing at all.
            return;
        }
        let goes_on = match work.at {
            Some((position, run)) => {
                self.move_on(now, &mut work, position, run);
                true
            }
            None if !self.is_committed(work.moved) => {
                // Goes on when what was moved is flushed.
                self.cleaner.awake = false;
                true
            }
            // Something is left that could not be moved, such as a message that is damaged.
            None if self.is_occupied(work.segment) => {
                self.log.not_worth_cleaning(work.segment);
                false
            }
            None => {
                self.leases.revoke(work.segment);
                self.log.retire(work.segment);
                // Nobody is going to look there.
                self.cache.forget(work.segment);
                false
            }
        };
        self.cleaner.work = goes_on.then_some(work);
    }

    /// Has every segment cleaned, whatever that gains. Returns the newest of them.
    #[cfg(test)]
    pub(crate) fn clean_all(&mut self, now: &Clock) -> Option<SegmentNo> {
        let segments = self.log.segments().map(|open| open.segment).collect::<Vec<_>>();
        self.log.erase(now, &segments);
        self.log.begin_erasing(now);
        segments.last().copied()
    }

    fn is_occupied(&self, segment: SegmentNo) -> bool {
        self.streams.values().any(|slot| slot.stream.occupied().any(|(occupied, _)| occupied == segment))
    }

    /// Moves what is needed of the batches in one chunk, from a run of a batch on.
    fn move_on(&mut self, now: &Clock, work: &mut Work, mut position: Position, mut first_run: u32) {
        let mut bytes = 0;
        while bytes < super::reads::cache::READ_BYTES as usize && position.offset() < work.end {
            let batch = match work.batch.take().map_or_else(|| self.cache.batch(position, work.end), Ok) {
                Ok(batch) => batch,
                Err(Looked::Missing(at, wanted)) => {
                    if bytes == 0 {
                        self.cleaner.awake = false;
                        self.read(at, wanted, Wake::Cleaner);
                        return;
                    }
                    break;
                }
                Err(_) => {
                    // Damage, or the blank rest of a file whose end is not known. The segment stays if anything in it is
                    // still needed.
                    work.at = None;
                    break;
                }
            };
            for index in first_run.. {
                let Some(outcome) = self.cache.run_of(&batch, position, index) else { break };
                let (of, run) = match outcome {
                    Ok(found) => found,
                    Err(NotMessages { fragment: Some(of), seq }) => {
                        if work.in_parts.contains(&(of, seq)) {
                            continue;
                        }
                        match self.whole(of, seq, work.segment) {
                            Whole::Run(run) => {
                                work.in_parts.insert((of, seq));
                                (of, run)
                            }
                            Whole::Nothing => continue,
                            Whole::Wait => {
                                self.cleaner.awake = false;
                                (work.at, work.batch) = (Some((position, index)), Some(batch));
                                return;
                            }
                        }
                    }
                    Err(_) => continue,
                };
                if self.may_hold_erased(work.segment, of, &run) {
                    // Goes on with the next flush.
                    work.in_parts.retain(|(stream, seq)| *stream != of || run.find(*seq).is_none());
                    self.cleaner.awake = false;
                    (work.at, work.batch) = (Some((position, index)), Some(batch));
                    return;
                }
                if let Some(pending) = self.move_run(now, of, &run) {
                    work.moved = pending;
                }
            }
            first_run = 0;
            bytes += batch.len();
            position = Position::new(work.segment, position.offset() + batch.len() as u32);
            work.at = (position.offset() < work.end).then_some((position, 0));
        }
        if !self.log.is_short_of_space() {
            let rate = self.cleaner.bytes_per_second as i64;
            self.cleaner.not_before = now.tick() + (bytes as i64).saturating_mul(1_000_000_000) / rate;
        }
    }

    /// A message one part of which has been met in a segment.
    fn whole(&mut self, of: Incarnation, seq: u64, segment: SegmentNo) -> Whole {
        let stream = self.streams.get(&of).map(|slot| &slot.stream);
        let here = stream.filter(|stream| stream.segments_of(seq).any(|at| at == segment));
        let place = here.and_then(|stream| stream.place_of(seq));
        let Some(place) = place else { return Whole::Nothing };
        match self.fetch(of, seq, Some(place), None, Wake::Cleaner) {
            Fetched::Run(run) if run.find(seq).is_some() => Whole::Run(run),
            Fetched::Run(_) | Fetched::Lost(_) => Whole::Nothing,
            Fetched::Wait(_) => Whole::Wait,
        }
    }

    /// Whether a run has a message that is being erased, and is needed until its removal is committed and accounted for.
    /// A copy of that would not be overwritten. A disk without room for accounts cannot wait: cleaning has to free that.
    fn may_hold_erased(&mut self, segment: SegmentNo, of: Incarnation, run: &DecodedRun) -> bool {
        let is_erased = self.log.is_to_be_erased(segment) && self.log.removal_room() > 0;
        let Some(slot) = self.streams.get_mut(&of).filter(|_| is_erased) else { return false };
        let (stream, decider) = (&slot.stream, slot.draft.on(&slot.stream));
        let mut seqs = (0..).map_while(|index| run.get(index)).map(|(message, _)| message.seq);
        seqs.any(|seq| !decider.is_live(seq) && stream.is_valid_at(seq, run.position))
    }

    /// Appends again what is needed of a run, if the stream's index points to it.
    fn move_run(&mut self, now: &Clock, of: Incarnation, run: &DecodedRun) -> Option<Pending> {
        let slot = self.streams.get(&of)?;
        let (mut first, mut last) = (None, None);
        for index in 0.. {
            let Some((message, _)) = run.get(index) else { break };
            if !slot.stream.is_valid_at(message.seq, run.position) {
                continue;
            }
            let first_live = slot.stream.first_seq().min(message.seq);
            // Between the messages of a moved run there must be none that is needed and lies elsewhere.
            let before = self.cleaner.last.filter(|(stream, _)| *stream == of);
            if before.is_none_or(|(_, seq)| slot.stream.next_needed(seq + 1) != Some(message.seq)) {
                self.log.end_run(of);
            }
            self.cleaner.last = Some((of, message.seq));
            let births = run.births().unwrap_or(std::slice::from_ref(&run.position));
            first.get_or_insert(message.seq);
            last = Some((message.seq, self.log.moved(now, of, births, first_live, &message).0));
        }
        let (first, (last, pending)) = first.zip(last)?;
        self.cleaner.copies.push((pending, of, first..=last));
        Some(pending)
    }
}

/// A message in parts that is to be moved.
enum Whole {
    Run(Arc<DecodedRun>),
    /// It is not needed, or damaged.
    Nothing,
    /// It is being read.
    Wait,
}
