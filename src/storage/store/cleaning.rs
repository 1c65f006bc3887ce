//! Cleaning: what is still needed of old segments is written again, sorted by stream, and compressed where a stream asks
//! for that.
//!
//! A segment *has* to be cleaned when enough of it is garbage, or something in it is to be erased: the log chooses those.
//! Cleaning is *optional* where order or compression is the only gain: `survey.rs` finds those segments, and `pace.rs`
//! says when there is time for them. Messages are moved in one way for both: `source.rs` reads the segment, `window.rs`
//! gathers its runs, and `moving.rs` appends them.

mod moving;
mod pace;
pub(super) mod source;
mod survey;
mod window;

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use self::pace::{Load, Meter};
use self::source::Source;
use self::survey::{Gain, Survey};
use self::window::Window;
use super::Store;
use super::agenda::Agenda;
use super::checkpoint::Checkpoints;
use super::commits::Commits;
use super::format_state::FormatState;
use super::reads::{Reader, Reads};
use super::replica::Replicas;
use super::scrub::Scrub;
use super::streams::Streams;
use crate::base::clock::{Clock, Tick};
use crate::storage::log::clean::Candidate;
use crate::storage::log::format::codec::Compressor;
use crate::storage::log::{Background, Durable, Log, Outcome, Pending, PlacedRun, RequestId, SegmentNo, StreamId};

/// Segments without messages that one turn retires while the disk is full.
const RETIRED_AT_ONCE: usize = 16;
/// Bytes that a step finds room for before it begins.
const STEP_ROOM_BYTES: u64 = 512 << 10;
/// After a failure, the format is raised again so much later.
const RAISE_RETRY_NS: i64 = 10_000_000_000;

/// Cleans one segment after the other, at a bounded rate.
#[derive(Debug, Default)]
pub(crate) struct Cleaner {
    bytes_per_second: u64,
    not_before: Tick,
    /// Optional work is put off until then.
    resume_at: Option<Tick>,
    work: Option<Work>,
    /// Its last step was of a segment that has to be cleaned.
    is_reclaiming: bool,
    /// Runs whose copies are not flushed yet.
    copies: Vec<(Pending, StreamId, RangeInclusive<u64>)>,
    /// Messages in those runs that a replica has erased meanwhile.
    erased_copies: Vec<(StreamId, RangeInclusive<u64>)>,
    survey: Survey,
    meter: Meter,
    /// Whether compressed runs are allowed. Earlier versions would take them for damage.
    format: FormatState,
}

/// The cleaner during one turn.
pub(super) struct Cleaning<'a> {
    cleaner: &'a mut Cleaner,
    reader: Reader<'a>,
    replicas: &'a mut Replicas,
    commits: &'a Commits,
    checkpoints: &'a Checkpoints,
    scrub: &'a Scrub,
}

#[derive(Debug)]
struct Work {
    segment: SegmentNo,
    /// Bytes of messages that were to be moved when it began.
    live: u64,
    is_optional: bool,
    phase: Phase,
    source: Source,
    window: Window,
    compressor: Compressor,
    /// The last message that was moved.
    moved: Pending,
    /// Messages in parts that were moved: each of their parts is met.
    in_parts: BTreeSet<(StreamId, u64)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// A sample is gathered, which tells whether compressing is worth a copy.
    Sample,
    Gather,
    Append,
    Retire,
    Done,
}

impl Work {
    fn new(Candidate { segment, live }: Candidate, phase: Phase, is_optional: bool, source: Source) -> Self {
        Self {
            segment,
            live,
            is_optional,
            phase,
            source,
            window: Window::default(),
            compressor: Compressor::default(),
            moved: Pending::NONE,
            in_parts: BTreeSet::new(),
        }
    }
}

impl Cleaner {
    pub(super) fn new(bytes_per_second: u64) -> Self {
        Self { bytes_per_second, not_before: Tick::MIN, ..Self::default() }
    }

