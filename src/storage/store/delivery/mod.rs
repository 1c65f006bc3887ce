//! Lets consumers deliver: finds what they want, hands it out, and records what has happened.

mod ahead;
pub(super) mod audience;
pub(super) mod candidates;
mod counting;
pub(super) mod interest;
mod run;
mod search;

use std::sync::Arc;

use self::audience::{Audience, Crowds, Named, Numbers, Removed};
pub(super) use self::counting::Count;
use self::run::RunCursor;
use self::search::NextMessage;
use super::commits::Writer;
use super::reads::cache::DecodedRun;
use super::reads::indexed::Selected;
use super::streams::Streams;
use super::{ConsumerKey, DELTA, Outlet, Store, Takes, Wake, head};
use crate::base::clock::{Clock, Tick};
use crate::base::subject::matches;
use crate::base::work::{self, WorkMeter};
use crate::storage::consumer::{Consumer, Event, Target, Want};
use crate::storage::log::{Pending, StreamId, Urgency};
use crate::storage::stream::{MemorySupply, Retention};

/// Deliveries of one consumer in one turn, so that others get theirs, and its receivers can say that it is too much.
const SLICE: u32 = 1024;
/// So many bytes cost as much as another delivery.
const COST_BYTES: u32 = 8 << 10;
/// While memory is short, a consumer gets no new messages if so many wait for their acknowledgement.
const SHORT_ACK_PENDING: u64 = 1000;

#[cfg(test)]
thread_local! {
    static SERVED: std::cell::Cell<usize> = const { std::cell::Cell::new(0) };
}

/// How often consumers are looked after while `f` runs.
#[cfg(test)]
pub(crate) fn consumers_served(f: impl FnOnce()) -> usize {
    let before = SERVED.get();
    f();
    SERVED.get() - before
}

/// Counts the work of telling so many consumers of a change, which is a fraction of a look for each.
#[inline]
fn count_visits(consumers: usize) {
    work::count_undivided(consumers / 8);
}

impl Store {
    /// Serves a consumer, unless it has filters and no work is left for those.
    pub(super) fn serve_within_budget(&mut self, now: &Clock, key: ConsumerKey, outlet: &mut impl Outlet) {
        let account = || {
            self.streams.consumer(key).filter(|consumer| !consumer.config().filters.is_empty())?;
            Some(self.streams.slot(key.stream)?.account)
        };
        if let Some(account) = self.scanning.lane_to_wait_in(account) {
            return self.scanning.push(account, key);
        }
        let meter = WorkMeter::start();
        self.serve(now, key, outlet);
        self.scanning.charge(meter);
    }

    /// A consumer's part of a turn.
    pub(super) fn serve(&mut self, now: &Clock, key: ConsumerKey, outlet: &mut impl Outlet) {
        let before = self.streams.consumer(key).and_then(Consumer::next_to_commit);
        self.pump(now, key, outlet);
        let entry = before.and_then(|_| self.streams.entry(key));
        let record = entry.filter(|it| it.consumer.next_to_commit() != before).and_then(|it| it.marks.back());
        let pending = record.map(|(pending, _)| *pending);
        pending.into_iter().for_each(|pending| self.writer().expedite_commit(key.stream, pending));
        let ledger_bytes = self.streams.consumer(key).map_or(0, Consumer::ledger_bytes);
        outlet.served(key, pending.unwrap_or(Pending::NONE), ledger_bytes);
    }

