//! Streams that keep messages only as long as somebody needs them.
//!
//! A message goes when there is a recorded reason and no consumer needs it any more. A cursor that has passed a message
//! is no reason: a reset, or the filter of that time, may have skipped it.
//!
//! | retention | reasons |
//! |---|---|
//! | work queue | an acknowledgement; the reset by which a mirror or source says how far it has copied |
//! | interest | an acknowledgement; a consumer is deleted, reset or gets other filters; the change to this retention |
//!
//! Whether a consumer needs a message that it has not come to yet depends on the subject, which may have to be read. Such
//! messages wait among the stream's [`Candidates`] and are reviewed in slices when it settles. Recovery rebuilds the
//! candidates from the log and goes on with the same review.

use std::collections::BTreeMap;
use std::ops::Range;

use super::audience::Audience;
use super::candidates::Candidates;
use crate::base::clock::Clock;
use crate::storage::log::{Kind, Pending, StreamId, Urgency};
use crate::storage::store::commits::Writer;
use crate::storage::store::consumer_replay::ConsumerReplay;
use crate::storage::store::reads::{Fetched, Reader};
use crate::storage::store::streams::Streams;
use crate::storage::store::{ConsumerKey, ConsumerSlot, Store, StreamSlot, Wake};
use crate::storage::stream::{Lookup, Retention};

/// Messages that one settle reviews, so that it does not last.
const SLICE: usize = 1024;

/// So few consumers are asked one by one.
const FEW: usize = 16;

/// Whether any consumer needs a message. `None` if its subject decides, which is not given.
fn is_needed(
    consumers: &BTreeMap<u32, Box<ConsumerSlot>>,
    audience: &Audience,
    seq: u64,
    subject: Option<&[u8]>,
) -> Option<bool> {
    let mut is_unsure = false;
    let concerned = if consumers.len() <= FEW {
        consumers.keys().copied().collect()
    } else {
        let mut concerned = audience.holders(seq);
        match subject {
            Some(subject) => concerned.extend(audience.selecting(subject)),
            None => is_unsure = audience.is_selective(),
        }
        concerned
    };
    let entries = concerned.iter().filter_map(|number| consumers.get(number));
    for entry in entries.filter(|entry| !entry.consumer.is_done_with(seq)) {
        match subject {
            _ if seq < entry.consumer.next_seq() || entry.consumer.config().filters.is_empty() => return Some(true),
            Some(subject) if entry.wants(subject) => return Some(true),
            Some(_) => {}
            None => is_unsure = true,
        }
    }
    (!is_unsure).then_some(false)
}

impl StreamSlot {
    /// Whether a candidate stays. `None` if its subject decides, which is not given.
    fn keeps(&self, seq: u64, subject: Option<&[u8]>) -> Option<bool> {
        if self.draft.config().retention == Retention::WorkQueue && !self.doubtful.acknowledged.contains(seq) {
            // The sweep of a queue stands for a copier's acknowledgements, which cover only its subjects.
            let subject = subject?;
            let mut copiers = self.audience.copiers.iter().filter_map(|number| self.consumers.get(number));
            if !copiers.any(|copier| copier.wants(subject)) {
                return Some(true);
            }
        }
        is_needed(&self.consumers, &self.audience, seq, subject)
    }
}

/// Whether a consumer's acknowledgements are reviewed once, by a sweep, and then forgotten. A copied job that a worker
/// still needs must outlast that worker. Only copiers that share a queue without workers wait for each other.
fn acks_lapse(consumers: &BTreeMap<u32, Box<ConsumerSlot>>, retention: Retention, number: u32) -> bool {
    retention == Retention::WorkQueue
        && consumers.get(&number).is_some_and(|entry| entry.consumer.config().copies)
        && (consumers.len() == 1 || consumers.values().any(|entry| !entry.consumer.config().copies))
}

