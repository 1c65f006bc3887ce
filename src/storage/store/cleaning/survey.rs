//! Which segments are worth a copy for order or compression alone.
//!
//! The streams know that, after a restart as well as before, so nothing is counted or recorded for it.
//!
//! **Order.** An entry of a stream's index stands for one place that its readers go to. Neighbouring entries in one
//! segment are a *group*, of which sorting leaves an entry for each window, and one for each full run. A segment is sorted
//! if that leaves a quarter of its entries at most. So a segment that is in order is never copied, nor is one with many
//! streams of a few messages each; and as each sorting makes the indexes smaller, it comes to an end.
//!
//! **Compression.** A quarter of what is needed of a segment is plain, and belongs to streams that ask for compression.
//! Whether it would shrink is then tried on a sample.

use std::collections::BTreeMap;
use std::ops::Bound;

use super::Cleaning;
use super::pace::{Load, PERIOD_NS};
use super::window::{RUN_MEMORY_BYTES, WINDOW_BYTES};
use crate::base::clock::Clock;
use crate::storage::log::clean::Candidate;
use crate::storage::log::{RUN_BYTES, SegmentNo, StreamId};
use crate::storage::store::streams::Streams;

/// Streams, their shares of segments, and entries of their indexes that one step looks at.
const STEP_ITEMS: usize = 8192;
/// Sorting has to leave no more than one entry in so many, and to save a number of them.
const ORDER_PARTS: u64 = 4;
const ENTRIES_MIN: u64 = 64;
/// One part in so many of a segment has to be compressible.
const PLAIN_PARTS: u64 = 4;
/// Fewer bytes of one stream in a segment are not worth compressing.
const PLAIN_BYTES_MIN: u64 = 4 << 10;
/// The open segment of an idle log is sealed for the sake of so many bytes of messages.
const SEALED_BYTES_MIN: u64 = 1 << 20;
/// A busy log waits until it has so many segments to do. Copies that come to lie among new messages are copied again
/// with those, and that happens mostly where a round begins and ends.
const ROUND_SEGMENTS: usize = 4;

/// What a copy of a segment is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Gain {
    Order,
    Compression,
}

/// What is known of the segments.
#[derive(Debug, Default)]
pub(super) struct Survey {
    /// The newest sealed segment that has been looked at.
    upto: Option<SegmentNo>,
    /// The open one has been too, since the log began to tidy up.
    knows_open: bool,
    pass: Option<Pass>,
    found: BTreeMap<SegmentNo, Gain>,
    is_in_round: bool,
}

/// A look at some segments, through all streams.
#[derive(Debug)]
struct Pass {
    first: SegmentNo,
    last: SegmentNo,
    /// It is for the open segment.
    is_of_open: bool,
    /// The next stream; and the number from which its index is gone through backwards, if that has begun.
    next: (StreamId, Option<u64>),
    tallies: BTreeMap<SegmentNo, Tally>,
}

/// What streams need of a segment.
#[derive(Clone, Copy, Debug, Default)]
struct Tally {
    entries: u64,
    groups: u64,
    /// Bytes on disk, bytes of records, and bytes that are yet to be compressed.
    bytes: u64,
    records: u64,
    plain: u64,
}

impl Tally {
    fn gain(&self) -> Option<Gain> {
        let windows = (self.bytes + self.entries * RUN_MEMORY_BYTES as u64).div_ceil(WINDOW_BYTES as u64);
        let sorted = self.groups * windows + self.records / RUN_BYTES as u64;
        if self.bytes > 0 && self.entries >= (ORDER_PARTS * sorted).max(sorted + ENTRIES_MIN) {
            Some(Gain::Order)
        } else {
            (self.plain > 0 && self.plain * PLAIN_PARTS >= self.bytes).then_some(Gain::Compression)
        }
    }
}

impl Survey {
    /// Has all segments looked at again.
    pub(super) fn begin_again(&mut self) {
        (self.upto, self.knows_open, self.pass) = (None, false, None);
    }
}

