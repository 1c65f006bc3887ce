//! A scrub on request, for a replica whose group is about to give up the copies that could repair it.
//!
//! A *round* serves all requests that came before it, and reads without pauses. It takes the segments with messages of those
//! replicas, and all that a start would replay. Damaged messages are repaired as usual. Two findings need more:
//!
//! - A replica ends before damage in what is replayed. A new checkpoint has to pass that.
//! - A file that a start might not recognise takes its sound messages along. Cleaning has to move those.
//!
//! Another round follows either, as the checkpoint and the copies may have gone to another bad file.

use std::collections::{BTreeMap, BTreeSet};
use std::task::Poll;

use super::check::{SegmentCheck, Verdict};
use crate::base::clock::Clock;
use crate::storage::log::{Log, SegmentNo, StreamId};
use crate::storage::store::reads::Reader;
use crate::storage::store::streams::Streams;

#[derive(Debug, Default)]
pub(crate) struct Verifier {
    /// For the next round.
    requested: BTreeSet<StreamId>,
    round: Option<Round>,
    /// The next round begins when the checkpoint is complete that the last one has asked for.
    awaits_checkpoint: bool,
    /// Replicas that take part in no round until they have left these segments, so that they hold up no others.
    awaiting_cleaning: BTreeMap<StreamId, Vec<SegmentNo>>,
}

#[derive(Debug, Default)]
struct Round {
    replicas: BTreeSet<StreamId>,
    /// Those that are yet to be read.
    segments: BTreeSet<SegmentNo>,
    check: Option<SegmentCheck>,
    unrecognisable: Vec<SegmentNo>,
    needs_checkpoint: bool,
}

impl Verifier {
    /// Begins to read all that a replica needs of the disk.
    pub(crate) fn request(&mut self, of: StreamId) {
        self.awaiting_cleaning.remove(&of);
        self.requested.insert(of);
    }

    /// Whether that is done. What it has found may still [await its repair](super::Repairs::awaits_repair).
    pub(crate) fn poll(&mut self, streams: &Streams, of: StreamId) -> Poll<()> {
        let Self { requested, round, awaiting_cleaning, .. } = &*self;
        match awaiting_cleaning.get(&of) {
            Some(segments) if segments.iter().any(|segment| streams.existing(of).stream.occupies(*segment)) => {}
            Some(_) => self.request(of),
            None if requested.contains(&of) || round.iter().any(|round| round.replicas.contains(&of)) => {}
            None => return Poll::Ready(()),
        }
        Poll::Pending
    }

    pub(super) fn check_mut(&mut self) -> Option<&mut SegmentCheck> {
        self.round.as_mut()?.check.as_mut()
    }

    /// Takes one step, when all suspect segments are examined. Returns whether the next one can follow at once.
    pub(super) fn go_on(&mut self, reader: &mut Reader<'_>, now: &Clock) -> bool {
        let Some(mut round) = self.round.take().or_else(|| self.begin_round(reader.log, reader.streams)) else {
            return false;
        };
        let Some(mut check) = round.check.take().or_else(|| round.segments.pop_first().map(SegmentCheck::new)) else {
            self.end_round(reader.log, reader.streams, round);
            return true;
        };
        let (step, segment) = (check.go_on(reader), check.segment);
        if !check.has_ended() {
            round.check = Some(check);
        } else if let verdict @ (Verdict::Suspect | Verdict::Unrecognisable) = check.end(reader.log, reader.repairs) {
            reader.log.seal_to_clean(now, segment);
            round.needs_checkpoint |= reader.log.is_replayed(segment);
            round.unrecognisable.extend((verdict == Verdict::Unrecognisable).then_some(segment));
        }
        self.round = Some(round);
        step.is_ready()
    }

    fn begin_round(&mut self, log: &Log, streams: &Streams) -> Option<Round> {
        if self.requested.is_empty() || self.awaits_checkpoint && log.owes_checkpoint() {
            return None;
        }
        self.awaiting_cleaning.retain(|of, _| streams.slot(*of).is_some());
        let replicas = std::mem::take(&mut self.requested);
        let streams = replicas.iter().filter_map(|of| streams.stream(*of));
        let replayed = log.segments().map(|it| it.segment).filter(|segment| log.is_replayed(*segment));
        let mut segments = BTreeSet::from_iter(replayed);
        segments.extend(streams.flat_map(|stream| stream.occupied()).map(|(segment, _)| segment));
        Some(Round { replicas, segments, ..Round::default() })
    }

    fn end_round(&mut self, log: &mut Log, streams: &Streams, round: Round) {
        let Round { replicas, unrecognisable, needs_checkpoint, .. } = round;
        self.awaits_checkpoint = needs_checkpoint;
        if needs_checkpoint {
            log.request_checkpoint();
        } else if unrecognisable.is_empty() {
            return;
        }
        for (of, slot) in replicas.into_iter().filter_map(|of| Some((of, streams.slot(of)?))) {
            let occupied = unrecognisable.iter().copied().filter(|segment| slot.stream.occupies(*segment));
            self.awaiting_cleaning.insert(of, occupied.collect());
        }
    }
}