    /// Delivers to one consumer what it may get now.
    fn pump(&mut self, now: &Clock, key: ConsumerKey, outlet: &mut impl Outlet) {
        let Some(slot) = self.streams.slot_mut(key.stream) else { return };
        let Some(entry) = slot.consumers.get_mut(&key.number) else { return };
        entry.dirty = false;
        let is_held = entry.consumer.next_to_commit().is_some();
        let may_begin = entry.begins_after.is_none() && !slot.awaits_expiry();
        #[cfg(test)]
        SERVED.set(SERVED.get() + 1);
        // Each delivery tells how many messages are left. Without filters the stream knows; with filters they are
        // counted, and nothing is delivered before that is done.
        self.streams.count_left(key);
        if !may_begin || !self.reader().counted(key) || is_held && !outlet.can_hold(key) {
            // That may take long on a disk that fails: requests end in their time all the same.
            if let Some(entry) = self.streams.consumer_mut(key) {
                entry.expire(now.tick());
            }
            return self.writer().tell(now, key, Consumer::next_expiry, outlet);
        }
        let (mut budget, meter) = (SLICE, WorkMeter::start());
        let is_short = self.awaiting_memory.is_some() && !outlet.may_grow(key);
        let mut has_lease = false;
        loop {
            if budget == 0 || meter.is_step_done() {
                self.streams.wake_consumer(key);
                break;
            }
            // Asked anew after each run: credit, the next member and pull requests have changed with it.
            let Some(entry) = self.streams.consumer_mut(key) else { return };
            let (seq, to, is_new) = match entry.next(now.tick()) {
                Want::Nothing => break self.streams.keep_selected(key, None),
                Want::Again { seq, to } | Want::This { seq, to } => (seq, Some(to), false),
                Want::New { from, to } => (from, Some(to), true),
                Want::Key { seq } => (seq, None, false),
                Want::NextKey { from } => (from, None, true),
            };
            if is_short && is_new && entry.info().num_ack_pending + entry.info().num_parked >= SHORT_ACK_PENDING {
                self.awaiting_memory.get_or_insert_default().insert(key);
                break self.streams.keep_selected(key, None);
            }
            match to.map_or(Takes::Now, |to| outlet.takes(key, to)) {
                Takes::Now => {}
                Takes::Later => break self.streams.keep_selected(key, None),
                Takes::Never => {
                    let Some(Target::Request(request)) = to else { break };
                    entry.cancel(request);
                    continue;
                }
            }
            has_lease = has_lease || self.has_delivery_lease(now, key);
            if !has_lease {
                break self.streams.keep_selected(key, None);
            }
            let found = if is_new { self.reader().search(key, seq, &mut budget) } else { self.reader().find(key, seq) };
            match found {
                // The read wakes this consumer. By then the cache may have dropped what was read before, so the search
                // must not begin at the same message again: with a small cache it would never end.
                NextMessage::Wait(upto) => {
                    if let Some(entry) = self.streams.consumer_mut(key).filter(|_| upto >= seq) {
                        entry.passed(upto);
                    }
                    break;
                }
                NextMessage::Later(upto) => {
                    if let Some(entry) = self.streams.consumer_mut(key) {
                        entry.passed(upto);
                    }
                }
                NextMessage::Dry => {
                    let stream = self.streams.stream(key.stream);
                    let goes_with_ack = stream
                        .is_some_and(|stream| stream.config().retention != Retention::Limits && stream.is_live(seq));
                    let Some(entry) = self.streams.consumer_mut(key) else { return };
                    match is_new {
                        true => entry.dry(),
                        // It cannot be read, which is no reason to remove it: its file may come back.
                        false if goes_with_ack => entry.unreadable(seq),
                        // It was removed, or is damaged, since the consumer noted its number.
                        false => {
                            entry.removed(seq, seq);
                            entry.passed_each(seq);
                        }
                    }
                }
                NextMessage::Found(run, seq) => {
                    let Some(slot) = self.streams.slot_mut(key.stream) else { return };
                    let Some(entry) = slot.consumers.get_mut(&key.number) else { return };
                    let (message, _) = run.find(seq).expect("it was found there");
                    let cursor = RunCursor::new(&slot.stream, entry, &run, &mut budget);
                    match to {
                        Some(to) => cursor.deliver(now.tick(), key, to, message, outlet),
                        None => cursor.tell_keys(message, is_new),
                    }
                    self.streams.keep_current(key, run);
                }
            }
        }
        self.writer().tell(now, key, Consumer::next_deadline, outlet);
    }

    /// Limits what consumers and drafts hold while memory is short, and lets them go on afterwards.
    pub(crate) fn set_memory_supply(&mut self, supply: MemorySupply) {
        if std::mem::replace(&mut self.memory_supply, supply) == supply {
            return;
        }
        if supply == MemorySupply::Exhausted {
            self.awaiting_memory.get_or_insert_default();
            let listing = self.streams.iter().filter(|(_, slot)| slot.draft.index_bytes() > 0);
            Vec::from_iter(listing.map(|(of, _)| *of)).into_iter().for_each(|of| self.wake_stream(of));
        } else {
            self.awaiting_memory.take().into_iter().flatten().for_each(|key| self.streams.wake_consumer(key));
        }
    }
}

