//! How many messages are left for a consumer with filters. They are counted once, and then followed as they come and go.

use std::ops::RangeInclusive;

use super::audience::{Crowds, Named, Numbers};
use crate::base::subject::literal_prefix;
use crate::base::work::WorkMeter;
use crate::storage::log::PlacedRun;
use crate::storage::store::reads::indexed::Indexed;
use crate::storage::store::reads::{Fetched, Reader};
use crate::storage::store::streams::Streams;
use crate::storage::store::{ConsumerKey, ConsumerSlot, StreamSlot, Wake};
use crate::storage::stream::{Draft, Lookup, Retention, Scanned, Stream, SubjectScan};

/// Runs that one look counts.
const COUNT_SLICE: u32 = 64;

/// Counting the messages that a consumer with filters will get.
#[derive(Debug, Default)]
pub(in crate::storage::store) struct Count {
    /// The result so far.
    matching: u64,
    /// The next number to be looked at; zero before the first.
    next: u64,
    /// Looked at up to here; what can be read later is counted as it comes.
    upto: u64,
    side: Side,
    /// While the subjects are asked, before any message is looked at.
    tally: Option<Box<Tally>>,
}

/// Adds up what the subjects have from a number on. Those that the scan has passed are followed as messages come and go.
#[derive(Debug)]
struct Tally {
    scan: SubjectScan,
    from: u64,
}

impl Tally {
    fn has_counted(&self, filters: &[String], subject: &[u8], seq: u64) -> bool {
        seq >= self.from && self.scan.has_passed(filters, subject)
    }
}

/// On which side of a consumer the messages are looked at.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Side {
    /// The one with fewer, once the count begins.
    #[default]
    Shorter,
    /// Those that it will come to are added up.
    Ahead,
    /// Those that it has passed are taken off all that the subjects have.
    Behind,
}

impl Count {
    /// Takes a step in asking the subjects, for a consumer that goes on at `from`. The last one sets `next`.
    fn ask_subjects(&mut self, stream: &Stream, draft: &Draft, filters: &[String], from: u64) {
        let last = stream.last_seq();
        let ahead = Self { matching: 0, next: from, upto: last, side: Side::Ahead, tally: None };
        if from > last || self.tally.is_none() && !lie_apart(filters) {
            *self = ahead;
            return;
        }
        let start = if self.side == Side::Behind { 0 } else { from };
        let tally = self.tally.get_or_insert_with(|| Box::new(Tally { scan: SubjectScan::default(), from: start }));
        let scanned = stream.scan_counts(&mut tally.scan, filters, tally.from, &mut self.matching);
        // Consumers do not hear of messages that go because they are consumed, and lost ones still count on their subjects.
        let is_behind_shorter = || {
            draft.config().retention == Retention::Limits
                && draft.consumed().is_none()
                && stream.lost() == 0
                && stream.readable_from(from) > stream.readable_from(0) / 2
        };
        let matching = self.matching;
        *self = match (scanned, self.side) {
            (Scanned::Paused, _) => return,
            (Scanned::All, side @ Side::Behind) => {
                Self { matching, next: stream.first_seq(), upto: from - 1, side, tally: None }
            }
            (Scanned::All, _) => Self { matching, next: last + 1, ..ahead },
            (Scanned::Stopped, Side::Shorter) if is_behind_shorter() => Self { side: Side::Behind, ..Self::default() },
            (Scanned::Stopped, _) => ahead,
        };
    }

    /// What takes the place of a count that has been spoilt. Limits remove the oldest messages all the time, so one behind
    /// the consumer might never end.
    fn again() -> Self {
        Self { side: Side::Ahead, ..Self::default() }
    }
}

/// Whether the filters begin differently. Then no subject counts twice, and none is looked at twice.
fn lie_apart(filters: &[String]) -> bool {
    let mut prefixes: Vec<_> = filters.iter().map(|filter| literal_prefix(filter.as_bytes())).collect();
    prefixes.sort_unstable();
    prefixes.windows(2).all(|pair| !pair[1].starts_with(pair[0]))
}

