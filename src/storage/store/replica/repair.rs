//! Repair: an applied message that cannot be read here is fetched from another replica.
//!
//! A committed number never changes its message, so any replica that has applied it can *supply* it, whoever leads. The
//! copy is appended as a moved run: the stream, checkpoints and recovery treat it as they do the work of cleaning.
//!
//! Until the copy is flushed the message is *wanted*. It stays in the stream, and its readers wait as they do for the disk.
//! What is wanted is not recorded: after a restart, readers and the [scrub](crate::storage::store::scrub) find it again.
//!
//! Whom to ask, and when to [give up](Store::give_up), is decided by [`crate::storage::replication`].

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::Arc;

use bytes::Bytes;

use super::applying::UNREACHABLE_INDEX;
use super::entry::{Body, BodyBuilder};
use super::stranded::Stranded;
use crate::base::clock::Clock;
use crate::storage::log::log::Moved;
use crate::storage::log::{
    Log, Message, PlacedRun, Position, SegmentNo, SpaceClass, StreamId, fragments, needs_fragments,
};
use crate::storage::store::agenda::Agenda;
use crate::storage::store::cleaning::Cleaner;
use crate::storage::store::reads::cache::DecodedRun;
use crate::storage::store::reads::{Fetched, Pattern, Reader};
use crate::storage::store::streams::Streams;
use crate::storage::store::{Notice, Store, Wake};
use crate::storage::stream::index::seqs::Seqs;

/// A supply takes no further message when it has so many bytes.
const SUPPLY_BYTES: usize = 256 << 10;

/// Counts of messages of replicas, since the store was opened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RepairFigures {
    /// Those that are known to be unreadable now.
    pub damaged: u64,
    /// Those that were written again.
    pub repaired: u64,
    /// Those that this store has removed as leader, because no replica could read them.
    pub lost: u64,
}

/// What a replica has of some messages that another one wants. It speaks of the first of them, and of as many more as it can.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Supply {
    /// As the data of an entry.
    Messages(Bytes),
    /// Those up to this number are damaged here too, or have gone.
    Lacking(u64),
    /// It has not applied them.
    Behind,
}

/// A [`Supply`] while it is read.
#[derive(Debug)]
pub struct Supplying {
    of: StreamId,
    /// The numbers that are left.
    seqs: RangeInclusive<u64>,
    messages: BodyBuilder,
    near: Option<Arc<DecodedRun>>,
}

/// The damage of a store's replicas.
#[derive(Debug, Default)]
pub(crate) struct Repairs {
    /// Opening has found damage.
    pub(in crate::storage::store) was_damaged: bool,
    pub(crate) stranded: Stranded,
    /// Segments to be examined, and whether each is known to have damage. Only a store with replicas has any.
    pub(in crate::storage::store) suspects: BTreeMap<SegmentNo, bool>,
    streams: BTreeMap<StreamId, Damage>,
    /// How often more has become wanted.
    findings: u64,
    /// The message that a reader has last waited for.
    awaited: Option<(StreamId, u64)>,
    repaired: u64,
    lost: u64,
}

/// Says which messages to ask for, and appends their copies.
pub(crate) struct Repairer<'a> {
    repairs: &'a mut Repairs,
    cleaner: &'a mut Cleaner,
    log: &'a mut Log,
    streams: &'a mut Streams,
    agenda: &'a mut Agenda,
}

#[derive(Debug, Default)]
struct Damage {
    /// It may include numbers that have no message.
    wanted: Seqs,
    /// Those of them whose copies are appended.
    arriving: Seqs,
    waiters: BTreeSet<Wake>,
    /// The message that the operator was last told of.
    reported: Option<u64>,
    repaired: u64,
}

impl Supplying {
    /// Begins to answer a replica that wants these messages.
    #[must_use]
    pub fn new(of: StreamId, seqs: RangeInclusive<u64>) -> Self {
        Self { of, seqs, messages: BodyBuilder::default(), near: None }
    }

