//! The scrub: finds damage in the messages of replicas before a reader does, while other replicas still have them.
//!
//! A *pass* reads each segment with such messages from end to end, slowly and past the cache, and verifies all checksums.
//! That tells whether something is wrong with a segment, but not what is missing. So a suspect segment is *examined*: each
//! message that a replica has there is looked for, and [wanted](super::replica::repair) if it is not found. Segments in
//! which a reader or cleaning has missed something are examined too.
//!
//! A segment with damage is then cleaned and overwritten, like one with an erased message: no later start depends on it,
//! and no damaged copy outlasts an erasure.

mod check;
mod verification;

use std::collections::BTreeSet;
use std::ops::Bound;
use std::task::Poll;

use self::check::SegmentCheck;
use self::verification::Verifier;
use super::reads::{Fetched, Reader};
use super::replica::repair::Repairs;
use super::streams::Streams;
use super::{FileOf, Notice, Store, StreamSlot, Wake};
use crate::base::clock::{Clock, Tick};
use crate::storage::log::{Background, Outcome, RequestId, SegmentNo, StreamId};
use crate::storage::stream::Stream;

const SECOND_NS: i64 = 1_000_000_000;
/// Runs that one turn examines.
const STEP_RUNS: usize = 64;
/// A pause is so many times as long as the pass before it, within its bounds.
const PAUSE_PER_PASS: i64 = 10;
const PAUSE_NS_MAX: i64 = 24 * 3600 * SECOND_NS;

/// The pace of the scrub.
#[derive(Clone, Copy, Debug)]
pub struct Scrubbing {
    /// What a pass reads.
    pub bytes_per_second: u64,
    /// The least time between two passes.
    pub pause_ns: i64,
}

impl Default for Scrubbing {
    fn default() -> Self {
        Self { bytes_per_second: 4 << 20, pause_ns: 600 * SECOND_NS }
    }
}

#[derive(Debug)]
pub(crate) struct Scrub {
    pace: Scrubbing,
    /// When a pass begins or goes on. `None` in a store without replicas.
    due: Option<Tick>,
    pass: Option<Pass>,
    /// How far the examination of a suspect segment has come.
    examined: Option<(SegmentNo, StreamId, u64)>,
    /// Segments that are examined and damaged.
    damaged: BTreeSet<SegmentNo>,
    pub(crate) verifier: Verifier,
}

#[derive(Debug)]
struct Pass {
    began: Tick,
    check: SegmentCheck,
    /// Later segments are left to the next pass, or that of a busy log would never end.
    last: SegmentNo,
}

impl Scrub {
    pub(super) fn new(pace: Scrubbing) -> Self {
        Self { pace, due: None, pass: None, examined: None, damaged: BTreeSet::new(), verifier: Verifier::default() }
    }

    /// The store has a replica.
    pub(super) fn start(&mut self, now: Tick) {
        self.due.get_or_insert(now);
    }

    /// Takes the outcome of a request. Returns whether that was its read.
    pub(super) fn completed(&mut self, id: RequestId, outcome: &Outcome) -> bool {
        let mut checks = self.pass.iter_mut().map(|pass| &mut pass.check).chain(self.verifier.check_mut());
        checks.any(|check| check.completed(id, outcome))
    }

    pub(super) fn is_started(&self) -> bool {
        self.due.is_some()
    }

    /// Goes on for one turn. Returns when it wants the next, unless a read is going to bring that.
    fn turn(&mut self, reader: &mut Reader<'_>, now: &Clock) -> Option<Tick> {
        let due = self.due?;
        self.replace_damaged(reader, now);
        if let Some((first, _)) = reader.repairs.suspects.first_key_value() {
            let segment = self.examined.map_or(*first, |(segment, ..)| segment);
            return self.examine(reader, segment).is_ready().then_some(now.tick());
        }
        if self.verifier.go_on(reader, now) {
            return Some(now.tick());
        }
        if due <= now.tick() && self.go_on_with_pass(reader, now.tick()).is_pending() {
            return None;
        }
        if reader.repairs.suspects.is_empty() { self.due } else { Some(now.tick()) }
    }

