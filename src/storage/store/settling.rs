//! Settling: a stream does what its limits demand, and is given the details of the messages that it needs for that.

mod lanes;

use std::ops::Range;
use std::sync::Arc;

pub(super) use self::lanes::Lanes;
use super::reads::cache::DecodedRun;
use super::reads::indexed::Indexed;
use super::reads::{Fetched, Pattern, Reader};
use super::{Store, Wake};
use crate::base::clock::Clock;
use crate::base::work::WorkMeter;
use crate::storage::branches::{Branch, reach};
use crate::storage::log::{Detail, StreamId};
use crate::storage::stream::{Block, Settled};

/// Blocks that one settle looks at.
const SETTLE_ROUNDS: usize = 8;

/// A block that is read for details of its messages.
#[derive(Debug)]
pub(super) struct Gathering {
    block: Block,
    /// The next message to be looked at.
    from: u64,
    /// Runs that hold messages of the block, each with the numbers that count.
    runs: Vec<(Range<u64>, Arc<DecodedRun>)>,
    /// One that cannot be read is still in its stream.
    lacks_living: bool,
}

/// What becomes of the [lane](Lanes) of a stream that has one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Lane {
    Kept,
    Left,
}

impl Store {
    /// Whether the publishers of a stream are to wait until its removals have got further. The store takes their messages all
    /// the same: how to slow them down is up to the protocol. A turn follows when the answer may have changed.
    #[inline]
    pub(crate) fn throttles_publishers(&self, now: &Clock, of: StreamId) -> bool {
        self.streams.slot(of).is_some_and(|slot| slot.draft.throttles_publishers_until(now.tick()).is_some())
            && !self.is_closing
    }

    /// The clients are about to be closed.
    pub(crate) fn throttle_publishers_no_more(&mut self) {
        self.is_closing = true;
    }

    /// Lets a stream do what its limits demand.
    pub(super) fn settle(&mut self, now: &Clock, of: StreamId) {
        let was_throttling = self.throttles_publishers(now, of);
        if self.settle_some(now, of) == Lane::Left {
            self.lanes.leave(of);
        }
        let Some(slot) = self.streams.slot(of) else { return };
        match slot.draft.throttles_publishers_until(now.tick()) {
            Some(end) => self.streams.arm_by(Wake::Stream(of), end),
            None => self.agenda.needs_turn |= was_throttling,
        }
    }

    fn settle_some(&mut self, now: &Clock, of: StreamId) -> Lane {
        if let Some(slot) = self.streams.slot_mut(of) {
            slot.dirty = false;
            slot.draft.set_memory_supply(self.memory_supply);
            if slot.is_follower() {
                self.streams.forget_ids_of_follower(now, of);
                return Lane::Left;
            }
        }
        if self.writer().pause_for_room(of) {
            return Lane::Left;
        }
        let was_delayed = self.streams.slot(of).is_some_and(|slot| slot.doubtful.delays_state());
        self.review(now, of);
        self.agenda.has_found |= was_delayed && self.streams.slot(of).is_some_and(|slot| !slot.doubtful.delays_state());
        // Each round has read one block; what is not in memory ends it.
        let meter = WorkMeter::start();
        for _ in (0..SETTLE_ROUNDS).take_while(|_| !meter.is_step_done()) {
            if self.writer().pause_for_room(of) {
                return Lane::Left;
            }
            let Some(settled) =
                self.writer().decide_unasked(now, of, |stream, draft, recorder| draft.settle(stream, now, recorder))
            else {
                return Lane::Left;
            };
            let slot = self.streams.slot_mut(of).expect("it has just settled");
            self.agenda.has_found |= slot.draft.is_settled();
            match settled {
                Settled::Done => {
                    slot.matches.take_if(|_| !slot.draft.is_gathering());
                    let due = slot.draft.on(&slot.stream).next_deadline(now);
                    self.streams.arm(Wake::Stream(of), due);
                    return Lane::Left;
                }
                // It was committed at once.
                Settled::AfterCommit if slot.draft.pending().is_none() => {}
                Settled::AfterCommit => {
                    self.writer().expedite(of);
                    self.streams.arm(Wake::Stream(of), None);
                    return Lane::Left;
                }
                Settled::Again => break,
                Settled::Needs(block) => {
                    if block.position.is_some()
                        && !self.lanes.enter(now.tick(), of, slot.draft.read_load(), self.cache.figures().limit)
                    {
                        // Its accounts are not to take memory while it waits.
                        let shrinks_at = slot.draft.shrinks_at();
                        self.streams.arm(Wake::Stream(of), shrinks_at);
                        self.writer().expedite(of);
                        return Lane::Left;
                    }
                    if !self.supply(now, of, &block) {
                        return Lane::Kept;
                    }
                    self.agenda.has_found = true;
                    let slot = self.streams.existing(of);
                    // A list from an index would have to be made again.
                    if self.lanes.note_block(now.tick(), of, slot.draft.read_load()) && slot.matches.is_none() {
                        self.lanes.leave(of);
                    }
                }
            }
        }
        self.streams.wake(of);
        Lane::Kept
    }