    /// Goes on with an answer. `None` while something is being read or written: ask again after the next turn.
    pub(crate) fn go_on(&mut self, reader: &mut Reader<'_>) -> Option<Supply> {
        while self.messages.bytes() < SUPPLY_BYTES && !self.seqs.is_empty() {
            match self.supply_next(reader) {
                Ok(()) => {}
                Err(None) => return None,
                Err(_) if self.messages.count() > 0 => break,
                Err(answer) => return answer,
            }
        }
        Some(Supply::Messages(self.messages.finish()))
    }

    /// Adds a message, or says what to answer for it.
    fn supply_next(&mut self, reader: &mut Reader<'_>) -> Result<(), Option<Supply>> {
        let Self { of, seqs, messages, near } = self;
        let (from, upto) = (*seqs.start(), *seqs.end());
        // One that has given numbers which its group has not may have other messages under them.
        let is_faithful =
            reader.streams.replica(*of).is_some_and(|replica| replica.awaits_transfer != Some(UNREACHABLE_INDEX));
        let slot = reader.streams.slot(*of).filter(|slot| is_faithful && !slot.stream.config().is_memory());
        let stream = &slot.ok_or(Some(Supply::Behind))?.stream;
        if from > stream.last_seq() {
            return Err(Some(
                reader.repairs.stranded.committed_with(*of, from).cloned().map_or(Supply::Behind, Supply::Messages),
            ));
        }
        let seq = stream.next_needed(from).unwrap_or(stream.last_seq() + 1);
        if seq > upto || seq > stream.last_seq() || seq > from && messages.count() == 0 {
            return Err(Some(Supply::Lacking(upto.min(seq - 1))));
        }
        let position = stream.place_of(seq).ok_or(Some(Supply::Behind))?;
        if near.as_ref().is_none_or(|run| run.find(seq).is_none()) {
            match reader.fetch_here(Pattern::InOrder, *of, seq, position, near.as_ref(), Wake::Cleaner) {
                Fetched::Run(run) => *near = Some(run),
                Fetched::Wait(_) => return Err(None),
                Fetched::Lost(_) if reader.repairs.is_arriving(*of, seq) => return Err(None),
                Fetched::Lost(last) => {
                    let arriving = reader.repairs.streams.get(of).and_then(|damage| damage.arriving.next_present(seq));
                    let last = last.unwrap_or(seq).min(arriving.map_or(upto, |arriving| upto.min(arriving - 1)));
                    return Err(Some(Supply::Lacking(last)));
                }
            }
        }
        let (message, _) = near.as_ref().and_then(|run| run.find(seq)).ok_or(Some(Supply::Lacking(seq)))?;
        messages.message(&message);
        *seqs = seq + 1..=upto;
        Ok(())
    }
}

impl Repairs {
    pub(in crate::storage::store) fn suspect(&mut self, segment: SegmentNo, is_damaged: bool) {
        *self.suspects.entry(segment).or_default() |= is_damaged;
    }

    /// The last of the wanted numbers that follow each other from `seq` on, if that is wanted.
    pub(in crate::storage::store) fn wanted_from(&self, of: StreamId, seq: u64) -> Option<u64> {
        let wanted = &self.streams.get(&of)?.wanted;
        wanted.contains(seq).then(|| wanted.next_absent(seq) - 1)
    }

    /// Notes messages that cannot be read. The caller asks for the turn that begins their repair.
    pub(in crate::storage::store) fn want(&mut self, of: StreamId, seqs: RangeInclusive<u64>) {
        self.streams.entry(of).or_default().wanted.insert_range(seqs);
        self.findings += 1;
    }

    /// Returns whether a message is wanted. If so, `waiter` is woken when that may have ended.
    pub(in crate::storage::store) fn wait_for(&mut self, of: StreamId, seq: u64, waiter: Wake) -> bool {
        let Some(damage) = self.streams.get_mut(&of).filter(|damage| damage.wanted.contains(seq)) else { return false };
        damage.waiters.insert(waiter);
        self.awaited = Some((of, seq));
        true
    }

    fn is_arriving(&self, of: StreamId, seq: u64) -> bool {
        self.streams.get(&of).is_some_and(|damage| damage.arriving.contains(seq))
    }

    /// A number that grows when more messages become wanted. `None` while none is.
    #[must_use]
    pub(crate) fn findings(&self) -> Option<u64> {
        (!self.streams.is_empty()).then_some(self.findings)
    }