    fn go_on_with_pass(&mut self, reader: &mut Reader<'_>, now: Tick) -> Poll<()> {
        let Some(mut pass) = self.pass.take() else {
            let last = reader.log.segments().last().map_or(SegmentNo(0), |newest| newest.segment);
            self.pass_on(reader.streams, now, now, SegmentNo(0), last);
            return Poll::Ready(());
        };
        let step = pass.check.go_on(reader).map(|bytes| {
            let pause_ns = bytes as u64 * SECOND_NS as u64 / self.pace.bytes_per_second.max(1);
            self.due = Some(reader.log.charge_background(now, Background::Upkeep, bytes).max(now + pause_ns as i64));
        });
        if pass.check.has_ended() {
            pass.check.end(reader.log, reader.repairs);
            self.pass_on(reader.streams, now, pass.began, SegmentNo(pass.check.segment.0 + 1), pass.last);
        } else {
            self.pass = Some(pass);
        }
        step
    }

    /// Takes the next segment of a pass, or ends that.
    fn pass_on(&mut self, streams: &Streams, now: Tick, began: Tick, from: SegmentNo, last: SegmentNo) {
        match streams.next_replicated_segment(from).filter(|segment| *segment <= last) {
            Some(segment) => self.pass = Some(Pass { began, check: SegmentCheck::new(segment), last }),
            None => {
                let pause_ns = ((now - began) * PAUSE_PER_PASS).min(PAUSE_NS_MAX).max(self.pace.pause_ns);
                let has_replicas = streams.replicated(None).next().is_some();
                self.due = has_replicas.then(|| now + pause_ns);
            }
        }
    }

    fn examine(&mut self, reader: &mut Reader<'_>, segment: SegmentNo) -> Poll<()> {
        if self.examined.is_none() {
            // What was read or written before the damage would hide it.
            reader.cache.forget(segment);
        }
        for _ in 0..STEP_RUNS {
            let at = self.examined.map(|(_, of, from)| (of, from));
            let next = reader.streams.replicated(at.map(|(of, _)| of)).find_map(|stream| {
                let of = stream.stream_id();
                let seq = stream.next_in(segment, at.filter(|(at, _)| *at == of).map_or(0, |(_, from)| from))?;
                Some((of, seq, stream.place_of(seq)?, stream.last_of_entry(seq)))
            });
            let Some((of, seq, position, last_of_entry)) = next else {
                self.examined = None;
                if reader.repairs.suspects.remove(&segment) == Some(true) {
                    self.damaged.insert(segment);
                }
                break;
            };
            self.examined = Some((segment, of, seq));
            let last = match reader.look_for(of, seq, position, None, Wake::Cleaner) {
                Fetched::Wait(_) => return Poll::Pending,
                Fetched::Run(run) => run.last_seq.min(last_of_entry),
                Fetched::Lost(last) => last.unwrap_or(seq),
            };
            self.examined = Some((segment, of, last.max(seq) + 1));
        }
        Poll::Ready(())
    }

    /// Whether a segment may be overwritten of which not all can be read.
    pub(super) fn may_discard_damage(&self, streams: &Streams, repairs: &Repairs) -> bool {
        // A stream without a group may have had messages there that opening has missed, and that only this file has.
        let is_plain = |slot: &StreamSlot| slot.replica.is_none() && !slot.stream.config().is_memory();
        self.due.is_some() && !(repairs.was_damaged && streams.slots().any(is_plain))
    }

    fn replace_damaged(&mut self, reader: &mut Reader<'_>, now: &Clock) {
        // Another start would have to find those again.
        if self.damaged.is_empty() || !reader.repairs.stranded.is_empty() {
            return;
        }
        let may_discard = self.may_discard_damage(reader.streams, reader.repairs);
        for segment in std::mem::take(&mut self.damaged) {
            if may_discard && reader.log.is_in_service(segment) && !reader.log.is_to_be_erased(segment) {
                reader.agenda.notices.push(Notice::Replacing { file: FileOf::new(reader.log, segment) });
                reader.log.erase(now, &[segment]);
            }
        }
    }
}

impl Store {
    /// See [`Scrub::turn`].
    pub(super) fn go_on_scrubbing(&mut self, now: &Clock) -> Option<Tick> {
        let Self { scrub, reads, cache, repairs, log, streams, agenda, .. } = self;
        scrub.turn(&mut Reader { reads, cache, repairs, log, streams, agenda }, now)
    }
}

impl Streams {
    fn replicated(&self, from: Option<StreamId>) -> impl Iterator<Item = &Stream> {
        let slots = self.iter_from(from.map_or(Bound::Unbounded, Bound::Included));
        slots.filter(|(_, slot)| slot.has_group()).map(|(_, slot)| &slot.stream)
    }

    /// The first segment from this one on in which a replica has messages.
    pub(super) fn next_replicated_segment(&self, from: SegmentNo) -> Option<SegmentNo> {
        self.replicated(None).filter_map(|stream| Some(stream.shares_from(from).first()?.segment)).min()
    }
}