    /// What was moved may be flushed now.
    pub(super) fn flushed(&mut self, agenda: &mut Agenda, proof: &Durable) {
        agenda.is_cleaner_awake = true;
        if self.copies.is_empty() {
            self.erased_copies.clear();
        }
        self.copies.retain(|(pending, ..)| !proof.covers(*pending));
    }

    /// Takes the outcome of a request. Returns whether that was one of its own.
    pub(super) fn completed(&mut self, agenda: &mut Agenda, now: &Clock, id: RequestId, outcome: &Outcome) -> bool {
        let is_read = self.work.as_mut().is_some_and(|work| work.source.completed(id, outcome));
        let is_own = is_read || self.format.completed(id, outcome, now.tick() + RAISE_RETRY_NS);
        agenda.is_cleaner_awake |= is_own;
        is_own
    }

    /// The flush that gives a message its new place, if it is being moved.
    pub(super) fn moving(&self, of: StreamId, seq: u64) -> Option<Pending> {
        let copy = self.copies.iter().find(|(_, stream, seqs)| *stream == of && seqs.contains(&seq));
        copy.map(|(pending, ..)| *pending)
    }

    /// Messages have been appended again.
    pub(super) fn note_copy(&mut self, pending: Pending, of: StreamId, seqs: RangeInclusive<u64>) {
        self.copies.push((pending, of, seqs));
    }

    /// Messages are erased, and with them the copies that may be on their way.
    pub(super) fn erase_copies(&mut self, of: StreamId, seqs: RangeInclusive<u64>) {
        if self.copies.iter().any(|(_, stream, moved)| *stream == of && overlap(moved, &seqs)) {
            self.erased_copies.push((of, seqs));
        }
    }

    /// Whether a moved run that is flushed now holds such a copy.
    pub(super) fn holds_erased(&self, run: &PlacedRun) -> bool {
        let is_in = |(of, seqs): &(StreamId, _)| *of == run.stream && overlap(&(run.first_seq..=run.last_seq), seqs);
        run.moved_from.is_some() && self.erased_copies.iter().any(is_in)
    }

    /// When it goes on, if it has anything to do.
    pub(super) fn deadline(&self, agenda: &Agenda) -> Option<Tick> {
        if agenda.is_cleaner_awake { Some(self.not_before) } else { self.resume_at }
    }

    /// Whether it has work that it has not put off, or has yet to look for some.
    pub(super) fn is_cleaning(&self, agenda: &Agenda) -> bool {
        agenda.is_cleaner_awake || self.work.is_some() && self.resume_at.is_none()
    }

    /// Whether cleaning gains space. Nobody is left waiting for a read that keeps failing.
    pub(super) fn is_reclaiming(&self, reads: &Reads, checkpoints: &Checkpoints) -> bool {
        self.is_reclaiming && !checkpoints.is_stopping() && reads.next_retry().is_none()
    }

    /// Whether it is moving messages for order or compression alone.
    #[cfg(test)]
    pub(crate) fn is_sorting(&self) -> bool {
        self.work.as_ref().is_some_and(|work| work.is_optional && !work.moved.is_none())
    }
}

fn overlap(one: &RangeInclusive<u64>, other: &RangeInclusive<u64>) -> bool {
    one.start() <= other.end() && other.start() <= one.end()
}

impl Store {
    pub(super) fn cleaning(&mut self) -> Cleaning<'_> {
        let Self {
            cleaner, replicas, commits, checkpoints, scrub, reads, cache, repairs, log, streams, agenda, ..
        } = self;
        let reader = Reader { reads, cache, repairs, log, streams, agenda };
        Cleaning { cleaner, reader, replicas, commits, checkpoints, scrub }
    }

    /// Says whether cleaning compresses the messages of a stream. What is compressed already stays so: it could need
    /// many times its space.
    ///
    /// This is not recorded, as earlier versions would take a configuration with it for damaged. The protocol has it in its
    /// own, and says it again after each opening.
    pub(crate) fn set_compression(&mut self, of: StreamId, compresses: bool) {
        let Some(slot) = self.streams.slot_mut(of) else { return };
        let is_new = !std::mem::replace(&mut slot.compresses, compresses) && compresses;
        if is_new && slot.stream.occupied().next().is_some() {
            self.cleaner.survey.begin_again();
            self.agenda.is_cleaner_awake = true;
        }
    }

    /// Has every segment cleaned, whatever that gains. Returns the newest of them.
    #[cfg(test)]
    pub(crate) fn clean_all(&mut self, now: &Clock) -> Option<SegmentNo> {
        let segments = self.log.segments().map(|open| open.segment).collect::<Vec<_>>();
        self.log.erase(now, &segments);
        self.log.begin_erasing(now);
        segments.last().copied()
    }
}