    /// Whether any message of a replica is wanted.
    #[must_use]
    pub(crate) fn awaits_repair(&self, of: StreamId) -> bool {
        self.streams.contains_key(&of)
    }

    /// The wanted message that a reader has last asked for since the last call.
    pub(crate) fn take_awaited(&mut self) -> Option<(StreamId, u64)> {
        self.awaited.take()
    }
}

impl Store {
    #[inline]
    pub(crate) fn repairer(&mut self) -> Repairer<'_> {
        let Self { repairs, cleaner, log, streams, agenda, .. } = self;
        Repairer { repairs, cleaner, log, streams, agenda }
    }

    /// How much damage there is, and has been.
    #[must_use]
    pub fn repair_figures(&self) -> RepairFigures {
        let streams = self.repairs.streams.iter().filter_map(|(of, damage)| Some((self.streams.stream(*of)?, damage)));
        let damaged = streams.flat_map(|(stream, damage)| damage.wanted.ranges().map(|seqs| stream.live_in(seqs)));
        RepairFigures { damaged: damaged.sum(), repaired: self.repairs.repaired, lost: self.repairs.lost }
    }

    /// Nobody has supplied these wanted messages. A replica that decides does without the accounts of those that have gone.
    /// The others are removed, by a leader, if `all_lack` them. Returns whether it has decided anything.
    pub fn give_up(&mut self, now: &Clock, of: StreamId, seqs: RangeInclusive<u64>, all_lack: bool) -> bool {
        let Some((damage, slot)) = self.repairs.streams.get(&of).zip(self.streams.slot(of)) else { return false };
        let (first, last) = (*seqs.start(), damage.wanted.next_absent(*seqs.start()).min(*seqs.end() + 1) - 1);
        if last < first || damage.arriving.count(first..=last) > 0 {
            return false;
        }
        let removes = all_lack && slot.leader().is_some();
        if removes && slot.stream.live_in(first..=last) > 0 {
            self.watermarking().note_damage_removal(now, of);
        }
        let Some((stream, draft, mut recorder)) = self.writer().decide(now, of) else { return false };
        let before = draft.messages();
        if !draft.on(stream).lose(first..=last, removes, &mut recorder) {
            return false;
        }
        let messages = before - draft.messages();
        self.writer().decided(of, &[]);
        self.repairs.lost += messages;
        self.agenda.notices.extend((messages > 0).then_some(Notice::Lost { stream: of, messages, first, last }));
        true
    }
}

