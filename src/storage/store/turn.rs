//! Turns of a store: timers, wake-ups, and what a flush brings.

use std::collections::VecDeque;

use super::checkpoint::Stopping;
use super::{Access, CONSUMERS_PER_TURN, ConsumerKey, Notice, Outlet, Store};
use crate::base::clock::{Clock, Tick};
use crate::storage::log::{
    Durable, Event as LogEvent, Kind, Outcome, Pending, PlacedRun, Request, RequestId, StreamId, TransactionPart,
};

/// What to do after a turn.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Next {
    /// There is more to do at once: the slice of this turn was used up.
    pub again: bool,
    /// When the next turn is due if nothing happens before.
    pub deadline: Option<Tick>,
}

/// What a timer or a read wakes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Wake {
    Stream(StreamId),
    Consumer(ConsumerKey),
    Cleaner,
}

impl Store {
    /// Whether consumers may deliver; from the start they may. While there is no room for what they deliver they wait.
    pub(crate) fn set_delivering(&mut self, delivers: bool) {
        self.withholds = !delivers;
    }

    /// Whether something was found since the last call that a question or a publish may have waited for: it can be tried
    /// again at once.
    pub(crate) fn take_found(&mut self) -> bool {
        std::mem::take(&mut self.has_found)
    }

    /// Lets streams settle and consumers deliver, and asks for what the log needs.
    pub fn turn(&mut self, now: &Clock, outlet: &mut impl Outlet, requests: &mut Vec<Request>) -> Next {
        while let Some((due, wake)) = self.timers.first().copied().filter(|(due, _)| *due <= now.tick()) {
            self.timers.remove(&(due, wake));
            self.disarm(wake);
            self.wake(wake);
        }
        self.retry_failed_reads(now);
        self.end_rides(now);
        if !self.paused.is_empty() && self.log.admit_removals() {
            std::mem::take(&mut self.paused).into_iter().for_each(|of| self.wake(Wake::Stream(of)));
        }
        // Woken during these loops: handled next turn.
        let woken = self.dirty.len();
        self.scanning.begin_turn();
        while let Some(key) = self.scanning.pop() {
            if self.is_held_back(key) {
                self.dirty.push_back(Wake::Consumer(key))
            } else {
                self.serve(now, key, outlet)
            }
            if outlet.is_full() {
                break;
            }
        }
        for _ in 0..woken.min(8 * CONSUMERS_PER_TURN) {
            let Some(wake) = self.dirty.pop_front() else { break };
            match wake {
                Wake::Stream(of) => {
                    let before = self.bytes_of(of);
                    self.settle(now, of);
                    self.review_expiry_wait(now, of);
                    self.note_size(of, before);
                    self.note_indexes(of);
                }
                Wake::Consumer(key) if self.is_held_back(key) => self.dirty.push_back(wake),
                Wake::Consumer(key) => self.serve_within_budget(now, key, outlet),
                Wake::Cleaner => self.cleaner.awake = true,
            }
            if outlet.is_full() {
                break;
            }
        }
        debug_assert!(self.access != Access::None || self.log.is_at_rest(), "nothing is appended without files");
        let tidies = self.access == Access::ReadWrite && self.stopping == Stopping::No;
        if tidies && self.log.erasing_due().is_some_and(|due| due <= now.tick()) {
            self.log.begin_erasing(now);
            self.cleaner.awake = true;
        }
        let may_write = self.access == Access::ReadWrite && self.has_format(now);
        let scrubbing = (may_write && tidies).then(|| self.scrub(now)).flatten();
        if may_write {
            self.watch_checkpoint_size();
            self.go_on_with_checkpoint(now);
            self.clean(now);
            if tidies && self.log.tidy_up(now, self.cleaner.is_cleaning()) {
                self.cleaner.awake = true;
            }
            self.log.end_turn(now, &mut self.requests);
        }
        let indexing = self.tend_indexes(now);
        requests.append(&mut self.requests);
        if let Some(full) = self.log.space_changed() {
            self.notices.push(Notice::Space { full });
            // What is not worth cleaning otherwise may be now, or there is room again to move what has to be.
            self.timers.insert((now.tick(), Wake::Cleaner));
        }
        for notice in self.notices.drain(..) {
            outlet.notice(&notice);
        }
        for (of, marked) in self.marked.drain(..) {
            outlet.marked(of, &marked);
        }
        self.shrunk.drain(..).for_each(|of| outlet.shrunk(of));
        let timer = self.timers.first().map(|(due, _)| *due);
        // Nothing is cleaned during a stop: the cleaner's deadline would stay in the past, and the shard would spin.
        let cleaning = self.cleaner.deadline().map(|due| due.max(now.tick()));
        let cleaning = [cleaning, self.log.idle_at(), self.log.erasing_due()].into_iter().flatten().min();
        let of_log = [self.log.deadline(), cleaning.filter(|_| tidies)].map(|due| due.filter(|_| may_write));
        let deadlines = [timer, of_log[0], of_log[1], indexing, scrubbing, self.next_retry(), self.replicas.deadline()];
        let is_held = |wake: &Wake| matches!(wake, Wake::Consumer(key) if self.is_held_back(*key));
        let again =
            may_write && self.checkpoint_goes_on() || !self.dirty.iter().all(is_held) || !self.scanning.is_empty();
        // Groups take no turns during a stop.
        let again = again || self.stopping == Stopping::No && self.has_proposals();
        let again = std::mem::take(&mut self.repairs.needs_turn) || again;
        let again = std::mem::take(&mut self.searches_ids) || again;
        let again = self.drop_retired_consumers() || again;
        let again = self.cache.end_turn() || again;
        Next { again, deadline: deadlines.into_iter().flatten().min() }
    }