impl ConsumerReplay<'_> {
    /// Recovery has met the end of a consumer. Released versions recorded no sweep beside it.
    pub(in crate::storage::store) fn replay_consumer_end(&mut self) {
        if self.stream.config().retention == Retention::Interest {
            self.doubtful.extend_sweep(self.stream.first_seq()..self.stream.last_seq() + 1);
        }
    }

    /// Recovery has met acknowledgements, as ranges of first and last. The removals that followed may be lost.
    pub(in crate::storage::store) fn replay_acks(&mut self, number: u32, ranges: &[(u64, u64)]) {
        let retention = self.stream.config().retention;
        if retention == Retention::Limits {
            return;
        }
        let lapse = acks_lapse(self.consumers, retention, number);
        for &(mut from, last) in ranges {
            while let Some(seq) = self.stream.next_needed(from).filter(|seq| *seq <= last) {
                if lapse {
                    self.doubtful.extend_sweep(seq..seq + 1);
                } else {
                    self.doubtful.acknowledged.insert(seq);
                }
                from = seq + 1;
            }
        }
    }
}

impl Store {
    /// Looks at what may be needed no longer.
    pub(in crate::storage::store) fn review(&mut self, now: &Clock, of: StreamId) {
        let Some(slot) = self.streams.slot_mut(of) else { return };
        if slot.draft.config().retention == Retention::Limits {
            slot.doubtful = Candidates::default();
            return;
        }
        let was_sweeping = !slot.doubtful.sweep.is_empty();
        let mut consumed = Vec::new();
        if self.reader().find_consumed(of, &mut consumed).is_some() {
            self.streams.wake(of);
        }
        self.writer().remove_consumed(now, of, consumed);
        if let Some(slot) = self.streams.slot_mut(of) {
            slot.doubtful.note_time(now.tick());
        }
        if was_sweeping && self.streams.slot(of).is_some_and(|slot| slot.doubtful.sweep.is_empty()) {
            // Recovery must not repeat the sweep: consumers in memory, for which it kept messages, are gone by then.
            self.writer().record_sweep(now, of);
        }
    }
}

impl Streams {
    pub(in crate::storage::store) fn retention(&self, of: StreamId) -> Retention {
        self.slot(of).map_or(Retention::Limits, |slot| slot.draft.config().retention)
    }
}