impl Writer<'_> {
    /// A consumer is new, or has another position or other filters: its matching messages are to be counted. The audience
    /// learns at once what it needs, since a review may come before its next turn.
    pub(super) fn recount(&mut self, key: ConsumerKey) {
        let so_far = self.recorded_so_far(key.stream);
        let Some(slot) = self.streams.slot_mut(key.stream) else { return };
        let Some(entry) = slot.consumers.get_mut(&key.number) else { return };
        entry.count = (!entry.consumer.config().filters.is_empty()).then(Count::default);
        entry.selected = None;
        if !slot.draft.consumed().is_none() {
            entry.begins_after = so_far;
            self.expedite_commit(key.stream, so_far);
            self.await_for_consumer(key, so_far);
        }
        self.streams.note_held(key);
        self.streams.wake_consumer(key);
    }

    /// Events, records and the timer, after whatever has happened to a consumer.
    fn tell(
        &mut self,
        now: &Clock,
        key: ConsumerKey,
        deadline: fn(&Consumer) -> Option<Tick>,
        outlet: &mut impl Outlet,
    ) {
        self.apply_acks(now, key);
        let Some(entry) = self.streams.consumer_mut(key) else { return };
        for event in entry.drain_events().filter(|event| !matches!(event, Event::Acknowledged { .. })) {
            outlet.event(key, event);
        }
        if let Some(urgency) = entry.changed() {
            self.record(now, key, urgency);
        }
        let due = self.streams.consumer(key).and_then(deadline);
        self.streams.arm(Wake::Consumer(key), due);
        self.streams.note_held(key);
        let Some(slot) = self.streams.slot_mut(key.stream) else { return };
        let Some(entry) = slot.consumers.get_mut(&key.number) else { return };
        let is_unfiltered = entry.consumer.config().filters.is_empty();
        if is_unfiltered && entry.consumer.awaits_messages() && !std::mem::replace(&mut entry.waits, true) {
            slot.audience.wait(key.number);
        }
    }

    /// Appends what has happened to a consumer since the last time.
    pub(super) fn record(&mut self, now: &Clock, key: ConsumerKey, urgency: Urgency) -> Pending {
        let Some(slot) = self.streams.slot_mut(key.stream) else { return Pending::NONE };
        let in_memory = slot.is_unrecorded();
        let Some(entry) = slot.consumers.get_mut(&key.number) else { return Pending::NONE };
        let in_memory = in_memory || entry.consumer.config().memory;
        let mut content = std::mem::take(self.scratch);
        content.clear();
        content.extend_from_slice(&head(key.number, DELTA));
        entry.consumer.date_waits_by((slot.replica.is_none() || self.replicas.may_record_waits).then_some(now));
        let mark = entry.consumer.take_delta(&mut content);
        let pending = if in_memory {
            if entry.consumer.flushed(mark) {
                self.streams.wake_consumer(key);
            }
            Pending::NONE
        } else {
            self.record_with_mark(now, key, &content, mark, urgency)
        };
        *self.scratch = content;
        pending
    }
}

impl Streams {
    /// The consumers of a stream share the [budget of work](work) with all others of this account.
    pub(crate) fn set_account(&mut self, of: StreamId, account: u32) {
        self.slot_mut(of).into_iter().for_each(|slot| slot.account = account);
    }

    fn note_held(&mut self, key: ConsumerKey) {
        let Some(slot) = self.slot_mut(key.stream) else { return };
        let Some(entry) = slot.consumers.get_mut(&key.number) else { return };
        entry.note_held(key.number, slot.draft.config().retention, &mut slot.audience);
    }

    /// Without filters the stream knows how many messages are left for a consumer.
    pub(super) fn count_left(&mut self, key: ConsumerKey) {
        let Some(slot) = self.slot_mut(key.stream) else { return };
        let Some(entry) = slot.consumers.get_mut(&key.number) else { return };
        if entry.consumer.config().filters.is_empty() {
            let left = slot.stream.readable_from(entry.consumer.next_seq()) + entry.consumer.each_left() as u64;
            entry.consumer.set_num_pending(left);
        }
    }

    pub(super) fn tell_removals(&mut self, of: StreamId, removed: &Removed, counted_upto: u64) {
        let mut concerned = Numbers::new();
        if let Some(slot) = self.slot_mut(of) {
            let mut crowds = Crowds::default();
            for message @ (seq, subject) in removed.singles() {
                slot.doubtful.removed(seq..=seq);
                for number in slot.audience.holders(seq) {
                    slot.consumers.get_mut(&number).into_iter().for_each(|entry| entry.consumer.removed(seq, seq));
                    concerned.push(number);
                }
                if let Some(numbers) = crowds.add(slot.audience.selecting(subject), message) {
                    slot.uncount_for(&numbers, &[message], counted_upto);
                    concerned.extend(numbers);
                }
            }
            for (numbers, messages) in crowds.finish() {
                slot.uncount_for(&numbers, &messages, counted_upto);
                concerned.extend(numbers);
            }
            count_visits(concerned.len() + removed.ranges.len() * slot.consumers.len());
            removed.ranges.iter().for_each(|range| slot.doubtful.removed(range.clone()));
            if let Some(last) = removed.ranges.iter().map(|range| *range.end()).max() {
                for (number, entry) in &mut slot.consumers {
                    let may_hold = entry.consumer.lowest_held().is_some_and(|lowest| lowest <= last);
                    if may_hold || !entry.consumer.config().filters.is_empty() {
                        for range in &removed.ranges {
                            entry.consumer.removed(*range.start(), *range.end());
                            entry.uncount_range(&slot.stream, range);
                        }
                    }
                    concerned.extend((!entry.dirty).then_some(*number));
                }
            }
        }
        self.wake_these(of, &concerned);
    }