impl Reader<'_> {
    /// Counts on. Returns whether the number is known.
    pub(in crate::storage::store) fn counted(&mut self, key: ConsumerKey) -> bool {
        let (mut budget, meter) = (COUNT_SLICE, WorkMeter::start());
        loop {
            let Some(slot) = self.streams.slot_mut(key.stream) else { return false };
            let Some(entry) = slot.consumers.get_mut(&key.number) else { return false };
            let Some(count) = &mut entry.count else { return true };
            if count.next == 0 {
                let consumer = &entry.consumer;
                count.ask_subjects(&slot.stream, &slot.draft, &consumer.config().filters, consumer.next_seq());
                if count.next == 0 {
                    self.streams.wake_consumer(key);
                    return false;
                }
            }
            let (next, upto) = (count.next, count.upto);
            let lookup = if next > upto { Lookup::None } else { slot.stream.next(next) };
            let block = match lookup {
                Lookup::Found { block, .. } | Lookup::Read(block) if block.from <= upto => block,
                _ => {
                    let total = count.matching + entry.consumer.each_left() as u64;
                    entry.consumer.set_num_pending(total);
                    entry.count = None;
                    self.agenda.has_found = true;
                    return true;
                }
            };
            if budget == 0 || meter.is_step_done() {
                self.streams.wake_consumer(key);
                return false;
            }
            budget -= 1;
            let near = entry.current.clone();
            match self.select_for(key, &block) {
                Indexed::Known(selected) => {
                    let matching =
                        self.streams.stream(key.stream).map_or(0, |stream| selected.count(stream, next..=upto));
                    self.streams.count_on(key, Some(matching), upto.min(*selected.span.end()) + 1);
                    continue;
                }
                Indexed::Wait => return false,
                Indexed::Unknown => {}
            }
            let run = match self.fetch(key.stream, block.from, block.position, near.as_ref(), Wake::Consumer(key)) {
                Fetched::Wait(_) => return false,
                Fetched::Lost(lost) => {
                    self.streams.count_on(key, None, lost.unwrap_or(block.from) + 1);
                    continue;
                }
                Fetched::Run(run) => run,
            };
            let Some(slot) = self.streams.slot(key.stream) else { return false };
            let Some(entry) = slot.consumers.get(&key.number) else { return false };
            let (mut matching, mut looked_upto) = (0, run.last_seq.max(block.from));
            for index in run.index_of(block.from).. {
                let Some((message, _)) = run.get(index).filter(|(message, _)| message.seq <= upto) else { break };
                entry.count_look(message.subject);
                matching += u64::from(slot.stream.is_live(message.seq) && entry.wants(message.subject));
                if meter.is_step_done() {
                    looked_upto = message.seq;
                    break;
                }
            }
            self.streams.count_on(key, Some(matching), looked_upto + 1);
            self.streams.keep_current(key, run);
        }
    }

    /// Messages can be read now: consumers that want them hear of it.
    pub(in crate::storage::store) fn count_placed(&mut self, run: &PlacedRun) {
        let of = run.stream;
        if self.streams.slot(of).is_some_and(|slot| slot.audience.is_selective()) {
            let fetched = self.fetch(of, run.first_seq, Some(run.position), None, Wake::Stream(of));
            let Some(slot) = self.streams.slot_mut(of) else { return };
            let mut concerned = Numbers::new();
            if let Fetched::Run(decoded) = fetched {
                let mut crowds = Crowds::default();
                for index in decoded.index_of(run.first_seq).. {
                    let Some((message, _)) = decoded.get(index) else { break };
                    if slot.stream.is_live(message.seq) {
                        slot.count_one((message.seq, message.subject), &mut crowds, &mut concerned);
                    }
                }
                slot.count_crowds(crowds, &mut concerned);
            } else {
                // It was in memory a moment ago; everything is counted again.
                for (number, entry) in &mut slot.consumers {
                    if !entry.consumer.config().filters.is_empty() {
                        entry.count = Some(Count::default());
                        concerned.push(*number);
                    }
                }
            }
            self.streams.wake_these(of, &concerned);
        }
        self.streams.wake_waiting(of);
    }
}

impl Streams {
    /// So many of the messages before `next` match; `None` if those are damaged.
    fn count_on(&mut self, key: ConsumerKey, matching: Option<u64>, next: u64) {
        let Some(count) = self.entry_mut(key).and_then(|entry| entry.count.as_mut()) else { return };
        let matching = match count.side {
            Side::Behind => matching.and_then(|passed| count.matching.checked_sub(passed)),
            Side::Ahead | Side::Shorter => Some(count.matching + matching.unwrap_or(0)),
        };
        *count = matching.map_or_else(Count::again, |matching| Count { matching, next, tally: None, ..*count });
    }
}

