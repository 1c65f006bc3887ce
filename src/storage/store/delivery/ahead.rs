//! Deliveries that are decided ahead of their message's commit.
//!
//! A job leaves when the record of its delivery is committed. If its worker waits already, that record goes into the message's
//! own entry, so the job takes one commit and not two in a row. Nothing is seen sooner: the outlet holds the delivery as it holds
//! any other.
//!
//! This is a short cut for a leader with few messages under way, and for consumers without keys that have had all before those. Whatever it
//! leaves is delivered after the commit. Under load that costs no further entries. It needs the lease like any delivery: the entry
//! of a leader that has lost its majority may be committed by the next one, and the attempt would count without having left.

use smallvec::SmallVec;

use super::audience::Numbers;
use super::search::NextMessage;
use crate::base::clock::Clock;
use crate::base::work::{self, WorkMeter};
use crate::storage::consumer::{Consumer, FoundMessage, Step, Target, Want};
use crate::storage::log::{Pending, StreamId};
use crate::storage::store::{ConsumerKey, Outlet, Store, StreamSlot, Takes};

/// Most messages of a stream that are not committed, and most consumers that want them.
const MESSAGES_MAX: u64 = 16;
const CONSUMERS_MAX: usize = 32;
/// The work of serving one of those.
const CONSUMER_WORK: u64 = 16;
/// Runs that are looked through to be sure that a consumer has had all committed messages.
const SEARCH_RUNS: u32 = 8;

impl Store {
    /// Comes right before the groups take their proposals.
    pub(crate) fn deliver_ahead(&mut self, now: &Clock, outlet: &mut impl Outlet) {
        if self.log.is_writing() || self.awaiting_memory.is_some() {
            return;
        }
        let meter = WorkMeter::start();
        for stream in SmallVec::<[StreamId; 8]>::from_iter(self.replicas.proposers()) {
            for number in self.streams.slot(stream).and_then(|it| it.audience_ahead(now)).unwrap_or_default() {
                if outlet.is_full() || meter.is_step_done() {
                    return;
                }
                let key = ConsumerKey { stream, number };
                if self.is_caught_up_worker(key) && outlet.can_hold(key) {
                    self.serve_ahead(now, key, outlet);
                }
            }
        }
    }

    /// Whether the deliveries of a consumer are held, somebody would take one, and no committed message is left for it.
    fn is_caught_up_worker(&mut self, key: ConsumerKey) -> bool {
        let waits = |it: &&Consumer| {
            it.next_to_commit().is_some() && !it.is_idle() && it.info().num_pending == 0 && !it.is_ordered()
        };
        let Some(from) = self.streams.consumer(key).filter(waits).map(Consumer::next_seq) else { return false };
        work::count(CONSUMER_WORK);
        // The count alone may be out of date, and the cursor is about to pass all that is committed.
        self.is_counted(key)
            && !self.is_held_back(key)
            && matches!(self.reader().search(key, from, &mut { SEARCH_RUNS }), NextMessage::Dry)
    }

    fn serve_ahead(&mut self, now: &Clock, key: ConsumerKey, outlet: &mut impl Outlet) {
        let has_offered =
            self.streams.slot_mut(key.stream).is_some_and(|slot| slot.offer_uncommitted(now, key, outlet));
        self.writer().tell(now, key, Consumer::next_deadline, outlet);
        // Also the status for a request that a message is too large for waits for that message.
        let pending = if has_offered { self.writer().recorded_so_far(key.stream) } else { Pending::NONE };
        self.writer().expedite_commit(key.stream, pending);
        // Asking it may have made redeliveries due, and has replaced their timer.
        self.streams.wake_consumer(key);
        outlet.served(key, pending, self.streams.consumer(key).map_or(0, Consumer::ledger_bytes));
    }
}

impl StreamSlot {
    /// The consumers that may wait for the messages that are not committed. `None` where the short cut does not apply.
    fn audience_ahead(&self, now: &Clock) -> Option<Numbers> {
        // A proposer may have lost the lead in this turn, and a follower's draft is behind its stream.
        let leader = self.leader().filter(|it| it.has_lease(now.tick()))?;
        let count = self.draft.last_seq() - self.stream.last_seq();
        let has_news = leader.has_open_messages() && count <= MESSAGES_MAX;
        if !has_news || self.consumers.is_empty() || self.stream.config().is_memory() {
            return None;
        }
        let mut numbers = Numbers::from_iter(self.audience.waiting().iter().copied().take(CONSUMERS_MAX + 1));
        let mut found = 0;
        for message in self.replica.as_ref()?.uncommitted_messages() {
            found += 1;
            numbers.extend(self.audience.selecting(message.subject));
            numbers.sort_unstable();
            numbers.dedup();
            if numbers.len() > CONSUMERS_MAX {
                return None;
            }
        }
        // Entries that are sealed and not appended yet hide theirs.
        (found == count).then_some(numbers)
    }

    /// Delivers as many of those messages as a consumer takes. Returns whether a receiver was offered one.
    fn offer_uncommitted(&mut self, now: &Clock, key: ConsumerKey, outlet: &mut impl Outlet) -> bool {
        let Some((entry, replica)) = self.consumers.get_mut(&key.number).zip(self.replica.as_ref()) else {
            return false;
        };
        let wanted = SmallVec::<[_; 2]>::from_iter(replica.uncommitted_messages().filter(|message| {
            entry.count_look(message.subject);
            message.seq >= entry.consumer.next_seq() && entry.wants(message.subject)
        }));
        let decider = self.draft.on(&self.stream);
        if !wanted.iter().all(|message| decider.is_live(message.seq)) {
            return false;
        }
        let (consumer, mut rest, mut has_offered) = (&mut entry.consumer, &wanted[..], false);
        consumer.set_num_pending(wanted.len() as u64);
        while let Want::New { to, .. } = consumer.next(now.tick())
            && let [message, later @ ..] = rest
        {
            match (outlet.takes(key, to), to) {
                (Takes::Now, _) => {
                    has_offered = true;
                    let found = FoundMessage::of(message, consumer.config());
                    let Step::Send(delivery) = consumer.deliver(now.tick(), to, &found) else { break };
                    outlet.deliver(key, to, message, &delivery);
                    rest = later;
                }
                (Takes::Never, Target::Request(request)) => _ = consumer.cancel(request),
                (Takes::Never | Takes::Later, _) => break,
            }
        }
        // The commit counts those that are left.
        consumer.set_num_pending(0);
        has_offered
    }
}
