//! Turns of a store: timers, wake-ups, and what a flush brings.

use super::{Access, CONSUMERS_PER_TURN, ConsumerKey, Notice, Outlet, Store};
use crate::base::clock::{Clock, Tick};
use crate::storage::log::{Event as LogEvent, Kind, Outcome, PlacedRun, Request, RequestId, StreamId, TransactionPart};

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
        std::mem::take(&mut self.agenda.has_found)
    }

    /// Lets streams settle and consumers deliver, and asks for what the log needs.
    pub fn turn(&mut self, now: &Clock, outlet: &mut impl Outlet, requests: &mut Vec<Request>) -> Next {
        while let Some(wake) = self.streams.pop_due(now.tick()) {
            self.agenda.wake(&mut self.streams, wake);
        }
        self.reader().retry_failed_reads(now);
        self.replicas.end_rides(&mut self.streams, now);
        self.replicator().record_lasting_consumers(now);
        self.writer().resume_paused();
        // Woken during these loops: handled next turn.
        let woken = self.streams.woken().len();
        self.scanning.begin_turn();
        while let Some(key) = self.scanning.pop() {
            if self.is_held_back(key) {
                self.streams.put_back(key)
            } else {
                self.serve(now, key, outlet)
            }
            if outlet.is_full() {
                break;
            }
        }
        for _ in 0..woken.min(8 * CONSUMERS_PER_TURN) {
            let Some(wake) = self.streams.pop_woken() else { break };
            match wake {
                Wake::Stream(of) => {
                    let before = self.streams.bytes_of(of);
                    self.settle(now, of);
                    self.review_expiry_wait(now, of);
                    self.streams.note_size(of, before);
                    self.streams.note_indexes(of);
                }
                Wake::Consumer(key) if self.is_held_back(key) => self.streams.put_back(key),
                Wake::Consumer(key) => self.serve_within_budget(now, key, outlet),
                Wake::Cleaner => self.agenda.is_cleaner_awake = true,
            }
            if outlet.is_full() {
                break;
            }
        }
        self.lanes.hand_on(now.tick(), &mut self.streams, self.cache.figures().limit);
        let access = self.commits.access();
        debug_assert!(access != Access::None || self.log.is_at_rest(), "nothing is appended without files");
        let tidies = access == Access::ReadWrite && !self.checkpoints.is_stopping();
        if tidies && self.log.erasing_due().is_some_and(|due| due <= now.tick()) {
            self.log.begin_erasing(now);
            self.agenda.is_cleaner_awake = true;
        }
        let may_write = access == Access::ReadWrite && self.replicas.has_format(&mut self.log, &mut self.agenda, now);
        let scrubbing = (may_write && tidies).then(|| self.go_on_scrubbing(now)).flatten();
        if may_write {
            self.checkpointer().go_on(now);
            self.cleaning().clean(now);
            if tidies && self.log.tidy_up(now, self.cleaner.is_cleaning(&self.agenda)) {
                self.agenda.is_cleaner_awake = true;
            }
            self.log.end_turn(now, &mut self.agenda.requests);
        }
        let indexing = self.reader().by_index().tend_indexes(now, tidies);
        requests.append(&mut self.agenda.requests);
        if let Some(full) = self.log.space_changed() {
            self.agenda.notices.push(Notice::Space { full });
            // What is not worth cleaning otherwise may be now, or there is room again to move what has to be.
            self.streams.arm_cleaner(now.tick());
        }
        for notice in self.agenda.notices.drain(..) {
            outlet.notice(&notice);
        }
        for (of, marked) in self.commits.drain_marked() {
            outlet.marked(of, &marked);
        }
        self.streams.drain_resized().for_each(|of| outlet.shrunk(of));
        let timer = self.streams.next_timer().into_iter().chain(self.lanes.deadline()).min();
        // Nothing is cleaned during a stop: the cleaner's deadline would stay in the past, and the shard would spin.
        let cleaning = self.cleaner.deadline(&self.agenda).map(|due| due.max(now.tick()));
        let cleaning = [cleaning, self.log.idle_at(), self.log.erasing_due()].into_iter().flatten().min();
        let of_log = [self.log.deadline(), cleaning.filter(|_| tidies)].map(|due| due.filter(|_| may_write));
        let deadlines =
            [timer, of_log[0], of_log[1], indexing, scrubbing, self.reads.next_retry(), self.replicas.deadline()];
        let is_held = |wake: &Wake| matches!(wake, Wake::Consumer(key) if self.is_held_back(*key));
        let again = may_write && self.checkpoints.goes_on(&self.log, &self.commits)
            || !self.streams.woken().all(is_held)
            || !self.scanning.is_empty();
        // Groups take no turns during a stop.
        let again = again || !self.checkpoints.is_stopping() && self.replicas.has_proposals(&self.log, &self.streams);
        let again = std::mem::take(&mut self.agenda.needs_turn) || again;
        let again = self.replicas.drop_retired_consumers() || again;
        let again = self.cache.end_turn() || again;
        Next { again, deadline: deadlines.into_iter().flatten().min() }
    }

    /// Whether a consumer has to wait: there is no room for what it delivers, or for its records.
    #[inline]
    pub(super) fn is_held_back(&self, key: ConsumerKey) -> bool {
        self.withholds || !self.streams.has_room_for_records(&self.log, key)
    }

    /// Takes note of how a request ended.
    pub fn completed(&mut self, now: &Clock, id: RequestId, outcome: Outcome, outlet: &mut impl Outlet) {
        self.agenda.has_found |= self.reads.get_reads.ended(id);
        if self.cleaner.completed(&mut self.agenda, now, id, &outcome)
            || self.scrub.completed(id, &outcome)
            || self.replicas.completed(now, id, &outcome)
        {
            return;
        }
        if self.reads.indexes.awaits(id) {
            return self.reader().by_index().index_job_ended(id, outcome);
        }
        let mut events = Vec::new();
        self.log.completed(now, id, outcome, &mut events);
        for event in events {
            match event {
                LogEvent::Flushed { proof, runs, parts, batches } => {
                    let fresh = runs.iter().filter(|run| run.kind == Kind::Messages && run.moved_from.is_none());
                    let mut fresh = fresh.map(|run| run.position).peekable();
                    for (position, bytes) in batches {
                        self.reads.indexes.note_written(position, bytes.len());
                        while fresh.next_if(|at| *at < position).is_some() {}
                        // Nobody waits for what was moved.
                        if fresh.peek() == Some(&position) {
                            self.cache.insert_batch(position, bytes);
                        }
                    }
                    self.cleaner.flushed(&mut self.agenda, &proof);
                    self.writer().proven(&proof);
                    self.placed(now, &runs, &parts);
                    outlet.flushed(&proof);
                }
                LogEvent::Read { id, outcome } => self.reader().read_ended(now, id, outcome),
                LogEvent::Faulted(fault) => outlet.notice(&Notice::Faulted(fault)),
                LogEvent::Healed => outlet.notice(&Notice::Healed),
                LogEvent::Recycled(segment) => {
                    self.cache.forget(segment);
                    self.reader().by_index().remove_index(segment);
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
            let Some(part) = part else {
                self.place(run);
                continue;
            };
            if let Some(runs) = self.commits.add_part(part, run) {
                self.entry_flushed(now, part.transaction, runs).iter().for_each(|run| self.place(run));
            }
        }
    }

    pub(super) fn place(&mut self, run: &PlacedRun) {
        let Some((stream, _, mut observer)) = self.streams.observe(&mut self.log, run.stream) else {
            // The stream has ended while it was on its way.
            return self.log.dead(run.position.segment(), u64::from(run.content_bytes));
        };
        stream.placed(run, &mut observer);
        // A message in pieces is one message, which is there with the first of them.
        match (run.piece, run.moved_from) {
            (0, None) => self.reader().count_placed(run),
            (0, Some(_)) => self.repairer().note_moved(run),
            _ => {}
        }
    }
}