    /// After a purge consumers stand at the stream's first message at least, and show that. Other removals do not move them.
    pub(super) fn pass_purged(&mut self, of: StreamId) {
        let Some(slot) = self.slot_mut(of) else { return };
        let Some(first) = slot.purge.advance(slot.stream.first_seq()) else { return };
        count_visits(slot.consumers.len());
        let mut to_record = Numbers::new();
        for (number, entry) in &mut slot.consumers {
            entry.consumer.removed_below(first);
            to_record.extend(entry.consumer.changed().filter(|_| !entry.dirty).map(|_| *number));
        }
        self.wake_these(of, &to_record);
    }

    fn wake_these(&mut self, of: StreamId, numbers: &[u32]) {
        numbers.iter().for_each(|number| self.wake_consumer(ConsumerKey { stream: of, number: *number }));
    }

    /// Of a stream's configuration, only this concerns its consumers.
    pub(super) fn retention_changed(&mut self, of: StreamId) {
        let Some(slot) = self.slot_mut(of) else { return };
        let mut asleep = Numbers::new();
        for (number, entry) in &mut slot.consumers {
            entry.stop_counting_behind();
            entry.note_held(*number, slot.draft.config().retention, &mut slot.audience);
            asleep.extend((!entry.dirty).then_some(*number));
        }
        self.wake_these(of, &asleep);
    }

    /// Messages of a stream in memory can be read now.
    #[inline]
    pub(super) fn appeared(&mut self, of: StreamId, messages: &[Named<'_>]) {
        let Some(slot) = self.slot_mut(of).filter(|_| !messages.is_empty()) else { return };
        if slot.consumers.is_empty() {
            return;
        }
        let (mut crowds, mut concerned) = (Crowds::default(), Numbers::new());
        messages.iter().for_each(|message| slot.count_one(*message, &mut crowds, &mut concerned));
        slot.count_crowds(crowds, &mut concerned);
        count_visits(concerned.len());
        self.wake_these(of, &concerned);
        self.wake_waiting(of);
    }

    fn wake_waiting(&mut self, of: StreamId) {
        let Some(slot) = self.slot_mut(of) else { return };
        let waiting = slot.audience.take_waiting();
        for number in &waiting {
            if let Some(entry) = slot.consumers.get_mut(number) {
                entry.waits = false;
            }
        }
        self.wake_these(of, &waiting);
    }

    /// Not of a stream in memory, which would have to copy the run to change it.
    fn keep_current(&mut self, key: ConsumerKey, run: Arc<DecodedRun>) {
        let on_disk = self.slot_mut(key.stream).filter(|slot| !slot.stream.config().is_memory());
        if let Some(entry) = on_disk.and_then(|slot| slot.consumers.get_mut(&key.number)) {
            entry.current = Some(run);
        }
    }

    /// A consumer that rests keeps none, since the cache does not count it once it has let go of it.
    fn keep_selected(&mut self, key: ConsumerKey, selected: Option<Selected>) {
        if let Some(entry) = self.entry_mut(key) {
            entry.selected = selected.map(Box::new);
        }
    }
}

impl super::ConsumerSlot {
    /// The stream's audience hears which message it has not done with, unless filters lead to it.
    pub(super) fn note_held(&mut self, number: u32, retention: Retention, audience: &mut Audience) {
        let lowest = if self.consumer.config().filters.is_empty() {
            let next = (retention != Retention::Limits).then(|| self.consumer.next_seq());
            self.consumer.lowest_held().into_iter().chain(next).min()
        } else {
            self.consumer.lowest_of_earlier_filters()
        };
        audience.holds(number, std::mem::replace(&mut self.holds, lowest), lowest);
    }

    /// Counts the work of [`wants`](Self::wants).
    fn count_look(&self, subject: &[u8]) {
        work::count_subject(subject);
        work::count(self.consumer.config().filters.len() as u64 / 2);
    }

    #[inline]
    pub(super) fn wants(&self, subject: &[u8]) -> bool {
        let filters = &self.consumer.config().filters;
        filters.is_empty() || filters.iter().any(|filter| matches(filter.as_bytes(), subject))
    }
}