impl Cleaning<'_> {
    /// Cleans on, for one step, if it is time to.
    ///
    /// A segment is cleaned in four stages, and each waits for the one before:
    ///
    /// 1. Every message in it that is needed is appended again at the end of the log.
    /// 2. Those copies are flushed. If the file were given away before, a power cut would leave a message in neither
    ///    place: its old one overwritten, its new one never written.
    /// 3. Readers that [hold](super::Hold) messages at their old places have finished. Other segments are cleaned
    ///    meanwhile. A full disk does not wait for them.
    /// 4. The segment is retired. The log uses its file again when what was appended before that is flushed.
    pub(super) fn clean(&mut self, now: &Clock) {
        let was_reclaiming = self.cleaner.is_reclaiming;
        self.clean_step(now);
        // A full disk may have room for two checkpoints only, and those free what was retired before them.
        for _ in 1..RETIRED_AT_ONCE {
            if !self.reader.log.is_full() || !self.reader.agenda.is_cleaner_awake || self.cleaner.work.is_some() {
                break;
            }
            self.clean_step(now);
        }
        // A checkpoint may have waited, and gets its turn.
        self.reader.agenda.is_cleaner_awake |=
            was_reclaiming && !self.cleaner.is_reclaiming && self.reader.log.is_full();
        self.reader.log.pace_publishers(now, self.cleaner.is_reclaiming(self.reader.reads, self.checkpoints));
    }

    fn clean_step(&mut self, now: &Clock) {
        self.reader.agenda.is_cleaner_awake |=
            self.reader.reads.leases.take_ended() || self.cleaner.resume_at.is_some_and(|at| at <= now.tick());
        if !self.reader.agenda.is_cleaner_awake
            || now.tick() < self.cleaner.not_before
            || self.checkpoints.is_stopping()
        {
            return;
        }
        (self.cleaner.resume_at, self.cleaner.is_reclaiming) = (None, false);
        let load = self.cleaner.meter.load(now, self.reader.log);
        let Some(mut work) = self.next_work(now, load) else { return };
        // Copies take space before they give any back.
        if work.phase != Phase::Retire && self.reader.log.movable_from()(work.segment) < work.live.min(STEP_ROOM_BYTES)
        {
            // Another segment may need less, or nothing at all.
            return;
        }
        self.cleaner.is_reclaiming = !work.is_optional;
        let bytes = match work.phase {
            Phase::Sample | Phase::Gather => self.gather_runs(&mut work),
            Phase::Append => self.append_runs(now, &mut work),
            Phase::Retire | Phase::Done => {
                self.retire(&mut work, load);
                0
            }
        };
        if work.is_optional || !self.reader.log.is_short_of_space() {
            let misses = self.reader.cache.figures().misses;
            let pace = if work.is_optional { self.cleaner.meter.with_readers(now, load, misses) } else { load };
            let paused_until = now.tick() + pace.pause_ns(bytes, self.cleaner.bytes_per_second, work.is_optional);
            // A log that makes garbage has to keep up with it.
            let yields = work.is_optional || load == Load::Idle && self.reader.log.can_cleaning_wait(work.segment);
            let due = self.reader.log.charge_background(now.tick(), Background::Upkeep, if yields { bytes } else { 0 });
            self.cleaner.not_before = due.max(paused_until);
        }
        self.cleaner.work = (work.phase != Phase::Done).then_some(work);
    }

    fn is_held(&self, segment: SegmentNo) -> bool {
        self.replicas.pins(segment) || !self.reader.log.is_full() && self.reader.reads.leases.keep(segment)
    }

    /// What to take a step of now.
    fn next_work(&mut self, now: &Clock, load: Load) -> Option<Work> {
        let work = self.cleaner.work.take().filter(|work| work.phase != Phase::Retire || !self.is_held(work.segment));
        let work = work.filter(|work| !work.is_optional || !self.reader.log.is_full());
        if work.as_ref().is_some_and(|work| !work.is_optional) {
            return work;
        }
        // The garbage that optional work leaves in its segment is no reason to hurry it.
        let begun = work.as_ref().map(|work| work.segment).filter(|segment| !self.reader.log.is_to_be_erased(*segment));
        let candidate = self.reader.log.cleaning_candidate(|segment| Some(segment) == begun || self.is_held(segment));
        match (work, candidate) {
            // A segment is not left half moved.
            (Some(work), Some(_)) => Some(Work { is_optional: false, ..work }),
            (None, Some(candidate)) => {
                let phase =
                    if self.reader.streams.is_occupied(candidate.segment) { Phase::Gather } else { Phase::Retire };
                Some(Work::new(candidate, phase, false, self.source(candidate.segment)))
            }
            (Some(work), None) if load == Load::Heavy => {
                self.cleaner.work = Some(work);
                self.put_off(now.tick() + pace::PERIOD_NS);
                None
            }
            (Some(work), None) => Some(work),
            (None, None) => self.next_optional(now, load).map(|(candidate, gain)| {
                let phase = if gain == Gain::Order { Phase::Gather } else { Phase::Sample };
                Work::new(candidate, phase, true, self.source(candidate.segment))
            }),
        }
    }

    fn source(&self, segment: SegmentNo) -> Source {
        Source::new(segment, self.scrub.may_discard_damage(self.reader.streams, self.reader.repairs))
    }

    fn retire(&mut self, work: &mut Work, load: Load) {
        if !self.commits.is_flushed(work.moved) {
            if load == Load::Idle || self.reader.log.awaits_cleaning() || self.reader.log.is_full() {
                // There is no commit to ride along with.
                self.reader.log.expedite(work.moved);
            }
            self.reader.agenda.is_cleaner_awake = false;
            return;
        }
        work.phase = Phase::Done;
        self.reader.streams.let_replicas_leave(self.reader.log, work.segment);
        if self.reader.streams.is_occupied(work.segment) {
            // Something is left that could not be moved, such as a message that is damaged.
            if self.reader.streams.next_replicated_segment(work.segment) == Some(work.segment) {
                self.reader.repairs.suspect(work.segment, false);
            }
            return self.reader.log.not_worth_cleaning(work.segment);
        }
        self.reader.reads.leases.revoke(work.segment);
        self.reader.log.retire(work.segment);
        self.reader.log.note_cleaned(Candidate { segment: work.segment, live: work.live });
        // That takes the disk once more, which a log cannot spare that has to keep up.
        if !work.moved.is_none() && (work.is_optional || load == Load::Idle) {
            self.reader.log.erase_originals(work.segment);
        }
        // Nobody is going to look there.
        self.reader.cache.forget(work.segment);
    }

    fn put_off(&mut self, until: Tick) {
        (self.reader.agenda.is_cleaner_awake, self.cleaner.resume_at) = (false, Some(until));
    }
}

impl Streams {
    /// A replica that has ended before damage takes the moved runs behind that, which lack what was removed in between. When
    /// it has removed those messages too, they still count in the segment. Only a stream without a group waits for such a
    /// message to become readable again.
    fn let_replicas_leave(&mut self, log: &mut Log, segment: SegmentNo) {
        let replicas = self.iter().filter(|(_, slot)| slot.has_group() && slot.stream.occupies(segment));
        for of in Vec::from_iter(replicas.map(|(of, _)| *of)) {
            let (stream, _, mut observer) = self.observe(log, of).expect("it was just listed");
            stream.leave_if_unneeded(segment, &mut observer);
        }
    }

    fn is_occupied(&self, segment: SegmentNo) -> bool {
        self.slots().any(|slot| slot.stream.occupies(segment))
    }
}