    /// Gives a stream the details that it needs of a block. Returns `false` if it is woken when they may have come.
    fn supply(&mut self, now: &Clock, of: StreamId, block: &Block) -> bool {
        let indexed = match self.supply_matches(now, of, block) {
            Indexed::Unknown => self.supply_oldest(now, of, block),
            answer => answer,
        };
        match indexed {
            Indexed::Known(()) => true,
            Indexed::Wait => false,
            Indexed::Unknown => {
                let Some(gathering) = self.reader().gather(of, block) else {
                    self.tiering().write_off(now, of);
                    return false;
                };
                if gathering.lacks_living {
                    self.watermarking().note_damage_removal(now, of);
                }
                let details = gathering.details();
                self.writer()
                    .decide_unasked(now, of, |stream, draft, recorder| draft.supply(stream, now, details, recorder));
                true
            }
        }
    }
}

impl Reader<'_> {
    /// The runs with the needed messages of a block; `None` if they are being read. What was read before that is kept.
    fn gather(&mut self, of: StreamId, block: &Block) -> Option<Box<Gathering>> {
        let kept = self.streams.slot_mut(of)?.gathering.take();
        let kept = kept.filter(|kept| kept.block == *block);
        let anew = || Box::new(Gathering { block: *block, from: block.from, runs: Vec::new(), lacks_living: false });
        let mut gathering = kept.unwrap_or_else(anew);
        loop {
            let needed = self.streams.slot(of)?.stream.next_needed(gathering.from);
            let Some(seq) = needed.filter(|seq| *seq <= block.upto) else { return Some(gathering) };
            let near = gathering.runs.last().map(|(_, run)| run);
            let pattern = if block.from == block.upto { Pattern::Point } else { Pattern::InOrder };
            match self.fetch_as(pattern, of, seq, block.position, near, Wake::Stream(of)) {
                Fetched::Wait(_) => {
                    self.streams.slot_mut(of)?.gathering = Some(gathering);
                    return None;
                }
                Fetched::Lost(upto) => {
                    let upto = upto.unwrap_or(seq).max(seq);
                    gathering.lacks_living |= self.streams.slot(of)?.stream.live_in(seq..=upto.min(block.upto)) > 0;
                    gathering.from = upto + 1;
                }
                Fetched::Run(run) => {
                    let stream = &self.streams.slot(of)?.stream;
                    // A replica that damage has put back needs messages which cleaning had left out of this run. Each
                    // has to be looked for, so that it is repaired or given up with a record.
                    let lacking = run
                        .gaps_after(seq)
                        .find_map(|gap| stream.next_needed(*gap.start()).filter(|needed| gap.contains(needed)));
                    lacking.into_iter().for_each(|_| reach(Branch::MessageLeftOutOfRun));
                    gathering.from = lacking.unwrap_or(run.last_seq.max(seq) + 1);
                    gathering.runs.push((seq..gathering.from, run));
                }
            }
        }
    }
}

impl Gathering {
    /// Details of the messages of the block. A run may go on far beyond it.
    fn details(&self) -> impl Iterator<Item = Detail<'_>> {
        self.runs.iter().flat_map(|(seqs, run)| {
            let end = seqs.end.min(self.block.upto + 1);
            let messages = (run.index_of(seqs.start)..run.index_of(end)).map_while(|index| run.get(index));
            messages.map(|(message, record_bytes)| Detail::of(&message, record_bytes))
        })
    }
}