impl Cleaning<'_> {
    /// The next segment for optional cleaning, if there is one and it is time to. Else it takes a step of the survey, or
    /// sends the cleaner to sleep.
    pub(super) fn next_optional(&mut self, now: &Clock, load: Load) -> Option<(Candidate, Gain)> {
        let sealed = self.reader.log.newest_sealed();
        let survey = &mut self.cleaner.survey;
        // Streams know nothing of messages that a replica has yet to apply, so their segment is looked at again afterwards.
        if let Some(unpinned) = self.replicas.unpinned.take_if(|_| survey.pass.is_none()) {
            survey.upto = survey.upto.min(Some(SegmentNo(unpinned.0 - 1)));
        }
        survey.knows_open &= self.reader.log.is_tidying_up();
        let wants_open = self.reader.log.is_tidying_up() && !survey.knows_open;
        let has_work = survey.pass.is_some() || sealed > survey.upto || !survey.found.is_empty() || wants_open;
        // Whoever has a damaged store may be about to put files back.
        if !has_work || self.reader.repairs.was_damaged || self.reader.log.is_full() {
            self.reader.agenda.is_cleaner_awake = false;
            return None;
        }
        if load == Load::Heavy {
            self.put_off(now.tick() + PERIOD_NS);
            return None;
        }
        let after = |segment: Option<SegmentNo>| SegmentNo(segment.map_or(0, |segment| segment.0) + 1);
        if let Some(last) = sealed.filter(|_| survey.pass.is_none() && sealed > survey.upto) {
            survey.pass = Some(Pass::new(after(survey.upto), last, false));
        }
        if survey.pass.is_none() {
            survey.found.retain(|segment, _| self.reader.log.is_in_service(*segment));
            survey.is_in_round = survey.found.len() >= if survey.is_in_round { 1 } else { ROUND_SEGMENTS };
            if load == Load::Light && !survey.is_in_round && !survey.found.is_empty() {
                self.put_off(now.tick() + PERIOD_NS);
                return None;
            }
            // The messages of entries that are not applied would be passed over, and keep their segment for good.
            let is_held = |segment: SegmentNo| self.reader.reads.leases.keep(segment) || self.replicas.pins(segment);
            let mut found = survey.found.iter().filter(|(segment, _)| !is_held(**segment));
            if let Some(next) =
                found.find_map(|(segment, gain)| Some((self.reader.log.optional_candidate(*segment)?, *gain)))
            {
                survey.found.remove(&next.0.segment);
                return Some(next);
            }
            if !wants_open {
                self.reader.agenda.is_cleaner_awake = false;
                return None;
            }
            // Last, as copies may have filled it.
            survey.knows_open = true;
            survey.pass = Some(Pass::new(after(sealed), SegmentNo(u32::MAX), true));
        }
        self.survey_step(now);
        None
    }

    fn survey_step(&mut self, now: &Clock) {
        let Some(mut pass) = self.cleaner.survey.pass.take() else { return };
        if !pass.tally(self.reader.streams) {
            self.cleaner.survey.pass = Some(pass);
            return;
        }
        let mut gains = pass.tallies.iter().filter_map(|(segment, tally)| Some((*segment, tally, tally.gain()?)));
        if !pass.is_of_open {
            self.cleaner.survey.upto = Some(pass.last);
            self.cleaner.survey.found.extend(gains.map(|(segment, _, gain)| (segment, gain)));
        } else if let Some((segment, ..)) = gains.find(|(_, tally, _)| tally.bytes >= SEALED_BYTES_MIN) {
            self.reader.log.seal_to_clean(now, segment);
        }
    }
}

impl Pass {
    fn new(first: SegmentNo, last: SegmentNo, is_of_open: bool) -> Self {
        let next = (StreamId::new(1).expect("is not zero"), None);
        Self { first, last, is_of_open, next, tallies: BTreeMap::new() }
    }

    /// Goes on with a pass, for one step. Returns whether it is complete.
    fn tally(&mut self, streams: &Streams) -> bool {
        let mut items = 0;
        for (of, slot) in streams.iter_from(Bound::Included(self.next.0)) {
            let begun = self.next.1.filter(|_| self.next.0 == *of);
            if items >= STEP_ITEMS {
                self.next = (*of, None);
                return false;
            }
            items += 1;
            let shares = begun.is_none().then(|| slot.stream.shares_from(self.first)).into_iter().flatten();
            for share in shares.take_while(|share| share.segment <= self.last) {
                let tally = self.tallies.entry(share.segment).or_default();
                tally.bytes += share.bytes;
                tally.records += share.record_bytes();
                tally.plain +=
                    Some(share.plain_bytes()).filter(|it| slot.compresses && *it >= PLAIN_BYTES_MIN).unwrap_or(0);
                items += 1;
            }
            // Messages are first written in order: before one in an older segment there are only copies in these.
            let entries = slot.stream.entries_back(begun.unwrap_or(u64::MAX));
            let mut group = None;
            for (seq, segment) in entries.take_while(|(_, segment)| *segment >= self.first) {
                // A step ends between groups, which have an entry for each 64 KiB of a segment at most.
                let begins = group.replace(segment) != Some(segment);
                if begins && items >= STEP_ITEMS {
                    self.next = (*of, Some(seq));
                    return false;
                }
                if segment <= self.last {
                    let tally = self.tallies.entry(segment).or_default();
                    tally.entries += 1;
                    tally.groups += u64::from(begins);
                }
                items += 1;
            }
        }
        true
    }
}