    /// Whether a consumer has to wait: there is no room for what it delivers, or for its records.
    #[inline]
    fn is_held_back(&self, key: ConsumerKey) -> bool {
        self.withholds || !self.has_room_for_records(key)
    }

    pub(super) fn bytes_of(&self, of: StreamId) -> u64 {
        self.slot(of).map_or(0, |slot| slot.draft.bytes())
    }

    /// A stream has had so many bytes before something happened that nobody has asked for.
    pub(super) fn note_size(&mut self, of: StreamId, before: u64) {
        if self.bytes_of(of) < before {
            self.note_resized(of);
        }
    }

    /// Indexes change with a commit, later than the request that the protocol has charged for.
    fn note_indexes(&mut self, of: StreamId) {
        const STEP_BYTES: usize = 16 << 10;
        let Some(slot) = self.streams.get_mut(&of) else { return };
        let (before, bytes) = (slot.noted_index_bytes, slot.stream.index_bytes() + slot.draft.index_bytes());
        if before.abs_diff(bytes) >= STEP_BYTES {
            slot.noted_index_bytes = bytes;
            self.note_resized(of);
        }
    }

    /// The protocol is to hear that a stream has another size.
    pub(super) fn note_resized(&mut self, of: StreamId) {
        if self.shrunk.last() != Some(&of) {
            self.shrunk.push(of);
        }
    }

    /// Takes note of how a request ended.
    pub fn completed(&mut self, now: &Clock, id: RequestId, outcome: Outcome, outlet: &mut impl Outlet) {
        self.has_found |= self.get_reads.ended(id);
        if self.cleaner.completed(now, id, &outcome)
            || self.scrub.completed(id, &outcome)
            || self.replicas.completed(now, id, &outcome)
        {
            return;
        }
        if self.indexes.awaits(id) {
            return self.index_job_ended(id, outcome);
        }
        let mut events = Vec::new();
        self.log.completed(now, id, outcome, &mut events);
        for event in events {
            match event {
                LogEvent::Flushed { proof, runs, parts, batches } => {
                    let fresh = runs.iter().filter(|run| run.kind == Kind::Messages && run.moved_from.is_none());
                    let mut fresh = fresh.map(|run| run.position).peekable();
                    for (position, bytes) in batches {
                        self.note_written(position, bytes.len());
                        while fresh.next_if(|at| *at < position).is_some() {}
                        // Nobody waits for what was moved.
                        if fresh.peek() == Some(&position) {
                            self.cache.insert_batch(position, bytes);
                        }
                    }
                    self.proven(&proof);
                    self.placed(now, &runs, &parts);
                    outlet.flushed(&proof);
                }
                LogEvent::Read { id, outcome } => self.read_ended(now, id, outcome),
                LogEvent::Faulted(fault) => outlet.notice(&Notice::Faulted(fault)),
                LogEvent::Healed => outlet.notice(&Notice::Healed),
                LogEvent::Recycled(segment) => {
                    self.cache.forget(segment);
                    self.remove_index(segment);
                }
            }
        }
    }