impl Repairer<'_> {
    /// The first messages to ask for, in the order of streams and numbers, from this stream and number on.
    pub(crate) fn next_wanted(&mut self, from: Option<(StreamId, u64)>) -> Option<(StreamId, RangeInclusive<u64>)> {
        let (mut of, mut from) = from.or_else(|| Some((*self.repairs.streams.first_key_value()?.0, 0)))?;
        loop {
            let range = self.repairs.streams.get(&of).and_then(|Damage { wanted, arriving, .. }| {
                let first = wanted.next_present(from)?;
                let last = wanted.next_absent(first).min(arriving.next_present(first).unwrap_or(u64::MAX)) - 1;
                Some((first, last, arriving.next_absent(first)))
            });
            let Some((first, last, behind_copies)) = range else {
                (of, from) = (*self.repairs.streams.range(of..).find(|(other, _)| **other > of)?.0, 0);
                continue;
            };
            match self.streams.stream(of).map(|stream| stream.next_logged(first)) {
                None => drop(self.repairs.streams.remove(&of)),
                Some(_) if behind_copies > first => from = behind_copies,
                Some(Some(needed)) if needed == first => return Some((of, first..=last)),
                Some(needed) => self.cease_to_want(of, first..=needed.map_or(last, |needed| last.min(needed - 1))),
            }
        }
    }

    fn cease_to_want(&mut self, of: StreamId, seqs: RangeInclusive<u64>) {
        let Some(damage) = self.repairs.streams.get_mut(&of) else { return };
        damage.wanted.remove_range(seqs.clone());
        damage.arriving.remove_range(seqs);
        let (waiters, messages) = (std::mem::take(&mut damage.waiters), damage.repaired);
        if damage.wanted.is_empty() {
            self.repairs.streams.remove(&of);
            self.agenda.notices.extend((messages > 0).then_some(Notice::Repaired { stream: of, messages }));
        }
        waiters.into_iter().for_each(|waiter| self.agenda.wake(self.streams, waiter));
        self.agenda.has_found = true;
    }

    /// A moved run is placed. Cleaning may have made it, of what it has read before the damage.
    pub(in crate::storage::store) fn note_moved(&mut self, run: &PlacedRun) {
        let Some((damage, slot)) = self.repairs.streams.get_mut(&run.stream).zip(self.streams.slot(run.stream)) else {
            return;
        };
        let seqs = run.first_seq..=run.last_seq;
        let wanted = damage.wanted.ranges_in(seqs.clone());
        let count = wanted.map(|seqs| slot.stream.logged_in(seqs)).sum::<u64>();
        damage.repaired += count;
        self.repairs.repaired += count;
        self.cease_to_want(run.stream, seqs);
    }

    /// Appends those of the [supplied](Supply::Messages) messages that are wanted, if the disk has room for them. Returns
    /// whether there were any.
    pub(crate) fn take_supplied(&mut self, now: &Clock, of: StreamId, data: &[u8]) -> bool {
        let Some((damage, stream)) = self.repairs.streams.get(&of).zip(self.streams.stream(of)) else { return false };
        let Some(body) = Body::parse(data).filter(Body::is_sound) else { return false };
        let is_wanted =
            |seq| damage.wanted.contains(seq) && !damage.arriving.contains(seq) && stream.logged_in(seq..=seq) > 0;
        let messages = Vec::from_iter(body.messages().map(|record| record.message).filter(|it| is_wanted(it.seq)));
        if messages.is_empty()
            || !self.log.has_space_for(SpaceClass::Moves(u32::try_from(data.len()).unwrap_or(u32::MAX)))
        {
            return false;
        }
        // Between the messages of a moved run there must be none that is needed and lies elsewhere.
        let shares_run = |one: &Message<'_>, next: &Message<'_>| {
            stream.next_needed(one.seq + 1) == Some(next.seq) && !needs_fragments(one) && !needs_fragments(next)
        };
        for mut run in Vec::from_iter(messages.chunk_by(shares_run)) {
            while !run.is_empty() {
                run = &run[self.append_copies(now, of, run)..];
            }
        }
        true
    }

    /// Makes one run of the first of these messages. Returns how many it has taken.
    fn append_copies(&mut self, now: &Clock, of: StreamId, messages: &[Message<'_>]) -> usize {
        let (stream, first) = (&self.streams.existing(of).stream, &messages[0]);
        let places = messages.iter().filter_map(|message| stream.place_of(message.seq));
        let birth: Position = places.max().expect("a message that is wanted and needed has a place");
        let births = vec![birth; if needs_fragments(first) { fragments(first).count() } else { 1 }];
        let moved = Moved { stream: of, births: &births, first_live: stream.first_seq().min(first.seq) };
        let (pending, taken) = self.log.moved(now, moved, messages, None);
        self.log.expedite(pending);
        let seqs = first.seq..=messages[taken - 1].seq;
        self.cleaner.note_copy(pending, of, seqs.clone());
        // One that has gone, or is going with a transfer, may have been erased.
        let is_receiving = self.streams.replica(of).is_some_and(|replica| replica.is_incomplete());
        if is_receiving || stream.live_in(seqs.clone()) < taken as u64 {
            self.cleaner.erase_copies(of, seqs.clone());
        }
        self.repairs.streams.entry(of).or_default().arriving.insert_range(seqs);
        taken
    }

    /// A round that began at `seq` has ended in vain. A leader tells the operator of its first wanted message, once.
    pub(crate) fn report_unrepaired(&mut self, of: StreamId, seq: u64) {
        if self.streams.slot(of).is_some_and(|slot| slot.leader().is_some())
            && let Some(damage) = self.repairs.streams.get_mut(&of)
            && damage.wanted.next_present(0) == Some(seq)
            && damage.reported.replace(seq) != Some(seq)
        {
            self.agenda.notices.push(Notice::Unrepaired { stream: of, seq });
        }
    }
}