impl StreamSlot {
    /// A message can be read from now on: consumers with filters that want it count it, a crowd of them
    /// [later](StreamSlot::count_crowds).
    pub(super) fn count_one<'a>(&mut self, message: Named<'a>, crowds: &mut Crowds<'a>, concerned: &mut Numbers) {
        if let Some(numbers) = crowds.add(self.audience.selecting(message.1), message) {
            self.count_for(&numbers, &[message], concerned);
        }
    }

    pub(super) fn count_crowds(&mut self, crowds: Crowds<'_>, concerned: &mut Numbers) {
        crowds.finish().for_each(|(numbers, messages)| self.count_for(&numbers, &messages, concerned));
    }

    fn count_for(&mut self, numbers: &[u32], messages: &[Named<'_>], concerned: &mut Numbers) {
        for number in numbers {
            let Some(entry) = self.consumers.get_mut(number) else { continue };
            // It may begin behind some.
            let ahead = starting_at(messages, entry.consumer.next_seq());
            match &mut entry.count {
                Some(Count { tally: Some(tally), matching, .. }) => {
                    let filters = &entry.consumer.config().filters;
                    *matching +=
                        ahead.iter().filter(|(seq, subject)| tally.has_counted(filters, subject, *seq)).count() as u64;
                }
                // Behind what is being counted.
                Some(count) if count.next > 0 => count.matching += starting_at(ahead, count.upto + 1).len() as u64,
                Some(_) => {}
                None => entry.consumer.stored(ahead.len() as u64),
            }
            if !ahead.is_empty() && concerned.last() != Some(number) {
                concerned.push(*number);
            }
        }
    }

    /// Messages have gone that the filters of these consumers match.
    pub(super) fn uncount_for(&mut self, numbers: &[u32], messages: &[Named<'_>], counted_upto: u64) {
        for number in numbers {
            let Some(entry) = self.consumers.get_mut(number) else { continue };
            let held = entry.consumer.lowest_held().map_or(&[][..], |lowest| starting_at(messages, lowest));
            held.iter().for_each(|(seq, _)| entry.consumer.removed(*seq, *seq));
            if entry.count.is_none() {
                let ahead = starting_at(messages, entry.consumer.next_seq());
                entry.consumer.unstored(ahead.partition_point(|(seq, _)| *seq <= counted_upto) as u64);
            } else {
                messages.iter().for_each(|(seq, subject)| entry.uncount(subject, *seq, counted_upto));
            }
        }
    }
}

/// Of messages in the order of their numbers.
fn starting_at<'a, 'b>(messages: &'a [Named<'b>], first: u64) -> &'a [Named<'b>] {
    &messages[messages.partition_point(|(seq, _)| *seq < first)..]
}

impl ConsumerSlot {
    /// A message that matches has gone during a count: it was counted if it is new and had been committed.
    fn uncount(&mut self, subject: &[u8], seq: u64, counted_upto: u64) {
        let is_ahead = seq >= self.consumer.next_seq();
        match &mut self.count {
            Some(Count { tally: Some(tally), matching, .. }) => {
                *matching -=
                    u64::from(seq <= counted_upto && tally.has_counted(&self.consumer.config().filters, subject, seq));
            }
            Some(count) if count.next == 0 => {}
            Some(count) if count.side == Side::Behind => {
                count.matching -= u64::from((count.next..=counted_upto).contains(&seq));
            }
            _ if !is_ahead => {}
            Some(count) if seq < count.next || seq > count.upto && seq <= counted_upto => count.matching -= 1,
            _ => {}
        }
    }

    /// The retention of the stream may be another one from now on.
    pub(super) fn stop_counting_behind(&mut self) {
        if self.count.as_ref().is_some_and(|count| count.side == Side::Behind) {
            self.count = Some(Count::again());
        }
    }

    /// Messages have gone whose subjects are not known.
    pub(super) fn uncount_range(&mut self, stream: &Stream, range: &RangeInclusive<u64>) {
        let counted_from = match self.count {
            Some(Count { tally: Some(ref tally), .. }) => tally.from,
            Some(Count { next: 0, .. }) => return,
            Some(Count { side: Side::Behind, next, .. }) => next,
            _ => self.consumer.next_seq(),
        };
        let may_match = |filter: &String| stream.may_have_matched(filter.as_bytes(), range);
        if *range.end() >= counted_from && self.consumer.config().filters.iter().any(may_match) {
            self.count = Some(Count::again());
        }
    }
}