    fn placed(&mut self, now: &Clock, runs: &[PlacedRun], parts: &[(usize, TransactionPart)]) {
        let mut parts = parts.iter().peekable();
        for (index, run) in runs.iter().enumerate() {
            let part = parts.next_if(|(of, _)| *of == index).map(|(_, part)| part);
            if run.kind != Kind::Messages {
                continue;
            }
            if self.cleaner.holds_erased(run) {
                self.log.erase(now, &[run.position.segment()]);
            }
            match part {
                None => self.place(run),
                Some(part) => {
                    self.parts.entry(part.transaction).or_default().push(*run);
                    if part.commits {
                        let runs = self.parts.remove(&part.transaction).unwrap_or_default();
                        for run in self.entry_flushed(now, part.transaction, runs) {
                            self.place(&run);
                        }
                    }
                }
            }
        }
    }

    pub(super) fn place(&mut self, run: &PlacedRun) {
        let Some((stream, _, mut observer)) = self.observe(run.stream) else {
            // The stream has ended while it was on its way.
            return self.log.dead(run.position.segment(), u64::from(run.content_bytes));
        };
        stream.placed(run, &mut observer);
        // A message in pieces is one message, which is there with the first of them.
        match (run.piece, run.moved_from) {
            (0, None) => self.count_placed(run),
            (0, Some(_)) => self.note_moved(run),
            _ => {}
        }
    }

    fn proven(&mut self, proof: &Durable) {
        assert!(self.proof.is_none_or(|before| before <= *proof), "{proof:?} comes after {:?}", self.proof);
        self.proof = Some(*proof);
        self.cleaner.flushed(proof);
        while let Some((_, wake)) = pop_covered(&mut self.unproven, proof) {
            match wake {
                Wake::Stream(of) => {
                    self.commit(of, Some(proof), &[]);
                    self.wake(wake);
                }
                Wake::Consumer(key) => self.consumer_proven(key, proof),
                Wake::Cleaner => {}
            }
        }
    }

    /// Something is committed that a consumer has waited for.
    pub(super) fn consumer_proven(&mut self, key: ConsumerKey, proof: &Durable) {
        let slot = self.streams.get_mut(&key.stream).and_then(|slot| slot.consumers.get_mut(&key.number));
        let Some(entry) = slot else { return };
        let mut waited = !entry.begins_after.is_none() && proof.covers(entry.begins_after);
        if waited {
            entry.begins_after = Pending::NONE;
        }
        while let Some((_, mark)) = pop_covered(&mut entry.marks, proof) {
            waited |= entry.consumer.flushed(mark);
        }
        if entry.marks.is_empty() {
            // It may rest from now on, with many others.
            entry.marks = VecDeque::new();
        }
        if waited {
            self.wake(Wake::Consumer(key));
        }
    }

    pub(super) fn wake(&mut self, wake: Wake) {
        let dirty = match wake {
            Wake::Stream(of) => self.streams.get_mut(&of).map(|slot| &mut slot.dirty),
            Wake::Consumer(key) => self
                .streams
                .get_mut(&key.stream)
                .and_then(|slot| slot.consumers.get_mut(&key.number))
                .map(|s| &mut s.dirty),
            Wake::Cleaner => {
                self.cleaner.awake = true;
                return;
            }
        };
        if let Some(dirty) = dirty
            && !std::mem::replace(dirty, true)
        {
            self.dirty.push_back(wake);
        }
    }

    fn armed(&mut self, wake: Wake) -> Option<&mut Option<Tick>> {
        match wake {
            Wake::Stream(of) => self.streams.get_mut(&of).map(|slot| &mut slot.armed),
            Wake::Consumer(key) => {
                self.streams.get_mut(&key.stream)?.consumers.get_mut(&key.number).map(|slot| &mut slot.armed)
            }
            Wake::Cleaner => None,
        }
    }

    fn disarm(&mut self, wake: Wake) {
        if let Some(armed) = self.armed(wake) {
            *armed = None;
        }
    }

    /// Sets the one timer that a stream or a consumer has.
    pub(super) fn arm(&mut self, wake: Wake, due: Option<Tick>) {
        let Some(armed) = self.armed(wake) else { return };
        let before = std::mem::replace(armed, due);
        if before == due {
            return;
        }
        if let Some(before) = before {
            self.timers.remove(&(before, wake));
        }
        if let Some(due) = due {
            self.timers.insert((due, wake));
        }
    }
}

/// Takes off the front what a proof covers.
fn pop_covered<T>(queue: &mut VecDeque<(Pending, T)>, proof: &Durable) -> Option<(Pending, T)> {
    let covered = queue.front().is_some_and(|(pending, _)| proof.covers(*pending));
    if covered { queue.pop_front() } else { None }
}