impl Writer<'_> {
    /// Removes what a consumer has acknowledged since the last call, unless others need it.
    pub(in crate::storage::store) fn apply_acks(&mut self, now: &Clock, key: ConsumerKey) {
        let (of, retention) = (key.stream, self.streams.retention(key.stream));
        if retention == Retention::Limits {
            return;
        }
        let ranges = self.streams.consumer_mut(key).map(|consumer| consumer.take_acknowledged()).unwrap_or_default();
        if ranges.is_empty() {
            return;
        }
        let before = self.streams.bytes_of(of);
        let lapse = self.streams.slot(of).is_some_and(|slot| acks_lapse(&slot.consumers, retention, key.number));
        let mut has_sweep = false;
        let Some(StreamSlot { stream, consumers, audience, doubtful, .. }) = self.streams.slot_mut(of) else {
            return;
        };
        let mut consumed = Vec::new();
        // The consumers of a queue share no subject.
        let is_exclusive = retention == Retention::WorkQueue && audience.copiers.is_empty();
        for seq in ranges.into_iter().flatten() {
            let needed = if is_exclusive { Some(false) } else { is_needed(consumers, audience, seq, None) };
            if needed == Some(false) {
                consumed.push(seq);
                doubtful.removed(seq..=seq);
            } else if lapse {
                has_sweep |= doubtful.extend_sweep(seq..seq + 1);
            } else if stream.is_live(seq) {
                doubtful.acknowledged.insert(seq);
                if needed.is_none() {
                    doubtful.due.insert(seq);
                }
            }
        }
        if has_sweep {
            self.record_sweep(now, of);
        }
        self.remove_consumed(now, of, consumed);
        self.streams.note_size(of, before);
        self.streams.wake(of);
    }

    /// The same for all consumers of a stream.
    pub(in crate::storage::store) fn apply_all_acks(&mut self, now: &Clock, of: StreamId) {
        Vec::from_iter(self.streams.consumers(of)).into_iter().for_each(|key| self.apply_acks(now, key));
    }

    fn remove_consumed(&mut self, now: &Clock, of: StreamId, seqs: Vec<u64>) {
        let Some((stream, draft, mut recorder)) = self.reborrow().decide(now, of).filter(|_| !seqs.is_empty()) else {
            return;
        };
        draft.on(stream).consumed(seqs, &mut recorder);
        self.decided(of, &[]);
    }

    /// Applies a consumer's acknowledgements and appends them with their removals. Comes before a deletion, update or
    /// reset, which would drop those that are not recorded yet. Returns what the removals wait for.
    pub(in crate::storage::store) fn commit_acks(&mut self, now: &Clock, key: ConsumerKey) -> Pending {
        if self.streams.retention(key.stream) == Retention::Limits {
            return Pending::NONE;
        }
        self.apply_acks(now, key);
        if let Some(urgency) = self.streams.consumer_mut(key).and_then(|consumer| consumer.changed()) {
            self.record(now, key, urgency);
        }
        self.expedite(key.stream);
        self.streams.slot(key.stream).map_or(Pending::NONE, |slot| slot.draft.consumed())
    }

    /// A consumer may need fewer messages than before. Called before that change is appended, so that no crash leaves
    /// the change without its sweep.
    pub(in crate::storage::store) fn interest_reduced(&mut self, now: &Clock, of: StreamId) {
        let Some(slot) = self.streams.slot_mut(of) else { return };
        match slot.draft.config().retention {
            Retention::Limits => {}
            Retention::Interest => self.sweep(now, of, 0..u64::MAX),
            Retention::WorkQueue => slot.doubtful.review_acknowledged(),
        }
        self.streams.wake(of);
    }

    /// Records that the messages which the stream now has in `range` are to be reviewed.
    pub(in crate::storage::store) fn sweep(&mut self, now: &Clock, of: StreamId, range: Range<u64>) {
        let Some(slot) = self.streams.slot_mut(of) else { return };
        let seqs = slot.draft.first_seq()..slot.draft.last_seq() + 1;
        if slot.doubtful.extend_sweep(range.start.max(seqs.start)..range.end.min(seqs.end)) {
            self.record_sweep(now, of);
        }
    }

    fn record_sweep(&mut self, now: &Clock, of: StreamId) {
        if let Some(slot) = self.streams.slot(of).filter(|slot| !slot.is_unrecorded()) {
            self.record_control(now, of, Kind::Consumer, &slot.doubtful.sweep_record(), Urgency::RideAlong);
        }
    }

    /// Appends a stream's candidates behind its snapshot, which replaces the records that they came from.
    pub(in crate::storage::store) fn checkpoint_candidates(&mut self, now: &Clock, of: StreamId) {
        // The snapshot of a replica has its own.
        if self.streams.retention(of) == Retention::Limits || self.streams.replica(of).is_some() {
            return;
        }
        // The snapshot may contain acknowledgements that no turn has applied yet.
        self.apply_all_acks(now, of);
        if let Some(record) = self.streams.slot(of).and_then(|slot| slot.doubtful.full_record()) {
            self.log.control(now, Some(of), Kind::Consumer, &record, Urgency::RideAlong);
        }
    }
}

impl Reader<'_> {
    /// Reviews a slice of the candidates. `None` unless there are more that can be reviewed at once.
    fn find_consumed(&mut self, of: StreamId, consumed: &mut Vec<u64>) -> Option<()> {
        let mut near = None;
        for _ in 0..SLICE {
            let slot = self.streams.slot_mut(of)?;
            let seq = slot.doubtful.first()?;
            let Lookup::Found { block, .. } = slot.stream.locate(seq) else {
                let committed = slot.stream.last_seq();
                let gone_upto = match slot.stream.next_needed(seq) {
                    Some(next) => seq.max(next - 1),
                    None if seq <= committed => committed,
                    // It is looked at when it is committed.
                    None if seq <= slot.draft.last_seq() => return None,
                    None => u64::MAX,
                };
                slot.doubtful.removed(seq..=gone_upto);
                slot.doubtful.reviewed(gone_upto);
                continue;
            };
            let mut keeps = slot.keeps(seq, None);
            if keeps.is_none() {
                match self.fetch(of, seq, block.position, near.as_ref(), Wake::Stream(of)) {
                    Fetched::Wait(_) => return None,
                    Fetched::Lost(_) => {}
                    Fetched::Run(run) => {
                        keeps = run
                            .find(seq)
                            .and_then(|(message, _)| self.streams.slot(of)?.keeps(seq, Some(message.subject)));
                        near = Some(run);
                    }
                }
            }
            let doubtful = &mut self.streams.slot_mut(of)?.doubtful;
            doubtful.reviewed(seq);
            if keeps == Some(false) {
                consumed.push(seq);
                doubtful.removed(seq..=seq);
            }
        }
        Some(())
    }
}
